//! The replica as an agent: one shard between its rings.
//!
//! It does no I/O of its own. What must not be lost (records, decisions, answers) waits here when a ring is full, and no input is
//! taken meanwhile; what is weak by contract (messages to peers) is dropped and counted.

mod admin_requests;
mod compaction;
mod departures;
mod detection;
mod hosting;
mod levels;
mod members;
mod metrics;
mod monitoring;
mod moving;
pub mod native_clients;
mod output;
mod progress;
mod quotas;
mod read_clock;
mod relay;
mod requests;
mod space;
mod subscriptions;
mod switching;

pub use switching::has_era;
#[cfg(test)]
mod tests;

pub use hosting::Logged;
pub use moving::MoveReport;
pub use moving::MoveRequest;

use super::applying::Applying;
use super::class_metrics::ClassMetrics;
use super::clock_guard::ClockGuard;
use super::monitor::Monitor;
use super::shard::{Effects, Shard};
use crate::groups::status::ReplicaStatus;
use crate::groups::{Directory, Replicas};
use crate::identity::members::plan::{Observed, Rejected};
use crate::observations::Subscriptions;
use crossbeam::channel::Receiver;
use hdrhistogram::Histogram;
use hosting::Hosting;
use metrics::Counts;
use output::Waiting;
use progress::Progress;
use quorate_catalog::switch::untagged;
use quorate_consensus::{Engine, Fault, Fetched, ProtocolExt, registry};
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{
    Body, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Origin, SharedCounter, Slot, SortedMap, Stamp, Ticket,
};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::crdt::Packet;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{
    Answer, Decided, Demand, Feedback, Keep, Kept, LogFetch, LogFetched, Opened, Outgoing, PeerCounters,
    SnapshotId, Stored,
};
use quorate_core::wire::level::LANE as LEVEL_LANE;
use quorate_core::wire::{Batch, Entry, Message, Record, forward};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::latencies;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// Most inputs of each ring in a turn.
const TURN_INPUTS_MAX: usize = 256;

/// Snapshot errands that wait for the keeper before no input is taken; it is slow on purpose.
const KEEPS_WAITING_MAX: usize = 64;

/// Reads whose id has this bit are the node's own probes, not a client's.
const PROBE: u64 = 1 << 63;

/// What the service plane asks of the replica.
pub enum Question {
    /// Could a linearizable read be made that begins now?
    Read(Probe),
    /// Let another replica lead.
    Transfer {
        /// Which; `None` for whoever is furthest.
        to: Option<NodeId>,
        /// Told what came of it, in a sentence either way.
        answer: Verdict,
    },
    /// Like `Transfer`, for any group of this shard.
    TransferIn {
        /// The group.
        group: GroupId,
        /// The new leader; `None` for the follower that is furthest.
        to: Option<NodeId>,
        /// Receives the outcome.
        answer: Verdict,
    },
    /// Have an operator's amendment ordered.
    ReconfigureSigned {
        /// The signed batch that carries the reconfiguration request.
        batch: Batch,
        /// Told whether it is on its way.
        answer: Verdict,
    },
    /// Advance groups of this shard towards the members that the catalog gives them.
    Move(MoveRequest),
    /// Report group 1's members. Only shard 0 answers.
    Members(Box<dyn FnOnce(Observed) + std::marker::Send>),
    /// Take one step of a change of group 1's members by joint consensus (`members::plan`). Only the leader's shard 0 can.
    Reconfigure {
        /// The request.
        batch: Batch,
        /// Only check it.
        is_dry_run: bool,
        /// Told whether it was appended, or would be.
        answer: Box<dyn FnOnce(Result<(), Rejected>) + std::marker::Send>,
    },
    /// Hand over every leadership of this shard and take none, or end that.
    Eligible {
        /// Whether this node may lead.
        is_eligible: bool,
        /// Called once the replicas know.
        answer: Probe,
    },
    /// Send a message to the admin threads of other nodes (`detect::Mail`).
    Send {
        /// The destination nodes.
        to: NodeSet,
        /// The topic and its payload.
        body: Body,
    },
    /// Pass on a packet between an eventual replica and its peer, one of which has left the cluster.
    Relay {
        /// The group.
        group: GroupId,
        /// The other node.
        peer: NodeId,
        /// What that one has sent.
        packet: Option<Packet>,
        /// Receives the next packet for it.
        answer: Box<dyn FnOnce(Option<Packet>) + std::marker::Send>,
    },
    /// Stop serving clients as in an orderly shutdown, and keep replicating.
    Leave,
    /// Hold another key, to sign with once the members list it.
    Hold(SigningKey),
    /// Follow a committed membership of group 1, if it is newer.
    Notice(Box<quorate_core::wire::members::Membership>),
    /// Vote for a higher feature level without waiting for some members.
    Excuse {
        /// The members, which are down.
        nodes: NodeSet,
        /// Told whether this node will.
        answer: Verdict,
    },
}

