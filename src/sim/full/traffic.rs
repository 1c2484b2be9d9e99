//! Simulates the traffic of all connections between nodes and clients, and runs the clients.

use super::client::Client;
use super::driver::{Connection, IoRequest};
use super::event::Event;
use super::sockets::{Party, Segment};
use super::world::{MS, Phase, World};
use crate::coverage::Reached;
use bytes::{Bytes, BytesMut};
use quorate_runtime::io::{Fd, Token};
use std::io::ErrorKind;

/// The retransmission timeout of a kernel.
const RETRANSMIT_AFTER: u64 = 200 * MS;
/// The most attempts before a kernel gives up the connection.
const TRIES_MAX: u32 = 20;
/// A sender whose window is full of segments shorter than this on average waits for more space.
const MEAN_SEGMENT_BYTES_MIN: usize = 16;
/// That rule applies only after this many events. Tiny segments are a useful fault, but can make a run
/// hundreds of times longer.
const FRAGMENTED_EVENTS_MAX: u64 = 6_000_000;
/// How long an attempt to connect to a machine that does not answer takes.
const CONNECT_MAX_US: u64 = 3_000_000;
/// A client moves to another node before one in this many requests.
const MOVES_ONE_IN: u64 = 40;

impl World {
    /// Handles the I/O requests of a node.
    pub(super) fn handle_io_requests(&mut self, node: usize) {
        loop {
            let run_id = self.nodes[node].starts;
            let Some(running) = &mut self.nodes[node].instance else { return };
            if running.driver.io_requests.is_empty() {
                return;
            }
            let io_requests = std::mem::take(&mut running.driver.io_requests);
            for request in io_requests {
                match request {
                    IoRequest::File { operation, writes } => {
                        self.say_of_file(node, ">", operation);
                        let us = if writes { self.swarm.write_us } else { self.swarm.read_us };
                        let us = if self.outside[node].slow { us * 50 } else { us };
                        self.plan_within(us, Event::File { node, run_id, operation });
                    }
                    IoRequest::Connect { token, address } => {
                        self.plan_within(
                            self.swarm.delay_us,
                            Event::Connect { node, run_id, token, address },
                        );
                    }
                    IoRequest::Send(connection, fd) => self.pump(node, connection, fd),
                    IoRequest::Took(connection, bytes) => self.took(connection, bytes),
                    IoRequest::Close(connection) => self.say(connection, Segment::End),
                }
            }
        }
    }

    /// Sends an end or a reset, and closes that direction of the connection.
    fn say(&mut self, connection: Connection, segment: Segment) {
        let Some(stream) = self.streams.get(connection.id) else { return };
        let pipe = &mut stream.pipes[connection.side];
        if pipe.closed && matches!(segment, Segment::End) {
            return;
        }
        pipe.closed = true;
        pipe.waiting = None;
        self.launch(connection, segment);
    }
    /// Sends a segment, and schedules its arrival.
    pub(super) fn launch(&mut self, connection: Connection, segment: Segment) {
        let is_late = self.prng.chance(self.swarm.late_per_mille, 1000);
        let at = self.after_us(if is_late { 1_000_000 } else { self.swarm.delay_us });
        let stream = self.streams.get(connection.id).expect("the caller checked the stream");
        let pipe = &mut stream.pipes[connection.side];
        let at = at.max(pipe.last_arrival);
        pipe.last_arrival = at;
        pipe.flight.push_back(segment);
        self.plan(at, Event::Arrive { stream: connection.id, from: connection.side });
    }
    /// Closes or resets a connection whose process has died, as its kernel would.
    pub(super) fn hang_up(&mut self, connection: Connection) {
        let reset = self.prng.chance(1, 2);
        self.resets += u64::from(reset);
        self.say(connection, if reset { Segment::Reset } else { Segment::End });
    }

