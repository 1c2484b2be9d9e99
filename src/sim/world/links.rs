//! Simulates link state. With several groups, cores stop their timers and rely on two guarantees of a real
//! node: the link to a dead, silent or unreachable peer goes down after a delay, and a link that comes up or
//! loses a message causes `Shard::lost`.

use super::node::{id_of, index_of};
use super::{Event, World};
use quorate_core::base::NodeId;

impl World {
    /// Whether a connection from `node` to `peer` would work now.
    fn is_reachable(&self, node: usize, peer: usize) -> bool {
        let (network, other) = (&self.networks[0], &self.nodes[peer]);
        node != peer
            && other.is_up
            && !other.is_paused
            && network.is_up(node, peer)
            && network.is_up(peer, node)
    }

    fn is_link_stale(&self, node: usize, shard: usize, peer: usize) -> bool {
        let is_linked = self.nodes[node].shards[shard].linked.contains(id_of(peer));
        self.nodes[node].is_up && is_linked != self.is_reachable(node, peer)
    }

    /// Whether every shard knows which of its links work.
    pub(super) fn are_links_current(&self) -> bool {
        let count = self.nodes.len();
        (0..count * count)
            .all(|pair| !self.shards().any(|shard| self.is_link_stale(pair / count, shard, pair % count)))
    }

    /// A node has started without links. Its peers connect anew, even if they never noticed that it was down.
    pub(super) fn connect(&mut self, node: usize) {
        (0..self.nodes.len()).for_each(|peer| self.relink(node, peer));
        self.watch_links();
    }

    /// Schedules a check of every link whose state a shard has wrong, after a node or the network has
    /// changed.
    pub(super) fn watch_links(&mut self) {
        let Some(link_us_max) = self.layout.as_ref().map(|layout| layout.link_us_max) else { return };
        let count = self.nodes.len();
        for (node, peer) in (0..count * count).map(|pair| (pair / count, pair % count)) {
            for shard in self.shards() {
                if self.is_link_stale(node, shard, peer) {
                    let at = self.after_us(link_us_max);
                    self.plan_on(at, node, shard, Event::Link { peer: id_of(peer) });
                }
            }
        }
    }

    /// A shard learns whether its link to `peer` works.
    pub(super) fn check_link(&mut self, node: usize, shard: usize, peer: NodeId) {
        let (now, is_reachable) = (self.local(node), self.is_reachable(node, index_of(peer)));
        let hosted = &mut self.nodes[node].shards[shard];
        let has_come_up = is_reachable && hosted.linked.insert(peer);
        if !is_reachable {
            hosted.linked.remove(peer);
        }
        if hosted.is_shared {
            hosted.shard.links(now, hosted.linked);
        }
        if let Some(trace) = self.tracing(node, shard, None) {
            trace.link(peer, is_reachable);
        }
        if has_come_up {
            self.lose(node, shard, peer);
            self.lose(index_of(peer), shard, id_of(node));
        }
    }
}
