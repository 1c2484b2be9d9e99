//! Tracks the requests that wait to be ordered or executed, and times them in order to detect a faulty PBFT
//! primary.
//!
//! A request is a *batch* of commands. Its *origin* is the node or client that submitted it, with a request
//! stream (`lane`) and an incarnation (`boot`). A *read marker* is an empty batch whose slot orders a node's
//! reads.
//!
//! Each request has its own timer, which runs from its arrival here. So a primary cannot reset it by ordering
//! other requests, or by ordering slowly (the delay attack: Clement and others, "Making Byzantine Fault
//! Tolerant Systems Tolerate Byzantine Faults", NSDI 2009; Amir and others, Prime). Every node has its own
//! bounded queue, and only the first few batches in it are timed. Otherwise an origin that overloads the
//! group could make every primary look faulty.
//!
//! The limits on an origin, with their reasons:
//!
//! - Backups time only an origin's first eight batches, or only its first if more than 64 are waiting.
//!   Executing one starts the next timer. An origin cannot discredit the primary by overloading the cluster.
//! - The primary stops verifying signatures of an origin that has 512 batches waiting. A flooding client
//!   cannot use up the primary's CPU.
//! - Each origin may have 512 batches and `1 / (f + 1)` of the byte budget in flight. `f` Byzantine origins
//!   still leave a full share for the others.
//! - A batch beyond that share waits at the primary, and is ordered ahead of new arrivals when capacity frees
//!   up. Otherwise an origin could fill its share, show the backups more batches, and force endless view
//!   changes.
//! - While slots take a quarter of the timeout or more, at most 16 MiB are in flight. A slow disk does not
//!   get correct primaries replaced.
//!
//! A replayed request is not ordered again and starts no timer. The core receives the store's session table
//! at startup and after a state transfer, so it knows which requests have been executed.
//!
//! Replays are dropped before any signature check. This covers requests that are executed or already have a
//! slot, and view-changes for past views. Old read markers are the exception, because a restarted replica may
//! be waiting for one. The primary orders them again, but at most one per origin and relaying member in a
//! quarter of the timeout.
//!
//! Forged signatures cost far more to check than to send, so a replica first checks whether it would keep the
//! batch at all. After a peer relays a batch with an invalid signature, the replica ignores that peer's
//! relayed batches for 50 ms. The pause doubles on each repeat, up to 2 s, unless the key in question changed
//! at the start of the epoch.

use super::fairness::Turns;
use super::{Admitted, Pbft, READ_LANE};
use crate::bft::report_bad_request;
use crate::{LogSpace, Outbox, RefusalKind, Refused, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Origin, Slot, SortedMap, SortedSet};
use quorate_core::crypto::Signature;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::pbft::{Message, signed_batch};
use quorate_core::wire::sequence::{Verdict, classify};
use quorate_core::wire::{Batch, Entry};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::ops::Bound;
use std::time::Duration;

/// The maximum number of pending batches per node.
const PENDING_MAX: usize = 512;
/// The limit on the total size of those batches, in bytes.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// How many of a node's pending batches are timed. The next one's timer starts when one of these is gone.
const TIMED_MAX: usize = 8;

/// No correct client or node has more batches in flight at the primary, because their congestion windows are
/// smaller.
const CORRECT_BATCHES_MAX: usize = 64;

/// The maximum number of a node's waiting batches that are sent to other replicas at a time.
const SHARED_MAX: usize = 16;
/// The limit on the bytes of those batches, so that they do not delay later messages on the same connections.
/// At least one batch is sent.
const SHARED_BYTES_MAX: usize = 256 << 10;

/// How long a peer's batches are ignored after it has sent one with an invalid signature. Verifying a
/// signature costs more than sending a forged one.
const FORGER_PAUSE: Duration = Duration::from_millis(50);
/// The limit on that pause, which doubles if the peer repeats the offence within this time after the last
/// pause has ended.
const FORGER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// A special value for `Requests::refused_at`. It differs from every executed slot, so the waiting batches
/// are retried at the end of this turn (one batch of inputs).
pub(super) const KEPT_NOW: Option<Slot> = Some(Slot(u64::MAX));

/// The maximum number of open read requests.
const READS_MAX: usize = 256;

/// A batch that waits to be executed.
#[derive(Clone, Debug)]
struct Pending {
    batch: Batch,
    /// When its timer started, if it is being timed.
    at: Option<Instant>,
    /// When this replica relayed it to the current primary.
    relayed_at: Option<Instant>,
    /// When this replica last sent it to other replicas.
    shared: Option<Instant>,
}

impl Pending {
    /// Whether its timer has been running for at least `after`.
    fn waits(&self, now: Instant, after: Duration) -> bool {
        self.at.is_some_and(|at| after <= now.since(at))
    }
    /// Whether other origins get slots while this batch gets none, although the primary should have it by
    /// now. `hears_within` is the time that a correct primary needs to receive it, counted from when this
    /// replica relayed it, or else from the start of its timer.
    fn is_passed_over(&self, turns: &Turns, hears_within: Duration) -> bool {
        let relayed_at = self.relayed_at.or(self.at);
        relayed_at
            .is_some_and(|relayed_at| turns.is_skipping(self.batch.origin.node, relayed_at, hears_within))
    }
}

/// Appends batches from `waiting` to `relayed`, within the limits, and marks them as sent. A batch is sent
/// again after four times `after`, because the receivers may have missed it.
fn take_due<'q>(
    waiting: impl Iterator<Item = &'q mut Pending>,
    now: Instant,
    after: Duration,
    relayed: &mut Vec<Batch>,
) {
    let is_new = |pending: &&mut Pending| pending.shared.is_none_or(|at| 4 * after <= now.since(at));
    let mut bytes: usize = relayed.iter().map(|batch| batch.body.len()).sum();
    for pending in waiting.filter(is_new).take(SHARED_MAX) {
        if SHARED_BYTES_MAX <= bytes {
            return;
        }
        bytes += pending.batch.body.len();
        pending.shared = Some(now);
        pending.relayed_at.get_or_insert(now);
        relayed.push(pending.batch.clone());
    }
}

