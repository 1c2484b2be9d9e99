//! Tests groups of HoneyBadgerBFT replicas on an in-memory network that reorders and loses messages, with
//! logs that lose what is not synced.
//!
//! An *epoch* is one run of the protocol, a *step* is one message within it, and a replica keeps at most
//! `WINDOW` epochs open. A batch's *origin* is its submitter. Nodes have ids from 1, and `at` is a node's
//! index, from 0.

use super::{HoneyBadger, WINDOW};
use crate::bft::signed_batch;
use crate::registered::Registered;
use crate::registry::{Settings, logged_entry, tests::settings};
use crate::{
    Fault, Fetch, Fetched, Input, Outbox, Protocol, ProtocolExt, RefusalKind, Send, Startup, Target,
};
use quorate_core::base::{
    Body, GROUP_ONE, Instant, NodeId, NodeSet, Origin, Prng, Slot, Stamp, Term, Ticket,
};
use quorate_core::crypto::threshold::{Dealing, with_stand_in};
use quorate_core::crypto::{Keyring, Signature};
use quorate_core::wire::honeybadger::Message;
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::{Batch, Entry, EntryKind, Record, sequence};
use std::collections::BTreeMap;
use std::time::Duration;

struct Node {
    core: HoneyBadger,
    out: Outbox,
    /// The records that survive a crash, and those that wait for a sync.
    log: Vec<Record>,
    unsynced: Vec<Record>,
    durable: Ticket,
    /// The messages that wait for a record to become durable.
    held: Vec<Send>,
    committed: Vec<Entry>,
    clock: Stamp,
    is_cut_off: bool,
}

struct Group {
    nodes: Vec<Node>,
    network: Vec<(NodeId, NodeId, Message)>,
    /// The steps that each node has sent, to detect equivocation across restarts.
    steps: BTreeMap<(NodeId, NodeId, u64, [u8; 4]), Body>,
    faults: Vec<Fault>,
    now: Instant,
    random: Prng,
    loss_percent: u64,
    /// A node whose steps never arrive, so that none of its proposals is included.
    excluded: Option<NodeId>,
}

/// The keyring of the node `id` in a group of `n`.
fn ring(id: NodeId, n: usize) -> Keyring {
    Keyring::modelled(id, (1..=n as u8).map(NodeId).collect())
}

fn start(me: NodeId, n: usize, log: &[Record], now: Instant) -> HoneyBadger {
    let member = |id| Member::modelled(NodeId(id), ring(me, n).listed(NodeId(id)).unwrap());
    let (faulty, members) = ((n as u8 - 1) / 3, (1..=n as u8).map(member).collect());
    let mut membership = Membership { faulty, members, ..Membership::default() };
    membership.dealing = Some(Dealing::modelled(&membership, &[1; 32]));
    let settings = Settings { quorum: super::Quorum::most(n), ..settings() };
    let mut replay = HoneyBadger::begin_replay(&settings);
    for record in log {
        let stored = record.clone().store(Ticket(1));
        <HoneyBadger as Registered>::replay(&mut replay, Record::load(&stored).unwrap()).unwrap();
    }
    let seed = &mut || now.0 + u64::from(me.0);
    let startup = Startup { boot: now.0, now, ..Startup::first(me, membership, ring(me, n), seed) };
    HoneyBadger::restore(replay, &settings, startup).unwrap()
}

fn batch(node: u8, sequence: u64) -> Batch {
    let origin = Origin { node: NodeId(node), lane: 0, boot: 1 };
    Batch { origin, sequence, min_pending: 1, body: Body::new(vec![node; 300].into()), ..Batch::default() }
}

impl Node {
    fn new(me: NodeId, n: usize, log: Vec<Record>, now: Instant) -> Node {
        let (mut out, core) = (Outbox::default(), start(me, n, &log, now));
        out.enter(GROUP_ONE);
        let (unsynced, durable, held, committed, is_cut_off) = Default::default();
        Node { core, out, log, unsynced, durable, held, committed, clock: Stamp(1000), is_cut_off }
    }

    fn fetch(&self, fetch: &Fetch) -> Fetched {
        let Fetch::Entries { from, count, .. } = *fetch else { return Fetched::Gone };
        let entries = self.log.iter().filter_map(logged_entry).filter(|entry| from <= entry.slot);
        Fetched::Entries(entries.take(count.min(5)).cloned().collect())
    }
}

