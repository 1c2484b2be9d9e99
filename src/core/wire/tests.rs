//! Tests the frames that carry messages between peers, and the records of the log: encodings round-trip,
//! altered bytes are rejected, and no input causes a panic.
//!
//! A `Sealer` packs messages into a frame and authenticates (*seals*) it. An `Opener` verifies and unpacks
//! (*opens*) it. A *body* is a message's payload, which travels after the headers. The first half of the file
//! defines proptest's generators of messages and records.

use super::frame::{
    BODIES_MAX, FRAME_BYTES_AIM, FRAME_BYTES_MAX, FrameError, HEADER_BYTES, MESSAGES_MAX, Priority,
};
use super::hop::Meta;
use super::members::{Member, Membership};
use super::opener::Opener;
use super::pbft::{self, EpochCertificate, EpochVote, Note, Vote};
use super::raft::{self, AppendOutcome};
use super::sealer::{NotTaken, Sealed, Sealer};
use super::{Batch, Entry, EntryKind, Message, Opened, Record, codec, forward};
use crate::base::hex::to_hex;
use crate::base::{Body, Digest, GroupId, NodeId, NodeSet, Origin, Slot, Stamp, Term, Ticket, View};
use crate::crypto::{Authenticator, DirectionKeys, Mac, Signature, VerifyingKey};
use crate::limits::BATCH_BYTES_MAX;
use bytes::Bytes;
use proptest::prelude::*;

const SELF: NodeId = NodeId(3);

/// The sending and the receiving end of one connection.
fn connection_ends(encrypt: bool) -> (Sealer, Opener) {
    let keys = || DirectionKeys::derive(&[7; 32], encrypt);
    (Sealer::new(SELF, keys()), Opener::new(SELF, keys()))
}

/// The bytes of a sealed frame, in one buffer.
fn joined(sealed: &Sealed) -> Vec<u8> {
    let bytes = sealed.parts.concat();
    assert_eq!(bytes.len(), sealed.bytes);
    bytes
}

fn body() -> impl Strategy<Value = Body> {
    prop_oneof![
        Just(Body::EMPTY),
        prop::collection::vec(any::<u8>(), 0..200).prop_map(|v| Body::new(v.into()))
    ]
}

/// Generates a body that is not empty.
fn filled() -> impl Strategy<Value = Body> {
    prop::collection::vec(any::<u8>(), 1..200).prop_map(|v| Body::new(v.into()))
}

prop_compose! {
    fn entry()(
        numbers: [u64; 6], memory_mib_max: u32, node: u8, lane: u8, batch: bool, body in body(),
    ) -> Entry {
        Entry {
            term: Term(numbers[0]),
            slot: Slot(numbers[1]),
            stamp: Stamp(numbers[2]),
            kind: if batch { EntryKind::Batch } else { EntryKind::Empty },
            origin: Origin { node: NodeId(node), lane, boot: numbers[3] },
            sequence: numbers[4],
            min_pending: numbers[5],
            memory_mib_max,
            body,
        }
    }
}

fn outcome() -> impl Strategy<Value = AppendOutcome> {
    prop_oneof![
        any::<u64>().prop_map(|s| AppendOutcome::Matched { slot: Slot(s) }),
        any::<[u64; 3]>().prop_map(|n| AppendOutcome::Conflict {
            prev_slot: Slot(n[0]),
            slot: Slot(n[1]),
            term: Term(n[2])
        }),
        Just(AppendOutcome::Stale),
    ]
}

