//! Tests the comparison of state digests, with replicas that exchange them over a network that the test
//! controls.
//!
//! Each replica's `Rounds` reaches a verdict on its own state: `Diverged` if a quorum has another state,
//! `Disputed` if replicas differ and no quorum decides, and otherwise `Sound`.

use super::message::Message;
use super::rounds::{Effect, Participants, Rounds, Turn, Verdict};
use Verdict::{Disputed, Diverged, Sound};
use quorate_core::base::{Digest, NodeId, NodeSet, Slot};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(60);

struct Net {
    replicas: Vec<Rounds>,
    voters: u8,
    quorum: usize,
    now: Instant,
    /// The replicas that neither send nor receive.
    cut: Vec<u8>,
    sent: usize,
}

impl Net {
    /// The replicas after the first `voters` are learners.
    fn new(count: usize, voters: u8, quorum: usize) -> Net {
        let replicas = (0..count).map(|_| Rounds::default()).collect();
        Net { replicas, voters, quorum, now: Instant::now(), cut: Vec::new(), sent: 0 }
    }
    fn step(&mut self, node: u8, input: impl FnOnce(&mut Rounds, &mut Turn)) -> Vec<(u8, u8, Message)> {
        let mut turn = Turn { now: self.now, interval: INTERVAL, effects: Vec::new() };
        input(&mut self.replicas[usize::from(node) - 1], &mut turn);
        let sends = turn.effects.into_iter().filter_map(|effect| match effect {
            Effect::Send(to, message) => {
                Some(to.iter().map(|to| (node, to.0, message.clone())).collect::<Vec<_>>())
            }
            _ => None,
        });
        sends.flatten().collect()
    }
    /// Gives a replica an input, and delivers all messages that follow from it.
    fn run(&mut self, node: u8, input: impl FnOnce(&mut Rounds, &mut Turn)) {
        let mut queue = VecDeque::from(self.step(node, input));
        while let Some((from, to, Message::Digest { slot, digest, wants_reply, .. })) = queue.pop_front() {
            self.sent += 1;
            if !self.cut.contains(&from) && !self.cut.contains(&to) {
                queue.extend(
                    self.step(to, |rounds, turn| rounds.claim(turn, NodeId(from), slot, digest, wants_reply)),
                );
            }
        }
    }
    /// Makes each replica idle at `slot`. `states` has one letter per replica, and equal letters are equal
    /// states. A replica with `-` reports no digest.
    fn idle_at(&mut self, slot: u64, states: &str) {
        let first = |count: u8| (1..=count).map(NodeId).collect::<NodeSet>();
        let (all, voters, quorum) = (first(self.replicas.len() as u8), first(self.voters), self.quorum);
        for (node, state) in (1..).zip(states.bytes()).filter(|(_, state)| *state != b'-') {
            let participants = Participants { me: NodeId(node), all, voters, quorum };
            self.run(node, |rounds, turn| {
                rounds.own(turn, Slot(slot), Digest([state; 32]), participants, false)
            });
        }
    }
    /// Advances the time, and returns the number of messages that were sent meanwhile.
    fn pass(&mut self, seconds: u64) -> usize {
        let before = self.sent;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for node in 1..=self.replicas.len() {
                if self.replicas[node - 1].deadline().is_some_and(|at| at <= self.now) {
                    self.run(node as u8, Rounds::tick);
                }
            }
        }
        self.sent - before
    }
    fn verdicts(&self) -> Vec<Verdict> {
        self.replicas.iter().map(Rounds::verdict).collect()
    }
}

#[test]
fn a_state_is_compared_once_and_the_next_no_sooner_than_the_interval() {
    let mut net = Net::new(3, 3, 2);
    net.idle_at(5, "aaa");
    assert_eq!((net.sent, net.pass(10)), (6, 0));
    net.idle_at(6, "bbb");
    net.idle_at(7, "ccx");
    assert_eq!((net.pass(49), net.verdicts()), (0, vec![Sound; 3]));
    assert!(0 < net.pass(1));
    assert_eq!(net.verdicts(), [Sound, Sound, Diverged]);
    assert!(net.replicas.iter().all(|rounds| rounds.deadline().is_none()));
}

