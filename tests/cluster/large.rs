//! Tests values and commands that are too large for one log entry, on real processes. A node *uploads* such a
//! command in chunks, which the store stages until the last has arrived.

use super::harness::{Client, Cluster, Reply, await_some, await_true};

const MIB: usize = 1 << 20;

/// Returns a value of `len` bytes in which no two chunks are equal.
fn value(seed: usize, len: usize) -> String {
    let mut text: String =
        (0..=len / 1000).map(|line| format!("{:<1000}", seed * 1_000_000 + line)).collect();
    text.truncate(len);
    text
}

/// Asserts that a command gets this reply. A failure prints only the start of the reply, which may have
/// megabytes.
#[track_caller]
fn expect(client: &mut Client, argv: &[&str], expected: Reply) {
    let reply = client.served(argv);
    assert!(reply == expected, "{} {}: {:.200}", argv[0], argv[1], format!("{reply:?}"));
}

fn used_memory(client: &mut Client) -> usize {
    let info = client.served("INFO memory").text();
    info.lines().find_map(|line| line.strip_prefix("used_memory:")?.trim().parse().ok()).expect("it is shown")
}

/// The last node misses the values, gets them in a snapshot, and then all nodes are killed. A snapshot is due once the log has
/// grown by `padding_mib`.
fn survives_state_transfer_and_kill(mut cluster: Cluster, padding_mib: usize) {
    let (last, string, field) = (cluster.nodes.len(), value(1, 24 * MIB + 3), value(2, 3 * MIB));
    cluster.kill(last);
    let mut client = cluster.client(cluster.await_leader());
    expect(&mut client, &["SET", "string", &string], Reply::ok());
    client.served(["HSET", "hash", "field", &field]);
    let (written, padding) = (cluster.metric(cluster.await_leader(), "store_applied_slot"), "v".repeat(MIB));
    (0..padding_mib).for_each(|_| expect(&mut client, &["SET", "padding", &padding], Reply::ok()));
    let has_snapshots = || {
        (0..32).for_each(|_| expect(&mut client, &["SET", "padding", "v"], Reply::ok()));
        cluster.running().into_iter().all(|node| written < cluster.metric(node, "snapshot_slot"))
    };
    assert!(std::iter::repeat_with(has_snapshots).take(500).any(|is_done| is_done), "no snapshot is taken");
    // This change comes after the snapshot, so only the log has it.
    expect(&mut client, &["SETRANGE", "string", "1000", &field], Reply::Integer(string.len() as i64));
    let string = [&string[..1000], &field, &string[1000 + field.len()..]].concat();
    let check = |cluster: &Cluster, node: usize| {
        let mut client = await_some(|| Client::connect(&cluster.clients[node - 1]).ok(), || "a port".into());
        expect(&mut client, &["GET", "string"], Reply::bulk(&string));
        expect(&mut client, &["HVALS", "hash"], Reply::Array(vec![Reply::bulk(&field)]));
    };
    cluster.start_node(last);
    cluster.await_metric(last, "snapshots_installed_total", 1.0);
    check(&cluster, last);
    cluster.restart_all();
    [1, last].into_iter().for_each(|node| check(&cluster, node));
}

#[test]
fn a_large_value_survives_state_transfer_and_kill_in_raft() {
    let cluster = Cluster::init("large-raft", 3).with_long_timeouts();
    cluster.set_all("raft", "snapshot_threshold", 50);
    cluster.set_all("raft", "snapshot_keep", 0);
    survives_state_transfer_and_kill(cluster.serving(), 16);
}

#[test]
fn full_tier_a_large_value_survives_state_transfer_and_kill_in_pbft() {
    // A snapshot follows the first checkpoint after 256 MiB, and there is a checkpoint every 512 slots.
    let cluster = Cluster::init_pbft("large-pbft", 4, 0).with_long_timeouts();
    cluster.set_all("group", "request_timeout", "10s");
    survives_state_transfer_and_kill(cluster.serving(), 232);
}

