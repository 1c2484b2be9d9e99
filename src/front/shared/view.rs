//! [`View`]: the information about the node and the cluster that clients can query. It consists of fixed facts, and of shared counters that other agents publish.

use crate::batching::reply_size::Extent;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Digest, Instant, NodeId, SharedCounter};
use quorate_core::wire::current_membership::SharedMembership;
use quorate_core::wire::hop::FollowerCounters;
use std::time::Duration;

/// A node of the cluster as clients see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The host that clients connect to.
    pub host: String,
    /// The port that clients connect to; 0 for a Unix socket.
    pub port: u16,
}

/// Shared counters that other agents publish. Each has one writer.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The leader's id; 0 for none.
    pub leader: SharedCounter,
    /// The current term.
    pub term: SharedCounter,
    /// The number of replicas that exchange messages with each other for each batch; 0 if only a leader sends
    /// to the others. It follows the membership.
    pub replicas: SharedCounter,
    /// The newest committed slot.
    pub committed: SharedCounter,
    /// The newest applied slot.
    pub applied: SharedCounter,
    /// The sizes of the store and of its largest keys and values. `extent.memory` counts against the memory
    /// limit.
    pub extent: Extent,
    /// The group's feature level as far as this node has applied the log; 0 while it is unknown.
    pub level: SharedCounter,
    /// Keys in the store.
    pub keys: SharedCounter,
    /// How many of those keys expire.
    pub expiring: SharedCounter,
    /// The state of the followers, while this node leads.
    pub followers: Vec<(NodeId, FollowerCounters)>,
    /// 1 once the node has loaded its state; before that commands get `-LOADING`.
    pub loaded: SharedCounter,
    /// 1 once the node is shutting down: pending commands are answered, and no more are read.
    pub drain: SharedCounter,
    /// Bit `n` is set while this node has no link to node `n`.
    pub unlinked: SharedCounter,
    /// The number of open connections. The front end publishes it.
    pub connections: SharedCounter,
    /// 1 once the node is shutting down and every connection is answered and closed. The front end publishes
    /// it.
    pub drained: SharedCounter,
}

/// The node and cluster information that clients can query.
#[derive(Clone, Debug)]
pub struct View {
    /// This node's id.
    pub node: NodeId,
    /// The cluster's id.
    pub cluster: u128,
    /// How many times this node has been started (the superblock's generation).
    pub incarnation: u64,
    /// All members, by id.
    pub members: Vec<Member>,
    /// If the membership can change: the current membership, and how many of its changes this view has seen.
    pub membership: Option<(SharedMembership, u64)>,
    /// The limit of the store's logical bytes; 0 for none.
    pub memory_max: u64,
    /// The operating system's id of this process.
    pub process: u32,
    /// The values that change while the node runs.
    pub facts: Facts,
}

/// Another member, as this node sees it while it leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Follower<'a> {
    /// The member that this describes.
    pub member: &'a Member,
    /// Its log durably matches the leader's up to this slot.
    pub matched: u64,
    /// The time since its last message.
    pub silent: Duration,
    /// Whether it is being sent a snapshot.
    pub restored: bool,
}

/// A follower that is silent for this long counts as disconnected, because it answers every heartbeat.
const SILENT_MAX: Duration = Duration::from_secs(3);

/// The Redis version that the node reports. Clients may expect its commands and replies.
pub const REDIS_VERSION: &str = "7.4.0";

/// The name of a node in Redis's cluster and Sentinel commands: 40 hexadecimal digits.
pub(crate) fn name_of(cluster: u128, node: NodeId) -> String {
    let mut named = cluster.to_le_bytes().to_vec();
    named.push(node.0);
    to_hex(&Digest::of(&named).0[..20])
}

impl Member {
    /// The node that clients reach at `address`: `host:port`, or the path of a Unix socket.
    pub fn at(node: NodeId, address: &str) -> Member {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
        // Redis gives an IPv6 address without brackets, and clients pass it to the resolver as it is.
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Member { node, host: host.to_string(), port: port.parse().unwrap_or(0) }
    }
}

impl View {
    /// Updates `members` if the membership has changed.
    pub(crate) fn follow(&mut self) {
        let Some((membership, seen)) = &mut self.membership else { return };
        if let Some(current) = membership.news(seen) {
            // A witness serves no client.
            let members =
                current.membership.members.iter().filter(|m| !current.membership.witnesses.contains(m.id));
            self.members = members.map(|member| Member::at(member.id, &member.client)).collect();
        }
    }
    /// This node's entry in `members`.
    pub(crate) fn own(&self) -> Option<&Member> {
        self.member(self.node)
    }
    /// Returns the member with id `node`, if there is one.
    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.node == node)
    }
    /// The leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.facts.leader.get() {
            0 => None,
            node => u8::try_from(node).ok().map(NodeId),
        }
    }
    /// Whether this node leads.
    pub(crate) fn leads(&self) -> bool {
        self.leader() == Some(self.node)
    }
    /// The followers from which this node has heard recently, while it leads.
    pub(crate) fn followers(&self, now: Instant) -> Vec<Follower<'_>> {
        let seen = |(node, counters): &(NodeId, FollowerCounters)| {
            let silent = now.since(Instant(counters.heard.get()));
            let (matched, restored) = (counters.matched.get(), counters.restored.get() == 1);
            Some(Follower { member: self.member(*node)?, matched, silent, restored })
        };
        let heard = |follower: &Follower| follower.silent < SILENT_MAX;
        self.facts.followers.iter().filter_map(seen).filter(heard).collect()
    }
    /// The newest slot that a member is known to hold. For another node it is known only while this node
    /// leads.
    pub(crate) fn offset(&self, node: NodeId) -> u64 {
        let counters = || self.facts.followers.iter().find(|(id, _)| *id == node);
        match counters() {
            _ if node == self.node => self.facts.applied.get(),
            Some((_, counters)) if self.leads() => counters.matched.get(),
            _ => 0,
        }
    }
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        name_of(self.cluster, node)
    }
    /// The id of this incarnation of this node: 40 hexadecimal digits.
    pub(crate) fn run_name(&self) -> String {
        let mut named = self.cluster.to_le_bytes().to_vec();
        named.push(self.node.0);
        named.extend_from_slice(&self.incarnation.to_le_bytes());
        to_hex(&Digest::of(&named).0[..20])
    }
    /// How many other nodes have made an acknowledged write durable: a majority, minus the node that
    /// acknowledges.
    pub(crate) fn replicas_of_a_write(&self) -> i64 {
        let voters =
            self.membership.as_ref().map(|(membership, _)| membership.latest().membership.voters().len());
        (voters.unwrap_or(self.members.len()) / 2) as i64
    }
}
