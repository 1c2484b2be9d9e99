//! Tests the commands that the front end splits into *parts* for several groups and whose replies it merges,
//! such as `MGET`, `DBSIZE`, `KEYS`, `SCAN` and `FLUSHALL`.
//!
//! `Node::three` has the default group (1) and the groups `a:` (2) and `b:` (3). The upper 32 bits of a
//! `SCAN` cursor select the group, so 4294967296 is the start of the second one. Replies are shown as RESP
//! with a space for each line end.

use super::group_tests::{Node, catalog, routes};
use super::*;
use crate::session::span::PARTS_MAX;
use quorate_catalog::ClassState;
use quorate_core::base::Latest;
use std::collections::BTreeSet;

/// The strings of a reply that contains only strings.
fn strings(reply: &str) -> Vec<String> {
    reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).map(String::from).collect()
}

/// One call of SCAN. Adds the keys to `found`, and returns the next cursor.
fn scan(node: &mut Node, fd: Fd, cursor: u64, options: &str, found: &mut BTreeSet<String>) -> u64 {
    let reply = node.ask(fd, &format!("SCAN {cursor} {options}"));
    assert!(reply.starts_with("*2 "), "{reply}");
    let words = strings(&reply);
    found.extend(words[1..].iter().cloned());
    words[0].parse().unwrap()
}

/// Scans from `cursor` to the end, and returns the number of calls.
fn scan_to_end(
    node: &mut Node,
    fd: Fd,
    mut cursor: u64,
    options: &str,
    found: &mut BTreeSet<String>,
) -> usize {
    let calls = (1..10_000).find(|_| {
        cursor = scan(node, fd, cursor, options, found);
        cursor == 0
    });
    calls.expect("a scan ends")
}

fn fill(node: &mut Node, fd: Fd, prefix: &str, count: usize) -> BTreeSet<String> {
    let keys: BTreeSet<_> = (0..count).map(|index| format!("{prefix}{index}")).collect();
    keys.iter().for_each(|key| assert_eq!(node.ask(fd, &format!("SET {key} 1")), "+OK"));
    keys
}

#[test]
fn replies_are_merged_in_both_versions_of_the_protocol() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    assert_eq!(node.ask(fd, "RANDOMKEY; KEYS *; SCAN 0"), "$-1 *0 *2 $1 0 *0");
    node.ask(fd, r#"SET b:1 "$-1\r\n"; SET x 1; HSET a:h f v"#);
    assert_eq!(node.ask(fd, "MGET b:1 a:h x a:0 b:1"), "*5 $5 $-1  $-1 $1 1 $-1 $5 $-1");
    assert_eq!(node.ask(fd, "EXISTS x b:1 a:0 x; TOUCH x a:h; DBSIZE"), ":3 :2 :3");
    assert_eq!(node.ask(fd, "KEYS *; SCAN 0 TYPE hash"), "*3 $1 x $3 a:h $3 b:1 *2 $1 0 *1 $3 a:h");
    let drawn: BTreeSet<_> = (0..40).flat_map(|_| strings(&node.ask(fd, "RANDOMKEY"))).collect();
    assert_eq!(Vec::from_iter(drawn), ["a:h", "b:1", "x"]);
    node.ask(fd, "HELLO 3");
    assert_eq!(node.ask(fd, "MGET a:0 x; FLUSHDB; RANDOMKEY; DBSIZE"), "*2 _ $1 1 +OK _ :0");
}

#[test]
fn randomkey_finds_a_key_that_the_local_sizes_do_not_show() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    node.ask(fd, "SET b:1 1");
    node.view(3).keys.set(0);
    assert_eq!(node.ask(fd, "RANDOMKEY"), "$3 b:1");
}

