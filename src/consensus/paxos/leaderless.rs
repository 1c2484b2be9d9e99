//! [`Paxos`]: single-decree Paxos for each slot, without a leader.
//!
//! A replica proposes its own batches, each in the lowest slot that nobody is known to use. If two replicas
//! pick the same slot, the higher ballot wins it and the other replica moves on to a new one. A slot that
//! stays undecided blocks the log, so every replica that knows of it runs both phases for it after a random
//! back-off, and proposes a no-op if the slot is free.
//!
//! Each lost slot raises a replica's first round, so low ids do not starve. The batches of one *origin* (the
//! front end that submitted them) take effect only in order. If a batch loses its slot in phase 2, the
//! replica proposes all later ones again too.
//!
//! A replica works only within a window above its commit index. The window starts at alpha (the pipeline
//! limit of "Paxos Made Simple", 3), shrinks to a quarter with each attempt, and grows by one with each
//! decision, so retries do not swamp a slow disk or link.
//!
//! A read asks a majority for the highest slot in which each has accepted a value, and waits until that slot
//! is committed locally. A replica that cannot reach a majority refuses writes and reads.

use super::proposer::{Proposer, is_majority};
use super::reads::Reads;
use super::replica::{Peer, Replica};
use super::{Replay, Setup, entry_of};
use crate::raft::Mark;
use crate::{Input, LogSpace, Outbox, Protocol, ReconfigError, RecoveryError, RefusalKind, Refused};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot, SortedMap, Stamp};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::paxos::{Ballot, Kind, Message};
use quorate_core::wire::{Batch, Entry};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The most batches that wait to be chosen. A node has at most 256 batches of its clients outstanding.
const QUEUE_MAX: usize = 1024;
/// The back-off doubles at most this many times.
const DOUBLINGS_MAX: u32 = 3;
/// A read that is not answered within this many times `election_max` is refused. The node has stopped waiting
/// for it by then.
const READ_LASTS: u32 = 16;

/// A batch of this replica that is not chosen yet.
#[derive(Clone, Debug)]
struct Pending {
    batch: Batch,
    clock: Stamp,
    /// The slot in which the batch was proposed last.
    slot: Option<Slot>,
}

/// One replica of a group that runs Paxos without a leader.
#[derive(Clone, Debug)]
pub struct Paxos {
    pub(super) replica: Replica,
    /// The pending batches, in the order in which they must take effect. Those with a slot come first, in
    /// ascending slot order.
    queue: VecDeque<Pending>,
    /// One proposer for each slot that this replica is trying to decide.
    proposers: SortedMap<Slot, Proposer>,
    /// The slots above the commit index that are known to be chosen, each with a ballot that chose it.
    chosen: SortedMap<Slot, Ballot>,
    /// The highest slot that is known to be in use.
    horizon: Slot,
    /// The highest ballot for which a proposal was rejected since the log last had no open slot.
    rival: Ballot,
    /// How many slots in a row went to others. It raises the first ballot, so a replica with a low id gets its turn.
    losses: u32,
    /// When the first undecided slot began to block the log, and when this replica will try to decide it. It
    /// is set while there is such a slot.
    back_off: Option<(Instant, Instant)>,
    /// How often the back-off has been doubled.
    doublings: u32,
    /// How far above the commit index this replica begins phase 1, at most alpha. A back-off shrinks it,
    /// because more proposals would only lengthen the queue of a slow disk or link. Each decision widens it.
    window: u64,
    /// After a back-off, the range of slots that this replica has yet to try.
    recovery: Option<(Slot, Slot)>,
    /// The membership's epoch and the commit index at the last `settle`.
    settled: (u64, Slot),
    reads: Reads,
    /// When to exchange commit indexes. `None` while quiescent.
    status_at: Option<Instant>,
}

