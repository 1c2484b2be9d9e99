//! [`Source`]: the sending side of a resize. It sends every key of an old group once (the *first pass*), and then in rounds the keys that have changed, until the group is frozen (accepts no more writes). The keys travel as *operations*, in numbered batches called *pieces*.
//!
//! The table's journal records the changed (dirty) keys. A large collection is *followed* instead: it is
//! copied in parts, and each edit of the copied part is sent as a *splice*, an operation that edits the key
//! in place. A collection consists of one or more ordered *trees* of entries, and an entry's *rank* is its
//! index in its tree.

use super::{DELETE, END, INDEX, MERGE, overlapping};
use crate::commands::search;
use crate::commands::state::State;
use crate::commands::state::resize::{CopyOrder, Outbox, Source};
use crate::commands::state::scripts::cache_key;
use crate::commands::system::deferred::inherited;
use crate::commands::types::carry::{self, SPLICE, STAGED};
use crate::commands::views::blob::Value;
use crate::commands::views::share::Share;
use crate::table::collection::{Key, Reader};
use crate::table::hidden::{is_hidden, is_named};
use crate::table::journal::{Journal, Prefix};
use crate::table::read_ahead::{ReadAhead, Sequence};
use crate::table::record::{Record, View};
use bytes::Bytes;
use quorate_catalog::key_slot;
use quorate_core::base::GroupId;
use quorate_core::base::canary::{self, Canary};
use quorate_core::limits::MIB;
use quorate_resp::coordination::search::is_scattered;
use smallvec::SmallVec;
use std::collections::btree_set::IntoIter;

/// Once the changed keys have this many bytes, they are sent before the rest of the first pass.
const DIRTY_BYTES_AIM: usize = 64 * MIB;
/// The copy fails if the unsent changes take more memory than this.
const BACKLOG_BYTES_MAX: usize = 512 * MIB;
/// An operation ends with the entry that takes it beyond this many bytes, or after `OPERATION_ENTRIES`
/// entries.
const OPERATION_BYTES: usize = 16 << 10;
const OPERATION_ENTRIES: usize = 256;
/// Looking at a key or a bucket costs about as much as copying this many bytes.
const KEY_WORK: usize = 64;

/// The result of one step of a copy.
#[derive(PartialEq, Debug)]
pub enum CopyStep {
    /// There is nothing to send yet.
    Pending,
    /// A batch for a new group, and the percentage of the first pass that is done. The group replies `+OK`,
    /// also to a repeated batch.
    Piece(GroupId, Bytes, u8),
    /// All changes from before the previous `CaughtUp` have been sent.
    CaughtUp,
    /// The group is frozen, and everything has been sent.
    Done,
    /// The copy has failed for this reason.
    Failed(String),
}

/// The entries of a key, each as its tree, its name and its value.
type Entries<'i, 'a> = &'i mut dyn Iterator<Item = (usize, Key<'a>, &'a [u8])>;

pub(crate) fn begin(state: &mut State, order: CopyOrder, read_ahead: ReadAhead) {
    let outboxes = overlapping(&order.from, state.group, &order.to)
        .map(|to| Outbox::new(to, order.piece_bytes))
        .collect();
    let (unfinished, indexes) = Default::default();
    state.local.source = Some(Box::new(Source {
        order,
        outboxes,
        round: IntoIter::default().peekable(),
        unfinished,
        indexes,
        is_flushing: false,
        has_ended: false,
        work: 0,
        read_ahead,
        note_edit,
    }));
    state.table.journal = Some(Box::default());
}

pub(crate) fn end(state: &mut State) {
    (state.local.source, state.table.journal) = (None, None);
}

/// Takes the source and the journal out of the state, and runs `body` with them. Returns `None` if the copy
/// has failed.
fn with_source<T>(state: &mut State, body: impl FnOnce(&mut Source, &mut Journal, &State) -> T) -> Option<T> {
    let (mut source, mut journal) = state.local.source.take().zip(state.table.journal.take())?;
    let result = body(&mut source, &mut journal, state);
    if journal.dirty_bytes + source.outboxes.iter().map(|outbox| outbox.held_bytes).sum::<usize>()
        <= BACKLOG_BYTES_MAX
    {
        (state.local.source, state.table.journal) = (Some(source), Some(journal));
    }
    Some(result)
}

/// Fails if an index would miss documents in the new groups.
pub(super) fn check_indexes(state: &mut State) -> Result<(), String> {
    with_source(state, |source, _, state| source.send_indexes(state)).unwrap_or(Ok(()))
}

