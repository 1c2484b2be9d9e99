//! Tests the read modes on real processes: under a network split, a pause, a wrong clock and the loss of the
//! quorum.
//!
//! `CLIENT READMODE` selects a connection's mode. `LEASE` relies on the leader's lease, `BOUNDED ms` accepts
//! data that is at most `ms` old, and `LOCAL` accepts data of any age.

use crate::cluster::harness::{Client, Cluster, Reply, await_some, await_true};
use crate::cluster::members::change;
use crate::cluster::root::Network;

fn connect(cluster: &Cluster, node: usize, mode: &str) -> Client {
    let mut client = cluster.client(node);
    assert_eq!(client.call(format!("CLIENT READMODE {mode}")), Reply::ok());
    client
}

fn await_reply(client: &mut Client, command: &str, expected: &Reply) {
    client.ask_until(command, |reply| reply == expected);
}

/// Reads until the leader has served a read under its lease. Returns the leader, and a connection to it.
fn await_lease(cluster: &Cluster) -> (usize, Client) {
    let leased = || {
        let leader = cluster.await_leader();
        let mut client = connect(cluster, leader, "LEASE");
        (0..20).for_each(|_| drop(client.call("GET k")));
        (0.0 < cluster.metric_with(leader, "lease_requests_total", "by=\"lease\""))
            .then_some((leader, client))
    };
    await_some(leased, || "a read is served under a lease".to_string())
}

#[test]
fn the_minority_side_serves_stale_reads_within_their_bound_and_no_lease_read() {
    let Some(network) = Network::make(3) else { return };
    let cluster = Cluster::start_apart("read-modes-parted", 3, &network, &[]);
    let (old, new) = (Reply::bulk("old"), Reply::bulk("new"));
    await_reply(&mut cluster.client(1), "SET k old", &Reply::ok());
    let (alone, mut lease) = await_lease(&cluster);
    await_reply(&mut lease, "GET k", &old);
    let others = cluster.others(alone);
    network.part(&[alone], &others);
    await_reply(&mut cluster.client(others[0]), "SET k new", &Reply::ok());

    assert!(lease.call("GET k").is_error("CLUSTERDOWN"));
    assert_eq!(connect(&cluster, alone, "LOCAL").call("GET k"), old);
    assert_eq!(connect(&cluster, alone, "BOUNDED 3600000").call("GET k"), old);
    // The refused lease read has waited for more than 500 ms since the write, so this node's data exceeds
    // the bound.
    let mut tight = connect(&cluster, alone, "BOUNDED 500");
    assert!(tight.call("GET k").is_error("STALE"));
    await_reply(&mut connect(&cluster, others[1], "BOUNDED 500"), "GET k", &new);

    network.mend();
    await_reply(&mut tight, "GET k", &new);
    let counted = || cluster.metric_with(alone, "read_mode_commands_total", "mode=\"local\"") == 1.0;
    await_true(counted, || "the local read is counted".to_string());
    assert!(0.0 < cluster.metric(alone, "stale_batches_refused_total"));
}

#[test]
fn a_paused_leader_serves_no_old_lease_read_and_a_wrong_clock_turns_leases_off() {
    let mut cluster = Cluster::start("read-modes-paused", 3);
    await_reply(&mut cluster.client(1), "SET k old", &Reply::ok());
    let (paused, mut lease) = await_lease(&cluster);
    await_reply(&mut lease, "GET k", &Reply::bulk("old"));
    cluster.signal(paused, libc::SIGSTOP);
    let other = cluster.others(paused)[0];
    await_reply(&mut cluster.client(other), "SET k new", &Reply::ok());
    lease.send(&["GET", "k"]).expect("the socket takes it");
    cluster.signal(paused, libc::SIGCONT);
    let reply = lease.reply().expect("the node answers");
    assert!(reply == Reply::bulk("new") || reply.is_temporary_error(), "{reply:?}");

    cluster.stop(other);
    cluster.flags[other - 1] = vec!["--clock-skew=3600s".to_string()];
    cluster.start_node(other);
    let mut lease = connect(&cluster, other, "LEASE");
    let is_confirmed = || {
        await_reply(&mut lease, "GET k", &Reply::bulk("new"));
        let is_skewed = 0.0 < cluster.metric(other, "clock_skew_seconds");
        is_skewed && 0.0 < cluster.metric_with(other, "lease_requests_total", "heartbeats")
    };
    await_true(is_confirmed, || "lease reads fall back to heartbeats".to_string());
    assert_eq!(cluster.metric(other, "leases_enabled"), 0.0);
}

#[test]
fn the_last_node_serves_stale_reads_of_every_group_that_it_is_a_member_of() {
    let flags = ["--partitions", "4", "--shards", "2", "--group", "b:pbft:b:"];
    let far = "name = 'far'\nprotocol = 'raft'\nprefix = 'far:'\nnodes = [2, 3, 4]";
    let mut cluster = Cluster::init_flags("read-modes-groups", 4, &flags).with_group(far).serving();
    let keys = ["k1", "k2", "k3", "k4", "k5", "k6", "b:k", "far:k"];
    for key in keys {
        await_reply(&mut cluster.client(1), &format!("SET {key} v EX 3600"), &Reply::ok());
    }
    let values = |count| Reply::Array(vec![Reply::bulk("v"); count]);
    for mode in ["LEASE", "BOUNDED 1", "BOUNDED 3600000", "LOCAL"] {
        await_reply(&mut connect(&cluster, 1, mode), &format!("MGET {}", keys.join(" ")), &values(8));
    }
    (2..=4).for_each(|node| cluster.kill(node));
    let own = format!("MGET {}", keys[..7].join(" "));
    for mode in ["BOUNDED 3600000", "LOCAL"] {
        assert_eq!(connect(&cluster, 1, mode).call(&own), values(7), "{mode}");
    }
    connect(&cluster, 1, "BOUNDED 1").ask_until("GET b:k", |reply| reply.is_error("STALE"));
    let mut local = connect(&cluster, 1, "LOCAL");
    assert!(local.call("GET far:k").is_temporary_error());
    await_reply(&mut local, "EXISTS k1", &Reply::Integer(1));
    local.ask_until("TTL k1", |reply| matches!(reply, Reply::Integer(3000..=3600)));

    // The commit index is not stored, so the restarted replica has an empty store. It must answer
    // `LOADING` rather than read from that store.
    cluster.restart(1);
    let mut local = connect(&cluster, 1, "LOCAL");
    assert!(local.call("GET k1").is_error("LOADING"));
    (2..=4).for_each(|node| cluster.start_node(node));
    await_reply(&mut local, &own, &values(7));
}

#[test]
fn a_learner_serves_every_mode_and_the_stale_ones_without_any_voter() {
    let mut cluster = Cluster::start("read-modes-learner", 1);
    await_reply(&mut cluster.client(1), "SET k v", &Reply::ok());
    let file = cluster.start_new(2);
    change(&cluster, &["members", "add", "--role", "learner", "--member", &file]);
    for mode in ["LINEARIZABLE", "LEASE", "BOUNDED 3600000", "LOCAL"] {
        await_reply(&mut connect(&cluster, 2, mode), "GET k", &Reply::bulk("v"));
    }
    cluster.kill(1);
    for mode in ["BOUNDED 3600000", "LOCAL"] {
        assert_eq!(connect(&cluster, 2, mode).call("GET k"), Reply::bulk("v"), "{mode}");
    }
    assert!(connect(&cluster, 2, "LEASE").call("GET k").is_temporary_error());
}
