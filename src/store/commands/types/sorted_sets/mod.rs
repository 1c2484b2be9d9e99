//! Commands on sorted sets. A sorted set is a collection with two trees: one from hashed members to scores, and one sorted by score.

mod combine;
pub(crate) mod geo;
pub(crate) mod prefetch;
mod ranges;
pub(crate) mod score;

use super::collection::args::{self, MultiPop, is};
use super::collection::editor::Editor;
use super::collection::pass::{self, Span};
use super::collection::random::{Sample, begin_pair};
use super::scan;
use super::sets::result::Members;
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::table::collection::{self, Entry, Key, Reader, Type};
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;
use std::ops::Range;

/// The key is the hashed member, and the value is the score.
const MEMBERS: usize = 0;
/// The key is the score, as an integer that sorts the same way (`score::order`), and the member. The value is
/// empty.
pub(super) const SCORES: usize = 1;

/// Runs a sorted-set command. A blocking command does not wait here.
pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    use Op::*;
    match op {
        Zadd | Zincrby => zadd(state, op, args, reply),
        Zrem => zrem(state, args, reply),
        Zcard | Zscore | Zmscore => look_up(state, op, args, reply),
        Zrank | Zrevrank => zrank(state, op, args, reply),
        Zpopmin | Zpopmax => pop(state, op, args, reply),
        Bzpopmin | Bzpopmax => pop_first(state, op, args, reply),
        Zmpop | Bzmpop => zmpop(state, op, args, reply),
        Zrandmember => zrandmember(state, args, reply),
        Zscan => scan::members(state, collection::Type::SortedSet, args, reply),
        Zcount | Zlexcount => ranges::count(state, op, args, reply),
        Zremrangebyrank | Zremrangebyscore | Zremrangebylex => ranges::remove(state, op, args, reply),
        Zrange | Zrangestore | Zrevrange | Zrangebyscore | Zrevrangebyscore | Zrangebylex
        | Zrevrangebylex => ranges::select(state, op, args, reply),
        Zunion | Zinter | Zdiff | Zunionstore | Zinterstore | Zdiffstore | Zintercard => {
            combine::run(state, op, args, reply)
        }
        _ => Err(CommandError::Syntax),
    }
}

/// The sorted set at `key`. A missing key is an empty one.
fn read<'s>(state: &'s State, key: &[u8]) -> Result<Reader<'s>, CommandError> {
    Ok(super::collection::read(state, key, Type::SortedSet)?.unwrap_or(Reader::empty(&state.table)))
}

fn score_of(set: Reader<'_>, member: Key<'_>) -> Option<f64> {
    set.tree(MEMBERS).get(member).map(score::decode)
}

pub(super) fn score_key(score: f64, member: &[u8]) -> Key<'_> {
    Key::new(score::order(score), member)
}

/// Sets the score of a member that has no entry in the `SCORES` tree.
fn put(set: &mut Editor<'_>, member: Key<'_>, score: f64) {
    set.put(MEMBERS, member, &score::encode(score));
    set.add(SCORES, score_key(score, member.name), &[]);
}

/// Adds members that the set lacks.
pub(crate) fn put_all(set: &mut Editor<'_>, members: &mut Members) {
    if set.state.level < level::V6 {
        return members.iter().for_each(|(name, score)| put(set, Key::hashed(name), score));
    }
    members.sort_by_hash();
    let scores = Vec::from_iter(members.iter().map(|(_, score)| score::encode(score)));
    set.put_all(
        MEMBERS,
        members.iter().zip(&scores).map(|((name, _), value)| Entry { key: Key::hashed(name), value }),
    );
    members.sort_by_score();
    set.put_all(
        SCORES,
        members.iter().map(|(name, score)| Entry { key: score_key(score, name), value: &[] }),
    );
}

/// Removes the members with these ranks. There is at least one.
fn remove_ranks(mut set: Editor<'_>, ranks: Range<usize>, event: &'static str) {
    if ranks.len() == set.len() {
        set.clear();
    } else {
        let mut rest = Span::forward(SCORES, ranks.clone());
        while !rest.ranks.is_empty() {
            let mut batch = Members::default();
            rest = set.scan(rest, |_, entry| {
                batch.push(entry.key.name, 0.0);
                batch.has_space()
            });
            if super::collection::sorts(batch.len(), set.state.level) {
                batch.sort_by_hash();
                set.remove_all(MEMBERS, batch.iter().map(|(member, _)| Key::hashed(member)));
            } else {
                batch.iter().for_each(|(member, _)| _ = set.remove(MEMBERS, Key::hashed(member)));
            }
        }
        set.remove_range(SCORES, ranks);
    }
    set.finish(Class::SortedSet, event);
}

