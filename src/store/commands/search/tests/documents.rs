//! Tests how search index definitions and documents are parsed.
//!
//! An index keeps the rules of the feature level that created it. `old_store_with` makes a store at level 3,
//! and `store_with` one at the newest level. `V4` is level 4, and `CAPACITY` is 5.

use super::{ask, blob, keys, old_store_with, store_at, store_with};
use crate::commands::indexes::text::{LANGUAGES, Pattern};
use crate::tests::support::tick;
use crate::tests::transactions::{restore, snapshot};
use quorate_core::base::{Prng, Stamp, level};

#[test]
fn any_word_is_found_in_every_language_at_both_levels() {
    let long = "ετε".repeat(2000);
    let words = [
        "ανεύρετε",
        "ισαισα",
        "βαρονπυρετε",
        "İẞǅ",
        "漢字",
        "👩‍👧",
        "e\u{301}",
        "ـــ",
        "ங்கள்",
        r"x\xff\xce",
        &long,
    ];
    for (language, _) in LANGUAGES {
        for open in [old_store_with, store_with] {
            let mut store = open(&[&format!("FT.CREATE i LANGUAGE {language} SCHEMA t TEXT")]);
            for (key, word) in words.iter().enumerate() {
                ask(&mut store, &format!("HSET {key} t {word}"));
                let found = ask(&mut store, &format!("FT.SEARCH i {word} NOCONTENT"));
                assert_eq!(found, format!(r#"[:1 "{key}"]"#), "{language}");
            }
        }
    }
    let mut store = store_with(&["FT.CREATE i LANGUAGE greek SCHEMA t TEXT", "HSET a t Άνθρωπος"]);
    assert_eq!(ask(&mut store, "FT.SEARCH i ανθρώπων NOCONTENT"), r#"[:1 "a"]"#);
}

#[test]
fn patterns_match_as_their_definitions_say() {
    fn glob(pattern: &[u8], word: &[u8]) -> bool {
        match (pattern, word) {
            ([b'*', rest @ ..], _) => (0..=word.len()).any(|at| glob(rest, &word[at..])),
            ([symbol, rest @ ..], [byte, word @ ..]) => {
                (*symbol == b'?' || symbol == byte) && glob(rest, word)
            }
            _ => pattern.is_empty() && word.is_empty(),
        }
    }
    fn edits(a: &[u8], b: &[u8]) -> usize {
        let ([x, a_rest @ ..], [y, b_rest @ ..]) = (a, b) else { return a.len() + b.len() };
        (edits(a_rest, b_rest) + usize::from(x != y)).min(1 + edits(a, b_rest).min(edits(a_rest, b)))
    }
    let mut prng = Prng::from_seed(1);
    let mut draw =
        |symbols| (0..prng.below(7)).map(|_| b"ab*?"[prng.below(symbols) as usize]).collect::<Vec<u8>>();
    for round in 0..2000 {
        let (pattern, word, head, distance) = (draw(4), draw(2), vec![b'c'; round % 2 * 62], 1 + round % 3);
        let wildcard = Pattern::wildcard(&[&head[..], &pattern].concat());
        assert_eq!(wildcard.matches(&[&head[..], &word].concat()), glob(&pattern, &word));
        let fuzzy = Pattern::Fuzzy(pattern.iter().copied().map(char::from).collect(), distance);
        assert_eq!(fuzzy.matches(&word), edits(&pattern, &word) <= distance);
    }
    let word = |len| [vec![b'a'; len], vec![b'b']].concat();
    assert!(Pattern::Infix(word(1 << 20)).matches(&word(4 << 20)));
}

#[test]
fn a_definition_that_level_4_refuses_still_loads() {
    let vector = "TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    for definition in [
        "SCHEMA t TEXT CASESENSITIVE",
        "SCHEMA t TAG NOSTEM",
        "SCHEMA t NUMERIC INDEXEMPTY",
        "SCHEMA t TAG INDEXMISSING NOINDEX",
        r#"SCHEMA "" TAG"#,
        &format!("SCHEMA v VECTOR FLAT 6 {vector} SORTABLE"),
        &format!("SCHEMA v VECTOR FLAT 8 {vector} INITIAL_CAP 0.5"),
        &format!("ON JSON SCHEMA $.v[0,1] VECTOR FLAT 6 {vector}"),
    ] {
        let create = format!("FT.CREATE i {definition}");
        assert!(ask(&mut store_at(level::V4), &create).starts_with("-ERR"), "{definition}");
        assert_eq!(ask(&mut store_at(level::V5), &create), "+OK");
        let mut upgraded = restore(&snapshot(&mut old_store_with(&[&create])));
        ask(&mut upgraded, "SET a b");
        assert_eq!(ask(&mut restore(&snapshot(&mut upgraded)), "FT._LIST"), r#"["i"]"#);
    }
}

#[test]
fn info_shows_options_implied_flags_and_the_failures_of_each_field() {
    let lines = [
        "FT.CREATE i NOOFFSETS SCHEMA g TAG SORTABLE CASESENSITIVE n NUMERIC",
        "HSET a g x n 1e999",
        "HSET b g x n -inf",
    ];
    let (old, new) =
        (ask(&mut old_store_with(&lines), "FT.INFO i"), ask(&mut store_with(&lines), "FT.INFO i"));
    for (before, after) in [
        ("+index_options []", "+index_options [+NOOFFSETS +NOHL]"),
        ("+SORTABLE +CASESENSITIVE]", "+CASESENSITIVE +SORTABLE +UNF]"),
        ("+num_docs :2 +num_terms :1", "+num_docs :1 +num_terms :0"),
        (r#"error key "N/A"]]"#, r#"+attribute "n" +Index Errors [+indexing failures :1"#),
    ] {
        assert!(old.contains(before) && new.contains(after), "{old}\n{new}");
    }
    assert!(!old.contains("field statistics"));
}

/// Each row has a definition, a write, a query, and the start of the reply at level 3 and at the newest
/// level.
#[test]
fn an_index_keeps_the_rules_of_the_level_that_created_it() {
    let json = r#"JSON.SET a $ "{\"t\":\" x\"}""#;
    for (definition, write, query, before, after) in [
        ("SCHEMA t TEXT", "HSET a t ads", "ad", "[:1", "[:0"),
        ("SCHEMA t TEXT", "HSET a t ads", "ads", "[:1", "[:1"),
        ("SCHEMA t TEXT", "HSET a t tried", "try", "[:1", "[:1"),
        ("NOFIELDS SCHEMA t TEXT", "HSET a t x", "@t:x", "[:1", "-ERR the index has NOFIELDS"),
        ("NOOFFSETS SCHEMA t TEXT", "HSET a t x,y", r#"\"x y\""#, "[:1", "-ERR the index has NOOFFSETS"),
        ("NOFIELDS NOOFFSETS SCHEMA t TEXT", "HSET a t x,y", "x y", "[:1", "[:1"),
        ("ON JSON SCHEMA $.t AS t TAG", json, "@t:{x}", "[:1", "[:0"),
        ("ON JSON SCHEMA $.t AS t TAG", json, r"@t:{\\ x}", "[:0", "[:1"),
        ("ON JSON SCHEMA $t AS t TEXT", json, "x", "[:0", "[:1"),
    ] {
        let lines = [&format!("FT.CREATE i {definition}")[..], write];
        for (mut store, expected) in [(old_store_with(&lines), before), (store_with(&lines), after)] {
            let reply =
                ask(&mut restore(&snapshot(&mut store)), &format!(r#"FT.SEARCH i "{query}" DIALECT 2"#));
            assert!(reply.starts_with(expected), "{definition}, {query}: {reply}");
        }
    }
}

#[test]
fn level_4_refuses_what_nofields_and_nooffsets_forbid() {
    let store = &mut store_at(level::V4);
    ask(store, "FT.CREATE i NOFIELDS NOOFFSETS SCHEMA t TEXT");
    assert!(ask(store, "FT.SEARCH i @t:x").starts_with("-ERR the index has NOFIELDS"));
    assert!(ask(store, r#"FT.SEARCH i "\"x y\"""#).starts_with("-ERR the index has NOOFFSETS"));
}

/// Each row has the element type, the JSON value, the query vector, and the number of matches at level 3 and
/// at the newest level.
#[test]
fn json_vectors_take_the_type_of_their_field() {
    for (element, value, query, before, after) in [
        ("FLOAT16", "[0.1]", r"\x66\x2e", 0, 1),
        ("BFLOAT16", "[0.1]", r"\xcd\x3d", 0, 1),
        ("INT8", "[-1]", r"\xff", 1, 1),
        ("UINT8", "[1.00000001]", r"\x01", 1, 0),
        ("UINT8", "1", r"\x01", 1, 0),
    ] {
        let create = format!(
            "FT.CREATE i ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE {element} DIM 1 DISTANCE_METRIC L2"
        );
        let search =
            format!(r#"FT.SEARCH i "@v:[VECTOR_RANGE 0 $q]" NOCONTENT PARAMS 2 q {query} DIALECT 2"#);
        let set = format!(r#"JSON.SET a $ {{"v":{value}}}"#);
        let found =
            [old_store_with, store_with].map(|open| keys(&ask(&mut open(&[&create, &set]), &search)).0);
        assert_eq!(found, [before, after], "{element} {value}");
    }
}

#[test]
fn an_index_that_follows_writes_equals_one_built_anew_and_is_charged_the_same() {
    let mut store = store_with(&[
        "FT.CREATE h PREFIX 2 a b SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        "FT.CREATE j ON JSON PREFIX 1 a SCHEMA $..t AS t TEXT",
    ]);
    let knn =
        format!(r#"FT.SEARCH h "*=>[KNN 9 @v $q AS d]" RETURN 1 d PARAMS 2 q {} DIALECT 2"#, blob(&[0.0]));
    let (mut prng, paged) =
        (Prng::from_seed(2), (0..130).map(|n| format!("{n} x")).collect::<Vec<_>>().join(" "));
    for round in 0..900 {
        let mut pick = |words: &[&'static str]| words[prng.below(words.len() as u64) as usize];
        let [key, other] = [(); 2].map(|()| pick(&["a1", "a2", "a3", "b1", "b2", "c"]));
        let (text, field) = (pick(&["dog", "dogs,cat", "cat", "7"]), pick(&["t", "t", "n", "v"]));
        let line = match prng.below(15) {
            0..=2 => format!("HSET {key} {field} {text}"),
            3 | 4 => format!("HSET {key} n 1 v {}", blob(&[round as f32])),
            5 => format!("HDEL {key} {field}"),
            6 => format!("RENAME {key} {other}"),
            7 => format!("COPY {key} {other} REPLACE"),
            8 => format!("PEXPIRE {key} {}", round % 20),
            9 => format!("PERSIST {key}"),
            10 | 11 => format!(r#"JSON.SET {key} $ {{"t":"dog","x":{{"{field}":["{text}"]}}}}"#),
            12 => format!("SET {key} x PX 1"),
            13 if round % 4 == 0 => format!("HSET {key} {paged}"),
            _ => format!("DEL {key}"),
        };
        ask(&mut store, &line);
        tick(&mut store, Stamp(round));
        if round % 3 == 0 {
            let mut restored = restore(&snapshot(&mut store));
            assert_eq!(store.memory(), restored.memory(), "{line}");
            for read in
                ["FT.INFO h", "FT.INFO j", "FT.SEARCH h dog WITHSCORES NOCONTENT", "FT.SEARCH j cat", &knn]
            {
                assert_eq!(ask(&mut store, read), ask(&mut restored, read), "{line}");
            }
        }
    }
}
