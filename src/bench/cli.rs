//! Arguments, progress output and result files of `quorate bench` and the hidden `quorate limit-node`.

mod modes;
mod remote;

pub use modes::{Summary, run_mode};

use super::arrivals::Arrivals;
use super::check::CASES;
use super::error::LoadError;
use super::generator::{Observer, Phase};
use super::ladder::{Announce, CONFIRMATION_STEPS_MAX};
use super::limit::node::{self, NodeOptions};
use super::objective::Objective;
use super::plan::{DURATION_MAX, Distribution, Plan, Preload, YCSB_SKEW};
use super::proxy::{Shape, profile};
use super::report::SloReport;
use super::run::{self, AsNative, Options, Outcome, Target};
use super::schedule::{Action, Fault};
use super::topology::Topology;
use super::workload::KEY_PREFIX;
use super::{etcd, saved};
use crate::history::HistoryRecorder;
use crate::run::faults::Faults;
use crate::units::grouped;
use crate::workload::choice::{Choice, operation_names};
use crate::workload::keys::parse_skew;
use crate::workload::mix::Mix;
use crate::workload::script::Script;
use clap::Args;
use clap::builder::PossibleValuesParser;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_consensus::attacks::{all_attacks, attack_named, attacks_on};
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_runtime::config::knobs::FLUSH_DELAY_MS_MAX;
use quorate_runtime::config::{Backend, units};
use quorate_runtime::io::entropy::{Entropy, SystemEntropy};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::io::{IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// What to measure, and how.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, group = clap::ArgGroup::new("remote").args(["endpoints", "config"]).multiple(true))]
pub struct BenchArgs {
    #[command(subcommand)]
    tool: Option<modes::Tool>,
    #[command(flatten)]
    remote: remote::Remote,
    /// Load these RESP servers instead of a local cluster (repeatable or comma-separated). With etcd://HOST:PORT, load etcd with Put
    /// requests
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT|PATH")]
    pub endpoints: Vec<String>,
    /// Process ids of these servers, if they run on this machine, to report their CPU time and memory
    #[arg(long, value_delimiter = ',', requires = "remote", value_name = "PID")]
    pub processes: Vec<u32>,
    /// Admin endpoints of these servers, to report their hardware, CPU, memory and time by stage
    #[arg(long, value_delimiter = ',', requires = "remote", value_name = "HOST:PORT")]
    admins: Vec<String>,
    /// Password for these servers
    #[arg(long, env = "QUORATE_PASSWORD", hide_env_values = true, requires = "remote")]
    pub password: Option<String>,
    /// Protocol of the local cluster [default: raft; pbft with --native or --attack]
    #[arg(long, value_name = "NAME", value_parser = default_class_protocols())]
    pub protocol: Option<String>,
    /// Number of nodes in the local cluster; with --regions, in each region, and 3 by default
    #[arg(
        long,
        default_value_t = 5,
        default_value_if("regions", clap::builder::ArgPredicate::IsPresent, "3")
    )]
    pub nodes: usize,
    #[command(flatten)]
    topology: Topology,
    /// Where the local cluster stores its data [default: the first real disk among the temporary directory, /var and the current directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// When the local cluster acknowledges a write: after a quorum has synced it, or without syncing
    #[arg(long, value_name = "WHEN", default_value = "quorum-sync", value_parser = ["quorum-sync", "none"])]
    pub durability: String,
    /// Make the local nodes busy-poll instead of sleeping
    #[arg(long)]
    pub spin: bool,
    /// Send load to all nodes, not only to the leaders. A protocol without a leader always does
    #[arg(long)]
    pub spread: bool,
    /// Use the native client of a Byzantine-tolerant protocol, which accepts a result once f+1 nodes return it
    #[arg(long, conflicts_with_all = ["remote", "wan", "spread"])]
    pub native: bool,
    /// Override a setting of the local nodes (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Add this time to every log sync of the local nodes, to imitate slower disks
    #[arg(long, value_name = "TIME", value_parser = parse_flush_delay, conflicts_with_all = ["remote", "limit"])]
    flush_delay: Option<Duration>,
    /// Let the leader have only one append in flight to each follower (raft, multi-paxos)
    #[arg(long, conflicts_with = "remote")]
    no_pipelining: bool,
    /// Give each command a log entry of its own, and each entry an append of its own
    #[arg(long, conflicts_with = "remote")]
    no_batching: bool,
    /// Simulate a network between the local nodes: rack, region, continent, world, or a one-way delay such as 50ms (50 ms +- 50 ms)
    #[arg(long, value_name = "NETWORK", value_parser = profile::parse, conflicts_with = "remote")]
    pub wan: Option<Shape>,
    /// Commands per second (open loop: latency counts from when a command is due), or `max` (closed loop)
    #[arg(long, default_value = "max", value_parser = parse_rate, value_name = "N|max")]
    pub rate: Rate,
    /// How commands are spread over time [default: even; bursty for --workload context]
    #[arg(long, value_enum, value_name = "HOW")]
    arrivals: Option<Arrivals>,
    /// ycsb-a, -b, -c, -d or -f; context; agent-memory (JSON and scripts); archive (ten times the cache); memories (seven kinds of search); vector-search (with its recall); or a TOML file. In place of --reads
    #[arg(long, value_parser = Choice::parse, value_name = "NAME|FILE", conflicts_with = "reads")]
    workload: Option<Choice>,
    /// Search for the highest rate that meets --slo, and confirm it in a long run
    #[arg(long, conflicts_with_all = ["rate", "verify", "attack", "kill_leader_at", "schedule", "delay_leader"])]
    ladder: bool,
    /// Length of the run that confirms a ladder's rate [default: ten steps, or forty if no node takes a snapshot in ten]
    #[arg(long, requires = "ladder", value_parser = units::duration_or_seconds, value_name = "TIME")]
    confirm: Option<Duration>,
    /// Latency objective, such as p99=20ms or p999=50ms,search:p99=10ms; a miss exits with 7 [default with --ladder: p999=100ms]
    #[arg(long, value_name = "[OPERATION:]PERCENTILE=TIME,...", value_parser = Objective::parse, conflicts_with = "attack")]
    slo: Option<Objective>,
    /// Test local clusters against the literature's figures, all or those named; a miss exits with 7
    #[arg(long, value_name = "NAME,...", num_args = 0..=1, value_delimiter = ',', conflicts_with_all = FIXED_BY_CHECK)]
    #[arg(value_parser = CASES.map(|case| case.protocol))]
    check: Option<Vec<String>>,
    /// Number of connections
    #[arg(long, short, default_value_t = 64)]
    pub connections: usize,
    /// Commands in flight per connection
    #[arg(long, short = 'P', default_value_t = 16)]
    pub in_flight: usize,
    /// Size of a value, like 256 or 1KiB [default: the workload's, or 256]
    #[arg(long, short = 'd', value_parser = |text: &str| units::size(text).map(|bytes| bytes as usize))]
    value_bytes: Option<usize>,
    /// Number of distinct keys [default: the workload's, or 100000]
    #[arg(long, value_parser = units::integer)]
    keys: Option<u64>,
    /// How keys are chosen [default: the workload's, or uniform]
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    /// Choose keys by a Zipf distribution with this exponent; 0 is uniform, and YCSB uses 0.99
    #[arg(long, value_name = "EXPONENT", value_parser = parse_skew, conflicts_with = "distribution")]
    skew: Option<f64>,
    /// Percentage of commands that are reads
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = units::percent)]
    pub reads: u8,
    /// When to write every key before the run, so that reads find values. Existing values are kept
    #[arg(long, value_enum, default_value_t = Preload::Auto, value_name = "WHEN")]
    preload: Preload,
    /// Open loop: consecutive commands sent on one connection [default: --in-flight]
    #[arg(long, value_name = "COMMANDS")]
    pub pipeline: Option<usize>,
    /// Time under load before measuring starts; with --ladder 500ms by default, for each step
    #[arg(default_value_if("ladder", "true", "500ms"))]
    #[arg(long, default_value = "2s", value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub warm_up: Duration,
    /// Time to measure; with --ladder 3s by default, for each step
    #[arg(default_value_if("ladder", "true", "3s"))]
    #[arg(long, short = 't', default_value = "10s", value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub duration: Duration,
    /// Seed for the commands, and for the variant of an --attack
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Also measure a baseline: the same number of processes doing only the protocol's disk and network I/O (Raft's, with --endpoints). It does not encrypt, so this turns peer.encrypt off
    #[arg(long)]
    pub limit: bool,
    /// Kill the leader of group 1, or without one node 1, this long after measuring starts, and report when writes resume
    #[arg(long, value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub kill_leader_at: Option<Duration>,
    /// Inject a fault while measuring, such as kill@3s+2s or pause:follower@5s (repeatable). KIND is kill, pause, partition (a network
    /// split) or slow-disk[=DELAY]; NODE is leader (the default), follower or an id. Without LENGTH it lasts to the end
    #[arg(long = "fault", value_name = "KIND[:NODE]@TIME[+LENGTH]", value_parser = Fault::parse, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["remote", "attack", "kill_leader_at", "silent_nodes", "delay_leader"])]
    schedule: Vec<Fault>,
    #[command(flatten)]
    faults: Faults,
    /// Make f nodes Byzantine during the middle third of the run, while the load goes through the others. With several names or `all`,
    /// each attack gets a new cluster. Needs a binary built with the cargo feature `byzantine`
    #[arg(long, value_name = "NAME,...|all", value_parser = attack_parser(), value_delimiter = ',')]
    #[arg(conflicts_with_all = ["remote", "kill_leader_at"])]
    pub attack: Vec<String>,
    /// Record the history, read every key back, and check linearizability (exit 7: violation, 8: undecided). Add --reads to detect stale
    /// reads
    #[arg(long)]
    pub verify: bool,
    /// Directory for report.json, report.html and the HdrHistogram files
    #[arg(long, default_value = "bench-results", value_name = "DIR")]
    pub results: PathBuf,
    /// Do not write result files
    #[arg(long, conflicts_with = "results")]
    pub no_results: bool,
    /// Run the local nodes from this quorate binary
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    pub program: Option<PathBuf>,
    /// Which of several this is, for its progress
    #[arg(skip)]
    turn: String,
}

