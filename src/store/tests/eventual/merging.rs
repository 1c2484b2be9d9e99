//! Tests the merge rules, tombstones and repairs (anti-entropy) of an eventually consistent group.
//!
//! `isolate_all` cuts all links, `converge` restores them and lets all nodes catch up, and `agreed` returns
//! the reply that all nodes give. `CONFLICT.LIST` returns a *token* that names the concurrent writes of a key
//! (`node:counter`), followed by their values.

use super::*;

#[test]
fn concurrent_writes_merge_by_the_documented_rules() {
    // Each case has the initial write, the writes of node 1 and later node 2 during a network split, a read,
    // and its reply afterwards.
    let cases = [
        ["SET k 0", "SET k a", "SET k b", "GET k", "b"],
        ["SET k 0", "SET k a", "DEL k", "GET k", "nil"],
        ["SET k 0", "DEL k", "SET k b", "GET k", "b"],
        ["INCRBY k 5", "INCRBY k 2", "DECR k", "GET k", "6"],
        ["INCRBY k 100", "INCR k", "DEL k", "GET k", "1"],
        ["INCRBY k 100", "INCR k", "SET k 10", "GET k", "11"],
        ["INCR k", "INCR k", "SET k text", "GET k", "text"],
        ["SADD k a", "SADD k a", "SREM k a", "SMEMBERS k", "a"],
        ["SADD k a", "SADD k b", "DEL k", "SMEMBERS k", "b"],
        ["HSET k a 0 b 0", "HSET k a 1 c 1", "HDEL k b", "HMGET k a b c", "1 nil 1"],
        ["HSET k a 1", "HINCRBY k a 2", "HINCRBY k a 4", "HGET k a", "7"],
        ["DEL k", "SET k a", "SADD k b", "GET k", "a"],
        ["DEL k", "SET k a PX 2000", "SET k b", "GET k", "b"],
        ["SET k 0", "SET k a", "PEXPIRE k 2000", "GET k", "nil"],
        ["SET k 0 PX 200", "SET k a", "GET k", "GET k", "a"],
        ["MSET k 0 l 0", "SET m 1", "FLUSHALL", "MGET k l m", "nil nil 1"],
    ];
    for case @ [before, first, second, read, expected] in cases {
        let mut group = Group::new(3);
        group.call(1, before);
        group.isolate_all();
        group.call(1, first);
        group.call(2, second);
        group.run(2200);
        group.converge();
        assert_eq!(group.agreed(read), expected, "{case:?}");
        group.call(1, "FLUSHALL");
        group.assert_empty();
    }
}

#[test]
fn a_write_wins_against_what_it_has_seen_although_its_clock_is_behind() {
    let mut group = Group::new(3);
    group.node(1).skew_ms = 60_000;
    group.call(1, "SET other seen");
    group.isolate_all();
    group.node(3).skew_ms = -60_000;
    group.call(2, "SET k first");
    group.call(3, "SET k second");
    group.converge();
    assert_eq!(group.agreed("CONFLICT.LIST k"), "2:1,3:1 second first");
}

#[test]
fn a_resolution_replaces_only_the_values_of_its_token() {
    let mut group = Group::new(3);
    group.isolate_all();
    for (node, command) in ["SET k a", "SET k b", "SET k c"].into_iter().enumerate() {
        group.call(1 + node as u8, command);
    }
    assert!(group.call(1, "CONFLICT.RESOLVE k 1:1,2:1 ab").starts_with("-TRYAGAIN"));
    group.converge();
    assert_eq!(group.agreed("CONFLICT.LIST k"), "1:1,2:1,3:1 c b a");
    assert!(group.call(1, "CONFLICT.RESOLVE k 1:x ab").starts_with("-ERR invalid token"));
    assert_eq!(group.call(1, "CONFLICT.RESOLVE k 1:1,2:1 ab"), "1");
    assert_eq!(group.agreed("CONFLICT.LIST k"), "1:2,3:1 ab c");
    assert_eq!(group.call(2, "CONFLICT.RESOLVE k 1:2,3:1 abc"), "0");
    assert_eq!(group.agreed("CONFLICT.LIST k"), "2:2 abc");
    assert_eq!(group.agreed("CONFLICT.LIST missing"), "0");
    assert_eq!(group.statistics(3).updates, 2);
}

#[test]
fn a_refused_command_names_its_reason_and_changes_nothing() {
    let mut group = Group::new(1);
    let commands =
        ["SET k v NX", "SET k v GET", "SETNX k v", "WATCH ticket k", "EVAL return 1 k", "SPOP k", "LPOP k"];
    let others = ["BLPOP k 0", "EXPIRE k 1 GT", "RPUSH k v", "APPEND k v", "ONCE name k"];
    let on_fields = ["HEXPIRE k 1 FIELDS 1 f", "HSETEX k FIELDS 1 f v", "HGETDEL k FIELDS 1 f"];
    for command in commands.into_iter().chain(others).chain(on_fields) {
        let reply = group.call(1, command);
        assert!(reply.starts_with("-ERR ") && reply.contains("needs consensus"), "{command}: {reply}");
    }
    let reply = group.call(1, &format!("SADD k {}", "m".repeat(16 << 10)));
    assert!(reply.contains("16385 bytes") && reply.contains("16384"), "{reply}");
    assert_eq!(group.node(1).store.len(), 0);
}

