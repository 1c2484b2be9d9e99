//! Tests the detection of *rollbacks*: a node starts from an older copy of its data directory, and has
//! forgotten votes and writes.
//!
//! Each node records its peers' starts and log positions in the file `peers`. That is the *evidence* that
//! reveals a rollback. A node that is rolled back exits, and writes the file `rolled-back`, which blocks
//! further starts. The operator accepts the loss by deleting these files.

use super::harness::{Cluster, Reply, await_some, copy_directory};
use std::path::PathBuf;

fn copy_of(cluster: &Cluster, node: usize) -> PathBuf {
    let copy = cluster.dir.join("copy");
    copy_directory(&cluster.data_dir(node), &copy);
    copy
}

/// Writes through `node`, one log batch at a time, so that the node holds all of it.
fn write(cluster: &Cluster, node: usize, count: usize) {
    let mut client = cluster.client(node);
    for i in 0..count {
        assert_eq!(client.call(["SET", "k", &i.to_string()]), Reply::ok());
    }
}

/// Starts the node, which must stop with exit code 6 without acknowledging a write. Returns the last line of
/// its log.
fn start_and_expect_refusal(cluster: &mut Cluster, node: usize) -> String {
    cluster.nodes[node - 1] = Some(cluster.spawn_node(node));
    let address = cluster.clients[node - 1].clone();
    let child = cluster.nodes[node - 1].as_mut().expect("it was started");
    let ended = || {
        let reply =
            super::harness::Client::connect(&address).and_then(|mut c| c.command(&["SET", "lost", "v"]));
        assert_ne!(reply.ok(), Some(Reply::ok()), "the old copy acknowledged a write");
        child.try_wait().expect("it is ours")
    };
    assert_eq!(await_some(ended, || format!("node {node} stops")).code(), Some(6));
    cluster.nodes[node - 1] = None;
    let said = cluster.stderr(node).lines().last().unwrap_or_default().to_string();
    assert!(said.contains("older copy") && said.contains("Cure"), "{said}");
    said
}

fn a_copy_from_before_the_last_start_is_refused(mut cluster: Cluster) {
    let node = cluster.nodes.len();
    cluster.stop(node);
    let copy = copy_of(&cluster, node);
    cluster.start_node(node);
    cluster.await_all();
    write(&cluster, node, 5);
    let others = cluster.others(node);
    let has_links = || cluster.http_get(node, "/statusz").filter(|(_, s)| !s.contains("\"up\":false"));
    await_some(has_links, || "every peer has seen the new start".to_string());
    cluster.stop(node);
    let current = cluster.dir.join("current");
    copy_directory(&cluster.data_dir(node), &current);

    // The peers keep their evidence over a restart.
    others.iter().for_each(|other| _ = cluster.stop(*other));
    others.iter().for_each(|other| cluster.start_node(*other));
    copy_directory(&copy, &cluster.data_dir(node));
    assert!(start_and_expect_refusal(&mut cluster, node).contains("does not record"));
    cluster.await_leader();

    // The second time, the file `rolled-back` blocks the start, even though no peer runs.
    others.iter().for_each(|other| _ = cluster.stop(*other));
    assert!(start_and_expect_refusal(&mut cluster, node).contains("rolled-back"));

    // With its current directory back in place, the node starts again.
    copy_directory(&current, &cluster.data_dir(node));
    let cluster = cluster.serving();
    write(&cluster, node, 1);
}

#[test]
fn raft_refuses_a_copy_from_before_the_last_start_and_the_refusal_survives_restarts() {
    a_copy_from_before_the_last_start_is_refused(Cluster::init("old-copy", 3).with_long_timeouts().serving());
}

#[test]
fn pbft_refuses_a_copy_from_before_the_last_start_and_the_refusal_survives_restarts() {
    a_copy_from_before_the_last_start_is_refused(
        Cluster::init_pbft("old-copy-pbft", 4, 0).with_long_timeouts().serving(),
    );
}

