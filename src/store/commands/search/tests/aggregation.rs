//! Tests aggregations that stream, from feature level 6 on. Level 4 loads all matches and then runs one step
//! after another, so it serves as the model for generated pipelines.

use super::planner::{definitions, write};
use super::{ask, keyspace, run_all, store_at, store_with};
use crate::Store;
use crate::commands::search::BatchKind;
use crate::tests::support::apply_batch;
use crate::tests::transactions::{batch_of, restore, snapshot};
use quorate_core::base::{Prng, Stamp, level};
use std::cell::Cell;

thread_local! {
    /// The number of rows that streams have read.
    pub(crate) static STREAMED: Cell<usize> = const { Cell::new(0) };
}

const KEYS: u64 = 500;
const QUERIES: &str = "*;*;*;@g:{g1|g2};@m:[40 400];tea;run | dog;-'run running';@g:{none}";
const LOADS: &str = ";;LOAD 1 @__key;LOAD 3 @__key n s;ADDSCORES";
const ROW_STEPS: &str = ";;;FILTER exists(@s);FILTER @m>100;FILTER @n>9;APPLY abs(@m)/8 AS m;APPLY upper(@u) AS u;APPLY log(@n) AS n";
const FIELDS: &str = "@n;@m;@m;@s;@u;@g;@w";
const REDUCERS: &str = "COUNT 0;SUM 1 @m;AVG 1 @m;STDDEV 1 @m;MIN 1 #;MAX 1 #;MIN 1 @n;MAX 1 @n;COUNT_DISTINCT 1 #;TOLIST 1 #;\
    QUANTILE 2 @n 0.3;QUANTILE 2 @m 1;FIRST_VALUE 1 #;FIRST_VALUE 4 # BY @n DESC;FIRST_VALUE 3 @m BY #";
const AFTER_GROUPS: &str =
    ";;SORTBY 2 @a DESC;LIMIT 1 3;FILTER exists(@b) SORTBY 1 @b MAX 4;GROUPBY 1 @a REDUCE COUNT 0";
const ORDERS: &str = ";LIMIT 0 0;LIMIT 2 5;SORTBY 1 #;SORTBY 2 # DESC;SORTBY 2 # DESC LIMIT 3 20;SORTBY 3 @s # DESC MAX 7;\
    SORTBY 1 # MAX 30 GROUPBY 1 @s REDUCE TOLIST 1 @m;SORTBY 1 @s SORTBY 2 # DESC;SORTBY 1 # LIMIT 0 20000";

fn pick(prng: &mut Prng, choices: &'static str) -> String {
    let mut one = |choices: &'static str| {
        choices.split(';').nth(prng.below(choices.split(';').count() as u64) as usize).unwrap()
    };
    one(choices).replace('#', one(FIELDS))
}

fn generated(prng: &mut Prng) -> String {
    let rest = if prng.chance(1, 2) {
        let [keys, a, b] = ["0;1 #;1 #;2 @s #", REDUCERS, REDUCERS].map(|choices| pick(prng, choices));
        format!("GROUPBY {keys} REDUCE {a} AS a REDUCE {b} AS b {}", pick(prng, AFTER_GROUPS))
    } else {
        pick(prng, ORDERS)
    };
    let [index, query, load, step] = ["h;j", QUERIES, LOADS, ROW_STEPS].map(|choices| pick(prng, choices));
    format!("FT.AGGREGATE {index} \"{query}\" {load} {step} {rest} DIALECT 2")
}

fn filled(level: u64) -> Store {
    let prng = &mut Prng::from_seed(1);
    let lines = Vec::from_iter(definitions("FLAT").into_iter().chain((0..KEYS).map(|key| write(prng, key))));
    run_all(store_at(level), &Vec::from_iter(lines.iter().map(String::as_str)))
}

/// An index of `count` hashes. `u` has three values, `n` counts up, and `x` is not indexed.
fn numbered(count: u64) -> Store {
    let mut store = store_with(&["FT.CREATE i SCHEMA u TAG n NUMERIC"]);
    let lines = Vec::from_iter((0..count).map(|n| format!("HSET k{n:05} u u{} n {n} x {}", n % 3, n % 7)));
    for lines in lines.chunks(1000) {
        apply_batch(&mut store, Stamp(0), 0, batch_of(&Vec::from_iter(lines.iter().map(String::as_str))));
    }
    ask(&mut store, "FT.SEARCH i * LIMIT 0 0");
    store
}

/// Runs a read in steps, and calls `between` after each but the last. Returns the work of each step.
fn prepare(store: &mut Store, line: &str, mut between: impl FnMut(&mut Store)) -> Vec<usize> {
    let (body, mut steps) = (batch_of(&[line]), Vec::new());
    loop {
        let step = keyspace(store).prepare(&body, BatchKind::Read);
        steps.push(step.spent_bytes);
        if step.is_ready {
            return steps;
        }
        between(store);
    }
}

/// The reply to a logged command, and the work that it is charged.
fn logged(store: &mut Store, line: &str) -> (String, usize) {
    let replies = apply_batch(store, Stamp(0), 0, batch_of(&[line]));
    (replies.bytes.escape_ascii().to_string(), replies.spent)
}

#[test]
fn generated_pipelines_give_the_rows_of_level_4_on_every_replica() {
    let ([mut model, mut store], prng) = ([level::V4, level::V6].map(filled), &mut Prng::from_seed(2));
    // A restored index numbers its documents in another order.
    let (mut replica, mut answered) = (restore(&snapshot(&mut store)), 0);
    for _ in 0..400 {
        let line = generated(prng);
        let reply = logged(&mut store, &line);
        assert_eq!(reply.0, logged(&mut model, &line).0, "{line}");
        assert_eq!(reply, logged(&mut replica, &line), "{line}");
        answered += usize::from(reply.0.starts_with('*'));
    }
    assert!((350..400).contains(&answered), "{answered}");
}

