//! Tests the `MODEL` commands on real processes, with attackers, deadlines, `BLOCK`, native clients, crashes
//! and state transfer. In each *round*, workers *push* gradient vectors, and the cluster aggregates them into
//! the model's parameters.

use super::harness::{Client, Cluster, Reply, await_some, await_true};
use quorate_core::base::Prng;
use quorate_learn::aggregate::{Method, Rule, aggregate};
use quorate_learn::encoding::bytes_of;

const WORKERS: usize = 7;
/// The aggregation that the tests' models use: nearest-neighbour mixing (NNM) and then a trimmed mean,
/// tolerating two faulty workers.
const NNM_TRIMMED_MEAN: Method = Method { rule: Rule::TrimmedMean, faulty: 2, nnm: true, clip: None };

/// Sends a command, with `vector` as its last argument if there is one.
fn send(client: &mut Client, line: &str, vector: Option<&[f32]>) {
    let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).chain(vector.map(bytes_of)).collect();
    client.send(&argv).expect("the node runs");
}

/// Repeats a command until it has a result. A repeated push is harmless.
fn call(client: &mut Client, line: &str, vector: Option<&[f32]>) -> Reply {
    let attempt = || {
        send(client, line, vector);
        Some(client.reply().expect("the node answers")).filter(Reply::is_served)
    };
    await_some(attempt, || format!("a result of {line}"))
}

/// Creates the model `m`, unless it exists.
fn create(client: &mut Client, dimension: usize, options: &str) {
    let line = format!(
        "MODEL.CREATE m DIM {dimension} WORKERS {WORKERS} FAULTY 2 RULE trimmed-mean NNM LR 0.5 {options}"
    );
    let reply = call(client, line.trim_end(), None);
    assert!(reply == Reply::ok() || reply.is_error("BUSYKEY"), "{reply:?}");
}

fn push(client: &mut Client, round: u64, worker: usize, vector: &[f32]) {
    assert_eq!(call(client, &format!("MODEL.PUSH m {round} {worker}"), Some(vector)), Reply::ok());
}

fn bulk(vector: &[f32]) -> Reply {
    Reply::Bulk(Some(bytes_of(vector).to_vec()))
}

/// Noisy gradients of the squared distance from all ones. Worker 0 sends huge values, and worker 1 the opposite direction.
fn gradients(parameters: &[f32], round: u64) -> Vec<Vec<f32>> {
    let mut prng = Prng::from_seed(round);
    let mut gradient = |worker, parameter: f32| match worker {
        0 => 1e30,
        1 => 10.0 * (1.0 - parameter),
        _ => parameter - 1.0 + (prng.below(201) as f32 - 100.0) / 1e4,
    };
    (0..WORKERS)
        .map(|worker| parameters.iter().map(|parameter| gradient(worker, *parameter)).collect())
        .collect()
}

/// Computes the expected result of a round: applies the aggregate of these vectors to the parameters, and
/// returns that aggregate.
fn descend(parameters: &mut [f32], vectors: &[Vec<f32>]) -> Vec<f32> {
    let inputs: Vec<&[f32]> = vectors.iter().map(Vec::as_slice).collect();
    let step = aggregate(NNM_TRIMMED_MEAN, &inputs, None).expect("valid vectors").vector;
    parameters.iter_mut().zip(&step).for_each(|(parameter, step)| *parameter -= 0.5 * step);
    step
}

/// Runs a round through all running nodes, while a reader is blocked on its result.
fn run_round(cluster: &Cluster, round: u64, parameters: &mut [f32]) {
    let mut clients: Vec<Client> = cluster.running().into_iter().map(|node| cluster.client(node)).collect();
    let (mut reader, vectors) = (cluster.client(cluster.running()[0]), gradients(parameters, round));
    let line = format!("MODEL.AGGREGATE m {round} BLOCK 0");
    send(&mut reader, &line, None);
    for (worker, vector) in vectors.iter().enumerate() {
        push(&mut clients[worker % cluster.running().len()], round, worker, vector);
    }
    let reply = reader.reply().expect("the node answers");
    let reply = if matches!(reply, Reply::Error(_)) { call(&mut reader, &line, None) } else { reply };
    assert!(reply == bulk(&descend(parameters, &vectors)), "round {round}");
}

