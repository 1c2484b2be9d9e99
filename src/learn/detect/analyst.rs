//! [`Analyst`]: decides which nodes, links, gradient workers and clients one node suspects, from its own measurements and its peers' opinions.
//!
//! An opinion is the anomaly score that one node (the observer) gives to one peer, once per period of 250 ms.
//! A row holds all opinions of one observer, and a verdict is the combined opinion that a node or a link is
//! faulty. A signal is one measured quantity, such as latency, and its evidence is its robust z-score. Nodes
//! are identified by their position, which is their number in status and metrics.

use super::activity::{ClientSample, Round};
use super::clients::Clients;
use super::detector::{Detector, DetectorKind, NORMAL_MAX, SIGNALS};
use super::features::{CAUSES, Features, LATENCY, Readings, UNREACHABLE_MS, evidence};
use super::federation::Federation;
use super::matrix::{Matrix, Members, Verdict};
use super::message::Message;
use super::report::{Cause, Opinion, Report, Row, Suspect, SuspectLink, Suspicion, THRESHOLD};
use super::sensor::{Now, Sample, Window};
use super::workers::Workers;
use super::{contains, explain, nodes_of};
use quorate_core::base::{Arrange, SortedMap};

/// A row without a notable score is sent only once in this many periods. A row that is older than
/// `ROW_US_MAX` no longer counts.
const QUIET_PERIODS: u32 = 4;
const ROW_US_MAX: u64 = 3_000_000;
/// A link is reported once it has been accused for this many periods, because the observers of a faulty node do not all agree at once.
const LINK_PERIODS: u32 = 8;
/// The reported cause of a suspicion changes only after the new cause has lasted for this many periods.
const CAUSE_PERIODS: u32 = 4;

/// Something that can be suspected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    Node(u8),
    /// The link between two nodes, the lower one first.
    Link([u8; 2]),
    /// A worker of a model.
    Worker(String, u16),
    /// A client connection, or with the id 0 a client's host.
    Client(u64),
}

/// The state behind this node's opinion of a peer.
#[derive(Default)]
struct Peer {
    /// The moving average of each signal's evidence. The averages decide which cause is reported.
    averages: [f32; SIGNALS],
    /// The last anomalous value of each signal, and its usual value.
    anomalies: [(f32, f32); SIGNALS],
    /// The signal that the peer is suspected for.
    suspected: Option<usize>,
}

/// The history of a verdict that has lasted for one or more periods.
struct Case {
    verdict: Verdict,
    /// The reported cause, which follows the verdict's cause with a delay.
    cause: Cause,
    /// When `cause` was set, in milliseconds since the Unix epoch.
    since: u64,
    /// For how many periods the verdict has lasted.
    periods: u32,
    /// For how many periods the verdict's cause has differed from `cause`.
    disputed: u32,
}

/// The fault detection of one node. See the module documentation.
pub struct Analyst {
    detector: Box<dyn Detector>,
    features: Features,
    /// Trains the detector's model together with the other nodes.
    federation: Federation,
    peers: SortedMap<u8, Peer>,
    workers: Workers,
    clients: Clients,
    /// The newest row of each other node, and when it arrived.
    received: SortedMap<u8, (u64, Vec<Opinion>)>,
    /// The scores that a user has posted, and when each expires.
    external: SortedMap<u8, (u64, f32)>,
    /// The rows that counted in the last period.
    rows: Vec<Row>,
    /// The combined score of each member in the last period.
    scores: Vec<(u8, f32)>,
    /// The current verdicts on nodes and links.
    cases: SortedMap<Subject, Case>,
    members: Members,
    now: Now,
    /// The number of periods until this node's row is sent again.
    quiet: u32,
}

impl Analyst {
    pub fn new(kind: DetectorKind, seed: u64) -> Analyst {
        Analyst {
            detector: kind.build(seed),
            features: Features::default(),
            federation: Federation::default(),
            peers: SortedMap::new(),
            workers: Workers::default(),
            clients: Clients::default(),
            received: SortedMap::new(),
            external: SortedMap::new(),
            rows: Vec::new(),
            scores: Vec::new(),
            cases: SortedMap::new(),
            members: Members::default(),
            now: Now::default(),
            quiet: 0,
        }
    }

    /// Handles a message that another node's `step` has returned. An invalid one is ignored.
    pub fn receive(&mut self, from: u8, payload: &[u8]) {
        if !contains(self.members.voters, from) || from == self.members.me {
            return;
        }
        match Message::decode(payload) {
            Some(Message::Opinions(opinions)) => drop(self.received.insert(from, (self.now.us, opinions))),
            Some(Message::Update(parameters)) => self.federation.receive(self.now.us, from, parameters),
            Some(Message::Ping { .. } | Message::Pong { .. }) | None => {}
        }
    }

    /// Records a user's score of a node, from 0 to 1. It counts for `lifetime_us`, and is not passed on to
    /// other nodes.
    pub fn post_score(&mut self, node: u8, score: f32, lifetime_us: u64) {
        self.external.insert(node, (self.now.us + lifetime_us, score));
    }

