//! Tests the `Applier`, which applies committed entries to a state machine, here a counter: exactly-once
//! execution, snapshots, digests, membership changes, and votes on the feature level and the memory quota.
//!
//! An *origin* is the submitter of a batch: one front end (`lane`) in one run (`boot`) of a node or client.
//! Its *session* records which of its numbered batches have been applied.

use super::*;
use crate::base::{Body, GROUP_ONE, NodeId, NodeSet, Term};
use crate::crypto::{ClusterId, VerifyingKey};
use crate::wire::level::Vote;
use crate::wire::members::{Member, Membership, ReconfigRequest};
use crate::wire::{Entry, EntryKind};

/// Adds the length of each command, and replies with the sum and the feature level.
#[derive(Default)]
struct Counter(u8);

impl SimpleMachine for Counter {
    fn apply(&mut self, command: &[u8], context: &Context, reply: &mut Vec<u8>) {
        assert!(!command.is_empty(), "these tests send no empty command, and votes must not arrive here");
        self.0 += command.len() as u8;
        reply.extend([self.0, context.level as u8]);
    }
    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.0);
    }
    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }
    fn restore(&self, snapshot: &[u8]) -> Result<Counter, Box<dyn std::error::Error + Send + Sync>> {
        match snapshot {
            [sum] if *sum < 100 => Ok(Counter(*sum)),
            _ => Err("the sum is out of range".into()),
        }
    }
}

type Replica = Applier<Buffered<Counter>>;

const NODE: Origin = Origin { node: NodeId(1), lane: 0, boot: 5 };
const CLIENT: Origin = Origin { node: NodeId(64), lane: 0, boot: 5 };

/// A replica of a group that was created at level 1 with nodes 1 and 2.
fn replica() -> Replica {
    let members = [1, 2].map(NodeId).into_iter().collect();
    Applier::new(GROUP_ONE, Buffered::new(Counter::default())).starting_at(1, members)
}

fn next_entry(replica: &Replica, origin: Origin, sequence: u64, body: &[u8]) -> Entry {
    let (slot, body) = (replica.applied().next(), Body::new(body.to_vec().into()));
    let (term, stamp, kind) = (Term(1), Stamp(slot.0), EntryKind::Batch);
    Entry { term, slot, stamp, kind, origin, sequence, min_pending: 1, body, ..Entry::default() }
}

/// Applies the batch `sequence` of `origin` in the next slot. Returns whether it was admitted, and the reply:
/// `[sum, feature level]`.
fn send(replica: &mut Replica, origin: Origin, sequence: u64, body: &[u8]) -> (Admission, Vec<u8>) {
    let (entry, mut replies) = (next_entry(replica, origin, sequence, body), Replies::default());
    (replica.apply(&entry, Some(&mut replies)), replies.bytes)
}

/// Applies the vote of the node `voter` for the feature level `level`.
fn vote(replica: &mut Replica, voter: u8, level: u64) {
    let vote = Vote { voter: NodeId(voter), level, excused: NodeSet::default(), serial: 0 };
    let entry =
        Entry { min_pending: vote.sequence(), ..next_entry(replica, vote.origin(), vote.sequence(), b"") };
    assert_eq!(replica.apply(&entry, None), Admission::Applied);
}

fn sum(replica: &mut Replica) -> u8 {
    let mut replies = Replies::default();
    replica.query(b"", &mut replies);
    assert_eq!(replies.ends, [1]);
    replies.bytes[0]
}

/// Finishes the snapshot that was begun, and returns its bytes.
fn take_chunks(replica: &mut Replica) -> Vec<u8> {
    while !replica.snapshot_step(1) {}
    let bytes = std::iter::from_fn(|| replica.snapshot_chunk()).flatten().collect();
    replica.end_snapshot();
    bytes
}

fn restore(replica: &mut Replica, id: SnapshotId, bytes: &[u8]) -> Result<bool, RestoreError> {
    let mut restoring = replica.begin_restore(id);
    bytes.chunks(7).try_for_each(|chunk| restoring.feed(chunk))?;
    replica.finish_restore(restoring)
}

/// A new replica, restored from a snapshot of `source`.
fn copy_of(source: &mut Replica) -> Replica {
    let (id, mut copy) = (source.begin_snapshot(), replica());
    assert!(restore(&mut copy, id, &take_chunks(source)).unwrap());
    assert_eq!(copy.digest(), source.digest());
    copy
}

#[test]
fn a_batch_is_applied_exactly_once_and_in_order() {
    let mut replica = replica();
    assert_eq!(send(&mut replica, NODE, 1, b"x"), (Admission::Applied, vec![1, 1]));
    assert_eq!(send(&mut replica, NODE, 1, b"x"), (Admission::Duplicate, vec![]));
    assert_eq!(send(&mut replica, NODE, 3, b"x"), (Admission::Gap, vec![]));
    assert_eq!(send(&mut replica, Origin { boot: 4, ..NODE }, 2, b"x"), (Admission::Stale, vec![]));
    assert_eq!(send(&mut replica, NODE, 2, b"xx"), (Admission::Applied, vec![3, 1]));
    assert_eq!((sum(&mut replica), replica.applied()), (3, Slot(5)));
}

