//! A minimal PBFT cluster for tests: the real protocol cores, each with a model disk and state machine, and a
//! message queue between them.
//!
//! There is no network, no running clock and no randomness. The caller decides which message is delivered
//! next, and when time passes. The cluster is cheap enough for a hundred thousand short scenarios
//! ([`super::twins`]), small enough for a model checker, and simple enough for directed tests.

use super::host::keys;
use super::machine::Machine;
use super::violation::hold;
use bytes::Bytes;
use quorate_consensus::pbft::{Options, Pbft, Replay, Setup, StartEpoch};
use quorate_consensus::{Fault, Fetched, Input, Outbox, Protocol, Target};
use quorate_core::base::{
    Body, Digest, GROUP_ONE, Instant, NodeId, NodeSet, Origin, Slot, SortedMap, Stamp, Ticket,
};
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::{Message, Note, Vote};
use quorate_core::wire::{Batch, Entry, Message as Any, Record};
use std::collections::VecDeque;

/// The property that correct replicas execute the same entries.
const AGREEMENT: &str = "agreement";
/// The number of snapshots that a replica keeps.
const SNAPSHOTS_MAX: usize = 2;

/// A message with its sender and receiver.
#[derive(Clone, Debug, PartialEq)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    pub message: Message,
}

/// A PBFT core with its disk, state machine and outgoing messages.
#[derive(Clone)]
pub struct SimReplica {
    pub core: Pbft,
    /// The entries that the replica has executed itself, as opposed to getting them in a snapshot.
    pub history: Vec<Entry>,
    /// The protocol violations that the replica has reported.
    pub faults: Vec<Fault>,
    /// The messages that the replica has sent, and that are not collected yet.
    pub mail: Vec<Envelope>,
    pub machine: Machine,
    setup: Setup,
    /// The outbox that the core fills.
    out: Outbox,
    /// The durable log records.
    disk: Vec<Record>,
    /// The slot, timestamp and bytes of each kept snapshot, oldest first.
    snapshots: VecDeque<(Slot, Stamp, Bytes)>,
    /// Messages that wait until their log records are durable, each with the ticket (running number) of the
    /// record that it waits for.
    awaiting_durability: Vec<(Ticket, Target, Message)>,
    /// Records that are not durable yet. They stay here only if `writes_wait` is set.
    writes: Vec<Record>,
    /// Whether writes become durable only at `finish_writes`.
    pub writes_wait: bool,
    /// While this is set, no snapshot completes.
    pub snapshots_wait: bool,
    /// The size that the replica reports for each snapshot.
    pub state_bytes: u64,
}

/// The setup of the replica `me` in a group of `nodes` replicas. `boot` is its incarnation, which rises with
/// each restart.
pub fn setup(me: NodeId, nodes: usize, boot: u64, options: &Options) -> Setup {
    let members: NodeSet = (1..=nodes as u8).map(NodeId).collect();
    let (options, keys) = (options.clone(), keys(me, nodes));
    let (cluster, start_epoch, state) = Default::default();
    Setup { cluster, group: GROUP_ONE, me, members, start_epoch, state, boot, options, keys }
}

