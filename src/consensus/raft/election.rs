//! Raft's leader election: timeouts, pre-votes, votes, and the leader's quorum check (thesis 3.4, 3.8, 4.2.3,
//! 6.2, 9.6).

use super::progress::Progress;
use super::{Raft, Role};
use crate::leadership::Renewal;
use crate::{Cause, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, Term};
use quorate_core::wire::raft::Message;
use quorate_core::wire::{Entry, EntryKind};
use std::time::Duration;

impl Raft {
    /// Restarts the election timer with a new timeout: "election timeouts are chosen randomly from a fixed
    /// interval" (3.4).
    pub(super) fn arm_election(&mut self, now: Instant) {
        let (min, max) = (self.options.election_min, self.options.election_max);
        let spread = (max - min).as_nanos() as u64;
        self.election_timeout = min + Duration::from_nanos(self.prng.below(spread));
        self.restart_election_timer(now);
    }

    /// Notes a message from the current term's leader.
    pub(super) fn hear_leader(&mut self, now: Instant) {
        self.heard = Some(now);
        self.quiescence.hear_leader();
        self.restart_election_timer(now);
    }

    /// Whether this replica ignores candidates: "If a server receives a RequestVote request within the
    /// minimum election timeout of hearing from a current leader, it does not update its term or grant its
    /// vote" (4.2.3). A leader always ignores them, and steps down only through `check_quorum`. So does a
    /// follower whose promise for a leader's lease still lasts.
    pub(super) fn ignores_candidates(&self, now: Instant) -> bool {
        let lease = self.options.election_min * self.pacing.factor(now);
        let hears =
            self.heard.is_some_and(|heard| now.since(heard) < lease || now < self.pacing.excused_until);
        (self.options.check_quorum && (self.role == Role::Leader || hears)) || self.is_promised(now)
    }

    /// Starts a pre-vote or an election after the election timer has expired.
    pub(super) fn start_election(&mut self, now: Instant, out: &mut Outbox) {
        assert_ne!(self.role, Role::Leader);
        self.back_off(now);
        self.arm_election(now);
        if self.transfer.is_draining() {
            return;
        }
        self.cause = Cause::Silence;
        self.follow(now, None, out);
        if self.abstains() || !self.may_campaign() {
            return;
        }
        let is_alone = self.is_quorum(NodeSet::from_iter([self.me]));
        if self.options.pre_vote && !is_alone && !canary::on(Canary::NoPreVote) {
            self.start_pre_vote(out);
        } else {
            self.campaign(now, false, out);
        }
    }

    /// "A candidate would only increment its term if it first learned from a majority of the cluster that they would be willing
    /// to grant the candidate their votes" (9.6).
    fn start_pre_vote(&mut self, out: &mut Outbox) {
        self.role = Role::PreCandidate;
        self.votes = NodeSet::from_iter([self.me]);
        let message = self.vote_message(self.term.next(), true, false);
        // A pre-vote promises nothing, so it need not wait for the disk.
        out.send(Target::Others, message);
    }

    /// "To begin an election, a follower increments its current term and transitions to candidate state"
    /// (3.4). `transfer` means that the leader has asked for this election, so voters that still hear from it
    /// must not ignore the request.
    pub(super) fn campaign(&mut self, now: Instant, transfer: bool, out: &mut Outbox) {
        assert_ne!(self.role, Role::Leader);
        self.enter_term(now, self.term.next(), Some(self.me), out);
        self.role = Role::Candidate;
        self.elections += 1;
        self.votes = NodeSet::default();
        let message = self.vote_message(self.term, false, transfer);
        // This replica's own vote must be durable before the request is sent (3.8), or it could vote twice in
        // this term.
        out.send_after(out.last_ticket(), Target::Others, message);
    }

    /// Repeats the vote request to a peer whose connection has come up.
    pub(super) fn request_vote(&mut self, peer: NodeId, out: &mut Outbox) {
        let message = self.vote_message(self.term, false, false);
        out.send_after(out.last_ticket(), Target::One(peer), message);
    }

