//! [`ReadModes`]: sorts the reads of one group by their mode, and gets each kind the read index that it needs.
//!
//! A *round* is one request for a read index. A *lease* read gets its index from a leader's lease, without a
//! quorum. *Bounded* and *local* reads may be stale, with or without a bound. A *degrading* read is
//! linearizable if possible, and otherwise bounded.

use super::group::GroupReplica;
use super::reads::{self, Reads};
use super::stale_reads::StaleReads;
use bytes::Bytes;
use quorate_consensus::{Input, LeaseCounts, Outbox, ProtocolExt, ReadClock};
use quorate_core::base::{GroupId, Instant, ReadMode, Slot, SortedSet};
use quorate_core::wire::hop::{Answer, Decided, Demand, Failure};
use std::time::Duration;

/// Marks the rounds of lease reads. They are numbered separately, because a read index based on a lease must
/// not serve any other read.
const LEASED: u64 = 1 << 62;
/// How old a replica's newest read index may get while its group takes writes.
pub(super) const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// Whether a batch holds bounded, local or degrading reads.
#[inline]
pub(super) fn allows_stale(request: &Demand) -> bool {
    matches!(request, Demand::ReadAs { mode, .. } if mode.allows_stale())
}

/// The read settings and counters that all groups of a shard share.
#[derive(Default)]
pub(super) struct ReadPolicy {
    /// Since when the cores may promise a leader not to vote for another, which is the basis of leases.
    /// `None` if they may not.
    pub promises_since: Option<Instant>,
    /// Whether reads may rely on a lease now.
    pub may_lease: bool,
    pub drift_percent: u8,
    /// How many more groups may refresh their read index without a read.
    pub refreshes: usize,
    pub leases: LeaseCounts,
    /// Batches of bounded reads that were refused.
    pub refused: u64,
    /// The groups in which a degrading read has fallen back in this turn. The agent drains it.
    pub degraded: SortedSet<GroupId>,
}

/// Reads the monotonic clock again. Returns it with the instant since which that clock is known not to have
/// stopped ([`ReadClock::trusted_since`]).
pub(super) type FreshClock<'a> = &'a mut dyn FnMut() -> (Instant, Instant);

/// The lease, bounded, local and degrading reads of one group.
pub(super) struct ReadModes {
    options: reads::Options,
    /// Whether the core supports leases. Otherwise lease reads are served as linearizable reads.
    pub has_leases: bool,
    /// Created at the first lease read.
    leased: Option<Box<Reads>>,
    pub stale: StaleReads,
    /// Whether a client's batch was committed in the last turn.
    pub has_written: bool,
}

