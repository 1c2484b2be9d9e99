//! PBFT's entry in the protocol registry, and its implementation of the traits through which the node queries
//! and controls a core.

// In the trait impls below, `self.last()` within `fn last` calls `Pbft`'s inherent method of that name. If
// that method were removed, the call would recurse.
#![deny(unconditional_recursion)]

use super::{Options, Pbft, Replay, Rules, Setup, StartEpoch};
use crate::bft::{
    CertificateChain, CheckpointSchedule, Claim, EpochCertificate, Verdict, Vote, quorum_of,
    signed_by_origins,
};
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LogSpace, Outbox, ReadOrdering, ReconfigError,
    Reconfiguration, RecoveryError, ReplicationStatus, StateTransfer, Submission, ext,
};
use quorate_core::base::{Body, GroupId, Instant, NodeId, NodeSet, Slot, View};
use quorate_core::crypto::{Check, Keyring, Signed, SigningKey};
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::{self, Accusation, Note, Status};
use quorate_core::wire::{Batch, Entry, Message, Record};

/// Increase this whenever replicas of two builds would misunderstand each other or prove each other faulty: after a change to the state
/// digest, to what is signed and when, or to the content of a message.
const FORMAT: u8 = 10;

/// The maximum number of batches in one pre-prepare that are verified ahead of the core. A correct primary
/// assigns no more at a time.
const PREVERIFIED_BATCHES_MAX: usize = 64;

impl Registered for Pbft {
    const NAME: &'static str = "pbft";
    const TITLE: &'static str = "PBFT";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Byzantine,
        submission: Submission::LeaderThenAll,
        reads: ReadOrdering::Leader,
        state_transfer: StateTransfer::Certified,
        reconfiguration: Reconfiguration::OperatorSigned,
        communication: Communication::AllToAll,
        native_clients: true,
        dealt_keys: false,
    };
    type Replay = Replay;

    #[inline]
    fn own_message(message: Message) -> Option<pbft::Message> {
        if let Message::Pbft(message) = message { Some(message) } else { None }
    }
    fn begin_replay(settings: &Settings) -> Replay {
        Replay::new(&Options::from_settings(settings)).with_leader_offset(settings.leader_offset)
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Pbft, RecoveryError> {
        let Startup { cluster, group, me, boot, now, snapshot, certificates, .. } = startup;
        let EpochCertificate { vote, membership, .. } = certificates.last().expect("it is never empty");
        let setup = Setup {
            cluster,
            group,
            me,
            members: membership.nodes(),
            start_epoch: StartEpoch { epoch: membership.epoch, base: *vote },
            state: startup.snapshot_members,
            boot,
            options: Options {
                faulty_max: Some(membership.faulty.into()),
                ..Options::from_settings(settings)
            },
            keys: startup.keys.renewed(me, membership.signing_keys()),
        };
        let mut pbft = Pbft::recover(setup, now, (snapshot.slot, snapshot.stamp), replay)?;
        certificates.into_iter().for_each(|certificate| pbft.remember(certificate));
        startup.snapshot_sessions.into_iter().for_each(|(origin, last)| pbft.recall_settled(origin, last));
        Ok(pbft)
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        match record {
            Record::Pbft { note: Note::PrePrepared { entry, .. } | Note::Learned { entry }, .. } => {
                Some(entry)
            }
            _ => None,
        }
    }

    fn fingerprint(settings: &Settings, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.extend_from_slice(&(settings.quorum.f() as u64).to_le_bytes());
        out.push(u8::from(settings.pbft.sign_pre_prepares));
        out.push(u8::from(settings.client_macs));
        out.extend_from_slice(&(settings.pbft.collect_from as u64).to_le_bytes());
        out.push(u8::from(settings.pbft.fast_path));
        // A node that does not verify sends no reply digests, and the others wait for them. A node that
        // acknowledges a write with fewer than a quorum of replies makes fast reads stale (hazard B12).
        out.push(u8::from(settings.verify));
        out.push(u8::from(settings.fast_reads));
        out.extend_from_slice(&settings.memory_mib_max.to_le_bytes());
    }
    fn record_bytes_max(settings: &Settings) -> usize {
        settings.pbft.new_view_bytes_max
    }
    fn checkpoints(settings: &Settings) -> Option<CheckpointSchedule> {
        let options = Options::from_settings(settings);
        Some(CheckpointSchedule {
            window: options.window,
            checkpoint_every: options.checkpoint_every,
            snapshot_every: options.snapshot_every,
            bytes_during_snapshot_max: options.beside_snapshot_max(),
        })
    }
    fn signatures(group: GroupId, message: &Message, is_from_leader: bool) -> Option<Vec<Signed>> {
        match message {
            Message::Pbft(pbft::Message::Request { batch }) => {
                Some(signed_by_origins(group, std::iter::once(batch.clone())))
            }
            // The core ignores pre-prepares from any other replica.
            Message::Pbft(pbft::Message::PrePrepare { proposals, .. }) if is_from_leader => {
                let batches = proposals.iter().take(PREVERIFIED_BATCHES_MAX);
                let batches = batches.filter(|it| it.omitted_body.is_none()).filter_map(pbft::batch_of);
                Some(signed_by_origins(group, batches))
            }
            _ => None,
        }
    }
    fn read_evidence(proof: &[u8]) -> Option<Claim> {
        let Accusation { group, accused, proof, .. } = Accusation::decode(proof)?;
        Some(Claim { group, accused, kind: proof.name(), description: proof.describe() })
    }
    fn verify_evidence(settings: &Settings, chain: &CertificateChain, proof: &[u8]) -> Option<Verdict> {
        let accusation = Accusation::decode(proof)?;
        // A view names its epoch. A slot does not, and may belong to an epoch after the last known one.
        let epoch =
            accusation.proof.view().map_or_else(|| chain.epoch_of(accusation.proof.slot()), View::epoch);
        let Options { window, checkpoint_every, .. } = Options::from_settings(settings);
        Some(Verdict::in_epoch(chain, epoch, accusation.accused, |membership| {
            let (members, quorum) = match &settings.regions[..] {
                [] => (membership.nodes(), quorum_of(membership)),
                regions => (
                    regions.iter().filter_map(|nodes| nodes.iter().next()).collect(),
                    crate::bft::Quorum::most(regions.len()),
                ),
            };
            let keys = &Keyring::checking(membership.signing_keys()).with_delegates(&settings.regions);
            Rules { group: chain.group(), members, keys, quorum, window, checkpoint_every }
                .proves_fault(&accusation)
        }))
    }
    fn certificate_request(epoch: u64) -> Option<Message> {
        Some(pbft::Message::Status(Status::at(View::first_of(epoch), Slot::ZERO)).into())
    }
    fn certificate_in(message: &Message) -> Option<EpochCertificate> {
        if let Message::Pbft(pbft::Message::EpochCertificate(certificate)) = message {
            Some(certificate.clone())
        } else {
            None
        }
    }
}

