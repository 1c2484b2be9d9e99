//! The decisions of adaptation. Nothing here does I/O or reads a clock: the node calls each part once per probe period.
//!
//! - [`links`] summarises the probes.
//! - [`timeouts`] fits election and view-change timeouts to them.
//! - [`placement`] forecasts the load, and chooses a leader and a replica for reads.
//! - [`batching`] is the contextual bandit for write batches.
//! - [`policy`] collects one node's evidence for a switch of protocols.

pub mod batching;
pub mod links;
pub mod placement;
pub mod policy;
pub mod timeouts;
