//! Decides which groups run in a *turn*, one call of the apply agent. Those with work run in rotation, and
//! the others wait for input or for a timer.

use super::shared::DECIDED_PER_TURN;
use super::{ApplyAgent, HostedMachine};
use quorate_core::base::{GroupId, Instant, SortedSet};
use std::collections::VecDeque;

/// The most groups that a turn visits from each queue, and the most timers that it fires.
const GROUPS_PER_TURN: usize = 64;
/// A group may process at least this many entries and reads per visit. Each visit publishes the group's numbers.
const QUANTUM_MIN: usize = 8;

/// A group that has only background work, such as a digest, has a queue of its own. A turn allows only a few
/// background steps, so in a single queue a write would wait for the digests of thousands of groups.
#[derive(Clone, Copy)]
enum Queue {
    Input,
    Background,
}

/// The run queues and timers. They may hold the ids of groups that have since been dropped.
#[derive(Default)]
pub(super) struct Schedule {
    ready: [VecDeque<GroupId>; 2],
    timers: SortedSet<(Instant, GroupId)>,
}

/// Where a group is in the [`Schedule`].
#[derive(Default)]
pub(super) struct Place {
    /// Whether it is in each queue.
    is_ready: [bool; 2],
    timer: Option<Instant>,
}

impl Schedule {
    pub fn wake(&mut self, group: GroupId, place: &mut Place) {
        self.push(Queue::Input, group, place);
    }
    fn push(&mut self, queue: Queue, group: GroupId, place: &mut Place) {
        if !std::mem::replace(&mut place.is_ready[queue as usize], true) {
            self.ready[queue as usize].push_back(group);
        }
    }
    /// Sets the group's timer. An earlier timer is kept, because a busy group postpones its deadline with
    /// every entry.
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

impl<M: HostedMachine> ApplyAgent<M> {
    pub(super) fn wake(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            self.schedule.wake(id, &mut group.place);
        }
    }

    /// Gives a turn to the groups that are ready, until the budget is spent. The next turn continues with the next group.
    pub(super) fn visit_groups(&mut self, clock: &dyn Fn() -> Instant) -> usize {
        self.fire_timers();
        let mut done = self.visit_queue(Queue::Background, clock);
        self.shared.spent.background_steps = 0;
        done += self.visit_queue(Queue::Input, clock);
        while let Some(id) = self.shared.permits.next_granted() {
            self.wake(id);
        }
        let has_more = self.schedule.ready.iter().any(|queue| !queue.is_empty());
        done + usize::from(has_more && !self.shared.is_blocked)
    }

    fn visit_queue(&mut self, queue: Queue, clock: &dyn Fn() -> Instant) -> usize {
        let visits = self.schedule.ready[queue as usize].len().min(GROUPS_PER_TURN);
        let quantum = (DECIDED_PER_TURN / visits.max(1)).max(QUANTUM_MIN);
        let mut done = 0;
        for _ in 0..visits {
            let Some(&id) = self.schedule.ready[queue as usize].front() else { break };
            if !self.shared.may_visit() || !self.shared.has_answer_space(id) {
                break;
            }
            self.schedule.ready[queue as usize].pop_front();
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.place.is_ready[queue as usize] = false;
            if group.place.is_ready[Queue::Input as usize] {
                continue;
            }
            let before = (self.shared.spent.decided, self.shared.spent.reply_bytes);
            let worked = group.turn(&mut self.shared, quantum, clock);
            let has_served_input = before != (self.shared.spent.decided, self.shared.spent.reply_bytes);
            if has_served_input {
                self.schedule.wake(id, &mut group.place);
            } else if 0 < worked {
                self.schedule.push(Queue::Background, id, &mut group.place);
            } else if let Some(at) = group.deadline(&self.shared) {
                self.schedule.arm(id, &mut group.place, at);
            }
            done += worked;
        }
        done
    }

    fn fire_timers(&mut self) {
        for _ in 0..GROUPS_PER_TURN {
            let Some(&(_, id)) = self.schedule.timers.first().filter(|(at, _)| *at <= self.shared.now) else {
                return;
            };
            let group = self.groups.get_mut(&id).expect("a dropped group has no timer");
            self.schedule.disarm(id, &mut group.place);
            self.schedule.push(Queue::Background, id, &mut group.place);
        }
    }
}
