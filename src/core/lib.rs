//! The deterministic core of Quorate: basic types, cryptography, message formats and the consensus protocols.
//!
//! Nothing here does I/O, reads a clock or draws entropy, so the same code runs in a node and in the simulator.

pub mod base;
pub mod catalog;
pub mod crypto;
pub mod limits;
pub mod machine;
pub mod protocol;
pub mod wire;
