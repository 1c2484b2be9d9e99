//! The [`Applier`]: applies a group's committed entries to its state machine, each batch at most once.
//!
//! A batch's *origin* is the front end and incarnation (run of the process) that submitted it. The *session
//! table* records the last applied sequence number of each origin. An *era* is the period in which a group
//! runs one protocol, and it ends at its *stop slot*.
//!
//! Members also use the log to *vote*: for a feature level, a new era, a memory quota or a memory alarm. A
//! vote is an empty batch whose `origin.lane` has a reserved value, and the session table stores it. A
//! *marker* is a similar entry that requests a purge of deleted data or a snapshot.

use super::era::{self, EraState};
use super::level::Genesis;
use super::memory_alarm;
use super::pool::{self, Tally};
use super::quota::{self, Quota};
use super::sessions::Session;
use super::{Admission, Context, Digestible, Replies, Sessions, StateMachine, reply_cache};
use crate::base::canary::{self, Canary};
use crate::base::{Digest, GROUP_ONE, GroupId, NodeSet, Origin, Slot, Stamp, Term, level};
use crate::crypto::sign::OPERATOR;
use crate::wire::compaction::Marker;
use crate::wire::hop::SnapshotId;
use crate::wire::members::{Members, Membership};
use crate::wire::{self, Entry, EntryKind};
use bytes::Bytes;

/// The replicated state of one group: a machine, and the sessions, membership, feature level and position that belong to it.
///
/// Equal entries produce equal states on all replicas, whatever snapshots they took or restored in between.
pub struct Applier<M> {
    group: GroupId,
    machine: M,
    sessions: Sessions,
    /// The feature level and the members that the group was created with.
    genesis: Genesis,
    /// Invariant: equals `genesis.level(&sessions)`.
    level: u64,
    /// Invariant: equals `EraState::of(&sessions)`.
    era: EraState,
    /// Invariant: equals `Quota::of(&sessions)`.
    quota: Option<Quota>,
    /// The log time until which writes are refused because members are out of memory. Invariant: equals
    /// `memory_alarm::full_until` of the sessions and the voters.
    full_until: Option<Stamp>,
    /// Invariant: equals `Tally::of` the sessions, the voters and the quota.
    pool: Tally,
    applied: Slot,
    term: Term,
    /// The log's time at the last applied entry.
    now: Stamp,
    /// The slot whose digest is being computed.
    digesting: Option<Slot>,
}

/// The state that [`Applier::position`] saves, so that an entry can be undone.
pub struct Position {
    applied: Slot,
    term: Term,
    now: Stamp,
    origin: Origin,
    session: Option<Session>,
}

/// A snapshot that is being read, for [`Applier::finish_restore`].
pub struct Restoring<M: StateMachine> {
    id: SnapshotId,
    restore: M::Restore,
    /// Whether the snapshot replaces a divergent state of the same slot.
    is_repair: bool,
}

impl<M: StateMachine> Restoring<M> {
    /// Whether it was begun by [`Applier::begin_repair`].
    pub fn is_repair(&self) -> bool {
        self.is_repair
    }
    /// Reads the next bytes of the snapshot, in chunks of any size.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), M::Error> {
        M::restore_chunk(&mut self.restore, chunk)
    }
}

impl<M: StateMachine> Applier<M> {
    /// The state of `group` before its first entry, at the newest feature level. `machine` must be in its initial state.
    pub fn new(group: GroupId, machine: M) -> Applier<M> {
        let genesis = Genesis::default();
        Applier {
            group,
            machine,
            sessions: Sessions::default(),
            genesis,
            level: genesis.level,
            era: EraState::default(),
            quota: None,
            full_until: None,
            pool: Tally::default(),
            applied: Slot::ZERO,
            term: Term::ZERO,
            now: Stamp::ZERO,
            digesting: None,
        }
    }

    /// Sets the feature level and the members that the group was created with.
    #[must_use]
    pub fn starting_at(mut self, level: u64, members: NodeSet) -> Applier<M> {
        assert_eq!(self.applied, Slot::ZERO, "no entry has been applied");
        self.genesis = Genesis { level, members };
        self.level = level;
        self
    }

