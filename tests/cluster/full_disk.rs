//! Tests how a node behaves when its disk is full, or its file system has no direct I/O. The `faults` module
//! checks that nothing is lost when disks fill up under load.
//!
//! The tests need root, to put a node's data on a small file system. A *filler* is a file that takes up all
//! its free space.

use super::harness::{Cluster, Reply, Run, await_some, await_true, copy_directory};
use super::root::{Mounted, is_root};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Enough for a log of a few small segments, the snapshot that a node needs after a long time without space,
/// and little more.
const DISK_BYTES: u64 = 64 << 20;

/// Long, so that elections caused by a busy machine are not blamed on a full disk.
const ELECTION_MAX: Duration = Duration::from_secs(3);

/// A cluster of `count` nodes whose last node is on a small file system, the mount, and the path of the file
/// that will fill it. `None` without the right to mount.
pub(super) fn on_a_small_disk(name: &str, count: usize) -> Option<(Cluster, Mounted, PathBuf)> {
    if !is_root() {
        crate::skip("a full disk needs root to mount a small file system");
        return None;
    }
    let mut cluster = Cluster::init(name, count);
    let small = cluster.dir.join("small");
    std::fs::create_dir_all(&small).expect("a directory");
    let mount = Mounted::tmpfs(&small, DISK_BYTES);
    move_data(&cluster, count, &small);
    for node in 1..=count {
        cluster.set(node, "raft", "election_max", format!("{}ms", ELECTION_MAX.as_millis()));
        cluster.set(node, "raft", "election_min", format!("{}ms", ELECTION_MAX.as_millis() / 2));
        cluster.start_node(node);
    }
    cluster.await_leader();
    Some((cluster, mount, small.join("filler")))
}

/// Moves a node's data directory to `place`. The old path still leads to it.
pub(super) fn move_data(cluster: &Cluster, node: usize, place: &Path) {
    let (data, moved) = (cluster.data_dir(node), place.join("data"));
    copy_directory(&data, &moved);
    std::fs::remove_dir_all(&data).expect("it was copied");
    std::os::unix::fs::symlink(&moved, &data).expect("a link");
}

/// Writes the filler until its file system is full.
pub(super) fn fill(filler: &PathBuf) {
    let filled = std::fs::write(filler, vec![1u8; DISK_BYTES as usize]);
    assert!(filled.is_err(), "the file system is smaller than the filler");
}

/// Waits until the node's `/readyz?verbose` page contains `what`.
fn await_readiness(cluster: &Cluster, node: usize, what: &str) {
    let page = || cluster.http_get(node, "/readyz?verbose").map(|(_, body)| body);
    await_some(
        || page()?.contains(what).then_some(()),
        || format!("node {node} says {what:?}: {:?}", page()),
    );
}

/// Waits until a write through `node` succeeds.
fn await_write(cluster: &Cluster, node: usize) {
    cluster.ask_until(node, "SET again 1", Reply::is_ok);
}

fn move_to_small_disk(cluster: &Cluster, node: usize) -> Mounted {
    let small = cluster.dir.join(format!("small-{node}"));
    std::fs::create_dir_all(&small).expect("a directory");
    let mount = Mounted::tmpfs(&small, DISK_BYTES);
    move_data(cluster, node, &small);
    mount
}

#[test]
fn without_direct_writes_the_log_is_buffered_says_so_and_is_read_back() {
    if !is_root() {
        return crate::skip("a file system without direct I/O needs root to be mounted");
    }
    let mut cluster = Cluster::init("buffered", 1);
    let place = cluster.dir.join("place");
    std::fs::create_dir_all(&place).expect("a directory");
    // ramfs refuses O_DIRECT, as network file systems may.
    let mount = Mounted::ramfs(&place);
    move_data(&cluster, 1, &place);
    cluster.start_node(1);
    cluster.await_leader();
    for key in 0..100 {
        let set = cluster.client(1).call(["SET", &format!("k{key}"), "buffered"]);
        assert_eq!(set, Reply::ok());
    }
    let warned = "the log's file system refuses direct I/O";
    assert_eq!(cluster.stderr(1).matches(warned).count(), 1, "{}", cluster.stderr(1));
    cluster.await_series(1, "log_buffered", |is_buffered| is_buffered == 1.0);
    cluster.restart(1);
    cluster.await_leader();
    for key in 0..100 {
        let read = cluster.client(1).call(["GET", &format!("k{key}")]);
        assert_eq!(read, Reply::bulk("buffered"));
    }
    cluster.kill(1);
    drop(mount);
}

