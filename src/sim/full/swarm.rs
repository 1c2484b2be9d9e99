//! Draws the fault rates and limits of a whole-node run from its seed. As at simulator level 1, they vary
//! between runs, and the limits are often tiny.

use super::driver::SimDriverOptions;
use super::inspect::id;
use super::members::MemberMix;
use super::messages::Carried;
use super::mix::GroupMix;
use super::node::base_config;
use super::pbft::Pbft;
use crate::options::{Fault, Options, ProtocolName};
use quorate_core::base::{NodeId, NodeSet, Prng};
use quorate_core::limits::NODES_MAX;
use quorate_replica::sizes::Sizes;
use quorate_runtime::config::cores::Cores;
use quorate_runtime::config::{Cluster, Resolved};
use quorate_runtime::log::record::batch_bytes;
use std::time::Duration;

/// The fault rates and limits of one run. A field that names a fault holds its chance, per 100,000 events
/// unless stated otherwise. Times are in microseconds.
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The number of nodes. Their ids begin at 1.
    pub nodes: usize,
    /// The number of client connections.
    pub clients: usize,
    /// The most commands that a client sends at once.
    pub pipeline: u64,
    /// The longest pause of a client between requests.
    pub think_us: u64,
    /// How long a client waits for an answer.
    pub client_timeout_us: u64,
    /// Keys that clients use at a time.
    pub keys: u64,
    /// The chance that a command is a read, per 10.
    pub reads_of_ten: u64,
    /// The bytes of padding in some values, so that log batches have many sectors and can tear in more ways.
    pub ballast: u64,
    /// Internal sizes that operators cannot configure.
    pub sizes: Sizes,
    /// The faults and limits of the simulated drivers.
    pub driver_options: SimDriverOptions,
    /// The mean duration of a slow file operation of the admin thread.
    pub file_delay: Duration,
    /// The chance that an agent is skipped in a pass, as if its thread were busy, per 1,000.
    pub skip_per_mille: u64,

    /// A segment of a stream takes up to this long.
    pub delay_us: u64,
    /// The most bytes of a segment.
    pub segment_bytes: usize,
    /// The most bytes in flight in one direction of a connection.
    pub window_bytes: usize,
    /// The chance that a segment is delayed for a long time, per 1,000.
    pub late_per_mille: u64,
    /// A write takes up to this long.
    pub write_us: u64,
    /// A read takes up to this long.
    pub read_us: u64,
    /// The most by which a clock runs slow or fast, per 1,000.
    pub drift_per_mille: u64,

    /// The chance that a node crashes.
    pub crash: u64,
    /// The chance that a crash is a power failure, per 10.
    pub power_of_ten: u64,
    /// The chance that a node crashes during its startup, per 10.
    pub cut_of_ten: u64,
    /// All nodes crash at once.
    pub blackout: u64,
    /// A node is paused.
    pub pause: u64,
    /// The network splits or heals.
    pub split: u64,
    /// A connection is reset.
    pub reset: u64,
    /// A node shuts down gracefully.
    pub drain: u64,
    /// A wall clock jumps.
    pub step: u64,
    /// A write fails once.
    pub error: u64,
    /// A disk is full for a while.
    pub full: u64,
    /// A disk is slow for a while.
    pub slow: u64,
    /// Bits flip at rest.
    pub flip: u64,
    /// Sectors become unreadable.
    pub wear: u64,
    /// A write lands elsewhere in its file.
    pub misdirect: u64,
    /// Traffic between nodes is modified in transit.
    pub tamper: u64,
    /// A frame is replayed.
    pub replay: u64,
    /// A node's disks are copied, and later go back to the copy.
    pub rollback: u64,
    /// The number of nodes whose disks acknowledge syncs without doing them.
    pub volatile_disks: usize,
    /// The protocol of group 1.
    pub(super) protocol: ProtocolName,
    /// The settings of group 1, if it is Byzantine-tolerant.
    pub pbft: Option<Pbft>,
    /// The other groups and the shards, if there are any.
    pub groups: Option<GroupMix>,
    /// The changes of members, if there are any. `nodes` then includes the spares.
    pub members: Option<MemberMix>,
    /// Whether a machine-learning model is trained beside the clients' workload.
    pub(super) trains: bool,
    /// Whether nodes mirror and scrub their logs, and repair their files.
    pub(super) repairs: bool,
    /// The logs of all nodes are damaged at once.
    pub(super) damage: u64,
    /// The free disk space of one node or of all falls to the reserve for a while, so that writes which add
    /// data are refused.
    pub(super) short: u64,
    /// Whether a class gets large values, and evicts them.
    pub(super) has_large_values: bool,
    /// Whether the nodes run the agent of the continuous backup. In any other run, its timer would only use
    /// up events.
    pub(super) has_continuous_backup: bool,
    /// Whether each node holds the delegate key of an organisation of its own.
    pub(super) has_organisations: bool,
    /// A new cluster is created from copies of all data directories, as after the loss of a quorum.
    pub(super) force: u64,
    /// Which messages bypass the connections. `None` if the simulation does not intercept the replicas'
    /// messages.
    pub(super) carried: Option<Carried>,
    /// The chance that such a message is lost, delayed or repeated, per 1,000.
    pub(super) unreliable_per_mille: u64,
    /// A node or a region goes down or is cut off for seconds.
    pub(super) outage: u64,
    /// The number of regions; 0 for a cluster without them.
    pub(super) regions: usize,
    /// The unit of the delays between regions.
    pub(super) wan_us: u64,
    /// The index of the region whose nodes are all Byzantine, if there is one.
    pub(super) byzantine_region: Option<usize>,
    /// Wall clocks start less than this far apart.
    pub(super) skew_ms: u64,
    /// Changes the settings that are not drawn.
    pub(super) configure: fn(&mut Resolved),

    pub(super) raft: Raft,
    /// The size of a log segment, in bytes.
    pub(super) segment: u64,
}

