//! [`Parts`]: the open cross-partition transactions of a group, and the nodes whose batches wait for them.
//!
//! A *part* is this group's share of a transaction. Its coordinator asks for the locks in numbered
//! *attempts*, and may then run numbered *steps*. The writes of a *tentative* step are deferred until the
//! commit. An *enqueued* part waits in the lock queue of feature level 5 (`queue`).
//!
//! Parts and waiting nodes are stored as hidden records, so snapshots and digests cover them. They survive
//! `FLUSHALL`, and do not count against the memory quota.
//!
//! ```text
//! PREFIX · h · id                phase u8 · flags u8 · attempt u32 · step u32 · changed u64 · began u64 · origin, if enqueued · position u64, if ordered · group u32...
//! PREFIX · p · id                the part, until it commits
//! PREFIX · r · id · step u32     a recorded reply; for step 0, the refusal of an enqueued part
//! PREFIX · d · id · step u32     the writes of a tentative step, until the commit; the step is in big endian
//! PREFIX · f · coordinator       that coordinator's highest transaction number that may no longer be prepared
//! PREFIX · w · node u8           is stopped u8 · reserved until u64 · from feature level 5 on: priority u64 · lock u64...
//! origin                         node u8 · shard u8 · incarnation u64
//! ```
//!
//! Changing a timeout of this module needs a new feature level.

use crate::commands::state::{State, as_string};
use crate::table::audit::{PREFIX, TRANSACTIONS};
use crate::table::record::Record;
use bytes::{Buf, BufMut};
use quorate_core::base::{NodeId, Origin, SortedMap, Stamp};
use quorate_resp::batch::{Frames, Reader};
use quorate_resp::coordination::locks::{self, Locks, UNDECLARED, WHOLE};
use quorate_resp::coordination::{COORDINATOR_BYTES, Id, Part, PartKind, Status};

/// A part is stuck once it is this far beyond its timeout. Commands then fail instead of waiting for it.
const STUCK_MS: u64 = 3_000;
/// A node's reservation of locks expires after this time, so that a dead node cannot keep one.
const RESERVED_MS: u64 = 500;

const IS_TAKEN_OVER: u8 = 1;
const IS_ENQUEUED: u8 = 2;
const IS_REFUSED: u8 = 4;
const IS_ORDERED: u8 = 8;

const HEADER: u8 = b'h';
const PART: u8 = b'p';
const REPLY: u8 = b'r';
const DEFERRED: u8 = b'd';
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
    /// Whether another node has taken the transaction over. The coordinator can then make no further attempt.
    pub is_taken_over: bool,
    /// The front end that enqueued the part, and so owns its watches. `None` for a part of feature level 4.
    pub origin: Option<Origin>,
    /// The part was enqueued, and its commands were refused when its turn came.
    pub is_refused: bool,
    /// The number of the latest attempt to get the locks.
    pub attempt: u32,
    /// The number of the last step that has run.
    pub step: u32,
    /// When the part last made progress.
    pub changed: Stamp,
    /// The time that all its steps see, so that no key expires between them.
    pub began: Stamp,
    /// The position of a pipeline, in the group that has ordered it (`pipeline`).
    pub position: Option<u64>,
    /// The encoded ids of all groups of the transaction.
    pub groups: Vec<u8>,
    pub terms: Terms,
}

/// The properties that are derived from the part's record. They are reset at the commit.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Terms {
    /// The part with the lower number is older, and gets a contested lock.
    pub priority: u64,
    pub timeout_ms: u32,
    pub kind: PartKind,
    pub locks: Locks,
}

/// The locks for which a node's batches wait. Younger transactions must leave them free.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Claim {
    pub priority: u64,
    pub locks: Locks,
}

/// A node whose batches wait for locks.
#[derive(PartialEq, Eq, Debug)]
struct Waiter {
    /// A batch of the node was turned away, so its later ones must not run first.
    is_stopped: bool,
    reserved_until: Stamp,
    /// `None` below feature level 5, where the node reserves the whole group.
    claim: Option<Claim>,
}

/// The open parts and the waiting nodes. They are derived from the records alone.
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

pub(super) fn part_in(record: &Record) -> Option<Part<'_>> {
    Part::decode(as_string(record).ok()?)
}

pub(super) fn recorded<'s>(state: &'s State, id: &Id, step: u32) -> Option<&'s [u8]> {
    get(state, REPLY, &[&id[..], &step.to_le_bytes()].concat())
}

pub(super) fn record(state: &mut State, id: &Id, step: u32, reply: &[u8]) {
    put(state, REPLY, &[&id[..], &step.to_le_bytes()].concat(), reply);
}

pub(super) fn defer_writes(state: &mut State, id: &Id, step: u32, writes: &[u8]) {
    if !writes.is_empty() {
        put(state, DEFERRED, &[&id[..], &step.to_be_bytes()].concat(), writes);
    }
}

