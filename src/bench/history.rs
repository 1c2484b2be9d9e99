//! Records every operation of a load, so that a checker can verify the history.
//!
//! The load generator knows no checker and reports to a [`HistoryRecorder`]. `Recording` pairs each
//! connection's replies with its requests.

use super::reply::Answer;
use super::workload::{Asked, Workload};
use quorate_core::base::{Arrange, Instant};
use std::collections::{HashSet, VecDeque};

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Ended {
    /// The operation took effect.
    Done,
    /// It certainly had no effect.
    Refused,
    /// It may have taken effect, or may do so later, or never.
    Unknown,
}

/// One operation. Its interval starts before it was sent, and ends after it was answered or abandoned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seen<'a> {
    /// The client. Its operations overlap, because it does not wait for replies.
    pub client: u64,
    /// The key that was read or written.
    pub key: &'a str,
    /// The value written, or `None` for a read.
    pub wrote: Option<&'a [u8]>,
    /// The value read, if the key had one.
    pub read: Option<&'a [u8]>,
    /// The operation's outcome.
    pub ended: Ended,
    /// The start time, in nanoseconds of the monotonic clock.
    pub start: u64,
    /// The end time on the same clock. Invariant: `start <= end`.
    pub end: u64,
}

/// Receives every operation of a load, on the load's thread.
pub trait HistoryRecorder {
    /// Records an operation that has ended.
    fn ended(&mut self, operation: &Seen<'_>);
}

/// Tracks pending operations and reports each to the history recorder when it ends.
pub(super) struct Recording<'a> {
    history: &'a mut dyn HistoryRecorder,
    /// Each connection's pending requests in order, with their start times.
    asked: Vec<VecDeque<(Instant, Asked)>>,
    /// The numbers of all keys that a request has named.
    touched: HashSet<u64>,
}

impl<'a> Recording<'a> {
    pub(super) fn new(history: &'a mut dyn HistoryRecorder, connections: usize) -> Recording<'a> {
        Recording {
            history,
            asked: (0..connections).map(|_| VecDeque::new()).collect(),
            touched: HashSet::new(),
        }
    }

    /// Records a request that a connection is about to send.
    pub(super) fn asks(&mut self, connection: usize, at: Instant, asked: Asked) {
        self.touched.insert(asked.key);
        self.asked[connection].push_back((at, asked));
    }

    /// Completes a connection's oldest request. Returns its start time if it was a successful write.
    pub(super) fn answered(
        &mut self,
        workload: &Workload,
        connection: usize,
        now: Instant,
        answer: &Answer,
    ) -> Option<Instant> {
        // Ignore a reply without a pending request.
        let (at, asked) = self.asked[connection].pop_front()?;
        let key = workload.key_name(asked.key);
        let wrote = asked.write.map(Workload::fresh);
        let ended = match answer {
            Answer::Refused => Ended::Refused,
            Answer::Unknown => Ended::Unknown,
            Answer::Done | Answer::Nil | Answer::Value(_) => Ended::Done,
        };
        let read = match answer {
            Answer::Value(value) => Some(workload.recorded_value(value)),
            // As the result of a read, this matches no write.
            Answer::Done => Some(&b"an answer that is no value"[..]),
            Answer::Nil | Answer::Refused | Answer::Unknown => None,
        };
        self.history.ended(&Seen {
            client: connection as u64,
            key: &key,
            wrote: wrote.as_ref().map(|fresh| &fresh[..]),
            read: read.filter(|_| asked.write.is_none()),
            ended,
            start: at.0,
            end: now.0,
        });
        (ended == Ended::Done && asked.write.is_some()).then_some(at)
    }

    /// Ends all pending requests of a connection with an unknown outcome.
    pub(super) fn lost(&mut self, workload: &Workload, connection: usize, now: Instant) {
        while !self.asked[connection].is_empty() {
            self.answered(workload, connection, now, &Answer::Unknown);
        }
    }

    /// Returns the keys that were used, in ascending order.
    pub(super) fn touched(&self) -> Vec<u64> {
        let mut keys: Vec<u64> = self.touched.iter().copied().collect();
        keys.arrange();
        keys
    }
}
