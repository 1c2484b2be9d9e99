//! [`RoutedReads`]: a replica's side of the bounded and local reads that non-members send it (`read_router`).
//!
//! A read waits until the store has applied the sender's batch that it names, so the sender's clients see
//! their own writes. No read is refused: the sender falls back to the log if no reply arrives.

use super::group::GroupReplica;
use super::read_modes::{FreshClock, ReadPolicy};
use quorate_consensus::{ProtocolExt, ReadClock};
use quorate_core::base::{Body, GroupId, Instant, NodeId, Origin, Slot, SortedMap};
use quorate_core::limits::is_client;
use quorate_core::wire::Entry;
use quorate_core::wire::forward::STALE_READ_LANE;
use quorate_core::wire::hop::Decided;
use quorate_core::wire::sequence::{Verdict, classify};
use quorate_front::native::WINDOW;
use std::collections::VecDeque;
use std::time::Duration;

/// The waiting reads, by the non-member's client id.
#[derive(Default)]
pub(super) struct RoutedReads {
    senders: SortedMap<NodeId, Sender>,
    /// Whether any sender has a waiting read.
    is_waiting: bool,
}

#[derive(Default)]
struct Sender {
    /// The sender's incarnation.
    boot: u64,
    /// The sequence number of its newest batch that has certainly taken effect.
    sequence: u64,
    /// The batches up to `sequence` that are not applied yet, each as a sequence number and a slot.
    unapplied: VecDeque<(u64, Slot)>,
    /// At most [`WINDOW`], as at the sender.
    reads: VecDeque<Waiting>,
}

struct Waiting {
    origin: Origin,
    id: u64,
    /// The sequence number of the sender's batch that must be applied first.
    after: u64,
    /// The staleness bound. `None` for a local read.
    bound: Option<Duration>,
    /// The earliest time of a read-index request that satisfies the staleness bound. It must be computed from
    /// a clock reading after the read arrived.
    since: Option<Instant>,
    body: Body,
}

impl Sender {
    fn has_applied(&self, read: &Waiting, applied: Slot) -> bool {
        let is_pending = |(sequence, slot): &(u64, Slot)| *sequence <= read.after && applied < *slot;
        (read.origin.boot == self.boot && read.after <= self.sequence)
            && !self.unapplied.iter().any(is_pending)
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// Records a committed batch of a non-member. The batches within a loaded snapshot are not recorded,
    /// which only makes reads wait longer.
    #[inline]
    pub(super) fn note_client_entry(&mut self, entry: &Entry) {
        if !is_client(entry.origin.node) || !self.era.is_open() {
            return;
        }
        let sender = self.routed.senders.entry(entry.origin.node).or_default();
        if sender.boot < entry.origin.boot {
            (sender.boot, sender.sequence) = (entry.origin.boot, 0);
        }
        sender.unapplied.retain(|(_, slot)| self.applied < *slot);
        if sender.boot == entry.origin.boot
            && classify(sender.sequence, entry.sequence, entry.min_pending) == Verdict::Applied
        {
            // A read may wait for a batch that was skipped, so this entry stands for all batches since the
            // previous one.
            let first = std::mem::replace(&mut sender.sequence, entry.sequence).saturating_add(1);
            match sender.unapplied.get_mut(WINDOW) {
                Some((_, newest)) => *newest = entry.slot,
                None => sender.unapplied.push_back((first, entry.slot)),
            }
        }
    }

    pub(super) fn take_routed_read(
        &mut self,
        now: Instant,
        (node, boot): (NodeId, u64),
        (id, after, bound_ms): (u64, u64, u32),
        body: Body,
    ) {
        if !is_client(node) || self.capabilities.is_byzantine() {
            return;
        }
        let bound = (0 < bound_ms).then(|| Duration::from_millis(bound_ms.into()));
        if let Some(bound) = bound {
            self.modes.stale.refresh(now, bound / 2);
        }
        let reads = &mut self.routed.senders.entry(node).or_default().reads;
        // The sender has restarted, and so has given up the reads of its earlier incarnation.
        reads.retain(|read| read.origin.boot == boot);
        if reads.len() == WINDOW {
            reads.pop_front();
        }
        let origin = Origin { node, lane: STALE_READ_LANE, boot };
        reads.push_back(Waiting { origin, id, after, bound, since: None, body });
        self.routed.is_waiting = true;
    }

    /// Passes the reads that may be answered on to the store, each sender's in order.
    #[inline]
    pub(super) fn serve_routed_reads(
        &mut self,
        group: GroupId,
        policy: &ReadPolicy,
        fresh: FreshClock,
        decided: &mut Vec<Decided>,
    ) {
        if !self.routed.is_waiting {
            return;
        }
        let (now, trusted_since) = fresh();
        let (clock, stale) =
            (ReadClock { now, trusted_since, drift_percent: policy.drift_percent }, &mut self.modes.stale);
        for sender in self.routed.senders.values_mut() {
            for read in &mut sender.reads {
                read.since = read.since.or(read.bound.map(|bound| clock.earliest_within(bound)));
            }
            while let Some(read) = sender.reads.front() {
                let slot = stale.slot_since(read.since);
                if slot.is_none() && read.since.is_some() {
                    stale.refresh(now, Duration::ZERO);
                }
                if slot.is_none_or(|slot| self.applied < slot) || !sender.has_applied(read, self.applied) {
                    break;
                }
                decided.push(Decided::Ask {
                    group,
                    origin: read.origin,
                    id: read.id,
                    body: read.body.bytes().clone(),
                });
                sender.reads.pop_front();
            }
        }
        self.routed.is_waiting = self.routed.senders.values().any(|sender| !sender.reads.is_empty());
    }
}
