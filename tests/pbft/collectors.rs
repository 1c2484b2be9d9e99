//! Scripted scenarios of vote collection, in which backups send their votes with MACs to the primary (the
//! *collector*), and it relays them as certificates. They check the number of messages, and the outcome if
//! the collector or a voter is Byzantine.
//!
//! On the *fast path*, a value that all replicas have accepted is decided without commits, and `fast` returns
//! each replica's count of such slots. A *stall* ("standstill") is a wait for a timeout.
//!
//! The scenarios run on a `Table`, a group of real replicas whose messages and time the test controls.
//! Replicas are indexed from 0, so index 0 is node 1, the first primary. `ask` submits a batch, `run` and
//! `run_with` deliver messages, and `pass` and `pass_for` advance time.

use crate::pbft::cases::{everybody, options};
use crate::pbft::fast::{executed, fast};
use quorate_consensus::pbft::{DEFERRAL_MAX, Options};
use quorate_core::base::{GROUP_ONE, NodeId, View};
use quorate_core::crypto::Mac;
use quorate_core::wire::pbft::{
    Certificate, Collected, MacVotes, Message, Phase, Status, Vote, digest, vote_mac_input,
};
use quorate_core::wire::{Batch, Entry};
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::{Envelope, Table};
use std::cell::Cell;
use std::time::Duration;

const NODES: usize = 7;

fn table() -> Table {
    let request_timeout = Duration::from_millis(400);
    Table::of(NODES, &Options { collect_from: 1, request_timeout, ..options() })
}

/// Orders a request, and lets `read` change or drop each message. Returns the number of stalls before all
/// replicas executed it.
fn order(
    table: &mut Table,
    sequence: u64,
    mut read: impl FnMut(usize, Envelope) -> Option<Envelope>,
) -> usize {
    let batch = table.replicas[1].batch(sequence, &[sequence as u8]);
    table.ask(&batch, 0..NODES);
    table.run_with(everybody, &mut read);
    for standstills in 0..100 {
        if table.replicas.iter().all(|replica| replica.machine.last_of(batch.origin) == sequence) {
            return standstills;
        }
        table.pass();
        table.run_with(everybody, &mut read);
    }
    panic!("request {sequence} is not executed by all after {:?}", table.now);
}

/// A batch costs five messages per backup: it gets a pre-prepare, and in each of two phases sends a vote and
/// gets a certificate. Broadcasting would take about 2 n^2 messages in all.
#[test]
fn a_batch_costs_messages_in_proportion_to_the_replicas() {
    let (mut table, mut said) = (table(), 0);
    let standstills = order(&mut table, 1, |_, envelope| {
        said += usize::from(!matches!(envelope.message, Message::Request { .. } | Message::Status(_)));
        Some(envelope)
    });
    assert_eq!((standstills, said), (0, 5 * (NODES - 1)));
}

/// The collector still answers status messages, but relays no votes. After some stalls, the replicas must
/// send their votes directly, without a view change.
#[test]
fn a_collector_that_keeps_votes_back_is_done_without() {
    let mut table = table();
    let keeps_back = |_: usize, envelope: Envelope| {
        (!matches!(envelope.message, Message::Collected(_))).then_some(envelope)
    };
    let standstills: Vec<usize> = (1..=40).map(|sequence| order(&mut table, sequence, keeps_back)).collect();
    assert!(0 < standstills[0], "somebody has to notice first");
    assert!(standstills[20..].contains(&0), "votes are still waited for: {standstills:?}");
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
}

/// Corrupts the votes of nodes 3 and 4, so that their MACs are valid only for the collector and for the first
/// `convinced` members.
fn corrupt_macs(convinced: usize, mut envelope: Envelope) -> Envelope {
    if let (NodeId(3 | 4), Message::MacVotes(mac_votes)) = (envelope.from, &mut envelope.message) {
        let macs = mac_votes.macs.iter_mut().enumerate().filter(|(at, _)| convinced <= at % NODES);
        macs.for_each(|(_, mac)| *mac = Mac::default());
    }
    envelope
}

