//! [`Parts`]: the open transactions of a group, and the nodes whose batches wait for them.
//!
//! They are hidden records, so snapshots and digests cover them. They survive `FLUSHALL`, and do not count against the memory quota.
//!
//! ```text
//! PREFIX · h · id                phase u8 · is taken over u8 · attempt u32 · step u32 · changed u64 · began u64 · group u32...
//! PREFIX · p · id                the part, until it commits
//! PREFIX · r · id · step u32     a recorded reply
//! PREFIX · f · coordinator       the highest number of that coordinator that may no longer be prepared
//! PREFIX · w · node u8           is stopped u8 · reserved until u64
//! ```
//! Changing a time of this module needs a new feature level.

use crate::commands::state::State;
use crate::table::audit::{PREFIX, TRANSACTIONS};
use bytes::{Buf, BufMut};
use quorate_core::base::{SortedMap, Stamp};
use quorate_resp::coordination::locks::Locks;
use quorate_resp::coordination::{COORDINATOR_BYTES, Id, Part, Status};

/// Commands stop waiting for a part that is this far beyond its patience, and fail.
const STUCK_MS: u64 = 3_000;
/// A reservation lasts this long, so that a dead node's does not stay.
const RESERVED_MS: u64 = 500;

const HEADER: u8 = b'h';
const PART: u8 = b'p';
const REPLY: u8 = b'r';
const FENCE: u8 = b'f';
const WAITER: u8 = b'w';

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Phase {
    #[default]
    Waiting,
    Locked,
    Running,
    Committed,
}

/// One group's part of a transaction.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Open {
    pub phase: Phase,
    pub is_taken_over: bool,
    pub attempt: u32,
    pub step: u32,
    /// When it last made progress.
    pub changed: Stamp,
    /// The time that all its steps see, so that no key expires between them.
    pub began: Stamp,
    pub groups: Vec<u8>,
    pub terms: Terms,
}

/// What follows from the part's record. It is empty after the commit.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Terms {
    priority: u64,
    pub patience_ms: u32,
    is_barrier: bool,
    locks: Locks,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Waiter {
    /// A batch of the node was turned away, so its later ones must not run first.
    is_stopped: bool,
    reserved_until: Stamp,
}

/// It is a function of the records.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Parts {
    pub(super) open: SortedMap<Id, Open>,
    waiters: SortedMap<u8, Waiter>,
}

fn key(kind: u8, name: &[u8]) -> Vec<u8> {
    [&PREFIX[..], &[TRANSACTIONS, kind], name].concat()
}

fn get<'s>(state: &'s State, kind: u8, name: &[u8]) -> Option<&'s [u8]> {
    state.look_string(&key(kind, name)).ok()?
}

fn put(state: &mut State, kind: u8, name: &[u8], value: &[u8]) {
    let key = key(kind, name);
    state.put_string(state.table.place(&key), &key, value, Stamp::ZERO);
}

/// The names of one kind that begin with `start`.
fn names(state: &State, kind: u8, start: &[u8]) -> Vec<Vec<u8>> {
    let first = key(kind, start);
    let keys = state.table.hidden().audit.keys.range(Box::from(&first[..])..);
    keys.take_while(|key| key.starts_with(&first)).map(|key| key[PREFIX.len() + 2..].to_vec()).collect()
}

pub(super) fn part<'s>(state: &'s State, id: &Id) -> Option<Part<'s>> {
    Part::decode(get(state, PART, id)?)
}

pub(super) fn recorded<'s>(state: &'s State, id: &Id, step: u32) -> Option<&'s [u8]> {
    get(state, REPLY, &[&id[..], &step.to_le_bytes()].concat())
}

pub(super) fn record(state: &mut State, id: &Id, step: u32, reply: &[u8]) {
    put(state, REPLY, &[&id[..], &step.to_le_bytes()].concat(), reply);
}

fn is_fenced(state: &State, id: &Id) -> bool {
    let (coordinator, number) = id.split_at(COORDINATOR_BYTES);
    Some(number) <= get(state, FENCE, coordinator)
}

/// A fence never expires, because a coordinator may be paused for any time. There is one for each that has failed in a transaction.
pub(super) fn fence(state: &mut State, id: &Id) {
    if !is_fenced(state, id) {
        put(state, FENCE, &id[..COORDINATOR_BYTES], &id[COORDINATOR_BYTES..]);
    }
}

impl Terms {
    fn of(Part { priority, patience_ms, is_barrier, locks, .. }: Part<'_>) -> Terms {
        Terms { priority, patience_ms, is_barrier, locks: Locks::decode(locks) }
    }
}

impl Open {
    /// Stores a new part, unless it is malformed or too late.
    pub fn create(state: &mut State, id: &Id, encoded: &[u8]) -> Option<Open> {
        let part = Part::decode(encoded).filter(|_| !is_fenced(state, id))?;
        put(state, PART, id, encoded);
        Some(Open { groups: part.groups.into(), terms: Terms::of(part), ..Open::default() })
    }

