//! [`Plan`]: predicts which cold values (those that are only on disk) a batch will read, so that they are fetched before it runs.
//!
//! Prefetching changes no result. A value that it misses is read while the command waits, and one that it
//! fetches needlessly is dropped.
//!
//! Large collections are stored as trees of pages, and large values as chunks. A rank is an element's index
//! within a tree.

use super::collection::args;
use super::{carry, hashes, json, sorted_sets, streams, strings};
use crate::numbers::{integer, parse_i64};
use crate::table::chunks::chunk_key;
use crate::table::collection::{Key, Reader, TREES_MAX, Tree, Type as CollectionType};
use crate::table::record::{Kind, Record, View};
use crate::table::{Place, Table};
use crate::values::Reads;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command, Frames};
use quorate_resp::blob::{Part, Reference, Window};
use quorate_resp::command::Group;
use quorate_resp::coordination::unnamed;
use std::ops::Range;

/// A removal may merge a leaf below this size with a neighbour.
const SMALL_PAGE_BYTES: u64 = 3 << 10;
/// The most pages and chunks that are examined for one batch.
const VISITS_MAX: usize = 16 << 10;
/// A batch prefetches no further pages once it has fetched this many bytes, because a scan needs further
/// memory.
const PAGES_BYTES_MAX: usize = 16 << 20;

/// Collects the disk reads that one batch needs in `reads`.
pub(crate) struct Plan<'t> {
    table: &'t Table,
    level: u64,
    reads: &'t mut Reads,
    /// The table positions of the long values that the batch will find in the cache.
    pub hits: Vec<Place>,
    /// Whether no command of the batch reads more than the records of its keys.
    pub is_simple: bool,
    /// The number of records examined so far.
    visits: usize,
    /// Whether the command that is being examined writes.
    is_write: bool,
}

/// Whether the command uses only the types, sizes and deadlines of its keys.
fn ignores_values(command: &Command<'_>) -> bool {
    use Op::*;
    match command.op {
        Set => !strings::set_reads(command.without_first_argument().without_first_argument().args()),
        Setex | Psetex | Setnx | Mset | Msetnx | Del | Unlink | Exists | Touch | Type | Memory | Watch
        | Restore => true,
        Expire | Pexpire | Expireat | Pexpireat | Persist | Ttl | Pttl | Expiretime | Pexpiretime => true,
        _ => false,
    }
}

fn reads_only_its_keys(op: Op) -> bool {
    use Group::*;
    let is_data =
        matches!(op.group(), String | Generic | Hash | List | Set | SortedSet | Stream | Json | Pubsub)
            || matches!(op.group(), Bitmap | HyperLogLog | Geo);
    is_data && !op.is_internal() && !matches!(op, Op::Restore | Op::Sort | Op::SortRo) || op == Op::Scope
}

/// Whether the record refers to pages or chunks.
fn has_parts(record: &Record) -> bool {
    match record.cached_view() {
        Some(View::Collection(collection)) => {
            0 < collection.page_bytes() || collection.references().next().is_some()
        }
        Some(View::Hash(fields) | View::Object(_, fields)) => 0 < fields.reference_count(),
        Some(View::String(bytes)) => Reference::parse(bytes).is_some(),
        Some(View::Page(_)) | None => false,
    }
}

