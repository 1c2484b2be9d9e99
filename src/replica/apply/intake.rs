//! Moves the replica's input to the [`Backlog`] of its group, so that a group that has to wait does not block
//! the ring for the others.
//!
//! Besides entries and reads, the input has *unordered* requests of native clients: fast reads
//! (`Decided::Ask`), which bypass the log, and retries (`Decided::Again`).

use super::expiry::Read;
use super::hosted::Hosted;
use super::shared::Shared;
use super::{ApplyAgent, HostedMachine};
use quorate_core::base::{GroupId, Origin};
use quorate_core::wire::EntryKind;
use quorate_core::wire::hop::{Answer, Decided, Failure};
use std::collections::VecDeque;

/// The most values that a turn takes from the ring. It exceeds what a turn applies, so a quiet group's entry overtakes a busy group's.
const TAKEN_PER_TURN: usize = 256;
/// The most fast reads and retries in a backlog. Further ones are dropped, and their clients retry.
pub(super) const UNORDERED_MAX: usize = 256;
/// The most read batches waiting in a group. Further ones fail.
pub(super) const READS_MAX: usize = 16 << 10;
/// A backlog of this size blocks the ring. Cores keep far fewer entries unapplied.
const BACKLOG_MAX: usize = 128 << 10;

/// The input of one group that is not yet processed, in order.
#[derive(Default)]
pub(super) struct Backlog {
    values: VecDeque<Decided>,
    /// How many of `values` are reads.
    reads: usize,
    /// How many are fast reads or retries.
    unordered: usize,
}

impl Backlog {
    fn count_of(&mut self, value: &Decided) -> Option<&mut usize> {
        match value {
            Decided::Read { .. } => Some(&mut self.reads),
            Decided::Ask { .. } | Decided::Again { .. } => Some(&mut self.unordered),
            Decided::Commit { .. } | Decided::Digest { .. } => None,
        }
    }
    fn push(&mut self, value: Decided, shared: &mut Shared) {
        if let Some(count) = self.count_of(&value) {
            *count += 1;
        }
        shared.totals.backlog += 1;
        self.values.push_back(value);
    }
    pub fn pop(&mut self, shared: &mut Shared) -> Option<Decided> {
        let value = self.values.pop_front()?;
        if let Some(count) = self.count_of(&value) {
            *count -= 1;
        }
        shared.totals.backlog -= 1;
        Some(value)
    }
    pub fn iter(&self) -> impl Iterator<Item = &Decided> {
        self.values.iter()
    }
    /// Takes all reads, in order.
    pub fn take_reads(&mut self, shared: &mut Shared) -> Vec<Read> {
        let mut reads = Vec::with_capacity(self.reads);
        if 0 < self.reads {
            self.values.retain(|value| {
                let Decided::Read { slot, id, allows_stale, body, .. } = value else { return true };
                reads.push(Read::new(shared, *slot, *id, body.clone(), *allows_stale));
                false
            });
        }
        shared.totals.backlog -= std::mem::take(&mut self.reads);
        reads
    }
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
    pub fn reads(&self) -> usize {
        self.reads
    }
    pub fn shrink(&mut self) {
        self.values.shrink_to_fit();
    }
}

fn group_of(value: &Decided) -> GroupId {
    match value {
        Decided::Commit { group, .. }
        | Decided::Ask { group, .. }
        | Decided::Again { group, .. }
        | Decided::Digest { group, .. }
        | Decided::Read { group, .. } => *group,
    }
}

/// The answer to input for a dropped group, if a client of this node waits for one.
pub(super) fn refusal(value: &Decided, own: Origin) -> Option<Answer> {
    match value {
        Decided::Read { id, .. } => Some(Answer::ReadFailed { id: *id, why: Failure::NoGroup }),
        Decided::Commit { entry, .. } if entry.origin == own && entry.kind == EntryKind::Batch => {
            Some(Answer::WriteFailed { sequence: entry.sequence, why: Failure::Indeterminate })
        }
        _ => None,
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// The group's next input: a fast read that had to wait, or else the front of its backlog. A node's only
    /// group then reads the ring directly.
    pub(super) fn next_decided(&mut self, shared: &mut Shared) -> Option<Decided> {
        if let Some(value) = self.searching.fast_read.take().or_else(|| self.backlog.pop(shared)) {
            return Some(value);
        }
        if shared.sole.is_none() || shared.held.is_some() {
            return None;
        }
        let value = shared.ports.decided.pop()?;
        if group_of(&value) == self.id {
            return Some(value);
        }
        shared.held = Some(value);
        None
    }
}

impl<M: HostedMachine> ApplyAgent<M> {
    /// Moves input from the ring to the backlogs. Returns the number of values moved.
    pub(super) fn take_decided(&mut self) -> usize {
        for count in 0..TAKEN_PER_TURN {
            let Some(value) = self.next_unsorted() else { return count };
            self.shared.held = self.sort(value);
            if self.shared.held.is_some() {
                return count;
            }
        }
        TAKEN_PER_TURN
    }

    fn next_unsorted(&mut self) -> Option<Decided> {
        if let Some(value) = self.shared.held.take() {
            return Some(value);
        }
        // A node's only group reads the ring itself, except while it takes no entries. A full ring would then
        // stop the replica, which carries heartbeats and the repair's messages.
        let is_working = |group: &Hosted<M>| group.working.is_some() || group.searching.blocks_entries;
        let must_sort = match self.shared.sole {
            Some(id) => 0 < self.shared.paused || self.groups.get(&id).is_some_and(|group| is_working(group)),
            None => true,
        };
        if must_sort { self.shared.ports.decided.pop() } else { None }
    }

    /// Routes a value to its group. Returns the value if it has to wait.
    fn sort(&mut self, value: Decided) -> Option<Decided> {
        let id = group_of(&value);
        self.start_if_new(id);
        let answer = match (self.groups.get_mut(&id), &value) {
            (None, _) => refusal(&value, self.shared.own),
            (Some(group), Decided::Read { id, .. })
                if READS_MAX <= group.backlog.reads + group.waiting.len() =>
            {
                Some(Answer::ReadFailed { id: *id, why: Failure::Behind })
            }
            (Some(group), Decided::Ask { .. } | Decided::Again { .. })
                if UNORDERED_MAX <= group.backlog.unordered =>
            {
                None
            }
            (Some(group), _) if BACKLOG_MAX <= group.backlog.values.len() => return Some(value),
            (Some(group), _) => {
                group.backlog.push(value, &mut self.shared);
                self.schedule.wake(id, &mut group.place);
                return None;
            }
        };
        if let Some(answer) = answer {
            if !self.shared.has_answer_space(id) {
                return Some(value);
            }
            self.shared.answer(id, answer);
        }
        None
    }
}
