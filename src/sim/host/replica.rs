//! [`Replica`]: what a simulated node keeps for one group outside its shard: a disk, a state machine, and the queues between them.

use super::disk::{Disk, Snapshot};
use super::ranges::{self, ChunkResult, IncomingState};
use super::{CLIENT, Common, Effect, pbft_setup};
use crate::machine::Machine;
use crate::options::ProtocolName;
use bytes::Bytes;
use quorate_consensus::bft::EpochCertificate;
use quorate_consensus::pbft::{self, Pbft};
use quorate_consensus::registry::Recovery;
use quorate_consensus::{Engine, ProtocolExt, RecoveryError, Startup};
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Origin, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{ClusterId, Keyring};
use quorate_core::wire::hop::{Certified, Decided, SnapshotId};
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::Vote;
use quorate_core::wire::sequence::Verdict;
use std::collections::VecDeque;

/// One group's disk and store on one node.
pub(crate) struct Replica {
    /// The node's index, from 0.
    pub index: usize,
    /// The node's incarnation, which increases with each start.
    pub incarnation: u64,
    /// Whether the node runs and hosts the group.
    pub is_up: bool,
    /// The state that survives a crash.
    pub disk: Disk,
    /// The state machine that stands in for the store.
    pub machine: Machine,
    /// Decided, not yet applied.
    pub decided: VecDeque<Decided>,
    pub(crate) group: GroupId,
    /// For a node that joined a running group: the checkpoint at which its first epoch began, and that
    /// epoch's members.
    pub(crate) joined: Option<(Vote, Membership)>,
    /// The position of the member that should lead, in a run with several groups.
    pub(crate) leader_offset: Option<usize>,
    /// Whether the core uses a real node's limits instead of the small ones that a short run can reach.
    pub(crate) has_node_limits: bool,
    shard: u8,
    /// The group's initial members.
    pub(crate) members: NodeSet,
    /// How many earlier members of its Raft group have had its position.
    pub(crate) generation: u32,
    /// Reads that wait for a slot to be applied: the request id and the slot.
    reads: Vec<(u64, Slot)>,
    /// The part of a leader's snapshot received so far.
    staging: Option<(SnapshotId, Vec<u8>)>,
    /// The part of a certified state received so far.
    incoming: IncomingState,
}

impl AsRef<Replica> for Replica {
    fn as_ref(&self) -> &Replica {
        self
    }
}

impl Replica {
    /// A replica that has never run.
    pub(crate) fn new(index: usize, group: GroupId, shard: u8, members: NodeSet) -> Replica {
        Replica {
            index,
            incarnation: 0,
            is_up: false,
            disk: Disk::default(),
            machine: Machine::default(),
            decided: VecDeque::new(),
            group,
            joined: None,
            leader_offset: None,
            has_node_limits: false,
            shard,
            members,
            generation: 0,
            reads: Vec::new(),
            staging: None,
            incoming: IncomingState::default(),
        }
    }

    /// Restores the state machine from the disk, and returns the core for the shard to host.
    pub(crate) fn recover(&mut self, common: &Common, now: Instant, seed: u64) -> Engine {
        assert!(!self.is_up);
        self.is_up = true;
        self.machine = self.disk.snapshot().map_or_else(Machine::default, |s| Machine::load(&s.bytes));
        // Build a PBFT core directly, because the simulator shrinks limits that the registry's settings do
        // not include.
        let core = match common.protocol {
            ProtocolName::Pbft => self.recover_pbft(common, now),
            _ => self.recover_registered(common, now, seed),
        };
        let mut engine = core.expect("a simulated disk loses nothing that was acknowledged");
        self.disk.proofs.iter().for_each(|proof| engine.restore_evidence(proof));
        engine
    }

    fn recover_registered(&self, common: &Common, now: Instant, seed: u64) -> Result<Engine, RecoveryError> {
        let mut settings = common.settings(self.leader_offset);
        settings.paxos_alpha.take_if(|_| self.has_node_limits);
        let mut recovery = Recovery::new(common.protocol.kind(), settings);
        self.disk.records().into_iter().try_for_each(|record| recovery.record(record))?;
        let (vote, membership) =
            self.joined.clone().unwrap_or_else(|| (Vote::default(), common.genesis(self.members)));
        recovery.finish(Startup {
            cluster: ClusterId::default(),
            group: self.group,
            me: self.id(),
            generation: self.generation,
            members: self.members,
            boot: self.incarnation,
            now,
            snapshot: self.machine.id(self.group),
            snapshot_members: self.machine.members.clone(),
            snapshot_sessions: self.machine.snapshot_meta().settled,
            certificates: vec![EpochCertificate::unsigned(vote, membership)],
            keys: self.keys(),
            seed: &mut || seed,
        })
    }

    fn recover_pbft(&self, common: &Common, now: Instant) -> Result<Engine, RecoveryError> {
        let setup = self.pbft_setup(common);
        let mut replay = pbft::Replay::new(&setup.options).with_leader_offset(self.leader_offset);
        self.disk.records().into_iter().try_for_each(|record| replay.record(record))?;
        let mark = self.disk.mark();
        let mut pbft = Pbft::recover(setup, now, (mark.slot, mark.stamp), replay)?;
        self.machine
            .snapshot_meta()
            .settled
            .into_iter()
            .for_each(|(origin, last)| pbft.recall_settled(origin, last));
        Ok(Engine::Pbft(Box::new(pbft)))
    }

