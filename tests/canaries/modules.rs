//! Directed tests of single modules. They detect the canaries (deliberate bugs that can be switched on) that
//! simulated protocol runs do not reveal. Each panics if the module breaks one of its rules.

use bytes::Bytes;
use quorate_consensus::bft::CertificateChain;
use quorate_consensus::raft::{Options, Raft, Setup};
use quorate_consensus::{Input, Outbox, Protocol};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Slot, Stamp, Term};
use quorate_core::crypto::{DirectionKeys, PublicKey, SigningKey};
use quorate_core::wire::forward::{self, Reply};
use quorate_core::wire::frame::Priority;
use quorate_core::wire::hop::{Answer, Demand, Outgoing, SnapshotId};
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::opener::Opener;
use quorate_core::wire::raft::Message;
use quorate_core::wire::sealer::Sealer;
use quorate_core::wire::{Entry, EntryKind, Message as Any};
use quorate_front::native::{Auth, Core, Settings};
use quorate_resp::{Op, batch};
use quorate_store::Store;
use quorate_store::keyspace::transfer::{ChunkOutcome, Gathering};
use quorate_store::snapshot::ranges::Indexing;

/// If a leader of a later term lacks a committed entry, it is faulty or a quorum was violated. The follower
/// keeps the entry regardless.
///
/// `hear(sender, term, previous slot, commit index, slots of the entries)` delivers an append, and returns
/// the term of the follower's entry in slot 2.
pub fn committed_entries_stay() {
    let members = (1..=3).map(NodeId).collect();
    let setup = Setup { me: NodeId(1), members, options: Options::default(), seed: 1 };
    let mut raft = Raft::new(setup, Instant::ZERO);
    let mut out = Outbox::default();
    let mut hear = |from: u8, term, prev_slot, commit, slots: &[u64]| {
        let entry = |slot: &u64| Entry { term: Term(term), slot: Slot(*slot), ..Entry::default() };
        let message = Message::Append {
            term: Term(term),
            prev_slot: Slot(prev_slot),
            prev_term: Term(u64::from(0 < prev_slot)),
            commit: Slot(commit),
            entries: slots.iter().map(entry).collect(),
            round: 0,
        };
        raft.step(Instant::ZERO, Input::Receive { from: NodeId(from), message }, &mut out);
        raft.settle(Instant::ZERO, &mut out);
        raft.check();
        raft.log().term_at(Slot(2))
    };
    assert_eq!(hear(2, 1, 0, 2, &[1, 2, 3]), Some(Term(1)));
    assert_eq!(hear(3, 2, 1, 2, &[2]), Some(Term(1)), "a committed entry was replaced");
}

/// A new leader's heartbeat arrives before its first append, so it is not yet known which of the old leader's
/// entries the new leader has.
pub fn a_heartbeat_confirms_no_entries() {
    let members = (1..=3).map(NodeId).collect();
    let setup = Setup { me: NodeId(1), members, options: Options::default(), seed: 1 };
    let mut raft = Raft::new(setup, Instant::ZERO);
    let mut out = Outbox::default();
    let mut hear = |from: u8, message: Message| {
        raft.step(Instant::ZERO, Input::Receive { from: NodeId(from), message }, &mut out);
        raft.settle(Instant::ZERO, &mut out);
        raft.check();
        raft.commit()
    };
    let entries = (1..=3).map(|slot| Entry { term: Term(1), slot: Slot(slot), ..Entry::default() }).collect();
    let (prev_slot, prev_term) = (Slot::ZERO, Term::ZERO);
    hear(2, Message::Append { term: Term(1), prev_slot, prev_term, commit: Slot(1), entries, round: 0 });
    let commit = hear(3, Message::Heartbeat { term: Term(2), commit: Slot(3), round: 0 });
    assert_eq!(commit, Slot(1), "committed what the new leader may not have");
}

