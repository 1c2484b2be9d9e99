//! [`Index`]: counts the references to each chunk of a large value. It is derived from the records, and is not stored.
//!
//! Keys, uploads in progress and *holds* refer to chunks. A hold keeps the chunks of a deleted value for a
//! while, for clients that are still reading it. A record's *weight* is its logical size in bytes.

use super::packed::Packed;
use super::summaries::Summaries;
use super::{CHUNK, HOLD, PREFIX, UPLOAD, chunk_key, reference_in};
use crate::table::fields::Fields;
use crate::table::record::{Kind, RECORD_OVERHEAD, Record, View};
use quorate_core::base::Stamp;
use quorate_resp::blob::{Part, Reference};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The kind of record that refers to a chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum User {
    Key,
    Upload,
    Hold,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Usage {
    /// The weight of the chunk's record; 0 if there is none.
    weight: u64,
    /// The bytes that packing (see `packed`) has moved out of the record for the rest of the log entry.
    packed: u64,
    /// References by keys and uploads.
    owners: i64,
    /// References by holds.
    holds: i64,
}

/// The chunks, uploads and holds of a table.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Index {
    /// The keys of a cache's usage records.
    pub uses: BTreeSet<Box<[u8]>>,
    /// Whether the hidden counter that numbers chunks exists. Below feature level 3 it cannot, and records
    /// that look like chunks are then a client's.
    is_active: bool,
    /// Invariant: no entry is all zeros.
    chunks: BTreeMap<u64, Usage>,
    /// The chunks without any reference, and their weight.
    unused: BTreeSet<u64>,
    unused_bytes: u64,
    /// The references by keys and uploads, by chunk and by the length that they cover. Invariant: no count is zero.
    lengths: BTreeMap<(u64, usize), i64>,
    /// The chunks that are longer than any reference to them. This happens when a value that shared the chunk
    /// was appended to and then deleted.
    overlong: BTreeSet<u64>,
    /// The weight of the chunks that only holds refer to.
    held_bytes: u64,
    /// The packed bytes of those chunks.
    held_packed_bytes: u64,
    /// The bytes and the chunks that uploads refer to.
    staged_bytes: u64,
    staged_chunks: u64,
    /// The keys of the holds, by deadline.
    holds: BTreeSet<(Stamp, Box<[u8]>)>,
    /// The number of records under `PREFIX`, and of those that expire.
    records: usize,
    expiring: usize,
    recent: Recent,
    pub summaries: RefCell<Summaries>,
}

/// The changes since unused chunks were last collected. Every entry ends with a collection, so no snapshot
/// needs this.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Recent {
    /// The chunks that a key has stopped referring to.
    pub released: Vec<u64>,
    /// The number of new chunks.
    pub created: usize,
    /// The calls of `put_chunk` since the last collection or packing.
    pub unchecked: usize,
    /// The chunks that `put_chunk` has added, unless they are packed.
    pub fresh: BTreeSet<u64>,
    /// The chunks that packing has moved out of `released`.
    pub released_before: BTreeSet<u64>,
    pub packed: Packed,
}

/// What [`Index::before_change`] remembers of a record.
#[derive(Default)]
pub(crate) struct Before(Vec<u8>);

