//! Computes an upper bound of a command's reply before the command is submitted, so that memory can be
//! reserved for it.
//!
//! The store publishes the sizes of its largest items (`Extent`). Where an item is large, it also publishes
//! them by the hash of the key, so that one large value does not inflate the bounds of other keys. The
//! published sizes miss a value that another node's client has just enlarged, so the store has a final limit
//! of its own (`config::limits::BATCH_REPLIES_MAX`).

mod collections;
mod work;

use quorate_core::base::SharedCounter;
use quorate_core::base::bounds::{Bounds, SMALL_MAX};
use quorate_core::limits::{BATCH_BYTES_MAX, LARGE_VALUE_BYTES_MAX, REPLY_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_core::wire::hop::Answer;
use quorate_resp::Op;
use quorate_resp::batch::{FLOAT_BYTES_MAX, creates, growth_max, may_pass_limit, rename_growth};
use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::command::Group;

/// The sizes that the store publishes about its contents.
#[derive(Clone, Debug, Default)]
pub struct Extent {
    /// The longest key, in bytes.
    pub longest_key: SharedCounter,
    /// The longest string of any kind, in bytes.
    pub longest_string: SharedCounter,
    /// The largest record, in logical bytes. This exceeds the size of a reply with all its fields.
    pub largest_record: SharedCounter,
    /// The logical bytes of the whole store. This exceeds the size of a reply with all keys.
    pub memory: SharedCounter,
    /// The longest string and the largest record by the hash of the key.
    pub bounds: Bounds,
}

impl Extent {
    /// Without a replica, the longest reply so far is a front end's only estimate of how long the next ones can be.
    pub fn learn(&self, answer: &Answer) {
        let (Answer::Write { ends, replies, .. } | Answer::Read { ends, replies, .. }) = answer else {
            return;
        };
        let starts = std::iter::once(&0).chain(ends);
        // A verbatim string is a chunk of a large value, and the front end has chosen its length.
        let others =
            ends.iter().zip(starts).filter(|(_, start)| replies.get(**start as usize) != Some(&b'='));
        let longest = others.map(|(end, start)| u64::from(end - start)).max().unwrap_or(0);
        if self.largest_record.get() < longest {
            self.largest_record.set(longest);
            self.longest_string.set(longest.min(VALUE_BYTES_MAX as u64));
        }
    }
}

/// The values of [`Extent`] in the current turn, and how the writes in flight may raise them.
#[derive(Debug, Default)]
pub(crate) struct Largest {
    key: u64,
    string: u64,
    record: u64,
    memory: u64,
    bounds: Bounds,
    /// The logical bytes that the writes in flight can add.
    growth: u64,
    /// The longest arguments of the writes in the current period, and in the previous one. A period ends once
    /// the write batch with which it began is answered.
    sent: [Sent; 2],
    /// The number of the write batch at which the current period began. Invariant: every write before the
    /// previous period is answered, so the store's published sizes include it.
    epoch: u64,
}

/// The longest arguments of some writes.
#[derive(Debug, Default)]
struct Sent {
    /// The longest argument among the writes that are short, or that are not attributed to one key.
    all: u64,
    /// The longest arguments of the other writes, indexed by some bits of their keys' hashes. Empty while
    /// there are none.
    cells: Vec<u32>,
    /// The largest record that was copied or renamed.
    moved: u64,
}

/// How many bits of a key's hash index `Sent::cells`.
const SENT_BITS: u32 = 10;

/// The bound of an individual key is looked up only if the store has something longer than this. Otherwise
/// the lookup costs more than it saves.
const LOOK_UP_ABOVE: u64 = 4096;

/// A bound on the framing around one string of a reply, and on a reply that is a number or a short status.
pub(crate) const SMALL_BYTES: u64 = 32;
/// `MODEL.INFO` without its `META`: two integers and two fractions for each worker, and the names.
const MODEL_INFO_BYTES: u64 = 80 * quorate_learn::aggregate::VECTORS_MAX as u64 + 1024;
/// Keys that SCAN may return beyond what it was asked for: those of the last bucket.
const SCAN_EXCESS: u64 = 1024;

/// Bytes of a command with these arguments in a batch.
#[inline(always)]
pub(crate) fn batch_bytes<'a>(args: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut bytes = 8;
    for arg in args {
        bytes += 4 + arg.len();
    }
    bytes
}