    fn vote_message(&self, term: Term, pre: bool, transfer: bool) -> Message {
        let last = self.log.last_mark();
        Message::Vote { term, last_slot: last.slot, last_term: last.term, pre, transfer }
    }

    /// "If the logs have last entries with different terms, then the log with the later term is more up-to-date. If the logs end
    /// with the same term, then whichever log is longer is more up-to-date" (3.6.1).
    fn is_up_to_date(&self, theirs: (Term, Slot)) -> bool {
        let last = self.log.last_mark();
        match () {
            _ if !self.may_vote() => false,
            _ if self.abstains() && theirs < self.lacked => false,
            _ if canary::on(Canary::VoteWithoutLogCheck) => true,
            _ if canary::on(Canary::UpToDateByLength) => last.slot <= theirs.1,
            _ if canary::on(Canary::UpToDateStrict) => (last.term, last.slot) < theirs,
            _ => (last.term, last.slot) <= theirs,
        }
    }

    pub(super) fn on_pre_vote(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        last: (Term, Slot),
        out: &mut Outbox,
    ) {
        let granted = self.term < term && !self.ignores_candidates(now) && self.is_up_to_date(last);
        // A grant names the requested term. A refusal names this replica's term, so that a lagging candidate
        // learns it.
        let term = if granted { term } else { self.term };
        self.reply(Target::One(from), Message::VoteReply { term, granted, pre: true }, out);
        if granted && self.linked.is_some() {
            self.yield_to_candidate(now);
        }
    }

    pub(super) fn on_vote(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        last: (Term, Slot),
        transfer: bool,
        out: &mut Outbox,
    ) {
        if self.term < term {
            assert!(!transfer && self.ignores_candidates(now), "any other vote raised our term");
            return;
        }
        let is_free = self.vote.is_none() || self.vote == Some(from) || canary::on(Canary::TwoVotes);
        // Another message may have raised the term while a lease still relies on this replica.
        let is_free = is_free && (transfer || !self.is_promised(now));
        let granted = term == self.term && is_free && self.is_up_to_date(last);
        if granted && self.vote.is_none() {
            self.vote = Some(from);
            self.save_vote(out);
            self.arm_election(now);
        }
        let message = Message::VoteReply { term: self.term, granted, pre: false };
        self.reply(Target::One(from), message, out);
    }

    pub(super) fn on_vote_reply(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        granted: bool,
        pre: bool,
        out: &mut Outbox,
    ) {
        // A late reply to an earlier request names another term. Counting it could elect two leaders in one
        // term.
        let asked = match self.role {
            Role::PreCandidate => pre && term == self.term.next(),
            Role::Candidate => !pre && (term == self.term || canary::on(Canary::VoteReplyAnyTerm)),
            Role::Follower | Role::Leader => false,
        };
        if !asked || !granted {
            return;
        }
        self.votes.insert(from);
        if !self.is_quorum(self.votes) {
            return;
        }
        if pre {
            self.arm_election(now);
            self.campaign(now, false, out);
        } else {
            self.lead(now, out);
        }
    }

    /// A candidate's own vote counts when it is durable, like any other.
    pub(super) fn count_own_vote(&mut self, now: Instant, out: &mut Outbox) {
        let counts = self.role == Role::Candidate && self.writes.is_vote_durable();
        if counts && self.votes.insert(self.me) && self.is_quorum(self.votes) {
            self.lead(now, out);
        }
    }

