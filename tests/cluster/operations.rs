//! Runs every administrative operation on every kind of class, in one cluster with regions, partitions, two
//! shards, TLS and a user.
//!
//! The operations run in the order of `OPERATIONS`, each on the state that the earlier ones have left. After
//! each, every class must have the running nodes as its members, show all earlier writes on each of them and
//! to a native client, and accept a new write.

use super::harness::{ClientProcess, Cluster, Reply, Run, await_some, await_true, quorate_in};
use super::members::lifecycle::move_ports;
use Operation::{OnCluster, OnEachClass};
use quorate_consensus::ProtocolKind;
use quorate_runtime::io::scratch::Scratch;
use serde_json::{Value, json};

/// Each class is named after its first protocol.
const CLASSES: [&str; 7] = ProtocolKind::NAMES;
/// A hash tag in each of the two partitions of a class.
const TAGS: [&str; 2] = ["{a}", "{b}"];

/// An operation that runs once on the whole cluster, or once for each class.
enum Operation {
    OnCluster(fn(&mut Cluster)),
    /// `run` returns the message of a refusal as its error. It must be refused for exactly the classes in
    /// `refused`, with a message that contains `why`.
    OnEachClass {
        run: fn(&Cluster, &str) -> Result<(), String>,
        refused: &'static [&'static str],
        why: &'static str,
    },
}

const OPERATIONS: [(&str, Operation); 14] = [
    ("add", OnCluster(add)),
    ("remove", OnCluster(remove)),
    ("replace-live", OnCluster(replace_live)),
    ("replace-dead", OnCluster(replace_dead)),
    ("healing", OnCluster(heal)),
    ("drain", OnCluster(drain)),
    (
        "leader-transfer",
        OnEachClass {
            run: transfer,
            refused: &["paxos", "honeybadger", "hierarchical", "eventual"],
            why: "no leader",
        },
    ),
    ("operator-key", OnCluster(rotate_operator_key)),
    ("key-rotation", OnCluster(rotate_keys)),
    ("address", OnCluster(readdress)),
    ("quota", OnEachClass { run: set_quota, refused: &[], why: "" }),
    ("switch", OnEachClass { run: switch, refused: &["eventual"], why: "cannot switch" }),
    ("backup-and-restore", OnCluster(restore)),
    ("force-new-cluster", OnCluster(force)),
];

#[test]
fn every_operation_works_on_every_kind_of_class_or_is_refused() {
    let mut cluster = start();
    write(&cluster, "start");
    ctl(&cluster, "members add-client --id 64 --key-file client-64.key");
    ctl(&cluster, "members charter --to members.charter");
    let charter = cluster.dir.join("members.charter");
    let mut native = cluster.start_client_with(64, &["--charter", charter.to_str().expect("a path")]);
    for ((name, operation), writes) in OPERATIONS.iter().zip(1..) {
        println!("{name}");
        match operation {
            OnCluster(run) => run(&mut cluster),
            OnEachClass { run, refused, why } => {
                for class in CLASSES {
                    let version = || cluster.ctl_ok("groups list")["version"].clone();
                    let before = refused.contains(&class).then(version);
                    match (run(&cluster, class), before) {
                        (Ok(()), None) => {}
                        (Err(said), Some(before)) if said.contains(why) => assert_eq!(version(), before),
                        (outcome, _) => panic!("{name} of {class}: {outcome:?}"),
                    }
                }
            }
        }
        await_members(&cluster);
        // A restored or forced cluster has new keys and no charter file, so the native client must be
        // restarted.
        if !charter.exists() {
            drop(native);
            native = cluster.start_client(64);
        }
        check(&cluster, &native, writes);
        write(&cluster, name);
    }
}

fn start() -> Cluster {
    let groups = CLASSES.map(|class| format!("--group={class}:{class}:{class}:"));
    let mut flags = vec!["--regions", "4", "--shards", "2", "--tls"];
    flags.extend(groups.iter().map(String::as_str));
    let cluster = Cluster::init_flags("operations", 4, &flags);
    for node in 1..=4 {
        cluster.edit(node, "cluster", |section| {
            // Drops the regions' own classes. Each region has one node, so its class would not survive that
            // node's removal.
            let groups = section["groups"].as_array_mut().expect("tables");
            groups.retain(|group| CLASSES.contains(&group["name"].as_str().expect("a name")));
            for group in groups {
                group.as_table_mut().expect("a table").insert("partitions".into(), 2.into());
            }
        });
    }
    for (key, value) in [("mode", "advise"), ("replace_after", "2s"), ("cooldown", "500ms")] {
        cluster.set_all("healing", key, value);
    }
    cluster.with_long_timeouts().without_rebalancing().serving().with_user("~*")
}

fn newest(cluster: &Cluster) -> usize {
    *cluster.running().last().expect("a node runs")
}

fn keys() -> impl Iterator<Item = String> {
    CLASSES.into_iter().flat_map(|class| TAGS.map(|tag| format!("{class}:{tag}")))
}

