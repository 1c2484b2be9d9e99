//! The agent that receives from clients: it accepts connections, runs their sessions on the input, and passes
//! batches of commands to the replica.
//!
//! A session also produces *plans*, which tell the `Reply` agent where each connection's next replies come
//! from.
//!
//! A receive buffer is parsed in place. Only a partial command, or input that cannot proceed yet, is copied.
//! A connection that cannot proceed is polled once per turn (`watched`). Any other costs only the work on its
//! own input.

mod census;
mod disconnect;
mod events;
mod unauthenticated;
mod users;

use super::activity::{self, Activity};
use super::connection::{Connection, Hold, Totals, Verdict};
use crate::View;
use crate::exchange::Dispatcher;
use crate::options::Options;
use crate::replies::plan::{Flow, Plan, Planned, Settled};
use crate::session::fetch::{Fetcher, Fetching};
use crate::session::slots::ClusterClient;
use crate::session::{Identity, Session, SessionContext, Stop};
use crate::shared::routes::Routes;
use bytes::Bytes;
use hdrhistogram::Histogram;
use quorate_core::base::ring::Producer;
use quorate_core::base::{Instant, Latest, ReadMode};
use quorate_core::wire::hop::Demand;
use quorate_runtime::io::driver::listen_for;
use quorate_runtime::io::port::SharedPort;
use quorate_runtime::io::unauthenticated::Unauthenticated;
use quorate_runtime::io::{Agent, Completion, Driver, Fd, Op, Outcome, Token};
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report, latencies};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The queues and counters that connect `Take` to the other agents.
pub struct TakePorts {
    /// Reply plans, to `front::reply`.
    pub plans: Producer<Planned>,
    /// Client requests for the replica.
    pub requests: Producer<Demand>,
    /// The batches that `front::reply` has settled.
    pub settled: Settled,
}

/// The agent that accepts clients, parses their commands and submits batches.
pub struct Take {
    context: SessionContext,
    ports: TakePorts,
    /// Sends each batch to its group's shard or to the coordinator.
    dispatcher: Dispatcher,
    /// This agent's index in its event loop, which its I/O tokens carry.
    slot: u8,
    /// Those of the client port and of the cluster port.
    listeners: Vec<Fd>,
    /// The client port that the shards share, on a node with several shards.
    port: Option<SharedPort>,
    /// The connections that are accepted and have no session yet. Together with `open`, they number at most
    /// `connections_max`.
    arrivals: VecDeque<Fd>,
    connections: Vec<Option<Connection>>,
    /// The unused indexes of `connections`.
    free: Vec<u32>,
    /// The connections that were not authenticated when they were opened, by client id.
    unauthenticated: Unauthenticated<u32>,
    /// The number of open connections.
    open: usize,
    /// This shard's part of `Facts::connections`.
    open_published: usize,
    /// The node is draining, and this shard has answered and closed all its connections.
    is_drained: bool,
    /// The connections that are polled every turn. Each is listed at most once.
    watched: Vec<u32>,
    /// The connections that have a `fetcher`.
    streaming: Vec<u32>,
    /// The generation number of the newest connection.
    last_generation: u32,
    /// The unparsed bytes of all connections, excluding backlogs.
    rest_bytes: usize,
    /// The bytes of all backlogs: the commands buffered for clients that are blocked or do not read their
    /// replies.
    backlog_bytes: usize,
    /// Warnings for the log. `warnings_dropped` counts those that did not fit since they were last taken.
    warnings: Vec<String>,
    warnings_dropped: u64,
    /// The value of `Settled::broken`, which counts the connections whose sends have failed, at the last
    /// check.
    broken: u64,
    /// When the next timer of a connection expires, or the next search for connections that do not read is
    /// due.
    wake: Option<Instant>,
    /// When to search again for connections that do not read.
    search_at: Instant,
    /// Why no more connections can be accepted.
    accept_error: Option<String>,
    /// Nanoseconds from the first command of a write batch until the batch is submitted.
    receive: Histogram<u64>,
    activity: Activity,
    /// The `Access::epoch` whose users have been applied to all connections.
    users_epoch: u64,
    /// The number of the last request to list or kill connections (see `census`) that this front end has
    /// answered.
    census: u64,
    /// The value of `Discovery::disconnections` that this front end has acted on.
    disconnections: u64,
}