impl<'t> Plan<'t> {
    pub fn new(table: &'t Table, level: u64, reads: &'t mut Reads) -> Plan<'t> {
        Plan { table, level, reads, hits: Vec::new(), is_simple: true, visits: 0, is_write: false }
    }

    /// Adds the values that a batch's commands will read. `runs_reads` says whether this replica executes the
    /// batch's read-only commands.
    pub fn add_batch(&mut self, batch: &[u8], runs_reads: bool) {
        for command in Frames::new(batch).filter_map(|frame| frame.command()) {
            let is_named = command.op == Op::Once;
            match unnamed(command) {
                exec if exec.op == Op::Exec => {
                    let steps =
                        Frames::new(exec.args().nth(1).unwrap_or_default()).filter_map(|it| it.command());
                    // Every replica runs the reads of a transaction that a limit could stop.
                    let runs_reads = runs_reads || is_named || steps.clone().any(|step| !step.op.is_read());
                    steps.for_each(|step| self.add_command(&step, runs_reads));
                }
                command => self.add_command(&command, runs_reads || is_named),
            }
        }
    }

    /// Adds the values that one message of a resize will read: the records that its `operations` edit, and
    /// the uploaded chunks in `joined`.
    pub fn add_piece(&mut self, operations: &[u8], joined: Vec<Part>) {
        (self.is_write, self.is_simple) = (true, false);
        self.add_chunks(joined.into_iter());
        for (key, [tree, rank, removed]) in Frames::new(operations).filter_map(|it| carry::splice_of(&it)) {
            let place = self.table.place(key);
            let Some(record) = self.table.peek(place, key) else { continue };
            self.add(place, record);
            if let Some(View::Collection(collection)) = record.cached_view() {
                let tree = Reader::new(self.table, collection).tree(tree % TREES_MAX);
                self.add_ranks(tree, rank.min(tree.len()).saturating_sub(1)..rank + removed + 1);
            }
        }
    }

    fn add_command(&mut self, command: &Command<'_>, runs_reads: bool) {
        let op = command.op;
        self.is_simple &= reads_only_its_keys(op);
        if !op.accepts(command.argument_count()) || (op.is_read() && !runs_reads) || ignores_values(command) {
            return;
        }
        self.is_write = !op.is_read();
        if op == Op::Fetch {
            let window = command.args().next().and_then(Window::parse);
            return window.into_iter().for_each(|window| self.add_chunks(window.reference.parts()));
        }
        for (index, key) in command.keys().enumerate() {
            let place = self.table.place(key);
            let Some(record) = self.table.peek(place, key) else { continue };
            self.add(place, record);
            self.is_simple &= !has_parts(record);
            match record.cached_view() {
                Some(View::Collection(collection)) if 0 < collection.page_bytes() => {
                    self.add_pages(command, index, collection.kind(), Reader::new(self.table, collection));
                }
                Some(View::Object(Kind::Json, fields)) => fields.references().for_each(|text| {
                    json::forecast(self.table, self.level, command, (key, text), |part| self.add_chunk(part));
                }),
                Some(View::Object(Kind::Model, fields)) => {
                    fields.references().for_each(|reference| self.add_chunks(reference.parts()));
                }
                Some(View::String(bytes)) => Reference::parse(bytes)
                    .into_iter()
                    .for_each(|large| self.add_large_string(command, large)),
                _ => {}
            }
        }
    }

    /// Adds one record. Returns whether its value can be read without waiting.
    fn add(&mut self, place: Place, record: &Record) -> bool {
        self.visits += 1;
        if record.is_cold() {
            return self.table.storage.prefetch(record, self.reads);
        }
        self.hits.extend(record.is_long().then_some(place));
        true
    }

    fn is_full(&self) -> bool {
        VISITS_MAX <= self.visits || self.reads.is_full()
    }

    fn add_chunks(&mut self, parts: impl Iterator<Item = Part>) {
        for part in parts {
            if self.is_full() {
                return;
            }
            self.add_chunk(part);
        }
    }

    /// Returns whether the chunk can be read without waiting.
    fn add_chunk(&mut self, part: Part) -> bool {
        let key = chunk_key(part.chunk);
        let place = self.table.place(&key);
        !self.is_full() && self.table.peek(place, &key).is_some_and(|chunk| self.add(place, chunk))
    }

    /// Adds the chunks that a command reads from a large string. Most commands read none: their reply has
    /// only the reference, and the front end then fetches the chunks.
    fn add_large_string(&mut self, command: &Command<'_>, large: Reference<'_>) {
        match command.op {
            Op::Append => self.add_chunks(large.parts().last().into_iter()),
            Op::Setrange => {
                let mut args = command.args().skip(1);
                let offset = args.next().and_then(parse_i64).map_or(0, |at| at as usize).min(large.len());
                let len = args.next().map_or(0, <[u8]>::len).min(large.len() - offset);
                self.add_chunks(large.whole().slice(offset, len).reference.parts());
            }
            Op::Dump | Op::Set | Op::Eval | Op::Evalsha | Op::EvalRo | Op::EvalshaRo => {
                self.add_chunks(large.parts())
            }
            op if op.group() == Group::Bitmap => {
                let args = command.without_first_argument().args();
                super::bitmaps::forecast(op, large.len(), args, |bytes| {
                    self.add_chunks(large.covering(bytes).map(|(_, part, _)| part))
                })
            }
            _ => {}
        }
    }

    /// Adds the leaves with these ranks, and returns whether all can be read without waiting.
    pub fn add_ranks(&mut self, tree: Tree<'t>, ranks: Range<usize>) -> bool {
        let (mut rank, mut is_ready) = (ranks.start, true);
        while let Some((page, within)) = tree.page_at(rank).filter(|_| rank < ranks.end) {
            if self.is_full() || PAGES_BYTES_MAX <= self.reads.bytes() {
                return false;
            }
            is_ready &= self.add(self.table.place(page.key()), page);
            if self.is_write && page.weight() < SMALL_PAGE_BYTES {
                for (page, _) in
                    [within.start.wrapping_sub(1), within.end].into_iter().filter_map(|at| tree.page_at(at))
                {
                    self.add(self.table.place(page.key()), page);
                }
            }
            rank = within.end;
        }
        is_ready
    }

    /// Adds the leaf that covers the key, and returns whether it can be read without waiting.
    pub fn add_key(&mut self, tree: Tree<'t>, key: Key<'_>) -> bool {
        self.add_ranks(tree, tree.ranks_near(key))
    }

    pub fn add_ends(&mut self, tree: Tree<'t>, count: usize) {
        for is_last in [false, true] {
            self.add_ranks(tree, args::end_ranks(count, tree.len(), is_last));
        }
    }

    /// Adds the pages that a command reads from a collection. `index` is the collection's position among the
    /// command's keys.
    fn add_pages(&mut self, command: &Command<'_>, index: usize, kind: CollectionType, reader: Reader<'t>) {
        use Op::*;
        let (op, rest, first) = (command.op, command.without_first_argument().args(), reader.tree(0));
        match (kind, op) {
            (_, Llen | Scard | Zcard | Hlen | Xlen | Rename | Renamenx | Move | Copy) => {}
            (_, Sscan | Hscan | Zscan) => self.add_scan(first, rest),
            (_, Eval | Evalsha | EvalRo | EvalshaRo) => self.add_ends(first, 1),
            (_, Dump | Sunion | Sinter | Sdiff | Sintercard | Zunion | Zinter | Zdiff | Zintercard) => {
                self.add_all(reader)
            }
            (
                _,
                Sunionstore | Sinterstore | Sdiffstore | Zunionstore | Zinterstore | Zdiffstore | Zrangestore,
            ) if index == 0 => {}
            (_, Sunionstore | Sinterstore | Sdiffstore | Zunionstore | Zinterstore | Zdiffstore) => {
                self.add_all(reader)
            }
            (_, Sort | SortRo | Georadius | Georadiusbymember) if index == 1 => {}
            (_, Geosearchstore) if index == 0 => {}
            (CollectionType::SortedSet, Sort | SortRo) => {
                self.add_ranks(reader.tree(sorted_sets::SCORES), 0..first.len());
            }
            (_, Sort | SortRo) => self.add_all(reader),
            (CollectionType::SortedSet, _) if op.group() == Group::Geo => {
                sorted_sets::geo::prefetch(self, op, reader, rest)
            }
            (CollectionType::List, _) => self.add_list(op, first, rest),
            (CollectionType::Set, Smembers) | (CollectionType::Hash, Hgetall | Hkeys | Hvals) => {
                self.add_all(reader)
            }
            (CollectionType::Set, _) => rest.for_each(|member| _ = self.add_key(first, Key::hashed(member))),
            (CollectionType::Hash, _) => {
                let step = if matches!(op, Hset | Hmset | Hsetnx | Hincrby | Hincrbyfloat) { 2 } else { 1 };
                rest.step_by(step)
                    .for_each(|name| hashes::deadlines::prefetch(self, reader, Key::hashed(name)));
            }
            (CollectionType::SortedSet, _) => sorted_sets::prefetch::add(self, op, reader, rest),
            (CollectionType::Stream, _) => streams::prefetch(self, command, index, reader),
        }
    }

    fn add_all(&mut self, reader: Reader<'t>) {
        for tree in (0..TREES_MAX).map(|at| reader.tree(at)) {
            self.add_ranks(tree, 0..tree.len());
        }
    }

    fn add_scan(&mut self, tree: Tree<'t>, mut args: Args<'_>) {
        let cursor = args.next().and_then(parse_i64).unwrap_or(0) as u64;
        let near = tree.ranks_near(Key::new(cursor, &[]));
        self.add_ranks(tree, near.start..near.end.saturating_add(count_option(args).unwrap_or(10)));
    }

    fn add_list(&mut self, op: Op, tree: Tree<'t>, mut args: Args<'_>) {
        use Op::*;
        let (len, count) = (tree.len(), count_option(args.clone()).unwrap_or(1));
        let mut number = || args.next().and_then(|text| integer(text).ok());
        let ranks = match op {
            Lpush | Lpushx | Rpush | Rpushx | Blpop | Brpop => {
                args::end_ranks(1, len, matches!(op, Rpush | Rpushx | Brpop))
            }
            Lpop | Rpop => args::end_ranks(number().unwrap_or(1) as usize, len, op == Rpop),
            Lindex | Lset => {
                number().and_then(|index| args::rank(index, len)).map_or(0..0, |rank| rank..rank + 1)
            }
            Lrange | Ltrim => number().zip(number()).map_or(0..0, |range| args::ranks(range, len)),
            Lrem | Linsert | Lpos => 0..len,
            _ => return self.add_ends(tree, count),
        };
        if op == Ltrim {
            self.add_ranks(tree, 0..ranks.start + 1);
            self.add_ranks(tree, ranks.end.saturating_sub(1)..len);
        } else {
            self.add_ranks(tree, ranks);
        }
    }
}

/// The number after the word `COUNT`.
pub(crate) fn count_option(args: Args<'_>) -> Option<usize> {
    args.skip_while(|arg| !args::is(arg, "COUNT")).nth(1).and_then(parse_i64).map(|count| count as usize)
}
