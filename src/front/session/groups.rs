//! [`Groups`]: the batches and the memory accounting of the groups that one front end has used recently.
//!
//! A group gets its state with its first command and loses it after an idle second. A *turn*, which is one
//! pass of the front end's loop, visits only the groups that have gathered commands or answered batches, so
//! idle groups cost nothing. A class's *coordinator*, which runs the commands across its partitions, has such
//! a state too.
//!
//! Batches are numbered over all groups, writes and reads separately. A batch gets its number with its first
//! command. It is *open* while it gathers commands, may *linger* to wait for more, and *leaves* when it is
//! submitted. Arrays of two are indexed by `Kind`: write or read.

use super::Stop;
use super::pools::ClassPool;
use crate::View;
use crate::batching::contents::{Contents, Outbound, Routed};
use crate::batching::destination::{Coordination, Destination};
use crate::batching::gather::{BatchQueue, Cost, Gather, Lingering, Mark, REPLIES_AIM};
use crate::batching::reply_size::Largest;
use crate::options::Options;
use crate::outcome::Kind;
use crate::replies::plan::Settled;
use crate::shared::routes::{GroupView, Routes};
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Latest, ReadMode, SharedCounter, SortedMap, level};
use quorate_core::limits::REPLIES_MADE_MAX;
use quorate_core::machine::quota::Eviction;
use quorate_core::wire::hop::Demand;
use quorate_resp::Op;
use quorate_resp::coordination::is_transactional;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

/// How many write batches, and how many read batches, all front ends of a node may have in flight for one group. The replica refuses more
/// than 256, or 32 where the node is not a member. The difference is left to the admin endpoint.
const MEMBER_BATCHES_MAX: usize = 240;
const OTHER_BATCHES_MAX: usize = 28;
/// The limits on one front end's batches in flight to the coordinator of one class: for batches with a single
/// command, and for those with many.
const SINGLE_BATCHES_MAX: usize = 128;
const CLASS_BATCHES_MAX: usize = 16;
/// A group may have this many bytes of commands, and of replies, in flight although other groups have used up the node's limit.
const RESERVED_BYTES: u64 = 64 << 10;
/// How long an idle group keeps its state, unless more than `KEPT_MAX` groups have one.
const KEPT_FOR: Duration = Duration::from_secs(1);
const KEPT_MAX: usize = 1024;
/// How long the counters that `refresh` has read count as current.
const FRESH_FOR: Duration = Duration::from_millis(5);

/// Where a group's state is kept. It is valid until the next [`Groups::refresh`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Handle(usize);

/// The state of group 1, which is always kept.
pub(crate) const FIRST: Handle = Handle(0);

/// The open batches of a group or of a class's coordinator, its batches in flight, and its published counters
/// as of this turn.
pub(crate) struct Group {
    pub id: Destination,
    /// The counters and settings that the group's replica publishes.
    pub view: Arc<GroupView>,
    /// The open write batch and read batch, and the accounting of those in flight.
    pub gather: Gather,
    /// The largest keys and values of the group, from which the costs of commands are estimated.
    pub largest: Largest,
    pub is_loading: bool,
    /// Whether it is loading because its feature level has yet to rise.
    pub is_below_level: bool,
    /// Whether reads are refused, because the replica is being repaired or the node is isolated.
    pub is_repairing: bool,
    /// Whether all reads go into the write batch, and so through the log.
    pub reads_in_log: bool,
    /// Whether each connection gets read batches of its own, because a batch waits until all its values are
    /// read from disk.
    pub isolates_reads: bool,
    eviction: Eviction,
    /// Whether some reads are recorded in the log (`uses`). That is so if the group's eviction policy depends
    /// on the use of keys, and it may soon have to evict.
    pub samples_reads: bool,
    /// The first group of its class, if commands can span that class's partitions.
    pub class: Option<GroupId>,
    /// The number of partitions of its class.
    partition_count: u32,
    /// Which connection sent which commands of the open write batch and read batch.
    contents: [Contents; 2],
    /// Whether `contents` is tracked for each open batch. It is if `class` was set when the batch began, and
    /// for a coordinator.
    has_contents: [bool; 2],
    /// If this state stands for a class's coordinator, the partitions of that class.
    partitions: Vec<Arc<GroupView>>,
    /// The logical size of its store in bytes.
    pub memory: u64,
    /// The index of its class in `Groups::pools`, if this node has the partitions that it writes to.
    pool: Option<usize>,
    /// Whether the group may use the whole quota of its class.
    is_pooled: bool,
    /// The front end's numbers for the open write batch and read batch; 0 while a batch is empty.
    numbers: [u64; 2],
    /// The limit on this front end's batches in flight to the group, for writes and for reads.
    batches_max: usize,
    /// Whether it is in `Groups::open`.
    is_listed: bool,
    /// The last turn in which it was used, and that turn's time.
    used: Turn,
}

