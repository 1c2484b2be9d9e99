//! Scripted scenarios of early pre-prepares, which the primary sends before its own write is durable. The
//! backups write in parallel, and a primary that loses the write in a crash must not equivocate. An early
//! pre-prepare is not a vote, so the primary sends a prepare once its write is durable.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time. `burn` drops all messages in flight,
//! and `writes_wait` stalls a replica's disk.
//!
//! With `collect_from: 1`, the primary is a *collector*, which gathers the backups' votes and relays them.
//! `fast` returns how many slots each replica has decided without commits.

use crate::pbft::cases::{everybody, options, order, without};
use crate::pbft::fast::{executed, fast};
use quorate_consensus::Input;
use quorate_consensus::pbft::Options;
use quorate_core::base::{Slot, View};
use quorate_core::wire::pbft::Message;
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::time::Duration;

const NODES: usize = 4;
const PRIMARY: usize = 0;
const LAST: usize = 3;

fn early() -> Options {
    Options { early_pre_prepares: true, fast_path: true, ..options() }
}

/// Executes one request, and then stalls the primary's disk.
fn with_slow_primary(options: &Options) -> Table {
    let mut table = Table::of(NODES, options);
    order(&mut table, 1);
    table.replicas[PRIMARY].writes_wait = true;
    table
}

/// Submits a request to the primary, and returns all messages that follow without any time passing.
fn ask(table: &mut Table, sequence: u64, may: impl Fn(usize, usize) -> bool) -> Vec<Envelope> {
    let (batch, mut envelopes) = (table.replicas[1].batch(sequence, &[sequence as u8]), Vec::new());
    table.ask(&batch, [PRIMARY]);
    table.run_with(may, |_, envelope| {
        envelopes.push(envelope.clone());
        Some(envelope)
    });
    envelopes
}

/// Finishes the primary's pending writes, and ends the stall of its disk.
fn finish_writes(table: &mut Table) {
    table.replicas[PRIMARY].writes_wait = false;
    table.replicas[PRIMARY].finish_writes(table.now);
}

/// The first pre-prepare of a view is not sent early, so that a restarted primary knows from its log that it
/// may have sent some.
#[test]
fn the_first_assignment_of_a_view_waits_for_the_disk() {
    let mut table = Table::of(NODES, &early());
    table.replicas[PRIMARY].writes_wait = true;
    assert_eq!([1, 2].map(|sequence| ask(&mut table, sequence, everybody).len()), [0, 0]);
    finish_writes(&mut table);
    table.run(everybody);
    assert_eq!(fast(&table), [2; NODES]);
}

#[test]
fn backups_write_beside_the_primary_and_its_prepare_decides() {
    let mut table = with_slow_primary(&early());
    let envelopes = ask(&mut table, 2, everybody);
    let prepares = envelopes.iter().filter(|envelope| matches!(envelope.message, Message::Prepare { .. }));
    assert_eq!(prepares.map(|envelope| envelope.from.0).collect::<Vec<_>>(), [2, 2, 2, 3, 3, 3, 4, 4, 4]);
    assert_eq!(executed(&table, 0..NODES), [1; NODES]);
    finish_writes(&mut table);
    table.run(everybody);
    assert_eq!(fast(&table), [2; NODES]);
}

/// Two backups are not a quorum together with a primary whose write is not durable yet.
#[test]
pub fn an_early_pre_prepare_is_no_vote() {
    let mut table = with_slow_primary(&Options { fast_path: false, ..early() });
    let envelopes = ask(&mut table, 2, without(LAST));
    assert!(!envelopes.iter().any(|envelope| matches!(envelope.message, Message::Commit { .. })));
    finish_writes(&mut table);
    table.run(without(LAST));
    assert_eq!(executed(&table, 0..NODES), [2, 2, 2, 1]);
}

#[test]
fn a_collector_passes_on_nothing_before_it_has_written_it() {
    let mut table = with_slow_primary(&Options { collect_from: 1, fast_path: false, ..early() });
    let envelopes = ask(&mut table, 2, everybody);
    let count = |is: fn(&Message) -> bool| envelopes.iter().filter(|envelope| is(&envelope.message)).count();
    assert_eq!(count(|message| matches!(message, Message::MacVotes(_))), NODES - 1);
    assert_eq!(count(|message| matches!(message, Message::Collected(_))), 0);
    finish_writes(&mut table);
    table.run(everybody);
    assert_eq!(executed(&table, 0..NODES), [2; NODES]);
}

