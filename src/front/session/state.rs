//! The parts of a [`super::Session`] that several of its modules use.

use super::blocking::Blocked;
use super::local::wait::Written;
use super::lookahead::Lookahead;
use super::partitions::Partitions;
use super::span::Span;
use super::upload::{Upload, WINDOW_FIRST};
use crate::batching::destination::Destination;
use crate::batching::sequence::Sequence;
use quorate_core::base::ReadMode;
use quorate_resp::reply::Version;

/// What the client has chosen with `HELLO`, `SELECT` and `CLIENT`.
#[derive(Debug)]
pub(crate) struct Settings {
    pub version: Version,
    pub database: u8,
    /// Whether its last `CLIENT ORDER` was `RELAXED`. `None` if it sent none, so that its user's setting
    /// applies.
    pub chosen_order: Option<bool>,
    pub read_mode: ReadMode,
    /// The number of the connection's last command for a group before `read_mode` was set.
    pub read_mode_after: u64,
}

/// The state of the connection's input.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// The name of the last command that was recognised.
    pub last_command: &'static str,
    /// No further command is parsed, after `QUIT` or a protocol error.
    pub is_closing: bool,
    /// There was a protocol error, so the client may still be sending.
    pub is_malformed: bool,
    /// Nothing more will arrive, so a blocking command does not wait.
    pub is_ending: bool,
}

/// What later commands must know about earlier ones, to take effect after them.
#[derive(Debug)]
pub(crate) struct InFlight {
    /// The connection's newest read and write, and their group.
    pub sequence: Sequence,
    /// The connection's writes, for `WAIT`.
    pub written: Written,
    pub(super) partitions: Partitions,
}

/// The progress of the first command of the input, if it takes several turns.
#[derive(Debug)]
pub(crate) struct Current {
    /// Set if the command spans groups, and is partly submitted.
    pub span: Option<Box<Span>>,
    pub blocked: Option<Box<Blocked>>,
    pub lookahead: Lookahead,
    /// Set while a command that is too large for one log entry is sent in chunks.
    pub upload: Option<Box<Upload>>,
    /// How many chunks an upload may have in flight. The next upload begins with the same number.
    pub window: u64,
    /// The request to the other front ends that a `CLIENT LIST`, `KILL` or `UNBLOCK` waits for.
    pub census: Option<u64>,
    /// What a `CLIENT UNBLOCK` has asked of the other front ends.
    pub unblocking: Option<std::sync::Arc<crate::shared::census::Unblocking>>,
}

/// The state of the connection's `WATCH` commands.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// The number by which the store knows the last `WATCH`; 0 if nothing is watched.
    pub token: u64,
    /// Where the last `WATCH` went, and `Groups::version` at that time. Stale while nothing is watched.
    pub destination: Option<(Destination, u64)>,
    /// The connection's command count (`Output::planned`) before the first `WATCH` that is in force.
    pub before_first: u64,
    /// The same count after the last `WATCH` that went into the log.
    pub after_last: u64,
    /// The destination and the number of the write batch that has the first `WATCH`, unless its keys are in partitions.
    pub first_batch: Option<(Destination, u64)>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            version: Version::Resp2,
            database: 0,
            chosen_order: None,
            read_mode: ReadMode::default(),
            read_mode_after: 0,
        }
    }
}

impl Default for InFlight {
    fn default() -> InFlight {
        InFlight { sequence: Sequence::new(), written: Written::default(), partitions: Partitions::default() }
    }
}

impl Default for Current {
    fn default() -> Current {
        Current {
            span: None,
            blocked: None,
            lookahead: Lookahead::default(),
            upload: None,
            window: WINDOW_FIRST,
            census: None,
            unblocking: None,
        }
    }
}