/// Identifies one node's batch at a slot: request stream, incarnation, sequence number, lowest pending
/// sequence number, and slot.
type Assigned = (u8, u64, u64, u64, Slot);

/// The placeholder slot of a batch that the primary has admitted but not yet assigned (`schedule`).
const NO_SLOT: Slot = Slot(u64::MAX);

/// The batches of one node.
#[derive(Clone, Debug, Default)]
struct Queue {
    /// In order of arrival.
    pending: VecDeque<Pending>,
    bytes: usize,
    /// The batches that are admitted or assigned in this view but not executed, with their sizes, and the sum
    /// of those sizes.
    assigned: SortedMap<Assigned, usize>,
    assigned_bytes: usize,
    /// For each request stream, its newest incarnation and that incarnation's newest executed sequence
    /// number.
    executed: SortedMap<u8, (u64, u64)>,
    /// The request streams whose entry in `executed` comes from a slot that this replica had not yet
    /// executed, with that slot.
    recalled_at: SortedMap<u8, Slot>,
    /// For each member that relays batches: when the primary last ordered an already executed read marker
    /// again because that member sent it.
    repeated: SortedMap<NodeId, Instant>,
}

/// The pending requests of all origins, with one queue per node.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    queues: SortedMap<NodeId, Queue>,
    /// The ids of this node's reads that wait for their marker.
    reads: SortedSet<u64>,
    /// Which origins got slots in this view, for the fairness check.
    pub turns: Turns,
    /// When the waiting batches were last checked for sharing and relaying.
    pub shared_at: Instant,
    /// At a primary: the executed slot at which a waiting batch was last refused for lack of space, or
    /// `KEPT_NOW` if one has arrived since.
    pub refused_at: Option<Slot>,
    /// The peers that have sent batches with invalid signatures, when, and for how long they are ignored.
    forgers: SortedMap<NodeId, (Instant, Duration)>,
    /// The nodes whose keys changed when this epoch began. A correct but lagging replica may relay batches
    /// signed with their old keys.
    rekeyed: SortedSet<NodeId>,
}

fn key(entry: &Entry) -> Assigned {
    (entry.origin.lane, entry.origin.boot, entry.sequence, entry.min_pending, entry.slot)
}

/// Whether the batch is assigned with the same or a higher `min_pending`. That is the lowest sequence number
/// for which the origin still waits, so with a higher one the batch needs fewer predecessors to take effect.
fn is_assigned(assigned: &SortedMap<Assigned, usize>, batch: &Batch) -> bool {
    let at = |min_pending, slot| (batch.origin.lane, batch.origin.boot, batch.sequence, min_pending, slot);
    assigned.range(at(batch.min_pending, Slot::ZERO)..=at(u64::MAX, Slot(u64::MAX))).next().is_some()
}

impl Queue {
    /// Whether the batch can no longer take effect, because it or a later batch of its request stream has
    /// been executed.
    fn is_settled(&self, batch: &Batch) -> bool {
        let Origin { lane, boot, .. } = batch.origin;
        self.executed.get(&lane).is_some_and(|newest| (boot, batch.sequence) <= *newest)
    }
    /// Whether the batch was executed and must not be ordered again. Read markers are exempt because
    /// snapshots do not record them. A marker that is sent again is ordered again, which clears it on all
    /// replicas.
    fn is_done(&self, batch: &Batch) -> bool {
        let may_repeat = batch.origin.lane == READ_LANE || canary::on(Canary::ReplayedRequest);
        self.is_settled(batch) && !may_repeat
    }
    fn admit(&mut self, key: Assigned, bytes: usize) {
        let before = self.assigned.insert(key, bytes).unwrap_or(0);
        self.assigned_bytes = self.assigned_bytes + bytes - before;
    }
    fn assign(&mut self, entry: &Entry) {
        let (lane, boot, sequence, min_pending, _) = key(entry);
        let waited = self.assigned.remove(&(lane, boot, sequence, min_pending, NO_SLOT));
        self.assigned_bytes -= waited.unwrap_or(0);
        self.admit(key(entry), entry.body.len());
    }
    /// Keeps the assignments for which `stays` returns true.
    fn retain_assigned(&mut self, stays: impl Fn(&Assigned) -> bool) {
        self.assigned.retain(|assigned, _| stays(assigned));
        self.assigned_bytes = self.assigned.values().sum();
    }
    /// Starts the timers of the first pending batches. An origin that has more batches than a correct one
    /// gets one slot at a time (`schedule`), so only its first batch is timed.
    fn watch(&mut self, now: Instant) {
        let most = if CORRECT_BATCHES_MAX < self.pending.len() { 1 } else { TIMED_MAX };
        self.pending.iter_mut().take(most).for_each(|pending| _ = pending.at.get_or_insert(now));
    }
    /// Removes the pending batches that an executed entry settles: the batch itself, earlier ones that its
    /// origin has abandoned, and those of earlier incarnations. Returns how many of them were timed, and
    /// their total wait.
    fn forget(&mut self, now: Instant, entry: &Entry) -> (u64, Duration) {
        let (origin, bytes) = (entry.origin, &mut self.bytes);
        let (mut waits, mut waited) = (0, Duration::ZERO);
        self.pending.retain(|Pending { batch, at, .. }| {
            let given_up = batch.sequence < entry.min_pending || batch.sequence == entry.sequence;
            let older = batch.origin.lane == origin.lane && batch.origin.boot < origin.boot;
            let settled = older || (batch.origin == origin && given_up);
            if settled {
                *bytes -= batch.body.len();
            }
            if let Some(at) = at.filter(|_| settled) {
                (waits, waited) = (waits + 1, waited + now.since(at));
            }
            !settled
        });
        (waits, waited)
    }
}