impl ReadModes {
    pub fn new(options: reads::Options, logged: Slot) -> ReadModes {
        let stale = StaleReads::new(options, logged);
        ReadModes { options, has_leases: false, leased: None, stale, has_written: false }
    }
    /// Continues the reads of an earlier core.
    pub fn take_over(&mut self, earlier: ReadModes) {
        self.leased = earlier.leased;
        self.stale.take_over(earlier.stale);
    }
    pub fn has_space(&self) -> bool {
        self.leased.as_ref().is_none_or(|leased| leased.has_space())
    }
    pub fn is_empty(&self) -> bool {
        self.leased.as_ref().is_none_or(|leased| leased.is_empty()) && self.stale.is_empty()
    }
    /// Called when the leader has changed.
    pub fn follow(&mut self) {
        self.leased.iter_mut().for_each(|leased| leased.follow());
        self.stale.follow();
    }
    pub fn expire(&mut self, now: Instant, failed: &mut Vec<(u64, Failure)>) {
        self.leased.iter_mut().for_each(|leased| leased.expire(now, failed));
    }
    /// Removes all reads and returns their ids.
    pub fn abandon(&mut self) -> impl Iterator<Item = u64> {
        self.leased.iter_mut().flat_map(|leased| leased.abandon()).chain(self.stale.abandon())
    }
    #[inline]
    pub fn deadline(&self, may_read: bool) -> Option<Instant> {
        let of_leased = self.leased.as_ref().and_then(|leased| leased.deadline(may_read));
        of_leased.into_iter().chain(self.stale.deadline(may_read)).min()
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    pub(super) fn submit_read(&mut self, now: Instant, id: u64, body: Bytes, mode: ReadMode) {
        let may_read = self.may_read();
        let ReadModes { options, has_leases, leased, stale, .. } = &mut self.modes;
        match mode {
            // A witness's store is empty, and its core refuses to give a read index.
            _ if self.engine.is_witness() => self.reads.submit(now, id, body),
            ReadMode::Lease if *has_leases => {
                leased.get_or_insert_with(|| Box::new(Reads::new(*options))).submit(now, id, body);
            }
            ReadMode::Linearizable | ReadMode::Lease => self.reads.submit(now, id, body),
            ReadMode::Bounded(bound) => stale.submit(now, id, body, Some(bound)),
            ReadMode::Local => stale.submit(now, id, body, None),
            ReadMode::Degrade(bound) => stale.submit_degrading(now, (id, body), bound, may_read),
        }
    }

    /// Requests a read index if the newest is older than `age`, so that bounded reads can be served after a
    /// network split. Where a read index costs a signed log entry, it is requested only for an actual read.
    pub(super) fn refresh_read_index(&mut self, now: Instant, age: Duration) -> bool {
        !self.capabilities.is_byzantine() && self.may_read() && self.modes.stale.refresh(now, age)
    }

    /// Before the core's `settle`: requests the read indexes that are due.
    #[inline]
    pub(super) fn ask_for_reads(
        &mut self,
        now: Instant,
        policy: &mut ReadPolicy,
        fresh: FreshClock,
        out: &mut Outbox,
    ) {
        let drift_percent = policy.drift_percent;
        let mut clock = || {
            let (now, trusted_since) = fresh();
            ReadClock { now, trusted_since, drift_percent }
        };
        if std::mem::take(&mut self.modes.has_written) && 0 < policy.refreshes {
            policy.refreshes -= usize::from(self.refresh_read_index(now, REFRESH_AFTER));
        }
        if self.modes.stale.needs_clock() {
            self.modes.stale.note_clock(clock());
        }
        let wants_index = self.modes.stale.should_request_index(now);
        if self.may_read() {
            if let Some(round) = self.reads.ask(now).or_else(|| wants_index.then(|| self.reads.next_round()))
            {
                self.modes.stale.asked(now, round);
                self.step(now, Input::Read { id: round }, out);
            }
            match self.modes.leased.as_mut().and_then(|leased| leased.ask(now)) {
                Some(round) if policy.may_lease => self.engine.read_leased(now, LEASED | round, out),
                Some(round) => {
                    policy.leases.confirmed += 1;
                    self.step(now, Input::Read { id: LEASED | round }, out);
                }
                None => (),
            }
        } else if wants_index && self.knows_links {
            self.step(now, Input::Wake, out);
        }
        if self.engine.needs_read_clock() {
            self.engine.serve_leased(clock(), policy.may_lease, &mut policy.leases, out);
        }
    }

    pub(super) fn read_granted(&mut self, now: Instant, round: u64, slot: Slot) {
        if round & LEASED == 0 {
            self.reads.granted(round, slot);
            self.modes.stale.granted(now, round, slot);
        } else if let Some(leased) = &mut self.modes.leased {
            leased.granted(round & !LEASED, slot);
        }
    }

    pub(super) fn read_refused(&mut self, now: Instant, round: u64) {
        if round & LEASED == 0 {
            self.reads.refused(now, round);
            self.modes.stale.refused(now, round);
        } else if let Some(leased) = &mut self.modes.leased {
            leased.refused(now, round & !LEASED);
        }
    }

    /// After the turn's commits: passes on the reads whose index is committed, and fails the stale reads that
    /// cannot be served.
    #[inline]
    pub(super) fn serve_reads(
        &mut self,
        now: Instant,
        group: GroupId,
        policy: &mut ReadPolicy,
        decided: &mut Vec<Decided>,
        answers: &mut Vec<(GroupId, Answer)>,
    ) {
        let commit = self.engine.commit();
        let mut serve = |id, slot, body, allows_stale| {
            decided.push(Decided::Read { group, id, slot, allows_stale, body })
        };
        for reads in std::iter::once(&mut self.reads).chain(self.modes.leased.as_deref_mut()) {
            reads.serve(commit, |read, slot| serve(read.id, slot, read.body, false));
        }
        self.modes.stale.note_commit(commit, || self.engine.last());
        if !self.modes.stale.is_empty() {
            let mut failed = Vec::new();
            if self.modes.stale.serve(now, |id, slot, body| serve(id, slot, body, true), &mut failed) {
                policy.degraded.insert(group);
            }
            policy.refused += failed.iter().filter(|(_, why)| *why == Failure::Stale).count() as u64;
            answers.extend(failed.into_iter().map(|(id, why)| (group, Answer::ReadFailed { id, why })));
        }
    }
}