/// The arguments that would change what `--check` tests.
const FIXED_BY_CHECK: [&str; 25] = [
    "remote",
    "protocol",
    "nodes",
    "groups",
    "partitions",
    "durability",
    "native",
    "wan",
    "rate",
    "arrivals",
    "workload",
    "ladder",
    "slo",
    "connections",
    "in_flight",
    "pipeline",
    "value_bytes",
    "reads",
    "limit",
    "kill_leader_at",
    "schedule",
    "silent_nodes",
    "delay_leader",
    "attack",
    "verify",
];

/// The parser of `--protocol`. It accepts `eventual` and `hierarchical`, hidden, only so that a later error
/// can explain why the default class cannot have them.
pub fn default_class_protocols() -> PossibleValuesParser {
    let is_refused = |name| {
        ProtocolKind::named(name)
            .map(|kind| kind.capabilities())
            .is_some_and(|it| it.is_eventual() || it.needs_regions())
    };
    PossibleValuesParser::new(
        ProtocolKind::NAMES.map(|name| clap::builder::PossibleValue::new(name).hide(is_refused(name))),
    )
}

fn parse_flush_delay(text: &str) -> Result<Duration, String> {
    let max = Duration::from_millis(FLUSH_DELAY_MS_MAX);
    let delay = units::parse_duration(text).filter(|delay| *delay <= max);
    delay.ok_or_else(|| {
        format!("it must be a time up to {} with its unit, such as 2ms", units::show_duration(max))
    })
}

