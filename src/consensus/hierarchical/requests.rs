//! [`Requests`]: the batches that this node has accepted for a hierarchical group, until they are ordered. The node sends them to its region's leader, and repeats them after a change of leader or view and after a timeout.
//!
//! A batch's *origin* is the node that submitted it, with a request stream and an incarnation (a run of its
//! process). A read is an empty *marker* batch that is ordered like a write. A read index from the region
//! alone would be stale while the region is cut off.

use super::Hierarchical;
use crate::bft::{report_bad_request, signed_batch};
use crate::pbft::READ_LANE;
use crate::{Input, Outbox, RefusalKind, Refused, Target};
use quorate_core::base::{Instant, NodeId, Origin, SortedMap, Stamp};
use quorate_core::wire::pbft::Message;
use quorate_core::wire::sequence::{Verdict, classify};
use quorate_core::wire::{Batch, Entry, EntryKind};
use std::collections::VecDeque;
use std::time::Duration;

/// The batches of one node that may wait, and the bytes of their bodies. A node's own front end has at most half as many.
const BATCHES_MAX: usize = 512;
const BYTES_MAX: usize = 64 << 20;
/// The time between retries doubles this often, so that retries do not add to an overload.
const DOUBLINGS_MAX: u32 = 2;

/// A node and one of its request streams (`Origin::lane`).
type SessionKey = (NodeId, u8);

/// The waiting batches of one request stream.
struct Queue {
    /// Invariant: not empty, all of one incarnation, and in ascending order of sequence number.
    batches: VecDeque<Batch>,
    retry_at: Instant,
    retries: u32,
}

pub(super) struct Requests {
    retry_after: Duration,
    queues: SortedMap<SessionKey, Queue>,
    /// The incarnation and the sequence number of each stream's last batch that took effect, as in the
    /// store's session table.
    sessions: SortedMap<SessionKey, (u64, u64)>,
    /// The batches that have arrived since the last `take_due`.
    fresh: Vec<Batch>,
    /// The regional leader at the last `take_due`.
    leader: Option<NodeId>,
    /// Whether the next `take_due` returns all batches.
    pub must_resend: bool,
}

impl Requests {
    pub fn new(retry_after: Duration) -> Requests {
        let (queues, sessions, fresh) = Default::default();
        Requests { retry_after, queues, sessions, fresh, leader: None, must_resend: false }
    }
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }
    pub fn deadline(&self) -> Option<Instant> {
        self.queues.values().map(|queue| queue.retry_at).min()
    }
    pub fn sessions(&self) -> impl Iterator<Item = (Origin, u64)> {
        self.sessions.iter().map(|(&(node, lane), &(boot, last))| (Origin { node, lane, boot }, last))
    }
    /// Records that the batches of `origin` up to `last` have taken effect or never will.
    pub fn recall(&mut self, now: Instant, origin: Origin, last: u64) {
        self.sessions.insert((origin.node, origin.lane), (origin.boot, last));
        self.remove_through(now, origin, last);
    }

    fn add(&mut self, now: Instant, batch: Batch) -> Result<(), RefusalKind> {
        let Origin { node, lane, boot } = batch.origin;
        let is_settled = self.sessions.get(&(node, lane)).is_some_and(|last| (boot, batch.sequence) <= *last);
        let is_stale =
            self.queues.get(&(node, lane)).is_some_and(|queue| boot < queue.batches[0].origin.boot);
        if is_settled || is_stale {
            return Err(RefusalKind::Void);
        }
        // The origin has abandoned the batches below `min_pending`, and those of its earlier incarnations.
        let stays = |other: &Batch| {
            other.origin.lane != lane
                || (other.origin.boot == boot
                    && batch.min_pending <= other.sequence
                    && other.sequence != batch.sequence)
        };
        let of_node = self.queues.range((node, 0)..=(node, u8::MAX)).flat_map(|(_, queue)| &queue.batches);
        let (count, bytes) = of_node
            .filter(|other| stays(other))
            .fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.body.len()));
        if BATCHES_MAX <= count || BYTES_MAX <= bytes {
            return Err(RefusalKind::Overloaded);
        }
        let empty = Queue { batches: VecDeque::new(), retry_at: now.after(self.retry_after), retries: 0 };
        let batches = &mut self.queues.entry((node, lane)).or_insert(empty).batches;
        batches.retain(stays);
        batches.insert(batches.partition_point(|other| other.sequence < batch.sequence), batch.clone());
        self.fresh.push(batch);
        Ok(())
    }

    /// Removes an ordered batch and its predecessors, if the entry takes effect under the store's
    /// deduplication rule.
    fn note_ordered(&mut self, now: Instant, entry: &Entry) {
        let Origin { node, lane, boot } = entry.origin;
        let (newest_incarnation, last) = self.sessions.get(&(node, lane)).copied().unwrap_or_default();
        let last = if newest_incarnation == boot { last } else { 0 };
        // After a gap the batch has no effect, so it stays here.
        if newest_incarnation <= boot && classify(last, entry.sequence, entry.min_pending) == Verdict::Applied
        {
            self.recall(now, entry.origin, entry.sequence);
        }
    }

    fn remove_through(&mut self, now: Instant, origin: Origin, sequence: u64) {
        let Some(queue) = self.queues.get_mut(&(origin.node, origin.lane)) else { return };
        queue.batches.retain(|batch| (origin.boot, sequence) < (batch.origin.boot, batch.sequence));
        (queue.retry_at, queue.retries) = (now.after(self.retry_after), 0);
        if queue.batches.is_empty() {
            self.queues.remove(&(origin.node, origin.lane));
        }
    }

    /// Returns the batches to send now, in order within each stream.
    fn take_due(&mut self, now: Instant, leader: Option<NodeId>) -> Vec<Batch> {
        let has_changed = std::mem::replace(&mut self.leader, leader) != leader;
        let must_resend = std::mem::take(&mut self.must_resend) || has_changed;
        let mut due = std::mem::take(&mut self.fresh);
        for (&session, queue) in
            self.queues.iter_mut().filter(|(_, queue)| must_resend || queue.retry_at <= now)
        {
            queue.retries = if must_resend { 0 } else { DOUBLINGS_MAX.min(queue.retries + 1) };
            queue.retry_at = now.after(self.retry_after * (1 << queue.retries));
            due.retain(|batch| (batch.origin.node, batch.origin.lane) != session);
            due.extend(queue.batches.iter().cloned());
        }
        due
    }
}

