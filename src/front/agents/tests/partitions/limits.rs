//! Tests that a transaction or script that a limit stops in one partition leaves no write in any partition.
//! This holds from feature level 6 on, but not at level 5 (`CAPACITY`).
//!
//! The keys `b`, `c`, `d` and `a` are in groups 1 to 4. `assert_detects_canary` runs a scenario that must
//! give the expected text, and must give another with the *canary*, an injected bug.

use super::faults::assert_detects_canary;
use super::*;
use quorate_core::base::canary::Canary;

/// A command that exceeds the size limit of a string, and thus stops its transaction.
const STOP: &str = "SETRANGE d 300000000 x";
/// The reads that show whether anything has changed.
const STATE: &str = "MGET a b c d; LRANGE {a}list 0 -1; PTTL b; DBSIZE";

fn filled(level: u64) -> (Cluster, [Client; 2]) {
    let mut cluster = Cluster::at_level(2, 4, level);
    let clients = [0, 1].map(|node| cluster.connect(node));
    cluster.ask(clients[0], "MSET a 1 b 2; RPUSH {a}list x y");
    (cluster, clients)
}

/// Whether the commands fail with an error that says that they had no effect, and really leave everything as
/// it was.
fn has_no_effect(level: u64, commands: &str) -> bool {
    let (mut cluster, [client, other]) = filled(level);
    let before = cluster.ask(other, STATE);
    let reply = cluster.ask(client, commands);
    cluster.run_for(100);
    cluster.check();
    let says_so = reply.contains("-EXECABORT") || reply.contains("The script has changed nothing");
    says_so && cluster.ask(other, STATE) == before
}

/// Transactions and scripts that write in several partitions, and then exceed a limit or use an undeclared
/// key.
fn stopped_commands() -> [String; 6] {
    let writes = "redis.call('LPOP',KEYS[1]) redis.call('DEL',KEYS[2]) redis.call('SET',KEYS[3],1)";
    [
        format!("MULTI; LPOP {{a}}list; PEXPIRE b 9000; SET c 3; {STOP}; DEL a; EXEC"),
        format!("MULTI; RENAME a c; LMOVE {{a}}list {{b}}list LEFT LEFT; {STOP}; EXEC"),
        format!("MULTI; DEL b; EVAL return(redis.call('INCR',KEYS[1])) 1 a; {STOP}; EXEC"),
        format!("EVAL \"{writes} redis.pcall('GET','d')\" 3 {{a}}list b c"),
        format!("EVAL \"{writes} redis.pcall('SETRANGE',KEYS[4],300000000,'x')\" 4 {{a}}list b c d"),
        format!("ONCE 1-c 1 EVAL \"{writes} redis.call('GET','d')\" 3 {{a}}list b c"),
    ]
}

#[test]
fn a_limit_in_one_partition_undoes_the_writes_in_all() {
    for commands in stopped_commands() {
        assert!(has_no_effect(level::NEWEST, &commands), "{commands}");
        assert!(!has_no_effect(level::V5, &commands), "level 5 keeps its meaning: {commands}");
    }
}

#[test]
fn a_group_grants_its_locks_only_if_its_share_fits() {
    assert_detects_canary(Canary::GrantWithoutRehearsal, "true", &[level::NEWEST], |level| {
        has_no_effect(level, &stopped_commands()[0]).to_string()
    });
}

#[test]
fn all_groups_drop_their_writes_when_a_step_is_stopped() {
    assert_detects_canary(Canary::StopKeepsOtherWrites, "true", &[level::NEWEST], |level| {
        has_no_effect(level, &stopped_commands()[1]).to_string()
    });
}

#[test]
fn another_node_that_finishes_a_stopped_command_leaves_nothing_either() {
    for (commands, rounds) in stopped_commands().iter().flat_map(|it| (0..14).map(move |rounds| (it, rounds)))
    {
        let (mut cluster, [client, other]) = filled(level::NEWEST);
        let before = cluster.ask(other, STATE);
        cluster.send(client, commands);
        cluster.run_for(rounds);
        cluster.stalled = (1..=4).map(|group| (0, group)).collect();
        assert_eq!(cluster.ask(other, STATE), before, "{commands} {rounds}");
        cluster.stalled.clear();
        cluster.wait(client, commands.split("; ").count());
        assert_eq!(cluster.ask(other, STATE), before, "{commands} {rounds}");
        cluster.check();
    }
}

#[test]
fn a_script_sees_its_tentative_writes_and_commits_the_same_ones() {
    let (mut cluster, [client, _]) = filled(level::NEWEST);
    cluster.ask(client, &format!("SADD c {}", Vec::from_iter((0..99).map(|n| n.to_string())).join(" ")));
    let script = "for n=1,3 do redis.call('SADD',KEYS[2],redis.call('SPOP',KEYS[1])) end \
        return {redis.call('SCARD',KEYS[1]),redis.call('SCARD',KEYS[2])}";
    assert_eq!(cluster.ask(client, &format!("EVAL \"{script}\" 2 c d")), "*2 :96 :3");
    assert_eq!(cluster.ask(client, "SINTERCARD 2 c d; SCARD c; SCARD d"), ":0 :96 :3");
    cluster.check();
}
