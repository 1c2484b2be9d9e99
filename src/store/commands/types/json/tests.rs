//! Tests JSON paths against a reference library and RedisJSON's rules, at the feature levels 3 (`GROUPS`) and
//! 4 (`V4`), and the limits on documents and work.

use super::{Cost, DOCUMENT_BYTES_MAX, Json, Path};
use crate::commands::views::json::level3;
use crate::commands::views::json::path::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use crate::commands::views::json::value::DEPTH_MAX;
use crate::tests::support::{OPTIONS, call, command, entry_after};
use crate::tests::transactions::{restore, snapshot};
use crate::transcript::render;
use crate::{Replies, Store};
use jsonpath_rust::JsonPath;
use quorate_core::base::{NodeSet, Prng, Stamp, level};
use quorate_core::wire::Entry;

/// The members are sorted by name, as `serde_json` sorts them.
pub(super) const DOCUMENT: &str =
    r#"{"a":[1,2.5,"x",[3,4,5],{"a":1,"b":[]},null],"b":{"a":{"a":2,"b":"x"},"b":true},"c":1}"#;

pub(super) fn ask(store: &mut Store, argv: &[&str]) -> String {
    call(store, Stamp(1000), 0, &argv.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>())
}

const LEVELS: [u64; 2] = [level::V3, level::V4];

/// A store at this feature level that holds `document` under the key `d`.
pub(super) fn store_at(level: u64, document: &str) -> Store {
    let mut store = Store::new(OPTIONS).starting_at(level, NodeSet::default());
    assert_eq!(ask(&mut store, &["JSON.SET", "d", "$", document]), "+OK");
    store
}

/// The text of the document `d`.
pub(super) fn text_of(store: &mut Store) -> String {
    ask(store, &["JSON.GET", "d"]).trim_matches('"').replace('\\', "")
}

fn selected(path: &Path, document: &str) -> String {
    let root = Json::parse(document.as_bytes()).unwrap();
    path.select_counted(&root, &mut 0).unwrap().into_iter().map(Json::to_text).collect::<Vec<_>>().join(" ")
}

/// A path with a few tokens inserted or substituted.
pub(super) fn damaged_path(prng: &mut Prng) -> String {
    const TOKENS: &str = " ; ; ;\t;\u{a0};$;@;.;..;*;[;];(;);?;';\";\\;,;:;-;0;1;9;a;e;é;!;=;<;==;&&;||;\0;.a;[0];['a'];.5;e1;~; in ;\
        true;null;!@;&&@.b;||@.a==@.c;||@>=@;||value(1);||length(!@)==@.x;\\u0061;\\ud83d;\\ud83d\\ude00;\\n;9007199254740991;9007199254740992";
    let (tokens, mut path): (Vec<&str>, Vec<char>) =
        (TOKENS.split(';').collect(), random_path(prng).chars().collect());
    for _ in 0..1 + prng.below(3) {
        let at = prng.below(path.len() as u64) as usize;
        let end = at + usize::from(prng.below(4) == 0);
        path.splice(at..end, tokens[prng.below(tokens.len() as u64) as usize].chars());
    }
    path.into_iter().collect()
}

pub(super) fn random_path(prng: &mut Prng) -> String {
    const SEGMENTS: &str = ".a .b .* ..a ..* ['b'] [0] [-1] [9] [1:] [::-2] [-2:9] [4:1:-1] [::0] [?@.a] [?!@.b] [?@>1] [?@=='x'] \
        [?(@.a==$.c||@<=2.5)&&@!=1] [?length(@)>=2] [?count(@.*)==2] [?@==$.b.a] [?value(@..b)=='x'] ..[?@==null]";
    let segments: Vec<&str> = SEGMENTS.split(' ').collect();
    (0..1 + prng.below(3))
        .fold("$".to_string(), |path, _| path + segments[prng.below(segments.len() as u64) as usize])
}

#[test]
fn random_paths_select_what_the_library_selects() {
    let (ours, theirs) = (
        Json::parse(DOCUMENT.as_bytes()).unwrap(),
        serde_json::from_str::<serde_json::Value>(DOCUMENT).unwrap(),
    );
    let (mut prng, mut selected) = (Prng::from_seed(1), 0);
    for round in 0..3000 {
        let text = random_path(&mut prng);
        let found: Vec<_> = Path::parse(text.as_bytes(), LEVELS[round % 2])
            .unwrap()
            .select_counted(&ours, &mut 0)
            .unwrap()
            .into_iter()
            .map(Json::to_text)
            .collect();
        let expected: Vec<_> = theirs.query(&text).unwrap().iter().map(|value| value.to_string()).collect();
        assert_eq!(found, expected, "{text}");
        selected += usize::from(!found.is_empty());
    }
    assert!(500 < selected, "{selected}");
}

