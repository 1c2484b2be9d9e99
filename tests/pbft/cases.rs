//! Short scripted PBFT scenarios. Each checks one rule of the protocol that a classic bug would break.
//! `tests/canaries` switches those bugs on and runs the scenarios again.
//!
//! A `Table` is a group of real replicas whose messages and time the test controls. Replicas are indexed from
//! 0, so index 0 is node 1, the first primary. `ask` submits a batch to some replicas. `run` delivers
//! messages over the links that a filter allows, and `run_with` can also change or drop each one. `pass` and
//! `pass_for` advance time. `hear` injects a message, and `agree` asserts that replicas have executed the
//! same entries.
//!
//! A batch's *origin* is the node or client that submitted it, and `last_of(origin)` is the sequence number
//! of its last executed batch. A *complaint* reports a timeout without leaving the view. An assertion's
//! message usually describes the bug that would make it fail. `docs/internals/hazards.md` lists the hazards.
//! TOCS 2002 is Castro and Liskov's journal paper on PBFT.

use quorate_consensus::pbft::Options;
use quorate_consensus::{FaultKind, Input};
use quorate_core::base::{Digest, GROUP_ONE, NodeId, Slot, Stamp, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{self, Accepted, Change, Message, NULL, NewView, Prepared, Proposal, Vote};
use quorate_core::wire::{Batch, Entry, EntryKind};
use quorate_resp::{Op, batch};
use quorate_sim::byzantine::sign;
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::{Envelope, SimReplica, Table};
use quorate_store::{Admission, HashKey, Replies, Store};
use std::time::Duration;

const NODES: usize = 4;

/// Options with a small window and short timeouts, which most scripted scenarios use.
pub fn options() -> Options {
    Options {
        window: 16,
        checkpoint_every: 4,
        snapshot_every: 32,
        request_timeout: Duration::from_millis(100),
        request_timeout_max: Duration::from_millis(1_600),
        status_every: Duration::from_millis(50),
        // The fast path has its own scenarios in `fast`.
        fast_path: false,
        ..Options::default()
    }
}

/// A link filter that lets all messages pass.
pub fn everybody(_: usize, _: usize) -> bool {
    true
}

/// A link filter that cuts off one replica.
pub fn without(replica: usize) -> impl Fn(usize, usize) -> bool {
    move |from, to| from != replica && to != replica
}

fn table() -> Table {
    Table::of(NODES, &options())
}

/// Submits a request, which all replicas order and execute.
pub fn order(table: &mut Table, sequence: u64) {
    let batch = table.replicas[1].batch(sequence, &[sequence as u8]);
    table.ask(&batch, 0..NODES);
    table.run(everybody);
    assert!(table.replicas.iter().all(|replica| replica.machine.last_of(batch.origin) == sequence));
}

/// Lets time pass with all links up. `read` may change or drop each message.
fn pass_with(table: &mut Table, time: Duration, mut read: impl FnMut(usize, Envelope) -> Option<Envelope>) {
    let end = table.now.after(time);
    while table.now < end {
        table.pass();
        table.run_with(everybody, &mut read);
    }
}

/// A primary that ignores requests must be replaced, although new requests keep arriving. Each request has
/// its own timer, which later requests do not reset (Aardvark 4.3; hazard B14).
#[test]
pub fn new_requests_do_not_excuse_that_an_old_one_waits() {
    let mut table = table();
    // The primary receives no requests.
    let deaf = |_: usize, envelope: Envelope| {
        let is_request = matches!(envelope.message, Message::Request { .. });
        (!is_request || envelope.to != NodeId(1)).then_some(envelope)
    };
    for sequence in 1..=8 {
        let batch = table.replicas[1].batch(sequence, &[sequence as u8]);
        table.ask(&batch, 1..NODES);
        table.run_with(everybody, deaf);
        pass_with(&mut table, Duration::from_millis(40), deaf);
    }
    let view = table.replicas[2].core.view();
    assert!(View(0) < view, "the primary still leads after {:?}", table.now);
}

/// "Doubles its time-out": the timeout doubles after each view that made no progress (TOCS 2002, 4.5.2;
/// hazard B14).
#[test]
pub fn the_timeout_doubles_while_views_commit_nothing() {
    let mut table = table();
    let batch = table.replicas[1].batch(1, b"x");
    table.ask(&batch, 1..NODES);
    let (mut changes, mut view) = (vec![table.now], View(0));
    let no_view_begins = |_: usize, envelope: Envelope| {
        let goes = !matches!(envelope.message, Message::NewView(_) | Message::PrePrepare { .. });
        goes.then_some(envelope)
    };
    for _ in 0..4_000 {
        table.pass();
        table.run_with(everybody, no_view_begins);
        if view < table.replicas[1].core.view() {
            view = table.replicas[1].core.view();
            changes.push(table.now);
        }
        if changes.len() == 7 {
            break;
        }
    }
    let waits: Vec<Duration> = changes.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    let longest = options().request_timeout_max;
    assert_eq!(waits.len(), 6, "views come to no end");
    // The first view is skipped, because no view had failed before it.
    let doubles = waits[1..].windows(2).all(|pair| longest.min(pair[0] * 19 / 10) <= pair[1]);
    assert!(doubles, "view-change timeout of each view: {waits:?}");
}

/// A replica that times out alone, because it was paused or the primary omits it, complains but stays in the
/// view. If it left, it would lag until the others changed views too. Once a second replica times out, they
/// leave together.
#[test]
pub fn a_replica_that_times_out_alone_stays_until_another_does() {
    let mut table = table();
    let batch = table.replicas[3].batch(1, b"x");
    // No other replica receives the request.
    let unheard = |_: usize, envelope: Envelope| {
        (!matches!(envelope.message, Message::Request { .. })).then_some(envelope)
    };
    table.ask(&batch, 3..NODES);
    pass_with(&mut table, Duration::from_millis(500), unheard);
    assert!(table.replicas.iter().all(|replica| replica.core.view() == View(0) && replica.core.is_active()));
    table.ask(&batch, 2..NODES);
    pass_with(&mut table, Duration::from_millis(500), unheard);
    assert!(
        table.replicas.iter().all(|replica| View(0) < replica.core.view()),
        "complaints from two of four force a view change"
    );
}

/// No backup accepts the primary's pre-prepares, as when its clock is far ahead, and no backup knows that a
/// request is waiting. The primary keeps its view after one timeout, because it may itself have been paused,
/// but must resign later.
#[test]
pub fn a_primary_that_times_out_alone_resigns_in_the_end() {
    let mut table = table();
    let batch = table.replicas[0].batch(1, b"x");
    let refused = |_: usize, envelope: Envelope| {
        let is_first = matches!(envelope.message, Message::PrePrepare { view: View(0), .. });
        (!is_first).then_some(envelope)
    };
    table.ask(&batch, 0..1);
    pass_with(&mut table, options().request_timeout * 3 / 2, refused);
    assert!(
        table.replicas.iter().all(|replica| replica.core.view() == View(0)),
        "it may have been a pause of its own"
    );
    pass_with(&mut table, Duration::from_millis(600), refused);
    assert!(table.replicas.iter().all(|replica| View(0) < replica.core.view() && replica.core.is_active()));
}

/// "If a replica receives a set of f+1 valid view-change messages ... it sends a view-change ... even if its
/// timer has not expired" (TOCS 2002, 4.5.2; hazard B14).
#[test]
pub fn whoever_hears_that_f_plus_one_have_left_leaves_too() {
    let mut table = table();
    let batch = table.replicas[2].batch(1, b"x");
    // Nodes 3 and 4 time out, and each hears the other's complaint. Node 2 has received nothing.
    table.ask(&batch, 2..NODES);
    let have_left = |table: &Table| (2..NODES).all(|at| table.replicas[at].core.view() == View(1));
    for _ in 0..1_000 {
        if have_left(&table) {
            break;
        }
        table.pass();
        table.run(|from, to| 2 <= from && 2 <= to);
    }
    assert!(have_left(&table), "the view-change timeout never fires");
    // They resend their view-changes, which now reach node 2.
    let only_changes = |_: usize, envelope: Envelope| {
        let is_change = matches!(envelope.message, Message::ViewChange(_));
        (is_change && envelope.to == NodeId(2)).then_some(envelope)
    };
    pass_with(&mut table, Duration::from_millis(60), only_changes);
    assert_eq!(table.replicas[1].core.view(), View(1), "it stays in a view that f + 1 have left");
}

/// An executed request is not ordered again, whichever node submits it (TOCS 2002, 4.2; hazard B15).
#[test]
pub fn an_executed_request_is_not_ordered_again() {
    let mut table = table();
    order(&mut table, 1);
    let batch = table.replicas[1].batch(1, &[1]);
    table.ask(&batch, 0..NODES);
    table.run(everybody);
    table.pass_for(Duration::from_millis(300), everybody);
    assert_eq!(table.replicas[0].core.executed(), Slot(1), "the batch is in the log twice");
}

/// Made-up votes for eight slots from `slot` on.
fn votes(slot: u64) -> Vec<Vote> {
    (0..8).map(|n| Vote { slot: Slot(slot + n), digest: Digest([9; 32]) }).collect()
}

/// Asserts that a Byzantine replica's messages do not make the receiver's memory grow. `said` returns the
/// messages of each of 50 rounds.
fn leaves_no_trace(said: impl Fn(u64) -> Vec<Message>) {
    let mut table = table();
    order(&mut table, 1);
    let before = table.replicas[2].core.held();
    for number in 0..50 {
        let now = table.now;
        said(number).into_iter().for_each(|message| table.replicas[2].hear(now, NodeId(4), message));
    }
    assert_eq!(table.replicas[2].core.held(), before, "a Byzantine replica can grow memory use");
}

/// "A certificate with 2f+1 checkpoint messages ... with the same sequence number n and the same digest"
/// (TOCS 2002, 4.3; hazard B10).
#[test]
pub fn votes_for_different_states_make_no_checkpoint_stable() {
    let (mut table, slot) = (table(), Slot(options().checkpoint_every));
    let mut state = None;
    // All replicas execute up to the checkpoint, but none receives the others' checkpoint messages.
    for sequence in 1..=slot.0 {
        let batch = table.replicas[1].batch(sequence, b"x");
        table.ask(&batch, 0..NODES);
        table.run_with(everybody, |_, envelope| match envelope.message {
            Message::Checkpoint { vote, .. } => {
                state = Some(vote);
                None
            }
            Message::Status(_) => None,
            _ => Some(envelope),
        });
    }
    let vote = state.expect("a checkpoint was due");
    let mut hear = |from: u8, digest: Digest| {
        let vote = Vote { digest, ..vote };
        let said = Message::Checkpoint { vote, signature: Signature::NONE, kept: false };
        table.replicas[1].hear(table.now, NodeId(from), sign(&keys(NodeId(from), NODES), said));
        table.replicas[1].core.stable().slot
    };
    assert_eq!(hear(3, vote.digest), Slot::ZERO, "two of four have this state");
    assert_eq!(hear(4, Digest([9; 32])), Slot::ZERO, "a third has another one");
    assert_eq!(hear(1, vote.digest), slot, "three of four");
}

/// "n is between a low water mark h and a high water mark H" (TOCS 2002, 4.2; hazard B9).
#[test]
pub fn slots_beyond_the_window_leave_no_trace() {
    leaves_no_trace(|far| {
        let view = View(0);
        let decided = Message::Decided { entries: Vec::new(), votes: votes(9_000) };
        let prepare = Message::Prepare { view, votes: votes(1_000 + 8 * far) };
        vec![prepare, Message::Commit { view, votes: votes(1 << 50) }, decided]
    });
}

/// Votes for a view that has not begun are dropped, and requested again once it has (hazard B18).
#[test]
pub fn votes_of_later_views_leave_no_trace() {
    leaves_no_trace(|far| {
        let view = View(1 + far);
        vec![Message::Prepare { view, votes: votes(2) }, Message::Commit { view, votes: votes(2) }]
    });
}

/// "The new primary ... null request" (TOCS 2002, 4.4; hazard B8): the slots after a gap are executed.
#[test]
pub fn holes_of_a_new_view_are_filled() {
    let mut table = table();
    let lost = table.replicas[1].batch(1, b"lost");
    let kept = table.replicas[2].batch(1, b"kept");
    // Only the primary receives the first request, and its pre-prepare is lost.
    let hole = |_: usize, envelope: Envelope| match &envelope.message {
        Message::PrePrepare { proposals, .. } if proposals.iter().any(|p| p.entry.slot == Slot(1)) => None,
        _ => Some(envelope),
    };
    table.ask(&lost, [0]);
    table.run_with(everybody, hole);
    table.ask(&kept, 0..NODES);
    table.run_with(everybody, hole);
    assert_eq!(table.replicas[0].core.executed(), Slot::ZERO, "slot 1 is decided all the same");
    // The primary falls silent, which ends its view.
    table.pass_for(Duration::from_secs(2), without(0));
    let is_done = |at: usize| table.replicas[at].machine.last_of(kept.origin) == 1;
    assert!((1..NODES).all(is_done), "what prepared behind a hole is not executed");
    table.agree(1..NODES);
}

/// A pre-prepare of view 0 for slot 1, signed by its primary.
fn pre_prepare(batch: &Batch) -> Message {
    let Batch { origin, sequence, min_pending, body, signature, .. } = batch.clone();
    let (slot, stamp, kind) = (Slot(1), Stamp(1), EntryKind::Batch);
    let entry = Entry { slot, stamp, kind, origin, sequence, min_pending, body, ..Entry::default() };
    let (proposals, is_signed) =
        (vec![Proposal { entry, signature, ..Proposal::default() }], Signature([1; 64]));
    sign(&keys(NodeId(1), NODES), Message::PrePrepare { view: View(0), proposals, signature: is_signed })
}

/// The same message without its signature.
fn unsigned(message: Message) -> Message {
    match message {
        Message::PrePrepare { view, proposals, .. } => {
            Message::PrePrepare { view, proposals, signature: Signature::NONE }
        }
        other => other,
    }
}

/// Delivers a message from the primary to a backup, and returns the votes in the prepares that the backup
/// then sends.
fn prepared_upon(table: &mut Table, message: Message) -> Vec<Vote> {
    let now = table.now;
    table.replicas[1].hear(now, NodeId(1), message);
    let said = table.replicas[1].mail.drain(..).filter(|envelope| envelope.to == NodeId(3));
    let votes = said.filter_map(|envelope| match envelope.message {
        Message::Prepare { votes, .. } => Some(votes),
        _ => None,
    });
    votes.flatten().collect()
}

/// "The signatures in the request and the pre-prepare message are correct" (Castro and Liskov 1999, 4.2;
/// hazard B17).
#[test]
pub fn a_batch_that_its_origin_did_not_sign_is_not_accepted() {
    let mut table = table();
    let batch = table.replicas[2].batch(1, b"x");
    let forged = Batch { signature: table.replicas[2].batch(2, b"y").signature, ..batch.clone() };
    assert_eq!(prepared_upon(&mut table, pre_prepare(&forged)), [], "nobody asked for it");
    assert_eq!(prepared_upon(&mut table, pre_prepare(&batch)).len(), 1);
}

/// "It has not accepted a pre-prepare message for view v and sequence number n containing a different digest"
/// (TOCS 2002, 4.3; hazard B17).
#[test]
pub fn of_two_pre_prepares_for_a_slot_the_first_counts() {
    let two = |table: &Table| {
        [table.replicas[2].batch(1, b"x"), table.replicas[3].batch(1, b"y")].map(|b| pre_prepare(&b))
    };
    // Unsigned pre-prepares cannot prove a primary faulty.
    let mut table = Table::of(NODES, &Options { sign_pre_prepares: false, ..options() });
    let [first, second] = two(&table).map(unsigned);
    assert_eq!(prepared_upon(&mut table, first).len(), 1);
    assert_eq!(prepared_upon(&mut table, second), [], "it prepares two values at a slot");
    let mut table = self::table();
    let [first, second] = two(&table);
    assert_eq!(prepared_upon(&mut table, first).len(), 1);
    assert_eq!(prepared_upon(&mut table, second), [], "it prepares two values at a slot");
    let proofs: Vec<NodeId> = table.replicas[1].core.proofs().map(|(node, ..)| node).collect();
    assert_eq!(proofs, [NodeId(1)], "both are signed");
}

/// Sets the wall clock of every replica.
fn set_clocks(table: &mut Table, clock: u64) {
    let now = table.now;
    table.replicas.iter_mut().for_each(|replica| replica.step(now, Input::Clock { clock: Stamp(clock) }));
}

/// The first primary alters its proposals with `corrupt`, and signs them. Asserts that the others accuse it
/// of `fault` and replace it.
fn is_replaced(table: &mut Table, corrupt: impl Fn(&mut Entry), fault: FaultKind) {
    let tamper = |_: usize, envelope: Envelope| match envelope.message {
        Message::PrePrepare { view, mut proposals, signature } if envelope.from == NodeId(1) => {
            proposals.iter_mut().for_each(|proposal| corrupt(&mut proposal.entry));
            let message = Message::PrePrepare { view, proposals, signature };
            Some(Envelope { message: sign(&keys(NodeId(1), NODES), message), ..envelope })
        }
        _ => Some(envelope),
    };
    let (batch, executed) = (table.replicas[2].batch(1, b"x"), table.replicas[1].core.executed());
    table.ask(&batch, 0..NODES);
    table.run_with(everybody, tamper);
    for replica in &table.replicas[1..] {
        assert_eq!(replica.core.executed(), executed, "such a value is decided");
        let accused = replica.faults.iter().map(|said| (said.peer, &said.kind));
        assert_eq!(accused.collect::<Vec<_>>(), [(NodeId(1), &fault)]);
    }
    pass_with(table, Duration::from_secs(2), tamper);
    for replica in &table.replicas {
        assert!(View(0) < replica.core.view(), "a Byzantine primary still leads");
        assert_eq!(replica.machine.last_of(batch.origin), 1, "the pending batch was not ordered");
    }
    table.agree(0..NODES);
}

/// A primary whose timestamps are too far ahead would make keys expire early.
#[test]
fn a_primary_whose_stamps_run_ahead_of_clocks_is_refused_and_replaced() {
    let (clock, mut table) = (100_000, table());
    let latest = clock + options().clock_skew_max_ms;
    set_clocks(&mut table, clock);
    let (stamp, clock) = (Stamp(latest + 1), Stamp(clock));
    is_replaced(&mut table, |entry| entry.stamp = stamp, FaultKind::StampAhead { stamp, clock });
    assert!(table.replicas.iter().flat_map(|replica| &replica.history).all(|entry| entry.stamp == clock));
}

/// A primary whose timestamps decrease would bring expired keys back.
#[test]
fn a_primary_whose_stamps_fall_is_refused_and_replaced() {
    let mut table = table();
    set_clocks(&mut table, 100_000);
    order(&mut table, 1);
    let fault = FaultKind::StampFalls { slot: Slot(2) };
    is_replaced(&mut table, |entry| entry.stamp.0 -= 1, fault);
    let is_monotonic = |replica: &SimReplica| replica.history.iter().map(|entry| entry.stamp).is_sorted();
    assert!(table.replicas.iter().all(is_monotonic));
}

/// Under a primary whose timestamps do not advance, nothing would expire. Each case has the index of the
/// replica whose clock stands still, if any, and the expected final view.
#[test]
fn a_primary_whose_stamps_stand_still_is_replaced() {
    for (frozen, view) in [(None, View(0)), (Some(0), View(1))] {
        let (mut table, mut clock) = (table(), 100_000);
        set_clocks(&mut table, clock);
        for second in 1..=25 {
            clock += 1_000;
            let (now, running) = (table.now, (0..NODES).filter(|at| Some(*at) != frozen));
            running.for_each(|at| table.replicas[at].step(now, Input::Clock { clock: Stamp(clock) }));
            order(&mut table, second);
            table.pass_for(Duration::from_secs(1), everybody);
            assert!(20 < second || table.replicas[2].core.view() == View(0), "left after {second} s");
        }
        for replica in &table.replicas[1..] {
            assert_eq!(
                (replica.core.view(), replica.history.last().expect("many").stamp),
                (view, Stamp(clock))
            );
            assert_eq!(replica.faults, [], "its clock may have stopped");
        }
    }
}

/// A briefly wrong clock must not cost a correct primary its view. With a slow clock, the primary repeats the
/// previous timestamp. If all clocks were an hour ahead and are corrected, the log's time stops until they
/// have caught up.
#[test]
fn a_primary_with_a_slow_clock_keeps_its_view_also_after_clocks_were_put_right() {
    let (mut table, clock) = (table(), 3_700_000);
    set_clocks(&mut table, clock);
    let now = table.now;
    table.replicas[0].step(now, Input::Clock { clock: Stamp(clock - 60_000) });
    order(&mut table, 1);
    set_clocks(&mut table, clock);
    order(&mut table, 2);
    set_clocks(&mut table, clock - 3_600_000);
    // Several at once, so that most are verified before the earlier ones are executed.
    let batches: Vec<Batch> = (3..=8).map(|sequence| table.replicas[1].batch(sequence, b"x")).collect();
    batches.iter().for_each(|batch| table.ask(batch, 0..NODES));
    table.run(everybody);
    table.pass_for(Duration::from_secs(1), everybody);
    for replica in &table.replicas {
        assert_eq!((replica.core.view(), replica.machine.last_of(batches[0].origin)), (View(0), 8));
        assert_eq!(replica.faults, [], "no replica is reported as faulty");
        assert_eq!(replica.history.last().expect("eight").stamp, Stamp(clock));
    }
}

/// Each entry carries the memory limit, and backups must check it. A limit below the agreed one would block
/// all writes, and a higher one would let memory fill up.
#[test]
fn a_primary_that_names_another_bound_on_memory_is_refused_and_replaced() {
    let mut table = Table::of(NODES, &Options { memory_mib_max: 1, ..options() });
    is_replaced(&mut table, |entry| entry.memory_mib_max = 0, FaultKind::OtherBound { slot: Slot(1) });
}

/// These batches falsely claim to need no more memory, so they are ordered. Every store then refuses the same
/// commands for lack of space, and so does a replica that replays them.
#[test]
fn a_client_that_understates_growth_fills_no_store_beyond_its_limit() {
    let mut table = Table::of(NODES, &Options { memory_mib_max: 1, ..options() });
    for sequence in 1..=20 {
        let (mut body, key) = (Vec::new(), [sequence as u8]);
        batch::write(&mut body, Op::Set, 0, [&key[..], &[b'v'; 100_000]].into_iter());
        let batch = table.replicas[1].batch(sequence, &body);
        table.ask(&batch, 0..NODES);
        table.run(everybody);
    }
    let now = table.now;
    table.replicas[2].restart(now);
    table.pass_for(Duration::from_millis(300), everybody);
    let carry_out = |replica: &SimReplica| {
        let options = quorate_store::Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 8 };
        let (mut store, mut replies) = (Store::new(options), Replies::default());
        replica
            .history
            .iter()
            .for_each(|entry| assert_eq!(store.apply(entry, Some(&mut replies)), Admission::Applied));
        assert!(store.memory() <= 1 << 20, "{} bytes", store.memory());
        let replies = String::from_utf8(replies.bytes).expect("text");
        assert_eq!(
            (store.len(), replies.matches("+OK").count(), replies.matches("-OOM ").count()),
            (10, 10, 10)
        );
        store.digest()
    };
    let states: Vec<Digest> = table.replicas.iter().map(carry_out).collect();
    assert!(states.iter().all(|state| *state == states[0]));
}