fn raft_message() -> impl Strategy<Value = raft::Message> {
    use raft::Message as M;
    prop_oneof![
        any::<([u64; 3], bool, bool)>().prop_map(|(n, pre, transfer)| M::Vote {
            term: Term(n[0]),
            last_slot: Slot(n[1]),
            last_term: Term(n[2]),
            pre,
            transfer
        }),
        any::<(u64, bool, bool)>().prop_map(|(t, granted, pre)| M::VoteReply { term: Term(t), granted, pre }),
        (any::<[u64; 5]>(), prop::collection::vec(entry(), 0..8)).prop_map(|(n, entries)| M::Append {
            term: Term(n[0]),
            prev_slot: Slot(n[1]),
            prev_term: Term(n[2]),
            commit: Slot(n[3]),
            entries,
            round: n[4]
        }),
        (any::<[u64; 2]>(), outcome()).prop_map(|(n, outcome)| M::AppendReply {
            term: Term(n[0]),
            outcome,
            round: n[1]
        }),
        any::<[u64; 3]>().prop_map(|n| M::Heartbeat { term: Term(n[0]), commit: Slot(n[1]), round: n[2] }),
        any::<([u64; 2], bool)>().prop_map(|(n, lags)| M::HeartbeatReply {
            term: Term(n[0]),
            round: n[1],
            lags
        }),
        (any::<[u64; 6]>(), body()).prop_map(|(n, body)| M::Chunk {
            term: Term(n[0]),
            slot: Slot(n[1]),
            slot_term: Term(n[2]),
            stamp: Stamp(n[3]),
            offset: n[4],
            total: n[5],
            body
        }),
        any::<([u64; 3], bool)>().prop_map(|(n, installed)| M::ChunkReply {
            term: Term(n[0]),
            slot: Slot(n[1]),
            next: n[2],
            installed
        }),
        any::<[u64; 2]>().prop_map(|n| M::ReadIndex { term: Term(n[0]), id: n[1] }),
        any::<([u64; 2], Option<u64>)>().prop_map(|(n, slot)| M::ReadIndexReply {
            term: Term(n[0]),
            id: n[1],
            slot: slot.map(Slot)
        }),
        any::<u64>().prop_map(|t| M::TimeoutNow { term: Term(t) }),
        (any::<([u64; 2], u8, bool)>(), 0..6usize).prop_map(|((n, leader, pinned), kind)| {
            use super::raft::Signal::*;
            let (commit, leader) = (Slot(n[1]), NodeId(leader));
            let all = [
                Quiesce { commit, pinned },
                Quiesced { commit },
                Wake,
                LeaderAlive { leader },
                Claim,
                Appoint,
            ];
            M::Signal { term: Term(n[0]), signal: all[kind] }
        }),
    ]
}

/// Returns a signature, or none for one `n` in four.
fn signature(n: u64) -> Signature {
    if n.is_multiple_of(4) { Signature::NONE } else { Signature([n as u8 | 1; 64]) }
}

/// Returns a set of nodes, which is empty for one `n` in three.
fn awaited(n: u64) -> NodeSet {
    NodeSet(if n.is_multiple_of(3) { 0 } else { n })
}

fn macs() -> impl Strategy<Value = Authenticator> {
    let macs = prop::collection::btree_map(0..64_u8, any::<[u8; 16]>(), 0..4);
    macs.prop_map(|macs| macs.into_iter().map(|(node, mac)| (NodeId(node), Mac(mac))).collect())
}

fn forward_message() -> impl Strategy<Value = forward::Message> {
    let why = prop_oneof![
        Just(forward::Refusal::NotLeader),
        Just(forward::Refusal::Draining),
        Just(forward::Refusal::Overloaded),
        Just(forward::Refusal::OutOfMemory),
    ];
    prop_oneof![
        (any::<([u64; 4], u8, u8, u32)>(), macs(), body()).prop_map(
            |((n, node, lane, attempt), macs, body)| {
                let origin = Origin { node: NodeId(node), lane, boot: n[0] };
                forward::Message::Batch {
                    batch: Batch {
                        origin,
                        sequence: n[1],
                        min_pending: n[2],
                        growth: n[3],
                        signature: signature(n[3]),
                        macs,
                        awaited: awaited(n[3]),
                        body,
                    },
                    attempt,
                }
            }
        ),
        (any::<([u64; 2], u8, u32)>(), why).prop_map(|((n, lane, attempt), why)| forward::Message::Refused {
            boot: n[0],
            lane,
            sequence: n[1],
            attempt,
            why
        }),
        (any::<([u64; 2], u8)>(), body()).prop_map(|((n, lane), body)| forward::Message::Read {
            boot: n[0],
            lane,
            id: n[1],
            body
        }),
        (any::<([u64; 3], u32)>(), body()).prop_map(|(([boot, id, after], bound_ms), body)| {
            forward::Message::StaleRead { boot, id, after, bound_ms, body }
        }),
        (any::<([u64; 3], u8, u8, [u8; 32])>(), body()).prop_map(|((n, lane, leader, digest), body)| {
            forward::Message::Replied(forward::Reply {
                boot: n[0],
                lane,
                sequence: n[1],
                leader: NodeId(leader),
                epoch: n[2],
                digest: if body.is_empty() { Digest(digest) } else { body.digest() },
                body,
            })
        }),
    ]
}

