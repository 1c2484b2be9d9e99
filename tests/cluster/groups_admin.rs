//! Tests creating, listing and dropping classes on running clusters, with `ctl groups` and over HTTP. Once a
//! cluster has a PBFT class, each change of the catalog needs the operator's signature.

use super::harness::{Cluster, Reply, Run, await_true, http_exchange, quorate};
use quorate_catalog::Catalog;
use quorate_core::base::hex::from_hex;
use serde_json::{Value, json};

/// The exit code and the output of `ctl`.
pub(super) fn ctl(cluster: &Cluster, args: &str) -> (i32, String) {
    let (code, said) = cluster.ctl_command(args).printed();
    (code.expect("it exits"), said)
}

/// Runs `ctl`, asserts that it succeeds, and returns its JSON output.
#[track_caller]
pub(super) fn ctl_json(cluster: &Cluster, args: &str) -> Value {
    let (code, said) = ctl(cluster, &format!("{args} -o json"));
    assert_eq!(code, 0, "{args}: {said}");
    serde_json::from_str(&said).expect("JSON")
}

/// Runs `ctl`, and asserts that it fails and prints `expected`.
#[track_caller]
pub(super) fn refused(cluster: &Cluster, args: &str, expected: &str) {
    let (code, said) = ctl(cluster, args);
    assert!(code != 0 && said.contains(expected), "{args}: exit code {code}: {said}");
}

fn http_with(cluster: &Cluster, token: &str, request: &str, body: &[u8]) -> (u16, String) {
    let fields = format!("Authorization: Bearer {token}\r\nContent-Length: {}", body.len());
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{fields}\r\n\r\n");
    let text = http_exchange(&cluster.admins[0], [head.as_bytes(), body].concat()).expect("it answers");
    (text[9..12].parse().expect("a status"), text.split_once("\r\n\r\n").expect("a body").1.to_string())
}

/// A request to node 1 with the admin token.
pub(super) fn http(cluster: &Cluster, request: &str, body: impl AsRef<[u8]>) -> (u16, String) {
    let token = std::fs::read_to_string(cluster.dir.join("admin.token")).expect("init wrote it");
    http_with(cluster, token.trim(), request, body.as_ref())
}

/// Returns the class name of each group, so a class appears once per partition.
fn names(cluster: &Cluster) -> Vec<String> {
    let list = ctl_json(cluster, "groups list");
    let name = |group: &Value| group["name"].as_str().expect("a name").to_string();
    list["groups"].as_array().expect("a list").iter().map(name).collect()
}

fn restart(cluster: &mut Cluster, node: usize) {
    cluster.restart(node);
    cluster.await_all();
}

#[test]
fn groups_are_created_listed_and_dropped_over_http() {
    let mut cluster = Cluster::start("groups-http", 3);
    let chat = json!({"name": "chat", "protocol": "raft", "prefix": "chat:", "nodes": [2, 3], "partitions": 2, "maxmemory": "8MiB"});
    let chat = chat.to_string();
    assert_eq!(http_with(&cluster, "wrong", "POST /groups", chat.as_bytes()).0, 401);
    assert_eq!(http(&cluster, "POST /groups", chat.replace("chat\"", "7\"")).0, 400);
    assert_eq!(http(&cluster, "POST /groups", chat.replace("chat:", "chat:*")).0, 400);
    assert_eq!(cluster.ask(1, "SET chat:old v"), Reply::ok());
    let (status, said) = http(&cluster, "POST /groups", &chat);
    assert!(status == 409 && said.contains("chat:old"), "{said}");
    assert_eq!(cluster.ask(1, "DEL chat:old"), Reply::Integer(1));
    assert_eq!([(); 2].map(|()| http(&cluster, "POST /groups", &chat).0), [201, 200]);

    assert_eq!(cluster.ask(1, "SET chat:1 hello"), Reply::ok(), "node 1 is not a member");
    let listed = cluster.json(1, "/groups?group=3");
    let expected = json!({"name": "chat", "id": 3, "protocol": "raft", "prefix": "chat:", "members": [2, 3], "partition": 1,
                          "slots": [8192, 16383], "state": "active", "maxmemory": 4 << 20, "keys": null});
    for (field, value) in expected.as_object().expect("an object") {
        assert_eq!(listed["groups"][0][field], *value, "{field}");
    }
    (1..=3).for_each(|node| cluster.kill(node));
    cluster = cluster.serving();
    assert_eq!(cluster.ask(3, "GET chat:1"), Reply::bulk("hello"));

    assert_eq!(http_with(&cluster, "wrong", "DELETE /groups/chat", b"").0, 401);
    assert_eq!(
        ["chat", "chat", "default"].map(|name| http(&cluster, &format!("DELETE /groups/{name}"), "").0),
        [200, 404, 400]
    );
    assert_eq!(cluster.ask(1, "GET chat:1"), Reply::Bulk(None));
    assert_eq!(cluster.ask(1, "SET chat:1 again"), Reply::ok());
    assert_eq!(cluster.http_get(1, "/groups?group=chat").expect("it answers").0, 404);
}