impl Paxos {
    /// A replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> Paxos {
        let replay = Replay::new(&setup.options);
        Paxos::recover(setup, now, Mark::ZERO, replay).expect("an empty log has no holes")
    }
    /// Recovers a replica from its snapshot and its log.
    pub fn recover(
        setup: Setup,
        now: Instant,
        snapshot: Mark,
        replay: Replay,
    ) -> Result<Paxos, RecoveryError> {
        let mut replica = Replica::recover(setup, now, snapshot, replay)?;
        Ok(Paxos {
            queue: VecDeque::new(),
            proposers: SortedMap::new(),
            chosen: SortedMap::new(),
            horizon: replica.acceptor.last_used().max(replica.commit()),
            rival: Ballot::ZERO,
            losses: 0,
            back_off: None,
            doublings: 0,
            window: replica.roles.alpha(),
            recovery: None,
            settled: (replica.roles.current().epoch, replica.commit()),
            reads: Reads::new(replica.prng.next_u64() >> 1),
            status_at: Some(now),
            replica,
        })
    }
    pub fn replica(&self) -> &Replica {
        &self.replica
    }
    /// Returns the proposers of the slots that this replica is trying to decide.
    pub(crate) fn proposers(&self) -> impl Iterator<Item = &Proposer> {
        self.proposers.values()
    }
    pub(super) fn has_stopped(&self) -> bool {
        self.status_at.is_none()
    }
    /// Hashes the state for the model checker, except for times, random numbers and absolute log tickets.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.replica.hash_state(to);
        (&self.chosen, self.horizon, self.rival, self.losses, self.queue.len(), self.proposers.len())
            .hash(to);
        self.queue.iter().for_each(|it| (it.batch.origin, it.batch.sequence, it.slot).hash(to));
        (self.window, self.recovery).hash(to);
        self.proposers.values().for_each(|proposer| proposer.hash_state(to));
        self.reads.hash_state(to);
    }
    /// Returns why this replica cannot propose a change of members: it is not a voter.
    pub(super) fn refusal_of_change(&self) -> Option<ReconfigError> {
        let replica = &self.replica;
        let is_voter = replica.is_member() && replica.voters().contains(replica.me);
        (!is_voter).then_some(ReconfigError::NoMember { epoch: replica.roles.current().epoch })
    }
}

impl Protocol for Paxos {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        match self.replica.step(now, input, out) {
            Some(Input::Receive { from, message }) => self.receive(from, message, out),
            Some(Input::Propose { batch, clock }) => self.submit(batch, clock, out),
            Some(Input::Request { batch, .. }) if batch.origin.node == OPERATOR => {
                if let Ok(next) = self.replica.validate_reconfig(&batch, self.refusal_of_change()) {
                    self.replica.begin_change(batch, next);
                    let ask = Kind::Status { wants_reply: true };
                    self.replica.broadcast(self.replica.members(), Ballot::ZERO, &ask, out);
                }
            }
            Some(Input::Read { id }) => {
                self.replica.note_request();
                match self.refusal(self.replica.options.reads_max <= self.reads.len()) {
                    Some(why) => out.refuse(Refused::Reads { id }, why),
                    None => self.reads.push(now, None, id),
                }
            }
            Some(Input::Wake) => self.replica.note_request(),
            Some(Input::Installed { .. }) => self.reads.refuse_all(out),
            _ => (),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.replica.begin(now, out);
        while let Some(message) = self.replica.take_loopback() {
            self.receive(self.replica.me, message, out);
        }
        self.advance(out);
        self.change_members();
        self.run_back_off();
        self.decide_open_slots(out);
        self.begin_phase_2(out);
        self.open_slots(out);
        self.serve_reads(out);
        self.replica.request_missing(false, out);
        self.replica.deliver(out);
        self.exchange_status(out);
    }

    fn deadline(&self) -> Option<Instant> {
        let back_off = self.back_off.map(|(_, at)| at);
        [self.status_at, back_off, self.replica.catch_up.deadline()].into_iter().flatten().min()
    }

    fn check(&self) {
        self.replica.check();
        assert!(self.queue.len() <= QUEUE_MAX + 1);
        assert!(self.proposers.last_key_value().is_none_or(|(slot, _)| *slot <= self.replica.window_end()));
        assert!(self.queue.iter().map(|pending| pending.slot.unwrap_or(Slot(u64::MAX))).is_sorted());
    }
}

