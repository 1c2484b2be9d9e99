//! Recovery, which runs before the agents start: determines the node's identity and incarnation (the number
//! of this run of the process), and reads its stored state.

mod shard;

pub(crate) use shard::Recovered;
pub use shard::{BootedShard, boot_shard};

use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::{GroupId, Instant, Origin, Slot};
use quorate_core::wire::Record;
use quorate_replica::error::RunError;
use quorate_replica::identity::members;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::{Driver, Entropy, SystemEntropy};
use quorate_runtime::log::Identity;
use quorate_runtime::log::superblock::Superblock;
use std::collections::BTreeMap;

/// A callback for each record that recovery reads from a log.
pub(crate) type RecordObserver = Box<dyn FnMut(&Record) + Send>;

/// The node's identity, and the state that the recovery of its shards shares.
pub struct Known {
    superblock: Superblock,
    identity: Identity,
    /// The origin (node, front end and incarnation) that labels the batches of this incarnation.
    pub origin: Origin,
    /// The known epoch certificates. The last one has the membership with which the node starts.
    certificates: Vec<EpochCertificate>,
    started_at: Instant,
    /// The oldest snapshot to keep, for each group of the shards that were recovered so far.
    oldest_snapshots: BTreeMap<GroupId, Option<Slot>>,
    pub(crate) observer: Option<RecordObserver>,
    /// Whether recovery repairs damage instead of refusing to start.
    pub(crate) repairs: bool,
}

impl Known {
    /// Enables repairs, for a node that can restart by itself.
    pub fn set_repairs(&mut self, repairs: bool) {
        self.repairs = repairs;
    }
    /// The certificate of the membership with which the node starts.
    pub fn certificate(&self) -> &EpochCertificate {
        self.certificates.last().expect("one at least")
    }
}

/// Checks that the data directory belongs to this node, and begins a new incarnation. Blocks.
pub(crate) fn identify(config: &Resolved, driver: &mut dyn Driver) -> Result<Known, RunError> {
    identify_with(config, driver, SystemEntropy.seed())
}

/// Like `identify`, with the random bits that make the incarnation unique passed in.
pub fn identify_with(config: &Resolved, driver: &mut dyn Driver, random: u64) -> Result<Known, RunError> {
    let started_at = driver.now();
    let identity = Identity { cluster: config.cluster.id.0, node: config.node.id };
    let superblock = Superblock::begin(driver, &config.node.dir, identity, config.membership().0, random)?;
    let origin = Origin { node: config.node.id, lane: 0, boot: superblock.generation };
    Ok(Known {
        superblock,
        identity,
        origin,
        certificates: members::certificates(config)?,
        started_at,
        oldest_snapshots: BTreeMap::new(),
        observer: None,
        repairs: false,
    })
}
