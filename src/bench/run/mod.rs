//! Runs a whole bench: starts a cluster or uses given endpoints, measures the machine, the load and the
//! hardware baseline, and builds the report.
//!
//! The *hardware baseline* (`--limit`) is a set of processes that do only the disk writes and messages that
//! any replicated write needs. The *uniform twin* is a comparison run with uniformly drawn keys and no
//! bursts. *Busy* groups get load, and *idle* ones do not.

pub(crate) mod faults;
mod options;
mod watch;

pub(crate) use options::Options;

use super::attack::{Attack, Group};
use super::error::LoadError;
use super::generator::{self, KilledAt, Measured, Observer, Setup, own_driver};
use super::groups::{self, Recovery};
use super::limit::{Baseline, BaselineOptions};
use super::local::{self, Cluster, ClusterOptions, NativeClient};
use super::machine::{self, Host};
use super::plan::{IN_FLIGHT_MAX, Plan, Preload};
use super::proxy::Shape;
use super::readback::read_back;
use super::report::{Latency, Moment, OperationReport, Preloaded, Report, RoundTrip, TopologyReport, Twin};
use super::topology::Topology;
use super::workload::Workload;
use super::{injector, schedule};
use crate::data_dir::Place;
use crate::history::HistoryRecorder;
use crate::host_stalls::StallMonitor;
use crate::nodes::{Details, Watcher};
use crate::upkeep::Upkeep;
use faults::{LeaderDelay, RunningDelay};
use quorate_catalog::GROUPS_MAX;
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::base::ReadMode;
use quorate_runtime::http::client::Access;
use quorate_runtime::io::{Driver, process};
use quorate_runtime::tls::{Connector, Layer};
use watch::{Killer, Usage, Watch};

use std::time::SystemTime;

/// The durability setting that needs no disk.
const VOLATILE: &str = "none";

/// Without `--preload always`, no more than this is preloaded: a large `--keys` must not fill a server.
const PRELOAD_BYTES_MAX: u64 = 1 << 30;
/// Roughly what a key takes in a server's memory, besides its value.
const KEY_BYTES: u64 = 100;

/// The servers to put under load.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Servers that are already running, Quorate or others.
    Endpoints {
        /// The servers' addresses.
        endpoints: Vec<String>,
        /// Their processes, if they run on this machine and their CPU time is wanted.
        processes: Vec<u32>,
    },
    /// A local cluster for the duration of the bench.
    Local {
        /// The protocol's name, for the report. It is `set` that selects it.
        protocol: String,
        /// The number of nodes.
        nodes: usize,
        /// `quorum-sync` or `none`.
        durability: String,
        /// Nodes poll instead of sleeping.
        spin: bool,
        /// Load all nodes, not the leader alone.
        spread: bool,
        /// Further settings of the nodes, `KEY=VALUE`.
        set: Vec<String>,
        /// The simulated network conditions of every link between the nodes.
        wan: Option<Shape>,
        /// Send the load through a native client.
        native: bool,
        /// The attack that `f` nodes, including the primary, run in the middle third of the measured time.
        attack: Option<String>,
    },
}

/// A report and its raw measurements.
pub struct Outcome {
    /// The summary that is printed as text or JSON.
    pub report: Report,
    /// The raw measurements, from which files and HTML pages are written.
    pub measured: Measured,
    /// When the measured time began.
    pub started: SystemTime,
}

/// Creates a driver that embeds a native client. Commands sent to its socket go to every node, from the
/// load's own thread.
pub type AsNative = fn(&NativeClient) -> Result<Box<dyn Driver>, LoadError>;

/// A running cluster, given servers or the hardware baseline, which can take one load after another.
pub(super) struct Testbed {
    options: Options,
    system: SystemUnderTest,
    groups: Option<TopologyReport>,
    /// Whether the next load writes every key first.
    preload: bool,
    /// Known after the first load.
    host: Option<Host>,
}

