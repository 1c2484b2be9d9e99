//! [`SessionContext`]: the state that the connections of one front end share, and the place where their sessions leave their output.
//!
//! That output is batches for the groups, and *plans*, which tell the `Reply` agent where each connection's
//! next replies come from.

use super::*;
use crate::shared::hub::Notifications;

/// What `CLIENT LIST` shows about a connection. It is kept outside the session, because any connection may
/// ask about all others.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    /// The client id, which increases with each connection.
    pub id: u64,
    pub peer: String,
    pub local: String,
    pub name: Vec<u8>,
    pub library: Vec<u8>,
    pub library_version: Vec<u8>,
    pub since: Instant,
    /// When the client last sent a command. `command` is that command's name.
    pub active: Instant,
    pub command: &'static str,
    pub version: Version,
    /// Commands queued since MULTI.
    pub queued: Option<usize>,
    pub database: u8,
    /// `CLIENT KILL` has asked for the connection to be closed.
    pub is_killed: bool,
    /// Whether the connection's pipelined commands for different groups may execute out of order.
    pub is_relaxed: bool,
    pub read_mode: ReadMode,
    /// Its user, once it is authenticated.
    pub account: Option<Arc<Account>>,
}

/// The front end's statistics since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub connections: u64,
    pub connections_refused: u64,
    pub connections_abandoned: u64,
    pub commands: u64,
    pub writes: u64,
    pub reads: u64,
    /// `reads` by `ReadMode::index`.
    pub reads_by_mode: [u64; ReadMode::NAMES.len()],
    /// Reads that were ordered through the log.
    pub reads_in_log: u64,
    pub batches: u64,
    /// Commands that went through the log in chunks.
    pub staged: u64,
    pub bytes_in: u64,
    pub protocol_errors: u64,
    pub refused_memory: u64,
    pub refused_overload: u64,
    pub refused_permission: u64,
    pub refused_quota: u64,
    pub authentications_failed: u64,
}

/// The settings and state that all sessions of a front end read, and the queues that they write.
pub(crate) struct SessionContext {
    pub options: Options,
    /// The hash of `Options::password`.
    pub secret: Option<PasswordHash>,
    pub access: Access,
    /// The published state of the node, as the front end sees it.
    pub view: View,
    pub shard: u8,
    pub front_ends: FrontEnds,
    pub groups: Groups,
    /// The identity of each open connection, by connection index.
    pub directory: Vec<Option<Identity>>,
    pub counters: Counters,
    /// The monotonic time.
    pub now: Instant,
    /// The wall-clock time.
    pub clock: Stamp,
    pub started: Instant,
    /// Whether the node is loading its data. Commands for the store check their own group's state instead.
    pub loading: bool,
    /// Whether the node is shutting down.
    pub draining: bool,
    /// Whether the node was removed from the cluster.
    pub is_removed: bool,
    /// Whether a coordinator is available for commands across partitions.
    pub has_coordinator: bool,
    /// The latest list of unavailable groups, and its version.
    pub(super) outages: (Arc<Outages>, u64),
    /// Set while commands wait for a resize.
    pub(super) pause: Option<pause::Pause>,
    /// Bytes of replies that are encoded and unsent, of all connections.
    pub unsent: u64,
    /// The free space in the ring of plans. `request_space` is that for batches.
    pub plans_space: usize,
    pub request_space: usize,
    /// The plans of the running session. They are passed on before `requests`, so that `Reply` knows of a
    /// batch before its answer can come.
    pub plans: Vec<Plan>,
    /// Batches that were closed because they are full.
    pub requests: Vec<crate::batching::contents::Outbound>,
    /// Replies that the front end has made itself and that are not yet in a plan. `replied` is their number.
    pub replies: Vec<u8>,
    pub replied: u32,
    /// The bytes of such replies in the current call of `Session::run`, including suppressed ones.
    pub composed: usize,
    /// Bytes that all connections have queued since MULTI.
    pub queued_bytes: SharedCounter,
    /// The last token given to a WATCH.
    pub watches: u64,
    /// How many uploads have begun. An upload sends a large command through the log in chunks.
    pub uploads: u64,
    /// How often a part of a large command has been queued after MULTI. A change tells the event loop that
    /// work was done.
    pub queued_parts: u64,
    /// Draws the group for `RANDOMKEY`.
    pub random: Prng,
    pub subscribers: Subscribers,
    pub waiters: Waiters,
    pub remote_waiters: RemoteWaiters,
    /// The counter from which blocking commands take their `ONCE` sequence numbers.
    pub attempts: u64,
    /// The keys that stale reads have used, which are yet to be reported for eviction.
    pub(super) uses: uses::Uses,
}

