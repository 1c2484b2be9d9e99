//! [`ReplicaAgent`]: connects one shard, with the protocol cores of its groups, to the ring buffers of the other agents.
//!
//! The agent does no I/O. In each *turn* it takes input from the rings, and then *settles*: it lets the cores
//! produce their output, and passes that on. Output that must not be lost (log records, committed entries,
//! answers) waits here when a ring is full, and no input is taken meanwhile. Messages to peers, which may be
//! lost anyway, are dropped and counted.
//!
//! A *ticket* is the sequence number of a log write. An *era* is the period in which a group runs one
//! protocol. The rings `keeps` and `kept` lead to and from the snapshot manager.

mod admin_requests;
mod compaction;
mod departures;
mod detection;
mod hosting;
mod leaders;
mod levels;
mod members;
mod metrics;
mod monitoring;
mod moving;
pub mod native_clients;
mod output;
mod pools;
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

/// The most inputs taken from each ring in a turn.
const TURN_INPUTS_MAX: usize = 256;

/// With this many requests waiting for the snapshot manager, no input is taken. The manager limits its own
/// speed, so it can fall behind.
const KEEPS_WAITING_MAX: usize = 64;

/// Reads whose id has this bit are the node's own probes, not a client's.
const PROBE: u64 = 1 << 63;

/// A request from the admin endpoint to the replica.
pub enum Question {
    /// Check whether a linearizable read can be served now.
    Read(Probe),
    /// Transfer leadership to another replica.
    Transfer {
        /// The new leader; `None` for the follower that is furthest ahead.
        to: Option<NodeId>,
        /// Receives the outcome.
        answer: Verdict,
    },
    /// Like `Transfer`, for any group of this shard.
    TransferIn {
        group: GroupId,
        /// The new leader; `None` for the follower that is furthest ahead.
        to: Option<NodeId>,
        /// Receives the outcome.
        answer: Verdict,
    },
    /// Order a reconfiguration request that the operator has signed.
    ReconfigureSigned {
        /// The signed batch that carries the reconfiguration request.
        batch: Batch,
        /// Receives whether the request was submitted.
        answer: Verdict,
    },
    /// Advance groups of this shard towards the members that the catalog gives them.
    Move(MoveRequest),
    /// Report group 1's members. Only shard 0 answers.
    Members(Box<dyn FnOnce(Observed) + std::marker::Send>),
    /// Take one step of a change of group 1's members by joint consensus (`members::plan`). Only the leader's shard 0 can.
    Reconfigure {
        batch: Batch,
        /// Only validate the request.
        is_dry_run: bool,
        /// Receives whether the request was appended, or would be.
        answer: Box<dyn FnOnce(Result<(), Rejected>) + std::marker::Send>,
    },
    /// Give up all leadership on this shard and accept none, or allow leading again.
    Eligible {
        /// Whether this node may lead.
        is_eligible: bool,
        /// Called once the replicas have been updated.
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
        group: GroupId,
        /// The other node.
        peer: NodeId,
        /// The packet from `peer`, if any.
        packet: Option<Packet>,
        /// Receives the next packet for `peer`.
        answer: Box<dyn FnOnce(Option<Packet>) + std::marker::Send>,
    },
    /// Stop serving clients as in an orderly shutdown, and keep replicating.
    Leave,
    /// Add a signing key, to be used once the membership lists it.
    Hold(SigningKey),
    /// Follow a committed membership of group 1, if it is newer.
    Notice(Box<quorate_core::wire::members::Membership>),
    /// Vote for a higher feature level without waiting for some members.
    Excuse {
        /// The members, which are down.
        nodes: NodeSet,
        /// Receives whether this node will vote.
        answer: Verdict,
    },
}

/// A callback for one linearizable read. It is called if the read succeeds, and dropped otherwise.
pub type Probe = Box<dyn FnOnce() + std::marker::Send>;
/// A callback for the outcome of an admin request, described in a sentence either way.
pub type Verdict = Box<dyn FnOnce(Result<String, String>) + std::marker::Send>;

/// Lets a program that embeds or simulates the node observe the replica and deliver messages to it.
pub trait Tap: std::marker::Send {
    /// Sees the effects of each turn before other agents do.
    fn observe(&mut self, effects: &mut Effects);
    /// Sees what the store of an eventual group passes to its core.
    fn observe_packet(&mut self, _group: GroupId, _packet: &Packet) {}
    /// May remove messages before they are framed. Their group ids are tagged with their eras.
    fn divert(&mut self, _outgoing: &mut Vec<Outgoing>) {}
    /// The next message to inject as if a peer had sent it.
    fn next_message(&mut self, now: Instant) -> Option<Opened>;
}

