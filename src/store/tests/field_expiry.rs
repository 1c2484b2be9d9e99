//! Tests the expiry of hash fields over time. `tests/store/collections.rs` compares the replies with those of
//! Redis.
//!
//! An expired field is invisible at once, but later entries free (*purge*) it, a bounded number at a time.
//! Field expiry needs feature level 5 (`CAPACITY`); `V4` is level 4.

use super::support::{OPTIONS, apply_batch, ask, call, keyspace, store_at, tick};
use super::transactions::{batch_of, exec, restore, runs, snapshot, transferred, watch};
use crate::Store;
use crate::transcript::argv;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Prng, SharedCounter, Stamp, level};
use std::collections::{BTreeMap, BTreeSet};

/// Advances the log's time to `now`, in milliseconds, and then runs the command.
fn at(store: &mut Store, now: u64, line: &str) -> String {
    if store.timestamp().0 < now {
        call(store, Stamp(now), 0, &argv("DEL nothing"));
    }
    ask(store, line)
}

/// Repeats `pattern`, with `#` replaced by each number below `count`.
fn each(pattern: &str, count: usize) -> String {
    (0..count).map(|number| format!(" {}", pattern.replace('#', &number.to_string()))).collect()
}

fn strings(reply: &str) -> Vec<String> {
    reply.split('"').skip(1).step_by(2).map(String::from).collect()
}

/// A store at 1000 ms. From 1001 ms on, its next 50 entries are busy freeing other expired fields, so a
/// test's own expired fields stay stored.
fn behind_with_purging() -> Store {
    let mut store = Store::new(OPTIONS);
    at(&mut store, 1000, "HSET backlog stays 1");
    assert_eq!(ask(&mut store, &format!("HSETEX backlog PX 1 FIELDS 4000 {}", each("# v", 4000))), ":1");
    store
}

/// Runs each step, a command with its expected reply, at the time `now`.
fn assert_replies(store: &mut Store, now: u64, steps: &[(&str, &str)]) {
    steps.iter().for_each(|(line, reply)| assert_eq!(at(store, now, line), *reply, "{line}"));
}

/// Removes all keyspace events, and returns the names of those for the key `h`.
fn take_events(store: &mut Store) -> String {
    let events = keyspace(store).events();
    let own = events.iter().filter(|event| event.subject == b"h");
    let names = Vec::from_iter(own.map(|event| event.body.escape_ascii().to_string())).join(" ");
    events.clear();
    names
}

#[test]
fn an_expired_field_is_invisible_before_it_is_freed() {
    let mut store = behind_with_purging();
    ask(&mut store, "HSETEX h PX 100 FIELDS 4 a 5 b 5 c 5 d 5");
    ask(&mut store, "HSET h stays 1");
    assert_replies(&mut store, 1099, &[("HPTTL h FIELDS 2 a stays", "[:1 :-1]"), ("HLEN h", ":5")]);
    let steps = [
        ("HMGET h a stays", "[nil \"1\"]"),
        ("HGETALL h", "[\"stays\" \"1\"]"),
        ("HSCAN h 0", "[\"0\" [\"stays\" \"1\"]]"),
        ("HRANDFIELD h -2", "[\"stays\" \"stays\"]"),
        ("HLEN h", ":1"),
        ("HEXISTS h a", ":0"),
        ("HSTRLEN h a", ":0"),
        ("HTTL h FIELDS 1 a", "[:-2]"),
        ("HPERSIST h FIELDS 1 a", "[:-2]"),
        ("HEXPIRE h 9 FIELDS 1 a", "[:-2]"),
        ("HGETEX h PERSIST FIELDS 1 a", "[nil]"),
        ("HGETDEL h FIELDS 1 a", "[nil]"),
        ("HDEL h a", ":0"),
        ("HSETEX h FXX FIELDS 1 a 1", ":0"),
        ("EVAL \"return redis.call('hkeys', KEYS[1])\" 1 h", "[\"stays\"]"),
        ("COPY h copy", ":1"),
        ("HVALS copy", "[\"1\"]"),
        ("HINCRBY h a 1", ":1"),
        ("HSETNX h b 1", ":1"),
        ("HSETEX h KEEPTTL FIELDS 1 c 1", ":1"),
        ("HTTL h FIELDS 4 a b c d", "[:-1 :-1 :-1 :-2]"),
        ("HDEL h a b c stays", ":4"),
        ("EXISTS h", ":0"),
    ];
    assert_replies(&mut store, 1100, &steps);
    assert!(store.next_deadline() < Some(Stamp(1100)), "the purge has not caught up");
    store.check();
}

