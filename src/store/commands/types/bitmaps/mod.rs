//! Commands on the bits of strings. Bit 0 is the highest bit of the first byte.
//!
//! A command reads and copies only those chunks of a large string that it touches. The loops over bytes use
//! the processor's vector instructions, which change no result, because they work on integers.

mod combine;
mod fields;

use super::blob;
use super::collection::args::is_second;
use super::strings::{self, next};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::views::blob::Value;
use crate::error::{CommandError, Outcome};
use crate::numbers::{integer, parse_i64};
use quorate_core::limits::LARGE_VALUE_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::events::Class;
use std::ops::Range;

/// Reading this many bytes of a bitmap is one unit of work.
const BYTES_PER_WORK: usize = 64;

pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Setbit => setbit(state, args, reply),
        Op::Getbit => getbit(state, args, reply),
        Op::Bitcount => bitcount(state, args, reply),
        Op::Bitpos => bitpos(state, args, reply),
        Op::Bitop => combine::run(state, args, reply),
        _ => fields::run(state, op, args, reply),
    }
}

/// Calls `add` with each range of bytes that a command reads from a string of `len` bytes. `args` excludes the
/// first argument.
pub(crate) fn forecast(op: Op, len: usize, mut args: Args<'_>, mut add: impl FnMut(Range<usize>)) {
    let mut add = |bits: Range<usize>| add(bytes_of(&bits));
    match op {
        Op::Setbit | Op::Getbit => {
            args.next().and_then(|text| offset(text, 1).ok()).into_iter().for_each(|at| add(at..at + 1))
        }
        Op::Bitfield | Op::BitfieldRo => fields::parse(args).iter().flatten().for_each(|it| add(it.bits())),
        Op::Bitcount => Bounds::parse(args).into_iter().for_each(|bounds| add(bounds.bits(len))),
        // Most searches end early.
        Op::Bitpos => {
            args.next();
            let start = Bounds::parse(args).map_or(0, |bounds| bounds.bits(len).start);
            add(start..start + 8 * CHUNK_BYTES)
        }
        _ => add(0..8 * len),
    }
}

/// Parses a position, which is counted in units of `width` bits. The limit is that of Redis.
fn offset(text: &[u8], width: usize) -> Result<usize, CommandError> {
    let offset = parse_i64(text).and_then(|number| u32::try_from(number).ok()?.checked_mul(width as u32));
    offset.map(|at| at as usize).ok_or(CommandError::text("ERR bit offset is not an integer or out of range"))
}

/// The bytes that hold these bits.
fn bytes_of(bits: &Range<usize>) -> Range<usize> {
    bits.start / 8..bits.end.div_ceil(8)
}

/// The string at `key`. A missing key is an empty one.
fn string<'s>(state: &'s State, key: &[u8]) -> Result<Value<'s>, CommandError> {
    Ok(Value::of(state.look_string(key)?.unwrap_or_default(), state.level))
}

fn byte_at(state: &State, value: Value<'_>, at: usize) -> u8 {
    let mut byte = [0];
    value.read_at(&state.table, at, &mut byte);
    byte[0]
}

/// Refuses up to `writes` edits of a string that then has at least `end` bytes, if they could exceed a limit.
/// Returns whether the string grows.
fn admit_edits(state: &State, value: Value<'_>, end: usize, writes: usize) -> Result<bool, CommandError> {
    if LARGE_VALUE_BYTES_MAX < end {
        return Err(CommandError::ValueTooLong { len: end as u64, limit: LARGE_VALUE_BYTES_MAX });
    }
    let len = value.len();
    // An edit of a shared chunk adds a copy, and a field can lie in two chunks.
    let copied = if let Value::Large(_) = value { len.min(2 * writes * CHUNK_BYTES) } else { 0 };
    state.admit_growth((end.saturating_sub(len) + copied) as u64)?;
    Ok(len < end)
}

/// SETBIT key offset value
fn setbit(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, at) = (next(&mut args)?, offset(next(&mut args)?, 1)?);
    let mask = 0x80 >> (at % 8);
    let bit = match next(&mut args)? {
        b"0" => 0,
        b"1" => mask,
        _ => return Err(CommandError::text("ERR bit is not an integer or out of range")),
    };
    let value = string(state, key)?;
    let old = byte_at(state, value, at / 8);
    if admit_edits(state, value, at / 8 + 1, 1)? || old & mask != bit {
        strings::overwrite(state, key, Some(at / 8), &[old & !mask | bit])?;
        state.notify(Class::String, "setbit", key);
    }
    reply.integer(i64::from(old & mask != 0));
    Ok(())
}

/// GETBIT key offset
fn getbit(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, at) = (next(&mut args)?, offset(next(&mut args)?, 1)?);
    reply.integer(i64::from(byte_at(state, string(state, key)?, at / 8) >> (7 - at % 8) & 1));
    Ok(())
}