pub(crate) fn step(state: &mut State) -> CopyStep {
    with_source(state, Source::step).unwrap_or_else(|| {
        let limit = BACKLOG_BYTES_MAX / MIB;
        CopyStep::Failed(format!(
            "the group was flushed, its replica was replaced, or writes are {limit} MiB ahead of the copy"
        ))
    })
}

/// Forwards an edit of a followed collection: one entry at index `rank` was inserted or replaced, or some
/// were removed there.
#[cold]
fn note_edit(state: &mut State, key: &[u8], tree: usize, rank: usize) {
    with_source(state, |source, journal, state| {
        let (prefix, (record, reader)) = (&mut journal.followed.get_mut(key)?[tree], collection(state, key)?);
        let (before, len) = (*prefix, reader.tree(tree).len());
        prefix.len = len;
        if rank < before.copied || before.copied == before.len {
            let inserted = usize::from(before.len <= len);
            let removed = (before.len + inserted - len).min(before.copied - rank);
            prefix.copied = before.copied + inserted - removed;
            let entries =
                &mut reader.tree(tree).range(rank..rank + inserted).map(|it| (tree, it.key, it.value));
            source.send(state, record, Some([tree, rank, removed]), entries);
        }
        Some(())
    });
}

fn find<'s>(state: &'s State, key: &[u8]) -> Option<&'s Record> {
    state.table.find(state.table.place(key), key)
}

fn collection<'s>(state: &'s State, key: &[u8]) -> Option<(&'s Record, Reader<'s>)> {
    let record = find(state, key)?;
    let View::Collection(collection) = record.view() else { return None };
    Some((record, Reader::new(&state.table, collection)))
}

impl Source {
    /// Does a bounded part of the copy. Returns a piece if one is ready. At the end of a round it flushes the
    /// outboxes, and then starts the next round, or ends the copy if the group is frozen and no key is dirty.
    fn step(&mut self, journal: &mut Journal, state: &State) -> CopyStep {
        if let Err(why) = self.send_indexes(state) {
            return CopyStep::Failed(why);
        }
        if let Some(why) = self.read_ahead.failure.take() {
            return CopyStep::Failed(why);
        }
        (self.work, self.read_ahead.is_waiting) = (0, false);
        let mut has_more = !self.has_ended;
        while has_more && self.work < self.order.piece_bytes && !self.outboxes.iter().any(Outbox::is_due) {
            has_more = self.advance(journal, state);
            if self.read_ahead.is_stopped() {
                return CopyStep::Pending;
            }
        }
        if let Some(outbox) = self.outboxes.iter_mut().find(|it| it.is_due() || it.is_flushed) {
            if state.table.storage.has_cold() && !outbox.prefetch(&state.table, &mut self.read_ahead) {
                return CopyStep::Pending;
            }
            let stream = [&state.group.0.to_le_bytes()[..], &self.order.stream.to_le_bytes()].concat();
            let percent = 100 * journal.cursor / state.table.bucket_count();
            return CopyStep::Piece(outbox.target, outbox.take(&state.table, &stream), percent as u8);
        }
        if has_more {
            return CopyStep::Pending;
        }
        // Flush only once per round. Edits may keep arriving, so waiting for empty outboxes could take
        // forever.
        if !std::mem::replace(&mut self.is_flushing, true) {
            self.outboxes.iter_mut().for_each(Outbox::flush);
            return CopyStep::Pending;
        }
        self.is_flushing = false;
        if self.has_ended {
            return CopyStep::Done;
        }
        if state.routing.is_frozen() && (journal.dirty.is_empty() || canary::on(Canary::ResizeSkipsLastRound))
        {
            // Scripts go last, so that `SCRIPT FLUSH` needs no operation.
            find(state, &cache_key()).into_iter().for_each(|scripts| self.send_to_all(scripts));
            for [key, name, value] in inherited::legacy(state) {
                self.outboxes
                    .iter_mut()
                    .for_each(|outbox| outbox.push((MERGE, 0), &[&key, &[0; 8], &name, &value]));
            }
            self.outboxes.iter_mut().for_each(|outbox| outbox.push((END, 0), &[]));
            self.has_ended = true;
        }
        self.begin_round(journal);
        CopyStep::CaughtUp
    }

    fn begin_round(&mut self, journal: &mut Journal) {
        (self.round, journal.dirty_bytes) = (std::mem::take(&mut journal.dirty).into_iter().peekable(), 0);
    }