#[test]
fn the_only_node_refuses_writes_and_answers_reads_until_there_is_space() {
    let Some((mut cluster, mount, filler)) = on_a_small_disk("full-alone", 1) else { return };
    let mut client = cluster.client(1);
    let value = "v".repeat(64 << 10);
    assert_eq!(client.served(["SET", "k0", &value]), Reply::ok());
    fill(&filler);
    let mut acknowledged = 1;
    // Once the node has noticed, it refuses each write, and no outcome is unknown.
    let refusal = loop {
        match client.call(["SET", &format!("k{acknowledged}"), &value]) {
            reply if reply == Reply::ok() => acknowledged += 1,
            reply => break reply,
        }
        assert!((acknowledged as u64) < DISK_BYTES / value.len() as u64, "the disk holds less");
    };
    assert!(refusal.is_error("OVERLOADED the disk is full"), "{refusal:?}");
    for key in 0..acknowledged {
        let read = client.call(["GET", &format!("k{key}")]);
        assert!(read == Reply::bulk(&value), "key {key} of {acknowledged}");
    }
    let refused = client.call(["GET", &format!("k{acknowledged}")]);
    assert_eq!(refused, Reply::Bulk(None), "what was refused was not written");
    await_readiness(&cluster, 1, "disk: full");
    cluster.await_log(1, "disk_error");
    // The node resumes by itself, and also works after a restart.
    std::fs::remove_file(&filler).expect("ours");
    await_write(&cluster, 1);
    await_readiness(&cluster, 1, "disk: no error");
    cluster.restart(1);
    await_write(&cluster, 1);
    let read = cluster.client(1).call(["GET", &format!("k{}", acknowledged - 1)]);
    assert!(read == Reply::bulk(&value));
    cluster.kill(1);
    drop(mount);
}

#[test]
fn a_cluster_whose_disks_are_all_full_reads_backs_up_deletes_and_recovers() {
    if !is_root() {
        return crate::skip("a full disk needs root to mount a small file system");
    }
    let cluster = Cluster::init_flags("full-all", 4, &["--group", "rules:pbft:rules:"]);
    let mounts = [1, 2, 3, 4].map(|node| move_to_small_disk(&cluster, node));
    let mut cluster = cluster.serving();
    let key = |number: usize| format!("{}{number}", ["", "rules:"][number % 2]);
    assert_eq!(cluster.served(1, "SET {e}a 1"), Reply::ok());
    let value = |number: usize| format!("{number:08}").repeat(8 << 10);
    let set = |number: &usize| {
        let is_final = |reply: &Reply| reply.is_ok() || reply.is_error("OVERLOADED the disk is full");
        cluster.ask_until(1, ["SET", &key(*number), &value(*number)], is_final).is_ok()
    };
    // Writes stop once two disks are short of space, and resume if a snapshot frees some on one. So the test
    // also fills the others, as another program might.
    let mut count = 0;
    let are_all_full = || {
        count += (count..).take_while(set).count();
        let is_ready_and_full = |node: &usize| {
            cluster
                .http_get(*node, "/readyz?verbose")
                .is_some_and(|it| it.0 == 200 && it.1.contains("disk: full"))
        };
        let others = Vec::from_iter((1..=4).filter(|node| !is_ready_and_full(node)));
        let has_space = |node: &&usize| {
            cluster.poll(**node, "/statusz")["capacity"]["disk_available_bytes"].as_u64() > Some(0)
        };
        for node in others.iter().filter(has_space) {
            let filler = cluster.dir.join(format!("small-{node}/filler"));
            let mut filler = std::fs::File::options().create(true).append(true).open(filler).expect("ours");
            std::io::Write::write_all(&mut filler, &[1; 64 << 10]).expect("there is a reserve");
        }
        others.is_empty()
    };
    await_true(are_all_full, || "all nodes are full, and ready".into());
    let Reply::Integer(keys) = cluster.served(3, "DBSIZE") else { panic!("it is a number") };
    assert_eq!(cluster.served(2, "PEXPIRE {e}a 1"), Reply::Integer(1));
    cluster.ask_until(3, "DBSIZE", |reply| *reply == Reply::Integer(keys - 1));
    // PBFT logs its reads, and these would fill several segments.
    let mut client = cluster.client(4);
    (0..5000).for_each(|_| assert_eq!(client.served("GET rules:absent"), Reply::Bulk(None)));
    for number in [0, 1, count - 1] {
        assert!(cluster.served(2, ["GET", &key(number)]) == Reply::bulk(&value(number)), "key {number}");
    }
    let (code, _, said) = cluster.ctl("groups resize --name default --partitions 2 --dry-run");
    assert!(code != Some(0) && said.contains("disk space"), "{said}");
    cluster.ctl_ok(format!("backup --to {}", cluster.dir.join("backup").display()));
    for number in 2..count {
        assert_eq!(cluster.served(3, ["DEL", &key(number)]), Reply::Integer(1));
    }
    cluster.ctl_ok("compact");
    for node in 1..=4 {
        await_readiness(&cluster, node, "disk: no error");
        cluster.ask_until(node, ["SET", &key(node + 1), "again"], Reply::is_ok);
    }
    cluster.kill_all();
    drop(mounts);
}

