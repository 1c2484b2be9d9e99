//! Runs HoneyBadgerBFT clusters through the commands that create new threshold keys: changes of members and
//! keys, new classes, and restores. A *dealing* is one set of threshold keys, with an encrypted share for
//! each member.

use super::groups_admin::ctl_json;
use super::harness::{Cluster, Reply, Run, await_some, quorate_in};
use super::load::Load;
use super::members::{change, membership};
use quorate_core::crypto::threshold::Dealing;
use quorate_runtime::io::scratch::Scratch;
use serde_json::json;

/// The number of writes after a change that shows that the group makes progress.
const ENOUGH: usize = 20;

fn start(name: &str, flags: &[&str]) -> Cluster {
    Cluster::init_flags(name, 4, &[&["--protocol", "honeybadger"], flags].concat())
        .with_long_timeouts()
        .serving()
}

/// Returns the current dealing of group 1. Call it only after a change of members or keys.
fn dealing(cluster: &Cluster) -> Dealing {
    membership(&cluster.json(1, "/members")).dealing.expect("it has one")
}

#[test]
fn a_dead_member_is_replaced_under_load_and_its_successor_counts() {
    let mut cluster = start("dealing-replace", &[]);
    let load = Load::through(&cluster, vec![1, 2]);
    load.await_more(ENOUGH);
    cluster.kill(4);
    let (fifth, fault) = (cluster.join(5), load.fault("a dead node is replaced"));
    assert_eq!(change(&cluster, &["members", "replace", "--id", "4", "--member", &fifth]), [1, 2, 3, 5]);
    cluster.start_node(5);
    cluster.await_series(5, "snapshots_installed_total", |count| 0.0 < count);
    fault.recovered(ENOUGH);

    let mut fault = load.fault("kill -9 of all members; all but the third start again");
    cluster.kill(3);
    cluster.restart_all();
    cluster.await_all();
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    load.finish(&cluster);
}

#[test]
fn each_key_rotation_deals_anew_and_a_replica_that_missed_two_gets_a_snapshot() {
    let mut cluster = start("dealing-rotate", &["--clients", "1", "--group", "rules:honeybadger:rules:"]);
    let native = cluster.start_client(64);
    assert_eq!(cluster.ask(4, "SET early 1"), Reply::ok());
    cluster.kill(4);
    assert_eq!(cluster.ask(1, "SET missed 2"), Reply::ok());
    change(&cluster, &["keys", "rotate", "--id", "2"]);
    let first = dealing(&cluster);
    change(&cluster, &["keys", "rotate", "--id", "3"]);
    assert_ne!(dealing(&cluster).public_keys(), first.public_keys());
    assert_eq!(cluster.ask(2, "SET late 3"), Reply::ok());

    // Node 2 needs its new key to decrypt its shares after the restart. With node 3 down, every quorum needs
    // nodes 2 and 4.
    cluster.kill(3);
    cluster.start_node(4);
    cluster.await_series(4, "snapshots_installed_total", |count| 0.0 < count);
    let all = Reply::bulks(&["1", "2", "3"]);
    assert_eq!(cluster.ask(4, "MGET early missed late"), all);
    cluster.restart_all();
    cluster.await_all();
    assert_eq!(cluster.ask(2, "SET last 4"), Reply::ok());
    assert_eq!(cluster.ask(4, "SET rules:last 4"), Reply::ok());
    let read = || native.client().command(&["GET", "last"]).ok();
    await_some(
        || read().filter(|reply| *reply == Reply::bulk("4")),
        || format!("the native client reads {:?}", read()),
    );
}

#[test]
fn a_class_is_created_at_run_time_and_moves_to_another_node() {
    let mut cluster = Cluster::init_flags("dealing-class", 5, &["--group", "first:honeybadger:first:"])
        .with_long_timeouts()
        .serving();
    ctl_json(
        &cluster,
        "groups create --name rules --protocol honeybadger --prefix rules: --nodes 1,2,3,4 --partitions 2",
    );
    let keys = ["first:a", "rules:a", "rules:b", "rules:c", "rules:d"];
    for key in keys {
        assert_eq!(cluster.ask(5, format!("SET {key} v")), Reply::ok());
    }
    let moved = ctl_json(&cluster, "members replace --group rules --id 4 --with 5");
    assert_eq!(moved["members"], json!([1, 2, 3, 5]));
    cluster.kill(2);
    cluster.restart_all();
    cluster.await_all();
    for (key, node) in keys.into_iter().zip([1, 3, 4, 5, 5]) {
        assert_eq!(cluster.ask(node, format!("GET {key}")), Reply::bulk("v"));
        assert_eq!(cluster.ask(node, format!("SET {key} w")), Reply::ok());
    }
}

#[test]
fn a_restored_or_forced_cluster_gets_new_threshold_keys() {
    let (scratch, mut cluster) = (Scratch::new("dealing-restore"), start("dealing-restore", &[]));
    // `cluster.retire` kills the nodes and moves their files away, and the command builds a new cluster in
    // their place. The key rotation makes the log that `force-new-cluster` reads begin at a change of
    // members.
    for (round, command) in
        [("a", "restore --from backup"), ("b", "force-new-cluster --config old-b/node-1.toml --yes")]
    {
        change(&cluster, &["keys", "rotate", "--id", "3"]);
        assert_eq!(cluster.ask(1, format!("SET {round} v")), Reply::ok());
        let backup = format!("ctl --config {} backup --to backup --force", cluster.config_path(1).display());
        assert_eq!(quorate_in(scratch.path(), &backup).printed().0, Some(0));
        let before = cluster.config(1)["cluster"]["dealings"].clone();
        let place = cluster.retire(&scratch.path().join(format!("old-{round}")));
        quorate_in(scratch.path(), format!("{command} {place}")).succeed();
        assert_ne!(cluster.config(1)["cluster"]["dealings"], before);
        cluster = cluster.with_long_timeouts().serving();
        assert_eq!(cluster.ask(4, format!("GET {round}")), Reply::bulk("v"));
    }
    assert_eq!(cluster.ask(2, "GET a"), Reply::bulk("v"));
}

/// Each case is a setting that makes the dealing unusable, and the error that `quorate start` must print.
#[test]
fn a_node_does_not_start_without_the_dealing_of_its_members() {
    let cluster = Cluster::init_flags("dealing-refused", 4, &["--protocol", "honeybadger"]);
    let dealt = cluster.config(1)["cluster"]["dealings"].as_str().expect("digits").to_owned();
    for (flag, expected) in [
        ("cluster.dealings=".to_owned(), "needs threshold keys, which `quorate init` deals"),
        (format!("cluster.dealings={}", &dealt[..dealt.len() - 2]), "dealing 1 is damaged or cut off"),
        ("group.f=0".to_owned(), "none is for the members, the signing keys and the f"),
        ("cluster.initial_level=2".to_owned(), "threshold keys need feature level 3"),
    ] {
        let (code, said) =
            quorate_in(&cluster.dir, format!("start --config node-1.toml --set {flag}")).printed();
        assert!(code == Some(2) && said.contains(expected) && said.len() < 400, "{code:?}: {said}");
    }
}
