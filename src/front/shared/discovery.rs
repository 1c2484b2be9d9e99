//! Chooses the node that Sentinel clients are sent to. `session::local::sentinel` has the commands.
//!
//! Each class is a Sentinel *service*. Its *master* is the leader of its first group. Any node serves any
//! key, so without a usable leader another node is named, by a rule that gives the same answer on all nodes.
//! The nodes learn each other's health from a [`Report`] in their heartbeats.
//!
//! Clients check that the named node calls itself a master, which normally only the leader of group 1 does.
//! So a node that Sentinel clients have asked reports the other nodes that it names, its *stand-ins*, and
//! those then call themselves masters too. A cluster without Sentinel clients has no stand-ins.

use super::announcements::{Announced, Events, NodeStates};
use super::outages::lacks_quorum;
use super::routes::Routes;
use super::view::Member;
use quorate_catalog::{Class, ClassState};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, NodeSet, SharedCounter, SortedMap, lock};
use std::sync::Mutex;
use std::time::Duration;

/// How long after its last answer a node reports stand-ins.
const ASKED_FOR: Duration = Duration::from_secs(60);
/// A node that cannot serve for this long closes its connections.
const DISCONNECT_AFTER: Duration = Duration::from_secs(3);

/// Every service name with its class. A class hides an alias of the same name.
pub(crate) fn services(routes: &Routes) -> SortedMap<String, &Class> {
    let classes = routes.router.classes().iter().filter(|class| class.state == ClassState::Active);
    let mut services: SortedMap<_, _> = classes.map(|class| (class.name.clone(), class)).collect();
    for (alias, name) in lock(&routes.front_ends.discovery().aliases).iter() {
        if let Some(class) = services.get(name).copied().filter(|class| class.name == *name) {
            services.entry(alias.clone()).or_insert(class);
        }
    }
    services
}

/// What a node tells the others about its client port.
///
/// ```text
/// report   flags u8, in the order of the fields · stand-ins u64
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// It is loading, stopping, removed, isolated or being repaired.
    pub(crate) is_unready: bool,
    /// It is drained or cannot serve some group, so it is named only as a leader or a last resort.
    pub(crate) is_avoided: bool,
    /// It calls itself a master.
    pub(crate) is_master: bool,
    /// It has answered a Sentinel client recently.
    pub(crate) is_asked: bool,
    /// The nodes that it names as masters although they do not lead group 1.
    pub(crate) stand_ins: NodeSet,
}

impl Report {
    /// Appends the report to a heartbeat.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let flags = [self.is_unready, self.is_avoided, self.is_master, self.is_asked];
        out.push(flags.into_iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(flag)));
        out.extend(self.stand_ins.0.to_le_bytes());
    }

    /// Later releases may append fields.
    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let (flags, rest) = bytes.split_first()?;
        let [is_unready, is_avoided, is_master, is_asked] = [0, 1, 2, 3].map(|bit| flags >> bit & 1 != 0);
        let stand_ins = NodeSet(u64::from_le_bytes(*rest.first_chunk()?));
        Some(Report { is_unready, is_avoided, is_master, is_asked, stand_ins })
    }
}

/// The nodes that serve clients, as one of them sees them.
#[derive(Clone, Copy)]
pub struct Nodes<'a> {
    /// This node. It is not among the members if it is a witness.
    pub me: NodeId,
    /// The cluster's id.
    pub cluster: u128,
    /// In ascending order of id.
    pub members: &'a [Member],
    /// The nodes to which this node has no link.
    pub unlinked: NodeSet,
    pub routes: &'a Routes,
}

