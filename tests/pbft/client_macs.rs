//! Tests PBFT with clients that authenticate their batches with one MAC per replica
//! (`group.client_auth = "mac"`), and the attacks that this allows. In the *big MAC* attack, a client's MACs
//! are valid for the primary but not for the backups. A client that causes such trouble must sign its batches
//! from then on.
//!
//! The tests use `Group` from `clients`: `run` delivers all messages, and `wait` lets time pass. `batch(n)`
//! is the client's signed batch with sequence number n.

use super::clients::{CLIENT, Group, LONG, REPLICAS, batch, batch_of, key};
use quorate_consensus::{FaultKind, Input, RefusalKind, pbft};
use quorate_core::base::{Body, GROUP_ONE, NodeId, Prng, Stamp, View};
use quorate_core::crypto::{Keyring, Signature};
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Message, Proposal, signed_batch};
use quorate_sim::{Fault, Faults, Options, ProtocolName};
use std::time::Duration;

fn group() -> Group {
    Group::with(&pbft::Options { client_macs: true, ..pbft::Options::default() })
}

/// A batch with neither a signature nor MACs. The primary accepts it from the client's own link, but the
/// backups cannot verify it.
fn unsigned(sequence: u64) -> Batch {
    Batch { signature: Signature::NONE, ..batch(sequence) }
}

/// A batch with the client's MAC for each replica in `to`.
fn mac_batch(sequence: u64, to: impl IntoIterator<Item = u8>) -> Batch {
    with_macs(unsigned(sequence), to)
}
fn with_macs(mut batch: Batch, to: impl IntoIterator<Item = u8>) -> Batch {
    let replicas: Vec<NodeId> = to.into_iter().map(NodeId).collect();
    let keys = Keyring::new(key(CLIENT), replicas.iter().map(|replica| (*replica, key(*replica).public())));
    batch.macs = keys.authenticator(&replicas, &signed_batch(GROUP_ONE, &batch));
    batch
}

impl Group {
    fn view(&self) -> View {
        self.cores.iter().map(|core| core.view()).max().expect("there are some")
    }
    fn primary(&self) -> u8 {
        (self.view().0 % u64::from(REPLICAS)) as u8 + 1
    }
    /// The client sends the batch directly to these replicas.
    fn hear(&mut self, replicas: impl IntoIterator<Item = u8>, batch: &Batch) {
        for replica in replicas {
            self.tell(replica, Input::Request { from: batch.origin.node, batch: batch.clone() });
        }
    }
    /// The client sends this batch to the primary. Returns the reason if it is refused.
    fn propose_now(&mut self, batch: &Batch) -> Option<RefusalKind> {
        let primary = self.primary();
        self.tell(primary, Input::Propose { batch: batch.clone(), clock: Stamp(1) });
        self.outs[usize::from(primary) - 1].refuse.pop().map(|refusal| refusal.why)
    }
    /// Asserts that every replica has executed exactly these batches, given as (origin, sequence number).
    fn all_have(&self, batches: &[(NodeId, u64)]) {
        (1..=REPLICAS).for_each(|replica| assert_eq!(self.batches(replica), batches, "replica {replica}"));
    }
}

#[test]
fn a_batch_with_all_macs_is_ordered_although_only_the_primary_gets_it() {
    let mut group = group();
    for sequence in 1..=2 {
        assert_eq!(group.propose_now(&mac_batch(sequence, 1..=REPLICAS)), None);
        group.run();
    }
    group.all_have(&[(CLIENT, 1), (CLIENT, 2)]);
    group.wait(LONG);
    assert_eq!((group.view(), group.faults.len()), (View(0), 0));
}

/// Backups do not accept a batch with wrong MACs until they get a signed copy. The wrong MACs may come from
/// the client, or from a primary that has replaced them.
#[test]
fn a_batch_with_wrong_macs_waits_until_the_client_signs() {
    let mut group = group();
    let mismatched = Batch { macs: mac_batch(2, 1..=REPLICAS).macs, ..unsigned(1) };
    assert_eq!(group.propose_now(&mismatched), None);
    group.run();
    group.all_have(&[]);
    group.hear(2..=4, &batch(1));
    group.run();
    group.all_have(&[(CLIENT, 1)]);
    assert_eq!(group.view(), View(0));
}

/// The highest sequence number has no successor, and no replica may compute one.
#[test]
fn a_client_that_begins_with_the_last_number_of_all_harms_only_itself() {
    let mut group = group();
    for last in [mac_batch(u64::MAX, 1..=REPLICAS), batch(u64::MAX)] {
        group.hear(1..=REPLICAS, &last);
        group.run();
        group.all_have(&[(CLIENT, u64::MAX)]);
    }
    group.hear(1..=REPLICAS, &batch_of(NodeId(3), 1));
    group.run();
    group.all_have(&[(CLIENT, u64::MAX), (NodeId(3), 1)]);
}