fn vote() -> impl Strategy<Value = Vote> {
    any::<(u64, [u8; 32])>().prop_map(|(slot, digest)| Vote { slot: Slot(slot), digest: Digest(digest) })
}

fn phase(is_commit: bool) -> pbft::Phase {
    if is_commit { pbft::Phase::Commit } else { pbft::Phase::Prepare }
}

fn certificate() -> impl Strategy<Value = pbft::Certificate> {
    (vote(), prop::collection::btree_map(0..64_u8, any::<[u8; 16]>(), 0..5)).prop_map(|(vote, macs)| {
        pbft::Certificate {
            vote,
            macs: macs.into_iter().map(|(node, mac)| (NodeId(node), Mac(mac))).collect(),
        }
    })
}

fn mac_votes() -> impl Strategy<Value = pbft::Message> {
    let (votes, macs) = (prop::collection::vec(vote(), 0..6), prop::collection::vec(any::<[u8; 16]>(), 0..9));
    let to_message = |((view, is_commit), votes, macs): ((u64, bool), Vec<Vote>, Vec<[u8; 16]>)| {
        let macs = macs.into_iter().map(Mac).collect();
        pbft::Message::MacVotes(pbft::MacVotes { phase: phase(is_commit), view: View(view), votes, macs })
    };
    let collected = |((view, is_commit), certificates): ((u64, bool), Vec<pbft::Certificate>)| {
        let (phase, view) = (phase(is_commit), View(view));
        pbft::Message::Collected(pbft::Collected { phase, view, certificates })
    };
    prop_oneof![
        (any::<(u64, bool)>(), votes, macs).prop_map(to_message),
        (any::<(u64, bool)>(), prop::collection::vec(certificate(), 0..4)).prop_map(collected),
    ]
}

fn view_change() -> impl Strategy<Value = pbft::Change> {
    let sorted = prop::collection::btree_map(any::<u64>(), any::<[u8; 32]>(), 0..5);
    (any::<(u64, u64, u8)>(), sorted).prop_map(|((view, stable, node), slots)| {
        let vote = |(slot, digest): (&u64, &[u8; 32])| Vote { slot: Slot(*slot), digest: Digest(*digest) };
        let checkpoints: Vec<Vote> = slots.iter().map(vote).collect();
        let view = View(view);
        pbft::Change {
            view,
            node: NodeId(node),
            stable: Slot(stable),
            prepared: checkpoints.iter().map(|vote| pbft::Prepared { vote: *vote, view }).collect(),
            accepted: checkpoints.iter().map(|vote| pbft::Accepted { vote: *vote, view }).collect(),
            checkpoints,
            signature: signature(stable),
            cosignature: Default::default(),
        }
    })
}

fn proposal() -> impl Strategy<Value = pbft::Proposal> {
    let proposal = |(entry, n, macs)| pbft::Proposal {
        entry,
        signature: signature(n),
        macs,
        awaited: awaited(n),
        early: n % 2 == 0,
        omitted_body: (n % 3 == 0).then_some(Digest([n as u8; 32])),
    };
    (entry(), any::<u64>(), macs()).prop_map(proposal)
}

fn status() -> impl Strategy<Value = pbft::Status> {
    any::<([u64; 4], [bool; 5])>().prop_map(|(n, [active, bodies, complains, directly, moves])| {
        let (view, stable, executed, bad_macs) = (View(n[0]), Slot(n[1]), Slot(n[2]), NodeSet(n[3]));
        pbft::Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs }
    })
}

