//! Tests that the continuous backup has uploaded ("shipped") every write when the backup or the nodes are
//! stopped. Key counts include `PROBE`, the key that the harness itself writes.

use super::super::harness::{Cluster, Reply};
use super::{PROBE, await_shipped, json, moment, refused};
use quorate_control::backup::show_time;
use quorate_runtime::io::scratch::Scratch;

#[test]
fn a_stop_of_the_backup_or_of_all_nodes_ships_the_last_writes_of_every_class() {
    let scratch = Scratch::new("continuous-ends");
    let classes = ["--group", "c:raft:c:", "--group", "seen:eventual:seen:"];
    // With such frequent snapshots, the log soon drops entries that the backup has only buffered in
    // memory.
    let cluster = Cluster::init_flags("continuous-ends", 3, &classes).with("raft", "snapshot_threshold", 5);
    let (here, mut cluster) = (scratch.path(), cluster.with("raft", "snapshot_keep", 0).serving());
    let write = |cluster: &Cluster, round: usize| {
        let keys = (0..10).flat_map(|key| ["", "c:"].map(|prefix| format!("{prefix}{round}-{key}")));
        keys.for_each(|key| assert_eq!(cluster.served(1, ["SET", &key, "1"]), Reply::ok()));
    };
    let keys =
        |dir: &str, flags: &str| json(here, &format!("restore --from b --dir {dir}{flags}"))["keys"].clone();
    cluster.ctl_ok(format!("backup start --to {} --retention 2160h", here.join("b").display()));
    await_shipped(&cluster);

    cluster.ctl_ok("groups set-protocol --name c --to multi-paxos");
    write(&cluster, 0);
    let switched = moment();
    write(&cluster, 1);
    (1..=3).for_each(|node| cluster.signal(node, libc::SIGTERM));
    (1..=3).for_each(|node| assert_eq!(cluster.await_exit(node), Some(0)));
    assert_eq!(keys("after-signal", ""), 40 + PROBE);
    assert_eq!(keys("after-switch", &format!(" --until {}", show_time(switched))), 20 + PROBE);

    let cluster = cluster.serving();
    assert_eq!(await_shipped(&cluster)["gaps"], serde_json::json!([]));
    assert_eq!(cluster.served(1, "SET seen:last 1"), Reply::ok());
    (2..=3).for_each(|node| _ = cluster.ask_until(node, "GET seen:last", |reply| *reply == Reply::bulk("1")));
    write(&cluster, 2);
    let stopped = cluster.ctl_ok("backup stop");
    assert_eq!(keys("after-stop", ""), 61 + PROBE);
    let (code, status, _) = cluster.ctl("backup status");
    assert!(code == Some(5) && status["age_ms"].is_u64(), "{status}");
    assert!(
        stopped["restorable_ms"].is_u64() && status["restorable_ms"] == stopped["restorable_ms"],
        "{status}"
    );
    let resumed = cluster.ctl_ok("backup start --alert-after 5m");
    assert_eq!(resumed["plan"]["retention_ms"], 2160 * 3_600_000_u64);
}

#[test]
fn an_eventual_class_is_replaced_only_if_the_running_backup_has_its_new_keys() {
    let scratch = Scratch::new("continuous-replace");
    let classes = ["--group", "seen:eventual:seen:"];
    let (here, cluster) = (scratch.path(), Cluster::init_flags("continuous-replace", 3, &classes).serving());
    assert_eq!(cluster.served(1, "SET seen:k old"), Reply::ok());
    cluster.ctl_ok(format!("backup --to {}", here.join("file").display()));
    assert_eq!(cluster.served(1, "SET seen:k new"), Reply::ok());
    cluster.ctl_ok(format!("backup start --to {}", here.join("b").display()));
    await_shipped(&cluster);
    std::fs::rename(here.join("b"), here.join("unmounted")).unwrap();

    let config = cluster.config_path(1).display().to_string();
    let replace = format!("restore-class --from file --class seen --replace --yes --config {config}");
    let expected = "seen is as it was: the continuous backup has not saved the new groups";
    refused(here, &format!("{replace} --wait 10s"), 5, expected);
    assert_eq!(cluster.served(1, "GET seen:k"), Reply::bulk("new"));

    cluster.ctl("backup stop --now");
    json(here, &replace);
    assert_eq!(cluster.served(1, "GET seen:k"), Reply::bulk("old"));
}

#[test]
fn a_restore_has_the_transactions_that_ran_before_a_switch_to_pbft() {
    let (scratch, flags) = (Scratch::new("continuous-model"), ["--group", "c:raft:c:"]);
    let (here, cluster) = (scratch.path(), Cluster::init_flags("continuous-model", 4, &flags).serving());
    cluster.ctl_ok("groups resize --name c --partitions 2");
    cluster.ctl_ok(format!("backup start --to {}", here.join("b").display()));
    await_shipped(&cluster);
    // The hash tags `{a}` and `{b}` belong to different partitions.
    assert_eq!(cluster.served(1, "MSETNX c:{a} 1 c:{b} 1"), Reply::Integer(1));
    cluster.ctl_ok("groups set-protocol --name c --to pbft");
    await_shipped(&cluster);
    assert_eq!(json(here, "restore --from b --dir new --segment-bytes 4MiB")["keys"], 2 + PROBE);
}

/// Restores a backup that is checked into the repository. One of its keys was written before its only
/// checkpoint, one before the protocol switch, and one after.
#[test]
fn the_fixture_is_restored_across_a_switch_of_protocol() {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cli/backup/continuous-2");
    let restored =
        json(Scratch::new("continuous-era").path(), &format!("restore --from {fixture} --dir new"));
    assert_eq!(restored["keys"], 3);
}
