//! [`Input`]: reads the lengths and strings of Redis's RDB format, and tracks the offset and the checksum. It allocates only for bytes that have arrived.

use super::{CRC, Damage, packed};
use quorate_core::base::level;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::rc::Rc;

/// Redis's own limit.
const STRING_BYTES_MAX: u64 = 512 << 20;
/// A long string is allocated and read in steps of this size.
const STEP_BYTES: usize = 1 << 20;
/// A length whose first byte is at least this stands for an encoding of a string.
const ENCODED: u8 = 0xc0;

pub(super) type Decoded<T> = Result<T, Damage>;

pub struct Input<'a> {
    source: &'a mut dyn Read,
    offset: u64,
    checksum: crc::Digest<'static, u64, crc::Table<16>>,
    /// The bytes that decoding has allocated. `limit` is the most that it may.
    spent: u64,
    pub(super) limit: u64,
    /// The feature level whose formats it reads.
    pub level: u64,
    /// If set, hash fields that have expired by this time are dropped. In milliseconds since the Unix epoch.
    pub now: Option<u64>,
    /// The lists of field names that the hashes of a file share, by id.
    pub(super) templates: BTreeMap<u64, Rc<[Vec<u8>]>>,
}

impl<'a> Input<'a> {
    /// Decoding fails once it has allocated `limit` bytes, because a short input can expand to a huge value.
    pub fn new(source: &'a mut dyn Read, limit: u64) -> Input<'a> {
        Input {
            source,
            offset: 0,
            checksum: CRC.digest(),
            spent: 0,
            limit,
            level: level::NEWEST,
            now: None,
            templates: BTreeMap::new(),
        }
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The bytes that decoding has allocated. The number exceeds the limit if decoding has failed because of
    /// it.
    pub fn spent(&self) -> u64 {
        self.spent
    }

    #[cold]
    pub(super) fn damage(&self, what: impl Into<String>) -> Damage {
        Damage { offset: self.offset, what: what.into() }
    }

    /// Counts `bytes` as allocated, and fails above `limit`.
    #[inline(always)]
    pub(super) fn spend(&mut self, bytes: usize) -> Decoded<()> {
        self.spent = self.spent.saturating_add(bytes as u64);
        if self.spent <= self.limit { Ok(()) } else { Err(self.damage("the value is too large")) }
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Decoded<()> {
        self.source.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => self.damage("the data ends too early"),
            _ => self.damage(error.to_string()),
        })?;
        self.checksum.update(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    pub(super) fn byte(&mut self) -> Decoded<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn time(&mut self) -> Decoded<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn length(&mut self) -> Decoded<u64> {
        let first = self.byte()?;
        self.length_after(first)
    }

    pub(super) fn skip_lengths(&mut self, count: usize) -> Decoded<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn length_after(&mut self, first: u8) -> Decoded<u64> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => self.array().map(u64::from_be_bytes),
            _ => Err(self.damage(format!("{first:#x} does not begin a length"))),
        }
    }

    /// Checks a string's length against the limits, and counts it as allocated.
    fn admit(&mut self, len: u64) -> Decoded<usize> {
        if STRING_BYTES_MAX < len {
            return Err(
                self.damage(format!("a string has {len} bytes, above the limit of {STRING_BYTES_MAX}"))
            );
        }
        self.spend(len as usize).map(|()| len as usize)
    }

    pub(super) fn bytes(&mut self, len: u64) -> Decoded<Vec<u8>> {
        let (len, mut bytes) = (self.admit(len)?, Vec::new());
        while bytes.len() < len {
            let start = bytes.len();
            bytes.resize(len.min(start + STEP_BYTES), 0);
            self.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    pub fn string(&mut self) -> Decoded<Vec<u8>> {
        self.spend(super::WORD_WEIGHT)?;
        let first = self.byte()?;
        let number: i32 = match first.checked_sub(ENCODED) {
            Some(0) => i8::from_le_bytes(self.array()?).into(),
            Some(1) => i16::from_le_bytes(self.array()?).into(),
            Some(2) => i32::from_le_bytes(self.array()?),
            Some(3) => {
                let (stored, len) = (self.length()?, self.length()?);
                let expanded = packed::expand(&self.bytes(stored)?, self.admit(len)?);
                return expanded.ok_or_else(|| self.damage("a compressed string is invalid"));
            }
            _ => return self.length_after(first).and_then(|len| self.bytes(len)),
        };
        Ok(number.to_string().into_bytes())
    }

    /// Reads a count, and then that many strings.
    pub(super) fn strings(&mut self) -> Decoded<Rc<[Vec<u8>]>> {
        (0..self.length()?).map(|_| self.string()).collect()
    }

    /// Reads and verifies the checksum of all bytes so far. It also accepts 0, which Redis writes with
    /// `rdbchecksum no`.
    pub(super) fn check(&mut self) -> Decoded<()> {
        let (expected, mismatch) = (
            self.checksum.clone().finalize(),
            self.damage("the checksum of the bytes before does not match"),
        );
        if [0, expected].contains(&u64::from_le_bytes(self.array()?)) { Ok(()) } else { Err(mismatch) }
    }
}
