//! Tests HoneyBadgerBFT's `Checkpointer`, which certifies snapshots, compacts the log, transfers state and
//! changes the members. A group of checkpointers runs with simulated stores, and the test takes the place of
//! the consensus core.
//!
//! An *epoch* is one run of the protocol, and here always commits three entries. `Membership::epoch` numbers
//! the memberships instead. A snapshot is *stable* once enough members have signed its digest. To *deal* is
//! to give a membership its threshold keys.

use super::message::{Checkpoint, Stable, Status};
use super::*;
use crate::bft::{Chunk, ChunkRequest, EpochCertificate, Vote};
use crate::{Fetch, Fetched, ReconfigError, RecoveryError, Startup, pbft, registry};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Digest, GROUP_ONE, NodeSet, Ticket};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{Keyring, Signature, SigningKey};
use quorate_core::wire::Record;
use quorate_core::wire::bft::EpochVote;
use quorate_core::wire::honeybadger::first_epoch;
use quorate_core::wire::hop::{SnapshotId, SnapshotMeta};
use quorate_core::wire::members::{Member, MemberId, Members, Membership, ReconfigRequest, Signed};
use quorate_core::wire::{self, Batch, honeybadger};
use std::collections::BTreeMap;
use std::time::Duration;

const OPERATOR_KEY: u8 = 99;

fn key(id: u8) -> SigningKey {
    SigningKey::from_entropy([id; 32])
}
fn member(id: u8) -> Member {
    Member::modelled(NodeId(id), key(id).public())
}
fn dealt(membership: Membership) -> Membership {
    Membership { dealing: Dealing::deal(&membership, &[membership.epoch as u8; 32]), ..membership }
}
fn first_members() -> Membership {
    let (members, operator) = ((1..=4).map(member).collect(), key(OPERATOR_KEY).public());
    dealt(Membership { faulty: 1, operator, members, ..Membership::default() })
}
/// Node 5 has taken the place of node 4.
fn second_members() -> Membership {
    let mut next = Membership { epoch: 1, ..first_members() };
    next.retire(NodeId(4));
    next.admit(MemberId::new(5).unwrap(), member(5));
    dealt(next)
}
/// A request to change to `membership`, signed with the key `signer`.
fn request(membership: Membership, signer: u8) -> Batch {
    let reconfig = ReconfigRequest::immediate(ClusterId::default(), membership);
    Signed::decode(&Signed::new(&reconfig, 1, GROUP_ONE, &key(signer)).bytes()).unwrap()
}
/// The digest of a correct store.
fn state_at(slot: Slot) -> Digest {
    Digest::of(&slot.0.to_le_bytes())
}

/// A checkpoint every 4 slots, and a snapshot every 8.
fn settings() -> Settings {
    let mut settings = registry::tests::settings();
    settings.pbft.sizes = Some(pbft::Sizes {
        window: 0,
        checkpoint_every: 4,
        snapshot_every: 8,
        snapshot_bytes: u64::MAX,
        proposals_max: 1,
        message_bytes_max: 1,
        origin_batches_max: 1,
        cache_entries_max: 1,
    });
    settings
}

/// What survives a restart.
#[derive(Clone, Default)]
struct Disk {
    log: Vec<Record>,
    snapshot: (SnapshotId, Members),
}

struct Replica {
    core: Checkpointer,
    out: Outbox,
    disk: Disk,
    /// The store's position and members.
    applied: (SnapshotId, Members),
    /// A snapshot that is not durable yet.
    writing: Option<(SnapshotId, Members)>,
    events: Vec<Event>,
    is_cut_off: bool,
    has_slow_disk: bool,
    is_corrupt: bool,
}

impl Replica {
    fn start(id: u8, disk: Disk) -> Result<Replica, RecoveryError> {
        let (mut replay, mut out) = (Replay::default(), Outbox::default());
        disk.log.iter().for_each(|record| replay.record(record));
        let seed = &mut || 1;
        let startup = Startup {
            snapshot: disk.snapshot.0,
            snapshot_members: disk.snapshot.1.clone(),
            ..Startup::first(NodeId(id), first_members(), Keyring::new(key(id), []), seed)
        };
        let (core, applied) = (Checkpointer::restore(replay, &settings(), startup)?, disk.snapshot.clone());
        out.enter(GROUP_ONE);
        let (writing, events, is_cut_off, has_slow_disk, is_corrupt) = Default::default();
        Ok(Replica { core, out, disk, applied, writing, events, is_cut_off, has_slow_disk, is_corrupt })
    }

