//! Tests membership changes of Raft clusters: an operator adds, promotes, removes, replaces and drains nodes
//! while clients write.
//!
//! `cluster.join(n)` only writes the configuration of a new node, and `cluster.start_new(n)` also starts it.
//! In `ctl` lines, `@n` stands for that file.

use crate::cluster::harness::{Cluster, Reply, Run, await_true};
use crate::cluster::load::Load;
use serde_json::{Value, json};

/// The number of writes after a change that shows that the cluster still works.
const ENOUGH: usize = 50;

/// Runs `ctl` with these words, which may name the file `node-N.toml` as `@N`.
fn run(cluster: &Cluster, line: &str) -> (Option<i32>, Value, String) {
    let file = |id: &str| cluster.config_path(id.parse().expect("an id")).display().to_string();
    let args: Vec<String> =
        line.split(' ').map(|word| word.strip_prefix('@').map_or(word.into(), file)).collect();
    cluster.ctl(args.iter().map(String::as_str).collect::<Vec<_>>().as_slice())
}

/// Like `run`, but asserts success and returns the JSON output.
#[track_caller]
fn done(cluster: &Cluster, line: &str) -> Value {
    let (code, answer, why) = run(cluster, line);
    assert_eq!(code, Some(0), "{line}: {why}");
    answer
}

#[track_caller]
fn refused(cluster: &Cluster, line: &str, expected: &str) {
    let (code, _, why) = run(cluster, line);
    assert!(code != Some(0) && why.contains(expected), "{line}: exit code {code:?}: {why}");
}

/// Waits until every running node lists these members, as in "1 voter, 2 learner".
fn await_roles(cluster: &Cluster, expected: &str) {
    let roles = |node| {
        let answer = cluster.poll(node, "/members");
        let members = answer["members"].as_array().into_iter().flatten();
        let roles: Vec<String> =
            members.map(|m| format!("{} {}", m["id"], m["role"].as_str().unwrap_or("?"))).collect();
        roles.join(", ") + if answer["joint"] == true { " (joint)" } else { "" }
    };
    for node in cluster.running() {
        await_true(
            || roles(node) == expected,
            || format!("node {node} lists {expected}, not {}", roles(node)),
        );
    }
}

fn await_removed(cluster: &mut Cluster, node: usize) {
    let code = cluster.await_exit(node);
    let log = cluster.stderr(node);
    assert!(code == Some(0) && log.contains("this node was removed from the cluster"), "{code:?}: {log}");
}

/// Starts a client load on the nodes 1 to `count`, including those that do not exist yet.
fn load_of(cluster: &Cluster, count: usize) -> Load {
    let base = usize::from(cluster.base_port());
    Load::at((1..=count).map(|node| (node, format!("127.0.0.1:{}", base + node))).collect())
}

#[test]
fn full_tier_all_five_nodes_are_replaced_one_after_another_under_load() {
    let mut cluster = Cluster::init("replace-all", 5)
        .with("raft", "snapshot_threshold", 200)
        .with("raft", "snapshot_keep", 10)
        .serving();
    let load = load_of(&cluster, 10);
    load.await_more(10 * ENOUGH);
    for new in 6..=10 {
        let leader = cluster.await_leader();
        let oldest = cluster.running()[0];
        // The first node to be replaced is the leader, and the second has lost its disk.
        let old = if new == 6 { leader } else { oldest };
        if new == 7 {
            cluster.kill(old);
            std::fs::remove_dir_all(cluster.data_dir(old)).expect("it is ours");
        }
        let fault = load.fault(&format!("node {new} replaces node {old}"));
        cluster.start_new(new);
        done(&cluster, &format!("members replace --id {old} --member @{new}"));
        if new != 7 {
            await_removed(&mut cluster, old);
        }
        fault.recovered(ENOUGH);
    }
    let roles = "6 voter, 7 voter, 8 voter, 9 voter, 10 voter";
    await_roles(&cluster, roles);

    load.survive_restart(&mut cluster, "kill -9 of all members; started again", ENOUGH);
    await_roles(&cluster, roles);
    assert_eq!(done(&cluster, "status")["nodes"].as_array().map(Vec::len), Some(5));
    load.finish(&cluster);
    assert_eq!(cluster.spawn_node(5).wait().expect("it ends").code(), Some(6));
    assert!(cluster.stderr(5).contains("node 5 was removed from the cluster in epoch"));
}

