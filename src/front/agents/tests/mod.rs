//! Tests the two agents of a front end together: `Take` parses client commands and submits them in batches,
//! and `Reply` sends the results. The sockets are in memory, and a fake store answers every command with
//! `+OK`, either at once (`prompt`) or when the test calls `answer`.

mod backlog;
mod blocking_tests;
mod cluster_tests;
mod group_tests;
mod large_tests;
mod named_tests;
mod outage_tests;
mod partitions;
mod pubsub_tests;
mod sentinel_tests;
mod span_tests;

use crate::batching::gather::Lingering;
use crate::options::Options;
use crate::replies::plan::Settled;
use crate::session::tests::view;
use crate::{Reply, Take, TakePorts, View};
use bytes::Bytes;
use quorate_core::base::bounds::{Bounds, Class, Classes};
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{GROUP_ONE, Instant, Slot, Stamp};
use quorate_core::wire::hop::{Answer, Demand, Failure};
use quorate_resp::batch::Reader;
use quorate_resp::events;
use quorate_runtime::io::driver::{Buffer, BufferId, Doorbell, NoDoorbell, OpenOptions};
use quorate_runtime::io::{Agent, Completion, Driver, Fd, FileId, Op, Outcome, Token};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const TAKE: u8 = 0;
const REPLY: u8 = 1;

/// The other side of a connection, as the kernel sees it.
#[derive(Default)]
struct Socket {
    /// Sent by the client, not yet received.
    input: Vec<u8>,
    /// What the client has read.
    output: Vec<u8>,
    /// The client does not read.
    stalled: bool,
    /// Input is delivered in large parts.
    is_fast: bool,
    /// Length of the send queue.
    queued: u64,
    /// The client has closed its side.
    ended: bool,
    closed: bool,
    receive: Option<Token>,
    stopping: bool,
    send: Option<(Token, Vec<Bytes>)>,
}

/// A `Driver` that supports only sockets.
#[derive(Default)]
struct Sockets {
    now: Instant,
    /// The port at which new connections arrive, if it matters.
    port: Option<u16>,
    sockets: BTreeMap<u32, Socket>,
    accept: Option<Token>,
    arrived: Vec<Fd>,
    buffers: Vec<Vec<u8>>,
    lent: usize,
    finished: Vec<Completion>,
}

impl Sockets {
    /// Performs the pending accepts, sends and receives, and returns their completions.
    fn turn(&mut self) -> Vec<Completion> {
        let mut out = std::mem::take(&mut self.finished);
        if let Some(token) = self.accept {
            let accepted = self.arrived.drain(..);
            out.extend(accepted.map(|fd| Completion { token, outcome: Outcome::Accepted(fd), last: false }));
        }
        self.buffers.clear();
        for socket in self.sockets.values_mut().filter(|s| !s.closed) {
            if let Some((token, parts)) = socket.send.take_if(|_| !socket.stalled) {
                let bytes = parts.concat();
                socket.output.extend_from_slice(&bytes);
                out.push(Completion {
                    token,
                    outcome: Outcome::Sent { bytes: bytes.len(), parts: Vec::new() },
                    last: true,
                });
            }
            let Some(token) = socket.receive else { continue };
            if std::mem::take(&mut socket.stopping) {
                socket.receive = None;
                out.push(Completion { token, outcome: Outcome::Closed { stopped: true }, last: true });
            } else if !socket.input.is_empty() {
                let len = socket.input.len().min(if socket.is_fast { 256 << 10 } else { 1000 });
                self.buffers.push(socket.input.drain(..len).collect());
                self.lent += 1;
                let buffer = BufferId(self.buffers.len() as u16 - 1);
                out.push(Completion { token, outcome: Outcome::Received { buffer, len }, last: false });
            } else if socket.ended {
                socket.receive = None;
                out.push(Completion { token, outcome: Outcome::Closed { stopped: false }, last: true });
            }
        }
        out
    }
    fn at(&mut self, fd: Fd) -> &mut Socket {
        self.sockets.get_mut(&fd.0).expect("a socket that was accepted")
    }
}

fn sockets_only<T>() -> io::Result<T> {
    Err(ErrorKind::Unsupported.into())
}

