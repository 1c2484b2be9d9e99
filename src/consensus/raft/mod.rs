//! Raft, following Diego Ongaro's thesis "Consensus: Bridging Theory and Practice", whose sections are cited
//! at the code that implements them.
//!
//! [`Raft`] is one replica of one group. It takes inputs and fills an outbox. It never blocks, fails or reads
//! a clock.
//!
//! A *slot* is a log index. A *turn* is one batch of inputs, which `settle` ends. The *store* is the state
//! machine, which applies committed entries asynchronously. The *host* is the node that drives this core. A
//! *ticket* numbers a log record, so that a message can wait until the record is durable. A *round* is one
//! exchange of heartbeats that confirms the leadership for reads. A *canary* is a deliberate bug that tests
//! switch on.
//!
//! # Modules
//! - `log_cache`, `writes`: the log in memory, and how far it is durable.
//! - `election`, `transfer`: leader election and leadership transfer (3.4, 4.2.3, 6.2, 9.6, 3.10).
//! - `append`: how a follower handles the leader's entries (3.5).
//! - `replication`, `progress`: how a leader sends entries to followers (3.5, 10.2.1).
//! - `commit`: advances the commit index (3.6.2).
//! - `snapshot`: snapshots for followers that need compacted entries (5).
//! - `configuration`, `membership`: the voters, and how they change (4). `witness`: a voter without a state
//!   machine.
//! - `read`: reads without log entries (6.4). `lease`: reads without a round of heartbeats (6.4.1).
//! - `loss`: a follower whose log lacks entries that it acknowledged.
//! - `quiescence`: an idle group stops its timers. `pacing`: election timeouts when a node hosts many groups.
//! - `placement`: leadership returns to the preferred member.
//! - `recover`: restarts from the log (3.8).
//! - `registered`: the entry in the protocol registry.
//! - `state_hash`: the state that the model checker compares.
//!
//! # What waits for durability
//! Vote requests, vote replies and acknowledgements of entries are sent only after the write that they
//! report. A leader counts its own copy of an entry only when it is durable. `Append` is sent at once, in
//! parallel with the leader's own write (10.2.1).

mod append;
mod commit;
mod configuration;
mod deferral;
mod election;
mod lease;
pub(crate) mod log_cache;
mod loss;
mod membership;
pub(crate) mod options;
mod pacing;
mod placement;
mod progress;
mod quiescence;
mod read;
pub mod recover;
mod registered;
mod replication;
mod shipping;
mod snapshot;
mod state_hash;
pub(crate) mod status;
mod transfer;
mod witness;
mod writes;

#[cfg(test)]
mod tests;

pub use log_cache::Mark;
pub use options::Options;
pub use recover::{Base, Replay, Setup};
pub use status::Status;

use crate::leadership::{Pacing, Placement, Renewal};
use crate::{Cause, FaultKind, Fetched, Input, Outbox, Protocol, RefusalKind, Refused};
use append::Acknowledgement;
use commit::CatchUp;
use configuration::Configurations;
use log_cache::LogCache;
use progress::Progress;
use quiescence::Quiescence;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, JobId, NodeId, NodeSet, Prng, Slot, Stamp, Term};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::raft::Message;
use quorate_core::wire::{Batch, Entry, EntryKind, Record};
use read::Reads;
use shipping::Staging;
use std::time::Duration;
use transfer::Transfer;
use witness::{Holdings, Witnessing};
use writes::Writes;

/// A replica's current role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Accepts entries from a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election (pre-vote, 9.6). Its term is unchanged.
    PreCandidate,
    /// Campaigns in its term.
    Candidate,
    /// Leads its term.
    Leader,
}

/// The limit on any term, slot or offset in a peer's message, so that additions cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// One replica of one group.
#[derive(Clone)]
pub struct Raft {
    options: Options,
    me: NodeId,
    /// Distinguishes this member from earlier members that had the same position (`me`).
    generation: u32,
    /// The store's memory limit, which this replica writes into its entries while it leads
    /// (`Entry::memory_mib_max`).
    memory_mib_max: u32,
    /// From the next snapshot on, the log keeps no entries up to this slot for lagging followers
    /// (`ProtocolExt::trim_log`).
    trimmed: Slot,
    /// The next snapshot logs the compaction point even if it has not moved. After a start, the log on disk
    /// may still hold entries below it.
    owes_compaction: bool,
    cluster: ClusterId,
    configurations: Configurations,
    prng: Prng,
    /// The time of the last call.
    now: Instant,