#[test]
fn a_cluster_with_a_witness_gets_its_first_byzantine_tolerant_class() {
    let mut cluster = Cluster::init_flags("witness-pbft", 4, &[]).serving();
    cluster.start_new(5);
    done(&cluster, "members add --role witness --member @5");
    done(&cluster, "groups create --name rules --protocol pbft --prefix rules:");
    assert_eq!(cluster.served(1, "SET rules:k v"), Reply::ok());
    done(&cluster, "members remove --id 5");
    assert_eq!(cluster.served(2, "GET rules:k"), Reply::bulk("v"));
}

#[test]
fn two_data_nodes_and_a_witness_lose_no_acknowledged_write() {
    let mut cluster = Cluster::start("witness", 2);
    cluster.start_new(3);
    assert_eq!(done(&cluster, "members add --role witness --member @3")["witnesses"], json!([3]));
    await_roles(&cluster, "1 voter, 2 voter, 3 witness");
    assert!(matches!(cluster.served(3, ["GET", "k"]), Reply::Error(text) if text.contains("is a witness")));
    let Reply::Bulk(Some(listed)) = cluster.served(1, ["CLUSTER", "NODES"]) else { panic!("no list") };
    assert_eq!(String::from_utf8_lossy(&listed).lines().count(), 2);
    cluster.await_status(3, "/readyz?exclude=role", 200);
    assert_eq!(cluster.http_get(3, "/readyz").map(|(status, _)| status), Some(503));
    refused(&cluster, "leader transfer --to 3", "node 3 is a witness");

    let load = Load::through(&cluster, vec![1, 2]);
    for (first, second) in [(1, 2), (2, 1)] {
        load.await_more(ENOUGH);
        cluster.kill(first);
        let key = format!("without-{first}");
        assert_eq!(cluster.served(second, ["SET", &key, "v"]), Reply::ok());
        load.await_more(ENOUGH);
        // After these kills, the witness is the only running node with the latest writes, and it must read
        // them from its disk.
        [second, 3].iter().for_each(|node| cluster.kill(*node));
        [3, first].iter().for_each(|node| cluster.start_node(*node));
        assert_eq!(cluster.served(first, ["GET", &key]), Reply::bulk("v"));
        load.await_more(ENOUGH);
        cluster.start_node(second);
        assert_eq!(cluster.served(second, ["GET", &key]), Reply::bulk("v"));
    }
    load.finish(&cluster);
    let status = cluster.poll(3, "/statusz");
    assert_eq!((&status["role"], &status["applied"]), (&json!("witness"), &json!(0)));
}

#[test]
fn a_node_that_missed_the_changes_catches_up_and_unsafe_changes_are_refused() {
    let mut cluster = Cluster::start("learners", 3);
    assert_eq!(cluster.served(1, ["SET", "k", "v"]), Reply::ok());
    cluster.kill(3);
    cluster.await_leader();
    let numbers = "1 of 2 voters would be reachable, and 2 are needed";
    refused(&cluster, "members remove --id 2", numbers);
    refused(&cluster, "members remove --id 2 --force", "leave out --force");
    refused(&cluster, "members promote --id 9", "node 9 is not a member");

    // Node 4 is added before it runs, so it begins as a learner. The leader promotes it once it has caught
    // up.
    cluster.join(4);
    assert_eq!(done(&cluster, "members add --member @4")["learners"], json!([4]));
    cluster.start_node(4);
    await_roles(&cluster, "1 voter, 2 voter, 3 voter, 4 voter");
    cluster.start_new(5);
    done(&cluster, "members add --role learner --member @5");
    assert_eq!(cluster.served(5, ["GET", "k"]), Reply::bulk("v"));
    await_roles(&cluster, "1 voter, 2 voter, 3 voter, 4 voter, 5 learner");
    assert_eq!(done(&cluster, "members promote --id 5")["learners"], json!([]));

    // Makes node 5 the leader. Node 3 has been down since before node 5 joined, and so does not know it.
    let leads = || run(&cluster, "leader transfer --to 5").2.contains("409: node 5 leads already");
    await_true(leads, || "node 5 leads".into());
    cluster.start_node(3);
    assert_eq!(cluster.served(3, ["GET", "k"]), Reply::bulk("v"));
    assert_eq!(done(&cluster, "members remove --id 5")["members"], json!([1, 2, 3, 4]));
    await_removed(&mut cluster, 5);
    done(&cluster, "members remove --id 5");

    interrupted_replacements_are_cancelled_or_resumed(&mut cluster);
}

