//! [`Options`]: all settings of a run, and their checks.

use super::Target;
use super::faults::Faults;
use crate::arrivals::Arrivals;
use crate::attack::attackers_max;
use crate::error::LoadError;
use crate::etcd;
use crate::plan::{Plan, Preload};
use crate::schedule::{Action, Fault};
use crate::topology::Topology;
use crate::workload::FRESH_BYTES;
use crate::workload::mix::{Mix, REGIONS};
use quorate_runtime::http::client::Access;
use quorate_runtime::io::pipe;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of one benchmark run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The load to generate.
    pub plan: Plan,
    /// The servers to put under load.
    pub target: Target,
    /// Where local nodes write; `None` for the first real disk.
    pub dir: Option<PathBuf>,
    /// Whether to measure the hardware baseline too.
    pub limit: bool,
    /// Kill the leader this long after the start of the measured time.
    pub kill_leader_at: Option<Duration>,
    /// Whether to record every operation and read every key back at the end.
    pub verify: bool,
    /// The binary for local nodes. `None` means the current one.
    pub program: Option<PathBuf>,
    /// The command line, which the report quotes.
    pub command: String,
    pub preload: Preload,
    pub topology: Topology,
    /// The faults that last for the whole run.
    pub faults: Faults,
    /// The faults that begin at given times (`--fault`).
    pub schedule: Vec<Fault>,
    /// The named workload, such as YCSB A, if one was chosen.
    pub mix: Option<Mix>,
    pub arrivals: Arrivals,
    /// The admin endpoints of servers that are not local.
    pub admins: Vec<String>,
    /// How to reach the admin endpoints. Client ports use the same TLS settings.
    pub access: Access,
    /// The workload from a TOML file, if one was chosen.
    pub script: Option<crate::workload::script::Script>,
    pub user: Option<String>,
    /// The threads and remote agents that generate the load.
    pub team: crate::team::Team,
}

impl Options {
    /// Checks everything that can be checked before a cluster starts.
    pub fn check(&self) -> Result<(), LoadError> {
        self.plan.check().map_err(LoadError::Usage)?;
        self.check_mix().map_err(LoadError::Usage)?;
        self.check_target()?;
        self.check_generators().map_err(LoadError::Usage)?;
        self.topology.check(self)?;
        self.faults.check(self)?;
        let Target::Local { nodes, native, .. } = self.target else { return Ok(()) };
        let check = |fault: &Fault| fault.check(nodes, self.plan.duration, native);
        self.schedule.iter().try_for_each(check).map_err(LoadError::Usage)
    }

    fn check_target(&self) -> Result<(), LoadError> {
        let usage = |text: &str| Err(LoadError::Usage(text.to_string()));
        match &self.target {
            Target::Endpoints { endpoints, .. } if endpoints.is_empty() => usage("--endpoints is empty"),
            Target::Endpoints { .. } if self.kill_leader_at.is_some() => {
                usage("--kill-leader-at needs a local cluster; omit --endpoints")
            }
            _ if self.limit && self.is_leaderless() => {
                usage("--limit has no baseline for a protocol without a leader; omit it")
            }
            Target::Local { nodes: 0, .. } => usage("--nodes is 0; it must be at least 1"),
            Target::Local { native: true, .. } if pipe::CONNECTIONS_MAX < self.plan.connections => {
                let (asked, most) = (self.plan.connections, pipe::CONNECTIONS_MAX);
                usage(&format!("--connections is {asked}, but --native takes at most {most}"))
            }
            Target::Local { attack: Some(_), .. }
                if !cfg!(feature = "byzantine") && self.program.is_none() =>
            {
                usage("--attack needs a binary built with `cargo build --features byzantine`")
            }
            Target::Local { attack: Some(_), nodes, .. } if attackers_max(*nodes) == 0 => usage(&format!(
                "--attack: a group of {nodes} tolerates no Byzantine replica; use --nodes 4 or more"
            )),
            _ if self.plan.etcd
                && (0 < self.plan.read_percent || self.verify || self.plan.password.is_some()) =>
            {
                usage("etcd:// supports only writes; omit --reads, --verify and --password")
            }
            _ if self.plan.etcd && etcd::VALUE_BYTES_MAX < self.plan.value_bytes => {
                let (value, most) = (self.plan.value_bytes, etcd::VALUE_BYTES_MAX);
                usage(&format!("--value-bytes is {value}, but etcd:// takes at most {most}"))
            }
            _ if self.kill_leader_at.is_some_and(|at| self.plan.duration <= at) => {
                usage("--kill-leader-at is after the end of the run; use a longer --duration")
            }
            _ if self.kill_leader_at.is_some() && 0 < self.plan.read_percent && !self.verify => {
                usage("--kill-leader-at measures when writes resume; omit --reads, or add --verify")
            }
            _ if self.verify && self.plan.value_bytes < FRESH_BYTES => {
                let bytes = self.plan.value_bytes;
                usage(&format!(
                    "--value-bytes is {bytes}, but --verify needs at least {FRESH_BYTES} to make values unique"
                ))
            }
            _ => Ok(()),
        }
    }