    /// Only increases. It is persistent, like `vote`: the step that changes either also writes a record.
    term: Term,
    /// The candidate that this replica voted for in `term`.
    vote: Option<NodeId>,
    role: Role,
    /// The leader of `term`. Invariant: it is this replica exactly while `role` is `Leader`.
    leader: Option<NodeId>,
    /// The voters that have granted the current vote or pre-vote.
    votes: NodeSet,
    /// How many elections this replica has campaigned in since its start.
    elections: u64,
    /// Why the leader was last lost, or an election held. It only informs operators.
    cause: Cause,

    log: LogCache,
    writes: Writes,
    /// Only increases. Invariant: at most `log.last()`.
    commit: Slot,
    /// The last slot handed to the store. It lags `commit` only while the entries in between must be read
    /// from disk.
    delivered: Slot,
    catch_up: CatchUp,
    /// The last slot that the store has applied, capped at `commit`. Invariant:
    /// `applied <= delivered <= commit`.
    applied: Slot,
    /// The local log is known to match that of `term`'s leader up to this slot. Invariant:
    /// `commit <= verified <= last`.
    verified: Slot,
    /// The log on disk does not match the snapshot from which this replica started, so a reset must be
    /// written before anything else.
    owes_reset: bool,
    /// According to the leader's last heartbeat, this replica has acknowledged the log up to this slot.
    credited: Slot,
    /// A term in which the local log lacked acknowledged entries, and the last such slot. Zero if that has
    /// never happened.
    lacked: (Term, Slot),

    /// When the election timer expires. It runs while this replica does not lead.
    election_at: Instant,
    /// The current randomised election timeout.
    election_timeout: Duration,
    /// The longest time for which this replica promises a leader not to vote for another candidate (`lease`).
    /// It is the configured `Options::election_min`: after a restart, the replica has forgotten its promises,
    /// and waits only this long for them to expire.
    promise_max: Duration,
    /// When the current leader was last heard from.
    heard: Option<Instant>,
    /// When the next heartbeat is due. The timer runs while this replica leads.
    heartbeat_at: Instant,
    /// At the leader: entries whose sending to some followers is postponed (`deferral`).
    deferred: Option<deferral::Deferred>,

    /// The followers in ascending order of id, while this replica leads. Otherwise empty.
    peers: Vec<Progress>,
    /// At the leader: a change of the voters that is not in the log yet.
    request: Option<Box<membership::Request>>,
    /// While `peers` includes removed members: when they are dropped.
    departure_ends: Option<Instant>,
    /// At the leader: whether the witnesses get entries, and how far they may have discarded them
    /// (`witness`).
    witnessing: Witnessing,
    /// The size of the entries that a witness holds. `Some` exactly if this replica is a witness.
    holdings: Option<Box<Holdings>>,
    /// A heartbeat is due at the end of the turn.
    beat: bool,
    /// A matched or durable slot has moved in this turn, so the commit index must be recomputed.
    recount: bool,
    next_job: JobId,
    reads: Reads,
    transfer: Transfer,
    /// The newest read confirmation round of the current leader that this replica has answered.
    round_echoed: u64,
    /// The acknowledgement to send the current leader at the end of the turn.
    acknowledgement: Option<Acknowledgement>,
    /// The snapshot that is being received from a leader.
    staging: Option<Staging>,

    /// The other nodes with a live link. `None` until the host allows quiescence.
    linked: Option<NodeSet>,
    quiescence: Quiescence,
    pacing: Pacing,
    placement: Placement,
    /// At the leader: the highest term that another member has reported, while the leader postpones entering
    /// it (`postpones_term`).
    renewal: Option<(Term, Renewal)>,
}

