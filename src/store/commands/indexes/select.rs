//! [`Selector`]: finds the documents that may match a query, using only the index's posting lists and ordered sets. It returns them as *slots*, their numbers in the index.
//!
//! Its choices depend only on the sizes of those lists and sets, so all replicas choose alike.

use super::geo;
use super::index::Index;
use super::postings::{Postings, Slots};
use super::query::Node;
use super::rank::ordered;
use super::schema::FieldKind;
use super::text::Pattern;
use quorate_core::base::Arrange;
use std::borrow::Cow;
use std::ops::{Bound, RangeInclusive};

/// After about this many nanoseconds, the remaining clauses are left to the test of each document, which runs
/// in bounded steps.
const WORK_MAX: usize = 4_000_000;
/// Testing a document takes as long as collecting this many entries.
const ENTRIES_PER_TEST: usize = 64;

pub(crate) struct Selection<'a> {
    pub slots: Cow<'a, Slots>,
    /// Whether all of the slots match. Otherwise they are only candidates.
    pub is_exact: bool,
}

pub(super) struct Selector<'a> {
    index: &'a Index,
    /// The estimated nanoseconds spent so far.
    pub work: usize,
}

/// The range of keys in the ordered set that corresponds to a range of numbers.
fn keys((low, high): (Bound<f64>, Bound<f64>)) -> RangeInclusive<i64> {
    let key = |bound, step: i64, end| match bound {
        Bound::Included(number) => ordered(number),
        Bound::Excluded(number) => ordered(number) + step,
        Bound::Unbounded => end,
    };
    key(low, 1, i64::MIN)..=key(high, -1, i64::MAX)
}

impl<'a> Selector<'a> {
    pub fn new(index: &'a Index) -> Selector<'a> {
        Selector { index, work: 0 }
    }

    pub fn all(&mut self, node: &'a Node) -> Selection<'a> {
        self.among(node, Cow::Borrowed(&self.index.live))
    }

    /// Counts the work of an operation on a set. An operation on a dense set handles 64 slots at once.
    fn spend(&mut self, len: usize) {
        self.work += 100 + 2 * len.min(self.index.slots.len() / 16);
    }

    /// Selects the candidates for a clause among `within`.
    fn among(&mut self, node: &'a Node, within: Cow<'a, Slots>) -> Selection<'a> {
        let (index, len) = (self.index, within.len() as usize);
        let exactly = |slots, is_exact| Selection { slots, is_exact };
        if len == 0 || matches!(node, Node::All | Node::Optional(_)) {
            return exactly(within, true);
        }
        if WORK_MAX < self.work {
            return exactly(within, false);
        }
        self.spend(len);
        let postings = |field: &usize, stem: &[u8]| index.dictionary(*field).postings(*field, stem);
        let (found, is_exact) = match node {
            Node::All | Node::Optional(_) => unreachable!("they match everything"),
            Node::Weighted(_, node) | Node::Text { node, .. } => return self.among(node, within),
            Node::And(nodes) => return self.intersection(nodes, within),
            Node::Or(nodes) => {
                let (mut slots, mut is_exact) = (Slots::new(), true);
                for node in nodes {
                    if WORK_MAX < self.work {
                        return exactly(within, false);
                    }
                    let part = self.among(node, within.clone());
                    slots |= &*part.slots;
                    is_exact &= part.is_exact;
                }
                return exactly(Cow::Owned(slots), is_exact);
            }
            Node::Not(node) => {
                let excluded = self.among(node, within.clone());
                return exactly(
                    if excluded.is_exact { Cow::Owned(&*within - &*excluded.slots) } else { within },
                    excluded.is_exact,
                );
            }
            Node::Missing { field } => {
                return exactly(Cow::Owned(&*within - &index.columns.all[*field].present), true);
            }
            Node::Near { .. } => (None, false),
            Node::Numeric { field, range } => (self.ranges(*field, &[keys(*range)], len), true),
            Node::Geo { field, center, radius } => {
                (self.ranges(*field, &geo::cells(*center, *radius), len), false)
            }
            Node::Tags { field, tags } => {
                (self.union(tags.iter().map(|tag| postings(field, tag)), 200), true)
            }
            Node::Stem { field, stem, skips_stopword } => {
                (self.union([postings(field, stem)].into_iter(), 200), !skips_stopword)
            }
            Node::Phrase { field, words, .. } => {
                let lists = words
                    .iter()
                    .take(8)
                    .map(|word| self.union([postings(field, &word.stem)].into_iter(), 200));
                (lists.flatten().reduce(|a, b| Cow::Owned(&*a & &*b)), false)
            }
            Node::Pattern { field, pattern, .. } => self.expand(*field, pattern, len),
        };
        match found {
            None => exactly(within, false),
            Some(found) if len == index.slots.len() => exactly(found, is_exact),
            Some(found) => exactly(Cow::Owned(&*found & &*within), is_exact),
        }
    }

    /// Intersects the clauses with the smallest posting lists first, so that ranges and patterns can be left
    /// to the test of a few documents.
    fn intersection(&mut self, nodes: &'a [Node], within: Cow<'a, Slots>) -> Selection<'a> {
        let mut sizes = super::cost::Lookups::default();
        let mut nodes = Vec::from_iter(
            nodes.iter().map(|node| (sizes.visited(self.index, node, self.index.slots.len()), node)),
        );
        self.work += sizes.work();
        nodes.arrange_by_key(|(visited, _)| *visited);
        nodes.into_iter().fold(Selection { slots: within, is_exact: true }, |so_far, (_, node)| {
            let next = self.among(node, so_far.slots);
            Selection { is_exact: next.slots.is_empty() || so_far.is_exact && next.is_exact, ..next }
        })
    }

