//! In-memory connections between two users of one driver. The data never passes through the kernel.
//!
//! Each end behaves like a socket of a [`Driver`](super::Driver). A send completes once the other end has
//! received it, so a slow reader slows down the writer.

use super::driver::{BufferId, Completion, Fd, Op, Outcome, Token};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::io;

/// The first `Fd` of a pipe end, above those of all sockets. The two ends of a connection differ in the last
/// bit.
const ENDS: u32 = 1 << 31;
/// The first `BufferId` for data received from a pipe, above those of all the driver's buffers.
const BUFFERS: u16 = 1 << 15;

/// Up to this many connections, there is always a free buffer id for sent data.
pub const CONNECTIONS_MAX: usize = 1 << 14;

/// One side of a connection.
#[derive(Default)]
struct End {
    /// The token of the receive that is active on this end.
    receiver: Option<Token>,
    /// The pending send from this end, which the other end has not received yet. It includes the emptied
    /// vector that is returned to the sender.
    sending: Option<(Token, Bytes, Vec<Bytes>)>,
    is_closed: bool,
}

/// A thread's in-memory connections, and the completions of their operations.
#[derive(Default)]
pub struct Pipes {
    /// The listening address.
    address: String,
    /// The listening socket, and the token of its active accept.
    listener: Option<(Fd, Option<Token>)>,
    ends: Vec<End>,
    /// The data of the buffers that are lent to receivers, by buffer id less `BUFFERS`.
    received: Vec<Bytes>,
    /// The unused indexes of `received`.
    free: Vec<u16>,
    ready: VecDeque<Completion>,
}

impl Pipes {
    /// Registers the address whose connections are made in memory, once an accept is active. Only the newest
    /// address counts.
    pub fn listens(&mut self, address: &str, listener: Fd) {
        (self.address, self.listener) = (address.to_string(), Some((listener, None)));
    }
    /// Carries out an operation on a pipe. Any other operation is returned, for the kernel.
    pub fn submit(&mut self, op: Op, token: Token) -> Option<Op> {
        match op {
            Op::Accept { listener } => {
                if let Some((own, accepts)) = &mut self.listener
                    && *own == listener
                {
                    *accepts = Some(token);
                }
                return Some(op);
            }
            Op::Connect { address } => match self.listener {
                Some((_, Some(accepts))) if address == self.address => self.connect(token, accepts),
                _ => return Some(Op::Connect { address }),
            },
            Op::Receive { fd } if is_end(fd) => {
                self.end(fd).receiver = Some(token);
                self.pass(other(fd));
            }
            Op::StopReceive { fd } if is_end(fd) => {
                if let Some(token) = self.end(fd).receiver.take() {
                    self.complete(token, Outcome::Closed { stopped: true }, true);
                }
            }
            Op::Send { fd, mut parts } if is_end(fd) => {
                let bytes = join(&mut parts);
                self.end(fd).sending = Some((token, bytes, parts));
                self.pass(fd);
            }
            Op::Close { fd } if is_end(fd) => self.close(fd),
            op => return Some(op),
        }
        None
    }
    /// Whether a completion is waiting to be reaped.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }
    /// Moves the pending completions into `out`.
    pub fn reap(&mut self, out: &mut Vec<Completion>) {
        out.extend(self.ready.drain(..));
    }
    /// The received bytes, if the buffer belongs to a pipe.
    pub fn received(&self, buffer: BufferId) -> Option<&[u8]> {
        buffer.0.checked_sub(BUFFERS).map(|index| &self.received[usize::from(index)][..])
    }
    /// Frees a received buffer. Returns false if it does not belong to a pipe.
    pub fn recycle(&mut self, buffer: BufferId) -> bool {
        let Some(index) = buffer.0.checked_sub(BUFFERS) else { return false };
        self.received[usize::from(index)] = Bytes::new();
        self.free.push(index);
        true
    }
    /// The address of the connection, if `fd` is a pipe end.
    pub fn address(&self, fd: Fd) -> Option<&str> {
        is_end(fd).then_some(&self.address)
    }

