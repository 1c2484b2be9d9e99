//! Unions, intersections and differences. Sets and sorted sets keep their members in the same order, so one code serves both.

use crate::commands::channels::Class;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::sorted_sets::score;
use crate::commands::work;
use crate::error::CommandError;
use crate::table::collection::{Key, Tree, Type};
use quorate_core::base::{Arrange, SortedMap, level};
use quorate_resp::Op;

/// The logical bytes that a member takes in one tree beside its name, at most, and that a key takes beside its name.
const MEMBER_BYTES: u64 = 32;
const KEY_BYTES: u64 = 256;
/// Inserting these members of a result is measured. The estimate from the sizes of the sources covers the others.
const MEASURED_MEMBERS: usize = 128;
/// The scores that a command may combine again because it repeats keys. Changing it needs a new feature level.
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
    /// The same for sources with the same key, and below the number of sources.
    id: usize,
}

impl<'s> Source<'s> {
    fn scored(self) -> impl Iterator<Item = (Key<'s>, f64)> {
        self.members.iter().map(move |entry| (entry.key, zero_if_nan(self.weight * score_of(entry.value))))
    }
}

/// A member of a set has no value, and counts as a score of 1.
fn score_of(value: &[u8]) -> f64 {
    if value.is_empty() { 1.0 } else { score::decode(value) }
}

/// The sources of `op` at these keys. From feature level 4 on, a repeated key is left out unless it changes the result.
pub(crate) fn sources<'s, 'k>(
    (op, level): (Op, u64),
    keys: impl Iterator<Item = &'k [u8]>,
    members_of: impl Fn(&[u8]) -> Result<Tree<'s>, CommandError>,
) -> Result<Vec<Source<'s>>, CommandError> {
    let keeps_repeats =
        level < level::METERING || matches!(op, Op::Zunion | Op::Zunionstore | Op::Zinter | Op::Zinterstore);
    let (mut sources, mut ids, mut repeated) = (Vec::new(), SortedMap::new(), 0);
    for key in keys {
        let (members, next) = (members_of(key)?, sources.len());
        let is_minuend = next == 0 && !keeps_repeats && Operation::of(op) == Operation::Difference;
        let id = if is_minuend { next } else { *ids.entry(key).or_insert(next) };
        if id == next || keeps_repeats {
            repeated += if id == next { 0 } else { members.len() };
            sources.push(Source { members, weight: 1.0, id });
        }
    }
    if REPEATED_MAX < repeated {
        return Err(CommandError::limit(format!(
            "ERR the repeated keys have {repeated} members, above the limit of {REPEATED_MAX}; name each key once"
        )));
    }
    Ok(sources)
}

/// The members of the result with their scores, sorted by key. An intersection ends after `limit` members.
pub(crate) fn combine<'s>(
    state: &State,
    (operation, aggregate): (Operation, Aggregate),
    sources: &mut [Source<'s>],
    limit: usize,
    reply: &mut Reply<'_>,
) -> Vec<(Key<'s>, f64)> {
    if operation != Operation::Difference {
        // Redis adds the scores in this order too, which decides how their sum is rounded.
        sources.arrange_by_key(|source| source.members.len());
    }
    let Some((&first, others)) = sources.split_first() else { return Vec::new() };
    let mut effort = Effort::default();
    let members = match operation {
        Operation::Union => union(sources, aggregate, &mut effort),
        Operation::Intersection => intersection(first, others, aggregate, limit, &mut effort),
        Operation::Difference => difference(first, others, state.level, &mut effort),
    };
    reply.looked_at(effort.members + members.len());
    state.measure(4 * work::VISIT * effort.members as u64 + crate::table::work::of_bytes(effort.name_bytes));
    members
}

/// What an operation has looked at.
#[derive(Default)]
struct Effort {
    members: usize,
    name_bytes: usize,
}

