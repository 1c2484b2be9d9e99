//! Tests the capacity planner's model, which predicts a cluster's throughput and latency from a `Setup` and a
//! `Calibration` (measured costs). The model must obey the laws that hold for any real cluster, and the fit
//! must recover known costs. A *role* is an agent such as `take` or `store`, and its *factor* scales its CPU
//! cost.

use super::fit::{least_squares, share_ratios};
use super::*;
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::knobs::{self, Fallback};
use quorate_runtime::config::units;

fn small(protocol: ProtocolName, nodes: usize) -> Setup {
    Setup {
        connections: 4,
        in_flight: 4,
        cores: Some(1),
        disk_latency: Some(Duration::from_millis(2)),
        ..Setup::new(protocol, nodes)
    }
}

/// Predicts the setup with a one-way delay of 20 ms between nodes.
fn far(setup: Setup, bandwidth: Option<u64>) -> Prediction {
    let wan = Some(Link { latency: Duration::from_millis(20), jitter: Duration::ZERO, bandwidth });
    Setup { wan, ..setup }.predict(&Calibration::default())
}

#[test]
fn replica_sets_multiply_the_throughput() {
    let predict = |nodes: usize| {
        let setup = Setup { replicas: Some(3), connections: 2 * nodes, ..small(ProtocolName::Raft, nodes) };
        setup.predict_partitioned(nodes, &Calibration::default())
    };
    let (three, twelve) = (predict(3), predict(12));
    assert_eq!(twelve.per_second, 4.0 * three.per_second);
    assert_eq!(twelve.busiest_cpu_us_per_op, three.busiest_cpu_us_per_op / 4.0);
    assert_eq!(twelve.peer_bytes_per_s, three.peer_bytes_per_s);
}

/// A primary that has all clients sends each value three times, which bounds the throughput.
#[test]
fn clients_on_all_pbft_nodes_share_the_bandwidth() {
    let load = Setup { connections: 16, in_flight: 16, value_bytes: 4096, ..small(ProtocolName::Pbft, 4) };
    let [alone, spread] = [false, true].map(|is_spread| {
        let setup = Setup { is_spread, bandwidth: Some(12_500_000), ..load.clone() };
        let prediction = setup.predict(&Calibration::default());
        assert_eq!(prediction.bottleneck, "network");
        prediction.per_second / (12.5e6 / 3.0 / 4096.0)
    });
    assert!((0.7..1.05).contains(&alone) && 2.0 < spread, "{alone} and {spread} times the bound");
}

/// Each row has a protocol, its number of nodes, and the expected latency in one-way message delays.
#[test]
fn each_protocol_takes_its_message_delays() {
    use ProtocolName::{Honeybadger, MultiPaxos, Paxos, Pbft, Raft};
    for (protocol, nodes, delays) in
        [(Raft, 3, 2..3), (MultiPaxos, 3, 2..3), (Paxos, 3, 2..20), (Pbft, 4, 2..5), (Honeybadger, 4, 6..60)]
    {
        let run = far(small(protocol, nodes), None);
        assert!(delays.contains(&(run.latency_us[0] as u64 / 20_000)), "{protocol:?}: {run:?}");
        assert_eq!(run.bottleneck, "latency", "{protocol:?}");
    }
}

#[test]
fn a_narrow_link_bounds_the_throughput() {
    let setup = Setup { connections: 256, value_bytes: 1000, ..small(ProtocolName::Raft, 3) };
    let run = far(setup, Some(10_000_000));
    assert!((5000.0..10_000.0).contains(&run.per_second) && 0.5 < run.utilization.network, "{run:?}");
}

#[test]
fn four_times_the_load_that_fills_the_links_keeps_the_rate_and_the_leader() {
    let link = Link {
        latency: Duration::from_millis(75),
        jitter: Duration::from_millis(10),
        bandwidth: Some(10_000_000),
    };
    for protocol in [ProtocolName::Raft, ProtocolName::MultiPaxos, ProtocolName::Pbft] {
        let setup = Setup { wan: Some(link), connections: 64, in_flight: 512, ..small(protocol, 4) };
        let (run, most) = (setup.predict(&Calibration::default()), 10_000_000.0 / setup.command_bytes());
        assert!(0.8 * most < run.per_second && run.leader_changes == 0, "{protocol:?}: {run:?}");
    }
}

