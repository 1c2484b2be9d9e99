//! Predicts which chunks of a document a command will read, so that only those are fetched from disk.
//!
//! It reads an excerpt like the command's, and stops at the first chunk that has not arrived. The next
//! forecast gets further. A wrong one changes no result.

use super::{Excerpt, Extent, Json, Need, Path, Scan};
use crate::commands::views::blob::Value;
use crate::commands::views::json::need::Span;
use crate::numbers::parse_i64;
use crate::table::Table;
use crate::table::chunks::chunk_key;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::Command;
use quorate_resp::blob::{Part, Reference};
use quorate_resp::command::Group;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A command with more arguments, or with a longer patch, is assumed to read everything.
const ARGUMENTS_MAX: usize = 64;
const PATCH_BYTES_MAX: usize = 4 << 10;
/// A command that reads more chunks than this probably reads on, so each round doubles the fetched chunks.
const SCATTERED_CHUNKS_MAX: usize = 3;

/// Calls `fetch` for the parts of `text` that the command will read of the document of `key`. `fetch` returns
/// whether the part can be read without waiting.
pub(crate) fn forecast(
    table: &Table,
    level: u64,
    command: &Command<'_>,
    (key, text): (&[u8], Reference<'_>),
    mut fetch: impl FnMut(Part) -> bool,
) {
    let is_cold = |part: Part| {
        let key = chunk_key(part.chunk);
        table.peek(table.place(&key), &key).is_some_and(|chunk| chunk.is_cold())
    };
    // The paths of search indexes are not known here.
    let is_indexed = !command.op.is_read() && table.changes().covers(key);
    let is_partial = level::V6 <= level && !is_indexed && text.parts().any(is_cold);
    let Some(need) = is_partial.then(|| need_of(command, key, level)).flatten().filter(|it| !it.is_whole())
    else {
        return text.parts().for_each(|part| _ = fetch(part));
    };
    let progress = RefCell::new((fetch, BTreeSet::new()));
    let gate = |part: Part| {
        let (fetch, arrived) = &mut *progress.borrow_mut();
        if fetch(part) {
            arrived.insert(part.chunk);
            return true;
        }
        let ahead = arrived.len().saturating_sub(SCATTERED_CHUNKS_MAX);
        text.parts().skip_while(|it| *it != part).skip(1).take(ahead).for_each(|next| _ = fetch(next));
        false
    };
    Excerpt::read(Scan::of(table, Value::Large(text)).gated(&gate), &need);
}

/// Returns `None` if the command may need everything.
fn need_of(command: &Command<'_>, key: &[u8], level: u64) -> Option<Need> {
    let args = Vec::from_iter(command.args().take(ARGUMENTS_MAX + 1));
    let (path, mut need) = (|text: &[u8]| Path::parse(text, level).ok(), Need::default());
    let rest = args.get(2..).unwrap_or_default();
    let first = || path(args.get(1).copied().unwrap_or(b"."));
    match command.op {
        _ if ARGUMENTS_MAX < args.len() => return None,
        Op::JsonGet if 1 < args.len() => {
            args[1..].iter().filter_map(|arg| path(arg)).for_each(|path| need.add(&path, Extent::Whole));
        }
        Op::JsonMget => need.add(&path(args.last()?)?, Extent::Whole),
        Op::JsonMset => {
            for [_, text, _] in args.as_chunks().0.iter().filter(|change| change[0] == key) {
                need.add(&path(text)?, Extent::Place);
            }
        }
        Op::JsonSet | Op::JsonDel | Op::JsonForget => {
            need.add(&first().filter(|path| !path.is_root())?, Extent::Place);
        }
        Op::JsonMerge => {
            let patch = Json::parse(rest.first().filter(|patch| patch.len() <= PATCH_BYTES_MAX)?).ok()?;
            need.add_with(&first()?, |need| need.add_patch(&patch));
        }
        Op::JsonArrpop | Op::JsonArrinsert | Op::JsonArrtrim => need.add_with(&first()?, |array| {
            array.extend_to(Extent::Outline);
            let count = if command.op == Op::JsonArrtrim { 2 } else { 1 };
            for index in rest.iter().filter_map(|arg| parse_i64(arg)).chain([-1]).take(count) {
                array.elements(Span::at(index)).extend_to(Extent::Whole);
            }
        }),
        Op::JsonObjkeys => need.add_with(&first()?, |object| object.each().extend_to(Extent::Place)),
        Op::JsonArrindex => need.add(&first()?, Extent::Whole),
        Op::JsonGet => return None,
        op if op.group() == Group::Json => need.add(&first()?, Extent::Outline),
        _ => return None,
    }
    Some(need)
}
