//! Implements `placement.cores = "auto"`: describes the [`Machine`], and makes a [`Choice`] of threads for
//! it. `quorate tune` makes the same choice.
//!
//! The choice becomes ordinary values of `[placement]` as the configuration is resolved, so nothing else in a
//! node knows of "auto".

mod choice;
mod machine;
pub(crate) mod mounts;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use choice::THREADS_USEFUL_MAX;
pub use choice::{Choice, Request, choose};
pub use machine::{CPU_DIRECTORY, Cpus, Machine, Root};

use super::{Cluster, ConfigError, Layers, is_local};
use quorate_core::base::NodeId;
use quorate_core::limits::CORES_MAX;
use std::collections::BTreeSet;

impl Layers {
    /// What `placement.cores = "auto"` chooses on this host; `None` if the setting has another value.
    pub fn automatic_placement(&self) -> Result<Option<Choice>, ConfigError> {
        let is_automatic = self.text("placement.cores").is_some_and(|text| text.eq_ignore_ascii_case("auto"));
        is_automatic.then(|| self.choose_placement(Machine::current())).transpose()
    }

    fn choose_placement(&self, machine: &Machine) -> Result<Choice, ConfigError> {
        let cluster = self.cluster()?;
        let (shards, may_pin) = (usize::from(cluster.shards), self.boolean("placement.pin")?);
        let listed = self.listed_cpus()?;
        if may_pin && !listed.is_empty() {
            let threads = (listed.len() / shards).clamp(1, CORES_MAX);
            let reason = format!("placement.cpus lists {}", choice::counted(listed.len(), "CPU"));
            return Ok(Choice {
                threads,
                cpus: listed.get(..threads * shards).unwrap_or_default().to_vec(),
                reason,
            });
        }
        let first_core = self.integer("placement.first_core")? as usize;
        let nodes_on_host = nodes_on_host(&cluster, self.node(&cluster)?.id);
        Ok(choose(machine, &Request { may_pin, first_core, nodes_on_host, ..Request::new(shards) }))
    }
}

/// The number of nodes on this host. It counts peer addresses, not members, because a replacement may have
/// the address of the node that it replaced.
fn nodes_on_host(cluster: &Cluster, own: NodeId) -> usize {
    let host = |address: &str| {
        let name = address.rsplit_once(':').map_or(address, |(host, _)| host);
        (!is_local(address)).then(|| name.to_ascii_lowercase())
    };
    let own = &cluster.member(own).expect("checked by `Layers::node`").peer;
    let addresses = cluster.members.iter().chain(&cluster.joined).map(|member| &member.peer);
    addresses.chain([own]).filter(|address| host(address) == host(own)).collect::<BTreeSet<_>>().len()
}
