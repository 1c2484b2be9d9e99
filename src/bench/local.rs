//! Runs a local cluster for the duration of a bench. Its nodes are real processes of the same program, and
//! are durable by default.
//!
//! The cluster is created with `init` and `start`, so the bench measures what users run. No child outlives
//! the bench, because each stops when its standard input closes.

use super::error::LoadError;
use super::launch::{self, Process};
use super::proxy::{Shape, control};
use super::topology::Topology;
use super::wan::{self, Site, Wan};
use crate::node_info;
use quorate_core::base::Prng;
use quorate_runtime::config::cores::Cores;
use quorate_runtime::config::{Layers, ProtocolKind, groups, units};
use quorate_runtime::http::client::HTTP_TIMEOUT;
use quorate_runtime::http::client::{Access, Client};
use quorate_runtime::http::token::Token;
use quorate_runtime::io::clock;
use quorate_runtime::io::wait;
use serde::Deserialize;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The time allowed for electing the leader of group 1, in a cluster with several groups.
const GROUPS_WITHIN: Duration = Duration::from_secs(30);
/// The time allowed for electing a leader, in a cluster with one group.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
/// The interval between queries for the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The size of a log segment: half of the default, for a faster start. With much smaller segments, a run
/// would measure how fast the file system creates files.
const SEGMENT_SIZE: &str = "32MiB";
/// The number of port ranges to try.
const PORT_TRIES: usize = 50;

/// The settings of a local cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// The binary to run. It is the current one, unless another build is compared.
    pub program: PathBuf,
    /// The directory that holds the nodes' files.
    pub dir: PathBuf,
    /// The number of nodes.
    pub nodes: usize,
    /// `quorum-sync` or `none`.
    pub durability: String,
    /// Nodes poll instead of sleeping.
    pub spin: bool,
    /// Further settings, `KEY=VALUE`.
    pub set: Vec<String>,
    /// If set, every peer link goes through a proxy that simulates these network conditions.
    pub wan: Option<Shape>,
    /// Whether the group is Byzantine-tolerant and has a native client.
    pub native: bool,
    /// The Byzantine attack (`--byzantine`) that every node is started with. It stays inactive until the
    /// bench triggers it.
    pub attack: Option<String>,
    /// The seed that selects a variant of the attack (`--byzantine-seed`).
    pub variant: u64,
    /// How to reach the nodes. It must agree with the TLS settings in `set`.
    pub access: Access,
}

/// A running cluster.
pub(crate) struct Cluster {
    native: Option<NativeClient>,
    nodes: Vec<Node>,
    /// Declared after the nodes, so that it is dropped after them.
    wan: Option<Wan>,
    options: ClusterOptions,
    token_file: PathBuf,
}

/// The settings of the cluster's native client. The load generator runs that client in its own process
/// (`run::AsNative`).
#[derive(Clone, Debug)]
pub struct NativeClient {
    /// The configuration file of one of the nodes.
    pub config: PathBuf,
    /// The file that holds the client's private key.
    pub key_file: PathBuf,
    /// The Unix socket on which it accepts commands.
    pub listen: PathBuf,
    /// Additional settings for the client, each as `KEY=VALUE`.
    pub set: Vec<String>,
}

struct Node {
    child: Process,
    endpoint: String,
    /// The address of the node's admin endpoint.
    admin: String,
    log: PathBuf,
}

/// The output of `init -o json`.
#[derive(Deserialize)]
struct Layout {
    nodes: Vec<NodeLayout>,
    #[serde(default)]
    token_file: PathBuf,
    #[serde(default)]
    clients: Vec<ClientLayout>,
}

#[derive(Deserialize)]
struct ClientLayout {
    key_file: PathBuf,
}

#[derive(Deserialize)]
struct NodeLayout {
    id: u8,
    config: PathBuf,
    client: String,
    peer: String,
    admin: String,
}

impl Cluster {
    /// Creates a cluster and waits until it serves.
    #[cfg(test)]
    pub fn start(options: &ClusterOptions) -> Result<Cluster, LoadError> {
        Cluster::start_with(options, Topology::SINGLE)
    }

