//! One simulated run of the detection evaluation. Each node has the production [`Sensor`], which measures its
//! peers once per *period*, and one [`Analyst`] per detector, which turns the measurements into suspicions.
//! So all detectors see the same events.
//!
//! Probes, the analysts' opinions and model updates travel as encoded messages. Consensus messages are only
//! counted.

use super::conditions::Conditions;
use super::faults::{Fault, Injection, Target};
use super::workload::Workload;
use quorate_core::base::SortedMap;
use quorate_learn::detect::{Analyst, Cause, DetectorKind, Members, Now, PERIOD_US, Random, Sensor, Subject};

pub(super) const DETECTORS: usize = DetectorKind::ALL.len();
/// The consensus messages that one node sends another in a period.
const MESSAGES: u32 = 20;
/// The bytes that a node logs in a period without a burst.
const LOGGED_BYTES: f32 = 50_000.0;

/// A new suspicion: one that a node has raised while no node had it.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Alarm {
    pub subject: Subject,
    pub cause: Cause,
    pub at_us: u64,
}

/// `Period` advances the conditions of the whole cluster, and `Tick` the sensor and analysts of one node.
/// `Flushed` completes a log write. The others are messages.
enum Event {
    Period,
    Tick,
    Flushed,
    Probe { from: usize, payload: Vec<u8> },
    Analysis { from: usize, detector: usize, payload: Vec<u8> },
}

struct Node {
    sensor: Sensor,
    analysts: [Analyst; DETECTORS],
    /// What each analyst suspected at its last step.
    suspected: [Vec<(Subject, Cause)>; DETECTORS],
    /// The number of log writes that have begun. `durable` counts those that have completed.
    handed: u64,
    durable: u64,
}

pub(super) struct Cluster {
    now: u64,
    /// Events and their nodes. The key's high half is the time, and its low half a serial number.
    events: SortedMap<u128, (usize, Event)>,
    serial: u64,
    nodes: Vec<Node>,
    members: Members,
    /// All nodes exchange consensus messages. Otherwise only the first does with each of the others.
    is_all_to_all: bool,
    conditions: Conditions,
    workload: Workload,
    alarms: [Vec<Alarm>; DETECTORS],
}

impl Cluster {
    /// Creates a random cluster. Consecutive values of `shape` cycle through the sizes (3 or 5 nodes with a
    /// leader, 4 or 7 Byzantine-tolerant nodes) and the sites (one machine, a LAN, or several regions).
    pub fn draw(seed: u64, shape: u64, fault: Option<Fault>) -> Cluster {
        let mut random = Random(seed);
        // With a leader, only the leader would notice a silent node, and only on its own links. So these
        // faults need a cluster in which all nodes talk to each other.
        let needs_all_to_all = matches!(fault, Some(Fault::SilentNode | Fault::SelectiveSilence));
        let size = if needs_all_to_all { shape % 2 * 2 + 1 } else { shape % 4 };
        let (count, faulty, is_all_to_all) =
            [(3, 1, false), (4, 1, true), (5, 2, false), (7, 2, true)][size as usize];
        let injection = fault.map(|fault| Injection::draw(fault, count, &mut random));
        let node = |node| Node {
            sensor: Sensor::default(),
            analysts: DetectorKind::ALL.map(|kind| Analyst::new(kind, seed ^ node as u64)),
            suspected: Default::default(),
            handed: 0,
            durable: 0,
        };
        let (all, byzantine) = ((1 << count) - 1, if is_all_to_all { faulty } else { 0 });
        Cluster {
            now: 0,
            events: SortedMap::new(),
            serial: 0,
            nodes: (0..count).map(node).collect(),
            members: Members { me: 0, nodes: all, voters: all, faulty, byzantine },
            is_all_to_all,
            workload: Workload::draw(&mut random),
            conditions: Conditions::draw(count, shape, injection, random),
            alarms: Default::default(),
        }
    }

    pub fn size(&self) -> usize {
        self.nodes.len()
    }
    pub fn injection(&self) -> Option<Injection> {
        self.conditions.injection
    }

    /// Returns each detector's alarms.
    pub fn run(mut self, until_us: u64) -> [Vec<Alarm>; DETECTORS] {
        self.plan(0, 0, Event::Period);
        for node in 0..self.nodes.len() {
            let at = self.conditions.random.below(4 * PERIOD_US as usize) as u64;
            self.plan(at, node, Event::Tick);
        }
        while let Some((key, (node, event))) = self.events.pop_first().filter(|_| self.now < until_us) {
            self.now = (key >> 64) as u64;
            match (event, self.conditions.runs_at(self.now, node)) {
                (Event::Period, _) => self.period(),
                (_, None) => {}
                (event, Some(at)) if self.now < at => self.plan(at, node, event),
                (Event::Tick, _) => self.tick(node),
                (Event::Flushed, _) => {
                    let Node { sensor, handed, durable, .. } = &mut self.nodes[node];
                    *durable = *handed;
                    sensor.follow_log(self.now, *handed, *durable);
                }
                (Event::Probe { from, payload }, _) => {
                    let now = self.clocks(node);
                    if let Some(payload) = self.nodes[node].sensor.receive(now, from as u8, &payload) {
                        self.send(node, from, Event::Probe { from: node, payload });
                    }
                }
                (Event::Analysis { from, detector, payload }, _) => {
                    self.nodes[node].analysts[detector].receive(from as u8, &payload);
                }
            }
        }
        self.alarms
    }

