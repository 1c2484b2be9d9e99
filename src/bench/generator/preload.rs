//! Writes every key once before the load starts, so that reads find values.
//!
//! It uses the load's own connections, because a native client can be reached in no other way.

use super::{Generator, Observer, reader};
use crate::error::GenerateError;
use crate::reply::{Answer, ReplyReader};
use crate::report::Preloaded;
use quorate_core::base::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Commands in flight over all connections. A run with one command in flight still preloads quickly.
const IN_FLIGHT_MAX: usize = 1024;
/// Bytes in flight over all connections, if a single command is not larger.
const BYTES_IN_FLIGHT_MAX: usize = 4 << 20;
/// The pause after an error, for example during an election.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A preload in progress.
pub(super) struct Preload {
    /// Keys below this one have been sent.
    next: u64,
    /// Keys that got an error and are sent again.
    retries: Vec<u64>,
    /// The unanswered keys of each connection, oldest first.
    in_flight: Vec<VecDeque<u64>>,
    paused_until: Instant,
    last_success: Instant,
    result: Preloaded,
}

impl Generator<'_> {
    /// If the server keeps refusing writes, as a read-only replica does, the preload ends early and the run goes ahead.
    pub(super) fn preload(&mut self, observer: &mut dyn Observer) -> Result<Preloaded, GenerateError> {
        let now = self.driver.now();
        let in_flight = vec![VecDeque::new(); self.connections.len()];
        let result = Preloaded::default();
        self.preload = Some(Preload {
            next: 0,
            retries: Vec::new(),
            in_flight,
            paused_until: now,
            last_success: now,
            result,
        });
        self.connections.iter_mut().for_each(|connection| connection.replies = ReplyReader::keeping());
        let mut completions = Vec::new();
        loop {
            let now = self.driver.now();
            let preload = self.preload.as_ref().expect("it was set above");
            let done = preload.result.written + preload.result.existing;
            let waiting = preload.in_flight.iter().position(|keys| !keys.is_empty());
            let stuck_for = now.since(preload.last_success);
            observer.preloading(done, self.plan.keys);
            match waiting {
                _ if observer.is_interrupted() => return Err(GenerateError::Interrupted),
                None if done == self.plan.keys || self.timeout / 2 <= stuck_for => break,
                // Fail instead of starting the load, because a late reply would be mistaken for the reply to
                // a measured command.
                Some(index) if 2 * self.timeout <= stuck_for => {
                    let endpoint = self.endpoints[self.connections[index].endpoint].clone();
                    let why = format!("no reply for {} s while preloading the keys", stuck_for.as_secs());
                    let source = std::io::Error::new(std::io::ErrorKind::TimedOut, why);
                    return Err(GenerateError::Connect { endpoint, source });
                }
                _ if preload.paused_until <= now && stuck_for < self.timeout / 2 => self.issue_preload(now),
                _ => {}
            }
            self.flush();
            self.driver.park(Some(now.after(RETRY_AFTER)));
            self.driver.reap(&mut completions);
            self.take(&mut completions)?;
        }
        self.connections.iter_mut().for_each(|connection| connection.replies = reader(&self.recording));
        let mut result = self.preload.take().expect("it was set above").result;
        let errors = std::mem::take(&mut self.measured.texts);
        if result.written + result.existing < self.plan.keys {
            let commonest = errors.into_iter().max_by_key(|(_, count)| *count);
            result.error = Some(commonest.map_or("the server is too slow".to_string(), |(text, _)| text));
        }
        Ok(result)
    }

    fn issue_preload(&mut self, now: Instant) {
        let total = (BYTES_IN_FLIGHT_MAX / self.workload.write_bytes()).clamp(1, IN_FLIGHT_MAX);
        let used = self.connections.len().min(total);
        for index in 0..used {
            let preload = self.preload.as_mut().expect("a preload is running");
            while preload.in_flight[index].len() < total / used {
                let key = match preload.retries.pop() {
                    Some(key) => key,
                    None if preload.next == self.plan.keys => break,
                    None => {
                        preload.next += 1;
                        preload.next - 1
                    }
                };
                // A verified run has keys of its own, and its history needs plain writes. An eventual class refuses `SET NX`.
                let only_if_absent = self.recording.is_none() && !self.workload.has_own_keys();
                let asked = self.workload.preload(key, only_if_absent, &mut self.connections[index].out);
                if let Some(recording) = &mut self.recording {
                    recording.asks(index, now, asked);
                }
                preload.in_flight[index].push_back(key);
            }
            self.mark_dirty(index);
        }
    }
}

impl Preload {
    pub(super) fn answered(&mut self, connection: usize, now: Instant, answers: &[Answer]) {
        for answer in answers {
            let Some(key) = self.in_flight[connection].pop_front() else { return };
            match answer {
                Answer::Refused | Answer::Unknown => {
                    self.retries.push(key);
                    self.paused_until = now.after(RETRY_AFTER);
                    continue;
                }
                Answer::Nil => self.result.existing += 1,
                Answer::Done | Answer::Value(_) => self.result.written += 1,
            }
            self.last_success = now;
        }
    }
}
