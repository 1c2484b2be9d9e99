//! Tests the catalog and the fences as replicated state. A *fence* is a key prefix that a group refuses,
//! because another class owns it. The internal command `SET` commits the next catalog in group 1, and `FENCE`
//! makes a group adopt the fences of a catalog. `genesis` is a cluster's first catalog. Classes need feature
//! level 3 (`GROUPS`).

use super::support::{OPTIONS, call, command, entry_after, store_at};
use super::transactions::{apply, batch_of, exec, restore, runs, snapshot, transferred, watch};
use crate::routing::procedure::batch;
use crate::routing::{FENCE, FIND, GET, MEASURE, SET};
use crate::snapshot::inspect;
use crate::transcript::argv;
use crate::{Options, Replies, Store};
use quorate_catalog::{Catalog, Class, Definition};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Body, GroupId, NodeId, Origin, Stamp, level};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{ClusterId, PublicKey, SigningKey};
use quorate_core::wire::Entry;
use quorate_core::wire::members::ReconfigRequest;
use quorate_resp::command::Kind;
use quorate_resp::table::COMMANDS;

pub(super) fn key(number: u8) -> SigningKey {
    SigningKey::from_entropy([number; 32])
}
pub(super) fn operator() -> SigningKey {
    key(99)
}

/// A definition written as NAME:PROTOCOL:PREFIX.
pub(super) fn definition(text: &str) -> Definition {
    let [name, protocol, prefix] = text.splitn(3, ':').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let protocol = ProtocolKind::named(protocol).unwrap();
    Definition::new(name, protocol, prefix)
}

pub(super) fn default_class(protocol: &str, partitions: u32) -> Class {
    Class {
        keys: (1..=4).map(|id| (NodeId(id), key(id).public())).collect(),
        operator: Some(operator().public()),
        ..Class::new_default(
            ProtocolKind::named(protocol).unwrap(),
            partitions,
            (1..=4).map(NodeId).collect(),
            level::V3,
        )
    }
}

/// A cluster whose default class has two partitions.
pub(crate) fn catalog(protocol: &str, version: u64, classes: &[&str]) -> Catalog {
    let definitions: Vec<_> = classes.iter().map(|text| definition(text)).collect();
    Catalog { version, ..Catalog::genesis(ClusterId([7; 16]), default_class(protocol, 2), &definitions) }
}

/// The empty store of group number `group` in this catalog.
pub(crate) fn store_of(genesis: &Catalog, group: u32) -> Store {
    let group = GroupId(group);
    Store::new(Options { group, ..OPTIONS }).of_class(genesis, genesis.class_of(group).unwrap())
}

fn signed(mut catalog: Catalog, key: &SigningKey) -> Catalog {
    catalog.sign(key);
    catalog
}

/// Applies the internal command `opcode` with `catalog` as its argument, and returns the reply.
fn send(store: &mut Store, opcode: u8, catalog: &Catalog) -> String {
    apply(store, batch(opcode, &[&catalog.encode()]).to_vec())
}

fn is_fenced(store: &mut Store, key: &str) -> bool {
    call(store, Stamp(1000), 0, &argv(&format!("GET {key}"))).starts_with("-TRYAGAIN")
}

#[test]
fn every_key_position_of_every_command_is_fenced() {
    let mut store = store_of(&catalog("raft", 0, &["a:raft:a:"]), 1);
    for row in COMMANDS.iter().filter(|row| row.keys.first != 0 && row.name != "watch") {
        let Kind::Data(op) = row.kind else { continue };
        // Commands with a list of keys get further arguments, so that a later key is tried too.
        let more = if row.keys.last < 0 { 2 * row.keys.step as usize } else { 0 };
        let count = usize::from(row.arity.unsigned_abs()) + more;
        let last =
            usize::try_from(row.keys.last).unwrap_or_else(|_| count - row.keys.last.unsigned_abs() as usize);
        for position in 1..count {
            let argument = |at| if at == position { "a:1" } else { "1" };
            let line = (1..count).fold(row.name.to_string(), |line, at| format!("{line} {}", argument(at)));
            let is_fixed =
                (row.keys.first as usize..=last).step_by(row.keys.step as usize).any(|at| at == position);
            let is_key = is_fixed || op.key_layout() == quorate_resp::command::keys::STORED && position == 3;
            let keys_before = store.len();
            let reply = call(&mut store, Stamp(1000), 0, &argv(&line));
            assert_eq!(reply.starts_with("-TRYAGAIN keys with the prefix 'a:'"), is_key, "{line}: {reply}");
            assert!(!is_key || store.len() == keys_before, "{line}");
        }
    }
    assert_eq!(apply(&mut store, batch_of(&["KEYS a:*"])), "[]");
}

