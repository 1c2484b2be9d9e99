//! [`Relay`]: the proxy's event loop, which accepts and dials connections, and delays and forwards their bytes.
//!
//! A *detour* is a proxy port that one node dials in place of another node. A *pair* is one proxied
//! connection with its two sockets: side 0 is the node that dialled, and side 1 is the target. A *shape* is
//! the latency, bandwidth and faults of one direction.

use super::control::{self, LINE_MAX, LinkState, Request};
use super::transit::{Item, Transit};
use super::{Pattern, ProxyPort, Shape};
use bytes::Bytes;
use quorate_core::base::{Instant, Prng, SortedMap};
use quorate_runtime::io::driver::{BufferId, Completion, Driver, Fd, Op, Outcome, Token};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The kind of operation, in an I/O token's highest byte. The low bits hold a 32-bit connection number and
/// one bit for the side.
const ACCEPT: u64 = 1 << 56;
const DIAL: u64 = 2 << 56;
const RECEIVE: u64 = 3 << 56;
const SEND: u64 = 4 << 56;
const CONTROL: u64 = 5 << 56;
const CONTROL_RECEIVE: u64 = 6 << 56;
const CONTROL_SEND: u64 = 7 << 56;
const KIND: u64 = 0xff << 56;

/// The maximum number of proxied connections. A cluster of 63 nodes has 1,953.
const PAIRS_MAX: usize = 4096;
/// The maximum number of control connections.
const CONTROL_CONNECTIONS_MAX: usize = 16;

/// The settings of a proxy.
#[derive(Clone, Debug)]
pub struct RelayOptions {
    /// The ports that the proxy forwards.
    pub detours: Vec<ProxyPort>,
    /// The initial shapes of the links. Later entries win.
    pub shapes: Vec<(Pattern, Shape)>,
    /// The address of the control port, if there is one.
    pub control: Option<String>,
    /// The seed for random latencies and bit flips.
    pub seed: u64,
}

/// A proxy port with its two directed links: towards the target (0) and back (1).
struct Route {
    detour: ProxyPort,
    listener: Fd,
    shapes: [Shape; 2],
    /// The bytes forwarded in each direction.
    bytes: [u64; 2],
}

/// The state of an end's receive operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reading {
    Idle,
    Armed,
    Stopping,
}

/// One side of a connection through the proxy.
struct End {
    fd: Fd,
    reading: Reading,
    /// It has closed its side.
    ended: bool,
    /// The data in transit from this end to the other.
    transit: Transit,
    /// A send to this end is under way.
    sending: bool,
}

/// A connection through the proxy.
struct Pair {
    /// The index into `Relay::routes`.
    route: usize,
    /// The end that dialled, and the target's end once it is connected.
    ends: Vec<End>,
    /// One direction has reached its end of stream. The connection closes once the pending sends complete.
    ending: bool,
}

/// A connection to the control port.
struct ControlConnection {
    fd: Fd,
    line: Vec<u8>,
    answers: Vec<Bytes>,
    sending: bool,
}

/// The proxy's event loop and the state of all its connections.
pub struct Relay<'a> {
    driver: &'a mut dyn Driver,
    routes: Vec<Route>,
    pairs: SortedMap<u32, Pair>,
    next_pair_id: u32,
    control: Option<Fd>,
    control_connections: SortedMap<u32, ControlConnection>,
    next_control_id: u32,
    random: Prng,
}

