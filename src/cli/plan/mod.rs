//! `quorate plan`: predicts what a cluster achieves, or lists the clusters that meet a target.
//!
//! - `calibrate` fits the cost model to this host.
//! - `target` searches the configurations.
//! - `workload` adds the costs of a workload's commands.
//! - `report` prints predictions, and draws them against the cluster's size.

mod calibrate;
mod estimate;
mod report;
mod target;
mod workload;

use super::exit::Failure;
use super::output::Output;
use calibrate::Model;
use clap::{Args, Subcommand, ValueEnum};
use estimate::Estimate;
use quorate_bench::cli::{Rate, parse_rate};
use quorate_bench::proxy::{Shape, profile};
use quorate_bench::{Choice, Objective};
use quorate_core::limits::NODES_MAX;
use quorate_runtime::config::units;
use quorate_sim::ProtocolName;
use quorate_sim::capacity::{Link, Prediction, Setup};
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of commands in flight that a simulation can hold.
const WINDOW_MAX: usize = 1 << 20;
const VALUE_BYTES_MAX: usize = 1 << 20;
/// The longest one-way delay and the slowest disk that are simulated.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// The arguments of `quorate plan`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct PlanArgs {
    #[command(subcommand)]
    tool: Option<Tool>,
    /// Consensus protocol [default: raft; with a target, each that fits]
    #[arg(long, value_name = "NAME", value_enum)]
    protocol: Option<ProtocolName>,
    /// Number of nodes; with --regions, in each region [default: 5; 3 with --regions]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64))]
    nodes: Option<u8>,
    /// Nodes that hold each partition [default: all]
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u8).range(1..), requires = "nodes")]
    #[arg(conflicts_with_all = ["regions", "html"])]
    replicas: Option<u8>,
    /// Send load to all replicas of a partition, not only to its leader
    #[arg(long)]
    spread: bool,
    /// What each node can send to its peers, such as 100Mbit or 25Gbit [default: 10Gbit with --cores]
    #[arg(long, value_name = "RATE", value_parser = parse_bandwidth)]
    bandwidth: Option<u64>,
    /// Number of regions. The clients and their keys are in the first, and --wan slows only the links between regions
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u8).range(2..=NODES_MAX as i64))]
    #[arg(conflicts_with_all = ["tolerate", "tolerate_byzantine"])]
    regions: Option<u8>,
    /// With --regions: replicate the keys over all regions, with this protocol
    #[arg(long, value_name = "PROTOCOL", value_enum, requires = "regions")]
    across: Option<ProtocolName>,
    /// The network between nodes: rack, region, continent, world, or a one-way delay such as 50ms (50 ms +- 50 ms)
    #[arg(long, value_name = "NETWORK", value_parser = profile::parse)]
    wan: Option<Shape>,
    /// Give each node a host of its own with this many cores [default: all nodes and the load share this host, as in `bench`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    cores: Option<u8>,
    /// Shards per node, which divide --cores among their threads [default: 1; with a target, more if one cannot carry the rate]
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u8).range(1..=64))]
    shards: Option<u8>,
    /// Partitions of the keys. Each connection uses one, at its leader [default: one for each shard; with --replicas, as for `init`]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=128))]
    partitions: Option<u8>,
    /// The median time of a synced write [default: the calibrated one]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    disk_latency: Option<Duration>,
    /// When a write is acknowledged: after a quorum has synced it, or without syncing
    #[arg(long, value_name = "WHEN", default_value = "quorum-sync", value_parser = ["quorum-sync", "none"])]
    durability: String,
    /// Commands per second (open loop), or `max` (closed loop)
    #[arg(long, default_value = "max", value_parser = parse_rate, value_name = "N|max")]
    rate: Rate,
    /// Number of connections [default: 64, or 16 for each of --shards, or else of --cores]
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..))]
    connections: Option<u32>,
    /// Commands in flight per connection [default: 16; with a target, as many as its rate needs]
    #[arg(long, short = 'P', value_parser = clap::value_parser!(u32).range(1..))]
    in_flight: Option<u32>,
    /// Size of a value, like 256 or 1KiB [default: the workload's, or 256]
    #[arg(long, short = 'd', value_parser = value_size)]
    value_bytes: Option<usize>,
    /// Number of distinct keys [default: the workload's, or 100000]
    #[arg(long, value_parser = units::integer)]
    keys: Option<u64>,
    /// Percentage of commands that are reads
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = quorate_runtime::config::units::percent)]
    reads: u8,
    /// A workload of `bench`. The costs of commands other than GET and SET are measured on a temporary cluster
    #[arg(long, value_parser = Choice::parse, value_name = "NAME|FILE", conflicts_with = "reads")]
    workload: Option<Choice>,
    /// Target: latency limits at --rate, such as p999=100ms. Exits with 7 if no configuration meets the target
    #[arg(long, value_name = "PERCENTILE=TIME,...", value_parser = parse_objective)]
    slo: Option<Objective>,
    /// Target: the number of nodes that may crash [default: 1]
    #[arg(long, value_name = "F", value_parser = clap::value_parser!(u8).range(..=31), conflicts_with = "nodes")]
    tolerate: Option<u8>,
    /// Target: the number of nodes that may be Byzantine
    #[arg(long, value_name = "F", value_parser = clap::value_parser!(u8).range(1..=20))]
    #[arg(conflicts_with_all = ["nodes", "tolerate"])]
    tolerate_byzantine: Option<u8>,
    /// Also write a page that draws the throughput against the number of nodes
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// The cost model [default: the one that `plan calibrate` has saved, or else the built-in one]
    #[arg(long, value_name = "FILE", env = "QUORATE_CALIBRATION")]
    calibration: Option<PathBuf>,
    #[arg(skip)]
    load: workload::Load,
}

