//! The event loop of the simulator for whole nodes. [`World::run`] is one run: it processes events under
//! random faults, heals all faults, and then checks that the cluster makes progress and that the replicas
//! converge.
//!
//! It runs on one thread, with one event queue and a virtual clock that jumps from one event to the next.

use super::bank::Bank;
use super::checks::{Checks, FaultyActions};
use super::client::{Account, Client};
use super::counters::Counters;
use super::disk::DiskFaultCounts;
use super::event::{Event, Planned};
use super::eventual::Eventual;
use super::faults::RESTS_AFTER_MS;
use super::groups::GroupRun;
use super::inspect::Calls;
use super::members::{Members, UNUSED};
use super::messages::Messages;
use super::node::{Common, Down, Node};
use super::operator::{self, Operator};
use super::pbft;
use super::regions::Regions;
use super::rollback::Backup;
use super::sockets::Streams;
use super::swarm::Swarm;
use super::trace::Trace;
use super::trainer::Trainer;
use crate::coverage::{Coverage, Reached};
use crate::machine::mix;
use crate::network::Network;
use crate::violation::{self, fail, hold};
use bytes::Bytes;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{NodeSet, Prng};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// Nanoseconds per millisecond.
pub(super) const MS: u64 = 1_000_000;
/// How long a healed cluster may take to make progress and converge.
const HEALING_MAX: u64 = 120_000 * MS;
/// The maximum file delay after healing. A longer one counts as a fault: a group may take a snapshot at every
/// slot, and a replica then cannot keep up with its clients.
const HEALED_FILE_DELAY: std::time::Duration = std::time::Duration::from_millis(20);
/// How long a healed cluster without a live quorum keeps running before the run ends.
const WATCHED: u64 = 3_000 * MS;
/// Property: a node that has lost no durable data starts. Falsely detected damage would take nodes out of
/// service (hazard S7).
const SOUND_STARTS: &str = "sound nodes start";
/// Property: a connection ends if it delivers data that the peer did not send in that order (RFC 4303,
/// 3.4.3).
const TAMPERED_ENDS: &str = "tampered connections end";
/// Property: a healed cluster makes progress.
const PROGRESS: &str = "progress after healing";
/// How many consecutive idle turns, a microsecond apart, an agent may request. A real node would spin on a
/// core for that long.
const IDLE_WAKES_MAX: u32 = 1000;
/// Property: a node with nothing to do sleeps.
const BUSY: &str = "no busy waiting";
/// After this many failed starts with all faults healed, a node counts as refusing to start.
const FAILED_STARTS_MAX: u32 = 3;

/// The simulator's state for a node, which outlives restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeRecord {
    pub(super) paused_until: u64,
    pub(super) wake_at: Option<u64>,
    /// The machine has no power: its kernel does not answer.
    pub(super) dark: bool,
    /// The machine has at some point left another node without any answer, even a refused connection.
    pub(super) was_silent: bool,
    /// Whether the node's disk is currently slow.
    pub(super) slow: bool,
    /// The node is shutting down gracefully.
    pub(super) draining: bool,
    /// Writes acknowledged to clients of this node.
    pub(super) written: u64,
    /// The newest term that it led.
    led: u64,
    failed_starts: u32,
    /// Consecutive times that an agent requested an immediate turn and had nothing to do.
    idle_wakes: u32,
    /// The node may have lost data that it had acknowledged.
    pub(super) has_lost_durability: bool,
    /// It has finished a start, so it has a log.
    pub(super) has_started: bool,
    /// It stays down until the outages end.
    pub(super) is_stopped: bool,
    /// It runs from an older copy of its disks.
    pub(super) is_rolled_back: bool,
}

/// The phase of a run, which decides what clients may send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Clients send any request.
    Work,
    /// Clients send nothing until all pending requests are answered.
    Settle,
    /// Clients read every key once.
    Audit,
    /// Clients send nothing more.
    Rest,
}

/// The statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Hash of everything that happened, in order.
    pub transcript: u64,
    /// Events processed.
    pub events: u64,
    /// Nanoseconds of simulated time.
    pub simulated: u64,
    /// Slots applied.
    pub committed: u64,
    /// Writes acknowledged to clients.
    pub acknowledged: u64,
    /// Reads answered.
    pub reads: u64,
    /// Commands refused.
    pub refused: u64,
    /// Writes of unknown outcome.
    pub unknown: u64,
    /// Snapshots that nodes took themselves and made durable.
    pub snapshots: u64,
    /// A leader's snapshots made durable and loaded.
    pub installed: u64,
    /// The number of starts of all nodes.
    pub starts: u64,
    /// Incarnations that ended with a fatal error in the node.
    pub failures: u64,
    /// Nodes that refused to start from the state on their disks.
    pub refusals: u64,
    /// Sectors that kept their old content in a crash.
    pub torn: u64,
    /// Writes that failed once with EIO.
    pub errors: u64,
    /// Writes that failed for lack of space.
    pub full: u64,
    /// Bits flipped at rest.
    pub flipped: u64,
    /// Reads of unreadable sectors.
    pub unreadable: u64,
    /// Connections that ended by a reset.
    pub resets: u64,
    /// 1 if too few nodes were left for progress, so that waiting was correct.
    pub waiting: u64,
    /// 1 if a disk acknowledged a sync without making the data durable, so that safety could not be required.
    pub lost_durability: u64,
    /// Keys whose history the search left undecided.
    pub undecided: u64,
    /// Groups that switched their protocol.
    pub switches: u64,
    /// Replicas that missed the stop slot of a protocol switch and needed a state transfer.
    pub left_behind: u64,
    /// The situations that the run reached.
    pub coverage: Coverage,
}

