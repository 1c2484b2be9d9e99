//! What all nodes of a group must have in common.

use super::cluster::FORMAT_VERSION;
use super::process::Resolved;
use quorate_core::crypto::Fingerprint;
use quorate_core::limits;
use quorate_core::protocol::Reconfiguration;

impl Resolved {
    /// The group that this node is a member of, as it began: its protocol, its first members' ids, and whose word changes them. A data
    /// directory belongs to one group, for with another list of members its node would count other quorums over the same log. What became
    /// of the members since is no setting: it stands in the log.
    pub fn membership(&self) -> Fingerprint {
        let mut settings = self.group.protocol.name().as_bytes().to_vec();
        settings.extend(self.cluster.members.iter().map(|member| member.id.0));
        let has_operator =
            self.group.protocol.capabilities().reconfiguration == Reconfiguration::OperatorSigned;
        if let Some(operator) = self.cluster.operator.filter(|_| has_operator) {
            settings.extend_from_slice(&operator.0);
        }
        // Clusters of release 0.1.0 keep their fingerprint.
        if self.cluster.initial_level != quorate_core::base::level::FIRST {
            settings.extend_from_slice(b"level");
            settings.extend_from_slice(&self.cluster.initial_level.to_le_bytes());
        }
        Fingerprint::of(&settings)
    }

    /// What two nodes must have in common to talk at all: the group, the settings by which one judges what the other says, and the
    /// limits of what travels. Addresses and keys are not in it, for whoever uses them checks them.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut settings = self.cluster.id.0.to_vec();
        settings.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        settings.extend_from_slice(&self.membership().0);
        self.group.protocol.fingerprint(&self.protocol_settings(), &mut settings);
        for limit in [
            limits::BATCH_BYTES_MAX,
            limits::FRAME_BYTES_MAX,
            limits::FRAME_MESSAGES_MAX,
            limits::FRAME_BODIES_MAX,
            limits::PIECE_BYTES_MAX,
        ] {
            settings.extend_from_slice(&(limit as u64).to_le_bytes());
        }
        Fingerprint::of(&settings)
    }
}