/// A node dies during an upload, and its staged chunks must be freed. Then the 100,000 keys of one `MSET`
/// must appear all at once.
#[test]
fn the_upload_of_a_dead_node_is_collected_and_a_large_mset_is_atomic() {
    let mut cluster = Cluster::init("large-abandoned", 3).with_long_timeouts().serving();
    let leader = cluster.await_leader();
    let (mut client, follower) = (cluster.client(leader), cluster.others(leader)[0]);
    let big = value(1, 200 * MIB);
    let mut writer = cluster.client(follower);
    writer.send(&["SET", "big", &big]).unwrap();
    await_true(|| MIB < used_memory(&mut client), || "chunks are staged".into());
    cluster.kill(follower);
    // On a fast machine the upload can win the race. Its value must then be whole.
    let len = client.served(["STRLEN", "big"]);
    assert!([0, big.len()].map(|len| Reply::Integer(len as i64)).contains(&len), "{len:?}");
    client.served(["DEL", "big"]);
    await_true(|| used_memory(&mut client) < MIB, || "the upload is collected".into());

    let before = client.served(["DBSIZE"]);
    let Reply::Integer(before) = before else { panic!("{before:?}") };
    let pairs: Vec<String> = (0..100_000).flat_map(|n| [format!("key:{n}"), format!("value:{n}")]).collect();
    let argv: Vec<&str> = ["MSET"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
    let mut writer = cluster.client(leader);
    std::thread::scope(|scope| {
        scope.spawn(|| expect(&mut writer, &argv, Reply::ok()));
        let is_complete = || match client.served(["DBSIZE"]) {
            Reply::Integer(size) if size == before => None,
            size => Some(size),
        };
        assert_eq!(await_some(is_complete, || "the keys appear".into()), Reply::Integer(before + 100_000));
    });
    expect(&mut client, &["GET", "key:99999"], Reply::bulk("value:99999"));
}

#[test]
fn large_values_pass_through_shards_and_a_node_that_is_not_a_member() {
    let class = "name = 'a'\nprotocol = 'raft'\nprefix = 'a:'\nnodes = [1, 2]";
    let flags = ["--partitions", "4", "--shards", "2"];
    let cluster =
        Cluster::init_flags("large-groups", 3, &flags).with_group(class).with_long_timeouts().serving();
    let (keys, values) = (["a:1", "k1", "k2"], [1, 2, 3].map(|seed| value(seed, 5 * MIB + seed)));
    let mut client = cluster.client(3);
    keys.iter().zip(&values).for_each(|(key, value)| expect(&mut client, &["SET", key, value], Reply::ok()));
    for node in [1, 3] {
        let all = Reply::Array(values.iter().map(|value| Reply::bulk(value)).collect());
        expect(&mut cluster.client(node), &[&["MGET"], &keys[..]].concat(), all);
    }
    expect(&mut client, &["SET", "a:2", &values[0][..MIB]], Reply::ok());
    let five = || Reply::Array((0..5).map(|_| Reply::bulk(&values[0][..MIB])).collect());
    expect(&mut client, &["MGET", "a:2", "a:2", "a:2", "a:2", "a:2"], five());
    (1..=5).for_each(|len| expect(&mut client, &["RPUSH", "a:3", &values[0][..MIB]], Reply::Integer(len)));
    expect(&mut client, &["LPOP", "a:3", "5"], five());
}

#[test]
fn large_values_are_verified_and_reach_a_native_client() {
    let cluster = Cluster::init_pbft("large-verified", 4, 1)
        .with_long_timeouts()
        .with("group", "verify", true)
        .serving();
    let (native, values) = (cluster.start_client(64), [1, 2].map(|seed| value(seed, 5 * MIB)));
    let mut clients = [cluster.client(2), native.client()];
    for (writer, value) in values.iter().enumerate() {
        expect(&mut clients[writer], &["SET", "key", value], Reply::ok());
        clients.iter_mut().for_each(|client| expect(client, &["GET", "key"], Reply::bulk(value)));
    }
}