#[test]
fn damaged_paths_are_refused_or_leave_a_valid_document() {
    let (mut prng, mut store, mut valid) = (Prng::from_seed(2), Store::new(OPTIONS), 0);
    for round in 0..6000 {
        let path = damaged_path(&mut prng).into_bytes();
        if Path::parse(&path, level::V4).is_ok() {
            valid += 1;
            ask(&mut store, &["JSON.SET", "d", "$", DOCUMENT]);
            let name = ["JSON.SET", "JSON.MERGE", "JSON.ARRAPPEND", "JSON.NUMINCRBY", "JSON.DEL"][round % 5];
            let argv = [name.into(), b"d".to_vec(), path, b"1".to_vec()];
            call(&mut store, Stamp(1000), 0, &argv[..if name == "JSON.DEL" { 3 } else { 4 }]);
            assert!(!ask(&mut store, &["JSON.GET", "d", "$..*"]).starts_with('-'), "{argv:?}");
        }
    }
    assert!((500..5500).contains(&valid), "{valid}");
}

#[test]
fn paths_have_limits() {
    let nested = |depth: usize| format!("$[?{}@{}]", "(".repeat(depth - 1), ")".repeat(depth - 1));
    let refusal = |text: &str| Path::parse(text.as_bytes(), level::V4).unwrap_err().to_string();
    assert!(Path::parse(nested(PATH_DEPTH_MAX).as_bytes(), level::V4).is_ok());
    assert!(refusal(&nested(PATH_DEPTH_MAX + 1)).contains("nested deeper than 6"));
    assert!(refusal(&"a".repeat(PATH_BYTES_MAX + 1)).contains("1025 bytes exceed the limit of 1024"));
    assert!(refusal("$[?match(@, 'a')]").contains("only supported functions"));
    let mut store = Store::new(OPTIONS);
    ask(&mut store, &["JSON.SET", "d", "$", &format!("{}{}", "[".repeat(100), "]".repeat(100))]);
    assert!(
        ask(&mut store, &["JSON.DEL", "d", &format!("${}", "..*".repeat(20))]).contains("visits more than")
    );
}

#[test]
fn no_command_makes_a_document_too_deep_or_too_large() {
    let mut store = Store::new(OPTIONS);
    let nested = |depth: usize| format!("{}1{}", "{\"a\":".repeat(depth), "}".repeat(depth));
    assert_eq!(ask(&mut store, &["JSON.SET", "d", "$", &nested(DEPTH_MAX)]), "+OK");
    assert_eq!(ask(&mut store, &["JSON.SET", "d", "$.b", "[]"]), "+OK");
    let (deepest, deep) = (nested(DEPTH_MAX + 1), nested(DEPTH_MAX));
    for argv in [
        ["JSON.SET", "d", "$", &deepest],
        ["JSON.SET", "d", "$.a", &deep],
        ["JSON.SET", "d", "$.c", &deep],
        ["JSON.MERGE", "d", "$.a", &deep],
        ["JSON.ARRAPPEND", "d", "$.b", &nested(DEPTH_MAX - 1)],
    ] {
        assert!(ask(&mut store, &argv).contains("nested deeper than 127"), "{}", argv[0]);
    }
    ask(&mut store, &["JSON.SET", "d", "$", &format!("[{}0]", "0,".repeat(64))]);
    let piece = format!("\"{}\"", "x".repeat(DOCUMENT_BYTES_MAX / 64));
    assert!(ask(&mut store, &["JSON.SET", "d", "$[*]", &piece]).contains("above the limit of 16777216"));
    assert_eq!(ask(&mut store, &["JSON.GET", "d", "[0]"]), "\"0\"");
}