/// The Raft settings that the seed selects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Raft {
    entries_per_append: usize,
    append_bytes: usize,
    window_appends: usize,
    pub tail_bytes: usize,
    pub snapshot_threshold: u64,
    snapshot_bytes: u64,
    pub snapshot_keep: u64,
    pub chunk_bytes: usize,
    encrypt: bool,
}

impl Raft {
    /// No tight limits.
    const CALM: Raft = Raft {
        entries_per_append: 100,
        append_bytes: 64 << 10,
        window_appends: 64,
        tail_bytes: 1 << 20,
        snapshot_threshold: 100,
        snapshot_bytes: 1 << 20,
        snapshot_keep: 20,
        chunk_bytes: 16 << 10,
        encrypt: false,
    };
}

const CALM_DRIVER: SimDriverOptions = SimDriverOptions {
    buffers: 64,
    buffer_bytes: 16 << 10,
    accept_fails: 0,
    short_receives: 0,
    short_transfers: 0,
    direct: true,
};

const CALM_SIZES: Sizes = Sizes {
    ring_values: 256,
    disk_requests_max: 64,
    few: 64,
    body_max: 12 << 10,
    log_batch_bytes: 32 << 10,
    bucket_bits: 5,
    new_view_bytes_max: 0,
    pbft: None,
};

impl Swarm {
    /// Draws the mixture of a seed, within what the options allow.
    pub fn of(seed: u64, options: &Options) -> Swarm {
        if options.has_operations() {
            return Swarm::of_operations(seed, options);
        }
        let mut swarm = Swarm::draw(&mut Prng::from_seed(seed));
        swarm.protocol = options.protocol;
        if options.protocol.capabilities().is_byzantine() {
            swarm.become_pbft(&mut Prng::from_seed(seed.rotate_left(17) ^ 1), options);
        }
        if options.groups {
            swarm.add_groups(&mut Prng::from_seed(seed.rotate_left(29) ^ 2), options);
        }
        let mut swarm = swarm.within(options);
        // Give some runs the agents of a node with nine threads. Decide by the seed's high bits, so that the
        // small seeds which tests name keep their runs.
        if (seed >> 32) % 4 == 1 {
            swarm.configure = |config| config.placement.cores = Cores::Number(9);
        }
        swarm.trains = seed % 8 == 7 && !options.groups;
        if options.members
            && options.faults.has(Fault::Reconfigure)
            && swarm.pbft.is_none()
            && !options.groups
        {
            let mut prng = Prng::from_seed(seed.rotate_left(41) ^ 3);
            let (mix, spares) = MemberMix::draw(&mut prng, swarm.nodes);
            // A node that joins has no evidence of a rollback, so nothing could detect it.
            (swarm.members, swarm.rollback) = (Some(mix), 0);
            // A change takes seconds, in which busy clients would use up the events.
            swarm.think_us = swarm.think_us.max(10_000 * swarm.clients as u64);
            swarm.nodes = NODES_MAX.min(swarm.nodes + spares);
        }
        // Without repairs, a damaged node refuses to start, as an embedded engine does.
        swarm.repairs = 0 < swarm.flip + swarm.wear + swarm.misdirect && !seed.is_multiple_of(4);
        // A run that damages all logs at once has no other disk damage and no change of members, which could
        // destroy the last copy of an entry.
        if 0 < swarm.flip && seed % 2 == 1 && swarm.members.is_none() && 1 < swarm.nodes {
            (swarm.damage, swarm.flip, swarm.wear, swarm.misdirect, swarm.rollback) = (40, 0, 0, 0, 0);
            // Make some values long. A short record body is repaired from the log's own mirror, and only a
            // long one from another node.
            swarm.ballast = swarm.ballast.max(600);
        }
        swarm
    }

