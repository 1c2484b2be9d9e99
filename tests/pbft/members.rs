//! Scripted scenarios of PBFT reconfiguration: members and keys change, with and without faults
//! (`protocol::pbft::epochs`). An *epoch* is a period with fixed members and keys, and its *boundary* is its
//! last slot. A key's *generation* selects one of a node's test keys, of which 0 is the initial one.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time. `burn` drops all messages in flight,
//! `hear` injects one, and `agree` asserts that replicas have executed the same entries. In assertion
//! messages, a "seat" is a replica's index, and the text usually describes the bug that would make the
//! assertion fail.

use super::cases::{everybody, options};
use bytes::Bytes;
use quorate_core::base::{Body, Digest, GROUP_ONE, GroupId, NodeId, NodeSet, Origin, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{ClusterId, VerifyingKey};
use quorate_core::wire::members::{Membership, ReconfigRequest};
use quorate_core::wire::pbft::{EpochCertificate, EpochVote, Message, Vote, signed_batch};
use quorate_core::wire::{Batch, Entry, EntryKind};
use quorate_sim::host::{CLIENT, client, keys, member, reconfig, signed_by};
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::time::Duration;

/// Long enough for every periodic retry.
const LONG: Duration = Duration::from_secs(2);

/// Builds a membership. `faulty` is `f`, `members` has the id and key generation of each member, and
/// `retired` the ids of removed members.
fn membership(epoch: u64, faulty: u8, members: &[(u8, u8)], retired: &[u8]) -> Membership {
    let retired: NodeSet = retired.iter().copied().map(NodeId).collect();
    let members = members.iter().map(|(id, key)| member(NodeId(*id), *key)).collect();
    Membership { epoch, faulty, retired, operator: operator(0), members, ..Membership::default() }
}

/// The operator's key of this generation.
fn operator(generation: u8) -> VerifyingKey {
    member(OPERATOR, generation).signing_key
}

/// The membership of epoch 1: the same four members, of which node 3 has new keys.
fn rotated() -> Membership {
    membership(1, 1, &[(1, 0), (2, 0), (3, 1), (4, 0)], &[])
}

/// Sends a reconfiguration request to every replica.
fn reconfigure(table: &mut Table, next: &Membership) {
    let batch = reconfig(&options(), next.clone(), 1);
    table.ask(&batch, 0..table.replicas.len());
}

/// Submits a request from the replica `from`, and checks that `replicas` execute it.
fn order(table: &mut Table, from: usize, sequence: u64, replicas: &[usize]) {
    let batch = table.replicas[from].batch(sequence, &[sequence as u8, from as u8]);
    table.ask(&batch, replicas.iter().copied());
    table.pass_for(LONG, everybody);
    for at in replicas {
        let last = table.replicas[*at].machine.last_of(batch.origin);
        assert_eq!(
            last,
            sequence,
            "request {sequence} of replica {from} at replica {at}, epochs {:?}",
            epochs(table)
        );
    }
    table.agree(0..table.replicas.len());
}

fn epochs(table: &Table) -> Vec<u64> {
    table.replicas.iter().map(|replica| replica.core.epoch()).collect()
}

/// Reconfigures the group to `next`, and asserts that every replica reaches that epoch.
fn go_over(table: &mut Table, next: &Membership) {
    reconfigure(table, next);
    table.pass_for(LONG, everybody);
    assert!(epochs(table).iter().all(|epoch| *epoch == next.epoch), "{:?}", epochs(table));
}

fn nobody_is_blamed(table: &Table) {
    for replica in &table.replicas {
        assert!(replica.faults.is_empty(), "{:?}", replica.faults);
    }
}

#[test]
fn replace_a_member() {
    let mut table = Table::of(4, &options());
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    let next = membership(1, 1, &[(1, 0), (2, 0), (3, 0), (5, 7)], &[4]);
    go_over(&mut table, &next);
    assert!(!table.replicas[3].core.is_member() && table.replicas[3].core.leader().is_none());
    let base = table.replicas[0].core.epoch_base();
    table.join(NodeId(5), 4, &options(), (base, &next));
    order(&mut table, 1, 2, &[0, 1, 2, 4]);
    order(&mut table, 4, 1, &[0, 1, 2, 4]);
    // The new member counts: with another member away, three of four still make progress.
    let batch = table.replicas[1].batch(3, b"x");
    table.ask(&batch, [0, 1, 4]);
    table.pass_for(LONG, |from, to| from != 2 && to != 2);
    assert_eq!(table.replicas[4].machine.last_of(batch.origin), 3);
    nobody_is_blamed(&table);
}

#[test]
fn add_a_member() {
    let mut table = Table::of(4, &options());
    let next = membership(1, 1, &[(1, 0), (2, 0), (3, 0), (4, 0), (5, 1)], &[]);
    go_over(&mut table, &next);
    let base = table.replicas[2].core.epoch_base();
    table.join(NodeId(5), 4, &options(), (base, &next));
    order(&mut table, 0, 1, &[0, 1, 2, 3, 4]);
    // The quorum is now four of five, so three cannot decide.
    let (executed, batch) = (table.replicas[0].core.executed(), table.replicas[0].batch(2, b"x"));
    table.ask(&batch, [0, 1, 2]);
    table.pass_for(LONG, |from, to| from < 3 && to < 3);
    assert_eq!(table.replicas[0].core.executed(), executed);
    order(&mut table, 3, 1, &[0, 1, 2, 3, 4]);
}

/// Also checks that the removed member's votes no longer count.
#[test]
fn remove_a_member() {
    let mut table = Table::of(5, &options());
    order(&mut table, 4, 1, &[0, 1, 2, 3, 4]);
    go_over(&mut table, &membership(1, 1, &[(1, 0), (2, 0), (3, 0), (4, 0)], &[5]));
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    nobody_is_blamed(&table);
    let (removed, now) = (NodeId(5), table.now);
    let slot = table.replicas[0].core.executed().next();
    let view = table.replicas[0].core.view();
    // Only two of four members are connected, and the removed member votes for everything.
    let batch = table.replicas[0].batch(1, b"x");
    table.ask(&batch, [0, 1]);
    let pair = |from: usize, to: usize| from < 2 && to < 2;
    let mut assigned = None;
    table.run_with(pair, |_, envelope| {
        if let Message::Prepare { votes, .. } = &envelope.message {
            assigned = votes.first().map(|vote| vote.digest);
        }
        Some(envelope)
    });
    let votes = vec![Vote { slot, digest: assigned.expect("the primary has assigned it") }];
    for replica in &mut table.replicas[..2] {
        replica.hear(now, removed, Message::Prepare { view, votes: votes.clone() });
        replica.hear(now, removed, Message::Commit { view, votes: votes.clone() });
    }
    table.run(pair);
    assert!(table.replicas[..2].iter().all(|replica| replica.core.executed() < slot), "two of four decide");
}

/// A batch that is signed with a member's key of an earlier epoch, as a thief might, must not be executed.
#[test]
pub fn a_key_of_an_earlier_epoch_signs_nothing() {
    let mut table = Table::of(4, &options());
    go_over(&mut table, &rotated());
    // The owner continues with its new key.
    order(&mut table, 2, 1, &[0, 1, 2, 3]);
    nobody_is_blamed(&table);
    let mut stolen = table.replicas[2].batch(2, b"theft");
    stolen.signature = keys(NodeId(3), 4).sign(&signed_batch(GROUP_ONE, &stolen));
    table.ask(&stolen, [0, 1, 3]);
    table.pass_for(LONG, everybody);
    assert!(
        table.replicas.iter().all(|replica| replica.machine.last_of(stolen.origin) == 1),
        "a thief is believed"
    );
}

/// A stolen operator key is refused after its rotation, also by replicas that missed the rotation, and after
/// a restart.
#[test]
fn an_operators_key_of_an_earlier_epoch_changes_nothing() {
    let mut table = Table::of(4, &options());
    let next = Membership { operator: operator(1), ..rotated() };
    table.ask(&reconfig(&options(), next.clone(), 1), 0..3);
    table.pass_for(LONG, |from, to| from != 3 && to != 3);
    assert_eq!(epochs(&table), [1, 1, 1, 0]);
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    let later = reconfig(&options(), Membership { epoch: 2, ..next }, 1);
    for _ in 0..2 {
        table.ask(&later, 0..4);
        table.pass_for(LONG, everybody);
        assert_eq!(epochs(&table), [1; 4], "a thief is believed");
        let now = table.now;
        table.replicas.iter_mut().for_each(|replica| replica.restart(now));
    }
    table.ask(&signed_by(operator(1), later), 0..4);
    table.pass_for(LONG, everybody);
    assert_eq!(epochs(&table), [2; 4]);
    order(&mut table, 2, 1, &[0, 1, 2, 3]);
}

/// A native client is added, given a new key and removed. Only batches signed with its key of the current
/// epoch are ordered.
#[test]
fn native_clients_come_and_go_and_change_their_keys() {
    let mut table = Table::of(4, &options());
    let origin = Origin { node: CLIENT, lane: 0, boot: 1 };
    for (epoch, key) in [(1, None), (2, Some(1)), (3, Some(2)), (4, None)] {
        let clients = key.map(client).into_iter().collect();
        go_over(&mut table, &Membership { epoch, clients, ..rotated() });
        for generation in 0..=2 {
            let sequence = 10 * epoch + u64::from(generation);
            let body = Body::new(Bytes::from_static(b"x"));
            let batch = Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() };
            table.ask(&signed_by(client(generation).signing_key, batch), 0..4);
            table.pass_for(LONG, everybody);
            let is_ordered = table.replicas[3].machine.last_of(origin) == sequence;
            assert_eq!(is_ordered, key == Some(generation), "key {generation} in epoch {epoch}");
        }
    }
}

