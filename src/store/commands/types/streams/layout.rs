//! The storage format of a stream, which is a *collection*: a set of B+ trees whose keys are a number
//! (`order`) and a name. [`Stream`] reads one, and [`Writer`] changes one.
//!
//! A short entry is *packed*: its fields and values are stored together in tree 0. A long one is *spread*:
//! each field and value is an *item* of tree 1. A *rank* is an index within a tree, and a *span* is a range
//! of ranks. All numbers are big endian.
//!
//! ```text
//! meta          last id u128 · greatest deleted id u128 · entries added u64 · next number u64
//! tree          order           name                           value
//! 0 entries     ms              sequence u64                   0 u8 · (length u32 · field or value)..., or 1 u8 if they are in tree 1
//! 1 items       ms              sequence u64 · index u32       a field or value of a long entry; it may be a large value
//! 2 groups      0               name                           number u64 · last delivered id u128 · entries read i64, or -1
//! 3 consumers   group number    name                           number u64 · seen at u64 · active at i64, or -1
//! 4 pending     group number    id u128                        delivered at u64 · deliveries u64 · consumer number u64
//! 5 owned       group number    consumer number u64 · id u128  nothing
//! 6 names       consumer number its name                       nothing
//! ```
//!
//! Consumer groups and consumers get their numbers from one counter, so that their names are not repeated in
//! keys. `owned` indexes the pending entries by consumer.

use super::id::Id;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::collection::pass::{self, Span, Subject};
use crate::commands::types::collection::sorts;
use crate::commands::work;
use crate::error::CommandError;
use crate::table::collection::{Entry, Key, Reader, Tree, Type};
use quorate_resp::batch::Args;
use quorate_resp::blob::is_reference;
use quorate_resp::events::Class;
use quorate_resp::rdb;
use std::ops::Range;

pub(super) const ENTRIES: usize = 0;
const ITEMS: usize = 1;
pub(super) const GROUPS: usize = 2;
pub(super) const CONSUMERS: usize = 3;
pub(super) const PENDING: usize = 4;
pub(super) const OWNED: usize = 5;
pub(super) const NAMES: usize = 6;

/// The logical bytes of a consumer, excluding its name. `PENDING_BYTES` is the same for a pending entry.
const CONSUMER_BYTES: u64 = 56;
pub(super) const PENDING_BYTES: u64 = 96;

/// An entry of at most this many bytes is packed into a single value of the `ENTRIES` tree.
const PACKED_BYTES_MAX: usize = 64 << 10;
/// How many of a consumer's pending entries are removed in one batch.
const REMOVED_AT_ONCE: usize = 4096;
/// The first byte of an entry's value: `PACKED` if its fields and values follow, and `SPREAD` if they are in
/// the `ITEMS` tree.
const PACKED: u8 = 0;
const SPREAD: u8 = 1;

