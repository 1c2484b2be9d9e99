//! Runs adaptation, the automatic tuning of a node, on its own thread. `quorate_learn::adapt` makes the
//! decisions, and each goes into the audit trail.
//!
//! The parts are `timeouts`, `leaders`, `reads`, `batching` and `protocol`. They reach the data plane through
//! each group's `Tuning`.
//!
//! There is no controller. Each node decides for its own replicas and clients, and sends its measurements to
//! the others.

mod batching;
mod leaders;
pub mod permit_file;
mod protocol;
mod reads;
pub mod timeouts;

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use quorate_catalog::{Class, Configuration};
use quorate_core::base::{GROUP_ONE, NodeSet, Tuning};
use quorate_core::wire::members::Membership;
use quorate_learn::adapt::links::Links;
use quorate_learn::adapt::placement::Site;
use quorate_learn::detect::{PERIOD_US, Window};
use quorate_replica::context::Context;
use quorate_replica::groups::{Directory, Group, Groups};
use quorate_replica::observations::Topic;
use quorate_replica::probe::Probe;
use quorate_replica::replica::agent::Question;
use quorate_replica::status::Status;
use quorate_replica::status::audit::Kind;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_micros(PERIOD_US);

/// The message that a node sends the others in each period.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Gossip {
    /// The node's measurements for the placement of leaders.
    site: Option<Site>,
    /// The node's share of the next protocol switch that the operator has permitted in advance, once the node
    /// has released that share.
    share: Option<String>,
}

/// The handles through which the parts reach the node.
struct Host {
    status: Arc<Status>,
    probe: Arc<dyn Probe>,
    directory: Directory,
    admin_access: Access,
}

/// The inputs of the parts in one period.
struct Tick<'a> {
    host: &'a Host,
    config: &'a Resolved,
    groups: &'a Groups,
    nodes: &'a Membership,
    /// This node's measurements of its links and its log.
    links: &'a Links,
    /// The measurements that have arrived in this period.
    windows: &'a [Window],
    peer_gossip: &'a [(u8, Gossip)],
    /// The time since the thread's start, and the length of the period.
    now: Duration,
    seconds: f32,
}

impl Tick<'_> {
    fn me(&self) -> u8 {
        self.config.node.id.0
    }
    /// The id of the node at a position.
    fn id(&self, position: u8) -> u32 {
        self.nodes.id_at(quorate_core::base::NodeId(position)).get()
    }
    fn groups_of(&self, class: &Class) -> impl Iterator<Item = (&Group, &Tuning)> {
        tuned(self.groups, class)
    }
    /// The voters of a group, and those of them that hold data.
    fn voters(&self, group: &Group) -> (NodeSet, NodeSet) {
        let current: &Configuration = &group.placement.current;
        match group.id {
            GROUP_ONE => (self.nodes.voters(), self.nodes.voters().without(self.nodes.witnesses)),
            _ => (current.voters(), current.voters().without(current.witnesses)),
        }
    }
    /// Records a decision of this node in the audit trail.
    fn record(&self, name: &str, text: String) {
        let id = self.id(self.me());
        self.host.status.audit.record(Kind::Action, name, Some(id), format!("node {id} {text}"));
    }
}

/// The groups of a class that have a `Tuning` on this node, each with it.
pub fn tuned<'a>(
    groups: &'a Groups,
    class: &Class,
) -> impl Iterator<Item = (&'a Group, &'a Tuning)> + use<'a> {
    class.groups().filter_map(|id| groups.all.get(&id)).filter_map(|it| Some((&**it, it.tuning.as_deref()?)))
}

fn positions(nodes: NodeSet) -> Vec<u8> {
    nodes.iter().map(|node| node.0).collect()
}

#[derive(Default)]
struct Parts {
    timeouts: timeouts::Timeouts,
    leaders: leaders::Leaders,
    reads: reads::Reads,
    batching: batching::Batching,
    protocol: protocol::Policy,
}

impl Parts {
    fn step(&mut self, tick: &Tick<'_>) -> Gossip {
        let adapt = &tick.config.adapt;
        if adapt.timeouts {
            self.timeouts.step(tick);
        }
        if adapt.reads {
            self.reads.step(tick);
        }
        self.batching.step(tick);
        let site = adapt.leaders.then(|| self.leaders.step(tick));
        Gossip { site, share: adapt.protocol.then(|| self.protocol.step(tick)).flatten() }
    }
}

/// Starts the thread if any part is on. It ends when the returned value is dropped.
pub fn start(context: &Context) -> std::io::Result<Option<Sender<()>>> {
    let directory = context.probe.groups().map(|access| access.directory.clone());
    let Some(directory) = directory.filter(|it| it.config().adapt.is_on()) else { return Ok(None) };
    let host = Host {
        status: context.status.clone(),
        probe: context.probe.clone(),
        directory,
        admin_access: context.admin_access.clone(),
    };
    let (running, stop) = bounded(0);
    std::thread::Builder::new().name("adapt".into()).spawn(move || {
        let (mut parts, mut links, started, mut last) =
            (Parts::default(), Links::default(), Instant::now(), Duration::ZERO);
        while stop.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
            let now = started.elapsed();
            run_period(&host, &mut parts, &mut links, (std::mem::replace(&mut last, now), now));
        }
    })?;
    Ok(Some(running))
}

fn run_period(host: &Host, parts: &mut Parts, links: &mut Links, (before, now): (Duration, Duration)) {
    let (detection, groups, current) =
        (host.directory.detection(), host.directory.latest(), host.directory.membership().latest());
    let (config, nodes) = (host.directory.config(), &current.membership);
    let windows = Vec::from(detection.adapt_windows.take());
    windows.iter().for_each(|window| links.observe(window));
    let mail =
        detection.mail.take(Topic::Adapt).into_iter().filter(|(from, _)| nodes.nodes().contains(*from));
    let peer_gossip: Vec<_> =
        mail.filter_map(|(from, it)| Some((from.0, serde_json::from_slice(&it).ok()?))).collect();
    let seconds = (now - before).as_secs_f32();
    let gossip = parts.step(&Tick {
        host,
        config,
        groups: &groups,
        nodes,
        links,
        windows: &windows,
        peer_gossip: &peer_gossip,
        now,
        seconds,
    });
    if gossip.site.is_some() || gossip.share.is_some() {
        let body = Topic::Adapt.wrap(&serde_json::to_vec(&gossip).expect("plain data"));
        host.probe.question(0, Question::Send { to: nodes.nodes(), body });
    }
}
