//! Chooses the number of data-plane threads and their CPUs, as a pure function of a [`Machine`].
//!
//! Each thread gets a physical core, because a busy hyperthread slows its sibling. A shard stays on one NUMA node, because its threads
//! pass every command to each other.

use super::machine::{Cpus, Machine};
use crate::config::cpus;
use quorate_core::base::Arrange;

/// A shard's single store thread limits its throughput, so more threads than this gain nothing.
pub(crate) const THREADS_USEFUL_MAX: usize = 16;

/// The configuration's constraints on the choice.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// At least 1. Each shard gets the same number of threads.
    pub shards: usize,
    /// The maximum number of threads per shard; at least 1.
    pub threads_max: usize,
    /// Whether threads may be pinned.
    pub may_pin: bool,
    /// How many of the allowed CPUs to skip before the first pinned thread.
    pub first_core: usize,
    /// The nodes on this host, including this one.
    pub nodes_on_host: usize,
}

impl Request {
    /// The request of a node with default settings that is alone on its host.
    pub fn new(shards: usize) -> Request {
        Request { shards, threads_max: THREADS_USEFUL_MAX, may_pin: true, first_core: 0, nodes_on_host: 1 }
    }

    /// The threads per shard that fit on this many cores.
    fn threads_on(&self, cores: usize) -> usize {
        (cores / self.shards).clamp(1, self.threads_max)
    }
}

/// The threads of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    /// The threads of each shard.
    pub threads: usize,
    /// The CPU of each thread, shard after shard. It is empty if no thread is pinned.
    pub cpus: Vec<usize>,
    /// The facts that led to this choice.
    pub reason: String,
}

impl Choice {
    /// One line for the operator that says what was chosen and why.
    pub fn explain(&self) -> String {
        let pins = match &self.cpus[..] {
            [] => "not pinned".into(),
            pinned => format!("pinned to CPUs {}", cpus::list(pinned)),
        };
        format!(
            "placement.cores = auto: {} per shard, {pins} ({})",
            counted(self.threads, "thread"),
            self.reason
        )
    }
}

/// Chooses the threads for `request` on `machine`.
pub fn choose(machine: &Machine, request: &Request) -> Choice {
    let pinned = check_owned(machine, request).and_then(|()| pinned(machine, request));
    pinned.unwrap_or_else(|why| unpinned(machine, request, &why))
}

/// Fails unless this process has its CPUs to itself, and may pin. If other processes have the same CPUs, a
/// pinned thread could wait for one of them while another CPU is idle.
fn check_owned(machine: &Machine, request: &Request) -> Result<(), String> {
    // Kubernetes gives a container with exclusive CPUs a quota of the same size.
    let is_mere_quota =
        |millis: &u64| !machine.is_confined() || *millis < 1000 * machine.allowed.len() as u64;
    if 1 < request.nodes_on_host {
        Err(format!("{} nodes share this host", request.nodes_on_host))
    } else if let Some(millis) = machine.quota_millis.filter(is_mere_quota) {
        Err(format!("a quota of {} CPUs reserves none of them", millis as f64 / 1000.0))
    } else if !request.may_pin {
        Err("placement.pin is false".into())
    } else if machine.is_container && !machine.is_confined() {
        Err("the container has no cpuset".into())
    } else {
        Ok(())
    }
}

/// How many of `cores` the data plane may fill. The rest is for snapshots, the admin endpoint and the
/// kernel's network work. If there are only two, both are used, because the second thread gains most.
fn usable(cores: usize) -> usize {
    if cores <= 2 { cores } else { cores - cores.div_ceil(8) }
}

/// Chooses a number of unpinned threads. `why` says why they are not pinned.
fn unpinned(machine: &Machine, request: &Request, why: &str) -> Choice {
    let cores = machine.one_per_core(&(&machine.allowed - &machine.isolated)).len();
    // Rounded down, because a process that exceeds its quota stops for the rest of the period.
    let quota = machine.quota_millis.map_or(usize::MAX, |millis| usable((millis / 1000) as usize));
    let threads = request.threads_on(quota.min(usable(cores) / request.nodes_on_host));
    Choice { threads, cpus: Vec::new(), reason: format!("{} available; {why}", counted(cores, "core")) }
}