/// One call of [`Groups::refresh`].
#[derive(Clone, Copy)]
struct Turn {
    /// Counts from 1.
    number: u64,
    began: Instant,
}

impl Turn {
    const NONE: Turn = Turn { number: 0, began: Instant::ZERO };
}

/// What holds for all groups of the node in this turn.
#[derive(Clone, Copy, Default)]
struct NodeState {
    are_reads_stopped: bool,
    /// Whether some values are on disk only.
    has_cold_values: bool,
    /// Whether group 1 is below the lowest feature level that serves requests. No other group's level rises
    /// before that of group 1.
    is_below_level: bool,
}

/// A batch that has left and is not answered.
struct InFlight {
    group: Destination,
    /// Its number in that group's `BatchQueue`.
    number: u64,
    body: Bytes,
    /// When the batch was opened.
    begun: Instant,
    commands: u32,
    /// When the batch was submitted.
    left: Instant,
}

/// The groups in recent use, and the routes to all groups.
pub(crate) struct Groups {
    /// `None` for a front end that serves the group of its `View` alone.
    source: Option<Latest<Routes>>,
    routes: Option<Arc<Routes>>,
    /// Changes whenever the routes do.
    version: u64,
    is_single: bool,
    node: NodeState,
    /// Indexed by `Handle`.
    states: Vec<Group>,
    handles: SortedMap<Destination, Handle>,
    /// The groups that may have gathered commands.
    open: Vec<Destination>,
    /// The connection whose commands are being added.
    pub connection: u32,
    /// When the first lingering batch must leave.
    due: Option<Instant>,
    /// The last number that a write batch got, and a read batch.
    numbered: [u64; 2],
    in_flight: [SortedMap<u64, InFlight>; 2],
    /// The batches that the last `refresh` found answered, each with its latency.
    pub answered: Vec<(Bytes, Duration)>,
    /// The accounts of the classes whose partitions share a quota, each with the last turn that used it.
    pools: Vec<(ClassPool, u64)>,
    /// The sums of `Gather::pending_bytes`, `pending_growth` and `pending_reply` over all groups.
    pending_bytes: u64,
    pending_growth: u64,
    pending_reply: u64,
    turn: Turn,
    /// The index of the state that `evict` examines next. `created` counts the states that were created since
    /// it last ran.
    hand: usize,
    created: usize,
}

impl Group {
    fn new(id: Destination, view: Arc<GroupView>) -> Group {
        Group {
            id,
            gather: Gather::new(Lingering::LEADER),
            largest: Largest::of(&view.extent),
            is_loading: false,
            is_below_level: false,
            is_repairing: false,
            reads_in_log: view.verification.is_some(),
            isolates_reads: false,
            eviction: Eviction::Never,
            samples_reads: false,
            class: None,
            partition_count: 1,
            contents: Default::default(),
            has_contents: [false; 2],
            partitions: Vec::new(),
            memory: 0,
            pool: None,
            is_pooled: false,
            numbers: [0; 2],
            batches_max: usize::MAX,
            is_listed: false,
            used: Turn::NONE,
            view,
        }
    }

