//! The thread that exchanges heartbeats, and publishes the node's [`Connectivity`] to its status, its front
//! ends and its log. It also detects outages of groups, tracks the masters for Sentinel clients, and renews
//! the lease on the node's copy of the users.
//!
//! A *row* is one node's list of the nodes that it reaches. A *side* is a set of nodes that reach each other
//! during a network split.

use super::gossip::{DATAGRAM_BYTES, Gossip, Row};
use super::removal;
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use quorate_core::base::{GroupId, NodeId, NodeSet};
use quorate_core::wire::members::Membership;
use quorate_front::Member;
use quorate_front::shared::discovery::{self, Health, MasterWatch, Nodes};
use quorate_front::shared::outages::OutageWatch;
use quorate_replica::context::Context;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::observations::{Connectivity, Observation, Topic};
use quorate_replica::probe::Probe;
use quorate_replica::replica::agent::Question;
use quorate_replica::status::Status;
use quorate_runtime::io::{Entropy, SystemEntropy, clock, listener};
use quorate_runtime::meter::{Metered, Report};
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between steps. Heartbeats are sent in every second step.
const PERIOD: Duration = Duration::from_millis(250);
/// A longer interval between two steps means that this node was paused.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The most datagrams that are read in a period.
const DATAGRAMS_MAX: usize = 1024;
/// A change is logged when it has lasted this long, so that starts and restarts log nothing.
const LOG_AFTER: Duration = Duration::from_secs(3);
/// A group that is unavailable for this long, and for two election timeouts, has an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// Datagrams, each with its address.
type Round = Vec<(String, Vec<u8>)>;

struct Monitor {
    status: Arc<Status>,
    probe: Arc<dyn Probe>,
    directory: Directory,
    events: EventSink,
    gossip: Gossip,
    outages: OutageWatch,
    masters: MasterWatch,
    /// The last report that was made for a heartbeat.
    report: discovery::Report,
    /// The socket, and the channel to the thread that sends on it. Sending has its own thread because it may
    /// wait for a name server.
    datagrams: Option<(UdpSocket, Sender<Round>)>,
    /// The description of the network that was logged last. `present` is the current description, with the
    /// time at which it began.
    logged: String,
    present: (String, Instant),
}

pub(super) fn start(
    context: &Context,
    directory: &Directory,
    events: &EventSink,
    stop: &Receiver<()>,
) -> io::Result<Arc<dyn Metered + Send + Sync>> {
    let (mut key, config) = ([0; 32], directory.config());
    SystemEntropy.fill(&mut key);
    let address = &config.peer.listen;
    let datagrams =
        (!address.contains('/')).then(|| open_socket(address)).transpose().unwrap_or_else(|error| {
            let what = format!(
                "cannot use UDP on {address}: {error}; this node will not know the direction of a cut link"
            );
            events.emit(Event::Warning { what });
            None
        });
    let mut monitor = Monitor {
        status: context.status.clone(),
        probe: context.probe.clone(),
        directory: directory.clone(),
        events: events.clone(),
        gossip: Gossip::new(config.node.id, context.status.facts().boot, key),
        outages: OutageWatch::new(OUTAGE_MIN.max(2 * config.raft.election_max)),
        masters: MasterWatch::default(),
        report: discovery::Report::default(),
        datagrams,
        logged: String::new(),
        present: (String::new(), Instant::now()),
    };
    let stop = stop.clone();
    let run = move || {
        let (mut last, mut sends) = (Instant::now(), false);
        while stop.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
            let now = Instant::now();
            if PAUSE_MIN < now - std::mem::replace(&mut last, now) {
                monitor.gossip.excuse_silence(now);
            }
            sends = !sends;
            monitor.step(now, sends);
        }
    };
    std::thread::Builder::new().name("partition".into()).spawn(run)?;
    Ok(Arc::new(Metrics(context.status.clone())))
}

