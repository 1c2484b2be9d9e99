//! The value of a hash: its fields in insertion order.
//!
//! The order is replicated state, because replies show it: it is determined by the log, kept by snapshots and
//! covered by the digest. Up to [`ORDERED_MAX`] fields are found by a linear search over their *marks*
//! (32-bit hashes of their names), and removal keeps the order, as Redis does for small hashes. With more
//! fields an index finds them, and removal moves the last field into the gap.

use super::footprint::block;
use super::prefetch::Lines;
use bytes::{Buf, BufMut};
use hashbrown::HashTable;
use quorate_resp::blob::{Reference, is_reference};

/// The maximum number of fields that are kept without an index.
pub(crate) const ORDERED_MAX: usize = 128;
/// Logical bytes of a field beside its name and value.
pub(crate) const FIELD_OVERHEAD: u64 = 48;

const INLINE_NAME_MAX: usize = 11;

/// A field and its value. A short name is kept apart, because values such as vectors fill an allocator's size class exactly.
#[derive(Clone)]
pub(crate) struct Field {
    mark: u32,
    /// The length of the name in `inline`. For a name longer than `INLINE_NAME_MAX` it is `u8::MAX`: then
    /// `inline` begins with the name's length, and `bytes` with the name.
    inline_len: u8,
    inline: [u8; INLINE_NAME_MAX],
    bytes: Box<[u8]>,
}

impl Field {
    #[inline]
    fn new(mark: u32, name: &[u8], value: &[u8]) -> Field {
        let mut inline = [0; INLINE_NAME_MAX];
        if let Some(inline_name) = inline.get_mut(..name.len()) {
            inline_name.copy_from_slice(name);
            return Field { mark, inline_len: name.len() as u8, inline, bytes: value.into() };
        }
        inline[..4].copy_from_slice(&(name.len() as u32).to_le_bytes());
        Field { mark, inline_len: u8::MAX, inline, bytes: [name, value].concat().into() }
    }
    #[inline]
    fn value_start(&self) -> usize {
        let [a, b, c, d, ..] = self.inline;
        if self.inline_len == u8::MAX { u32::from_le_bytes([a, b, c, d]) as usize } else { 0 }
    }
    #[inline]
    pub fn name(&self) -> &[u8] {
        self.inline.get(..self.inline_len.into()).unwrap_or_else(|| &self.bytes[..self.value_start()])
    }
    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.bytes[self.value_start()..]
    }
    pub(super) fn lines(&self) -> Lines {
        Lines::of(&*self.bytes)
    }
    fn is(&self, mark: u32, name: &[u8]) -> bool {
        self.mark == mark && self.name() == name
    }
    fn weight(&self) -> u64 {
        (self.name().len() + self.value().len()) as u64 + FIELD_OVERHEAD
    }
}

/// All fields of a hash.
#[derive(Clone, Default)]
pub(crate) struct Fields {
    items: Vec<Field>,
    /// The positions of the fields, by mark. Invariant: present exactly when `items` is longer than
    /// `ORDERED_MAX`.
    index: Option<Box<HashTable<u32>>>,
    /// Logical bytes of the items.
    weight: u64,
    /// The memory allocated for the `bytes` of all items.
    block_bytes: usize,
    /// An upper bound of the length of any name or value.
    longest: usize,
    large: Option<Box<LargeValues>>,
}

/// Tracks the fields that refer to large values. Few hashes have any, so this is allocated separately.
#[derive(Clone, Default)]
struct LargeValues {
    /// Invariant: the number of values that are references to large values.
    references: usize,
    /// Invariant: the total length of those large values.
    bytes: usize,
    /// The references that were added (1) and removed (-1) since `take_changes`, for the table's reference
    /// counts.
    changes: Vec<(Vec<u8>, i64)>,
}

impl Fields {
    pub fn len(&self) -> usize {
        self.items.len()
    }
    /// Returns the fields in their stored order.
    pub fn items(&self) -> &[Field] {
        &self.items
    }
    /// Logical bytes.
    pub fn weight(&self) -> u64 {
        self.weight
    }
    /// An upper bound of the length of any name or value.
    pub fn longest(&self) -> usize {
        self.longest
    }

