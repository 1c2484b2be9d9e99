//! The two forms in which Redis stores the 16,384 *registers* of a HyperLogLog in a string.
//!
//! ```text
//! header   "HYLL" · is sparse u8 · 3 zero bytes · count u64, little endian, whose highest bit marks it as stale
//! dense    6 bits for each register, lowest bit first
//! sparse   runs of equal registers: 00nnnnnn for n + 1 zeros, 01nnnnnn nnnnnnnn for n + 1 zeros,
//!          and 1vvvvvnn for n + 1 registers of the value v + 1
//! ```

use quorate_resp::batch::HYPERLOGLOG_BYTES;
use smallvec::SmallVec;
use std::borrow::Cow;

pub(super) const REGISTERS: usize = 1 << 14;
const HEADER_BYTES: usize = 16;
/// A sparse value that would outgrow this becomes dense, as with Redis's default settings.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
const STALE: u8 = 0x80;
/// A sparse value whose registers are all zero.
pub(super) const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff";

/// The runs of a sparse value do not add up to `REGISTERS`.
pub(super) struct Corrupt;

/// How many registers have each value.
pub(super) type Histogram = [u32; 64];

/// Whether the string has a header and a length that fit. The other functions require that.
pub(super) fn is_valid(bytes: &[u8]) -> bool {
    match bytes {
        [b'H', b'Y', b'L', b'L', 0, ..] => bytes.len() == HYPERLOGLOG_BYTES,
        [b'H', b'Y', b'L', b'L', 1, ..] => HEADER_BYTES <= bytes.len(),
        _ => false,
    }
}

pub(super) fn is_dense(bytes: &[u8]) -> bool {
    bytes[4] == 0
}

/// The count that Redis has left in the header, unless it is stale.
pub(super) fn stored_count(bytes: &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(*bytes[8..].first_chunk()?)).filter(|count| 0 <= *count)
}

pub(super) fn mark_stale(bytes: &mut [u8]) {
    bytes[HEADER_BYTES - 1] |= STALE;
}

/// The offset of the two bytes that hold a register of a dense value, and the register's shift within them.
fn dense_place(index: usize) -> (usize, usize) {
    let at = (6 * index / 8).min(6 * REGISTERS / 8 - 2);
    (HEADER_BYTES + at, 6 * index - 8 * at)
}

pub(super) fn dense_register(bytes: &[u8], index: usize) -> u8 {
    let (at, shift) = dense_place(index);
    (u16::from_le_bytes([bytes[at], bytes[at + 1]]) >> shift) as u8 & 63
}

/// Raises a register of a dense value to at least `value`.
pub(super) fn raise_dense(bytes: &mut [u8], index: usize, value: u8) {
    let ((at, shift), old) = (dense_place(index), dense_register(bytes, index));
    let [low, high] = (u16::from(old ^ old.max(value)) << shift).to_le_bytes();
    bytes[at] ^= low;
    bytes[at + 1] ^= high;
}

#[derive(Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
}

impl Run {
    /// The run at offset `at` of a sparse value, and the offset of the next.
    #[inline(always)]
    fn read(bytes: &[u8], at: usize) -> Option<(Run, usize)> {
        let first = *bytes.get(at)?;
        let low = usize::from(first & 63);
        Some(match first >> 6 {
            0 => (Run { value: 0, len: low + 1 }, at + 1),
            1 => (Run { value: 0, len: (low << 8 | usize::from(*bytes.get(at + 1)?)) + 1 }, at + 2),
            _ => (Run { value: (first >> 2 & 31) + 1, len: (low & 3) + 1 }, at + 1),
        })
    }

    fn encode(self) -> SmallVec<[u8; 2]> {
        match (self.value, self.len.checked_sub(1)) {
            (_, None) => SmallVec::new(),
            (0, Some(more @ ..64)) => SmallVec::from_slice(&[more as u8]),
            (0, Some(more)) => (0x4000 | more as u16).to_be_bytes().into(),
            (value, Some(more)) => SmallVec::from_slice(&[0x80 | (value - 1) << 2 | more as u8]),
        }
    }
}

/// Calls `visit` with each run of a sparse value and the index of its first register.
#[inline(always)]
fn each_run(bytes: &[u8], mut visit: impl FnMut(usize, Run)) -> Result<(), Corrupt> {
    let (mut at, mut index) = (HEADER_BYTES, 0);
    while let Some((run, next)) = Run::read(bytes, at).filter(|(run, _)| index + run.len <= REGISTERS) {
        visit(index, run);
        (at, index) = (next, index + run.len);
    }
    if (at, index) == (bytes.len(), REGISTERS) { Ok(()) } else { Err(Corrupt) }
}

/// Raises a register to at least `value`. `bytes` stays borrowed if it does not change.
pub(super) fn raise(bytes: &mut Cow<'_, [u8]>, index: usize, value: u8) -> Result<(), Corrupt> {
    if !is_dense(bytes) {
        if raise_sparse(bytes, index, value)? {
            return Ok(());
        }
        let mut registers = Registers::new();
        registers.merge(bytes)?;
        *bytes = registers.dense(bytes).into();
    }
    raise_dense(bytes.to_mut(), index, value);
    Ok(())
}

