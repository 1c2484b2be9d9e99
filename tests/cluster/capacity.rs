//! Tests that a class which reaches its memory quota is reported in `ctl status`, `ctl top`, the metrics and
//! the audit trail.

use super::harness::{Cluster, Reply, Run, await_some, await_true};
use serde_json::Value;

/// Writes values of 20 kB until one is refused, and returns how many were stored.
fn fill(cluster: &Cluster, prefix: &str) -> u64 {
    let (mut client, value) = (cluster.client(1), "v".repeat(20_000));
    let reply =
        (0..1000).map(|n| (n, client.ask(format!("SET {prefix}{n} {value}")))).find(|(_, it)| !it.is_ok());
    let (count, refusal) = reply.expect("the quota is reached");
    assert!(refusal.is_error("OOM"), "{refusal:?}");
    count
}

/// Waits until the usage of the class `name` in `ctl status` satisfies `is_wanted`, and returns it.
fn await_class(cluster: &Cluster, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let classes = || cluster.ctl("status").1["usage"]["classes"].as_array().cloned().unwrap_or_default();
    let find = || classes().into_iter().find(|class| class["name"] == name && is_wanted(class));
    await_some(find, || format!("{:?}", classes()))
}

/// Keys with one hash tag fill the whole quota. The warnings must name the class, and the error must name the
/// remedy, `ctl groups set-quota`. A class that evicts keys causes no warning.
#[test]
fn a_full_class_is_reported_with_its_remedy_while_a_node_is_down() {
    let mut cluster = Cluster::init("capacity", 3).serving();
    cluster
        .ctl_ok("groups create --name chat --protocol raft --prefix chat: --partitions 4 --maxmemory 8MiB");
    cluster.ctl_ok("groups create --name cache --protocol raft --prefix cache:");
    cluster.ctl_ok("groups set-quota --name cache --maxmemory 1MiB --maxmemory-policy allkeys-lru");
    assert!(!cluster.ctl_ok("status")["warnings"].to_string().contains("quota"));
    cluster.kill(3);
    let value = "v".repeat(20_000);
    (0..100).for_each(|n| assert_eq!(cluster.served(1, format!("SET cache:{n} {value}")), Reply::ok()));
    assert_eq!(cluster.served(1, "EXISTS chat:{ann}0"), Reply::Integer(0));
    let keys = fill(&cluster, "chat:{ann}");
    let refuse = || cluster.ask(1, format!("SET chat:{{ann}}more {value}"));
    await_true(|| refuse().is_error_with("ctl groups set-quota"), || format!("{:?}", refuse()));

    let chat = await_class(&cluster, "chat", |class| class["keys"] == keys);
    assert_eq!((&chat["quota_bytes"], &chat["partitions"]), (&(8 << 20).into(), &4.into()));
    let warning = "the class chat has used 9".to_owned();
    let status = cluster.ctl_command("status").printed().1;
    assert!(status.contains(&warning) && !status.contains("class cache has"), "{status}");
    assert!(status.contains("\n3  no answer"), "{status}");
    assert!(status.contains(env!("CARGO_PKG_VERSION")), "{status}");
    assert!(cluster.ctl_command("top --once").printed().1.contains(&warning));
    assert_eq!(cluster.metric_with(1, "class_quota_bytes", "chat"), f64::from(8 << 20));
    assert!(0.0 < cluster.metric_with(1, "class_commands_refused_total", "chat"));
    let refused = || cluster.metric_with(1, "class_commands_refused_total", "chat");
    let (before, script) = (refused(), "return redis.call('SET', KEYS[1], string.rep('v', 3000000))");
    let reply = cluster.served(1, ["EVAL", script, "1", "chat:{ann}script"]);
    assert!(reply.is_error("OOM") && reply.is_error_with("ctl groups set-quota"), "{reply:?}");
    await_true(|| before < refused(), || "the script's refusal is counted".into());
    let trail = || cluster.ctl("audit list").1.to_string();
    await_true(|| trail().contains("class_full") && trail().contains(&warning), trail);
    assert!(trail().contains("the quota of cache is 1048576 bytes"), "{}", trail());

    cluster.ctl_ok("groups set-quota --name chat --maxmemory 64MiB");
    await_class(&cluster, "chat", |class| class["quota_bytes"] == 64 << 20);
    assert!(!cluster.ctl_command("status").printed().1.contains("of its quota"));
}

