//! Raft's entry in the protocol registry, and its implementation of the traits through which the node queries
//! and controls a core.

// In the trait impls below, `self.last()` within `fn last` calls `Raft`'s inherent method of that name. If
// that method were removed, the call would recurse.
#![deny(unconditional_recursion)]

use super::status::Follower;
use super::{Base, Mark, Raft, Replay, Setup};
use crate::bft::Vote;
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LeaseCounts, LogSpace, Outbox, ReadClock,
    ReadOrdering, ReconfigError, Reconfiguration, RecoveryError, ReplicationStatus, StateTransfer,
    Submission, ext,
};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot};
use quorate_core::wire::members::Membership;
use quorate_core::wire::{Batch, Entry, Message, Record, raft};

impl Registered for Raft {
    const NAME: &'static str = "raft";
    const TITLE: &'static str = "Raft";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Crash,
        submission: Submission::Leader,
        reads: ReadOrdering::Leader,
        state_transfer: StateTransfer::Trusted,
        reconfiguration: Reconfiguration::Joint,
        communication: Communication::Star,
        native_clients: false,
        dealt_keys: false,
    };
    type Replay = Replay;

    #[inline]
    fn own_message(message: Message) -> Option<raft::Message> {
        if let Message::Raft(message) = message { Some(message) } else { None }
    }
    fn begin_replay(settings: &Settings) -> Replay {
        Replay::new(&settings.raft)
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Raft, RecoveryError> {
        let Startup { cluster, me, members, now, snapshot, snapshot_members, mut certificates, seed, .. } =
            startup;
        let start_membership = certificates.pop().map(|certificate| certificate.membership);
        let base =
            Base { cluster, generation: startup.generation, start_membership, snapshot: snapshot_members };
        let setup = Setup { me, members, options: settings.raft.clone(), seed: seed() };
        let mark = Mark { slot: snapshot.slot, term: snapshot.term, stamp: snapshot.stamp };
        let raft = Raft::recover_from(setup, now, mark, replay, base)?;
        Ok(Raft { memory_mib_max: settings.memory_mib_max, ..raft }
            .with_leader_offset(settings.leader_offset, now))
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        if let Record::Entry { entry, .. } = record { Some(entry) } else { None }
    }
}

impl ext::Status for Raft {
    fn last(&self) -> Slot {
        self.last()
    }
    fn commit(&self) -> Slot {
        self.commit()
    }
    fn standing(&self) -> ConsensusStatus {
        self.standing()
    }
    fn is_quiescent(&self) -> bool {
        self.is_quiescent()
    }
    fn followers(&self) -> Vec<ReplicationStatus> {
        let standing =
            |Follower { id, matched, heard, mode, .. }| ReplicationStatus { id, matched, heard, mode };
        self.each_follower().map(standing).collect()
    }
    fn has_lost_entries(&self) -> bool {
        self.has_lost_entries()
    }
}

impl ext::Control for Raft {
    fn excuse_silence(&mut self, until: Instant) {
        self.pacing.excused_until = until;
    }
    fn announce_commit(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.wanted = peer.wanted.max(self.commit));
    }
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.set_log_space(log_space);
    }
    fn set_timeout(&mut self, timeout: std::time::Duration) {
        self.options.set_election_timeout(timeout);
        self.election_timeout = timeout + self.draw(timeout);
    }
    fn set_eligible(&mut self, is_eligible: bool) {
        self.set_eligible(is_eligible);
    }
    fn trim_log(&mut self, through: Slot) {
        (self.trimmed, self.owes_compaction) = (through, true);
    }
    fn is_transferring(&self) -> bool {
        self.is_transferring()
    }
    fn is_drained(&self) -> bool {
        self.is_drained()
    }
}

impl ext::Leadership for Raft {
    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }
    fn is_leader(&self) -> bool {
        self.is_leader()
    }
}

impl ext::Reconfigurable for Raft {
    fn members(&self) -> Option<NodeSet> {
        Some(self.members())
    }
    fn epoch(&self) -> (u64, Option<Slot>) {
        (self.configurations.committed().epoch, self.pending_membership().map(|(slot, _)| slot))
    }
    fn membership(&self) -> Option<(&Membership, Vote)> {
        self.membership().map(|(slot, membership)| (membership, Vote { slot, ..Vote::default() }))
    }
    fn coming(&self) -> Option<&Membership> {
        self.pending_membership().map(|(_, membership)| membership)
    }
    fn validate_reconfig(&self, request: &Batch) -> Result<(), ReconfigError> {
        self.validate_reconfig(request)
    }
    fn is_witness(&self) -> bool {
        self.is_witness()
    }
}

impl ext::Leases for Raft {
    fn allow_leases(&mut self, now: Instant) -> bool {
        self.start_promising(now);
        true
    }
    fn read_leased(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        self.read_under_lease(now, id, out);
    }
    #[inline]
    fn needs_read_clock(&self) -> bool {
        self.has_lease_work()
    }
    fn serve_leased(
        &mut self,
        clock: ReadClock,
        may_lease: bool,
        counts: &mut LeaseCounts,
        out: &mut Outbox,
    ) {
        self.promise(clock.now, out);
        self.use_lease(may_lease.then_some(clock), counts, out);
    }
}
