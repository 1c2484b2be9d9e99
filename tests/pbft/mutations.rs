//! Tests PBFT with small-scope message mutations (ByzzFuzz: Winter and others, OOPSLA 2023). In a short
//! scenario with a view change, each message ("letter") of the attacker in turn has one field changed.
//! Nothing may panic, no slot may get two values, no correct replica may be proven faulty, and the group must
//! make progress.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time.
//!
//! A *choice* is a number that selects the field and its change. `QUORATE_MUTATIONS=N` tries every `N`th
//! choice, and the default is 2.

use super::cases::{everybody, options};
use super::setting;
use quorate_core::base::NodeId;
use quorate_sim::byzantine::{mutate, sign};
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::time::Duration;

/// The attacker, which leads the second view.
const ATTACKER: NodeId = NodeId(2);
/// The indexes of the correct replicas.
const HONEST: [usize; 3] = [0, 2, 3];
/// The test tries the choices below this number.
const CHOICES: u64 = 96;
/// Large choices, which reach the ends of lists and the high bits.
const FAR_CHOICES: [u64; 4] = [1 << 33, 1 << 41, u64::MAX, 0x5555_5555_5555];
/// The most time steps that the last request may take.
const END_MAX: usize = 4_000;

#[test]
fn every_mutation_of_every_message_of_a_scenario_is_tolerated() {
    let step = setting("QUORATE_MUTATIONS", 2);
    let (mut messages, mut number, mut tried) = (u64::MAX, 0, 0);
    while number < messages {
        // The choices differ from message to message, so that all are covered.
        let near = (0..CHOICES).filter(|choice| (choice + number).is_multiple_of(step));
        let far = FAR_CHOICES
            .into_iter()
            .filter(|choice| (u64::from(choice.count_ones()) + number).is_multiple_of(step));
        for choice in near.chain(far) {
            messages = one_mutation(number, choice);
            tried += 1;
        }
        number += 1;
    }
    println!("{tried} mutations of {messages} letters");
    assert!(60 < messages && messages < tried, "{tried} mutations of {messages} messages");
}

/// Runs the scenario with the attacker's message `number` mutated. Returns how many messages the attacker
/// sent.
fn one_mutation(number: u64, choice: u64) -> u64 {
    let (mut table, keys, mut written) = (Table::of(4, &options()), keys(ATTACKER, 4), 0);
    let mut read = |_: usize, mut envelope: Envelope| {
        if envelope.from == ATTACKER {
            if written == number {
                envelope.message = sign(&keys, mutate(envelope.message, choice));
            }
            written += 1;
        }
        Some(envelope)
    };
    (1..=6).for_each(|sequence| chapter(&mut table, sequence, &mut read));
    let batch = table.replicas[2].batch(7, b"end");
    let is_done =
        |table: &Table| HONEST.iter().all(|at| table.replicas[*at].machine.last_of(batch.origin) == 7);
    for passed in 0..END_MAX {
        if is_done(&table) {
            break;
        }
        if passed % 40 == 0 {
            table.ask(&batch, 0..4);
        }
        table.pass();
        table.run_with(everybody, &mut read);
    }
    let of = format!("mutation {choice} of letter {number}");
    assert!(is_done(&table), "{of}: the group stands still");
    table.agree(HONEST);
    for replica in HONEST.iter().map(|at| &table.replicas[*at]) {
        assert!(
            replica.core.proofs().all(|(node, ..)| node == ATTACKER),
            "{of}: a correct replica was proven faulty"
        );
        assert!(replica.faults.iter().all(|fault| fault.peer == ATTACKER), "{of}: {:?}", replica.faults);
    }
    written
}

/// Submits one request and lets the group order it. For the third request the first primary is cut off, so
/// that the attacker takes over.
fn chapter(table: &mut Table, sequence: u64, read: &mut impl FnMut(usize, Envelope) -> Option<Envelope>) {
    let is_cut = sequence == 3;
    let may = |from: usize, to: usize| !is_cut || (from != 0 && to != 0);
    let batch = table.replicas[2].batch(sequence, &[sequence as u8]);
    table.ask(&batch, usize::from(is_cut)..4);
    let end = table.now.after(Duration::from_millis(if is_cut { 250 } else { 20 }));
    table.run_with(may, &mut *read);
    while table.now < end {
        table.pass();
        table.run_with(may, &mut *read);
    }
    table.agree(HONEST);
}