    /// Reads the group's published counters. Call it after the answered batches are accounted for, so that
    /// growth is never counted too low.
    fn refresh(&mut self, turn: Turn, node: NodeState) {
        if !self.partitions.is_empty() {
            self.sum_up_partitions();
        }
        let Group { view, gather, .. } = self;
        let lingering = match self.id.coordination() {
            Some(Coordination::Batched) => Lingering::of_coordinator(self.partition_count),
            Some(_) => Lingering { linger: Duration::ZERO, ..Lingering::LEADER },
            None => Lingering::of(view.replicas.get(), self.partition_count),
        };
        let lingering = view.tuning.as_ref().map_or(lingering, |tuning| lingering.tuned(tuning));
        gather.lingering = Lingering { open_max: lingering.open_max.min(self.batches_max), ..lingering };
        self.memory = view.extent.memory.get();
        self.is_pooled = view.pool.bytes != 0 && (!view.is_member || level::V6 <= view.level.get());
        self.samples_reads = self.eviction.follows_use()
            && !self.id.is_class()
            && 0 < view.memory_max
            && (!view.is_member || view.memory_max / 2 < self.memory);
        let writes = &gather.writes;
        self.largest.hear(&view.extent, writes.settled(), writes.number(), gather.pending_growth());
        self.is_below_level = if view.is_member { view.is_below_level() } else { node.is_below_level };
        self.is_loading = view.loaded.get() == 0 || self.is_below_level;
        self.is_repairing = node.are_reads_stopped || view.repairing.get() != 0;
        self.isolates_reads = node.has_cold_values && view.is_member;
        self.used = turn;
    }

    /// Makes a coordinator's view from those of its partitions: the largest sizes, and the lowest feature
    /// level.
    #[inline(never)]
    fn sum_up_partitions(&self) {
        let sizes: [fn(&GroupView) -> &SharedCounter; 4] = [
            |it| &it.extent.longest_key,
            |it| &it.extent.longest_string,
            |it| &it.extent.largest_record,
            |it| &it.extent.memory,
        ];
        for size in sizes {
            size(&self.view).set(self.partitions.iter().map(|view| size(view).get()).max().unwrap_or(0));
        }
        self.view.level.set(self.partitions.iter().map(|view| view.level.get()).min().unwrap_or(0));
        self.view.loaded.set(u64::from(!self.partitions.iter().any(|view| view.is_loading())));
    }

    /// Updates what depends on the routes: the eviction policy, the class, a coordinator's partitions, and
    /// the limit on batches.
    fn follow(&mut self, routes: &Routes) {
        let class = routes.router.class_with(self.id.group());
        self.eviction = class.map_or(Eviction::Never, |class| routes.router.catalog().eviction(class));
        self.class = class.filter(|class| is_transactional(class)).map(|class| class.first_group);
        self.partition_count = class.map_or(1, |class| class.partitions);
        if let Some(coordination) = self.id.coordination() {
            self.partitions = class
                .into_iter()
                .flat_map(|class| class.groups())
                .filter_map(|id| routes.groups.get(&id).cloned())
                .collect();
            if let Some(GroupView { availability, .. }) = self.partitions.first().map(|first| &**first) {
                self.view = Arc::new(GroupView {
                    is_member: self.partitions.iter().all(|view| view.is_member),
                    availability: availability.clone(),
                    ..GroupView::default()
                });
            }
            self.reads_in_log = true;
            self.gather.is_serial = coordination == Coordination::Batched;
            self.batches_max =
                if coordination == Coordination::Batched { CLASS_BATCHES_MAX } else { SINGLE_BATCHES_MAX };
            return;
        }
        // With one group and one front end there is no limit, because the replica's ring provides the
        // backpressure.
        let whole = if self.view.is_member { MEMBER_BATCHES_MAX } else { OTHER_BATCHES_MAX };
        let is_alone = routes.groups.len() == 1 && routes.front_ends.count() == 1;
        self.batches_max = if is_alone { usize::MAX } else { (whole / routes.front_ends.count()).max(1) };
    }

    /// Whether the open batch must leave before `bytes` of commands with `reply` bytes of replies are added.
    #[inline]
    pub fn is_batch_full(&mut self, kind: Kind, bytes: usize, reply: u64, bytes_max: usize) -> bool {
        let bytes_max =
            if kind == Kind::Write { bytes_max.min(self.gather.lingering.bytes_max) } else { bytes_max };
        // The replies to a node that is not a member must fit a frame, with a margin for estimates that are too low.
        let reply = if self.view.is_member { reply } else { reply + REPLIES_AIM / 2 };
        self.queue(kind).is_full(bytes, reply, bytes_max)
    }

