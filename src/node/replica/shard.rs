//! One shard: many groups, one outbox, one log stream, one gate. This very type runs in production, fed by rings, and in the
//! simulator, fed by its queues.
//!
//! Feed it any number of facts, then call [`Shard::settle`] once: that ends the burst.

mod eras;
mod merging;
mod outbox;
mod pauses;
mod quotas;

pub(super) use eras::SeatEra;

use super::deadlines::Deadlines;
use super::gate::Gate;
use super::group::{self, Guards, LOG_RESERVE, Output, Seat};
use super::offload::Offload;
use super::read_modes::{FreshClock, REFRESH_AFTER, ReadPolicy, allows_stale};
use super::reads;
use super::route::{self, Dispatch};
use super::timings::Timings;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{
    Body, GROUP_ONE, GroupId, Instant, JobId, NodeId, NodeSet, Origin, Slot, SortedMap, SortedSet, Stamp,
    Ticket, place,
};
use quorate_core::crypto::SigningKey;
use quorate_core::protocol::outbox::Refused;
use quorate_core::protocol::{Fault, Fetched, Input, Lead, Outbox, RefusalKind, Room, Send};
use quorate_core::wire::forward::{self, Refusal};
use quorate_core::wire::hop::{
    Answer, Decided, Demand, Digested, Failure, Keep, LogFetch, Opened, Outgoing, SnapshotId, StateHead,
};
use quorate_core::wire::level::Vote;
use quorate_core::wire::sequence::Verdict;
use quorate_core::wire::{Batch, EntryKind, Message, Record};
use quorate_runtime::config::Times;

/// The most timeouts in one burst. It is well below the messages of a burst, so that an overloaded shard completes the elections that it
/// has begun before it begins more.
const TIMEOUTS_PER_BURST: usize = 32;

/// The most groups that refresh their read index without a read, per call of `refresh_read_indexes`.
const REFRESHES_MAX: usize = 16;

/// What a shard is made of.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's id.
    pub me: NodeId,
    /// All members of the groups, where a core does not say.
    pub members: NodeSet,
    /// This shard's number on its node: the lane of its front.
    pub lane: u8,
    /// This life of the node.
    pub boot: u64,
    /// The options for routing batches to the leader.
    pub route: route::Options,
    /// The options for linearizable reads.
    pub reads: reads::Options,
    /// The limits that a leader enforces.
    pub guards: Guards,
}

/// What a burst has brought: one lane a room, drained whole by the driver.
#[derive(Default, Debug, PartialEq)]
pub struct Effects {
    /// Free to leave, in order.
    pub outgoing: Vec<Outgoing>,
    /// To the log, in order, with rising tickets.
    pub records: Vec<(Ticket, Record)>,
    /// Committed entries, reads and digest requests for the store.
    pub decided: Vec<Decided>,
    /// Requests to the log to read old entries.
    pub fetches: Vec<LogFetch>,
    /// To the keeper of snapshots.
    pub keeps: Vec<Keep>,
    /// To the clients of this node. Here and in `keeps`, selectors (`wire::grouped`) enclose the values of groups other than group 1.
    pub answers: Vec<Answer>,
    /// Protocol violations by peers.
    pub faults: Vec<Fault>,
}

/// Many groups that share a core, a log stream and a gate.
pub struct Shard<E> {
    options: Options,
    /// If set, each group's time limits follow from these and its protocol, instead of from `options`.
    times: Option<Times>,
    seats: SortedMap<GroupId, Seat<E>>,
    /// The eras of the groups that have switched protocols. A dropped group stays until its last records are handed over.
    eras: SortedMap<GroupId, u32>,
    out: Outbox,
    /// Without it, each core runs its own tasks.
    offload: Option<Offload>,
    gate: Gate,
    /// Links that came up anew while the gate was full.
    unheard: NodeSet,
    /// The peers with a live link, once the host has allowed groups to quiesce.
    linked: Option<NodeSet>,
    /// The groups that were not quiescent when they were last settled.
    awake: SortedSet<GroupId>,
    /// Those of them that may wait for a write. Only they get `Input::Durable`, so a sync does not cost a step of every group.
    writing: SortedSet<GroupId>,
    durable: Ticket,
    /// The groups that the last `settle` covered.
    settled: Vec<GroupId>,
    /// The latencies of groups that have quiesced or were dropped.
    pub(super) past: Timings,
    /// The clock of a majority, while the own one disagrees with it.
    pub(super) corrected: Option<Stamp>,
    /// See `Monitor::ceiling`.
    pub(super) clock_ceiling: Option<Stamp>,
    pub(super) read_policy: ReadPolicy,
    deadlines: Deadlines,
    pub(super) pauses: pauses::Pauses,
    touched: Vec<GroupId>,
    free: Vec<Send>,
    dispatches: Vec<Dispatch>,
    /// Answers that came up between two settles.
    answers: Vec<(GroupId, Answer)>,
    /// Refusals that are to be told to other nodes.
    replies: Vec<Outgoing>,
    /// What native clients ask of the store alone.
    asked: Vec<Decided>,
    handed: Ticket,
    /// Messages that found no room.
    unroomed: u64,
    /// Bytes that the log can still take; all there are while its disk is not full.
    room: u64,
    /// False while an operator has drained this node.
    is_eligible: bool,
}