/// A replica that cannot verify those voters' MACs gets the votes directly at first, and relies on the other
/// voters afterwards.
#[test]
fn voters_with_partly_invalid_macs_cause_only_a_short_stall() {
    for convinced in [0, 4] {
        let (mut table, directly) = (table(), Cell::new(0));
        let corrupting = |_: usize, envelope: Envelope| {
            let is_direct = matches!(envelope.message, Message::Prepare { .. } | Message::Commit { .. });
            directly.set(directly.get() + usize::from(is_direct));
            Some(corrupt_macs(convinced, envelope))
        };
        let first = order(&mut table, 1, corrupting);
        assert!(0 < first, "somebody has to notice first");
        let by_then = directly.get();
        let standstills: Vec<usize> =
            (2..=20).map(|sequence| order(&mut table, sequence, corrupting)).collect();
        assert_eq!(standstills, [0; 19], "{convinced} are convinced");
        assert!(
            table.replicas.iter().all(|replica| replica.faults.is_empty()),
            "it may have been the collector"
        );
        assert_eq!(directly.get(), by_then, "votes go by way of the collector again");
    }
}

/// The collector gets all votes in one turn of its event loop, the corrupt ones first. It must relay them all
/// and not just the first quorum, because replicas that cannot verify that quorum need the later votes.
#[test]
fn all_votes_of_one_turn_are_relayed() {
    let mut table = table();
    order(&mut table, 1, |_, envelope| Some(corrupt_macs(0, envelope)));
    let batch = table.replicas[1].batch(2, b"x");
    table.ask(&batch, 0..NODES);
    let mut mac_votes = Vec::new();
    table.run_with(everybody, |_, envelope| {
        let is_mac_votes = matches!(envelope.message, Message::MacVotes(_));
        if is_mac_votes {
            mac_votes.push(corrupt_macs(0, envelope));
            return None;
        }
        Some(envelope)
    });
    assert_eq!(mac_votes.len(), NODES - 1);
    mac_votes.sort_by_key(|envelope| ![3, 4].contains(&envelope.from.0));
    let (now, collector) = (table.now, &mut table.replicas[0]);
    collector.hear_at_once(now, mac_votes);
    let collected =
        collector.mail.iter().filter(|envelope| matches!(envelope.message, Message::Collected(_)));
    assert_eq!(collected.count(), NODES - 1);
}

/// An authenticator has a MAC for each receiver (TOCS 2002, 5.2), so the primary cannot forge the votes of
/// others.
#[test]
pub fn a_collector_cannot_make_votes_up() {
    let mut table = table();
    let batch = table.replicas[1].batch(1, b"x");
    table.ask(&batch, 0..1);
    let mut first = None;
    table.run_with(everybody, |_, envelope| {
        if let Message::PrePrepare { proposals, .. } = &envelope.message {
            first = proposals.first().cloned();
        }
        (envelope.to == NodeId(2) && matches!(envelope.message, Message::PrePrepare { .. }))
            .then_some(envelope)
    });
    let entry = first.expect("the primary has assigned it").entry;
    let vote = Vote { slot: entry.slot, digest: digest(&entry) };
    let (attacker, victim) = (NodeId(1), NodeId(2));
    let own = |phase| keys(attacker, NODES).mac(victim, &vote_mac_input(GROUP_ONE, phase, View(0), &vote));
    for phase in [Phase::Prepare, Phase::Commit] {
        // Votes in the names of all other replicas, with a MAC that is made with the primary's own key.
        let macs = (3..=NODES as u8).map(|node| (NodeId(node), own(phase).expect("it knows the victim")));
        let certificates = vec![Certificate { vote, macs: macs.collect() }];
        let collected = Message::Collected(Collected { phase, view: View(0), certificates });
        let now = table.now;
        table.replicas[1].hear(now, attacker, collected);
    }
    assert!(table.replicas[1].history.is_empty(), "what nobody has voted for is decided");
}

#[test]
fn a_vote_without_a_mac_for_each_replica_is_refused() {
    let mut table = table();
    let votes = vec![Vote::default()];
    let mac_votes =
        MacVotes { phase: Phase::Prepare, view: View(0), votes, macs: vec![Mac::default(); NODES - 1] };
    let now = table.now;
    table.replicas[0].hear(now, NodeId(4), Message::MacVotes(mac_votes));
    assert_eq!(table.replicas[0].faults.len(), 1);
}

