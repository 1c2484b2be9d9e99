//! Lets the origins send the bodies of large batches, so that the PBFT primary orders only their digests. It
//! would otherwise send every byte to every backup.
//!
//! The *origin* of a batch is the member that has submitted it. It sends the batch to the primary, and its
//! body to the other backups. Each of those keeps the body, and tells the primary that it *holds* it. The
//! primary leaves the body out of the pre-prepare for exactly these backups. So a backup still votes only for
//! a value that it has logged whole, and nothing after the pre-prepare changes.
//!
//! The primary *delays* the batch until the backups hold its body, but briefly, and without delaying other
//! origins. It waits only for those that held the origin's last body in time. So an origin that withholds or
//! varies bodies gets them sent by the primary, and a silent backup costs one wait.
//!
//! A backup keeps a body much longer than the primary relies on that. If it still lacks one, as after a
//! restart, it treats the pre-prepare as lost, and the primary resends it with the bodies. The backup then
//! ignores that origin's bodies for a while, in case the origin has caused this.

use super::Pbft;
use crate::{Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Instant, NodeId, SortedMap, Ticket, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{BodyId, Message, Proposal};
use std::collections::VecDeque;
use std::time::Duration;

/// The limits on the bodies that a backup keeps for one origin. A correct one has fewer in flight.
const BODIES_MAX: usize = 64;
const BYTES_MAX: usize = 16 << 20;
/// How long a backup keeps a body that gets no slot.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// How long the primary relies on that.
const RELIED_ON_FOR: Duration = Duration::from_secs(2);

/// What the primary knows about one origin's bodies at one backup.
#[derive(Clone, Debug, Default)]
struct Holder {
    /// The bodies that the backup holds, and since when. Those that it was sent with a pre-prepare have no time:
    /// it drops its copy then, while its `Holds` may still be on the way.
    bodies: VecDeque<(BodyId, Option<Instant>)>,
    /// Whether the origin's batches wait for this backup.
    is_awaited: bool,
}

impl Holder {
    fn position(&self, id: &BodyId) -> Option<usize> {
        self.bodies.iter().position(|(held, _)| held == id)
    }

    fn add(&mut self, id: BodyId, since: Option<Instant>) {
        if self.position(&id).is_none() {
            self.bodies.drain(..(self.bodies.len() + 1).saturating_sub(BODIES_MAX));
            self.bodies.push_back((id, since));
        }
    }
}

/// The bodies that are on their way to a slot in the current view.
#[derive(Clone, Debug, Default)]
pub(super) struct Bodies {
    /// As a backup: each origin's bodies, with their times of arrival.
    kept: SortedMap<NodeId, VecDeque<(BodyId, Body, Instant)>>,
    /// As a backup: when a body of each origin was last found missing.
    missed_at: SortedMap<NodeId, Instant>,
    /// As primary: by origin and backup.
    holders: SortedMap<(NodeId, NodeId), Holder>,
    /// As primary: the batches that get no slot yet, and until when.
    delayed: SortedMap<BodyId, Instant>,
}

impl Bodies {
    pub fn is_delayed(&self, batch: &Batch) -> bool {
        !self.delayed.is_empty() && self.delayed.contains_key(&BodyId::of_batch(batch))
    }

    /// When the first delay ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.delayed.values().copied().min()
    }

    /// Ends the delays that are over, and drops the bodies that have waited too long for a slot.
    pub fn expire(&mut self, now: Instant) {
        let late = Vec::from_iter(self.delayed.iter().filter(|(_, end)| **end <= now).map(|(id, _)| *id));
        for id in late {
            self.delayed.remove(&id);
            for (_, holder) in self.holders.range_mut((id.origin, NodeId(0))..=(id.origin, NodeId(u8::MAX))) {
                holder.is_awaited &= holder.position(&id).is_some();
            }
        }
        for bodies in self.kept.values_mut() {
            while bodies.pop_front_if(|(.., since)| KEPT_FOR <= now.since(*since)).is_some() {}
        }
    }

    /// Ends the delay of a batch, because a backup is timing it.
    pub fn hurry(&mut self, batch: &Batch) {
        self.delayed.remove(&BodyId::of_batch(batch));
    }

    /// Whether a backup that is worth waiting for lacks the body.
    fn is_missing(&self, id: &BodyId) -> bool {
        let mut holders = self.holders.range((id.origin, NodeId(0))..=(id.origin, NodeId(u8::MAX)));
        holders.any(|(_, holder)| holder.is_awaited && holder.position(id).is_none())
    }

    /// Whether `backup` holds the body. It holds it for one pre-prepare only.
    fn take_held(&mut self, now: Instant, backup: NodeId, id: &BodyId) -> bool {
        let Some(holder) = self.holders.get_mut(&(id.origin, backup)) else { return false };
        let since = holder.position(id).and_then(|at| holder.bodies.remove(at)?.1);
        let is_held = since.is_some_and(|since| now.since(since) < RELIED_ON_FOR);
        if !is_held {
            holder.add(*id, None);
        }
        is_held || canary::on(Canary::OmitsUnheldBody)
    }

    fn take_kept(&mut self, id: &BodyId) -> Option<Body> {
        let bodies = self.kept.get_mut(&id.origin)?;
        bodies.remove(bodies.iter().position(|(kept, ..)| kept == id)?).map(|(_, body, _)| body)
    }

    /// Puts the omitted bodies into the proposals, and drops the copies of the others. Returns whether all
    /// proposals are whole.
    pub fn complete(&mut self, now: Instant, proposals: &mut [Proposal]) -> bool {
        for proposal in proposals.iter_mut() {
            if let Some(body) = self.take_kept(&BodyId::of_proposal(proposal)) {
                (proposal.entry.body, proposal.omitted_body) = (body, None);
            } else if proposal.omitted_body.is_some() {
                self.missed_at.insert(proposal.entry.origin.node, now);
            }
        }
        proposals.iter().all(|proposal| proposal.omitted_body.is_none())
    }
}

