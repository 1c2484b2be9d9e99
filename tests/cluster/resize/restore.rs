//! Tests `restore-class --replace`, which replaces a class's data in a running cluster with that of a backup.
//! Crashes of the command and of the nodes in each phase are tested in the simulator.

use crate::cluster::harness::{Cluster, Reply, Run, await_true, quorate_in};
use quorate_control::backup::show_time;
use serde_json::Value;
use std::time::{Duration, UNIX_EPOCH};

/// The command's arguments up to the class name, without `--yes`. The paths are relative to the cluster's
/// directory.
const RESTORE: &str = "restore-class --from backup --config node-1.toml --replace --class";

fn now_ms() -> u128 {
    UNIX_EPOCH.elapsed().unwrap().as_millis()
}

fn back_up(cluster: &Cluster) {
    quorate_in(&cluster.dir, "ctl --config node-1.toml backup --force --to backup -o json").json();
}

#[track_caller]
fn restore(cluster: &Cluster, class: &str) -> Value {
    quorate_in(&cluster.dir, format!("{RESTORE} {class} --yes -o json")).json()
}

/// Asserts that the command is refused with this message, and that the catalog stays as it is.
#[track_caller]
fn refused(cluster: &Cluster, args: &str, expected: &str) {
    let version = || cluster.ctl_ok("groups list")["version"].clone();
    let (before, (code, said)) =
        (version(), quorate_in(&cluster.dir, format!("{RESTORE} {args} --yes")).printed());
    assert!(code != Some(0) && said.contains(expected), "{args}: exit code {code:?}: {said}");
    assert_eq!(version(), before);
}

#[track_caller]
fn run(cluster: &Cluster, commands: &[&str]) {
    let mut client = cluster.client(1);
    commands.iter().for_each(|command| assert!(!client.served(command).is_error(""), "{command}"));
}

#[test]
fn a_resized_class_gets_back_its_keys_indexes_and_models_while_a_node_is_down() {
    let mut cluster =
        Cluster::init_flags("restore-class", 3, &["--tls", "--partitions", "2"]).serving().with_user("~*");
    let (mut client, large) = (cluster.client(1), "0123456789".repeat(150_000));
    let [early, late] = [1, 2].map(|sequence| format!("ONCE {}-a {sequence} INCR count", now_ms()));
    run(
        &cluster,
        &[
            "FT.CREATE docs PREFIX 1 doc: SCHEMA user TAG",
            "HSET doc:1 user u1",
            "HSET doc:2 user u1",
            "XADD jobs 1-1 task one",
            "XGROUP CREATE jobs workers 0",
            "XREADGROUP GROUP workers w STREAMS jobs >",
            "MODEL.CREATE net DIM 1 WORKERS 1 FAULTY 0 RULE median",
            "MODEL.PUSH net 0 0 abcd",
            "RPUSH queue job",
            "SET moved:key 1",
            &early,
            &format!("SET large {large} PXAT 9000000000000"),
        ],
    );
    let model = client.served("MODEL.AGGREGATE net 0");
    let deadline = now_ms() + 4000;
    run(&cluster, &[&format!("SET session 1 PXAT {deadline}")]);
    back_up(&cluster);
    let was_alive = now_ms() < deadline;

    run(
        &cluster,
        &[
            "FT.DROPINDEX docs DD",
            "FT.CREATE docs PREFIX 1 doc: SCHEMA owner TAG",
            "FT.CREATE later PREFIX 1 later: SCHEMA t TEXT",
            "DEL jobs net queue large moved:key",
            "SET session renewed",
            "SET junk 1",
            &late,
        ],
    );
    cluster.ctl_ok("groups resize --name default --partitions 3");
    cluster.ctl_ok("groups create --name moved --protocol raft --prefix moved:");
    cluster.kill(3);
    await_true(|| deadline < now_ms(), || "the session expires".into());
    let (mut blocked, mut watching) = (cluster.client(2), cluster.client(2));
    blocked.raw(b"BLPOP queue 0\r\n").unwrap();
    assert_eq!(watching.served("WATCH junk"), Reply::ok());

    let report = restore(&cluster, "default");
    assert!(report["expired_keys"] == 1 || !was_alive, "{report}");
    assert!(
        report["indexes"] == 1 && report["notes"].to_string().contains("belongs to the class moved"),
        "{report}"
    );
    assert_eq!(blocked.reply().unwrap(), Reply::bulks(&["queue", "job"]));
    ["MULTI", "SET junk 2"].into_iter().for_each(|command| _ = watching.call(command));
    assert_eq!(watching.call("EXEC"), Reply::Array(Vec::new()));
    assert_eq!(client.served("EXISTS junk session"), Reply::Integer(0));
    assert_eq!(client.served("EXISTS moved:key"), Reply::Integer(0));
    assert_eq!(client.served("FT._LIST").texts(), ["docs"]);
    assert_eq!(client.served("FT.SEARCH docs @user:{u1} LIMIT 0 0"), Reply::Array(vec![Reply::Integer(2)]));
    assert_eq!(client.served("XACK jobs workers 1-1"), Reply::Integer(1));
    assert_eq!(client.served("MODEL.AGGREGATE net 0"), model);
    // Retries both `ONCE` commands. `early` is in the backup, and so returns its recorded reply. The
    // restore has undone `late`, which therefore runs again.
    assert_eq!([early, late].map(|retry| client.served(retry)), [1, 2].map(Reply::Integer));
    assert_eq!(client.served("GET count"), Reply::bulk("2"));

    cluster.start_node(3);
    cluster.await_all();
    assert!(cluster.served(3, "GET large") == Reply::bulk(&large));
    assert_eq!(cluster.served(3, "PEXPIRETIME large"), Reply::Integer(9_000_000_000_000));
}

