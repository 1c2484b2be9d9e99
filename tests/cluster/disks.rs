//! Tests that nodes whose files are damaged or lost get them back from their peers.
//!
//! - The *mirror* (the directory `headers`) is a second copy of a node's log without the long bodies. It
//!   tells what a damaged range held.
//! - The *scrubber* reads a running node's files in the background to find damage.
//! - Long values are stored in `values`, in files called segments, like those of the log. `storage::fill`
//!   writes more such data than the cache holds, and `storage::check` reads it back.
//! - To *force* a cluster is to build a new one from the files of surviving nodes. `cluster.retire` first
//!   kills all nodes and moves their files away.

use super::harness::{Cluster, Reply, Run, await_some, await_true, quorate_in};
use super::snapshots::take_snapshots;
use super::storage::{self, pipeline};
use quorate_runtime::io::scratch::Scratch;
use std::path::{Path, PathBuf};

const KEYS: usize = 60;
const BLOCK: usize = 4096;

fn value(key: usize) -> String {
    format!("value-{key:04}").repeat(300)
}

fn write_keys(cluster: &Cluster, prefixes: &[&str]) {
    let mut client = cluster.client(1);
    for key in 0..KEYS {
        for prefix in prefixes {
            assert_eq!(client.served(format!("SET {prefix}{key} {}", value(key))), Reply::ok());
        }
    }
}

/// Waits until a node has repaired its files and is ready, and then checks the keys of `write_keys`. The wait
/// is needed because the node restarts after a repair, which ends its connections.
fn await_keys(cluster: &Cluster, node: usize, prefixes: &[&str]) {
    let is_repaired = || cluster.series(node, "replicas_suspended", "").is_some_and(|it| it == [0.0]);
    await_true(is_repaired, || format!("node {node} is repaired: {}", cluster.stderr(node)));
    cluster.await_status(node, "/readyz", 200);
    check_keys(cluster, node, prefixes);
}

fn check_keys(cluster: &Cluster, node: usize, prefixes: &[&str]) {
    for prefix in prefixes {
        let replies = pipeline(&mut cluster.client(node), (0..KEYS).map(|key| format!("GET {prefix}{key}")));
        for (key, reply) in replies.iter().enumerate() {
            assert!(
                *reply == Reply::bulk(&value(key)),
                "{prefix}{key} on node {node}: {:.80}",
                format!("{reply:?}")
            );
        }
    }
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(directory).expect("a directory").flatten().map(|entry| entry.path());
    let mut found = Vec::from_iter(all.filter(|path| path.to_string_lossy().ends_with(extension)));
    found.sort();
    found
}

fn first_segment(cluster: &Cluster, node: usize) -> PathBuf {
    files(&cluster.data_dir(node).join("wal"), "").remove(0)
}

/// Calls `change` with the bytes of a file and the position of its last non-zero byte, and writes the changed
/// blocks back.
fn damage(path: &Path, change: impl FnOnce(&mut Vec<u8>, usize)) {
    use std::os::unix::fs::FileExt;
    let before = std::fs::read(path).expect("a file");
    let mut bytes = before.clone();
    change(&mut bytes, before.iter().rposition(|byte| *byte != 0).expect("it is in use"));
    // The node may be writing to other parts.
    let file = std::fs::File::options().write(true).open(path).expect("it is ours");
    for (at, block) in
        bytes.chunks(BLOCK).enumerate().filter(|(at, it)| !before[at * BLOCK..].starts_with(it))
    {
        file.write_all_at(block, (at * BLOCK) as u64).expect("it is ours");
    }
    file.set_len(bytes.len() as u64).and_then(|()| file.sync_all()).expect("it is ours");
}

/// Flips one bit of this key's value in a file.
fn flip_key(path: &Path, key: usize) {
    let text = &value(key).into_bytes()[..100];
    damage(path, |bytes, _| {
        let at = bytes.windows(text.len()).position(|it| it == text).expect("it holds the value");
        bytes[at] ^= 1;
    });
}

