//! Tests of the store as a whole.

mod blobs;
mod conversations;
mod fences;
mod memory;
mod models;
mod named;
mod procedures;
mod properties;
mod ranges;
mod replies;
mod support;
mod transactions;
mod versions;
