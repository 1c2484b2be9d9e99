//! [`Capabilities`]: what a protocol declares about itself. A node decides by these, never by a protocol's name.

/// The properties of a protocol that a node needs in order to run it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capabilities {
    /// Which faults the protocol tolerates.
    pub fault_model: FaultModel,
    /// Where a node sends the batches of its clients.
    pub submission: Submission,
    /// What a replica needs to obtain a read index.
    pub reads: ReadOrdering,
    /// When snapshots are taken, and why a replica accepts one from a peer.
    pub state_transfer: StateTransfer,
    /// How the membership changes.
    pub reconfiguration: Reconfiguration,
    /// Who exchanges messages for each batch. The front end sizes its batches by this.
    pub communication: Communication,
    /// Whether native clients, which vote on the replicas' replies, can connect. Requires [`FaultModel::Byzantine`].
    pub native_clients: bool,
    /// Whether every membership carries threshold keys (`Membership::dealing`), which the operator's commands deal. Requires
    /// [`FaultModel::Byzantine`].
    pub dealt_keys: bool,
}

impl Capabilities {
    /// Whether replicas may behave arbitrarily.
    pub const fn is_byzantine(self) -> bool {
        matches!(self.fault_model, FaultModel::Byzantine)
    }
    /// Whether the group serves writes and reads without any leader.
    pub const fn is_leaderless(self) -> bool {
        matches!((self.submission, self.reads), (Submission::Local, ReadOrdering::Local))
    }
    /// Whether the protocol tolerates Byzantine replicas without a leader. Such a protocol decides by
    /// randomized agreement, which takes many round trips, so clients wait longer for it.
    pub const fn is_asynchronous(self) -> bool {
        self.is_byzantine() && self.is_leaderless()
    }
    /// Whether each replica has a log of its own, and accepts writes without a quorum. Slots, digests and sessions of two replicas are then
    /// unrelated, so nothing may compare them, and a batch must not be retried at another replica. Group 1 cannot run such a protocol.
    pub const fn is_eventual(self) -> bool {
        matches!(self.state_transfer, StateTransfer::Merged)
    }
    /// Whether the protocol counts faults in regions instead of nodes. Group 1 cannot run such a protocol.
    pub const fn needs_regions(self) -> bool {
        matches!(self.communication, Communication::ByRegion)
    }
    /// The number of voters that a write needs, unless the protocol counts regions. `faulty` counts only where replicas can be Byzantine.
    pub fn quorum(self, voters: usize, faulty: u8) -> usize {
        match usize::from(faulty) {
            _ if self.is_eventual() => 1,
            faulty if self.is_asynchronous() && !self.needs_regions() => voters.saturating_sub(faulty),
            faulty if self.is_byzantine() => (voters + faulty) / 2 + 1,
            _ => voters / 2 + 1,
        }
    }
    /// Whether members join and leave as learners, in steps that the log orders like writes.
    pub const fn has_learners(self) -> bool {
        matches!(self.reconfiguration, Reconfiguration::Joint | Reconfiguration::Windowed)
    }
    /// Whether a voter can be a witness, which holds no data.
    pub const fn has_witnesses(self) -> bool {
        matches!(self.reconfiguration, Reconfiguration::Joint)
    }
    /// Whether the protocol's core has fixed members with signing keys. Changing the members or keys then
    /// starts a new *era*: the group's log is stopped, and a new core continues from its state.
    pub const fn changes_keys_by_era(self) -> bool {
        self.is_byzantine() && !self.is_reconfigurable()
    }
    /// Whether a replica that restarts can tell from its own log which entries are committed, provided that
    /// `ProtocolExt::log_decisions` was called before it stopped.
    pub const fn logs_decisions(self) -> bool {
        matches!(self.state_transfer, StateTransfer::Certified) && !self.needs_regions()
    }
    /// Whether the operator can add and remove members and rotate keys.
    pub const fn is_reconfigurable(self) -> bool {
        !matches!(self.reconfiguration, Reconfiguration::Fixed)
    }
}

/// Which faults a protocol tolerates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultModel {
    /// A minority of the replicas may stop. A node trusts what its peers say, including their clocks.
    Crash,
    /// Up to f of 3f + 1 replicas may behave arbitrarily. Every member has a signing key, a node signs its batches (`ProtocolExt::sign_batch`) and
    /// keeps evidence, and the core gets the uncorrected local clock (`Input::Clock`).
    Byzantine,
}

/// Where a node sends the batches of its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Submission {
    /// To the leader, which refuses a batch that is known to exceed `store.maxmemory`. Only the store knows
    /// how much a script or an index adds, so the cores of all protocols also put the limit into each entry
    /// (`Entry::memory_mib_max`).
    Leader,
    /// To the leader, and on a retry to all replicas (`Input::Request`), so that they can replace a leader that ignores the batch.
    LeaderThenAll,
    /// To the node's own core (`Input::Propose`), whether or not a leader exists.
    Local,
}

/// What a replica needs to obtain a read index (`Input::Read`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOrdering {
    /// A leader. Reads wait until one is known.
    Leader,
    /// Only its own core, which asks a quorum or orders the read itself.
    Local,
}

/// When snapshots are taken, and why a replica accepts one from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StateTransfer {
    /// Each node takes snapshots on its own schedule, and a replica trusts the sender.
    Trusted,
    /// The core requests snapshots at the same slots on all replicas, and a replica checks what it receives against a digest that a
    /// quorum has signed. A node also keeps its previous snapshot, because the newest may not be certified yet.
    Certified,
    /// Each node takes snapshots on its own schedule, and never sends one. Replicas merge the parts of their states that differ.
    Merged,
}

/// How the membership changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reconfiguration {
    /// It never changes.
    Fixed,
    /// The operator signs a reconfiguration request, and an epoch certificate proves the result.
    OperatorSigned,
    /// The leader appends the request, and voters change by joint consensus. Members can be learners and witnesses. Needs feature level 3.
    Joint,
    /// The request is chosen like a write, and takes effect a fixed number of slots later. Members can be
    /// learners, but not witnesses. Without a leader, any voter accepts the request. Needs feature level 3.
    Windowed,
}

/// Who exchanges messages for each batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Communication {
    /// One replica with each of the others.
    Star,
    /// Every replica with every other, which makes small batches expensive.
    AllToAll,
    /// One replica of each region with the others of its region, and with one replica of every other region.
    ByRegion,
}