    /// Lets the checkpointer emit its pending output (`settle`), and then plays the consensus core, the log
    /// and the store.
    fn turn(&mut self, now: Instant) {
        self.core.settle(now, &mut self.out);
        while let Some(event) = self.core.next_event() {
            if matches!(event, Event::Compact { .. }) {
                self.core.log_compaction(&mut self.out);
            }
            self.events.push(event);
        }
        self.core.check();
        for record in self.out.records.drain(..) {
            if let Record::Compaction { slot, .. } = record {
                self.disk.log.retain(|older| slot < older.clone().store(Ticket(1)).place);
            }
            self.disk.log.push(record);
        }
        for input in self.store().into_iter().chain(self.transfer()) {
            self.core.input(now, input, &mut self.out);
        }
    }

    /// Simulates the store: applies the commits, and answers the requests for digests and snapshots.
    fn store(&mut self) -> Vec<Input<()>> {
        for entry in self.out.commits.drain(..).map(|commit| commit.entry) {
            self.applied.0 =
                SnapshotId { group: GROUP_ONE, slot: entry.slot, term: entry.term, stamp: entry.stamp };
            if entry.origin.node == OPERATOR {
                assert!(
                    self.applied.1.reconfigure(entry.slot, entry.body.bytes())
                        && self.applied.1.reach(entry.slot)
                );
            }
        }
        let mut inputs = Vec::new();
        for wanted in self.out.digests.drain(..) {
            assert_eq!(wanted.slot, self.applied.0.slot);
            let digest = if self.is_corrupt { Digest([1; 32]) } else { state_at(wanted.slot) };
            inputs.push(Input::Digested { slot: wanted.slot, digest });
            self.writing = wanted.keep.then(|| self.applied.clone()).or(self.writing.take());
        }
        if let Some(snapshot) = self.writing.take_if(|_| !self.has_slow_disk) {
            inputs.push(Input::Snapshotted { slot: snapshot.0.slot, bytes: 1 });
            self.disk.snapshot = snapshot;
        }
        inputs
    }

    /// Simulates state transfer. A snapshot travels as one chunk: its digest, its term and its members.
    fn transfer(&mut self) -> Vec<Input<()>> {
        let (SnapshotId { slot, term, stamp, .. }, members) = self.disk.snapshot.clone();
        let digest = if self.is_corrupt { Digest([1; 32]) } else { state_at(slot) };
        let body = Body::new([&digest.0[..], &term.0.to_le_bytes(), &members.bytes()].concat().into());
        let mut inputs = Vec::new();
        for ship in self.out.ships.drain(..) {
            let chunk =
                Fetched::Chunk { slot, term, stamp, offset: 0, total: body.len() as u64, body: body.clone() };
            let is_here = matches!(ship.fetch, Fetch::Ranges { slot: wanted, .. } if wanted == slot);
            inputs.push(Input::Fetched { job: ship.job, found: if is_here { chunk } else { Fetched::Gone } });
        }
        for install in self.out.installs.drain(..) {
            let (slot, term, stamp, bytes) =
                (install.slot, install.term, install.stamp, install.body.bytes());
            if bytes[..40] != [&install.certified.unwrap().digest.0[..], &term.0.to_le_bytes()].concat() {
                inputs.push(Input::Poisoned { slot });
                continue;
            }
            self.applied =
                (SnapshotId { group: GROUP_ONE, slot, term, stamp }, Members::decode(&bytes[40..]).unwrap());
            self.disk.snapshot = self.applied.clone();
            let meta = SnapshotMeta { members: Body::new(bytes.slice(40..)), settled: Vec::new() };
            inputs.push(Input::Installed { slot, term, stamp, bytes: 1, meta });
        }
        inputs
    }

