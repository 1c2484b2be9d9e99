//! [`Network`]: the test harness for the Paxos cores, a group with its logs, stores and links in memory. As it runs, it checks that replicas agree on each slot and that no read misses an earlier write.

use super::super::{MultiPaxos, Paxos, Replay, Replica, Setup};
use crate::raft::{Base, Mark, Options};
use crate::{Fetch, Fetched, Input, Outbox, ProtocolExt, Send, Target};
use quorate_core::base::{Body, Instant, NodeId, NodeSet, Origin, Prng, Slot, Stamp, Ticket};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::members::{Member, Members, Membership, ReconfigRequest};
use quorate_core::wire::paxos::{Kind, Message, Note};
use quorate_core::wire::{self, Batch, Entry, Record};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

type Filter = Box<dyn FnMut(u8, u8, &Kind) -> bool>;

/// How many slots above its commit index a proposer may use.
pub const ALPHA: u64 = 4;
const TICK: Duration = Duration::from_millis(5);
const SNAPSHOT_BYTES: u64 = 50;

pub trait Core: ProtocolExt<Message> + Sized {
    fn start(setup: Setup, now: Instant, snapshot: Mark, replay: Replay) -> Self;
    fn parts(&self) -> &Replica;
}
impl Core for Paxos {
    fn start(setup: Setup, now: Instant, snapshot: Mark, replay: Replay) -> Self {
        Paxos::recover(setup, now, snapshot, replay).unwrap()
    }
    fn parts(&self) -> &Replica {
        self.replica()
    }
}
impl Core for MultiPaxos {
    fn start(setup: Setup, now: Instant, snapshot: Mark, replay: Replay) -> Self {
        MultiPaxos::recover(setup, now, snapshot, replay).unwrap()
    }
    fn parts(&self) -> &Replica {
        self.replica()
    }
}

pub struct Node<C> {
    pub core: C,
    pub base: Base,
    out: Outbox,
    log: Vec<Record>,
    /// The messages that wait for a record to become durable.
    gate: Vec<Send>,
    inputs: VecDeque<Input<Message>>,
    pub applied: Slot,
    snapshot: Slot,
    /// How many snapshots the node has received from peers.
    pub installs: usize,
}

pub struct Network<C> {
    pub now: Instant,
    pub prng: Prng,
    pub nodes: BTreeMap<NodeId, Node<C>>,
    initial: NodeSet,
    /// Selects the preferred leader, as an index into the members.
    pub leader_offset: Option<usize>,
    /// Whether the cores are told which peers are connected (`Input::Links`).
    pub has_links: bool,
    /// These nodes neither send nor receive.
    pub isolated: NodeSet,
    /// Drops the messages for which it returns true, given their sender and receiver.
    pub filter: Filter,
    /// The percentage of messages that are lost, repeated or delayed, and of syncs that are delayed.
    pub fault_percent: u64,
    in_flight: Vec<(NodeId, NodeId, Message)>,
    pub sent: usize,
    /// The log as the first replica to commit each slot saw it.
    pub decided: Vec<Entry>,
    /// For each open read, the length of `decided` when it began.
    reads: BTreeMap<u64, usize>,
    /// How many reads have been answered.
    pub answered: usize,
    sequence: u64,
}

fn options() -> Options {
    Options {
        max_log_entries_per_append: 3,
        window_appends_max: 3,
        cache_entries_max: 2,
        unapplied_entries_max: 6,
        catch_up_entries_max: 4,
        trailing_entries: 2,
        chunk_bytes_max: 10,
        chunk_window_bytes_max: 20,
        ..Options::default()
    }
}

impl<C: Core> Network<C> {
    pub fn new(size: u8, seed: u64) -> Self {
        Self::with(size, seed, |_| ())
    }
    pub fn with(size: u8, seed: u64, configure: impl FnOnce(&mut Self)) -> Self {
        let mut net = Network {
            now: Instant::ZERO,
            prng: Prng::from_seed(seed),
            nodes: BTreeMap::new(),
            initial: (1..=size).map(NodeId).collect(),
            leader_offset: None,
            has_links: false,
            isolated: NodeSet::default(),
            filter: Box::new(|_, _, _| false),
            fault_percent: 0,
            in_flight: Vec::new(),
            sent: 0,
            decided: Vec::new(),
            reads: BTreeMap::new(),
            answered: 0,
            sequence: 0,
        };
        configure(&mut net);
        net.initial.iter().for_each(|id| net.boot(id, Base::default(), Vec::new(), Slot::ZERO));
        net.run(2000);
        net
    }