impl Protocol for Raft {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        self.now = now;
        self.write_owed_reset(out);
        match input {
            Input::Request { batch, .. } if batch.origin.node == OPERATOR => {
                self.reconfigure(batch, out);
                self.note_request(now);
            }
            Input::Receive { from, message } => self.receive(now, from, message, out),
            Input::Propose { batch, clock } => {
                self.note_request(now);
                self.propose(batch, clock, out);
            }
            Input::Read { id } => {
                self.note_request(now);
                if self.is_witness() {
                    out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: self.leader() });
                } else {
                    self.read(id, out);
                }
            }
            Input::Durable { ticket } => {
                self.writes.durable(ticket);
                self.recount = true;
                self.count_own_vote(now, out);
            }
            Input::Applied { slot } => self.note_applied(slot),
            Input::Fetched { job, found } => self.fetched(now, job, found, out),
            Input::Snapshotted { slot, bytes } => self.snapshotted(now, slot, bytes, out),
            Input::Installed { slot, term, stamp, meta, .. } => {
                self.installed(Mark { slot, term, stamp }, &meta.members, out);
                // The snapshot's configuration may give a replica without a leader a reason to campaign.
                self.wake(now);
            }
            Input::Rewound { slot, next } => self.rewound(slot, next, out),
            // A leader is trusted, and sends whole snapshots.
            Input::Wanted { .. } | Input::Poisoned { .. } => (),
            // Only Byzantine-tolerant protocols need these. Raft trusts its leader and the leader's
            // timestamps.
            Input::Request { .. } | Input::Clock { .. } | Input::Digested { .. } => (),
            Input::Lost { peer } => {
                self.note_reconnection(now, peer);
                self.lost(peer, out);
            }
            Input::Links { linked } => self.set_links(now, linked, out),
            Input::Wake => self.note_request(now),
            Input::Drain => {
                self.wake(now);
                self.transfer.drain();
            }
            Input::Transfer { to } => {
                self.note_request(now);
                self.transfer_for_operator(now, to);
            }
            Input::Timeout => self.timeout(now, out),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.now = now;
        self.write_owed_reset(out);
        self.acknowledge(out);
        if self.role == Role::Leader {
            self.count(out);
            self.advance_configuration(now, out);
            self.watch_data_voters(now);
            self.yield_leadership(now);
            self.confirm_rounds(out);
            self.begin_round();
            self.review_idleness(now);
            self.replicate(now, out);
            // In a group of one, the round that has just begun needs no confirmation from others.
            self.confirm_rounds(out);
            self.hand_over(now, out);
        } else {
            self.ask(out);
        }
        self.deliver(out);
        self.evict();
        self.settle_quiescence(now, out);
    }

    fn deadline(&self) -> Option<Instant> {
        let claim_at = self.placement.claim_at();
        if self.quiescence.is_stopped() {
            return claim_at;
        }
        let at = match self.role {
            Role::Leader => self.deferred.map_or(self.heartbeat_at, |d| d.until.min(self.heartbeat_at)),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.election_at,
        };
        Some(claim_at.map_or(at, |claim_at| claim_at.min(at)))
    }

    fn check(&self) {
        self.log.check();
        self.writes.check(self.log.last());
        assert!(self.log.compacted().slot <= self.applied && self.applied <= self.delivered);
        assert!(self.delivered <= self.commit);
        assert!(self.commit <= self.verified && self.verified <= self.log.last());
        assert!(self.log.last_mark().term <= self.term);
        assert_eq!(self.role == Role::Leader, self.leader == Some(self.me));
        assert!(self.role == Role::Leader || self.peers.is_empty());
        assert!(self.configurations.pending().is_none_or(|pending| pending.slot <= self.log.last()));
        assert!(self.role == Role::Follower || self.role == Role::PreCandidate || self.vote == Some(self.me));
        assert!(self.role != Role::Leader || self.staging.is_none());
        self.peers.iter().for_each(|peer| peer.check(self.log.last()));
        self.reads.check(self.role);
        self.check_quiescence();
    }
}

