//! `CLUSTER`: shows the nodes as a Redis cluster, with the masters that `slots` assigns.
//!
//! As in Redis, a node is either a master or a replica of one master, because some clients would otherwise
//! leave it out when they ask all masters.

use super::{compose, other_subcommand};
use crate::arguments::Args;
use crate::session::slots::{Partition, is_up};
use crate::session::{Session, SessionContext, wrong_number};
use crate::shared::view::{Member, View};
use quorate_catalog::{SLOTS, key_slot};
use quorate_core::base::{GROUP_ONE, NodeId, SortedMap};
use quorate_resp::reply::Writer;
use std::fmt::Write;

/// A member as Cluster clients see it.
struct Node<'a> {
    member: &'a Member,
    /// The cached `View::name_of`, which takes a hash to compute.
    name: String,
    port: u16,
    /// The node itself if it is a master.
    master: NodeId,
}

/// The cluster as this node sees it.
struct Topology<'a> {
    view: &'a View,
    /// In ascending order of slots.
    partitions: Vec<Partition>,
    nodes: SortedMap<NodeId, Node<'a>>,
}

pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    let known = ["INFO", "MYID", "MYSHARDID", "SLOTS", "SHARDS", "NODES", "KEYSLOT"];
    let Some(name) = known.iter().find(|name| args.is(1, name)) else {
        return other_subcommand(session, context, args);
    };
    let count = if *name == "KEYSLOT" { 3 } else { 2 };
    if args.len() != count {
        return session.error(context, &wrong_number(&format!("cluster|{}", name.to_lowercase())));
    }
    compose(session, context, |context, out| match *name {
        "INFO" => out.verbatim(&Topology::of(context).info()),
        "MYID" => out.bulk(context.view.name_of(context.view.node).as_bytes()),
        "MYSHARDID" => out.bulk(context.view.name_of(NodeId(0)).as_bytes()),
        "SLOTS" => Topology::of(context).slots(out),
        "SHARDS" => Topology::of(context).shards(out),
        "NODES" => out.verbatim(&Topology::of(context).nodes()),
        _ => out.integer(i64::from(key_slot(args.at(2)))),
    });
    if *name == "INFO" {
        context.count_groups_as_work();
    }
}

impl<'a> Topology<'a> {
    fn of(context: &'a SessionContext) -> Topology<'a> {
        let (view, partitions) = (&context.view, context.partitions());
        let has_replica = |partition: &Partition, node| {
            let group = context.groups.routes().and_then(|routes| routes.groups.get(&partition.group));
            group.is_some_and(|group| group.availability.voters.contains(node))
        };
        let node = |member: &'a Member| {
            let id = member.node;
            let led = partitions.iter().find(|it| it.master == id);
            let followed = led.or_else(|| partitions.iter().find(|it| has_replica(it, id)));
            let master = followed.unwrap_or(&partitions[0]).master;
            (id, Node { member, name: view.name_of(id), port: context.cluster_port(member), master })
        };
        Topology { view, nodes: view.members.iter().map(node).collect(), partitions }
    }