    /// The slot, term and timestamp of the chosen entry at `slot`.
    fn mark(&self, slot: Slot) -> Mark {
        let last = self.decided[..slot.0 as usize].last();
        last.map_or(Mark::ZERO, |entry| Mark { slot, term: entry.term, stamp: entry.stamp })
    }
    fn members_at(&self, slot: Slot) -> Members {
        let mut members = Members::default();
        for entry in self.decided[..slot.0 as usize].iter().filter(|entry| entry.origin.node == OPERATOR) {
            members.reconfigure(entry.slot, entry.body.bytes());
            members.reach(entry.slot);
        }
        members
    }
    pub fn membership(&self) -> Membership {
        let initial =
            Membership { members: self.initial.iter().map(Member::bare).collect(), ..Membership::default() };
        self.members_at(Slot(self.decided.len() as u64)).now().map_or(initial, |(_, now)| now.clone())
    }

    /// Starts the node `me` from its log records and its snapshot at the slot `snapshot`.
    pub fn boot(&mut self, me: NodeId, base: Base, log: Vec<Record>, snapshot: Slot) {
        let mut replay = Replay::new(&options());
        log.iter().for_each(|record| replay.record(record.clone()).unwrap());
        let setup = Setup {
            me,
            members: self.initial,
            options: options(),
            seed: self.prng.next_u64(),
            alpha: ALPHA,
            memory_mib_max: 0,
            leader_offset: self.leader_offset,
            base: Base { snapshot: self.members_at(snapshot), ..base.clone() },
        };
        let core = C::start(setup, self.now, self.mark(snapshot), replay);
        let (out, gate, inputs) = Default::default();
        self.nodes.insert(
            me,
            Node { core, base, out, log, gate, inputs, applied: snapshot, snapshot, installs: 0 },
        );
        self.tell_links();
        self.nodes.values_mut().for_each(|node| node.inputs.push_back(Input::Lost { peer: me }));
    }
    /// Restarts a node, which loses a random part of its unsynced records and some that the log may drop.
    pub fn crash(&mut self, id: u8) {
        let Node { base, mut log, mut out, snapshot, .. } = self.nodes.remove(&NodeId(id)).unwrap();
        out.records.truncate(self.prng.below(out.records.len() as u64 + 1) as usize);
        log.append(&mut out.records);
        let compacted_slots = log
            .iter()
            .filter_map(|it| if let Record::Compaction { slot, .. } = it { Some(*slot) } else { None });
        let compacted = compacted_slots.max().filter(|_| self.prng.chance(1, 2)).unwrap_or_default();
        log.retain(
            |it| !matches!(it, Record::Paxos { note, .. } if (Slot(1)..=compacted).contains(&note.place())),
        );
        self.boot(NodeId(id), base, log, snapshot);
    }
    /// Cuts off exactly these nodes, and reconnects all others.
    pub fn isolate(&mut self, ids: &[u8]) {
        self.isolated = ids.iter().copied().map(NodeId).collect();
        self.tell_links();
    }
    fn tell_links(&mut self) {
        let up = self.nodes.keys().copied().collect::<NodeSet>().without(self.isolated);
        for (id, node) in self.nodes.iter_mut().filter(|_| self.has_links) {
            let linked = up.iter().filter(|peer| peer != id && up.contains(*id)).collect();
            node.inputs.push_back(Input::Links { linked });
        }
    }