/// Takes the next `N` bytes. Only a forged snapshot has too few, and they then read as zeros.
fn take<const N: usize>(bytes: &mut &[u8]) -> [u8; N] {
    let (head, rest) = bytes.split_first_chunk().map_or(([0; N], &[][..]), |(head, rest)| (*head, rest));
    *bytes = rest;
    head
}
fn take_u64(bytes: &mut &[u8]) -> u64 {
    u64::from_be_bytes(take(bytes))
}
fn take_id(bytes: &mut &[u8]) -> Id {
    Id(u128::from_be_bytes(take(bytes)))
}
fn take_optional(bytes: &mut &[u8]) -> Option<u64> {
    Some(take_u64(bytes)).filter(|number| *number != u64::MAX)
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Meta {
    pub last: Id,
    /// The greatest id that `XDEL` has removed.
    pub deleted_max: Id,
    pub added: u64,
    /// The counter from which groups and consumers get their numbers.
    next_number: u64,
}

impl Meta {
    fn decode(mut bytes: &[u8]) -> Meta {
        let (last, deleted_max) = (take_id(&mut bytes), take_id(&mut bytes));
        Meta { last, deleted_max, added: take_u64(&mut bytes), next_number: take_u64(&mut bytes) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Group {
    number: u64,
    /// The id of the last entry that was delivered to the group.
    pub last: Id,
    /// How many entries the stream had up to `last`, if that is known.
    pub read: Option<u64>,
}

impl Group {
    pub fn of(entry: Entry<'_>) -> Group {
        Group::decode(entry.value)
    }
    fn decode(mut bytes: &[u8]) -> Group {
        Group { number: take_u64(&mut bytes), last: take_id(&mut bytes), read: take_optional(&mut bytes) }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Consumer<'a> {
    pub name: &'a [u8],
    number: u64,
    /// When the consumer last asked for entries. `active_at` is when it last received one.
    pub seen_at: u64,
    pub active_at: Option<u64>,
}

impl<'a> Consumer<'a> {
    pub fn of(entry: Entry<'a>) -> Consumer<'a> {
        Consumer::decode(entry.key.name, entry.value)
    }
    fn decode(name: &'a [u8], mut bytes: &[u8]) -> Consumer<'a> {
        let (number, seen_at) = (take_u64(&mut bytes), take_u64(&mut bytes));
        Consumer { name, number, seen_at, active_at: take_optional(&mut bytes) }
    }
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Copy)]
pub(super) struct Pending {
    pub id: Id,
    pub delivered_at: u64,
    pub deliveries: u64,
    /// The number of the consumer that has the entry.
    owner: u64,
}

impl Pending {
    pub fn of(entry: Entry<'_>) -> Pending {
        Pending::decode(take_id(&mut { entry.key.name }), entry.value)
    }
    fn decode(id: Id, mut bytes: &[u8]) -> Pending {
        let [delivered_at, deliveries, owner] = [(); 3].map(|()| take_u64(&mut bytes));
        Pending { id, delivered_at, deliveries, owner }
    }
}

pub(super) fn id_of(entry: Entry<'_>) -> Id {
    Id::new(entry.key.order, take_u64(&mut { entry.key.name }))
}

/// The id in an entry of the tree `OWNED`.
pub(super) fn owned_id(entry: Entry<'_>) -> Id {
    take_id(&mut entry.key.name.get(8..).unwrap_or_default())
}

/// Visits the entries of a span of the stream at `key`, until `visit` returns false.
pub(super) fn scan(
    state: &mut State,
    key: &[u8],
    span: Span,
    mut visit: impl FnMut(Stream<'_>, Entry<'_>) -> bool,
) {
    pass::scan(state, Subject::Key(key), span, |reader, entry| visit(Stream::of(reader), entry));
}

/// Writes an array with one element for each entry of a span.
pub(super) fn write_each(
    state: &mut State,
    (key, span): (&[u8], Span),
    reply: &mut Reply<'_>,
    mut write: impl FnMut(Stream<'_>, Entry<'_>, &mut Reply<'_>),
) {
    reply.array(span.ranks.len());
    scan(state, key, span, |stream, entry| {
        write(stream, entry, reply);
        reply.wants_more()
    });
}

/// Writes an array of the stream's entries with these ranks.
pub(super) fn write_entries(
    state: &mut State,
    key: &[u8],
    (ranks, is_reversed): (Range<usize>, bool),
    reply: &mut Reply<'_>,
) {
    let span = Span { tree: ENTRIES, ranks, is_reversed };
    write_each(state, (key, span), reply, |stream, entry, reply| stream.write_entry(entry, reply));
}

/// Appends the value of a packed entry to `out`. Returns false if the entry must be spread instead.
fn pack<'a>(items: impl Iterator<Item = &'a [u8]> + Clone, out: &mut Vec<u8>) -> bool {
    let bytes = 1 + items.clone().map(|item| 4 + item.len()).sum::<usize>();
    if PACKED_BYTES_MAX < bytes || items.clone().any(is_reference) {
        return false;
    }
    out.reserve(bytes);
    out.push(PACKED);
    for item in items {
        out.extend_from_slice(&(item.len() as u32).to_be_bytes());
        out.extend_from_slice(item);
    }
    true
}

fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let (len, rest) = packed.split_first_chunk()?;
        let (item, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        packed = rest;
        Some(item)
    })
}

fn owned_name(consumer: u64, id: Id) -> [u8; 24] {
    let mut name = [0; 24];
    name[..8].copy_from_slice(&consumer.to_be_bytes());
    name[8..].copy_from_slice(&id.0.to_be_bytes());
    name
}

/// The ranks of the ids from `first` to `last`. `below` counts the keys below an id, and `end` is the rank after the greatest id.
fn ranks(first: Id, last: Id, below: impl Fn(Id) -> usize, end: impl Fn() -> usize) -> Range<usize> {
    let start = below(first);
    start..last.next().map_or_else(end, below).max(start)
}

/// The ranks of the entries or items with the ids from `first` to `last`.
fn id_ranks(tree: Tree<'_>, first: Id, last: Id) -> Range<usize> {
    ranks(first, last, |id| tree.rank(Key::new(id.ms(), &id.sequence().to_be_bytes())), || tree.len())
}

/// The ranks of a group's entries in `tree`.
fn group_ranks(tree: Tree<'_>, group: Group) -> Range<usize> {
    tree.rank(Key::new(group.number, &[]))..tree.rank(Key::new(group.number.saturating_add(1), &[]))
}

#[derive(Clone, Copy)]
pub(super) struct Stream<'s> {
    reader: Reader<'s>,
    pub meta: Meta,
}

impl<'s> Stream<'s> {
    pub fn read(state: &'s State, key: &[u8]) -> Result<Option<Stream<'s>>, CommandError> {
        let reader = crate::commands::types::collection::read(state, key, Type::Stream)?;
        Ok(reader.map(Stream::of))
    }

    pub fn of(reader: Reader<'s>) -> Stream<'s> {
        Stream { reader, meta: Meta::decode(reader.meta()) }
    }

    /// Opens the stream at a key whose type the command has already checked. If the command has loaded many
    /// pages, they are freed first.
    pub fn reopen(state: &'s mut State, key: &'s [u8]) -> Stream<'s> {
        state.table.relieve_scan();
        Stream::of(Subject::Key(key).read(&state.table))
    }

    pub fn tree(self, tree: usize) -> Tree<'s> {
        self.reader.tree(tree)
    }
    pub fn entries(self) -> Tree<'s> {
        self.reader.tree(ENTRIES)
    }
    pub fn len(self) -> usize {
        self.entries().len()
    }
    /// The ranks of the entries from `first` to `last`.
    pub fn between(self, first: Id, last: Id) -> Range<usize> {
        id_ranks(self.entries(), first, last)
    }
    /// The ranks of at most `count` entries after `id`.
    pub fn after(self, id: Id, count: usize) -> Range<usize> {
        let start = self.between(Id::MIN, id).end;
        start..self.len().min(start.saturating_add(count))
    }
    pub fn entry(self, id: Id) -> Option<Entry<'s>> {
        self.entries().range(self.between(id, id)).next()
    }
    /// The id of the oldest entry, or 0-0 without one.
    pub fn first_id(self) -> Id {
        self.entries().at(0).map_or(Id::MIN, id_of)
    }
    /// The stored size of an entry in bytes.
    pub fn weight(self, entry: Entry<'s>) -> usize {
        entry.value.len() + self.items(entry).map(<[u8]>::len).sum::<usize>()
    }
    /// The work of reading an entry.
    pub fn work(self, entry: Entry<'s>) -> u64 {
        crate::table::work::LOOKUP
            + crate::table::work::of_bytes(entry.value.len())
            + work::VISIT * self.items(entry).len() as u64
    }
    /// The logical bytes that a command adds if it has to create this consumer.
    pub fn consumer_growth(self, group: Group, name: &[u8]) -> u64 {
        if self.consumer(group, name).is_some() { 0 } else { 2 * name.len() as u64 + CONSUMER_BYTES }
    }
    /// The fields and values of an entry that is not packed.
    fn items(self, entry: Entry<'s>) -> impl ExactSizeIterator<Item = &'s [u8]> {
        let (tree, id) = (self.reader.tree(ITEMS), id_of(entry));
        let ranks = if entry.value.first() == Some(&SPREAD) { id_ranks(tree, id, id) } else { 0..0 };
        tree.range(ranks).map(|item| item.value)
    }

    /// The fields and values of any entry, as they are stored.
    pub fn words(self, entry: Entry<'s>) -> impl Iterator<Item = &'s [u8]> {
        let spread = (entry.value.first() == Some(&SPREAD)).then(|| Box::new(self.items(entry)));
        unpack(entry.value.get(1..).unwrap_or_default()).chain(spread.into_iter().flatten())
    }

    /// Writes an entry's id, and its fields and values.
    pub fn write_entry(self, entry: Entry<'s>, reply: &mut Reply<'_>) {
        reply.array(2);
        id_of(entry).write(reply);
        if !reply.is_wanted() || reply.is_too_long() {
            return;
        }
        let Some((&PACKED, packed)) = entry.value.split_first() else {
            let items = self.items(entry);
            reply.array(items.len());
            return reply.each(items, Reply::value);
        };
        let items = unpack(packed);
        reply.array(items.clone().count());
        reply.each(items, Reply::bulk);
    }

    pub fn group(self, name: &[u8]) -> Option<Group> {
        self.reader.tree(GROUPS).get(Key::new(0, name)).map(Group::decode)
    }
    pub fn groups(self) -> impl ExactSizeIterator<Item = (&'s [u8], Group)> {
        self.reader.tree(GROUPS).iter().map(|entry| (entry.key.name, Group::decode(entry.value)))
    }
    pub fn consumer<'a>(self, group: Group, name: &'a [u8]) -> Option<Consumer<'a>> {
        let value = self.reader.tree(CONSUMERS).get(Key::new(group.number, name))?;
        Some(Consumer::decode(name, value))
    }
    pub fn consumers(self, group: Group) -> impl ExactSizeIterator<Item = Consumer<'s>> {
        self.tree(CONSUMERS).range(self.consumer_span(group).ranks).map(Consumer::of)
    }
    pub fn consumer_span(self, group: Group) -> Span {
        Span::forward(CONSUMERS, group_ranks(self.tree(CONSUMERS), group))
    }

    pub fn pending_entry(self, group: Group, id: Id) -> Option<Pending> {
        let value = self.reader.tree(PENDING).get(Key::new(group.number, &id.0.to_be_bytes()))?;
        Some(Pending::decode(id, value))
    }
    /// A group's pending entries from `first` to `last`.
    pub fn pending(
        self,
        group: Group,
        interval: (Id, Id),
    ) -> impl ExactSizeIterator<Item = Pending> + DoubleEndedIterator {
        self.tree(PENDING).range(self.pending_span(group, interval).ranks).map(Pending::of)
    }
    pub fn pending_span(self, group: Group, (first, last): (Id, Id)) -> Span {
        let tree = self.reader.tree(PENDING);
        let below = |id: Id| tree.rank(Key::new(group.number, &id.0.to_be_bytes()));
        Span::forward(PENDING, ranks(first, last, below, || group_ranks(tree, group).end))
    }
    /// The name of the consumer that has the entry.
    pub fn owner(self, pending: Pending) -> &'s [u8] {
        let names = self.reader.tree(NAMES);
        names.at(names.rank(Key::new(pending.owner, &[]))).map_or(&[], |entry| entry.key.name)
    }
    /// The ids of a consumer's pending entries from `first` to `last`.
    pub fn owned(
        self,
        group: Group,
        consumer: Consumer<'_>,
        interval: (Id, Id),
    ) -> impl ExactSizeIterator<Item = Id> + use<'s> {
        self.tree(OWNED).range(self.owned_span(group, consumer, interval).ranks).map(owned_id)
    }
    pub fn owned_span(self, group: Group, consumer: Consumer<'_>, (first, last): (Id, Id)) -> Span {
        let (tree, number) = (self.reader.tree(OWNED), consumer.number);
        let below = |number, id| tree.rank(Key::new(group.number, &owned_name(number, id)));
        let ranks = ranks(first, last, |id| below(number, id), || below(number.saturating_add(1), Id::MIN));
        Span::forward(OWNED, ranks)
    }

    /// Whether `XDEL` may have removed an entry from `id` on.
    fn has_gap_from(self, id: Id) -> bool {
        0 < self.len() && self.meta.deleted_max != Id::MIN && id <= self.meta.deleted_max
    }
    /// How many entries were ever added up to `id`, if the stream's counters determine that.
    fn added_up_to(self, id: Id) -> Option<u64> {
        let (Meta { last, deleted_max, added, .. }, first) = (self.meta, self.first_id());
        if added == 0 || self.len() == 0 && id <= last {
            return Some(added);
        }
        if id != Id::MIN && id < deleted_max || last < id {
            return None;
        }
        if id == last {
            return Some(added);
        }
        let is_known = (deleted_max == Id::MIN || deleted_max < first) && id <= first;
        is_known.then(|| added.saturating_sub(self.len() as u64) + u64::from(id == first))
    }
    /// Returns the group's state after the delivery of its next entry, `id`.
    pub fn advanced(self, group: Group, id: Id) -> Group {
        let read = match group.read {
            Some(read) if self.first_id() <= group.last && !self.has_gap_from(group.last) => Some(read + 1),
            _ => self.added_up_to(id),
        };
        Group { last: id, read, ..group }
    }
    /// How many entries the group has yet to be delivered, if that is known.
    pub fn lag(self, group: Group) -> Option<i64> {
        let first = self.first_id();
        if self.len() == 0 || group.last < first && self.meta.deleted_max < first {
            return Some(self.len() as i64);
        }
        let read = group.read.filter(|_| !self.has_gap_from(group.last));
        Some(self.meta.added.wrapping_sub(read.or_else(|| self.added_up_to(group.last))?) as i64)
    }
}