/// Asks for one linearizable read; called when it could be made, dropped when it could not.
pub type Probe = Box<dyn FnOnce() + std::marker::Send>;
/// Hears what became of a transfer, or of an amendment.
pub type Verdict = Box<dyn FnOnce(Result<String, String>) + std::marker::Send>;

/// Lets a program that embeds or simulates the node observe the replica and deliver messages to it.
pub trait Tap: std::marker::Send {
    /// Sees the effects of each burst before other agents do.
    fn observe(&mut self, effects: &mut Effects);
    /// Sees what the store of an eventual group passes to its core.
    fn observe_packet(&mut self, _group: GroupId, _packet: &Packet) {}
    /// May take messages away before they are framed. Their groups carry the tags of their eras.
    fn divert(&mut self, _outgoing: &mut Vec<Outgoing>) {}
    /// The next message to take as a peer's.
    fn next_message(&mut self, now: Instant) -> Option<Opened>;
}

/// The ends of the rings and channels that meet in this agent.
pub struct Ports {
    /// Verified messages from `auth::open`.
    pub opened: Consumer<Opened>,
    /// Client requests from `front::take`.
    pub requests: Consumer<Demand>,
    /// Entries that the log has read back.
    pub fetched: Consumer<LogFetched>,
    /// State digests and requests from the store.
    pub feedback: Consumer<Feedback>,
    /// From the keeper of snapshots.
    pub kept: Consumer<Kept>,
    /// Requests from the admin endpoint.
    pub questions: Receiver<Question>,
    /// Outgoing messages, to `auth::stop_slot`.
    pub outgoing: Producer<Outgoing>,
    /// Records for the log to write.
    pub records: Producer<Stored>,
    /// Requests to the log to read old entries.
    pub fetches: Producer<LogFetch>,
    /// Committed entries, reads and digest requests for the store.
    pub decided: Producer<Decided>,
    /// To the keeper of snapshots, and what wakes it.
    pub keeps: Producer<Keep>,
    /// Wakes the snapshot manager after a push to `keeps`.
    pub manager_bell: Arc<dyn Doorbell>,
    /// Answers for clients, to `front::reply`.
    pub answers: Producer<Answer>,
    /// Who is in the group: what this agent says of it, all others know.
    pub membership: SharedMembership,
}

/// The numbers that flow back to this agent.
pub struct ObservedState {
    /// The log's watermark: a ticket.
    pub durable: SharedCounter,
    /// Records count before the log has them: whoever chose that may lose what was acknowledged.
    pub is_volatile: bool,
    /// Bytes that the log can still take; `u64::MAX` while its disk is not full.
    pub log_space: SharedCounter,
    /// The store's newest slot.
    pub applied: SharedCounter,
    /// The store's logical bytes.
    pub memory: SharedCounter,
    /// The store's next expiry, in ms since the epoch; `u64::MAX` for none.
    pub due: SharedCounter,
    /// The newest sequence of this node's own front that the store has seen take effect.
    pub settled: SharedCounter,
    /// Of everybody who is, or may come to be, a peer: `lost` is heard, and `blocked_peers` told.
    pub peers: Vec<(NodeId, PeerCounters)>,
    /// 1 once the node is going down.
    pub drain: SharedCounter,
}

/// What the agent needs from the rest of its node.
pub struct Surroundings {
    /// The node's groups and configuration.
    pub directory: Directory,
    /// The number of the shard whose groups the agent hosts.
    pub shard: u8,
    /// What that shard's log says about its groups.
    pub logged: Logged,
    /// Builds the cores of further groups.
    pub replicas: Replicas,
    /// Compares clocks and feature levels with the peers.
    pub monitor: Monitor,
    /// See `Log::must_sync`.
    pub must_sync: SharedCounter,
    /// Only the first shard has them.
    pub subscriptions: Option<Subscriptions>,
}

