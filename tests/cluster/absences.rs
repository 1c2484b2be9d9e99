//! Tests that writes which only one node has are not lost if that node is down while the operator removes it,
//! resizes a class or drops a class.
//!
//! Such writes are of two kinds. An eventual class accepts writes without a quorum. For other classes, a node
//! without a quorum *queues* the writes of clients in `WRITEMODE DEFERRED`, and returns a *receipt* with
//! which the result is fetched later. A removed node that starts again *hands over* both kinds to the
//! members, and then exits.

use super::harness::{Client, Cluster, Reply, await_true};

/// An eventually consistent class for the keys `cart:*`.
const CART: &str = "name = 'cart'\nprotocol = 'eventual'\nprefix = 'cart:'\npartitions = 2";

/// Waits for feature level 6, and sends these writes to the last node while all others are down. Then kills
/// that node and starts the others. Returns the replies.
fn write_alone(cluster: &mut Cluster, lines: &[&str]) -> Vec<Reply> {
    let last = cluster.nodes.len();
    let mut client = cluster.client(last);
    assert_eq!(client.served("CLIENT WRITEMODE DEFERRED"), Reply::ok());
    await_true(|| cluster.poll(last, "/statusz")["feature_level"] == 6, || "the level is raised".into());
    (1..last).for_each(|node| cluster.kill(node));
    await_true(|| cluster.poll(last, "/partition")["has_quorum"] == false, || "it is alone".into());
    let replies = Vec::from_iter(lines.iter().map(|line| client.call(*line)));
    assert!(replies.iter().all(|reply| !reply.is_error("")), "{replies:?}");
    cluster.kill(last);
    (1..last).for_each(|node| cluster.start_node(node));
    (1..last).for_each(|node| cluster.await_status(node, "/readyz", 200));
    replies
}

fn await_reply(cluster: &Cluster, node: usize, line: &str, expected: &Reply) {
    cluster.ask_until(node, line, |reply| reply == expected);
}

/// Waits until the queued write with this receipt has run, and returns its status and reply.
fn result(client: &mut Client, receipt: &Reply) -> Reply {
    let is_final = |reply: &Reply| matches!(reply, Reply::Array(parts) if parts[0] != Reply::bulk("pending"));
    let Reply::Simple(receipt) = receipt else { panic!("{receipt:?} is no receipt") };
    client.ask_until(receipt.replace("DEFERRED", "RECEIPT"), is_final)
}

