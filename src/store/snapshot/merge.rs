//! [`Merge`]: reads a full snapshot and its deltas as if they were one full snapshot of the newest state.
//!
//! A *delta* has only the records changed since its base. Each of these files is a *layer*. All layers have
//! their buckets in order, so only one bucket of each is in memory at a time.

pub use crate::table::format::DELTA_BYTES;
use crate::table::format::{self, BUCKET, MAGIC_OF_DELTA, MAGIC_OF_STUBS, REMOVED};
use crate::table::record::Kind;
use bytes::Buf;
use quorate_core::base::Slot;
use std::io;

/// The bytes of a trailer before its hash.
const TOTALS_BYTES: usize = 17;
const READ_BYTES: usize = 32 << 10;
/// The output is produced in windows of about this size. A read at any offset starts merging at the beginning
/// of its window.
const WINDOW_BYTES: usize = 256 << 10;

/// Reads from a layer, given its index, an offset and a length. A short read means the end of the layer.
/// Layer 0 is the newest.
pub type Source<'a> = &'a mut dyn FnMut(usize, u64, usize) -> io::Result<Vec<u8>>;

/// Whether the snapshot that starts with these bytes is full, and has stubs (references) for long values.
pub fn uses_stubs(beginning: &[u8]) -> bool {
    beginning.starts_with(MAGIC_OF_STUBS)
}

/// Returns the slot of the base if the snapshot that starts with these bytes is a delta.
pub fn base_of(beginning: &[u8]) -> Option<Slot> {
    beginning.strip_prefix(MAGIC_OF_DELTA)?.try_get_u64_le().ok().map(Slot)
}

fn damage() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a file of the snapshot is malformed")
}

fn take_sized<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = bytes.try_get_u32_le().ok()?;
    bytes.split_off(..len as usize)
}

/// The key of the next record, and all its bytes.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let whole = *bytes;
    let (kind, key) = (bytes.split_off(..9)?[0], take_sized(bytes)?);
    if Kind::from_u8(kind).is_none() {
        take_sized(bytes)?;
    } else {
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let lengths = [bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?];
            bytes.split_off(..lengths[0] as usize + lengths[1] as usize)?;
        }
    }
    Some((key, &whole[..whole.len() - bytes.len()]))
}

/// The length of the next section, and its number if it is a bucket.
fn section(whole: &[u8]) -> Option<(usize, Option<u32>)> {
    let mut bytes = whole;
    if bytes.try_get_u8().ok()? != BUCKET {
        return (TOTALS_BYTES <= whole.len()).then_some((TOTALS_BYTES, None));
    }
    let number = bytes.try_get_u32_le().ok()?;
    (0..bytes.try_get_u32_le().ok()?).try_for_each(|_| take_record(&mut bytes).map(drop))?;
    Some((whole.len() - bytes.len(), Some(number)))
}

/// A position in a layer, and the bytes that were read from there on.
#[derive(Default)]
struct Cursor {
    offset: u64,
    buffer: Vec<u8>,
    /// The index in `buffer` that corresponds to `offset`.
    start: usize,
    /// The length of the section (a bucket or the trailer) at the position, and its number if it is a bucket.
    /// It is set by `advance`.
    section: (usize, Option<u32>),
}

impl Cursor {
    fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }
    /// Reads more bytes until `parse` succeeds.
    fn fill<T>(
        &mut self,
        layer: usize,
        source: Source<'_>,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<T> {
        loop {
            if let Some(parsed) = parse(self.bytes()) {
                return Ok(parsed);
            }
            self.buffer.drain(..std::mem::take(&mut self.start));
            let more =
                source(layer, self.offset + self.buffer.len() as u64, READ_BYTES.max(self.buffer.len()))?;
            if more.is_empty() {
                return Err(damage());
            }
            self.buffer.extend(more);
        }
    }
    fn advance(&mut self, len: usize, layer: usize, source: Source<'_>) -> io::Result<()> {
        (self.offset, self.start) = (self.offset + len as u64, self.start + len);
        self.section = self.fill(layer, source, section)?;
        Ok(())
    }
}

/// The read positions in a full snapshot and its deltas.
pub struct Merge {
    cursors: Vec<Cursor>,
    /// For each known window, its offset in the output and its start offset in each layer.
    windows: Vec<(u64, Box<[u64]>)>,
    /// The index and the bytes of the window that was made last. The cursors are at its end.
    window: Option<(usize, Vec<u8>)>,
    /// The hash of the output before the last entry of `windows`.
    hasher: blake3::Hasher,
    size: Option<u64>,
}

