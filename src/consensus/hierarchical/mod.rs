//! Hierarchical consensus, after Steward (Amir and others, TDSC 2010): each region runs Raft, and the regions
//! are the members of a PBFT *overlay*.
//!
//! [`Hierarchical`] is one node's replica of one group. It composes the two existing cores and has no
//! messages of its own. The region's Raft leader is its *representative*: it runs the overlay core, whose
//! disk is the regional log. A record is durable when the region has committed it, and no message leaves
//! before that. So a change of leader is, to the other regions, the restart of one PBFT replica.
//!
//! There are two kinds of log indexes. The node's log holds *positions* of the regional log. The store and
//! its snapshots have the overlay's *slots*, which are equal in all regions. An *era* is the period in which
//! the group runs one core with one set of signing keys.
//!
//! - `options`: the regions, and the options of both cores.
//! - `entries`: how the overlay's records and commits become regional entries.
//! - `region`: drives the Raft core.
//! - `journal`: the overlay's log, which every node rebuilds from the committed regional entries.
//! - `overlay`: drives the PBFT core, on the representative.
//! - `evidence`: the overlay's proofs of misbehaviour.
//! - `delivery`: hands the overlay's commits to the store.
//! - `transfer`: fetches a state when the regional log has a gap.
//! - `era`: how a core with new signing keys continues from the state of the previous one.
//! - `requests`: the batches and reads of this node, until they are ordered.
//! - `registered`: the entry in the registry.

mod delivery;
mod entries;
mod era;
mod evidence;
mod journal;
mod options;
mod overlay;
mod region;
mod registered;
mod requests;
#[cfg(test)]
mod tests;
mod transfer;

pub(super) use entries::{overlay_records, seed_entries};

use super::raft::Raft;
use super::{FaultKind, Fetched, Input, LogSpace, Outbox, Protocol};
use delivery::Delivery;
use era::Era;
use journal::Journal;
use options::{Layout, Options};
use overlay::{Backoff, Representative, ValueRead};
use quorate_core::base::{GroupId, Instant, JobId, NodeId, NodeSet, Slot, SortedMap, Stamp, Term, Ticket};
use quorate_core::crypto::{ClusterId, Keyring};
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::members::Members;
use quorate_core::wire::{Message, pbft};
use requests::Requests;
use transfer::Transfer;

/// One replica of a hierarchical group. [`Recovery`](super::registry::Recovery) builds it.
pub struct Hierarchical {
    options: Options,
    layout: Layout,
    cluster: ClusterId,
    group: GroupId,
    me: NodeId,
    /// This node's incarnation, which identifies the current run of its process.
    boot: u64,
    era: Era,
    keys: Keyring,
    raft: Raft,
    journal: Journal,
    /// The overlay's view-change timeout, which outlasts a change of representative.
    backoff: Backoff,
    /// Invariant: present only while `raft` leads, in the term in which it was created.
    representative: Option<Box<Representative>>,
    /// The term in which the overlay could not be recovered from the regional log.
    failed_term: Option<Term>,
    /// Proofs of misbehaviour, at most one against each region.
    proofs: Vec<super::bft::FaultProof>,
    delivery: Delivery,
    requests: Requests,
    transfer: Transfer,
    /// The slot and timestamp of the local store's newest durable snapshot.
    snapshot: (Slot, Stamp),
    /// The reads from disk that are under way. Each part of this core has a bounded number.
    jobs: SortedMap<JobId, Job>,
    last_job: JobId,
    /// The ticket (sequence number) of a pending log write that discards the regional log after a snapshot.
    /// Raft's messages wait until that write is durable.
    reset_ticket: Option<Ticket>,
    /// The latest values from the driver, kept for a new representative.
    clock: Stamp,
    linked: Option<NodeSet>,
    log_space: LogSpace,
    /// Whether the driver wants this node to lead (`set_eligible`).
    is_eligible: bool,
}

/// The purpose of a disk read.
enum Job {
    /// The Raft core's own job.
    Region(JobId),
    /// Values that the overlay has asked for.
    Values(ValueRead),
    /// Bodies for the store.
    Delivery,
    /// A chunk of a snapshot for another node.
    Upload,
}