impl Driver for Sockets {
    fn now(&self) -> Instant {
        self.now
    }
    fn clock(&self) -> Stamp {
        Stamp(self.now.0 / 1_000_000)
    }
    fn listen(&mut self, _: &str) -> io::Result<Fd> {
        Ok(Fd(0))
    }
    fn local_address(&self, _: Fd) -> io::Result<String> {
        Ok(self.port.map_or("local".into(), |port| format!("local:{port}")))
    }
    fn peer_address(&self, fd: Fd) -> io::Result<String> {
        Ok(format!("peer:{}", fd.0))
    }
    fn unacknowledged(&self, fd: Fd) -> Option<u64> {
        Some(self.sockets[&fd.0].queued)
    }
    fn open(&mut self, _: &Path, _: OpenOptions) -> io::Result<FileId> {
        sockets_only()
    }
    fn is_direct(&self, _: FileId) -> bool {
        false
    }
    fn file_len(&self, _: FileId) -> io::Result<u64> {
        sockets_only()
    }
    fn close_file(&mut self, _: FileId) {}
    fn sync_directory(&mut self, _: &Path) -> io::Result<()> {
        sockets_only()
    }
    fn buffer(&mut self, capacity: usize) -> Buffer {
        Buffer::unregistered(capacity)
    }
    fn release(&mut self, _: Buffer) {}
    fn submit(&mut self, op: Op, token: Token) {
        match op {
            Op::Accept { .. } => self.accept = Some(token),
            Op::Receive { fd } => {
                let before = self.at(fd).receive.replace(token);
                assert!(before.is_none(), "one receive at a time");
            }
            Op::StopReceive { fd } => self.at(fd).stopping = true,
            Op::Send { fd, parts } => {
                let before = self.at(fd).send.replace((token, parts));
                assert!(before.is_none(), "one send at a time");
            }
            Op::Close { fd: Fd(0) } => self.accept = None,
            Op::Close { fd } => {
                let socket = self.at(fd);
                assert!(!socket.closed, "closed once");
                socket.closed = true;
                let (receive, send) = (socket.receive.take(), socket.send.take().map(|(token, _)| token));
                for token in receive.into_iter().chain(send) {
                    let error = ErrorKind::ConnectionAborted.into();
                    let outcome = Outcome::Failed { error, buffer: None };
                    self.finished.push(Completion { token, outcome, last: true });
                }
            }
            _ => panic!("the front knows sockets only"),
        }
    }
    fn reap(&mut self, out: &mut Vec<Completion>) {
        out.extend(self.turn());
    }
    fn park(&mut self, _: Option<Instant>) {}
    fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        &self.buffers[buffer.0 as usize][..len]
    }
    fn recycle(&mut self, _: BufferId) {
        self.lent -= 1;
    }
    fn doorbell(&self) -> Arc<dyn Doorbell> {
        Arc::new(NoDoorbell)
    }
}

/// A front end and the queues around it.
struct FrontEnd {
    driver: Sockets,
    take: Take,
    reply: Reply,
    requests: Consumer<Demand>,
    answers: Producer<Answer>,
    refusals: Producer<Answer>,
    /// The requests that the front end has submitted and the test has not answered.
    waiting: Vec<Demand>,
    /// Whether requests are answered at once.
    prompt: bool,
    view: crate::View,
    sockets: u32,
}

