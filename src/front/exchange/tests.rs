//! Tests the *exchange*, which carries batches from any front end to the shard that hosts their group, and
//! the answers back. A shard's `Dispatcher` sends batches, its `Collector` receives their outcomes, and its
//! `Matcher` pairs the replica's answers with their senders. All shards run on one thread, and the tests play
//! the front ends and the replicas.

use super::matcher::DROPPED_WAIT;
use super::*;
use crate::FrontEnds;
use crate::batching::contents::Outbound;
use crate::shared::caller::{CALLS_MAX, Replies};
use crate::shared::routes::GroupView;
use bytes::Bytes;
use quorate_catalog::{Catalog, Class, Router};
use quorate_consensus::ProtocolKind;
use quorate_core::base::ring::Producer;
use quorate_core::base::{Body, Digest, Instant, NodeId, NodeSet, Prng, SharedCounter};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Answer, Failure};
use quorate_core::wire::members::VoterSet;
use std::collections::BTreeMap;
use std::sync::mpsc::channel;
use std::time::Duration;

/// The group whose replies other replicas must confirm. It exists if a test has at least six groups.
const VERIFIED: GroupId = GroupId(6);
const WITHIN: Duration = Duration::from_secs(1);

struct Bell(SharedCounter);

impl Doorbell for Bell {
    fn ring(&self) {
        self.0.add(1);
    }
}

fn routes(shards: u8, groups: u32) -> Routes {
    let class = Class::new_default(ProtocolKind::Raft, groups, NodeSet(0b10), 3);
    let first = VoterSet { epoch: 0, nodes: NodeSet(0b11110), faulty: 1 };
    let view = |group| GroupView {
        is_member: true,
        loaded: SharedCounter::new(1),
        verification: (group == VERIFIED).then_some(Verification {
            me: NodeId(1),
            first,
            fast_reads: false,
            within: WITHIN,
        }),
        ..GroupView::default()
    };
    let groups = class.groups().map(|group| (group, Arc::new(view(group)))).collect();
    let router = Router::new(Arc::new(Catalog::genesis(ClusterId([1; 16]), class, &[])));
    Routes { router, shards, front_ends: FrontEnds::new(shards), groups }
}

/// One shard, whose replica is played by the test.
struct Shard {
    dispatcher: Dispatcher,
    collector: Collector,
    requests: (Producer<Demand>, Consumer<Demand>),
    answers: (Producer<Answer>, [Consumer<Answer>; 2]),
    selection: Selection,
    /// How often the shard was woken.
    rings: SharedCounter,
    /// The outcomes that its front end has got, as text.
    outcomes: Vec<(Kind, u64, String)>,
}

struct Node {
    shards: Vec<Shard>,
    caller: Caller,
    routes: Latest<Routes>,
    now: Instant,
}

impl Shard {
    fn matcher(&self) -> &Matcher {
        self.collector.matcher.as_ref().unwrap()
    }
}