    /// "Once a candidate wins an election, it becomes leader" (3.4).
    fn lead(&mut self, now: Instant, out: &mut Outbox) {
        assert_eq!(self.role, Role::Candidate);
        assert!(self.is_quorum(self.votes) && self.vote == Some(self.me));
        self.role = Role::Leader;
        self.leader = Some(self.me);
        self.staging = None;
        self.quiescence.hear_leader();
        let last = self.log.last_mark();
        self.add_followers(Progress::new);
        self.begin_witnessing();
        self.transfer.begin_term(self.is_witness());
        self.reads.start_term();
        // Only an entry of the leader's own term commits by counting replicas (3.6.2), and only then does the
        // leader know the commit index (6.4).
        let slot = last.slot.next();
        let entry =
            Entry { term: self.term, slot, stamp: last.stamp, kind: EntryKind::Empty, ..Entry::default() };
        self.append(entry, out);
        self.verified = slot;
        self.heartbeat_at = now.after(self.options.heartbeat);
        self.beat = true;
    }

    /// "A leader steps down if an election timeout elapses without a successful round of heartbeats to a majority" (6.2).
    pub(super) fn check_quorum(&mut self, now: Instant, out: &mut Outbox) {
        assert_eq!(self.role, Role::Leader);
        if now < self.pacing.excused_until {
            return;
        }
        let timeout = self.quorum_timeout(now);
        let is_heard = |p: &Progress| now.since(p.heard) <= timeout || self.quiescence.has_quiesced(p.id);
        if self.options.check_quorum && !self.has_quorum(is_heard) && !canary::on(Canary::NoCheckQuorum) {
            self.cause = Cause::Doubt;
            self.follow(now, None, out);
        }
    }

    /// Whether the leader drops a message of a later term instead of stepping down. It does so if the sender
    /// is not a leader, and a quorum may still follow this replica. The term is remembered in `renewal`, and
    /// `renew` enters it later.
    pub(super) fn postpones_term(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        message: &Message,
    ) -> bool {
        use Message::{AppendReply, ChunkReply, HeartbeatReply, ReadIndex, Signal, VoteReply};
        let is_from_follower = matches!(
            message,
            AppendReply { .. }
                | HeartbeatReply { .. }
                | ChunkReply { .. }
                | ReadIndex { .. }
                | Signal { .. }
                | VoteReply { granted: false, .. }
        );
        let is_guarded = self.options.pre_vote && self.options.check_quorum;
        if self.role != Role::Leader || !is_from_follower || !is_guarded || self.transfer.is_wanted() {
            return false;
        }
        let (seen, mut renewal) = self.renewal.unwrap_or((term, Renewal::new(now)));
        renewal.ahead.insert(from);
        let may_confirm = |p: &Progress| {
            let heard = if self.quiescence.has_quiesced(p.id) { now } else { p.heard };
            renewal.may_confirm(p.id, heard, now, &self.options)
        };
        if !self.has_quorum(may_confirm) {
            return false;
        }
        self.renewal = Some((seen.max(term), renewal));
        self.note_request(now);
        true
    }

    /// Enters the term that `postpones_term` has put off. If a quorum has kept answering, this replica at
    /// once campaigns for the term after it. Its followers vote for their own leader without waiting for a
    /// timeout.
    pub(super) fn renew(&mut self, now: Instant, out: &mut Outbox) {
        let Some((term, renewal)) = self.renewal.filter(|(_, renewal)| renewal.is_due(now, &self.options))
        else {
            return;
        };
        let is_confirmed = self.has_quorum(|p| renewal.has_confirmed(p.id, p.heard, &self.options));
        let (is_kept, is_pinned) = (is_confirmed && !self.transfer.is_wanted(), self.is_pinned());
        self.cause = Cause::LaterTerm;
        self.enter_term(now, term, None, out);
        if is_kept && self.may_campaign() && !self.abstains() {
            self.campaign(now, false, out);
            if is_pinned {
                self.placement.pin(self.term);
            }
        }
    }

    /// Sends a message that reports this replica's term or vote. It leaves at once if they are durable, and
    /// otherwise after all pending writes.
    pub(super) fn reply(&mut self, to: Target, message: Message, out: &mut Outbox) {
        if self.writes.is_vote_durable() || canary::on(Canary::VoteBeforeDurable) {
            out.send(to, message);
        } else {
            out.send_after(out.last_ticket(), to, message);
        }
    }
}
