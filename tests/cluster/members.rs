//! Tests changes of the members and keys of a PBFT cluster with `quorate ctl`, while clients write. Each
//! change begins a new epoch. A new node or native client needs the *charter*, a file with the chain of epoch
//! certificates, to learn the current members.
//!
//! `cluster.join(id)` only creates a new node's files, and returns the path of its configuration. `Load` runs
//! clients whose history `load.finish` checks for linearizability. `load.fault(name)` marks the start of a
//! disruption, and `recovered(n)` waits until `n` later writes are acknowledged.

pub mod lifecycle;
mod raft;

use super::harness::{ClientProcess, Cluster, Reply, Run, await_some, await_true, quorate};
use super::load::Load;
use quorate_core::base::GROUP_ONE;
use quorate_core::base::hex::from_hex;
use quorate_core::crypto::{ClusterId, SigningKey};
use quorate_core::wire::members::{Membership, ReconfigRequest, Signed};
use quorate_runtime::http::client::ClientError;
use serde_json::Value;
use std::time::Duration;

/// The number of writes after a change that shows that the group still works.
const ENOUGH: usize = 200;
const WAIT: Duration = Duration::from_secs(20);

/// Runs a reconfiguration that must succeed, and returns the new members. `ctl` waits only until enough nodes
/// have applied it; this function waits for all running nodes.
pub fn change(cluster: &Cluster, args: &[&str]) -> Vec<u64> {
    let output = cluster.ctl_ok(args);
    let now: Vec<u64> =
        output["members"].as_array().expect("members").iter().filter_map(Value::as_u64).collect();
    let running = cluster.running().into_iter().filter(|node| now.contains(&(*node as u64)));
    await_epoch(cluster, running, &output["epoch"]);
    now
}

fn await_epoch(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>, epoch: &Value) {
    for node in nodes {
        let found = || members(cluster, node)["epoch"].clone();
        await_true(|| found() == *epoch, || format!("node {node} is in epoch {epoch}: {}", found()));
    }
}

/// Runs a reconfiguration that must fail, and returns the reason.
fn refusal(cluster: &Cluster, args: &[&str]) -> String {
    let (code, output, why) = cluster.ctl(args);
    assert!(code != Some(0), "{args:?}: {output}");
    why
}

fn members(cluster: &Cluster, node: usize) -> Value {
    let (status, text) = cluster.http_get(node, "/members").expect("the node is up");
    assert_eq!(status, 200);
    serde_json::from_str(&text).expect("JSON")
}

/// Decodes an answer to `GET /members`.
pub fn membership(answer: &Value) -> Membership {
    let bytes = answer["membership"].as_str().and_then(from_hex).expect("digits");
    Membership::take(&mut &bytes[..]).expect("a membership")
}

/// The peers to which a node has links.
fn linked(cluster: &Cluster, node: usize) -> Vec<u64> {
    let statusz = cluster.json(node, "/statusz");
    let up = statusz["peers"].as_array().expect("peers").iter().filter(|peer| peer["up"] == true);
    up.filter_map(|peer| peer["node"].as_u64()).collect()
}

/// Checks that `quorate demo` refuses this directory. It starts the initial members, and those are no longer
/// the current ones.
fn assert_demo_refuses(mut cluster: Cluster, members: [usize; 4]) {
    members.iter().for_each(|node| assert_eq!(cluster.stop(*node), Some(0)));
    let (code, _, why) = quorate().args(["demo", "--dir"]).arg(&cluster.dir).run();
    let members = members.map(|node| node.to_string()).join(", ");
    assert!(code == Some(2) && why.contains(&format!("now consists of nodes {members},")), "{why}");
}

/// `members add` is interrupted and the new node's charter is lost. With another node down, the group needs
/// the new node for a quorum. Repeating the command must write the charter, although it reports that the node
/// is a member already.
#[test]
fn a_repeated_add_writes_the_charter_of_a_node_that_the_quorum_needs() {
    let mut cluster =
        Cluster::init_flags("add-again", 4, &["--protocol", "pbft", "--partitions", "2"]).serving();
    let fifth = cluster.join(5);
    let (add, charter) =
        (["members", "add", "--member", &fifth], cluster.config_path(5).with_extension("charter"));
    let mut first = cluster.ctl_command(add.as_slice()).spawn().expect("it starts");
    await_true(|| charter.exists(), || "`add` writes the charter".into());
    first.kill().and_then(|()| first.wait()).expect("it is ours");
    std::fs::remove_file(&charter).expect("`add` wrote it");
    await_epoch(&cluster, 1..=4, &1.into());
    cluster.kill(4);
    let why = refusal(&cluster, &add);
    assert!(why.contains("node 5 is a member already"), "{why}");
    cluster.start_node(5);
    assert_eq!(cluster.served(1, "SET a v"), Reply::ok());
}