/// Replicas with the fast path that have exchanged their initial status messages.
fn fast_table() -> Table {
    let request_timeout = Duration::from_millis(400);
    let mut table = Table::of(
        NODES,
        &Options { collect_from: 1, fast_path: true, request_timeout, ..Options::default() },
    );
    table.pass_for(Duration::from_millis(1), everybody);
    table
}

/// On the fast path, each backup gets a pre-prepare, sends a prepare and gets a certificate.
#[test]
fn what_all_accept_costs_three_messages_a_backup() {
    let (mut table, mut said) = (fast_table(), 0);
    let standstills = order(&mut table, 1, |_, envelope| {
        said += usize::from(!matches!(envelope.message, Message::Request { .. }));
        Some(envelope)
    });
    assert_eq!((standstills, said, fast(&table)), (0, 3 * (NODES - 1), vec![1; NODES]));
}

#[test]
fn a_collector_waits_once_for_a_silent_voter_and_again_soon_after_it_is_back() {
    let mut table = fast_table();
    let silent = |from: usize, envelope: Envelope| (from != 3).then_some(envelope);
    let waits: Vec<usize> = (1..=5).map(|sequence| order(&mut table, sequence, silent)).collect();
    assert_eq!((waits, fast(&table)), (vec![1, 0, 0, 0, 0], vec![0; NODES]));
    (6..=10).for_each(|sequence| assert_eq!(order(&mut table, sequence, |_, envelope| Some(envelope)), 0));
    assert_eq!(fast(&table), [3; NODES], "after two slots on which all have voted in time");
}

/// One backup sends a plain prepare. The collector then knows that all replicas have accepted the slot, but
/// cannot prove it to the others. It must fall back to commits before any replica stalls.
#[test]
pub fn a_vote_without_macs_ends_the_fast_path() {
    let mut table = fast_table();
    let began = table.now;
    order(&mut table, 1, |from, mut envelope| {
        if let (3, Message::MacVotes(MacVotes { phase: Phase::Prepare, view, votes, .. })) =
            (from, &envelope.message)
        {
            envelope.message = Message::Prepare { view: *view, votes: votes.clone() };
        }
        Some(envelope)
    });
    assert_eq!(fast(&table), [0; NODES]);
    assert!(table.now.since(began) < options().stall_after, "somebody had to ask");
}

#[test]
fn invalid_macs_cost_the_fast_path_and_one_stall() {
    for convinced in [0, 2, 4] {
        let mut table = fast_table();
        let corrupting = |_: usize, envelope: Envelope| Some(corrupt_macs(convinced, envelope));
        assert!(0 < order(&mut table, 1, corrupting), "somebody has to notice first");
        let standstills: Vec<usize> =
            (2..=20).map(|sequence| order(&mut table, sequence, corrupting)).collect();
        assert_eq!(standstills, [0; 19], "{convinced} are convinced");
        assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
    }
}

#[test]
fn the_fast_path_returns_when_macs_are_valid_again() {
    let mut table = fast_table();
    order(&mut table, 1, |_, envelope| Some(corrupt_macs(0, envelope)));
    let mut fast_among = |sequences: std::ops::Range<u64>, after: Duration| {
        table.pass_for(after, everybody);
        let before = fast(&table)[0];
        for sequence in sequences {
            order(&mut table, sequence, |_, envelope| Some(envelope));
        }
        fast(&table)[0] - before
    };
    assert_eq!(fast_among(2..22, Duration::from_secs(2)), 0, "they are not trusted again at once");
    assert!(10 <= fast_among(22..42, Duration::from_secs(15)));
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0)));
}

/// A batch's `awaited` set names the replicas whose replies the client waits for. Only those get the votes at
/// once.
#[test]
fn a_replica_that_is_not_awaited_gets_votes_with_the_next_pre_prepare_or_after_a_delay() {
    let mut table = fast_table();
    for sequence in 1..=3 {
        let mut batch = table.replicas[1].batch(sequence, b"x");
        batch.awaited = [1, 2, 3].map(NodeId).into_iter().collect();
        table.ask(&batch, 0..1);
        table.run_with(everybody, |_, envelope| Some(envelope));
        assert_eq!(executed(&table, 0..3), [sequence; 3]);
        assert_eq!(executed(&table, 3..NODES), [sequence - 1; NODES - 3]);
    }
    table.pass_for(DEFERRAL_MAX, everybody);
    assert_eq!(executed(&table, 0..NODES), [3; NODES]);
}

