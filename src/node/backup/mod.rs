//! What `ctl backup`, `restore` and `force-new-cluster` need from a node. `docs/BACKUP.md` describes the commands.
//!
//! - [`Manifest`]: the shape of a cluster, without its keys and addresses.
//! - [`protocol`]: the messages of the routes under `/backup`, which `admin::backup` serves.
//! - `seed`: writes the first snapshots and logs of a new cluster.
//! - [`Survivor`] reads a stopped node's data directory.

mod seed;

pub use crate::admin::backup::manifest::{ClassShape, Manifest};
pub use crate::admin::backup::protocol;
pub use crate::apply::Marker;
pub use crate::boot::survivor::{Recovered, Survivor};
pub use seed::NewCluster;

/// Formats a time in milliseconds since the Unix epoch like the node's log lines.
pub fn show_time(ms: u64) -> String {
    const YEAR_9999_MS: u64 = 253_402_300_799_999;
    crate::admin::log_lines::rfc3339(
        std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(YEAR_9999_MS)),
    )
}