/// Only the primary and node 3 can verify the batch. They are `f + 1` replicas, which convinces the others.
#[test]
fn f_plus_one_that_have_it_are_enough_for_the_others() {
    let mut group = group();
    assert_eq!(group.propose_now(&mac_batch(1, [3])), None);
    group.run();
    group.all_have(&[(CLIENT, 1)]);
    assert_eq!(group.view(), View(0));
}

#[test]
fn a_signature_that_comes_later_ends_the_doubt_and_costs_no_view() {
    let mut group = group();
    assert_eq!(group.propose_now(&unsigned(1)), None);
    group.run();
    group.wait(Duration::from_millis(200));
    group.all_have(&[]);
    group.hear(2..=4, &batch(1));
    group.run();
    group.all_have(&[(CLIENT, 1)]);
    group.wait(LONG);
    assert_eq!(group.view(), View(0));
}

/// A client repeatedly sends a batch to the current primary only. Returns the number of view changes that
/// this causes.
fn views_of_a_big_mac_client() -> u64 {
    let mut group = group();
    for sequence in 1..=8 {
        group.propose_now(&unsigned(sequence));
        // A correct client also submits a request, so that all replicas notice the stall.
        let honest = batch_of(NodeId(3), sequence);
        group.hear(1..=REPLICAS, &honest);
        group.run();
        // The timeout doubles with each view that fails so quickly.
        group.wait(4 * LONG);
        assert!(group.batches(4).contains(&(NodeId(3), sequence)), "round {sequence}");
        assert!(
            !group.batches(4).iter().any(|(node, _)| *node == CLIENT),
            "only the primary received the client's batch"
        );
    }
    group.view().0
}

#[test]
fn a_big_mac_client_costs_one_view_and_must_sign_from_then_on() {
    assert_eq!(views_of_a_big_mac_client(), 1);
    let mut group = group();
    group.propose_now(&unsigned(1));
    group.run();
    group.wait(LONG);
    assert_eq!((group.view(), group.propose_now(&unsigned(2))), (View(1), Some(RefusalKind::Unsigned)));
    assert_eq!(group.propose_now(&batch(2)), None, "signed, it is served like anybody");
    group.run();
    group.all_have(&[(CLIENT, 2)]);
}

/// With the deliberate bug `ProposeUnchecked`, the same client causes view changes again and again.
#[cfg(feature = "canaries")]
#[test]
fn without_that_a_big_mac_client_costs_a_view_each_time() {
    use quorate_core::base::canary::{Canary, with};
    assert!(4 <= with(Canary::ProposeUnchecked, views_of_a_big_mac_client));
}

#[test]
fn a_client_whose_macs_delay_others_must_sign_before_a_view_is_lost() {
    let mut group = group();
    assert_eq!(group.propose_now(&unsigned(1)), None);
    group.run();
    group.hear(1..=REPLICAS, &batch_of(NodeId(3), 1));
    group.run();
    group.wait(Duration::from_millis(150));
    group.all_have(&[]);
    group.hear(2..=4, &batch(1));
    group.run();
    group.all_have(&[(CLIENT, 1), (NodeId(3), 1)]);
    assert_eq!((group.view(), group.propose_now(&unsigned(2))), (View(0), Some(RefusalKind::Unsigned)));
}

/// The primary proposes a batch that the client never sent. No backup may execute it, and the primary must be
/// replaced.
#[test]
fn a_primary_cannot_make_up_what_no_client_said() {
    let mut group = group();
    let proposal = |slot: u64, batch: &Batch| {
        let Batch { origin, sequence, min_pending, ref body, signature, ref macs, .. } = *batch;
        let kind = quorate_core::wire::EntryKind::Batch;
        let slot = quorate_core::base::Slot(slot);
        let entry = quorate_core::wire::Entry {
            slot,
            kind,
            origin,
            sequence,
            min_pending,
            body: body.clone(),
            ..Default::default()
        };
        Proposal { entry, signature, macs: macs.clone(), ..Proposal::default() }
    };
    // Other commands, with the origin, sequence number and MACs of the client's real batch.
    let forged = Batch { body: Body::new(b"forged!!".to_vec().into()), ..mac_batch(1, 1..=REPLICAS) };
    let proposals = vec![proposal(1, &forged)];
    let votes = vec![quorate_core::wire::pbft::Vote {
        slot: quorate_core::base::Slot(1),
        digest: quorate_core::wire::pbft::digest(&proposals[0].entry),
    }];
    let signature =
        key(NodeId(1)).sign(&quorate_core::wire::pbft::signed_proposals(GROUP_ONE, View(0), &votes));
    for backup in 2..=4 {
        let message = Message::PrePrepare { view: View(0), proposals: proposals.clone(), signature };
        group.tell(backup, Input::Receive { from: NodeId(1), message });
    }
    group.run();
    group.wait(LONG);
    (2..=4).for_each(|replica| assert_eq!(group.batches(replica), []));
    assert!(View(1) <= group.view(), "it is replaced");
    // In a group that does not use MACs, the same message is a fault at once.
    let mut strict = Group::new();
    let message = Message::PrePrepare { view: View(0), proposals, signature };
    strict.tell(2, Input::Receive { from: NodeId(1), message });
    strict.run();
    assert_eq!(strict.faults, [(NodeId(1), FaultKind::BadSignature)]);
}

