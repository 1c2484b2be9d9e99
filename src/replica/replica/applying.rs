//! [`Applying`]: the groups whose store has not yet applied all committed entries.

use quorate_core::base::{GroupId, SortedSet};

/// The most groups that are polled in one pass of the agent's loop. After a start or a failover thousands
/// wait, and the store gets to only a few of them per pass.
const POLLS_PER_TURN: usize = 256;

/// A set of groups that are polled in rotation.
pub(super) struct Applying {
    groups: SortedSet<GroupId>,
    /// Where the next poll begins.
    next: GroupId,
}

impl Applying {
    pub fn new(groups: impl Iterator<Item = GroupId>) -> Applying {
        Applying { groups: groups.collect(), next: GroupId(0) }
    }
    pub fn insert(&mut self, group: GroupId) {
        self.groups.insert(group);
    }
    pub fn remove(&mut self, group: &GroupId) {
        self.groups.remove(group);
    }

    /// Whether a poll leaves some groups out, so that the agent needs another turn without being woken.
    pub fn has_backlog(&self) -> bool {
        POLLS_PER_TURN < self.groups.len()
    }

    /// Calls `is_behind` for this turn's groups, and forgets those that are not.
    pub fn poll(&mut self, mut is_behind: impl FnMut(GroupId) -> bool) {
        if !self.has_backlog() {
            return self.groups.retain(|group| is_behind(*group));
        }
        for _ in 0..POLLS_PER_TURN {
            let Some(&group) = self.groups.range(self.next..).next().or(self.groups.first()) else { return };
            self.next = GroupId(group.0.wrapping_add(1));
            if !is_behind(group) {
                self.groups.remove(&group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_polls_a_bounded_number_and_every_group_gets_its_turn() {
        let mut applying = Applying::new((1..=1000).map(GroupId));
        let mut polled = Vec::new();
        for _ in 0..4 {
            applying.poll(|group| {
                polled.push(group.0);
                group.0 % 2 == 0
            });
        }
        let expected: Vec<u32> = (1..=1000).chain((2..=48).step_by(2)).collect();
        assert_eq!((polled, applying.groups.len()), (expected, 500));
    }
}
