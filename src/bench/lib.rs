//! The benchmark harness. It measures a cluster and compares it with a hardware baseline, the same I/O
//! without protocol logic.
//!
//! [`run`](run::run) starts a cluster of real processes or uses given endpoints.
//! [`generate`](generator::generate) produces the load on one thread and one ring. [`Report`] holds the
//! result. The harness is not part of the data plane, and treats nodes only as processes that speak RESP.

pub mod cli;
pub mod run;

pub mod etcd;
pub mod generator;
pub mod plan;
pub mod reply;
pub mod witness;
pub mod workload;

pub mod readback;

pub mod attack;
pub mod interleave;
#[doc(hidden)]
pub mod launch;
pub mod limit;
pub mod local;
pub mod place;

pub mod proxy;
pub mod wan;

pub mod machine;
pub mod page;
pub mod record;
pub mod report;
pub mod standstills;

pub mod ask;
pub mod error;

mod arrivals;
mod chart;
mod check;
mod connection;
mod deal;
mod diff;
mod faults;
mod groups;
mod injector;
mod ladder;
mod merge;
mod mix;
mod objective;
mod saved;
mod scenario;
mod schedule;
mod stages;
#[cfg(test)]
mod stall_tests;
#[cfg(test)]
mod tests;
mod topology;
pub mod words;

pub use error::LoadError;
pub use mix::Mix;
pub use objective::Objective;
pub use plan::{Distribution, Plan};
pub use report::Report;
pub use run::{Options, Outcome, Target, run};
pub use witness::Witness;