/// The system under load.
#[derive(Default)]
struct SystemUnderTest {
    /// The addresses that the load connects to.
    endpoints: Vec<String>,
    /// All nodes that never attack, whether loaded or not. Written keys are read back through them.
    all: Vec<String>,
    processes: Vec<u32>,
    /// The process id of the leader of group 1, in a local cluster.
    leader: Option<u32>,
    attack: Option<Attack>,
    // Dropped in this order: the processes end before their directory goes.
    cluster: Option<Cluster>,
    _baseline: Option<Baseline>,
    /// The directory that holds the processes' files.
    place: Option<Place>,
}

pub(super) fn run(
    options: &Options,
    observer: &mut dyn Observer,
    history: Option<&mut dyn HistoryRecorder>,
    as_native: AsNative,
) -> Result<Outcome, LoadError> {
    options.check()?;
    options.preloads()?;
    let before = machine::core_round_trip_ns();
    let baseline = options.limit.then(|| measure_limit(options, observer, as_native));
    let baseline = baseline.transpose()?;
    let plan = &options.plan;
    let mut outcome = Testbed::start(options, observer)?.load(plan, observer, history, as_native)?;
    let report = &mut outcome.report;
    report.core_round_trip_ns = RoundTrip { before, after: machine::core_round_trip_ns() };
    if let Some((closed, at_rate)) = baseline {
        report.limit_per_s = Some(closed.report.achieved_per_s);
        report.share_of_limit = Some(report.achieved_per_s / closed.report.achieved_per_s.max(1.0));
        report.limit_latency_us = Some(closed.report.latency_us);
        report.limit_cpu_us_per_op = Some(closed.report.cpu_us_per_op);
        report.limit_latency_at_rate_us = at_rate.as_ref().map(|outcome| outcome.report.latency_us);
        report.limit_curve = at_rate.unwrap_or(closed).measured.recorder.curve();
    }
    if let Some(twin) = options.uniform_twin() {
        let twin = Testbed::start(&twin, observer)?.load(plan, observer, None, as_native)?;
        report.uniform_twin = Some(Twin::of(&twin.report, twin.measured.recorder.curve(), report));
    }
    Ok(outcome)
}

/// Loads the hardware baseline in a closed loop, and then at the rate that the nodes are offered, if there is
/// one.
fn measure_limit(
    options: &Options,
    observer: &mut dyn Observer,
    as_native: AsNative,
) -> Result<(Outcome, Option<Outcome>), LoadError> {
    let mut baseline = Testbed::baseline(options)?;
    let plan = baseline.plan().clone();
    let closed = baseline.load(&Plan { rate: None, ..plan.clone() }, observer, None, as_native)?;
    Ok((closed, plan.rate.map(|_| baseline.load(&plan, observer, None, as_native)).transpose()?))
}

impl Testbed {
    /// Starts the local cluster, or takes the given servers. The options must have been checked.
    pub fn start(options: &Options, observer: &dyn Observer) -> Result<Testbed, LoadError> {
        let preload = match &options.script {
            Some(script) => script.preload.is_some() && options.preload != Preload::Never,
            None => options.preloads()?,
        };
        process::sharpen_timers();
        let mut system = SystemUnderTest::start(options, observer)?;
        let groups = system.prepare_groups(options, observer)?;
        if let Some(script) = &options.script {
            Upkeep::open(&system.all, options.user.as_deref(), &options.plan, &options.access)?
                .set_up(script)?;
        }
        system.silence(options.faults.silent_nodes);
        Ok(Testbed { options: options.clone(), system, groups, preload, host: None })
    }