/// This agent's ends of the rings and channels.
pub struct Ports {
    /// Verified messages from `auth::open`.
    pub opened: Consumer<Opened>,
    /// Client requests from `front::take`.
    pub requests: Consumer<Demand>,
    /// Entries that the log has read back.
    pub fetched: Consumer<LogFetched>,
    /// State digests and requests from the store.
    pub feedback: Consumer<Feedback>,
    /// Results from the snapshot manager.
    pub kept: Consumer<Kept>,
    /// Requests from the admin endpoint.
    pub questions: Receiver<Question>,
    /// Outgoing messages, to the `seal` agent, which authenticates them.
    pub outgoing: Producer<Outgoing>,
    /// Records for the log to write.
    pub records: Producer<Stored>,
    /// Requests to the log to read old entries.
    pub fetches: Producer<LogFetch>,
    /// Committed entries, reads and digest requests for the store.
    pub decided: Producer<Decided>,
    /// Requests to the snapshot manager.
    pub keeps: Producer<Keep>,
    /// Wakes the snapshot manager after a push to `keeps`.
    pub manager_bell: Arc<dyn Doorbell>,
    /// Answers for clients, to `front::reply`.
    pub answers: Producer<Answer>,
    /// The current membership, which this agent publishes for all others.
    pub membership: SharedMembership,
}

/// The shared counters that this agent reads from other agents.
pub struct ObservedState {
    /// The ticket up to which the log is durable.
    pub durable: SharedCounter,
    /// Whether records count as durable before they are on disk. With this setting, acknowledged writes can
    /// be lost.
    pub is_volatile: bool,
    /// Bytes that the log can still take; `u64::MAX` while its disk is not full.
    pub log_space: SharedCounter,
    /// The store's last applied slot.
    pub applied: SharedCounter,
    /// The store's logical bytes.
    pub memory: SharedCounter,
    /// The store's next expiry, in ms since the epoch; `u64::MAX` for none.
    pub due: SharedCounter,
    /// The sequence number of the last batch from this node's front end that the store has applied.
    pub settled: SharedCounter,
    /// The counters of every possible peer. This agent reads `lost` and publishes which peers it has blocked.
    pub peers: Vec<(NodeId, PeerCounters)>,
    /// 1 once the node is shutting down.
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
    /// Set to 1 to make the log sync its writes even if `is_volatile` is configured.
    pub must_sync: SharedCounter,
    /// Exchanges subscriber counts with the peers. Only the first shard does that.
    pub subscriptions: Option<Subscriptions>,
}

/// Runs one shard between its input and output rings.
pub struct ReplicaAgent {
    shard: Shard<Engine>,
    ports: Ports,
    selections: Selections,
    observed: ObservedState,
    /// The counters of group 1 and of the shard as a whole.
    status: ReplicaStatus,
    /// The counters of each hosted group.
    progress: SortedMap<GroupId, Box<Progress>>,
    /// Group 1 and the groups whose store is behind their core. Only these stores' counters are polled.
    applying: Applying,
    /// Keeps the shard's groups in line with the directory.
    hosting: Hosting,
    /// The protocol switches in progress.
    switches: switching::Switches,
    /// The front end's requests that wait because their group has no space for them.
    backlogs: SortedMap<GroupId, VecDeque<Demand>>,
    /// Until when a group ignores a peer that has flooded it.
    blocked_peers: SortedMap<(GroupId, NodeId), Instant>,
    /// The output of the current turn.
    effects: Effects,
    /// Output that waits for space in its ring.
    waiting: Waiting,
    /// Set to the time of the last turn if that turn took no input because a ring was full.
    blocked_at: Option<Instant>,
    /// The time of the last turn.
    now: Instant,
    /// For each of `observed.peers`, the last seen count of lost messages.
    lost_seen: Vec<u64>,
    /// The indexes in `observed.peers` of the current peers.
    current_peers: Vec<usize>,
    /// The version of the membership from which `current_peers` was computed.
    membership_seen: u64,
    /// The peers with a live link, once there are several groups.
    linked: NodeSet,
    /// The epoch and its last slot, as last published.
    epoch: Option<(u64, Option<Slot>)>,
    /// How far this node has followed the membership of group 1.
    following: members::Following,
    durable_seen: u64,
    /// The newest ticket that the shard treats as durable: `durable_seen`, or a later one if `is_volatile` is
    /// set.
    counted: u64,
    /// Set to 1 to make the log sync its writes even if `is_volatile` is configured.
    must_sync: SharedCounter,
    log_space_seen: u64,
    /// A counter that changes when the set of members with low disk space does (`Disk::news`), and its value
    /// when it was last read.
    disk_news: (SharedCounter, u64),
    draining: bool,
    /// When the followers' progress was last published.
    followers_at: Option<Instant>,
    /// The admin endpoint's reads in progress: the id, the read index once it is known, and the callback.
    probes: Vec<(u64, Option<Slot>, Probe)>,
    probe_next: u64,
    transfers: SortedMap<GroupId, admin_requests::Transfer>,
    counts: Counts,
    classes: ClassMetrics,
    /// Nanoseconds that the front end's batches waited for a turn.
    queue: Histogram<u64>,
    /// Each protocol violation of a peer, and how often it occurred.
    faults: Vec<(Fault, u64)>,
    monitor: Monitor,
    /// Measures the peers, for fault detection.
    probing: detection::Probing,
    pools: pools::Pools,
    subscriptions: Option<Subscriptions>,
    announced_terms: leaders::AnnouncedTerms,
    clock_guard: ClockGuard,
    tap: Option<Box<dyn Tap>>,
    failure: Option<String>,
}

