//! A node of the whole-node simulation: all agents that `node::wiring` creates, on one simulated driver, in
//! one thread. *World time* is the simulator's true time in nanoseconds, from which each node's clocks
//! deviate.

use super::disk::{Disk, DiskFaultCounts};
use super::driver::{Silent, SimDriver, SimDriverOptions};
use super::pbft::{self, Pbft};
use super::process::Process;
use super::snapshots::{self, SimAdminThread};
use super::swarm::Swarm;
use quorate_control::backup::continuous;
use quorate_core::base::{Instant, NodeId, Prng, SharedCounter, SortedMap, Stamp, place};
use quorate_core::crypto::{ClusterId, SecretKey, SigningKey};
use quorate_core::wire::hop::PeerCounters;
use quorate_core::wire::members::Membership;
use quorate_front::shared::caller::Caller;
use quorate_node::startup::placement::Placement;
use quorate_node::startup::recovery::{BootedShard, boot_shard, identify_with};
use quorate_node::startup::simulated::Services;
use quorate_node::startup::wiring::{AgentEnv, Ending, Wired, begin, wire_shard};
use quorate_replica::agent::NodeAgent;
use quorate_replica::byzantine::Coalition;
use quorate_replica::error::RunError;
use quorate_replica::events::EventSink;
use quorate_replica::groups::Directory;
use quorate_replica::groups::status::{ReplicaStatus, StoreStatus};
use quorate_replica::identity::keys::Secrets;
use quorate_replica::identity::members;
use quorate_replica::probe::Probe;
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshot_files::load::SnapshotFiles;
use quorate_replica::sync::env;
use quorate_runtime::config::cores::{Cores, Role};
use quorate_runtime::config::{self, Cluster, Member, Resolved};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::{self, Token};
use quorate_runtime::io::{Completion, Driver, Entropy};
use quorate_runtime::log::Identity;
use quorate_runtime::log::superblock::{self, Superblock};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// The most passes over all agents in one turn, after which time must advance.
const PASSES_MAX: usize = 64;
const SCRUB_INTERVAL: Duration = Duration::from_secs(2);

/// Deterministic randomness for handshakes.
pub struct Seeded(pub Prng);

impl Entropy for Seeded {
    fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.0.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

/// Where a node listens for peers.
pub fn peer_address(index: usize) -> String {
    format!("node{}:1", index + 1)
}
/// Where a node listens for clients.
pub fn client_address(index: usize) -> String {
    format!("node{}:2", index + 1)
}
/// Where a node listens for admin requests.
pub(super) fn admin_address(index: usize) -> String {
    format!("node{}:3", index + 1)
}
pub(super) fn admin_token() -> Token {
    token::from_entropy([3; 32])
}

/// A simulated cluster has no TLS, and its reads are open.
pub(super) fn admin_access() -> Access {
    Access::plain().with_token(admin_token())
}

/// A running node: its driver, its agents and its admin thread.
pub struct Instance {
    /// Its driver, with the disk of the log.
    pub driver: SimDriver,
    /// The agents, shard by shard. An agent's index here is its `Token::agent`.
    pub(super) agents: Vec<Box<dyn NodeAgent>>,
    pub admin_thread: SimAdminThread,
    pub(super) services: Services,
    pub(super) directory: Directory,
    pub(super) caller: Caller,
    pub(super) probe: Arc<dyn Probe>,
    /// The state that the replica publishes.
    pub status: ReplicaStatus,
    /// The state that the store publishes.
    pub store: StoreStatus,
    /// The shared counters of a graceful shutdown.
    pub ending: Ending,
    pub(super) incarnation: u64,
    /// The number of the log's newest durable batch.
    pub(super) position: SharedCounter,
    /// The peer counters of each shard.
    pub(super) peers: Vec<BTreeMap<NodeId, PeerCounters>>,
    /// The names of the agents that get no turn, as if their thread were busy with a long command.
    pub(super) stalled: &'static [&'static str],
    completions: Vec<Completion>,
    /// For each agent, the number of passes of the last turn in which it did work. The admin thread is last.
    restless: Vec<u64>,
}