    /// Starts the hardware baseline, which takes the same load with writes only.
    pub fn baseline(options: &Options) -> Result<Testbed, LoadError> {
        let mut plan = Plan { read_percent: 0, password: None, etcd: false, ..options.plan.clone() };
        if let Target::Local { native: true, .. } = options.target {
            // A native client merges the commands of all its connections into one stream.
            plan.in_flight = IN_FLIGHT_MAX.min(plan.connections * plan.in_flight);
            plan.connections = 1;
        }
        process::sharpen_timers();
        let durable = options.durability() != VOLATILE;
        let place = Place::choose(options.dir.as_deref(), !durable)?;
        let program = options.program.clone().map_or_else(local::own_program, Ok)?;
        let command_bytes = Workload::new(&plan, 0).write_bytes();
        let (dir, nodes) = (place.path().to_path_buf(), options.nodes());
        let pbft = match &options.target {
            Target::Local { protocol, set, .. } if protocol == "pbft" => Some(local::collect_from(set)),
            _ => None,
        };
        let baseline =
            Baseline::start(&BaselineOptions { program, dir, nodes, pbft, durable, command_bytes })?;
        let (endpoints, processes) = (vec![baseline.endpoint().to_string()], baseline.processes());
        let target = Target::Endpoints { endpoints: endpoints.clone(), processes: processes.clone() };
        let system = SystemUnderTest {
            endpoints,
            processes,
            _baseline: Some(baseline),
            place: Some(place),
            ..SystemUnderTest::default()
        };
        let options = options.for_baseline(plan, target);
        Ok(Testbed { options, system, groups: None, preload: false, host: None })
    }

    /// The load that the options ask for.
    pub fn plan(&self) -> &Plan {
        &self.options.plan
    }

    /// Runs one load with the faults that the options ask for.
    pub fn load(
        &mut self,
        plan: &Plan,
        observer: &mut dyn Observer,
        history: Option<&mut dyn HistoryRecorder>,
        as_native: AsNative,
    ) -> Result<Outcome, LoadError> {
        let has_setup = self.options.script.as_ref().is_some_and(|script| !script.setup.is_empty());
        let preloaded =
            if self.preload && has_setup { self.preload_and_index(plan, observer)? } else { None };
        let mut outcome = self.measure(plan, observer, history, as_native)?;
        outcome.report.preload = outcome.report.preload.or(preloaded);
        Ok(outcome)
    }

    /// Runs a script's preload, and waits until every server has indexed the keys.
    fn preload_and_index(
        &mut self,
        plan: &Plan,
        observer: &mut dyn Observer,
    ) -> Result<Option<Preloaded>, LoadError> {
        let infixes = self.options.topology.infixes();
        let (setup, Testbed { options, system, .. }) = (self.next_setup(&infixes), self);
        let user = options.user.as_deref();
        let setup = Setup { script: options.script.as_ref(), user, start: Some(&|| false), ..setup };
        let servers = (&system.endpoints[..], system.tls(&options.access));
        let measured = generate(
            (options, setup, plan),
            own_driver()?.as_mut(),
            servers,
            KilledAt::default(),
            observer,
            None,
        )?;
        for endpoint in system.all.chunks(1) {
            // A server that is down or has no search has no index to wait for.
            if let Ok(mut server) = Upkeep::open(endpoint, user, plan, &options.access) {
                let _ = server.await_indexes(observer);
            }
        }
        Ok(measured.preloaded)
    }

