//! Tests how PBFT replicas help a lagging peer to catch up. A request that a Byzantine replica can repeat at
//! will must not cost a correct replica more than it costs the attacker.

use super::super::{Options, Setup};
use super::*;
use crate::{Input, Protocol};
use quorate_core::base::{GROUP_ONE, Stamp, View};
use quorate_core::crypto::{Keyring, Signature};
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::{EpochCertificate, Status};

const ATTACKER: NodeId = NodeId(3);

/// Replica `me` of four, in a view in which `slots` slots are assigned empty values.
fn replica(me: u8, slots: u64) -> (Pbft, Outbox) {
    let members = (1..=4).map(NodeId).collect();
    let options = Options { sign_pre_prepares: false, ..Options::default() };
    let keys = Keyring::modelled(NodeId(me), members);
    let (cluster, start_epoch, state) = Default::default();
    let (group, me, boot) = (GROUP_ONE, NodeId(me), 1);
    let mut replica = Pbft::new(
        Setup { cluster, group, me, members, boot, options, keys, start_epoch, state },
        Instant::ZERO,
    );
    let mut out = Outbox::default();
    out.enter(GROUP_ONE);
    for slot in 1..=slots {
        let entry = Entry { slot: Slot(slot), stamp: Stamp(1), ..Entry::default() };
        let proposals = vec![Proposal { entry, ..Proposal::default() }];
        let message = Message::PrePrepare { view: View(0), proposals, signature: Signature::NONE };
        match replica.is_primary() {
            true => assert!(replica.assign(Default::default()).is_ok()),
            false => replica.step(Instant::ZERO, Input::Receive { from: NodeId(1), message }, &mut out),
        }
    }
    replica.settle(Instant::ZERO, &mut out);
    out.sends.clear();
    (replica, out)
}

/// Sends the attacker's status, which claims that it has executed nothing. Returns how many messages of the
/// answer match `is_match`.
fn send_status(replica: &mut Pbft, now: Instant, out: &mut Outbox, is_match: fn(&Message) -> bool) -> usize {
    let message = Message::Status(Status { bodies: true, ..Status::at(View(0), Slot::ZERO) });
    replica.step(now, Input::Receive { from: ATTACKER, message }, out);
    count(out, is_match)
}
/// Drains the sent messages, and returns how many match `is_match`.
fn count(out: &mut Outbox, is_match: fn(&Message) -> bool) -> usize {
    let is_match = |send: &crate::Send| match &send.message {
        quorate_core::wire::Message::Pbft(message) => is_match(message),
        _ => false,
    };
    out.sends.drain(..).filter(is_match).count()
}
/// Reports that the connection to the attacker was lost. Returns how many of the resent messages match
/// `is_match`.
fn lose_connection(
    replica: &mut Pbft,
    now: Instant,
    out: &mut Outbox,
    is_match: fn(&Message) -> bool,
) -> usize {
    replica.step(now, Input::Lost { peer: ATTACKER }, out);
    count(out, is_match)
}

#[test]
fn votes_are_resent_after_a_pause_or_once_after_a_reconnection() {
    let is_vote = |message: &Message| matches!(message, Message::Prepare { .. });
    let (mut replica, mut out) = replica(2, 3);
    let (soon, later) =
        (Instant::ZERO.after(Duration::from_millis(6)), Instant::ZERO.after(Duration::from_millis(60)));
    assert_eq!(send_status(&mut replica, Instant::ZERO, &mut out, is_vote), 1);
    assert_eq!(send_status(&mut replica, soon, &mut out, is_vote), 0);
    assert_eq!(lose_connection(&mut replica, soon, &mut out, is_vote), 1);
    assert_eq!(lose_connection(&mut replica, soon, &mut out, is_vote), 0);
    assert_eq!(send_status(&mut replica, later, &mut out, is_vote), 1);
}

/// The attacker reports each of these slots as executed. An answer covers 256 slots, and the next is sent at
/// once only if the attacker has moved beyond the previous one.
#[test]
fn the_rest_of_a_long_answer_comes_without_a_pause_but_only_once() {
    let (mut replica, mut out) = replica(2, 0);
    for slot in (1..=1600).map(Slot) {
        for from in [1, 4].map(NodeId) {
            let entries = vec![Entry { slot, stamp: Stamp(1), ..Entry::default() }];
            replica.on_decided(Instant::ZERO, from, entries, Vec::new(), &mut out);
        }
    }
    assert_eq!(replica.executed, Slot(1600));
    replica.checkpoints.compacted = Slot(1600);
    let answers = [0, 255, 256, 256, 0, 1280, 1280].map(|executed| {
        let message = Message::Status(Status::at(View(0), Slot(executed)));
        replica.step(Instant::ZERO, Input::Receive { from: ATTACKER, message }, &mut out);
        count(&mut out, |message| matches!(message, Message::Decided { .. }))
    });
    assert_eq!(answers, [1, 0, 1, 0, 0, 1, 0]);
}

