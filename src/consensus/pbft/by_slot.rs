//! A map from slots to values, optimised for consecutive slots. A lookup indexes by the distance from the
//! newest slot, and falls back to a binary search only if there is a gap.

use quorate_core::base::Slot;
use std::collections::VecDeque;

/// Invariant: the slots ascend. Values are boxed, so a Byzantine replica that sends slots out of order causes
/// only pointers to be moved.
#[derive(Clone, Debug, Default)]
pub(super) struct BySlot<T>(VecDeque<(Slot, Box<T>)>);

impl<T: Default> BySlot<T> {
    /// Returns the slot's index, or the index at which it would be inserted.
    fn position(&self, slot: Slot) -> Result<usize, usize> {
        let behind = self.0.back().and_then(|(newest, _)| newest.0.checked_sub(slot.0));
        let behind = behind.ok_or(self.0.len())?;
        match (self.0.len() - 1).checked_sub(behind as usize) {
            Some(at) if self.0[at].0 == slot => Ok(at),
            _ => self.0.binary_search_by_key(&slot, |(slot, _)| *slot),
        }
    }
    pub fn get(&self, slot: Slot) -> Option<&T> {
        self.position(slot).ok().map(|at| &*self.0[at].1)
    }
    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut T> {
        self.position(slot).ok().map(|at| &mut *self.0[at].1)
    }
    /// Returns the slot's value, inserting a default if there is none.
    pub fn at(&mut self, slot: Slot) -> &mut T {
        let at = self.position(slot).unwrap_or_else(|at| {
            self.0.insert(at, (slot, Box::default()));
            at
        });
        &mut self.0[at].1
    }
    /// Iterates over `slot` and all higher slots, in ascending order.
    pub fn from(&self, slot: Slot) -> impl DoubleEndedIterator<Item = (Slot, &T)> {
        let (Ok(at) | Err(at)) = self.position(slot);
        self.0.range(at..).map(|(slot, value)| (*slot, &**value))
    }
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Slot, &mut T)> {
        self.0.iter_mut().map(|(slot, value)| (*slot, &mut **value))
    }
    pub fn len(&self) -> usize {
        self.0.len()
    }
    pub fn shrink(&mut self) {
        self.0.shrink_to_fit();
    }
    pub fn retain(&mut self, stays: impl Fn(Slot) -> bool) {
        self.0.retain(|(slot, _)| stays(*slot));
    }
    /// Removes and returns the oldest value, unless its slot is above `slot`.
    pub fn pop_upto(&mut self, slot: Slot) -> Option<Box<T>> {
        self.0.front().filter(|(oldest, _)| *oldest <= slot)?;
        self.0.pop_front().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn behaves_like_a_sorted_map_with_any_gaps(
            steps in prop::collection::vec((0..4u8, prop_oneof![9 => 0..24u64, 1 => Just(u64::MAX)]), 0..64),
        ) {
            let (mut map, mut model) = (BySlot::<u32>::default(), BTreeMap::<Slot, u32>::new());
            for (kind, slot) in steps.into_iter().map(|(kind, slot)| (kind, Slot(slot))) {
                prop_assert_eq!(map.get(slot), model.get(&slot));
                prop_assert!(map.from(slot).eq(model.range(slot..).map(|(slot, value)| (*slot, value))));
                if kind == 0 {
                    let oldest = model.first_entry().filter(|oldest| *oldest.key() <= slot);
                    prop_assert_eq!(map.pop_upto(slot), oldest.map(|oldest| Box::new(oldest.remove())));
                } else {
                    *map.at(slot) += 1;
                    *model.entry(slot).or_default() += 1;
                }
                prop_assert_eq!(map.len(), model.len());
            }
        }
    }
}
