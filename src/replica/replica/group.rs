//! [`GroupReplica`]: one group's state in a shard. It holds the protocol core, this node's pending writes (the *route*) and reads, and the limits that a leader enforces.
//!
//! A batch's *origin* is the front end that submitted it, and its *growth* is the most that it can add to the
//! store. A *ticket* is the sequence number of a log write. An *era* is the period in which the group runs
//! one protocol, and ends at its *stop slot*.

use super::log_time::LogTime;
use super::read_modes::ReadModes;
use super::reads::{self, Reads};
use super::round_trips::Trips;
use super::route::{self, Route};
use super::shard::ReplicaEra;
use super::shard::markers::Markers;
use super::timings::{self, Timings};
use super::window::Window;
use crate::groups::disk;
use hdrhistogram::Histogram;
use quorate_consensus::{
    Capabilities, Commit, DigestAt, Input, Outbox, ProtocolExt, ReadAt, ReadOrdering, Submission,
};
use quorate_core::base::{Instant, NodeId, NodeSet, Origin, Slot, Stamp, Ticket};
use quorate_core::wire::forward::Refusal;
use quorate_core::wire::level::Vote;
use quorate_core::wire::{Batch, Message};
use std::collections::VecDeque;
use std::time::Duration;

/// The space that the log reserves when its disk is full. Votes, compaction points and durability markers
/// must still fit, and the end of a segment may be unusable.
pub(crate) const LOG_RESERVE: u64 = 1 << 20;

/// The most bytes that an entry takes in the log besides its body, if it is written in a batch of its own.
const ENTRY_COST: u64 = 2 * quorate_runtime::io::driver::ALIGN as u64;

/// With less free log space than this, a batch that adds data is refused.
pub const LOG_SPACE_MIN: u64 = LOG_RESERVE + quorate_core::limits::BATCH_BYTES_MAX as u64 + ENTRY_COST;
const _: () = assert!(disk::SHORT_DISK_LOG_SPACE < LOG_SPACE_MIN);

/// The target queueing delay in protocols whose backups monitor the primary's latency. They complain at twice
/// this delay.
const MONITORED_DELAY: Duration = Duration::from_millis(25);
/// In those protocols the primary throttles an origin that has more than 64 batches outstanding. This limit
/// is lower, because each read-index request counts as a batch too, and some batches are resent.
const MONITORED_BATCHES_MAX: usize = 44;
/// The limit on outstanding read-index requests in those protocols.
const MONITORED_ROUNDS_MAX: u64 = 8;

fn is_monitored(protocol: Capabilities) -> bool {
    protocol.is_byzantine() && !protocol.is_asynchronous()
}

/// The limits that a group's leader enforces.
#[derive(Clone, Copy, Debug)]
pub struct Guards {
    /// The store's memory bound in logical bytes; 0 for none.
    pub memory_max: u64,
    /// The most bytes of entry bodies that are appended but not yet applied.
    pub unapplied_bytes_max: usize,
    /// The minimum time between two empty entries that are proposed to expire keys.
    pub expiry_pause: Duration,
}

impl Default for Guards {
    fn default() -> Guards {
        Guards { memory_max: 0, unapplied_bytes_max: 256 << 20, expiry_pause: Duration::from_millis(100) }
    }
}

/// An entry that this leader appended and the store has not yet applied.
struct Proposed {
    slot: Slot,
    growth: u64,
    bytes: usize,
    at: Instant,
}

/// The part of a core's output that its `GroupReplica` processes. The outbox is shared by all groups, so this
/// is moved out of it after each step.
#[derive(Default)]
pub(super) struct Output {
    pub commits: Vec<Commit>,
    pub digests: Vec<DigestAt>,
    pub reads: Vec<ReadAt>,
    pub refusals: Vec<quorate_consensus::Refusal>,
}

impl Output {
    #[inline]
    fn take(&mut self, out: &mut Outbox) {
        self.commits.append(&mut out.commits);
        self.digests.append(&mut out.digests);
        self.reads.append(&mut out.reads);
        self.refusals.append(&mut out.refuse);
    }
}