/// One shard between its rings.
pub struct ReplicaAgent {
    shard: Shard<Engine>,
    ports: Ports,
    selections: Selections,
    observed: ObservedState,
    /// The numbers of group 1 and of the shard as a whole.
    status: ReplicaStatus,
    /// The numbers of each hosted group.
    progress: SortedMap<GroupId, Progress>,
    /// The groups whose store is behind their core, and group 1. Only their stores' numbers are polled.
    applying: Applying,
    hosting: Hosting,
    switches: switching::Switches,
    backlogs: SortedMap<GroupId, VecDeque<Demand>>,
    /// Until when a group ignores a peer that has flooded it.
    blocked_peers: SortedMap<(GroupId, NodeId), Instant>,
    effects: Effects,
    waiting: Waiting,
    /// No input was taken then, because a ring was full.
    blocked_at: Option<Instant>,
    /// The time of the last turn.
    now: Instant,
    lost_seen: Vec<u64>,
    /// The places in `observed.peers` of the peers that there are.
    near: Vec<usize>,
    /// The version of the roster that `near` was made from.
    membership_seen: u64,
    /// The peers with a live link, once there are several groups.
    linked: NodeSet,
    /// The epoch and its last slot, as last told.
    epoch: Option<(u64, Option<Slot>)>,
    following: members::Following,
    durable_seen: u64,
    /// The newest ticket that the shard holds for durable: `durable_seen`, or ahead of it where records count at once.
    counted: u64,
    /// See `Log::must_sync`.
    must_sync: SharedCounter,
    log_space_seen: u64,
    /// `Disk::news`, and its value when it was last read.
    disk_news: (SharedCounter, u64),
    draining: bool,
    /// When the followers' progress was last published.
    followers_at: Option<Instant>,
    probes: Vec<(u64, Option<Slot>, Probe)>,
    probe_next: u64,
    transfers: SortedMap<GroupId, admin_requests::Transfer>,
    counts: Counts,
    classes: ClassMetrics,
    /// Nanoseconds that batches of the front waited for a turn.
    queue: Histogram<u64>,
    faults: Vec<(Fault, u64)>,
    monitor: Monitor,
    probing: detection::Probing,
    subscriptions: Option<Subscriptions>,
    clock_guard: ClockGuard,
    tap: Option<Box<dyn Tap>>,
    failure: Option<String>,
}

/// The group at which this agent's end of each ring stands.
#[derive(Default)]
struct Selections {
    requests: Selection,
    answers: Selection,
    keeps: Selection,
}

impl ReplicaAgent {
    /// `shard` has its groups, recovered. `observed` and `status` hold the numbers of group 1.
    pub fn new(
        mut shard: Shard<Engine>,
        ports: Ports,
        observed: ObservedState,
        status: ReplicaStatus,
        node: Surroundings,
    ) -> ReplicaAgent {
        let clock_guard = ClockGuard::new(node.directory.config().into());
        let hosting = Hosting::new(&mut shard, node.directory, node.shard, node.logged, node.replicas);
        let first = shard.replica(GROUP_ONE).map(|replica| {
            status.leaderless.set(replica.capabilities.is_leaderless().into());
            (GROUP_ONE, Progress::of_first(&observed, status.clone(), replica.engine.last()))
        });
        let progress: SortedMap<GroupId, Progress> = first.into_iter().collect();
        let lost_seen = observed.peers.iter().map(|(_, counters)| counters.lost.get()).collect();
        let mut agent = ReplicaAgent {
            shard,
            ports,
            selections: Selections::default(),
            observed,
            status,
            applying: Applying::new(progress.keys().copied()),
            progress,
            hosting,
            switches: switching::Switches::default(),
            backlogs: SortedMap::new(),
            blocked_peers: SortedMap::new(),
            effects: Effects::default(),
            waiting: Waiting::default(),
            blocked_at: None,
            now: Instant::ZERO,
            lost_seen,
            near: Vec::new(),
            membership_seen: 0,
            linked: NodeSet::default(),
            epoch: None,
            following: members::Following::default(),
            durable_seen: 0,
            counted: 0,
            log_space_seen: u64::MAX,
            disk_news: Default::default(),
            draining: false,
            followers_at: None,
            probes: Vec::new(),
            probe_next: PROBE,
            transfers: SortedMap::new(),
            counts: Counts::default(),
            classes: ClassMetrics::default(),
            queue: latencies(),
            faults: Vec::new(),
            monitor: node.monitor,
            probing: detection::Probing::default(),
            subscriptions: node.subscriptions,
            clock_guard,
            must_sync: node.must_sync,
            tap: None,
            failure: None,
        };
        agent.publish_recovered_members();
        agent
    }