impl<E: Lead> Shard<E> {
    /// No group yet.
    pub fn new(options: Options) -> Shard<E> {
        Shard {
            options,
            times: None,
            seats: SortedMap::new(),
            eras: SortedMap::new(),
            out: Outbox::default(),
            offload: None,
            gate: Gate::default(),
            unheard: NodeSet::default(),
            linked: None,
            awake: SortedSet::new(),
            writing: SortedSet::new(),
            durable: Ticket::ZERO,
            settled: Vec::new(),
            past: Timings::default(),
            corrected: None,
            clock_ceiling: None,
            read_policy: ReadPolicy::default(),
            deadlines: Deadlines::default(),
            pauses: Default::default(),
            touched: Vec::new(),
            free: Vec::new(),
            dispatches: Vec::new(),
            answers: Vec::new(),
            replies: Vec::new(),
            asked: Vec::new(),
            handed: Ticket::ZERO,
            unroomed: 0,
            room: u64::MAX,
            is_eligible: true,
        }
    }

    /// Sets the time limits of the groups that are added later.
    pub(crate) fn set_times(&mut self, times: Times) {
        self.times = Some(times);
    }

    /// Makes the groups that are added later run their expensive computations on another thread.
    pub(crate) fn set_offload(&mut self, offload: Option<Offload>) {
        self.offload = offload;
    }
    /// Returns completed computations to their cores, and says how many.
    pub(super) fn take_results(&mut self) -> usize {
        let mut count = 0;
        while let Some((group, task)) = self.offload.as_mut().and_then(Offload::next_result) {
            let tasks = self.seats.get_mut(&group).and_then(|seat| seat.engine.tasks());
            tasks.expect("this core queued the task").complete(task);
            self.touched.push(group);
            count += 1;
        }
        count
    }