impl FrontEnd {
    fn new(options: Options) -> FrontEnd {
        FrontEnd::of(options, view())
    }
    fn of(options: Options, view: View) -> FrontEnd {
        let (plans, planned) = ring(64);
        let (requests_in, requests) = ring(16);
        let (answers, answers_out) = ring(64);
        let (refusals, refusals_out) = ring(64);
        let settled = Settled::default();
        let ports = TakePorts { plans, requests: requests_in, settled: settled.clone() };
        let mut front_end = FrontEnd {
            driver: Sockets::default(),
            take: Take::new(options, view.clone(), ports),
            reply: Reply::new(planned, answers_out, refusals_out, settled, None),
            requests,
            answers,
            refusals,
            waiting: Vec::new(),
            prompt: true,
            view,
            sockets: 0,
        };
        front_end.take.start(TAKE, &mut front_end.driver).unwrap();
        front_end.reply.start(REPLY, &mut front_end.driver).unwrap();
        front_end
    }
    /// A front end on a node with a replica. The test answers for the store.
    fn with_replica(options: Options) -> FrontEnd {
        let front_end = FrontEnd { prompt: false, ..FrontEnd::new(options) };
        front_end.take.hub().connect(&[Arc::new(NoDoorbell) as Arc<dyn Doorbell>], None);
        front_end
    }
    /// Passes an event of the store to the front end.
    fn happen(&mut self, class: events::Class, subject: &str, body: &str) {
        let (hub, mut events) = (self.take.hub(), events::Events::default());
        events.listen(hub.wanted());
        if events.wants(class) {
            events.push(class, subject.as_bytes(), [body.as_bytes()]);
        }
        let source =
            crate::Source { group: GROUP_ONE, slot: Slot(1), timestamp: Stamp(1), needs_relay: false };
        hub.forward(&events, source, |_| false);
        self.run();
    }
    fn connect(&mut self) -> Fd {
        self.sockets += 1;
        let fd = Fd(self.sockets);
        self.driver.sockets.insert(fd.0, Socket::default());
        self.driver.arrived.push(fd);
        self.run();
        fd
    }
    /// Sends bytes as the client, and runs the front end until it is idle.
    fn say(&mut self, fd: Fd, bytes: &[u8]) {
        self.driver.at(fd).input.extend_from_slice(bytes);
        self.run();
    }
    /// What the client has read since the last call.
    fn received(&mut self, fd: Fd) -> String {
        String::from_utf8(std::mem::take(&mut self.driver.at(fd).output)).unwrap()
    }
    /// Answers every waiting command with `+OK`.
    fn answer(&mut self) {
        self.answer_with("+OK\r\n");
    }
    fn answer_with(&mut self, reply: &str) {
        for request in std::mem::take(&mut self.waiting) {
            let body = match &request {
                Demand::Group(_) => unreachable!("only group 1 runs here"),
                Demand::Write { body, .. } => body.bytes().clone(),
                Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body.clone(),
            };
            let count = Reader::new(&body).count();
            let replies = Bytes::from(reply.repeat(count));
            let ends = (1..=count).map(|i| (reply.len() * i) as u32).collect();
            let answer = match request {
                Demand::Group(_) => unreachable!("only group 1 runs here"),
                Demand::Write { sequence, .. } => {
                    Answer::Write { sequence, replies, ends, made: self.driver.now, voices: None }
                }
                Demand::Read { id, .. } | Demand::ReadAs { id, .. } => Answer::Read { id, replies, ends },
            };
            self.answers.push(answer).unwrap();
        }
    }
    /// Advances the time and runs until the commands gathered behind a batch in flight have been submitted.
    fn linger(&mut self) {
        self.driver.now = self.driver.now.after(Lingering::LEADER.linger);
        self.run();
    }
    /// Runs turns until the agents are idle, and returns their number. Like the real event loop, it stops
    /// when no agent did any work, even if I/O has completed.
    fn run(&mut self) -> usize {
        let mut completions = Vec::new();
        for turn in 0..10_000 {
            if completions.is_empty() {
                self.driver.reap(&mut completions);
            }
            let mut done = 0;
            for completion in completions.drain(..) {
                match completion.token.agent {
                    TAKE => self.take.complete(completion, &mut self.driver),
                    _ => self.reply.complete(completion, &mut self.driver),
                }
            }
            assert_eq!(self.driver.lent, 0, "every buffer is given back");
            done += self.take.work(&mut self.driver);
            while let Some(request) = self.requests.pop() {
                self.waiting.push(request);
            }
            if self.prompt {
                self.answer();
            }
            done += self.reply.work(&mut self.driver);
            if done == 0 {
                self.driver.reap(&mut completions);
                if completions.is_empty() {
                    return turn;
                }
            }
        }
        panic!("the front end never becomes idle");
    }
}

fn small() -> Options {
    Options { connections_max: 3, unsent_bytes_max: 100, ..Options::at("x") }
}