/// A node whose agents are connected and have not started.
struct Parts {
    directory: Directory,
    services: Services,
    agents: Vec<Box<dyn NodeAgent>>,
    peers: Vec<BTreeMap<NodeId, PeerCounters>>,
    /// The handles of shard 0 that `Instance` keeps.
    first: (ReplicaStatus, SharedCounter, StoreStatus, Ending, Caller),
    incarnation: u64,
}

/// Why a node is not running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Down {
    /// It crashed and will come back.
    Crashed,
    /// It refused to start, or is kept down, for this reason.
    Refused(String),
}

/// The result of a turn.
#[derive(Debug, Default)]
pub struct Turn {
    /// Whether some agent still has work.
    pub unfinished: bool,
    /// Whether no agent had any work.
    pub was_idle: bool,
    /// The failure of an agent, which stops the node.
    pub failure: Option<String>,
}

/// The settings and keys that all nodes of a run share.
pub struct Common {
    /// The configuration of the first node. The others differ in id and addresses.
    pub(super) config: Resolved,
    pub(super) sizes: Sizes,
    pub(super) driver_options: SimDriverOptions,
    /// The PBFT settings; `None` if all groups run Raft.
    pub(super) pbft: Option<Pbft>,
    /// The attackers that control the Byzantine nodes, and eavesdrop on the others.
    coalitions: Vec<Coalition>,
    pub(super) secrets: Vec<SecretKey>,
    /// The nodes after the initial members.
    spares: Vec<Member>,
    regions: Vec<Option<String>>,
    /// How long a file operation of the admin thread takes.
    pub(super) file_delay: Duration,
    /// Whether the nodes repair damaged files instead of refusing to start.
    repairs: bool,
    has_continuous_backup: bool,
    has_organisations: bool,
}

impl Common {
    /// Creates the keys and settings for the nodes of `swarm`.
    pub fn new(swarm: &Swarm, prng: &mut Prng) -> Common {
        let mut entropy = Seeded(Prng::from_seed(prng.next_u64()));
        let mut bytes = [0; 32];
        let mut secret = || {
            entropy.fill(&mut bytes);
            SecretKey::from_entropy(bytes)
        };
        let secrets: Vec<SecretKey> = (0..swarm.nodes).map(|_| secret()).collect();
        let mut dealing_seed = [0; 32];
        entropy.fill(&mut dealing_seed);
        let mix = swarm.groups.as_ref();
        let pbft = swarm.pbft.as_ref().or_else(|| mix?.pbft.as_ref());
        let member = |(index, secret): (usize, &SecretKey)| Member {
            id: NodeId(index as u8 + 1),
            peer: peer_address(index),
            client: client_address(index),
            admin: Some(admin_address(index)),
            key: secret.public(),
            signing_key: (pbft.is_some() || swarm.members.is_some()).then(|| secret.signing().public()),
        };
        let mut members: Vec<Member> = secrets.iter().enumerate().map(member).collect();
        let spares = members.split_off(swarm.initial());
        let shards = mix.map_or(1, |mix| mix.shards);
        let cluster = Cluster {
            id: ClusterId([7; 16]),
            members,
            clients: Vec::new(),
            joined: None,
            joined_generation: 0,
            joined_region: None,
            regions: Default::default(),
            operator: mix.map(|_| operator_key().public()),
            token_key: None,
            policies: Default::default(),
            post_quantum: false,
            initial_level: quorate_core::base::level::NEWEST,
            initial_shards: shards,
            shards,
            partitions: mix.map_or(1, |mix| mix.partitions),
            groups: mix.map(|mix| mix.classes.clone()).unwrap_or_default(),
            dealings: Vec::new(),
        };
        let (mut config, seed) = (swarm.config(cluster), prng.clone().next_u64());
        let mut catalog = config.catalog();
        catalog.deal(&dealing_seed).expect("the signing keys are valid");
        config.cluster.dealings = catalog.classes.into_iter().filter_map(|class| class.dealing).collect();
        let coalitions = |pbft| pbft::coalitions(pbft, &config, &swarm.sizes, &secrets, seed);
        Common {
            coalitions: swarm.pbft.as_ref().map(coalitions).unwrap_or_default(),
            config,
            sizes: swarm.sizes,
            driver_options: swarm.driver_options,
            pbft: pbft.cloned(),
            secrets,
            spares,
            regions: (0..swarm.nodes).map(|node| swarm.region_name(node)).collect(),
            file_delay: swarm.file_delay,
            repairs: swarm.repairs,
            has_continuous_backup: swarm.has_continuous_backup,
            has_organisations: swarm.has_organisations,
        }
    }
    /// The configuration of the node with this index.
    pub(super) fn of(&self, index: usize) -> Resolved {
        let mut config = self.config.clone();
        config.node.id = NodeId(index as u8 + 1);
        config.peer.listen = peer_address(index);
        config.client.listen = client_address(index);
        config.admin.listen = admin_address(index);
        if self.repairs {
            config.store.scrub_interval = SCRUB_INTERVAL;
        }
        config.cluster.joined = self.spares.iter().find(|spare| spare.id == config.node.id).cloned();
        config.cluster.joined_region = config.cluster.joined.as_ref().and(self.regions[index].clone());
        config
    }
    /// A spare, as a membership lists it.
    pub(super) fn member(&self, index: usize) -> quorate_core::wire::members::Member {
        members::joining(&self.of(index)).expect("it is a spare")
    }
    /// The initial membership.
    pub(super) fn genesis(&self) -> Membership {
        members::genesis(&self.config)
    }
}

