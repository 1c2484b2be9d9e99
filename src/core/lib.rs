//! The base of Quorate: basic types, limits, cryptography, message formats and the state machine interface.
//!
//! Nothing here does I/O, reads a clock or draws entropy, so the same code runs in a node and in the simulator.

pub mod base;
pub mod crypto;
pub mod limits;
pub mod machine;
pub mod wire;
