//! Tests replicas that join and leave an eventually consistent group.
//!
//! The group's replicas are its *hosts*, and a *move* is one change of them. A leaving replica *hands over*:
//! it passes on the writes that only it has. `group.sides[n] = 1` cuts node n off, `converge` heals the
//! network and lets all nodes catch up, and `agreed` returns the reply that all nodes give.

use super::*;
use quorate_consensus::merging::Obstacle;
use quorate_core::base::Prng;

impl Group {
    /// Begins a move.
    pub(super) fn change(&mut self, leaving: &[u8], joining: &[u8]) {
        let hosts = &mut self.hosts;
        (hosts.epoch, hosts.goal) = (hosts.epoch + 1, hosts.goal.without(set(leaving)).or(set(joining)));
        hosts.replicas.extend(joining.iter().map(|id| (NodeId(*id), hosts.epoch as u32)));
    }

    /// Gives a node the newest membership, which may delete its replica or start one. A replica is deleted
    /// only once it has handed over its writes.
    fn tell(&mut self, id: u8) {
        let own = |hosts: &Hosts| hosts.replicas.iter().copied().find(|(position, _)| position.0 == id);
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| own(&node.hosts) != own(&self.hosts)) {
            node.core.hand_over(self.hosts.positions());
            if !node.core.replication().has_handed_over {
                return;
            }
            self.nodes.remove(&id);
        }
        if let Some(node) = self.nodes.get_mut(&id) {
            node.hosts = self.hosts.clone();
            node.core.set_hosts(self.hosts.clone());
        } else if own(&self.hosts).is_some() {
            self.start(id);
        }
    }
    /// The nodes on the operator's side of a network split.
    fn reachable(&self) -> NodeSet {
        (1..8).filter(|id| self.sides[usize::from(*id)] == 0).map(NodeId).collect()
    }
    /// Runs until all reachable nodes have adopted the newest membership.
    fn tell_reachable(&mut self) {
        let have_followed = |_| {
            self.reachable().iter().for_each(|id| self.tell(id.0));
            let mut nodes = self.nodes.iter().filter(|(id, _)| self.reachable().contains(NodeId(**id)));
            let have_followed = nodes.all(|(_, node)| node.hosts == self.hosts);
            self.run(if have_followed { 0 } else { STEP_MS });
            have_followed
        };
        assert!((0..1000).any(have_followed), "a former replica does not hand over");
    }

    /// Removes a node that is cut off.
    fn remove_absent(&mut self, id: u8) {
        self.change(&[id], &[]);
        self.finish_move();
    }

    /// Ends the move if the joiners, the reachable hosts and those in `awaited` are done.
    fn try_to_end_move(&mut self, awaited: NodeSet) -> bool {
        let Hosts { epoch, current, goal, retired, .. } = self.hosts;
        let all = self.hosts.positions();
        let is_done = |id: NodeId| {
            self.nodes
                .get(&id.0)
                .is_some_and(|node| node.hosts.epoch == epoch && node.core.move_obstacle().is_none())
        };
        let has_ended = all.and(self.reachable()).or(goal.without(current)).or(awaited).iter().all(is_done);
        if has_ended {
            let replicas = self.hosts.replicas.iter().copied().filter(|(id, _)| goal.contains(*id)).collect();
            self.hosts = Hosts {
                epoch: epoch + 1,
                replicas,
                current: goal,
                goal,
                retired: retired.or(all).without(goal),
            };
        }
        has_ended
    }
    /// Tells the reachable nodes of the move, runs until it has ended, and tells them that too.
    pub(super) fn finish_move(&mut self) {
        self.tell_reachable();
        let has_ended = |_| {
            self.run(100);
            self.try_to_end_move(set(&[]))
        };
        assert!((0..100).any(has_ended), "the move does not end");
        self.tell_reachable();
        self.run(500);
    }
}