/// The token value that identifies the accept operation.
const LISTEN: u64 = u64::MAX;
/// How long input is still read, and dropped, from a connection that is closed after an error.
const LINGER: Duration = Duration::from_secs(1);
/// Marks the token of a send to a refused connection. The low bits hold the socket.
const REFUSAL: u64 = 1 << 63;
const GENERATION_MASK: u32 = REFUSAL.wrapping_shr(32) as u32 - 1;
/// How often to search for connections that do not read their replies.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// The maximum number of warnings about clients that are logged per second.
const WARNINGS_MAX: usize = 8;
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

impl Take {
    /// Creates the agent. It begins to listen when it is started.
    pub fn new(options: Options, view: View, ports: TakePorts) -> Take {
        Take {
            context: SessionContext::new(options, view),
            ports,
            dispatcher: Dispatcher::alone(),
            slot: 0,
            listeners: Vec::new(),
            port: None,
            arrivals: VecDeque::new(),
            connections: Vec::new(),
            free: Vec::new(),
            unauthenticated: Unauthenticated::default(),
            open: 0,
            open_published: 0,
            is_drained: false,
            watched: Vec::new(),
            streaming: Vec::new(),
            last_generation: 0,
            rest_bytes: 0,
            backlog_bytes: 0,
            warnings: Vec::new(),
            warnings_dropped: 0,
            broken: 0,
            wake: None,
            search_at: Instant::ZERO,
            accept_error: None,
            receive: latencies(),
            activity: Activity::default(),
            users_epoch: 0,
            census: 0,
            disconnections: 0,
        }
    }

    /// Connects the agent to the exchange, through which it reaches every group of the node.
    pub fn dispatching(mut self, dispatcher: Dispatcher) -> Take {
        self.context.has_coordinator =
            dispatcher.identify(self.context.view.node, self.context.view.incarnation);
        Take { dispatcher, ..self }
    }

    /// Shares the client address with the front ends of other shards.
    pub fn sharing(self, port: SharedPort) -> Take {
        Take { port: Some(port), ..self }
    }

    #[cfg(test)]
    pub(crate) fn groups(&self) -> &crate::session::groups::Groups {
        &self.context.groups
    }

    #[cfg(test)]
    pub(crate) fn hub(&self) -> crate::Hub {
        self.context.front_ends.hub().clone()
    }

    #[cfg(test)]
    pub(crate) fn unsent(&self) -> u64 {
        self.ports.settled.unsent.get()
    }

    fn token(&self, index: u32, generation: u32) -> Token {
        Token { agent: self.slot, value: u64::from(generation) << 32 | u64::from(index) }
    }

    /// Makes the agent the front end of shard `shard`, which routes commands to the groups of `routes`.
    /// Without this it serves the one group that its [`View`] describes. The views of all shards must share
    /// one [`Facts`](crate::Facts).
    pub fn routing(mut self, routes: Latest<Routes>, shard: u8) -> Take {
        self.context.route_by(routes, shard);
        self
    }

    // ---- New connections ----

    /// Queues an accepted socket for a session, or refuses it if the node is draining or has too many
    /// connections.
    fn arrive(&mut self, fd: Fd, driver: &mut dyn Driver) {
        if self.context.draining {
            return driver.submit(Op::Close { fd }, Token { agent: self.slot, value: REFUSAL });
        }
        if !self.admit(driver) {
            self.context.counters.connections_refused += 1;
            let token = Token { agent: self.slot, value: REFUSAL | u64::from(fd.0) };
            return driver.submit(Op::Send { fd, parts: vec![Bytes::from_static(TOO_MANY)] }, token);
        }
        self.arrivals.push_back(fd);
    }