#[test]
fn rights_room_and_the_backup_are_checked_before_anything_changes() {
    let flags = ["--group", "chat:raft:chat:", "--group", "lists:raft:lists:"];
    let cluster = Cluster::init_flags("restore-refusals", 1, &flags).serving();
    run(&cluster, &[&format!("SET chat:large {}", "v".repeat(2 << 20)), "RPUSH lists:a 1"]);
    back_up(&cluster);
    run(&cluster, &["DEL chat:large", "SET chat:new 1"]);

    std::fs::write(cluster.dir.join("wrong.token"), "w".repeat(64)).unwrap();
    refused(&cluster, "chat --token-file wrong.token", "token");
    refused(&cluster, "chat --user nobody --password wrong", "WRONGPASS");
    let other = Cluster::init("restore-other", 1).serving();
    refused(&cluster, &format!("chat --to redis://{}", other.clients[0]), "leave out --to");
    cluster.ctl_ok("groups set-quota --name chat --maxmemory 1MiB");
    refused(&cluster, "chat", "the quota is 1 MiB");
    cluster.ctl_ok("groups set-quota --name chat --maxmemory 4MiB");
    cluster.ctl_ok("groups drop --name lists");
    refused(&cluster, "lists", "the cluster has no class lists");
    cluster.ctl_ok("groups create --name lists --protocol eventual --prefix lists:");
    refused(&cluster, "lists", "the list \"lists:a\", which an eventual class cannot hold");

    let (path, whole) = (cluster.dir.join("backup"), std::fs::read(cluster.dir.join("backup")).unwrap());
    std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    refused(&cluster, "chat", "it is truncated");
    assert_eq!(cluster.served(1, "KEYS chat:*").texts(), ["chat:new"]);
    std::fs::write(&path, whole).unwrap();
    assert_eq!(restore(&cluster, &format!("chat --to redis://{}", cluster.clients[0]))["keys"], 1);
    assert_eq!(cluster.served(1, "KEYS chat:*").texts(), ["chat:large"]);
}

