//! [`Queued`]: the writing end of a ring, with a queue for the values that do not fit yet. Its owner bounds the queue.

use quorate_core::base::ring::Producer;
use std::collections::VecDeque;

pub(super) struct Queued<T> {
    ring: Producer<T>,
    waiting: VecDeque<T>,
    /// Whether a value has entered the ring since the last `flush`.
    has_sent: bool,
}

impl<T> Queued<T> {
    pub fn new(ring: Producer<T>) -> Queued<T> {
        Queued { ring, waiting: VecDeque::new(), has_sent: false }
    }
    /// The number of values that wait for space in the ring.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }
    /// Whether the next value would enter the ring at once.
    pub fn has_space(&mut self) -> bool {
        self.waiting.is_empty() && 0 < self.ring.space()
    }
    pub fn push(&mut self, value: T) {
        match if self.waiting.is_empty() { self.ring.push(value) } else { Err(value) } {
            Ok(()) => self.has_sent = true,
            Err(value) => self.waiting.push_back(value),
        }
    }
    /// Moves waiting values into the ring. Returns whether any value has entered it since the last call.
    pub fn flush(&mut self) -> bool {
        while let Some(value) = self.waiting.pop_front() {
            if let Err(value) = self.ring.push(value) {
                self.waiting.push_front(value);
                break;
            }
            self.has_sent = true;
        }
        std::mem::take(&mut self.has_sent)
    }
}
