//! Tracks the next timeout over all groups of a shard.

use quorate_core::base::{GroupId, Instant, SortedMap, SortedSet};

/// The deadline of each group. A replaced deadline is removed, so it causes no spurious wakeup. That matters
/// because most slots of a PBFT group set a deadline that is soon replaced by a later one.
#[derive(Default)]
pub struct Deadlines {
    /// Invariant: has the same entries as `of`, ordered by time.
    due: SortedSet<(Instant, GroupId)>,
    of: SortedMap<GroupId, Instant>,
}

impl Deadlines {
    /// Arms, moves or disarms a group's deadline.
    pub fn set(&mut self, group: GroupId, at: Option<Instant>) {
        let before = match at {
            Some(at) => self.of.insert(group, at),
            None => self.of.remove(&group),
        };
        if before != at {
            before.map(|before| self.due.remove(&(before, group)));
            self.due.extend(at.map(|at| (at, group)));
        }
    }

    /// Disarms and returns a group whose deadline has passed.
    pub fn pop_due(&mut self, now: Instant) -> Option<GroupId> {
        let (_, group) = self.due.first().copied().filter(|(at, _)| *at <= now)?;
        self.set(group, None);
        Some(group)
    }

    /// Returns the earliest deadline of any group.
    pub fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_due_at_its_newest_deadline_once() {
        let mut d = Deadlines::default();
        d.set(GroupId(1), Some(Instant(10)));
        d.set(GroupId(1), Some(Instant(30)));
        assert_eq!(d.next(), Some(Instant(30)), "where it was before nobody is woken");
        d.set(GroupId(2), Some(Instant(20)));
        assert_eq!(d.pop_due(Instant(15)), None);
        assert_eq!(d.pop_due(Instant(25)), Some(GroupId(2)));
        assert_eq!(d.pop_due(Instant(25)), None);
        d.set(GroupId(1), Some(Instant(26)));
        assert_eq!(d.next(), Some(Instant(26)));
        assert_eq!(d.pop_due(Instant(40)), Some(GroupId(1)));
        assert_eq!(d.pop_due(Instant(40)), None);
        d.set(GroupId(2), Some(Instant(50)));
        d.set(GroupId(2), None);
        assert_eq!(d.pop_due(Instant(60)), None);
    }
}
