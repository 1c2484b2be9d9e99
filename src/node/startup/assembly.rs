//! Builds a running node from its recovered shards: the agents of each thread, the admin endpoint and the background threads.

use super::distribution::{Distribution, Share};
use super::probe::{DataPlaneProbe, NodeProbe};
use super::recovery::BootedShard;
use super::safeguards::Safeguards;
use super::threads::Threads;
use super::wiring::Embedding;
use super::wiring::{AgentEnv, Begun, Wired, wire_embedded};
use super::{STALL_AFTER, reclaim, snapshots};
use crate::admin::guard::Guard;
use crate::admin::server::Limits as HttpLimits;
use crate::admin::{Service, ServiceOptions};
use crate::event_loop::Core;
use crate::event_loop::reporting::{MembersReporter, Reporters, Watch};
use crate::event_loop::shard_reporting::{CatalogReporter, LinksReporter, LogReporter};
use crossbeam::channel::{Receiver, Sender};
use quorate_consensus::ProtocolExt;
use quorate_control::{adapt, healing, network_split};
use quorate_core::base::{GROUP_ONE, SharedCounter};
use quorate_replica::byzantine::{self, AttackPlan, Coalition};
use quorate_replica::context::Context;
use quorate_replica::error::{MORE_PROCESSES, RunError, machine};
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::identity::keys::{Maker, Secrets};
use quorate_replica::probe::GroupAccess;
use quorate_replica::snapshots::{Limits as SnapshotLimits, SnapshotManager};
use quorate_replica::status::snapshot_requests::ManagerBell;
use quorate_replica::status::{Facts, PeerFacts, ProvenFault, Status};
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::{Member, Resolved};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::{TokenFiles, key_in};
use quorate_runtime::io::{SystemEntropy, listener};
use quorate_runtime::meter::MetricsBoard;
use quorate_runtime::tls::Credentials;
use std::sync::Arc;
use std::time::Duration;

/// The most committed slots by which the store may lag while the node counts as ready.
const APPLIED_LAG_MAX: u64 = 1024;
/// How long a readiness probe waits for its read.
const PROBE_WAIT: Duration = Duration::from_secs(2);

/// Everything but the threads of the data plane.
pub struct Node {
    /// In the order of the threads.
    pub cores: Vec<Core>,
    pub service: Service,
    pub status: Arc<Status>,
    /// Sends requests to shard 0.
    pub probe: Arc<DataPlaneProbe>,
    /// The counters of shard 0's snapshot manager.
    pub counts: Arc<quorate_replica::snapshots::Counts>,
    /// Gets a value once this node was removed from the cluster.
    pub removed: Receiver<()>,
    /// The tokens that SIGHUP reloads.
    pub token_files: TokenFiles,
    safeguards: Option<Safeguards>,
    /// Healing, the audit trail and the threads for network splits run until these are dropped. An embedded
    /// node has none.
    _healing: Vec<Sender<()>>,
    /// The thread that returns free memory runs until this is dropped. An embedded node leaves the heap to its host program.
    _reclaim: Option<Sender<()>>,
}

/// Stops the background threads. The data-plane threads must have stopped before.
impl Drop for Node {
    fn drop(&mut self) {
        self.safeguards.take().into_iter().for_each(Safeguards::stop);
        self.service.end();
    }
}

/// The state that all shards share while they are built.
struct Common<'a> {
    directory: &'a Directory,
    threads: &'a Threads,
    secrets: Secrets,
    status: Arc<Status>,
    board: Arc<MetricsBoard>,
    events: &'a EventSink,
    snapshot_limits: SnapshotLimits,
    /// The node runs inside another program, so it has no admin endpoint and takes no signals.
    is_embedded: bool,
    tls: Option<Credentials>,
}

