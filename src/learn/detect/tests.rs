//! Tests the parts of statistical fault detection. The simulator evaluates them together.
//!
//! The `Sensor` probes peers, and a *detector* turns its measurements into anomaly scores. An *opinion* is
//! the score that one node (the *observer*) gives to a peer. The `Matrix` has a row of opinions per observer,
//! and yields the verdicts. The `Analyst` runs the detector and the matrix, and a `Federation` aggregates the
//! nodes' updates of the detector's model. Sets of nodes are bit masks.

use super::federation::Federation;
use super::matrix::Matrix;
use super::message::Message;
use super::*;

const MS: u64 = 1000;

fn at(us: u64) -> Now {
    Now { us, clock_ms: 1_000_000 + us / MS }
}

/// Nodes 1 to `count`, seen from node 1.
fn members(count: u8, faulty: usize, byzantine: usize) -> Members {
    let all = (1 << (count + 1)) - 2;
    Members { me: 1, nodes: all, voters: all, faulty, byzantine }
}

fn opinion(node: u8, score: f32, cause: Cause) -> Opinion {
    Opinion { node, score, cause, is_forecast: false, value: 2.0, usual: 1.0, rtt_ms: None }
}

/// The rows of nodes 1 to `count`, in which an observer accuses a node if `accuses` says so.
fn rows(count: u8, cause: Cause, accuses: impl Fn(u8, u8) -> bool) -> Vec<Row> {
    let one = |observer, node| match accuses(observer, node) {
        true => opinion(node, 1.0, cause),
        false => opinion(node, 0.0, Cause::SlowResponse),
    };
    let row = |observer| Row {
        observer: Some(observer),
        opinions: (1..=count).map(|node| one(observer, node)).collect(),
    };
    (1..=count).map(row).collect()
}

#[test]
fn messages_keep_their_bytes_and_malformed_ones_are_refused() {
    let forecast = Opinion { is_forecast: true, ..opinion(3, 0.5, Cause::SlowDisk) };
    let all = [
        (Message::Ping { sequence: 7 }, "0007000000"),
        (Message::Pong { sequence: 7, clock_ms: 256, flush_us: 9 }, "0107000000000100000000000009000000"),
        (Message::Opinions(vec![forecast]), "020385f401000000400000803f000080bf"),
        (Message::Update(vec![1.0]), "030000803f"),
    ];
    for (message, hex) in all {
        let bytes = message.encode();
        assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), hex);
        assert_eq!(Message::decode(&bytes), Some(message));
        assert_eq!(Message::decode(&bytes[..bytes.len() - 1]), None);
    }
    let wrong = [
        vec![forecast, forecast],
        vec![Opinion { node: 64, ..forecast }],
        vec![Opinion { score: 1.5, ..forecast }],
        vec![Opinion { value: f32::NAN, ..forecast }],
    ];
    for message in wrong.map(Message::Opinions).into_iter().chain([Message::Update(vec![f32::INFINITY])]) {
        assert_eq!(Message::decode(&message.encode()), None, "{message:?}");
    }
}

#[test]
fn a_probe_measures_the_round_trip_the_clock_and_the_disk() {
    let (mut one, mut two) = (Sensor::default(), Sensor::default());
    two.follow_log(0, 5, 0);
    two.follow_log(7 * MS, 5, 5);
    let (_, probe) = one.tick(at(0), 1 << 2, 1 << 2);
    let answer =
        two.receive(Now { clock_ms: at(10 * MS).clock_ms + 3000, ..at(10 * MS) }, 1, &probe).unwrap();
    assert_eq!(one.receive(at(20 * MS), 2, &answer), None);
    one.receive(at(90 * MS), 2, &answer);
    let sample = one.tick(at(PERIOD_US), 1 << 2, 1 << 2).0.samples[0];
    assert_eq!(
        (sample.rtt_ms, sample.clock_offset_ms, sample.flush_ms),
        (Some(20.0), Some(3000.0), Some(7.0))
    );
    let sample = one.tick(at(2 * PERIOD_US), 1 << 2, 1 << 2).0.samples[0];
    assert_eq!((sample.rtt_ms, sample.silence_ms), (Some(250.0), 410.0), "the second probe has no answer");
    let sample = one.tick(at(3 * PERIOD_US + 5000 * MS), 1 << 2, 1 << 2).0.samples[0];
    assert_eq!((sample.rtt_ms, sample.silence_ms), (None, 660.0), "this node's own pause does not count");
}

