//! Floods, told at a table: who is barred, who is not, and what becomes of a primary that is (`protocol::pbft::floods`).

use super::fast::executed;
use super::stories::{everybody, options};
use quorate::base::{Digest, NodeId, Slot, View};
use quorate::protocol::pbft::{BAR, Options};
use quorate::protocol::{FaultKind, Input};
use quorate::sim::table::{Letter, Table};
use quorate::wire::pbft::{Message, Status, Vote};

/// More messages than anybody may waste.
const MANY: u64 = 800;

/// A table whose replicas have told each other where they stand.
fn acquainted(nodes: usize, options: &Options) -> Table {
    let mut table = Table::of(nodes, options);
    table.pass_for(options.status_every, everybody);
    table
}
/// These nodes take turns in sending a seat votes for slots that are far away.
fn flood(table: &mut Table, at: usize, nodes: &[u8]) {
    for slot in 0..MANY {
        let votes = vec![Vote { slot: Slot(1 << 40 | slot), digest: Digest([1; 32]) }];
        let commit = Message::Commit { view: View(0), votes };
        nodes.iter().for_each(|node| table.seats[at].hear(table.now, NodeId(*node), commit.clone()));
    }
}
fn barred(table: &Table, at: usize) -> Vec<u8> {
    let floods = table.seats[at].faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Floods { .. }));
    floods.map(|fault| fault.peer.0).collect()
}
fn order(table: &mut Table, sequence: u64) {
    let batch = table.seats[2].batch(sequence, b"x");
    table.ask(&batch, 0..table.seats.len());
}

#[test]
fn who_floods_is_not_heard_for_a_while_and_no_more_than_f_are() {
    let mut table = acquainted(4, &options());
    order(&mut table, 1);
    table.run(everybody);
    flood(&mut table, 1, &[4]);
    let is_answered = |table: &mut Table| {
        table.seats[1].mail.clear();
        table.seats[1].hear(table.now, NodeId(4), Message::Status(Status::at(View(0), Slot::ZERO)));
        !table.seats[1].mail.is_empty()
    };
    table.pass_for(BAR / 2, |from, _| from != 3);
    flood(&mut table, 1, &[3]);
    assert_eq!((barred(&table, 1), is_answered(&mut table)), (vec![4], false));
    table.pass_for(BAR / 2, |from, _| from != 3);
    assert!(is_answered(&mut table));
}

/// It may have been away, and this is the first link that has come up.
#[test]
fn who_has_heard_no_quorum_bars_nobody() {
    let mut table = Table::of(4, &options());
    flood(&mut table, 1, &[4]);
    assert!(barred(&table, 1).is_empty());
}

#[test]
fn a_primary_is_not_barred_for_what_was_on_its_way_when_its_view_ended() {
    let mut table = acquainted(4, &options());
    order(&mut table, 1);
    let is_assignment = |letter: &&Letter| matches!(letter.message, Message::PrePrepare { .. });
    let late = vec![table.seats[0].mail.iter().find(is_assignment).expect("it leads").clone(); MANY as usize];
    table.seats[0].step(table.now, Input::Transfer { to: None });
    table.run(everybody);
    table.seats[2].hear_at_once(table.now, late.clone());
    assert_eq!((table.seats[2].core.view(), barred(&table, 2)), (View(1), vec![]));
    table.pass_for(BAR, everybody);
    table.seats[2].hear_at_once(table.now, late);
    assert_eq!(barred(&table, 2), [1], "but for going on so");
}

/// After a pause one link's backlog is read before any other's.
#[test]
fn a_replica_whose_votes_all_lie_beyond_the_window_is_not_barred() {
    let mut table = acquainted(4, &options());
    for slot in 1..=MANY {
        let votes = vec![Vote { slot: Slot(slot), digest: Digest([1; 32]) }];
        table.seats[1].hear(table.now, NodeId(4), Message::Commit { view: View(0), votes });
    }
    assert!(barred(&table, 1).is_empty());
}

#[test]
fn what_f_plus_one_waste_alike_is_no_flood() {
    let mut table = acquainted(4, &options());
    flood(&mut table, 1, &[3, 4]);
    assert!(barred(&table, 1).is_empty());
}

#[test]
fn a_replica_whose_votes_all_come_too_late_is_not_barred() {
    let (mut table, mut late) = (acquainted(4, &options()), Vec::new());
    for sequence in 1..=MANY {
        order(&mut table, sequence);
        table.run_with(everybody, |from, letter| {
            let is_vote = matches!(letter.message, Message::Prepare { .. } | Message::Commit { .. });
            if !(is_vote && (from, letter.to) == (3, NodeId(2))) {
                return Some(letter);
            }
            late.push(letter);
            None
        });
    }
    assert_eq!(late.len() as u64, 2 * MANY);
    table.pass_for(BAR, everybody);
    table.seats[1].hear_at_once(table.now, late.clone());
    assert!(barred(&table, 1).is_empty());
    table.seats[1].hear_at_once(table.now, late);
    assert_eq!(barred(&table, 1), [4], "unless it says them again");
}

#[test]
fn a_backup_that_passes_every_request_on_too_late_is_not_barred() {
    let mut table = acquainted(4, &options());
    for sequence in 1..=MANY {
        order(&mut table, sequence);
        table.run(everybody);
    }
    let pass_all_on = |table: &mut Table| {
        for sequence in 1..=MANY {
            let batch = table.seats[2].batch(sequence, b"x");
            table.seats[0].hear(table.now, NodeId(4), Message::Request { batch });
        }
        barred(table, 0)
    };
    assert!(pass_all_on(&mut table).is_empty());
    assert_eq!(pass_all_on(&mut table), [4], "unless it does so again");
}

#[test]
fn primaries_that_have_flooded_are_passed_over_without_a_time_out() {
    let options = Options { request_timeout: BAR, request_timeout_max: BAR, ..options() };
    let mut table = acquainted(7, &options);
    (2..7).for_each(|at| flood(&mut table, at, &[1, 2]));
    order(&mut table, 1);
    table.pass_for(BAR / 4, everybody);
    assert!(table.seats[2..].iter().all(|seat| seat.core.view() == View(2)));
    assert_eq!(executed(&table, 2..7), [1; 5]);
}