impl Group {
    /// Runs `test` on a new group of `n` nodes, with the simulator's cheap threshold cryptography.
    fn run(n: usize, seed: u64, test: impl FnOnce(&mut Group)) {
        with_stand_in(|| {
            let now = Instant(1);
            let nodes = (1..=n as u8).map(|id| Node::new(NodeId(id), n, Vec::new(), now)).collect();
            let (network, steps, faults, loss_percent, excluded) = Default::default();
            let random = Prng::from_seed(seed);
            test(&mut Group { nodes, network, steps, faults, now, random, loss_percent, excluded });
        });
    }

    /// Gives one node an input, and puts the messages that it may send on the network. Checks that it never
    /// sends two different steps for one purpose.
    fn step(&mut self, at: usize, input: Input<Message>) {
        let (now, n, node) = (self.now, self.nodes.len() as u8, &mut self.nodes[at]);
        node.core.step(now, Input::Clock { clock: node.clock }, &mut node.out);
        node.core.step(now, input, &mut node.out);
        node.core.settle(now, &mut node.out);
        node.core.check();
        node.unsynced.append(&mut node.out.records);
        node.held.append(&mut node.out.sends);
        node.committed.extend(node.out.commits.drain(..).map(|commit| commit.entry));
        self.faults.append(&mut node.out.faults);
        let (from, durable) = (NodeId(at as u8 + 1), node.durable);
        for send in node.held.extract_if(.., |send| send.after.is_none_or(|ticket| ticket <= durable)) {
            let message = HoneyBadger::own_message(send.message).unwrap();
            for to in (1..=n).map(NodeId).filter(|to| *to != from) {
                if send.to != Target::Others && send.to != Target::One(to) {
                    continue;
                }
                if let Message::Step { epoch, payload } = &message {
                    let key = (from, to, *epoch, super::Message::decode(payload).unwrap().key());
                    assert_eq!(self.steps.entry(key).or_insert(payload.clone()), payload, "{key:?}");
                }
                self.network.push((from, to, message.clone()));
            }
        }
    }

    fn propose(&mut self, batch: Batch) {
        let at = usize::from(batch.origin.node.0) - 1;
        self.step(at, Input::Propose { batch, clock: self.nodes[at].clock });
    }

    fn restart(&mut self, at: usize) {
        self.now = self.now.after(Duration::from_millis(1));
        let log = std::mem::take(&mut self.nodes[at].log);
        self.nodes[at] = Node::new(NodeId(at as u8 + 1), self.nodes.len(), log, self.now);
        self.step(at, Input::Wake);
    }

    /// Syncs one log, answers one read or delivers one message. Returns whether there was any to do.
    fn advance(&mut self) -> bool {
        let is_busy = |node: &Node| !node.unsynced.is_empty() || !node.out.ships.is_empty();
        let busy: Vec<usize> = (0..self.nodes.len()).filter(|at| is_busy(&self.nodes[*at])).collect();
        if busy.is_empty() && self.network.is_empty() {
            return false;
        }
        let choice = self.random.below((busy.len() + self.network.len()) as u64) as usize;
        if let Some(&at) = busy.get(choice) {
            let node = &mut self.nodes[at];
            node.log.append(&mut node.unsynced);
            node.durable = node.out.last_ticket();
            let input = match node.out.ships.pop() {
                Some(ship) => Input::Fetched { job: ship.job, found: node.fetch(&ship.fetch) },
                None => Input::Wake,
            };
            let ticket = node.durable;
            self.step(at, Input::Durable { ticket });
            self.step(at, input);
            self.step(at, Input::Applied { slot: self.nodes[at].core.commit() });
            return true;
        }
        let (from, to, message) = self.network.swap_remove(choice - busy.len());
        let is_cut = [from, to].iter().any(|id| self.nodes[usize::from(id.0) - 1].is_cut_off);
        let is_excluded = self.excluded == Some(from) && matches!(message, Message::Step { .. });
        if !is_cut && !is_excluded && !self.random.chance(self.loss_percent, 100) {
            self.step(usize::from(to.0) - 1, Input::Receive { from, message });
        }
        true
    }

    /// Syncs logs and delivers messages until none is left. No timer fires.
    fn drain(&mut self) {
        assert!((0..1_000_000).any(|_| !self.advance()), "the group never becomes idle");
    }

