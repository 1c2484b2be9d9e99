//! Evaluates adaptation on the capacity model, for `docs/reference/evaluation.md`: the placement of the
//! leader among five distant sites, and the bandit that chooses the batching setting. `QUORATE_ADAPT_SEEDS`
//! sets the number of seeds.
//!
//! The tests named `floors_hold` check the least gains that adaptation must achieve.

use super::*;
use crate::options::ProtocolName::{self, Honeybadger, MultiPaxos, Raft};
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::crypto::threshold::with_stand_in;
use quorate_learn::adapt::batching::{Period, SETTINGS, Tuner};
use quorate_learn::adapt::links::Links;
use quorate_learn::adapt::placement::{Forecast, Layout, Placer, Site};
use quorate_learn::adapt::timeouts::Rule;
use quorate_learn::detect::{PERIOD_US, Sample, Window};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

const PERIOD: Duration = Duration::from_micros(PERIOD_US);
const COOLDOWN_PERIODS: u32 = 20;
const SITES: usize = 5;
const ROUND_TRIP_MS: [[u64; SITES]; SITES] = [
    [0, 70, 76, 110, 150],
    [70, 0, 130, 160, 100],
    [76, 130, 0, 30, 190],
    [110, 160, 30, 0, 200],
    [150, 100, 190, 200, 0],
];
/// The seconds in which every connection sends one command. With a fixed leader, a measurement of this length
/// sees each site's exact share of the load.
const CYCLE_S: u32 = 5;
const CONNECTIONS: usize = 100;

/// A stretch of time with a constant load and network.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    seconds: u32,
    /// The site with most of the writes, and its percentage. The others share the rest.
    busiest: (usize, usize),
    /// The site whose round trips are 150 ms longer.
    slow: Option<usize>,
}

/// One node's state of adaptation.
#[derive(Default)]
struct Controller {
    links: Links,
    forecast: Forecast,
    timeout_ms: u64,
    periods_led: u32,
    placer: Placer,
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("QUORATE_ADAPT_SEEDS").map_or(1, |count| count.parse().unwrap())
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// The mean with its 95 % confidence interval, and the highest value.
fn summary(values: impl Iterator<Item = f64>) -> String {
    let values = Vec::from_iter(values);
    let variance = mean(&Vec::from_iter(values.iter().map(|it| (it - mean(&values)).powi(2))));
    let error = 2.0 * (variance / (values.len() - 1).max(1) as f64).sqrt();
    format!("{:.3} ± {error:.3} ({:.2})", mean(&values), values.iter().copied().fold(0.0, f64::max))
}

impl Model<'_> {
    /// Runs for `seconds`, calls `each_period` after every period of adaptation, and returns the mean
    /// latency.
    fn measure(&mut self, seconds: u32, mut each_period: impl FnMut(&mut Self)) -> f64 {
        self.generator.reset();
        for _ in 0..4 * seconds {
            self.advance(self.now, PERIOD, 0);
            each_period(self);
        }
        assert_eq!(self.generator.failed, 0);
        self.generator.latencies.mean()
    }

    /// Sets the load and the links of a segment.
    fn enter(&mut self, Segment { busiest: (site, percent), slow, .. }: Segment) {
        for at in 0..CONNECTIONS {
            self.entries[at] = if at < percent { site } else { (site + 1 + at % (SITES - 1)) % SITES };
            self.entries.swap(at, self.prng.below(at as u64 + 1) as usize);
        }
        for (from, to) in (0..SITES * SITES).map(|at| (at / SITES, at % SITES)) {
            let added = if slow == Some(from) || slow == Some(to) { 150 } else { 0 };
            let latency = Duration::from_millis(ROUND_TRIP_MS[from][to] + added) / 2;
            self.shapes.insert((from, to), Link { latency, jitter: latency / 20, bandwidth: None });
        }
    }

    fn leads(&self, node: usize) -> bool {
        self.nodes[node].partitions[0].host.shard.replica(GROUP_ONE).unwrap().engine.leader()
            == Some(NodeId(node as u8 + 1))
    }

    fn transfer(&mut self, to: usize) {
        if let Some(leader) = (0..SITES).find(|node| *node != to && self.leads(*node)) {
            self.nodes[leader].partitions[0].host.shard.transfer(
                self.now,
                GROUP_ONE,
                Some(NodeId(to as u8 + 1)),
            );
            self.wake(leader);
        }
    }