impl ext::Status for Pbft {
    fn last(&self) -> Slot {
        self.last()
    }
    fn commit(&self) -> Slot {
        self.executed()
    }
    fn standing(&self) -> ConsensusStatus {
        self.standing()
    }
    fn is_quiescent(&self) -> bool {
        self.is_quiescent()
    }
    fn followers(&self) -> Vec<ReplicationStatus> {
        self.followers()
    }
}

impl ext::Control for Pbft {
    fn excuse_silence(&mut self, until: Instant) {
        self.pace.excused_until = until;
    }
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.set_log_space(log_space);
    }
    fn set_timeout(&mut self, timeout: std::time::Duration) {
        self.options.request_timeout = timeout.min(self.options.request_timeout_max);
        self.changing.timeout.set_usual(self.options.request_timeout);
    }
    fn log_decisions(&mut self, out: &mut Outbox) {
        self.write_late(out);
    }
    fn is_transferring(&self) -> bool {
        !self.is_active()
    }
    fn is_drained(&self) -> bool {
        self.is_drained()
    }
}

impl ext::Leadership for Pbft {
    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }
    fn is_leader(&self) -> bool {
        self.is_leader()
    }
    fn heir(&self) -> Option<NodeId> {
        Some(self.heir())
    }
    fn take_failed_primaries(&mut self) -> quorate_core::base::NodeSet {
        std::mem::take(&mut self.changing.failed)
    }
}

impl ext::Reconfigurable for Pbft {
    fn members(&self) -> Option<NodeSet> {
        Some(self.member_set())
    }
    fn epoch(&self) -> (u64, Option<Slot>) {
        (self.epoch(), self.boundary())
    }
    fn membership(&self) -> Option<(&Membership, Vote)> {
        self.membership().map(|membership| (membership, self.epoch_base()))
    }
    fn coming(&self) -> Option<&Membership> {
        self.coming()
    }
    fn validate_reconfig(&self, request: &Batch) -> Result<(), ReconfigError> {
        self.validate_reconfig(request)
    }
    fn epoch_certificates(&self) -> Vec<EpochCertificate> {
        self.epoch_certificates().cloned().collect()
    }
    fn hold(&mut self, key: SigningKey) {
        self.hold(key);
    }
}

impl ext::Signing for Pbft {
    fn sign_batch(&self, batch: &mut Batch) {
        self.sign_batch(batch);
    }
    fn share_body(&mut self, now: Instant, batch: &Batch, out: &mut Outbox) {
        self.share_body(now, batch, out);
    }
    fn checked(&mut self, checks: Vec<Check>) {
        self.checks = checks;
    }
    fn is_answered(&self, entry: &Entry) -> bool {
        self.is_answered(entry)
    }
}

impl ext::Evidence for Pbft {
    fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> {
        self.proofs().map(|(node, kind, proof)| (node, kind, proof.clone())).collect()
    }
    fn restore_evidence(&mut self, proof: &Body) {
        self.recall(proof);
    }
}
