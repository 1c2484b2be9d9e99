//! [`Conditions`]: the hardware, network and load of a simulated cluster, with their everyday noise and an injected fault. They change once per *period*, the sampling interval of fault detection.
//!
//! Times named `_ms` are durations. Those named `_until` are the simulator's microseconds.

use super::faults::{Fault, Injection};
use quorate_learn::detect::{PERIOD_US, Random};

/// TCP's first retransmission timeout. It doubles with each further loss.
const RETRANSMIT_MS: f32 = 200.0;
/// A connection that carries nothing for this long is closed.
const LINK_TIMEOUT_US: u64 = 3_300_000;

pub(super) fn us(ms: f32) -> u64 {
    (ms * 1000.0) as u64
}

#[derive(Default)]
struct Host {
    flush_ms: f32,
    /// The mean wait for the event loop.
    turn_ms: f32,
    clock_offset_ms: f32,
    paused_until: u64,
    /// The end of the current stall of its disk.
    stalled_until: u64,
}

/// One direction of a connection.
#[derive(Default)]
struct Path {
    delay_ms: f32,
    loss: f32,
    congested_until: u64,
    down_until: u64,
    last_arrival: u64,
}

/// A temporary state of the whole cluster.
#[derive(Default)]
struct Episode {
    until: u64,
    intensity: f32,
}

pub(super) struct Conditions {
    pub random: Random,
    pub injection: Option<Injection>,
    hosts: Vec<Host>,
    paths: Vec<Vec<Path>>,
    /// A burst of load multiplies the times of disks and event loops.
    burst: Episode,
    /// Nodes that share a machine with other work wait this many more milliseconds on average.
    overload: Episode,
    is_one_machine: bool,
    idle_until: u64,
    /// The time at which a periodic fault occurs next.
    strike_at: u64,
}

impl Conditions {
    /// A third of the clusters each are on one machine, on a LAN, and spread over regions. Half have one smaller node, and a quarter of
    /// those on a LAN have one distant node.
    pub fn draw(nodes: usize, site: u64, injection: Option<Injection>, mut random: Random) -> Conditions {
        let (is_one_machine, is_wan) = (site.is_multiple_of(3), site % 3 == 2);
        let (flush_ms, small, far) =
            (random.between(0.2, 3.0), random.below(2 * nodes), random.below(4 * nodes));
        let host = |node| {
            let size = random.between(0.8, 1.25) * if node == small { 4.0 } else { 1.0 };
            let clock_offset_ms = random.between(-100.0, 100.0);
            Host { flush_ms: flush_ms * size, turn_ms: 0.1 * size, clock_offset_ms, ..Host::default() }
        };
        let hosts = (0..nodes).map(host).collect();
        let distance = |node| match () {
            () if is_wan => random.between(3.0, 40.0),
            () if node == far && !is_one_machine => random.between(30.0, 100.0),
            () => 0.05,
        };
        let distances: Vec<f32> = (0..nodes).map(distance).collect();
        let path = |delay_ms: f32| Path {
            delay_ms,
            loss: if 1.0 < delay_ms { 0.001 } else { 0.0 },
            ..Path::default()
        };
        let paths =
            distances.iter().map(|from| distances.iter().map(|to| path(from + to)).collect()).collect();
        let (burst, overload) = Default::default();
        Conditions {
            random,
            injection,
            hosts,
            paths,
            burst,
            overload,
            is_one_machine,
            idle_until: 0,
            strike_at: 0,
        }
    }

    /// The injection, if it is of this kind and has begun.
    pub fn active(&self, now: u64, fault: Fault) -> Option<Injection> {
        self.injection.filter(|injection| injection.fault == fault && injection.start_us <= now)
    }
    /// The injection, if it is of this kind, has begun, and affects `node`.
    fn at(&self, now: u64, fault: Fault, node: usize) -> Option<Injection> {
        self.active(now, fault).filter(|injection| injection.node == node)
    }
    /// The injection, if it is of this kind, has begun, and affects the link between these nodes.
    fn between(&self, now: u64, fault: Fault, from: usize, to: usize) -> Option<Injection> {
        self.active(now, fault).filter(|injection| injection.joins(from, to))
    }