/// Fills node 3's disk, and writes through the others until that node cannot catch up. Then deletes most
/// keys. The remaining data fits on node 3's disk only without its old data, so the node must discard that
/// and catch up.
fn outgrow_one_disk(name: &str, flags: &[&str], nodes: usize) {
    if !is_root() {
        return crate::skip("a full disk needs root to mount a small file system");
    }
    let cluster = Cluster::init_flags(name, nodes, flags);
    let mount = move_to_small_disk(&cluster, 3);
    let mut cluster =
        cluster.with("raft", "snapshot_threshold_bytes", "8MiB").with("raft", "snapshot_keep", 0).serving();
    let value = |number: usize| format!("{number:08}").repeat(8 << 10);
    let set = |number: usize| {
        _ = cluster.ask_until(1, ["SET", &format!("k{number}"), &value(number)], Reply::is_ok)
    };
    (0..300).for_each(set);
    cluster.ctl_ok("compact");
    fill(&cluster.dir.join("small-3/filler"));
    // The filler alone may not leave the disk full, because the log then gives back its unused files.
    (300..1400).for_each(set);
    await_readiness(&cluster, 3, "disk: full");
    // The remaining keys are larger than the ballast (the file that reserves disk space), and leave room for
    // the two files that the log may add around its restarts.
    for number in 0..1315 {
        assert_eq!(cluster.served(1, format!("DEL k{number}")), Reply::Integer(1));
    }
    // The command waits for the stuck node, and fails when that node restarts.
    let mut compact = cluster.ctl_command("compact").spawn().expect("it runs");
    cluster.await_log(3, "the disk is too full for this replica to catch up");
    await_readiness(&cluster, 3, "disk: no error");
    await_write(&cluster, 3);
    assert!(cluster.served(3, "GET k1399") == Reply::bulk(&value(1399)));
    assert!(!cluster.stderr(3).contains("disk_damage"), "{}", cluster.stderr(3));
    cluster.kill(2);
    await_write(&cluster, 3);
    compact.kill().and_then(|()| compact.wait()).expect("it is ours");
    cluster.kill_all();
    drop(mount);
}

#[test]
fn a_raft_node_that_the_data_has_outgrown_returns_once_it_fits_again() {
    outgrow_one_disk("outgrown-raft", &["--partitions", "2"], 3);
}