/// The acceptor and the learner.
impl Paxos {
    fn receive(&mut self, from: NodeId, message: Message, out: &mut Outbox) {
        let Message { ballot, commit, generation, kind, .. } = message;
        self.horizon = self.horizon.max(commit);
        let counts = self.replica.counts(from, generation);
        match kind {
            Kind::Prepare { slot } => self.on_prepare(from, ballot, slot, out),
            Kind::Accept { entries } => {
                entries.into_iter().for_each(|it| self.on_accept(from, ballot, it, out))
            }
            Kind::Promise { slot, accepted, entries, .. } if counts => {
                if let Some(proposer) = self.proposers.get_mut(&slot).filter(|it| it.ballot() == ballot) {
                    proposer.report(accepted, entries);
                    proposer.on_promise(from);
                }
            }
            Kind::Accepted { first, .. } if counts => self.on_accepted(from, ballot, first, out),
            Kind::Reject { slot } => self.on_rival(slot, ballot),
            Kind::Chosen { slot } => self.on_chosen(slot, ballot),
            Kind::Read { round } => {
                let slot = self.replica.acceptor.last_accepted().max(self.replica.commit());
                self.replica.send(from, Ballot::ZERO, Kind::ReadReply { round, slot }, out);
            }
            Kind::ReadReply { round, slot } if counts => self.on_read_reply(from, round, slot),
            kind => self.replica.receive_shared(from, kind, out),
        }
    }

    /// Whether the acceptor takes part in `slot` under `ballot`. If not, it tells the proposer why.
    fn admits(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Outbox) -> bool {
        self.horizon = self.horizon.max(slot);
        let (replica, promised) = (&self.replica, self.replica.acceptor.promised_at(slot));
        if slot <= replica.commit() {
            replica.send_status(from, false, out);
        } else if ballot < promised {
            replica.send(from, promised, Kind::Reject { slot }, out);
        } else {
            // A replica that is far behind would collect promises without limit.
            let lead_max = replica.roles.alpha() + replica.options.unapplied_entries_max as u64;
            return slot.0 <= replica.commit().0 + lead_max;
        }
        false
    }

    fn on_prepare(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Outbox) {
        if !self.admits(from, ballot, slot, out) {
            return;
        }
        // Another proposer is working on the slot that blocks the log, so this replica restarts its back-off.
        if slot == self.replica.commit().next() && self.replica.acceptor.promised_at(slot) < ballot {
            self.back_off = None;
        }
        self.promise(from, ballot, slot, out);
        self.on_rival(slot, ballot);
    }

    fn promise(&mut self, to: NodeId, ballot: Ballot, slot: Slot, out: &mut Outbox) {
        assert!(self.replica.promise(slot, ballot, out));
        let report =
            self.replica.acceptor.accepted(slot).map(|(ballot, entry)| (ballot, vec![entry.clone()]));
        let (accepted, entries) = report.unwrap_or_default();
        self.replica.reply(to, ballot, Kind::Promise { slot, accepted, entries, has_more: false }, out);
    }

    fn on_accept(&mut self, from: NodeId, ballot: Ballot, entry: Entry, out: &mut Outbox) {
        let slot = entry.slot;
        if self.admits(from, ballot, slot, out) && self.replica.has_space_for(&entry) {
            self.replica.accept(ballot, entry, out);
            self.replica.reply(from, ballot, Kind::Accepted { first: slot, last: slot }, out);
            self.on_rival(slot, ballot);
        }
    }

    fn on_chosen(&mut self, slot: Slot, ballot: Ballot) {
        self.horizon = self.horizon.max(slot);
        // Ignore the notice if the acceptor lacks the value. It would only keep this replica from finding the
        // value.
        if self.replica.acceptor.accepted(slot).is_some_and(|(accepted, _)| ballot <= accepted) {
            self.chosen.insert(slot, ballot);
            self.proposers.remove(&slot);
        }
    }

    /// Commits the slots that are known to be chosen, and forgets what the commit index has passed.
    fn advance(&mut self, out: &mut Outbox) {
        // Every proposal from the choosing ballot on has the chosen value (2.2, P2b).
        while let Some(accepted) = self.replica.next_accepted() {
            let chosen = self.chosen.get(&self.replica.commit().next()).copied();
            if accepted < chosen.unwrap_or(Ballot::CHOSEN) {
                break;
            }
            self.replica.commit_next(out);
        }
        let (epoch, commit) = (self.replica.roles.current().epoch, self.replica.commit());
        let (old_epoch, old_commit) = std::mem::replace(&mut self.settled, (epoch, commit));
        if old_commit == commit {
            return;
        }
        self.chosen.retain(|slot, _| commit < *slot);
        self.proposers.retain(|slot, _| commit < *slot);
        self.close_batches();
        self.window = (self.window + (commit.0 - old_commit.0)).min(self.replica.roles.alpha());
        if let Some((since, _)) = self.back_off.take()
            && self.replica.now.since(since) * 4 < self.replica.options.election_min * (1 << self.doublings)
        {
            self.doublings = self.doublings.saturating_sub(1);
        }
        // The answers of the old voters say nothing of the slots of the new ones.
        let boundary = self.replica.roles.boundary();
        if old_epoch != epoch || boundary.is_some_and(|last| old_commit < last && last <= commit) {
            self.reads.refuse_all(out);
        }
    }
}