#[test]
fn a_document_in_chunks_survives_edits_and_a_snapshot() {
    let (mut store, long) = (Store::new(OPTIONS), "x".repeat(200_000));
    ask(&mut store, &["JSON.SET", "d", "$", &format!("{{\"long\":\"{long}\",\"n\":1}}")]);
    ask(&mut store, &["JSON.NUMINCRBY", "d", "n", "1"]);
    let mut store = restore(&snapshot(&mut store));
    assert_eq!(ask(&mut store, &["JSON.GET", "d", "long"]), format!("\"\\\"{long}\\\"\""));
    let ends = "local s = redis.call('JSON.GET', 'd', ARGV[1]) return {#s, s:sub(1, 1), s:sub(-3)}";
    assert_eq!(ask(&mut store, &["EVAL", ends, "0", "."]), "[:200017 \"{\" \":2}\"]");
    assert_eq!(ask(&mut store, &["EVAL", ends, "0", "$"]), "[:200019 \"[\" \"2}]\"]");
    assert_eq!(store.len(), 1);
    store.check();
}

#[test]
fn level_3_accepts_exactly_what_the_library_accepts() {
    let (mut prng, mut valid) = (Prng::from_seed(3), 0);
    for _ in 0..6000 {
        let text = damaged_path(&mut prng);
        let Ok(standard) = level3::standardize(&text) else { continue };
        let is_valid = jsonpath_rust::parser::parse_json_path(&standard).is_ok();
        assert_eq!(level3::parse(&text).is_ok(), is_valid, "{text}");
        valid += usize::from(is_valid);
    }
    assert!(500 < valid, "{valid}");
}

#[test]
fn a_string_cannot_hide_nesting() {
    for (string, opening) in [(r"'\ ''", "length("), (r"'\ ''", "@[?"), ("'\\\t''", "(")] {
        let path = format!("$[?@.a=={string} && {}@ x']", opening.repeat(100));
        let [old, new] = LEVELS.map(|level| ask(&mut store_at(level, "[]"), &["JSON.DEL", "d", &path]));
        assert!(old.ends_with("see RFC 9535 for the syntax"), "{old}");
        assert!(new.ends_with("expected an escape sequence at offset 10"), "{new}");
    }
}

#[test]
fn filters_select_what_redisjson_selects() {
    const ROWS: &str = r#"[{"id":1,"t":["a","b"],"x-y":true,"o":{"k":1}},{"id":2,"t":["b"],"x-y":false,"7":2.0},{"id":3,"t":[]}]"#;
    for (filter, ids) in [
        ("@.id in [1, 2.0]", "1 2"),
        ("@.id nin [1,2]", "3"),
        ("@.id in []", ""),
        ("@.id in $[1:].id", "2 3"),
        ("'a' in @.t", "1"),
        ("@.t[?@ in['a']]", "1"),
        ("@.t subsetof ['b','c']", "2 3"),
        ("@.t anyof ['a','c']", "1"),
        ("@.t noneof ['b']", "3"),
        ("@.t size 1 || @.t sizeof 2", "1 2"),
        ("@.t empty true", "3"),
        ("@.t == ['b'] || @.o == {'k': 1}", "1 2"),
        ("@.t[*] == 'b'", "1 2"),
        ("@.t[*] != 'a'", "2 3"),
        ("@.t >= @.t", ""),
        ("@.x-y > false", "1"),
        ("@.7 == @.['id']", "2"),
        ("@.none == @.o", ""),
        ("!@id == 1 && !!@.t[0]", "2"),
        ("false || true && @.id < 2", "1"),
        ("@.id < 18446744073709551616 && !@.t[99999999999999999999]", "1 2 3"),
    ] {
        let path = Path::parse(format!("$[?({filter})].id").as_bytes(), level::V4).unwrap();
        assert_eq!(selected(&path, ROWS), ids, "{filter}");
    }
}

#[test]
fn other_syntax_is_refused() {
    const PATHS: &str = "$[?@.a b];$[?@.a and @.b];$[?@.a not in [1]];$[?@.a IN [1]];$[?@.a contains ['x']];$[?@.a\u{a0}in\u{a0}[1]];\
        $[?@.a =~ 'x'];$[?@.a + 1 > 2];$[?@.a=1];$[?abs(@)>1];$[?length(!@)];$.a.length();$.a~;$~;-$.a;$.a*2;$.a==1;$[?@.a|b];$.;$...a;$[];$[01];";
    for text in PATHS.split(';') {
        assert!(Path::parse(text.as_bytes(), level::V4).is_err(), "{text}");
    }
}