    /// The number of initial members.
    pub(crate) fn initial(&self) -> usize {
        self.members.map_or(self.nodes, |mix| mix.initial)
    }

    /// Whether this is a run of `--operations`, in which both the members and the groups change.
    pub(super) fn has_operations(&self) -> bool {
        self.members.is_some() && self.groups.is_some()
    }
    /// The longest pause of an operator between two commands.
    pub(super) fn pause_us(&self) -> u64 {
        self.members.map(|mix| mix.pause_us).or(self.groups.as_ref().map(|mix| mix.pause_us)).unwrap_or(0)
    }

    fn add_groups(&mut self, prng: &mut Prng, options: &Options) {
        if self.pbft.is_none() {
            self.nodes = options.nodes.unwrap_or([1, 2, 3, 3, 4, 4, 5, 5][prng.below(8) as usize]);
        }
        let mix = GroupMix::draw(prng, self.nodes, self.pbft.as_ref(), options);
        if let Some(pbft) = self.groups.insert(mix).pbft.take() {
            self.allow_byzantine_classes(pbft);
        }
    }

    pub(super) fn allow_byzantine_classes(&mut self, pbft: Pbft) {
        // Size the limits for the worst case: a class tolerates as many faults as its size allows, and
        // several classes may share a ring.
        self.fit(&Pbft { faulty: (self.nodes - 1) / 3, ..pbft.clone() });
        self.sizes.ring_values = self.sizes.ring_values.max(96 * self.nodes);
        self.groups.as_mut().expect("it has classes").pbft = Some(pbft);
    }

    /// Draws the settings that only a PBFT group has.
    fn become_pbft(&mut self, prng: &mut Prng, options: &Options) {
        let nodes = [1, 3, 4, 4, 4, 4, 4, 5, 6, 7][prng.below(10) as usize];
        self.nodes = options.nodes.unwrap_or(nodes);
        let pbft = Pbft::draw(prng, self.nodes, options);
        self.fit(&pbft);
        self.pbft = Some(pbft);
    }

    /// Raises the limits that are too small for PBFT.
    pub(super) fn fit(&mut self, pbft: &Pbft) {
        self.sizes.pbft = Some(pbft.sizes);
        // PBFT's frames are long. With segments of a few bytes, most events would be their arrivals.
        self.segment_bytes = self.segment_bytes.max(100);
        // All messages of one turn must fit into a ring, as they do in a real node. Otherwise the same
        // messages are dropped each time.
        self.sizes.ring_values = self.sizes.ring_values.max(32 * self.nodes);
        // The log must accept every record of the core. A log segment is sized for two of the longest
        // records, so that segments still change.
        self.sizes.new_view_bytes_max = pbft.new_view_bytes(self.nodes);
        if self.protocol.capabilities().is_asynchronous() {
            // The same limit holds for a proposal, which wraps whole batches.
            self.sizes.new_view_bytes_max = 2 * self.sizes.body_max;
        }
        let longest = self.sizes.body_max.max(self.sizes.new_view_bytes_max);
        self.segment = self.segment.max(2 * batch_bytes(longest).next_multiple_of(4096) as u64);
    }