pub(super) fn operator_key() -> SigningKey {
    SigningKey::from_entropy([9; 32])
}

/// The delegate key of the organisation that runs the node with this index.
pub(super) fn delegate_key(index: usize) -> SigningKey {
    SigningKey::from_entropy([100 + index as u8; 32])
}

/// Where a node keeps its data, on its own disks.
pub fn data() -> PathBuf {
    PathBuf::from("data")
}

/// A node, running or not.
pub struct Node {
    /// The node's index, from 0.
    pub index: usize,
    /// The number of the node's starts, including failed ones.
    pub starts: u64,
    /// Why the node is down. Otherwise it has an `instance`.
    pub down: Option<Down>,
    /// The running process; `None` while the node is down.
    pub instance: Option<Instance>,
    /// The disk of log and superblock, while no driver has it.
    disk: Option<Disk>,
    /// The disk of all other files: snapshots, keys and members.
    pub data_disk: Disk,
    /// The snapshot manager's counters from the node's earlier runs.
    pub kept: snapshots::Counts,
    /// The number of the attack that the node runs if it is Byzantine, or else of the coalition that
    /// eavesdrops on it.
    pub turn: SharedCounter,
    /// Local time is `offset + now * rate / 1000`.
    pub rate: u64,
    /// The local monotonic time at world time 0, in nanoseconds.
    pub offset: u64,
    /// The offset of the wall clock, in milliseconds.
    pub wall: u64,
    /// The incarnations and log positions that each shard saw of its peers in earlier starts: the files of `node::safeguards`.
    seen: SortedMap<(usize, NodeId), (u64, u64)>,
}