impl SimReplica {
    /// A replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> SimReplica {
        let mut out = Outbox::default();
        out.enter(setup.group);
        SimReplica {
            core: Pbft::new(setup.clone(), now),
            history: Vec::new(),
            faults: Vec::new(),
            mail: Vec::new(),
            machine: Machine::default(),
            setup,
            out,
            disk: Vec::new(),
            snapshots: VecDeque::new(),
            awaiting_durability: Vec::new(),
            writes: Vec::new(),
            writes_wait: false,
            snapshots_wait: false,
            state_bytes: 1,
        }
    }

    pub fn id(&self) -> NodeId {
        self.setup.me
    }

    /// The slot of its newest snapshot.
    pub fn snapshot(&self) -> Slot {
        self.snapshots.back().map_or(Slot::ZERO, |(slot, ..)| *slot)
    }

    /// Bytes of the values in its log.
    pub fn log_bytes(&mut self) -> usize {
        self.compact();
        let value = |record: &Record| match record {
            Record::Pbft { note: Note::PrePrepared { entry, .. } | Note::Learned { entry }, .. } => {
                entry.body.len()
            }
            _ => 0,
        };
        self.disk.iter().map(value).sum()
    }

    /// Crashes and restarts the replica. Its unfinished writes are lost.
    pub fn restart(&mut self, now: Instant) {
        self.setup.boot += 1;
        let newest = self.snapshots.back().cloned();
        let (slot, timestamp) =
            newest.as_ref().map_or((Slot::ZERO, Stamp::ZERO), |(slot, timestamp, _)| (*slot, *timestamp));
        self.machine = newest.map_or_else(Machine::default, |(_, _, bytes)| Machine::load(&bytes));
        self.setup.state = self.machine.members.clone();
        self.compact();
        let mut replay = Replay::new(&self.setup.options);
        self.disk
            .iter()
            .cloned()
            .for_each(|record| replay.record(record).expect("a replica can replay its own log"));
        let core = Pbft::recover(self.setup.clone(), now, (slot, timestamp), replay);
        self.core = core.expect("a replica can replay its own log");
        self.out = Outbox::default();
        self.out.enter(self.setup.group);
        self.history.retain(|entry| entry.slot <= slot);
        (self.awaiting_durability, self.writes, self.mail) = Default::default();
        self.settle(now);
    }

    /// Drops the records that the newest compaction record has made obsolete.
    fn compact(&mut self) {
        let compacted = self.disk.iter().rev().find_map(|record| match record {
            Record::Compaction { slot, .. } => Some(*slot),
            _ => None,
        });
        self.disk.retain(|record| match record {
            Record::Pbft { note: Note::View { .. }, .. } => true,
            Record::Pbft { note, .. } => compacted.is_none_or(|compacted| compacted < note.place()),
            _ => true,
        });
    }

    /// Delivers a message.
    pub fn hear(&mut self, now: Instant, from: NodeId, message: Message) {
        self.step(now, Input::Receive { from, message });
    }

    /// Delivers several messages in one turn.
    pub fn hear_at_once(&mut self, now: Instant, envelopes: Vec<Envelope>) {
        for Envelope { from, message, .. } in envelopes {
            self.core.step(now, Input::Receive { from, message }, &mut self.out);
        }
        self.settle(now);
    }

    /// Lets the core send the body of its own batch to the other backups.
    pub fn share_body(&mut self, now: Instant, batch: &Batch) {
        self.core.share_body(now, batch, &mut self.out);
        self.settle(now);
    }

    /// Gives the core one input, and ends the turn.
    pub fn step(&mut self, now: Instant, input: Input<Message>) {
        self.core.step(now, input, &mut self.out);
        self.settle(now);
    }

    /// Fires the core's timeout, if it is due.
    pub fn tick(&mut self, now: Instant) {
        if self.core.deadline().is_some_and(|at| at <= now) {
            self.step(now, Input::Timeout);
        }
    }

    /// Makes all pending writes durable.
    pub fn finish_writes(&mut self, now: Instant) {
        self.finish_first_writes(now, self.writes.len());
    }
    /// Makes the oldest `count` pending writes durable.
    pub fn finish_first_writes(&mut self, now: Instant, count: usize) {
        self.disk.extend(self.writes.drain(..count));
        let ticket = self.durable();
        let free = self.awaiting_durability.partition_point(|(after, ..)| *after <= ticket);
        for (_, to, message) in self.awaiting_durability.drain(..free).collect::<Vec<_>>() {
            self.post(to, message);
        }
        self.core.step(now, Input::Durable { ticket }, &mut self.out);
        self.settle(now);
    }

    /// A batch of this node's clients, signed.
    pub fn batch(&self, sequence: u64, text: &[u8]) -> Batch {
        let origin = Origin { node: self.id(), lane: 0, boot: 1 };
        let body = Body::new(Bytes::copy_from_slice(text));
        // All earlier batches count as settled or abandoned.
        let mut batch = Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() };
        self.core.sign_batch(&mut batch);
        batch
    }

    /// Ends the core's turn, and carries out its requests, until they cause no further input.
    fn settle(&mut self, now: Instant) {
        loop {
            self.core.settle(now, &mut self.out);
            self.core.check();
            let again = self.drain(now);
            if !again {
                return;
            }
        }
    }

    /// Carries out the requests in the core's outbox. Returns whether that has given the core new input.
    fn drain(&mut self, now: Instant) -> bool {
        self.faults.append(&mut self.out.faults);
        self.out.refuse.clear();
        self.out.fault_proofs.clear();
        self.out.reads.clear();
        self.writes.append(&mut self.out.records);
        let durable = if self.writes_wait { self.durable() } else { self.out.last_ticket() };
        for send in std::mem::take(&mut self.out.sends) {
            let Any::Pbft(message) = send.message else { panic!("a core speaks its own protocol") };
            match send.after.filter(|ticket| durable < *ticket) {
                Some(ticket) => self.awaiting_durability.push((ticket, send.to, message)),
                None => self.post(send.to, message),
            }
        }
        let mut again = self.execute(now);
        again |= self.transfer(now);
        if !self.writes_wait && !self.writes.is_empty() {
            self.disk.append(&mut self.writes);
            self.core.step(now, Input::Durable { ticket: durable }, &mut self.out);
            again = true;
        }
        again
    }

    /// The ticket of the newest durable record.
    fn durable(&self) -> Ticket {
        Ticket(self.out.last_ticket().0 - self.writes.len() as u64)
    }

    /// Queues a message for each of its receivers.
    fn post(&mut self, to: Target, message: Message) {
        let me = self.id();
        match to {
            Target::One(to) => self.mail.push(Envelope { from: me, to, message }),
            Target::Others => {
                let members = self.core.member_set();
                let others = members.iter().filter(|node| *node != me);
                self.mail.extend(others.map(|to| Envelope { from: me, to, message: message.clone() }));
            }
        }
    }

    /// Applies the committed entries, and computes the digests and snapshots that the core has requested.
    /// Returns whether that has given the core new input.
    fn execute(&mut self, now: Instant) -> bool {
        let commits = std::mem::take(&mut self.out.commits);
        let mut digests = std::mem::take(&mut self.out.digests).into_iter().peekable();
        let again = digests.peek().is_some();
        // A request for the digest at a slot is answered before the next slot is executed.
        let mut states: Vec<(Slot, Digest)> = Vec::new();
        let mut answer = |replica: &mut SimReplica, upto: Slot| {
            while let Some(asked) = digests.next_if(|asked| asked.slot <= upto) {
                if asked.slot == replica.machine.applied {
                    let bytes = replica.machine.save();
                    states.push((asked.slot, Digest::of(&bytes)));
                    if asked.keep && !replica.snapshots_wait {
                        replica.keep(asked.slot, bytes);
                    }
                }
            }
        };
        let has_applied = !commits.is_empty();
        for commit in commits {
            answer(self, commit.entry.slot.prev());
            self.machine.apply(&commit.entry);
            self.history.push(commit.entry);
        }
        answer(self, Slot(u64::MAX));
        for (slot, digest) in states {
            self.core.step(now, Input::Digested { slot, digest }, &mut self.out);
            if self.snapshots.back().is_some_and(|kept| kept.0 == slot) {
                self.core.step(now, Input::Snapshotted { slot, bytes: self.state_bytes }, &mut self.out);
            }
        }
        if has_applied {
            self.core.step(now, Input::Applied { slot: self.machine.applied }, &mut self.out);
        }
        again || has_applied
    }

    /// Stores a snapshot, and drops the oldest beyond the limit.
    fn keep(&mut self, slot: Slot, bytes: Bytes) {
        self.snapshots.push_back((slot, self.machine.id(GROUP_ONE).stamp, bytes));
        if SNAPSHOTS_MAX < self.snapshots.len() {
            self.snapshots.pop_front();
        }
    }

    /// Answers every disk read with `Gone`, and ignores received snapshots. This cluster needs no state
    /// transfer, because the replicas keep all entries in memory.
    fn transfer(&mut self, now: Instant) -> bool {
        let ships = std::mem::take(&mut self.out.ships);
        let again = !ships.is_empty();
        for ship in ships {
            let gone = Input::Fetched { job: ship.job, found: Fetched::Gone };
            self.core.step(now, gone, &mut self.out);
        }
        self.out.installs.clear();
        again
    }
}