fn interrupted_replacements_are_cancelled_or_resumed(cluster: &mut Cluster) {
    let unfinished = |cluster: &Cluster| run(cluster, "status").1["unfinished"].clone();
    cluster.join(6);
    let plan = done(cluster, "members replace --id 4 --member @6 --dry-run");
    assert!(plan["steps"].to_string().contains("giving node 6 the vote of node 4"), "{plan}");
    assert_eq!((&plan["classes"][0]["after"]["voters"], unfinished(cluster)), (&json!(4), json!([])));
    refused(cluster, "members replace --id 4 --member @6 --wait 1", "repeat the command to continue");
    assert_eq!(unfinished(cluster), json!(["replacing node 4 with node 6"]));
    assert_eq!(done(cluster, "members cancel")["members"], json!([1, 2, 3, 4]));

    cluster.join(7);
    refused(cluster, "members replace --id 4 --member @7 --wait 1", "repeat the command to continue");
    cluster.start_node(7);
    assert_eq!(done(cluster, "members resume")["members"], json!([1, 2, 3, 7]));
    assert_eq!(unfinished(cluster), json!([]));
    await_removed(cluster, 4);
}

/// The cluster is configured as by release 0.1.0: at feature level 1, without an operator key and without
/// signing keys.
#[test]
fn a_cluster_without_an_operator_key_changes_its_members_once_its_level_has_risen() {
    let mut cluster = Cluster::init("members-level", 3);
    std::fs::remove_file(cluster.dir.join("operator.key")).expect("init wrote it");
    for node in 1..=3 {
        let text = std::fs::read_to_string(cluster.config_path(node)).expect("init wrote it");
        let is_new = |line: &&str| {
            ["operator", "signing_key", "initial_level"].iter().any(|key| line.starts_with(key))
        };
        let old: Vec<&str> = text.lines().filter(|line| !is_new(line)).collect();
        std::fs::write(cluster.config_path(node), old.join("\n")).expect("the file is ours");
    }
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.await_election();
    cluster.start_new(4);
    refused(&cluster, "members replace --id 3 --member @4 --wait 1", "the data is at feature level 1");
    done(&cluster, "feature-level --excuse 3");
    done(&cluster, "members replace --id 3 --member @4");
    cluster.kill(1);
    assert_eq!(cluster.served(4, ["SETEX", "new", "100", "v"]), Reply::ok());
}

#[test]
fn beside_a_pbft_group_the_members_change_only_with_the_operators_signature() {
    let mut cluster = Cluster::start("members-signed", 3);
    let (key, aside) = (cluster.dir.join("operator.key"), cluster.dir.join("operator.aside"));
    std::fs::rename(&key, &aside).expect("init wrote it");
    cluster.start_new(4);
    done(&cluster, "members add --member @4");
    await_roles(&cluster, "1 voter, 2 voter, 3 voter, 4 voter");
    let signed = format!("--operator-key {}", aside.display());
    done(&cluster, &format!("groups create --name rules --protocol pbft --prefix rules: {signed}"));
    assert_eq!(cluster.served(1, ["SET", "rules:k", "v"]), Reply::ok());

    cluster.start_new(5);
    assert_eq!(cluster.poll(5, "/members")["needs_signature"], true, "it starts from the signed catalog");
    refused(&cluster, "members replace --id 4 --member @5", "cannot read the operator key");
    refuses_an_unsigned_request(&cluster);
    done(&cluster, &format!("members replace --id 4 --member @5 {signed}"));
    await_removed(&mut cluster, 4);
    cluster.kill(3);
    assert_eq!(cluster.served(5, ["GET", "rules:k"]), Reply::bulk("v"));
}

