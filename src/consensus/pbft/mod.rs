//! PBFT: consensus that tolerates `f` Byzantine replicas among `n >= 3f + 1`. It follows Miguel Castro and
//! Barbara Liskov, "Practical Byzantine Fault Tolerance and Proactive Recovery", TOCS 20(4), 2002, whose
//! sections are cited at the code that implements them.
//!
//! [`Pbft`] is one replica of one group. It takes inputs and fills an outbox. It never blocks, fails or reads
//! a clock.
//!
//! A *slot* is the paper's sequence number. An *epoch* is a period with one membership. The *origin* of a
//! batch is the node or client that submitted it. A *native client* speaks this protocol directly and
//! compares the replicas' replies. The *store* is the state machine, which applies executed entries
//! asynchronously. A *ticket* numbers a log record, so that a message can wait until the record is durable. A
//! *turn* is one batch of inputs, which ends with `settle`. A *value* is the entry that is proposed for a
//! slot, and a `Place` holds the agreement state of one slot.
//!
//! # Modules
//! - `registered`: the entry in the protocol registry. `settings`: derives the options from the
//!   configuration.
//! - `slots`: the window of slots under agreement. `by_slot`: the map that holds them.
//! - `normal`: pre-prepare, prepare, commit and execution (4.3). `output`: when messages are sent and records
//!   are written. `early_pre_prepare`: pre-prepares that do not wait for the primary's disk. `deliver`: hands
//!   executed entries to the store.
//! - `fast`: decides without commits if all replicas have accepted a value. `lazy_votes`: defers votes for
//!   which nobody waits. `collect`: routes votes through the primary in large groups.
//! - `requests`: the pending batches, with a fair share for each node (4.3, 4.4; Aardvark 4.3). `schedule`:
//!   which batch gets the next slot.
//! - `checked`: signatures that were verified in advance. `client_macs`: batches of native clients that carry
//!   MACs instead of a signature.
//! - `performance` and `fairness`: detect a slow or unfair primary (Aardvark 4.3). `floods`: blocks members
//!   that send too many useless messages. `timestamps`: checks the primary's timestamps.
//! - `checkpoint`: stable checkpoints and garbage collection (4.2, 4.3).
//! - `view_change`, `new_view`: replace the primary, and choose the values that the new view starts with
//!   (4.5, figure 4).
//! - `executed`, `catch_up`, `transfer`: fetch missed decisions or state from any peer, and trust them only
//!   with `f + 1` matching statements or a certificate (4.6, 6.2). `peers`: each peer's status, and what it
//!   has already been sent.
//! - `quiescence`: an idle group stops its status messages.
//! - `epochs`: changes of members and keys.
//! - `evidence`: proofs of faults, made of contradictory signed statements. `attacks`: Byzantine behaviour,
//!   for tests.
//! - `recover`: restarts from the log. `status`: the status that a replica reports. `state_hash`: the state
//!   that the model checker compares.
//!
//! # What waits for durability
//! Every message about a slot or a view waits until its record is durable. The exception is an early
//! pre-prepare (`early_pre_prepare`), which is not a vote. A replica also counts its own votes only once they
//! are durable. So a replica that crashes and restarts is merely slow, not Byzantine, and all replicas may
//! lose power at once. (As published, PBFT keeps this state in memory.)

pub mod attacks;
mod bodies;
mod by_slot;
mod catch_up;
mod checked;
mod checkpoint;
mod client_macs;
mod collect;
mod deliver;
mod early_pre_prepare;
mod epochs;
pub(crate) mod evidence;
mod executed;
mod fairness;
mod fast;
mod fetch;
mod floods;
mod lazy_votes;
pub mod new_view;
mod normal;
pub(crate) mod options;
mod output;
mod peers;
mod performance;
mod quiescence;
pub(crate) mod recover;
mod registered;
mod requests;
mod rounds;
mod schedule;
mod settings;
mod signing;
pub mod slots;
mod state_hash;
pub(crate) mod status;
mod timeouts;
mod timestamps;
mod transfer;
mod view_change;

pub use epochs::StartEpoch;
pub(crate) use evidence::Rules;
pub use floods::BLOCK_TIME;
pub use lazy_votes::DEFERRAL_MAX;
pub use options::Options;
pub use recover::{Replay, Setup};
pub use settings::{Settings, Sizes};
pub(super) use timeouts::ViewTimeout;

