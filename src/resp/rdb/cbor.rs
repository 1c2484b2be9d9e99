//! Converts a RedisJSON document from CBOR (RFC 8949) to the text that `JSON.GET` gives for it. `None` means
//! that the bytes are not such a document.
//!
//! RedisJSON writes definite lengths only, and arrays of numbers as the typed arrays of RFC 8746. No CBOR
//! library prints those arrays the way RedisJSON does.

use bytes::Buf;
use std::fmt::Write;

/// RedisJSON's own limit.
const DEPTH_MAX: usize = 128;
/// RedisJSON's private tag for an array of little-endian bfloat16.
const BFLOAT16: u64 = 0x1_0000;

mod major {
    pub const UNSIGNED: u8 = 0;
    pub const NEGATIVE: u8 = 1;
    pub const BYTES: u8 = 2;
    pub const TEXT: u8 = 3;
    pub const ARRAY: u8 = 4;
    pub const MAP: u8 = 5;
    pub const TAG: u8 = 6;
    pub const SIMPLE: u8 = 7;
}

/// Appends to `text`, and gives up once that has more than `bytes_max` bytes.
pub(super) fn to_json(rest: &[u8], text: &mut String, bytes_max: u64) -> Option<()> {
    let mut converter = Converter { rest, text, bytes_max };
    converter.item(0).filter(|()| converter.rest.is_empty())
}

struct Converter<'a> {
    rest: &'a [u8],
    text: &'a mut String,
    bytes_max: u64,
}

impl<'a> Converter<'a> {
    /// Reads the head of a data item. Returns the major type, the width of the argument in bytes, and the
    /// argument.
    fn head(&mut self) -> Option<(u8, usize, u64)> {
        let first = *self.rest.split_off_first()?;
        match first & 0x1f {
            small @ ..24 => Some((first >> 5, 0, small.into())),
            size @ 24..28 => {
                let width = 1 << (size - 24);
                Some((first >> 5, width, self.rest.try_get_uint(width).ok()?))
            }
            _ => None,
        }
    }

    fn bytes(&mut self, len: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(len).ok()?)
    }

    fn put(&mut self, value: impl std::fmt::Display) -> Option<()> {
        write!(self.text, "{value}").ok().filter(|()| self.text.len() as u64 <= self.bytes_max)
    }

    fn sequence(
        &mut self,
        [open, close]: [char; 2],
        count: u64,
        mut element: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.put(open)?;
        for at in 0..count {
            self.text.extend((0 < at).then_some(','));
            element(self)?;
        }
        self.put(close)
    }

    fn item(&mut self, depth: usize) -> Option<()> {
        match self.head().filter(|_| depth <= DEPTH_MAX)? {
            (major::UNSIGNED, _, number) => self.put(number),
            (major::NEGATIVE, _, number) => self.put(!i64::try_from(number).ok()?),
            (major::TEXT, _, len) => self.string(len),
            (major::ARRAY, _, count) => self.sequence(['[', ']'], count, |it| it.item(depth + 1)),
            (major::MAP, _, count) => self.sequence(['{', '}'], count, |it| {
                let (major::TEXT, _, len) = it.head()? else { return None };
                it.string(len)?;
                it.put(':')?;
                it.item(depth + 1)
            }),
            (major::TAG, _, tag) => self.typed_array(tag),
            (major::SIMPLE, 0, 20) => self.put("false"),
            (major::SIMPLE, 0, 21) => self.put("true"),
            (major::SIMPLE, 0, 22) => self.put("null"),
            // A number outside a typed array is a double. The encoder has narrowed it only if that loses
            // nothing.
            (major::SIMPLE, 2, bits) => self.double(float16(bits as u16)),
            (major::SIMPLE, 4, bits) => self.double(f32::from_bits(bits as u32).into()),
            (major::SIMPLE, 8, bits) => self.double(f64::from_bits(bits)),
            _ => None,
        }
    }

    fn string(&mut self, len: u64) -> Option<()> {
        self.text.push('"');
        for letter in std::str::from_utf8(self.bytes(len)?).ok()?.chars() {
            match letter {
                '"' | '\\' => self.text.extend(['\\', letter]),
                ..' ' => self.put(format_args!("\\u{:04x}", u32::from(letter)))?,
                _ => self.text.push(letter),
            }
        }
        self.put('"')
    }

    fn double(&mut self, number: f64) -> Option<()> {
        if number.is_finite() { self.put(format_args!("{number:?}")) } else { self.put("null") }
    }

    fn typed_array(&mut self, tag: u64) -> Option<()> {
        // The low bits of a tag say: float, signed, little endian, and two for the width.
        let (is_float, is_signed, is_little, width) = match tag {
            64..=75 | 77..=79 => (false, tag & 8 != 0, tag & 4 != 0, 1usize << (tag & 3)),
            80..=82 | 84..=86 => (true, false, tag & 4 != 0, 2 << (tag & 3)),
            BFLOAT16 => (true, false, true, 2),
            _ => return None,
        };
        let (major::BYTES, _, len) = self.head()? else { return None };
        let mut bytes = self.bytes(len).filter(|bytes| bytes.len().is_multiple_of(width))?;
        self.sequence(['[', ']'], len / width as u64, |it| {
            let bits = if is_little { bytes.get_uint_le(width) } else { bytes.get_uint(width) };
            let (unused, single) = (64 - 8 * width, f32::from_bits(bits as u32));
            match width {
                _ if is_signed => it.put((bits << unused) as i64 >> unused),
                _ if !is_float => it.put(bits),
                2 => it.double(shortest(bits as u16, if tag == BFLOAT16 { bfloat16 } else { float16 })),
                4 if single.is_finite() => it.put(format_args!("{single:?}")),
                4 => it.put("null"),
                _ => it.double(f64::from_bits(bits)),
            }
        })
    }
}

fn float16(bits: u16) -> f64 {
    let fraction = u64::from(bits & 0x3ff);
    let units = match bits >> 10 & 0x1f {
        0 => fraction as f64,
        0x1f => f64::NAN,
        exponent => ((0x400 | fraction) << (exponent - 1)) as f64,
    };
    units / f64::from(if bits < 0x8000 { 1 << 24 } else { -1 << 24 })
}

fn bfloat16(bits: u16) -> f64 {
    f32::from_bits(u32::from(bits) << 16).into()
}

/// The shortest decimal number that rounds to these 16 bits, so that 0.3 does not become 0.300048828125.
fn shortest(bits: u16, widen: fn(u16) -> f64) -> f64 {
    let exact = widen(bits);
    if !exact.is_finite() || exact.fract() == 0.0 {
        return exact;
    }
    let [below, above] = [bits - 1, bits + 1].map(|neighbour| (widen(neighbour) + exact).abs() / 2.0);
    // 48 decimal places are enough: a 16-bit float with a fraction is below 1,024, and the smallest bfloat16
    // is about 1e-41.
    let scales = std::iter::successors(Some(1.0), |scale| Some(scale * 10.0)).take(48);
    let mut rounded = scales.map(|scale: f64| (exact * scale).round() / scale);
    rounded.find(|it| below < it.abs() && it.abs() < above).unwrap_or(exact)
}