/// The writes of all tentative steps, in order.
pub(super) fn deferred_writes(state: &State, id: &Id) -> Vec<u8> {
    Vec::from_iter(names(state, DEFERRED, id).iter().filter_map(|name| get(state, DEFERRED, name))).concat()
}

pub(super) fn take_deferred_writes(state: &mut State, id: &Id) -> Vec<u8> {
    let writes = deferred_writes(state, id);
    names(state, DEFERRED, id).iter().for_each(|name| _ = state.remove(&key(DEFERRED, name)));
    writes
}

fn is_fenced(state: &State, id: &Id) -> bool {
    let (coordinator, number) = id.split_at(COORDINATOR_BYTES);
    Some(number) <= get(state, FENCE, coordinator)
}

/// Records that this transaction, and earlier ones of its coordinator, may no longer be prepared. Such a
/// fence never expires, because a coordinator may be paused for any time. There is one for each coordinator
/// that has failed during a transaction.
pub(super) fn fence(state: &mut State, id: &Id) {
    if !is_fenced(state, id) {
        put(state, FENCE, &id[..COORDINATOR_BYTES], &id[COORDINATOR_BYTES..]);
    }
}

impl Terms {
    fn of(Part { priority, timeout_ms, kind, locks, .. }: Part<'_>) -> Terms {
        Terms { priority, timeout_ms, kind, locks: Locks::decode(locks) }
    }

    /// Loads the part's terms. Its locks also include the undeclared keys that a script has written
    /// tentatively, which others could otherwise use once the part is late.
    pub fn load(state: &State, id: &Id) -> Terms {
        let terms = part(state, id).map(Terms::of).unwrap_or_default();
        let mut all = terms.locks.as_slice().to_vec();
        if all.contains(&UNDECLARED) {
            let writes = deferred_writes(state, id);
            let commands = Frames::new(&writes).filter_map(|write| Reader::new(write.args().nth(1)?).next());
            commands.for_each(|command| all.extend(command.keys().map(|key| locks::of_key(key, true))));
        }
        Terms { locks: Locks::new(all), ..terms }
    }
}

impl Open {
    /// Stores a new part, unless it is malformed or its transaction has been fenced.
    pub fn create(state: &mut State, id: &Id, encoded: &[u8]) -> Option<Open> {
        let part = Part::decode(encoded).filter(|_| !is_fenced(state, id))?;
        put(state, PART, id, encoded);
        Some(Open { groups: part.groups.into(), terms: Terms::of(part), ..Open::default() })
    }

    fn load(state: &State, id: &Id) -> Option<Open> {
        use Phase::*;
        let (mut header, mut groups) = get(state, HEADER, id)?.split_at_checked(26)?;
        let (phase, flags) = (header.get_u8(), header.get_u8());
        let origin = groups.split_off(..if flags & IS_ENQUEUED == 0 { 0 } else { 10 })?;
        let position = if flags & IS_ORDERED == 0 { None } else { Some(groups.try_get_u64_le().ok()?) };
        Some(Open {
            position,
            phase: *[Waiting, Locked, Running, Committed].get(usize::from(phase))?,
            is_taken_over: flags & IS_TAKEN_OVER != 0,
            origin: origin.split_first_chunk().map(|([node, lane], mut boot)| Origin {
                node: NodeId(*node),
                lane: *lane,
                boot: boot.get_u64_le(),
            }),
            is_refused: flags & IS_REFUSED != 0,
            attempt: header.get_u32_le(),
            step: header.get_u32_le(),
            changed: Stamp(header.get_u64_le()),
            began: Stamp(header.get_u64_le()),
            groups: groups.into(),
            terms: Terms::load(state, id),
        })
    }

    /// Takes the part's record out of the table.
    pub fn commit(&mut self, state: &mut State, id: &Id) -> Option<Record> {
        (self.phase, self.terms) = (Phase::Committed, Terms::default());
        let key = key(PART, id);
        state.table.take(state.table.place(&key), &key)
    }

    pub fn holds_locks(&self) -> bool {
        matches!(self.phase, Phase::Locked | Phase::Running)
    }

    /// Whether the part must be confirmed before it runs. An enqueued transaction is committed once any group
    /// has begun to run it, so a node that has taken it over must see all such groups.
    pub fn needs_confirmation(&self) -> bool {
        self.phase == Phase::Locked && self.is_taken_over && self.origin.is_some()
    }

    pub fn is_barrier(&self) -> bool {
        self.terms.kind == PartKind::Barrier
    }

    /// Whether this is the part of a pipeline, and has yet to run.
    pub fn is_pipeline(&self) -> bool {
        self.terms.kind == PartKind::Pipeline
    }

    /// The time that the part's steps see, while it is running. A pipeline has no steps, and must not see an
    /// earlier time than the one that has used its keys before it.
    pub fn frozen_time(&self) -> Option<Stamp> {
        (self.phase == Phase::Running && !self.is_pipeline()).then_some(self.began)
    }

