//! Compares random searches with a naive implementation, and with a replica that has another history.

use super::{ask, blob, keys, store_with};
use crate::tests::transactions::{restore, snapshot};
use quorate_core::base::Prng;
use std::collections::BTreeMap;

const WORDS: [&str; 5] = ["ant", "anvil", "bee", "cow", "elk"];

struct Document {
    words: Vec<&'static str>,
    tag: u64,
    number: u64,
    vector: [f32; 2],
}

/// The naive form of a query: whether a document matches.
type Test = Box<dyn Fn(&Document) -> bool>;

fn word(prng: &mut Prng) -> &'static str {
    WORDS[prng.below(5) as usize]
}

/// Small integers, so that the distances are exact.
fn vector(prng: &mut Prng) -> [f32; 2] {
    [prng.below(9) as f32, prng.below(9) as f32]
}

fn distance(a: [f32; 2], b: [f32; 2]) -> u64 {
    ((a[0] - b[0]).powi(2) + (a[1] - b[1]).powi(2)) as u64
}

/// A random query clause, as text and as a predicate. `probe` is the query vector.
fn clause(prng: &mut Prng, depth: u32, probe: [f32; 2]) -> (String, Test) {
    let (a, b, first, second) = (prng.below(10), prng.below(10), word(prng), word(prng));
    match prng.below(if depth == 0 { 6 } else { 12 }) {
        0 => (format!("@g:{{{a}|{b}}}"), Box::new(move |d| d.tag == a || d.tag == b)),
        1 => (format!("@n:[({a} {}]", a + b), Box::new(move |d| a < d.number && d.number <= a + b)),
        2 => (first.into(), Box::new(move |d| d.words.contains(&first))),
        3 => (
            format!("@t:'{first} {second}'"),
            Box::new(move |d| d.words.windows(2).any(|w| w == [first, second])),
        ),
        4 => (format!("{}*", &first[..2]), Box::new(move |d| d.words.iter().any(|w| w[..2] == first[..2]))),
        5 => {
            (format!("@v:[VECTOR_RANGE {} $q]", a * b), Box::new(move |d| distance(d.vector, probe) <= a * b))
        }
        kind => {
            let ((left, x), (right, y)) = (clause(prng, depth - 1, probe), clause(prng, depth - 1, probe));
            match kind % 3 {
                0 => (format!("({left} {right})"), Box::new(move |d| x(d) && y(d))),
                1 => (format!("({left} | {right})"), Box::new(move |d| x(d) || y(d))),
                _ => (format!("((-{left}) {right})"), Box::new(move |d| !x(d) && y(d))),
            }
        }
    }
}

#[test]
fn searches_equal_those_of_a_naive_implementation() {
    let mut store = store_with(&[
        "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
    ]);
    let (mut documents, prng) = (BTreeMap::new(), &mut Prng::from_seed(1));
    for round in 0..600 {
        let key = format!("k{}", prng.below(150));
        if prng.chance(1, 5) {
            ask(&mut store, &format!("DEL {key}"));
            documents.remove(&key);
        } else {
            let words = (0..=prng.below(4)).map(|_| word(prng)).collect();
            let d = Document { words, tag: prng.below(10), number: prng.below(20), vector: vector(prng) };
            let (text, bytes) = (d.words.join(" "), blob(&d.vector));
            ask(&mut store, &format!(r#"HSET {key} t "{text}" g {} n {} v {bytes}"#, d.tag, d.number));
            documents.insert(key, d);
        }
        let (probe, is_knn, count) = (vector(prng), prng.chance(1, 2), prng.below(12) as usize);
        let (query, test) = clause(prng, 3, probe);
        let mut matches: Vec<_> = documents.iter().filter(|(_, d)| test(d)).collect();
        if !is_knn {
            matches.reverse();
        }
        matches.sort_by_key(|(_, d)| if is_knn { distance(d.vector, probe) } else { 20 - d.number });
        let best: Vec<String> = matches.iter().take(count).map(|(key, _)| key.to_string()).collect();
        let options = format!("DIALECT 2 PARAMS 2 q {}", blob(&probe));
        let (search, total) = if is_knn {
            (format!(r#""{query}=>[KNN {count} @v $q AS d]" SORTBY d LIMIT 0 99"#), best.len())
        } else {
            (format!(r#""{query}" SORTBY n DESC LIMIT 0 {count}"#), matches.len())
        };
        assert_eq!(
            keys(&ask(&mut store, &format!("FT.SEARCH i {search} NOCONTENT {options}"))),
            (total, best),
            "{search}"
        );
        if round % 40 == 0 {
            let mut restored = restore(&snapshot(&mut store));
            for command in
                [format!(r#"FT.SEARCH i "{query} | cow" WITHSCORES {options}"#), "FT.INFO i".into()]
            {
                assert_eq!(ask(&mut restored, &command), ask(&mut store, &command));
            }
        }
    }
}