/// Node 3 runs once with a clock that is a day ahead, and is then rolled back to before that run. After the
/// operator has accepted the loss, the node's writes must succeed, although its new start has an earlier time
/// than the lost one.
#[test]
fn a_restored_node_writes_once_the_loss_is_accepted_although_its_lost_start_was_in_the_future() {
    let mut cluster = Cluster::init("future-start", 3).serving();
    cluster.stop(3);
    let copy = copy_of(&cluster, 3);
    cluster.flags[2] = vec!["--clock-skew=86400s".into()];
    cluster.start_node(3);
    assert_eq!(cluster.client(3).ask("SET k 1"), Reply::ok());
    cluster.flags[2].clear();
    // The second time, the peers have lost their evidence and only the log shows the rollback.
    for (evidence, is_forgotten) in [("does not record", false), ("later start", true)] {
        let forget = |cluster: &mut Cluster| {
            (1..=2).for_each(|node| _ = cluster.stop(node));
            (1..=3).for_each(|node| _ = std::fs::remove_file(cluster.data_dir(node).join("peers")));
            (1..=2).for_each(|node| cluster.start_node(node));
        };
        cluster.stop(3);
        copy_directory(&copy, &cluster.data_dir(3));
        if is_forgotten {
            forget(&mut cluster);
        }
        assert!(start_and_expect_refusal(&mut cluster, 3).contains(evidence));
        forget(&mut cluster);
        std::fs::remove_file(cluster.data_dir(3).join("rolled-back")).expect("the refusal is a file");
        cluster.start_node(3);
        assert_eq!(cluster.client(3).ask("SET k 2"), Reply::ok());
    }
}

/// Returns the log position that `node` has recorded for `peer`, if it is at least `position`.
fn has_seen(cluster: &Cluster, node: usize, peer: usize, position: u64) -> Option<u64> {
    let file = std::fs::read(cluster.data_dir(node).join("peers")).ok()?;
    let at = 32 + 24 * peer + 8;
    Some(u64::from_le_bytes(file.get(at..at + 8)?.try_into().ok()?)).filter(|seen| position <= *seen)
}

#[test]
fn a_disk_snapshot_of_a_running_node_is_refused_and_the_operator_can_accept_the_loss() {
    let mut cluster = Cluster::init_pbft("disk-snapshot", 4, 0).with_long_timeouts().serving();
    cluster.signal(4, libc::SIGSTOP);
    let copy = copy_of(&cluster, 4);
    cluster.signal(4, libc::SIGCONT);
    write(&cluster, 4, 200);
    for node in 1..=3 {
        await_some(|| has_seen(&cluster, node, 4, 200), || format!("node {node} hears of the position"));
    }
    cluster.kill(4);
    copy_directory(&copy, &cluster.data_dir(4));
    assert!(start_and_expect_refusal(&mut cluster, 4).contains("durable up to batch"));

    (1..=3).for_each(|node| _ = cluster.stop(node));
    (1..=4).for_each(|node| _ = std::fs::remove_file(cluster.data_dir(node).join("peers")));
    std::fs::remove_file(cluster.data_dir(4).join("rolled-back")).expect("the refusal is a file");
    let cluster = cluster.serving();
    assert_eq!(cluster.client(4).call(["GET", "k"]), Reply::bulk("199"));
    write(&cluster, 4, 1);
}

#[test]
fn a_raft_follower_without_durability_that_lost_the_end_of_its_log_catches_up() {
    let cluster = Cluster::init("short-log", 3).with_long_timeouts();
    cluster.set_all("log", "durability", "none");
    // The leader must stay, because a new one would not remember the follower's log.
    cluster.set_all("raft", "election_min", "1s");
    cluster.set_all("raft", "election_max", "2s");
    let mut cluster = cluster.serving();
    let leader = cluster.await_leader();
    let [follower, other] = cluster.others(leader)[..] else { panic!("two followers") };
    cluster.signal(follower, libc::SIGSTOP);
    let copy = copy_of(&cluster, follower);
    cluster.signal(follower, libc::SIGCONT);
    write(&cluster, follower, 50);
    cluster.kill(follower);
    copy_directory(&copy, &cluster.data_dir(follower));
    cluster.start_node(follower);
    cluster.await_all();
    assert_eq!(cluster.client(follower).call(["GET", "k"]), Reply::bulk("49"));
    cluster.kill(other);
    write(&cluster, cluster.await_leader(), 1);
}
