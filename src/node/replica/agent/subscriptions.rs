//! Carries the messages by which nodes tell each other their numbers of subscribers. Only the first shard does.

use super::ReplicaAgent;
use super::detection::outgoing;
use crate::groups::Directory;
use crate::observations::wrap_subscriptions;
use quorate_core::base::{Instant, NodeId, NodeSet, level};
use quorate_core::limits::is_client;
use quorate_core::protocol::Lead;
use quorate_front::Hub;
use quorate_runtime::io::driver::Doorbell;
use std::sync::Arc;

pub(super) struct Subscriptions {
    hub: Hub,
    /// The links and the version of the roster from which the hub's peers were chosen.
    seen: (NodeSet, u64),
    pub deadline: Option<Instant>,
}

impl<E: Lead + Send> ReplicaAgent<E> {
    /// `doorbell` wakes this agent.
    pub(crate) fn sharing_subscriptions(self, directory: &Directory, doorbell: Arc<dyn Doorbell>) -> Self {
        let hub = (self.shard.number() == 0).then(|| directory.routes().latest().fronts.hub().clone());
        let hub = hub.inspect(|hub| hub.set_carrier(doorbell));
        let subscriptions = hub.map(|hub| Subscriptions { hub, seen: Default::default(), deadline: None });
        ReplicaAgent { subscriptions, ..self }
    }

    /// Returns 1 if there was work.
    #[inline]
    pub(super) fn share_subscriptions(&mut self, now: Instant) -> usize {
        let is_due = self.subscriptions.as_ref().is_some_and(|it| {
            it.hub.has_subscription_news()
                || it.seen != (self.linked, self.roster_seen)
                || it.deadline.is_some_and(|at| at <= now)
        });
        if is_due {
            self.send_subscriptions(now);
        }
        usize::from(is_due)
    }

    #[cold]
    fn send_subscriptions(&mut self, now: Instant) {
        self.choose_subscription_peers();
        let Some(Subscriptions { hub, deadline, .. }) = &mut self.subscriptions else { return };
        let messages = &mut self.effects.outgoing;
        *deadline = hub.share_subscriptions(now, |to, payload| {
            messages.push(outgoing(to, wrap_subscriptions(&payload)))
        });
    }

    pub(super) fn receive_subscriptions(&mut self, now: Instant, from: NodeId, payload: &[u8]) {
        self.choose_subscription_peers();
        let reply =
            self.subscriptions.as_ref().and_then(|it| it.hub.receive_subscriptions(now, from, payload));
        self.effects.outgoing.extend(reply.map(|reply| outgoing(from, wrap_subscriptions(&reply))));
    }

    /// A native client has asked for news, as it does when its link comes up.
    pub(super) fn review_subscription_peers(&mut self) {
        self.subscriptions.iter_mut().for_each(|it| it.deadline = Some(self.now));
    }

    /// Witnesses get no messages to deliver, and older releases would never acknowledge.
    fn choose_subscription_peers(&mut self) {
        let Some(Subscriptions { hub, seen, .. }) = &mut self.subscriptions else { return };
        *seen = (self.linked, self.roster_seen);
        let membership = &self.ports.roster.latest().membership;
        let nodes = membership.nodes().without(membership.witnesses);
        let peers = self.heard.peers.iter().filter(|(id, peer)| {
            let is_linked = level::ATOMICITY <= peer.level.get();
            is_linked && (is_client(*id) || nodes.contains(*id)) && !self.following.is_witness
        });
        hub.set_subscription_peers(&Vec::from_iter(peers.map(|(id, _)| *id)));
    }
}
