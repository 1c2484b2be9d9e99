//! Tests that, in an eventually consistent group, stale replicas and wrong clocks delete no live key.
//!
//! A *renewal* extends or removes a key's deadline. `GROUPS` is feature level 3, and `V4` is level 4.
//! `group.sides[n] = 1` cuts node n off, `start` restarts a node, `converge` heals the network and lets all
//! nodes catch up, and `agreed` returns the reply that all nodes give.

use super::*;
use quorate_core::wire::level::Vote;

const HOUR_MS: i64 = 3_600_000;

/// Node 1 runs `create` and gives `k` a deadline. Node 3 is then cut off while node 1 runs `renewal`. After
/// the original deadline, node 3 restarts and runs `late`. Returns the group once it has converged.
fn renewed(mut group: Group, [create, renewal, late]: [&str; 3]) -> Group {
    group.call(1, &format!("{create}; PEXPIRE k 1000"));
    group.converge();
    group.sides[3] = 1;
    group.call(1, renewal);
    group.run(1200);
    group.start(3);
    assert_eq!(group.call(3, "EXISTS k; DBSIZE"), "0 0");
    group.call(3, late);
    group.converge();
    group
}

#[test]
fn a_renewed_key_survives_a_replica_that_saw_it_expire() {
    // Each case has the command that creates the key, the stale replica's command, a read, its reply after a
    // renewal, and its reply without one.
    let cases = [
        ["SET k v", "GET k", "GET k", "v", "nil"],
        ["SET k v", "EXPIRE k 1; PERSIST k", "GET k", "v", "nil"],
        ["SET k v", "SET k new", "GET k", "new", "new"],
        ["SET k v", "DEL k", "GET k", "nil", "nil"],
        ["INCRBY k 10", "INCR k; EXPIRE k 60", "GET k", "11", "1"],
        ["HSET k a 1 b 2", "HDEL k a", "HMGET k a b", "nil 2", "nil nil"],
        ["HSET k a 1 b 2", "HSET k b 3", "HMGET k a b", "1 3", "nil 3"],
        ["SADD k a", "SADD k b", "SCARD k", "2", "1"],
        ["SADD k a", "SADD k b; DEL k", "SCARD k", "0", "0"],
    ];
    for case @ [create, late, read, kept, expired] in cases {
        for (renewal, expected) in [("EXPIRE k 3600", kept), ("PERSIST k", kept), ("TYPE k", expired)] {
            let mut group = renewed(Group::new(3), [create, renewal, late]);
            assert_eq!(group.agreed(read), expected, "{case:?} with {renewal}");
            group.agreed("PEXPIRETIME k");
            group.call(2, "FLUSHALL");
            group.assert_empty();
        }
    }
}

/// At level 3 a stale replica's expiry deletes a renewed key, and old logs must keep that result. Once all
/// members have voted for level 4, the key survives.
#[test]
fn the_log_of_level_3_keeps_its_meaning_until_the_level_rises() {
    let steps = ["SET k v", "EXPIRE k 3600", "GET k"];
    let mut group = renewed(Group::with(3, level::V3, 4), steps);
    assert_eq!(group.agreed("GET k"), "nil");
    for id in group.ids() {
        let vote = Vote { voter: NodeId(id), level: level::V4, excused: set(&[]), serial: 0 };
        let now = group.now;
        group.node(id).propose(now, vote.batch());
        group.call(id, "SET other v; DEL other");
        group.converge();
    }
    assert_eq!(renewed(group, steps).agreed("GET k"), "v");
}

#[test]
fn a_counter_that_two_replicas_create_again_starts_from_zero() {
    let mut group = Group::new(3);
    group.call(1, "INCRBY k 10; PEXPIRE k 200");
    group.isolate_all();
    group.run(300);
    (1..=2).for_each(|id| assert_eq!(group.call(id, "INCR k; EXPIRE k 60"), "1 1"));
    group.converge();
    assert_eq!(group.agreed("GET k"), "2");
}

#[test]
fn a_fast_clock_deletes_nothing_then_or_afterwards() {
    for size in 1..=3 {
        let mut group = Group::new(size);
        group.call(1, "SET old v EX 3600; SET brief v EX 4");
        group.node(size).skew_ms = 2 * HOUR_MS;
        group.start(size);
        group.run(1000);
        assert_eq!(group.read(size, "DBSIZE"), "0");
        group.node(size).skew_ms = 0;
        group.start(size);
        group.isolate_all();
        group.run(STEP_MS);
        assert_eq!(group.call(size, "SET new v EX 3600; EXPIRE brief 3600"), "OK 1");
        group.run(4000);
        group.converge();
        assert_eq!(group.agreed("MGET old new brief"), "v v v");
    }
}

#[test]
fn a_write_under_a_fast_clock_keeps_the_other_fields_and_the_deadline() {
    let mut group = Group::new(3);
    let deadline = group.call(1, "HSET k a 1; EXPIRE k 3600; PEXPIRETIME k");
    group.node(3).skew_ms = 2 * HOUR_MS;
    group.call(3, "HSET k b 1");
    group.node(3).skew_ms = 0;
    group.converge();
    assert_eq!(group.agreed("HMGET k a b; PEXPIRETIME k"), deadline);
}

#[test]
fn deadlines_that_are_set_under_a_wrong_clock_do_not_end_early() {
    let mut group = Group::new(3);
    group.call(1, "MSET fast v past v");
    (group.node(2).skew_ms, group.node(3).skew_ms) = (-600_000, 2 * HOUR_MS);
    group.start(2);
    group.run(100);
    group.call(2, "SET slow v EX 60");
    group.call(3, &format!("PEXPIREAT fast {}; EXPIREAT past 0", START_MS + 60_000));
    (2..=3).for_each(|id| group.node(id).skew_ms = 0);
    group.converge();
    assert_eq!(group.agreed("MGET slow fast past"), "v v nil");
}

/// A *canary* is a deliberate bug that the tests must detect. This one replicates a key's expiry as a
/// deletion.
#[test]
#[cfg(feature = "canaries")]
fn the_canary_loses_a_renewed_key() {
    use quorate_core::base::canary::{self, Canary};
    let read = || renewed(Group::new(3), ["SET k v", "EXPIRE k 3600", "GET k"]).agreed("GET k");
    assert_eq!(canary::with(Canary::ExpiryReplicated, read), "nil");
}

#[test]
fn expired_keys_free_their_memory_once_every_member_has_passed_the_deadline() {
    let mut group = Group::new(2);
    group.call(1, &Vec::from_iter((0..1100).map(|key| format!("SET {key} v PX 100"))).join("; "));
    group.sides[2] = 1;
    group.run(1000);
    group.start(1);
    group.run(500);
    assert_eq!((group.agreed("DBSIZE"), group.statistics(1).tombstones), ("0".into(), 0));
    assert!(group.node(1).core.is_quiescent());
    group.assert_empty();
}

#[test]
fn the_stored_format_of_level_4_is_fixed() {
    let mut group = Group::new(1);
    group.change(&[], &[2]);
    group.finish_move();
    group.isolate_all();
    group.call(2, "SET k 5 PX 1");
    group.call(2, "INCR k");
    assert_eq!(quorate_core::base::hex::to_hex(&group.node(2).store.digest().0[..8]), "b599ab295aa9b61e");
}
