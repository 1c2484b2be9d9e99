//! Tests the `VERSION.*` commands. A *history* is a key that holds a graph of versions, each with a writer,
//! parents and a version vector. Its *heads* are the versions without children. The order of the vectors must
//! match the ancestry that the parents define.

use super::support::{OPTIONS, call};
use super::transactions::{restore, snapshot, transferred};
use crate::Store;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Prng, Stamp};
use std::collections::BTreeSet;

fn ask(store: &mut Store, line: &str) -> String {
    call(store, Stamp(1000), 0, &line.split(' ').map(Vec::from).collect::<Vec<_>>())
}

/// A store whose history `h` has the version `base` and its two children `left` and `right`.
fn forked() -> Store {
    let mut store = Store::new(OPTIONS);
    ask(&mut store, "VERSION.PUBLISH h base a");
    ask(&mut store, "VERSION.PUBLISH h left a PARENTS 1 base DATA x");
    ask(&mut store, "VERSION.PUBLISH h right b PARENTS 1 base");
    store
}

#[test]
fn a_merge_joins_the_heads_and_survives_snapshots() {
    let mut store = forked();
    assert_eq!(ask(&mut store, "VERSION.HEADS h"), r#"["left" "right"]"#);
    assert_eq!(ask(&mut store, "VERSION.MERGE h both c DATA y"), r#"["a" :2 "b" :1 "c" :1]"#);
    for bytes in [snapshot(&mut store), transferred(&mut store)] {
        let mut copy = restore(&bytes);
        assert_eq!(copy.digest(), store.digest());
        let both = r#"["writer" "c" "time" :1000 "parents" ["left" "right"] "vector" ["a" :2 "b" :1 "c" :1] "data" "y"]"#;
        assert_eq!(ask(&mut copy, "VERSION.GET h both"), both);
        assert_eq!(
            ask(&mut copy, "VERSION.LIST h AFTER base COUNT 2"),
            ask(&mut forked(), "VERSION.HEADS h")
        );
    }
}

/// Each row has a command and a part of the expected error.
#[test]
fn a_repeat_is_answered_and_a_refusal_changes_nothing() {
    let mut store = forked();
    ask(&mut store, "SET text x");
    let (long, before) = ("x".repeat((64 << 10) + 1), store.memory());
    let repeat = ask(&mut store, "VERSION.PUBLISH h left a DATA x PARENTS 2 base base");
    assert_eq!(repeat, r#"["a" :2]"#);
    for (line, error) in [
        ("VERSION.PUBLISH h next a PARENTS 2 left later", "NOPARENT the parent 'later'"),
        ("VERSION.PUBLISH new next a PARENTS 1 base", "NOPARENT"),
        ("VERSION.PUBLISH h left a PARENTS 1 base", "CONFLICT"),
        ("VERSION.PUBLISH h left b PARENTS 1 base DATA x", "CONFLICT"),
        ("VERSION.PUBLISH h left a DATA x", "CONFLICT"),
        ("VERSION.PUBLISH h next a PARENTS 1 right", "FORK writer 'a' has published 'left'"),
        ("VERSION.PUBLISH h next a PARENTS 2 left", "syntax"),
        ("VERSION.PUBLISH h next a PARENTS -1", "use 0 to 256"),
        (&format!("VERSION.PUBLISH h next c DATA {long}"), "the limit is 65536"),
        (&format!("VERSION.PUBLISH h {long} c"), "use 1 to 128"),
        ("VERSION.MERGE h next c PARENTS 1 left", "syntax"),
        ("VERSION.MERGE new next c", "no such key"),
        ("VERSION.COMPARE h left a\r\nb", "NOVERSION there is no version 'a\\r\\nb'"),
        ("VERSION.PUBLISH text next a", "WRONGTYPE"),
        ("HGETALL h", "WRONGTYPE"),
    ] {
        let reply = ask(&mut store, line);
        assert!(reply.contains(error), "{line:.60}: {reply}");
    }
    assert_eq!(store.memory(), before);
}

#[test]
fn the_writers_of_a_history_are_limited() {
    let mut store = Store::new(OPTIONS);
    for writer in 0..256 {
        ask(&mut store, &format!("VERSION.PUBLISH h v{writer} w{writer}"));
    }
    assert!(ask(&mut store, "VERSION.MERGE h all extra").contains("limit of 256 writers"));
    assert!(ask(&mut store, "VERSION.MERGE h all w7").contains("w255"));
    assert!(ask(&mut store, "VERSION.COMPARE h v255 all").contains("before"));
}

#[test]
fn vectors_order_random_histories_as_their_ancestry_does() {
    let (mut store, mut random) = (Store::new(OPTIONS), Prng::from_seed(1));
    let mut pick = |bound: usize| random.next_u64() as usize % bound;
    let mut ancestors: Vec<BTreeSet<usize>> = Vec::new();
    let mut newest = [None; 12];
    while ancestors.len() < 150 {
        let (own, writer) = (ancestors.len(), pick(newest.len()));
        let parents: Vec<usize> = (0..pick(3).min(own)).map(|_| own - 1 - pick(own.min(20))).collect();
        let all: BTreeSet<usize> = parents.iter().flat_map(|parent| &ancestors[*parent]).copied().collect();
        let names: String = parents.iter().map(|parent| format!(" v{parent}")).collect();
        let reply =
            ask(&mut store, &format!("VERSION.PUBLISH h v{own} w{writer} PARENTS {}{names}", parents.len()));
        let is_fork = newest[writer].is_some_and(|last| !all.contains(&last));
        assert_eq!(reply.contains("FORK"), is_fork, "{reply}");
        if is_fork {
            // Continue the writer's chain, so that the history keeps growing.
            let last = newest[writer].expect("a fork has a predecessor");
            ask(&mut store, &format!("VERSION.PUBLISH h v{own} w{writer} PARENTS 1 v{last}"));
            ancestors.push(ancestors[last].clone());
        } else {
            ancestors.push(all);
        }
        ancestors[own].insert(own);
        newest[writer] = Some(own);
    }
    let heads = ask(&mut store, "VERSION.HEADS h");
    for first in 0..ancestors.len() {
        let is_head = ancestors.iter().filter(|all| all.contains(&first)).count() == 1;
        assert_eq!(heads.contains(&format!("\"v{first}\"")), is_head, "v{first} in {heads}");
        for second in 0..ancestors.len() {
            let expected = match (ancestors[first].contains(&second), ancestors[second].contains(&first)) {
                (true, true) => "equal",
                (true, false) => "after",
                (false, true) => "before",
                (false, false) => "concurrent",
            };
            assert!(ask(&mut store, &format!("VERSION.COMPARE h v{first} v{second}")).contains(expected));
        }
    }
}

#[test]
fn the_format_is_stable() {
    assert_eq!(to_hex(&snapshot(&mut forked())), include_str!("versions.hex").trim_end());
}