    /// Declares the initial state to be the state at `slot`, so that the first entry applied is the one after
    /// it.
    pub fn skip_to(&mut self, slot: Slot, term: Term) {
        assert_eq!(self.applied, Slot::ZERO, "no entry has been applied");
        self.applied = slot;
        self.term = term;
    }

    /// Puts another machine in the place of this one. It must have the same replicated state.
    pub fn map_machine<N>(self, map: impl FnOnce(M) -> N) -> Applier<N> {
        let Applier {
            group,
            machine,
            sessions,
            genesis,
            level,
            era,
            quota,
            applied,
            term,
            now,
            digesting,
            ..
        } = self;
        Applier {
            group,
            machine: map(machine),
            sessions,
            genesis,
            level,
            era,
            quota,
            full_until: self.full_until,
            pool: self.pool,
            applied,
            term,
            now,
            digesting,
        }
    }

    pub fn group(&self) -> GroupId {
        self.group
    }
    /// Returns the last applied slot.
    pub fn applied(&self) -> Slot {
        self.applied
    }
    /// Returns the log's time at the last applied slot.
    pub fn timestamp(&self) -> Stamp {
        self.now
    }
    /// The feature level in force.
    pub fn level(&self) -> u64 {
        self.level
    }
    /// Returns the current era, with its stop slot if it has ended.
    #[inline]
    pub fn era(&self) -> EraState {
        self.era
    }
    /// The memory quota in force, if the members have changed it.
    #[inline]
    pub fn quota(&self) -> Option<Quota> {
        self.quota
    }
    /// The result of the votes for this partition's part of its class's quota.
    #[inline]
    pub fn pool(&self) -> Tally {
        self.pool
    }
    /// Whether writes are refused because members are out of memory. `None` if none has ever been.
    #[inline]
    pub fn is_full(&self) -> Option<bool> {
        self.full_until.map(|until| self.now < until)
    }
    /// The session table, the reply cache and the membership.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }
    pub fn machine(&self) -> &M {
        &self.machine
    }
    /// The state machine, for local housekeeping. The caller must not change its replicated state.
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Applies the next entry of the log. If its batch takes effect, the replies are appended to `replies`.
    pub fn apply(&mut self, entry: &Entry, replies: Option<&mut Replies>) -> Admission {
        assert_eq!(entry.slot, self.applied.next(), "entries come in the order of the log");
        self.finish_work();
        self.applied = entry.slot;
        self.term = entry.term;
        if self.era.stop_slot.is_some() && !canary::on(Canary::AppliedAfterSeal) {
            // Not even the time advances, so the state is the same at every later slot.
            return Admission::Gap;
        }
        self.now = self.machine.entry_time(self.now, entry.stamp, self.level);
        self.machine.advance(self.now, entry.body.len());
        let admission = if entry.kind == EntryKind::Empty {
            Admission::Applied
        } else if entry.origin.node == OPERATOR {
            self.reconfigure(entry)
        } else {
            self.apply_batch(entry, replies)
        };
        self.sessions.forget(self.sessions.members().taken_over_after(entry.slot));
        let members_changed = self.sessions.members_mut().reach(entry.slot);
        // A new level applies from the next entry on.
        if members_changed || entry.origin.lane == wire::level::LANE {
            self.genesis.count_votes(self.group, &mut self.sessions);
            self.level = self.genesis.level(&self.sessions);
        }
        if entry.origin.lane == era::LANE && self.group != GROUP_ONE {
            self.count_era_votes();
        }
        if (members_changed || entry.origin.lane == quota::LANE) && level::V4 <= self.level {
            self.count_quota_votes();
        }
        if members_changed || matches!(entry.origin.lane, memory_alarm::LANE | pool::LANE | quota::LANE) {
            self.count_limit_votes();
        }
        admission
    }

    /// Saves the applier's state that `apply` changes for an entry from `origin` before the machine returns.
    /// `rewind` restores it.
    pub fn position(&self, origin: Origin) -> Position {
        Position {
            applied: self.applied,
            term: self.term,
            now: self.now,
            origin,
            session: self.sessions.session(origin),
        }
    }
    /// Restores a saved position after the machine has unwound out of `apply`. The machine undoes its own
    /// changes.
    pub fn rewind(&mut self, to: Position) {
        self.applied = to.applied;
        self.term = to.term;
        self.now = to.now;
        self.sessions.restore_session(to.origin, to.session);
    }

