//! Tests clusters whose data is larger than the cache. A value is *cold* if it is on disk and not in the
//! cache.

use super::harness::{Client, Cluster, Reply, await_true, quorate_in};
use quorate_runtime::io::scratch::Scratch;

const CACHE_BYTES: usize = 256 << 10;
const KEYS: usize = 600;

/// Returns the value of `key` in one round of writes. Key 7 has about 1 MiB, which is more than the cache.
fn value(key: usize, round: usize) -> String {
    let len = if key == 7 { 1 << 20 } else { 200 + key * 37 % 9000 };
    format!("{key:05}-{round:04}").repeat(len / 10)
}

/// Sends the commands in pipelines of 20 and returns their replies. Retries each command that got a temporary
/// error.
pub fn pipeline(client: &mut Client, commands: impl Iterator<Item = String>) -> Vec<Reply> {
    let commands = Vec::from_iter(commands);
    let ask = |commands: &[String]| {
        commands.iter().for_each(|it| client.send(&Vec::from_iter(it.split(' '))).expect("it is open"));
        let replies = Vec::from_iter(commands.iter().map(|_| client.reply().expect("it answers")));
        let again = |(reply, command): (Reply, &String)| {
            if reply.is_served() { reply } else { client.served(command.clone()) }
        };
        Vec::from_iter(replies.into_iter().zip(commands).map(again))
    };
    commands.chunks(20).flat_map(ask).collect()
}

/// Writes the values of `round` under `prefix`: strings, and a hash that alone is larger than the cache.
pub fn fill(cluster: &Cluster, node: usize, prefix: &str, round: usize) {
    let strings = (0..KEYS).map(|key| format!("SET {prefix}{key} {}", value(key, round)));
    let fields = (8..KEYS / 3).map(|key| format!("HSET {prefix}hash {key} {}", value(key, round + 1)));
    for reply in pipeline(&mut cluster.client(node), strings.chain(fields)) {
        assert!(!reply.is_error(""), "{reply:?}");
    }
}

/// Asserts that `node` returns the values that `fill` wrote for this prefix and round.
pub fn check(cluster: &Cluster, node: usize, prefix: &str, round: usize) {
    let client = &mut cluster.client(node);
    for (key, reply) in pipeline(client, (0..KEYS).map(|key| format!("GET {prefix}{key}"))).iter().enumerate()
    {
        assert!(
            *reply == Reply::bulk(&value(key, round)),
            "{prefix}{key} on node {node}: {:.80}",
            format!("{reply:?}")
        );
    }
    for (reply, key) in
        pipeline(client, (8..KEYS / 3).map(|key| format!("HGET {prefix}hash {key}"))).iter().zip(8..)
    {
        assert!(*reply == Reply::bulk(&value(key, round + 1)), "field {key} on node {node}");
    }
}

/// Starts the nodes with a small cache and frequent snapshots.
pub fn start(cluster: Cluster) -> Cluster {
    let cluster = cluster.with("store", "cache_bytes", CACHE_BYTES as i64);
    cluster
        .with("raft", "snapshot_threshold", 50)
        .with("raft", "snapshot_keep", 0)
        .with_long_timeouts()
        .serving()
}

/// Returns a numeric field of `INFO storage`.
fn info(cluster: &Cluster, node: usize, name: &str) -> usize {
    let text = cluster.ask(node, "INFO storage").text();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("a field")
}

