//! Fixtures for the checkers' tests: fresh nodes, and protocol cores in a given state.

use crate::host::{Common, Host, members};
use crate::options::ProtocolName;
use bytes::Bytes;
use quorate_consensus::raft::{Options, Raft, Replay, Setup};
use quorate_consensus::{Input, Outbox, Protocol};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Slot, Term};
use quorate_core::wire::{Batch, Entry, EntryKind, Record};

/// Creates `nodes` fresh nodes.
pub fn hosts(protocol: ProtocolName, nodes: usize) -> Vec<Host> {
    (0..nodes).map(|index| Host::new(index, &Common::new(nodes, protocol), Instant::ZERO, 1)).collect()
}

/// A log entry with the first batch of node 1's clients.
pub fn entry(term: u64, slot: u64, text: &'static [u8]) -> Entry {
    let origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
    let (term, slot, body) = (Term(term), Slot(slot), Body::new(Bytes::from_static(text)));
    Entry {
        term,
        slot,
        kind: EntryKind::Batch,
        origin,
        sequence: 1,
        min_pending: 1,
        body,
        ..Entry::default()
    }
}

/// The replica of a group of one, recovered from these records.
pub fn recovered(records: impl IntoIterator<Item = Record>) -> Raft {
    let setup = Setup { me: NodeId(1), members: members(1), options: Options::default(), seed: 1 };
    let mut replay = Replay::new(&setup.options);
    records.into_iter().for_each(|record| replay.record(record).expect("they fit together"));
    Raft::recover(setup, Instant::ZERO, Default::default(), replay).expect("they fit together")
}

/// A replica whose log holds an entry of each of these terms.
pub fn with_log(terms: &[u64]) -> Raft {
    let entries = (1..).zip(terms).map(|(slot, term)| entry(*term, slot, b"x"));
    recovered(entries.map(|entry| Record::Entry { group: GROUP_ONE, entry }))
}

/// A replica that leads a group of one.
pub struct Leader {
    pub core: Raft,
    out: Outbox,
}

impl Leader {
    /// A leader of term 1, whose log has only its first entry.
    pub fn new() -> Leader {
        let mut leader = Leader { core: recovered([]), out: Outbox::default() };
        leader.out.enter(GROUP_ONE);
        leader.step(Input::Timeout);
        leader.write();
        assert!(leader.core.is_leader() && leader.core.last() == Slot(1));
        leader
    }
    /// Appends a batch.
    pub fn append(&mut self) {
        self.step(Input::Propose { batch: Batch::default(), clock: Default::default() });
    }
    /// Makes the appended entries durable and applied.
    pub fn write(&mut self) {
        self.step(Input::Durable { ticket: self.out.last_ticket() });
        self.step(Input::Durable { ticket: self.out.last_ticket() });
        self.step(Input::Applied { slot: self.core.commit() });
    }
    fn step(&mut self, input: Input<quorate_core::wire::raft::Message>) {
        let now = Instant::ZERO.after(std::time::Duration::from_secs(10));
        self.core.step(now, input, &mut self.out);
        self.core.settle(now, &mut self.out);
    }
}