#[test]
fn a_hash_ends_with_its_last_field_before_it_is_freed() {
    let mut store = behind_with_purging();
    for key in ["h", "g", "f"] {
        ask(&mut store, &format!("HSETEX {key} PX 50 FIELDS 1 a 1"));
        ask(&mut store, &format!("HSETEX {key} PX 100 FIELDS 1 b 1"));
        ask(&mut store, &format!("PEXPIRE {key} 9000"));
    }
    assert_replies(&mut store, 1099, &[("EXISTS h g f", ":3"), ("PTTL h", ":8901")]);
    let steps = [
        ("EXISTS h g f", ":0"),
        ("TYPE h", "+none"),
        ("KEYS ?", "[]"),
        ("MEMORY USAGE h", "nil"),
        ("DUMP h", "nil"),
        ("RENAME h x", "-ERR no such key"),
        ("DBSIZE", ":4"),
        ("RPUSH g 1", ":1"),
        ("DEL f", ":0"),
        ("HSET h c 1", ":1"),
        ("PTTL h", ":-1"),
    ];
    assert_replies(&mut store, 1100, &steps);
    store.check();
}

#[test]
fn entries_without_commands_free_fields_in_bounded_steps() {
    let mut store = Store::new(OPTIONS);
    at(&mut store, 1000, &format!("HSETEX h PX 10 FIELDS 5000 {}", each("# v", 5000)));
    ask(&mut store, "HSETEX h PX 20 FIELDS 1 last v");
    assert_eq!(store.next_deadline(), Some(Stamp(1010)));
    let full = store.memory();
    tick(&mut store, Stamp(1010));
    assert!((full / 10..full / 3).contains(&store.memory()), "{} of {full} bytes", store.memory());
    tick(&mut store, Stamp(1010));
    assert_eq!((store.next_deadline(), store.len()), (Some(Stamp(1020)), 1));
    tick(&mut store, Stamp(1020));
    assert_eq!((store.next_deadline(), store.len(), store.memory()), (None, 0, 0));
}

/// Each row has a time, a command, and the keyspace events expected for `h`.
#[test]
fn changes_and_expiry_leave_the_events_of_redis() {
    let mut store = Store::new(OPTIONS);
    keyspace(&mut store).events().listen(SharedCounter::new(u64::MAX));
    for (now, line, expected) in [
        (1000, "HSETEX h PX 100 FIELDS 3 a 1 b 2 c 3", "hset hexpire"),
        (1000, "HPEXPIRE h 200 NX FIELDS 2 a z", ""),
        (1000, "HPEXPIRE h 200 FIELDS 1 a", "hexpire"),
        (1000, "HPERSIST h FIELDS 1 b", "hpersist"),
        (1000, "HGETEX h PERSIST FIELDS 1 b", ""),
        (1000, "HGETEX h EX 0 FIELDS 1 b", "hdel"),
        (1100, "HLEN h", "hexpired"),
        (1200, "HLEN h", "hexpired del"),
        (1200, "HSETEX h PXAT 5 FIELDS 1 a 1", "hset hdel del"),
        (1200, "HSETEX h FIELDS 2 a 1 b 2", "hset"),
        (1200, "HEXPIRE h 0 FIELDS 1 a", "hdel"),
        (1200, "HGETDEL h FIELDS 1 b", "hdel del"),
    ] {
        at(&mut store, now, line);
        assert_eq!(take_events(&mut store), expected, "{line}");
    }
}

#[test]
fn the_expiry_of_a_field_ends_a_watch_and_changes_the_version() {
    let mut store = behind_with_purging();
    ask(&mut store, "HSET h a 1 b 2");
    ask(&mut store, "HPEXPIRE h 100 FIELDS 1 a");
    let version = ask(&mut store, "KEYVERSION h");
    (1..=2).for_each(|connection| _ = apply_batch(&mut store, Stamp(1000), 0, watch(connection, 1, 0, "h")));
    for line in
        ["HPERSIST h FIELDS 1 b", "HEXPIRE h 9 XX FIELDS 1 b", "HGETEX h FIELDS 1 a", "HGETDEL h FIELDS 1 z"]
    {
        at(&mut store, 1099, line);
    }
    assert!(runs(&mut store, 1, 1) && version == ask(&mut store, "KEYVERSION h"));
    assert_ne!(at(&mut store, 1100, "KEYVERSION h"), version);
    assert!(!runs(&mut store, 2, 1));
}

