//! A node of the model: a real Paxos core, its disk, and the writes and messages that wait for the disk. A
//! *ticket* is the sequence number of a log write.

use quorate_consensus::paxos::{MultiPaxos, Paxos, Replay, Setup};
use quorate_consensus::raft::{Base, Mark, Options};
use quorate_consensus::{Input, Outbox, ProtocolExt, Target};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, NodeSet, Slot, Ticket};
use quorate_core::wire::paxos::{Ballot, Kind, Message, Note};
use quorate_core::wire::{self, Entry, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

pub type Mail = super::super::mail::Mail<Message>;

/// Nodes have the ids 1 to 3.
pub const NODES: u8 = 3;
/// Time stands still between timeouts, and each timeout outlasts every timer.
const TIMEOUT: Duration = Duration::from_secs(60);

/// One of the two cores.
pub trait Core: ProtocolExt<Message> + Clone + 'static {
    const HAS_LEADER: bool;
    fn recover(setup: Setup, replay: Replay) -> Self;
    fn hash_state(&self, to: &mut DefaultHasher);
}

impl Core for Paxos {
    const HAS_LEADER: bool = false;
    fn recover(setup: Setup, replay: Replay) -> Paxos {
        Paxos::recover(setup, Instant::ZERO, Mark::ZERO, replay).expect("a log without holes")
    }
    fn hash_state(&self, to: &mut DefaultHasher) {
        Paxos::hash_state(self, to);
    }
}

impl Core for MultiPaxos {
    const HAS_LEADER: bool = true;
    fn recover(setup: Setup, replay: Replay) -> MultiPaxos {
        MultiPaxos::recover(setup, Instant::ZERO, Mark::ZERO, replay).expect("a log without holes")
    }
    fn hash_state(&self, to: &mut DefaultHasher) {
        MultiPaxos::hash_state(self, to);
    }
}

/// A value in a slot. `command` is the command's sequence number, or 0 for a no-op.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Value {
    pub slot: Slot,
    pub command: u64,
    /// The term of the ballot that proposed it first.
    pub term: u64,
}

impl Value {
    fn of(entry: &Entry) -> Value {
        Value { slot: entry.slot, command: entry.sequence, term: entry.term.0 }
    }
}

/// The durable state that a restart would read, without overwritten records.
#[derive(Clone, Default)]
struct Disk {
    /// How many member ids had this node's position before its current one. A wipe raises it.
    generation: u32,
    promised: Ballot,
    promises: BTreeMap<Slot, Ballot>,
    accepted: BTreeMap<Slot, (Ballot, Entry)>,
    commit: Slot,
    /// Every acceptance that was ever durable. Those made after a wipe do not count, because the node is then
    /// not a member.
    votes: BTreeSet<(Ballot, Value)>,
}

impl Disk {
    fn write(&mut self, notes: Vec<Note>) {
        for note in notes {
            match note {
                Note::Promised { ballot } => self.promised = ballot,
                Note::PromisedSlot { slot, ballot } => drop(self.promises.insert(slot, ballot)),
                Note::Chosen { commit } => self.commit = commit,
                Note::Accepted { ballot, commit, entry } => {
                    self.commit = commit;
                    self.votes.extend((self.generation == 0).then(|| (ballot, Value::of(&entry))));
                    self.accepted.insert(entry.slot, (ballot, entry));
                }
            }
        }
    }
    fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let promises = self.promises.iter().map(|(&slot, &ballot)| Note::PromisedSlot { slot, ballot });
        let accepted = self.accepted.values().cloned();
        let accepted = accepted.map(|(ballot, entry)| Note::Accepted { ballot, commit: Slot::ZERO, entry });
        let rest = [Note::Promised { ballot: self.promised }, Note::Chosen { commit: self.commit }];
        promises.chain(accepted).chain(rest).map(|note| Record::Paxos { group: GROUP_ONE, note })
    }
}

#[derive(Clone)]
pub struct Node<C> {
    id: NodeId,
    alpha: u64,
    pub core: C,
    now: Instant,
    out: Outbox,
    disk: Disk,
    durable: Ticket,
    /// The pending writes, oldest first. Each has the records of one turn of the event loop, and the ticket
    /// of the last record.
    writes: Vec<(Ticket, Vec<Note>)>,
    /// Messages that wait for a write.
    held: Vec<(Ticket, Mail)>,
    /// A hash of everything above, without times and with tickets counted from the newest durable one.
    state_hash: u64,
}

/// The effects of a step that the model observes.
#[derive(Default)]
pub struct Effects {
    pub sent: Vec<Mail>,
    pub proposed: Vec<(Ballot, Value)>,
    pub committed: Vec<Value>,
    /// Whether the core accused a peer of a protocol violation.
    pub accused: bool,
}

