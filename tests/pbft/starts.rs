//! Where a view begins when a liar contradicts what prepared: its view-change and two others decide nothing above the old checkpoint, so
//! the view begins above one that a single correct replica has come to, and the liar vouches for. The others must not forget what they know
//! of the slots below, for with a fourth view-change it brings them there.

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
/// The only correct replica that has executed the four slots up to the first checkpoint. Seats 2 and 3 have prepared them.
const AHEAD: usize = 0;
const BEHIND: [usize; 2] = [2, 3];

fn without_attacker(from: usize, to: usize) -> bool {
    from != 1 && to != 1
}

/// Of what is decided, and of what others have executed, the two hear nothing.
fn kept_from(envelope: Envelope) -> Option<Envelope> {
    let tells = match &envelope.message {
        Message::Commit { .. } | Message::Decided { .. } => envelope.from != ATTACKER,
        // That it waits in vain each of the two may tell the other.
        Message::Status(_) => envelope.from == NodeId(1),
        _ => false,
    };
    (!tells || envelope.to.0 <= 2).then_some(envelope)
}

/// Everybody has left the first view. Gives back the view-changes for the second, the liar's own among them.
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

fn is_commit(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Commit { .. }) && 2 < envelope.to.0
}

/// The liar has come to the same checkpoint, as it says, and prepared other values on the way.
fn forge(honest: &Change, view: View) -> Message {
    let other = |vote: Vote| Vote { digest: Digest([9; 32]), ..vote };
    let mut change = Change { node: ATTACKER, view, ..honest.clone() };
    change.prepared = honest.prepared.iter().map(|p| Prepared { vote: other(p.vote), ..*p }).collect();
    change.accepted =
        honest.prepared.iter().map(|p| Accepted { vote: other(p.vote), view: p.view }).collect();
    sign(&keys(ATTACKER, 4), Message::ViewChange(change))
}

/// The liar leads the second view and begins it above the checkpoint.
fn led_astray() -> (Table, Change) {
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
        assert!(table.replicas[at].core.is_active(), "seat {at} is in {:?}", table.replicas[at].core.view());
    }
    (table, ahead)
}

fn all_are_equal(table: &Table) {
    assert_eq!(BEHIND.map(|at| table.replicas[at].core.executed()), [Slot(4); 2], "two stay behind for ever");
    table.agree([0, 2, 3]);
}

/// TOCS 2002, 4.3: only what a quorum has come to is stable, and what lies above it is told in view-changes.
#[test]
pub fn what_a_view_begins_above_is_not_stable_for_that() {
    let (mut table, _) = led_astray();
    assert!([0, 2, 3].iter().all(|at| table.replicas[*at].core.stable().slot == Slot(0)));
    table.pass_for(Duration::from_secs(10), without_attacker);
    all_are_equal(&table);
}

/// The same after all of them have lost power in that view.
#[test]
fn a_restart_in_such_a_view_forgets_nothing_either() {
    let (mut table, _) = led_astray();
    let now = table.now;
    [0, 2, 3].iter().for_each(|at| table.replicas[*at].restart(now));
    table.pass_for(Duration::from_secs(10), without_attacker);
    all_are_equal(&table);
}

/// The liar says that it has come as far as the one that is ahead, so that two replicas could tell the others, and tells nothing. Nobody
/// waits for a request.
#[test]
fn whom_nobody_tells_what_two_say_they_have_executed_leaves_the_view() {
    let (mut table, _) = led_astray();
    let now = table.now;
    // What clients wanted is forgotten with this life.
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

/// The liar's view-change is there first, again and again: the primary waits a little for that of the fourth.
#[test]
fn a_primary_waits_for_the_view_change_that_allows_an_older_start() {
    let (mut table, ahead) = led_astray();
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
        // The fourth is late.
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
