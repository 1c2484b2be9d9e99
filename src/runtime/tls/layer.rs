//! [`Layer`]: runs TLS between an I/O `Driver` and the agents that use it (the "user").
//!
//! The user submits socket operations to the layer and gets completions from it, under the driver's contract
//! and in plaintext. `Accepted` and `Connected` come only after the handshake, so a half-finished handshake
//! never occupies one of the user's connections. The layer itself limits the number of handshakes, their
//! duration and their CPU time per turn (one pass of the thread's event loop).
//!
//! A token identifies an operation in its completion. A connection's *origin* is the user's `Accept` or
//! `Connect` operation that created it.

use super::connection::{Connection, Phase, Receive, Sender};
use super::records::Session;
use super::{Connector, Credentials, HANDSHAKE_RECORD, Layered, prefetch};
use crate::io::unauthenticated::Unauthenticated;
use crate::io::{BufferId, Completion, Driver, Fd, Op, Outcome, Token};
use crate::meter::{Metered, Report};
use quorate_core::base::{Instant, SortedMap};
use rustc_hash::FxHashMap as HashMap;
use rustls::server::UnbufferedServerConnection;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// How long sending the last record of a closed connection may take.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);
/// Limits the handshake work per turn. One step costs up to a key exchange and a signature, and consensus
/// runs on the same thread.
const HANDSHAKE_STEPS_PER_TURN: usize = 4;
/// Once a connection has buffered more handshake bytes than this, they are processed at once, which bounds
/// their memory.
const INPUT_BYTES_MAX: usize = 16 << 10;
const NOT_TLS: &[u8] =
    b"-ERR this port requires TLS; connect with redis-cli --tls, or with a rediss:// URL\r\n";

/// The token bit that marks a send. The other bits of the layer's own tokens hold an id from `connections` or
/// `origins`, shifted left by one.
const SEND: u64 = 1;

/// TLS for all sockets of one user of a driver.
pub struct Layer {
    side: Side,
    /// The last id assigned in `connections` or `origins`. Ids are never reused.
    last_id: u64,
    connections: HashMap<u64, Box<Connection>>,
    /// The ids of the connections that have been given to the user, by socket.
    open: HashMap<Fd, u64>,
    /// The user's outstanding `Accept` and `Connect` operations; the latter with their address.
    origins: SortedMap<u64, (Token, String)>,
    /// The connections in the phase `Handshake`, with their deadlines.
    handshakes: Unauthenticated<Instant>,
    /// The connections with unprocessed handshake `input`.
    waiting: VecDeque<u64>,
    /// The connections in the phase `Closing`, ordered by deadline. Some may have been removed already.
    closing: VecDeque<(Instant, u64)>,
    events: Events,
    /// The plaintext buffers that were handed to the user with `Received`, by `BufferId`. A recycled buffer
    /// is empty.
    lent: Vec<Vec<u8>>,
    /// The indexes in `lent` that can be reused.
    free: Vec<u16>,
    counts: Counts,
    /// The credentials' reload count when the open connections were last checked for revocation.
    reloads: u64,
    /// Why the last client certificate was refused, and whether that was logged.
    refusal: (String, bool),
}

enum Side {
    Server { credentials: Credentials, handshakes_max: usize },
    Client(Connector),
}

/// The events not yet delivered to the user's agents, by `Token::agent`. There are only one or two agents.
#[derive(Default)]
struct Events(Vec<(u8, VecDeque<(Token, Event)>)>);

impl Events {
    fn of(&mut self, agent: u8) -> Option<&mut VecDeque<(Token, Event)>> {
        self.0.iter_mut().find(|(other, _)| *other == agent).map(|(_, queue)| queue)
    }

    fn push(&mut self, token: Token, event: Event) {
        match self.of(token.agent) {
            Some(queue) => {
                // Clearing an empty queue restarts it at its first slot, which is in the CPU cache.
                if queue.is_empty() {
                    queue.clear();
                }
                queue.push_back((token, event));
            }
            None => self.0.push((token.agent, [(token, event)].into())),
        }
    }
}

enum Event {
    Data(Vec<u8>),
    /// An outcome, and whether it is the operation's last.
    Other(Outcome, bool),
}

