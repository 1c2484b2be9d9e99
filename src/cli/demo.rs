//! `quorate demo`: runs a throwaway cluster on this machine.

mod chaos;

use super::cluster::Children;
use super::exit::{Exit, Failure};
use super::init::{self, InitArgs, Layout};
use super::output::Output;
use crate::certificate_chain;
use crate::init::topology::{self, Topology};
use crate::tls::{self, Security};
use chaos::Chaos;
use clap::Args;
use quorate_bench::proxy::{Shape, profile};
use quorate_bench::wan::{self, Site, Wan};
use quorate_catalog::Catalog;
use quorate_consensus::ProtocolKind;
use quorate_core::base::NodeId;
use quorate_runtime::config::{Resolved, units};
use quorate_runtime::http::client::Access;
use quorate_runtime::io::scratch::Scratch;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The arguments of `quorate demo`.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Number of nodes [default: 5]
    #[arg(long)]
    nodes: Option<usize>,
    /// Directory for the cluster; an existing cluster in it is restarted [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node K listens on P+K (clients), P+100+K (peers), P+200+K (admin endpoint) and a cluster port, as with init [default: 7000]
    #[arg(long, value_name = "P")]
    base_port: Option<u16>,
    /// Consensus protocol [default: raft]
    #[arg(long, value_name = "NAME", value_parser = ProtocolKind::NAMES)]
    protocol: Option<String>,
    /// PBFT and HoneyBadger: number of Byzantine nodes to tolerate [default: (nodes - 1) / 3]
    #[arg(long = "f", value_name = "F")]
    faulty: Option<usize>,
    /// With `none`, writes are acknowledged before they are synced, so a crash can lose them
    #[arg(long, value_name = "WHEN", value_parser = ["quorum-sync", "none"])]
    durability: Option<String>,
    /// Put a light load on the cluster, and inject one fault after another, each for this long [default: 12s]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "12s", value_parser = chaos::parse_period)]
    chaos: Option<Duration>,
    /// Slow down the links between nodes, or with --regions those between regions: rack, region, continent, world, or a time like 50ms
    #[arg(long, value_name = "NETWORK", value_parser = profile::parse)]
    wan: Option<Shape>,
    #[command(flatten)]
    topology: Topology,
    #[command(flatten)]
    security: Security,
}

/// The interval between checks for a stop signal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn run(args: &DemoArgs, output: Output) -> Result<(), Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        let registered = signal_hook::flag::register(signal, stop.clone());
        registered.map_err(|e| {
            Failure::new(Exit::Io, format!("cannot install a handler for signal {signal} ({e})"))
        })?;
    }
    let scratch = args.dir.is_none().then(|| Scratch::new("demo"));
    let dir = args.dir.clone().or_else(|| scratch.as_ref().map(|s| s.path().to_owned()));
    let mut layout = layout(args, dir.expect("one of the two is there"))?;
    if args.chaos.is_some() {
        chaos::check(&layout)?;
    }
    let program = std::env::current_exe()
        .map_err(|e| Failure::new(Exit::Io, format!("cannot find the path of this executable ({e})")))?;
    let mut flags: Vec<String> =
        args.durability.iter().flat_map(|when| ["--durability".into(), when.clone()]).collect();
    let config = layout.first_config()?;
    let access = tls::access_for(&config)?;
    let _proxy = args.wan.map(|shape| slow_down(&program, &mut layout, &config, &shape)).transpose()?;
    let timeouts = args.wan.iter().flat_map(wan::timeouts);
    flags.extend(timeouts.map(|(key, value)| format!("--set={key}={value}")));
    // Routine lines would bury the instructions.
    if args.chaos.is_none() && std::env::var_os("QUORATE_LOG_LINES__LEVEL").is_none() {
        flags.push("--set=log_lines.level=warn".into());
    }
    let mut children = Children::start(&program, &layout, &flags)?;
    refuse_changed(&layout, &config, &access)?;
    let (catalog, shards) = (config.catalog(), config.cluster.shards);
    output.print(
        || welcome(&layout, &config, &catalog),
        || {
            let mut json = layout.to_json();
            topology::add_to_json(&mut json, &catalog, shards);
            json["console"] = json!(console(&layout, &config));
            json
        },
    );
    let chaos = args.chaos.map(|period| Chaos::start(&layout, period, &access)).transpose()?;
    let died = watch(&mut children, chaos, &stop, output)?;
    for (id, status) in children.stop() {
        tell(
            output,
            &format!("node {id} stopped ({status})"),
            json!({"ended": id.0, "success": status.success()}),
        );
    }
    match died {
        0 => Ok(()),
        count => Err(Failure::new(
            Exit::Unhealthy,
            format!("{count} of {} nodes died; see their log lines above", layout.nodes.len()),
        )),
    }
}

