//! Tests that editing the stored JSON text in place gives the same result as editing the parsed document.
//!
//! A large document is stored in chunks, and a *summary* is cached information about a chunk's JSON
//! structure. `V4` is feature level 4.

use super::tests::{ask, store_at};
use super::{Json, joined, stored};
use crate::Store;
use crate::tests::support::keyspace;
use quorate_core::base::{Prng, level::V4};
use serde_json::{Value, json};

pub(super) const NAMES: [&str; 6] = ["a", "ab", "", "é", "q\"", "],\\"];

pub(super) fn pick<'a, T>(prng: &mut Prng, all: &'a [T]) -> &'a T {
    &all[prng.below(all.len() as u64) as usize]
}

/// A random value. Its strings contain JSON punctuation, and are up to about `bytes` long.
pub(super) fn value(prng: &mut Prng, depth: u32, bytes: u64) -> Value {
    match prng.below(if depth == 0 { 3 } else { 8 }) {
        0 => pick(prng, &[json!(null), json!(true), json!(7), json!(-0.5), json!(u64::MAX), json!(i64::MAX)])
            .clone(),
        1 => json!(prng.below(100)),
        2 => {
            json!(pick(prng, &["\\\"],{", "plain[", "\\", ",\"a\":"]).repeat(prng.below(bytes / 6) as usize))
        }
        3..6 => (0..prng.below(5)).map(|_| value(prng, depth - 1, bytes)).collect(),
        _ => (0..prng.below(5)).map(|_| (*pick(prng, &NAMES), value(prng, depth - 1, bytes))).collect(),
    }
}

/// A random path that usually exists in `at`.
fn path(prng: &mut Prng, mut at: &Value) -> String {
    let mut path = String::from("$");
    while path == "$" || prng.chance(if at.is_array() || at.is_object() { 7 } else { 1 }, 10) {
        if let Some(len) = at.as_array().map(Vec::len) {
            let index = prng.below(len as u64 + 1) as i64;
            path += &format!("[{}]", index - len as i64 * prng.below(2) as i64);
            at = &at[index as usize];
        } else {
            let name = pick(prng, &NAMES);
            path += &format!("[{}]", json!(name));
            at = &at[name];
        }
    }
    path
}

pub(super) fn text(store: &mut Store) -> Vec<u8> {
    let state = &keyspace(store).state;
    stored(state, b"d").unwrap().map_or(b"[null]".into(), |text| joined(&state.table, text).into())
}

/// Three stores get the same random edits: `warm` keeps its summaries, `cold` loses them before each edit,
/// and `parsing` never edits in place. Each row has the number of array elements and the longest string in
/// bytes.
#[test]
fn an_edit_of_the_text_equals_that_of_the_parsed_document_with_or_without_summaries() {
    let mut summarized = 0;
    for (seed, (elements, bytes)) in
        [(1, 12), (3, 12), (8, 60), (20, 12_000), (500, 500)].into_iter().enumerate()
    {
        let prng = &mut Prng::from_seed(seed as u64);
        let document =
            json!({ "a": Value::from_iter((0..elements).map(|_| value(prng, 3, bytes))), "ab": {} })
                .to_string();
        let [mut warm, mut cold, mut parsing] = [(); 3].map(|()| store_at(V4, &document));
        // A search index forces this store to parse the document for every edit.
        assert_eq!(ask(&mut parsing, &["FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.none", "TAG"]), "+OK");
        for _ in 0..if bytes < 100 { 600 } else { 60 } {
            let now: Value = serde_json::from_slice(&text(&mut warm)).unwrap();
            let path = match prng.chance(1, 20) || elements < 9 && prng.chance(1, 3) {
                true => path(prng, &now[0]),
                false => path(prng, &now[0]["a"]).replacen('$', "$.a", 1),
            };
            let new = value(prng, 2, bytes).to_string();
            let argv: &[&str] = match prng.below(8) {
                _ if now[0].is_null() => &["JSON.SET", "d", "$", &document],
                0 => &["JSON.SET", "d", &path, &new],
                1 => &["JSON.SET", "d", &path, &new, *pick(prng, &["NX", "XX"])],
                2 => &["JSON.MERGE", "d", &path, &new],
                3 => &["JSON.NUMINCRBY", "d", &path, *pick(prng, &["1", "0.25"])],
                4 => &["JSON.ARRAPPEND", "d", &path, &new, "[]"],
                5 => &["JSON.ARRAPPEND", "d", ".a", &new],
                _ => &["JSON.DEL", "d", &path],
            };
            keyspace(&mut cold).state.table.blobs().summaries.take();
            let [a, b, c] = [&mut warm, &mut cold, &mut parsing]
                .map(|store| (ask(store, argv), text(store), keyspace(store).state.entry.work));
            assert!(
                a == b && (&a.0, &a.1) == (&c.0, &c.1),
                "seed {seed}, {} {path}: {} {} {}",
                argv[0],
                a.0,
                b.0,
                c.0
            );
        }
        assert_eq!(warm.digest(), cold.digest());
        keyspace(&mut warm).state.table.check();
        summarized += keyspace(&mut warm).state.table.blobs().summaries.borrow().bytes();
        ask(&mut warm, &["FLUSHALL"]);
        assert_eq!(keyspace(&mut warm).state.table.blobs().summaries.borrow().bytes(), 0);
    }
    assert!(4 << 10 <= summarized, "{summarized}");
}

#[test]
fn an_append_to_a_large_document_rewrites_at_most_two_chunks() {
    let turns = Json::Array(vec![Json::String("y".repeat(100).into()); 5_000]).to_text();
    let mut store = store_at(V4, &format!(r#"{{"turns":{turns},"after":{turns}}}"#));
    let next_chunk =
        |store: &mut Store| crate::commands::types::blob::next_id(&keyspace(store).state).unwrap();
    // The first append splits a full chunk.
    assert_eq!(ask(&mut store, &["JSON.ARRAPPEND", "d", "$.turns", "1"]), "[:5001]");
    let before = next_chunk(&mut store);
    assert_eq!(ask(&mut store, &["JSON.ARRAPPEND", "d", "$.turns", "2"]), "[:5002]");
    assert!(next_chunk(&mut store) <= before + 2);
    assert_eq!(ask(&mut store, &["JSON.GET", "d", "$.turns[-2:]"]), "\"[1,2]\"");
}