#[test]
fn a_transaction_with_a_fenced_key_changes_nothing() {
    let mut store = store_of(&catalog("raft", 0, &["a:raft:a:"]), 1);
    assert!(apply(&mut store, exec(1, 0, &batch_of(&["SET b 1", "GET a:1"]))).starts_with("-TRYAGAIN"));
    assert!(store.is_empty());
    assert!(apply(&mut store, watch(1, 1, 0, "b a:1")).starts_with("-TRYAGAIN"));
    assert!(!runs(&mut store, 1, 1), "its WATCH has failed");
}

/// A group fences the classes whose prefixes extend its own. Group 2 belongs to the class `a`, 3 to `ab`, and
/// 5 to `c`. Each result says which of the eight keys the group refuses.
#[test]
fn a_group_fences_the_classes_below_its_own() {
    let genesis = catalog("raft", 0, &["a:raft:a:", "ab:raft:a:b", "abc:raft:a:bc", "c:raft:c"]);
    let fenced = |group| {
        ["a", "a:", "a:a", "a:b", "a:bc", "a:c", "b", "cc"]
            .map(|key| is_fenced(&mut store_of(&genesis, group), key))
    };
    assert_eq!(fenced(2), [false, true, true, true, true, true, false, true]);
    assert_eq!(fenced(3), [false, false, false, true, true, false, false, false]);
    assert_eq!(fenced(5), [false; 8]);
}

#[test]
fn a_new_fence_ends_watches_because_their_keys_may_change_elsewhere() {
    let mut store = store_of(&catalog("raft", 0, &[]), 2);
    apply(&mut store, watch(1, 1, 0, "a:1"));
    send(&mut store, FENCE, &catalog("raft", 1, &["a:raft:a:"]));
    assert!(!runs(&mut store, 1, 1));
    apply(&mut store, watch(1, 2, 0, "b"));
    send(&mut store, FENCE, &catalog("raft", 2, &[]));
    assert!(runs(&mut store, 1, 2), "lifting a fence disturbs nothing");
}

#[test]
fn group_one_takes_only_the_next_version() {
    let mut store = store_of(&catalog("raft", 0, &[]), 1);
    let (first, rival) = (catalog("raft", 1, &["a:raft:a:"]), catalog("raft", 1, &["b:raft:b:"]));
    assert_eq!(send(&mut store, SET, &catalog("raft", 2, &[])), "+CONFLICT");
    assert_eq!(store.catalog(), None);
    assert_eq!([&first, &first, &rival].map(|next| send(&mut store, SET, next)), ["+OK", "+OK", "+CONFLICT"]);
    assert!(send(&mut store, SET, &Catalog { version: 2, ..rival.clone() }).contains("redefines"));
    assert_eq!(send(&mut store, FENCE, &Catalog { version: 2, ..rival }), "+CONFLICT");
    assert_eq!(apply(&mut store, batch_of(&["FLUSHALL"])), "+OK");
    assert_eq!(**store.catalog().unwrap(), first);
    assert!(is_fenced(&mut store, "a:1") && !is_fenced(&mut store, "b:1"));
    assert!(send(&mut store_of(&catalog("raft", 0, &[]), 2), SET, &first).contains("only group 1"));
}

#[test]
fn fences_never_go_back_a_version() {
    let mut store = store_of(&catalog("raft", 0, &[]), 2);
    assert_eq!(send(&mut store, FENCE, &catalog("raft", 5, &["a:raft:a:"])), "+OK");
    for version in [4, 5] {
        assert_eq!(send(&mut store, FENCE, &catalog("raft", version, &[])), "+CONFLICT");
        assert_eq!(send(&mut store, FENCE, &catalog("raft", version, &["a:raft:a:"])), "+OK");
    }
    assert!(is_fenced(&mut store, "a:1"));
    assert_eq!(send(&mut store, FENCE, &catalog("raft", 6, &[])), "+OK");
    assert!(!is_fenced(&mut store, "a:1"));
}

#[test]
fn a_byzantine_tolerant_group_obeys_only_its_operator() {
    let next = catalog("pbft", 1, &["a:raft:a:"]);
    let elsewhere = signed(Catalog { cluster: ClusterId([8; 16]), ..next.clone() }, &operator());
    let altered =
        Catalog { signature: signed(catalog("pbft", 1, &[]), &operator()).signature, ..next.clone() };
    for (group, opcode) in [(1, SET), (2, FENCE)] {
        let mut store = store_of(&catalog("pbft", 0, &[]), group);
        for forged in [&next, &signed(next.clone(), &key(1)), &elsewhere, &altered] {
            assert!(send(&mut store, opcode, forged).starts_with("-ERR the catalog is refused"));
            assert!(!is_fenced(&mut store, "a:1"));
        }
        assert_eq!(send(&mut store, opcode, &signed(next.clone(), &operator())), "+OK");
        assert!(is_fenced(&mut store, "a:1"));
    }
}

