//! The store's part in comparing and repairing replicas (`snapshots::compare`): picks the slots at which all
//! replicas compute a digest.
//!
//! Under load, this is the first slot of each `store.compare_interval` of log time, or the next checkpoint if
//! the protocol requests digests anyway. An idle group uses its last slot (`idle`). A repair chooses a
//! *rendezvous*: a future log time at which all replicas compute a digest, so that they do so at the same
//! slot.
//!
//! Each digest comes with a fingerprint of the entries in the current and previous intervals, which is used
//! to compare logs.

use super::HostedMachine;
use super::hosted::Hosted;
use super::idle::IDLE_BEFORE_DIGEST;
use super::shared::Shared;
use quorate_core::base::{Digest, Instant, NodeId, Slot, Stamp};
use quorate_core::wire::Entry;
use quorate_core::wire::compare::{Command, LogFingerprint, Report, StateHolders};
use std::time::Duration;

/// A comparison digest is spread over this time, at most half the interval. A rendezvous digest gets less
/// time.
const DIGEST_WITHIN: Duration = Duration::from_secs(5);
const RENDEZVOUS_DIGEST_WITHIN: Duration = Duration::from_secs(1);
/// The number of intervals over which the whole state is rehashed.
const REHASH_SHARES: usize = 64;
const NEVER: Stamp = Stamp(u64::MAX);

/// What to do at a rendezvous besides computing the digest.
#[derive(Clone, Copy, Default)]
struct RendezvousActions {
    /// Write the state out for the repair.
    exports: bool,
    /// Stop applying entries, because this replica is the one under repair.
    pauses: bool,
}

pub(super) struct Comparing {
    /// Invariant: the earliest of `interval_end` and the times of `rendezvous`.
    pub next: Stamp,
    interval_end: Stamp,
    /// At most one per replica under repair. `None` means this replica.
    rendezvous: Vec<(Option<NodeId>, Stamp, RendezvousActions)>,
    /// Set if the applied slot is a rendezvous whose digest or export must wait for the one in progress.
    reached: Option<RendezvousActions>,
    /// Whether applying is paused for a repair.
    pub is_paused: bool,
    /// Whether to compare the next digest that the protocol requests.
    pub awaits_checkpoint: bool,
    /// Fingerprints of the previous and current intervals.
    log: [LogFingerprint; 2],
    /// The combined fingerprint at the slot of the digest in progress.
    digested_log: LogFingerprint,
    /// When to rehash the next share of the state, and which share.
    rehash_at: Instant,
    rehash_share: usize,
}

impl Default for Comparing {
    fn default() -> Comparing {
        let (next, interval_end, rendezvous) = (NEVER, NEVER, Vec::new());
        Comparing {
            next,
            interval_end,
            rendezvous,
            reached: None,
            is_paused: false,
            awaits_checkpoint: false,
            log: Default::default(),
            digested_log: LogFingerprint::default(),
            rehash_at: Instant::ZERO,
            rehash_share: 0,
        }
    }
}