/// One group's replica in a shard.
pub struct GroupReplica<E> {
    /// The protocol core.
    pub engine: E,
    /// What the core's protocol declares about itself.
    pub(super) capabilities: Capabilities,
    /// The members, unless the core tracks them.
    pub(super) initial_members: NodeSet,
    /// Whether the core has received `Input::Links`.
    pub(super) knows_links: bool,
    pub(super) output: Output,
    /// The ticket of the core's newest record.
    pub(super) last_ticket: Ticket,
    pub(super) route: Route,
    /// The linearizable reads.
    pub(super) reads: Reads,
    /// The reads in other modes.
    pub(super) modes: ReadModes,
    pub(super) guards: Guards,
    leader: Option<NodeId>,
    /// Under `Submission::LeaderThenAll`, the view that `leader` leads. One view may end and the next begin
    /// within a turn.
    view: u64,
    /// Invariant: slots are increasing.
    proposed: VecDeque<Proposed>,
    /// How many of `proposed` are committed.
    committed: usize,
    /// The total growth of `proposed`.
    growth: u64,
    /// The total body bytes of `proposed`.
    bytes: usize,
    /// The store's last applied slot.
    pub(super) applied: Slot,
    /// The store's logical size in bytes, as last reported. `due` is its next expiry.
    pub(super) memory: u64,
    due: Option<Stamp>,
    last_append: Instant,
    /// No request times out before this instant, because the shard's thread has just been paused
    /// (`shard::pauses`).
    pub(super) excused_until: Instant,
    /// Since when a store on another thread has had entries and applied none. Tracked only in
    /// Byzantine-tolerant groups.
    pub(super) store_busy_since: Option<Instant>,
    pub(super) contention: super::shard::contention::Contention,
    /// Nanoseconds from the proposal of an entry to its commit, at the leader.
    pub quorum: Histogram<u64>,
    /// Times the round trips of appends to the followers.
    trips: Trips,
    /// The source of timestamps for new entries.
    pub(super) time: LogTime,
    /// `time` follows the entries from this slot on. An eventual log may replay timestamps that it has since
    /// revoked.
    pub(super) timed_from: Slot,
    /// This node's vote for a feature level, while it waits to be sent.
    pub(super) vote: Option<Vote>,
    /// This node's last committed vote for a feature level.
    pub(super) voted: Option<Vote>,
    /// This node's votes on memory and disk space, while they wait to be sent. There is at most one per lane.
    pub(super) resource_votes: Vec<Batch>,
    /// Whether the replica's files are damaged, so that its core gets no input (`groups::damage`).
    pub(super) is_suspended: bool,
    /// The members that are low on disk space.
    pub(super) short_members: NodeSet,
    /// The entries without commands that this node has yet to submit, for compaction or to advance log time.
    pub(super) markers: Markers,
    /// Whether the log holds a batch of this incarnation that this process did not create, which means that
    /// the process was resumed from a memory snapshot.
    pub(super) is_forked: bool,
    pub(super) era: ReplicaEra,
    /// The stale reads that non-members have sent to this replica.
    pub(super) routed: super::routed_reads::RoutedReads,
    /// The timeout that adaptation has given the core; zero for none.
    pub(super) timeout: Duration,
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// Creates a replica for `engine`. `route` carries this node's batches.
    pub(crate) fn new(engine: E, route: Route, reads: reads::Options, guards: Guards) -> GroupReplica<E> {
        let mut linearizable = Reads::new(reads);
        if is_monitored(engine.capabilities()) {
            linearizable.rounds_max = MONITORED_ROUNDS_MAX;
        }
        GroupReplica {
            capabilities: engine.capabilities(),
            modes: ReadModes::new(reads, engine.last()),
            timed_from: if engine.capabilities().is_eventual() { engine.last() } else { Slot::ZERO },
            engine,
            route,
            reads: linearizable,
            guards,
            leader: None,
            view: 0,
            proposed: VecDeque::new(),
            committed: 0,
            growth: 0,
            bytes: 0,
            applied: Slot::ZERO,
            memory: 0,
            due: None,
            last_append: Instant::ZERO,
            excused_until: Instant::ZERO,
            store_busy_since: None,
            contention: Default::default(),
            quorum: timings::unallocated(),
            initial_members: NodeSet::default(),
            knows_links: false,
            output: Output::default(),
            last_ticket: Ticket::ZERO,
            trips: Trips::new(),
            time: LogTime::default(),
            vote: None,
            voted: None,
            resource_votes: Vec::new(),
            short_members: NodeSet::default(),
            is_suspended: false,
            markers: Markers::default(),
            is_forked: false,
            era: ReplicaEra::new(0),
            routed: Default::default(),
            timeout: Duration::ZERO,
        }
    }