/// The limits that the dead node voted for while the class was full must not outlast the deletion.
#[test]
fn any_partition_gets_all_free_space_also_with_a_node_down() {
    let mut cluster = Cluster::init("capacity-pool", 4).serving();
    let classes = ["raft", "pbft", "eventual"];
    // An eventual class stores each value twice.
    let is_whole_quota = |name, keys: u64| (380..420).contains(&(keys * (1 + u64::from(name == "eventual"))));
    let filled = classes.map(|name| {
        let nodes = if name == "raft" { " --nodes 1,2,4" } else { "" };
        cluster.ctl_ok(format!(
            "groups create --name {name} --protocol {name} --prefix {name}: --partitions 4 --maxmemory 8MiB{nodes}"
        ));
        assert_eq!(cluster.served(1, format!("EXISTS {name}:{{a}}0")), Reply::Integer(0));
        let keys = fill(&cluster, &format!("{name}:{{a}}"));
        assert!(is_whole_quota(name, keys), "{name}: {keys}");
        assert_eq!(fill(&cluster, &format!("{name}:{{b}}")), 0, "{name}");
        keys
    });
    let script = |name| {
        cluster.served(1, ["EVAL", "return redis.call('SET', KEYS[1], string.rep('v', 100000))", "1", name])
    };
    await_true(|| script("raft:{b}script").is_error("OOM"), || "the limit of the other partition".into());
    cluster.served(1, "DEL raft:{b}script");
    cluster.kill(4);
    for (name, keys) in classes.into_iter().zip(filled) {
        cluster.served(1, format!("DEL {name}:{{b}}0"));
        (0..keys).for_each(|n| _ = cluster.served(1, format!("DEL {name}:{{a}}{n}")));
        let again = fill(&cluster, &format!("{name}:{{b}}"));
        assert!(is_whole_quota(name, again), "{name}: {again}");
    }
}

#[test]
fn a_cache_evicts_only_when_the_class_is_full_and_then_from_its_largest_partition() {
    let cluster = Cluster::init_flags("capacity-cache", 3, &["--partitions", "4"]).serving();
    cluster.ctl_ok("groups set-quota --name default --maxmemory 8MiB --maxmemory-policy allkeys-lru");
    let value = "v".repeat(20_000);
    let write = |tag: &str, count| {
        (0..count)
            .for_each(|n| assert_eq!(cluster.served(1, format!("SET {{{tag}}}{n} {value}")), Reply::ok()))
    };
    let held = |tag: &str| {
        let keys = Vec::from_iter((0..350).map(|n| format!("{{{tag}}}{n}")));
        cluster.served(1, format!("EXISTS {}", keys.join(" ")))
    };
    write("a", 350);
    assert_eq!(held("a"), Reply::Integer(350));
    write("b", 150);
    let has_shrunk = || matches!(held("a"), Reply::Integer(230..270));
    await_true(has_shrunk, || format!("{:?}", held("a")));
    assert_eq!(held("b"), Reply::Integer(150));
}

/// With `--replicas`, each partition lives on a subset of the nodes. Raising the quota must work as the first
/// change of such a cluster's catalog.
#[test]
fn the_first_change_of_a_cluster_with_replica_sets_may_be_its_quota() {
    let flags = ["--replicas", "2", "--partitions", "3", "--maxmemory", "2MiB"];
    let cluster = Cluster::init_flags("capacity-sets", 3, &flags).serving();
    assert_eq!(cluster.served(1, "EXISTS {a}0"), Reply::Integer(0));
    let before = fill(&cluster, "{a}");
    cluster.ctl_ok("groups set-quota --name default --maxmemory 16MiB");
    assert!(4 * before < fill(&cluster, "{a}"));
}
