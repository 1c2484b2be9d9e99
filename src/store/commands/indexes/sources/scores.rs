//! [`ByScore`]: finds the matches with the best scores without computing all scores.
//!
//! A score is at most a sum of *parts*, one for each term. A part rises with the term's frequency and falls
//! with the document's length. So the matches are split into sets by the frequency of one term after another,
//! and then by length. The set with the highest upper bound of the score is always processed first.

use super::take;
use crate::commands::indexes::Budget;
use crate::commands::indexes::evaluate::Evaluator;
use crate::commands::indexes::index::Index;
use crate::commands::indexes::partitions::corpus::Vocabulary;
use crate::commands::indexes::postings::{Postings, Slots};
use crate::commands::indexes::query::{Node, Terms};
use crate::commands::indexes::rank::{Hit, Rank, ordered};
use crate::commands::indexes::score::{self, Form, Scorer};
use quorate_core::base::Arrange;
use roaring::bitmap::IntoIter;
use std::collections::BTreeMap;

const PARTS_MAX: usize = 256;
/// A smaller set is not split.
const SPLIT_MIN: u64 = 16;
/// A factor that covers the rounding differences of sums in another order.
const SLACK: f64 = 1.0 + 1e-9;

/// One term's contribution to the score.
struct Part {
    /// `None` for `*`.
    term: Option<(Vocabulary, Vec<u8>)>,
    /// The term's weight times its IDF.
    factor: f64,
    /// The term's highest frequency in any document.
    frequency_max: u64,
}

/// A set of matches with the same known term frequencies and the same minimum length.
struct MatchSet {
    slots: Slots,
    /// The frequencies of the first parts. The last one is only an upper bound, unless `is_split` is set.
    frequencies: Vec<u64>,
    /// Whether all documents of the set have exactly the last of `frequencies`.
    is_split: bool,
    length_min: u32,
}

pub(in crate::commands::indexes) struct ByScore {
    parts: Vec<Part>,
    /// The sets of matches, by their score bounds and then by the order in which they were made.
    sets: BTreeMap<(i64, usize), MatchSet>,
    sets_created: usize,
    /// The slots that are being yielded, and the best rank that any of them can have.
    yielding: Option<(IntoIter, Rank)>,
}

/// The highest frequency of a term up to `limit`, and the documents that have it. For frequency 1, the
/// documents also include those with higher frequencies.
fn most_frequent<'i>(
    index: &'i Index,
    (vocabulary, text): &(Vocabulary, Vec<u8>),
    limit: u64,
) -> Option<(u64, &'i Postings)> {
    match *vocabulary {
        _ if limit == 0 => None,
        Vocabulary::Field(field) => Some((1, index.dictionary(field).postings(field, text)?)),
        Vocabulary::Text(form) => {
            let impacts = index.columns.text.impacts(form, index.columns.text.id(text)?)?;
            let frequent = impacts.frequent.iter().rfind(|(frequency, _)| *frequency <= limit);
            Some(frequent.map_or((1, impacts.all), |(frequency, postings)| (*frequency, postings)))
        }
    }
}

/// Adds the parts of a clause's score. Returns `None` if the clause has no simple bound.
fn add_parts(evaluator: Evaluator<'_>, node: &Node, weight: f64, parts: &mut Vec<Part>) -> Option<()> {
    let (index, is_scored) = (evaluator.index, evaluator.query.scores_tags);
    let mut add = |vocabulary, text: &[u8], weight: f64| {
        let term = (vocabulary, text.to_vec());
        if let Some(((frequency_max, _), (_, all))) =
            most_frequent(index, &term, u64::MAX).zip(most_frequent(index, &term, 1))
        {
            let factor = weight * score::idf(evaluator, (vocabulary, text), all.len());
            parts.push(Part { term: Some(term), factor, frequency_max });
        }
        (parts.len() <= PARTS_MAX).then_some(())
    };
    let [words, stems] = [Form::Word, Form::Stem].map(Vocabulary::Text);
    match node {
        Node::And(nodes) | Node::Or(nodes) => {
            nodes.iter().try_for_each(|node| add_parts(evaluator, node, weight, parts))
        }
        Node::Optional(node) => add_parts(evaluator, node, weight, parts),
        Node::Weighted(more, node) => {
            add_parts(evaluator, node, Some(weight * more).filter(|it| (1e-50..1e50).contains(it))?, parts)
        }
        Node::All => Some(()).inspect(|()| parts.push(Part { term: None, factor: weight, frequency_max: 1 })),
        Node::Tags { field, tags } if is_scored => {
            tags.iter().try_for_each(|tag| add(Vocabulary::Field(*field), tag, weight))
        }
        Node::Text { terms, .. } => match &**terms {
            Terms::Exact(all) => all.iter().try_for_each(|word| add(words, word, weight)),
            Terms::Stemmed { word, weight: own } => {
                add(words, &word.text, weight * own)?;
                add(stems, &word.stem, weight)?;
                if word.stem == word.text { Some(()) } else { add(words, &word.stem, weight) }
            }
            Terms::Pattern(_) => None,
        },
        Node::Not(_) | Node::Missing { .. } | Node::Numeric { .. } | Node::Geo { .. } | Node::Near { .. } => {
            Some(())
        }
        Node::Tags { .. } | Node::Stem { .. } | Node::Phrase { .. } | Node::Pattern { .. } => None,
    }
}