    /// Draws the mixture for a Raft group.
    pub fn draw(prng: &mut Prng) -> Swarm {
        let nodes = [1, 2, 3, 3, 3, 3, 4, 5, 5][prng.below(9) as usize];
        let mut often = |chances: &[u64]| chances[prng.below(chances.len() as u64) as usize];
        let mut swarm = Swarm {
            crash: often(&[0, 20, 60, 200]),
            power_of_ten: often(&[0, 5, 10]),
            cut_of_ten: often(&[0, 2, 5]),
            blackout: often(&[0, 0, 10, 30]),
            pause: often(&[0, 0, 30]),
            split: often(&[0, 30, 100]),
            reset: often(&[0, 30, 300]),
            drain: often(&[0, 0, 20]),
            step: often(&[0, 0, 30]),
            error: often(&[0, 0, 0, 20]),
            full: often(&[0, 0, 0, 20]),
            slow: often(&[0, 0, 50]),
            flip: often(&[0, 0, 0, 0, 20]),
            wear: often(&[0, 0, 0, 0, 20]),
            late_per_mille: often(&[0, 0, 5, 30]),
            drift_per_mille: often(&[0, 0, 50]),
            skip_per_mille: often(&[0, 0, 50, 300]),
            ..Swarm::calm(nodes)
        };
        swarm.clients = often(&[1, 3, 6, 10]) as usize;
        swarm.pipeline = often(&[1, 2, 5]);
        swarm.think_us = often(&[1_000, 10_000, 50_000]);
        swarm.keys = often(&[2, 6, 20]);
        swarm.reads_of_ten = often(&[2, 5, 8]);
        swarm.delay_us = often(&[200, 2_000, 15_000]);
        swarm.segment_bytes = often(&[7, 100, 1500, 65_536]) as usize;
        swarm.window_bytes = often(&[512, 4096, 65_536]) as usize;
        swarm.write_us = often(&[100, 2_000, 20_000]);
        swarm.read_us = often(&[100, 2_000]);
        swarm.file_delay = Duration::from_micros(often(&[500, 20_000, 200_000]));
        swarm.draw_limits(prng);
        // These are drawn last, so that the seeds of earlier findings still reproduce them.
        let mut often = |chances: &[u64]| chances[prng.below(chances.len() as u64) as usize];
        swarm.misdirect = often(&[0, 0, 0, 0, 20]);
        swarm.tamper = often(&[0, 0, 0, 60]);
        swarm.replay = often(&[0, 0, 0, 60]);
        swarm.ballast = often(&[0, 0, 600, 1000]);
        swarm.driver_options.short_transfers = often(&[0, 0, 50, 300]);
        swarm.rollback = often(&[0, 0, 0, 100]);
        swarm
    }

    /// The Byzantine nodes.
    pub(crate) fn byzantine(&self) -> NodeSet {
        let of_region = (0..self.nodes).filter(|node| Some(self.region_of(*node)) == self.byzantine_region);
        self.pbft.as_ref().map_or_else(|| of_region.map(id).collect(), |pbft| pbft.byzantine)
    }
    /// The region of a node. Without regions, each node counts as its own region.
    pub(super) fn region_of(&self, node: usize) -> usize {
        node.checked_rem(self.regions).unwrap_or(node)
    }
    pub(super) fn region_name(&self, node: usize) -> Option<String> {
        (0 < self.regions).then(|| format!("r{}", self.region_of(node)))
    }
    /// How long a message that bypasses the connections takes from one node to another, in nanoseconds.
    pub(super) fn distance(&self, from: usize, to: usize) -> u64 {
        let [from, to] = [from, to].map(|node| self.region_of(node) as u64);
        500 * self.delay_us + if from == to { 0 } else { 1000 * self.wan_us * (3 + from + to) }
    }
    /// The number of nodes that is needed for progress.
    pub(crate) fn quorum(&self) -> usize {
        match &self.pbft {
            None => self.nodes / 2 + 1,
            // An asynchronous protocol waits for all but f.
            Some(pbft) if self.protocol.capabilities().is_asynchronous() => self.nodes - pbft.faulty,
            Some(pbft) => pbft.quorum(self.nodes).exact(),
        }
    }
    /// The nodes whose disks may be damaged at rest. Together with the Byzantine nodes, they are few enough
    /// to leave an undamaged quorum.
    pub(crate) fn rotting(&self) -> Vec<usize> {
        let few = match &self.pbft {
            None => (self.initial() - 1) / 2,
            Some(pbft) => pbft.faulty - pbft.byzantine.len(),
        };
        let is_correct = |node: &usize| !self.byzantine().contains(NodeId(*node as u8 + 1));
        (0..self.nodes).filter(is_correct).take(few).collect()
    }

