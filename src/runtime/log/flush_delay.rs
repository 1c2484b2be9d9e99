//! [`FlushDelay`]: imitates a slower disk by holding back the completions of writes (`log.flush_delay`).
//!
//! The log sees each completion late, so its limit on writes in flight, its reports of durability and its
//! metrics behave as they do on a slow disk.

use super::writer::{FETCH, PREPARE, REWRITE};
use crate::io::Completion;
use quorate_core::base::{Instant, SharedCounter};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Default)]
pub(super) struct FlushDelay {
    /// The delay in nanoseconds. Another thread may change it at any time.
    pub nanos: SharedCounter,
    /// Completions with their arrival times, oldest first. The log's limit on writes in flight bounds their
    /// number.
    held: VecDeque<(Instant, Completion)>,
    /// The time of the last call of `release`.
    checked: Instant,
}

/// While it holds a completion, the agent wakes this often to notice that the delay was shortened.
const RECHECK_EVERY: Duration = Duration::from_millis(100);

impl FlushDelay {
    pub fn get(&self) -> Duration {
        Duration::from_nanos(self.nanos.get())
    }

    /// Keeps the completion, or returns it if it is not delayed.
    pub fn hold(&mut self, completion: Completion, now: Instant) -> Option<Completion> {
        if self.nanos.get() == 0 || completion.token.value & (FETCH | PREPARE | REWRITE) != 0 {
            return Some(completion);
        }
        self.held.push_back((now, completion));
        None
    }

    /// The oldest completion, if it has waited long enough.
    pub fn release(&mut self, now: Instant) -> Option<Completion> {
        self.checked = now;
        let (arrived, _) = self.held.front()?;
        if now < arrived.after(self.get()) { None } else { self.held.pop_front().map(|(_, held)| held) }
    }

    /// When to call `release` next.
    pub fn deadline(&self) -> Option<Instant> {
        let (arrived, _) = self.held.front()?;
        Some(arrived.after(self.get()).min(self.checked.max(*arrived).after(RECHECK_EVERY)))
    }
}
