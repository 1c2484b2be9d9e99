//! Tests that commands and paths give the same results on an excerpt as on the whole document, and that their
//! cost follows what they touch. Feature level 4 parses the whole document if an index covers it.

use super::splice_tests::{NAMES, pick, text, value};
use super::tests::{ask, store_at};
use super::{Excerpt, Json, Path, Scan, stored};
use crate::Store;
use crate::commands::views::blob::Value as Stored;
use crate::tests::support::keyspace;
use crate::tests::transactions::{apply, batch_of, exec, restore, snapshot};
use quorate_core::base::Prng;
use quorate_core::base::level::{V4, V6};
use serde_json::{Value, json};

/// A document with a long array and a wide object. Its strings have up to about `bytes` bytes.
fn document(prng: &mut Prng, items: u64, bytes: u64) -> String {
    let array = Value::from_iter((0..items).map(|_| value(prng, 3, bytes)));
    let object = Value::from_iter((0..4 * items).map(|n| (format!("k\\{n}"), value(prng, 1, 12))));
    json!({ "": "x".repeat(600), "a": array, "ab": object, "q\"": value(prng, 3, 12), "é": [[1, u64::MAX], 2] })
        .to_string()
}

/// A random path that usually has matches in `at`.
fn path(prng: &mut Prng, mut at: &Value) -> String {
    const RARE: [&str; 8] = ["[*]", "[*]", "..a", "[?@.a]", "[?@==$.é[1]]", "[0,-1,0]", "['ab','a']", "[0]"];
    let mut path = String::from("$");
    while prng.chance(if at.is_array() || at.is_object() { 8 } else { 1 }, 10)
        || path == "$" && prng.chance(3, 4)
    {
        let len = at.as_array().map(|array| array.len() as u64);
        let mut index = |len: u64| prng.below(2 * len + 3) as i64 - len as i64 - 1;
        let [first, last] = [(); 2].map(|()| index(len.unwrap_or(0)));
        let element = &at[first.rem_euclid(len.unwrap_or(1).max(1) as i64) as usize];
        let (segment, child) = match (prng.below(12), len, at.as_object()) {
            (0, ..) => (pick(prng, &RARE).to_string(), element),
            (1 | 2, Some(_), _) => {
                let bounds = [first, *pick(prng, &[last, first + 2, first - 2, 0, -1])];
                let [start, end] =
                    bounds.map(|at| if prng.chance(1, 6) { String::new() } else { at.to_string() });
                (format!("[{start}:{end}:{}]", pick(prng, &[1, 1, 2, -1])), element)
            }
            (_, Some(_), _) => (format!("[{first}]"), element),
            (3.., _, Some(object)) if !object.is_empty() => {
                let (name, child) = object.iter().nth(prng.below(object.len() as u64) as usize).unwrap();
                (format!("[{}]", json!(name)), child)
            }
            _ => (format!("[{}]", json!(pick(prng, &NAMES))), &Value::Null),
        };
        (path, at) = (path + &segment, child);
    }
    path
}

/// `P` stands for a path, `V` for a value, `E` for an element of the long array, and `I` for an index.
const COMMANDS: &str = "GET P|GET P P|MGET P|TYPE P|STRLEN P|ARRLEN P|OBJLEN P|OBJKEYS P|ARRINDEX P V|ARRINDEX $.a E|\
    ARRINDEX $.a E I I|SET P V|SET P V|SET P V NX|SET P V XX|MERGE P V|MERGE P V|MSET P V|MSET P V d P V d P V|DEL P|\
    CLEAR P|TOGGLE P|NUMINCRBY P 1|NUMINCRBY P 9223372036854775808|STRAPPEND P \"\\\\\\n\"|ARRAPPEND P V V|ARRAPPEND .a V|\
    ARRPOP P|ARRPOP P I|ARRPOP $.a I|ARRINSERT P I V|ARRINSERT $.a I V V|ARRTRIM P I I|ARRTRIM $.a 1 -2|\
    MERGE $ {\"ab\":{\"k\\\\3\":null,\"k\\\\9\":{\"a\":1},\"new\":{}},\"é\":{},\"ba\":1}";

