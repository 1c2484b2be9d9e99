//! Tests attacks of clients on a PBFT group, and defines the harness `Group`, which other test files use too.
//!
//! A batch's *origin* is the client or node that submitted it, and an origin's *share* is the number of
//! batches that it may have open. A *big MAC* client tries to disrupt the group with badly authenticated
//! batches.

use quorate_consensus::pbft::{Options, Pbft, Setup};
use quorate_consensus::{
    DigestAt, DiskRead, FaultKind, Fetch, Fetched, Input, Outbox, Protocol, RefusalKind, Target,
};
use quorate_core::base::{Body, Digest, GROUP_ONE, Instant, NodeId, Origin, Slot, Stamp};
use quorate_core::crypto::{Keyring, Signature, SigningKey};
use quorate_core::wire::pbft::{Message, Note, signed_batch};
use quorate_core::wire::{self, Batch, Entry, Record};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const REPLICAS: u8 = 4;
pub(super) const CLIENT: NodeId = NodeId(64);
pub(super) const OTHER: NodeId = NodeId(65);

pub(super) fn key(node: NodeId) -> SigningKey {
    SigningKey::from_entropy([node.0; 32])
}

/// A group of real PBFT cores, whose messages arrive at once and whose writes are durable at once. Methods
/// name replicas by id, from 1. Replica 1 is the first primary.
pub(super) struct Group {
    now: Instant,
    pub(super) cores: Vec<Pbft>,
    pub(super) outs: Vec<Outbox>,
    executed: Vec<Vec<Entry>>,
    /// The number of view-change messages sent.
    changes: usize,
    /// A replica that is cut off in both directions.
    pub(super) cut: Option<NodeId>,
    /// The entries in each replica's log.
    pub(super) values: Vec<BTreeMap<Slot, Entry>>,
    /// The number of log reads by all replicas.
    pub(super) reads: usize,
    /// The accusations that any replica has made, each with the accused node.
    pub(super) faults: Vec<(NodeId, FaultKind)>,
}

impl Group {
    pub(super) fn new() -> Group {
        Group::with(&Options::default())
    }

    pub(super) fn of(replicas: u8) -> Group {
        Group::made(replicas, &Options::default())
    }

    pub(super) fn with(options: &Options) -> Group {
        Group::made(REPLICAS, options)
    }

    fn made(replicas: u8, options: &Options) -> Group {
        let members = (1..=replicas).map(NodeId);
        let core = |me: NodeId| {
            let known =
                (1..=replicas).map(NodeId).chain([CLIENT, OTHER]).map(|node| (node, key(node).public()));
            let (group, options) = (GROUP_ONE, options.clone());
            let keys = Keyring::new(key(me), known);
            let members = (1..=replicas).map(NodeId).collect();
            let (cluster, start_epoch, state) = Default::default();
            Pbft::new(
                Setup { cluster, group, me, members, start_epoch, state, boot: 1, options, keys },
                Instant::ZERO,
            )
        };
        let cores: Vec<Pbft> = members.map(core).collect();
        let outs = cores.iter().map(|_| Outbox::default()).collect();
        let (executed, values) = (vec![Vec::new(); cores.len()], vec![BTreeMap::new(); cores.len()]);
        let (now, cut, faults) = (Instant::ZERO, None, Vec::new());
        Group { now, cores, outs, executed, changes: 0, cut, values, reads: 0, faults }
    }

    /// Gives one input to a replica. Its messages are delivered at the next `run`.
    pub(super) fn tell(&mut self, replica: u8, input: Input<Message>) {
        let at = usize::from(replica) - 1;
        self.outs[at].enter(GROUP_ONE);
        self.cores[at].step(self.now, input, &mut self.outs[at]);
    }

    /// Delivers messages until none is left.
    pub(super) fn run(&mut self) {
        self.run_losing(|| false);
    }

