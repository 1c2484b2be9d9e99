//! Tests scripts in a store that has reached its memory limit, and the freeing of the chunks of large values
//! that one log entry creates and then replaces.
//!
//! `V3` is feature level 3, and `V4` is 4.

use super::sha1;
use super::tests::{NOW, batch};
use crate::commands::execute;
use crate::tests::support::{OPTIONS, apply_batch, store_at};
use crate::transcript::{argv, render};
use crate::{Keyspace, Store};
use quorate_core::base::level::{V3, V4};
use quorate_resp::Op;
use quorate_resp::acl::encode_list;
use quorate_resp::batch::{Reader, encode};
use quorate_resp::named::{ClientId, Name};
use quorate_resp::transaction::Ticket;

const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == 'mine' then return redis.call('DEL', KEYS[1]) end return 0";
const GROW: &str =
    "redis.call('DEL', 'none') for i = 1, 500 do redis.call('APPEND', 'grown', ('x'):rep(4000)) end";

/// Wraps a command in one of the ways in which it can arrive: alone, in a transaction, in `ONCE`, or from a
/// user with a memory quota.
type Wrap = fn(Vec<u8>) -> Vec<u8>;

fn alone(body: Vec<u8>) -> Vec<u8> {
    body
}

fn in_transaction(body: Vec<u8>) -> Vec<u8> {
    encode(Op::Exec, &[&Ticket { connection: 1, token: 0 }.encode(), &body])
}

/// Wraps a command in `ONCE`, which gives it a name so that a retry does not run it again.
fn named(body: Vec<u8>) -> Vec<u8> {
    let (command, mut buffer) = (Reader::new(&body).next().unwrap(), [0; _]);
    let id = format!("{}-{}", NOW.0, sha1(&body));
    let client = ClientId::parse(id.as_bytes()).unwrap();
    let name = Name { op: command.op, is_full: false, sequence: 1, quota: 0, client }.encode(&mut buffer);
    encode(Op::Once, &[name].into_iter().chain(command.args()).collect::<Vec<_>>())
}

fn with_quota(body: Vec<u8>) -> Vec<u8> {
    [encode(Op::Scope, &[&encode_list(&argv("u ~* +@all memory=1048576"))]), body].concat()
}

/// Applies a batch, and returns its last reply.
fn apply(store: &mut Store, memory_mib_max: u32, body: Vec<u8>) -> String {
    let replies = apply_batch(store, NOW, memory_mib_max, body);
    let start = replies.ends.iter().nth_back(1).map_or(0, |end| *end as usize);
    render(&replies.bytes[start..]).unwrap().0.trim_matches(['[', ']']).to_string()
}

/// A store that holds a little more than 1 MiB.
fn full_store(level: u64) -> Store {
    let mut store = store_at(level);
    let commands = batch(&[
        &["SETRANGE", "fill", "1048575", "x"],
        &["SET", "lock", "mine"],
        &["RPUSH", "jobs", "a", "b"],
    ]);
    apply(&mut store, 0, commands);
    store
}

/// The *overdraft* is the amount by which a running script may exceed the limit, here an eighth of 1 MiB.
/// Each of the `ways` has a wrapper, the store's memory limit in MiB (0 for none), and the expected error
/// code.
#[test]
fn a_full_store_runs_scripts_by_the_rules_of_redis_and_grows_only_by_the_overdraft() {
    let ways: [(Wrap, u32, &str); 4] =
        [(alone, 1, "OOM"), (in_transaction, 1, "OOM"), (named, 1, "OOM"), (with_quota, 0, "QUOTA")];
    for (way, (wrap, mib, code)) in ways.into_iter().enumerate() {
        let mut store = full_store(V4);
        let mut ask = |argv: &[&str]| apply(&mut store, mib, wrap(batch(&[argv])));
        let (refused, stopped) =
            (&*format!("-{code} "), &*format!("-ERR the script failed after it had written: {code}"));
        for (script, expected) in [
            ("return redis.call('SET', 'k', 1)", refused),
            ("#!lua\nreturn 1", refused),
            ("#!lua flags=no-writes\nreturn redis.call('LLEN', 'jobs')", ":2"),
            ("#!lua flags=allow-oom\nreturn redis.call('INCR', 'k')", ":1"),
            ("#!lua flags=allow-oom\nreturn redis.call('SET', 'k', ('x'):rep(2e6))", refused),
            ("return redis.call('RPUSH', 'running', redis.call('LPOP', 'jobs'))", ":1"),
            (GROW, stopped),
            (GROW, stopped),
        ] {
            let reply = ask(&["EVAL", script, "0"]);
            assert!(reply.starts_with(expected), "way {way}, {script}: {reply}");
        }
        let sha = sha1(RELEASE.as_bytes());
        assert_eq!(ask(&["SCRIPT", "LOAD", RELEASE]), format!("\"{sha}\""));
        assert_eq!(ask(&["EVALSHA", &sha, "1", "lock"]), ":1");
        assert!(store.memory().abs_diff(9 << 17) < 8000, "way {way}: {}", store.memory());
    }
}

#[test]
fn a_full_store_refuses_all_scripts_at_level_3() {
    let mut store = full_store(V3);
    let eval = batch(&[&["EVAL", RELEASE, "1", "lock"]]);
    for body in [in_transaction(eval.clone()), eval, batch(&[&["SCRIPT", "LOAD", RELEASE]])] {
        assert!(apply(&mut store, 1, body).contains("OOM "));
    }
}

/// A script that creates and deletes a large value `count` times.
fn scratch_loop(count: usize) -> Vec<u8> {
    let script = "for i = 1, ARGV[1] do redis.call('DEL', 's') redis.call('SETRANGE', 's', 2e6 + i, i) end";
    batch(&[&["EVAL", script, "0", &count.to_string()]])
}

/// Like `scratch_loop`, as plain commands.
fn scratch_commands(count: usize) -> Vec<u8> {
    batch(&[&["DEL", "s"], &["SETRANGE", "s", "1100000", "x"]]).repeat(count)
}

/// Runs a command without the garbage collection at the end of its entry. Returns the bytes of the chunks
/// that no value uses any more, and of those among them that are still kept for readers.
fn abandoned(level: u64, body: &[u8]) -> (u64, u64) {
    let mut state = Keyspace::new(OPTIONS).state;
    state.level = level;
    Reader::new(body).for_each(|command| execute::execute(&mut state, &command, None));
    (state.table.blobs().retired_bytes(), state.table.blobs().held_bytes())
}

#[test]
fn abandoned_chunks_are_packed_or_collected_within_the_entry() {
    for body in [scratch_loop(260), in_transaction(scratch_commands(260))] {
        let (retired, held) = abandoned(V3, &body);
        assert!(retired < 1 << 20 && held == 0, "{retired} {held}");
        let (retired, held) = abandoned(V4, &body);
        assert!(retired - held < 1 << 20 && 20 << 20 < held, "{retired} {held}");
    }
}

/// Packing (emptying the records of unused chunks early, to save memory) must not change the state. The
/// expected digests are those of a store that never packs. The loop leaves more unused chunks than may be
/// kept for readers.
#[test]
fn packing_leaves_the_same_state() {
    let digests = [scratch_loop(6500), scratch_commands(300)].map(|body| {
        let mut store = store_at(V3);
        apply(&mut store, 0, body);
        store.check();
        quorate_core::base::hex::to_hex(&store.digest().0[..8])
    });
    assert_eq!(digests, ["e01df95afe10e21b", "0101f3ffa0cca1c2"]);
}
