//! Scripted scenarios of message floods: which replicas are blocked, which are not, and what happens to a
//! blocked primary (`protocol::pbft::floods`). A replica *blocks* a peer for `BLOCK_TIME` if that peer sends
//! too many useless messages ("waste"). Many tests first show that a correct but slow peer is not blocked,
//! and then that repeating the same messages is.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time. `hear` injects a message.

use super::cases::{everybody, options};
use super::fast::executed;
use quorate_consensus::pbft::{BLOCK_TIME, Options};
use quorate_consensus::{FaultKind, Input};
use quorate_core::base::{Digest, NodeId, Slot, View};
use quorate_core::wire::pbft::{Message, Status, Vote};
use quorate_sim::pbft_cluster::{Envelope, Table};

/// More useless messages than any replica may send.
const MANY: u64 = 800;

/// A group whose replicas have exchanged their initial status messages.
fn acquainted(nodes: usize, options: &Options) -> Table {
    let mut table = Table::of(nodes, options);
    table.pass_for(options.status_every, everybody);
    table
}
/// These nodes take turns sending the replica `at` votes for distant slots.
fn flood(table: &mut Table, at: usize, nodes: &[u8]) {
    for slot in 0..MANY {
        let votes = vec![Vote { slot: Slot(1 << 40 | slot), digest: Digest([1; 32]) }];
        let commit = Message::Commit { view: View(0), votes };
        nodes.iter().for_each(|node| table.replicas[at].hear(table.now, NodeId(*node), commit.clone()));
    }
}
/// Returns the ids of the peers that the replica `at` has blocked so far.
fn blocked(table: &Table, at: usize) -> Vec<u8> {
    let floods =
        table.replicas[at].faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Floods { .. }));
    floods.map(|fault| fault.peer.0).collect()
}
/// Submits a batch of node 3 to all replicas, without delivering any message.
fn order(table: &mut Table, sequence: u64) {
    let batch = table.replicas[2].batch(sequence, b"x");
    table.ask(&batch, 0..table.replicas.len());
}

#[test]
fn at_most_f_flooding_replicas_are_blocked_for_a_while() {
    let mut table = acquainted(4, &options());
    order(&mut table, 1);
    table.run(everybody);
    flood(&mut table, 1, &[4]);
    let is_answered = |table: &mut Table| {
        table.replicas[1].mail.clear();
        table.replicas[1].hear(table.now, NodeId(4), Message::Status(Status::at(View(0), Slot::ZERO)));
        !table.replicas[1].mail.is_empty()
    };
    table.pass_for(BLOCK_TIME / 2, |from, _| from != 3);
    flood(&mut table, 1, &[3]);
    assert_eq!((blocked(&table, 1), is_answered(&mut table)), (vec![4], false));
    table.pass_for(BLOCK_TIME / 2, |from, _| from != 3);
    assert!(is_answered(&mut table));
}

/// A link that was silent for a while may deliver one large backlog. A second one counts as a flood.
#[test]
fn the_backlog_of_a_silent_link_is_no_flood() {
    let mut table = acquainted(4, &options());
    table.pass_for(BLOCK_TIME, |from, _| from != 3);
    flood(&mut table, 1, &[4]);
    assert!(blocked(&table, 1).is_empty());
    flood(&mut table, 1, &[4]);
    assert_eq!(blocked(&table, 1), [4]);
}

/// The replica may have been away, and this may be the first link that has come up.
#[test]
fn a_replica_that_has_heard_no_quorum_blocks_no_peer() {
    let mut table = Table::of(4, &options());
    flood(&mut table, 1, &[4]);
    assert!(blocked(&table, 1).is_empty());
}

#[test]
fn a_primary_is_not_blocked_for_messages_in_flight_when_its_view_ended() {
    let mut table = acquainted(4, &options());
    order(&mut table, 1);
    let is_assignment = |envelope: &&Envelope| matches!(envelope.message, Message::PrePrepare { .. });
    let late =
        vec![table.replicas[0].mail.iter().find(is_assignment).expect("it leads").clone(); MANY as usize];
    table.replicas[0].step(table.now, Input::Transfer { to: None });
    table.run(everybody);
    table.replicas[2].hear_at_once(table.now, late.clone());
    assert_eq!((table.replicas[2].core.view(), blocked(&table, 2)), (View(1), vec![]));
    table.pass_for(BLOCK_TIME, everybody);
    table.replicas[2].hear_at_once(table.now, late);
    assert_eq!(blocked(&table, 2), [1], "but for going on so");
}

/// After a pause, the backlog of one link is read before that of any other.
#[test]
fn a_replica_whose_votes_are_all_beyond_the_window_is_not_blocked() {
    let mut table = acquainted(4, &options());
    for slot in 1..=MANY {
        let votes = vec![Vote { slot: Slot(slot), digest: Digest([1; 32]) }];
        table.replicas[1].hear(table.now, NodeId(4), Message::Commit { view: View(0), votes });
    }
    assert!(blocked(&table, 1).is_empty());
}

/// If `f + 1` peers send equally many useless messages, one of them is correct, so none is blocked.
#[test]
fn what_f_plus_one_waste_alike_is_no_flood() {
    let mut table = acquainted(4, &options());
    flood(&mut table, 1, &[3, 4]);
    assert!(blocked(&table, 1).is_empty());
}