/// The rate at which commands are offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rate {
    /// A closed loop: each reply triggers the next command.
    Max,
    /// A fixed number of commands per second.
    PerSecond(u64),
}

/// Reads the value of `--rate`.
pub fn parse_rate(text: &str) -> Result<Rate, String> {
    if text.eq_ignore_ascii_case("max") {
        return Ok(Rate::Max);
    }
    let digits = text.replace(['_', ','], "");
    digits.parse().map(Rate::PerSecond).map_err(|_| format!("{text:?} is not a whole number or `max`"))
}

/// The attack name that selects every attack in turn.
const ALL_ATTACKS: &str = "all";

fn attack_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(all_attacks().into_iter().map(|attack| attack.name()).chain([ALL_ATTACKS]))
}

impl BenchArgs {
    /// Returns the settings for the local cluster's nodes.
    fn settings(&self) -> Vec<String> {
        let delay = self.flush_delay.map(|delay| format!("log.flush_delay={}", units::show_duration(delay)));
        let mut set: Vec<String> = delay.into_iter().collect();
        if self.no_pipelining {
            set.push("raft.window_appends=1".into());
        }
        if self.no_batching {
            set.extend(["client.batch_bytes_max=0".into(), "raft.max_log_entries_per_append=1".into()]);
        }
        if self.script().is_some_and(|script| script.name == "archive") {
            set.push(format!(
                "store.cache_bytes={}",
                self.keys().saturating_mul(self.value_bytes() as u64) / 10
            ));
        }
        set.extend_from_slice(&self.set);
        if self.protocol() != "raft" {
            set.push(format!("group.protocol={}", self.protocol()));
        }
        set
    }
    /// Returns the protocol of the local cluster.
    fn protocol(&self) -> &str {
        let needed = if self.needs_byzantine() { "pbft" } else { "raft" };
        self.protocol.as_deref().unwrap_or(needed)
    }
    /// Only a Byzantine-tolerant protocol has native clients and attacks.
    fn needs_byzantine(&self) -> bool {
        self.native || !self.attack.is_empty()
    }
    fn mix(&self) -> Option<Mix> {
        self.workload.as_ref()?.mix
    }

