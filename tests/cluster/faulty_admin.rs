//! Tests that `ctl` commands stay correct when one of four PBFT nodes has a Byzantine admin endpoint. The
//! tests kill a node, and serve forged answers on its admin port.

use super::harness::{Cluster, await_some, http_get};
use super::members::change;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::crypto::PublicKey;
use quorate_core::wire::members::Membership;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

/// Runs a fake admin endpoint that answers each path with the result of `says`.
fn serve(address: &str, says: impl Fn(&str) -> Value + Send + 'static) {
    // The kernel may free a dead node's port a moment later.
    let free = || TcpListener::bind(address).ok();
    let listener = await_some(free, || format!("{address} is free"));
    // Errors are ignored, because a client may disconnect early.
    let serve = move || listener.incoming().flatten().for_each(|stream| drop(answer(stream, &says)));
    std::thread::spawn(serve);
}

fn answer(stream: TcpStream, says: &impl Fn(&str) -> Value) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? != 0 {}
    let path = head.split(' ').nth(1).unwrap_or_default();
    let length =
        head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or_default()])?;
    let body = says(path).to_string();
    write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn get_json(address: &str, path: &str) -> Value {
    let (_, text) = http_get(address, path).expect("the node is up");
    serde_json::from_str(&text).expect("JSON")
}

/// Forges a `/members` response from that of an honest node. It alters the keys of the first two members, and
/// gives an accomplice's address for the fourth. If the members have never changed, it claims that they have.
fn forge(honest: &str, accomplice: &str, node: u8) -> Value {
    let mut output = get_json(honest, "/members");
    let mut bytes = from_hex(output["membership"].as_str().expect("digits")).expect("digits");
    if output["epoch"] == 0 {
        (output["epoch"], bytes[0]) = (json!(5), 5);
        output["base_digest"] = json!("ab".repeat(32));
    }
    let mut membership = Membership::take(&mut &bytes[..]).expect("a membership");
    (membership.members[0].key, membership.members[1].key) = (PublicKey([7; 32]), PublicKey([8; 32]));
    membership.members[3].admin = accomplice.to_owned();
    bytes.clear();
    membership.encode(&mut bytes);
    (output["membership"], output["node"]) = (json!(to_hex(&bytes)), json!(node));
    output
}

/// The forged answers must not change which keys the operator signs in a key rotation, nor prevent the
/// replacement of the faulty node.
#[test]
fn one_byzantine_node_neither_chooses_what_the_operator_signs_nor_avoids_replacement() {
    let mut cluster = Cluster::start_pbft("planes", 4);
    let (honest, its_own) = (cluster.admins[0].clone(), cluster.admins[3].clone());
    cluster.kill(4);
    let accomplice = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr());
    let accomplice = accomplice.expect("a free port").to_string();
    for (address, node) in [(its_own, 4), (accomplice.clone(), 9)] {
        let (honest, accomplice) = (honest.clone(), accomplice.clone());
        serve(&address, move |_| forge(&honest, &accomplice, node));
    }
    let keys = || [0, 1].map(|place| get_json(&honest, "/members")["members"][place]["key"].clone());
    let before = keys();
    // Once in the first epoch, and once in an epoch for which the Byzantine node reports other members.
    for _ in 0..2 {
        assert_eq!(change(&cluster, &["keys", "rotate", "--id", "3"]), [1, 2, 3, 4]);
        assert_eq!(keys(), before);
    }
    let fifth = cluster.join(5);
    assert_eq!(change(&cluster, &["members", "replace", "--id", "4", "--member", &fifth]), [1, 2, 3, 5]);
    cluster.start_node(5);
    cluster.await_all();
}

#[test]
fn a_node_with_malformed_answers_is_named_and_does_not_hide_the_others() {
    let mut cluster = Cluster::start_pbft("planes-nonsense", 4);
    let (its_own, honest) = (cluster.admins[0].clone(), cluster.admins[1].clone());
    cluster.kill(1);
    let real = honest.clone();
    serve(&its_own, move |path| match path {
        "/evidence" => json!({"node": 1, "evidence": [{"proof": "zz"}]}),
        "/members" => forge(&real, &real, 77),
        _ => get_json(&real, path),
    });
    for command in ["evidence", "members"] {
        let output = cluster.ctl_ok([command]);
        assert!(output["failed"][0].as_str().is_some_and(|why| why.contains(&its_own)), "{output}");
        assert_eq!(output["epoch"].as_u64().unwrap_or_default(), 0);
    }
    assert_eq!(change(&cluster, &["keys", "rotate", "--id", "3"]), [1, 2, 3, 4]);
    // With a second node down nothing can be committed, so the command creates no key either.
    cluster.kill(4);
    assert_ne!(cluster.ctl(["keys", "rotate", "--id", "2"]).0, Some(0));
    assert!(!cluster.key_path(2, &cluster.dir).with_extension("key.next").exists());
}
