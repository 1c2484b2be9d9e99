//! The encoding of large values in records, batches and replies. A large value is stored in chunks, and a
//! *reference* lists them. A *window* is a byte range of such a value. An *upload* carries a large command
//! through the log in chunks, before `STAGED` runs it. A front end is a thread that serves client
//! connections. Little endian, no padding.
//!
//! ```text
//! reference   MAGIC · (chunk id u64 · length u32)...                  the value is the first `length` bytes of each chunk, in order
//! STAGE       [upload id] [index u32] [bytes]                         adds a chunk to an upload
//! STAGED      [upload id] [reference] [fingerprint u64]               runs the command that these chunks of the upload encode
//! FETCH       [window]                                                returns its bytes, as type `=` without a format
//! HOLD        [reference]                                             keeps the chunks for a reader
//! window      skip u32 · length u32 · reference
//! reply       !<length> CRLF · NOTICE · group u32 · window · CRLF     in place of a bulk string
//! ```
//! Within `STAGED` and the command that it encodes, a chunk id is an index into the upload. The reply is a
//! RESP3 blob error, so a client that gets it without a front end in between sees an error. All of this needs
//! feature level 3.

use super::Op;
use bytes::{Buf, BufMut};
use quorate_core::base::GroupId;
use quorate_core::limits::KIB;
use std::ops::Range;

/// The size of a full chunk.
pub const CHUNK_BYTES: usize = 64 * KIB;
/// Marks a reference. It begins with a float32 NaN, because a model's vectors are finite and so can never be
/// mistaken for a reference.
const MAGIC: &[u8; MAGIC_BYTES] = b"\xff\xff\xff\xffblob\x6d\x19\xb2\x84\x0e\xf3\x57\xa8";
pub const MAGIC_BYTES: usize = 16;
const PART_BYTES: usize = 12;
const NOTICE: &[u8] = b"LARGE the value is stored in chunks; read it through a Redis port\0";

/// How long the chunks of a replaced value are kept for its readers, measured by the log's timestamps.
pub const GRACE_MS: u64 = 5_000;
/// How long a `HOLD` lasts.
pub const HOLD_MS: u64 = 10_000;

/// Errors that both the store and the front end give.
pub const RESERVED_VALUE: &str = "ERR a value must not begin with the 16 bytes that mark a large value; encode it, or put a byte before it";
pub const UPLOAD_LOST: &str = "TRYAGAIN a part of this large command was lost, or has expired or been flushed; this attempt was not executed";

/// The front end that makes an upload chooses its id.
pub type UploadId = [u8; 24];

/// Whether the argument at `index` is a value, which may be large. `previous` is the argument before it. The
/// values of `HSETEX` are not recognized here, but only by [`mark_values`].
#[inline]
pub fn is_value(op: Op, index: usize, previous: &[u8]) -> bool {
    use Op::*;
    match op {
        Set | Setnx | Getset | Append => index == 1,
        Setex | Psetex | Setrange | Hsetnx => index == 2,
        Mset | Msetnx => index % 2 == 1,
        Hset | Hmset => 0 < index && index.is_multiple_of(2),
        JsonSet | JsonMerge => index == 2,
        JsonMset => index % 3 == 2,
        JsonArrappend | Eval | Evalsha | EvalRo | EvalshaRo => 2 <= index,
        Lpush | Rpush | Lpushx | Rpushx => 0 < index,
        Lset | Restore => index == 2,
        JsonArrinsert => 3 <= index,
        Linsert => index == 3,
        ModelPush => index == 3,
        Publish | Spublish => index == 1,
        // Options are short, so they need not be distinguished from fields and values.
        Xadd => 2 <= index,
        ModelCreate => previous.eq_ignore_ascii_case(b"INIT"),
        _ => false,
    }
}

