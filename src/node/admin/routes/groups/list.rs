//! `GET /groups`: each group as this node sees it.

use super::{Answer, error};
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet, SharedCounter};
use quorate_replica::groups::{Directory, Groups};
use quorate_runtime::http::message::{Request, Response};
use serde::Serialize;
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Serialize)]
struct List<'a> {
    node: u8,
    version: u64,
    groups: Vec<Row<'a>>,
}

/// One group. The counters from `keys` on are null unless this node has a replica.
#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    id: u32,
    protocol: &'static str,
    /// The number of switches of its protocol.
    era: u32,
    /// The previous protocol, until the last switch has ended.
    switching_from: Option<&'static str>,
    /// Whether this node's replica runs `protocol`, and has the state.
    switched: Option<bool>,
    prefix: &'a str,
    members: Vec<u8>,
    learners: Vec<u8>,
    witnesses: Vec<u8>,
    regions: &'a BTreeSet<String>,
    witness_region: Option<&'a str>,
    leader_region: Option<&'a str>,
    /// The members after the move in progress.
    moving_to: Option<Vec<u8>>,
    leader: Option<u64>,
    partition: u32,
    partitions: u32,
    /// The first and the last hash slot of the partition.
    slots: [u16; 2],
    shard: u8,
    state: &'static str,
    maxmemory: u64,
    maxmemory_policy: &'static str,
    keys: Option<u64>,
    /// False from a change of the quota until it has gone through this replica's log.
    maxmemory_applied: Option<bool>,
    memory: Option<u64>,
    term: Option<u64>,
    commit: Option<u64>,
    applied: Option<u64>,
    quiescent: Option<bool>,
    /// In an eventual group: the writes that no other replica is known to have.
    unshared_writes: Option<u64>,
    /// In an eventual group: the peers that have reported writes which this replica lacks.
    missing_from: Option<Vec<u8>>,
}

/// `?group=` selects a class by name or a group by id. `?after=ID&limit=N` selects a page.
pub(super) fn list(directory: &Directory, request: &Request) -> Answer {
    let number = |name: &str, default: u32| match request.parameter(name) {
        None => Ok(default),
        Some(text) => {
            text.parse().map_err(|_| error(400, format!("`{name}` is {text:?}; give a whole number")))
        }
    };
    let (after, limit) = (number("after", 0)?, number("limit", u32::MAX)?);
    let groups = directory.latest();
    let classes = &groups.catalog.classes;
    let wanted = match request.parameter("group") {
        None => 0..u32::MAX,
        Some(text) => select(&groups.catalog, text).ok_or_else(|| {
            error(
                404,
                format!(
                    "there is no class or group {text:?}; `quorate ctl groups list` shows the names and ids"
                ),
            )
        })?,
    };
    let all = classes.iter().flat_map(|class| class.groups().map(move |id| (class, id)));
    let page = all.filter(|(_, id)| after < id.0 && wanted.contains(&id.0)).take(limit as usize);
    let rows = page.map(|(class, id)| row(directory, &groups, class, id)).collect();
    let list = List { node: directory.config().node.id.0, version: groups.catalog.version, groups: rows };
    // Not indented, because there can be tens of thousands of groups.
    let body = serde_json::to_string(&list).expect("plain data") + "\n";
    Ok(Response { status: 200, content_type: "application/json", body })
}

/// `GET /catalog/switch?group=NAME&set=ID`: the era of a replica set (its number of protocol switches), and
/// how many of its groups this node runs in that era.
pub(super) fn switched(directory: &Directory, request: &Request) -> Answer {
    let (groups, name) = (directory.latest(), request.parameter("group").unwrap_or_default());
    let set = request.parameter("set").and_then(|id| groups.catalog.class_of(GroupId(id.parse().ok()?)));
    let class = set.or(groups.catalog.active_named(name));
    let class = class.ok_or_else(|| error(404, format!("no active class is named {name:?}")))?;
    let replicas = class.groups().map(|id| &groups.all[&id]).filter(|group| group.is_member);
    let switched = replicas.filter(|group| group.handover.has_entered(class.era.number)).count();
    let (node, era) = (directory.config().node.id.0, class.era.number);
    Ok(Response::json(200, &serde_json::json!({ "node": node, "era": era, "switched": switched })))
}

fn select(catalog: &Catalog, text: &str) -> Option<Range<u32>> {
    match text.parse::<u32>() {
        Ok(id) => catalog.classes.iter().any(|class| class.ids().contains(&id)).then(|| id..id + 1),
        Err(_) => catalog.named(text).map(|class| catalog.whole(class).ids()),
    }
}

fn row<'a>(directory: &Directory, groups: &Groups, class: &'a Class, id: GroupId) -> Row<'a> {
    let (config, group) = (directory.config(), groups.all.get(&id));
    let placement = group.map_or_else(|| groups.catalog.placement(class), |group| group.placement.clone());
    let (members, learners, witnesses) = if id == GROUP_ONE {
        let membership = &directory.membership().latest().membership;
        (membership.nodes(), membership.learners, membership.witnesses)
    } else {
        (placement.current.members, placement.current.learners, placement.current.witnesses)
    };
    let positions = |nodes: NodeSet| nodes.iter().map(|node| node.0).collect();
    let replica = group.filter(|group| group.is_member);
    let number =
        |of: fn(&quorate_replica::groups::Group) -> &SharedCounter| replica.map(|group| of(group).get());
    let replication = directory.routes().latest().front_ends.replication(id);
    let whole = group.map_or(class, |group| &group.whole);
    let slots = whole.slots(id);
    Row {
        name: &class.name,
        id: id.0,
        protocol: class.protocol.name(),
        era: class.era.number,
        switching_from: class.era.previous.as_ref().map(|previous| previous.protocol.name()),
        switched: replica.map(|group| group.handover.has_entered(class.era.number)),
        prefix: &class.prefix,
        members: positions(members),
        learners: positions(learners),
        witnesses: positions(witnesses),
        regions: &class.locality.regions,
        witness_region: class.locality.witness_region.as_deref(),
        leader_region: class.locality.leader_region.as_deref(),
        moving_to: placement
            .target
            .as_ref()
            .filter(|_| id != GROUP_ONE)
            .map(|target| positions(target.members)),
        leader: group.map(|group| group.status.leader.get()).filter(|leader| *leader != 0),
        partition: id.0 - whole.first_group.0,
        partitions: whole.partitions,
        slots: [*slots.start(), *slots.end()],
        shard: directory.shard_of(id),
        state: match groups.catalog.resize() {
            _ if groups.catalog.is_owner(class) => class.state.name(),
            _ if id == GROUP_ONE => "metadata",
            Some(resize) if resize.to.contains(&id.0) => "filling",
            _ => "dropping",
        },
        maxmemory: group.map_or(class.group_memory_max(config.store.maxmemory), |group| group.memory_max()),
        maxmemory_policy: groups.catalog.eviction(class).name(),
        maxmemory_applied: replica.map(|group| group.has_applied_quota()),
        keys: number(|group| &group.store.keys),
        memory: number(|group| &group.store.memory),
        term: number(|group| &group.status.term),
        commit: number(|group| &group.status.commit),
        applied: number(|group| &group.store.applied),
        quiescent: number(|group| &group.status.quiescent).map(|flag| flag != 0),
        unshared_writes: replication.as_ref().map(|it| it.unshared),
        missing_from: replication.map(|it| positions(it.missing_from)),
    }
}