/// The most messages that one run may deliver. More indicate an endless loop.
const MESSAGES_MAX: usize = 200_000;

/// A cluster of replicas, and the messages in flight between them, in the order of sending.
#[derive(Clone)]
pub struct Table {
    /// The replicas. Several may have one id.
    pub replicas: Vec<SimReplica>,
    /// The time of all replicas.
    pub now: Instant,
    /// The messages in flight, each with the index of its sender.
    post: VecDeque<(usize, Envelope)>,
}

impl Table {
    /// Creates one replica for each of these ids, in a group of `nodes` replicas.
    pub(crate) fn new(ids: &[NodeId], nodes: usize, options: &Options) -> Table {
        let now = Instant(1_000_000);
        let replicas = ids.iter().map(|id| SimReplica::new(setup(*id, nodes, 1, options), now)).collect();
        Table { replicas, now, post: VecDeque::new() }
    }

    /// Creates a group of `nodes` replicas.
    pub fn of(nodes: usize, options: &Options) -> Table {
        Table::new(&(1..=nodes as u8).map(NodeId).collect::<Vec<_>>(), nodes, options)
    }

    /// Adds a replica that joins the group with the membership `of`, starting from the checkpoint `base`.
    pub fn join(&mut self, me: NodeId, nodes: usize, options: &Options, (base, of): (Vote, &Membership)) {
        let mut setup = setup(me, nodes, 1, options);
        setup.start_epoch = StartEpoch { epoch: of.epoch, base };
        setup.keys = setup.keys.renewed(me, of.signing_keys());
        setup.options.faulty_max = Some(of.faulty.into());
        setup.members = of.nodes();
        self.replicas.push(SimReplica::new(setup, self.now));
    }