#[test]
fn classes_of_every_kind_are_replaced_under_zero_trust() {
    let mut cluster =
        Cluster::init_flags("restore-kinds", 4, &["--clients", "1", "--regions", "4"]).serving();
    let kinds = ["multi-paxos", "pbft", "honeybadger", "hierarchical", "eventual"];
    for kind in kinds {
        let layout = if kind == "multi-paxos" { " --replicas 3" } else { "" };
        cluster.ctl_ok(format!(
            "groups create --name {kind} --protocol {kind} --prefix {kind}: --partitions 2{layout}"
        ));
        run(&cluster, &[&format!("SET {kind}:a 1 EX 9000"), &format!("HSET {kind}:b f 1")]);
    }
    let members = String::from_iter((0..6000).map(|number| format!(" {number:040}")));
    run(
        &cluster,
        &[&format!("SADD eventual:set{members}"), &format!("SET eventual:long {}", "v".repeat(1 << 20))],
    );
    back_up(&cluster);
    for kind in kinds {
        run(&cluster, &[&format!("SET {kind}:a 2"), &format!("DEL {kind}:b"), &format!("SET {kind}:c 2")]);
    }
    cluster.ctl_ok("trust enable");
    refused(&cluster, "pbft --token-file admin.token", "403");
    refused(&cluster, "pbft --operator-key node-1.key", "operator key");
    cluster.kill(4);
    kinds.into_iter().for_each(|kind| _ = restore(&cluster, kind));

    cluster.start_node(4);
    cluster.await_all();
    let mut client = cluster.client(4);
    for kind in kinds {
        client.ask_until(format!("GET {kind}:a"), |reply| *reply == Reply::bulk("1"));
        assert!(matches!(client.served(format!("TTL {kind}:a")), Reply::Integer(1..)), "{kind}");
        assert_eq!(client.served(format!("HGET {kind}:b f")), Reply::bulk("1"), "{kind}");
        assert_eq!(client.served(format!("EXISTS {kind}:c")), Reply::Integer(0), "{kind}");
    }
    assert_eq!(client.served("SCARD eventual:set"), Reply::Integer(6000));
    assert_eq!(client.served("STRLEN eventual:long"), Reply::Integer(1 << 20));
    assert_eq!(client.served("INCR eventual:a"), Reply::Integer(2));
}

/// Restores two classes while a continuous backup runs. That backup must then be able to restore the moments
/// both before and after the classes switched to the restored data. The rows at the end have the class, the
/// time, the restore options, a key and its expected value.
#[test]
fn a_continuous_backup_has_the_moments_before_and_after_a_switch() {
    let cluster = Cluster::init_flags("restore-continuous", 3, &["--group", "e:eventual:e:"]).serving();
    run(&cluster, &["SET k first", "SET e:k first", "FT.CREATE first PREFIX 1 doc: SCHEMA t TEXT"]);
    back_up(&cluster);
    cluster.ctl_ok(format!("backup start --to {}", cluster.dir.join("continuous").display()));
    let status = || cluster.ctl("backup status").1;
    // Waits for the backup's first checkpoints, before which it can restore nothing.
    await_true(|| status()["restorable_ms"].is_u64(), || status().to_string());
    run(&cluster, &["SET k second", "SET e:k second"]);
    let moment = || {
        let pause = || std::thread::sleep(Duration::from_millis(20));
        (pause(), now_ms() as u64, pause()).1
    };
    let before = moment();
    ["default", "e"].into_iter().for_each(|class| _ = restore(&cluster, class));
    let after = moment();
    run(&cluster, &["SET k third", "SET e:k third"]);
    await_true(|| Some(after) < status()["restorable_ms"].as_u64(), || status().to_string());
    assert_eq!(status()["gaps"], serde_json::json!([]));

    for (class, time, how, key, value) in [
        ("default", after, "--prefix after:", "after:k", "first"),
        ("e", after, "--prefix eventual:", "eventual:k", "first"),
        ("default", before, "--replace --yes", "k", "second"),
    ] {
        let source = format!("--from continuous --until {} --class {class}", show_time(time));
        quorate_in(&cluster.dir, format!("restore-class --config node-1.toml {source} {how} -o json")).json();
        assert_eq!(cluster.served(2, ["GET", key]), Reply::bulk(value), "{source}");
    }
}