    fn keys(&self) -> Keyring {
        Keyring::modelled(self.id(), self.members).with_modelled(OPERATOR).with_modelled(CLIENT)
    }

    fn pbft_setup(&self, common: &Common) -> pbft::Setup {
        let (group, members, keys) = (self.group, self.members, self.keys());
        let mut setup =
            pbft::Setup { group, members, keys, ..pbft_setup(self.id(), self.incarnation, common) };
        if let Some((base, membership)) = &self.joined {
            setup.start_epoch = pbft::StartEpoch { epoch: membership.epoch, base: *base };
            setup.keys = setup.keys.renewed(setup.me, membership.signing_keys());
            setup.options.faulty_max = Some(membership.faulty.into());
            setup.members = membership.nodes();
        }
        setup.state = self.machine.members.clone();
        setup
    }

    /// Ends the incarnation. The first `keep` pending records survive.
    pub fn crash(&mut self, keep: usize) {
        self.is_up = false;
        self.disk.crash(keep);
        self.decided.clear();
        self.reads.clear();
        self.staging = None;
        self.incoming = IncomingState::default();
    }

    /// Returns the node's id, which is its index plus one.
    pub fn id(&self) -> NodeId {
        NodeId(self.index as u8 + 1)
    }
    /// Returns the origin (node, front end and incarnation) that labels this node's batches.
    pub fn origin(&self) -> Origin {
        Origin { node: self.id(), lane: self.shard, boot: self.incarnation }
    }
    /// Describes the replica's state for error messages.
    pub(crate) fn describe_with(&self, engine: &Engine) -> String {
        let (id, applied) = (self.id(), self.machine.applied);
        match engine {
            Engine::Raft(raft) => format!("node {id} applied {applied} {:?}", raft.status()),
            Engine::Pbft(pbft) => format!(
                "node {id} applied {applied} {:?} active {} epoch {} stable {} held {:?} {:?}",
                pbft.standing(),
                pbft.is_active(),
                pbft.epoch(),
                pbft.stable().slot,
                pbft.held(),
                pbft.followers()
            ),
            _ => format!(
                "node {id} applied {applied} {:?} epoch {:?} {:?}",
                engine.standing(),
                engine.epoch(),
                engine.followers()
            ),
        }
    }

    /// Applies at most `count` decided items.
    pub fn apply(&mut self, count: usize) -> Vec<Effect> {
        let mut effects = Vec::new();
        for _ in 0..count {
            match self.decided.pop_front() {
                // An installed snapshot may already cover the entry.
                Some(Decided::Commit { entry, .. }) if self.machine.applied < entry.slot => {
                    let verdict = self.machine.apply(&entry);
                    effects.push(Effect::Applied(entry.slot));
                    if verdict == Some(Verdict::Applied) && entry.origin == self.origin() {
                        effects.push(Effect::Written { sequence: entry.sequence, slot: entry.slot });
                    }
                }
                Some(Decided::Read { id, slot, .. }) => self.reads.push((id, slot)),
                Some(Decided::Digest { slot, keep, .. }) if slot == self.machine.applied => {
                    let (id, bytes) = (self.machine.id(self.group), self.machine.save());
                    let digest = ranges::digest(&bytes);
                    effects.push(Effect::Digested {
                        slot,
                        digest,
                        keep: keep.then_some(Snapshot { id, bytes }),
                    });
                }
                // An installed snapshot has already passed this slot.
                Some(Decided::Digest { .. }) => (),
                Some(Decided::Commit { .. } | Decided::Ask { .. } | Decided::Again { .. }) | None => (),
            }
            let applied = self.machine.applied;
            let ready = self.reads.extract_if(.., |(_, slot)| *slot <= applied);
            effects.extend(ready.map(|(id, _)| Effect::Read { id }));
        }
        effects
    }

    /// Removes the reads that wait for a slot, once the group is dropped and everything decided is applied. Returns their ids.
    pub(crate) fn abandon_reads(&mut self) -> Vec<u64> {
        let is_finished = !self.is_up && self.decided.is_empty();
        self.reads.extract_if(.., |_| is_finished).map(|(id, _)| id).collect()
    }

    /// Adds a chunk of a leader's snapshot. Returns the snapshot once it is complete.
    pub fn stage(&mut self, id: SnapshotId, offset: u64, total: u64, body: &[u8]) -> Option<Snapshot> {
        if offset == 0 {
            self.staging = Some((id, Vec::new()));
        }
        let (staged, bytes) = self.staging.as_mut().expect("the chunk at offset 0 came first");
        assert_eq!((*staged, bytes.len() as u64), (id, offset), "chunks are contiguous");
        bytes.extend_from_slice(body);
        (bytes.len() as u64 == total).then(|| Snapshot { id, bytes: std::mem::take(bytes).into() })
    }

    /// Adds a chunk of a certified state.
    pub fn gather(&mut self, id: SnapshotId, chunk: (u64, u64, &[u8]), certified: &Certified) -> ChunkResult {
        let own = self.disk.snapshot().map_or_else(Bytes::new, |snapshot| snapshot.bytes.clone());
        self.incoming.take(id, chunk, certified, &own)
    }

    /// Stores a leader's snapshot, and loads it into the state machine if it is newer.
    pub fn install(&mut self, snapshot: &Snapshot) {
        self.disk.keep_snapshot(snapshot.clone());
        if self.machine.applied < snapshot.id.slot {
            self.machine = Machine::load(&snapshot.bytes);
        }
    }
}
