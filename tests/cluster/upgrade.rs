//! Tests how the feature level of a real cluster rises, and rolling upgrades. The level rises from `MINIMUM`
//! to `NEWEST` once every member has voted for it. An operator can *excuse* a member that is down, so that
//! the others stop waiting for its vote.
//!
//! The rolling upgrades need a binary of the last release in `QUORATE_OLD_BINARY`, which `scripts/check full`
//! builds.

use super::harness::{Cluster, Reply, Run, await_some, await_true};
use super::load::Load;
use quorate_core::base::level::{MINIMUM, NEWEST};
use std::path::PathBuf;

/// The number of writes after a restart that shows that the cluster has recovered.
const ENOUGH: usize = 100;

fn level(cluster: &Cluster, node: usize) -> Option<u64> {
    level_at(cluster, node, "/statusz")
}

fn level_at(cluster: &Cluster, node: usize, path: &str) -> Option<u64> {
    cluster.poll(node, path)["feature_level"].as_u64()
}

/// Waits until every running node is at the newest level and takes a write.
fn await_newest_level(cluster: &Cluster) {
    for node in cluster.running() {
        await_some(
            || level(cluster, node).filter(|level| *level == NEWEST),
            || format!("node {node} is at level {NEWEST}"),
        );
        cluster.ask_until(node, "SETEX new 100 v", Reply::is_ok);
    }
}

/// Waits until the node answers reads and writes with `LOADING`, because its feature level is too low to
/// serve clients.
fn await_loading(cluster: &Cluster, node: usize) {
    for command in ["GET k", "SET k v"] {
        cluster.ask_until(node, command, |reply| {
            reply.is_error_with("LOADING the data is below feature level 5")
        });
    }
}

/// Runs `quorate ctl feature-level` with `args`, and returns the exit code and the output.
fn ctl(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    cluster.configured(1, "ctl").arg("feature-level").args(args).printed()
}

fn the_level_waits_for_a_dead_member_until_it_is_excused(mut cluster: Cluster) {
    let dead = cluster.nodes.len();
    cluster.set_all("cluster", "initial_level", 1);
    (1..dead).for_each(|node| cluster.start_node(node));
    cluster.await_election();
    await_loading(&cluster, 1);
    let (code, said) = ctl(&cluster, &[]);
    assert!(
        code == Some(0) && said.contains("feature level 1") && said.contains(&format!("node {dead}")),
        "{said}"
    );
    let (code, said) = ctl(&cluster, &["--excuse", "9"]);
    assert!(code != Some(0) && said.contains("node 9 is not a member"), "{said}");
    let (code, said) = ctl(&cluster, &["--excuse", &dead.to_string()]);
    assert!(code == Some(0) && said.contains(&format!("feature level {NEWEST}")), "{said}");
    await_newest_level(&cluster);
    (1..dead).for_each(|node| cluster.kill(node));
    await_newest_level(&cluster.serving());
}

#[test]
fn raft_waits_for_a_dead_member_until_it_is_excused() {
    the_level_waits_for_a_dead_member_until_it_is_excused(Cluster::init("level", 3).with_long_timeouts());
}

#[test]
fn pbft_waits_for_a_dead_member_until_it_is_excused() {
    the_level_waits_for_a_dead_member_until_it_is_excused(
        Cluster::init_pbft("level-pbft", 4, 0).with_long_timeouts(),
    );
}

/// Starts three of four nodes at level 3 and excuses the fourth. All groups, numbered 1 to `groups`, must
/// then reach the newest level and keep it across a restart.
fn all_groups_follow_with_a_node_down(name: &str, flags: &str, groups: u32) {
    let mut cluster = Cluster::init_flags(name, 4, &flags.split_whitespace().collect::<Vec<_>>());
    cluster.set_all("cluster", "initial_level", 3);
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.await_election();
    let await_groups = |cluster: &Cluster, expected: u64| {
        for node in cluster.running() {
            let levels =
                || (1..=groups).map(|group| level_at(cluster, node, &format!("/statusz?group={group}")));
            await_true(
                || levels().all(|level| level == Some(expected)),
                || {
                    format!(
                        "node {node} has all groups at level {expected}: {:?}",
                        levels().collect::<Vec<_>>()
                    )
                },
            );
        }
    };
    await_groups(&cluster, 3);
    let (code, said) = ctl(&cluster, &["--excuse", "4"]);
    assert_eq!(code, Some(0), "{said}");
    await_groups(&cluster, NEWEST);
    (1..=3).for_each(|node| cluster.kill(node));
    await_groups(&cluster.serving(), NEWEST);
}

#[test]
fn the_level_rises_in_partitions_and_in_classes_of_every_protocol() {
    let flags = "--shards 2 --partitions 2 --group a:paxos:a: --group b:pbft:b: --group c:multi-paxos:c: \
                 --group d:honeybadger:d: --group e:eventual:e:";
    all_groups_follow_with_a_node_down("level-groups", flags, 7);
}

#[test]
fn the_level_rises_in_regional_and_hierarchical_classes() {
    all_groups_follow_with_a_node_down("level-regions", "--regions 4", 6);
}