fn command(prng: &mut Prng, now: &Value, bytes: u64) -> Vec<String> {
    let line = format!("JSON.{}", pick(prng, &Vec::from_iter(COMMANDS.split('|'))).replacen(' ', " d ", 1));
    let len = now["a"].as_array().map_or(1, |array| array.len() as u64 + 1);
    let fill = |word: &str| match word {
        "P" if prng.chance(1, 5) => {
            path(prng, now).replacen('$', ".", 1).replacen(".[", "[", 1).replacen("...", "..", 1)
        }
        "P" => path(prng, now),
        "V" => value(prng, 2, bytes).to_string(),
        "E" => now["a"][prng.below(len) as usize].to_string(),
        "I" => {
            let reach = *pick(prng, &[3, len + 1]);
            (prng.below(2 * reach) as i64 - reach as i64).to_string()
        }
        _ => word.into(),
    };
    line.split(' ').map(fill).collect()
}

fn parts(store: &mut Store) -> Vec<usize> {
    match stored(&keyspace(store).state, b"d").unwrap() {
        Some(Stored::Large(reference)) => reference.parts().map(|part| part.len).collect(),
        _ => Vec::new(),
    }
}

/// Each row has the items of the document, the bytes of a string, and the number of commands.
const SHAPES: [(u64, u64, usize); 4] = [(3, 12, 2500), (40, 40, 500), (600, 300, 200), (12, 30_000, 200)];

/// `warm` keeps its summaries and `cold` loses them before each command.
#[test]
fn commands_on_an_excerpt_equal_those_on_the_whole_document() {
    let (mut cut, mut errors) = (0, 0);
    for (seed, (items, bytes, rounds)) in SHAPES.into_iter().enumerate() {
        let prng = &mut Prng::from_seed(seed as u64);
        let first = document(prng, items, bytes);
        let [mut warm, mut cold, mut indexed, mut whole] =
            [V6, V6, V6, V4].map(|level| store_at(level, &first));
        let create = "FT.CREATE i ON JSON SCHEMA $.a[-1].a AS a TAG $.a[1] AS b TAG $.é[*] AS n NUMERIC";
        for store in [&mut indexed, &mut whole] {
            assert_eq!(ask(store, &Vec::from_iter(create.split(' '))), "+OK");
        }
        let mut now = first.clone().into_bytes();
        for _ in 0..rounds {
            let words = match serde_json::from_slice::<Value>(&now).unwrap() {
                now @ Value::Object(_) if first.len() * 3 / 4 < now.to_string().len() => {
                    command(prng, &now, bytes)
                }
                _ => ["JSON.SET", "d", "$", &first].map(String::from).into(),
            };
            let argv = Vec::from_iter(words.iter().map(String::as_str));
            keyspace(&mut cold).state.table.blobs().summaries.take();
            let [a, b, c, expected] = [&mut warm, &mut cold, &mut indexed, &mut whole]
                .map(|store| ((ask(store, &argv), text(store)), keyspace(store).state.entry.work));
            let shown = |text: &str| String::from_iter(text.chars().take(200));
            assert!(
                a == b && a.0 == c.0 && a.0 == expected.0,
                "seed {seed}, {}: {} instead of {}",
                shown(&words.join(" ")),
                shown(&a.0.0),
                shown(&expected.0.0)
            );
            errors += usize::from(a.0.0.starts_with('-'));
            cut += usize::from(a.0.1.len().div_ceil(64 << 10) + 2 < parts(&mut warm).len());
            now = a.0.1[1..a.0.1.len() - 1].into();
        }
        assert_eq!(warm.digest(), cold.digest());
        warm.check();
        indexed.check();
    }
    assert!(100 < cut && errors < 1000, "{cut} {errors}");
}