/// The class with the prefix `a:` is dropped while its only member is down. The class with the nested prefix
/// `a:b:` keeps its keys.
#[test]
fn a_class_without_quorum_is_dropped_and_its_child_stays() {
    let mut cluster = Cluster::start("groups-quorum", 3);
    assert_eq!(ctl_json(&cluster, "groups create --name a --protocol raft --prefix a: --nodes 3")["id"], 2);
    assert_eq!(
        ctl_json(&cluster, "groups create --name ab --protocol raft --prefix a:b: --partitions 2")["id"],
        3
    );
    let list = ctl_json(&cluster, "groups list");
    assert_eq!((&list["groups"][1]["members"], &list["groups"][1]["leader"]), (&json!([3]), &json!(3)));
    assert_eq!([cluster.ask(1, "SET a:1 v"), cluster.ask(1, "SET a:b:1 v")], [Reply::ok(), Reply::ok()]);

    cluster.kill(3);
    cluster.await_leader();
    refused(&cluster, "groups drop --name a", "--accept-data-loss");
    let dropped = ctl_json(&cluster, "groups drop --name a --accept-data-loss");
    assert_eq!(dropped["unreached"][0]["admin"], cluster.admins[2].as_str());
    assert_eq!(names(&cluster), ["default", "ab", "ab"]);
    refused(&cluster, "groups drop --name a", "there is no class named \"a\"");

    cluster.start_node(3);
    cluster.await_status(3, "/groups?group=a", 404);
    for node in 1..=3 {
        assert_eq!(cluster.ask(node, "GET a:1"), Reply::Bulk(None));
        assert_eq!(cluster.ask(node, "GET a:b:1"), Reply::bulk("v"));
    }
}

/// The cluster starts at feature level 1, without signing keys or an operator key. A Raft class can be
/// created once all nodes run and the level has risen. A PBFT class also needs the same operator key on every
/// node.
#[test]
fn a_raft_cluster_without_keys_gets_raft_groups_and_then_pbft_groups() {
    let mut cluster = Cluster::init("groups-keys", 4);
    let operator = cluster.config(1)["cluster"]["operator"].clone();
    for node in 1..=4 {
        cluster.edit(node, "cluster", |section| {
            section.retain(|key, _| !matches!(key, "operator" | "initial_level"));
            let members = section["members"].as_array_mut().expect("members").iter_mut();
            members.for_each(|member| _ = member.as_table_mut().expect("a table").remove("signing_key"));
        });
    }
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.await_election();
    let (chat, rules) = (
        "groups create --name chat --protocol raft --prefix chat:",
        "groups create --name rules --protocol pbft --prefix rules:",
    );
    refused(&cluster, chat, "the data is at feature level 1");
    cluster.start_node(4);
    await_true(|| ctl(&cluster, chat).0 == 0, || "the level rises".into());
    refused(&cluster, rules, "quorate keygen");

    for node in 1..=4 {
        cluster.set(node, "cluster", "operator", operator.clone());
        restart(&mut cluster, node);
        if node == 3 {
            refused(&cluster, rules, "set the same key on every node");
        }
    }
    assert_eq!(ctl_json(&cluster, rules)["outcome"], "created");
    assert_eq!(cluster.ask(2, "SET rules:1 v"), Reply::ok());
    restart(&mut cluster, 1);
    assert_eq!(cluster.ask(1, "GET rules:1"), Reply::bulk("v"));
    assert_eq!(names(&cluster), ["default", "chat", "rules"]);
}

