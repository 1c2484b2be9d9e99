//! The `[placement]` that `tune` suggests: the choice of `placement.cores = "auto"`, within a profile's limit of threads.

use super::catalog::PlacementOptions;
use super::host::{Cpus, Root, list_of};
use quorate_runtime::config::auto::{self, Choice, Machine, Request};
use serde_json::{Value, json};

pub(super) struct Placement {
    choice: Choice,
    spin: bool,
    /// Empty if no thread is pinned.
    pub data_plane: Cpus,
    /// The CPUs that share no core with the data plane, for interrupts and other programs.
    pub housekeeping: Cpus,
}

impl Placement {
    pub fn plan(root: &Root, nics: &[String], shards: usize, wish: PlacementOptions) -> Placement {
        let mut machine = Machine::read(root, nics);
        if !machine.is_confined() {
            // The default affinity mask leaves out isolated CPUs, but `placement.cpus` may name them.
            machine.allowed = machine.online.clone();
        }
        let mut choice =
            auto::choose(&machine, &Request { threads_max: wish.threads, ..Request::new(shards) });
        if choice.cpus.is_empty() {
            choice.reason = format!("not pinned: {}", choice.reason);
            return Placement { choice, spin: false, data_plane: Cpus::new(), housekeeping: machine.online };
        }
        let occupied: Cpus = choice.cpus.iter().flat_map(|cpu| machine.core_of(*cpu)).collect();
        let housekeeping = &(&machine.online - &occupied) - &machine.isolated;
        choice.reason += &format!("; CPUs {} do the housekeeping", list_of(&housekeeping));
        Placement { data_plane: choice.cpus.iter().copied().collect(), choice, spin: wish.spin, housekeeping }
    }

    /// A section for the node's configuration.
    pub fn toml(&self) -> String {
        let Choice { threads, cpus, reason } = &self.choice;
        let (pin, spin) = (!cpus.is_empty(), self.spin);
        let cpus = if pin { format!("cpus = \"{}\"\n", list_of(cpus)) } else { String::new() };
        format!("[placement]\n# {reason}\ncores = {threads}\npin = {pin}\n{cpus}spin = {spin}\n")
    }

    pub fn json(&self) -> Value {
        let Choice { threads, cpus, reason } = &self.choice;
        json!({
            "cores": threads, "pin": !cpus.is_empty(), "cpus": list_of(cpus), "spin": self.spin,
            "housekeeping": list_of(&self.housekeeping), "reason": reason, "toml": self.toml(),
        })
    }
}
