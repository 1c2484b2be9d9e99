//! Counts the work of a command with a short reply as if it were reply bytes.
//!
//! A batch is closed when its reply bytes reach a limit. So a pipeline of costly commands is spread over log
//! entries that stay below the store's work limit, and other clients get their turns in between.

use super::Largest;
use crate::batching::gather::REPLIES_AIM;
use quorate_core::limits::{BULK_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_resp::Op;
use quorate_resp::batch::combined_bytes;
use quorate_resp::command::Group;
use quorate_resp::named::decimal;

/// With this ratio, a full batch does about a quarter of the work that an entry may.
const WORK_PER_BYTE: u64 = 8;
/// A minimum of work for a key that may be larger than this node knows: it has just been written, or the node
/// is not a member of its group.
const UNKNOWN_WORK: u64 = 32 << 10;
/// The work of an `APPEND` to the longest possible string.
const APPEND_WORK: u64 = 16 << 10;
/// The work of creating chunks at both ends of a value, and a reference to all chunks between them.
const CHUNKS_WORK: u64 = 128 << 10;
/// The work of copying the chunk in which a bit is set.
const BIT_WORK: u64 = 16 << 10;
/// The most work that is assumed for reading a string. The size of a large one is not known here, only that of
/// its reference.
const STRING_WORK_MAX: u64 = 128 << 10;
/// The longest HyperLogLog whose registers must be searched for. A denser one costs less.
const SPARSE_BYTES: u64 = 3000;
/// The work of a search for positions, which looks at a small part of most sets.
const SEARCH_WORK_MAX: u64 = 512 << 10;

/// Whether the bounds and options of a range of a sorted set say how many members it has at most.
fn is_counted_range<'a>(args: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
    let has = |name: &str| args.clone().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let count = args.clone().skip_while(|arg| !arg.eq_ignore_ascii_case(b"LIMIT")).nth(2);
    count.and_then(decimal).is_some() || !has("BYSCORE") && !has("BYLEX")
}

impl Largest {
    #[inline(never)]
    pub(super) fn work<'a>(&self, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> u64 {
        let key = args.clone().next().unwrap_or_default();
        let work = match op {
            Op::Append => self.string(key).min(APPEND_WORK),
            Op::Setrange => {
                let offset = args.clone().nth(1).and_then(decimal).unwrap_or(0);
                CHUNKS_WORK * offset.min(BULK_BYTES_MAX as u64) / BULK_BYTES_MAX as u64
            }
            Op::Setbit => {
                let offset = args.clone().nth(1).and_then(decimal).unwrap_or(0) / 8;
                if offset < BULK_BYTES_MAX as u64 { 0 } else { BIT_WORK }
            }
            Op::Bitfield => self.string(key).min(BIT_WORK),
            Op::BitfieldRo => 0,
            Op::Bitcount | Op::Bitpos | Op::Bitop => {
                op.keys(args).map(|key| (32 * self.string(key)).min(STRING_WORK_MAX)).sum()
            }
            Op::Pfadd => args.count() as u64 * self.string(key).min(SPARSE_BYTES) / 4,
            Op::Pfcount => args.map(|key| self.string(key).min(SPARSE_BYTES)).sum(),
            Op::Pfmerge => SPARSE_BYTES * (2 + args.count() as u64),
            Op::Sort | Op::SortRo => {
                let is_reply = op.keys(args.clone()).nth(1).is_none();
                let mut pairs = args.clone().zip(args.skip(1));
                let keeps_order =
                    pairs.any(|(name, by)| name.eq_ignore_ascii_case(b"BY") && !by.contains(&b'*'));
                // Without sorting, it reads only what it returns.
                if keeps_order && is_reply { 0 } else { UNKNOWN_WORK + 8 * self.stored_record(key) }
            }
            _ if op.group() == Group::Geo => self.stored_record(key).min(SEARCH_WORK_MAX),
            Op::Copy => self.stored_record(key),
            // Only a search index reads the value.
            Op::Rename | Op::Renamenx => self.stored_record(key).min(VALUE_BYTES_MAX as u64) / 16,
            Op::ModelCreate | Op::ModelClose => CHUNKS_WORK,
            Op::Randomkey => UNKNOWN_WORK,
            Op::Lrem | Op::Linsert | Op::Lpos => UNKNOWN_WORK + self.record(key) / 4,
            Op::Zrangestore if is_counted_range(args.clone().skip(2)) => {
                UNKNOWN_WORK + 2 * self.collection(Op::Zrange, args.skip(1))
            }
            _ => {
                let sources = op.keys(args).skip(usize::from(!op.is_read()));
                UNKNOWN_WORK + self.growth + combined_bytes(op, sources.map(|key| self.stored_record(key)))
            }
        };
        (work / WORK_PER_BYTE).min(REPLIES_AIM)
    }
}
