//! Injects faults into the whole-node simulation. They are drawn after every event, with the chances that the
//! seed has selected.
//!
//! Bit rot and misdirected writes affect only snapshots and data that is at least three seconds old, and only
//! a minority of nodes (with PBFT, as many as may fail in addition to the Byzantine ones). The age matters
//! because the log marks a batch as durable only a little later, and until then a corrupt batch looks like a
//! torn one. So a node that crashes that soon after a misdirected write is treated as one whose disk falsely
//! reported success.

use super::event::Event;
use super::inspect::id;
use super::sockets::Segment;
use super::swarm::Swarm;
use super::world::{MS, World};
use crate::coverage::Reached;
use crate::network::Break;
use quorate_core::base::{GroupId, Prng};
use quorate_replica::replica::agent::Question;

/// The minimum age of data that is damaged at rest. A log cannot distinguish damage to younger data from a
/// torn write.
pub(super) const RESTS_AFTER_MS: u64 = 3_000;

impl World {
    fn any_node(&mut self) -> usize {
        self.prng.below(self.nodes.len() as u64) as usize
    }

    /// Picks a node with disk operations in flight, if there is one, because a power failure then tears
    /// writes.
    fn any_busy_node(&mut self) -> usize {
        let is_busy = |node: &usize| {
            self.nodes[*node].instance.as_ref().is_some_and(|instance| 0 < instance.driver.outstanding())
        };
        let busy: Vec<usize> = (0..self.nodes.len()).filter(is_busy).collect();
        match busy.len() as u64 {
            0 => self.any_node(),
            count => busy[self.prng.below(count) as usize],
        }
    }

    /// Injects each kind of fault with its chance.
    pub(super) fn harm(&mut self) {
        let one_in = |prng: &mut Prng, chance| 0 < chance && prng.chance(chance, 100_000);
        let Swarm { crash, blackout, pause, split, reset, drain, step, tamper, replay, .. } = self.swarm;
        if one_in(&mut self.prng, crash) {
            let power = self.draw_power();
            let node = if power { self.any_busy_node() } else { self.any_node() };
            self.crash(node, power);
        }
        if one_in(&mut self.prng, blackout) {
            let power = self.draw_power();
            self.coverage.saw(Reached::Blackout);
            (0..self.nodes.len()).for_each(|node| self.crash(node, power));
        }
        if one_in(&mut self.prng, pause) {
            let node = self.any_node();
            let until = self.after_us(1_500_000);
            self.pause_until(node, until);
        }
        if one_in(&mut self.prng, split) {
            if self.network.is_broken() {
                self.network.heal();
                self.say_of_network(format_args!("the network is whole"));
            } else {
                let way = Break::ALL[self.prng.below(Break::ALL.len() as u64) as usize];
                self.network.break_as(way, &mut self.prng);
                let what = way.reached();
                self.coverage.saw(what);
                self.say_of_network(format_args!("{}", what.name()));
            }
        }
        if one_in(&mut self.prng, self.swarm.outage) {
            self.harm_region();
            self.plan_within(4_000_000, Event::OutagesEnd);
        }
        if one_in(&mut self.prng, reset) {
            self.reset();
        }
        if one_in(&mut self.prng, drain) {
            let node = self.any_node();
            self.drain(node);
        }
        if one_in(&mut self.prng, step) {
            let node = self.any_node();
            let wall = self.nodes[node].wall;
            self.coverage.saw(Reached::Jumped);
            self.say_of(node, format_args!("its wall clock is set"));
            self.nodes[node].wall = (wall + self.prng.below(20_000)).saturating_sub(10_000);
        }
        if one_in(&mut self.prng, tamper) {
            self.tamper();
        }
        if one_in(&mut self.prng, replay) {
            self.replay();
        }
        self.harm_disks();
    }

    pub(super) fn pause(&mut self, node: usize, millis: u64) {
        self.pause_until(node, self.now + millis * MS);
    }
    fn pause_until(&mut self, node: usize, until: u64) {
        self.outside[node].paused_until = until;
        self.coverage.saw(Reached::Paused);
        self.say_of(node, format_args!("pause"));
        self.plan(until, Event::GoOn { node, run_id: self.nodes[node].starts });
    }

    /// Crashes a node, which stays down until [`World::end_outages`].
    pub(super) fn stop(&mut self, node: usize) {
        let power = self.prng.chance(1, 2);
        self.crash(node, power);
        self.outside[node].is_stopped = true;
    }

    /// Heals the network, and starts the nodes that were stopped.
    pub(super) fn end_outages(&mut self) {
        self.say_of_network(format_args!("the network is whole"));
        self.network.heal();
        self.messages.delays.clear();
        for node in 0..self.nodes.len() {
            if std::mem::take(&mut self.outside[node].is_stopped) {
                self.start(node);
            }
        }
    }

    /// Asks a leader to hand over its leadership.
    pub(super) fn transfer(&mut self, node: usize, group: GroupId, to: Option<usize>) {
        let now = self.nodes[node].local(self.now);
        if let Some(shard) = self.shard(node, group) {
            shard.transfer(now, group, to.map(id));
            // Send any input, to make the agent run a turn.
            let instance = self.nodes[node].instance.as_ref().expect("it has a shard");
            instance.probe.question(self.shard_of(group) as u8, Question::Members(Box::new(drop)));
            self.nudge(node);
        }
    }

