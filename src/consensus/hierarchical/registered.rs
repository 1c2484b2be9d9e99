//! Registers hierarchical consensus, and implements the capability traits through which a node uses it. The
//! *overlay* is the PBFT group among the regions, and a *representative* is a region's Raft leader, which
//! runs it.

use super::Hierarchical;
use super::delivery::Delivery;
use super::era::Era;
use super::journal::Journal;
use super::options::{Layout, Options, overlay_settings};
use super::overlay::Backoff;
use super::requests::Requests;
use crate::bft::CheckpointSchedule;
use crate::pbft::Pbft;
use crate::raft::{self, Mark, Raft};
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LogSpace, ReadOrdering, Reconfiguration,
    RecoveryError, ReplicationStatus, StateTransfer, Submission, ext,
};
use quorate_core::base::{Instant, JobId, Slot, Stamp};
use quorate_core::crypto::Check;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::{Batch, Entry, Message, Record};

/// The regional log, as far as it has been read. The overlay's records are decoded later, when Raft commits them again.
pub struct Replay {
    raft: raft::Replay,
    /// The newest compaction point, which stands for the regional snapshot.
    compacted: Mark,
}

impl Registered for Hierarchical {
    const NAME: &'static str = "hierarchical";
    const TITLE: &'static str = "hierarchical consensus";
    /// No single node leads the group, so every node accepts batches and reads, and its core passes them on.
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Byzantine,
        submission: Submission::Local,
        reads: ReadOrdering::Local,
        state_transfer: StateTransfer::Certified,
        reconfiguration: Reconfiguration::Fixed,
        communication: Communication::ByRegion,
        native_clients: false,
        dealt_keys: false,
    };
    type Replay = Replay;

    fn own_message(message: Message) -> Option<Message> {
        matches!(message, Message::Raft(_) | Message::Pbft(_)).then_some(message)
    }
    fn begin_replay(settings: &Settings) -> Replay {
        Replay { raft: raft::Replay::new(&settings.raft), compacted: Mark::ZERO }
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
        if let Record::Compaction { slot, term, stamp, .. } = record {
            replay.compacted = Mark { slot, term, stamp };
        }
        replay.raft.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Hierarchical, RecoveryError> {
        let Startup { cluster, group, me, boot, now, snapshot, .. } = startup;
        let (options, layout) =
            (Options::from_settings(settings), Layout::new(settings, startup.members, me));
        let membership = &startup.certificates.last().expect("it is never empty").membership;
        // Without the operator's key, the overlay orders no reconfiguration request.
        let signers = membership.signing_keys().filter(|(node, _)| *node != OPERATOR);
        let setup = raft::Setup {
            me,
            members: layout.local(),
            options: settings.raft.clone(),
            seed: (startup.seed)(),
        };
        let (mut delivery, mut requests) = (Delivery::default(), Requests::new(options.retry_after));
        delivery.jump_to(snapshot.slot, snapshot.stamp);
        startup.snapshot_sessions.iter().for_each(|(origin, last)| requests.recall(now, *origin, *last));
        let raft = Raft::recover(setup, now, replay.compacted, replay.raft)?;
        let mut core = Hierarchical {
            cluster,
            group,
            me,
            boot,
            era: Era::new(membership.epoch, &startup.snapshot_members),
            keys: startup.keys.renewed(me, signers).with_delegates(&layout.regions),
            backoff: Backoff::new(now, &options.overlay, raft.last()),
            raft,
            journal: Journal::new(&options, replay.compacted.slot),
            representative: None,
            failed_term: None,
            proofs: Vec::new(),
            delivery,
            requests,
            transfer: Default::default(),
            snapshot: (snapshot.slot, snapshot.stamp),
            jobs: Default::default(),
            // Job ids differ between eras (the periods of one set of signing keys), because a disk read of
            // the previous era's core may still be answered.
            last_job: JobId(membership.epoch << 32),
            reset_ticket: None,
            clock: Stamp::ZERO,
            linked: None,
            log_space: LogSpace::Enough,
            is_eligible: true,
            options,
            layout,
        };
        core.review_eligibility();
        Ok(core)
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        Raft::logged_entry(record)
    }
    fn checkpoints(settings: &Settings) -> Option<CheckpointSchedule> {
        Pbft::checkpoints(&overlay_settings(settings))
    }
}

impl ext::Status for Hierarchical {
    fn last(&self) -> Slot {
        self.delivery.delivered
    }
    fn commit(&self) -> Slot {
        self.delivery.delivered
    }
    /// The term is the overlay's view. The elections are those of the region.
    fn standing(&self) -> ConsensusStatus {
        let (term, delivered) = (self.journal.view().0.0, self.delivery.delivered);
        ConsensusStatus { leader: None, term, commit: delivered, last: delivered, ..self.raft.standing() }
    }
    fn is_quiescent(&self) -> bool {
        self.raft.is_quiescent()
            && self.representative.as_ref().is_none_or(|representative| representative.is_quiescent())
            && self.requests.is_empty()
            && self.delivery.is_idle()
            && self.transfer.retry_at.is_none()
            && self.reset_ticket.is_none()
    }
    /// On a representative, returns the progress of the other regions' representatives.
    fn followers(&self) -> Vec<ReplicationStatus> {
        let Some(representative) = &self.representative else { return Vec::new() };
        let of_node = |standing: ReplicationStatus| {
            Some(ReplicationStatus {
                id: representative.peers[self.layout.region_of(standing.id)?]?,
                ..standing
            })
        };
        representative.core.followers().into_iter().filter_map(of_node).collect()
    }
    fn has_lost_entries(&self) -> bool {
        self.raft.has_lost_entries()
    }
}

impl ext::Control for Hierarchical {
    fn excuse_silence(&mut self, until: Instant) {
        ext::Control::excuse_silence(&mut self.raft, until);
        self.representative
            .iter_mut()
            .for_each(|representative| ext::Control::excuse_silence(&mut representative.core, until));
    }
    fn trim_log(&mut self, through: Slot) {
        ext::Control::trim_log(&mut self.raft, through);
    }
    fn announce_commit(&mut self) {
        ext::Control::announce_commit(&mut self.raft);
    }
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.log_space = log_space;
        self.raft.set_log_space(log_space);
        self.representative
            .iter_mut()
            .for_each(|representative| representative.core.set_log_space(log_space));
    }
    fn set_eligible(&mut self, is_eligible: bool) {
        self.is_eligible = is_eligible;
        self.review_eligibility();
    }
    fn is_transferring(&self) -> bool {
        self.raft.is_transferring()
    }
    fn is_drained(&self) -> bool {
        self.raft.is_drained()
    }
}

impl ext::Signing for Hierarchical {
    fn sign_batch(&self, batch: &mut Batch) {
        self.sign(batch);
    }
    fn checked(&mut self, checks: Vec<Check>) {
        if let Some(representative) = &mut self.representative {
            ext::Signing::checked(&mut representative.core, checks);
        }
    }
}
