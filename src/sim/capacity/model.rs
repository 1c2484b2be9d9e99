//! [`Model`] is the event loop of the capacity planner. Modelled threads take turns on the CPU cores of their
//! hosts. A turn handles all waiting inputs, and its outputs leave when it ends.
//!
//! A `Thread` here is the load generator's, or the one that runs a shard's replica. The module `threads`
//! models a shard's other threads, its *helpers*. A *role* is a stage of the node's pipeline. A *member* is a
//! whole node, and a `Node` is one of its shards.

#[cfg(test)]
mod adaptation;
mod threads;

use super::load::Generator;
use super::node::{Input, Node};
use super::partition::{self, Partition, Turn};
use super::roles::{Layout, ROLES, RoleWork};
use super::{Calibration, Link, Prediction, RoleFactors, Setup, Utilization, Work};
use quorate_core::base::{Instant, Prng, SortedMap};
use std::collections::VecDeque;
use std::time::Duration;

/// A link between two hosts of one region.
const LOCAL: Link =
    Link { latency: Duration::from_micros(100), jitter: Duration::from_micros(50), bandwidth: None };
/// A host's network card sends 10 Gbit/s by default.
const CARD_BYTES_PER_S: f64 = 1.25e9;
/// A phase of a run ends after this much simulated time, whatever it has completed.
const PHASE_MAX: Duration = Duration::from_secs(30);
/// An open loop has kept up if it achieves this share of its rate.
const KEPT_UP: f64 = 0.95;
/// Each doubling of the busy shards multiplies the work per command by this, because more batches cross threads and connections spread
/// unevenly. It is fitted to the table in `docs/reference/performance.md#scaling-and-resizing`, and a test compares the two.
const SHARD_DOUBLING: f64 = 1.55;

/// The most pipelines that the generator handles in a turn. It is limited because its first requests are
/// served while it writes the others.
const GENERATOR_PIPELINES_PER_TURN: usize = 16;

enum Event {
    /// An input reaches a shard, or the generator.
    Arrival(Input),
    /// A job has passed one role on a thread other than the replica's.
    Step(Box<threads::Job>),
    /// An input has passed the roles before the replica.
    Ready(Input),
    Timer,
    TurnEnds(Turn),
    /// Outputs have passed the roles after the replica.
    Leaves(Turn),
}

#[derive(Default)]
struct Thread {
    host: usize,
    inbox: Vec<Input>,
    /// Whether the thread runs, or waits for a core.
    is_awake: bool,
    /// The thread's earliest timer in the event queue.
    timer: Option<Instant>,
    busy_ns: u64,
}

/// A resource that serves one request at a time, in order.
#[derive(Clone, Copy, Default)]
struct Channel {
    free_at: Instant,
    busy_ns: u64,
}

/// One host.
#[derive(Default)]
struct Machine {
    cores: usize,
    /// The number of threads that occupy a core.
    running: usize,
    /// The threads that wait for a core.
    waiting: VecDeque<usize>,
    disk: Channel,
}

pub(super) struct Model<'a> {
    setup: &'a Setup,
    calibration: &'a Calibration,
    now: Instant,
    /// When the load begins, after the first elections.
    begins: Instant,
    prng: Prng,
    /// By time and order of scheduling, each with its thread.
    event_queue: SortedMap<(Instant, u64), (usize, Event)>,
    scheduled: u64,
    /// The shards of all members: shard 0 of each member, then shard 1, and so on. `threads` has the same
    /// order, and then the generator.
    nodes: Vec<Node<'a>>,
    generator: Generator<'a>,
    threads: Vec<Thread>,
    layout: Layout,
    /// For each of `nodes`, the threads of the layout. The entry of the replica's thread is unused.
    helpers: Vec<Vec<Channel>>,
    /// The factor on all work that `SHARD_DOUBLING` gives.
    shard_overhead: f64,
    machines: Vec<Machine>,
    /// The network card of each member.
    cards: Vec<Channel>,
    partitions: usize,
    /// The thread that each connection talks to.
    entries: Vec<usize>,
    /// Overrides the setup's link for single pairs of members.
    shapes: SortedMap<(usize, usize), Link>,
    /// The occupancy of each link, by the sending and the receiving member.
    links: SortedMap<(usize, usize), Channel>,
    /// When the last frame between two threads arrives. TCP keeps their order.
    arrivals: SortedMap<(usize, usize), Instant>,
    work: Work,
    /// The CPU time of each member's roles.
    member_us: Vec<[f64; ROLES]>,
    /// The bytes that each member has sent and logged.
    bytes: Vec<[u64; 2]>,
}