    /// Takes over this node's requests from the replica of the previous era. Requests that the old core has
    /// not answered are submitted again.
    pub(super) fn take_requests_of(&mut self, earlier: GroupReplica<E>) {
        self.route.take_over(earlier.route);
        self.reads.take_over(earlier.reads);
        self.modes.take_over(earlier.modes);
        self.reads.follow();
        self.modes.follow();
        // A vote after the stop slot had no effect, so `voted` is not carried over.
        self.time = earlier.time;
    }

    /// Gives the core one input. The caller must have selected this group in `out`.
    #[inline]
    pub(super) fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        let before = out.last_ticket();
        if !self.is_suspended {
            self.engine.step(now, input, out);
        }
        self.take_output(before, out);
    }
    /// Like `step`, for `ProtocolExt::share_body`.
    pub(super) fn share_body(&mut self, now: Instant, batch: &Batch, out: &mut Outbox) {
        let before = out.last_ticket();
        if !self.is_suspended {
            self.engine.share_body(now, batch, out);
        }
        self.take_output(before, out);
    }
    /// Ends the core's turn.
    pub(super) fn settle(&mut self, now: Instant, out: &mut Outbox) {
        let before = out.last_ticket();
        if !self.is_suspended {
            self.engine.settle(now, out);
        }
        self.take_output(before, out);
    }
    #[inline]
    fn take_output(&mut self, before: Ticket, out: &mut Outbox) {
        if before < out.last_ticket() {
            self.last_ticket = out.last_ticket();
        }
        self.output.take(out);
    }
    /// The clock for this group's timestamps. A core that validates timestamps uses the local clock, which
    /// Byzantine peers cannot influence.
    pub(super) fn clock(&self, own: Stamp, corrected: Option<Stamp>) -> Stamp {
        if self.capabilities.is_byzantine() { own } else { corrected.unwrap_or(own) }
    }
    /// Whether a request must restart the core's timers. An idle group without a leader delays its election until then.
    pub(super) fn needs_wake(&self) -> bool {
        self.engine.is_quiescent() || self.engine.leader().is_none()
    }
    /// The group's current members.
    pub(super) fn members(&self) -> NodeSet {
        self.engine.members().unwrap_or(self.initial_members)
    }
    /// Moves the latencies to `sum`, and frees the buffers that an idle group does not need.
    pub(super) fn fold_timings(&mut self, sum: &mut Timings) {
        sum.add(&self.quorum, &self.trips.nanos);
        self.quorum = timings::unallocated();
        self.trips = Trips::new();
        self.output = Output::default();
        self.proposed.shrink_to_fit();
        self.modes.stale.shrink();
    }

    /// How many write batches of this node's clients are outstanding, and how many linearizable read batches
    /// wait here.
    pub fn waiting(&self) -> (usize, usize) {
        (self.route.len(), self.reads.len())
    }

    /// Whether a retry goes to all replicas, any of which may then have the batch ordered.
    pub(super) fn rebroadcasts(&self) -> bool {
        self.capabilities.submission == Submission::LeaderThenAll
    }
    fn submits_locally(&self) -> bool {
        self.capabilities.submission == Submission::Local
    }
    /// The node that gets this node's batches, if there is one now.
    pub(super) fn proposer(&self) -> Option<NodeId> {
        if self.era.is_stopped || self.era.is_empty {
            None
        } else if self.submits_locally() {
            Some(self.route.origin().node)
        } else {
            self.leader
        }
    }
    /// Whether the local core accepts batches now.
    fn may_propose(&self) -> bool {
        (self.submits_locally() || self.engine.is_leader()) && !self.era.is_empty && !self.is_suspended
    }
    /// Whether the core can be asked for a read index now.
    pub(super) fn may_read(&self) -> bool {
        (self.capabilities.reads == ReadOrdering::Local || self.leader.is_some()) && !self.era.is_empty
    }

    /// Checks who leads. After a change, outstanding writes and reads are submitted again.
    pub(super) fn follow(&mut self) {
        let leader = self.engine.leader();
        let view = if self.rebroadcasts() { self.engine.standing().term } else { 0 };
        if self.view != view {
            // Proposals of the previous view may have been discarded.
            self.view = view;
            self.leader = None;
            self.route.follow(None);
            self.trips.clear();
            self.forget_proposed();
        }
        if self.leader != leader {
            self.leader = leader;
            self.reads.follow();
            self.modes.follow();
        }
        self.route.follow(self.proposer());
        if self.engine.is_leader() {
            return;
        }
        self.trips.clear();
        if !self.proposed.is_empty() {
            self.forget_proposed();
        }
    }

    fn forget_proposed(&mut self) {
        self.proposed.clear();
        self.committed = 0;
        self.growth = 0;
        self.bytes = 0;
    }

    /// Checks whether this replica may propose the batch, given `log_space` free bytes in the log.
    pub(super) fn admit(&self, batch: &Batch, log_space: u64) -> Result<(), Refusal> {
        if !self.may_propose() {
            return Err(Refusal::NotLeader);
        }
        let memory = self.memory.saturating_add(self.growth).saturating_add(batch.growth);
        // Only a single trusted leader enforces the memory limit here. Otherwise each store enforces it
        // itself (`Entry::memory_mib_max`).
        let is_guarded = 0 < self.guards.memory_max && self.capabilities.submission == Submission::Leader;
        if is_guarded && 0 < batch.growth && self.guards.memory_max < memory {
            return Err(Refusal::OutOfMemory);
        }
        let (bytes, batches) = if self.submits_locally() {
            (self.route.bytes(), self.route.len())
        } else {
            (self.bytes, self.proposed.len())
        };
        let in_flight_bytes = bytes as u64 + batches as u64 * ENTRY_COST;
        if log_space < LOG_RESERVE + in_flight_bytes + batch.body.len() as u64 + ENTRY_COST
            || self.lacks_space_for(log_space, batch.growth, batch.body.bytes())
        {
            return Err(Refusal::DiskFull);
        }
        if 0 < self.bytes && self.guards.unapplied_bytes_max < self.bytes + batch.body.len() {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Records that the core has accepted a proposal.
    pub(super) fn appended(&mut self, now: Instant, growth: u64, bytes: usize) {
        self.last_append = now;
        // A local proposal has no slot until it is decided. The route limits how many are outstanding.
        if self.submits_locally() {
            return;
        }
        let slot = self.engine.last();
        // A leader that was deposed and re-elected may reuse the slots of its discarded proposals.
        while self.proposed.back().is_some_and(|p| slot <= p.slot)
            && let Some(void) = self.proposed.pop_back()
        {
            self.trips.clear();
            self.growth = self.growth.saturating_sub(void.growth);
            self.bytes -= void.bytes;
            self.committed = self.committed.min(self.proposed.len());
        }
        self.proposed.push_back(Proposed { slot, growth, bytes, at: now });
        self.growth = self.growth.saturating_add(growth);
        self.bytes += bytes;
        // Byzantine-tolerant backups report their progress only periodically, which says nothing about a round trip.
        if !self.capabilities.is_byzantine() {
            self.trips.record_sent(slot, now);
        }
    }

    /// Nanoseconds from sending an append to a follower's acknowledgement, at the leader.
    pub(crate) fn trips(&self) -> &Histogram<u64> {
        &self.trips.nanos
    }
    /// Records the round-trip times of new acknowledgements. Called after a settle.
    pub(super) fn time_trips(&mut self, now: Instant) {
        if !self.trips.is_empty() {
            let followers = self.engine.followers();
            self.trips.observe(now, followers.into_iter().map(|f| (f.id, f.matched)));
        }
    }

    /// Records the commit latency of the proposals up to `slot`.
    pub(super) fn committed(&mut self, now: Instant, slot: Slot) {
        while let Some(p) = self.proposed.get(self.committed).filter(|p| p.slot <= slot) {
            timings::record(&mut self.quorum, now.since(p.at));
            self.committed += 1;
        }
    }

    /// Records the commit latency of this node's batch in a leaderless group. The batch had no slot earlier,
    /// so `committed` could not time it.
    pub(super) fn time_own_batch(&mut self, now: Instant, sequence: u64) {
        if self.submits_locally()
            && let Some(submitted) = self.route.submitted_at(sequence)
        {
            timings::record(&mut self.quorum, now.since(submitted));
        }
    }

    /// Records that the store has applied all entries up to `slot`.
    pub(super) fn applied(&mut self, slot: Slot) {
        self.applied = slot;
        while let Some(proposed) = self.proposed.pop_front_if(|proposed| proposed.slot <= slot) {
            self.growth = self.growth.saturating_sub(proposed.growth);
            self.bytes -= proposed.bytes;
            self.committed = self.committed.saturating_sub(1);
        }
    }

    /// Records the store's size and next expiry.
    pub(super) fn set_store_status(&mut self, memory: u64, due: Option<Stamp>) {
        self.memory = memory;
        self.due = due;
    }

    /// Whether an empty entry must advance log time past a due expiry, because nothing else is being written.
    pub(super) fn wants_timestamp(&self, now: Instant, clock: Stamp) -> bool {
        self.may_propose()
            && self.due.is_some_and(|due| due <= self.time.timestamp(now, clock))
            && self.guards.expiry_pause <= now.since(self.last_append)
    }

    /// In a leaderless group, starts the pause after an attempt to propose an empty entry, even if it was
    /// refused. Otherwise `wants_timestamp` would stay true, and the shard would spin for as long as it lacks
    /// a quorum.
    pub(super) fn note_timestamp_attempt(&mut self, now: Instant) {
        if self.submits_locally() {
            self.last_append = now;
        }
    }

    /// When `wants_timestamp` may become true.
    fn timestamp_deadline(&self, now: Instant, clock: Stamp) -> Option<Instant> {
        let due = self.due?;
        if !self.may_propose() {
            return None;
        }
        let at = now.after(Duration::from_millis(due.0.saturating_sub(self.time.timestamp(now, clock).0)));
        Some(at.max(self.last_append.after(self.guards.expiry_pause)))
    }

    /// The group's next deadline.
    pub(super) fn deadline(&self, now: Instant, clock: Stamp) -> Option<Instant> {
        if self.is_suspended {
            return None;
        }
        if self.markers.is_due() {
            return Some(now);
        }
        let of_core = self.engine.deadline();
        let of_reads = self.reads.deadline(self.may_read());
        let of_timestamp = self.timestamp_deadline(now, clock);
        let of_modes = self.modes.deadline(self.may_read());
        let of_requests = [self.route.deadline(), of_reads, of_modes].into_iter().flatten().min();
        [of_core, of_requests.map(|at| at.max(self.excused_until)), of_timestamp].into_iter().flatten().min()
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        self.engine.check();
        assert!(self.committed <= self.proposed.len());
        assert_eq!(self.bytes, self.proposed.iter().map(|p| p.bytes).sum::<usize>());
    }
}

/// Builds the options for routes and reads from the two client-visible timeouts.
pub fn waits(write_wait: Duration, answer_within: Duration) -> (route::Options, reads::Options) {
    let route = route::Options {
        write_wait,
        answer_within,
        retry_after: answer_within / 2,
        ..route::Options::default()
    };
    (route, reads::Options { wait: write_wait, ..reads::Options::default() })
}

/// Creates the route for a protocol, with its congestion window and retry time. `may_omit_retries` is false
/// if the caller has chosen `options.retry_after`.
pub(super) fn route(
    origin: Origin,
    options: route::Options,
    protocol: Capabilities,
    may_omit_retries: bool,
) -> Route {
    // The local core keeps a batch until it is decided, so a retry would only add load to a slow group. In a
    // Byzantine-tolerant group, a retry is still needed to share the batch again.
    let omits_retries = may_omit_retries && protocol.is_leaderless() && !protocol.is_byzantine();
    let retry_after = if omits_retries { options.answer_within } else { options.retry_after };
    let window = if is_monitored(protocol) {
        Window::new(MONITORED_DELAY, MONITORED_BATCHES_MAX)
    } else {
        Window::new(options.answer_within / 8, usize::MAX)
    };
    Route::new(origin, route::Options { retry_after, ..options })
        .with_window(window)
        .trusting_leader(!protocol.is_byzantine())
}
