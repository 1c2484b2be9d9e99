//! The receiver's state for one peer connection: its stage and the bytes received on it. After the handshake
//! the connection is a *link*. Its frames (batches of messages) go to the `open` agent, the pipeline stage
//! that verifies them.

use super::assembler::Assembler;
use super::handshake::Handshake;
use crate::io::Fd;
use bytes::Bytes;
use quorate_core::base::{Instant, NodeId};
use quorate_core::crypto::LinkKeys;
use quorate_core::wire::frame::FrameError;
use std::collections::VecDeque;
use std::time::Duration;

/// The most bytes of frames that a link may have waiting for the `open` agent: two of the largest frames.
/// Beyond that the connection is not read, so the peer's own queue fills.
pub const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// The most unprocessed bytes during the handshake of an accepted, unauthenticated connection: a few packets.
const UNAUTHENTICATED_BYTES_MAX: usize = 8 << 10;
/// The same limit for a peer that this node dialled. Its frames may directly follow its last handshake
/// packet, as many as one turn receives.
const DIALLED_BYTES_MAX: usize = 1 << 20;

/// How long a frame may take from its first byte to its last. A header is not authenticated until the whole
/// frame has arrived. Without this limit, a corrupted length would swallow all later frames, and the link
/// would deliver nothing although bytes arrive.
pub const FRAME_MAX: Duration = Duration::from_secs(30);

/// A socket and what this node knows of its other end.
pub struct Connection {
    pub fd: Fd,
    pub stage: Stage,
    /// When bytes last arrived, or when the connection was made.
    pub heard: Instant,
    /// The handshake packets to send, which the receiver sends itself.
    pub outbox: Vec<u8>,
    /// Whether a send of handshake packets is in flight.
    pub sending: bool,
    pub receiving: Receiving,
}

/// The stage of a connection.
pub enum Stage {
    /// The handshake is in progress.
    Handshaking {
        /// The state of the handshake.
        handshake: Box<Handshake>,
        /// Received bytes that have not been processed. The cryptography runs in the agent's turn, not in the
        /// completion handler.
        inbox: Vec<u8>,
        /// The handshake's deadline.
        until: Instant,
        /// The peer that this node dialled; `None` for an accepted connection.
        dialled: Option<NodeId>,
    },
    /// The handshake has succeeded and the connection carries frames.
    Linked(Box<Linked>),
    /// A refusal is being sent before the connection is closed.
    Closing {
        /// When to close the connection, even if the refusal has not been sent.
        until: Instant,
    },
}

/// The receiving state of an authenticated link.
pub struct Linked {
    /// The peer at the other end of the link.
    pub peer: NodeId,
    /// The link's keys, until they are handed to the other agents.
    pub keys: Option<LinkKeys>,
    /// When the link was established.
    pub since: Instant,
    /// Splits the received bytes into frames.
    assembler: Assembler,
    /// Complete frames that wait for the `open` agent.
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// When the incomplete frame began to arrive, if there is one.
    frame_began_at: Option<Instant>,
}

/// The state of a connection's receive operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receiving {
    /// A receive is active.
    On,
    /// The receive has been asked to stop.
    Stopping,
    /// No receive is active.
    Off,
}

impl Linked {
    /// Creates the state of a new link from `me` to `peer`.
    pub fn new(me: NodeId, peer: NodeId, keys: LinkKeys, since: Instant) -> Linked {
        Linked {
            peer,
            keys: Some(keys),
            since,
            assembler: Assembler::new(me),
            frames: VecDeque::new(),
            bytes: 0,
            frame_began_at: None,
        }
    }
    /// Consumes received bytes, and queues the complete frames.
    pub fn take(&mut self, bytes: &[u8], now: Instant) -> Result<(), FrameError> {
        let (frames, waiting, frame_began_at) = (&mut self.frames, &mut self.bytes, &mut self.frame_began_at);
        self.assembler.push(bytes, |frame| {
            *waiting += frame.len();
            *frame_began_at = None;
            frames.push_back(frame);
        })?;
        let is_amid_frame = self.assembler.is_amid_frame();
        self.frame_began_at = self.frame_began_at.or(Some(now)).filter(|_| is_amid_frame);
        Ok(())
    }
    /// Removes the oldest complete frame.
    pub fn pop(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }
    /// The total size of the queued frames, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
    /// Whether the link has been announced to the other agents.
    pub fn is_announced(&self) -> bool {
        self.keys.is_none()
    }
}

