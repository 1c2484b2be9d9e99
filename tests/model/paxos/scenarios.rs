//! Scripted paths through the Paxos model, for bugs that are too deep for the default bounds and too rare for
//! random seeds. Each scenario must keep the model's safety properties. `assert_reached` checks that it
//! produced the intended situation.

use super::super::explore::Model;
use super::cluster::{Bounds, Budget, Cluster, Event, State};
use super::duel;
use super::node::Core;
use quorate_consensus::paxos::{MultiPaxos, Paxos};
use quorate_core::base::Slot;
use quorate_core::wire::paxos::Kind;
use std::marker::PhantomData;

/// One path through the model. Its methods take node ids, counted from 1. Every property is checked after
/// each step.
struct Run<C> {
    model: Cluster<C>,
    state: State<C>,
}

impl<C: Core> Run<C> {
    /// Starts a path with `alpha` slots, all of which may be open at once.
    fn new(alpha: u64) -> Run<C> {
        let bounds = Bounds { alpha, slots: alpha, ..duel(Budget { commands: 2, ..Budget::default() }) };
        let model = Cluster(bounds, PhantomData);
        Run { state: model.first(), model }
    }
    fn step(&mut self, event: Event, is_slow: bool) {
        self.state = self.model.after(&self.state, (event, is_slow)).expect("a slow step writes");
        for (property, holds) in Cluster::<C>::PROPERTIES {
            assert!(holds(&self.model, &self.state), "{property} does not hold after {event:?}");
        }
    }
    fn time_out(&mut self, node: usize) {
        self.step(Event::Timeout(node - 1), false);
    }
    fn propose(&mut self, node: usize) {
        self.step(Event::Propose(node - 1), false);
    }
    fn deliver(&mut self, from: u8, to: u8, test: impl Fn(&Kind) -> bool) {
        self.step(self.state.arrival(from, to, test), false);
    }
    /// Delivers the proposer's Prepare to the acceptor.
    fn prepare(&mut self, proposer: u8, acceptor: u8) {
        self.deliver(proposer, acceptor, |kind| {
            matches!(kind, Kind::Prepare { .. } | Kind::PrepareFrom { .. })
        });
    }
    /// The proposer completes phase 1 with one other acceptor. With `is_slow`, its own acceptance does not become durable.
    fn phase_1(&mut self, proposer: u8, acceptor: u8, is_slow: bool) {
        self.prepare(proposer, acceptor);
        self.step(
            self.state.arrival(acceptor, proposer, |kind| matches!(kind, Kind::Promise { .. })),
            is_slow,
        );
    }
    /// Delivers the proposer's Accept for `slot` to the acceptor.
    fn accept(&mut self, proposer: u8, acceptor: u8, slot: u64) {
        let is_meant =
            |kind: &Kind| matches!(kind, Kind::Accept { entries } if entries[0].slot == Slot(slot));
        self.deliver(proposer, acceptor, is_meant);
    }
    fn assert_reached(&self, what: &str) {
        let (_, is_so) =
            Cluster::<C>::SOMETIMES.iter().find(|(name, _)| *name == what).expect("it is listed");
        assert!(is_so(&self.model, &self.state), "it does not happen that {what}");
    }
}

/// Node 1 has accepted a value in the first ballot, and the second ballot chooses another. When node 1 leads
/// again, it must adopt the value of the higher ballot.
pub fn the_highest_reported_ballot_wins() {
    let mut run = Run::<MultiPaxos>::new(1);
    run.time_out(1);
    run.phase_1(1, 3, false);
    run.time_out(2);
    run.phase_1(2, 3, false);
    run.accept(2, 3, 1);
    run.prepare(2, 1);
    run.time_out(1);
    run.phase_1(1, 3, false);
    run.assert_reached(super::CONFLICT);
}

/// Two proposers begin the same round, and one acceptor promises to both. They propose different values, so
/// their ballots must differ.
pub fn two_proposers_have_different_ballots() {
    let mut run = Run::<Paxos>::new(1);
    for proposer in [1, 2] {
        run.propose(proposer.into());
        run.phase_1(proposer, 3, false);
    }
    run.assert_reached(super::CONFLICT);
}

/// Nodes 1 and 3 choose a value. Node 3 then loses its disk, and reports no value to node 2. Node 2 must not
/// count that promise and propose another value.
pub fn an_acceptor_without_its_disk_does_not_count() {
    let mut run = Run::<Paxos>::new(1);
    run.propose(1);
    run.phase_1(1, 3, false);
    run.accept(1, 3, 1);
    run.step(Event::Wipe, false);
    run.propose(2);
    run.phase_1(2, 3, false);
}

/// A proposer sends a value, loses its own copy in a crash, and then has another value for the slot. It must
/// not reuse the ballot.
pub fn a_restarted_proposer_takes_a_new_ballot() {
    let mut run = Run::<Paxos>::new(1);
    run.propose(1);
    run.phase_1(1, 3, true);
    run.step(Event::Crash(0, 0), false);
    run.propose(1);
    run.time_out(1);
    run.phase_1(1, 2, false);
    run.assert_reached(super::CONFLICT);
}

/// An acceptance of a leader's earlier ballot arrives after it has proposed another value in a new ballot. It
/// must not count for that value.
pub fn a_late_acceptance_counts_for_no_later_ballot() {
    let mut run = Run::<MultiPaxos>::new(1);
    run.time_out(1);
    run.phase_1(1, 3, true);
    run.accept(1, 3, 1);
    run.step(Event::Crash(0, 0), false);
    run.time_out(1);
    run.phase_1(1, 2, false);
    run.deliver(3, 1, |kind| matches!(kind, Kind::Accepted { .. }));
    run.assert_reached(super::CONFLICT);
}

/// Only the second of a leader's two proposals reaches its successor, which must fill the first slot with a
/// no-op.
pub fn a_new_leader_fills_a_gap() {
    let mut run = Run::<MultiPaxos>::new(2);
    run.time_out(1);
    run.phase_1(1, 3, false);
    run.propose(1);
    run.accept(1, 2, 2);
    run.time_out(2);
    run.phase_1(2, 3, false);
    run.assert_reached("a no-op fills a gap");
}