/// Each argument of a command, and whether it is a value.
#[inline]
pub fn mark_values<'a>(
    op: Op,
    args: impl Iterator<Item = &'a [u8]>,
) -> impl Iterator<Item = (&'a [u8], bool)> {
    // The indices of the fields and values of `HSETEX`, whose options may come before or after them.
    let (mut last, mut pairs) = (&[][..], None::<Range<usize>>);
    args.enumerate().map(move |(index, arg)| {
        let previous = std::mem::replace(&mut last, arg);
        if op != Op::Hsetex {
            return (arg, is_value(op, index, previous));
        }
        if pairs.is_none() && 2 <= index && previous.eq_ignore_ascii_case(b"FIELDS") {
            let count = crate::read::number::<u32>(arg).unwrap_or(0) as usize;
            pairs = Some(index + 1..index + 1 + 2 * count);
        }
        (arg, pairs.as_ref().is_some_and(|pairs| pairs.contains(&index) && (index - pairs.start) % 2 == 1))
    })
}

/// Whether the bytes begin like a reference. Clients cannot store such a value.
#[inline]
pub fn is_reference(bytes: &[u8]) -> bool {
    bytes.first_chunk() == Some(MAGIC)
}

/// The first `len` bytes of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    pub chunk: u64,
    pub len: usize,
}

/// A list of parts, read in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reference<'a>(&'a [[u8; PART_BYTES]]);

impl<'a> Reference<'a> {
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Option<Reference<'a>> {
        is_reference(bytes).then(|| Reference(bytes[MAGIC.len()..].as_chunks().0))
    }
    pub fn encode(parts: impl IntoIterator<Item = Part>) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        parts.into_iter().for_each(|part| Reference::push(&mut out, part));
        out
    }
    /// Appends a part to an encoded reference.
    pub fn push(out: &mut Vec<u8>, part: Part) {
        out.put_u64_le(part.chunk);
        out.put_u32_le(part.len as u32);
    }

    pub fn count(self) -> usize {
        self.0.len()
    }
    pub fn part(self, index: usize) -> Option<Part> {
        self.0.get(index).map(decode_part)
    }
    pub fn parts(self) -> impl Iterator<Item = Part> + Clone + 'a {
        self.0.iter().map(decode_part)
    }
    /// The parts that hold the bytes in `range`, as far as they exist: each with its index, and with those
    /// bytes' range within it.
    pub fn covering(self, range: Range<usize>) -> impl Iterator<Item = (usize, Part, Range<usize>)> + 'a {
        let mut end = 0;
        let before_end = self.parts().enumerate().map_while(move |(index, part)| {
            let start = end;
            end += part.len;
            (start < range.end)
                .then(|| (index, part, range.start.saturating_sub(start)..part.len.min(range.end - start)))
        });
        before_end.filter(|(.., within)| !within.is_empty())
    }
    /// Replaces the chunk of the part at `index` in an encoded reference.
    pub fn set_chunk(encoded: &mut [u8], index: usize, chunk: u64) {
        (&mut encoded[MAGIC_BYTES + PART_BYTES * index..]).put_u64_le(chunk);
    }
    /// The length of the value.
    pub fn len(self) -> usize {
        self.parts().map(|part| part.len).sum()
    }
    /// Whether the value has no bytes.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
    /// Returns both references without their common leading and trailing parts.
    pub fn difference(self, other: Reference<'a>) -> [Reference<'a>; 2] {
        let same = |(a, b): &(&[u8; PART_BYTES], &[u8; PART_BYTES])| a == b;
        let head = self.0.iter().zip(other.0).take_while(same).count();
        let (a, b) = (&self.0[head..], &other.0[head..]);
        let tail = a.iter().rev().zip(b.iter().rev()).take_while(same).count();
        [Reference(&a[..a.len() - tail]), Reference(&b[..b.len() - tail])]
    }
    pub fn whole(self) -> Window<'a> {
        Window { skip: 0, len: self.len(), reference: self }
    }
}

fn decode_part(bytes: &[u8; PART_BYTES]) -> Part {
    let mut bytes = &bytes[..];
    Part { chunk: bytes.get_u64_le(), len: (bytes.get_u32_le() as usize).min(CHUNK_BYTES) }
}

