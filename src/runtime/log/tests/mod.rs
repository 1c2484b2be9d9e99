//! Tests the log against a simple model, on an in-memory disk that can lose power, corrupt data and fill up.
//! This file has the model and the harness.
//!
//! A `World` is one node's disk and log, with the records that were written. A record's `place` is its slot,
//! and its *ticket* is its sequence number within one incarnation (run) of the node. A `Floor` record
//! compacts a group's log up to its slot, and a `Reset` also discards all later slots. A *batch* is one
//! durable write, and a *segment* is one file of batches.

mod archive;
mod crash;
mod damage;
mod erase;
mod groups;
mod interfaces;
mod order;
mod points;
mod random;
mod real;
mod replay;
mod running;

use super::{Identity, Log, LogError, Options};
use crate::io::memory::{Disk, MemoryDriver, Order, Sector, Survival};
use crate::io::{Completion, Driver};
use bytes::Bytes;
use quorate_core::base::{Body, GroupId, NodeId, Slot, Ticket};
use quorate_core::wire::hop::{Meta, RecordKind, Stored};
use quorate_core::wire::record::CATALOG_RECORDS;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);

fn identity() -> Identity {
    Identity { cluster: [7; 16], node: NodeId(3) }
}

fn options(generation: u64) -> Options {
    Options {
        segment_bytes: 64 << 10,
        batch_bytes: 16 << 10,
        body_max: 16 << 10,
        ..Options::usual("wal".into(), identity(), generation, 1 < generation)
    }
}

/// The state that a group's records produce. This is the model against which the index and recovery are
/// checked.
#[derive(Clone, Default, PartialEq, Debug)]
struct State {
    vote: Option<Stored>,
    compaction: Option<Stored>,
    entries: BTreeMap<u64, Stored>,
    /// The newest value of each slot.
    values: BTreeMap<u64, Stored>,
    /// In log order.
    notes: Vec<Stored>,
}

type States = BTreeMap<GroupId, State>;

/// Returns each group's state after these records.
fn model_states<'a>(records: impl IntoIterator<Item = &'a Stored>) -> States {
    let mut states = States::new();
    for r in records {
        let s = states.entry(r.group).or_default();
        match r.kind {
            RecordKind::Drop => drop(states.remove(&r.group)),
            RecordKind::Vote | RecordKind::View => s.vote = Some(r.clone()),
            RecordKind::Note => s.notes.push(r.clone()),
            RecordKind::Value => {
                s.values.insert(r.place.0, r.clone());
                s.notes.push(r.clone());
            }
            RecordKind::Entry => {
                s.entries.split_off(&r.place.0);
                s.entries.insert(r.place.0, r.clone());
            }
            RecordKind::Floor | RecordKind::Reset => {
                s.entries = s.entries.split_off(&(r.place.0 + 1));
                s.values = s.values.split_off(&(r.place.0 + 1));
                if r.kind == RecordKind::Reset {
                    s.entries.clear();
                    s.values.clear();
                    s.notes.clear();
                }
                s.notes.retain(|note| r.place < note.place);
                s.compaction = Some(Stored { kind: RecordKind::Floor, ..r.clone() });
            }
        }
    }
    states
}

/// A node's disk, its log across restarts, and a history of what was written.
struct World {
    disk: Rc<RefCell<Disk>>,
    driver: MemoryDriver,
    options: Options,
    log: Log,
    /// Every record that a perfect disk would hold.
    history: Vec<Stored>,
    /// How many records of `history` the log has taken.
    taken: usize,
    /// The length of `history` when this incarnation began. Its tickets count from 1 after that.
    before: usize,
}