    /// Opens sessions for the accepted connections, as far as the queue of plans has space.
    fn admit_arrivals(&mut self, driver: &mut dyn Driver) -> usize {
        let mut admitted = 0;
        while let Some((fd, _)) = self.port.as_ref().and_then(|port| port.take(driver)) {
            self.arrive(fd, driver);
        }
        while !self.arrivals.is_empty() && 0 < self.ports.plans.space() {
            if let Some(fd) = self.arrivals.pop_front() {
                self.open_connection(fd, driver);
                admitted += 1;
            }
        }
        admitted
    }

    fn open_connection(&mut self, fd: Fd, driver: &mut dyn Driver) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.connections.push(None);
            self.context.directory.push(None);
            self.connections.len() as u32 - 1
        });
        let flow = Arc::new(Flow::default());
        let plan = Plan::Open { fd, flow: flow.clone() };
        assert!(self.ports.plans.push(Planned { conn_id: index, plan }).is_ok(), "the ring had space");
        self.context.counters.connections += 1;
        self.last_generation = (self.last_generation + 1) & GENERATION_MASK;
        let place = index as usize;
        let local = driver.local_address(fd).unwrap_or_default();
        let local_port = local.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let is_cluster_client = local_port.is_some() && local_port == self.context.options.cluster_port;
        self.context.directory[place] = Some(Identity {
            id: self.context.front_ends.next_id(),
            peer: driver.peer_address(fd).unwrap_or_default(),
            local,
            since: self.context.now,
            active: self.context.now,
            ..Identity::default()
        });
        let mut session = Session::new(index, flow, false);
        session.cluster_client = is_cluster_client.then(ClusterClient::default);
        if let Some(name) = driver.peer_name(fd) {
            session.set_certificate_user(name.as_bytes());
        }
        session.follow_users(&mut self.context);
        if !session.login.is_authenticated
            && let Some(identity) = &self.context.directory[place]
        {
            self.unauthenticated.insert(identity.id, &identity.peer, index);
            session.login.unauthenticated =
                Some(self.context.front_ends.count_unauthenticated(self.context.shard));
        }
        self.connections[place] = Some(Connection::new(session, fd, self.last_generation));
        self.open += 1;
        self.follow_up(index, driver);
    }

    // ---- Input ----

    /// Parses and runs a connection's buffered input, followed by `fresh`. If nothing is buffered, `fresh` is
    /// parsed in place.
    fn run(&mut self, index: u32, fresh: &[u8]) {
        if !self.context.subscribers.ready.is_empty() {
            self.plan_messages(index);
        }
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        conn.session.input.is_ending = conn.ended;
        // Read the counters before the run, so that an answer that arrives during it counts as progress.
        conn.answered = conn.session.flow.answered();
        conn.sent = conn.session.flow.sent();
        self.context.plans_space = self.ports.plans.space();
        self.context.request_space = self.dispatcher.space(&mut self.ports.requests);
        let before = activity::totals(&self.context.counters);
        conn.stop = if conn.rejection.is_some() {
            conn.rest.append(fresh);
            let is_crowded = self.context.options.partial_bytes_max < self.rest_bytes;
            conn.reject(&mut self.context, is_crowded)
        } else if conn.rest.is_empty() {
            let ran = conn.session.run(&mut conn.parser, &mut self.context, fresh);
            conn.rest.append(&fresh[ran.used..]);
            ran.stop
        } else {
            conn.rest.append(fresh);
            let ran = conn.session.run(&mut conn.parser, &mut self.context, conn.rest.bytes());
            conn.rest.consume(ran.used);
            ran.stop
        };
        self.activity.count(&self.context, index as usize, before, fresh.len());
        self.recount(index);
        self.limit_partial_input(index);
        self.hand_plans(index);
    }

    /// Enforces the limit on the unfinished commands of all connections. The connection that exceeds it gets
    /// an error and is closed.
    fn limit_partial_input(&mut self, index: u32) {
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        let is_over_limit = self.context.options.partial_bytes_max < self.rest_bytes;
        let must_give_up = is_over_limit && !conn.rest.is_empty() && conn.stop == Stop::Starved;
        if must_give_up && conn.session.login.is_authenticated && self.evict_unauthenticated() {
            return;
        }
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        if must_give_up && self.context.plans.len() < self.context.plans_space {
            self.context.counters.refused_overload += 1;
            let error = format!(
                "OVERLOADED incomplete commands of all clients use too much memory: more than {} bytes, a limit that follows \
                 client.bulk_bytes_max; send smaller commands, or fewer at once",
                self.context.options.partial_bytes_max
            );
            conn.session.give_up(&mut self.context, &error);
            self.context.flush_replies();
        }
        if conn.session.input.is_malformed {
            conn.linger.get_or_insert(self.context.now.after(LINGER));
        }
        if conn.session.input.is_closing {
            conn.rest.clear();
            self.recount(index);
        }
    }

    /// Closes an unauthenticated connection that has an unfinished command, so that authenticated clients
    /// have priority. Returns whether it closed one.
    fn evict_unauthenticated(&mut self) -> bool {
        let is_unauthenticated = |conn: &Connection| {
            !conn.session.login.is_authenticated && !conn.finished && !conn.rest.is_empty()
        };
        let found = self.connections.iter().position(|conn| conn.as_ref().is_some_and(is_unauthenticated));
        let Some(index) = found else { return false };
        if self.ports.plans.space() <= self.context.plans.len() {
            return false;
        }
        self.finish(index as u32, Plan::Abandon);
        let conn = self.connections[index].as_mut().expect("it was found");
        if !conn.watched {
            conn.watched = true;
            self.watched.push(index as u32);
        }
        true
    }

    /// Passes the plans that a connection's session has made to `Reply`.
    fn hand_plans(&mut self, index: u32) {
        for plan in self.context.plans.drain(..) {
            assert!(
                self.ports.plans.push(Planned { conn_id: index, plan }).is_ok(),
                "a session emits no more plans than the ring has space for"
            );
        }
    }

    // ---- Connection state ----

    /// Call this after any event on a connection. It closes the connection if that is due, starts or stops
    /// receiving, and adds the connection to `watched` if needed.
    fn follow_up(&mut self, index: u32, driver: &mut dyn Driver) {
        let place = index as usize;
        let Some(conn) = self.connections[place].as_mut() else { return };
        if conn.session.flow.is_broken() && !conn.finished {
            conn.ended = true;
            self.finish(index, Plan::Abandon);
        } else if conn.has_input_ended(self.context.now) && !conn.finished {
            self.finish(index, Plan::Close);
        }
        let Some(conn) = self.connections[place].as_mut() else { return };
        let hold = conn.hold(&self.context.options, self.ports.settled.unsent.get());
        let reads = self.stall(index, hold, driver) || hold.is_none();
        self.set_receiving(index, reads, driver);
        self.schedule_wake(index);
        if let Some(conn) = self.connections[place].as_mut()
            && !conn.watched
            && (conn.waits() || hold.is_some())
        {
            conn.watched = true;
            self.watched.push(index);
        }
    }

    /// Starts or stops the receive operation of a connection. `reads` is whether its input is wanted now.
    fn set_receiving(&mut self, index: u32, reads: bool, driver: &mut dyn Driver) {
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        if conn.finished {
            return;
        }
        let should_receive = reads && !conn.ended;
        let op = if should_receive && !conn.receiving {
            conn.receiving = true;
            Op::Receive { fd: conn.fd }
        } else if !should_receive && conn.receiving && !conn.stopping {
            conn.stopping = true;
            Op::StopReceive { fd: conn.fd }
        } else {
            return;
        };
        let generation = conn.generation;
        driver.submit(op, self.token(index, generation));
    }

    /// Asks for a turn at the time when a connection stops lingering, or its pause ends.
    fn schedule_wake(&mut self, index: u32) {
        let Some(conn) = &self.connections[index as usize] else { return };
        if conn.finished {
            return;
        }
        let paused_until = conn.session.paused_until().filter(|until| self.context.now < *until);
        if let Some(until) = conn.linger.or(paused_until) {
            self.wake_by(until);
        }
    }

    /// Tells `Reply` to end a connection. If the queue of plans is full, this does nothing and is repeated
    /// later.
    fn finish(&mut self, index: u32, plan: Plan) {
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        if self.ports.plans.push(Planned { conn_id: index, plan }).is_ok() {
            conn.finished = true;
            conn.session.release_quotas();
            conn.session.end_blocking(&mut self.context, false);
            conn.session.unsubscribe_all(&mut self.context);
            self.context.subscribers.failed.remove(&index);
            conn.rest.clear();
            self.recount(index);
        }
    }

    /// Handles a connection that does not read its replies, or is blocked (`backlog`). `hold` is the reason
    /// not to read from it. Returns whether to read from it anyway.
    fn stall(&mut self, index: u32, hold: Option<Hold>, driver: &dyn Driver) -> bool {
        let Some(conn) = self.connections[index as usize].as_mut() else { return false };
        if conn.finished || hold != Some(Hold::Unread) {
            conn.end_stall();
            let reads =
                hold.is_some() && conn.buffers_while_blocked(&self.context.options, self.backlog_bytes);
            if reads {
                self.recount(index);
            }
            return reads;
        }
        let now = self.context.now;
        let fd = conn.fd;
        let totals = Totals { unsent: self.ports.settled.unsent.get(), backlog: self.backlog_bytes };
        // A rejected backlog is discarded before more is read.
        let is_behind = conn.rejection.is_some() && matches!(conn.stop, Stop::Budget | Stop::Full);
        match conn.check_stall(now, &self.context.options, totals, || driver.unacknowledged(fd)) {
            Verdict::Wait { until, reads } => {
                self.wake_by(until);
                self.recount(index);
                return reads && !is_behind;
            }
            Verdict::Rejected(why) => {
                self.warn(index, &format!("rejected the rest of a pipeline: {why}"));
                self.wake_by(now);
            }
            Verdict::Abandon(why) if 0 < self.ports.plans.space() => {
                self.context.counters.connections_abandoned += 1;
                self.warn(index, &format!("closed the connection because {why}"));
                self.finish(index, Plan::Abandon);
            }
            Verdict::Abandon(_) => {}
        }
        false
    }

    fn warn(&mut self, index: u32, what: &str) {
        if self.warnings.len() == WARNINGS_MAX {
            self.warnings_dropped += 1;
        } else if let Some(Identity { id, peer, .. }) = &self.context.directory[index as usize] {
            self.warnings.push(format!("client {peer} (id {id}): {what}"));
        }
    }

    /// Updates the totals after a connection's `rest` has changed.
    fn recount(&mut self, index: u32) {
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        if conn.stop == Stop::Starved {
            conn.backlog = None;
        }
        let len = conn.rest.len();
        let (rest, backlog) = if conn.backlog.is_some() { (0, len) } else { (len, 0) };
        let (rest_before, backlog_before) = std::mem::replace(&mut conn.counted, (rest, backlog));
        self.rest_bytes = self.rest_bytes + rest - rest_before;
        self.backlog_bytes = self.backlog_bytes + backlog - backlog_before;
    }

    /// Polls the connections in `watched`. Returns how much was done.
    fn poll_watched(&mut self, driver: &mut dyn Driver) -> usize {
        let before = self.context.counters.commands + self.context.queued_parts;
        let mut freed = 0;
        for position in 0..self.watched.len() {
            let index = self.watched[position];
            let Some(conn) = self.connections[index as usize].as_mut() else { continue };
            if conn.finished && conn.session.flow.is_gone() {
                conn.session.charge_replies(self.context.now);
                self.free_connection(index);
                freed += 1;
                continue;
            }
            let is_due = conn.stop == Stop::Waiting
                && conn.session.paused_until().is_some_and(|until| until <= self.context.now);
            if !conn.finished && (conn.can_go_on() || is_due) {
                self.run(index, &[]);
            }
            // The connection is already in `watched`, so `follow_up` does not add it again. It is removed
            // below if it no longer waits.
            self.follow_up(index, driver);
        }
        let connections = &mut self.connections;
        let options = &self.context.options;
        let unsent = self.ports.settled.unsent.get();
        self.watched.retain(|index| {
            let Some(conn) = connections[*index as usize].as_mut() else { return false };
            conn.watched = conn.waits() || conn.hold(options, unsent).is_some();
            conn.watched
        });
        (self.context.counters.commands + self.context.queued_parts - before) as usize + freed
    }

    /// Forgets a connection whose socket is closed, so that its index can be used again.
    fn free_connection(&mut self, index: u32) {
        self.connections[index as usize] = None;
        if let Some(identity) = self.context.directory[index as usize].take() {
            self.unauthenticated.remove(identity.id);
        }
        self.free.push(index);
        self.open -= 1;
        self.context.front_ends.release();
    }

    /// Fetches large values for the connections that are being sent some. Returns how many commands it submitted.
    fn fetch_values(&mut self, driver: &mut dyn Driver) -> usize {
        for index in self.ports.settled.streaming.take() {
            if let Some(conn) = &mut self.connections[index as usize]
                && conn.fetcher.is_none()
            {
                conn.fetcher = Some(Box::new(Fetcher::new(self.context.now)));
                self.streaming.push(index);
            }
        }
        let mut streaming = std::mem::take(&mut self.streaming);
        let mut submitted = 0;
        streaming.retain(|&index| {
            let Some(conn) = self.connections[index as usize].as_mut() else { return false };
            let Some(fetcher) = &mut conn.fetcher else { return false };
            self.context.plans_space = self.ports.plans.space();
            self.context.request_space = self.dispatcher.space(&mut self.ports.requests);
            self.context.groups.connection = index;
            let fetching = fetcher.step(&mut self.context, &conn.session.flow, conn.received);
            submitted += self.context.plans.len();
            match fetching {
                Fetching::Until(until) => self.wake_by(until),
                Fetching::Done => {
                    conn.fetcher = None;
                    return false;
                }
                Fetching::Failed(why) if 0 < self.ports.plans.space() => {
                    conn.fetcher = None;
                    self.context.counters.connections_abandoned += 1;
                    self.warn(index, &format!("closed the connection because {why}"));
                    self.finish(index, Plan::Abandon);
                    self.follow_up(index, driver);
                }
                Fetching::Failed(_) => {}
            }
            self.hand_plans(index);
            true
        });
        self.streaming = streaming;
        submitted
    }

    /// Finds idle connections that have broken or do not read their replies. This scans all connections, so
    /// it runs only after a connection has broken, or periodically while many bytes are unsent.
    fn search(&mut self, driver: &mut dyn Driver) {
        let unread = self.context.options.unsent_bytes_max < self.ports.settled.unsent.get();
        let due = unread && self.search_at <= self.context.now;
        let broken = self.ports.settled.broken.get();
        if due || broken != self.broken {
            self.broken = broken;
            self.search_at = self.context.now.after(SEARCH_EVERY);
            for index in 0..self.connections.len() as u32 {
                if let Some(conn) = &self.connections[index as usize]
                    && !conn.finished
                    && !conn.watched
                {
                    self.follow_up(index, driver);
                }
            }
        }
        if unread {
            self.wake_by(self.search_at);
        }
    }

    fn wake_by(&mut self, at: Instant) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Stops accepting connections and reading input. The commands that have arrived are still answered.
    fn begin_drain(&mut self, driver: &mut dyn Driver) {
        self.context.draining = true;
        self.context.front_ends.set_closed();
        let token = Token { agent: self.slot, value: REFUSAL };
        for fd in self.listeners.drain(..) {
            driver.submit(Op::Close { fd }, token);
        }
        for fd in self.arrivals.drain(..) {
            self.context.front_ends.release();
            driver.submit(Op::Close { fd }, token);
        }
        for index in 0..self.connections.len() as u32 {
            if let Some(conn) = self.connections[index as usize].as_mut() {
                conn.ended = true;
                self.follow_up(index, driver);
            }
        }
    }

    /// Passes the batches that are due to the replica.
    fn send_requests(&mut self, driver: &dyn Driver) -> usize {
        let context = &mut self.context;
        context.close_due_batches();
        let count = context.requests.len();
        context.counters.batches += count as u64;
        for mut batch in context.requests.drain(..) {
            if let Demand::Write { left, .. } = &mut batch.payload {
                let came = std::mem::replace(left, driver.fresh());
                self.receive.saturating_record(left.since(came).as_nanos() as u64);
            }
            self.dispatcher.send(batch);
        }
        count.max(self.dispatcher.work(context.now, &mut self.ports.requests))
    }

    /// Updates the counters that concern the whole node.
    fn publish(&mut self) {
        let SessionContext { front_ends, view, counters, groups, shard, draining, .. } = &self.context;
        self.context.publish_pause();
        front_ends.publish(*shard, counters.commands, counters.bytes_in);
        // All shards add to the same counter.
        if self.open != self.open_published {
            view.facts.connections.add((self.open as u64).wrapping_sub(self.open_published as u64));
            self.open_published = self.open;
        }
        if *draining && self.open == 0 && groups.is_settled() && !self.is_drained {
            self.is_drained = true;
            if front_ends.finish_drain() {
                view.facts.drained.set(1);
            }
        }
    }

    /// Handles the completion of a receive, which has brought bytes or has ended.
    fn received(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let index = completion.token.value as u32;
        let generation = (completion.token.value >> 32) as u32;
        let live = |conn: &&mut Connection| conn.generation == generation && !conn.finished;
        let conn = self.connections.get_mut(index as usize).and_then(|s| s.as_mut()).filter(live);
        let Some(conn) = conn else {
            // The connection is closed or closing, so its input is dropped.
            if let Outcome::Received { buffer, .. } = completion.outcome {
                driver.recycle(buffer);
            }
            return;
        };
        if completion.last {
            conn.receiving = false;
            conn.stopping = false;
        }
        match completion.outcome {
            Outcome::Received { buffer, len } => {
                self.context.counters.bytes_in += len as u64;
                if !conn.ended {
                    self.take_in(index, driver.received(buffer, len));
                }
                driver.recycle(buffer);
            }
            Outcome::Closed { stopped: true } => {}
            _ => conn.ended = true,
        }
        self.follow_up(index, driver);
    }

    /// Runs received bytes, or buffers them if the connection is waiting.
    fn take_in(&mut self, index: u32, bytes: &[u8]) {
        let Some(conn) = self.connections[index as usize].as_mut() else { return };
        conn.received += bytes.len() as u64;
        if conn.session.input.is_closing {
            return;
        }
        if conn.stop == Stop::Starved || conn.rejection.is_some() {
            return self.run(index, bytes);
        }
        // The connection is already waiting, so its input is buffered until its turn.
        conn.rest.append(bytes);
        self.recount(index);
    }
}

