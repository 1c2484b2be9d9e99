//! An index of the records that expire, ordered by deadline.

use super::Place;
use quorate_core::base::Stamp;
use std::collections::BTreeMap;

/// The deadlines in order, each with the place (bucket and hash) of its key. Places may collide, so equal
/// entries are counted. The order in which records are purged therefore depends on the records alone.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Deadlines {
    counts: BTreeMap<(Stamp, Place), u32>,
}

impl Deadlines {
    /// Updates a record's deadline. Zero means no deadline, and is also passed as `from` for a new record and
    /// as `to` for a removed one.
    #[inline]
    pub fn change(&mut self, place: Place, from: Stamp, to: Stamp) {
        if from != to {
            self.replace(place, from, to);
        }
    }
    #[inline(never)]
    fn replace(&mut self, place: Place, from: Stamp, to: Stamp) {
        if from != Stamp::ZERO {
            let count = self.counts.get_mut(&(from, place)).expect("every deadline is counted");
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&(from, place));
            }
        }
        if to != Stamp::ZERO {
            *self.counts.entry((to, place)).or_default() += 1;
        }
    }
    /// Returns the earliest deadline, with the place of its key.
    pub fn first(&self) -> Option<(Stamp, Place)> {
        self.counts.first_key_value().map(|(k, _)| *k)
    }
    /// The places of the keys that expire, the earliest first.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        self.counts.keys().map(|(_, place)| *place)
    }
    /// Drops up to `count` entries. Returns whether any are left.
    pub fn shed(&mut self, count: usize) -> bool {
        (0..count).for_each(|_| {
            self.counts.pop_first();
        });
        !self.counts.is_empty()
    }
    /// The number of distinct entries.
    pub fn len(&self) -> usize {
        self.counts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_deadlines_of_equal_places_are_counted() {
        let place = Place { bucket: 1, mark: 2 };
        let mut deadlines = Deadlines::default();
        deadlines.change(place, Stamp::ZERO, Stamp(5));
        deadlines.change(place, Stamp::ZERO, Stamp(5));
        deadlines.change(place, Stamp::ZERO, Stamp(9));
        deadlines.change(place, Stamp(5), Stamp::ZERO);
        assert_eq!(deadlines.first(), Some((Stamp(5), place)));
        deadlines.change(place, Stamp(5), Stamp(10));
        assert_eq!(deadlines.first(), Some((Stamp(9), place)));
        assert_eq!(deadlines.len(), 2);
        assert!(!deadlines.shed(2));
    }
}