#[test]
fn the_operator_of_the_replicated_membership_replaces_the_configured_one() {
    let genesis = catalog("pbft", 0, &[]);
    let mut store = store_of(&genesis, 1);
    let mut membership = genesis.default_class().membership();
    (membership.epoch, membership.operator) = (1, key(98).public());
    membership.members.iter_mut().for_each(|member| member.key = PublicKey([member.id.0; 32]));
    let reconfig = ReconfigRequest { cluster: genesis.cluster, window: 0, checkpoint_every: 1, membership };
    let (origin, body) = (Origin { node: OPERATOR, lane: 0, boot: 1 }, Body::new(reconfig.encode().into()));
    store.apply(&Entry { origin, body, ..entry_after(&store, Stamp(1), Vec::new()) }, None);
    let next = catalog("pbft", 1, &[]);
    assert!(send(&mut store, SET, &signed(next.clone(), &operator())).contains("signature"));
    assert_eq!(send(&mut store, SET, &signed(next, &key(98))), "+OK");
}

#[test]
fn internal_commands_work_only_alone_in_the_log_at_level_three() {
    let set = batch(SET, &[&catalog("raft", 1, &["a:raft:a:"]).encode()]).to_vec();
    let mut store = Store::new(OPTIONS);
    assert!(apply(&mut store, exec(1, 0, &set)).starts_with("-EXECABORT"));
    assert!(
        apply(&mut store, [set.clone(), batch_of(&["GET b"])].concat()).starts_with("-ERR unknown command")
    );
    let mut replies = Replies::default();
    store.read(&set, &mut replies);
    assert!(replies.bytes.starts_with(b"-ERR command 'catalog' writes"));
    for opcode in [SET, FENCE, FIND, MEASURE] {
        for args in [&[][..], &[&b"x"[..]], &[b"x", b"y"]] {
            assert!(apply(&mut store, batch(opcode, args).to_vec()).starts_with("-ERR"));
        }
    }
    assert_eq!(apply(&mut store, batch(GET, &[]).to_vec()), "nil");
    let mut older = store_at(level::V2);
    assert!(apply(&mut older, set).starts_with("-ERR unknown command (opcode 241) at feature level 2"));
}

/// Group 1 at version 1, with a key and a watch.
fn routed() -> Store {
    let mut store = store_of(&catalog("raft", 0, &[]), 1);
    send(&mut store, SET, &signed(catalog("raft", 1, &["a:pbft:a:", "b:raft:b:"]), &operator()));
    apply(&mut store, [batch_of(&["SET c 1"]), watch(1, 1, 0, "c")].concat());
    store
}

/// Asserts that `store` has the state of `routed()`.
fn assert_is_routed(mut store: Store) {
    assert_eq!(store.digest(), routed().digest());
    assert!(store.catalog().is_some_and(|catalog| catalog.is_signed_by(operator().public())));
    assert_eq!(["a:1", "b:1", "c"].map(|key| is_fenced(&mut store, key)), [true, true, false]);
    assert!(runs(&mut store, 1, 1));
}

#[test]
fn snapshots_digests_and_transfers_cover_the_fences() {
    assert_is_routed(restore(&snapshot(&mut routed())));
    assert_is_routed(restore(&transferred(&mut routed())));
    let [mut plain, mut one, mut other] =
        [&[][..], &["a:raft:a:"], &["a:raft:b:"]].map(|classes| store_of(&catalog("raft", 0, classes), 1));
    assert_eq!(plain.digest(), Store::new(OPTIONS).digest());
    assert!(plain.digest() != one.digest() && one.digest() != other.digest());
    assert!(snapshot(&mut plain).starts_with(b"QUOSNAP2") && transferred(&mut one).starts_with(b"QUOSNAP5"));
}

/// The fixture is `routed()` as the first build with this format wrote it. Never regenerate it.
#[test]
fn a_stored_snapshot_with_a_catalog_opens() {
    let hex: String = include_str!("snapshot_with_catalog.hex").split_whitespace().collect();
    let bytes = quorate_core::base::hex::from_hex(&hex).unwrap();
    assert!(bytes.starts_with(b"QUOSNAP5"));
    assert_is_routed(restore(&bytes));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x81;
        assert!(inspect::snapshot([&damaged], |_| {}).is_err(), "byte {at}");
    }
}

/// A restored replica has no buckets where the others have emptied theirs.
#[test]
fn replies_do_not_show_whether_buckets_are_allocated() {
    let mut emptied = Store::new(OPTIONS);
    apply(&mut emptied, batch_of(&["SET a 1", "DEL a"]));
    let mut restored = restore(&snapshot(&mut emptied));
    let mut body = batch_of(&["SCAN 0", "SCAN 100", "SCAN 999", "KEYS *", "RANDOMKEY", "DEL a", "PERSIST a"]);
    (0..20).for_each(|number| _ = command(&mut body, 0, &argv(&format!("SET key{number} v"))));
    body.extend(batch_of(&["RANDOMKEY", "RANDOMKEY", "SCAN 0 COUNT 3"]));
    let entry = entry_after(&emptied, Stamp(1000), body);
    let [first, second] = [&mut emptied, &mut restored].map(|store| {
        let mut replies = Replies::default();
        store.apply(&entry, Some(&mut replies));
        (replies, store.digest())
    });
    assert_eq!(first, second);
}