impl Raft {
    /// Handles a peer's message: first its term (3.3), then its content.
    fn receive(&mut self, now: Instant, from: NodeId, mut message: Message, out: &mut Outbox) {
        if self.awaits_welcome(&message) {
            return;
        }
        if from == self.me || !(self.members().contains(from) || self.hears_non_member(from, &message)) {
            // A removed member may not know that it is, and this replica may not know a new one yet.
            if from == self.me || !(1..=quorate_core::limits::NODES_MAX).contains(&usize::from(from.0)) {
                out.fault(from, FaultKind::NotMember);
            }
            return;
        }
        if !is_sane(&message) {
            out.fault(from, FaultKind::Disordered { slot: Slot::ZERO });
            return;
        }
        let term = term_of(&message);
        if let Message::Vote { pre: false, transfer, .. } = &mut message {
            // A leader that campaigns has given up its term and its lease, as in a transfer.
            *transfer |= self.term < term && self.leader == Some(from);
        }
        if self.linked.is_some() {
            self.note_message(now, from, &message, out);
        }
        if self.term < term && self.postpones_term(now, from, term, &message) {
            return;
        }
        if self.term < term && self.believes_term(now, &message) {
            let is_handed_over = matches!(message, Message::Vote { transfer: true, .. });
            self.cause = if is_handed_over { Cause::HandedOver } else { Cause::LaterTerm };
            self.back_off(now);
            self.enter_term(now, term, None, out);
        }
        if let Some(request) = &mut self.request {
            request.heard.extend([from]);
        }
        self.dispatch(now, from, message, out);
    }

    fn dispatch(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        match message {
            Message::Vote { pre: true, term, last_slot, last_term, .. } => {
                self.on_pre_vote(now, from, term, (last_term, last_slot), out);
            }
            Message::Vote { term, last_slot, last_term, transfer, .. } => {
                self.on_vote(now, from, term, (last_term, last_slot), transfer, out);
            }
            Message::VoteReply { term, granted, pre } => {
                self.on_vote_reply(now, from, term, granted, pre, out)
            }
            Message::Append { term, prev_slot, prev_term, commit, entries, round } => {
                self.on_append(now, from, term, prev_slot, prev_term, commit, entries, round, out);
            }
            Message::AppendReply { term, outcome, round } => {
                let is_ours = term == self.term || canary::on(Canary::AppendReplyAnyTerm);
                if self.role == Role::Leader && is_ours {
                    self.on_append_reply(now, from, outcome, round, out);
                }
            }
            Message::Heartbeat { term, commit, round } => {
                self.on_heartbeat(now, from, term, commit, round, out)
            }
            Message::HeartbeatReply { term, round, lags } => {
                if self.role == Role::Leader && term == self.term {
                    self.on_heartbeat_reply(now, from, round, lags);
                }
            }
            Message::Chunk { term, slot, slot_term, stamp, offset, total, body } => {
                let mark = Mark { slot, term: slot_term, stamp };
                self.on_chunk(now, from, term, mark, offset, total, body, out);
            }
            Message::ChunkReply { term, slot, next, installed } => {
                if self.role == Role::Leader && term == self.term {
                    self.on_chunk_reply(now, from, slot, next, installed, out);
                }
            }
            Message::Marker { term, slot, slot_term, stamp, members } => {
                self.on_marker(now, from, term, Mark { slot, term: slot_term, stamp }, &members, out);
            }
            Message::ReadIndex { id, .. } => self.on_read_index(from, id, out),
            Message::ReadIndexReply { term, id, slot } => self.on_read_index_reply(from, term, id, slot, out),
            Message::TimeoutNow { term } => self.on_timeout_now(now, from, term, out),
            Message::Signal { term, signal } => self.on_signal(now, from, term, signal, out),
        }
    }

    /// Whether a message's higher term is adopted: "If RPC request or response contains term T > currentTerm:
    /// set currentTerm = T, convert to follower" (3.3). But a pre-vote names a term that no replica has
    /// entered (9.6), and a disruptive candidate is ignored (4.2.3).
    fn believes_term(&self, now: Instant, message: &Message) -> bool {
        match message {
            Message::Vote { pre: true, .. } | Message::VoteReply { pre: true, granted: true, .. } => false,
            Message::Vote { transfer: false, .. } => !self.ignores_candidates(now),
            _ => true,
        }
    }

    /// Enters a later term as a follower, and logs it.
    fn enter_term(&mut self, now: Instant, term: Term, vote: Option<NodeId>, out: &mut Outbox) {
        assert!(self.term < term);
        self.term = term;
        self.vote = vote;
        self.save_vote(out);
        self.verified = self.commit;
        self.follow(now, None, out);
    }

