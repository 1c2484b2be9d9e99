//! Tests the limits on the length of one reply (`REPLY_BYTES_MAX`) and of all replies to a batch
//! (`BATCH_REPLIES_MAX`).
//!
//! It also tests the sizes from which front ends predict those lengths: the *extent* (the sizes of the
//! largest key, string and record) and the *bounds* (such sizes for each range of key hashes). `CAPACITY` is
//! feature level 5.

use super::support::{OPTIONS, apply_batch, ask, call, command, entry_after, store_at};
use super::transactions::{apply, batch_of};
use crate::transcript::argv;
use crate::{Extent, Replies, Store};
use quorate_core::base::bounds::SMALL_MAX;
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{BATCH_REPLIES_MAX, REPLY_BYTES_MAX};

const VALUE_BYTES: usize = 1 << 20;

/// A store with a long string `long`, and a hash `wide` that is too large for one reply.
fn store() -> Store {
    filled(Store::new(OPTIONS))
}

fn filled(mut store: Store) -> Store {
    let long = vec![b'v'; VALUE_BYTES];
    let mut body = Vec::new();
    command(&mut body, 0, &[b"SET".to_vec(), b"long".to_vec(), long.clone()]);
    for field in 0..REPLY_BYTES_MAX / VALUE_BYTES {
        let name = field.to_string().into_bytes();
        command(&mut body, 0, &[b"HSET".to_vec(), b"wide".to_vec(), name, long.clone()]);
    }
    let entry = entry_after(&store, Stamp(1), body);
    store.apply(&entry, None);
    store
}

/// The first bytes of each reply to a batch.
fn beginnings(replies: &Replies) -> Vec<String> {
    let mut start = 0;
    let ends = replies.ends.iter().map(|end| {
        let reply = &replies.bytes[start..*end as usize];
        start = *end as usize;
        String::from_utf8_lossy(&reply[..reply.len().min(14)]).into_owned()
    });
    ends.collect()
}

#[test]
fn an_oversized_reply_becomes_an_error_without_affecting_the_rest_of_its_batch() {
    let mut store = store();
    let (mut body, mut replies) = (Vec::new(), Replies::default());
    for line in ["GET long", "HGETALL wide", "GET long", "HLEN wide"] {
        command(&mut body, 0, &argv(line));
    }
    store.read(&body, &mut replies);
    let found = beginnings(&replies);
    assert_eq!(found[0], "$1048576\r\nvvvv");
    assert!(found[1].starts_with("-ERR the reply"), "{found:?}");
    assert_eq!((&found[2], &found[3]), (&found[0], &":32\r\n".to_string()));
}

/// A write that took effect is never reported as if it had not, even if its reply is dropped.
#[test]
fn beyond_the_reply_limit_of_a_batch_reads_get_tryagain_and_writes_indeterminate() {
    let mut store = store();
    let mut body = Vec::new();
    let fitting = BATCH_REPLIES_MAX / VALUE_BYTES - 1;
    for _ in 0..fitting {
        command(&mut body, 0, &argv("GETEX long"));
    }
    for line in ["GET long", "INCR n", "GETEX long", "GET n", "SET long 1 GET", "GETDEL long"] {
        command(&mut body, 0, &argv(line));
    }
    let (entry, mut replies) = (entry_after(&store, Stamp(2), body), Replies::default());
    store.apply(&entry, Some(&mut replies));
    assert!(replies.bytes.len() <= BATCH_REPLIES_MAX + 4096);
    let found = beginnings(&replies);
    assert!(found[..fitting].iter().all(|reply| reply.starts_with("$1048576")));
    let expected =
        ["-TRYAGAIN the ", ":1\r\n", "-INDETERMINATE", "$1\r\n1\r\n", "$1048576\r\nvvvv", "$1\r\n1\r\n"];
    assert_eq!(found[fitting..], expected);
}

