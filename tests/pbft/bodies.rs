//! Tests that the origin of a large batch sends its body, and the PBFT primary only its digest.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary.

use super::cases::{everybody, options};
use quorate_consensus::Input;
use quorate_consensus::pbft::Options;
use quorate_core::base::{Body, NodeId, Stamp};
use quorate_core::wire::pbft::Message;
use quorate_sim::pbft_cluster::Table;
use std::time::Duration;

const NODES: usize = 4;
const ORIGIN: usize = 1;
const LARGE: usize = 100;
/// The backups other than the origin.
const OTHERS: [NodeId; 2] = [NodeId(3), NodeId(4)];

/// Decides what a backup gets in place of a body.
type Cheat = fn(NodeId, Body) -> Option<Body>;

/// Delivers all messages without advancing time. Returns the backups to which the primary sent a body.
fn deliver(table: &mut Table, cheat: Cheat) -> Vec<NodeId> {
    let mut receivers = Vec::new();
    table.run_with(everybody, |_, mut envelope| {
        match &mut envelope.message {
            Message::Body { batch } => batch.body = cheat(envelope.to, batch.body.clone())?,
            Message::PrePrepare { proposals, .. } => {
                receivers.extend(proposals.iter().filter(|it| !it.entry.body.is_empty()).map(|_| envelope.to))
            }
            _ => {}
        }
        Some(envelope)
    });
    receivers
}

/// Submits a batch that reaches the primary before its body reaches the backups.
fn submit(table: &mut Table, replica: usize, sequence: u64, bytes: usize) {
    let batch = table.replicas[replica].batch(sequence, &vec![7; bytes]);
    table.replicas[replica].share_body(table.now, &batch);
    table.replicas[0].step(table.now, Input::Propose { batch, clock: Stamp(1) });
}

/// A group that has decided two slots, and whose primary has learned that the origin sends bodies.
fn begin() -> Table {
    let mut table = Table::of(NODES, &Options { shared_body_bytes_min: LARGE, ..options() });
    for (sequence, receivers) in [(1, NODES - 1), (2, 0)] {
        submit(&mut table, ORIGIN, sequence, LARGE);
        table.now = table.now.after(Duration::from_millis(1));
        assert_eq!(deliver(&mut table, |_, body| Some(body)).len(), receivers);
    }
    assert_executed(&table, 2);
    table
}

fn assert_executed(table: &Table, slots: usize) {
    for replica in &table.replicas {
        assert_eq!((replica.history.len(), &replica.faults[..]), (slots, &[][..]), "a backup lacks a body");
    }
    table.agree(0..NODES);
}

#[test]
fn a_small_batch_travels_with_the_pre_prepare_and_waits_for_nothing() {
    let mut table = begin();
    submit(&mut table, ORIGIN, 3, LARGE - 1);
    assert_eq!(deliver(&mut table, |_, _| panic!("the origin has sent a body")).len(), NODES - 1);
    assert_executed(&table, 3);
}

pub fn an_origin_that_withholds_or_varies_bodies_delays_only_itself() {
    let withholds: Cheat = |_, _| None;
    let varies: Cheat = |to, _| Some(Body::new(vec![to.0; LARGE].into()));
    for cheat in [withholds, varies] {
        let mut table = begin();
        submit(&mut table, ORIGIN, 3, LARGE);
        submit(&mut table, 2, 1, 9);
        deliver(&mut table, cheat);
        assert_executed(&table, 3);

        table.now = table.now.after(Duration::from_millis(10));
        table.replicas[0].tick(table.now);
        let receivers = deliver(&mut table, cheat);
        assert_executed(&table, 4);
        assert_eq!(receivers, OTHERS);
    }
}

#[test]
fn a_cheating_origin_neither_stalls_nor_splits_the_group() {
    an_origin_that_withholds_or_varies_bodies_delays_only_itself();
}

#[test]
fn a_backup_that_has_lost_a_body_in_a_restart_catches_up() {
    let mut table = begin();
    let batch = table.replicas[ORIGIN].batch(3, &[7; LARGE]);
    table.replicas[ORIGIN].share_body(table.now, &batch);
    table.run(everybody);
    table.replicas[3].restart(table.now);
    table.replicas[0].step(table.now, Input::Propose { batch, clock: Stamp(1) });
    assert_eq!(deliver(&mut table, |_, body| Some(body)), []);
    assert_executed(&table, 3);
}
