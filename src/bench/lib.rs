//! The benchmark harness. It measures a cluster and compares it with a hardware baseline, which does the same
//! I/O without protocol logic.
//!
//! `run` starts a cluster of real processes or uses given endpoints. `generate` produces the load on one
//! thread with one io_uring, and `team` on several. [`Report`] holds the result. The harness is not part of
//! the data plane, and treats nodes only as processes that speak RESP.

pub mod cli;
pub mod data_dir;
mod dispatch;
pub mod history;
mod host_stalls;
mod node_info;
pub mod run;
pub mod units;

mod etcd;
pub mod generator;
mod plan;
mod reply;
mod workload;

mod readback;

mod attack;
pub mod launch;
mod limit;
pub mod local;

pub mod proxy;
pub mod wan;

mod machine;
pub mod page;
mod record;
pub mod report;

mod error;

mod arrivals;
mod chart;
mod check;
mod connection;
mod diff;
mod groups;
mod injector;
mod ladder;
mod merge;
mod nodes;
mod objective;
mod outcomes;
mod saved;
mod schedule;
mod steps;
mod team;
mod upkeep;

#[cfg(test)]
mod stall_tests;
#[cfg(test)]
mod tests;
mod topology;

pub use error::LoadError;
pub use history::HistoryRecorder;
pub use objective::Objective;
pub use report::Report;
pub use run::Outcome;
pub use workload::choice::{Choice, Outline};