#[test]
fn members_are_added_removed_and_replaced_and_a_key_is_rotated_under_load() {
    let mut cluster = Cluster::start_pbft("members", 4);
    let load = Load::through(&cluster, vec![1, 2]);
    load.await_more(ENOUGH);

    let fifth = cluster.join(5);
    let fault = load.fault("a fifth node is let in");
    assert_eq!(change(&cluster, &["members", "add", "--member", &fifth]), [1, 2, 3, 4, 5]);
    // An interrupted `add` may not have written the charter, so `members charter` must be able to write it
    // too.
    let charter = cluster.config_path(5).with_extension("charter");
    std::fs::remove_file(&charter).expect("`add` wrote it");
    cluster.ctl_ok(format!("members charter --to {}", charter.display()));
    cluster.start_node(5);
    cluster.await_all();
    fault.recovered(ENOUGH);
    await_true(
        || linked(&cluster, 5) == [1, 2, 3, 4],
        || format!("the fifth has links to {:?}", linked(&cluster, 5)),
    );

    let fault = load.fault("a node is removed");
    assert_eq!(change(&cluster, &["members", "remove", "--id", "4"]), [1, 2, 3, 5]);
    fault.recovered(ENOUGH);
    // The removed node still runs, but its peers refuse it.
    await_true(
        || [1, 2, 3, 5].iter().all(|node| !linked(&cluster, *node).contains(&4)),
        || "the removed node has no link".to_string(),
    );
    await_true(|| linked(&cluster, 4).is_empty(), || format!("{:?}", linked(&cluster, 4)));
    cluster.await_log(4, "this node was removed from the cluster");
    super::users::fails(&mut cluster.client(4), "SET k v", "this node was removed");
    assert_eq!(cluster.stop(4), Some(0));

    // Node 5 counts towards the quorum: with node 3 dead, the group of four needs all its other members.
    cluster.kill(3);
    let sixth = cluster.join(6);
    let fault = load.fault("a dead node is replaced");
    assert_eq!(change(&cluster, &["members", "replace", "--id", "3", "--member", &sixth]), [1, 2, 5, 6]);
    cluster.start_node(6);
    cluster.await_all();
    fault.recovered(ENOUGH);

    let key = || members(&cluster, 1)["members"][1]["key"].as_str().expect("digits").to_owned();
    let before = key();
    let fault = load.fault("the keys of a node are changed");
    assert_eq!(change(&cluster, &["keys", "rotate", "--id", "2"]), [1, 2, 5, 6]);
    fault.recovered(ENOUGH);
    assert_ne!(key(), before);
    let all = [1, 2, 5, 6]
        .map(|node| (node, [1, 2, 5, 6].into_iter().filter(|n| *n != node).collect::<Vec<u64>>()));
    for (node, others) in all {
        await_true(
            || linked(&cluster, node as usize) == others,
            || format!("node {node} has links to {:?}", linked(&cluster, node as usize)),
        );
    }

    // No configuration file lists the current members any more.
    load.survive_restart(&mut cluster, "kill -9 of all members; started again", ENOUGH);
    await_epoch(&cluster, [1, 2, 5, 6], &4.into());
    cluster.await_all();
    let stands = || {
        let (code, output, _) = cluster.ctl(["status"]);
        let all = output["nodes"].as_array()?.iter().map(|one| &one["status"]);
        let said: Vec<_> = all.map(|one| (one["node"].as_u64(), one["epoch"].as_u64())).collect();
        (code == Some(0) && said == [1, 2, 5, 6].map(|node| (Some(node), Some(4)))).then_some(())
    };
    await_some(stands, || format!("`ctl status` finds all four: {:?}", cluster.ctl(["status"])));
    load.finish(&cluster);
    assert_demo_refuses(cluster, [1, 2, 5, 6]);
}