    pub fn core(&self, id: u8) -> &C {
        &self.nodes[&NodeId(id)].core
    }
    /// Queues an input for the node's next turn.
    pub fn tell(&mut self, id: u8, input: Input<Message>) {
        self.nodes.get_mut(&NodeId(id)).unwrap().inputs.push_back(input);
    }
    /// A connected node that takes proposals.
    pub fn proposer(&self) -> Option<u8> {
        let takes = |id: &NodeId, core: &C| match core.capabilities().is_leaderless() {
            true => core.parts().is_member() && core.parts().voters().contains(*id),
            false => core.leader() == Some(*id),
        };
        self.nodes
            .iter()
            .find(|(id, node)| !self.isolated.contains(**id) && takes(id, &node.core))
            .map(|(id, _)| id.0)
    }
    /// Proposes a new batch, and returns its sequence number.
    pub fn propose(&mut self, id: u8) -> u64 {
        self.sequence += 1;
        let (origin, sequence) = (Origin { node: NodeId(id), lane: 0, boot: 1 }, self.sequence);
        let body = Body::new(sequence.to_le_bytes().to_vec().into());
        let clock = Stamp(self.prng.below(1000) + self.now.millis());
        self.tell(id, Input::Propose { batch: Batch { origin, sequence, body, ..Batch::default() }, clock });
        sequence
    }
    pub fn is_decided(&self, sequence: u64) -> bool {
        self.decided.iter().any(|entry| entry.sequence == sequence && entry.origin.node != OPERATOR)
    }
    /// Proposes `count` batches, and waits for each to be chosen before proposing the next.
    pub fn write(&mut self, count: usize) {
        for _ in 0..count {
            self.run_until("a proposer", |net| net.proposer().is_some());
            let sequence = self.propose(self.proposer().unwrap());
            self.run_until("a decision", |net| net.is_decided(sequence));
        }
    }
    pub fn read(&mut self, id: u8) {
        self.sequence += 1;
        self.reads.insert(self.sequence, self.decided.len());
        self.tell(id, Input::Read { id: self.sequence });
    }
    pub fn snapshot(&mut self, id: u8) {
        let node = self.nodes.get_mut(&NodeId(id)).unwrap();
        node.snapshot = node.applied;
        node.inputs.push_back(Input::Snapshotted { slot: node.applied, bytes: SNAPSHOT_BYTES });
    }
    pub fn request(&self, edit: impl FnOnce(&mut Membership)) -> Batch {
        let (now, mut target) = (self.membership(), self.membership());
        edit(&mut target);
        ReconfigRequest::immediate(Default::default(), now.change_to(target)).batch(1)
    }
    /// Repeats a reconfiguration request as a node does, until the change is complete.
    pub fn change(&mut self, edit: impl FnOnce(&mut Membership)) {
        let (epoch, batch) = (self.membership().epoch, self.request(edit));
        for _ in 0..400 {
            if epoch < self.membership().epoch && !self.membership().is_joint() {
                return self.run(1000);
            }
            if let Some(id) = self.proposer() {
                self.tell(id, Input::Request { from: NodeId(id), batch: batch.clone() });
            }
            self.run(100);
        }
        panic!(
            "the change has not ended: {:?}",
            self.proposer().map(|id| self.core(id).validate_reconfig(&batch))
        );
    }

