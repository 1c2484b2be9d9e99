//! Draws the settings of a PBFT group of whole nodes from a seed: its timeouts, its tiny windows, and its
//! Byzantine nodes.
//!
//! A Byzantine node runs the same code as the others. The attacks ([`quorate_replica::byzantine`]) sit
//! between its replica and store and the rings to its peers. All Byzantine nodes of a group collude and share
//! their keys. As at simulator level 1, they see the messages between correct nodes.

use crate::options::{Fault, Options};
use quorate_consensus::bft::Quorum;
use quorate_consensus::pbft::Sizes as PbftSizes;
use quorate_consensus::pbft::attacks::Attack;
use quorate_core::base::{Arrange, NodeId, NodeSet, Prng, SharedCounter};
use quorate_core::crypto::SecretKey;
use quorate_replica::byzantine::Coalition;
use quorate_replica::sizes::Sizes;
use quorate_runtime::config::{Group, ProtocolKind, Resolved};
use std::time::Duration;

/// The PBFT settings that a seed selects: timeouts, windows and Byzantine nodes.
#[derive(Clone, Debug)]
pub struct Pbft {
    /// The number of Byzantine nodes that the group tolerates, f.
    pub faulty: usize,
    /// Whether a node answers a client only with a reply on which several stores agree.
    pub verify: bool,
    /// Whether the primary signs its pre-prepares.
    pub sign_pre_prepares: bool,
    /// The group size from which the primary collects and forwards the votes.
    pub collect_from: usize,
    /// Whether a value that all replicas have accepted is decided without the commit phase.
    pub fast_path: bool,
    /// Whether signatures are verified before the replica sees them.
    pub verifies_ahead: bool,
    /// The view-change timeout.
    pub request_timeout: Duration,
    /// The windows and message limits.
    pub sizes: PbftSizes,
    pub byzantine: NodeSet,
    /// The attacks that each Byzantine node runs.
    pub attacks: Vec<Attack>,
}

/// A Byzantine node runs the coalition that a shared counter selects (`node::byzantine::watch`). This value
/// selects the one for the phase with faults.
const ATTACKING: u64 = 1;
/// Selects the calm coalition, for the final phase without faults.
const ATTACKING_CALMLY: u64 = 2;

impl Pbft {
    /// Draws the settings for a group of `nodes` nodes, within what the options allow.
    pub(crate) fn draw(prng: &mut Prng, nodes: usize, options: &Options) -> Pbft {
        let most = Quorum::most(nodes).f();
        let mut often = |chances: &[u64]| chances[prng.below(chances.len() as u64) as usize];
        let faulty = if often(&[0, 0, 0, 1]) == 1 { most.min(1) } else { most };
        let checkpoint_every = often(&[1, 2, 4, 16]);
        let window = checkpoint_every * often(&[2, 3, 8]);
        let sizes = PbftSizes {
            window,
            checkpoint_every,
            snapshot_every: 2 * window * often(&[1, 1, 2]),
            snapshot_bytes: u64::MAX,
            proposals_max: often(&[1, 3, 64]) as usize,
            message_bytes_max: often(&[1, 100, 256 << 10]) as usize,
            origin_batches_max: often(&[2, 40, 512]) as usize,
            // A replica that is behind the second-newest snapshot gets a state transfer. Any other replica
            // gets the missing entries.
            cache_entries_max: 10 * window as usize,
        };
        let (verify, sign_pre_prepares) = (often(&[0, 0, 1]) == 1, often(&[0, 1, 1]) == 1);
        let request_timeout = Duration::from_millis(often(&[200, 400, 1000]));
        let (byzantine, attacks) = (NodeSet::default(), Vec::new());
        let (verifies_ahead, collect_from, fast_path) = (false, usize::MAX, false);
        let mut pbft = Pbft {
            faulty,
            verify,
            sign_pre_prepares,
            collect_from,
            fast_path,
            verifies_ahead,
            request_timeout,
            sizes,
            byzantine,
            attacks,
        };
        pbft.corrupt(prng, nodes, options);
        // These are drawn last, so that the seeds of earlier findings still reproduce them.
        pbft.verifies_ahead = prng.chance(1, 2);
        pbft.collect_from = if prng.chance(1, 2) { 1 } else { usize::MAX };
        pbft.fast_path = prng.chance(2, 3);
        if pbft.verify && !pbft.byzantine.is_empty() && prng.chance(1, 2) {
            pbft.attacks.push(Attack::FalseReplies);
        }
        if prng.chance(1, 2) {
            pbft.sizes.snapshot_bytes = [1, 300, 3_000][prng.below(3) as usize];
        }
        pbft
    }