    fn end(&mut self, fd: Fd) -> &mut End {
        &mut self.ends[(fd.0 - ENDS) as usize]
    }
    fn complete(&mut self, token: Token, outcome: Outcome, last: bool) {
        self.ready.push_back(Completion { token, outcome, last });
    }
    fn connect(&mut self, connects: Token, accepts: Token) {
        let fd = Fd(ENDS + self.ends.len() as u32);
        self.ends.extend([End::default(), End::default()]);
        self.complete(connects, Outcome::Connected(fd), true);
        self.complete(accepts, Outcome::Accepted(other(fd)), false);
    }
    /// Delivers the pending send of `fd`, or the end of its stream, to the receiver at the other end.
    fn pass(&mut self, fd: Fd) {
        let (is_over, there) = (self.end(fd).is_closed, self.end(other(fd)));
        if there.is_closed {
            return self.abort(fd);
        }
        let Some(receiver) = there.receiver else { return };
        if is_over {
            there.receiver = None;
            return self.complete(receiver, Outcome::Closed { stopped: false }, true);
        }
        let Some((sender, bytes, parts)) = self.end(fd).sending.take() else { return };
        let len = bytes.len();
        if 0 < len {
            let buffer = self.lend(bytes);
            self.complete(receiver, Outcome::Received { buffer, len }, false);
        }
        self.complete(sender, Outcome::Sent { bytes: len, parts }, true);
    }
    /// Stores received data, and returns the id of its buffer.
    fn lend(&mut self, bytes: Bytes) -> BufferId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.received.push(Bytes::new());
            self.received.len() as u16 - 1
        });
        self.received[usize::from(index)] = bytes;
        BufferId(BUFFERS + index)
    }
    /// Fails the outstanding operations of an end whose connection is closed.
    fn abort(&mut self, fd: Fd) {
        let end = self.end(fd);
        let tokens = [end.receiver.take(), end.sending.take().map(|(token, ..)| token)];
        for token in tokens.into_iter().flatten() {
            let error = io::ErrorKind::ConnectionAborted.into();
            self.complete(token, Outcome::Failed { error, buffer: None }, true);
        }
    }
    fn close(&mut self, fd: Fd) {
        self.abort(fd);
        self.end(fd).is_closed = true;
        // The other end gets the end of the stream, and its own sends fail.
        self.pass(fd);
        self.pass(other(fd));
    }
}