#[test]
fn an_index_loses_a_field_when_it_expires() {
    let mut store = behind_with_purging();
    ask(&mut store, "FT.CREATE i PREFIX 1 h SCHEMA a TAG b TAG");
    ask(&mut store, "HSETEX h PX 100 FIELDS 1 a x");
    ask(&mut store, "HSETEX h PX 200 FIELDS 1 b y");
    ask(&mut store, "HSETEX h PX 150 FIELDS 1 unindexed z");
    assert_replies(
        &mut store,
        1099,
        &[("FT.SEARCH i @a:{x} NOCONTENT", "[:1 \"h\"]"), ("PEXPIRE h 9000", ":1")],
    );
    assert_replies(&mut store, 1100, &[("FT.SEARCH i @a:{x}", "[:0]")]);
    assert_eq!(strings(&ask(&mut store, "FT.SEARCH i @b:{y}")).len(), 5);
    assert_replies(&mut store, 1150, &[("FT.SEARCH i @b:{y}", "[:1 \"h\" [\"b\" \"y\"]]")]);
    let mut restored = restore(&snapshot(&mut store));
    for store in [&mut store, &mut restored] {
        assert_replies(store, 1199, &[("FT.SEARCH i *", "[:1 \"h\" [\"b\" \"y\"]]")]);
        assert_replies(store, 1200, &[("FT.SEARCH i *", "[:0]")]);
    }
    assert_eq!((store.memory(), store.digest()), (restored.memory(), restored.digest()));
}

/// A deadline takes memory. A full store still sets some, until it exceeds its limit by a fixed margin.
#[test]
fn a_full_store_sets_deadlines_within_its_margin() {
    let (mut store, name) = (Store::new(OPTIONS), "n".repeat(1 << 20));
    let limited = |store: &mut Store, body| apply_batch(store, Stamp(1000), 1, body).bytes;
    (0..8).for_each(|key| _ = ask(&mut store, &format!("HSET {key} {name} v")));
    assert!(limited(&mut store, batch_of(&["HSETEX 0 EX 9 FIELDS 1 a 1"])).starts_with(b"-OOM"));
    let expire = |key: usize| batch_of(&[&format!("HEXPIRE {key} 9 FIELDS 1 {name}")]);
    (0..4).for_each(|key| assert_eq!(limited(&mut store, expire(key)), b"*1\r\n:1\r\n"));
    assert!(limited(&mut store, expire(4)).starts_with(b"-OOM"));
    assert!(
        limited(&mut store, exec(1, 0, &expire(4)))
            .starts_with(b"-EXECABORT Transaction discarded because of: OOM")
    );
    assert_eq!(limited(&mut store, expire(0)), b"*1\r\n:1\r\n", "a renewal takes no memory");
}

#[test]
fn a_dump_has_the_deadlines_and_no_expired_field() {
    let mut store = behind_with_purging();
    for line in ["HSET h a 1 b 2 c 3 d 4", "HPEXPIREAT h 1100 FIELDS 1 a", "HPEXPIREAT h 1200 FIELDS 1 b"] {
        ask(&mut store, line);
    }
    ask(&mut store, "HPEXPIREAT h 9000000000000 FIELDS 1 c");
    let line = format!("RESTORE r 0 {}", at(&mut store, 1100, "DUMP h"));
    for (now, expected) in [(1000, "[:-2 :1200 :9000000000000 :-1]"), (1200, "[:-2 :-2 :9000000000000 :-1]")]
    {
        let steps = [(&line[..], "+OK"), ("HPEXPIRETIME r FIELDS 4 a b c d", expected)];
        assert_replies(&mut Store::new(OPTIONS), now, &steps);
    }
    assert!(ask(&mut store_at(level::V4), &line).contains("the expiry times of hash fields"));
    ask(&mut store, "HDEL h c d");
    let line = format!("RESTORE h 0 {} REPLACE", ask(&mut store, "DUMP h"));
    ask(&mut store, "HSET h e 5");
    assert_replies(&mut store, 1200, &[(&line[..], "+OK"), ("EXISTS h", ":0")]);
}

#[test]
fn level_4_refuses_the_commands_as_its_release_does() {
    let mut store = store_at(level::V4);
    ask(&mut store, "HSET h a 1");
    assert!(ask(&mut store, "HEXPIRE h 9 FIELDS 1 a").starts_with("-ERR unknown command (opcode 105)"));
    assert!(ask(&mut store, "EVAL \"return redis.call('hsetex')\" 0").contains("fields cannot expire"));
    assert_eq!(ask(&mut store, "SETACL user u +hexpire"), "+OK");
    assert!(ask(&mut store, "SETACL user u +hsetex").contains("needs feature level 5"));
}

/// A value and a deadline. `u64::MAX` stands for none, and is -1 in a reply.
type Field = (u64, u64);
type Model = BTreeMap<String, Field>;

