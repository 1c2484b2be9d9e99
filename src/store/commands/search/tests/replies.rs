//! Tests the search replies that follow Redis from feature level 4 (`V4`) on, and that must not change
//! at level 3 (`GROUPS`).

use super::{ask, store_at, store_with};
use crate::tests::support::call;
use crate::transcript::argv;
use quorate_core::base::{Stamp, level};
use quorate_resp::batch::FLAG_RESP3;

/// In `replies.txt`, a command may be followed by its reply, marked `=`, and by a different reply at level 3,
/// marked `3`.
#[test]
fn each_level_gives_its_recorded_replies() {
    let mut stores = [level::V4, level::V3].map(store_at);
    let mut lines = include_str!("replies.txt").lines().filter(|line| !line.starts_with('#')).peekable();
    while let Some(command) = lines.next() {
        let [new, old] = ["= ", "3 "].map(|mark| lines.next_if(|line| line.starts_with(mark)));
        for (store, expected) in stores.iter_mut().zip([new, old.or(new)]) {
            let reply = ask(store, command);
            match expected {
                Some(line) => assert_eq!(reply, line[2..], "level {}: {command}", store.level()),
                None => assert!(!reply.starts_with('-'), "{command}: {reply}"),
            }
        }
    }
}

#[test]
fn resp3_has_the_maps_of_redis() {
    let store = &mut store_with(&["FT.CREATE i SCHEMA t TEXT", "HSET a t tea"]);
    for (command, results) in [
        (
            "FT.SEARCH i tea WITHSCORES",
            r#"{+id "a" +score ,0.28768210225410284 +extra_attributes {"t" "tea"} +values []}"#,
        ),
        ("FT.SEARCH i * NOCONTENT", r#"{+id "a" +values []}"#),
        ("FT.SEARCH i * WITHSCORES LIMIT 0 0", ""),
        ("FT.AGGREGATE i * LOAD 2 t u", r#"{+extra_attributes {"t" "tea"} +values []}"#),
        ("FT.AGGREGATE i * LOAD 1 u", "{+extra_attributes {} +values []}"),
    ] {
        let expected =
            format!("{{+attributes [] +format +STRING +results [{results}] +total_results :1 +warning []}}");
        assert_eq!(call(store, Stamp(0), FLAG_RESP3, &argv(command)), expected);
    }
}

#[test]
fn a_sort_keeps_ten_rows_and_a_missing_group_key_is_null_in_resp3() {
    for (level, rows, group) in [(level::V4, 10, r#"{"g" null}"#), (level::V3, 12, "{}")] {
        let store = &mut store_at(level);
        ask(store, "FT.CREATE i SCHEMA n NUMERIC g TAG");
        (0..12).for_each(|n| _ = ask(store, &format!("HSET k{n} n {n}")));
        assert_eq!(ask(store, "FT.AGGREGATE i * SORTBY 1 @n").matches('n').count(), rows);
        let reply = call(store, Stamp(0), FLAG_RESP3, &argv("FT.AGGREGATE i * GROUPBY 1 @g"));
        assert!(reply.contains(&format!("+extra_attributes {group} ")), "{reply}");
    }
}
