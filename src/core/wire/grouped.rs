//! Lets one ring buffer between two agents (stages of a node's pipeline) carry the values of many consensus
//! groups.
//!
//! A *selector* in the ring says which group the values after it belong to. Before the first selector they
//! belong to group 1. A cluster with one group therefore never sends a selector, and a run of values of the
//! same group needs at most one.

use super::hop::{Answer, Demand, Keep, Load};
use crate::base::ring::{Consumer, Producer};
use crate::base::{GROUP_ONE, GroupId};

/// A ring value that has a selector among its variants.
pub trait Selectable {
    /// The selector for `group`.
    fn selector(group: GroupId) -> Self;
    /// The group that this value selects, if it is a selector.
    fn selects(&self) -> Option<GroupId>;
}

macro_rules! selectable {
    ($($value:ident),+) => {$(
        impl Selectable for $value {
            fn selector(group: GroupId) -> $value {
                $value::Group(group)
            }
            #[inline]
            fn selects(&self) -> Option<GroupId> {
                if let $value::Group(group) = self { Some(*group) } else { None }
            }
        }
    )+};
}
selectable!(Answer, Demand, Keep, Load);

/// Appends values to `list`, with the selectors that they need. Group 1 must be selected at the end of the
/// list, and is selected there again afterwards.
pub fn append_selected<T: Selectable>(list: &mut Vec<T>, values: impl Iterator<Item = (GroupId, T)>) {
    let mut current = GROUP_ONE;
    for (group, value) in values {
        list.extend((std::mem::replace(&mut current, group) != group).then(|| T::selector(group)));
        list.push(value);
    }
    list.extend((current != GROUP_ONE).then(|| T::selector(GROUP_ONE)));
}

/// Drains a list that `append_selected` has built, and returns each value with its group.
pub fn drain_selected<T: Selectable>(list: &mut Vec<T>) -> impl Iterator<Item = (GroupId, T)> {
    let mut current = GROUP_ONE;
    list.drain(..).filter_map(move |value| match value.selects() {
        Some(group) => {
            current = group;
            None
        }
        None => Some((current, value)),
    })
}

/// The group that is currently selected at one end of a ring. Each end has its own `Selection`.
#[derive(Clone, Copy, Debug)]
pub struct Selection(GroupId);

impl Default for Selection {
    fn default() -> Selection {
        Selection(GROUP_ONE)
    }
}

impl Selection {
    /// Pushes a value of `group`, or returns it as the error if the ring is full. Space for two values is
    /// always enough.
    #[inline]
    pub fn push<T: Selectable>(&mut self, ring: &mut Producer<T>, group: GroupId, value: T) -> Result<(), T> {
        if self.0 != group {
            if ring.push(T::selector(group)).is_err() {
                return Err(value);
            }
            self.0 = group;
        }
        ring.push(value)
    }

    /// Whether the next `push` for `group` will succeed.
    #[inline]
    pub fn has_space<T>(&self, ring: &mut Producer<T>, group: GroupId) -> bool {
        usize::from(self.0 != group) < ring.space()
    }

    /// Takes the next value and its group. It never returns a selector.
    #[inline]
    pub fn pop<T: Selectable>(&mut self, ring: &mut Consumer<T>) -> Option<(GroupId, T)> {
        loop {
            let value = ring.pop()?;
            match value.selects() {
                Some(group) => self.0 = group,
                None => return Some((self.0, value)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ring::ring;

    #[test]
    fn values_keep_their_group_when_the_ring_fills_between_selector_and_value() {
        let ((mut tx, mut rx), mut pushing, mut popping) =
            (ring(2), Selection::default(), Selection::default());
        assert_eq!(pushing.push(&mut tx, GROUP_ONE, Load::End), Ok(()));
        assert!(pushing.has_space(&mut tx, GROUP_ONE) && !pushing.has_space(&mut tx, GroupId(7)));
        assert_eq!(pushing.push(&mut tx, GroupId(7), Load::Wanted), Err(Load::Wanted));
        assert_eq!((popping.pop(&mut rx), popping.pop(&mut rx)), (Some((GROUP_ONE, Load::End)), None));
        assert_eq!(pushing.push(&mut tx, GroupId(7), Load::Wanted), Ok(()));
        assert_eq!(popping.pop(&mut rx), Some((GroupId(7), Load::Wanted)));
    }
}
