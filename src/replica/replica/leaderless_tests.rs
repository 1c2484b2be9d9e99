//! Tests a shard whose protocol core never has a leader, using the mock core `Epochs`. An *epoch* here is one
//! round of that core, as in HoneyBadger, and not the period of a membership.

use super::{Effects, Shard, group, reads, route, shard};
use bytes::Bytes;
use quorate_consensus::{
    Capabilities, Communication, ConsensusStatus, FaultModel, Input, Outbox, Protocol, ProtocolExt,
    ReadOrdering, Reconfiguration, RefusalKind, Refused, ReplicationStatus, StateTransfer, Submission,
};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Slot, Stamp};
use quorate_core::crypto::Signature;
use quorate_core::wire::hop::{Answer, Decided, Demand, Failure, Opened};
use quorate_core::wire::level::Vote;
use quorate_core::wire::{Batch, Entry, EntryKind, Message, forward};
use std::time::Duration;

const ME: NodeId = NodeId(2);
/// The core decides at the end of each epoch.
const EPOCH: Duration = Duration::from_millis(10);
const PROPOSALS_MAX: usize = 2;
const SIGNATURE: Signature = Signature([7; 64]);

/// Collects proposals and reads, and orders them all when the epoch ends. As in HoneyBadger, a proposal has no slot before that.
struct Epochs {
    fault_model: FaultModel,
    proposals: Vec<(Batch, Stamp)>,
    read: Option<u64>,
    epoch_end: Option<Instant>,
    commit: Slot,
}

impl Protocol for Epochs {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        match input {
            Input::Propose { batch, .. } if self.proposals.len() == PROPOSALS_MAX => {
                out.refuse(Refused::Batch(batch), RefusalKind::Overloaded);
            }
            Input::Propose { batch, clock } => {
                assert_eq!(batch.signature == SIGNATURE, self.capabilities().is_byzantine());
                self.proposals.push((batch, clock));
            }
            Input::Read { id } => self.read = Some(id),
            Input::Timeout => self.decide(out),
            Input::Request { .. } => panic!("there is no leader to monitor"),
            _ => {}
        }
        if !self.proposals.is_empty() || self.read.is_some() {
            self.epoch_end.get_or_insert(now.after(EPOCH));
        }
    }
    fn settle(&mut self, _now: Instant, _out: &mut Outbox) {}
    fn deadline(&self) -> Option<Instant> {
        self.epoch_end
    }
    fn check(&self) {
        assert!(self.proposals.len() <= PROPOSALS_MAX);
    }
}

impl Epochs {
    fn decide(&mut self, out: &mut Outbox) {
        self.epoch_end = None;
        for (Batch { origin, sequence, min_pending, body, .. }, stamp) in self.proposals.drain(..) {
            self.commit = self.commit.next();
            let (slot, kind) = (self.commit, EntryKind::Batch);
            out.commit(Entry { slot, stamp, kind, origin, sequence, min_pending, body, ..Entry::default() });
        }
        if let Some(id) = self.read.take() {
            out.read_at(id, self.commit);
        }
    }
}

impl ProtocolExt for Epochs {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            fault_model: self.fault_model,
            submission: Submission::Local,
            reads: ReadOrdering::Local,
            state_transfer: StateTransfer::Certified,
            reconfiguration: Reconfiguration::Fixed,
            communication: Communication::AllToAll,
            native_clients: false,
            dealt_keys: false,
        }
    }
    fn leader(&self) -> Option<NodeId> {
        None
    }
    fn is_leader(&self) -> bool {
        false
    }
    fn sign_batch(&self, batch: &mut Batch) {
        batch.signature = SIGNATURE;
    }
    fn last(&self) -> Slot {
        self.commit
    }
    fn commit(&self) -> Slot {
        self.commit
    }
    fn standing(&self) -> ConsensusStatus {
        ConsensusStatus { commit: self.commit, last: self.commit, ..ConsensusStatus::default() }
    }
    fn followers(&self) -> Vec<ReplicationStatus> {
        Vec::new()
    }
    fn is_transferring(&self) -> bool {
        false
    }
    fn is_drained(&self) -> bool {
        true
    }
}

fn leaderless(fault_model: FaultModel) -> Shard<Epochs> {
    let mut shard = Shard::new(shard::Options {
        me: ME,
        members: (1..=4).map(NodeId).collect(),
        lane: 0,
        boot: 1,
        route: route::Options::default(),
        reads: reads::Options::default(),
        guards: group::Guards::default(),
    });
    let (proposals, commit) = (Vec::new(), Slot::ZERO);
    shard.add(GROUP_ONE, Epochs { fault_model, proposals, read: None, epoch_end: None, commit });
    shard
}