    /// Runs one node's adaptation for one period. The node knows the others' measurements of the period
    /// before.
    fn adapt(&mut self, me: usize, own: &mut Controller, sites: &BTreeMap<u8, Site>) -> Site {
        let probe = |peer: usize| {
            let rtt_ms =
                self.shapes[&(me, peer)].latency.as_secs_f32() * (1900 + self.prng.below(200)) as f32;
            Sample { node: peer as u8, is_linked: true, rtt_ms: Some(rtt_ms), ..Sample::default() }
        };
        own.links.observe(&Window {
            samples: (0..SITES).filter(|peer| *peer != me).map(probe).collect(),
            ..Window::default()
        });
        let (voters, partition) = ([0, 1, 2, 3, 4], &mut self.nodes[me].partitions[0]);
        own.forecast.observe(partition.tuning.commands.swap(0, Relaxed) as f32 / PERIOD.as_secs_f32(), false);
        let (rule, delay) =
            (Rule::election(50.0, 125.0, 5000.0), own.links.quorum_delay_ms(&voters, SITES / 2));
        if let Some(next) = delay.and_then(|delay| rule.next(own.timeout_ms, delay)) {
            own.timeout_ms = next;
            partition.host.shard.set_timeout(GROUP_ONE, Duration::from_millis(next));
        }
        let leader = partition.host.shard.replica(GROUP_ONE).unwrap().engine.leader();
        own.periods_led = if self.leads(me) { own.periods_led + 1 } else { 0 };
        let found = leader
            .and_then(|it| own.placer.step(&Layout { group: 1, voters: &voters, sites }, it.0 - 1, &voters));
        if let Some(found) = found.filter(|_| COOLDOWN_PERIODS < own.periods_led) {
            own.periods_led = 0;
            self.transfer(found.to.into());
        }
        let rtt_ms =
            own.links.peers.iter().filter_map(|(node, link)| Some((*node, link.rtt.low()?))).collect();
        Site { rtt_ms, sync_ms: 0.0, may_lead: true, load: [(1, own.forecast.rate().round())].into() }
    }
}

/// Runs the segments with `leader` as the first leader, and returns the mean latency of each. With `adapts`,
/// the leadership may move.
fn over_wan(seed: u64, segments: &[Segment], leader: usize, adapts: bool) -> Vec<f64> {
    let wan = Some(Link { latency: Duration::from_millis(200), ..Link::default() });
    let (rate, calibration) = (Some(CONNECTIONS as u64 / u64::from(CYCLE_S)), Calibration::default());
    let setup = Setup {
        wan,
        rate,
        connections: CONNECTIONS,
        cores: Some(1),
        ..Setup::new([Raft, MultiPaxos][seed as usize % 2], SITES)
    };
    let mut model =
        Model { prng: Prng::from_seed(seed), ..Model::new(&setup, 1, &calibration, &RoleFactors::default()) };
    model.enter(segments[0]);
    model.advance(model.begins, Duration::ZERO, 0);
    model.transfer(leader);
    model.measure(2, |_| ());
    assert!(model.leads(leader));
    let (mut controllers, mut sites) = (<[Controller; SITES]>::default(), BTreeMap::new());
    let mut known = BTreeMap::new();
    let run = |segment: &Segment| {
        model.enter(*segment);
        if !adapts {
            return *known.entry(*segment).or_insert_with(|| {
                model.measure(1, |_| ());
                model.measure(CYCLE_S, |_| ())
            });
        }
        model.measure(segment.seconds, |model| {
            sites = (0..)
                .zip(&mut controllers)
                .map(|(me, own)| (me, model.adapt(me.into(), own, &sites)))
                .collect();
        })
    };
    segments.iter().map(run).collect()
}

/// Runs `count` segments of `seconds` each, in which a changing site has `percent` of the writes. With
/// `slows`, the first leader's site is slow in the second segment.
///
/// Returns four mean latencies: with adaptation, with the first leader throughout, with the best fixed
/// leader, and with the best leader for each segment (the oracle).
fn compare(seed: u64, (count, seconds, percent): (usize, u32, usize), slows: bool) -> [f64; 4] {
    let mut prng = Prng::from_seed(seed);
    let [first, mut site] = [(); 2].map(|()| prng.below(SITES as u64) as usize);
    let segments = Vec::from_iter((0..count).map(|at| {
        site = (site + 1 + prng.below(SITES as u64 - 1) as usize) % SITES;
        Segment { seconds, busiest: (site, percent), slow: (slows && at == 1).then_some(first) }
    }));
    let fixed = Vec::from_iter((0..SITES).map(|leader| over_wan(seed, &segments, leader, false)));
    let least = |of: &dyn Fn(&[f64]) -> f64| fixed.iter().map(|run| of(run)).fold(f64::MAX, f64::min);
    let oracle = Vec::from_iter((0..count).map(|at| least(&|run| run[at])));
    [mean(&over_wan(seed, &segments, first, true)), mean(&fixed[first]), least(&mean), mean(&oracle)]
}