    /// Scores the workers of an aggregated round of a model.
    pub fn observe_round(&mut self, round: &Round) {
        self.workers.observe(self.now, round);
    }

    /// Records the traffic of a client connection.
    pub fn observe_client(&mut self, sample: &ClientSample) {
        self.clients.observe(sample);
    }

    /// Processes the next window of this node's sensor. Returns the messages to send to all other members.
    pub fn step(&mut self, window: &Window, members: Members) -> Vec<Vec<u8>> {
        for node in nodes_of(self.members.nodes & !members.nodes) {
            self.features.forget(node);
            self.detector.forget(node);
            self.peers.remove(&node);
        }
        (self.now, self.members) = (window.now, members);
        self.workers.expire(self.now);
        self.clients.tick(self.now);
        let readings = self.features.read(window);
        let opinions: Vec<Opinion> = window
            .samples
            .iter()
            .zip(&readings)
            .map(|(sample, readings)| self.form_opinion(sample, readings))
            .collect();
        let mut messages = Vec::new();
        let is_notable = opinions.iter().any(|opinion| THRESHOLD / 3.0 < opinion.score);
        if contains(members.voters, members.me) && (is_notable || self.quiet == 0) {
            messages.push(Message::Opinions(opinions.clone()).encode());
            // After a row with a notable score, send the next row too, so that it can withdraw the score.
            self.quiet = if is_notable { 1 } else { QUIET_PERIODS };
        }
        self.quiet = self.quiet.saturating_sub(1);
        let update = self.federation.tick(self.now.us, &members, &mut *self.detector);
        messages.extend(update.map(|parameters| Message::Update(parameters).encode()));
        self.collect_rows(opinions);
        self.evaluate();
        messages
    }

    /// Scores one peer. A silent peer is unreachable. Otherwise the detector gives the score, and the signal
    /// with lastingly strong evidence gives the cause. A suspicion ends only when the score falls below half
    /// of the threshold.
    fn form_opinion(&mut self, sample: &Sample, readings: &Readings) -> Opinion {
        let (node, rtt_ms) = (sample.node, sample.rtt_ms.filter(|_| sample.silence_ms < UNREACHABLE_MS));
        let (peer, cause, value) =
            (self.peers.entry(node).or_default(), Cause::Unreachable, sample.silence_ms);
        let unreachable = Opinion { node, score: 1.0, cause, is_forecast: false, value, usual: 0.0, rtt_ms };
        if UNREACHABLE_MS <= sample.silence_ms {
            // A peer that comes back starts afresh.
            *peer = Peer::default();
            self.detector.forget(node);
            return unreachable;
        }
        let evidence = evidence(readings);
        let score = self.detector.score(node, &evidence);
        for (signal, reading) in readings.iter().enumerate() {
            peer.averages[signal] += (evidence[signal] - peer.averages[signal]) / 8.0;
            if NORMAL_MAX / 2.0 < evidence[signal] {
                peer.anomalies[signal] = (reading.value, reading.usual);
            }
        }
        let strong = 0.6 * peer.averages.into_iter().fold(0.0, f32::max);
        let kept = peer.suspected.filter(|signal| strong <= peer.averages[*signal]);
        let signal = kept.or(peer.averages.iter().position(|average| strong < *average)).unwrap_or(LATENCY);
        let threshold = if peer.suspected.is_some() { THRESHOLD / 2.0 } else { THRESHOLD };
        peer.suspected = (threshold <= score.value).then_some(signal);
        if peer.suspected.is_none() && UNREACHABLE_MS / 2.0 < sample.silence_ms {
            // Other observers may be a period ahead and already report the peer as unreachable. Until this
            // node does too, it must not appear to reach the peer.
            return Opinion { score: THRESHOLD / 2.0, ..unreachable };
        }
        let (value, usual) = peer.anomalies[signal];
        let reported_score = if peer.suspected.is_some() { score.value.max(THRESHOLD) } else { score.value };
        Opinion {
            node,
            score: reported_score,
            cause: CAUSES[signal],
            is_forecast: score.is_forecast,
            value,
            usual,
            rtt_ms,
        }
    }