/// Whether `SETRANGE` accepts this offset. A command with a larger one will be refused by the store, and must
/// not count as growth while it is in flight. Otherwise one such command would get everybody's writes refused
/// for lack of memory.
#[cold]
fn is_valid_offset(offset: &[u8]) -> bool {
    let offset = std::str::from_utf8(offset).ok().and_then(|text| text.parse::<usize>().ok());
    offset.is_some_and(|offset| offset <= LARGE_VALUE_BYTES_MAX)
}

impl Sent {
    fn clear(&mut self) {
        self.all = 0;
        self.moved = 0;
        self.cells.clear();
    }
    fn note(&mut self, hash: Option<u64>, longest: u64) {
        let Some(hash) = hash else {
            self.all = self.all.max(longest);
            return;
        };
        self.cells.resize(1 << SENT_BITS, 0);
        let cell = &mut self.cells[(hash >> (64 - SENT_BITS)) as usize];
        *cell = (*cell).max(u32::try_from(longest).unwrap_or(u32::MAX));
    }
    /// The longest argument that may have been written to a key with this hash.
    fn under(&self, hash: u64) -> u64 {
        let cell = self.cells.get((hash >> (64 - SENT_BITS)) as usize);
        self.all.max(cell.copied().unwrap_or(0).into())
    }
}