/// The proposers.
impl Paxos {
    /// Whether a majority of the voters seems to be up.
    pub(super) fn is_connected(&self) -> bool {
        match self.replica.linked {
            Some(_) => self.replica.has_linked_majority(),
            None => is_majority(self.replica.voters(), self.replica.reachable()),
        }
    }
    /// Returns why a request must be refused, if it must. `is_full` says whether the request's queue is full.
    fn refusal(&self, is_full: bool) -> Option<RefusalKind> {
        if !self.replica.is_member() || !self.is_connected() {
            return Some(RefusalKind::NotLeader { leader: None });
        }
        is_full.then_some(RefusalKind::Overloaded)
    }

    fn submit(&mut self, batch: Batch, clock: Stamp, out: &mut Outbox) {
        self.replica.note_request();
        let refusal = self.refusal(QUEUE_MAX <= self.queue.len());
        // A change of members must pass `validate_reconfig`.
        if let Some(why) = refusal.or((batch.origin.node == OPERATOR).then_some(RefusalKind::Void)) {
            return out.refuse(Refused::Batch(batch), why);
        }
        // The origin has abandoned the batches below `min_pending`, and after a repeated batch it repeats all
        // later ones.
        let kept = batch.min_pending..batch.sequence;
        self.queue.retain(|it| it.batch.origin != batch.origin || kept.contains(&it.batch.sequence));
        self.queue.push_back(Pending { batch, clock, slot: None });
    }

    /// Drops the batches that were chosen. Those after a batch that lost its slot have no effect, so they are proposed again too.
    fn close_batches(&mut self) {
        while let Some(Pending { batch, slot: Some(slot), .. }) = self.queue.front()
            && *slot <= self.replica.commit()
        {
            let is_own = |it: &Entry| {
                (it.origin, it.sequence, it.min_pending) == (batch.origin, batch.sequence, batch.min_pending)
            };
            if self.replica.learner.get(*slot).is_some_and(is_own) {
                self.queue.pop_front();
            } else {
                self.queue.iter_mut().for_each(|pending| pending.slot = None);
            }
        }
    }

    /// Begins phase 1 in a new slot for each waiting batch that no running phase 1 will serve.
    fn open_slots(&mut self, out: &mut Outbox) {
        let preparing = self.proposers.values().filter(|proposer| proposer.size().0 == 0).count();
        let waiting = self.queue.iter().rev().take_while(|pending| pending.slot.is_none()).count();
        for _ in preparing..waiting {
            if self.window_end() <= self.horizon || !self.may_propose() {
                break;
            }
            self.horizon = self.horizon.next();
            self.prepare(self.horizon, self.losses, out);
        }
        if self.replica.commit() < self.horizon && self.back_off.is_none() && self.may_propose() {
            let (now, options) = (self.replica.now, &self.replica.options);
            let wait = self.replica.draw(options.election_min, options.election_max) * (1 << self.doublings);
            self.back_off = Some((now, now.after(wait)));
        }
    }
    fn window_end(&self) -> Slot {
        Slot(self.replica.commit().0 + self.window)
    }
    fn may_propose(&self) -> bool {
        self.replica.is_member()
            && self.replica.has_linked_majority()
            && self.replica.log_space != LogSpace::None
    }

    /// Begins phase 1 for `slot`, in a round above `round` and above this replica's own promise.
    fn prepare(&mut self, slot: Slot, round: u32, out: &mut Outbox) {
        let promised = self.replica.acceptor.promised_at(slot);
        let mut ballot = self.replica.ballot(round.max(promised.round()) + 1);
        if canary::on(Canary::PaxosBallotReused) && promised == self.replica.ballot(promised.round()) {
            ballot = promised;
        }
        let voters = self.replica.voters_at(slot);
        self.proposers.insert(slot, Proposer::new(ballot, voters, slot));
        self.replica.broadcast(voters, ballot, &Kind::Prepare { slot }, out);
        self.promise(self.replica.me, ballot, slot, out);
    }