#[test]
fn a_leaver_stops_writing_and_hands_over_while_the_others_write() {
    let mut group = Group::new(3);
    group.sides[3] = 1;
    group.call(3, "SET only here");
    group.change(&[3], &[]);
    (1..=3).for_each(|id| group.tell(id));
    group.run(500);
    assert_eq!((group.serves(3), group.call(3, "SET late v")), (false, String::new()));
    let core = &group.node(3).core;
    assert_eq!((core.move_obstacle(), core.replication().unshared), (Some(Obstacle::NoSuccessor), 1));
    group.sides[3] = 0;
    assert!((0..100).any(|_| group.call(1, "SET load v") == "OK" && group.try_to_end_move(set(&[]))));
    group.tell_reachable();
    assert_eq!(group.agreed("MGET only late"), "here nil");
}

#[test]
fn an_only_member_serves_until_its_successor_has_the_data() {
    let mut group = Group::new(1);
    group.isolate_all();
    group.change(&[1], &[2]);
    (1..=2).for_each(|id| group.tell(id));
    group.run(1000);
    assert_eq!((group.call(1, "SET k v"), group.serves(2)), ("OK".into(), false));
    group.sides.fill(0);
    group.finish_move();
    assert_eq!((group.ids(), group.call(2, "GET k")), (vec![2], "v".into()));
}

#[test]
fn a_reused_position_writes_only_after_every_member_has_reported() {
    let mut group = Group::new(3);
    group.call(3, "INCR count; SET gone v");
    group.sides[2..4].fill(1);
    group.call(3, "INCR count; SET shared v");
    group.call(1, "DEL gone");
    group.remove_absent(3);
    group.nodes.remove(&3);
    group.sides[3] = 0;
    group.change(&[], &[3]);
    group.finish_move();
    assert!(!group.serves(3), "node 2 has writes of the former node 3");
    group.tell(2);
    group.converge();
    group.isolate_all();
    group.start(3);
    group.run(100);
    assert_eq!(group.call(3, "INCR count"), "3");
    group.converge();
    assert_eq!(group.agreed("MGET count shared gone"), "3 v nil");
}

#[test]
fn a_replica_that_was_removed_while_it_was_away_hands_over_its_writes() {
    let mut group = Group::new(3);
    group.call(3, "MSET old 1 gone 1 kept 1; INCRBY count 10; SADD set a b");
    group.converge();
    group.sides[3] = 1;
    group.call(3, "MSET new 3 old 3; INCRBY count 3; SREM set a; DEL kept");
    group.call(1, "SET old later; DEL gone; INCRBY count 100");
    group.remove_absent(3);
    assert_eq!(group.statistics(1).tombstones, 0);
    group.sides[3] = 0;
    group.tell_reachable();
    group.converge();
    assert_eq!(group.ids(), [1, 2]);
    assert_eq!(group.agreed("MGET new old gone kept count; SMEMBERS set"), "3 later nil nil 113 b");
}

/// Node 2 has collected the tombstones, but node 1 has not yet learned that it may do so too.
#[test]
fn late_writes_have_one_result_although_only_some_replicas_have_collected_a_tombstone() {
    for receivers in [&[1][..], &[2], &[1, 2]] {
        let mut group = Group::new(3);
        group.call(3, "SET value 1; INCRBY count 10");
        group.converge();
        group.sides[3] = 1;
        group.call(3, "SET value 3; INCRBY count 3");
        group.remove_absent(3);
        group.call(1, "DEL value count");
        while 0 < group.statistics(2).tombstones {
            group.mail.retain(|(_, to, _)| *to != 1);
            group.now = group.now.after(Duration::from_millis(STEP_MS));
            (1..=2).for_each(|id| group.turn(id));
        }
        group.mail.clear();
        assert_eq!(group.statistics(1).tombstones, 2);
        for &receiver in receivers {
            group.isolate_all();
            group.start(3);
            group.sides[3] = receiver;
            group.node(3).core.hand_over(set(&[receiver]));
            group.run(1000);
            assert!(group.node(3).core.replication().has_handed_over);
        }
        group.nodes.remove(&3);
        group.converge();
        let expected = match receivers {
            [1] => "nil 3",
            [2] => "3 nil",
            _ => "nil nil",
        };
        assert_eq!(group.agreed("MGET value count"), expected, "{receivers:?}");
        group.call(1, "FLUSHALL");
        group.assert_empty();
    }
}

