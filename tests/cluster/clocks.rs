//! Tests clusters whose wall clocks are wrong (`--clock-skew`): reads stay correct, all nodes agree on every
//! expiry, and the log's time neither jumps nor stops.

use super::harness::{Cluster, Reply, Run, await_some, await_true};
use super::load::Load;

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 200;

fn ask(cluster: &Cluster, node: usize, argv: &[&str]) -> Reply {
    // Retries after a refusal or an unknown outcome. These commands may safely run twice.
    cluster.ask_until(node, argv, |reply| !reply.is_error(""))
}

/// Runs a command on every node, checks that the replies are equal, and returns one.
fn all_say(cluster: &Cluster, argv: &[&str]) -> Reply {
    let said: Vec<Reply> = cluster.running().into_iter().map(|node| ask(cluster, node, argv)).collect();
    assert!(said.iter().all(|reply| *reply == said[0]), "{argv:?}: {said:?}");
    said[0].clone()
}

fn await_gone(cluster: &Cluster, key: &str) {
    let gone = || ask(cluster, 1, &["GET", key]) == Reply::Bulk(None);
    await_true(gone, || format!("{key} expires"));
    // Once the key has expired, it has expired on every node, whatever their clocks show.
    assert_eq!(all_say(cluster, &["EXISTS", key]), Reply::Integer(0));
}

fn restart_with_skew(cluster: &mut Cluster, node: usize, skew: &str) {
    cluster.stop(node);
    cluster.flags[node - 1] = vec![format!("--clock-skew={skew}")];
    cluster.start_node(node);
}

fn make_leader(cluster: &Cluster, node: usize) {
    let leads = || {
        cluster.configured(1, format!("ctl leader transfer --to {node}")).run();
        cluster.leader().filter(|leader| *leader == node)
    };
    await_some(leads, || format!("node {node} leads"));
}

/// The node stays ready, and warns in `/readyz?verbose`, in its log and in `metric`.
fn await_warning(cluster: &Cluster, node: usize, text: &str, metric: &str) {
    let warns = |(status, page): &(u16, String)| *status == 200 && page.contains(text);
    let warning = || cluster.http_get(node, "/readyz?verbose").filter(warns);
    await_some(warning, || format!("node {node} warns: {text}"));
    cluster.await_log(node, text);
    cluster.await_series(node, metric, |seconds| 80_000.0 < seconds.abs());
}

/// Checks that a key with a time to live of 300 ms expires, so time has not stopped. Also checks that the key
/// `long`, which expires after an hour, remains, so time has not jumped.
fn time_runs_and_does_not_leap(cluster: &Cluster) {
    assert_eq!(ask(cluster, 2, &["SET", "short", "v", "PX", "300"]), Reply::ok());
    await_gone(cluster, "short");
    assert_eq!(all_say(cluster, &["GET", "long"]), Reply::bulk("v"));
}

#[test]
fn a_raft_leader_whose_clock_is_wrong_by_a_day_uses_the_time_of_the_majority() {
    let mut cluster = Cluster::init("clocks", 3);
    // Healing would take the leadership away from the node with the wrong clock.
    cluster.set_all("healing", "mode", "off");
    cluster = cluster.serving();
    let load = Load::start(&cluster);
    assert_eq!(ask(&cluster, 2, &["SET", "long", "v", "EX", "3600"]), Reply::ok());
    for (skew, warning) in [("86400s", "s ahead of the clocks"), ("-86400s", "s behind the clocks")] {
        let fault = load.fault(&format!("the leader's clock is wrong by {skew}"));
        restart_with_skew(&mut cluster, 1, skew);
        make_leader(&cluster, 1);
        fault.recovered(ENOUGH);
        time_runs_and_does_not_leap(&cluster);
        await_warning(&cluster, 1, warning, "clock_skew_seconds");
    }
    load.finish(&cluster);
}

#[test]
fn pbft_refuses_the_timestamps_of_a_primary_whose_clock_is_a_day_ahead() {
    let mut cluster = Cluster::start_pbft("clocks-pbft", 4);
    assert_eq!(ask(&cluster, 2, &["SET", "long", "v", "EX", "3600"]), Reply::ok());
    let next = cluster.await_leader() % 4 + 1;
    restart_with_skew(&mut cluster, next, "86400s");
    cluster.await_all();
    let primary = cluster.await_leader();
    restart_with_skew(&mut cluster, primary, "0s");
    time_runs_and_does_not_leap(&cluster);
    await_warning(&cluster, next, "s ahead of the clocks", "clock_skew_seconds");
}

/// Runs all nodes with clocks that are a day ahead, and restarts them with correct clocks. Keys must still
/// expire, although the log's time is now in the future.
fn time_runs_on_after_all_clocks_were_ahead(mut cluster: Cluster) {
    cluster.flags.fill(vec!["--clock-skew=86400s".to_string()]);
    cluster = cluster.serving();
    assert_eq!(ask(&cluster, 2, &["SET", "long", "v", "EX", "3600"]), Reply::ok());
    cluster.kill_all();
    cluster.flags.fill(Vec::new());
    cluster = cluster.serving();
    time_runs_and_does_not_leap(&cluster);
    await_warning(&cluster, 1, "the log's time is", "clock_behind_log_seconds");
}

#[test]
fn raft_time_runs_on_after_all_clocks_were_ahead() {
    time_runs_on_after_all_clocks_were_ahead(Cluster::init("all-ahead", 3));
}

#[test]
fn pbft_time_runs_on_after_all_clocks_were_ahead() {
    time_runs_on_after_all_clocks_were_ahead(Cluster::init_pbft("all-ahead-pbft", 4, 0));
}