/// Each row has the replicas' states (see `idle_at`), the number of voters, the quorum, and each replica's
/// expected verdict.
#[test]
fn the_verdict_needs_a_quorum_of_voters() {
    for (states, voters, quorum, expected) in [
        ("ab", 2, 2, &[Disputed, Disputed][..]),
        ("abc", 3, 2, &[Disputed; 3]),
        ("ab-", 3, 2, &[Disputed, Disputed, Sound]),
        ("aab", 2, 2, &[Sound, Sound, Diverged]),
        ("aabbb", 3, 2, &[Sound, Sound, Diverged, Diverged, Diverged]),
        // With f = 1, two equal digests decide, unless two others are equal too.
        ("aab-", 4, 2, &[Sound, Sound, Diverged, Sound]),
        ("abab", 4, 2, &[Disputed, Diverged, Disputed, Disputed]),
    ] {
        let mut net = Net::new(states.len(), voters, quorum);
        net.idle_at(5, states);
        net.pass(3);
        assert_eq!(net.verdicts(), expected, "{states}");
        assert!(
            states != "abab" || net.replicas[1].certified(Slot(5)).is_none(),
            "nothing is taken from a tie"
        );
    }
}

#[test]
fn a_restarted_replica_asks_until_it_is_answered_and_is_sound_only_once_it_agrees() {
    let mut net = Net::new(3, 3, 2);
    net.idle_at(5, "aaa");
    (net.replicas[2], net.cut) = (Rounds::default(), vec![3]);
    net.idle_at(5, "--x");
    assert_eq!(net.pass(100), 2 * 5, "after 2, 6, 14, 30 and 62 s");
    net.cut.clear();
    net.pass(30);
    assert_eq!(net.verdicts(), [Sound, Sound, Diverged]);
    assert_eq!(
        net.replicas[2].certified(Slot(5)),
        Some((Digest([b'a'; 32]), [NodeId(1), NodeId(2)].into_iter().collect()))
    );
    net.pass(60);
    net.idle_at(6, "b-y");
    net.pass(3);
    assert_eq!(net.verdicts(), [Disputed, Sound, Diverged]);
    net.idle_at(6, "--b");
    net.pass(60);
    assert_eq!(net.verdicts(), [Sound; 3]);
    net.run(3, |rounds, turn| rounds.diverged(turn, Slot(6)));
    assert_eq!(net.verdicts()[2], Sound, "the protocol's finding is older than the repair");
    net.run(3, |rounds, turn| rounds.diverged(turn, Slot(7)));
    assert_eq!(net.verdicts()[2], Diverged);
}

/// Replica 2 is a *copy*: it has installed an unverified snapshot, and so shares any error of its source.
/// Each row has the states at slot 5, which may confirm the copy, the states at slot 6, and the expected
/// verdicts.
#[test]
fn a_copy_helps_to_outvote_an_independent_replica_only_after_it_was_confirmed() {
    for (before, states, expected) in [
        ("---", "aab", &[Disputed; 3][..]),
        ("cc-", "aab", &[Disputed; 3]),
        ("ccc", "aab", &[Sound, Sound, Diverged]),
        ("---", "aba", &[Sound, Diverged, Sound]),
        ("-----", "aabaa", &[Sound, Sound, Diverged, Sound, Sound]),
    ] {
        let mut net = Net::new(states.len(), states.len() as u8, states.len() / 2 + 1);
        net.replicas.iter_mut().for_each(|rounds| rounds.set_copy(NodeId(2), Slot(4), true));
        net.idle_at(5, before);
        net.idle_at(6, states);
        net.pass(63);
        assert_eq!(net.verdicts(), expected, "{before} {states}");
    }
}
