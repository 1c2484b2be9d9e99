//! Linearizable reads without log entries: Raft's ReadIndex (thesis 6.4).
//!
//! A leader notes its commit index, confirms with one round of heartbeats that it still leads, and lets the
//! read be answered once that index is applied. All reads of a turn (one batch of inputs) share a round. A
//! follower asks its leader for the index, in a numbered request called a *question* here, and answers from
//! its own state machine.

use super::lease::Lease;
use super::{Raft, Role};
use crate::{Input, Outbox, Protocol, RefusalKind, Refused, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot, Term};
use quorate_core::wire::raft::{Message, Signal};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The sender of a read-index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asker {
    /// This node, with the id of `Input::Read`.
    Own(u64),
    /// A follower, with the number of its question.
    Peer(NodeId, u64),
}

/// Reads that wait until a majority has confirmed this leader.
#[derive(Clone, Debug)]
struct Round {
    number: u64,
    /// The commit index when the round began.
    slot: Slot,
    askers: Vec<Asker>,
}

/// The pending reads.
#[derive(Clone, Debug)]
pub struct Reads {
    /// At the leader: the reads that will share the next round.
    waiting: Vec<Asker>,
    /// At the leader: the rounds in flight. Invariant: their numbers and slots ascend.
    rounds: VecDeque<Round>,
    /// The newest round's number. It only increases, even across terms.
    round: u64,
    /// At a follower: the reads that will share the next question.
    fresh: Vec<u64>,
    /// At a follower: the questions in flight, each with its reads. Invariant: the numbers ascend, and so do
    /// the ids within each.
    asked: VecDeque<(u64, Vec<u64>)>,
    /// The newest question's number.
    question: u64,
    /// At a follower: the newest question, asked or still to be asked, that must not be answered under a lease.
    strict_question: u64,
    pub(super) lease: Lease,
}

impl Reads {
    /// `first` is the first question number. It must differ between restarts, because a late answer to a
    /// question from before the restart would be stale for new reads.
    pub fn new(first: u64) -> Reads {
        Reads {
            waiting: Vec::new(),
            rounds: VecDeque::new(),
            round: 0,
            fresh: Vec::new(),
            asked: VecDeque::new(),
            question: first,
            strict_question: first,
            lease: Lease::default(),
        }
    }
    /// The newest round, which every append carries.
    pub fn round(&self) -> u64 {
        self.round
    }
    /// Asserts that no read is pending when this replica becomes leader.
    pub fn start_term(&mut self) {
        assert!(self.waiting.is_empty() && self.rounds.is_empty());
        assert!(self.fresh.is_empty() && self.asked.is_empty());
    }
    /// Hashes the pending reads into the abstract state that the model checker compares.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        (self.round, self.waiting.len(), self.fresh.len(), self.asked.len()).hash(to);
        self.rounds.iter().for_each(|round| (round.number, round.slot, round.askers.len()).hash(to));
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, role: Role) {
        assert!(role == Role::Leader || (self.waiting.is_empty() && self.rounds.is_empty()));
        assert!(role != Role::Leader || (self.fresh.is_empty() && self.asked.is_empty()));
        assert!(self.rounds.iter().is_sorted_by(|a, b| a.number < b.number && a.slot <= b.slot));
        assert!(self.asked.iter().is_sorted_by(|a, b| a.0 < b.0));
    }
    /// Whether no read is pending.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty() && self.fresh.is_empty() && self.asked.is_empty()
    }
    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.rounds.shrink_to_fit();
        self.fresh.shrink_to_fit();
        self.asked.shrink_to_fit();
    }
    fn leader_len(&self) -> usize {
        self.waiting.len() + self.lease.waiting() + self.rounds.iter().map(|r| r.askers.len()).sum::<usize>()
    }
    fn follower_len(&self) -> usize {
        self.fresh.len() + self.asked.iter().map(|(_, ids)| ids.len()).sum::<usize>()
    }
}