#[test]
fn paths_select_and_visit_in_an_excerpt_what_they_do_in_the_whole_document() {
    let mut found = 0;
    for (seed, (items, bytes, rounds)) in SHAPES.into_iter().enumerate() {
        let prng = &mut Prng::from_seed(seed as u64);
        let text = document(prng, items, bytes);
        let (whole, model) = (Json::parse(text.as_bytes()).unwrap(), serde_json::from_str(&text).unwrap());
        let store = &mut store_at(V6, &text);
        let state = &keyspace(store).state;
        for round in 0..rounds {
            let level = if round % 4 == 0 { quorate_core::base::level::V3 } else { V6 };
            let paths =
                (0..1 + prng.below(3)).filter_map(|_| Path::parse(path(prng, &model).as_bytes(), level).ok());
            let paths = Vec::from_iter(paths);
            let scan = Scan::of(&state.table, stored(state, b"d").unwrap().unwrap());
            let excerpt = Excerpt::of_paths(scan, paths.iter()).unwrap().root;
            for path in &paths {
                let [a, b] = [&excerpt, &whole].map(|root| {
                    let mut visits = 0;
                    (path.select_counted(root, &mut visits).unwrap(), visits)
                });
                assert!(a == b, "seed {seed}, {}", path.text);
                found += usize::from(!a.0.is_empty());
            }
        }
    }
    assert!(2000 < found, "{found}");
}

