//! Compares the search planner's results with those of a scan that tests every document, on generated data
//! and queries.
//!
//! `prepare` does one bounded step of a search before it runs. `is_compared` tells the store that replicas
//! compare their replies, as in a Byzantine-tolerant group.

use super::{ask, blob, keyspace, store_with};
use crate::Store;
use crate::commands::search::BatchKind;
use crate::tests::transactions::batch_of;
use quorate_core::base::{Prng, SortedSet};
use std::cell::Cell;

thread_local! {
    static IS_DISABLED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_disabled() -> bool {
    IS_DISABLED.get()
}

pub(crate) const KEYS: u64 = 900;
const WORDS: &str =
    "run;running;runs;the;tea;teas;green;dog;dogs;cat;ands;zebra;quiet;quietly;x1;apple;apples;applied;rare";

fn pick(prng: &mut Prng, choices: &'static str) -> &'static str {
    let count = choices.split(';').count() as u64;
    choices.split(';').nth(prng.below(count) as usize).unwrap()
}

/// A random word. Earlier words are more frequent.
fn word(prng: &mut Prng) -> &'static str {
    let end = 1 + prng.below(WORDS.split(';').count() as u64);
    WORDS.split(';').nth(prng.below(end) as usize).unwrap()
}

fn text(prng: &mut Prng, most: u64) -> String {
    let most = 1 + prng.below(most);
    Vec::from_iter((0..=prng.below(most)).map(|_| word(prng))).join(" ")
}

fn vector(prng: &mut Prng) -> [f32; 5] {
    let scale = [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 0.01, 0.0, 1e20][prng.below(9) as usize];
    let steps = [3, 1000][prng.below(2) as usize];
    [(); 5].map(|()| scale * (prng.below(steps) as f32 / steps as f32 - 0.4))
}

fn point(prng: &mut Prng) -> [f64; 2] {
    let [longitude, latitude] =
        [[8.0, 47.0], [179.0, -16.0], [-180.0, -16.0], [20.0, 84.0]][prng.below(4) as usize];
    [longitude + prng.below(100) as f64 / 100.0, latitude + prng.below(100) as f64 / 100.0]
}

/// Two indexes of the same fields: `h` of hashes, and `j` of JSON documents.
pub(crate) fn definitions(algorithm: &str) -> [String; 2] {
    let fields = |path: &str, metric: &str| {
        let vector = format!("VECTOR {algorithm} 6 TYPE FLOAT32 DIM 5 DISTANCE_METRIC {metric}");
        let kinds = [
            "TEXT",
            "TEXT WEIGHT 7 SORTABLE",
            "TEXT NOSTEM",
            "TAG",
            "TAG SORTABLE",
            "NUMERIC",
            "NUMERIC SORTABLE",
            "GEO",
            &vector,
        ];
        Vec::from_iter(
            "tuwgsnmpv".chars().zip(kinds).map(|(name, kind)| format!("{path}{name} AS {name} {kind}")),
        )
        .join(" ")
    };
    [
        format!("FT.CREATE h PREFIX 1 h SCHEMA {}", fields("", "L2")),
        format!("FT.CREATE j ON JSON PREFIX 1 j SCHEMA {}", fields("$.", "COSINE")),
    ]
}

/// A random command that writes or deletes document number `key`: a hash if it is even, and JSON if it is
/// odd.
pub(crate) fn write(prng: &mut Prng, key: u64) -> String {
    let (is_json, [longitude, latitude], vector) = (key % 2 == 1, point(prng), vector(prng));
    if prng.chance(1, 12) {
        return format!("DEL {}{key}", if is_json { "j" } else { "h" });
    }
    let (number, tag) = (prng.below(300) as i64 - 50, prng.below(5));
    let mut fields = vec![
        ("t", format!("{:?}", text(prng, 60))),
        ("u", format!("{:?}", text(prng, 4).to_uppercase())),
        ("w", format!("{:?}", text(prng, 3))),
        (
            "g",
            if is_json {
                format!(r#"["g{tag}","r{}"]"#, prng.below(200))
            } else {
                format!("g{tag},r{}", prng.below(200))
            },
        ),
        ("s", format!("{:?}", pick(prng, "a;B;b;ß;ss;zz"))),
        (
            "n",
            if is_json {
                pick(prng, "N;N;N;N;N;N;N;N;N;N;[N,7];null;[]").replace('N', &number.to_string())
            } else {
                number.to_string()
            },
        ),
        ("m", if is_json && prng.chance(1, 5) { format!("[{key},-3]") } else { key.to_string() }),
        ("p", format!(r#""{longitude},{latitude}""#)),
        ("v", if is_json { format!("{vector:?}").replace(' ', "") } else { blob(&vector) }),
    ];
    fields.retain(|(name, _)| *name == "t" || !prng.chance(1, 10));
    if is_json {
        let members = Vec::from_iter(fields.iter().map(|(name, value)| format!("{name:?}:{value}")));
        return format!("JSON.SET j{key} $ {{{}}}", members.join(",").replace(' ', "-"));
    }
    format!(
        "HSET h{key} {}",
        Vec::from_iter(fields.iter().map(|(name, value)| format!("{name} {value}"))).join(" ")
    )
}

fn clause(prng: &mut Prng, depth: u64) -> String {
    let (low, [longitude, latitude]) = (prng.below(300) as i64 - 60, point(prng));
    match prng.below(if depth == 0 { 16 } else { 28 }) {
        0..=4 => word(prng).into(),
        5 => format!("@{}:({})", pick(prng, "t;u;w;t|w"), word(prng)),
        6 | 7 => format!("@g:{{{}}}", pick(prng, "g1;g2|g3;r7;g*;r1*|g0;*1;none")),
        8 | 9 => {
            format!("@{}:[{}{low} {}]", pick(prng, "n;m"), pick(prng, ";("), pick(prng, "+inf;(250;100;7"))
        }
        10 => format!("@p:[{longitude} {latitude} {} km]", pick(prng, "5;40;300;900;15000")),
        11 => format!("@v:[VECTOR_RANGE {} $q]", pick(prng, "0;0.1;0.5;1")),
        12 => pick(prng, "ru*;*ly;%dag%;w'a?p*';'run running';'tea dog'").into(),
        13 => format!("ismissing(@{})", pick(prng, "n;u;v")),
        14 | 15 => "*".into(),
        kind => {
            let [a, b] = [(); 2].map(|()| clause(prng, depth - 1));
            match kind {
                16..=19 => format!("({a} | {b})"),
                20..=22 => format!("(({a}) ({b}))"),
                23 | 24 => format!("(({a}) (-({b})))"),
                25 | 26 => format!("(({a}) (~({b})))"),
                _ => format!("(({a})=>{{$weight:{}}} | ({b}))", pick(prng, "0;0.3;9")),
            }
        }
    }
}

pub(crate) fn search(prng: &mut Prng) -> String {
    let depth = prng.below(3);
    let (filter, is_knn) = (clause(prng, depth), prng.chance(1, 4));
    let query =
        if is_knn { format!("({filter})=>[KNN {} @v $q AS d]", pick(prng, "0;1;5;30;2000")) } else { filter };
    let order = match prng.below(4) {
        0 => format!("SORTBY {} {}", pick(prng, "n;m;u;s;g;t;p"), pick(prng, "ASC;DESC")),
        1 if is_knn => "SORTBY d".into(),
        1 => format!("WITHSCORES SCORER {}", pick(prng, "BM25;TFIDF;TFIDF.DOCNORM;DISMAX;DOCSCORE")),
        _ => pick(prng, ";WITHSCORES;VERBATIM").into(),
    };
    let page = format!(
        "LIMIT {} {}",
        pick(prng, "0 0;0 1;0 10;0 10;7 3;0 40"),
        pick(prng, "NOCONTENT;NOCONTENT;RETURN 3 d t g;")
    );
    format!(
        r#"FT.SEARCH {} "{query}" {order} {page} DIALECT 2 PARAMS 2 q {}"#,
        pick(prng, "h;j"),
        blob(&vector(prng))
    )
}

/// The reply to a search with the planner turned off.
pub(crate) fn scanned(store: &mut Store, line: &str) -> String {
    IS_DISABLED.set(true);
    let reply = ask(store, line);
    IS_DISABLED.set(false);
    reply
}

#[test]
fn every_plan_gives_the_reply_of_a_scan_while_the_documents_change() {
    let ([h, j], prng) = (definitions("FLAT"), &mut Prng::from_seed(1));
    let (store, mut methods) = (&mut store_with(&[&h, &j]), SortedSet::new());
    keyspace(store).state.local.search.is_compared = true;
    (0..2 * KEYS).for_each(|key| assert!(!ask(store, &write(prng, key)).starts_with('-')));
    let change = |store: &mut Store, prng: &mut Prng| {
        let key = prng.below(2 * KEYS);
        ask(store, &write(prng, key));
    };
    for round in 0..4000 {
        let line = search(prng);
        let body = batch_of(&[&line]);
        while !keyspace(store).prepare(&body, BatchKind::Read).is_ready {
            change(store, prng);
        }
        methods.insert(keyspace(store).state.local.search.read_method());
        if round % 8 == 0 {
            let best = scanned(store, &format!("{line} NOCONTENT LIMIT 0 12")).replace([']', '"'], "");
            best.split(' ')
                .filter(|it| it.starts_with(['h', 'j']))
                .for_each(|key| _ = ask(store, &format!("DEL {key}")));
            (0..30).for_each(|_| change(store, prng));
        }
        let reply = ask(store, &line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        assert_eq!(reply, scanned(store, &line), "round {round}: {line}");
    }
    assert_eq!(methods.len(), 9, "{methods:?}");
}

/// With one text field, most words use one list both for matching and for scoring.
#[test]
fn an_absent_second_text_field_changes_no_result() {
    let definitions = ["FT.CREATE one SCHEMA t TEXT n TEXT NOINDEX", "FT.CREATE two SCHEMA t TEXT u TEXT"];
    let (store, prng) = (&mut store_with(&definitions), &mut Prng::from_seed(2));
    for round in 0..3000 {
        let (key, field) = (prng.below(12), pick(prng, "t;t;t;n"));
        match prng.below(3) {
            0 => ask(store, &format!("DEL {key}")),
            _ => ask(store, &format!("HSET {key} {field} {:?}", text(prng, 8))),
        };
        let query =
            format!("\"{} | {}\" WITHSCORES NOCONTENT {}", word(prng), word(prng), pick(prng, ";VERBATIM"));
        let [one, two] = ["one", "two"].map(|index| ask(store, &format!("FT.SEARCH {index} {query}")));
        assert!(one == two && !one.starts_with('-'), "round {round}: {query}: {one} and {two}");
    }
}