/// Kills the nodes at a moment when each one's mirror covers its whole log.
fn kill_when_mirrored(cluster: &mut Cluster) {
    for node in cluster.running() {
        let read = |path: &PathBuf| std::fs::read(path).unwrap_or_default();
        let is_copied = || {
            // An idle log ends with an empty batch.
            let log = read(&first_segment(cluster, node));
            let last = log.chunks(BLOCK).rfind(|block| block.iter().any(|byte| *byte != 0));
            let header = &last.expect("it is in use")[..128];
            let copies = files(&cluster.data_dir(node).join("headers"), "");
            let is_empty = header[104..108] == (header.len() as u32).to_le_bytes();
            is_empty
                && copies.first().is_some_and(|copy| read(copy).windows(header.len()).any(|it| it == header))
        };
        await_true(is_copied, || format!("node {node} copies its headers"));
    }
    cluster.kill_all();
}

/// Damages each node's log in a different way (flipped bits, zeroed blocks, a deleted segment, a truncated
/// segment), and checks that all nodes recover all keys.
fn every_log_is_damaged(protocol: &str, count: usize) {
    let flags = ["--protocol", protocol];
    let mut cluster = Cluster::init_flags(&format!("disks-{protocol}"), count, &flags).serving();
    write_keys(&cluster, &[""]);
    (1..=count).for_each(|node| await_keys(&cluster, node, &[""]));
    kill_when_mirrored(&mut cluster);
    damage(&first_segment(&cluster, 1), |bytes, end| {
        // Start at a batch header. Otherwise every flip could land in the padding between small batches,
        // which nothing reads.
        let is_batch = |at: &usize| bytes[at + 16..].starts_with(b"QUOBATCH");
        let batch = ((end / 5).next_multiple_of(BLOCK)..end).step_by(BLOCK).find(is_batch).expect("a batch");
        bytes[batch..][..2 * BLOCK].iter_mut().step_by(509).for_each(|byte| *byte ^= 4);
    });
    damage(&first_segment(&cluster, 2), |bytes, end| bytes[end / 2 / BLOCK * BLOCK..][..3 * BLOCK].fill(0));
    std::fs::remove_file(first_segment(&cluster, 3)).expect("it is ours");
    (4..=count).for_each(|node| damage(&first_segment(&cluster, node), |bytes, end| bytes.truncate(end / 3)));
    (1..=count).for_each(|node| cluster.start_node(node));
    for node in 1..=count {
        await_keys(&cluster, node, &[""]);
        assert!(cluster.stderr(node).contains("disk_damage"), "{}", cluster.stderr(node));
    }
    assert_eq!(cluster.served(3, "SET after 1"), Reply::ok());
}

#[test]
fn raft_repairs_damage_in_every_log() {
    every_log_is_damaged("raft", 3);
}

#[test]
fn multi_paxos_repairs_damage_in_every_log() {
    every_log_is_damaged("multi-paxos", 3);
}

#[test]
fn pbft_repairs_damage_in_every_log() {
    every_log_is_damaged("pbft", 4);
}

#[test]
fn honeybadger_repairs_damage_in_every_log() {
    every_log_is_damaged("honeybadger", 4);
}

#[test]
fn a_group_without_an_intact_copy_says_what_it_lacks_and_the_others_serve() {
    let mut cluster = Cluster::init_flags("disks-lost", 3, &["--group", "chat:raft:chat:"]).serving();
    write_keys(&cluster, &["chat:"]);
    (1..=3).for_each(|node| await_keys(&cluster, node, &["chat:"]));
    cluster.kill_all();
    (1..=3).for_each(|node| flip_key(&first_segment(&cluster, node), 30));
    (1..=3).for_each(|node| cluster.start_node(node));
    assert_eq!(cluster.served(2, "SET other 1"), Reply::ok());
    assert!(!cluster.client(2).call("GET chat:31").is_served());
    let (_, said) = cluster.configured(1, "ctl status").printed();
    assert!(said.contains("lacks the entry of slot"), "{said}");
}

#[test]
fn damaged_snapshots_and_values_are_fetched_at_a_start_under_raft_and_pbft() {
    let flags = ["--group", "rules:pbft:rules:"];
    let (mut cluster, prefixes) =
        (storage::start(Cluster::init_flags("disks-start", 4, &flags)), ["", "rules:"]);
    prefixes.iter().for_each(|prefix| storage::fill(&cluster, 1, prefix, 0));
    cluster.ctl_ok("compact");
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    for path in files(&cluster.data_dir(3).join("snapshots"), ".qs") {
        damage(&path, |bytes, end| bytes[end / 2] ^= 1);
    }
    std::fs::remove_dir_all(cluster.data_dir(4).join("values")).expect("it is ours");
    [3, 4].into_iter().for_each(|node| cluster.start_node(node));
    for node in [3, 4] {
        await_keys(&cluster, node, &[]);
        assert!(cluster.stderr(node).contains("its files are repaired"), "{}", cluster.stderr(node));
        prefixes.iter().for_each(|prefix| storage::check(&cluster, node, prefix, 0));
        for name in ["disk_damage_total", "disk_damage_recent", "disk_repairs_total"] {
            cluster.await_metric(node, name, 1.0);
        }
    }
}