    /// Like `run`, but drops each message for which `is_lost` returns true.
    pub(super) fn run_losing(&mut self, mut is_lost: impl FnMut() -> bool) {
        loop {
            let mut said = Vec::new();
            for at in 0..self.cores.len() {
                let (core, out) = (&mut self.cores[at], &mut self.outs[at]);
                let ticket = out.last_ticket();
                core.step(self.now, Input::Durable { ticket }, out);
                core.settle(self.now, out);
                core.check();
                self.executed[at].extend(out.commits.drain(..).map(|commit| commit.entry));
                if let Some(last) = self.executed[at].last() {
                    core.step(self.now, Input::Applied { slot: last.slot }, out);
                }
                self.faults.extend(out.faults.drain(..).map(|fault| (fault.peer, fault.kind)));
                for record in out.records.drain(..) {
                    if let Record::Pbft {
                        note: Note::PrePrepared { entry, .. } | Note::Learned { entry },
                        ..
                    } = record
                    {
                        self.values[at].insert(entry.slot, entry);
                    }
                }
                for DigestAt { slot, .. } in std::mem::take(&mut out.digests) {
                    // The digest depends only on the slot, so all replicas agree on it.
                    let digest = Digest::of(&slot.0.to_le_bytes());
                    core.step(self.now, Input::Digested { slot, digest }, out);
                }
                for DiskRead { job, fetch, .. } in std::mem::take(&mut out.ships) {
                    self.reads += 1;
                    let found = entries(&self.values[at], &fetch);
                    core.step(self.now, Input::Fetched { job, found }, out);
                }
                let from = NodeId(at as u8 + 1);
                said.extend(out.sends.drain(..).map(|send| (from, send.to, send.message)));
            }
            if said.is_empty() {
                return;
            }
            for (from, to, message) in said {
                let wire::Message::Pbft(message) = message else { panic!("cores speak PBFT only") };
                self.changes += usize::from(matches!(message, Message::ViewChange(_)));
                let is_cut = |node: NodeId| self.cut == Some(node);
                let to = (1..=self.cores.len() as u8).filter(|node| match to {
                    _ if is_cut(from) || is_cut(NodeId(*node)) => false,
                    Target::One(one) => one.0 == *node,
                    Target::Others => from.0 != *node,
                });
                for node in to.filter(|_| !is_lost()).collect::<Vec<u8>>() {
                    self.tell(node, Input::Receive { from, message: message.clone() });
                }
            }
        }
    }

    /// Lets time pass in steps that are shorter than any timeout.
    pub(super) fn wait(&mut self, time: Duration) {
        self.wait_losing(time, || false);
    }

    /// Like `wait`, with message loss.
    pub(super) fn wait_losing(&mut self, time: Duration, mut is_lost: impl FnMut() -> bool) {
        let until = self.now.after(time);
        while self.now < until {
            self.now = self.now.after(Duration::from_millis(10));
            for replica in 1..=self.cores.len() as u8 {
                if self.cores[usize::from(replica) - 1].deadline().is_some_and(|at| at <= self.now) {
                    self.tell(replica, Input::Timeout);
                }
            }
            self.run_losing(&mut is_lost);
        }
    }

    /// Returns the batches that a replica has executed, as (origin node, sequence number).
    pub(super) fn batches(&self, replica: u8) -> Vec<(NodeId, u64)> {
        let batches = self.executed[usize::from(replica) - 1].iter().filter(|e| !e.body.is_empty());
        batches.map(|entry| (entry.origin.node, entry.sequence)).collect()
    }

    /// Sends a batch to every replica.
    pub(super) fn hear_all(&mut self, batch: &Batch) {
        for replica in 1..=REPLICAS {
            self.tell(replica, Input::Request { from: batch.origin.node, batch: batch.clone() });
        }
    }
    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// Proposes a batch to the primary of the first view. Returns the reason if it is refused.
    pub(super) fn propose(&mut self, batch: Batch) -> Option<RefusalKind> {
        self.tell(1, Input::Propose { batch, clock: Stamp(1) });
        let refused = self.outs[0].refuse.pop().map(|refusal| refusal.why);
        self.run();
        refused
    }
}