/// Adds a field to a hash in every group, through the newest node.
fn write(cluster: &Cluster, field: &str) {
    let mut client = cluster.client(newest(cluster));
    for key in keys() {
        let reply = client.served(["HSET", &key, field, "v"]);
        assert!(matches!(reply, Reply::Integer(_)), "{key}: {reply:?}");
    }
}

/// Checks that every hash has `fields` fields, one for each `write` so far, on every node and through the
/// native client.
fn check(cluster: &Cluster, native: &ClientProcess, fields: i64) {
    let (mut native, expected) = (native.client(), Reply::Integer(fields));
    assert_eq!(native.served("AUTH app secret"), Reply::ok());
    for (node, mut client) in
        cluster.running().into_iter().map(|node| (node, cluster.client(node))).chain([(64, native)])
    {
        for key in keys() {
            let is_final = |reply: &Reply| {
                if key.starts_with("eventual") { *reply == expected } else { reply.is_served() }
            };
            assert_eq!(client.ask_until(["HLEN", &key], is_final), expected, "{key} at node {node}");
        }
    }
}

fn groups(cluster: &Cluster) -> Vec<Value> {
    cluster.ctl_ok("groups list")["groups"].as_array().expect("a list").clone()
}

fn first_group(cluster: &Cluster, class: &str) -> Value {
    groups(cluster).into_iter().find(|group| group["name"] == class).expect("the class exists")
}

fn await_members(cluster: &Cluster) {
    let is_settled =
        |group: &Value| group["members"] == json!(cluster.running()) && group["moving_to"].is_null();
    let what = || format!("all groups have the members {:?}: {}", cluster.running(), json!(groups(cluster)));
    await_true(|| groups(cluster).iter().all(is_settled), what);
}

fn try_ctl(cluster: &Cluster, args: &str) -> Result<(), String> {
    let (code, said) = cluster.ctl_command(args).printed();
    if code == Some(0) { Ok(()) } else { Err(said) }
}

#[track_caller]
fn ctl(cluster: &Cluster, args: &str) {
    cluster.ctl_command(args).succeed();
}

fn start_new(cluster: &mut Cluster, node: usize, region: &str) {
    cluster.join_with(node, &["--region", region]);
    cluster.start_node(node);
}

fn add(cluster: &mut Cluster) {
    start_new(cluster, 5, "r5");
    ctl(cluster, "members add --member node-5.toml");
    CLASSES.into_iter().for_each(|class| ctl(cluster, &format!("members add --group {class} --id 5")));
}

fn remove(cluster: &mut Cluster) {
    ctl(cluster, "members remove --id 4");
    assert_eq!(cluster.await_exit(4), Some(0));
}

/// Replaces the running node 5, through which the last writes were sent.
fn replace_live(cluster: &mut Cluster) {
    start_new(cluster, 6, "r5");
    ctl(cluster, "members replace --id 5 --member node-6.toml");
    assert_eq!(cluster.await_exit(5), Some(0));
}

fn replace_dead(cluster: &mut Cluster) {
    cluster.kill(2);
    start_new(cluster, 7, "r2");
    ctl(cluster, "members replace --id 2 --member node-7.toml");
}

/// Registers node 8 as a spare, kills node 3, and waits until healing has replaced it. The files in
/// `presigned` are the nodes' shares of the operator's advance approval of that replacement.
fn heal(cluster: &mut Cluster) {
    cluster.join_with(8, &["--region", "r3"]);
    cluster.flags[7] = vec!["--standby".into()];
    cluster.start_node(8);
    ctl(cluster, "members add --role spare --member node-8.toml");
    let first_stage = |node: u8| cluster.dir.join(format!("node-{node}/presigned/8-3.json"));
    let approval = std::fs::read(first_stage(1)).expect("node 1 has a share");
    ctl(cluster, "members resume");
    assert!(
        std::fs::read(first_stage(1)).is_ok_and(|now| now == approval),
        "a current approval is not renewed"
    );
    // An interrupted renewal of the spare's approval leaves these files, and the next command completes it.
    for file in [1, 6, 7].map(first_stage) {
        std::fs::rename(&file, file.with_extension("void")).expect("each has a share");
    }
    ctl(cluster, "members resume");
    ctl(cluster, "healing mode act");
    cluster.kill(3);
    let trail = || cluster.ctl("audit list").1.to_string();
    await_true(|| trail().contains("node 8 has replaced node 3"), trail);
    ctl(cluster, "healing mode advise");
}

fn drain(cluster: &mut Cluster) {
    let node = leader(cluster, "raft");
    ctl(cluster, &format!("drain --id {node}"));
    await_true(
        || groups(cluster).iter().all(|group| group["leader"] != node),
        || format!("node {node} leads nothing"),
    );
    ctl(cluster, &format!("drain --id {node} --undo"));
}

fn leader(cluster: &Cluster, class: &str) -> u64 {
    await_some(|| first_group(cluster, class)["leader"].as_u64(), || format!("{class} has a leader"))
}

