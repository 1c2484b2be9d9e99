//! Tests single-decree Paxos (without a leader) and Multi-Paxos on a small in-memory network. The simulator
//! and the model checker test them more thoroughly.
//!
//! The `Network` checks agreement as it runs. `write(n)` gets `n` batches chosen, `run` takes milliseconds,
//! and `converge` runs until all connected members have applied every chosen entry. `isolate` cuts off
//! exactly the given nodes, so an empty list heals the network. With `has_links`, the cores are told which
//! peers are connected.

mod network;

use super::{MultiPaxos, Paxos};
use crate::raft::Base;
use crate::{Input, LogSpace, Protocol, ProtocolExt, ReconfigError};
use network::{ALPHA, Core, Network};
use quorate_core::base::{NodeId, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::EntryKind;
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_core::wire::paxos::Kind;
use std::cell::Cell;
use std::rc::Rc;

/// Declares a test of each core for each generic function.
macro_rules! for_both_cores {
    ($($name:ident),+ $(,)?) => {
        mod without_a_leader {
            $(#[test] fn $name() { super::$name::<super::Paxos>() })+
        }
        mod with_a_leader {
            $(#[test] fn $name() { super::$name::<super::MultiPaxos>() })+
        }
    };
}
for_both_cores!(
    chosen_values_survive_a_crash_of_all_nodes,
    a_minority_neither_writes_nor_reads,
    a_lagging_replica_catches_up_from_the_log_or_by_snapshot,
    an_idle_group_is_silent_and_wakes_for_a_request,
    every_member_can_be_replaced,
    a_node_with_an_empty_disk_does_not_vote_for_its_predecessor,
    invalid_membership_changes_are_refused,
    random_faults_break_neither_agreement_nor_progress,
);

fn chosen_values_survive_a_crash_of_all_nodes<C: Core>() {
    for size in [1, 2, 3, 5] {
        let mut net = Network::<C>::new(size, 1);
        net.write(12);
        let decided = net.decided.len() as u64;
        (1..=size).for_each(|id| net.crash(id));
        net.run_until("recovery", |net| net.nodes.values().all(|node| decided <= node.applied.0));
        net.write(1);
    }
}

fn a_minority_neither_writes_nor_reads<C: Core>() {
    let mut net = Network::<C>::new(3, 2);
    net.write(1);
    let cut_off = net.proposer().unwrap();
    net.isolate(&[cut_off]);
    let sequence = net.propose(cut_off);
    net.read(cut_off);
    net.write(2);
    net.run(2000);
    assert!(!net.is_decided(sequence) && net.answered == 0);
    net.isolate(&[]);
    net.converge();
    net.run(1000);
    (1..=3).for_each(|id| net.read(id));
    net.run_until("three reads", |net| 3 <= net.answered);
}

fn a_lagging_replica_catches_up_from_the_log_or_by_snapshot<C: Core>() {
    for is_compacted in [false, true] {
        let mut net = Network::<C>::new(3, 3);
        let lagging = net.proposer().unwrap() % 3 + 1;
        net.isolate(&[lagging]);
        net.write(30);
        net.run(200);
        (1..=3).filter(|id| is_compacted && *id != lagging).for_each(|id| net.snapshot(id));
        net.write(5);
        net.isolate(&[]);
        net.converge();
        assert_eq!(net.nodes[&NodeId(lagging)].installs, usize::from(is_compacted));
        net.crash(lagging);
        net.converge();
    }
}

fn an_idle_group_is_silent_and_wakes_for_a_request<C: Core>() {
    let mut net = Network::<C>::with(3, 4, |net| net.has_links = true);
    let falls_silent = |net: &mut Network<C>| {
        net.run(10_000);
        assert!(net.nodes.values().all(|node| node.core.is_quiescent() && node.core.deadline().is_none()));
        let sent = net.sent;
        net.run(5000);
        assert_eq!(net.sent, sent);
        assert!(net.nodes.values().all(|node| node.core.parts().learner().size() == (0, 0)));
    };
    net.write(3);
    falls_silent(&mut net);
    (1..=3).for_each(|id| net.read(id));
    net.run_until("three reads", |net| net.answered == 3);
    falls_silent(&mut net);
    net.isolate(&[net.proposer().unwrap()]);
    falls_silent(&mut net);
    net.write(3);
    falls_silent(&mut net);
    net.isolate(&[]);
    net.converge();
    falls_silent(&mut net);
}

/// Adds the node `id` as a learner, and starts it with an empty disk. Returns its position, which for id 64
/// is that of node 1.
fn add_learner<C: Core>(net: &mut Network<C>, id: u32) -> NodeId {
    let id = MemberId::new(id).unwrap();
    net.change(|next| {
        next.admit(id, Member::bare(id.position()));
        next.learners.insert(id.position());
    });
    let base =
        Base { generation: id.generation(), start_membership: Some(net.membership()), ..Base::default() };
    net.boot(id.position(), base, Vec::new(), Slot::ZERO);
    id.position()
}

fn replace<C: Core>(net: &mut Network<C>, old: NodeId, new: u32) {
    let new = add_learner(net, new);
    net.change(|next| {
        next.learners.remove(new);
        next.retire(old);
    });
}

fn every_member_can_be_replaced<C: Core>() {
    for has_links in [false, true] {
        let mut net = Network::<C>::with(3, 5, |net| net.has_links = has_links);
        for (old, new) in [(1, 4), (2, 5), (3, 64)] {
            net.write(3);
            net.snapshot(net.proposer().unwrap());
            replace(&mut net, NodeId(old), new);
            assert!(!net.core(old).parts().is_member(), "a removed node learns of its removal");
            net.nodes.remove(&NodeId(old));
        }
        [1, 4, 5].into_iter().for_each(|id| net.crash(id));
        net.run(2000);
        net.write(3);
        net.converge();
        let changes: Vec<_> =
            net.decided.iter().filter(|it| it.origin.node == OPERATOR).map(|it| it.slot.0).collect();
        assert!(changes[1] + ALPHA <= changes[2], "the new voters choose the entry that ends a change");
    }
}

/// Node 3 is cut off while node 1 is replaced by a node in the same position. The two must not be taken for a majority of the old voters.
fn a_node_with_an_empty_disk_does_not_vote_for_its_predecessor<C: Core>() {
    let mut net = Network::<C>::new(3, 6);
    net.isolate(&[3]);
    net.write(2);
    replace(&mut net, NodeId(1), 4);
    net.nodes.remove(&NodeId(1));
    net.filter = Box::new(|_, to, _| to == 1);
    add_learner(&mut net, 64);
    net.isolate(&[2, 4]);
    net.filter = Box::new(|_, _, _| false);
    let commit = net.core(3).commit();
    for _ in 0..20 {
        net.propose(3);
        net.run(200);
    }
    assert_eq!(net.core(3).commit(), commit);
    net.isolate(&[]);
    net.converge();
}

/// A *canary* is a deliberate bug that a test must detect. With this one, the node with the empty disk votes
/// in place of its predecessor.
#[cfg(feature = "canaries")]
#[test]
#[should_panic(expected = "two values are chosen in one slot")]
fn counting_its_votes_chooses_a_second_value() {
    use quorate_core::base::canary::{self, Canary};
    canary::with(
        Canary::PaxosAmnesiacVotes,
        a_node_with_an_empty_disk_does_not_vote_for_its_predecessor::<MultiPaxos>,
    );
}

fn invalid_membership_changes_are_refused<C: Core>() {
    let mut net = Network::<C>::new(3, 7);
    let (id, new) = (net.proposer().unwrap(), NodeId(4));
    let validate =
        |net: &Network<C>, edit: &dyn Fn(&mut Membership)| net.core(id).validate_reconfig(&net.request(edit));
    let admit = |next: &mut Membership| next.admit(MemberId::new(4).unwrap(), Member::bare(new));
    assert_eq!(validate(&net, &admit), Err(ReconfigError::NotLearner { node: new }));
    let admit_witness = |next: &mut Membership| {
        admit(next);
        next.learners.insert(new);
        next.witnesses.insert(new);
    };
    assert_eq!(validate(&net, &admit_witness), Err(ReconfigError::NoWitnesses { node: new }));
    let down = id % 3 + 1;
    net.isolate(&[down, 4]);
    add_learner(&mut net, 4);
    assert_eq!(
        validate(&net, &|next| next.learners.remove(new)),
        Err(ReconfigError::Unreachable { node: new })
    );
    let lost = ReconfigError::Quorum { reachable: 1, voters: 2, needed: 2 };
    assert_eq!(validate(&net, &|next| next.retire(NodeId(down % 3 + 1))), Err(lost));
}

/// Set `PAXOS_SEEDS` to run more seeds.
fn random_faults_break_neither_agreement_nor_progress<C: Core>() {
    for seed in 0..std::env::var("PAXOS_SEEDS").map_or(10, |seeds| seeds.parse().unwrap()) {
        println!("seed {seed}");
        let size = 3 + (seed % 3) as u8;
        let mut net = Network::<C>::with(size, seed, |net| net.has_links = seed % 2 == 0);
        let spare = add_learner(&mut net, u32::from(size) + 1);
        net.fault_percent = seed % 5 * 6;
        for _ in 0..300 {
            let id = net.prng.below(u64::from(spare.0)) as u8 + 1;
            match net.prng.below(30) {
                0 => net.crash(id),
                1 => net.isolate(&[id, net.proposer().unwrap_or(id)]),
                2 | 3 => net.isolate(&[]),
                4 | 5 => net.snapshot(id),
                6 => net.tell(net.proposer().unwrap_or(id), Input::Transfer { to: None }),
                7 | 8 if !net.membership().is_joint() => {
                    let batch = net.request(|next| next.learners.0 ^= 1 << id);
                    net.tell(net.proposer().unwrap_or(id), Input::Request { from: NodeId(id), batch });
                }
                9..14 => net.read(id),
                _ => [id, net.proposer().unwrap_or(id)].into_iter().for_each(|id| _ = net.propose(id)),
            }
            let pause = net.prng.below(60);
            net.run(pause);
        }
        net.fault_percent = 0;
        net.isolate(&[]);
        net.run(15_000);
        assert!(!net.membership().is_joint());
        net.write(2);
        net.converge();
    }
}

#[test]
fn competing_proposers_all_get_their_batches_chosen_in_order() {
    let mut net = Network::<Paxos>::new(5, 8);
    let mut proposed = Vec::new();
    for _ in 0..20 {
        proposed.extend((1..=5).map(|id| (NodeId(id), net.propose(id))));
        net.run(5);
    }
    net.run_until("empty queues", |net| {
        net.nodes.values().all(|node| node.core.proposers().next().is_none())
    });
    net.run(5000);
    for id in (1..=5).map(NodeId) {
        let mut expected = proposed.iter().filter(|(node, _)| *node == id).map(|(_, it)| *it).peekable();
        net.decided.iter().for_each(|entry| _ = expected.next_if_eq(&entry.sequence));
        assert_eq!(expected.next(), None, "node {id}");
    }
}

#[test]
fn a_slot_whose_proposer_has_failed_gets_a_no_op() {
    let mut net = Network::<Paxos>::new(3, 9);
    net.filter = Box::new(|from, _, kind| from == 1 && matches!(kind, Kind::Accept { .. }));
    net.propose(1);
    net.run(50);
    net.isolate(&[1]);
    net.write(1);
    let kinds: Vec<_> = net.decided.iter().map(|entry| (entry.kind, entry.origin.node)).collect();
    assert_eq!(kinds, [(EntryKind::Empty, NodeId(0)), (EntryKind::Batch, NodeId(2))]);
}

#[test]
fn a_stable_leader_runs_only_phase_2_and_batches_one_turn() {
    let mut net = Network::<MultiPaxos>::new(3, 10);
    let (leader, accepts) = (net.proposer().unwrap(), Rc::new(Cell::new(0)));
    let counter = accepts.clone();
    net.filter = Box::new(move |_, _, kind| {
        assert!(!matches!(kind, Kind::Prepare { .. } | Kind::PrepareFrom { .. } | Kind::Fetch { .. }));
        counter.set(counter.get() + usize::from(matches!(kind, Kind::Accept { .. })));
        false
    });
    let sequences = [(); 3].map(|()| net.propose(leader));
    net.run(1000);
    assert!(sequences.into_iter().all(|sequence| net.is_decided(sequence)));
    assert_eq!(accepts.get(), 2);
}

#[test]
fn a_new_leader_keeps_values_accepted_out_of_order_and_fills_the_gap() {
    let mut net = Network::<MultiPaxos>::new(3, 11);
    let (leader, gap) = (net.proposer().unwrap(), net.decided.len());
    net.filter = Box::new(|_, _, kind| kind.entries().iter().any(|entry| entry.sequence == 1));
    let sequences = [(); 2].map(|()| {
        let sequence = net.propose(leader);
        net.run(20);
        sequence
    });
    assert_eq!((sequences, net.decided.len()), ([1, 2], gap));
    net.isolate(&[leader]);
    net.run_until("the second batch", |net| net.is_decided(2));
    assert_eq!((net.decided[gap].kind, net.decided[gap + 1].sequence), (EntryKind::Empty, 2));
    net.isolate(&[]);
    net.converge();
}

#[test]
fn a_lost_accept_is_sent_again_by_the_same_leader() {
    let mut net = Network::<MultiPaxos>::new(3, 12);
    let leader = net.proposer().unwrap();
    let term = net.core(leader).standing().term;
    net.filter = Box::new(|_, _, kind| matches!(kind, Kind::Accept { .. }));
    let sequence = net.propose(leader);
    net.run(200);
    net.filter = Box::new(|_, _, _| false);
    net.run_until("a decision", |net| net.is_decided(sequence));
    assert_eq!(net.core(leader).standing().term, term);
}

#[test]
fn a_replica_that_was_cut_off_does_not_depose_the_leader() {
    let mut net = Network::<MultiPaxos>::new(3, 13);
    let leader = net.proposer().unwrap();
    let term = net.core(leader).standing().term;
    net.filter = Box::new(move |from, to, _| (from, to) == (leader, leader % 3 + 1));
    net.run(3000);
    assert_eq!((net.proposer(), net.core(leader).standing().term), (Some(leader), term));
}

#[test]
fn a_leader_hands_over_for_an_operator_a_full_disk_a_drain_and_a_shutdown() {
    let mut net = Network::<MultiPaxos>::new(5, 14);
    let to = net.proposer().unwrap() % 5 + 1;
    net.tell(net.proposer().unwrap(), Input::Transfer { to: Some(NodeId(to)) });
    net.run(100);
    assert_eq!(net.proposer(), Some(to));
    for reason in 0..3 {
        let leader = net.proposer().unwrap();
        let core = &mut net.nodes.get_mut(&NodeId(leader)).unwrap().core;
        match reason {
            0 => core.set_log_space(LogSpace::None),
            1 => core.set_eligible(false),
            _ => net.tell(leader, Input::Drain),
        }
        net.run_until("another leader", |net| net.proposer().is_some_and(|id| id != leader));
        net.run(2000);
        assert_eq!(net.core(leader).is_drained(), reason == 2);
        assert!(!net.core(leader).is_leader());
        net.write(1);
    }
}

#[test]
fn leadership_returns_to_the_preferred_member_unless_an_operator_chose_another() {
    let mut net =
        Network::<MultiPaxos>::with(3, 15, |net| (net.has_links, net.leader_offset) = (true, Some(1)));
    assert_eq!(net.proposer(), Some(2));
    net.isolate(&[2]);
    net.write(1);
    net.isolate(&[]);
    net.run_until("the preferred leader", |net| {
        net.proposer() == Some(2) && net.core(1).leader() == Some(NodeId(2))
    });
    net.tell(2, Input::Transfer { to: Some(NodeId(3)) });
    net.run(60_000);
    assert_eq!((net.proposer(), net.core(2).deadline()), (Some(3), None));
}
