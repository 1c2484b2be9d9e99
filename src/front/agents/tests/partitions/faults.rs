//! Tests transactions across partitions whose coordinators contend, pause and die. A *coordinator* is the
//! part of a front end that locks the keys in each group and then commits there.
//!
//! The keys `b`, `c`, `d` and `a` are in groups 1 to 4. `stalled` lists the (node, group) pairs between which
//! no batch passes, and `lossy` those whose writes run but report an unknown outcome. In each millisecond of
//! `run_for`, each group runs one batch of each node.

use super::*;
use quorate_core::base::canary::Canary;

/// Feature level 5 and the newest one. Only at the latter do transactions queue for locks.
const LEVELS: [u64; 2] = [level::MINIMUM, level::NEWEST];

/// A cluster of three nodes and four partitions, with one client on each node.
fn three(level: u64) -> (Cluster, [Client; 3]) {
    let mut cluster = Cluster::at_level(3, 4, level);
    let clients = [0, 1, 2].map(|node| cluster.connect(node));
    (cluster, clients)
}

/// Checks that the scenario gives `expected`, and a different result when the canary (an injected bug) is on.
pub(super) fn assert_detects_canary(
    canary: Canary,
    expected: &str,
    levels: &[u64],
    scenario: fn(u64) -> String,
) {
    for level in levels {
        assert_eq!(scenario(*level), expected, "without {canary:?} at level {level}");
        #[cfg(feature = "canaries")]
        assert_ne!(quorate_core::base::canary::with(canary, || scenario(*level)), expected, "level {level}");
    }
}

#[test]
fn a_coordinator_can_stop_between_any_two_messages_and_return_later() {
    let script = "EVAL redis.call('SET',KEYS[2],redis.call('GETDEL',KEYS[1])) 2 a b";
    let commands = ["MULTI; DEL a; SET b 1; EXEC", "RENAME a b", script, "ONCE 1-c 1 RENAME a b"];
    for (command, level) in commands.into_iter().flat_map(|command| LEVELS.map(|level| (command, level))) {
        for (rounds, late) in (0..10).flat_map(|rounds| [(rounds, 1), (rounds, 4)]) {
            let (mut cluster, [first, second, _]) = three(level);
            cluster.ask(first, "SET a 1");
            cluster.send(first, command);
            cluster.run_for(rounds);
            cluster.stalled = vec![(0, late)];
            cluster.run_for(1);
            cluster.stalled = (1..=4).map(|group| (0, group)).collect();
            let seen = cluster.ask(second, "GET a; GET b");
            assert!(
                ["$1 1 $-1", "$-1 $1 1"].contains(&&*seen) && cluster.now_ms < 400,
                "{command} {rounds}: {seen} at {}",
                cluster.now_ms
            );
            cluster.stalled.clear();
            let reply = cluster.wait(first, command.split("; ").count());
            assert!(!reply.split(' ').any(|word| word.starts_with('-')), "{command} {rounds}: {reply}");
            assert_eq!(cluster.ask(second, "MGET a b"), "*2 $-1 $1 1");
            cluster.check();
        }
    }
}

#[test]
fn a_read_waits_for_a_commit_that_has_reached_another_partition() {
    assert_detects_canary(Canary::ReadIgnoresLocks, "$1 1$1 1", &LEVELS, |level| {
        let (mut cluster, [first, second, _]) = three(level);
        cluster.send(first, "MSET a 1 b 1");
        cluster.run_for(1);
        cluster.stalled = vec![(0, 1)];
        cluster.run_for(1);
        cluster.ask(second, "GET a") + &cluster.ask(second, "GET b")
    });
}

#[test]
fn a_write_stays_behind_an_earlier_one_that_waits_for_a_lock() {
    assert_detects_canary(Canary::BatchOvertakesLocked, "$-1", &LEVELS, |level| {
        let (mut cluster, [first, second, third]) = three(level);
        cluster.stalled = vec![(0, 1), (1, 4)];
        for (client, command) in [(first, "MSET a 1 b 1"), (second, "SET a 2"), (second, "SET {a}later 2")] {
            cluster.send(client, command);
            cluster.run_for(5);
        }
        cluster.stalled.pop();
        cluster.run_for(5);
        cluster.ask(third, "GET {a}later")
    });
}

