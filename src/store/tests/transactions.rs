//! Tests `WATCH` and `EXEC` by applying log entries to a store, and the limits on a transaction's memory,
//! reply and *work* (a deterministic measure of CPU cost). It also tests which commands each feature level
//! accepts. `FIRST` is level 1, and `CAPACITY` is level 5.
//!
//! In the log, a *ticket* ties an `EXEC` to its `WATCH`. It consists of the connection's number and a
//! *token*, which is 0 without a watch. The reply `nil-array` means that the watch has failed.

use super::support::{OPTIONS, ORIGIN, apply_batch, call, command, entry_after, load, store_at, tick};
use crate::commands::work::{SLOW_FLOAT_WORK, WORK_MAX};
use crate::snapshot::inspect;
use crate::snapshot::ranges::{Assembly, Indexing, Manifest};
use crate::table::watches::{AGE_MS_MAX, KEYS_MAX, TOTAL_KEYS_MAX};
use crate::transcript::{argv, render};
use crate::{Replies, Store, id_of};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{NodeId, Origin, Stamp, level};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_core::wire::Entry;
use quorate_resp::transaction::{TIME, Ticket};
use quorate_resp::{Op, batch};

const NOW: Stamp = Stamp(1000);

pub(crate) fn batch_of(lines: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    lines.iter().for_each(|line| _ = command(&mut body, 0, &argv(line)));
    body
}

/// Encodes a `WATCH` of the space-separated `keys`. `previous` is the token of the connection's earlier
/// `WATCH` that this one extends, or 0.
pub(super) fn watch(connection: u32, token: u64, previous: u64, keys: &str) -> Vec<u8> {
    let (mut body, tickets) = (Vec::new(), Ticket { connection, token }.encode_after(previous));
    batch::write(
        &mut body,
        Op::Watch,
        0,
        [&tickets[..]].into_iter().chain(keys.split(' ').map(str::as_bytes)),
    );
    body
}

/// Encodes an `EXEC` with the encoded commands `steps`.
pub(crate) fn exec(connection: u32, token: u64, steps: &[u8]) -> Vec<u8> {
    batch::encode(Op::Exec, &[&Ticket { connection, token }.encode(), steps])
}

/// Applies the entry, and returns its replies, separated by ` | `.
pub(super) fn replies_to(store: &mut Store, entry: &Entry) -> String {
    let (mut replies, mut texts, mut start) = (Replies::default(), Vec::new(), 0);
    store.apply(entry, Some(&mut replies));
    for end in replies.ends {
        let (text, rest) = render(&replies.bytes[start..end as usize]).expect("a whole reply");
        assert!(rest.is_empty());
        texts.push(text);
        start = end as usize;
    }
    texts.join(" | ")
}

pub(crate) fn apply(store: &mut Store, body: Vec<u8>) -> String {
    replies_to(store, &entry_after(store, NOW, body))
}

/// Applies an empty transaction with this ticket, which ends the watch. Returns whether it ran, that is,
/// whether the watch was intact.
pub(super) fn runs(store: &mut Store, connection: u32, token: u64) -> bool {
    match &*apply(store, exec(connection, token, &[])) {
        "[]" => true,
        "nil-array" => false,
        other => panic!("{other}"),
    }
}

pub(crate) fn snapshot(store: &mut Store) -> Vec<u8> {
    store.begin_snapshot();
    assert!(store.snapshot_step(usize::MAX));
    let chunks: Vec<_> = std::iter::from_fn(|| store.snapshot_chunk()).collect();
    store.end_snapshot();
    chunks.concat()
}

pub(crate) fn restore(bytes: &[u8]) -> Store {
    load(id_of(bytes).unwrap(), bytes.chunks(5))
}

/// The snapshot as PBFT's state transfer rebuilds it from a manifest and buckets.
pub(super) fn transferred(store: &mut Store) -> Vec<u8> {
    let (file, mut indexing) = (snapshot(store), Indexing::begin());
    indexing.feed(&file).unwrap();
    let index = indexing.finish().unwrap();
    let manifest = Manifest::decode(&index.manifest().encode()).unwrap();
    manifest.check(&id_of(&file).unwrap(), &OPTIONS, store.digest()).unwrap();
    let (mut assembly, mut bytes) = Assembly::begin(manifest).unwrap();
    for (at, length) in index.manifest().numbers().filter_map(|number| index.place(number)) {
        let bucket = &file[at as usize..(at + length) as usize];
        assembly.bucket(bucket).unwrap();
        bytes.extend_from_slice(bucket);
    }
    [bytes, assembly.finish().unwrap()].concat()
}