    /// Starts a cluster with the given groups and shards. It waits only for group 1.
    pub(super) fn start_with(options: &ClusterOptions, topology: Topology) -> Result<Cluster, LoadError> {
        let layout = init(options, topology)?;
        layout.nodes.iter().try_for_each(|node| add_groups(&node.config, options, topology))?;
        let threads = usize::from(topology.shards) * cores(&options.set);
        let pin = pins(options.nodes * threads);
        let site =
            |node: &'_ NodeLayout| Site { id: node.id, peer: node.peer.clone(), config: node.config.clone() };
        let sites: Vec<Site> = layout.nodes.iter().map(site).collect();
        let region = |id: u8| usize::from(id - 1) * topology.region_count() / options.nodes;
        let is_far = |one, other| topology.regions.is_none() || region(one) != region(other);
        let wan = options
            .wan
            .map(|shape| Wan::start_between(&options.program, &sites, &shape, is_far))
            .transpose()?;
        let native = |(client, node)| native_client(options, client, node);
        let native = layout.clients.first().zip(layout.nodes.first()).map(native);
        let token_file = layout.token_file;
        let mut cluster = Cluster { native, nodes: Vec::new(), wan, options: options.clone(), token_file };
        for (index, node) in layout.nodes.iter().enumerate() {
            // Each node gets its own cores. The first core is left to the load generator.
            cluster.nodes.push(spawn(options, node, index, pin.then_some(index * threads + 1))?);
        }
        for node in &mut cluster.nodes {
            node.wait_ready()?;
        }
        cluster.wait_leader(if topology.busy() + topology.idle() == 1 {
            LEADER_WITHIN
        } else {
            GROUPS_WITHIN
        })?;
        Ok(cluster)
    }

    /// Returns the native client, if there is one.
    pub fn native(&self) -> Option<&NativeClient> {
        self.native.as_ref()
    }

    /// Returns the client addresses, in the same order as `processes`.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.endpoint.clone()).collect()
    }

    /// Returns the addresses of the nodes' admin endpoints.
    pub fn admins(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.admin.clone()).collect()
    }

    /// Returns the nodes' process ids.
    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.child.id()).collect()
    }

    /// Returns the control address of the proxy between the nodes, if there is one.
    pub fn control(&self) -> Option<&str> {
        self.wan.as_ref().map(Wan::control)
    }

    /// Starts a killed node again, without waiting until it serves.
    pub(super) fn restart(&mut self, index: usize) -> Result<(), LoadError> {
        self.nodes[index].child.restart()
    }

    /// Waits until a node serves, if it was restarted.
    pub(super) fn await_restart(&mut self, index: usize) -> Result<(), LoadError> {
        self.nodes[index].wait_ready()
    }

    /// Changes a node's `log.flush_delay`. `None` restores the value with which it started.
    pub(super) fn set_flush_delay(&mut self, index: usize, delay: Option<Duration>) -> Result<(), LoadError> {
        self.await_restart(index)?;
        let failed = |cure: String| LoadError::Child {
            what: format!("node {} kept its flush delay", index + 1),
            cure,
        };
        let initial = || setting(&self.options.set, "log.flush_delay");
        let delay = delay.map(units::show_duration).or_else(initial).unwrap_or_default();
        let token = Token::read(&self.token_file).map_err(|error| failed(error.to_string()))?;
        let client = Client::new(&self.nodes[index].admin, HTTP_TIMEOUT, &self.access().with_token(token));
        let path = format!("/flush-delay?to={}", delay.replace(' ', ""));
        client.post(&path).map(drop).map_err(|error| failed(error.to_string()))
    }

    /// Makes the proxy hold back all bytes between two nodes, or deliver them again.
    pub(super) fn stall_links(&self, one: usize, other: usize, stall: bool) -> Result<(), LoadError> {
        let (control, shape) = self.control().zip(self.options.wan).expect("the cluster has a proxy");
        for (from, to) in [(one, other), (other, one)] {
            let request = format!("set {}>{} {}", from + 1, to + 1, Shape { stall, ..shape }.show());
            let error = match control::ask(control, &request) {
                Ok(answer) => answer.get("error").map(ToString::to_string),
                Err(error) => Some(error.to_string()),
            };
            if let Some(error) = error {
                let what = format!("the proxy did not apply `{request}`: {error}");
                return Err(LoadError::Child { what, cure: "run the bench again".into() });
            }
        }
        Ok(())
    }

    /// How to reach the nodes.
    pub fn access(&self) -> &Access {
        &self.options.access
    }

    /// Returns the index of the leader's endpoint, waiting at most `timeout` for a leader.
    pub fn wait_leader(&self, timeout: Duration) -> Result<usize, LoadError> {
        let endpoints = self.endpoints();
        wait::poll(
            timeout,
            LEADER_POLL_INTERVAL,
            || node_info::leader(&endpoints, None, self.access()),
            Result::is_ok,
        )
        .map_err(|last| LoadError::NoLeader { endpoints: endpoints.join(", "), last })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        Process::stop_all(self.nodes.drain(..).map(|node| node.child).collect());
    }
}

