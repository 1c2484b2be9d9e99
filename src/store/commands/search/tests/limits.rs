//! Tests the limits on the memory and the work of search indexes.
//!
//! From feature level 4 (`V4`) on, an index is *charged*: its estimated size, kept in its *account*,
//! counts against the store's memory limit. `V5` is level 5. `old_store_with` makes a store at level 3,
//! and `reopened` restarts a store at another level. `prepare` does one bounded step of a batch's work before
//! the batch runs.

use super::levels::reopened;
use super::{ask, keyspace, old_store_with, run_all, store_with};
use crate::Store;
use crate::commands::search::BatchKind;
use crate::tests::support::{apply_batch, store_at};
use crate::tests::transactions::{batch_of, restore, snapshot};
use crate::transcript::render;
use quorate_core::base::level::{V4, V5};
use quorate_resp::Op;
use quorate_resp::batch::write;
use quorate_resp::transaction::Ticket;

/// The replies to one entry under a memory limit in MiB.
fn apply(store: &mut Store, memory_mib_max: u32, lines: &[&str]) -> Vec<String> {
    apply_body(store, memory_mib_max, batch_of(lines))
}

fn apply_body(store: &mut Store, memory_mib_max: u32, body: Vec<u8>) -> Vec<String> {
    let replies = apply_batch(store, store.timestamp(), memory_mib_max, body);
    std::iter::successors(render(&replies.bytes), |(_, rest)| render(rest)).map(|(text, _)| text).collect()
}

fn text(bytes: usize) -> String {
    "word,".repeat(bytes / 5)
}

#[test]
fn a_write_whose_index_entries_do_not_fit_is_refused_from_level_4_on() {
    [(V4, text(50_000)), (V5, text(400_000))].iter().for_each(|(level, text)| refuses_at(*level, text));
}

