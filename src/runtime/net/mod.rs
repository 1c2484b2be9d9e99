//! Peer networking: links between nodes, their handshakes, and the splitting of streams into frames.

pub mod assembler;
pub mod backoff;
pub mod connection;
pub mod continuity;
pub mod handshake;
pub mod queue;
pub mod rx;
pub mod tx;
