//! `quorate init`: creates the identities, keys and configurations of a new cluster, and each node's empty
//! data directory.
//!
//! It never overwrites a file, which may be the only copy of a key or of data.

pub(crate) mod config_file;
pub(crate) mod hosts;
pub(crate) mod regions;
pub(crate) mod topology;

use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use super::tls::Security;
use crate::files::{NodeLayout, OPERATOR_TOKEN, READ_TOKEN, make_dir, sync_dir, write_new};
use clap::Args;
use config_file::{ConfigFile, Host};
use quorate_consensus::Capabilities;
use quorate_core::base::NodeId;
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, SecretKey, SigningKey};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::{self, ProtocolKind, units};
use quorate_runtime::http::token::{self, Token};
use quorate_runtime::io::entropy::{Entropy, SystemEntropy, random_bytes};
use quorate_runtime::log::{Identity, superblock};
use serde_json::json;
use std::path::{Path, PathBuf};
use topology::Topology;

/// What kind of cluster is wanted.
#[derive(Args, Debug, Clone)]
pub struct InitArgs {
    /// Directory to write to; created if missing
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Number of nodes, 1 to 63; with --hosts, the number of hosts
    #[arg(long, default_value_t = 5)]
    pub nodes: usize,
    /// Node K listens on P+K (clients), P+100+K (peers), P+200+K (admin endpoint) and P+10000+K (Cluster clients; P-10000+K if that would exceed 32767); with --join the default is the cluster's
    #[arg(long, value_name = "P", default_value_t = 7000)]
    pub base_port: u16,
    /// One host name or IP address per node, in id order, separated by commas or spaces [default: all on 127.0.0.1]
    #[arg(long, value_name = "HOST", num_args = 1..)]
    pub hosts: Vec<String>,
    /// Consensus protocol: raft, paxos and multi-paxos tolerate crashes; pbft and honeybadger tolerate f Byzantine nodes out of 3f+1
    #[arg(long, value_name = "NAME", default_value = ProtocolKind::DEFAULT.name(), value_parser = quorate_bench::cli::default_class_protocols())]
    pub protocol: String,
    /// PBFT and HoneyBadger: number of Byzantine nodes to tolerate [default: (nodes - 1) / 3, which must be at least 1]
    #[arg(long = "f", value_name = "F")]
    pub faulty: Option<usize>,
    /// Number of native clients to create; each gets an id (from 64) and a key file
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub clients: usize,
    /// Create one new node for a running cluster; FILE is the configuration of any existing node
    #[arg(long, value_name = "FILE", requires = "id")]
    pub join: Option<PathBuf>,
    /// With --join: the id of the new node, which the cluster must never have used; `ctl members` shows the next free one
    #[arg(long, value_name = "N", requires = "join")]
    pub id: Option<u32>,
    /// Size of each log segment file
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    pub segment_bytes: String,
    /// With --join, in a cluster that uses TLS: the CA's key [default: ca.key beside tls.ca_file]
    #[arg(long, value_name = "FILE", requires = "join")]
    pub ca_key: Option<PathBuf>,
    /// Use this operator key from `quorate keygen`, such as one in an HSM, and write no operator.key
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    pub operator_key: Option<PathBuf>,
    /// TLS and post-quantum cryptography. A node that joins takes both from the cluster.
    #[command(flatten)]
    pub security: Security,
    /// Set up nodes beyond loopback without TLS: passwords, tokens and clients' data then cross the network unencrypted
    #[arg(long, conflicts_with = "tls")]
    pub plaintext: bool,
}

/// A cluster on disk: where its files are and where its nodes will listen.
#[derive(Clone, Debug)]
pub struct Layout {
    pub cluster: ClusterId,
    /// The directory that holds all the files.
    pub dir: PathBuf,
    /// The file with the admin token.
    pub token_file: PathBuf,
    /// In ascending order of id.
    pub nodes: Vec<NodeLayout>,
    /// In ascending order of id.
    pub clients: Vec<ClientLayout>,
    /// The number of Byzantine nodes tolerated, if the protocol tolerates any.
    pub faulty: Option<usize>,
    /// Holds the key that signs changes of members, keys and groups. No node needs it.
    pub operator_file: Option<PathBuf>,
}

/// The id and key file of a native client.
#[derive(Clone, Debug)]
pub struct ClientLayout {
    pub id: NodeId,
    /// The file that holds the client's private key.
    pub key_file: PathBuf,
}

