//! Splits a snapshot's bytes into the pieces that the continuous backup compares: the preamble, bucket
//! headers, records and hash fields.
//!
//! A [`Splitter`] verifies nothing. Bytes that it does not understand come out as they are, so the pieces
//! always add up to the input.

use crate::table::format::{self, BUCKET, HEADER_BYTES, LENGTH_MAX, STRING};
use crate::table::record::Kind;
use siphasher::sip::SipHasher13;

/// The bytes of a bucket's header: its tag, its number and its count of records.
const BUCKET_HEADER_BYTES: usize = 9;
/// The bytes of a record before its key: its type, its deadline and the key's length.
const RECORD_HEADER_BYTES: usize = 13;
/// A longer record or field is cut into several pieces. They need no large buffer, and a small change rewrites only one of them.
const PIECE_BYTES_MAX: usize = 16 << 10;

/// The next piece. `records` and `fields` count those that are left in the bucket and in the hash.
#[derive(Clone, Copy, Default)]
enum Expect {
    #[default]
    Preamble,
    Section,
    Record {
        bucket: u32,
        records: u32,
    },
    Field {
        bucket: u32,
        records: u32,
        fields: u32,
    },
    /// The rest of a long record or field.
    Rest {
        bucket: u32,
        records: u32,
        fields: u32,
        bytes: usize,
    },
    /// The trailer, or another format.
    Opaque,
}

/// Splits a snapshot that arrives in chunks of any size.
#[derive(Default)]
pub struct Splitter {
    expect: Expect,
    /// The start of an incomplete piece.
    buffer: Vec<u8>,
}

impl Splitter {
    /// Calls `piece` with each piece that is now complete, and the number of its bucket if it belongs to one.
    pub fn feed(&mut self, chunk: &[u8], mut piece: impl FnMut(Option<u32>, &[u8])) {
        // The bytes that complete the buffered piece are copied, and the others are read in place.
        let mut rest = chunk;
        while !self.buffer.is_empty() && !rest.is_empty() {
            let mut buffer = std::mem::take(&mut self.buffer);
            let lacking = measure(self.expect, &buffer)
                .map_or(RECORD_HEADER_BYTES, |(length, ..)| length.saturating_sub(buffer.len()));
            let (now, later) = rest.split_at(lacking.min(rest.len()));
            buffer.extend_from_slice(now);
            let used = buffer.len() - self.split(&buffer, &mut piece).len();
            buffer.drain(..used);
            (self.buffer, rest) = (buffer, later);
        }
        let rest = self.split(rest, &mut piece);
        self.buffer.extend_from_slice(rest);
    }

    /// Returns what follows the last whole piece.
    fn split<'a>(&mut self, mut rest: &'a [u8], piece: &mut impl FnMut(Option<u32>, &[u8])) -> &'a [u8] {
        while !rest.is_empty()
            && let Some((length, bucket, next)) = measure(self.expect, rest)
            && let Some((bytes, after)) = rest.split_at_checked(length)
        {
            piece(bucket, bytes);
            (rest, self.expect) = (after, next);
        }
        rest
    }

    /// Returns the bytes that form no whole piece. A valid snapshot has none.
    pub fn finish(self) -> Vec<u8> {
        self.buffer
    }
}

/// A keyed hash of a piece. This and `compress` run for every byte, so they are compiled in a crate that is optimised for speed.
#[inline(never)]
pub fn hash(key: (u64, u64), piece: &[u8]) -> u64 {
    SipHasher13::new_with_keys(key.0, key.1).hash(piece)
}

/// Appends the bytes as one LZ4 block.
#[inline(never)]
pub fn compress(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + lz4_flex::block::get_maximum_output_size(bytes.len()), 0);
    let length = lz4_flex::block::compress_into(bytes, &mut out[start..]).expect("the longest output fits");
    out.truncate(start + length);
}

/// Returns the length and bucket of the piece at the start of `bytes`, and what to expect after it. `None` if
/// more bytes are needed to tell.
fn measure(expect: Expect, bytes: &[u8]) -> Option<(usize, Option<u32>, Expect)> {
    let number = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let opaque = Some((bytes.len(), None, Expect::Opaque));
    let (length, bucket, records, fields) = match expect {
        Expect::Preamble if bytes.len() < HEADER_BYTES => return None,
        Expect::Preamble if format::id_of(bytes).is_ok() => {
            return Some((format::preamble_bytes(bytes)?, None, Expect::Section));
        }
        Expect::Section if bytes[0] == BUCKET => (BUCKET_HEADER_BYTES, number(1)?, number(5)?, 0),
        Expect::Record { bucket, records } => {
            let key_end = RECORD_HEADER_BYTES + number(RECORD_HEADER_BYTES - 4)? as usize;
            match bytes[0] {
                _ if 2 * LENGTH_MAX < key_end => return opaque,
                kind if kind == STRING || format::is_encoded(kind) => {
                    (key_end + 4 + number(key_end)? as usize, bucket, records - 1, 0)
                }
                kind if Kind::from_u8(kind).is_some() => (key_end + 4, bucket, records - 1, number(key_end)?),
                _ => return opaque,
            }
        }
        Expect::Field { bucket, records, fields } => {
            (8 + number(0)? as usize + number(4)? as usize, bucket, records, fields - 1)
        }
        Expect::Rest { bucket, records, fields, bytes } => (bytes, bucket, records, fields),
        Expect::Preamble | Expect::Section | Expect::Opaque => return opaque,
    };
    let next = match (records, fields) {
        _ if PIECE_BYTES_MAX < length => {
            Expect::Rest { bucket, records, fields, bytes: length - PIECE_BYTES_MAX }
        }
        (0, 0) => Expect::Section,
        (_, 0) => Expect::Record { bucket, records },
        _ => Expect::Field { bucket, records, fields },
    };
    Some((length.min(PIECE_BYTES_MAX), Some(bucket), next))
}