/// Every kind of class, with partitions, TLS and users, and with a node down.
#[test]
fn a_node_repairs_the_logs_and_snapshots_of_all_kinds_of_class() {
    let groups =
        ["paxos:paxos:paxos:", "rules:pbft:rules:", "notes:eventual:notes:"].map(|it| ["--group", it]);
    let flags = [&["--tls", "--partitions", "2", "--shards", "2"][..], groups.as_flattened()].concat();
    let mut cluster = Cluster::init_flags("disks-all", 5, &flags).serving().with_user("~*");
    let prefixes = ["", "paxos:", "rules:", "notes:"];
    write_keys(&cluster, &prefixes);
    (1..=5).for_each(|node| await_value(&cluster, node, "notes:"));
    cluster.kill(5);
    assert_eq!(cluster.stop(2), Some(0));
    for log in ["wal", "wal-1"] {
        std::fs::remove_dir_all(cluster.data_dir(2).join(log)).expect("it is ours");
    }
    cluster.start_node(2);
    cluster.await_log(2, "its files are repaired");
    check_keys(&cluster, 2, &prefixes);

    cluster.start_node(5);
    cluster.await_ctl("compact");
    assert_eq!(cluster.stop(1), Some(0));
    for path in files(&cluster.data_dir(1).join("snapshots"), ".qs") {
        damage(&path, |bytes, end| bytes[end / 2] ^= 1);
    }
    cluster.start_node(1);
    cluster.await_log(1, "begins anew");
    cluster.await_log(1, "its files are repaired");
    check_keys(&cluster, 1, &prefixes);
    assert_eq!(cluster.served(1, "SET notes:after 1"), Reply::ok());
    cluster.ask_until(3, "GET notes:after", |reply| *reply == Reply::bulk("1"));
}

/// Waits until an eventual replica has the last key.
fn await_value(cluster: &Cluster, node: usize, prefix: &str) {
    cluster.ask_until(node, format!("GET {prefix}{}", KEYS - 1), |reply| {
        *reply == Reply::bulk(&value(KEYS - 1))
    });
}

#[test]
fn the_only_node_of_a_region_repairs_its_log_and_snapshots_from_other_regions() {
    let mut cluster = Cluster::init_flags("disks-regions", 4, &["--regions", "4"]).serving();
    write_keys(&cluster, &["global:"]);
    await_keys(&cluster, 2, &["global:"]);
    assert_eq!(cluster.stop(2), Some(0));
    std::fs::remove_file(first_segment(&cluster, 2)).expect("it is ours");
    cluster.start_node(2);
    cluster.await_log(2, "its files are repaired");
    await_keys(&cluster, 2, &["global:"]);
    cluster.ctl_ok("compact");
    assert_eq!(cluster.stop(3), Some(0));
    let global = cluster.group(1, "global")["id"].clone();
    let snapshots = files(&cluster.data_dir(3).join("snapshots"), ".qs");
    let own = Vec::from_iter(
        snapshots.iter().filter(|it| it.to_string_lossy().contains(&format!("snapshot-{global}-"))),
    );
    assert!(!own.is_empty(), "{snapshots:?}");
    own.into_iter().for_each(|path| damage(path, |bytes, end| bytes[end / 2] ^= 1));
    cluster.start_node(3);
    await_keys(&cluster, 3, &["global:"]);
}

/// The log is deleted and the mirror loses its last header, so the node cannot tell whether the log had
/// further batches. It must exit and advise `--rejoin`.
#[test]
fn a_node_whose_log_has_lost_an_unknown_end_does_not_start() {
    let mut cluster = Cluster::init("disks-end", 3).serving();
    write_keys(&cluster, &[""]);
    await_keys(&cluster, 3, &[""]);
    kill_when_mirrored(&mut cluster);
    let (log, copy) = (first_segment(&cluster, 3), files(&cluster.data_dir(3).join("headers"), "").remove(0));
    let last = std::fs::read(&log)
        .expect("a file")
        .chunks(BLOCK)
        .rfind(|it| it.iter().any(|byte| *byte != 0))
        .map(<[u8]>::to_vec);
    damage(&copy, |bytes, _| {
        let header = &last.expect("it is in use")[..128];
        bytes.truncate(bytes.windows(header.len()).position(|it| it == header).expect("it was copied"));
    });
    std::fs::remove_file(log).expect("it is ours");
    for _ in 0..2 {
        cluster.nodes[2] = Some(cluster.spawn_node(3));
        assert_eq!(cluster.await_exit(3), Some(6));
        assert!(
            cluster.stderr(3).lines().last().is_some_and(|it| it.contains("--rejoin")),
            "{}",
            cluster.stderr(3)
        );
    }
}

