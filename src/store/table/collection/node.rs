//! [`Node`]: one node of a collection's tree. Leaves and branches have the same layout.

use super::pages::NUMBER_MAX;
use crate::table::footprint::block;
use crate::table::prefetch::{self, Lines};
use bytes::{Buf, BufMut};
use quorate_core::base::prefetch::LINE_BYTES;
use quorate_resp::blob::{Reference, is_reference};
use siphasher::sip::SipHasher13;
use std::cmp::Ordering;
use std::ops::Range;

/// A node with more entries or more bytes is split.
pub(crate) const ENTRIES_MAX: usize = 128;
const BYTES_MAX: usize = 8 << 10;
/// The bytes of an encoded node before its entries, and of an encoded entry before its name.
const HEADER_BYTES: usize = 5;
const ENTRY_BYTES: usize = 16;
/// The length of a value, which precedes each entry in `Node::data`.
const LENGTH_BYTES: usize = 4;
/// The value of a branch's entry.
const CHILD_BYTES: usize = 16;

/// The maximum number of entries to prefetch. The processor prefetches a longer range by itself.
const PREFETCHED_MAX: usize = 16;
/// The number of slots in a cache line.
const LINE_SLOTS: usize = LINE_BYTES / size_of::<Slot>();

pub(crate) static EMPTY: Node = Node::new(0);

/// Entries are sorted by `order`, then by `name`. Comparing `order` reads no other memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Key<'a> {
    /// A hash, a score, a time or a number, depending on the tree.
    pub order: u64,
    pub name: &'a [u8],
}

impl<'a> Key<'a> {
    /// The bits of the order of [`Key::hashed`]. A cursor that holds them survives a conversion to a double.
    pub const HASH_BITS: u32 = 48;

