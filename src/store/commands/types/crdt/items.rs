//! Stores the CRDT items (see `item`) in one hidden collection, so that snapshots, backups and the memory
//! quota cover them.
//!
//! An *item* is a string, a field, a member or a key's deadline. It has one *version* for each write that no
//! other has superseded, and a *dot* (a replica and a counter) identifies that write. An item's `order` is
//! the hash of its key.
//!
//! ```text
//! key      blob::PREFIX · e
//! meta     replica u8 · clock u64 · version vector · is admitted u8, if it has joined later
//! tree 0   (hash of the key, name) -> versions     so a key's items, and a Merkle leaf's, are consecutive
//! tree 1   the answers that a repair has received and not yet merged
//! ```

use super::Replica;
use super::item::{Change, Content, Item, Kind, Name, Overwrite, Plain, Version};
use crate::commands::state::State;
use crate::commands::state::crdt::merkle::MerkleTree;
use crate::commands::types::collection::editor::Editor;
use crate::table::chunks::PREFIX;
use crate::table::collection::node::Entry;
use crate::table::collection::pages::{Address, Hint};
use crate::table::collection::{Key, Reader, Type};
use crate::table::prefetch::{self, Group};
use crate::table::work;
use bytes::{Buf, BufMut};
use quorate_core::base::NodeId;
use quorate_core::wire::crdt::{Dot, VersionVector};

const KEY: [u8; PREFIX.len() + 1] = {
    let mut key = [b'e'; PREFIX.len() + 1];
    *key.first_chunk_mut().expect("it is longer") = *PREFIX;
    key
};
pub(super) const ITEMS: usize = 0;
pub(super) const STAGED: usize = 1;
/// The most leaf hints. A hint remembers the leaf page for a range of key hashes. Below this limit there is
/// about one for each item.
const LEAF_HINTS_MAX: usize = 1 << 20;

pub(super) fn reader(state: &State) -> Reader<'_> {
    crate::commands::types::collection::read(state, &KEY, Type::Hash)
        .ok()
        .flatten()
        .unwrap_or(Reader::empty(&state.table))
}

pub(super) fn editor(state: &mut State) -> Editor<'_> {
    Editor::open(state, &KEY, Type::Hash).expect("no command can name the key")
}

fn order(key: &[u8]) -> u64 {
    Key::hashed(key).order
}

fn decode(state: &State, name: Name<'_>, bytes: &[u8]) -> Item {
    measure(state, name, bytes);
    Item::decode(bytes)
}

fn measure(state: &State, name: Name<'_>, bytes: &[u8]) {
    state.measure(work::LOOKUP + work::of_bytes(name.key.len() + name.element.len() + bytes.len()));
}

/// Returns which of `count` equal ranges of key hashes contains `order`.
fn range_of(order: u64, count: usize) -> usize {
    (((order >> (Key::HASH_BITS - 32)) * count as u64) >> 32) as usize
}

pub(super) fn get(state: &State, name: Name<'_>) -> Item {
    reader(state)
        .tree(ITEMS)
        .get(Key::new(order(name.key), &name.encode()))
        .map(|bytes| decode(state, name, bytes))
        .unwrap_or_default()
}

/// The items of a key, from the kind `from` on.
pub(super) fn of_key<'s>(state: &'s State, key: &[u8], from: Kind) -> impl Iterator<Item = (Name<'s>, Item)> {
    let tree = reader(state).tree(ITEMS);
    let first = tree.rank(Key::new(order(key), &Name::of(key, from).encode()));
    tree.range(first..tree.len()).map_while(move |entry| {
        Name::decode(entry.key.name)
            .filter(|name| name.key == key)
            .map(|name| (name, decode(state, name, entry.value)))
    })
}

impl Replica {
    /// Loads the replica's id, clock, vector and flags from the collection's metadata, and indexes the items.
    pub(super) fn read_items(&mut self, state: &State) {
        let reader = reader(state);
        let mut meta = reader.meta();
        self.me = NodeId(meta.try_get_u8().unwrap_or(0));
        self.clock = meta.try_get_u64_le().unwrap_or(0);
        self.stored_clock = self.clock;
        self.vector = VersionVector::decode(&mut meta).unwrap_or_default();
        self.is_admitted = meta.first().map(|flag| *flag != 0);
        self.is_rebuilding = meta.get(1).is_some();
        self.index_items(state);
    }

