//! Injects faults: crashes, pauses, network splits, clock jumps and others.

use super::node::id_of;
use super::wal::Logged;
use super::{Event, Planned, World};
use crate::coverage::Reached;
use crate::network::Break;
use crate::swarm::Swarm;
use quorate_core::base::Prng;

/// The maximum number of times that a flapping network splits or heals.
const FLAPS_MAX: u64 = 40;
/// The maximum number of crashes in a row for a node that crashes right after each restart.
const STORM_MAX: u64 = 5;
/// Wall clocks are set back or forward by up to this many milliseconds.
const JUMP_MS_MAX: u64 = 60_000;

impl World {
    /// Injects at most one random fault per event.
    pub(super) fn harm(&mut self) {
        let Swarm {
            crash, blackout, pause, split, relink, drain, compact, jump, reconfigure, big_mac, ..
        } = self.swarm;
        let mut drawn = self.dice.harm.below(100_000);
        let mut falls_on = |chance: u64| {
            let is_drawn = drawn < chance;
            drawn = if is_drawn { u64::MAX } else { drawn - chance };
            is_drawn
        };
        if falls_on(crash) {
            let node = self.any_node();
            self.crash(node);
        } else if falls_on(compact) {
            let node = self.any_node();
            for group in &mut self.groups {
                if let Some(at) = group.position(node) {
                    group.replicas[at].disk.compact();
                }
            }
        } else if falls_on(relink) {
            let (a, b) = (self.any_node(), self.any_node());
            self.relink(a, b);
        } else if falls_on(split) {
            self.break_or_heal();
        } else if falls_on(blackout) {
            self.saw(Reached::Blackout);
            (0..self.nodes.len()).for_each(|node| self.crash(node));
        } else if falls_on(pause) {
            let node = self.any_node();
            self.pause(node);
        } else if falls_on(drain) {
            self.drain();
        } else if falls_on(jump) {
            self.jump();
        } else if falls_on(reconfigure) {
            if self.swarm.changes_members { self.change_members() } else { self.reconfigure() }
        } else if falls_on(big_mac) {
            self.send_big_mac();
        }
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.dice.harm.below(self.nodes.len() as u64) as usize
    }

    /// Simulates a power loss. A random prefix of the pending records survives.
    pub(super) fn crash(&mut self, node: usize) {
        if !std::mem::take(&mut self.nodes[node].is_up) {
            return;
        }
        self.shards().for_each(|shard| self.crash_shard(node, shard));
        let at = self.after_us(800_000);
        self.plan(at, node, Event::Restart);
        self.watch_links();
    }