impl Node {
    fn new(shards: u8, groups: u32, capacity: usize) -> Node {
        let routes = Latest::new(routes(shards, groups));
        let rings: Vec<SharedCounter> = (0..shards).map(|_| SharedCounter::default()).collect();
        let bells: Vec<_> = rings.iter().map(|rings| Arc::new(Bell(rings.clone())) as _).collect();
        let (halves, caller) = connect(capacity, &routes, &bells);
        let shard = |((dispatcher, collector), rings)| {
            let (requests, selection) = (ring(capacity), Selection::default());
            let (of_store, answers) = ring(64);
            let answers = (of_store, [answers, ring(2).1]);
            Shard { dispatcher, collector, requests, answers, selection, rings, outcomes: Vec::new() }
        };
        Node {
            shards: halves.into_iter().zip(rings).map(shard).collect(),
            caller,
            routes,
            now: Instant::ZERO,
        }
    }
    /// Sends batch `number` from a shard's front end to a group. Its body is `shard:number`.
    fn send(&mut self, shard: usize, group: u32, kind: Kind, number: u64) {
        let body = Bytes::from(format!("{shard}:{number}"));
        let payload = match kind {
            Kind::Write => {
                Demand::Write { sequence: number, body: Body::new(body), growth: 0, left: self.now }
            }
            Kind::Read => Demand::Read { id: number, body },
        };
        self.shards[shard].dispatcher.send(Outbound { to: GroupId(group).into(), payload, contents: None });
    }
    fn turn(&mut self, shard: usize) -> usize {
        let (Shard { dispatcher, collector, requests, answers, outcomes, .. }, now) =
            (&mut self.shards[shard], self.now);
        let done = dispatcher.work(now, &mut requests.0);
        let text = |outcome| match outcome {
            Outcome::Replies(bytes, _) => String::from_utf8_lossy(&bytes).into_owned(),
            other => format!("{other:?}"),
        };
        done + collector
            .work(now, &mut answers.1, |(kind, number, it), _| outcomes.push((kind, number, text(it))))
    }
    /// Runs turns of all shards until none has work.
    fn settle(&mut self) {
        while 0 < (0..self.shards.len()).map(|shard| self.turn(shard)).sum::<usize>() {}
    }
    fn pop_request(&mut self, shard: usize) -> Option<(GroupId, Demand)> {
        let Shard { requests, selection, .. } = &mut self.shards[shard];
        selection.pop(&mut requests.1)
    }
    fn answer(&mut self, shard: usize, group: GroupId, answer: Answer) {
        for answer in [Answer::Group(group), answer] {
            self.shards[shard].answers.0.push(answer).unwrap();
        }
    }
    /// Answers the next batch of a shard with its own body. Returns the batch's key.
    fn echo(&mut self, shard: usize) -> Option<Key> {
        let (group, payload) = self.pop_request(shard)?;
        let (kind, number, answer) = match payload {
            Demand::Write { sequence, body, .. } => {
                let (replies, made) = (body.bytes().clone(), self.now);
                (Kind::Write, sequence, Answer::Write { sequence, replies, ends: vec![], made, voices: None })
            }
            Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                (Kind::Read, id, Answer::Read { id, replies: body, ends: vec![] })
            }
            Demand::Group(_) => unreachable!("`Selection` removes selectors"),
        };
        self.answer(shard, group, answer);
        Some((group, kind, number))
    }
    /// Runs until all shards are idle, and takes a shard's outcomes, each as the batch's number and its
    /// result.
    fn outcomes(&mut self, shard: usize) -> Vec<String> {
        self.settle();
        self.shards[shard].outcomes.drain(..).map(|(_, number, text)| format!("{number} {text}")).collect()
    }
}

#[test]
fn every_batch_returns_once_to_its_sender_through_tiny_rings_in_any_schedule() {
    for seed in 0..20 {
        let (mut node, mut prng) = (Node::new(3, 5, 2), Prng::from_seed(seed));
        let (mut sent, mut numbered) = (BTreeMap::new(), BTreeMap::new());
        for step in 0..6000 {
            let shard = prng.below(3) as usize;
            if step < 500 {
                let kind = if prng.chance(1, 2) { Kind::Write } else { Kind::Read };
                let last = sent.entry((shard, kind)).or_insert(0);
                *last += 1;
                node.send(shard, 1 + prng.below(5) as u32, kind, *last);
            }
            let shard = prng.below(3) as usize;
            node.turn(shard);
            if prng.chance(2, 3)
                && let Some((group, kind, number)) = node.echo(shard)
            {
                assert_eq!(usize::from(quorate_catalog::shard_of(group, 3)), shard);
                assert_eq!(numbered.insert((group, kind), number).unwrap_or(0) + 1, number, "no holes");
            }
        }
        for (index, shard) in node.shards.iter_mut().enumerate() {
            let all = |kind| (1..=sent[&(index, kind)]).map(move |n| (kind, n, format!("{index}:{n}")));
            shard.outcomes.sort();
            assert_eq!(
                shard.outcomes,
                all(Kind::Write).chain(all(Kind::Read)).collect::<Vec<_>>(),
                "seed {seed}"
            );
            assert!(shard.matcher().is_idle());
        }
    }
}

#[test]
fn only_the_shards_that_get_something_are_woken() {
    let mut node = Node::new(3, 3, 8);
    let rings = |node: &Node| node.shards.iter().map(|shard| shard.rings.get()).collect::<Vec<_>>();
    (1..=3).for_each(|number| node.send(0, 3, Kind::Write, number));
    node.settle();
    assert_eq!(rings(&node), [0, 0, 1]);
    while node.echo(2).is_some() {}
    assert_eq!(node.outcomes(0), ["1 0:1", "2 0:2", "3 0:3"]);
    assert_eq!(rings(&node), [1, 0, 1]);
}

#[test]
fn a_stalled_shard_delays_no_other_and_its_queue_has_a_limit() {
    let mut node = Node::new(2, 2, 4);
    let excess = WAITING_MAX as u64 + 5;
    (1..=excess).for_each(|number| node.send(0, 2, Kind::Read, number));
    node.send(0, 1, Kind::Write, 1);
    node.turn(0);
    assert!(node.shards[0].dispatcher.deadline().is_some(), "it tries the full ring again");
    node.echo(0);
    assert_eq!(node.outcomes(0), [format!("{excess} Failed(Overloaded)"), "1 0:1".into()]);
    let Shard { dispatcher, requests, .. } = &mut node.shards[0];
    assert_eq!(dispatcher.space(&mut requests.0), WAITING_MAX);
}