    fn measure(
        &mut self,
        plan: &Plan,
        observer: &mut dyn Observer,
        mut history: Option<&mut dyn HistoryRecorder>,
        as_native: AsNative,
    ) -> Result<Outcome, LoadError> {
        let infixes = self.options.topology.infixes();
        let setup = self.next_setup(&infixes);
        let Testbed { options, system, .. } = self;
        let setup = Setup { script: options.script.as_ref(), user: options.user.as_deref(), ..setup };
        let admins = system.cluster.as_ref().map_or_else(|| options.admins.clone(), Cluster::admins);
        let (mut watch, killed_at) =
            (Watch::new(&system.processes, (admins, plan, &options.access), observer), KilledAt::default());
        let killer =
            Killer { armed: options.kill_leader_at, leader: system.leader, killed_at: killed_at.clone() };
        watch.killer = Some(killer);
        let recoveries = system.watch_recoveries(options, &killed_at);
        (watch.attack, watch.delay) = (system.attack.clone(), system.leader_delay(options));
        let mut driver =
            system.cluster.as_ref().and_then(Cluster::native).map_or_else(own_driver, as_native)?;
        let disk = system.place.as_ref().and_then(|place| StallMonitor::of_disk(place.path()));
        let cores = StallMonitor::of_cores();
        let servers = (&system.endpoints[..], system.tls(&options.access));
        let generate = |observer: &mut dyn Observer| {
            let history = history.as_mut().map(|history| &mut **history as &mut dyn HistoryRecorder);
            generate((options, setup, plan), driver.as_mut(), servers, killed_at, observer, history)
        };
        let (measured, injected) =
            injector::during(system.cluster.as_mut(), &options.schedule, &mut watch, generate);
        let mut measured = measured?;
        let faults = schedule::assess(&options.schedule, &injected?, &measured.recorder);
        system.complete(&mut measured.recorder.details, watch.nodes.take(), options, plan)?;
        if let Some(history) = history {
            read_back(setup, plan, &system.all, &options.access, &measured.touched, history)?;
        }
        let [disk_standstills, core_standstills] = [disk, cores].map(|stall_monitor| stall_monitor?.end());
        // A native client ends before the nodes do.
        drop(driver);
        let [busy_recovery, idle_recovery] =
            recoveries.map(|recovery| recovery.map(Recovery::finish).transpose());
        measured.recovery = busy_recovery?.or(measured.recovery);
        let idle_recovery_ms = idle_recovery?.map(|time| time.as_secs_f64() * 1e3);
        watch.running_delay.take().map(RunningDelay::finish).transpose()?;
        let mut usage = watch.usage();
        // A killed node's CPU time can no longer be read, so the sum would be too low.
        usage.nodes = usage.nodes.filter(|_| !options.kills());
        let host =
            self.host.get_or_insert_with(|| Host::look(system.place.as_ref().map(Place::path))).clone();
        let report = Report {
            workload: options.describe(plan) + options.topology.order(),
            topology: self.groups.map(|groups| TopologyReport { idle_recovery_ms, ..groups }),
            endured: system.attack.as_ref().map(|attack| attack.evaluate(measured.recorder.ticks())),
            fault: options.faults.describe(options.is_leaderless()),
            disk_standstills,
            core_standstills,
            faults,
            ..with_details(
                options.report(plan, &measured, &usage, host),
                plan,
                &measured.recorder.details,
                options,
            )
        };
        measured.recorder.details.commands_per_s = report.achieved_per_s;
        Ok(Outcome { report, measured, started: usage.started })
    }

    /// Returns the generator's settings for the next load. Only the first load preloads the keys.
    fn next_setup<'a>(&mut self, infixes: &'a [String]) -> Setup<'a> {
        let Options { topology, mix, arrivals, .. } = self.options;
        Setup {
            preload: std::mem::take(&mut self.preload),
            infixes,
            is_bound: 1 < infixes.len() && self.groups.is_some_and(|groups| groups.direct_to_leaders),
            relaxed_order: topology.relaxed_order,
            read_mode: topology.read_mode,
            mix,
            arrivals,
            records_pauses: !self.options.schedule.is_empty(),
            ..Setup::PLAIN
        }
    }
}