#[test]
fn an_adapted_leader_leaves_a_slow_site() {
    let [adapted, default, _, oracle] = compare(0, (2, 30, 20), true);
    assert!(adapted < (default + oracle) / 2.0, "{adapted} {default} {oracle}");
}

#[test]
fn full_tier_floors_hold_for_leaders() {
    let mut misses = Vec::new();
    for (name, shape, slows) in [
        ("steady, even", (1, 60, 20), false),
        ("steady, 80 %", (1, 60, 80), false),
        ("slow leader", (2, 60, 20), true),
        ("moving, 80 %", (3, 60, 80), false),
        ("moving, 100 %", (3, 60, 100), false),
        ("moving every 10 s", (18, 10, 80), false),
        ("moving every 3 s", (60, 3, 80), false),
    ] {
        let runs = Vec::from_iter(seeds().map(|seed| compare(seed, shape, slows)));
        let [adapted, default, _, oracle] =
            [0, 1, 2, 3].map(|at| runs.iter().map(|run| run[at]).sum::<f64>());
        let (share, against) = ((default - adapted) / (default - oracle), |at: usize| {
            summary(runs.iter().map(|run| run[0] / run[at]))
        });
        println!("| {name} | {} | {} | {share:.2} |", against(1), against(2));
        let must_gain = 60 <= shape.1 && oracle < 0.95 * default;
        misses.extend(
            (runs.iter().any(|run| 1.05 * run[1] < run[0]) || (must_gain && share < 2.0 / 3.0))
                .then_some(name),
        );
    }
    assert!(misses.is_empty(), "{misses:?}");
}

/// The mean latency with the batching setting `fixed`, or with the bandit for `None`.
fn batched(seed: u64, setup: &Setup, fixed: Option<usize>) -> f64 {
    let calibration = Calibration::default();
    let mut model =
        Model { prng: Prng::from_seed(seed), ..Model::new(setup, 1, &calibration, &RoleFactors::default()) };
    model.nodes.iter().for_each(|node| node.partitions[0].tuning.batching.store(fixed.unwrap_or(0), Relaxed));
    model.advance(model.begins, Duration::from_secs(1), 0);
    if let Some(setting) = fixed {
        // Setting 0, the default rule, is the reference, so it runs as long as the bandit.
        return model.measure(if setting == 0 { 60 } else { 3 }, |_| ());
    }
    let mut tuners = Vec::from_iter(model.nodes.iter().map(|_| Tuner::default()));
    model.measure(60, |model| {
        for (node, tuner) in model.nodes.iter().zip(&mut tuners) {
            let tuning = &node.partitions[0].tuning;
            let [commands, bytes, latency_us] =
                [&tuning.writes, &tuning.write_bytes, &tuning.write_us].map(|it| it.swap(0, Relaxed));
            tuner.step(Period { seconds: PERIOD.as_secs_f32(), commands, bytes, latency_us });
            tuning.batching.store(tuner.setting(), Relaxed);
        }
    })
}

#[test]
fn full_tier_floors_hold_for_batching() {
    let setup = |protocol: ProtocolName, nodes| Setup {
        connections: 32,
        in_flight: 4,
        cores: Some(1),
        ..Setup::new(protocol, nodes)
    };
    let wan =
        Some(Link { latency: Duration::from_millis(20), jitter: Duration::from_millis(2), bandwidth: None });
    let mut misses = Vec::new();
    for (name, setup) in [
        ("syncs of 10 ms", Setup { disk_latency: Some(Duration::from_millis(10)), ..setup(Raft, 3) }),
        (
            "the same, 2,000 writes/s",
            Setup { disk_latency: Some(Duration::from_millis(10)), rate: Some(2000), ..setup(Raft, 3) },
        ),
        ("WAN", Setup { wan, ..setup(Raft, 3) }),
        (
            "HoneyBadger",
            Setup { in_flight: 16, disk_latency: Some(Duration::from_millis(2)), ..setup(Honeybadger, 4) },
        ),
    ] {
        let runs = Vec::from_iter(seeds().map(|seed| {
            with_stand_in(|| {
                let fixed =
                    Vec::from_iter((0..SETTINGS.len()).map(|setting| batched(seed, &setup, Some(setting))));
                [batched(seed, &setup, None), fixed.iter().copied().fold(f64::MAX, f64::min)]
                    .map(|it| it / fixed[0])
            })
        }));
        println!(
            "| {name} | {} | {} |",
            summary(runs.iter().map(|run| run[0])),
            summary(runs.iter().map(|run| run[1]))
        );
        misses.extend(runs.iter().any(|run| 1.05 < run[0]).then_some(name));
    }
    assert!(misses.is_empty(), "{misses:?}");
}
