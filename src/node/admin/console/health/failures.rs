//! Determines why writes fail, from the reachable voters and from the nodes' *symptoms*, the reasons for
//! failing writes that each node sees itself. Each finding names a cause and a remedy.

use super::symptoms::CANNOT_EVICT;
use quorate_core::base::{GROUP_ONE, NodeId, NodeSet};
use quorate_replica::groups::Directory;
use quorate_replica::status::Status;
use quorate_replica::status::health::{Cause, Finding, NodeHealth, Symptom, name_nodes};
use std::collections::{BTreeMap, BTreeSet};

/// The members that a node reaches, directly or through others, and the node itself.
pub(in crate::admin::console) struct Reach {
    pub nodes: NodeSet,
    pub ids: BTreeSet<u32>,
}

impl Reach {
    pub fn of(status: &Status, directory: &Directory) -> Reach {
        let (facts, current) = (status.facts(), directory.membership().latest());
        let id = |node: NodeId| current.membership.id_at(node).get();
        let side = facts.partition.as_ref().map(|view| view.own_side());
        let is_reached = |node: &NodeId| match &side {
            _ if *node == directory.config().node.id => true,
            Some(side) => side.contains(&id(*node)),
            None => facts.peers.iter().any(|peer| peer.node == node.0 && peer.up),
        };
        let nodes: NodeSet = current.membership.nodes().iter().filter(is_reached).collect();
        Reach { nodes, ids: nodes.iter().map(id).chain([directory.config().member_id().get()]).collect() }
    }
}

/// Returns the missing quorums, and a finding for each symptom that no other finding explains. `reports` are
/// by member id.
pub(super) fn find(
    directory: &Directory,
    reach: &Reach,
    reports: &BTreeMap<u32, NodeHealth>,
) -> Vec<Finding> {
    let (groups, mut findings) = (directory.latest(), missing_quorums(directory, reach));
    let mut seen = BTreeMap::<&Symptom, BTreeSet<u32>>::new();
    for (id, report) in reports {
        for symptom in &report.symptoms {
            seen.entry(symptom).or_default().insert(*id);
        }
    }
    for (symptom, nodes) in seen {
        let class = (!symptom.class.is_empty()).then(|| symptom.class.clone());
        let is_dropped = class.as_ref().is_some_and(|name| groups.catalog.named(name).is_none());
        let explains = |other: &Finding| match (other.cause, symptom.cause) {
            _ if other.class != class => false,
            (Some(Cause::NoQuorum), Cause::NoLeader | Cause::DiskFull) => true,
            (
                Some(Cause::NoQuorum | Cause::NoLeader | Cause::Stalled),
                Cause::Unavailable | Cause::Overloaded,
            ) => true,
            _ => false,
        };
        if is_dropped || findings.iter().any(explains) {
            continue;
        }
        let members = || match groups.catalog.named(&symptom.class).filter(|set| set.first_group != GROUP_ONE)
        {
            Some(set) => groups.catalog.placement(set).current.members.and(reach.nodes).len(),
            None => reach.nodes.len(),
        };
        let is_outage = match symptom.cause {
            Cause::DiskFull | Cause::OutOfMemory | Cause::ClassFull => true,
            Cause::NoLeader | Cause::Stalled => members() < 2 * nodes.len(),
            _ => false,
        };
        findings.push(Finding {
            cause: Some(symptom.cause),
            class,
            is_outage,
            text: describe(symptom, &nodes),
        });
    }
    findings
}

fn missing_quorums(directory: &Directory, reach: &Reach) -> Vec<Finding> {
    let (groups, current) = (directory.latest(), directory.membership().latest());
    let (catalog, membership) = (&groups.catalog, &current.membership);
    let mut findings = Vec::new();
    for (set, tolerance) in catalog.active().zip(catalog.tolerances(membership, reach.nodes)) {
        // The new groups of a resize, and the old ones after it, take no writes from clients.
        if tolerance.may_fail.is_some() || set.first_group != GROUP_ONE && !catalog.is_owner(set) {
            continue;
        }
        let placement = catalog.placement(set);
        let voters = match set.first_group == GROUP_ONE {
            true => membership.voters(),
            false => placement.current.voters().or(placement.goal().voters()),
        };
        let missing = voters.without(reach.nodes).iter().map(|node| membership.id_at(node).get()).collect();
        let text = format!(
            "the class {} has no quorum, because only {} of its {} voters can be reached from {}; start {}, or repair the network",
            tolerance.class,
            tolerance.reachable,
            tolerance.voters,
            name_nodes(&reach.ids),
            name_nodes(&missing),
        );
        findings.push(Finding {
            cause: Some(Cause::NoQuorum),
            class: Some(set.name.clone()),
            is_outage: true,
            text,
        });
    }
    findings
}

/// Returns the message for a symptom that `nodes` have seen.
fn describe(Symptom { cause, class, detail }: &Symptom, nodes: &BTreeSet<u32>) -> String {
    const FREE_DISK: &str = "add space, or delete keys and run `quorate ctl compact`";
    let nodes = name_nodes(nodes);
    match cause {
        Cause::DiskFull => {
            format!(
                "the class {class} refuses new data, because the disk is full on too many of its nodes; {FREE_DISK}"
            )
        }
        Cause::NodeDiskFull => {
            format!("the disk is full on {nodes}, whose clients cannot add data; {FREE_DISK}")
        }
        Cause::Stalled => format!("the class {class} is stalled on {nodes}: {detail}"),
        Cause::NoQuorum | Cause::NoLeader => format!(
            "the class {class} has no leader on {nodes}; check the logs and the links there, and see `quorate ctl groups list`"
        ),
        Cause::OutOfMemory => format!(
            "the class {class} refuses new data with -OOM, because its nodes are out of memory; delete keys, raise store.ram_bytes, or add nodes"
        ),
        Cause::ClassFull => format!(
            "the class {class} is full{}, and refuses new data with -OOM; delete keys, or run \
             `quorate ctl groups set-quota --name {class} --maxmemory SIZE`",
            if detail == CANNOT_EVICT { ", has too few keys that its policy may evict" } else { "" }
        ),
        Cause::MemoryQuota => format!(
            "the class {class} refuses new data of {detail}, whose memory quota is used up; delete keys, or raise the quota with ACL SETUSER"
        ),
        Cause::RateQuota => format!(
            "the class {class} refuses writes on {nodes}, because {detail} has reached its quota of commands, bytes or connections; \
             slow the clients down, or raise the quota"
        ),
        Cause::Overloaded => format!(
            "the class {class} refuses writes on {nodes} with -OVERLOADED; send less, or find the bottleneck with `quorate ctl latency`"
        ),
        Cause::Unavailable if detail == "TRYAGAIN" => format!(
            "the class {class} refuses writes on {nodes} with -TRYAGAIN, because keys are locked or moving, or a batch is too large; \
             retry them, and finish any change that `quorate ctl status` lists"
        ),
        Cause::Unavailable => format!(
            "the class {class} answers writes on {nodes} with -{detail}, because its leader changes, is slow or cannot be reached; \
             retry them, and if it lasts, see `quorate ctl suspects` and `quorate ctl latency`"
        ),
    }
}