    /// Runs until no replica has a timer, and checks that all have committed the same.
    fn finish(&mut self) {
        for _ in 0..1000 {
            self.drain();
            let deadlines =
                self.nodes.iter().enumerate().filter_map(|(at, node)| Some((node.core.deadline()?, at)));
            let Some((deadline, at)) = deadlines.min() else {
                return assert!(self.nodes.iter().all(|node| node.committed == self.nodes[0].committed));
            };
            self.now = self.now.max(deadline);
            self.step(at, Input::Timeout);
        }
        panic!("the timers never stop");
    }

    /// The last sequence number of `origin` that has taken effect on the node at `at`.
    fn applied(&self, at: usize, origin: u8) -> u64 {
        let own = self.nodes[at].committed.iter().filter(|entry| entry.origin.node == NodeId(origin));
        own.fold(0, |last, entry| match sequence::classify(last, entry.sequence, entry.min_pending) {
            sequence::Verdict::Applied => entry.sequence,
            _ => last,
        })
    }
}

#[test]
fn every_batch_takes_effect_without_a_timer_and_the_group_falls_silent() {
    for (n, seed) in [(1, 0), (2, 0), (4, 1), (4, 2), (5, 3), (7, 4)] {
        Group::run(n, seed, |group| {
            for sequence in 1..=6 {
                (1..=n as u8).for_each(|node| group.propose(batch(node, sequence)));
                (0..20 * n).for_each(|_| _ = group.advance());
            }
            group.drain();
            assert!((1..=n as u8).all(|origin| (0..n).all(|at| group.applied(at, origin) == 6)));
            group.finish();
            assert!(group.nodes.iter().all(|node| node.core.open_epochs() == 0));
            assert_eq!(group.faults, []);
        });
    }
}

#[test]
fn restarts_of_all_replicas_and_losses_neither_split_nor_stop_the_group() {
    for seed in 0..40 {
        Group::run(4, seed, |group| {
            group.loss_percent = seed % 4 * 5;
            let mut acknowledged = Vec::new();
            for sequence in 1..=5 {
                (1..=4)
                    .for_each(|node| group.propose(Batch { min_pending: sequence, ..batch(node, sequence) }));
                (0..group.random.below(700)).for_each(|_| _ = group.advance());
                acknowledged.extend(group.nodes.iter().flat_map(|node| node.committed.clone()));
                (0..4)
                    .filter(|at| sequence % 2 == 1 || *at == seed % 4)
                    .for_each(|at| group.restart(at as usize));
            }
            group.propose(Batch { min_pending: 6, ..batch(1, 6) });
            group.finish();
            assert_eq!(group.applied(3, 1), 6, "seed {seed}");
            assert!(acknowledged.iter().all(|entry| group.nodes[0].committed.contains(entry)));
            assert_eq!(group.faults, []);
        });
    }
}

#[test]
fn a_replica_whose_proposals_are_never_included_is_not_starved() {
    Group::run(4, 7, |group| {
        group.excluded = Some(NodeId(4));
        (1..=3).for_each(|sequence| group.propose(batch(4, sequence)));
        group.propose(batch(1, 1));
        group.drain();
        assert_eq!(group.applied(0, 4), 3);
        let batches = group.nodes[0].committed.iter().filter(|entry| entry.kind == EntryKind::Batch);
        let keys: Vec<_> = batches.map(|entry| (entry.term, entry.origin, entry.sequence)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "an epoch holds a batch once");
    });
}

#[test]
fn a_shared_batch_that_was_lost_is_shared_again() {
    Group::run(4, 13, |group| {
        group.excluded = Some(NodeId(4));
        group.propose(batch(4, 1));
        group.propose(batch(1, 1));
        let is_request =
            |(.., message): &(NodeId, NodeId, Message)| matches!(message, Message::Request { .. });
        while !group.network.iter().any(is_request) {
            assert!(group.advance());
        }
        group.network.retain(|packet| !is_request(packet));
        for sequence in 2..=2 * WINDOW {
            group.propose(batch(1, sequence));
            group.drain();
        }
        assert_eq!(group.applied(0, 4), 1);
    });
}

#[test]
fn a_replica_that_missed_many_epochs_catches_up_before_it_reads() {
    Group::run(4, 8, |group| {
        group.nodes[3].is_cut_off = true;
        for sequence in 1..=3 * WINDOW {
            group.propose(batch(1, sequence));
            group.drain();
        }
        let written = group.nodes[0].core.commit();
        group.nodes[3].is_cut_off = false;
        group.step(3, Input::Read { id: 1 });
        group.finish();
        assert_eq!(Vec::from_iter(group.nodes[3].out.reads.iter().map(|r| (r.id, r.slot))), [(1, written)]);
    });
}

