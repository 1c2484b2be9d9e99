//! Tests the *verdict*, the one-line summary of a cluster's health, under each kind of failure. `ctl status`,
//! `ctl top`, the metrics and the web console must all show the failure.

use super::browser::Browser;
use crate::cluster::full_disk::{fill, on_a_small_disk};
use crate::cluster::harness::{Cluster, Reply, Run, Stop, await_some, await_true};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

const HEALTHY: &str = "All nodes are healthy";

/// Waits until the first line of `ctl status`, of `ctl top` and of the console contains every part of
/// `wanted`.
#[track_caller]
fn await_verdict(cluster: &Cluster, browser: Option<&Browser>, wanted: &[&str]) {
    for command in ["status", "top --once"] {
        let line = || cluster.ctl_command(command).run().1.lines().next().unwrap_or_default().to_owned();
        let has_all = |line: &String| wanted.iter().all(|part| line.contains(part));
        await_some(|| Some(line()).filter(has_all), || format!("ctl {command} has {wanted:?}: {}", line()));
    }
    if let Some(browser) = browser {
        browser.await_text("body > :first-child", wanted);
    }
}

/// Opens node 1's console in a browser. Returns `None` if Chromium is not installed.
fn console(cluster: &Cluster) -> Option<Browser> {
    Browser::start().inspect(|browser| browser.open(cluster, 1, "/ui"))
}

/// Runs `check` while a client logs in at a node, and sends one command again and again.
fn under_load(cluster: &Cluster, node: usize, [login, command]: [&str; 2], check: impl FnOnce()) {
    let (is_over, mut client) = (AtomicBool::new(false), cluster.client(node));
    assert!(!client.ask(login).is_error(""), "{login}");
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            while !is_over.load(SeqCst) {
                client.call(command);
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        check();
    });
}

#[test]
fn a_class_that_refuses_writes_for_its_quota_is_named_with_the_cure() {
    let cluster = Cluster::init("health-full", 3).serving();
    let browser = console(&cluster);
    cluster.ctl_ok("groups create --name big --protocol raft --prefix big: --maxmemory 4MiB");
    cluster.ctl_ok("groups create --name cache --protocol paxos --prefix cache: --maxmemory 1MiB");
    cluster.ctl_ok("groups set-quota --name cache --maxmemory 1MiB --maxmemory-policy volatile-lru");
    await_verdict(&cluster, browser.as_ref(), &[HEALTHY]);
    for (class, bytes, cause) in
        [("big", 1 << 20, "is full, and"), ("cache", 20_000, "that its policy may evict")]
    {
        let value = "v".repeat(bytes);
        // Writes at node 2 until one is refused, and then stops. The console of node 1 must still show the
        // failure.
        assert!((0..100).any(|n| cluster.ask(2, format!("SET {class}:{n} {value}")).is_error("OOM")));
        let cure = format!("set-quota --name {class}");
        await_verdict(&cluster, browser.as_ref(), &["Writes fail", cause, &cure]);
        assert_eq!(cluster.ctl("status").0, Some(5));
        let is_exported = || cluster.metric_with(2, "writes_failing", class) == 1.0;
        await_true(is_exported, || format!("the metric names {class}"));
        cluster.ctl_ok(format!("groups {cure} --maxmemory 64MiB"));
        await_verdict(&cluster, browser.as_ref(), &[HEALTHY]);
    }
}

#[test]
fn the_refusals_of_a_native_client_are_in_the_verdict() {
    let cluster = Cluster::init_pbft("health-native", 4, 1).serving();
    let (native, value) = (cluster.start_client(64), "v".repeat(600_000));
    // A Raft leader refuses the write before appending it to its log, and PBFT's replicas refuse it when
    // they apply it.
    for protocol in ["raft", "pbft"] {
        let name = format!("--name {protocol}");
        cluster.ctl_ok(format!(
            "groups create {name} --protocol {protocol} --prefix {protocol}: --maxmemory 1MiB"
        ));
        let mut client = native.client();
        assert_eq!(client.served(format!("SET {protocol}:1 {value}")), Reply::ok());
        assert!((2..9).any(|n| client.served(format!("SET {protocol}:{n} {value}")).is_error("OOM")));
        await_verdict(&cluster, None, &["Writes fail", &format!("the class {protocol} is full")]);
        cluster.ctl_ok(format!("groups set-quota {name} --maxmemory 64MiB"));
    }
    let refused = (1..=4).map(|node| cluster.metric_with(node, "class_commands_refused_total", "pbft"));
    assert_eq!(refused.sum::<f64>(), 1.0, "one replica counts it");
}

#[test]
fn a_users_quota_counts_as_refusals_and_names_the_user() {
    let cluster = Cluster::init("health-user", 1).serving();
    assert_eq!(cluster.served(1, "ACL SETUSER app on >password ~* +@all memory=1000"), Reply::ok());
    let (browser, write) = (console(&cluster), format!("SET key {}", "v".repeat(5000)));
    under_load(&cluster, 1, ["AUTH app password", &write], || {
        await_verdict(&cluster, browser.as_ref(), &["Writes fail", "user 'app'", "raise the quota"]);
        assert_eq!(cluster.ctl("status").0, Some(0), "other users can write");
        assert!(0.0 < cluster.metric_with(1, "class_commands_refused_total", "default"));
        let Some(browser) = &browser else { return };
        browser.await_text("#tiles", &["Availability|0 %|"]);
        let refused = || browser.text("#quotas td:last-child");
        await_true(|| refused().starts_with(|digit| ('1'..='9').contains(&digit)), refused);
    });
}

