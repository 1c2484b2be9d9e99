//! The stored definition of an index: its `FT.CREATE` as in a batch, with flags that name its rules.

use super::arguments::{error, quoted};
use super::schema::Schema;
use crate::error::CommandError;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::{self, Frames, Reader};
use quorate_resp::coordination::search::LEVEL_3_OPTION;

/// The index follows the rules of `level::V4`.
pub(crate) const FLAG_LEVEL_4: u8 = 0x10;
/// The index counts against the memory limit. A restored replica needs to know that before it learns the feature level.
pub(crate) const FLAG_CHARGED: u8 = 0x20;
/// The index has the lower memory charges of `level::V5`.
pub(crate) const FLAG_COMPACT: u8 = 0x40;
/// The index has an account, but does not count against the memory limit, because it did not fit when
/// charging began (`Account::is_exempt`).
pub(crate) const FLAG_EXEMPT: u8 = 0x80;

/// Parses a stored definition, by the rules that its flags name. `None` for an alias.
pub(crate) fn schema_of(definition: &[u8]) -> Option<Schema> {
    let frame = Frames::new(definition).next().filter(|frame| frame.opcode == Op::FtCreate as u8)?;
    let mut args = frame.args();
    args.next();
    let level = if frame.flags & FLAG_LEVEL_4 == 0 { level::V3 } else { level::V4 };
    let mut schema = Schema::parse_by(args, level, frame.flags & FLAG_COMPACT != 0).ok()?;
    let hash = blake3::hash(&with_flags(definition, frame.flags & FLAG_LEVEL_4));
    (schema.definition, schema.id) = (definition.into(), *hash.as_bytes().first_chunk()?);
    Some(schema)
}

pub(crate) fn flags_of(definition: &[u8]) -> u8 {
    Frames::new(definition).next().map_or(0, |frame| frame.flags)
}

pub(crate) fn with_flags(definition: &[u8], flags: u8) -> Vec<u8> {
    let mut out = Vec::new();
    batch::write(&mut out, Op::FtCreate, flags, Frames::new(definition).flat_map(|frame| frame.args()));
    out
}

pub(crate) const EXISTS: &str = "Index already exists";
pub(crate) const INTERNAL_ERROR: &str =
    "the search failed with an internal error; see FT.INFO and the node's log";

/// The arguments that recreate a stored index or alias with the same meaning. They need feature level 6.
pub(crate) fn creating_arguments(definition: &[u8]) -> Vec<&[u8]> {
    let mut words = Vec::from_iter(Frames::new(definition).flat_map(|frame| frame.args()));
    let is_index = Frames::new(definition).any(|frame| frame.opcode == Op::FtCreate as u8);
    if is_index && flags_of(definition) & FLAG_LEVEL_4 == 0 {
        words.insert(1, LEVEL_3_OPTION.as_bytes());
    }
    words
}

pub(crate) fn unknown_index(name: &[u8]) -> CommandError {
    error(format_args!("Unknown index name {}: no such index", quoted(name)))
}

/// The name of the index, if this is the definition of an alias.
pub(crate) fn alias_target(definition: &[u8]) -> Option<&[u8]> {
    Reader::new(definition).next().filter(|command| command.op == Op::FtAliasadd)?.args().nth(1)
}