/// After a key rotation, a node that presents its old key gets no links. So a stolen copy of the old key file
/// is useless.
#[test]
fn a_node_that_shows_a_key_of_an_earlier_epoch_is_refused() {
    let mut cluster = Cluster::start_pbft("members-keys", 4);
    change(&cluster, &["keys", "rotate", "--id", "3"]);
    let next = cluster.key_path(3, &cluster.dir).with_extension("key.next");
    assert_eq!(cluster.stop(3), Some(0));
    let aside = next.with_extension("aside");
    std::fs::rename(&next, &aside).expect("the next key file exists");
    cluster.start_node(3);
    cluster.await_log(1, "presented a key with hash");
    assert!(linked(&cluster, 3).is_empty());
    cluster.kill(3);
    std::fs::rename(&aside, &next).expect("it is ours");
    cluster.start_node(3);
    cluster.await_all();
    // A stolen operator key is useless after its rotation.
    let operator = cluster.dir.join("operator.next").display().to_string();
    change(&cluster, &["keys", "rotate-operator", "--to", &operator]);
    let stolen = refusal(&cluster, &["keys", "rotate", "--id", "3"]);
    assert!(stolen.contains("but the operator key of epoch 2 is"), "{stolen}");
    // The next rotation replaces the first key file with the current key, and creates a new next key.
    change(&cluster, &["keys", "rotate", "--id", "3", "--operator-key", &operator]);
    cluster.await_all();
}

