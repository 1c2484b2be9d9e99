//! The follower's side of Raft's log replication: checks, appends and acknowledges the leader's entries
//! (thesis 3.5).

use super::{Raft, Role};
use crate::{FaultKind, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot, Term};
use quorate_core::wire::Entry;
use quorate_core::wire::raft::{AppendOutcome, Message};

/// The reply due at the end of the turn (one batch of inputs). It covers all of the turn's matching appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Acknowledgement {
    to: NodeId,
    /// The newest read confirmation round.
    round: u64,
    /// The leader needs a reply at once, because one of the appends was a heartbeat or began a round.
    is_urgent: bool,
}

impl Raft {
    #[allow(clippy::too_many_arguments)]
    pub(super) fn on_append(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        prev_slot: Slot,
        prev_term: Term,
        commit: Slot,
        entries: Vec<Entry>,
        round: u64,
        out: &mut Outbox,
    ) {
        if !self.accept_leader(now, from, term, out) {
            // "If a server receives a request with a stale term number, it rejects the request" (3.3).
            self.refuse_append(from, AppendOutcome::Stale, round, out);
            return;
        }
        if let Some(slot) = first_disorder(prev_slot, prev_term, term, &entries) {
            out.fault(from, FaultKind::Disordered { slot });
            return;
        }
        if let Some(conflict) = self.conflict(prev_slot, prev_term) {
            if prev_slot <= self.commit {
                out.fault(from, FaultKind::RewritesCommitted { slot: prev_slot, commit: self.commit });
                return;
            }
            self.placement.restart_wait();
            if prev_slot <= self.credited {
                self.report_loss(from, out);
            }
            self.refuse_append(from, conflict, round, out);
            return;
        }
        let is_question = entries.is_empty();
        let end = Slot(prev_slot.0 + entries.len() as u64);
        if !self.take_entries(from, entries, out) {
            return;
        }
        // Entries that have matched in this term stay matched, so a late, shorter append changes nothing.
        self.verified = self.verified.max(end);
        if canary::on(Canary::CutMatchingSuffix) && self.commit <= end && end < self.log.last() {
            self.cut(end.next());
            self.verified = end;
        }
        if canary::on(Canary::CommitUnverified) {
            self.verified = self.verified.max(commit.min(self.log.last()));
        }
        if self.verified < commit {
            self.placement.restart_wait();
        }
        // Only entries known to match this leader's log may commit, not everything in the local log (3.5).
        self.commit_to(commit.min(self.verified), out);
        self.owe_acknowledgement(from, round, is_question);
    }

    /// Schedules an acknowledgement for the end of the turn. `is_question` means that the leader's append had
    /// no entries, so the leader only wants the reply.
    pub(super) fn owe_acknowledgement(&mut self, from: NodeId, round: u64, is_question: bool) {
        let earlier = self.acknowledgement.filter(|a| a.to == from);
        let earlier_round = earlier.map_or(self.round_echoed, |a| a.round);
        self.acknowledgement = Some(Acknowledgement {
            to: from,
            round: earlier_round.max(round),
            is_urgent: is_question || earlier_round < round || earlier.is_some_and(|a| a.is_urgent),
        });
    }