fn pbft_message() -> impl Strategy<Value = pbft::Message> {
    use pbft::Message as M;
    let votes = || prop::collection::vec(vote(), 0..6);
    let entries = || prop::collection::vec(entry(), 0..6);
    let proposals = prop::collection::vec(proposal(), 0..6);
    let new_view = (any::<u64>(), prop::collection::btree_map(any::<u8>(), view_change(), 0..3));
    prop_oneof![
        (any::<[u64; 2]>(), proposals).prop_map(|(n, proposals)| M::PrePrepare {
            view: View(n[0]),
            proposals,
            signature: signature(n[1])
        }),
        (any::<u64>(), votes()).prop_map(|(view, votes)| M::Prepare { view: View(view), votes }),
        (any::<u64>(), votes()).prop_map(|(view, votes)| M::Commit { view: View(view), votes }),
        mac_votes(),
        (any::<(u64, u8)>(), vote()).prop_map(|((view, origin), vote)| M::Holds {
            view: View(view),
            body: pbft::BodyId { origin: NodeId(origin), sequence: vote.slot.0, digest: vote.digest }
        }),
        (vote(), any::<(u64, bool)>()).prop_map(|(vote, (n, kept))| M::Checkpoint {
            vote,
            signature: signature(n),
            kept
        }),
        view_change().prop_map(M::ViewChange),
        new_view.prop_map(|(view, changes)| {
            let change = |(node, change)| pbft::Change { node: NodeId(node), ..change };
            let changes = changes.into_iter().map(change).collect();
            let (view, signature, cosignature) = (View(view), signature(view), Default::default());
            M::NewView(pbft::NewView { view, changes, signature, cosignature }.into())
        }),
        status().prop_map(M::Status),
        (status(), any::<bool>()).prop_map(|(status, wants_reply)| M::Idle { status, wants_reply }),
        (entries(), votes()).prop_map(|(entries, votes)| M::Decided { entries, votes }),
        votes().prop_map(|votes| M::Want { votes }),
        entries().prop_map(|entries| M::Have { entries }),
        forward_message().prop_filter_map("a batch", |message| match message {
            forward::Message::Batch { batch, .. } => Some(M::Request { batch }),
            _ => None,
        }),
        (any::<[u64; 3]>(), body()).prop_map(|(n, ranges)| M::ChunkRequest {
            slot: Slot(n[0]),
            offset: n[1],
            round: n[2],
            ranges
        }),
        (any::<[u64; 5]>(), body()).prop_map(|(n, body)| M::Chunk {
            round: n[4],
            slot: Slot(n[0]),
            stamp: Stamp(n[1]),
            offset: n[2],
            total: n[3],
            body
        }),
        filled().prop_map(|proposals| M::Shown { proposals }),
        filled().prop_map(|proof| M::Accuse { proof }),
        epoch_vote().prop_map(M::EpochVote),
        epoch_certificate().prop_map(M::EpochCertificate),
    ]
}

fn epoch_certificate() -> impl Strategy<Value = EpochCertificate> {
    let signers = prop::collection::btree_map(1..64_u8, any::<u8>(), 0..5);
    (epoch_vote(), signers).prop_map(|(statement, signers)| EpochCertificate {
        vote: statement.vote,
        membership: membership(statement.epoch),
        signatures: signers.into_iter().map(|(node, n)| (NodeId(node), Signature([n; 64]))).collect(),
        cosignatures: Vec::new(),
    })
}

fn epoch_vote() -> impl Strategy<Value = EpochVote> {
    (1..u64::MAX, vote(), any::<[u8; 32]>(), any::<u8>()).prop_map(|(epoch, vote, members, n)| EpochVote {
        epoch,
        vote,
        members: Digest(members),
        signature: Signature([n; 64]),
    })
}

fn membership(epoch: u64) -> Membership {
    let member = |id| Member {
        peer: format!("node-{id}:7300"),
        admin: "host:3".into(),
        ..Member::modelled(NodeId(id), VerifyingKey([id; 32]))
    };
    Membership { epoch, faulty: 1, members: (1..=4).map(member).collect(), ..Membership::default() }
}