/// The leader's side of read-index requests.
impl Raft {
    pub(super) fn await_round(&mut self, asker: Asker, out: &mut Outbox) {
        assert_eq!(self.role, Role::Leader);
        if self.reads.leader_len() < self.options.reads_max {
            self.reads.waiting.push(asker);
        } else {
            self.refuse_asker(asker, RefusalKind::Overloaded, out);
        }
    }

    pub(super) fn on_read_index(&mut self, from: NodeId, id: u64, out: &mut Outbox) {
        let asker = Asker::Peer(from, id);
        match self.role {
            Role::Leader => self.await_round(asker, out),
            _ => self.refuse_asker(asker, RefusalKind::NotLeader { leader: self.leader }, out),
        }
    }

    /// Handles a follower's question that may be answered under the leader's lease, without a round of
    /// heartbeats.
    pub(super) fn on_lease_index(&mut self, now: Instant, from: NodeId, id: u64, out: &mut Outbox) {
        if self.role == Role::Leader {
            self.note_request(now);
        }
        match self.may_await_lease() {
            true => self.await_lease(now, Asker::Peer(from, id)),
            false => self.on_read_index(from, id, out),
        }
    }

    fn may_await_lease(&self) -> bool {
        self.role == Role::Leader && self.reads.leader_len() < self.options.reads_max
    }

    /// "If the leader has not yet marked an entry from its current term committed, it waits until it has done so" (6.4): until then
    /// it may not know the newest commit index.
    pub(super) fn knows_commit(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.term) || canary::on(Canary::ReadBeforeOwnCommit)
    }

    /// Starts one confirmation round for all waiting reads, near the end of the turn.
    pub(super) fn begin_round(&mut self) {
        let knows_commit = self.knows_commit();
        let reads = &mut self.reads;
        // Lease reads are still waiting here if the host has not called `serve_leased`.
        reads.lease.release(&mut reads.waiting);
        if canary::on(Canary::ReadJoinsRound)
            && let Some(running) = reads.rounds.back_mut()
        {
            running.askers.append(&mut reads.waiting);
        }
        if reads.waiting.is_empty() || !knows_commit || self.options.read_rounds_max <= reads.rounds.len() {
            return;
        }
        reads.round += 1;
        let askers = std::mem::take(&mut reads.waiting);
        reads.rounds.push_back(Round { number: reads.round, slot: self.commit, askers });
    }

    /// "The leader issues a new round of heartbeats and waits for their acknowledgments from a majority" (6.4).
    pub(super) fn confirm_rounds(&mut self, out: &mut Outbox) {
        while let Some(number) = self.reads.rounds.front().map(|round| round.number) {
            if !self.has_quorum(|p| number <= p.round) && !canary::on(Canary::ReadWithoutRound) {
                return;
            }
            let Some(Round { slot, askers, .. }) = self.reads.rounds.pop_front() else { return };
            askers.into_iter().for_each(|asker| self.grant(asker, slot, out));
        }
    }

    /// Answers a read-index request: the read may run once `slot` is applied.
    pub(super) fn grant(&mut self, asker: Asker, slot: Slot, out: &mut Outbox) {
        assert!(slot <= self.commit);
        match asker {
            Asker::Own(id) => out.read_at(id, slot),
            Asker::Peer(to, id) => {
                // The follower will wait until it knows that this slot is committed.
                if let Some(peer) = self.peer(to) {
                    self.peers[peer].wanted = self.peers[peer].wanted.max(slot);
                }
                let message = Message::ReadIndexReply { term: self.term, id, slot: Some(slot) };
                out.send(Target::One(to), message);
            }
        }
    }

    /// Refuses all pending reads when this replica stops leading, because it no longer knows the newest
    /// commit index.
    pub(super) fn refuse_rounds(&mut self, out: &mut Outbox) {
        let mut waiting = std::mem::take(&mut self.reads.waiting);
        self.reads.lease.release(&mut waiting);
        self.reads.lease.resign();
        let rounds = std::mem::take(&mut self.reads.rounds);
        for asker in rounds.into_iter().flat_map(|round| round.askers).chain(waiting) {
            self.refuse_asker(asker, RefusalKind::NotLeader { leader: None }, out);
        }
    }

    fn refuse_asker(&self, asker: Asker, why: RefusalKind, out: &mut Outbox) {
        match asker {
            Asker::Own(id) => out.refuse(Refused::Reads { id }, why),
            Asker::Peer(to, id) => {
                out.send(Target::One(to), Message::ReadIndexReply { term: self.term, id, slot: None });
            }
        }
    }
}