#[test]
fn the_scrubber_has_a_damaged_index_saved_again_and_the_node_becomes_a_suspect() {
    let cluster = Cluster::init("disks-index", 3).with("store", "scrub_interval", "200ms");
    let cluster = cluster.with("detection", "detector", "cusum").serving();
    pipeline(
        &mut cluster.client(1),
        (0..3000).map(|key| format!("HSET m:{key} t w{key}x,{}", "filler,".repeat(40))),
    );
    assert_eq!(cluster.served(1, "FT.CREATE i PREFIX 1 m: SCHEMA t TEXT"), Reply::ok());
    let directory = cluster.data_dir(2).join("indexes");
    let saved = await_some(
        || directory.exists().then(|| files(&directory, ".index").pop())?,
        || "node 2 saves its index".into(),
    );
    damage(&saved, |bytes, end| bytes[end / 2] ^= 1);
    cluster.await_log(2, "the saved index");
    let is_whole = || {
        std::fs::File::open(&saved).and_then(|mut file| quorate_store::SavedIndex::read(&mut file)).is_ok()
    };
    await_true(is_whole, || "node 2 saves its index again".into());
    let suspects = || cluster.configured(1, "ctl suspects").printed().1;
    await_true(|| suspects().contains("damaged files"), suspects);
}

#[test]
fn the_scrubber_repairs_what_nobody_has_read() {
    let mut cluster =
        storage::start(Cluster::init("disks-scrub", 3).with("store", "scrub_interval", "200ms"));
    storage::fill(&cluster, 1, "", 0);
    take_snapshots(&cluster);
    for path in files(&cluster.data_dir(2).join("values"), ".values") {
        damage(&path, |bytes, _| bytes.iter_mut().step_by(100_000).for_each(|byte| *byte ^= 1));
    }
    cluster.await_metric(2, "disk_repairs_total", 1.0);
    storage::check(&cluster, 2, "", 0);
    let newest = |path: &PathBuf| path.metadata().and_then(|it| it.modified()).ok();
    let snapshot = files(&cluster.data_dir(3).join("snapshots"), ".qs").into_iter().max_by_key(newest);
    damage(&snapshot.expect("it has one"), |bytes, end| bytes[end / 2] ^= 1);
    cluster.await_metric(3, "disk_damage_total", 1.0);
    cluster.await_log(3, "disk_damage");
    cluster.restart(3);
    await_keys(&cluster, 3, &[]);
    storage::check(&cluster, 3, "", 0);
}

#[test]
fn lost_segments_are_fetched_again_and_do_not_block_a_compaction() {
    let cluster = storage::start(Cluster::init("disks-lost-2", 3));
    storage::fill(&cluster, 1, "", 0);
    assert_eq!(cluster.served(1, format!("SET dead {}", value(0))), Reply::ok());
    cluster.ctl_ok("compact");
    cluster.served(1, "DEL dead");
    let segments = [2, 3].map(|node| files(&cluster.data_dir(node).join("values"), ".values"));
    segments[0].iter().for_each(|path| std::fs::remove_file(path).expect("it is ours"));
    // This node loses the indexes too.
    std::fs::remove_dir_all(cluster.data_dir(3).join("values")).expect("it is ours");
    cluster.ctl_ok("compact --wait 60");
    for node in [2, 3] {
        cluster.await_metric(node, "disk_repairs_total", 1.0);
        storage::check(&cluster, node, "", 0);
    }
}

#[test]
fn a_running_leader_whose_log_is_damaged_repairs_it() {
    let cluster = Cluster::init("disks-running", 3).with("store", "scrub_interval", "200ms").serving();
    write_keys(&cluster, &[""]);
    let leader = cluster.await_leader();
    flip_key(&first_segment(&cluster, leader), 30);
    await_true(|| 1 < cluster.stderr(leader).matches(" start ").count(), || cluster.stderr(leader));
    await_keys(&cluster, leader, &[""]);
    assert!(cluster.stderr(leader).contains("disk_damage"), "{}", cluster.stderr(leader));
}