    /// Whether the coordinator has been silent for so long that other nodes may take the transaction over.
    pub fn is_late(&self, now: Stamp) -> bool {
        u64::from(self.terms.timeout_ms) <= now.0.saturating_sub(self.changed.0)
    }

    pub fn is_stuck(&self, now: Stamp) -> bool {
        STUCK_MS + u64::from(self.terms.timeout_ms) <= now.0.saturating_sub(self.changed.0)
    }
}

impl Parts {
    pub fn load(state: &State) -> Parts {
        let open = |name: Vec<u8>| {
            let id = name.try_into().ok()?;
            Some((id, Open::load(state, &id)?))
        };
        let waiter = |name: Vec<u8>| {
            let (mut header, claim) = get(state, WAITER, &name)?.split_at_checked(9)?;
            let claim = claim.split_first_chunk().map(|(priority, locks)| Claim {
                priority: u64::from_le_bytes(*priority),
                locks: Locks::decode(locks),
            });
            let (is_stopped, reserved_until) = (header.get_u8() != 0, Stamp(header.get_u64_le()));
            Some((*name.first()?, Waiter { is_stopped, reserved_until, claim }))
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

    pub fn ids(&self) -> impl Iterator<Item = &Id> {
        self.open.keys()
    }

    /// The earliest time that a running part sees. Keys that expire later must not be purged yet.
    #[inline]
    pub fn frozen_time(&self) -> Option<Stamp> {
        self.open.values().filter_map(Open::frozen_time).min()
    }

    pub(super) fn save(&mut self, state: &mut State, id: Id, open: Open) {
        let mut value = Vec::with_capacity(44 + open.groups.len());
        let flags = u8::from(open.is_taken_over) * IS_TAKEN_OVER
            + u8::from(open.origin.is_some()) * IS_ENQUEUED
            + u8::from(open.is_refused) * IS_REFUSED
            + u8::from(open.position.is_some()) * IS_ORDERED;
        value.put_slice(&[open.phase as u8, flags]);
        value.put_u32_le(open.attempt);
        value.put_u32_le(open.step);
        value.put_u64_le(open.changed.0);
        value.put_u64_le(open.began.0);
        if let Some(Origin { node, lane, boot }) = open.origin {
            value.put_slice(&[node.0, lane]);
            value.put_u64_le(boot);
        }
        open.position.into_iter().for_each(|position| value.put_u64_le(position));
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

    /// Whether a part of feature level 4 may have its locks. The part must not be in the table. A younger
    /// holder gives way to an older waiter, so there is no deadlock.
    pub(super) fn lock_status(&self, id: &Id, own: &Open, now: Stamp) -> Status {
        // A node that has reserved the group waits for all holders. So a part that waits behind that
        // reservation waits for all holders too.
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

    /// The parts whose locks commands must respect.
    pub(super) fn holders(&self) -> impl Iterator<Item = &Open> {
        self.open.values().filter(|open| open.holds_locks() && !open.is_barrier())
    }

    /// Whether the batches of a node wait for one of these locks, since before `priority`.
    pub(super) fn is_claimed(&self, locks: &Locks, priority: u64, now: Stamp) -> bool {
        self.waiters.values().filter(|waiter| now < waiter.reserved_until).any(|waiter| match &waiter.claim {
            Some(claim) => claim.priority <= priority && claim.locks.excludes(locks.as_slice()),
            None => locks.excludes(&[WHOLE]),
        })
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty() || self.open.values().any(|open| open.phase == Phase::Waiting)
    }

    pub(super) fn claim(&self, node: u8) -> Claim {
        self.waiters.get(&node).and_then(|waiter| waiter.claim.clone()).unwrap_or_default()
    }

    pub(super) fn is_stopped(&self, node: u8) -> bool {
        self.waiters.get(&node).is_some_and(|waiter| waiter.is_stopped)
    }

    /// Records that the node's batches wait, and reserves the locks in `claim` for `RESERVED_MS`.
    pub(super) fn reserve(&mut self, state: &mut State, node: u8, is_stopped: bool, claim: Option<Claim>) {
        let reserved_until = Stamp(state.now.0.saturating_add(RESERVED_MS));
        let mut value = vec![is_stopped.into()];
        value.put_u64_le(reserved_until.0);
        if let Some(Claim { priority, locks }) = &claim {
            value.put_u64_le(*priority);
            value.put_slice(&locks.encode());
        }
        put(state, WAITER, &[node], &value);
        self.waiters.insert(node, Waiter { is_stopped, reserved_until, claim });
    }

    /// Ends the node's reservation, unless its batches are still stopped.
    pub(super) fn release(&mut self, state: &mut State, node: u8) {
        if !self.is_stopped(node) {
            self.waiters.remove(&node);
            state.remove(&key(WAITER, &[node]));
        }
    }

    /// All locks that are held.
    pub fn locks(&self) -> Vec<&Locks> {
        self.holders().map(|open| &open.terms.locks).collect()
    }
}
