//! `quorate bench` and the hidden `quorate limit-node`: arguments, progress, files.

use super::error::LoadError;
use super::etcd;
use super::faults::Faults;
use super::generator::{Observer, Phase};
use super::limit::node::{self, NodeOptions};
use super::page::page;
use super::plan::{Distribution, Plan, Preload};
use super::proxy::{Shape, profile};
use super::run::{self, AsNative, Options, Outcome, Target};
use super::topology::Topology;
use super::witness::Witness;
use super::words::grouped;
use super::workload::KEY_PREFIX;
use clap::Args;
use clap::builder::PossibleValuesParser;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_core::protocol::{Capabilities, ProtocolKind};
use quorate_node::liar::{all_attacks, attack_named, attacks_on};
use quorate_runtime::config::units;
use quorate_runtime::io::entropy::{Entropy, SystemEntropy};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::io::{BufWriter, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// What to measure, and how.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    /// Load these RESP servers instead of a local cluster (repeatable or comma-separated). With etcd://HOST:PORT, load etcd with Put
    /// requests
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT|PATH")]
    pub endpoints: Vec<String>,
    /// Process ids of these servers, if they run on this machine, to report their CPU time and memory
    #[arg(long, value_delimiter = ',', requires = "endpoints", value_name = "PID")]
    pub processes: Vec<u32>,
    /// Password for these servers
    #[arg(long, env = "QUORATE_PASSWORD", hide_env_values = true, requires = "endpoints")]
    pub password: Option<String>,
    /// Protocol of the local cluster [default: raft; pbft with --native or --attack]
    #[arg(long, value_name = "NAME", value_parser = ProtocolKind::NAMES)]
    pub protocol: Option<String>,
    /// Number of nodes in the local cluster
    #[arg(long, default_value_t = 5)]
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
    #[arg(long, conflicts_with_all = ["endpoints", "wan", "spread"])]
    pub native: bool,
    /// Override a setting of the local nodes (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Simulate a network between the local nodes: rack, region, continent, world, or a one-way delay such as 50ms (50 ms +- 50 ms)
    #[arg(long, value_name = "NETWORK", value_parser = profile::parse, conflicts_with = "endpoints")]
    pub wan: Option<Shape>,
    /// Commands per second (open loop: latency counts from when a command is due), or `max` (closed loop)
    #[arg(long, default_value = "max", value_parser = parse_rate, value_name = "N|max")]
    pub rate: Rate,
    /// Number of connections
    #[arg(long, short, default_value_t = 64)]
    pub connections: usize,
    /// Commands in flight per connection
    #[arg(long, short = 'P', default_value_t = 16)]
    pub in_flight: usize,
    /// Size of a value in bytes
    #[arg(long, short = 'd', default_value_t = 256)]
    pub value_bytes: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// How keys are chosen
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub distribution: Distribution,
    /// Percentage of commands that are reads
    #[arg(long, default_value_t = 0, value_name = "PERCENT")]
    pub reads: u8,
    /// When to write every key before the run, so that reads find values. Existing values are kept
    #[arg(long, value_enum, default_value_t = Preload::Auto, value_name = "WHEN")]
    preload: Preload,
    /// Open loop: consecutive commands sent on one connection [default: --in-flight]
    #[arg(long, value_name = "COMMANDS")]
    pub pipeline: Option<usize>,
    /// Time under load before measuring starts
    #[arg(long, default_value = "2s", value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub warm_up: Duration,
    /// Time to measure
    #[arg(long, short = 't', default_value = "10s", value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub duration: Duration,
    /// Seed for the commands, and for the variant of an --attack
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Also measure a baseline: the same number of processes doing only the protocol's disk and network I/O (Raft's, with --endpoints)
    #[arg(long)]
    pub limit: bool,
    /// Kill the leader of group 1, or without one node 1, this long after measuring starts, and report when writes resume
    #[arg(long, value_parser = units::duration_or_seconds, value_name = "TIME")]
    pub kill_leader_at: Option<Duration>,
    #[command(flatten)]
    faults: Faults,
    /// Make f nodes Byzantine during the middle third of the run, while the load goes through the others. With several names or `all`,
    /// each attack gets a new cluster. Needs a binary built with the cargo feature `byzantine`
    #[arg(long, value_name = "NAME,...|all", value_parser = attack_parser(), value_delimiter = ',')]
    #[arg(conflicts_with_all = ["endpoints", "kill_leader_at"])]
    pub attack: Vec<String>,
    /// Record the history, read every key back, and check linearizability (exit 7: violation, 8: undecided). Add --reads to detect stale
    /// reads
    #[arg(long)]
    pub verify: bool,
    /// Directory for report.json, latency.hlog, latency.hgrm and report.html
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

