//! Takes batches from the front end. With several groups, a group that is full gets a backlog, so that it
//! does not block the ring.

use super::moving::Path;
use super::{ReplicaAgent, TURN_INPUTS_MAX};
use crate::replica::read_modes::allows_stale;
use quorate_core::base::{GROUP_ONE, GroupId, Instant};
use quorate_core::wire::hop::{Demand, Failure};
use std::collections::VecDeque;

/// The most batches in one group's backlog. The front ends' budgets bound their bytes.
const BACKLOG_MAX: usize = 1024;

impl ReplicaAgent {
    /// Returns how many batches were taken. `fresh` reads the clock.
    pub(super) fn take_requests(&mut self, now: Instant, fresh: impl Fn() -> Instant) -> usize {
        let (mut count, mut taken) = (self.take_backlogs(now), None);
        for _ in 0..TURN_INPUTS_MAX {
            if 0 < self.waiting.behind_store() || !self.is_shared() && self.blocks_ring() {
                break;
            }
            let Some((group, request)) = self.selections.requests.pop(&mut self.ports.requests) else {
                break;
            };
            if let Demand::Write { left, .. } = &request {
                let taken = *taken.get_or_insert_with(&fresh);
                self.queue.saturating_record(taken.since(*left).as_nanos() as u64);
            }
            self.classes.submitted(group, &request);
            self.take_request(now, group, request);
            count += 1;
        }
        count
    }

    fn take_request(&mut self, now: Instant, group: GroupId, request: Demand) {
        if self.following.is_witness {
            return self.shard.refuse(group, request, Failure::Witness);
        }
        // Writes are refused too, because their replies would come from the wrong state.
        if self.progress.get(&group).is_some_and(|progress| progress.status.repairing.get() != 0) {
            return self.shard.refuse(group, request, Failure::Repairing);
        }
        // A stale read needs no leader, so it overtakes the batches that do.
        let is_next = |backlog: &VecDeque<_>| allows_stale(&request) && !backlog.iter().any(allows_stale);
        let may_go = self.backlogs.get(&group).is_none_or(is_next);
        if let Err(request) = if may_go { self.submit(now, group, request) } else { Err(request) } {
            match self.backlogs.entry(group).or_default() {
                backlog if backlog.len() < BACKLOG_MAX => backlog.push_back(request),
                _ => self.shard.refuse(group, request, Failure::Overloaded),
            }
        }
    }

    /// Whether the node's only group applies backpressure to the front end. Without a leader, it fills its
    /// backlog first, so that stale reads get through.
    fn blocks_ring(&self) -> bool {
        let Some(replica) = self.shard.replica(GROUP_ONE) else { return false };
        let is_backlog_full = || self.backlogs.get(&GROUP_ONE).is_some_and(|b| BACKLOG_MAX <= b.len());
        !self.shard.has_space(GROUP_ONE) && (replica.proposer().is_some() || is_backlog_full())
    }

    pub(super) fn take_backlogs(&mut self, now: Instant) -> usize {
        if self.backlogs.is_empty() {
            return 0;
        }
        let mut count = 0;
        for (group, mut backlog) in std::mem::take(&mut self.backlogs) {
            while let Some(request) = backlog.pop_front() {
                if let Err(request) = self.submit(now, group, request) {
                    backlog.push_front(request);
                    self.backlogs.insert(group, backlog);
                    break;
                }
                count += 1;
            }
        }
        count
    }

    /// Gives the batch back if its group has too many outstanding.
    fn submit(&mut self, now: Instant, id: GroupId, request: Demand) -> Result<(), Demand> {
        if id != GROUP_ONE {
            match self.choose_path(now, id) {
                Path::Replica => (),
                Path::Client(remote) => {
                    remote.submit(now, request);
                    return Ok(());
                }
                Path::Wait => return Err(request),
            }
        }
        if self.shard.replica(id).is_some() && !self.shard.has_space(id) && !allows_stale(&request) {
            return Err(request);
        }
        self.shard.submit(now, id, request);
        Ok(())
    }
}