impl Protocol for Hierarchical {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        match input {
            Input::Receive { from, message } => self.receive(now, from, message, out),
            Input::Propose { batch, clock } => self.propose(now, batch, clock, out),
            Input::Read { id } => self.read(now, id, out),
            Input::Clock { clock } => {
                self.clock = clock;
                self.step_overlay(now, Input::Clock { clock });
            }
            Input::Durable { ticket } => {
                self.reset_ticket = self.reset_ticket.filter(|reset| ticket < *reset);
                self.step_region(now, Input::Durable { ticket }, out);
            }
            Input::Applied { slot } => {
                self.delivery.set_applied(slot);
                self.step_overlay(now, Input::Applied { slot });
            }
            Input::Digested { slot, digest } => self.delivery.set_digest(slot, digest),
            Input::Fetched { job, found } => self.fetched(now, job, found, out),
            Input::Snapshotted { slot, bytes } => {
                self.transfer.state_bytes = bytes;
                if let Some(timestamp) = self.delivery.snapshot_timestamp(slot) {
                    self.step_overlay(now, Input::Snapshotted { slot, bytes });
                    self.set_snapshot(slot, timestamp);
                }
            }
            Input::Installed { slot, term, stamp, bytes, meta } => {
                self.transfer.state_bytes = bytes;
                self.installed(now, (slot, stamp), &meta);
                self.step_overlay(now, Input::Installed { slot, term, stamp, bytes, meta });
                self.set_snapshot(slot, stamp);
            }
            Input::Rewound { slot, next } => self.continue_transfer(now, Input::Rewound { slot, next }, out),
            Input::Wanted { slot, ranges } => {
                self.continue_transfer(now, Input::Wanted { slot, ranges }, out)
            }
            Input::Poisoned { slot } => self.continue_transfer(now, Input::Poisoned { slot }, out),
            Input::Lost { peer } => self.lost(now, peer, out),
            Input::Links { linked } => self.set_links(now, linked, out),
            Input::Wake => self.step_region(now, Input::Wake, out),
            // The region keeps its role in the overlay when its leader changes.
            Input::Drain => self.step_region(now, Input::Drain, out),
            Input::Transfer { to } => self.step_region(now, Input::Transfer { to }, out),
            Input::Timeout => self.timeout(now, out),
            // Only an operator's reconfiguration request arrives this way, and the members are fixed.
            Input::Request { .. } => (),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.yield_without_state(now, out);
        self.settle_region(now, out);
        self.deliver(now, out);
        self.backoff.follow(now, &self.journal, self.delivery.delivered);
        self.take_over(now, out);
        self.send_requests(now, out);
        if self.settle_overlay(now, out) {
            self.settle_region(now, out);
        }
        self.compact(now, out);
        self.settle_transfer(now, out);
    }

    fn deadline(&self) -> Option<Instant> {
        let overlay = self.representative.as_ref().and_then(|it| it.deadline());
        [self.raft.deadline(), overlay, self.requests.deadline(), self.transfer.retry_at]
            .into_iter()
            .flatten()
            .min()
    }

    fn check(&self) {
        self.raft.check();
        assert!(self.journal.position <= self.raft.commit());
        self.journal.check(self.raft.log().compacted().slot, self.delivery.delivered);
        self.delivery.check();
        if let Some(representative) = &self.representative {
            assert!(self.raft.is_leader() && representative.term == self.raft.term());
            representative.check();
        }
    }
}

impl Hierarchical {
    /// The Raft core of this node's region.
    pub fn region(&self) -> &Raft {
        &self.raft
    }
    /// The overlay core, while this node represents its region.
    pub fn overlay(&self) -> Option<&super::pbft::Pbft> {
        self.representative.as_ref().map(|it| &it.core)
    }