    fn script(&self) -> Option<&Script> {
        self.workload.as_ref()?.script.as_ref()
    }

    fn keys(&self) -> u64 {
        self.keys.or_else(|| self.workload.as_ref()?.keys()).unwrap_or(100_000)
    }

    fn value_bytes(&self) -> usize {
        self.value_bytes.or_else(|| self.workload.as_ref()?.value_bytes()).unwrap_or(256)
    }

    fn skew(&self) -> f64 {
        let named = self.distribution.map(|it| if it == Distribution::Zipf { YCSB_SKEW } else { 0.0 });
        self.skew.or(named).or_else(|| self.script()?.skew).unwrap_or(0.0)
    }

    fn arrivals(&self) -> Arrivals {
        let usual = if self.mix() == Some(Mix::Context) { Arrivals::Bursty } else { Arrivals::Even };
        self.arrivals.or_else(|| self.script()?.bursts.map(Arrivals::InBursts)).unwrap_or(usual)
    }

    /// Rounds a time up to whole periods of the workload's bursts, because only those have the mean rate.
    fn whole_periods(&self, time: Duration) -> Duration {
        let Arrivals::InBursts(bursts) = self.arrivals() else { return time };
        bursts
            .every
            .saturating_mul(time.as_nanos().div_ceil(bursts.every.as_nanos()).try_into().unwrap_or(u32::MAX))
    }

    /// Checks what the other flags say about the workload.
    fn check_workload(&self) -> Result<(), String> {
        let names = operation_names(self.script());
        if let Some(unknown) = self.slo.iter().flat_map(Objective::operations).find(|it| !names.contains(it))
        {
            return Err(format!(
                "--slo names the operation {unknown:?}, which is unknown; use {}",
                names.join(", ")
            ));
        }
        let step = self.whole_periods(self.duration);
        let longest = self.confirm.unwrap_or(step.saturating_mul(CONFIRMATION_STEPS_MAX));
        if self.ladder && (longest < self.duration || DURATION_MAX < self.whole_periods(longest)) {
            let [longest, step] = [longest, step].map(units::show_duration);
            return Err(format!(
                "a confirmation would take {longest}; give --confirm from one step, {step}, to a day"
            ));
        }
        self.workload.iter().filter(|_| self.value_bytes.is_some()).try_for_each(Choice::check_value_bytes)
    }

