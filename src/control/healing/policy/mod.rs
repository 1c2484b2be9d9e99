//! The response to faults, without I/O. `control::healing` runs it in a node.
//!
//! - `state` is what the nodes share through the healing register. `view` is what the controller observes.
//! - `machine` is the state machine: monitor, diagnose, isolate, recover, confirm, or escalate.
//! - `bandit` learns which reversible step helps for a cause.
//! - [`presigned`] holds the operator's advance approval of a replacement in a Byzantine-tolerant cluster.

pub(crate) mod bandit;
pub(crate) mod machine;
pub mod presigned;
pub mod state;
#[cfg(test)]
mod tests;
pub(crate) mod view;

pub use state::Spare;