/// The follower's side, and the entry points for all roles.
impl Raft {
    /// Starts a read for this node's clients.
    pub(super) fn read(&mut self, id: u64, out: &mut Outbox) {
        self.reads.strict_question = self.reads.question + 1;
        self.queue_read(id, out);
    }

    /// Starts a read for this node's clients that may rely on the leader's lease.
    pub(super) fn read_under_lease(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        if self.is_witness() {
            return self.step(now, Input::Read { id }, out);
        }
        self.note_request(now);
        match self.may_await_lease() {
            true => self.await_lease(now, Asker::Own(id)),
            false => self.queue_read(id, out),
        }
    }

    fn queue_read(&mut self, id: u64, out: &mut Outbox) {
        match self.role {
            Role::Leader => self.await_round(Asker::Own(id), out),
            _ if canary::on(Canary::ReadLocal) => out.read_at(id, self.commit),
            _ if self.leader.is_none() => {
                out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: None });
            }
            _ if self.options.reads_max <= self.reads.follower_len() => {
                out.refuse(Refused::Reads { id }, RefusalKind::Overloaded);
            }
            _ => self.reads.fresh.push(id),
        }
    }

    /// At the end of the turn, sends the leader one question for all of the turn's reads.
    pub(super) fn ask(&mut self, out: &mut Outbox) {
        if self.reads.fresh.is_empty() {
            return;
        }
        let leader = self.leader.expect("reads are refused without a leader");
        self.reads.question += 1;
        let ids = std::mem::take(&mut self.reads.fresh);
        self.reads.asked.push_back((self.reads.question, ids));
        let (term, id) = (self.term, self.reads.question);
        // An answer also serves the earlier questions, so it may rest on a lease only if all of them may.
        let message = match self.reads.asked[0].0 <= self.reads.strict_question {
            true => Message::ReadIndex { term, id },
            false => Message::Signal { term, signal: Signal::LeaseIndex { id } },
        };
        out.send(Target::One(leader), message);
    }

    /// Repeats the newest question. Its answer serves the earlier ones too.
    pub(super) fn repeat_question(&mut self, out: &mut Outbox) {
        if let (Some((id, _)), Some(leader)) = (self.reads.asked.back(), self.leader) {
            out.send(Target::One(leader), Message::ReadIndex { term: self.term, id: *id });
        }
    }

    /// Handles the leader's answer. An index confirmed after question `id` was asked is valid for all earlier
    /// questions too.
    pub(super) fn on_read_index_reply(
        &mut self,
        from: NodeId,
        term: Term,
        id: u64,
        slot: Option<Slot>,
        out: &mut Outbox,
    ) {
        if !self.reads.asked.iter().any(|(question, _)| *question == id) {
            return;
        }
        while let Some((question, ids)) = self.reads.asked.pop_front() {
            if id < question {
                self.reads.asked.push_front((question, ids));
                break;
            }
            for id in ids {
                match slot {
                    Some(slot) => out.read_at(id, slot),
                    None => out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: self.leader }),
                }
            }
        }
        // The answer is also a commit index, which applies as far as the local log is known to match (3.5).
        if let Some(slot) = slot.filter(|_| term == self.term && self.leader == Some(from)) {
            self.commit_to(slot.min(self.verified), out);
        }
    }

    /// Refuses the reads that wait for an answer from the leader, for example because the leader has changed.
    pub(super) fn refuse_asked(&mut self, out: &mut Outbox) {
        let asked = std::mem::take(&mut self.reads.asked);
        let fresh = std::mem::take(&mut self.reads.fresh);
        for id in asked.into_iter().flat_map(|(_, ids)| ids).chain(fresh) {
            out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: self.leader });
        }
    }
}