    /// Refuses flags that would have no effect.
    fn check_effects(&self) -> Result<(), String> {
        let is_slow_disk = |fault: &Fault| matches!(fault.action, Action::SlowDisk(_));
        let delays_syncs = self.flush_delay.is_some() || self.schedule.iter().any(is_slow_disk);
        if self.arrivals == Some(Arrivals::Poisson) && self.rate == Rate::Max && !self.ladder {
            Err("--arrivals poisson needs an open loop; add --rate N".into())
        } else if self.no_pipelining && !["raft", "multi-paxos"].contains(&self.protocol()) {
            Err(format!(
                "--no-pipelining applies to raft and multi-paxos, not to {}; omit it",
                self.protocol()
            ))
        } else if self.topology.regions.is_some() && (self.faults.delay_leader || !self.schedule.is_empty()) {
            Err("--fault and --delay-leader do not apply to --regions; use --kill-leader-at".into())
        } else if self.protocol_kind().capabilities().is_eventual() {
            Err("--protocol cannot be eventual, which only a class of its own can have; load such a class with --config FILE --prefix PREFIX".into())
        } else if self.mix().is_some() && self.skew() != 0.0 {
            Err("this --workload chooses its keys itself; omit --distribution and --skew".into())
        } else if delays_syncs && self.durability == "none" {
            Err("a slow disk has no effect with --durability none; omit that".into())
        } else {
            Ok(())
        }
    }
    fn check(&self) -> Result<(), LoadError> {
        self.check_effects().and_then(|()| self.check_workload()).map_err(LoadError::Usage)?;
        let is_byzantine =
            ProtocolKind::named(self.protocol()).is_some_and(|kind| kind.capabilities().is_byzantine());
        if self.needs_byzantine() && !is_byzantine {
            let what = if self.native { "--native" } else { "--attack" };
            return Err(LoadError::Usage(format!(
                "{what} needs a {} group; omit --protocol {}",
                ProtocolKind::names_with(Capabilities::is_byzantine),
                self.protocol()
            )));
        }
        let check = |name: &String| attack_named(self.protocol_kind(), name).map(drop);
        let mut named = self.attack.iter().filter(|name| *name != ALL_ATTACKS);
        named.try_for_each(check).map_err(|why| LoadError::Usage(format!("--attack: {why}")))
    }
    fn protocol_kind(&self) -> ProtocolKind {
        ProtocolKind::named(self.protocol()).unwrap_or(ProtocolKind::DEFAULT)
    }
    /// Returns the arguments for one run per attack, if several attacks were selected.
    pub fn of_each_attack(&self) -> Option<Vec<BenchArgs>> {
        // Only a native client sees the replies of the stores.
        let played =
            attacks_on(self.protocol_kind()).filter(|attack| self.native || !attack.falsifies_replies());
        let named = match self.attack.iter().any(|name| name == ALL_ATTACKS) {
            true => played.map(|attack| attack.name().to_string()).collect(),
            false => self.attack.clone(),
        };
        let count = named.len();
        let one = |(place, name)| {
            let turn = format!("{name}, {} of {count}: ", place + 1);
            BenchArgs { attack: vec![name], turn, ..self.clone() }
        };
        (1 < count).then(|| named.into_iter().enumerate().map(one).collect())
    }
    /// Converts the arguments to the options of a run.
    pub(crate) fn options(&self) -> Result<Options, LoadError> {
        Ok(Options {
            plan: self.plan(),
            target: self.target(),
            dir: self.dir.clone(),
            limit: self.limit,
            kill_leader_at: self.kill_leader_at,
            verify: self.verify,
            program: self.program.clone(),
            command: command_line(),
            preload: self.preload,
            topology: self.topology,
            faults: self.faults,
            schedule: self.schedule.clone(),
            mix: self.mix(),
            arrivals: self.arrivals(),
            admins: self.admins.clone(),
            access: self.remote.access.clone(),
            script: self.script().cloned(),
            user: self.remote.user.clone(),
            team: self.remote.team()?,
        })
    }

    fn target(&self) -> Target {
        let is_split = |fault: &Fault| fault.action == Action::Split;
        let needs_proxy = self.faults.delay_leader || self.schedule.iter().any(is_split);
        if self.endpoints.is_empty() {
            Target::Local {
                protocol: self.topology.across.map_or(self.protocol(), |it| it.name()).to_string(),
                nodes: self.nodes.saturating_mul(self.topology.region_count()),
                durability: self.durability.clone(),
                spin: self.spin,
                // Any node may fail, so the load must know the others.
                spread: self.spread || !self.schedule.is_empty(),
                set: self.settings(),
                wan: self.wan.or(needs_proxy.then(Shape::default)),
                native: self.native,
                attack: self.attack.first().cloned(),
            }
        } else {
            let endpoints = self.endpoints.iter();
            let endpoints =
                endpoints.map(|e| e.strip_prefix(etcd::SCHEME).unwrap_or(e).to_string()).collect();
            Target::Endpoints { endpoints, processes: self.processes.clone() }
        }
    }

    fn plan(&self) -> Plan {
        let is_etcd = self.endpoints.iter().any(|endpoint| endpoint.starts_with(etcd::SCHEME));
        Plan {
            connections: self.connections,
            in_flight: self.in_flight,
            pipeline: self.pipeline.unwrap_or(self.in_flight),
            value_bytes: self.value_bytes(),
            keys: self.keys(),
            key_prefix: self.key_prefix(),
            skew: self.skew(),
            read_percent: self.mix().map_or(self.reads, Mix::read_percent),
            rate: match self.rate {
                Rate::Max => None,
                Rate::PerSecond(rate) => Some(rate),
            },
            warm_up: self.warm_up,
            duration: self.whole_periods(self.duration),
            seed: self.seed,
            password: self.password.clone(),
            etcd: is_etcd,
        }
    }
}

