//! The commands of RedisJSON. `views::json` has the documents and the paths.
//!
//! - `read`, `write`, `edit`: the commands. `cost`: their work.
//! - `revision`: stores a changed document. `forecast`: the chunks to fetch from disk.
//! - `splice`: writes at a path of names and indexes, for short documents and older feature levels.
//!
//! A command says which parts of a document it needs. From `level::V6` on it then works on an excerpt with
//! only those.

mod cost;
mod edit;
#[cfg(test)]
mod excerpt_tests;
mod forecast;
#[cfg(test)]
mod level_tests;
mod read;
mod revision;
mod splice;
#[cfg(test)]
mod splice_tests;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use cost::Indexing;
pub(crate) use forecast::forecast;
pub(crate) use revision::{Revision, put_text};
pub(crate) use write::{normalize, sums_text};

use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::views::blob::Value;
use crate::commands::views::json::excerpt::Excerpt;
use crate::commands::views::json::need::{Extent, Need};
use crate::commands::views::json::parser::Dialect;
use crate::commands::views::json::scan::Scan;
use crate::commands::views::json::{FIELD, Json, Path, joined, parse_bracketed, stored_in};
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::Table;
use crate::table::record::Kind;
use cost::Cost;
use quorate_core::limits::MIB;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// The size limit of a document, because every replica may parse a whole document in one step. Changing it needs
/// a new feature level.
const DOCUMENT_BYTES_MAX: usize = 16 * MIB;

pub(crate) fn run(
    state: &mut State,
    op: Op,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    indexing: Indexing,
) -> Outcome {
    let mut cost = Cost::new(state.level, indexing);
    if op.is_read() {
        let outcome = read::run(state, op, args, reply, &mut cost);
        reply.looked_at(cost.looks());
        return outcome;
    }
    work::admit_metered(state)?;
    let outcome = write::run(state, op, args, reply, &mut cost);
    state.entry.work += cost.work();
    outcome
}

/// The text of the document of `key`, in brackets.
fn stored<'s>(state: &'s State, key: &[u8]) -> Result<Option<Value<'s>>, CommandError> {
    Ok(state.look_object(key, Kind::Json)?.map(|fields| stored_in(&state.table, fields)))
}

/// Parses at least the parts of the document that `add_needs` adds.
fn load(
    state: &State,
    key: &[u8],
    cost: &mut Cost,
    add_needs: impl FnOnce(&mut Need),
) -> Result<Option<Json>, CommandError> {
    stored(state, key)?.map(|text| parse_stored(&state.table, text, cost, add_needs)).transpose()
}

fn parse_stored(
    table: &Table,
    text: Value<'_>,
    cost: &mut Cost,
    add_needs: impl FnOnce(&mut Need),
) -> Result<Json, CommandError> {
    if cost.takes_excerpt_of(text) {
        let mut need = Need::default();
        add_needs(&mut need);
        if !need.is_whole()
            && let Some(Excerpt { root, effort }) = Excerpt::read(Scan::of(table, text), &need)
        {
            return cost.add_excerpt(effort).map(|()| root);
        }
    }
    let text = joined(table, text);
    cost.add_document(&text)?;
    parse_bracketed(&text)
}

/// Parses the optional path in the last argument. The default is the root as a legacy path (one without a
/// leading `$`), which is `.`.
fn last_path(mut args: Args<'_>, op: Op, cost: &mut Cost) -> Result<Path, CommandError> {
    match (args.next(), args.next()) {
        (text, None) if op.is_read() => cost.parse_path(text.unwrap_or(b".")),
        (text, None) => cost.parse_target(text.unwrap_or(b".")),
        _ => Err(CommandError::Arity(op.name().to_ascii_lowercase())),
    }
}

fn no_key() -> CommandError {
    CommandError::text("ERR could not perform this operation on a key that doesn't exist")
}

/// The error for a missing path. `or` is appended to the message, as in " or not an array".
fn no_path(path: &Path, or: &str) -> CommandError {
    CommandError::text(format!("ERR Path '{}' does not exist{or}", path.text))
}
