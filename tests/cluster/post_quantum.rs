//! Tests clusters with post-quantum keys (`--post-quantum`), and the periodic renewal of the keys that
//! protect peer links.

use super::groups_admin::ctl_json;
use super::harness::{Cluster, Reply, Run, await_some, await_true};
use quorate_core::crypto::SecretKey;

fn init(name: &str, nodes: usize, flags: &[&str]) -> Cluster {
    let cluster =
        Cluster::init_flags(name, nodes, &[&["--post-quantum"], flags].concat()).with_long_timeouts();
    // In an unoptimised build, the signatures of a view change can take longer than the default timeout.
    cluster.set_all("group", "request_timeout", "5s");
    cluster
}

fn write(cluster: &Cluster, node: usize, key: &str) {
    cluster.ask_until(node, ["SET", key, "v"], Reply::is_ok);
}

#[test]
fn post_quantum_pbft_changes_its_view_and_keys_and_serves_a_native_client() {
    let mut cluster = init("pq-pbft", 4, &["--protocol", "pbft", "--clients", "1"]).serving();
    ctl_json(&cluster, "keys rotate --id 2 --wait 120s");
    let key = std::fs::read_to_string(cluster.dir.join("node-2.key.next")).unwrap();
    assert!(SecretKey::parse(key.trim()).unwrap().is_post_quantum());
    let primary = cluster.await_leader();
    cluster.kill(primary);
    let survivor = cluster.running()[0];
    write(&cluster, survivor, "after-view-change");
    cluster.restart_all();
    write(&cluster, survivor, "after-restart");
    // The client starts from the initial members, so it must verify the certificate of the rotation.
    let native_client = cluster.start_client(64);
    let read = || {
        native_client
            .client()
            .command(&["GET", "after-view-change"])
            .ok()
            .filter(|it| *it == Reply::bulk("v"))
    };
    await_some(read, || "the native client reads".into());
}

#[test]
fn full_tier_post_quantum_raft_hosts_byzantine_groups_and_moves_them_to_a_new_node() {
    let mut cluster = init("pq-groups", 4, &["--group", "old:honeybadger:old:"]).serving();
    ctl_json(&cluster, "groups create --name new --protocol pbft --prefix new:");
    write(&cluster, 1, "new:k");
    write(&cluster, 1, "old:k");
    cluster.start_new(5);
    ctl_json(&cluster, "members replace --id 4 --member node-5.toml --wait 120s");
    cluster.kill(4);
    // Both groups now need node 5 for a quorum.
    cluster.kill(3);
    write(&cluster, 5, "new:later");
    write(&cluster, 5, "old:later");
}

#[test]
fn post_quantum_keys_and_the_setting_must_agree() {
    let check = |cluster: &Cluster, post_quantum: bool| {
        cluster.set(1, "cluster", "post_quantum", post_quantum);
        let (code, _, stderr) = cluster.configured(1, "config check").run();
        assert_ne!(code, Some(0));
        stderr
    };
    let why = check(&init("pq-off", 1, &[]), false);
    assert!(why.contains("the key of node 1 is post-quantum"), "{why}");
    let why = check(&Cluster::init("pq-on", 1), true);
    assert!(why.contains("the key of node 1 is classical"), "{why}");
}

#[test]
fn link_keys_are_renewed_under_load_without_a_failed_command() {
    let cluster = Cluster::init("rekey", 3)
        .alone()
        .with("peer", "encrypt", true)
        .with("peer", "rekey_bytes", "64KiB")
        .serving();
    let (mut client, value) = (cluster.client(1), "v".repeat(16 << 10));
    for round in 1..=100 {
        client.send(&["SET", "k", &value]).unwrap();
        client.send(&["INCR", "count"]).unwrap();
        assert_eq!([client.reply().unwrap(), client.reply().unwrap()], [Reply::ok(), Reply::Integer(round)]);
    }
    let total = |name| (1..=3).map(|node| cluster.count(node, name)).sum::<u64>();
    await_true(|| 20 <= total("peer_key_renewals_total"), || "keys are renewed".into());
    assert_eq!(total("peer_frames_refused_total"), 0);
}
