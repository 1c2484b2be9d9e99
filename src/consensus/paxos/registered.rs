//! Registers Paxos and Multi-Paxos, and implements the capability traits through which a node uses them.

use super::{MultiPaxos, Paxos, Replay, Replica, Setup};
use crate::bft::Vote;
use crate::raft::{Base, Mark};
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LogSpace, ReadOrdering, ReconfigError,
    Reconfiguration, RecoveryError, ReplicationStatus, StateTransfer, Submission, ext,
};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot};
use quorate_core::wire::members::Membership;
use quorate_core::wire::paxos::{self, Note};
use quorate_core::wire::{Batch, Entry, Message, Record};

// Alpha is the number of slots above its commit index that a proposer may use. It is also the number of
// no-ops that a change of the voters costs. Logs depend on it, so it never changes.
const ALPHA: u64 = 256;
const MULTI_ALPHA: u64 = 1024;

/// The methods of `Registered` in which the cores do not differ.
macro_rules! shared_registration {
    ($alpha:expr) => {
        type Replay = Replay;

        #[inline]
        fn own_message(message: Message) -> Option<paxos::Message> {
            if let Message::Paxos(message) = message { Some(message) } else { None }
        }
        fn begin_replay(settings: &Settings) -> Replay {
            Replay::new(&settings.raft)
        }
        fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
            replay.record(record)
        }
        fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Self, RecoveryError> {
            let (now, id) = (startup.now, startup.snapshot);
            let snapshot = Mark { slot: id.slot, term: id.term, stamp: id.stamp };
            Self::recover(setup(settings, startup, $alpha), now, snapshot, replay)
        }
        fn logged_entry(record: &Record) -> Option<&Entry> {
            if let Record::Paxos { note: Note::Accepted { entry, .. }, .. } = record {
                Some(entry)
            } else {
                None
            }
        }
    };
}

/// The methods of `Reconfigurable`, in which the cores do not differ.
macro_rules! shared_reconfiguration {
    () => {
        fn members(&self) -> Option<NodeSet> {
            Some(self.replica.members())
        }
        fn epoch(&self) -> (u64, Option<Slot>) {
            let roles = &self.replica.roles;
            // A proposed change has no slot yet, so the slot of the current configuration stands in for it.
            (roles.current().epoch, self.replica.coming().map(|_| roles.current().slot))
        }
        fn membership(&self) -> Option<(&Membership, Vote)> {
            let current = self.replica.roles.current();
            current.membership.as_deref().map(|it| (it, Vote { slot: current.slot, ..Vote::default() }))
        }
        fn coming(&self) -> Option<&Membership> {
            self.replica.coming()
        }
        fn validate_reconfig(&self, request: &Batch) -> Result<(), ReconfigError> {
            self.replica.validate_reconfig(request, self.refusal_of_change()).map(drop)
        }
    };
}

fn setup(settings: &Settings, startup: Startup, alpha: u64) -> Setup {
    let Startup { cluster, me, generation, members, snapshot_members, mut certificates, seed, .. } = startup;
    let start_membership = certificates.pop().map(|certificate| certificate.membership);
    Setup {
        me,
        members,
        options: settings.raft.clone(),
        seed: seed(),
        alpha: settings.paxos_alpha.unwrap_or(alpha),
        memory_mib_max: settings.memory_mib_max,
        leader_offset: settings.leader_offset,
        base: Base { cluster, generation, start_membership, snapshot: snapshot_members },
    }
}

impl Replica {
    /// How a peer is being served, for operators.
    pub(super) fn mode_of(&self, id: NodeId) -> &'static str {
        let peer = self.peer(id).and_then(|peer| peer.serving.as_deref().zip(peer.commit));
        if peer.is_some_and(|(serving, commit)| serving.is_snapshot(commit)) {
            "snapshot"
        } else {
            "replicate"
        }
    }
}