#[test]
fn a_pbft_node_that_the_data_has_outgrown_returns_once_it_fits_again() {
    outgrow_one_disk("outgrown-pbft", &["--protocol", "pbft"], 4);
}

#[test]
fn with_a_node_down_writes_stop_at_the_reserve_of_the_smaller_disk() {
    fill_with_a_node_down("full-down", 1);
}

#[test]
fn a_leader_keeps_no_deleted_values_for_a_follower_that_is_down() {
    fill_with_a_node_down("full-down-leader", 3);
}

/// Kills node 2, and writes until the small disk of node 3 is full. After all keys are deleted and compacted,
/// writes must resume. `leader` is the node that leads meanwhile.
fn fill_with_a_node_down(name: &str, leader: usize) {
    let Some((mut cluster, mount, _)) = on_a_small_disk(name, 3) else { return };
    if cluster.await_leader() != leader {
        cluster.await_ctl(format!("leader transfer --to {leader}"));
    }
    cluster.kill(2);
    let is_final = |reply: &Reply| reply.is_ok() || reply.is_error("OVERLOADED the disk is full");
    let set = |key: &usize| {
        cluster
            .ask_until(1, ["SET", &format!("k{key}"), &format!("{key:08}").repeat(8 << 10)], is_final)
            .is_ok()
    };
    for key in 0..(0..).take_while(set).count() {
        assert_eq!(cluster.served(1, format!("DEL k{key}")), Reply::Integer(1));
    }
    cluster.ctl("compact");
    await_readiness(&cluster, 3, "disk: no error");
    await_write(&cluster, 3);
    cluster.kill_all();
    drop(mount);
}

#[test]
fn a_resize_is_cancelled_after_another_program_has_filled_all_disks() {
    if !is_root() {
        return crate::skip("a full disk needs root to mount a small file system");
    }
    let cluster = Cluster::init("full-resize", 3);
    let mounts = [1, 2, 3].map(|node| move_to_small_disk(&cluster, node));
    let mut cluster = cluster.serving();
    let value = "v".repeat(4 << 10);
    super::storage::pipeline(&mut cluster.client(1), (0..1000).map(|key| format!("SET k{key} {key}{value}")));
    let mut resize =
        cluster.ctl_command("groups resize --name default --partitions 4").spawn().expect("it runs");
    let groups = || cluster.json(1, "/groups")["groups"].as_array().map_or(0, Vec::len);
    while groups() == 1 && resize.try_wait().is_ok_and(|it| it.is_none()) {}
    resize.kill().and_then(|()| resize.wait()).expect("it is ours");
    assert!(1 < groups(), "the resize has begun");
    (1..=3).for_each(|node| fill(&cluster.dir.join(format!("small-{node}/filler"))));
    (1..=3).for_each(|node| await_readiness(&cluster, node, "disk: full"));
    cluster.ctl_ok("members cancel");
    await_true(|| groups() == 1, || "the new groups are dropped".into());
    assert!(cluster.served(2, "GET k7") == Reply::bulk(&format!("7{value}")));
    assert_eq!(cluster.served(3, "DEL k7"), Reply::Integer(1));
    cluster.kill_all();
    drop(mounts);
}

#[test]
fn a_replica_is_not_moved_to_a_node_without_room_for_it() {
    let Some((mut cluster, mount, _)) = on_a_small_disk("full-move", 3) else { return };
    cluster.await_ctl("groups create --name big --protocol raft --prefix big: --nodes 1,2");
    let value = "v".repeat(1 << 20);
    (0..40).for_each(|key| assert_eq!(cluster.served(1, format!("SET big:{key} {value}")), Reply::ok()));
    for more in ["", " --dry-run"] {
        let (code, _, said) = cluster.ctl(format!("members add --id 3 --group big{more}"));
        assert!(code != Some(0) && said.contains("for its new replicas, node 3 needs about"), "{said}");
    }
    cluster.kill_all();
    drop(mount);
}

