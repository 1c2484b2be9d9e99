//! [`Replicas`]: builds the protocol cores of a node's groups, from their logs or from nothing.

use super::{Group, Start};
use crate::identity::keys::Secrets;
use quorate_consensus::bft::{EpochCertificate, Vote};
use quorate_consensus::offline::{empty_log, era_records};
use quorate_consensus::registry::Recovery;
use quorate_consensus::{Engine, Startup};
use quorate_core::base::{Digest, Instant, Origin};
use quorate_core::crypto::{ClusterId, Keyring, SigningKey};
use quorate_core::wire::Record;

/// What every core of this node needs besides its group and its log.
#[derive(Clone)]
pub struct Replicas {
    cluster: ClusterId,
    origin: Origin,
    /// This node's signing keys: the configured one first, then those of key rotations.
    keys: Vec<SigningKey>,
}

impl Replicas {
    pub fn new(cluster: ClusterId, origin: Origin, secrets: &Secrets) -> Replicas {
        let keys = [&secrets.own].into_iter().chain(&secrets.next).map(|key| key.signing()).collect();
        Replicas { cluster, origin, keys }
    }

    /// Adds the key of a rotation.
    pub fn hold(&mut self, key: SigningKey) {
        self.keys.push(key);
    }

    /// All of this node's signing keys.
    pub fn keys(&self) -> &[SigningKey] {
        &self.keys
    }

    /// The startup parameters of a core without a snapshot, in the first epoch that it needs to know.
    pub fn startup<'a>(&self, group: &Group, now: Instant, seed: &'a mut dyn FnMut() -> u64) -> Startup<'a> {
        let own = Keyring::new(self.keys[0].clone(), []);
        // Members keep only their newest epoch certificates, so a joining replica starts from the members
        // that the signed catalog names. After a restart it finds its epoch in its own log.
        let is_joining = group.replica.is_some() && !group.is_settled_member();
        let mut membership = match is_joining && group.class.is_changed_by_signature() {
            true => group.placement.current.membership(&group.class),
            false => group.class.membership(),
        };
        // In a crash-tolerant group, start from epoch 0. A member without a state would not vote if it
        // started from a later epoch, and so could block the election of the leader that would send it one.
        if !group.class.protocol.capabilities().is_byzantine() {
            membership.epoch = 0;
        }
        Startup {
            cluster: self.cluster,
            group: group.id,
            me: self.origin.node,
            generation: group.generation(),
            members: group.class.members,
            boot: self.origin.boot,
            now,
            snapshot: Default::default(),
            snapshot_members: Default::default(),
            snapshot_sessions: Vec::new(),
            certificates: vec![EpochCertificate::unsigned(Vote::default(), membership)],
            keys: self.keys[1..].iter().cloned().fold(own, Keyring::with_spare),
            seed,
        }
    }

    /// The core of a group that has no records yet.
    pub fn start(&self, group: &Group, now: Instant) -> Engine {
        self.start_from(group, now, Start::default(), &[])
    }

    /// Returns the core with which a group begins a new protocol (an era), and its first log records. `start`
    /// is the snapshot at which the era begins, with its digest. Without it, the core starts without a state.
    pub fn start_era(
        &self,
        group: &Group,
        now: Instant,
        start: Option<(Start, Digest)>,
    ) -> (Engine, Vec<Record>) {
        let Some((start, digest)) = start else {
            return (self.start(group, now), vec![empty_log(group.id)]);
        };
        let records = era_records(group.class.protocol, start.id, digest);
        (self.start_from(group, now, start, &records), records)
    }

    fn start_from(&self, group: &Group, now: Instant, start: Start, records: &[Record]) -> Engine {
        // The incarnation has random bits, so the seed differs between nodes, starts and groups.
        let named = [self.origin.boot, self.origin.node.0.into(), group.id.0.into()].map(u64::to_le_bytes);
        let seed = u64::from_le_bytes(
            *Digest::of(named.as_flattened()).0.first_chunk().expect("a digest is longer"),
        );
        let mut recovery = Recovery::new(group.class.protocol, group.protocol_settings());
        records
            .iter()
            .try_for_each(|record| recovery.record(record.clone()))
            .expect("they are the protocol's own");
        recovery
            .finish(start.complete(self.startup(group, now, &mut || seed)))
            .expect("a new log has no holes")
    }
}