#[test]
fn clients_are_answered_each_in_its_order() {
    let mut front_end = FrontEnd::new(Options::at("x"));
    let (a, b) = (front_end.connect(), front_end.connect());
    front_end.say(a, b"SET k v\r\nPING\r\nGET k\r\n*1\r\n$4\r\nPI");
    front_end.say(b, b"PING\r\n");
    front_end.say(a, b"NG\r\n");
    assert_eq!(front_end.received(a), "+OK\r\n+PONG\r\n+OK\r\n+PONG\r\n");
    assert_eq!(front_end.received(b), "+PONG\r\n");
    assert_eq!(front_end.view.facts.connections.get(), 2);
}

#[test]
fn a_connection_beyond_the_limit_gets_an_error_and_a_freed_slot_is_reused() {
    let mut front_end = FrontEnd::new(small());
    let fds: Vec<Fd> = (0..4).map(|_| front_end.connect()).collect();
    assert_eq!(front_end.received(fds[3]), "-ERR max number of clients reached\r\n");
    assert!(front_end.driver.at(fds[3]).closed);
    front_end.say(fds[1], b"QUIT\r\n");
    assert_eq!(front_end.received(fds[1]), "+OK\r\n");
    assert!(front_end.driver.at(fds[1]).closed);
    let next = front_end.connect();
    front_end.say(next, b"PING\r\n");
    assert_eq!(front_end.received(next), "+PONG\r\n");
    assert_eq!(front_end.view.facts.connections.get(), 3);
}

#[test]
fn commands_sent_before_a_half_close_are_answered() {
    let mut front_end = FrontEnd::new(Options { turn_commands_max: 2, ..Options::at("x") });
    front_end.prompt = false;
    let fd = front_end.connect();
    front_end.driver.at(fd).ended = true;
    front_end.say(fd, "SET k v\r\n".repeat(5).as_bytes());
    assert!(!front_end.driver.at(fd).closed);
    front_end.linger();
    front_end.answer();
    front_end.run();
    assert_eq!(front_end.received(fd), "+OK\r\n".repeat(5));
    assert!(front_end.driver.at(fd).closed);
    assert_eq!(front_end.view.facts.connections.get(), 0);
}

#[test]
fn a_long_pipeline_waits_in_the_socket_and_all_of_it_is_answered() {
    let mut front_end = FrontEnd::new(Options { pipeline_max: 10, ..Options::at("x") });
    front_end.prompt = false;
    let fd = front_end.connect();
    let count = 20_000;
    front_end.say(fd, "SET k v\r\n".repeat(count).as_bytes());
    assert!(100_000 < front_end.driver.at(fd).input.len(), "most of it is not received");
    assert!(front_end.driver.at(fd).receive.is_none());
    front_end.prompt = true;
    front_end.answer();
    front_end.run();
    assert_eq!(front_end.received(fd).len(), 5 * count);
}

#[test]
fn rings_that_are_full_hold_clients_back_and_lose_nothing() {
    let mut front_end = FrontEnd::new(Options { batch_bytes_max: 40, ..Options::at("x") });
    front_end.prompt = false;
    let fds: Vec<Fd> = (0..50).map(|_| front_end.connect()).collect();
    for fd in &fds {
        front_end.driver.at(*fd).input.extend_from_slice("PING\r\nSET k v\r\n".repeat(40).as_bytes());
    }
    front_end.prompt = true;
    front_end.run();
    for fd in fds {
        assert_eq!(front_end.received(fd), "+PONG\r\n+OK\r\n".repeat(40));
    }
}

#[test]
fn a_client_that_does_not_read_is_paused_until_it_reads() {
    let mut front_end = FrontEnd::new(small());
    let fd = front_end.connect();
    front_end.driver.at(fd).stalled = true;
    front_end.say(fd, "PING\r\n".repeat(20).as_bytes());
    front_end.say(fd, "PING\r\n".repeat(20).as_bytes());
    assert!(front_end.driver.at(fd).receive.is_none() && !front_end.driver.at(fd).closed);
    front_end.driver.at(fd).stalled = false;
    front_end.run();
    assert_eq!(front_end.received(fd), "+PONG\r\n".repeat(40));
    assert!(front_end.driver.at(fd).receive.is_some());
}