/// Connection 1 watches `a`, 2 a key that expires at 1500, 3 a missing key; the key of 4 has changed.
fn watched() -> Store {
    let mut store = Store::new(OPTIONS);
    apply(&mut store, batch_of(&["SET a 1 PXAT 9223372036854775807", "SET soon 1 PX 500", "HSET h f v"]));
    let watches = [watch(1, 1, 0, "a"), watch(2, 2, 0, "soon"), watch(3, 3, 0, "no"), watch(4, 4, 0, "h")];
    apply(&mut store, [watches.concat(), batch_of(&["HSET h f v"])].concat());
    store
}

/// Asserts that the store has the watches of `watched()`: at 1500 ms, only the transactions of connections 1
/// and 3 run.
fn assert_has_the_watches(mut store: Store) {
    tick(&mut store, Stamp(1500));
    apply(&mut store, batch_of(&["SET unrelated 1"]));
    assert_eq!([1, 2, 3, 4].map(|n| runs(&mut store, n, n.into())), [true, false, true, false]);
    assert!(snapshot(&mut store).starts_with(b"QUOSNAP2"), "no watch is left");
}

#[test]
fn watches_survive_snapshots_and_state_transfer_and_are_in_the_digest() {
    let mut store = watched();
    for bytes in [snapshot(&mut store), transferred(&mut store)] {
        let mut copy = restore(&bytes);
        assert_eq!(copy.digest(), store.digest());
        assert_has_the_watches(copy);
    }
    let mut other = watched();
    apply(&mut store, watch(5, 5, 0, "x"));
    apply(&mut other, watch(5, 5, 0, "y"));
    assert_ne!(store.digest(), other.digest());
    assert_has_the_watches(watched());
}

/// The fixture is `watched()` as the first build with this format wrote it. Never regenerate it.
#[test]
fn a_stored_snapshot_with_watches_opens() {
    let hex: String = include_str!("snapshot_with_watches.hex").split_whitespace().collect();
    let bytes = from_hex(&hex).unwrap();
    assert!(bytes.starts_with(b"QUOSNAP4"));
    assert_has_the_watches(restore(&bytes));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x81;
        assert!(inspect::snapshot([&damaged], |_| {}).is_err(), "byte {at}");
    }
}

#[test]
fn expiry_counts_only_after_the_watch_and_even_if_the_key_is_not_purged_yet() {
    let mut store = Store::new(OPTIONS);
    // These are purged first, a few with each entry.
    for number in 0..1000 {
        call(&mut store, NOW, 0, &argv(&format!("SET filler{number} v PX 1")));
    }
    apply(&mut store, batch_of(&["SET a v PX 5", "SET b v PX 5"]));
    apply(&mut store, watch(1, 1, 0, "a"));
    let later = entry_after(&store, Stamp(2000), [watch(2, 2, 0, "b"), exec(1, 1, &[])].concat());
    assert_eq!(replies_to(&mut store, &later), "+OK | nil-array");
    assert!(500 < store.len());
    tick(&mut store, Stamp(2001));
    assert!(store.is_empty() && runs(&mut store, 2, 2));
}

#[test]
fn a_transaction_does_not_run_on_a_watch_that_is_not_its_own() {
    let mut store = Store::new(OPTIONS);
    apply(&mut store, watch(1, 1, 0, "a"));
    assert!(!runs(&mut store, 1, 2), "its WATCH never arrived");
    apply(&mut store, [watch(1, 3, 0, "a"), watch(1, 5, 4, "c")].concat());
    assert!(!runs(&mut store, 1, 5), "one of three never arrived");
    for origin in [Origin { node: NodeId(2), ..ORIGIN }, Origin { boot: 2, ..ORIGIN }] {
        apply(&mut store, watch(1, 6, 0, "a"));
        let entry = Entry { origin, sequence: 1, ..entry_after(&store, NOW, exec(1, 6, &[])) };
        assert_eq!(replies_to(&mut store, &entry), "nil-array");
    }
}

