//! [`Replica`]: the part that Paxos and Multi-Paxos share. It connects an acceptor and a learner to the log, the store and the peers.
//!
//! Each log write has a *ticket*, an increasing number by which the log reports durability. *Alpha* is the
//! number of slots above its commit index that a proposer may use.
//!
//! With default settings, memory is bounded as follows:
//!
//! - Accepted values above the commit index: 16,384 or 32 MiB. Beyond that, the acceptor drops an `Accept`,
//!   except for the first undecided slot.
//! - Chosen values: 4,096 or 16 MiB once applied; 16,384 or 32 MiB before. Beyond that, they are read back
//!   from the log.
//! - Open proposals: alpha or 16 MiB. Beyond that, batches wait.
//! - Waiting batches: 65,536 at a leader, 1,024 in `paxos`. Beyond that, clients get `-OVERLOADED`.
//! - Waiting rounds of reads: 16,384. Beyond that, the node asks again.
//!
//! After `Input::Links`, a group quiesces one second after its last request. In `paxos`, a replica stops its
//! timer when it knows of no open slot and all connected members have its commit index. In `multi-paxos`, an
//! idle leader marks its heartbeats, and each follower that has the whole log stops its timer and says so. A
//! request, a lost link to the leader, or `Input::Lost` wakes a replica. A replica without a leader stops
//! after one pre-vote if it is not connected to a majority, or if a member follows a leader that it cannot
//! reach.

use super::acceptor::{Acceptance, Acceptor};
use super::catch_up::{CatchUp, Serving};
use super::learner::Learner;
use super::members::{Change, Roles, is_change};
use super::proposer::is_majority;
use crate::raft::Options;
use crate::{FaultKind, Input, LogSpace, Outbox, QUIESCE_AFTER, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, JobId, NodeId, NodeSet, Prng, Slot, Stamp, Term, Ticket};
use quorate_core::crypto::ClusterId;
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::MemberId;
use quorate_core::wire::paxos::{Ballot, Kind, Message, Note};
use quorate_core::wire::{Entry, Record};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// No peer may name a ballot, slot or offset beyond this, so that sums cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// A peer's state, according to its messages.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub id: NodeId,
    /// The number of earlier members that had the peer's position.
    generation: u32,
    /// The peer's commit index. `None` after messages to the peer were lost, because it may have restarted.
    pub commit: Option<Slot>,
    /// The commit index that the peer would still have after a crash.
    pub recorded: Slot,
    pub heard: Instant,
    /// The values or the snapshot that the peer is fetching from this replica.
    pub serving: Option<Box<Serving>>,
}

/// The acceptor and the learner of one member.
#[derive(Clone, Debug)]
pub struct Replica {
    pub(super) options: Options,
    pub(super) me: NodeId,
    /// The number of earlier members that had this replica's position.
    pub(super) generation: u32,
    /// The memory limit that this replica puts into the entries that it proposes; 0 for none.
    pub(super) memory_mib_max: u32,
    /// Up to this slot, the log keeps no entries below a snapshot for peers that might fall behind
    /// (`ProtocolExt::trim_log`).
    pub(super) trimmed: Slot,
    pub(super) cluster: ClusterId,
    pub(super) prng: Prng,
    /// The time of the last call.
    pub(super) now: Instant,

    pub(super) acceptor: Acceptor,
    pub(super) learner: Learner,
    /// Who votes in which slot.
    pub(super) roles: Roles,
    /// The operator's change of members that this replica is trying to have chosen.
    pub(super) change: Option<Box<Change>>,

    /// The ticket of this replica's newest record, and the newest durable ticket of the shard.
    pub(super) written: Ticket,
    pub(super) durable: Ticket,
    /// The commit index in the newest durable `Note::Chosen` or snapshot.
    pub(super) recorded: Slot,
    /// The newest `Note::Chosen`, until it is durable.
    pub(super) recording: Option<(Ticket, Slot)>,
    /// Whether the log's compaction point is below the learner's, and must be raised before any other record
    /// is written.
    pub(super) owes_compaction: bool,
    /// The local acceptor's answers to the local proposer, each with the ticket that it waits for.
    pub(super) loopback: VecDeque<(Ticket, Ballot, Kind)>,

    /// The nodes that have sent a message, members or not.
    pub(super) peers: Vec<Peer>,
    /// The connected nodes. `None` until the driver reports them, which allows quiescence.
    pub(super) linked: Option<NodeSet>,
    pub(super) catch_up: CatchUp,
    pub(super) next_job: JobId,
    pub(super) log_space: LogSpace,
    /// Whether the node is shutting down gracefully.
    pub(super) is_draining: bool,
    /// The replica stays awake until then.
    pub(super) busy_until: Instant,
}