/// Three votes were a quorum of four members, but are not a quorum of seven.
#[test]
pub fn a_quorum_of_an_earlier_epoch_decides_nothing() {
    let mut table = Table::of(4, &options());
    let all = [(1, 0), (2, 0), (3, 0), (4, 0), (5, 1), (6, 1), (7, 1)];
    let next = membership(1, 2, &all, &[]);
    go_over(&mut table, &next);
    let base = table.replicas[0].core.epoch_base();
    (5..=7).for_each(|id| table.join(NodeId(id), 4, &options(), (base, &next)));
    table.pass_for(LONG, everybody);
    let executed = table.replicas[0].core.executed();
    let batch = table.replicas[1].batch(1, b"x");
    table.ask(&batch, [0, 1, 2]);
    table.pass_for(Duration::from_millis(300), |from, to| from < 3 && to < 3);
    assert!(
        table.replicas[..3].iter().all(|replica| replica.core.executed() == executed),
        "three of seven decide"
    );
    order(&mut table, 6, 1, &[0, 1, 2, 3, 4, 5, 6]);
    nobody_is_blamed(&table);
}

/// Seven members tolerate two faults, and six tolerate one. Two attackers send a false decision to a lagging
/// replica, and one of them is then removed. Two matching reports suffice in the next epoch, but these two
/// must not count.
#[test]
pub fn what_was_said_in_an_earlier_epoch_decides_nothing() {
    const SLEEPER: usize = 4;
    let mut table = Table::of(7, &options());
    let awake = |from: usize, to: usize| from != SLEEPER && to != SLEEPER;
    let batch = table.replicas[1].batch(1, b"true");
    table.ask(&batch, [0, 1, 2, 3]);
    table.pass_for(LONG, awake);
    let entry = Entry { slot: Slot(1), body: Body::new(Bytes::from_static(b"a lie")), ..Entry::default() };
    let forged = Message::Decided { entries: vec![entry], votes: Vec::new() };
    let now = table.now;
    [6, 7]
        .into_iter()
        .for_each(|attacker| table.replicas[SLEEPER].hear(now, NodeId(attacker), forged.clone()));
    let next = membership(1, 1, &[(1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0)], &[7]);
    table.ask(&reconfig(&options(), next, 1), [0, 1, 2, 3]);
    table.pass_for(LONG, awake);
    assert_eq!((table.replicas[0].core.epoch(), table.replicas[SLEEPER].core.executed()), (1, Slot(0)));
    table.pass_for(LONG, everybody);
    assert!(Slot(1) < table.replicas[SLEEPER].core.executed(), "nobody woke it");
    table.agree(0..table.replicas.len());
}

