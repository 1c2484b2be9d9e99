//! The progress of copying the group's keys to the groups that replace it in a resize. `resize::source` does
//! the copying, and defines the terms.

use super::State;
use crate::table::read_ahead::ReadAhead;
use quorate_catalog::Class;
use quorate_core::base::{Digest, GroupId, SortedMap};
use quorate_resp::blob::Part;
use std::collections::VecDeque;
use std::collections::btree_set::IntoIter;
use std::iter::Peekable;

/// The hash of a stream of pieces. `resize::digests` computes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PieceDigest {
    pub digest: Digest,
    pub(crate) count: u64,
}

/// What to copy, and where.
#[derive(Clone, Debug)]
pub struct CopyOrder {
    /// The whole old class.
    pub from: Class,
    /// The whole new class.
    pub to: Class,
    /// A random number that identifies this attempt to copy. A new group accepts only one such stream of
    /// pieces from each old group.
    pub stream: u64,
    /// The approximate size of a batch.
    pub piece_bytes: usize,
}

pub(crate) struct Source {
    pub order: CopyOrder,
    /// One queue for each new group that takes over hash slots of this one, in the order of their ids.
    pub outboxes: Vec<Outbox>,
    /// The changed keys that the current round has yet to send.
    pub round: Peekable<IntoIter<Box<[u8]>>>,
    /// The followed collections that may have entries left to copy.
    pub unfinished: Vec<Box<[u8]>>,
    /// The definitions of search indexes, as they were last sent.
    pub indexes: SortedMap<Vec<u8>, Vec<u8>>,
    /// Whether the current round has been read to its end, and its last, partly filled pieces are being sent.
    pub is_flushing: bool,
    /// Whether the `END` operations have been queued.
    pub has_ended: bool,
    /// The work of the current step, in bytes. A step ends once it reaches the size of a piece.
    pub work: usize,
    /// Fetches values from disk before they are needed.
    pub read_ahead: ReadAhead,
    /// Called after each edit of a collection, with its key, the tree and the index of the edited entry.
    pub note_edit: fn(&mut State, &[u8], usize, usize),
}

pub(crate) struct Outbox {
    /// The new group that gets the pieces.
    pub target: GroupId,
    pub items: VecDeque<Item>,
    /// The total size of the queued `Item::Operations`.
    pub held_bytes: usize,
    /// The size at which a piece is full.
    pub piece_bytes: usize,
    /// The number of pieces taken so far, which is also the number of the last one.
    pub sent: u64,
    /// Whether the queued items must be sent even though they do not fill a piece.
    pub is_flushed: bool,
}

pub(crate) enum Item {
    /// Encoded operations, at most one piece long.
    Operations(Vec<u8>),
    /// A chunk of a large value. It is read only when it is sent, so it costs no memory here.
    Chunk(Part),
}
