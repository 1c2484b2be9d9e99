//! Handles the events that [`Take`] gets from the hub, which distributes key changes and published messages
//! to a node's front ends.
//!
//! It runs the blocked connections that are woken, and queues the messages of subscribers as *plans* for the
//! `Reply` agent.

use super::Take;
use crate::agents::connection::Connection;
use crate::replies::plan::{Plan, Planned};
use crate::session::{SessionContext, Stop};
use quorate_runtime::io::Driver;

impl Take {
    /// Returns how much was done.
    #[inline]
    pub(super) fn follow_events(&mut self, driver: &mut dyn Driver) -> usize {
        let SessionContext { front_ends, shard, waiters, subscribers, now, .. } = &mut self.context;
        if let Some(mut mail) = front_ends.hub().collect(*shard, subscribers.messages.is_empty()) {
            subscribers.messages.append(&mut mail.messages);
            if mail.has_lost_messages {
                subscribers.fail_all();
            }
            mail.changed.into_iter().for_each(|hash| waiters.wake_readers(Some(hash)));
            mail.called.into_iter().for_each(|conn_id| waiters.wake(conn_id));
            if mail.has_lost_changes {
                waiters.wake_readers(None);
            }
        }
        waiters.wake_due(*now);
        let woken = std::mem::take(&mut waiters.woken);
        let is_parked = |conn: &Connection| conn.stop == Stop::Blocked && !conn.finished;
        for &index in &woken {
            if self.connections[index as usize].as_ref().is_some_and(is_parked) {
                self.run(index, &[]);
                self.follow_up(index, driver);
            }
        }
        woken.len() + if self.context.subscribers.is_idle() { 0 } else { self.deliver(driver) }
    }

    /// Passes published messages to their subscribers, and closes the subscribers that have failed. Returns
    /// how much was done.
    #[inline(never)]
    fn deliver(&mut self, driver: &mut dyn Driver) -> usize {
        let SessionContext { subscribers, directory, options, unsent, .. } = &mut self.context;
        // While the queue of plans is full, further messages wait here as one copy instead of one per
        // subscriber.
        let mut done =
            if subscribers.ready.is_empty() { subscribers.deliver(directory, options, *unsent) } else { 0 };
        while 0 < self.ports.plans.space()
            && let Some((index, why)) = self.context.subscribers.failed.pop_first()
        {
            self.context.counters.connections_abandoned += 1;
            self.warn(index, &format!("closed the subscriber's connection because {why}"));
            self.finish(index, Plan::Abandon);
            self.follow_up(index, driver);
            done += 1;
        }
        while 0 < self.ports.plans.space()
            && let Some(&index) = self.context.subscribers.ready.first()
        {
            self.plan_messages(index);
            done += 1;
        }
        done
    }

    /// Queues the plans for a subscriber's messages. If some remain, the queue is full, so no reply can
    /// overtake them.
    pub(super) fn plan_messages(&mut self, index: u32) {
        while 0 < self.ports.plans.space()
            && let Some(plan) = self.context.subscribers.next_plan(index)
        {
            assert!(self.ports.plans.push(Planned { conn_id: index, plan }).is_ok(), "the ring had space");
        }
    }
}
