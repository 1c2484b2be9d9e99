//! Tests the aspects of streams that a comparison with redis-server cannot cover: the log's time, long
//! entries, snapshots, `ONCE`, and events.

use super::support::{OPTIONS, call, keyspace, tick};
use super::transactions::{restore, snapshot, transferred};
use crate::Store;
use crate::table::collection::Type;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{SharedCounter, Stamp};
use quorate_resp::Op;
use quorate_resp::named::{ClientId, NAME_BYTES_MAX, Name};

/// Advances the log's time to `now`, runs the command, and returns its reply.
fn say_at(store: &mut Store, now: u64, line: &str) -> String {
    tick(store, Stamp(now));
    call(store, Stamp(now), 0, &line.split(' ').map(Vec::from).collect::<Vec<_>>())
}

fn say(store: &mut Store, line: &str) -> String {
    say_at(store, 1000, line)
}

/// Each row has the log's time in milliseconds, a command, and the expected reply.
#[test]
fn ids_and_idle_times_follow_the_log() {
    let mut store = Store::new(OPTIONS);
    for (now, line, reply) in [
        (1000, "XADD s * a 1", r#""1000-0""#),
        (1000, "XADD s * a 2", r#""1000-1""#),
        (1000, "XADD s 5000-* a 3", r#""5000-0""#),
        (2000, "XADD s * a 4", r#""5000-1""#),
        (2000, "XGROUP CREATE s g 0", "+OK"),
        (2000, "XREADGROUP GROUP g ann COUNT 1 STREAMS s >", r#"[["s" [["1000-0" ["a" "1"]]]]]"#),
        (2400, "XREADGROUP GROUP g ann COUNT 1 STREAMS s >", r#"[["s" [["1000-1" ["a" "2"]]]]]"#),
        (2500, "XPENDING s g IDLE 500 - + 9", r#"[["1000-0" "ann" :500 :1]]"#),
        (2500, "XCLAIM s g bob 501 1000-0 JUSTID", "[]"),
        (2600, "XAUTOCLAIM s g bob 500 -", r#"["0-0" [["1000-0" ["a" "1"]]] []]"#),
        (2700, "XCLAIM s g bob 0 1000-1 IDLE 50 JUSTID", r#"["1000-1"]"#),
        (3000, "XPENDING s g - + 9 bob", r#"[["1000-0" "bob" :400 :2] ["1000-1" "bob" :350 :1]]"#),
        (3000, "XGROUP DELCONSUMER s g bob", ":2"),
        (3000, "XINFO CONSUMERS s g", r#"[["name" "ann" "pending" :0 "idle" :600 "inactive" :600]]"#),
    ] {
        assert_eq!(say_at(&mut store, now, line), reply, "{line}");
    }
}

#[test]
fn a_long_stream_survives_snapshots_and_gives_its_memory_back() {
    let (mut store, long) = (Store::new(OPTIONS), "v".repeat(70_000));
    for id in 1..=1050 {
        say(&mut store, &format!("XADD s {id} f {} g h", if id % 500 == 0 { &long[..] } else { "v" }));
    }
    say(&mut store, "XGROUP CREATE s g 0");
    say(&mut store, "XREADGROUP GROUP g ann COUNT 700 STREAMS s >");
    assert_eq!(say(&mut store, "XTRIM s MAXLEN ~ 800"), ":200");
    for bytes in [snapshot(&mut store), transferred(&mut store)] {
        let mut copy = restore(&bytes);
        assert_eq!(copy.digest(), store.digest());
        assert!(say(&mut copy, "XRANGE s 500 500") == format!(r#"[["500-0" ["f" "{long}" "g" "h"]]]"#));
        assert_eq!(say(&mut copy, "XPENDING s g"), r#"[:700 "1-0" "700-0" [["ann" "700"]]]"#);
    }
    for (line, reply) in [("XDEL s 1000", ":1"), ("XTRIM s MINID 2000", ":849"), ("XGROUP DESTROY s g", ":1")]
    {
        assert_eq!(say(&mut store, line), reply);
    }
    (0..20).for_each(|_| tick(&mut store, Stamp(1000)));
    assert!(store.memory() < 2000, "{}", store.memory());
}

/// A command inside `ONCE` gets the same reply as without it, and so does its retry.
#[test]
fn a_named_read_or_pop_has_the_reply_of_a_plain_one_and_repeats_it() {
    let (mut plain, mut named) = (Store::new(OPTIONS), Store::new(OPTIONS));
    for line in [
        "XADD s 1 a _",
        "XADD s 2 b *2",
        "XADD t 1 c 3",
        "XGROUP CREATE s g 0",
        "XGROUP CREATE t g 0",
        "ZADD z 1.5 a 2 b",
    ] {
        assert_eq!(say(&mut plain, line), say(&mut named, line));
    }
    for (sequence, (op, line)) in (1..).zip([
        (Op::Xreadgroup, "GROUP g c STREAMS s t > >"),
        (Op::Xreadgroup, "GROUP g c STREAMS s >"),
        (Op::Xdel, "s 1"),
        (Op::Xreadgroup, "GROUP g c STREAMS t s 1 0"),
        (Op::Bzpopmin, "z 0"),
        (Op::Bzmpop, "0 1 z MAX"),
    ]) {
        let name =
            Name { op, is_full: false, sequence, quota: 0, client: ClientId::parse(b"1000-a").unwrap() };
        let mut argv = vec![b"ONCE".to_vec(), name.encode(&mut [0; NAME_BYTES_MAX]).to_vec()];
        argv.extend(line.split(' ').map(Vec::from));
        let expected = say(&mut plain, &format!("{} {line}", op.name()));
        (0..2).for_each(|_| assert_eq!(call(&mut named, Stamp(1000), 0, &argv), expected));
    }
}

/// Each row has the log's time, a command, and the expected events, each as a key and an event name (or a
/// channel and a message).
#[test]
fn commands_and_expiry_leave_their_events() {
    let mut store = Store::new(OPTIONS);
    keyspace(&mut store).events().listen(SharedCounter::new(u64::MAX));
    for (now, line, expected) in [
        (1000, "SET k 1 PX 100", "k set, k expire"),
        (1000, "SET k 2 NX", ""),
        (1000, "INCR k", "k incrby"),
        (1100, "GET k", "k expired"),
        (1100, "MSET a 1 b 2", "a set, b set"),
        (1100, "GETEX a EX 9", "a expire"),
        (1100, "PERSIST a", "a persist"),
        (1100, "RENAME a c", "a rename_from, c rename_to"),
        (1100, "DEL a b", "b del"),
        (1100, "HSET h f v", "h hset"),
        (1100, "HDEL h f", "h hdel, h del"),
        (1100, "XADD s MAXLEN 0 * f v", "s xadd, s xtrim"),
        (1100, "PUBLISH c hello", "c hello"),
    ] {
        say_at(&mut store, now, line);
        let events = keyspace(&mut store).events();
        let texts = events
            .iter()
            .map(|event| format!("{} {}", event.subject.escape_ascii(), event.body.escape_ascii()));
        assert_eq!(texts.collect::<Vec<_>>().join(", "), expected, "{line}");
        events.clear();
    }
}

#[test]
fn the_layout_is_fixed() {
    let mut store = Store::new(OPTIONS);
    for line in [
        "XADD s 1-2 f v",
        "XADD s 3-4 f v",
        "XDEL s 3-4",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
    ] {
        say(&mut store, line);
    }
    let stream = crate::commands::types::collection::read(&keyspace(&mut store).state, b"s", Type::Stream)
        .unwrap()
        .unwrap();
    let entries = (0..8).flat_map(|tree| stream.tree(tree).iter().map(move |entry| (tree, entry)));
    let lines = entries.map(|(tree, entry)| {
        format!("{tree} {} {}={}\n", entry.key.order, to_hex(entry.key.name), to_hex(entry.value))
    });
    assert_eq!(
        format!("{}\n{}", to_hex(stream.meta()), lines.collect::<String>()),
        include_str!("streams.hex")
    );
}