    /// Disables the faults that the options do not allow.
    #[must_use]
    pub(super) fn within(mut self, options: &Options) -> Swarm {
        self.nodes = options.nodes.unwrap_or(self.nodes);
        let zero = |fault, chance: &mut u64| {
            if !options.faults.has(fault) {
                *chance = 0;
            }
        };
        zero(Fault::Delay, &mut self.late_per_mille);
        zero(Fault::Drift, &mut self.drift_per_mille);
        zero(Fault::Crash, &mut self.crash);
        zero(Fault::Storm, &mut self.cut_of_ten);
        zero(Fault::Blackout, &mut self.blackout);
        zero(Fault::Pause, &mut self.pause);
        zero(Fault::Split, &mut self.split);
        zero(Fault::Relink, &mut self.reset);
        zero(Fault::Drain, &mut self.drain);
        zero(Fault::Jump, &mut self.step);
        zero(Fault::WriteError, &mut self.error);
        zero(Fault::DiskFull, &mut self.full);
        zero(Fault::DiskSlow, &mut self.slow);
        zero(Fault::BitFlip, &mut self.flip);
        zero(Fault::BadSector, &mut self.wear);
        zero(Fault::Misdirect, &mut self.misdirect);
        zero(Fault::Rollback, &mut self.rollback);
        zero(Fault::Tamper, &mut self.tamper);
        zero(Fault::Replay, &mut self.replay);
        zero(Fault::ShortTransfer, &mut self.driver_options.short_transfers);
        self
    }

    fn draw_limits(&mut self, prng: &mut Prng) {
        let mut often = |chances: &[u64]| chances[prng.below(chances.len() as u64) as usize];
        self.driver_options = SimDriverOptions {
            buffers: often(&[2, 8, 64]) as u16,
            buffer_bytes: often(&[64, 1024, 16_384]) as usize,
            accept_fails: often(&[0, 0, 100]),
            short_receives: often(&[0, 100, 500]),
            short_transfers: 0,
            direct: often(&[0, 1, 1, 1]) == 1,
        };
        let ring_values = often(&[8, 32, 256]) as usize;
        let disk_requests_max = often(&[2, 8, 64]) as usize;
        let few = often(&[8, 64]) as usize;
        self.segment = often(&[6, 7, 8, 16, 64]) << 12;
        let log_batch_bytes = (often(&[2, 3, 16]) as usize) << 12;
        self.sizes = Sizes {
            ring_values,
            disk_requests_max,
            few,
            log_batch_bytes: log_batch_bytes.min(self.segment as usize - 4096),
            ..self.sizes
        };
        self.raft = Raft {
            entries_per_append: often(&[1, 2, 7, 100]) as usize,
            append_bytes: often(&[64, 1024, 64 << 10]) as usize,
            window_appends: often(&[1, 2, 8, 64]) as usize,
            tail_bytes: often(&[128, 4096, 1 << 20]) as usize,
            snapshot_threshold: often(&[3, 10, 40, 200, 10_000]),
            snapshot_bytes: often(&[500, 8 << 10, 1 << 20]),
            snapshot_keep: often(&[1, 5, 50]),
            // The smallest value is a quarter of what a node allows. With smaller chunks, the log would
            // outrun every snapshot transfer.
            chunk_bytes: often(&[1024, 4096, 16 << 10]) as usize,
            encrypt: often(&[0, 0, 1]) == 1,
        };
    }

