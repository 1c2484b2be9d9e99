//! Tracks whether a node that has just started is still replaying its log into its store.

use quorate_core::base::Slot;

/// A store that is at most this many slots behind counts as loaded, because it catches up before a waiting
/// command would notice.
const BEHIND_MAX: u64 = 1024;

/// The state of the replay, from the start of a node until its store reaches the end of the log as it was at
/// the start.
#[derive(Clone, Copy, Debug)]
pub struct CatchUp {
    /// The newest slot of the log at the start. Some of those entries may never be committed.
    last_at_start: Slot,
    done: bool,
}

impl CatchUp {
    /// `last` is the log's last slot.
    pub fn new(last: Slot) -> CatchUp {
        CatchUp { last_at_start: last, done: false }
    }

    /// Whether commands must be refused because the node is loading: the group has a leader or needs none,
    /// and the store is far behind. Without a leader nothing can be loaded, and commands get that error
    /// instead. Once the store has caught up, this stays false.
    pub fn is_loading(&mut self, can_serve: bool, commit: Slot, last: Slot, applied: Slot) -> bool {
        // Do not wait for entries that a new leader has since truncated.
        let goal = commit.max(self.last_at_start.min(last));
        let behind = applied.0 + BEHIND_MAX < goal.0;
        self.done |= can_serve && !behind;
        !self.done && can_serve
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has: whether there is a leader, commit, last, applied, and whether the node should be
    /// loading.
    fn check(last_at_start: u64, steps: &[(bool, u64, u64, u64, bool)]) {
        let mut catch_up = CatchUp::new(Slot(last_at_start));
        for &(leader, commit, last, applied, expected) in steps {
            let loading = catch_up.is_loading(leader, Slot(commit), Slot(last), Slot(applied));
            assert_eq!(loading, expected, "leader {leader} commit {commit} last {last} applied {applied}");
        }
    }

    #[test]
    fn a_node_is_loading_only_from_its_first_leader_until_the_store_catches_up() {
        check(
            9_000,
            &[
                (false, 0, 9_000, 0, false),
                (true, 0, 9_000, 0, true),
                (true, 9_001, 9_001, 5_000, true),
                (false, 9_001, 9_001, 6_000, false),
                (true, 9_001, 9_001, 8_000, false),
                (true, 90_000, 90_000, 9_001, false),
            ],
        );
    }

    #[test]
    fn truncated_entries_and_a_small_lag_are_not_waited_for() {
        check(9_000, &[(true, 0, 9_000, 0, true), (true, 10, 10, 10, false)]);
        check(500, &[(true, 0, 500, 0, false)]);
        check(0, &[(true, 0, 0, 0, false)]);
    }
}