#[test]
fn the_first_pbft_class_serves_only_after_every_node_has_a_signed_catalog() {
    let mut cluster = Cluster::start("groups-first-signed", 4);
    let rules = "groups create --name rules --protocol pbft --prefix rules:";
    cluster.kill(4);
    cluster.await_leader();
    refused(&cluster, rules, "needs all 4 nodes, but node 4 has not confirmed");
    assert_eq!(names(&cluster), ["default"]);

    let three = format!("{rules} --endpoints {}", cluster.admins[..3].join(","));
    refused(&cluster, &three, "node 4 has not confirmed");
    assert_eq!(ctl_json(&cluster, "groups list")["groups"][1]["state"], "creating");

    cluster.start_node(4);
    cluster.await_all();
    assert_eq!(ctl_json(&cluster, rules)["outcome"], "created");
    assert_eq!(cluster.ask(4, "SET rules:1 v"), Reply::ok());
    cluster.kill(4);
    cluster.await_leader();
    ctl_json(&cluster, "groups create --name more --protocol pbft --prefix more:");
}

#[test]
fn only_the_operator_changes_a_cluster_with_a_pbft_group() {
    let mut cluster = Cluster::init_flags("groups-signed", 4, &["--group", "rules:pbft:rules:"]).serving();
    assert_eq!(cluster.ask(1, "SET rules:vip:1 v"), Reply::ok());
    let (status, said) = http(&cluster, "DELETE /groups/rules", "");
    assert!(status == 403 && said.contains("quorate ctl groups"), "{said}");
    let read: Value = serde_json::from_str(&http(&cluster, "GET /catalog", "").1).expect("JSON");
    let mut forged =
        Catalog::decode(&from_hex(read["catalog"].as_str().expect("hex")).expect("hex")).expect("a catalog");
    forged.version += 1;
    forged.classes.truncate(1);
    for path in ["/catalog", "/catalog/adopt"] {
        assert_eq!(http(&cluster, &format!("POST {path}"), forged.encode()).0, 409);
    }
    quorate().arg("keygen").arg(cluster.dir.join("other.key")).succeed();
    refused(&cluster, "groups drop --name rules --operator-key other.key", "pass the right file");

    let vip = "groups create --name vip --protocol raft --prefix rules:vip:";
    refused(&cluster, vip, "for example \"rules:vip:1\"");
    assert_eq!(cluster.ask(1, "DEL rules:vip:1"), Reply::Integer(1));
    refused(&cluster, &format!("{vip} --endpoints {}", cluster.admins[0]), "2 nodes (f + 1)");
    cluster.kill(4);
    cluster.await_leader();
    assert_eq!(ctl_json(&cluster, vip)["unreached"][0]["admin"], cluster.admins[3].as_str());
    assert_eq!(cluster.ask(3, "SET rules:vip:1 v"), Reply::ok());
    assert_eq!(ctl_json(&cluster, "groups drop --name rules")["outcome"], "dropped");
    assert_eq!(names(&cluster), ["default", "vip"]);
}

#[test]
fn a_node_that_was_down_follows_a_new_operator_key_and_a_new_quota() {
    let flags = ["--protocol", "pbft", "--partitions", "2", "--group", "a:pbft:a:"];
    let mut cluster = Cluster::init_flags("groups-members", 4, &flags).serving();
    cluster.kill(4);
    for _ in 0..2 {
        ctl_json(&cluster, "keys rotate-operator --to next.key");
    }
    refused(&cluster, "groups drop --name a", "pass the right file");
    // The class `a` must accept the new catalog, which takes the prefix `a:b:` away from it.
    ctl_json(&cluster, "groups create --name b --protocol eventual --prefix a:b: --operator-key next.key");
    let classes = [("default", "k"), ("a", "a:k"), ("b", "a:b:k")];
    for (name, _) in classes {
        ctl_json(
            &cluster,
            &format!("groups set-quota --name {name} --maxmemory 1MiB --operator-key next.key"),
        );
    }
    cluster.start_node(4);
    for (name, key) in classes {
        let has_quota = |group: Value| group["maxmemory"] == 1 << 20 && group["maxmemory_applied"] == true;
        await_true(|| has_quota(cluster.group(4, name)), || format!("node 4 has the quota of {name}"));
        let set = |n| cluster.served(4, format!("SET {key}{{t}}{n} {}", "v".repeat(200_000)));
        // The two partitions of the default class get the least quota, which is 1 MiB for each.
        let end = if name == "default" { 12 } else { 8 };
        assert!(set(0).is_ok() && (1..end).any(|n| set(n).is_error("OOM")), "{name}");
    }
    ctl_json(&cluster, "groups set-quota --name a --maxmemory 0 --operator-key next.key");
    assert_eq!(cluster.served(2, format!("SET a:more {}", "v".repeat(400_000))), Reply::ok());
}
