//! State transfer in PBFT. A replica that is too far behind to fetch the committed batches (*values*) one by
//! one downloads a snapshot from any peer, and verifies it against a digest that `f + 1` replicas have
//! signed. If the source sends wrong data, another is asked (TOCS 2002, 6.2).
//!
//! `bft::Download` runs the transfer. This module decides which snapshots are certified, and continues from
//! the one that was installed.

use super::{OwnVote, Pbft};
use crate::bft::pipeline::REQUESTS_MAX;
use crate::bft::{Chunk, ChunkRequest, Download, Offer, TransferMessages, Uploads, sort_offers};
use crate::{Fetched, Outbox, Target};
use quorate_core::base::{Instant, JobId, NodeId, Slot, Stamp, Term};
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::pbft::{Message, Vote};

/// The running snapshot download and uploads.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfer {
    pub download: Download<Message>,
    pub uploads: Uploads,
}

impl Transfer {
    /// Whether a snapshot is being downloaded.
    pub fn is_coming(&self) -> bool {
        self.download.target().is_some()
    }
}

impl TransferMessages for Message {
    fn request(ChunkRequest { slot, offset, round, ranges }: ChunkRequest) -> quorate_core::wire::Message {
        Message::ChunkRequest { slot, offset, round, ranges }.into()
    }
    fn chunk(Chunk { round, slot, stamp, offset, total, body }: Chunk) -> quorate_core::wire::Message {
        Message::Chunk { round, slot, stamp, offset, total, body }.into()
    }
}

impl Pbft {
    /// The snapshots above the executed slot that `f + 1` replicas, and so a correct one, have signed, with
    /// their possible sources. Newest first.
    fn certified(&self) -> Vec<Offer> {
        let votes: Vec<(Vote, NodeId)> = self.checkpoints.votes_above(self.executed).collect();
        let votes_for = |vote: &Vote| votes.iter().filter(|(other, _)| other == vote).count();
        let offer = |(state, source)| Offer { state, term: Term::ZERO, source };
        let mut certified: Vec<Offer> = votes
            .iter()
            .filter(|(vote, _)| self.quorum.weak() <= votes_for(vote))
            .copied()
            .map(offer)
            .collect();
        // The epoch certificate covers the state from which the epoch starts, so any peer may serve it.
        let base = self.epochs.base;
        if self.executed < base.slot {
            certified.extend(self.others().map(|node| offer((base, node))));
        }
        sort_offers(&mut certified, self.me);
        certified
    }

    /// Starts a download if fetching values brings no progress, or retries a stalled download.
    pub(super) fn consider_transfer(&mut self, now: Instant, out: &mut Outbox) {
        let timeout = 4 * self.options.status_every;
        match self.transfer.download.target() {
            Some(target) if target.slot <= self.executed => {
                self.floods.asks(now, REQUESTS_MAX);
                self.transfer.download.cancel();
            }
            Some(_) => {
                let offers = self.certified();
                self.transfer.download.retry(now, (timeout, self.quorum.weak()), &offers, out);
            }
            None if timeout <= now.since(self.peers.executed_at) => {
                let offers = self.certified();
                self.transfer.download.choose_source(now, None, &offers, out);
            }
            None => (),
        }
    }

    /// Switches to another source after a snapshot failed verification, because its source is Byzantine or
    /// has a faulty disk.
    pub(super) fn poisoned(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let offers = self.certified();
        self.transfer.download.poisoned(now, slot, &offers, out);
    }

    pub(super) fn on_chunk_request(&mut self, from: NodeId, request: ChunkRequest, out: &mut Outbox) {
        if let Some(request) = self.transfer.uploads.admit(from, request) {
            let job = self.job();
            self.transfer.uploads.read(job, from, request, self.options.chunk_bytes_max, out);
        }
    }

    /// Sends a snapshot chunk that has been read from disk, and starts on that peer's next request.
    pub(super) fn fetched(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        let newest = self.shippable().unwrap_or_default();
        if let Some((from, next)) = self.transfer.uploads.send::<Message>(job, found, newest, out) {
            self.on_chunk_request(from, next, out);
        }
    }

    pub(super) fn on_chunk(&mut self, now: Instant, from: NodeId, chunk: Chunk, out: &mut Outbox) {
        if self.transfer.download.expects(from, &chunk) {
            let offers = if chunk.body.is_empty() { self.certified() } else { Vec::new() };
            self.transfer.download.receive(now, chunk, &offers, out);
        }
    }

    /// Continues from a snapshot that the store has installed.
    ///
    /// Its checkpoint is stable only if a quorum has reached it, as shown by a correct replica's status or an
    /// epoch certificate. Otherwise this replica just votes for it. If only `f + 1` replicas have reached the
    /// checkpoint, their view-changes may not suffice to start a view there. A view must then start from an
    /// earlier checkpoint, which this replica's view-change would rule out if it called this one stable.
    pub(super) fn installed(
        &mut self,
        now: Instant,
        (slot, stamp): (Slot, Stamp),
        meta: &SnapshotMeta,
        out: &mut Outbox,
    ) {
        self.delivery.applied(slot);
        // Another snapshot may have been requested in the meantime.
        let coming = self.transfer.download.target();
        let certified = self.certified().into_iter().map(|offer| offer.state);
        let vote = coming.into_iter().chain(certified).find(|vote| vote.slot == slot);
        let Some(vote) = vote.filter(|_| self.executed < slot) else { return };
        self.transfer.download.finish();
        self.delivery.clear();
        (self.executed, self.stamp) = (slot, self.stamp.max(stamp));
        self.peers.progressed(now, None);
        self.past.clear();
        self.slots.pass_all(slot);
        self.requests.clear_pending();
        self.requests.pass(slot);
        // This replica may have missed the slot at which another node took over a node position.
        let members = quorate_core::wire::members::Members::decode(meta.members.bytes()).unwrap_or_default();
        for id in members.now().iter().flat_map(|(_, now)| &now.wide_ids) {
            self.requests.forget_executed(id.position());
        }
        meta.settled.iter().for_each(|(origin, last)| self.requests.recall(*origin, *last));
        self.checkpoints.know(vote, stamp);
        self.checkpoints.keep(slot, self.options.snapshot_every);
        self.learn_members(now, vote, &meta.members, out);
        (self.checkpoints.snapshot, self.checkpoints.asked_snapshot) = (slot, slot);
        let attested = self.peers.attested_stable(self.quorum.weak());
        let stable = slot <= attested.max(self.epochs.base.slot).max(self.checkpoints.stable.slot);
        let ticket = self.note_checkpoint(vote, stable, out);
        if stable {
            self.advance_compaction(slot, stamp, out);
            if self.checkpoints.stable.slot < slot {
                self.stabilize(vote, out);
            }
        } else {
            self.undurable_votes.push_back((ticket, OwnVote::Checkpoint { vote }));
            self.send_checkpoint(Target::Others, vote, out);
        }
        self.slots.collect(self.executed);
        self.send_status(now, out);
    }
}