/// A simulated cluster of whole nodes, with its clients, network and event queue.
pub struct World {
    pub(super) now: u64,
    pub(super) prng: Prng,
    pub(super) swarm: Swarm,
    pub(super) common: Common,
    pub(super) nodes: Vec<Node>,
    /// The simulator's own state for each node.
    pub(super) outside: Vec<NodeRecord>,
    pub(super) network: Network,
    /// Byzantine nodes, which the checks exempt.
    pub(super) byzantine: NodeSet,
    /// Nodes whose disks may suffer bit rot.
    pub(super) rotting: Vec<usize>,
    /// The copy of a node's disks for a rollback.
    pub(super) backup: Option<Backup>,
    /// Whether the faults have ended.
    pub(super) is_healing: bool,
    /// Whether the logs of all nodes have been damaged at once.
    pub(super) has_damaged_all: bool,
    pub(super) groups: Option<GroupRun>,
    pub(super) members: Members,
    pub(super) operators: Vec<Operator>,
    /// The newest backup that an operator has taken. It is restored at the end of the run.
    pub(super) last_backup: Option<operator::Backup>,
    pub(super) trainer: Option<Trainer>,
    pub(super) streams: Streams,
    pub(super) workstation: super::admin::Workstation,
    pub(super) messages: Messages,
    pub(super) calls: Calls,
    pub(super) counters: Counters,
    pub(super) bank: Bank,
    pub(super) queued: super::queued::QueuedWrites,
    pub(super) large: super::large::Large,
    pub(super) eventual: Eventual,
    pub(super) regions: Regions,
    pub(super) clients: Vec<Client>,
    /// For each client, the id of its current timer. Events of older timers are ignored.
    pub(super) timers: Vec<u64>,
    /// The clients' keys and history.
    pub(super) account: Account,
    /// The number of times that traffic between nodes was altered.
    pub(super) tampered: u64,
    /// The number of frames that were replayed.
    pub(super) replayed: u64,
    /// A frame that was recorded, to be repeated later.
    pub(super) recorded: Option<Bytes>,
    pub(super) trace: Option<Trace>,
    pub(super) coverage: Coverage,
    pub(super) phase: Phase,
    /// While healing: the node at which a write must succeed next.
    pub(super) wanted: Option<usize>,
    queue: BinaryHeap<Reverse<Planned>>,
    serial: u64,
    pub(super) checks: Checks,
    pub(super) events: u64,
    /// A hash of everything that has happened.
    transcript: u64,
    pub(super) failures: u64,
    pub(super) resets: u64,
    refusals: u64,
}

impl World {
    /// Runs `events` events under the faults drawn from `seed`, then heals the cluster. Panics if a property
    /// is violated.
    pub fn run(seed: u64, events: u64) -> Outcome {
        World::run_swarm(seed, Swarm::draw(&mut Prng::from_seed(seed)), events)
    }

    /// One run with the given configuration and faults.
    pub fn run_swarm(seed: u64, swarm: Swarm, events: u64) -> Outcome {
        World::new(seed, swarm).play_seed(seed, events)
    }
    /// Like `run_swarm`, and passes each input and each effect to `line`.
    pub fn run_traced(seed: u64, swarm: Swarm, events: u64, line: impl FnMut(&str) + 'static) -> Outcome {
        let mut world = World::new(seed, swarm);
        world.trace = Some(Trace::new(line));
        world.play_seed(seed, events)
    }

    /// Runs the simulation, and for some seeds also a scenario that restores a backup. That scenario has its
    /// own cluster, because a restore undoes acknowledged writes, which the other checkers forbid.
    fn play_seed(self, seed: u64, events: u64) -> Outcome {
        let restores = self.swarm.has_operations() && seed % 4 == 3;
        let outcome = self.play(events);
        if restores {
            super::directed::restores::restore_under_a_fault(seed);
        }
        outcome
    }
    /// Injects faults until `events` events have passed, then heals the cluster, and runs the final checks.
    pub(super) fn play(mut self, events: u64) -> Outcome {
        while self.events < events {
            self.tick();
            self.harm();
        }
        let waiting = !self.heal();
        if !waiting && self.swarm.has_operations() {
            self.await_handovers(120);
            self.check_queued_writes(self.live()[0]);
            self.check_large_values(&self.live());
            self.check_groups(&self.live());
        }
        if let Some(backup) = self.last_backup.take() {
            backup.restore(self.prng.next_u64());
        }
        self.close(waiting)
    }