/// An attacker between two nodes replays a recorded frame. The receiver must reject the second copy.
pub fn a_frame_opens_once() {
    let keys = || DirectionKeys::derive(&[7; 32], false);
    let (mut sealer, mut opener) = (Sealer::new(NodeId(3), keys()), Opener::new(NodeId(3), keys()));
    sealer.push(Priority::Urgent, GROUP_ONE, &Message::TimeoutNow { term: Term(4) }.into()).unwrap();
    let frame = Bytes::from(sealer.seal(Priority::Urgent).parts.concat());
    let mut out = Vec::new();
    opener.open(frame.clone(), &mut out).unwrap();
    assert!(opener.open(frame, &mut out).is_err(), "a frame was let in twice");
}

/// A store and the log that was applied to it.
struct Fixture {
    store: Store,
    log: Vec<Entry>,
}

impl Fixture {
    fn new(bucket_bits: u32) -> Fixture {
        let options =
            quorate_store::Options { group: GROUP_ONE, key: quorate_store::HashKey([7; 16]), bucket_bits };
        Fixture { store: Store::new(options), log: Vec::new() }
    }
    /// Applies a command as a batch of its own.
    fn call(&mut self, op: Op, words: &[&[u8]]) {
        let mut body = Vec::new();
        batch::write(&mut body, op, 0, words.iter().copied());
        let slot = self.store.applied().next();
        let entry = Entry {
            term: Term(1),
            slot,
            stamp: Stamp(1),
            kind: EntryKind::Batch,
            origin: Origin { node: NodeId(1), lane: 0, boot: 1 },
            sequence: slot.0,
            min_pending: 1,
            memory_mib_max: 0,
            body: Body::new(body.into()),
        };
        self.apply(entry);
    }
    fn apply(&mut self, entry: Entry) {
        self.store.apply(&entry, None);
        self.log.push(entry);
    }
    /// Completes a snapshot that has begun, and returns its bytes.
    fn snapshot(&mut self) -> Vec<u8> {
        while !self.store.snapshot_step(usize::MAX) {}
        let mut bytes = Vec::new();
        while let Some(chunk) = self.store.snapshot_chunk() {
            bytes.extend_from_slice(&chunk);
        }
        self.store.end_snapshot();
        bytes
    }
    /// Loads a snapshot, and returns whether it replaced the state.
    fn load(&mut self, id: SnapshotId, bytes: &[u8]) -> bool {
        let mut loading = self.store.loading(id);
        loading.feed(bytes).unwrap();
        self.store.replace(loading).unwrap()
    }
}

/// A leader's snapshot may finish arriving after the log has already advanced past it. Loading it must not
/// take the state back.
pub fn an_older_snapshot_changes_nothing() {
    let mut fixture = Fixture::new(4);
    fixture.call(Op::Incr, &[b"n"]);
    let id = fixture.store.begin_snapshot();
    let bytes = fixture.snapshot();
    fixture.call(Op::Incr, &[b"n"]);
    let digest = fixture.store.digest();
    assert!(!fixture.load(id, &bytes));
    assert_eq!((fixture.store.applied(), fixture.store.digest()), (Slot(2), digest), "the state went back");
}

/// A node that got no reply resends its batch, to a replica that started from a snapshot. That replica must
/// recognise the duplicate too.
pub fn a_repeated_batch_has_no_effect_after_a_snapshot() {
    let (mut old, mut new) = (Fixture::new(4), Fixture::new(4));
    old.call(Op::Incr, &[b"n"]);
    let id = old.store.begin_snapshot();
    let bytes = old.snapshot();
    assert!(new.load(id, &bytes));
    let again = Entry { slot: Slot(2), ..old.log[0].clone() };
    old.apply(again.clone());
    new.apply(again);
    assert_eq!(old.store.digest(), new.store.digest(), "a batch took effect twice");
}