impl Replica {
    pub fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }
    #[cfg(test)]
    pub(crate) fn learner(&self) -> &Learner {
        &self.learner
    }
    /// Every slot up to here is known to be chosen.
    pub fn commit(&self) -> Slot {
        self.learner.commit()
    }
    /// The last slot in which a proposer may work.
    pub(super) fn window_end(&self) -> Slot {
        Slot(self.commit().0 + self.roles.alpha())
    }
    /// This replica's ballot in `round`.
    pub(super) fn ballot(&self, round: u32) -> Ballot {
        let id = match canary::on(Canary::PaxosSharedBallots) {
            true => MemberId::new(1),
            false => MemberId::at(self.me, self.generation),
        };
        Ballot::new(round, id.expect("a replica has a member id"))
    }
    /// A random duration in `min..max`.
    pub(super) fn draw(&mut self, min: Duration, max: Duration) -> Duration {
        min + Duration::from_nanos(self.prng.below((max - min).as_nanos() as u64))
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }
    pub(super) fn peer_mut(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }
    pub(super) fn is_linked(&self, id: NodeId) -> bool {
        id == self.me || self.linked.is_none_or(|linked| linked.contains(id))
    }
    pub(super) fn has_linked_majority(&self) -> bool {
        self.linked.is_none_or(|linked| is_majority(self.voters(), linked.or(NodeSet::from_iter([self.me]))))
    }
    /// Returns this replica and the peers that seem to be up. A driver that reports links detects silent
    /// peers itself.
    pub(super) fn reachable(&self) -> NodeSet {
        let is_up = |peer: &&Peer| match self.linked {
            Some(linked) => linked.contains(peer.id),
            None => self.now.since(peer.heard) <= self.options.election_max * 2,
        };
        self.peers.iter().filter(is_up).map(|peer| peer.id).chain([self.me]).collect()
    }
    /// Keeps the replica from quiescing for a while, because a request has arrived.
    pub(super) fn note_request(&mut self) {
        self.busy_until = self.now.after(QUIESCE_AFTER);
    }
    /// Whether the acceptor and the learner wait for nothing, and the driver allows quiescence.
    pub(super) fn is_at_rest(&self) -> bool {
        self.linked.is_some()
            && self.busy_until <= self.now
            && self.written <= self.durable
            && self.learner.applied() == self.commit()
            && self.change.is_none()
            && self.catch_up.deadline().is_none()
    }
    /// Frees the memory that a quiescent replica does not need.
    pub(super) fn shrink(&mut self) {
        self.acceptor.shrink();
        self.learner.shrink();
        self.loopback.shrink_to_fit();
    }
}

/// Messages.
impl Replica {
    fn message(&self, ballot: Ballot, kind: Kind) -> Message {
        Message { ballot, commit: self.commit(), recorded: self.recorded, generation: self.generation, kind }
    }
    /// Sends a message at once.
    pub(super) fn send(&self, to: NodeId, ballot: Ballot, kind: Kind, out: &mut Outbox) {
        debug_assert_ne!(to, self.me);
        out.send(Target::One(to), self.message(ballot, kind));
    }
    /// Sends a message to each of `nodes` but this replica.
    pub(super) fn broadcast(&self, nodes: NodeSet, ballot: Ballot, kind: &Kind, out: &mut Outbox) {
        nodes.iter().filter(|to| *to != self.me).for_each(|to| self.send(to, ballot, kind.clone(), out));
    }
    /// Sends a message when all records so far are durable.
    pub(super) fn reply(&mut self, to: NodeId, ballot: Ballot, kind: Kind, out: &mut Outbox) {
        let is_early = match kind {
            Kind::Promise { .. } => canary::on(Canary::PaxosPromiseBeforeDurable),
            Kind::Accepted { .. } => canary::on(Canary::PaxosAcceptBeforeDurable),
            _ => false,
        };
        let ticket = if is_early { Ticket::ZERO } else { self.written };
        if to == self.me {
            self.loopback.push_back((ticket, ballot, kind));
        } else if ticket <= self.durable {
            self.send(to, ballot, kind, out);
        } else {
            // The queue of messages that wait for durability needs ascending tickets across all groups of the
            // shard.
            out.send_after(out.last_ticket(), Target::One(to), self.message(ballot, kind));
        }
    }
    /// Returns the local acceptor's next answer whose records are durable.
    pub(super) fn take_loopback(&mut self) -> Option<Message> {
        self.loopback.front().filter(|(ticket, ..)| *ticket <= self.durable)?;
        self.loopback.pop_front().map(|(_, ballot, kind)| self.message(ballot, kind))
    }
    pub(super) fn send_status(&self, to: NodeId, wants_reply: bool, out: &mut Outbox) {
        self.send(to, Ballot::ZERO, Kind::Status { wants_reply }, out);
    }

