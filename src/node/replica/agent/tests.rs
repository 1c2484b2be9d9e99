//! The replica between rings that are full.

use super::*;
use crate::replica::{group, reads, route, shard};
use quorate_core::base::ring::ring;
use quorate_core::base::{JobId, NodeSet};
use quorate_core::protocol::Engine;
use quorate_core::protocol::raft::{self, Raft, Setup};
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::Vote;
use quorate_core::wire::roster::Roll;
use quorate_runtime::io::driver::NoDoorbell;
use quorate_runtime::io::memory::{Disk, MemoryDriver};

fn shard(nodes: u8) -> Shard<Engine> {
    let members: NodeSet = (1..=nodes).map(NodeId).collect();
    let options = shard::Options {
        me: NodeId(1),
        members,
        lane: 0,
        boot: 1,
        route: route::Options::default(),
        reads: reads::Options::default(),
        guards: group::Guards::default(),
    };
    let setup = Setup { me: NodeId(1), members, options: raft::Options::default(), seed: 1 };
    let mut shard = Shard::new(options);
    shard.add(GROUP_ONE, Engine::Raft(Box::new(Raft::new(setup, Instant::ZERO))));
    shard
}

fn ports(kept: Consumer<Kept>, keeps: Producer<Keep>) -> Ports {
    let (_question, questions) = crossbeam::channel::bounded(1);
    let membership = Membership::default();
    Ports {
        opened: ring(4).1,
        demands: ring(4).1,
        fetched: ring(4).1,
        digested: ring(4).1,
        kept,
        questions,
        outgoing: ring(4).0,
        records: ring(64).0,
        fetches: ring(4).0,
        decided: ring(64).0,
        keeps,
        keeper: Arc::new(NoDoorbell),
        answers: ring(4).0,
        roster: Roster::new(Roll::new(membership, Vote::default(), 1, 1)),
    }
}

fn heard(is_volatile: bool) -> Heard {
    let number = Number::default;
    Heard {
        durable: number(),
        is_volatile,
        room: Number::new(u64::MAX),
        applied: number(),
        memory: number(),
        due: number(),
        settled: number(),
        peers: Vec::new(),
        drain: number(),
    }
}

/// A group of one has nobody but its log to wait for.
#[test]
fn what_need_not_be_durable_counts_at_once_and_an_orderly_end_waits_for_it() {
    for is_volatile in [false, true] {
        let (heard, told) = (heard(is_volatile), Told::default());
        let (durable, drain) = (heard.durable.clone(), heard.drain.clone());
        let mut agent = ReplicaAgent::new(shard(1), ports(ring(4).1, ring(4).0), heard, told.clone());
        let mut driver = MemoryDriver::new(Disk::shared());
        agent.start(0, &mut driver).unwrap();
        for _ in 0..4 {
            driver.park(agent.deadline());
            agent.work(&mut driver);
        }
        assert_eq!(told.commit.get(), u64::from(is_volatile));
        drain.set(1);
        agent.work(&mut driver);
        assert_eq!(told.drained.get(), u64::from(!is_volatile), "what was acknowledged is not written yet");
        // Each answer of the log may be followed by another record.
        for _ in 0..4 {
            durable.set(agent.shard.handed().0);
            agent.work(&mut driver);
        }
        assert_eq!(told.drained.get(), 1);
    }
}

/// The keeper waits until this replica has taken its answers, this replica has more errands than the keeper's ring holds: one of them
/// must listen, and it is this one.
#[test]
fn the_keepers_answers_are_taken_although_its_errands_wait() {
    let (mut answer, kept) = ring(4);
    let (keeps, _errands) = ring(4);
    let mut agent = ReplicaAgent::new(shard(3), ports(kept, keeps), heard(false), Told::default());
    let mut driver = MemoryDriver::new(Disk::shared());
    let errand = |job| Keep::Fetch { job: JobId(job), group: GROUP_ONE, slot: None, offset: 0, bytes: 1 };
    agent.waiting.keeps.extend((1..=2 * KEEPS_WAITING_MAX as u64).map(|job| (GROUP_ONE, errand(job))));
    let gone = |job| Kept::Fetched { job: JobId(job), group: GROUP_ONE, piece: None };
    for job in 1..=40 {
        assert!(answer.push(gone(job)).is_ok(), "the keeper is kept waiting with answer {job}");
        agent.work(&mut driver);
    }
    assert!(KEEPS_WAITING_MAX < agent.waiting.keeps.len(), "no errand was lost");
}