fn open_socket(address: &str) -> io::Result<(UdpSocket, Sender<Round>)> {
    let socket = UdpSocket::bind(&listener::resolve(address)?[..])?;
    socket.set_nonblocking(true)?;
    let (sending, (sender, rounds)) = (socket.try_clone()?, bounded::<Round>(1));
    let run = move || {
        for (address, datagram) in rounds.iter().flatten() {
            // A datagram that cannot be sent is treated as lost.
            listener::resolve(&address)
                .unwrap_or_default()
                .iter()
                .any(|to| sending.send_to(&datagram, to).is_ok());
        }
    };
    std::thread::Builder::new().name("datagrams".into()).spawn(run)?;
    Ok((socket, sender))
}

impl Monitor {
    /// Reads the heartbeats and datagrams, publishes the connectivity, and updates the outages and the lease.
    /// With `sends`, it also sends this node's heartbeat.
    fn step(&mut self, now: Instant, sends: bool) {
        let (facts, current) = (self.status.facts(), self.directory.membership().latest());
        let (membership, me) = (&current.membership, self.directory.config().node.id);
        let connected: NodeSet =
            facts.peers.iter().filter(|peer| peer.up).map(|peer| NodeId(peer.node)).collect();
        let members = membership.nodes().or(NodeSet::from_iter([me]));
        self.gossip.follow(now, members, connected);
        for (from, heartbeat) in self.directory.detection().mail.take(Topic::Split) {
            self.gossip.receive_heartbeat(now, from, &heartbeat);
        }
        let mut buffer = [0; DATAGRAM_BYTES + 1];
        for _ in 0..DATAGRAMS_MAX {
            let Some(Ok(length)) = self.datagrams.as_ref().map(|(socket, _)| socket.recv(&mut buffer)) else {
                break;
            };
            self.gossip.receive_datagram(now, &buffer[..length]);
        }
        let rows = self.gossip.rows(now);
        self.publish(now, self.analyse(membership, members, &rows), membership);
        removal::follow(&self.directory, membership, &self.events);
        let has_disk_error = facts.disk_error.is_some() && !self.directory.shares_full_disk();
        let report = self.follow_masters(membership, connected, has_disk_error);
        // A changed report is sent at once, because clients may be waiting for it.
        let is_news = std::mem::replace(&mut self.report, report) != report;
        if (sends || is_news) && 1 < members.len() {
            let mut heartbeat = self.gossip.heartbeat(&rows);
            report.encode(&mut heartbeat);
            self.probe.question(0, Question::Send { to: connected, body: Topic::Split.wrap(&heartbeat) });
            self.send_datagrams(membership, &rows[0]);
        }
        let routes = self.directory.routes().latest();
        self.outages.step(
            clock::monotonic(),
            &routes,
            facts.disk_error.is_some() || routes.front_ends.is_removed(),
        );
        if let Some(access) = self.probe.groups().filter(|_| !membership.witnesses.contains(me)) {
            routes.front_ends.users().renew_lease(&routes, &access.caller, clock::monotonic());
        }
    }

    fn follow_masters(
        &mut self,
        membership: &Membership,
        connected: NodeSet,
        is_log_stalled: bool,
    ) -> discovery::Report {
        let serving = membership.members.iter().filter(|member| !membership.witnesses.contains(member.id));
        let members = Vec::from_iter(serving.map(|member| Member::at(member.id, &member.client)));
        let (me, routes) = (self.directory.config().node.id, self.directory.routes().latest());
        let cluster = u128::from_be_bytes(self.directory.config().cluster.id.0);
        let nodes =
            Nodes { me, cluster, members: &members, unlinked: NodeSet(!connected.0), routes: &routes };
        let health = Health { is_drained: !self.status.healing.may_lead(), is_log_stalled };
        self.masters.step(clock::monotonic(), &nodes, health, self.gossip.reports())
    }

    fn send_datagrams(&self, membership: &Membership, own: &Row) {
        let apart = membership
            .members
            .iter()
            .filter(|member| member.id != own.node && !own.linked.contains(member.id));
        let round: Vec<_> =
            apart.map(|member| (member.peer.clone(), self.gossip.datagram(member.id))).collect();
        if let Some((_, sender)) = self.datagrams.as_ref().filter(|_| !round.is_empty()) {
            // The thread is still busy with an earlier round if this fails.
            let _ = sender.try_send(round);
        }
    }