    /// Becomes a follower of `leader`, or of no known leader.
    fn follow(&mut self, now: Instant, leader: Option<NodeId>, out: &mut Outbox) {
        assert_ne!(leader, Some(self.me));
        if self.role == Role::Leader {
            self.arm_election(now);
            self.refuse_rounds(out);
            self.peers.clear();
            self.request = None;
            self.departure_ends = None;
            self.renewal = None;
            self.transfer.stop_leading();
            self.beat = false;
        }
        self.role = Role::Follower;
        self.quiescence.reset();
        self.set_leader(leader, out);
    }

    fn set_leader(&mut self, leader: Option<NodeId>, out: &mut Outbox) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.heard = None;
        self.placement.restart_wait();
        self.credited = Slot::ZERO;
        self.staging = None;
        self.acknowledgement = None;
        // The previous leader will not answer the pending read requests, or would answer although it no
        // longer leads.
        self.refuse_asked(out);
    }

    /// Logs the term and vote. They must be durable before any message that reports them is sent (3.8).
    fn save_vote(&mut self, out: &mut Outbox) {
        let ticket = out.append(Record::Vote { group: out.group(), term: self.term, vote: self.vote });
        self.writes.vote(ticket);
    }

    /// Appends an entry to the local log.
    fn append(&mut self, entry: Entry, out: &mut Outbox) {
        let slot = entry.slot;
        let ticket = out.append(Record::Entry { group: out.group(), entry: entry.clone() });
        let is_configuration = self.configurations.append(&entry);
        if let Some(holdings) = &mut self.holdings {
            holdings.add(&entry);
        }
        self.log.push(entry);
        self.writes.entry(ticket, slot);
        if is_configuration {
            self.configuration_changed();
        }
    }

    /// "The leader appends the command to its log as a new entry" (3.5).
    fn propose(&mut self, batch: Batch, clock: Stamp, out: &mut Outbox) {
        let last = self.log.last_mark();
        let refusal = if self.role != Role::Leader {
            Some(RefusalKind::NotLeader { leader: self.leader })
        } else if self.transfer.is_under_way() {
            Some(RefusalKind::Draining)
        } else if self.options.uncommitted_entries_max <= last.slot.0 - self.commit.0
            || self.is_witness_full()
        {
            Some(RefusalKind::Overloaded)
        } else if batch.origin.node == OPERATOR {
            // A configuration must pass `validate_reconfig`.
            Some(RefusalKind::Void)
        } else {
            None
        };
        if let Some(why) = refusal {
            out.refuse(Refused::Batch(batch), why);
            return;
        }
        // A batch without commands or a submitter only carries a timestamp.
        let is_empty = batch == Batch::default();
        let kind = if is_empty { EntryKind::Empty } else { EntryKind::Batch };
        let Batch { origin, sequence, min_pending, body, .. } = batch;
        let slot = last.slot.next();
        let entry = Entry {
            term: self.term,
            slot,
            stamp: last.stamp.max(clock),
            kind,
            origin,
            sequence,
            min_pending,
            memory_mib_max: self.memory_mib_max,
            body,
        };
        self.append(entry, out);
        self.verified = slot;
    }

    fn timeout(&mut self, now: Instant, out: &mut Outbox) {
        if self.quiescence.is_stopped() {
            return;
        }
        match self.role {
            Role::Leader if self.heartbeat_at <= now => {
                self.heartbeat_at = now.after(self.heartbeat_interval(now));
                self.beat = true;
                self.check_quorum(now, out);
                self.renew(now, out);
            }
            Role::Follower | Role::PreCandidate | Role::Candidate if self.election_at <= now => {
                if self.leader.is_some() && now < self.pacing.excused_until {
                    self.election_at = self.pacing.excused_until.after(self.election_timeout);
                } else if !self.defer_election(now) && !self.park(now, out) {
                    self.start_election(now, out);
                }
            }
            Role::Leader | Role::Follower | Role::PreCandidate | Role::Candidate => (),
        }
    }

    /// Handles a re-established connection to `peer`: asks how much has arrived, and repeats the open
    /// requests.
    fn lost(&mut self, peer: NodeId, out: &mut Outbox) {
        match self.role {
            Role::Leader => self.reprobe(peer),
            Role::Follower if self.leader == Some(peer) => self.repeat_question(out),
            Role::Candidate if self.members().contains(peer) => self.request_vote(peer, out),
            Role::Follower | Role::PreCandidate | Role::Candidate => (),
        }
    }

    /// Handles a finished disk read, which was either for the local store or for a follower.
    fn fetched(&mut self, now: Instant, job: JobId, found: Fetched, out: &mut Outbox) {
        if self.catch_up.job == Some(job) {
            self.catch_up.job = None;
            // Missing entries were superseded by a leader's snapshot. Any that are still needed are requested
            // again at the end of the turn.
            if let Fetched::Entries(entries) = found {
                self.deliver_fetched(entries, out);
            }
            return;
        }
        // No follower may be waiting any more, because this replica no longer leads or the read was
        // cancelled.
        let Some(peer) = self.peers.iter().position(|p| p.fetch == Some(job)) else { return };
        self.peers[peer].fetch = None;
        match found {
            Fetched::Entries(entries) => self.send_fetched(peer, entries, out),
            Fetched::Chunk { slot, term, stamp, offset, total, body } => {
                self.send_chunk(peer, Mark { slot, term, stamp }, offset, total, body, out);
            }
            Fetched::Gone => self.peers[peer].ship(now),
        }
    }

    /// Evicts entries from memory. Applied and durable entries go once they exceed the cache for slightly
    /// lagging followers. Durable but unapplied entries go beyond a larger limit, and are read back from
    /// disk.
    fn evict(&mut self) {
        let Options { cache_entries_max, cache_bytes_max, .. } = self.options;
        let Options { unapplied_entries_max, unapplied_bytes_max, .. } = self.options;
        let durable = self.writes.slot();
        self.log.evict(self.applied.min(durable), cache_entries_max, cache_bytes_max);
        self.log.evict(durable, unapplied_entries_max, unapplied_bytes_max);
        // Only a leader has followers to serve. Memory that is freed early is also reused while it is still in the processor's cache.
        const UNNEEDED_BYTES_MAX: usize = 512 << 10;
        if UNNEEDED_BYTES_MAX < self.log.bytes() {
            let mut unneeded = self.applied.min(durable);
            if self.is_leader() {
                unneeded = self.peers.iter().map(|peer| peer.matched).fold(unneeded, Slot::min);
            }
            self.log.evict(unneeded, cache_entries_max, UNNEEDED_BYTES_MAX);
        }
    }

    fn note_applied(&mut self, slot: Slot) {
        // The store may have loaded a leader's snapshot that has not been reported to this core yet.
        self.applied = self.applied.max(slot.min(self.commit));
        self.delivered = self.delivered.max(self.applied);
    }

    fn peer(&self, id: NodeId) -> Option<usize> {
        self.peers.iter().position(|p| p.id == id)
    }

    fn job(&mut self) -> JobId {
        self.next_job.0 += 1;
        self.next_job
    }
}

/// The term that a message carries.
fn term_of(message: &Message) -> Term {
    match message {
        Message::Vote { term, .. }
        | Message::VoteReply { term, .. }
        | Message::Append { term, .. }
        | Message::AppendReply { term, .. }
        | Message::Heartbeat { term, .. }
        | Message::HeartbeatReply { term, .. }
        | Message::Chunk { term, .. }
        | Message::ChunkReply { term, .. }
        | Message::Marker { term, .. }
        | Message::ReadIndex { term, .. }
        | Message::ReadIndexReply { term, .. }
        | Message::Signal { term, .. }
        | Message::TimeoutNow { term } => *term,
    }
}

/// Whether the message's numbers are small enough that additions cannot overflow.
fn is_sane(message: &Message) -> bool {
    let numbers = match message {
        Message::Append { prev_slot, entries, .. } => [prev_slot.0, entries.len() as u64, 0],
        Message::Chunk { slot, offset, total, .. } => [slot.0, *offset, *total],
        Message::Marker { slot, .. } => [slot.0, 0, 0],
        _ => [0; 3],
    };
    term_of(message).0 < NUMBER_MAX && numbers.into_iter().all(|n| n < NUMBER_MAX)
}
