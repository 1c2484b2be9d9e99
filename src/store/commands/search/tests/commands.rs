//! Tests the replies and errors of the search commands (`FT.*`).
//!
//! `ask` runs a command line and renders its reply: `:1` is an integer, `"a"` a bulk string, `+a` a simple
//! string, `[...]` an array, and `{...}` a map.

use super::{ask, blob, keys, store_with};
use crate::Store;
use crate::tests::fences::{catalog, store_of};
use crate::tests::support::{call, tick};
use crate::tests::transactions::{restore, snapshot};
use crate::transcript::argv;
use quorate_core::base::Stamp;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_resp::batch::FLAG_RESP3;

fn hashes() -> Store {
    store_with(&[
        &format!(r#"HSET d:1 t "The dogs were running home" g "Red, big cat" n 1 v {}"#, blob(&[1.0, 0.0])),
        "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE",
        &format!(r#"HSET d:2 t "run dog run" g blue n 2.5 v {}"#, blob(&[0.0, 3.0])),
        r#"HSET d:3 t "user\\.memories it's" g red"#,
        "HSET d:bad n many",
        "HSET other t dog",
    ])
}

/// Each row has a query and the numbers of the documents that it finds, in order: "21" means `d:2` and then
/// `d:1`.
#[test]
fn each_kind_of_clause_finds_its_documents() {
    let mut store = hashes();
    for (query, expected) in [
        ("*", "321"),
        ("run dog", "21"),
        (r#"\"dogs were\""#, "1"),
        (r#"\"were dogs\""#, ""),
        ("the", ""),
        ("the home", "1"),
        ("@t:the", "1"),
        ("hom* | *ories", "31"),
        ("%hone% *unni*", "1"),
        ("w'd?g'", "2"),
        (r"@t:user\\.memories it's", "3"),
        (r"@t:user\\.memory", ""),
        ("@g:{RED}", "31"),
        (r"@g:{big\\ cat | bl*}", "21"),
        ("-@g:{red}", "2"),
        ("@n:[(1 +inf]", "2"),
        ("@n<=1 | ismissing(@n)", "13"),
        ("@g:{red} ~memories ~(home)=>{$weight: 2}", "13"),
    ] {
        let found = keys(&ask(&mut store, &format!(r#"FT.SEARCH i "{query}" NOCONTENT DIALECT 2"#))).1;
        assert_eq!(found.concat().replace("d:", ""), expected, "{query}");
    }
}

#[test]
fn replies_have_the_shapes_of_redis() {
    let mut store = hashes();
    let knn =
        format!(r#"FT.SEARCH i "*=>[KNN 5 @v $q AS d]" RETURN 4 n AS m d PARAMS 2 q {}"#, blob(&[0.0, 1.0]));
    assert_eq!(ask(&mut store, &knn), r#"[:2 "d:2" ["d" "0" "m" "2.5"] "d:1" ["d" "1" "m" "1"]]"#);
    assert_eq!(
        call(&mut store, Stamp(0), FLAG_RESP3, &argv("FT.SEARCH i * RETURN 1 g SORTBY n DESC LIMIT 2 1")),
        concat!(
            r#"{+attributes [] +format +STRING +results [{+id "d:3" +extra_attributes {"g" "red"} +values []}] "#,
            "+total_results :3 +warning []}"
        )
    );
    let info = ask(&mut store, "FT.INFO i");
    assert!(
        info.contains("+num_docs :3") && info.contains(r#""field 'n': 'many' is not a number""#),
        "{info}"
    );
    let steps = r#"APPLY "exists(@n) * 2" AS x GROUPBY 1 @x REDUCE AVG 1 n AS m REDUCE COUNT 0 AS c FILTER "@c > 1 || @x == 0""#;
    assert_eq!(
        ask(&mut store, &format!("FT.AGGREGATE i * SCORER TFIDF {steps} SORTBY 2 @c DESC")),
        r#"[:2 ["x" "2" "m" "1.75" "c" "2"] ["x" "0" "m" "nan" "c" "1"]]"#
    );
}

#[test]
fn an_index_over_json_follows_changes_expiry_and_flushes() {
    let mut store = store_with(&[
        "FT.CREATE j ON JSON SCHEMA $.g AS g TAG $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC IP",
        r#"JSON.SET a $ {"g":["x","y"],"v":[1,2]}"#,
        r#"JSON.SET b $ {"g":true,"v":[0.5,0]}"#,
        "HSET c g x",
    ]);
    let range = r#"FT.SEARCH j "@v:[VECTOR_RANGE 0 $q]=>{$YIELD_DISTANCE_AS: d}" PARAMS 2 q"#;
    let reply = ask(&mut store, &format!("{range} {}", blob(&[1.0, 1.0])));
    assert_eq!(reply, r#"[:1 "a" ["d" "-2" "$" "{\"g\":[\"x\",\"y\"],\"v\":[1,2]}"]]"#);
    assert_eq!(
        ask(&mut store, "FT.SEARCH j @g:{true} RETURN 2 g $.v"),
        r#"[:1 "b" ["g" "1" "$.v" "[0.5,0]"]]"#
    );
    for (command, expected) in
        [(r#"JSON.SET b $.g \"y\""#, "ab"), ("RENAME a z", "bz"), ("SET b y", "z"), ("PEXPIRE z 5", "z")]
    {
        ask(&mut store, command);
        assert_eq!(keys(&ask(&mut store, "FT.SEARCH j @g:{y} NOCONTENT")).1.concat(), expected, "{command}");
    }
    tick(&mut store, Stamp(5));
    assert_eq!(ask(&mut store, "FT.SEARCH j *"), "[:0]");
    assert_eq!((ask(&mut store, "FT._LIST"), ask(&mut store, "DBSIZE")), (r#"["j"]"#.into(), ":2".into()));
    ask(&mut store, "FLUSHALL");
    assert_eq!(ask(&mut store, "FT._LIST"), "[]");
}

#[test]
fn what_is_not_supported_is_an_error() {
    let mut store = hashes();
    for (command, expected) in [
        ("FT.INFO x", "Unknown index name"),
        ("FT.DROPINDEX x", "no such index"),
        ("FT.CREATE i SCHEMA t TEXT", "Index already exists"),
        ("FT.CREATE x SCHEMA p GEOSHAPE", "'GEOSHAPE' is not supported"),
        ("FT.CREATE x FILTER 1 SCHEMA t TEXT", "'FILTER' is not supported"),
        ("FT.SEARCH i dog HIGHLIGHT", "'HIGHLIGHT' is not supported"),
        ("FT.SEARCH i dog SCORER HAMMING", "'HAMMING' is not supported"),
        ("FT.SEARCH i dog DIALECT 3", "'3' is not supported"),
        (r#"FT.SEARCH i "-dog run""#, "add DIALECT 2"),
        ("FT.SEARCH i (dog)=>{$slop:1}", "'SLOP' is not supported"),
        ("FT.SEARCH i @x:{a}", "Unknown field 'x'"),
        ("FT.SEARCH i @n:{1}", "needs a TAG field"),
        ("FT.SEARCH i @g:{a", "Syntax error at offset 4"),
        (r#"FT.SEARCH i "*=>[KNN 1 @v $q]" PARAMS 2 q abc"#, "has 3 bytes"),
        ("FT.AGGREGATE i * WITHCURSOR", "send the command by itself"),
        (&format!("FT.SEARCH i {}", "(".repeat(100_000)), "levels of nesting"),
    ] {
        let reply = ask(&mut store, command);
        assert!(reply.starts_with("-ERR") && reply.contains(expected), "{expected}: {reply}");
    }
    let mut fenced = store_of(&catalog("raft", 0, &["a:raft:a:"]), 1);
    assert!(ask(&mut fenced, "FT.CREATE {b} PREFIX 1 a SCHEMA t TEXT").starts_with("-CROSSSLOT"));
}

/// The fixture is a snapshot as the first build with indexes wrote it. Never regenerate it.
#[test]
fn a_stored_snapshot_with_an_index_opens() {
    let hex = include_str!("../../../tests/indexes.hex").trim();
    let bytes = from_hex(hex).unwrap();
    let mut store = super::old_store_with(&["FT.CREATE i PREFIX 1 d: SCHEMA g TAG", "HSET d:1 g x"]);
    assert_eq!(to_hex(&snapshot(&mut store)), hex);
    assert_eq!(ask(&mut restore(&bytes), "FT.SEARCH i @g:{x}"), r#"[:1 "d:1" ["g" "x"]]"#);
}
