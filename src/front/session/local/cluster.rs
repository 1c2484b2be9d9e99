//! `CLUSTER`: shows the nodes as a Redis cluster. Each partition of the default class is a Redis shard, and
//! its leader is the master.
//!
//! Every node answers every command, so this topology is only for clients that want one. Hash slots cannot
//! describe the other classes, which are selected by key prefix.

use super::{compose, other_subcommand};
use crate::arguments::Args;
use crate::session::{Session, SessionContext, wrong_number};
use crate::shared::view::{Member, View};
use quorate_catalog::{SLOTS, key_slot};
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_resp::reply::Writer;
use std::fmt::Write;
use std::ops::RangeInclusive;

/// One partition of the default class. All nodes are its members.
struct Partition {
    slots: RangeInclusive<u16>,
    has_leader: bool,
    /// The node that is shown as the master: the leader, or this node while there is none.
    ///
    /// An unreachable leader is not shown as the master. A PBFT group replaces a dead primary only when a request times out, so clients
    /// that were sent to it would never cause that.
    master: NodeId,
}

/// The cluster as this node sees it.
struct Topology<'a> {
    view: &'a View,
    /// In ascending order of slots. The first is group 1.
    partitions: Vec<Partition>,
    /// The cached `View::name_of` of each member, which takes a hash to compute.
    names: SortedMap<NodeId, String>,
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

/// Whether a member is this node, or this node has a link to it.
fn is_up(view: &View, node: NodeId) -> bool {
    let unlinked = view.facts.unlinked.get().checked_shr(node.0.into()).unwrap_or(0);
    node == view.node || unlinked & 1 == 0
}

impl<'a> Topology<'a> {
    fn of(context: &'a SessionContext) -> Topology<'a> {
        let view = &context.view;
        let partition = |slots, leader: u64| {
            let leader = u8::try_from(leader).ok().filter(|leader| *leader != 0).map(NodeId);
            let master = leader.filter(|leader| is_up(view, *leader)).unwrap_or(view.node);
            Partition { slots, has_leader: leader.is_some(), master }
        };
        let mut partitions = match context.groups.routes() {
            None => vec![partition(0..=SLOTS - 1, view.facts.leader.get())],
            Some(routes) => {
                let class = routes.router.class_of(b"");
                let groups = routes.groups.range(class.first_group..).take(class.partitions as usize);
                groups.map(|(id, group)| partition(class.slots(*id), group.leader.get())).collect()
            }
        };
        if context.options.single_master
            && let [first, others @ ..] = &mut partitions[..]
        {
            others.iter_mut().for_each(|other| other.master = first.master);
        }
        let names = view.members.iter().map(|member| (member.node, view.name_of(member.node))).collect();
        Topology { view, partitions, names }
    }

    /// The members, with `master` first.
    fn members(&self, master: NodeId) -> impl Iterator<Item = &'a Member> + use<'a> {
        let first = self.view.members.iter().filter(move |m| m.node == master);
        first.chain(self.view.members.iter().filter(move |m| m.node != master))
    }

    fn info(&self) -> String {
        let leaderless = self.partitions.iter().filter(|partition| !partition.has_leader);
        let failed: usize = leaderless.map(|partition| partition.slots.len()).sum();
        let state = if failed == 0 { "ok" } else { "fail" };
        // An unpartitioned cluster reports a missing leader by its state alone.
        let failed = if self.partitions.len() == 1 { 0 } else { failed };
        let masters: NodeSet = self.partitions.iter().map(|partition| partition.master).collect();
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{term}\r\n\
             cluster_my_epoch:{term}\r\n",
            ok = usize::from(SLOTS) - failed,
            nodes = self.view.members.len(),
            size = masters.len(),
            term = self.view.facts.term.get(),
        )
    }

    fn slots(&self, out: &mut Writer) {
        out.array(self.partitions.len());
        for partition in &self.partitions {
            // Like Redis, list only the replicas that a client can expect to reach.
            let listed: Vec<_> =
                self.members(partition.master).filter(|m| is_up(self.view, m.node)).collect();
            out.array(2 + listed.len());
            out.integer(i64::from(*partition.slots.start()));
            out.integer(i64::from(*partition.slots.end()));
            for member in listed {
                out.array(4);
                out.bulk(member.host.as_bytes());
                out.integer(i64::from(member.port));
                out.bulk(self.names[&member.node].as_bytes());
                out.array(0);
            }
        }
    }

    fn shards(&self, out: &mut Writer) {
        out.array(self.partitions.len());
        for (index, partition) in self.partitions.iter().enumerate() {
            out.map(2);
            out.bulk(b"slots");
            out.array(2);
            out.integer(i64::from(*partition.slots.start()));
            out.integer(i64::from(*partition.slots.end()));
            out.bulk(b"nodes");
            out.array(self.view.members.len());
            for member in self.members(partition.master) {
                out.map(7);
                out.bulk(b"id");
                out.bulk(self.names[&member.node].as_bytes());
                out.bulk(b"port");
                out.integer(i64::from(member.port));
                out.bulk(b"ip");
                out.bulk(member.host.as_bytes());
                out.bulk(b"endpoint");
                out.bulk(member.host.as_bytes());
                out.bulk(b"role");
                out.bulk(if member.node == partition.master { b"master" } else { b"replica" });
                out.bulk(b"replication-offset");
                // Front ends know the offsets of group 1 only.
                out.integer(if index == 0 { self.view.offset(member.node) as i64 } else { 0 });
                out.bulk(b"health");
                out.bulk(if is_up(self.view, member.node) { b"online" } else { b"fail" });
            }
        }
    }

    /// Each node has one line. A node that leads no partition is shown as a replica of the first partition's master.
    fn nodes(&self) -> String {
        let (view, first) = (self.view, self.partitions[0].master);
        let (mut lines, leader) = (String::new(), view.name_of(first));
        for member in self.members(first) {
            let led = self.partitions.iter().filter(|partition| partition.master == member.node);
            let slots: String = led
                .map(|partition| match (partition.slots.start(), partition.slots.end()) {
                    (start, end) if start == end => format!(" {start}"),
                    (start, end) => format!(" {start}-{end}"),
                })
                .collect();
            let myself = if member.node == view.node { "myself," } else { "" };
            let (role, of) = if slots.is_empty() { ("slave", leader.as_str()) } else { ("master", "-") };
            let (fail, link) =
                if is_up(view, member.node) { ("", "connected") } else { (",fail", "disconnected") };
            let written = writeln!(
                lines,
                "{} {}:{}@0 {myself}{role}{fail} {of} 0 0 {} {link}{slots}",
                self.names[&member.node],
                member.host,
                member.port,
                view.facts.term.get(),
            );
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
