//! Decides how a node adapts its timeouts, leaders, batching and protocol to the measured network and load.
//! Nothing here does I/O or reads a clock: the node calls each part once per period in which it probes its
//! peers.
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