    /// Draws the Byzantine nodes and their attacks.
    pub(super) fn corrupt(&mut self, prng: &mut Prng, nodes: usize, options: &Options) {
        let is_drawn = prng.chance(2, 3) && options.faults.has(Fault::Byzantine);
        if !is_drawn || self.faulty == 0 {
            return;
        }
        let count = if prng.chance(2, 3) { self.faulty } else { 1 + prng.below(self.faulty as u64) as usize };
        while self.byzantine.len() < count {
            self.byzantine.insert(NodeId(1 + prng.below(nodes as u64) as u8));
        }
        let all: Vec<Attack> = quorate_consensus::attacks::attacks_on(options.protocol.kind())
            .filter(|attack| !attack.falsifies_replies())
            .collect();
        let count = 1 + prng.below(3);
        self.attacks = (0..count).map(|_| all[prng.below(all.len() as u64) as usize]).collect();
        self.attacks.arrange();
        self.attacks.dedup();
    }

    /// Writes these settings into a configuration.
    pub(crate) fn configure(&self, group: &mut Group) {
        *group = Group {
            protocol: ProtocolKind::Pbft,
            faulty: self.faulty,
            verify: self.verify,
            sign_pre_prepares: self.sign_pre_prepares,
            collect_from: self.collect_from,
            fast_path: self.fast_path,
            request_timeout: self.request_timeout,
            // Disable the skew check, because wall clocks jump while nodes run. The code that relies on them
            // is tested elsewhere.
            clock_skew_max: Duration::from_millis(1 << 40),
            ..*group
        };
    }
    /// The quorum sizes of a group of `nodes` nodes.
    pub(crate) fn quorum(&self, nodes: usize) -> Quorum {
        Quorum::new(nodes, self.faulty).expect("drawn so")
    }
    /// The size of the longest new-view message.
    pub(crate) fn new_view_bytes(&self, nodes: usize) -> usize {
        let PbftSizes { window, checkpoint_every, .. } = self.sizes;
        let options = quorate_consensus::pbft::Options { window, checkpoint_every, ..Default::default() };
        options.new_view_bytes(self.quorum(nodes))
    }
}

/// Returns two *coalitions*, each an attacker that controls all Byzantine nodes of the group: one for the
/// phase with faults, and a calm one for the final phase.
pub fn coalitions(
    pbft: &Pbft,
    config: &Resolved,
    sizes: &Sizes,
    secrets: &[SecretKey],
    seed: u64,
) -> Vec<Coalition> {
    if pbft.byzantine.is_empty() {
        return Vec::new();
    }
    let theirs = |id: NodeId| (id, &secrets[usize::from(id.0) - 1]);
    let theirs: Vec<_> = pbft.byzantine.iter().map(theirs).collect();
    let coalition = || Coalition::playing(config, sizes, &theirs, seed, &pbft.attacks);
    let calm = coalition();
    calm.calm();
    vec![coalition(), calm]
}

/// A counter that selects the coalition which runs all its attacks.
pub fn loud() -> SharedCounter {
    SharedCounter::new(ATTACKING)
}
/// Switches a Byzantine node to the calm coalition, which still sends false messages but causes no endless
/// work.
pub fn calm(turn: &SharedCounter) {
    turn.set(ATTACKING_CALMLY);
}