/// Reads and sorts the members of a repeated key only once.
fn union<'s>(sources: &[Source<'s>], aggregate: Aggregate, effort: &mut Effort) -> Vec<(Key<'s>, f64)> {
    let (mut all, mut positions) = (Vec::new(), vec![Vec::new(); sources.len()]);
    for (position, source) in sources.iter().enumerate() {
        if positions[source.id].is_empty() {
            all.extend(source.members.iter().map(|entry| (entry.key, source.id, score_of(entry.value))));
        }
        positions[source.id].push(position);
        effort.members += source.members.len();
    }
    all.sort_by_key(|(key, ..)| *key);
    let mut terms = Vec::new();
    let members = all.chunk_by(|a, b| a.0 == b.0).filter_map(|equal| {
        for (key, id, score) in equal {
            effort.name_bytes += key.name.len();
            terms.extend(positions[*id].iter().map(|at| (*at, zero_if_nan(sources[*at].weight * score))));
        }
        terms.arrange_by_key(|(position, _)| *position);
        let scores = terms.drain(..).map(|(_, score)| score);
        Some((equal[0].0, scores.reduce(|score, other| aggregate.apply(score, other))?))
    });
    members.collect()
}

/// `first` is the smallest source. A member is looked up once in a repeated key.
fn intersection<'s>(
    first: Source<'s>,
    others: &[Source<'s>],
    aggregate: Aggregate,
    limit: usize,
    effort: &mut Effort,
) -> Vec<(Key<'s>, f64)> {
    // For each key, the rank in `first` of the member that was last found there, and its score.
    let mut found = vec![(usize::MAX, 0.0); 1 + others.len()];
    let common = first.scored().enumerate().filter_map(|(rank, (key, mut score))| {
        for other in others {
            effort.members += 1;
            if found[other.id].0 != rank {
                effort.name_bytes += key.name.len();
                found[other.id] = (rank, score_of(other.members.get(key)?));
            }
            score = aggregate.apply(score, other.weight * found[other.id].1);
        }
        Some((key, score))
    });
    common.take(limit).collect()
}

/// Each other key costs as many lookups as the smaller of it and `first` has members.
fn difference<'s>(
    first: Source<'s>,
    others: &[Source<'s>],
    level: u64,
    effort: &mut Effort,
) -> Vec<(Key<'s>, f64)> {
    let members: Vec<_> = first.scored().collect();
    let (mut is_kept, mut is_subtracted) = (vec![true; members.len()], vec![false; 1 + others.len()]);
    let mut left = members.len();
    for other in others {
        // Older levels charge a lookup for each pair of a member and a key, and later replies depend on the charge.
        effort.members += if level < level::METERING { left } else { members.len().min(other.members.len()) };
        if left == 0 || std::mem::replace(&mut is_subtracted[other.id], true) {
            continue;
        }
        let remove = |rank: usize| {
            effort.name_bytes += members[rank].0.name.len();
            left -= usize::from(std::mem::take(&mut is_kept[rank]));
        };
        if other.members.len() < members.len() {
            let rank_of = |key: Key<'s>| members.binary_search_by_key(&key, |member| member.0).ok();
            other.members.iter().filter_map(|entry| rank_of(entry.key)).for_each(remove);
        } else {
            (0..members.len()).filter(|rank| other.members.get(members[*rank].0).is_some()).for_each(remove);
        }
    }
    members.into_iter().zip(is_kept).filter_map(|(member, is_kept)| is_kept.then_some(member)).collect()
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
    let replaced = state.peek(key).map_or(0, |record| record.size());
    let growth = (trees * bytes + key.len() as u64 + KEY_BYTES).saturating_sub(replaced);
    if state.entry.memory_max != 0 && state.is_full_by(growth) {
        return Err(state.out_of_memory());
    }
    state.measure(trees * (bytes / 2 + work::EDIT * members.len().min(MEASURED_MEMBERS) as u64));
    let mut editor = Editor::replacing(state, key, kind);
    members.iter().for_each(|(name, score)| add(&mut editor, name, *score));
    editor.finish(class, event);
    Ok(members.len())
}

/// Copies members out of the store, so that it can be changed.
pub(crate) fn owned<'s>(members: impl IntoIterator<Item = (Key<'s>, f64)>) -> Vec<(Vec<u8>, f64)> {
    members.into_iter().map(|(key, score)| (key.name.to_vec(), score)).collect()
}