fn check_parameters(cluster: &Cluster, node: usize, version: u64, parameters: &[f32]) {
    let expected = Reply::Array(vec![Reply::Integer(version as i64), bulk(parameters)]);
    assert!(call(&mut cluster.client(node), "MODEL.PARAMS m", None) == expected, "node {node}");
}

/// Replicas compare their digests once the writes have stopped.
fn await_equal_digests(cluster: &Cluster) {
    for node in cluster.running() {
        let of = |name| cluster.metric(node, name);
        let is_compared = || of("state_compared_slot") == of("store_applied_slot");
        await_true(is_compared, || format!("a comparison at node {node}: {}", cluster.stderr(node)));
        assert_eq!(["state_diverged", "state_disputed", "state_repairs_total"].map(of), [0.0; 3]);
    }
}

/// Trains a model with two malicious workers, and checks that it converges and is equal on all nodes. The
/// last node misses rounds and needs a snapshot, which `force_snapshot` makes the others take. They are then
/// killed in the middle of a round.
fn converges_despite_attackers_and_crashes(cluster: Cluster, force_snapshot: fn(&Cluster)) {
    const ROUNDS: u64 = 10;
    let behind = cluster.nodes.len();
    cluster.set_all("raft", "snapshot_threshold", 20);
    cluster.set_all("raft", "snapshot_keep", 0);
    cluster.set_all("store", "compare_interval", "1s");
    // A vector of this length is stored in two chunks.
    let (mut cluster, mut parameters) = (cluster.with_long_timeouts().serving(), vec![0.0; 17_000]);
    create(&mut cluster.client(1), parameters.len(), "");
    run_round(&cluster, 0, &mut parameters);
    cluster.kill(behind);
    (1..ROUNDS).for_each(|round| run_round(&cluster, round, &mut parameters));
    assert!(parameters.iter().all(|parameter| (parameter - 1.0).abs() < 0.03));
    push(&mut cluster.client(1), ROUNDS, 3, &gradients(&parameters, ROUNDS)[3]);
    force_snapshot(&cluster);
    for node in cluster.running() {
        cluster.await_metric(node, "snapshot_slot", 1.0);
    }
    cluster.kill_all();
    (1..=behind).for_each(|node| cluster.start_node(node));
    cluster.await_metric(behind, "snapshots_installed_total", 1.0);
    cluster.await_all();
    let reply = call(&mut cluster.client(behind), &format!("MODEL.PUSH m {ROUNDS} 3"), Some(&parameters));
    assert!(reply.is_error("CONFLICT"), "{reply:?}");
    run_round(&cluster, ROUNDS, &mut parameters);
    (1..=behind).for_each(|node| check_parameters(&cluster, node, ROUNDS + 1, &parameters));
    await_equal_digests(&cluster);
}

#[test]
fn raft_converges_despite_attackers_and_crashes() {
    converges_despite_attackers_and_crashes(Cluster::init("model-raft", 3), |_| ());
}

#[test]
fn pbft_converges_despite_attackers_and_crashes() {
    // PBFT takes few snapshots, but one at the start of each epoch.
    let begin_epoch =
        |cluster: &Cluster| drop(super::members::change(cluster, &["keys", "rotate", "--id", "2"]));
    converges_despite_attackers_and_crashes(Cluster::init_pbft("model-pbft", 4, 0), begin_epoch);
}

fn aggregates_a_million_values(cluster: Cluster) {
    let (cluster, mut parameters) = (cluster.with_long_timeouts().serving(), vec![0.0; 1_000_000]);
    create(&mut cluster.client(1), parameters.len(), "");
    check_parameters(&cluster, 2, 0, &parameters);
    run_round(&cluster, 0, &mut parameters);
    check_parameters(&cluster, 3, 1, &parameters);
    parameters[999_999] = f32::NAN;
    let reply = call(&mut cluster.client(2), "MODEL.PUSH m 1 0", Some(&parameters));
    assert!(reply.is_error("ERR value 999999 of a vector is NaN"), "{reply:?}");
    parameters[999_999] = 5.0;
    let line = "MODEL.CREATE n DIM 1000000 WORKERS 1 FAULTY 0 RULE mean INIT";
    call(&mut cluster.client(3), line, Some(&parameters));
    let reply = call(&mut cluster.client(1), "MODEL.PARAMS n", None);
    assert!(reply == Reply::Array(vec![Reply::Integer(0), bulk(&parameters)]));
}