#[test]
fn a_snapshot_restores_the_data_the_sessions_and_the_reply_cache_of_its_slot() {
    let (mut source, mut copy) = (replica(), replica());
    send(&mut source, NODE, 1, b"x");
    source.apply(&next_entry(&source, CLIENT, 1, b"xx"), None);
    let (digest, id) = (source.digest(), source.begin_snapshot());
    send(&mut source, NODE, 2, b"later");
    let bytes = take_chunks(&mut source);

    assert!(restore(&mut copy, id, &bytes).unwrap());
    assert_eq!(
        (sum(&mut copy), copy.applied(), copy.timestamp(), copy.digest()),
        (3, Slot(2), Stamp(2), digest)
    );
    assert_eq!(copy.sessions().reply(CLIENT, 1).unwrap().replies.as_deref(), Some(&[3, 1][..]));
    assert_eq!(send(&mut copy, NODE, 1, b"x").0, Admission::Duplicate);

    assert!(!restore(&mut source, id, &bytes).unwrap(), "an older snapshot is ignored");
    assert_eq!(sum(&mut source), 8);
}

#[test]
fn an_invalid_snapshot_is_refused_and_changes_nothing() {
    let (mut source, mut copy) = (replica(), replica());
    send(&mut source, CLIENT, 1, b"x");
    let (id, empty) = (source.begin_snapshot(), copy.digest());
    let bytes = take_chunks(&mut source);
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert!(matches!(restore(&mut copy, id, &flipped), Err(RestoreError::Corrupt(_))), "{at}");
        assert!(matches!(restore(&mut copy, id, &bytes[..at]), Err(RestoreError::Corrupt(_))), "{at}");
    }
    let other = SnapshotId { slot: Slot(9), ..id };
    assert!(matches!(restore(&mut copy, other, &bytes), Err(RestoreError::Unexpected(_))));
    send(&mut source, NODE, 1, &[0; 100]);
    let id = source.begin_snapshot();
    assert!(matches!(restore(&mut copy, id, &take_chunks(&mut source)), Err(RestoreError::Machine(_))));
    assert_eq!((copy.applied(), copy.digest()), (Slot::ZERO, empty));
}

#[test]
fn the_digest_covers_the_data_and_the_sessions() {
    let digest = |origin, body: &[u8]| {
        let mut replica = replica();
        send(&mut replica, origin, 1, body);
        replica.digest()
    };
    assert_eq!(digest(NODE, b"x"), digest(NODE, b"y"));
    assert_ne!(digest(NODE, b"x"), digest(NODE, b"xx"));
    assert_ne!(digest(NODE, b"x"), digest(Origin { lane: 1, ..NODE }, b"x"));
}

#[test]
fn a_membership_change_bypasses_the_machine_survives_a_snapshot_and_recounts_the_votes() {
    let members = vec![Member::modelled(NodeId(1), VerifyingKey([1; 32]))];
    let membership = Membership { epoch: 1, members, ..Membership::default() };
    let request =
        ReconfigRequest { cluster: ClusterId([7; 16]), window: 2, checkpoint_every: 2, membership }.batch(1);

    let mut source = replica();
    assert_eq!(send(&mut source, request.origin, 1, request.body.bytes()), (Admission::Applied, vec![]));
    assert_eq!(send(&mut source, request.origin, 1, request.body.bytes()), (Admission::Stale, vec![]));
    vote(&mut source, 1, 2);
    let mut copy = copy_of(&mut source);
    assert_eq!((copy.sessions().members().epoch(), copy.level()), (0, 1));
    assert_eq!(send(&mut copy, NODE, 1, b"x").1, [1, 1], "slot 4 is the last of epoch 0");
    assert_eq!((copy.sessions().members().epoch(), copy.level()), (1, 2), "the only member left has voted");
}

#[test]
fn the_level_rises_with_the_last_vote_and_survives_a_snapshot() {
    let mut source = replica();
    vote(&mut source, 1, 2);
    assert_eq!(send(&mut source, NODE, 1, b"x").1, [1, 1]);
    vote(&mut source, 2, 2);
    assert_eq!(send(&mut source, NODE, 2, b"x").1, [2, 2]);
    assert_eq!(send(&mut copy_of(&mut source), NODE, 3, b"x").1, [3, 2]);
}

/// The group has four members, so two equal votes set the quota. Votes count from feature level 4 on: `old`
/// is at level 3, and `new` at level 4. Each vote is (voter, version, MiB), and `in_force` is the quota in
/// MiB after each. Node 64 is no member.
#[test]
fn a_quota_needs_equal_votes_of_a_third_of_the_members_and_survives_a_snapshot() {
    use quota::Quota;
    let at_level = |level| replica().starting_at(level, NodeSet(0b11110));
    let vote = |replica: &mut Replica, voter, version, mib: u64| {
        let batch = Quota { version, bytes: mib << 20, eviction: Default::default() }.vote(NodeId(voter));
        replica.apply(
            &Entry {
                min_pending: batch.min_pending,
                ..next_entry(replica, batch.origin, batch.sequence, b"x")
            },
            None,
        );
        replica.quota().map(|quota| quota.bytes >> 20)
    };
    let (mut old, mut new, mut restored) = (at_level(3), at_level(4), at_level(4));
    assert_eq!([1, 2, 3].map(|voter| vote(&mut old, voter, 5, 8)), [None; 3]);
    let votes =
        [(1, 5, 8), (64, 5, 8), (2, 5, 1), (3, 5, 8), (1, 7, 0), (2, 7, 0), (1, 9, 2), (3, 6, 4), (4, 6, 4)];
    let in_force = votes.map(|(voter, version, mib)| vote(&mut new, voter, version, mib));
    assert_eq!(in_force, [None, None, None, Some(8), Some(8), Some(0), Some(0), Some(0), Some(0)]);

    let mut restoring = restored.begin_restore(new.begin_snapshot());
    assert!(new.snapshot_step(usize::MAX));
    std::iter::from_fn(|| new.snapshot_chunk()).for_each(|chunk| restoring.feed(&chunk).unwrap());
    assert!(restored.finish_restore(restoring).unwrap());
    assert_eq!(restored.quota(), Some(Quota { version: 7, bytes: 0, eviction: Default::default() }));
}