fn refuses_at(level: u64, text: &str) {
    let store_with = |lines: &[&str]| run_all(store_at(level), lines);
    let lines = [
        "FT.CREATE h PREFIX 1 d SCHEMA t TEXT SORTABLE",
        "FT.CREATE j ON JSON PREFIX 1 d SCHEMA $.t TAG SEPARATOR ,",
        &format!("HSET outside t {text}"),
    ];
    for line in [
        &format!("HSET d t {text}"),
        &format!("HSETNX d t {text}"),
        &format!(r#"JSON.SET d $ {{"t":"{text}"}}"#),
        "COPY outside d",
        "RENAME outside d",
        "FT.CREATE all SCHEMA t TEXT t AS u TEXT",
    ] {
        let mut store = store_with(&lines);
        let before = store.memory();
        assert!(apply(&mut store, 1, &[line])[0].starts_with("-OOM"), "{line:.20}");
        assert_eq!(store.memory(), before);
        assert!(!apply(&mut store, 4, &[line])[0].starts_with('-') && 1 << 20 < store.memory());
        assert!(!apply(&mut old_store_with(&lines), 1, &[line])[0].starts_with('-'));
    }
    let unindexed = [&format!("HSET d1 u {text}")[..], &format!(r#"JSON.SET d2 $ {{"u":"{text}"}}"#)];
    assert_eq!(unindexed.map(|line| apply(&mut store_with(&lines), 1, &[line]).concat()), [":1", "+OK"]);
}

#[test]
fn an_old_index_is_charged_from_level_4_on_and_a_full_store_can_free_it() {
    let mut old = old_store_with(&["FT.CREATE i SCHEMA t TEXT", &format!("HSET d u x t {}", text(50_000))]);
    for line in ["DEL d", "HDEL d t", "FT.DROPINDEX i", "FT.DROPINDEX i DD", "FLUSHALL"] {
        let mut store = reopened(&mut old, V4);
        assert_eq!(store.memory(), old.memory());
        assert!(apply(&mut store, 1, &["SET a b"])[0].starts_with("-OOM"));
        assert_eq!(store.memory() - old.memory(), 9216 + 370 + 192 + 32 * 50_000);
        assert_eq!(restore(&snapshot(&mut store)).memory(), store.memory());
        assert!(ask(&mut store, "FT.INFO i").contains(r#"+total_index_memory_sz_mb "1.53"#));
        assert_eq!(apply(&mut store, 1, &[line, "SET a b"])[1], "+OK", "{line}");
    }
}

#[test]
fn an_account_that_was_begun_in_steps_gives_the_same_result() {
    for (limit, expected) in [(2, "-OOM"), (64, "+OK")] {
        let results = [false, true].map(|prepares| {
            let mut store = store_with(&[&format!("SET large {}", text(1_000_000))]);
            (0..2000).for_each(|key| _ = apply(&mut store, limit, &[&format!("HSET {key} t {}", text(100))]));
            let (lines, mut steps) =
                (["DEL 1 2 3", "HSET 4 t x", "HSET new t y", "FT.CREATE i SCHEMA t TEXT"], 0);
            let kind = BatchKind::Entry { has_replies: true };
            while prepares && !keyspace(&mut store).prepare(&batch_of(&lines), kind).is_ready {
                steps += 1;
            }
            assert_eq!(0 < steps, prepares);
            (apply(&mut store, limit, &lines), store.memory(), keyspace(&mut store).state.entry.work)
        });
        assert_eq!(results[0], results[1]);
        assert!(results[0].0[3].starts_with(expected));
    }
}

#[test]
fn the_indexing_work_of_a_write_and_of_an_entry_is_limited() {
    let mut store = store_with(&[]);
    (0..100).for_each(|name| _ = ask(&mut store, &format!("FT.CREATE {name} SCHEMA t TEXT n NUMERIC")));
    assert!(ask(&mut store, &format!("HSET a t {}", text(500_000))).starts_with("-ERR indexing this write"));
    assert_eq!(ask(&mut store, &format!("HSET a t {}", text(50_000))), ":1");
    assert_eq!(apply(&mut store, 0, &["HINCRBY a n 1"; 100])[99], ":100");
    for lines in [["HSET a n invalid", "HSET a n 1"], ["RENAME a b", "RENAME b a"]] {
        let replies = apply(&mut store, 0, &lines.repeat(50));
        assert!(!replies[1].starts_with('-') && replies[98..].concat().contains("work"), "{replies:?}");
    }
}

#[test]
fn the_steps_of_a_transaction_may_use_the_margin_but_no_more() {
    let mut store = run_all(store_at(V4), &["FT.CREATE i SCHEMA t TEXT"]);
    let lines = ["a", "b"].map(|key| format!("HSET {key} t {}", text(450_000)));
    let (mut body, steps) = (Vec::new(), batch_of(&[&lines[0], &lines[1]]));
    write(&mut body, Op::Exec, 0, [&Ticket { connection: 0, token: 0 }.encode()[..], &steps].into_iter());
    let reply = apply_body(&mut store, 1, body).concat();
    assert!(reply.starts_with("[:1 -OOM"), "{reply}");
}

#[test]
fn old_indexes_that_dwarf_their_documents_are_built_only_when_they_are_read() {
    let mut written = old_store_with(&[]);
    (0..200).for_each(|name| _ = ask(&mut written, &format!("FT.CREATE {name} SCHEMA t TEXT")));
    ask(&mut written, &format!("HSET a t {}", (0..2000).map(|n| format!("w{n},")).collect::<String>()));
    for mut store in [restore(&snapshot(&mut written)), written] {
        while keyspace(&mut store).index_step() {}
        assert!(keyspace(&mut store).state.local.search.indexes.values().all(|index| index.slots.is_empty()));
        for (key, expected) in [("b", "[:2]"), ("c", "[:3]")] {
            ask(&mut store, &format!("HSET {key} t w7"));
            assert_eq!(ask(&mut store, "FT.SEARCH 0 w7 LIMIT 0 0"), expected);
        }
        assert_eq!(apply(&mut store, 0, &["FT.DROPINDEX 1 DD", "DBSIZE"]), ["+OK", ":0"]);
    }
}

/// A named command is one inside `ONCE`. Every replica records its reply, so even one that owes no replies
/// builds the index for it.
#[test]
fn a_named_command_is_prepared_on_every_replica() {
    let (mut store, mut body) = (store_with(&["HSET a t x", "FT.CREATE i SCHEMA t TEXT"]), Vec::new());
    let name = [&[Op::FtSearch as u8][..], &[0; 17], b"0-client"].concat();
    write(&mut body, Op::Once, 0, [&name[..], b"i", b"x"].into_iter());
    while !keyspace(&mut store).prepare(&body, BatchKind::Entry { has_replies: false }).is_ready {}
    assert_eq!(keyspace(&mut store).state.local.search.indexes[&b"i"[..]].slots.len(), 1);
}

/// The flags are stored in snapshots. Never change them.
#[test]
fn a_stored_definition_says_that_it_is_charged_and_which_rules_it_follows() {
    let create = ["FT.CREATE i SCHEMA t TEXT"];
    let upgraded = |level| run_all(reopened(&mut old_store_with(&create), level), &["DEL a"]);
    let [four, five] = [V4, V5].map(|level| run_all(store_at(level), &create));
    for (mut store, flags) in [(upgraded(V4), 0x20), (four, 0x30), (upgraded(V5), 0x60), (five, 0x70)] {
        assert!(snapshot(&mut store).windows(5).any(|bytes| bytes == [223, flags, 4, 0, 28]));
    }
}

/// Each row has a store of an older level, the memory limit in MiB, and the bytes that its index counts after
/// the upgrade.
#[test]
fn an_upgrade_to_level_5_leaves_no_store_over_its_limit() {
    let lines = ["FT.CREATE i SCHEMA t TEXT", &format!("HSET d t {}", text(600_000))];
    let records = old_store_with(&lines).memory();
    let charge = 9216 + 208 + 1 + 8 + 32 + 600_000;
    for (mut old, limit, counted) in [
        (old_store_with(&lines), 1, 0),
        (old_store_with(&lines), 2, charge),
        (run_all(store_at(V4), &lines), 2, charge),
    ] {
        let store = &mut reopened(&mut old, V5);
        assert_eq!(
            apply(store, limit, &["HSET e t word", "FT.SEARCH i word LIMIT 0 0", "DEL e"]),
            [":1", "[:2]", ":1"]
        );
        assert_eq!([store.memory(), restore(&snapshot(store)).memory()], [records + counted; 2]);
    }
}
