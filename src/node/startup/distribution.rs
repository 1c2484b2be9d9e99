//! Distributes the agents of a shard over its threads, and decides which threads wake which.

use super::threads::Threads;
use super::wiring::{CrossThreadRing, Helper, Wired};
use crate::event_loop::wakeups::Wakeups;
use quorate_replica::agent::NodeAgent;
use quorate_runtime::config::cores::Role;
use quorate_runtime::io::driver::Doorbell;
use std::sync::Arc;

/// The roles that publish counters, each with those that read them: space in rings and queues, the state of links, and progress.
const FEEDBACK: [(Role, &[Role]); 6] = [
    (Role::Rx, &[Role::Replica]),
    (Role::Open, &[Role::Rx]),
    (Role::Replica, &[Role::Rx, Role::Store, Role::Take]),
    (Role::Store, &[Role::Replica, Role::Take]),
    (Role::Seal, &[Role::Replica]),
    (Role::Tx, &[Role::Seal]),
];

/// The agents of a shard that have no thread yet.
pub(super) struct Distribution<'t> {
    threads: &'t Threads,
    shard: u8,
    agents: Vec<(Role, Box<dyn NodeAgent>)>,
    /// Additional agents without a role of their own. Each runs on the thread of its `host` role.
    helpers: Vec<Helper>,
    /// The rings between the shard's threads. `None` if the shard has further rings that are not listed, so
    /// that each thread must wake all others.
    crossings: Option<Vec<CrossThreadRing>>,
    /// Whether the front ends' agents run already.
    has_early_front_ends: bool,
}

/// The agents of one thread.
pub(super) struct Share {
    /// Excludes the agents that were started early.
    pub agents: Vec<Box<dyn NodeAgent>>,
    /// The names of all agents that do work, including the early ones, in order.
    pub names: Vec<&'static str>,
    pub neighbours: Vec<Arc<dyn Doorbell>>,
}

impl<'t> Distribution<'t> {
    /// `has_own_rings` says that the shard has rings which `Wired::crossings` does not list, as in an
    /// embedded node or one that a test makes Byzantine.
    pub fn new(threads: &'t Threads, shard: u8, wired: &mut Wired, has_own_rings: bool) -> Distribution<'t> {
        let (agents, helpers) = (std::mem::take(&mut wired.agents), std::mem::take(&mut wired.helpers));
        let crossings = (!has_own_rings).then(|| std::mem::take(&mut wired.crossings));
        let has_early_front_ends = agents.iter().all(|(role, _)| *role != Role::Take);
        Distribution { threads, shard, agents, helpers, crossings, has_early_front_ends }
    }

    /// Takes the agents of one thread. Call it for each thread in turn.
    pub fn take(&mut self, thread: usize) -> Share {
        let roles = &self.threads.placement.cores[thread];
        let mut share = Share { agents: Vec::new(), names: Vec::new(), neighbours: Vec::new() };
        // Agents that were started early keep their indexes, so no helper may be inserted before them.
        if !roles.contains(&Role::Take) {
            self.add_helpers(&mut share, |helper| helper.runs_first && roles.contains(&helper.host));
        }
        for role in roles {
            let agent = self.agents.iter().position(|(of, _)| of == role).map(|at| self.agents.remove(at).1);
            let is_early = self.has_early_front_ends && matches!(role, Role::Take | Role::Reply);
            share.names.extend((agent.is_some() || is_early).then_some(role.agent()));
            share.agents.extend(agent);
        }
        self.add_helpers(&mut share, |helper| roles.contains(&helper.host));
        match self.wakeups(thread) {
            None => share.neighbours = self.threads.neighbours(self.shard, thread),
            Some(wakeups) if wakeups.is_empty() => {}
            Some(wakeups) => {
                share.neighbours.push(wakeups.doorbell());
                share.agents.push(Box::new(wakeups));
            }
        }
        share
    }

    fn add_helpers(&mut self, share: &mut Share, belongs: impl Fn(&mut Helper) -> bool) {
        for Helper { agent, .. } in self.helpers.extract_if(.., belongs) {
            share.names.push(agent.name());
            share.agents.push(agent);
        }
    }

    /// The agent that wakes the threads which read this thread's rings and counters. `None` if the rings are
    /// not all known.
    fn wakeups(&self, thread: usize) -> Option<Wakeups> {
        let (placement, mut wakeups) = (&self.threads.placement, Wakeups::default());
        for CrossThreadRing { to, arrivals, .. } in
            self.crossings.as_ref()?.iter().filter(|it| it.from == thread)
        {
            wakeups.add_ring(arrivals.clone(), self.threads.doorbell_at(self.shard, *to));
        }
        let published = FEEDBACK.iter().filter(|(role, _)| placement.cores[thread].contains(role));
        let mut readers = Vec::from_iter(published.flat_map(|(_, readers)| readers.iter().copied()));
        // A front end needs this feedback only if it is the shard's only one, because only then does it write
        // to the replica's ring directly.
        readers.retain(|role| *role != Role::Take || placement.threads_of(Role::Take).count() == 1);
        for (other, roles) in placement.cores.iter().enumerate().filter(|(other, _)| *other != thread) {
            if roles.iter().any(|role| readers.contains(role)) {
                wakeups.add_reader(self.threads.doorbell_at(self.shard, other));
            }
        }
        Some(wakeups)
    }
}