impl Index {
    pub fn records(&self) -> usize {
        self.records
    }
    pub fn has_chunks(&self) -> bool {
        !self.chunks.is_empty()
    }
    pub fn expiring(&self) -> usize {
        self.expiring
    }
    pub fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
    pub fn staged_chunks(&self) -> u64 {
        self.staged_chunks
    }
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes + self.held_packed_bytes
    }
    /// The weight of the chunks that are no longer part of any value.
    #[inline]
    pub fn retired_bytes(&self) -> u64 {
        if self.is_active { self.held_bytes + self.unused_bytes } else { 0 }
    }
    pub fn first_unused(&self) -> Option<u64> {
        self.unused.first().copied().filter(|_| self.is_active)
    }
    /// The key of the hold that expires first.
    pub fn first_hold(&self) -> Option<&[u8]> {
        self.holds.first().map(|(_, key)| &**key)
    }
    /// Whether the chunk exists and neither a key nor an upload refers to it.
    pub fn is_retired(&self, chunk: u64) -> bool {
        self.chunks.get(&chunk).is_some_and(|usage| usage.owners == 0 && 0 < usage.weight)
    }
    /// Whether some of the chunk's bytes are part of no value.
    pub fn has_dead_bytes(&self, chunk: u64) -> bool {
        self.is_active && (self.is_retired(chunk) || self.overlong.contains(&chunk))
    }
    pub fn with_dead_bytes(&self) -> impl Iterator<Item = u64> {
        let unowned = self.chunks.iter().filter(|(_, usage)| usage.owners == 0).map(|(chunk, _)| chunk);
        unowned.chain(&self.overlong).copied().filter(|chunk| self.has_dead_bytes(*chunk))
    }
    /// The chunks that have unused bytes at their end and no hold, each with the length that is in use.
    pub fn overlong(&self) -> impl Iterator<Item = (u64, usize)> {
        let is_free = |chunk: &&u64| self.is_active && self.chunks[*chunk].holds == 0;
        self.overlong.iter().filter(is_free).filter_map(|chunk| Some((*chunk, self.used_len(*chunk)?)))
    }
    fn used_len(&self, chunk: u64) -> Option<usize> {
        self.lengths.range((chunk, 0)..=(chunk, usize::MAX)).next_back().map(|((_, len), _)| *len)
    }
    /// Whether keys and uploads refer to the chunk more than once.
    pub fn is_shared(&self, chunk: u64) -> bool {
        self.chunks.get(&chunk).is_some_and(|usage| 1 < usage.owners)
    }
    pub fn is_held(&self, chunk: u64) -> bool {
        self.chunks.get(&chunk).is_some_and(|usage| 0 < usage.holds)
    }
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }
    /// The last `count` chunks that were released have no readers, so they need no hold.
    pub fn forget_released(&mut self, count: usize) {
        self.recent.released.truncate(self.recent.released.len().saturating_sub(count));
    }
    pub fn is_unused(&self, chunk: u64) -> bool {
        self.unused.contains(&chunk)
    }
    /// Sets the bytes that were packed out of a chunk. The value lasts until the chunk's record changes.
    pub fn set_packed_bytes(&mut self, chunk: u64, bytes: u64) {
        self.change(chunk, |usage| usage.packed = bytes);
    }
    #[inline]
    pub fn recent_mut(&mut self) -> &mut Recent {
        &mut self.recent
    }
    pub fn take_recent(&mut self) -> Recent {
        std::mem::take(&mut self.recent)
    }

    /// Counts a record that the table has gained.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        self.count_record(record, 1);
    }
    /// Uncounts a record that the table has lost.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        self.count_record(record, -1);
    }
    /// Uncounts the references in a record whose value a string has replaced.
    pub fn remove_values(&mut self, record: &Record) {
        self.count_references(record, -1);
    }
    /// Counts references that a key has gained (`change` is 1) or lost (-1).
    #[inline]
    pub fn count_values<'r>(&mut self, references: impl Iterator<Item = Reference<'r>>, change: i64) {
        references.for_each(|reference| self.count(User::Key, reference.parts(), change));
    }

    /// Call it before a record changes in place, and `after_change` afterwards. The cost follows the change, not the record's size.
    #[inline]
    pub fn before_change(&mut self, record: &mut Record) -> Before {
        if let Some(fields) = record.fields_mut() {
            fields.take_changes();
        }
        self.count_hidden(record, -1);
        match record.cached_view() {
            Some(View::String(bytes)) if Reference::parse(bytes).is_some() => Before(bytes.to_vec()),
            _ => Before::default(),
        }
    }
    #[inline]
    pub fn after_change(&mut self, Before(before): Before, record: &mut Record) {
        self.count_hidden(record, 1);
        let [old, new] = [Reference::parse(&before), reference_in(record)];
        if (old.is_some() || new.is_some())
            && let Some(user) = user_of(record)
        {
            let [old, new] = old.unwrap_or_default().difference(new.unwrap_or_default());
            self.count(user, new.parts(), 1);
            self.count(user, old.parts(), -1);
        }
        let changes = record.fields_mut().map(Fields::take_changes).unwrap_or_default();
        match &changes[..] {
            [(new, 1), (old, -1)] if record.kind() == Kind::Json as u8 => {
                self.count_edit([old, new].map(|bytes| Reference::parse(bytes).unwrap_or_default()));
            }
            _ => changes.iter().for_each(|(reference, change)| {
                self.count(User::Key, Reference::parse(reference).unwrap_or_default().parts(), *change);
            }),
        }
    }

    /// Counts only the parts in which two versions of a key's value differ. An edit keeps the order of the
    /// old parts, and its new chunks have higher ids. Any other change is counted correctly, but in full.
    fn count_edit(&mut self, [old, new]: [Reference<'_>; 2]) {
        let [old, new] = old.difference(new);
        let newest = old.parts().map(|part| part.chunk).max();
        let (mut old, mut removed) = (old.parts().peekable(), Vec::new());
        let is_added = |part: &Part| {
            if newest < Some(part.chunk) {
                return true;
            }
            removed.extend(std::iter::from_fn(|| old.next_if(|old| old != part)));
            old.next().is_none()
        };
        self.count(User::Key, new.parts().filter(is_added), 1);
        self.count(User::Key, removed.into_iter().chain(old), -1);
    }

    #[inline]
    fn count_record(&mut self, record: &Record, change: i64) {
        self.count_hidden(record, change);
        self.count_references(record, change);
    }

    #[inline]
    fn count_references(&mut self, record: &Record, change: i64) {
        let Some(view) = record.cached_view() else { return };
        match view {
            View::String(bytes) => {
                if let Some(reference) = Reference::parse(bytes)
                    && let Some(user) = user_of(record)
                {
                    self.count(user, reference.parts(), change);
                }
            }
            View::Hash(fields) | View::Object(_, fields) => self.count_values(fields.references(), change),
            View::Collection(collection) => self.count_values(collection.references(), change),
            View::Page(page) => self.count_values(page.node().references(), change),
        }
    }

    /// Counts a record of this module, without the references in it.
    #[inline]
    fn count_hidden(&mut self, record: &Record, change: i64) {
        if let Some(name) = record.key().strip_prefix(PREFIX) {
            self.count_named(name, record, change);
        }
    }

    /// Counts a record whose key is `PREFIX` followed by `name`.
    #[cold]
    fn count_named(&mut self, name: &[u8], record: &Record, change: i64) {
        let is_added = 0 < change;
        self.records = self.records.wrapping_add_signed(change as isize);
        if record.deadline() != Stamp::ZERO {
            self.expiring = self.expiring.wrapping_add_signed(change as isize);
        }
        match name {
            [] if record.kind() == Kind::Counter as u8 => self.is_active = is_added,
            [HOLD, ..] if is_added => _ = self.holds.insert((record.deadline(), record.key().into())),
            [HOLD, ..] => _ = self.holds.remove(&(record.deadline(), record.key().into())),
            [super::USES, ..] if is_added => _ = self.uses.insert(record.key().into()),
            [super::USES, ..] => _ = self.uses.remove(record.key()),
            [CHUNK, id @ ..] => {
                let Ok(id) = id.try_into().map(u64::from_le_bytes) else { return };
                self.summaries.get_mut().remove(id);
                self.recent.created += usize::from(is_added && self.is_active);
                self.change(id, |usage| {
                    (usage.weight, usage.packed) = (if is_added { record.weight() } else { 0 }, 0)
                });
            }
            _ => {}
        }
    }

    fn count(&mut self, user: User, parts: impl Iterator<Item = Part>, change: i64) {
        let mut parts = parts.peekable();
        while let Some(part) = parts.next() {
            // A run of zeros repeats one chunk thousands of times.
            let repeats = 1 + std::iter::from_fn(|| parts.next_if_eq(&part)).count();
            let change = change * repeats as i64;
            if user != User::Hold {
                let count = self.lengths.remove(&(part.chunk, part.len)).unwrap_or(0) + change;
                self.lengths.extend((count != 0).then_some(((part.chunk, part.len), count)));
            }
            self.change(part.chunk, |usage| {
                *if user == User::Hold { &mut usage.holds } else { &mut usage.owners } += change;
            });
            match user {
                User::Key if change < 0 && self.is_active => {
                    self.recent.released.extend(std::iter::repeat_n(part.chunk, repeats));
                }
                User::Upload => {
                    self.staged_bytes = self.staged_bytes.wrapping_add_signed(change * part.len as i64);
                    self.staged_chunks = self.staged_chunks.wrapping_add_signed(change);
                }
                _ => {}
            }
        }
    }

    fn change(&mut self, id: u64, change: impl FnOnce(&mut Usage)) {
        let usage = self.chunks.entry(id).or_default();
        let before = *usage;
        change(usage);
        let after = *usage;
        if after == Usage::default() {
            self.chunks.remove(&id);
        }
        if 0 < before.owners && after.owners == 0 {
            self.summaries.get_mut().remove(id);
        }
        let used_weight = self.used_len(id).map(|len| (chunk_key(id).len() + len) as u64 + RECORD_OVERHEAD);
        let is_overlong = used_weight.is_some_and(|used| used < after.weight);
        _ = if is_overlong { self.overlong.insert(id) } else { self.overlong.remove(&id) };
        let held = |usage: Usage| if usage.owners == 0 && usage.holds != 0 { usage.weight } else { 0 };
        let unused = |usage: Usage| if usage.owners == 0 && usage.holds == 0 { usage.weight } else { 0 };
        self.held_bytes = self.held_bytes - held(before) + held(after);
        let packed = |usage: Usage| if 0 < held(usage) { usage.packed } else { 0 };
        self.held_packed_bytes = self.held_packed_bytes - packed(before) + packed(after);
        self.unused_bytes = self.unused_bytes - unused(before) + unused(after);
        match (unused(before), unused(after)) {
            (0, 1..) => _ = self.unused.insert(id),
            (1.., 0) => _ = self.unused.remove(&id),
            _ => {}
        }
    }

    /// Panics unless the index matches these records.
    pub fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        let mut expected = Index::default();
        records.for_each(|record| expected.add(record));
        expected.recent = Recent { created: self.recent.created, ..Recent::default() };
        assert_eq!(*self, expected);
    }
}

/// Returns in which role a string record refers to chunks, if any. A chunk itself refers to none: its bytes
/// are a client's, and may look like a reference.
fn user_of(record: &Record) -> Option<User> {
    match record.key().strip_prefix(PREFIX) {
        None => Some(User::Key),
        Some([UPLOAD, ..]) => Some(User::Upload),
        Some([HOLD, ..]) => Some(User::Hold),
        Some(_) => None,
    }
}