    #[inline]
    fn queue(&mut self, kind: Kind) -> &mut BatchQueue {
        match kind {
            Kind::Write => &mut self.gather.writes,
            Kind::Read => &mut self.gather.reads,
        }
    }

    fn is_idle(&self) -> bool {
        !self.is_listed && self.gather.is_settled()
    }
}

impl Groups {
    /// Creates the state for a front end that serves only the group that `view` describes.
    pub fn alone(options: &Options, view: &View) -> Groups {
        let facts = &view.facts;
        let only = GroupView {
            is_member: true,
            leader: facts.leader.clone(),
            replicas: facts.replicas.clone(),
            extent: facts.extent.clone(),
            memory_max: view.memory_max,
            level: facts.level.clone(),
            keys: facts.keys.clone(),
            expiring: facts.expiring.clone(),
            loaded: facts.loaded.clone(),
            ..GroupView::default()
        };
        Groups::of(Group {
            reads_in_log: options.reads_in_log,
            ..Group::new(GROUP_ONE.into(), Arc::new(only))
        })
    }

    /// Creates the state for the groups of `source`, and follows its later changes.
    pub fn routed(source: Latest<Routes>, options: &Options) -> Groups {
        let mut first = Group::new(GROUP_ONE.into(), source.latest().groups[&GROUP_ONE].clone());
        first.reads_in_log |= options.reads_in_log;
        let mut groups = Groups { source: Some(source), ..Groups::of(first) };
        groups.follow_routes();
        groups
    }

    fn of(first: Group) -> Groups {
        Groups {
            source: None,
            routes: None,
            version: 0,
            node: NodeState::default(),
            is_single: true,
            states: vec![first],
            handles: SortedMap::new(),
            open: Vec::new(),
            connection: 0,
            due: None,
            numbered: [0; 2],
            in_flight: Default::default(),
            answered: Vec::new(),
            pending_bytes: 0,
            pools: Vec::new(),
            pending_growth: 0,
            pending_reply: 0,
            turn: Turn::NONE,
            hand: 0,
            created: 0,
        }
    }

    /// Whether group 1 is the only group.
    #[inline]
    pub fn is_single(&self) -> bool {
        self.is_single
    }
    pub fn routes(&self) -> Option<&Arc<Routes>> {
        self.routes.as_ref()
    }
    /// A number that changes whenever the routes do.
    pub fn version(&self) -> u64 {
        self.version
    }
    /// Every group of the node, in use or not.
    pub fn views(&self) -> impl Iterator<Item = &Arc<GroupView>> {
        let others = self.routes.iter().flat_map(|routes| routes.groups.values().skip(1));
        std::iter::once(&self[FIRST].view).chain(others)
    }
    /// Like `views`, without the groups whose keys now belong to other groups.
    pub fn serving_views(&self) -> impl Iterator<Item = &Arc<GroupView>> {
        let routed = self
            .routes
            .iter()
            .flat_map(|it| it.groups.iter().filter(|(id, _)| it.router.class_with(**id).is_some()));
        routed.map(|(_, view)| view).chain(self.routes.is_none().then_some(&self[FIRST].view))
    }
    /// Bytes of commands that are gathered or in flight.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }
    /// Whether every batch that left is answered.
    pub fn is_settled(&self) -> bool {
        self.in_flight.iter().all(SortedMap::is_empty)
    }
    /// Whether these groups and their coordinators have no commands.
    pub fn are_idle(&self, ids: &std::ops::Range<u32>) -> bool {
        self.states.iter().all(|group| group.is_idle() || !ids.contains(&group.id.group().0))
    }
    /// When `close_due` must run although nothing has arrived.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }
    /// The number of groups that have state.
    #[cfg(test)]
    pub fn kept(&self) -> usize {
        self.states.len()
    }

    // ---- The start of a turn ----

    /// Whether a write batch was answered since the last `refresh`.
    pub fn has_answered_writes(&self, settled: &Settled) -> bool {
        self.in_flight[Kind::Write as usize].keys().next().is_some_and(|first| *first <= settled.writes.get())
    }

    /// Whether the last `refresh` was so long ago that the thread must have slept.
    pub fn is_outdated(&self, now: Instant) -> bool {
        self.turn.began.after(FRESH_FOR) < now
    }