#[test]
fn a_running_eventual_replica_keeps_the_writes_that_only_its_damaged_log_has() {
    let cluster = Cluster::init_flags("disks-unshared", 3, &["--group", "notes:eventual:notes:"]);
    let mut cluster = cluster.with("store", "scrub_interval", "200ms").serving();
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    write_keys(&cluster, &["notes:"]);
    flip_key(&first_segment(&cluster, 1), 30);
    await_true(|| 1 < cluster.stderr(1).matches(" start ").count(), || cluster.stderr(1));
    cluster.start_node(2);
    await_value(&cluster, 2, "notes:");
    check_keys(&cluster, 2, &["notes:"]);
}

/// With `node.rejoin`, a node that has lost its data directory replaces its former self under a new id. Each
/// round gives that id, and whether the directory is reset to its freshly installed state or is missing.
#[test]
fn a_node_without_its_disk_returns_at_its_address_and_again_with_a_new_volume() {
    let flags = ["--tls", "--partitions", "2", "--group", "notes:eventual:notes:"];
    let cluster = Cluster::init_flags("disks-rejoin", 3, &flags).with("node", "rejoin", true);
    let installed = cluster.dir.join("installed");
    super::harness::copy_directory(&cluster.data_dir(3), &installed);
    let mut cluster = cluster.serving();
    write_keys(&cluster, &["", "notes:"]);
    for (id, is_installed) in [(4, true), (5, false), (6, true)] {
        cluster.kill(3);
        std::fs::remove_dir_all(cluster.data_dir(3)).expect("it is ours");
        if is_installed {
            super::harness::copy_directory(&installed, &cluster.data_dir(3));
        }
        cluster.start_node(3);
        cluster.await_log(3, &format!("node {id} has replaced node {}", id - 1));
    }
    cluster.restart(3);
    cluster.kill(1);
    check_keys(&cluster, 3, &["", "notes:"]);
    assert_eq!(cluster.served(3, "SET after 1"), Reply::ok());
}

/// Deletes node 2's data and starts it with `--rejoin` but without the operator key. The node logs a `ctl`
/// command, and rejoins as node 5 once the test has run that command.
fn rejoin_with_the_operator(name: &str, flags: &[&str]) {
    let mut cluster = Cluster::init_flags(name, 4, flags).serving();
    write_keys(&cluster, &["", "rules:"]);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("it is ours");
    cluster.start_prepared(2, |command| _ = command.arg("--rejoin").env("QUORATE_OPERATOR_KEY", "absent"));
    let advice = || Some(cluster.stderr(2).split_once("run `quorate ctl ")?.1.split_once('`')?.0.to_owned());
    cluster.ctl_ok(await_some(advice, || cluster.stderr(2)));
    cluster.await_log(2, "node 5 has replaced node 2");
    cluster.kill(1);
    await_keys(&cluster, 2, &["", "rules:"]);
    assert_eq!(cluster.served(2, "SET rules:after 1"), Reply::ok());
}

#[test]
fn a_node_of_a_pbft_cluster_returns_with_one_command_of_the_operator() {
    rejoin_with_the_operator(
        "disks-rejoin-pbft",
        &["--protocol", "pbft", "--group", "rules:honeybadger:rules:"],
    );
}

#[test]
fn a_node_with_a_pbft_class_returns_with_one_command_of_the_operator() {
    rejoin_with_the_operator("disks-rejoin-class", &["--group", "rules:pbft:rules:"]);
}

#[test]
fn a_cluster_is_forced_from_the_intact_parts_of_two_survivors() {
    let scratch = Scratch::new("disks-force");
    let mut cluster = Cluster::init("disks-force", 3).serving();
    write_keys(&cluster, &[""]);
    (1..=3).for_each(|node| await_keys(&cluster, node, &[""]));
    kill_when_mirrored(&mut cluster);
    damage(&first_segment(&cluster, 1), |bytes, end| bytes[end / 4 / BLOCK * BLOCK..][..3 * BLOCK].fill(0));
    flip_key(&first_segment(&cluster, 2), 50);
    let flags = cluster.retire(&scratch.path().join("old"));
    let force = |more: &str| {
        quorate_in(scratch.path(), format!("force-new-cluster {flags} --config old/node-2.toml{more}"))
            .printed()
    };
    let (_, said) = force("");
    assert!(said.contains("is damaged on every survivor"), "{said}");
    let (code, said) = force(" --config old/node-1.toml --yes");
    assert!(code == Some(0) && !said.contains("is damaged"), "{said}");
    cluster.nodes.truncate(1);
    await_keys(&cluster.serving(), 1, &[""]);
}