#[test]
fn a_failed_part_fails_the_command_and_a_partial_flush_is_indeterminate() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    node.ask(fd, "SET x 1; SET a:1 1; SET b:1 1");
    assert_eq!(
        node.ask(fd, "FLUSHALL LATER; SCAN x; SCAN 0 COUNT 0"),
        "-ERR syntax error -ERR invalid cursor -ERR syntax error"
    );
    node.failing.extend((1..=3).map(|group| (group, Failure::NoLeader)));
    assert!(node.ask(fd, "FLUSHALL").starts_with("-CLUSTERDOWN "), "no group has executed it");
    node.failing.retain(|group, _| *group == 2);
    for command in ["MGET x a:1", "EXISTS a:1 b:1", "DBSIZE", "KEYS *", "SCAN 4294967296"] {
        assert_eq!(
            node.ask(fd, command),
            "-CLUSTERDOWN no leader was available in time; this attempt was not executed"
        );
    }
    assert_eq!(node.ask(fd, "SCAN 0"), "*2 $10 4294967296 *1 $1 x", "a scan stops before the failed group");
    assert!(
        node.ask(fd, "FLUSHALL").starts_with("-INDETERMINATE FLUSHALL may have emptied only some groups")
    );
    assert_eq!(node.sizes(), [0, 1, 0]);
}

/// Each case has a pattern and the groups that must be asked for it.
#[test]
fn a_literal_prefix_skips_the_classes_that_cannot_match() {
    let mut node = Node::new(routes(catalog(1, &["a:", "a:b:", "b:"]), None));
    let fd = node.front_end.connect();
    let cases: [(&str, &[u32]); 6] = [
        ("a:x*", &[2]),
        ("a:*", &[2, 3]),
        ("a*", &[1, 2, 3]),
        (r"\b:?", &[4]),
        ("[ab]:*", &[1, 2, 3, 4]),
        ("x", &[1]),
    ];
    for (pattern, groups) in cases {
        for command in ["KEYS", "SCAN 0 MATCH x COUNT 5 MATCH"] {
            node.asked.clear();
            node.ask(fd, &format!("{command} {pattern}"));
            assert_eq!(node.asked, groups, "{command} {pattern}");
        }
    }
}

#[test]
fn ten_thousand_groups_are_asked_a_window_at_a_time_and_then_forgotten() {
    let mut node = Node::new(routes(catalog(10_000, &[]), None));
    let fd = node.front_end.connect();
    let keys = fill(&mut node, fd, "k", 200);
    assert_eq!(node.ask(fd, "DBSIZE"), ":200");
    assert_eq!(node.ask(fd, &format!("EXISTS {}", Vec::from_iter(keys.clone()).join(" "))), ":200");
    let mut found = BTreeSet::new();
    assert!(scan_to_end(&mut node, fd, 0, "", &mut found) < 400, "one call covers many small groups");
    assert_eq!(found, keys);
    assert!(node.held_max <= PARTS_MAX as usize && node.front_end.take.groups().kept() < 1200);
    node.asked.clear();
    node.failing.insert(5, Failure::NoLeader);
    assert!(node.ask(fd, "KEYS *").starts_with("-CLUSTERDOWN "));
    assert!(node.asked.len() <= 2 * PARTS_MAX as usize, "it stops at the first failure");
    node.front_end.driver.now = node.front_end.driver.now.after(Duration::from_secs(1));
    (0..300).for_each(|_| node.front_end.linger());
    assert_eq!(node.front_end.take.groups().kept(), 1);
}

#[test]
fn a_scan_returns_every_lasting_key_while_groups_come_and_go() {
    for change_at in 1..25 {
        let mut node = Node::new(routes(catalog(1, &["a:", "b:"]), None));
        let fd = node.front_end.connect();
        fill(&mut node, fd, "a:", 20);
        let lasting = &fill(&mut node, fd, "k", 20) | &fill(&mut node, fd, "b:", 20);
        let (mut found, mut cursor) = (BTreeSet::new(), 0);
        let has_ended = (0..change_at).any(|_| {
            cursor = scan(&mut node, fd, cursor, "COUNT 2", &mut found);
            cursor == 0
        });
        let mut next = catalog(1, &["a:", "b:", "c:"]);
        next.classes.remove(1);
        node.publish(next);
        if !has_ended {
            scan_to_end(&mut node, fd, cursor, "COUNT 2", &mut found);
        }
        assert!(found.is_superset(&lasting), "after {change_at} calls");
    }
}