/// `zero_trust` is the operator's choice, if there is one.
pub(super) fn run(
    args: &InitArgs,
    topology: &Topology,
    zero_trust: Option<bool>,
    output: Output,
) -> Result<(), Failure> {
    let zero_trust = zero_trust.map_or_else(|| needs_zero_trust(args, topology), Ok)?;
    let (args, topology) = &with_trust(args, topology, zero_trust);
    let maxmemory = topology.maxmemory.map_or_else(|| maxmemory_for_disk(args), Ok)?;
    let layout = create_with(args, &Topology { maxmemory: Some(maxmemory), ..topology.clone() })?;
    let first = layout.first_config()?;
    let (catalog, shards) = (first.catalog(), first.cluster.shards);
    let names = hosts::names(args, 1)?;
    let warnings: Vec<String> =
        hosts::warnings(&names).into_iter().chain(Security::of(&first).warning()).collect();
    let (bundles, deployment) =
        if names.is_empty() { Default::default() } else { hosts::write_bundles(&layout)? };
    output.print(
        || {
            layout.to_text(&(topology::to_text(&catalog, shards) + &describe_maxmemory(maxmemory)))
                + &advice(&first, &layout.dir)
                + &deployment
                + &warnings.iter().map(|text| format!("\nWarning: {text}.")).collect::<String>()
        },
        || {
            let mut json = layout.to_json();
            topology::add_to_json(&mut json, &catalog, shards);
            json["maxmemory"] = json!(maxmemory);
            json["warnings"] = json!(warnings);
            json["bundles"] = json!(bundles);
            json["ca_file"] = json!(first.tls.as_ref().map(|tls| &tls.ca_file));
            json["read_token_file"] = json!(first.admin.read_token_file);
            json
        },
    );
    Ok(())
}

/// Returns half of a node's share of the free disk space, in whole GiB. The rest is for garbage, snapshots
/// and the log.
pub(super) fn maxmemory_for_disk(args: &InitArgs) -> Result<u64, Failure> {
    let names = hosts::names(args, 1)?;
    let sharing = names.iter().map(|name| names.iter().filter(|other| *other == name).count()).max();
    let dir = std::path::absolute(&args.dir).unwrap_or_default();
    let free = dir.ancestors().find_map(quorate_runtime::io::host::space).map_or(0, |[free, _]| free);
    let gibibytes = (free / 2 / sharing.unwrap_or(args.nodes).max(1) as u64) >> 30;
    Ok((gibibytes.max(1) << 30).min(quorate_catalog::quotas::QUOTA_BYTES_MAX))
}

/// How to connect to the new cluster in `dir`, whose first node has this configuration.
pub(super) fn advice(first: &config::Resolved, dir: &Path) -> String {
    let mut text = Security::of(first).advice(dir);
    if let Some(file) = &first.admin.read_token_file {
        text += &format!("\nPrometheus and the console need the read-only token {}.\n", file.display());
    }
    if first.client.password.is_some() {
        text +=
            &format!("\nClients log in with the password in {}.\n", dir.join("client.password").display());
    }
    text
}

fn describe_maxmemory(bytes: u64) -> String {
    let limit =
        if bytes == 0 { "any amount of".into() } else { format!("up to {} of", units::show_size(bytes)) };
    format!(
        "\nEach class may hold {limit} data (store.maxmemory). What does not fit in memory stays on disk.\n"
    )
}

/// Whether the cluster has a Byzantine-tolerant class on real hosts, which is pointless if any node may write to it.
fn needs_zero_trust(args: &InitArgs, topology: &Topology) -> Result<bool, Failure> {
    if args.hosts.is_empty() {
        return Ok(false);
    }
    let plan = Plan::of(args, &with_implied_classes(args, topology)?)?;
    let catalog = plan.layers(0)?.resolve().map_err(Topology::blame)?.catalog();
    Ok(catalog.has_byzantine_group() && plan.layout.nodes.iter().any(NodeLayout::is_beyond_loopback))
}

/// The arguments with what `--zero-trust` implies.
pub(super) fn with_trust(args: &InitArgs, topology: &Topology, zero_trust: bool) -> (InitArgs, Topology) {
    let token_key = zero_trust.then(|| SigningKey::from_entropy(random_bytes()));
    (
        InitArgs { clients: args.clients.max(zero_trust.into()), ..args.clone() },
        Topology { token_key, ..topology.clone() },
    )
}

/// Writes a whole cluster. Fails before the first write if any of its files exists.
#[cfg(test)]
pub fn create(args: &InitArgs) -> Result<Layout, Failure> {
    create_with(args, &Topology::default())
}