impl Node {
    fn wait_ready(&mut self) -> Result<(), LoadError> {
        let Err(why) = self.child.wait_ready() else { return Ok(()) };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let cure = format!("its last output: {}", lines[lines.len().saturating_sub(3)..].join(" | "));
        Err(LoadError::Child { what: format!("{} {why}", self.endpoint), cure })
    }
}

/// Whether to pin threads. It pays only if every node thread and the load generator get their own core.
fn pins(threads: usize) -> bool {
    threads < quorate_runtime::io::affinity::cores().len()
}

/// Returns the effective value of `key` for a node with these `KEY=VALUE` settings. Returns `None` if the
/// settings are invalid.
fn setting(set: &[String], key: &str) -> Option<String> {
    let mut layers = Layers::default();
    for (key, value) in set.iter().filter_map(|setting| setting.split_once('=')) {
        layers.add_flag("--set", key.trim(), value.trim()).ok()?;
    }
    layers.all().find(|(knob, ..)| knob.key == key)?.1
}

fn protocol(set: &[String]) -> ProtocolKind {
    let named = setting(set, "group.protocol").and_then(|name| groups::protocol(&name).ok());
    named.unwrap_or(ProtocolKind::DEFAULT)
}

/// How many cores a node with these settings wants.
fn cores(set: &[String]) -> usize {
    let cores = setting(set, "placement.cores").and_then(|cores| Cores::parse(&cores).ok());
    cores.map_or(1, |cores| cores.count())
}

/// Returns the group size from which votes are collected at the primary, under these settings.
pub(super) fn collect_from(set: &[String]) -> usize {
    setting(set, "group.collect_from").and_then(|from| from.parse().ok()).unwrap_or(usize::MAX)
}

fn init(options: &ClusterOptions, topology: Topology) -> Result<Layout, LoadError> {
    let of_topology = topology.init_flags();
    let mut flags: Vec<&str> = of_topology.iter().map(String::as_str).collect();
    flags.extend(["--segment-bytes", SEGMENT_SIZE]);
    let protocol = protocol(&options.set);
    // Only `init` deals threshold keys. The other protocols are a setting of `start`, which also allows fewer than four PBFT nodes.
    if protocol.capabilities().is_asynchronous() {
        flags.extend(["--protocol", protocol.name()]);
    } else if options.native {
        flags.extend(["--protocol", "pbft"]);
    }
    if setting(&options.set, "cluster.post_quantum").is_some_and(|value| value == "true") {
        flags.push("--post-quantum");
    }
    if options.native {
        flags.extend(["--clients", "1"]);
    }
    let (dir, nodes) = (options.dir.join("cluster"), options.nodes / topology.region_count());
    let json = launch::init(Command::new(&options.program), &dir, nodes, free_ports(options.nodes)?, &flags)?;
    let cure = "pass a build of Quorate as --program".to_string();
    serde_json::from_slice(&json)
        .map_err(|error| LoadError::Child { what: format!("`init` printed no layout ({error})"), cure })
}