impl Merge {
    /// `layers` counts the full snapshot and its deltas.
    pub fn new(layers: usize) -> Merge {
        let (cursors, windows) =
            ((0..layers).map(|_| Cursor::default()).collect(), vec![(0, vec![0; layers].into())]);
        Merge { cursors, windows, window: None, hasher: blake3::Hasher::new(), size: None }
    }

    /// The length of the merged snapshot, once it has been read to its end.
    pub fn size(&self) -> Option<u64> {
        self.size
    }

    /// Reads `length` bytes from `offset`, or as many as there are.
    pub fn read_at(&mut self, source: Source<'_>, mut offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        while out.len() < length && self.size.is_none_or(|size| offset < size) {
            let index = self.windows.partition_point(|(start, _)| *start <= offset) - 1;
            if self.window.as_ref().is_none_or(|(made, _)| *made != index) {
                self.make_window(index, source)?;
            }
            let bytes = self.window.as_ref().map_or(&[][..], |(_, bytes)| bytes);
            let rest = bytes.get((offset - self.windows[index].0) as usize..).unwrap_or_default();
            let taken = &rest[..rest.len().min(length - out.len())];
            out.extend_from_slice(taken);
            offset += taken.len() as u64;
        }
        Ok(out)
    }

    fn make_window(&mut self, index: usize, source: Source<'_>) -> io::Result<()> {
        let mut out = Vec::new();
        if self.window.take().is_none_or(|(made, _)| made + 1 != index) {
            self.seek(index, source, &mut out)?;
        }
        let mut is_last = false;
        while out.len() < WINDOW_BYTES && !is_last {
            is_last = !self.merge_bucket(source, &mut out)?;
        }
        if is_last {
            out.extend_from_slice(&self.cursors[0].bytes()[..TOTALS_BYTES]);
            out.extend_from_slice(self.hasher.clone().update(&out).finalize().as_bytes());
            self.size = Some(self.windows[index].0 + out.len() as u64);
        } else if index + 1 == self.windows.len() {
            self.hasher.update(&out);
            let offsets = self.cursors.iter().map(|cursor| cursor.offset).collect();
            self.windows.push((self.windows[index].0 + out.len() as u64, offsets));
        }
        self.window = Some((index, out));
        Ok(())
    }

    /// Moves the cursors to the first bucket of a window. The first window begins with the preamble of the
    /// newest layer.
    fn seek(&mut self, index: usize, source: Source<'_>, out: &mut Vec<u8>) -> io::Result<()> {
        for (layer, cursor) in self.cursors.iter_mut().enumerate() {
            *cursor = Cursor { offset: self.windows[index].1[layer], ..Cursor::default() };
            let preamble = |bytes: &[u8]| {
                let start = if base_of(bytes).is_some() { DELTA_BYTES } else { 0 };
                let end = start + format::preamble_bytes(&bytes[start..])?;
                (end <= bytes.len()).then_some(start..end)
            };
            let preamble = if index == 0 { cursor.fill(layer, source, preamble)? } else { 0..0 };
            if layer == 0 {
                out.extend_from_slice(&cursor.bytes()[preamble.clone()]);
            }
            cursor.advance(preamble.end, layer, source)?;
        }
        Ok(())
    }

    /// Appends the next bucket, unless all its records were removed. Returns false if there is none.
    fn merge_bucket(&mut self, source: Source<'_>, out: &mut Vec<u8>) -> io::Result<bool> {
        let Some(number) = self.cursors.iter().filter_map(|cursor| cursor.section.1).min() else {
            return Ok(false);
        };
        let mut records = Vec::new();
        for cursor in self.cursors.iter().filter(|cursor| cursor.section.1 == Some(number)) {
            let mut bytes = &cursor.bytes()[9..cursor.section.0];
            records.extend(std::iter::from_fn(|| take_record(&mut bytes)));
        }
        // The sort is stable, so the newest version of a key comes first.
        records.sort_by_key(|(key, _)| *key);
        records.dedup_by_key(|(key, _)| *key);
        records.retain(|(_, bytes)| bytes[0] != REMOVED);
        if !records.is_empty() {
            format::bucket_header(out, number, records.len());
            records.iter().for_each(|(_, bytes)| out.extend_from_slice(bytes));
        }
        for (layer, cursor) in
            self.cursors.iter_mut().enumerate().filter(|(_, it)| it.section.1 == Some(number))
        {
            cursor.advance(cursor.section.0, layer, source)?;
        }
        Ok(true)
    }
}