impl Requests {
    /// Frees unused capacity. The map is rebuilt because an emptied one keeps its last tree node.
    pub fn shrink(&mut self) {
        for queue in self.queues.values_mut() {
            queue.pending.shrink_to_fit();
            queue.assigned = std::mem::take(&mut queue.assigned).into_iter().collect();
        }
    }
    /// Whether this batch can no longer take effect.
    pub fn is_settled(&self, batch: &Batch) -> bool {
        self.queues.get(&batch.origin.node).is_some_and(|queue| queue.is_settled(batch))
    }
    /// Whether this batch has got a slot in this view, or can no longer take effect.
    pub fn has_slot(&self, batch: &Batch) -> bool {
        let has_slot = |queue: &Queue| queue.is_settled(batch) || is_assigned(&queue.assigned, batch);
        self.queues.get(&batch.origin.node).is_some_and(has_slot)
    }
    /// Whether this batch is pending here with a signature. It also matches if its `min_pending` is lower
    /// than the pending copy's, because it then takes effect in fewer cases.
    pub fn is_pending(&self, batch: &Batch) -> bool {
        let is_same = |Pending { batch: known, .. }: &Pending| {
            (known.origin, known.sequence) == (batch.origin, batch.sequence)
                && batch.min_pending <= known.min_pending
                && known.body.digest() == batch.body.digest()
        };
        self.queues.get(&batch.origin.node).is_some_and(|queue| queue.pending.iter().any(is_same))
    }
    /// Whether this origin's queue is full.
    pub fn is_full(&self, origin: Origin) -> bool {
        let is_full = |queue: &Queue| PENDING_MAX <= queue.pending.len();
        origin.lane != READ_LANE && self.queues.get(&origin.node).is_some_and(is_full)
    }
    /// Whether the batch would be kept. This is checked before its signature, which costs more.
    pub fn is_news(&self, batch: &Batch) -> bool {
        let is_done = self.queues.get(&batch.origin.node).is_some_and(|queue| queue.is_done(batch));
        !is_done && !self.is_full(batch.origin) && !self.is_pending(batch)
    }
    /// Whether the primary must process a new batch that `from` has relayed. It need not if the batch has a
    /// slot. An executed read marker gets another slot, but only once per `pause`. Otherwise a member could
    /// fill an origin's share by replaying its old markers.
    fn needs_slot(&mut self, now: Instant, from: NodeId, batch: &Batch, pause: Duration) -> bool {
        let Some(queue) = self.queues.get_mut(&batch.origin.node) else { return true };
        if is_assigned(&queue.assigned, batch) {
            return false;
        }
        if queue.is_settled(batch) {
            if queue.repeated.get(&from).is_some_and(|at| now.since(*at) < pause) {
                return false;
            }
            queue.repeated.insert(from, now);
        }
        true
    }
    /// Whether batches from `node` are currently ignored because it has sent a forged one.
    pub fn is_forger(&self, now: Instant, node: NodeId) -> bool {
        self.forgers.get(&node).is_some_and(|(at, pause)| now.since(*at) < *pause)
    }
    /// Records that `node` has sent a batch that `origin` did not sign.
    pub fn forged(&mut self, now: Instant, node: NodeId, origin: NodeId) {
        let lately = self.forgers.get(&node).filter(|(at, pause)| now.since(*at) < *pause + FORGER_PAUSE_MAX);
        let again = lately.filter(|_| !self.rekeyed.contains(&origin));
        let pause = again.map_or(FORGER_PAUSE, |(_, pause)| FORGER_PAUSE_MAX.min(2 * *pause));
        self.forgers.insert(node, (now, pause));
    }
    /// Records from a snapshot that an origin's batches up to `last` have taken effect, although this replica
    /// did not execute them.
    pub fn recall(&mut self, origin: Origin, last: u64) {
        if origin.node != OPERATOR {
            let queue = self.queues.entry(origin.node).or_default();
            queue.executed.insert(origin.lane, (origin.boot, last));
            queue.recalled_at.remove(&origin.lane);
        }
    }
    /// Like `recall`, from the state at `slot`, which this replica has yet to reach. When the entries up to
    /// `slot` are executed, they must not be compared with `last`. Otherwise this could happen:
    ///
    /// 1. The log holds batches 3, 1 and 2 of a request stream, in that order. Batch 3 follows a gap and has
    ///    no effect, so `last` is 2.
    /// 2. Compared with 2, batch 3 seems to have taken effect. Its origin sends it again, and this replica
    ///    drops it as a replay.
    /// 3. The store never applies batch 3, so each later batch follows a gap there, and is dropped in the
    ///    same way.
    pub fn recall_ahead(&mut self, origin: Origin, last: u64, slot: Slot) {
        self.recall(origin, last);
        self.queues.entry(origin.node).and_modify(|queue| _ = queue.recalled_at.insert(origin.lane, slot));
    }
    /// Checks whether the primary may assign a slot to the batch. Each node's share is `batches_max` batches
    /// and `bytes_max` bytes, or a single larger batch.
    pub fn admit(&mut self, batch: &Batch, (batches_max, bytes_max): (usize, usize)) -> Admitted {
        if *batch == Batch::default() {
            return Ok(());
        }
        let queue = self.queues.entry(batch.origin.node).or_default();
        if is_assigned(&queue.assigned, batch) {
            return Err(RefusalKind::Void);
        }
        // The batch is known to be a replay, which the store would also ignore (hazard B15).
        if queue.is_done(batch) {
            return Err(RefusalKind::Void);
        }
        let bytes = queue.assigned_bytes + batch.body.len();
        let is_long = !batch.body.is_empty() && batch.origin.node != OPERATOR;
        let is_too_much = bytes_max < bytes && queue.assigned_bytes != 0 && is_long;
        if batches_max <= queue.assigned.len() || is_too_much {
            return Err(RefusalKind::Overloaded);
        }
        Ok(())
    }
    /// Whether no origin has more batches in flight at this primary than a correct one would.
    pub fn has_no_greedy_origin(&self) -> bool {
        self.queues.values().all(|queue| queue.assigned.len() <= CORRECT_BATCHES_MAX)
    }
    /// Records that the batch is scheduled for a slot.
    pub fn admitted(&mut self, batch: &Batch) {
        let Origin { node, lane, boot } = batch.origin;
        if batch.origin != Origin::default() {
            let key = (lane, boot, batch.sequence, batch.min_pending, NO_SLOT);
            self.queues.entry(node).or_default().admit(key, batch.body.len());
        }
    }
    /// Records that this replica or the primary has assigned a slot to the batch.
    pub fn assigned(&mut self, entry: &Entry) {
        if entry.origin != Origin::default() {
            let queue = self.queues.entry(entry.origin.node).or_default();
            queue.assign(entry);
        }
    }
    /// Forgets the assignments and relays of the view that is being left.
    pub fn leave_view(&mut self) {
        for queue in self.queues.values_mut() {
            queue.retain_assigned(|_| false);
            queue.pending.iter_mut().for_each(|pending| pending.relayed_at = None);
        }
        self.turns = Turns::default();
    }
    /// Records an executed entry. Returns how many timed batches it settles, and their total wait.
    pub fn executed(&mut self, now: Instant, entry: &Entry) -> (u64, Duration) {
        let Origin { node, lane, boot } = entry.origin;
        if entry.origin == Origin::default() {
            return (0, Duration::ZERO);
        }
        let queue = self.queues.entry(node).or_default();
        queue.assigned_bytes -= queue.assigned.remove(&key(entry)).unwrap_or(0);
        let newest = queue.executed.entry(lane).or_default();
        let last = if newest.0 == boot { newest.1 } else { 0 };
        // A batch after a gap has no effect, and its origin sends it again. So only a batch that certainly
        // took effect is marked as executed. An operator's batches are never marked, and the store decides
        // about them: of two reconfiguration requests for one epoch, the later may be the one that takes
        // effect.
        if node != OPERATOR
            && newest.0 <= boot
            && queue.recalled_at.get(&lane).is_none_or(|slot| *slot < entry.slot)
            && classify(last, entry.sequence, entry.min_pending) == Verdict::Applied
        {
            *newest = (boot, entry.sequence);
        }
        let settled = queue.forget(now, entry);
        queue.watch(now);
        settled
    }
    /// Forgets the assignments up to the executed slot. They may differ from the executed values, because a
    /// Byzantine primary can keep sending one replica different values than all the others.
    pub fn pass(&mut self, executed: Slot) {
        self.queues.values_mut().for_each(|queue| queue.retain_assigned(|(.., slot)| executed < *slot));
    }
    /// Drops all pending batches after a state transfer, which may have covered them. Origins that are still
    /// waiting will resend.
    pub fn clear_pending(&mut self) {
        self.queues.values_mut().for_each(|queue| {
            queue.pending.clear();
            queue.bytes = 0;
        });
    }
    /// Drops the pending batches of nodes whose keys have changed. The old signatures are no longer valid,
    /// and the remaining nodes sign their batches again.
    pub fn forget_nodes(&mut self, is_stale: impl Fn(NodeId) -> bool) {
        // Batches that seemed forged may have been signed with the new keys.
        self.forgers.clear();
        self.rekeyed = (0..=u8::MAX).map(NodeId).filter(|node| is_stale(*node)).collect();
        for (_, queue) in self.queues.iter_mut().filter(|(node, _)| self.rekeyed.contains(node)) {
            queue.pending.clear();
            queue.bytes = 0;
        }
    }
    /// Forgets which batches of a node position were executed, because another node has taken over that
    /// position.
    pub fn forget_executed(&mut self, position: NodeId) {
        self.queues.entry(position).and_modify(|queue| queue.executed.clear());
    }
    /// Whether a batch of this node is pending, or assigned and not yet executed.
    pub fn hears(&self, node: NodeId) -> bool {
        let is_under_way = |queue: &Queue| !queue.pending.is_empty() || !queue.assigned.is_empty();
        self.queues.get(&node).is_some_and(is_under_way)
    }
    /// Adds a pending batch, and returns whether it was added.
    fn add_pending(&mut self, now: Instant, batch: Batch) -> bool {
        let queue = self.queues.entry(batch.origin.node).or_default();
        if queue.is_settled(&batch) {
            return false;
        }
        let same = |pending: &&mut Pending| {
            pending.batch.origin == batch.origin && pending.batch.sequence == batch.sequence
        };
        if let Some(known) = queue.pending.iter_mut().find(same) {
            // The origin has abandoned an earlier batch, and resends this one with a higher `min_pending`.
            // Its timer keeps running. Other commands that a Byzantine origin sends under the same number are
            // ignored.
            if known.batch.min_pending < batch.min_pending && known.batch.body.len() == batch.body.len() {
                known.batch = batch;
            }
            return false;
        }
        // A read marker also covers the earlier ones. The first is kept anyway, because reads overlap and
        // each needs its own timer.
        if batch.origin.lane == READ_LANE {
            let mut first = true;
            queue
                .pending
                .retain(|pending| pending.batch.origin != batch.origin || std::mem::take(&mut first));
            // A Byzantine origin's markers may have bodies.
            queue.bytes = queue.pending.iter().map(|pending| pending.batch.body.len()).sum();
        }
        let bytes = queue.bytes + batch.body.len();
        if PENDING_MAX <= queue.pending.len() || PENDING_BYTES_MAX < bytes {
            return false;
        }
        queue.bytes = bytes;
        queue.pending.push_back(Pending { batch, at: None, relayed_at: None, shared: None });
        queue.watch(now);
        true
    }
    /// Records that this node's newest pending batch is being relayed to the primary.
    fn mark_newest_relayed(&mut self, now: Instant, node: NodeId) {
        let newest = self.queues.get_mut(&node).and_then(|queue| queue.pending.back_mut());
        newest.expect("the node has a pending batch").relayed_at = Some(now);
    }
    /// Marks all pending batches as unsent after a reconnection to the primary, which may have missed them.
    pub fn mark_unsent(&mut self) {
        let all = self.queues.values_mut().flat_map(|queue| &mut queue.pending);
        all.for_each(|pending| (pending.relayed_at, pending.shared) = (None, None));
    }
    /// Whether the primary is skipping a batch that this replica has relayed to it. Only batches up to
    /// `bytes_max` count, for which a correct primary always has space.
    pub fn is_passed_over(&self, hears_within: Duration, bytes_max: usize) -> bool {
        let over = |queue: &Queue| {
            let is_relayed =
                |pending: &&Pending| pending.relayed_at.is_some() && pending.batch.origin.lane != READ_LANE;
            let mut relayed = queue.pending.iter().take(TIMED_MAX).filter(is_relayed);
            let fits = |pending: &&Pending| {
                pending.batch.body.len() <= bytes_max && pending.batch.origin.node != OPERATOR
            };
            relayed
                .next()
                .filter(fits)
                .is_some_and(|pending| pending.is_passed_over(&self.turns, hears_within))
        };
        self.queues.values().any(over)
    }
    /// Returns the batches of node `me` that other replicas should learn of, because they have waited for
    /// `after` or seem to be skipped.
    pub fn share(&mut self, me: NodeId, now: Instant, after: Duration, hears_within: Duration) -> Vec<Batch> {
        let Some(Queue { pending, assigned, .. }) = self.queues.get_mut(&me) else { return Vec::new() };
        let is_passed_over = |pending: &Pending| {
            !is_assigned(assigned, &pending.batch) && pending.is_passed_over(&self.turns, hears_within)
        };
        let waits = |pending: &&mut Pending| pending.waits(now, after) || is_passed_over(pending);
        let ordered = pending.iter_mut().filter(|pending| pending.batch.origin.lane != READ_LANE);
        let mut relayed = Vec::new();
        take_due(ordered.filter(waits), now, after, &mut relayed);
        relayed
    }
    /// Returns the read markers of node `me` that have waited for `after`.
    pub fn share_markers(&mut self, me: NodeId, now: Instant, after: Duration) -> Vec<Batch> {
        let (pending, mut relayed) = (self.queues.get_mut(&me).map(|queue| &mut queue.pending), Vec::new());
        let is_due =
            |pending: &&mut Pending| pending.batch.origin.lane == READ_LANE && pending.waits(now, after);
        take_due(pending.into_iter().flatten().filter(is_due), now, after, &mut relayed);
        relayed
    }
    /// Returns other origins' batches that have waited for `after` without a slot, or seem to be skipped.
    /// Their origin sent them to all replicas, but may not have reached the primary. Relaying at once would
    /// usually be needless, and the primary would get each large batch from every backup.
    pub fn relay(&mut self, me: NodeId, now: Instant, after: Duration, hears_within: Duration) -> Vec<Batch> {
        let (turns, mut relayed) = (&self.turns, Vec::new());
        let waits =
            |pending: &Pending| pending.waits(now, after) || pending.is_passed_over(turns, hears_within);
        for (_, queue) in self.queues.iter_mut().filter(|(node, _)| **node != me && **node != OPERATOR) {
            let Queue { pending, assigned, .. } = queue;
            let open = pending.iter_mut().filter(|pending| !is_assigned(assigned, &pending.batch));
            take_due(open.filter(|pending| waits(pending)), now, after, &mut relayed);
        }
        relayed
    }
    /// Whether a batch of this origin is pending without a slot.
    fn has_unassigned(&self, origin: Origin) -> bool {
        let queue = self.queues.get(&origin.node);
        queue.is_some_and(|queue| {
            let mut waiting = queue.pending.iter().map(|pending| &pending.batch);
            let is_open = |batch: &Batch| !is_assigned(&queue.assigned, batch) && !queue.is_settled(batch);
            waiting.any(|batch| batch.origin == origin && is_open(batch))
        })
    }
    /// When the oldest running timer started.
    pub fn oldest(&self) -> Option<Instant> {
        let of = |queue: &Queue| match canary::on(Canary::AnyProgressResetsTheWatch) {
            true => queue.pending.iter().rev().find_map(|pending| pending.at),
            false => queue.pending.front().and_then(|pending| pending.at),
        };
        self.queues.values().filter_map(of).min()
    }
    /// Returns the pending batches without a slot, one per node in rotation, up to `batches_max` in flight
    /// per node. The node that was served `last` comes last, or the others might never get space.
    pub fn unassigned(&self, batches_max: usize, last: NodeId) -> Vec<Batch> {
        let of_node = |queue: &Queue| {
            let pending = queue.pending.iter().map(|pending| &pending.batch);
            let open = pending.filter(|batch| !is_assigned(&queue.assigned, batch));
            open.take(batches_max.saturating_sub(queue.assigned.len())).cloned().collect::<Vec<Batch>>()
        };
        let next = self.queues.range((Bound::Excluded(last), Bound::Unbounded));
        let in_turn = next.chain(self.queues.range(..=last));
        let open: Vec<Vec<Batch>> = in_turn.map(|(_, queue)| of_node(queue)).collect();
        let longest = open.iter().map(Vec::len).max().unwrap_or(0);
        (0..longest).flat_map(|at| open.iter().filter_map(move |of_node| of_node.get(at))).cloned().collect()
    }
    /// Whether `unassigned` may have left out batches because of `batches_max`.
    pub fn is_short(&self, batches_max: usize) -> bool {
        self.queues.values().any(|queue| batches_max <= queue.assigned.len() && !queue.pending.is_empty())
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        for (node, queue) in &self.queues {
            (node, queue.assigned.len(), queue.pending.len()).hash(to);
            queue.assigned.keys().for_each(|assigned| assigned.hash(to));
            queue.executed.hash(to);
            let pending =
                |pending: &Pending| (pending.batch.origin, pending.batch.sequence, pending.batch.min_pending);
            queue.pending.iter().map(pending).for_each(|batch| batch.hash(to));
        }
        self.reads.hash(to);
    }
    /// Returns the number of waiting batches.
    pub fn len(&self) -> usize {
        self.queues.values().map(|queue| queue.pending.len()).sum()
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        for queue in self.queues.values() {
            assert_eq!(
                queue.bytes,
                queue.pending.iter().map(|pending| pending.batch.body.len()).sum::<usize>()
            );
            assert!(queue.pending.len() <= PENDING_MAX && queue.bytes <= PENDING_BYTES_MAX);
            assert_eq!(queue.assigned_bytes, queue.assigned.values().sum::<usize>());
        }
    }
}