/// One node of three has a full disk. It refuses its clients' writes and does not lead, causes no election,
/// and catches up once it has space.
#[test]
fn one_full_node_of_three_refuses_writes_and_causes_no_election() {
    let Some((mut cluster, mount, filler)) = on_a_small_disk("full-one", 3) else { return };
    fill(&filler);
    let value = "v".repeat(64 << 10);
    // The other nodes continue, even if the full node was the leader.
    let mut written = 0;
    let is_refused = || {
        written += 1;
        let key = format!("k{written}");
        cluster.ask_until(1, ["SET", &key, &value], Reply::is_ok);
        let refused = cluster.client(3).call(["SET", "k", "v"]);
        refused.is_error("OVERLOADED the disk is full")
    };
    await_true(is_refused, || "node 3 has no room left".to_string());
    await_readiness(&cluster, 3, "disk: full");
    let leader = cluster.await_leader();
    assert_ne!(leader, 3, "leadership went to one that can write");
    let (before, begun) = (cluster.term(leader), Instant::now());
    for turn in 0..200 {
        let set = cluster.client(leader).call(["SET", &format!("turn{turn}"), &value]);
        assert_eq!(set, Reply::ok());
    }
    // Waits long enough for any election to start. The writes are short, because the full disk must hold them
    // all in the end.
    while begun.elapsed() < ELECTION_MAX * 2 {
        let set = cluster.client(leader).call(["SET", "later", "1"]);
        assert_eq!(set, Reply::ok());
    }
    assert_eq!(cluster.term(leader), before, "a full disk costs no election");
    std::fs::remove_file(&filler).expect("ours");
    await_write(&cluster, 3);
    let read = cluster.client(3).call(["GET", "turn199"]);
    assert!(read == Reply::bulk(&value), "it has caught up");
    (1..=3).for_each(|node| cluster.kill(node));
    drop(mount);
}

/// Fills a btrfs under a running node until a write is refused, frees the space, and checks that no acknowledged write is lost.
fn fill_btrfs(name: &str, is_snapshotted: bool) {
    let mut cluster = Cluster::init(name, 1);
    let small = cluster.dir.join("small");
    std::fs::create_dir_all(&small).expect("a directory");
    let Some(mount) = is_root().then(|| Mounted::btrfs(&small, DISK_BYTES)).flatten() else {
        return crate::skip("btrfs needs root, mkfs.btrfs and a loop device");
    };
    move_data(&cluster, 1, &small);
    cluster.start_node(1);
    await_write(&cluster, 1);
    if is_snapshotted {
        // Blocks that a snapshot shares are copied on write, whatever the file's flags say.
        let mut command = std::process::Command::new("btrfs");
        command.args(["subvolume", "snapshot"]).arg(&small).arg(small.join("snapshot")).succeed();
    }
    let filler = small.join("filler");
    fill(&filler);
    let (mut client, value) = (cluster.client(1), "v".repeat(64 << 10));
    let mut set = |key: &usize| client.call(["SET", &format!("k{key}"), &value]);
    let acknowledged = (0..).take_while(|key| set(key) == Reply::ok()).count();
    await_readiness(&cluster, 1, "disk: full");
    let refused = cluster.client(1).call(["SET", "refused", &value]);
    assert!(refused.is_error("OVERLOADED the disk is full"), "{refused:?}");
    assert_eq!(cluster.client(1).call(["GET", "again"]), Reply::bulk("1"));
    std::fs::remove_file(&filler).expect("ours");
    await_write(&cluster, 1);
    cluster.restart(1);
    await_write(&cluster, 1);
    for key in 0..acknowledged {
        let read = cluster.client(1).call(["GET", &format!("k{key}")]);
        assert!(read == Reply::bulk(&value), "key {key} of {acknowledged}");
    }
    cluster.kill(1);
    drop(mount);
}

#[test]
fn a_node_on_a_full_btrfs_refuses_writes_and_resumes() {
    fill_btrfs("full-btrfs", false);
}

#[test]
fn a_node_on_a_full_btrfs_resumes_although_a_snapshot_shares_its_segments() {
    fill_btrfs("full-btrfs-snapshot", true);
}
