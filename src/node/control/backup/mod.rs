//! What `ctl backup`, `restore` and `force-new-cluster` need from a node. `docs/BACKUP.md` describes the commands.
//!
//! - [`Manifest`]: the shape of a cluster, without its keys and addresses.
//! - [`protocol`]: the messages of the routes under `/backup`, which `admin::routes::backup` serves.

pub mod manifest;
pub mod protocol;

pub use manifest::{ClassShape, Manifest};

/// Formats a time in milliseconds since the Unix epoch like the node's log lines.
pub fn show_time(ms: u64) -> String {
    const YEAR_9999_MS: u64 = 253_402_300_799_999;
    crate::events::log_lines::rfc3339(
        std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(YEAR_9999_MS)),
    )
}