impl BenchArgs {
    /// Returns the key prefix. A checked history needs keys that start absent, which on existing servers is
    /// certain only for a fresh prefix.
    fn key_prefix(&self) -> String {
        let namespace = self.remote.namespace();
        match self.script() {
            // Keys left by other workloads have other types, and vectors left by other sizes would distort
            // the recall.
            Some(script) => {
                format!("{}{}-{}:", namespace.unwrap_or(KEY_PREFIX.into()), script.name, self.keys())
            }
            None if self.verify && !self.endpoints.is_empty() => {
                format!("{}verify:{:016x}:", namespace.unwrap_or_default(), SystemEntropy.seed())
            }
            None => namespace.unwrap_or(KEY_PREFIX.into()),
        }
    }
}

/// Returns the command line with the password masked.
fn command_line() -> String {
    let mut args: Vec<String> = std::env::args().collect();
    if let Some(first) = args.first_mut() {
        *first =
            Path::new(first).file_name().map_or(first.clone(), |name| name.to_string_lossy().into_owned());
    }
    let mut hide = false;
    for arg in &mut args {
        if hide {
            *arg = "***".to_string();
        } else if arg.starts_with("--password=") {
            *arg = "--password=***".to_string();
        }
        hide = arg == "--password";
    }
    args.join(" ")
}

/// Runs a bench; the caller writes its files and prints the report.
pub fn run(
    args: &BenchArgs,
    history: Option<&mut dyn HistoryRecorder>,
    as_native: AsNative,
) -> Result<Outcome, LoadError> {
    args.check()?;
    let mut progress = Progress::new(&args.turn);
    let options = args.options()?;
    let mut outcome = run::run(&options, &mut progress, history, as_native)?;
    if let Some(objective) = &args.slo {
        let missed = objective.missed(
            &outcome.report,
            options.plan.duration.as_secs_f64(),
            outcome.measured.succeeded,
        );
        outcome.report.slo = Some(SloReport { objective: objective.to_string(), missed });
    }
    Ok(outcome)
}

/// Writes all result files into `dir`.
pub fn write_files(dir: &Path, outcome: &Outcome) -> Result<(), LoadError> {
    saved::write(dir, &outcome.report, &outcome.measured.recorder, outcome.started)
}

/// A progress bar, shown only on a terminal.
struct Progress {
    bar: ProgressBar,
    /// The prefix of the progress message, which names the run when there are several.
    turn: String,
}

/// Set by the first Ctrl-C or SIGTERM, so that the local cluster and its files are removed and no further run
/// starts. A second signal ends the process.
static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // If registration fails, the signal keeps its default action and ends the process.
        let _ = flag::register_conditional_default(signal, interrupted.clone());
        let _ = flag::register(signal, interrupted.clone());
    }
    interrupted
});

impl Progress {
    fn new(turn: &str) -> Progress {
        Backend::from_environment().take_warning().inspect(|what| eprintln!("quorate: warning: {what}"));
        let bar =
            if std::io::stderr().is_terminal() { ProgressBar::new(1000) } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("{msg:>12} [{bar:20}] {percent:>3} %  {prefix}");
        bar.set_style(style.expect("the template is a constant"));
        bar.set_message(format!("{turn}starting"));
        LazyLock::force(&INTERRUPTED);
        Progress { bar, turn: turn.to_string() }
    }
}

impl Announce for Progress {
    fn announce(&mut self, name: &str) {
        self.turn = format!("{name}: ");
    }
}

impl Observer for Progress {
    fn phase(&mut self, phase: Phase) {
        let message = match phase {
            Phase::WarmUp => "warming up",
            Phase::Measure => "measuring",
            Phase::Drain => "draining",
            Phase::Done => return self.bar.finish_and_clear(),
        };
        self.bar.reset();
        self.bar.set_prefix("");
        self.bar.set_message(format!("{}{message}", self.turn));
    }

    fn progress(&mut self, thousandths: u64, per_second: u64) {
        self.bar.set_prefix(format!("{}/s", grouped(per_second as f64)));
        self.bar.set_position(thousandths);
    }

