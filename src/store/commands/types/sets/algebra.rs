//! Computes unions, intersections and differences of sets and sorted sets. Both keep their members in hash
//! order, so they share this code.
//!
//! Large sources are combined one *window* at a time. The windows are equal ranges of hashes, small enough
//! for their pages to fit the working memory.

use super::result::{self, Gathered, Members};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::pass::Subject;
use crate::commands::types::sorted_sets::score;
use crate::commands::work;
use crate::error::CommandError;
use crate::table::Table;
use crate::table::collection::{Collection, Key, Reader, Tree, Type};
use quorate_core::base::{Arrange, SortedMap, level};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::Op;
use std::ops::Range;

/// The logical bytes of all sources in one window. Batches end at window boundaries, so changing this needs a
/// new feature level.
const WINDOW_BYTES: u64 = 2 << 20;
/// The maximum number of members that a command may combine again because it repeats keys. Changing it needs
/// a new feature level.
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

/// A set or a sorted set.
#[derive(Clone, Copy)]
pub(crate) struct Source<'k> {
    key: &'k [u8],
    /// The number of members, or 0 if the key is missing or not visible.
    len: usize,
    /// Its logical bytes, or 0 if an earlier source has the same key.
    bytes: u64,
    pub weight: f64,
    /// Equal for sources with the same key, and less than the number of sources.
    id: usize,
}

/// A source within one window.
#[derive(Clone, Copy)]
struct Part<'s> {
    members: Tree<'s>,
    /// The window's range of hashes.
    orders: &'s Range<u64>,
    weight: f64,
    /// The source's `Source::id`.
    id: usize,
}

impl<'s> Part<'s> {
    fn ranks(self) -> Range<usize> {
        let rank = |order| match order {
            0 => 0,
            u64::MAX => self.members.len(),
            order => self.members.rank(Key::new(order, &[])),
        };
        rank(self.orders.start)..rank(self.orders.end)
    }
    fn scored(self) -> impl Iterator<Item = (Key<'s>, f64)> {
        let entries = self.members.range(self.ranks());
        entries.map(move |entry| (entry.key, zero_if_nan(self.weight * score_of(entry.value))))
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
    read: impl Fn(&[u8]) -> Result<Reader<'s>, CommandError>,
) -> Result<Vec<Source<'k>>, CommandError> {
    let keeps_repeats =
        level < level::V4 || matches!(op, Op::Zunion | Op::Zunionstore | Op::Zinter | Op::Zinterstore);
    let (mut sources, mut ids, mut repeated) = (Vec::new(), SortedMap::new(), 0);
    for key in keys {
        let (members, next) = (read(key)?, sources.len());
        let is_minuend = next == 0 && !keeps_repeats && Operation::of(op) == Operation::Difference;
        let id = if is_minuend { next } else { *ids.entry(key).or_insert(next) };
        if id == next || keeps_repeats {
            repeated += if id == next { 0 } else { members.len() };
            let bytes = if id == next { members.size() } else { 0 };
            sources.push(Source { key, len: members.len(), bytes, weight: 1.0, id });
        }
    }
    if REPEATED_MAX < repeated {
        return Err(CommandError::limit(format!(
            "ERR the repeated keys have {repeated} members, above the limit of {REPEATED_MAX}; name each key once"
        )));
    }
    Ok(sources)
}

/// An operation on its sources.
pub(crate) struct Combination<'k> {
    operation: Operation,
    aggregate: Aggregate,
    /// Never empty.
    sources: Vec<Source<'k>>,
    /// The number of windows.
    windows: u64,
}