#[test]
fn a_cluster_is_forced_from_two_survivors_whose_values_are_damaged() {
    let scratch = Scratch::new("disks-force-values");
    let mut cluster = Cluster::init("disks-force-values", 3).serving();
    write_keys(&cluster, &[""]);
    cluster.ctl_ok("compact");
    cluster.kill_all();
    for (node, key) in [(1, 10), (2, 50)] {
        let text = &value(key).into_bytes()[..100];
        let has_key = |path: &PathBuf| {
            std::fs::read(path).is_ok_and(|all| all.windows(text.len()).any(|it| it == text))
        };
        let holders = Vec::from_iter(
            files(&cluster.data_dir(node).join("values"), ".values").into_iter().filter(has_key),
        );
        assert!(!holders.is_empty());
        holders.iter().for_each(|path| flip_key(path, key));
    }
    let flags = cluster.retire(&scratch.path().join("old"));
    let force = format!("force-new-cluster {flags} --config old/node-1.toml --config old/node-2.toml --yes");
    let (code, said) = quorate_in(scratch.path(), force).printed();
    assert_eq!(code, Some(0), "{said}");
    cluster.nodes.truncate(1);
    await_keys(&cluster.serving(), 1, &[""]);
}

#[test]
fn a_resize_is_refused_only_if_the_class_exceeds_its_quota() {
    let cluster = Cluster::init("disks-share", 3).with("store", "maxmemory", "8MiB").serving();
    let long = "v".repeat(100 << 10);
    pipeline(&mut cluster.client(1), (0..50).map(|key| format!("SET {{tag}}{key} {long}")));
    cluster.ctl_ok("groups set-quota --name default --maxmemory 4MiB");
    for more in ["", " --dry-run"] {
        let (code, _, said) = cluster.ctl(format!("groups resize --name default --partitions 4{more}"));
        assert!(code != Some(0) && said.contains("its quota is 4 MiB"), "{said}");
    }
    cluster.ctl_ok("groups set-quota --name default --maxmemory 8MiB");
    cluster.ctl_ok("groups resize --name default --partitions 4");
    assert_eq!(cluster.served(2, format!("SET {{tag}}more {long}")), Reply::ok());
    assert_eq!(cluster.served(2, "EXISTS {tag}0 {tag}49"), Reply::Integer(2));
}

/// Reads a stored mirror file without its log. The record with a short body must be restored, and the long
/// body reported as lost.
#[test]
fn the_fixture_of_the_mirror_restores_all_but_the_long_bodies() {
    use quorate_runtime::log::{Identity, offline};
    let scratch = Scratch::new("disks-mirror");
    std::fs::create_dir(scratch.path().join("headers")).expect("it is ours");
    std::fs::write(scratch.path().join("headers/0001.headers"), include_bytes!("disks/0001.headers"))
        .expect("it is ours");
    let cluster = 0x824f8d30dac341e41379c70f4d319120u128.to_be_bytes();
    let (identity, mut found) = (Identity { cluster, node: quorate_core::base::NodeId(1) }, Vec::new());
    let mut note = |stored: quorate_core::wire::hop::Stored, lost: Option<_>| {
        let is_short = stored.body.bytes().ends_with(b"kept");
        found.extend(lost.map(|_| "long").or(is_short.then_some("short")));
    };
    offline::salvage(scratch.path(), identity, 0, &mut note).expect("it is restored");
    assert_eq!(found, ["short", "long"]);
}

/// A stored `member.toml` in the data directory gives node 3 the id 4, whatever its configuration file says.
#[test]
fn the_fixture_of_a_member_file_overrides_the_configuration() {
    let cluster = Cluster::init("disks-member", 3);
    std::fs::write(cluster.data_dir(3).join("member.toml"), include_str!("disks/member.toml"))
        .expect("it is ours");
    let (_, said) = cluster.configured(3, "config show").printed();
    assert!(said.lines().any(|line| line.split_whitespace().take(2).eq(["node.id", "4"])), "{said}");
}
