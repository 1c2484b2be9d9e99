//! Decodes the *packed* encodings, which Redis stores within one string of an RDB file: LZF, listpacks,
//! ziplists and sets of integers. `None` means that the bytes are corrupt.

use super::Word;
use bytes::Buf;

const END: u8 = 0xff;

/// Decompresses LZF.
pub(super) fn expand(mut stored: &[u8], len: usize) -> Option<Vec<u8>> {
    /// Short runs are copied in blocks of a fixed size, which needs no call. So the output has this much slack.
    const BLOCK: usize = 32;
    /// Three bytes stand for at most 264.
    const RATIO_MAX: usize = 88;
    if RATIO_MAX * stored.len() < len {
        return None;
    }
    let (mut out, mut at) = (vec![0; len + BLOCK], 0);
    while let Some(control) = stored.split_off_first().map(|byte| usize::from(*byte)) {
        let count = match control >> 5 {
            0 => {
                let (block, literal) = (stored.first_chunk::<BLOCK>(), stored.split_off(..control + 1)?);
                let end = Some(at + literal.len()).filter(|end| *end <= len)?;
                match block {
                    Some(block) => out[at..at + BLOCK].copy_from_slice(block),
                    None => out[at..end].copy_from_slice(literal),
                }
                at = end;
                continue;
            }
            7 => 9 + usize::from(*stored.split_off_first()?),
            short => 2 + short,
        };
        let distance = 1 + ((control & 0x1f) << 8 | usize::from(*stored.split_off_first()?));
        let (start, end) = (at.checked_sub(distance)?, Some(at + count).filter(|end| *end <= len)?);
        if count <= BLOCK.min(distance) {
            out.copy_within(start..start + BLOCK, at);
            at = end;
        }
        while at < end {
            let copied = (at - start).min(end - at);
            out.copy_within(start..start + copied, at);
            at += copied;
        }
    }
    out.truncate(len);
    (at == len).then_some(out)
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    Listpack,
    Ziplist,
    Intset,
}

/// Reads the elements of a listpack, ziplist or intset, with integers as decimal text.
pub(super) struct Packed<'a> {
    format: Format,
    rest: &'a [u8],
    /// The bytes of each integer of an intset.
    width: usize,
}

enum Element<'a> {
    Integer(i64),
    Text(&'a [u8]),
}

/// The size of the trailer (`backlen`) that repeats the length of a listpack's element after it.
pub(super) fn back_length_bytes(len: usize) -> usize {
    1 + [128, 16_383, 2_097_151, 268_435_455].iter().filter(|least| **least <= len).count()
}

impl<'a> Packed<'a> {
    pub fn new(format: Format, bytes: &'a [u8]) -> Option<Packed<'a>> {
        let first = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        let rest = match format {
            Format::Intset => bytes.get(8..).filter(|_| matches!(first, 2 | 4 | 8)),
            _ if first != bytes.len() => None,
            Format::Listpack => bytes.get(6..)?.strip_suffix(&[END]),
            Format::Ziplist => bytes.get(10..)?.strip_suffix(&[END]),
        };
        Some(Packed { format, rest: rest?, width: first })
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next element.
    #[inline]
    pub fn word(&mut self) -> Option<Word> {
        Some(match self.element()? {
            Element::Integer(number) => number.to_string().into_bytes().into(),
            Element::Text(text) => Word::from_slice(text),
        })
    }

    /// Reads the next element, which must be an integer.
    #[inline]
    pub fn number(&mut self) -> Option<i64> {
        // Most numbers of a stream are small.
        if let (Format::Listpack, [small @ ..0x80, 1, rest @ ..]) = (self.format, self.rest) {
            self.rest = rest;
            return Some((*small).into());
        }
        match self.element()? {
            Element::Integer(number) => Some(number),
            Element::Text(text) => crate::read::number(text),
        }
    }

    fn element(&mut self) -> Option<Element<'a>> {
        match self.format {
            Format::Listpack => self.of_listpack(),
            Format::Ziplist => self.of_ziplist(),
            Format::Intset => self.integer(self.width),
        }
    }

    fn byte(&mut self) -> Option<usize> {
        self.rest.split_off_first().map(|byte| usize::from(*byte))
    }

    fn integer(&mut self, bytes: usize) -> Option<Element<'a>> {
        let unused = 64 - 8 * bytes;
        Some(Element::Integer((self.rest.try_get_uint_le(bytes).ok()? << unused) as i64 >> unused))
    }

    fn text(&mut self, len: usize) -> Option<Element<'a>> {
        self.rest.split_off(..len).map(Element::Text)
    }

    fn of_listpack(&mut self) -> Option<Element<'a>> {
        let before = self.rest.len();
        let word = match self.byte()? {
            small @ ..0x80 => Element::Integer(small as i64),
            first @ 0x80..0xc0 => self.text(first & 0x3f)?,
            first @ 0xc0..0xe0 => Element::Integer((((first << 8 | self.byte()?) << 3) as i16 >> 3).into()),
            first @ 0xe0..0xf0 => self.byte().and_then(|low| self.text((first & 0x0f) << 8 | low))?,
            0xf0 => self.rest.try_get_u32_le().ok().and_then(|len| self.text(len as usize))?,
            first => self.integer(*[2, 3, 4, 8].get(first - 0xf1)?)?,
        };
        // Skip the trailer that repeats the element's length. Servers differ in how many bytes they use for a
        // length just below a power of 128. The longer form begins with a 0.
        let len = before - self.rest.len();
        let bytes = len.ilog2() as usize / 7 + 1 + usize::from(*self.rest.first()? == 0);
        self.rest.split_off(..bytes).map(|_| word)
    }

    fn of_ziplist(&mut self) -> Option<Element<'a>> {
        if self.byte()? == 0xfe {
            self.rest.split_off(..4)?;
        }
        match self.byte()? {
            len @ ..0x40 => self.text(len),
            first @ 0x40..0x80 => self.byte().and_then(|low| self.text((first & 0x3f) << 8 | low)),
            0x80 => self.rest.try_get_u32().ok().and_then(|len| self.text(len as usize)),
            0xfe => self.integer(1),
            0xc0 => self.integer(2),
            0xf0 => self.integer(3),
            0xd0 => self.integer(4),
            0xe0 => self.integer(8),
            small @ 0xf1..=0xfd => Some(Element::Integer(small as i64 - 0xf1)),
            _ => None,
        }
    }
}