    /// Rebuilds the Merkle tree and the other indexes that are derived from the items.
    pub(super) fn index_items(&mut self, state: &State) {
        self.tree = MerkleTree::new(state.table.key_check(), state.table.bits());
        (self.tombstones, self.elements, self.deadline_items, self.hidden) = Default::default();
        let before = self.vector.total().saturating_sub(1);
        for entry in reader(state).tree(ITEMS).iter() {
            let item = Item::decode(entry.value);
            self.tree.toggle(entry.key.order, item.dots(), before);
            self.tombstones.extend(item.tombstones().map(|version| (version.dot, entry.key.name.into())));
            if let Some(name) = Name::decode(entry.key.name) {
                self.count_item(entry.key.order, name.kind, &Item::default(), &item);
                if name.kind == Kind::Deadline {
                    self.hidden.update(state, name.key);
                }
            }
        }
    }

    /// Starts loading the items and Merkle nodes of these keys into the CPU cache, and updates the leaf hints
    /// that were wrong.
    pub(super) fn prefetch(&mut self, state: &State, keys: &[&[u8]]) {
        let (tree, (hints, id)) = (reader(state).tree(ITEMS), &mut self.leaves);
        let count = (tree.len() / 2).next_power_of_two().min(LEAF_HINTS_MAX);
        if !(count..=4 * count).contains(&hints.len()) {
            *hints = vec![Hint::default(); count];
        }
        *id = tree.id();
        let (mut orders, count) = (Group::new(), hints.len());
        for order in keys.iter().map(|key| order(key)) {
            prefetch::word(&hints[range_of(order, count)]);
            self.tree.prefetch(order);
            orders.push(order);
        }
        let leaves: Group<Hint> = orders.iter().map(|order| hints[range_of(*order, count)]).collect();
        let missed;
        (missed, self.upcoming) = tree.prefetch_in(&leaves, &orders);
        if missed.is_empty() {
            return;
        }
        for (leaf, order) in tree.prefetch(&missed).iter().zip(&missed) {
            hints[range_of(*order, count)] = leaf.hint();
        }
    }

    /// The leaf that probably holds the items with this `order`. It also advances the prefetching by one
    /// step.
    fn leaf_hint(&self, order: u64) -> Option<Address> {
        self.upcoming.step();
        let (hints, id) = &self.leaves;
        Some(hints.get(range_of(order, hints.len()))?.address(*id))
    }

    /// A fast path for `item` followed by `put`, without decoding. It applies if the item's only version is a
    /// plain value that `supersedes` accepts. Returns whether the value differs, or `None` if it did not
    /// apply.
    pub(super) fn overwrite(
        &mut self,
        state: &mut State,
        new: &Overwrite<'_>,
        supersedes: impl Fn(Dot) -> bool,
    ) -> Option<bool> {
        let key = Key::new(order(new.name.key), new.encoded_name);
        let leaf = self.leaf_hint(key.order)?;
        let (node, index) = leaf.find(&state.table, key)?;
        let mut rest = node.entry(index).value;
        let old = Plain::decode(&mut rest).filter(|old| rest.is_empty() && supersedes(old.dot))?;
        measure(state, new.name, old.encoded);
        let (total, differs, value) =
            (self.vector.total(), old.value != new.version.value, new.version.encoded);
        self.tree.toggle(key.order, [old.dot, new.version.dot], total);
        if old.encoded.len() == value.len() && node.has_space(0, 0) {
            state.table.update_page(leaf.place, &leaf.key, |node| node.replace(index, Entry { key, value }));
        } else {
            editor(state).put_near(Some(leaf), ITEMS, key, value);
        }
        Some(differs)
    }

    /// Gives an item a value that supersedes all its versions.
    pub(super) fn assign(&mut self, state: &mut State, name: Name<'_>, value: &[u8]) {
        // Encode the change into the unsent update first, and store the item from those same bytes.
        if let Some((context, mut changes)) =
            self.unsent.take_if(|(_, all)| all.len() <= super::UPDATE_BYTES_MAX)
        {
            let (start, dot) = (changes.len(), self.next_dot());
            Overwrite::encode(&mut changes, name, (dot, self.clock), value);
            let change = Overwrite::decode(&mut &changes[start..]);
            let is_done = change.and_then(|change| self.overwrite(state, &change, |_| true)).is_some();
            if !is_done {
                changes.truncate(start);
            }
            self.unsent = Some((context, changes));
            if is_done {
                return self.vector.insert(dot);
            }
        }
        let old = self.item(state, name);
        self.write(state, (name, &old), (Content::Value(value.to_vec()), self.clock), |_| false);
    }

