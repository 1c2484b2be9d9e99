//! The simulated TCP connections, between nodes and between clients and nodes.
//!
//! A stream keeps its order and loses nothing, or it ends. Segments may have any size and take any time, and
//! a window bounds the bytes in flight. A stream ends either gracefully, after all data has arrived, or with
//! a reset. A network split holds all segments back until it heals or the sender's kernel gives up. The other
//! side is not notified of that, so the connection is half-open.

use super::driver::Connection;
use bytes::Bytes;
use quorate_core::base::SortedMap;
use quorate_runtime::io::Fd;
use std::collections::VecDeque;

/// The endpoint at one side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Party {
    /// One incarnation of a node.
    Node {
        /// The node's index.
        index: usize,
        /// The run of the node that owns the socket.
        run_id: u64,
    },
    /// The client with this index.
    Client(usize),
}

/// An item in transit on a connection.
#[derive(Clone, Debug)]
pub enum Segment {
    /// Bytes of the stream.
    Data(Bytes),
    /// The sender has closed its side.
    End,
    /// The connection was reset.
    Reset,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub struct Pipe {
    /// The segments in flight, oldest first. Each has a scheduled arrival.
    pub flight: VecDeque<Segment>,
    /// When the newest segment arrives. No later one may arrive before it.
    pub last_arrival: u64,
    /// Bytes sent and not yet taken by the receiver.
    pub outstanding: usize,
    /// The sending socket, if it has more to send than the window allows.
    pub waiting: Option<Fd>,
    /// Whether the sender has closed this direction.
    pub closed: bool,
    /// The number of consecutive delivery attempts that found the link cut.
    pub tries: u32,
    /// Whether an attacker has modified its bytes.
    pub tampered: bool,
}

/// A connection. Side 0 has opened it.
#[derive(Debug)]
pub struct Stream {
    /// The endpoint at each side.
    pub parties: [Party; 2],
    /// The direction in which each side sends.
    pub pipes: [Pipe; 2],
}

/// The table of all simulated connections.
#[derive(Default)]
pub struct Streams {
    streams: SortedMap<u64, Stream>,
    last: u64,
}

impl Streams {
    /// Creates a connection, and returns both of its sides.
    pub fn connect(&mut self, dialler: Party, acceptor: Party) -> [Connection; 2] {
        self.last += 1;
        let id = self.last;
        self.streams.insert(id, Stream { parties: [dialler, acceptor], pipes: Default::default() });
        [0, 1].map(|side| Connection { id, side })
    }
    /// Returns a connection that has not ended.
    pub fn get(&mut self, id: u64) -> Option<&mut Stream> {
        self.streams.get_mut(&id)
    }
    pub fn len(&self) -> usize {
        self.streams.len()
    }
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }
    /// Returns the id of the connection at position `at`, in order of ids.
    pub fn nth(&self, at: usize) -> Option<u64> {
        self.streams.keys().nth(at).copied()
    }
    /// The ids of the connections that satisfy `holds`.
    pub fn ids_where<'a>(&'a self, holds: impl Fn(&Stream) -> bool + 'a) -> impl Iterator<Item = u64> + 'a {
        self.streams.iter().filter(move |(_, stream)| holds(stream)).map(|(id, _)| *id)
    }
    /// Iterates over all connections, in order of ids.
    pub fn all(&self) -> impl Iterator<Item = &Stream> {
        self.streams.values()
    }
    /// Removes a connection if both directions are closed and nothing is in flight.
    pub fn forget_if_over(&mut self, id: u64) {
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.pipes.iter().all(|pipe| pipe.closed && pipe.flight.is_empty()) {
            self.streams.remove(&id);
        }
    }
}
