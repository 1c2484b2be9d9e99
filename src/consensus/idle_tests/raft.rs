//! One test for each rule of Raft's quiescence and leader placement.

use super::group::Group;
use crate::ProtocolKind::Raft;
use crate::{Engine, Input, LogSpace, Protocol, ProtocolExt};
use quorate_core::base::{NodeId, Slot};
use quorate_core::wire::Message;
use quorate_core::wire::raft::{self, Signal};
use std::time::Duration;

fn three() -> Group {
    Group::quiescent(Raft, &[1, 2, 3])
}

fn signal(message: &Message) -> Option<Signal> {
    if let Message::Raft(raft::Message::Signal { signal, .. }) = message { Some(*signal) } else { None }
}

#[test]
fn an_idle_group_has_no_timer_no_traffic_and_no_cached_bodies() {
    for ids in [&[4][..], &[1, 2], &[3, 9, 27, 60, 63]] {
        let mut group = Group::quiescent(Raft, ids);
        let sent = group.sent;
        group.run(600_000);
        assert_eq!(group.sent, sent);
        for id in ids {
            let Engine::Raft(core) = group.core(*id) else { panic!("it runs Raft") };
            assert_eq!((core.deadline(), core.commit(), core.log().bytes()), (None, Slot(2), 0));
        }
    }
}

#[test]
fn a_group_without_links_never_quiesces_or_signals() {
    let mut group = Group::stopped(Raft, &[1, 2, 3], None, 1);
    group.without_links = vec![1, 2, 3];
    group.drops = |_, _, message| signal(message).is_some_and(|signal| panic!("{signal:?} needs level 3"));
    group.heal();
    group.run(5_000);
    group.input(group.leaders()[0], Input::Transfer { to: None });
    group.run(5_000);
    assert!((1..=3).all(|id| group.core(id).deadline().is_some()));
}

#[test]
fn a_write_or_a_read_at_any_member_wakes_the_group_without_an_election() {
    let mut group = three();
    for id in 1..=3 {
        group.write(id);
        group.run(100);
        assert!((1..=3).all(|id| !group.core(id).is_quiescent()));
        group.settles();
        group.input(id, Input::Read { id: 1 });
        assert_eq!(group.reads, usize::from(id) - 1, "a read needs a round of heartbeats");
        group.settles();
    }
    assert_eq!((group.core(3).commit(), group.reads, group.term(1)), (Slot(5), 3, 1));
}

#[test]
fn a_quiescent_leader_that_is_cut_off_answers_no_read() {
    let mut group = three();
    group.drops = |from, to, _| from == 1 || to == 1;
    group.input(1, Input::Read { id: 1 });
    group.run(10_000);
    assert_eq!((group.reads, group.core(1).is_leader()), (0, false));
}

#[test]
fn a_follower_that_is_woken_keeps_a_live_leader_and_replaces_a_dead_one() {
    let mut group = three();
    group.input(2, Input::Wake);
    group.settles();
    assert_eq!((group.leaders(), group.term(2)), (vec![1], 1));
    group.crash_unnoticed(1);
    group.input(2, Input::Wake);
    group.run(5_000);
    assert_eq!(group.leaders().len(), 1);
}

#[test]
fn followers_elect_another_leader_when_its_link_is_lost() {
    let mut group = three();
    group.crash(1);
    group.run(2_000);
    assert_eq!(group.leaders().len(), 1);
    assert!(group.is_silent(), "a member that is down does not prevent quiescence");
}

#[cfg(feature = "canaries")]
#[test]
#[should_panic(expected = "has a link to its leader")]
fn a_follower_that_stays_quiescent_without_its_leader_is_found() {
    use quorate_core::base::canary::{self, Canary};
    canary::with(Canary::QuiescentWithoutLeader, followers_elect_another_leader_when_its_link_is_lost);
}

#[test]
fn a_request_brings_a_deferred_election_forward() {
    for seed in 0..10 {
        let mut group = Group::new(Raft, &[1, 2, 3], Some(0), seed);
        group.settles();
        group.crash(1);
        group.input(2, Input::Wake);
        group.run(320);
        assert_eq!(group.leaders().len(), 1, "seed {seed}");
    }
}

#[test]
fn losing_a_follower_wakes_nobody_and_its_return_catches_it_up_from_the_log() {
    let mut group = three();
    let sent = group.sent;
    group.crash(3);
    assert!(group.is_silent() && group.sent == sent);
    group.write(2);
    group.settles();
    group.start(3);
    group.settles();
    assert_eq!((group.core(3).commit(), group.term(3)), (Slot(3), 1));
}

#[test]
fn a_minority_stops_campaigning_and_resumes_when_a_majority_is_linked() {
    let mut group = Group::quiescent(Raft, &[1, 2, 3, 4, 5]);
    [3, 4, 5].into_iter().for_each(|id| group.crash(id));
    group.settles();
    assert_eq!((group.leaders(), group.core(2).leader()), (vec![], None));
    group.write(2);
    group.settles();
    group.start(4);
    group.settles();
    assert_eq!(group.leaders(), [1]);
}

#[test]
fn a_member_that_reaches_only_a_follower_neither_disturbs_the_leader_nor_blocks_its_replacement() {
    let mut group = three();
    group.cut(1, 3);
    group.settles();
    assert_eq!((group.leaders(), group.term(2), group.core(3).leader()), (vec![1], 1, None));
    group.crash(1);
    group.settles();
    assert_eq!(group.leaders().len(), 1);
}