#[test]
fn a_client_that_does_not_read_for_too_long_is_closed() {
    let mut front_end = FrontEnd::new(Options { stall_max: Duration::from_secs(5), ..small() });
    let fd = front_end.connect();
    front_end.driver.at(fd).stalled = true;
    front_end.say(fd, "PING\r\n".repeat(20).as_bytes());
    front_end.run();
    let begun = front_end.driver.now;
    while !front_end.driver.at(fd).closed {
        front_end.driver.now = front_end.take.deadline().expect("a connection has a deadline");
        front_end.run();
    }
    let waited = front_end.driver.now.since(begun);
    assert!(Duration::from_secs(5) <= waited && waited <= Duration::from_secs(6), "{waited:?}");
    assert_eq!((front_end.view.facts.connections.get(), front_end.take.deadline()), (0, None));
}

#[test]
fn a_client_that_does_not_read_is_closed_soon_when_the_total_limit_is_exceeded() {
    let mut front_end = FrontEnd::new(Options { unsent_bytes_total_max: 150, ..small() });
    let (deaf, also, reader) = (front_end.connect(), front_end.connect(), front_end.connect());
    for fd in [deaf, also] {
        front_end.driver.at(fd).stalled = true;
        front_end.say(fd, "PING\r\n".repeat(13).as_bytes());
    }
    let begun = front_end.driver.now;
    while !front_end.driver.at(deaf).closed || !front_end.driver.at(also).closed {
        front_end.say(reader, b"PING\r\n");
        assert_eq!(front_end.received(reader), "+PONG\r\n", "who reads is served all the while");
        front_end.driver.now = front_end.take.deadline().expect("182 unsent bytes are more than 150");
        front_end.run();
    }
    assert!(front_end.driver.now.since(begun) <= Duration::from_secs(3), "long before `stall_max`");
    assert_eq!(front_end.view.facts.connections.get(), 1);
}

