//! Tests that a zero-trust group refuses the batches that a compromised node or a restricted native client
//! can put into its log.

use super::fences::{catalog, key, operator, store_of};
use super::support::entry_after;
use super::transactions::{batch_of, exec, replies_to, restore, transferred};
use crate::Store;
use crate::routing::procedure::batch;
use crate::routing::{FENCE, IMPORT};
use quorate_catalog::Catalog;
use quorate_catalog::clients::client_id;
use quorate_catalog::policy::Policy;
use quorate_core::base::{GroupId, NodeId, Origin, Stamp};
use quorate_core::wire::Entry;
use quorate_resp::Op;
use quorate_resp::acl::encode_list;
use quorate_resp::batch::encode;

/// Applies a batch that `node` has proposed, and returns the replies.
fn send(store: &mut Store, node: NodeId, body: Vec<u8>) -> String {
    let origin = Origin { node, lane: 0, boot: 1 };
    let entry =
        Entry { origin, sequence: store.last_sequence(origin) + 1, ..entry_after(store, Stamp(1000), body) };
    replies_to(store, &entry)
}

fn as_client(store: &mut Store, id: u8, line: &str) -> String {
    send(store, client_id(NodeId(id)), batch_of(&[line]))
}

/// Lets node 1 propose that the group adopt `catalog`, which includes the policy on who may write.
fn fence(store: &mut Store, catalog: &Catalog) -> String {
    send(store, NodeId(1), batch(FENCE, &[&catalog.encode()]).to_vec())
}

fn genesis() -> Catalog {
    catalog("raft", 0, &["a:pbft:a:"])
}

/// The store of a zero-trust group with the key `a:k`. Client 64 may write everything, and client 65 only
/// `a:own*`.
fn guarded() -> Store {
    let (mut store, mut policy) =
        (store_of(&genesis(), 3).closed(), Policy::new(GroupId(3), key(1).public()));
    assert!(as_client(&mut store, 65, "SET a:k 0").starts_with("-TRYAGAIN"));
    policy.writers.rules.insert(NodeId(65), encode_list(&["~a:own*", "+@all", "-script"]));
    let mut next = Catalog { version: 2, ..genesis().with_policy(policy) };
    next.sign(&operator());
    assert_eq!(fence(&mut store, &next), "+OK");
    assert_eq!(as_client(&mut store, 64, "SET a:k 1"), "+OK");
    store
}

#[test]
fn a_node_changes_nothing_with_any_opcode_or_catalog() {
    let mut store = guarded();
    for (version, signer, reply) in [(1, operator(), "+CONFLICT"), (3, key(1), "-ERR")] {
        let mut trusting = Catalog { version, ..genesis() };
        trusting.sign(&signer);
        assert!(fence(&mut store, &trusting).starts_with(reply));
    }
    let before = store.memory();
    for node in [NodeId(1), client_id(NodeId(1))] {
        for (op, count) in Op::ALL
            .iter()
            .flat_map(|op| (0..8).map(|count| (*op, count)))
            .filter(|(op, count)| op.accepts(*count))
        {
            let body = encode(op, &[&b"a:k"[..], b"1", b"1", b"1", b"1", b"1", b"1"][..count]);
            let reply = send(&mut store, node, body.clone());
            let is_write = !op.is_read() && !op.is_internal() && !matches!(op, Op::Exec | Op::Watch);
            assert!(!is_write || reply.starts_with("-NOPERM this class"), "{op:?}: {reply}");
            send(&mut store, node, exec(1, 0, &body));
        }
        assert!(send(&mut store, node, batch(IMPORT, &[&[0; 20], b""]).to_vec()).starts_with("-NOPERM"));
        assert_eq!(send(&mut store, node, exec(1, 0, &batch_of(&["STRLEN a:k", "TTL a:k"]))), "[:1 :-1]");
    }
    assert_eq!(store.memory(), before);
    let mut closed = store_of(&genesis(), 1).closed();
    as_client(&mut closed, 64, "GET k");
    assert_eq!(restore(&transferred(&mut closed)).digest(), closed.digest());
    assert_ne!(store_of(&genesis(), 1).digest(), store_of(&genesis(), 1).closed().digest());
}

#[test]
fn the_rules_of_a_client_hold_inside_transactions_scripts_and_indexes() {
    let mut store = guarded();
    assert_eq!(as_client(&mut store, 64, "FT.CREATE a:i PREFIX 1 a: SCHEMA t TEXT"), "+OK");
    let refused = [
        "SET a:k 2",
        "FLUSHALL",
        "RENAME a:k a:own",
        "FT.DROPINDEX a:i DD",
        "SCRIPT FLUSH",
        "EVAL redis.call([[DEL]],[[a:k]]) 0",
    ];
    for line in refused {
        let reply = as_client(&mut store, 65, line);
        assert!(reply.contains("NOPERM User client-65"), "{line}: {reply}");
    }
    let transaction = exec(1, 0, &batch_of(&["SET a:own 1", "DEL a:k"]));
    assert!(send(&mut store, client_id(NodeId(65)), transaction).starts_with("-EXECABORT"));
    assert_eq!(as_client(&mut store, 65, "INCR a:own"), ":1");
    assert_eq!(as_client(&mut store, 64, "INCR a:k"), ":2");
}