    /// Schedules an event.
    fn plan(&mut self, at: u64, node: usize, event: Event) {
        self.serial += 1;
        self.events.insert(u128::from(at) << 64 | u128::from(self.serial), (node, event));
    }

    fn send(&mut self, from: usize, to: usize, event: Event) {
        if from != to && self.conditions.carries(self.now, from, to) {
            let at = self.conditions.arrival(self.now, from, to);
            self.plan(at, to, event);
        }
    }

    fn clocks(&self, node: usize) -> Now {
        Now { us: self.now, clock_ms: self.conditions.clock_ms(self.now, node) }
    }

    fn period(&mut self) {
        for (one, other) in self.conditions.advance(self.now) {
            self.nodes[one].sensor.count_reset(other as u8);
            self.nodes[other].sensor.count_reset(one as u8);
        }
        if self.now.is_multiple_of(4 * PERIOD_US) && !self.conditions.is_idle(self.now) {
            let round = self.workload.round(self.now, &mut self.conditions);
            let clients = self.workload.clients(self.now, &mut self.conditions);
            for analyst in &mut self.nodes[0].analysts {
                analyst.observe_round(&round);
                clients.iter().for_each(|sample| analyst.observe_client(sample));
            }
        }
        self.plan(self.now + PERIOD_US, 0, Event::Period);
    }

    fn tick(&mut self, node: usize) {
        let (now, count) = (self.now, self.nodes.len());
        if !self.conditions.is_idle(now) {
            self.work(node);
        }
        let linked = (0..count).filter(|peer| self.conditions.is_linked(now, node, *peer));
        let (linked, clocks) = (linked.fold(0, |set, peer| set | 1 << peer), self.clocks(node));
        let (window, probe) = self.nodes[node].sensor.tick(clocks, self.members.nodes & !(1 << node), linked);
        (0..count).for_each(|to| self.send(node, to, Event::Probe { from: node, payload: probe.clone() }));
        for detector in 0..DETECTORS {
            let members = Members { me: node as u8, ..self.members };
            for payload in self.nodes[node].analysts[detector].step(&window, members) {
                (0..count).for_each(|to| {
                    self.send(node, to, Event::Analysis { from: node, detector, payload: payload.clone() })
                });
            }
            self.note_alarms(node, detector);
        }
        let at = self.nodes[node].sensor.deadline() + self.conditions.turn_us(now, node);
        self.plan(at, node, Event::Tick);
    }

    /// Counts a period's consensus messages, and begins a log write.
    fn work(&mut self, node: usize) {
        let (now, count) = (self.now, self.nodes.len());
        let (Node { sensor, handed, durable, .. }, conditions) =
            (&mut self.nodes[node], &mut self.conditions);
        for peer in (0..count).filter(|peer| *peer != node && (self.is_all_to_all || node == 0 || *peer == 0))
        {
            sensor.count_sent(peer as u8, MESSAGES);
            sensor.count_received(
                peer as u8,
                if conditions.delivers_consensus(now, peer, node) { MESSAGES } else { 0 },
            );
        }
        if let Some(invalid) =
            conditions.active(now, Fault::InvalidMessages).filter(|invalid| invalid.node != node)
        {
            let sent = (0..4).filter(|_| conditions.random.chance(invalid.within(2.0, 8.0) / 16.0));
            sent.for_each(|_| sensor.count_violation(invalid.node as u8));
        }
        sensor.count_logged((LOGGED_BYTES * conditions.load(now)) as usize);
        if handed == durable {
            *handed += 1;
            sensor.follow_log(now, *handed, *durable);
            let at = conditions.flushed_at(now, node);
            self.plan(at, node, Event::Flushed);
        }
    }

    /// Records an alarm for each new suspicion of one analyst.
    fn note_alarms(&mut self, node: usize, detector: usize) {
        // Ignore the suspicions of the faulty node itself.
        let is_faulty = |one: Injection| {
            one.fault.target() == Target::Node && one.node == node && one.start_us <= self.now
        };
        let suspected = match self.conditions.injection.is_some_and(is_faulty) {
            true => Vec::new(),
            false => self.nodes[node].analysts[detector].alarms(),
        };
        for (subject, cause) in &suspected {
            if self
                .nodes
                .iter()
                .all(|node| node.suspected[detector].iter().all(|(known, _)| known != subject))
            {
                self.alarms[detector].push(Alarm {
                    subject: subject.clone(),
                    cause: *cause,
                    at_us: self.now,
                });
            }
        }
        self.nodes[node].suspected[detector] = suspected;
    }
}