    /// Submits a batch to the replicas with these indexes.
    pub fn ask(&mut self, batch: &Batch, replicas: impl IntoIterator<Item = usize>) {
        let now = self.now;
        for at in replicas {
            let from = batch.origin.node;
            self.replicas[at].step(now, Input::Request { from, batch: batch.clone() });
        }
    }

    /// Delivers messages until none is left. `may` says whether the replica at one index reaches the replica
    /// at another. `read` sees each message first, and returns the message to deliver instead, if any.
    pub fn run_with(
        &mut self,
        may: impl Fn(usize, usize) -> bool,
        mut read: impl FnMut(usize, Envelope) -> Option<Envelope>,
    ) {
        self.collect();
        for _ in 0..MESSAGES_MAX {
            let Some((from, envelope)) = self.post.pop_front() else { return };
            let Some(envelope) = read(from, envelope) else { continue };
            for at in 0..self.replicas.len() {
                if self.replicas[at].id() == envelope.to && at != from && may(from, at) {
                    self.replicas[at].hear(self.now, envelope.from, envelope.message.clone());
                }
            }
            self.collect();
        }
        panic!("the replicas never stop sending messages");
    }

    /// Like `run_with`, without intercepting messages.
    pub fn run(&mut self, may: impl Fn(usize, usize) -> bool) {
        self.run_with(may, |_, envelope| Some(envelope));
    }

    /// Advances the time to the next deadline of any replica, by at least 1 µs, and fires the due timeouts.
    pub fn pass(&mut self) {
        let next = self.replicas.iter().filter_map(|replica| replica.core.deadline()).min();
        self.now = next.unwrap_or(self.now).max(Instant(self.now.0 + 1_000));
        let now = self.now;
        self.replicas.iter_mut().for_each(|replica| replica.tick(now));
    }

    /// Advances the time by at least `time`, and delivers messages as soon as they are sent.
    pub fn pass_for(&mut self, time: std::time::Duration, may: impl Fn(usize, usize) -> bool) {
        let end = self.now.after(time);
        while self.now < end {
            self.pass();
            self.run(&may);
        }
    }

    /// Drops all messages in flight.
    pub fn burn(&mut self) {
        self.collect();
        self.post.clear();
    }

    /// Moves the messages that the replicas have sent into the queue.
    fn collect(&mut self) {
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            self.post.extend(replica.mail.drain(..).map(|envelope| (at, envelope)));
        }
    }

    /// Panics unless these replicas agree on every slot that they have executed.
    pub fn agree(&self, replicas: impl IntoIterator<Item = usize>) {
        let mut known: SortedMap<Slot, &Entry> = SortedMap::new();
        let mut states: SortedMap<Slot, u64> = SortedMap::new();
        for at in replicas {
            let replica = &self.replicas[at];
            for entry in &replica.history {
                let first = known.entry(entry.slot).or_insert(entry);
                hold!(AGREEMENT, *first == entry, "two values at slot {}", entry.slot);
            }
            let state = *states.entry(replica.machine.applied).or_insert(replica.machine.chain);
            let (slot, is_same) = (replica.machine.applied, state == replica.machine.chain);
            hold!(AGREEMENT, is_same, "two states at slot {slot}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use std::time::Duration;

    #[test]
    fn a_request_is_executed_everywhere_and_again_after_every_restart() {
        let options = Options { window: 8, checkpoint_every: 2, snapshot_every: 16, ..Options::default() };
        let mut table = Table::of(4, &options);
        for round in 1..=12 {
            let batch = table.replicas[1].batch(round, &[round as u8]);
            table.ask(&batch, 0..4);
            table.run(|_, _| true);
            table.pass_for(Duration::from_millis(300), |_, _| true);
            assert!(
                table.replicas.iter().all(|replica| replica.machine.applied == Slot(round)),
                "round {round}"
            );
            table.agree(0..4);
            let now = table.now;
            table.replicas[round as usize % 4].restart(now);
        }
    }

    #[test]
    fn two_values_or_two_states_at_a_slot_are_violations() {
        let value = |text: &'static [u8]| Entry {
            slot: Slot(1),
            body: Body::new(Bytes::from_static(text)),
            ..Entry::default()
        };
        let mut table = Table::of(4, &Options::default());
        table.replicas[..2].iter_mut().for_each(|replica| replica.history.push(value(b"x")));
        table.agree(0..4);
        table.replicas[2].history.push(value(b"y"));
        table.agree([0, 1, 3]);
        violates("agreement", || table.agree(0..4));
        table.replicas[3].machine.chain = 1;
        violates("agreement", || table.agree([0, 1, 3]));
    }
}