fn note() -> impl Strategy<Value = Note> {
    let placed = any::<u64>().prop_map(View);
    prop_oneof![
        (any::<(u64, bool)>(), body()).prop_map(|((view, active), proof)| Note::View {
            view: View(view),
            active,
            proof
        }),
        (placed, entry()).prop_map(|(view, entry)| Note::PrePrepared { view, entry }),
        (any::<u64>(), vote()).prop_map(|(view, vote)| Note::Assigned { view: View(view), vote }),
        (any::<u64>(), vote()).prop_map(|(view, vote)| Note::Prepared { view: View(view), vote }),
        vote().prop_map(|vote| Note::Committed { vote }),
        entry().prop_map(|entry| Note::Learned { entry }),
        (any::<u64>(), filled())
            .prop_map(|(since, certificate)| Note::Epoch { since: Slot(since >> 1), certificate }),
        (vote(), any::<[bool; 2]>()).prop_map(|(vote, [stable, kept])| Note::Checkpoint {
            vote: Vote { slot: Slot(vote.slot.0 >> 1), ..vote },
            stable,
            kept
        }),
        vote().prop_map(|vote| Note::Passed { vote: Vote { slot: Slot(vote.slot.0 >> 1), ..vote } }),
    ]
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        4 => raft_message().prop_map(Message::from),
        4 => pbft_message().prop_map(Message::from),
        1 => forward_message().prop_map(Message::from),
    ]
}

fn messages() -> impl Strategy<Value = Vec<(GroupId, Message)>> {
    prop::collection::vec((any::<u32>().prop_map(GroupId), message()), 0..6)
}