/// A class without a quorum must head the verdict. When all client writes fail, availability must be 0 %: the
/// commands that a node sends to itself do not count as served.
#[test]
fn a_class_without_a_quorum_comes_first_and_the_nodes_own_commands_are_not_availability() {
    let mut cluster = Cluster::init("health-quorum", 3)
        .with_group("name = 'pair'\nprotocol = 'raft'\nprefix = 'pair:'\nnodes = [2, 3]")
        .with("healing", "mode", "off")
        .serving();
    let browser = console(&cluster);
    assert_eq!(cluster.served(1, "SET pair:a 1"), Reply::ok());
    let leader = await_some(|| cluster.group(2, "pair")["leader"].as_u64(), || "a leader".into());
    cluster.kill(leader as usize);
    let is_noticed = || {
        let view = &cluster.poll(1, "/partition");
        assert!(view["sides"][1].is_null(), "a dead node is no side of the network: {view}");
        view["unreachable"][0] == leader
    };
    await_true(is_noticed, || "node 1 misses the leader".into());
    let cure = format!("start node {leader}");
    await_verdict(&cluster, browser.as_ref(), &["Writes fail: the class pair has no quorum", &cure]);
    assert_eq!(cluster.ctl("status").0, Some(5));
    if let Some(browser) = &browser {
        browser.await_text("#partition", &["! side 1", "no quorum for pair"]);
        let row = browser.await_text("#groups tbody tr:last-child", &["pair", "! no leader"]);
        assert!(!row.contains('★'), "{row}");
    }
    cluster.await_log(1, "writes_fail");

    cluster.kill(5 - leader as usize);
    under_load(&cluster, 1, ["PING", "SET key 1"], || {
        await_verdict(&cluster, browser.as_ref(), &["Writes fail", "default", "pair", "start nodes 2, 3"]);
        let served = cluster.metric(1, "class_commands_total");
        cluster.await_metric(1, "class_commands_failed_total", 1.0);
        if let Some(browser) = &browser {
            browser.await_text("#tiles", &["Availability|0 %|", "|0 of them writes"]);
        }
        assert_eq!(cluster.metric(1, "class_commands_total"), served);
    });
    cluster.kill(1);
    if let Some(browser) = &browser {
        browser.await_text("#verdict", &["Health unknown", "does not answer", "another node's console"]);
    }
}

#[test]
fn a_full_disk_is_in_the_first_line_before_any_write_has_failed() {
    let Some((mut cluster, mount, filler)) = on_a_small_disk("health-disk", 1) else { return };
    let browser = console(&cluster);
    fill(&filler);
    await_verdict(&cluster, browser.as_ref(), &["Writes fail", "the disk is full", "add space"]);
    assert!(cluster.ask(1, "SET key 1").is_error("OVERLOADED the disk is full"));
    std::fs::remove_file(&filler).unwrap();
    await_verdict(&cluster, browser.as_ref(), &[HEALTHY]);
    cluster.kill(1);
    drop(mount);
}

#[test]
fn the_warning_about_a_snapshot_ends_on_an_idle_node_once_the_cause_is_gone() {
    let cluster = Cluster::init("health-snapshot", 1).with("raft", "snapshot_threshold", 20).serving();
    let (snapshots, away) = (cluster.data_dir(1).join("snapshots"), cluster.dir.join("away"));
    std::fs::rename(&snapshots, &away).unwrap();
    (0..25).for_each(|key| assert_eq!(cluster.served(1, format!("SET {key} 1")), Reply::ok()));
    await_verdict(&cluster, None, &["Warning", "No such file"]);
    std::fs::rename(&away, &snapshots).unwrap();
    await_verdict(&cluster, None, &[HEALTHY]);
}

#[test]
fn a_backup_that_fails_or_was_stopped_is_a_warning_about_the_backup() {
    let mut cluster = Cluster::init("health-backup", 1).serving();
    let (browser, to, away) = (console(&cluster), cluster.dir.join("backup"), cluster.dir.join("away"));
    let start = format!("backup start --to {}", to.display());
    cluster.ctl_ok(&start);
    std::fs::rename(&to, &away).unwrap();
    assert_eq!(cluster.served(1, "SET key 1"), Reply::ok());
    await_verdict(&cluster, browser.as_ref(), &["Warning", "the continuous backup"]);
    std::fs::rename(&away, &to).unwrap();
    cluster.ctl_ok("backup checkpoint");
    cluster.ctl_ok("backup stop");
    let stopped = ["Warning: the continuous backup was stopped, and can restore up to 2"];
    await_verdict(&cluster, browser.as_ref(), &stopped);
    await_true(|| cluster.data_dir(1).join("backup.stopped").exists(), || "the stop is stored".into());
    cluster.restart(1);
    await_verdict(&cluster, browser.as_ref(), &stopped);
    if let Some(browser) = &browser {
        browser.await_text("#tiles", &["Continuous backup|stopped|restores up to "]);
    }
    cluster.await_ctl(start);
    await_verdict(&cluster, browser.as_ref(), &[HEALTHY]);
}
