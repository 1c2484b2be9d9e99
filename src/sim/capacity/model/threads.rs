//! Models the threads of a shard besides the replica's, its *helpers*. Each has its own core, runs some
//! *roles* (stages of the pipeline), and does its jobs in their order of arrival.
//!
//! An input passes these threads before the replica's turn, and an output after it. So they work in parallel
//! with the replica, and the busiest thread bounds the throughput.

use super::{Event, Model, nanos};
use crate::capacity::ThreadLoad;
use crate::capacity::node::Input;
use crate::capacity::partition::Turn;
use crate::capacity::roles::{ROLES, RoleWork};
use quorate_runtime::config::cores::Role;
use std::time::Duration;

/// An input or an output on its way through the roles.
pub(super) struct Job {
    /// The roles that it has yet to pass.
    path: &'static [Role],
    /// Its work, by role.
    us: [f64; ROLES],
    /// The event that follows the last role.
    then: Event,
}

impl Model<'_> {
    /// Whether a shard has other threads than the replica's. The generator has none.
    pub(super) fn has_helpers(&self, shard: usize) -> bool {
        shard < self.nodes.len() && 1 < self.layout.threads.len()
    }

    /// The microseconds that each role takes for some work.
    pub(super) fn role_us(&self, work: &RoleWork) -> [f64; ROLES] {
        work.at(self.calibration.cpu_us).map(|us| us * self.shard_overhead)
    }

    pub(super) fn receive(&mut self, shard: usize, input: Input) {
        let path: &[Role] = match input {
            Input::Frame(..) => &[Role::Rx, Role::Open],
            Input::Pipeline(_) => &[Role::Take],
            Input::Durable(_) => &[],
        };
        let mut work = RoleWork::default();
        input.count(self.setup, &mut work);
        self.step(shard, Job { path, us: self.role_us(&work), then: Event::Ready(input) });
    }

    /// Sends frames, log records and replies on their separate ways.
    pub(super) fn hand_over(&mut self, shard: usize, turn: Turn) {
        let us = self.role_us(&turn.work);
        let outputs: [(&[Role], Turn); 3] = [
            (&[Role::Seal, Role::Tx], Turn { frames: turn.frames, ..Turn::default() }),
            (&[Role::Log], Turn { write: turn.write, ..Turn::default() }),
            // This path includes `open`, because the model counts the check of a batch's signature only when
            // the batch commits.
            (&[Role::Open, Role::Store, Role::Reply], Turn { pipelines: turn.pipelines, ..Turn::default() }),
        ];
        for (path, output) in outputs {
            self.step(shard, Job { path, us, then: Event::Leaves(output) });
        }
    }

    /// Queues a job at the threads of its next role.
    pub(super) fn step(&mut self, shard: usize, job: Job) {
        let Some((role, path)) = job.path.split_first() else {
            return self.schedule(self.now, shard, job.then);
        };
        let (owners, mut done) = (self.layout.owners(*role), self.now);
        let part_us = self.layout.part_us(*role, job.us[*role as usize]);
        for thread in owners.iter().copied().filter(|it| *it != self.layout.replica && 0.0 < part_us) {
            let helper = &mut self.helpers[shard][thread];
            // Only a sleeping thread costs an extra turn, because a busy one takes the job in its next turn
            // anyway. In reality only one of a role's threads gets the job and is woken, so divide that cost
            // among them.
            let is_asleep = helper.free_at <= self.now;
            let turns = f64::from(is_asleep) * self.layout.turn_share(thread) / owners.len() as f64;
            self.work.turn += turns;
            let takes = nanos((part_us + turns * self.calibration.cpu_us.turn) * self.calibration.slowdown);
            done = done.max(helper.occupy(self.now, takes));
        }
        self.schedule(done, shard, Event::Step(Box::new(Job { path, ..job })));
    }

    /// The time for which each thread of a shard has been busy.
    pub(super) fn busy_ns(&self, shard: usize) -> impl Iterator<Item = u64> {
        let helpers = self.helpers[shard].iter().enumerate();
        helpers.map(
            move |(at, it)| if at == self.layout.replica { self.threads[shard].busy_ns } else { it.busy_ns },
        )
    }

    /// The load of each thread of the node with the busiest thread. All stores and logs are about equally
    /// busy, so the total over the threads breaks a near tie.
    pub(super) fn thread_loads(&self, elapsed: Duration, commands: f64) -> Vec<ThreadLoad> {
        let shards = 0..self.nodes.len();
        let peak = |shard: usize| self.busy_ns(shard).max().unwrap_or(0);
        let highest = shards.clone().map(peak).max().unwrap_or(0);
        let near = shards.clone().filter(|shard| highest / 10 * 9 <= peak(*shard));
        let busiest = near.max_by_key(|shard| self.busy_ns(*shard).sum::<u64>()).map(|it| self.member(it));
        let mut loads = Vec::new();
        for shard in shards.filter(|shard| Some(self.member(*shard)) == busiest) {
            for (roles, busy_ns) in self.layout.threads.iter().zip(self.busy_ns(shard)) {
                loads.push(ThreadLoad {
                    thread: loads.len(),
                    shard: shard / self.setup.nodes,
                    roles: roles.iter().map(|role| role.agent()).collect::<Vec<_>>().join(" "),
                    cpu_us_per_op: busy_ns as f64 / 1e3 / self.calibration.slowdown / commands,
                    utilization: (busy_ns as f64 / elapsed.as_nanos() as f64).min(1.0),
                });
            }
        }
        loads
    }
}
