//! Tests that clients cannot make a node use unbounded memory, and that the memory of deleted keys returns to
//! the operating system.

use super::harness::{Client, Cluster, Reply, await_true};

const VALUE_BYTES: usize = 1 << 20;

/// The most memory that the process has ever held, in bytes.
pub fn peak_bytes(cluster: &Cluster, node: usize) -> usize {
    status_bytes(cluster, node, "VmHWM:")
}

/// Like `peak_bytes`, without the program's code, whose size depends on the build.
pub fn peak_data_bytes(cluster: &Cluster, node: usize) -> usize {
    peak_bytes(cluster, node) - status_bytes(cluster, node, "RssFile:")
}

fn status_bytes(cluster: &Cluster, node: usize, field: &str) -> usize {
    let process = cluster.nodes[node - 1].as_ref().expect("it runs").id();
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    let line = status.lines().find(|line| line.starts_with(field)).expect("the process status has the field");
    let kib: usize = line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number");
    kib * 1024
}

#[test]
fn pipelines_of_long_replies_take_bounded_memory_and_are_answered_whole() {
    ask_for_long_replies(Cluster::init("long-replies", 3));
}

/// With `group.verify`, replies are held back until other nodes have confirmed them.
#[test]
fn full_tier_long_verified_replies_take_bounded_memory_under_pbft() {
    let cluster = Cluster::init_pbft("long-verified", 4, 0);
    cluster.set_all("group", "verify", true);
    ask_for_long_replies(cluster);
}

/// Pipelines requests of seven bytes whose replies have a megabyte. It covers each path of a value to a
/// client: a ReadIndex read, a read in the log behind a write, and a write that returns the old value. The
/// clients read no replies while another client is being served.
fn ask_for_long_replies(cluster: Cluster) {
    const EACH: usize = 200;
    let cluster = cluster.with_long_timeouts().serving();
    let leader = cluster.await_leader();
    let mut other = cluster.client(leader);
    assert_eq!(other.call(["SET", "k", &"v".repeat(VALUE_BYTES)]), Reply::ok());
    let before = peak_bytes(&cluster, leader);
    let pipelines = [("", "GET k\r\n"), ("SET x 1\r\n", "GET k\r\n"), ("", "GETEX k\r\n")];
    let mut clients: Vec<Client> = pipelines
        .iter()
        .map(|(first, command)| {
            let mut client = cluster.client(leader);
            client.raw(format!("{first}{}", command.repeat(EACH)).as_bytes()).expect("the node is up");
            client
        })
        .collect();
    for turn in 0..200 {
        let reply = other.call(["INCR", "turns"]);
        assert_eq!(reply, Reply::Integer(turn + 1), "others are served while three do not read");
    }
    let held = peak_bytes(&cluster, leader) - before;
    assert!(held < 96 << 20, "{held} bytes for three clients that do not read");
    for (client, (first, command)) in clients.iter_mut().zip(pipelines) {
        if !first.is_empty() {
            assert_eq!(client.reply().expect("the node is up"), Reply::ok());
        }
        for _ in 0..EACH {
            let Reply::Bulk(Some(value)) = client.reply().expect("the node is up") else {
                panic!("{command}")
            };
            assert_eq!(value.len(), VALUE_BYTES);
        }
    }
    let held = peak_bytes(&cluster, leader) - before;
    assert!(held < 96 << 20, "{held} bytes until all have read {} MB", 3 * EACH);
}

#[test]
fn memory_returns_to_the_system_after_deletion() {
    fill_and_delete("returned", 3000);
}

#[test]
fn the_memory_of_small_values_returns_too() {
    fill_and_delete("returned-small", 100_000);
}

/// Writes 90 MB in `count` values and deletes all but about 60. At least half of the added resident memory
/// must be released.
fn fill_and_delete(name: &str, count: usize) {
    let cluster = Cluster::init(name, 1).with_long_timeouts();
    cluster.set(1, "raft", "tail_bytes", "1MiB");
    let cluster = cluster.serving();
    let (mut client, value) = (cluster.client(1), "v".repeat(90_000_000 / count));
    let resident = || status_bytes(&cluster, 1, "VmRSS:");
    let empty = resident();
    // The keys that stay are spread over the heap, so that it cannot simply shrink from the top.
    let key = |number: usize| format!("k{number}");
    (0..count).for_each(|number| client.send(&["SET", &key(number), &value]).expect("the node is up"));
    (0..count).for_each(|_| assert_eq!(client.reply().expect("the node is up"), Reply::ok()));
    let full = resident();
    let (kept, deleted): (Vec<usize>, Vec<usize>) =
        (0..count).partition(|number| (number + 1) % (count / 60) == 0);
    deleted.iter().for_each(|number| client.send(&["DEL", &key(*number)]).expect("the node is up"));
    deleted.iter().for_each(|_| assert_eq!(client.reply().expect("the node is up"), Reply::Integer(1)));
    await_true(
        || resident() < empty.midpoint(full),
        || format!("{empty} bytes when empty, {full} when full, {} now", resident()),
    );
    for number in kept {
        assert!(client.call(["GET", &key(number)]) == Reply::bulk(&value));
    }
}

/// Sends `count` GETs of 300-byte values before it reads anything, as redis-py's pipeline does, and returns
/// the replies.
fn pipeline_before_reading(cluster: &Cluster, count: usize) -> Vec<Reply> {
    let (mut client, key) = (cluster.client(1), "k".repeat(200));
    assert_eq!(client.call(["SET", &key, &"v".repeat(300)]), Reply::ok());
    let get = format!("*2\r\n$3\r\nGET\r\n$200\r\n{key}\r\n");
    client.raw(get.repeat(count).as_bytes()).expect("the node reads the whole pipeline");
    (0..count).map(|_| client.reply().expect("each command gets a reply")).collect()
}

#[test]
fn a_long_pipeline_written_before_reading_is_answered() {
    let cluster = Cluster::init("long-pipeline", 1).with_long_timeouts().serving();
    let value = Reply::bulk(&"v".repeat(300));
    assert!(pipeline_before_reading(&cluster, 150_000).iter().all(|reply| *reply == value));
}

#[test]
fn a_pipeline_beyond_the_limit_gets_errors_that_name_the_setting() {
    let cluster = Cluster::init("too-long-pipeline", 1).with_long_timeouts();
    cluster.set(1, "client", "input_bytes_max", "1MiB");
    cluster.set(1, "client", "output_bytes_max", "64KiB");
    let cluster = cluster.serving();
    let replies = pipeline_before_reading(&cluster, 300_000);
    let answered = replies.iter().take_while(|reply| matches!(reply, Reply::Bulk(_))).count();
    let limit = "client.input_bytes_max (1MiB)";
    assert!(replies[answered].is_error_with(limit), "{:?}", replies[answered]);
    assert!(replies[answered..].iter().all(|reply| reply.is_error("OVERLOADED pipeline too long")));
    cluster.await_log(1, limit);
}
