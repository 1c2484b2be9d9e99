//! [`Failure`]: why an operator's command has stopped before its end.

use quorate_runtime::http::client::ClientError;
use std::pin::Pin;

/// The boxed future of a running command. Boxing lets this crate compile the future once, instead of each
/// crate that awaits it.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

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
    /// A backup's destination is reachable, but lacks an object.
    Missing,
    /// A step may or may not have taken effect.
    Unknown,
}

/// A change that has stopped before its end.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind of cause.
    pub kind: Kind,
    /// What has gone wrong, and how to fix it.
    pub message: String,
}

impl Failure {
    pub fn new(kind: Kind, message: impl Into<String>) -> Failure {
        Failure { kind, message: message.into() }
    }
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Kind::Usage, message)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let kind = match error {
            ClientError::Connect { .. } | ClientError::Broken { .. } => Kind::NoConnection,
            ClientError::Unknown { .. } => Kind::Unknown,
            ClientError::Foreign { .. } | ClientError::Refused { .. } => Kind::ServerError,
        };
        if let ClientError::Refused { address, status, body } = &error
            && let Some(why) =
                serde_json::from_str::<serde_json::Value>(body).unwrap_or_default()["error"].as_str()
        {
            return Failure::new(kind, format!("{address} answered {status}: {why}"));
        }
        Failure::new(kind, error.to_string())
    }
}