    /// Validates a message and records its sender's progress. Returns false if the message is to be ignored.
    fn admit(&mut self, from: NodeId, message: &Message, out: &mut Outbox) -> bool {
        if from == self.me || !(1..=NODES_MAX).contains(&usize::from(from.0)) {
            out.fault(from, FaultKind::NotMember);
            return false;
        }
        if !is_sane(message) {
            out.fault(from, FaultKind::Disordered { slot: Slot::ZERO });
            return false;
        }
        let Message { generation, commit, recorded, .. } = *message;
        let known = self.peer(from).map(|peer| peer.generation);
        if generation < self.roles.generation_at(from).max(known.unwrap_or(0)) {
            return false;
        }
        let (commit, heard) = (Some(commit), self.now);
        match self.peer_mut(from).filter(|peer| peer.generation == generation) {
            Some(peer) => (peer.commit, peer.recorded, peer.heard) = (commit, recorded, heard),
            None => {
                self.peers.retain(|peer| peer.id != from);
                self.peers.push(Peer { id: from, generation, commit, recorded, heard, serving: None });
            }
        }
        self.change.iter_mut().for_each(|change| change.heard.extend([from]));
        true
    }

    /// Handles what both cores handle alike, and returns the inputs that a core must see.
    pub(super) fn step(
        &mut self,
        now: Instant,
        input: Input<Message>,
        out: &mut Outbox,
    ) -> Option<Input<Message>> {
        self.begin(now, out);
        match input {
            Input::Receive { from, ref message } if !self.admit(from, message, out) => return None,
            Input::Durable { ticket } => {
                self.durable = ticket;
                if let Some((_, commit)) = self.recording.take_if(|(written, _)| *written <= ticket) {
                    self.recorded = self.recorded.max(commit);
                }
            }
            Input::Applied { slot } => self.learner.note_applied(slot),
            Input::Fetched { job, found } => {
                self.fetched(job, found, out);
                return None;
            }
            Input::Snapshotted { slot, .. } => self.compact(slot, out),
            Input::Installed { slot, stamp, ref meta, .. } => self.installed(slot, stamp, &meta.members, out),
            Input::Rewound { slot, next } => self.catch_up.rewind(slot, next),
            Input::Lost { peer } => self.forget_commit(peer),
            Input::Links { linked } => {
                let returned = linked.without(self.linked.replace(linked).unwrap_or(linked));
                returned.iter().for_each(|peer| self.forget_commit(peer));
            }
            Input::Drain => self.is_draining = true,
            _ => (),
        }
        Some(input)
    }
    pub(super) fn forget_commit(&mut self, id: NodeId) {
        self.peer_mut(id).into_iter().for_each(|peer| peer.commit = None);
    }
    /// Sets the time and writes a pending compaction record. Every `step` and `settle` begins with it.
    pub(super) fn begin(&mut self, now: Instant, out: &mut Outbox) {
        self.now = now;
        if std::mem::take(&mut self.owes_compaction) {
            self.log_compaction(out);
        }
    }
    /// Delivers chosen values to the store and trims the cache. Every `settle` ends with it.
    pub(super) fn deliver(&mut self, out: &mut Outbox) {
        self.learner.deliver(&self.options, &mut self.next_job, out);
        self.learner.evict(&self.options, self.durable);
    }
}

/// The acceptor's and the learner's steps, with their records.
impl Replica {
    fn write(&mut self, note: Note, out: &mut Outbox) -> Ticket {
        self.written = out.append(Record::Paxos { group: out.group(), note });
        self.written
    }
    pub(super) fn log_compaction(&mut self, out: &mut Outbox) {
        let (group, slot) = (out.group(), self.learner.compacted());
        self.written = out.append(Record::Compaction {
            group,
            slot,
            term: Term::ZERO,
            stamp: Stamp::ZERO,
            reset: false,
        });
    }
    /// Makes the commit index durable without waiting for the next accepted value.
    pub(super) fn record_commit(&mut self, out: &mut Outbox) {
        let commit = self.commit();
        self.recording = Some((self.write(Note::Chosen { commit }, out), commit));
    }