    /// Sends what a node's socket has to send, as far as the window allows.
    fn pump(&mut self, node: usize, connection: Connection, fd: Fd) {
        let window = self.swarm.window_bytes;
        let mut parts = Vec::new();
        let Some(stream) = self.streams.get(connection.id) else { return };
        let pipe = &mut stream.pipes[connection.side];
        let space = window.saturating_sub(pipe.outstanding);
        let Some(instance) = &mut self.nodes[node].instance else { return };
        let pulled = if 0 < space { instance.driver.pull(fd, space, &mut parts) } else { 0 };
        pipe.outstanding += pulled;
        pipe.waiting = (space == pulled).then_some(fd);
        if pulled == 0 {
            return;
        }
        let mut whole = BytesMut::with_capacity(pulled);
        parts.iter().for_each(|part| whole.extend_from_slice(part));
        self.say_bytes(connection, false, &whole);
        self.cut(connection, whole.freeze());
    }
    /// Cuts bytes into segments.
    fn cut(&mut self, connection: Connection, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let most = bytes.len().min(self.swarm.segment_bytes);
            let segment = bytes.split_to(most);
            self.launch(connection, Segment::Data(segment));
        }
    }
    /// Opens the window after a receiver has consumed bytes.
    fn took(&mut self, connection: Connection, bytes: usize) {
        let Some(stream) = self.streams.get(connection.id) else { return };
        let from = 1 - connection.side;
        let pipe = &mut stream.pipes[from];
        pipe.outstanding -= bytes;
        // Avoids silly window syndrome: on a saturated link, short receives would split all segments down to single bytes.
        let mean_min = MEAN_SEGMENT_BYTES_MIN.min(self.swarm.segment_bytes / 4);
        if FRAGMENTED_EVENTS_MAX < self.events && self.swarm.window_bytes < pipe.flight.len() * mean_min {
            return;
        }
        let (party, waiting) = (stream.parties[from], pipe.waiting.take());
        if let (Party::Node { index, run_id }, Some(fd)) = (party, waiting)
            && self.is_running_as(index, run_id)
        {
            self.pump(index, Connection { id: connection.id, side: from }, fd);
            // Its send may have completed, so give it a turn.
            self.plan_within(10, Event::GoOn { node: index, run_id });
        }
    }

    fn can_pass(&self, from: Party, to: Party) -> bool {
        match (from, to) {
            (_, Party::Node { index, .. }) if self.outside[index].dark => false,
            (Party::Node { index: from, .. }, Party::Node { index: to, .. }) => self.network.is_up(from, to),
            _ => true,
        }
    }

    /// Delivers the next segment, or schedules a retransmission if the link is cut.
    pub(super) fn arrive(&mut self, id: u64, from: usize) {
        let Some(stream) = self.streams.get(id) else { return };
        let (sender, receiver) = (stream.parties[from], stream.parties[1 - from]);
        if !self.can_pass(sender, receiver) {
            let pipe = &mut self.streams.get(id).expect("the stream was checked above").pipes[from];
            pipe.tries += 1;
            if pipe.tries < TRIES_MAX {
                return self.plan(self.now + RETRANSMIT_AFTER, Event::Arrive { stream: id, from });
            }
            // The sender's kernel gives up. The other side is not notified.
            pipe.flight.clear();
            pipe.closed = true;
            self.coverage.saw(Reached::HalfOpen);
            return self.deliver(id, from, Segment::Reset);
        }
        let pipe = &mut self.streams.get(id).expect("the stream was checked above").pipes[from];
        pipe.tries = 0;
        let Some(segment) = pipe.flight.pop_front() else { return };
        self.deliver(id, 1 - from, segment);
        self.streams.forget_if_over(id);
    }

    /// Hands a segment to the party at `side`.
    fn deliver(&mut self, id: u64, side: usize, segment: Segment) {
        let connection = Connection { id, side };
        let stream = self.streams.get(id).expect("the caller checked the stream");
        match stream.parties[side] {
            Party::Client(index) => self.deliver_to_client(index, connection, segment),
            Party::Node { index, run_id } => {
                if !self.is_running_as(index, run_id) {
                    return self.answer_without_socket(connection, &segment);
                }
                let is_taken = self.nodes[index]
                    .instance
                    .as_ref()
                    .is_some_and(|l| l.driver.socket_of(connection).is_some());
                match &segment {
                    Segment::Data(bytes) if is_taken => self.say_bytes(connection, true, bytes),
                    end => self.say_end(connection, end),
                }
                let driver = &mut self.nodes[index].instance.as_mut().expect("the node is up").driver;
                let Some(fd) = driver.socket_of(connection) else {
                    if driver.is_waiting(connection) {
                        // Not accepted yet: the kernel keeps it.
                        let stream = self.streams.get(id).expect("the stream was checked above");
                        stream.pipes[1 - side].flight.push_front(segment);
                        return self.plan_within(2_000, Event::Arrive { stream: id, from: 1 - side });
                    }
                    return self.answer_without_socket(connection, &segment);
                };
                match segment {
                    Segment::Data(bytes) => driver.arrive(fd, bytes),
                    Segment::End => driver.end(fd, false),
                    Segment::Reset => driver.end(fd, true),
                }
                self.turn(index);
            }
        }
    }
    /// Handles a segment for a side that has no socket. A kernel answers data with a reset.
    fn answer_without_socket(&mut self, connection: Connection, segment: &Segment) {
        if matches!(segment, Segment::Data(_)) {
            self.resets += 1;
            self.say(connection, Segment::Reset);
        } else if let Some(stream) = self.streams.get(connection.id) {
            stream.pipes[connection.side].closed = true;
        }
    }

    fn deliver_to_client(&mut self, index: usize, connection: Connection, segment: Segment) {
        if self.clients[index].connection != Some(connection) {
            return self.answer_without_socket(connection, &segment);
        }
        match segment {
            Segment::Data(bytes) => {
                let client = &mut self.clients[index];
                let (node, len) = (client.node, bytes.len());
                self.outside[node].written += self.account.hear(client, self.now, &bytes);
                if let Some(groups) = &mut self.groups {
                    self.account.take_written().for_each(|key| groups.acknowledged(node, key));
                }
                self.took(connection, len);
                let client = &self.clients[index];
                if client.connection.is_none() {
                    self.say(connection, Segment::End);
                }
                if !self.clients[index].is_busy() {
                    self.clients[index].deadline = None;
                    let pause = self.think();
                    self.set_timer(index, pause);
                }
            }
            Segment::End | Segment::Reset => {
                self.account.lose(&mut self.clients[index], self.now);
                self.say(connection, Segment::End);
                let pause = self.think();
                self.set_timer(index, pause);
            }
        }
    }

    // ---- connections come ---------------------------------------------------------------------------------------

    /// Handles a node's attempt to connect, which succeeds, is refused or times out.
    pub(super) fn connect(&mut self, node: usize, run_id: u64, token: Token, address: &str) {
        if !self.is_running_as(node, run_id) {
            return;
        }
        let target = (0..self.nodes.len()).find(|n| super::node::peer_address(*n) == address);
        let target = target.expect("nodes dial nodes");
        let both = self.network.is_up(node, target) && self.network.is_up(target, node);
        if !both || self.is_twin(node) || self.outside[target].dark {
            let made = Err(ErrorKind::TimedOut);
            return self.plan_within(CONNECT_MAX_US, Event::Connected { node, run_id, token, made });
        }
        let made = self.knock(Party::Node { index: node, run_id }, target, address);
        let made = made.ok_or(ErrorKind::ConnectionRefused);
        self.plan_within(self.swarm.delay_us, Event::Connected { node, run_id, token, made });
    }
    /// Makes a connection to a node that listens there.
    fn knock(&mut self, dialler: Party, target: usize, address: &str) -> Option<u64> {
        let run_id = self.nodes[target].starts;
        let driver = &mut self.nodes[target].instance.as_mut()?.driver;
        let listeners: Vec<Fd> = driver.listeners(address).collect();
        let drawn = if 1 < listeners.len() { self.prng.below(listeners.len() as u64) } else { 0 };
        let listener = *listeners.get(drawn as usize)?;
        let acceptor = Party::Node { index: target, run_id };
        let [_, accepted] = self.streams.connect(dialler, acceptor);
        let name = match dialler {
            Party::Node { index, .. } => format!("node{}:9", index + 1),
            Party::Client(index) => format!("client{index}:9"),
        };
        driver.knock(listener, accepted, name);
        self.turn(target);
        Some(accepted.id)
    }
    /// Delivers the result of a node's attempt to connect.
    pub(super) fn connected(&mut self, node: usize, run_id: u64, token: Token, made: Result<u64, ErrorKind>) {
        let dialler = |id| Connection { id, side: 0 };
        if !self.is_running_as(node, run_id) {
            if let Ok(id) = made {
                self.say(dialler(id), Segment::Reset);
            }
            return;
        }
        // The connection may have ended meanwhile, which counts as a reset.
        let made = made.and_then(|id| self.streams.get(id).map(|_| id).ok_or(ErrorKind::ConnectionReset));
        let driver = &mut self.nodes[node].instance.as_mut().expect("the node is up").driver;
        driver.connected(token, made.map(|id| (dialler(id), "peer:1".to_string())));
        self.turn(node);
    }

    // ---- clients ------------------------------------------------------------------------------------------------

    /// Draws a client's pause before its next request, in nanoseconds.
    fn think(&mut self) -> u64 {
        let think_us = match self.is_healing && self.swarm.has_operations() {
            // Pause long while an operation runs, because idle groups cost no events. Pause briefly in the
            // audit, the final read of every key.
            true if self.is_operating() => 3_000_000,
            true if self.phase == Phase::Audit => 1000,
            _ => self.swarm.think_us,
        };
        1000 * (1 + self.prng.below(think_us))
    }

    /// Runs a client whose timer has fired.
    pub(super) fn client(&mut self, index: usize) {
        let client = &self.clients[index];
        if matches!(self.phase, Phase::Settle | Phase::Rest) && !client.is_busy() {
            // Keep a timer running, so that time advances.
            return self.set_timer(index, 100 * MS);
        }
        match client.connection {
            None => self.client_connects(index),
            Some(connection) if client.is_busy() => {
                if client.deadline.is_some_and(|deadline| deadline <= self.now) {
                    self.client_leaves(index, connection);
                } else {
                    let left = client.deadline.map_or(100 * MS, |deadline| deadline - self.now);
                    self.set_timer(index, left);
                }
            }
            Some(connection) if self.sent_to(index).is_some_and(|node| node != client.node) => {
                self.client_leaves(index, connection);
            }
            Some(connection) if self.prng.chance(1, MOVES_ONE_IN) => self.client_leaves(index, connection),
            Some(connection) => self.client_asks(index, connection),
        }
    }
    /// The node that a client must use. While healing, one client moves to the node at which a write is still
    /// needed. The others keep writing everywhere, so that a lagging node has to catch up with a growing log.
    fn sent_to(&self, index: usize) -> Option<usize> {
        self.wanted.filter(|_| index == 0)
    }
    fn client_leaves(&mut self, index: usize, connection: Connection) {
        self.account.lose(&mut self.clients[index], self.now);
        self.say(connection, Segment::End);
        let pause = self.think();
        self.set_timer(index, pause);
    }
    /// Picks a random correct node that serves clients. A client trusts its node, so there is no guarantee
    /// for the clients of a Byzantine node.
    pub(super) fn any_trusted(&mut self) -> usize {
        loop {
            let node = self.prng.below(self.nodes.len() as u64) as usize;
            if !self.is_byzantine(node) && self.serves(node) {
                return node;
            }
        }
    }
    fn client_connects(&mut self, index: usize) {
        let node = self.sent_to(index).unwrap_or_else(|| self.any_trusted());
        let address = super::node::client_address(node);
        let is_dark = self.outside[node].dark;
        let made = if is_dark { None } else { self.knock(Party::Client(index), node, &address) };
        let client: &mut Client = &mut self.clients[index];
        client.node = node;
        client.connection = made.map(|id| Connection { id, side: 0 });
        let pause = if client.connection.is_some() { self.think() } else { 20 * MS + self.think() };
        self.set_timer(index, pause);
    }
    fn client_asks(&mut self, index: usize, connection: Connection) {
        let (mut out, mut count) = (Vec::new(), 1 + self.prng.below(self.swarm.pipeline));
        let is_sent = self.sent_to(index).is_some();
        let client = &mut self.clients[index];
        if let (Some(groups), Phase::Work) = (&mut self.groups, self.phase) {
            if is_sent {
                groups
                    .probe_keys()
                    .into_iter()
                    .for_each(|key| self.account.ask_probe(client, key, self.now, &mut out));
                count = 0;
            } else if self.prng.chance(1, 3) {
                self.account.ask_pair(client, self.now, &mut self.prng, &mut out);
                count -= 1;
            }
        }
        for _ in 0..count {
            match self.phase {
                Phase::Work => {
                    let reads = self.swarm.reads_of_ten;
                    self.account.ask(client, self.now, reads, &mut self.prng, &mut out);
                }
                Phase::Settle | Phase::Audit | Phase::Rest => {
                    self.account.ask_audit(client, self.now, &mut out)
                }
            }
        }
        if out.is_empty() {
            return self.set_timer(index, 50 * MS);
        }
        client.deadline = Some(self.now + 1000 * self.swarm.client_timeout_us);
        if let Some(stream) = self.streams.get(connection.id) {
            stream.pipes[connection.side].outstanding += out.len();
            self.cut(connection, out.into());
        }
        self.set_timer(index, 1000 * self.swarm.client_timeout_us);
    }
}