    /// The union of posting lists, or `None` if that takes too long. `work` is the cost of producing each
    /// item of `lists`.
    fn union(
        &mut self,
        lists: impl Iterator<Item = Option<&'a Postings>>,
        work: usize,
    ) -> Option<Cow<'a, Slots>> {
        let mut found = Vec::new();
        for list in lists {
            self.work += work;
            list.into_iter().for_each(|list| self.spend(4 * list.len()));
            found.extend(list);
            if WORK_MAX < self.work && 1 < found.len() + usize::from(list.is_none()) {
                return None;
            }
        }
        if let [only] = found[..] {
            return Some(only.slots());
        }
        let (mut few, mut many) = (Vec::new(), Vec::new());
        found.into_iter().for_each(|list| match list {
            Postings::Few(slots) => few.extend(slots),
            Postings::Many(slots) => many.push(&**slots),
        });
        let few = self.collect(few.len(), few.into_iter());
        Some(Cow::Owned(roaring::MultiOps::union(many.into_iter().chain([&few]))))
    }

    /// The documents with a term that matches a pattern, and whether all of them certainly match. The set is
    /// `None` if testing `tests` documents one by one is faster.
    fn expand(&mut self, field: usize, pattern: &'a Pattern, tests: usize) -> (Option<Cow<'a, Slots>>, bool) {
        let (index, work) = (self.index, 50 + pattern.cost(8));
        let (dictionary, column) = (index.dictionary(field), &index.columns.all[field]);
        let (prefix, is_prefix) =
            if let Pattern::Prefix(prefix) = pattern { (&prefix[..], true) } else { (&[][..], false) };
        let tested_words = tests as u64 * column.length / index.slots.len() as u64;
        if !is_prefix && (tested_words < 4 * column.word_count as u64 || WORK_MAX < work * column.word_count)
        {
            return (None, false);
        }
        let words = dictionary
            .with_prefix(field, prefix)
            .map(|(word, postings)| pattern.matches(word).then_some(postings));
        (
            self.union(words, work),
            is_prefix && matches!(index.schema.fields[field].kind, FieldKind::Tag { .. }),
        )
    }

    /// The documents with a number in one of the ranges, or `None` if testing `tests` documents is faster.
    fn ranges(
        &mut self,
        field: usize,
        ranges: &[RangeInclusive<i64>],
        tests: usize,
    ) -> Option<Cow<'a, Slots>> {
        let numbers = &self.index.columns.all[field].numbers;
        let entries = || {
            let ranges = ranges.iter().filter(|range| !range.is_empty());
            ranges.map(|range| numbers.range((*range.start(), 0)..=(*range.end(), u32::MAX)))
        };
        let count: usize = entries().map(|entries| entries.len()).sum();
        self.work += 400 * ranges.len() + count / 64;
        if ENTRIES_PER_TEST * tests < count || 2 * WORK_MAX < count {
            return None;
        }
        self.work += 2 * count;
        Some(Cow::Owned(self.collect(count, entries().flatten().map(|(_, slot)| *slot))))
    }

    /// Builds a set from about `count` slots in any order.
    fn collect(&self, count: usize, slots: impl Iterator<Item = u32>) -> Slots {
        if count < self.index.slot_end as usize / 512 {
            return slots.collect();
        }
        let mut bits = vec![0u8; (self.index.slot_end as usize).div_ceil(8)];
        slots.for_each(|slot| bits[slot as usize / 8] |= 1 << (slot % 8));
        Slots::from_lsb0_bytes(0, &bits)
    }
}