/// Answers a fetch from the entries in `log`.
fn entries(log: &BTreeMap<Slot, Entry>, fetch: &Fetch) -> Fetched {
    let Fetch::Entries { from, count, bytes } = *fetch else { panic!("no state is asked for") };
    let (mut found, mut sum) = (Vec::<Entry>::new(), 0);
    for (place, (slot, entry)) in (from.0..).zip(log.range(from..)).take(count) {
        sum += entry.body.len();
        if slot.0 != place || (bytes < sum && !found.is_empty()) {
            break;
        }
        found.push(entry.clone());
    }
    if found.is_empty() { Fetched::Gone } else { Fetched::Entries(found) }
}

pub(super) fn batch(sequence: u64) -> Batch {
    batch_of(CLIENT, sequence)
}

/// Returns a signed batch of this node, with a body of eight bytes.
pub(super) fn batch_of(node: NodeId, sequence: u64) -> Batch {
    let origin = Origin { node, lane: 0, boot: 1 };
    let body = Body::new(b"commands".to_vec().into());
    let mut batch = Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() };
    batch.signature = key(node).sign(&signed_batch(GROUP_ONE, &batch));
    batch
}

/// One client submits 100 batches before another submits one, which must still be ordered early. The greedy
/// client's batches are valid and signed, so they look like any others.
#[test]
fn a_greedy_client_delays_no_other() {
    let mut group = Group::with(&Options::default());
    let (greedy, modest) = (NodeId(4), NodeId(3));
    (1..=100).for_each(|sequence| {
        group.tell(1, Input::Request { from: greedy, batch: batch_of(greedy, sequence) });
    });
    group.tell(1, Input::Request { from: modest, batch: batch_of(modest, 1) });
    group.run();
    let ordered = group.batches(2);
    let place = ordered.iter().position(|batch| *batch == (modest, 1)).expect("it was ordered");
    assert!(place <= 16 && ordered.len() == 101, "{place} of {}", ordered.len());
}

/// Batches that exceed their origin's share must be ordered as soon as there is space, without a timeout.
/// Otherwise an attacker could end every view by keeping its share at the primary full while it sends more
/// batches to the backups.
#[test]
fn a_batch_beyond_its_origins_share_is_ordered_once_there_is_space() {
    let mut group = Group::with(&Options { origin_batches_max: 1, ..Options::default() });
    let (greedy, clock) = (NodeId(4), Stamp(1));
    group.tell(1, Input::Propose { batch: batch_of(greedy, 1), clock });
    (2..=4).for_each(|sequence| {
        group.tell(2, Input::Request { from: greedy, batch: batch_of(greedy, sequence) });
    });
    group.run();
    assert_eq!(group.batches(3), [1, 2, 3, 4].map(|sequence| (greedy, sequence)));
    assert_eq!((group.cores[0].view().0, group.now), (0, Instant::ZERO), "nobody had to wait");
}

/// Longer than the timeouts of several views together.
pub(super) const LONG: Duration = Duration::from_secs(3);