use crate::bft::Quorum;
use crate::{Input, LogSpace, Outbox, Protocol, RefusalKind, Target};
use bodies::Bodies;
use checkpoint::Checkpoints;
use client_macs::ClientMacs;
use collect::Collecting;
use deliver::Delivery;
use early_pre_prepare::Early;
use epochs::Epochs;
use evidence::Evidence;
use executed::ExecutedSlots;
use fast::Fast;
use floods::Floods;
use lazy_votes::DeferredVotes;
use output::PendingOutput;
use peers::{PeerStatus, Peers};
use performance::Pace;
use quiescence::Quiescence;
use quorate_core::base::{
    Digest, GroupId, Instant, JobId, NodeId, NodeSet, Slot, SortedMap, Stamp, Ticket, View,
};
use quorate_core::crypto::{Check, ClusterId, Keyring};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{Message, Phase, Proposal, SharedView, Status, Vote};
use requests::Requests;
use schedule::Schedule;
use signing::Signing;
use slots::Slots;
use std::collections::VecDeque;
use transfer::Transfer;
use view_change::ViewChangeState;

/// The limit on any view, slot or offset in a peer's message, so that additions cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The request stream (`Origin::lane`) of the batches that order reads. They carry no commands, and the store
/// never sees their origin.
pub(super) const READ_LANE: u8 = u8::MAX;

/// One of this replica's own votes, which counts once its record is durable.
#[derive(Clone, Copy, Debug, PartialEq)]
enum OwnVote {
    Accepted { view: View, vote: Vote },
    Prepared { view: View, vote: Vote },
    Checkpoint { vote: Vote },
}

/// One replica of one group.
#[derive(Clone)]
pub struct Pbft {
    options: Options,
    cluster: ClusterId,
    group: GroupId,
    me: NodeId,
    /// This node's incarnation, which identifies the current run of its process.
    boot: u64,
    /// The members of the current epoch, in ascending order. The primary of view number `v` is at index
    /// `(v + leader_offset) mod n`.
    members: Vec<NodeId>,
    /// Shifts the rotation of primaries. Equal on all replicas.
    leader_offset: usize,
    quorum: Quorum,
    keys: Keyring,
    epochs: Epochs,

    /// The current view, or the target of the running view change. It only increases, and the step that
    /// changes it also writes a record.
    view: View,
    /// Whether `view` has begun. False during a view change.
    active: bool,
    slots: Slots,
    /// The newest executed slot. It only increases. The store may not have applied it yet (`deliver`).
    executed: Slot,
    /// The timestamp of the entry at `executed`.
    stamp: Stamp,
    /// The recently executed slots, for peers that lag.
    past: ExecutedSlots,
    delivery: Delivery,
    /// The running disk reads of values that have left memory. Each has the peer that it serves, or this
    /// replica if it serves the store, and the requested votes. No votes means all decided values. There is
    /// at most one read per node.
    reading: SortedMap<JobId, (NodeId, Vec<Vote>)>,
    fetches: fetch::Fetches,
    /// Entries that were decided before the restart and that the store must apply again. They are executed in
    /// the first turn.
    replayed: Option<VecDeque<(Digest, Entry)>>,

    /// The last slot that the current view's new-view has carried over from earlier views. The primary
    /// assigns the slots above it.
    carried_over: Slot,
    /// The new-view's assignments have been accepted up to this slot, which is at most the high watermark.
    bound: Slot,
    /// While primary: the last slot assigned.
    assigned: Slot,
    /// While primary: the last timestamp assigned.
    assigned_timestamp: Stamp,
    /// While primary: the batches that wait for a slot.
    schedule: Schedule,
    /// While primary: the assigned slots are taking long to be decided.
    is_slow: bool,
    /// Whether the primary may send pre-prepares before they are durable.
    early: Early,
    pending_output: PendingOutput,
    signing: Signing,
    /// The state of routing votes through the primary.
    collecting: Collecting,
    /// The state of the fast path.
    fast: Fast,
    deferred: DeferredVotes,
    /// This replica's own votes whose records are not yet durable. Invariant: the tickets ascend.
    undurable_votes: VecDeque<(Ticket, OwnVote)>,