pub(super) fn create_with(args: &InitArgs, topology: &Topology) -> Result<Layout, Failure> {
    create_exactly(args, &with_implied_classes(args, topology)?)
}

fn with_implied_classes(args: &InitArgs, topology: &Topology) -> Result<Topology, Failure> {
    let (protocol, nodes) = (
        ProtocolKind::named(&args.protocol).unwrap_or(ProtocolKind::DEFAULT),
        Some(hosts::names(args, 1)?.len()).filter(|hosts| 0 < *hosts).unwrap_or(args.nodes),
    );
    topology.with_regional_classes().with_replica_sets(protocol, nodes)
}

/// Like `create_with`, but regions bring no classes of their own.
pub(super) fn create_exactly(args: &InitArgs, topology: &Topology) -> Result<Layout, Failure> {
    let plan = Plan::of(args, topology)?;
    plan.refuse_to_overwrite()?;
    plan.write()
}

/// Checks the arguments of `create_with`, and writes nothing.
pub(super) fn check(args: &InitArgs, topology: &Topology) -> Result<(), Failure> {
    Plan::of(args, topology).map(drop)
}

/// Finds the cluster that an earlier `create` left in `dir`, by the configuration of its first node.
pub fn open(dir: &Path) -> Result<Layout, Failure> {
    let dir = std::path::absolute(dir).map_err(|e| Failure::io(dir, "resolve the path", &e))?;
    let first = config::Layers::from_file(&dir.join("node-1.toml"))?.resolve()?;
    let nodes = first.cluster.members.iter().map(|member| NodeLayout {
        id: member.id,
        config: dir.join(format!("node-{}.toml", member.id)),
        client: member.client.clone(),
        peer: member.peer.clone(),
        admin: member.admin.clone().unwrap_or_default(),
    });
    Ok(Layout {
        cluster: first.cluster.id,
        token_file: first.admin.token_file.clone(),
        nodes: nodes.collect(),
        clients: first.cluster.clients.iter().map(|client| ClientLayout::new(&dir, client.id)).collect(),
        faulty: first.group.protocol.capabilities().is_byzantine().then_some(first.group.faulty),
        operator_file: first.cluster.operator.map(|_| operator_file(&dir)),
        dir,
    })
}

impl Layout {
    /// The configuration of its first node, without the environment.
    pub(super) fn first_config(&self) -> Result<config::Resolved, Failure> {
        Ok(config::Layers::from_file(&self.nodes[0].config)?.resolve()?)
    }

    pub(super) fn to_text(&self, groups: &str) -> String {
        let mut text =
            format!("cluster {} of {} nodes in {}\n\n", self.cluster, self.nodes.len(), self.dir.display());
        text += &self.table();
        text += groups;
        text += "\nStart each node:\n";
        for node in &self.nodes {
            text += &format!("  quorate start --config {}\n", node.config.display());
        }
        if !self.clients.is_empty() {
            text += "\nStart a native client, a local Redis proxy that trusts no single node:\n";
        }
        for client in &self.clients {
            text += &format!("  {}\n", client.command(&self.nodes[0].config));
        }
        if let Some(file) = &self.operator_file {
            text += &format!(
                "\nThe operator key {} authorizes changes of members and classes wherever PBFT or HoneyBadger is used. Nodes do not need it, so move it to a safe place.\n",
                file.display()
            );
        }
        text
    }
    /// Returns a table of the nodes' addresses, and a note on how many of them may be Byzantine.
    pub fn table(&self) -> String {
        let header = ["node", "clients", "peers", "admin"].map(String::from).to_vec();
        let row = |n: &NodeLayout| vec![n.id.to_string(), n.client.clone(), n.peer.clone(), n.admin.clone()];
        let table = columns(&std::iter::once(header).chain(self.nodes.iter().map(row)).collect::<Vec<_>>());
        let note = |f: usize| format!("\nUp to {f} of these {} nodes may be Byzantine.\n", self.nodes.len());
        table + &self.faulty.map(note).unwrap_or_default()
    }
    /// Returns the layout as JSON, for scripts.
    pub fn to_json(&self) -> serde_json::Value {
        let node = |n: &NodeLayout| json!({"id": n.id.0, "config": n.config, "client": n.client, "peer": n.peer, "admin": n.admin});
        json!({
            "cluster": self.cluster.to_string(),
            "dir": self.dir,
            "token_file": self.token_file,
            "f": self.faulty,
            "operator_file": self.operator_file,
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
            "clients": self.clients.iter().map(|c| json!({"id": c.id.0, "key_file": c.key_file})).collect::<Vec<_>>(),
        })
    }
}

