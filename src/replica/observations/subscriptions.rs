//! [`Subscriptions`]: exchanges the front ends' subscriber counts with peers, over the first shard's connections.

use super::Topic;
use quorate_core::base::{Body, Instant, NodeId, level};
use quorate_core::limits::is_client;
use quorate_core::wire::hop::PeerCounters;
use quorate_core::wire::members::Membership;
use quorate_front::Hub;
use quorate_runtime::io::driver::Doorbell;
use std::collections::BTreeMap;
use std::sync::Arc;

pub struct Subscriptions {
    hub: Hub,
    /// The connections to nodes and native clients.
    links: BTreeMap<NodeId, PeerCounters>,
    /// When `send` is due even if nothing has changed.
    pub deadline: Option<Instant>,
}

impl Subscriptions {
    /// `doorbell` wakes the agent that calls `send`.
    pub fn new(
        hub: Hub,
        links: BTreeMap<NodeId, PeerCounters>,
        doorbell: Arc<dyn Doorbell>,
    ) -> Subscriptions {
        hub.set_carrier(doorbell);
        Subscriptions { hub, links, deadline: None }
    }

    #[inline]
    pub fn is_due(&self, now: Instant) -> bool {
        self.hub.has_subscription_news() || self.deadline.is_some_and(|at| at <= now)
    }

    /// Chooses the peers to exchange counts with. Witnesses have no messages to deliver, and older releases
    /// would never acknowledge.
    pub fn choose_peers(&self, me: NodeId, membership: &Membership) {
        let nodes = membership.nodes().without(membership.witnesses);
        let peers = self.links.iter().filter(|(id, link)| {
            level::V6 <= link.level.get() && (is_client(**id) || nodes.contains(**id)) && nodes.contains(me)
        });
        self.hub.set_subscription_peers(&Vec::from_iter(peers.map(|(id, _)| *id)));
    }

    pub fn send(&mut self, now: Instant, mut send: impl FnMut(NodeId, Body)) {
        self.deadline =
            self.hub.share_subscriptions(now, |to, payload| send(to, Topic::Subscriptions.wrap(&payload)));
    }

    /// Handles a peer's message, and returns the reply.
    pub fn receive(&self, now: Instant, from: NodeId, payload: &[u8]) -> Option<Body> {
        self.hub.receive_subscriptions(now, from, payload).map(|reply| Topic::Subscriptions.wrap(&reply))
    }
}