/// Deleted values no longer inflate the bound on the length of replies.
#[test]
fn the_extent_and_the_bounds_shrink_when_a_large_value_is_removed() {
    let mut store = Store::new(OPTIONS);
    let bounds = OPTIONS.bounds();
    let mut at = 0;
    let mut say = |store: &mut Store, argv: &[Vec<u8>]| {
        at += 1;
        call(store, Stamp(at), 0, argv);
        store.check();
    };
    let of = |key: &str| bounds.of(bounds.hash(key.as_bytes()).expect("it can be hashed")).string.bytes_max();
    let set = |key: &str, bytes: usize| vec![b"SET".to_vec(), key.as_bytes().to_vec(), vec![b'v'; bytes]];
    say(&mut store, &set("early", 5000));
    store.publish(bounds.clone());
    for key in 0..1000 {
        say(&mut store, &set(&key.to_string(), 100));
    }
    for goes in ["DEL long", "SET long 1", "FLUSHALL"] {
        say(&mut store, &set("long", VALUE_BYTES));
        assert_eq!(store.extent().string, VALUE_BYTES as u64 + 4);
        assert!((VALUE_BYTES as u64 + 4..VALUE_BYTES as u64 * 5 / 4 + 5).contains(&of("long")));
        let others = (0..1000).filter(|key| of(&key.to_string()) == SMALL_MAX).count();
        assert!(950 < others, "{others}");
        assert!((5005..=6144).contains(&of("early")), "{}", of("early"));
        say(&mut store, &argv(goes));
        assert_eq!(of("long"), SMALL_MAX, "{goes}");
        assert!(store.extent().string <= 6144, "{goes}");
        if goes == "FLUSHALL" {
            assert_eq!((of("early"), store.extent()), (SMALL_MAX, Extent::default()));
        }
    }
}

#[test]
fn the_extent_covers_what_is_stored_and_is_forgotten_with_it() {
    let mut store = store();
    let extent = store.extent();
    assert_eq!((extent.key, extent.string), (4, VALUE_BYTES as u64 + 4));
    assert!(REPLY_BYTES_MAX as u64 <= extent.record && extent.record < 2 * REPLY_BYTES_MAX as u64);
    let mut body = Vec::new();
    command(&mut body, 0, &argv("FLUSHALL"));
    let entry = entry_after(&store, Stamp(2), body);
    store.apply(&entry, None);
    assert_eq!(store.extent(), Default::default());
}

/// Discarded replies count too, because building them took work.
#[test]
fn discarded_replies_count_against_the_limit_of_a_batch() {
    let (mut store, mut body, mut replies) = (store(), Vec::new(), Replies::default());
    for line in ["HGETALL wide"; 100].iter().chain(&["GET long", "INCR n"]) {
        command(&mut body, 0, &argv(line));
    }
    let entry = entry_after(&store, Stamp(2), body);
    store.apply(&entry, Some(&mut replies));
    assert!(replies.spent <= BATCH_REPLIES_MAX + REPLY_BYTES_MAX, "{}", replies.spent);
    let found = beginnings(&replies);
    assert!(found[0].starts_with("-ERR the reply") && found[99].starts_with("-TRYAGAIN"), "{found:?}");
    assert_eq!(found[100..], ["-TRYAGAIN the ", ":1\r\n"], "what writes is carried out");
}

#[test]
fn elements_that_are_examined_but_not_returned_count_too() {
    let (mut store, mut body, mut replies) = (Store::new(OPTIONS), Vec::new(), Replies::default());
    (0..10_000).for_each(|key| {
        command(&mut body, 0, &argv(&format!("SET {key} v")));
    });
    (0..1_000).for_each(|_| {
        command(&mut body, 0, &argv("SCAN 0 COUNT 100000 MATCH nobody*"));
    });
    let entry = entry_after(&store, Stamp(1), body);
    store.apply(&entry, Some(&mut replies));
    let found = beginnings(&replies);
    assert!(found[10_000].starts_with("*2") && found[10_999].starts_with("-TRYAGAIN"), "{:?}", found.last());
}

/// Each row has the commands that add an element, pop one, and count them.
#[test]
fn a_pop_whose_reply_would_be_lost_removes_nothing() {
    for (add, pop, len) in [
        ("RPUSH k", "LPOP k", "LLEN k"),
        ("SADD k", "SPOP k", "SCARD k"),
        ("ZADD k 1", "ZPOPMAX k", "ZCARD k"),
    ] {
        let mut store = Store::new(OPTIONS);
        for number in 0..33 {
            call(&mut store, Stamp(1), 0, &[argv(add), vec![vec![b'A' + number; VALUE_BYTES]]].concat());
        }
        let refused = apply(&mut store, batch_of(&[&format!("{pop} 33"), len]));
        assert!(refused.contains("nothing was removed") && refused.contains(":33"), "{refused}");
        store.apply(&entry_after(&store, Stamp(1), batch_of(&[pop; 33])), None);
        assert_eq!(apply(&mut store, batch_of(&[len])), ":2", "{pop}");
    }
}