/// Everything that will be written, prepared in memory first.
struct Plan {
    layout: Layout,
    keys: Vec<SecretKey>,
    client_keys: Vec<SecretKey>,
    protocol: ProtocolKind,
    topology: Topology,
    /// Every cluster gets one, because any cluster may get a Byzantine-tolerant group later.
    operator: SigningKey,
    is_operator_new: bool,
    /// The threshold keys, for the protocols that need them.
    dealings: Vec<Dealing>,
    segment_bytes: u64,
    /// Whether all nodes are on this machine.
    together: bool,
    security: Security,
}

/// How many of `count` nodes may be Byzantine; `None` if the protocol tolerates only crashes.
fn faulty(protocol: ProtocolKind, requested: Option<usize>, count: usize) -> Result<Option<usize>, String> {
    match (protocol.capabilities().is_byzantine(), requested) {
        (false, Some(_)) => Err(format!(
            "--f applies only to {}; leave it out, or choose --protocol {}",
            ProtocolKind::titles_with(Capabilities::is_byzantine),
            ProtocolKind::names_with(Capabilities::is_byzantine)
        )),
        (false, None) => Ok(None),
        (true, None) if count < 4 => Err(format!(
            "with {count} nodes, {} tolerates no Byzantine node; use at least 4 (3f + 1 tolerate f), or pass --f 0",
            protocol.title()
        )),
        (true, _) => Ok(Some(requested.unwrap_or((count - 1) / 3))),
    }
}

impl Plan {
    fn of(args: &InitArgs, topology: &Topology) -> Result<Plan, Failure> {
        let (args, topology) =
            (&InitArgs { hosts: hosts::names(args, 1)?, ..args.clone() }, topology.clone());
        let usage = |message: String| Err(Failure::usage(message));
        let count = if args.hosts.is_empty() { args.nodes } else { args.hosts.len() };
        if !(1..=NODES_MAX).contains(&count) {
            return usage(format!(
                "cannot create {count} nodes: a cluster has 1 to {NODES_MAX}; 3, 5 or 7 are usual"
            ));
        }
        if 65_535 < usize::from(args.base_port) + 200 + count {
            let highest = 65_535 - 200 - count;
            return usage(format!(
                "--base-port is {}, but ports end at 65535; choose at most {highest}",
                args.base_port
            ));
        }
        if CLIENTS_MAX < args.clients {
            return usage(format!("--clients is {}, but a cluster has at most {CLIENTS_MAX}", args.clients));
        }
        let segment_bytes = match units::size(&args.segment_bytes) {
            Ok(bytes) => bytes,
            Err(why) => return usage(format!("--segment-bytes is {}, but {why}", args.segment_bytes)),
        };
        let protocol = ProtocolKind::named(&args.protocol).unwrap_or(ProtocolKind::DEFAULT);
        let faulty = faulty(protocol, args.faulty, count).map_err(Failure::usage)?;
        let mut entropy = SystemEntropy;
        let mut cluster = ClusterId::default();
        entropy.fill(&mut cluster.0);
        let dir =
            std::path::absolute(&args.dir).map_err(|e| Failure::io(&args.dir, "resolve the path", &e))?;
        let nodes = hosts::layouts(&dir, count, args, &topology)?;
        let tls = args.security.tls || !args.plaintext && nodes.iter().any(NodeLayout::is_beyond_loopback);
        let client = |place| ClientLayout::new(&dir, NodeId((NODES_MAX + 1 + place) as u8));
        let clients = (0..args.clients).map(client).collect();
        let operator_file = Some(args.operator_key.clone().unwrap_or_else(|| operator_file(&dir)));
        let mut random = || {
            let mut secret = [0; 32];
            entropy.fill(&mut secret);
            secret
        };
        let operator = operator_key(args, random())?;
        let token_file = dir.join("admin.token");
        let layout = Layout { cluster, token_file, dir, nodes, clients, faulty, operator_file };
        let mut key = || SecretKey::generate(random(), args.security.post_quantum);
        let keys = (0..count).map(|_| key()).collect();
        let client_keys = (0..args.clients).map(|_| key()).collect();
        let together = args.hosts.is_empty();
        let dealings = Vec::new();
        let mut plan = Plan {
            protocol,
            topology,
            keys,
            client_keys,
            operator,
            is_operator_new: args.operator_key.is_none(),
            dealings,
            segment_bytes,
            together,
            security: Security { tls, ..args.security },
            layout,
        };
        plan.dealings = plan.layers(0)?.deal(&random_bytes()).map_err(Topology::blame)?;
        plan.check()?;
        Ok(plan)
    }