/// A group's share of a transaction (its *part*) arrives only after the transaction was aborted. The group
/// must refuse it, and the coordinator's next attempt must write both keys.
#[test]
fn a_part_that_comes_after_the_abort_is_refused() {
    assert_detects_canary(Canary::PreparedAfterAbort, "+OK*2 $1 1 $1 1", &LEVELS, |level| {
        let (mut cluster, [first, second, _]) = three(level);
        cluster.stalled = vec![(0, 1)];
        cluster.send(first, "MSET a 1 b 1");
        cluster.run_for(1);
        cluster.paused = Some(0);
        cluster.run_for(500);
        cluster.stalled.clear();
        cluster.run_for(5);
        cluster.paused = None;
        cluster.wait(first, 1) + &cluster.ask(second, "MGET a b")
    });
}

#[test]
fn a_coordinator_that_has_lost_the_answers_to_its_commit_does_not_run_the_transaction_again() {
    assert_detects_canary(Canary::AbortOnTimeout, "*2 $1 1 $1 1", &LEVELS, |level| {
        let (mut cluster, [first, second, _]) = three(level);
        cluster.send(first, "MULTI; INCR a; INCR b; EXEC");
        cluster.run_for(1);
        cluster.lossy = vec![(0, 1), (0, 4)];
        cluster.run_for(1);
        cluster.lossy.clear();
        cluster.run_for(500);
        cluster.wait(first, 4);
        cluster.run_for(500);
        cluster.ask(second, "MGET a b")
    });
}

#[test]
fn contending_clients_all_finish_without_an_error() {
    let script = "EVAL return(redis.call('INCR',KEYS[1])+redis.call('INCR',KEYS[2])) 2 b a";
    let commands = [
        "MULTI; INCR a; INCR b; EXEC",
        "INCR b; INCR c; GET a; INCR a",
        script,
        "INCR d",
        "MGET a b c d",
        "GET a",
    ];
    for (seed, level) in (0..8).flat_map(|seed| LEVELS.map(|level| (seed, level))) {
        let (mut cluster, prng) = (Cluster::at_level(3, 4, level), &mut Prng::from_seed(seed));
        let mut clients = Vec::from_iter((0..18).map(|at| (cluster.connect(at % 3), commands[at / 3], 10)));
        clients.iter().for_each(|(client, command, _)| cluster.send(*client, command));
        while clients.iter().any(|(.., left)| 0 < *left) {
            cluster.stalled = (0..4).map(|_| (prng.below(3) as usize, 1 + prng.below(4) as u32)).collect();
            cluster.run_for(1);
            for (client, command, left) in &mut clients {
                let Some(reply) = cluster.poll(*client, command.split("; ").count()) else { continue };
                assert!(!reply.split(' ').any(|word| word.starts_with('-')), "{command}: {reply}");
                *left -= 1;
                if 0 < *left {
                    cluster.send(*client, command);
                }
            }
            assert!(cluster.now_ms < 10_000, "{clients:?}");
        }
        cluster.stalled.clear();
        assert_eq!(cluster.ask(clients[0].0, "MGET a b c d"), "*4 $2 90 $2 90 $2 30 $2 30");
        cluster.check();
    }
}

#[test]
fn pipelines_that_share_a_key_take_five_entries_in_two_groups_and_overlap() {
    let mut cluster = Cluster::new(3, 4);
    let clients = Vec::from_iter((0..6).map(|at| cluster.connect(at % 3)));
    clients.iter().for_each(|client| _ = cluster.ask(*client, "GET b; GET a; GET b"));
    cluster.run_for(200);
    (cluster.stalled, cluster.entries) = ((0..3).flat_map(|node| [(node, 1), (node, 4)]).collect(), 0);
    for client in &clients {
        cluster.send(*client, "INCR a; INCR b");
        cluster.run_for(10);
    }
    let writes =
        |member: &Member| member.queue.iter().filter(|(_, it)| matches!(it, Demand::Write { .. })).count();
    assert_eq!(
        Vec::from_iter(cluster.members.iter().map(writes)),
        [4; 3],
        "two transactions of each front end"
    );
    cluster.stalled.clear();
    let mut replies = Vec::from_iter(clients.iter().map(|client| cluster.wait(*client, 2)));
    replies.sort();
    assert_eq!(replies, Vec::from_iter((1..=6).map(|count| format!(":{count} :{count}"))));
    assert_eq!(cluster.entries, 6 * 5);
}