/// In a simulation without other faults, the client can cause view changes but violates no property.
#[test]
fn a_big_mac_client_among_others_costs_views_and_violates_no_property() {
    let run = |seed, faults| {
        let options = Options { protocol: ProtocolName::Pbft, nodes: Some(4), faults, ..Options::of(6_000) };
        quorate_sim::run(seed, &options).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")).term
    };
    let views = |faults| (1..=20).map(|seed| run(seed, faults)).sum::<u64>();
    let (with, without) = (views(Faults::NONE.with(Fault::BigMac)), views(Faults::NONE));
    assert!(without < with, "{without} views without it, {with} with it");
}

/// The links lose messages, and the client's MACs are valid for only some replicas. All replicas execute only
/// what the client sent, in the same order. Once the client signs and the losses stop, they execute all of
/// it.
#[test]
fn what_some_hear_and_others_do_not_is_executed_by_all_or_by_none() {
    let mut views = 0;
    for seed in 1..=40 {
        let (mut prng, mut group) = (Prng::from_seed(seed), group());
        let mut lost = Prng::from_seed(!seed);
        for sequence in 1..=30 {
            let convinced = prng.below(16);
            if prng.chance(9, 10) {
                let to = (1..=REPLICAS).filter(|replica| convinced & (1 << (replica - 1)) != 0);
                group.propose_now(&mac_batch(sequence, to));
            }
            if prng.chance(1, 3) {
                group.hear(1..=REPLICAS, &batch_of(NodeId(1 + prng.below(4) as u8), sequence));
            }
            group.run_losing(|| lost.chance(1, 20));
            if prng.chance(1, 4) {
                group.wait_losing(Duration::from_millis(prng.below(700)), || lost.chance(1, 20));
            }
        }
        (1..=30).for_each(|sequence| group.hear(1..=REPLICAS, &batch(sequence)));
        group.run();
        group.wait(4 * LONG);
        views += group.view().0;
        let executed = group.batches(1);
        (2..=REPLICAS).for_each(|replica| assert_eq!(group.batches(replica), executed, "seed {seed}"));
        let last = executed.iter().filter(|(node, _)| *node == CLIENT).map(|(_, sequence)| *sequence).max();
        assert_eq!(last, Some(30), "seed {seed}: {executed:?}");
    }
    assert!(0 < views, "some of it cost views");
}

/// The primary forges a batch with an old sequence number, which has no effect and is therefore accepted
/// without a MAC. The batch's `min_pending`, the lowest sequence number that the client still awaits, must
/// not stop the replicas from replying.
#[test]
fn a_primary_cannot_say_for_a_client_that_it_has_its_answer() {
    let mut group = group();
    let entry =
        |sequence| quorate_core::wire::Entry { origin: batch(1).origin, sequence, ..Default::default() };
    for sequence in 1..=2 {
        let batch = Batch { min_pending: sequence, ..unsigned(sequence) };
        assert_eq!(group.propose_now(&with_macs(batch, 1..=REPLICAS)), None);
        group.run();
    }
    assert_eq!([1, 2].map(|sequence| group.cores[1].is_answered(&entry(sequence))), [true, false]);
    let (slot, kind) = (quorate_core::base::Slot(3), quorate_core::wire::EntryKind::Batch);
    let forged = quorate_core::wire::Entry { slot, kind, stamp: Stamp(1), min_pending: 99, ..entry(1) };
    let proposals = vec![Proposal { entry: forged, ..Proposal::default() }];
    let message = Message::PrePrepare { view: View(0), proposals, signature: Signature([7; 64]) };
    group.tell(2, Input::Receive { from: NodeId(1), message });
    assert_eq!(group.cores[1].held().0, 3, "it has taken the slot");
    assert!(!group.cores[1].is_answered(&entry(2)));
}