#[derive(Subcommand, Clone, Debug)]
enum Tool {
    /// Fit the cost model to this host with a few short benchmarks; run it on an idle host
    Calibrate(calibrate::CalibrateArgs),
}

fn parse_time(text: &str) -> Result<Duration, String> {
    units::parse_duration(text).ok_or_else(|| "write a time with its unit, such as 200us or 2ms".into())
}

fn parse_objective(text: &str) -> Result<Objective, String> {
    let objective = Objective::parse(text)?;
    let named = objective.operations().next().map(String::from);
    named.map_or(Ok(objective), |name| {
        Err(format!("the planner predicts the latency of all operations together; omit `{name}:`"))
    })
}

/// Returns bytes per second.
fn parse_bandwidth(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    let (number, unit) = lower.split_at(lower.find(|it: char| it.is_ascii_alphabetic()).unwrap_or(0));
    let factor = match unit.trim_end_matches("/s") {
        "mbit" | "mbps" => 1e6,
        "gbit" | "gbps" => 1e9,
        _ => f64::NAN,
    };
    let bits = number.trim().parse::<f64>().map(|number| number * factor).ok().filter(|bits| 1e6 <= *bits);
    bits.map(|bits| (bits / 8.0) as u64)
        .ok_or_else(|| "write at least 1Mbit, such as 100Mbit or 2.5Gbit".into())
}

pub(super) fn run(args: &PlanArgs, output: Output) -> Result<(), Failure> {
    if let Some(Tool::Calibrate(args)) = &args.tool {
        return calibrate::run(args, output);
    }
    let (mut model, args) = (calibrate::load(args.calibration.as_deref())?, &mut args.clone());
    workload::resolve(args, &mut model, output)?;
    let setup = args.setup(args.named_protocol().unwrap_or_default(), None, args.cores)?;
    if let Some(file) = &args.html {
        report::write_page(args, &model, file, output)?;
    }
    if args.slo.is_some() || args.tolerate.is_some() || args.tolerate_byzantine.is_some() {
        return target::run(args, &model, output);
    }
    let estimate = args.estimate(args.predict(&setup, &model), &setup, &model);
    output
        .print(|| report::to_text(&setup, &estimate, &model), || report::to_json(&setup, &estimate, &model));
    Ok(())
}

impl PlanArgs {
    fn partitions(&self, setup: &Setup) -> usize {
        let usual = if setup.replicas.is_some() { 12.max(2 * setup.nodes) } else { setup.shards };
        self.partitions.map_or(usual, usize::from)
    }

    fn predict(&self, setup: &Setup, model: &Model) -> Prediction {
        setup.predict_with_roles(self.partitions(setup), &model.calibration, &model.roles)
    }

