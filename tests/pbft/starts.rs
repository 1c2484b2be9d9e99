//! Scenarios of the checkpoint from which a new PBFT view starts, when a Byzantine replica contradicts what
//! prepared.
//!
//! The attacker's view-change and two correct ones conflict about the slots above the old checkpoint. So the
//! view starts from a newer checkpoint, which only one correct replica has reached and the attacker confirms.
//! The two lagging replicas must not forget the slots below that checkpoint. With them and the fourth
//! replica's view-change, a later view can bring them up to it.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time. `burn` drops all messages in flight,
//! and `hear` injects one.

use super::cases::{everybody, options};
use quorate_consensus::pbft::new_view::choose;
use quorate_core::base::{Digest, NodeId, Slot, View};
use quorate_core::wire::pbft::{Accepted, Change, Message, NewView, Prepared, Status, Vote};
use quorate_sim::byzantine::sign;
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::collections::BTreeMap;
use std::time::Duration;

const ATTACKER: NodeId = NodeId(2);
/// The index of the only correct replica that has executed the four slots up to the first checkpoint.
const AHEAD: usize = 0;
/// The indexes of the two lagging replicas, which have only prepared those slots.
const BEHIND: [usize; 2] = [2, 3];

fn without_attacker(from: usize, to: usize) -> bool {
    from != 1 && to != 1
}

/// Drops the messages that would tell the two lagging replicas what is decided, or what the others have
/// executed.
fn kept_from(envelope: Envelope) -> Option<Envelope> {
    let tells = match &envelope.message {
        Message::Commit { .. } | Message::Decided { .. } => envelope.from != ATTACKER,
        // The two may still send each other status messages, which report their timeouts.
        Message::Status(_) => envelope.from == NodeId(1),
        _ => false,
    };
    (!tells || envelope.to.0 <= 2).then_some(envelope)
}

/// Runs until every replica has left the first view. Returns the group and the view-changes for the second
/// view, including the attacker's.
fn ahead_alone() -> (Table, BTreeMap<NodeId, Change>) {
    let mut table = Table::of(4, &options());
    for sequence in 1..=4 {
        let batch = table.replicas[AHEAD].batch(sequence, &[sequence as u8]);
        table.ask(&batch, 0..4);
        table.run_with(everybody, |_, envelope| {
            kept_from(envelope).filter(|envelope| envelope.from != ATTACKER || !is_commit(envelope))
        });
    }
    assert_eq!([0, 2, 3].map(|at| table.replicas[at].core.executed()), [Slot(4), Slot(0), Slot(0)]);
    let mut changes = BTreeMap::new();
    while [0, 2, 3].iter().any(|at| table.replicas[*at].core.view() == View(0)) {
        table.pass();
        table.run_with(without_attacker, |_, envelope| {
            if let Message::ViewChange(change) = &envelope.message {
                changes.insert(change.node, change.clone());
            }
            kept_from(envelope)
        });
    }
    (table, changes)
}

/// Whether this is a commit for one of the two lagging replicas.
fn is_commit(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Commit { .. }) && 2 < envelope.to.0
}

/// Forges a view-change in which the attacker claims to have reached the same checkpoint, and to have
/// prepared other values below it.
fn forge(honest: &Change, view: View) -> Message {
    let other = |vote: Vote| Vote { digest: Digest([9; 32]), ..vote };
    let mut change = Change { node: ATTACKER, view, ..honest.clone() };
    change.prepared = honest.prepared.iter().map(|p| Prepared { vote: other(p.vote), ..*p }).collect();
    change.accepted =
        honest.prepared.iter().map(|p| Accepted { vote: other(p.vote), view: p.view }).collect();
    sign(&keys(ATTACKER, 4), Message::ViewChange(change))
}