impl Largest {
    /// Creates an instance that reads the bounds which `extent` publishes.
    pub fn of(extent: &Extent) -> Largest {
        Largest { bounds: extent.bounds.clone(), ..Largest::default() }
    }
    /// Reads the store's published sizes. `settled` is the last write batch that is answered, and `number`
    /// the one that is being gathered.
    pub fn hear(&mut self, extent: &Extent, settled: u64, number: u64, growth: u64) {
        if self.epoch <= settled {
            self.epoch = number;
            self.sent.swap(0, 1);
            self.sent[0].clear();
        }
        self.growth = growth;
        self.key = extent.longest_key.get();
        self.string = extent.longest_string.get();
        self.record = extent.largest_record.get();
        self.memory = extent.memory.get();
    }
    /// Records a submitted write of `bytes` in total. Here and below, `args` are those after the command's
    /// name.
    #[inline]
    pub fn note<'a>(&mut self, bytes: usize, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) {
        // A small write is already covered by the bound for small values, whatever is stored.
        let known = self.string.min(SMALL_MAX).max(self.sent[0].all);
        if matches!(op, Op::Copy | Op::Rename | Op::Renamenx) {
            self.note_moved(args);
        } else if known < bytes as u64 && !matches!(op, Op::Watch | Op::Exec | Op::Once | Op::Staged) {
            self.note_long(op, args);
        }
    }
    #[cold]
    fn note_long<'a>(&mut self, op: Op, mut args: impl Iterator<Item = &'a [u8]> + Clone) {
        // A value that does not fit a batch is stored, and returned, as a reference. That is shorter than a chunk.
        let stored = |arg: &[u8]| if BATCH_BYTES_MAX < arg.len() { CHUNK_BYTES } else { arg.len() };
        let longest = args.clone().map(stored).max().unwrap_or(0) as u64;
        let has_one_key = !matches!(op, Op::Mset | Op::Msetnx | Op::JsonMset | Op::Eval | Op::Evalsha);
        let key = if has_one_key && SMALL_MAX < longest { args.next() } else { None };
        let hash = key.and_then(|key| self.bounds.hash(key));
        self.sent[0].note(hash, longest);
    }
    /// The destination becomes as large as the source.
    #[cold]
    fn note_moved<'a>(&mut self, mut args: impl Iterator<Item = &'a [u8]>) {
        let [from, to] = [args.next(), args.next()].map(Option::unwrap_or_default);
        let string = self.string(from);
        let record = self.stored_record(from);
        let hash = if SMALL_MAX < string { self.bounds.hash(to) } else { None };
        self.sent[0].note(hash, string);
        self.sent[0].moved = self.sent[0].moved.max(record);
    }

    /// The logical bytes that a command may add to the store, as far as this node can tell. The store checks again. `size` is its
    /// `batch_bytes` and the number of its arguments with the name.
    #[inline]
    pub fn growth<'a>(
        &self,
        op: Op,
        size: (usize, usize),
        mut args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> u64 {
        if !op.may_grow() {
            return 0;
        }
        let (bytes, count) = size;
        match op {
            _ if may_pass_limit(op, args.clone()) => 0,
            Op::Rename | Op::Renamenx => rename_growth(args),
            Op::Xgroup => u64::from(creates(args)) * growth_max(bytes, count, None),
            Op::Copy => growth_max(bytes, count, None) + self.stored_record(args.next().unwrap_or_default()),
            Op::Setrange => growth_max(bytes, count, args.nth(1).filter(|offset| is_valid_offset(offset))),
            _ => growth_max(bytes, count, None),
        }
    }

    /// An upper bound of the bytes of a command's reply, plus the bytes that stand for its work (see `work`).
    #[inline]
    pub fn reply<'a>(&self, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> u64 {
        use Op::*;
        let key = || args.clone().next().unwrap_or_default();
        let string = || self.string(key()) + SMALL_BYTES;
        let bytes = match op {
            Get | Getdel | Getex | Getset | Hget => string(),
            Getrange => self.string(key()).min(collections::range_len(args.clone())) + SMALL_BYTES,
            // With the option `GET`, it returns the old value.
            Set if args.clone().nth(2).is_some() => string(),
            Hmget | Hgetex | Hgetdel => string() * (1 + args.clone().count()) as u64,
            Hexpire | Hpexpire | Hexpireat | Hpexpireat | Hpersist | Httl | Hpttl | Hexpiretime
            | Hpexpiretime => SMALL_BYTES * args.count() as u64,
            Mget => args.map(|key| self.string(key) + SMALL_BYTES).sum(),
            Hgetall | Hkeys | Hvals | Hscan => self.record(key()) + SMALL_BYTES,
            Dump => self.record(key()) + 4 * SMALL_BYTES,
            ModelAggregate | ModelParams => string() + 8 * SMALL_BYTES,
            // Only an estimate: a key can have a value from each member.
            ConflictList => 2 * string() + 8 * SMALL_BYTES,
            ModelInfo => string() + MODEL_INFO_BYTES,
            VersionPublish | VersionMerge | VersionCompare | VersionHeads | VersionGet | VersionList => {
                quorate_resp::versions::reply_bytes_max(op)
            }
            Incrbyfloat | Hincrbyfloat => FLOAT_BYTES_MAX as u64 + SMALL_BYTES,
            JsonGet | JsonType | JsonArrlen | JsonObjkeys | JsonNumincrby | JsonArrappend | JsonArrpop => {
                string()
            }
            JsonMget => args.map(|key| self.string(key) + SMALL_BYTES).sum(),
            // Only an estimate: a script can return anything.
            Eval | Evalsha | EvalRo | EvalshaRo => {
                op.keys(args).map(|key| self.string(key)).sum::<u64>() + 8 * SMALL_BYTES
            }
            Xrange | Xrevrange | Xread | Xreadgroup | Xpending | Xclaim | Xautoclaim | Xinfo => {
                self.entries(op, args)
            }
            FtSearch | FtAggregate | FtInfo | FtList | FtAliaslist | FtHybrid | FtCursor | FtExplain
            | FtProfile => super::search::reply_bytes(op, args, self.record, self.memory + self.growth),
            Randomkey => self.key + SMALL_BYTES + self.work(op, args),
            Bitfield | BitfieldRo => SMALL_BYTES * args.clone().count() as u64 / 2 + self.work(op, args),
            Setbit | Bitcount | Bitpos | Bitop | Pfadd | Pfcount | Pfmerge => {
                SMALL_BYTES + self.work(op, args)
            }
            Sort | SortRo | Geosearch | Geosearchstore | Georadius | GeoradiusRo | Georadiusbymember
            | GeoradiusbymemberRo => self.collection(op, args.clone()) + self.work(op, args),
            Geopos | Geohash | Geodist => 3 * SMALL_BYTES * args.count() as u64,
            Append | Setrange | Copy | Rename | Renamenx | ModelCreate | ModelClose => {
                SMALL_BYTES + self.work(op, args)
            }
            Lrem | Linsert | Lpos | Sintercard | Zintercard | Sunionstore | Sinterstore | Sdiffstore
            | Zunionstore | Zinterstore | Zdiffstore | Zrangestore => {
                self.collection(op, args.clone()) + self.work(op, args)
            }
            Scan => self.scan(args),
            Keys => self.memory + self.growth + SMALL_BYTES,
            _ if op == Hrandfield || matches!(op.group(), Group::List | Group::Set | Group::SortedSet) => {
                self.collection(op, args)
            }
            _ => SMALL_BYTES,
        };
        bytes.min(REPLY_BYTES_MAX as u64)
    }

    /// An upper bound of the reply to `KEYS` in a database that had this many keys.
    pub fn listing(&self, keys: u64) -> u64 {
        keys.saturating_mul(self.key + SMALL_BYTES).min(self.memory) + self.growth + SMALL_BYTES
    }

    /// The longest string under a key.
    #[inline]
    fn string(&self, key: &[u8]) -> u64 {
        let [now, before] = &self.sent;
        let longest = self.string.max(now.all).max(before.all);
        let is_plain = now.cells.is_empty() && before.cells.is_empty() && longest <= LOOK_UP_ABOVE;
        if is_plain { longest } else { self.string_under(key) }
    }
    fn string_under(&self, key: &[u8]) -> u64 {
        let [now, before] = &self.sent;
        let Some(hash) = self.bounds.hash(key) else { return self.string.max(now.all).max(before.all) };
        let stored = self.string.min(self.bounds.of(hash).string.bytes_max());
        stored.max(now.under(hash)).max(before.under(hash))
    }
    /// An upper bound of the size of a key's record, after the writes in flight.
    fn record(&self, key: &[u8]) -> u64 {
        let [now, before] = &self.sent;
        self.stored_record(key).max(now.moved).max(before.moved) + self.growth
    }
    fn stored_record(&self, key: &[u8]) -> u64 {
        let hash = if LOOK_UP_ABOVE < self.record { self.bounds.hash(key) } else { None };
        hash.map_or(self.record, |hash| self.record.min(self.bounds.of(hash).record.bytes_max()))
    }

    /// Only an estimate. Most reads of a long stream without `COUNT` return its last few entries, and must not wait for each other.
    #[inline(never)]
    fn entries<'a>(&self, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> u64 {
        const UNCOUNTED: u64 = 1000;
        /// The same for a list of groups or consumers.
        const LISTED: u64 = 100;
        let mut after_count = args.clone().skip_while(|arg| !arg.eq_ignore_ascii_case(b"COUNT")).skip(1);
        let count = after_count.next().and_then(quorate_resp::named::decimal).filter(|count| 0 < *count);
        let count = count.unwrap_or_else(|| match op {
            Op::Xrange | Op::Xrevrange => u64::MAX,
            // The count is the last argument, or the one before a consumer's name.
            Op::Xpending => {
                args.clone().skip(4).filter_map(quorate_resp::named::decimal).max().unwrap_or(LISTED)
            }
            Op::Xinfo
                if args.clone().count() < 3
                    || args.clone().next().is_some_and(|it| it.eq_ignore_ascii_case(b"CONSUMERS")) =>
            {
                // A stream's summary has two entries. The row of a group or consumer is a tenth of that.
                2 + LISTED / 10
            }
            Op::Xclaim => args.clone().count().saturating_sub(4) as u64,
            Op::Xautoclaim => LISTED,
            _ => UNCOUNTED,
        });
        let of_stream =
            |key| (2 * self.record(key)).min(count.saturating_mul(2 * (self.string(key) + SMALL_BYTES)));
        op.keys(args).map(of_stream).sum::<u64>() + 16 * SMALL_BYTES
    }

    fn scan<'a>(&self, args: impl Iterator<Item = &'a [u8]>) -> u64 {
        // Parse the options as the store does: in pairs, and the last of a repeated option wins.
        let mut options = args.skip(1);
        let mut count = None;
        while let (Some(name), Some(value)) = (options.next(), options.next()) {
            count = if name.eq_ignore_ascii_case(b"COUNT") { Some(value) } else { count };
        }
        let count = count.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(10u64);
        let found = count.saturating_add(SCAN_EXCESS).saturating_mul(self.key + SMALL_BYTES);
        found.min(self.memory + SMALL_BYTES)
    }
}
