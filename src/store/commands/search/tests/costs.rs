//! Tests the limits on the work of searches. They apply from feature level 4 (`V4`) on, and not at
//! level 3 (`GROUPS`).
//!
//! `prepare` does one bounded step of a batch's searches before the batch runs.

use super::{ask, keyspace, store_at};
use crate::commands::search::BatchKind;
use crate::tests::support::{command, entry_after};
use crate::tests::transactions::{restore, snapshot};
use crate::transcript::argv;
use crate::{Replies, Store};
use quorate_core::base::{Stamp, level};

/// A store with one long text among short ones.
fn skewed(level: u64) -> Store {
    let mut store = store_at(level);
    ask(&mut store, "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC");
    ask(&mut store, &format!("HSET long g x t \"b {}\"", "c".repeat(300_000)));
    (0..2000).for_each(|n| _ = ask(&mut store, &format!("HSET k{n} g y t d n {n}")));
    store
}

/// A search for a phrase. A phrase is charged for its worst case, which this one is far from.
fn phrase(tag: &str, len: usize) -> String {
    format!("FT.SEARCH i \"@g:{{{tag}}} -'{}'\" NOCONTENT DIALECT 2", "e ".repeat(len))
}

#[test]
fn a_costly_scan_is_refused_whatever_the_history_of_the_index() {
    let (mut store, costly) = (skewed(level::V4), phrase("x", 4000));
    (0..100).for_each(|n| _ = ask(&mut store, &format!("DEL k{}", 7 * n)));
    let refusal = ask(&mut store, &costly);
    assert!(refusal.contains("units of work"), "{refusal}");
    assert_eq!(ask(&mut restore(&snapshot(&mut store)), &costly), refusal);
    assert_eq!(ask(&mut store, &phrase("none", 4000)), "[:0]");
    assert_eq!(ask(&mut skewed(level::V3), &costly), r#"[:1 "long"]"#);

    // The estimate uses the index as it is when the command runs, not when it was prepared.
    let mut body = Vec::new();
    command(&mut body, 0, &argv(&costly));
    while !keyspace(&mut store).prepare(&body, BatchKind::Read).is_ready {}
    ask(&mut store, "HSET long t b");
    assert_eq!(ask(&mut store, &costly), r#"[:1 "long"]"#);
}

/// The entry has six costly searches and a `COPY`. Each row has the feature level, whether the entry is
/// prepared first, and how many searches are answered.
#[test]
fn the_searches_of_an_entry_share_a_limit_that_does_not_affect_its_writes() {
    let mut body = Vec::new();
    (0..6).for_each(|_| _ = command(&mut body, 0, &argv(&phrase("x", 2000))));
    command(&mut body, 0, &argv("COPY long copy"));
    for (level, is_prepared, answered) in [(level::V4, false, 4), (level::V4, true, 4), (level::V3, true, 6)]
    {
        let (mut store, mut replies) = (skewed(level), Replies::default());
        while is_prepared
            && !keyspace(&mut store).prepare(&body, BatchKind::Entry { has_replies: true }).is_ready
        {}
        store.apply(&entry_after(&store, Stamp(0), body.clone()), Some(&mut replies));
        let text = String::from_utf8(replies.bytes).unwrap();
        assert_eq!(
            (text.matches("long").count(), text.matches("-TRYAGAIN").count()),
            (answered, 6 - answered)
        );
        assert!(text.ends_with(":1\r\n"), "{text}");
    }
}

#[test]
fn aggregations_are_charged_for_long_values() {
    let (mut store, long) = (skewed(level::V4), "x".repeat(900_000));
    for step in ["SORTBY 1 @x", "GROUPBY 1 @x", "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @x", "FILTER @x==@x"] {
        let reply = ask(&mut store, &format!("FT.AGGREGATE i * APPLY '{long}' AS x {step}"));
        assert!(reply.contains("units of work"), "{step}: {reply:.200}");
    }
    let nan = "FT.AGGREGATE i @g:{y} APPLY sqrt(@n%3-1) AS x GROUPBY 1 @x SORTBY 1 @x";
    assert_eq!(ask(&mut store, nan), r#"[:3 ["x" "0"] ["x" "1"] ["x" "nan"]]"#);
}

#[test]
fn long_chains_and_repeated_parameters_are_refused() {
    let mut store = store_at(level::V4);
    ask(&mut store, "FT.CREATE i SCHEMA t TEXT");
    let many = |part: &str| part.repeat(20_000);
    for (command, expected) in [
        (format!("FT.SEARCH i {}x", many("-~")), "levels of nesting"),
        (format!("FT.SEARCH i {}x", many("@t:(x)|")), "clauses"),
        (format!("FT.SEARCH i @{}t:x", many("t|")), "lists of fields"),
        (format!("FT.SEARCH i {} PARAMS 2 p {}", many("$p,"), many("x")), "bytes of terms"),
        (format!("FT.AGGREGATE i * FILTER {}1", many("!")), "levels of nesting"),
        (format!("FT.AGGREGATE i * FILTER {}1", many("1||")), "operands and operators"),
    ] {
        let reply = ask(&mut store, &command);
        assert!(reply.contains(expected), "{expected}: {reply}");
    }
}

#[test]
fn a_path_that_is_too_costly_is_an_error_instead_of_a_missing_value() {
    let mut store = store_at(level::V4);
    ask(&mut store, "FT.CREATE i ON JSON SCHEMA $.n NUMERIC");
    ask(&mut store, &format!("JSON.SET k $ {}{}", "[".repeat(60), "]".repeat(60)));
    let reply = ask(&mut store, &format!("FT.SEARCH i * RETURN 1 ${}", "..*".repeat(8)));
    assert!(reply.contains("use a simpler path"), "{reply:.200}");
}
