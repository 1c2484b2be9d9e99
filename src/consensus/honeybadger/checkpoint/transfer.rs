//! Lets a lagging HoneyBadgerBFT replica learn what it lacks, and download a certified state.
//!
//! A replica sends its [`Status`] when it starts, enters a membership, or may have lost messages to a peer. A
//! peer in a later membership answers with epoch certificates. A peer in the same membership offers the
//! snapshot up to which it has compacted its log. The replica downloads an offered state if its committed
//! slot stays below it without advancing. A replica is *fenced* while it waits at the end of a membership for
//! the certificate of the next.

use super::members::boundary_term;
use super::message::{Message, Stable, Status};
use super::{Checkpointer, Event, Position};
use crate::bft::{Chunk, ChunkRequest, Download, Offer, Uploads, sort_offers};
use crate::{Fetched, Outbox, Target};
use quorate_core::base::{Instant, JobId, NodeId, NodeSet, Slot, SortedMap, Stamp, Term};
use quorate_core::limits::is_client;
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::members::Members;
use std::time::Duration;

/// How often requests are repeated while the replica lags or is fenced.
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// How long the committed slot must stand still before a download begins. It is also the initial timeout for
/// a silent source.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a source doubles whenever `f + 1` sources have timed out, so that no network is too slow.
/// With this many doublings it reaches 18 hours.
const DOUBLINGS_MAX: usize = 16;
/// The least time between two rounds of answers, so that short statuses cannot trigger an unlimited number of
/// certificates.
const ANSWER_PAUSE: Duration = Duration::from_millis(50);
/// Marks the jobs of state transfer. The core numbers its own from zero.
const JOB_BIT: u64 = 1 << 63;

/// The answers that a replica still has to send to its peers, and the transfers in progress.
#[derive(Clone, Default)]
pub(super) struct Transfer {
    pub download: Download<Message>,
    uploads: Uploads,
    /// The number of disk reads started so far, from which their job ids are made.
    jobs: u64,
    /// How many sources have timed out since this replica began to lag.
    timeouts: usize,
    /// The newest snapshot that each member has offered.
    offers: SortedMap<NodeId, Stable>,
    /// The newest unanswered status of each node and native client.
    statuses: SortedMap<NodeId, Status>,
    /// The peers that are to get this replica's status.
    to_inform: NodeSet,
    /// The peers that are to get this replica's signatures and its offer of a snapshot.
    to_help: NodeSet,
    /// The earliest time of the next round of answers.
    answer_at: Instant,
    /// The time of the next retry. It is set while the replica lags or is fenced.
    retry_at: Option<Instant>,
    /// While `retry_at` is set: the committed slot, and since when it has not advanced.
    progress: (Slot, Instant),
}

impl Transfer {
    pub fn note_status(&mut self, from: NodeId, status: Status) {
        self.statuses.insert(from, status);
    }
    pub fn has_offered(&self, member: NodeId, slot: Slot) -> bool {
        self.offers.get(&member).is_some_and(|stable| slot <= stable.checkpoint.state.slot)
    }
    pub fn offer(&mut self, member: NodeId, stable: Stable) {
        self.offers.insert(member, stable);
    }
    pub fn proof_of(&self, slot: Slot) -> Option<&Stable> {
        self.offers.values().find(|stable| stable.checkpoint.state.slot == slot)
    }
    /// Discards all offers when a new membership begins, whose first state is newer than all of them.
    pub fn forget_offers(&mut self) {
        self.offers.clear();
        self.download.finish();
    }
    fn owes_answers(&self) -> bool {
        !self.statuses.is_empty() || !self.to_inform.or(self.to_help).is_empty()
    }
}

impl Checkpointer {
    /// Schedules this replica's status, signatures and offer for a peer that may lack something: it has named
    /// an older membership or compacted entries, or messages to it were lost.
    pub fn help(&mut self, peer: NodeId) {
        if !is_client(peer) && peer != self.me {
            self.transfer.to_inform.insert(peer);
            self.transfer.to_help.insert(peer);
        }
    }

    /// Schedules this replica's status for all members, because it may lack something.
    pub fn ask(&mut self) {
        self.transfer.to_inform = self.transfer.to_inform.or(self.members.nodes);
        self.transfer.to_inform.remove(self.me);
    }

    /// When `settle` is due.
    pub fn deadline(&self) -> Option<Instant> {
        let answer_at = self.transfer.owes_answers().then_some(self.transfer.answer_at);
        answer_at.into_iter().chain(self.transfer.retry_at).chain(self.retention.deadline()).min()
    }

    /// Sends the pending answers, at most once per `ANSWER_PAUSE`: certificates for the statuses received,
    /// this replica's status, and its signatures and offer.
    pub(super) fn answer(&mut self, now: Instant, out: &mut Outbox) {
        if !self.transfer.owes_answers() || now < self.transfer.answer_at {
            return;
        }
        self.transfer.answer_at = now.after(ANSWER_PAUSE);
        let own = Status { membership: self.membership().epoch, slot: self.position.slot };
        for (peer, status) in std::mem::take(&mut self.transfer.statuses) {
            for certificate in self.members.certificates.after(status.membership) {
                out.send(Target::One(peer), Message::Certificate(certificate.clone()));
            }
            if is_client(peer) || status.membership < own.membership {
                continue;
            }
            let Transfer { to_inform, to_help, .. } = &mut self.transfer;
            if own.membership < status.membership { to_inform } else { to_help }.insert(peer);
        }
        for peer in std::mem::take(&mut self.transfer.to_inform).iter() {
            out.send(Target::One(peer), Message::Status(own));
        }
        for peer in std::mem::take(&mut self.transfer.to_help).and(self.members.nodes).iter() {
            let signed = self
                .checkpoints
                .to_repeat(self.me)
                .map(|(checkpoint, signature)| Message::Checkpoint(checkpoint, signature));
            let offer = self.checkpoints.proof.clone().map(Message::Stable);
            let epoch_vote = self.members.epoch_votes.of(self.me).cloned().map(Message::EpochVote);
            signed.chain(offer).chain(epoch_vote).for_each(|message| out.send(Target::One(peer), message));
        }
    }

