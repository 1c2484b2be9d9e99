//! One test for each rule of PBFT's quiescence, and for the rotation of primaries.

use super::group::{self, Group};
use crate::ProtocolKind::Pbft;
use crate::{Engine, Input, LogSpace, Protocol, ProtocolExt};
use quorate_core::base::{NodeId, Slot, Stamp, View};
use quorate_core::wire::Message;
use quorate_core::wire::pbft::{self, Status};

const IDS: [u8; 4] = [2, 5, 7, 40];

fn four() -> Group {
    Group::quiescent(Pbft, &IDS)
}

fn commits(group: &Group) -> [u64; 4] {
    IDS.map(|id| group.core(id).commit().0)
}

#[test]
fn an_idle_group_has_no_timer_no_traffic_and_no_cached_bodies() {
    for ids in [&[4][..], &IDS, &[1, 2, 3, 4, 5, 6, 7]] {
        let mut group = Group::quiescent(Pbft, ids);
        let sent = group.sent;
        group.run(600_000);
        assert_eq!(group.sent, sent);
        for id in ids {
            let Engine::Pbft(core) = group.core(*id) else { panic!("it runs PBFT") };
            assert_eq!((core.deadline(), core.executed(), core.held_bytes()), (None, Slot(1), (0, 0, 0)));
        }
    }
}

#[test]
fn a_member_without_links_keeps_the_group_awake_until_it_gets_them() {
    let mut group = Group::stopped(Pbft, &IDS, None, 1);
    group.without_links = vec![7];
    group.drops = |from, _, message| {
        assert!(from != 7 || !matches!(message, Message::Pbft(pbft::Message::Idle { .. })));
        false
    };
    group.heal();
    group.run(10_000);
    assert!(IDS.iter().all(|id| !group.core(*id).is_quiescent()));
    group.without_links.clear();
    group.drops = |_, _, _| false;
    group.report_links();
    group.settles();
}

#[test]
fn writes_reads_and_clients_wake_the_group_without_a_view_change() {
    let mut group = four();
    for id in IDS {
        group.write(id);
        group.settles();
        group.input(id, Input::Read { id: 1 });
        group.settles();
    }
    group.input(7, Input::Request { from: group::CLIENT, batch: group::client_batch() });
    group.settles();
    assert_eq!((commits(&group), group.reads, group.term(2)), ([10; 4], 4, 0));
}

#[test]
fn a_lost_read_marker_is_repeated() {
    let mut group = four();
    group.drops = |from, _, _| from == 7;
    group.input(7, Input::Read { id: 1 });
    group.drops = |_, _, _| false;
    group.settles();
    assert_eq!((group.reads, group.term(2)), (1, 0));
}

#[test]
fn a_dead_primary_is_replaced_at_the_next_request() {
    let mut group = four();
    group.crash(2);
    group.settles();
    assert_eq!(group.term(5), 0);
    group.write(7);
    group.settles();
    assert_eq!((group.leaders(), group.core(40).commit()), (vec![5], Slot(2)));
}

#[test]
fn a_member_that_returns_catches_up_from_the_logs_across_a_checkpoint() {
    let mut group = four();
    group.crash(40);
    for _ in 0..520 {
        group.write(5);
        group.run(10);
    }
    group.settles();
    group.start(40);
    group.settles();
    assert_eq!(commits(&group), [521; 4]);
}

#[test]
fn a_replica_that_missed_a_slot_is_woken_by_the_others() {
    let mut group = four();
    group.drops = |_, to, _| to == 40;
    group.write(2);
    group.run(5_000);
    assert_eq!((commits(&group), group.core(5).is_quiescent()), ([2, 2, 2, 1], false));
    group.drops = |_, _, _| false;
    group.settles();
    assert_eq!(commits(&group), [2; 4]);
}

