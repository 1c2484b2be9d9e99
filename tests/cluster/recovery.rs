//! Tests the start of a node: with a log that is larger than the node may keep in memory, with damaged
//! snapshots, with clients that connect while it loads, and with a log that was never synced.

use super::harness::{Client, Cluster, Reply, await_some, await_true};
use super::memory::peak_data_bytes;
use quorate_bench::launch::Process;
use std::path::PathBuf;
use std::process::Command;

const VALUE_BYTES: usize = 32 << 10;
const WRITES: usize = 5_000;
const KEYS: usize = 50;

fn key(write: usize) -> String {
    format!("k{}", write % KEYS)
}
/// A value that contains the number of the write.
fn value(write: usize) -> String {
    format!("{write:08}").repeat(VALUE_BYTES / 8)
}

/// Writes `WRITES` large values over `KEYS` keys, a few at a time.
fn fill(cluster: &Cluster, leader: usize) {
    const AT_ONCE: usize = 20;
    let mut client = cluster.client(leader);
    for first in (0..WRITES).step_by(AT_ONCE) {
        (first..first + AT_ONCE)
            .for_each(|write| client.send(&["SET", &key(write), &value(write)]).expect("the node is up"));
        (first..first + AT_ONCE)
            .for_each(|_| assert_eq!(client.reply().expect("the node is up"), Reply::ok()));
    }
}

/// Waits until the node answers reads. Until then it must reply `LOADING`, and still answer commands that
/// need no data.
fn await_loaded(cluster: &Cluster, node: usize) {
    let mut client = cluster.client(node);
    let last = WRITES - 1;
    let read = || {
        let read = client.call(["GET", &key(last)]);
        if read.is_error("LOADING") {
            assert!(matches!(client.call(["INFO"]), Reply::Bulk(Some(_))));
        }
        let later = ["LOADING", "CLUSTERDOWN", "TRYAGAIN"].iter().any(|prefix| read.is_error(prefix));
        assert!(later || read == Reply::bulk(&value(last)), "never anything older: {read:?}");
        !later
    };
    await_true(read, || format!("node {node} has loaded its data"));
}

#[test]
fn a_start_reads_a_long_log_in_little_memory() {
    let mut cluster = Cluster::init("long-log", 3).with_long_timeouts();
    for node in 1..=3 {
        cluster.set(node, "raft", "snapshot_threshold", 1_000_000);
        cluster.set(node, "raft", "snapshot_threshold_bytes", "10GiB");
        cluster.start_node(node);
    }
    let leader = cluster.await_leader();
    fill(&cluster, leader);
    let logged = WRITES * VALUE_BYTES;
    let segments = std::fs::read_dir(cluster.data_dir(leader).join("wal")).expect("the log").count();
    assert!(logged <= segments * (4 << 20), "no snapshot has freed any of {segments} segments");
    // First one node of three, then all at once. In the second case no peer can send a snapshot or the commit
    // index.
    let follower = leader % 3 + 1;
    for victims in [vec![follower], vec![1, 2, 3]] {
        // The admin endpoint closes its connections first. Their TIME_WAIT state must not keep the restarted
        // node from listening.
        victims.iter().for_each(|node| cluster.await_status(*node, "/readyz", 200));
        victims.iter().for_each(|node| cluster.kill(*node));
        victims.iter().for_each(|node| cluster.start_node(*node));
        for &node in &victims {
            await_loaded(&cluster, node);
            cluster.await_status(node, "/readyz", 200);
            let mut client = cluster.client(node);
            for write in WRITES - KEYS..WRITES {
                let read = client.call(["GET", &key(write)]);
                assert!(read == Reply::bulk(&value(write)), "write {write} at node {node}");
            }
            let peak = peak_data_bytes(&cluster, node);
            assert!(peak < 98 << 20, "{peak} bytes to read {logged} of log back");
        }
    }
}

/// Creates a single node with a snapshot and some log after it, and kills it. Also returns the path of its
/// newest snapshot.
fn with_snapshot(name: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::init(name, 1);
    cluster.set(1, "raft", "snapshot_threshold", 100);
    cluster.set(1, "raft", "snapshot_keep", 0);
    cluster.start_node(1);
    cluster.await_leader();
    let directory = cluster.data_dir(1).join("snapshots");
    let snapshots = || {
        let names = std::fs::read_dir(&directory).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
        names.filter(|path| path.extension().is_some_and(|suffix| suffix == "qs")).max()
    };
    let mut client = cluster.client(1);
    let mut set = || assert_eq!(client.call(["SET", "greeting", "hello"]), Reply::ok());
    let cut = || {
        set();
        0.0 < cluster.metric(1, "log_floor_slot")
    };
    await_true(cut, || "the log is cut for a snapshot".to_string());
    // Once this write is acknowledged, it is on disk after the point where the log was compacted.
    set();
    cluster.kill(1);
    let newest = snapshots().expect("it was there");
    (cluster, newest)
}

