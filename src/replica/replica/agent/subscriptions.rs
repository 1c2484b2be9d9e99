//! Carries the messages by which nodes exchange their subscriber counts. Only the first shard does this.

use super::ReplicaAgent;
use super::detection::outgoing;
use quorate_core::base::{Instant, NodeId};

impl ReplicaAgent {
    /// Returns 1 if there was work.
    #[inline]
    pub(super) fn share_subscriptions(&mut self, now: Instant) -> usize {
        let is_due = self.subscriptions.as_ref().is_some_and(|it| it.is_due(now));
        if is_due {
            self.send_subscriptions(now);
        }
        usize::from(is_due)
    }

    #[cold]
    fn send_subscriptions(&mut self, now: Instant) {
        self.review_subscription_peers();
        let Some(subscriptions) = &mut self.subscriptions else { return };
        subscriptions.send(now, |to, body| self.effects.outgoing.push(outgoing(to, body)));
    }

    pub(super) fn receive_subscriptions(&mut self, now: Instant, from: NodeId, payload: &[u8]) {
        self.review_subscription_peers();
        let reply = self.subscriptions.as_ref().and_then(|it| it.receive(now, from, payload));
        self.effects.outgoing.extend(reply.map(|reply| outgoing(from, reply)));
    }

    /// Call it when the members or the links may have changed. A native client shows that its link is up by asking for the catalog.
    #[cold]
    pub(super) fn review_subscription_peers(&self) {
        if let Some(subscriptions) = &self.subscriptions {
            subscriptions.choose_peers(self.shard.origin().node, &self.ports.membership.latest().membership);
        }
    }
}
