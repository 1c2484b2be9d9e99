//! [`ConsensusConfig`]: the engine's settings and their checks.

use super::addresses::{Addresses, is_name};
use super::{ConsensusProtocol, Error};
use quorate_consensus::attacks::attack_named;
use quorate_consensus::rpc::Call;
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::limits::{FRAME_BODIES_MAX, NODES_MAX};
use quorate_core::wire::members::ADDRESS_BYTES_MAX;
use quorate_replica::byzantine::AttackPlan;
use quorate_runtime::config::address;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of an engine. `protocol` and `max_byzantine_nodes` must be equal on all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsensusConfig {
    /// The consensus protocol. Default: Raft.
    pub protocol: ConsensusProtocol,
    /// The number of members with which a new cluster begins, this node included. Default: 5.
    pub cluster_size: usize,
    /// The range from which election timeouts are drawn. Its upper end, but at least 400, is also the view-change timeout. Default: (150, 300).
    pub election_timeout_ms: (u64, u64),
    /// The longest interval between a leader's heartbeats. Default: 50.
    pub heartbeat_interval_ms: u64,
    /// The most entries in one message to a follower. A batch of concurrent commands counts as one. Default: 100.
    pub max_log_entries_per_append: usize,
    /// A snapshot compacts the log after this many entries. Under steady load a batch counts as one. Default: 10,000.
    pub snapshot_threshold: u64,
    /// Requires a protocol that tolerates Byzantine nodes. Such a protocol tolerates them even if this is
    /// false. Default: false.
    pub byzantine_tolerance: bool,
    /// The number of Byzantine nodes that such a protocol tolerates (f). Other protocols ignore it. Default: 1.
    pub max_byzantine_nodes: usize,
    /// The directory of the log and the snapshots. With `None`, the default, a temporary one is used and `stop` removes it.
    pub data_dir: Option<PathBuf>,
    /// Makes `propose` on a follower forward the command to the leader. Default: false.
    pub forward_proposals: bool,
    /// The caller delivers the members' requests with `request_vote` and `append_entries`, and the engine opens no socket. Default: false.
    pub trusted_transport: bool,
    /// Makes a node without data wait for `add_node`, even if none of its peers answers. Default: false.
    pub join: bool,
    /// How long a call waits for a leader, a quorum or progress. Default: 5,000.
    pub request_timeout_ms: u64,
    /// Runs the state machine on a thread of its own, so that a slow one does not delay heartbeats. Default: false.
    pub machine_thread: bool,
    /// The address to listen on, if it is not the node id.
    pub listen: Option<String>,
    /// The address of each node whose id is a name. If the map is empty, such nodes run in this process. An
    /// entry for an id that is an address gives the address of a proxy to dial instead.
    pub peer_addresses: BTreeMap<String, String>,
    /// The directory that [`generate_keys`](super::generate_keys) wrote. Without it the engine runs on loopback addresses only.
    pub key_dir: Option<PathBuf>,
    /// For tests: the Byzantine attack that this node runs. Needs the cargo feature `byzantine`.
    pub attack: Option<String>,
}

impl Default for ConsensusConfig {
    fn default() -> ConsensusConfig {
        ConsensusConfig {
            protocol: ConsensusProtocol::default(),
            cluster_size: 5,
            election_timeout_ms: (150, 300),
            heartbeat_interval_ms: 50,
            max_log_entries_per_append: 100,
            snapshot_threshold: 10_000,
            byzantine_tolerance: false,
            max_byzantine_nodes: 1,
            data_dir: None,
            forward_proposals: false,
            trusted_transport: false,
            join: false,
            request_timeout_ms: 5000,
            machine_thread: false,
            listen: None,
            peer_addresses: BTreeMap::new(),
            key_dir: None,
            attack: None,
        }
    }
}

impl ConsensusConfig {
    /// Checks each setting, and that none contradicts another.
    pub fn validate(&self) -> Result<(), Error> {
        self.check_numbers()?;
        self.check_fault_model()?;
        self.check_transport()?;
        self.addresses_to_dial()?;
        self.listen.as_deref().map(|text| endpoint("listen", text).map_err(Error::Config)).transpose()?;
        self.attacks().map(drop)
    }