#[test]
fn rotate_every_key_one_after_the_other() {
    let mut table = Table::of(4, &options());
    let mut generations = [(1, 0), (2, 0), (3, 0), (4, 0)];
    for at in 0..4 {
        generations[at].1 = 1;
        go_over(&mut table, &membership(1 + at as u64, 1, &generations, &[]));
        order(&mut table, at, 1, &[0, 1, 2, 3]);
    }
    nobody_is_blamed(&table);
    let now = table.now;
    table.replicas.iter_mut().for_each(|replica| replica.restart(now));
    order(&mut table, 0, 2, &[0, 1, 2, 3]);
    assert_eq!(epochs(&table), [4; 4], "a restart forgets no epoch");
    nobody_is_blamed(&table);
}

/// The primary fails after the reconfiguration has been executed. The next primary leads the group to the
/// epoch's boundary.
#[test]
fn during_a_view_change() {
    let mut table = Table::of(4, &options());
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    reconfigure(&mut table, &rotated());
    let is_reconfiguring =
        |table: &Table| table.replicas[1..].iter().all(|replica| replica.core.boundary().is_some());
    for _ in 0..50 {
        // Only the reconfiguration gets a slot before the primary falls silent.
        table.run_with(everybody, |_, envelope| match &envelope.message {
            Message::PrePrepare { proposals, .. }
                if proposals.iter().any(|p| p.entry.kind == EntryKind::Empty) =>
            {
                None
            }
            _ => Some(envelope),
        });
        if is_reconfiguring(&table) {
            break;
        }
        table.pass();
    }
    assert!(is_reconfiguring(&table) && epochs(&table) == [0; 4]);
    let without_primary = |from: usize, to: usize| from != 0 && to != 0;
    table.pass_for(2 * LONG, without_primary);
    assert_eq!(epochs(&table), [0, 1, 1, 1]);
    assert!(table.replicas[1..].iter().all(|replica| replica.core.view().epoch() == 1));
    order(&mut table, 2, 1, &[0, 1, 2, 3]);
    assert_eq!(epochs(&table), [1; 4], "who was away follows");
}