    /// Does one small unit of the current round. Returns false if nothing is left.
    fn advance(&mut self, journal: &mut Journal, state: &State) -> bool {
        self.work += KEY_WORK;
        if let Some(key) = self.unfinished.pop() {
            if self.continue_collection(journal, state, &key).is_some() {
                self.unfinished.push(key);
            }
        } else if let Some(key) = self.round.peek() {
            let (table, storage) = (&state.table, &state.table.storage);
            let record = table.peek(table.place(key), key).into_iter();
            if storage.has_cold() && !self.read_ahead.has_next(Sequence::Records, storage, record, 0) {
                return true;
            }
            let key = self.round.next().expect("it was seen");
            match find(state, &key) {
                Some(record) => self.send_record(journal, state, record),
                None => {
                    self.outbox(state, &key).into_iter().for_each(|outbox| outbox.push((DELETE, 0), &[&key]))
                }
            }
        } else if journal.cursor == state.table.bucket_count() {
            return false;
        } else if DIRTY_BYTES_AIM < journal.dirty_bytes {
            self.begin_round(journal);
        } else {
            let table = &state.table;
            let keys = |at| table.bucket(at).iter().filter(|record| !is_hidden(record.key()));
            let rest = journal.cursor..table.bucket_count();
            if table.storage.has_cold()
                && self.read_ahead.ready_until(rest, &table.storage, keys) == journal.cursor
            {
                return true;
            }
            table.bucket(journal.cursor).iter().for_each(|record| self.send_record(journal, state, record));
            journal.cursor += 1;
        }
        true
    }

    /// The outbox of the new group that gets this key. `None` for a hidden key, and for one that a
    /// transaction has borrowed from another partition.
    fn outbox(&mut self, state: &State, key: &[u8]) -> Option<&mut Outbox> {
        let slot = Some(key_slot(key))
            .filter(|slot| !is_hidden(key) && self.order.from.group_of_slot(*slot) == state.group)?;
        let at = self.order.to.group_of_slot(slot).0 - self.outboxes[0].target.0;
        self.outboxes.get_mut(at as usize)
    }

    /// Sends a key's record. Of a large collection it sends only the metadata, and follows the collection
    /// from then on. Of the hidden records, it sends only those of `ONCE`.
    fn send_record(&mut self, journal: &mut Journal, state: &State, record: &Record) {
        let (key, none) = (record.key(), &mut std::iter::empty());
        if is_hidden(key) {
            return is_named(key).then_some(record).into_iter().for_each(|named| self.send_to_all(named));
        }
        let record = state.table.load(record);
        match record.view() {
            View::Collection(_) if journal.followed.contains_key(key) => {
                _ = self.send(state, record, Some([0; 3]), none)
            }
            View::Collection(collection) if collection.id != 0 => {
                let reader = Reader::new(&state.table, collection);
                let prefixes = std::array::from_fn(|tree| Prefix { copied: 0, len: reader.tree(tree).len() });
                journal.followed.insert(key.into(), prefixes);
                self.unfinished.push(key.into());
                self.send(state, record, None, none);
            }
            _ => {
                let entries = &mut carry::entries(&state.table, record).peekable();
                let mut count = self.send(state, record, None, entries);
                while 0 < count && entries.peek().is_some() {
                    count += self.send(state, record, Some([0, count, 0]), entries);
                }
            }
        }
    }

    /// Sends the next entries of a followed collection. Returns `None` if none is left.
    fn continue_collection(&mut self, journal: &mut Journal, state: &State, key: &[u8]) -> Option<()> {
        let (tree, prefix) =
            journal.followed.get_mut(key)?.iter_mut().enumerate().find(|(_, it)| it.copied < it.len)?;
        let ((record, reader), storage) = (collection(state, key)?, &state.table.storage);
        if storage.has_cold() {
            let page_at = |rank| reader.tree(tree).page_at(rank);
            let pages = std::iter::successors(page_at(prefix.copied), |(_, ranks)| page_at(ranks.end));
            if !self.read_ahead.has_next(
                Sequence::Records,
                storage,
                pages.map(|it| it.0),
                2 * OPERATION_BYTES,
            ) {
                return Some(());
            }
        }
        let entries =
            &mut reader.tree(tree).range(prefix.copied..prefix.len).map(|it| (tree, it.key, it.value));
        let count = self.send(state, record, Some([tree, prefix.copied, 0]), entries);
        prefix.copied += count;
        (0 < count).then_some(())
    }