impl Node {
    /// A node that has never run, with the disk that `quorate init` makes.
    pub fn new(index: usize, common: &Common, rate: u64, offset: u64, wall: u64) -> Node {
        let identity = Identity { cluster: common.config.cluster.id.0, node: NodeId(index as u8 + 1) };
        let mut disk = Disk::default();
        let fresh = Superblock::fresh(identity);
        disk.put_whole(&superblock::path(&data()), &fresh).expect("an empty disk has space");
        let (mut data_disk, kept) = (Disk::default(), snapshots::Counts::default());
        let key = common.secrets[index].to_hex();
        data_disk.put_whole(&common.config.node.key_file, key.as_bytes()).expect("an empty disk has space");
        let (down, instance) = (Some(Down::Crashed), None);
        let (disk, turn) = (Some(disk), pbft::loud());
        Node {
            index,
            starts: 0,
            down,
            instance,
            disk,
            data_disk,
            kept,
            turn,
            rate,
            offset,
            wall,
            seen: SortedMap::new(),
        }
    }
    /// The last incarnation and log position that its shard 0 saw of `peer`.
    pub(super) fn seen(&self, peer: NodeId) -> (u64, u64) {
        match &self.instance {
            Some(instance) => instance.peers[0].get(&peer).map_or((0, 0), |it| it.seen()),
            None => self.seen.get(&(0, peer)).copied().unwrap_or_default(),
        }
    }
    #[cfg(test)]
    pub(super) fn forget_peers(&mut self) {
        self.seen.clear();
    }
    /// Returns the node's id, which is its index plus one.
    pub fn id(&self) -> NodeId {
        NodeId(self.index as u8 + 1)
    }
    /// Converts the world time `now` to the node's monotonic clock.
    pub fn local(&self, now: u64) -> Instant {
        Instant(self.offset + now / 1000 * self.rate)
    }
    /// Converts the world time `now` to the node's wall clock.
    pub fn clock(&self, now: u64) -> Stamp {
        Stamp(self.wall + now / 1_000_000)
    }
    /// Converts a time on the node's monotonic clock to the world time.
    pub fn world_time(&self, local: Instant) -> u64 {
        local.0.saturating_sub(self.offset).div_ceil(self.rate).saturating_mul(1000)
    }
    /// The disk of log and superblock.
    pub fn disk(&mut self) -> &mut Disk {
        match &mut self.instance {
            Some(instance) => &mut instance.driver.disk,
            None => self.disk.as_mut().expect("a disk is with its node or its driver"),
        }
    }
    /// Runs `work` with the data disk as its file system, without faults.
    pub(super) fn with_files<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.data_disk.with_files(work)
    }
    pub(super) fn knows_its_removal(&mut self, common: &Common) -> bool {
        let config = common.of(self.index);
        self.with_files(|| members::check_not_removed(&config).is_err())
    }
    /// Writes the file `members`, as an operator does.
    pub(super) fn store_members(&mut self, membership: &Membership) {
        self.with_files(|| members::stored::write(&data(), membership)).expect("no write fails");
    }
    /// The faults that have occurred on its two disks.
    pub fn harms(&mut self) -> [DiskFaultCounts; 2] {
        [self.disk().harms, self.data_disk.harms]
    }

    /// Starts the node. With `writes`, it crashes after that many writes, unless it has started by then, and
    /// `power` makes that crash a power failure. Returns the duration of the startup on its own clock, or
    /// `None` if it has not started.
    pub fn start(
        &mut self,
        common: &Common,
        now: u64,
        seed: u64,
        writes: Option<u32>,
        power: bool,
    ) -> Option<Duration> {
        assert!(self.instance.is_none());
        self.starts += 1;
        let config = common.of(self.index);
        let (begun, wall) = (self.local(now), self.clock(now));
        let disk = self.disk.take().expect("a node that is down has its disk");
        let mut driver = SimDriver::starting(disk, common.driver_options, begun, wall, seed, writes);
        let mut entropy = Seeded(Prng::from_seed(seed));
        let admin_thread = SimAdminThread::on(
            Process::new(seed ^ 1, common.file_delay, common.driver_options.short_transfers)
                .with_sizes(common.sizes),
        );
        // Suspend the data disk's write errors. The log's disk already covers failed writes during startup.
        let (errors_due, mut data_disk) =
            (std::mem::take(&mut self.data_disk.errors_due), std::mem::take(&mut self.data_disk));
        let entered = admin_thread.process.enter(begun, wall, &mut data_disk);
        driver.mounted = common.repairs.then(|| admin_thread.process.files.clone());
        let booted = identify_with(&config, &mut driver, seed).and_then(|mut known| {
            let front_ends = Placement::of_node(&config).threads_of(Role::Take).count();
            let directory =
                Directory::with_front_ends(&config, &common.sizes, known.certificate(), front_ends);
            known.set_repairs(common.repairs);
            let (secrets, files) = (Secrets::read(&config)?, &mut SnapshotFiles::of(&data()));
            let boot =
                |shard| boot_shard(&mut known, &directory, shard, &secrets, &mut driver, &mut entropy, files);
            let shards = (0..config.cluster.shards).map(boot).collect::<Result<Vec<_>, _>>()?;
            // Vary the cache size, because replicas must agree whichever values they have in memory.
            let cache_bytes = [0, 1 << 10, u64::MAX][(self.index + self.starts as usize) % 3];
            directory.storage().set_limits(cache_bytes, u64::MAX);
            self.wire(common, directory, &secrets, shards, entropy, &admin_thread.events)
        });
        drop(entered);
        self.data_disk = data_disk;
        self.data_disk.errors_due = errors_due;
        match booted {
            _ if driver.has_died() => {
                self.disk = Some(driver.die(power));
                self.down = Some(Down::Crashed);
                None
            }
            Err(error) => {
                self.disk = Some(driver.die(false));
                self.down = Some(match is_transient(&error) {
                    true => Down::Crashed,
                    false => Down::Refused(error.to_string()),
                });
                None
            }
            Ok(parts) => {
                let took = driver.now.since(begun);
                driver.run();
                self.live(parts, driver, admin_thread);
                Some(took)
            }
        }
    }

    /// Connects the agents of all shards, and starts the tasks of the admin thread.
    fn wire(
        &self,
        common: &Common,
        directory: Directory,
        secrets: &Secrets,
        shards: Vec<BootedShard>,
        mut entropy: Seeded,
        events: &EventSink,
    ) -> Result<Parts, RunError> {
        let (origin, placement) = (shards[0].origin, Placement::of_node(directory.config()));
        let mut begun = begin(&directory, origin, &placement, &|_, _| Arc::new(Silent)).into_iter();
        let (mut agents, mut peers, mut first) = (Vec::new(), Vec::new(), None);
        let token = if common.has_organisations {
            token::with_key(&admin_token(), &delegate_key(self.index))
        } else {
            admin_token()
        };
        let services = Services::start(&directory, shards, token, events, |_, booted, bell| {
            let around = AgentEnv {
                doorbells: &|_| Arc::new(Silent),
                manager_bell: Arc::new(bell),
                entropy: Box::new(Seeded(Prng::from_seed(entropy.seed()))),
                attackers: (!common.coalitions.is_empty())
                    .then(|| (common.coalitions.clone(), self.turn.clone())),
                verifies_ahead: common.pbft.as_ref().is_some_and(|pbft| pbft.verifies_ahead),
            };
            let mut wired =
                wire_shard(begun.next().expect("one for each shard"), secrets.clone(), booted, around);
            agents.extend(wired.agents.drain(..).map(|(_, agent)| agent));
            agents.extend(wired.helpers.drain(..).map(|helper| helper.agent));
            peers.push(wired.peers.clone());
            let Wired { reporter, store, ending, caller, .. } = &wired;
            let (status, position) = (reporter.status.clone(), reporter.log.position.clone());
            first.get_or_insert((status, position, store.clone(), ending.clone(), caller.clone()));
            wired
        })?;
        let first = first.expect("a node has a shard");
        if common.has_continuous_backup {
            env::detach(continuous::run_with(services.status.clone(), services.probe.clone()));
        }
        Ok(Parts { directory, services, agents, peers, first, incarnation: origin.boot })
    }

    /// Starts the agents, and makes the node a running one.
    fn live(&mut self, parts: Parts, mut driver: SimDriver, admin_thread: SimAdminThread) {
        let Parts { directory, services, mut agents, peers, first, incarnation } = parts;
        let ((status, position, store, ending, caller), probe) = (first, services.probe.clone());
        for ((shard, id), (incarnation, position)) in &self.seen {
            peers[*shard][id].incarnation.set(*incarnation);
            peers[*shard][id].position.set(*position);
        }
        let _entered = admin_thread.process.enter(driver.now, driver.wall, &mut self.data_disk);
        for (slot, agent) in agents.iter_mut().enumerate() {
            place::enter_agent(agent.name());
            agent.start(slot as u8, &mut driver).expect("a simulated driver listens and opens");
        }
        self.down = None;
        self.instance = Some(Instance {
            driver,
            restless: vec![0; agents.len() + 1],
            agents,
            admin_thread,
            services,
            directory,
            caller,
            probe,
            status,
            store,
            ending,
            incarnation,
            position,
            peers,
            stalled: &[],
            completions: Vec::new(),
        });
    }

    /// Crashes the node: kills the process, with a power failure if `power`.
    pub fn crash(&mut self, power: bool, seed: u64) {
        let Some(instance) = self.instance.take() else { return };
        self.kept.add(instance.admin_thread.counts);
        let Instance { driver, peers, .. } = instance;
        for (shard, peers) in peers.iter().enumerate() {
            self.seen.extend(peers.iter().map(|(id, peer)| ((shard, *id), peer.seen())));
        }
        self.disk = Some(driver.die(power));
        if power {
            self.data_disk.lose_power([].into_iter(), &mut Prng::from_seed(seed));
        }
        self.down = Some(Down::Crashed);
    }

    /// One turn of a running node: passes over all agents until none has work. `skip_per_mille` is the chance
    /// that an agent is skipped in a pass in which the node is slow.
    pub fn turn(&mut self, now: u64, prng: &mut Prng, skip_per_mille: u64) -> Turn {
        let (local, clock) = (self.local(now), self.clock(now));
        let data_disk = &mut self.data_disk;
        data_disk.now_ms = now / 1_000_000;
        let instance = self.instance.as_mut().expect("a node that runs");
        (instance.driver.now, instance.driver.wall) = (instance.driver.now.max(local), clock);
        instance.driver.disk.now_ms = now / 1_000_000;
        let _entered = instance.admin_thread.process.enter(instance.driver.now, clock, data_disk);
        instance.turn(prng, skip_per_mille)
    }
}