/// The numbers of handshakes, by outcome.
#[derive(Default)]
struct Counts {
    completed: u64,
    failed: u64,
    evicted: u64,
}

impl Layer {
    /// A layer that accepts Redis clients. At most `handshakes_max` sockets are in a handshake, and at most
    /// as many are being closed.
    pub fn server(credentials: Credentials, handshakes_max: usize) -> Layer {
        Layer::new(Side::Server { credentials, handshakes_max })
    }

    /// A layer that connects to servers.
    pub fn client(connector: Connector) -> Layer {
        Layer::new(Side::Client(connector))
    }

    fn new(side: Side) -> Layer {
        Layer {
            side,
            last_id: 0,
            connections: HashMap::default(),
            open: HashMap::default(),
            origins: SortedMap::new(),
            handshakes: Unauthenticated::default(),
            waiting: VecDeque::new(),
            closing: VecDeque::new(),
            events: Events::default(),
            lent: Vec::new(),
            free: Vec::new(),
            counts: Counts::default(),
            reloads: 0,
            refusal: (String::new(), true),
        }
    }

    /// The driver for the layer's user, who must submit only socket operations.
    pub fn over<'a>(&'a mut self, driver: &'a mut dyn Driver) -> Layered<'a> {
        Layered { layer: self, driver }
    }

    // ---- from the user ------------------------------------------------------------------------------------------

    /// Handles one of the user's operations. `Accept` and `Connect` go to the driver under a token of the
    /// layer. The others act on the TLS state of their socket.
    pub(super) fn submit(&mut self, op: Op, token: Token, driver: &mut dyn Driver) {
        let (Op::Receive { fd } | Op::StopReceive { fd } | Op::Send { fd, .. } | Op::Close { fd }) = op
        else {
            let address = if let Op::Connect { address } = &op { address.clone() } else { String::new() };
            self.last_id += 1;
            self.origins.insert(self.last_id, (token, address));
            return driver.submit(op, Token { agent: token.agent, value: self.last_id << 1 });
        };
        let Some((id, connection)) =
            self.open.get(&fd).and_then(|id| Some((*id, self.connections.get_mut(id)?)))
        else {
            return match op {
                // A socket without TLS state is a listener.
                Op::Close { .. } => driver.submit(op, token),
                Op::StopReceive { .. } => {}
                _ => self.emit(token, failed(io::ErrorKind::NotConnected.into())),
            };
        };
        prefetch::<Connection>(connection);
        match op {
            Op::Receive { .. } => connection.receiver = Some(token),
            Op::StopReceive { .. } => {
                if let Some(receiver) = connection.receiver.take() {
                    self.emit(receiver, Outcome::Closed { stopped: true });
                }
            }
            Op::Send { mut parts, .. } => match connection.encrypt(&parts) {
                Ok(bytes) => {
                    parts.clear();
                    connection.sender = Some(Sender { token, bytes, parts, is_submitted: false });
                }
                Err(error) => self.emit(token, failed(error)),
            },
            _ => {
                connection.notify_close();
                return self.close(id, driver);
            }
        }
        self.advance(id, driver);
    }

    /// The next completion for one of the user's agents.
    pub fn completion(&mut self, agent: u8) -> Option<Completion> {
        // All buffer ids are in use until the user recycles one.
        if self.free.is_empty() && usize::from(u16::MAX) <= self.lent.len() {
            return None;
        }
        let (token, event) = self.events.of(agent)?.pop_front()?;
        Some(match event {
            Event::Other(outcome, last) => Completion { token, outcome, last },
            Event::Data(bytes) => {
                let index = self.free.pop().unwrap_or_else(|| {
                    self.lent.push(Vec::new());
                    self.lent.len() as u16 - 1
                });
                let outcome = Outcome::Received { buffer: BufferId(index), len: bytes.len() };
                self.lent[usize::from(index)] = bytes;
                Completion { token, outcome, last: false }
            }
        })
    }

    pub(super) fn agent_with_events(&self) -> Option<u8> {
        self.events.0.iter().find(|(_, events)| !events.is_empty()).map(|(agent, _)| *agent)
    }

    /// Whether there is something to do without waiting for the driver.
    pub fn has_work(&self) -> bool {
        !self.waiting.is_empty() || self.agent_with_events().is_some()
    }

