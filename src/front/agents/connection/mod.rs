//! The state that the `Take` agent keeps for one connection: its session, its unparsed input, and the state
//! of its socket.
//!
//! A *run* is one call of the session on the connection's input.

mod backlog;

pub(super) use backlog::{Totals, Verdict};

use crate::options::Options;
use crate::session::fetch::Fetcher;
use crate::session::{Session, Stop};
use backlog::{Backlog, Rejection, Stall};
use quorate_core::base::Instant;
use quorate_resp::parse::Parser;
use quorate_runtime::io::Fd;

/// The socket is no longer read once this many bytes wait behind a command that cannot proceed. It is about
/// one receive buffer.
const WAITING_BYTES_MAX: usize = 16 << 10;
/// An empty buffer keeps at most this much memory.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// Only a command that goes through the log in chunks is longer than this.
const LARGE_BYTES: usize = 2 << 20;

/// The receiving side's state for one client connection.
pub(crate) struct Connection {
    pub session: Session,
    pub parser: Parser,
    pub fd: Fd,
    /// Distinguishes this connection's I/O completions from those of an earlier connection with the same
    /// index.
    pub generation: u32,
    /// The unparsed input.
    pub rest: Rest,
    /// Why the last run ended.
    pub stop: Stop,
    /// `Flow::answered` and `Flow::sent` when the last run began.
    pub answered: u64,
    pub sent: u64,
    /// A receive is outstanding.
    pub receiving: bool,
    /// The outstanding receive has been asked to stop.
    pub stopping: bool,
    /// No more input is received. The commands that have arrived are executed, and then the connection ends.
    pub ended: bool,
    /// `Reply` has been told to close the connection, which now waits for `Flow::is_gone`.
    pub finished: bool,
    /// The connection is in `Take::watched`, the list that is polled every turn.
    pub watched: bool,
    /// For a connection that is closed after an error: until when further input is read and dropped. If it
    /// were closed at once, the input that is still arriving would cause a reset, and the client would never
    /// read the error.
    pub linger: Option<Instant>,
    /// Bytes received so far.
    pub received: u64,
    /// The bytes that `rest` contributes to the totals over all connections: as unfinished commands, and as
    /// backlog.
    pub counted: (usize, usize),
    /// Set while the connection is held because of its unread replies.
    pub stall: Option<Stall>,
    /// Set while commands are buffered because the client is blocked or does not read its replies.
    pub backlog: Option<Backlog>,
    /// Set once all remaining commands are to be answered with errors.
    pub rejection: Option<Rejection>,
    /// Set while large values are being sent to the client.
    pub fetcher: Option<Box<Fetcher>>,
}

/// Why a connection is not read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hold {
    /// Its input waits for answers, for space in the queues, or for its next turn.
    Unfinished,
    /// The client does not read its replies.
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

    /// Whether another run can make progress that the last could not.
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

    /// Whether `Take` has work for this connection at a later turn, even without new input.
    pub fn waits(&self) -> bool {
        self.finished
            || self.ended
            || self.session.input.is_closing
            || !matches!(self.stop, Stop::Starved | Stop::Blocked)
    }

    /// Whether all input that will ever be processed has been processed.
    pub fn has_input_ended(&self, now: Instant) -> bool {
        let lingers = !self.ended && self.linger.is_some_and(|until| now < until);
        (self.session.input.is_closing && !lingers) || (self.ended && self.stop == Stop::Starved)
    }

    /// Why this connection should not be read from, if so. `unsent` is the unsent bytes of all connections.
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

/// A connection's unparsed input. Consumed bytes are discarded only once they are the larger part of the
/// buffer, so each byte is moved a bounded number of times, however small the steps are.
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
            // Free the memory of a large command even though more input follows it.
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
