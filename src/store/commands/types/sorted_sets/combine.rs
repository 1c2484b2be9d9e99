//! `ZUNION`, `ZINTER`, `ZDIFF` and their other forms. A source is a sorted set or a set.

use super::{read, score, write_member};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::{self, is};
use crate::commands::types::collection::random::begin_pairs;
use crate::commands::types::sets::algebra::{self, Aggregate, Combination, Operation, Source};
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::collection::Type;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// [destination] numkeys key... [WEIGHTS weight...] [AGGREGATE SUM | MIN | MAX] [WITHSCORES] [LIMIT limit]
pub(super) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let event = match op {
        Op::Zunionstore => Some("zunionstore"),
        Op::Zinterstore => Some("zinterstore"),
        Op::Zdiffstore => Some("zdiffstore"),
        _ => None,
    };
    let destination = event.and_then(|event| Some((args.next()?, event)));
    let mut sources = sources(state, op, &mut args)?;
    let (operation, is_count) = (Operation::of(op), op == Op::Zintercard);
    let has_weights = operation != Operation::Difference && !is_count;
    let (mut aggregate, mut has_scores, mut limit) = (Aggregate::Sum, false, usize::MAX);
    while let Some(option) = args.next() {
        if has_weights && is(option, "WEIGHTS") && sources.len() <= args.clone().count() {
            for (source, text) in sources.iter_mut().zip(&mut args) {
                let weight = score::parse(text).ok();
                source.weight = weight.ok_or(CommandError::text("ERR weight value is not a float"))?;
            }
        } else if has_weights && is(option, "AGGREGATE") {
            aggregate = match next(&mut args)? {
                name if is(name, "SUM") => Aggregate::Sum,
                name if is(name, "MIN") => Aggregate::Min,
                name if is(name, "MAX") => Aggregate::Max,
                _ => return Err(CommandError::Syntax),
            };
        } else if event.is_none() && !is_count && is(option, "WITHSCORES") {
            has_scores = true;
        } else if is_count && is(option, "LIMIT") {
            limit = args::limit(next(&mut args)?)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let combination = Combination::new(operation, aggregate, sources);
    if let Some((destination, event)) = destination {
        let count = combination.store(state, (destination, Type::SortedSet, event), reply)?;
        reply.count(count);
    } else if is_count {
        let count = combination.count(state, limit, reply);
        reply.count(count);
    } else if let Some(mut members) = combination.members(state, reply) {
        members.sort_by_score();
        begin_pairs(reply, members.len(), has_scores);
        reply.each(members.iter(), |reply, (name, score)| write_member(reply, name, score, has_scores));
    }
    Ok(())
}

/// Reads `numkeys key...`.
fn sources<'k>(state: &State, op: Op, args: &mut Args<'k>) -> Result<Vec<Source<'k>>, CommandError> {
    let count = integer(next(args)?)?;
    if count < 1 {
        let name = op.name().to_ascii_lowercase();
        return Err(CommandError::text(format!("ERR at least 1 input key is needed for '{name}' command")));
    }
    if args.clone().count() < count as usize {
        return Err(CommandError::Syntax);
    }
    algebra::sources((op, state.level), args.take(count as usize), |key| {
        let set = crate::commands::types::collection::read(state, key, Type::Set).ok().flatten();
        set.map_or_else(|| read(state, key), Ok)
    })
}
