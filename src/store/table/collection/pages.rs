//! The pages of collections: hidden records that hold one node each.
//!
//! ```text
//! blob::PREFIX · p · collection id u64 · page number u64
//! ```
//! A key's record names its pages by the collection id, so `RENAME` moves none of them. When the record is deleted, replaced or expired,
//! its pages become *orphans*. They stop counting against the memory limit at once, and [`step`] frees them in bounded steps as entries
//! are applied, so all replicas free the same ones. An id is used again only when no page has it.

use super::node::{Key, Node};
use super::tree::Reader;
use super::{Collection, TREES_MAX};
use crate::table::chunks::PREFIX;
use crate::table::record::{RECORD_OVERHEAD, Record, View};
use crate::table::{Place, Table};
use bytes::Buf;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first byte of a page's record in snapshots.
pub(crate) const KIND: u8 = 7;
/// The largest id, page number, count or size that a snapshot may have. Sums of such numbers do not overflow.
pub(super) const NUMBER_MAX: u64 = 1 << 48;
const TAG: u8 = b'p';
const KEY_BYTES: usize = PREFIX.len() + 17;
/// The pages that one step frees, in addition to as many as were created since the last. Changing it needs a new feature level.
const FREED_PER_STEP: usize = 256;

#[derive(Clone)]
pub(crate) struct Page {
    key: [u8; KEY_BYTES],
    contents: Contents,
}

/// Only the pages of a collection that was copied pay for the extra pointer, and only until they change.
#[derive(Clone)]
enum Contents {
    Own(Node),
    Shared(Arc<Node>),
}

impl Page {
    pub fn key(&self) -> &[u8] {
        &self.key
    }
    #[inline(always)]
    pub fn node(&self) -> &Node {
        match &self.contents {
            Contents::Own(node) => node,
            Contents::Shared(node) => node,
        }
    }
    #[inline(always)]
    pub fn node_mut(&mut self) -> &mut Node {
        if let Contents::Shared(_) = self.contents {
            self.unshare();
        }
        let Contents::Own(node) = &mut self.contents else { unreachable!("it is no longer shared") };
        node
    }
    #[cold]
    fn unshare(&mut self) {
        if let Contents::Shared(node) = std::mem::replace(&mut self.contents, Contents::Own(Node::default()))
        {
            self.contents = Contents::Own(Arc::unwrap_or_clone(node));
        }
    }
    /// A page with another key that shares this one's node. Each counts the node's memory, because either may come to
    /// need a copy.
    pub fn share(&mut self, key: [u8; KEY_BYTES]) -> Page {
        if let Contents::Own(node) = &mut self.contents {
            self.contents = Contents::Shared(Arc::new(std::mem::take(node)));
        }
        Page { key, contents: self.contents.clone() }
    }
    /// `None` for a key or bytes that no page can have.
    pub fn decode(key: &[u8], mut bytes: &[u8]) -> Option<Page> {
        let page = Page { key: key.try_into().ok()?, contents: Contents::Own(Node::decode(&mut bytes)?) };
        (bytes.is_empty() && numbers_of(key).is_some()).then_some(page)
    }
}

/// The collection id and the page number, if it is the key of a page.
pub(crate) fn numbers_of(key: &[u8]) -> Option<(u64, u64)> {
    let mut numbers = key.get(PREFIX.len() + 1..)?;
    let (id, number) = (numbers.try_get_u64_le().ok()?, numbers.try_get_u64_le().ok()?);
    (id.max(number) <= NUMBER_MAX && key == key_of(id, number)).then_some((id, number))
}

fn key_of(id: u64, number: u64) -> [u8; KEY_BYTES] {
    let mut key = [TAG; KEY_BYTES];
    key[..PREFIX.len()].copy_from_slice(PREFIX);
    key[KEY_BYTES - 16..KEY_BYTES - 8].copy_from_slice(&id.to_le_bytes());
    key[KEY_BYTES - 8..].copy_from_slice(&number.to_le_bytes());
    key
}

/// The logical bytes of the page that holds this node.
pub(crate) fn weight(node: &Node) -> u64 {
    (KEY_BYTES + node.encoded_len()) as u64 + RECORD_OVERHEAD
}

