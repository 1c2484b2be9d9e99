//! [`Census`]: the connections of all shards, for `CLIENT LIST`, `KILL` and `UNBLOCK`. A shard describes its own only after another has made a numbered *request*, so ordinary commands pay nothing for it.

use quorate_core::base::{SharedCounter, SortedSet, lock};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

#[derive(Debug)]
pub(crate) struct Connection {
    pub id: u64,
    pub is_subscriber: bool,
    /// As in `CLIENT LIST`.
    pub line: String,
}

/// How `CLIENT UNBLOCK` ends a blocked command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interruption {
    Timeout,
    Error,
}

/// A `CLIENT UNBLOCK`, which all shards get.
#[derive(Debug)]
pub(crate) struct Unblocking {
    pub id: u64,
    pub how: Interruption,
    /// The shard that has the connection sets this if the connection was blocked.
    pub was_blocked: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Shard {
    /// The last request that the shard has answered.
    pub answered: u64,
    pub connections: Arc<[Connection]>,
    /// The ids of the connections that the shard is to close.
    pub killed: SortedSet<u64>,
    pub unblockings: Vec<Arc<Unblocking>>,
    /// Reloaded settings that the shard is to apply.
    pub options: Option<crate::options::Options>,
}

#[derive(Debug)]
pub(crate) struct Census {
    /// The number of the last request.
    pub requested: SharedCounter,
    pub shards: Box<[Mutex<Shard>]>,
}

impl Census {
    pub fn new(shards: u8) -> Census {
        Census {
            requested: SharedCounter::default(),
            shards: (0..shards).map(|_| Mutex::default()).collect(),
        }
    }

    /// Whether all shards other than `asking` have answered this request.
    pub fn has_answers(&self, request: u64, asking: u8) -> bool {
        (0..).zip(&self.shards).all(|(at, shard)| at == asking || request <= lock(shard).answered)
    }
}