fn write(shard: &mut Shard<Epochs>, sequence: u64) {
    let (body, left) = (Body::new(Bytes::from_static(b"x")), Instant::ZERO);
    shard.submit(Instant::ZERO, GROUP_ONE, Demand::Write { sequence, body, growth: 1, left });
}

/// Settles at `now` and at every deadline after it, until the shard is idle. The store applies each commit and has no key to expire.
fn run(shard: &mut Shard<Epochs>, mut now: Instant) -> Effects {
    let mut effects = Effects::default();
    for _ in 0..20 {
        shard.settle(now, Stamp(now.0 / 1_000_000), &mut effects);
        let commit = shard.replica(GROUP_ONE).expect("it was added").engine.commit;
        if Slot::ZERO < commit {
            shard.applied(now, GROUP_ONE, commit, 0, None);
        }
        shard.check();
        match shard.deadline() {
            Some(deadline) => now = now.max(deadline),
            None => return effects,
        }
    }
    panic!("the shard never becomes idle");
}

/// The origin and sequence number of each commit.
fn commits(effects: &Effects) -> Vec<(NodeId, u64)> {
    let commit = |decided: &Decided| match decided {
        Decided::Commit { entry, .. } => Some((entry.origin.node, entry.sequence)),
        _ => None,
    };
    effects.decided.iter().filter_map(commit).collect()
}

#[test]
fn writes_and_reads_go_to_the_own_core() {
    for fault_model in [FaultModel::Crash, FaultModel::Byzantine] {
        let mut shard = leaderless(fault_model);
        write(&mut shard, 1);
        write(&mut shard, 2);
        shard.submit(Instant::ZERO, GROUP_ONE, Demand::Read { id: 1, body: Bytes::new() });
        let effects = run(&mut shard, Instant::ZERO);
        assert_eq!(commits(&effects), [(ME, 1), (ME, 2)]);
        assert!(matches!(effects.decided[2..], [Decided::Read { id: 1, slot: Slot(2), .. }]));
        assert!(effects.outgoing.is_empty() && effects.answers.is_empty() && shard.is_quiet());
    }
}

#[test]
fn a_batch_that_the_core_refuses_fails_as_not_appended() {
    let mut shard = leaderless(FaultModel::Byzantine);
    (1..=3).for_each(|sequence| write(&mut shard, sequence));
    let effects = run(&mut shard, Instant::ZERO);
    assert_eq!(commits(&effects), [(ME, 1), (ME, 2)]);
    assert_eq!(effects.answers, [Answer::WriteFailed { sequence: 3, why: Failure::Overloaded }]);
}

#[test]
fn any_replica_proposes_the_batch_of_a_native_client() {
    let (mut shard, from) = (leaderless(FaultModel::Byzantine), NodeId(64));
    let origin = Origin { node: from, lane: 0, boot: 1 };
    let batch = Batch { origin, sequence: 1, min_pending: 1, signature: SIGNATURE, ..Batch::default() };
    let message = forward::Message::Batch { batch, attempt: 1 }.into();
    shard.receive(Instant::ZERO, Stamp(0), Opened::assumed(from, GROUP_ONE, message));
    assert_eq!(commits(&run(&mut shard, Instant::ZERO)), [(from, 1)]);
}

#[test]
fn keys_expire_without_a_leader() {
    let mut shard = leaderless(FaultModel::Crash);
    shard.applied(Instant::ZERO, GROUP_ONE, Slot::ZERO, 0, Some(Stamp(500)));
    let effects = run(&mut shard, Instant::ZERO);
    assert!(matches!(&effects.decided[..], [Decided::Commit { entry, .. }] if entry.stamp == Stamp(500)));
}

#[test]
fn a_refused_entry_for_expiry_is_proposed_again_after_a_pause() {
    let (mut shard, now) = (leaderless(FaultModel::Crash), Instant(1_000_000_000));
    shard.set_log_space(0);
    shard.applied(now, GROUP_ONE, Slot::ZERO, 0, Some(Stamp(500)));
    for _ in 0..3 {
        shard.settle(now, Stamp(1000), &mut Effects::default());
    }
    assert_eq!(shard.deadline(), Some(now.after(group::Guards::default().expiry_pause)));
}

#[test]
fn a_vote_for_a_feature_level_needs_no_leader() {
    let mut shard = leaderless(FaultModel::Crash);
    let vote = Vote { voter: ME, level: 2, excused: Default::default(), serial: 1 };
    shard.vote(GROUP_ONE, vote);
    run(&mut shard, Instant::ZERO);
    assert_eq!(shard.replica(GROUP_ONE).expect("it was added").voted, Some(vote));
}
