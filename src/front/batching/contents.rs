//! [`Contents`]: what a front end knows about a batch for a class with partitions, beyond its bytes.
//!
//! A command that waits for a lock or a partition holds up only its own connection, so such a batch may have to be taken apart.

use super::destination::Destination;
use quorate_core::base::GroupId;
use quorate_core::wire::hop::Demand;
use std::ops::Range;

/// A batch that its front end's [`Gather`](super::gather::Gather) has closed for sending.
#[derive(Debug)]
pub(crate) struct Outbound {
    pub to: Destination,
    /// The request for the group.
    pub payload: Demand,
    /// Set for a class with partitions.
    pub contents: Option<Box<Contents>>,
}

#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// The runs cover the batch, in order.
    pub runs: Vec<Run>,
    /// In a batch for the coordinator, one element for each command.
    pub commands: Vec<Routed>,
}

/// Consecutive commands of one connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub connection: u32,
    /// The commands' positions in the batch as the front end made it, which are also the positions of their
    /// replies.
    pub positions: Range<u32>,
    pub bytes: Range<usize>,
}

/// A command, with the `SCOPE` that precedes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routed {
    /// The offset of its end.
    pub end: usize,
    pub has_scope: bool,
    /// Whether its client sends each key to that key's leader.
    pub is_direct: bool,
    /// The group and the lock of its only key. With them, the coordinator need not parse it again.
    pub key: Option<(GroupId, u64)>,
}

impl Contents {
    /// Notes that a command of `connection` is about to be added at this position and offset.
    #[inline]
    pub fn enter(&mut self, connection: u32, position: u32, offset: usize) {
        if self.runs.last().is_none_or(|last| last.connection != connection) {
            self.end_at(position, offset);
            self.runs.push(Run { connection, positions: position..position, bytes: offset..offset });
        }
    }

    /// Notes that the batch ends at this position and offset.
    pub fn end_at(&mut self, position: u32, offset: usize) {
        while self.runs.pop_if(|last| position <= last.positions.start).is_some() {}
        if let Some(last) = self.runs.last_mut() {
            last.positions.end = position;
            last.bytes.end = offset;
        }
    }
}
