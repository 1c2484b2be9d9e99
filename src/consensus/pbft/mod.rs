//! PBFT, as in Miguel Castro and Barbara Liskov, "Practical Byzantine Fault Tolerance and Proactive Recovery", TOCS 20(4), 2002
//! (sections are cited where they are obeyed): a group that stays right while `f` of its `n >= 3f + 1` replicas lie.
//!
//! [`Pbft`] is one replica of one group. It is told facts and writes what it wants into an outbox; it never waits, never fails,
//! never reads a clock. One file a concern:
//!
//! - `registered`: the entry in the registry. `settings`: the options that follow from a configuration.
//! - `slots`: the window of slots under agreement, `by_slot`: how one is found.
//! - `normal`: pre-prepare, prepare, commit, execution (4.3). `output`: when what it has to say is said, and what it has to write written.
//!   `early_pre_prepare`: pre-prepares that do not wait for the primary's disk. `deliver`: what is executed, on its way to the store.
//! - `fast`: a value that all have accepted needs no commits. `lazy_votes`: who need not know that at once. `collect`: votes by way of the
//!   primary, where replicas are many.
//! - `requests`: what waits to be ordered, a fair share for each node, and since when (4.3, 4.4; Aardvark 4.3). `schedule`: who is next.
//! - `checked`: signatures that somebody has looked at before. `client_macs`: batches of native clients that nobody has signed.
//! - `performance`: what a primary that is slow is held against, `fairness`: one that is unfair (Aardvark 4.3). `floods`: who says too much.
//!   `timestamps`: whether its time is believable.
//! - `checkpoint`: equal states become stable, and what lies below is forgotten (4.2, 4.3).
//! - `view_change`, `new_view`: another primary, and what its view begins with (4.5, figure 4).
//! - `executed`, `catch_up`, `transfer`: what a replica has missed, from any other, believed only with `f + 1` voices or a certificate (4.6,
//!   6.2). `peers`: where the others stand, and what each was told already.
//! - `quiescence`: an idle group stops its status messages.
//! - `epochs`: members come and go, keys change.
//! - `evidence`: signed words that contradict each other. `attacks`: what a replica that lies would say, for tests.
//! - `recover`: a start from what was stored. `status`: what others see of a replica. `state_hash`: what a model checker compares.
//!
//! # What waits for durability
//! Everything that speaks of a slot or a view, but an `early_pre_prepare` pre-prepare, which is no vote. Own votes are counted when they are durable.
//! So a replica that crashes and returns is a slow one, not a liar, and all of them may lose power at once. (As published, PBFT keeps
//! this in memory.)

pub mod attacks;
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
use view_change::Changing;

/// No peer may speak of a view, slot or offset beyond this: so numbers can be added to without overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The lane of batches that order reads: they carry no commands, and the store never sees their origin.
pub(super) const READ_LANE: u8 = u8::MAX;

/// Something of the own that counts once it is durable.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Spoken {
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
    boot: u64,
    /// Of the present epoch. Rising; the primary of its view number `v` is the one at `(v + leader_offset) mod n`.
    members: Vec<NodeId>,
    /// Equal at all replicas.
    leader_offset: usize,
    quorum: Quorum,
    keys: Keyring,
    epochs: Epochs,

    /// The view entered, or being changed to. Rises; a record is written in the step that changes it.
    view: View,
    /// Whether it has begun.
    active: bool,
    slots: Slots,
    /// The newest executed slot: on its way to the store (`deliver`), or there. Rises.
    executed: Slot,
    /// The timestamp of the entry at `executed`.
    stamp: Stamp,
    past: ExecutedSlots,
    delivery: Delivery,
    /// Errands to the log for values that have left memory, and for whom: at most one each, this replica's own store among them. With what it
    /// asked for, if not for all that is decided.
    reading: SortedMap<JobId, (NodeId, Vec<Vote>)>,
    fetches: fetch::Fetches,
    /// Decided before this life, for the store to apply again; executed in the first burst.
    replayed: Option<VecDeque<(Digest, Entry)>>,

    /// The last slot that the present view's own beginning assigned.
    begun: Slot,
    /// Up to here, the high water mark at most, what the view began with was accepted.
    bound: Slot,
    /// While primary: the last slot assigned.
    assigned: Slot,
    /// While primary: the last stamp assigned.
    assigned_timestamp: Stamp,
    /// While primary: what will be assigned when its turn comes.
    schedule: Schedule,
    /// What this primary has assigned takes long.
    is_slow: bool,
    early: Early,
    pending_output: PendingOutput,
    signing: Signing,
    collecting: Collecting,
    fast: Fast,
    deferred: DeferredVotes,
    /// Own words on their way to the disk. Invariant: tickets rise.
    unspoken: VecDeque<(Ticket, Spoken)>,

    requests: Requests,
    client_macs: ClientMacs,
    checkpoints: Checkpoints,
    changing: Changing,
    pace: Pace,
    /// Somebody says that more is executed than this replica can get to know in this view.
    falls_behind: bool,
    /// Somebody waits here for longer than the patience.
    is_late: bool,
    /// The primary seemed to pass somebody over at the last look, and when it was found to, lately.
    seems_unfair: bool,
    unfair_at: Option<Instant>,
    /// What the present view began with, for those who missed it.
    new_view: Option<SharedView>,
    peers: Peers,
    floods: Floods,
    transfer: Transfer,
    evidence: Evidence,
    /// Of the signatures in what comes next, those that hold by these keys: looked at before their turn (`checked`).
    pub(super) checks: Vec<Check>,
    /// The wall clock, as last told.
    clock: Stamp,
    log_time: timestamps::LogTime,
    /// Since when this replica is going down in order, in this view.
    draining: Option<Instant>,
    /// What the own log has room for, and when the own view was left for want of it last.
    log_space: LogSpace,
    passed_on_at: Option<Instant>,
    /// When it last left one because an operator wished it.
    handed_over_at: Option<Instant>,
    /// Votes of views to come: only a canary keeps any.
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
            // However a member has sent it, it may be part of a flood.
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
                Some((to, _)) if to == self.me => self.read_on(found, out),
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
        self.cross(now, out);
        if !self.is_member() {
            self.quiescence.wake();
            return self.execute(now, out);
        }
        self.leave_faulty_view(now, out);
        self.resign(now, out);
        self.accept_risen(now, out);
        self.hold_no_longer(now, out);
        self.execute(now, out);
        self.pad();
        self.pump(now, out);
        self.see_own_pace(now);
        self.order_kept(now, out);
        self.relent(now, out);
        self.pace.waits(now, self.requests.len() != 0);
        self.speak(now, out);
        self.peers.stands(now, self.stands());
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
        assert!(self.unspoken.iter().zip(self.unspoken.iter().skip(1)).all(|(a, b)| a.0 <= b.0));
        self.requests.check();
        self.changing.check(self.view, self.active);
        self.check_quiescence();
    }
}