impl Hierarchical {
    pub(super) fn propose(&mut self, now: Instant, batch: Batch, clock: Stamp, out: &mut Outbox) {
        self.clock = self.clock.max(clock);
        if batch == Batch::default() {
            // A default batch only asks for an entry with a new timestamp. Every node sends one when a key is
            // due to expire, but only the leader of the primary's region needs to act on it.
            return self.step_overlay(now, Input::Propose { batch, clock });
        }
        self.step_overlay(now, Input::Clock { clock: self.clock });
        let origin = batch.origin;
        let is_signed = || self.keys.verify(origin.node, &signed_batch(self.group, &batch), &batch.signature);
        let added = if origin.lane == READ_LANE {
            Err(RefusalKind::Void)
        } else if origin.node != self.me && !is_signed() {
            report_bad_request(self.group, origin.node, out);
            Err(RefusalKind::Void)
        } else {
            self.requests.add(now, batch.clone())
        };
        if let Err(why) = added {
            out.refuse(Refused::Batch(batch), why);
        }
    }

    /// Queues a marker for the reads `id`. It also serves all earlier reads.
    pub(super) fn read(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        let mut marker =
            Batch { origin: self.marker_origin(), sequence: id, min_pending: id, ..Batch::default() };
        self.sign(&mut marker);
        if let Err(why) = self.requests.add(now, marker) {
            out.refuse(Refused::Reads { id }, why);
        }
    }

    pub(super) fn sign(&self, batch: &mut Batch) {
        batch.signature = self.keys.sign(&signed_batch(self.group, batch));
    }

    fn marker_origin(&self) -> Origin {
        Origin { node: self.me, lane: READ_LANE, boot: self.boot }
    }

    /// Updates the waiting batches and reads when an entry is passed to the store.
    pub(super) fn note_delivered(&mut self, now: Instant, entry: &Entry, out: &mut Outbox) {
        if entry.kind == EntryKind::Batch {
            self.requests.note_ordered(now, entry);
        } else if let Some((origin, id)) = self.journal.marker_at(entry.slot)
            && origin == self.marker_origin()
        {
            self.requests.remove_through(now, origin, id);
            out.read_at(id, entry.slot);
        }
    }

    pub(super) fn send_requests(&mut self, now: Instant, out: &mut Outbox) {
        let due = self.requests.take_due(now, self.raft.leader());
        if !due.is_empty() {
            self.step_region(now, Input::Wake, out);
        }
        match self.raft.leader() {
            Some(leader) if leader == self.me => due.into_iter().for_each(|batch| self.submit(now, batch)),
            Some(leader) => {
                due.into_iter().for_each(|batch| out.send(Target::One(leader), Message::Request { batch }));
            }
            None => (),
        }
    }
}