    /// Builds `rows` from this node's opinions, the recent rows of the reachable voters, and the scores that
    /// a user has posted.
    fn collect_rows(&mut self, own: Vec<Opinion>) {
        let (Members { me, nodes, voters, .. }, now_us) = (self.members, self.now.us);
        // The last row of a dead node would still claim to reach the others.
        let is_lost = |node: u8| {
            own.iter()
                .any(|one| one.node == node && one.cause == Cause::Unreachable && THRESHOLD <= one.score)
        };
        self.received
            .retain(|node, (at, _)| contains(voters, *node) && now_us < *at + ROW_US_MAX && !is_lost(*node));
        self.external.retain(|node, (until, _)| contains(nodes, *node) && now_us < *until);
        let row = |(node, (_, opinions)): (&u8, &(u64, Vec<Opinion>))| {
            let opinions = opinions.iter().filter(|opinion| contains(nodes, opinion.node)).copied().collect();
            Row { observer: Some(*node), opinions }
        };
        self.rows = self.received.iter().map(row).collect();
        if contains(voters, me) {
            let own_index = self.rows.partition_point(|row| row.observer < Some(me));
            self.rows.insert(own_index, Row { observer: Some(me), opinions: own });
        }
        let posted = |(&node, &(_, score)): (&u8, &(u64, f32))| Opinion {
            node,
            score,
            cause: Cause::External,
            is_forecast: false,
            value: score,
            usual: 0.0,
            rtt_ms: None,
        };
        if !self.external.is_empty() {
            self.rows.push(Row { observer: None, opinions: self.external.iter().map(posted).collect() });
        }
    }

    /// Combines `rows` into verdicts, and opens, continues or drops the case of each subject.
    fn evaluate(&mut self) {
        let (matrix, mut suspects) = (Matrix { rows: &self.rows, members: &self.members }, 0);
        let mut verdicts = Vec::new();
        self.scores.clear();
        for node in nodes_of(self.members.nodes) {
            let (score, verdict) = matrix.evaluate_node(node);
            self.scores.push((node, score));
            suspects |= u64::from(verdict.is_some()) << node;
            verdicts.extend(verdict.map(|verdict| (Subject::Node(node), verdict)));
        }
        verdicts.extend(
            matrix.evaluate_links(suspects).into_iter().map(|(ends, one)| (Subject::Link(ends), one)),
        );
        let mut before = std::mem::take(&mut self.cases);
        for (subject, verdict) in verdicts {
            let (cause, since) = (verdict.cause, self.now.clock_ms);
            let case = match before.remove(&subject) {
                Some(case) => Case { verdict, ..case }.continued(since),
                None => Case { verdict, cause, since, periods: 1, disputed: 0 },
            };
            self.cases.insert(subject, case);
        }
    }

    /// The cases that are reported: all those of nodes, and those of links that have lasted long enough.
    fn reported(&self) -> impl Iterator<Item = (&Subject, &Case)> {
        self.cases
            .iter()
            .filter(|(subject, case)| matches!(subject, Subject::Node(_)) || LINK_PERIODS <= case.periods)
    }

    /// Everything that is suspected now.
    pub fn alarms(&self) -> Vec<(Subject, Cause)> {
        let workers =
            self.workers.suspects().map(|one| (Subject::Worker(one.model, one.worker), Cause::Outlier));
        let clients = self.clients.suspects().map(|one| match one.suspicion.cause {
            Cause::Errors => (Subject::Client(0), Cause::Errors),
            cause => (Subject::Client(one.client), cause),
        });
        self.reported()
            .map(|(subject, case)| (subject.clone(), case.cause))
            .chain(workers)
            .chain(clients)
            .collect()
    }

    /// The number of federated rounds whose aggregate this node has adopted.
    pub fn rounds(&self) -> u64 {
        self.federation.rounds
    }

    /// The current conclusions. `name` gives the id of the node at a position, for the explanations.
    pub fn report(&self, name: &dyn Fn(u8) -> u32) -> Report {
        let (mut suspects, mut links) = (Vec::new(), Vec::new());
        for (subject, &Case { ref verdict, cause, since, .. }) in self.reported() {
            let mut observers: Vec<u8> =
                verdict.accusations.iter().filter_map(|(observer, _)| *observer).collect();
            observers.arrange();
            let suspicion = |explanation| Suspicion { score: verdict.score, cause, since, explanation };
            match *subject {
                Subject::Node(node) => {
                    suspects.push(Suspect {
                        node,
                        observers,
                        suspicion: suspicion(explain::node(verdict, cause, name)),
                    });
                }
                Subject::Link(nodes) => {
                    let suspicion = suspicion(explain::link(nodes, verdict, cause, name));
                    links.push(SuspectLink { nodes, observers, suspicion });
                }
                Subject::Worker(..) | Subject::Client(_) => {}
            }
        }
        Report {
            is_active: true,
            at: self.now.clock_ms,
            quorum: self.members.faulty + 1,
            scores: self.scores.clone(),
            suspects,
            links,
            workers: self.workers.suspects().collect(),
            clients: self.clients.suspects().collect(),
            matrix: self.rows.clone(),
        }
    }
}

impl Case {
    /// Counts another period. Takes over the verdict's cause once it has lasted for `CAUSE_PERIODS`, or at
    /// once if it is `Unreachable`.
    fn continued(mut self, clock_ms: u64) -> Case {
        self.periods = self.periods.saturating_add(1);
        self.disputed = if self.verdict.cause == self.cause { 0 } else { self.disputed + 1 };
        if CAUSE_PERIODS <= self.disputed || (0 < self.disputed && self.verdict.cause == Cause::Unreachable) {
            (self.cause, self.since, self.disputed) = (self.verdict.cause, clock_ms, 0);
        }
        self
    }
}