/// "Backups accept a new-view message ... if the view-change messages it contains are valid for view v+1"
/// (TOCS 2002, 4.5.2; hazard B6).
#[test]
pub fn a_new_view_of_forged_view_changes_does_not_begin() {
    let mut table = table();
    order(&mut table, 1);
    let (view, attacker) = (View(1), NodeId(2));
    // The forged view-changes claim that nothing has been accepted yet.
    let forged = |node: u8| Change { signature: Signature([node; 64]), ..empty_change(view, node) };
    let new_view = NewView {
        view,
        changes: [1, 2, 4].map(forged).into(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    };
    let (now, said) = (table.now, sign(&keys(attacker, NODES), Message::NewView(new_view.into())));
    table.replicas[2].hear(now, attacker, said);
    assert_eq!(table.replicas[2].core.new_view(), None, "a view has begun that nobody asked for");
    assert_eq!(table.replicas[2].core.proofs().map(|(node, ..)| node).next(), Some(attacker));
    // The group continues without this primary, and nothing is lost.
    let batch = table.replicas[0].batch(1, b"x");
    table.ask(&batch, 0..NODES);
    table.pass_for(Duration::from_secs(2), everybody);
    assert!(table.replicas.iter().all(|replica| replica.machine.last_of(batch.origin) == 1), "it goes on");
    table.agree(0..NODES);
}

/// A replica that trusted the claim that a distant view has begun would be stranded in a view that the
/// correct replicas would not reach for years.
#[test]
fn a_forged_new_view_of_a_far_view_takes_nobody_there() {
    // Node 4 is the primary of all these views. The last one is the highest view of its epoch.
    for far in [3, 4_003, (1 << 32) - 1] {
        let mut table = table();
        order(&mut table, 1);
        let (view, attacker) = (View(far), NodeId(4));
        let new_view = NewView {
            view,
            changes: Vec::new(),
            signature: Signature::NONE,
            cosignature: Default::default(),
        };
        let (now, said) = (table.now, sign(&keys(attacker, NODES), Message::NewView(new_view.into())));
        let victim = &mut table.replicas[1];
        victim.hear(now, attacker, said);
        assert_eq!(victim.core.proofs().map(|(node, ..)| node).next(), Some(attacker));
        assert_eq!(victim.core.view(), View(0));
        // The attacker falls silent, so every quorum needs all the others.
        let batch = victim.batch(2, b"x");
        table.ask(&batch, 0..3);
        table.pass_for(Duration::from_secs(2), without(3));
        assert!(table.replicas[..3].iter().all(|replica| replica.machine.last_of(batch.origin) == 2));
    }
}

/// A primary may begin its view correctly and then send some replicas a different new-view. That message
/// proves it faulty even though it arrives second.
#[test]
fn a_forged_new_view_proves_its_primary_faulty_although_the_view_has_begun() {
    let mut table = table();
    let (view, primary) = (View(1), NodeId(2));
    table.pass_for(Duration::from_secs(1), without(0));
    let batch = table.replicas[2].batch(1, b"x");
    table.ask(&batch, 1..NODES);
    table.pass_for(Duration::from_secs(1), without(0));
    let replica = &mut table.replicas[2];
    assert_eq!((replica.core.view(), replica.core.is_active()), (view, true), "the first primary was silent");
    let begun = replica.core.new_view().expect("it has begun").clone();
    let mut hear = |new_view: NewView| {
        replica.hear(table.now, primary, sign(&keys(primary, NODES), Message::NewView(new_view.into())));
        replica.core.proofs().map(|(node, ..)| node).collect::<Vec<_>>()
    };
    assert_eq!(hear(begun.clone()), [], "the same again");
    let few = NewView { changes: begun.changes[1..].to_vec(), ..begun };
    assert_eq!(hear(few), [primary]);
}

/// The unsigned view-change of a replica that has accepted nothing.
fn empty_change(view: View, node: u8) -> Change {
    Change {
        view,
        node: NodeId(node),
        stable: Slot::ZERO,
        checkpoints: vec![Vote { slot: Slot::ZERO, digest: NULL }],
        prepared: Vec::new(),
        accepted: Vec::new(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    }
}

/// Signs a view-change with the key of its sender.
fn signed(change: Change) -> Change {
    match sign(&keys(change.node, NODES), Message::ViewChange(change)) {
        Message::ViewChange(change) => change,
        other => unreachable!("{other:?}"),
    }
}

/// One view began with no value at a slot, and a later view has decided a value there. A replica that enters
/// the earlier view afterwards knows that value, but must not vote for it in that view. After a crash, its
/// log would show two different starts of the view.
#[test]
fn what_a_later_view_has_decided_is_not_accepted_in_one_that_began_otherwise() {
    let mut table = table();
    let batch = table.replicas[2].batch(1, b"x");
    let Message::PrePrepare { proposals, signature, .. } = pre_prepare(&batch) else {
        unreachable!("it is one")
    };
    let votes = vec![Vote { slot: Slot(1), digest: pbft::digest(&proposals[0].entry) }];
    let (now, view, primary) = (table.now, View(4), NodeId(1));
    for from in [3, 4].map(NodeId) {
        table.replicas[1].hear(now, from, Message::Decided { entries: Vec::new(), votes: votes.clone() });
    }
    let vote = Vote { slot: Slot(2), digest: Digest([1; 32]) };
    let change = |node: u8| {
        signed(Change {
            prepared: vec![Prepared { vote, view: View(0) }],
            accepted: vec![Accepted { vote, view: View(0) }],
            ..empty_change(view, node)
        })
    };
    let new_view = NewView {
        view,
        changes: [1, 3, 4].map(change).to_vec(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    };
    let say = |message| sign(&keys(primary, NODES), message);
    table.replicas[1].hear(now, primary, say(Message::NewView(new_view.into())));
    assert_eq!((table.replicas[1].core.view(), table.replicas[1].core.is_active()), (view, true));
    let again = say(Message::PrePrepare { view, proposals, signature });
    assert_eq!(prepared_upon(&mut table, again), []);
}

/// A new-view must fit one log record and one message. An oversized view-change must not keep the view from
/// beginning.
#[test]
fn a_long_view_change_is_left_out_of_a_new_view_that_would_not_fit() {
    let mut table = Table::of(NODES, &Options { new_view_bytes_max: 1_000, ..options() });
    let (view, vote) = (View(1), |slot, value| Vote { slot: Slot(slot), digest: Digest([value; 32]) });
    let change = |node: u8, slots: u64| Change {
        prepared: (1..=slots).map(|slot| Prepared { vote: vote(slot, 1), view: View(0) }).collect(),
        accepted: (1..=slots).map(|slot| Accepted { vote: vote(slot, 1), view: View(0) }).collect(),
        ..empty_change(view, node)
    };
    let long = change(4, options().window);
    assert_eq!(long.bytes() / 100, 9, "too long for a new-view with two others");
    for said in [long, change(1, 0), change(3, 0)] {
        let (from, now) = (said.node, table.now);
        table.replicas[1].hear(now, from, sign(&keys(from, NODES), Message::ViewChange(said)));
    }
    let begun = table.replicas[1].core.new_view().expect("three others fit").clone();
    assert_eq!(begun.changes.iter().map(|change| change.node.0).collect::<Vec<_>>(), [1, 2, 3]);
    table.run(everybody);
    assert!(table.replicas.iter().all(|replica| replica.core.view() == view && replica.faults.is_empty()));
    // A new-view that is too long is refused, and counts as a fault of its primary.
    let long = |node: u8| signed(Change { view: View(2), ..change(node, options().window) });
    let changes = [1, 2, 4].map(long).to_vec();
    let new_view =
        NewView { view: View(2), changes, signature: Signature::NONE, cosignature: Default::default() };
    let (now, said) = (table.now, sign(&keys(NodeId(3), NODES), Message::NewView(new_view.into())));
    table.replicas[0].hear(now, NodeId(3), said);
    assert_eq!((table.replicas[0].core.view(), table.replicas[0].faults.len()), (view, 1));
}
