//! [`Shares`]: counts how many of the bytes queued for one peer belong to each consensus group.

use quorate_core::base::{GROUP_ONE, GroupId, SortedMap};
use std::collections::VecDeque;

/// Each group's *share*: its bytes in one peer's queue.
///
/// A *position* is an offset in all bytes that were queued for the peer since the node started. Urgent frames
/// are sent out of order, so a share can be released a few bytes early or late.
#[derive(Default)]
pub(super) struct Shares {
    /// Runs of one group's messages, oldest first: the position of the run's end, the group, and the run's bytes.
    runs: VecDeque<(u64, GroupId, u64)>,
    /// Each group's total in `runs`. A group without bytes has no entry.
    groups: SortedMap<GroupId, u64>,
}

impl Shares {
    /// The shares at the moment when a second group first sends. The `waiting` bytes up to `end` are group
    /// 1's.
    pub fn after_first_group(end: u64, waiting: u64) -> Shares {
        let mut shares = Shares::default();
        shares.add(GROUP_ONE, end, waiting);
        shares
    }

    /// The bytes of `group` that wait.
    pub fn of(&self, group: GroupId) -> u64 {
        self.groups.get(&group).copied().unwrap_or(0)
    }

    /// Records that `bytes` of `group` were queued, up to the position `end`.
    pub fn add(&mut self, group: GroupId, end: u64, bytes: u64) {
        if 0 < bytes {
            self.runs.push_back((end, group, bytes));
            *self.groups.entry(group).or_default() += bytes;
        }
    }

    /// Records that everything up to the position `left` has been sent or discarded.
    pub fn release(&mut self, left: u64) {
        while let Some(&(end, group, bytes)) = self.runs.front()
            && end <= left
        {
            self.runs.pop_front();
            match self.of(group) - bytes {
                0 => self.groups.remove(&group),
                rest => self.groups.insert(group, rest),
            };
        }
    }
}
