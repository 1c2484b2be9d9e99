//! Batches of native clients for which no signature stands, but an authenticator: a tag for each replica (`Options::client_macs`;
//! TOCS 2002, 5.2). The client gives it to the primary, which passes it on in its pre-prepare.
//!
//! What a tag proves, it proves to one replica. A backup therefore believes such a batch when its own tag holds, when the client has signed
//! the same, or when `f + 1` replicas have accepted it, one of which is correct; until then it *doubts* the slot: it has no part in
//! preparing it. A client whose tags convince the primary alone can so hold a slot up, and with it all that come after: the big-MAC attack
//! (Clement and others, "Making Byzantine Fault Tolerant Systems Tolerate Byzantine Faults", NSDI 2009, 3). Whoever is seen to do it
//! once must sign from then on, as everybody's second attempt is signed anyway, and a batch now and then. Nobody can say whether the client
//! or the primary lied; a client that did not loses no more than the time of its signatures.

use super::Pbft;
use super::slots::Place;
use crate::Outbox;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot, SortedSet};
use quorate_core::crypto::Signature;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Proposal, Vote, batch_of, signed_batch};

/// Lanes of a client that are listened to without a signature: more than it has, and a bound for one that lies.
const LANES_MAX: u8 = 4;

/// Whom this replica does not believe without a signature, and what it does not believe yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientMacs {
    /// Clients whose tags have held the group up in this life of the replica.
    must_sign: SortedSet<NodeId>,
    /// Slots of this view whose batches this replica cannot believe yet.
    doubts: SortedSet<Slot>,
}

impl Pbft {
    /// Whether nothing but a native client's tags can stand for this batch.
    pub(super) fn is_mac_only(&self, batch: &Batch) -> bool {
        self.options.client_macs && batch.origin.lane < LANES_MAX && self.is_unsigned(batch)
    }

    fn is_unsigned(&self, batch: &Batch) -> bool {
        let client = batch.origin.node;
        client != OPERATOR
            && batch.signature == Signature::NONE
            && !self.members.contains(&client)
            && self.keys.knows(client)
    }

    /// Whether a native client must sign this batch before it is ordered. It is told so: its configuration may be older than this
    /// replica's.
    pub(super) fn wants_signature(&self, batch: &Batch) -> bool {
        let is_believed = self.is_mac_only(batch) && !self.must_sign(batch.origin.node);
        self.is_unsigned(batch) && !is_believed && !canary::on(Canary::ProposeUnchecked)
    }

    /// Whether the primary may order what a client's tag alone vouches for here.
    pub(super) fn must_sign(&self, client: NodeId) -> bool {
        self.client_macs.must_sign.contains(&client) && !canary::on(Canary::ProposeUnchecked)
    }

    /// A batch came that its client has signed: a slot may wait for just this.
    pub(super) fn reconsider_all(&mut self, out: &mut Outbox) {
        for slot in self.client_macs.doubts.clone() {
            self.reconsider(slot, out);
        }
    }

    /// Takes an assignment whose batch this replica cannot believe yet.
    pub(super) fn doubt(&mut self, now: Instant, vote: Vote, proposal: Proposal, out: &mut Outbox) {
        self.slots.keep(vote, proposal, true);
        let place = self.slots.at(vote.slot);
        assert!(place.assigned == Some(vote.digest) && place.mac_only && !place.accepted);
        (place.doubted, place.since) = (true, now);
        self.client_macs.doubts.insert(vote.slot);
        self.reconsider(vote.slot, out);
    }

    /// Whether the client has signed the same, or it has no effect whoever made it.
    fn is_believed(&self, batch: &Batch) -> bool {
        self.requests.is_pending(batch) || self.requests.is_settled(batch)
    }
    /// Whether it carries the client's tag for this replica.
    pub(super) fn has_valid_mac(&self, batch: &Batch) -> bool {
        let said = || signed_batch(self.group, batch);
        batch.macs.of(self.me).is_some_and(|mac| self.keys.is_from(batch.origin.node, &said(), mac))
    }

    /// Accepts a doubted assignment once there is reason to believe it.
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

    /// Who holds the group up by what only tags vouch for must sign: while a slot waits for its backups' belief, one above it has been
    /// prepared.
    pub(super) fn suspect_mac_clients(&mut self, now: Instant) {
        let is_prepared = |place: &Place| place.p.is_some_and(|(_, view)| view == self.view);
        let highest = self.slots.iter().rev().find(|(_, place)| is_prepared(place)).map(|(slot, _)| slot);
        self.blame(now, |slot, _| highest.is_some_and(|highest| slot < highest));
    }

    /// A view ends: whoever's tags were not believed in it must sign. What the primary says it has assigned, and nobody has brought
    /// further, counts at the primary itself alone.
    pub(super) fn leave_doubts(&mut self, now: Instant) {
        let is_primary = self.is_primary();
        self.blame(now, |_, place| place.doubted || is_primary);
        self.client_macs.doubts.clear();
    }

    fn blame(&mut self, now: Instant, counts: impl Fn(Slot, &Place) -> bool) {
        let waits = |place: &Place| self.peers.stall_after() <= now.since(place.since);
        let held =
            self.slots.above(self.executed).filter(|(slot, place)| waits(place) && counts(*slot, place));
        let clients: Vec<NodeId> = held.filter_map(|(_, place)| place.held_up_by()).collect();
        self.client_macs.must_sign.extend(clients);
    }
}