/// `compacted_after` takes a snapshot's slot, the bytes logged since the previous snapshot, and the last slot
/// that the peer has executed. It returns the slot up to which the log is then compacted.
#[test]
fn the_log_is_kept_for_a_lagging_peer_within_limits() {
    let (mut replica, mut out) = replica(2, 0);
    let mut compacted_after = |snapshot, bytes, executed| {
        replica
            .peers
            .hear(ATTACKER, PeerStatus { executed: Slot(executed), lags: true, ..PeerStatus::default() });
        (replica.checkpoints.stable.slot, replica.checkpoints.bytes) = (Slot(snapshot), bytes);
        replica.checkpoints.keep(Slot(snapshot), replica.options.snapshot_every);
        replica.snapshotted(Slot(snapshot), if snapshot <= 21 { 1 } else { 1 << 30 }, &mut out);
        assert_eq!(replica.shippable(), Some(Slot(snapshot)));
        replica.checkpoints.compacted.0
    };
    (1..=20).for_each(|snapshot| assert_eq!(compacted_after(snapshot, 1, 0), snapshot.saturating_sub(16)));
    assert_eq!(
        [compacted_after(21, 256 << 20, 0), compacted_after(21, 0, 19), compacted_after(21, 0, 21)],
        [18, 19, 21]
    );
    // The log may be twice the state's 1 GiB, which covers 20 intervals of 100 MiB.
    (22..=50)
        .for_each(|snapshot| assert_eq!(compacted_after(snapshot, 100 << 20, 21), 21.max(snapshot - 20)));
}

#[test]
fn repeated_reconnections_do_not_resend_all_open_slots_each_time() {
    let is_proposal = |message: &Message| matches!(message, Message::PrePrepare { .. });
    let (mut replica, mut out) = replica(1, 3);
    assert_eq!(send_status(&mut replica, Instant::ZERO, &mut out, is_proposal), 0, "they are on their way");
    assert_eq!(lose_connection(&mut replica, Instant::ZERO, &mut out, is_proposal), 1);
    assert_eq!(lose_connection(&mut replica, Instant::ZERO, &mut out, is_proposal), 0);
    let later = Instant::ZERO.after(replica.repeat_after());
    assert_eq!(lose_connection(&mut replica, later, &mut out, is_proposal), 1);
}

#[test]
fn a_checkpoint_is_signed_once_per_key() {
    let (mut replica, mut out) = replica(2, 0);
    let vote = Vote { slot: Slot(512), digest: Digest([5; 32]) };
    let mut say = |replica: &mut Pbft| {
        replica.send_checkpoint(Target::Others, vote, &mut out);
        out.sends.pop().expect("it is said").message
    };
    let first = say(&mut replica);
    replica.keys = Keyring::modelled(ATTACKER, replica.member_set());
    assert_eq!(say(&mut replica), first, "nobody signs again");
    replica.checkpoints.retain(replica.member_set());
    assert_ne!(say(&mut replica), first, "another epoch, another key");
}

#[test]
fn the_same_epoch_certificates_are_resent_after_a_pause_and_later_ones_at_once() {
    let (mut replica, mut out) = replica(2, 0);
    for epoch in 1..=12 {
        let membership = Membership { epoch, ..Membership::default() };
        let signatures = vec![(ATTACKER, Signature::NONE)];
        replica.remember(EpochCertificate {
            vote: Vote::default(),
            membership,
            signatures,
            cosignatures: Vec::new(),
        });
    }
    let mut shown = |now: Instant, epoch: u64| {
        replica.send_epoch_certificates(now, ATTACKER, epoch, &mut out);
        count(&mut out, |message| matches!(message, Message::EpochCertificate(_)))
    };
    assert_eq!([0, 0, 8, 8].map(|epoch| shown(Instant::ZERO, epoch)), [8, 0, 4, 0]);
    assert_eq!(shown(Instant::ZERO.after(Options::default().status_every), 0), 8);
}

#[test]
fn a_replica_far_behind_fetches_many_messages_per_round_trip_even_if_a_peer_withholds_values() {
    for withholder in [None, Some(ATTACKER)] {
        let mut replicas = [1, 2, 3, 4].map(|me| replica(me, 0));
        for (index, (replica, out)) in replicas.iter_mut().enumerate() {
            replica.options.message_bytes_max = 16;
            for (slot, from) in
                (1..=2000).filter(|_| index < 3).flat_map(|slot| [(Slot(slot), 1), (Slot(slot), 2)])
            {
                let entry = Entry {
                    slot,
                    stamp: Stamp(1),
                    body: quorate_core::base::Body::new(vec![7; 10].into()),
                    ..Entry::default()
                };
                replica.on_decided(Instant::ZERO, NodeId(from), vec![entry], Vec::new(), out);
            }
        }
        // 2,000 messages in 100 round trips.
        for now in (0..200).map(|hop| Instant::ZERO.after(Duration::from_millis(100 * hop))) {
            let sends =
                replicas.each_mut().map(|(replica, out)| (replica.me, std::mem::take(&mut out.sends)));
            for (replica, out) in &mut replicas {
                for (from, send) in
                    sends.iter().flat_map(|(from, sends)| sends.iter().map(|send| (*from, send)))
                {
                    let quorate_core::wire::Message::Pbft(message) = send.message.clone() else { panic!() };
                    if send.to == Target::One(replica.me)
                        && (Some(from) != withholder || !matches!(message, Message::Have { .. }))
                    {
                        replica.step(now, Input::Receive { from, message }, out);
                    }
                }
                replica.step(now, Input::Applied { slot: replica.executed }, out);
                replica.step(now, Input::Timeout, out);
                replica.settle(now, out);
                assert!(out.faults.is_empty(), "{:?}", out.faults);
            }
        }
        assert_eq!(replicas[3].0.executed, Slot(2000), "{withholder:?}");
    }
}