    fn check_generators(&self) -> Result<(), String> {
        let (connections, size) = (self.plan.connections, self.team.size());
        let is_plain = self.verify
            || self.plan.etcd
            || self.kill_leader_at.is_some()
            || matches!(self.target, Target::Local { native: true, .. });
        match &self.script {
            _ if connections < size => Err(format!(
                "--connections is {connections}, but each of the {size} generator threads needs one; raise it"
            )),
            _ if self.user.is_some() && self.plan.password.is_none() => {
                Err("a user needs a password; pass --password, or set QUORATE_PASSWORD".into())
            }
            Some(script) if is_plain || 1 < self.topology.groups || self.topology.regions.is_some() => {
                Err(format!(
                    "the workload {} does not work with --verify, --native, --kill-leader-at, --groups, --regions or etcd; omit that",
                    script.name
                ))
            }
            _ => Ok(()),
        }
    }

    fn check_mix(&self) -> Result<(), String> {
        let Some(mix) = self.mix else { return Ok(()) };
        let (name, keys, needed) = (mix.name(), self.plan.keys, REGIONS * u64::from(self.topology.busy()));
        let problem = match mix.has_regions() {
            _ if self.plan.etcd => "etcd:// supports only writes; omit --workload".to_string(),
            _ if self.kill_leader_at.is_some() && !self.verify => {
                "--kill-leader-at needs a load of writes; with --workload, use --fault kill@TIME".to_string()
            }
            true if self.verify => {
                format!("--verify cannot check the bulk operations of {name}; omit it, or use ycsb-a")
            }
            true if keys < needed => {
                format!("--keys is {keys}, but {name} needs {needed}, one per region and group; raise it")
            }
            _ => return Ok(()),
        };
        Err(problem)
    }

    /// Whether a fault kills a node.
    pub fn kills(&self) -> bool {
        self.schedule.iter().any(|fault| fault.action == Action::Kill)
    }

    /// Returns the options of the comparison run for the `context` workload: the same operations on uniformly
    /// drawn keys, without bursts. `None` for other workloads.
    pub fn uniform_twin(&self) -> Option<Options> {
        let twin = || Options { mix: Some(Mix::UniformTwin), arrivals: Arrivals::Even, ..self.clone() };
        (self.mix == Some(Mix::Context)).then(twin)
    }

    /// Returns the options for the hardware baseline. It keeps the arrival pattern of the commands, but has
    /// no groups, workload or faults.
    pub(super) fn for_baseline(&self, plan: Plan, target: Target) -> Options {
        Options {
            plan,
            target,
            dir: self.dir.clone(),
            limit: self.limit,
            kill_leader_at: None,
            verify: false,
            program: self.program.clone(),
            command: self.command.clone(),
            preload: Preload::Auto,
            topology: Topology::SINGLE,
            faults: Faults::default(),
            schedule: Vec::new(),
            mix: None,
            arrivals: self.arrivals,
            admins: Vec::new(),
            access: self.access.clone(),
            script: None,
            user: None,
            team: Default::default(),
        }
    }

    /// The load in a few words, for reports.
    pub fn describe(&self, plan: &Plan) -> String {
        let skew = if plan.skew == 0.0 { String::new() } else { plan.distribution() + " " };
        let named = |name| format!("{name}, {} {skew}keys, {}", plan.keys, plan.pace());
        let load = self
            .script
            .as_ref()
            .map(|it| it.name.as_str())
            .or(self.mix.map(Mix::name))
            .map_or_else(|| plan.workload(), named);
        match self.arrivals {
            Arrivals::Even => load,
            arrivals => format!("{load}, {arrivals}"),
        }
    }
}