/// With slow disks, reaching the boundary takes many times the request timeout. That must cause no view
/// change, and a client's request must be ordered on the way.
#[test]
fn a_slow_group_serves_its_clients_on_the_way_to_its_boundary_and_keeps_its_view() {
    let mut table = Table::of(4, &options());
    reconfigure(&mut table, &rotated());
    let (batch, began) = (table.replicas[1].batch(1, b"meanwhile"), table.now);
    table.replicas.iter_mut().for_each(|replica| replica.writes_wait = true);
    while epochs(&table) == [0; 4] {
        assert!(
            table.replicas.iter().all(|replica| replica.core.view().number() == 0)
                && table.now.since(began) < LONG
        );
        if table.replicas[0].core.executed() == Slot(2) {
            table.ask(&batch, 0..4);
        }
        table.now = table.now.after(options().request_timeout / 8);
        for replica in &mut table.replicas {
            replica.finish_writes(table.now);
            replica.tick(table.now);
        }
        table.run(everybody);
    }
    assert!(4 * options().request_timeout < table.now.since(began));
    let served = table.replicas[0].history.iter().find(|entry| entry.origin == batch.origin);
    assert_eq!(served.map(|entry| entry.slot), Some(Slot(4)), "behind the one step that was under way");
}

/// A primary that never fills the slots up to the boundary is replaced.
#[test]
fn a_primary_that_keeps_the_group_in_its_epoch_is_left() {
    let mut table = Table::of(4, &options());
    reconfigure(&mut table, &rotated());
    let stingy = |from: usize, envelope: Envelope| match &envelope.message {
        Message::PrePrepare { proposals, .. } if from == 0 => {
            proposals.iter().all(|p| p.entry.kind == EntryKind::Batch).then_some(envelope)
        }
        _ => Some(envelope),
    };
    let (end, mut is_left) = (table.now.after(2 * LONG), false);
    while table.now < end {
        table.pass();
        table.run_with(everybody, |from, envelope| {
            is_left |= matches!(envelope.message, Message::ViewChange(_));
            stingy(from, envelope)
        });
    }
    assert_eq!(epochs(&table), [1; 4]);
    assert!(is_left, "nobody has left its view");
}