    /// Accounts for the answered batches, and adopts new routes. Returns whether there were new routes.
    pub fn refresh(&mut self, now: Instant, settled: &Settled) -> bool {
        let version = if self.turn.number == 0 { 0 } else { self.version };
        self.turn = Turn { number: self.turn.number + 1, began: now };
        for (kind, last) in [(Kind::Write, settled.writes.get()), (Kind::Read, settled.reads.get())] {
            while let Some((_, batch)) =
                self.in_flight[kind as usize].pop_first_if(|number, _| *number <= last)
            {
                self.settle(kind, batch);
            }
        }
        for (kind, number) in settled.early.take() {
            if let Some(batch) = self.in_flight[kind as usize].remove(&number) {
                self.settle(kind, batch);
            }
        }
        self.follow_routes();
        let front_ends = self.routes.as_ref().map(|routes| &routes.front_ends);
        self.node = NodeState {
            are_reads_stopped: front_ends.is_some_and(|it| it.are_reads_stopped()),
            has_cold_values: front_ends.is_some_and(|it| it.has_cold_values()),
            is_below_level: !level::is_served(self.states[FIRST.0].view.level.get()),
        };
        self.refresh_group(FIRST);
        if 1 < self.states.len() {
            self.evict(now);
        }
        version != self.version
    }

    /// Accounts for an answered batch: records its latency, and releases its bytes from the limits.
    fn settle(&mut self, kind: Kind, batch: InFlight) {
        let InFlight { group, number, body, begun, commands, left } = batch;
        let now = self.turn.began;
        self.answered.push((body, now.since(begun)));
        let handle = self.find(group).expect("a group with batches in flight keeps its state");
        let gather = &mut self.states[handle.0].gather;
        let (bytes, cost) = match kind {
            Kind::Write => gather.settle_writes(number, left, now),
            Kind::Read => gather.reads.settle(number),
        };
        if kind == Kind::Write
            && let Some(tuning) = &self[handle].view.tuning
        {
            // The average command has waited for half of the time that its batch was open.
            tuning.count_answered(commands, bytes, now.since(left) + left.since(begun) / 2);
        }
        self.pending_bytes -= bytes as u64;
        self.pending_growth -= cost.growth;
        self.pending_reply -= cost.reply;
    }

    fn follow_routes(&mut self) {
        let Some(routes) = self.source.as_ref().and_then(|source| source.news(&mut self.version)) else {
            return;
        };
        self.is_single = routes.groups.len() == 1;
        for group in &mut self.states {
            // A group gets a new `GroupView` when its replica moves to this node or away from it.
            if !group.id.is_class()
                && let Some(view) = routes.groups.get(&group.id.group())
                && !Arc::ptr_eq(view, &group.view)
            {
                group.reads_in_log =
                    view.verification.is_some() || group.id == GROUP_ONE.into() && group.reads_in_log;
                group.largest = Largest::of(&view.extent);
                group.view = view.clone();
            }
            group.follow(&routes);
        }
        self.pools.clear();
        (0..self.states.len()).for_each(|at| self.join_pool(Handle(at), &routes));
        self.routes = Some(routes);
    }

    /// Examines a few states, and drops the idle ones. It examines more than were created, so that it keeps up.
    fn evict(&mut self, now: Instant) {
        let steps = 4 + 2 * std::mem::take(&mut self.created);
        for _ in 0..steps.min(self.states.len() - 1) {
            if !(2..=self.states.len()).contains(&self.hand) {
                self.hand = self.states.len();
            }
            self.hand -= 1;
            let group = &self.states[self.hand];
            if group.is_idle() && (KEPT_MAX < self.states.len() || KEPT_FOR <= now.since(group.used.began)) {
                self.handles.remove(&self.states.swap_remove(self.hand).id);
                if let Some(moved) = self.states.get(self.hand) {
                    self.handles.insert(moved.id, Handle(self.hand));
                }
            }
        }
        if 8 * self.states.len() < self.states.capacity() {
            self.states.shrink_to(2 * self.states.len());
        }
    }

    // ---- Adding commands ----

    #[inline]
    fn find(&self, id: Destination) -> Option<Handle> {
        if id == GROUP_ONE.into() { Some(FIRST) } else { self.handles.get(&id).copied() }
    }

