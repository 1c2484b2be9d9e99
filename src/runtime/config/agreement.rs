//! Computes fingerprints of the settings that must be equal on all nodes. Peers compare them when they
//! connect, and a data directory is bound to one.

use super::cluster::FORMAT_VERSION;
use super::process::Resolved;
use quorate_catalog::Definition;
use quorate_consensus::bft::Quorum;
use quorate_consensus::registry::Settings;
use quorate_consensus::{ProtocolKind, Reconfiguration};
use quorate_core::base::level;
use quorate_core::crypto::Fingerprint;
use quorate_core::limits;

impl Resolved {
    /// The fingerprint of the cluster as it was created: its protocol, the ids of its initial members, and
    /// the key that authorises changes to them. A data directory is bound to it, because with another list of
    /// members, its node would count different quorums over the same log. Later changes of members are not
    /// settings, and are recorded in the log.
    pub fn membership(&self) -> Fingerprint {
        let mut settings = self.group.protocol.name().as_bytes().to_vec();
        settings.extend(self.cluster.members.iter().map(|member| member.id.0));
        let has_operator =
            self.group.protocol.capabilities().reconfiguration == Reconfiguration::OperatorSigned;
        if let Some(operator) = self.cluster.operator.filter(|_| has_operator) {
            settings.extend_from_slice(&operator.0);
        }
        // The first feature level adds nothing, so that the data directories of clusters created at that
        // level still match.
        if self.cluster.initial_level != level::V1 {
            settings.extend_from_slice(b"level");
            settings.extend_from_slice(&self.cluster.initial_level.to_le_bytes());
        }
        self.put_topology(&mut settings);
        if !self.cluster.regions.is_empty() {
            self.cluster.regions.put(&mut settings);
            self.cluster.groups.iter().for_each(|group| group.locality.put(&mut settings));
        }
        settings.extend(self.cluster.token_key.into_iter().flat_map(|key| key.0));
        settings.extend(self.cluster.policies.encode().into_iter().flatten());
        self.cluster.dealings.iter().for_each(|dealing| settings.extend_from_slice(dealing.bytes()));
        Fingerprint::of(&settings)
    }

    /// Appends the settings that determine each key's group and shard. The defaults append nothing, so that
    /// older clusters keep their fingerprint.
    fn put_topology(&self, out: &mut Vec<u8>) {
        let cluster = &self.cluster;
        if (cluster.initial_shards, cluster.partitions) == (1, 1) && cluster.groups.is_empty() {
            return;
        }
        out.extend_from_slice(b"groups");
        out.push(cluster.initial_shards);
        out.extend_from_slice(&cluster.partitions.to_le_bytes());
        for group in &cluster.groups {
            for text in [&group.name[..], group.protocol.name(), &group.prefix] {
                out.push(text.len() as u8);
                out.extend_from_slice(text.as_bytes());
            }
            out.extend_from_slice(&group.nodes.unwrap_or(cluster.nodes()).0.to_le_bytes());
            out.extend_from_slice(&group.partitions.to_le_bytes());
            out.extend_from_slice(&group.memory_max.unwrap_or(u64::MAX).to_le_bytes());
            // The operator's key is part of the membership that such a group signs.
            if group.protocol.capabilities().is_byzantine() {
                out.extend_from_slice(&cluster.operator.unwrap_or_default().0);
            }
        }
    }

    /// Appends the settings of Byzantine-tolerant classes if the default class has another protocol. Such
    /// classes may be created at any time.
    fn put_byzantine_settings(&self, out: &mut Vec<u8>) {
        // Clusters created below the level `GROUPS` add nothing, so that their fingerprint stays. The
        // exception is `verify` with a crash-tolerant default class, which none of them began with.
        let is_verify_new = self.group.verify && !self.group.protocol.capabilities().is_byzantine();
        if self.cluster.initial_level < level::V3 && !is_verify_new {
            return;
        }
        // Use only the first Byzantine-tolerant protocol, so that one added by a later release does not
        // change the fingerprint.
        let first_byzantine = ProtocolKind::ALL.into_iter().find(|kind| kind.capabilities().is_byzantine());
        let Some(protocol) = first_byzantine.filter(|kind| *kind != self.group.protocol) else { return };
        let inherits_quota =
            |group: &Definition| group.protocol.capabilities().is_byzantine() && group.memory_max.is_none();
        let has_to_agree = self.cluster.groups.iter().any(inherits_quota);
        let settings = Settings {
            // Each class has its own f, in the catalog.
            quorum: Quorum::new(1, 0).expect("one member is a quorum"),
            memory_mib_max: if has_to_agree { self.store.mib_max() } else { 0 },
            ..self.protocol_settings()
        };
        protocol.fingerprint(&settings, out);
    }

    /// The fingerprint that two nodes must share in order to connect. It covers the cluster, the settings by
    /// which one validates the other's messages, and the size limits of messages. Addresses and connection
    /// keys are not included, because they are checked where they are used.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut settings = self.cluster.id.0.to_vec();
        settings.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        settings.extend_from_slice(&self.membership().0);
        self.group.protocol.fingerprint(&self.protocol_settings(), &mut settings);
        self.put_byzantine_settings(&mut settings);
        if self.group.protocol.capabilities().dealt_keys || !self.clients_of_classes().is_empty() {
            // Each replica drops the decided batches that have invalid signatures, so all must know the same
            // clients.
            for client in &self.cluster.clients {
                settings.push(client.id.0);
                settings.extend_from_slice(&client.signing_key.0);
            }
        }
        for limit in [
            limits::BATCH_BYTES_MAX,
            limits::FRAME_BYTES_MAX,
            limits::FRAME_MESSAGES_MAX,
            limits::FRAME_BODIES_MAX,
            limits::SNAPSHOT_CHUNK_BYTES_MAX,
        ] {
            settings.extend_from_slice(&(limit as u64).to_le_bytes());
        }
        Fingerprint::of(&settings)
    }
}
