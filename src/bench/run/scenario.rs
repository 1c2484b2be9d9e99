//! [`Scenario`]: the settings of a run beyond those in the public `run::Options`.

use super::faults::Faults;
use super::{Options, Target};
use crate::arrivals::Arrivals;
use crate::error::LoadError;
use crate::plan::{Plan, Preload};
use crate::schedule::{Action, Fault};
use crate::topology::Topology;
use crate::workload::mix::{Mix, REGIONS};

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub preload: Preload,
    pub topology: Topology,
    /// The faults that last for the whole run.
    pub faults: Faults,
    pub schedule: Vec<Fault>,
    pub mix: Option<Mix>,
    pub arrivals: Arrivals,
    /// The admin endpoints of servers that are not local.
    pub admins: Vec<String>,
    pub script: Option<crate::workload::script::Script>,
    pub user: Option<String>,
    pub team: crate::team::Team,
}

impl Default for Scenario {
    fn default() -> Scenario {
        Scenario {
            preload: Preload::Auto,
            topology: Topology::SINGLE,
            faults: Faults::default(),
            schedule: Vec::new(),
            mix: None,
            arrivals: Arrivals::Even,
            admins: Vec::new(),
            script: None,
            user: None,
            team: Default::default(),
        }
    }
}

impl Scenario {
    /// Checks everything that can be checked before a cluster starts.
    pub fn check(&self, options: &Options) -> Result<(), LoadError> {
        options.plan.check().map_err(LoadError::Usage)?;
        self.check_mix(options).map_err(LoadError::Usage)?;
        options.check()?;
        self.check_generators(options).map_err(LoadError::Usage)?;
        self.topology.check(options, self.script.is_some())?;
        self.faults.check(options)?;
        let Target::Local { nodes, native, .. } = options.target else { return Ok(()) };
        let check = |fault: &Fault| fault.check(nodes, options.plan.duration, native);
        self.schedule.iter().try_for_each(check).map_err(LoadError::Usage)
    }

    fn check_generators(&self, options: &Options) -> Result<(), String> {
        let (connections, size) = (options.plan.connections, self.team.size());
        let is_plain = options.verify
            || options.plan.etcd
            || options.kill_leader_at.is_some()
            || matches!(options.target, Target::Local { native: true, .. });
        match &self.script {
            _ if connections < size => Err(format!(
                "--connections is {connections}, but each of the {size} generator threads needs one; raise it"
            )),
            _ if self.user.is_some() && options.plan.password.is_none() => {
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

    fn check_mix(&self, options: &Options) -> Result<(), String> {
        let Some(mix) = self.mix else { return Ok(()) };
        let (name, keys, needed) = (mix.name(), options.plan.keys, REGIONS * u64::from(self.topology.busy()));
        let problem = match mix.has_regions() {
            _ if options.plan.etcd => "etcd:// supports only writes; omit --workload".to_string(),
            _ if options.kill_leader_at.is_some() && !options.verify => {
                "--kill-leader-at needs a load of writes; with --workload, use --fault kill@TIME".to_string()
            }
            true if options.verify => {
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

    /// For the context workload: the same operations on uniform keys, without bursts.
    pub fn uniform_twin(&self) -> Option<Scenario> {
        let twin = || Scenario { mix: Some(Mix::UniformTwin), arrivals: Arrivals::Even, ..self.clone() };
        (self.mix == Some(Mix::Context)).then(twin)
    }

    /// The load in a few words, for reports.
    pub fn describe(&self, plan: &Plan) -> String {
        let named = |name| format!("{name}, {} keys, {}", plan.keys, plan.pace());
        let load = self
            .script
            .as_ref()
            .map(|it| it.name.as_str())
            .or(self.mix.map(Mix::name))
            .map_or_else(|| plan.workload(), named);
        match self.arrivals {
            Arrivals::Even => load,
            arrivals => format!("{load}, {} arrivals", arrivals.name()),
        }
    }
}