#[test]
fn watches_are_limited_in_number_and_age() {
    let keys = |count: usize| (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
    let mut store = Store::new(OPTIONS);
    assert!(apply(&mut store, watch(1, 1, 0, &keys(KEYS_MAX + 1))).contains("at most 16384 keys"));
    assert!(!runs(&mut store, 1, 1));
    let fitting = (TOTAL_KEYS_MAX / KEYS_MAX) as u32;
    for connection in (0..=fitting).rev() {
        let timestamp = Stamp(store.timestamp().0 + 1);
        store.apply(&entry_after(&store, timestamp, watch(connection, 2, 0, &keys(KEYS_MAX))), None);
    }
    assert!(
        !runs(&mut store, fitting, 2) && runs(&mut store, fitting - 1, 2),
        "the oldest watch was evicted"
    );
    let last = store.timestamp();
    tick(&mut store, Stamp(last.0 + AGE_MS_MAX - 1));
    assert!(!runs(&mut store, 1, 2) && runs(&mut store, 0, 2));
}

#[test]
fn a_replica_that_makes_no_replies_reaches_the_same_state() {
    let (mut one, mut other) = (watched(), watched());
    let mut steps = batch_of(&["INCR a", "RANDOMKEY", "INCR h", "COPY h g", "KEYS g", "INCRBYFLOAT no 0.5"]);
    batch::write_frame(&mut steps, TIME, 0, std::iter::empty());
    let entry = entry_after(&one, NOW, [exec(1, 1, &steps), exec(3, 3, &steps)].concat());
    assert!(replies_to(&mut one, &entry).ends_with(r#":1 ["g"] "0.5" ["1" "0"]] | nil-array"#));
    other.apply(&entry, None);
    assert_eq!(one.digest(), other.digest());
}

#[test]
fn a_transaction_that_could_pass_the_memory_limit_is_refused_whole() {
    let mut store = Store::new(OPTIONS);
    let set = format!("SET a {}", "v".repeat(400_000));
    let mut bounded = |body: Vec<u8>| {
        let entry = Entry { memory_mib_max: 1, ..entry_after(&store, NOW, body) };
        let reply = replies_to(&mut store, &entry);
        assert!(store.memory() <= 1 << 20);
        reply
    };
    let refused = "-EXECABORT Transaction discarded because of: OOM command not allowed";
    assert!(bounded(exec(1, 0, &batch_of(&[&set, "COPY a b", "COPY b c"]))).starts_with(refused));
    assert_eq!(bounded(exec(1, 0, &batch_of(&["DBSIZE", &set, "COPY a b"]))), "[:0 +OK :1]");
    assert!(bounded(exec(1, 0, &batch_of(&["INCR n", "RENAME a x", "COPY x c"]))).starts_with(refused));
    assert!(bounded(batch_of(&["COPY a c"])).starts_with("-OOM"));
    assert!(bounded(batch_of(&[&format!("RENAME a {}", "k".repeat(400_000))])).starts_with("-OOM"));
    assert_eq!(bounded(exec(1, 0, &batch_of(&["EXISTS n c", "RENAME a x", "DEL b"]))), "[:0 +OK :1]");
}

#[test]
fn at_level_5_the_reply_to_a_transaction_is_bounded_and_its_writes_still_happen() {
    let mut store = store_at(level::V5);
    apply(&mut store, batch_of(&[&format!("SET long {}", "x".repeat(1_000_000))]));
    let steps = batch_of(&[&["GET long"; 40][..], &["GETDEL long", "INCR n"]].concat());
    let replies = apply_batch(&mut store, NOW, 0, exec(1, 0, &steps));
    assert!(replies.ends.len() == 1 && replies.bytes.len() < REPLY_BYTES_MAX + 1_000_000);
    let end = String::from_utf8_lossy(&replies.bytes[replies.bytes.len() - 1_000_700..]);
    assert!(end.contains("-ERR the reply exceeds") && end.ends_with("xxx\r\n:1\r\n"));
    assert_eq!(apply(&mut store, batch_of(&["MGET long n"])), r#"[nil "1"]"#);
}

/// Applies `body` also to a replica that is restored from a snapshot and makes no replies.
fn apply_on_two(store: &mut Store, body: Vec<u8>) -> String {
    let (mut other, entry) = (restore(&snapshot(store)), entry_after(store, NOW, body));
    let replies = replies_to(store, &entry);
    other.apply(&entry, None);
    assert_eq!(store.digest(), other.digest());
    replies
}

#[test]
fn an_entry_refuses_costly_commands_past_its_work_limit_and_runs_the_others() {
    let mut store = Store::new(OPTIONS);
    apply(&mut store, batch_of(&["SETRANGE a 8000 x", "SET small 1", "SET huge 1e4900", "HSET h f 1e-4900"]));
    let fitting = WORK_MAX.div_ceil(8002 + 64) as usize;
    let later = ["COPY a x", "INCRBYFLOAT huge 0", "HINCRBYFLOAT h f 1", "INCRBYFLOAT n 0x1p999"];
    let free = ["RENAME small s", "COPY s t", "INCRBYFLOAT t 0.5"];
    let copies = batch_of(&["COPY a b REPLACE"]).repeat(fitting);
    let transaction = exec(1, 0, &batch_of(&["INCR n", "COPY a c"]));
    let replies = apply_on_two(&mut store, [copies, batch_of(&later), batch_of(&free), transaction].concat());
    let replies: Vec<_> = replies.split(" | ").collect();
    let (copied, rest) = replies.split_at(fitting);
    assert!(copied.iter().all(|reply| *reply == ":1"));
    assert!(rest[..4].iter().all(|reply| reply.starts_with("-TRYAGAIN")), "{rest:?}");
    assert_eq!(rest[4..7], ["+OK", ":1", r#""1.5""#]);
    assert!(rest[7].starts_with("-EXECABORT Transaction discarded because of: TRYAGAIN"), "{rest:?}");
    assert_eq!(apply_on_two(&mut store, batch_of(&["EXISTS n c x", "RENAME a x"])), ":0 | +OK");
}

/// Each row has a transaction's first commands, the costly commands that follow, and how often those are
/// repeated.
#[test]
fn a_transaction_past_the_work_limit_is_refused_whole_even_if_it_creates_the_large_values() {
    let mut store = Store::new(OPTIONS);
    apply(&mut store, batch_of(&["SETRANGE stored 8000 x", "SET huge 1e4900"]));
    let floats = (WORK_MAX / SLOW_FLOAT_WORK) as usize + 1;
    for (first, repeated, count) in [
        (&[][..], &["COPY stored b REPLACE"][..], 10_000),
        (&["SETRANGE a 1048576 x"], &["RENAME a b", "RENAME b a"], 40),
        (&["COPY stored a", "RENAME a a", "RENAME a b c"], &["COPY a b REPLACE"], 10_000),
        (&[], &["INCRBYFLOAT huge 0"], floats),
        (&["RENAME huge a"], &["INCRBYFLOAT a 0"], floats),
        (&["MSET b 1 a 1e4900"], &["INCRBYFLOAT a 0"], floats),
        (&["SET a 1e49", "APPEND a 00"], &["INCRBYFLOAT a 0"], floats),
        (&["HINCRBYFLOAT h f 1e4900"], &["HINCRBYFLOAT h f 0"], floats),
    ] {
        let steps = [batch_of(&["INCR n"]), batch_of(first), batch_of(repeated).repeat(count)].concat();
        let reply = apply_on_two(&mut store, exec(1, 0, &steps));
        assert!(reply.starts_with("-EXECABORT") && reply.ends_with("split it"), "{first:?} {repeated:?}");
        assert_eq!(store.len(), 2);
    }
}

#[test]
fn a_record_larger_than_the_work_limit_can_be_renamed_and_copied() {
    let mut store = Store::new(OPTIONS);
    let (value, mut body) = (vec![b'v'; 1 << 20], Vec::new());
    for field in 0..=WORK_MAX >> 20 {
        batch::write(&mut body, Op::Hset, 0, [&b"h"[..], &field.to_le_bytes(), &value].into_iter());
    }
    apply(&mut store, body);
    assert_eq!(apply(&mut store, exec(1, 0, &batch_of(&["RENAME h a", "COPY a b"]))), "[+OK :1]");
    assert!(apply(&mut store, batch_of(&["COPY a b REPLACE"; 2])).starts_with(":1 | -TRYAGAIN"));
}

#[test]
fn small_values_never_reach_the_work_limit() {
    let mut store = Store::new(OPTIONS);
    let lines = ["SET a v", "COPY a b REPLACE", "HSET t f v", "RENAME t h", "INCRBYFLOAT n 1.5e-07"];
    let steps = batch_of(&lines).repeat(5000);
    for body in [exec(1, 0, &steps), steps] {
        assert!(!apply(&mut store, body).contains('-'));
    }
}

#[test]
fn keys_is_charged_for_empty_buckets_and_the_same_after_a_snapshot() {
    let mut store = Store::new(OPTIONS);
    (0..500)
        .for_each(|key| _ = apply(&mut store, batch_of(&[&format!("SET {key} v"), &format!("DEL {key}")])));
    let restored = restore(&snapshot(&mut store));
    let spent = |mut store: Store| {
        let mut replies = Replies::default();
        store.read(&batch_of(&["KEYS *"]), &mut replies);
        replies.spent
    };
    let [emptied, restored] = [store, restored].map(spent);
    assert!(1 << OPTIONS.bucket_bits <= emptied && emptied == restored, "{emptied} {restored}");
}

/// A batch with a command of this opcode between two `INCR n`.
fn with_opcode(opcode: u8) -> Vec<u8> {
    let mut body = batch_of(&["INCR n"]);
    batch::write_frame(&mut body, opcode, 0, [&b"n"[..], b"1"].into_iter());
    [body, batch_of(&["INCR n"])].concat()
}

#[test]
fn a_transaction_with_a_step_that_cannot_be_read_runs_nothing() {
    let mut store = Store::new(OPTIONS);
    let cut = batch_of(&["INCR n", "INCR n"])[..20].to_vec();
    for steps in [with_opcode(250), with_opcode(Op::Exec as u8), with_opcode(Op::Watch as u8), cut] {
        assert!(apply(&mut store, exec(1, 0, &steps)).starts_with("-EXECABORT"));
    }
    assert!(store.is_empty());
}

#[test]
fn from_level_2_on_an_unknown_opcode_gets_an_error_and_the_batch_continues() {
    let (mut store, mut silent) = (Store::new(OPTIONS), Store::new(OPTIONS));
    let replies = apply(&mut store, with_opcode(250));
    assert!(replies.starts_with(":1 | -ERR unknown command (opcode 250) at feature level 6;"), "{replies}");
    assert!(replies.ends_with(" | :2"));
    silent.apply(&entry_after(&silent, NOW, with_opcode(250)), None);
    assert_eq!(store.digest(), silent.digest());
    let mut replies = Replies::default();
    store.read(&with_opcode(250), &mut replies);
    assert_eq!(replies.ends.len(), 3);
}

#[test]
fn level_1_executes_exactly_what_release_0_1_0_does() {
    let at_level_1 = || store_at(level::V1);
    let known = |opcode: &u8| matches!(opcode, 1..=15 | 20..=33 | 40..=51);
    for opcode in (0..=u8::MAX).filter(|opcode| !known(opcode)) {
        let (mut store, mut replies) = (at_level_1(), Replies::default());
        assert_eq!(apply(&mut store, with_opcode(opcode)), ":1", "opcode {opcode} ends the batch");
        store.read(&with_opcode(opcode), &mut replies);
        assert_eq!(replies.ends.len(), 1);
    }
    let mut store = at_level_1();
    apply(&mut store, batch_of(&["SET s v", "HSET h f v"]));
    for (line, reply) in [
        ("SET s v EX 10 EX 100", "-ERR syntax error"),
        ("GETEX s EX 10 EX 100", "-ERR syntax error"),
        ("SET s v IFEQ v XX", "-ERR syntax error"),
        ("SET s v IFEQ v NX", "-ERR syntax error"),
        ("SET s v IFEQ v IFEQ v", "-ERR syntax error"),
        ("HSCAN h 0 NOVALUES", "-ERR syntax error"),
        ("SCAN 0 NOVALUES", "-ERR syntax error"),
        ("SET s v PXAT 9223372036854775807", "-ERR invalid expire time in 'set' command"),
        ("PEXPIRE s 9223372036854774807", "-ERR invalid expire time in 'pexpire' command"),
    ] {
        assert_eq!(apply(&mut store, batch_of(&[line])), reply, "{line}");
    }
}