    /// Proposes a value in each slot whose phase 1 has ended: the reported one, else the next batch, else a no-op.
    fn begin_phase_2(&mut self, out: &mut Outbox) {
        let (limit, replica) = (self.replica.memory_mib_max, &mut self.replica);
        let mut next = self.queue.partition_point(|pending| pending.slot.is_some());
        for (&slot, proposer) in &mut self.proposers {
            if proposer.size().0 != 0 || !proposer.is_prepared(replica.me) {
                continue;
            }
            // The other acceptors hold about as many bytes as the local one, and would drop a proposal beyond
            // their limit.
            if replica.commit().next() < slot
                && replica.options.unapplied_bytes_max / 2 < replica.acceptor.size().1
            {
                break;
            }
            let ballot = proposer.ballot();
            let is_in_order = next == 0 || self.queue[next - 1].slot < Some(slot);
            let entry = proposer.propose(|| match self.queue.get_mut(next).filter(|_| is_in_order) {
                Some(pending) => {
                    (pending.slot, next, self.losses) = (Some(slot), next + 1, 0);
                    entry_of(pending.batch.clone(), pending.clock, slot, ballot, limit)
                }
                None => entry_of(Batch::default(), Stamp::ZERO, slot, ballot, limit),
            });
            replica.broadcast(replica.members(), ballot, &Kind::Accept { entries: vec![entry.clone()] }, out);
            assert_eq!(replica.acceptor.promised_at(slot), ballot, "a higher ballot ends phase 1");
            replica.accept(ballot, entry, out);
            replica.reply(replica.me, ballot, Kind::Accepted { first: slot, last: slot }, out);
        }
    }

    fn on_accepted(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Outbox) {
        let Some(proposer) = self.proposers.get_mut(&slot) else { return };
        proposer.on_accepted(from, ballot, slot, slot);
        if proposer.take_chosen().is_some() {
            let ballot = proposer.ballot();
            self.proposers.remove(&slot);
            self.replica.broadcast(self.replica.members(), ballot, &Kind::Chosen { slot }, out);
            self.on_chosen(slot, ballot);
        }
    }

    /// Handles the news that another proposer uses `ballot` in `slot`. A local proposer with a lower ballot
    /// gives up the slot if it is in phase 1. In phase 2 it may still succeed.
    fn on_rival(&mut self, slot: Slot, ballot: Ballot) {
        let Some(proposer) = self.proposers.get(&slot).filter(|it| it.ballot() < ballot) else { return };
        (self.rival, self.recovery) = (self.rival.max(ballot), None);
        if proposer.size().0 == 0 {
            self.proposers.remove(&slot);
            self.losses = (self.losses + 1).min(QUEUE_MAX as u32);
        }
    }

    /// Sends a proposer's current request again.
    fn repeat(&self, slot: Slot, proposer: &Proposer, out: &mut Outbox) {
        let (nodes, kind) = match proposer.proposal(slot) {
            Some(entry) => (self.replica.members(), Kind::Accept { entries: vec![entry.clone()] }),
            None => (proposer.voters(), Kind::Prepare { slot }),
        };
        self.replica.broadcast(nodes, proposer.ballot(), &kind, out);
    }

    /// When the back-off ends, begins to decide every open slot.
    fn run_back_off(&mut self) {
        let (now, commit) = (self.replica.now, self.replica.commit());
        self.horizon = self.horizon.max(commit).max(self.replica.roles.boundary().unwrap_or_default());
        if commit == self.horizon {
            (self.rival, self.back_off) = (Ballot::ZERO, None);
        }
        // A replica that is behind fetches the values instead.
        if self.back_off.take_if(|(_, at)| *at <= now).is_some() && !self.replica.can_catch_up() {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
            self.window = self.window.div_ceil(4);
            self.recovery = Some((commit.next(), self.horizon));
        }
    }
    /// Tries the slots of `recovery` that the window has reached.
    fn decide_open_slots(&mut self, out: &mut Outbox) {
        let Some((first, last)) = self.recovery.take().filter(|_| self.may_propose()) else { return };
        let end = last.min(self.window_end());
        for slot in (first.max(self.replica.commit().next()).0..=end.0).map(Slot) {
            match self.proposers.get(&slot) {
                Some(proposer) if self.rival <= proposer.ballot() => self.repeat(slot, proposer, out),
                _ if self.chosen.contains_key(&slot) => (),
                _ => self.prepare(slot, self.rival.round(), out),
            }
        }
        self.recovery = (end < last).then_some((end.next(), last));
    }