impl<'a> Relay<'a> {
    /// Listens on all ports. Port 0 selects a free port.
    pub fn new(driver: &'a mut dyn Driver, options: &RelayOptions) -> std::io::Result<Relay<'a>> {
        let mut routes = Vec::new();
        for detour in &options.detours {
            let listener = driver.listen(&detour.listen)?;
            let listen = driver.local_address(listener)?;
            driver.submit(Op::Accept { listener }, token(ACCEPT | routes.len() as u64));
            let detour = ProxyPort { listen, ..detour.clone() };
            routes.push(Route { detour, listener, shapes: [Shape::default(); 2], bytes: [0; 2] });
        }
        let control = options.control.as_deref().map(|address| driver.listen(address)).transpose()?;
        if let Some(listener) = control {
            driver.submit(Op::Accept { listener }, token(CONTROL));
        }
        let mut relay = Relay {
            driver,
            routes,
            pairs: SortedMap::new(),
            next_pair_id: 0,
            control,
            control_connections: SortedMap::new(),
            next_control_id: 0,
            random: Prng::from_seed(options.seed),
        };
        for (pattern, shape) in &options.shapes {
            relay.set(pattern, shape);
        }
        Ok(relay)
    }

    /// Returns the proxy ports with their actual addresses.
    pub fn detours(&self) -> Vec<ProxyPort> {
        self.routes.iter().map(|route| route.detour.clone()).collect()
    }

    /// Returns the address of the control port, if there is one.
    pub fn control(&self) -> Option<String> {
        self.control.and_then(|fd| self.driver.local_address(fd).ok())
    }

    /// Runs until `stop` is set and the driver's doorbell has rung.
    pub fn run(&mut self, stop: &Arc<AtomicBool>) {
        let mut completions = Vec::new();
        while !stop.load(Ordering::SeqCst) {
            self.driver.reap(&mut completions);
            for completion in completions.drain(..) {
                self.take(completion);
            }
            self.deliver();
            let next = self.next_arrival();
            self.driver.park(next);
        }
        let pairs: Vec<u32> = self.pairs.keys().copied().collect();
        pairs.into_iter().for_each(|pair| self.end_pair(pair));
        let listeners = self.routes.iter().map(|route| route.listener).chain(self.control);
        for fd in listeners
            .chain(self.control_connections.values().map(|connection| connection.fd))
            .collect::<Vec<_>>()
        {
            self.driver.submit(Op::Close { fd }, token(ACCEPT));
        }
        self.driver.reap(&mut Vec::new());
    }

    /// Dispatches one I/O completion by the kind in its token.
    fn take(&mut self, completion: Completion) {
        let value = completion.token.value;
        let number = (value >> 1) as u32;
        let side = (value & 1) as usize;
        match (value & KIND, completion.outcome) {
            (ACCEPT, Outcome::Accepted(fd)) => self.accepted((value & !KIND) as usize, fd),
            (DIAL, Outcome::Connected(fd)) => self.dialled(number, fd),
            (DIAL, _) => self.end_pair(number),
            (RECEIVE, Outcome::Received { buffer, len }) => self.received(number, side, buffer, len),
            (RECEIVE, Outcome::Closed { stopped: true }) => self.stopped(number, side),
            (RECEIVE, Outcome::Closed { .. }) => self.closed(number, side),
            (RECEIVE, _) => self.closed(number, side),
            (SEND, Outcome::Sent { .. }) => self.sent(number, side),
            (SEND, _) => self.end_pair(number),
            (CONTROL, Outcome::Accepted(fd)) => self.accept_control(fd),
            (CONTROL_RECEIVE, Outcome::Received { buffer, len }) => self.asked(number, buffer, len),
            (CONTROL_RECEIVE, _) => self.close_control(number),
            (CONTROL_SEND, Outcome::Sent { .. }) => self.answered(number),
            (CONTROL_SEND, _) => self.close_control(number),
            // The driver arms a listener again by itself.
            (_, _) => {}
        }
    }

    // ---- connections ------------------------------------------------------------------------------------------------

    fn accepted(&mut self, route: usize, fd: Fd) {
        if self.is_cut(route) || PAIRS_MAX <= self.pairs.len() {
            self.driver.submit(Op::Close { fd }, token(ACCEPT));
            return;
        }
        let number = self.next_pair_id;
        self.next_pair_id = self.next_pair_id.wrapping_add(1);
        self.pairs.insert(number, Pair { route, ends: vec![End::new(fd)], ending: false });
        let address = self.routes[route].detour.target.clone();
        self.driver.submit(Op::Connect { address }, of_pair(DIAL, number, 0));
    }

    fn dialled(&mut self, number: u32, fd: Fd) {
        let Some(pair) = self.pairs.get_mut(&number) else {
            self.driver.submit(Op::Close { fd }, token(ACCEPT));
            return;
        };
        pair.ends.push(End::new(fd));
        (0..2).for_each(|side| self.read(number, side));
    }

    /// Starts receiving from an end.
    fn read(&mut self, number: u32, side: usize) {
        let Some(pair) = self.pairs.get_mut(&number) else { return };
        let end = &mut pair.ends[side];
        end.reading = Reading::Armed;
        self.driver.submit(Op::Receive { fd: end.fd }, of_pair(RECEIVE, number, side));
    }

    fn received(&mut self, number: u32, side: usize, buffer: BufferId, len: usize) {
        if let Some(pair) = self.pairs.get_mut(&number) {
            let bytes = Bytes::copy_from_slice(self.driver.received(buffer, len));
            let shape = &self.routes[pair.route].shapes[side];
            let end = &mut pair.ends[side];
            end.transit.put(self.driver.now(), Item::Bytes(bytes), shape, &mut self.random);
            if end.transit.is_full() && end.reading == Reading::Armed {
                end.reading = Reading::Stopping;
                self.driver.submit(Op::StopReceive { fd: end.fd }, of_pair(RECEIVE, number, side));
            }
        }
        self.driver.recycle(buffer);
    }

    fn stopped(&mut self, number: u32, side: usize) {
        if let Some(pair) = self.pairs.get_mut(&number) {
            pair.ends[side].reading = Reading::Idle;
        }
    }

    /// Handles a closed end. The other end sees the close after all data in transit.
    fn closed(&mut self, number: u32, side: usize) {
        let Some(pair) = self.pairs.get_mut(&number) else { return };
        let shape = &self.routes[pair.route].shapes[side];
        let end = &mut pair.ends[side];
        (end.reading, end.ended) = (Reading::Idle, true);
        end.transit.put(self.driver.now(), Item::End, shape, &mut self.random);
    }

    fn sent(&mut self, number: u32, side: usize) {
        if let Some(pair) = self.pairs.get_mut(&number) {
            pair.ends[side].sending = false;
        }
    }

    fn end_pair(&mut self, number: u32) {
        for end in self.pairs.remove(&number).into_iter().flat_map(|pair| pair.ends) {
            self.driver.submit(Op::Close { fd: end.fd }, token(ACCEPT));
        }
    }

    fn is_cut(&self, route: usize) -> bool {
        self.routes[route].shapes.iter().any(|shape| shape.cut)
    }

    // ---- arrivals ---------------------------------------------------------------------------------------------------

    /// Forwards the data whose arrival time has come.
    fn deliver(&mut self) {
        let now = self.driver.now();
        let numbers: Vec<u32> = self.pairs.keys().copied().collect();
        for number in numbers {
            for side in 0..2 {
                self.forward(number, side, now);
            }
        }
    }

    /// Sends the data from `side` whose arrival time has come to the other side. Then closes the pair if its
    /// stream has ended, or resumes reading if there is space again.
    fn forward(&mut self, number: u32, side: usize, now: Instant) {
        let Some(pair) = self.pairs.get_mut(&number).filter(|pair| pair.ends.len() == 2) else { return };
        if pair.ending {
            if !pair.ends.iter().any(|end| end.sending) {
                self.end_pair(number);
            }
            return;
        }
        let route = &mut self.routes[pair.route];
        if route.shapes[side].stall || pair.ends[1 - side].sending {
            return;
        }
        let mut parts = Vec::new();
        for item in pair.ends[side].transit.take(now) {
            match item {
                Item::Bytes(bytes) => {
                    route.bytes[side] += bytes.len() as u64;
                    parts.push(bytes);
                }
                Item::End => pair.ending = true,
            }
        }
        let from = &pair.ends[side];
        let reads_again = from.reading == Reading::Idle && !from.ended && from.transit.has_space();
        if !parts.is_empty() {
            let to = &mut pair.ends[1 - side];
            to.sending = true;
            self.driver.submit(Op::Send { fd: to.fd, parts }, of_pair(SEND, number, 1 - side));
        }
        let is_over = pair.ending && !pair.ends.iter().any(|end| end.sending);
        if is_over {
            self.end_pair(number);
        } else if reads_again && !pair.ending {
            self.read(number, side);
        }
    }

    /// Returns the next arrival time of data that could be forwarded.
    fn next_arrival(&self) -> Option<Instant> {
        let mut next: Option<Instant> = None;
        for pair in self.pairs.values().filter(|pair| pair.ends.len() == 2) {
            for side in 0..2 {
                let is_blocked = self.routes[pair.route].shapes[side].stall || pair.ends[1 - side].sending;
                if let Some(at) = pair.ends[side].transit.next().filter(|_| !is_blocked) {
                    next = Some(next.map_or(at, |next| next.min(at)));
                }
            }
        }
        next
    }

    // ---- control ----------------------------------------------------------------------------------------------------

    /// Sets the shape of the matching links, and returns their number.
    fn set(&mut self, pattern: &Pattern, shape: &Shape) -> usize {
        let mut changed = 0;
        for route in &mut self.routes {
            let (from, to) = (route.detour.from.as_str(), route.detour.to.as_str());
            for (side, (from, to)) in [(from, to), (to, from)].into_iter().enumerate() {
                if pattern.is(from, to) {
                    route.shapes[side] = *shape;
                    changed += 1;
                }
            }
        }
        let cut = |pair: &Pair| self.routes[pair.route].shapes.iter().any(|shape| shape.cut);
        let cut: Vec<u32> =
            self.pairs.iter().filter(|(_, pair)| cut(pair)).map(|(number, _)| *number).collect();
        cut.into_iter().for_each(|number| self.end_pair(number));
        changed
    }

    fn links(&self) -> Vec<LinkState> {
        let link = |(index, route): (usize, &Route), side: usize| {
            let names = [&route.detour.from, &route.detour.to];
            LinkState {
                from: names[side].clone(),
                to: names[1 - side].clone(),
                shape: route.shapes[side],
                connections: self
                    .pairs
                    .values()
                    .filter(|pair| pair.route == index && pair.ends.len() == 2)
                    .count(),
                bytes: route.bytes[side],
            }
        };
        self.routes.iter().enumerate().flat_map(|route| [link(route, 0), link(route, 1)]).collect()
    }

    fn answer(&mut self, line: &str) -> Value {
        match Request::parse(line) {
            Ok(Request::Show) => control::shown(&self.links()),
            Ok(Request::Set(pattern, shape)) => json!({"changed": self.set(&pattern, &shape)}),
            Err(error) => json!({"error": error}),
        }
    }

    fn accept_control(&mut self, fd: Fd) {
        if CONTROL_CONNECTIONS_MAX <= self.control_connections.len() {
            self.driver.submit(Op::Close { fd }, token(ACCEPT));
            return;
        }
        let number = self.next_control_id;
        self.next_control_id = self.next_control_id.wrapping_add(1);
        self.control_connections
            .insert(number, ControlConnection { fd, line: Vec::new(), answers: Vec::new(), sending: false });
        self.driver.submit(Op::Receive { fd }, of_pair(CONTROL_RECEIVE, number, 0));
    }

    /// Handles bytes from a control connection, and answers each complete line.
    fn asked(&mut self, number: u32, buffer: BufferId, len: usize) {
        let bytes = self.driver.received(buffer, len).to_vec();
        self.driver.recycle(buffer);
        for byte in bytes {
            let Some(connection) = self.control_connections.get_mut(&number) else { return };
            match byte {
                b'\n' => {
                    let line = std::mem::take(&mut connection.line);
                    let answer = format!("{}\n", self.answer(&String::from_utf8_lossy(&line)));
                    let connection =
                        self.control_connections.get_mut(&number).expect("an answer ends no asker");
                    connection.answers.push(Bytes::from(answer));
                }
                _ if LINE_MAX <= connection.line.len() => self.close_control(number),
                byte => connection.line.push(byte),
            }
        }
        self.send_answers(number);
    }

    /// Handles a completed send to a control connection.
    fn answered(&mut self, number: u32) {
        if let Some(connection) = self.control_connections.get_mut(&number) {
            connection.sending = false;
        }
        self.send_answers(number);
    }

    fn send_answers(&mut self, number: u32) {
        let Some(connection) = self.control_connections.get_mut(&number) else { return };
        if !connection.sending && !connection.answers.is_empty() {
            connection.sending = true;
            let parts = std::mem::take(&mut connection.answers);
            self.driver.submit(Op::Send { fd: connection.fd, parts }, of_pair(CONTROL_SEND, number, 0));
        }
    }

    fn close_control(&mut self, number: u32) {
        if let Some(connection) = self.control_connections.remove(&number) {
            self.driver.submit(Op::Close { fd: connection.fd }, token(CONTROL));
        }
    }
}

impl End {
    fn new(fd: Fd) -> End {
        End { fd, reading: Reading::Idle, ended: false, transit: Transit::default(), sending: false }
    }
}

fn token(value: u64) -> Token {
    Token { agent: 0, value }
}

/// Builds the I/O token for an operation on one side of a connection.
fn of_pair(kind: u64, number: u32, side: usize) -> Token {
    token(kind | u64::from(number) << 1 | side as u64)
}