#[test]
pub fn a_forged_or_repeated_reconfiguration_changes_nothing() {
    let mut table = Table::of(4, &options());
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    // A member signs a request that only the operator may sign.
    let mut forged = reconfig(&options(), rotated(), 1);
    forged.signature = keys(NodeId(2), 4).sign(&signed_batch(GROUP_ONE, &forged));
    let mut of_another_pace = options();
    of_another_pace.window *= 2;
    let misfit = reconfig(&of_another_pace, rotated(), 1);
    // The operator's signature for another cluster, or for another group of this cluster, is not valid here.
    let signed = |mut batch: Batch, group: GroupId| {
        batch.signature = keys(OPERATOR, 4).sign(&signed_batch(group, &batch));
        batch
    };
    let of_another_group = signed(reconfig(&options(), rotated(), 1), GroupId(GROUP_ONE.0 + 1));
    let mut elsewhere = reconfig(&options(), rotated(), 1);
    let mut content = ReconfigRequest::decode(elsewhere.body.bytes()).expect("it was just made");
    content.cluster = ClusterId([1; 16]);
    elsewhere.body = Body::new(content.encode().into());
    let elsewhere = signed(elsewhere, GROUP_ONE);
    let skips = reconfig(&options(), membership(2, 1, &[(1, 0), (2, 0), (3, 0), (4, 0)], &[]), 1);
    // Too few members with the state would remain.
    let too_few_remain =
        reconfig(&options(), membership(1, 1, &[(4, 0), (6, 0), (7, 0), (8, 0)], &[1, 2, 3]), 1);
    for batch in [&forged, &misfit, &of_another_group, &elsewhere, &skips, &too_few_remain] {
        table.ask(batch, 0..4);
        table.pass_for(LONG, everybody);
    }
    let untouched = |replica: &quorate_sim::pbft_cluster::SimReplica| replica.machine.members.is_empty();
    assert!(epochs(&table) == [0; 4] && table.replicas.iter().all(untouched));
    go_over(&mut table, &rotated());
    let next = membership(2, 1, &[(1, 2), (2, 0), (3, 1), (4, 0)], &[]);
    go_over(&mut table, &next);
    // A request that was once valid is replayed.
    reconfigure(&mut table, &rotated());
    table.pass_for(LONG, everybody);
    order(&mut table, 1, 2, &[0, 1, 2, 3]);
    assert_eq!(epochs(&table), [2; 4]);
    assert!(table.replicas.iter().all(|replica| replica.machine.members.next().is_none()));
}

/// Of two concurrent reconfigurations, the one that is ordered first takes effect.
#[test]
fn one_at_a_time() {
    let mut table = Table::of(4, &options());
    let other = membership(1, 1, &[(1, 5), (2, 0), (3, 0), (4, 0)], &[]);
    table.ask(&reconfig(&options(), rotated(), 1), 0..4);
    table.ask(&reconfig(&options(), other, 2), 0..4);
    table.pass_for(LONG, everybody);
    assert_eq!(epochs(&table), [1; 4]);
    let now = table.replicas[0].machine.members.now().map(|(_, membership)| membership.clone());
    assert_eq!(now, Some(rotated()));
    order(&mut table, 2, 1, &[0, 1, 2, 3]);
}

/// The power fails when every replica has reached the boundary and none has passed it.
#[test]
fn a_crash_at_the_boundary() {
    for crashed in 1..16_u32 {
        let mut table = Table::of(4, &options());
        order(&mut table, 1, 1, &[0, 1, 2, 3]);
        reconfigure(&mut table, &rotated());
        let silent = |_: usize, envelope: Envelope| {
            let is_epoch_change =
                matches!(envelope.message, Message::EpochVote(_) | Message::EpochCertificate(_));
            (!is_epoch_change).then_some(envelope)
        };
        let end = table.now.after(LONG);
        while table.now < end {
            table.pass();
            table.run_with(everybody, silent);
        }
        let boundary = table.replicas[0].core.boundary().expect("a reconfiguration is pending");
        assert!(
            table.replicas.iter().all(|replica| replica.core.executed() == boundary),
            "to the end and no further"
        );
        let now = table.now;
        table.burn();
        for at in (0..4).filter(|at| crashed >> at & 1 == 1) {
            table.replicas[at].restart(now);
        }
        order(&mut table, 1, 2, &[0, 1, 2, 3]);
        assert_eq!(epochs(&table), [1; 4], "case {crashed}");
        nobody_is_blamed(&table);
    }
}

