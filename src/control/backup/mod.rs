//! Takes and restores backups. `docs/operating/backup.md` and `restore.md` describe the commands.
//!
//! - [`take`] writes a backup. `survey` finds the groups, `round` copies those that have a quorum, and
//!   [`merge`] merges the replicas of eventually consistent ones.
//! - [`restore`] turns old states into those of a new cluster, and [`class`] reads one class for a running
//!   cluster.
//! - [`mod@file`] is the file format. A file holds a [`Manifest`] with the shape of the cluster, its
//!   [`deployment`] (addresses and settings) and its [`Gaps`] (what could not be saved).
//! - [`continuous`] ships checkpoints and the log continuously, and builds a backup file from them.
//! - [`protocol`] has the messages of the routes under `/backup`, which `admin::routes::backup` serves.

pub mod class;
pub mod continuous;
pub mod deployment;
pub mod file;
pub(crate) mod gaps;
pub mod manifest;
pub mod merge;
pub mod protocol;
pub mod restore;
mod round;
mod spread;
mod survey;
pub mod take;

pub use gaps::Gaps;
pub use manifest::{ClassShape, Locations, Manifest};

use crate::failure::{Failure, Kind};

/// Receives the progress of long work. `()` ignores it.
pub trait Progress {
    /// Reports the total number of steps.
    fn begin(&mut self, _steps: usize) {}
    /// Reports that one step is done.
    fn step(&mut self) {}
    /// Reports that this many more bytes are processed.
    fn add_bytes(&mut self, _bytes: usize) {}
}

impl Progress for () {}

pub(crate) fn failure(kind: Kind, message: impl Into<String>) -> Failure {
    Failure { kind, message: message.into() }
}

/// Formats a time in milliseconds since the Unix epoch like the node's log lines.
pub fn show_time(ms: u64) -> String {
    const YEAR_9999_MS: u64 = 253_402_300_799_999;
    quorate_replica::events::log_lines::rfc3339(
        std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(YEAR_9999_MS)),
    )
}
