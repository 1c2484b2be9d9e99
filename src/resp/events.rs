//! [`Events`]: the published messages and key changes that applying a log entry produces for the front ends. None of them is replicated state.
//!
//! This file also defines two internal commands, which need feature level 3. Little endian, no padding.
//!
//! ```text
//! PEEK      [question] [subject] [key]...            a read for a blocked client
//! RELAY     [header] [message...]                    repeats, in group 1, the messages of another group's entry
//! header    group u32 · slot u64 · part u32 · timestamp u64
//! message   flags u8 (1: shard channel, 2: payload omitted) · length u32 · channel · length u32 · payload
//! ```
//! The `PEEK_*` constants are the questions that `PEEK` can ask.

use bytes::{Buf, BufMut};
use quorate_core::base::{GroupId, SharedCounter, Slot, Stamp};
use std::collections::BTreeSet;
use std::ops::Range;

/// The longest message of `PUBLISH`.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Asks whether any of the keys has the type that the subject names. The reply is 0 or 1.
pub const PEEK_KEYS: &[u8] = b"keys";
/// Asks whether any of the streams has entries or an error for the consumer group that the subject names. The
/// reply is 0 or 1.
pub const PEEK_GROUP: &[u8] = b"group";
/// Asks for the last id of each stream. The reply is a simple string, with spaces between the ids.
pub const PEEK_IDS: &[u8] = b"ids";
/// Like `PEEK_GROUP`, but the reply is 1 only for an error. Otherwise it is a simple string: `1` or `0` for
/// whether there are entries, then the ids of `PEEK_IDS`. Below feature level 4, the reply to this question
/// and the next two is 0.
pub const PEEK_ENTRIES: &[u8] = b"entries";
/// Asks which keys blocked pops wait for. The reply is a bulk string: the subject, then the `u64` hash of
/// each such key.
pub const PEEK_AWAITED: &[u8] = b"awaited";
/// Asks about the clients that are blocked on some keys. The reply is a `Contention` as a bulk string, or 0
/// if no client waits. Each key is preceded by the `u64` kind of its queue (see `waiting`). The subject is
/// two `u64` times: a client counts only if its wait was renewed after the first, and began no later than the
/// second.
pub const PEEK_CONTENTION: &[u8] = b"contention";
/// Asks for the newest time in the id of a client whose `ONCE` may have run in the group. The reply is a bulk
/// string with that `u64` time, or with 0. Below feature level 6, the reply to this question and the next is
/// the integer 0.
pub const PEEK_NEWEST_CLIENT: &[u8] = b"client";
/// Asks for the log's current timestamp. The reply is a bulk string with the `u64` time.
pub const PEEK_TIME: &[u8] = b"time";

/// The size limit of the events of one entry. Further events are dropped.
const BYTES_MAX: usize = 64 << 20;
/// An empty buffer keeps at most this much memory.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The class of an event, as a bit of a mask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    Generic = 1,
    String = 1 << 1,
    List = 1 << 2,
    Set = 1 << 3,
    Hash = 1 << 4,
    SortedSet = 1 << 5,
    Expired = 1 << 6,
    Stream = 1 << 7,
    /// Types that Redis has in modules, such as JSON.
    Module = 1 << 8,
    /// A model has aggregated a round. This only wakes blocked clients.
    Round = 1 << 9,
    /// `PUBLISH` and `SPUBLISH`.
    Message = 1 << 10,
    ShardMessage = 1 << 11,
    /// The two arguments of a `RELAY`.
    Relayed = 1 << 12,
    Evicted = 1 << 13,
}

/// The entry that relayed messages come from, and which part of its messages they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RelayHeader {
    pub group: GroupId,
    pub slot: Slot,
    pub part: u32,
    /// The timestamp of the entry.
    pub timestamp: Stamp,
}