    fn voters(&self) -> NodeSet {
        self.sessions.members().now().map_or(self.genesis.members, |(_, now)| now.voters())
    }

    /// Recomputes `full_until` and `pool` from the members' votes.
    #[cold]
    fn count_limit_votes(&mut self) {
        self.full_until = memory_alarm::full_until(&self.sessions, self.voters());
        self.pool = Tally::of(&self.sessions, self.voters(), self.quota.map_or(0, |quota| quota.version));
    }

    #[cold]
    fn count_quota_votes(&mut self) {
        let voters = self.voters();
        Quota::count_votes(&mut self.sessions, voters);
        self.quota = Quota::of(&self.sessions);
    }

    /// Makes the last applied slot the era's stop slot, if a majority has now voted for the next era.
    #[cold]
    fn count_era_votes(&mut self) {
        let members = self.sessions.members().now().map_or(self.genesis.members, |(_, now)| now.nodes());
        if self.era.stop_slot.is_none() && self.era.has_majority_for_next(&self.sessions, members) {
            self.era = EraState { stop_slot: Some(self.applied), ..self.era }.record(&mut self.sessions);
        }
    }

    /// Begins the next era at slot `base`, from the state at the stop slot. The sessions are kept, so a batch
    /// that is submitted again takes effect only once. No snapshot or digest may be in progress.
    pub fn begin_era(&mut self, base: Slot, term: Term, membership: Membership) {
        assert!(self.era.stop_slot.is_some() && self.digesting.is_none());
        self.finish_work();
        self.applied = base;
        self.term = term;
        if level::V4 <= self.level {
            self.sessions.forget_without_key(&membership);
        }
        *self.sessions.members_mut() = Members::at(base, membership);
        self.era = EraState { number: self.era.number + 1, base, stop_slot: None }.record(&mut self.sessions);
        self.count_limit_votes();
    }

    /// Does all [work](StateMachine::has_work) that the last entry has left. The methods that need it call this themselves, so a caller
    /// that must not pause runs [`StateMachine::work_step`] first.
    #[inline]
    pub fn finish_work(&mut self) {
        while self.machine.has_work() {
            self.machine.work_step();
        }
    }

    /// Applies an operator's reconfiguration request. A request without an effect counts as stale.
    fn reconfigure(&mut self, entry: &Entry) -> Admission {
        let is_accepted = self.sessions.members_mut().reconfigure(entry.slot, entry.body.bytes());
        if is_accepted { Admission::Applied } else { Admission::Stale }
    }

    /// Deduplicates a batch, and then executes it or, for a marker, its action. The replies to a native
    /// client are cached.
    fn apply_batch(&mut self, entry: &Entry, replies: Option<&mut Replies>) -> Admission {
        let admission = self.sessions.admit(entry.origin, entry.sequence, entry.min_pending);
        if admission != Admission::Applied {
            return admission;
        }
        if let Some(marker) = Marker::of(entry.origin, entry.sequence)
            && level::V5 <= self.level
        {
            if marker == Marker::Purge {
                // Purge first: if that fails, the caller can undo the machine's changes, but it could not
                // restore the dropped replies.
                self.machine.purge();
                self.sessions.drop_replies();
            }
            return admission;
        }
        if let Some(quota) = self.quota {
            self.machine.set_eviction(quota.eviction);
        }
        if self.pool.limit != 0 {
            self.machine.set_pool_limit(self.pool.limit);
        }
        if let Some(is_full) = self.is_full() {
            self.machine.set_full(is_full && level::V5 <= self.level);
        }
        let context = Context {
            slot: entry.slot,
            now: self.now,
            origin: entry.origin,
            level: self.level,
            size_bytes_max: self.quota.map_or(u64::from(entry.memory_mib_max) << 20, |quota| quota.bytes),
            operator: self.sessions.members().now().map(|(_, membership)| membership.operator),
        };
        if reply_cache::is_cached(entry.origin) {
            // The reply cache is replicated state, so every replica produces these replies.
            let mut unrequested = Replies::default();
            let replies = replies.unwrap_or(&mut unrequested);
            let start = replies.bytes.len();
            self.machine.apply(entry.body.bytes(), &context, Some(replies));
            self.sessions.keep(entry.origin, entry.sequence, &replies.bytes[start..]);
        } else {
            self.machine.apply(entry.body.bytes(), &context, replies);
        }
        admission
    }

