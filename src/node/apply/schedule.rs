//! Decides which groups run in a turn: those with work take turns, and the others wait for input or for a timer.

use super::shared::DECIDED_PER_TURN;
use super::{ApplyAgent, Observable};
use quorate_core::base::{GroupId, Instant, SortedSet};
use quorate_core::machine::Applier;
use std::borrow::BorrowMut;
use std::collections::VecDeque;

/// The most groups that a turn visits, and the most timers that it fires.
const GROUPS_PER_TURN: usize = 64;
/// A group may process at least this many entries and reads per visit. Each visit publishes the group's numbers.
const QUANTUM_MIN: usize = 8;

/// The ids in it may belong to groups that were dropped since.
#[derive(Default)]
pub(super) struct Schedule {
    ready: VecDeque<GroupId>,
    timers: SortedSet<(Instant, GroupId)>,
}

/// Where a group is in the [`Schedule`].
#[derive(Default)]
pub(super) struct Place {
    is_ready: bool,
    timer: Option<Instant>,
}

impl Schedule {
    pub fn wake(&mut self, group: GroupId, place: &mut Place) {
        if !std::mem::replace(&mut place.is_ready, true) {
            self.ready.push_back(group);
        }
    }
    /// An earlier timer stays, because a busy group postpones its deadline with every entry.
    fn arm(&mut self, group: GroupId, place: &mut Place, at: Instant) {
        if place.timer.is_none_or(|armed| at < armed) {
            self.disarm(group, place);
            place.timer = Some(at);
            self.timers.insert((at, group));
        }
    }
    pub fn disarm(&mut self, group: GroupId, place: &mut Place) {
        if let Some(armed) = place.timer.take() {
            self.timers.remove(&(armed, group));
        }
    }
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    pub(super) fn wake(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            self.schedule.wake(id, &mut group.place);
        }
    }

    /// Gives a turn to the groups that are ready, until the budget is spent. The next turn continues with the next group.
    pub(super) fn visit_groups(&mut self, clock: &dyn Fn() -> Instant) -> usize {
        self.fire_timers();
        let visits = self.schedule.ready.len().min(GROUPS_PER_TURN);
        let (mut done, quantum) = (0, (DECIDED_PER_TURN / visits.max(1)).max(QUANTUM_MIN));
        for _ in 0..visits {
            let Some(&id) = self.schedule.ready.front() else { break };
            if !self.shared.may_visit() || !self.shared.has_answer_space(id) {
                break;
            }
            self.schedule.ready.pop_front();
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.place.is_ready = false;
            let worked = group.turn(&mut self.shared, quantum, clock);
            if 0 < worked {
                self.schedule.wake(id, &mut group.place);
            } else if let Some(at) = group.deadline(&self.shared) {
                self.schedule.arm(id, &mut group.place, at);
            }
            done += worked;
        }
        while let Some(id) = self.shared.permits.next_granted() {
            self.wake(id);
        }
        done + usize::from(!self.schedule.ready.is_empty() && !self.shared.is_blocked)
    }

    fn fire_timers(&mut self) {
        for _ in 0..GROUPS_PER_TURN {
            let Some(&(_, id)) = self.schedule.timers.first().filter(|(at, _)| *at <= self.shared.now) else {
                return;
            };
            let group = self.groups.get_mut(&id).expect("a dropped group has no timer");
            self.schedule.disarm(id, &mut group.place);
            self.schedule.wake(id, &mut group.place);
        }
    }
}