/// A native client whose reply was lost asks again. A replica that got its state from a snapshot must still
/// have the stored replies.
pub fn the_last_replies_outlive_a_snapshot() {
    let (mut old, mut new) = (Fixture::new(4), Fixture::new(4));
    old.call(Op::Incr, &[b"n"]);
    let origin = Origin { node: NodeId(64), lane: 0, boot: 1 };
    for sequence in 1..=3 {
        let slot = old.store.applied().next();
        let batch = Entry { slot, origin, sequence, min_pending: 1, ..old.log[0].clone() };
        old.apply(batch);
    }
    let id = old.store.begin_snapshot();
    let bytes = old.snapshot();
    assert!(new.load(id, &bytes));
    for sequence in 1..=3 {
        let kept = new.store.sessions().reply(origin, sequence).cloned();
        let replies = kept.and_then(|kept| kept.replies).map(|replies| replies.to_vec());
        assert_eq!(replies, Some(format!(":{}\r\n", sequence + 1).into_bytes()), "nobody knows the reply");
    }
    assert_eq!(old.store.digest(), new.store.digest());
    let more = Entry { slot: id.slot.next(), origin, sequence: 4, min_pending: 1, ..old.log[0].clone() };
    old.apply(more.clone());
    assert_ne!(old.store.digest(), new.store.digest());
    new.apply(more);
    assert_eq!(old.store.digest(), new.store.digest(), "whether somebody waits for a reply or not");
}

/// Writes continue during a snapshot. It must not contain them, because a replica that loads it applies them
/// from the log.
pub fn a_snapshot_holds_its_slot_and_nothing_above() {
    let (mut old, mut new) = (Fixture::new(4), Fixture::new(4));
    let keys: Vec<Vec<u8>> = (0..100).map(|n| format!("key{n}").into_bytes()).collect();
    keys.iter().for_each(|key| old.call(Op::Incr, &[key]));
    let id = old.store.begin_snapshot();
    keys.iter().for_each(|key| old.call(Op::Incr, &[key]));
    let bytes = old.snapshot();
    assert!(new.load(id, &bytes));
    for entry in &old.log[id.slot.0 as usize..] {
        new.apply(entry.clone());
    }
    assert_eq!(old.store.digest(), new.store.digest(), "an entry took effect twice");
}

/// Entries are applied while the digest of a checkpoint is being computed. They must not change that digest.
pub fn a_digest_is_of_its_slot_and_nothing_above() {
    let (mut busy, mut quiet) = (Fixture::new(4), Fixture::new(4));
    let keys: Vec<Vec<u8>> = (0..100).map(|n| format!("key{n}").into_bytes()).collect();
    keys.iter().for_each(|key| {
        busy.call(Op::Incr, &[key]);
        quiet.call(Op::Incr, &[key]);
    });
    busy.store.begin_digest();
    assert_eq!(busy.store.digest_step(1), None, "made in steps");
    keys.iter().for_each(|key| busy.call(Op::Incr, &[key]));
    let (slot, digest) = busy.store.digest_step(usize::MAX).unwrap();
    assert_eq!(slot, quiet.store.applied());
    assert_eq!(digest, quiet.store.digest(), "a digest of another state");
}

/// A peer offers a well-formed state that is not the one that a quorum has signed. The state transfer
/// (`Gathering`) must reject it by its manifest, the list of its hashes.
pub fn a_state_that_nobody_certified_is_not_taken_in() {
    let (mut fixture, mut other) = (Fixture::new(4), Fixture::new(4));
    fixture.call(Op::Incr, &[b"n"]);
    other.call(Op::Incr, &[b"m"]);
    let id = fixture.store.begin_snapshot();
    let certified = fixture.store.digest();
    assert_eq!(other.store.begin_snapshot(), id);
    let options =
        quorate_store::Options { group: GROUP_ONE, key: quorate_store::HashKey([7; 16]), bucket_bits: 4 };
    let offer = |bytes: &[u8]| {
        let mut indexing = Indexing::begin();
        indexing.feed(bytes).unwrap();
        let manifest = Bytes::from(indexing.finish().unwrap().manifest().encode());
        Gathering::new(id, certified, options).take(0, manifest.len() as u64, &manifest, &Body::EMPTY)
    };
    assert!(matches!(offer(&fixture.snapshot()), ChunkOutcome::Manifest(_)));
    let took = offer(&other.snapshot());
    assert!(matches!(took, ChunkOutcome::Poisoned(_)), "a Byzantine replica's state was accepted: {took:?}");
}