    fn faults(&self) -> Vec<(u8, FaultKind)> {
        self.out.faults.iter().map(|fault| (fault.peer.0, fault.kind.clone())).collect()
    }
}

struct Group {
    now: Instant,
    replicas: BTreeMap<u8, Replica>,
    /// The messages of each round that are under way. The length is the network's delay.
    in_flight: std::collections::VecDeque<Vec<(u8, u8, wire::Message)>>,
}

impl Group {
    fn new() -> Group {
        let replicas = (1..=4).map(|id| (id, Replica::start(id, Disk::default()).unwrap())).collect();
        Group { now: Instant::ZERO, replicas, in_flight: Default::default() }
    }
    fn at(&mut self, id: u8) -> &mut Replica {
        self.replicas.get_mut(&id).unwrap()
    }
    fn restart(&mut self, id: u8) {
        *self.at(id) = Replica::start(id, self.at(id).disk.clone()).unwrap();
    }
    fn compacted_slots(&self) -> Vec<u64> {
        self.replicas.values().map(|replica| replica.core.compacted().0).collect()
    }
    fn memberships(&self) -> Vec<u64> {
        self.replicas.values().map(|replica| replica.core.membership().epoch).collect()
    }

    /// These replicas commit an epoch of three entries, the last of which is `last` or empty.
    fn decide(&mut self, ids: &[u8], last: Option<&Batch>) {
        for id in ids {
            let Replica { core, out, .. } = self.at(*id);
            let term = Term(core.position().next_epoch);
            for batch in [Some(&Batch::default()), Some(&Batch::default()), last] {
                let mut entry = Entry { term, slot: core.position().slot.next(), ..Entry::default() };
                if let Some(batch) = batch {
                    (entry.kind, entry.origin, entry.body) =
                        (EntryKind::Batch, batch.origin, batch.body.clone());
                }
                core.commit(entry, out);
            }
        }
        self.run(8);
    }
    /// The replicas `ids` commit `count` epochs.
    fn epochs(&mut self, ids: &[u8], count: usize) {
        (0..count).for_each(|_| self.decide(ids, None));
    }

    /// Runs rounds of 50 ms. In each, every replica takes a turn and the messages that are due arrive.
    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.now = self.now.after(Duration::from_millis(50));
            let (now, mut mail) = (self.now, Vec::new());
            for (id, replica) in &mut self.replicas {
                replica.turn(now);
                for send in replica.out.sends.drain(..).filter(|_| !replica.is_cut_off) {
                    let to: NodeSet = match send.to {
                        Target::One(peer) => [peer].into_iter().collect(),
                        Target::Others => replica.core.membership().nodes(),
                    };
                    mail.extend(
                        to.iter().filter(|to| to.0 != *id).map(|to| (*id, to.0, send.message.clone())),
                    );
                }
            }
            self.in_flight.push_back(mail);
            let arrived = self.in_flight.pop_front().unwrap();
            arrived.into_iter().for_each(|(from, to, message)| self.deliver(from, to, message));
        }
    }
    fn deliver(&mut self, from: u8, to: u8, message: impl Into<wire::Message>) {
        let wire::Message::HoneyBadger(honeybadger::Message::Checkpointing { body }) = message.into() else {
            panic!()
        };
        if let Some(replica) = self.replicas.get_mut(&to).filter(|replica| !replica.is_cut_off) {
            replica.core.receive(self.now, NodeId(from), &body, &mut replica.out);
        }
    }
    /// Runs a few rounds, and checks that no replica has a timer left.
    fn assert_silent(&mut self) {
        self.run(8);
        assert!(self.replicas.values().all(|replica| replica.core.deadline().is_none()));
    }
}

const ALL: &[u8] = &[1, 2, 3, 4];

#[test]
fn the_log_is_compacted_at_the_end_of_an_epoch_once_the_snapshot_is_durable_and_stable() {
    let mut group = Group::new();
    (group.at(3).has_slow_disk, group.at(4).is_cut_off) = (true, true);
    group.epochs(ALL, 3);
    assert_eq!(group.compacted_slots(), [9, 9, 0, 0]);
    assert_eq!(group.at(1).events, [Event::Compact { slot: Slot(9), next_epoch: 4 }]);
    (group.at(3).has_slow_disk, group.at(4).is_cut_off) = (false, false);
    group.at(1).core.help(NodeId(4));
    group.assert_silent();
    assert_eq!(group.compacted_slots(), [9; 4]);
}