/// Whether a startup error is transient, so that it says nothing about the stored data.
fn is_transient(error: &RunError) -> bool {
    use quorate_runtime::log::{LogError, SuperblockError};
    matches!(
        error,
        RunError::Log(LogError::Io { .. } | LogError::Fatal(_))
            | RunError::Superblock(SuperblockError::Io { .. })
    )
}

impl Instance {
    pub(super) fn report_shard(&self, shard: u8, to: &mut dyn quorate_runtime::meter::Report) {
        let of_shard = self.agents.chunks(self.agents.len() / self.peers.len()).nth(shard.into());
        of_shard.into_iter().flatten().for_each(|agent| agent.report(to));
    }

    /// The agents that were busy in at least half of `PASSES_MAX` passes of the last turn, each with its
    /// number of busy passes.
    pub fn restless(&self) -> Vec<(&'static str, u64)> {
        let names = self.agents.iter().map(|agent| agent.name()).chain(["keeper"]);
        names
            .zip(self.restless.iter().copied())
            .filter(|(_, passes)| PASSES_MAX as u64 <= 2 * passes)
            .collect()
    }

    fn turn(&mut self, prng: &mut Prng, skip_per_mille: u64) -> Turn {
        self.restless.fill(0);
        for pass in 0..PASSES_MAX {
            let (done, skipped) = self.pass(prng, skip_per_mille);
            if let Some(failure) = self.agents.iter().find_map(|agent| agent.failure()) {
                return Turn { failure: Some(failure), ..Turn::default() };
            }
            if done == 0 {
                return Turn { unfinished: skipped, was_idle: pass == 0, failure: None };
            }
        }
        Turn { unfinished: true, was_idle: false, failure: None }
    }