#[test]
fn a_replica_whose_votes_all_come_too_late_is_not_blocked() {
    let (mut table, mut late) = (acquainted(4, &options()), Vec::new());
    for sequence in 1..=MANY {
        order(&mut table, sequence);
        table.run_with(everybody, |from, envelope| {
            let is_vote = matches!(envelope.message, Message::Prepare { .. } | Message::Commit { .. });
            if !(is_vote && (from, envelope.to) == (3, NodeId(2))) {
                return Some(envelope);
            }
            late.push(envelope);
            None
        });
    }
    assert_eq!(late.len() as u64, 2 * MANY);
    table.pass_for(BLOCK_TIME, everybody);
    table.replicas[1].hear_at_once(table.now, late.clone());
    assert!(blocked(&table, 1).is_empty());
    table.replicas[1].hear_at_once(table.now, late);
    assert_eq!(blocked(&table, 1), [4], "unless it says them again");
}

/// Forwarding old requests to the primary is legitimate. Forwarding them to a backup is a flood.
#[test]
fn a_backup_that_forwards_every_request_too_late_is_not_blocked() {
    let mut table = acquainted(4, &options());
    for sequence in 1..=MANY {
        order(&mut table, sequence);
        table.run(everybody);
    }
    for sequence in 1..=MANY {
        let batch = table.replicas[2].batch(sequence, b"x");
        for at in 0..2 {
            table.replicas[at].hear(table.now, NodeId(4), Message::Request { batch: batch.clone() });
        }
    }
    assert!(blocked(&table, 0).is_empty());
    assert_eq!(blocked(&table, 1), [4], "but for telling them to who does not lead");
}

/// The attacker sends a backup many batches, and the primary one batch that supersedes them all. Everything
/// that the backup forwards is then out of date.
#[test]
fn an_attacker_cannot_get_a_correct_backup_blocked_for_forwarding() {
    let mut table = acquainted(4, &options());
    for round in 1..=2 {
        let last = round * MANY;
        for sequence in last - MANY / 2..last {
            let batch = table.replicas[3].batch(sequence, b"x");
            table.ask(&batch, [2]);
        }
        let relays = std::mem::take(&mut table.replicas[2].mail);
        let batch = table.replicas[3].batch(last, b"x");
        table.ask(&batch, [0]);
        table.run(everybody);
        assert!(!relays.is_empty() && table.replicas[0].machine.last_of(batch.origin) == last);
        table.replicas[0].hear_at_once(table.now, relays);
    }
    assert!(blocked(&table, 0).is_empty());
}

/// A backup blocks a peer that keeps submitting another node's executed batch to it, as if it were the
/// primary.
#[test]
fn others_batches_are_waste_also_when_they_come_as_if_to_a_primary() {
    let mut table = acquainted(4, &options());
    order(&mut table, 1);
    table.run(everybody);
    let batch = table.replicas[2].batch(1, b"x");
    for _ in 0..MANY {
        table.replicas[1].step(table.now, Input::Request { from: NodeId(4), batch: batch.clone() });
    }
    assert_eq!(blocked(&table, 1), [4]);
}

/// A backlog of votes from a view long past is not a flood. The views of the previous epoch also have distant
/// numbers. A peer that repeats the same slots for another old view is blocked.
#[test]
fn a_replica_whose_votes_are_several_views_late_is_not_blocked() {
    let mut table = acquainted(4, &options());
    for primary in 0..3 {
        table.replicas[primary].step(table.now, Input::Transfer { to: None });
        table.pass_for(options().request_timeout, everybody);
    }
    assert_eq!(table.replicas[1].core.view(), View(3));
    for slot in 1..=MANY {
        let votes = vec![Vote { slot: Slot(slot), digest: Digest([1; 32]) }];
        table.replicas[1].hear(table.now, NodeId(3), Message::Commit { view: View(0), votes });
    }
    assert!(blocked(&table, 1).is_empty());
    for slot in 1..=MANY {
        let votes = vec![Vote { slot: Slot(slot), digest: Digest([1; 32]) }];
        table.replicas[1].hear(table.now, NodeId(3), Message::Commit { view: View(1), votes });
    }
    assert_eq!(blocked(&table, 1), [3], "unless it begins anew with each of them");
}

/// A read marker is an empty batch whose slot orders a node's reads. A replayed one is ordered again, because
/// a restarted replica may be waiting for it. Without a limit, replays would use up the batches that its node
/// may have open. The rows have the node that replays all 100 markers, and the executed slot afterwards.
#[test]
fn replayed_markers_take_few_slots() {
    let mut table = acquainted(4, &options());
    let mut markers = Vec::new();
    for id in 1..=100 {
        table.replicas[2].step(table.now, Input::Read { id });
        let is_marker = |envelope: &&Envelope| matches!(envelope.message, Message::Request { .. });
        markers
            .extend(table.replicas[2].mail.iter().find(is_marker).map(|envelope| envelope.message.clone()));
        table.run(everybody);
    }
    assert_eq!((markers.len(), table.replicas[0].core.executed()), (100, Slot(100)));
    for (node, executed) in [(4, 101), (4, 101), (2, 102)] {
        markers.iter().for_each(|marker| table.replicas[0].hear(table.now, NodeId(node), marker.clone()));
        table.run(everybody);
        assert_eq!(table.replicas[0].core.executed(), Slot(executed));
    }
    table.pass_for(options().request_timeout, everybody);
    table.replicas[0].hear(table.now, NodeId(4), markers[0].clone());
    table.run(everybody);
    assert_eq!(table.replicas[0].core.executed(), Slot(103), "one that still waits is served later");
}

#[test]
fn primaries_that_have_flooded_are_passed_over_without_a_time_out() {
    let options = Options { request_timeout: BLOCK_TIME, request_timeout_max: BLOCK_TIME, ..options() };
    let mut table = acquainted(7, &options);
    (2..7).for_each(|at| flood(&mut table, at, &[1, 2]));
    order(&mut table, 1);
    table.pass_for(BLOCK_TIME / 4, everybody);
    assert!(table.replicas[2..].iter().all(|replica| replica.core.view() == View(2)));
    assert_eq!(executed(&table, 2..7), [1; 5]);
}
