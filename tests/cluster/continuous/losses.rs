//! Tests a continuous backup whose directory loses files or is unmounted, and the status of a backup that is
//! held up. The simulator covers the other kinds of loss.
//!
//! `await_shipped` waits until the backup has every acknowledged write. A *gap* is a period to which it
//! cannot restore. Key counts include `PROBE`, the key that the harness itself writes.

use super::super::harness::{Cluster, Reply, await_true};
use super::{PROBE, await_shipped, json, moment};
use quorate_runtime::io::scratch::Scratch;
use std::fs;

#[test]
fn lost_objects_are_replaced_but_nothing_is_written_below_a_missing_mount() {
    let scratch = Scratch::new("continuous-losses");
    let (here, cluster) = (scratch.path(), Cluster::init("continuous-losses", 1).serving());
    let (place, trail) = (here.join("b"), || cluster.ctl("audit list").1.to_string());
    let keys = |dir: &str| json(here, &format!("restore --from b --dir {dir}"))["keys"].clone();
    let start = format!("backup start --to {}", place.display());
    cluster.ctl_ok(&start);
    await_shipped(&cluster);
    assert_eq!(cluster.served(1, "SET first 1"), Reply::ok());
    let lost = moment();
    await_shipped(&cluster);

    fs::remove_file(place.join("quorate-backup.json")).unwrap();
    fs::read_dir(place.join("log")).unwrap().for_each(|file| _ = fs::remove_file(file.unwrap().path()));
    await_true(|| trail().contains("backup_gap"), trail);
    let gaps = await_shipped(&cluster)["gaps"].clone();
    assert!((gaps[0][0].as_u64()..gaps[0][1].as_u64()).contains(&Some(lost)), "{gaps}");
    assert_eq!(keys("repaired"), 1 + PROBE);

    fs::rename(&place, here.join("old")).unwrap();
    await_true(
        || cluster.ctl("backup status").2.contains("may have lost"),
        || "the status is unhealthy".into(),
    );
    assert!(cluster.ctl(&start).0 != Some(0) && !place.exists());
    fs::create_dir(&place).unwrap();
    assert_eq!(cluster.served(1, "SET second 1"), Reply::ok());
    assert_ne!(cluster.ctl("backup start --alert-after 5m").0, Some(0));
    assert_eq!(fs::read_dir(&place).unwrap().count(), 0);

    cluster.ctl_ok(&start);
    cluster.ctl_ok("backup checkpoint");
    await_shipped(&cluster);
    assert_eq!(keys("replaced"), 2 + PROBE);

    fs::rename(&place, here.join("older")).unwrap();
    let (code, _, said) = cluster.ctl("backup stop --wait 2");
    assert!(code == Some(5) && said.contains("stopped without the last writes"), "{said}");
}

#[test]
fn the_status_names_a_group_without_a_quorum() {
    let scratch = Scratch::new("continuous-holder");
    let mut cluster = Cluster::init("continuous-holder", 3).serving();
    cluster.await_ctl("groups create --name few --protocol raft --prefix few: --nodes 2,3");
    cluster.ctl_ok(format!("backup start --to {} --alert-after 1s", scratch.path().join("b").display()));
    await_shipped(&cluster);
    cluster.kill(3);
    let is_named = || {
        let (code, _, said) = cluster.ctl("backup status");
        code == Some(5) && said.contains("held back by group 2 of the class few")
    };
    await_true(is_named, || cluster.ctl("backup status").2);
}