impl World {
    fn new() -> World {
        World::with(options(1))
    }
    fn with(options: Options) -> World {
        World::on(Disk::shared(), options)
    }
    fn on(disk: Rc<RefCell<Disk>>, options: Options) -> World {
        let mut driver = MemoryDriver::new(disk.clone());
        let mut log =
            Log::recover(&mut driver, options.clone(), &mut |_| panic!("nothing is stored")).unwrap();
        log.start(9, &mut driver).unwrap();
        World { disk, driver, options, log, history: Vec::new(), taken: 0, before: 0 }
    }
    fn next_ticket(&self) -> Ticket {
        Ticket((self.history.len() - self.before) as u64 + 1)
    }
    /// Adds a record to the history. The log takes it at a later `append`.
    fn push(&mut self, group: GroupId, kind: RecordKind, place: u64, body: Vec<u8>) {
        let meta = Meta::new(&(self.history.len() as u64).to_le_bytes());
        let body = Body::new(Bytes::from(body));
        let stored = Stored { ticket: self.next_ticket(), group, kind, place: Slot(place), meta, body };
        self.history.push(stored);
    }
    /// Adds an entry with a body of `bytes` bytes to the history.
    fn entry(&mut self, group: GroupId, place: u64, bytes: usize) {
        self.push(group, RecordKind::Entry, place, vec![place as u8; bytes]);
    }
    /// Writes entries of group 1 for the slots `from..to`, each in its own batch.
    fn entries(&mut self, from: u64, to: u64, bytes: usize) {
        for place in from..to {
            self.entry(G1, place, bytes);
            self.run_until_durable();
        }
    }
    /// Appends as many records as fit into the log's window.
    fn append(&mut self) {
        let (history, taken) = (&self.history, &mut self.taken);
        self.log.append(&mut self.driver, &mut || {
            let next = history.get(*taken).cloned();
            *taken += usize::from(next.is_some());
            next
        });
    }
    /// Passes the completed disk operations to the log, and returns their number.
    fn reap(&mut self) -> usize {
        let mut completions: Vec<Completion> = Vec::new();
        self.driver.reap(&mut completions);
        let count = completions.len();
        completions.into_iter().for_each(|c| self.log.complete(c, &mut self.driver));
        count
    }
    /// One turn of the log agent: appends records, starts reads, prepares the next segment, and handles
    /// completions. Returns the number of completions.
    fn turn(&mut self) -> usize {
        self.append();
        self.log.run_fetches(&mut self.driver);
        self.log.prepare(&mut self.driver);
        self.reap()
    }
    fn turns(&mut self, count: usize) {
        for _ in 0..count {
            self.turn();
        }
    }
    /// Runs turns until everything is durable and a spare segment is ready.
    fn run_until_durable(&mut self) {
        while self.log.durable().0 < (self.history.len() - self.before) as u64
            || self.log.prepare_at().is_some()
        {
            self.driver.advance(Duration::from_millis(2));
            self.turn();
        }
    }
    /// Writes the *durability marker* if one is due: an empty batch that records the earlier ones as durable.
    fn write_marker(&mut self) {
        while self.log.marker_at().is_some() {
            self.log.write_marker(&mut self.driver);
            self.reap();
        }
    }
    /// How many records of `history` are durable.
    fn durable(&self) -> usize {
        self.before + self.log.durable().0 as usize
    }
    /// Restarts the node from the disk's contents. The recovered state must equal that of some prefix of the
    /// history that includes every durable record.
    fn restart_and_check(&mut self) {
        let durable = self.durable();
        let recovered = self.recover().unwrap();
        let states = model_states(&recovered);
        let length = (durable..=self.history.len()).find(|k| model_states(&self.history[..*k]) == states);
        let length = length
            .unwrap_or_else(|| panic!("recovered {recovered:?} of {:?}, durable {durable}", self.history));
        self.history.truncate(length);
        assert_catalog_leads(&self.history, &recovered);
        (self.before, self.taken) = (length, length);
    }
    fn recover(&mut self) -> Result<Vec<Stored>, LogError> {
        self.options.generation += 1;
        self.options.established = true;
        self.driver = MemoryDriver::new(self.disk.clone());
        let mut recovered = Vec::new();
        self.log = Log::recover(&mut self.driver, self.options.clone(), &mut |s| recovered.push(s))?;
        self.log.start(9, &mut self.driver).unwrap();
        assert_dense(&recovered);
        Ok(recovered)
    }
    /// Cuts the power. `fate` decides what each sector of the writes in flight then holds.
    fn lose_power(&mut self, mut fate: impl FnMut(Sector) -> Survival) {
        self.disk.borrow_mut().lose_power(&mut fate);
    }
    /// From now on, a disk operation completes only when the test calls `MemoryDriver::finish`.
    fn hold_completions(&mut self) {
        self.driver.set_order(Order::Held);
    }
}

/// Checks that a protocol core that replays the recovered records sees no gap. Each entry must replace an
/// existing one, follow the last one, or be the first after a compaction point.
fn assert_dense(recovered: &[Stored]) {
    let mut last: BTreeMap<GroupId, Option<u64>> = BTreeMap::new();
    for r in recovered {
        let last = last.entry(r.group).or_default();
        match r.kind {
            RecordKind::Vote | RecordKind::View | RecordKind::Note | RecordKind::Value => {}
            RecordKind::Floor | RecordKind::Drop => {}
            RecordKind::Reset => *last = None,
            RecordKind::Entry => {
                assert!(last.is_none_or(|last| r.place.0 <= last + 1), "{} follows {last:?}", r.place);
                *last = Some(r.place.0);
            }
        }
    }
}

/// Checks that replay sees the catalogs in order, and that each record is preceded by a catalog at least as
/// new as the last one appended before that record.
fn assert_catalog_leads(history: &[Stored], recovered: &[Stored]) {
    let is_catalog = |r: &Stored| r.group == CATALOG_RECORDS && r.kind == RecordKind::Vote;
    // `World::push` numbers the records in their metadata.
    let number = |r: &Stored| u64::from_le_bytes(r.meta.bytes().try_into().unwrap()) as usize;
    let catalogs: Vec<usize> = history.iter().filter(|r| is_catalog(r)).map(number).collect();
    let mut seen = None;
    for r in recovered {
        if is_catalog(r) {
            assert!(seen <= Some(number(r)));
            seen = Some(number(r));
        }
        let needed = catalogs.iter().copied().rfind(|catalog| *catalog < number(r));
        assert!(needed <= seen, "record {} needs catalog {needed:?}, after {seen:?}", number(r));
    }
}

fn file(number: u16) -> PathBuf {
    super::segment::path(Path::new("wal"), number)
}
