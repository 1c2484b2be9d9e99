//! Tests crashes, pauses, full disks and damaged logs: no acknowledged write is lost, no read is stale, and
//! no increment counts twice.
//!
//! `Load` runs clients that record their history, and `load.finish` checks it for linearizability.
//! `load.fault(name)` marks the start of a fault, and `recovered(n)` waits until `n` later writes are
//! acknowledged.

use super::full_disk::move_data;
use super::harness::{Client, Cluster, Reply, await_some, await_true};
use super::identity::flip_in_a_value;
use super::load::Load;
use super::root::{Mounted, is_root};

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 200;
/// Enough space for the log between two snapshots, and little more.
const SMALL_DISK: u64 = 96 << 20;
/// `SMALL_DISK` for a PBFT group, which takes a snapshot every 8,192 slots and keeps two. The test's clients
/// put few commands into each slot.
const SMALL_DISK_PBFT: u64 = 384 << 20;

#[test]
fn kill_9_of_leader_follower_majority_and_all() {
    let mut cluster = Cluster::start("kill", 5);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);

    let leader = cluster.await_leader();
    let fault = load.fault("kill -9 of the leader");
    cluster.kill(leader);
    fault.recovered(ENOUGH);
    cluster.start_node(leader);

    let leader = cluster.await_leader();
    let follower = cluster.others(leader)[0];
    let fault = load.fault("kill -9 of a follower");
    cluster.kill(follower);
    fault.recovered(ENOUGH);
    cluster.start_node(follower);

    let leader = cluster.await_leader();
    let fallen: Vec<usize> = cluster.others(leader).into_iter().take(2).chain([leader]).collect();
    let mut fault = load.fault("kill -9 of three of five, the leader among them; started again");
    fallen.iter().for_each(|node| cluster.kill(*node));
    fallen.iter().for_each(|node| cluster.start_node(*node));
    fault.majority_is_back();
    fault.recovered(ENOUGH);

    load.survive_restart(&mut cluster, "kill -9 of all five; started again", ENOUGH);
    load.finish(&cluster);
}

#[test]
fn sigstop_of_the_leader_under_load() {
    let cluster = Cluster::start("pause", 5);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    for round in 1..=2 {
        let leader = cluster.await_leader();
        let fault = load.fault(&format!("SIGSTOP of the leader, SIGCONT after the recovery, round {round}"));
        cluster.signal(leader, libc::SIGSTOP);
        let next =
            await_some(|| cluster.leader_of(&cluster.others(leader)), || "the others elect".to_string());
        fault.recovered(ENOUGH);
        assert_ne!(next, leader);
        // The old leader now answers the clients that have been waiting. Its replies must not be stale.
        cluster.signal(leader, libc::SIGCONT);
        load.await_more(ENOUGH);
    }
    load.finish(&cluster);
}

/// The only remaining node is stopped while commands wait for a quorum. It must answer them with temporary
/// errors and exit without waiting for its drain timeout.
#[test]
fn the_last_node_answers_what_is_pending_and_ends() {
    let mut cluster = Cluster::init("last", 3);
    // Long enough that the test fails if a node waits for this timeout.
    cluster.set_all("times", "drain_within", "10min");
    (1..=3).for_each(|node| cluster.start_node(node));
    let leader = cluster.await_leader();
    let mut clients: Vec<Client> = (0..3).map(|_| cluster.client(leader)).collect();
    cluster.others(leader).into_iter().for_each(|node| cluster.kill(node));
    for (client, pipeline) in
        clients.iter_mut().zip(["SET k 1\r\nGET k\r\n", "GET k\r\nGET k\r\n", "GET k\r\nSET k 2\r\n"])
    {
        // A command is pending only once the node has read it, and the node stops reading when it is told to
        // shut down. The reply to `ECHO` shows that it has read the pipeline.
        client.raw(format!("ECHO read\r\n{pipeline}").as_bytes()).expect("the leader is up");
        assert_eq!(client.reply().expect("the leader is up"), Reply::bulk("read"));
    }
    assert_eq!(cluster.stop(leader), Some(0));
    for mut client in clients {
        for _ in 0..2 {
            let reply = client.reply().expect("an answer comes before the end");
            assert!(reply.is_temporary_error(), "{reply:?}");
        }
    }
}

