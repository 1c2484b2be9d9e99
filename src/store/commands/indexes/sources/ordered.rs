//! Sources of search candidates that iterate over an ordered set of the index, and so yield matches in the
//! requested order until there are enough. A *slot* is a document's number in the index.

use super::{FILL_LEN, take};
use crate::commands::indexes::Budget;
use crate::commands::indexes::dictionary::Term;
use crate::commands::indexes::document::Key;
use crate::commands::indexes::evaluate::Evaluator;
use crate::commands::indexes::index::Index;
use crate::commands::indexes::postings::Slots;
use crate::commands::indexes::rank::{Hit, Rank};
use crate::commands::indexes::request::{Order, Request};
use crate::commands::indexes::schema::FieldKind;
use quorate_core::base::SortedSet;
use roaring::bitmap::IntoIter;
use std::ops::Bound::{Excluded, Unbounded};

/// The number of entries that are visited at a time. `ENTRY_WORK` is the nanoseconds that each takes.
const WALKED_MAX: usize = 1024;
const ENTRY_WORK: usize = 15;
/// Ranking a match takes as long as visiting this many entries.
const ENTRIES_PER_MATCH: usize = 8;

/// Picks the matches out of a sequence of ordered entries. Once that has taken too long, it yields all
/// remaining matches unordered.
struct Walk {
    matches: Slots,
    yielded: Slots,
    /// How many more entries may be visited before the ordered iteration is given up.
    entries_left: usize,
    /// The matches that have not been yielded, once the ordered iteration is over.
    rest: Option<IntoIter>,
}

impl Walk {
    /// The ordered iteration is skipped if randomly placed matches would be too far apart among the
    /// `entries`.
    fn new(matches: Slots, wanted: usize, entries: usize) -> Walk {
        let entries_left = ENTRIES_PER_MATCH * matches.len() as usize;
        let is_slow = entries_left < 2 * wanted.saturating_mul(entries) / (matches.len() as usize).max(1);
        Walk {
            matches,
            yielded: Slots::new(),
            entries_left: if is_slow { 0 } else { entries_left },
            rest: None,
        }
    }

    /// Visits some entries, and adds the matches among them to `out`. Returns the last entry visited, or
    /// `None` if the iteration is over.
    fn visit_entries<T>(
        &mut self,
        entries: impl Iterator<Item = (T, u32)>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> Option<T> {
        let mut last = None;
        for (entry, slot) in entries.take(WALKED_MAX.min(self.entries_left)) {
            (last, self.entries_left) = (Some(entry), self.entries_left - 1);
            budget.spend(ENTRY_WORK);
            if self.matches.contains(slot) && self.yielded.insert(slot) {
                out.push(slot);
                if FILL_LEN / 2 <= out.len() {
                    break;
                }
            }
        }
        last
    }

    /// Yields some of the remaining matches in no particular order. Returns whether there were any.
    fn take_rest(&mut self, out: &mut Vec<u32>) -> bool {
        take(self.rest.get_or_insert_with(|| (&self.matches - &self.yielded).into_iter()), out)
    }
}

/// Yields matches in key order. With `Order::Length`, it orders them by their text length first.
pub(in crate::commands::indexes) struct ByKey {
    wanted: usize,
    /// With `Order::Length`, all matches. Those of each length are picked from them in turn. `length` is the
    /// current one.
    later: Slots,
    length: Option<u32>,
    /// The iteration over the matches of the current length, and the last key that it has visited.
    walk: Option<(Walk, Option<Key>)>,
}

impl ByKey {
    pub fn new(index: &Index, request: &Request, matches: &Slots) -> ByKey {
        let wanted = request.wanted();
        if request.order == Order::Length {
            return ByKey { wanted, later: matches.clone(), length: None, walk: None };
        }
        let after = request.query.after.as_deref().map(Key::from);
        let walk = Some((Walk::new(matches.clone(), wanted, index.slots.len()), after));
        ByKey { wanted, later: Slots::new(), length: Some(0), walk }
    }