#[test]
fn only_an_attribute_may_omit_the_dot_after_the_root() {
    let value = |path: Result<Path, _>| selected(&path.unwrap(), r#"{"$team":1,"team":2}"#);
    assert_eq!(LEVELS.map(|level| value(Path::of_attribute(b"$team", level))), ["1", "2"]);
    assert_eq!(LEVELS.map(|level| value(Path::parse(b"$team", level))), ["1", "1"]);
}

#[test]
fn an_index_keeps_the_meaning_of_its_paths_after_a_restore() {
    for (level, team) in LEVELS.into_iter().zip(["blue", "red"]) {
        let mut store = store_at(level, r#"{"$team":"blue","team":"red"}"#);
        ask(&mut store, &["FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$team", "AS", "team", "TAG"]);
        let (restored, query) = (restore(&snapshot(&mut store)), format!("@team:{{{team}}}"));
        for mut store in [store, restored] {
            assert_eq!(
                ask(&mut store, &["FT.SEARCH", "i", &query, "NOCONTENT", "DIALECT", "2"]),
                r#"[:1 "d"]"#
            );
        }
    }
}

#[test]
fn level_3_keeps_its_results() {
    // Each row has the document and the command and then, for each feature level, the start of the reply and
    // the resulting document.
    for row in [
        r#"[{"i":1},{"i":3}];DEL|$[?(!(@.i in [1,2]))];:2;[];:1;[{"i":1}]"#,
        r#"[{"a b":1},2];DEL|$[?@.a b];:1;[2];-ERR invalid JSON path;[{"a b":1},2]"#,
        "[1];SET|$[?@.a==@.b]|2|XX;+OK;[2];nil;[1]",
        r#"{"@id":1};SET|$.@id|2;+OK;{"@id":2};+OK;{"@id":2}"#,
        "[1];DEL|$[0];:1;[];:1;nil",
        "[1,2];DEL|$[-3];:0;[1,2];:1;[2]",
        r#"[{"a":[1],"b":1},2];DEL|$[?@.a[?@==$.b]];:0;[{"a":[1],"b":1},2];:1;[2]"#,
        r#"{"a":{"a":1}};MERGE|$..a|{"a":2};+OK;{"a":{"a":2}};+OK;{"a":{"a":{"a":2}}}"#,
        r#"{"a":{"x":0,"a":1}};MERGE|$..a|{"x":null};+OK;{"a":{"a":{}}};+OK;{"a":{"a":{}}}"#,
        r#"{"a":{"a":1,"b":2}};MERGE|$..a|{"a":null};+OK;{"a":{"b":2}};+OK;{"a":{"b":2}}"#,
        "[1,2];MSET|$[0]|2|d|$[?@==2]|3;+OK;[3,3];+OK;[2,3]",
        r#"{"a":1};MSET|$|{"b":1,"a":1}|d|$.*|2;+OK;{"b":2,"a":2};+OK;{"b":1,"a":2}"#,
        r#"{};MSET|a|1|d|a|2|d|b|3;+OK;{"a":2,"b":3};nil;{"a":1,"b":3}"#,
        r#"{};MSET|a|{}|d|a.b|2;+OK;{"a":{"b":2}};nil;{"a":{}}"#,
        r#"{"a":[1]};MSET|a|{}|d|a[0]|2;-ERR;{"a":[1]};nil;{"a":{}}"#,
        "10000000000000000000;NUMINCRBY|$|1;\"[1;10000000000000000001;\"[1e;1e+19",
        "[10000000000000000000];NUMINCRBY|$[0]|1;\"[1;[10000000000000000001];\"[1;[10000000000000000001]",
        "[];DEL|$[0];:0;[];:0;[]",
        r#"{"a":1};MERGE|$.a|null;+OK;{};+OK;{"a":null}"#,
        r#"{};MERGE|$.a|null;+OK;{};+OK;{"a":null}"#,
        "[1];SET|$[*]|2|NX;nil;[1];-ERR wrong static path;[1]",
        "{};SET|$.a[0]|2;nil;{};-ERR array index out of range;{}",
        "{};GET|FORMAT|EXPAND|$;\"{;{};-ERR FORMAT;{}",
    ] {
        let row: Vec<&str> = row.split(';').collect();
        let argv = format!("JSON.{}", row[1].replacen('|', "|d|", 1));
        for (level, expected) in LEVELS.into_iter().zip(row[2..].chunks(2)) {
            let mut store = store_at(level, row[0]);
            let reply = ask(&mut store, &argv.split('|').collect::<Vec<_>>());
            assert!(reply.starts_with(expected[0]), "{argv} at {level}: {reply}");
            assert_eq!(text_of(&mut store), expected[1], "{argv} at {level}");
        }
    }
}

#[test]
fn objects_of_any_size_keep_their_order_and_the_last_of_equal_names() {
    for count in 2..40 {
        let middle: String = (2..count).map(|n| format!(r#""k{n}":{{"k{n}":[{n}]}},"#)).collect();
        let mut store = store_at(level::V4, &format!(r#"{{"z":0,{middle}"y":1,"z":2}}"#));
        ask(&mut store, &["JSON.MERGE", "d", "$", r#"{"b":3,"y":null,"a":4}"#]);
        assert_eq!(text_of(&mut store), format!(r#"{{"z":2,{middle}"b":3,"a":4}}"#));
    }
}

#[test]
fn mset_applies_the_changes_of_each_key_in_order_or_none() {
    for level in LEVELS {
        let mut store = store_at(level, "{}");
        let mut run = |line: &str| ask(&mut store, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(run("JSON.MSET d a [1] e $ [2] d a[0] 3 e [0] 4 d b 5"), "+OK");
        assert_eq!(run("JSON.MSET e $ 6 d x.y 7 e $ 8"), "-ERR Path 'x.y' does not exist");
        assert_eq!(run("JSON.MGET d e $.*"), r#"["[[3],5]" "[4]"]"#);
    }
}

#[test]
fn arguments_and_small_containers_count_as_work_from_level_4() {
    let text = r#"{"a":0},"#.repeat(1000);
    let [mut old, mut new] = LEVELS.map(|level| Cost::new(level, crate::commands::search::JSON_INDEXING));
    for cost in [&mut old, &mut new] {
        cost.add_argument(text.as_bytes());
        cost.add_document(text.as_bytes()).unwrap();
    }
    assert_eq!((old.work(), new.work()), (8_000, 32_000));
    // The brackets count before they are parsed, so a string of them is the quickest way to the limit.
    let (value, places) = (format!("\"{}\"", "[".repeat(100_000)), format!("[{}0]", "0,".repeat(90)));
    let argv = ["JSON.MSET", "d", "$[*]", &value, "d", "$", "1"];
    let [old, new] = LEVELS.map(|level| ask(&mut store_at(level, &places), &argv));
    assert_eq!(old, "+OK");
    assert!(new.contains("above the limit of 134217728 for one command"), "{new}");
}

#[test]
fn a_full_store_deletes_values_unless_that_copies_shared_chunks() {
    let delete = |store: &mut Store, key: &str, path: &str| {
        let (mut body, mut replies) = (Vec::new(), Replies::default());
        command(&mut body, 0, &["JSON.DEL", key, path].map(Vec::from));
        let entry = Entry { memory_mib_max: 1, ..entry_after(store, Stamp(1000), body) };
        store.apply(&entry, Some(&mut replies));
        render(&replies.bytes).unwrap().0
    };
    for (level, reply) in LEVELS.into_iter().zip([":1", "-OOM"]) {
        let mut store = store_at(level, &format!("[1,2,\"{}\"]", "x".repeat(200_000)));
        ask(&mut store, &["SET", "filler", &"x".repeat(1_000_000)]);
        ask(&mut store, &["COPY", "d", "e"]);
        assert!(delete(&mut store, "e", "$[0]").starts_with(reply));
        assert_eq!(delete(&mut store, "e", "$"), ":1");
        assert_eq!(delete(&mut store, "d", "$[0]"), ":1");
    }
}

#[test]
fn text_that_does_not_fit_the_replies_still_counts() {
    // Each reply has 26 MB, so the fourth is built but does not fit.
    let document = format!("{}{}0{}", "[".repeat(100), "0,".repeat(900), "]".repeat(100));
    let mut body = Vec::new();
    for _ in 0..4 {
        command(&mut body, 0, &["JSON.GET", "d", "INDENT", &" ".repeat(256)].map(Vec::from));
    }
    command(&mut body, 0, &["JSON.ARRLEN", "d"].map(Vec::from));
    let goes_on = LEVELS.map(|level| {
        let mut replies = Replies::default();
        store_at(level, &document).read(&body, &mut replies);
        replies.bytes.ends_with(b":1\r\n")
    });
    assert_eq!(goes_on, [true, false]);
}