#[test]
fn f_observers_neither_accuse_nor_acquit() {
    for (count, faulty) in [(4, 1), (7, 2)] {
        let members = members(count, faulty, faulty);
        for byzantine in
            (0..1u64 << count).map(|set| set << 1).filter(|set| set.count_ones() as usize <= faulty)
        {
            let accusing = rows(count, Cause::Unreachable, |observer, _| contains(byzantine, observer));
            let acquitting = rows(count, Cause::Unreachable, |observer, _| !contains(byzantine, observer));
            for node in 1..=count {
                assert_eq!(Matrix { rows: &accusing, members: &members }.evaluate_node(node), (0.0, None));
                let verdict = Matrix { rows: &acquitting, members: &members }.evaluate_node(node).1;
                assert_eq!(verdict.map(|verdict| verdict.cause), Some(Cause::Unreachable));
            }
        }
    }
}

#[test]
fn the_matrix_tells_a_link_from_a_node() {
    let members = members(5, 2, 0);
    let link = rows(5, Cause::Unreachable, |observer, node| observer * node == 8);
    let matrix = Matrix { rows: &link, members: &members };
    assert!((1..=5).all(|node| matrix.evaluate_node(node).1.is_none()));
    assert_eq!(matrix.evaluate_links(0).iter().map(|(ends, _)| *ends).collect::<Vec<_>>(), [[2, 4]]);
    assert_eq!(matrix.evaluate_links(1 << 4), []);
    let split = rows(5, Cause::Unreachable, |observer, node| node == 5 && observer != 1);
    let verdict = Matrix { rows: &split, members: &members }.evaluate_node(5).1.unwrap();
    assert_eq!(verdict.cause, Cause::Split);
}

/// Node 1 of three. Node 3 always has the same opinion of node 2 as node 1 has.
struct Rig {
    analyst: Analyst,
    now_us: u64,
}

impl Rig {
    fn new(kind: DetectorKind) -> Rig {
        Rig { analyst: Analyst::new(kind, 1), now_us: 0 }
    }

    /// Runs some periods with these round-trip and flush times of nodes 2 and 3. Returns the causes for which node 2 was suspected.
    fn run(&mut self, periods: usize, times: [(f32, f32); 2], logged_bytes: u64) -> Vec<Cause> {
        let mut causes = Vec::new();
        for _ in 0..periods {
            self.now_us += PERIOD_US;
            let sample = |(node, (rtt_ms, flush_ms))| Sample {
                node,
                is_linked: true,
                rtt_ms: Some(rtt_ms),
                flush_ms: Some(flush_ms),
                ..Sample::default()
            };
            let (samples, flush_ms) = ((2..).zip(times).map(sample).collect(), Some(times[1].1));
            let window = Window { now: at(self.now_us), lateness_ms: 0.0, flush_ms, logged_bytes, samples };
            self.analyst
                .step(&window, members(3, 1, 0))
                .iter()
                .for_each(|message| self.analyst.receive(3, message));
            causes.extend(
                self.analyst
                    .alarms()
                    .into_iter()
                    .filter(|(who, _)| *who == Subject::Node(2))
                    .map(|(_, why)| why),
            );
        }
        causes.dedup();
        causes
    }
}

#[test]
fn each_detector_names_a_lasting_change_and_nothing_else() {
    let (near, far_and_small) = ((0.3, 1.0), (180.0, 8.0));
    for kind in DetectorKind::ALL {
        let rig = &mut Rig::new(kind);
        assert_eq!(rig.run(200, [far_and_small, near], 0), [], "{kind:?}");
        assert_eq!(rig.run(2, [(900.0, 900.0), near], 0), [], "{kind:?}: a bad moment");
        assert_eq!(rig.run(40, [far_and_small, near], 0), [], "{kind:?}");
        assert_eq!(rig.run(40, [(260.0, 80.0), (70.0, 40.0)], 0), [], "{kind:?}: all are slow");
        assert_eq!(rig.run(40, [(900.0, 8.0), near], 1 << 20), [], "{kind:?}: a surge of load");
        assert_eq!(rig.run(60, [far_and_small, near], 0), [], "{kind:?}");
        assert_eq!(rig.run(12, [(180.0, 90.0), near], 0), [Cause::SlowDisk], "{kind:?}");
        let report = rig.analyst.report(&|node| u32::from(node) + 100);
        let explanation = &report.suspects[0].suspicion.explanation;
        assert_eq!(explanation, "log writes take 90 ms instead of the usual 8.0 ms (seen by nodes 101, 103)");
        rig.run(24, [far_and_small, near], 0);
        assert_eq!(rig.analyst.alarms(), [], "{kind:?}: the disk has recovered");
    }
}