    requests: Requests,
    bodies: Bodies,
    client_macs: ClientMacs,
    checkpoints: Checkpoints,
    changing: ViewChangeState,
    /// The measurements of the primary's speed.
    pace: Pace,
    /// A peer reports executed slots that this replica cannot learn in the current view.
    falls_behind: bool,
    /// A pending request has waited longer than the view-change timeout.
    is_late: bool,
    /// Whether the primary seemed to skip an origin at the last check, and when it was recently found to be
    /// unfair.
    seems_unfair: bool,
    unfair_at: Option<Instant>,
    /// The new-view message of the current view, for peers that missed it.
    new_view: Option<SharedView>,
    peers: Peers,
    floods: Floods,
    transfer: Transfer,
    evidence: Evidence,
    /// Signatures in the upcoming input that have already been verified, each with the key that was used
    /// (`checked`).
    pub(super) checks: Vec<Check>,
    /// The latest wall-clock time that this replica was given.
    clock: Stamp,
    log_time: timestamps::LogTime,
    /// When this replica began its graceful shutdown in this view.
    draining: Option<Instant>,
    /// How much space the log has.
    log_space: LogSpace,
    /// When this replica last resigned as primary. A lack of log space makes it resign only once per
    /// `request_timeout_max`.
    resigned_at: Option<Instant>,
    /// When this replica last gave up being primary at an operator's request.
    handed_over_at: Option<Instant>,
    /// Votes for future views. Only a canary (a deliberate bug, for tests) keeps any.
    ahead: Vec<Vote>,
    next_job: JobId,
    quiescence: Quiescence,
}

impl Protocol for Pbft {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        self.replay(out);
        self.note_input(now, &input);
        match input {
            Input::Receive { from, message } => self.receive(now, from, message, out),
            Input::Propose { batch, clock } => {
                (self.clock, self.log_time.proposed) = (self.clock.max(clock), clock);
                if let Err(why) = self.propose(now, batch.clone(), out) {
                    out.refuse(crate::Refused::Batch(batch), why);
                }
            }
            // A member's request counts towards flood detection, whichever input it arrives as.
            Input::Request { from, batch } if from != self.me && self.members.contains(&from) => {
                self.receive(now, from, Message::Request { batch }, out);
            }
            Input::Request { from, batch } => self.on_request(now, from, batch, out),
            Input::Clock { clock } => self.set_clock(now, clock),
            Input::Read { id } => self.read(now, id, out),
            Input::Durable { ticket } => self.durable(now, ticket, out),
            Input::Applied { slot } => self.delivery.applied(slot),
            Input::Digested { slot, digest } => self.digested(slot, digest, out),
            Input::Fetched { job, found } => match self.reading.remove(&job) {
                Some((to, _)) if to == self.me => self.deliver_fetched(found, out),
                Some((to, votes)) => self.answer_from_log(now, to, &votes, found, out),
                None => self.fetched(job, found, out),
            },
            Input::Snapshotted { slot, bytes } => self.snapshotted(slot, bytes, out),
            Input::Installed { slot, stamp, meta, .. } => {
                self.installed(now, (slot, stamp), &meta, out);
            }
            Input::Rewound { slot, next } => self.transfer.download.rewound(now, slot, next, out),
            Input::Wanted { slot, ranges } => self.transfer.download.wanted(now, slot, ranges, out),
            Input::Poisoned { slot } => self.poisoned(now, slot, out),
            Input::Lost { peer } => self.lost(now, peer, out),
            Input::Links { linked } => self.quiescence.set_links(linked),
            Input::Wake => (),
            Input::Drain => self.draining = self.draining.or(Some(now)),
            Input::Transfer { to } => self.hand_over(now, to, out),
            Input::Timeout => self.timeout(now, out),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.replay(out);
        self.try_enter_epoch(now, out);
        if !self.is_member() {
            self.quiescence.wake();
            return self.execute(now, out);
        }
        self.leave_faulty_view(now, out);
        self.resign(now, out);
        self.accept_after_window_moved(now, out);
        self.release_held_commits(now, out);
        self.execute(now, out);
        self.pad();
        self.assign_slots(now, out);
        self.check_own_pace(now);
        self.order_kept(now, out);
        self.withdraw_complaint(now, out);
        self.pace.waits(now, self.requests.len() != 0);
        self.flush_output(now, out);
        self.peers.awaits_progress(now, self.awaits_progress());
        if self.is_left_out() {
            self.peers.leaves_out(self.executed);
        }
        self.settle_quiescence(now);
    }

    fn deadline(&self) -> Option<Instant> {
        let status = (self.is_member() && !self.is_quiescent()).then_some(self.peers.status_at());
        [status, self.work_deadline()].into_iter().flatten().min()
    }