    fn check_numbers(&self) -> Result<(), Error> {
        let (min, max) = self.election_timeout_ms;
        within("cluster_size", self.cluster_size as u64, 1..=NODES_MAX as u64)?;
        within("the lower end of election_timeout_ms", min, 4..=60_000)?;
        within("the upper end of election_timeout_ms", max, 4..=120_000)?;
        within("heartbeat_interval_ms", self.heartbeat_interval_ms, 1..=30_000)?;
        let entries = self.max_log_entries_per_append as u64;
        within("max_log_entries_per_append", entries, 1..=FRAME_BODIES_MAX as u64)?;
        within("snapshot_threshold", self.snapshot_threshold, 1..=1 << 40)?;
        within("request_timeout_ms", self.request_timeout_ms, 1..=600_000)?;
        if max <= min {
            return Err(Error::Config(format!(
                "election_timeout_ms is ({min}, {max}), but its first number must be below its second: timeouts are drawn from that range to avoid split votes"
            )));
        }
        if min <= self.heartbeat_interval_ms {
            return Err(Error::Config(format!(
                "heartbeat_interval_ms is {}, but it must be below the shortest election timeout ({min}); lower it, or raise election_timeout_ms",
                self.heartbeat_interval_ms
            )));
        }
        Ok(())
    }

    fn check_fault_model(&self) -> Result<(), Error> {
        let (protocol, size, faulty) = (self.protocol, self.cluster_size, self.max_byzantine_nodes);
        let why = match protocol.capabilities().is_byzantine() {
            false if self.byzantine_tolerance => format!(
                "byzantine_tolerance is set, but {protocol} tolerates only crashes; set protocol to {}",
                ProtocolKind::names_with(Capabilities::is_byzantine)
            ),
            true if self.byzantine_tolerance && faulty == 0 => {
                "byzantine_tolerance is set, but max_byzantine_nodes is 0; raise it to at least 1".into()
            }
            true if (size - 1) / 3 < faulty => format!(
                "cluster_size is {size}, but {protocol} needs 3f + 1 = {} nodes to tolerate max_byzantine_nodes = {faulty}; raise cluster_size or lower max_byzantine_nodes",
                faulty.saturating_mul(3).saturating_add(1)
            ),
            _ => return Ok(()),
        };
        Err(Error::Config(why))
    }