/// Writes one element of an array that `random::begin_pairs` has begun.
fn write_member(reply: &mut Reply<'_>, member: &[u8], score: f64, has_scores: bool) {
    begin_pair(reply, has_scores);
    reply.bulk(member);
    if has_scores {
        reply.double(score);
    }
}

/// The options of `ZADD`.
#[derive(Default)]
struct Flags {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl Flags {
    /// Reads the options, and checks the pairs that follow them.
    fn parse(args: &mut Args<'_>, incr: bool) -> Result<Flags, CommandError> {
        let mut flags = Flags { incr, ..Flags::default() };
        loop {
            *match args.clone().next().unwrap_or_default() {
                option if is(option, "NX") => &mut flags.nx,
                option if is(option, "XX") => &mut flags.xx,
                option if is(option, "GT") => &mut flags.gt,
                option if is(option, "LT") => &mut flags.lt,
                option if is(option, "CH") => &mut flags.ch,
                option if is(option, "INCR") => &mut flags.incr,
                _ => break,
            } = true;
            args.next();
        }
        let count = args.clone().count();
        Err(CommandError::text(match flags {
            _ if count == 0 || count % 2 == 1 => return Err(CommandError::Syntax),
            Flags { nx: true, xx: true, .. } => "ERR XX and NX options at the same time are not compatible",
            Flags { nx, gt, lt, .. } if 1 < u8::from(nx) + u8::from(gt) + u8::from(lt) => {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            Flags { incr: true, .. } if 2 < count => {
                "ERR INCR option supports a single increment-element pair"
            }
            _ => return Ok(flags),
        }))
    }

    /// The member's new score, or `None` if the options forbid the change.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        let new = if self.incr { old + given } else { given };
        if new.is_nan() && !self.nx {
            return Err(CommandError::text("ERR resulting score is not a number (NaN)"));
        }
        Ok((!(self.nx || (self.gt && new <= old) || (self.lt && old <= new))).then_some(new))
    }
}

/// ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member...; ZINCRBY key increment member
fn zadd(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let flags = Flags::parse(&mut args, op == Op::Zincrby)?;
    // No pair takes effect unless all scores are valid. The first is checked before it is used.
    args.clone().step_by(2).skip(1).try_for_each(|text| score::parse(text).map(drop))?;
    let first = (score::parse(next(&mut args)?)?, next(&mut args)?);
    let others = std::iter::from_fn(|| score::parse(args.next()?).ok().zip(args.next()));
    add_all(state, key, &flags, std::iter::once(first).chain(others), reply)
}

/// Adds or updates members as the options of `ZADD` say, and writes that command's reply.
#[inline]
fn add_all<'a>(
    state: &mut State,
    key: &[u8],
    flags: &Flags,
    members: impl Iterator<Item = (f64, &'a [u8])>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut set = Editor::open(state, key, Type::SortedSet)?;
    let (mut added, mut updated, mut last) = (0, 0, None);
    for (given, name) in members {
        set.relieve();
        let member = Key::hashed(name);
        let old = score_of(set.read(), member);
        last = flags.new_score(old, given)?;
        if let Some(new) = last.filter(|new| old != Some(*new)) {
            if let Some(old) = old {
                set.remove(SCORES, score_key(old, member.name));
            }
            put(&mut set, member, new);
            *if old.is_some() { &mut updated } else { &mut added } += 1;
        }
    }
    if 0 < added + updated {
        set.finish(Class::SortedSet, if flags.incr { "zincr" } else { "zadd" });
    }
    match last {
        _ if !flags.incr => reply.count(if flags.ch { added + updated } else { added }),
        Some(score) => reply.double(score),
        None => reply.null(),
    }
    Ok(())
}

/// ZREM key member...
fn zrem(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut set = Editor::open(state, next(&mut args)?, Type::SortedSet)?;
    let mut removed = 0;
    for member in args.map(Key::hashed) {
        set.relieve();
        if let Some(score) = score_of(set.read(), member) {
            set.remove(MEMBERS, member);
            set.remove(SCORES, score_key(score, member.name));
            removed += 1;
        }
    }
    if 0 < removed {
        set.finish(Class::SortedSet, "zrem");
    }
    reply.count(removed);
    Ok(())
}

/// ZCARD key; ZSCORE or ZMSCORE key member...
fn look_up(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let set = read(state, key)?;
    let write =
        |reply: &mut Reply<'_>, set: Reader<'_>, member: &[u8]| match score_of(set, Key::hashed(member)) {
            Some(score) => reply.double(score),
            None => reply.null(),
        };
    match op {
        Op::Zcard => reply.count(set.len()),
        Op::Zscore => write(reply, set, next(&mut args)?),
        _ => {
            reply.array(args.clone().count());
            pass::each(state, key, args, |state, record, member| {
                write(reply, Reader::of(&state.table, record), member);
                true
            });
        }
    }
    Ok(())
}

/// ZRANK or ZREVRANK key member [WITHSCORE]
fn zrank(state: &State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, member, option) = (next(&mut args)?, next(&mut args)?, args.next());
    if args.next().is_some() {
        return Err(args::too_many(op));
    }
    if option.is_some_and(|option| !is(option, "WITHSCORE")) {
        return Err(CommandError::Syntax);
    }
    let set = read(state, key)?;
    let rank_of = |score: f64| {
        let rank = set.tree(SCORES).rank(score_key(score, member));
        if op == Op::Zrank { rank } else { set.len() - 1 - rank }
    };
    match (score_of(set, Key::hashed(member)), option) {
        (Some(score), Some(_)) => {
            reply.array(2);
            reply.count(rank_of(score));
            reply.double(score);
        }
        (Some(score), None) => reply.count(rank_of(score)),
        (None, Some(_)) => reply.null_array(),
        (None, None) => reply.null(),
    }
    Ok(())
}