/// Runs a load on this thread. If a *team* of several threads or remote agents generates it, this thread only
/// preloads.
fn generate(
    (options, setup, plan): (&Options, Setup, &Plan),
    driver: &mut dyn Driver,
    (endpoints, tls): (&[String], Option<Connector>),
    killed_at: KilledAt,
    observer: &mut dyn Observer,
    history: Option<&mut dyn HistoryRecorder>,
) -> Result<Measured, LoadError> {
    let mut layer = tls.clone().map(Layer::client);
    let driver: &mut dyn Driver = match &mut layer {
        Some(layer) => &mut layer.over(driver),
        None => driver,
    };
    let alone =
        |setup| generator::generate_with(setup, driver, plan, endpoints, killed_at, observer, history);
    if !options.team.is_used() || setup.start.is_some() {
        return Ok(alone(setup)?);
    }
    let preloaded =
        if setup.preload { alone(Setup { start: Some(&|| false), ..setup })?.preloaded } else { None };
    Ok(Measured { preloaded, ..options.team.generate(setup, plan, (endpoints, tls), observer)? })
}

/// Adds the figures that only the nodes and the remote load agents know.
fn with_details(mut report: Report, plan: &Plan, details: &Details, options: &Options) -> Report {
    let per_operation = |cores: f64| 1e6 * cores / report.achieved_per_s.max(1.0);
    report.stages = details.stages();
    if !options.team.agents.is_empty() {
        report.cpu_us_per_op.load = per_operation(details.generators.iter().map(|it| it.1).sum());
    }
    let Some(first) =
        details.nodes.first().map(|node| &node.description).filter(|_| !options.admins.is_empty())
    else {
        return report;
    };
    let classes = first["protocols"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(prefix, _)| plan.key_prefix.starts_with(*prefix));
    report.protocol =
        classes.max_by_key(|it| it.0.len()).and_then(|it| it.1.as_str()).unwrap_or("resp").into();
    report.nodes = first["nodes"].as_u64().unwrap_or(0) as usize;
    let weakest = details
        .nodes
        .iter()
        .filter_map(|node| node.description["durability"].as_str())
        .min_by_key(|name| *name != VOLATILE);
    report.durability = weakest.unwrap_or("unknown").into();
    report.cpu_us_per_op.nodes = report.cpu_us_per_op.nodes.or(details
        .nodes
        .iter()
        .map(|node| node.cores)
        .sum::<Option<f64>>()
        .map(per_operation));
    let memory = || details.nodes.iter().map(|node| node.resident_bytes);
    report.memory_bytes_per_node = Some(memory().map(|bytes| bytes / details.nodes.len() as u64).sum());
    report.memory_bytes_of_largest = memory().max();
    report
}

impl Outcome {
    /// Returns the report as text, including the nodes' own measurements.
    pub fn to_text(&self) -> String {
        let details = &self.measured.recorder.details;
        let rows = [details.rows(self.report.topology.is_none()), details.thread_rows()].concat();
        self.report.to_text() + &crate::report::table(&rows)
    }

    /// Returns the same as JSON.
    pub fn to_json(&self) -> serde_json::Value {
        self.measured.recorder.details.added_to(self.report.to_json())
    }
}

impl SystemUnderTest {
    /// Returns the TLS connector for the load, if it needs one. The hardware baseline and the native client
    /// speak plaintext.
    fn tls(&self, access: &Access) -> Option<Connector> {
        let is_plain = self._baseline.is_some() || self.cluster.as_ref().and_then(Cluster::native).is_some();
        access.connector().filter(|_| !is_plain && !self.endpoints.iter().all(|it| it.contains('/')))
    }

    /// Completes `details` after a load, with the nodes' samples and the recall of a script's searches.
    fn complete(
        &self,
        details: &mut Details,
        nodes: Option<Watcher>,
        options: &Options,
        plan: &Plan,
    ) -> Result<(), LoadError> {
        (details.nodes, details.gaps) = nodes.map(Watcher::finish).unwrap_or_default();
        // A local node is silent only because of a fault that was asked for.
        details.gaps.retain(|_| self.cluster.is_none());
        if let Some(script) = &options.script {
            details.recall =
                Upkeep::open(&self.all, options.user.as_deref(), plan, &options.access)?.recall(script)?;
        }
        Ok(())
    }

