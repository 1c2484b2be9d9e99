//! Unions, intersections and differences. Sets and sorted sets keep their members in the same order, so one code serves both.

use crate::channels::Class;
use crate::collection::{Editor, Key, Tree, Type};
use crate::error::CommandError;
use crate::reply::Reply;
use crate::resp::Op;
use crate::sorted_sets::score;
use crate::state::State;
use std::collections::BTreeSet;

/// The logical bytes that a member takes in one tree beside its name, at most, and that a key takes beside its name.
const MEMBER_BYTES: u64 = 32;
const KEY_BYTES: u64 = 256;
/// The members that a command may read again because it repeats keys. Changing it needs a new feature level.
const REPEATED_MAX: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    pub fn of(op: Op) -> Operation {
        match op {
            Op::Sunion | Op::Sunionstore | Op::Zunion | Op::Zunionstore => Operation::Union,
            Op::Sdiff | Op::Sdiffstore | Op::Zdiff | Op::Zdiffstore => Operation::Difference,
            _ => Operation::Intersection,
        }
    }
}

/// How the scores of a member are combined.
#[derive(Clone, Copy)]
pub(crate) enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, score: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum => zero_if_nan(score + other),
            Aggregate::Min if other < score => other,
            Aggregate::Max if score < other => other,
            Aggregate::Min | Aggregate::Max => score,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The members of a set or a sorted set.
#[derive(Clone, Copy)]
pub(crate) struct Source<'s> {
    pub members: Tree<'s>,
    pub weight: f64,
}

impl Source<'_> {
    /// A member of a set has no value, and counts as a score of 1.
    fn score(self, value: &[u8]) -> f64 {
        self.weight * if value.is_empty() { 1.0 } else { score::decode(value) }
    }
}

/// The sources at these keys. Without the limit on repeats, a short command could need many times the memory of the store.
pub(crate) fn sources<'s, 'k>(
    keys: impl Iterator<Item = &'k [u8]>,
    members_of: impl Fn(&[u8]) -> Result<Tree<'s>, CommandError>,
) -> Result<Vec<Source<'s>>, CommandError> {
    let (mut sources, mut seen, mut repeated) = (Vec::new(), BTreeSet::new(), 0);
    for key in keys {
        let members = members_of(key)?;
        if !seen.insert(key) {
            repeated += members.len();
        }
        sources.push(Source { members, weight: 1.0 });
    }
    if REPEATED_MAX < repeated {
        return Err(CommandError::text(format!(
            "ERR the repeated keys have {repeated} members, above the limit of {REPEATED_MAX}; name each key once"
        )));
    }
    Ok(sources)
}

/// The members of the result with their scores, sorted by key. An intersection ends after `limit` members.
pub(crate) fn combine<'s>(
    (operation, aggregate): (Operation, Aggregate),
    sources: &mut [Source<'s>],
    limit: usize,
    reply: &mut Reply<'_>,
) -> Vec<(Key<'s>, f64)> {
    if operation != Operation::Difference {
        // Redis adds the scores in this order too, which decides how their sum is rounded.
        sources.sort_by_key(|source| source.members.len());
    }
    let scored = |source: Source<'s>| {
        source.members.iter().map(move |entry| (entry.key, zero_if_nan(source.score(entry.value))))
    };
    let Some((&first, others)) = sources.split_first() else { return Vec::new() };
    let mut looked_at = 0;
    let mut find = |source: &Source<'s>, key: Key<'_>| {
        looked_at += 1;
        source.members.get(key)
    };
    let members = match operation {
        Operation::Union => {
            let mut all: Vec<_> = sources.iter().copied().flat_map(scored).collect();
            looked_at = all.len();
            all.sort_by_key(|(key, _)| *key);
            all.dedup_by(|next, kept| {
                let is_same = next.0 == kept.0;
                kept.1 = if is_same { aggregate.apply(kept.1, next.1) } else { kept.1 };
                is_same
            });
            all
        }
        Operation::Intersection => {
            let common = scored(first).filter_map(|(key, score)| {
                let add =
                    |score, other: &Source<'s>| Some(aggregate.apply(score, other.score(find(other, key)?)));
                others.iter().try_fold(score, add).map(|score| (key, score))
            });
            common.take(limit).collect()
        }
        Operation::Difference => {
            scored(first).filter(|(key, _)| others.iter().all(|other| find(other, *key).is_none())).collect()
        }
    };
    reply.looked_at(looked_at + members.len());
    members
}

/// Replaces `key` with a set or a sorted set of these members, or deletes it if there are none. `add` inserts one member.
pub(crate) fn store(
    state: &mut State,
    (key, kind, event): (&[u8], Type, &'static str),
    members: &[(Vec<u8>, f64)],
    add: fn(&mut Editor<'_>, &[u8], f64),
) -> Result<usize, CommandError> {
    if members.is_empty() {
        if state.remove(key) {
            state.notify(Class::Generic, "del", key);
        }
        return Ok(0);
    }
    let (trees, class) = if kind == Type::Set { (1, Class::Set) } else { (2, Class::SortedSet) };
    let bytes: u64 = members.iter().map(|(name, _)| name.len() as u64 + MEMBER_BYTES).sum();
    let replaced = state.look(key).map_or(0, |record| record.size());
    let growth = (trees * bytes + key.len() as u64 + KEY_BYTES).saturating_sub(replaced);
    if state.memory_max != 0 && state.is_full_by(growth) {
        return Err(CommandError::OutOfMemory);
    }
    let mut editor = Editor::replacing(state, key, kind);
    members.iter().for_each(|(name, score)| add(&mut editor, name, *score));
    editor.finish(class, event);
    Ok(members.len())
}

/// Copies members out of the store, so that it can be changed.
pub(crate) fn owned<'s>(members: impl IntoIterator<Item = (Key<'s>, f64)>) -> Vec<(Vec<u8>, f64)> {
    members.into_iter().map(|(key, score)| (key.name.to_vec(), score)).collect()
}
