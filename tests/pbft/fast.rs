//! Scripted scenarios of PBFT's fast path, on which a value that all replicas have accepted needs no commits.
//! A silent replica causes only one wait, and a value that was decided on the fast path survives a view
//! change.
//!
//! A batch names the replicas whose replies its client waits for (`awaited`). Backups send their votes at
//! once to those and to the primary, and *defer* the rest for up to `DEFERRAL_MAX`.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time.

use crate::pbft::cases::{everybody, options, without};
use quorate_consensus::Input;
use quorate_consensus::pbft::{DEFERRAL_MAX, Options};
use quorate_core::base::{NodeId, Slot, Stamp, View};
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::Message;
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::time::Duration;

const NODES: usize = 4;
/// The index of the replica that alone receives all prepares, or that falls silent.
const LAST: usize = 3;

fn table() -> Table {
    Table::of(NODES, &Options { fast_path: true, ..options() })
}
/// Returns the number of slots that each replica has decided on the fast path.
pub fn fast(table: &Table) -> Vec<u64> {
    table.replicas.iter().map(|replica| replica.core.standing().fast).collect()
}
/// Returns the last executed slot of each of these replicas.
pub fn executed(table: &Table, replicas: std::ops::Range<usize>) -> Vec<u64> {
    table.replicas[replicas].iter().map(|replica| replica.core.executed().0).collect()
}
/// Sends a request to all replicas and delivers all messages, which `read` may change or drop. Returns the
/// number of pre-prepares, prepares and commits.
fn ask(table: &mut Table, sequence: u64, read: impl FnMut(usize, Envelope) -> Option<Envelope>) -> usize {
    ask_of(table, &[], sequence, read)
}
/// Like `ask`, for a client that waits for the replies of certain nodes.
fn ask_of(
    table: &mut Table,
    awaited: &[u8],
    sequence: u64,
    read: impl FnMut(usize, Envelope) -> Option<Envelope>,
) -> usize {
    let batch = table.replicas[1].batch(sequence, &[sequence as u8]);
    order(table, awaited, batch, read)
}
fn order(
    table: &mut Table,
    awaited: &[u8],
    mut batch: Batch,
    mut read: impl FnMut(usize, Envelope) -> Option<Envelope>,
) -> usize {
    let mut said = 0;
    batch.awaited = awaited.iter().copied().map(NodeId).collect();
    table.ask(&batch, 0..NODES);
    table.run_with(everybody, |from, envelope| {
        said += usize::from(matches!(
            envelope.message,
            Message::PrePrepare { .. } | Message::Prepare { .. } | Message::Commit { .. }
        ));
        read(from, envelope)
    });
    said
}
/// Lets time pass until all these replicas have executed the first request, in the first view.
fn wait(
    table: &mut Table,
    replicas: std::ops::Range<usize>,
    mut read: impl FnMut(usize, Envelope) -> Option<Envelope>,
) {
    while executed(table, replicas.clone()).contains(&0) {
        table.pass();
        table.run_with(everybody, &mut read);
        assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
    }
}

#[test]
fn what_all_accept_is_decided_by_pre_prepares_and_prepares_alone() {
    let mut table = table();
    let said: Vec<usize> =
        (1..=3).map(|sequence| ask(&mut table, sequence, |_, envelope| Some(envelope))).collect();
    assert_eq!(said, [(NODES - 1) + (NODES - 1) * (NODES - 1); 3]);
    assert_eq!((executed(&table, 0..NODES), fast(&table)), (vec![3; NODES], vec![3; NODES]));
}

/// A group whose replicas have exchanged their initial status messages.
fn calm_table() -> Table {
    let mut table = table();
    table.pass_for(Duration::from_millis(1), everybody);
    table
}

#[test]
fn awaited_replicas_decide_at_once_and_the_others_a_moment_later() {
    let mut table = calm_table();
    for sequence in 1..=3 {
        let said = ask_of(&mut table, &[1, 2], sequence, |_, envelope| Some(envelope));
        assert_eq!(said, (NODES - 1) + 3 + 2, "three backups tell the primary, two of them the other one");
        assert_eq!(executed(&table, 0..NODES), [sequence, sequence, 0, 0]);
    }
    table.pass_for(DEFERRAL_MAX, everybody);
    assert_eq!((executed(&table, 0..NODES), fast(&table)), (vec![3; NODES], vec![3; NODES]));
}

/// All backups must send their deferred votes at the same slot, which they derive from the entries'
/// timestamps. Each row has a sequence number, its timestamp, and the slot that the two replicas that are not
/// awaited have executed afterwards.
#[test]
fn all_backups_tell_the_others_with_the_same_slot() {
    let mut table = calm_table();
    for (sequence, timestamp, on_backups) in [(1, 2, 0), (2, 3, 0), (3, 4, 3), (4, 7, 3), (5, 8, 5)] {
        table.replicas[0].step(table.now, Input::Clock { clock: Stamp(timestamp) });
        ask_of(&mut table, &[1, 2], sequence, |_, envelope| Some(envelope));
        assert_eq!(executed(&table, 0..NODES), [sequence, sequence, on_backups, on_backups]);
    }
}

