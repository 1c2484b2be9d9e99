//! Runs fault detection on the admin thread: gives the [`Analyst`] what the data plane has measured and what peers have sent, and
//! publishes its report.
//!
//! - `damage` adds the nodes that have found damaged files.
//! - `metrics` exports the report.

mod damage;
mod metrics;

use metrics::Metrics;
use quorate_catalog::Class;
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::wire::members::Membership;
use quorate_learn::detect::{Analyst, Cause, DetectorKind, Members, Report, Suspicion, Window};
use quorate_replica::context::Context;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::observations::Topic;
use quorate_replica::sync::env;
use std::rc::Rc;
use std::sync::Arc;

/// The task that drives a node's analyst.
pub struct Driver {
    directory: Directory,
    analyst: Analyst,
    damage: damage::DamageReports,
    metrics: Arc<Metrics>,
    events: EventSink,
    /// The version of the catalog that was last read, and whether that catalog has a Byzantine-tolerant
    /// group.
    catalog: (u64, bool),
    /// The suspicions that were logged, by their subject.
    logged: SortedMap<String, Cause>,
}

impl Driver {
    /// Adds the metrics of detection to `context`. `None` if detection is off.
    pub fn new(context: &mut Context, events: &EventSink) -> Option<Driver> {
        let directory = context.probe.groups()?.directory.clone();
        let metrics = Arc::new(Metrics::new(directory.clone()));
        context.own.push(metrics.clone());
        let config = directory.config();
        let analyst = Analyst::new(DetectorKind::named(config.detector)?, config.node.id.0.into());
        Some(Driver {
            directory,
            analyst,
            damage: Default::default(),
            metrics,
            events: events.clone(),
            catalog: (0, false),
            logged: SortedMap::new(),
        })
    }

    pub fn start(mut self, context: Rc<Context>) {
        env::detach(async move {
            loop {
                // The first call also makes the replica agent begin to probe.
                for window in self.directory.detection().windows.take() {
                    self.step(&context, window);
                }
                self.directory.detection().measured.rung().await;
            }
        });
    }

    /// Processes one window of measurements: feeds the analyst, sends its messages to the peers, and
    /// publishes its report.
    fn step(&mut self, context: &Context, window: Window) {
        let (directory, current) = (self.directory.clone(), context.membership.latest());
        let (detection, membership) = (directory.detection(), &current.membership);
        let mut history = detection.history();
        for (from, payload) in detection.mail.take(Topic::Detection) {
            match payload == damage::MESSAGE {
                true => self.damage.receive(window.now, from.0),
                false => self.analyst.receive(from.0, &payload),
            }
        }
        for (node, score, lifetime) in detection.posted.take() {
            self.analyst.post_score(node.0, score, lifetime.as_micros() as u64);
        }
        for round in detection.activity.rounds.take() {
            self.analyst.observe_round(&round);
            history.add_round(window.now.clock_ms, round);
        }
        for sample in detection.activity.clients.take().into_iter().flatten() {
            self.analyst.observe_client(&sample);
            history.add_client(window.now.clock_ms, sample);
        }
        let members = self.members(membership);
        for payload in self.analyst.step(&window, members) {
            context.send_to_peers(NodeSet(members.nodes), Topic::Detection, &payload);
        }
        let own = &directory.storage().damage;
        if self.damage.is_due(window.now, own.found.get(), own.summary().is_some()) {
            self.damage.receive(window.now, members.me);
            context.send_to_peers(NodeSet(members.nodes), Topic::Detection, &damage::MESSAGE);
        }
        let name = |node| id_of(membership, node);
        history.add_window(&window, &name);
        let mut report = self.analyst.report(&name);
        self.damage.complete(window.now, &mut report);
        self.log_changes(&report, &name);
        self.metrics.rounds.set(self.analyst.rounds());
        detection.report.put(report);
    }

    fn members(&mut self, membership: &Membership) -> Members {
        if let Some(groups) = self.directory.news(&mut self.catalog.0) {
            self.catalog.1 =
                groups.catalog.active().any(|class: &Class| class.protocol.capabilities().is_byzantine());
        }
        let (config, voters) = (self.directory.config(), membership.nodes().without(membership.learners));
        let others = voters.len().saturating_sub(1);
        let (faulty, byzantine) = match config.group.protocol.capabilities().is_byzantine() {
            true => (membership.faulty.into(), membership.faulty.into()),
            false => (others / 2, if self.catalog.1 { others / 3 } else { 0 }),
        };
        Members { me: config.node.id.0, nodes: membership.nodes().0, voters: voters.0, faulty, byzantine }
    }

    fn log_changes(&mut self, report: &Report, name: &dyn Fn(u8) -> u32) {
        let nodes = report.suspects.iter().map(|one| (format!("node {}", name(one.node)), &one.suspicion));
        let links = report
            .links
            .iter()
            .map(|one| (format!("link {}-{}", name(one.nodes[0]), name(one.nodes[1])), &one.suspicion));
        let workers = report
            .workers
            .iter()
            .map(|one| (format!("worker {} of {}", one.worker, one.model), &one.suspicion));
        let clients = report.clients.iter().map(|one| match one.suspicion.cause {
            Cause::Errors => (format!("client host {}", one.host()), &one.suspicion),
            _ => (format!("client {}", one.client), &one.suspicion),
        });
        let mut before = std::mem::take(&mut self.logged);
        for (subject, &Suspicion { cause, ref explanation, .. }) in
            nodes.chain(links).chain(workers).chain(clients)
        {
            if before.remove(&subject) != Some(cause) {
                self.metrics.suspicions[cause as usize].add(1);
                let (subject, why) = (subject.clone(), explanation.clone());
                self.events.emit(Event::Suspected { subject, cause: cause.name(), why });
            }
            self.logged.insert(subject, cause);
        }
        before.into_keys().for_each(|subject| self.events.emit(Event::Cleared { subject }));
    }
}

/// The id of the member at a position.
pub fn id_of(membership: &Membership, node: u8) -> u32 {
    membership.id_at(NodeId(node)).get()
}
