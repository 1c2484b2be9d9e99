//! [`Shard`] drives the replicas of many consensus groups on one thread. They share one outbox, one
//! write-ahead log and one *gate*, which holds back each message until the log records that it depends on are
//! durable. Each record has an increasing number, its *ticket*.
//!
//! A shard does no I/O, so the same type runs in production, fed by ring buffers, and in the simulator, fed
//! by its queues. In each *turn*, the driver passes in any number of inputs and then calls [`Shard::settle`]
//! once, which returns the turn's [`Effects`].
//!
//! One group's replica is a [`GroupReplica`]. It holds the consensus core, and the queues of this node's
//! writes and reads for that group. An idle group may *quiesce*: it stops its timers and heartbeats.

pub(super) mod contention;
mod delivery;
mod eras;
mod forwarded;
mod leadership;
pub(super) mod markers;
mod merging;
mod outbox;
mod pauses;
mod proposals;
mod quotas;
mod space;

pub(super) use eras::ReplicaEra;

use super::deadlines::Deadlines;
use super::gate::Gate;
use super::group::{self, GroupReplica, Guards, LOG_RESERVE};
use super::offload::Offload;
use super::read_modes::{FreshClock, REFRESH_AFTER, ReadPolicy, allows_stale};
use super::reads;
use super::route::{self, Dispatch};
use super::timings::Timings;
use quorate_consensus::{Fault, Fetched, Input, LogSpace, Outbox, ProtocolExt, Send};
use quorate_core::base::{
    Body, GROUP_ONE, GroupId, Instant, JobId, NodeId, NodeSet, Origin, Slot, SortedMap, SortedSet, Stamp,
    Ticket, place,
};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::hop::{
    Answer, Decided, Demand, Digested, Failure, Keep, LogFetch, Opened, Outgoing, SnapshotId, SnapshotMeta,
};
use quorate_core::wire::level::Vote;
use quorate_core::wire::{Batch, Message, Record};
use quorate_runtime::config::Times;

/// The most timeouts that one turn handles. It is well below the number of messages in a turn, so that an overloaded shard completes the
/// elections that it has begun before it begins more.
const TIMEOUTS_PER_TURN: usize = 32;

/// The most groups that refresh their read index without a read, per call of `refresh_read_indexes`.
const REFRESHES_MAX: usize = 16;

/// The configuration of a shard.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's id.
    pub me: NodeId,
    /// The members of each group whose core does not track its own membership.
    pub members: NodeSet,
    /// This shard's index on its node, which is also the id of its front end.
    pub lane: u8,
    /// The node's incarnation, which identifies this run of the process.
    pub boot: u64,
    /// The options for routing batches to the leader.
    pub route: route::Options,
    /// The options for linearizable reads.
    pub reads: reads::Options,
    /// The limits that a leader enforces.
    pub guards: Guards,
}

/// The output of one turn, with one queue per destination. The driver drains each queue completely.
#[derive(Default, Debug, PartialEq)]
pub struct Effects {
    /// Messages that may be sent now, in order.
    pub outgoing: Vec<Outgoing>,
    /// Records for the log, in the order of their increasing tickets.
    pub records: Vec<(Ticket, Record)>,
    /// Committed entries, reads and digest requests for the store.
    pub decided: Vec<Decided>,
    /// Requests to the log to read old entries.
    pub fetches: Vec<LogFetch>,
    /// Requests to the snapshot manager.
    pub keeps: Vec<Keep>,
    /// Answers for this node's clients. Here and in `keeps`, a *selector* value (`wire::grouped`) says which
    /// group the following values belong to. The default is group 1.
    pub answers: Vec<Answer>,
    /// Protocol violations by peers.
    pub faults: Vec<Fault>,
}