#[test]
fn a_node_with_an_old_catalog_learns_of_new_groups_before_it_replies() {
    let mut creating = catalog(1, &["a:", "b:"]);
    creating.classes[2].state = ClassState::Creating;
    for old in [catalog(1, &["a:"]), creating] {
        for command in ["DBSIZE", "SCAN 0", "SCAN 4294967296", "SCAN 8589934592"] {
            let mut node = Node::three();
            let fd = node.front_end.connect();
            node.ask(fd, "SET b:1 1");
            node.publish(old.clone());
            node.stalled.insert(1);
            assert_eq!(node.ask(fd, command), "", "{command} waits for group 1");
            node.publish(catalog(1, &["a:", "b:"]));
            node.stalled.clear();
            let (reply, mut found) = (node.replies(fd), BTreeSet::new());
            if command == "DBSIZE" {
                assert_eq!(reply, ":1");
            } else {
                let cursor = strings(&reply)[0].parse().unwrap();
                assert_ne!(cursor, 0, "{command}");
                scan_to_end(&mut node, fd, cursor, "", &mut found);
                assert!(found.contains("b:1"), "{command}");
            }
        }
    }
}

#[test]
fn with_one_group_a_cursor_is_the_stores_own() {
    let mut node = Node::new(routes(catalog(1, &[]), None));
    let fd = node.front_end.connect();
    fill(&mut node, fd, "k", 50);
    let cursor = scan(&mut node, fd, 0, "COUNT 1", &mut BTreeSet::new());
    assert!((1..16).contains(&cursor), "{cursor}");
    assert_eq!(node.ask(fd, "MULTI; DBSIZE; EXEC"), "+OK +QUEUED *1 :50");
    node.publish(catalog(1, &[]));
    assert_eq!(node.ask(fd, &format!("SCAN {}", u64::MAX)), "*2 $1 0 *0");
}

#[test]
fn a_rejected_pipeline_does_not_report_a_running_flush_as_not_executed() {
    let options = Options { unsent_bytes_max: 1000, backlog_bytes_max: 32 << 10, ..Options::at("x") };
    let mut node = Node::with(options, view(), Latest::new(routes(catalog(1, &["a:"]), None)), 0);
    let fd = node.front_end.connect();
    node.ask(fd, &format!("CLIENT ORDER RELAXED; SET x {}", "v".repeat(2000)));
    // After these writes the front end expects short values. It therefore begins the FLUSHALL, before the
    // long reply to the GET exceeds the limit of unsent bytes.
    fill(&mut node, fd, "k", 4);
    node.front_end.driver.at(fd).stalled = true;
    node.stalled.insert(2);
    node.ask(fd, &format!("GET x; FLUSHALL{}", "; PING".repeat(10_000)));
    for _ in 0..80 {
        node.front_end.driver.now = node.front_end.driver.now.after(Duration::from_millis(50));
        node.front_end.run();
    }
    node.front_end.driver.at(fd).stalled = false;
    node.stalled.clear();
    let replies = node.replies(fd);
    assert!(replies.contains("vvv -INDETERMINATE FLUSHALL "), "{replies:.2400}");
    assert_eq!(replies.matches("-OVERLOADED").count(), 10_000);
}

#[test]
fn a_listing_at_a_lagging_node_finds_the_second_group_of_its_cluster() {
    for (command, expected) in [("DBSIZE", ":1"), ("KEYS *", "*1 $3 a:1")] {
        let mut node = Node::new(routes(catalog(1, &[]), None));
        let [reader, writer] = [(); 2].map(|()| node.front_end.connect());
        node.stalled.insert(1);
        assert_eq!(node.ask(reader, command), "");
        node.publish(catalog(1, &["a:"]));
        assert_eq!(node.ask(writer, "SET a:1 v"), "+OK");
        node.stalled.clear();
        assert_eq!(node.replies(reader), expected);
    }
}