impl SessionContext {
    /// Counts a command that the quota of a group refuses, and returns its error.
    #[cold]
    pub(super) fn refuse_as_full<T: From<&'static str>>(&mut self) -> T {
        self.counters.refused_memory += 1;
        "OOM command not allowed when used memory > 'maxmemory'. Delete keys, or raise it with `quorate ctl groups set-quota`.".into()
    }

    pub fn new(options: Options, view: View) -> SessionContext {
        SessionContext {
            secret: options.password.as_ref().map(|p| hash_password(p.as_bytes())),
            access: Access::new(),
            groups: Groups::alone(&options, &view),
            random: Prng::from_seed(view.incarnation << 8 | u64::from(view.node.0)),
            options,
            view,
            shard: 0,
            front_ends: FrontEnds::new(1),
            directory: Vec::new(),
            counters: Counters::default(),
            now: Instant::ZERO,
            clock: Stamp::ZERO,
            started: Instant::ZERO,
            loading: false,
            draining: false,
            is_removed: false,
            has_coordinator: false,
            outages: Default::default(),
            pause: None,
            unsent: 0,
            plans_space: 0,
            request_space: 0,
            plans: Vec::new(),
            requests: Vec::new(),
            replies: Vec::new(),
            replied: 0,
            composed: 0,
            queued_bytes: SharedCounter::default(),
            watches: 0,
            uploads: 0,
            queued_parts: 0,
            subscribers: Subscribers::default(),
            waiters: Waiters::default(),
            remote_waiters: RemoteWaiters::default(),
            attempts: 0,
            uses: Default::default(),
        }
    }
    /// The error for a command that the group cannot accept now, if any.
    #[inline(always)]
    pub fn refusal(&self, handle: Handle, command: &Command, op: Op) -> Option<Cow<'static, str>> {
        let group = &self.groups[handle];
        if self.is_removed {
            Some(REMOVED.into())
        } else if group.is_loading && !command.flags.has(Flags::LOADING) {
            Some(self.loading_error(handle).into())
        } else if self.draining {
            Some(DRAINING.into())
        } else if group.is_repairing && op.is_read() {
            Some(REPAIRING.into())
        } else {
            None
        }
    }
    /// The error of a group that is loading.
    pub fn loading_error(&self, handle: Handle) -> &'static str {
        let group = &self.groups[handle];
        // While a log is being replayed, the feature level may still rise without any action of the operator.
        if group.is_below_level && group.view.loaded.get() != 0 { super::BELOW_LEVEL } else { LOADING }
    }
    /// Describes a command for the store. `args` follow its name.
    #[inline(always)]
    pub fn submission<'a>(
        &self,
        handle: Handle,
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Submission {
        let bytes = batch_bytes(args.clone());
        let largest = &self.groups[handle].largest;
        let growth = largest.growth(op, (bytes, 1 + args.size_hint().0), args.clone());
        Submission {
            handle,
            op,
            bytes,
            cost: Cost { growth, reply: largest.reply(op, args) },
            is_part: false,
        }
    }
    /// Whether the rings have space for one more command, which may close a batch.
    #[inline]
    pub fn has_space(&self) -> bool {
        // Reserve space for two batches that are still being gathered, and for two more that one command can
        // close.
        self.plans.len() + 3 <= self.plans_space && self.requests.len() + 4 <= self.request_space
    }
    /// Charges a command that visits every group to `composed`, as if it had a long reply, so that
    /// `Session::run` yields after a few such commands.
    pub fn count_groups_as_work(&mut self) {
        self.composed += 32 * self.groups.routes().map_or(0, |routes| routes.groups.len() - 1);
    }
    /// Makes a plan of the local replies so far.
    #[inline]
    pub fn flush_replies(&mut self) {
        if 0 < self.replied {
            let bytes = Bytes::from(std::mem::take(&mut self.replies));
            self.plans.push(Plan::Local { bytes, count: std::mem::take(&mut self.replied) });
        }
    }
    /// Closes the open batch if it has no space for `bytes` of commands with `reply` bytes of replies.
    #[inline]
    pub(super) fn make_space(
        &mut self,
        handle: Handle,
        kind: BatchKind,
        bytes: usize,
        reply: u64,
    ) -> Result<(), Refusal> {
        if self.groups[handle].is_batch_full(kind, bytes, reply, self.options.batch_bytes_max) {
            self.groups.close_full(handle, kind, self.now, &mut self.requests).map_err(Refusal::Wait)?;
        }
        Ok(())
    }
    /// Closes the open read batch unless it has this read mode, and holds searches exactly if `is_search`.
    #[inline(always)]
    pub(super) fn select_read_batch(
        &mut self,
        handle: Handle,
        mode: ReadMode,
        is_search: bool,
    ) -> Result<(), Refusal> {
        let gather = &self.groups[handle].gather;
        if gather.read_mode == mode && gather.has_searches == is_search {
            return Ok(());
        }
        self.groups
            .switch_read_mode(handle, mode, is_search, self.now, &mut self.requests)
            .map_err(Refusal::Wait)
    }
    /// Adds a command that the front end has generated to a batch, and plans its reply.
    pub fn send_internal(
        &mut self,
        handle: Handle,
        kind: BatchKind,
        purpose: Purpose,
        cost: Cost,
        args: &[&[u8]],
    ) -> Result<(), Stop> {
        let bytes = batch_bytes(args.iter().copied());
        let fits = self.groups.fits_command(handle, bytes, self.options.pending_bytes_max)
            && self.groups.fits_reply(handle, cost.reply);
        if !fits || !self.has_space() || self.make_space(handle, kind, bytes, cost.reply).is_err() {
            return Err(Stop::Full);
        }
        let op = match purpose {
            Purpose::Chunk => Op::Stage,
            Purpose::Fetch => Op::Fetch,
            Purpose::Hold => Op::Hold,
            Purpose::Notice => Op::Relay,
            Purpose::Use => Op::Touch,
            Purpose::Awaited | Purpose::Overtaking => Op::Peek,
        };
        let flags = if purpose == Purpose::Use { FLAG_UNLOCKED } else { 0 };
        let (batch, first) = self.groups.add(handle, kind, op, flags, cost, args.iter().copied());
        let range =
            Range { batch, first, count: 1, writes: 0, group: self.groups[handle].id.group(), silent: true };
        self.flush_replies();
        self.plans.push(Plan::Internal(InternalPlan { kind, range, purpose }));
        Ok(())
    }
    /// Moves the batches that are due to `requests`.
    pub fn close_due_batches(&mut self) {
        self.groups.close_due(self.now, &mut self.requests);
    }
    /// Switches from the single group of `new` to routing by the catalog, as the front end of `shard`.
    pub fn route_by(&mut self, routes: Latest<Routes>, shard: u8) {
        self.shard = shard;
        self.front_ends = routes.latest().front_ends.clone();
        self.options.divide(self.front_ends.count());
        self.front_ends.discovery().set_aliases(self.options.sentinel_names.clone());
        self.groups = Groups::routed(routes, &self.options);
        let flags = Notifications::parse(self.options.notify_keyspace_events.as_bytes());
        let flags = flags.expect("the configuration has checked the flags");
        // A value from `CONFIG SET` takes precedence.
        self.front_ends.hub().change(|interests| _ = interests.notifications.get_or_insert(flags));
    }
    /// Reads the state that other agents and threads publish.
    pub fn refresh(&mut self, settled: &Settled) {
        if self.groups.refresh(self.now, settled) {
            self.follow_resize();
        }
        for (body, latency) in self.groups.answered.drain(..) {
            self.front_ends.latencies().record(&body, latency, self.clock);
        }
        self.access.refresh(self.front_ends.users());
        self.refresh_remote_waiters(settled);
        self.unsent = settled.unsent.get();
        settled.statistics.get_or_init(|| self.front_ends.statistics().clone());
        settled.cut_off.set(self.front_ends.split_state().is_node_cut_off().into());
        self.loading = self.view.facts.loaded.get() == 0 || self.groups[FIRST].is_below_level;
        self.is_removed = self.front_ends.is_removed();
        if let Some(outages) = self.front_ends.outages().news(&mut self.outages.1) {
            self.follow_outages(outages);
        }
    }
}

impl SessionContext {
    /// Applies reloaded settings. Connections that have logged in stay logged in.
    pub fn reload(&mut self, new: Options) {
        self.secret = new.password.as_ref().map(|password| hash_password(password.as_bytes()));
        self.options = Options {
            password: new.password,
            connections_max: new.connections_max,
            pipeline_max: new.pipeline_max,
            unsent_bytes_max: new.unsent_bytes_max,
            unsent_bytes_total_max: new.unsent_bytes_total_max,
            subscriber_bytes_max: new.subscriber_bytes_max,
            backlog_bytes_max: new.backlog_bytes_max,
            backlog_bytes_total_max: new.backlog_bytes_total_max,
            ..self.options.clone()
        };
    }
}