#[test]
fn a_paused_leader_serves_no_stale_read() {
    let cluster = Cluster::start("stale", 3);
    let leader = cluster.await_leader();
    let mut old = cluster.client(leader);
    assert_eq!(old.call(["SET", "k", "before"]), Reply::ok());
    cluster.signal(leader, libc::SIGSTOP);
    let mut client = cluster.client(cluster.others(leader)[0]);
    client.ask_until("SET k after", Reply::is_ok);
    // This read starts after the new value was acknowledged, so the old value would be stale. It waits in the
    // paused leader's socket.
    old.send(&["GET", "k"]).expect("the kernel takes it");
    cluster.signal(leader, libc::SIGCONT);
    let mut reply = old.reply().expect("the old leader answers");
    // The node may refuse for a while, but any value that it returns must be the new one.
    let value = || {
        let refuses = reply.is_temporary_error();
        if refuses {
            reply = old.call(["GET", "k"]);
        }
        (!refuses).then(|| reply.clone())
    };
    let value = await_some(value, || "the old leader answers with a value".to_string());
    assert_eq!(value, Reply::bulk("after"), "the old leader must not answer from its past");
}

#[test]
fn an_orderly_stop_hands_leadership_over_and_answers_what_is_pending() {
    let mut cluster = Cluster::start("orderly", 3);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    for round in 1..=3 {
        let leader = cluster.await_leader();
        let fault = load.fault(&format!("SIGTERM of the leader of three, round {round}"));
        assert_eq!(cluster.stop(leader), Some(0));
        fault.recovered(ENOUGH);
        cluster.start_node(leader);
    }
    load.finish(&cluster);
}

/// Nothing wakes the node: no peer connects, and the harness writes only after the node reports that it
/// leads.
#[test]
fn the_only_node_of_a_cluster_leads_without_being_asked() {
    let mut cluster = Cluster::start("alone", 1);
    assert_eq!(cluster.client(1).call(["SET", "k", "v"]), Reply::ok());
    cluster.restart(1);
    cluster.await_leader();
    assert_eq!(cluster.client(1).call(["GET", "k"]), Reply::bulk("v"));
}

#[test]
fn a_minority_answers_clusterdown_and_is_not_ready() {
    let mut cluster = Cluster::start("minority", 3);
    cluster.kill(2);
    cluster.kill(3);
    let mut client = cluster.client(1);
    // The first write may be in this node's log, so its outcome is unknown. Soon there is no leader, and
    // nothing more is appended.
    client.ask_until("SET k v", |reply| reply.is_error("CLUSTERDOWN"));
    let ready = cluster.http_get(1, "/readyz?verbose").expect("the admin endpoint answers");
    assert_eq!(ready.0, 503, "{}", ready.1);
    let live = cluster.http_get(1, "/livez").expect("the admin endpoint answers");
    assert_eq!(live.0, 200, "{}", live.1);
}

#[test]
fn a_full_disk_of_a_follower_and_of_the_leader() {
    if !is_root() {
        return crate::skip("a full disk needs root to mount a small file system");
    }
    fill_disks(Cluster::init("full", 5), SMALL_DISK, ["the disk of a follower", "the disk of the leader"]);
}

/// The view determines the primary, so a primary without disk space must leave its own view.
#[test]
fn a_full_disk_of_a_backup_and_of_the_primary() {
    if !is_root() {
        return crate::skip("a full disk needs root to mount a small file system");
    }
    let cluster = Cluster::init("full-pbft", 4);
    cluster.set_all("group", "protocol", "pbft");
    let roles = ["PBFT: the disk of a backup of four", "PBFT: the disk of the primary of four"];
    fill_disks(cluster, SMALL_DISK_PBFT, roles);
}