/// The rate at which commands are offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rate {
    /// As fast as answers come.
    Max,
    /// A fixed number of commands per second.
    PerSecond(u64),
}

fn parse_rate(text: &str) -> Result<Rate, String> {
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
    /// The settings of its own nodes.
    fn settings(&self) -> Vec<String> {
        let mut set = self.set.clone();
        if self.protocol() != "raft" {
            set.push(format!("group.protocol={}", self.protocol()));
        }
        set
    }
    /// What the group of its own cluster obeys.
    fn protocol(&self) -> &str {
        let needed = if self.needs_byzantine() { "pbft" } else { "raft" };
        self.protocol.as_deref().unwrap_or(needed)
    }
    /// Only a Byzantine-tolerant protocol has native clients and attacks.
    fn needs_byzantine(&self) -> bool {
        self.native || !self.attack.is_empty()
    }
    fn check(&self) -> Result<(), LoadError> {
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
    /// Each bench of one attack, if several are meant.
    pub fn of_each_attack(&self) -> Option<Vec<BenchArgs>> {
        // Only a native client is told what stores reply.
        let played = attacks_on(self.protocol_kind()).filter(|attack| self.native || !attack.is_of_a_store());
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
    /// The bench that these arguments mean.
    pub fn options(&self) -> Options {
        let target = if self.endpoints.is_empty() {
            Target::Local {
                protocol: self.protocol().to_string(),
                nodes: self.nodes,
                durability: self.durability.clone(),
                spin: self.spin,
                spread: self.spread,
                set: self.settings(),
                // The proxy holds the leader's messages back, so it is needed on a plain network too.
                wan: self.wan.or(self.faults.delay_leader.then(Shape::default)),
                native: self.native,
                attack: self.attack.first().cloned(),
            }
        } else {
            let endpoints = self.endpoints.iter();
            let endpoints =
                endpoints.map(|e| e.strip_prefix(etcd::SCHEME).unwrap_or(e).to_string()).collect();
            Target::Endpoints { endpoints, processes: self.processes.clone() }
        };
        let is_etcd = self.endpoints.iter().any(|endpoint| endpoint.starts_with(etcd::SCHEME));
        let plan = Plan {
            connections: self.connections,
            in_flight: self.in_flight,
            pipeline: self.pipeline.unwrap_or(self.in_flight),
            value_bytes: self.value_bytes,
            keys: self.keys,
            key_prefix: self.key_prefix(),
            distribution: self.distribution,
            read_percent: self.reads,
            rate: match self.rate {
                Rate::Max => None,
                Rate::PerSecond(rate) => Some(rate),
            },
            warm_up: self.warm_up,
            duration: self.duration,
            seed: self.seed,
            password: self.password.clone(),
            etcd: is_etcd,
        };
        Options {
            plan,
            target,
            dir: self.dir.clone(),
            limit: self.limit,
            kill_leader_at: self.kill_leader_at,
            verify: self.verify,
            program: self.program.clone(),
            command: command_line(),
        }
    }
}

impl BenchArgs {
    /// Keys of a history begin absent. Of servers that ran before only keys of a name that nobody used are known to be.
    fn key_prefix(&self) -> String {
        match self.verify && !self.endpoints.is_empty() {
            true => format!("verify:{:016x}:", SystemEntropy.seed()),
            false => KEY_PREFIX.to_string(),
        }
    }
}

/// What was typed, without a password.
fn command_line() -> String {
    let mut words: Vec<String> = std::env::args().collect();
    if let Some(first) = words.first_mut() {
        *first =
            Path::new(first).file_name().map_or(first.clone(), |name| name.to_string_lossy().into_owned());
    }
    let mut hide = false;
    for word in &mut words {
        if hide {
            *word = "***".to_string();
        } else if word.starts_with("--password=") {
            *word = "--password=***".to_string();
        }
        hide = word == "--password";
    }
    words.join(" ")
}

/// Runs a bench; the caller writes its files and prints the report.
pub fn run(
    args: &BenchArgs,
    witness: Option<&mut dyn Witness>,
    as_native: AsNative,
) -> Result<Outcome, LoadError> {
    args.check()?;
    let mut progress = Progress::new(&args.turn);
    run::run_preloaded(
        &args.options(),
        args.preload,
        (args.topology, args.faults),
        &mut progress,
        witness,
        as_native,
    )
}

/// Writes the result in all its forms into `dir`.
pub fn write_files(dir: &Path, outcome: &Outcome) -> Result<(), LoadError> {
    std::fs::create_dir_all(dir).map_err(|source| LoadError::file(dir, "create it", source))?;
    let json =
        serde_json::to_string_pretty(&outcome.report).expect("names are strings and numbers are finite");
    write_file(dir, "report.json", |to| writeln!(to, "{json}"))?;
    write_file(dir, "latency.hlog", |to| outcome.measured.recorder.write_hlog(outcome.started, to))?;
    write_file(dir, "latency.hgrm", |to| outcome.measured.recorder.write_hgrm(to))?;
    write_file(dir, "report.html", |to| {
        to.write_all(page(&outcome.report, &outcome.measured.recorder).as_bytes())
    })
}

fn write_file(
    dir: &Path,
    name: &str,
    write: impl FnOnce(&mut BufWriter<std::fs::File>) -> std::io::Result<()>,
) -> Result<(), LoadError> {
    let path = dir.join(name);
    let result = std::fs::File::create(&path).map(BufWriter::new).and_then(|mut file| {
        write(&mut file)?;
        file.flush()
    });
    result.map_err(|source| LoadError::file(&path, "write it", source))
}

/// A bar on a terminal; nothing elsewhere.
struct Progress {
    bar: ProgressBar,
    /// The prefix of the progress message, which names the run when there are several.
    turn: String,
}

/// Raised by the first Ctrl-C or SIGTERM, so that the own cluster and its files go too, and no further one begins. The second one ends the
/// process.
static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // Where a signal cannot be handled it ends the process, as it does without us.
        let _ = flag::register_conditional_default(signal, interrupted.clone());
        let _ = flag::register(signal, interrupted.clone());
    }
    interrupted
});