    fn load(state: &State, id: &Id) -> Option<Open> {
        use Phase::*;
        let (mut head, groups) = get(state, HEADER, id)?.split_at_checked(26)?;
        Some(Open {
            phase: *[Waiting, Locked, Running, Committed].get(usize::from(head.get_u8()))?,
            is_taken_over: head.get_u8() != 0,
            attempt: head.get_u32_le(),
            step: head.get_u32_le(),
            changed: Stamp(head.get_u64_le()),
            began: Stamp(head.get_u64_le()),
            groups: groups.into(),
            terms: part(state, id).map(Terms::of).unwrap_or_default(),
        })
    }

    pub fn commit(&mut self, state: &mut State, id: &Id) {
        state.remove(&key(PART, id));
        (self.phase, self.terms) = (Phase::Committed, Terms::default());
    }

    pub fn holds_locks(&self) -> bool {
        matches!(self.phase, Phase::Locked | Phase::Running)
    }

    pub fn frozen_time(&self) -> Option<Stamp> {
        (self.phase == Phase::Running).then_some(self.began)
    }

    fn is_stuck(&self, now: Stamp) -> bool {
        STUCK_MS + u64::from(self.terms.patience_ms) <= now.0.saturating_sub(self.changed.0)
    }
}

impl Parts {
    pub fn load(state: &State) -> Parts {
        let open = |name: Vec<u8>| {
            let id = name.try_into().ok()?;
            Some((id, Open::load(state, &id)?))
        };
        let waiter = |name: Vec<u8>| {
            let mut value = get(state, WAITER, &name).filter(|value| value.len() == 9)?;
            Some((
                *name.first()?,
                Waiter { is_stopped: value.get_u8() != 0, reserved_until: Stamp(value.get_u64_le()) },
            ))
        };
        Parts {
            open: names(state, HEADER, &[]).into_iter().filter_map(open).collect(),
            waiters: names(state, WAITER, &[]).into_iter().filter_map(waiter).collect(),
        }
    }

    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.waiters.is_empty()
    }

    /// The earliest time that a running part sees. Keys that expire later must not be purged yet.
    #[inline]
    pub fn frozen_time(&self) -> Option<Stamp> {
        self.open.values().filter_map(Open::frozen_time).min()
    }

    pub(super) fn save(&mut self, state: &mut State, id: Id, open: Open) {
        let mut value = Vec::with_capacity(26 + open.groups.len());
        value.put_slice(&[open.phase as u8, open.is_taken_over.into()]);
        value.put_u32_le(open.attempt);
        value.put_u32_le(open.step);
        value.put_u64_le(open.changed.0);
        value.put_u64_le(open.began.0);
        value.put_slice(&open.groups);
        put(state, HEADER, &id, &value);
        self.open.insert(id, open);
    }

    pub(super) fn delete(&mut self, state: &mut State, id: &Id) {
        self.open.remove(id);
        names(state, REPLY, id).iter().for_each(|name| _ = state.remove(&key(REPLY, name)));
        state.remove(&key(PART, id));
        state.remove(&key(HEADER, id));
    }

    /// Whether a part that is not in the table may have its locks. A younger holder gives way to an older waiter, so there is no deadlock.
    pub(super) fn judge(&self, id: &Id, own: &Open, now: Stamp) -> Status {
        // A reservation waits for all holders, so whoever waits for it does too.
        let is_reserved = self.waiters.values().any(|waiter| now < waiter.reserved_until);
        let mut must_wait = is_reserved && !own.holds_locks();
        for (other_id, other) in self.open.iter().filter(|(_, other)| other.phase != Phase::Committed) {
            let conflicts = other.terms.locks.excludes(own.terms.locks.as_slice());
            let is_older = (other.terms.priority, other_id) < (own.terms.priority, id);
            must_wait |= match (other.holds_locks(), other.is_stuck(now)) {
                (true, true) if conflicts => return Status::Stuck,
                (true, _) => conflicts,
                (false, is_stuck) => is_older && !is_stuck && (conflicts || is_reserved),
            };
        }
        if must_wait { Status::Wait } else { Status::Ok }
    }

    /// The locks that commands must respect: those that they wait for, or those that make them fail.
    pub(super) fn held(&self, now: Stamp, is_stuck: bool) -> impl Iterator<Item = &Locks> {
        let counts = move |open: &&Open| {
            open.holds_locks() && !open.terms.is_barrier && open.is_stuck(now) == is_stuck
        };
        self.open.values().filter(counts).map(|open| &open.terms.locks)
    }

    pub(super) fn is_stopped(&self, node: u8) -> bool {
        self.waiters.get(&node).is_some_and(|waiter| waiter.is_stopped)
    }

    pub(super) fn reserve(&mut self, state: &mut State, node: u8, is_stopped: bool) {
        let reserved_until = Stamp(state.now.0.saturating_add(RESERVED_MS));
        put(state, WAITER, &[node], &[&[is_stopped.into()][..], &reserved_until.0.to_le_bytes()].concat());
        self.waiters.insert(node, Waiter { is_stopped, reserved_until });
    }

    pub(super) fn release(&mut self, state: &mut State, node: u8) {
        if !self.is_stopped(node) {
            self.waiters.remove(&node);
            state.remove(&key(WAITER, &[node]));
        }
    }
}

impl Parts {
    /// All locks that are held.
    pub fn locks(&self) -> Vec<&Locks> {
        [false, true].into_iter().flat_map(|is_stuck| self.held(Stamp::ZERO, is_stuck)).collect()
    }
}