    /// A cluster that is about to be started.
    pub(crate) fn new(seed: u64, swarm: Swarm) -> World {
        let mut prng = Prng::from_seed(seed ^ 0x2545_F491);
        let common = Common::new(&swarm, &mut prng);
        let node = |index| {
            let rate = 1000 - swarm.drift_per_mille + prng.below(2 * swarm.drift_per_mille + 1);
            Node::new(index, &common, rate, prng.below(1 << 40), 1_000_000 + prng.below(swarm.skew_ms))
        };
        let nodes: Vec<Node> = (0..swarm.nodes).map(node).collect();
        let mut account = Account::new(swarm.keys, swarm.ballast);
        let groups = swarm.groups.as_ref().map(|mix| {
            account.spread(mix, &mut prng);
            GroupRun::new(common.config.catalog())
        });
        let mut world = World {
            now: 0,
            outside: vec![NodeRecord::default(); nodes.len()],
            network: Network::new(nodes.len()),
            byzantine: swarm.byzantine(),
            rotting: swarm.rotting(),
            backup: None,
            is_healing: false,
            has_damaged_all: false,
            groups,
            members: Members::new(&common),
            operators: Operator::all(&swarm),
            last_backup: None,
            trainer: swarm.trains.then(|| Trainer::new(seed)),
            streams: Streams::default(),
            workstation: Default::default(),
            messages: Messages::default(),
            calls: Calls::default(),
            counters: Counters::default(),
            bank: Bank::default(),
            queued: Default::default(),
            large: Default::default(),
            eventual: Eventual::default(),
            regions: Regions::default(),
            clients: (0..swarm.clients).map(Client::new).collect(),
            timers: vec![0; swarm.clients],
            account,
            tampered: 0,
            replayed: 0,
            recorded: None,
            trace: None,
            coverage: Coverage::default(),
            phase: Phase::Work,
            wanted: None,
            queue: BinaryHeap::new(),
            serial: 0,
            checks: Checks::new(swarm.byzantine()),
            events: 0,
            transcript: seed,
            failures: 0,
            resets: 0,
            refusals: 0,
            prng,
            swarm,
            common,
            nodes,
        };
        world.begin();
        world
    }

    /// Plans the first events.
    fn begin(&mut self) {
        let is_hierarchical = |class: &&Class| class.protocol.capabilities().needs_regions();
        self.regions.group = self.catalog().active().find(is_hierarchical).map(|class| class.first_group);
        for node in 0..self.swarm.volatile_disks.min(self.nodes.len()) {
            self.nodes[node].disk().ignores_sync = true;
        }
        for node in 0..self.swarm.initial() {
            self.plan_within(10_000, Event::Start { node });
        }
        for index in 0..self.clients.len() {
            self.set_timer(index, 100 * MS);
        }
        for index in 0..self.operators.len() {
            self.plan_within(500_000, Event::Operator { index });
        }
        for spare in &mut self.nodes[self.swarm.initial()..] {
            spare.down = Some(Down::Refused(UNUSED.into()));
        }
        if self.trainer.is_some() {
            self.plan_within(100_000, Event::Trainer);
        }
        if self.swarm.has_operations() {
            self.plan_within(100_000, Event::Load);
        }
    }

    /// Schedules an event.
    pub(super) fn plan(&mut self, at: u64, event: Event) {
        self.serial += 1;
        self.queue.push(Reverse(Planned { at, serial: self.serial, event }));
    }
    /// Schedules an event at a random time within `us` microseconds.
    pub(super) fn plan_within(&mut self, us: u64, event: Event) {
        let at = self.after_us(us);
        self.plan(at, event);
    }
    /// Draws a time up to `max` microseconds from now.
    pub(super) fn after_us(&mut self, max: u64) -> u64 {
        self.now + 1000 * (1 + self.prng.below(max.max(1)))
    }
    pub(super) fn set_timer(&mut self, index: usize, after: u64) {
        self.serial += 1;
        self.timers[index] = self.serial;
        let event = Event::Client { index, timer: self.serial };
        self.plan(self.now + after, event);
    }
    /// Whether the node is running as incarnation `run_id`.
    pub(super) fn is_running_as(&self, node: usize, run_id: u64) -> bool {
        self.nodes[node].instance.is_some() && self.nodes[node].starts == run_id
    }

