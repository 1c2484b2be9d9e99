//! Pipelining for a replica that catches up. With one request per round trip, it would never catch up with a
//! busy group on a WAN.
//!
//! [`Window`] limits the requests that the replica has open at a source. The source keeps them in a
//! [`Backlog`] and serves one at a time, so a Byzantine replica gains no disk time by asking for more.

use quorate_core::base::{NodeId, SortedMap};
use std::collections::VecDeque;
use std::time::Duration;

/// The most open requests between two replicas.
pub(crate) const REQUESTS_MAX: usize = 64;
/// The window grows to one request per this much latency, so a nearby source gets no pipeline.
const LATENCY_PER_REQUEST: Duration = Duration::from_millis(2);
/// A slower answer has waited in a queue, which more requests would only lengthen.
const LATENCY_MAX: Duration = Duration::from_millis(500);

/// How many requests may be open at one source. It begins with one, and doubles in each round trip.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    size: usize,
    /// The most that `size` may grow to.
    ceiling: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window { size: 1, ceiling: REQUESTS_MAX }
    }
}

impl Window {
    pub fn size(self) -> usize {
        self.size
    }
    /// Grows the window by one if the answer's latency shows that more requests would help, and otherwise
    /// shrinks it by one.
    pub fn answered(&mut self, latency: Duration) {
        let grows = (LATENCY_PER_REQUEST * self.size as u32..LATENCY_MAX).contains(&latency);
        self.size = (if grows { self.size + 1 } else { self.size - 1 }).clamp(1, self.ceiling);
    }
    /// Shrinks the window to one after a loss. The ceiling is halved too, so that a source that keeps
    /// dropping pipelined requests gets fewer of them.
    pub fn lost(&mut self) {
        *self = Window { size: 1, ceiling: (self.ceiling / 2).max(1) };
    }
}

/// The requests that wait while an earlier request of the same sender is being served.
#[derive(Clone, Debug)]
pub(crate) struct Backlog<T>(SortedMap<NodeId, VecDeque<T>>);

impl<T> Default for Backlog<T> {
    fn default() -> Backlog<T> {
        Backlog(SortedMap::new())
    }
}

impl<T: PartialEq> Backlog<T> {
    /// Queues a request, unless it is a duplicate or its sender's queue is full.
    pub fn push(&mut self, from: NodeId, request: T) {
        let queue = self.0.entry(from).or_default();
        if queue.len() < REQUESTS_MAX && !queue.contains(&request) {
            queue.push_back(request);
        }
    }
    pub fn pop(&mut self, from: NodeId) -> Option<T> {
        let request = self.0.get_mut(&from)?.pop_front();
        self.0.retain(|_, queue| !queue.is_empty());
        request
    }
    pub fn len(&self) -> usize {
        self.0.values().map(VecDeque::len).sum()
    }
}