    fn check(&self) {
        self.slots.check(self.executed);
        assert!(self.checkpoints.stable.slot <= self.slots.low());
        assert_eq!(self.checkpoints.low.slot, self.slots.low());
        assert!(self.boundary().is_none_or(|boundary| self.slots.low() <= boundary));
        assert_eq!((self.slots.fence, self.view.epoch()), (self.boundary(), self.epochs.number));
        self.past.check(self.executed);
        self.delivery.check();
        assert!(self.is_primary() || (self.schedule.len() == 0 && self.pending_output.fresh.is_empty()));
        self.deferred.check(self.is_primary());
        assert!(self.is_primary() || (self.collecting.passes_on.is_empty() && self.signing.is_done()));
        self.schedule.check();
        assert!(
            self.undurable_votes.iter().zip(self.undurable_votes.iter().skip(1)).all(|(a, b)| a.0 <= b.0)
        );
        self.requests.check();
        self.changing.check(self.view, self.active);
        self.check_quiescence();
    }
}

impl Pbft {
    /// The earliest timer other than that of the status message.
    fn work_deadline(&self) -> Option<Instant> {
        let grace_deadline = self.changing.grace_until.filter(|_| self.primary() == self.me);
        let changing = self.changing.deadline;
        let (held, show, signs) = (self.fast.deadline(), self.share_at(), self.signs_at());
        let (deferred, round) = (self.deferred.deadline(), self.schedule.rounds.deadline());
        let all = [
            self.late_at(),
            self.primary_timeout_at(),
            changing,
            grace_deadline,
            held,
            deferred,
            show,
            signs,
            round,
            self.bodies.deadline(),
        ];
        all.into_iter().flatten().min()
    }

    /// Handles a peer's message, which is not yet validated.
    fn receive(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        let is_peer = from != self.me && self.members.contains(&from) && self.is_member();
        let message = match message {
            Message::EpochCertificate(certificate) if !is_peer => {
                return self.on_epoch_certificate(now, certificate, out);
            }
            Message::Status(Status { view, .. }) if view.epoch() < self.epochs.number && !is_peer => {
                return self.serve_epoch_certificates(now, from, view.epoch(), out);
            }
            message => message,
        };
        // Only members and clients can connect, so any other sender belongs to an earlier or later epoch.
        if is_peer {
            self.receive_metered(now, from, message, out);
        }
    }

    fn on_message(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        match message {
            Message::PrePrepare { view, proposals, signature } => {
                self.on_pre_prepare(now, from, view, proposals, signature, out);
            }
            Message::Shown { proposals } => self.on_shown(now, from, &proposals, out),
            Message::Accuse { proof } => self.on_accuse(from, proof, out),
            Message::EpochVote(statement) => self.on_epoch_vote(from, (statement, Default::default()), out),
            Message::CosignedEpochVote(statement, cosignature) => {
                self.on_epoch_vote(from, (statement, cosignature), out)
            }
            Message::EpochCertificate(certificate) => self.on_epoch_certificate(now, certificate, out),
            Message::Prepare { view, votes } => self.on_votes(now, from, Phase::Prepare, view, &votes, out),
            Message::Commit { view, votes } => self.on_votes(now, from, Phase::Commit, view, &votes, out),
            Message::MacVotes(mac_votes) => self.on_mac_votes(now, from, mac_votes, out),
            Message::Collected(collected) => self.on_collected(now, from, collected, out),
            Message::Checkpoint { vote, signature, kept } => {
                self.on_checkpoint(from, vote, signature.into(), kept, out);
            }
            Message::CosignedCheckpoint { vote, signature, kept } => {
                self.on_checkpoint(from, vote, signature, kept, out);
            }
            Message::ViewChange(change) => self.on_view_change(now, from, change, out),
            Message::NewView(view) => self.on_new_view(now, view, out),
            Message::Status(status) => {
                self.quiescence.forget(from);
                self.on_status(now, from, PeerStatus::of(status, now), status.bodies, out);
            }
            Message::Idle { status, wants_reply } => self.on_idle(now, from, status, wants_reply, out),
            Message::Decided { entries, votes } => self.on_decided(now, from, entries, votes, out),
            Message::Want { votes } => self.on_want(from, votes, out),
            Message::Have { entries } => self.on_have(now, from, entries, out),
            Message::Request { batch } => self.on_request(now, from, batch, out),
            Message::Body { batch } => self.on_body(now, from, batch, out),
            Message::Holds { view, body } => self.on_holds(now, from, view, body),
            Message::ChunkRequest { slot, offset, round, ranges } => {
                self.on_chunk_request(from, super::bft::ChunkRequest { slot, offset, round, ranges }, out);
            }
            Message::Chunk { round, slot, stamp, offset, total, body } => {
                let chunk = super::bft::Chunk { round, slot, stamp, offset, total, body };
                self.on_chunk(now, from, chunk, out);
            }
        }
    }

