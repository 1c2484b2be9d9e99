//! Lists the tree leaves to read from disk before a command on a sorted set runs. The entries of one tree
//! determine which leaves of the other are needed, so this may take several rounds.

use super::{MEMBERS, SCORES, ranges, score, score_key, score_of};
use crate::commands::types::collection::args::end_ranks;
use crate::commands::types::prefetch::{Plan, count_option};
use crate::numbers::parse_i64;
use crate::table::collection::{Key, Reader};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::ops::Range;

/// Adds the leaves that the command needs to `plan`. `args` excludes the first argument.
pub(crate) fn add<'t>(plan: &mut Plan<'t>, op: Op, set: Reader<'t>, mut args: Args<'_>) {
    use Op::*;
    match op {
        Zscore | Zmscore => args.for_each(|member| _ = plan.add_key(set.tree(MEMBERS), Key::hashed(member))),
        Zrem | Zrank | Zrevrank => args.for_each(|member| _ = add_member(plan, set, member)),
        Zadd | Zincrby => {
            let mut pairs = args.skip_while(|word| score::parse_bound(word).is_none());
            while let Some((number, member)) = pairs.next().and_then(score::parse_bound).zip(pairs.next()) {
                let base = add_member(plan, set, member).filter(|_| op == Zincrby).unwrap_or(0.0);
                plan.add_key(set.tree(SCORES), score_key(base + number, member));
            }
        }
        Zpopmin | Zpopmax | Bzpopmin | Bzpopmax => {
            let count =
                args.next().filter(|_| matches!(op, Zpopmin | Zpopmax)).and_then(parse_i64).unwrap_or(1);
            add_removal(plan, set, end_ranks(count as usize, set.len(), matches!(op, Zpopmax | Bzpopmax)));
        }
        Zmpop | Bzmpop => {
            let count = count_option(args).unwrap_or(1);
            [false, true]
                .into_iter()
                .for_each(|is_last| add_removal(plan, set, end_ranks(count, set.len(), is_last)));
        }
        Zrandmember => {}
        _ => match (ranges::prefetch(plan, op, set.tree(SCORES), args), op) {
            (None, _) | (_, Zcount | Zlexcount) => {}
            (Some(ranks), Zremrangebyrank | Zremrangebyscore | Zremrangebylex) => {
                add_removal(plan, set, ranks)
            }
            (Some(ranks), _) => _ = plan.add_ranks(set.tree(SCORES), ranks),
        },
    }
}

/// Adds the member's leaves to `plan`. Returns its score if the leaf that holds it is already in memory.
pub(super) fn add_member<'t>(plan: &mut Plan<'t>, set: Reader<'t>, member: &[u8]) -> Option<f64> {
    let key = Key::hashed(member);
    let score = plan.add_key(set.tree(MEMBERS), key).then(|| score_of(set, key))??;
    plan.add_key(set.tree(SCORES), score_key(score, member));
    Some(score)
}

fn add_removal<'t>(plan: &mut Plan<'t>, set: Reader<'t>, ranks: Range<usize>) {
    if plan.add_ranks(set.tree(SCORES), ranks.clone()) {
        let members = set.tree(SCORES).range(ranks).map(|entry| Key::hashed(entry.key.name));
        members.for_each(|member| _ = plan.add_key(set.tree(MEMBERS), member));
    }
}