/// The primary sends an early pre-prepare and loses its write in a crash. It must start a view change rather
/// than assign the slot again.
#[test]
pub fn a_primary_that_has_forgotten_what_it_sent_resigns() {
    let mut table = with_slow_primary(&early());
    ask(&mut table, 2, everybody);
    table.replicas[PRIMARY].writes_wait = false;
    table.replicas[PRIMARY].restart(table.now);
    let another = table.replicas[2].batch(1, b"for the same slot");
    table.ask(&another, 0..NODES);
    table.run(everybody);
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(1)), "no time has passed");
    table.pass_for(Duration::from_millis(60), everybody);
    assert_eq!(executed(&table, 0..NODES), [3; NODES], "what all backups accepted is carried over");
    assert!(
        table.replicas.iter().all(|replica| replica.faults.is_empty() && replica.core.proofs().count() == 0)
    );
    table.agree(0..NODES);
}

#[test]
fn a_primary_that_has_assigned_nothing_keeps_its_view_over_a_restart() {
    let mut table = Table::of(NODES, &early());
    table.replicas[PRIMARY].restart(table.now);
    order(&mut table, 1);
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
}

/// The backup's log does not record whether the pre-prepare was early. After a restart it must wait for the
/// primary's prepare, which must be resent if it is lost.
#[test]
fn a_backup_that_restarts_is_told_the_primarys_prepare_again() {
    let request_timeout = Duration::from_millis(1_600);
    let mut table = with_slow_primary(&Options { fast_path: false, request_timeout, ..early() });
    ask(&mut table, 2, without(LAST));
    table.replicas[1].restart(table.now);
    table.pass_for(request_timeout / 8, without(LAST));
    assert_eq!(executed(&table, 0..LAST), [1; LAST]);
    finish_writes(&mut table);
    table.burn();
    table.pass_for(request_timeout / 8, without(LAST));
    assert_eq!(executed(&table, 0..LAST), [2; LAST]);
    assert!(table.replicas[..LAST].iter().all(|replica| replica.core.view() == View(0)));
}

#[test]
fn a_primary_does_not_run_far_ahead_of_its_disk() {
    let options = Options { window: 512, checkpoint_every: 256, snapshot_every: 1024, ..early() };
    let mut table = with_slow_primary(&Options { fast_path: false, ..options });
    (2..=200).for_each(|sequence| drop(ask(&mut table, sequence, everybody)));
    assert_eq!(executed(&table, 1..NODES), [129; NODES - 1], "128 prepares and commits are unwritten");
    finish_writes(&mut table);
    table.run(everybody);
    assert_eq!(executed(&table, 0..NODES), [200; NODES]);
}

/// Two of three replicas are a quorum, so the collector has no third replica's MAC to relay. It must send its
/// own prepare to the backup.
#[test]
fn a_collector_of_three_tells_its_own_prepare() {
    let mut table = Table::of(3, &Options { collect_from: 1, fast_path: false, ..early() });
    (1..=3).for_each(|sequence| drop(ask(&mut table, sequence, |from, to| from != 2 && to != 2)));
    assert_eq!(executed(&table, 0..3), [3, 3, 0]);
}

/// Backups count the new-view as the primary's prepare. A primary that restarts does not redo lost writes: it
/// resigns.
#[test]
fn a_new_view_waits_until_its_primary_has_written_what_it_begins_with() {
    let (mut table, heir) = (Table::of(NODES, &early()), 1);
    order(&mut table, 1);
    table.replicas[heir].writes_wait = true;
    table.replicas[PRIMARY].step(table.now, Input::Drain);
    table.run(everybody);
    let (now, replica) = (table.now, &mut table.replicas[heir]);
    while !replica.mail.iter().any(|envelope| matches!(envelope.message, Message::NewView(_))) {
        replica.finish_first_writes(now, 1);
    }
    replica.writes_wait = false;
    replica.restart(now);
    let Some(Message::ViewChange(change)) = replica.mail.first().map(|envelope| &envelope.message) else {
        panic!("it does not resign: {:?}", replica.mail)
    };
    let accepted: Vec<_> = change.accepted.iter().map(|one| (one.vote.slot, one.view)).collect();
    assert_eq!(accepted, [(Slot(1), View(1))]);
}