/// By then the first epoch's record has left the log, and the newest snapshot lists the next members instead
/// of the current ones.
#[test]
pub fn a_crash_at_a_later_boundary_forgets_no_epoch() {
    let mut table = Table::of(4, &options());
    go_over(&mut table, &rotated());
    reconfigure(&mut table, &membership(2, 1, &[(1, 0), (2, 0), (3, 1), (4, 1)], &[]));
    let end = table.now.after(LONG);
    while table.now < end {
        table.pass();
        table.run_with(everybody, |_, envelope| {
            let is_epoch_change =
                matches!(envelope.message, Message::EpochVote(_) | Message::EpochCertificate(_));
            (!is_epoch_change).then_some(envelope)
        });
    }
    let boundary = table.replicas[0].core.boundary().expect("a reconfiguration is pending");
    assert!(
        table
            .replicas
            .iter()
            .all(|replica| replica.machine.members.epoch() == 2 && replica.core.executed() == boundary)
    );
    let now = table.now;
    table.burn();
    table.replicas.iter_mut().for_each(|replica| replica.restart(now));
    assert_eq!(epochs(&table), [1; 4]);
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    assert_eq!(epochs(&table), [2; 4]);
    nobody_is_blamed(&table);
}

/// In a group of three with `f = 0`, the only remaining member crashes before it has finished the snapshot
/// that the new members start from. It has already signed that state, so no replica asks for it again. It
/// must redo the snapshot by itself, or the new members could never join.
#[test]
pub fn a_crash_ends_the_snapshot_that_newcomers_begin_with() {
    let mut table = Table::of(3, &options());
    order(&mut table, 1, 1, &[0, 1, 2]);
    table.replicas[0].snapshots_wait = true;
    go_over(&mut table, &membership(1, 0, &[(1, 0), (4, 1), (5, 1)], &[2, 3]));
    let base = table.replicas[0].core.epoch_base().slot;
    assert_eq!([0, 1, 2].map(|at| table.replicas[at].snapshot()), [Slot::ZERO, base, base]);
    table.replicas[0].snapshots_wait = false;
    let now = table.now;
    table.replicas[0].restart(now);
    assert_eq!(table.replicas[0].snapshot(), base);
    nobody_is_blamed(&table);
}

/// A replica that has missed several epochs follows their certificates, each signed by members of the
/// previous epoch.
#[test]
fn a_lagging_replica_follows_the_chain_of_epoch_certificates() {
    let mut table = Table::of(4, &options());
    order(&mut table, 1, 1, &[0, 1, 2, 3]);
    let awake = |from: usize, to: usize| from != 3 && to != 3;
    let mut generations = [(1, 0), (2, 0), (3, 0), (4, 0)];
    for at in 0..3 {
        generations[at].1 = 1;
        let batch = reconfig(&options(), membership(1 + at as u64, 1, &generations, &[]), 1);
        table.ask(&batch, 0..3);
        table.pass_for(LONG, awake);
        assert_eq!(epochs(&table)[..3], [1 + at as u64; 3]);
    }
    assert_eq!(epochs(&table)[3], 0);
    order(&mut table, 3, 1, &[0, 1, 2, 3]);
    assert_eq!(epochs(&table), [3; 4]);
    nobody_is_blamed(&table);
}

/// An epoch certificate that no quorum of the previous epoch has signed admits no member.
#[test]
fn a_forged_epoch_certificate_is_not_followed() {
    let mut table = Table::of(4, &options());
    let vote = Vote { slot: Slot(16), digest: Digest([7; 32]) };
    let next = rotated();
    let statement = EpochVote { epoch: 1, vote, members: next.digest(), signature: Default::default() };
    let signed = |node: u8| (NodeId(node), keys(NodeId(node), 4).sign(&statement.signed(GROUP_ONE)));
    let certificate = |signatures| {
        Message::EpochCertificate(EpochCertificate {
            vote,
            membership: next.clone(),
            signatures,
            cosignatures: Vec::new(),
        })
    };
    let (now, attacker) = (table.now, NodeId(4));
    table.replicas[0].hear(now, attacker, certificate(vec![signed(3), signed(4)]));
    assert_eq!(table.replicas[0].core.epoch(), 0, "two of four");
    let mut forged = vec![signed(2), signed(3), signed(4)];
    forged[0].1 = forged[1].1;
    table.replicas[0].hear(now, attacker, certificate(forged));
    assert_eq!(table.replicas[0].core.epoch(), 0, "one signature cannot count for two signers");
    let mut non_member = vec![signed(3), signed(4), signed(4)];
    non_member[2].0 = NodeId(9);
    table.replicas[0].hear(now, attacker, certificate(non_member));
    assert_eq!(table.replicas[0].core.epoch(), 0, "a non-member's signature does not count");
}