    pub fn tapped(self, tap: Option<Box<dyn Tap>>) -> ReplicaAgent {
        ReplicaAgent { tap, ..self }
    }

    /// Replaces the tap.
    pub fn set_tap(&mut self, tap: Box<dyn Tap>) {
        self.tap = Some(tap);
    }
    /// The cores of its groups.
    pub fn shard_mut(&mut self) -> &mut Shard<Engine> {
        &mut self.shard
    }

    /// Takes in the numbers that have moved. Returns how many.
    fn hear(&mut self, now: Instant, wall: Stamp) -> usize {
        let mut count = self.advance_switches(now, wall);
        let durable = self.observed.durable.get();
        if self.durable_seen < durable {
            self.durable_seen = durable;
            self.count_durable(now, durable);
            count += 1;
        }
        count += self.hear_disks(now, wall);
        count += self.host(now);
        count += self.hear_stores(now);
        let changed = self.hear_links(now);
        count += changed + self.monitor(now, wall, 0 < changed);
        if !self.draining && self.observed.drain.get() != 0 {
            self.draining = true;
            self.shard.drain(now);
            count += 1;
        }
        count
    }

    /// Tells the groups of links that have changed or lost messages. Returns how many events there were.
    fn hear_links(&mut self, now: Instant) -> usize {
        if let Some(current) = self.ports.membership.news(&mut self.membership_seen) {
            let peers = self.observed.peers.iter().enumerate();
            self.near = peers.filter(|(_, (id, _))| current.is_linked(*id)).map(|(place, _)| place).collect();
            self.following.is_witness = current.membership.witnesses.contains(self.shard.origin().node);
            self.review_subscription_peers();
        }
        let mut lost = NodeSet::default();
        let mut linked = NodeSet::default();
        for &place in &self.near {
            let (peer, counters) = &self.observed.peers[place];
            let losses = counters.lost.get();
            if self.lost_seen[place] != losses {
                self.lost_seen[place] = losses;
                lost.insert(*peer);
            }
            if counters.level.get() != 0 {
                linked.insert(*peer);
            }
        }
        let before = std::mem::replace(&mut self.linked, linked);
        if before != linked {
            self.review_subscription_peers();
        }
        for peer in before.without(linked).iter() {
            self.probing.sensor.count_reset(peer.0);
        }
        self.greet_members(linked.without(before), lost);
        let is_news = self.is_shared() && self.shard.links(now, linked);
        if is_news {
            self.send_catalog(linked.without(before));
        }
        for peer in lost.iter() {
            self.shard.lost(now, peer);
        }
        let changed = NodeSet(linked.0 ^ before.0);
        for peer in lost.or(changed).iter() {
            self.hosting.remotes.lost(peer);
        }
        lost.len() + usize::from(is_news)
    }

    /// Takes a bounded number of inputs from each ring.
    fn take(&mut self, now: Instant, wall: Stamp, fresh: impl Fn() -> Instant) -> usize {
        let mut count = 0;
        for _ in 0..TURN_INPUTS_MAX {
            let opened = self.ports.opened.pop().or_else(|| self.tap.as_mut()?.next_message(now));
            let Some(opened) = opened else { break };
            self.receive(now, wall, opened);
            self.counts.messages_in += 1;
            count += 1;
        }
        count += self.take_requests(now, fresh);
        while let Some(LogFetched { job, group, records }) = self.ports.fetched.pop() {
            if self.shard.log_id(untagged(group)) == group {
                self.shard.fetched(now, untagged(group), job, entries(records));
            }
            count += 1;
        }
        while let Some(feedback) = self.ports.feedback.pop() {
            match feedback {
                Feedback::Digested(digested) => self.take_digest(now, digested),
                Feedback::MarkerWanted { group, at } => self.shard.advance_log_time(now, group, at),
            }
            count += 1;
        }
        count += self.take_kept(now);
        count += self.shard.take_results();
        while let Ok(question) = self.ports.questions.try_recv() {
            self.answer_question(now, wall, question);
            count += 1;
        }
        count
    }