/// The number of commands that wait for the store.
fn asked(front_end: &FrontEnd) -> usize {
    let bodies = front_end.waiting.iter().map(|request| match request {
        Demand::Group(_) => unreachable!("only group 1 runs here"),
        Demand::Write { body, .. } => body.bytes().clone(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body.clone(),
    });
    bodies.map(|body| Reader::new(&body).count()).sum()
}

/// Each row has the command that the client repeats, and a command that precedes the pipeline. Only three
/// replies of 1 MiB fit the client's limit at a time.
#[test]
fn a_pipeline_of_long_replies_runs_only_as_fast_as_its_replies_fit() {
    const VALUE: usize = 1 << 20;
    for (command, before) in [("GET k\r\n", ""), ("GET k\r\n", "SET x 1\r\n"), ("GETEX k\r\n", "")] {
        let mut front_end = FrontEnd::new(Options { unsent_bytes_max: 4 << 20, ..Options::at("x") });
        front_end.view.facts.extent.longest_string.set(VALUE as u64);
        front_end.prompt = false;
        let fd = front_end.connect();
        front_end.driver.at(fd).stalled = true;
        front_end.say(fd, format!("{before}{}", command.repeat(1000)).as_bytes());
        front_end.linger();
        let most = 3 + usize::from(!before.is_empty());
        assert_eq!(
            asked(&front_end),
            most,
            "{before:?} {command:?}: three replies of just over a megabyte fit"
        );
        let mut answered = 0;
        while answered < 1000 {
            let count = asked(&front_end);
            assert!(0 < count && count <= most, "{command:?}: {count} at a time");
            answered += count;
            front_end.answer_with(&format!("${VALUE}\r\n{}\r\n", "v".repeat(VALUE)));
            front_end.run();
            assert_eq!(asked(&front_end), 0, "nothing more before the client reads");
            front_end.driver.at(fd).stalled = false;
            front_end.run();
            front_end.linger();
            front_end.driver.at(fd).stalled = true;
            front_end.driver.at(fd).output.clear();
        }
    }
}

/// Each row has a preceding write, the command that the client repeats 1000 times, and how many commands the
/// front end submits before any is answered.
#[test]
fn one_long_value_does_not_make_the_replies_of_other_keys_look_long() {
    const VALUE: u64 = 1 << 20;
    let mut view = view();
    let bounds = Bounds::new(SipHasher13::new_with_key(&[3; 16]), 8);
    let classes = Classes { string: Class::of(VALUE), record: Class::of(2 * VALUE) };
    bounds.set((bounds.hash(b"long").expect("it has a hasher") >> 56) as usize, classes);
    view.facts.extent.bounds = bounds;
    view.facts.extent.longest_string.set(VALUE);
    view.facts.extent.largest_record.set(2 * VALUE);
    let options = Options { unsent_bytes_max: 4 << 20, ..Options::at("x") };
    // A write that is still in flight.
    let set = |key: &str| {
        let half = VALUE as usize / 2;
        format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${half}\r\n{}\r\n", key.len(), "v".repeat(half))
    };
    for (before, command, at_a_time) in [
        ("", "GET k\r\n", 1000),
        ("", "HGET k f\r\n", 1000),
        ("", "HGETALL k\r\n", 1000),
        ("", "MGET k l m\r\n", 1000),
        ("", "GET long\r\n", 3),
        ("", "MGET k long k\r\n", 3),
        ("", "HGETALL long\r\n", 1),
        (&set("k"), "GET k\r\n", 8),
        (&set("other"), "GET k\r\n", 1001),
    ] {
        let mut front_end = FrontEnd::of(options.clone(), view.clone());
        front_end.prompt = false;
        let fd = front_end.connect();
        front_end.driver.at(fd).stalled = true;
        front_end.say(fd, format!("{before}{}", command.repeat(1000)).as_bytes());
        front_end.linger();
        assert_eq!(asked(&front_end), at_a_time, "{command:?} after {} bytes", before.len());
    }
}

#[test]
fn long_replies_of_all_connections_share_a_limit_and_short_ones_do_not_wait() {
    let mut front_end = FrontEnd::new(Options::at("x"));
    front_end.view.facts.extent.longest_string.set(1 << 20);
    front_end.prompt = false;
    let fds: Vec<Fd> = (0..20).map(|_| front_end.connect()).collect();
    for fd in &fds {
        front_end.driver.at(*fd).input.extend_from_slice("GET k\r\n".repeat(30).as_bytes());
    }
    front_end.run();
    let made_max = quorate_core::limits::REPLIES_MADE_MAX;
    assert!(
        (made_max >> 20) - 2 <= asked(&front_end) && asked(&front_end) <= made_max >> 20,
        "{}",
        asked(&front_end)
    );
    let other = front_end.connect();
    front_end.say(other, b"PING\r\n");
    assert_eq!(front_end.received(other), "+PONG\r\n");
    front_end.prompt = true;
    front_end.answer();
    front_end.run();
    for fd in fds {
        assert_eq!(front_end.received(fd), "+OK\r\n".repeat(30), "all are served in the end");
    }
}

#[test]
fn unfinished_commands_of_all_connections_have_a_limit() {
    let mut front_end = FrontEnd::new(Options { partial_bytes_max: 1500, ..Options::at("x") });
    let (a, b) = (front_end.connect(), front_end.connect());
    front_end.say(a, format!("*2\r\n$4\r\nECHO\r\n$2000\r\n{}", "x".repeat(900)).as_bytes());
    front_end.say(b, format!("*2\r\n$4\r\nECHO\r\n$2000\r\n{}", "x".repeat(900)).as_bytes());
    assert!(front_end.received(b).starts_with("-OVERLOADED "));
    assert!(!front_end.driver.at(b).closed, "more of what it says may be on its way");
    front_end.say(b, "x".repeat(1100).as_bytes());
    assert_eq!(front_end.received(b), "", "nobody listens to it");
    front_end.driver.now = front_end.take.deadline().expect("it will be closed");
    front_end.run();
    assert!(front_end.driver.at(b).closed && !front_end.driver.at(a).closed);
    front_end.say(a, format!("{}\r\n", "x".repeat(1100)).as_bytes());
    assert!(front_end.received(a).starts_with("-OVERLOADED "), "one alone can pass it too");
}

#[test]
fn unauthenticated_connections_with_unfinished_commands_are_evicted_first() {
    let password = Some("secret".to_string());
    let mut front_end = FrontEnd::new(Options { partial_bytes_max: 1500, password, ..Options::at("x") });
    let (anonymous, client) = (front_end.connect(), front_end.connect());
    front_end.say(anonymous, "x".repeat(1400).as_bytes());
    front_end.say(client, b"AUTH secret\r\n");
    front_end.say(client, format!("*2\r\n$4\r\nECHO\r\n$1000\r\n{}", "x".repeat(900)).as_bytes());
    assert!(front_end.driver.at(anonymous).closed && !front_end.driver.at(client).closed);
    front_end.say(client, format!("{}\r\n", "x".repeat(100)).as_bytes());
    assert!(front_end.received(client).ends_with("xxx\r\n"));
}

/// If later input were buffered, the socket would soon no longer be read, and the client would get a reset
/// before it has read the error.
#[test]
fn all_that_comes_after_an_error_is_read_and_dropped() {
    let mut front_end = FrontEnd::new(Options::at("x"));
    let fd = front_end.connect();
    front_end.say(fd, b"*1\r\n!oops\r\n");
    for _ in 0..100 {
        front_end.say(fd, &[b'x'; 1000]);
        assert!(front_end.driver.at(fd).input.is_empty());
    }
}

#[test]
fn a_drain_answers_the_received_commands_and_closes_the_connections() {
    let mut front_end = FrontEnd::new(Options::at("x"));
    front_end.prompt = false;
    let (busy, idle) = (front_end.connect(), front_end.connect());
    front_end.say(busy, b"SET k v\r\n");
    front_end.view.facts.drain.set(1);
    front_end.run();
    assert!(
        front_end.driver.accept.is_none()
            && front_end.driver.at(idle).closed
            && !front_end.driver.at(busy).closed
    );
    assert_eq!(front_end.view.facts.drained.get(), 0);
    front_end.say(busy, b"SET k w\r\n");
    let Some(Demand::Write { sequence, .. }) = front_end.waiting.pop() else { panic!("a write is pending") };
    front_end.refusals.push(Answer::WriteFailed { sequence, why: Failure::Draining }).unwrap();
    front_end.run();
    assert!(front_end.received(busy).starts_with("-CLUSTERDOWN "));
    assert!(front_end.driver.at(busy).closed);
    assert_eq!(front_end.view.facts.drained.get(), 1);
}

#[test]
fn the_password_is_asked_for() {
    let mut front_end = FrontEnd::new(Options { password: Some("sesame".into()), ..Options::at("x") });
    let fd = front_end.connect();
    front_end.say(fd, b"SET k v\r\nAUTH sesame\r\nSET k v\r\n");
    assert_eq!(front_end.received(fd), "-NOAUTH Authentication required.\r\n+OK\r\n+OK\r\n");
}

/// The client sends a new command for each reply. The two batches in flight must end up about equally large.
#[test]
fn commands_that_follow_their_replies_at_once_are_split_into_two_similar_batches() {
    let mut front_end = FrontEnd { prompt: false, ..FrontEnd::new(Options::at("x")) };
    let (fd, set) = (front_end.connect(), format!("SET k {}\r\n", "v".repeat(1000)));
    front_end.driver.at(fd).is_fast = true;
    front_end.say(fd, set.repeat(240).as_bytes());
    let count = |request: &Demand| match request {
        Demand::Write { body, .. } => Reader::new(body.bytes()).count(),
        _ => unreachable!("only writes were sent"),
    };
    for _ in 0..20 {
        let (answered, later) = (count(&front_end.waiting[0]), front_end.waiting.split_off(1));
        front_end.answer();
        front_end.waiting = later;
        front_end.reply.work(&mut front_end.driver);
        front_end.say(fd, set.repeat(answered).as_bytes());
    }
    let sizes: Vec<_> = front_end.waiting.iter().map(count).collect();
    assert!(matches!(sizes[..], [a, b] if a + b == 240 && a.abs_diff(b) < 20), "{sizes:?}");
}