    fn estimate(&self, prediction: Prediction, setup: &Setup, model: &Model) -> Estimate {
        Estimate::around(prediction, setup, self.partitions(setup), model)
    }

    fn named_protocol(&self) -> Option<ProtocolName> {
        self.across.or(self.protocol)
    }
    /// The named protocol, or all that the model runs.
    fn protocols(&self) -> Vec<ProtocolName> {
        let all =
            ProtocolName::value_variants().iter().copied().filter(|protocol| Setup::supports(*protocol));
        self.named_protocol().map_or_else(|| all.collect(), |named| vec![named])
    }
    /// The regions that hold replicas of the clients' keys.
    fn replicating_regions(&self) -> usize {
        self.regions.filter(|_| self.across.is_some()).map_or(1, usize::from)
    }

    /// Builds the setup to simulate. If given, `nodes` replaces `--nodes`.
    fn setup(
        &self,
        protocol: ProtocolName,
        nodes: Option<usize>,
        cores: Option<u8>,
    ) -> Result<Setup, Failure> {
        let (regions, usual) = (self.replicating_regions(), if self.regions.is_some() { 3 } else { 5 });
        let usual_connections = 64.max(16 * usize::from(self.shards.or(cores).unwrap_or(1)));
        let wan = self.wan.filter(|_| self.regions.is_none() || 1 < regions);
        let setup = Setup {
            protocol,
            nodes: nodes.or(self.nodes.map(usize::from)).unwrap_or(usual) * regions,
            replicas: self.replicas.map(usize::from),
            is_spread: self.spread,
            bandwidth: self.bandwidth,
            regions,
            shards: self.shards.map_or(1, usize::from),
            cores: cores.map(usize::from),
            wan: wan.map(|Shape { latency, jitter, bandwidth, .. }| Link { latency, jitter, bandwidth }),
            is_durable: self.durability != "none",
            disk_latency: self.disk_latency,
            rate: if let Rate::PerSecond(rate) = self.rate { Some(rate) } else { None },
            connections: self.connections.map_or(usual_connections, |count| count as usize),
            in_flight: self.in_flight.map_or(16, |count| count as usize),
            value_bytes: self.load.value_bytes,
            reads: self.load.reads,
            executions: self.load.executions,
            keys: self.load.keys,
        };
        let slowest = wan.map(|shape| shape.latency).max(self.disk_latency).unwrap_or_default();
        Err(Failure::usage(match setup.connections.saturating_mul(setup.in_flight) {
            _ if !Setup::supports(protocol) => format!(
                "the planner has no model of {}; measure it with `quorate bench`",
                protocol.kind().name()
            ),
            _ if NODES_MAX < setup.nodes => format!(
                "these flags make {} nodes, but a cluster has at most {NODES_MAX}; lower --nodes",
                setup.nodes
            ),
            _ if setup.replicas.is_some_and(|replicas| setup.nodes < replicas) => {
                format!("--replicas is above the {} nodes; lower it, or raise --nodes", setup.nodes)
            }
            _ if setup.replicas.is_some_and(|replicas| self.partitions(&setup) * replicas < setup.nodes) => {
                format!("some of the {} nodes would hold no partition; raise --partitions", setup.nodes)
            }
            _ if self.partitions.or(self.replicas).is_some()
                && setup.connections < self.partitions(&setup) =>
            {
                format!(
                    "{} connections would leave some partitions idle; raise --connections to at least --partitions",
                    setup.connections
                )
            }
            _ if setup.rate == Some(0) => "--rate is 0; give at least 1, or `max`".into(),
            _ if DELAY_MAX < slowest => format!(
                "a delay of {slowest:?} is above the planner's limit of {DELAY_MAX:?}; lower --wan or --disk-latency"
            ),
            window if WINDOW_MAX < window => {
                format!(
                    "{window} commands in flight are above the planner's limit of {WINDOW_MAX}; lower --connections or --in-flight"
                )
            }
            _ => return Ok(setup),
        }))
    }
}

fn value_size(text: &str) -> Result<usize, String> {
    match units::size(text).map_err(|why| why.to_string())? as usize {
        bytes @ ..=VALUE_BYTES_MAX => Ok(bytes),
        _ => Err("the model covers values up to 1MiB".into()),
    }
}