    /// Returns the handle of a group's state, which it creates or refreshes if needed. The group must be in
    /// the routes.
    #[inline]
    pub fn select(&mut self, id: impl Into<Destination>) -> Handle {
        let id = id.into();
        let handle = self.find(id).unwrap_or_else(|| self.create(id));
        if self.states[handle.0].used.number != self.turn.number {
            self.refresh_group(handle);
        }
        handle
    }

    #[cold]
    fn create(&mut self, id: Destination) -> Handle {
        let routes = self.routes.clone().expect("only routes name other groups");
        let mut group =
            Group::new(id, if id.is_class() { Arc::default() } else { routes.groups[&id.group()].clone() });
        group.follow(&routes);
        let handle = Handle(self.states.len());
        self.states.push(group);
        self.join_pool(handle, &routes);
        self.refresh_group(handle);
        self.handles.insert(id, handle);
        self.created += 1;
        handle
    }

    /// Whether adding `growth` logical bytes to a group could exceed its quota, with no eviction to make space.
    #[inline]
    pub fn is_full_by(&self, handle: Handle, growth: u64) -> bool {
        let group = &self[handle];
        if growth == 0 || group.eviction != Eviction::Never {
            return false;
        }
        let free = group.pool.map_or(u64::MAX, |pool| self.pools[pool].0.free);
        let memory_max = if group.is_pooled { group.view.pool.bytes } else { group.view.memory_max };
        0 < memory_max && memory_max < group.memory + group.gather.pending_growth() + growth
            || free < self.pending_growth + growth && free < self.pending_growth_of(group.pool) + growth
    }

    /// Whether a write that adds `growth` bytes should wait until the limit of its partition has risen.
    #[inline]
    pub fn awaits_limit(&self, handle: Handle, growth: u64) -> bool {
        self[handle].pool.is_some_and(|pool| self.pools[pool].0.must_wait(self.pending_growth + growth))
    }

    /// Call it when a write waits because of `awaits_limit`.
    pub fn begin_wait(&mut self, handle: Handle) {
        if let Some(pool) = self[handle].pool {
            self.pools[pool].0.begin_wait(self.turn.began);
        }
    }

    #[cold]
    fn pending_growth_of(&self, pool: Option<usize>) -> u64 {
        self.states.iter().filter(|group| group.pool == pool).map(|it| it.gather.pending_growth()).sum()
    }

    /// Finds the account of a group's class in `routes`, and opens it if needed.
    fn join_pool(&mut self, handle: Handle, routes: &Routes) {
        let group = &mut self.states[handle.0];
        let has_pool = routes.groups.get(&group.id.group()).is_some_and(|view| view.pool.bytes != 0);
        let class = routes.router.class_with(group.id.group()).filter(|_| has_pool && group.view.is_member);
        group.pool = class.map(|class| {
            let known = self.pools.iter().position(|(pool, _)| pool.first_group == class.first_group);
            known.unwrap_or_else(|| {
                let views = class.groups().filter_map(|id| routes.groups.get(&id));
                let local = views.filter(|view| view.is_member).cloned().collect();
                self.pools.push((ClassPool::new(class.first_group, local, group.eviction), 0));
                self.pools.len() - 1
            })
        });
    }

    /// Reads the published counters of a group, and of the class's other partitions.
    #[inline]
    fn refresh_group(&mut self, handle: Handle) {
        let group = &mut self.states[handle.0];
        group.refresh(self.turn, self.node);
        if let Some((pool, turn)) = group.pool.map(|pool| &mut self.pools[pool])
            && std::mem::replace(turn, self.turn.number) != self.turn.number
        {
            pool.update(self.turn.began);
        }
    }

    /// Whether a group may have a further command of this size in flight.
    #[inline]
    pub fn fits_command(&self, handle: Handle, bytes: usize, max: u64) -> bool {
        self.fits(|| self[handle].gather.pending_bytes(), self.pending_bytes, bytes as u64, max)
    }
    /// Whether a group may be asked for a further reply of this size.
    #[inline]
    pub fn fits_reply(&self, handle: Handle, bytes: u64) -> bool {
        self.fits(|| self[handle].gather.pending_reply(), self.pending_reply, bytes, REPLIES_MADE_MAX as u64)
    }