#[test]
fn a_write_returns_the_old_string_or_leaves_it() {
    let mut store = store();
    let writes = ["GETDEL long", "GETSET long 1", "SET long 1 GET", "STRLEN long"];
    let body = batch_of(&[&["SET long 1 NX GET"; 31][..], &writes].concat());
    let mut replies = Replies::default();
    store.apply(&entry_after(&store, Stamp(2), body), Some(&mut replies));
    let refused = "-TRYAGAIN the ";
    assert_eq!(beginnings(&replies)[30..], ["$1048576\r\nvvvv", refused, refused, refused, ":1048576\r\n"]);
}

/// Earlier writes have used up the batch's space for replies, so a transaction with a long reply is refused
/// before it changes anything.
#[test]
fn the_replies_of_other_writes_refuse_a_transaction_whole() {
    let mut store = store();
    let body = [
        batch_of(&["SET long 1 NX GET"; 31]),
        super::named::exec(0, &["GETSET long 1", "INCR version"]),
        batch_of(&["EXISTS version"]),
    ]
    .concat();
    let mut replies = Replies::default();
    store.apply(&entry_after(&store, Stamp(2), body), Some(&mut replies));
    assert_eq!(beginnings(&replies)[31..], ["-EXECABORT Tra", ":0\r\n"]);
}

#[test]
fn a_json_pop_returns_the_element_or_leaves_it() {
    let mut store = store();
    let document = format!("[\"{}\"]", "v".repeat(VALUE_BYTES - 100));
    call(&mut store, Stamp(2), 0, &[argv("JSON.SET j $"), vec![document.into_bytes()]].concat());
    let body = batch_of(&[&["SET long 1 NX GET"; 31][..], &["JSON.ARRPOP j", "JSON.ARRLEN j"]].concat());
    let mut replies = Replies::default();
    store.apply(&entry_after(&store, Stamp(2), body), Some(&mut replies));
    assert_eq!(beginnings(&replies)[31..], ["-TRYAGAIN the ", ":1\r\n"]);
}

#[test]
fn other_writes_leave_room_for_the_reply_of_a_pop() {
    let lines = [&["GET long"; 96][..], &["LMOVE k k LEFT RIGHT"; 40], &["LPOP k"]].concat();
    // From level 6 on, such a transaction is undone.
    for (level, body) in [(level::NEWEST, batch_of(&lines)), (level::V5, super::named::exec(0, &lines[65..]))]
    {
        let (mut store, mut replies) = (filled(store_at(level)), Replies::default());
        call(&mut store, Stamp(2), 0, &[argv("RPUSH k"), vec![vec![b'e'; VALUE_BYTES]]].concat());
        store.apply(&entry_after(&store, Stamp(2), body), Some(&mut replies));
        let text = String::from_utf8_lossy(&replies.bytes);
        assert!(text.contains("-INDETERMINATE"), "the other writes must have used up their space");
        assert!(text.ends_with("eeee\r\n"), "{}", &text[text.len() - 200..]);
    }
}

/// `GET` in a read batch has a fast path, and in the log it takes the general one.
#[test]
fn a_get_has_the_same_reply_among_reads_and_in_the_log() {
    let mut store = store();
    for line in [
        "SET a 1",
        "SET soon 2 PX 5",
        "SET later 3 PX 5000",
        "APPEND grown 4",
        "APPEND grown 5",
        "SETRANGE large 3000000 x",
    ] {
        ask(&mut store, line);
    }
    let mut body = Vec::new();
    for key in ["a", "none", "soon", "later", "grown", "large", "wide", "long", "a"] {
        command(&mut body, 0, &argv(&format!("GET {key}")));
    }
    let (logged, mut read) = (apply_batch(&mut store, Stamp(100), 0, body.clone()), Replies::default());
    store.read(&body, &mut read);
    assert_eq!(beginnings(&read)[..5], ["$1\r\n1\r\n", "$-1\r\n", "$-1\r\n", "$1\r\n3\r\n", "$2\r\n45\r\n"]);
    assert!((read.bytes, read.ends) == (logged.bytes, logged.ends));
}
