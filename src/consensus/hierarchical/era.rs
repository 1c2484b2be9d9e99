//! Starts a new *era* of a hierarchical group. New signing keys come into force in a new core, which
//! continues from the state at the old core's last slot, the *stop slot*.
//!
//! Each region's Raft leader is its *representative*, and runs the region's replica of the overlay. Any node
//! may enter the era without that state, so every regional log begins empty. The first leader that has the
//! state writes it there as the stable checkpoint of the overlay (the PBFT group among the regions). The
//! overlay's views name the era's epoch, so no view-change of an earlier era counts.
//!
//! Each risk is followed by its defence:
//!
//! - A node cannot tell from its regional log alone that the stop slot is committed. It saves a snapshot of
//!   the final state before it reports the stop slot.
//! - Regional leaders without a state form a quorum, and decide slot 1. Such a node prefers not to lead. If
//!   it does lead, its overlay accepts only statuses and checkpoints until it has fetched a state.
//! - A distant region is left behind, and its clients lose replies. A quorum waits up to a quarter of
//!   `times.answer_within` for connected members to reach the stop slot.
//! - No core takes over the outstanding batches of a member that leaves. That member sends new batches as a
//!   client of the next era. The others vote to end the era when it has no batches left, or after the same
//!   waiting time.
//! - The quorums of the two eras share no correct region, so the old one could order a stale read. A read
//!   that is ordered after the stop slot waits for the next core.
//!
//! The switch counts nodes, not regions. Any `f` regions have less than a third of the nodes, so at least
//! `f + 1` correct regions hold the final state. One of them can be the member that leaves. If a Byzantine
//! member has also falsely claimed to have reached the stop slot, the new era may have too few holders to
//! certify the state. The class then stops until it is restored from a backup or from a survivor.

use super::Hierarchical;
use super::entries::Item;
use crate::{Input, Outbox};
use quorate_core::base::{Instant, NodeId, Slot, Stamp};
use quorate_core::wire::Record;
use quorate_core::wire::members::Members;
use quorate_core::wire::pbft::{Message, Note, Vote};
use std::time::Duration;

/// How often a regional leader without a state asks the other nodes to take over.
const YIELD_EVERY: Duration = Duration::from_secs(5);

/// The era of a core.
pub(super) struct Era {
    /// The epoch that the overlay's views name. It is 0 in the first era.
    pub epoch: u64,
    /// The slot at which this era began, once this node has a state of it. Always `None` in the first era.
    base: Option<Slot>,
    /// When a leader without a state asks the others again to take over.
    yield_at: Option<Instant>,
}

impl Era {
    /// Creates the era of `epoch`. `state` is the membership in the node's snapshot.
    pub fn new(epoch: u64, state: &Members) -> Era {
        Era { epoch, yield_at: None, base: state.now().filter(|_| 0 < epoch).map(|(since, _)| *since) }
    }
}

impl Hierarchical {
    /// Whether this node has entered an era without a state. A quorum of such representatives would begin the log anew at slot 1.
    pub(super) fn lacks_state(&self) -> bool {
        0 < self.era.epoch && self.snapshot.0 == Slot::ZERO
    }

    /// Makes a leader without a state repeat its request that another node take over. Raft asks each member
    /// only once, which can fail, and the state cannot be certified until enough of its holders lead.
    pub(super) fn yield_without_state(&mut self, now: Instant, out: &mut Outbox) {
        if !self.lacks_state() || !self.raft.is_leader() {
            self.era.yield_at = None;
        } else if *self.era.yield_at.get_or_insert(now.after(YIELD_EVERY)) <= now {
            self.era.yield_at = None;
            self.raft.yield_again(now);
            self.step_region(now, Input::Wake, out);
        }
    }

    /// Whether the overlay may receive a message. Without a state, it accepts only those that lead to a state
    /// transfer.
    pub(super) fn may_receive(&self, message: &Message) -> bool {
        !self.lacks_state()
            || matches!(
                message,
                Message::Status(_)
                    | Message::Idle { .. }
                    | Message::Checkpoint { .. }
                    | Message::CosignedCheckpoint { .. }
            )
    }

    /// Whether this node has the era's first state, and its region has yet to record a stable checkpoint.
    pub(super) fn must_record_base(&self) -> bool {
        self.era.base == Some(self.snapshot.0) && !self.journal.has_stable_checkpoint
    }

    /// Proposes the era's first state as a stable checkpoint, once the store has computed its digest.
    pub(super) fn record_base(&mut self, now: Instant, out: &mut Outbox) {
        let slot = self.snapshot.0;
        let Some(digest) = self.delivery.digest(slot) else { return };
        let note = Note::Checkpoint { vote: Vote { slot, digest }, stable: true, kept: true };
        for batch in Item::of_record(Record::Pbft { group: self.group, note }).encode(NodeId::default()) {
            self.step_region(now, Input::Propose { batch, clock: Stamp::ZERO }, out);
        }
        self.settle_region(now, out);
    }
}
