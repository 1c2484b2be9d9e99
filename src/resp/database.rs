//! Encodes Redis's numbered databases, 0 to 15, in keys and command flags. All but database 0 need feature
//! level 4.
//!
//! A front end appends the database to each key of a command, and the store removes it from the keys in
//! replies. Being a suffix, it does not change the class, the hash slot or the quota of a key. Commands
//! without keys, and scripts, read the database from their flags.

use crate::Op;
use crate::batch::FLAGS_DATABASE;
pub use quorate_catalog::database::{COUNT, name, split, stored};
use std::iter::{Chain, StepBy};
use std::ops::Range;

pub const OUT_OF_RANGE: &str = "ERR DB index is out of range";
pub const RESERVED_KEY: &str =
    "ERR a key must not end with the 8 bytes that mark a database; use another name";

/// The flags of a command in this database.
#[inline]
pub fn flags(database: u8) -> u8 {
    database << FLAGS_DATABASE.trailing_zeros()
}

/// The database of a command with these flags.
#[inline]
pub fn of_flags(flags: u8, level: u64) -> u8 {
    if level < quorate_core::base::level::V4 { 0 } else { flags >> FLAGS_DATABASE.trailing_zeros() }
}

/// `None` if there is no such database.
pub fn of_number(number: i64) -> Option<u8> {
    u8::try_from(number).ok().filter(|number| usize::from(*number) < COUNT)
}

/// The positions among `args` of the keys that belong to a database. The name of a search index belongs to
/// none.
pub fn key_positions<'a>(
    op: Op,
    args: impl Iterator<Item = &'a [u8]> + Clone,
) -> Chain<Range<usize>, StepBy<Range<usize>>> {
    let (leading, skipped, span, step) = op.key_span(args.clone());
    let count = if op.key_access().is_empty() { 0 } else { args.count() };
    (0..leading.min(count)).chain((skipped..skipped.saturating_add(span).min(count)).step_by(step))
}