/// Where a page is in the table.
#[derive(Clone, Copy)]
pub(crate) struct Address {
    pub place: Place,
    pub key: [u8; KEY_BYTES],
}

/// A short form of an [`Address`] within one collection. The page may be gone.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hint {
    pub place: Place,
    number: u32,
}

impl Hint {
    #[inline]
    pub fn address(self, id: u64) -> Address {
        Address { place: self.place, key: key_of(id, self.number.into()) }
    }
}

impl Address {
    pub fn hint(&self) -> Hint {
        Hint { place: self.place, number: (&self.key[KEY_BYTES - 8..]).get_u32_le() }
    }
    pub fn new(table: &Table, id: u64, number: u64) -> Address {
        let key = key_of(id, number);
        Address { place: table.place(&key), key }
    }
    /// The leaf at this address and the key's index in it, if the page still exists and holds the key.
    pub fn find<'t>(&self, table: &'t Table, key: Key<'_>) -> Option<(&'t Node, usize)> {
        match table.find(self.place, &self.key)?.view() {
            View::Page(page) if page.node().is_leaf() => Some((page.node(), page.node().search(key).ok()?)),
            _ => None,
        }
    }
    pub fn node<'t>(&self, table: &'t Table) -> &'t Node {
        match table.find(self.place, &self.key).map(Record::view) {
            Some(View::Page(page)) => page.node(),
            _ => unreachable!("a branch lists only pages that exist"),
        }
    }
    /// The page's record, which may be a stub.
    pub fn peek<'t>(&self, table: &'t Table) -> &'t Record {
        table.peek(self.place, &self.key).expect("a branch lists only pages that exist")
    }
    pub fn insert(&self, table: &mut Table, node: Node) {
        self.put(table, Record::page(self.place.mark, Page { key: self.key, contents: Contents::Own(node) }));
    }
    fn put(&self, table: &mut Table, record: Record) {
        // Remove any record with this key first, because below feature level 3 a client could write any key.
        table.remove(self.place, &self.key);
        table.insert(self.place, record);
    }
}

/// The pages of a table and their owners. The index is derived from the records, and is not stored.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    /// The numbers of the pages, by collection id. No set is empty.
    pages: BTreeMap<u64, BTreeSet<u64>>,
    /// The id of each collection that a key owns, with that key.
    owners: BTreeMap<u64, Box<[u8]>>,
    /// Invariant: the ids that pages have and no owner has.
    orphans: BTreeSet<u64>,
    /// The weight of all pages, less that of the pages that have an owner. It is negative while a snapshot is partly loaded.
    orphan_bytes: i64,
    /// The pages that were created since the last `step`. Every entry ends with a step, so no snapshot needs
    /// this.
    created: usize,
}