    /// A master, and then its replicas.
    fn shard(&self, master: NodeId) -> impl Iterator<Item = &Node<'a>> {
        let is_replica = move |it: &&Node| it.master == master && it.member.node != master;
        self.nodes.get(&master).into_iter().chain(self.nodes.values().filter(is_replica))
    }

    /// The masters, in the order of their first slots.
    fn masters(&self) -> Vec<NodeId> {
        let mut all = Vec::new();
        for Partition { master, .. } in &self.partitions {
            all.extend((!all.contains(master)).then_some(*master));
        }
        all
    }

    fn led_by(&self, master: NodeId) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(move |partition| partition.master == master)
    }

    fn info(&self) -> String {
        let leaderless = self.partitions.iter().filter(|partition| !partition.has_leader);
        let failed: usize = leaderless.map(|partition| partition.slots.len()).sum();
        let state = if failed == 0 { "ok" } else { "fail" };
        // An unpartitioned cluster reports a missing leader by its state alone.
        let failed = if self.partitions.len() == 1 { 0 } else { failed };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{term}\r\n\
             cluster_my_epoch:{term}\r\n",
            ok = usize::from(SLOTS) - failed,
            nodes = self.view.members.len(),
            size = self.masters().len(),
            term = self.view.facts.term.get(),
        )
    }

    fn slots(&self, out: &mut Writer) {
        out.array(self.partitions.len());
        for partition in &self.partitions {
            // Like Redis, list only the replicas that a client can expect to reach.
            let listed =
                Vec::from_iter(self.shard(partition.master).filter(|it| is_up(self.view, it.member.node)));
            out.array(2 + listed.len());
            out.integer(i64::from(*partition.slots.start()));
            out.integer(i64::from(*partition.slots.end()));
            for node in listed {
                out.array(4);
                out.bulk(node.member.host.as_bytes());
                out.integer(i64::from(node.port));
                out.bulk(node.name.as_bytes());
                out.array(0);
            }
        }
    }

    fn shards(&self, out: &mut Writer) {
        let masters = self.masters();
        out.array(masters.len());
        for master in masters {
            out.map(2);
            out.bulk(b"slots");
            out.array(2 * self.led_by(master).count());
            for Partition { slots, .. } in self.led_by(master) {
                out.integer(i64::from(*slots.start()));
                out.integer(i64::from(*slots.end()));
            }
            // Front ends know the offsets of group 1 only.
            let has_offsets = self.led_by(master).any(|partition| partition.group == GROUP_ONE);
            out.bulk(b"nodes");
            out.array(self.shard(master).count());
            for Node { member, name, port, .. } in self.shard(master) {
                out.map(7);
                out.bulk(b"id");
                out.bulk(name.as_bytes());
                out.bulk(b"port");
                out.integer(i64::from(*port));
                out.bulk(b"ip");
                out.bulk(member.host.as_bytes());
                out.bulk(b"endpoint");
                out.bulk(member.host.as_bytes());
                out.bulk(b"role");
                out.bulk(if member.node == master { b"master" } else { b"replica" });
                out.bulk(b"replication-offset");
                out.integer(if has_offsets { self.view.offset(member.node) as i64 } else { 0 });
                out.bulk(b"health");
                out.bulk(if is_up(self.view, member.node) { b"online" } else { b"fail" });
            }
        }
    }

    /// Each node has one line.
    fn nodes(&self) -> String {
        let (view, mut lines) = (self.view, String::new());
        for Node { member, name, port, master } in self.masters().into_iter().flat_map(|it| self.shard(it)) {
            let slots: String = self
                .led_by(member.node)
                .map(|partition| match (partition.slots.start(), partition.slots.end()) {
                    (start, end) if start == end => format!(" {start}"),
                    (start, end) => format!(" {start}-{end}"),
                })
                .collect();
            let myself = if member.node == view.node { "myself," } else { "" };
            let (role, of) =
                if slots.is_empty() { ("slave", view.name_of(*master)) } else { ("master", "-".into()) };
            let (fail, link) =
                if is_up(view, member.node) { ("", "connected") } else { (",fail", "disconnected") };
            let (host, term) = (&member.host, view.facts.term.get());
            let written =
                writeln!(lines, "{name} {host}:{port}@0 {myself}{role}{fail} {of} 0 0 {term} {link}{slots}");
            written.expect("a string takes whatever is written");
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::Client;

    #[test]
    fn an_ipv6_address_is_shown_without_brackets() {
        let mut client = Client::new();
        client.context.view.members = vec![Member::at(NodeId(1), "[fd00::1]:7001")];
        assert!(client.ask("CLUSTER NODES").contains(" fd00::1:7001@0 "));
        for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
            let reply = client.ask(command);
            assert!(reply.contains("$7\r\nfd00::1\r\n") && !reply.contains('['), "{reply}");
        }
    }

    #[test]
    fn keyslot_returns_the_slots_of_the_cluster_specification() {
        let mut client = Client::new();
        assert_eq!(client.ask("CLUSTER KEYSLOT foo"), ":12182\r\n");
        assert_eq!(
            client.ask("CLUSTER KEYSLOT {123456789}.x"),
            ":12739\r\n",
            "the check value of CRC-16/XMODEM"
        );
    }
}