    /// Promises `ballot` for all slots, unless a higher one is promised. Returns whether `ballot` is now the
    /// promise.
    pub(super) fn promise_all(&mut self, ballot: Ballot, out: &mut Outbox) -> bool {
        if self.acceptor.promise_all(ballot) {
            self.write(Note::Promised { ballot }, out);
        }
        self.acceptor.promised() == ballot
    }
    /// Promises `ballot` for an undecided slot, unless a higher one is promised. Returns whether `ballot` is
    /// now the promise.
    pub(super) fn promise(&mut self, slot: Slot, ballot: Ballot, out: &mut Outbox) -> bool {
        assert!(self.commit() < slot);
        if self.acceptor.promise(slot, ballot) {
            self.write(Note::PromisedSlot { slot, ballot }, out);
        }
        self.acceptor.promised_at(slot) == ballot
    }
    /// Whether the acceptor has memory for a peer's proposal. The first undecided slot always fits, so the group can always go on.
    pub(super) fn has_space_for(&self, entry: &Entry) -> bool {
        let (entries, bytes) = self.acceptor.size();
        let entries_max = self.options.unapplied_entries_max.max(self.roles.alpha() as usize);
        let has_bytes = entry.body.is_empty() || bytes < self.options.unapplied_bytes_max;
        let is_held = || {
            self.acceptor.accepted(entry.slot).is_some_and(|(_, held)| entry.body.len() <= held.body.len())
        };
        entry.slot <= self.commit().next() || (entries < entries_max && has_bytes) || is_held()
    }
    /// Accepts a proposal that breaks no promise. A value that is known to be chosen stays: every ballot that can still win proposes it.
    pub(super) fn accept(&mut self, ballot: Ballot, entry: Entry, out: &mut Outbox) {
        let (commit, known) = (self.commit(), self.acceptor.accepted(entry.slot).map(|(known, _)| known));
        let overwrites = canary::on(Canary::PaxosSharedBallots) || canary::on(Canary::PaxosBallotReused);
        if commit < entry.slot && (known < Some(ballot) || (overwrites && known == Some(ballot))) {
            let ticket = self.write(Note::Accepted { ballot, commit, entry: entry.clone() }, out);
            self.acceptor.accept(Acceptance { ballot, entry, ticket });
        }
    }
    /// The ballot of the value that the acceptor holds for the first undecided slot.
    pub(super) fn next_accepted(&self) -> Option<Ballot> {
        self.acceptor.accepted(self.commit().next()).map(|(ballot, _)| ballot)
    }
    /// Commits the first undecided slot, whose accepted value is known to be the chosen one.
    pub(super) fn commit_next(&mut self, out: &mut Outbox) {
        let slot = self.commit().next();
        let Acceptance { entry, ticket, .. } = self.acceptor.take(slot).expect("the caller has checked it");
        let epoch = self.roles.current().epoch;
        let is_change = is_change(&entry);
        if is_change {
            self.roles.apply(&entry);
        }
        self.learner.learn(entry, ticket);
        if epoch < self.roles.current().epoch {
            self.change = None;
        }
        // Nodes and peers act on a change of members, so a restart must not forget it.
        if is_change || self.roles.boundary() == Some(slot) {
            self.record_commit(out);
        }
    }

    /// Takes as many consecutive entries as fit into one message, and at least one.
    pub(super) fn page<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> Vec<Entry> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for entry in entries.take(self.options.max_log_entries_per_append) {
            bytes += entry.body.len();
            if !page.is_empty() && self.options.append_bytes_max < bytes {
                break;
            }
            page.push(entry.clone());
        }
        page
    }

    pub fn check(&self) {
        self.acceptor.check(self.commit());
        self.learner.check();
        assert!(self.recorded <= self.commit());
    }
    /// Hashes the state for the model checker, except for times, random numbers and absolute tickets.
    pub(super) fn hash_state(&self, to: &mut impl Hasher) {
        let pending = |ticket: Ticket| ticket.0.saturating_sub(self.durable.0);
        self.acceptor.hash_state(to);
        self.learner.hash_state(to);
        (pending(self.written), self.owes_compaction, self.roles.current().epoch, self.change.is_some())
            .hash(to);
        self.loopback.iter().for_each(|(ticket, ballot, _)| (pending(*ticket), ballot).hash(to));
        // A peer's commit index matters only if it differs from the local one.
        self.others().iter().for_each(|id| self.peer(id).and_then(|peer| peer.commit).hash(to));
        self.catch_up.hash_state(to);
    }
}

/// Whether every number is small enough to add to, and entries are in order.
fn is_sane(message: &Message) -> bool {
    let entries = message.kind.entries();
    let (slot, number) = match message.kind {
        Kind::Prepare { slot } | Kind::PrepareFrom { slot, .. } | Kind::Chosen { slot } => (slot, 0),
        Kind::ReadReply { slot, .. } | Kind::Accepted { last: slot, .. } => (slot, 0),
        Kind::Fetch { from, offset, .. } => (from, offset),
        Kind::Chunk { slot, offset, total, .. } => (slot, offset.max(total)),
        _ => (entries.last().map_or(Slot::ZERO, |entry| entry.slot), 0),
    };
    [message.ballot.0, message.commit.0, slot.0, number].into_iter().all(|number| number < NUMBER_MAX)
        && entries.is_sorted_by(|a, b| a.slot < b.slot)
}
