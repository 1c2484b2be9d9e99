//! [`Sequence`]: a connection's unanswered commands by group, which decide whether its next command may proceed.
//!
//! A command is identified by its number within the connection (the `planned` count just after it), so it is
//! answered once `Flow::answered` reaches that number. The connection *enters* a group when it sends a
//! command to it. The crate's documentation states the ordering rules.

use super::destination::{Coordination, Destination};
use super::gather::Mark;
use quorate_core::base::{GROUP_ONE, SortedMap};

/// The newest commands of a connection in one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Newest {
    /// The newest command that went into the log.
    pub write: u64,
    /// The newest command that took a read index.
    pub read: u64,
    /// The batch of that read, and whether it is a search.
    pub read_batch: (u64, bool),
    /// The position in the read batch at which the connection's latest consecutive reads begin, so that they
    /// can be moved into the write batch. `None` if an earlier read was still unanswered.
    pub mark: Option<Mark>,
}

impl Newest {
    pub fn last(&self) -> u64 {
        self.write.max(self.read)
    }
}

#[derive(Debug)]
pub(crate) struct Sequence {
    /// Whether commands may overtake those for other groups (`CLIENT ORDER RELAXED`).
    pub is_relaxed: bool,
    /// The group that was entered last, and the newest commands in it.
    group: Destination,
    pub newest: Newest,
    /// The newest command that was sent before that group was entered.
    before: u64,
    /// The other groups that may have unanswered commands.
    others: SortedMap<Destination, Newest>,
    /// Answered groups are removed from `others` when it has this many entries.
    prune_at: usize,
}

const PRUNE_AT_MIN: usize = 32;

impl Sequence {
    pub fn new() -> Sequence {
        Sequence {
            is_relaxed: false,
            group: GROUP_ONE.into(),
            newest: Newest::default(),
            before: 0,
            others: SortedMap::new(),
            prune_at: PRUNE_AT_MIN,
        }
    }

    /// The newest command for any group.
    pub fn last(&self) -> u64 {
        self.before.max(self.newest.last())
    }

    /// The group or class that was entered last.
    pub fn group(&self) -> Destination {
        self.group
    }

    /// Whether a command may begin that involves other groups than the last one.
    pub fn may_leave(&self, answered: u64) -> bool {
        (self.is_relaxed && !self.group.is_class()) || self.last() <= answered
    }

    /// Enters `group`, so that `newest` describes it. Returns false if a command for it must wait. `is_part`
    /// says that this is one part of a command that spans groups, and such parts do not wait for each other.
    #[inline]
    pub fn enter(&mut self, group: Destination, answered: u64, is_part: bool) -> bool {
        if group == self.group && group.coordination() != Some(Coordination::Single) {
            return self.before <= answered || self.is_relaxed || is_part;
        }
        // A class shares its keys with its groups, so relaxed order does not apply to it.
        let may_enter =
            if group.is_class() { self.last() <= answered } else { is_part || self.may_leave(answered) };
        if may_enter {
            self.switch(group, answered);
        }
        may_enter
    }

    fn switch(&mut self, group: Destination, answered: u64) {
        self.before = self.before.max(self.newest.last());
        if self.before <= answered {
            self.others.clear();
            self.prune_at = PRUNE_AT_MIN;
        } else if self.prune_at <= self.others.len() {
            self.others.retain(|_, newest| answered < newest.last());
            self.prune_at = PRUNE_AT_MIN.max(2 * self.others.len());
        }
        if answered < self.newest.last() {
            self.others.insert(self.group, self.newest);
        }
        // A group's entry is rewritten whenever the group is left with unanswered commands, so an old entry names only answered ones.
        self.group = group;
        self.newest = self.others.get(&group).copied().unwrap_or_default();
    }
}