#[test]
fn a_disk_that_was_always_very_slow_is_not_merely_small() {
    assert_eq!(Rig::new(DetectorKind::Cusum).run(400, [(0.3, 50.0), (0.3, 1.0)], 0), [Cause::SlowDisk]);
}

#[test]
fn the_autoencoder_forecasts_a_ramp_before_the_baseline_sees_it() {
    let first_alarm = |kind: DetectorKind| {
        let mut detector = kind.build(1);
        let scores = (0..200)
            .map(|period| detector.score(2, &[0.0, 0.0, 0.0, (0.1 * period as f32).min(8.0), 0.0, 0.0]));
        scores.enumerate().find(|(_, score)| THRESHOLD <= score.value).unwrap()
    };
    let (autoencoder, cusum) = (first_alarm(DetectorKind::Autoencoder), first_alarm(DetectorKind::Cusum));
    assert!(autoencoder.0 < cusum.0 && autoencoder.1.is_forecast, "{autoencoder:?} {cusum:?}");
}

#[test]
fn external_scores_are_one_observer_and_expire() {
    let (rig, healthy) = (&mut Rig::new(DetectorKind::Cusum), [(0.3, 1.0); 2]);
    rig.run(1, healthy, 0);
    rig.analyst.post_score(2, 0.9, 20 * PERIOD_US);
    assert_eq!(rig.run(12, healthy, 0), [], "one observer cannot accuse");
    rig.analyst.receive(3, &Message::Opinions(vec![opinion(2, 0.7, Cause::Silent)]).encode());
    rig.analyst.step(&Window { now: at(rig.now_us), ..Window::default() }, members(3, 1, 0));
    assert_eq!(rig.analyst.alarms(), [(Subject::Node(2), Cause::Silent)]);
    rig.run(12, healthy, 0);
    assert!(rig.analyst.report(&u32::from).matrix.iter().all(|row| row.observer.is_some()));
}

#[test]
fn a_poisoned_update_does_not_reach_the_model() {
    let parameters_after = |poison: f32, faulty| {
        let (mut federation, mut detector) = (Federation::default(), DetectorKind::Autoencoder.build(1));
        assert_eq!(federation.tick(0, &members(4, faulty, faulty), &mut *detector), None);
        let honest = |seed| DetectorKind::Autoencoder.build(seed).train().unwrap();
        federation.receive(1, 2, honest(2));
        federation.receive(1, 3, honest(3));
        federation.receive(1, 4, honest(4).iter().map(|value| value * poison).collect());
        federation.tick(30_000_000, &members(4, faulty, faulty), &mut *detector).unwrap();
        assert_eq!(federation.rounds, 1);
        detector.train().unwrap()
    };
    let clean = parameters_after(1.0, 1);
    let error = |other: Vec<f32>| other.iter().zip(&clean).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max);
    for poison in [-10.0, 0.0, 1e30] {
        assert!(error(parameters_after(poison, 1)) < 0.02, "{poison}");
        assert!(0.1 < error(parameters_after(poison, 0)), "without tolerance {poison} has an effect");
    }
}

#[test]
fn a_host_that_guesses_passwords_is_suspected_over_all_its_connections() {
    let (rig, healthy) = (&mut Rig::new(DetectorKind::Cusum), [(0.3, 1.0); 2]);
    for client in 0..200 {
        let address = format!("10.0.0.9:{client}");
        rig.analyst.observe_client(&ClientSample { client, address, commands: 1, bytes: 9, errors: 1 });
        rig.run(usize::from(client % 4 == 0), healthy, 0);
    }
    let clients = rig.analyst.report(&u32::from).clients;
    assert_eq!(
        clients.iter().map(|one| (one.host(), one.suspicion.cause)).collect::<Vec<_>>(),
        [("10.0.0.9", Cause::Errors)]
    );
}
