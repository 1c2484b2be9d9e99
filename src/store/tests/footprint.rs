//! Compares the memory that `store.ram_bytes` counts with what the allocator hands out.

use super::support::{OPTIONS, ask, keyspace};
use crate::Store;
use crate::table::footprint::ROUNDING_BYTES;
use quorate_core::base::Prng;

/// The data sets to measure: a number of rounds, and the commands of each round, separated by `;`. `#` is the
/// round's number, `?` a random word of a skewed distribution, and `<n>` n random letters.
const SHAPES: &[(usize, &str)] = &[
    (3000, "SET key:# v"),
    (3000, "SET key:# <100> EX 1000"),
    (1000, "SET key:# <1000>"),
    (1000, "SET <300># v"),
    (1000, "SET key:# <70>;APPEND key:# x"),
    (2000, "HSET key:# a b"),
    (500, "HSET key:# name <20> a-long-field-name <40> c 1 d 2 e 3"),
    (3000, "HSET key field:# v"),
    (1000, "HSETEX key:# EX 1000 FIELDS 1 a b"),
    (500, "HSET key:# a <50> b 1 c 2;HEXPIRE key:# 1000 FIELDS 2 a b"),
    (3000, "HSETEX key EX 1000 FIELDS 1 field:# v"),
    (1000, "RPUSH key:# a"),
    (5000, "RPUSH key #"),
    (1000, "LPUSH key <300>"),
    (300, "RPUSH key:# <40> <40> <40> <40> <40> <40> <40> <40> <40>;LTRIM key:# 0 3"),
    (1000, "SADD key:# a b c"),
    (5000, "SADD key member:#"),
    (1000, "ZADD key:# 1 a"),
    (3000, "ZADD key # member:#"),
    (1000, "XADD key:# * a b"),
    (5000, "XADD key * a b"),
    (300, "XADD key:# * a b;XGROUP CREATE key:# g 0;XREADGROUP GROUP g c STREAMS key:# >"),
    (1000, "XADD key * a b;XGROUP CREATE key g# 0;XREADGROUP GROUP g# c COUNT 2 STREAMS key >"),
    (1000, "JSON.SET key:# $ 1"),
    (1000, r#"JSON.SET key:# $ {"a":"<400>"};EXPIRE key:# 1000"#),
];
/// The schema of an index, and the fields of each document.
const INDEXES: &[(&str, &str)] = &[
    ("f TAG", "f red"),
    ("f TAG", "f #"),
    ("f TAG SORTABLE", "f <200>#"),
    ("f NUMERIC", "f #"),
    ("f NUMERIC", "f invalid"),
    ("f GEO", "f 1.#,2"),
    ("f TEXT", "f a#,b#,c#"),
    ("f TEXT", "f ?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?,?"),
    ("f TEXT g TEXT", "f running,dogs,?,?,?,?,?,?,?,?,?,? g ?,?,x#"),
    ("f VECTOR FLAT 6 TYPE UINT8 DIM 256 DISTANCE_METRIC L2", "f <256>"),
    ("f VECTOR HNSW 8 TYPE UINT8 DIM 8 DISTANCE_METRIC L2 EF_CONSTRUCTION 1", "f <8>"),
];

/// Runs `commands`, written as in `SHAPES`, `rounds` times.
fn run(store: &mut Store, rounds: usize, commands: &str) {
    let prng = &mut Prng::from_seed(1);
    for (round, command) in (0..rounds).flat_map(|round| commands.split(';').map(move |it| (round, it))) {
        let mut line = String::new();
        for (at, part) in command.split_inclusive(['<', '#', '?']).enumerate() {
            let (len, text) = part
                .split_once('>')
                .filter(|it| 0 < at && it.0.parse::<usize>().is_ok())
                .unwrap_or(("0", part));
            line.extend((0..len.parse().unwrap()).map(|_: usize| char::from(b'a' + prng.below(26) as u8)));
            line += text.trim_end_matches(['<', '#', '?']);
            if text.ends_with('#') {
                line += &round.to_string();
            } else if text.ends_with('?') {
                let words = 2 << prng.below(12);
                line += &format!("w{}", prng.below(words));
            }
        }
        let reply = ask(store, &line);
        assert!(!reply.starts_with('-'), "{line:.80}: {reply}");
    }
}

/// The counted growth of a store, in percent of its real growth.
fn counted_percent(store: &mut Store, grow: impl FnOnce(&mut Store)) -> i64 {
    let before = keyspace(store).memory_needs().0;
    let blocks = allocation_counter::measure(|| {
        grow(store);
        store.drop_step(usize::MAX);
    });
    let real = blocks.bytes_current + ROUNDING_BYTES as i64 * blocks.count_current;
    (keyspace(store).memory_needs().0 - before) as i64 * 100 / real
}

#[track_caller]
fn assert_close<'a>(percents: impl Iterator<Item = (i64, &'a str)>) {
    let percents = Vec::from_iter(percents);
    assert!(percents.iter().all(|(percent, _)| (80..=120).contains(percent)), "{percents:#?}");
}

#[test]
fn each_type_is_counted_within_a_fifth_of_its_memory() {
    assert_close(SHAPES.iter().map(|(rounds, commands)| {
        let store = &mut Store::new(OPTIONS);
        let percent = counted_percent(store, |store| run(store, *rounds, commands));
        store.check();
        (percent, *commands)
    }));
}

#[test]
fn each_kind_of_index_is_counted_within_a_fifth_of_its_memory() {
    assert_close(INDEXES.iter().map(|(schema, fields)| {
        let store = &mut Store::new(OPTIONS);
        run(store, 3000, &format!("HSET key:# {fields}"));
        let build = |store: &mut Store| {
            run(store, 1, &format!("FT.CREATE i SCHEMA {schema}"));
            while keyspace(store).index_step() || keyspace(store).graph_step() {}
        };
        (counted_percent(store, build), *fields)
    }));
}
