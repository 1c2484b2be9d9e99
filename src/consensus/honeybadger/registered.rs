//! Registers HoneyBadgerBFT, and implements the capability traits through which a node uses it.

use super::evidence::ShareReport;
use super::options::step_bytes_max;
use super::recover::Replay;
use super::{HoneyBadger, checkpoint};
use crate::bft::{
    CertificateChain, CheckpointSchedule, Claim, EpochCertificate, Verdict, Vote, signed_by_origins,
};
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::task::Tasks;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LogSpace, Protocol, ReadOrdering,
    ReconfigError, Reconfiguration, RecoveryError, StateTransfer, Submission, ext,
};
use quorate_core::base::{Body, GroupId, NodeId, NodeSet, Slot, View};
use quorate_core::crypto::{Check, Signed, SigningKey};
use quorate_core::wire::honeybadger::{self as wire, Note};
use quorate_core::wire::members::Membership;
use quorate_core::wire::{Batch, Entry, Message, Record};

/// Increase this whenever replicas of two builds would derive different shards or entries from the same input, or use another window.
const FORMAT: u8 = 1;

impl Registered for HoneyBadger {
    const NAME: &'static str = "honeybadger";
    const TITLE: &'static str = "HoneyBadgerBFT";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Byzantine,
        submission: Submission::Local,
        reads: ReadOrdering::Local,
        state_transfer: StateTransfer::Certified,
        reconfiguration: Reconfiguration::OperatorSigned,
        communication: Communication::AllToAll,
        native_clients: true,
        dealt_keys: true,
    };
    type Replay = Replay;

    fn own_message(message: Message) -> Option<wire::Message> {
        if let Message::HoneyBadger(message) = message { Some(message) } else { None }
    }
    fn begin_replay(_settings: &Settings) -> Replay {
        Replay::default()
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<HoneyBadger, RecoveryError> {
        replay.restore(settings, startup)
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        if let Record::HoneyBadger { note: Note::Decided { entry }, .. } = record {
            Some(entry)
        } else {
            None
        }
    }

    fn fingerprint(settings: &Settings, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.extend_from_slice(&(settings.quorum.f() as u64).to_le_bytes());
        // These decide how many replies a node sends and waits for, and at which slots snapshots are due.
        out.extend([u8::from(settings.verify), u8::from(settings.fast_reads)]);
        out.extend_from_slice(&settings.memory_mib_max.to_le_bytes());
    }
    fn record_bytes_max(settings: &Settings) -> usize {
        step_bytes_max(settings)
    }
    fn checkpoints(settings: &Settings) -> Option<CheckpointSchedule> {
        Some(checkpoint::schedule(settings))
    }
    fn signatures(group: GroupId, message: &Message, _is_from_leader: bool) -> Option<Vec<Signed>> {
        let Message::HoneyBadger(wire::Message::Request { batch }) = message else { return None };
        Some(signed_by_origins(group, std::iter::once(batch.clone())))
    }
    fn read_evidence(proof: &[u8]) -> Option<Claim> {
        Some(ShareReport::decode(proof)?.claim())
    }
    fn verify_evidence(_settings: &Settings, chain: &CertificateChain, proof: &[u8]) -> Option<Verdict> {
        Some(ShareReport::decode(proof)?.verify(chain))
    }
    fn certificate_request(epoch: u64) -> Option<Message> {
        Some(checkpoint::certificate_request(epoch))
    }
    fn certificate_in(message: &Message) -> Option<EpochCertificate> {
        checkpoint::certificate_in(message)
    }
}

impl ext::Status for HoneyBadger {
    fn last(&self) -> Slot {
        self.ledger.last
    }
    fn commit(&self) -> Slot {
        self.ledger.delivered
    }
    fn standing(&self) -> ConsensusStatus {
        let term = View::first_of(self.membership).0;
        ConsensusStatus {
            term,
            commit: self.ledger.delivered,
            last: self.ledger.last,
            ..ConsensusStatus::default()
        }
    }
    fn is_quiescent(&self) -> bool {
        self.peers.linked.is_some()
            && self.deadline().is_none()
            && self.tasks.is_empty()
            && self.ledger.is_idle()
    }
}

impl ext::Reconfigurable for HoneyBadger {
    fn members(&self) -> Option<NodeSet> {
        Some(self.checkpointer.membership().nodes())
    }
    fn epoch(&self) -> (u64, Option<Slot>) {
        (self.membership, self.checkpointer.coming().map(|(boundary, _)| *boundary))
    }
    fn membership(&self) -> Option<(&Membership, Vote)> {
        self.checkpointer.entered()
    }
    fn coming(&self) -> Option<&Membership> {
        self.checkpointer.coming().map(|(_, next)| next)
    }
    fn validate_reconfig(&self, request: &Batch) -> Result<(), ReconfigError> {
        self.checkpointer.validate_reconfig(request)
    }
    fn epoch_certificates(&self) -> Vec<EpochCertificate> {
        self.checkpointer.certificates().cloned().collect()
    }
    fn hold(&mut self, key: SigningKey) {
        self.checkpointer.hold(key);
    }
}

impl ext::Signing for HoneyBadger {
    fn sign_batch(&self, batch: &mut Batch) {
        self.sign(batch);
    }
    fn checked(&mut self, checks: Vec<Check>) {
        self.checks = checks;
    }
}

impl ext::Evidence for HoneyBadger {
    fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> {
        self.evidence.list()
    }
    fn restore_evidence(&mut self, proof: &Body) {
        if let Some(report) = ShareReport::decode(proof.bytes()).filter(|report| report.group == self.group) {
            self.evidence.keep(&report);
        }
    }
}

impl ext::Offloading for HoneyBadger {
    fn tasks(&mut self) -> Option<&mut Tasks> {
        Some(&mut self.tasks)
    }
}

impl ext::Control for HoneyBadger {
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.checkpointer.set_log_space(log_space);
    }
}
