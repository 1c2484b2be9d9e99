//! The policy by which the cluster responds to faulty nodes, without I/O. `control::healing` runs it on one
//! node, the controller.
//!
//! - `state` is the value that the nodes share through a replicated register. `view` holds the controller's
//!   observations.
//! - `machine` is the state machine: monitor, diagnose, isolate, recover, confirm, or escalate.
//! - `bandit` learns which reversible step helps for each cause of a fault.
//! - [`presigned`] holds the operator's advance approval of a replacement in a Byzantine-tolerant cluster.

pub(crate) mod bandit;
pub(crate) mod machine;
pub mod presigned;
pub mod state;
#[cfg(test)]
mod tests;
pub(crate) mod view;

pub use state::Spare;