impl Nodes<'_> {
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me || !self.unlinked.or(self.routes.front_ends.split_state().apart()).contains(node)
    }

    /// Whether this node was removed, has stopped serving reads, or is repairing group 1.
    fn has_failed(&self) -> bool {
        let front_ends = &self.routes.front_ends;
        front_ends.is_removed()
            || front_ends.are_reads_stopped()
            || self.routes.groups[&GROUP_ONE].repairing.get() != 0
    }

    fn is_unready(&self) -> bool {
        self.has_failed() || self.routes.front_ends.is_closed() || self.routes.groups[&GROUP_ONE].is_loading()
    }

    fn leader(&self, class: &Class) -> Option<NodeId> {
        let leader = self.routes.groups.get(&class.first_group)?.leader.get();
        let has_one = leader != 0 && !class.protocol.capabilities().is_leaderless();
        u8::try_from(leader).ok().filter(|_| has_one).map(NodeId)
    }

    /// The leader of the default class.
    fn first_leader(&self) -> Option<NodeId> {
        self.leader(self.routes.router.class_of(b""))
    }

    /// Whether the node calls itself a master without being a stand-in.
    fn leads_group_one(&self, node: NodeId) -> bool {
        let first = self.routes.router.class_of(b"");
        first.protocol.capabilities().is_leaderless() || self.leader(first) == Some(node)
    }
}

/// The aspects of a node's health that its front ends cannot see themselves.
#[derive(Clone, Copy, Default)]
pub struct Health {
    /// The operator or healing keeps leaderships away from it.
    pub is_drained: bool,
    /// It cannot append to its log.
    pub is_log_stalled: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The newest report of each linked node, and of this one. Earlier releases send none.
    reports: SortedMap<NodeId, Report>,
    /// When a Sentinel client last asked this node for a master.
    asked_at: Option<Instant>,
    /// Some node has answered a Sentinel client since this one started.
    is_in_use: bool,
}

impl State {
    fn is_ready(&self, nodes: &Nodes, node: NodeId) -> bool {
        match node == nodes.me {
            true => !nodes.is_unready(),
            false => nodes.is_reachable(node) && self.reports.get(&node).is_none_or(|it| !it.is_unready),
        }
    }

    fn node_states(&self, nodes: &Nodes) -> NodeStates {
        let members = NodeSet::from_iter(nodes.members.iter().map(|member| member.node));
        let unready = members.iter().filter(|node| !self.is_ready(nodes, *node)).collect();
        let unreachable = members.iter().filter(|node| !nodes.is_reachable(*node)).collect();
        NodeStates { members, unready, unreachable, has_master: true }
    }

    /// Chooses among the ready nodes. It prefers, in this order: the class's leader, a node that is not
    /// avoided, one with a replica, and the default class's leader. `None` if this node is cut off or
    /// removed.
    fn master<'a>(&self, nodes: &Nodes<'a>, class: &Class) -> Option<&'a Member> {
        let (group, front_ends) = (class.first_group, &nodes.routes.front_ends);
        let (view, split_state) = (nodes.routes.groups.get(&group)?, front_ends.split_state());
        let is_cut_off = lacks_quorum(split_state, group, view) && !split_state.is_mending(nodes.unlinked);
        if is_cut_off || front_ends.is_removed() {
            return None;
        }
        let (leader, first_leader) = (nodes.leader(class), nodes.first_leader());
        let rank = |member: &&Member| {
            let node = member.node;
            let is_avoided = self.reports.get(&node).is_none_or(|report| report.is_avoided);
            let lacks_replica = group != GROUP_ONE && !view.availability.voters.contains(node);
            (leader != Some(node), is_avoided, lacks_replica, first_leader != Some(node))
        };
        nodes.members.iter().filter(|member| self.is_ready(nodes, member.node)).min_by_key(rank)
    }
}

/// What the front ends of a node share with its [`MasterWatch`].
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    state: Mutex<State>,
    /// Further service names, each with its class.
    aliases: Mutex<Vec<(String, String)>>,
    is_stand_in: SharedCounter,
    /// Incremented when the front ends are to close their connections.
    pub disconnections: SharedCounter,
}

impl Discovery {
    /// Applies `client.sentinel_names`.
    pub(crate) fn set_aliases(&self, aliases: Vec<(String, String)>) {
        *lock(&self.aliases) = aliases;
    }