    fn start(options: &Options, observer: &dyn Observer) -> Result<SystemUnderTest, LoadError> {
        let topology = options.topology;
        match &options.target {
            Target::Endpoints { endpoints, processes } => Ok(SystemUnderTest {
                endpoints: endpoints.clone(),
                all: endpoints.clone(),
                processes: processes.clone(),
                ..SystemUnderTest::default()
            }),
            Target::Local { protocol: _, nodes, durability, spin, spread, set, wan, native, attack } => {
                let place = Place::choose(options.dir.as_deref(), durability == VOLATILE)?;
                let program = options.program.clone().map_or_else(local::own_program, Ok)?;
                let settings = ClusterOptions {
                    program,
                    dir: place.path().to_path_buf(),
                    nodes: *nodes,
                    durability: durability.clone(),
                    spin: *spin,
                    set: set.clone(),
                    wan: *wan,
                    native: *native,
                    attack: attack.clone(),
                    variant: options.plan.seed,
                    access: options.access.clone(),
                };
                let cluster = Cluster::start_with(&settings, topology)?;
                let leader = groups::await_all(&cluster, topology, options.is_leaderless(), observer)?;
                let mut endpoints = cluster.endpoints();
                let processes = cluster.processes();
                let leader_process = processes[leader];
                let mut all = endpoints.clone();
                endpoints.truncate(nodes / topology.region_count());
                // The load starts at the leader, and keeps the other endpoints in case it fails.
                endpoints.swap(0, leader);
                if !spread && options.kill_leader_at.is_none() && !options.is_leaderless() {
                    endpoints.truncate(1);
                }
                let attack = attack.as_ref().map(|name| {
                    let group = Group {
                        processes: &processes,
                        admins: &cluster.admins(),
                        leader,
                        access: &options.access,
                    };
                    let attack = Attack::amid(name, &group, options.plan.duration);
                    let is_spared = |node: &usize| attack.spares(processes[*node]);
                    endpoints = (0..*nodes).filter(is_spared).map(|node| all[node].clone()).collect();
                    all.clone_from(&endpoints);
                    attack
                });
                if let Some(native) = cluster.native() {
                    endpoints = vec![native.listen.display().to_string()];
                }
                Ok(SystemUnderTest {
                    endpoints,
                    all,
                    processes,
                    leader: Some(leader_process),
                    attack,
                    cluster: Some(cluster),
                    _baseline: None,
                    place: Some(place),
                })
            }
        }
    }

    /// Measures the local cluster at rest, if that was asked for, and directs the connections to the leaders of several groups.
    fn prepare_groups(
        &mut self,
        options: &Options,
        observer: &dyn Observer,
    ) -> Result<Option<TopologyReport>, LoadError> {
        let Options { topology, faults, .. } = *options;
        let (Target::Local { spread, native, attack, .. }, Some(cluster)) = (&options.target, &self.cluster)
        else {
            return Ok(None);
        };
        let (plan, busy_groups) = (&options.plan, topology.busy());
        let measure = |_| groups::at_rest(&self.processes, plan.warm_up, plan.duration, observer);
        let at_rest = topology.idle_groups.map(measure).transpose()?;
        let has_steady_leaders = !options.is_leaderless() && !faults.delay_leader;
        let is_aimed = !spread && !native && attack.is_none() && has_steady_leaders;
        let direct_to_leaders = match busy_groups {
            1 => is_aimed && options.kill_leader_at.is_none(),
            _ => is_aimed && topology.fits(plan) && faults.silent_nodes == 0,
        };
        if 1 < busy_groups && direct_to_leaders {
            let leaders = groups::leaders(&cluster.admins(), busy_groups, &options.access)?;
            self.leader = Some(self.processes[leaders[0]]);
            // Connection `c` starts at endpoint `c`, and moves to the next when it breaks.
            let first_choices = leaders.iter().cycle().take(plan.connections).map(|node| &self.all[*node]);
            self.endpoints = first_choices.chain(&self.all).cloned().collect();
        } else if (1 < busy_groups && attack.is_none()) || faults.delay_leader {
            self.endpoints.clone_from(&self.all);
        }
        let Topology { groups, partitions, shards, .. } = topology;
        let (idle_groups, idle_recovery_ms) = (topology.idle(), None);
        Ok(Some(TopologyReport {
            groups,
            partitions,
            busy_groups,
            idle_groups,
            shards,
            direct_to_leaders,
            at_rest,
            idle_recovery_ms,
        }))
    }