impl Registered for Paxos {
    const NAME: &'static str = "paxos";
    const TITLE: &'static str = "Paxos";
    const CAPABILITIES: Capabilities = Capabilities {
        submission: Submission::Local,
        reads: ReadOrdering::Local,
        communication: Communication::AllToAll,
        ..MultiPaxos::CAPABILITIES
    };
    shared_registration!(ALPHA);
}

impl Registered for MultiPaxos {
    const NAME: &'static str = "multi-paxos";
    const TITLE: &'static str = "Multi-Paxos";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Crash,
        submission: Submission::Leader,
        reads: ReadOrdering::Leader,
        state_transfer: StateTransfer::Trusted,
        reconfiguration: Reconfiguration::Windowed,
        communication: Communication::Star,
        native_clients: false,
        dealt_keys: false,
    };
    shared_registration!(MULTI_ALPHA);
}

impl ext::Status for Paxos {
    fn last(&self) -> Slot {
        self.replica.acceptor.last_accepted().max(self.replica.commit())
    }
    fn commit(&self) -> Slot {
        self.replica.commit()
    }
    fn standing(&self) -> ConsensusStatus {
        ConsensusStatus { commit: self.replica.commit(), last: self.last(), ..ConsensusStatus::default() }
    }
    fn is_quiescent(&self) -> bool {
        self.has_stopped()
    }
    fn followers(&self) -> Vec<ReplicationStatus> {
        let standing = |id| {
            let peer = self.replica.peer(id);
            let matched = peer.and_then(|peer| peer.commit).unwrap_or_default();
            let mode = if self.has_stopped() { "quiescent" } else { self.replica.mode_of(id) };
            ReplicationStatus { id, matched, heard: peer.map(|peer| peer.heard).unwrap_or_default(), mode }
        };
        self.replica.others().iter().map(standing).collect()
    }
}

impl ext::Control for Paxos {
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.replica.log_space = log_space;
    }
    fn set_timeout(&mut self, timeout: std::time::Duration) {
        self.replica.options.set_election_timeout(timeout);
    }
    fn trim_log(&mut self, through: Slot) {
        self.replica.trimmed = through;
    }
    /// The replica first finishes its proposals, because a slot that it leaves undecided would block the
    /// others until their back-off ends.
    fn is_drained(&self) -> bool {
        self.replica.is_draining && (self.proposers().next().is_none() || !self.is_connected())
    }
}

impl ext::Reconfigurable for Paxos {
    shared_reconfiguration!();
}

impl ext::Status for MultiPaxos {
    fn last(&self) -> Slot {
        self.last_slot()
    }
    fn commit(&self) -> Slot {
        self.replica.commit()
    }
    fn standing(&self) -> ConsensusStatus {
        self.report()
    }
    fn is_quiescent(&self) -> bool {
        self.has_stopped()
    }
    fn followers(&self) -> Vec<ReplicationStatus> {
        self.follower_statuses()
    }
}

impl ext::Control for MultiPaxos {
    fn excuse_silence(&mut self, until: Instant) {
        self.pacing.excused_until = until;
    }
    fn announce_commit(&mut self) {
        self.tell_followers();
    }
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.set_fitness(None, log_space);
    }
    fn set_timeout(&mut self, timeout: std::time::Duration) {
        self.replace_timeout(timeout);
    }
    fn set_eligible(&mut self, is_eligible: bool) {
        self.set_fitness(Some(is_eligible), self.replica.log_space);
    }
    fn trim_log(&mut self, through: Slot) {
        self.replica.trimmed = through;
    }
    fn is_transferring(&self) -> bool {
        self.has_transfer()
    }
    fn is_drained(&self) -> bool {
        self.has_handed_over()
    }
}

impl ext::Leadership for MultiPaxos {
    fn leader(&self) -> Option<NodeId> {
        self.serving_leader()
    }
    fn is_leader(&self) -> bool {
        self.leads()
    }
}

impl ext::Reconfigurable for MultiPaxos {
    shared_reconfiguration!();
}
