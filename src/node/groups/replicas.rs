//! [`Replicas`]: builds the protocol cores of a node's groups, from their logs or from nothing.

use super::Group;
use crate::keys::Secrets;
use quorate_core::base::{Digest, Instant, Origin};
use quorate_core::crypto::{ClusterId, Keyring, SigningKey};
use quorate_core::protocol::bft::{EpochCertificate, Vote};
use quorate_core::protocol::registry::Recovery;
use quorate_core::protocol::{Engine, Startup};

/// What every core of this node needs besides its group and its log.
#[derive(Clone)]
pub(crate) struct Replicas {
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

    /// The key that the group's class lists for this node, or else the configured one.
    pub fn key_in(&self, group: &Group) -> SigningKey {
        let is_listed = |key: &&SigningKey| group.class.keys.contains(&(self.origin.node, key.public()));
        self.keys.iter().find(is_listed).unwrap_or(&self.keys[0]).clone()
    }

    /// The startup of a replica without a snapshot, in the group's first epoch.
    pub fn startup<'a>(&self, group: &Group, now: Instant, seed: &'a mut dyn FnMut() -> u64) -> Startup<'a> {
        let own = Keyring::new(self.keys[0].clone(), []);
        let membership = group.class.membership();
        Startup {
            cluster: self.cluster,
            group: group.id,
            me: self.origin.node,
            members: group.class.members,
            boot: self.origin.boot,
            now,
            snapshot: Default::default(),
            snapshot_members: Default::default(),
            snapshot_sessions: Vec::new(),
            certificates: vec![EpochCertificate {
                vote: Vote::default(),
                membership,
                signatures: Vec::new(),
            }],
            keys: self.keys[1..].iter().cloned().fold(own, Keyring::with_spare),
            seed,
        }
    }

    /// The core of a group that has no records yet.
    pub fn start(&self, group: &Group, now: Instant) -> Engine {
        // The incarnation has random bits, so the seed differs between nodes, starts and groups.
        let named = [self.origin.boot, self.origin.node.0.into(), group.id.0.into()].map(u64::to_le_bytes);
        let seed = u64::from_le_bytes(
            *Digest::of(named.as_flattened()).0.first_chunk().expect("a digest is longer"),
        );
        let recovery = Recovery::new(group.class.protocol, group.protocol_settings());
        recovery.finish(self.startup(group, now, &mut || seed)).expect("an empty log has no holes")
    }
}