    pub(super) fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        &self.lent[usize::from(buffer.0)][..len]
    }
    pub(super) fn recycle(&mut self, buffer: BufferId) {
        self.lent[usize::from(buffer.0)] = Vec::new();
        self.free.push(buffer.0);
    }
    pub(super) fn peer_name(&self, fd: Fd) -> Option<String> {
        self.connections.get(self.open.get(&fd)?)?.peer_name()
    }

    /// Queues a completion for the user. Every outcome but `Accepted` ends its operation.
    fn emit(&mut self, token: Token, outcome: Outcome) {
        let last = !matches!(outcome, Outcome::Accepted(_));
        self.events.push(token, Event::Other(outcome, last));
    }

    // ---- from the driver ----------------------------------------------------------------------------------------

    /// Handles a completion from the driver.
    pub fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let (id, is_send) = (completion.token.value >> 1, completion.token.value & SEND != 0);
        let Some(connection) = self.connections.get_mut(&id) else {
            return self.complete_origin(id, completion, driver);
        };
        if is_send {
            connection.is_sending = false;
        } else if completion.last {
            connection.receive = Receive::Idle;
        }
        match completion.outcome {
            Outcome::Received { buffer, len } => {
                prefetch::<Connection>(connection);
                self.handle_input(id, driver.received(buffer, len));
                driver.recycle(buffer);
            }
            Outcome::Sent { parts, .. } => {
                if let Some(Sender { token, bytes, .. }) =
                    connection.sender.take_if(|sender| sender.is_submitted)
                {
                    self.emit(token, Outcome::Sent { bytes, parts });
                }
            }
            Outcome::Closed { stopped: true } => {}
            Outcome::Failed { error, .. } if is_send => {
                connection.records.ciphertext.clear();
                match connection.sender.take() {
                    Some(sender) => self.emit(sender.token, failed(error)),
                    None => drop(connection.end.get_or_insert(Err(error))),
                }
            }
            outcome => {
                // The bytes received before the end may complete the handshake, and may hold commands.
                let input = std::mem::take(&mut connection.input);
                connection.decrypt(&input);
                connection.end.get_or_insert(if let Outcome::Failed { error, .. } = outcome {
                    Err(error)
                } else {
                    Ok(())
                });
            }
        }
        self.advance(id, driver);
    }

    /// Processes bytes from the socket. An open connection decrypts them at once. Handshake bytes are
    /// buffered for `work`, and a client that does not begin with TLS gets an error in plaintext.
    fn handle_input(&mut self, id: u64, bytes: &[u8]) {
        let connection = self.connections.get_mut(&id).expect("the caller found it");
        let is_first = !std::mem::replace(&mut connection.has_input, true);
        match connection.phase {
            Phase::Open => connection.decrypt(bytes),
            Phase::Closing => {}
            Phase::Handshake
                if is_first
                    && matches!(self.side, Side::Server { .. })
                    && bytes.first() != Some(&HANDSHAKE_RECORD) =>
            {
                connection.records.ciphertext.extend_from_slice(NOT_TLS);
                connection.end = Some(Err(io::ErrorKind::InvalidData.into()));
            }
            Phase::Handshake => {
                self.waiting.extend(connection.input.is_empty().then_some(id));
                connection.input.extend_from_slice(bytes);
                if INPUT_BYTES_MAX < connection.input.len() {
                    let input = std::mem::take(&mut connection.input);
                    connection.decrypt(&input);
                    self.waiting.retain(|other| *other != id);
                }
            }
        }
    }

    /// Handles a completion of `Accept` or `Connect`, or of a connection that no longer exists.
    fn complete_origin(&mut self, id: u64, completion: Completion, driver: &mut dyn Driver) {
        if let Outcome::Received { buffer, .. } = completion.outcome {
            return driver.recycle(buffer);
        }
        let origin = if completion.last { self.origins.remove(&id) } else { self.origins.get(&id).cloned() };
        let Some((origin, address)) = origin else { return };
        let (Outcome::Accepted(fd) | Outcome::Connected(fd)) = completion.outcome else {
            let event = Event::Other(completion.outcome, completion.last);
            return self.events.push(origin, event);
        };
        let session: io::Result<Session> = match &self.side {
            Side::Client(connector) => connector.session(&address).map(Session::Client),
            Side::Server { credentials, .. } => UnbufferedServerConnection::new(credentials.for_clients())
                .map(Session::Server)
                .map_err(io::Error::other),
        };
        let session = match session {
            Ok(session) => session,
            Err(error) => {
                driver.submit(Op::Close { fd }, origin);
                return self.fail_handshake(origin, error);
            }
        };
        self.last_id += 1;
        let (id, peer) = (self.last_id, driver.peer_address(fd).unwrap_or_default());
        self.connections.insert(id, Box::new(Connection::new(fd, origin, session)));
        self.handshakes.insert(id, &peer, driver.now().after(HANDSHAKE_WITHIN));
        self.advance(id, driver);
        if self.handshakes_max() < self.handshakes.len()
            && let Some((victim, _)) = self.handshakes.evict()
        {
            self.counts.evicted += 1;
            self.waiting.retain(|other| *other != victim);
            self.remove(victim, driver);
        }
    }

    fn handshakes_max(&self) -> usize {
        if let Side::Server { handshakes_max, .. } = self.side { handshakes_max } else { usize::MAX }
    }

    /// Runs some handshake steps, and closes the sockets whose deadline has passed. Returns the amount of
    /// work done.
    pub fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let (mut done, now) = (0, driver.now());
        if let Side::Server { credentials, .. } = &self.side
            && self.reloads != credentials.reloads.get()
        {
            self.reloads = credentials.reloads.get();
            let revoked = self
                .connections
                .iter_mut()
                .filter_map(|(id, connection)| connection.end_if_revoked(credentials).then_some(*id));
            Vec::from_iter(revoked).into_iter().for_each(|id| self.advance(id, driver));
        }
        while done < HANDSHAKE_STEPS_PER_TURN
            && let Some(id) = self.waiting.pop_front()
        {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let input = std::mem::take(&mut connection.input);
            connection.decrypt(&input);
            self.advance(id, driver);
            done += 1;
        }
        while let Some((id, _)) = self.handshakes.oldest().filter(|(_, deadline)| **deadline <= now) {
            self.handshakes.remove(id);
            if let Some(connection) = self.remove(id, driver) {
                self.fail_handshake(connection.origin, io::ErrorKind::TimedOut.into());
            }
            done += 1;
        }
        while let Some(&(_, id)) = self.closing.front().filter(|(deadline, _)| *deadline <= now) {
            self.closing.pop_front();
            done += usize::from(self.remove(id, driver).is_some());
        }
        done
    }

    /// When `work` must be called even if no completion arrives.
    pub fn deadline(&self) -> Option<Instant> {
        let handshake = self.handshakes.oldest().map(|(_, deadline)| *deadline);
        handshake.into_iter().chain(self.closing.front().map(|(deadline, _)| *deadline)).min()
    }

    // ---- connection state machine ----

    /// Emits the events and submits the socket operations that a connection's state calls for. Called after
    /// every change to the connection.
    fn advance(&mut self, id: u64, driver: &mut dyn Driver) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.phase == Phase::Handshake && !connection.is_handshaking() {
            connection.phase = Phase::Open;
            // The handshake may have begun before a reload.
            if let Side::Server { credentials, .. } = &self.side {
                connection.end_if_revoked(credentials);
            }
            let (fd, origin) = (connection.fd, connection.origin);
            self.handshakes.remove(id);
            self.open.insert(fd, id);
            self.counts.completed += 1;
            let is_server = matches!(self.side, Side::Server { .. });
            self.emit(origin, if is_server { Outcome::Accepted(fd) } else { Outcome::Connected(fd) });
            return self.advance(id, driver);
        }
        if connection.phase == Phase::Handshake
            && let Some(end) = connection.end.as_mut().map(|end| std::mem::replace(end, Ok(())))
        {
            let origin = connection.origin;
            self.fail_handshake(origin, end.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()));
            return self.close(id, driver);
        }
        if let Some(receiver) = connection.receiver {
            if !connection.records.plaintext.is_empty() {
                self.events.push(receiver, Event::Data(std::mem::take(&mut connection.records.plaintext)));
            }
            if let Some(end) = &mut connection.end {
                let outcome = std::mem::replace(end, Ok(()))
                    .map_or_else(failed, |()| Outcome::Closed { stopped: false });
                self.events.push(receiver, Event::Other(outcome, true));
                connection.receiver = None;
            }
        }
        let (fd, token) = (connection.fd, Token { agent: connection.origin.agent, value: id << 1 });
        if !connection.is_sending && !connection.records.ciphertext.is_empty() {
            connection.is_sending = true;
            let mut parts = connection.sender.as_mut().map_or_else(Vec::new, |sender| {
                sender.is_submitted = true;
                std::mem::take(&mut sender.parts)
            });
            parts.push(std::mem::take(&mut connection.records.ciphertext).into());
            driver.submit(Op::Send { fd, parts }, Token { value: token.value | SEND, ..token });
        } else if !connection.is_sending && connection.phase == Phase::Closing {
            return drop(self.remove(id, driver));
        } else if let Some(Sender { token, bytes, parts, .. }) =
            connection.sender.take_if(|sender| sender.bytes == 0)
        {
            let event = Event::Other(Outcome::Sent { bytes, parts }, true);
            self.events.push(token, event);
        }
        // While the user is not receiving, stop reading so that TCP applies backpressure to the peer.
        let wants_input = connection.end.is_none() && connection.records.plaintext.is_empty();
        if wants_input && connection.receive == Receive::Idle {
            connection.receive = Receive::Running;
            driver.submit(Op::Receive { fd }, token);
        } else if !wants_input && connection.receive == Receive::Running && connection.phase == Phase::Open {
            connection.receive = Receive::Stopping;
            driver.submit(Op::StopReceive { fd }, token);
        }
    }

    /// Counts a failed handshake. A client layer reports it to the user, and a server layer keeps a
    /// certificate's refusal for the log.
    fn fail_handshake(&mut self, origin: Token, error: io::Error) {
        self.counts.failed += 1;
        if matches!(self.side, Side::Client(_)) {
            self.emit(origin, failed(error));
        } else if let Some(why) = super::certificate_refusal(&error).filter(|why| *why != self.refusal.0) {
            self.refusal = (why, false);
        }
    }

    /// Returns why a client certificate was refused, for the log. A repeated reason is returned only once.
    pub fn take_warning(&mut self) -> Option<String> {
        (!std::mem::replace(&mut self.refusal.1, true)).then(|| self.refusal.0.clone())
    }

    /// Ends the user's operations, and closes the socket after its last record.
    fn close(&mut self, id: u64, driver: &mut dyn Driver) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.phase = Phase::Closing;
        let (fd, receiver, sender) =
            (connection.fd, connection.receiver.take(), connection.sender.take().map(|sender| sender.token));
        self.open.remove(&fd);
        self.handshakes.remove(id);
        for token in [receiver, sender].into_iter().flatten() {
            self.emit(token, failed(io::ErrorKind::ConnectionAborted.into()));
        }
        // A user that closes during a send has given up on a peer that does not read.
        if sender.is_some() {
            return drop(self.remove(id, driver));
        }
        self.closing.push_back((driver.now().after(CLOSE_WITHIN), id));
        if self.handshakes_max() < self.closing.len()
            && let Some((_, oldest)) = self.closing.pop_front()
        {
            self.remove(oldest, driver);
        }
        self.advance(id, driver);
    }

    fn remove(&mut self, id: u64, driver: &mut dyn Driver) -> Option<Box<Connection>> {
        let connection = self.connections.remove(&id)?;
        driver.submit(Op::Close { fd: connection.fd }, connection.origin);
        Some(connection)
    }
}

fn failed(error: io::Error) -> Outcome {
    Outcome::Failed { error, buffer: None }
}

impl Metered for Layer {
    fn report(&self, to: &mut dyn Report) {
        let Counts { completed, failed, evicted } = self.counts;
        for (outcome, count) in [("completed", completed), ("failed", failed), ("evicted", evicted)] {
            let help = "TLS handshakes on the client port, by outcome.";
            to.counter("quorate_tls_handshakes_total", help, &[("outcome", outcome)], count);
        }
        let help = "Unfinished TLS handshakes on the client port.";
        to.share("quorate_tls_handshakes", help, &[], self.handshakes.len() as f64);
    }
}
