//! [`Threads`]: how busy each data-plane thread of a cluster was between two samples.

use crate::activity::{Sample, row, show_seconds};
use quorate_replica::status::threads::ThreadTime;
use serde::Serialize;

/// The roles are truncated to this length, because a Byzantine node can send any text.
const ROLES_CHARS_MAX: usize = 80;

#[derive(Debug, Serialize)]
pub(super) struct Thread {
    node: u32,
    thread: u32,
    shard: u8,
    roles: String,
    /// The share of a core that it has used.
    cpu_cores: f64,
    /// The CPU time per command of the whole cluster, as in `bench`. `None` without commands.
    cpu_us_per_op: Option<f64>,
}

/// The threads, sorted by node and number.
#[derive(Default)]
pub(super) struct Threads(pub Vec<Thread>);

fn incarnation(sample: &Sample, node: u32) -> Option<u64> {
    Some(sample.overview.members.iter().find(|member| member.id == node)?.summary.as_ref()?.boot)
}

impl Threads {
    /// A node that is missing in `earlier`, or has restarted since, counts from its start, as its commands do.
    pub fn between(earlier: &Sample, later: &Sample, commands_per_second: f64) -> Threads {
        let (zero, mut threads) = (ThreadTime::default(), Vec::new());
        for (node, times) in &later.overview.threads {
            let known = earlier
                .overview
                .threads
                .get(node)
                .filter(|_| incarnation(earlier, *node) == incarnation(later, *node));
            for now in times {
                let before = known.into_iter().flatten().find(|it| it.thread == now.thread).unwrap_or(&zero);
                let cpu_cores = (now.cpu_seconds - before.cpu_seconds) / (now.uptime - before.uptime);
                // A thread that has not published since has no rate.
                if !cpu_cores.is_finite() {
                    continue;
                }
                threads.push(Thread {
                    node: *node,
                    thread: now.thread,
                    shard: now.shard,
                    roles: now.roles.chars().filter(|it| !it.is_control()).take(ROLES_CHARS_MAX).collect(),
                    cpu_cores,
                    cpu_us_per_op: (0.0 < commands_per_second).then(|| 1e6 * cpu_cores / commands_per_second),
                });
            }
        }
        Threads(threads)
    }

    pub fn busiest(&self) -> Option<&Thread> {
        self.0.iter().max_by(|a, b| a.cpu_cores.total_cmp(&b.cpu_cores))
    }

    /// One line that names the busiest thread of the cluster.
    pub fn headline(&self) -> Option<String> {
        let Thread { node, thread, roles, .. } = self.busiest()?;
        Some(format!("busiest: node {node}, thread {thread} ({roles})"))
    }

    /// The threads of the busiest node, and the busiest of each other node. The busiest come first, because a small screen cuts the end.
    pub fn table(&self) -> Vec<Vec<String>> {
        let cores = |threads: &[Thread]| threads.iter().map(|it| it.cpu_cores).sum::<f64>();
        let busiest_node =
            self.0.chunk_by(|a, b| a.node == b.node).max_by(|a, b| cores(a).total_cmp(&cores(b)));
        let mut shown: Vec<&Thread> = self.0.iter().collect();
        shown.sort_by(|a, b| b.cpu_cores.total_cmp(&a.cpu_cores));
        let mut seen = std::collections::BTreeSet::new();
        shown.retain(|it| seen.insert(it.node) || busiest_node.is_some_and(|own| own[0].node == it.node));
        let cells = |it: &Thread| {
            vec![
                it.node.to_string(),
                it.thread.to_string(),
                it.shard.to_string(),
                format!("{:.0} %", 100.0 * it.cpu_cores),
                show_seconds(it.cpu_us_per_op.map(|us| us / 1e6)),
                it.roles.clone(),
            ]
        };
        let header = row(["NODE", "THREAD", "SHARD", "CPU", "CPU/CMD", "ROLES"]);
        std::iter::once(header).chain(shown.into_iter().map(cells)).collect()
    }
}