    #[inline]
    pub fn allocated_bytes(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| index.allocation_size());
        self.items.capacity() * size_of::<Field>() + self.block_bytes + index
    }
    pub fn encoded_len(&self) -> usize {
        4 + self.weight as usize - self.len() * (FIELD_OVERHEAD as usize - 8)
    }
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.len() as u32);
        for field in &self.items {
            out.put_u32_le(field.name().len() as u32);
            out.put_u32_le(field.value().len() as u32);
            out.put_slice(field.name());
            out.put_slice(field.value());
        }
    }
    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(mut bytes: &[u8], mark: impl Fn(&[u8]) -> u32) -> Option<Fields> {
        let mut fields = Fields::default();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let (name, value) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?);
            let (name, value) = (bytes.split_off(..name as usize)?, bytes.split_off(..value as usize)?);
            fields.set(mark(name), name, value).then_some(())?;
        }
        (bytes.is_empty() && 0 < fields.len()).then_some(fields)
    }

    /// The values that are references.
    pub fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        self.items.iter().filter_map(|field| Reference::parse(field.value())).take(self.reference_count())
    }
    pub fn reference_count(&self) -> usize {
        self.large.as_ref().map_or(0, |large| large.references)
    }
    pub fn referenced_bytes(&self) -> usize {
        self.large.as_ref().map_or(0, |large| large.bytes)
    }
    pub fn take_changes(&mut self) -> Vec<(Vec<u8>, i64)> {
        self.large.as_mut().map_or(Vec::new(), |large| std::mem::take(&mut large.changes))
    }
    #[cold]
    fn note_reference(&mut self, reference: Vec<u8>, change: i64) {
        let large = self.large.get_or_insert_default();
        large.references = large.references.wrapping_add_signed(change as isize);
        let len = Reference::parse(&reference).map_or(0, Reference::len);
        large.bytes = large.bytes.wrapping_add_signed(change as isize * len as isize);
        large.changes.push((reference, change));
    }

    /// The value of `name`, whose mark is `mark`.
    pub fn get(&self, mark: u32, name: &[u8]) -> Option<&[u8]> {
        self.position(mark, name).map(|at| self.items[at].value())
    }

    /// Sets a field. Returns true if it is new.
    pub fn set(&mut self, mark: u32, name: &[u8], value: &[u8]) -> bool {
        self.longest = self.longest.max(name.len()).max(value.len());
        if is_reference(value) {
            self.note_reference(value.to_vec(), 1);
        }
        if let Some(at) = self.position(mark, name) {
            if is_reference(self.items[at].value()) {
                self.note_reference(self.items[at].value().to_vec(), -1);
            }
            let field = &mut self.items[at];
            let start = field.value_start();
            self.weight = self.weight + value.len() as u64 - (field.bytes.len() - start) as u64;
            match &mut field.bytes[start..] {
                old if old.len() == value.len() => old.copy_from_slice(value),
                _ => {
                    let old = std::mem::replace(field, Field::new(mark, name, value));
                    self.block_bytes = self.block_bytes + block(field.bytes.len()) - block(old.bytes.len());
                }
            }
            return false;
        }
        let field = Field::new(mark, name, value);
        self.weight += field.weight();
        self.block_bytes += block(field.bytes.len());
        if self.items.len() < 8 && self.items.len() == self.items.capacity() {
            // Most hashes are small, and doubling would waste up to half.
            self.items.reserve_exact(if self.items.len() < 4 { 2 } else { 1 });
        }
        self.items.push(field);
        let last = self.items.len() - 1;
        match &mut self.index {
            Some(index) => {
                let items = &self.items;
                index.insert_unique(spread(mark), last as u32, |at| spread(items[*at as usize].mark));
            }
            None if ORDERED_MAX <= last => self.build_index(),
            None => {}
        }
        true
    }

    /// Removes a field. Returns true if it existed.
    pub fn remove(&mut self, mark: u32, name: &[u8]) -> bool {
        let Some(at) = self.position(mark, name) else { return false };
        let last = self.items.len() - 1;
        let gone = match &mut self.index {
            None => self.items.remove(at),
            Some(index) => {
                let moved = self.items[last].mark;
                find_position(index, mark, at).expect("every field is in the index").remove();
                if at != last {
                    let mut entry = find_position(index, moved, last).expect("every field is in the index");
                    *entry.get_mut() = at as u32;
                }
                self.items.swap_remove(at)
            }
        };
        self.weight -= gone.weight();
        self.block_bytes -= block(gone.bytes.len());
        if is_reference(gone.value()) {
            self.note_reference(gone.value().to_vec(), -1);
        }
        if last <= ORDERED_MAX {
            self.index = None;
        }
        true
    }

    /// Drops the index and up to `count` fields from the end, and returns how many are left. This frees a
    /// large hash in steps.
    pub fn shed(&mut self, count: usize) -> usize {
        self.index = None;
        self.items.truncate(self.items.len().saturating_sub(count));
        self.items.len()
    }

    /// The index of `name` in `items`.
    pub fn position(&self, mark: u32, name: &[u8]) -> Option<usize> {
        match &self.index {
            None => self.items.iter().position(|f| f.is(mark, name)),
            Some(index) => {
                index.find(spread(mark), |at| self.items[*at as usize].is(mark, name)).map(|at| *at as usize)
            }
        }
    }

    fn build_index(&mut self) {
        let items = &self.items;
        let mut index = HashTable::with_capacity(items.len() + 1);
        for (at, field) in items.iter().enumerate() {
            index.insert_unique(spread(field.mark), at as u32, |at| spread(items[*at as usize].mark));
        }
        self.index = Some(Box::new(index));
    }
}