    fn check_transport(&self) -> Result<(), Error> {
        if !self.trusted_transport {
            return Ok(());
        }
        if !Call::has_vote(self.protocol.kind()) {
            return Err(Error::Config(format!(
                "trusted_transport is set, but {} trusts no transport; leave it out",
                self.protocol
            )));
        }
        let of_links = [
            ("forward_proposals", self.forward_proposals),
            ("join", self.join),
            ("listen", self.listen.is_some()),
            ("peer_addresses", !self.peer_addresses.is_empty()),
        ];
        match of_links.into_iter().find(|(_, is_set)| *is_set) {
            Some((name, _)) => Err(Error::Config(format!(
                "{name} needs the engine's own links, which trusted_transport turns off; leave one of them out"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn addresses_to_dial(&self) -> Result<Addresses, Error> {
        let normal = |text| endpoint("an entry of peer_addresses", text).map_err(Error::Config);
        let entries = self
            .peer_addresses
            .iter()
            .map(|(id, address)| Ok((node_id(id).or_else(|_| normal(id))?, normal(address)?)));
        entries.collect::<Result<_, _>>().map(Addresses)
    }

    pub(super) fn listen_address(&self, node_id: &str) -> Result<String, Error> {
        match &self.listen {
            Some(text) => endpoint("listen", text).map_err(Error::Config),
            None if is_name(node_id) => self.dial_address(node_id),
            None => Ok(node_id.into()),
        }
    }

    pub(super) fn dial_address(&self, node_id: &str) -> Result<String, Error> {
        self.addresses_to_dial()?.of(node_id)
    }

    pub(super) fn attacks(&self) -> Result<Option<AttackPlan>, Error> {
        let Some(name) = &self.attack else { return Ok(None) };
        let refuse = |why: String| Err(Error::Config(format!("attack is {name:?}, but {why}")));
        if !cfg!(feature = "byzantine") {
            return refuse("this build has no attacks; build it with the cargo feature `byzantine`".into());
        }
        if self.faulty() == 0 {
            return refuse(
                "this cluster tolerates no Byzantine node; change protocol or max_byzantine_nodes".into(),
            );
        }
        match attack_named(self.protocol.kind(), name) {
            // With this seed, an equivocating primary signs both of its proposals, so it can be proved faulty.
            Ok(attack) => Ok(Some(AttackPlan { attacks: vec![attack], seed: 1, waits: false })),
            Err(why) => refuse(why),
        }
    }

    /// The number of Byzantine nodes that the cluster tolerates.
    pub(super) fn faulty(&self) -> usize {
        if self.protocol.capabilities().is_byzantine() { self.max_byzantine_nodes } else { 0 }
    }

    pub(super) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }

    /// The node settings that follow from this configuration, as keys and values of a configuration file.
    pub(super) fn node_settings(&self) -> Vec<(&'static str, String)> {
        let ((min, max), millis) = (self.election_timeout_ms, |ms: u64| format!("{ms}ms"));
        let threads = if self.machine_thread { "rx open take replica log seal tx reply, store" } else { "1" };
        vec![
            ("group.protocol", self.protocol.kind().name().into()),
            ("group.request_timeout", millis(max.clamp(400, 60_000))),
            ("raft.election_min", millis(min)),
            ("raft.election_max", millis(max)),
            // One lost heartbeat must not cause an election.
            ("raft.heartbeat", millis(self.heartbeat_interval_ms.min((min - 1) / 2))),
            ("raft.max_log_entries_per_append", self.max_log_entries_per_append.to_string()),
            ("raft.snapshot_threshold", self.snapshot_threshold.to_string()),
            ("raft.snapshot_keep", self.snapshot_threshold.min(1000).to_string()),
            // Segments are zero-filled at the start, and a process may hold many engines.
            ("log.segment_bytes", "16MiB".into()),
            ("store.maxmemory", "0".into()),
            ("times.write_wait", millis(self.request_timeout_ms)),
            ("times.answer_within", millis(self.request_timeout_ms)),
            ("times.drain_within", "1s".into()),
            ("peer.reconnect_max", "250ms".into()),
            ("peer.encrypt", self.key_dir.is_some().to_string()),
            ("placement.cores", threads.into()),
            // The cores belong to the host program.
            ("placement.pin", "false".into()),
        ]
    }
}

fn within(name: &str, value: u64, range: RangeInclusive<u64>) -> Result<(), Error> {
    let (min, max) = (range.start(), range.end());
    match range.contains(&value) {
        true => Ok(()),
        false => Err(Error::Config(format!("{name} is {value}, but it must be from {min} to {max}"))),
    }
}

/// A node id in its normal form.
pub(super) fn node_id(text: &str) -> Result<String, Error> {
    match text.trim() {
        super::keys::OPERATOR => {
            Err("the name \"operator\" belongs to the operator's key; choose another node id".into())
        }
        name if is_name(name) => Ok(name.into()),
        _ => endpoint("a node id", text).map_err(|why| {
            why + ", or a name of up to 64 letters, digits, - and _ that begins with a letter"
        }),
    }
    .map_err(Error::InvalidArgument)
}

fn endpoint(what: &str, text: &str) -> Result<String, String> {
    let is_tcp = |address: &String| !address.contains('/') && address.len() <= ADDRESS_BYTES_MAX;
    let address = address::endpoint(text).ok().filter(is_tcp);
    address.ok_or_else(|| {
        format!("{what} is {text:?}, but it must be host:port, like 127.0.0.1:7001 or [::1]:7001")
    })
}