    /// Validates each node's configuration, so that the operator sees errors now and not at the node's start.
    fn check(&self) -> Result<(), Failure> {
        for place in 0..self.layout.nodes.len() {
            self.layers(place)?.resolve().map_err(Topology::blame)?;
        }
        Ok(())
    }

    fn layers(&self, place: usize) -> Result<config::Layers, Failure> {
        let mut layers = config::Layers::from_text(&self.toml(place), &self.layout.nodes[place].config)?;
        if self.has_password() {
            layers.add_flag("(a password will be there)", "client.insecure", "true")?;
            layers.settings.remove("client.password_file");
        }
        Ok(layers)
    }

    fn refuse_to_overwrite(&self) -> Result<(), Failure> {
        let files = self.layout.nodes.iter().flat_map(|n| [n.config.clone(), n.key_file(), n.data_dir()]);
        let files = files.chain(self.layout.clients.iter().map(|client| client.key_file.clone()));
        let files = files.chain(self.layout.operator_file.clone().filter(|_| self.is_operator_new));
        let files = files.chain(self.read_token_file());
        let files = files.chain(self.security.files(&self.layout.dir, &self.layout.nodes));
        match files
            .chain([
                self.layout.token_file.clone(),
                self.layout.dir.join(OPERATOR_TOKEN),
                self.password_file(),
                self.layout.dir.join(crate::bundle::DIRECTORY).join("operator.tar"),
            ])
            .find(|f| f.exists())
        {
            None => Ok(()),
            Some(file) => Err(Failure::usage(format!(
                "{} exists, and init never overwrites keys or data; choose another --dir or remove it",
                file.display()
            ))),
        }
    }

    fn write(self) -> Result<Layout, Failure> {
        make_dir(&self.layout.dir)?;
        let mut entropy = SystemEntropy;
        let mut random = [0; 32];
        entropy.fill(&mut random);
        let for_operator = |shared: Token| match &self.topology.token_key {
            Some(key) => token::write(&self.layout.dir.join(OPERATOR_TOKEN), token::with_key(&shared, key)),
            None => Ok(shared),
        };
        Token::create(&self.layout.token_file, random)
            .and_then(for_operator)
            .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        if let Some(file) = self.read_token_file() {
            Token::create(&file, random_bytes())
                .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        }
        if self.has_password() {
            entropy.fill(&mut random);
            write_new(&self.password_file(), &format!("{}\n", to_hex(&random[..16])), 0o600)?;
        }
        for (place, node) in self.layout.nodes.iter().enumerate() {
            write_new(&node.key_file(), &format!("{}\n", *self.keys[place].to_hex()), 0o600)?;
            make_dir(&node.data_dir())?;
            let identity = Identity { cluster: self.layout.cluster.0, node: node.id };
            superblock::create(&node.data_dir(), identity, self.topology.shards.unwrap_or(1).into())
                .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
            write_new(&node.config, &self.toml(place), 0o644)?;
        }
        for (client, key) in self.layout.clients.iter().zip(&self.client_keys) {
            write_new(&client.key_file, &format!("{}\n", *key.to_hex()), 0o600)?;
        }
        if self.is_operator_new {
            write_new(&operator_file(&self.layout.dir), &format!("{}\n", *self.operator.to_hex()), 0o600)?;
        }
        self.security.write(&self.layout.dir, &self.layout.nodes)?;
        sync_dir(&self.layout.dir)?;
        Ok(self.layout)
    }

    fn shares_its_host(&self, node: &NodeLayout) -> bool {
        let host = |node: &NodeLayout| node.peer.rsplit_once(':').map(|(host, _)| host.to_ascii_lowercase());
        self.layout.nodes.iter().any(|other| other.id != node.id && host(other) == host(node))
    }

    /// Returns the file of the read-only token for metrics scrapers, if reads need a token.
    fn read_token_file(&self) -> Option<PathBuf> {
        let is_needed = self.security.tls || self.layout.nodes.iter().any(NodeLayout::is_beyond_loopback);
        is_needed.then(|| self.layout.dir.join(READ_TOKEN))
    }

    fn password_file(&self) -> PathBuf {
        self.layout.dir.join("client.password")
    }

    fn has_password(&self) -> bool {
        !self.together || self.topology.needs_password
    }

