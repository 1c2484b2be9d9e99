//! [`FrontEnd`]: the agent that takes the place of the client port. It moves batches from the [`Queue`] to the replica, and completes them.
//!
//! It paces write batches as the client port does: a lone command is submitted at once, and while a batch is
//! in flight the next one collects commands.

use super::queue::{Gathered, Kind, Outcome, Queue, Replies};
use super::{Error, error};
use quorate_core::base::{Body, Instant, ReadMode, SortedMap};
use quorate_core::wire::hop::{Answer, Demand};
use quorate_front::Lingering;
use quorate_node::startup::wiring::{ClientEnds, Ending};
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};
use std::sync::Arc;

/// The most write batches in flight, and the most read batches. The ring to the replica holds more than both together.
const IN_FLIGHT_MAX: usize = 64;
/// The most parts of large commands in flight, so that each gets its result within the timeout.
const PARTS_IN_FLIGHT_MAX: usize = 6;

pub(super) struct FrontEnd {
    queue: Arc<Queue>,
    /// The rings to the replica and from the store.
    ends: ClientEnds,
    /// The counters of a graceful shutdown.
    ending: Ending,
    /// How long a batch collects commands, and how many batches may be in flight.
    lingering: Lingering,
    /// By sequence number.
    writes: SortedMap<u64, InFlight>,
    /// By id.
    reads: SortedMap<u64, InFlight>,
    last_write: u64,
    last_read: u64,
    /// When the open write batch was first seen, and when it is checked next.
    gathering: Option<(Instant, Instant)>,
}

struct InFlight {
    outcome: Arc<Outcome>,
    /// The number of commands. Zero for a part of a large command, except its last entry.
    count: u64,
    /// When the batch was submitted.
    left: Instant,
}

impl FrontEnd {
    pub fn new(queue: Arc<Queue>, ends: ClientEnds, ending: Ending, lingering: Lingering) -> FrontEnd {
        let (writes, reads) = Default::default();
        FrontEnd {
            queue,
            ends,
            ending,
            lingering,
            writes,
            reads,
            last_write: 0,
            last_read: 0,
            gathering: None,
        }
    }

    fn answer(&mut self, now: Instant, answer: Answer) {
        match answer {
            Answer::Write { sequence, replies, ends, .. } => {
                self.end_write(now, sequence, Ok(Replies { bytes: replies, ends }));
            }
            Answer::WriteFailed { sequence, why } => {
                self.end_write(now, sequence, Err(error::of_failure(why)))
            }
            Answer::Superseded { sequence } => {
                while let Some(oldest) =
                    self.writes.keys().next().copied().filter(|oldest| *oldest <= sequence)
                {
                    let why = "this replica caught up by a snapshot, so the command's result is unknown";
                    self.end_write(now, oldest, Err(Error::Indeterminate(why.into())));
                }
            }
            Answer::Read { id, replies, ends } => self.end_read(id, Ok(Replies { bytes: replies, ends })),
            Answer::ReadFailed { id, why } => self.end_read(id, Err(error::of_failure(why))),
            // The other answers concern several groups or the comparison of replies. An engine has one group,
            // and its caller trusts its own replica.
            _ => {}
        }
    }

    /// Completes a write batch. Replies that arrive after the batch has failed are ignored.
    fn end_write(&mut self, now: Instant, sequence: u64, result: Result<Replies, Error>) {
        let Some(InFlight { outcome, count, left }) = self.writes.remove(&sequence) else { return };
        let (counters, result) = (&self.queue.counters, result.and_then(|replies| complete(replies, count)));
        if count == 0 {
            // This is a part of a large command. Until its last entry is submitted, the command can have no
            // effect. After that, the result of that entry decides.
            let is_last = |other: &InFlight| 0 < other.count && Arc::ptr_eq(&other.outcome, &outcome);
            if let Err(error) = result
                && !self.writes.values().any(is_last)
            {
                let why = "a part of this large command got no result within request_timeout_ms; the command had no effect";
                outcome.complete(Err(if matches!(error, Error::Indeterminate(_)) {
                    Error::Unavailable(why.into())
                } else {
                    error
                }));
            }
            return;
        }
        if result.is_ok() {
            counters.proposals.add(count);
            counters.latencies[0].record(outcome.queued, count);
            counters.batches_applied.add(1);
            counters.commit_nanos.add(now.since(left).as_nanos() as u64);
        } else {
            counters.proposals_failed.add(count);
        }
        outcome.complete(result);
    }