fn sealed(sealer: &mut Sealer, priority: Priority, messages: &[(GroupId, Message)]) -> Sealed {
    for (group, message) in messages {
        sealer.push(priority, *group, message).expect("a few small messages fit");
    }
    sealer.seal(priority)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_sealed_frame_opens_to_the_same_messages(messages in messages(), encrypt: bool, misaligned: bool) {
        let (mut sealer, mut opener) = connection_ends(encrypt);
        let frame = joined(&sealed(&mut sealer, Priority::Bulk, &messages));
        let frame = if misaligned { Bytes::from([&[0], &frame[..]].concat()).slice(1..) } else { frame.into() };
        let mut out = Vec::new();
        let header = opener.open(frame, &mut out).expect("it is authentic");
        prop_assert_eq!(header.messages, messages.len());
        let expected: Vec<_> = messages.into_iter().map(|(group, m)| Opened::new(SELF, group, m)).collect();
        prop_assert_eq!(out, expected);
    }

    #[test]
    fn a_flipped_bit_anywhere_is_refused_and_leaves_nothing(
        messages in messages(), encrypt: bool, place: prop::sample::Index, bit in 0..8u32,
    ) {
        let (mut sealer, mut opener) = connection_ends(encrypt);
        let mut frame = joined(&sealed(&mut sealer, Priority::Urgent, &messages));
        let place = place.index(frame.len());
        frame[place] ^= 1 << bit;
        let mut out = Vec::new();
        prop_assert!(opener.open(frame.into(), &mut out).is_err());
        prop_assert!(out.is_empty());
    }

    #[test]
    fn a_frame_that_was_cut_or_lengthened_is_refused(messages in messages(), place: prop::sample::Index) {
        let (mut sealer, mut opener) = connection_ends(false);
        let mut frame = joined(&sealed(&mut sealer, Priority::Urgent, &messages));
        let cut = frame[..place.index(frame.len())].to_vec();
        prop_assert!(opener.open(cut.into(), &mut Vec::new()).is_err());
        frame.push(0);
        prop_assert!(opener.open(frame.into(), &mut Vec::new()).is_err());
    }

    /// A malicious peer with valid keys can send arbitrary message headers under a valid MAC.
    #[test]
    fn headers_are_read_without_panic_and_have_one_encoding(mut bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        bytes.resize(bytes.len().next_multiple_of(16), 0);
        check_canonical(&bytes)?;
    }

    #[test]
    fn changed_headers_are_read_without_panic_and_have_one_encoding(
        message in message(), changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut headers = codec::HeaderBuffer::new();
        codec::encode(&mut headers, GroupId(1), &message);
        for (place, byte) in changes {
            let place = place.index(headers.len());
            headers[place] = byte;
        }
        check_canonical(&headers)?;
    }

    /// The peer has the keys, so the frames that it alters still have a valid MAC.
    #[test]
    fn a_peer_with_good_keys_can_be_wrong_in_every_byte_without_a_panic(
        messages in messages(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        in_front: bool,
    ) {
        let (mut sealer, mut opener) = connection_ends(false);
        let sealed = sealed(&mut sealer, Priority::Bulk, &messages);
        let front = sealed.parts[0].len();
        let mut frame = joined(&sealed);
        for (place, byte) in changes {
            let place = place.index(if in_front { front } else { frame.len() });
            frame[place] = byte;
        }
        let mut hasher = DirectionKeys::derive(&[7; 32], false).mac_hasher();
        hasher.add(&frame[..32]);
        hasher.add(&frame[HEADER_BYTES..front]);
        frame[32..HEADER_BYTES].copy_from_slice(&hasher.mac());
        let mut out = Vec::new();
        let opened = opener.open(frame.into(), &mut out);
        prop_assert_eq!(opened.map_or(0, |header| header.messages), out.len());
    }

    #[test]
    fn random_bytes_are_not_a_frame(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(connection_ends(false).1.open(bytes.clone().into(), &mut Vec::new()).is_err());
        prop_assert!(connection_ends(true).1.open(bytes.into(), &mut Vec::new()).is_err());
    }

    #[test]
    fn records_read_back(entry in entry(), note in note(), group: u32, numbers: [u64; 3], vote: Option<u8>, reset: bool) {
        let group = GroupId(group);
        let (term, slot, stamp) = (Term(numbers[0]), Slot(numbers[1]), Stamp(numbers[2]));
        for record in [
            Record::Entry { group, entry },
            Record::Pbft { group, note },
            Record::Vote { group, term, vote: vote.map(NodeId) },
            Record::Compaction { group, slot, term, stamp, reset },
        ] {
            let stored = record.clone().store(Ticket(9));
            prop_assert_eq!(stored.ticket, Ticket(9));
            prop_assert_eq!(Record::load(&stored), Ok(record));
        }
    }

    #[test]
    fn damaged_records_are_an_error_and_no_panic(entry in entry(), meta in prop::collection::vec(any::<u8>(), 0..80)) {
        let record = Record::Entry { group: GroupId(1), entry };
        let mut stored = record.clone().store(Ticket(1));
        stored.meta = Meta::new(&meta);
        let loaded = Record::load(&stored);
        prop_assert!(loaded.is_err() || loaded.map(|r| r.store(Ticket(1))) == Ok(stored));
        let mut moved = record.store(Ticket(1));
        moved.place = Slot(moved.place.0 ^ 1);
        prop_assert!(Record::load(&moved).is_err());
    }
}

/// Decodes arbitrary message headers, and checks that whatever is accepted encodes to the same bytes.
fn check_canonical(bytes: &[u8]) -> Result<(), TestCaseError> {
    let mut aligned = codec::HeaderBuffer::new();
    aligned.extend_from_slice(bytes);
    let spare = Body::new(Bytes::from_static(b"spare"));
    let mut rest = &aligned[..];
    if let Ok((group, message)) = codec::decode(&mut rest, &mut std::iter::repeat(spare)) {
        let mut again = codec::HeaderBuffer::new();
        codec::encode(&mut again, group, &message);
        prop_assert_eq!(&again[..], &aligned[..aligned.len() - rest.len()]);
    }
    Ok(())
}

/// A Raft append with `bodies` entries of `len` bytes each.
fn append(bodies: usize, len: usize) -> Message {
    let entry = |i: usize| Entry {
        slot: Slot(i as u64 + 1),
        kind: EntryKind::Batch,
        body: Body::new(Bytes::from(vec![i as u8; len])),
        ..Entry::default()
    };
    let (term, slot) = (Term(1), Slot(0));
    let entries = (0..bodies).map(entry).collect();
    raft::Message::Append { term, prev_slot: slot, prev_term: term, commit: slot, entries, round: 0 }.into()
}

#[test]
fn repeated_missing_or_reordered_frames_close_the_link_but_priorities_may_overtake() {
    let (mut sealer, mut opener) = connection_ends(false);
    let mut out = Vec::new();
    let mut next =
        |priority| Bytes::from(joined(&sealed(&mut sealer, priority, &[(GroupId(1), append(1, 10))])));
    let (bulk_0, bulk_1, bulk_2) = (next(Priority::Bulk), next(Priority::Bulk), next(Priority::Bulk));
    let urgent_0 = next(Priority::Urgent);
    assert!(opener.open(urgent_0, &mut out).is_ok(), "urgent overtakes bulk");
    assert!(opener.open(bulk_0.clone(), &mut out).is_ok());
    let counter = |expected, found| Err(FrameError::Counter { expected, found });
    assert_eq!(opener.open(bulk_0, &mut out), counter(1, 0));
    assert_eq!(opener.open(bulk_2, &mut out), counter(1, 2));
    assert!(opener.open(bulk_1, &mut out).is_ok());
    assert_eq!(out.len(), 3);
}

#[test]
fn a_frame_of_another_link_another_node_or_another_mode_is_refused() {
    let frame = |sealer: &mut Sealer| Bytes::from(joined(&sealer.seal(Priority::Urgent)));
    let (mut sealer, _) = connection_ends(false);
    let keys = |split| DirectionKeys::derive(&[split; 32], false);
    assert_eq!(Opener::new(SELF, keys(8)).open(frame(&mut sealer), &mut Vec::new()), Err(FrameError::Mac));
    let sender = Err(FrameError::Field { field: "sender", found: 3 });
    assert_eq!(Opener::new(NodeId(4), keys(7)).open(frame(&mut sealer), &mut Vec::new()), sender);
    let flags = |found| Err(FrameError::Field { field: "flags", found });
    assert_eq!(connection_ends(true).1.open(frame(&mut sealer), &mut Vec::new()), flags(0));
    assert_eq!(connection_ends(false).1.open(frame(&mut connection_ends(true).0), &mut Vec::new()), flags(1));
}

#[test]
fn bodies_are_references_on_the_way_out_and_slices_of_the_frame_on_the_way_in() {
    let (mut sealer, mut opener) = connection_ends(false);
    let message = append(2, 1000);
    let out = sealed(&mut sealer, Priority::Bulk, &[(GroupId(1), message.clone())]);
    let Message::Raft(raft::Message::Append { entries, .. }) = &message else { unreachable!() };
    assert_eq!(out.parts[1].as_ptr(), entries[0].body.bytes().as_ptr());
    let frame = Bytes::from(joined(&out));
    let mut opened = Vec::new();
    opener.open(frame.clone(), &mut opened).expect("authentic");
    let Message::Raft(raft::Message::Append { entries, .. }) = &opened[0].message else { unreachable!() };
    assert!(frame.as_ptr_range().contains(&entries[1].body.bytes().as_ptr()));
}

#[test]
fn a_short_body_does_not_keep_its_long_frame_in_memory() {
    let (mut sealer, mut opener) = connection_ends(false);
    let messages = [10, 100_000].map(|len| (GroupId(1), append(1, len)));
    let frame = Bytes::from(joined(&sealed(&mut sealer, Priority::Bulk, &messages)));
    let mut opened = Vec::new();
    opener.open(frame.clone(), &mut opened).expect("authentic");
    let is_slice = |opened: &Opened| {
        let Message::Raft(raft::Message::Append { entries, .. }) = &opened.message else { unreachable!() };
        frame.as_ptr_range().contains(&entries[0].body.bytes().as_ptr())
    };
    assert_eq!(opened.iter().map(is_slice).collect::<Vec<_>>(), [false, true]);
}

#[test]
fn a_frame_is_full_at_each_of_its_limits_and_a_message_that_fits_in_none_is_not_taken() {
    let group = GroupId(1);
    let mut sealer = connection_ends(false).0;
    let push = |sealer: &mut Sealer, m: &Message| sealer.push(Priority::Bulk, group, m);
    let half = append(1, FRAME_BYTES_AIM / 2);
    assert_eq!(push(&mut sealer, &half), Ok(()));
    assert_eq!(push(&mut sealer, &half), Err(NotTaken::Full));
    assert_eq!(sealer.seal(Priority::Bulk).messages, 1);
    assert_eq!(push(&mut sealer, &append(1, FRAME_BYTES_AIM * 2)), Ok(()), "alone it may pass the aim");
    assert_eq!(push(&mut sealer, &append(0, 0)), Err(NotTaken::Full));
    sealer.seal(Priority::Bulk);
    let large = push(&mut sealer, &append(1, FRAME_BYTES_MAX));
    assert!(matches!(large, Err(NotTaken::TooLarge { bodies: 1, .. })));
    let many = push(&mut sealer, &append(BODIES_MAX + 1, 1));
    assert!(matches!(many, Err(NotTaken::TooLarge { .. })));
    assert_eq!(push(&mut sealer, &append(BODIES_MAX, 1)), Ok(()));
    assert_eq!(push(&mut sealer, &append(1, 1)), Err(NotTaken::Full));
    sealer.seal(Priority::Bulk);
    (0..MESSAGES_MAX).for_each(|_| assert_eq!(push(&mut sealer, &append(0, 0)), Ok(())));
    assert_eq!(push(&mut sealer, &append(0, 0)), Err(NotTaken::Full));
    assert_eq!(sealer.waiting(Priority::Bulk), MESSAGES_MAX);
}

/// A Byzantine peer can choose a batch's length, and the receiver's log relies on the limit.
#[test]
fn an_oversized_batch_in_any_message_closes_the_link() {
    let opened = |length: usize, way: fn(Body) -> Message| {
        let (mut sealer, mut opener) = connection_ends(false);
        let frame =
            sealed(&mut sealer, Priority::Bulk, &[(GroupId(1), way(Body::new(vec![1; length].into())))]);
        opener.open(joined(&frame).into(), &mut Vec::new()).map(|frame| frame.messages)
    };
    let ways: [fn(Body) -> Message; 4] = [
        |body| pbft::Message::Request { batch: Batch { body, ..Batch::default() } }.into(),
        |body| forward::Message::Batch { batch: Batch { body, ..Batch::default() }, attempt: 1 }.into(),
        |body| pbft::Message::Have { entries: vec![Entry { body, ..Entry::default() }] }.into(),
        |body| {
            let proposal =
                pbft::Proposal { entry: Entry { body, ..Entry::default() }, ..pbft::Proposal::default() };
            pbft::Message::PrePrepare { view: View(0), proposals: vec![proposal], signature: signature(2) }
                .into()
        },
    ];
    for way in ways {
        assert_eq!(opened(BATCH_BYTES_MAX, way), Ok(1));
        let long = codec::CodecError::LongBatch(BATCH_BYTES_MAX + 1);
        assert_eq!(opened(BATCH_BYTES_MAX + 1, way), Err(long.into()));
    }
}

#[test]
fn an_empty_frame_is_a_valid_keepalive() {
    let (mut sealer, mut opener) = connection_ends(false);
    let alive = sealer.seal(Priority::Urgent);
    assert_eq!(alive.bytes, HEADER_BYTES);
    let mut out = Vec::new();
    assert_eq!(opener.open(joined(&alive).into(), &mut out).expect("authentic").messages, 0);
    assert!(out.is_empty());
}

#[test]
fn messages_of_quiescence_keep_their_encoding() {
    use raft::Signal::*;
    let (commit, leader) = (Slot(9), NodeId(2));
    let signals =
        [Quiesce { commit, pinned: true }, Quiesced { commit }, Wake, LeaderAlive { leader }, Claim, Appoint];
    let signals = signals.map(|signal| Message::Raft(raft::Message::Signal { term: Term(5), signal }));
    let status = pbft::Status::at(View(5), commit);
    let idle = [false, true].map(|wants_reply| Message::Pbft(pbft::Message::Idle { status, wants_reply }));
    let line = |message: &Message| {
        let mut headers = codec::HeaderBuffer::new();
        codec::encode(&mut headers, GroupId(7), message);
        to_hex(&headers) + "\n"
    };
    assert_eq!(signals.iter().chain(&idle).map(line).collect::<String>(), include_str!("quiescence.hex"));
}

#[test]
fn messages_of_leases_keep_their_encoding() {
    use raft::Signal::*;
    let asked = crate::base::Instant(9);
    let line = |signal| {
        let mut headers = codec::HeaderBuffer::new();
        codec::encode(
            &mut headers,
            GroupId(7),
            &Message::Raft(raft::Message::Signal { term: Term(5), signal }),
        );
        to_hex(&headers) + "\n"
    };
    let signals = [Lease { asked }, Promise { asked, millis: 150 }, LeaseIndex { id: 9 }];
    assert_eq!(signals.map(line).concat(), include_str!("leases.hex"));
}