/// The currently selected group on each ring that carries values of several groups.
#[derive(Default)]
struct Selections {
    requests: Selection,
    answers: Selection,
    keeps: Selection,
}

impl ReplicaAgent {
    /// `shard` must already have its recovered groups. `observed` and `status` hold the counters of group 1.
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
            (GROUP_ONE, Box::new(Progress::of_first(&observed, status.clone(), replica.engine.last())))
        });
        let progress: SortedMap<GroupId, _> = first.into_iter().collect();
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
            current_peers: Vec::new(),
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
            pools: pools::Pools::default(),
            subscriptions: node.subscriptions,
            announced_terms: SortedMap::new(),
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
    pub fn shard_mut(&mut self) -> &mut Shard<Engine> {
        &mut self.shard
    }

    /// Processes changes in the shared counters. Returns how many there were.
    fn poll_counters(&mut self, now: Instant, wall: Stamp) -> usize {
        let mut count = self.advance_switches(now, wall);
        let durable = self.observed.durable.get();
        if self.durable_seen < durable {
            self.durable_seen = durable;
            self.count_durable(now, durable);
            count += 1;
        }
        count += self.poll_disks(now, wall);
        count += self.host(now);
        count += self.poll_stores(now);
        let changed = self.hear_links(now);
        count += changed + self.monitor(now, wall, 0 < changed);
        self.poll_pools(now, 0 < count);
        if !self.draining && self.observed.drain.get() != 0 {
            self.draining = true;
            self.shard.drain(now);
            count += 1;
        }
        count
    }

    /// Notifies the groups of links that have changed or lost messages. Returns the number of events.
    fn hear_links(&mut self, now: Instant) -> usize {
        if let Some(current) = self.ports.membership.news(&mut self.membership_seen) {
            let peers = self.observed.peers.iter().enumerate();
            self.current_peers =
                peers.filter(|(_, (id, _))| current.is_linked(*id)).map(|(place, _)| place).collect();
            self.following.is_witness = current.membership.witnesses.contains(self.shard.origin().node);
            self.review_subscription_peers();
        }
        let mut lost = NodeSet::default();
        let mut linked = NodeSet::default();
        for &place in &self.current_peers {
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
            self.forget_cluster_ports(before.without(linked));
            self.announce_leaders(now, linked.without(before));
        }
        for peer in before.without(linked).iter() {
            self.probing.sensor.count_reset(peer.0);
        }
        self.send_members_to_new_peers(linked.without(before), lost);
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

    /// Dispatches a peer's message. Those that concern the node, such as reports, memberships and catalogs,
    /// are handled here. The others go to their group, unless the sender is blocked or not admitted.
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
            // Drop a native client's protocol messages, because a crash-tolerant core assumes that every
            // sender is a node.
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

    /// Processes results from the snapshot manager. This also runs while requests are waiting for the
    /// manager, because the manager may itself be blocked on this ring. Each result causes at most one new
    /// request.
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

    /// Ends a turn: lets the cores produce their output, and passes it to the rings. Repeats that while it
    /// makes further work possible.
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
            // A graceful shutdown waits for the log even with `is_volatile`.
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

    /// Treats everything up to this ticket as durable. Returns whether the ticket is new.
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
    /// Arms the groups' deadlines, so that a node that receives no messages, such as the only one in its
    /// cluster, still starts an election.
    fn start(&mut self, _slot: u8, driver: &mut dyn Driver) -> io::Result<()> {
        self.now = driver.now();
        // Until the monitor knows the feature level.
        self.shard.may_share_bodies = false;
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
            let observed = self.poll_counters(now, wall);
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
        // A timeout counts as work too, because it may have produced output for other agents, possibly on
        // other cores.
        count.max(1)
    }
    fn deadline(&self) -> Option<Instant> {
        // While a ring is full, a due timeout cannot be handled, and reporting it would make the thread spin.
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
        [
            self.groups_deadline(),
            of_monitor,
            self.probing.deadline(),
            self.pools.deadline,
            of_subscriptions,
            retry,
        ]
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
