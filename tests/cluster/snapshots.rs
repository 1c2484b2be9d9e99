//! Tests chains of compressed delta snapshots, and replicas whose state differs from the others'. Such a
//! replica is *fenced*: it refuses reads until it has been repaired.

use super::harness::{Client, Cluster, Reply, Run, Stop, await_true, quorate};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_replica::snapshot_files;
use quorate_replica::snapshot_files::format::Reader;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const KEYS: usize = 4000;

/// Most values are short, and so are stored inline in the snapshots.
fn value(key: usize) -> String {
    format!("value of {key:04};").repeat(if key % 100 == 99 { 40 } else { 9 })
}

/// Repeats `work` until the metric is at least `least`.
fn work_until(cluster: &Cluster, node: usize, name: &str, least: f64, mut work: impl FnMut()) {
    let reached = || {
        work();
        least <= cluster.metric(node, name)
    };
    await_true(reached, || format!("{name} of node {node} reaches {least}: {}", cluster.stderr(node)));
}

fn fill(client: &mut Client) {
    for first in (0..KEYS).step_by(100) {
        let pairs: Vec<String> =
            (first..first + 100).flat_map(|key| [format!("key:{key}"), value(key)]).collect();
        let argv: Vec<&str> = ["MSET"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
        assert_eq!(client.ask(&argv[..]), Reply::ok());
    }
}

/// Starts all nodes with frequent snapshots, and waits for a leader. `interval` says how often replicas
/// compare their states, and `0s` means never.
pub fn start(mut cluster: Cluster, interval: &str) -> Cluster {
    (1..=cluster.nodes.len()).for_each(|node| start_node(&mut cluster, node, interval));
    cluster.await_leader();
    cluster
}

fn start_node(cluster: &mut Cluster, node: usize, interval: &str) {
    cluster.set(node, "raft", "snapshot_threshold", 50);
    // The tests of comparisons keep the log, because a leader's snapshot would replace the state that they have altered.
    cluster.set(node, "raft", "snapshot_keep", if interval == "0s" { 0 } else { 100_000 });
    cluster.set(node, "store", "compare_interval", interval);
    cluster.start_node(node);
}

/// Writes until every running node has taken another snapshot, and changes only one small key.
pub fn take_snapshots(cluster: &Cluster) {
    let mut client = cluster.client(cluster.await_leader());
    // Asks for the leader's applied slot directly, because the metric for it is up to a second old.
    let applied = cluster.json(cluster.await_leader(), "/groups")["groups"][0]["applied"].as_f64();
    let (padding, applied) = ("p".repeat(4 << 10), applied.expect("the leader has a replica"));
    for node in cluster.running() {
        work_until(cluster, node, "snapshot_slot", applied + 20.0, || {
            for _ in 0..10 {
                client.ask(["SET", "padding", &padding]);
            }
        });
    }
}

/// The bytes that the state machine wrote for a snapshot file.
pub fn plain(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reader::open(path).and_then(|mut reader| reader.read_to_end(&mut bytes)).expect("the snapshot is intact");
    bytes
}

/// Restarts a node from a snapshot with a valid checksum, in which key 7 has another value.
fn corrupt(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    start_corrupted(cluster, node);
}

fn start_corrupted(cluster: &mut Cluster, node: usize) {
    start_altered(cluster, node, b"value of 0007");
}

/// Starts a node from a snapshot with a valid checksum, in which `text` begins with another letter.
pub(super) fn start_altered(cluster: &mut Cluster, node: usize, text: &[u8]) {
    let newest = snapshot_files::newest(&cluster.data_dir(node).join("snapshots"), GROUP_ONE);
    let path = newest.expect("a directory").expect("a snapshot").path;
    let mut bytes = plain(&path);
    let at = bytes.windows(text.len()).position(|window| window == text).expect("the text is there");
    bytes[at] = b'V';
    let (content, checksum) = bytes.split_last_chunk_mut::<32>().expect("it is longer");
    *checksum = *blake3::hash(content).as_bytes();
    std::fs::write(path, bytes).expect("it is ours");
    cluster.start_node(node);
}

/// Waits until `node` is repaired. Checks that it fetched only a small part of the state, that key 7 is right
/// again, and that no other node was found to differ.
fn await_repair(cluster: &Cluster, node: usize) {
    cluster.await_metric(node, "state_repairs_total", 1.0);
    let (fetched, had) =
        (cluster.metric(node, "ranges_fetched_bytes_total"), cluster.metric(node, "ranges_had_bytes_total"));
    assert!(0.0 < fetched && fetched < had / 4.0, "{fetched} fetched, {had} reused");
    assert_eq!(cluster.client(node).ask(["GET", "key:7"]), Reply::bulk(&value(7)));
    let said = cluster.stderr(node);
    assert!(
        ["state_diverged", "state_repaired", "state_agreed"].iter().all(|event| said.contains(event)),
        "{said}"
    );
    assert!(cluster.others(node).into_iter().all(|other| !cluster.stderr(other).contains("state_diverged")));
}

/// Increments a counter through `client` while `meanwhile` runs. Returns the numbers of acknowledged
/// increments and of increments with an unknown outcome.
fn under_load(mut client: Client, meanwhile: impl FnOnce()) -> (i64, i64) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let (mut acknowledged, mut unknown) = (0, 0);
            while !is_done.load(Ordering::Relaxed) {
                let reply = client.call(["INCR", "counter"]);
                *(if reply.is_temporary_error() { &mut unknown } else { &mut acknowledged }) += 1;
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
            (acknowledged, unknown)
        });
        let stop = Stop(&is_done);
        meanwhile();
        drop(stop);
        load.join().expect("the load ends")
    })
}