    /// Like `get`, and faster for an item that exists and was prefetched.
    pub(super) fn item(&self, state: &State, name: Name<'_>) -> Item {
        let order = order(name.key);
        match self.leaf_hint(order).and_then(|leaf| leaf.find(&state.table, Key::new(order, &name.encode())))
        {
            Some((leaf, index)) => decode(state, name, leaf.entry(index).value),
            None => get(state, name),
        }
    }

    /// False if all fields and members of the key are deleted. That saves a walk over their tombstones.
    pub(super) fn may_have_elements(&self, key: &[u8]) -> bool {
        !self.elements.is_empty() && self.elements.contains_key(&order(key))
    }

    /// Updates `deadline_items` and `elements` for an item that changes from `old` to `new`.
    fn count_item(&mut self, order: u64, kind: Kind, old: &Item, new: &Item) {
        if kind == Kind::Deadline {
            self.deadline_items =
                self.deadline_items + usize::from(old.0.is_empty()) - usize::from(new.0.is_empty());
        }
        if matches!(kind, Kind::Field | Kind::Member) && old.is_deleted() != new.is_deleted() {
            let count = self.elements.entry(order).or_default();
            *count = if new.is_deleted() { *count - 1 } else { *count + 1 };
            if *count == 0 {
                self.elements.remove(&order);
            }
        }
    }

    pub(super) fn write_meta(&mut self, state: &mut State) {
        self.stored_clock = self.clock;
        let mut meta = vec![self.me.0];
        meta.put_u64_le(self.clock);
        self.vector.encode(&mut meta);
        meta.extend(self.is_admitted.map(u8::from));
        meta.extend(self.is_rebuilding.then_some(1));
        editor(state).set_meta(&meta);
    }

    /// Replaces the item `old`. Call it before the vector includes the new versions.
    pub(super) fn put(&mut self, state: &mut State, name: Name<'_>, old: &Item, new: &Item) {
        let (order, kind, name, total) = (order(name.key), name.kind, name.encode(), self.vector.total());
        self.count_item(order, kind, old, new);
        self.tree.toggle(order, old.dots().chain(new.dots()), total);
        old.tombstones().for_each(|version| _ = self.tombstones.remove(&version.dot));
        self.tombstones.extend(new.tombstones().map(|version| (version.dot, name[..].into())));
        if new.0.is_empty() {
            editor(state).remove(ITEMS, Key::new(order, &name));
        } else {
            editor(state).put_near(self.leaf_hint(order), ITEMS, Key::new(order, &name), &new.encode());
        }
    }

    /// The dot of this replica's next write.
    pub(super) fn next_dot(&self) -> Dot {
        Dot { node: self.me, counter: self.vector.get(self.me) + 1 }
    }

    /// Adds a write of this replica to the item `old`. The write supersedes the versions that `is_kept`
    /// rejects.
    pub(super) fn write(
        &mut self,
        state: &mut State,
        (name, old): (Name<'_>, &Item),
        (content, time): (Content, u64),
        is_kept: impl Fn(&Version) -> bool,
    ) {
        let resets = if matches!(content, Content::Count(_)) { Vec::new() } else { old.resets() };
        let version = Version { dot: self.next_dot(), time, resets, content };
        self.write_version(state, (name, old), version, is_kept);
    }

    /// Like `write`, for a version with the next dot. Returns the new item.
    pub(super) fn write_version(
        &mut self,
        state: &mut State,
        (name, old): (Name<'_>, &Item),
        version: Version,
        is_kept: impl Fn(&Version) -> bool,
    ) -> Item {
        let (dot, mut new) = (version.dot, Item(old.0.iter().filter(|one| is_kept(one)).cloned().collect()));
        new.insert(version);
        self.put(state, name, old, &new);
        let (_, changes) = self.unsent.get_or_insert_with(|| (self.vector.clone(), Vec::new()));
        if changes.len() <= super::UPDATE_BYTES_MAX
            && let Some(version) = new.0.iter().find(|version| version.dot == dot)
        {
            Change::encode(changes, &name.encode(), &new, version);
        }
        self.vector.insert(dot);
        new
    }
}