#[test]
fn entries_stay_for_a_lagging_peer_until_it_has_them_or_is_silent_or_the_disk_is_full() {
    let mut group = Group::new();
    let compacted = |group: &mut Group| {
        [1, 2, 3, 4].map(|id| {
            let compacted_slot =
                |record: &Record| if let Record::Compaction { slot, .. } = record { slot.0 } else { 0 };
            group.at(id).disk.log.iter().map(compacted_slot).max().unwrap()
        })
    };
    ALL.iter().for_each(|id| group.at(*id).core.retain_for(Instant::ZERO, NodeId(5)));
    group.epochs(ALL, 6);
    assert_eq!((group.compacted_slots(), compacted(&mut group)), (vec![18; 4], [0; 4]));
    group.at(1).core.note_progress(NodeId(5), 4);
    group.at(2).core.set_log_space(crate::LogSpace::Little);
    group.restart(3);
    assert_eq!(group.compacted_slots(), [18; 4]);
    group.run(1);
    assert_eq!(compacted(&mut group), [9, 18, 18, 0]);
    assert!(group.at(4).core.deadline().is_some());
    group.run(160);
    assert_eq!(compacted(&mut group), [18; 4]);
}

#[test]
fn a_replica_takes_no_second_snapshot_before_the_first_is_stable() {
    let mut group = Group::new();
    group.at(4).is_cut_off = true;
    group.epochs(ALL, 6);
    assert_eq!([1, 4].map(|id| group.at(id).disk.snapshot.0.slot.0), [18, 9]);
}

#[test]
fn a_replica_with_another_state_reports_itself_and_keeps_its_log() {
    let mut group = Group::new();
    group.at(2).is_corrupt = true;
    group.epochs(ALL, 3);
    assert_eq!(group.compacted_slots(), [9, 0, 9, 9]);
    assert!(group.at(2).faults().contains(&(2, FaultKind::StateDiverges { slot: Slot(9) })));
    assert_eq!(group.at(1).faults(), []);
}

#[test]
fn a_snapshot_becomes_stable_after_all_have_lost_their_signatures() {
    let mut group = Group::new();
    ALL.iter().for_each(|id| group.at(*id).is_cut_off = true);
    group.epochs(ALL, 3);
    ALL.iter().for_each(|id| group.restart(*id));
    assert_eq!((group.compacted_slots(), group.at(1).core.position().next_epoch), (vec![0; 4], 4));
    group.assert_silent();
    assert_eq!(group.compacted_slots(), [9; 4]);
    let without_snapshot = Disk { snapshot: Default::default(), ..group.at(1).disk.clone() };
    assert!(matches!(Replica::start(1, without_snapshot), Err(RecoveryError::Snapshot { .. })));
}

/// Node 4 misses seven epochs. Node 1 sends it a corrupt state, so it reports node 1 and downloads the state
/// from another peer.
#[test]
fn a_lagging_replica_leaves_a_false_source_and_resumes_after_the_certified_epoch() {
    let mut group = Group::new();
    group.at(4).is_cut_off = true;
    group.epochs(&[1, 2, 3], 7);
    // After the restart, the signatures on the stable checkpoint can only come from the logs.
    ALL.iter().for_each(|id| group.restart(*id));
    group.at(1).is_corrupt = true;
    group.run(40);
    let position = Position { slot: Slot(18), stamp: Stamp::ZERO, next_epoch: 7 };
    assert_eq!(group.at(4).events[0], Event::Installed { position, settled: Vec::new() });
    assert_eq!(group.at(4).faults(), [(1, FaultKind::PoisonedState { slot: Slot(18) })]);
    assert_eq!(group.compacted_slots(), [18; 4]);
    group.assert_silent();
}

#[test]
fn a_download_ends_although_each_round_trip_takes_ten_seconds() {
    let mut group = Group::new();
    group.at(4).is_cut_off = true;
    group.epochs(&[1, 2, 3], 7);
    ALL.iter().for_each(|id| group.restart(*id));
    group.in_flight.resize(100, Vec::new());
    group.run(2000);
    assert_eq!(group.compacted_slots(), [18; 4]);
}

