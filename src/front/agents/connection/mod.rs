//! What take holds of one connection: its session, the bytes that are not yet commands, and how its socket stands.

mod backlog;

pub(super) use backlog::{Totals, Verdict};

use crate::options::Options;
use crate::session::fetch::Fetcher;
use crate::session::{Session, Stop};
use backlog::{Backlog, Rejection, Stall};
use quorate_core::base::Instant;
use quorate_resp::parse::Parser;
use quorate_runtime::io::Fd;

/// Bytes that may wait behind a command that cannot go on before the socket is no longer read from: about one receive buffer.
const WAITING_BYTES_MAX: usize = 16 << 10;
/// An empty buffer keeps at most this much memory.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// Only a staged command is longer than this.
const LARGE_BYTES: usize = 2 << 20;

/// The receiving side's state for one client connection.
pub(crate) struct Connection {
    pub session: Session,
    pub parser: Parser,
    pub fd: Fd,
    /// Tells completions of this connection from those of an earlier one of the same seat.
    pub generation: u32,
    pub rest: Rest,
    /// Why the last run ended.
    pub stop: Stop,
    /// `Flow::answered` and `Flow::sent` when the last run began.
    pub answered: u64,
    pub sent: u64,
    /// A receive is outstanding.
    pub receiving: bool,
    /// It has been asked to stop.
    pub stopping: bool,
    /// Nothing more is received: what has come is carried out, then the connection ends.
    pub ended: bool,
    /// The end is planned; the seat waits for `Flow::is_gone`.
    pub finished: bool,
    /// The seat stands in the list of those that take looks at every turn.
    pub watched: bool,
    /// Until when what still comes is read and dropped, of a connection that is given up: were it closed at once, what its client is still
    /// sending would reset it, and the client would never read why.
    pub linger: Option<Instant>,
    /// Bytes received so far.
    pub received: u64,
    /// What `rest` adds to the totals of all connections: as unfinished commands, and as backlog.
    pub counted: (usize, usize),
    /// Set while the connection is held because of its unread replies.
    pub stall: Option<Stall>,
    pub backlog: Option<Backlog>,
    pub rejection: Option<Rejection>,
    /// Set while large values are being sent to it.
    pub fetcher: Option<Box<Fetcher>>,
}

/// Why a seat is not read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hold {
    /// What it sent waits for answers, the rings, or its next turn.
    Unfinished,
    /// It does not take its replies.
    Unread,
}

impl Connection {
    pub fn new(session: Session, fd: Fd, generation: u32) -> Connection {
        Connection {
            session,
            parser: Parser::new(),
            fd,
            generation,
            rest: Rest::default(),
            stop: Stop::Starved,
            answered: 0,
            sent: 0,
            receiving: false,
            stopping: false,
            ended: false,
            finished: false,
            watched: false,
            linger: None,
            received: 0,
            counted: (0, 0),
            stall: None,
            backlog: None,
            rejection: None,
            fetcher: None,
        }
    }

    /// Whether another run can do something that the last could not.
    pub fn can_go_on(&self) -> bool {
        match self.stop {
            Stop::Budget | Stop::Full => true,
            Stop::Waiting => self.answered != self.session.flow.answered(),
            Stop::Unread => {
                self.answered != self.session.flow.answered() || self.sent != self.session.flow.sent()
            }
            Stop::Blocked => self.ended,
            Stop::Starved | Stop::Closing => false,
        }
    }

    /// Whether take has something to do for it at a later turn, whatever comes.
    pub fn waits(&self) -> bool {
        self.finished
            || self.ended
            || self.session.input.is_closing
            || !matches!(self.stop, Stop::Starved | Stop::Blocked)
    }

    /// Whether the connection has said all that it will be heard to say.
    pub fn is_at_its_end(&self, now: Instant) -> bool {
        let lingers = !self.ended && self.linger.is_some_and(|until| now < until);
        (self.session.input.is_closing && !lingers) || (self.ended && self.stop == Stop::Starved)
    }

    /// Why this connection should not be read from, if so. `unsent` is that of all connections.
    pub fn hold(&self, options: &Options, unsent: u64) -> Option<Hold> {
        let own = self.session.flow.unsent();
        let many = options.unsent_bytes_max < own || options.unsent_bytes_total_max < unsent;
        if 0 < own && (many || self.stop == Stop::Unread) {
            return Some(Hold::Unread);
        }
        let waits = self.stop != Stop::Starved && WAITING_BYTES_MAX <= self.rest.len();
        waits.then_some(Hold::Unfinished)
    }
}

/// Bytes of a connection that are not yet commands. What is taken from the front is given up only when it is the larger part, so that
/// however small the steps are, each byte is moved a bounded number of times.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    bytes: Vec<u8>,
    start: usize,
}

impl Rest {
    pub fn len(&self) -> usize {
        self.bytes.len() - self.start
    }
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
    pub fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }
    /// Takes `count` bytes from the front.
    pub fn consume(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.bytes.len());
        if self.is_empty() {
            self.clear();
        } else if self.len() <= self.start {
            self.bytes.copy_within(self.start.., 0);
            self.bytes.truncate(self.bytes.len() - self.start);
            self.start = 0;
            // The memory of a large command is given back although more follows it.
            if LARGE_BYTES < count {
                self.bytes.shrink_to_fit();
            }
        }
    }
    pub fn clear(&mut self) {
        self.start = 0;
        self.bytes.clear();
        if KEPT_BYTES_MAX < self.bytes.capacity() {
            self.bytes = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_is_what_was_appended_less_what_was_consumed() {
        let mut rest = Rest::default();
        let mut model: Vec<u8> = Vec::new();
        for step in 0..2000usize {
            let piece: Vec<u8> = (0..step % 7).map(|i| (step + i) as u8).collect();
            rest.append(&piece);
            model.extend(&piece);
            let used = (step % 5).min(model.len());
            rest.consume(used);
            model.drain(..used);
            assert_eq!(rest.bytes(), model);
            assert!(rest.start <= rest.len(), "at most half of the buffer is dead");
        }
        rest.consume(rest.len());
        assert!(rest.is_empty() && rest.bytes.capacity() <= KEPT_BYTES_MAX);
    }
}