impl Pbft {
    fn is_large(&self, body: &Body) -> bool {
        self.options.shared_body_bytes_min <= body.len()
    }

    /// As a backup, sends the body of this node's batch to the other backups.
    pub fn share_body(&mut self, now: Instant, batch: &Batch, out: &mut Outbox) {
        if !self.is_large(&batch.body) || !self.active || !self.is_member() || self.is_primary() {
            return;
        }
        // With its signature, a Byzantine backup could relay the batch, which would end its delay.
        let batch = Batch { signature: Signature::NONE, ..batch.clone() };
        for backup in self.others().filter(|node| *node != self.primary()) {
            out.send(Target::One(backup), Message::Body { batch: batch.clone() });
        }
        self.on_body(now, self.me, batch, out);
    }

    /// Keeps a body that has come from its origin, unless its batch has already got a slot.
    pub(super) fn on_body(&mut self, now: Instant, from: NodeId, batch: Batch, out: &mut Outbox) {
        let has_failed = self.bodies.missed_at.get(&from).is_some_and(|at| now.since(*at) < KEPT_FOR);
        if from != batch.origin.node || !self.active || self.is_primary() || has_failed {
            return;
        }
        let (id, is_late) = (BodyId::of_batch(&batch), self.requests.has_slot(&batch));
        let kept = self.bodies.kept.entry(from).or_default();
        let bytes = batch.body.len() + kept.iter().map(|(_, body, _)| body.len()).sum::<usize>();
        if BODIES_MAX <= kept.len() || BYTES_MAX < bytes || kept.iter().any(|(other, ..)| *other == id) {
            return;
        }
        if !is_late {
            kept.push_back((id, batch.body, now));
        }
        // Even a late body shows the primary that waiting for the next one can pay.
        let body = if is_late { BodyId { origin: from, ..BodyId::default() } } else { id };
        out.send(Target::One(self.primary()), Message::Holds { view: self.view, body });
    }

    pub(super) fn on_holds(&mut self, now: Instant, from: NodeId, view: View, id: BodyId) {
        if view != self.view || !self.is_primary() || !self.members.contains(&id.origin) {
            return;
        }
        let holder = self.bodies.holders.entry((id.origin, from)).or_default();
        holder.add(id, Some(now));
        holder.is_awaited = true;
        if !self.bodies.is_missing(&id) {
            self.bodies.delayed.remove(&id);
        }
    }

    /// As primary, delays a batch that has just been scheduled, if backups are about to hold its body.
    pub(super) fn await_holders(&mut self, now: Instant, id: BodyId, body: &Body) {
        if self.is_large(body) && self.bodies.is_missing(&id) {
            let end = now.after(self.hold_max());
            self.bodies.delayed.insert(id, end);
        }
    }

    /// Sends a pre-prepare to each backup, without the bodies that it holds.
    pub(super) fn send_pre_prepare(
        &mut self,
        now: Instant,
        after: Ticket,
        message: Message,
        out: &mut Outbox,
    ) {
        let Message::PrePrepare { view, proposals, signature } = &message else { unreachable!("it is one") };
        let (me, bytes_min) = (self.me, self.options.shared_body_bytes_min);
        let is_shared = |it: &Proposal| bytes_min <= it.entry.body.len() && it.entry.origin.node != me;
        if self.bodies.holders.is_empty() || !proposals.iter().any(is_shared) {
            return out.send_after(after, Target::Others, message);
        }
        for backup in self.members.iter().copied().filter(|node| *node != me) {
            let mut proposals = proposals.clone();
            for proposal in proposals.iter_mut().filter(|it| is_shared(it)) {
                if self.bodies.take_held(now, backup, &BodyId::of_proposal(proposal)) {
                    proposal.omitted_body = Some(std::mem::take(&mut proposal.entry.body).digest());
                }
            }
            let message = Message::PrePrepare { view: *view, proposals, signature: *signature };
            out.send_after(after, Target::One(backup), message);
        }
    }
}