#[test]
fn a_catch_up_leaves_a_slow_source_and_still_uses_its_late_answer() {
    Group::run(4, 13, |group| {
        for from in [2, 3, 4].map(NodeId) {
            let message = Message::Status { next: 100, begun: 99, wants_reply: false };
            group.step(0, Input::Receive { from, message });
        }
        group.now = group.now.after(Duration::from_secs(3));
        group.step(0, Input::Wake);
        let fetch = Message::Fetch { from: Slot(1), wants_bodies: true };
        let sources = group.network.iter().filter(|(_, _, message)| *message == fetch);
        assert_eq!(Vec::from_iter(sources.map(|(_, to, _)| to.0)), [2, 3]);
        for (from, last) in [(2, 0), (4, 1)] {
            let entries = vec![Entry { term: Term(1), slot: Slot(1), ..Entry::default() }];
            let message = Message::Entries { entries, is_last: true };
            group.step(0, Input::Receive { from: NodeId(from), message });
            assert_eq!(group.nodes[0].core.last(), Slot(last));
        }
    });
}

#[test]
fn a_read_needs_no_epoch_and_outlasts_one_false_reply() {
    Group::run(4, 9, |group| {
        group.step(0, Input::Read { id: 1 });
        let reply = |voted| Message::ReadReply { boot: 1, id: 1, voted };
        group.step(0, Input::Receive { from: NodeId(4), message: reply(u64::MAX) });
        group.step(0, Input::Receive { from: NodeId(3), message: reply(0) });
        assert_eq!(group.nodes[0].out.reads, []);
        group.nodes[3].is_cut_off = true;
        group.drain();
        assert_eq!((group.nodes[0].out.reads.len(), group.nodes[0].core.last()), (1, Slot::ZERO));
    });
}

#[test]
fn one_wrong_clock_does_not_move_the_timestamp() {
    for wrong in [Stamp::ZERO, Stamp(u64::MAX)] {
        Group::run(4, 10, |group| {
            (group.nodes[0].clock, group.nodes[3].is_cut_off) = (wrong, true);
            group.propose(batch(1, 1));
            group.drain();
            assert_eq!(Vec::from_iter(group.nodes[1].committed.iter().map(|entry| entry.stamp.0)), [1000; 2]);
        });
    }
}

#[test]
fn a_batch_needs_the_signature_of_its_origin() {
    Group::run(4, 11, |group| {
        let signed_by = |signer| {
            let signature = ring(NodeId(signer), 4).sign(&signed_batch(GROUP_ONE, &batch(2, 1)));
            Batch { signature, ..batch(2, 1) }
        };
        for (batch, why) in [(batch(2, 1), RefusalKind::Unsigned), (signed_by(3), RefusalKind::Void)] {
            group.step(0, Input::Propose { batch, clock: Stamp(1) });
            assert_eq!(group.nodes[0].out.refuse.pop().map(|refusal| refusal.why), Some(why));
        }
        // A faulty proposer skips that check.
        group.nodes[3].is_cut_off = true;
        group.nodes[0].core.queue.add(Batch { signature: Signature([7; 64]), ..batch(3, 1) }, true);
        group.step(1, Input::Propose { batch: batch(2, 1), clock: Stamp(1) });
        (0..2000).for_each(|_| _ = group.advance());
        assert_eq!((group.applied(1, 2), group.applied(1, 3)), (1, 0));
        assert!(group.faults.iter().any(|fault| fault.peer == NodeId(1)));
    });
}

#[test]
fn steps_of_distant_epochs_take_no_memory() {
    Group::run(4, 12, |group| {
        let payload = super::Message { proposer: NodeId(4), content: super::Content::Decided(true) }.encode();
        for epoch in (0..100).chain([u64::MAX]) {
            let message = Message::Step { epoch, payload: payload.clone() };
            group.step(0, Input::Receive { from: NodeId(4), message });
        }
        assert_eq!(group.nodes[0].core.open_epochs() as u64, WINDOW);
        let message = Message::Status { next: u64::MAX, begun: u64::MAX, wants_reply: true };
        group.step(0, Input::Receive { from: NodeId(4), message });
        group.step(0, Input::Links { linked: NodeSet(0b1110) });
        group.finish();
    });
}