/// Chooses a core for each thread. It uses the best NUMA node, or several if that at least doubles the
/// threads. The error says why pinning is impossible. In this function and in `candidates`, a `node` is a
/// NUMA node.
fn pinned(machine: &Machine, request: &Request) -> Result<Choice, String> {
    let allowed: Cpus = machine.allowed.iter().copied().skip(request.first_core).collect();
    if allowed.is_empty() {
        return Err(format!("placement.first_core is {}, which leaves no CPU", request.first_core));
    }
    let cores = machine.one_per_core(&allowed);
    let nodes = candidates(machine, request, &allowed);
    let budget = usable(cores.len());
    // Each NUMA node keeps cores free, because a network card's interrupts are best handled on its own node.
    let usable_cores = |node: &[usize]| {
        let cores = cores.iter().filter(|cpu| machine.numa_node_of(**cpu) == machine.numa_node_of(node[0]));
        node.len().min(usable(cores.count()))
    };
    let on_first_node = request.threads_on(usable_cores(&nodes[0]).min(budget));
    let fits =
        |threads: &usize| request.shards <= nodes.iter().map(|node| usable_cores(node) / threads).sum();
    // Shards exchange batches, so further NUMA nodes are used only if that doubles the threads.
    let spread = (2 * on_first_node..=request.threads_on(budget)).rev().find(fits);
    let threads = spread.unwrap_or(on_first_node);
    let count = threads * request.shards;

    // One core must stay free for the system, unless this process is confined and so already leaves it
    // other CPUs.
    let is_confined = machine.is_confined() || 0 < request.first_core;
    if cores.len() < count + usize::from(!is_confined) {
        return Err(format!("pinning {} would leave none for the system", counted(count, "thread")));
    }
    let mut cpus: Vec<usize> = match spread {
        Some(_) => nodes
            .iter()
            .flat_map(|node| node[..usable_cores(node)].chunks_exact(threads))
            .flatten()
            .copied()
            .collect(),
        None => {
            let preferred = nodes.concat();
            let others = cores.iter().rev().filter(|cpu| !preferred.contains(cpu));
            preferred.iter().chain(others).copied().collect()
        }
    };
    cpus.truncate(count);
    cpus.chunks_mut(spread.unwrap_or(count)).for_each(|run| run.arrange());

    let mut reason = format!("one thread per core, on {count} of {}", counted(cores.len(), "core"));
    if 1 < nodes.len() && cpus.iter().all(|cpu| machine.near_nic.contains(cpu)) {
        reason += ", on the network card's NUMA node";
    } else if 1 < nodes.len() && (spread.is_some() || count <= nodes[0].len()) {
        reason += ", each shard on one NUMA node";
    }
    Ok(Choice { threads, cpus, reason })
}

/// The candidate CPUs, one per physical core, grouped by NUMA node. The best node and its best cores come
/// first, and no node is empty.
fn candidates(machine: &Machine, request: &Request, allowed: &Cpus) -> Vec<Vec<usize>> {
    let mut cores = machine.one_per_core(allowed);
    if !cores.is_disjoint(&machine.isolated) {
        // The operator has isolated these cores for Quorate, so use only them, even if that means fewer
        // threads.
        cores = &cores & &machine.isolated;
    } else if request.first_core == 0 && usable(cores.len()) < cores.len() {
        // The kernel does more of its own work on the first core.
        cores.pop_first();
    }
    let mut cores: Vec<usize> = cores.into_iter().collect();
    if request.first_core == 0 {
        // Prefer cores whose hyperthreads are all allowed, because another process may run on the others.
        cores.arrange_by_key(|cpu| (!machine.core_of(*cpu).is_subset(allowed), usize::MAX - cpu));
    }
    let mut nodes: Vec<Vec<usize>> = Vec::new();
    for cpu in cores {
        match nodes.iter_mut().find(|node| machine.numa_node_of(node[0]) == machine.numa_node_of(cpu)) {
            Some(node) => node.push(cpu),
            None => nodes.push(vec![cpu]),
        }
    }
    if request.first_core == 0 {
        // The network card's NUMA node wins unless another has more than twice its cores.
        let rank = |node: &Vec<usize>| {
            let is_near = machine.near_nic.contains(&node[0]);
            (usize::MAX - node.len() * (1 + usize::from(is_near)), !is_near, node[0])
        };
        nodes.arrange_by_key(rank);
    }
    nodes
}

pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