    /// The master of a class, for a client. `None` if this node knows no node that can serve the class.
    pub fn master<'a>(&self, nodes: &Nodes<'a>, class: &Class, now: Instant) -> Option<&'a Member> {
        let mut state = lock(&self.state);
        state.asked_at = Some(now);
        let master = state.master(nodes, class)?;
        if master.node == nodes.me && !nodes.leads_group_one(nodes.me) {
            self.is_stand_in.set(1);
        }
        Some(master)
    }

    pub fn is_ready(&self, nodes: &Nodes, node: NodeId) -> bool {
        lock(&self.state).is_ready(nodes, node)
    }

    /// Whether a named node has yet to learn that it must call itself a master.
    pub fn is_unaware(&self, nodes: &Nodes, node: NodeId) -> bool {
        node != nodes.me
            && !nodes.leads_group_one(node)
            && lock(&self.state).reports.get(&node).is_some_and(|report| !report.is_master)
    }

    pub fn is_stand_in(&self) -> bool {
        self.is_stand_in.get() != 0
    }
}

/// Follows the masters of all classes, and announces their changes.
#[derive(Default)]
pub struct MasterWatch {
    /// By service name.
    announced: SortedMap<String, Announced>,
    failing_since: Option<Instant>,
    has_disconnected: bool,
}

impl MasterWatch {
    /// Call it a few times per second with the reports of the linked nodes. Returns this node's.
    pub fn step(
        &mut self,
        now: Instant,
        nodes: &Nodes,
        health: Health,
        mut reports: SortedMap<NodeId, Report>,
    ) -> Report {
        let (front_ends, services) = (&nodes.routes.front_ends, services(nodes.routes));
        let lacks_group = nodes.routes.groups.values().any(|it| it.is_loading() || it.repairing.get() != 0);
        let mut state = lock(&front_ends.discovery().state);
        let mut own = Report {
            is_unready: nodes.is_unready(),
            is_avoided: health.is_drained || health.is_log_stalled || lacks_group,
            is_asked: state.asked_at.is_some_and(|at| now < at.after(ASKED_FOR)),
            ..Report::default()
        };
        reports.insert(nodes.me, own);
        state.is_in_use |= reports.values().any(|report| report.is_asked);
        state.reports = reports;
        self.announced.retain(|name, _| services.contains_key(name));
        let mut messages = Vec::new();
        let all = state.node_states(nodes);
        for (name, class) in services {
            let (master, mut events) =
                (state.master(nodes, class), Events { service: &name, nodes, messages: &mut messages });
            // Without a master, `SENTINEL` shows all replicas as down too.
            let states =
                master.map_or(NodeStates { unready: all.members, has_master: false, ..all }, |_| all);
            self.announced.get_mut(&name).into_iter().for_each(|it| it.follow_nodes(states, &mut events));
            let Some(master) = master else { continue };
            if own.is_asked && !nodes.leads_group_one(master.node) {
                own.stand_ins.insert(master.node);
            }
            let announced =
                self.announced.entry(name.clone()).or_insert_with(|| Announced::new(master, states));
            announced.follow_master(now, master, nodes.leader(class) == Some(master.node), &mut events);
        }
        let is_stand_in = state.reports.values().chain([&own]).any(|it| it.stand_ins.contains(nodes.me));
        front_ends.discovery().is_stand_in.set(is_stand_in.into());
        let is_failing =
            nodes.has_failed() || health.is_log_stalled || front_ends.split_state().is_node_cut_off();
        let is_failing = is_failing && state.is_in_use;
        drop(state);
        front_ends.hub().deliver(&messages);
        self.disconnect_if(is_failing, now, nodes.routes);
        Report { is_master: is_stand_in || nodes.leads_group_one(nodes.me), ..own }
    }

    /// Closes all client connections once this node has been failing for `DISCONNECT_AFTER`, because most
    /// Sentinel clients look for another node only when their connection breaks.
    fn disconnect_if(&mut self, is_failing: bool, now: Instant, routes: &Routes) {
        if !is_failing {
            (self.failing_since, self.has_disconnected) = (None, false);
        } else if self.failing_since.get_or_insert(now).after(DISCONNECT_AFTER) <= now {
            self.failing_since = Some(now);
            // Disconnect only once, because clients may return on purpose to a node that is cut off, for its
            // stale reads and eventually consistent classes. A removed node keeps disconnecting.
            if !std::mem::replace(&mut self.has_disconnected, true) || routes.front_ends.is_removed() {
                routes.front_ends.discovery().disconnections.add(1);
                routes.front_ends.wake();
            }
        }
    }
}