#[test]
fn invalid_and_unauthorised_changes_are_refused_with_the_reason() {
    let mut cluster = Cluster::start_pbft("members-refused", 4);
    let below = refusal(&cluster, &["members", "remove", "--id", "4"]);
    assert!(
        below.contains("3 members tolerate at most 0 Byzantine nodes, but f is 1; add another node first"),
        "{below}"
    );
    let non_member = refusal(&cluster, &["members", "remove", "--id", "9"]);
    assert!(
        non_member.contains("node 9 is not a member; the members of epoch 0 are 1, 2, 3, 4"),
        "{non_member}"
    );
    // Retries, because the primary may change meanwhile.
    let out_of_turn = || {
        let leader = cluster.await_leader();
        let after = |steps: usize| (leader - 1 + steps) % 4 + 1;
        let (_, _, why) = cluster.ctl(["leader", "transfer", "--to", &after(2).to_string()]);
        why.contains(&format!("only node {}, the next primary", after(1)))
    };
    await_true(out_of_turn, || "only the next in turn can take over".to_string());
    let foreign = cluster.dir.join("foreign.key");
    let key_of = |seed: u8| SigningKey::from_entropy([seed; 32]);
    std::fs::write(&foreign, key_of(7).to_hex().as_str()).expect("the directory is ours");
    let open =
        refusal(&cluster, &["keys", "rotate", "--id", "1", "--operator-key", &foreign.display().to_string()]);
    assert!(open.contains("accessible to other users"), "{open}");
    std::fs::set_permissions(&foreign, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("it is ours");
    let other =
        refusal(&cluster, &["keys", "rotate", "--id", "1", "--operator-key", &foreign.display().to_string()]);
    assert!(other.contains("pass the right file with --operator-key"), "{other}");

    // Anyone with the admin token can build by hand a request that `ctl` refuses to make, so the nodes check
    // requests themselves.
    change(&cluster, &["keys", "rotate", "--id", "1"]);
    let now = members(&cluster, 1);
    let now_in = membership(&now);
    let text = std::fs::read_to_string(cluster.dir.join("operator.key")).expect("init wrote it");
    let operator = SigningKey::parse(text.trim()).expect("digits");
    let cluster_id = ClusterId::parse(now["cluster"].as_str().expect("digits")).expect("digits");
    let number = |name: &str| now[name].as_u64().expect("a number");
    let reconfig = |epoch: u64, cluster: ClusterId| ReconfigRequest {
        cluster,
        window: number("window"),
        checkpoint_every: number("checkpoint_every"),
        membership: Membership { epoch, ..now_in.clone() },
    };
    let admin = cluster.operator(2, WAIT);
    let submit = |reconfig: &ReconfigRequest, number: u64, key: &SigningKey| {
        admin.post_body("/members", &Signed::new(reconfig, number, GROUP_ONE, key).bytes())
    };
    let why = |reconfig: &ReconfigRequest, key: &SigningKey| match submit(reconfig, 1, key) {
        Err(ClientError::Refused { status: 409, body, .. }) => body,
        other => panic!("{other:?}"),
    };
    let forged = why(&reconfig(2, cluster_id), &key_of(7));
    assert!(forged.contains("not signed with the operator key of epoch 1"), "{forged}");
    let early = why(&reconfig(3, cluster_id), &operator);
    assert!(early.contains("is for epoch 3, but the cluster is in epoch 1 and the next is 2"), "{early}");
    let repeated = submit(&reconfig(1, cluster_id), 1, &operator).expect("nothing is left to do");
    assert!(repeated.body.contains("the requested epoch 1 is in effect"), "{}", repeated.body);
    let elsewhere = why(&reconfig(2, ClusterId([9; 16])), &operator);
    assert!(elsewhere.contains("the request is for cluster"), "{elsewhere}");

    // A valid request is submitted until it takes effect. It may time out, but is never refused.
    let again = || {
        if let Err(why) = submit(&reconfig(2, cluster_id), 1, &operator) {
            assert!(why.to_string().contains("no answer within"), "{why}");
        }
        members(&cluster, 2)["epoch"] == 2
    };
    await_true(again, || "node 2 is in epoch 2".to_string());
    await_epoch(&cluster, 1..=4, &2.into());
    cluster.await_all();

    // Of two concurrent requests, only one takes effect.
    let other = ReconfigRequest {
        membership: Membership { faulty: 0, ..reconfig(3, cluster_id).membership },
        ..reconfig(3, cluster_id)
    };
    let both = [submit(&reconfig(3, cluster_id), 1, &operator), submit(&other, 2, &operator)];
    assert!(both.iter().any(Result::is_ok), "{both:?}");
    await_epoch(&cluster, 1..=4, &3.into());
    let faulty: Vec<Value> = (1..=4).map(|node| members(&cluster, node)["f"].clone()).collect();
    assert!(faulty.iter().all(|f| *f == faulty[0]), "{faulty:?}");
    let newcomer = cluster.join(5);
    let (_, _, early) = quorate().args(["start", "--config", &newcomer]).run();
    assert!(early.contains("`quorate ctl members add` writes"), "{early}");
}

/// Starts these native clients, and returns them with their ids and addresses.
pub fn native(cluster: &Cluster, ids: &[u8]) -> (Vec<ClientProcess>, Vec<(usize, String)>) {
    let clients: Vec<ClientProcess> = ids.iter().map(|id| cluster.start_client(*id)).collect();
    let places = ids.iter().zip(&clients).map(|(id, client)| (usize::from(*id), client.address.clone()));
    let places = places.collect();
    (clients, places)
}

#[test]
fn full_tier_native_clients_go_on_while_the_first_members_are_replaced_to_the_last() {
    let mut cluster = Cluster::init_pbft("members-native", 4, 2).elected();
    let (clients, places) = native(&cluster, &[64, 65]);
    let load = Load::at(places);
    load.await_more(ENOUGH);
    for (leaves, comes) in [(1, 5), (2, 6), (3, 7), (4, 8)] {
        let newcomer = cluster.join(comes);
        let fault = load.fault(&format!("native clients: first member {leaves} is replaced by {comes}"));
        let args = ["members", "replace", "--id", &leaves.to_string(), "--member", &newcomer];
        let now = change(&cluster, &args);
        assert!(now.contains(&(comes as u64)) && !now.contains(&(leaves as u64)), "{now:?}");
        cluster.start_node(comes);
        assert_eq!(cluster.stop(leaves), Some(0));
        cluster.await_all();
        fault.recovered(ENOUGH);
    }
    let fault = load.fault("native clients: the keys of a later member are changed");
    assert_eq!(change(&cluster, &["keys", "rotate", "--id", "6"]), [5, 6, 7, 8]);
    fault.recovered(ENOUGH);
    // The clients tolerate the failure of one of four members that they did not know at their start.
    let fault = load.fault("native clients: kill -9 of a later member");
    cluster.kill(8);
    fault.recovered(ENOUGH);
    load.finish(&cluster);
    drop(clients);

    // No member from the configuration files is left. The later members provide the chain of
    // reconfigurations, which a client verifies without trusting them.
    let charter = cluster.dir.join("members.charter").display().to_string();
    let (code, output, why) = cluster.ctl(["members", "charter", "--to", &charter]);
    assert_eq!((code, &output["epoch"]), (Some(0), &5.into()), "{why}");
    let later = cluster.start_client_with(64, &["--charter", &charter]);
    let written = || later.client().command(&["SET", "key", "value"]).ok().filter(|r| *r == Reply::ok());
    await_some(written, || "a client that begins now".to_string());

    // Another native client is admitted, and the first one is removed.
    let key = cluster.dir.join("client-66.key");
    change(&cluster, &["members", "add-client", "--id", "66", "--key-file", &key.display().to_string()]);
    let key = key.with_extension("charter").display().to_string();
    let guest = cluster.start_client_with(66, &["--charter", &key]);
    let written = || guest.client().command(&["SET", "key", "value"]).ok().filter(|r| *r == Reply::ok());
    await_some(written, || "a client that was let in".to_string());
    change(&cluster, &["members", "remove-client", "--id", "64"]);
    cluster.await_log(5, "node 64 is not a member since epoch 7");
    await_some(written, || "the other one stays".to_string());
    let text = std::fs::read_to_string(&charter).expect("it was written");
    std::fs::write(&charter, text.lines().skip(1).collect::<Vec<_>>().join("\n")).expect("it is ours");
    let (_, _, refused) = cluster.client_command(65, &["--charter", &charter]).run();
    assert!(refused.contains("not signed by the members of the previous epoch"), "{refused}");
}

#[test]
fn full_tier_verified_answers_and_fast_reads_follow_a_change_of_f() {
    let mut cluster = Cluster::init_pbft("members-verify", 4, 1)
        .with("group", "verify", true)
        .with("group", "fast_reads", true)
        .with("group", "client_auth", "mac")
        .elected();
    let (_clients, mut places) = native(&cluster, &[64]);
    places.extend([1, 2].map(|node| (node, cluster.clients[node - 1].clone())));
    let load = Load::at(places);
    load.await_more(ENOUGH);
    for id in 5..=7 {
        let newcomer = cluster.join(id);
        let faulty = if id == 7 { "2" } else { "1" };
        let fault = load.fault(&format!("verified: node {id} is let in, {faulty} may lie"));
        change(&cluster, &["members", "add", "--member", &newcomer, "--f", faulty]);
        cluster.start_node(id);
        cluster.await_all();
        fault.recovered(ENOUGH);
    }
    let f = |node| members(&cluster, node)["f"].as_u64();
    assert_eq!([1, 2, 7].map(f), [Some(2); 3]);
    let fault = load.fault("verified: kill -9 of two of seven of which two may lie");
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    fault.recovered(ENOUGH);
    // The quorum was five of seven. Of the four nodes that remain, it is three.
    for id in ["3", "4", "5"] {
        let fault = load.fault(&format!("verified: node {id} is removed, 1 may lie"));
        change(&cluster, &["members", "remove", "--id", id, "--f", "1"]);
        fault.recovered(ENOUGH);
    }
    assert_eq!(cluster.stop(5), Some(0));
    cluster.kill(7);
    let fault = load.fault("verified: three of four are left");
    fault.recovered(ENOUGH);
    load.finish(&cluster);
}

/// A *wide* id is one above 63. Node 67 has position 4, so it can join only after node 4 has left.
#[test]
fn a_node_with_a_wide_id_takes_the_position_of_a_former_member() {
    let mut cluster = Cluster::start_pbft("wide-ids", 4);
    let write = |cluster: &Cluster, node: usize, count: &str| {
        cluster.ask_until(node, ["SET", "k", count], Reply::is_ok);
        assert_eq!(cluster.client(1).call(["GET", "k"]), Reply::bulk(count));
    };
    write(&cluster, 4, "1");
    let (fifth, wide) = (cluster.join(5), cluster.join(67));
    let why = refusal(&cluster, &["members", "replace", "--id", "4", "--member", &wide]);
    assert!(why.contains("needs position 4, which node 4 holds") && why.contains("--id 5"), "{why}");
    assert_eq!(change(&cluster, &["members", "replace", "--id", "4", "--member", &fifth]), [1, 2, 3, 5]);
    cluster.kill(4);
    cluster.start_node(5);
    write(&cluster, 5, "2");
    // Its peers remember an incarnation of node 4, which had the same position. That must not count as a
    // rollback of node 67.
    assert_eq!(change(&cluster, &["members", "replace", "--id", "3", "--member", &wide]), [1, 2, 67, 5]);
    cluster.kill(3);
    cluster.start_node(67);
    write(&cluster, 67, "3");
    cluster.kill(2);
    write(&cluster, 67, "4");
    let shown = members(&cluster, 67);
    assert_eq!((&shown["members"][2]["position"], &shown["next_id"]), (&4.into(), &69.into()));
    assert!(refusal(&cluster, &["members", "remove", "--id", "4"]).contains("node 4 is not a member"));
}