    /// Executes a read-only batch on the current state.
    pub fn query(&mut self, batch: &[u8], replies: &mut Replies) {
        self.finish_work();
        self.machine.query(batch, self.level, replies);
    }

    /// Begins a snapshot of the current state. Entries may be applied while it is written.
    pub fn begin_snapshot(&mut self) -> SnapshotId {
        self.finish_work();
        let id = SnapshotId { group: self.group, slot: self.applied, term: self.term, stamp: self.now };
        let none = Sessions::default();
        let sessions = if canary::on(Canary::SnapshotWithoutSessions) { &none } else { &self.sessions };
        self.machine.begin_snapshot(id, sessions);
        id
    }
    /// Serializes about `budget` more bytes. Returns true once the rest of the snapshot is ready in chunks.
    pub fn snapshot_step(&mut self, budget: usize) -> bool {
        self.machine.snapshot_step(budget)
    }
    /// Takes the next chunk of the snapshot, if one is ready.
    pub fn snapshot_chunk(&mut self) -> Option<Bytes> {
        self.machine.snapshot_chunk()
    }
    /// Ends the snapshot, complete or not.
    pub fn end_snapshot(&mut self) {
        self.machine.end_snapshot();
    }

    /// Begins to read the snapshot `id`. The current state stays in use meanwhile.
    pub fn begin_restore(&self, id: SnapshotId) -> Restoring<M> {
        Restoring { id, restore: self.machine.begin_restore(id), is_repair: false }
    }

    /// Like `begin_restore`, for a snapshot that replaces a divergent state of the same slot, and no other.
    pub fn begin_repair(&self, id: SnapshotId) -> Restoring<M> {
        Restoring { is_repair: true, ..self.begin_restore(id) }
    }

    /// Replaces the state with the snapshot if that is newer, and returns whether it was. An error leaves the state unchanged.
    pub fn finish_restore(&mut self, restoring: Restoring<M>) -> Result<bool, M::Error> {
        let Restoring { id, mut restore, is_repair } = restoring;
        let sessions = self.machine.finish_restore(&mut restore)?;
        let is_stale = if is_repair { id.slot != self.applied } else { id.slot <= self.applied };
        if is_stale && !canary::on(Canary::SnapshotOverNewer) {
            self.machine.discard(restore);
            return Ok(false);
        }
        self.machine.install(restore);
        self.applied = id.slot;
        self.term = id.term;
        self.now = id.stamp;
        self.level = self.genesis.level(&sessions);
        self.era = EraState::of(&sessions);
        self.quota = Quota::of(&sessions);
        self.sessions = sessions;
        self.count_limit_votes();
        self.digesting = None;
        if canary::on(Canary::LastRepliesForgotten) {
            self.sessions.set_last_replies(Default::default());
        }
        Ok(true)
    }

    /// Disposes of a partly read snapshot.
    pub fn abort_restore(&mut self, restoring: Restoring<M>) {
        self.machine.discard(restoring.restore);
    }
}

impl<M: Digestible> Applier<M> {
    /// Begins a digest of the current state. Entries may be applied while it is computed. The previous digest must have finished.
    pub fn begin_digest(&mut self) {
        assert!(self.digesting.is_none(), "one digest at a time");
        self.finish_work();
        self.digesting = Some(self.applied);
        self.machine.begin_digest(self.sessions.digest(self.now));
    }
    /// The slot whose digest is being computed.
    pub fn digesting(&self) -> Option<Slot> {
        self.digesting
    }
    /// Hashes about `budget` more bytes. Returns the digest and its slot once it is complete.
    pub fn digest_step(&mut self, budget: usize) -> Option<(Slot, Digest)> {
        let slot = self.digesting?;
        let digest = self.machine.digest_step(budget)?;
        self.digesting = None;
        Some((slot, digest))
    }
    /// Computes the digest of the current state in one call. The result of a digest in progress is lost.
    pub fn digest(&mut self) -> Digest {
        self.digest_step(usize::MAX);
        self.begin_digest();
        self.digest_step(usize::MAX).expect("the budget is unlimited").1
    }
}