impl Pbft {
    /// The earliest timer other than that of the status message.
    fn work_deadline(&self) -> Option<Instant> {
        let hope = self.changing.hopes_until.filter(|_| self.primary() == self.me);
        let changing = self.changing.deadline;
        let (held, show, signs) = (self.fast.deadline(), self.show_at(), self.signs_at());
        let (deferred, round) = (self.deferred.deadline(), self.schedule.rounds.deadline());
        let all =
            [self.late_at(), self.primary_timeout_at(), changing, hope, held, deferred, show, signs, round];
        all.into_iter().flatten().min()
    }

    /// Takes a peer's message. What it says is not yet believed.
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
        // Links know members and clients alone, so whoever is no member here is one of an epoch before or to come.
        if is_peer {
            self.weigh(now, from, message, out);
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
            Message::ChunkRequest { slot, offset, round, ranges } => {
                self.on_chunk_request(from, super::bft::ChunkRequest { slot, offset, round, ranges }, out);
            }
            Message::Chunk { round, slot, stamp, offset, total, body } => {
                let chunk = super::bft::Chunk { round, slot, stamp, offset, total, body };
                self.on_chunk(now, from, chunk, out);
            }
        }
    }

    /// Who leads a view of this epoch: "the primary of a view is the replica p such that p = v mod n" (TOCS 2002, 4.1).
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
    /// A message that waits for everything written so far. Whatever it speaks of is among that.
    fn say(&self, to: Target, message: Message, out: &mut Outbox) {
        let ticket = out.last_ticket();
        out.send_after(ticket, to, message);
    }
    fn job(&mut self) -> JobId {
        self.next_job.0 += 1;
        self.next_job
    }

    /// Own words become durable: they count.
    fn durable(&mut self, now: Instant, ticket: Ticket, out: &mut Outbox) {
        while let Some(&(at, spoken)) = self.unspoken.front()
            && at <= ticket
        {
            self.unspoken.pop_front();
            self.spoken(now, spoken, out);
        }
    }

    fn spoken(&mut self, now: Instant, spoken: Spoken, out: &mut Outbox) {
        match spoken {
            Spoken::Accepted { view, vote } if view == self.view && self.active => {
                if let Some(place) = self.slots.get_mut(vote.slot) {
                    place.prepares.add(self.me, vote.digest);
                }
                self.has_written(vote.slot);
                self.check_prepared(now, vote.slot, out);
            }
            Spoken::Prepared { view, vote } if view == self.view && self.active => {
                if let Some(place) = self.slots.get_mut(vote.slot) {
                    place.commits.add(self.me, vote.digest);
                }
                self.convince(Phase::Commit, vote);
                self.check_committed(now, vote.slot, out);
            }
            Spoken::Checkpoint { vote } => {
                self.count_checkpoint(self.me, vote, out);
                self.check_checkpoint_votes(vote.slot, out);
                self.succeed(vote, out);
            }
            // Of a view that was left meanwhile: what was written still stands in P and Q.
            Spoken::Accepted { .. } | Spoken::Prepared { .. } => (),
        }
    }

    fn timeout(&mut self, now: Instant, out: &mut Outbox) {
        if self.changing.deadline.is_some_and(|at| at <= now) {
            self.leave(now, self.view.next(), out);
        }
        if self.primary_timeout_at().is_some_and(|at| at <= now) {
            self.on_primary_timeout(now, out);
        }
        if self.changing.hopes_until.is_some_and(|at| at <= now) {
            self.changing.hopes_until = None;
            self.try_begin(now, None, out);
        }
        if self.show_at().is_some_and(|at| at <= now) {
            self.show_requests(now, out);
        }
        if self.peers.status_at() <= now {
            self.check_performance(now);
            self.look_for_heir(now);
            self.follow_stranded(now, out);
            self.suspect_mac_clients(now);
            self.look_at_signatures(now, out);
            if !self.announce_idle(now, out) {
                self.say_status(now, out);
            }
            self.ask_again(now, out);
            self.consider_complaints(now, out);
        }
    }
}

/// Whether a proposal may be proposed: what a core answers when it may not.
type Admitted = Result<(), RefusalKind>;

/// The position of a view's primary among `members` replicas.
fn primary_index(view: View, leader_offset: usize, members: usize) -> usize {
    ((view.number() + leader_offset as u64) % members as u64) as usize
}

/// Nodes as a set.
fn set(nodes: &[NodeId]) -> NodeSet {
    nodes.iter().copied().collect()
}