    /// Freezes the last `count` nodes that do not lead, and keeps the load away from them.
    fn silence(&mut self, count: usize) {
        let Some(cluster) = &self.cluster else { return };
        let nodes = self.processes.iter().zip(cluster.endpoints()).rev();
        for (id, silent) in nodes.filter(|(id, _)| Some(**id) != self.leader).take(count) {
            process::pause(*id);
            self.endpoints.retain(|endpoint| *endpoint != silent);
            self.all.retain(|endpoint| *endpoint != silent);
        }
    }

    fn leader_delay(&self, options: &Options) -> Option<LeaderDelay> {
        let Target::Local { wan: Some(shape), .. } = options.target else { return None };
        let cluster = self.cluster.as_ref().filter(|_| options.faults.delay_leader)?;
        Some(LeaderDelay::new(cluster, shape, options.capabilities()?))
    }

    /// Starts timing how long groups take to recover from `--kill-leader-at`: first the busy groups, if there
    /// are several, then the idle groups.
    fn watch_recoveries(&self, options: &Options, killed_at: &KilledAt) -> [Option<Recovery>; 2] {
        let topology = options.topology;
        let watch = |keys: Vec<String>| {
            let victim = options.kill_leader_at.and(self.leader).filter(|_| !keys.is_empty())?;
            // Probe through a node that survives. With fewer than three nodes, no quorum remains to recover.
            let mut nodes = self.processes.iter().zip(self.cluster.as_ref()?.endpoints());
            let (_, survivor) = nodes.find(|(id, endpoint)| **id != victim && self.all.contains(endpoint))?;
            (3 <= self.all.len())
                .then(|| Recovery::watch(survivor, keys, victim, killed_at.clone(), options.access.clone()))
        };
        [if 1 < topology.busy() { topology.busy_probes() } else { Vec::new() }, topology.idle_probes()]
            .map(watch)
    }
}

impl Options {
    /// Returns the capabilities of the local cluster's protocol.
    pub(super) fn capabilities(&self) -> Option<Capabilities> {
        let Target::Local { protocol, .. } = &self.target else { return None };
        ProtocolKind::named(protocol).map(ProtocolKind::capabilities)
    }

    fn is_leaderless(&self) -> bool {
        self.capabilities().is_some_and(Capabilities::is_leaderless)
    }

    pub(super) fn preloads(&self) -> Result<bool, LoadError> {
        let plan = &self.plan;
        let bytes = plan.keys.saturating_mul(plan.value_bytes as u64 + KEY_BYTES);
        // A verified run uses new key names each time, so every preload would stay in the user's store.
        let leaves_keys_behind = self.verify && matches!(self.target, Target::Endpoints { .. });
        match self.preload {
            Preload::Always if plan.etcd => {
                Err(LoadError::Usage("etcd:// does not support --preload always".to_string()))
            }
            Preload::Always => Ok(true),
            Preload::Never => Ok(false),
            Preload::Auto => Ok(0 < plan.read_percent && bytes <= PRELOAD_BYTES_MAX && !leaves_keys_behind),
        }
    }

