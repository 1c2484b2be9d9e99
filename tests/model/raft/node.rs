//! A node of the model: a real Raft core, its disk, and the writes and messages that wait for the disk. A
//! *ticket* is the sequence number of a log write.

use quorate_consensus::raft::recover::Replay;
use quorate_consensus::raft::{Mark, Options, Raft, Setup};
use quorate_consensus::{Input, Outbox, Protocol, Target};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, Term, Ticket};
use quorate_core::wire::raft::Message;
use quorate_core::wire::{Entry, Record};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Nodes have the ids 1 to 3.
pub const NODES: u8 = 3;

/// The model abstracts time, so no answer may depend on when a peer was last heard. Pre-votes and the
/// leader's quorum check are therefore off.
fn options() -> Options {
    Options { pre_vote: false, check_quorum: false, ..Options::default() }
}

pub type Mail = super::super::mail::Mail<Message>;

/// The durable state that a restart would read, without overwritten records.
#[derive(Clone, Default)]
struct Disk {
    term: Term,
    vote: Option<NodeId>,
    /// The log, from slot 1 on.
    entries: Vec<Entry>,
}

impl Disk {
    fn write(&mut self, records: Vec<Record>) {
        for record in records {
            match record {
                Record::Catalog { .. } | Record::Drop { .. } => unreachable!("only group 1 runs here"),
                Record::Vote { term, vote, .. } => (self.term, self.vote) = (term, vote),
                Record::Entry { entry, .. } => {
                    self.entries.truncate(entry.slot.0 as usize - 1);
                    self.entries.push(entry);
                }
                _ => panic!("no snapshots, and no other protocol"),
            }
        }
    }
    fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let vote = Record::Vote { group: GROUP_ONE, term: self.term, vote: self.vote };
        let entry = |entry: &Entry| Record::Entry { group: GROUP_ONE, entry: entry.clone() };
        std::iter::once(vote).chain(self.entries.iter().map(entry))
    }
}

#[derive(Clone)]
pub struct Node {
    id: NodeId,
    pub raft: Raft,
    out: Outbox,
    disk: Disk,
    durable: Ticket,
    /// The pending writes, oldest first. Each has the records of one turn of the event loop, and the ticket
    /// of the last record.
    writes: Vec<(Ticket, Vec<Record>)>,
    /// Messages that wait for a write before they may be sent.
    held: Vec<(Ticket, Mail)>,
    /// A hash of everything above, without times and with tickets counted from the newest durable one.
    state_hash: u64,
}

/// The effects of a step that the model observes.
#[derive(Default)]
pub struct Effects {
    pub sent: Vec<Mail>,
    pub decided: Vec<Entry>,
    /// Whether a peer was accused of a protocol violation.
    pub accused: bool,
}

impl Node {
    pub fn new(id: NodeId) -> Node {
        Node::start(id, Disk::default())
    }
    /// Starts a node from the content of `disk`.
    fn start(id: NodeId, disk: Disk) -> Node {
        let setup = Setup { me: id, members: (1..=NODES).map(NodeId).collect(), options: options(), seed: 1 };
        let mut replay = Replay::new(&setup.options);
        disk.records().for_each(|record| replay.record(record).expect("a log without holes"));
        let raft = Raft::recover(setup, Instant::ZERO, Mark::ZERO, replay).expect("a log without holes");
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        let (durable, writes, held) = (Ticket::ZERO, Vec::new(), Vec::new());
        let mut node = Node { id, raft, out, disk, durable, writes, held, state_hash: 0 };
        node.update_hash();
        node
    }
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }
    /// How many writes are under way.
    pub fn writes(&self) -> usize {
        self.writes.len()
    }

    /// Gives the core one input and ends its turn. Committed entries are applied at once.
    pub fn step(&mut self, input: Input<Message>) -> Effects {
        // The clock is set to the next deadline, so that a timeout can fire at any step.
        let now = self.raft.deadline().expect("a core always waits for something");
        let mut effects = Effects::default();
        self.raft.step(now, input, &mut self.out);
        self.raft.settle(now, &mut self.out);
        while !self.out.commits.is_empty() {
            effects.decided.extend(self.out.commits.drain(..).map(|commit| commit.entry));
            let slot = effects.decided.last().expect("some are decided").slot;
            self.raft.step(now, Input::Applied { slot }, &mut self.out);
            self.raft.settle(now, &mut self.out);
        }
        self.raft.check();
        self.drain(&mut effects);
        self.update_hash();
        effects
    }
    /// Makes all pending writes durable.
    pub fn finish_writes(&mut self) -> Effects {
        let last = self.writes.last().expect("something is written").0;
        std::mem::take(&mut self.writes).into_iter().for_each(|(_, records)| self.disk.write(records));
        self.durable = last;
        // All writes are durable, so every held message can be sent.
        let free = std::mem::take(&mut self.held);
        let mut effects = self.step(Input::Durable { ticket: last });
        effects.sent.extend(free.into_iter().map(|(_, mail)| mail));
        effects
    }
    /// Crashes and restarts the node. The first `kept` pending writes survive.
    pub fn crash(&self, kept: usize) -> Node {
        let mut disk = self.disk.clone();
        self.writes.iter().take(kept).for_each(|(_, records)| disk.write(records.clone()));
        Node::start(self.id, disk)
    }

    /// Empties the core's outbox. Its records become one pending write, and each message is sent or held
    /// until its ticket is durable.
    fn drain(&mut self, effects: &mut Effects) {
        let (id, out) = (self.id, &mut self.out);
        effects.accused = 0 < out.faults.drain(..).count();
        assert!(out.ships.is_empty() && out.installs.is_empty(), "everything is in memory");
        out.refuse.clear();
        if !out.records.is_empty() {
            self.writes.push((out.last_ticket(), std::mem::take(&mut out.records)));
        }
        for send in out.sends.drain(..) {
            let quorate_core::wire::Message::Raft(message) = send.message else {
                panic!("only of this protocol")
            };
            let is_for =
                |to: &NodeId| *to != id && (send.to == Target::Others || send.to == Target::One(*to));
            for to in (1..=NODES).map(NodeId).filter(is_for) {
                let mail = Mail::new(id, to, message.clone());
                match send.after {
                    Some(ticket) if self.durable < ticket => self.held.push((ticket, mail)),
                    _ => effects.sent.push(mail),
                }
            }
        }
    }

    fn update_hash(&mut self) {
        let mut to = DefaultHasher::new();
        self.raft.hash_state(&mut to);
        (self.disk.term, self.disk.vote).hash(&mut to);
        self.disk.entries.iter().for_each(|entry| hash_entry(entry, &mut to));
        for record in self.writes.iter().flat_map(|(_, records)| records) {
            match record {
                Record::Entry { entry, .. } => hash_entry(entry, &mut to),
                other => format!("{other:?}").hash(&mut to),
            }
        }
        self.writes.iter().for_each(|(ticket, _)| (ticket.0 - self.durable.0).hash(&mut to));
        self.held.iter().for_each(|(ticket, mail)| (ticket.0 - self.durable.0, mail.key).hash(&mut to));
        self.state_hash = to.finish();
    }
}

fn hash_entry(entry: &Entry, to: &mut impl Hasher) {
    (entry.slot, entry.term, entry.kind as u8, entry.body.digest()).hash(to);
}
