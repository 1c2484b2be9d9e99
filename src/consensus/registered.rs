//! [`Registered`]: what a protocol implements to be listed in the [registry](super::registry), and the values that a node passes to it.

use super::bft::{CertificateChain, CheckpointSchedule, Claim, EpochCertificate, Verdict};
use super::registry::Settings;
use super::{Capabilities, Protocol, RecoveryError};
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Origin};
use quorate_core::crypto::{ClusterId, Keyring, Signed};
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::members::Members;
use quorate_core::wire::{Entry, Message, Record};

/// What a node knows at startup, apart from the log.
pub struct Startup<'a> {
    pub cluster: ClusterId,
    /// The group to recover.
    pub group: GroupId,
    /// This replica.
    pub me: NodeId,
    /// The generation of this replica's id, which counts the earlier members with the same position; 0 for an
    /// initial member.
    pub generation: u32,
    /// The group's initial members.
    pub members: NodeSet,
    /// This node's incarnation, which identifies the current run of its process.
    pub boot: u64,
    /// The current time.
    pub now: Instant,
    /// The newest durable snapshot; its slot is zero if there is none.
    pub snapshot: SnapshotId,
    /// The membership state in that snapshot.
    pub snapshot_members: Members,
    /// The last applied sequence number of each origin (submitter of batches) in that snapshot.
    pub snapshot_sessions: Vec<(Origin, u64)>,
    /// The known epoch certificates, oldest first and never empty. The replica starts in the epoch of the last one.
    pub certificates: Vec<EpochCertificate>,
    /// This node's own signing keys.
    pub keys: Keyring,
    /// Draws a random seed.
    pub seed: &'a mut dyn FnMut() -> u64,
}

/// A protocol's entry in the registry. The core also implements the traits of [`ext`](super::ext) that it has. The functions with
/// defaults serve capabilities that a protocol may lack.
pub(super) trait Registered: Protocol + Sized {
    /// The value of `group.protocol`. It is hashed into every data directory, so it never changes.
    const NAME: &'static str;
    /// The protocol's name in messages for operators.
    const TITLE: &'static str;
    /// What the node must know to host the protocol.
    const CAPABILITIES: Capabilities;
    /// The state that is built up while the log's records are replayed.
    type Replay;

    /// Unwraps a message, unless it belongs to another protocol.
    fn own_message(message: Message) -> Option<Self::Message>;
    /// Starts a replay of the log.
    fn begin_replay(settings: &Settings) -> Self::Replay;
    /// Replays the next record.
    fn replay(replay: &mut Self::Replay, record: Record) -> Result<(), RecoveryError>;
    /// Builds the core from the replayed log.
    fn restore(replay: Self::Replay, settings: &Settings, startup: Startup) -> Result<Self, RecoveryError>;
    /// The entry in a record, if this protocol wrote the record and it holds one.
    fn logged_entry(record: &Record) -> Option<&Entry>;

    /// Appends the settings that must be equal on all nodes.
    fn fingerprint(_settings: &Settings, _out: &mut Vec<u8>) {}
    /// The size of the largest record body that is not a batch.
    fn record_bytes_max(_settings: &Settings) -> usize {
        0
    }
    /// When the core requests digests and snapshots. Required for `StateTransfer::Certified`.
    fn checkpoints(_settings: &Settings) -> Option<CheckpointSchedule> {
        None
    }
    /// The signatures in one of this protocol's messages that another thread may verify ahead of the core.
    fn signatures(_group: GroupId, _message: &Message, _is_from_leader: bool) -> Option<Vec<Signed>> {
        None
    }
    /// What a proof claims, if it is in this protocol's format.
    fn read_evidence(_proof: &[u8]) -> Option<Claim> {
        None
    }
    /// Verifies a proof, if it is in this protocol's format.
    fn verify_evidence(_settings: &Settings, _chain: &CertificateChain, _proof: &[u8]) -> Option<Verdict> {
        None
    }
    /// The message with which a native client asks for the certificates of the epochs after `epoch`.
    fn certificate_request(_epoch: u64) -> Option<Message> {
        None
    }
    /// Extracts the epoch certificate from a replica's answer to `certificate_request`.
    fn certificate_in(_message: &Message) -> Option<EpochCertificate> {
        None
    }
}