impl<C: Core> Node<C> {
    pub fn new(id: NodeId, alpha: u64) -> Node<C> {
        Node::start(id, alpha, Disk::default())
    }
    fn start(id: NodeId, alpha: u64, disk: Disk) -> Node<C> {
        // The model abstracts time, so no answer may depend on when a peer was last heard. Pre-votes and the
        // leader's quorum check are therefore off.
        let options = Options {
            pre_vote: false,
            check_quorum: false,
            max_log_entries_per_append: 1,
            ..Options::default()
        };
        let mut replay = Replay::new(&options);
        disk.records().for_each(|record| replay.record(record).expect("a log without holes"));
        let members: NodeSet = (1..=NODES).map(NodeId).collect();
        let base = Base { generation: disk.generation, ..Base::default() };
        let setup =
            Setup { me: id, members, options, seed: 1, alpha, memory_mib_max: 0, leader_offset: None, base };
        let (core, mut out) = (C::recover(setup, replay), Outbox::default());
        out.enter(GROUP_ONE);
        let (durable, writes, held) = (Ticket::ZERO, Vec::new(), Vec::new());
        let mut node =
            Node { id, alpha, core, now: Instant::ZERO, out, disk, durable, writes, held, state_hash: 0 };
        // The status messages that a starting node sends are dropped.
        node.step(Input::Links { linked: members });
        node
    }
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }
    /// How many writes are under way.
    pub fn writes(&self) -> usize {
        self.writes.len()
    }
    /// Whether the node has ever durably accepted this proposal.
    pub fn has_accepted(&self, proposal: &(Ballot, Value)) -> bool {
        self.disk.votes.contains(proposal)
    }

    /// Gives the core one input and ends its turn. Committed entries are applied at once.
    pub fn step(&mut self, input: Input<Message>) -> Effects {
        if matches!(input, Input::Timeout) {
            self.now = self.now.after(TIMEOUT);
        }
        let mut effects = Effects::default();
        self.core.step(self.now, input, &mut self.out);
        self.core.settle(self.now, &mut self.out);
        while let Some(slot) = self.out.commits.last().map(|commit| commit.entry.slot) {
            effects.committed.extend(self.out.commits.drain(..).map(|commit| Value::of(&commit.entry)));
            self.core.step(self.now, Input::Applied { slot }, &mut self.out);
            self.core.settle(self.now, &mut self.out);
        }
        self.core.check();
        self.drain(&mut effects);
        self.update_hash();
        effects
    }
    /// Makes all pending writes durable.
    pub fn finish_writes(&mut self) -> Effects {
        self.durable = self.writes.last().expect("something is written").0;
        std::mem::take(&mut self.writes).into_iter().for_each(|(_, notes)| self.disk.write(notes));
        let free = std::mem::take(&mut self.held);
        let mut effects = self.step(Input::Durable { ticket: self.durable });
        effects.sent.splice(0..0, free.into_iter().map(|(_, mail)| mail));
        effects
    }
    /// Crashes and restarts the node. The first `kept` pending writes survive.
    pub fn crash(&self, kept: usize) -> Node<C> {
        let mut disk = self.disk.clone();
        self.writes.iter().take(kept).for_each(|(_, notes)| disk.write(notes.clone()));
        Node::start(self.id, self.alpha, disk)
    }

    /// The node loses its disk, and returns with the next member id of its position, which no membership
    /// lists yet.
    pub fn wipe(&self) -> Node<C> {
        let (generation, votes) = (self.disk.generation + 1, self.disk.votes.clone());
        Node::start(self.id, self.alpha, Disk { generation, votes, ..Disk::default() })
    }

    /// Empties the core's outbox. Its records become one pending write, and each message is sent or held
    /// until its ticket is durable.
    fn drain(&mut self, effects: &mut Effects) {
        let (id, out) = (self.id, &mut self.out);
        effects.accused = 0 < out.faults.drain(..).count();
        assert!(out.ships.is_empty() && out.installs.is_empty(), "everything is in memory");
        out.refuse.clear();
        let note =
            |record| if let Record::Paxos { note, .. } = record { note } else { panic!("no snapshots") };
        if !out.records.is_empty() {
            self.writes.push((out.last_ticket(), out.records.drain(..).map(note).collect()));
        }
        for send in out.sends.drain(..) {
            let (Target::One(to), wire::Message::Paxos(message)) = (send.to, send.message) else {
                panic!("a Paxos core addresses each of its messages")
            };
            if let Kind::Accept { entries } = &message.kind {
                effects.proposed.extend(entries.iter().map(|entry| (message.ballot, Value::of(entry))));
            }
            let mail = Mail::new(id, to, message);
            match send.after {
                // Holds each message only once. A repeated request would otherwise add answers without
                // end.
                Some(_) if self.held.iter().any(|(_, held)| held.key == mail.key) => (),
                Some(ticket) if self.durable < ticket => self.held.push((ticket, mail)),
                _ => effects.sent.push(mail),
            }
        }
    }

    fn update_hash(&mut self) {
        let (mut to, disk) = (DefaultHasher::new(), &self.disk);
        self.core.hash_state(&mut to);
        (disk.generation, disk.promised, &disk.promises, disk.commit, &disk.votes).hash(&mut to);
        for (ticket, notes) in &self.writes {
            (ticket.0 - self.durable.0, format!("{notes:?}")).hash(&mut to);
        }
        self.held.iter().for_each(|(ticket, mail)| (ticket.0 - self.durable.0, mail.key).hash(&mut to));
        self.state_hash = to.finish();
    }
}