impl<'k> Combination<'k> {
    pub fn new(operation: Operation, aggregate: Aggregate, mut sources: Vec<Source<'k>>) -> Combination<'k> {
        if operation != Operation::Difference {
            // Redis adds the scores in this order too, which decides how their sum is rounded.
            sources.arrange_by_key(|source| source.len);
        }
        let mut windows = sources.iter().map(|source| source.bytes).sum::<u64>().div_ceil(WINDOW_BYTES);
        if operation != Operation::Union {
            // The other sources are only searched for the members of the first.
            windows = windows.min(sources[0].len as u64);
        }
        Combination { operation, aggregate, sources, windows: windows.max(1) }
    }

    /// Counts the members of the result. An intersection stops at `limit`.
    pub fn count(&self, state: &mut State, limit: usize, reply: &mut Reply<'_>) -> usize {
        self.gather(state, Gathered::up_to(0), |result| limit - result.len, reply).len
    }

    /// Returns the members of the result, sorted by hash. If they are too large for a reply, marks the reply
    /// as overflowed and returns `None`.
    pub fn members(&self, state: &mut State, reply: &mut Reply<'_>) -> Option<Members> {
        let bytes_max = if level::V6 <= state.level { REPLY_BYTES_MAX } else { usize::MAX };
        let wanted = |result: &Gathered| if result.members.is_some() { usize::MAX } else { 0 };
        let members = self.gather(state, Gathered::up_to(bytes_max), wanted, reply).members;
        if members.is_none() {
            reply.overflow();
        }
        members
    }

    /// Replaces a key with the result, and returns its number of members. A large result is computed twice,
    /// and stored in batches (see `result`).
    pub fn store(
        &self,
        state: &mut State,
        (key, kind, event): (&[u8], Type, &'static str),
        reply: &mut Reply<'_>,
    ) -> Result<usize, CommandError> {
        let result = self.gather(state, Gathered::for_store(), |_| usize::MAX, reply);
        let mut windows = 0..self.windows;
        result::store(state, (key, kind, event), result, |state, replaced, batch| {
            while batch.has_space()
                && let Some(window) = windows.next()
            {
                let (replaced, effort) = (replaced.map(|old| (key, old)), &mut Effort::default());
                let mut found = |name: &[u8], score| batch.push(name, score);
                self.combine(&state.table, replaced, (window, usize::MAX), effort, &mut found);
                state.table.relieve_scan();
            }
            !windows.is_empty()
        })
    }

    /// Computes the result and charges its work to the command. `wanted` returns how many more members are
    /// needed.
    fn gather(
        &self,
        state: &mut State,
        mut result: Gathered,
        wanted: impl Fn(&Gathered) -> usize,
        reply: &mut Reply<'_>,
    ) -> Gathered {
        let mut effort = Effort::default();
        for window in 0..self.windows {
            let limit = wanted(&result);
            if limit == 0 {
                break;
            }
            self.combine(&state.table, None, (window, limit), &mut effort, &mut |name, score| {
                result.push(name, score)
            });
            state.table.relieve_scan();
        }
        if self.operation == Operation::Difference {
            effort.add_subtractions(&self.sources, state.level);
        }
        reply.looked_at(effort.members + result.len);
        state.measure(
            4 * work::VISIT * effort.members as u64 + crate::table::work::of_bytes(effort.name_bytes),
        );
        result
    }

    /// Calls `found` for the result's members in one window, in key order. If the destination is also a
    /// source, `replaced` has its key and its collection from before the command.
    fn combine(
        &self,
        table: &Table,
        replaced: Option<(&[u8], &Collection)>,
        (window, limit): (u64, usize),
        effort: &mut Effort,
        found: &mut dyn FnMut(&[u8], f64),
    ) {
        let width = (1u64 << Key::HASH_BITS) / self.windows;
        let orders =
            &(window * width..if window + 1 < self.windows { (window + 1) * width } else { u64::MAX });
        let parts = Vec::from_iter(self.sources.iter().map(|source| {
            let reader = match replaced {
                _ if source.len == 0 => Reader::empty(table),
                Some((key, old)) if key == source.key => Subject::Replaced(old).read(table),
                _ => Subject::Key(source.key).read(table),
            };
            Part { members: reader.tree(super::MEMBERS), orders, weight: source.weight, id: source.id }
        }));
        let members = match self.operation {
            Operation::Union => union(&parts, self.aggregate, effort),
            Operation::Intersection => intersection(parts[0], &parts[1..], self.aggregate, limit, effort),
            Operation::Difference => difference(parts[0], &parts[1..], effort),
        };
        members.into_iter().for_each(|(key, score)| found(key.name, score));
    }
}

/// Counts the members and bytes that an operation has examined. The counts do not depend on the number of
/// windows.
#[derive(Default)]
struct Effort {
    members: usize,
    name_bytes: usize,
    /// For each source of a difference after the first: how many members it removed that no earlier source
    /// had, and the name bytes of all members that it shares with the first.
    subtractions: Vec<(usize, usize)>,
}

impl Effort {
    /// Adds the work of a difference to the counts, once all windows are done.
    fn add_subtractions(&mut self, sources: &[Source<'_>], level: u64) {
        let mut left = sources[0].len;
        for (other, (removed, name_bytes)) in sources[1..].iter().zip(&self.subtractions) {
            // Older feature levels charge a lookup for each pair of a member and a key, and later replies
            // depend on the charge.
            self.members += if level < level::V4 { left } else { sources[0].len.min(other.len) };
            self.name_bytes += if 0 < left { *name_bytes } else { 0 };
            left -= removed;
        }
    }
}

/// Reads and sorts the members of a repeated key only once.
fn union<'s>(sources: &[Part<'s>], aggregate: Aggregate, effort: &mut Effort) -> Vec<(Key<'s>, f64)> {
    let (mut all, mut positions) = (Vec::new(), vec![Vec::new(); sources.len()]);
    for (position, source) in sources.iter().enumerate() {
        let entries = source.members.range(source.ranks());
        effort.members += entries.len();
        if positions[source.id].is_empty() {
            all.extend(entries.map(|entry| (entry.key, source.id, score_of(entry.value))));
        }
        positions[source.id].push(position);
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

/// `first` is the smallest source. Each member is looked up only once in a repeated key.
fn intersection<'s>(
    first: Part<'s>,
    others: &[Part<'s>],
    aggregate: Aggregate,
    limit: usize,
    effort: &mut Effort,
) -> Vec<(Key<'s>, f64)> {
    // For each key, the rank in `first` of the member that was last found there, and its score.
    let mut found = vec![(usize::MAX, 0.0); 1 + others.len()];
    let mut lookups = Vec::from_iter(others.iter().map(|other| other.members.ascending()));
    let common = first.scored().enumerate().filter_map(|(rank, (key, mut score))| {
        for (other, get) in others.iter().zip(&mut lookups) {
            effort.members += 1;
            if found[other.id].0 != rank {
                effort.name_bytes += key.name.len();
                found[other.id] = (rank, score_of(get(key)?));
            }
            score = aggregate.apply(score, other.weight * found[other.id].1);
        }
        Some((key, score))
    });
    common.take(limit).collect()
}

/// Subtracts `others` from `first`. For each distinct key, the members of the smaller of the two sets are
/// looked up in the larger.
fn difference<'s>(first: Part<'s>, others: &[Part<'s>], effort: &mut Effort) -> Vec<(Key<'s>, f64)> {
    let members: Vec<_> = first.scored().collect();
    let (mut is_kept, mut is_subtracted) = (vec![true; members.len()], vec![false; 1 + others.len()]);
    effort.subtractions.resize(others.len(), (0, 0));
    for (other, (removed, name_bytes)) in others.iter().zip(&mut effort.subtractions) {
        if std::mem::replace(&mut is_subtracted[other.id], true) {
            continue;
        }
        let remove = |rank: usize| {
            *name_bytes += members[rank].0.name.len();
            *removed += usize::from(std::mem::take(&mut is_kept[rank]));
        };
        if other.members.len() < first.members.len() {
            let rank_of = |key: Key<'s>| members.binary_search_by_key(&key, |member| member.0).ok();
            other.members.range(other.ranks()).filter_map(|entry| rank_of(entry.key)).for_each(remove);
        } else {
            let mut get = other.members.ascending();
            (0..members.len()).filter(|rank| get(members[*rank].0).is_some()).for_each(remove);
        }
    }
    members.into_iter().zip(is_kept).filter_map(|(member, is_kept)| is_kept.then_some(member)).collect()
}