#[test]
fn a_chain_of_deltas_is_inspected_loaded_at_a_start_and_sent_to_a_follower() {
    let mut cluster = start(Cluster::init("chain", 3), "0s");
    let behind = cluster.others(cluster.await_leader())[0];
    cluster.kill(behind);
    let leader = cluster.await_leader();
    fill(&mut cluster.client(leader));
    take_snapshots(&cluster);
    let (full, written) = (
        cluster.metric(leader, "snapshot_disk_bytes"),
        cluster.metric(leader, "snapshot_written_bytes_total"),
    );
    assert!(0.0 < full && full <= written && full < cluster.metric(leader, "snapshot_bytes") / 4.0);
    take_snapshots(&cluster);
    work_until(&cluster, leader, "snapshot_files", 2.0, || take_snapshots(&cluster));
    cluster.start_node(behind);
    cluster.await_metric(behind, "snapshots_installed_total", 1.0);
    assert_eq!(cluster.client(behind).ask(["GET", "key:999"]), Reply::bulk(&value(999)));

    cluster.kill(leader);
    let listed = quorate().args(["inspect", "snapshot", "-o", "json"]).arg(cluster.data_dir(leader)).json();
    assert!(listed[0]["compressed"] == true && KEYS as u64 <= listed[0]["strings"].as_u64().unwrap());
    assert!(
        listed[0]["bases"][0].is_string() && listed[0]["file_bytes"].as_f64() < Some(full / 10.0),
        "{listed}"
    );
    for _ in 0..2 {
        cluster.start_node(leader);
        assert_eq!(cluster.client(leader).ask(["GET", "key:999"]), Reply::bulk(&value(999)));
        cluster.kill(leader);
    }
    assert!(!cluster.stderr(leader).contains("damaged"), "{}", cluster.stderr(leader));
}