/// Checks that the leader itself, and not only `ctl`, refuses a change that has the admin token but no
/// operator signature.
fn refuses_an_unsigned_request(cluster: &Cluster) {
    use quorate_core::wire::members::{ReconfigRequest, Signed};
    let leader = cluster.await_leader();
    let answer = cluster.poll(leader, "/members");
    let now = super::membership(&answer);
    let id =
        quorate_core::crypto::ClusterId::parse(answer["cluster"].as_str().expect("digits")).expect("an id");
    let request = Signed::unsigned(&ReconfigRequest::immediate(id, now.change_to(now.clone())), 1).bytes();
    let client = cluster.operator(leader, std::time::Duration::from_secs(20));
    let why = client.post_body("/members", &request).expect_err("it is refused").to_string();
    assert!(why.contains("needs the signature"), "{why}");
}

#[test]
fn a_drain_leaves_only_the_groups_without_another_voter() {
    let cluster = Cluster::init_flags("drain-alone", 3, &[]).serving();
    done(&cluster, "groups create --name own --protocol raft --prefix own: --partitions 2 --nodes 1");
    assert_eq!(cluster.served(1, "SET own:{a} v"), Reply::ok());
    assert_eq!(cluster.served(1, "SET own:{b} v"), Reply::ok());
    let said = cluster.ctl_command("drain --id 1").succeed();
    assert!(said.contains("leads only the 2 groups"), "{said}");
}

/// A drained node declines leadership. With nodes 1 and 2 drained, node 3 has nobody to hand over to. Once
/// node 1 is no longer drained, a second attempt must ask it again.
#[test]
fn a_repeated_drain_asks_the_members_that_declined_before() {
    let cluster = Cluster::init_flags("drain-again", 3, &["--group", "notes:multi-paxos:notes:"]).serving();
    assert_eq!(cluster.served(1, "SET notes:a v"), Reply::ok());
    done(&cluster, "drain --id 1");
    done(&cluster, "drain --id 2");
    refused(&cluster, "drain --id 3 --wait 2", "node 3 still leads");
    done(&cluster, "drain --id 1 --undo");
    assert_eq!(done(&cluster, "drain --id 3")["drained"], true);
}

#[test]
fn a_drained_node_leads_no_group_on_any_shard_until_that_is_undone() {
    let flags = ["--partitions", "8", "--shards", "2", "--group", "rules:pbft:rules:"];
    let cluster = Cluster::init_flags("drain", 4, &flags).serving();
    let led = |node| cluster.poll(node, "/statusz")["groups"]["led"].as_u64().unwrap_or_default();
    await_true(|| 2 <= led(1), || "node 1 leads its share".into());
    let load = Load::with_prefixes(&cluster, &["", "rules:"]);
    load.await_more(ENOUGH);
    assert_eq!(done(&cluster, "drain --id 1")["drained"], true);
    load.await_more(4 * ENOUGH);
    let leaders = || done(&cluster, "groups list")["groups"].as_array().cloned().unwrap_or_default();
    let raft_leaders = || {
        leaders().into_iter().filter(|group| group["protocol"] == "raft").map(|group| group["leader"].clone())
    };
    await_true(
        || raft_leaders().all(|leader| leader.is_u64() && leader != 1),
        || format!("others lead: {:?}", leaders()),
    );
    refused(&cluster, "drain --id 9", "node 9 does not answer");
    done(&cluster, "drain --undo");
    load.finish(&cluster);
    await_true(|| 1 <= led(1), || "node 1 leads again".into());
}

#[test]
fn full_tier_five_crash_tolerant_nodes_shrink_to_two() {
    for protocol in ["raft", "multi-paxos", "paxos"] {
        let mut cluster = Cluster::init_flags("shrink", 5, &["--protocol", protocol]).serving();
        assert_eq!(cluster.served(5, ["SET", "k", protocol]), Reply::ok());
        for node in [5, 4, 3] {
            done(&cluster, &format!("members remove --id {node}"));
            await_removed(&mut cluster, node);
        }
        cluster.restart_all();
        await_roles(&cluster, "1 voter, 2 voter");
        assert_eq!(cluster.served(2, ["GET", "k"]), Reply::bulk(protocol));
    }
}