    /// Lets every agent work once, in random order. An agent may be skipped, as if its thread were slow.
    /// Returns the amount of work, and whether any was skipped.
    fn pass(&mut self, prng: &mut Prng, skip_per_mille: u64) -> (usize, bool) {
        self.driver.reap(&mut self.completions);
        let mut done = self.completions.len();
        for completion in self.completions.drain(..) {
            let agent = &mut self.agents[usize::from(completion.token.agent)];
            place::enter_agent(agent.name());
            agent.complete(completion, &mut self.driver);
        }
        let mut order: Vec<u8> = (0..self.agents.len() as u8).collect();
        for last in (1..order.len()).rev() {
            order.swap(last, prng.below(last as u64 + 1) as usize);
        }
        let mut skipped = false;
        let is_busy = 0 < skip_per_mille && prng.chance(1, 4);
        for index in order {
            if is_busy && prng.chance(skip_per_mille, 1000) {
                skipped = true;
                continue;
            }
            let agent = &mut self.agents[usize::from(index)];
            if !self.stalled.is_empty() && self.stalled.contains(&agent.name()) {
                continue;
            }
            place::enter_agent(agent.name());
            let worked = agent.work(&mut self.driver);
            self.restless[usize::from(index)] += u64::from(0 < worked);
            done += worked;
        }
        self.services.publish(&self.driver);
        let kept = match &self.driver.mounted {
            Some(files) => files.with_log(&mut self.driver.disk, || self.admin_thread.run()),
            None => self.admin_thread.run(),
        };
        self.restless[self.agents.len()] += u64::from(0 < kept);
        done += kept;
        (done, skipped)
    }