    fn end_read(&mut self, id: u64, result: Result<Replies, Error>) {
        let Some(InFlight { outcome, count, .. }) = self.reads.remove(&id) else { return };
        let result = result.and_then(|replies| complete(replies, count));
        if result.is_ok() {
            self.queue.counters.reads.add(count);
            self.queue.counters.latencies[1].record(outcome.queued, count);
        }
        outcome.complete(result.map_err(|error| match error {
            Error::Indeterminate(_) => Error::Unavailable("the read got no result; retry".into()),
            other => other,
        }));
    }

    /// Whether the oldest write batch should be submitted now. If the limits allow another batch, it is due
    /// when nothing is in flight, or when a later batch waits behind it. Otherwise it collects commands for
    /// `linger`, or up to `linger_few` if it has fewer than `few`.
    fn is_write_due(&mut self, now: Instant) -> bool {
        let (waiting, in_flight) = (self.queue.waiting(Kind::Write), self.writes.len());
        let parts = || self.writes.values().filter(|batch| batch.count == 0).count();
        if waiting == 0
            || self.lingering.open_max.min(IN_FLIGHT_MAX) <= in_flight
            || PARTS_IN_FLIGHT_MAX <= parts()
        {
            self.gathering = None;
            return false;
        }
        if in_flight == 0 || 1 < waiting {
            return true;
        }
        let Lingering { linger, few, linger_few, .. } = self.lingering;
        let (since, look_at) = self.gathering.get_or_insert((now, now.after(linger)));
        if now < *look_at {
            return false;
        }
        *look_at = now.after(linger);
        linger_few <= now.since(*since) || few <= self.queue.gathered(Kind::Write)
    }

    /// Submits the oldest queued batch of `kind`, or drops it if it has failed already. Returns false if
    /// there was none.
    fn submit(&mut self, now: Instant, kind: Kind) -> bool {
        let Some(Gathered { commands, outcome }) = self.queue.pop(kind) else { return false };
        if outcome.is_complete() {
            self.queue.counters.proposals_failed.add(commands.count().into());
            return true;
        }
        let (batch, body) =
            (InFlight { outcome, count: commands.count().into(), left: now }, commands.finish());
        let request = if kind == Kind::Write {
            (self.last_write, self.gathering) = (self.last_write + 1, None);
            self.writes.insert(self.last_write, batch);
            self.queue.counters.batches.add(1);
            Demand::Write { sequence: self.last_write, body: Body::new(body), growth: 0, left: now }
        } else {
            self.last_read += 1;
            self.reads.insert(self.last_read, batch);
            let mode = if kind == Kind::Read { ReadMode::Linearizable } else { ReadMode::Local };
            Demand::read(self.last_read, body, mode)
        };
        assert!(self.ends.requests.push(request).is_ok(), "the ring holds all batches in flight");
        true
    }
}

/// Checks that there is a reply for each command. Replies are missing if the state machine has failed, or
/// their offsets have overflowed. Bytes without offsets are an error message.
fn complete(replies: Replies, count: u64) -> Result<Replies, Error> {
    if replies.ends.is_empty() && !replies.bytes.is_empty() {
        return Err(Error::Unavailable(String::from_utf8_lossy(&replies.bytes).into()));
    }
    match replies.ends.len() as u64 == count && u32::try_from(replies.bytes.len()).is_ok() {
        true => Ok(replies),
        false => Err(Error::Indeterminate(
            "the command is committed, but the state machine gave no usable reply".into(),
        )),
    }
}

impl Agent for FrontEnd {
    fn name(&self) -> &'static str {
        "take"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let (now, mut done) = (driver.now(), 0);
        while let Some(answer) = self.ends.answers.pop().or_else(|| self.ends.refusals.pop()) {
            self.answer(now, answer);
            done += 1;
        }
        while self.is_write_due(now) && self.submit(now, Kind::Write) {
            done += 1;
        }
        for kind in [Kind::Read, Kind::LocalRead] {
            while 0 < self.queue.waiting(kind) && self.reads.len() < IN_FLIGHT_MAX && self.submit(now, kind) {
                done += 1;
            }
        }
        if self.ending.drain.get() != 0 {
            self.ending.clients.set((self.writes.is_empty() && self.reads.is_empty()).into());
        }
        done
    }
    fn deadline(&self) -> Option<Instant> {
        self.gathering.map(|(_, look_at)| look_at)
    }
}

impl Metered for FrontEnd {
    fn report(&self, _: &mut dyn Report) {}
}

/// Fails all pending calls, so that no caller waits forever, however the node stops.
impl Drop for FrontEnd {
    fn drop(&mut self) {
        self.queue.close();
        for batch in self.writes.values() {
            let why = "the node stopped before the command had a result; it may still take effect";
            self.queue.counters.proposals_failed.add(batch.count);
            batch.outcome.complete(Err(Error::Indeterminate(why.into())));
        }
        self.reads.values().for_each(|batch| batch.outcome.complete(Err(Error::NotRunning)));
    }
}