fn find_position(
    index: &mut HashTable<u32>,
    mark: u32,
    at: usize,
) -> Option<hashbrown::hash_table::OccupiedEntry<'_, u32>> {
    index.find_entry(spread(mark), |p| *p as usize == at).ok()
}

/// Expands a 32-bit mark to a 64-bit hash for `HashTable`, which takes its position from the low bits and its
/// control byte from the high bits.
pub(crate) fn spread(mark: u32) -> u64 {
    u64::from(mark).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Prng;

    fn names(fields: &Fields) -> Vec<String> {
        fields.items().iter().map(|f| String::from_utf8(f.name().to_vec()).unwrap()).collect()
    }

    #[test]
    fn names_of_any_length_keep_their_values() {
        let mut fields = Fields::default();
        for (len, value) in
            (0..20).chain([255, 256]).flat_map(|len| ["abc", "xyz", "", "longer"].map(|it| (len, it)))
        {
            fields.set(1, &vec![0xff; len], value.as_bytes());
            assert_eq!(fields.get(1, &vec![0xff; len]), Some(value.as_bytes()));
        }
        let mut encoded = Vec::new();
        fields.encode(&mut encoded);
        assert_eq!((fields.len(), fields.encoded_len()), (22, encoded.len()));
        assert_eq!(Fields::decode(&encoded, |_| 1).unwrap().weight(), fields.weight());
    }

    #[test]
    fn small_hashes_keep_their_order() {
        let mut fields = Fields::default();
        for name in ["b", "a", "c", "d"] {
            assert!(fields.set(1, name.as_bytes(), b"v"), "equal marks are told apart by name");
        }
        assert!(!fields.set(1, b"a", b"longer value"));
        assert!(fields.remove(1, b"b") && !fields.remove(1, b"b") && !fields.remove(2, b"a"));
        assert_eq!(names(&fields), ["a", "c", "d"]);
        assert_eq!(fields.get(1, b"a"), Some(&b"longer value"[..]));
        assert_eq!(fields.get(1, b"x"), None);
        assert_eq!(fields.weight(), 3 * FIELD_OVERHEAD + 3 + 14);
    }

    #[test]
    fn a_growing_and_shrinking_hash_equals_a_plain_map() {
        let (mut fields, mut plain) = (Fields::default(), std::collections::BTreeMap::new());
        let mut prng = Prng::from_seed(7);
        for round in 0..20_000 {
            let number = prng.below(400);
            // Few marks: collisions are common.
            let (mark, name) = ((number % 50) as u32, number.to_string().into_bytes());
            // The hash alternately grows and shrinks across `ORDERED_MAX`.
            if prng.chance(if (round / 2_000) % 2 == 0 { 7 } else { 2 }, 10) {
                let value = vec![b'v'; prng.below(300) as usize];
                assert_eq!(fields.set(mark, &name, &value), plain.insert(name, value).is_none());
            } else {
                assert_eq!(fields.remove(mark, &name), plain.remove(&name).is_some());
            }
            assert_eq!(fields.index.is_some(), ORDERED_MAX < fields.len());
        }
        assert_eq!(fields.len(), plain.len());
        assert_eq!(fields.weight(), fields.items().iter().map(Field::weight).sum::<u64>());
        for number in 0..400u64 {
            let name = number.to_string().into_bytes();
            assert_eq!(fields.get((number % 50) as u32, &name), plain.get(&name).map(|v| &v[..]));
        }
    }

    #[test]
    fn the_length_of_large_values_follows_every_change() {
        let large = |len| Reference::encode([quorate_resp::blob::Part { chunk: 1, len }; 2]);
        let mut fields = Fields::default();
        for (name, value, expected) in
            [(b"a", large(5), 10), (b"b", large(7), 24), (b"a", large(1), 16), (b"b", vec![0], 2)]
        {
            fields.set(1, name, &value);
            assert_eq!(fields.referenced_bytes(), expected);
        }
        fields.remove(1, b"a");
        assert_eq!(fields.referenced_bytes(), 0);
    }
}
