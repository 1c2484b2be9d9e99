//! Tests PBFT under power losses of every replica in turn, and of all at once. Published PBFT keeps accepted
//! values in memory, so a replica that restarts without them counts as Byzantine. Here they are logged, so a
//! crash only makes a replica slow (Bessani and others, USENIX ATC 2013).
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time. `burn` drops all messages in flight,
//! `restart` crashes and restarts a replica, and `agree` asserts that replicas have executed the same
//! entries.

use super::cases::{everybody, options, order};
use quorate_sim::pbft_cluster::Table;
use std::time::Duration;

/// Asserts that no replica was accused or proven faulty.
fn nobody_is_blamed(table: &Table) {
    for replica in &table.replicas {
        assert!(replica.faults.is_empty(), "{:?}", replica.faults);
        assert_eq!(replica.core.proofs().count(), 0);
    }
}

#[test]
fn crash_of_every_replica_in_turn_and_of_all_at_once() {
    let mut table = Table::of(4, &options());
    for round in (1..=80).step_by(2) {
        order(&mut table, round);
        let batch = table.replicas[1].batch(round + 1, &[(round + 1) as u8]);
        // One more request is in flight when the power fails.
        table.ask(&batch, 0..4);
        let now = table.now;
        if round % 5 == 0 {
            table.burn();
            table.replicas.iter_mut().for_each(|replica| replica.restart(now));
        } else {
            table.replicas[round as usize / 2 % 4].restart(now);
        }
        table.ask(&batch, 0..4);
        table.pass_for(Duration::from_millis(400), everybody);
        let is_done = |at: usize| table.replicas[at].machine.last_of(batch.origin) == round + 1;
        assert!((0..4).all(is_done), "round {round}");
        table.agree(0..4);
        nobody_is_blamed(&table);
    }
}

/// All replicas lose power and their unfinished writes. None may contradict a message that it sent before.
/// `finished` is a bit mask of the replicas whose last write completed.
#[test]
fn crash_of_all_with_pending_writes_contradicts_no_vote() {
    for finished in 0..16_u32 {
        let mut table = Table::of(4, &options());
        order(&mut table, 1);
        table.replicas.iter_mut().for_each(|replica| replica.writes_wait = true);
        for step in 0..6 {
            let batch = table.replicas[1].batch(2 + step, &[step as u8]);
            table.ask(&batch, 0..4);
            let now = table.now;
            for (at, replica) in table.replicas.iter_mut().enumerate() {
                if finished >> at & 1 == 1 || step % 2 == 0 {
                    replica.finish_writes(now);
                }
            }
            table.run(everybody);
        }
        let now = table.now;
        table.burn();
        table.replicas.iter_mut().for_each(|replica| {
            replica.writes_wait = false;
            replica.restart(now);
        });
        table.pass_for(Duration::from_millis(400), everybody);
        let batch = table.replicas[1].batch(9, b"after");
        table.ask(&batch, 0..4);
        table.pass_for(Duration::from_secs(2), everybody);
        let is_done = |at: usize| table.replicas[at].machine.last_of(batch.origin) == 9;
        assert!((0..4).all(is_done), "case {finished}");
        table.agree(0..4);
        nobody_is_blamed(&table);
    }
}