    fn preloading(&mut self, done: u64, total: u64) {
        if done == 0 {
            self.bar.reset();
            self.bar.set_message(format!("{}preloading", self.turn));
            self.bar.set_prefix(format!("{} keys", grouped(total as f64)));
        }
        self.bar.set_position(done * 1000 / total);
    }

    fn indexing(&mut self, share: f64) {
        self.bar.reset();
        self.bar.set_message(format!("{}indexing", self.turn));
        self.bar.set_position((share * 1e3) as u64);
    }

    fn is_interrupted(&self) -> bool {
        INTERRUPTED.load(Ordering::Relaxed)
    }
}

/// One process of the hardware baseline; `bench --limit` starts them.
#[derive(Args, Clone, Debug)]
pub struct LimitNodeArgs {
    /// Address to listen on
    #[arg(long)]
    listen: String,
    /// Number of baseline processes
    #[arg(long)]
    nodes: usize,
    /// Address of another process; the process that is given all others is the leader
    #[arg(long = "peer")]
    peers: Vec<String>,
    /// Use PBFT's message pattern, with a vote collector from this group size on [default: Raft's pattern]
    #[arg(long, value_name = "COLLECT_FROM")]
    pbft: Option<usize>,
    /// Log file [default: none, nothing is durable]
    #[arg(long)]
    file: Option<PathBuf>,
    /// Size of a command in bytes
    #[arg(long)]
    command_bytes: usize,
}