fn is_end(fd: Fd) -> bool {
    ENDS <= fd.0
}
fn other(fd: Fd) -> Fd {
    Fd(fd.0 ^ 1)
}
/// Concatenates the parts, and leaves the vector empty.
fn join(parts: &mut Vec<Bytes>) -> Bytes {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let mut all = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
    parts.drain(..).for_each(|part| all.extend_from_slice(&part));
    all.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTENER: Fd = Fd(3);
    const ADDRESS: &str = "/a/socket";

    fn token(value: u64) -> Token {
        Token { agent: 1, value }
    }
    /// Reaps the completions, each as its token's value, a description, and whether it is the last.
    fn completions(pipes: &mut Pipes) -> Vec<(u64, String, bool)> {
        let mut all = Vec::new();
        pipes.reap(&mut all);
        let one = |completion: Completion| {
            let what = match completion.outcome {
                Outcome::Accepted(fd) => format!("accepted {}", fd.0 - ENDS),
                Outcome::Connected(fd) => format!("connected {}", fd.0 - ENDS),
                Outcome::Received { buffer, len } => {
                    let bytes = pipes.received(buffer).expect("it came this way").to_vec();
                    assert!(bytes.len() == len && pipes.recycle(buffer));
                    String::from_utf8(bytes).expect("text")
                }
                Outcome::Sent { bytes, parts } => {
                    assert!(parts.is_empty());
                    format!("sent {bytes}")
                }
                Outcome::Closed { stopped } => format!("closed, stopped: {stopped}"),
                Outcome::Failed { error, .. } => error.kind().to_string(),
                _ => panic!("no such operation"),
            };
            (completion.token.value, what, completion.last)
        };
        all.into_iter().map(one).collect()
    }
    fn is_taken(pipes: &mut Pipes, op: Op, value: u64) -> bool {
        pipes.submit(op, token(value)).is_none()
    }
    fn send(pipes: &mut Pipes, fd: Fd, parts: &[&'static [u8]], value: u64) {
        let parts = parts.iter().map(|part| Bytes::from_static(part)).collect();
        assert!(is_taken(pipes, Op::Send { fd, parts }, value));
    }
    /// Returns pipes with one connection: the connecting end, and then the accepting end.
    fn connected() -> (Pipes, Fd, Fd) {
        let mut pipes = Pipes::default();
        let connect = |address: &str| Op::Connect { address: address.to_string() };
        pipes.listens(ADDRESS, LISTENER);
        assert!(!is_taken(&mut pipes, connect(ADDRESS), 1), "nobody accepts yet");
        assert!(!is_taken(&mut pipes, Op::Accept { listener: LISTENER }, 2), "others may connect, too");
        assert!(!is_taken(&mut pipes, connect("/another"), 1));
        assert!(is_taken(&mut pipes, connect(ADDRESS), 1));
        let both = [(1, "connected 0".to_string(), true), (2, "accepted 1".to_string(), false)];
        assert_eq!(completions(&mut pipes), both);
        (pipes, Fd(ENDS), Fd(ENDS + 1))
    }
    fn says(value: u64, what: &str, last: bool) -> (u64, String, bool) {
        (value, what.to_string(), last)
    }

    #[test]
    fn sent_bytes_arrive_in_both_directions_once_a_receive_starts() {
        let (mut pipes, near, far) = connected();
        send(&mut pipes, near, &[b"one ", b"two"], 3);
        assert!(!pipes.is_ready(), "nobody receives");
        assert!(is_taken(&mut pipes, Op::Receive { fd: far }, 4));
        assert_eq!(completions(&mut pipes), [says(4, "one two", false), says(3, "sent 7", true)]);
        assert!(is_taken(&mut pipes, Op::Receive { fd: near }, 5));
        send(&mut pipes, far, &[b"three"], 6);
        assert_eq!(completions(&mut pipes), [says(5, "three", false), says(6, "sent 5", true)]);
        assert!(is_taken(&mut pipes, Op::StopReceive { fd: far }, 0));
        send(&mut pipes, near, &[b"four"], 7);
        assert_eq!(completions(&mut pipes), [says(4, "closed, stopped: true", true)]);
        assert!(is_taken(&mut pipes, Op::Receive { fd: far }, 8));
        assert_eq!(completions(&mut pipes), [says(8, "four", false), says(7, "sent 4", true)]);
    }

    #[test]
    fn closing_ends_the_operations_of_both_sides() {
        let (mut pipes, near, far) = connected();
        let aborted = io::ErrorKind::ConnectionAborted.to_string();
        assert!(is_taken(&mut pipes, Op::Receive { fd: near }, 3));
        assert!(is_taken(&mut pipes, Op::Receive { fd: far }, 4));
        assert!(is_taken(&mut pipes, Op::Close { fd: near }, 0));
        assert_eq!(
            completions(&mut pipes),
            [says(3, &aborted, true), says(4, "closed, stopped: false", true)]
        );
        send(&mut pipes, far, &[b"late"], 5);
        assert_eq!(completions(&mut pipes), [says(5, &aborted, true)]);

        let (mut pipes, near, far) = connected();
        send(&mut pipes, far, &[b"unread"], 6);
        assert!(is_taken(&mut pipes, Op::Close { fd: near }, 0));
        assert_eq!(completions(&mut pipes), [says(6, &aborted, true)], "nobody will receive it");
        assert!(is_taken(&mut pipes, Op::Close { fd: far }, 0) && !pipes.is_ready());
    }
}