#[test]
fn an_open_loop_falls_behind_on_one_shard_and_keeps_up_on_four() {
    let mut slow = Calibration::default();
    slow.cpu_us.execution = 100.0 / slow.slowdown;
    let run = |rate, shards| {
        let load = Setup { rate: Some(rate), connections: 64, in_flight: 16, ..small(ProtocolName::Raft, 3) };
        let run = Setup { shards, cores: Some(shards), ..load }.predict(&slow);
        (run.per_second, run.bottleneck == "none")
    };
    assert_eq!(run(3000, 1), (3000.0, true));
    let (most, keeps_up) = run(10_500, 1);
    assert!(most < 10_000.0 && !keeps_up, "{most}");
    // By the measured table, four shards carry about 1.6 times as much as one.
    let rate = (1.3 * most / 100.0).round() * 100.0;
    assert_eq!(run(rate as u64, 4), (rate, true));
}

#[test]
fn reads_alone_skip_the_log() {
    let run = Setup { reads: 1.0, ..small(ProtocolName::Raft, 3) }.predict(&Calibration::default());
    assert!(run.log_bytes_per_s == 0.0 && run.latency_us[0] < 2000.0 && 0.0 < run.per_second, "{run:?}");
}

#[test]
fn least_squares_finds_known_costs() {
    let rows = [[1.0, 0.0], [1.0, 10.0], [5.0, 1.0], [0.0, 3.0]].map(|[a, b]| ([a, b], 6.0 * a + 2.0 * b));
    let [a, b] = least_squares(&rows, [1.0, 1.0]);
    assert!((a - 6.0).abs() < 0.3 && (b - 2.0).abs() < 0.1, "{a} {b}");
}

#[test]
fn a_calibration_that_would_stop_the_clock_is_refused() {
    let zero = Calibration { loopback_us: 0.0, ..Calibration::default() };
    assert!(Calibration::parse(&serde_json::to_string(&zero).unwrap()).unwrap_err().contains("0 us"));
}

#[test]
fn the_model_has_the_defaults_of_a_node() {
    for (key, value) in [
        ("client.batch_bytes_max", partition::BATCH_BYTES_MAX),
        ("raft.tail_bytes", partition::TAIL_BYTES),
        ("group.collect_from", partition::COLLECT_FROM),
        ("raft.window_appends", partition::WINDOW_APPENDS),
        ("raft.window_bytes", partition::WINDOW_BYTES),
    ] {
        let Fallback::Value(text) = knobs::find(key).unwrap().fallback else { panic!("{key}") };
        assert_eq!(units::size(text).unwrap(), value as u64, "{key}");
    }
}

/// The share of pipelines with a write, times the share of writes in them, must equal the overall share of
/// writes.
#[test]
fn pipelines_without_a_write_leave_all_writes_to_the_others() {
    for (reads, in_flight, rate) in
        [(0.0, 16, None), (0.5, 1, None), (0.95, 16, None), (0.9, 16, Some(100)), (1.0, 16, None)]
    {
        let setup = Setup { reads, in_flight, rate, ..small(ProtocolName::Raft, 3) };
        let writes = (1.0 - setup.read_only_share()) * setup.write_share();
        assert!((writes + reads - 1.0).abs() < 1e-9, "{setup:?}");
    }
}

#[test]
fn partitions_spread_the_leaders_over_the_links() {
    let wan =
        Some(Link { latency: Duration::from_millis(5), jitter: Duration::ZERO, bandwidth: Some(2_000_000) });
    let setup = Setup { wan, connections: 96, value_bytes: 1000, ..small(ProtocolName::Raft, 3) };
    let [one, three] =
        [1, 3].map(|count| setup.predict_partitioned(count, &Calibration::default()).per_second);
    assert!((1.5..3.3).contains(&(three / one)), "{one} {three}");
}