    /// Hosts a group. Its core has been recovered.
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
        let mut seat = Seat::new(engine, route, reads, Guards { memory_max, ..self.options.guards });
        seat.initial_members = members;
        seat.modes.has_leases =
            self.read_policy.promises_since.is_some_and(|at| seat.engine.allow_leases(at));
        if self.is_short() {
            seat.engine.set_room(Room::None);
        }
        seat.engine.set_eligible(self.is_eligible);
        if let Some(tasks) = seat.engine.tasks().filter(|_| self.offload.is_some()) {
            tasks.offload();
        }
        let replaced = self.seats.insert(group, seat);
        assert!(replaced.is_none(), "group {group} is hosted twice");
        self.touched.push(group);
    }
    /// Drops a group for good: fails its outstanding requests and logs the drop. Its snapshots may be deleted once the ticket is durable.
    /// The group need not be hosted.
    pub fn drop_group(&mut self, group: GroupId) -> Ticket {
        if let Some(mut seat) = self.seats.remove(&group) {
            let write = |(sequence, why)| (group, Answer::WriteFailed { sequence, why });
            self.answers.extend(seat.route.abandon().map(write));
            let read = |id| (group, Answer::ReadFailed { id, why: Failure::NoGroup });
            self.answers.extend(seat.reads.abandon().chain(seat.modes.abandon()).map(read));
            seat.fold_timings(&mut self.past);
        }
        self.offload.iter_mut().for_each(|offload| offload.forget(group));
        self.awake.remove(&group);
        self.writing.remove(&group);
        self.deadlines.set(group, None);
        self.out.append(Record::Drop { group: self.log_id(group) })
    }
    /// Logs a new version of the catalog. Call it before adding the groups that are new in it.
    pub fn log_catalog(&mut self, body: Body) -> Ticket {
        self.out.append(Record::Catalog { body })
    }
    /// Tells every group which peers have a live link, and returns whether that has changed. Groups quiesce only after the first call.
    pub fn links(&mut self, now: Instant, linked: NodeSet) -> bool {
        let is_news = self.linked.replace(linked) != Some(linked);
        if is_news {
            self.step_all(now, |_, _| Some(Input::Links { linked }));
        }
        is_news
    }
    /// Allows lease reads, given that the rates of the nodes' clocks differ by at most `drift_percent`. Staleness bounds allow for the
    /// same drift. Call it before the first input, in every life of a node that has ever called it.
    pub fn allow_leases(&mut self, now: Instant, drift_percent: u8) {
        assert!(drift_percent < 100);
        let policy = &mut self.read_policy;
        (policy.promises_since, policy.may_lease, policy.drift_percent) = (Some(now), true, drift_percent);
        self.seats.values_mut().for_each(|seat| seat.modes.has_leases = seat.engine.allow_leases(now));
    }
    /// Call it once a second. A group that never quiesces refreshes its read index now, and a few others do with their next write.
    pub(super) fn refresh_read_indexes(&mut self, now: Instant) {
        self.read_policy.refreshes = REFRESHES_MAX;
        if let Some(seat) = self.seats.get_mut(&GROUP_ONE).filter(|_| self.linked.is_none())
            && seat.refresh_read_index(now, REFRESH_AFTER / 2)
        {
            self.touched.push(GROUP_ONE);
        }
    }
    /// The origin of this shard's batches.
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

    /// The group's seat.
    pub fn seat(&self, group: GroupId) -> Option<&Seat<E>> {
        self.seats.get(&group)
    }
    /// Who is in the group.
    pub(super) fn members(&self, group: GroupId) -> NodeSet {
        self.seats.get(&group).map_or(self.options.members, Seat::members)
    }
    /// An operator's batch, which its signature vouches for: the core has it ordered, whoever leads.
    pub fn amend(&mut self, now: Instant, clock: Stamp, group: GroupId, batch: Batch) {
        let from = self.options.me;
        self.tell_clock(now, clock, group);
        self.step(now, group, |_| Input::Heard { from, batch });
    }
    /// Sends this node's vote for a feature level to the leader, unless it is committed. The caller repeats it.
    pub(super) fn vote(&mut self, group: GroupId, vote: Vote) {
        if let Some(seat) = self.seats.get_mut(&group).filter(|seat| seat.voted != Some(vote)) {
            seat.vote = Some(vote);
            self.touched.push(group);
        }
    }
    /// Holds another key of this node's own, to sign with once the group's members list it.
    pub fn hold(&mut self, group: GroupId, key: SigningKey) {
        if let Some(seat) = self.seats.get_mut(&group) {
            seat.engine.hold(key);
        }
    }
    /// Iterates over the shard's replicas, with their group ids.
    pub fn seats(&self) -> impl Iterator<Item = (GroupId, &Seat<E>)> {
        self.seats.iter().map(|(group, seat)| (*group, seat))
    }
    /// When to call `settle` although nothing has come.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }
    /// Whether demands of the front may be handed over.
    pub fn has_room(&self, group: GroupId) -> bool {
        self.seats.get(&group).is_some_and(|s| s.route.has_room() && s.reads.has_room() && s.modes.has_room())
    }
    /// Whether batches of this node's clients are outstanding.
    pub fn is_quiet(&self) -> bool {
        self.seats.values().all(|s| s.route.is_empty())
    }
    /// How many messages wait for their tickets.
    pub fn held(&self) -> usize {
        self.gate.len()
    }

    /// A message of a peer.
    pub fn receive(&mut self, now: Instant, clock: Stamp, opened: Opened) {
        let Opened { from, group, message, checks, .. } = opened;
        self.tell_clock(now, clock, group);
        if !checks.is_empty()
            && let Some(seat) = self.seats.get_mut(&group)
        {
            seat.engine.checked(checks);
        }
        match message {
            Message::Forward(message) => self.forwarded(now, clock, from, group, message),
            // As if it had been lost on its way: it comes again when there is room on the disk, or the disk has caught up. Heartbeats and
            // votes are heard all the same, so this replica neither loses its leader nor disturbs the others.
            message if (self.is_short() || self.gate.is_full()) && message.takes_room() => self.unroomed += 1,
            message => self.step(now, group, |_| Input::Receive { from, message }),
        }
    }

    /// Commands of this node's clients.
    pub fn demand(&mut self, now: Instant, group: GroupId, demand: Demand) {
        let is_short = self.is_short();
        let Some(seat) = self.seats.get_mut(&group) else {
            return self.refuse(group, demand, Failure::NoGroup);
        };
        if self.linked.is_some() && !allows_stale(&demand) && seat.needs_wake() {
            self.out.enter(group);
            seat.step(now, Input::Wake, &mut self.out);
        }
        match demand {
            Demand::Group(_) => unreachable!("the caller removes selectors"),
            // This node could not apply it, so it could not answer.
            Demand::Write { sequence, .. } if is_short => {
                self.answers.push((group, Answer::WriteFailed { sequence, why: Failure::DiskFull }));
            }
            Demand::Write { sequence, body, growth, .. } => seat.route.submit(now, sequence, body, growth),
            Demand::Read { id, body } => seat.reads.submit(now, id, body),
            Demand::ReadAs { id, body, mode } => seat.submit_read(now, id, body, mode),
        }
        self.touched.push(group);
    }

    /// Fails a request without submitting it.
    pub(super) fn refuse(&mut self, group: GroupId, demand: Demand, why: Failure) {
        match demand {
            Demand::Write { sequence, .. } => {
                self.answers.push((group, Answer::WriteFailed { sequence, why }))
            }
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => {
                self.answers.push((group, Answer::ReadFailed { id, why }))
            }
            Demand::Group(_) => (),
        }
    }

    /// The log can take so many bytes more; `u64::MAX` while its disk is not full. A replica whose log is short of room takes no entries,
    /// and hands leadership to one that does.
    pub fn room(&mut self, bytes: u64) {
        let was_short = self.is_short();
        self.room = bytes;
        let (is_short, is_free) = (self.is_short(), bytes == u64::MAX);
        if was_short != is_short || is_free {
            for (&group, seat) in &mut self.seats {
                seat.engine.set_room(if is_short { Room::None } else { Room::Enough });
                self.touched.push(group);
            }
        }
    }
    /// Messages that were not taken in for want of room.
    pub fn unroomed(&self) -> u64 {
        self.unroomed
    }
    fn is_short(&self) -> bool {
        self.room < LOG_RESERVE
    }

    /// Every record up to `ticket` is on stable storage.
    pub fn durable(&mut self, now: Instant, ticket: Ticket) {
        self.gate.open(ticket, &mut self.free);
        self.durable = ticket;
        self.touched.extend(&self.writing);
        self.touched.sort_unstable();
        self.touched.dedup();
        for &group in &self.touched {
            if let Some(seat) = self.seats.get_mut(&group) {
                self.out.enter(group);
                seat.step(now, Input::Durable { ticket }, &mut self.out);
            }
        }
        if !self.gate.is_full() {
            std::mem::take(&mut self.unheard).iter().for_each(|peer| self.repeat(now, peer));
        }
    }

    /// The store has applied everything up to `slot`; it holds `memory` logical bytes and next expires a key at `due`.
    pub fn applied(&mut self, now: Instant, group: GroupId, slot: Slot, memory: u64, due: Option<Stamp>) {
        place::enter_slot(group, slot);
        let Some(seat) = self.seats.get_mut(&group).filter(|seat| seat.era.has(slot)) else { return };
        seat.applied(slot);
        seat.store_says(memory, due);
        self.step(now, group, |_| Input::Applied { slot });
    }

    /// The store's digest that a core asked for.
    pub fn digested(&mut self, now: Instant, Digested { group, slot, digest }: Digested) {
        self.step_at(now, group, slot, Input::Digested { slot, digest });
    }

    /// What was fetched for the core.
    pub fn fetched(&mut self, now: Instant, group: GroupId, job: JobId, found: Fetched) {
        match found {
            Fetched::Piece { slot, .. } => self.step_at(now, group, slot, Input::Fetched { job, found }),
            _ => self.step(now, group, |_| Input::Fetched { job, found }),
        }
    }

    /// A snapshot of the own store is durable.
    pub fn snapshotted(&mut self, now: Instant, id: SnapshotId, bytes: u64) {
        self.step_at(now, id.group, id.slot, Input::Snapshotted { slot: id.slot, bytes });
    }

    /// A leader's snapshot has become the store's state, in which this front's batches up to `sequence` are settled.
    pub fn installed(&mut self, now: Instant, id: SnapshotId, bytes: u64, head: StateHead, sequence: u64) {
        if let Some(seat) = self.seats.get_mut(&id.group) {
            seat.is_forked |= !seat.route.may_have_made(sequence, None);
            seat.route.settle(sequence);
        }
        let SnapshotId { slot, term, stamp, .. } = id;
        self.step_at(now, id.group, slot, Input::Installed { slot, term, stamp, bytes, head });
    }

    /// Pieces of a leader's snapshot are wanted again from `next` on.
    pub fn rewound(&mut self, now: Instant, id: SnapshotId, next: u64) {
        self.step(now, id.group, |_| Input::Rewound { slot: id.slot, next });
    }

    /// These ranges of a certified state are wanted next.
    pub fn wanted(&mut self, now: Instant, id: SnapshotId, ranges: Body) {
        self.step(now, id.group, |_| Input::Wanted { slot: id.slot, ranges });
    }

    /// What came of a certified state is not what was certified.
    pub fn poisoned(&mut self, now: Instant, id: SnapshotId) {
        self.step(now, id.group, |_| Input::Poisoned { slot: id.slot });
    }

    /// What was sent to `peer` may be lost.
    pub fn lost(&mut self, now: Instant, peer: NodeId) {
        self.seats.values_mut().for_each(|seat| seat.route.lost(peer));
        self.touched.extend(self.seats.keys());
        if self.gate.is_full() {
            // What is said again would wait for the disk as well, and a link that flaps would have it said without end.
            self.unheard.insert(peer);
        } else {
            self.repeat(now, peer);
        }
    }
    fn repeat(&mut self, now: Instant, peer: NodeId) {
        self.step_all(now, |group, seat| {
            (group == GROUP_ONE || seat.members().contains(peer)).then_some(Input::Lost { peer })
        });
    }
    fn step_all(&mut self, now: Instant, input: impl Fn(GroupId, &Seat<E>) -> Option<Input<Message>>) {
        for (&group, seat) in &mut self.seats {
            let Some(input) = input(group, seat) else { continue };
            self.out.enter(group);
            seat.step(now, input, &mut self.out);
            self.touched.push(group);
        }
    }

    /// Orderly shutdown: leadership is handed over, what was certainly not appended fails.
    pub fn drain(&mut self, now: Instant) {
        let mut failed = Vec::new();
        for (&group, seat) in &mut self.seats {
            self.out.enter(group);
            seat.step(now, Input::Drain, &mut self.out);
            seat.route.drain(&mut failed);
            self.answers.extend(
                failed.drain(..).map(|(sequence, why)| (group, Answer::WriteFailed { sequence, why })),
            );
            self.touched.push(group);
        }
    }

    /// Makes the replica of one group, which is about to be removed from it, hand over leadership and not seek it again.
    pub(super) fn withdraw(&mut self, now: Instant, group: GroupId) {
        let Some(seat) = self.seats.get_mut(&group) else { return };
        seat.engine.set_eligible(false);
        let is_rotating = seat.engine.is_leader() && seat.engine.heir().is_some();
        self.step(now, group, |_| if is_rotating { Input::Transfer { to: None } } else { Input::Wake });
    }

    /// Says whether this node should lead. If not, its leaders hand over.
    pub(super) fn set_eligible(&mut self, now: Instant, is_eligible: bool) {
        self.is_eligible = is_eligible;
        self.seats.values_mut().for_each(|seat| seat.engine.set_eligible(is_eligible));
        self.touched.extend(self.seats.keys());
        // Where leadership rotates, the core has no notion of eligibility.
        let hand_over =
            |core: &E| if core.heir().is_some() { Input::Transfer { to: None } } else { Input::Wake };
        self.step_all(now, |_, seat| {
            (!is_eligible && seat.engine.is_leader()).then(|| hand_over(&seat.engine))
        });
    }

    /// An operator wishes that another replica leads the group: `to`, or whoever is furthest.
    pub fn transfer(&mut self, now: Instant, group: GroupId, to: Option<NodeId>) {
        self.step(now, group, |_| Input::Transfer { to });
    }

    /// Replaces a group's election or view-change timeout (see [`Lead::set_timeout`]).
    pub fn set_timeout(&mut self, group: GroupId, timeout: std::time::Duration) {
        if let Some(seat) = self.seats.get_mut(&group).filter(|seat| seat.timeout != timeout) {
            seat.timeout = timeout;
            seat.engine.set_timeout(timeout);
        }
    }
    pub(super) fn take_failed_primaries(&mut self, group: GroupId) -> NodeSet {
        self.seats.get_mut(&group).map(|seat| seat.engine.take_failed_primaries()).unwrap_or_default()
    }

    /// Its number on its node.
    pub fn number(&self) -> u8 {
        self.options.lane
    }
    /// Ends the burst: time-outs that are due, one settle a touched group, all lanes.
    pub fn settle(&mut self, now: Instant, clock: Stamp, effects: &mut Effects) {
        self.settle_with(now, clock, &mut || (now, Instant::ZERO), effects);
    }
    /// Like `settle`, for a host whose `now` may be older than the burst's inputs.
    pub(super) fn settle_with(
        &mut self,
        now: Instant,
        clock: Stamp,
        fresh: FreshClock,
        effects: &mut Effects,
    ) {
        for _ in 0..TIMEOUTS_PER_BURST {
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
        self.hand_over(effects);
    }

    /// The newest ticket that was handed out.
    pub fn handed(&self) -> Ticket {
        self.handed
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        self.seats.values().for_each(Seat::check);
    }

    fn step(&mut self, now: Instant, group: GroupId, input: impl FnOnce(&E) -> Input<Message>) {
        if let Some(seat) = self.seats.get_mut(&group) {
            self.out.enter(group);
            let input = input(&seat.engine);
            seat.step(now, input, &mut self.out);
            self.touched.push(group);
        }
    }

    /// Gives the core an input about the state at `slot`, unless that is of another era.
    fn step_at(&mut self, now: Instant, group: GroupId, slot: Slot, input: Input<Message>) {
        if self.seats.get(&group).is_some_and(|seat| seat.era.has(slot)) {
            self.step(now, group, |_| input);
        }
    }

    /// Tells the clock to a core that judges stamps, or has a log of its own. A store's packets come without a time.
    fn tell_clock(&mut self, now: Instant, clock: Stamp, group: GroupId) {
        let Some(seat) = self.seats.get_mut(&group) else { return };
        if seat.capabilities.is_byzantine() {
            self.out.enter(group);
            seat.step(now, Input::Clock { clock }, &mut self.out);
        } else if seat.capabilities.is_eventual() && clock != Stamp::ZERO {
            self.out.enter(group);
            seat.tell_time(now, self.corrected.unwrap_or(clock), self.clock_ceiling, &mut self.out);
        }
    }

    /// Another node's route speaks to this one's.
    fn forwarded(
        &mut self,
        now: Instant,
        clock: Stamp,
        from: NodeId,
        group: GroupId,
        message: forward::Message,
    ) {
        match message {
            forward::Message::Batch { batch, attempt } => {
                let is_client = !self.members(group).contains(from);
                if is_client && batch.origin.node != from {
                    return;
                }
                if is_client && 1 < attempt {
                    self.asked.push(Decided::Again { group, origin: batch.origin, sequence: batch.sequence });
                }
                if self.linked.is_some() && self.seats.get(&group).is_some_and(Seat::needs_wake) {
                    self.step(now, group, |_| Input::Wake);
                }
                let (boot, lane, sequence) = (batch.origin.boot, batch.origin.lane, batch.sequence);
                let is_backup = |seat: &Seat<E>| seat.rebroadcasts() && !seat.engine.is_leader();
                if self.seats.get(&group).is_some_and(is_backup) {
                    return self.step(now, group, |_| Input::Heard { from, batch });
                }
                if batch.origin.node == from
                    && let Err(why) = self.propose(now, clock, group, batch)
                {
                    let message = forward::Message::Refused { boot, lane, sequence, attempt, why }.into();
                    self.replies.push(Outgoing { to: from, group, message });
                }
            }
            forward::Message::Refused { boot, lane, sequence, attempt, why } => {
                if (boot, lane) == (self.options.boot, self.options.lane) {
                    self.refused(now, group, from, sequence, attempt, why);
                }
            }
            forward::Message::Read { boot, lane, id, body } => {
                if !self.members(group).contains(from) {
                    let (origin, body) = (Origin { node: from, lane, boot }, body.bytes().clone());
                    self.ask(now, group, Decided::Ask { group, origin, id, body });
                }
            }
            forward::Message::StaleRead { boot, id, after, bound_ms, body } => {
                if let Some(seat) = self.seats.get_mut(&group).filter(|_| group != GROUP_ONE) {
                    seat.take_routed_read(now, (from, boot), (id, after, bound_ms), body);
                    self.touched.push(group);
                }
            }
            forward::Message::Replied(reply) => {
                let forward::Reply { boot, lane, sequence, epoch, digest, .. } = reply;
                let is_own = (boot, lane) == (self.options.boot, self.options.lane);
                if is_own && self.members(group).contains(from) {
                    self.answers.push((group, Answer::Vouched { sequence, from, epoch, digest }));
                    self.touched.push(group);
                }
            }
            // It is about the node, so the agent takes it.
            forward::Message::Report { .. }
            | forward::Message::Compare { .. }
            | forward::Message::Admin { .. }
            | forward::Message::Catalog { .. }
            | forward::Message::Members { .. } => (),
        }
    }

    /// A native client asks what the own store holds. It relies on it that no replica shows less than it has shown before, and an earlier
    /// life may have executed what is not on the disk: nobody waits for the record that a slot is decided. So nothing is shown before
    /// the store has applied something that was ordered for this life; meanwhile clients have their reads ordered.
    fn ask(&mut self, now: Instant, group: GroupId, ask: Decided) {
        let Some(seat) = self.seats.get_mut(&group) else { return };
        if seat.reads.is_current(seat.applied) || canary::on(Canary::FastReadAfterAmnesia) {
            self.asked.push(ask);
            self.touched.push(group);
        } else if let Some(round) = seat.reads.begin(now) {
            self.step(now, group, |_| Input::Read { id: round });
        }
    }

    fn refused(
        &mut self,
        now: Instant,
        group: GroupId,
        from: NodeId,
        sequence: u64,
        attempt: u32,
        why: Refusal,
    ) {
        let Some(seat) = self.seats.get_mut(&group) else { return };
        if seat.rebroadcasts() {
            seat.route.loosen(sequence);
        }
        if let Some((sequence, why)) = seat.route.refused(now, from, sequence, attempt, why) {
            self.answers.push((group, Answer::WriteFailed { sequence, why }));
        }
        self.touched.push(group);
    }

    /// Lets the core append a batch, if this node may propose and its bounds allow.
    fn propose(&mut self, now: Instant, clock: Stamp, group: GroupId, batch: Batch) -> Result<(), Refusal> {
        let is_short = self.is_short();
        let seat = self.seats.get_mut(&group).ok_or(Refusal::NotLeader)?;
        if let Err(why) = seat.admit(&batch, self.room) {
            if matches!(why, Refusal::DiskFull) {
                // Too large for what is left of the disk, where smaller ones may still fit: another may have room for it.
                seat.engine.set_room(if is_short { Room::None } else { Room::Little });
                self.touched.push(group);
            }
            return Err(why);
        }
        self.out.enter(group);
        if seat.capabilities.is_eventual() {
            seat.tell_time(now, self.corrected.unwrap_or(clock), self.clock_ceiling, &mut self.out);
        }
        let (growth, bytes, clock) =
            (batch.growth, batch.body.len(), seat.time.stamp(now, seat.clock(clock, self.corrected)));
        self.touched.push(group);
        seat.step(now, Input::Propose { batch, clock }, &mut self.out);
        let refusals = &mut seat.output.refusals;
        let refusal = refusals.iter().position(|r| matches!(r.what, Refused::Batch(_)));
        match refusal.map(|index| refusals.remove(index).why) {
            None => {
                seat.appended(now, growth, bytes);
                Ok(())
            }
            Some(RefusalKind::NotLeader { .. }) => Err(Refusal::NotLeader),
            Some(RefusalKind::Draining) => Err(Refusal::Draining),
            Some(RefusalKind::Overloaded) => Err(Refusal::Overloaded),
            Some(RefusalKind::Unsigned) => Err(Refusal::Unsigned),
            // It is on its way already.
            Some(RefusalKind::Void) => Ok(()),
        }
    }

    fn time_out(&mut self, now: Instant, clock: Stamp, group: GroupId) {
        self.touched.push(group);
        let Some(seat) = self.seats.get_mut(&group) else { return };
        if seat.engine.deadline().is_some_and(|at| at <= now) {
            self.out.enter(group);
            seat.step(now, Input::Timeout, &mut self.out);
        }
        if seat.excused_until <= now {
            let mut failed = Vec::new();
            seat.route.expire(now, &mut failed);
            self.answers.extend(
                failed.drain(..).map(|(sequence, why)| (group, Answer::WriteFailed { sequence, why })),
            );
            seat.reads.expire(now, &mut failed);
            seat.modes.expire(now, &mut failed);
            self.answers.extend(failed.drain(..).map(|(id, why)| (group, Answer::ReadFailed { id, why })));
        }
        if seat.wants_stamp(now, seat.clock(clock, self.corrected)) {
            seat.note_stamp_attempt(now);
            // An empty batch carries the stamp alone. If a leader's core refuses, it no longer leads, and the next leader will.
            let _ = self.propose(now, clock, group, Batch::default());
        }
    }

    fn settle_group(
        &mut self,
        now: Instant,
        clock: Stamp,
        group: GroupId,
        fresh: FreshClock,
        effects: &mut Effects,
    ) {
        self.dispatch(now, clock, group, effects);
        let Some(seat) = self.seats.get_mut(&group) else { return };
        self.out.enter(group);
        if let Some(linked) = self.linked.filter(|_| !std::mem::replace(&mut seat.knows_links, true)) {
            seat.step(now, Input::Links { linked }, &mut self.out);
        }
        if seat.capabilities.is_eventual() {
            seat.tell_time(now, self.corrected.unwrap_or(clock), self.clock_ceiling, &mut self.out);
        }
        let may_lease = self.read_policy.may_lease;
        self.read_policy.may_lease &= seat.era.allows_leases();
        seat.ask_for_reads(now, &mut self.read_policy, fresh, &mut self.out);
        self.read_policy.may_lease = may_lease;
        seat.settle(now, &mut self.out);
        self.pauses.is_imminent |= seat.announce_long_entries(now, &mut self.out);
        if let Some(offload) = &mut self.offload
            && let Some(tasks) = seat.engine.tasks()
        {
            offload.submit(group, tasks);
        }
        seat.time_trips(now);
        let mut output = std::mem::take(&mut seat.output);
        Self::deliver(now, clock, (group, seat), &mut output, effects);
        seat.output = output;
        if group != GROUP_ONE {
            seat.note_backlog();
        }
        seat.serve_reads(now, group, &mut self.read_policy, &mut effects.decided, &mut self.answers);
        seat.serve_routed_reads(group, &self.read_policy, fresh, &mut effects.decided);
        // Leadership may have changed in this burst: what waits goes to the new leader in the next, which is due at once.
        seat.follow();
        self.deadlines.set(group, seat.deadline(now, seat.clock(clock, self.corrected)));
        // A Byzantine-tolerant core holds back its own votes until all earlier records are durable, whichever group wrote them.
        let may_wait =
            group == GROUP_ONE || seat.capabilities.is_byzantine() || self.durable < seat.last_ticket;
        match may_wait && !seat.engine.is_quiescent() {
            true => self.writing.insert(group),
            false => self.writing.remove(&group),
        };
        if !seat.engine.is_quiescent() {
            self.awake.insert(group);
        } else if self.awake.remove(&group) && group != GROUP_ONE {
            seat.fold_timings(&mut self.past);
        }
    }

    /// Passes a core's commits and digest requests on to the store, and its read indexes to the waiting reads.
    fn deliver(
        now: Instant,
        clock: Stamp,
        (group, seat): (GroupId, &mut Seat<E>),
        output: &mut Output,
        effects: &mut Effects,
    ) {
        let own = seat.route.origin();
        let mut digests = output.digests.drain(..).peekable();
        // Entries that do not follow the start of the era belong to no state.
        let has_state = !seat.era.is_empty;
        for commit in output.commits.drain(..).filter(|_| has_state) {
            let mut entry = commit.entry;
            // The digest after a slot is asked for behind that slot and before the next.
            while let Some(d) = digests.next_if(|d| d.slot < entry.slot) {
                effects.decided.push(Decided::Digest { group, slot: d.slot, keep: d.keep });
            }
            if canary::on(Canary::ExpiryByLocalClock) {
                entry.stamp = clock;
            }
            seat.committed(now, entry.slot);
            if group != GROUP_ONE {
                seat.era.note_delivered(&entry, own.node);
                seat.note_client_entry(&entry);
            }
            seat.modes.has_written |= entry.kind == EntryKind::Batch;
            if seat.timed_from <= entry.slot {
                seat.time.committed(now, entry.stamp);
            }
            if entry.origin.node == own.node {
                seat.voted = Vote::of(entry.origin, entry.sequence).or(seat.voted);
            }
            if entry.origin == own {
                seat.is_forked |= !seat.route.may_have_made(entry.sequence, Some(&entry.body));
                seat.time_own_batch(now, entry.sequence);
                if seat.era.is_open() {
                    seat.route.time(now, entry.sequence, entry.floor);
                    let _: Verdict = seat.route.committed(entry.sequence, entry.floor);
                }
            }
            let is_answered = seat.engine.is_answered(&entry);
            effects.decided.push(Decided::Commit { group, entry, at: now, is_answered });
        }
        effects.decided.extend(digests.map(|d| Decided::Digest { group, slot: d.slot, keep: d.keep }));
        seat.hold_reads_at_seal(&mut output.reads);
        for read in output.reads.drain(..) {
            seat.read_granted(now, read.id, read.slot);
        }
        for refusal in output.refusals.drain(..) {
            if let Refused::Reads { id } = refusal.what {
                seat.read_refused(now, id);
            }
        }
    }

    /// Hands what waits to whoever leads: to the own core, or over the link.
    fn dispatch(&mut self, now: Instant, clock: Stamp, group: GroupId, effects: &mut Effects) {
        let Some(seat) = self.seats.get_mut(&group) else { return };
        seat.follow();
        seat.route.dispatch(now, &mut self.dispatches);
        let mut dispatches = std::mem::take(&mut self.dispatches);
        let is_signed = seat.capabilities.is_byzantine() || seat.rebroadcasts();
        let vote = seat.vote.take().zip(seat.proposer());
        // In an idle group, all replicas must see the vote as a retry, or only this one would suspect a dead primary.
        let attempt = 1 + u32::from(group != GROUP_ONE);
        dispatches.extend(vote.map(|(vote, to)| Dispatch { to, attempt, batch: vote.batch() }));
        dispatches.extend(seat.take_era_vote());
        dispatches.extend(seat.take_quota_vote());
        for Dispatch { to, attempt, mut batch } in dispatches.drain(..) {
            if is_signed {
                self.sign_and_share(now, group, (to, attempt), &mut batch, effects);
            }
            if to == self.options.me {
                let (sequence, is_routed) = (batch.sequence, batch.origin.lane == self.options.lane);
                if let Err(why) = self.propose(now, clock, group, batch)
                    && is_routed
                {
                    self.refused(now, group, to, sequence, attempt, why);
                }
            } else {
                let message = forward::Message::Batch { batch, attempt }.into();
                effects.outgoing.push(Outgoing { to, group, message });
            }
        }
        self.dispatches = dispatches;
    }

    /// Signs a batch. Under `Submission::LeaderThenAll`, also shows it to the own core, and on a retry to all replicas.
    fn sign_and_share(
        &mut self,
        now: Instant,
        group: GroupId,
        (to, attempt): (NodeId, u32),
        batch: &mut Batch,
        effects: &mut Effects,
    ) {
        let (me, members) = (self.options.me, self.members(group));
        let Some(seat) = self.seats.get_mut(&group) else { return };
        seat.engine.vouch(batch);
        if !seat.rebroadcasts() {
            return;
        }
        if to != me {
            self.out.enter(group);
            seat.step(now, Input::Heard { from: me, batch: batch.clone() }, &mut self.out);
        }
        if 1 < attempt {
            for other in members.iter().filter(|other| ![me, to].contains(other)) {
                let message = forward::Message::Batch { batch: batch.clone(), attempt }.into();
                effects.outgoing.push(Outgoing { to: other, group, message });
            }
        }
    }
}