/// The replicas of many groups that share a thread, a log and a gate.
pub struct Shard<E> {
    options: Options,
    /// If set, each group's time limits follow from these and its protocol, instead of from `options`.
    times: Option<Times>,
    /// Boxed, so that a lookup reads few cache lines.
    replicas: SortedMap<GroupId, Box<GroupReplica<E>>>,
    /// The era of each group that has switched protocols; every switch begins a new one. A dropped group stays here until its last records
    /// have been passed to the log.
    eras: SortedMap<GroupId, u32>,
    outbox: Outbox,
    /// Runs expensive computations on another thread. Without it, each core runs its own.
    offload: Option<Offload>,
    gate: Gate,
    /// The peers that reconnected while the gate was full. The cores resend to them once it has space.
    resend_to: NodeSet,
    /// The connected peers. It is `None` until the driver allows groups to quiesce.
    connected: Option<NodeSet>,
    /// The groups that were not quiescent when they were last settled.
    awake: SortedSet<GroupId>,
    /// The groups that are not quiescent and may be waiting for a write. Only they get `Input::Durable`, so a
    /// sync does not cost a step of every group.
    writing: SortedSet<GroupId>,
    /// The ticket up to which all records are durable.
    durable: Ticket,
    /// The groups that the last `settle` covered.
    settled: Vec<GroupId>,
    /// The latencies of groups that have quiesced or were dropped.
    pub(super) past_timings: Timings,
    /// The time of a majority of the nodes, while this node's clock disagrees with it.
    pub(super) majority_time: Option<Stamp>,
    /// A time that the clocks of a majority have not passed, while they are known.
    pub(super) clock_ceiling: Option<Stamp>,
    pub(super) read_policy: ReadPolicy,
    /// Whether all peers understand the messages of `share_body`.
    pub(super) may_share_bodies: bool,
    deadlines: Deadlines,
    pub(super) pauses: pauses::Pauses,
    /// The groups that the next `settle` must cover. It may contain duplicates.
    touched: Vec<GroupId>,
    /// The messages that have passed the gate.
    sendable: Vec<Send>,
    dispatches: Vec<Dispatch>,
    /// Answers for clients that have been produced since the last `settle`.
    answers: Vec<(GroupId, Answer)>,
    /// Refusals of batches that other nodes have forwarded.
    peer_refusals: Vec<Outgoing>,
    /// Counts the refused batches of native clients.
    pub count_native_refusal: Option<forwarded::CountRefusal>,
    /// Requests of native clients that go straight to the store, without being ordered.
    native_requests: Vec<Decided>,
    /// The ticket of the last record that was passed to the driver.
    last_ticket: Ticket,
    /// How many messages were dropped because the disk or the gate was full.
    messages_dropped: u64,
    /// How many more bytes the log can take. It is `u64::MAX` while the disk is not full.
    log_space: u64,
    /// Whether this node may lead. It is false while an operator has drained the node.
    is_eligible: bool,
    /// When a repeated drain may begin new attempts to transfer leadership.
    yield_again_at: Instant,
    /// The groups whose files are damaged. They stay suspended across a change of era.
    suspended: SortedSet<GroupId>,
    /// The number of the last marker that this shard has sent. A marker is an entry without commands, for a
    /// compaction or to advance the log's time.
    markers: u64,
}

impl<E: ProtocolExt> Shard<E> {
    /// Creates a shard without groups.
    pub fn new(options: Options) -> Shard<E> {
        Shard {
            options,
            times: None,
            replicas: SortedMap::new(),
            eras: SortedMap::new(),
            outbox: Outbox::default(),
            offload: None,
            gate: Gate::default(),
            resend_to: NodeSet::default(),
            connected: None,
            awake: SortedSet::new(),
            writing: SortedSet::new(),
            durable: Ticket::ZERO,
            settled: Vec::new(),
            past_timings: Timings::default(),
            majority_time: None,
            clock_ceiling: None,
            read_policy: ReadPolicy::default(),
            deadlines: Deadlines::default(),
            pauses: Default::default(),
            touched: Vec::new(),
            sendable: Vec::new(),
            dispatches: Vec::new(),
            answers: Vec::new(),
            peer_refusals: Vec::new(),
            count_native_refusal: None,
            native_requests: Vec::new(),
            last_ticket: Ticket::ZERO,
            messages_dropped: 0,
            log_space: u64::MAX,
            is_eligible: true,
            yield_again_at: Instant::ZERO,
            markers: 0,
            suspended: SortedSet::new(),
            may_share_bodies: true,
        }
    }

