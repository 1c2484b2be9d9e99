//! [`Index`]: the location of each value in the segment files. Dead values stay in it until their segment is collected.

use super::Location;
use hashbrown::HashTable;
use quorate_core::base::prefetch::line;
use smallvec::SmallVec;

/// The index is split into this many hash tables, which grow one at a time, so that no write waits for all
/// entries to move.
pub(super) const TABLES: usize = 256;
/// The number of entries that are prefetched together.
pub(super) const PREFETCHED_MAX: usize = 32;

pub(super) type Fingerprints = SmallVec<[Fingerprint; PREFETCHED_MAX]>;

/// 96 bits of a keyed hash of a group and a digest. Nobody can construct a collision, and among 2^32 values a
/// collision has a probability of 2^-33.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Fingerprint([u32; 3]);

impl Fingerprint {
    pub fn of(hash: u128) -> Fingerprint {
        Fingerprint([hash as u32, (hash >> 32) as u32, (hash >> 64) as u32])
    }
    fn table(self) -> usize {
        self.0[2] as usize % TABLES
    }
    pub fn hash(self) -> u64 {
        u64::from(self.0[0]) | u64::from(self.0[1]) << 32
    }
}

pub(super) struct Entry {
    fingerprint: Fingerprint,
    pub at: Location,
    pub references: u32,
}

#[derive(Default)]
pub(super) struct Index(Vec<HashTable<Entry>>);

impl Index {
    /// Loads these entries into the CPU cache. A lookup has two cache misses, and the misses overlap only in
    /// a loop as short as this.
    pub fn prefetch(&self, fingerprints: &[Fingerprint]) {
        for fingerprint in fingerprints {
            let table = self.0.get(fingerprint.table());
            if let Some(entry) = table.and_then(|table| table.iter_hash(fingerprint.hash()).next()) {
                line(std::ptr::from_ref(entry).addr());
                line(std::ptr::from_ref(entry).addr() + size_of::<Entry>() - 1);
            }
        }
    }
    pub fn get(&self, fingerprint: Fingerprint) -> Option<&Entry> {
        self.0.get(fingerprint.table())?.find(fingerprint.hash(), |entry| entry.fingerprint == fingerprint)
    }
    pub fn get_mut(&mut self, fingerprint: Fingerprint) -> Option<&mut Entry> {
        let table = self.0.get_mut(fingerprint.table())?;
        table.find_mut(fingerprint.hash(), |entry| entry.fingerprint == fingerprint)
    }
    /// The entries of one of the `TABLES`.
    pub fn table(&self, number: usize) -> impl Iterator<Item = (Fingerprint, Location)> {
        self.0.get(number).into_iter().flatten().map(|entry| (entry.fingerprint, entry.at))
    }
    /// Adds a value that is not there.
    pub fn insert(&mut self, fingerprint: Fingerprint, at: Location, references: u32) {
        self.0.resize_with(TABLES, HashTable::new);
        let entry = Entry { fingerprint, at, references };
        self.0[fingerprint.table()].insert_unique(fingerprint.hash(), entry, |it| it.fingerprint.hash());
    }
    pub fn remove(&mut self, fingerprint: Fingerprint) {
        let table = &mut self.0[fingerprint.table()];
        if let Ok(entry) = table.find_entry(fingerprint.hash(), |entry| entry.fingerprint == fingerprint) {
            entry.remove();
        }
        if table.len() < table.capacity() / 8 {
            table.shrink_to(2 * table.len(), |it| it.fingerprint.hash());
        }
    }
}