impl RelayHeader {
    const BYTES: usize = 24;

    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::BYTES);
        out.put_u32_le(self.group.0);
        out.put_u64_le(self.slot.0);
        out.put_u32_le(self.part);
        out.put_u64_le(self.timestamp.0);
        out
    }
    pub fn decode(mut bytes: &[u8]) -> Option<RelayHeader> {
        (bytes.len() == Self::BYTES).then(|| RelayHeader {
            group: GroupId(bytes.get_u32_le()),
            slot: Slot(bytes.get_u64_le()),
            part: bytes.get_u32_le(),
            timestamp: Stamp(bytes.get_u64_le()),
        })
    }
}

/// One event, read in place.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    pub class: Class,
    /// The key or the channel.
    pub subject: &'a [u8],
    /// The name of the change, or the message.
    pub body: &'a [u8],
}

/// The events since the last `clear`, in the order in which they happened.
#[derive(Debug, Default)]
pub struct Events {
    /// The classes that are recorded. The front ends change it.
    wanted: SharedCounter,
    /// Each event's class, and the ranges of its subject and its body in `bytes`.
    items: Vec<(Class, Range<usize>, Range<usize>)>,
    bytes: Vec<u8>,
    has_lost: bool,
    /// The positions of the changes that a later step of the same script or transaction has undone by deleting the key.
    undone: BTreeSet<usize>,
}

impl Events {
    /// From now on, records the classes whose bits are set in `wanted`.
    pub fn listen(&mut self, wanted: SharedCounter) {
        self.wanted = wanted;
    }
    /// Whether events of this class are recorded.
    #[inline]
    pub fn wants(&self, class: Class) -> bool {
        self.wanted.get() & class as u64 != 0
    }
    /// Records an event whose body is the concatenation of `body`.
    #[inline(never)]
    pub fn push<'a>(&mut self, class: Class, subject: &[u8], body: impl IntoIterator<Item = &'a [u8]>) {
        let start = self.bytes.len();
        if BYTES_MAX < start + self.items.len() * size_of::<Event<'_>>() {
            self.has_lost = true;
            return;
        }
        self.bytes.extend_from_slice(subject);
        let middle = self.bytes.len();
        body.into_iter().for_each(|piece| self.bytes.extend_from_slice(piece));
        self.items.push((class, start..middle, middle..self.bytes.len()));
    }

    /// The position of the next event.
    pub fn position(&self) -> usize {
        self.items.len()
    }
    /// Discards the events from `position` on. `had_lost` is the value that `has_lost` returned at that
    /// position.
    pub fn truncate(&mut self, position: usize, had_lost: bool) {
        if let Some((_, subject, _)) = self.items.get(position) {
            self.bytes.truncate(subject.start);
        }
        self.items.truncate(position);
        self.undone.split_off(&position);
        self.has_lost = had_lost;
    }
    /// Ends a script or transaction whose events began at `start`. Marks a change as undone if a later step
    /// deleted its key.
    pub fn end_atomic(&mut self, start: usize) {
        let mut deleted = BTreeSet::new();
        for (position, (class, subject, body)) in self.items.iter().enumerate().skip(start).rev() {
            let key = &self.bytes[subject.clone()];
            if deleted.contains(key) {
                self.undone.insert(position);
            } else if *class == Class::Generic && self.bytes[body.clone()] == *b"del" {
                deleted.insert(key);
            }
        }
    }
    /// Whether the change at this position was undone before any other client could see it.
    pub fn is_undone(&self, position: usize) -> bool {
        self.undone.contains(&position)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
    /// Whether an event was dropped because of the size limit.
    pub fn has_lost(&self) -> bool {
        self.has_lost
    }
    /// The events, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.items.iter().map(|(class, subject, body)| Event {
            class: *class,
            subject: &self.bytes[subject.clone()],
            body: &self.bytes[body.clone()],
        })
    }
    /// Forgets all events.
    pub fn clear(&mut self) {
        self.has_lost = false;
        self.undone.clear();
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        self.items.clear();
        self.items.shrink_to(KEPT_BYTES_MAX / size_of::<Event<'_>>());
    }
}