    /// A cluster without faults and without tight limits.
    pub fn calm(nodes: usize) -> Swarm {
        Swarm {
            nodes,
            clients: 4,
            pipeline: 3,
            think_us: 5_000,
            client_timeout_us: 3_000_000,
            keys: 6,
            reads_of_ten: 5,
            ballast: 0,
            sizes: CALM_SIZES,
            driver_options: CALM_DRIVER,
            file_delay: Duration::from_millis(2),
            skip_per_mille: 0,
            delay_us: 500,
            segment_bytes: 65_536,
            window_bytes: 65_536,
            late_per_mille: 0,
            write_us: 200,
            read_us: 200,
            drift_per_mille: 0,
            crash: 0,
            power_of_ten: 0,
            cut_of_ten: 0,
            blackout: 0,
            pause: 0,
            split: 0,
            reset: 0,
            drain: 0,
            step: 0,
            error: 0,
            full: 0,
            slow: 0,
            flip: 0,
            wear: 0,
            misdirect: 0,
            tamper: 0,
            replay: 0,
            rollback: 0,
            volatile_disks: 0,
            protocol: ProtocolName::Raft,
            pbft: None,
            groups: None,
            members: None,
            trains: false,
            repairs: false,
            damage: 0,
            short: 0,
            has_large_values: false,
            has_continuous_backup: false,
            has_organisations: false,
            force: 0,
            carried: None,
            unreliable_per_mille: 0,
            outage: 0,
            regions: 0,
            wan_us: 0,
            byzantine_region: None,
            skew_ms: 10_000,
            configure: |_| (),
            raft: Raft::CALM,
            segment: 64 << 10,
        }
    }

    /// Ends all faults. Limits stay as they are.
    pub(crate) fn heal(&mut self) {
        let Swarm { nodes, .. } = *self;
        let calm = Swarm::calm(nodes);
        for (mine, quiet) in [
            (&mut self.crash, calm.crash),
            (&mut self.blackout, calm.blackout),
            (&mut self.pause, calm.pause),
            (&mut self.outage, calm.outage),
            (&mut self.split, calm.split),
            (&mut self.reset, calm.reset),
            (&mut self.drain, calm.drain),
            (&mut self.step, calm.step),
            (&mut self.error, calm.error),
            (&mut self.full, calm.full),
            (&mut self.slow, calm.slow),
            (&mut self.flip, calm.flip),
            (&mut self.damage, calm.damage),
            (&mut self.short, calm.short),
            (&mut self.force, calm.force),
            (&mut self.wear, calm.wear),
            (&mut self.misdirect, calm.misdirect),
            (&mut self.rollback, calm.rollback),
            (&mut self.tamper, calm.tamper),
            (&mut self.replay, calm.replay),
            (&mut self.late_per_mille, calm.late_per_mille),
            (&mut self.unreliable_per_mille, calm.unreliable_per_mille),
            (&mut self.cut_of_ten, calm.cut_of_ten),
        ] {
            *mine = quiet;
        }
        self.delay_us = self.delay_us.min(2_000);
        self.write_us = self.write_us.min(5_000);
    }

    /// The configuration of the first node.
    pub(crate) fn config(&self, cluster: Cluster) -> Resolved {
        let mut config = base_config(cluster);
        let Raft { entries_per_append, append_bytes, window_appends, tail_bytes, .. } = self.raft;
        let Raft { snapshot_threshold, snapshot_bytes, snapshot_keep, chunk_bytes, encrypt, .. } = self.raft;
        config.raft.max_log_entries_per_append = entries_per_append;
        config.raft.append_bytes_max = append_bytes;
        config.raft.window_appends = window_appends;
        config.raft.tail_bytes = tail_bytes;
        config.raft.snapshot_threshold = snapshot_threshold;
        config.raft.snapshot_threshold_bytes = snapshot_bytes;
        config.raft.snapshot_keep = snapshot_keep;
        config.raft.snapshot_piece_bytes = chunk_bytes;
        config.peer.encrypt = encrypt;
        config.log.segment_bytes = self.segment;
        if let Some(pbft) = &self.pbft {
            pbft.configure(&mut config.group);
        } else if let Some(pbft) = self.groups.as_ref().and_then(|mix| mix.pbft.as_ref()) {
            let (protocol, faulty) = (config.group.protocol, config.group.faulty);
            pbft.configure(&mut config.group);
            (config.group.protocol, config.group.faulty) = (protocol, faulty);
        }
        if !self.protocol.is_always_mixed() {
            config.group.protocol = self.protocol.kind();
        }
        (0..self.initial()).for_each(|node| config.cluster.regions.set(id(node), self.region_name(node)));
        (self.configure)(&mut config);
        config
    }
}