impl Connection {
    pub fn new(fd: Fd, stage: Stage, now: Instant) -> Connection {
        Connection { fd, stage, heard: now, outbox: Vec::new(), sending: false, receiving: Receiving::On }
    }
    /// Consumes received bytes. An error gives the reason to close the connection.
    pub fn take(&mut self, bytes: &[u8], now: Instant) -> Result<(), String> {
        self.heard = now;
        match &mut self.stage {
            Stage::Handshaking { inbox, dialled, .. } => {
                let limit = if dialled.is_some() { DIALLED_BYTES_MAX } else { UNAUTHENTICATED_BYTES_MAX };
                if limit < inbox.len() + bytes.len() {
                    return Err(format!("received more than {limit} bytes during the handshake"));
                }
                inbox.extend_from_slice(bytes);
                Ok(())
            }
            Stage::Linked(linked) => linked.take(bytes, now).map_err(|error| error.to_string()),
            Stage::Closing { .. } => Ok(()),
        }
    }
    /// When the connection times out unless it makes progress.
    pub fn deadline(&self, silence_max: Duration) -> Option<Instant> {
        match &self.stage {
            Stage::Handshaking { until, .. } | Stage::Closing { until } => Some(*until),
            // Silence means nothing while the connection is not being read.
            Stage::Linked(_) if self.receiving != Receiving::On => None,
            Stage::Linked(linked) => {
                let (silent, endless) =
                    (self.heard.after(silence_max), linked.frame_began_at.map(|at| at.after(FRAME_MAX)));
                Some(endless.map_or(silent, |endless| endless.min(silent)))
            }
        }
    }
    /// The reason to report when the deadline has passed.
    pub fn lateness(&self, now: Instant, silence_max: Duration) -> String {
        match &self.stage {
            Stage::Linked(_) if self.heard.after(silence_max) <= now => {
                format!("received nothing for {silence_max:?}")
            }
            Stage::Linked(_) => format!("a frame is still incomplete after {FRAME_MAX:?}"),
            Stage::Handshaking { .. } | Stage::Closing { .. } => "timed out".into(),
        }
    }
    /// Restarts the timeouts when reading resumes, because nothing could arrive while it was paused.
    pub fn restart_timeouts(&mut self, now: Instant) {
        self.heard = now;
        if let Stage::Linked(linked) = &mut self.stage {
            linked.frame_began_at = linked.frame_began_at.map(|_| now);
        }
    }
    /// Whether this is an accepted connection whose handshake is not complete.
    pub fn is_unauthenticated(&self) -> bool {
        matches!(self.stage, Stage::Handshaking { dialled: None, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{GroupId, Term};
    use quorate_core::crypto::DirectionKeys;
    use quorate_core::wire::frame::Priority;
    use quorate_core::wire::raft;
    use quorate_core::wire::sealer::Sealer;

    const SILENCE_MAX: Duration = Duration::from_secs(3);

    fn link() -> Connection {
        let keys = || DirectionKeys::derive(&[1; 32], false);
        let linked =
            Linked::new(NodeId(1), NodeId(2), LinkKeys { send: keys(), receive: keys() }, Instant::ZERO);
        Connection::new(Fd(1), Stage::Linked(Box::new(linked)), Instant::ZERO)
    }
    fn frame() -> Vec<u8> {
        let mut sealer = Sealer::new(NodeId(2), DirectionKeys::derive(&[1; 32], false));
        let message = raft::Message::TimeoutNow { term: Term(1) }.into();
        sealer.push(Priority::Urgent, GroupId(1), &message).expect("it fits");
        sealer.seal(Priority::Urgent).parts.concat()
    }

    /// The second in which a link times out if it receives `first` and then a complete frame every second.
    fn ends_after(first: &[u8]) -> Option<u64> {
        let mut link = link();
        link.take(first, Instant::ZERO).expect("nothing that it sees at once");
        (1..120).find(|second| {
            let now = Instant::ZERO.after(Duration::from_secs(*second));
            let is_late = link.deadline(SILENCE_MAX).expect("a link always waits") <= now;
            link.take(&frame(), now).expect("nothing that it sees at once");
            is_late
        })
    }

    #[test]
    fn a_link_whose_frame_never_ends_times_out_although_bytes_arrive() {
        assert_eq!(ends_after(&frame()), None);
        let mut longer = frame();
        // A bit of the length has flipped: half a megabyte more.
        longer[10] ^= 8;
        assert_eq!(ends_after(&longer), Some(FRAME_MAX.as_secs()));
    }
}