    /// Draws whether a crash is a power failure, rather than a killed process.
    fn draw_power(&mut self) -> bool {
        self.prng.chance(self.swarm.power_of_ten, 10)
    }

    /// Injects each kind of disk fault with its chance.
    fn harm_disks(&mut self) {
        let one_in = |prng: &mut Prng, chance| 0 < chance && prng.chance(chance, 100_000);
        let Swarm { error, full, slow, flip, wear, misdirect, .. } = self.swarm;
        let few = self.rotting.len() as u64;
        if one_in(&mut self.prng, error) {
            let node = self.any_node();
            let of_log = self.prng.chance(1, 2);
            let node = &mut self.nodes[node];
            if of_log { node.disk().errors_due = 1 } else { node.data_disk.errors_due = 1 }
        }
        if one_in(&mut self.prng, full) {
            let node = self.any_node();
            let space = self.prng.below(64 << 10) as usize;
            let disk = self.nodes[node].disk();
            disk.capacity = Some(disk.held() + space);
            self.nodes[node].data_disk.capacity = Some(self.nodes[node].data_disk.held() + space);
            self.plan_within(5_000_000, Event::DiskWell { node });
        }
        if one_in(&mut self.prng, slow) {
            let node = self.any_node();
            self.outside[node].slow = true;
            self.coverage.saw(Reached::DiskSlow);
            self.say_of(node, format_args!("its disk is slow"));
            self.plan_within(3_000_000, Event::DiskWell { node });
        }
        if one_in(&mut self.prng, self.swarm.damage) {
            self.damage_all();
        }
        if one_in(&mut self.prng, self.swarm.short) {
            let only = self.prng.chance(1, 2).then(|| self.any_node());
            let nodes = (0..self.nodes.len()).filter(|node| only.is_none_or(|only| only == *node));
            nodes.for_each(|node| self.assume_free_bytes(node, 0));
            self.plan_within(3_000_000, Event::SpaceReturns);
        }
        if one_in(&mut self.prng, self.swarm.force) {
            self.force_new_cluster();
        }
        if 0 < few && one_in(&mut self.prng, flip) {
            let node = self.rotting[self.prng.below(few) as usize];
            self.rot(node, true);
        }
        if 0 < few && one_in(&mut self.prng, wear) {
            let node = self.rotting[self.prng.below(few) as usize];
            self.rot(node, false);
        }
        if 0 < few && one_in(&mut self.prng, misdirect) {
            let node = self.rotting[self.prng.below(few) as usize];
            let seed = self.prng.next_u64();
            self.nodes[node].disk().misdirect = Some((RESTS_AFTER_MS, seed));
        }
        if 0 < few && one_in(&mut self.prng, self.swarm.rollback) {
            self.take_backup();
        }
        self.restore_backup();
    }
    /// Makes a node see `free` bytes of free disk space, until it restarts.
    pub(super) fn assume_free_bytes(&mut self, node: usize, free: u64) {
        let Some(instance) = &self.nodes[node].instance else { return };
        instance.directory.storage().assume_space([free, 1 << 30]);
        self.say_of(node, format_args!("its disk has {free} free bytes"));
        self.nudge(node);
    }
    /// Damages one of a running node's disks at rest: flips a bit with `flips`, and otherwise makes a sector
    /// unreadable.
    fn rot(&mut self, node: usize, flips: bool) {
        if self.nodes[node].instance.is_none() {
            return;
        }
        let of_log = self.prng.chance(3, 4);
        let (node, prng) = (&mut self.nodes[node], &mut self.prng);
        let disk = if of_log { node.disk() } else { &mut node.data_disk };
        if flips {
            disk.flip(RESTS_AFTER_MS, prng);
        } else {
            disk.wear(RESTS_AFTER_MS, prng);
        }
    }

    /// Resets a random connection. The bytes in flight are lost, and both sides are notified.
    fn reset(&mut self) {
        if self.streams.is_empty() {
            return;
        }
        let at = self.prng.below(self.streams.len() as u64) as usize;
        let id = self.streams.nth(at).expect("within the number");
        self.resets += 1;
        self.void(id);
    }
    /// Resets the connection with this id.
    fn void(&mut self, id: u64) {
        for side in 0..2 {
            let Some(stream) = self.streams.get(id) else { return };
            stream.pipes[side].flight.clear();
            stream.pipes[side].closed = true;
        }
        for side in 0..2 {
            self.launch(super::driver::Connection { id, side }, Segment::Reset);
        }
    }

    /// Begins a graceful shutdown of a node. It exits when it is done, or after 2 s.
    pub(super) fn drain(&mut self, node: usize) {
        let Some(instance) = &self.nodes[node].instance else { return };
        instance.ending.drain.set(1);
        self.coverage.saw(Reached::Drained);
        self.say_of(node, format_args!("is to go down in order"));
        self.outside[node].draining = true;
        let run_id = self.nodes[node].starts;
        self.plan_within(1_000, Event::GoOn { node, run_id });
        let at = self.now + 2_000 * MS;
        self.plan(at, Event::Gone { node, run_id });
    }
}
