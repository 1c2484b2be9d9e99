//! Tests how the PBFT primary combines batches. While one node submits large batches, the primary holds back
//! the tiny batches of other nodes and sends them in the same *round* (pre-prepare message). So greedy nodes
//! cannot force extra rounds.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time.

use super::cases::{everybody, options};
use quorate_core::wire::pbft::Message;
use quorate_sim::pbft_cluster::Table;
use std::time::Duration;

const NODES: usize = 4;
/// The index of the replica that submits large batches.
const BUSY: usize = 1;
/// The indexes of the replicas that submit tiny batches.
const GREEDY: [usize; 2] = [2, 3];

/// Delivers all messages 2 ms from now. Returns the number of slots in each round that the primary began.
fn deliver(table: &mut Table) -> Vec<usize> {
    table.now = table.now.after(Duration::from_millis(2));
    let (backup, mut rounds) = (table.replicas[BUSY].id(), Vec::new());
    table.run_with(everybody, |_, envelope| {
        if let Message::PrePrepare { proposals, .. } = &envelope.message
            && envelope.to == backup
        {
            rounds.push(proposals.len());
        }
        Some(envelope)
    });
    rounds
}

/// Submits a batch of `bytes` bytes from `replica` to the primary, and returns the result of `deliver`.
fn submit(table: &mut Table, replica: usize, sequence: u64, bytes: usize) -> Vec<usize> {
    let batch = table.replicas[replica].batch(sequence, &vec![7; bytes]);
    table.ask(&batch, [0]);
    deliver(table)
}

#[test]
fn tiny_batches_start_no_rounds_beside_a_busy_origin_and_are_ordered_when_it_stops() {
    let mut table = Table::of(NODES, &options());
    // Slots that take 4 ms let the primary wait for up to 12 ms.
    for sequence in 1..=2 {
        let batch = table.replicas[BUSY].batch(sequence, &[7; 8_000]);
        table.ask(&batch, [0]);
        table.now = table.now.after(Duration::from_millis(2));
        assert_eq!(deliver(&mut table), [1]);
    }
    for replica in GREEDY {
        assert!(submit(&mut table, replica, 1, 9).is_empty());
    }
    assert_eq!(submit(&mut table, BUSY, 3, 8_000), [3]);

    assert!(submit(&mut table, GREEDY[0], 2, 9).is_empty());
    table.pass_for(options().request_timeout / 8, everybody);
    for replica in &table.replicas {
        assert_eq!((replica.history.len(), &replica.faults[..]), (6, &[][..]));
    }
    table.agree(0..NODES);
    assert_eq!(submit(&mut table, GREEDY[1], 2, 9), [1], "without large batches, nothing waits");
}