impl Index {
    pub fn orphan_bytes(&self) -> u64 {
        self.orphan_bytes.max(0) as u64
    }
    pub fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }
    /// The collections from this id on, with their keys.
    pub fn owners_from(&self, id: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.owners.range(id..).map(|(id, key)| (*id, &**key))
    }
    pub fn take_created(&mut self) -> usize {
        std::mem::take(&mut self.created)
    }

    /// Indexes a record that the table has gained.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        self.count(record, 1);
    }
    /// Removes a record that the table has lost from the index.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        self.count(record, -1);
    }
    #[inline]
    fn count(&mut self, record: &Record, change: i64) {
        match record.cached_view() {
            Some(View::Collection(collection)) if collection.id != 0 => {
                self.count_owner(record.key(), collection, change)
            }
            _ if record.is_page() => self.count_page(record, change),
            _ => {}
        }
    }
    fn count_owner(&mut self, key: &[u8], collection: &Collection, change: i64) {
        let id = collection.id;
        _ = if 0 < change { self.owners.insert(id, key.into()) } else { self.owners.remove(&id) };
        self.add_bytes(-change * collection.page_bytes as i64);
        self.classify(id);
    }
    fn count_page(&mut self, page: &Record, change: i64) {
        let (id, number) = numbers_of(page.key()).expect("a page has the key of one");
        let numbers = self.pages.entry(id).or_default();
        let was_empty = numbers.is_empty();
        _ = if 0 < change { numbers.insert(number) } else { numbers.remove(&number) };
        let is_empty = numbers.is_empty();
        if is_empty {
            self.pages.remove(&id);
        }
        if was_empty || is_empty {
            self.classify(id);
        }
        self.created += usize::from(0 < change);
        self.add_bytes(change * page.weight() as i64);
    }
    fn classify(&mut self, id: u64) {
        let is_orphan = !self.owners.contains_key(&id) && self.pages.contains_key(&id);
        _ = if is_orphan { self.orphans.insert(id) } else { self.orphans.remove(&id) };
    }
    /// Adjusts `orphan_bytes` after pages have grown by `bytes`, or after an owner's total has shrunk by
    /// `bytes`.
    pub fn add_bytes(&mut self, bytes: i64) {
        self.orphan_bytes = self.orphan_bytes.wrapping_add(bytes);
    }

    fn numbers(&self, id: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.pages.get(&id).into_iter().flatten().copied()
    }
    fn unused_id(&self) -> u64 {
        1 + self
            .pages
            .last_key_value()
            .map_or(0, |(id, _)| *id)
            .max(self.owners.last_key_value().map_or(0, |(id, _)| *id))
    }
    /// Assigns an id to the collection at `key`, which is in the table and has none.
    pub(crate) fn add_owner(&mut self, key: &[u8]) -> u64 {
        let id = self.unused_id();
        self.owners.insert(id, key.into());
        id
    }
    pub(crate) fn unused_number(&self, id: u64) -> u64 {
        self.numbers(id).next_back().map_or(0, |last| last + 1)
    }
}

/// Frees some orphans. Call it whenever an entry has stopped changing records, before `blob::collect::step`.
#[inline]
pub(crate) fn step(table: &mut Table) {
    let created = table.pages_mut().take_created();
    if table.pages().has_orphans() {
        free(table, FREED_PER_STEP + created);
    }
}

#[inline(never)]
fn free(table: &mut Table, count: usize) {
    let index = table.pages();
    let pages = index.orphans.iter().flat_map(|id| index.numbers(*id).map(|number| (*id, number)));
    for (id, number) in Vec::from_iter(pages.take(count)) {
        let address = Address::new(table, id, number);
        table.remove(address.place, &address.key);
    }
}

/// Gives the clone of a record its own pages, which share their nodes with the original's. The caller must put the record into the table.
pub(crate) fn copy(table: &mut Table, record: &mut Record) {
    let Some(collection) = record.collection_mut().filter(|collection| collection.id != 0) else { return };
    let (from, to) = (collection.id, table.pages().unused_id());
    for number in table.pages().numbers(from).collect::<Vec<_>>() {
        let (source, target) = (Address::new(table, from, number), Address::new(table, to, number));
        let page = table.buckets.find_mut(source.place, |record| record.key() == source.key);
        let page = page.expect("the index lists only pages that exist");
        let copy = match page.digest().filter(|_| page.is_cold()) {
            Some(digest) => page.stub(target.place.mark, &target.key, digest),
            None => Record::page(target.place.mark, page.page_mut().expect("it is a page").share(target.key)),
        };
        target.put(table, copy);
        table.relieve();
    }
    collection.id = to;
}

/// Panics unless the index describes the records, and each collection has exactly the pages that its trees list.
pub(crate) fn check<'r>(table: &Table, records: impl Iterator<Item = &'r Record>) {
    let mut expected = Index::default();
    for record in records {
        expected.add(record);
        if let Some(View::Collection(collection)) = record.cached_view() {
            let (reader, id) = (Reader::new(table, collection), collection.id);
            let listed: u64 = (0..TREES_MAX).map(|tree| reader.tree(tree).check()).sum();
            let stored = table.pages().numbers(id).map(|n| weight(Address::new(table, id, n).node(table)));
            assert_eq!((listed, stored.sum()), (collection.page_bytes, collection.page_bytes));
        }
    }
    expected.created = table.pages().created;
    assert_eq!(*table.pages(), expected);
}
