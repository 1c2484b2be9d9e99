//! Changes the members, keys and protocols of a cluster.
//!
//! Group 1 is the consensus group that stores the membership and the catalog. The catalog lists the classes:
//! each class is a key prefix with its own protocol and consensus groups.
//!
//! `quorate ctl`, healing and the simulator give a [`Request`] to [`Control::submit`], which works in three
//! phases:
//!
//! 1. `observe` asks the nodes for their state.
//! 2. `planner` simulates the whole change without I/O, and returns its steps or a refusal.
//! 3. `executor` records the change in the catalog, and takes the steps. Each step can be repeated, so
//!    another command can continue an interrupted change.
//!
//! | what changes | decided by | carried out by |
//! |---|---|---|
//! | group 1 | `edit` | `editor`, through `remote` or an embedded engine's replica |
//! | the other groups | `stages`, `rules` | `mover`, `rounds` |
//! | a protocol | `switch`, [`permit`] | the nodes |
//! | partitions | `planner` | [`resize`] |
//! | all keys of a class | `planner` | `restore`, [`resize`] |
//! | a quota, the operator key | [`settings`] | the nodes |
//! | the zero-trust policy | [`Trust`] | the nodes |
//!
//! [`nodes`] and [`signed`] find the members, [`survey`] and [`catalog`] read and write the catalog, and
//! [`poll`] asks many nodes at once.

pub(crate) mod balance;
pub mod blocking;
pub mod catalog;
pub(crate) mod dealer;
mod drain;
pub mod edit;
pub mod editor;
mod executor;
mod fit;
mod mover;
pub mod nodes;
mod observe;
mod operator;
pub mod permit;
pub mod planner;
pub mod poll;
mod readdress;
pub mod rekey;
mod remote;
mod request;
pub mod resize;
mod restore;
mod rounds;
pub mod rules;
pub mod settings;
pub mod signed;
mod stages;
mod submit;
pub mod survey;
pub(crate) mod switch;
mod trust;

pub use crate::failure::{Failure, Kind, Pending};
pub use edit::Edit;
pub use operator::{Operator, Signer, Signing};
pub(crate) use planner::rehearse;
pub use planner::{Plan, Step};
pub use quorate_catalog::operation::Joiner;
pub use readdress::Location;
pub use request::{ClassChange, Options, Outcome, Request, Stopped};
pub use submit::{Admitted, Control};
pub use trust::Trust;

use quorate_replica::sync::env;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(50);
/// How long nodes may refuse a step because they have not seen the previous one.
const LAG_MAX: Duration = Duration::from_secs(3);

/// Receives the lines that report a change's progress.
pub type Progress = fn(&str);

/// Repeats a step while group 1 is unavailable. The group often has no leader just after a node has joined or
/// died.
async fn with_retries<T, F>(wait: Duration, step: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let started = env::now();
    loop {
        let result = step().await;
        let limit = match result.as_ref().map_err(|why| why.kind) {
            Err(Kind::Unhealthy | Kind::Unknown) => wait,
            Err(Kind::ServerError | Kind::NoConnection) => wait.min(LAG_MAX),
            _ => Duration::ZERO,
        };
        if limit <= env::since(started) {
            return result;
        }
        env::sleep(4 * PAUSE).await;
    }
}

fn contended() -> Failure {
    Failure::new(
        Kind::ServerError,
        "other commands keep changing the catalog; repeat this one when they have ended",
    )
}
