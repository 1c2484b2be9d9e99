//! One connection of the load generator, with its output buffer and the due times of its outstanding
//! commands.

use super::etcd::Session;
use super::reply::{Errors, NotResp, Replies, ReplyReader};
use super::workload::{Asked, Step, Workload};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_core::base::{Instant, ReadMode};
use quorate_runtime::io::driver::Fd;
use std::collections::VecDeque;

/// Lets the commands of one connection overtake each other if they go to different groups.
pub(super) const RELAXED_ORDER: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$5\r\nORDER\r\n$7\r\nRELAXED\r\n";

pub(super) fn command(argv: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", argv.len()).into_bytes();
    argv.iter().for_each(|arg| out.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat()));
    out
}

pub(super) fn auth_command(user: Option<&str>, password: Option<&str>) -> Option<Vec<u8>> {
    Some(command(&Vec::from_iter(["AUTH"].into_iter().chain(user).chain([password?]).map(str::as_bytes))))
}

/// The state of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The connection is not established yet.
    Down,
    /// Waiting for the reply to `AUTH`.
    Authenticating,
    /// Waiting for the reply to the request for relaxed order.
    Relaxing,
    /// Waiting for the reply to the request for a read mode.
    ChoosingReadMode,
    /// The connection accepts commands.
    Ready,
}

/// Consecutive commands with the same step and due time.
struct Run {
    at: Instant,
    /// Which part of an operation the commands are.
    step: Step,
    count: u64,
}

pub(super) struct Connection {
    pub(super) fd: Option<Fd>,
    pub(super) state: State,
    /// The index of its endpoint.
    pub(super) endpoint: usize,
    /// The connection's own index, if it uses only the keys of one group.
    pub(super) bound_as: Option<usize>,
    /// Commands without a reply. Invariant: the sum of `runs`.
    pub(super) outstanding: usize,
    /// The outstanding commands, oldest first.
    runs: VecDeque<Run>,
    /// Commands that it has issued in an open loop.
    pub(super) issued: u64,
    /// Closed loop: when the connection was lost, until it sends again.
    pub(super) down_since: Option<Instant>,
    /// Written, not yet handed to the driver.
    pub(super) out: BytesMut,
    /// Whether a send is in flight.
    pub(super) sending: bool,
    /// In the generator's list of connections to flush.
    pub(super) dirty: bool,
    /// An empty vector for the next send, kept for its capacity.
    pub(super) parts: Vec<Bytes>,
    pub(super) replies: ReplyReader,
    /// The session state, if the server is etcd.
    pub(super) etcd: Option<Session>,
}

impl Connection {
    pub(super) fn new(index: usize, endpoints: usize) -> Connection {
        Connection {
            fd: None,
            state: State::Down,
            endpoint: index % endpoints,
            bound_as: None,
            outstanding: 0,
            runs: VecDeque::new(),
            issued: 0,
            down_since: None,
            out: BytesMut::new(),
            sending: false,
            dirty: false,
            parts: Vec::new(),
            replies: ReplyReader::default(),
            etcd: None,
        }
    }

    /// Writes the next command, which was due at `at`, and returns its description.
    pub(super) fn write(&mut self, workload: &mut Workload, at: Instant) -> Asked {
        let (asked, step) = match &mut self.etcd {
            None => workload.begin(self.bound_as, &mut self.out),
            Some(session) => {
                let asked = workload.put(|key, value| session.put(key, value, &mut self.out));
                (asked, Step::of(asked))
            }
        };
        self.expect(at, step);
        asked
    }

    /// Parses received bytes, and counts the replies that they complete.
    pub(super) fn take(&mut self, bytes: &[u8], errors: &mut Errors) -> Result<Replies, NotResp> {
        let Some(session) = &mut self.etcd else { return self.replies.take(bytes, errors) };
        let replies = session.take(bytes, errors);
        self.out.unsplit(session.take_acknowledgements());
        replies
    }

    /// Records that a command was written for an operation that was due at `at`.
    pub(super) fn expect(&mut self, at: Instant, step: Step) {
        self.outstanding += 1;
        match self.runs.back_mut() {
            Some(run) if (run.at, run.step) == (at, step) => run.count += 1,
            _ => self.runs.push_back(Run { at, step, count: 1 }),
        }
    }

    /// Completes the oldest `count` commands. Calls `tell` with the due time, step and number of commands of
    /// each run.
    pub(super) fn answered(&mut self, count: usize, mut tell: impl FnMut(Instant, Step, u64)) {
        // Ignore replies beyond the outstanding commands.
        let mut left = count.min(self.outstanding) as u64;
        self.outstanding -= left as usize;
        while 0 < left {
            let run = self.runs.front_mut().expect("runs add up to what is outstanding");
            let taken = run.count.min(left);
            tell(run.at, run.step, taken);
            (run.count, left) = (run.count - taken, left - taken);
            if run.count == 0 {
                self.runs.pop_front();
            }
        }
    }

    /// Takes the next step from `Down` to `Ready`, and writes its command.
    pub(super) fn prepare(&mut self, login: Option<&[u8]>, relaxed_order: bool, read_mode: ReadMode) {
        self.state = match (self.state, login) {
            (State::Down, Some(login)) => {
                self.out.put_slice(login);
                State::Authenticating
            }
            (State::Down | State::Authenticating, _) if relaxed_order => {
                self.out.put_slice(RELAXED_ORDER);
                State::Relaxing
            }
            (State::Down | State::Authenticating | State::Relaxing, _)
                if read_mode != ReadMode::Linearizable =>
            {
                self.out.put_slice(format!("CLIENT READMODE {read_mode}\r\n").as_bytes());
                State::ChoosingReadMode
            }
            _ => State::Ready,
        };
    }

    /// Resets a lost connection, and selects the next endpoint for it.
    pub(super) fn reset(&mut self, endpoints: usize, replies: ReplyReader) {
        assert_eq!(self.outstanding, 0);
        self.state = State::Down;
        self.endpoint = (self.endpoint + 1) % endpoints;
        self.out.clear();
        self.replies = replies;
        self.etcd = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::mix::Kind;

    #[test]
    fn replies_belong_to_the_oldest_commands() {
        let mut connection = Connection::new(5, 2);
        assert_eq!(connection.endpoint, 1);
        let (read, write) = (Step::Last(Kind::Read), Step::Last(Kind::Write));
        for (at, step) in [(10, read), (10, read), (10, write), (20, write), (20, write)] {
            connection.expect(Instant(at), step);
        }
        let mut reported = Vec::new();
        connection.answered(4, |at, step, count| reported.push((at.0, step, count)));
        assert_eq!(
            (reported, connection.outstanding),
            (vec![(10, read, 2), (10, write, 1), (20, write, 1)], 1)
        );
        connection.answered(9, |at, _, count| assert_eq!((at.0, count), (20, 1)));
        connection.reset(2, ReplyReader::default());
        assert_eq!((connection.endpoint, connection.outstanding), (0, 0));
    }
}