#[test]
fn an_offer_needs_the_signatures_of_more_than_f_members_on_its_epoch_and_state() {
    let mut group = Group::new();
    let checkpoint = Checkpoint { term: Term(3), state: Vote { slot: Slot(9), digest: state_at(Slot(9)) } };
    let signed = |ids: &[u8]| {
        ids.iter().map(|id| (NodeId(*id), key(*id).sign_hybrid(&checkpoint.signed(GROUP_ONE)))).collect()
    };
    for (checkpoint, signers) in
        [(checkpoint, &[1][..]), (checkpoint, &[1, 5]), (Checkpoint { term: Term(4), ..checkpoint }, &[1, 2])]
    {
        group.deliver(1, 4, Message::Stable(Stable { checkpoint, signatures: signed(signers) }));
    }
    assert_eq!(group.at(4).faults(), vec![(1, FaultKind::BadSignature); 3]);
    group.assert_silent();
    let twice = Message::Stable(Stable { checkpoint, signatures: signed(&[1, 1]) });
    assert_eq!(Message::decode(twice.encode().bytes()), None);
    group.deliver(1, 4, Message::Stable(Stable { checkpoint, signatures: signed(&[1, 2]) }));
    group.run(8);
    assert!(group.at(4).core.deadline().is_some());
}

#[test]
fn a_membership_begins_once_a_quorum_has_the_snapshot_and_a_new_member_downloads_it() {
    let mut group = Group::new();
    (group.at(2).has_slow_disk, group.at(3).has_slow_disk) = (true, true);
    group.decide(ALL, Some(&request(second_members(), OPERATOR_KEY)));
    assert_eq!(group.memberships(), [0; 4]);
    assert!(group.at(1).core.is_fenced() && group.at(1).events.is_empty());
    // The epoch votes that were sent so far are lost with the restart.
    group.restart(1);
    group.at(2).has_slow_disk = false;
    group.run(20);
    assert_eq!(group.memberships(), [1; 4]);
    let position = Position { slot: Slot(3), stamp: Stamp::ZERO, next_epoch: first_epoch(1) };
    assert_eq!(group.at(3).events, [Event::Reconfigured { position }]);
    assert!(group.at(3).core.dealt().is_some() && group.at(4).core.dealt().is_none());

    group.replicas.insert(5, Replica::start(5, Disk::default()).unwrap());
    assert!(group.at(5).core.dealt().is_none());
    group.run(40);
    assert_eq!((group.at(5).core.position(), group.at(5).core.dealt().is_some()), (position, true));
    group.at(3).has_slow_disk = false;
    group.epochs(&[1, 2, 3, 5], 5);
    assert_eq!(group.compacted_slots(), [18, 18, 18, 3, 18]);
    [1, 2, 3, 5].into_iter().for_each(|id| group.restart(id));
    assert_eq!(group.memberships(), [1; 5]);
    group.assert_silent();
    assert!(group.replicas.values().all(|replica| replica.faults().is_empty()));
}

#[test]
fn a_replica_that_slept_through_changes_follows_the_certificates_and_so_does_a_client() {
    let mut group = Group::new();
    group.at(4).is_cut_off = true;
    let mut rotated = Membership { epoch: 2, ..first_members() };
    rotated.members[0].signing_key = key(11).public();
    group.at(1).core.hold(key(11));
    for next in [Membership { epoch: 1, ..first_members() }, rotated] {
        group.decide(&[1, 2, 3], Some(&request(dealt(next), OPERATOR_KEY)));
    }
    assert!(group.at(1).core.dealt().is_some(), "its shares are encrypted to its next key");
    group.epochs(&[1, 2, 3], 1);
    group.restart(4);
    group.run(60);
    assert_eq!(group.at(4).core.position(), group.at(1).core.position());
    assert_eq!((group.memberships(), group.compacted_slots()), (vec![2; 4], vec![9; 4]));

    group.deliver(64, 4, certificate_request(0));
    let (later, Replica { core, out, .. }) = (group.now.after(Duration::from_secs(1)), group.at(4));
    core.settle(later, out);
    let shown =
        out.sends.iter().map(|send| certificate_in(&send.message).map(|shown| shown.membership.epoch));
    assert_eq!(shown.collect::<Vec<_>>(), [Some(1), Some(2)]);
}

