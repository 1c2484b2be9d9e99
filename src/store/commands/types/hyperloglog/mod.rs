//! `PFADD`, `PFCOUNT` and `PFMERGE`. The strings, the hash and the estimator are those of Redis, so a value can
//! move between both, and has the same count in both. Changing any of them needs a new feature level.
//!
//! Redis's `PFCOUNT` stores its result in the string. Here it is a read, so each thread remembers some results instead.

mod encoding;

use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::{State, as_string};
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::record::Record;
use crate::table::work::of_bytes;
use encoding::{Corrupt, EMPTY, Histogram, REGISTERS, Registers};
use quorate_core::base::{SortedMap, Stamp};
use quorate_resp::Op;
use quorate_resp::batch::{Args, HYPERLOGLOG_BYTES};
use quorate_resp::events::Class;
use std::borrow::Cow;
use std::cell::RefCell;

/// The bits of a hash that do not select the register.
const VALUE_BITS: usize = 64 - REGISTERS.ilog2() as usize;
/// The work of a pass over all registers.
const PASS_WORK: u64 = 1 << 10;
/// How many counts a thread remembers. Each takes up to 12 KiB.
const REMEMBERED_MAX: u32 = 256;
/// A shorter value is counted as quickly as it is looked up.
const REMEMBERED_BYTES_MIN: usize = 128;

thread_local! {
    /// Recently counted values with their counts, by some bits of their key's hash. A count is used only for the very
    /// same bytes, so no reply depends on what is here.
    static REMEMBERED: RefCell<SortedMap<u32, (Vec<u8>, i64)>> = RefCell::default();
}

impl From<Corrupt> for CommandError {
    fn from(Corrupt: Corrupt) -> CommandError {
        CommandError::text("INVALIDOBJ Corrupted HLL object detected")
    }
}

pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Pfadd => pfadd(state, args, reply),
        Op::Pfcount => pfcount(state, args, reply),
        _ => pfmerge(state, args, reply),
    }
}

/// The HyperLogLog of a record.
fn as_hyperloglog(record: &Record) -> Result<&[u8], CommandError> {
    Some(as_string(record)?)
        .filter(|bytes| encoding::is_valid(bytes))
        .ok_or(CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value."))
}

/// MurmurHash64A by Austin Appleby, with the seed that Redis uses.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |number: u64| number ^ number >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte))).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// The index of an element's register, and the value to which the element raises it.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    (hash as usize % REGISTERS, ((hash / REGISTERS as u64) | (1 << VALUE_BITS)).trailing_zeros() as u8 + 1)
}

/// PFADD key [element...]
fn pfadd(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let place = state.settle_place(key);
    let found = state.table.find(place, key);
    let (old, mut registers) = (found.map_or(Ok(EMPTY), as_hyperloglog)?, args.map(register_of).peekable());
    let has_changed = if encoding::is_dense(old) {
        while registers.next_if(|(index, value)| *value <= encoding::dense_register(old, *index)).is_some() {}
        let changes = registers.peek().is_some();
        if changes {
            state.table.update(place, key, |record| {
                let Some((bytes, head)) = record.string_mut() else { return };
                registers.for_each(|(index, value)| encoding::raise_dense(&mut bytes[head..], index, value));
                encoding::mark_stale(&mut bytes[head..]);
            });
        }
        changes
    } else {
        let mut new = if found.is_some() { Cow::from(old) } else { Cow::from(old.to_vec()) };
        for (index, value) in registers {
            // Each element passes over the runs, and those that change nothing can repeat that without end.
            if !encoding::is_dense(&new) {
                work::charge_command(state, new.len() as u64 / 4, "add fewer elements at once")?;
            }
            encoding::raise(&mut new, index, value)?;
        }
        match (new, found.map_or(Stamp::ZERO, Record::deadline)) {
            (Cow::Borrowed(_), _) => false,
            (Cow::Owned(mut new), deadline) => {
                encoding::mark_stale(&mut new);
                state.put_string(place, key, &new, deadline);
                true
            }
        }
    };
    if has_changed {
        state.notify(Class::String, "pfadd", key);
    }
    reply.integer(i64::from(has_changed));
    Ok(())
}