/// Runs a baseline process until its standard input closes.
pub fn run_limit_node(args: &LimitNodeArgs) -> Result<(), LoadError> {
    let options = NodeOptions {
        listen: args.listen.clone(),
        nodes: args.nodes,
        peers: args.peers.clone(),
        pbft: args.pbft,
        file: args.file.clone(),
        command_bytes: args.command_bytes.max(1),
    };
    let serve = |address: &str, stop: node::Stop| {
        // If the write fails, the parent is gone and standard input closes too.
        let _ = writeln!(std::io::stdout(), "ready {address}");
        std::thread::spawn(move || {
            let mut sink = [0; 64];
            while std::io::stdin().read(&mut sink).is_ok_and(|count| 0 < count) {}
            stop.stop();
        });
    };
    node::run(options, serve).map_err(|error| LoadError::Child {
        what: format!("a baseline process of --limit failed: {error}"),
        cure: "run the bench again, or without --limit".to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn parse(words: &str) -> Result<BenchArgs, clap::Error> {
        Command::try_parse_from(words.split(' ')).map(|command| command.args)
    }

    #[test]
    fn arguments_become_a_plan() {
        let args = parse(
            "bench --rate 10_000 -c 3 -P 4 -d 64 --reads 20 -t 1500ms --warm-up 1m --distribution zipf",
        )
        .unwrap();
        let options = args.options().unwrap();
        assert_eq!((options.plan.rate, options.plan.pipeline), (Some(10_000), 4));
        assert_eq!((options.plan.connections, options.plan.in_flight, options.plan.value_bytes), (3, 4, 64));
        assert_eq!(
            (options.plan.duration, options.plan.warm_up),
            (Duration::from_millis(1500), Duration::from_secs(60))
        );
        assert!(matches!(options.target, Target::Local { nodes: 5, .. }));
        let args = parse("bench --endpoints a:1,b:2 --processes 7").unwrap();
        assert!(matches!(args.target(), Target::Endpoints { endpoints, .. } if endpoints == ["a:1", "b:2"]));
        assert_eq!(args.rate, Rate::Max);
        let args = parse("bench --attack all --nodes 4").unwrap();
        let each = args.of_each_attack().expect("each in turn");
        assert!(each.iter().any(|one| one.attack == ["equivocating"]));
        assert!(each.iter().all(|one| one.protocol() == "pbft" && one.of_each_attack().is_none()));
        let named = parse("bench --attack silent,slow").unwrap().of_each_attack().expect("one after another");
        assert_eq!(named.into_iter().flat_map(|one| one.attack).collect::<Vec<_>>(), ["silent", "slow"]);
        let each = parse("bench --protocol honeybadger --attack all").unwrap().of_each_attack().unwrap();
        assert!(
            each.iter().any(|one| one.attack == ["bad-shares"]) && each.iter().all(|one| one.check().is_ok())
        );
        let error = parse("bench --attack bad-shares").unwrap().check().unwrap_err().to_string();
        assert!(error.contains("pbft has no attack \"bad-shares\"; the attacks are silent"), "{error}");
    }

    #[test]
    fn switches_become_settings_and_a_ladder_has_short_steps() {
        let args =
            parse("bench --no-pipelining --no-batching --flush-delay 2ms --set log.flush_delay=3ms").unwrap();
        let mut layers = quorate_runtime::config::Layers::default();
        for setting in args.settings() {
            let (key, value) = setting.split_once('=').unwrap();
            layers.add_flag("--set", key, value).unwrap();
        }
        let value = |key: &str| layers.all().find(|(knob, ..)| knob.key == key).unwrap().1.unwrap();
        assert_eq!(["raft.window_appends", "log.flush_delay"].map(value), ["1", "3ms"]);
        let times = |words| {
            parse(words).map(|args| [args.warm_up, args.duration].map(|time| time.as_millis())).unwrap()
        };
        let cases = ["bench", "bench --ladder", "bench --ladder -t 1s"];
        assert_eq!(cases.map(times), [[2000, 10_000], [500, 3000], [500, 1000]]);
        assert_eq!(parse("bench --workload context").unwrap().options().unwrap().arrivals, Arrivals::Bursty);
        assert_eq!(parse("bench --check").unwrap().check, Some(Vec::new()));
    }

    #[test]
    fn flags_that_do_not_fit_together_are_named() {
        for (flags, expected) in [
            ("--arrivals poisson", "add --rate"),
            ("--no-pipelining --protocol pbft", "not to pbft"),
            ("--fault slow-disk@1s --durability none", "no effect"),
            ("--fault kill:6@1s", "ids are 1 to 5"),
            ("--workload context --keys 20 --groups 2", "needs 32"),
            ("--workload context --verify", "bulk operations"),
            ("--workload memories --slo near:p99=1s", "use nearest, nearest-by-tag"),
            ("--workload ycsb-a --skew 2", "omit --distribution and --skew"),
            ("--ladder --confirm 1s", "from one step, 3s"),
            ("--workload ycsb-a --endpoints etcd://a:1", "omit --workload"),
        ] {
            let args = parse(&format!("bench {flags}")).unwrap();
            let error = args.check().and_then(|()| args.options()?.check()).unwrap_err();
            assert!(error.to_string().contains(expected), "{flags}: {error}");
        }
    }

    #[test]
    fn keys_are_preloaded_for_reads_unless_that_would_fill_a_server() {
        for (flags, expected) in [
            ("--reads 0", false),
            ("--reads 50", true),
            ("--reads 50 --verify", true),
            ("--reads 50 --endpoints a:1", true),
            ("--reads 50 --endpoints a:1 --verify", false),
            ("--reads 50 --keys 1000000000", false),
            ("--reads 50 --keys 1000000000 --preload always", true),
            ("--reads 50 --preload never", false),
        ] {
            let args = parse(&format!("bench {flags}")).unwrap();
            assert_eq!(args.options().unwrap().preloads().unwrap(), expected, "{flags}");
        }
    }

    #[test]
    fn durations_accept_units_or_plain_seconds() {
        for (text, millis) in
            [("250ms", 250), ("3s", 3000), ("1.5", 1500), ("2m", 120_000), ("2min", 120_000)]
        {
            assert_eq!(units::duration_or_seconds(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn invalid_arguments_are_refused() {
        for words in [
            "bench --rate fast",
            "bench -t 3x",
            "bench -t 1.m",
            "bench --durability some",
            "bench --processes 7",
            "bench --attack rude",
            "bench --groups 0",
            "bench --partitions 16385",
            "bench --idle-groups 65536",
            "bench --shards 65",
            "bench --groups 2 --endpoints a:1",
            "bench --protocol zab",
            "bench --delay-leader --silent-nodes 1",
            "bench --silent-nodes 1 --endpoints a:1",
            "bench --read-mode bounded",
            "bench --workload ycsb-e",
            "bench --workload ycsb-a --reads 5",
            "bench --ladder --rate 5",
            "bench --check --nodes 3",
            "bench --check paxos",
            "bench --flush-delay 5",
            "bench --fault kill@1s --endpoints a:1",
            "bench --nodes 3 diff a b",
        ] {
            assert!(parse(words).is_err(), "{words}");
        }
        for (words, what) in
            [("--protocol raft --native", "--native"), ("--protocol raft --attack all", "--attack")]
        {
            let error = parse(&format!("bench {words}")).unwrap().check().unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{what} needs a pbft")) && error.ends_with("omit --protocol raft")
            );
        }
    }
}
