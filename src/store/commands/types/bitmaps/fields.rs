//! `BITFIELD` and `BITFIELD_RO`: integers of up to 64 bits at any position of a string, highest bit first.

use super::{admit_edits, bytes_of, offset, string};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::is;
use crate::commands::types::strings::{self, next};
use crate::commands::views::blob::Value;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::{integer, parse_i64};
use crate::table::work::{LOOKUP, of_bytes};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::events::Class;
use smallvec::SmallVec;
use std::ops::Range;

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// One operation of a command.
pub(super) struct Field {
    action: Action,
    overflow: Overflow,
    is_signed: bool,
    width: usize,
    offset: usize,
}

/// Parses the arguments after the key.
pub(super) fn parse(mut args: Args<'_>) -> Result<SmallVec<[Field; 8]>, CommandError> {
    let (mut fields, mut overflow) = (SmallVec::new(), Overflow::Wrap);
    while let Some(name) = args.next() {
        if is(name, "OVERFLOW") {
            overflow = match next(&mut args)? {
                mode if is(mode, "WRAP") => Overflow::Wrap,
                mode if is(mode, "SAT") => Overflow::Saturate,
                mode if is(mode, "FAIL") => Overflow::Fail,
                _ => return Err(CommandError::text("ERR Invalid OVERFLOW type specified")),
            };
            continue;
        }
        let (kind, position) = (next(&mut args)?, next(&mut args)?);
        let operand = match () {
            _ if is(name, "GET") => None,
            _ if is(name, "SET") || is(name, "INCRBY") => Some(next(&mut args)?),
            _ => return Err(CommandError::Syntax),
        };
        let (is_signed, width) = parse_type(kind)?;
        let offset =
            position.strip_prefix(b"#").map_or_else(|| offset(position, 1), |it| offset(it, width))?;
        let action = match operand.map(integer).transpose()? {
            None => Action::Get,
            Some(number) if is(name, "SET") => Action::Set(number),
            Some(number) => Action::Increment(number),
        };
        fields.push(Field { action, overflow, is_signed, width, offset });
    }
    Ok(fields)
}

/// Whether a type such as `i16` is signed, and its width.
fn parse_type(text: &[u8]) -> Result<(bool, usize), CommandError> {
    match text.split_first().and_then(|(letter, digits)| Some((*letter, parse_i64(digits)?))) {
        Some((b'i', width @ 1..=64)) => Ok((true, width as usize)),
        Some((b'u', width @ 1..=63)) => Ok((false, width as usize)),
        _ => Err(CommandError::text(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        )),
    }
}

impl Field {
    pub fn bits(&self) -> Range<usize> {
        self.offset..self.offset + self.width
    }

    /// Reduces a number to the field's type by dropping its higher bits.
    fn wrap(&self, number: i128) -> i128 {
        let unused = 128 - self.width;
        if self.is_signed { number << unused >> unused } else { number & ((1 << self.width) - 1) }
    }

    /// The field's next value, or `None` if that overflows and the operation fails.
    fn after(&self, old: i128) -> Option<i128> {
        let wanted = match self.action {
            Action::Get => old,
            Action::Set(number) if self.is_signed => number.into(),
            // As in Redis, a negative number overflows an unsigned field upwards.
            Action::Set(number) => number.cast_unsigned().into(),
            Action::Increment(number) => old + i128::from(number),
        };
        let max = (1 << (self.width - usize::from(self.is_signed))) - 1;
        let nearest = wanted.clamp(if self.is_signed { -max - 1 } else { 0 }, max);
        match self.overflow {
            Overflow::Wrap => Some(self.wrap(wanted)),
            Overflow::Saturate => Some(nearest),
            Overflow::Fail => (nearest == wanted).then_some(wanted),
        }
    }

    /// Runs the operation and writes its reply. Returns whether it has changed the string.
    fn run(&self, state: &mut State, key: &[u8], reply: &mut Reply<'_>) -> Result<bool, CommandError> {
        let (bytes, mut window) = (bytes_of(&self.bits()), [0; 16]);
        string(state, key)?.read_at(&state.table, bytes.start, &mut window[..bytes.len()]);
        let (window, shift) = (i128::from_be_bytes(window), 128 - self.offset % 8 - self.width);
        let old = self.wrap(window >> shift);
        let Some(new) = self.after(old) else {
            reply.null();
            return Ok(false);
        };
        if new != old {
            let flipped = (old ^ new) & ((1 << self.width) - 1);
            let window = (window ^ (flipped << shift)).to_be_bytes();
            strings::overwrite(state, key, Some(bytes.start), &window[..bytes.len()])?;
        }
        reply.integer(if let Action::Set(_) = self.action { old } else { new } as i64);
        Ok(new != old)
    }
}

/// BITFIELD key [GET type offset | SET type offset value | INCRBY type offset increment | OVERFLOW mode]...
pub(super) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let fields = parse(args)?;
    let writes = fields.iter().filter(|field| !matches!(field.action, Action::Get));
    let end = writes.clone().map(|field| bytes_of(&field.bits()).end).max().unwrap_or(0);
    if 0 < end && op == Op::BitfieldRo {
        return Err(CommandError::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let value = string(state, key)?;
    // Each operation looks the key up, and passes over the list of its chunks.
    let chunks = end / CHUNK_BYTES + if let Value::Large(large) = value { large.count() } else { 0 };
    let each = LOOKUP + 4 * of_bytes(key.len()) + work::VISIT * chunks as u64;
    work::charge_command(state, each * fields.len() as u64, "send fewer operations at once")?;
    let mut has_changed = admit_edits(state, value, end, writes.count())?;
    if has_changed {
        strings::overwrite(state, key, Some(end - 1), &[0])?;
    }
    reply.array(fields.len());
    // No reply can refer to a chunk between two operations, even in a transaction or a script.
    let is_own_run = state.entry.edits.go_on();
    let outcome = fields.iter().try_for_each(|field| {
        state.table.relieve();
        field.run(state, key, reply).map(|changes| has_changed |= changes)
    });
    if is_own_run {
        state.entry.edits.end();
    }
    if has_changed {
        state.notify(Class::String, "setbit", key);
    }
    outcome
}
