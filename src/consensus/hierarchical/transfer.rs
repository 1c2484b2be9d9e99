//! [`Transfer`]: state transfer between any two nodes of a hierarchical group.
//!
//! The *regional log* is the Raft log of this node's region. It carries the commits of the *overlay*, the
//! PBFT group among the regions, and the *journal* holds them in decoded form.
//!
//! The regional log has a gap for a node that was far behind, and for the followers of a regional leader that
//! has fetched a state from another region. Such a node fetches a snapshot, from its own region if it can. It
//! verifies the snapshot against the digest that its region has committed, so the source may be Byzantine.
//! Every node answers requests, including those of another region's overlay (PBFT) core.

use super::{Hierarchical, Job};
use crate::bft::trail::STATES_MAX;
use crate::bft::{Chunk, ChunkRequest, Download, Offer, Uploads, Vote};
use crate::{Fetched, Input, Outbox};
use quorate_core::base::{Instant, JobId, NodeId, NodeSet, Slot, Term};
use quorate_core::wire::pbft::Message;

#[derive(Default)]
pub(super) struct Transfer {
    download: Download<Message>,
    uploads: Uploads,
    /// The time of the next retry. It is set while this node needs a state.
    pub retry_at: Option<Instant>,
    /// The size of the newest snapshot that was written or installed since the node started.
    pub state_bytes: u64,
    /// The slot of the state that was requested last, and how many bytes the regional log had grown by at
    /// that time.
    requested: Option<(Slot, u64)>,
}

impl Transfer {
    /// Returns the slot above which the journal must be kept, so that the node can continue from the state
    /// that it fetches (`bft::trail`). `grown` counts the bytes appended to the regional log. Returns `None`
    /// once the log has grown too much for the node to catch up.
    pub fn needs_above(&mut self, grown: u64) -> Option<Slot> {
        if let Some(Vote { slot, .. }) = self.download.target()
            && self.requested.is_none_or(|(last, _)| last != slot)
        {
            self.requested = Some((slot, grown));
        }
        let (slot, since) = self.requested?;
        ((grown - since) / STATES_MAX < self.state_bytes).then_some(slot)
    }

    /// Records that the state at `slot` has been installed.
    pub fn finish(&mut self, slot: Slot) {
        if self.download.target().is_some_and(|target| target.slot <= slot) {
            self.download.finish();
        }
    }
}

impl Hierarchical {
    fn read_chunk(&mut self, from: NodeId, request: ChunkRequest, out: &mut Outbox) {
        if let Some(request) = self.transfer.uploads.admit(from, request) {
            let (job, bytes) = (self.begin_job(Job::Upload), self.options.overlay.chunk_bytes_max);
            self.transfer.uploads.read(job, from, request, bytes, out);
        }
    }

    /// Sends a chunk that has been read from disk.
    pub(super) fn upload(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        if let Some((from, next)) = self.transfer.uploads.send::<Message>(job, found, self.snapshot.0, out) {
            self.read_chunk(from, next, out);
        }
    }

    pub(super) fn receive_transfer(
        &mut self,
        now: Instant,
        from: NodeId,
        message: Message,
        out: &mut Outbox,
    ) {
        match message {
            Message::ChunkRequest { slot, offset, round, ranges } => {
                self.read_chunk(from, ChunkRequest { slot, offset, round, ranges }, out);
            }
            message if self.is_overlay_transferring() => {
                let region = self.layout.region_of(from).filter(|region| *region != self.layout.own);
                if let Some(from) = region.map(|region| self.layout.member(region)) {
                    self.step_overlay(now, Input::Receive { from, message });
                }
            }
            Message::Chunk { round, slot, stamp, offset, total, body } => {
                let chunk = Chunk { round, slot, stamp, offset, total, body };
                if self.transfer.download.expects(from, &chunk) {
                    let offers = if chunk.body.is_empty() { self.offers() } else { Vec::new() };
                    self.transfer.download.receive(now, chunk, &offers, out);
                }
            }
            _ => unreachable!("the caller passes only the messages of a transfer"),
        }
    }

    /// Handles the snapshot manager's answer to a chunk. It assembles one state at a time, and the overlay's
    /// transfer has priority.
    pub(super) fn continue_transfer(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        match input {
            input if self.is_overlay_transferring() => self.step_overlay(now, input),
            Input::Rewound { slot, next } => self.transfer.download.rewound(now, slot, next, out),
            Input::Wanted { slot, ranges } => self.transfer.download.wanted(now, slot, ranges, out),
            Input::Poisoned { slot } => {
                let offers = self.offers();
                self.transfer.download.poisoned(now, slot, &offers, out);
            }
            _ => unreachable!("the caller passes only the inputs of a transfer"),
        }
    }

    /// Starts, retries or cancels this node's download. It runs while the journal has a gap, unless the
    /// overlay core is fetching a state itself.
    pub(super) fn settle_transfer(&mut self, now: Instant, out: &mut Outbox) {
        let (delivered, yields) = (self.delivery.delivered, self.is_overlay_transferring());
        let Transfer { download, retry_at, .. } = &mut self.transfer;
        if download.target().is_some_and(|target| yields || target.slot <= delivered) {
            download.cancel();
        }
        if yields || (download.target().is_none() && !self.journal.has_gap(delivered)) {
            return *retry_at = None;
        }
        if retry_at.is_some_and(|at| now < at) {
            return;
        }
        let interval = self.options.overlay.status_every;
        *retry_at = Some(now.after(interval));
        let (offers, sources) = (self.offers(), self.layout.local().len());
        match self.transfer.download.target() {
            Some(_) => self.transfer.download.retry(now, (4 * interval, sources), &offers, out),
            None => self.transfer.download.choose_source(now, None, &offers, out),
        }
    }

    fn is_overlay_transferring(&self) -> bool {
        self.overlay().is_some_and(|core| core.is_transferring())
    }

    /// Lists the snapshots above the store's state, with every node that may have them: this node's region
    /// first, and within that the newest first.
    fn offers(&self) -> Vec<Offer> {
        let reachable = self.linked.unwrap_or(NodeSet(u64::MAX)).without(NodeSet::from_iter([self.me]));
        let all = self.layout.regions.iter().fold(NodeSet::default(), |all, nodes| all.or(*nodes));
        let mut offers = Vec::new();
        for sources in [self.layout.local(), all.without(self.layout.local())] {
            for (&slot, &digest) in self.journal.snapshots.range(self.delivery.delivered.next()..).rev() {
                let offer = |source| Offer { state: Vote { slot, digest }, term: Term::ZERO, source };
                offers.extend(sources.and(reachable).iter().map(offer));
            }
        }
        offers
    }
}