    /// Sends one operation with the first few of `entries`, and returns how many. A `splice` is the tree, the
    /// rank at which the entries go, and the number of entries that they replace. Without one, the operation
    /// replaces the key.
    fn send(
        &mut self,
        state: &State,
        record: &Record,
        splice: Option<[usize; 3]>,
        entries: Entries<'_, '_>,
    ) -> usize {
        let Some(outbox) = self.outbox(state, record.key()) else { return 0 };
        let (mut taken, mut bytes) = (SmallVec::<[_; 2]>::new(), record.key().len());
        for (tree, key, value) in entries.take(OPERATION_ENTRIES) {
            let mut chunks = None;
            if let Value::Large(reference) = Value::of(value, state.level) {
                reference.parts().for_each(|part| outbox.push_chunk(part));
                chunks = Some((reference.count() as u32).to_le_bytes());
            }
            taken.push((
                carry::header(if chunks.is_some() { STAGED } else { 0 }, tree, key),
                key.name,
                value,
                chunks,
            ));
            bytes += key.name.len() + value.len() + 32;
            if OPERATION_BYTES <= bytes || chunks.is_some() {
                break;
            }
        }
        let (deadline, (kind, meta)) = (record.deadline().0.to_le_bytes(), carry::kind_and_meta(record));
        let splice = splice.map(|numbers| numbers.map(|number| (number as u64).to_le_bytes()));
        let mut args = SmallVec::<[&[u8]; 8]>::from_slice(&[record.key(), &deadline, meta]);
        args.extend(splice.as_ref().map(|numbers| numbers.as_flattened()));
        for (header, name, value, chunks) in &taken {
            args.extend([&header[..], *name, chunks.as_ref().map_or(*value, |count| count)]);
        }
        outbox.push((kind, if splice.is_some() { SPLICE } else { 0 }), &args);
        self.work += bytes;
        taken.len()
    }

    /// Sends a record to every new group. A script, or a client's `ONCE` record, does not say which keys it
    /// is for.
    fn send_to_all(&mut self, record: &Record) {
        let deadline = record.deadline().0.to_le_bytes();
        for outbox in &mut self.outboxes {
            let mut push =
                |name: &[u8], value: &[u8]| outbox.push((MERGE, 0), &[record.key(), &deadline, name, value]);
            match record.view() {
                View::Hash(fields) | View::Object(_, fields) => {
                    fields.items().iter().for_each(|it| push(it.name(), it.value()))
                }
                View::String(horizon) => push(b"", horizon),
                _ => {}
            }
            self.work += record.weight() as usize;
        }
    }

    /// Sends the index definitions that have changed. They go first, so that the new groups index the
    /// documents as those arrive.
    fn send_indexes(&mut self, state: &State) -> Result<(), String> {
        let stored = search::definitions(state).map_or(&[][..], |fields| fields.items());
        let is_sent = |name: &[u8], value: &[u8]| self.indexes.get(name).is_some_and(|sent| sent == value);
        if stored.len() == self.indexes.len() && stored.iter().all(|it| is_sent(it.name(), it.value())) {
            return Ok(());
        }
        let mut all = std::mem::replace(
            &mut self.indexes,
            stored.iter().map(|it| (it.name().into(), it.value().into())).collect(),
        );
        all.values_mut().for_each(Vec::clear);
        all.extend(self.indexes.clone());
        let CopyOrder { from, to, .. } = &self.order;
        for (name, definition) in all {
            let (slot, is_scattered) = (key_slot(&name), is_scattered(to, &name));
            let (is_own, home) = (from.group_of_slot(slot) == state.group, to.group_of_slot(slot));
            let is_covered =
                |prefix: &Vec<u8>| Share::of(to, home).is_none_or(|share| share.has_slots_of(prefix));
            if is_own && !is_scattered && !search::prefixes_of(&definition).iter().all(is_covered) {
                return Err(format!(
                    "the index \"{}\" has a hash tag that its prefixes lack, so it would miss documents; create it under a name without one",
                    name.escape_ascii()
                ));
            }
            // The authoritative definition is the one in the partition that owns the index's name, so another
            // partition's copy must not be sent there.
            for outbox in self.outboxes.iter_mut().filter(|it| {
                if it.target == home {
                    is_own
                } else {
                    is_scattered && crate::commands::indexes::definition::alias_target(&definition).is_none()
                }
            }) {
                outbox.push((INDEX, 0), &[&name, &definition]);
            }
        }
        Ok(())
    }
}
