//! Commands on a range of a sorted set. Every range, whether by rank, score or name, is first turned into
//! *ranks*, which are positions in the order of scores.

use super::{SCORES, read, remove_ranks, score, write_member};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::{self, is};
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::collection::pass::{self, Span, Subject};
use crate::commands::types::collection::random::begin_pairs;
use crate::commands::types::prefetch::Plan;
use crate::commands::types::sets::result::{self, Gathered};
use crate::commands::types::strings::next;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::collection::{Key, Tree, Type};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::ops::Range;

/// The logical bytes of a member, excluding the two copies of its name.
const MEMBER_BYTES: u64 = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

impl By {
    /// Returns `None` if the command's options select the kind of range.
    fn of(op: Op) -> Option<By> {
        match op {
            Op::Zrevrange | Op::Zremrangebyrank => Some(By::Rank),
            Op::Zcount | Op::Zrangebyscore | Op::Zrevrangebyscore | Op::Zremrangebyscore => Some(By::Score),
            Op::Zlexcount | Op::Zrangebylex | Op::Zrevrangebylex | Op::Zremrangebylex => Some(By::Name),
            _ => None,
        }
    }
}

/// A position between members.
#[derive(Clone, Copy)]
enum Cut<'a> {
    Start,
    End,
    /// Before the members whose score has this `score::order`.
    Score(u64),
    BeforeName(&'a [u8]),
    AfterName(&'a [u8]),
}

impl<'a> Cut<'a> {
    fn parse(by: By, text: &'a [u8], is_max: bool) -> Result<Cut<'a>, CommandError> {
        let (is_exclusive, rest) = text.strip_prefix(b"(").map_or((false, text), |rest| (true, rest));
        let is_after = is_exclusive != is_max;
        match text {
            _ if by == By::Score => match score::parse_bound(rest) {
                Some(score) => Ok(Cut::Score(score::order(score) + u64::from(is_after))),
                None => Err(CommandError::text("ERR min or max is not a float")),
            },
            b"-" => Ok(Cut::Start),
            b"+" => Ok(Cut::End),
            [b'(' | b'[', name @ ..] if is_after => Ok(Cut::AfterName(name)),
            [b'(' | b'[', name @ ..] => Ok(Cut::BeforeName(name)),
            _ => Err(CommandError::text("ERR min or max not valid string range item")),
        }
    }

    /// The number of members before this position.
    fn rank(self, tree: Tree<'_>) -> usize {
        match self {
            Cut::Start => 0,
            Cut::End => tree.len(),
            Cut::Score(order) => tree.rank(Key::new(order, &[])),
            Cut::BeforeName(bound) => partition_point(tree, |name| name < bound),
            Cut::AfterName(bound) => partition_point(tree, |name| name <= bound),
        }
    }
}

/// A binary search that ignores the scores. As in Redis, it needs only that the names ascend, not that the scores are equal.
fn partition_point(tree: Tree<'_>, is_before: impl Fn(&[u8]) -> bool) -> usize {
    let (mut low, mut high) = (0, tree.len());
    while low < high {
        let middle = low.midpoint(high);
        if tree.at(middle).is_some_and(|entry| is_before(entry.key.name)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

enum Bounds<'a> {
    Indices(i64, i64),
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Bounds<'a> {
    /// A reversed range names its highest member first.
    fn parse(by: By, [first, second]: [&'a [u8]; 2], is_reversed: bool) -> Result<Self, CommandError> {
        if by == By::Rank {
            return Ok(Bounds::Indices(integer(first)?, integer(second)?));
        }
        let (min, max) = if is_reversed { (second, first) } else { (first, second) };
        Ok(Bounds::Cuts(Cut::parse(by, min, false)?, Cut::parse(by, max, true)?))
    }

    fn ranks(&self, tree: Tree<'_>, is_reversed: bool) -> Range<usize> {
        match *self {
            Bounds::Indices(start, stop) => {
                within(0..tree.len(), args::ranks((start, stop), tree.len()), is_reversed)
            }
            Bounds::Cuts(min, max) => {
                let end = max.rank(tree);
                min.rank(tree).min(end)..end
            }
        }
    }
}

/// The `part` of `ranks`, counted from their end if `is_reversed`.
fn within(ranks: Range<usize>, part: Range<usize>, is_reversed: bool) -> Range<usize> {
    let (start, end) = (part.start.min(ranks.len()), part.end.min(ranks.len()));
    if is_reversed { ranks.end - end..ranks.end - start } else { ranks.start + start..ranks.start + end }
}

/// Parses `key min max` for a command that has no options.
fn parse_plain<'a>(op: Op, mut args: Args<'a>) -> Result<(&'a [u8], Bounds<'a>), CommandError> {
    let (key, bounds) = (next(&mut args)?, [next(&mut args)?, next(&mut args)?]);
    Ok((key, Bounds::parse(By::of(op).unwrap_or(By::Rank), bounds, false)?))
}

/// ZCOUNT or ZLEXCOUNT key min max
pub(super) fn count(state: &State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, bounds) = parse_plain(op, args)?;
    reply.count(bounds.ranks(read(state, key)?.tree(SCORES), false).len());
    Ok(())
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX key min max
pub(super) fn remove(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, bounds) = parse_plain(op, args)?;
    let set = Editor::open(state, key, Type::SortedSet)?;
    let ranks = bounds.ranks(set.read().tree(SCORES), false);
    if ranks.len() < set.len() {
        // Each member is in both trees.
        result::admit_reordered(set.state, set.read().size() / 2 / set.len() as u64 * ranks.len() as u64)?;
    }
    reply.looked_at(ranks.len());
    reply.count(ranks.len());
    let event = match op {
        Op::Zremrangebyrank => "zremrangebyrank",
        Op::Zremrangebyscore => "zremrangebyscore",
        _ => "zremrangebylex",
    };
    if !ranks.is_empty() {
        remove_ranks(set, ranks, event);
    }
    Ok(())
}

/// The options of `ZRANGE` and its older forms.
struct Options {
    by: By,
    is_reversed: bool,
    has_scores: bool,
    /// The part of the range that `LIMIT` selects.
    part: Range<usize>,
}

impl Options {
    fn parse(op: Op, mut args: Args<'_>) -> Result<Options, CommandError> {
        let mut by = By::of(op);
        let mut is_reversed =
            by.map(|_| matches!(op, Op::Zrevrange | Op::Zrevrangebyscore | Op::Zrevrangebylex));
        let (mut has_scores, mut offset, mut count) = (false, 0, -1);
        while let Some(option) = args.next() {
            match () {
                _ if is(option, "WITHSCORES") && op != Op::Zrangestore => has_scores = true,
                _ if is(option, "LIMIT") => {
                    let texts = (next(&mut args)?, next(&mut args)?);
                    (offset, count) = (integer(texts.0)?, integer(texts.1)?);
                }
                _ if is(option, "REV") && is_reversed.is_none() => is_reversed = Some(true),
                _ if is(option, "BYSCORE") && by.is_none() => by = Some(By::Score),
                _ if is(option, "BYLEX") && by.is_none() => by = Some(By::Name),
                _ => return Err(CommandError::Syntax),
            }
        }
        let by = by.unwrap_or(By::Rank);
        if count != -1 && by == By::Rank {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if has_scores && by == By::Name {
            return Err(CommandError::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        // A negative offset selects nothing, and a negative count everything.
        let [offset, count] = [offset, count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let part = if by == By::Rank { 0..usize::MAX } else { offset..offset.saturating_add(count) };
        Ok(Options { by, is_reversed: is_reversed == Some(true), has_scores, part })
    }
}

/// Adds the leaves in which a range begins and ends to `plan`. Returns the range's ranks if those leaves are
/// already in memory. `args` excludes the first argument.
pub(super) fn prefetch<'t>(
    plan: &mut Plan<'t>,
    op: Op,
    tree: Tree<'t>,
    mut args: Args<'_>,
) -> Option<Range<usize>> {
    if op == Op::Zrangestore {
        args.next();
    }
    let bounds = [args.next()?, args.next()?];
    let Options { by, is_reversed, part, .. } = Options::parse(op, args).ok()?;
    let (bounds, mut is_ready) = (Bounds::parse(by, bounds, is_reversed).ok()?, true);
    if let Bounds::Cuts(min, max) = bounds {
        for cut in [min, max] {
            // A range by name assumes that all scores are equal, so the first member's score is used.
            let order =
                |plan: &mut Plan<'t>| plan.add_ranks(tree, 0..1).then(|| tree.at(0))?.map(|it| it.key.order);
            let key = match cut {
                Cut::Start | Cut::End => continue,
                Cut::Score(order) => Key::new(order, &[]),
                Cut::BeforeName(name) | Cut::AfterName(name) => Key::new(order(plan)?, name),
            };
            is_ready &= plan.add_key(tree, key);
        }
    }
    is_ready.then(|| within(bounds.ranks(tree, is_reversed), part, is_reversed))
}

/// ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES], its older forms, and ZRANGESTORE destination ...
pub(super) fn select(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let destination = if op == Op::Zrangestore { args.next() } else { None };
    let (key, bounds) = (next(&mut args)?, [next(&mut args)?, next(&mut args)?]);
    let Options { by, is_reversed, has_scores, part } = Options::parse(op, args)?;
    let bounds = Bounds::parse(by, bounds, is_reversed)?;
    let tree = read(state, key)?.tree(SCORES);
    let ranks = within(bounds.ranks(tree, is_reversed), part, is_reversed);
    reply.looked_at(ranks.len());
    let span = Span { tree: SCORES, ranks, is_reversed };
    if let Some(destination) = destination {
        reply.count(store(state, destination, key, span)?);
        return Ok(());
    }
    begin_pairs(reply, span.ranks.len(), has_scores);
    pass::scan(state, Subject::Key(key), span, |_, entry| {
        write_member(reply, entry.key.name, score::of_order(entry.key.order), has_scores);
        reply.wants_more()
    });
    Ok(())
}

/// Replaces `destination` with these members of `source`, and returns their number.
fn store(
    state: &mut State,
    destination: &[u8],
    source: &[u8],
    mut span: Span,
) -> Result<usize, CommandError> {
    work::admit_metered(state)?;
    let mut found = Gathered::for_store();
    pass::scan(state, Subject::Key(source), span.clone(), |_, entry| {
        found.push(entry.key.name, score::of_order(entry.key.order));
        true
    });
    state.entry.work += 2 * found.name_bytes + MEMBER_BYTES * found.len as u64;
    result::store(state, (destination, Type::SortedSet, "zrangestore"), found, |state, replaced, batch| {
        let subject = match replaced {
            Some(old) if source == destination => Subject::Replaced(old),
            _ => Subject::Key(source),
        };
        span = pass::scan(state, subject, span.clone(), |_, entry| {
            batch.push(entry.key.name, score::of_order(entry.key.order));
            batch.has_space()
        });
        !span.ranks.is_empty()
    })
}