impl Progress {
    fn new(turn: &str) -> Progress {
        let bar =
            if std::io::stderr().is_terminal() { ProgressBar::new(1000) } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("{msg:>12} [{bar:20}] {percent:>3} %  {prefix}");
        bar.set_style(style.expect("the template is a constant"));
        bar.set_message(format!("{turn}starting"));
        LazyLock::force(&INTERRUPTED);
        Progress { bar, turn: turn.to_string() }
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

    fn is_interrupted(&self) -> bool {
        INTERRUPTED.load(Ordering::Relaxed)
    }
}

/// One process of the bare machine; `bench --limit` starts them.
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

/// Runs it until standard input closes.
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
        // Nobody to tell means that the parent is gone, and then so is standard input.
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
        let options = args.options();
        assert_eq!((options.plan.rate, options.plan.pipeline), (Some(10_000), 4));
        assert_eq!((options.plan.connections, options.plan.in_flight, options.plan.value_bytes), (3, 4, 64));
        assert_eq!(
            (options.plan.duration, options.plan.warm_up),
            (Duration::from_millis(1500), Duration::from_secs(60))
        );
        assert!(matches!(options.target, Target::Local { nodes: 5, .. }));
        let args = parse("bench --endpoints a:1,b:2 --processes 7").unwrap();
        assert!(
            matches!(args.options().target, Target::Endpoints { endpoints, .. } if endpoints == ["a:1", "b:2"])
        );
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
            assert_eq!(args.options().preloads(args.preload).unwrap(), expected, "{flags}");
        }
    }

    #[test]
    fn a_time_is_written_as_in_a_configuration_or_as_other_benches_take_it() {
        for (text, millis) in
            [("250ms", 250), ("3s", 3000), ("1.5", 1500), ("2m", 120_000), ("2min", 120_000)]
        {
            assert_eq!(units::duration_or_seconds(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn nonsense_is_refused() {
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
            "bench --relaxed-order",
            "bench --protocol zab",
            "bench --delay-leader --silent-nodes 1",
            "bench --silent-nodes 1 --endpoints a:1",
            "bench --read-mode bounded",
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