/// Builds the node. For each shard, `begun` has the parts that were created before its recovery, and `booted`
/// the recovered state.
pub fn assemble(
    directory: &Directory,
    attack_plan: Option<AttackPlan>,
    threads: &Threads,
    (begun, booted): (Vec<Begun>, Vec<BootedShard>),
    events: &EventSink,
    mut embedding: Option<Embedding>,
    tls: Option<Credentials>,
) -> Result<Node, RunError> {
    let config = directory.config();
    let common = Common {
        directory,
        threads,
        secrets: Secrets::read(config)?,
        status: Arc::new(Status::new(threads.count(), STALL_AFTER, facts(config, &booted[0]))),
        board: Arc::new(MetricsBoard::new(threads.count())),
        events,
        snapshot_limits: snapshots::limits(directory),
        is_embedded: embedding.is_some(),
        tls,
    };
    let attackers = attack_plan.map(|attack_plan| common.prepare_attacks(&attack_plan)).transpose()?;
    // Only the last shard's copy of the superblock records that the logs exist.
    let superblock = booted.last().expect("a node has a shard").rest.superblock;
    let (mut cores, mut managers, mut probes, mut peers) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let (mut keys, mut first) = (Vec::new(), None);
    for ((begun, booted), shard) in begun.into_iter().zip(booted).zip(0..) {
        let (bell, snapshots, is_direct) =
            (ManagerBell::default(), booted.snapshots.clone(), !booted.log.is_buffered());
        let mut wired = common.wire(shard, (begun, booted), &bell, attackers.clone(), embedding.take());
        let reporters = reporters(&wired, shard, is_direct);
        let agents = Distribution::new(threads, shard, &mut wired, common.is_embedded || attackers.is_some());
        let Wired {
            manager_ports,
            probe,
            keys: maker,
            reporter,
            links,
            peers: peer_counters,
            levels,
            caller,
            ..
        } = wired;
        let replica = (shard == 0).then_some(reporter);
        cores.extend(common.cores(shard, agents, Reporters { links: Some(links), replica, ..reporters }));
        let (limits, reports) = (&common.snapshot_limits, (&common.status, events));
        managers.push(snapshots::for_shard(
            directory,
            shard,
            manager_ports,
            bell,
            snapshots,
            limits,
            reports,
        ));
        probes.push(probe);
        peers.push(peer_counters);
        keys.push(maker);
        first.get_or_insert((levels, caller));
    }
    let (levels, caller) = first.expect("a node has a shard");
    let safeguards = Safeguards::start(directory, superblock, (peers, levels), events.clone())?;
    let _reclaim = (!common.is_embedded).then(|| start_reclaiming(directory.clone())).transpose()?;
    let (status, probe, counts) = (common.status.clone(), probes[0].clone(), managers[0].counts());
    let all_shards = NodeProbe::new(probes, GroupAccess { directory: directory.clone(), caller });
    let keys = keys.into_iter().reduce(Maker::merge).expect("a node has a shard");
    let (service, token_files, _healing) = common.serve(all_shards, keys, managers)?;
    let (removed, safeguards) = (safeguards.removed.clone(), Some(safeguards));
    Ok(Node { cores, service, status, probe, counts, removed, token_files, safeguards, _healing, _reclaim })
}

fn start_reclaiming(directory: Directory) -> Result<crossbeam::channel::Sender<()>, RunError> {
    let stored = move || {
        directory.latest().all.values().fold((0, 0), |(bytes, keys), group| {
            (bytes + group.store.memory.get(), keys + group.store.keys.get())
        })
    };
    reclaim::start(stored)
        .map_err(machine("cannot start the thread that returns free memory", MORE_PROCESSES))
}