    pub fn run(&mut self, millis: u64) {
        (0..millis / TICK.as_millis() as u64).for_each(|_| self.tick());
    }
    #[track_caller]
    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let end = self.now.after(Duration::from_secs(30));
        while !is_done(self) {
            let standings = || self.nodes.values().map(|node| node.core.standing()).collect::<Vec<_>>();
            assert!(self.now < end, "waited in vain for {what}: {:#?}", standings());
            self.tick();
        }
    }
    /// Runs until every connected member has applied all chosen entries.
    #[track_caller]
    pub fn converge(&mut self) {
        self.run_until("all stores to be level", |net| {
            let mut members = net.membership().nodes().without(net.isolated).iter();
            members.all(|id| net.nodes.get(&id).is_none_or(|node| node.applied.0 == net.decided.len() as u64))
        });
    }

    /// Advances the time by one `TICK`, delivers the messages in flight, and gives each node a turn. A
    /// `fault` of 0 delivers a message, 1 loses it, 2 and 3 delay it, and 4 repeats it.
    fn tick(&mut self) {
        self.now = self.now.after(TICK);
        for (from, to, message) in std::mem::take(&mut self.in_flight) {
            let fault = if self.prng.chance(self.fault_percent, 100) { self.prng.below(4) + 1 } else { 0 };
            if 2 <= fault {
                self.in_flight.push((from, to, message.clone()));
            }
            let is_cut = self.isolated.contains(from) || self.isolated.contains(to);
            if fault % 4 == 0 && !is_cut && !(self.filter)(from.0, to.0, &message.kind) {
                self.nodes.get_mut(&to).into_iter().for_each(|node| {
                    node.inputs.push_back(Input::Receive { from, message: message.clone() });
                });
            }
        }
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let mut node = self.nodes.remove(&id).unwrap();
            self.finish_turn(id, &mut node);
            self.nodes.insert(id, node);
        }
    }
    fn finish_turn(&mut self, id: NodeId, node: &mut Node<C>) {
        if !node.out.records.is_empty() && !self.prng.chance(self.fault_percent * 2, 100) {
            node.log.append(&mut node.out.records);
            assert!(!node.core.is_quiescent(), "a host tells a quiescent core of no sync");
            node.inputs.push_back(Input::Durable { ticket: node.out.last_ticket() });
        }
        if node.core.deadline().is_some_and(|at| at <= self.now) {
            node.inputs.push_back(Input::Timeout);
        }
        let durable = Ticket(node.out.last_ticket().0 - node.out.records.len() as u64);
        if !node.inputs.is_empty() {
            node.inputs.drain(..).for_each(|input| node.core.step(self.now, input, &mut node.out));
            node.core.settle(self.now, &mut node.out);
            node.core.check();
            assert!(node.core.deadline().is_none_or(|at| self.now < at), "a deadline that has passed spins");
            assert_eq!(node.out.faults, []);
        }
        node.gate.append(&mut node.out.sends);
        for send in node.gate.extract_if(.., |send| send.after <= Some(durable)) {
            let (Target::One(to), wire::Message::Paxos(message)) = (send.to, send.message) else {
                unreachable!()
            };
            self.in_flight.push((id, to, message));
            self.sent += 1;
        }
        self.apply(node);
        self.serve(node);
    }
    fn apply(&mut self, node: &mut Node<C>) {
        for entry in node.out.commits.drain(..).map(|commit| commit.entry) {
            if node.applied < entry.slot {
                assert_eq!(entry.slot, node.applied.next());
                node.applied = entry.slot;
                node.inputs.push_back(Input::Applied { slot: entry.slot });
            }
            match self.decided.get(entry.slot.0 as usize - 1) {
                Some(first) => assert_eq!(*first, entry, "two values are chosen in one slot"),
                None => {
                    assert!(self.decided.last().is_none_or(|last| last.stamp <= entry.stamp));
                    self.decided.push(entry);
                }
            }
        }
        for read in node.out.reads.drain(..) {
            assert!(self.reads.remove(&read.id).unwrap() as u64 <= read.slot.0, "a read misses a write");
            self.answered += 1;
        }
        node.out.refuse.clear();
        for chunk in node.out.installs.drain(..) {
            let (slot, term, stamp) = (chunk.slot, chunk.term, chunk.stamp);
            if chunk.offset + chunk.body.len() as u64 == chunk.total && node.applied < slot {
                (node.applied, node.snapshot, node.installs) = (slot, slot, node.installs + 1);
                let meta = SnapshotMeta {
                    members: Body::new(self.members_at(slot).bytes().into()),
                    settled: vec![],
                };
                node.inputs.push_back(Input::Installed { slot, term, stamp, bytes: chunk.total, meta });
            }
        }
    }
    /// Answers the core's disk reads.
    fn serve(&self, node: &mut Node<C>) {
        for ship in node.out.ships.drain(..) {
            let newest_value = |slot: u64| {
                let mut records = node.log.iter().rev();
                let value = records.find_map(|record| match record {
                    Record::Compaction { slot: compacted, .. } if slot <= compacted.0 => Some(None),
                    Record::Paxos { note: Note::Accepted { entry, .. }, .. } if entry.slot.0 == slot => {
                        Some(Some(entry))
                    }
                    _ => None,
                });
                value.flatten().cloned()
            };
            let found = match ship.fetch {
                Fetch::Entries { from, count, .. } => {
                    let entries: Vec<_> = (from.0..).take(count).map_while(newest_value).collect();
                    if entries.is_empty() { Fetched::Gone } else { Fetched::Entries(entries) }
                }
                Fetch::Chunk { slot, offset, bytes } if slot.is_none_or(|slot| slot == node.snapshot) => {
                    let (Mark { slot, term, stamp }, total) = (self.mark(node.snapshot), SNAPSHOT_BYTES);
                    let body = Body::new(vec![0; bytes.min((total - offset) as usize)].into());
                    Fetched::Chunk { slot, term, stamp, offset, total, body }
                }
                Fetch::Chunk { .. } | Fetch::Ranges { .. } => Fetched::Gone,
            };
            node.inputs.push_back(Input::Fetched { job: ship.job, found });
        }
    }
}