    /// Whether `more` bytes fit a node-wide limit `max` that the groups share. `own` is the group's current
    /// use, and `total` that of all groups.
    ///
    /// A group may hold no more than it leaves free, so one stalled group takes at most half, and each
    /// further one at most half of the rest. Small amounts may also draw on an eighth beyond the limit.
    #[inline(always)]
    fn fits(&self, own: impl FnOnce() -> u64, total: u64, more: u64, max: u64) -> bool {
        let after = total + more;
        if self.is_single || total == 0 {
            return after <= max || total == 0;
        }
        match own() {
            own if own + more <= RESERVED_BYTES => after <= max + max / 8,
            0 => after <= max,
            own => after + own + more <= max,
        }
    }

    /// Closes the open batch, which is full. Fails if it cannot leave yet.
    pub fn close_full(
        &mut self,
        handle: Handle,
        kind: Kind,
        now: Instant,
        requests: &mut Vec<Outbound>,
    ) -> Result<(), Stop> {
        let group = &mut self[handle];
        if group.batches_max <= group.queue(kind).in_flight() {
            return Err(Stop::Full);
        }
        self.close(handle, kind, now, requests);
        Ok(())
    }

    /// Closes the open read batch, because a batch has one mode and either only searches or none. Fails if it cannot leave yet.
    pub fn switch_read_mode(
        &mut self,
        handle: Handle,
        mode: ReadMode,
        is_search: bool,
        now: Instant,
        requests: &mut Vec<Outbound>,
    ) -> Result<(), Stop> {
        let Group { gather, batches_max, .. } = &self[handle];
        if 0 < gather.reads.count() && *batches_max <= gather.reads.in_flight() {
            return Err(Stop::Full);
        }
        self.close(handle, Kind::Read, now, requests);
        self[handle].gather.read_mode = mode;
        self[handle].gather.has_searches = is_search;
        Ok(())
    }

    /// Closes the open read batch if it is another connection's, unless too many are in flight.
    pub fn isolate_reads(&mut self, handle: Handle, now: Instant, requests: &mut Vec<Outbound>) {
        let connection = self.connection;
        let Group { gather, batches_max, .. } = &mut self[handle];
        let is_other = std::mem::replace(&mut gather.reader, connection) != connection;
        if is_other && gather.reads.in_flight() + 1 < MEMBER_BATCHES_MAX.min(*batches_max) {
            self.close(handle, Kind::Read, now, requests);
        }
    }

    /// The number of the open batch and the position of its next command. The caller must add that command.
    #[inline]
    fn place(&mut self, handle: Handle, kind: Kind) -> (u64, u32) {
        let group = &mut self.states[handle.0];
        if group.numbers[kind as usize] == 0 {
            self.numbered[kind as usize] += 1;
            group.numbers[kind as usize] = self.numbered[kind as usize];
            if !group.is_listed {
                group.is_listed = true;
                self.open.push(group.id);
            }
            group.has_contents[kind as usize] = group.class.is_some() || group.id.is_class();
        }
        if group.has_contents[kind as usize] {
            let position = group.queue(kind).count();
            let offset = group.queue(kind).len();
            group.contents[kind as usize].enter(self.connection, position, offset);
        }
        (group.numbers[kind as usize], group.queue(kind).count())
    }

    /// Appends a command to an open batch. Returns the batch's number and the command's position in it.
    #[inline]
    pub fn add<'a>(
        &mut self,
        handle: Handle,
        kind: Kind,
        op: Op,
        flags: u8,
        cost: Cost,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> (u64, u32) {
        let place = self.place(handle, kind);
        let group = &mut self.states[handle.0];
        // A command that builds an index, or deletes its documents, ends its batch, because that work runs in
        // steps between log entries.
        let changes_index = matches!(op, Op::FtAlter | Op::FtCreate | Op::FtDropindex);
        let closes_batch =
            changes_index || (group.id.coordination() == Some(Coordination::Single) && op != Op::Scope);
        let queue = group.queue(kind);
        self.pending_bytes += queue.add(op, flags, cost, args) as u64;
        self.pending_growth += cost.growth;
        self.pending_reply += cost.reply;
        if closes_batch {
            queue.close_batch();
        }
        place
    }