#[test]
fn big_mac_client_costs_no_slot_and_no_view() {
    let mut group = Group::new();
    // Neither the primary nor a backup accepts a batch with a missing or wrong signature.
    for signature in [Signature::NONE, Signature([7; 64]), batch(2).signature] {
        let bad = Batch { signature, ..batch(1) };
        let is_unsigned = signature == Signature::NONE;
        let why = if is_unsigned { RefusalKind::Unsigned } else { RefusalKind::Void };
        assert_eq!(group.propose(bad.clone()), Some(why), "no slot is assigned to it");
        (2..=REPLICAS)
            .for_each(|backup| group.tell(backup, Input::Request { from: CLIENT, batch: bad.clone() }));
        group.run();
        assert!(
            is_unsigned || group.propose(batch(2)) == Some(RefusalKind::Overloaded),
            "the client is now refused"
        );
        group.wait(Duration::from_millis(100));
    }
    assert!(!group.faults.is_empty());
    assert!(group.faults.iter().all(|(_, kind)| *kind == FaultKind::BadSignature), "{:?}", group.faults);
    group.wait(LONG);
    assert_eq!(
        (group.changes, group.batches(2)),
        (0, vec![]),
        "no backup waits for a request that it cannot verify"
    );
    // The same client is served once it behaves. One bad batch blocks nothing, and gets no other node
    // accused.
    assert_eq!(group.propose(batch(1)), None);
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1)]));
}

/// After each forged signature the primary ignores the client for twice as long, up to 2 s. `looked_at_ms`
/// has the times at which it verified a signature, which shows as the refusal `Void`.
#[test]
fn a_forging_client_is_ignored_ever_longer_and_served_again_when_it_stops() {
    let mut group = Group::new();
    let forged = Batch { signature: Signature([7; 64]), ..batch(1) };
    let mut looked_at_ms = Vec::new();
    for ms in (0..8_000).step_by(50) {
        if group.propose(forged.clone()) == Some(RefusalKind::Void) {
            looked_at_ms.push(ms);
        }
        group.wait(Duration::from_millis(50));
    }
    assert_eq!(looked_at_ms, [0, 50, 150, 350, 750, 1_550, 3_150, 5_150, 7_150]);
    assert_eq!(group.propose(batch_of(OTHER, 1)), None, "others are served meanwhile");
    group.wait(2 * LONG);
    assert_eq!(group.propose(forged), Some(RefusalKind::Void));
    group.wait(Duration::from_millis(50));
    assert_eq!(group.propose(batch(1)), None);
}

#[test]
fn a_request_that_only_one_backup_hears_is_ordered() {
    let mut group = Group::new();
    group.tell(3, Input::Request { from: CLIENT, batch: batch(1) });
    group.run();
    (1..=REPLICAS).for_each(|replica| {
        assert_eq!(group.batches(replica), [], "the primary may have received the request too")
    });
    group.wait(Options::default().request_timeout / 2);
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1)]));
    assert_eq!(group.changes, 0);
}

#[test]
fn a_client_that_does_not_reach_the_primary_costs_a_busy_group_no_view() {
    let mut group = Group::new();
    (2..=REPLICAS).for_each(|backup| group.tell(backup, Input::Request { from: CLIENT, batch: batch(1) }));
    // Steady execution postpones status messages, and with them all work that runs on the status timer.
    for sequence in 1..=100 {
        assert_eq!(group.propose(batch_of(NodeId(1), sequence)), None);
        group.wait(Duration::from_millis(10));
    }
    assert_eq!(group.changes, 0, "the primary had not received the request");
    (1..=REPLICAS).for_each(|replica| assert!(group.batches(replica).contains(&(CLIENT, 1))));
}

#[test]
fn replayed_request_is_neither_ordered_nor_waited_for_again() {
    let mut group = Group::new();
    assert_eq!(group.propose(batch(1)), None);
    assert_eq!(group.propose(batch(2)), None);
    for replayed in [batch(1), batch(2), batch(1)] {
        assert_eq!(group.propose(replayed.clone()), Some(RefusalKind::Void));
        (2..=REPLICAS)
            .for_each(|backup| group.tell(backup, Input::Request { from: CLIENT, batch: replayed.clone() }));
        group.run();
    }
    group.wait(LONG);
    assert_eq!(group.changes, 0, "an executed request causes no view change");
    (1..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), [(CLIENT, 1), (CLIENT, 2)]));
    assert!(group.faults.is_empty(), "{:?}", group.faults);
}
