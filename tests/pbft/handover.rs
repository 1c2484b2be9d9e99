//! Tests that a PBFT primary hands over when it shuts down gracefully (`Input::Drain`), is asked to
//! (`Input::Transfer`), or has a full disk. The others then continue without waiting for a timeout.
//!
//! Most tests use `Group` from `clients`: `tell` gives a replica an input, `run` delivers all messages
//! without advancing time, and `wait` lets time pass. Node 1 leads view 0, node 2 view 1, and so on.

use super::cases::options;
use super::clients::{CLIENT, Group, LONG, REPLICAS, batch, key};
use quorate_consensus::{Input, LogSpace};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, View};
use quorate_core::wire::pbft::{Change, Message};
use quorate_sim::pbft_cluster::Table;

/// Returns each replica's view, and whether that view has begun there.
fn views(group: &Group) -> Vec<(View, bool)> {
    group.cores.iter().map(|core| (core.view(), core.is_active())).collect()
}

#[test]
fn the_next_view_begins_at_once_with_what_was_on_its_way() {
    let mut group = Group::new();
    assert_eq!(group.propose(batch(1)), None);
    // This batch has a slot, but has not been sent yet when the primary is told to drain.
    group.hear_all(&batch(2));
    group.tell(1, Input::Drain);
    assert!(!group.cores[0].is_drained(), "somebody must lead first");
    group.run();
    assert_eq!(group.now(), Instant::ZERO, "nobody has waited for anything");
    assert_eq!(views(&group), [(View(1), true); 4]);
    assert!(group.cores[0].is_drained() && group.cores[1].is_leader());
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1), (CLIENT, 2)]));
}

/// Draining a backup causes no view change. When its turn to lead comes, it passes the view on at once.
#[test]
fn a_backup_that_goes_down_is_no_reason_for_another_view_and_leads_none() {
    let mut group = Group::new();
    group.tell(2, Input::Drain);
    group.run();
    assert_eq!((views(&group), group.cores[1].is_drained()), (vec![(View(0), true); 4], true));
    group.tell(1, Input::Drain);
    group.run();
    assert_eq!(views(&group), [(View(2), true); 4], "the turn of the second is passed on");
    assert_eq!((group.now(), group.cores[2].is_leader()), (Instant::ZERO, true));
}

/// `wish(group, of, to)` asks the replica `of` to transfer its leadership to `to`, or to any node, and
/// returns the resulting view.
#[test]
fn leadership_can_be_transferred_only_to_the_next_primary() {
    let mut group = Group::new();
    // A replica that has sent nothing yet may be down, so the replicas first exchange status messages.
    group.wait(LONG);
    let now = group.now();
    let wish = |group: &mut Group, of, to: Option<u8>| {
        group.tell(of, Input::Transfer { to: to.map(NodeId) });
        group.run();
        assert_eq!(group.now(), now, "nobody has waited for anything");
        views(group)[0]
    };
    assert_eq!(wish(&mut group, 1, Some(3)), (View(0), true), "the second comes first");
    assert_eq!(wish(&mut group, 2, None), (View(0), true), "it does not lead");
    assert_eq!(wish(&mut group, 1, Some(2)), (View(1), true));
    assert_eq!(wish(&mut group, 2, None), (View(2), true));
}

#[test]
fn a_group_of_one_has_nobody_to_wait_for() {
    let mut group = Group::of(1);
    group.tell(1, Input::Drain);
    group.run();
    assert!(group.cores[0].is_drained());
}

/// A Byzantine primary sends its resignation (a view-change) to one backup only. That backup must not be left
/// alone in the next view: all backups must follow.
#[test]
fn a_primary_that_resigns_towards_one_backup_alone_parts_it_from_nobody() {
    let mut group = Group::new();
    let mut change = Change {
        view: View(1),
        node: NodeId(1),
        stable: Default::default(),
        checkpoints: Vec::new(),
        prepared: Vec::new(),
        accepted: Vec::new(),
        signature: Default::default(),
        cosignature: Default::default(),
    };
    change.signature = key(NodeId(1)).sign(&change.signed(GROUP_ONE));
    group.tell(3, Input::Receive { from: NodeId(1), message: Message::ViewChange(change) });
    group.run();
    assert_eq!(views(&group)[1..], [(View(1), true); 3]);
    group.hear_all(&batch(1));
    group.run();
    group.wait(LONG);
    (2..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1)]));
}

#[test]
fn a_primary_with_a_full_disk_hands_over_at_once_and_continues_as_a_backup() {
    let mut group = Group::new();
    assert_eq!(group.propose(batch(1)), None);
    group.cores[0].set_log_space(LogSpace::None);
    group.run();
    assert_eq!((views(&group), group.now()), (vec![(View(1), true); 4], Instant::ZERO));
    assert!(!group.cores[0].is_drained(), "a full log does not count as draining");
    group.hear_all(&batch(2));
    group.run();
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1), (CLIENT, 2)]));
}

#[test]
fn a_primary_with_a_full_disk_orders_nothing() {
    let mut group = Group::new();
    group.cores.iter_mut().for_each(|core| core.set_log_space(LogSpace::None));
    group.run();
    group.hear_all(&batch(1));
    group.run();
    assert!(
        group.values.iter().all(|log| log.is_empty()),
        "log space reserved for votes is not used for values"
    );
    group.cores.iter_mut().for_each(|core| core.set_log_space(LogSpace::Enough));
    group.hear_all(&batch(1));
    group.wait(LONG);
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1)]));
}

#[test]
fn views_do_not_keep_changing_when_all_disks_are_full() {
    let mut group = Group::new();
    group.cores.iter_mut().for_each(|core| core.set_log_space(LogSpace::None));
    group.run();
    assert_eq!(views(&group), [(View(4), true); 4], "each has passed its turn on, once");
    group.wait(LONG);
    assert_eq!(views(&group), [(View(4), true); 4]);
    // Once there has been space again, a new shortage causes a new handover.
    let primary = group.cores.iter().position(|core| core.is_leader()).expect("somebody leads");
    group.cores.iter_mut().for_each(|core| core.set_log_space(LogSpace::Enough));
    let before = views(&group)[0].0;
    group.cores[primary].set_log_space(LogSpace::None);
    group.run();
    assert_eq!(views(&group), [(before.next(), true); 4]);
}

/// A draining primary that reaches no other replica stops waiting for a successor after a timeout.
#[test]
fn a_primary_does_not_wait_for_a_successor_when_all_have_gone() {
    let mut table = Table::of(4, &options());
    let (timeout, nobody) = (options().request_timeout, |_, _| false);
    table.replicas[0].step(table.now, Input::Drain);
    table.pass_for(timeout / 2, nobody);
    assert!(!table.replicas[0].core.is_drained(), "they may yet come");
    table.pass_for(timeout + options().status_every, nobody);
    assert!(table.replicas[0].core.is_drained());
}
