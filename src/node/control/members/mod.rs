//! Carries out a change of members or groups through the nodes' admin endpoints. `quorate ctl` and a healing node run the same code.
//! It blocks, and keeps no state of its own, so a repeated change continues where an interrupted one stopped.
//!
//! - [`nodes`] finds the current members. `steps` submits the steps of [`plan`](crate::identity::members::plan), and [`joint`] is the whole change.
//! - [`Mover`] moves the groups other than group 1, in `rounds`.
//! - [`catalog`] publishes versions of the catalog, [`survey`] finds out what a change starts from, and [`dealer`] adds threshold keys.
//! - [`rekey`] rotates the keys of a node.
//! - [`switch`] changes the protocol of a class, and [`permit`] lets the nodes do so later.
//! - [`poll`] asks many nodes at once.

pub mod catalog;
pub mod dealer;
pub mod joint;
mod mover;
pub mod nodes;
pub mod permit;
pub mod poll;
pub mod rekey;
mod rounds;
mod steps;
pub mod survey;
pub mod switch;

pub use mover::{ClassChange, Mover};
pub use steps::Driver;

use quorate_runtime::http::client::ClientError;

/// Receives the lines that report a change's progress.
pub type Progress = fn(&str);

/// Why a change has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The request is invalid.
    Usage,
    /// No node answers.
    NoConnection,
    /// A node answered with an error.
    ServerError,
    /// A group lacks a quorum, or would lose it.
    Unhealthy,
    /// A file could not be written.
    Io,
    /// A signature or a key is wrong.
    CheckFailed,
    /// A step may or may not have taken effect.
    Unknown,
}

/// A change that has stopped before its end.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind of cause.
    pub kind: Kind,
    /// The cause and the cure.
    pub message: String,
}

impl Failure {
    fn new(kind: Kind, message: impl Into<String>) -> Failure {
        Failure { kind, message: message.into() }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let kind = match error {
            ClientError::Connect { .. } | ClientError::Broken { .. } => Kind::NoConnection,
            ClientError::Unknown { .. } => Kind::Unknown,
            ClientError::Foreign { .. } | ClientError::Refused { .. } => Kind::ServerError,
        };
        Failure::new(kind, error.to_string())
    }
}