/// Every member is found, also one whose name is cut by the end of a chunk.
#[test]
fn each_member_of_a_wide_object_is_found_wherever_chunks_end() {
    for shift in 0..20 {
        let members = (0..9000).map(|n| format!(r#","m\"{n}":{n}"#));
        let text = format!(r#"{{"":"{}"{}}}"#, "x".repeat(shift), String::from_iter(members));
        let store = &mut store_at(V6, &text);
        let at_end = text[..64 << 10].matches(',').count();
        for n in (at_end - 3..at_end + 3).chain([0, 8999]) {
            assert_eq!(ask(store, &["JSON.GET", "d", &format!(r#"["m\"{n}"]"#)]), format!("\"{n}\""));
        }
        assert_eq!(ask(store, &["JSON.OBJLEN", "d"]), ":9001");
    }
}

fn turn(n: usize) -> String {
    format!(r#"{{"role":"user","text":"{}","n":{n}}}"#, "y".repeat(40))
}

fn chat(turns: usize) -> String {
    let [turns, members] =
        [Vec::from_iter((0..turns).map(turn)), (0..turns).map(|n| format!(r#""f{n}":{n}"#)).collect()];
    format!(
        r#"{{"title":"a","on":true,"turns":[{}],"wide":{{{}}},"last":0}}"#,
        turns.join(","),
        members.join(",")
    )
}

/// Measures the bytes that a command allocates, and the work that a write is charged. `M` is the middle index, `N` a
/// number that changes, and `E` the first element.
#[test]
fn the_cost_of_a_command_follows_what_it_touches() {
    const LINES: &str = "GET $.title|GET $.last $.on|GET $.turns[-5:]|GET $.wide.fM|MGET $.turns[M].n|ARRLEN $.turns|\
        OBJLEN $.wide|OBJKEYS $|TYPE $.turns|ARRINDEX $.turns E|SET $.turns[M].n N|SET $.wide.fM N|SET $.wide.gN 1|\
        NUMINCRBY $.last 1|TOGGLE $.on|STRAPPEND $.title \"b\"|MERGE $ {\"title\":\"N\",\"last\":N}|DEL $.turns[M]|\
        MSET $.title \"N\" d $.wide.fM N|ARRAPPEND $.turns N|ARRPOP $.turns|ARRINSERT $.turns M N|ARRTRIM $.turns 1 -1";
    for index in
        [None, Some(["FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.title", "TAG", "$.last", "NUMERIC"])]
    {
        let [short, long] = [100, 10_000].map(|turns| {
            let store = &mut store_at(V6, &chat(turns));
            index.inspect(|create| assert_eq!(ask(store, create), "+OK"));
            let cost = |line: &str| {
                let (name, rest) = line.split_once(' ').unwrap();
                let mut run = |n: usize| {
                    let rest = rest
                        .replace('E', &turn(0))
                        .replace('M', &(turns / 2).to_string())
                        .replace('N', &n.to_string());
                    let line = format!("JSON.{name} d {rest}");
                    keyspace(store).state.entry.work = 0;
                    let allocated = allocation_counter::measure(|| {
                        assert!(!ask(store, &Vec::from_iter(line.split(' '))).starts_with('-'), "{line}");
                        while keyspace(store).index_step() {}
                    });
                    [allocated.bytes_total, keyspace(store).state.entry.work]
                };
                // The first commands at a place summarize and cut its chunk.
                (0..6).map(&mut run).min().unwrap()
            };
            Vec::from_iter(LINES.split('|').map(cost))
        });
        for ((line, short), long) in LINES.split('|').zip(short).zip(long) {
            assert!(long[0] < 3 * short[0] + 4096 && long[1] <= 5 * short[1], "{line}: {short:?} {long:?}");
        }
    }
}

#[test]
fn a_path_into_many_short_values_parses_the_whole_document() {
    let store = &mut store_at(V6, &format!("[{}[1,2]]", "[0,0],".repeat(2000)));
    let (state, path) = (&keyspace(store).state, Path::parse(b"$[*][1]", V6).unwrap());
    let scan = Scan::of(&state.table, stored(state, b"d").unwrap().unwrap());
    let root = Excerpt::of_paths(scan, [&path].into_iter()).unwrap().root;
    assert_eq!(root.child(2000).map(Json::to_text).unwrap(), "[1,2]");
}

#[test]
fn scattered_edits_keep_the_reference_short_and_survive_an_undo_a_copy_and_a_snapshot() {
    let (prng, first) = (&mut Prng::from_seed(1), chat(2500));
    let (store, mut model) = (&mut store_at(V6, &first), serde_json::from_str::<Value>(&first).unwrap());
    ask(store, &["COPY", "d", "copy"]);
    for _ in 0..300 {
        let (at, n) = (prng.below(2500) as usize, prng.below(1 << 20));
        assert_eq!(ask(store, &["JSON.SET", "d", &format!("$.turns[{at}].n"), &n.to_string()]), "+OK");
        model["turns"][at]["n"] = n.into();
    }
    let lens = parts(store);
    assert!(lens.windows(2).all(|pair| 4096 < pair[0] + pair[1]) && 40 < lens.len(), "{lens:?}");
    let too_long = format!("JSON.GET d ${}", ".a".repeat(600));
    let steps = batch_of(&["JSON.DEL d $.turns[7]", "JSON.GET d $.turns[2000]", &too_long]);
    assert!(apply(store, exec(1, 0, &steps)).starts_with('-'));
    // The chunks of the next edit get the ids of those that were undone.
    model["turns"].as_array_mut().unwrap().drain(..9);
    for store in [&mut restore(&snapshot(store)), store] {
        assert_eq!(ask(store, &["JSON.ARRTRIM", "d", "$.turns", "9", "-1"]), "[:2491]");
        assert_eq!(
            ask(store, &["JSON.GET", "d", "turns[2000].n"]),
            format!("\"{}\"", model["turns"][2000]["n"])
        );
        assert_eq!(serde_json::from_slice::<Value>(&text(store)).unwrap()[0], model);
        let copied = ask(store, &["JSON.GET", "copy", "$.turns[*].n"]);
        assert_eq!(copied, format!("\"{}\"", json!(Vec::from_iter(0..2500))));
        store.check();
    }
}