/// Appends the classes to a configuration. `init --group` cannot give them partitions.
fn add_groups(config: &Path, options: &ClusterOptions, topology: Topology) -> Result<(), LoadError> {
    let definitions = topology.definitions(protocol(&options.set));
    let tables: String = definitions.iter().map(groups::to_toml).collect();
    if tables.is_empty() {
        return Ok(());
    }
    let file = std::fs::OpenOptions::new().append(true).open(config);
    file.and_then(|mut file| file.write_all(tables.as_bytes()))
        .map_err(|source| LoadError::file(config, "write it", source))
}

/// Finds a base port whose range for this many nodes is free now. If another process takes a port meanwhile,
/// the node reports it.
fn free_ports(nodes: usize) -> Result<u16, LoadError> {
    let mut random = Prng::from_seed(u64::from(std::process::id()) ^ clock::monotonic().0);
    for _ in 0..PORT_TRIES {
        let base = 20_000 + random.below(10_000) as u16;
        if launch::are_ports_free(base, nodes as u16) {
            return Ok(base);
        }
    }
    let what = format!("no free ports in {PORT_TRIES} tries between 20000 and 30300");
    Err(LoadError::Child { what, cure: "stop the programs that use these ports".to_string() })
}

fn spawn(
    options: &ClusterOptions,
    node: &NodeLayout,
    index: usize,
    first_core: Option<usize>,
) -> Result<Node, LoadError> {
    let path = options.dir.join(format!("node-{}.log", index + 1));
    let log = std::fs::File::create(&path).map_err(|source| LoadError::file(&path, "create it", source))?;
    let mut command = launch::node_command(&options.program, &node.config);
    command.stderr(log).args(["--durability", &options.durability]);
    if options.spin {
        command.arg("--spin");
    }
    command.arg("--set").arg(format!("placement.pin={}", first_core.is_some()));
    command.arg("--set").arg(format!("placement.first_core={}", first_core.unwrap_or(0)));
    // A vote is synced before it is sent, so a slow disk lengthens an election as a slow network does.
    let delay = setting(&options.set, "log.flush_delay").and_then(|delay| units::parse_duration(&delay));
    let mut shape = options.wan.unwrap_or_default();
    shape.latency += delay.unwrap_or_default();
    for (key, value) in wan::timeouts(&shape) {
        command.arg("--set").arg(format!("{key}={value}"));
    }
    for setting in &options.set {
        command.arg("--set").arg(setting);
    }
    if let Some(attack) = &options.attack {
        command.args([
            "--byzantine",
            attack,
            "--byzantine-waits",
            "--byzantine-seed",
            &options.variant.to_string(),
        ]);
    }
    let (endpoint, admin) = (node.client.clone(), node.admin.clone());
    Ok(Node { child: Process::spawn(command)?, endpoint, admin, log: path })
}

/// The native client, with a socket beside the nodes' files.
fn native_client(options: &ClusterOptions, client: &ClientLayout, node: &NodeLayout) -> NativeClient {
    let spin = options.spin.then(|| "placement.spin=true".to_string());
    NativeClient {
        config: node.config.clone(),
        key_file: client.key_file.clone(),
        listen: options.dir.join("client.sock"),
        set: spin.into_iter().chain(options.set.iter().cloned()).collect(),
    }
}

/// The program that is running.
pub(crate) fn own_program() -> Result<PathBuf, LoadError> {
    std::env::current_exe().map_err(|source| LoadError::file(Path::new("/proc/self/exe"), "find it", source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_setting_wins_and_otherwise_the_default() {
        let set = |settings: &[&str]| settings.iter().map(|setting| setting.to_string()).collect::<Vec<_>>();
        let explicit = set(&["placement.cores=2", "group.collect_from=4", "placement.cores=4"]);
        assert_eq!((cores(&explicit), collect_from(&explicit)), (4, 4));
        let defaults = set(&["store.maxmemory=1GiB"]);
        assert_eq!((cores(&defaults), collect_from(&defaults)), (1, 7));
    }
}