/// `len` bytes of a large value, after its first `skip` bytes. Invariant: the reference covers at least
/// `skip + len` bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window<'a> {
    pub skip: usize,
    pub len: usize,
    pub reference: Reference<'a>,
}

impl<'a> Window<'a> {
    /// A reply that stands for a window is longer than this.
    pub const REPLY_BYTES_MIN: usize = NOTICE.len() + MAGIC_BYTES;

    /// At most `len` bytes from `offset` on, with only the parts that hold them.
    pub fn slice(self, offset: usize, len: usize) -> Window<'a> {
        let offset = offset.min(self.len);
        let (mut skip, len, mut parts) = (self.skip + offset, len.min(self.len - offset), self.reference.0);
        while let Some((first, rest)) = parts.split_first()
            && let Some(left) = skip.checked_sub(decode_part(first).len)
        {
            (skip, parts) = (left, rest);
        }
        let (mut count, mut covered) = (0, 0);
        while covered < skip + len {
            covered += decode_part(&parts[count]).len;
            count += 1;
        }
        Window { skip, len, reference: Reference(&parts[..count]) }
    }
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_u32_le(self.skip as u32);
        out.put_u32_le(self.len as u32);
        out.put_slice(MAGIC);
        out.put_slice(self.reference.0.as_flattened());
    }
    pub fn parse(bytes: &'a [u8]) -> Option<Window<'a>> {
        let (mut header, reference) = bytes.split_at_checked(8)?;
        let (skip, len) = (header.get_u32_le() as usize, header.get_u32_le() as usize);
        let reference = Reference::parse(reference).filter(|reference| skip + len <= reference.len())?;
        Some(Window { skip, len, reference })
    }

    /// The reply that stands for these bytes of a value in `group`.
    pub fn reply(self, group: GroupId) -> Vec<u8> {
        let mut payload = NOTICE.to_vec();
        payload.put_u32_le(group.0);
        self.encode(&mut payload);
        [format!("!{}\r\n", payload.len()).as_bytes(), &payload, b"\r\n"].concat()
    }
    /// The group and the encoded window in the payload of such a reply.
    pub fn split_reply(payload: &[u8]) -> Option<(GroupId, &[u8])> {
        let (group, window) = payload.strip_prefix(NOTICE)?.split_first_chunk()?;
        Some((GroupId(u32::from_le_bytes(*group)), window))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_hsetex_are_found_among_options_and_names_that_look_like_them() {
        let values = |line: &'static str| {
            let marked = mark_values(Op::Hsetex, line.split(' ').map(str::as_bytes));
            Vec::from_iter(marked.filter(|it| it.1).map(|it| it.0)).join(&b' ')
        };
        assert_eq!(values("FIELDS FXX EX 5 fields 2 FIELDS 1 b v"), b"1 v");
        assert_eq!(values("k FIELDS 1 a v FNX EX 5"), b"v");
        assert_eq!(values("k FIELDS x a v"), b"");
    }

    #[test]
    fn a_slice_keeps_only_the_parts_that_hold_its_bytes() {
        let bytes = Reference::encode([(7, 10), (8, 5), (9, 20)].map(|(chunk, len)| Part { chunk, len }));
        let whole = Reference::parse(&bytes).unwrap().whole();
        let shape = |window: Window<'_>| {
            (window.skip, window.len, window.reference.parts().map(|part| part.chunk).collect::<Vec<_>>())
        };
        assert_eq!(shape(whole.slice(0, 10)), (0, 10, vec![7]));
        assert_eq!(shape(whole.slice(9, 7)), (9, 7, vec![7, 8, 9]));
        assert_eq!(shape(whole.slice(9, 7).slice(1, 99)), (0, 6, vec![8, 9]));
        assert_eq!(shape(whole.slice(99, 1)), (0, 0, vec![]));
        let mut encoded = Vec::new();
        whole.slice(12, 99).encode(&mut encoded);
        assert_eq!(Window::parse(&encoded).map(shape), Some((2, 23, vec![8, 9])));
        assert_eq!(Window::parse(&encoded[..encoded.len() - 1]), None, "the parts are too short");
    }
}