/// The origin's second batch shows that it has the reply to its first, so no replica needs to send that reply
/// any more.
#[test]
fn nobody_replies_to_what_its_origin_has_its_answer_to() {
    let mut table = calm_table();
    for sequence in 1..=2 {
        ask_of(&mut table, &[2, 3], sequence, |_, envelope| Some(envelope));
    }
    table.pass_for(DEFERRAL_MAX, everybody);
    for replica in &table.replicas {
        let answered: Vec<bool> =
            replica.history.iter().map(|entry| replica.core.is_answered(entry)).collect();
        assert_eq!(answered, [true, false], "node {}", replica.id());
    }
}

/// Votes that are deferred for one client's request must not delay another client's.
#[test]
fn a_vote_is_sent_with_all_deferred_votes_before_it() {
    let mut table = calm_table();
    ask_of(&mut table, &[1, 2], 1, |_, envelope| Some(envelope));
    ask_of(&mut table, &[1, 3], 2, |_, envelope| Some(envelope));
    assert_eq!(executed(&table, 0..NODES), [2, 1, 2, 0]);
    let of_another = table.replicas[2].batch(1, b"another's");
    order(&mut table, &[1, 2], of_another, |_, envelope| Some(envelope));
    assert_eq!(executed(&table, 0..2), [3, 3]);
    ask(&mut table, 3, |_, envelope| Some(envelope));
    assert_eq!((executed(&table, 0..NODES), fast(&table)), (vec![4; NODES], vec![4; NODES]));
}

/// A client may wait for any node, even one that does not exist or is silent.
#[test]
fn the_others_decide_soon_whichever_replica_is_awaited() {
    for awaited in [&[9][..], &[LAST as u8 + 1]] {
        let mut table = calm_table();
        let (began, silent) =
            (table.now, |from: usize, envelope: Envelope| (from != LAST).then_some(envelope));
        ask_of(&mut table, awaited, 1, silent);
        wait(&mut table, 0..LAST, silent);
        assert!(table.now.since(began) < 4 * DEFERRAL_MAX, "{:?}", table.now.since(began));
        ask_of(&mut table, awaited, 2, silent);
        assert_eq!(executed(&table, 0..LAST), [2; LAST], "no votes are deferred while a replica is silent");
    }
}

/// The others wait for a silent replica once, and not again until it has voted in time.
#[test]
fn a_silent_replica_is_waited_for_once() {
    let mut table = table();
    let silent = |from: usize, envelope: Envelope| (from != LAST).then_some(envelope);
    ask(&mut table, 1, silent);
    assert_eq!(executed(&table, 0..LAST), [0; LAST], "it may be on its way");
    wait(&mut table, 0..LAST, silent);
    for sequence in 2..=5 {
        ask(&mut table, sequence, silent);
        assert_eq!(executed(&table, 0..LAST), [sequence; LAST], "at once");
    }
    assert_eq!(fast(&table)[..LAST], [0; LAST]);
    for sequence in 6..=20 {
        ask(&mut table, sequence, |_, envelope| Some(envelope));
    }
    assert!(fast(&table)[..LAST].iter().all(|fast| 10 <= *fast), "{:?}", fast(&table));
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
}

/// One replica misses a prepare. The others have decided without commits, and send theirs when they get its
/// commit.
#[test]
fn a_replica_that_missed_a_prepare_gets_commits() {
    let mut table = table();
    let misses = |from: usize, envelope: Envelope| {
        let is_lost =
            matches!(envelope.message, Message::Prepare { .. }) && from == 2 && envelope.to == NodeId(4);
        let tells = matches!(envelope.message, Message::Status(_) | Message::Decided { .. });
        (!is_lost && !tells).then_some(envelope)
    };
    ask(&mut table, 1, misses);
    assert_eq!(executed(&table, 0..NODES), [1, 1, 1, 0]);
    wait(&mut table, 0..NODES, misses);
}

/// Only one replica has learnt that all accepted two requests, and has executed them. The others begin a view
/// without it, and none of them reports anything as prepared. The new view must still keep both requests in
/// their slots.
#[test]
pub fn what_was_decided_on_the_fast_path_outlives_the_view() {
    let mut table = table();
    let alone = |_: usize, envelope: Envelope| {
        let is_vote = matches!(envelope.message, Message::Prepare { .. });
        (!is_vote || envelope.to == NodeId(4)).then_some(envelope)
    };
    // A primary that ordered them afresh would begin with the lower node's request, which gives the opposite
    // order.
    for at in [2, 1] {
        let batch = table.replicas[at].batch(1, &[at as u8]);
        table.ask(&batch, 0..NODES);
        table.run_with(everybody, alone);
    }
    assert_eq!(executed(&table, 0..NODES), [0, 0, 0, 2]);
    while table.replicas[..LAST].iter().any(|replica| replica.core.executed() < Slot(2)) {
        assert!(table.replicas[0].core.view() < View(8), "no view change recovers the batch");
        table.pass();
        table.run_with(without(LAST), |_, envelope| {
            let is_lost = matches!(envelope.message, Message::Prepare { view: View(0), .. });
            (!is_lost).then_some(envelope)
        });
    }
    table.pass_for(Duration::from_secs(2), everybody);
    table.agree(0..NODES);
}
