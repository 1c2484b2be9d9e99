//! [`Node`]: one simulated node with the global group and its region's group, and its clients.

use super::cluster::{SNAPSHOT_EVERY, Shape};
use crate::host::replica::Replica;
use crate::host::{empty_shard, members};
use crate::machine::Machine;
use crate::violation::hold;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, Slot};
use quorate_core::crypto::{ClusterId, Keyring};
use quorate_core::protocol::bft::EpochCertificate;
use quorate_core::protocol::hierarchical::Hierarchical;
use quorate_core::protocol::registry::{Recovery, Settings};
use quorate_core::protocol::{Engine, Lead, ProtocolKind, Startup};
use quorate_node::replica::Shard;
use std::collections::BTreeMap;

const BOUNDED: &str = "bounded-wal";

/// The two classes of keys, as indexes.
pub(super) const GLOBAL: usize = 0;
pub(super) const REGIONAL: usize = 1;
/// The two kinds of requests, as indexes.
pub(super) const WRITE: usize = 0;
pub(super) const READ: usize = 1;

/// A node's requests of one class and kind.
#[derive(Default)]
pub(super) struct Client {
    pub last_id: u64,
    /// When each open request began, and the slot that it must see.
    pub open: BTreeMap<u64, (Instant, Slot)>,
    pub answered: u64,
    /// When the newest answered request began.
    pub served_from: Instant,
}

pub(super) struct Node {
    pub id: NodeId,
    pub region: usize,
    /// It belongs to the second copy of a twinned region.
    pub is_twin: bool,
    pub shard: Shard<Engine>,
    /// By class.
    pub replicas: [Replica; 2],
    /// By class and kind.
    pub clients: [[Client; 2]; 2],
    /// Rises with every start and crash, so that older events are void.
    pub life: u64,
    pub paused_until: Instant,
    /// When the disk finishes its last write.
    pub written_at: Instant,
    pub wake_at: Option<Instant>,
    pub is_applying: bool,
    pub represents: bool,
}

impl Node {
    pub fn new(id: NodeId, is_twin: bool, shape: &Shape) -> Node {
        let (index, region) = (usize::from(id.0) - 1, shape.region_of(id));
        let global = Replica::new(index, GROUP_ONE, 0, members(shape.nodes()));
        let regional = Replica::new(index, GroupId(2 + region as u32), 0, shape.members(region));
        Node {
            id,
            region,
            is_twin,
            shard: empty_shard(index, 0, 0, &shape.global),
            replicas: [global, regional],
            clients: Default::default(),
            life: 0,
            paused_until: Instant::ZERO,
            written_at: Instant::ZERO,
            wake_at: None,
            is_applying: false,
            represents: false,
        }
    }

    pub fn is_up(&self) -> bool {
        self.replicas[GLOBAL].is_up
    }

    /// Begins a life with what the disks hold.
    pub fn start(&mut self, shape: &Shape, now: Instant, seed: u64) {
        self.life += 1;
        // The two copies of a node must not number their batches alike.
        let boot = 2 * self.life + u64::from(self.is_twin);
        self.replicas.iter_mut().for_each(|replica| replica.boot = boot);
        self.shard = empty_shard(self.replicas[GLOBAL].index, 0, boot, &shape.global);
        let engines = [
            self.recover_global(shape, now, seed),
            self.replicas[REGIONAL].recover(&shape.regional, now, !seed),
        ];
        for (replica, engine) in self.replicas.iter().zip(engines) {
            self.shard.add_with(replica.group, engine, replica.members, 0);
        }
        for client in self.clients.as_flattened_mut() {
            (client.last_id, client.open) = (0, BTreeMap::new());
        }
        (self.wake_at, self.is_applying, self.represents) = (None, false, false);
    }

    fn recover_global(&mut self, shape: &Shape, now: Instant, seed: u64) -> Engine {
        let replica = &mut self.replicas[GLOBAL];
        replica.is_up = true;
        replica.machine =
            replica.disk.snapshot().map_or_else(Machine::default, |it| Machine::load(&it.bytes));
        let regions = (0..shape.regions).map(|region| shape.members(region)).collect();
        let mut recovery =
            Recovery::new(ProtocolKind::Hierarchical, Settings { regions, ..shape.global.settings(None) });
        let replayed = replica.disk.records().into_iter().try_for_each(|record| recovery.record(record));
        let startup = Startup {
            cluster: ClusterId::default(),
            group: GROUP_ONE,
            me: self.id,
            generation: 0,
            members: replica.members,
            boot: replica.boot,
            now,
            snapshot: replica.machine.id(GROUP_ONE),
            snapshot_members: replica.machine.members.clone(),
            snapshot_sessions: replica.machine.head().settled,
            certificates: vec![EpochCertificate::unsigned(Default::default(), shape.membership())],
            keys: Keyring::modelled(self.id, replica.members),
            seed: &mut || seed,
        };
        replayed
            .and_then(|()| recovery.finish(startup))
            .expect("a simulated disk loses nothing that was acknowledged")
    }

    pub fn core(&self) -> &Hierarchical {
        match &self.shard.seat(GROUP_ONE).expect("every node hosts the global group").engine {
            Engine::Hierarchical(core) => core,
            _ => unreachable!("the global group is hierarchical"),
        }
    }

    pub fn has_served_since(&self, since: Instant) -> bool {
        self.clients.as_flattened().iter().all(|client| since < client.served_from)
    }

    /// The overlay's floor trails by less than four snapshots, and a slot takes about five regional entries.
    pub fn check_log_is_bounded(&self) {
        let raft = self.core().region();
        let entries = raft.last().0 - raft.tail().floor().slot.0;
        hold!(
            BOUNDED,
            entries <= 3 * 8 * SNAPSHOT_EVERY,
            "{entries} regional entries at {}",
            self.describe()
        );
    }

    pub fn describe(&self) -> String {
        let (core, applied) = (self.core(), self.replicas[GLOBAL].machine.applied);
        let overlay =
            core.overlay().map(|overlay| (overlay.standing(), overlay.is_active(), overlay.followers()));
        let served: Vec<u64> = self.clients.as_flattened().iter().map(|it| it.served_from.millis()).collect();
        format!(
            "node {} of region {}: applied {applied}, served from {served:?}, quiescent {}, {:?}, overlay {overlay:?}",
            self.id,
            self.region,
            core.is_quiescent(),
            core.region().status()
        )
    }
}
