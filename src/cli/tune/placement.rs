//! Chooses the CPUs of a node's data plane: one thread per physical core, on one NUMA node if they fit.

use super::catalog::PlacementWish;
use super::host::{Cpus, Root, list_of};
use serde_json::{Value, json};

pub(super) struct Placement {
    /// The threads of each shard.
    threads: usize,
    spin: bool,
    /// Empty if the host has too few cores for pinning.
    pub data_plane: Cpus,
    /// The CPUs that share no core with the data plane, for interrupts and other programs.
    pub housekeeping: Cpus,
    reason: String,
}

impl Placement {
    pub fn plan(root: &Root, nics: &[String], shards: usize, wish: PlacementWish) -> Placement {
        let (online, isolated) = (root.online(), root.isolated());
        let is_first_of_core =
            |cpu: &usize| root.siblings(*cpu).iter().find(|it| online.contains(it)) == Some(cpu);
        let cores: Vec<usize> = online.iter().copied().filter(is_first_of_core).collect();
        // The kernel's own work and the node's other threads need a core.
        let reserved = cores.iter().copied().find(|cpu| !isolated.contains(cpu));
        let mut free: Vec<usize> = cores.iter().copied().filter(|cpu| Some(*cpu) != reserved).collect();
        if free.len() < shards {
            let reason = format!(
                "not pinned: that needs {} cores, one per shard and one for the system, but the host has {}",
                shards + 1,
                cores.len()
            );
            return Placement {
                threads: 1,
                spin: false,
                data_plane: Cpus::new(),
                housekeeping: online,
                reason,
            };
        }

        let nodes = root.numa_nodes();
        let near = nics.iter().map(|nic| root.cpus_near(nic)).find(|cpus| !cpus.is_empty());
        let fullest =
            nodes.iter().rev().max_by_key(|node| free.iter().filter(|cpu| node.contains(cpu)).count());
        let home = near.as_ref().or(fullest).unwrap_or(&online);
        free.sort_by_key(|cpu| (!isolated.contains(cpu), !home.contains(cpu), std::cmp::Reverse(*cpu)));
        let count = |set: &Cpus| free.iter().filter(|cpu| set.contains(cpu)).count();
        // More threads are not worth a second NUMA node, or cores that the operator has not isolated.
        let suitable = Some(count(&isolated)).filter(|count| 0 < *count).unwrap_or(count(home));
        let threads = wish.threads.min(suitable / shards).max(1);
        let data_plane: Cpus = free[..threads * shards].iter().copied().collect();
        let occupied: Cpus = data_plane.iter().flat_map(|cpu| root.siblings(*cpu)).collect();
        let housekeeping = &(&online - &occupied) - &isolated;

        let mut reason = format!("one thread per core, on {} of {} cores", data_plane.len(), cores.len());
        if 1 < nodes.len() && near.is_some() && data_plane.is_subset(home) {
            reason += ", on the network card's NUMA node";
        }
        reason += &format!("; CPUs {} do the housekeeping", list_of(&housekeeping));
        Placement { threads, spin: wish.spin, data_plane, housekeeping, reason }
    }

    /// A section for the node's configuration.
    pub fn toml(&self) -> String {
        let (Placement { threads, spin, reason, .. }, pin) = (self, !self.data_plane.is_empty());
        let cpus = if pin { format!("cpus = \"{}\"\n", list_of(&self.data_plane)) } else { String::new() };
        format!("[placement]\n# {reason}\ncores = {threads}\npin = {pin}\n{cpus}spin = {spin}\n")
    }

    pub fn json(&self) -> Value {
        json!({
            "cores": self.threads, "pin": !self.data_plane.is_empty(), "cpus": list_of(&self.data_plane), "spin": self.spin,
            "housekeeping": list_of(&self.housekeeping), "reason": self.reason, "toml": self.toml(),
        })
    }
}