#[test]
fn a_byzantine_member_cannot_put_a_replica_to_sleep_that_is_behind() {
    let mut group = four();
    group.crash(40);
    group.write(2);
    group.settles();
    group.drops = |_, to, _| to == 40;
    group.start(40);
    group.run(2_000);
    let status = Status::at(View::ZERO, group.core(40).commit());
    let message = pbft::Message::Idle { status, wants_reply: false }.into();
    group.input(40, Input::Receive { from: NodeId(7), message });
    assert!(!group.core(40).is_quiescent());
    group.drops = |from, to, _| (from, to) == (7, 40);
    group.run(10_000);
    assert_eq!(commits(&group), [2; 4]);
}

#[cfg(feature = "canaries")]
#[test]
#[should_panic(expected = "linked_members() == in_sync")]
fn a_replica_that_quiesces_on_one_report_is_found() {
    use quorate_core::base::canary::{self, Canary};
    canary::with(
        Canary::QuiescesOnOneReport,
        a_byzantine_member_cannot_put_a_replica_to_sleep_that_is_behind,
    );
}

#[test]
fn a_minority_is_silent_unless_a_request_waits() {
    let mut group = four();
    group.crash(2);
    group.crash(5);
    group.settles();
    group.write(7);
    group.run(10_000);
    assert!(group.core(7).deadline().is_some());
    group.start(5);
    group.run(30_000);
    group.settles();
    assert_eq!(group.core(5).commit(), Slot(2));
}

#[test]
fn a_replica_that_is_alone_in_a_later_view_does_not_keep_the_group_awake() {
    let mut group = four();
    group.drops = |_, _, message| matches!(message, Message::Pbft(pbft::Message::ViewChange(_)));
    group.input(2, Input::Transfer { to: None });
    group.settles();
    assert_eq!(IDS.map(|id| group.term(id)), [1, 0, 0, 0]);
    group.drops = |_, _, _| false;
    group.write(7);
    group.settles();
    assert_eq!(commits(&group), [2; 4]);
}

#[test]
fn the_group_follows_a_replica_that_is_alone_in_the_next_view_but_not_at_once() {
    let mut group = four();
    group.drops = |_, to, message| to == 40 && matches!(message, Message::Pbft(pbft::Message::NewView(_)));
    group.input(2, Input::Transfer { to: None });
    group.run(3_000);
    group.drops = |_, _, _| false;
    for views in [[1, 1, 1, 2], [2; 4], [2; 4]] {
        group.write(5);
        group.run(31_000);
        assert_eq!(IDS.map(|id| group.term(id)), views);
    }
    assert_eq!((group.leaders(), commits(&group)), (vec![7], [4; 4]));
}

#[test]
fn a_reconnection_or_a_wake_up_ends_in_quiescence_again() {
    let mut group = four();
    for input in [Input::Lost { peer: NodeId(7) }, Input::Wake] {
        group.input(5, input);
        assert!(!group.core(5).is_quiescent());
        group.settles();
    }
    group.input(5, Input::Clock { clock: Stamp(1_000_000) });
    assert!(group.is_silent());
}

#[test]
fn a_transfer_a_full_disk_and_a_drain_each_move_a_quiescent_primary() {
    let mut group = four();
    group.input(2, Input::Transfer { to: None });
    group.settles();
    assert_eq!(group.leaders(), [5]);
    group.set_log_space(5, LogSpace::None);
    group.settles();
    assert_eq!(group.leaders(), [7]);
    group.input(7, Input::Drain);
    group.run(1_000);
    assert_eq!((group.leaders(), group.core(7).is_drained()), (vec![40], true));
}

#[test]
fn the_offset_rotates_the_primary_of_every_view_and_survives_a_restart() {
    for offset in 0..4 {
        let mut group = Group::new(Pbft, &IDS, Some(offset), 1);
        let (first, second) = (IDS[offset], IDS[(offset + 1) % 4]);
        group.write(2);
        group.settles();
        assert_eq!((group.leaders(), group.core(2).heir()), (vec![first], Some(NodeId(second))));
        // A primary that restarts resigns, which it can only do if recovery knows the offset.
        group.crash(first);
        group.start(first);
        group.settles();
        group.write(2);
        group.settles();
        assert_eq!((group.leaders(), commits(&group)), (vec![second], [2; 4]));
    }
}
