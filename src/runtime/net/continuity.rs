//! Rollback detection: whether a node may join its peers with the state that it has.
//!
//! Each node remembers the last incarnation (one run of a node) and log position that it saw of every peer,
//! and tells the peer in the authenticated part of the handshake. A node whose data directory never went
//! through that state refuses the link, before it can send a vote over it, and stops. A member that does not
//! support the group's feature level is refused too.

use quorate_core::base::canary::{self, Canary};
use quorate_core::base::incarnation::History;
use quorate_core::base::level::Levels;
use quorate_core::base::{NodeId, SharedCounter, Stamp};
use quorate_core::wire::hop::PeerCounters;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// What two members tell each other in the handshake.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Greeting {
    /// The receiver's last incarnation that the sender saw; 0 for none.
    pub incarnation: u64,
    /// The highest durable log position that the receiver has reported to the sender.
    pub position: u64,
    /// The sender's wall clock.
    pub clock: Stamp,
    /// The incarnation and position that each of the sender's shards saw, if it has several.
    pub shards: Vec<(u64, u64)>,
}

impl Greeting {
    pub fn encode(&self) -> Vec<u8> {
        let shards = self.shards.iter().flat_map(|seen| <[u64; 2]>::from(*seen));
        [self.incarnation, self.position, self.clock.0]
            .into_iter()
            .chain(shards)
            .flat_map(u64::to_le_bytes)
            .collect()
    }
    /// Decodes a greeting: the incarnation, position and clock, and then a pair for each shard.
    pub fn decode(bytes: &[u8]) -> Option<Greeting> {
        let (header, rest) = bytes.as_chunks().0.split_first_chunk()?;
        let [incarnation, position, clock] = header.map(u64::from_le_bytes);
        let shards = rest.as_chunks::<2>().0.iter().map(|seen| seen.map(u64::from_le_bytes).into()).collect();
        Some(Greeting { incarnation, position, clock: Stamp(clock), shards })
    }
}

/// The state that one shard shares with the node's other shards. A rollback may be detectable in only one
/// shard, and then none of them may vote. Each handshake therefore carries and checks the evidence of all
/// shards.
pub(crate) struct ShardState {
    pub own: Continuity,
    pub peers: BTreeMap<NodeId, PeerCounters>,
}

/// The states of a node's shards, which are set before the first link. Empty on a node with a single shard.
#[derive(Clone, Default)]
pub struct Shards(pub(crate) Arc<[OnceLock<ShardState>]>);

impl Shards {
    /// For a node with `count` shards.
    pub fn new(count: usize) -> Shards {
        Shards((0..count).map(|_| OnceLock::new()).collect())
    }

    /// The incarnation and log position that each shard saw of `peer`. A shard that still tracks an earlier
    /// member with that node id (another `generation`) has no evidence against this one, and reports zeros.
    pub(crate) fn seen(&self, peer: NodeId, generation: u64) -> Vec<(u64, u64)> {
        let seen = |shard: &OnceLock<ShardState>| {
            let counters = shard.get()?.peers.get(&peer)?;
            let is_same = || counters.generation.get() == generation;
            is_same().then(|| counters.seen()).filter(|_| is_same())
        };
        self.0.iter().map(|shard| seen(shard).unwrap_or_default()).collect()
    }

    /// The evidence, if the greeting of `peer` shows that any shard of `me` has lost durable state.
    pub(crate) fn contradiction(&self, me: NodeId, peer: NodeId, greeting: &Greeting) -> Option<String> {
        self.0
            .iter()
            .zip(&greeting.shards)
            .find_map(|(shard, seen)| shard.get()?.own.contradiction(me, peer, *seen))
    }
}

/// What a member knows of its own state.
#[derive(Clone, Debug, Default)]
pub struct Continuity {
    /// This node's earlier incarnations, as its superblock records them, and where the log ended after each.
    pub history: History,
    /// The number of the log's newest durable batch.
    pub position: SharedCounter,
    /// The node's feature levels.
    pub levels: Levels,
    /// Peers may be Byzantine, so the claim of a single one must not stop this node.
    pub is_byzantine: bool,
}

impl Continuity {
    /// The feature level that members must support. While the store replays the log, only the level stored on
    /// disk (in the superblock) is up to date.
    pub(crate) fn level_min(&self) -> u64 {
        self.levels.in_force.get().max(self.levels.stored.get())
    }

    /// The evidence, if the greeting of `peer` shows that `me` has lost durable state.
    pub(crate) fn contradiction(
        &self,
        me: NodeId,
        peer: NodeId,
        (incarnation, position): (u64, u64),
    ) -> Option<String> {
        let reached = self.history.end_of(incarnation).unwrap_or(self.position.get());
        if canary::on(Canary::RollbackUnnoticed) {
            None
        } else if self.history.lacks(incarnation) {
            Some(format!(
                "node {peer} saw a start of node {me} (incarnation {incarnation}) that its directory does not record"
            ))
        } else if reached < position {
            Some(format!(
                "node {peer} saw the log of node {me} durable up to batch {position}, but it ended at batch {reached}"
            ))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_start_and_a_lost_end_of_the_log_are_found_even_after_the_log_has_grown_again() {
        let mut history = History::default().with(10).with(20);
        history.recovered(|_| 5);
        let own = Continuity { history, position: SharedCounter::new(9), ..Continuity::default() };
        let is_lost = |(incarnation, position)| {
            let greeting = Greeting { incarnation, position, clock: Stamp(1), shards: vec![(2, 3)] };
            assert_eq!(Greeting::decode(&greeting.encode()), Some(greeting));
            own.contradiction(NodeId(1), NodeId(2), (incarnation, position)).is_some()
        };
        assert_eq!([(0, 0), (10, 5), (20, 9)].map(is_lost), [false; 3]);
        assert_eq!([(15, 0), (10, 6), (20, 10)].map(is_lost), [true; 3]);
        assert_eq!(Greeting::decode(&[0; 23]), None);
    }
}