    /// Gives a node a turn soon.
    pub(super) fn nudge(&mut self, node: usize) {
        self.plan(self.now, Event::GoOn { node, run_id: self.nodes[node].starts });
    }
    /// The newest catalog that any node has accepted.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.groups.as_ref().map_or(&self.members.catalog, |groups| &groups.catalog).clone()
    }

    /// Stops the batches that the nodes submit to their classes.
    pub(super) fn dismiss_load(&mut self) {
        self.queue.retain(|planned| !matches!(planned.0.event, Event::Load));
    }

    /// Stops the simulated operators, so that nobody resumes or cancels an unfinished change. Call it while
    /// no operator runs a command.
    pub(super) fn dismiss_operators(&mut self) {
        self.queue.retain(|planned| !matches!(planned.0.event, Event::Operator { .. }));
    }

    /// Runs for `millis` milliseconds under the swarm's faults.
    pub(super) fn run_for(&mut self, millis: u64) {
        let until = self.now + millis * MS;
        self.schedule_processes();
        while self.queue.peek().is_some_and(|next| next.0.at <= until) {
            self.tick();
            self.harm();
            self.schedule_processes();
        }
        self.now = until;
    }

    /// Processes the next event.
    pub(super) fn tick(&mut self) {
        self.schedule_processes();
        let Reverse(Planned { at, event, .. }) = self.queue.pop().expect("clients never rest before the end");
        assert!(self.now <= at);
        self.now = at;
        let paused = match &event {
            Event::Wake { node, .. }
            | Event::GoOn { node, .. }
            | Event::File { node, .. }
            | Event::Connected { node, .. } => self.outside[*node].paused_until,
            _ => 0,
        };
        if at < paused {
            // The node resumes when the pause ends, and then computes its next deadline again.
            if let Event::Wake { node, .. } = event {
                self.outside[node].wake_at = None;
                return;
            }
            return self.plan(paused, event);
        }
        self.events += 1;
        violation::at(self.events);
        self.happen(event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Wake { node, run_id } => {
                if self.outside[node].wake_at == Some(self.now) {
                    self.outside[node].wake_at = None;
                    if self.is_running_as(node, run_id) {
                        self.turn(node);
                    }
                }
            }
            Event::GoOn { node, run_id } => {
                if self.is_running_as(node, run_id) {
                    self.turn(node);
                }
            }
            Event::Process { id } => self.run_process(id),
            Event::Start { node } => self.start(node),
            Event::Up { node, run_id } => {
                if self.is_running_as(node, run_id) {
                    self.outside[node].dark = false;
                    self.turn(node);
                }
            }
            Event::File { node, run_id, operation } => {
                if self.is_running_as(node, run_id) {
                    self.say_of_file(node, "<", operation);
                    let driver = &mut self.nodes[node].instance.as_mut().expect("the node is up").driver;
                    driver.finish(operation);
                    self.turn(node);
                }
            }
            Event::Deliver { node } => self.deliver_messages(node),
            Event::Lost { from, to } => self.report_loss(from, to),
            Event::Arrive { stream, from } => self.arrive(stream, from),
            Event::Connect { node, run_id, token, address } => self.connect(node, run_id, token, &address),
            Event::Connected { node, run_id, token, made } => self.connected(node, run_id, token, made),
            Event::Client { index, timer } => {
                if self.timers[index] == timer {
                    self.client(index);
                }
            }
            Event::Gone { node, run_id } => {
                if self.is_running_as(node, run_id) {
                    self.crash(node, false);
                }
            }
            Event::Operator { index } => self.operate(index),
            Event::OutagesEnd if self.is_healing => (),
            Event::OutagesEnd => self.end_outages(),
            Event::SpaceReturns => {
                (0..self.nodes.len()).for_each(|node| self.assume_free_bytes(node, u64::MAX))
            }
            Event::Load => self.send_load(),
            Event::Trainer => self.train(),
            Event::DiskWell { node } => {
                self.outside[node].slow = false;
                self.nodes[node].disk().capacity = None;
                self.nodes[node].data_disk.capacity = None;
            }
        }
    }

    /// Starts a node that is down.
    pub(super) fn start(&mut self, node: usize) {
        if self.outside[node].is_stopped
            || self.nodes[node].instance.is_some()
            || matches!(self.nodes[node].down, Some(Down::Refused(_)))
        {
            return;
        }
        if self.nodes[node].knows_its_removal(&self.common) {
            return self.retire(node);
        }
        let (seed, power) = (self.prng.next_u64(), self.prng.chance(self.swarm.power_of_ten, 10));
        let cut = self.prng.chance(self.swarm.cut_of_ten, 10);
        let writes = cut.then(|| self.prng.below(12) as u32);
        let started = self.nodes[node].start(&self.common, self.now, seed, writes, power);
        let outside = &mut self.outside[node];
        (outside.wake_at, outside.draining) = (None, false);
        let run_id = self.nodes[node].starts;
        match started {
            Some(took) => {
                (outside.failed_starts, outside.has_started) = (0, true);
                let at = self.now + took.as_nanos() as u64 + MS;
                self.plan(at, Event::Up { node, run_id });
                self.attach_taps(node);
            }
            None if self.nodes[node].down == Some(Down::Crashed) => {
                outside.failed_starts += 1;
                self.coverage.saw(Reached::CutStart);
                if self.is_healing && FAILED_STARTS_MAX < outside.failed_starts {
                    self.nodes[node].down = Some(Down::Refused("it cannot read or write its disk".into()));
                    self.refusals += 1;
                } else {
                    self.plan_within(300_000, Event::Start { node });
                }
            }
            None => self.refused(node),
        }
        self.note(node);
    }
    /// A node that was removed from the cluster stops for good.
    fn retire(&mut self, node: usize) {
        self.crash(node, false);
        self.nodes[node].down = Some(Down::Refused("it was removed".into()));
    }
    /// Checks that a node that refused to start had a reason to.
    fn refused(&mut self, node: usize) {
        self.refusals += 1;
        self.members.stranded.insert(super::inspect::id(node));
        // What `damage_all` leaves can always be repaired.
        let may_refuse = !self.has_damaged_all;
        let has_lost = may_refuse && self.nodes[node].harms().iter().any(DiskFaultCounts::has_lost);
        let has_lost_durability = self.nodes[node].disk().ignores_sync;
        let Some(Down::Refused(why)) = &self.nodes[node].down else {
            unreachable!("a node that fails to start is marked as refused")
        };
        let why = why.clone();
        self.say_of(node, format_args!("refuses to start: {why}"));
        hold!(
            SOUND_STARTS,
            has_lost || has_lost_durability,
            "node {} lost nothing and refuses to start: {why}",
            node + 1
        );
    }
    /// Traces the start or end of a file operation.
    pub(super) fn say_of_file(&mut self, node: usize, arrow: &str, operation: u64) {
        if self.trace.is_some()
            && let Some(what) =
                self.nodes[node].instance.as_ref().and_then(|instance| instance.driver.describe(operation))
        {
            self.say_of(node, format_args!("{arrow} {what}"));
        }
    }

    /// Runs one turn of a running node and processes its output.
    pub(super) fn turn(&mut self, node: usize) {
        if self.now < self.outside[node].paused_until {
            return;
        }
        let turn = self.nodes[node].turn(self.now, &mut self.prng, self.swarm.skip_per_mille);
        let logged = self.nodes[node]
            .instance
            .as_mut()
            .map(|instance| std::mem::take(&mut instance.admin_thread.logged));
        for event in logged.iter().flatten() {
            self.say_of(node, format_args!("logs {event:?}"));
            self.checks.event(node, event);
        }
        if let (Some(groups), Some(instance)) = (&mut self.groups, &self.nodes[node].instance) {
            groups.follows(node, &instance.directory.latest().catalog, self.checks.lenient);
        }
        if let Some(why) = turn.failure {
            self.failures += 1;
            self.say_of(node, format_args!("> cannot go on: {why}"));
            self.crash(node, false);
            return self.keep_down_if_rolled_back(node, why);
        }
        if self.nodes[node]
            .instance
            .as_ref()
            .is_some_and(|instance| instance.directory.storage().repair_state()[1])
        {
            self.say_of(node, format_args!("its files are repaired"));
            return self.crash(node, false);
        }
        self.follow_members(node);
        if self.nodes[node].instance.as_ref().is_some_and(|instance| instance.services.is_removed()) {
            return self.retire(node);
        }
        self.check_rolled_back(node);
        self.handle_io_requests(node);
        self.take_output(node);
        self.checks.turn(&mut self.nodes[node], self.events, &mut self.coverage);
        self.note(node);
        let run_id = self.nodes[node].starts;
        let running = self.nodes[node].instance.as_ref().expect("it has just had a turn");
        if turn.unfinished || !running.driver.ready.is_empty() {
            return self.plan_within(100, Event::GoOn { node, run_id });
        }
        let Some(due) = running.deadline() else { return };
        let woke_for_nothing = turn.was_idle && due <= running.driver.now;
        let outside = &mut self.outside[node];
        outside.idle_wakes = if woke_for_nothing { outside.idle_wakes + 1 } else { 0 };
        check_no_busy_waiting(outside.idle_wakes, node, || running.due_agents());
        self.wake(node, self.nodes[node].world_time(due).max(self.now + 1000));
    }

    /// Gives a node a turn no later than `at`.
    pub(super) fn wake(&mut self, node: usize, at: u64) {
        let run_id = self.nodes[node].starts;
        if self.outside[node].wake_at.is_none_or(|planned| at < planned) {
            self.outside[node].wake_at = Some(at);
            self.plan(at, Event::Wake { node, run_id });
        }
    }

    /// Adds a node's state to the transcript.
    fn note(&mut self, node: usize) {
        self.say_standing(node);
        let mut what = [self.now, node as u64, self.nodes[node].starts, 0, 0, 0];
        if let Some(instance) = &self.nodes[node].instance {
            (what[3], what[4], what[5]) =
                (instance.status.term.get(), instance.status.commit.get(), instance.store.applied.get());
            let leads = if instance.status.leader.get() == node as u64 + 1 { what[3] } else { 0 };
            if self.outside[node].led < leads {
                self.outside[node].led = leads;
                self.coverage.saw(Reached::Elected);
            }
        }
        self.transcript = what.into_iter().fold(self.transcript, mix);
        if let Some(instance) = &self.nodes[node].instance {
            let others = instance.directory.latest();
            self.transcript =
                others.all.values().skip(1).map(|group| group.store.applied.get()).fold(self.transcript, mix);
        }
    }

    /// Crashes a node and schedules its restart.
    pub(super) fn crash(&mut self, node: usize, power: bool) {
        let Some(instance) = &self.nodes[node].instance else { return };
        let connections: Vec<_> = instance.driver.connections().collect();
        if !power {
            connections.into_iter().for_each(|connection| self.hang_up(connection));
        }
        let seed = self.prng.next_u64();
        let strayed = self.nodes[node].disk().strayed.map(|at| at * MS + RESTS_AFTER_MS * MS);
        // A misdirected write looks like a torn one until the log has recorded that it is durable.
        let has_strayed = strayed.is_some_and(|rests| self.now < rests);
        self.outside[node].has_lost_durability |=
            has_strayed || power && self.nodes[node].disk().ignores_sync;
        self.checks.lenient |= self.outside[node].has_lost_durability;
        self.say_of(node, format_args!("crash{}", if power { ": no power" } else { "" }));
        self.nodes[node].crash(power, seed);
        self.outside[node].dark = power;
        self.outside[node].wake_at = None;
        self.note(node);
        self.plan_within(800_000, Event::Start { node });
    }

    // ---- healing and final checks ----

    /// Correct nodes that do not refuse to start.
    fn live(&self) -> Vec<usize> {
        let is_up = |node: &usize| !matches!(self.nodes[*node].down, Some(Down::Refused(_)));
        let live =
            |node: &usize| is_up(node) && !self.is_byzantine(*node) && !self.outside[*node].is_rolled_back;
        (0..self.nodes.len()).filter(live).filter(|node| self.serves(*node)).collect()
    }

    /// Whether a node is a member with data.
    pub(super) fn serves(&self, node: usize) -> bool {
        self.swarm.members.is_none() || self.members.serves(self.nodes[node].id())
    }

    pub(super) fn is_byzantine(&self, node: usize) -> bool {
        self.byzantine.contains(self.nodes[node].id())
    }

    /// Heals all faults. A cluster with a live quorum must then make progress at every live node, answer all
    /// requests, and converge. Returns whether there was a quorum.
    fn heal(&mut self) -> bool {
        self.calm();
        let begun = self.now;
        let written: Vec<u64> = self.outside.iter().map(|o| o.written).collect();
        loop {
            self.tick();
            let live = self.live();
            let elapsed = self.now - begun;
            let has_quorum = self.swarm.members.map(|_| self.has_quorum_of_members());
            if !has_quorum.unwrap_or_else(|| self.swarm.quorum() <= live.len()) || self.checks.lenient {
                if WATCHED < elapsed {
                    return false;
                }
                continue;
            }
            // With groups, `heal_groups` requires a write per node and group instead.
            let behind = live
                .iter()
                .find(|node| self.groups.is_none() && self.outside[**node].written == written[**node]);
            self.wanted = behind.copied().filter(|_| self.phase == Phase::Work);
            let is_settled = behind.is_none() && (self.groups.is_some() || !self.is_operating());
            let has_worked = self.phase == Phase::Work && is_settled && self.heal_groups(&live);
            // Keys of a group without a quorum cannot be audited.
            if (has_worked || self.phase != Phase::Work)
                && self.groups.as_ref().is_some_and(|groups| !groups.have_quorums(&live))
            {
                return false;
            }
            let is_training = self.trainer.as_ref().is_some_and(|trainer| !trainer.is_idle());
            let busy = is_training || self.clients.iter().any(Client::is_busy);
            match self.phase {
                Phase::Work if has_worked => self.phase = Phase::Settle,
                Phase::Settle if !busy => {
                    self.account.begin_audit();
                    self.phase = Phase::Audit;
                }
                Phase::Audit if self.account.audit_left() == 0 && !busy => self.phase = Phase::Rest,
                Phase::Rest if self.is_at_rest(&live) => return true,
                _ => (),
            }
            if HEALING_MAX / 2 < elapsed {
                self.stop_outdated_attackers();
            }
            if HEALING_MAX < elapsed {
                self.stuck(behind.copied());
            }
        }
    }

    /// Whether the cluster has converged: the live nodes have the newest catalog and equal states, their
    /// disks are within bounds, and no tampered connection is open.
    fn is_at_rest(&self, live: &[usize]) -> bool {
        let is_current = |node: &usize| {
            let version = self.nodes[*node]
                .instance
                .as_ref()
                .map(|instance| instance.directory.latest().catalog.version);
            self.groups.as_ref().is_none_or(|groups| version == Some(groups.catalog.version))
        };
        let is_cut_off =
            |node, group| self.groups.as_ref().is_some_and(|it| it.is_cut_off(node, group, live));
        self.tampered_links() == 0
            && live.iter().all(is_current)
            && self.checks.are_equal(&self.nodes, live, is_cut_off)
            && self.excess_on_disk(live).is_none()
    }

    /// Ends all faults.
    pub(super) fn calm(&mut self) {
        self.swarm.heal();
        self.common.driver_options.accept_fails = 0;
        self.common.file_delay = self.common.file_delay.min(HEALED_FILE_DELAY);
        self.end_outages();
        self.is_healing = true;
        if self.swarm.has_operations() {
            self.happen(Event::SpaceReturns);
        }
        for node in 0..self.nodes.len() {
            self.outside[node].paused_until = 0;
            self.outside[node].failed_starts = 0;
            self.happen(Event::DiskWell { node });
            self.nodes[node].disk().errors_due = 0;
            self.nodes[node].data_disk.errors_due = 0;
            self.nodes[node].disk().misdirect = None;
            if let Some(instance) = &mut self.nodes[node].instance {
                instance.driver.driver_options.accept_fails = 0;
                instance.admin_thread.process.limit_file_delay(HEALED_FILE_DELAY);
            }
            pbft::calm(&self.nodes[node].turn);
            if self.outside[node].draining {
                // A draining node accepts no more requests, so restart it.
                self.crash(node, false);
            }
            self.nudge(node);
        }
    }

    /// A line on each node and group, for a violation's message.
    pub(super) fn standing(&self) -> String {
        let standing = |node: &Node| match &node.instance {
            None => format!("node {}: down, {:?}", node.index + 1, node.down),
            Some(instance) => format!("node {}: {}", node.index + 1, instance.standing()),
        };
        self.nodes.iter().map(standing).collect::<Vec<_>>().join("\n")
    }

    /// Fails the run because healing takes too long, with the most specific reason. `behind` is a node that
    /// has acknowledged no write since the faults.
    fn stuck(&self, behind: Option<usize>) -> ! {
        self.check_finished();
        let nodes = self.standing();
        let tampered = self.tampered_links();
        if self.phase == Phase::Rest && 0 < tampered {
            fail(TAMPERED_ENDS, format_args!("{tampered} go on\n{nodes}"));
        }
        let excess = self.excess_on_disk(&self.live()).filter(|_| self.phase == Phase::Rest);
        if let Some(missing) = self.explain_groups(excess, &nodes) {
            fail(PROGRESS, format_args!("{missing}\n{nodes}"));
        }
        let missing = match (self.phase, behind) {
            (Phase::Work, Some(node)) => format!("a write at node {} takes no effect", node + 1),
            (Phase::Settle, _) => "clients wait for answers, or the trainer for its round".to_string(),
            (Phase::Audit, _) => format!("{} keys cannot be read", self.account.audit_left()),
            _ => "the nodes differ".to_string(),
        };
        fail(PROGRESS, format_args!("{missing}\n{nodes}"))
    }

    /// Checks the clients' history and computes the run's statistics. `waiting` means that the cluster ended
    /// without a quorum.
    fn close(mut self, waiting: bool) -> Outcome {
        for index in 0..self.clients.len() {
            self.account.lose(&mut self.clients[index], self.now);
        }
        let lost_durability = self.checks.lenient;
        let Account { acknowledged, reads, refused, unknown, .. } = self.account;
        let account = std::mem::replace(&mut self.account, Account::new(0, 0));
        let pairs = account.pairs().to_vec();
        let (history, appended) = account.close();
        if !lost_durability {
            super::order::check(&history, &pairs);
        }
        let undecided = if lost_durability { 0 } else { self.checks.clients(&history) };
        if !waiting {
            appended.check(&history);
        }
        let mut outcome = Outcome {
            transcript: self.transcript,
            events: self.events,
            simulated: self.now,
            committed: self.checks.applied(),
            switches: self.checks.era_stops.begun.len() as u64,
            left_behind: self.checks.era_stops.left_behind.len() as u64,
            acknowledged,
            reads,
            refused,
            unknown,
            failures: self.failures,
            refusals: self.refusals,
            resets: self.resets,
            waiting: u64::from(waiting && !lost_durability),
            lost_durability: u64::from(lost_durability),
            undecided,
            ..Outcome::default()
        };
        for node in &mut self.nodes {
            if let Some(instance) = node.instance.as_ref().filter(|_| self.byzantine.contains(node.id())) {
                instance.report(&mut FaultyActions(&mut self.coverage));
            }
            outcome.starts += node.starts;
            let running =
                node.instance.as_ref().map(|instance| instance.admin_thread.counts).unwrap_or_default();
            outcome.snapshots += node.kept.made + running.made;
            outcome.installed += node.kept.installed + running.installed;
            for harms in node.harms() {
                outcome.torn += harms.torn;
                outcome.errors += harms.errors;
                outcome.full += harms.full;
                outcome.flipped += harms.flipped;
                outcome.unreadable += harms.unreadable;
            }
        }
        outcome.coverage = self.reached(&outcome);
        outcome
    }

    /// Adds the run's statistics to the coverage.
    fn reached(&mut self, outcome: &Outcome) -> Coverage {
        let harms: Vec<DiskFaultCounts> = self.nodes.iter_mut().flat_map(Node::harms).collect();
        let misdirected = harms.iter().map(|harms| harms.misdirected).sum();
        let short = harms.iter().map(|harms| harms.short).sum();
        for (what, times) in [
            (Reached::Written, outcome.acknowledged),
            (Reached::Read, outcome.reads),
            (Reached::WriteRefused, outcome.refused),
            (Reached::WriteUnknown, outcome.unknown),
            (Reached::Snapshotted, outcome.snapshots),
            (Reached::Installed, outcome.installed),
            (Reached::Torn, outcome.torn),
            (Reached::WriteFailed, outcome.errors),
            (Reached::DiskFull, outcome.full),
            (Reached::BitFlipped, outcome.flipped),
            (Reached::Unreadable, outcome.unreadable),
            (Reached::Misdirected, misdirected),
            (Reached::ShortTransfer, short),
            (Reached::Ended, outcome.failures),
            (Reached::Refused, outcome.refusals),
            (Reached::Reset, outcome.resets),
            (Reached::Tampered, self.tampered),
            (Reached::Replayed, self.replayed),
        ] {
            self.coverage.saw_times(what, times);
        }
        self.coverage
    }
}

