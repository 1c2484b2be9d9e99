//! Continuous backup: the nodes ship their groups' checkpoints and log entries to the *destination*, a
//! directory or an S3 bucket, from which the state of any moment can be rebuilt. A [`Plan`] in the catalog
//! configures it. `docs/internals/storage.md#continuous-backup` describes the design and the objects.
//!
//! - `ledger` decides which node ships what, without I/O. `agent` feeds it, and `routes` shows its status.
//! - Two workers do the slow work, each on its own thread: `upload`, and `checkpoints` with `compare` and
//!   `retention`.
//! - [`Destination`] stores the `objects`. Those of Byzantine-tolerant groups carry `certificates`.
//! - `Timeline` computes which moments the objects cover, and `control::offline::continuous` turns one moment
//!   into a backup file. `cut` keeps transactions whole.

pub mod agent;
pub(crate) mod certificates;
mod checkpoints;
mod client;
mod compare;
pub(crate) mod cut;
mod deduplication;
mod destination;
pub(crate) mod download;
mod inventory;
mod ledger;
pub(crate) mod objects;
mod retention;
mod routes;
mod sequence;
mod shipping;
pub(crate) mod timeline;
mod upload;
pub(crate) mod verify;

pub use agent::{after_drain, before_drain, run_with};
pub use certificates::verifier::{Anchor, Verification};
pub use destination::{Destination, SimulatedStore, simulate};
pub use objects::{Identities, new_identity};
pub use quorate_replica::groups::backup_plan::{EventualClass, NamedGroup, Plan, Status};
pub use routes::status;
pub(crate) use routes::try_destination;
pub use verify::{Found, Verified, verify};

use super::{Failure, Kind, failure, show_time};
use timeline::Timeline;

/// The path of [`Status`]. Below it, `POST` of `/check` takes a [`Plan`], and `/checkpoint` asks for checkpoints.
pub const PATH: &str = "/backup/continuous";
/// How far the nodes' clocks may differ, in milliseconds.
pub(crate) const SKEW_MS: u64 = 10_000;

/// Validates the parts of a plan that need no access to the destination.
pub fn check_plan(plan: &Plan) -> Result<(), Failure> {
    objects::Recipients::parse(&plan.recipients).and_then(|_| Destination::parse(&plan.to, None)).map(drop)
}

/// A warning if the backup has lost objects, is older than the plan allows, or was stopped within its
/// retention time.
pub fn warning(status: &Status) -> Option<String> {
    let now = if status.now_ms == 0 { quorate_replica::status::audit::now_ms() } else { status.now_ms };
    if let Some(stopped) = status.stopped {
        let end = stopped.restorable_ms.map_or("nothing".into(), |time| format!("up to {}", show_time(time)));
        return (now.saturating_sub(stopped.at_ms) < stopped.retention_ms).then(|| {
            format!("the continuous backup was stopped, and can restore {end}; resume it with `quorate ctl backup start`")
        });
    }
    let plan = status.plan.as_ref()?;
    let error = status.error.as_deref().unwrap_or("see `quorate ctl backup status`");
    if let Some(group) = status.held_back_by.as_ref().filter(|_| status.has_lost_objects) {
        return Some(format!(
            "the continuous backup has lost objects of {group}, and cannot restore the present until that has a new checkpoint; {error}"
        ));
    }
    // Allow 60 times as long at the start, because the first checkpoints take as long as copying all data.
    let is_starting = status.restorable_ms.is_none() && status.error.is_none() && status.gaps.is_empty();
    if plan.alert_ms.saturating_mul(if is_starting { 60 } else { 1 }) < status.age_ms {
        let holder = status.held_back_by.as_ref().map_or_default(|group| format!(", held back by {group}"));
        return Some(match status.restorable_ms {
            Some(time) => format!("the continuous backup ends at {}{holder}; {error}", show_time(time)),
            None => format!("the continuous backup has no complete checkpoint yet{holder}; {error}"),
        });
    }
    let oldest_ms =
        now.saturating_sub(plan.checkpoint_ms.min(ledger::EVENTUAL_CHECKPOINT_MS) + plan.alert_ms);
    status.class_times.iter().find_map(|EventualClass { class, restorable_ms }| {
        let time = show_time(restorable_ms.filter(|time| *time < oldest_ms)?);
        Some(format!("the continuous backup of the eventual class {class} ends at {time}; {error}"))
    })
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