#[test]
fn a_cluster_client_saves_the_round_of_ordering_until_it_meets_another_coordinator() {
    let (mut cluster, [_, plain, _]) = three_with_pipelines(level::NEWEST);
    cluster.members[0].front_end.driver.port = Some(CLUSTER_PORT);
    let direct = cluster.connect(0);
    cluster.ask(direct, "GET c; GET d; GET c");
    let entries_of_a_pipeline = |cluster: &mut Cluster| {
        cluster.run_for(200);
        let before = cluster.entries;
        cluster.ask(direct, "SET c 0; SET d 0");
        cluster.entries - before
    };
    assert_eq!(entries_of_a_pipeline(&mut cluster), 4);
    cluster.stalled = vec![(1, 1)];
    cluster.send(plain, "INCR c; INCR d");
    cluster.run_for(5);
    cluster.send(direct, "INCR d; INCR c");
    cluster.run_for(5);
    cluster.stalled.clear();
    assert_eq!([plain, direct].map(|client| cluster.wait(client, 2)), [":1 :1", ":2 :2"]);
    assert_eq!(entries_of_a_pipeline(&mut cluster), 7);
    cluster.run_for(10_000);
    assert_eq!(entries_of_a_pipeline(&mut cluster), 4);
    cluster.check();
}

/// Clients whose next pipelines go to the coordinator, because their last ones went to several partitions.
fn three_with_pipelines(level: u64) -> (Cluster, [Client; 3]) {
    let (mut cluster, clients) = three(level);
    for client in clients {
        cluster.ask(client, "GET b; GET a; GET b");
    }
    cluster.run_for(200);
    (cluster, clients)
}

#[test]
fn a_pipeline_waits_for_no_other_and_runs_after_those_that_were_ordered_before_it() {
    assert_detects_canary(Canary::PipelineIgnoresOrder, ":2 :2 / :1 :1", &[level::NEWEST], |level| {
        let (mut cluster, [first, second, third]) = three_with_pipelines(level);
        // The first is ordered and reaches only `d`. The third is never ordered.
        cluster.send(first, "INCR c; INCR d");
        cluster.send(third, "INCR c; INCR d");
        cluster.run_for(1);
        cluster.stalled = vec![(2, 1)];
        cluster.run_for(1);
        cluster.stalled.push((0, 2));
        let began = cluster.now_ms;
        let overtaking = cluster.ask(second, "INCR d; INCR c");
        assert!(cluster.now_ms < began + 10);
        cluster.stalled.clear();
        let replies = format!("{overtaking} / {}", cluster.wait(first, 2));
        assert_eq!(cluster.wait(third, 2), ":3 :3");
        cluster.check();
        replies
    });
}

#[test]
fn a_pipeline_keeps_its_order_wherever_its_coordinator_stops() {
    for (rounds, late) in (0..5).flat_map(|rounds| [1, 2, 3].map(|late| (rounds, late))) {
        let (mut cluster, [first, second, third]) = three_with_pipelines(level::NEWEST);
        cluster.send(first, "APPEND c 1; APPEND d 1");
        cluster.run_for(rounds);
        cluster.stalled = vec![(0, late)];
        cluster.run_for(1);
        cluster.stalled = (1..=4).map(|group| (0, group)).collect();
        cluster.ask(second, "APPEND d 2; APPEND c 2");
        let seen = [cluster.ask(third, "GET d"), cluster.ask(third, "GET c")];
        assert!(seen[0] == seen[1] && seen[0].contains('2'), "{rounds} {late}: {seen:?}");
        cluster.stalled.clear();
        let reply = cluster.wait(first, 2);
        assert!([":1 :1", ":2 :2"].contains(&&*reply), "{rounds} {late}: {reply}");
        assert_eq!(cluster.ask(third, "STRLEN c; STRLEN d"), ":2 :2");
        cluster.check();
    }
}

#[test]
fn a_pipeline_does_without_a_first_partition_that_is_down() {
    let (mut cluster, [first, ..]) = three_with_pipelines(level::NEWEST);
    cluster.stalled = vec![(0, 1)];
    assert_eq!(cluster.ask(first, "INCR c; INCR d"), ":1 :1");
}