impl Agent for Take {
    fn name(&self) -> &'static str {
        "take"
    }

    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.slot = slot;
        self.context.started = driver.now();
        let Options { address, cluster_port, .. } = &self.context.options;
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let cluster =
            cluster_port.map(|port| ("Cluster clients (client.cluster_port)", format!("{host}:{port}")));
        for (whom, address) in std::iter::once(("clients", address.clone())).chain(cluster) {
            let listener = match &mut self.port {
                Some(port) => port.listen(whom, &address, driver)?,
                None => Some(listen_for(whom, &address, driver)?),
            };
            if let Some(listener) = listener {
                driver.submit(Op::Accept { listener }, Token { agent: slot, value: LISTEN });
                self.listeners.push(listener);
            }
        }
        Ok(())
    }

    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        self.context.now = driver.now();
        self.context.clock = driver.clock();
        // Refresh here too. A client's next commands can arrive before `work` runs again, and its answered
        // commands must no longer count as load. Also, nothing wakes an idle front end when the node has
        // loaded its data or has new routes.
        if self.context.groups.has_answered_writes(&self.ports.settled)
            || self.context.groups.is_outdated(self.context.now)
        {
            self.context.refresh(&self.ports.settled);
        }
        let value = completion.token.value;
        match completion.outcome {
            Outcome::Accepted(fd) => {
                let kept = match &mut self.port {
                    Some(port) => port.spread(fd, driver),
                    None => Some(fd),
                };
                if let Some(fd) = kept {
                    self.arrive(fd, driver);
                }
            }
            // The driver retries transient errors by itself, so this one is permanent.
            Outcome::Failed { error, .. } if value == LISTEN && !self.listeners.is_empty() => {
                self.accept_error =
                    Some(format!("cannot accept client connections any more ({error}); restart the node"));
            }
            _ if value == LISTEN => {}
            _ if value & REFUSAL != 0 => driver.submit(Op::Close { fd: Fd(value as u32) }, completion.token),
            _ => self.received(completion, driver),
        }
    }

    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.context.now = driver.now();
        self.context.clock = driver.clock();
        self.context.refresh(&self.ports.settled);
        self.context.view.follow();
        if !self.context.draining && self.context.view.facts.drain.get() == 1 {
            self.begin_drain(driver);
        }
        self.displace_for_others(driver);
        let mut done = self.admit_arrivals(driver);
        self.wake = None;
        self.follow_users(driver);
        self.follow_disconnections(driver);
        self.search(driver);
        done += self.poll_watched(driver);
        done += self.follow_events(driver);
        done += self.fetch_values(driver);
        done += self.answer_census(driver);
        done += self.send_requests(driver);
        self.publish();
        self.activity.publish(&self.context);
        done
    }

    fn deadline(&self) -> Option<Instant> {
        let timers = self.wake.into_iter().chain(self.context.waiters.deadline());
        timers.chain(self.context.groups.due()).chain(self.dispatcher.deadline()).min()
    }

    fn failure(&self) -> Option<String> {
        self.accept_error.clone()
    }

    fn take_warnings(&mut self) -> Vec<String> {
        let dropped = std::mem::take(&mut self.warnings_dropped);
        let more = (0 < dropped).then(|| format!("{dropped} more clients did not read their replies"));
        self.warnings.drain(..).chain(more).collect()
    }
}