/// The attacker leads the second view, and starts it from the newer checkpoint. Returns the group, and the
/// view-change of the replica that is ahead.
fn with_misleading_new_view() -> (Table, Change) {
    let (mut table, changes) = ahead_alone();
    let (view, ahead) = (View(1), changes[&NodeId(1)].clone());
    let Message::ViewChange(forged) = forge(&ahead, view) else { unreachable!("it is one") };
    let changes = vec![ahead.clone(), forged, changes[&NodeId(3)].clone()];
    let choice =
        choose(&changes.iter().collect::<Vec<_>>(), table.replicas[0].core.quorum(), options().window);
    assert_eq!(choice.map(|choice| (choice.checkpoint.slot, choice.values)), Some((Slot(4), Vec::new())));
    let new_view = NewView { view, changes, signature: Default::default(), cosignature: Default::default() };
    let said = sign(&keys(ATTACKER, 4), Message::NewView(new_view.into()));
    table.burn();
    for at in [0, 2, 3] {
        let now = table.now;
        table.replicas[at].hear(now, ATTACKER, said.clone());
        assert!(
            table.replicas[at].core.is_active(),
            "replica {at} is in {:?}",
            table.replicas[at].core.view()
        );
    }
    (table, ahead)
}

/// Asserts that the lagging replicas have caught up, and that all correct replicas agree.
fn all_are_equal(table: &Table) {
    assert_eq!(
        BEHIND.map(|at| table.replicas[at].core.executed()),
        [Slot(4); 2],
        "two replicas never catch up"
    );
    table.agree([0, 2, 3]);
}

/// A checkpoint does not become stable just because a view starts from it. TOCS 2002, 4.3: a checkpoint is
/// stable only once a quorum has reached it, and view-changes report everything above the stable checkpoint.
#[test]
pub fn what_a_view_begins_above_is_not_stable_for_that() {
    let (mut table, _) = with_misleading_new_view();
    assert!([0, 2, 3].iter().all(|at| table.replicas[*at].core.stable().slot == Slot(0)));
    table.pass_for(Duration::from_secs(10), without_attacker);
    all_are_equal(&table);
}

/// Like the previous test, after all correct replicas have lost power in that view.
#[test]
fn a_restart_in_such_a_view_forgets_nothing_either() {
    let (mut table, _) = with_misleading_new_view();
    let now = table.now;
    [0, 2, 3].iter().for_each(|at| table.replicas[*at].restart(now));
    table.pass_for(Duration::from_secs(10), without_attacker);
    all_are_equal(&table);
}

/// The attacker claims to have executed as much as the replica that is ahead. Two replicas could then supply
/// the missing values, but the attacker sends none. No request is pending, so no request timer runs.
#[test]
fn a_replica_that_cannot_fetch_what_two_claim_to_have_executed_leaves_the_view() {
    let (mut table, _) = with_misleading_new_view();
    let now = table.now;
    // The restart makes them forget the pending requests.
    [0, 2, 3].iter().for_each(|at| table.replicas[*at].restart(now));
    let end = table.now.after(Duration::from_secs(20));
    while table.now < end {
        let (now, view) = (table.now, table.replicas[2].core.view());
        for at in BEHIND {
            let boast = Message::Status(Status::at(view, Slot(4)));
            table.replicas[at].hear(now, ATTACKER, boast);
        }
        table.pass();
        table.run(without_attacker);
    }
    all_are_equal(&table);
}

/// The attacker's view-change always arrives first, so the primary must wait briefly for that of the fourth
/// replica.
#[test]
fn a_primary_waits_for_the_view_change_that_allows_an_older_start() {
    let (mut table, ahead) = with_misleading_new_view();
    let mut forged_view = View(1);
    let end = table.now.after(Duration::from_secs(10));
    while table.now < end {
        let view = table.replicas[2].core.view();
        if forged_view < view {
            forged_view = view;
            let now = table.now;
            [0, 2, 3].iter().for_each(|at| table.replicas[*at].hear(now, ATTACKER, forge(&ahead, view)));
        }
        table.pass();
        // The fourth replica's view-change is late.
        let late = |_: usize, envelope: Envelope| {
            let is_change = matches!(envelope.message, Message::ViewChange(_));
            (!is_change || envelope.from != NodeId(4)).then_some(envelope)
        };
        table.run_with(without_attacker, late);
        if forged_view == View(2) {
            break;
        }
    }
    assert_eq!(
        (forged_view, table.replicas[2].core.is_active()),
        (View(2), false),
        "it could begin above the checkpoint"
    );
    table.pass_for(Duration::from_secs(2), without_attacker);
    let begun = table.replicas[2].core.new_view().expect("it has begun");
    assert_eq!((begun.view, begun.changes.len()), (View(2), 4));
    all_are_equal(&table);
}
