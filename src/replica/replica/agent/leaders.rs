//! Tells the other nodes what their Redis Cluster clients must know about this one: its cluster port, and the
//! partitions of the default class that it leads. A node without a replica of a partition would otherwise
//! learn its leader only by forwarding a command there.
//!
//! ```text
//! announcement   cluster port u16, 0 for none · (group u32 · term u64)...
//! ```
//!
//! Announcements only steer clients, so a lost or wrong one costs a hop. They are repeated once a second.

use super::ReplicaAgent;
use crate::observations::Topic;
use bytes::{Buf, BufMut};
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, SortedMap};
use std::time::Duration;

const GROUPS_PER_MESSAGE: usize = 1024;
/// After this time without a repetition, a leader of a lower term is believed, because terms can restart.
const BELIEVED_FOR: Duration = Duration::from_secs(3);

/// The newest term that a leader has announced for each group, and when.
pub(super) type AnnouncedTerms = SortedMap<GroupId, (u64, Instant)>;

impl ReplicaAgent {
    /// Announces everything to those of `to` that are linked.
    pub(super) fn announce_leaders(&mut self, now: Instant, to: NodeSet) {
        self.announced_terms.retain(|_, (_, at)| now.since(*at) < BELIEVED_FOR);
        let groups = self.hosting.groups.hosted(self.hosting.shard).map(|group| group.id);
        let led = Vec::from_iter(groups.filter_map(|id| Some((id, self.term_to_announce(id)?))));
        led.chunks(GROUPS_PER_MESSAGE).for_each(|some| self.announce(to, some));
        if led.is_empty() && self.hosting.shard == 0 && self.cluster_port() != 0 {
            self.announce(to, &[]);
        }
    }

    /// Call it when a group's leader has changed.
    #[cold]
    pub(super) fn announce_leader(&mut self, id: GroupId) {
        if let Some(term) = self.term_to_announce(id) {
            self.announce(self.linked, &[(id, term)]);
        }
    }

    /// The term in which this shard leads a partition of the default class, if a linked node has no replica.
    fn term_to_announce(&self, id: GroupId) -> Option<u64> {
        let (groups, replica) = (&self.hosting.groups, self.shard.replica(id)?);
        let is_news = groups.all.get(&id)?.class.prefix.is_empty()
            && replica.engine.is_leader()
            && !self.linked.without(replica.members()).is_empty();
        is_news.then(|| replica.engine.standing().term)
    }

    fn cluster_port(&self) -> u16 {
        self.hosting.directory.config().client.cluster_port.unwrap_or(0)
    }

    fn announce(&mut self, to: NodeSet, led: &[(GroupId, u64)]) {
        let mut payload = self.cluster_port().to_le_bytes().to_vec();
        for (id, term) in led {
            payload.put_u32_le(id.0);
            payload.put_u64_le(*term);
        }
        self.send_admin(to, &Topic::Leaders.wrap(&payload));
    }

    pub(super) fn receive_leaders(&mut self, now: Instant, from: NodeId, mut payload: &[u8]) {
        let Ok(port) = payload.try_get_u16_le() else { return };
        self.hosting.directory.routes().latest().front_ends.set_cluster_port(from, port);
        while let (Ok(id), Ok(term)) = (payload.try_get_u32_le(), payload.try_get_u64_le()) {
            let Some(group) = self.hosting.groups.all.get(&GroupId(id)) else { continue };
            let is_outdated = self.announced_terms.get(&group.id).is_some_and(|(newest, _)| term < *newest);
            if !group.is_member && group.placement.positions().contains(from) && !is_outdated {
                self.announced_terms.insert(group.id, (term, now));
                group.forwarded.leader.set(from.0.into());
            }
        }
    }

    /// Forgets the cluster ports of nodes that have lost their link, because they may return without one.
    pub(super) fn forget_cluster_ports(&self, nodes: NodeSet) {
        if self.hosting.shard == 0 {
            let routes = self.hosting.directory.routes().latest();
            nodes.iter().for_each(|node| routes.front_ends.set_cluster_port(node, 0));
        }
    }
}