impl ByScore {
    pub fn new(evaluator: Evaluator<'_>, matches: &Slots) -> Option<ByScore> {
        let (Evaluator { index, query, .. }, mut parts) = (evaluator, Vec::new());
        if query.scores_per_field || query.scorer == Scorer::Document {
            return None;
        }
        add_parts(evaluator, &query.root, 1.0, &mut parts)?;
        parts.arrange_by(|a, b| b.factor.total_cmp(&a.factor));
        let length_min = *index.columns.by_length.keys().next()?;
        let mut source = ByScore { parts, sets: BTreeMap::new(), sets_created: 0, yielding: None };
        source.push(
            evaluator,
            MatchSet { slots: matches.clone(), frequencies: Vec::new(), is_split: true, length_min },
        );
        Some(source)
    }

    /// Queues a set under the upper bound of its scores, unless it is empty.
    fn push(&mut self, evaluator: Evaluator<'_>, set: MatchSet) {
        let part =
            |(at, part): (usize, &Part)| match set.frequencies.get(at).copied().unwrap_or(part.frequency_max)
            {
                0 => 0.0,
                // The most frequent term of a document is at least as frequent as this one.
                frequency => score::of_term(
                    evaluator,
                    [set.length_min, frequency.min(u32::MAX.into()) as u32],
                    part.factor,
                    frequency as f64,
                ),
            };
        let sum: f64 = self.parts.iter().enumerate().map(part).sum();
        let bound = SLACK * sum * f64::from(evaluator.index.schema.score as f32);
        self.sets_created += 1;
        if !set.slots.is_empty() {
            self.sets.insert((ordered(bound), self.sets_created), set);
        }
    }

    /// Takes the set with the highest bound, and does one of three things: yields it if it is small, splits
    /// it by the frequency of the next term, or yields its shortest documents. Returns false once no set can
    /// come before `last`.
    pub fn fill(
        &mut self,
        evaluator: Evaluator<'_>,
        last: Option<&Hit>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> bool {
        let is_needed = |rank: &Rank| last.is_none_or(|hit| *rank <= hit.rank);
        if self.yielding.as_mut().is_some_and(|(slots, rank)| is_needed(rank) && take(slots, out)) {
            return true;
        }
        let Some(best) = self.sets.last_entry().filter(|best| is_needed(&Rank::Number(!best.key().0))) else {
            return false;
        };
        let (index, ((bound, _), mut set)) = (evaluator.index, best.remove_entry());
        budget.spend(500 + 20 * self.parts.len() + 2 * set.slots.len().min(index.live.len() / 16) as usize);
        let at = set.frequencies.len() - usize::from(!set.is_split);
        if set.slots.len() < SPLIT_MIN {
            self.yielding = Some((set.slots.into_iter(), Rank::Number(!bound)));
        } else if let Some(part) = self.parts.get(at) {
            let limit = if set.is_split { part.frequency_max } else { set.frequencies.pop().unwrap_or(0) };
            let with = |frequency| [&set.frequencies[..], &[frequency]].concat();
            let Some((frequency, postings)) =
                part.term.as_ref().and_then(|term| most_frequent(index, term, limit))
            else {
                let frequencies = with(part.term.is_none().into());
                self.push(evaluator, MatchSet { frequencies, is_split: true, ..set });
                return true;
            };
            let (slots, next) = (
                &set.slots & &*postings.slots(),
                part.term.as_ref().and_then(|it| most_frequent(index, it, frequency - 1)),
            );
            let (frequencies, lower) = (with(frequency), with(next.map_or(0, |(frequency, _)| frequency)));
            set.slots -= &slots;
            self.push(evaluator, MatchSet { slots, frequencies, is_split: true, length_min: set.length_min });
            self.push(evaluator, MatchSet { frequencies: lower, is_split: next.is_none(), ..set });
        } else {
            let mut lengths = index.columns.by_length.range(set.length_min..);
            self.yielding =
                lengths.next().map(|(_, slots)| ((slots & &set.slots).into_iter(), Rank::Number(!bound)));
            if let Some((length_min, _)) = lengths.next() {
                self.push(evaluator, MatchSet { length_min: *length_min, ..set });
            }
        }
        true
    }
}
