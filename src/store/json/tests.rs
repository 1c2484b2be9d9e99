//! Paths against the library's evaluator, and the limits of documents.

use super::path::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use super::value::DEPTH_MAX;
use super::{DOCUMENT_BYTES_MAX, Json, Path};
use crate::Store;
use crate::tests::support::{OPTIONS, call};
use crate::tests::transactions::{restore, snapshot};
use jsonpath_rust::JsonPath;
use quorate_core::base::{Prng, Stamp};

/// Its members are sorted, as `serde_json` sorts them.
const DOCUMENT: &str =
    r#"{"a":[1,2.5,"x",[3,4,5],{"a":1,"b":[]},null],"b":{"a":{"a":2,"b":"x"},"b":true},"c":1}"#;

fn ask(store: &mut Store, words: &[&str]) -> String {
    call(store, Stamp(1000), 0, &words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>())
}

fn random_path(prng: &mut Prng) -> String {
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
    for _ in 0..3000 {
        let text = random_path(&mut prng);
        let found: Vec<_> =
            Path::parse(text.as_bytes()).unwrap().select(&ours).into_iter().map(Json::to_text).collect();
        let expected: Vec<_> = theirs.query(&text).unwrap().iter().map(|value| value.to_string()).collect();
        assert_eq!(found, expected, "{text}");
        selected += usize::from(!found.is_empty());
    }
    assert!(500 < selected, "{selected}");
}

#[test]
fn damaged_paths_are_refused_or_leave_a_valid_document() {
    const BYTES: &[u8] = b"$@.*[]()?'\"\\,:-019ae!=<&| \0\xc3\xa9";
    let (mut prng, mut store, mut valid) = (Prng::from_seed(2), Store::new(OPTIONS), 0);
    for round in 0..6000 {
        let mut path = random_path(&mut prng).into_bytes();
        for _ in 0..1 + prng.below(3) {
            let (at, byte) =
                (prng.below(path.len() as u64) as usize, BYTES[prng.below(BYTES.len() as u64) as usize]);
            match prng.below(3) {
                0 if 1 < path.len() => _ = path.remove(at),
                1 => path[at] = byte,
                _ => path.insert(at, byte),
            }
        }
        if Path::parse(&path).is_ok() {
            valid += 1;
            ask(&mut store, &["JSON.SET", "d", "$", DOCUMENT]);
            let name = ["JSON.SET", "JSON.MERGE", "JSON.ARRAPPEND", "JSON.NUMINCRBY", "JSON.DEL"][round % 5];
            let words = [name.into(), b"d".to_vec(), path, b"1".to_vec()];
            call(&mut store, Stamp(1000), 0, &words[..if name == "JSON.DEL" { 3 } else { 4 }]);
            assert!(!ask(&mut store, &["JSON.GET", "d", "$..*"]).starts_with('-'), "{words:?}");
        }
    }
    assert!((500..5500).contains(&valid), "{valid}");
}

#[test]
fn paths_have_limits() {
    let nested = |depth: usize| format!("$[?{}@{}]", "(".repeat(depth - 1), ")".repeat(depth - 1));
    let refusal = |text: &str| Path::parse(text.as_bytes()).unwrap_err().to_string();
    assert!(Path::parse(nested(PATH_DEPTH_MAX).as_bytes()).is_ok());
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
    for words in [
        ["JSON.SET", "d", "$", &deepest],
        ["JSON.SET", "d", "$.a", &deep],
        ["JSON.SET", "d", "$.c", &deep],
        ["JSON.MERGE", "d", "$.a", &deep],
        ["JSON.ARRAPPEND", "d", "$.b", &nested(DEPTH_MAX - 1)],
    ] {
        assert!(ask(&mut store, &words).contains("nested deeper than 127"), "{}", words[0]);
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