    /// Handles a heartbeat. The leader's commit index applies only as far as the local log is known to match
    /// the leader's (3.5). Nothing is truncated, because the heartbeat may have overtaken entries that are
    /// still in flight.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        commit: Slot,
        round: u64,
        out: &mut Outbox,
    ) {
        let is_leader = self.accept_leader(now, from, term, out);
        if is_leader {
            if canary::on(Canary::HeartbeatVouches) {
                self.verified = self.log.last();
            }
            self.commit_to(commit.min(self.verified), out);
            self.round_echoed = self.round_echoed.max(round);
            self.credited = commit;
            if self.log.last() < commit {
                self.report_loss(from, out);
            }
            self.report_holdings(from, true, out);
        } else if self.term == term {
            return;
        }
        let lags = is_leader && self.verified < commit;
        let round = if is_leader { round } else { 0 };
        self.reply(Target::One(from), Message::HeartbeatReply { term: self.term, round, lags }, out);
    }

    /// Accepts the sender of a leader-only message as the leader. Returns false if the message is from an
    /// older term or from a second leader.
    pub(super) fn accept_leader(&mut self, now: Instant, from: NodeId, term: Term, out: &mut Outbox) -> bool {
        assert!(term <= self.term, "a later term was entered");
        if term < self.term {
            return false;
        }
        if self.leader.is_some_and(|leader| leader != from) {
            out.fault(from, FaultKind::SecondLeader { term });
            return false;
        }
        if self.role != Role::Follower || self.leader.is_none() {
            // "If AppendEntries RPC received from new leader: convert to follower" (3.4).
            self.follow(now, Some(from), out);
            self.round_echoed = 0;
        }
        self.hear_leader(now);
        true
    }

    /// Returns the rejection if the log does not match at `prev_slot`: "if a follower does not have prev in
    /// its log, it refuses" (3.5).
    fn conflict(&self, prev_slot: Slot, prev_term: Term) -> Option<AppendOutcome> {
        match self.log.term_at(prev_slot) {
            Some(term) if term == prev_term => return None,
            // Compacted entries are committed, so they match the log of every later leader.
            None if prev_slot < self.log.compacted().slot => return None,
            _ => (),
        }
        // Skip back a whole term at a time (3.5). Nothing above the hint can match.
        let slot = self.log.back_to(prev_slot, prev_term).max(self.commit);
        let term =
            self.log.term_at(slot).expect("the slot is between the compaction index and the last entry");
        Some(AppendOutcome::Conflict { prev_slot, slot, term })
    }

    /// "If an existing entry conflicts with a new one, delete it and all that follow; append any new entries
    /// not already in the log" (3.5). Matching entries stay, so that a late append removes nothing. Returns
    /// false if the entries contradict committed ones or are out of order.
    fn take_entries(&mut self, from: NodeId, entries: Vec<Entry>, out: &mut Outbox) -> bool {
        for entry in entries {
            let slot = entry.slot;
            if slot <= self.log.compacted().slot {
                continue;
            }
            match self.log.term_at(slot) {
                Some(term) if term == entry.term => continue,
                Some(_) if slot <= self.commit && !canary::on(Canary::ConflictCutsCommitted) => {
                    out.fault(from, FaultKind::RewritesCommitted { slot, commit: self.commit });
                    return false;
                }
                Some(_) if slot <= self.verified && !canary::on(Canary::ConflictCutsCommitted) => {
                    // A leader never rewrites its own log (3.2, Leader Append-Only).
                    out.fault(from, FaultKind::Disordered { slot });
                    return false;
                }
                Some(_) => self.cut(slot),
                None => (),
            }
            let last = self.log.last_mark();
            if (entry.term, entry.stamp) < (last.term, last.stamp) {
                out.fault(from, FaultKind::Disordered { slot });
                return false;
            }
            self.append(entry, out);
        }
        true
    }

    /// Truncates the log from `slot` on, where it conflicts with the leader's.
    fn cut(&mut self, slot: Slot) {
        self.log.cut(slot);
        self.writes.cut(slot);
        if self.configurations.cut(slot) {
            self.configuration_changed();
        }
    }

    pub(super) fn refuse_append(
        &mut self,
        from: NodeId,
        outcome: AppendOutcome,
        round: u64,
        out: &mut Outbox,
    ) {
        let round = if outcome == AppendOutcome::Stale { 0 } else { round };
        let message = Message::AppendReply { term: self.term, outcome, round };
        self.reply(Target::One(from), message, out);
    }

    /// Sends the turn's acknowledgement: "followers may not acknowledge entries before they are durable"
    /// (3.8). But a leader that only needs to know that it is heard gets an immediate reply with the durable
    /// prefix, however slow the disk is.
    pub(super) fn acknowledge(&mut self, out: &mut Outbox) {
        let Some(Acknowledgement { to, round, is_urgent }) = self.acknowledgement.take() else { return };
        assert_eq!(self.leader, Some(to));
        self.report_holdings(to, false, out);
        self.round_echoed = self.round_echoed.max(round);
        let term = self.term;
        let to = Target::One(to);
        let durable = if canary::on(Canary::AckBeforeDurable) { self.verified } else { self.writes.slot() };
        let reply = |slot| Message::AppendReply { term, outcome: AppendOutcome::Matched { slot }, round };
        if !self.writes.is_vote_durable() {
            out.send_after(out.last_ticket(), to, reply(self.verified));
            return;
        }
        if is_urgent || self.verified <= durable {
            out.send(to, reply(self.verified.min(durable)));
        }
        if durable < self.verified {
            out.send_after(out.last_ticket(), to, reply(self.verified));
        }
    }
}

/// Finds the first slot at which the entries are not consecutive, a term decreases, a timestamp decreases
/// within a term, or a term exceeds the leader's.
fn first_disorder(prev_slot: Slot, prev_term: Term, leader: Term, entries: &[Entry]) -> Option<Slot> {
    let mut slot = prev_slot;
    let mut term = prev_term;
    if leader < term {
        return Some(slot);
    }
    let mut timestamp = entries.first().map_or_else(Default::default, |e| e.stamp);
    for entry in entries {
        slot = slot.next();
        if entry.slot != slot || leader < entry.term || (entry.term, entry.stamp) < (term, timestamp) {
            return Some(slot);
        }
        term = entry.term;
        timestamp = entry.stamp;
    }
    None
}