#[test]
fn with_one_group_a_full_ring_holds_the_front_end_back() {
    let mut node = Node::new(1, 1, 4);
    (1..=4).for_each(|number| node.send(0, 1, Kind::Write, number));
    node.settle();
    let Shard { dispatcher, requests, .. } = &mut node.shards[0];
    assert_eq!((dispatcher.space(&mut requests.0), requests.1.len()), (0, 4));
}

#[test]
fn superseded_batches_are_indeterminate_and_late_answers_are_ignored() {
    let mut node = Node::new(1, 2, 16);
    [2, 2, 1, 2, 2].into_iter().zip(1..).for_each(|(group, n)| node.send(0, group, Kind::Write, n));
    node.settle();
    node.echo(0);
    node.answer(0, GroupId(2), Answer::Superseded { sequence: 3 });
    assert_eq!(node.outcomes(0), ["1 0:1", "2 Failed(Indeterminate)", "4 Failed(Indeterminate)"]);
    while node.echo(0).is_some() {}
    assert_eq!(node.outcomes(0), ["3 0:3", "5 0:5"]);
}

#[test]
fn batches_of_a_dropped_or_unknown_group_are_answered() {
    let mut node = Node::new(2, 4, 16);
    node.send(0, 4, Kind::Write, 1);
    node.send(0, 4, Kind::Write, 2);
    node.send(0, 4, Kind::Read, 1);
    node.settle();
    node.routes.put(routes(2, 3));
    node.send(0, 4, Kind::Write, 3);
    assert_eq!(node.outcomes(0), ["3 Failed(NoGroup)"]);
    node.echo(1);
    assert_eq!(node.outcomes(0), ["1 0:1"]);
    node.now = node.shards[1].collector.deadline().expect("two batches are open");
    assert_eq!(node.now, Instant::ZERO.after(DROPPED_WAIT));
    assert_eq!(node.outcomes(0), ["2 Failed(Indeterminate)", "1 Failed(NoGroup)"]);
    assert!(node.shards[1].matcher().is_idle());
}

#[test]
fn only_the_replies_of_a_verifying_group_wait_for_other_replicas() {
    let mut node = Node::new(2, 6, 16);
    [6, 6, 2].into_iter().zip(1..).for_each(|(group, number)| node.send(0, group, Kind::Write, number));
    node.settle();
    while node.echo(1).is_some() {}
    assert_eq!(node.outcomes(0), ["3 0:3"]);
    let digest = Digest::of(b"0:2");
    node.answer(1, VERIFIED, Answer::Vouched { sequence: 2, from: NodeId(3), epoch: 0, digest });
    assert_eq!(node.outcomes(0), ["2 0:2"]);
    node.now = node.shards[1].collector.deadline().expect("one batch is open");
    assert_eq!(node.outcomes(0), ["1 Failed(Indeterminate)"]);
    let matcher = node.shards[1].matcher();
    assert_eq!((matcher.unverified.map(|totals| totals.unconfirmed), matcher.is_idle()), (Some(1), true));
}

#[test]
fn calls_share_a_group_with_front_ends_and_each_gets_one_result() {
    let (mut node, (results, received)) = (Node::new(2, 6, 16), channel());
    let call = |node: &Node, group, is_write| {
        let results = results.clone();
        let callback =
            move |result: Result<Replies, _>| _ = results.send(result.map(|replies| replies.bytes));
        node.caller.call(GroupId(group), Bytes::from_static(b"call"), is_write, callback);
    };
    node.send(0, 2, Kind::Write, 1);
    node.settle();
    for (group, is_write) in [(2, true), (2, false), (6, false), (8, true)] {
        call(&node, group, is_write);
    }
    node.settle();
    let batches: Vec<_> = std::iter::from_fn(|| node.echo(1)).map(|(id, kind, n)| (id.0, kind, n)).collect();
    node.settle();
    assert_eq!(batches, [(2, Kind::Write, 1), (2, Kind::Write, 2), (2, Kind::Read, 1), (6, Kind::Write, 1)]);
    let echoed = Ok(Bytes::from_static(b"call"));
    assert_eq!(received.try_iter().collect::<Vec<_>>(), [Err(Failure::NoGroup), echoed.clone(), echoed]);
    (0..=CALLS_MAX).for_each(|_| call(&node, 1, true));
    assert_eq!(received.try_iter().collect::<Vec<_>>(), [Err(Failure::Overloaded)]);
}