    fn crash_shard(&mut self, node: usize, shard: usize) {
        let hosted = &mut self.nodes[node].shards[shard];
        let unfinished = hosted.wal.unfinished();
        let keep = self.dice.harm.below(unfinished as u64 + 1) as usize;
        let kept = hosted.wal.crash(keep);
        for group in self.groups.iter_mut().filter(|group| group.shard == shard) {
            if let Some(at) = group.position(node) {
                let keep = kept.iter().filter(|record| **record == Logged::Of(group.id)).count();
                group.replicas[at].crash(keep);
            }
        }
        // Queued events are lost with the node.
        for Planned { event, .. } in std::mem::take(&mut hosted.inbox) {
            if let Event::Deliver { from, .. } = event {
                self.networks[shard].arrive(from, node);
            }
        }
        if hosted.wal.catalog < hosted.catalog {
            self.saw(Reached::CatalogLost);
        }
        if 0 < keep && keep < unfinished {
            self.saw(Reached::Torn);
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        let seed = self.dice.seeds.next_u64();
        self.boot(node, seed);
        let before = self.nodes[node].storm;
        let storm = if before == 0 { self.draw_storm() } else { before - 1 };
        self.nodes[node].storm = storm;
        if 0 < storm {
            self.saw(Reached::Storm);
            let at = self.after_us(20_000);
            self.plan(at, node, Event::Crash);
        }
        self.settle_node(node);
    }

    /// Draws how many times in a row a restarted node crashes again at once.
    fn draw_storm(&mut self) -> u64 {
        let dice = &mut self.dice.harm;
        let (is_storm, times) = (dice.chance(self.swarm.storm_of_ten, 10), 1 + dice.below(STORM_MAX));
        if is_storm { times } else { 0 }
    }

    fn pause(&mut self, node: usize) {
        if self.nodes[node].is_up && !self.nodes[node].is_paused {
            self.saw(Reached::Paused);
            self.nodes[node].is_paused = true;
            let at = self.after_us(1_000_000);
            self.plan(at, node, Event::Resume);
            self.watch_links();
        }
    }

    pub(super) fn resume(&mut self, node: usize) {
        self.nodes[node].is_paused = false;
        self.watch_links();
        self.shards().for_each(|shard| self.retry_inbox(node, shard));
    }

    /// Starts a graceful shutdown of a random node, which stops a little later.
    fn drain(&mut self) {
        let node = self.any_node();
        if self.nodes[node].is_up && !self.nodes[node].is_paused {
            self.saw(Reached::Drained);
            let now = self.local(node);
            for shard in self.shards() {
                self.nodes[node].shards[shard].shard.drain(now);
                self.touch(node, shard);
            }
            let at = self.after_us(1_000_000);
            self.plan(at, node, Event::Crash);
        }
    }

    fn jump(&mut self) {
        let node = self.any_node();
        let (is_back, by) = (self.dice.harm.chance(1, 2), self.dice.harm.below(JUMP_MS_MAX));
        let wall = &mut self.nodes[node].clock.wall_ms;
        *wall = if is_back { wall.saturating_sub(by) } else { wall.saturating_add(by) };
        self.saw(Reached::Jumped);
    }

    fn break_or_heal(&mut self) {
        if self.networks[0].is_broken() {
            self.restore_links();
        } else {
            self.break_randomly();
            let dice = &mut self.dice.harm;
            let (flaps, left) = (dice.chance(self.swarm.flap_of_ten, 10), 1 + dice.below(FLAPS_MAX));
            if flaps {
                let at = self.after_us(50_000);
                self.plan(at, 0, Event::Flap { left });
            }
        }
    }

    fn break_randomly(&mut self) {
        let way = Break::ALL[self.dice.harm.below(Break::ALL.len() as u64) as usize];
        let seed = self.dice.harm.next_u64();
        self.networks.iter_mut().for_each(|network| network.break_as(way, &mut Prng::from_seed(seed)));
        self.watch_links();
        self.saw(way.reached());
        if let Some(trace) = &mut self.trace {
            trace.network(self.now, &format!("the network breaks: {way:?}"));
        }
    }

    /// Splits or heals the network, and repeats `left` more times unless fault injection has ended.
    pub(super) fn flap(&mut self, left: u64) {
        if self.swarm.split == 0 {
            return;
        }
        self.saw(Reached::Flapped);
        if self.networks[0].is_broken() {
            self.restore_links();
        } else {
            self.break_randomly();
        }
        if 0 < left {
            let at = self.after_us(50_000);
            self.plan(at, 0, Event::Flap { left: left - 1 });
        }
    }

    /// Restores all links.
    pub(super) fn restore_links(&mut self) {
        if let Some(trace) = &mut self.trace {
            trace.network(self.now, "the network heals");
        }
        // The same links are cut on every shard.
        let healed = self.networks.iter_mut().fold(Vec::new(), |_, network| network.heal());
        for (a, b) in healed {
            self.relink(a, b);
        }
        self.watch_links();
    }

    /// Tells both nodes that their link has reconnected, so that messages may be lost.
    pub(super) fn relink(&mut self, a: usize, b: usize) {
        // A node that has not joined yet has no links.
        if a != b && a.max(b) < self.nodes.len() {
            for shard in self.shards() {
                self.lose(a, shard, id_of(b));
                self.lose(b, shard, id_of(a));
            }
        }
    }
}
