//! Who a node is before it has read its log: its keys and its first members.

pub mod keys;
pub mod members;