    /// Records for the coordinator where the last command of its batch ends, whether the user's access rules
    /// (`Op::Scope`) precede it, and, if known, the group and lock of its only key.
    pub fn describe(
        &mut self,
        handle: Handle,
        has_scope: bool,
        is_direct: bool,
        key: Option<(GroupId, u64)>,
    ) {
        let Group { gather, contents, .. } = &mut self[handle];
        let end = gather.writes.len();
        contents[Kind::Write as usize].commands.push(Routed { end, has_scope, is_direct, key });
    }

    /// Moves the reads after `mark` to the write batch. Returns the number of the read batch, and the write
    /// batch's number with the position of the first moved read.
    pub fn demote(&mut self, handle: Handle, mark: &Mark) -> (u64, (u64, u32)) {
        let place = self.place(handle, Kind::Write);
        let group = &mut self.states[handle.0];
        let reads = Kind::Read as usize;
        let id = group.numbers[reads];
        group.gather.demote(mark);
        group.contents[reads].end_at(group.gather.reads.count(), group.gather.reads.len());
        if group.gather.reads.count() == 0 {
            // The number is free again unless another group has taken a later one. So if there is only one
            // group, its numbers have no gaps.
            group.numbers[reads] = 0;
            if self.numbered[reads] == id {
                self.numbered[reads] -= 1;
            }
        }
        (id, place)
    }

    // ---- Submitting batches ----

    /// Closes an open batch, if it holds anything.
    pub fn close(&mut self, handle: Handle, kind: Kind, now: Instant, requests: &mut Vec<Outbound>) {
        let gather = &mut self[handle].gather;
        let payload = if kind == Kind::Write { gather.leave_writes(now) } else { gather.leave_reads() };
        self.send(handle, payload, requests);
    }

    /// Closes every batch that need not wait for more commands or for earlier batches.
    pub fn close_due(&mut self, now: Instant, requests: &mut Vec<Outbound>) {
        self.due = None;
        let mut open = std::mem::take(&mut self.open);
        open.retain(|id| {
            let handle = self.select(*id);
            let writes = self[handle].gather.leave_due_writes(now);
            self.send(handle, writes, requests);
            if self[handle].gather.reads.in_flight() < self[handle].batches_max {
                self.close(handle, Kind::Read, now, requests);
            }
            let group = &mut self.states[handle.0];
            self.due = self.due.into_iter().chain(group.gather.due()).min();
            group.is_listed = group.numbers != [0; 2];
            group.is_listed
        });
        self.open = open;
    }

    /// Queues a closed batch in `requests`, and replaces the group's number for it with the front end's.
    #[inline]
    fn send(&mut self, handle: Handle, payload: Option<Demand>, requests: &mut Vec<Outbound>) {
        let Some(mut payload) = payload else { return };
        let is_stale = matches!(&payload, Demand::ReadAs { mode, .. } if mode.allows_stale());
        let (kind, number, body, begun) = match &mut payload {
            Demand::Write { sequence, body, left, .. } => {
                (Kind::Write, sequence, body.bytes().clone(), *left)
            }
            Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                (Kind::Read, id, body.clone(), self.turn.began)
            }
            Demand::Group(_) => unreachable!("a queue makes only batches"),
        };
        let group = &mut self.states[handle.0];
        let front_end_number = std::mem::take(&mut group.numbers[kind as usize]);
        let own = std::mem::replace(number, front_end_number);
        let commands = group.queue(kind).last_count();
        let left = self.turn.began.max(begun);
        if let Some(tuning) = &group.view.tuning {
            tuning.count_sent(commands, is_stale);
        }
        let contents = group.has_contents[kind as usize].then(|| {
            group.contents[kind as usize].end_at(commands, body.len());
            Box::new(std::mem::take(&mut group.contents[kind as usize]))
        });
        let batch = InFlight { group: group.id, number: own, body, begun, commands, left };
        self.in_flight[kind as usize].insert(*number, batch);
        requests.push(Outbound { to: group.id, payload, contents });
    }
}

impl Index<Handle> for Groups {
    type Output = Group;
    #[inline(always)]
    fn index(&self, handle: Handle) -> &Group {
        &self.states[handle.0]
    }
}

impl IndexMut<Handle> for Groups {
    #[inline]
    fn index_mut(&mut self, handle: Handle) -> &mut Group {
        &mut self.states[handle.0]
    }
}