    /// The certified states above the committed slot. Any member may have the one with which the membership began.
    fn offers(&self) -> Vec<Offer> {
        let offered = |(source, stable): (&NodeId, &Stable)| Offer {
            state: stable.checkpoint.state,
            term: stable.checkpoint.term,
            source: *source,
        };
        let (state, term) = (self.members.base, boundary_term(self.membership().epoch));
        let first = self.members.nodes.iter().map(|source| Offer { state, term, source });
        let is_useful = |offer: &Offer| {
            self.position.slot < offer.state.slot && offer.source != self.me && self.is_member()
        };
        let mut offers: Vec<Offer> =
            self.transfer.offers.iter().map(offered).chain(first).filter(is_useful).collect();
        sort_offers(&mut offers, self.me);
        offers
    }

    /// Whether a certified state above the committed slot is known.
    fn lags(&self) -> bool {
        let offered = self.transfer.offers.values().map(|stable| stable.checkpoint.state.slot);
        self.is_member() && offered.chain([self.members.base.slot]).any(|slot| self.position.slot < slot)
    }

    /// While the replica lags or is fenced, repeats its status or retries the download. A download begins
    /// once the committed slot has stood still for `STALL_TIMEOUT`.
    pub(super) fn catch_up(&mut self, now: Instant, out: &mut Outbox) {
        let slot = self.position.slot;
        if self.transfer.download.target().is_some_and(|target| target.slot <= slot) {
            self.transfer.download.cancel();
        }
        if !self.lags() && !self.is_fenced() {
            (self.transfer.retry_at, self.transfer.timeouts) = (None, 0);
            return;
        }
        if self.transfer.retry_at.is_none() || self.transfer.progress.0 != slot {
            self.transfer.progress = (slot, now);
        }
        if now < *self.transfer.retry_at.get_or_insert(now.after(RETRY_EVERY)) {
            return;
        }
        self.transfer.retry_at = Some(now.after(RETRY_EVERY));
        let (offers, weak) = (self.offers(), self.quorum().weak());
        if let Some(source) = self.transfer.download.source() {
            let timeout = STALL_TIMEOUT * (1 << DOUBLINGS_MAX.min(self.transfer.timeouts / weak));
            self.transfer.download.retry(now, (timeout, weak), &offers, out);
            self.transfer.timeouts += usize::from(self.transfer.download.source() != Some(source));
            return;
        }
        self.ask();
        // A replica that has never committed anything of this membership cannot get there by entries.
        let is_new = slot == Slot::ZERO && 0 < self.membership().epoch;
        if is_new || STALL_TIMEOUT <= now.since(self.transfer.progress.1) {
            self.transfer.download.choose_source(now, None, &offers, out);
        }
    }

    pub(super) fn on_chunk_request(&mut self, from: NodeId, request: ChunkRequest, out: &mut Outbox) {
        if request.slot < self.compacted() && request.offset == 0 && request.ranges.is_empty() {
            self.help(from);
        }
        if let Some(request) = self.transfer.uploads.admit(from, request) {
            self.transfer.jobs += 1;
            let job = JobId(JOB_BIT | self.transfer.jobs);
            self.transfer.uploads.read(job, from, request, self.options.chunk_bytes_max, out);
        }
    }

    pub(super) fn fetched(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        if let Some((from, next)) =
            self.transfer.uploads.send::<Message>(job, found, self.checkpoints.compacted, out)
        {
            self.on_chunk_request(from, next, out);
        }
    }

    pub(super) fn on_chunk(&mut self, now: Instant, from: NodeId, chunk: Chunk, out: &mut Outbox) {
        if self.transfer.download.expects(from, &chunk) {
            let offers = if chunk.body.is_empty() { self.offers() } else { Vec::new() };
            self.transfer.download.receive(now, chunk, &offers, out);
        }
    }

    pub(super) fn poisoned(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let offers = self.offers();
        self.transfer.download.poisoned(now, slot, &offers, out);
    }

    /// Continues from an installed state. The node has verified it against a certified digest, and `term` was
    /// certified with it.
    pub(super) fn installed(&mut self, (slot, term, stamp): (Slot, Term, Stamp), meta: SnapshotMeta) {
        if slot <= self.position.slot {
            return;
        }
        self.position = Position { slot, stamp, next_epoch: term.0 + 1 };
        (self.epoch_end, self.bytes, self.is_snapshot_due) = (slot, 0, false);
        self.members.state =
            Members::decode(meta.members.bytes()).expect("it was read before it was installed");
        self.checkpoints.installed(slot, term);
        self.retention.useless = slot;
        // The source may have offered a newer state since. Without a proof for others, the log is not compacted here.
        let proof = self.transfer.proof_of(slot).cloned();
        if proof.is_some() || slot == self.members.base.slot {
            self.checkpoints.stabilize(slot, proof);
        }
        self.transfer.download.finish();
        self.events.push_back(Event::Installed { position: self.position, settled: meta.settled });
    }
}