/// If no other file holds the snapshot's state, the node exits. Its error names the file, the damaged bytes
/// and the remedy.
#[test]
fn a_damaged_snapshot_stops_the_start_unless_an_older_one_is_intact() {
    let (mut cluster, snapshot) = with_snapshot("damaged-snapshot");
    let whole = std::fs::read(&snapshot).expect("it is there");
    let mut damaged = whole.clone();
    // The first block follows a header of 36 bytes.
    damaged[50] ^= 1;
    std::fs::write(&snapshot, damaged).expect("it is ours");
    let name = |path: &PathBuf| path.file_name().expect("a file").to_string_lossy().into_owned();
    let out = cluster.command(1).output().expect("quorate runs");
    let said = cluster.stderr(1);
    assert_eq!(out.status.code(), Some(6), "{said}");
    for part in [&name(&snapshot), "is damaged", "the block in bytes 36 to", "Cure:"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    // If an older snapshot is intact, a damaged newer one causes only a warning.
    std::fs::write(&snapshot, &whole).expect("it is ours");
    let newer = snapshot.with_file_name("snapshot-1-999999999.qs");
    std::fs::write(&newer, &whole[..whole.len() / 2]).expect("a file");
    cluster.start_node(1);
    cluster.await_leader();
    let value = cluster.client(1).call(["GET", "greeting"]);
    assert_eq!(value, Reply::bulk("hello"));
    let said = cluster.stderr(1);
    assert!(said.contains(&name(&newer)) && said.contains("no data is lost"), "{said}");
}

/// Starts the node with a pipe in place of its snapshot, so that it blocks until the test writes to that
/// pipe. Returns the process, the snapshot's bytes and a connected client.
fn held_at_its_snapshot(cluster: &Cluster, snapshot: &PathBuf) -> (Process, Vec<u8>, Client) {
    let bytes = super::snapshots::plain(snapshot);
    std::fs::remove_file(snapshot).expect("it is ours");
    assert!(Command::new("mkfifo").arg(snapshot).status().expect("mkfifo runs").success());
    let node = cluster.spawn_node(1);
    // The socket of the killed process may still accept a connection and then drop it, until the kernel has
    // closed it.
    let answered = || {
        let mut client = cluster.client(1);
        client.command(&["ROLE"]).ok().map(|_| client)
    };
    let client = await_some(answered, || "the node answers".to_string());
    (node, bytes, client)
}

#[test]
fn an_early_client_gets_loading_and_is_served_later_on_the_same_connection() {
    let (mut cluster, snapshot) = with_snapshot("early");
    let (node, bytes, mut client) = held_at_its_snapshot(&cluster, &snapshot);
    cluster.nodes[0] = Some(node);
    let mut ask = |argv: &[&str]| client.call(argv);
    // As in Redis, PING also gets this error, because it asks whether the server is usable.
    assert!(ask(&["PING"]).is_error("LOADING "));
    assert!(ask(&["GET", "greeting"]).is_error("LOADING "));
    assert!(ask(&["SET", "greeting", "too early"]).is_error("LOADING "));
    let Reply::Bulk(Some(info)) = ask(&["INFO"]) else { panic!("INFO is answered") };
    assert!(String::from_utf8_lossy(&info).contains("\r\nloading:1\r\n"));
    let Reply::Array(role) = ask(&["ROLE"]) else { panic!("ROLE is answered") };
    assert_eq!(role[0], Reply::bulk("slave"));
    // The commands that stock clients send first must work.
    assert!(matches!(ask(&["HELLO", "2"]), Reply::Array(_)));
    assert_eq!(ask(&["CLIENT", "SETNAME", "early"]), Reply::ok());

    std::fs::write(&snapshot, bytes).expect("the node reads");
    let value = || Some(ask(&["GET", "greeting"])).filter(|reply| matches!(reply, Reply::Bulk(_)));
    assert_eq!(await_some(value, || "the node has loaded".to_string()), Reply::bulk("hello"));
    assert_eq!(ask(&["CLIENT", "GETNAME"]), Reply::bulk("early"));
    assert_eq!(ask(&["SET", "greeting", "again"]), Reply::ok());
    drop(client);
    assert_eq!(cluster.stop(1), Some(0));
}

#[test]
fn a_node_that_is_still_loading_shuts_down_gracefully() {
    let (mut cluster, snapshot) = with_snapshot("early-end");
    let (node, _, mut client) = held_at_its_snapshot(&cluster, &snapshot);
    cluster.nodes[0] = Some(node);
    assert!(client.call(["GET", "greeting"]).is_error("LOADING "));
    assert_eq!(cluster.stop(1), Some(0));
    assert_eq!(client.reply().map_err(|error| error.kind()), Err(std::io::ErrorKind::UnexpectedEof));
}

/// With `durability = "none"`, only a graceful shutdown waits for the log.
#[test]
fn a_node_that_syncs_nothing_loses_nothing_in_a_graceful_shutdown() {
    let mut cluster = Cluster::init("volatile", 1);
    cluster.set(1, "log", "durability", "none");
    for run in 1..=3 {
        cluster.start_node(1);
        cluster.await_leader();
        let mut client = cluster.client(1);
        let (mine, before) = (run.to_string(), (run - 1).to_string());
        if 1 < run {
            assert_eq!(client.call(["GET", "life"]), Reply::bulk(&before));
        }
        assert_eq!(client.call(["SET", "life", &mine]), Reply::ok());
        assert_eq!(cluster.stop(1), Some(0));
    }
}