impl Common<'_> {
    fn wire(
        &self,
        shard: u8,
        (begun, booted): (Begun, BootedShard),
        bell: &ManagerBell,
        attackers: Option<(Vec<Coalition>, SharedCounter)>,
        embedding: Option<Embedding>,
    ) -> Wired {
        restore_evidence(&self.status, &booted);
        let around = AgentEnv {
            doorbells: &|role| self.threads.doorbell(shard, role),
            manager_bell: Arc::new(bell.clone()),
            entropy: Box::new(SystemEntropy),
            attackers,
            verifies_ahead: self.threads.placement.verifies_ahead(),
        };
        wire_embedded(begun, self.secrets.clone(), booted, around, embedding)
    }

    /// Distributes one shard's agents over its threads. Each reporter goes to the thread of the agent that it
    /// observes.
    fn cores(&self, shard: u8, mut distribution: Distribution<'_>, mut reporters: Reporters) -> Vec<Core> {
        let config = self.directory.config();
        let (node, number) = (config.node.id.to_string(), shard.to_string());
        let labels = [("node", &*node), ("shard", &*number)];
        let labels = if config.cluster.shards == 1 { &labels[..1] } else { &labels };
        let core = |(core, roles): (usize, &Vec<Role>)| {
            let Share { agents, names, neighbours } = distribution.take(core);
            let (has_rx, has_replica) = (roles.contains(&Role::Rx), roles.contains(&Role::Replica));
            let reporters = Reporters {
                links: reporters.links.take_if(|_| has_rx),
                shard_links: reporters.shard_links.take_if(|_| has_rx),
                unlinked: reporters.unlinked.clone(),
                replica: reporters.replica.take_if(|_| has_replica),
                members: reporters.members.take_if(|_| has_replica),
                catalog: reporters.catalog.take_if(|_| has_replica),
                shard_log: reporters.shard_log.take_if(|_| has_replica),
            };
            let (index, status, board) =
                (self.threads.index(shard, core), self.status.clone(), self.board.clone());
            Core {
                // The thread itself inserts the agents that were started early.
                agents,
                begun: Vec::new(),
                neighbours,
                watch: Watch::new(index, status, board, self.events.clone(), &names, labels, reporters),
                stop: self.threads.stop.clone(),
            }
        };
        self.threads.placement.cores.iter().enumerate().map(core).collect()
    }

    fn serve(
        self,
        probe: NodeProbe,
        keys: Maker,
        managers: Vec<SnapshotManager>,
    ) -> Result<(Service, TokenFiles, Vec<Sender<()>>), RunError> {
        let mut token_files = TokenFiles::default();
        let (options, access) =
            (!self.is_embedded).then(|| self.endpoint(&mut token_files)).transpose()?.unzip();
        let Common { directory, status, board, events, tls, .. } = self;
        // An embedded node calls no admin endpoint.
        let access = access.unwrap_or_else(Access::plain);
        let mut context = context(directory, status, board, probe, keys, access);
        context.own.extend(tls.map(|tls| Arc::new(tls) as _));
        let start =
            || healing::start(&context.status, context.probe.clone(), context.admin_access.clone(), events);
        let healing = options.is_some().then(start).transpose();
        let healing = healing.map_err(machine("cannot start the threads for healing", MORE_PROCESSES))?;
        context.own.push(Arc::new(healing::Metrics(context.status.clone())));
        let split_tasks =
            options.is_some().then(|| network_split::start(&mut context, events)).transpose()?;
        let adapt = options.is_some().then(|| adapt::start(&context)).transpose();
        let adapt = adapt.map_err(machine("cannot start the thread for adaptation", MORE_PROCESSES))?;
        let running = healing.into_iter().chain(split_tasks).chain(adapt.flatten()).collect();
        let backend = directory.config().io.backend;
        let service = Service::start_for_shards(options, backend, context, managers, events.clone())?;
        Ok((service, token_files, running))
    }

    fn endpoint(&self, token_files: &mut TokenFiles) -> Result<((ServiceOptions, Guard), Access), RunError> {
        let admin = &self.directory.config().admin;
        let cure = "set admin.listen to a host:port of this machine";
        let address = listener::resolve(&admin.listen)
            .map_err(machine(format!("cannot resolve the admin address {}", admin.listen), cure))?[0];
        // Without a readable token nothing can be changed over HTTP; that is no reason not to serve.
        let token = token_files
            .follow(&admin.token_file)
            .inspect_err(|error| self.events.emit(Event::Warning { what: error.to_string() }))
            .ok();
        let guard = Guard::new(self.directory.config(), self.tls.clone(), token_files, |what| {
            self.events.emit(Event::Warning { what })
        });
        // Other organisations know only the delegate key of this one.
        let (delegate, directory) = (token.clone().filter(|it| key_in(it).is_some()), self.directory.clone());
        let own = delegate.as_ref().and_then(key_in).map(|key| key.public());
        let authority = move |address: &str| directory.latest().catalog.foreign_ca(address, own?);
        let access = Access::of_node(self.tls.clone(), delegate.or(guard.read_token()), token);
        let access = access.with_authorities(Arc::new(authority));
        Ok(((ServiceOptions { address, limits: HttpLimits::default() }, guard), access))
    }

    /// The attacks of a node that was started with `--byzantine` for testing, and the number of the current
    /// one.
    fn prepare_attacks(&self, attack_plan: &AttackPlan) -> Result<(Vec<Coalition>, SharedCounter), RunError> {
        let turn = if self.is_embedded { Ok(SharedCounter::new(1)) } else { byzantine::watch(attack_plan) };
        let turn = turn.map_err(machine("cannot start the thread for --byzantine", MORE_PROCESSES))?;
        Ok((attack_plan.attackers(self.directory.config(), &self.secrets.own), turn))
    }
}

