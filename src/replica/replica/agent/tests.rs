//! Tests the replica agent, which drives a shard's protocol cores: its shutdown, full rings, pauses of its
//! thread, and long commands. `Keep` is a request to the snapshot manager, and `Kept` is its result.

use super::*;
use crate::apply::group_tests::directory;
use crate::identity::keys::Secrets;
use crate::replica::{group, reads, route, shard};
use quorate_consensus::raft::{self, Raft, Setup};
use quorate_core::base::level::{self, Levels};
use quorate_core::base::ring::ring;
use quorate_core::base::{JobId, NodeSet};
use quorate_core::crypto::SecretKey;
use quorate_core::wire::current_membership::CurrentMembership;
use quorate_core::wire::members::Membership;
use quorate_core::wire::pbft::Vote;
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
        requests: ring(4).1,
        fetched: ring(4).1,
        feedback: ring(4).1,
        kept,
        questions,
        outgoing: ring(4).0,
        records: ring(64).0,
        fetches: ring(4).0,
        decided: ring(64).0,
        keeps,
        manager_bell: Arc::new(NoDoorbell),
        answers: ring(4).0,
        membership: SharedMembership::new(CurrentMembership::new(membership, Vote::default(), 1, 1)),
    }
}

fn observed(is_volatile: bool) -> ObservedState {
    let counter = SharedCounter::default;
    ObservedState {
        durable: counter(),
        is_volatile,
        log_space: SharedCounter::new(u64::MAX),
        applied: counter(),
        memory: counter(),
        due: counter(),
        settled: counter(),
        peers: Vec::new(),
        drain: counter(),
    }
}

fn agent(shard: Shard<Engine>, ports: Ports, observed: ObservedState, status: ReplicaStatus) -> ReplicaAgent {
    let directory = directory(&[]);
    let secrets = Secrets { own: SecretKey::from_entropy([1; 32]), next: None };
    let levels = Levels { in_force: SharedCounter::new(level::NEWEST), ..Levels::default() };
    let node = Surroundings {
        shard: 0,
        logged: Logged::default(),
        replicas: Replicas::new(directory.config().cluster.id, shard.origin(), &secrets),
        monitor: Monitor::new(
            NodeId(1),
            levels,
            SharedCounter::default(),
            directory.config().group.clock_skew_max,
        ),
        must_sync: SharedCounter::default(),
        subscriptions: None,
        directory,
    };
    ReplicaAgent::new(shard, ports, observed, status, node)
}

/// With a *volatile* log, a record counts before it is durable. The group has one member, so a commit waits
/// only for the log.
#[test]
fn volatile_records_count_immediately_but_a_graceful_shutdown_waits_for_them() {
    for is_volatile in [false, true] {
        let (observed, status) = (observed(is_volatile), ReplicaStatus::default());
        let (durable, drain) = (observed.durable.clone(), observed.drain.clone());
        let mut agent = agent(shard(1), ports(ring(4).1, ring(4).0), observed, status.clone());
        let mut driver = MemoryDriver::new(Disk::shared());
        agent.start(0, &mut driver).unwrap();
        for _ in 0..4 {
            driver.park(agent.deadline());
            agent.work(&mut driver);
        }
        assert_eq!(status.commit.get(), u64::from(is_volatile));
        drain.set(1);
        agent.work(&mut driver);
        assert_eq!(status.drained.get(), u64::from(!is_volatile), "what was acknowledged is not written yet");
        // Each acknowledgement from the log may be followed by another record.
        for _ in 0..4 {
            durable.set(agent.shard.handed().0);
            agent.work(&mut driver);
        }
        assert_eq!(status.drained.get(), 1);
    }
}

/// The snapshot manager blocks until the replica takes its results, while the replica has more requests than
/// the manager's ring holds. The replica must keep taking results, or both would deadlock.
#[test]
fn snapshot_manager_results_are_taken_while_its_requests_wait() {
    let (mut answer, kept) = ring(4);
    let (keeps, _requests) = ring(4);
    let mut agent = agent(shard(3), ports(kept, keeps), observed(false), ReplicaStatus::default());
    let mut driver = MemoryDriver::new(Disk::shared());
    let fetch = |job| Keep::Fetch { job: JobId(job), group: GROUP_ONE, slot: None, offset: 0, bytes: 1 };
    agent.waiting.keeps.extend((1..=2 * KEEPS_WAITING_MAX as u64).map(|job| (GROUP_ONE, fetch(job))));
    let gone = |job| Kept::Fetched { job: JobId(job), group: GROUP_ONE, chunk: None };
    for job in 1..=40 {
        assert!(answer.push(gone(job)).is_ok(), "the snapshot manager is blocked on answer {job}");
        agent.work(&mut driver);
    }
    assert!(KEEPS_WAITING_MAX < agent.waiting.keeps.len(), "no pending read was lost");
}

/// `resume` reports that the thread was paused, which extends the timeouts of requests. A write survives
/// several pauses of 3 s, but fails in the end.
#[test]
fn requests_outlast_pauses_but_not_an_endless_series() {
    let (mut shard, mut effects) = (shard(3), Effects::default());
    let at = |seconds| Instant::ZERO.after(std::time::Duration::from_secs(seconds));
    shard.submit(
        at(0),
        GROUP_ONE,
        Demand::Write { sequence: 1, body: Body::default(), growth: 0, left: at(0) },
    );
    shard.settle(at(0), Stamp(1), &mut effects);
    shard.resume(at(1), at(1).since(at(0)), at(0));
    for end in [4, 7, 10, 13, 16] {
        assert!(effects.answers.is_empty(), "before second {end}");
        shard.resume(at(end), at(3).since(at(0)), at(end - 3));
        shard.settle(at(end), Stamp(1), &mut effects);
    }
    assert!(matches!(effects.answers[..], [Answer::WriteFailed { .. }]));
}

/// A slow command such as `COPY` is held back for a turn, so that the commit can be announced before applying
/// it blocks the thread.
#[test]
fn a_long_command_reaches_the_store_one_turn_after_its_commit() {
    use quorate_resp::{Op, batch::encode};
    let (observed, (decided, mut store)) = (observed(true), ring(64));
    let ports = Ports { decided, ..ports(ring(4).1, ring(4).0) };
    let mut agent = agent(shard(1), ports, observed, ReplicaStatus::default());
    let mut driver = MemoryDriver::new(Disk::shared());
    agent.start(0, &mut driver).unwrap();
    while store.pop().is_none() {
        driver.park(agent.deadline());
        agent.work(&mut driver);
    }
    for (sequence, op) in [(1, Op::Set), (2, Op::Copy)] {
        let (now, body) = (driver.now(), encode(Op::Exec, &[b"", &encode(op, &[b"a", b"b"])]));
        agent.shard.applied(now, GROUP_ONE, Slot(sequence), 16 << 20, None);
        agent.shard.submit(
            now,
            GROUP_ONE,
            Demand::Write { sequence, body: Body::new(body.into()), growth: 0, left: now },
        );
        agent.settle(now, driver.clock(), &driver);
        assert_eq!(store.pop().is_none(), op == Op::Copy);
    }
    assert!(0 < agent.work(&mut driver) && store.pop().is_some());
}