impl Comparing {
    pub fn blocks_entries(&self) -> bool {
        self.is_paused || self.reached.is_some()
    }
    /// Adds an applied entry to the fingerprint. Origin and sequence number identify a batch, so its bytes need not be read. The term
    /// is left out, because some protocols commit one entry in different terms.
    #[inline]
    pub fn count_entry(&mut self, entry: &Entry) {
        let Entry { slot, stamp, kind, origin, sequence, body, .. } = entry;
        let small = u64::from_le_bytes([origin.node.0, origin.lane, *kind as u8, 0, 0, 0, 0, 0]);
        let words = [slot.0, stamp.0, origin.boot, *sequence, small | ((body.len() as u64) << 32)];
        let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
        self.log[1].sum = self.log[1].sum.wrapping_add(words.into_iter().fold(0, mix));
    }
    /// Records the fingerprint for a digest that begins at the applied slot.
    pub fn fix_fingerprint(&mut self) {
        let [previous, current] = self.log;
        self.digested_log = LogFingerprint { sum: previous.sum.wrapping_add(current.sum), ..previous };
    }
    /// Begins the interval that contains the log time `now`.
    pub fn begin_interval(&mut self, now: Stamp, interval: Duration) {
        let interval = interval.as_millis() as u64;
        self.interval_end =
            now.0.checked_div(interval).map_or(NEVER, |past| Stamp((past + 1).saturating_mul(interval)));
        self.update_next();
    }
    fn update_next(&mut self) {
        self.next = self.rendezvous.iter().map(|(_, at, _)| *at).fold(self.interval_end, Stamp::min);
    }
    /// Sets or cancels the rendezvous for the repair of `peer`, or of this replica for `None`.
    fn arm(&mut self, peer: Option<NodeId>, rendezvous: Option<(Stamp, RendezvousActions)>) {
        self.rendezvous.retain(|(other, ..)| *other != peer);
        self.rendezvous.extend(rendezvous.map(|(at, duties)| (peer, at, duties)));
        self.update_next();
    }
    /// Marks every rendezvous up to this log time as reached at the applied slot.
    fn reach(&mut self, until: Stamp) {
        for (.., duties) in self.rendezvous.extract_if(.., |(_, at, _)| *at <= until) {
            let reached = self.reached.get_or_insert_default();
            *reached = RendezvousActions {
                exports: reached.exports || duties.exports,
                pauses: reached.pauses || duties.pauses,
            };
        }
        self.update_next();
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Called when the entry just applied has reached `Comparing::next`. `before` is the log time before that
    /// entry.
    #[cold]
    pub(super) fn log_time_passed(&mut self, shared: &Shared, before: Stamp) {
        let now = self.applier().timestamp();
        self.comparing.reach(now);
        if now < self.comparing.interval_end {
            return;
        }
        self.comparing.begin_interval(now, shared.compare_interval);
        self.comparing.log =
            [self.comparing.log[1], LogFingerprint { after: self.applier().applied(), sum: 0 }];
        if before == Stamp::ZERO || !self.is_comparable() {
            return;
        }
        if !self.snapshots.is_scheduled_here() {
            self.comparing.awaits_checkpoint = true;
        } else if self.applier().digesting().is_none() && self.comparing.reached.is_none() {
            self.begin_due_digest(shared.now, DIGEST_WITHIN.min(shared.compare_interval / 2));
        }
    }

    /// Rehashes part of the state, because digests reuse the hashes of unmodified data and would miss memory
    /// corruption. Sets no timer, so an unused group stays asleep.
    pub(super) fn rehash_if_due(&mut self, shared: &Shared) {
        if shared.now < self.comparing.rehash_at || shared.compare_interval.is_zero() {
            return;
        }
        let due = std::mem::replace(&mut self.comparing.rehash_at, shared.now.after(shared.compare_interval));
        if due != Instant::ZERO && self.is_comparable() && !self.comparing.blocks_entries() {
            let share = self.comparing.rehash_share;
            self.comparing.rehash_share = (share + 1) % REHASH_SHARES;
            self.digests.is_uncompared |= self.applier_mut().machine_mut().rehash(share, REHASH_SHARES);
        }
    }

    /// Handles a command of the snapshot manager.
    pub(super) fn command(&mut self, shared: &mut Shared, command: Command) {
        let (slot, now) = (self.applier().applied(), self.applier().timestamp());
        match command {
            Command::Position(ticket) => shared.report(self.id, Report::Position { ticket, slot }),
            Command::Export => self.snapshots.request_export(),
            Command::Repair(lead) => {
                let at = Stamp(now.0.saturating_add(lead.as_millis() as u64));
                self.comparing.arm(None, Some((at, RendezvousActions { exports: true, pauses: true })));
                shared.report(self.id, Report::Armed { at, holders: self.holders() });
            }
            Command::Resume => {
                self.comparing.arm(None, None);
                self.comparing.reached.iter_mut().for_each(|duties| duties.pauses = false);
                self.set_paused(shared, false);
            }
            // A replica that has passed the rendezvous cannot help. The next attempt will pick a later one.
            Command::Assist { peer, at, is_source } => {
                let is_member =
                    self.holders().is_none_or(|all| all.voters.contains(peer) || all.learners.contains(peer));
                let rendezvous = (at, RendezvousActions { exports: is_source, pauses: false });
                self.comparing.arm(Some(peer), (is_member && now < at).then_some(rendezvous));
            }
        }
    }

    /// When an idle group takes its last slot as the rendezvous.
    pub(super) fn rendezvous_deadline(&self) -> Option<Instant> {
        (!self.comparing.rendezvous.is_empty()).then(|| self.last_entry.after(IDLE_BEFORE_DIGEST))
    }

    /// Begins the digest and the export of a rendezvous, once those in progress have ended.
    pub(super) fn step_rendezvous(&mut self, shared: &mut Shared) -> usize {
        if self.rendezvous_deadline().is_some_and(|at| at <= shared.now) {
            self.comparing.reach(NEVER);
        }
        let Some(RendezvousActions { exports, pauses }) = self.comparing.reached else { return 0 };
        if self.applier().digesting().is_some() || (exports && !self.snapshots.is_idle()) {
            return 0;
        }
        self.comparing.reached = None;
        self.begin_due_digest(shared.now, if pauses { Duration::ZERO } else { RENDEZVOUS_DIGEST_WITHIN });
        if exports {
            self.begin_export(shared.now);
        }
        if pauses {
            self.set_paused(shared, true);
            shared.report(self.id, Report::Paused(self.applier().applied()));
        }
        1
    }

    /// Called after a snapshot replaces the state. A repaired state is compared immediately.
    pub(super) fn restart_comparing(&mut self, shared: &mut Shared, is_repair: bool) {
        let now = self.applier().timestamp();
        self.set_paused(shared, false);
        self.comparing.rendezvous.retain(|(_, at, _)| now < *at);
        self.comparing.reached = is_repair.then(RendezvousActions::default);
        self.comparing.begin_interval(now, shared.compare_interval);
        self.restart_fingerprint();
    }

    /// Resets the fingerprint after loading a snapshot, whose earlier entries are unknown.
    pub(super) fn restart_fingerprint(&mut self) {
        self.comparing.log = [LogFingerprint { after: self.applier().applied(), sum: 0 }; 2];
    }

    pub(super) fn set_paused(&mut self, shared: &mut Shared, is_paused: bool) {
        let was_paused = std::mem::replace(&mut self.comparing.is_paused, is_paused);
        shared.paused = shared.paused + usize::from(is_paused) - usize::from(was_paused);
    }

    /// Sends a digest to the snapshot manager for comparison. `is_due` means that the other replicas compute
    /// one at this slot too.
    pub(super) fn report_digest(&self, shared: &mut Shared, slot: Slot, digest: Digest, is_due: bool) {
        if !shared.compare_interval.is_zero() && self.is_comparable() {
            let (log, holders) = (self.comparing.digested_log, self.holders());
            shared.report(self.id, Report::Digest { slot, digest, log, holders, is_due });
        }
    }

    fn is_comparable(&self) -> bool {
        !self.has_own_log()
    }

    /// The members that hold the state, which are all except witnesses.
    fn holders(&self) -> Option<StateHolders> {
        let (_, members) = self.applier().sessions().members().now()?;
        let all = members.nodes().without(members.witnesses);
        let learners = all.and(members.learners);
        Some(StateHolders { voters: all.without(learners), learners, faulty: members.faulty })
    }
}