    /// Queues the entries of a change of members.
    fn change_members(&mut self) {
        let replica = &mut self.replica;
        let epoch = replica.roles.current().epoch;
        self.queue.retain(|it| it.batch.origin.node != OPERATOR || epoch < it.batch.origin.boot);
        if !replica.is_member() {
            self.queue.clear();
        }
        // The reachable new voter with the lowest id ends the change, so that the replicas do not compete for it.
        let is_in_charge = replica.roles.boundary().is_some()
            && replica.is_member()
            && replica.roles.current().incoming.and(replica.reachable()).iter().next() == Some(replica.me);
        let batch = replica.take_change().or_else(|| is_in_charge.then(|| replica.take_final_change())?);
        self.queue.extend(batch.map(|batch| Pending { batch, clock: Stamp::ZERO, slot: None }));
        // That voter also fills the old voters' remaining slots with no-ops, without a back-off.
        if let Some(last) = replica.roles.boundary().filter(|last| is_in_charge && self.horizon < *last) {
            self.recovery = Some((self.horizon.max(replica.commit()).next(), last));
        }
    }
}

/// Reads and the exchange of commit indexes.
impl Paxos {
    fn on_read_reply(&mut self, from: NodeId, round: u64, slot: Slot) {
        let voters = self.replica.voters();
        // The value may have been accepted by a minority whose proposer is gone. Then this replica must decide the slot.
        self.horizon = self.horizon.max(slot);
        self.reads.answer(from, round, slot, |answered| is_majority(voters, answered));
    }

    /// Starts a round of reads, and answers those that are ready. A majority has accepted each acknowledged
    /// write, so the highest slot that any majority reports covers them all.
    fn serve_reads(&mut self, out: &mut Outbox) {
        let (voters, commit) = (self.replica.voters(), self.replica.commit());
        if self.reads.begin_round(usize::MAX) {
            let round = self.reads.round();
            self.replica.broadcast(voters, Ballot::ZERO, &Kind::Read { round }, out);
            self.on_read_reply(self.replica.me, round, self.replica.acceptor.last_accepted().max(commit));
        }
        let is_confirmed =
            |answered| is_majority(voters, answered) || canary::on(Canary::PaxosReadWithoutQuorum);
        while let Some(read) = self.reads.take_if(|read| is_confirmed(read.answered) && read.index <= commit)
        {
            out.read_at(read.id, read.index);
        }
    }

    /// Sends the commit index to the members that may have missed a decision. Without `Input::Links` it sends
    /// it to all members, as a keepalive.
    fn exchange_status(&mut self, out: &mut Outbox) {
        let replica = &self.replica;
        let (now, commit, boundary) = (replica.now, replica.commit(), replica.roles.boundary());
        let is_in_sync = |id: NodeId| {
            replica.peer(id).is_some_and(|it| it.commit == Some(commit) && boundary <= Some(it.recorded))
        };
        let is_unsure = |id: &NodeId| replica.is_linked(*id) && !is_in_sync(*id);
        if self.status_at.take_if(|at| *at <= now).is_some() {
            for id in replica.others().iter().filter(|id| replica.linked.is_none() || is_unsure(id)) {
                // A peer that gets `Input::Links` may be quiescent, and then sends only answers.
                let is_silent = |it: &Peer| replica.options.election_min < now.since(it.heard);
                let needs_keepalive = replica.linked.is_none() && replica.peer(id).is_some_and(is_silent);
                replica.send_status(id, !is_in_sync(id) || needs_keepalive, out);
            }
            let lasts = replica.options.election_max * READ_LASTS;
            if let Some(until) = now.0.checked_sub(lasts.as_nanos() as u64) {
                self.reads.refuse(Instant(until), out);
            }
        }
        let has_left = !replica.is_member()
            && !replica.roles.is_ahead_of_log()
            && !replica.members().contains(replica.me);
        let is_idle = replica.is_at_rest()
            && self.back_off.is_none()
            && self.reads.is_empty()
            && (has_left || !replica.others().iter().any(|id| is_unsure(&id)));
        if is_idle {
            self.status_at = None;
            self.replica.shrink();
            self.queue.shrink_to_fit();
            self.reads.shrink();
            if self.proposers.is_empty() && self.chosen.is_empty() {
                (self.proposers, self.chosen) = Default::default();
            }
        } else {
            self.status_at.get_or_insert(now.after(replica.options.election_min));
        }
    }
}