    pub fn new(order: u64, name: &'a [u8]) -> Key<'a> {
        Key { order, name }
    }
    /// Returns the shortest key between this separator and `first`, the least key that the separator covers.
    /// The result is a prefix of `first`, and never longer than the separator.
    pub fn toward(self, first: Key<'a>) -> Key<'a> {
        let common = self.name.iter().zip(first.name).take_while(|(a, b)| a == b).count();
        let len = if self.order == first.order { self.name.len().min(common + 1) } else { 0 };
        Key::new(first.order, &first.name[..len.min(first.name.len())])
    }
    /// The key of a member or a field, whose order is a scan cursor. The hash has a fixed key, so that a backup can be restored into
    /// another cluster. Collisions only cost a comparison of names.
    pub fn hashed(name: &'a [u8]) -> Key<'a> {
        Key { order: SipHasher13::new().hash(name) >> (64 - Key::HASH_BITS), name }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub key: Key<'a>,
    pub value: &'a [u8],
}

/// What a branch knows of a child: its page, and the number of leaf entries below it.
#[derive(Clone, Copy)]
pub(crate) struct Child {
    pub page: u64,
    pub count: usize,
}

impl Child {
    fn decode(value: &[u8]) -> Child {
        let number = |at: usize| u64::from_le_bytes(*value[at..].first_chunk().expect("it has two numbers"));
        Child { page: number(0), count: number(8) as usize }
    }
    pub fn encode(self) -> [u8; CHILD_BYTES] {
        (u128::from(self.page) | (self.count as u128) << 64).to_le_bytes()
    }
}

/// Like `cmp`. Names of equal order are mostly short or differ early, so a call of `memcmp` would cost more than the comparison.
#[inline(always)]
fn compare(mut a: &[u8], mut b: &[u8]) -> Ordering {
    for _ in 0..3 {
        let Some(((x, after_x), (y, after_y))) = a.split_first_chunk().zip(b.split_first_chunk()) else {
            break;
        };
        if x != y {
            return u64::from_be_bytes(*x).cmp(&u64::from_be_bytes(*y));
        }
        (a, b) = (after_x, after_y);
    }
    if a.is_empty() || b.is_empty() { a.len().cmp(&b.len()) } else { a.cmp(b) }
}

/// Locates one entry in `Node::data`.
#[derive(Clone, Copy)]
struct Slot {
    order: u64,
    /// Where the name begins in `Node::data`.
    at: u32,
    name_len: u32,
}

#[derive(Clone, Default)]
pub(crate) struct Node {
    /// 0 for a leaf.
    height: u8,
    /// Invariant: the number of values that are references to large values. A branch has none.
    references: u32,
    /// Invariant: the number of leaf entries in this node or below it.
    total: usize,
    /// Invariant: the encoded bytes of its entries.
    bytes: usize,
    /// In the order of the entries. The key of a branch's first entry has no meaning.
    slots: Vec<Slot>,
    /// Value length, name and value of each entry, in the order of their arrival. Removed entries stay until `compact`.
    data: Vec<u8>,
}

impl Node {
    pub(crate) const fn new(height: u8) -> Node {
        Node { height, references: 0, total: 0, bytes: 0, slots: Vec::new(), data: Vec::new() }
    }
    pub(crate) fn height(&self) -> u8 {
        self.height
    }
    pub(crate) fn is_leaf(&self) -> bool {
        self.height == 0
    }
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }
    pub(crate) fn total(&self) -> usize {
        self.total
    }
    #[inline]
    pub(crate) fn entry(&self, index: usize) -> Entry<'_> {
        let slot = self.slots[index];
        Entry { key: Key::new(slot.order, self.name(slot)), value: &self.data[self.value_range(slot)] }
    }
    #[inline]
    pub(crate) fn child(&self, index: usize) -> Child {
        Child::decode(&self.data[self.value_range(self.slots[index])])
    }
    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        (0..self.len()).map(|index| self.entry(index))
    }
    /// The values that are references to large values.
    pub fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        let values = if self.has_references() { self.len() } else { 0 };
        self.entries().take(values).filter_map(|entry| Reference::parse(entry.value))
    }
    pub fn has_references(&self) -> bool {
        0 < self.references
    }
    fn count_reference(&self, value: &[u8]) -> u32 {
        u32::from(self.is_leaf() && is_reference(value))
    }
    /// The work of copying the node or moving it to another page. The work for an ordinary node was already
    /// charged to the changes that filled or emptied it.
    pub(crate) fn moving_work(&self) -> u64 {
        if self.is_leaf() {
            crate::table::work::of_references(self.references())
        } else {
            crate::table::work::of_bytes(self.bytes.saturating_sub(2 * BYTES_MAX))
        }
    }
    fn name(&self, slot: Slot) -> &[u8] {
        &self.data[slot.at as usize..][..slot.name_len as usize]
    }
    #[inline]
    fn value_range(&self, slot: Slot) -> Range<usize> {
        let len = self.data[..slot.at as usize].last_chunk().expect("a length precedes the name");
        let start = slot.at as usize + slot.name_len as usize;
        start..start + u32::from_le_bytes(*len) as usize
    }

    /// The cache lines that a search reads first.
    #[inline(always)]
    pub(crate) fn slot_lines(&self) -> Lines {
        Lines::of(&self.slots[..])
    }
    /// Starts loading what the next command on a short node probably touches: its first entries, and its end.
    pub(crate) fn prefetch_first(&self) {
        Lines::of(&self.slots[..]).prefetch_first();
        Lines::of(&self.data[..]).prefetch_first();
        Lines::of(&self.data[self.data.len()..]).prefetch_first();
    }
    /// Prefetches those of these entries that exist. Otherwise the read of each would wait for the length of
    /// the previous one.
    pub(crate) fn prefetch_entries(&self, indices: Range<usize>) {
        indices.take(PREFETCHED_MAX).for_each(|index| Lines::of(self.bytes_near(index)).prefetch());
    }
    /// The entry or child that a search for this order will probably find. It reads no name.
    pub(crate) fn guess(&self, order: u64) -> usize {
        self.slots.get(1..).map_or(0, |slots| slots.partition_point(|slot| slot.order <= order))
    }
    /// Whether `order` is between the orders of the node's first and last entries.
    pub(crate) fn spans(&self, order: u64) -> bool {
        let ends = self.slots.first().zip(self.slots.last());
        ends.is_some_and(|(first, last)| (first.order..=last.order).contains(&order))
    }
    /// The approximate bytes of an entry, for prefetching. This reads none of them.
    pub(crate) fn bytes_near(&self, index: usize) -> &[u8] {
        let Some(slot) = self.slots.get(index) else { return &[] };
        let rest = &self.data[slot.at as usize - LENGTH_BYTES..];
        &rest[..rest.len().min(self.bytes / self.len())]
    }
    /// Whether the node needs no split after a value has grown from `old` to `new` bytes.
    pub(crate) fn has_space(&self, old: usize, new: usize) -> bool {
        self.len() <= ENTRIES_MAX && self.bytes + new <= BYTES_MAX + old
    }