/// Fails if a node is woken repeatedly with nothing to do, which would occupy a whole core.
fn check_no_busy_waiting(idle_wakes: u32, node: usize, due_agents: impl FnOnce() -> Vec<&'static str>) {
    let rests = idle_wakes < IDLE_WAKES_MAX;
    hold!(BUSY, rests, "node {}: {:?} with nothing to do", node + 1, due_agents());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Faults, Options, ProtocolName, SimLevel};
    use crate::violation::violates;
    use quorate_consensus::pbft::attacks::Attack;
    use quorate_core::base::NodeId;

    #[test]
    fn a_calm_cluster_elects_a_leader_and_answers() {
        let outcome = World::run_swarm(1, Swarm::calm(3), 20_000);
        assert!(100 < outcome.acknowledged && 100 < outcome.reads, "{outcome:?}");
        assert_eq!((outcome.failures, outcome.refusals, outcome.waiting, outcome.starts), (0, 0, 0, 3));
    }

    /// The Byzantine node can call slots decided only from what it has overheard, because its own replica is
    /// never asked for any.
    #[test]
    fn an_isolated_byzantine_node_overhears_correct_nodes() {
        let (protocol, level, nodes) = (ProtocolName::Pbft, SimLevel::Two, Some(4));
        let options = Options { protocol, level, nodes, faults: Faults::NONE, ..Options::of(0) };
        let mut swarm = Swarm::of(1, &options);
        let pbft = swarm.pbft.as_mut().expect("it is asked for");
        (pbft.byzantine, pbft.attacks) = ([NodeId(4)].into_iter().collect(), vec![Attack::FalseDecisions]);
        let mut world = World::new(1, swarm);
        world.network.split(1 << 3);
        (0..20_000).for_each(|_| world.tick());
        let attacker = world.nodes[3].instance.as_ref().expect("it runs");
        attacker.report(&mut FaultyActions(&mut world.coverage));
        assert_ne!(world.coverage.count(Reached::FaultyAction), 0);
    }

    #[test]
    fn a_busy_waiting_node_is_reported() {
        check_no_busy_waiting(IDLE_WAKES_MAX - 1, 0, Vec::new);
        violates("no busy waiting", || check_no_busy_waiting(IDLE_WAKES_MAX, 0, || vec!["log"]));
    }

    #[test]
    fn a_cluster_without_progress_is_reported() {
        let world = World::new(1, Swarm::calm(3));
        violates("progress after healing", || world.stuck(None));
    }
}