/// Merges the HyperLogLogs at `keys` into `registers`. Returns whether one of them is dense.
fn merge(state: &mut State, keys: Args<'_>, registers: &mut Registers) -> Result<bool, CommandError> {
    let mut has_dense = false;
    state.measure(PASS_WORK);
    for key in keys {
        if let Some(bytes) = state.look(key).map(as_hyperloglog).transpose()? {
            let is_dense = encoding::is_dense(bytes);
            let work = if is_dense { of_bytes(bytes.len()) } else { bytes.len() as u64 };
            work::charge_command(state, work, "name fewer keys at once")?;
            registers.merge(bytes)?;
            has_dense |= is_dense;
        }
        state.table.relieve_scan();
    }
    Ok(has_dense)
}

/// PFMERGE destination [source...]
fn pfmerge(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, mut registers) = (next(&mut args.clone())?, Registers::new());
    let has_dense = merge(state, args, &mut registers)?;
    let place = state.settle_place(key);
    let found = state.table.find(place, key);
    let old = found.map_or(Ok(EMPTY), as_hyperloglog)?;
    let sparse = if has_dense { None } else { registers.sparse(old) };
    let mut new = sparse.unwrap_or_else(|| registers.dense(old));
    let deadline = found.map_or(Stamp::ZERO, Record::deadline);
    state.measure(3 * PASS_WORK);
    encoding::mark_stale(&mut new);
    state.put_string(place, key, &new, deadline);
    state.notify(Class::String, "pfadd", key);
    reply.ok();
    Ok(())
}

/// PFCOUNT key...
fn pfcount(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.clone().nth(1).is_some() {
        let mut registers = Registers::new();
        merge(state, args, &mut registers)?;
        reply.integer(estimate(&registers.histogram()));
        return Ok(());
    }
    let record = state.look(next(&mut args.clone())?);
    let bytes = record.map_or(Ok(EMPTY), as_hyperloglog)?;
    state.measure(PASS_WORK.min(bytes.len() as u64));
    reply.integer(count(record.map_or(0, Record::mark), bytes)?);
    Ok(())
}

/// The count of one HyperLogLog. `mark` is a hash of its key.
fn count(mark: u32, bytes: &[u8]) -> Result<i64, Corrupt> {
    let compute = || encoding::histogram(bytes).map(|histogram| estimate(&histogram));
    if let Some(count) = encoding::stored_count(bytes) {
        return Ok(count);
    } else if !(REMEMBERED_BYTES_MIN..=HYPERLOGLOG_BYTES).contains(&bytes.len()) {
        return compute();
    }
    REMEMBERED.with_borrow_mut(|remembered| {
        let (known, count) = remembered.entry(mark % REMEMBERED_MAX).or_default();
        if known != bytes {
            *count = compute()?;
            bytes.clone_into(known);
        }
        Ok(*count)
    })
}

/// The estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017). It
/// uses only operations that IEEE 754 defines exactly, so all processors agree.
fn estimate(histogram: &Histogram) -> i64 {
    let registers = REGISTERS as f64;
    let share = |value: usize| f64::from(histogram[value]) / registers;
    let saturated = registers * tau(1.0 - share(VALUE_BITS + 1));
    let sum = histogram[1..=VALUE_BITS].iter().rfold(saturated, |sum, count| (sum + f64::from(*count)) * 0.5);
    let alpha = 0.5 * std::f64::consts::LOG2_E;
    libm::round(alpha * registers * registers / (sum + registers * sigma(share(0)))) as i64
}

/// The correction for the share `x` of registers that are zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight, mut last) = (x, 1.0, f64::NAN);
    while sum != last {
        x *= x;
        (last, sum, weight) = (sum, sum + x * weight, 2.0 * weight);
    }
    sum
}

/// The correction for the share `1 - x` of registers that have the highest value.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut sum, mut weight, mut last) = (1.0 - x, 0.5, f64::NAN);
    while sum != last {
        x = x.sqrt();
        (last, sum, weight) = (sum, sum - (1.0 - x) * (1.0 - x) * weight, 0.5 * weight);
    }
    sum / 3.0
}