    /// Describes the node's state, for failure messages.
    pub fn standing(&self) -> String {
        let followers = self.status.followers.lock().unwrap_or_else(PoisonError::into_inner);
        let groups = self.directory.latest();
        let other = |group: &Arc<quorate_replica::groups::Group>| {
            let (status, store, class) = (&group.status, &group.store, &group.class);
            let counters = [
                &status.leader,
                &status.term,
                &status.commit,
                &status.last,
                &store.applied,
                &store.digest_slot,
            ];
            let [leader, term, commit, last, applied, digested] = counters.map(SharedCounter::get);
            format!(
                "\n  group {} ({} {:?} on {:?}, catalog {}): leader {leader} term {term} commit {commit} last {last} applied {applied} \
                 digest of {digested}",
                group.id,
                class.protocol.name(),
                class.prefix,
                class.members,
                groups.catalog.version
            )
        };
        format!(
            "leader {} term {} commit {} last {} applied {} digest of {} {:x}; followers {followers:?}; \
             agents without end {:?}, impatient {:?}; operations {}; keeper: {}{}",
            self.status.leader.get(),
            self.status.term.get(),
            self.status.commit.get(),
            self.status.last.get(),
            self.store.applied.get(),
            self.store.digest_slot.get(),
            self.store.digest.get(),
            self.restless(),
            self.due_agents(),
            self.driver.outstanding(),
            self.admin_thread.standing(),
            groups.all.values().skip(1).map(other).collect::<String>(),
        )
    }
    /// The agents whose deadline has passed.
    pub fn due_agents(&self) -> Vec<&'static str> {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= self.driver.now);
        let agents = self.agents.iter().filter(|agent| is_due(agent.deadline())).map(|agent| agent.name());
        let admin_thread = is_due(self.admin_thread.deadline()).then_some("keeper");
        agents.chain(admin_thread).collect()
    }
    /// The time at which the next turn is due, even without any input.
    pub fn deadline(&self) -> Option<Instant> {
        let running = self
            .agents
            .iter()
            .filter(|agent| self.stalled.is_empty() || !self.stalled.contains(&agent.name()));
        running.filter_map(|agent| agent.deadline()).chain(self.admin_thread.deadline()).min()
    }
    /// Reports the metrics of all agents.
    pub fn report(&self, to: &mut dyn quorate_runtime::meter::Report) {
        self.agents.iter().for_each(|agent| agent.report(to));
    }
}