#[test]
fn an_eventual_class_writes_deltas_that_survive_a_kill_and_end_with_a_compaction() {
    let mut cluster =
        start(Cluster::init_flags("eventual-chain", 1, &["--group", "seen:eventual:key:"]), "0s");
    let directory = cluster.data_dir(1).join("snapshots");
    let newest = || {
        let files = snapshot_files::survey(&directory, GroupId(2)).ok()?;
        Some(Reader::open(&files.first()?.path).ok()?.parts().to_vec())
    };
    let mut client = cluster.client(1);
    fill(&mut client);
    let padding = "p".repeat(4 << 10);
    // Writes until the newest snapshot is a small delta, and later than the slot `after`.
    let await_delta = |client: &mut Client, after: u64| {
        let is_there = || {
            (0..20).for_each(|_| assert_eq!(client.ask(["SET", "key:padding", &padding]), Reply::ok()));
            let parts = newest().unwrap_or_default();
            let [delta, .., full] = &parts[..] else { return false };
            after < delta.slot.0 && delta.bytes < full.bytes / 10
        };
        await_true(is_there, || format!("the class has a small delta: {:?}", newest()));
    };
    await_delta(&mut client, 0);
    assert_eq!(client.ask(["DEL", "key:7"]), Reply::Integer(1));
    let applied = cluster.json(1, "/groups")["groups"][1]["applied"].as_u64().expect("it has a replica");
    await_delta(&mut client, applied);

    cluster.kill(1);
    cluster.start_node(1);
    cluster.await_leader();
    let mut client = cluster.client(1);
    let expected = Reply::bulk(&value(999));
    await_true(|| client.ask(["GET", "key:999"]) == expected, || "the class serves its data".into());
    assert_eq!(client.ask(["EXISTS", "key:7", "key:8"]), Reply::Integer(1));
    await_delta(&mut client, applied);
    let bases = newest().expect("it has a snapshot").split_off(1);
    cluster.ctl_ok("compact");
    assert!(bases.iter().all(|base| !base.path.exists()), "{bases:?}");
}

/// A base is an older snapshot file on which a delta snapshot builds.
#[test]
fn a_damaged_base_is_found_and_replaced_while_the_node_runs() {
    let mut cluster = start(Cluster::init("damaged-base", 1), "0s");
    fill(&mut cluster.client(1));
    work_until(&cluster, 1, "snapshot_files", 2.0, || take_snapshots(&cluster));
    let newest = snapshot_files::newest(&cluster.data_dir(1).join("snapshots"), GROUP_ONE).unwrap().unwrap();
    let base = Reader::open(&newest.path).unwrap().parts().last().unwrap().path.clone();
    std::fs::File::options().write(true).open(&base).unwrap().write_all_at(b"damage", 100).unwrap();
    take_snapshots(&cluster);
    cluster.await_log(1, "verifying a snapshot");
    await_true(|| !base.exists(), || "a full snapshot replaces the chain".to_string());
    cluster.restart(1);
    assert_eq!(cluster.client(1).ask(["GET", "key:999"]), Reply::bulk(&value(999)));
}

/// Node 3 installs node 1's altered snapshot, so two of three replicas have the same wrong state. The nodes
/// must report a dispute, and node 2 must keep its correct state.
#[test]
fn a_wrong_snapshot_and_its_copy_do_not_outvote_the_correct_replica() {
    let mut cluster = start(Cluster::init("wrong-copy", 3), "0s");
    cluster.kill(3);
    fill(&mut cluster.client(1));
    (0..2).for_each(|_| take_snapshots(&cluster));
    (1..=2).for_each(|node| cluster.kill(node));
    cluster.set_all("store", "compare_interval", "1s");
    start_corrupted(&mut cluster, 1);
    cluster.start_node(3);
    cluster.await_metric(3, "snapshots_installed_total", 1.0);
    cluster.restart(3);
    cluster.start_node(2);
    (1..=3).for_each(|node| cluster.await_metric(node, "state_disputed", 1.0));
    assert_eq!(cluster.client(2).ask(["GET", "key:7"]), Reply::bulk(&value(7)));
}

#[test]
fn a_raft_replica_that_differs_is_repaired_while_idle_and_under_load() {
    let mut cluster = start(Cluster::init("repair", 3), "1s");
    let leader = cluster.await_leader();
    fill(&mut cluster.client(leader));
    take_snapshots(&cluster);
    let node = cluster.others(leader)[0];
    corrupt(&mut cluster, node);
    await_repair(&cluster, node);
    cluster.restart(node);
    assert_eq!(cluster.client(node).ask(["GET", "key:7"]), Reply::bulk(&value(7)), "the repair is durable");

    let (acknowledged, unknown) = under_load(cluster.client(leader), || {
        corrupt(&mut cluster, node);
        await_repair(&cluster, node);
    });
    let count: i64 = cluster.client(node).ask("GET counter").text().parse().expect("a number");
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&count),
        "{count} after {acknowledged} and {unknown}"
    );
}