#[test]
fn a_tombstone_stays_until_every_member_has_it() {
    let mut group = Group::new(3);
    group.call(1, "SET k v");
    group.sides[3] = 1;
    group.call(1, "DEL k");
    group.run(5000);
    assert!(group.node(1).core.is_quiescent() && group.statistics(1).tombstones == 1);
    group.converge();
    assert_eq!((group.agreed("GET k"), group.statistics(1).tombstones), ("nil".into(), 0));
}

#[test]
fn updates_and_conflicts_that_exceed_a_log_entry_arrive_by_repair() {
    let mut group = Group::new(3);
    group.isolate_all();
    let value = |letter: &str| letter.repeat(1 << 20);
    group.call(1, &format!("SET k {}", value("a")));
    group.call(2, &format!("SET k {}", value("b")));
    group.converge();
    assert!(group.agreed("CONFLICT.LIST k") == format!("1:1,2:1 {} {}", value("b"), value("a")));
    let (key, members) = ("s".repeat(1000), (0..1500).map(|n| n.to_string()).collect::<Vec<_>>().join(" "));
    group.call(1, &format!("SADD {key} {members}"));
    group.converge();
    assert_eq!((group.agreed(&format!("SCARD {key}")), group.statistics(2).updates), ("1500".into(), 0));
    group.call(1, "FLUSHALL");
    group.assert_empty();
}

/// `QUORATE_EVENTUAL_KEYS` sets the number of keys.
#[test]
fn a_repair_costs_under_a_hundredth_of_the_data_if_one_key_in_ten_thousand_differs() {
    let keys: usize =
        std::env::var("QUORATE_EVENTUAL_KEYS").map_or(20_000, |text| text.parse().expect("a number"));
    let (mut group, set) =
        (Group::with(2, level::NEWEST, 16), |n: usize, value: usize| format!("SET key:{n:012} {value:016}"));
    for first in (0..keys).step_by(1000) {
        let commands: Vec<String> = (first..first + 1000).map(|n| set(n, 0)).collect();
        group.call(1, &commands.join("; "));
    }
    group.converge();
    group.isolate_all();
    for n in 0..keys / 10_000 {
        group.call(1 + (n % 2) as u8, &set(n * 10_000, 1));
    }
    group.converge();
    for n in 0..keys / 10_000 {
        assert_eq!(group.agreed(&format!("GET key:{:012}", n * 10_000)), format!("{:016}", 1));
    }
    let (moved, data) =
        (group.statistics(1).repair_bytes + group.statistics(2).repair_bytes, 32 * keys as u64);
    println!("{moved} bytes repaired {} of {keys} keys, which have {data} bytes", keys / 10_000);
    assert!(0 < moved && 100 * moved < data);
}

/// Pins the digest of a state at feature level 3 (`GROUPS`).
#[test]
fn the_stored_format_of_level_3_is_fixed() {
    let mut group = Group::with(2, level::V3, 16);
    group.isolate_all();
    group.node(1).skew_ms = 5;
    group.call(1, "SET s v EX 1000; INCR c; SET c 5; INCR c; HSET h f v; SADD t m; SREM t m");
    assert_eq!(quorate_core::base::hex::to_hex(&group.node(1).store.digest().0[..8]), "a52a78e9aad4a22f");
}

/// The last step of each transaction fails, which must undo the earlier steps on every replica.
#[test]
fn a_stopped_transaction_reaches_no_replica() {
    const STATE: &str = "GET a; GET n; GET b; HGET h f; HGET h g; PTTL a; DBSIZE";
    let steps = ["DEL a", "INCRBY n 5", "SET b 1 PX 9000", "HSET h g 2", "HDEL h f", "SET a 2", "FLUSHALL"];
    let mut group = Group::new(3);
    group.call(1, "SET a 1; INCR n; HSET h f 1");
    group.converge();
    let before = group.agreed(STATE);
    for count in 1..=steps.len() {
        let mut body = encode(&steps[..count].join("; "));
        batch::write(&mut body, Op::Set, 0, [&[b'k'; 17 << 10][..], b"a key that is too long"].into_iter());
        let reply = group.call_encoded(2, crate::tests::transactions::exec(0, 0, &body));
        assert!(reply.starts_with("-EXECABORT"), "{reply}");
        group.converge();
        assert_eq!(group.agreed(STATE), before);
    }
    group.call(2, "INCR n; DEL a; DEL h");
    group.converge();
    assert_eq!(group.agreed("GET n; DBSIZE"), "2 1");
    group.call(3, "DEL n");
    group.assert_empty();
}
