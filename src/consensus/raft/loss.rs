//! Handles a Raft follower whose log lacks entries that it acknowledged, after a crash with
//! `log.durability = "none"` or a start from an older copy of its directory.
//!
//! The commit index in a heartbeat never exceeds what the follower has acknowledged, so the follower can
//! detect the loss. It reports a conflict at slot zero, where no real conflict can be. The leader then resets
//! its progress for that follower. Until the follower has the lost entries again, it *abstains*: it does not
//! campaign, and votes only for a candidate that must hold them. It may also have lost the record of a vote,
//! which nothing here repairs. So if its log is configured to be durable, the node stops instead.

use super::Raft;
use crate::{Outbox, Target};
use quorate_core::base::{NodeId, Slot};
use quorate_core::wire::raft::{AppendOutcome, Message};

impl Raft {
    /// Whether a leader has shown that this replica's log lacked entries that it had acknowledged.
    pub(crate) fn has_lost_entries(&self) -> bool {
        self.lacked.1 != Slot::ZERO
    }

    /// Whether this replica has not yet recovered the entries that it lost.
    pub(super) fn abstains(&self) -> bool {
        self.commit < self.lacked.1
    }

    /// Tells `leader` that the log lacks entries that this replica has acknowledged.
    pub(super) fn report_loss(&mut self, leader: NodeId, out: &mut Outbox) {
        self.lacked = (self.term, self.lacked.1.max(std::mem::take(&mut self.credited)));
        let last = self.log.last_mark();
        let outcome = AppendOutcome::Conflict { prev_slot: Slot::ZERO, slot: last.slot, term: last.term };
        self.reply(Target::One(leader), Message::AppendReply { term: self.term, outcome, round: 0 }, out);
    }

    /// Handles a follower's report that it has lost entries and that its log ends at `last`. A late report is
    /// harmless: it costs one probe.
    pub(super) fn on_loss(&mut self, peer: usize, last: Slot) {
        let p = &mut self.peers[peer];
        if p.matched != Slot::ZERO {
            let next = last.min(p.matched).next();
            (p.matched, p.fetch) = (Slot::ZERO, None);
            p.probe(next);
        }
    }
}