/// Starts a proxy, and gives the nodes copies of their configurations that dial through it. Its ports differ from run to run.
fn slow_down(program: &Path, layout: &mut Layout, config: &Resolved, shape: &Shape) -> Result<Wan, Failure> {
    let mut sites = Vec::new();
    for node in &mut layout.nodes {
        let copy = node.config.with_extension("wan.toml");
        std::fs::copy(&node.config, &copy).map_err(|e| Failure::io(&copy, "write it", &e))?;
        node.config.clone_from(&copy);
        sites.push(Site { id: node.id.0, peer: node.peer.clone(), config: copy });
    }
    let region = |id| config.cluster.regions.of(NodeId(id));
    let is_far = |one, other| region(one).is_none() || region(one) != region(other);
    Wan::start_between(program, &sites, shape, is_far)
        .map_err(|error| Failure::new(Exit::Io, error.to_string()))
}

/// Makes a new cluster, or finds the one that an earlier demonstration left in `dir`.
fn layout(args: &DemoArgs, dir: PathBuf) -> Result<Layout, Failure> {
    let wanted = InitArgs {
        base_port: args.base_port.unwrap_or(7000),
        protocol: args.protocol.clone().unwrap_or_else(|| ProtocolKind::DEFAULT.name().into()),
        faulty: args.faulty,
        security: args.security,
        ..InitArgs::of(&dir, args.nodes.unwrap_or(5))
    };
    let wanted = match &args.topology.regions {
        Some(regions) => regions.with_all_nodes(&wanted, args.nodes)?,
        None => wanted,
    };
    match wanted.dir.join("node-1.toml").exists() {
        true => init::open(&wanted.dir).and_then(|found| check_flags_match(args, found)),
        false => init::create_with(&wanted, &args.topology),
    }
}

/// Checks that the flags match the existing cluster. A flag that differs is refused, not ignored.
fn check_flags_match(args: &DemoArgs, found: Layout) -> Result<Layout, Failure> {
    let first = &found.nodes[0];
    let config = found.first_config()?;
    let (wanted, cluster) = (&args.topology, &config.cluster);
    let port = first.client.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let base_port = port.map(|port| port.saturating_sub(first.id.0.into()));
    let built = Topology::of(cluster);
    let names = |topology: &Topology| topology.regions.as_ref().map(|names| names.0.join(","));
    let per_region = found.nodes.len() / cluster.regions.names().len().max(1);
    let typed = Topology { regions: built.regions.clone(), ..wanted.clone() }.with_regional_classes();
    let rows = [
        ("--regions", names(wanted), names(&built).or(Some("none".into()))),
        ("--nodes", args.nodes.map(|n| n.to_string()), Some(per_region.to_string())),
        ("--base-port", args.base_port.map(|p| p.to_string()), base_port.map(|p| p.to_string())),
        ("--protocol", args.protocol.clone(), Some(config.group.protocol.name().into())),
        ("--f", args.faulty.map(|f| f.to_string()), Some(config.group.faulty.to_string())),
        ("--shards", wanted.shards.map(|s| s.to_string()), Some(cluster.shards.to_string())),
        ("--partitions", wanted.partitions.map(|k| k.to_string()), Some(cluster.partitions.to_string())),
        (
            "--maxmemory",
            wanted.maxmemory.map(units::show_size),
            Some(units::show_size(config.store.maxmemory)),
        ),
        (
            "--group",
            wanted.group_flags().and(typed.group_flags()),
            built.group_flags().or(Some("none".into())),
        ),
    ];
    let switch =
        |flag, typed: bool, is: bool| (flag, typed.then(|| "on".into()), (!is).then(|| "it off".into()));
    let switches = [
        switch("--tls", args.security.tls, config.tls.is_some()),
        switch("--post-quantum", args.security.post_quantum, cluster.post_quantum),
    ];
    for (flag, typed, is) in rows.into_iter().chain(switches) {
        if let (Some(typed), Some(is)) = (typed, is)
            && typed != is
        {
            let dir = found.dir.display();
            let message = format!(
                "{flag} is {typed}, but the cluster in {dir} was created with {is}; leave {flag} out, or use another --dir"
            );
            return Err(Failure::usage(message));
        }
    }
    Ok(found)
}