    /// Draws whether an event occurs in this period, if it occurs once every `seconds` seconds on average.
    fn once_in(&mut self, seconds: f32) -> bool {
        self.random.chance(PERIOD_US as f32 / 1e6 / seconds)
    }
    /// Draws the end time of an episode whose duration has a heavy tail: a Pareto distribution of shape 1.5,
    /// cut off at `max_ms`.
    fn heavy_tailed(&mut self, now: u64, min_ms: f32, max_ms: f32) -> u64 {
        now + us((min_ms * (1.0 - self.random.unit()).powf(-1.0 / 1.5)).min(max_ms))
    }

    /// Draws the events of one period. Returns the connections that were lost.
    pub fn advance(&mut self, now: u64) -> Vec<(usize, usize)> {
        if self.once_in(60.0) {
            let until = now + us(self.random.between(1000.0, 10_000.0));
            self.burst = Episode { until, intensity: self.random.between(3.0, 10.0) };
        }
        if self.is_one_machine && self.once_in(600.0) {
            let until = now + us(self.random.between(5000.0, 20_000.0));
            self.overload = Episode { until, intensity: self.random.between(5.0, 25.0) };
        }
        if self.injection.is_none() && self.once_in(600.0) {
            self.idle_until = now + us(self.random.between(5000.0, 60_000.0));
        }
        let mut lost = Vec::new();
        for node in 0..self.hosts.len() {
            if self.once_in(120.0) {
                self.hosts[node].paused_until =
                    self.heavy_tailed(now, 30.0, 1000.0).max(self.hosts[node].paused_until);
            }
            if self.once_in(60.0) {
                self.hosts[node].stalled_until =
                    self.heavy_tailed(now, 30.0, 1000.0).max(self.hosts[node].stalled_until);
            }
            for other in 0..node {
                if self.once_in(300.0) {
                    self.paths[node][other].congested_until = self.heavy_tailed(now, 300.0, 5000.0);
                }
                lost.extend(self.once_in(20_000.0).then_some((node, other)));
            }
        }
        lost.extend(self.strike(now));
        for &(one, other) in &lost {
            self.paths[one][other].down_until = now + 300_000;
            self.paths[other][one].down_until = now + 300_000;
        }
        lost
    }

    /// Applies a periodic fault if it is due. Returns the connection that it has broken, if any.
    fn strike(&mut self, now: u64) -> Option<(usize, usize)> {
        let injection = self.injection.filter(|injection| injection.start_us.max(self.strike_at) <= now)?;
        let until = now + us(injection.within(400.0, 1000.0));
        self.strike_at = now + us(self.random.between(1500.0, 2500.0));
        match injection.fault {
            Fault::PausingNode => self.hosts[injection.node].paused_until = until,
            Fault::StallingDisk => self.hosts[injection.node].stalled_until = until,
            Fault::FlappingLink => {
                self.strike_at = now + us(injection.within(2000.0, 5000.0));
                return Some((injection.node, injection.other));
            }
            _ => {}
        }
        None
    }

    pub fn is_idle(&self, now: u64) -> bool {
        now < self.idle_until
    }
    /// The current load as a multiple of the usual one.
    pub fn load(&self, now: u64) -> f32 {
        if now < self.burst.until { self.burst.intensity } else { 1.0 }
    }

    /// When the node runs again; `now` if it is running, and `None` if it never will.
    pub fn runs_at(&self, now: u64, node: usize) -> Option<u64> {
        let is_gone = self.at(now, Fault::Crash, node).or(self.at(now, Fault::Freeze, node)).is_some();
        (!is_gone).then(|| now.max(self.hosts[node].paused_until))
    }

    /// Whether the connection is open, as its ends see it.
    pub fn is_linked(&self, now: u64, from: usize, to: usize) -> bool {
        let closes_at = |injection: Injection| match injection.fault {
            Fault::Crash if [from, to].contains(&injection.node) => injection.start_us,
            Fault::Freeze if [from, to].contains(&injection.node) => injection.start_us + LINK_TIMEOUT_US,
            Fault::OneWayLink if injection.joins(from, to) => injection.start_us + LINK_TIMEOUT_US,
            _ => u64::MAX,
        };
        self.paths[from][to].down_until <= now
            && self.injection.is_none_or(|injection| now < closes_at(injection))
    }