/// The base configuration, with the settings that the seed does not select.
pub fn base_config(cluster: Cluster) -> Resolved {
    let (dir, ms) = (data(), Duration::from_millis);
    let own = cluster.members[0].clone();
    Resolved {
        node: config::Node {
            id: own.id,
            dir: dir.clone(),
            key_file: dir.join("key"),
            charter_file: dir.join("charter"),
            rejoin: false,
        },
        client: base_client(own.client),
        peer: base_peer(own.peer),
        admin: config::Admin {
            listen: "here:3".into(),
            token_file: dir.join("token"),
            read_token_file: None,
            open_reads: true,
            host_names: Vec::new(),
        },
        tls: None,
        group: config::Group {
            protocol: config::ProtocolKind::Raft,
            verify: false,
            fast_reads: false,
            client_auth: config::ClientAuth::Sign,
            faulty: 0,
            sign_pre_prepares: true,
            collect_from: usize::MAX,
            fast_path: true,
            clock_skew_max: Duration::from_secs(10),
            clock_drift_percent: 10,
            lease_reads: true,
            request_timeout: Duration::from_millis(400),
        },
        raft: base_raft(),
        log: base_log(),
        store: base_store(),
        times: config::Times {
            write_wait: ms(1000),
            answer_within: ms(2000),
            drain_within: ms(2000),
            asynchronous: [Some(ms(10_000)); 2],
        },
        placement: base_placement(),
        io: config::process::Io { receive_bundles: true, ..Default::default() },
        detector: "off",
        healing: quorate_runtime::config::Healing::OFF,
        adapt: quorate_runtime::config::Adapt::OFF,
        log_lines: config::LogLines { format: config::LineFormat::Text, level: "info" },
        explicit_settings: Vec::new(),
        genesis: config::Genesis::default(),
        cluster,
    }
}

fn base_client(listen: String) -> config::Client {
    config::Client {
        listen,
        password: None,
        insecure: true,
        connections_max: 64,
        bulk_bytes_max: 1024,
        arguments_max: 64,
        pipeline_max: 64,
        output_bytes_max: 64 << 10,
        subscriber_bytes_max: 64 << 10,
        deferred_bytes_max: 64 << 10,
        notify_keyspace_events: String::new(),
        input_bytes_max: 64 << 10,
        input_bytes_total_max: 256 << 10,
        pending_bytes_max: 64 << 10,
        batch_bytes_max: 256 << 10,
        cluster_port: None,
        single_master: false,
        sentinel_names: Vec::new(),
    }
}

fn base_store() -> config::Store {
    config::Store {
        maxmemory: 64 << 20,
        compare_interval: Duration::ZERO,
        scrub_interval: Duration::ZERO,
        cache_bytes: u64::MAX,
        ram_bytes: u64::MAX,
    }
}

fn base_log() -> config::Log {
    let durability = config::Durability::QuorumSync;
    config::Log { segment_bytes: 64 << 10, durability, flush_delay: Duration::ZERO }
}

fn base_placement() -> config::Placement {
    config::Placement { cores: Cores::Number(1), first_core: 0, cpus: Vec::new(), pin: false, spin: false }
}

fn base_peer(listen: String) -> config::Peer {
    let ms = Duration::from_millis;
    config::Peer {
        listen,
        encrypt: false,
        queue_bytes_max: 256 << 10,
        reconnect_min: ms(20),
        reconnect_max: ms(500),
        rekey_after: ms(3_600_000),
        rekey_bytes: 16 << 30,
    }
}

fn base_raft() -> config::Raft {
    let ms = Duration::from_millis;
    config::Raft {
        election_min: ms(150),
        election_max: ms(300),
        heartbeat: ms(50),
        max_log_entries_per_append: 100,
        append_bytes_max: 64 << 10,
        window_appends: 64,
        window_bytes: 1 << 20,
        uncommitted_bytes_max: 1 << 20,
        tail_bytes: 1 << 20,
        snapshot_threshold: 100,
        snapshot_threshold_bytes: 1 << 20,
        snapshot_keep: 20,
        snapshot_piece_bytes: 16 << 10,
        snapshot_bytes_per_s: 1 << 30,
    }
}