/// Makes a random change, and returns the command that does the same.
fn change(model: &mut Model, prng: &mut Prng, now: u64) -> String {
    let (first, count) = (prng.below(400), if prng.chance(1, 4) { 1 + prng.below(300) } else { 1 });
    let names = Vec::from_iter((first..first + count).map(|number| format!("f{number}")));
    let (deadline, value) = (now + prng.below(4) * 20, prng.below(9));
    let (list, pairs) = (names.join(" "), names.join(&format!(" {value} ")) + &format!(" {value}"));
    let mut apply = |change: &dyn Fn(Option<Field>) -> Option<Field>| {
        for name in &names {
            let new = change(model.remove(name));
            model.extend(new.map(|new| (name.clone(), new)));
        }
    };
    match prng.below(7) {
        0 => {
            apply(&|_| Some((value, u64::MAX)));
            format!("HSET h {pairs}")
        }
        1 => {
            apply(&|_| Some((value, deadline)));
            format!("HSETEX h PXAT {deadline} FIELDS {count} {pairs}")
        }
        2 => {
            apply(&|old| Some((value, old.map_or(u64::MAX, |old| old.1))));
            format!("HSETEX h KEEPTTL FIELDS {count} {pairs}")
        }
        3 | 4 => {
            apply(&|old| old.map(|old| (old.0, old.1.min(deadline))));
            format!("HPEXPIREAT h {deadline} LT FIELDS {count} {list}")
        }
        5 => {
            apply(&|old| old.map(|old| (old.0, u64::MAX)));
            format!("HPERSIST h FIELDS {count} {list}")
        }
        _ => {
            apply(&|_| None);
            format!("HGETDEL h FIELDS {count} {list}")
        }
    }
}

fn assert_equal(store: &mut Store, model: &Model) {
    let all = strings(&ask(store, "HGETALL h"));
    let found = BTreeMap::from_iter(all.chunks(2).map(|pair| (&pair[0], pair[1].parse::<u64>().unwrap())));
    assert_eq!(found, BTreeMap::from_iter(model.iter().map(|(name, field)| (name, field.0))));
    assert_eq!(ask(store, "EXISTS h"), format!(":{}", model.len().min(1)));
    let sample = BTreeSet::from_iter(strings(&ask(store, "HRANDFIELD h 20")));
    assert!(sample.len() == model.len().min(20) && sample.iter().all(|name| model.contains_key(name)));
    for name in sample {
        let deadline = model[&name].1 as i64;
        assert_eq!(ask(store, &format!("HPEXPIRETIME h FIELDS 1 {name}")), format!("[:{deadline}]"));
    }
}

#[test]
fn a_hash_equals_a_plain_map_while_its_fields_expire() {
    let (mut store, mut model, prng) = (behind_with_purging(), Model::new(), &mut Prng::from_seed(1));
    let mut now = 1000;
    for step in 0..400 {
        let line = change(&mut model, prng, now);
        assert!(!ask(&mut store, &line).starts_with('-'));
        now += prng.below(5);
        at(&mut store, now, "HLEN h");
        model.retain(|_, field| now < field.1);
        assert_equal(&mut store, &model);
        if step % 100 == 20 {
            store.check();
            store = restore(&transferred(&mut store));
        }
    }
}

/// The fixture has an entry, and the snapshot after it. Never regenerate it.
#[test]
fn the_stored_format_is_fixed() {
    let lines = [
        "HSET h a 1 b 2 c 3 d 4 e 5 f 6 g 7",
        "HEXPIRE h 1 FIELDS 2 a f",
        "HPEXPIRE h 2000 FIELDS 1 b",
        "HEXPIREAT h 4 FIELDS 1 c",
        "HPEXPIREAT h 5000 FIELDS 1 d",
        "HGETEX h EX 5 FIELDS 1 e",
        "HPERSIST h FIELDS 1 f",
        "HGETDEL h FIELDS 1 g",
        "HSETEX all PX 500 FIELDS 1 a 1",
        "HTTL h FIELDS 1 a",
        "HPTTL h FIELDS 1 a",
        "HEXPIRETIME h FIELDS 1 a",
        "HPEXPIRETIME h FIELDS 1 a",
    ];
    let (mut store, fixture) = (store_at(level::V5), include_str!("field_expiry.hex"));
    apply_batch(&mut store, Stamp(1000), 0, batch_of(&lines));
    assert_eq!(format!("{}\n{}\n", to_hex(&batch_of(&lines)), to_hex(&snapshot(&mut store))), fixture);
    let mut loaded = restore(&from_hex(fixture.lines().nth(1).unwrap()).unwrap());
    let deadlines = ask(&mut loaded, "HPEXPIRETIME h FIELDS 7 a b c d e f g");
    assert_eq!(deadlines, "[:2000 :3000 :4000 :5000 :6000 :-1 :-2]");
    assert_eq!((loaded.next_deadline(), at(&mut loaded, 1500, "DBSIZE")), (Some(Stamp(1500)), ":1".into()));
}