/// A stream that is being changed. The first change creates the key.
pub(super) struct Writer<'s> {
    editor: Editor<'s>,
    meta: Meta,
}

impl<'s> Writer<'s> {
    pub fn open(state: &'s mut State, key: &'s [u8]) -> Result<Writer<'s>, CommandError> {
        let editor = Editor::open(state, key, Type::Stream)?;
        Ok(Writer { meta: Meta::decode(editor.read().meta()), editor })
    }
    pub fn exists(&self) -> bool {
        self.editor.exists()
    }
    pub fn read(&self) -> Stream<'_> {
        Stream { reader: self.editor.read(), meta: self.meta }
    }
    pub fn scan(&mut self, span: Span, mut visit: impl FnMut(Stream<'_>, Entry<'_>) -> bool) {
        self.editor.scan(span, |reader, entry| visit(Stream::of(reader), entry));
    }
    /// Lets the table evict the pages that the command has loaded ([`Editor::relieve`]).
    pub fn relieve(&mut self) {
        self.editor.relieve();
    }
    pub fn now(&self) -> u64 {
        self.editor.state.now.0
    }
    /// Charges work to the running command.
    pub fn measure(&self, work: u64) {
        self.editor.state.measure(work);
    }
    pub fn notify(&mut self, event: &'static str, key: &[u8]) {
        self.editor.state.notify(Class::Stream, event, key);
    }

    pub fn change_meta(&mut self, change: impl FnOnce(&mut Meta)) {
        change(&mut self.meta);
        let Meta { last, deleted_max, added, next_number } = self.meta;
        let counters = u128::from(added) << 64 | u128::from(next_number);
        self.editor.set_meta([last.0, deleted_max.0, counters].map(u128::to_be_bytes).as_flattened());
    }
    fn next_number(&mut self) -> u64 {
        self.change_meta(|meta| meta.next_number = meta.next_number.wrapping_add(1));
        self.meta.next_number
    }

    /// Adds an entry whose id is above all earlier ones.
    pub fn append(&mut self, id: Id, items: Args<'_>) {
        self.change_meta(|meta| (meta.last, meta.added) = (id, meta.added.saturating_add(1)));
        self.put_entry(id, items);
    }

    /// The stream must have no entry with this id.
    pub fn put_entry<'a>(&mut self, id: Id, items: impl Iterator<Item = &'a [u8]> + Clone) {
        let sequence = id.sequence().to_be_bytes();
        let mut packed = Vec::new();
        if pack(items.clone(), &mut packed) {
            self.editor.put(ENTRIES, Key::new(id.ms(), &sequence), &packed);
            return;
        }
        self.editor.put(ENTRIES, Key::new(id.ms(), &sequence), &[SPREAD]);
        for (index, item) in (0u32..).zip(items) {
            let name = [&sequence[..], &index.to_be_bytes()].concat();
            self.editor.put(ITEMS, Key::new(id.ms(), &name), item);
        }
    }
    /// Like `put_entry` for each entry.
    pub fn put_entries(&mut self, entries: &[rdb::Entry]) {
        let (mut packed, mut places) = (Vec::new(), Vec::with_capacity(entries.len()));
        let are_packed = entries.iter().all(|(id, items)| {
            let start = packed.len();
            let is_packed = pack(items.iter().map(rdb::Word::as_slice), &mut packed);
            places.push((Id(*id).ms(), Id(*id).sequence().to_be_bytes(), start..packed.len()));
            is_packed
        });
        if !are_packed {
            return entries
                .iter()
                .for_each(|(id, items)| self.put_entry(Id(*id), items.iter().map(rdb::Word::as_slice)));
        }
        let entries = places
            .iter()
            .map(|(ms, name, at)| Entry { key: Key::new(*ms, name), value: &packed[at.clone()] });
        self.editor.put_all(ENTRIES, entries);
    }
    /// Removes the entries from `first` to `last`, and returns how many there were.
    pub fn remove_entries(&mut self, first: Id, last: Id) -> usize {
        self.relieve();
        let [entries, items] =
            [ENTRIES, ITEMS].map(|tree| id_ranks(self.editor.read().tree(tree), first, last));
        let count = entries.len();
        self.editor.remove_range(ENTRIES, entries);
        self.editor.remove_range(ITEMS, items);
        count
    }

    pub fn create_group(&mut self, name: &[u8], last: Id, read: Option<u64>) {
        let number = self.next_number();
        self.put_group(name, Group { number, last, read });
    }
    pub fn put_group(&mut self, name: &[u8], Group { number, last, read }: Group) {
        let value = [number, last.ms(), last.sequence(), read.unwrap_or(u64::MAX)].map(u64::to_be_bytes);
        self.editor.put(GROUPS, Key::new(0, name), value.as_flattened());
    }
    pub fn remove_group(&mut self, name: &[u8], group: Group) {
        let mut numbers = Vec::new();
        self.scan(self.read().consumer_span(group), |_, entry| {
            numbers.push(Consumer::of(entry).number);
            true
        });
        numbers.into_iter().for_each(|number| self.remove_name(number));
        for tree in [CONSUMERS, PENDING, OWNED] {
            let ranks = group_ranks(self.editor.read().tree(tree), group);
            self.editor.remove_range(tree, ranks);
        }
        self.editor.remove(GROUPS, Key::new(0, name));
    }

    /// Returns the named consumer with `seen_at` set to now. A new consumer is stored only by `put_consumer`.
    pub fn see_consumer<'a>(&mut self, key: &[u8], group: Group, name: &'a [u8]) -> Consumer<'a> {
        let seen_at = self.now();
        if let Some(consumer) = self.read().consumer(group, name) {
            return Consumer { seen_at, ..consumer };
        }
        self.notify("xgroup-createconsumer", key);
        Consumer { name, number: self.next_number(), seen_at, active_at: None }
    }
    pub fn put_consumer(&mut self, group: Group, consumer: Consumer<'_>) {
        let Consumer { name, number, seen_at, active_at } = consumer;
        let value = [number, seen_at, active_at.unwrap_or(u64::MAX)].map(u64::to_be_bytes);
        if self.editor.put(CONSUMERS, Key::new(group.number, name), value.as_flattened()) {
            self.editor.put(NAMES, Key::new(number, name), &[]);
        }
    }
    fn remove_name(&mut self, consumer: u64) {
        let rank = self.editor.read().tree(NAMES).rank(Key::new(consumer, &[]));
        self.editor.remove_range(NAMES, rank..rank + 1);
    }
    /// Also removes its pending entries, and returns how many there were.
    pub fn remove_consumer(&mut self, group: Group, consumer: Consumer<'_>) -> usize {
        let count = self.read().owned(group, consumer, (Id::MIN, Id::MAX)).len();
        for _ in (0..count).step_by(REMOVED_AT_ONCE) {
            let ids =
                Vec::from_iter(self.read().owned(group, consumer, (Id::MIN, Id::MAX)).take(REMOVED_AT_ONCE));
            if sorts(count, self.editor.state.level) {
                let names = Vec::from_iter(ids.into_iter().map(|id| owned_name(consumer.number, id)));
                self.editor.remove_all(OWNED, names.iter().map(|name| Key::new(group.number, name)));
                self.editor.remove_all(PENDING, names.iter().map(|name| Key::new(group.number, &name[8..])));
            } else {
                ids.into_iter().for_each(|id| _ = self.remove_pending(group, id));
            }
        }
        self.editor.remove(CONSUMERS, Key::new(group.number, consumer.name));
        self.remove_name(consumer.number);
        count
    }

    /// Makes an entry pending for `consumer`, and takes it from its previous owner, if any.
    pub fn put_pending(
        &mut self,
        group: Group,
        consumer: Consumer<'_>,
        id: Id,
        (at, deliveries): (u64, u64),
    ) {
        self.measure(2 * work::EDIT);
        let previous = self.read().pending_entry(group, id).map(|pending| pending.owner);
        if let Some(owner) = previous.filter(|owner| *owner != consumer.number) {
            self.editor.remove(OWNED, Key::new(group.number, &owned_name(owner, id)));
        }
        self.editor.add(OWNED, Key::new(group.number, &owned_name(consumer.number, id)), &[]);
        let value = [at, deliveries, consumer.number].map(u64::to_be_bytes);
        self.editor.put(PENDING, Key::new(group.number, &id.0.to_be_bytes()), value.as_flattened());
    }
    /// Returns whether the entry was pending.
    pub fn remove_pending(&mut self, group: Group, id: Id) -> bool {
        self.relieve();
        let Some(owner) = self.read().pending_entry(group, id).map(|pending| pending.owner) else {
            return false;
        };
        self.editor.remove(OWNED, Key::new(group.number, &owned_name(owner, id)));
        self.editor.remove(PENDING, Key::new(group.number, &id.0.to_be_bytes()))
    }
}