#[test]
fn writes_between_the_steps_give_the_result_of_the_last_moment() {
    let (mut store, prng, mut writes) = (filled(level::V6), &mut Prng::from_seed(3), 0);
    // The costly step makes a few dozen rows fill a step.
    let costly = format!("APPLY 0{} AS zero GROUPBY", "+0".repeat(40));
    for round in 0..120 {
        let line = generated(prng).replacen("GROUPBY", &costly, 1).replacen(
            "SORTBY",
            "FILTER 1+1+1+1+1+1+1 SORTBY",
            1,
        );
        // Other searches may keep scores and errors from before a write.
        let is_exact = round % 2 == 0 || !line.contains("\"*\"") || line.contains('>');
        keyspace(&mut store).state.local.search.is_compared = is_exact;
        prepare(&mut store, &line, |store| {
            for key in [(); 3].map(|()| prng.below(KEYS + 50)) {
                ask(store, &write(prng, key));
                writes += 1;
            }
        });
        // The second command has no prepared job.
        let [prepared, fresh] = [(); 2].map(|()| {
            let mut replies = crate::Replies::default();
            store.read(&batch_of(&[&line]), &mut replies);
            (replies.bytes.escape_ascii().to_string(), replies.spent)
        });
        assert_eq!(prepared, fresh, "{line}");
    }
    assert!(1000 < writes, "{writes}");
}

#[test]
fn any_number_of_matches_take_short_steps_and_little_memory() {
    let store = &mut numbered(12_000);
    let group =
        |u: u64| format!(r#"["u" "u{u}" "c" "4000" "s" "{}" "m" "{}"]"#, 23_994_000 + 4000 * u, 11_997 + u);
    for (steps, expected) in [
        (
            "GROUPBY 1 @u REDUCE COUNT 0 AS c REDUCE SUM 1 @n AS s REDUCE MAX 1 @n AS m",
            format!("[:3 {} {} {}]", group(0), group(1), group(2)),
        ),
        ("LOAD 1 x FILTER @x==3 SORTBY 2 @n DESC MAX 1", r#"[:1714 ["x" "3" "n" "11994"]]"#.into()),
    ] {
        let line = format!("FT.AGGREGATE i * {steps}");
        let memory = allocation_counter::measure(|| {
            let steps = prepare(store, &line, |_| {});
            assert!(8 < steps.len() && steps.iter().all(|bytes| *bytes < 3 << 20), "{steps:?}");
            assert_eq!(ask(store, &line), expected);
        });
        assert!(memory.bytes_max < 100_000, "{}", memory.bytes_max);
        assert_eq!(STREAMED.take(), 12_000);
    }
    let reply = ask(store, "FT.AGGREGATE i * LOAD 1 n");
    assert!(reply.starts_with("[:12000 ") && reply.ends_with(r#"["n" "11999"]]"#));

    // Every step deletes the best rows, and changes one that was read long ago.
    let (line, mut deleted) = ("FT.AGGREGATE i * GROUPBY 0 REDUCE MIN 1 @n AS m REDUCE COUNT 0 AS c", 0);
    prepare(store, line, |store| {
        ask(store, &format!("DEL k{deleted:05} k{:05}", deleted + 1));
        ask(store, &format!("HSET k00900 n {}", 5000 + deleted));
        deleted += 2;
    });
    assert!(STREAMED.take() < 3 * 12_000);
    assert_eq!(ask(store, line), format!(r#"[:1 ["m" "{deleted}" "c" "{}"]]"#, 12_000 - deleted));
    assert_eq!(STREAMED.take(), 0, "the command itself reads nothing");
}

#[test]
fn the_first_rows_cost_the_same_among_many_matches() {
    let mut stores = [300, 3000].map(numbered);
    let page = r"\xff\x00partition page 10 1 >k00100 LOAD 1 x";
    for steps in ["LOAD 1 n LIMIT 0 10", "APPLY @n*2 AS d LIMIT 5 5", "LOAD 1 n SORTBY 2 @n DESC MAX 3", page]
    {
        let line = format!("FT.AGGREGATE i @u:{{u1}} {steps}");
        let [few, many] = stores.each_mut().map(|store| {
            let work = prepare(store, &line, |_| {}).into_iter().sum::<usize>();
            assert!(ask(store, &line).contains("] ["), "{steps}");
            work
        });
        assert!(many < 2 * few, "{steps}: {few} and {many}");
    }
}

#[test]
fn limits_and_errors_are_equal_on_every_replica() {
    let store = &mut numbered(2000);
    ask(store, "HSET k01500 x late");
    ask(store, "HSET k00700 x early");
    let (replica, long) = (&mut restore(&snapshot(store)), "x".repeat(150_000));
    for (steps, expected) in [
        ("LOAD 1 x APPLY @x+1 AS y GROUPBY 0".into(), "early"),
        (format!("APPLY 0{} GROUPBY 0 TIMEOUT 3", "+0".repeat(40)), "Timeout limit"),
        (format!("APPLY '{}' AS y GROUPBY 1 @y", long.repeat(6)), "units of work"),
        (format!("APPLY '{long}' AS y SORTBY 1 @n LIMIT 0 20000"), "need more than 268435456 bytes"),
    ] {
        let line = format!("FT.AGGREGATE i * {steps}");
        let reply = logged(store, &line);
        assert!(reply.0.starts_with("-ERR") && reply.0.contains(expected), "{expected}: {:.200}", reply.0);
        assert_eq!(logged(replica, &line), reply);
    }
}