impl Pbft {
    /// Handles a batch that this node has sent to the primary, or that another node reports as waiting: "if
    /// the client does not receive replies soon enough, it broadcasts the request to all replicas ... the
    /// replica relays the request to the primary" (TOCS 2002, 4.2).
    pub(super) fn on_request(&mut self, now: Instant, from: NodeId, batch: Batch, out: &mut Outbox) {
        let is_void = batch.origin.node == OPERATOR && !self.is_valid_reconfig(&batch);
        if !self.is_member() || is_void {
            return;
        }
        if from == batch.origin.node && self.is_mac_only(&batch) {
            // A MAC-only batch starts no timer. If it is not ordered, the client signs it and sends it to all
            // replicas.
            if self.is_primary() && !self.must_sign(batch.origin.node) {
                let _: Admitted = self.assign(batch);
            }
            return;
        }
        if self.bodies.is_delayed(&batch) && self.schedule.iter().any(|it| it.signature == batch.signature) {
            self.bodies.hurry(&batch);
        }
        if from != self.me && !self.is_worth_verifying(now, from, &batch) {
            return;
        }
        // A batch from a peer needs a valid signature even if it names this node as its origin.
        let is_authentic = if from == self.me { self.is_authentic(&batch) } else { self.is_signed(&batch) };
        if !is_authentic && !canary::on(Canary::ProposeUnchecked) {
            // The sender should have verified it. The named origin may know nothing about it.
            self.requests.forged(now, from, batch.origin.node);
            report_bad_request(self.group, from, out);
            return;
        }
        self.watch(now, batch, out);
        self.reconsider_all(out);
    }