    fn receive(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        let Some(region) = self.layout.region_of(from).filter(|_| from != self.me) else {
            // The sender is not faulty: it may be a member in an era that this replica has not reached.
            return;
        };
        let is_local = region == self.layout.own;
        match message {
            Message::Raft(message) if is_local => {
                self.step_region(now, Input::Receive { from, message }, out)
            }
            Message::Pbft(message @ (pbft::Message::ChunkRequest { .. } | pbft::Message::Chunk { .. })) => {
                self.receive_transfer(now, from, message, out);
            }
            Message::Pbft(pbft::Message::Request { batch }) if is_local => self.submit(now, batch),
            Message::Pbft(message) if !is_local => self.receive_overlay(now, (from, region), message, out),
            // Raft trusts its peers, so it must never hear a node of another region.
            _ => out.fault(from, FaultKind::OtherProtocol),
        }
    }

    fn fetched(&mut self, now: Instant, job: JobId, found: Fetched, out: &mut Outbox) {
        match self.jobs.remove(&job) {
            Some(Job::Region(job)) => self.step_region(now, Input::Fetched { job, found }, out),
            Some(Job::Values(read)) => self.answer_read(read, found),
            Some(Job::Delivery) => self.delivery.set_fetched(found),
            Some(Job::Upload) => self.upload(job, found, out),
            // The read was for an earlier representative.
            None => (),
        }
    }

    /// Continues from a state that the store has loaded: skips the commits below it, and drops the waiting
    /// batches that it covers.
    fn installed(&mut self, now: Instant, (slot, timestamp): (Slot, Stamp), meta: &SnapshotMeta) {
        self.transfer.finish(slot);
        self.era = Era::new(self.era.epoch, &Members::decode(meta.members.bytes()).unwrap_or_default());
        if self.delivery.delivered < slot {
            self.delivery.jump_to(slot, timestamp);
            self.journal.skip_to(slot);
            meta.settled.iter().for_each(|(origin, last)| self.requests.recall(now, *origin, *last));
        }
    }

    fn set_snapshot(&mut self, slot: Slot, timestamp: Stamp) {
        self.snapshot = self.snapshot.max((slot, timestamp));
        // The overlay core can adopt only a state that it has fetched itself. If it is behind this snapshot,
        // it is dropped and later recovered from the snapshot.
        if self.overlay().is_some_and(|core| core.executed() < slot) || self.must_record_base() {
            self.step_down();
        }
        self.review_eligibility();
    }

    fn lost(&mut self, now: Instant, peer: NodeId, out: &mut Outbox) {
        match self.layout.region_of(peer) {
            Some(region) if region == self.layout.own => {
                self.requests.must_resend |= self.raft.leader() == Some(peer);
                self.step_region(now, Input::Lost { peer }, out);
            }
            Some(region) => self.step_overlay(now, Input::Lost { peer: self.layout.member(region) }),
            None => (),
        }
    }

    fn set_links(&mut self, now: Instant, linked: NodeSet, out: &mut Outbox) {
        self.linked = Some(linked);
        self.step_region(now, Input::Links { linked }, out);
        self.step_overlay(now, Input::Links { linked: self.layout.members_among(linked) });
        if !self.review_eligibility() && self.raft.is_leader() {
            self.step_region(now, Input::Wake, out);
        }
    }

    /// Updates and returns whether this node should lead its region. It should not if it cannot reach a
    /// quorum of regions, or has no state.
    fn review_eligibility(&mut self) -> bool {
        let quorum = self.options.overlay.quorum(self.layout.regions.len()).strong();
        let reached = self.linked.map(|linked| self.layout.members_among(linked.or(self.layout.local())));
        let is_eligible =
            self.is_eligible && !self.lacks_state() && reached.is_none_or(|regions| quorum <= regions.len());
        self.raft.set_eligible(is_eligible);
        is_eligible
    }

    fn timeout(&mut self, now: Instant, out: &mut Outbox) {
        if self.raft.deadline().is_some_and(|at| at <= now) {
            self.step_region(now, Input::Timeout, out);
        }
        if self.overlay().and_then(Protocol::deadline).is_some_and(|at| at <= now) {
            self.step_overlay(now, Input::Timeout);
        }
    }

    fn begin_job(&mut self, job: Job) -> JobId {
        self.last_job.0 += 1;
        self.jobs.insert(self.last_job, job);
        self.last_job
    }
}