    fn analyse(&self, membership: &Membership, members: NodeSet, rows: &[Row]) -> Connectivity {
        let config = self.directory.config();
        let id = |node: NodeId| {
            if node == config.node.id { config.member_id().get() } else { membership.id_at(node).get() }
        };
        let ids = |nodes: NodeSet| nodes.and(members).iter().map(id).collect();
        let observation =
            |row: &Row| Observation { node: id(row.node), linked: ids(row.linked), hears: ids(row.hears) };
        // Only count the rows of nodes that this node hears, directly or indirectly. The last row of a dead
        // member lingers, and would make it look like a separate side of a split.
        let mut heard = NodeSet::from_iter([config.node.id]);
        loop {
            let known = rows.iter().filter(|row| heard.contains(row.node));
            let more = known.fold(heard, |all, row| all.or(row.linked).or(row.hears));
            if std::mem::replace(&mut heard, more) == more {
                break;
            }
        }
        let voters = membership.nodes().without(membership.learners);
        let mut view = Connectivity {
            node: id(config.node.id),
            members: ids(members),
            voters: ids(voters),
            quorum: config.group.protocol.capabilities().quorum(voters.len(), membership.faulty),
            observations: rows.iter().filter(|row| heard.contains(row.node)).map(observation).collect(),
            queued_writes: self.directory.routes().latest().front_ends.split_state().queued(),
            ..Connectivity::default()
        };
        self.status.monitors.add_to(&mut view);
        view.analysed()
    }

    fn publish(&mut self, now: Instant, view: Connectivity, membership: &Membership) {
        let (side, me) = (view.own_side(), self.directory.config().node.id);
        let is_on_other_side = |node: &NodeId| *node != me && !side.contains(&membership.id_at(*node).get());
        let apart = membership.nodes().iter().filter(is_on_other_side).collect();
        let (routes, catalog) = (self.directory.routes().latest(), &self.directory.latest().catalog);
        let short = catalog.active().filter(|class| {
            class.protocol.capabilities().needs_regions()
                && catalog
                    .may_fail(class, &catalog.placement(class).current, membership.nodes().without(apart))
                    .is_none()
        });
        routes
            .front_ends
            .split_state()
            .set_short_of_regions(short.flat_map(|class| class.placed_ids().map(GroupId)).collect());
        routes.front_ends.split_state().set_side(apart, view.has_quorum);
        // Members that are merely down do not count as a split, because they are logged elsewhere.
        let is_split = !view.has_quorum || 1 < view.sides.len() || !view.cut_links.is_empty();
        let lines: Vec<String> =
            view.cut_off().into_iter().chain(view.lines()).filter(|_| is_split).collect();
        let what = lines.join("; ");
        if what != self.present.0 {
            self.present = (what, now);
        } else if what != self.logged && LOG_AFTER <= now - self.present.1 {
            self.logged.clone_from(&what);
            self.events.emit(if is_split { Event::NetworkSplit { what } } else { Event::Reconnected });
        }
        self.status.update(|facts| facts.partition = Some(view));
    }
}

struct Metrics(Arc<Status>);

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        let view = self.0.facts().partition;
        let is_cut_off = view.as_ref().is_some_and(|view| !view.has_quorum);
        let view = view.unwrap_or_default();
        let help = "1 while this node's side of the network has no quorum of group 1.";
        to.gauge("quorate_cut_off", help, &[], f64::from(u8::from(is_cut_off)));
        let help = "The sides that this node knows of; above 1 during a network split.";
        to.gauge("quorate_partition_sides", help, &[], view.sides.len() as f64);
        let help = "Links between running members that are cut within a side, or in one direction.";
        to.gauge("quorate_cut_links", help, &[], view.cut_links.len() as f64);
    }
}