    /// Whether the batch could have any effect. This is checked before its signature.
    fn is_worth_verifying(&mut self, now: Instant, from: NodeId, batch: &Batch) -> bool {
        if !self.requests.is_news(batch) || self.requests.is_forger(now, from) {
            return false;
        }
        match self.is_primary() {
            true => self.requests.needs_slot(now, from, batch, self.share_after()),
            false => !self.requests.is_settled(batch),
        }
    }

    /// Takes an authenticated batch. The primary orders it, and a backup keeps it as pending and times it.
    fn watch(&mut self, now: Instant, batch: Batch, out: &mut Outbox) {
        if self.is_primary() {
            // If the batch is refused, its origin resends it.
            let _: Admitted = self.order(now, batch);
            return;
        }
        let is_others = self.members.contains(&batch.origin.node) && batch.origin.node != self.me;
        // A member shares only batches that have already waited, so relay them at once. A client's broadcast
        // has usually reached the primary too (`relay`).
        if self.requests.add_pending(now, batch.clone()) && is_others && self.active {
            self.requests.mark_newest_relayed(now, batch.origin.node);
            out.send(Target::One(self.primary()), Message::Request { batch });
        }
    }

    /// Queues an authenticated batch for a slot, or keeps it until there is space (`order_kept`). Keeping it
    /// matters because backups suspect this primary until it is executed, and immediate resending would slow
    /// down a slow group further. Unsigned batches are not kept, nor is anything while the disk is full. A
    /// batch never overtakes a waiting batch of its origin, because it would have no effect.
    pub(super) fn order(&mut self, now: Instant, batch: Batch) -> Admitted {
        let may_wait = batch.signature != Signature::NONE && self.log_space != LogSpace::None;
        if !(may_wait && self.requests.has_unassigned(batch.origin)) {
            let ordered = self.assign(batch.clone());
            if ordered != Err(RefusalKind::Overloaded) || !may_wait {
                return ordered;
            }
        }
        if self.requests.add_pending(now, batch.clone()) {
            self.requests.refused_at = KEPT_NOW;
        }
        Err(if self.requests.is_pending(&batch) { RefusalKind::Void } else { RefusalKind::Overloaded })
    }