    /// Whether a message in this direction arrives. A one-way cut drops messages before the connection times
    /// out.
    pub fn carries(&self, now: u64, from: usize, to: usize) -> bool {
        self.is_linked(now, from, to)
            && self.at(now, Fault::OneWayLink, from).is_none_or(|cut| cut.other != to)
    }

    /// Whether a consensus message from one node has reached the other in the last period.
    pub fn delivers_consensus(&self, now: u64, from: usize, to: usize) -> bool {
        let is_silent = self.at(now, Fault::SilentNode, from).is_some()
            || self.at(now, Fault::SelectiveSilence, from).is_some_and(|silence| silence.other == to);
        let path = &self.paths[from][to];
        let is_held_up =
            now + us(path.delay_ms) + PERIOD_US < path.last_arrival || now < self.hosts[from].stalled_until;
        !is_silent && !is_held_up && self.carries(now, from, to) && self.runs_at(now, from) == Some(now)
    }

    /// Draws how long an event waits for a node's event loop.
    pub fn turn_us(&mut self, now: u64, node: usize) -> u64 {
        let starved = self.at(now, Fault::SlowNode, node).map_or(0.0, |slow| slow.within(50.0, 200.0));
        let overload = if now < self.overload.until { self.overload.intensity } else { 0.0 };
        us(self.random.exponential(self.hosts[node].turn_ms * self.load(now) + overload + starved))
    }

    /// When a message arrives and is handled. Messages on one path keep their order.
    pub fn arrival(&mut self, now: u64, from: usize, to: usize) -> u64 {
        let Path { delay_ms, loss, congested_until, .. } = self.paths[from][to];
        let jitter_ms = if now < congested_until { 2.0 + 0.5 * delay_ms } else { 0.1 * delay_ms };
        let mut took_ms = delay_ms + self.random.exponential(jitter_ms);
        took_ms += self.between(now, Fault::SlowLink, from, to).map_or(0.0, |slow| slow.within(50.0, 250.0));
        let degrading = self.between(now, Fault::DegradingLink, from, to);
        took_ms += degrading.map_or(0.0, |ramp| ramp.within(1.0, 4.0) * ramp.seconds(now));
        let loss = self.between(now, Fault::LossyLink, from, to).map_or(loss, |lossy| lossy.within(0.1, 0.3));
        let mut timeout_ms = RETRANSMIT_MS;
        while timeout_ms < 10_000.0 && self.random.chance(loss) {
            (took_ms, timeout_ms) = (took_ms + timeout_ms, 2.0 * timeout_ms);
        }
        let at = (now + us(took_ms) + self.turn_us(now, to)).max(self.paths[from][to].last_arrival);
        self.paths[from][to].last_arrival = at;
        at
    }

    /// When a log write that begins now is seen to be durable.
    pub fn flushed_at(&mut self, now: u64, node: usize) -> u64 {
        let mut took_ms = self.hosts[node].flush_ms * self.load(now) * (0.6 + self.random.exponential(0.4));
        took_ms += self.at(now, Fault::SlowDisk, node).map_or(0.0, |slow| slow.within(30.0, 300.0));
        took_ms += self
            .at(now, Fault::DegradingDisk, node)
            .map_or(0.0, |ramp| ramp.within(1.0, 4.0) * ramp.seconds(now));
        now.max(self.hosts[node].stalled_until) + us(took_ms) + self.turn_us(now, node)
    }

    pub fn clock_ms(&self, now: u64, node: usize) -> u64 {
        let step = self.at(now, Fault::ClockStep, node).map(|step| step.sign * step.within(2000.0, 60_000.0));
        let drift = self
            .at(now, Fault::ClockDrift, node)
            .map(|one| one.sign * one.within(30.0, 100.0) * one.seconds(now));
        let offset_ms = self.hosts[node].clock_offset_ms + step.or(drift).unwrap_or(0.0);
        (1_000_000_000 + now / 1000).saturating_add_signed(offset_ms as i64)
    }
}