/// With only two replicas running, neither can tell which is wrong, so both only report a dispute. Once node
/// 3 is back, the altered node 2 is fenced, and a restart must not lift the fence.
#[test]
fn a_replica_that_differs_stays_fenced_across_a_restart_and_two_alone_only_alert() {
    let mut cluster = start(Cluster::init("dispute", 3), "1s");
    fill(&mut cluster.client(1));
    take_snapshots(&cluster);
    // Node 2's only snapshot stays older than node 3's. Otherwise node 2 could lead, and send its altered state to node 3.
    cluster.kill(2);
    cluster.set(2, "raft", "snapshot_threshold", 1_000_000);
    take_snapshots(&cluster);
    cluster.kill(3);
    start_corrupted(&mut cluster, 2);
    for node in [1, 2] {
        cluster.await_metric(node, "state_disputed", 1.0);
        let facts = cluster.json(node, "/statusz");
        assert_eq!((&facts["disputed_groups"][0], facts["diverged_groups"].get(0)), (&1.into(), None));
        cluster.await_log(node, "state_disputed");
    }
    assert_ne!(cluster.client(2).ask(["GET", "key:7"]), Reply::bulk(&value(7)), "the divergence is real");

    // The rate limit stretches the repair, during which reads are refused.
    cluster.kill(2);
    cluster.set(2, "raft", "snapshot_bytes_per_s", "1MiB");
    cluster.start_node(2);
    cluster.start_node(3);
    let mut client = cluster.client(2);
    let is_refused = |reply: &Reply| reply.is_error("TRYAGAIN this replica is being repaired");
    client.ask_until(["GET", "key:7"], is_refused);
    cluster.signal(2, libc::SIGSTOP);
    cluster.await_log(1, "state_agreed");
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    let (_, said) =
        cluster.configured(2, "force-new-cluster").arg("--dir").arg(cluster.dir.join("new")).printed();
    assert!(said.contains("state of group 1 to be wrong"), "{said}");

    // Node 3 is down, so no new comparison can fence node 2. The fence must come from its own disk.
    cluster.start_node(2);
    for command in ["GET key:7", "GETSET key:7 other"] {
        let reply = cluster.ask_until(2, command, |reply| !reply.is_error("LOADING"));
        assert!(is_refused(&reply), "{command}: {reply:?}");
    }
    cluster.start_node(3);
    await_repair(&cluster, 2);
    await_true(|| !cluster.data_dir(2).join("snapshots/1.fence").exists(), || "the fence is removed".into());
}

#[test]
fn a_learner_is_repaired_from_two_data_nodes_and_their_witness_takes_no_part() {
    let mut cluster = start(Cluster::init("repair-learner", 2), "1s");
    let add = |cluster: &mut Cluster, node: usize, role: &str| {
        let file = cluster.join(node);
        start_node(cluster, node, "1s");
        cluster.ctl_ok(["members", "add", "--role", role, "--member", &file]);
    };
    add(&mut cluster, 3, "learner");
    fill(&mut cluster.client(1));
    take_snapshots(&cluster);
    add(&mut cluster, 4, "witness");
    corrupt(&mut cluster, 3);
    await_repair(&cluster, 3);
    assert!(0.0 < cluster.metric(1, "state_comparisons_total"));
    assert_eq!(cluster.metric(4, "state_comparisons_total"), 0.0);
}

#[test]
fn a_pbft_replica_that_differs_is_repaired() {
    let cluster = Cluster::init_pbft("repair-pbft", 4, 0);
    let mut cluster = start(cluster, "1s");
    let primary = cluster.await_leader();
    let mut client = cluster.client(primary);
    fill(&mut client);
    // PBFT takes few snapshots, but one at the start of each epoch.
    super::members::change(&cluster, &["keys", "rotate", "--id", "4"]);
    let node = cluster.others(primary)[0];
    cluster.await_metric(node, "snapshot_slot", 1.0);
    corrupt(&mut cluster, node);
    await_repair(&cluster, node);
    under_load(client, || {
        // The node's snapshot is still the altered one, so it needs another repair after a restart.
        cluster.restart(node);
        let reply = cluster.ask_until(node, "GET key:7", |reply| !reply.is_error("LOADING"));
        assert!(reply.is_error("TRYAGAIN") || reply == Reply::bulk(&value(7)), "{reply:?}");
        await_repair(&cluster, node);
    });
}