/// The collector shows one backup that all replicas have accepted two requests, and then both are cut off. No
/// other replica knows that anything prepared, yet the next view must keep both requests in their slots.
#[test]
fn what_a_collector_has_shown_to_one_outlives_the_view() {
    let mut table = fast_table();
    // A primary that ordered them afresh would begin with the lower node's request, which gives the opposite
    // order.
    for at in [2, 1] {
        let batch = table.replicas[at].batch(1, &[at as u8]);
        table.ask(&batch, 0..NODES);
        table.run_with(everybody, |_, envelope| {
            (!matches!(envelope.message, Message::Collected(_)) || envelope.to == NodeId(7))
                .then_some(envelope)
        });
    }
    assert_eq!(executed(&table, 0..NODES), [2, 0, 0, 0, 0, 0, 2]);
    let rest = |from: usize, to: usize| (1..6).contains(&from) && (1..6).contains(&to);
    while executed(&table, 1..6).iter().any(|executed| *executed < 2) {
        assert!(table.replicas[1].core.view() < View(8), "no view change recovers the batch");
        table.pass();
        table.run_with(rest, |_, envelope| {
            (!matches!(envelope.message, Message::Prepare { view: View(0), .. })).then_some(envelope)
        });
    }
    table.agree(0..NODES);
}

/// Both status messages report that the sender is one slot behind. `moves` says that it is still making
/// progress.
#[test]
fn only_a_stalled_replica_gets_an_answer_to_its_status() {
    let mut table = fast_table();
    order(&mut table, 1, |_, envelope| Some(envelope));
    let answers = [true, false].map(|moves| {
        let status = Message::Status(Status { moves, active: true, ..Status::default() });
        let (now, replica) = (table.now.after(DEFERRAL_MAX), &mut table.replicas[2]);
        replica.hear(now, NodeId(7), status);
        replica.mail.iter().any(|envelope| matches!(envelope.message, Message::Decided { .. }))
    });
    assert_eq!(answers, [false, true]);
}

/// A batch's `min_pending` is the lowest sequence number whose reply its origin still awaits. Each row has
/// the index of the origin, the batch's sequence number and `min_pending`, and whether node 2's first batch
/// then counts as answered.
#[test]
fn the_min_pending_of_a_later_batch_shows_what_needs_no_reply() {
    let mut table = fast_table();
    let origin = table.replicas[1].batch(1, b"x").origin;
    let first = Entry { origin, sequence: 1, ..Entry::default() };
    for (at, sequence, min_pending, is_answered) in
        [(1, 1, 1, false), (1, 2, 1, false), (2, 3, 3, false), (1, 3, 2, true)]
    {
        let mut batch = Batch { min_pending, ..table.replicas[at].batch(sequence, b"x") };
        table.replicas[at].core.sign_batch(&mut batch);
        table.ask(&batch, 0..1);
        table.run_with(everybody, |_, envelope| Some(envelope));
        assert_eq!(
            table.replicas[6].core.is_answered(&first),
            is_answered,
            "batch {sequence} of replica {at}"
        );
    }
}

/// Two Byzantine replicas send their prepares to one backup only, and never commit. That backup has all
/// prepares, but the quorum still needs its commit.
#[test]
fn a_backup_with_more_votes_than_the_collector_still_commits() {
    let mut table = fast_table();
    let tamper = |from: usize, envelope: Envelope| match envelope.message {
        Message::MacVotes(MacVotes { phase, view, votes, .. }) if 5 <= from => {
            let message = Message::Prepare { view, votes };
            (phase == Phase::Prepare).then_some(Envelope { to: NodeId(2), message, ..envelope })
        }
        _ => Some(envelope),
    };
    let waits: Vec<usize> = (1..=4).map(|sequence| order(&mut table, sequence, tamper)).collect();
    assert_eq!((waits, fast(&table)), (vec![1, 0, 0, 0], vec![0; NODES]));
}
