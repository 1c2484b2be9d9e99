//! Reads a Redis stream from RDB data. Its entries are stored in listpacks, called nodes:
//!
//! ```text
//! node    live entries · deleted entries · count · shared field... · 0 · entry...
//! entry   flags · ms and sequence, relative to the node's id · (value... | count · (field · value)...) · the number of elements of this entry
//! ```

use super::input::Decoded;
use super::packed::{Format, Packed};
use super::{Consumer, Counters, Group, Input, PIECE_WEIGHT, Pending, Piece, Sink, WORD_WEIGHT, Word, code};
use std::collections::BTreeMap;

/// The flags of an entry.
const DELETED: u64 = 1;
const HAS_SHARED_FIELDS: u64 = 2;
const PENDING_PER_PIECE: usize = 1024;

fn id(ms: u64, sequence: u64) -> u128 {
    u128::from(ms) << 64 | u128::from(sequence)
}

/// Redis writes -1 for an unknown value.
fn known(number: u64) -> Option<u64> {
    i64::try_from(number).is_ok().then_some(number)
}

impl Input<'_> {
    /// Reads a stream: its nodes, its counters and its consumer groups. `kind` is the RDB type, and later
    /// types have more fields.
    pub(super) fn stream(&mut self, kind: u8, sink: Sink<'_>) -> Decoded<()> {
        let mut found = Counters::default();
        (0..self.length()?).try_for_each(|_| self.node(&mut found, sink))?;
        let (len, mut counters) = (self.length()?, Counters { last: self.id()?, ..found });
        if len != found.added || counters.last < found.last {
            return Err(self.damage("a stream's length or last id does not fit its entries"));
        }
        if code::STREAM_COUNTERS <= kind {
            (_, counters.deleted_max, counters.added) = (self.id()?, self.id()?, self.length()?);
        }
        sink(Piece::Counters(counters));
        (0..self.length()?).try_for_each(|_| self.group(kind, sink))?;
        if code::STREAM_PRODUCERS <= kind && self.skip_producers()? {
            sink(Piece::Omitted("the ids of a stream's idempotent producers".into()));
        }
        Ok(())
    }

    fn id(&mut self) -> Decoded<u128> {
        Ok(id(self.length()?, self.length()?))
    }

    /// Reads the next element of a node as a number.
    #[inline(always)]
    fn integer(&mut self, packed: &mut Packed<'_>) -> Decoded<u64> {
        let parsed = packed.number();
        self.spend(8)?;
        parsed.map(|it| it as u64).ok_or_else(|| self.damage("a stream entry lacks a number"))
    }

    /// Reads one node, and passes its live entries to `sink`. `found` tracks the last id and the number of
    /// entries so far.
    fn node(&mut self, found: &mut Counters, sink: Sink<'_>) -> Decoded<()> {
        let base =
            self.string()?.try_into().map_err(|_| self.damage("a stream id does not have 16 bytes"))?;
        let (base, bytes) = (u128::from_be_bytes(base), self.string()?);
        let packed = &mut self.unpack(Format::Listpack, &bytes)?;
        let (_, _, count) = (self.integer(packed)?, self.integer(packed)?, self.integer(packed)?);
        let shared = (0..count).map(|_| self.word(packed)).collect::<Decoded<Vec<_>>>()?;
        self.integer(packed)?;
        let (mut entries, mut start) = (Vec::new(), self.spent());
        while !packed.is_empty() {
            let (flags, ms, sequence) = (self.integer(packed)?, self.integer(packed)?, self.integer(packed)?);
            let id = id(ms.wrapping_add((base >> 64) as u64), sequence.wrapping_add(base as u64));
            let mut words =
                Vec::with_capacity(if flags & HAS_SHARED_FIELDS == 0 { 2 } else { 2 * shared.len() });
            if flags & HAS_SHARED_FIELDS == 0 {
                for _ in 0..self.integer(packed)? {
                    words.extend([self.word(packed)?, self.word(packed)?]);
                }
            } else {
                for field in &shared {
                    self.spend(WORD_WEIGHT + field.len())?;
                    words.push(Word::from_slice(field));
                    words.push(self.word(packed)?);
                }
            }
            self.integer(packed)?;
            if flags & DELETED == 0 {
                if id <= found.last || words.is_empty() {
                    return Err(self.damage("a stream entry is empty or out of order"));
                }
                (found.last, found.added) = (id, found.added + 1);
                entries.push((id, words));
            }
            if !entries.is_empty() && (packed.is_empty() || start + (PIECE_WEIGHT as u64) < self.spent()) {
                sink(Piece::Entries(std::mem::take(&mut entries)));
                start = self.spent();
            }
        }
        Ok(())
    }

    /// Reads one consumer group: first all its pending entries, and then the consumers that own them.
    fn group(&mut self, kind: u8, sink: Sink<'_>) -> Decoded<()> {
        let (name, last) = (self.string()?, self.id()?);
        let group = Group {
            name,
            last,
            read: if code::STREAM_COUNTERS <= kind { known(self.length()?) } else { None },
        };
        let mut unowned = BTreeMap::new();
        for _ in 0..self.length()? {
            self.spend(2 * WORD_WEIGHT)?;
            unowned.insert(self.array::<16>()?, (self.time()?, self.length()?));
        }
        sink(Piece::Group(group.clone(), None));
        for _ in 0..self.length()? {
            let (name, seen_at) = (self.string()?, self.time()?);
            let active_at = known(if code::STREAM_ACTIVITY <= kind { self.time()? } else { seen_at });
            let mut left = self.length()?;
            loop {
                let mut pending = Vec::new();
                while 0 < left && pending.len() < PENDING_PER_PIECE {
                    let id = self.array()?;
                    let (delivered_at, deliveries) = unowned
                        .remove(&id)
                        .ok_or_else(|| self.damage("a consumer has an entry that its group lacks"))?;
                    pending.push(Pending { id: u128::from_be_bytes(id), delivered_at, deliveries });
                    left -= 1;
                }
                self.spend(2 * WORD_WEIGHT + group.name.len() + name.len())?;
                sink(Piece::Group(
                    group.clone(),
                    Some(Consumer { name: name.clone(), seen_at, active_at, pending }),
                ));
                if left == 0 {
                    break;
                }
            }
        }
        if code::STREAM_RELEASED <= kind {
            (0..self.length()?).try_for_each(|_| self.array::<16>().map(drop))?;
        }
        if !unowned.is_empty() {
            sink(Piece::Omitted("pending entries without a consumer".into()));
        }
        Ok(())
    }

    /// Skips the stream's idempotent producers. Returns whether there were any.
    fn skip_producers(&mut self) -> Decoded<bool> {
        self.skip_lengths(2)?;
        let count = self.length()?;
        for _ in 0..count {
            self.string()?;
            (0..self.length()?).try_for_each(|_| self.string().and_then(|_| self.skip_lengths(2)))?;
        }
        self.skip_lengths(2).map(|()| 0 < count)
    }
}