    /// Sets the time limits of the groups that are added later.
    pub fn set_times(&mut self, times: Times) {
        self.times = Some(times);
    }

    /// Suspends these groups, so that they get no input once they are added.
    pub fn suspend(&mut self, groups: impl Iterator<Item = GroupId>) {
        self.suspended.extend(groups);
    }

    /// Makes the groups that are added later run their expensive computations on another thread.
    pub fn set_offload(&mut self, offload: Option<Offload>) {
        self.offload = offload;
    }
    /// Passes completed computations back to their cores, and returns how many there were.
    pub(super) fn take_results(&mut self) -> usize {
        let mut count = 0;
        while let Some((group, task)) = self.offload.as_mut().and_then(Offload::next_result) {
            let tasks = self.replicas.get_mut(&group).and_then(|replica| replica.engine.tasks());
            tasks.expect("this core queued the task").complete(task);
            self.touched.push(group);
            count += 1;
        }
        count
    }

    /// Adds a group, whose core must already have been recovered from the log.
    pub fn add(&mut self, group: GroupId, engine: E) {
        self.add_with(group, engine, self.options.members, self.options.guards.memory_max);
    }
    /// Like `add`, for a group with its own initial members and memory quota.
    pub fn add_with(&mut self, group: GroupId, engine: E, members: NodeSet, memory_max: u64) {
        let (route, reads) = match self.times.as_ref().map(|times| times.waits(engine.capabilities())) {
            Some((write_wait, answer_within)) => group::waits(write_wait, answer_within),
            None => (self.options.route, self.options.reads),
        };
        let route = group::route(self.origin(), route, engine.capabilities(), self.times.is_some());
        let mut replica =
            GroupReplica::new(engine, route, reads, Guards { memory_max, ..self.options.guards });
        replica.initial_members = members;
        replica.is_suspended = self.suspended.contains(&group);
        replica.modes.has_leases =
            self.read_policy.promises_since.is_some_and(|at| replica.engine.allow_leases(at));
        if self.is_low_on_space() {
            replica.engine.set_log_space(LogSpace::None);
        }
        replica.engine.set_eligible(self.is_eligible);
        if let Some(tasks) = replica.engine.tasks()
            && self.offload.is_some()
        {
            tasks.offload();
        }
        let replaced = self.replicas.insert(group, Box::new(replica));
        assert!(replaced.is_none(), "group {group} is hosted twice");
        self.touched.push(group);
    }
    /// Drops a group permanently: fails its outstanding requests and logs the drop. Its snapshots may be deleted once the returned ticket
    /// is durable. The group need not be hosted here.
    pub fn drop_group(&mut self, group: GroupId) -> Ticket {
        if let Some(mut replica) = self.replicas.remove(&group) {
            let write = |(sequence, why)| (group, Answer::WriteFailed { sequence, why });
            self.answers.extend(replica.route.abandon().map(write));
            let read = |id| (group, Answer::ReadFailed { id, why: Failure::NoGroup });
            self.answers.extend(replica.reads.abandon().chain(replica.modes.abandon()).map(read));
            replica.fold_timings(&mut self.past_timings);
        }
        if let Some(offload) = &mut self.offload {
            offload.forget(group);
        }
        self.awake.remove(&group);
        self.writing.remove(&group);
        self.deadlines.set(group, None);
        self.outbox.append(Record::Drop { group: self.log_id(group) })
    }
    /// Logs a new version of the catalog. Call it before adding the groups that are new in it.
    pub fn log_catalog(&mut self, body: Body) -> Ticket {
        self.outbox.append(Record::Catalog { body })
    }
    /// Tells every group which peers are connected, and returns whether that has changed. Groups quiesce only after the first call.
    pub fn links(&mut self, now: Instant, linked: NodeSet) -> bool {
        let has_changed = self.connected.replace(linked) != Some(linked);
        if has_changed {
            self.step_all(now, |_, _| Some(Input::Links { linked }));
        }
        has_changed
    }
    /// Allows lease reads, given that the rates of the nodes' clocks differ by at most `drift_percent`.
    /// Staleness bounds allow for the same drift. Call it before the first input. A node that has called it
    /// once must do so after every restart, to keep the promises that it may have made before.
    pub fn allow_leases(&mut self, now: Instant, drift_percent: u8) {
        assert!(drift_percent < 100);
        self.read_policy.promises_since = Some(now);
        self.read_policy.may_lease = true;
        self.read_policy.drift_percent = drift_percent;
        for replica in self.replicas.values_mut() {
            replica.modes.has_leases = replica.engine.allow_leases(now);
        }
    }
    /// Call it once a second. A group that never quiesces refreshes its read index now, and a few others do with their next write.
    pub(super) fn refresh_read_indexes(&mut self, now: Instant) {
        self.read_policy.refreshes = REFRESHES_MAX;
        if self.connected.is_none()
            && let Some(replica) = self.replicas.get_mut(&GROUP_ONE)
            && replica.refresh_read_index(now, REFRESH_AFTER / 2)
        {
            self.touched.push(GROUP_ONE);
        }
    }
    /// The origin with which this shard labels its batches: node, front end and incarnation.
    pub(super) fn origin(&self) -> Origin {
        Origin { node: self.options.me, lane: self.options.lane, boot: self.options.boot }
    }
    /// The groups that are not quiescent.
    pub fn awake(&self) -> impl ExactSizeIterator<Item = GroupId> {
        self.awake.iter().copied()
    }
    /// The groups whose state the last `settle` may have changed.
    pub fn settled(&self) -> &[GroupId] {
        &self.settled
    }