/// Two replicas may reach the same state in different ways, for example one of them through a snapshot.
pub fn equal_states_have_equal_digests() {
    let (mut up, mut down) = (Fixture::new(1), Fixture::new(1));
    // A bucket keeps records in the order of their insertion only if their hashes collide, as those of these two keys do.
    let colliding = ["125397", "300861"].map(String::from);
    let keys: Vec<Vec<u8>> =
        (0..200).map(|n| format!("key{n}")).chain(colliding).map(String::into_bytes).collect();
    keys.iter().for_each(|key| up.call(Op::Incr, &[key]));
    keys.iter().rev().for_each(|key| down.call(Op::Incr, &[key]));
    assert_eq!(up.store.digest(), down.store.digest(), "equal states, different digests");
}

/// A native client of four replicas, with fast reads (reads that bypass the log).
fn client() -> Core {
    let (me, within) = (NodeId(64), std::time::Duration::from_secs(1));
    let (fast_reads, auth, retry_after) = (true, Auth::Sign, within);
    let settings = Settings {
        group: GROUP_ONE,
        me,
        boot: 1,
        fast_reads,
        auth,
        retry_after,
        answer_within: 100 * within,
    };
    let key = |id: u8| SigningKey::from_entropy([id; 32]);
    let address = String::new;
    let member = |id: u8| {
        let (key, signing_key) = (PublicKey([id; 32]), key(id).public());
        Member { id: NodeId(id), key, signing_key, peer: address(), client: address(), admin: address() }
    };
    let members = (1..=4).map(member).collect();
    let first = Membership { epoch: 0, faulty: 1, members, ..Membership::default() };
    Core::new(settings, CertificateChain::new(GROUP_ONE, first), key(64))
}
/// Submits one `GET` to the client.
fn reads(core: &mut Core) {
    let mut commands = Vec::new();
    batch::write(&mut commands, Op::Get, 0, [&b"key"[..]].into_iter());
    core.demand(Instant::ZERO, Demand::Read { id: 1, body: commands.into() });
}
/// Builds a replica's reply to request number `sequence` of the request stream `lane`. The tests use stream 2
/// for fast reads.
fn reply(lane: u8, sequence: u64, epoch: u64, text: String) -> forward::Message {
    let (leader, body) = (NodeId(1), Body::new(text.into()));
    forward::Message::Replied(Reply { boot: 1, lane, sequence, leader, epoch, digest: body.digest(), body })
}

/// A removed member, a slow member and a Byzantine member may all return a value that a quorum of the next
/// epoch has since overwritten. Counting the replies of two epochs together would then give a stale read.
pub fn a_client_counts_replies_of_one_epoch_only() {
    let mut core = client();
    reads(&mut core);
    for (from, epoch) in [(1, 0), (2, 0), (3, 1)] {
        core.receive(Instant::ZERO, NodeId(from), reply(2, 1, epoch, "$-1\r\n".into()));
    }
    assert!(core.answers.is_empty(), "two of one epoch and one of the next are no quorum of either");
}

/// The key is written continuously and the replicas lag by different amounts, so no three ever return the
/// same value to a fast read. They do agree on a read that is ordered through the log.
pub fn a_read_on_which_no_quorum_agrees_is_answered() {
    let (mut core, mut now) = (client(), Instant::ZERO);
    reads(&mut core);
    for _ in 0..20 {
        now = now.after(std::time::Duration::from_millis(1));
        for Outgoing { to, message, .. } in std::mem::take(&mut core.outgoing) {
            match message {
                Any::Forward(forward::Message::Read { lane, id, .. }) => {
                    core.receive(now, to, reply(lane, id, 0, format!(":{}\r\n", to.0)));
                }
                // The primary orders the read, and all replicas reply.
                Any::Forward(forward::Message::Batch { batch, .. }) => {
                    for from in (1..=4).map(NodeId) {
                        core.receive(now, from, reply(batch.origin.lane, batch.sequence, 0, ":5\r\n".into()));
                    }
                }
                _ => (),
            }
        }
        core.timeout(now);
    }
    assert!(matches!(core.answers[..], [Answer::Read { .. }]), "it waits for ever: {:?}", core.answers);
}

/// In every simulated run with native clients, a fast read sees all writes that were acknowledged before it.
pub fn fast_reads_are_never_stale() {
    for seed in 1..=40 {
        if let Err(why) = quorate_sim::native_clients::run(seed, true) {
            panic!("seed {seed}: {why}");
        }
    }
}