    /// Orders the kept batches once there is space. This runs before new batches arrive. Otherwise a node
    /// that always fills its share could starve a few of its own batches, and so force a view change.
    pub(super) fn order_kept(&mut self, now: Instant, out: &mut Outbox) {
        if self.requests.refused_at.is_some_and(|at| at != self.executed) {
            self.order_pending();
            self.assign_slots(now, out);
        }
    }

    /// Orders a read: this node submits an empty batch, the read marker, whose slot the read must see.
    pub(super) fn read(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        if self.leader().is_none() {
            out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: None });
            return;
        }
        let again = !self.requests.reads.is_empty();
        self.requests.reads.insert(id);
        if READS_MAX < self.requests.reads.len() {
            // A read this old has been retried since.
            self.requests.reads.pop_first();
        }
        let origin = Origin { node: self.me, lane: READ_LANE, boot: self.boot };
        let mut batch = Batch { origin, sequence: id, min_pending: id, ..Batch::default() };
        batch.signature = self.keys.sign(&signed_batch(self.group, &batch));
        if self.is_primary() {
            // `Void` means that the marker was kept, and will be ordered later.
            if let Err(why) = self.propose(now, batch, out)
                && why != RefusalKind::Void
            {
                out.refuse(Refused::Reads { id }, why);
            }
            return;
        }
        self.requests.add_pending(now, batch.clone());
        // If an earlier read is still unanswered after the stall threshold, the primary may be ignoring this
        // node. Then send to all replicas.
        let late =
            again && self.requests.oldest().is_some_and(|at| self.peers.stall_after() <= now.since(at));
        let to = match self.leader().filter(|_| !late) {
            Some(primary) if primary != self.me => Target::One(primary),
            _ => Target::Others,
        };
        out.send(to, Message::Request { batch });
    }

    /// Answers the reads that wait for an executed marker or for earlier ones. They see everything that was
    /// acknowledged before they began.
    pub(super) fn answer_reads(&mut self, entry: &Entry, out: &mut Outbox) {
        let own = Origin { node: self.me, lane: READ_LANE, boot: self.boot };
        if entry.origin == own {
            let later = self.requests.reads.split_off(&(entry.sequence + 1));
            let served = std::mem::replace(&mut self.requests.reads, later);
            if let Some(newest) = served.last() {
                out.read_at(*newest, entry.slot);
            }
        }
    }

    /// When the primary will be suspected, because a request or an assigned slot has waited too long.
    pub(super) fn suspicion_at(&self) -> Option<Instant> {
        if !self.active || !self.is_member() || !self.may_execute() {
            return None;
        }
        // Slots are assigned in order, so the first that is not executed has waited longest.
        let mut unexecuted =
            self.slots.above(self.executed).filter(|(_, place)| place.accepted || place.doubted);
        let assigned = unexecuted.next().map(|(_, place)| place.since);
        // A primary times only its own assignments. If they are not decided, it has no quorum in this view,
        // and makes way for another primary.
        let pending = if self.is_primary() { None } else { self.requests.oldest() };
        let oldest = [pending, assigned].into_iter().flatten().min();
        let oldest = oldest.map(|at| at.max(self.delivery.lagged_at));
        let late = oldest.map(|at| self.changing.timeout.ends(at, self.changing.entered));
        [late, self.boundary_suspicion_at()].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Body;

    fn batch(node: u8, sequence: u64) -> Batch {
        let origin = Origin { node: NodeId(node), lane: 0, boot: 1 };
        Batch { origin, sequence, min_pending: 1, body: Body::new(vec![node].into()), ..Batch::default() }
    }
    fn entry(slot: u64, batch: &Batch) -> Entry {
        let Batch { origin, sequence, min_pending, ref body, .. } = *batch;
        Entry { slot: Slot(slot), origin, sequence, min_pending, body: body.clone(), ..Entry::default() }
    }

    fn marker(sequence: u64) -> Batch {
        let origin = Origin { node: NodeId(1), lane: READ_LANE, boot: 1 };
        Batch { origin, sequence, min_pending: sequence, ..Batch::default() }
    }

    #[test]
    fn overlapping_reads_are_timed_by_their_own_markers() {
        let mut requests = Requests::default();
        (1..=5).for_each(|at| assert!(requests.add_pending(Instant(at), marker(at))));
        assert_eq!(
            (requests.len(), requests.oldest()),
            (2, Some(Instant(1))),
            "the first, and one for the others"
        );
        requests.executed(Instant(6), &entry(1, &marker(1)));
        assert_eq!(requests.oldest(), Some(Instant(5)), "the first is answered");
        requests.executed(Instant(7), &entry(2, &marker(5)));
        assert_eq!(requests.len(), 0);
    }

    #[test]
    fn read_markers_with_bodies_count_towards_the_byte_limit() {
        let mut requests = Requests::default();
        for sequence in 1..=5 {
            assert!(requests.add_pending(Instant(0), Batch { body: batch(1, 1).body, ..marker(sequence) }));
            requests.check();
        }
        assert_eq!(requests.queues[&NodeId(1)].bytes, 2);
    }

    #[test]
    fn a_node_has_a_share_of_bytes_that_executed_slots_free_again() {
        let (mut requests, long) = (Requests::default(), Body::new(vec![1; 6].into()));
        let long = |sequence| Batch { body: long.clone(), ..batch(1, sequence) };
        let admit = |requests: &mut Requests, batch| requests.admit(&batch, (9, 5));
        assert_eq!(admit(&mut requests, long(1)), Ok(()), "a node's first batch is always admitted");
        requests.assigned(&entry(1, &long(1)));
        assert_eq!(admit(&mut requests, long(2)), Err(RefusalKind::Overloaded));
        assert_eq!(admit(&mut requests, batch(2, 1)), Ok(()), "each node has its own quota");
        // The other replicas executed a different batch at that slot.
        requests.executed(Instant(1), &entry(1, &batch(2, 1)));
        assert_eq!(admit(&mut requests, long(2)), Err(RefusalKind::Overloaded));
        requests.pass(Slot(1));
        requests.check();
        assert_eq!(admit(&mut requests, long(2)), Ok(()));
    }

    /// Verifying a signature costs the primary more than sending a request costs a flooding client.
    #[test]
    fn a_primary_does_not_verify_a_batch_that_it_could_not_keep() {
        let (mut replica, now) = (super::super::checked::tests::replica(), Instant::ZERO);
        let mut out = Outbox::default();
        out.enter(quorate_core::base::GROUP_ONE);
        let kept = (1..=PENDING_MAX as u64)
            .filter(|sequence| replica.requests.add_pending(now, batch(2, *sequence)));
        assert_eq!(kept.count(), PENDING_MAX);
        let unsigned = Batch { signature: Signature([7; 64]), ..batch(2, 1000) };
        assert_eq!(replica.propose(now, unsigned.clone(), &mut out), Err(RefusalKind::Overloaded));
        assert!(!replica.requests.is_forger(now, NodeId(2)));
        replica.requests.executed(now, &entry(1, &batch(2, 1)));
        assert_eq!(replica.propose(now, unsigned, &mut out), Err(RefusalKind::Void));
        assert!(
            replica.requests.is_forger(now, NodeId(2)),
            "the signature is verified once the queue has space"
        );
    }

    /// Otherwise an origin that overloads the group could make every primary look faulty.
    #[test]
    fn only_a_nodes_first_batches_are_timed_and_each_execution_starts_the_next_timer() {
        let (mut requests, most) = (Requests::default(), TIMED_MAX as u64);
        (1..=2 * most).for_each(|sequence| assert!(requests.add_pending(Instant(0), batch(1, sequence))));
        for sequence in 1..=most {
            assert_eq!(requests.oldest(), Some(Instant(0)));
            let waited = requests.executed(Instant(4 + sequence), &entry(sequence, &batch(1, sequence)));
            assert_eq!(waited, (1, Duration::from_nanos(4 + sequence)));
        }
        assert_eq!(requests.oldest(), Some(Instant(5)), "since the first was executed");
        let last = 2 * most;
        let given_up = Entry { min_pending: last, ..entry(last, &batch(1, last)) };
        assert_eq!(requests.executed(Instant(20), &given_up).0, most, "only the timed batches are counted");
        assert_eq!((requests.len(), requests.oldest()), (0, None));
    }

    /// Such an origin gets one slot at a time.
    #[test]
    fn only_the_first_batch_of_a_greedy_origin_is_timed() {
        let (mut requests, most) = (Requests::default(), CORRECT_BATCHES_MAX as u64 + 10);
        (1..=most).for_each(|sequence| assert!(requests.add_pending(Instant(0), batch(1, sequence))));
        (1..=9).for_each(|at| _ = requests.executed(Instant(at), &entry(at, &batch(1, at))));
        assert_eq!(
            requests.oldest(),
            Some(Instant(9)),
            "the time of the next begins when the one before is executed"
        );
    }

    #[test]
    fn a_batch_that_a_snapshot_covers_starts_no_timer() {
        let mut requests = Requests::default();
        requests.recall(batch(1, 7).origin, 7);
        assert!(!requests.is_news(&batch(1, 7)) && !requests.add_pending(Instant(0), batch(1, 7)));
        assert!(requests.is_news(&batch(1, 8)) && requests.add_pending(Instant(0), batch(1, 8)));
        assert!(!requests.is_news(&batch(1, 8)), "the batch is already pending");
    }

    #[test]
    fn a_skipped_batch_is_noticed_and_shared_once() {
        const WITHIN: Duration = Duration::from_millis(8);
        let later = |ms| Instant::ZERO.after(Duration::from_millis(ms));
        let (mut requests, victim) = (Requests::default(), batch(1, 1));
        let serve = |requests: &mut Requests, times: std::ops::Range<u64>| {
            times.for_each(|ms| requests.turns.serve(later(ms), NodeId(2), Some(later(ms)), WITHIN));
        };
        assert!(requests.add_pending(Instant::ZERO, victim.clone()));
        serve(&mut requests, 0..20);
        assert!(!requests.is_passed_over(WITHIN, 9), "the primary may not know of it");
        let share = |requests: &mut Requests, within| {
            requests.share(NodeId(1), later(20), Duration::from_secs(1), within)
        };
        assert_eq!(share(&mut requests, 2 * WITHIN), []);
        assert_eq!(share(&mut requests, WITHIN), std::slice::from_ref(&victim));
        assert_eq!(share(&mut requests, WITHIN), [], "once");
        serve(&mut requests, 20..28);
        assert!(!requests.is_passed_over(WITHIN, 9), "the primary has had no time to receive the batch");
        serve(&mut requests, 28..40);
        assert!(requests.is_passed_over(WITHIN, 9));
        assert!(!requests.is_passed_over(WITHIN, 0), "the batch exceeds the size limit");
        let relayed = requests.clone();
        requests.mark_unsent();
        assert!(!requests.is_passed_over(WITHIN, 9), "the relay may have been lost with the link");
        requests = relayed;
        requests.leave_view();
        assert!(!requests.is_passed_over(WITHIN, 9), "the new view has a different primary");
        let (waits, waited) = requests.executed(Instant(7), &entry(50, &victim));
        assert_eq!((waits, waited, requests.len()), (1, Duration::from_nanos(7), 0));
    }

    #[test]
    fn the_origin_served_last_comes_last_when_space_is_short() {
        let mut requests = Requests::default();
        for (node, sequence) in [(1, 1), (1, 2), (2, 1), (3, 1)] {
            assert!(requests.add_pending(Instant(0), batch(node, sequence)));
        }
        let order =
            |last| requests.unassigned(9, NodeId(last)).iter().map(|b| b.origin.node.0).collect::<Vec<_>>();
        assert_eq!((order(0), order(1), order(3)), (vec![1, 2, 3, 1], vec![2, 3, 1, 1], vec![1, 2, 3, 1]));
    }

    #[test]
    fn relaying_batches_signed_with_a_replaced_key_does_not_lengthen_the_pause() {
        let (relay, rekeyed, other) = (NodeId(2), NodeId(3), NodeId(4));
        let is_shut_out = [rekeyed, other].map(|origin| {
            let (mut requests, at) =
                (Requests::default(), |pauses| Instant::ZERO.after(FORGER_PAUSE * pauses));
            requests.forget_nodes(|node| node == rekeyed);
            (0..2).for_each(|pauses| requests.forged(at(pauses), relay, origin));
            requests.is_forger(at(2), relay)
        });
        assert_eq!(is_shut_out, [false, true]);
    }
}