#[test]
fn a_certificate_needs_a_quorum() {
    let (mut group, vote) = (Group::new(), Vote { slot: Slot(3), digest: state_at(Slot(3)) });
    let mut certificate = EpochCertificate::unsigned(vote, second_members());
    for (signer, epoch) in [(2, 0), (3, 0), (4, 1)] {
        certificate.signatures.push((NodeId(signer), key(signer).sign(&certificate.signed(GROUP_ONE))));
        group.deliver(2, 1, Message::Certificate(certificate.clone()));
        assert_eq!(group.at(1).core.membership().epoch, epoch);
    }
}

#[test]
fn a_request_needs_the_operators_signature_and_keys_for_its_own_members() {
    let mut group = Group::new();
    let validate =
        |group: &mut Group, next, signer| group.at(1).core.validate_reconfig(&request(next, signer));
    let with = |dealing| Membership { dealing, ..second_members() };
    assert_eq!(validate(&mut group, second_members(), OPERATOR_KEY), Ok(()));
    assert_eq!(validate(&mut group, second_members(), 1), Err(ReconfigError::Unsigned { epoch: 0 }));
    assert_eq!(validate(&mut group, with(None), OPERATOR_KEY), Err(ReconfigError::Undealt));
    assert_eq!(
        validate(&mut group, with(first_members().dealing), OPERATOR_KEY),
        Err(ReconfigError::Undealt)
    );
    let forgetful = Membership { retired: NodeSet::default(), ..second_members() };
    assert_eq!(
        validate(&mut group, forgetful, OPERATOR_KEY),
        Err(ReconfigError::Returns { node: NodeId(4) })
    );
    group.decide(&[1], Some(&request(second_members(), OPERATOR_KEY)));
    assert_eq!(
        validate(&mut group, second_members(), OPERATOR_KEY),
        Err(ReconfigError::UnderWay { boundary: Slot(3) })
    );
    group.decide(&[2, 3], Some(&request(second_members(), OPERATOR_KEY)));
    assert_eq!(
        validate(&mut group, second_members(), OPERATOR_KEY),
        Err(ReconfigError::Epoch { found: 1, known: 1 })
    );
}

#[test]
fn messages_keep_their_encoding_and_no_truncation_is_misread() {
    let (vote, signature) = (Vote { slot: Slot(9), digest: Digest([7; 32]) }, Signature([5; 64]));
    let (checkpoint, signatures) = (Checkpoint { term: Term(3), state: vote }, vec![(NodeId(2), signature)]);
    let body = Body::new(vec![1, 0, 0, 0].into());
    let messages = [
        Message::Status(Status { membership: 2, slot: Slot(9) }),
        Message::Checkpoint(checkpoint, signature.into()),
        Message::Stable(Stable { checkpoint, signatures: vec![(NodeId(2), signature.into())] }),
        Message::EpochVote((
            EpochVote { epoch: 1, vote, members: Digest([8; 32]), signature },
            Default::default(),
        )),
        Message::Certificate(EpochCertificate {
            vote,
            membership: second_members(),
            signatures,
            cosignatures: Vec::new(),
        }),
        Message::ChunkRequest(ChunkRequest { slot: Slot(9), offset: 1, round: 2, ranges: body.clone() }),
        Message::Chunk(Chunk { round: 2, slot: Slot(9), stamp: Stamp(4), offset: 1, total: 5, body }),
    ];
    let text: String = messages.iter().map(|message| to_hex(message.encode().bytes()) + "\n").collect();
    assert_eq!(text, include_str!("messages.hex"));
    for message in messages {
        let bytes = message.encode().bytes().clone();
        assert_eq!(Message::decode(&bytes), Some(message));
        for cut in (0..bytes.len()).map(|end| bytes.slice(..end)) {
            assert!(Message::decode(&cut).is_none_or(|shorter| *shorter.encode().bytes() == cut));
        }
    }
}