#[test]
fn the_only_member_with_a_linked_majority_wins_after_it_had_stopped_campaigning() {
    let mut group = Group::quiescent(Raft, &[1, 2, 3, 4, 5]);
    [(1, 5), (2, 3), (2, 4), (3, 4)].into_iter().for_each(|(a, b)| group.cut(a, b));
    group.settles();
    assert_eq!((group.leaders(), group.core(5).leader()), (vec![1], None));
    [2, 3, 4].into_iter().for_each(|id| group.cut(1, id));
    group.settles();
    assert_eq!(group.leaders(), [5]);
}

#[test]
fn a_leader_that_restarts_between_two_reports_of_links_is_noticed() {
    let mut group = three();
    group.crash_unnoticed(1);
    group.start(1);
    group.settles();
    assert_eq!((group.leaders(), group.term(3)), (vec![1], 2));
}

#[test]
fn a_reconnection_makes_leader_and_follower_confirm_each_other() {
    let mut group = three();
    for (id, peer) in [(1, 2), (2, 1)] {
        group.input(id, Input::Lost { peer: NodeId(peer) });
        assert!(!group.core(id).is_quiescent());
        group.settles();
    }
    assert_eq!(group.term(1), 1);
}

#[test]
fn a_lost_quiesce_message_or_reply_is_repeated() {
    let losses: [fn(u8, u8, &Message) -> bool; 2] = [
        |_, to, message| to == 2 && matches!(signal(message), Some(Signal::Quiesce { .. })),
        |from, _, message| from == 2 && matches!(signal(message), Some(Signal::Quiesced { .. })),
    ];
    for drops in losses {
        let mut group = three();
        group.drops = drops;
        group.write(1);
        group.run(3_000);
        assert!(!group.core(1).is_quiescent());
        group.drops = |_, _, _| false;
        group.settles();
        assert_eq!(group.term(2), 1);
    }
}

#[test]
fn a_member_that_gets_links_late_gets_heartbeats_until_then() {
    let mut group = Group::stopped(Raft, &[1, 2, 3], Some(0), 1);
    group.without_links = vec![3];
    group.heal();
    group.run(10_000);
    assert_eq!((group.core(3).leader(), group.core(3).is_quiescent()), (Some(NodeId(1)), false));
    group.without_links.clear();
    group.report_links();
    group.settles();
    assert_eq!(group.term(3), 1);
}

#[test]
fn a_linked_member_that_starts_its_replica_late_catches_up() {
    let mut group = Group::new(Raft, &[1, 2, 3], Some(0), 1);
    group.crash_unnoticed(3);
    group.run(20_000);
    assert!(!group.core(1).is_quiescent() && group.sent < 100, "it is probed rarely: {}", group.sent);
    group.start(3);
    group.settles();
    assert_eq!((group.core(3).commit(), group.term(3)), (Slot(1), 1));
}

#[test]
fn a_drain_or_a_full_disk_hands_over_and_leadership_returns_only_after_the_cause() {
    let mut group = three();
    group.set_log_space(1, LogSpace::None);
    group.settles();
    assert_eq!((group.term(1), group.core(1).is_leader()), (2, false));
    group.set_log_space(1, LogSpace::Enough);
    group.settles();
    assert_eq!(group.leaders(), [1]);
    group.input(1, Input::Drain);
    group.run(30_000);
    assert_eq!((group.term(1), group.core(1).is_drained()), (4, true));
    group.crash(1);
    group.start(1);
    group.settles();
    assert_eq!(group.leaders(), [1]);
}

#[test]
fn the_preferred_member_wins_the_first_election() {
    for seed in 0..30 {
        let ids = [2, 5, 9];
        let mut group = Group::new(Raft, &ids, Some(seed as usize % 3), seed);
        group.settles();
        assert_eq!((group.leaders(), group.term(2)), (vec![ids[seed as usize % 3]], 1));
    }
}

#[test]
fn a_group_starts_without_its_preferred_member_and_hands_over_once_under_load() {
    let mut group = Group::stopped(Raft, &[1, 2, 3], Some(2), 1);
    group.start(1);
    group.start(2);
    group.run(1_500);
    let first = group.leaders();
    assert_eq!(first.len(), 1);
    group.start(3);
    for tick in 0..200 {
        group.write(1);
        group.run(50);
        assert!(50 < tick || group.leaders() == first, "it must have been caught up for some seconds");
    }
    assert_eq!((group.leaders(), group.term(3)), (vec![3], 2));
}

#[test]
fn a_leader_that_an_operator_chose_stays_even_after_the_preferred_member_restarts() {
    let mut group = three();
    group.input(1, Input::Transfer { to: Some(NodeId(3)) });
    group.settles();
    group.crash(1);
    group.start(1);
    group.settles();
    assert_eq!((group.leaders(), group.term(1)), (vec![3], 2));
    group.crash(3);
    group.settles();
    assert_eq!(group.leaders(), [1]);
}

#[test]
fn elections_end_although_messages_take_longer_than_the_election_timeout() {
    for seed in 0..20 {
        let mut group = Group::new(Raft, &[1, 2, 3], Some(0), seed);
        group.settles();
        group.delay = Duration::from_millis(700);
        group.crash(1);
        group.run(30_000);
        group.settles();
        assert_eq!(group.leaders().len(), 1, "seed {seed}");
    }
}