    /// Continues the iteration over the keys, or begins the next text length. Returns false once no further
    /// match can come before `last`.
    pub fn fill(
        &mut self,
        index: &Index,
        last: Option<&Hit>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> bool {
        let rank = Rank::Number(self.length.map_or(-1, i64::from));
        if let Some((walk, last_visited)) = &mut self.walk {
            let is_at_or_before =
                |hit: &Hit, key: &Key| (&hit.rank, &hit.key) <= (&rank, &Rank::Ascending(key.clone()));
            if last.zip(last_visited.as_ref()).is_some_and(|(hit, key)| is_at_or_before(hit, key)) {
                return false;
            }
            let keys = index
                .slots
                .range::<[u8], _>((last_visited.as_deref().map_or(Unbounded, Excluded), Unbounded));
            let next = walk
                .rest
                .is_none()
                .then(|| walk.visit_entries(keys.map(|(key, slot)| (key, *slot)), out, budget))
                .flatten();
            if next.is_some() {
                *last_visited = next.cloned();
            } else if !walk.take_rest(out) {
                self.walk = None;
            }
            return true;
        }
        let mut classes = index.columns.by_length.range((self.length.map_or(Unbounded, Excluded), Unbounded));
        let is_needed = !self.later.is_empty() && last.is_none_or(|hit| rank < hit.rank);
        let Some((length, class)) = classes.next().filter(|_| is_needed) else { return false };
        budget.spend(500 + class.len().min(65_536) as usize);
        self.length = Some(*length);
        self.walk = Some((Walk::new(class & &self.later, self.wanted, index.slots.len()), None));
        true
    }
}

enum Position {
    Number(Option<(i64, u32)>),
    Text(Option<(Term, u32)>),
}

/// Yields matches in the order of a numeric or a `SORTABLE` field.
pub(in crate::commands::indexes) struct ByField {
    field: usize,
    is_descending: bool,
    /// The matches whose sort key is not their position in the ordered set. They are yielded first.
    irregular: IntoIter,
    walk: Walk,
    /// The last entry that was visited.
    position: Position,
}

/// The entries of `set` that follow `position` in the given direction, each with its slot.
fn after<'s, T: Ord + Clone>(
    set: &'s SortedSet<(T, u32)>,
    position: &Option<(T, u32)>,
    is_descending: bool,
) -> impl Iterator<Item = (&'s (T, u32), u32)> + use<'s, T> {
    let bound = position.clone().map_or(Unbounded, Excluded);
    let mut range = set.range(if is_descending { (Unbounded, bound) } else { (bound, Unbounded) });
    std::iter::from_fn(move || if is_descending { range.next_back() } else { range.next() })
        .map(|entry| (entry, entry.1))
}

impl ByField {
    pub fn new(
        Evaluator { index, query, .. }: Evaluator<'_>,
        request: &Request,
        matches: &Slots,
    ) -> Option<ByField> {
        let Order::Field { field, is_descending, .. } = request.order else { return None };
        let position = match &index.schema.fields[field] {
            field if matches!(field.kind, FieldKind::Numeric) => Position::Number(None),
            // The rules of level 3 fold the case in another way.
            field if field.has("SORTABLE") && !matches!(field.kind, FieldKind::Geo) && !query.is_legacy() => {
                Position::Text(None)
            }
            _ => return None,
        };
        let irregular = matches & &index.columns.all[field].irregular;
        let walk = Walk::new(matches - &irregular, request.wanted(), index.slots.len());
        (0 < walk.entries_left).then(|| ByField {
            field,
            is_descending,
            irregular: irregular.into_iter(),
            walk,
            position,
        })
    }

    /// Yields the irregular matches, then those with a value in order, and then the rest. Returns false once
    /// no further match can come before `last`.
    pub fn fill(
        &mut self,
        index: &Index,
        last: Option<&Hit>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> bool {
        if take(&mut self.irregular, out) {
            return true;
        }
        let (column, is_descending) = (&index.columns.all[self.field], self.is_descending);
        let last_visited = match &self.position {
            Position::Number(at) => at.map(|(key, _)| Rank::Number(if is_descending { !key } else { key })),
            Position::Text(at) => at.as_ref().map(|(key, _)| Rank::text(key.clone(), is_descending)),
        };
        if last.zip(last_visited).is_some_and(|(hit, last_visited)| hit.rank < last_visited) {
            return false;
        }
        let has_walked = match &mut self.position {
            _ if self.walk.rest.is_some() => None,
            Position::Number(at) => self
                .walk
                .visit_entries(after(&column.numbers, at, is_descending), out, budget)
                .map(|it| *at = Some(*it)),
            Position::Text(at) => self
                .walk
                .visit_entries(after(&column.texts, at, is_descending), out, budget)
                .map(|it| *at = Some(it.clone())),
        };
        // After the last entry, only matches without a value are left.
        let is_complete = 0 < self.walk.entries_left && last.is_some_and(|hit| hit.rank < Rank::Missing);
        has_walked.is_some() || !is_complete && self.walk.take_rest(out)
    }
}