#[test]
fn a_removed_node_hands_over_when_it_returns_also_with_zero_trust() {
    let flags = ["--zero-trust", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::init_flags("absent-removed", 5, &flags).with_group(CART).serving();
    let large = format!("SET cart:large {}", "x".repeat(1_000_000));
    let keys = Vec::from_iter((0..40).map(|key| format!("cart:{key}")));
    let small = Vec::from_iter(keys.iter().map(|key| format!("SADD {key} item")));
    let mut lines = vec!["INCRBY cart:count 3", "SET cart:name old", "INCR queued", &large];
    lines.extend(small.iter().map(String::as_str));
    write_alone(&mut cluster, &lines);
    cluster.served(1, "INCRBY cart:count 10");
    cluster.served(1, "SET cart:name new");
    let removed = cluster.await_ctl("members remove --id 5");
    assert!(removed["warnings"].to_string().contains("hands them over if it returns"), "{removed}");
    cluster.start_node(5);
    assert_eq!(cluster.await_exit(5), Some(0), "{}", cluster.stderr(5));
    for node in 1..=4 {
        await_reply(&cluster, node, &format!("EXISTS cart:large {}", keys.join(" ")), &Reply::Integer(41));
        let values =
            ["cart:count", "cart:name", "queued"].map(|key| cluster.served(node, ["GET", key]).text());
        assert_eq!(values, ["13", "new", "1"]);
    }
}

/// Node 68 would have the same position as the removed node 5, so it is refused. Node 5 later hands over its
/// writes, although all members have been replaced meanwhile.
#[test]
fn a_removed_node_keeps_its_position_and_hands_over_to_members_that_it_never_knew() {
    let flags = ["--zero-trust", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::init_flags("absent-long", 5, &flags).with_group(CART).serving();
    write_alone(&mut cluster, &["INCRBY cart:count 3", "INCR queued"]);
    cluster.await_ctl("members remove --id 5");
    let file = cluster.join(68);
    for role in ["voter", "spare"] {
        let (code, _, said) = cluster.ctl(format!("members add --role {role} --member {file}"));
        assert!(code == Some(2) && said.contains("the removed node 5") && said.contains("--id 6"), "{said}");
    }
    for (old, new) in [(4, 6), (3, 7), (2, 8), (1, 9)] {
        let file = cluster.start_new(new);
        cluster.await_ctl(format!("members replace --id {old} --member {file}"));
    }
    cluster.edit(5, "cluster", |table| {
        (0..2).for_each(|at| table["members"][at]["admin"] = cluster.member(8 + at, "admin").into());
    });
    cluster.start_node(5);
    assert_eq!(cluster.await_exit(5), Some(0), "{}", cluster.stderr(5));
    await_reply(&cluster, 6, "GET cart:count", &Reply::bulk("3"));
    assert_eq!(cluster.served(6, "GET queued"), Reply::bulk("1"));
}

/// The test edits the `former-nodes` files to mark the removed node as expelled for Byzantine behaviour. The
/// members must then refuse its writes.
#[test]
fn the_writes_of_an_expelled_node_are_refused() {
    let mut cluster = Cluster::init("absent-expelled", 3).with_group(CART).serving();
    write_alone(&mut cluster, &["SET cart:forged 1", "SET forged 1"]);
    cluster.await_ctl("members remove --id 3");
    for path in [1, 2].map(|node| cluster.data_dir(node).join("former-nodes")) {
        await_true(|| path.exists(), || "the removal is recorded".into());
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace("false", "true")).unwrap();
    }
    cluster.start_node(3);
    assert_eq!(cluster.await_exit(3), Some(0));
    assert!(cluster.stderr(3).contains("expelled as Byzantine"), "{}", cluster.stderr(3));
    assert_eq!(cluster.served(1, "EXISTS cart:forged forged"), Reply::Integer(0));
}

#[test]
fn a_node_that_was_taken_out_of_a_class_keeps_its_writes_until_a_member_has_them() {
    let mut cluster =
        Cluster::init("absent-moved", 4).with_group(&format!("{CART}\nnodes = [1, 4]")).serving();
    let large = format!("SET cart:large {}", "x".repeat(1_000_000));
    write_alone(&mut cluster, &["INCR cart:count", &large]);
    cluster.await_ctl("members remove --group cart --id 4");
    cluster.kill(1);
    for _ in 0..2 {
        cluster.start_node(4);
        assert!(cluster.served(4, "INCR other").is_served());
        cluster.kill(4);
    }
    [1, 4].into_iter().for_each(|node| cluster.start_node(node));
    await_reply(&cluster, 1, "STRLEN cart:large", &Reply::Integer(1_000_000));
    cluster.await_ctl("members add --group cart --id 4");
    await_reply(&cluster, 4, "GET cart:count", &Reply::bulk("1"));
}

#[test]
fn queued_writes_follow_their_keys_through_resizes_but_not_a_drop() {
    let mut cluster = Cluster::init_flags("absent-resized", 3, &["--group", "old:raft:old:"]).serving();
    let lines = ["APPEND a 1", "MSET b 2 c 2 d 2", "APPEND a 2", "RENAME b e", "INCR e", "SET old:k 1"];
    let receipts = write_alone(&mut cluster, &lines);
    for args in [
        "groups resize --name default --partitions 8",
        "groups resize --name default --partitions 5",
        "groups drop --name old",
        "groups create --name old --protocol raft --prefix old:",
    ] {
        cluster.await_ctl(args);
    }
    cluster.start_node(3);
    let mut client = cluster.client(3);
    let results = Vec::from_iter(receipts.iter().map(|receipt| result(&mut client, receipt)));
    let applied = |reply| Reply::Array(vec![Reply::bulk("applied"), reply]);
    let expected = [Reply::Integer(1), Reply::ok(), Reply::Integer(2), Reply::ok(), Reply::Integer(3)];
    assert_eq!(results[..5], expected.map(applied));
    assert!(format!("{:?}", results[5]).contains("was dropped"), "{:?}", results[5]);
    assert_eq!(cluster.served(1, "MGET a c d e"), Reply::bulks(&["12", "2", "2", "3"]));
    assert_eq!(cluster.served(1, "EXISTS b old:k"), Reply::Integer(0));
}