    /// How many of these entries can be inserted before the node may need a split, which is at least one.
    pub(crate) fn count_until_full(&self, entries: &[Entry<'_>]) -> usize {
        let mut bytes = self.bytes;
        let fitting = entries.iter().take(ENTRIES_MAX.saturating_sub(self.len())).take_while(|entry| {
            bytes += ENTRY_BYTES + entry.key.name.len() + entry.value.len();
            bytes <= BYTES_MAX
        });
        entries.len().min(fitting.count() + 1)
    }

    /// Like `search` for a key that is not before entry `start`, and usually near it. `None` if the key may be beyond this leaf.
    pub(crate) fn search_from(&self, start: usize, key: Key<'_>) -> Option<Result<usize, usize>> {
        self.slots.last().filter(|last| key.order < last.order)?;
        let at = start + self.slots[start..].iter().take_while(|slot| slot.order < key.order).count();
        Some(match self.slots[at] {
            slot if slot.order != key.order => Err(at),
            slot if self.name(slot) == key.name => Ok(at),
            _ => self.search_among(&self.slots, key),
        })
    }
    /// Where the key is in a leaf, or where it belongs.
    pub(crate) fn search(&self, key: Key<'_>) -> Result<usize, usize> {
        // A leaf is rarely in the cache, and each step of the search would wait for a line of its own.
        self.slots.iter().step_by(LINE_SLOTS).for_each(prefetch::word);
        self.search_among(&self.slots, key)
    }
    /// The child of a branch that covers the key.
    pub(crate) fn child_of_key(&self, key: Key<'_>) -> usize {
        self.search_among(&self.slots[1..], key).map_or_else(|after| after, |at| at + 1)
    }
    fn search_among(&self, slots: &[Slot], key: Key<'_>) -> Result<usize, usize> {
        // Hashed orders are nearly always distinct, and a search by order alone has no branch to mispredict.
        let at = slots.partition_point(|slot| slot.order < key.order);
        let Some(first) = slots.get(at).filter(|slot| slot.order == key.order) else { return Err(at) };
        let by_name = |slot: &Slot| compare(self.name(*slot), key.name);
        match by_name(first) {
            Ordering::Equal => return Ok(at),
            Ordering::Greater => return Err(at),
            Ordering::Less => {}
        }
        let equal = &slots[at..][..slots[at..].partition_point(|slot| slot.order == key.order)];
        if equal.last().is_some_and(|last| by_name(last).is_lt()) {
            return Err(at + equal.len());
        }
        equal.binary_search_by(by_name).map(|found| at + found).map_err(|place| at + place)
    }
    /// The number of leaf entries below the children of a branch that come before `index`.
    pub(crate) fn count_before(&self, index: usize) -> usize {
        let sum = |children: Range<usize>| children.map(|at| self.child(at).count).sum::<usize>();
        if index < self.len() / 2 { sum(0..index) } else { self.total - sum(index..self.len()) }
    }
    /// The child of a branch that holds the leaf entry with this rank (its index among all leaf entries below
    /// the branch), and the rank within that child. The rank after the last entry belongs to the last child.
    pub(crate) fn child_of_rank(&self, rank: usize) -> (usize, usize) {
        if rank < self.total / 2 {
            let (mut index, mut left) = (0, rank);
            while let Some(rest) = left.checked_sub(self.child(index).count) {
                (index, left) = (index + 1, rest);
            }
            return (index, left);
        }
        let (mut index, mut start) = (self.len(), self.total);
        loop {
            index -= 1;
            start -= self.child(index).count;
            if start <= rank {
                return (index, rank - start);
            }
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, index: usize, Entry { key, value }: Entry<'_>) {
        self.data.reserve(LENGTH_BYTES + key.name.len() + value.len());
        self.data.extend_from_slice(&(value.len() as u32).to_le_bytes());
        let slot = Slot { order: key.order, at: self.data.len() as u32, name_len: key.name.len() as u32 };
        if !key.name.is_empty() {
            self.data.extend_from_slice(key.name);
        }
        self.data.extend_from_slice(value);
        self.slots.insert(index, slot);
        self.bytes += ENTRY_BYTES + key.name.len() + value.len();
        self.total += self.count_of(value);
        self.references += self.count_reference(value);
    }
    pub(crate) fn insert_all(&mut self, index: usize, entries: &[Entry<'_>]) {
        if 1 < entries.len() {
            self.slots.reserve(entries.len());
            self.data
                .reserve(entries.iter().map(|it| LENGTH_BYTES + it.key.name.len() + it.value.len()).sum());
        }
        entries.iter().zip(index..).for_each(|(entry, at)| self.insert(at, *entry));
    }
    pub(crate) fn remove(&mut self, indices: Range<usize>) {
        if 1 < indices.len() && indices.len() == self.len() {
            *self = Node::new(self.height);
            return;
        }
        for index in indices.clone() {
            let Entry { key, value } = self.entry(index);
            let (bytes, count) = (ENTRY_BYTES + key.name.len() + value.len(), self.count_of(value));
            self.references -= self.count_reference(value);
            self.bytes -= bytes;
            self.total -= count;
        }
        self.slots.drain(indices);
        if 2 * self.bytes + 256 < self.data.len() {
            self.compact();
        }
    }
    /// Replaces an entry with one that has the same key.
    pub(crate) fn replace(&mut self, index: usize, entry: Entry<'_>) {
        let value = self.value_range(self.slots[index]);
        if value.len() == entry.value.len() {
            self.references += self.count_reference(entry.value);
            self.references -= self.count_reference(&self.data[value.clone()]);
            self.data[value].copy_from_slice(entry.value);
        } else {
            self.remove(index..index + 1);
            self.insert(index, entry);
        }
    }
    /// Replaces the key of a branch's entry.
    pub(crate) fn set_key(&mut self, index: usize, key: Key<'_>) {
        let child = self.child(index).encode();
        self.remove(index..index + 1);
        self.insert(index, Entry { key, value: &child });
    }
    pub(crate) fn set_count(&mut self, index: usize, count: usize) {
        let (child, value) = (self.child(index), self.value_range(self.slots[index]));
        self.total = self.total - child.count + count;
        self.data[value].copy_from_slice(&Child { count, ..child }.encode());
    }
    /// Moves the entries from `index` on into a new node.
    pub(crate) fn split_off(&mut self, index: usize) -> Node {
        // Move the short part and leave a long entry in place. Otherwise each short entry that is inserted
        // beside the long one would copy it.
        let is_short = |part: Range<usize>| {
            let lengths = part.map(|at| self.entry(at)).map(|entry| entry.key.name.len() + entry.value.len());
            2 * BYTES_MAX < self.bytes && lengths.sum::<usize>() < self.bytes / 16
        };
        if let Some(part) = [0..index, index..self.len()].into_iter().find(|part| is_short(part.clone())) {
            let (short, is_left) = (self.copy(part.clone()), part.start == 0);
            self.remove(part);
            return if is_left { std::mem::replace(self, short) } else { short };
        }
        let right = self.copy(index..self.len());
        *self = self.copy(0..index);
        right
    }
    /// Appends the entries of its right sibling, whose lower bound is `separator`.
    pub(crate) fn append(&mut self, right: &Node, separator: Key<'_>) {
        for (index, entry) in right.entries().enumerate() {
            let key = if index == 0 && !right.is_leaf() { separator } else { entry.key };
            self.insert(self.len(), Entry { key, ..entry });
        }
    }
    fn count_of(&self, value: &[u8]) -> usize {
        if self.is_leaf() { 1 } else { Child::decode(value).count }
    }
    fn compact(&mut self) {
        *self = self.copy(0..self.len());
    }
    fn copy(&self, indices: Range<usize>) -> Node {
        let span = |slot: &Slot| slot.at as usize - LENGTH_BYTES..self.value_range(*slot).end;
        let mut slots = self.slots[indices].to_vec();
        let mut data = Vec::with_capacity(slots.iter().map(|slot| span(slot).len()).sum());
        // Entries that have arrived in their order are copied together.
        let mut run = 0..0;
        for slot in &mut slots {
            let span = span(slot);
            if span.start != run.end {
                data.extend_from_slice(&self.data[std::mem::replace(&mut run, span.start..span.start)]);
            }
            slot.at = (data.len() + run.len() + LENGTH_BYTES) as u32;
            run.end = span.end;
        }
        data.extend_from_slice(&self.data[run]);
        let bytes = data.len() + (ENTRY_BYTES - LENGTH_BYTES) * slots.len();
        let mut node = Node { total: slots.len(), bytes, slots, data, ..Node::new(self.height) };
        if !self.is_leaf() || self.has_references() {
            node.total = node.entries().map(|entry| self.count_of(entry.value)).sum();
            node.references = node.entries().map(|entry| self.count_reference(entry.value)).sum();
        }
        node
    }

    /// Where to split the node, if the entry at `index` has made it too large. Growth at either end usually continues there, so such a
    /// split leaves the other part almost full.
    pub(crate) fn split_point(&self, index: usize) -> Option<usize> {
        let part_min = if self.is_leaf() { 1 } else { 2 };
        if (self.len() <= ENTRIES_MAX && self.bytes <= BYTES_MAX) || self.len() < 2 * part_min {
            return None;
        }
        let eighths = match index {
            _ if 2 * BYTES_MAX < self.bytes => 4,
            _ if index + 1 == self.len() => 7,
            _ if index < part_min => 1,
            _ => 4,
        };
        let mut bytes = 0;
        let left = self.slots.iter().take_while(|slot| {
            bytes += ENTRY_BYTES + self.value_range(**slot).end - slot.at as usize;
            bytes <= self.bytes * eighths / 8
        });
        Some(left.count().clamp(part_min, self.len() - part_min))
    }
    /// The shortest key that is above all keys before `index` and not above the key at `index`.
    pub(crate) fn separator(&self, index: usize) -> Key<'_> {
        let (left, right) = (self.entry(index - 1).key, self.entry(index).key);
        let len = match () {
            _ if !self.is_leaf() => right.name.len(),
            _ if left.order != right.order => 0,
            _ => 1 + left.name.iter().zip(right.name).take_while(|(a, b)| a == b).count(),
        };
        Key::new(right.order, &right.name[..len.min(right.name.len())])
    }
    /// Whether the node should be merged with a sibling. A root with one child must be replaced by that
    /// child, however long the child's key is.
    pub(crate) fn is_sparse(&self) -> bool {
        let has_one_child = !self.is_leaf() && self.len() == 1;
        has_one_child || (self.len() <= ENTRIES_MAX / 4 && self.bytes <= BYTES_MAX / 4)
    }
    /// Whether both fit one node with space to spare, so that the next insertion does not split it again.
    pub(crate) fn can_merge(&self, other: &Node) -> bool {
        self.len() + other.len() <= ENTRIES_MAX * 3 / 4 && self.bytes + other.bytes <= BYTES_MAX * 3 / 4
    }

    #[inline]
    pub fn allocated_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>() + block(self.data.capacity())
    }
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.bytes
    }
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.height);
        out.put_u32_le(self.len() as u32);
        for slot in &self.slots {
            let value = self.value_range(*slot);
            let lengths = u64::from(slot.name_len) | (value.len() as u64) << 32;
            out.put_u128_le(u128::from(slot.order) | u128::from(lengths) << 64);
            out.put_slice(&self.data[slot.at as usize..value.end]);
        }
    }
    /// Reads a node from the beginning of `bytes`. `None` for bytes that `encode` cannot have written.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Node> {
        let mut header = bytes.split_off(..HEADER_BYTES)?;
        let (mut node, len) = (Node::new(header.get_u8()), header.get_u32_le() as usize);
        if ENTRIES_MAX < len || (len == 0 && !node.is_leaf()) {
            return None;
        }
        for index in 0..len {
            let mut header = bytes.split_off(..ENTRY_BYTES)?;
            let (order, name, value) = (header.get_u64_le(), header.get_u32_le(), header.get_u32_le());
            let (name, value) = (bytes.split_off(..name as usize)?, bytes.split_off(..value as usize)?);
            let is_child = || {
                value.len() == CHILD_BYTES && (1..=NUMBER_MAX).contains(&(Child::decode(value).count as u64))
            };
            if !node.is_leaf() && !is_child() {
                return None;
            }
            node.insert(index, Entry { key: Key::new(order, name), value });
        }
        node.data.shrink_to_fit();
        Some(node)
    }
}
