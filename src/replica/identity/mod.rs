//! A node's identity before it has read its log: its keys and its initial members.

pub mod keys;
pub mod members;