    fn toml(&self, place: usize) -> String {
        let (layout, node) = (&self.layout, &self.layout.nodes[place]);
        let client = |(client, key): (&ClientLayout, &SecretKey)| config::NativeClient {
            id: client.id,
            key: key.public(),
            signing_key: key.signing().public(),
        };
        let file = ConfigFile {
            command: "init",
            cluster: layout.cluster,
            level: quorate_core::base::level::NEWEST,
            protocol: self.protocol,
            faulty: layout.faulty,
            security: self.security,
            has_read_token: self.read_token_file().is_some(),
            has_password: self.has_password(),
            segment_bytes: self.segment_bytes,
            operator: self.operator.public(),
            token_key: self.topology.token_key.as_ref().map(SigningKey::public),
            dealings: &self.dealings,
            topology: &self.topology,
            members: layout.nodes.iter().zip(&self.keys).map(|(node, key)| node.as_member(key)).collect(),
            clients: layout.clients.iter().zip(&self.client_keys).map(client).collect(),
        };
        let host = if self.together {
            Host::Loopback
        } else if self.shares_its_host(node) {
            Host::Shared
        } else {
            Host::Own
        };
        let id = MemberId::new(node.id.0.into()).expect("ids begin with 1");
        file.text(id, node, &format!("node-{id}.key"), host, None)
    }
}

fn operator_key(args: &InitArgs, entropy: [u8; 32]) -> Result<SigningKey, Failure> {
    let post_quantum = args.security.post_quantum;
    let Some(file) = &args.operator_key else {
        return Ok(SigningKey::generate_operator(entropy, post_quantum));
    };
    let key = crate::operator_key::read_key(file)?;
    let checked = quorate_replica::identity::keys::check_kind(file, key.is_post_quantum(), post_quantum);
    checked.map(|()| key).map_err(Failure::usage)
}

/// Where the operator's key is written.
fn operator_file(dir: &Path) -> PathBuf {
    dir.join("operator.key")
}

impl ClientLayout {
    fn new(dir: &Path, id: NodeId) -> ClientLayout {
        ClientLayout { id, key_file: dir.join(format!("client-{id}.key")) }
    }
    /// Returns the command line that starts this client.
    fn command(&self, config: &Path) -> String {
        format!("quorate client --config {} --key-file {}", config.display(), self.key_file.display())
    }
}

impl InitArgs {
    /// Returns the arguments for a cluster of `nodes` nodes on this machine, with the default protocol and
    /// small segments.
    pub(super) fn of(dir: &Path, nodes: usize) -> InitArgs {
        let (dir, protocol, segment_bytes) =
            (dir.to_owned(), ProtocolKind::DEFAULT.name().into(), "4MiB".into());
        InitArgs {
            dir,
            nodes,
            base_port: 7000,
            hosts: Vec::new(),
            protocol,
            faulty: None,
            clients: 0,
            join: None,
            id: None,
            ca_key: None,
            operator_key: None,
            security: Security::default(),
            plaintext: false,
            segment_bytes,
        }
    }
}

impl NodeLayout {
    pub(super) fn new(dir: &Path, id: u8, args: &InitArgs) -> NodeLayout {
        let host = args.hosts.get(usize::from(id) - 1).map_or("127.0.0.1", String::as_str);
        let address = |offset: u16| format!("{host}:{}", args.base_port + offset + u16::from(id));
        NodeLayout {
            id: NodeId(id),
            config: dir.join(format!("node-{id}.toml")),
            client: address(0),
            peer: address(100),
            admin: address(200),
        }
    }
    /// Returns the node's entry in the list of members.
    fn as_member(&self, key: &SecretKey) -> config::Member {
        let (id, peer, client) = (self.id, self.peer.clone(), self.client.clone());
        let (admin, signing_key) = (Some(self.admin.clone()), Some(key.signing().public()));
        config::Member { id, peer, client, admin, key: key.public(), signing_key }
    }
    /// Whether other machines may reach one of its ports.
    pub(super) fn is_beyond_loopback(&self) -> bool {
        ![&self.client, &self.peer, &self.admin].into_iter().all(|address| config::is_local(address))
    }
    pub(super) fn key_file(&self) -> PathBuf {
        self.config.with_extension("key")
    }
    pub(super) fn data_dir(&self) -> PathBuf {
        self.config.with_extension("")
    }
}

/// Formats a member as a TOML table in `[[cluster.ARRAY]]`.
pub(super) fn member_toml(array: &str, member: &config::Member) -> String {
    member_toml_with_id(array, member.id.0.into(), member)
}