/// `[start [end [BYTE | BIT]]]`. Both ends are inclusive, and a negative one counts from the end.
struct Bounds {
    start: i64,
    end: Option<i64>,
    /// The bits per unit.
    width: usize,
}

impl Bounds {
    fn parse(mut args: Args<'_>) -> Result<Bounds, CommandError> {
        let [start, end, unit, None] = [(); 4].map(|()| args.next()) else {
            return Err(CommandError::Syntax);
        };
        let (start, end) = (start.map_or(Ok(0), integer)?, end.map(integer).transpose()?);
        let counts_bits = unit.map_or(Ok(false), |unit| is_second(unit, ["BYTE", "BIT"]))?;
        Ok(Bounds { start, end, width: if counts_bits { 1 } else { 8 } })
    }

    /// The bits that they select in a string of `len` bytes.
    fn bits(&self, len: usize) -> Range<usize> {
        let units = strings::clamp(8 * len / self.width, self.start, self.end.unwrap_or(-1));
        self.width * units.start..self.width * units.end
    }
}

/// The masks of the bits before `bits` in their first byte, and of those after them in their last.
fn outside(bits: &Range<usize>) -> (u8, u8) {
    (!(0xff >> (bits.start % 8)), 0x7f >> ((bits.end - 1) % 8))
}

/// BITCOUNT key [start end [BYTE | BIT]]
fn bitcount(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    if args.clone().count() == 1 {
        return Err(CommandError::Syntax);
    }
    let (bounds, value) = (Bounds::parse(args)?, string(state, key)?);
    let bits = bounds.bits(value.len());
    // Unlike `BITPOS`, it does not move reversed ends from before the string onto its first unit.
    if bits.is_empty() || bounds.start < 0 && bounds.end.is_some_and(|end| end < bounds.start) {
        reply.count(0);
        return Ok(());
    }
    let (bytes, (before, after)) = (bytes_of(&bits), outside(&bits));
    let excess = [byte_at(state, value, bytes.start) & before, byte_at(state, value, bytes.end - 1) & after];
    let mut count = 0;
    state.measure((bytes.len() / BYTES_PER_WORK) as u64);
    blob::visit(state, key, bytes, |piece| {
        count += count_ones(piece);
        true
    });
    reply.count(count - u16::from_le_bytes(excess).count_ones() as usize);
    Ok(())
}

fn count_ones(bytes: &[u8]) -> usize {
    pulp::Arch::new().dispatch(
        #[inline(always)]
        || {
            let ((words, rest), mut count) = (bytes.as_chunks(), 0usize);
            // An overflow check would keep the loop from being vectorized.
            for word in words {
                count = count.wrapping_add(u64::from_ne_bytes(*word).count_ones() as usize);
            }
            count + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
        },
    )
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
fn bitpos(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    // The value of a byte without the wanted bit.
    let other = match integer(next(&mut args)?)? {
        0 => 0xff,
        1 => 0,
        _ => return Err(CommandError::text("ERR The bit argument must be 1 or 0.")),
    };
    let bounds = Bounds::parse(args)?;
    let Some(stored) = state.look_string(key)? else {
        reply.integer(if other == 0 { -1 } else { 0 });
        return Ok(());
    };
    let value = Value::of(stored, state.level);
    let bits = bounds.bits(value.len());
    if bits.is_empty() {
        reply.integer(-1);
        return Ok(());
    }
    let bytes = bytes_of(&bits);
    // The set bits of `hits` are the wanted bits of the byte at `at`.
    let (mut at, mut hits) = (bytes.start, (byte_at(state, value, bytes.start) ^ other) & !outside(&bits).0);
    if hits == 0 {
        at += 1;
        blob::visit(state, key, at..bytes.end, |piece| {
            let run = run_length(piece, other);
            (at, hits) = (at + run, piece.get(run).map_or(0, |byte| byte ^ other));
            hits == 0
        });
    }
    state.measure(((at - bytes.start) / BYTES_PER_WORK) as u64);
    match 8 * at + hits.leading_zeros() as usize {
        found if found < bits.end => reply.count(found),
        // Without an end, the string counts as followed by zeros.
        _ if other != 0 && bounds.end.is_none() => reply.count(bits.end),
        _ => reply.integer(-1),
    }
    Ok(())
}

/// The number of leading bytes that equal `byte`.
fn run_length(bytes: &[u8], byte: u8) -> usize {
    const BLOCK_BYTES: usize = 128;
    let is_run = |block: &&[u8; BLOCK_BYTES]| block.iter().fold(0, |bits, it| bits | (it ^ byte)) == 0;
    let start = BLOCK_BYTES * bytes.as_chunks().0.iter().take_while(is_run).count();
    start + bytes[start..].iter().take_while(|it| **it == byte).count()
}