/// The preferred leader may take the group back at once, so the term shows the transfer.
fn transfer(cluster: &Cluster, class: &str) -> Result<(), String> {
    let term = || first_group(cluster, class)["term"].as_u64();
    let before = term();
    try_ctl(cluster, &format!("leader transfer --group {class}/0"))?;
    await_true(|| before < term(), || format!("{class} gets another leader"));
    Ok(())
}

/// The later operations show that every class accepts the new key.
fn rotate_operator_key(cluster: &mut Cluster) {
    ctl(cluster, "keys rotate-operator --to new.key");
    let refusal = try_ctl(cluster, "keys rotate --id 1").expect_err("the old key is revoked");
    assert!(refusal.contains("operator"), "{refusal}");
    std::fs::rename(cluster.dir.join("new.key"), cluster.dir.join("operator.key")).expect("both exist");
}

fn rotate_keys(cluster: &mut Cluster) {
    let key = || cluster.ctl_ok("members")["members"][0]["signing_key"].clone();
    let before = key();
    ctl(cluster, "keys rotate --id 1");
    assert_ne!(key(), before);
}

/// Moves the newest node to other ports.
fn readdress(cluster: &mut Cluster) {
    let node = newest(cluster);
    cluster.kill(node);
    let file = move_ports(cluster, node);
    cluster.start_node(node);
    ctl(cluster, &format!("members readdress --member {file}"));
}

fn set_quota(cluster: &Cluster, class: &str) -> Result<(), String> {
    let (mut client, large) =
        (cluster.client(1), [1, 2, 3, 4].map(|number| format!("{class}:{{a}}{number}")));
    for key in &large {
        assert_eq!(client.served(["SET", key, &"v".repeat(550 << 10)]), Reply::ok());
    }
    try_ctl(cluster, &format!("groups set-quota --name {class} --maxmemory 2MiB"))?;
    client.ask_until(format!("SET {class}:{{a}}more v"), |reply| reply.is_error("OOM"));
    assert!(matches!(client.served(format!("DEL {}", large.join(" "))), Reply::Integer(_)));
    client.ask_until(format!("SET {class}:{{a}}more v"), Reply::is_ok);
    Ok(())
}

/// Switches a class to the next protocol in `circle`, so the cluster still runs all seven afterwards.
fn switch(cluster: &Cluster, class: &str) -> Result<(), String> {
    let circle = ["raft", "pbft", "honeybadger", "multi-paxos", "hierarchical", "paxos"];
    let to = circle.into_iter().skip_while(|protocol| *protocol != class).nth(1).unwrap_or(circle[0]);
    try_ctl(cluster, &format!("groups set-protocol --name {class} --to {to}"))?;
    let group = first_group(cluster, class);
    assert_eq!(group["protocol"], to);
    let status = || cluster.ctl(format!("status --group {}", group["id"])).1;
    await_true(
        || Some(0) < status()["nodes"][0]["status"]["snapshot"]["slot"].as_u64(),
        || format!("a snapshot in {}", status()),
    );
    Ok(())
}

/// Replaces the cluster by the one that `command` makes from the files of the first cluster. Those stay in
/// the subdirectory `old`. `cluster.retire` kills the nodes, moves their files away, and returns the flags
/// that put a new cluster in their place.
fn recreate(cluster: &mut Cluster, command: &str) {
    let definitions = |cluster: &Cluster| -> Vec<_> {
        groups(cluster)
            .iter()
            .map(|group| ["name", "protocol", "maxmemory"].map(|field| group[field].clone()))
            .collect()
    };
    let (scratch, before) = (Scratch::new("operations"), definitions(cluster));
    let (moved, old) = (scratch.path().join("moved"), cluster.dir.join("old"));
    let flags = cluster.retire(&moved);
    std::fs::create_dir(&cluster.dir).expect("it was moved away");
    let first = Some(moved.join("old")).filter(|earlier| earlier.exists());
    std::fs::rename(first.unwrap_or(moved), &old).expect("both are in the temporary directory");
    let layout = quorate_in(&old, format!("{command} {flags} -o json")).json();
    assert_eq!(layout["regions"].as_array().map(Vec::len), Some(4), "{layout}");
    cluster.nodes.truncate(4);
    cluster.set_all("healing", "mode", "advise");
    (1..=4).for_each(|node| cluster.start_node(node));
    cluster.await_all();
    assert_eq!(definitions(cluster), before);
}

fn restore(cluster: &mut Cluster) {
    let taken = cluster.ctl_command("backup --to backup -o json").json();
    assert_eq!((&taken["groups"], &taken["unreached"]), (&json!(15), &json!([])));
    // `force` later rebuilds a cluster from these nodes' files. That cluster lacks the write that follows the
    // restore, so this write keeps the count of fields right.
    write(cluster, "after-backup");
    recreate(cluster, "restore --from backup");
}

/// Runs `force-new-cluster` on the files of two of the original cluster's nodes.
fn force(cluster: &mut Cluster) {
    let log = quorate_in(&cluster.dir, "inspect log old/node-1 --group pbft").succeed();
    assert!(log.contains("(pbft, honeybadger)") && !log.contains("group 1677"), "{log}");
    recreate(cluster, "force-new-cluster --config node-1.toml node-7.toml --yes");
}
