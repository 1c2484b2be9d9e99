//! HTTP for the admin endpoint: its messages, its bearer token, and a blocking client.

mod access;
pub mod client;
pub(crate) mod connection;
pub mod message;
pub mod token;
