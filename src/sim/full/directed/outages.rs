//! Tests that other keys stay available when one partition of five loses its quorum while a transaction is
//! open.

use super::operations::world_with;
use crate::full::World;
use crate::full::counters::key_in;
use crate::full::inspect::{Waiter, encode};
use crate::full::operator::Command;
use crate::violation::hold;
use quorate_catalog::{Class, Definition};
use quorate_consensus::ProtocolKind;
use quorate_control::members::Request;
use quorate_core::base::GroupId;
use quorate_front::shared::transactions::Coordination::{self, Batched, Single};

const LOCAL: &str = "an outage stays in its partition";
/// A wait for the partition, or for a lock that it keeps, would take at least a second.
const ANSWERED_WITHIN_MS: u64 = 400;
const INCREMENTS: &str = "EVAL return(redis.call('INCR',KEYS[1])+redis.call('INCR',KEYS[2])) 2";

struct Outage {
    world: World,
    class: Class,
    /// The node that clients use. It is a member of `broken`, and stays up.
    node: usize,
    /// The two nodes that fail.
    lost: [usize; 2],
    /// The partition that loses its quorum.
    broken: GroupId,
    /// The partitions that keep theirs.
    healthy: Vec<GroupId>,
}

impl Outage {
    fn new() -> Outage {
        let mut world = world_with(5, Definition::new("a", ProtocolKind::Raft, "a:"));
        let resize =
            Request::Resize { name: "a".into(), partitions: Some(5), replicas: Some(3), trusted: vec![] };
        world.carry_out(Command::Submit(resize), |_| ());
        world.run_for(3000);
        let routes = Vec::from_iter((0..5).map(|node| world.routes(node).expect("it runs")));
        let class = routes[0].router.class_of(b"a:").clone();
        let members =
            |group| Vec::from_iter((0..5).filter(|node: &usize| routes[*node].groups[&group].is_member));
        let (broken, &[first, node, last]) = (class.first_group, &members(class.first_group)[..]) else {
            panic!("a partition has three replicas")
        };
        let keeps_quorum = |group: &GroupId| ![first, last].iter().all(|it| members(*group).contains(it));
        let healthy = class.groups().filter(keeps_quorum).collect();
        Outage { world, class, node, lost: [first, last], broken, healthy }
    }

    /// A key in the broken partition, and one in each of two healthy ones.
    fn keys(&self, name: &str) -> [String; 3] {
        [self.broken, self.healthy[0], self.healthy[1]].map(|group| key_in(&self.class, group, name))
    }

    /// Sends a command whose reply nobody awaits.
    fn post(&mut self, coordination: Coordination, command: &str) {
        let caller = &self.world.nodes[self.node].instance.as_ref().expect("it runs").caller;
        caller.coordinate(self.class.first_group, coordination, encode(&[command]).into(), drop);
        self.world.turn(self.node);
    }

    /// Runs a command, and requires a successful reply within `ANSWERED_WITHIN_MS`.
    fn expect(&mut self, coordination: Option<Coordination>, command: &str) {
        let (body, world) = (encode(&[command]), &mut self.world);
        match coordination {
            Some(it) => world.coordinate((self.node, self.class.first_group), it, body, Waiter::Scenario),
            None => world.submit_batch((self.node, self.healthy[0]), body, None, Waiter::Scenario),
        }
        let reply = (0..ANSWERED_WITHIN_MS).find_map(|_| {
            world.run_for(1);
            world.calls.last.take()
        });
        let has_run = matches!(&reply, Some(Ok(replies)) if !replies[0].starts_with('-'));
        hold!(LOCAL, has_run, "{command} is answered with {reply:?}\n{}", world.standing());
    }

    /// The nodes fail `after_ms` after a transaction has begun. Its client keeps retrying, while other
    /// clients use other keys.
    fn run(&mut self, coordination: Coordination, after_ms: u64) {
        let ([dead, locked, _], [_, first, second]) = (self.keys("theirs"), self.keys("ours"));
        let doomed = match coordination {
            Single => format!("{INCREMENTS} {dead} {locked}"),
            _ => format!("MSET {dead} 1 {locked} 1"),
        };
        self.post(coordination, &doomed);
        self.world.run_for(after_ms);
        self.lost.into_iter().for_each(|node| self.world.stop(node));
        // The healthy partitions may need elections, which idle groups spread over 1.35 s.
        self.world.run_for(2000);
        for _ in 0..9 {
            self.post(coordination, &doomed);
            self.expect(None, &format!("INCR {first}"));
            self.expect(None, &format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {first}"));
            self.expect(Some(Batched), &format!("MSET {first} 1 {second} 1"));
            self.expect(Some(Single), &format!("{INCREMENTS} {first} {second}"));
            self.world.run_for(400);
        }
        self.world.end_outages();
        self.world.run_for(6000);
        self.expect(Some(Batched), &format!("MGET {dead} {locked}"));
        let [one, other] = [dead, locked].map(|key| format!("redis.call('GET','{key}')"));
        let [dead, locked, _] = self.keys("theirs");
        self.expect(Some(Single), &format!("EVAL assert({one}=={other}) 2 {dead} {locked}"));
    }
}

#[test]
fn other_keys_stay_available_wherever_a_transaction_is_interrupted() {
    let mut outage = Outage::new();
    for (coordination, after_ms) in [0, 3, 7].into_iter().flat_map(|ms| [(Batched, ms), (Single, ms)]) {
        outage.run(coordination, after_ms);
    }
}

#[test]
fn a_command_that_waits_for_the_partition_is_a_violation() {
    let mut outage = Outage::new();
    outage.lost.into_iter().for_each(|node| outage.world.stop(node));
    let [dead, other, _] = outage.keys("theirs");
    crate::violation::violates("an outage stays in its partition", || {
        outage.expect(Some(Batched), &format!("MSET {dead} 1 {other} 1"))
    });
}