impl Metered for Take {
    fn report(&self, to: &mut dyn Report) {
        let c = &self.context.counters;
        let counters = [
            ("quorate_client_connections_total", "Client connections accepted.", c.connections),
            (
                "quorate_client_connections_refused_total",
                "Client connections refused because client.connections_max was reached.",
                c.connections_refused,
            ),
            (
                "quorate_client_connections_abandoned_total",
                "Client connections closed because they did not read their replies.",
                c.connections_abandoned,
            ),
            ("quorate_commands_total", "Commands received from clients.", c.commands),
            ("quorate_write_commands_total", "Write commands submitted to the log.", c.writes),
            ("quorate_read_commands_total", "Read commands served without the log.", c.reads),
            (
                "quorate_read_commands_in_log_total",
                "Read commands sent through the log, for example behind a write of the same connection.",
                c.reads_in_log,
            ),
            ("quorate_staged_commands_total", "Large commands sent through the log in chunks.", c.staged),
            ("quorate_batches_total", "Batches of commands passed to the replica.", c.batches),
            ("quorate_client_received_bytes_total", "Bytes received from clients.", c.bytes_in),
            (
                "quorate_client_protocol_errors_total",
                "Connections closed because of a protocol error.",
                c.protocol_errors,
            ),
            (
                "quorate_commands_refused_memory_total",
                "Commands refused with -OOM before replication.",
                c.refused_memory,
            ),
            (
                "quorate_commands_refused_overload_total",
                "Commands refused with -OVERLOADED before replication.",
                c.refused_overload,
            ),
        ];
        for (name, help, value) in counters {
            to.counter(name, help, &[], value);
        }
        self.report_users(to);
        for (mode, count) in ReadMode::NAMES.into_iter().zip(c.reads_by_mode) {
            let help = "Read commands served without the log, by read mode.";
            to.counter("quorate_read_mode_commands_total", help, &[("mode", mode)], count);
        }
        Stage::Receive.report(("shard", &self.dispatcher.shard().to_string()), &self.receive, to);
        to.share("quorate_client_connections", "Open client connections.", &[], self.open as f64);
        let unfinished = (self.rest_bytes + self.backlog_bytes) as f64;
        to.share(
            "quorate_client_unfinished_bytes",
            "Bytes received from clients and not yet parsed.",
            &[],
            unfinished,
        );
        let pending = self.context.groups.pending_bytes() as f64;
        to.share(
            "quorate_client_pending_bytes",
            "Bytes of commands that are waiting for a reply.",
            &[],
            pending,
        );
    }
}