    fn receive(&mut self, now: Instant, wall: Stamp, opened: Opened) {
        let opened = if opened.group == GROUP_ONE { Some(opened) } else { self.sort_by_era(now, opened) };
        let Some(opened) = opened else { return };
        match &opened.message {
            Message::Forward(forward::Message::Report { clock, position }) => {
                return self.note_report(now, opened.from, *clock, *position);
            }
            Message::Forward(forward::Message::Members { body }) => {
                return self.receive_members(opened.from, body);
            }
            Message::Forward(forward::Message::Compare { body }) => {
                return self.relay_in(opened.group, opened.from, body.clone());
            }
            Message::Forward(forward::Message::Admin { body }) => {
                return self.receive_admin(now, wall, opened.from, body);
            }
            Message::Forward(forward::Message::Catalog { body }) => {
                return self.receive_catalog(opened.from, body);
            }
            Message::Forward(forward::Message::StaleRead { .. })
                if self.progress.get(&opened.group).is_some_and(|it| it.status.repairing.get() != 0) =>
            {
                return;
            }
            Message::Forward(
                message @ (forward::Message::Batch {
                    batch: Batch { origin: Origin { lane: LEVEL_LANE, .. }, .. },
                    ..
                }
                | forward::Message::Replied(forward::Reply { lane: LEVEL_LANE, .. })),
            ) if opened.group == GROUP_ONE && self.confirm_level(opened.from, message) => return,
            Message::Forward(_) => (),
            // A crash-tolerant core takes every sender for a node.
            _ if quorate_core::limits::is_client(opened.from)
                && opened.group == GROUP_ONE
                && self.has_learners() =>
            {
                return;
            }
            _ => self.probing.sensor.count_received(opened.from.0, 1),
        }
        if self.blocked_peers.get(&(opened.group, opened.from)).is_some_and(|until| now < *until) {
            return;
        }
        let sender = opened.from;
        let opened = if opened.group == GROUP_ONE { Some(opened) } else { self.admit(now, opened) };
        let Some(opened) = opened else { return };
        if self.is_request_below_level(&opened) {
            return self.refuse_batch(sender, &opened);
        }
        self.shard.receive(now, wall, opened);
    }

    /// Takes what the keeper says. Also while errands wait for it: it may be waiting for this replica to listen, and each of its answers
    /// leaves at most one errand behind.
    fn take_kept(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while let Some(kept) = self.ports.kept.pop() {
            self.kept(now, kept);
            count += 1;
        }
        count
    }

    fn kept(&mut self, now: Instant, kept: Kept) {
        if let Kept::Snapshotted { id, .. } | Kept::Installed { id, .. } = &kept
            && let Some(progress) = self.progress.get(&id.group)
        {
            progress.handover.note_saved(id.slot);
        }
        match kept {
            Kept::Snapshotted { id, bytes } => self.shard.snapshotted(now, id, bytes),
            Kept::Installed { id, bytes, meta } => self.begin_install(now, id, bytes, meta),
            Kept::Rewound { id, next } => self.shard.rewound(now, id, next),
            Kept::Wanted { id, ranges } => self.shard.wanted(now, id, ranges),
            Kept::Poisoned { id } => self.shard.poisoned(now, id),
            Kept::Send { group, to, body } => self.relay_out(group, to, &body),
            Kept::StepDown(group) => self.step_down(now, group),
            Kept::Fetched { job, group, chunk } => {
                let found = match chunk {
                    Some((SnapshotId { slot, term, stamp, .. }, total, offset, body)) => {
                        Fetched::Chunk { slot, term, stamp, offset, total, body }
                    }
                    None => Fetched::Gone,
                };
                self.shard.fetched(now, group, job, found);
            }
        }
    }

    /// Ends a burst.
    fn settle(&mut self, now: Instant, clock: Stamp, driver: &dyn Driver) {
        loop {
            let mut fresh = || read_clock::read(&mut self.clock_guard, driver);
            self.shard.settle_with(now, clock, &mut fresh, &mut self.effects);
            self.failure = self.rollback();
            if self.failure.is_some() {
                return;
            }
            let core_of = |id| self.shard.replica(id).map(|replica| &replica.engine);
            self.hosting.remotes.settle(now, self.linked, core_of, &mut self.effects);
            if let Some(tap) = &mut self.tap {
                tap.observe(&mut self.effects);
            }
            self.classes.observe(now, self.shard.origin(), &self.effects);
            let is_volatile = self.observed.is_volatile && !self.require_sync();
            self.hand_over();
            self.publish(now);
            // Whoever ends in order waits for the log after all.
            let counts_at_once = is_volatile && !self.draining;
            let has_counted = counts_at_once && self.count_durable(now, self.shard.handed().0);
            // A batch that was answered may have made space for one in a backlog.
            if !has_counted && self.take_backlogs(now) == 0 {
                return;
            }
        }
    }