/// Node 2 loses its data, with a write that only node 3 has received. When the removed node 3 hands over, its
/// own write arrives, but that of node 2 stays lost.
#[test]
fn a_former_replica_passes_on_no_lost_write_of_a_host() {
    let mut group = Group::new(3);
    group.sides[2..4].fill(1);
    group.call(2, "SET lost 2");
    group.call(3, "SET late 3");
    group.sides[2] = 0;
    group.nodes.remove(&2);
    group.start(2);
    group.remove_absent(3);
    group.sides[3] = 0;
    group.tell_reachable();
    group.call(2, "SET again 2");
    group.converge();
    assert_eq!(group.agreed("MGET lost late again"), "nil 3 2");
}

/// Takes one random step of an operator. A leaving node in `awaited` first hands its writes over, and any
/// other is removed even if it is cut off.
fn operate(group: &mut Group, prng: &mut Prng, awaited: &mut NodeSet, skips_wait: bool) {
    let (Hosts { current, goal, .. }, all) = (group.hosts.clone(), group.hosts.positions());
    let [from, to] = [(); 2].map(|()| 1 + prng.below(5) as u8);
    if all != current.and(goal) && !prng.chance(1, 10) {
        group.try_to_end_move(awaited.and(all).without(goal));
        return;
    }
    let joining = Some(to).filter(|to| !all.contains(NodeId(*to)));
    let leaving =
        Some(from).filter(|from| goal.contains(NodeId(*from)) && (1 < goal.len() || joining.is_some()));
    awaited.extend(leaving.filter(|_| !skips_wait).map(NodeId));
    group.change(leaving.as_slice(), joining.as_slice());
}

/// Runs random moves, network splits, restarts and message losses beside writes. Each write adds a unique
/// member to the set `written` and increments `count` in the same batch, so a lost write shows at the end.
fn random_moves(seed: u64) {
    let (prng, mut group, skips_wait) = (&mut Prng::from_seed(seed), Group::new(3), seed % 2 == 1);
    let (mut awaited, mut written) = (set(&[]), 0);
    for key in 0..400 {
        let id = 1 + prng.below(5) as u8;
        match prng.below(20) {
            0 => group.sides[usize::from(id)] = prng.below(3) as u8,
            1 => group.sides[usize::from(id)] = 0,
            2 if prng.chance(1, 2) => group.sides.fill(0),
            3 if group.nodes.contains_key(&id) => group.start(id),
            4 => group.mail.retain(|_| prng.chance(1, 2)),
            5..=9 => group.tell(id),
            10..=12 => operate(&mut group, prng, &mut awaited, skips_wait),
            _ => {}
        }
        group.run(prng.below(120));
        if group.serves(id) {
            let (old, brief) = (key - prng.below(key.min(20) + 1), prng.below(3));
            group.call(
                id,
                &format!(
                    "SADD live {key}; SADD written {key}; INCR count; HINCRBY t {brief} 1; PEXPIRE t 300"
                ),
            );
            written += 1;
            let contended = ["INCR c#", "SET v# @", "DEL c#", "DEL v#"][prng.below(4) as usize];
            group.call(id, &contended.replace('#', &brief.to_string()).replace('@', &key.to_string()));
            if group.serves(id) && group.read(id, &format!("SISMEMBER live {old}")) == "1" {
                group.call(id, &format!("SREM live {old}; SADD deleted {old}"));
            }
        }
    }
    group.sides.fill(0);
    group.finish_move();
    group.converge();
    let [count, all, live, deleted] = ["GET count", "SCARD written", "SCARD live", "SCARD deleted"]
        .map(|read| group.agreed(read).parse().unwrap_or(0));
    assert_eq!((count, live + deleted, group.agreed("SINTER live deleted")), (all, all, String::new()));
    assert_eq!(all, written);
    group.agreed("HMGET t 0 1 2; MGET c0 c1 c2 v0 v1 v2");
    assert!(group.ids().into_iter().all(|id| group.serves(id)));
    group.call(group.ids()[0], "FLUSHALL");
    group.assert_empty();
}

/// `QUORATE_EVENTUAL_SEEDS` sets the number of seeds.
#[test]
fn random_moves_lose_no_write_and_undo_no_deletion() {
    for seed in 0..std::env::var("QUORATE_EVENTUAL_SEEDS").map_or(4, |text| text.parse().unwrap()) {
        println!("seed {seed}");
        random_moves(seed);
    }
}