    fn nodes(&self) -> usize {
        match &self.target {
            // The size of the baseline for servers that are not local.
            Target::Endpoints { endpoints, processes } => endpoints.len().max(processes.len()),
            Target::Local { nodes, .. } => *nodes,
        }
    }

    fn durability(&self) -> &str {
        match &self.target {
            Target::Endpoints { .. } => "unknown",
            Target::Local { durability, .. } => durability,
        }
    }

    /// The report of a load, without its faults and comparisons.
    fn report(&self, plan: &Plan, measured: &Measured, usage: &Usage, host: Host) -> Report {
        let achieved_per_s = measured.ok as f64 / plan.duration.as_secs_f64();
        let reads = measured.hits + measured.misses;
        let (value_bytes, value_sizes_vary) =
            self.script.as_ref().map_or((plan.value_bytes, false), |it| it.value_sizes(plan.value_bytes));
        Report {
            protocol: match &self.target {
                Target::Local { protocol, .. } => protocol,
                Target::Endpoints { .. } if plan.etcd => "etcd",
                Target::Endpoints { .. } => "resp",
            }
            .to_string(),
            nodes: self.nodes(),
            durability: self.durability().to_string(),
            links: match &self.target {
                Target::Local { wan, .. } => wan.map(|shape| shape.show()),
                Target::Endpoints { .. } => None,
            },
            workload_digest: self.script.as_ref().map(|script| script.digest.clone()),
            value_bytes,
            value_sizes_vary,
            connections: plan.connections,
            in_flight: plan.in_flight,
            offered_per_s: plan.rate,
            achieved_per_s,
            errors: measured.errors,
            indeterminate: measured.indeterminate,
            unanswered: measured.unanswered,
            read_hits: measured.hits,
            read_misses: measured.misses,
            hit_rate: (0 < reads).then(|| measured.hits as f64 / reads as f64),
            preload: measured.preloaded.clone(),
            latency_us: Latency::of(measured.recorder.total()),
            operations: OperationReport::all(&measured.recorder),
            cpu_us_per_op: usage.per_operation(measured.ok),
            memory_bytes_per_node: usage.memory.map(|(mean, _)| mean),
            memory_bytes_of_largest: usage.memory.map(|(_, largest)| largest),
            recovery_ms: measured.recovery.map(|time| time.as_secs_f64() * 1e3),
            error_texts: measured.texts.clone().into_iter().collect(),
            timeline: measured.recorder.ticks().iter().map(Moment::of).collect(),
            host,
            command: self.command.clone(),
            ..Report::default()
        }
    }
}

impl Topology {
    pub fn check(self, options: &Options) -> Result<(), LoadError> {
        let is_scripted = options.script.is_some();
        let (busy, all, keys) = (self.busy(), self.busy() + self.idle(), options.plan.keys);
        let problem = match &options.target {
            _ if GROUPS_MAX < all => {
                format!(
                    "these flags ask for {all} groups, but a cluster has at most {GROUPS_MAX}; lower them"
                )
            }
            _ if keys < u64::from(busy) => {
                format!("--keys is {keys}, but each of the {busy} groups needs a key; raise it")
            }
            _ if self.relaxed_order && options.plan.etcd => {
                "etcd:// has no CLIENT ORDER; omit --relaxed-order".to_owned()
            }
            _ if self.read_mode == ReadMode::Linearizable => return Ok(()),
            _ if options.plan.read_percent == 0 && !is_scripted => {
                "--read-mode has no effect without reads; add --reads 100".to_owned()
            }
            Target::Local { native: true, .. } => {
                "a native client has no read modes; omit --read-mode".to_owned()
            }
            _ if options.verify && self.read_mode.allows_stale() => {
                let mode = self.read_mode.name();
                format!(
                    "--verify checks linearizability, which {mode} reads do not have; omit it, or use --read-mode lease"
                )
            }
            _ => return Ok(()),
        };
        Err(LoadError::Usage(problem))
    }
}