#[test]
fn a_witness_learns_that_the_level_has_risen_and_is_healthy_without_knowing_it() {
    let cluster = Cluster::init_flags("level-witness", 2, &["--shards", "2"]);
    let mut cluster = cluster.with("cluster", "initial_level", 3).serving();
    let file = cluster.start_new(3);
    cluster.ctl_ok(["members", "add", "--role", "witness", "--member", &file]);
    await_some(|| level(&cluster, 3).filter(|level| *level == NEWEST), || "the witness has the level".into());
    cluster.kill(2);
    cluster.await_election();
    cluster.restart(3);
    cluster.await_status(3, "/readyz?exclude=role", 200);
}

/// Runs a transaction whose second command exceeds a limit, and returns whether the first command's write
/// remains. It does below feature level 6, which makes transactions all-or-nothing.
fn keeps_half_a_transaction(cluster: &Cluster, prefix: &str) -> bool {
    let (done, long) = (format!("{prefix}done"), format!("{prefix}long"));
    let mut client = cluster.client(1);
    assert!(matches!(client.call(["DEL", &done]), Reply::Integer(_)));
    client.call(["MULTI"]);
    client.call(["SET", &done, "1"]);
    client.call(["SETRANGE", &long, "300000000", "x"]);
    let is_discarded = client.call(["EXEC"]).is_error_with("EXECABORT");
    for node in cluster.running() {
        assert_eq!(cluster.ask(node, format!("EXISTS {done}")), Reply::Integer((!is_discarded).into()));
    }
    !is_discarded
}

/// Upgrades four nodes from the last release, one at a time and under load. The level must rise only after
/// the last upgrade, and the old binary must then refuse to start. `prefixes` has the key prefix of each
/// class, and `groups` is the number of groups.
fn rolls_from_the_last_release(name: &str, flags: &str, prefixes: &'static [&'static str], groups: u32) {
    let Some(old) = std::env::var_os("QUORATE_OLD_BINARY").map(PathBuf::from) else {
        return crate::skip("QUORATE_OLD_BINARY names no binary of release 0.3.0");
    };
    let flags = Vec::from_iter(flags.split(' '));
    let mut cluster =
        Cluster::init_by(&old, name, 4, &flags).with("raft", "snapshot_threshold", 300).serving();
    // A value this long is stored in a separate value file, whose format must survive the upgrade too.
    let long = "v".repeat(1000);
    for prefix in prefixes {
        cluster.ask_until(1, format!("SET {prefix}long {long}"), Reply::is_ok);
    }
    let load = Load::with_prefixes(&cluster, prefixes);
    let restart = |cluster: &mut Cluster, node: usize, program: Option<&PathBuf>| {
        let fault = load.fault(&format!("node {node} restarts"));
        assert_eq!(cluster.stop(node), Some(0));
        cluster.programs[node - 1] = program.cloned();
        cluster.start_node(node);
        cluster.await_all();
        fault.recovered(ENOUGH);
    };
    // Before the level rises, a node may return to the old binary. `None` selects the new one.
    restart(&mut cluster, 1, None);
    restart(&mut cluster, 1, Some(&old));
    for node in 1..4 {
        restart(&mut cluster, node, None);
        // Long enough for PBFT checkpoints, which compare the digests of both releases.
        load.await_more(30 * ENOUGH);
        assert_eq!(level(&cluster, node), Some(MINIMUM));
        assert!(prefixes.iter().all(|prefix| keeps_half_a_transaction(&cluster, prefix)));
    }
    restart(&mut cluster, 4, None);
    for group in 1..=groups {
        await_true(
            || level_at(&cluster, 1, &format!("/statusz?group={group}")) == Some(NEWEST),
            || format!("the level of group {group} rises"),
        );
    }
    assert!(!prefixes.iter().any(|prefix| keeps_half_a_transaction(&cluster, prefix)));
    // This node replays entries of both levels.
    restart(&mut cluster, 3, None);
    cluster.ctl_ok("compact");
    restart(&mut cluster, 2, None);
    load.finish(&cluster);
    for prefix in prefixes {
        assert_eq!(cluster.ask(2, format!("GET {prefix}long")), Reply::Bulk(Some(long.clone().into())));
    }

    assert_eq!(cluster.stop(1), Some(0));
    cluster.programs[0] = Some(old);
    assert_eq!(cluster.spawn_node(1).wait().expect("it ends").code(), Some(6), "{}", cluster.stderr(1));
}

#[test]
fn full_tier_a_cluster_with_every_protocol_rolls_from_the_last_release_under_verified_load() {
    let flags = "--partitions 2 --group b:pbft:b: --group p:multi-paxos:p: --group h:honeybadger:h:";
    rolls_from_the_last_release("upgrade", flags, &["", "b:", "p:", "h:"], 5);
}

#[test]
fn full_tier_pbft_rolls_from_the_last_release_under_verified_load() {
    rolls_from_the_last_release("upgrade-pbft", "--protocol pbft", &[""], 1);
}
