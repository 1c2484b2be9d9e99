//! Continuous backup: the nodes ship their groups' checkpoints and entries to a directory or an S3 bucket, from which the state of any
//! moment can be made again. `docs/internals/storage.md#continuous-backup` has the design and the objects.
//!
//! - `ledger` decides who ships what, without I/O. `agent` feeds it, and `upload` and `retention` do the slow work on threads.
//! - [`Destination`] stores the `objects`.
//! - `Timeline` finds out which moments they cover, and `startup::recovery::continuous` turns one into a backup file. `cut` keeps transactions whole.

pub(crate) mod agent;
pub(crate) mod cut;
mod destination;
mod ledger;
pub(crate) mod objects;
mod retention;
pub(crate) mod timeline;
mod upload;
mod verify;

pub use crate::groups::backup_plan::{Plan, Status};
pub use destination::Destination;
pub use objects::{Identities, new_identity};
pub use verify::{Found, Verified, verify};

use super::{Failure, Kind, failure, show_time};
use timeline::Timeline;

/// The path of [`Status`]. Below it, `POST` of `/check` takes a [`Plan`], and `/checkpoint` asks for checkpoints.
pub const PATH: &str = "/backup/continuous";
/// How far the nodes' clocks may differ, in milliseconds.
pub(crate) const SKEW_MS: u64 = 10_000;

impl Plan {
    /// Checks what needs no access to the destination.
    pub fn check(&self) -> Result<(), Failure> {
        objects::Recipients::parse(&self.recipients)
            .and_then(|_| Destination::parse(&self.to, None))
            .map(drop)
    }
}

impl Status {
    /// A sentence if the backup is older than the plan allows, or was stopped within its retention time.
    pub fn warning(&self) -> Option<String> {
        if let Some(stopped) = self.stopped {
            let end =
                stopped.restorable_ms.map_or("nothing".into(), |time| format!("up to {}", show_time(time)));
            return (crate::status::audit::now_ms().saturating_sub(stopped.at_ms) < stopped.retention_ms).then(|| {
                format!("the continuous backup was stopped, and can restore {end}; resume it with `quorate ctl backup start`")
            });
        }
        let plan = self.plan.as_ref()?;
        // The first checkpoints take as long as copying all data.
        let limit = plan.alert_ms.saturating_mul(if self.restorable_ms.is_none() && self.error.is_none() {
            60
        } else {
            1
        });
        let cause = self.error.as_deref().unwrap_or("see `quorate ctl backup status`");
        (limit < self.age_ms).then(|| match self.restorable_ms {
            Some(time) => format!("the continuous backup ends at {}; {cause}", show_time(time)),
            None => format!("the continuous backup has no complete checkpoint yet; {cause}"),
        })
    }
}

/// Reads a time like `2027-03-01T14:05:00Z`, as milliseconds since the Unix epoch.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let parsed =
        text.trim().parse::<jiff::Timestamp>().ok().and_then(|it| it.as_millisecond().try_into().ok());
    parsed.ok_or_else(|| {
        "write a time with its zone, like 2027-03-01T14:05:00Z or 2027-03-01T15:05:00.250+01:00".into()
    })
}

pub(crate) fn damaged(name: &str, why: impl std::fmt::Display) -> Failure {
    failure(Kind::CheckFailed, format!("the backup's object {name} is damaged: {why}"))
}

/// Does `work` for all items on a few threads, and passes the results to `take` in order.
pub(crate) fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Result<T, Failure> + Sync,
    mut take: impl FnMut(&I, T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    const THREADS: usize = 8;
    for some in items.chunks(THREADS) {
        let results = std::thread::scope(|scope| {
            let threads = Vec::from_iter(some.iter().map(|item| scope.spawn(|| work(item))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")))
        });
        some.iter().zip(results).try_for_each(|(item, result)| take(item, result?))?;
    }
    Ok(())
}