    /// The primary of a view of this epoch: "the primary of a view is the replica p such that p = v mod n"
    /// (TOCS 2002, 4.1).
    fn primary_of(&self, view: View) -> NodeId {
        self.members[primary_index(view, self.leader_offset, self.members.len())]
    }
    fn primary(&self) -> NodeId {
        self.primary_of(self.view)
    }
    /// Whether this replica assigns slots now.
    fn is_primary(&self) -> bool {
        self.active && self.primary() == self.me
    }
    fn others(&self) -> impl Iterator<Item = NodeId> {
        let me = self.me;
        self.members.iter().copied().filter(move |node| *node != me)
    }
    /// Sends a message once all records written so far are durable. They include every record that the
    /// message depends on.
    fn send_logged(&self, to: Target, message: Message, out: &mut Outbox) {
        let ticket = out.last_ticket();
        out.send_after(ticket, to, message);
    }
    fn job(&mut self) -> JobId {
        self.next_job.0 += 1;
        self.next_job
    }

    /// Counts this replica's own votes whose records have become durable.
    fn durable(&mut self, now: Instant, ticket: Ticket, out: &mut Outbox) {
        while let Some(&(at, own_vote)) = self.undurable_votes.front()
            && at <= ticket
        {
            self.undurable_votes.pop_front();
            self.count_own_vote(now, own_vote, out);
        }
    }

    fn count_own_vote(&mut self, now: Instant, own_vote: OwnVote, out: &mut Outbox) {
        match own_vote {
            OwnVote::Accepted { view, vote } if view == self.view && self.active => {
                if let Some(place) = self.slots.get_mut(vote.slot) {
                    place.prepares.add(self.me, vote.digest);
                }
                self.has_written(vote.slot);
                self.check_prepared(now, vote.slot, out);
            }
            OwnVote::Prepared { view, vote } if view == self.view && self.active => {
                if let Some(place) = self.slots.get_mut(vote.slot) {
                    place.commits.add(self.me, vote.digest);
                }
                self.forward_again(Phase::Commit, vote);
                self.check_committed(now, vote.slot, out);
            }
            OwnVote::Checkpoint { vote } => {
                self.count_checkpoint(self.me, vote, out);
                self.check_checkpoint_votes(vote.slot, out);
                self.send_epoch_vote(vote, out);
            }
            // The replica has left that view in the meantime. Its view-changes still report the vote, in the
            // paper's sets P and Q.
            OwnVote::Accepted { .. } | OwnVote::Prepared { .. } => (),
        }
    }

    fn timeout(&mut self, now: Instant, out: &mut Outbox) {
        self.bodies.expire(now);
        if self.changing.deadline.is_some_and(|at| at <= now) {
            self.leave(now, self.view.next(), out);
        }
        if self.primary_timeout_at().is_some_and(|at| at <= now) {
            self.on_primary_timeout(now, out);
        }
        if self.changing.grace_until.is_some_and(|at| at <= now) {
            self.changing.grace_until = None;
            self.try_begin(now, None, out);
        }
        if self.share_at().is_some_and(|at| at <= now) {
            self.share_overdue_requests(now, out);
        }
        if self.peers.status_at() <= now {
            self.check_performance(now);
            self.check_drain_timeout(now);
            self.follow_stranded(now, out);
            self.suspect_mac_clients(now);
            self.sample_signatures(now, out);
            if !self.announce_idle(now, out) {
                self.send_status(now, out);
            }
            self.ask_again(now, out);
            self.consider_complaints(now, out);
        }
    }
}

/// Whether a batch was admitted for ordering, or else why it was refused.
type Admitted = Result<(), RefusalKind>;

/// The position of a view's primary among `members` replicas.
fn primary_index(view: View, leader_offset: usize, members: usize) -> usize {
    ((view.number() + leader_offset as u64) % members as u64) as usize
}

fn set(nodes: &[NodeId]) -> NodeSet {
    nodes.iter().copied().collect()
}
