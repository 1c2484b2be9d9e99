//! Tests the audit trail's hash chain and size limit, and that clients can neither see nor delete it. The
//! trail exists from feature level 3 (`level::V3`) on. Its *register* is a versioned value that nodes
//! change by compare-and-swap.

use super::*;
use crate::commands::execute;
use crate::table::audit::PREFIX;
use crate::{HashKey, Keyspace, Options, Replies};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, NodeId, Stamp, level};
use quorate_core::machine::StateMachine;
use quorate_resp::{Op, batch};

fn keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new(Options { group: GROUP_ONE, key: HashKey([3; 16]), bucket_bits: 6 });
    (keyspace.state.entry.origin.node, keyspace.state.now) = (NodeId(2), Stamp(9));
    keyspace
}

fn run(keyspace: &mut Keyspace, request: Request<'_>) -> Result<Vec<u8>, String> {
    let (batch, mut replies) = (request.encode(), Replies::default());
    let frame = commands::only_in(&batch, level::V3).unwrap();
    commands::execute(&mut keyspace.state, frame, true, Some(&mut replies));
    payload(&replies.bytes).map(<[u8]>::to_vec)
}

fn event(text: &str) -> Event {
    Event::new(7, Kind::Action, "replace", Some(3), text)
}

fn append(keyspace: &mut Keyspace, number: u64, events: &[Event]) {
    run(keyspace, Request::Append { session: 1, number, events }).unwrap();
}

fn list(keyspace: &mut Keyspace, after: Option<u64>, limit: u64) -> Page {
    Page::decode(&run(keyspace, Request::List { after, limit }).unwrap()).unwrap()
}

#[test]
fn the_stored_form_stays_readable() {
    let mut keyspace = keyspace();
    append(&mut keyspace, 1, &[event("text")]);
    let entry = list(&mut keyspace, None, 1).entries.remove(0);
    assert_eq!(to_hex(&entry.encode()), include_str!("entry.hex").trim());
}

#[test]
fn verify_finds_every_changed_byte_and_every_missing_entry() {
    let mut keyspace = keyspace();
    append(&mut keyspace, 1, &[event("a"), event("b"), event("c")]);
    let entries = list(&mut keyspace, Some(0), 9).entries;
    assert_eq!((entries.len(), verify(&entries)), (3, Ok(())));
    for at in 0..entries[1].encode().len() {
        let mut bytes = entries[1].encode();
        bytes[at] ^= 1;
        let changed = [Some(entries[0].clone()), Entry::decode(&bytes), Some(entries[2].clone())];
        assert!(verify(&changed.into_iter().flatten().collect::<Vec<_>>()).is_err(), "byte {at}");
    }
    let mut rehashed = entries.clone();
    rehashed[1].event.text = "other".into();
    rehashed[1].hash = rehashed[1].computed_hash();
    assert_eq!(verify(&rehashed), Err("entry 3 does not continue the chain of entry 2".into()));
}

#[test]
fn a_repeated_request_appends_once_and_only_nodes_append() {
    let mut keyspace = keyspace();
    [1, 1, 2, 1].into_iter().for_each(|number| append(&mut keyspace, number, &[event("a")]));
    for value in [b"first", b"other"] {
        let reply = run(&mut keyspace, Request::Swap { version: 0, value, events: &[event("b")] });
        assert_eq!(Register::decode(&reply.unwrap()), Register { version: 1, value: b"first".to_vec() });
    }
    let unprintable = [Event { text: "\n".into(), ..event("") }];
    assert!(run(&mut keyspace, Request::Append { session: 1, number: 9, events: &unprintable }).is_err());
    keyspace.state.entry.origin.node = NodeId(64);
    assert!(run(&mut keyspace, Request::Append { session: 1, number: 9, events: &[event("c")] }).is_err());
    assert_eq!(list(&mut keyspace, None, 9).last, 3);
    assert!(commands::only_in(&Request::Get.encode(), level::V3 - 1).is_none());
}

#[test]
fn the_trail_is_bounded_hidden_and_survives_a_flush() {
    let (mut keyspace, events) = (keyspace(), vec![event("a"); EVENTS_MAX]);
    (0..=ENTRIES_MAX / EVENTS_MAX as u64).for_each(|number| append(&mut keyspace, number, &events));
    assert_eq!(keyspace.state.table.len() as u64, PAGES_MAX + 1);
    assert_eq!((keyspace.keys(), keyspace.expiring(), keyspace.size_bytes()), (0, 0, 0));
    for (op, args) in [(Op::Del, vec![&PREFIX[..]]), (Op::Flushall, Vec::new())] {
        let mut bytes = Vec::new();
        batch::write(&mut bytes, op, 0, args.into_iter());
        execute::execute(&mut keyspace.state, &batch::Reader::new(&bytes).next().unwrap(), None);
    }
    keyspace.check();
    let page = list(&mut keyspace, Some(0), u64::MAX);
    assert_eq!((page.first, page.last), (PAGE_ENTRIES + 1, ENTRIES_MAX + EVENTS_MAX as u64));
    assert_eq!((page.entries[0].seq, page.entries.len() as u64), (page.first, LISTED_MAX));
    assert_eq!(verify(&page.entries), Ok(()));
}

#[test]
fn records_that_a_client_stored_before_the_upgrade_are_ignored() {
    let (mut keyspace, page) = (keyspace(), [&PREFIX[..], &[0; 8]].concat());
    keyspace.state.level = level::V3 - 1;
    let register = vec![&PREFIX[..], &b"register"[..], &b"12345678forged"[..]];
    for (op, args) in [(Op::Hset, register), (Op::Set, vec![&page[..], &b"string"[..]])] {
        let mut bytes = Vec::new();
        batch::write(&mut bytes, op, 0, args.into_iter());
        execute::execute(&mut keyspace.state, &batch::Reader::new(&bytes).next().unwrap(), None);
    }
    assert_eq!(keyspace.state.table.len(), 2);
    keyspace.state.level = level::V3;
    assert_eq!(run(&mut keyspace, Request::Get), Ok(Vec::new()));
    append(&mut keyspace, 1, &[event("a")]);
    assert_eq!(run(&mut keyspace, Request::Get), Ok(Vec::new()));
    assert_eq!(list(&mut keyspace, None, 9).entries.len(), 1);
}
