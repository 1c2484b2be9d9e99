//! [`Sparse`]: an array of an excerpt, in which gaps stand for some of the elements.

use super::value::Json;
use std::ops::Range;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Sparse {
    /// The elements and gaps.
    items: Vec<Json>,
    /// The index of each item's first element, followed by the length of the array.
    starts: Vec<usize>,
}

impl Sparse {
    /// An array of these elements and gaps.
    pub(super) fn array(items: Vec<Json>) -> Json {
        if !items.iter().any(Json::is_gap) {
            return Json::Array(items);
        }
        let mut sparse = Sparse { items, starts: Vec::new() };
        sparse.number();
        Json::Sparse(Box::new(sparse))
    }

    fn number(&mut self) {
        let mut end = 0;
        let ends = self.items.iter().map(|item| {
            end += item.stands_for();
            end
        });
        self.starts = std::iter::once(0).chain(ends).collect();
    }

    pub fn len(&self) -> usize {
        self.starts[self.items.len()]
    }
    pub fn items(&self) -> &[Json] {
        &self.items
    }

    /// The position in `items` of an element that is in no gap.
    fn position(&self, index: usize) -> Option<usize> {
        self.starts.binary_search(&index).ok().filter(|at| self.items.get(*at).is_some_and(|it| !it.is_gap()))
    }
    pub(super) fn get(&self, index: usize) -> Option<&Json> {
        self.position(index).map(|at| &self.items[at])
    }
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Json> {
        self.position(index).map(|at| &mut self.items[at])
    }

    /// Replaces a range of elements. Neither end of the range may lie within a gap.
    pub(super) fn splice(&mut self, range: Range<usize>, new: Vec<Json>) {
        let [start, end] =
            [range.start, range.end].map(|at| self.starts.partition_point(|start| *start < at));
        debug_assert_eq!(self.starts[start]..self.starts[end], range);
        self.items.splice(start..end, new);
        self.number();
    }

    /// Removes the elements at these ascending indexes, which are in no gap.
    pub(super) fn remove(&mut self, indexes: impl Iterator<Item = usize>) {
        let (mut indexes, mut starts) = (indexes.peekable(), self.starts.iter());
        self.items.retain(|_| starts.next().is_some_and(|start| indexes.next_if_eq(start).is_none()));
        self.number();
    }
}