pub(super) fn restore_evidence(status: &Status, booted: &BootedShard) {
    for (group, engine) in booted.engines() {
        for (node, kind, proof) in engine.evidence() {
            let fault = ProvenFault { node: node.0, kind: kind.into() };
            status.add_proof(group, fault, proof.bytes().clone());
        }
    }
}

pub(super) fn context(
    directory: &Directory,
    status: Arc<Status>,
    board: Arc<MetricsBoard>,
    probe: NodeProbe,
    keys: Maker,
    admin_access: Access,
) -> Context {
    let (times, capabilities) = (&directory.config().times, directory.config().group.protocol.capabilities());
    Context {
        status,
        board,
        probe: Arc::new(probe),
        membership: directory.membership().clone(),
        keys: Arc::new(keys),
        admin_access,
        applied_lag_max: APPLIED_LAG_MAX,
        probe_wait: if capabilities.is_asynchronous() {
            PROBE_WAIT.max(times.waits(capabilities).0)
        } else {
            PROBE_WAIT
        },
        own: Vec::new(),
    }
}

/// Creates a shard's reporters, except those for its link events and for group 1's replica.
pub(super) fn reporters(wired: &Wired, shard: u8, is_direct: bool) -> Reporters {
    match shard {
        0 => Reporters {
            unlinked: wired.reporter.unlinked.clone(),
            members: Some(MembersReporter::new(wired.membership.clone())),
            catalog: Some(CatalogReporter::new(wired.directory.clone())),
            ..Reporters::default()
        },
        _ => Reporters {
            shard_links: Some(LinksReporter::new(shard)),
            shard_log: Some(LogReporter::new(shard, wired.reporter.log.clone(), is_direct)),
            ..Reporters::default()
        },
    }
}

/// The facts that are known before the threads run. `first` is shard 0.
pub(super) fn facts(config: &Resolved, first: &BootedShard) -> Facts {
    let others = config.cluster.members.iter().filter(|m| m.id != config.node.id);
    let peer = |m: &Member| PeerFacts { node: m.id.0, address: m.peer.clone(), ..PeerFacts::default() };
    let mut facts = Facts {
        node: config.node.id.0,
        cluster: config.cluster.id.to_string(),
        group: GROUP_ONE.0,
        protocol: config.group.protocol.name().to_string(),
        peers: others.map(peer).collect(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        wire_version: quorate_core::wire::hello::VERSION.into(),
        boot: first.origin.boot,
        feature_level_supported: quorate_core::base::level::NEWEST,
        shards: config.cluster.shards,
        ..Facts::default()
    };
    facts.log.direct = !first.log.is_buffered();
    facts.memory.store_bytes_max = config.catalog().default_class().group_memory_max(config.store.maxmemory);
    facts
}