/// Fills and frees the disk of a node that does not lead, and then that of the leader.
fn fill_disks(mut cluster: Cluster, bytes: u64, [of_another, of_the_leader]: [&str; 2]) {
    let nodes = cluster.admins.len();
    let mut mounts: Vec<Mounted> = (1..=nodes).map(|node| small_disk(&cluster, node, bytes)).collect();
    (1..=nodes).for_each(|node| cluster.start_node(node));
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let leader = cluster.await_leader();
    for (disk, node) in [(of_another, cluster.others(leader)[0]), (of_the_leader, leader)] {
        let fault = load.fault(&format!("{disk} is full"));
        let filler = mounts[node - 1].path().join("filler");
        assert!(std::fs::write(&filler, vec![1u8; bytes as usize]).is_err(), "it is larger than the disk");
        await_true(|| is_full(&cluster, node), || format!("node {node} needs a segment"));
        fault.recovered(ENOUGH);
        let leads = || cluster.leader().filter(|leader| *leader != node);
        await_some(leads, || format!("somebody else leads than node {node}, whose disk is full"));
        let fault = load.fault(&format!("{disk} has room again"));
        std::fs::remove_file(&filler).expect("it is ours");
        await_true(|| !is_full(&cluster, node), || format!("node {node} goes on by itself"));
        fault.recovered(ENOUGH);
    }
    load.finish(&cluster);
    (1..=nodes).for_each(|node| cluster.kill(node));
    mounts.clear();
}

/// Puts the data of a node that does not run yet on a small file system.
fn small_disk(cluster: &Cluster, node: usize, bytes: u64) -> Mounted {
    let small = cluster.dir.join(format!("small-{node}"));
    std::fs::create_dir_all(&small).expect("a directory");
    let mount = Mounted::tmpfs(&small, bytes);
    move_data(cluster, node, &small);
    mount
}

fn is_full(cluster: &Cluster, node: usize) -> bool {
    cluster.metric(node, "log_disk_full") == 1.0
}

#[test]
fn a_node_whose_log_was_changed_while_it_was_down_repairs_it_while_the_others_serve() {
    let mut cluster = Cluster::start("rot", 5);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let leader = cluster.await_leader();
    let fault = load.fault("bytes of the leader's log changed while it was down: it repairs them");
    cluster.kill(leader);
    flip_in_a_value(&cluster.data_dir(leader), b'x');
    cluster.start_node(leader);
    cluster.await_status(leader, "/readyz", 200);
    fault.recovered(ENOUGH);
    load.finish(&cluster);
}

#[test]
fn hostile_bytes_on_the_client_port_hurt_nobody() {
    let cluster = Cluster::start("hostile", 1);
    let mut seed = 7u64;
    let mut random = move || {
        seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (seed >> 33) as u8
    };
    let shapes: [&[u8]; 8] = [
        b"*-1\r\n",
        b"*1000000000\r\n",
        b"*1\r\n$-5\r\n",
        b"*1\r\n$99999999999\r\n",
        b"$3\r\nabc\r\n",
        b"\r\n\r\n\0\0",
        b"*2\r\n*1\r\n",
        b"SET \"unbalanced\r\n",
    ];
    for round in 0..200 {
        let mut client = Client::connect(&cluster.clients[0]).expect("the node takes connections");
        let mut bytes = shapes[round % shapes.len()].to_vec();
        bytes.extend((0..round * 7).map(|_| random()));
        // The node may close the connection.
        let _ = client.raw(&bytes);
    }
    let mut client = cluster.client(1);
    assert_eq!(client.call(["PING"]), Reply::Simple("PONG".to_string()));
    assert_eq!(client.call(["SET", "k", "v"]), Reply::ok());
}
