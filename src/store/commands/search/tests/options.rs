//! Tests the search options and rules for text that follow Redis in an index created at feature level 4
//! (`V4`) or later, and not in an older one.
//!
//! A pair of expected results is for the newest level and for level 3. Each lists the one-letter keys that
//! are found.

use super::{ask, keys, old_store_with, run_all, store_at, store_with};
use crate::Store;
use quorate_core::base::level;

/// A store at the newest feature level and one at level 3, which have run these commands.
fn both(lines: &[&str]) -> [Store; 2] {
    [store_with(lines), old_store_with(lines)]
}

/// The sorted keys of the matches.
fn found(store: &mut Store, query: &str, options: &str) -> String {
    let mut keys = keys(&ask(store, &format!(r#"FT.SEARCH i "{query}" NOCONTENT {options}"#))).1;
    keys.sort();
    keys.concat()
}

/// Each row has a query, its dialect, and the pair of expected results.
#[test]
fn stop_words_short_patterns_control_characters_and_empty_values() {
    let mut stores = both(&[
        "FT.CREATE i SCHEMA t TEXT e TEXT INDEXEMPTY g TAG h TAG INDEXEMPTY",
        r#"HSET a t "old king of spain" g red"#,
        r#"HSET b t "one\x0atwo\x09three\x00four" e "" g red"#,
        r#"HSET c t "" g "" h """#,
    ]);
    for (query, dialect, expected) in [
        ("of", 2, ["", ""]),
        ("@t:of", 2, ["a", "a"]),
        ("@t:of*", 2, ["a", "a"]),
        ("@t:of @g:{red}", 2, ["a", "a"]),
        ("@t:'king of spain'", 2, ["a", "a"]),
        ("@t:(of) @g:{red}", 2, ["ab", "a"]),
        ("'king of spain'", 2, ["", "a"]),
        (r#"\"king of spain\""#, 1, ["a", "a"]),
        (r#"\"old king in spain\""#, 1, ["a", ""]),
        ("k* | *g | *i* | @g:{r*}", 2, ["ab", "ab"]),
        ("ki*", 2, ["a", "a"]),
        ("@t:*", 2, ["abc", "abc"]),
        ("one | two | four", 2, ["", "b"]),
        ("onetwo three", 2, ["b", ""]),
        (r"'old\x0aking'", 2, ["", "a"]),
        ("''", 2, ["b", "bc"]),
        ("@t|e:''", 2, ["b", "bc"]),
        ("@t:'' @g:{''}", 2, ["c", "c"]),
        ("%x%", 2, ["b", "bc"]),
        ("@g:{w'*'}", 2, ["ab", "abc"]),
        ("@h:{w'*'}", 2, ["c", "c"]),
    ] {
        assert_eq!(
            stores.each_mut().map(|store| found(store, query, &format!("DIALECT {dialect}"))),
            expected,
            "{query}"
        );
    }
    let store = &mut run_all(store_at(level::V4), &["FT.CREATE i SCHEMA g TAG"]);
    assert!(ask(store, r#"FT.SEARCH i "@g:{old king of spain}""#).contains("DIALECT 2"));
}

#[test]
fn definitions_that_only_redis_refuses_work_at_both_levels() {
    let create = "FT.CREATE i SCORE 2 MAXTEXTFIELDS NOFIELDS SCHEMA t TEXT UNF";
    for store in &mut both(&[create, "HSET a t x", "HSET b t Y"]) {
        assert_eq!(ask(store, "FT.SEARCH i * NOCONTENT SORTBY t"), r#"[:2 "b" "a"]"#);
    }
}

#[test]
fn indexmissing_counts_null_and_an_empty_array_as_present() {
    let mut stores = both(&[
        "FT.CREATE i ON JSON SCHEMA $.g AS g TAG INDEXMISSING $.g AS plain TAG",
        "JSON.SET a $ {}",
        r#"JSON.SET b $ {"g":null}"#,
        r#"JSON.SET c $ {"g":[]}"#,
    ]);
    for (query, expected) in [("ismissing(@g)", ["a", "abc"]), ("ismissing(@plain)", ["abc", "abc"])] {
        assert_eq!(stores.each_mut().map(|store| found(store, query, "DIALECT 2")), expected);
    }
}

fn doubles(vector: &[f64]) -> String {
    vector.iter().flat_map(|value| value.to_le_bytes()).map(|byte| format!("\\x{byte:02x}")).collect()
}

#[test]
fn float64_tells_apart_what_float32_cannot() {
    let set = |key: &str, value: f64| format!("HSET {key} v {}", doubles(&[value]));
    let mut stores = both(&[
        "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE FLOAT64 DIM 1 DISTANCE_METRIC L2",
        &set("gone", 5.0),
        "FT.INFO i",
        &set("a", 1.0),
        &set("b", 1.0 + 1e-10),
        &set("c", 1e100),
        "FT.INFO i",
        "DEL gone",
        &set("a", 1.0 + 2e-10),
    ]);
    let options = format!("DIALECT 2 PARAMS 2 q {}", doubles(&[0.0]));
    for (query, expected) in [
        ("*=>[KNN 1 @v $q]", ["b", "a"]),
        ("*=>[KNN 9 @v $q]", ["abc", "ab"]),
        ("@v:[VECTOR_RANGE 1.0000000003 $q]", ["b", "ab"]),
    ] {
        assert_eq!(stores.each_mut().map(|store| found(store, query, &options)), expected, "{query}");
    }
}

#[test]
fn float64_distances_have_twelve_right_digits() {
    for (metric, distance) in [("L2", "0.2"), ("IP", "0.93"), ("COSINE", "0.533333333333")] {
        let store = &mut store_with(&[
            &format!(
                "FT.CREATE i ON JSON SCHEMA $.v AS v VECTOR HNSW 6 TYPE FLOAT64 DIM 9 DISTANCE_METRIC {metric}"
            ),
            r#"JSON.SET a $ {"v":[0.3,0,0,0,0,0,0,0,0.4]}"#,
        ]);
        let search =
            format!(r#"FT.SEARCH i "*=>[KNN 1 @v $q AS d]" RETURN 1 d PARAMS 2 q {}"#, doubles(&[0.1; 9]));
        assert_eq!(ask(store, &search), format!(r#"[:1 "a" ["d" "{distance}"]]"#));
    }
}

#[test]
fn timeout_limits_the_estimated_work() {
    let [new, old] =
        &mut both(&["FT.CREATE i SCHEMA t TEXT", &format!("HSET a t {}", "tea,".repeat(10_000))]);
    for command in ["FT.SEARCH i %sea% NOCONTENT", "FT.AGGREGATE i %sea%"] {
        let (answer, refusal) =
            (ask(old, &format!("{command} TIMEOUT 1")), ask(new, &format!("{command} TIMEOUT 1")));
        assert!(answer.starts_with("[:1 "), "{answer}");
        assert!(refusal.starts_with("-ERR Timeout limit was reached"), "{refusal}");
        for timeout in [0, 100, i64::MAX] {
            assert_eq!(ask(new, &format!("{command} TIMEOUT {timeout}")), answer);
        }
    }
}

#[test]
fn the_queries_of_langgraph_keep_namespaces_apart() {
    for store in &mut both(&[
        "FT.CREATE i SCHEMA prefix TEXT key TAG",
        r#"HSET a prefix "ann\\.memories" key food"#,
        r#"HSET c prefix "ann\\.memory" key food"#,
        r#"HSET b prefix "will\\.memories" key food"#,
    ]) {
        for (query, expected) in [
            (r"@prefix:ann\\.memories @key:{food}", "a"),
            (r#"(@prefix:(\"ann\\.memories\") @key:{food})"#, "a"),
            (r"@prefix:ann\\.memories*", "a"),
            ("@prefix:will*", "b"),
        ] {
            assert_eq!(found(store, query, "DIALECT 2"), expected, "{query}");
        }
    }
}

#[test]
fn a_vamana_field_is_accepted_from_level_5_on() {
    let create = "FT.CREATE i SCHEMA v VECTOR SVS-VAMANA 14 TYPE UINT8 DIM 1 DISTANCE_METRIC L2 COMPRESSION lvq8 GRAPH_MAX_DEGREE 40 \
                  CONSTRUCTION_WINDOW_SIZE 250 TRAINING_THRESHOLD 1024";
    assert!(ask(&mut super::store_at(quorate_core::base::level::V4), create).contains("use FLAT, HNSW"));
    let store = &mut super::store_with(&[create, "HSET a v a", "HSET b v x"]);
    let search = r#"FT.SEARCH i "*=>[KNN 1 @v $q SEARCH_WINDOW_SIZE 20 USE_SEARCH_HISTORY ON]" NOCONTENT PARAMS 2 q w"#;
    assert_eq!(ask(store, search), r#"[:1 "b"]"#);
    assert!(
        ask(store, "FT.INFO i")
            .contains(r#"+graph_max_degree :40 +construction_window_size :250 +compression "LVQ8""#)
    );
}