#[test]
fn raft_aggregates_a_million_values() {
    aggregates_a_million_values(Cluster::init("model-large-raft", 3));
}

#[test]
fn pbft_aggregates_a_million_values() {
    aggregates_a_million_values(Cluster::init_pbft("model-large-pbft", 4, 0));
}

/// Checks that a round with a deadline closes without two of its workers, but not with fewer than five
/// pushes. Nothing else writes, so the group has to advance the log's time by itself.
fn a_deadline_closes_a_round(cluster: &Cluster) {
    let (mut client, mut parameters) = (cluster.client(2), vec![0.0; 10]);
    create(&mut client, 10, "DEADLINE 300");
    let vectors = &gradients(&parameters, 0)[..WORKERS - 2];
    (0..4).for_each(|worker| push(&mut client, 0, worker, &vectors[worker]));
    assert_eq!(call(&mut client, "MODEL.AGGREGATE m 0 BLOCK 400", None), Reply::Bulk(None));
    push(&mut client, 0, 4, &vectors[4]);
    assert_eq!(call(&mut client, "MODEL.AGGREGATE m 0", None), bulk(&descend(&mut parameters, vectors)));
    (0..5).for_each(|worker| push(&mut client, 1, worker, &vectors[worker]));
    descend(&mut parameters, vectors);
    let reply = call(&mut cluster.client(3), "MODEL.PARAMS m VERSION 2 BLOCK 0", None);
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(2), bulk(&parameters)]));
    assert!(call(&mut client, "MODEL.PUSH m 1 6", Some(&parameters)).is_error("STALE"));
}

#[test]
fn a_deadline_closes_a_round_on_raft() {
    a_deadline_closes_a_round(&Cluster::start("model-deadline-raft", 3));
}

#[test]
fn a_deadline_closes_a_round_on_pbft() {
    a_deadline_closes_a_round(&Cluster::start_pbft("model-deadline-pbft", 4));
}

#[test]
fn each_native_client_is_one_worker_and_can_block() {
    let cluster = Cluster::init_pbft("model-native", 4, 2).with_long_timeouts().serving();
    let native_clients = [64, 65].map(|id| cluster.start_client(id));
    let [mut first, mut second] = [native_clients[0].client(), native_clients[1].client()];
    call(&mut first, "MODEL.CREATE m DIM 1 WORKERS 2 FAULTY 0 RULE mean", None);
    push(&mut first, 0, 0, &[1.0]);
    assert!(call(&mut first, "MODEL.PUSH m 0 1", Some(&[9.0])).is_error("NOPERM"));
    assert!(call(&mut cluster.client(1), "MODEL.PUSH m 0 1", Some(&[9.0])).is_error("NOPERM"));
    let waiting = std::thread::spawn(move || call(&mut first, "MODEL.AGGREGATE m 0 BLOCK 0", None));
    assert_eq!(call(&mut second, "MODEL.AGGREGATE m 0 BLOCK 50", None), Reply::Bulk(None));
    push(&mut second, 0, 1, &[3.0]);
    assert_eq!(waiting.join().expect("it gets a reply"), bulk(&[2.0]));
}

#[test]
fn a_deadline_closes_a_round_on_paxos() {
    for protocol in ["paxos", "multi-paxos"] {
        a_deadline_closes_a_round(&started("model-deadline", 3, protocol));
    }
}

#[test]
fn a_deadline_closes_a_round_on_honeybadger() {
    a_deadline_closes_a_round(&started("model-deadline", 4, "honeybadger"));
}

fn started(name: &str, nodes: usize, protocol: &str) -> Cluster {
    Cluster::init_flags(&format!("{name}-{protocol}"), nodes, &["--protocol", protocol])
        .with_long_timeouts()
        .serving()
}