/// How popped members and their scores appear in a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Without a header, inside an array that the caller has begun. `Flat` is one array of members and
    /// scores, and `Nested` an array of pairs.
    Bare,
    Flat,
    Nested,
}

/// Removes up to `count` members from one end, and writes them.
fn take(mut set: Editor<'_>, is_max: bool, count: usize, shape: Shape, reply: &mut Reply<'_>) -> Outcome {
    let ranks = args::end_ranks(count, set.len(), is_max);
    let mut bytes = 0;
    set.scan(Span::forward(SCORES, ranks.clone()), |_, entry| {
        bytes += entry.key.name.len();
        true
    });
    super::collection::admit_pop(set.state, ranks.len(), true, bytes)?;
    match shape {
        Shape::Bare => {}
        Shape::Flat => reply.array(2 * ranks.len()),
        Shape::Nested => reply.array(ranks.len()),
    }
    if reply.is_wanted() {
        set.scan(Span { tree: SCORES, ranks: ranks.clone(), is_reversed: is_max }, |_, entry| {
            if shape == Shape::Nested {
                reply.array(2);
            }
            reply.bulk(entry.key.name);
            reply.double(score::of_order(entry.key.order));
            true
        });
    }
    if !ranks.is_empty() {
        remove_ranks(set, ranks, if is_max { "zpopmax" } else { "zpopmin" });
    }
    Ok(())
}

/// ZPOPMIN or ZPOPMAX key [count]
fn pop(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, count) = (next(&mut args)?, args.next());
    if args.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let count = count.map(args::count).transpose()?;
    let shape = if count.is_some() && reply.is_resp3() { Shape::Nested } else { Shape::Flat };
    take(Editor::open(state, key, Type::SortedSet)?, op == Op::Zpopmax, count.unwrap_or(1), shape, reply)
}

/// BZPOPMIN or BZPOPMAX key... timeout
fn pop_first(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let keys = args::keys_before_timeout(args)?;
    if let Some(set) = super::collection::begin_pop(state, keys, Type::SortedSet, 3, reply)? {
        take(set, op == Op::Bzpopmax, 1, Shape::Bare, reply)?;
    }
    Ok(())
}

/// ZMPOP or BZMPOP [timeout] numkeys key... MIN | MAX [COUNT count]
fn zmpop(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let MultiPop { keys, is_last, count } = MultiPop::parse(args, op == Op::Bzmpop, ["MIN", "MAX"])?;
    if let Some(set) = super::collection::begin_pop(state, keys, Type::SortedSet, 2, reply)? {
        take(set, is_last, count, Shape::Nested, reply)?;
    }
    Ok(())
}

/// ZRANDMEMBER key [count [WITHSCORES]]
fn zrandmember(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut sample = Sample::parse(args, Some("WITHSCORES"), state)?;
    let ranks = sample.begin(read(state, key)?.len(), reply)?;
    pass::each(state, key, ranks.into_iter(), |state, record, rank| {
        if let Some(entry) = Reader::of(&state.table, record).tree(SCORES).at(rank) {
            write_member(reply, entry.key.name, score::of_order(entry.key.order), sample.has_values);
        }
        reply.wants_more()
    });
    Ok(())
}