/// The same for a member whose id may differ from its position.
pub(super) fn member_toml_with_id(array: &str, id: u32, member: &config::Member) -> String {
    let config::Member { peer, client, admin, key, signing_key, .. } = member;
    let mut text = format!("\n[[cluster.{array}]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\n");
    text += &admin.iter().map(|admin| format!("admin = \"{admin}\"\n")).collect::<String>();
    text += &format!("key = \"{key}\"\n");
    text + &signing_key.iter().map(|key| format!("signing_key = \"{key}\"\n")).collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    fn args(dir: &Path, nodes: usize, hosts: &[&str]) -> InitArgs {
        let hosts = hosts.iter().map(|h| h.to_string()).collect();
        InitArgs { hosts, ..InitArgs::of(dir, nodes) }
    }

    #[test]
    fn every_node_gets_a_configuration_that_resolves_and_a_key_of_its_own() {
        let scratch = Scratch::new("init-resolves");
        let layout = create(&args(scratch.path(), 5, &[])).unwrap();
        assert_eq!(open(scratch.path()).unwrap().to_json(), layout.to_json());
        let resolved =
            layout.nodes.iter().map(|n| config::Layers::from_file(&n.config).unwrap().resolve().unwrap());
        for (place, config) in resolved.enumerate() {
            assert_eq!(usize::from(config.node.id.0), place + 1);
            assert_eq!(config.cluster.members.len(), 5);
            assert_eq!(config.cluster.id, layout.cluster);
            assert_eq!(config.client.listen, format!("127.0.0.1:{}", 7001 + place));
            assert_eq!(config.log.segment_bytes, 4 << 20);
            let secret = SecretKey::parse(fs::read_to_string(&config.node.key_file).unwrap().trim()).unwrap();
            assert_eq!(secret.public(), config.own_member().key);
            let mode = |p: &Path| fs::metadata(p).unwrap().permissions().mode() & 0o777;
            assert_eq!((mode(&config.node.key_file), mode(&config.admin.token_file)), (0o600, 0o600));
            assert_eq!(mode(&config.node.dir), 0o700);
        }
    }

    #[test]
    fn a_pbft_group_that_tolerates_no_fault_needs_an_explicit_flag() {
        let scratch = Scratch::new("init-none-lies");
        for (nodes, faulty, says) in [(3, Some(0), "0 of these 3"), (7, None, "2 of these 7")] {
            let dir = scratch.path().join(nodes.to_string());
            let layout =
                create(&InitArgs { protocol: "pbft".into(), faulty, ..args(&dir, nodes, &[]) }).unwrap();
            assert!(layout.table().contains(says), "{}", layout.table());
        }
    }

    #[test]
    fn a_pbft_group_has_an_operator_whose_key_only_its_owner_reads() {
        let scratch = Scratch::new("init-operator");
        let args = InitArgs { protocol: "pbft".into(), ..args(scratch.path(), 4, &[]) };
        let layout = create(&args).unwrap();
        assert_eq!(open(scratch.path()).unwrap().to_json(), layout.to_json());
        let file = layout.operator_file.expect("it is a pbft group");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let key = SigningKey::parse(fs::read_to_string(&file).unwrap().trim()).unwrap();
        for node in &layout.nodes {
            let config = config::Layers::from_file(&node.config).unwrap().resolve().unwrap();
            assert_eq!(config.cluster.operator, Some(key.public()));
        }
    }

    #[test]
    fn groups_and_shards_reach_every_node_and_a_bad_group_is_named_by_its_flag() {
        let scratch = Scratch::new("init-groups");
        let with = |flags: &[&str]| {
            let groups = flags.iter().map(|flag| topology::definition(flag).unwrap()).collect();
            Topology { groups, partitions: Some(3), shards: Some(2), ..Topology::default() }
        };
        for (nodes, flags, part) in [
            (3, &["rules:pbft:rules:"][..], "--group rules: a pbft class needs at least 4"),
            (4, &["a:raft:x", "b:raft:x"], "--group b: the prefix \"x\" belongs to"),
            (4, &["a:raft:"], "--group a: the prefix has 0 bytes"),
        ] {
            let error = create_with(&args(scratch.path(), nodes, &[]), &with(flags)).unwrap_err();
            assert!(error.exit == Exit::Usage && error.message.contains(part), "{error}");
        }
        let layout = create_with(&args(scratch.path(), 4, &[]), &with(&["rules:pbft:a\"b:"])).unwrap();
        assert!(layout.operator_file.as_ref().is_some_and(|file| file.exists()));
        for node in &layout.nodes {
            let config = config::Layers::from_file(&node.config).unwrap().resolve().unwrap();
            let rules = config.catalog().named("rules").cloned().unwrap();
            assert_eq!((rules.prefix.as_str(), rules.ids(), rules.faulty), ("a\"b:", 4..5, 1));
            assert!(quorate_runtime::log::directory(&config.node.dir, 1).is_dir());
        }
    }

    #[test]
    fn nothing_is_ever_overwritten() {
        let scratch = Scratch::new("init-twice");
        create(&args(scratch.path(), 3, &[])).unwrap();
        let key = fs::read(scratch.path().join("node-1.key")).unwrap();
        let error = create(&args(scratch.path(), 3, &[])).unwrap_err();
        assert_eq!(error.exit, Exit::Usage);
        assert!(error.message.contains("never overwrites"), "{error}");
        assert_eq!(fs::read(scratch.path().join("node-1.key")).unwrap(), key);
    }

    #[test]
    fn nodes_on_several_hosts_get_a_password() {
        let scratch = Scratch::new("init-hosts");
        let layout = create(&args(scratch.path(), 1, &["10.0.0.1", "10.0.0.2", "10.0.0.3"])).unwrap();
        let config = config::Layers::from_file(&layout.nodes[2].config).unwrap().resolve().unwrap();
        assert_eq!(config.client.listen, "10.0.0.3:7003");
        assert!(config.client.password.is_some());
    }

    #[test]
    fn nodes_beyond_loopback_get_tls_unless_plaintext_is_asked_for() {
        for (hosts, plaintext, has_tls) in [
            ("a.invalid", false, true),
            ("localhost,192.0.2.1", false, true),
            ("0.0.0.0", false, true),
            ("a.invalid", true, false),
            ("localhost,127.0.0.2,::1", false, false),
        ] {
            let scratch = Scratch::new("init-tls");
            let layout = create(&InitArgs { plaintext, ..args(scratch.path(), 1, &[hosts]) }).unwrap();
            let certificate = layout.first_config().unwrap().tls.map(|tls| tls.cert_file.exists());
            assert_eq!(certificate, has_tls.then_some(true), "{hosts}");
        }
    }

    #[test]
    fn nodes_that_share_a_host_are_not_pinned_to_the_same_core() {
        let scratch = Scratch::new("init-shared");
        let layout = create(&args(scratch.path(), 1, &["a b A"])).unwrap();
        let placement = |node: &NodeLayout| {
            let settings = config::Layers::from_file(&node.config).unwrap().settings;
            ["placement.cores", "placement.pin"]
                .map(|key| settings.get(key).map_or("", |it| &it.text).to_owned())
        };
        let written: Vec<_> = layout.nodes.iter().map(placement).collect();
        assert_eq!(written, [["auto", "false"], ["auto", ""], ["auto", "false"]]);
        let local = create(&args(&scratch.path().join("local"), 1, &[])).unwrap();
        assert_eq!(placement(&local.nodes[0]), ["", "false"]);
    }

    #[test]
    fn nodes_beyond_loopback_get_a_read_only_token_also_without_tls() {
        let scratch = Scratch::new("init-read-token");
        let layout =
            create(&InitArgs { plaintext: true, ..args(scratch.path(), 1, &["a.invalid"]) }).unwrap();
        let admin = layout.first_config().unwrap().admin;
        assert!(!admin.open_reads && Token::read(&admin.read_token_file.unwrap()).is_ok());
    }

    #[test]
    fn invalid_arguments_are_refused_before_anything_is_written() {
        let scratch = Scratch::new("init-refused");
        let dir = scratch.path().join("new");
        for (change, part) in [
            (InitArgs { nodes: 0, ..args(&dir, 0, &[]) }, "1 to 63"),
            (InitArgs { nodes: 64, ..args(&dir, 0, &[]) }, "1 to 63"),
            (InitArgs { base_port: 65_400, ..args(&dir, 3, &[]) }, "at most 65332"),
            (InitArgs { segment_bytes: "1MiB".into(), ..args(&dir, 3, &[]) }, "from 4MiB to 1GiB"),
            (InitArgs { faulty: Some(1), ..args(&dir, 4, &[]) }, "choose --protocol pbft"),
            (
                InitArgs { faulty: Some(2), protocol: "pbft".into(), ..args(&dir, 6, &[]) },
                "tolerate at most 1",
            ),
            (InitArgs { protocol: "pbft".into(), ..args(&dir, 3, &[]) }, "tolerates no Byzantine node"),
            (InitArgs { segment_bytes: "big".into(), ..args(&dir, 3, &[]) }, "write a size like"),
        ] {
            let error = create(&change).unwrap_err();
            assert!(error.message.contains(part), "{error}");
            assert!(!dir.exists());
        }
    }
}