fn nanos(us: f64) -> Duration {
    Duration::from_nanos((us * 1000.0) as u64)
}

impl Channel {
    /// Returns when the last of the bytes has passed.
    fn pass(&mut self, now: Instant, bytes: usize, bytes_per_s: f64) -> Instant {
        self.occupy(now, Duration::from_secs_f64(bytes as f64 / bytes_per_s))
    }

    /// Occupies the resource for `takes`, and returns when it is free again.
    fn occupy(&mut self, now: Instant, takes: Duration) -> Instant {
        self.busy_ns += takes.as_nanos() as u64;
        self.free_at = self.free_at.max(now).after(takes);
        self.free_at
    }
}

impl<'a> Model<'a> {
    pub fn new(
        setup: &'a Setup,
        partitions: usize,
        calibration: &'a Calibration,
        roles: &RoleFactors,
    ) -> Model<'a> {
        let layout = Layout::new(setup.threads_per_shard(), roles);
        let common = partition::settings(setup, setup.disk_latency.unwrap_or_default());
        let begins = Instant::ZERO.after(4 * common.raft.election_max);
        let count = setup.nodes * setup.shards;
        let machine = |cores| Machine { cores, ..Machine::default() };
        let node = |thread: usize| {
            let places = 0..(thread / setup.nodes..partitions).step_by(setup.shards).len();
            let replica = |place| {
                Partition::new(setup, &common, (thread % setup.nodes, place), (thread + place * count) as u64)
            };
            Node::new(setup, partitions, places.map(replica).collect())
        };
        let mut model = Model {
            partitions,
            entries: (0..setup.connections).map(|it| setup.entry(it, partitions)).collect(),
            shapes: SortedMap::new(),
            setup,
            calibration,
            now: Instant::ZERO,
            begins,
            prng: Prng::from_seed(1),
            event_queue: SortedMap::new(),
            scheduled: 0,
            nodes: (0..count).map(node).collect(),
            generator: Generator::new(setup, begins),
            threads: Vec::new(),
            helpers: vec![vec![Channel::default(); layout.threads.len()]; count],
            layout,
            shard_overhead: SHARD_DOUBLING.powf((setup.shards.min(partitions) as f64).log2()),
            member_us: vec![[0.0; ROLES]; setup.nodes],
            machines: match setup.cores {
                Some(cores) => (0..=setup.nodes).map(|_| machine(cores)).collect(),
                None => vec![machine(calibration.cores)],
            },
            cards: vec![Channel::default(); setup.nodes],
            links: SortedMap::new(),
            arrivals: SortedMap::new(),
            work: Work::default(),
            bytes: vec![[0; 2]; setup.nodes],
        };
        for thread in 0..=count {
            let host = if setup.cores.is_some() { model.member(thread) } else { 0 };
            model.threads.push(Thread { host, ..Thread::default() });
            model.set_timer(thread, Some(if thread == count { begins } else { Instant::ZERO }));
        }
        model
    }

    /// The member that runs a thread. Each further shard is rotated by one member within the region, which
    /// spreads the leaders. The generator counts as the member after the last.
    fn member(&self, thread: usize) -> usize {
        let (size, index, shard) =
            (self.setup.nodes / self.setup.regions, thread % self.setup.nodes, thread / self.setup.nodes);
        if thread == self.nodes.len() {
            self.setup.nodes
        } else {
            index / size * size + (index + shard) % size
        }
    }

    /// Waits for the elections, warms up, resets the counters, and measures.
    pub fn run(mut self) -> Prediction {
        let trips = self.setup.farthest() + self.setup.disk_latency.unwrap_or_default();
        let (windows, least) = match self.setup.rate {
            Some(rate) => {
                (0, Duration::from_millis(500).max(Duration::from_secs(100) / rate.min(1000) as u32))
            }
            None => (self.setup.window(), Duration::from_millis(200)),
        };
        self.advance(self.begins, Duration::ZERO, 0);
        let term = |model: &Model| model.nodes.iter().map(Node::term).max().unwrap_or(0);
        let first_term = term(&self);
        self.advance(self.begins, Duration::from_millis(50) + 20 * trips, 3 * windows);
        self.generator.reset();
        (self.work, self.bytes) = (Work::default(), vec![[0; 2]; self.setup.nodes]);
        self.threads.iter_mut().for_each(|thread| thread.busy_ns = 0);
        let of_machines = self.machines.iter_mut().map(|machine| &mut machine.disk).chain(&mut self.cards);
        let helpers = self.helpers.iter_mut().flatten();
        self.member_us.fill([0.0; ROLES]);
        of_machines.chain(self.links.values_mut()).chain(helpers).for_each(|channel| channel.busy_ns = 0);
        let since = self.now;
        self.advance(since, least + 40 * trips, 8 * windows);
        self.prediction(self.now.since(since), term(&self) - first_term)
    }

    /// Runs until `least` has passed since `from`, and `commands` commands have succeeded since the last
    /// reset.
    fn advance(&mut self, from: Instant, least: Duration, commands: u64) {
        let (earliest, latest) = (from.after(least), from.after(least + PHASE_MAX));
        while self.now < earliest || (self.generator.latencies.len() < commands && self.now < latest) {
            let Some(((at, _), (thread, event))) = self.event_queue.pop_first() else {
                return self.now = latest;
            };
            self.now = at;
            match event {
                Event::Arrival(input) if self.has_helpers(thread) => self.receive(thread, input),
                Event::Step(job) => self.step(thread, *job),
                Event::Arrival(input) | Event::Ready(input) => {
                    self.threads[thread].inbox.push(input);
                    self.wake(thread);
                }
                Event::Timer if self.threads[thread].timer != Some(at) => (),
                Event::Timer => {
                    self.threads[thread].timer = None;
                    self.wake(thread);
                }
                Event::TurnEnds(turn) => self.end_turn(thread, turn),
                Event::Leaves(outputs) => self.emit(thread, outputs),
            }
        }
    }

    fn schedule(&mut self, at: Instant, thread: usize, event: Event) {
        self.scheduled += 1;
        self.event_queue.insert((at, self.scheduled), (thread, event));
    }

    fn set_timer(&mut self, thread: usize, at: Option<Instant>) {
        let set = self.threads[thread].timer;
        if let Some(at) = at.map(|at| at.max(self.now)).filter(|at| set.is_none_or(|set| *at < set)) {
            self.threads[thread].timer = Some(at);
            self.schedule(at, thread, Event::Timer);
        }
    }

    fn wake(&mut self, thread: usize) {
        let host = self.threads[thread].host;
        if !std::mem::replace(&mut self.threads[thread].is_awake, true) {
            self.machines[host].waiting.push_back(thread);
        }
        self.dispatch(host);
    }

    /// Starts a turn of each waiting thread of a host, while a core is free.
    fn dispatch(&mut self, host: usize) {
        while self.machines[host].running < self.machines[host].cores {
            let Some(thread) = self.machines[host].waiting.pop_front() else { return };
            self.machines[host].running += 1;
            let inbox = &mut self.threads[thread].inbox;
            let count = if thread == self.nodes.len() {
                inbox.len().min(GENERATOR_PIPELINES_PER_TURN)
            } else {
                inbox.len()
            };
            let inputs = inbox.drain(..count).collect();
            let (turn, us) =
                if thread == self.nodes.len() { self.generate(inputs) } else { self.serve(thread, inputs) };
            let takes = nanos(us * self.calibration.slowdown);
            self.threads[thread].busy_ns += takes.as_nanos() as u64;
            self.schedule(self.now.after(takes), thread, Event::TurnEnds(turn));
        }
    }

    /// Runs a shard's turn. Returns its outputs, and its CPU time in microseconds.
    fn serve(&mut self, thread: usize, inputs: Vec<Input>) -> (Turn, f64) {
        let mut received = RoleWork::default();
        inputs.iter().for_each(|input| input.count(self.setup, &mut received));
        let (turn, costs) = (self.nodes[thread].turn(self.now, inputs), self.calibration.cpu_us);
        let turns = self.layout.turn_share(self.layout.replica) * self.shard_overhead;
        let (member, mut us) = (self.member(thread), turns * costs.turn);
        self.work.turn += turns;
        for work in [&received, &turn.work] {
            let role_us = self.role_us(work);
            us += self.layout.replica_us(&role_us);
            self.member_us[member].iter_mut().zip(role_us).for_each(|(sum, more)| *sum += more);
            self.work = self.work.plus(work.total().times(self.shard_overhead));
        }
        // On one host, a proxy receives and sends each frame that crosses the WAN.
        let is_proxied = |to: usize| self.setup.cores.is_none() && self.is_far(thread % self.setup.nodes, to);
        let proxied = turn.frames.iter().filter(|(to, _)| is_proxied(*to));
        let proxy: f64 = proxied
            .map(|(_, (_, bytes))| costs.turn + 2.0 * costs.frame + costs.kilobyte * *bytes as f64 / 1000.0)
            .sum();
        (turn, us + proxy)
    }

    /// Runs the load generator's turn. Returns its outputs, and its CPU time in microseconds.
    fn generate(&mut self, inputs: Vec<Input>) -> (Turn, f64) {
        let replies = inputs
            .into_iter()
            .filter_map(|input| if let Input::Pipeline(it) = input { Some(it) } else { None });
        let pipelines = self.generator.turn(self.now, replies);
        let [per_command, per_pipeline] = self.calibration.generator_us;
        // Clients of a real deployment have as many hosts as they need.
        let charged = pipelines.iter().filter(|_| self.setup.cores.is_none());
        let us = charged.map(|pipeline| per_pipeline + per_command * pipeline.commands as f64).sum();
        (Turn { pipelines, ..Turn::default() }, us)
    }

    fn end_turn(&mut self, thread: usize, turn: Turn) {
        if self.has_helpers(thread) {
            self.hand_over(thread, turn)
        } else {
            self.emit(thread, turn)
        }
        self.set_timer(
            thread,
            self.nodes.get(thread).map_or_else(|| self.generator.deadline(self.now), Node::deadline),
        );
        let host = self.threads[thread].host;
        self.machines[host].running -= 1;
        self.threads[thread].is_awake = false;
        if self.threads[thread].inbox.is_empty() { self.dispatch(host) } else { self.wake(thread) }
    }

    /// Gives a turn's outputs to the network and the disk.
    fn emit(&mut self, thread: usize, turn: Turn) {
        let (generator, index) = (self.nodes.len(), thread % self.setup.nodes);
        for (to, (messages, bytes)) in turn.frames {
            let receiver = thread - index + to;
            let at = self.send(thread, receiver, bytes);
            self.schedule(at, receiver, Event::Arrival(Input::Frame(index, (messages, bytes))));
        }
        if !turn.write.tickets.is_empty() {
            let at = self.write(thread, turn.write.bytes);
            self.schedule(at, thread, Event::Arrival(Input::Durable(turn.write)));
        }
        let arrives =
            self.now.after(self.setup.cores.map_or(nanos(self.calibration.loopback_us), |_| LOCAL.latency));
        for pipeline in turn.pipelines {
            let to = if thread == generator { self.entries[pipeline.connection] } else { generator };
            self.schedule(arrives, to, Event::Arrival(Input::Pipeline(pipeline)));
        }
    }

    /// Whether the WAN link lies between two members.
    fn is_far(&self, one: usize, other: usize) -> bool {
        let size = self.setup.nodes / self.setup.regions;
        self.setup.wan.is_some() && (self.setup.regions == 1 || one / size != other / size)
    }

    /// Returns when a frame arrives.
    fn send(&mut self, from: usize, to: usize, bytes: usize) -> Instant {
        let members = (self.member(from), self.member(to));
        self.bytes[members.0][0] += bytes as u64;
        let rate =
            self.setup.bandwidth.map(|rate| rate as f64).or(self.setup.cores.map(|_| CARD_BYTES_PER_S));
        let sent = rate.map_or(self.now, |rate| self.cards[members.0].pass(self.now, bytes, rate));
        let (mut at, mut link) = match self.setup.cores {
            Some(_) => (sent, LOCAL),
            None => (sent.after(nanos(self.calibration.loopback_us)), Link::default()),
        };
        link = self.setup.wan.filter(|_| self.is_far(members.0, members.1)).unwrap_or(link);
        link = self.shapes.get(&members).copied().unwrap_or(link);
        if let Some(bandwidth) = link.bandwidth {
            at = self.links.entry(members).or_default().pass(at, bytes, bandwidth as f64);
        }
        let jitter = Duration::from_nanos(self.prng.below(2 * link.jitter.as_nanos() as u64 + 1));
        let last = self.arrivals.entry((from, to)).or_default();
        *last = at.after((link.latency + jitter).saturating_sub(link.jitter)).max(*last);
        *last
    }

    /// Returns when a write of the log is durable.
    fn write(&mut self, thread: usize, bytes: usize) -> Instant {
        let member = self.member(thread);
        self.bytes[member][1] += bytes as u64;
        if !self.setup.is_durable {
            return self.now;
        }
        let disk = &mut self.machines[self.threads[thread].host].disk;
        let written = disk.pass(self.now, bytes, self.calibration.disk_bytes_per_s);
        // A disk with another median latency keeps the calibrated spread around that median.
        let (median, drawn) = (self.calibration.sync_us[1], self.calibration.draw_sync_us(&mut self.prng));
        let wanted = self.setup.disk_latency.map_or(median, |latency| latency.as_secs_f64() * 1e6);
        written.after(nanos(if wanted < median { drawn * wanted / median } else { drawn - median + wanted }))
    }

    fn utilization(&self, elapsed: Duration) -> Utilization {
        let highest = |busy: &mut dyn Iterator<Item = u64>| {
            (busy.max().unwrap_or(0) as f64 / elapsed.as_nanos() as f64).min(1.0)
        };
        let generator = &self.threads[self.nodes.len()..];
        let per_core = |(host, machine): (usize, &Machine)| {
            let local = self.threads.iter().enumerate().filter(|(_, it)| it.host == host);
            let helpers =
                |shard| self.helpers.get(shard).into_iter().flatten().map(|it: &Channel| it.busy_ns);
            local.map(|(shard, it)| it.busy_ns + helpers(shard).sum::<u64>()).sum::<u64>()
                / machine.cores as u64
        };
        Utilization {
            cpu: highest(&mut self.machines.iter().enumerate().map(per_core)),
            thread: highest(&mut (0..self.nodes.len()).flat_map(|shard| self.busy_ns(shard))),
            disk: highest(&mut self.machines.iter().map(|machine| machine.disk.busy_ns)),
            network: highest(&mut self.cards.iter().chain(self.links.values()).map(|it| it.busy_ns)),
            generator: highest(&mut generator.iter().map(|thread| thread.busy_ns)),
        }
    }

    fn prediction(&self, elapsed: Duration, leader_changes: u64) -> Prediction {
        let (latencies, seconds) = (&self.generator.latencies, elapsed.as_secs_f64());
        let (counted, commands) = (latencies.len() as f64 / seconds, latencies.len().max(1) as f64);
        let per_second = match self.setup.rate {
            Some(rate) if KEPT_UP * rate as f64 <= counted => rate as f64,
            // In a closed loop, derive the throughput from the mean latency (Little's law). A count would
            // depend on whether the run ends just before or after a large batch.
            None if 0.0 < counted && self.generator.failed == 0 => {
                self.setup.window() as f64 / latencies.mean() * 1e9
            }
            _ => counted,
        };
        let utilization = self.utilization(elapsed);
        let work = Work::from_array(self.work.to_array().map(|count| count / commands));
        let busiest =
            |kind: usize| self.bytes.iter().map(|bytes| bytes[kind]).max().unwrap_or(0) as f64 / seconds;
        let data = self.setup.keys.saturating_mul(self.setup.value_bytes as u64 + self.calibration.key_bytes);
        let sum = |us: &[f64; ROLES]| us.iter().sum::<f64>();
        let role_us =
            self.member_us.iter().copied().max_by(|a, b| sum(a).total_cmp(&sum(b))).unwrap_or_default();
        let busiest_share =
            sum(&role_us) / self.member_us.iter().map(sum).sum::<f64>().max(f64::MIN_POSITIVE);
        let caches = (self.setup.shards.min(self.partitions) - 1) * partition::TAIL_BYTES;
        Prediction {
            per_second,
            latency_us: [0.5, 0.9, 0.99, 0.999, 1.0]
                .map(|rank| latencies.value_at_quantile(rank) as f64 / 1000.0),
            peer_bytes_per_s: busiest(0),
            log_bytes_per_s: busiest(1),
            memory_bytes: data.saturating_add(self.calibration.process_bytes).saturating_add(caches as u64),
            cpu_us_per_op: work.at(self.calibration.cpu_us),
            busiest_cpu_us_per_op: work.at(self.calibration.cpu_us) * busiest_share,
            bottleneck: match self.setup.rate {
                Some(rate) if per_second == rate as f64 => "none",
                _ => utilization.saturated().unwrap_or("latency"),
            },
            utilization,
            leader_changes,
            threads: self.thread_loads(elapsed, commands),
            role_us,
            work,
            pipelines: self.generator.answered_pipelines as f64 / commands,
        }
    }
}
