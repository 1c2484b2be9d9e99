//! Tests HoneyBadgerBFT's encodings of messages, log records, steps and proposals: they match the fixture
//! `formats.hex`, round-trip, and are unique. A *step* is one message within an epoch (one run of the
//! protocol).

use super::{Bits, Content, Message, Proposal, Shard, Vote};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Body, Digest, GroupId, NodeId, NodeSet, Origin, Slot, Stamp, Term, Ticket};
use quorate_core::crypto::Signature;
use quorate_core::crypto::threshold::Share;
use quorate_core::wire::honeybadger::{self as wire, Note};
use quorate_core::wire::{Batch, Entry, EntryKind, Record, codec};

const GROUP: GroupId = GroupId(7);

fn body() -> Body {
    Body::new(b"body"[..].into())
}

fn batch() -> Batch {
    let origin = Origin { node: NodeId(2), lane: 1, boot: 3 };
    Batch {
        origin,
        sequence: 5,
        min_pending: 4,
        signature: Signature([6; 64]),
        body: body(),
        ..Batch::default()
    }
}

fn entry() -> Entry {
    let (Batch { origin, sequence, min_pending, body, .. }, kind) = (batch(), EntryKind::Batch);
    Entry {
        term: Term(8),
        slot: Slot(9),
        stamp: Stamp(10),
        kind,
        origin,
        sequence,
        min_pending,
        memory_mib_max: 11,
        body,
    }
}

fn messages() -> Vec<quorate_core::wire::Message> {
    let all = [
        wire::Message::Step { epoch: 8, payload: body() },
        wire::Message::Status { next: 8, begun: 9, wants_reply: true },
        wire::Message::Resend { epoch: 8, delivered: NodeSet(6) },
        wire::Message::Request { batch: batch() },
        wire::Message::ReadQuery { boot: 3, id: 4 },
        wire::Message::ReadReply { boot: 3, id: 4, voted: 8 },
        wire::Message::Fetch { from: Slot(9), wants_bodies: true },
        wire::Message::Entries { entries: vec![entry(), Entry::default()], is_last: true },
        wire::Message::Digests { from: Slot(9), digests: body() },
        wire::Message::Checkpointing { body: body() },
    ];
    all.map(Into::into).into()
}

fn records() -> Vec<Record> {
    let (place, epoch) = (Slot(9), 8);
    let all = [
        Note::Proposed { place, epoch, proposal: body() },
        Note::Sent { place, epoch, payload: body() },
        Note::Retired { place, epoch },
        Note::Decided { entry: entry() },
        Note::Checkpointing { slot: place, body: body() },
    ];
    all.map(|note| Record::HoneyBadger { group: GROUP, note }).into()
}

fn steps() -> Vec<Message> {
    let shard = Shard { root: Digest([1; 32]), branch: vec![Digest([2; 32])], bytes: body().bytes().clone() };
    let all = [
        Content::Value(shard.clone()),
        Content::Echo(shard),
        Content::Ready(Digest([1; 32])),
        Content::Vote(4, Vote::Estimate(true)),
        Content::Vote(4, Vote::Accepted(false)),
        Content::Vote(5, Vote::Confirmed(Bits::Only(true))),
        Content::Vote(5, Vote::Confirmed(Bits::Both)),
        Content::Vote(5, Vote::Coin(Share([3; 48]))),
        Content::Decided(true),
        Content::Decrypt(Share([3; 48])),
    ];
    all.map(|content| Message { proposer: NodeId(2), content }).into()
}

fn proposal() -> Proposal {
    Proposal { clock: Stamp(10), memory_mib_max: 11, batches: vec![batch()] }
}

fn headers(message: &quorate_core::wire::Message) -> codec::HeaderBuffer {
    let mut headers = codec::HeaderBuffer::new();
    codec::encode(&mut headers, GROUP, message);
    headers
}

/// Each prefix of `bytes`, and `bytes` with each single byte changed.
fn damaged(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flipped = |at: usize| [&bytes[..at], &[bytes[at] ^ 0x82], &bytes[at + 1..]].concat();
    (0..bytes.len()).flat_map(move |at| [bytes[..at].to_vec(), flipped(at)])
}

#[test]
fn the_encodings_match_the_fixture() {
    let mut all: Vec<Vec<u8>> = messages().iter().map(|message| headers(message).to_vec()).collect();
    for stored in records().into_iter().map(|record| record.store(Ticket(1))) {
        all.push([&[stored.kind as u8], stored.meta.bytes()].concat());
    }
    all.extend(steps().iter().map(|step| step.encode().bytes().to_vec()));
    all.push(proposal().encode().to_vec());
    let line = |bytes: &Vec<u8>| to_hex(bytes) + "\n";
    assert_eq!(all.iter().map(line).collect::<String>(), include_str!("formats.hex"));
}

#[test]
fn messages_and_records_round_trip_and_have_one_encoding() {
    for message in messages() {
        let (encoded, mut bodies) = (headers(&message), Vec::new());
        assert!(encoded.len() <= codec::headers_bound(&message));
        codec::for_each_body(&message, |body| bodies.push(body.clone()));
        let decode = |bytes: &[u8]| {
            let mut aligned = codec::HeaderBuffer::new();
            aligned.extend_from_slice(bytes);
            codec::decode(&mut &aligned[..], &mut bodies.clone().into_iter()).ok()
        };
        assert_eq!(decode(&encoded), Some((GROUP, message.clone())));
        assert!(damaged(&encoded).all(|bytes| decode(&bytes) != Some((GROUP, message.clone()))));
    }
    for record in records() {
        assert_eq!(Record::load(&record.clone().store(Ticket(1))), Ok(record));
    }
}

#[test]
fn steps_and_proposals_round_trip_and_have_one_encoding() {
    for step in steps() {
        assert_eq!(Message::decode(&step.encode()).as_ref(), Some(&step));
        for payload in damaged(step.encode().bytes()).map(|bytes| Body::new(bytes.into())) {
            assert!(Message::decode(&payload).is_none_or(|other| other.encode() == payload));
        }
    }
    assert_eq!(Proposal::decode(proposal().encode()), Some(proposal()));
    for bytes in damaged(&proposal().encode()) {
        assert!(Proposal::decode(bytes.clone().into()).is_none_or(|other| other.encode() == bytes));
    }
    let crowded =
        Proposal { batches: vec![batch(); super::proposal::PROPOSAL_BATCHES_MAX + 1], ..proposal() };
    assert_eq!(Proposal::decode(crowded.encode()), None);
}
