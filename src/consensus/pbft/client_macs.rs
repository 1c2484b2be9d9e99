//! Batches that a native client authenticates with one MAC per replica instead of a signature
//! (`Options::client_macs`; TOCS 2002, 5.2). A native client speaks PBFT directly. It sends these MACs to the
//! primary, which forwards them in its pre-prepare.
//!
//! A MAC convinces only one replica. So a backup accepts such a batch if its own MAC is valid, if the client
//! has also signed the batch, or if `f + 1` replicas have accepted it, one of which is correct. Until then
//! the backup *doubts* the slot, and sends no prepare for it. A `Place` holds the agreement state of one
//! slot.
//!
//! A client whose MACs convince only the primary can thus stall a slot and all later ones. This is the
//! big-MAC attack (Clement and others, "Making Byzantine Fault Tolerant Systems Tolerate Byzantine Faults",
//! NSDI 2009, 3). A client that causes this once must sign from then on. Clients sign every retry anyway, and
//! an occasional batch. A replica cannot tell whether the client or the primary was at fault, but a correct
//! client loses only the time that signing takes.

use super::Pbft;
use super::slots::Place;
use crate::Outbox;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot, SortedSet};
use quorate_core::crypto::Signature;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Proposal, Vote, batch_of, signed_batch};

/// How many request streams of one client are accepted without a signature. A correct client has fewer, and
/// this bounds a Byzantine one.
const LANES_MAX: u8 = 4;

/// The clients that must sign, and the slots that this replica doubts.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientMacs {
    /// The clients whose MACs have stalled the group since this replica started.
    must_sign: SortedSet<NodeId>,
    /// The slots of this view whose batches this replica cannot authenticate yet.
    doubts: SortedSet<Slot>,
}

impl Pbft {
    /// Whether this batch is authenticated only by a native client's MACs.
    pub(super) fn is_mac_only(&self, batch: &Batch) -> bool {
        self.options.client_macs && batch.origin.lane < LANES_MAX && self.is_unsigned(batch)
    }

    /// Whether the batch is from a known native client and has no signature.
    fn is_unsigned(&self, batch: &Batch) -> bool {
        let client = batch.origin.node;
        client != OPERATOR
            && batch.signature == Signature::NONE
            && !self.members.contains(&client)
            && self.keys.knows(client)
    }

    /// Whether a native client must sign this batch before it is ordered. The client is notified, because its
    /// configuration may be older than this replica's.
    pub(super) fn wants_signature(&self, batch: &Batch) -> bool {
        let is_believed = self.is_mac_only(batch) && !self.must_sign(batch.origin.node);
        self.is_unsigned(batch) && !is_believed && !canary::on(Canary::ProposeUnchecked)
    }

    /// Whether the primary must not order this client's batches on the strength of a MAC alone.
    pub(super) fn must_sign(&self, client: NodeId) -> bool {
        self.client_macs.must_sign.contains(&client) && !canary::on(Canary::ProposeUnchecked)
    }

    /// Rechecks all doubted slots after a signed batch has arrived, because one of them may hold that batch.
    pub(super) fn reconsider_all(&mut self, out: &mut Outbox) {
        for slot in self.client_macs.doubts.clone() {
            self.reconsider(slot, out);
        }
    }

    /// Stores an assignment whose batch this replica cannot authenticate yet.
    pub(super) fn doubt(&mut self, now: Instant, vote: Vote, proposal: Proposal, out: &mut Outbox) {
        self.slots.keep(vote, proposal, true);
        let place = self.slots.at(vote.slot);
        assert!(place.assigned == Some(vote.digest) && place.mac_only && !place.accepted);
        (place.doubted, place.since) = (true, now);
        self.client_macs.doubts.insert(vote.slot);
        self.reconsider(vote.slot, out);
    }

    /// Whether the client has also signed this batch, or the batch can have no effect regardless of who made
    /// it.
    fn is_believed(&self, batch: &Batch) -> bool {
        self.requests.is_pending(batch) || self.requests.is_settled(batch)
    }
    /// Whether the batch carries a valid client MAC for this replica.
    pub(super) fn has_valid_mac(&self, batch: &Batch) -> bool {
        let signed = || signed_batch(self.group, batch);
        batch.macs.of(self.me).is_some_and(|mac| self.keys.is_from(batch.origin.node, &signed(), mac))
    }

    /// Accepts a doubted assignment if its batch can now be trusted.
    pub(super) fn reconsider(&mut self, slot: Slot, out: &mut Outbox) {
        if !self.client_macs.doubts.contains(&slot) {
            return;
        }
        let doubted = |place: &&Place| place.doubted;
        let Some(place) = self.slots.get(slot).filter(doubted) else {
            self.client_macs.doubts.remove(&slot);
            return;
        };
        let digest = place.assigned.expect("it is doubted because it was assigned");
        let batch = place.value(digest).and_then(batch_of);
        // "f + 1 replicas have accepted it": the primary is one of them.
        let attested = self.quorum.weak() <= place.prepares.count(digest) || place.committed == Some(digest);
        if attested || batch.is_some_and(|batch| self.is_believed(&batch)) {
            let since = place.since;
            self.client_macs.doubts.remove(&slot);
            self.slots.at(slot).doubted = false;
            self.accept(since, Vote { slot, digest }, None, out);
        }
    }

    /// Requires signatures from clients whose MAC-only batches stall the group: their slot still waits for
    /// the backups, although a higher slot has been prepared.
    pub(super) fn suspect_mac_clients(&mut self, now: Instant) {
        let is_prepared = |place: &Place| place.p.is_some_and(|(_, view)| view == self.view);
        let highest = self.slots.iter().rev().find(|(_, place)| is_prepared(place)).map(|(slot, _)| slot);
        self.blame(now, |slot, _| highest.is_some_and(|highest| slot < highest));
    }

    /// At the end of a view, requires signatures from the clients whose slots are still doubted. The primary,
    /// which has no doubts, counts all of its stalled MAC-only slots.
    pub(super) fn clear_doubts(&mut self, now: Instant) {
        let is_primary = self.is_primary();
        self.blame(now, |_, place| place.doubted || is_primary);
        self.client_macs.doubts.clear();
    }

    /// Requires signatures from the clients whose MAC-only batches have stalled a slot for which `counts` is
    /// true.
    fn blame(&mut self, now: Instant, counts: impl Fn(Slot, &Place) -> bool) {
        let waits = |place: &Place| self.peers.stall_after() <= now.since(place.since);
        let held =
            self.slots.above(self.executed).filter(|(slot, place)| waits(place) && counts(*slot, place));
        let clients: Vec<NodeId> = held.filter_map(|(_, place)| place.held_up_by()).collect();
        self.client_macs.must_sign.extend(clients);
    }
}
