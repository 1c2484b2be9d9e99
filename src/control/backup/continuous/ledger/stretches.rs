//! [`Stretches`]: a compact record of which log objects the nodes have written to the continuous backup, small enough to exchange and to save. A *stretch* is a run of objects from one node.

use quorate_core::base::{NodeId, SortedMap};

/// Enough for a year of one node. Beyond it, the oldest part of the log is not checked for lost objects.
const STRETCHES_MAX: usize = 1 << 15;

/// A node has written exactly `count` objects from `first_ms` to `last_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in super::super) struct Stretch {
    pub node: u8,
    pub first_ms: u64,
    pub last_ms: u64,
    pub count: u64,
}

#[derive(Default)]
pub(in super::super) struct Stretches {
    by_time: SortedMap<(u64, u8), Stretch>,
    /// The key at which the next report continues.
    turn: (u64, u8),
}

impl Stretches {
    pub fn merge(&mut self, stretch: Stretch) {
        let known = self.by_time.entry((stretch.first_ms, stretch.node)).or_insert(stretch);
        if known.count < stretch.count {
            *known = stretch;
        }
        if STRETCHES_MAX < self.by_time.len() {
            self.by_time.pop_first();
        }
    }

    /// Oldest first.
    pub fn all(&self) -> Vec<Stretch> {
        self.by_time.values().copied().collect()
    }

    /// Forgets the stretches that begin before `time`, because retention may delete their objects.
    pub(super) fn forget_before(&mut self, time: u64) {
        while self.by_time.pop_first_if(|(first_ms, _), _| *first_ms < time).is_some() {}
    }

    /// The stretches for the next report: this node's newest `count`, and as many of all stretches in
    /// rotation, from which a new node learns the past.
    pub(super) fn next_reported(&mut self, me: NodeId, count: usize) -> Vec<Stretch> {
        let later = self.by_time.range(self.turn..).map(|(_, it)| *it);
        let mut some = Vec::from_iter(later.take(count + 1));
        self.turn = some.get(count).map_or((0, 0), |next| (next.first_ms, next.node));
        some.truncate(count);
        some.extend(self.by_time.values().rev().filter(|it| it.node == me.0).take(count));
        some
    }
}
