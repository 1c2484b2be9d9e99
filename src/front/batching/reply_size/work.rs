//! Counts the work of a command with a short reply as if it were reply bytes.
//!
//! A batch is closed when its reply bytes reach a limit. So a pipeline of costly commands is spread over log
//! entries that stay below the store's work limit, and other clients get their turns in between.

use super::Largest;
use crate::batching::gather::REPLIES_AIM;
use quorate_core::limits::{BULK_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_resp::Op;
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
            Op::Copy => self.stored_record(key),
            Op::Rename | Op::Renamenx => self.stored_record(key).min(VALUE_BYTES_MAX as u64),
            Op::ModelCreate | Op::ModelClose => CHUNKS_WORK,
            Op::Randomkey => UNKNOWN_WORK,
            Op::Lrem | Op::Linsert => UNKNOWN_WORK + self.record(key) / 4,
            _ => op
                .keys(args)
                .map(|key| self.stored_record(key))
                .fold(UNKNOWN_WORK + self.growth, u64::saturating_add),
        };
        (work / WORK_PER_BYTE).min(REPLIES_AIM)
    }
}