    /// Returns the group's replica, if this shard hosts it.
    pub fn replica(&self, group: GroupId) -> Option<&GroupReplica<E>> {
        self.replicas.get(&group).map(Box::as_ref)
    }
    /// Returns the group's current members.
    pub(super) fn members(&self, group: GroupId) -> NodeSet {
        self.replica(group).map_or(self.options.members, GroupReplica::members)
    }
    /// Submits a reconfiguration request. The operator's signature authorizes it, so the core gets it ordered whichever replica leads.
    pub fn reconfigure(&mut self, now: Instant, clock: Stamp, group: GroupId, batch: Batch) {
        let from = self.options.me;
        self.update_clock(now, clock, group);
        self.step(now, group, Input::Request { from, batch });
    }
    /// Sends this node's vote for a feature level to the leader, unless it is committed. The caller repeats it.
    pub(super) fn vote(&mut self, group: GroupId, vote: Vote) {
        if let Some(replica) = self.replicas.get_mut(&group).filter(|replica| replica.voted != Some(vote)) {
            replica.vote = Some(vote);
            self.touched.push(group);
        }
    }
    /// Gives the group's core a further signing key of this node, which it uses once the group's membership lists that key.
    pub(crate) fn hold(&mut self, group: GroupId, key: SigningKey) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.engine.hold(key);
        }
    }
    /// Iterates over the shard's replicas, with their group ids.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (GroupId, &GroupReplica<E>)> {
        self.replicas.iter().map(|(group, replica)| (*group, &**replica))
    }
    /// When the driver must call `settle` even if no input has arrived.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }
    /// Whether the group can accept more requests from the front end.
    pub fn has_space(&self, group: GroupId) -> bool {
        self.replicas
            .get(&group)
            .is_some_and(|it| it.route.has_space() && it.reads.has_space() && it.modes.has_space())
    }
    /// Whether no batch of this node's clients is outstanding.
    pub(crate) fn is_quiet(&self) -> bool {
        self.replicas.values().all(|s| s.route.is_empty())
    }
    /// How many messages wait in the gate for their records to become durable.
    pub fn held(&self) -> usize {
        self.gate.len()
    }

    /// Processes an authenticated message from a peer.
    pub fn receive(&mut self, now: Instant, clock: Stamp, opened: Opened) {
        let Opened { from, group, message, checks, .. } = opened;
        if self.suspended.contains(&group) {
            return;
        }
        self.update_clock(now, clock, group);
        if !checks.is_empty()
            && let Some(replica) = self.replicas.get_mut(&group)
        {
            replica.engine.checked(checks);
        }
        match message {
            Message::Forward(message) => self.on_forwarded(now, clock, from, group, message),
            // The message is dropped as if the network had lost it. The sender repeats it, and it is accepted once the disk has space or
            // has caught up. Heartbeats and votes are still processed, so this replica neither loses its leader nor disturbs the others.
            message if (self.is_low_on_space() || self.gate.is_full()) && message.needs_log_space() => {
                self.messages_dropped += 1
            }
            message => self.step(now, group, Input::Receive { from, message }),
        }
    }

    /// Submits a request from this node's clients.
    pub fn submit(&mut self, now: Instant, group: GroupId, request: Demand) {
        let is_low = self.is_low_on_space();
        let Some(replica) = self.replicas.get_mut(&group) else {
            return self.refuse(group, request, Failure::NoGroup);
        };
        if self.connected.is_some() && !allows_stale(&request) && replica.needs_wake() {
            self.outbox.enter(group);
            replica.step(now, Input::Wake, &mut self.outbox);
        }
        match request {
            Demand::Group(_) => unreachable!("the caller removes selectors"),
            // If the disk is full, this node could not log and apply the write, so it could never answer it.
            // The check cannot be left to the leader, because PBFT does not tell its primary how much a batch
            // adds.
            Demand::Write { sequence, ref body, growth, .. }
                if is_low || replica.lacks_space_for(self.log_space, growth, body.bytes()) =>
            {
                self.answers.push((group, Answer::WriteFailed { sequence, why: Failure::DiskFull }));
            }
            Demand::Write { sequence, body, growth, .. } => replica.route.submit(now, sequence, body, growth),
            Demand::Read { id, body } => replica.reads.submit(now, id, body),
            Demand::ReadAs { id, body, mode } => replica.submit_read(now, id, body, mode),
        }
        self.touched.push(group);
    }

    /// Fails a request without submitting it.
    pub(super) fn refuse(&mut self, group: GroupId, request: Demand, why: Failure) {
        match request {
            Demand::Write { sequence, .. } => {
                self.answers.push((group, Answer::WriteFailed { sequence, why }))
            }
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => {
                self.answers.push((group, Answer::ReadFailed { id, why }))
            }
            Demand::Group(_) => (),
        }
    }

    /// Sets how many more bytes the log can take, which is `u64::MAX` while the disk is not full. A replica that is low on space accepts no
    /// entries, and transfers leadership to one that does.
    pub(crate) fn set_log_space(&mut self, bytes: u64) {
        let was_low = self.is_low_on_space();
        self.log_space = bytes;
        let is_low = self.is_low_on_space();
        let is_unlimited = bytes == u64::MAX;
        if was_low != is_low || is_unlimited {
            for (&group, replica) in &mut self.replicas {
                replica.engine.set_log_space(if is_low { LogSpace::None } else { LogSpace::Enough });
                self.touched.push(group);
            }
        }
    }
    /// How many messages were dropped because the disk or the gate was full.
    pub(crate) fn dropped_messages(&self) -> u64 {
        self.messages_dropped
    }
    fn is_low_on_space(&self) -> bool {
        self.log_space < LOG_RESERVE
    }

    /// Reports that every record up to and including `ticket` is on stable storage.
    pub fn durable(&mut self, now: Instant, ticket: Ticket) {
        self.gate.open(ticket, &mut self.sendable);
        self.durable = ticket;
        self.touched.extend(&self.writing);
        self.touched.sort_unstable();
        self.touched.dedup();
        for &group in &self.touched {
            if let Some(replica) = self.replicas.get_mut(&group) {
                self.outbox.enter(group);
                replica.step(now, Input::Durable { ticket }, &mut self.outbox);
            }
        }
        if !self.gate.is_full() {
            for peer in std::mem::take(&mut self.resend_to).iter() {
                self.resend(now, peer);
            }
        }
    }

    /// Reports that the store has applied all entries up to `slot`, holds `memory` logical bytes, and next expires a key at `due`.
    pub fn applied(&mut self, now: Instant, group: GroupId, slot: Slot, memory: u64, due: Option<Stamp>) {
        place::enter_slot(group, slot);
        let Some(replica) = self.replicas.get_mut(&group).filter(|replica| replica.era.has(slot)) else {
            return;
        };
        replica.applied(slot);
        replica.store_busy_since = None;
        replica.set_store_status(memory, due);
        self.step(now, group, Input::Applied { slot });
    }

    /// Passes a state digest to the core that requested it.
    pub fn digested(&mut self, now: Instant, digested: Digested) {
        let Digested { group, slot, digest } = digested;
        self.step_at(now, group, slot, Input::Digested { slot, digest });
    }

    /// Passes the result of a disk read to the core that requested it.
    pub fn fetched(&mut self, now: Instant, group: GroupId, job: JobId, found: Fetched) {
        match found {
            Fetched::Chunk { slot, .. } => self.step_at(now, group, slot, Input::Fetched { job, found }),
            _ => self.step(now, group, Input::Fetched { job, found }),
        }
    }

    /// Reports that a snapshot of the local store is durable.
    pub fn snapshotted(&mut self, now: Instant, id: SnapshotId, bytes: u64) {
        self.step_at(now, id.group, id.slot, Input::Snapshotted { slot: id.slot, bytes });
    }

    /// Reports that the leader's snapshot has replaced the store's state. It covers this front end's batches up to `sequence`.
    pub fn installed(&mut self, now: Instant, id: SnapshotId, bytes: u64, meta: SnapshotMeta, sequence: u64) {
        if let Some(replica) = self.replicas.get_mut(&id.group) {
            replica.is_forked |= !replica.route.may_have_made(sequence, None);
            replica.route.settle(sequence);
        }
        let SnapshotId { slot, term, stamp, .. } = id;
        self.step_at(now, id.group, slot, Input::Installed { slot, term, stamp, bytes, meta });
    }

    /// Reports that the transfer of the leader's snapshot must resume at the byte offset `next`.
    pub(crate) fn rewound(&mut self, now: Instant, id: SnapshotId, next: u64) {
        self.step(now, id.group, Input::Rewound { slot: id.slot, next });
    }

    /// Reports which ranges the transfer of a certified state needs next.
    pub fn wanted(&mut self, now: Instant, id: SnapshotId, ranges: Body) {
        self.step(now, id.group, Input::Wanted { slot: id.slot, ranges });
    }

    /// Reports that the data received for a certified state does not match its certified digest.
    pub fn poisoned(&mut self, now: Instant, id: SnapshotId) {
        self.step(now, id.group, Input::Poisoned { slot: id.slot });
    }

    /// Reports that messages to `peer` may have been lost.
    pub fn lost(&mut self, now: Instant, peer: NodeId) {
        for replica in self.replicas.values_mut() {
            replica.route.lost(peer);
        }
        self.touched.extend(self.replicas.keys());
        if self.gate.is_full() {
            // Resent messages would wait for the disk too, and a flapping connection would add more of them without limit.
            self.resend_to.insert(peer);
        } else {
            self.resend(now, peer);
        }
    }
    fn resend(&mut self, now: Instant, peer: NodeId) {
        self.step_all(now, |group, replica| {
            (group == GROUP_ONE || replica.members().contains(peer)).then_some(Input::Lost { peer })
        });
    }
    fn step_all(
        &mut self,
        now: Instant,
        input: impl Fn(GroupId, &GroupReplica<E>) -> Option<Input<Message>>,
    ) {
        for (&group, replica) in &mut self.replicas {
            let Some(input) = input(group, replica) else { continue };
            self.outbox.enter(group);
            replica.step(now, input, &mut self.outbox);
            self.touched.push(group);
        }
    }

    /// Begins a graceful shutdown: transfers leadership, and fails the batches that have certainly not been appended.
    pub fn drain(&mut self, now: Instant) {
        let mut failed = Vec::new();
        for (&group, replica) in &mut self.replicas {
            self.outbox.enter(group);
            replica.step(now, Input::Drain, &mut self.outbox);
            replica.route.drain(&mut failed);
            self.answers.extend(
                failed.drain(..).map(|(sequence, why)| (group, Answer::WriteFailed { sequence, why })),
            );
            self.touched.push(group);
        }
    }

    /// Replaces a group's election or view-change timeout (see [`ProtocolExt::set_timeout`]).
    pub fn set_timeout(&mut self, group: GroupId, timeout: std::time::Duration) {
        if let Some(replica) = self.replicas.get_mut(&group).filter(|replica| replica.timeout != timeout) {
            replica.timeout = timeout;
            replica.engine.set_timeout(timeout);
        }
    }
    pub(super) fn take_failed_primaries(&mut self, group: GroupId) -> NodeSet {
        self.replicas
            .get_mut(&group)
            .map(|replica| replica.engine.take_failed_primaries())
            .unwrap_or_default()
    }

    /// Ends the turn: fires the timeouts that are due, settles each group that had an input, and appends all output to `effects`.
    pub fn settle(&mut self, now: Instant, clock: Stamp, effects: &mut Effects) {
        self.settle_with(now, clock, &mut || (now, Instant::ZERO), effects);
    }
    /// Like `settle`, for a driver whose `now` may be older than the turn's inputs. `fresh` reads the clock
    /// again, for leases and staleness bounds.
    pub(super) fn settle_with(
        &mut self,
        now: Instant,
        clock: Stamp,
        fresh: FreshClock,
        effects: &mut Effects,
    ) {
        for _ in 0..TIMEOUTS_PER_TURN {
            let Some(group) = self.deadlines.pop_due(now) else { break };
            self.time_out(now, clock, group);
        }
        self.touched.sort_unstable();
        self.touched.dedup();
        let touched = std::mem::take(&mut self.touched);
        for &group in &touched {
            self.settle_group(now, clock, group, fresh, effects);
        }
        self.touched = std::mem::replace(&mut self.settled, touched);
        self.touched.clear();
        self.collect_effects(effects);
    }

    /// The ticket of the last record that was passed to the driver.
    pub(crate) fn handed(&self) -> Ticket {
        self.last_ticket
    }

    /// Panics if an invariant does not hold.
    pub fn check(&self) {
        self.replicas.values().for_each(|replica| replica.check());
    }

    fn step(&mut self, now: Instant, group: GroupId, input: Input<Message>) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            self.outbox.enter(group);
            replica.step(now, input, &mut self.outbox);
            self.touched.push(group);
        }
    }

    /// Gives the core an input about the state at `slot`, unless that slot belongs to another era.
    fn step_at(&mut self, now: Instant, group: GroupId, slot: Slot, input: Input<Message>) {
        if self.replicas.get(&group).is_some_and(|replica| replica.era.has(slot)) {
            self.step(now, group, input);
        }
    }

    /// Gives the wall clock to a core that validates timestamps or appends to a log of its own. Packets from the store carry no time, so a
    /// zero clock is not passed to an eventual core.
    fn update_clock(&mut self, now: Instant, clock: Stamp, group: GroupId) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if replica.capabilities.is_byzantine() {
            self.outbox.enter(group);
            replica.step(now, Input::Clock { clock }, &mut self.outbox);
        } else if replica.capabilities.is_eventual() && clock != Stamp::ZERO {
            self.outbox.enter(group);
            replica.set_time(now, self.majority_time.unwrap_or(clock), self.clock_ceiling, &mut self.outbox);
        }
    }

    fn time_out(&mut self, now: Instant, clock: Stamp, group: GroupId) {
        self.touched.push(group);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if replica.engine.deadline().is_some_and(|at| at <= now) {
            self.outbox.enter(group);
            replica.step(now, Input::Timeout, &mut self.outbox);
        }
        if replica.excused_until <= now {
            let mut failed = Vec::new();
            replica.route.expire(now, &mut failed);
            self.answers.extend(
                failed.drain(..).map(|(sequence, why)| (group, Answer::WriteFailed { sequence, why })),
            );
            replica.reads.expire(now, &mut failed);
            replica.modes.expire(now, &mut failed);
            self.answers.extend(failed.drain(..).map(|(id, why)| (group, Answer::ReadFailed { id, why })));
        }
        if replica.wants_timestamp(now, replica.clock(clock, self.majority_time)) {
            replica.note_timestamp_attempt(now);
            // An empty batch only advances the log's time. If the core refuses it, this replica no longer leads, and the next leader will
            // propose one.
            let _ = self.propose(now, clock, group, Batch::default());
        }
    }

    /// Ends the turn for one group: dispatches its batches, requests read indexes, lets the core produce its
    /// output, delivers commits and reads, and updates the group's deadline.
    fn settle_group(
        &mut self,
        now: Instant,
        clock: Stamp,
        group: GroupId,
        fresh: FreshClock,
        effects: &mut Effects,
    ) {
        self.dispatch(now, clock, group, effects);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        self.outbox.enter(group);
        if let Some(linked) = self.connected
            && !replica.knows_links
        {
            replica.knows_links = true;
            replica.step(now, Input::Links { linked }, &mut self.outbox);
        }
        if replica.capabilities.is_eventual() {
            replica.set_time(now, self.majority_time.unwrap_or(clock), self.clock_ceiling, &mut self.outbox);
        }
        let may_lease = self.read_policy.may_lease;
        self.read_policy.may_lease &= replica.era.allows_leases();
        replica.ask_for_reads(now, &mut self.read_policy, fresh, &mut self.outbox);
        self.read_policy.may_lease = may_lease;
        replica.settle(now, &mut self.outbox);
        replica.announce_to_coordinators(now, &mut self.outbox);
        if self.pauses.is_store_apart {
            replica.follow_store_pause(now);
        } else {
            self.pauses.is_imminent |= replica.announce_long_entries(now, &mut self.outbox);
        }
        if let Some(offload) = &mut self.offload
            && let Some(tasks) = replica.engine.tasks()
        {
            offload.submit(group, tasks);
        }
        replica.time_trips(now);
        let mut output = std::mem::take(&mut replica.output);
        replica.deliver(now, clock, group, &mut output, effects);
        replica.output = output;
        if group != GROUP_ONE {
            replica.note_backlog();
        }
        replica.serve_reads(now, group, &mut self.read_policy, &mut effects.decided, &mut self.answers);
        replica.serve_routed_reads(group, &self.read_policy, fresh, &mut effects.decided);
        // Leadership may have changed in this turn. Waiting requests go to the new leader in the next turn, which is due at once.
        replica.follow();
        self.deadlines.set(group, replica.deadline(now, replica.clock(clock, self.majority_time)));
        // A Byzantine-tolerant core holds back its own votes until all earlier records are durable, whichever group wrote them.
        let may_wait =
            group == GROUP_ONE || replica.capabilities.is_byzantine() || self.durable < replica.last_ticket;
        if may_wait && !replica.engine.is_quiescent() {
            self.writing.insert(group);
        } else {
            self.writing.remove(&group);
        }
        if !replica.engine.is_quiescent() {
            self.awake.insert(group);
        } else if self.awake.remove(&group) && group != GROUP_ONE {
            replica.fold_timings(&mut self.past_timings);
        }
    }
}
