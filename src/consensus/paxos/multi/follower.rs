//! The follower role of Multi-Paxos: accepts the leader's values in any order, and learns which are chosen
//! from the leader's commit index.

use super::MultiPaxos;
use crate::Outbox;
use quorate_core::base::{NodeId, Slot};
use quorate_core::wire::Entry;
use quorate_core::wire::paxos::{Ballot, Kind};

impl MultiPaxos {
    /// Handles a message that only a leader sends.
    pub(super) fn on_leader(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        commit: Slot,
        kind: Kind,
        out: &mut Outbox,
    ) {
        if !self.yield_to_ballot(from, ballot, out) {
            return;
        }
        self.set_leader(Some(from), out);
        self.heard = self.replica.now;
        self.chosen = self.chosen.max((ballot, commit));
        // The records of the new values then carry the new commit index.
        self.learn_from_leader(out);
        match kind {
            Kind::Accept { entries } => entries.into_iter().for_each(|it| self.accept(from, ballot, it, out)),
            Kind::Probe { id } => {
                self.report_accepted(out);
                self.replica.reply(from, ballot, Kind::ProbeReply { id }, out);
            }
            Kind::Heartbeat { round, is_idle, is_pinned } => {
                if is_pinned {
                    self.placement.pin(ballot.term());
                }
                let is_in_sync = commit == self.replica.commit() && self.replica.is_linked(from);
                self.is_stopped = is_idle && is_in_sync && self.replica.is_at_rest();
                if self.is_stopped {
                    self.reads.refuse_all(out);
                }
                self.replica.send(
                    from,
                    ballot,
                    Kind::HeartbeatReply { round, is_quiescent: self.is_stopped },
                    out,
                );
            }
            Kind::ReadReply { round, slot } => {
                self.reads.answer(from, round, slot, |answered| !answered.is_empty())
            }
            Kind::HandOver { is_pinned } => self.on_hand_over(is_pinned, out),
            _ => (),
        }
    }

    /// Accepts one value. Consecutive acceptances are reported together, as a range of slots.
    fn accept(&mut self, from: NodeId, ballot: Ballot, entry: Entry, out: &mut Outbox) {
        let slot = entry.slot;
        if !self.replica.has_space_for(&entry) {
            return;
        }
        self.replica.accept(ballot, entry, out);
        match &mut self.unreported {
            Some((_, same, _, last)) if *same == ballot && last.next() == slot => *last = slot,
            _ => {
                self.report_accepted(out);
                self.unreported = Some((from, ballot, slot, slot));
            }
        }
    }
    fn report_accepted(&mut self, out: &mut Outbox) {
        if let Some((to, ballot, first, last)) = self.unreported.take() {
            self.replica.reply(to, ballot, Kind::Accepted { first, last }, out);
        }
    }

    /// Commits accepted values up to the leader's commit index. A value accepted in another ballot may not be
    /// the chosen one, so the learner stops there and fetches the slot.
    fn learn_from_leader(&mut self, out: &mut Outbox) {
        let (ballot, commit) = self.chosen;
        while let Some(accepted) = self.replica.next_accepted()
            && (accepted == Ballot::CHOSEN || (accepted == ballot && self.replica.commit() < commit))
        {
            self.replica.commit_next(out);
        }
    }

    /// The part of `settle` for a replica that does not lead: reports acceptances, commits, and serves or
    /// forwards reads.
    pub(super) fn settle_follower(&mut self, out: &mut Outbox) {
        self.report_accepted(out);
        self.learn_from_leader(out);
        while let Some(read) = self.reads.take_if(|read| !read.answered.is_empty()) {
            out.read_at(read.id, read.index);
        }
        if let Some(leader) = self.leader
            && self.reads.begin_round(usize::MAX)
        {
            self.replica.send(leader, Ballot::ZERO, Kind::Read { round: self.reads.round() }, out);
        }
    }
}