#[test]
fn cold_values_survive_kills_a_transfer_a_resize_and_a_restore() {
    let (scratch, flags) = (Scratch::new("storage"), ["--group", "rules:pbft:rules:"]);
    let mut cluster = start(Cluster::init_flags("storage", 4, &flags));
    let both = |act: fn(&Cluster, usize, &str, usize), cluster: &Cluster, node, round| {
        ["", "rules:"].iter().for_each(|prefix| act(cluster, node, prefix, round));
    };
    both(fill, &cluster, 1, 0);
    cluster.kill(4);
    both(fill, &cluster, 2, 10);
    super::snapshots::take_snapshots(&cluster);
    cluster.start_node(4);
    cluster.await_metric(4, "store_loads_total", 1.0);
    both(check, &cluster, 4, 10);
    assert!(0 < info(&cluster, 4, "cold_reads") && 10 * CACHE_BYTES < info(&cluster, 4, "values_disk_bytes"));
    await_true(|| info(&cluster, 4, "cache_bytes") <= CACHE_BYTES, || "the cache shrinks".into());
    assert_eq!(cluster.metric(4, "blocking_reads_total"), 0.0);
    cluster.kill_all();
    let mut cluster = cluster.serving();
    cluster.ctl_ok("groups resize --name default --partitions 2");
    both(check, &cluster, 3, 10);
    assert_eq!([1, 2, 3, 4].map(|node| cluster.metric(node, "blocking_reads_total")), [0.0; 4]);

    let run = |args: String| {
        let mut command = quorate_in(scratch.path(), args);
        let output =
            command.env("QUORATE_STORE__CACHE_BYTES", CACHE_BYTES.to_string()).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    run(format!("ctl backup --config {} --to backup", cluster.config_path(1).display()));
    run("export --from backup --to dump.rdb".into());
    let dump = String::from_utf8_lossy(&std::fs::read(scratch.path().join("dump.rdb")).expect("a file"))
        .into_owned();
    assert!([7, 300].iter().all(|key| dump.contains(&value(*key, 10)[..10])));
    let flags = cluster.retire(&scratch.path().join("old"));
    run(format!("restore --from backup {flags}"));
    assert!(cluster.data_dir(4).join("values").exists(), "the values did not fit in the tool's cache");
    let cluster = start(cluster);
    both(check, &cluster, 4, 10);
    both(fill, &cluster, 1, 20);
    both(check, &cluster, 2, 20);
}

#[test]
fn a_replica_fetches_values_from_members_that_joined_while_it_was_down() {
    let mut cluster = start(Cluster::init("storage-strangers", 3));
    cluster.kill(3);
    for id in [4, 5] {
        let file = cluster.start_new(id);
        cluster.await_ctl(["members", "add", "--member", &file]);
    }
    fill(&cluster, 4, "", 0);
    cluster.await_ctl("members remove --id 2");
    cluster.await_ctl("members remove --id 1");
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    for _ in 0..100 {
        cluster.served(4, "INCR entries");
    }
    // Copies the `members` file, as the manual prescribes for a node whose peers have all been replaced.
    std::fs::copy(cluster.data_dir(4).join("members"), cluster.data_dir(3).join("members"))
        .expect("it is ours");
    cluster.start_node(3);
    check(&cluster, 3, "", 0);
    cluster.await_metric(3, "store_loads_total", 1.0);
}

#[test]
fn a_corrupt_value_is_an_error_and_overwriting_it_reads_nothing() {
    let cluster = start(Cluster::init("storage-corrupt", 1));
    fill(&cluster, 1, "", 0);
    super::snapshots::take_snapshots(&cluster);
    for file in std::fs::read_dir(cluster.data_dir(1).join("values")).expect("a directory").flatten() {
        if file.path().extension().is_some_and(|extension| extension == "values") {
            let bytes =
                Vec::from_iter(std::fs::read(file.path()).expect("a file").iter().map(|byte| byte ^ 1));
            std::fs::write(file.path(), bytes).expect("it is ours");
        }
    }
    let mut client = cluster.client(1);
    let is_cold = |key: &usize| match client.call(format!("GET {key}")) {
        reply if reply == Reply::bulk(&value(*key, 0)) => false,
        reply => reply.is_error("TRYAGAIN") || panic!("{reply:?}"),
    };
    let key = (8..KEYS).find(is_cold).expect("most are cold");
    cluster.await_log(1, "it is corrupt");
    assert_eq!(client.call(format!("SET {key} new")), Reply::ok());
    assert_eq!(client.call(format!("GET {key}")), Reply::bulk("new"));
    // The store cannot tell in advance which values these commands read from disk, and no peer can repair the
    // damage.
    assert!(client.call("HRANDFIELD hash 999").is_error("TRYAGAIN"));
    client.send(&["EVAL", "return #redis.call('HVALS', 'hash')", "0"]).expect("it is open");
    let page = || cluster.http_get(1, "/readyz");
    let names_cause =
        |(status, body): (u16, String)| status == 503 && body.contains("waits for a damaged value");
    await_true(|| page().is_some_and(names_cause), || format!("the node is not ready: {:?}", page()));
}

#[test]
fn keys_that_outgrow_the_memory_are_refused_until_some_are_deleted() {
    let mut cluster =
        Cluster::init("storage-full", 3).with("store", "ram_bytes", "100KiB").with_long_timeouts().serving();
    cluster.kill(3);
    let (mut client, mut count) = (cluster.client(1), 0);
    let is_refused = || {
        count += 1;
        client.served(format!("SET {count}{} v", "k".repeat(1000))).is_error("OOM")
    };
    await_true(is_refused, || "writes are refused".into());
    cluster.await_log(1, "store.ram_bytes allows");
    assert!(100 << 10 < info(&cluster, 1, "ram_resident_bytes"));
    assert_eq!(client.served("FLUSHALL"), Reply::ok());
    client.ask_until("SET k v", Reply::is_ok);
}

/// Starts four nodes without a cache, with one class for each of `protocols`. Also returns the key prefix of
/// every class, including the empty prefix of the default class.
pub fn with_classes(name: &str, protocols: &[&str], flags: &[&str]) -> (Cluster, Vec<String>) {
    let classes = Vec::from_iter(protocols.iter().map(|it| format!("--group={it}:{it}:{it}:")));
    let flags = Vec::from_iter(classes.iter().map(String::as_str).chain(flags.iter().copied()));
    let cluster =
        Cluster::init_flags(name, 4, &flags).with("store", "cache_bytes", 0).with_long_timeouts().serving();
    (cluster, protocols.iter().map(|it| format!("{it}:")).chain([String::new()]).collect())
}

/// A compaction writes marker batches, which carry no client commands, to the log, and must pace them. The
/// primary gives a node with too many open batches only one slot at a time, so a flood of markers would delay
/// its clients' writes for seconds.
#[test]
fn a_write_waits_behind_few_markers_of_a_compaction_under_pbft() {
    let cluster = Cluster::init_pbft("compact-pbft", 4, 0).with("log", "flush_delay", "20ms");
    let cluster =
        cluster.with("times", "answer_within", "5s").with("group", "request_timeout", "3s").serving();
    (1..=4).for_each(|node| assert_eq!(cluster.served(node, "SET k 0"), Reply::ok()));
    let mut compact = cluster.ctl_command("compact --wait 90").spawn().expect("it runs");
    let ended = loop {
        for node in 1..=4 {
            assert_eq!(cluster.client(node).call("SET k 1"), Reply::ok(), "at node {node}");
        }
        if let Some(status) = compact.try_wait().expect("it is ours") {
            break status;
        }
    };
    assert!(ended.success());
}
