//! Tests of statements in the papers. Each test quotes the statement that it checks.

mod raft;