/// Like `raise`, but returns false if the result cannot be sparse.
fn raise_sparse(bytes: &mut Cow<'_, [u8]>, index: usize, value: u8) -> Result<bool, Corrupt> {
    let (runs, mut previous, mut at, mut before) = (&**bytes, HEADER_BYTES, HEADER_BYTES, index);
    let (run, next) = loop {
        let (run, next) = Run::read(runs, at).ok_or(Corrupt)?;
        let Some(rest) = before.checked_sub(run.len) else { break (run, next) };
        (previous, at, before) = (at, next, rest);
    };
    if value <= run.value {
        return Ok(true);
    } else if SPARSE_VALUE_MAX < value {
        return Ok(false);
    }
    let pieces =
        [Run { len: before, ..run }, Run { value, len: 1 }, Run { len: run.len - before - 1, ..run }];
    let encoded: SmallVec<[u8; 5]> = pieces.into_iter().flat_map(Run::encode).collect();
    if next - at < encoded.len() && SPARSE_BYTES_MAX < runs.len() + encoded.len() - (next - at) {
        return Ok(false);
    }
    let bytes = bytes.to_mut();
    bytes.splice(at..next, encoded);
    join_runs(bytes, previous);
    Ok(true)
}

/// Joins neighbours of equal value among the five runs from offset `at` on, which include all that one
/// `raise_sparse` has touched.
fn join_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..5 {
        let Some((run, next)) = Run::read(bytes, at) else { return };
        match Run::read(bytes, next) {
            Some((Run { value: value @ 1.., len }, _)) if value == run.value && run.len + len <= 4 => {
                bytes.splice(at..=next, Run { value, len: run.len + len }.encode());
            }
            _ => at = next,
        }
    }
}

pub(super) fn histogram(bytes: &[u8]) -> Result<Histogram, Corrupt> {
    if is_dense(bytes) {
        let mut registers = Registers::new();
        return registers.merge(bytes).map(|()| registers.histogram());
    }
    let mut histogram = [0; 64];
    each_run(bytes, |_, run| histogram[usize::from(run.value)] += run.len as u32).map(|()| histogram)
}

/// The registers with one byte each. Register `i` is at `[i % 4][i / 4]`, because three dense bytes hold
/// four registers, and the loops over them can then be vectorized.
pub(super) struct Registers([[u8; REGISTERS / 4]; 4]);

impl Registers {
    pub fn new() -> Registers {
        Registers([[0; REGISTERS / 4]; 4])
    }

    fn get(&self, index: usize) -> u8 {
        self.0[index % 4][index / 4]
    }

    /// Raises each register to that of another HyperLogLog.
    pub fn merge(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        if !is_dense(bytes) {
            return each_run(bytes, |first, Run { value, len }| {
                for index in first..first + if value == 0 { 0 } else { len } {
                    self.0[index % 4][index / 4] = self.get(index).max(value);
                }
            });
        }
        let groups = bytes[HEADER_BYTES..].as_chunks().0.first_chunk().ok_or(Corrupt)?;
        pulp::Arch::new().dispatch(
            #[inline(always)]
            || self.merge_dense(groups),
        );
        Ok(())
    }

    #[inline(always)]
    fn merge_dense(&mut self, groups: &[[u8; 3]; REGISTERS / 4]) {
        let [first, second, third, fourth] = &mut self.0;
        for (at, [a, b, c]) in groups.iter().enumerate() {
            first[at] = first[at].max(a & 63);
            second[at] = second[at].max((a >> 6 | b << 2) & 63);
            third[at] = third[at].max((b >> 4 | c << 4) & 63);
            fourth[at] = fourth[at].max(c >> 2);
        }
    }

    /// Like `dense` for the sparse form, if the registers fit it.
    pub fn sparse(&self, old: &[u8]) -> Option<Vec<u8>> {
        let (mut bytes, mut run) = (old[..HEADER_BYTES].to_vec(), Run { value: 0, len: 0 });
        for value in (0..REGISTERS).map(|index| self.get(index)) {
            if value != run.value || value != 0 && run.len == 4 {
                if SPARSE_VALUE_MAX < value {
                    return None;
                }
                bytes.extend(std::mem::replace(&mut run, Run { value, len: 0 }).encode());
            }
            run.len += 1;
        }
        bytes.extend(run.encode());
        (bytes.len() <= SPARSE_BYTES_MAX).then_some(bytes)
    }

    /// The dense form, with the count of the HyperLogLog `old`.
    pub fn dense(&self, old: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; HYPERLOGLOG_BYTES];
        bytes[..HEADER_BYTES].copy_from_slice(&old[..HEADER_BYTES]);
        bytes[4] = 0;
        let ([first, second, third, fourth], groups) = (&self.0, bytes[HEADER_BYTES..].as_chunks_mut().0);
        pulp::Arch::new().dispatch(
            #[inline(always)]
            || {
                for (at, group) in groups[..REGISTERS / 4].iter_mut().enumerate() {
                    let [a, b, c, d] = [first[at], second[at], third[at], fourth[at]];
                    *group = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
                }
            },
        );
        bytes
    }

    pub fn histogram(&self) -> Histogram {
        // Neighbours are often equal, and with one table each increment would wait for the last.
        let mut parts = [[0u32; 64]; 8];
        for group in self.0.as_flattened().as_chunks::<8>().0 {
            for (part, value) in parts.iter_mut().zip(group) {
                let count = &mut part[usize::from(value & 63)];
                *count = count.wrapping_add(1);
            }
        }
        std::array::from_fn(|value| parts.iter().map(|part| part[value]).sum())
    }
}
