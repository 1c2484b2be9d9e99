//! [`Error`]: why a call of the engine failed, and whether its command may have taken effect.

use quorate_core::wire::hop::Failure;
use std::path::Path;

/// Why a call failed. A command was not applied unless the error is [`Error::Indeterminate`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid, or contradicts the arguments or the data directory.
    #[error("{0}")]
    Config(String),
    /// An argument is invalid.
    #[error("{0}")]
    InvalidArgument(String),
    /// The engine was not started, or was stopped.
    #[error("the engine is not running; call start_node first")]
    NotRunning,
    /// `start_node` was called twice.
    #[error("the engine is already running; call stop first, or create another engine")]
    AlreadyRunning,
    /// Only the leader takes this call.
    #[error("this node is not the leader; {}", match leader {
        Some(leader) => format!("the leader is {leader}"),
        None => "no leader is known, so retry after wait_for_leader".into(),
    })]
    NotLeader {
        /// The leader's node id, if one is known.
        leader: Option<String>,
    },
    /// The call had no effect, and may be retried.
    #[error("{0}")]
    Unavailable(String),
    /// The call may have taken effect, or may still.
    #[error("{0}")]
    Indeterminate(String),
    /// The membership change was refused.
    #[error("{0}")]
    Membership(String),
    /// A command on a model or on versions was refused. The first word is its code, such as `CONFLICT` or `STALE`.
    #[error("{0}")]
    Model(String),
    /// The protocol or the transport does not have this call.
    #[error("{0}")]
    Unsupported(String),
    /// The node could not start, or has stopped because of a failure.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// For `map_err` on a file operation.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
        let path = path.display().to_string();
        move |error| Error::Failed(format!("cannot {action} {path}: {error}"))
    }
}

impl From<quorate_replica::error::RunError> for Error {
    fn from(error: quorate_replica::error::RunError) -> Error {
        Error::Failed(error.to_string())
    }
}

/// Converts the reason for which the node has failed a batch.
pub(super) fn of_failure(failure: Failure) -> Error {
    let why = match failure {
        Failure::Indeterminate => {
            let text = "the command got no result within request_timeout_ms, and may still take effect; check that a quorum is reachable";
            return Error::Indeterminate(text.into());
        }
        Failure::NoLeader => "no leader with a quorum was reachable within request_timeout_ms",
        Failure::Overloaded => "the leader has too many commands in progress",
        Failure::DiskFull => "the disk of the log is full",
        Failure::Behind => "this replica did not reach the read index within request_timeout_ms",
        Failure::Recovering => {
            "this replica has restarted, and has not learnt from a leader what is committed"
        }
        Failure::Repairing => "this replica's state differs from the others', and is being repaired",
        Failure::Draining => "the node is stopping",
        other => {
            return Error::Unavailable(format!(
                "this replica cannot serve the request now ({other:?}); retry"
            ));
        }
    };
    Error::Unavailable(format!("{why}; the request had no effect"))
}
