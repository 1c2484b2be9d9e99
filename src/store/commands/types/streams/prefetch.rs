//! Lists the tree leaves to read from disk before a command on a stream runs.

use super::id::Id;
use super::layout::{CONSUMERS, ENTRIES, GROUPS, NAMES, OWNED, PENDING};
use crate::commands::types::collection::args::is;
use crate::commands::types::prefetch::{Plan, count_option};
use crate::table::collection::{Key, Reader, Tree};
use quorate_resp::Op;
use quorate_resp::batch::Command;
use std::ops::Range;

/// How many entries are fetched at each end of the trees of groups, consumers and pending entries.
const GROUP_ENTRIES: usize = 128;

fn ranks_near(entries: Tree<'_>, id: Id) -> Range<usize> {
    entries.ranks_near(Key::new(id.ms(), &id.sequence().to_be_bytes()))
}

/// Adds the leaves that the command needs to `plan`. `index` is the stream's position among the command's
/// keys.
pub(crate) fn add<'t>(plan: &mut Plan<'t>, command: &Command<'_>, index: usize, stream: Reader<'t>) {
    let (op, entries) = (command.op, stream.tree(ENTRIES));
    let (count, mut args) = (count_option(command.args()).unwrap_or(usize::MAX), command.args().skip(1));
    let near = |id: Option<Id>| id.map_or(0..0, |id| ranks_near(entries, id));
    match op {
        Op::Xrange | Op::Xrevrange => {
            let (first, second) = (args.next().unwrap_or_default(), args.next().unwrap_or_default());
            let (start, end) = if op == Op::Xrange { (first, second) } else { (second, first) };
            let (start, end) = (near(Id::parse_start(start).ok()), near(Id::parse_end(end).ok()));
            let ranks = match op {
                Op::Xrange => start.start..end.end.min(start.end.saturating_add(count)),
                _ => start.start.max(end.start.saturating_sub(count))..end.end,
            };
            [start, end, ranks].into_iter().for_each(|ranks| _ = plan.add_ranks(entries, ranks));
        }
        Op::Xread => {
            let mut rest = command.args().skip_while(|word| !is(word, "STREAMS")).skip(1);
            let start = near(rest.nth(command.keys().count() + index).and_then(|id| Id::parse(id).ok()));
            let end = if start.is_empty() { 0 } else { start.end.saturating_add(count) };
            plan.add_ranks(entries, start.start..end);
            plan.add_ends(entries, 1);
        }
        Op::Xadd | Op::Xtrim => plan.add_ends(entries, 1),
        _ => {
            plan.add_ends(entries, 1);
            args.filter_map(|word| Id::parse(word).ok())
                .for_each(|id| _ = plan.add_ranks(entries, near(Some(id))));
            [GROUPS, CONSUMERS, PENDING, OWNED, NAMES]
                .into_iter()
                .for_each(|at| plan.add_ends(stream.tree(at), GROUP_ENTRIES));
        }
    }
}