    /// Makes the log sync from the first record of an eventual replica on, and returns whether it does. After losing records, that replica
    /// would give new writes the sequence numbers of writes that its peers already hold.
    fn require_sync(&self) -> bool {
        let mut replicas = self.shard.settled().iter().filter_map(|group| self.shard.replica(*group));
        if replicas.any(|replica| replica.capabilities.is_eventual()) {
            self.must_sync.set(1);
        }
        self.must_sync.get() != 0
    }

    fn groups_deadline(&self) -> Option<Instant> {
        let of_remotes = self.hosting.remotes.deadline();
        self.shard.deadline().into_iter().chain(of_remotes).chain(self.switches.deadline()).min()
    }

    /// Everything up to this ticket counts as durable. Whether that is news.
    fn count_durable(&mut self, now: Instant, ticket: u64) -> bool {
        let is_news = self.counted < ticket;
        if is_news {
            self.counted = ticket;
            self.shard.durable(now, Ticket(ticket));
        }
        is_news
    }
}

fn entries(records: Vec<Stored>) -> Fetched {
    let entry = |stored: &Stored| registry::logged_entry(&Record::load(stored).ok()?).cloned();
    let entries: Option<Vec<Entry>> = records.iter().map(entry).collect();
    match entries {
        Some(entries) if !entries.is_empty() => Fetched::Entries(entries),
        _ => Fetched::Gone,
    }
}

impl Agent for ReplicaAgent {
    fn name(&self) -> &'static str {
        "replica"
    }
    /// Arms the groups' deadlines: a node that hears of nobody, such as the only one of its cluster, must come to an election too.
    fn start(&mut self, _slot: u8, driver: &mut dyn Driver) -> io::Result<()> {
        self.now = driver.now();
        self.publish_members();
        self.start_read_modes(driver);
        self.host(driver.now());
        self.settle(driver.now(), driver.clock(), driver);
        Ok(())
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let now = driver.now();
        let wall = driver.clock();
        self.now = now;
        self.blocked_at = self.is_blocked().then_some(now);
        if self.blocked_at.is_some() {
            return 0;
        }
        let mut count = if self.waiting.keeps.len() < KEEPS_WAITING_MAX {
            let observed = self.hear(now, wall);
            self.correct_clock(now, wall);
            observed + self.take(now, wall, || driver.fresh())
        } else {
            self.take_kept(now) + self.monitor(now, wall, false)
        };
        count += self.probe(now, wall);
        count += self.share_subscriptions(now);
        count += self.flush_outgoing();
        if count == 0 && self.groups_deadline().is_none_or(|at| now < at) {
            return 0;
        }
        self.correct_clock(now, wall);
        self.settle(now, wall, driver);
        self.time_log(now);
        self.status.drained.set(u64::from(self.draining && self.is_drained()));
        self.publish_members();
        if !self.transfers.is_empty() && self.end_transfers(now) {
            self.settle(now, wall, driver);
        }
        // A time-out alone is work too: what it has brought about is for other agents, perhaps on other cores.
        count.max(1)
    }
    fn deadline(&self) -> Option<Instant> {
        // While a ring is full a time-out that is due could do nothing: its core would burn until there is room.
        if let Some(at) = self.blocked_at {
            return Some(at.after(FULL_PAUSE));
        }
        let must_retry = !self.waiting.outgoing.is_empty()
            || 0 < self.waiting.behind_store()
            || self.applying.has_backlog()
            || self.hosting.has_backlog(self.durable_seen);
        let retry = must_retry.then(|| self.now.after(FULL_PAUSE));
        let of_monitor = Some(self.monitor.deadline());
        let of_subscriptions = self.subscriptions.as_ref().and_then(|it| it.deadline);
        [self.groups_deadline(), of_monitor, self.probing.deadline(), of_subscriptions, retry]
            .into_iter()
            .flatten()
            .min()
    }
    fn resume(&mut self, now: Instant, pause: std::time::Duration) {
        self.shard.resume(now, pause, self.now);
    }

    fn failure(&self) -> Option<String> {
        self.failure.clone()
    }
}