/// Predicts three Raft nodes with `cores` cores each. `costly` makes one kind of work outweigh all others,
/// and `roles` has the roles' factors as JSON members.
fn with_cores(cores: usize, costly: impl Fn(&mut Work), roles: &str) -> Prediction {
    let mut calibration = Calibration { slowdown: 1.0, ..Calibration::default() };
    costly(&mut calibration.cpu_us);
    let setup = Setup { cores: Some(cores), ..Setup::new(ProtocolName::Raft, 3) };
    setup.predict_with_roles(
        1,
        &calibration,
        &RoleFactors::parse(&format!(r#"{{"roles": {{{roles}}}}}"#)).unwrap(),
    )
}

#[test]
fn one_partition_gains_from_threads_until_its_busiest_is_full() {
    let costly = |costs: &mut Work| (costs.request, costs.execution) = (40.0, 50.0);
    let [one, eight, many] = [1, 8, 32].map(|cores| with_cores(cores, costly, ""));
    assert!(one.per_second < 1e6 / 90.0 && one.bottleneck == "cpu", "{one:?}");
    for run in [eight, many] {
        assert!(
            (0.8..1.02).contains(&(run.per_second * 50.0 / 1e6)) && run.bottleneck == "thread",
            "{run:?}"
        );
        let busiest = run.busiest_thread().unwrap();
        assert!(busiest.roles.contains("store") && (45.0..55.0).contains(&busiest.cpu_us_per_op), "{run:?}");
    }
}

#[test]
fn the_threads_of_a_role_share_its_work_times_its_factor() {
    let costly = |costs: &mut Work| costs.request = 100.0;
    let run = with_cores(8, costly, r#""take": 2"#);
    let front_ends = Vec::from_iter(run.threads.iter().filter(|it| it.roles.contains("take")));
    let each = 200.0 / front_ends.len() as f64;
    assert!(front_ends.iter().all(|it| (0.9..1.1).contains(&(it.cpu_us_per_op / each))), "{run:?}");
    let [plain, scaled] = ["", r#""take": 2"#].map(|roles| with_cores(1, costly, roles).per_second);
    assert_eq!(plain, scaled, "the total of one thread is fitted without the factors");
}

#[test]
fn doubling_the_shards_gains_what_the_manual_has_measured() {
    let page = include_str!("../../../docs/reference/performance.md");
    let measured = |shards: usize| {
        let row = page.lines().find(|line| line.starts_with(&format!("| 3, {shards} |"))).unwrap();
        row.split('|').nth(4).unwrap().trim().trim_end_matches(" %").parse::<f64>().unwrap() / 100.0
    };
    let [one, two, four] = [1, 2, 4].map(|shards| {
        let load = Setup { connections: 12, in_flight: 1024, ..Setup::new(ProtocolName::Raft, 3) };
        let run =
            Setup { shards, cores: Some(shards), ..load }.predict_partitioned(12, &Calibration::default());
        run.per_second
    });
    for (predicted, shards) in [(one / two, 2), (two / four, 4)] {
        assert!(
            (predicted - measured(shards)).abs() < 0.1,
            "{shards} shards: {predicted}; refit SHARD_DOUBLING"
        );
    }
}

/// Each row has the roles of a thread and its measured CPU time. A role's factor is its thread's measured
/// share of the time, divided by the predicted share.
#[test]
fn measured_shares_become_factors() {
    let threads = [
        ("take reply", 2.0),
        ("take reply", 4.0),
        ("rx open replica dispatch log seal tx", 6.0),
        ("store", 6.0),
    ];
    let ratios = share_ratios(&[1.0; roles::ROLES], &threads.map(|(names, us)| (names.into(), us)));
    let of = |role| ratios.iter().find(|it| it.0 == role).unwrap().1;
    assert_eq!([Role::Take, Role::Replica, Role::Store].map(of), [1.5, 0.5, 3.0]);
}

#[test]
fn an_unknown_role_or_an_absurd_factor_is_refused() {
    assert_eq!(RoleFactors::parse("{}"), Ok(RoleFactors::default()), "a calibration of an earlier release");
    for (roles, why) in
        [(r#"{"stor": 1}"#, "`stor`, which is not a role"), (r#"{"log": 0}"#, "outside 0.25 to 4")]
    {
        assert!(RoleFactors::parse(&format!(r#"{{"roles": {roles}}}"#)).unwrap_err().contains(why), "{why}");
    }
}
