//! Tests searches inside wrappers: `ONCE`, transactions, a user's scope, and staged (uploaded) commands.
//!
//! `ONCE` gives a command a name, so that a retry does not run it again, and `wrap` builds such a *named*
//! command. `prepare` does one bounded step of a search before it runs. `old_store_with` makes a store at
//! feature level 3.

use super::steps::filled;
use super::{keyspace, old_store_with, store_with};
use crate::Store;
use crate::commands::search::BatchKind;
use crate::tests::named::{CLIENT, exec, name, wrap};
use crate::tests::support::apply_batch;
use crate::tests::transactions::batch_of;
use quorate_core::base::{Prng, Stamp};
use quorate_resp::Op;
use quorate_resp::batch::{Frames, encode};
use quorate_resp::blob::{Part, Reference};

fn apply(store: &mut Store, body: Vec<u8>) -> String {
    let replies = apply_batch(store, Stamp(0), 0, body);
    String::from_utf8(replies.bytes).unwrap()
}

#[test]
fn a_wrapped_search_is_prepared_in_steps() {
    let (store, search) = (&mut filled("L2", &mut Prng::from_seed(1)), "FT.SEARCH i dog|*at NOCONTENT");
    let (plain, named) = (batch_of(&[search]), wrap(name(CLIENT, 1), 0, &exec(0, &[search])));
    apply(store, plain.clone());
    apply(store, encode(Op::Stage, &[&[1; 24], &[0; 4], &named]));
    // The entry before the staged command can be from any node.
    keyspace(store).state.entry.origin.node.0 ^= 1;
    let staged =
        encode(Op::Staged, &[&[1; 24], &Reference::encode([Part { chunk: 0, len: named.len() }]), &[0; 8]]);
    let scoped = [encode(Op::Scope, &[b""]), named.clone()].concat();
    for body in [wrap(name(CLIENT, 1), 0, &plain), named, scoped, staged] {
        let (keyspace, kind) = (keyspace(store), BatchKind::Entry { has_replies: false });
        let steps = (0..1000).take_while(|_| !keyspace.prepare(&body, kind).is_ready).count();
        assert!(3 < steps, "{steps}");
        let args = Frames::new(&plain).next().unwrap().args();
        assert!(
            keyspace.state.local.search.take_job(Op::FtSearch, args).is_some_and(|job| 10 <= job.hit_count())
        );
    }
}

#[test]
fn a_named_command_has_its_usual_shape_in_resp2() {
    let lines = ["FT.CREATE i SCHEMA t TEXT SORTABLE NOSTEM g TAG", "HSET a t dog g x", "HSET b t dog,cat"];
    let commands = [
        "FT.SEARCH i dog WITHSCORES",
        "FT.SEARCH i dog NOCONTENT",
        "FT.SEARCH i cow",
        "FT.SEARCH none dog",
        "FT.AGGREGATE i * GROUPBY 1 @g",
        "FT.AGGREGATE i *",
        "FT.INFO i",
        "JSON.SET j $ [1,2.0,true]",
        "JSON.TYPE j",
        "JSON.TYPE j $[*]",
        "JSON.TYPE none",
        "JSON.NUMINCRBY j $[*] 0",
        "JSON.NUMINCRBY j [0] 0",
        "JSON.NUMINCRBY j [2] 0",
    ];
    let (store, bodies) = (&mut store_with(&lines), commands.map(|command| batch_of(&[command])));
    for (sequence, body) in (1..).zip(bodies.iter().chain([&exec(0, &commands)])) {
        assert_eq!(apply(store, wrap(name(CLIENT, sequence), 0, body)), apply(store, body.clone()));
    }
    let old = apply(&mut old_store_with(&lines), wrap(name(CLIENT, 1), 0, &bodies[0]));
    assert!(old.starts_with("*10\r\n+attributes"), "{old}");
}