/// Fails if the members have changed since the cluster was created. The remaining members know of such a
/// change.
fn refuse_changed(layout: &Layout, config: &Resolved, access: &Access) -> Result<(), Failure> {
    let admins: Vec<String> = layout.nodes.iter().map(|node| node.admin.clone()).collect();
    let now = match quorate_replica::identity::members::has_learners(config) {
        true => super::members::nodes::Nodes::find(config, &admins, access).membership.nodes(),
        false => certificate_chain::shown(config, &admins, access).latest().nodes(),
    };
    if now == config.cluster.nodes() {
        return Ok(());
    }
    let ids: Vec<String> = now.iter().map(|id| id.to_string()).collect();
    let message = format!(
        "the cluster in {} now consists of nodes {}, but demo can run only the initial members; start each node with `quorate start --config FILE`",
        layout.dir.display(),
        ids.join(", ")
    );
    Err(Failure::usage(message))
}

/// Waits for a stop signal, advances `--chaos`, and reports each node that dies meanwhile. Returns how many
/// died.
fn watch(
    children: &mut Children,
    mut chaos: Option<Chaos>,
    stop: &AtomicBool,
    output: Output,
) -> Result<usize, Failure> {
    let mut died = 0;
    while !stop.load(Ordering::Relaxed) && !children.is_empty() {
        chaos.iter_mut().try_for_each(|chaos| chaos.tick(children, output))?;
        if let Some((id, status)) = children.ended(POLL_INTERVAL) {
            died += 1;
            let text = format!(
                "node {id} died ({status}); {} left, and demo does not restart nodes",
                children.len()
            );
            tell(output, &text, json!({"died": id.0, "left": children.len()}));
        }
    }
    Ok(died)
}

fn tell(output: Output, text: &str, json: serde_json::Value) {
    output.print(|| text.to_owned(), || json);
}

fn console(layout: &Layout, config: &Resolved) -> String {
    format!("{}://{}/ui", tls::scheme(config), layout.nodes[0].admin)
}

fn welcome(layout: &Layout, config: &Resolved, catalog: &Catalog) -> String {
    let (first, shards) = (&layout.nodes[0], config.cluster.shards);
    let ca = config.tls.as_ref().and_then(|tls| tls.ca_file.as_ref());
    let ca = ca.map(|file| format!(" --cacert {}", file.display())).unwrap_or_default();
    let (redis, ctl) = match config.tls {
        Some(_) => (format!(" --tls{ca}"), format!("--config {}", first.config.display())),
        None => (String::new(), format!("--endpoints {}", first.admin)),
    };
    let password = config
        .admin
        .read_token_file
        .as_ref()
        .map(|file| format!(" (any user; the password is in {})", file.display()));
    let port = first.client.rsplit(':').next().unwrap_or_default();
    let mut text = layout.table() + &topology::to_text(catalog, shards);
    text += &format!(
        "\nFiles: {}\nConsole: {}\n\nTry this:\n",
        layout.dir.display(),
        console(layout, config) + &password.unwrap_or_default()
    );
    for line in [
        format!("  redis-cli{redis} -p {port} SET greeting hello"),
        format!(
            "  redis-cli{redis} -p {} GET greeting",
            layout.nodes.last().map_or(port, |n| n.client.rsplit(':').next().unwrap_or(port))
        ),
        format!("  redis-benchmark{redis} -p {port} -t set -n 100000 -c 64 -P 16 -d 256"),
        format!("  curl -s{ca} {}://{}/readyz?verbose", tls::scheme(config), first.admin),
        format!("  quorate ctl status {ctl}"),
        format!("  quorate ctl top {ctl}"),
    ] {
        text += &(line + "\n");
    }
    if 1 < catalog.group_count() {
        text += &format!("  quorate ctl groups list {ctl}\n");
    }
    text + "\nPress Ctrl-C to stop."
}
