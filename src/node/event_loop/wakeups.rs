//! [`Wakeups`]: wakes only those threads of a shard that have something to do.
//!
//! A thread wakes another at once when it has put a value into a ring to it. Counters that flow upstream, such as the applied slot, are
//! too many to watch. After any work their readers are woken too, but at most once per [`FEEDBACK_EVERY`].

use quorate_core::base::Instant;
use quorate_core::base::ring::Arrivals;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const FEEDBACK_EVERY: Duration = Duration::from_millis(2);

/// Wakes the other threads. It runs as the last agent of its thread.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// Each ring that the thread writes: its counter of pushed values, that counter's value at the last
    /// check, and the doorbell of its reader.
    rings: Vec<(Arrivals, usize, Arc<dyn Doorbell>)>,
    /// The threads that read this thread's shared counters.
    readers: Vec<Arc<dyn Doorbell>>,
    has_worked: Arc<HasWorked>,
    /// The earliest time at which `readers` are woken again.
    feedback_at: Instant,
}

/// A flag that the event loop sets, by ringing it, after each turn that did work.
#[derive(Default)]
struct HasWorked(AtomicBool);

impl Doorbell for HasWorked {
    fn ring(&self) {
        self.0.store(true, Relaxed);
    }
}

impl Wakeups {
    pub fn add_ring(&mut self, arrivals: Arrivals, reader: Arc<dyn Doorbell>) {
        self.rings.push((arrivals, 0, reader));
    }

    pub fn add_reader(&mut self, reader: Arc<dyn Doorbell>) {
        self.readers.push(reader);
    }

    pub fn is_empty(&self) -> bool {
        self.rings.is_empty() && self.readers.is_empty()
    }

    /// Returns the doorbell that the event loop must ring instead of those of the other threads.
    pub fn doorbell(&self) -> Arc<dyn Doorbell> {
        self.has_worked.clone()
    }
}

impl Agent for Wakeups {
    fn name(&self) -> &'static str {
        "wakeups"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        for (arrivals, seen, reader) in &mut self.rings {
            let count = arrivals.count();
            if *seen != count {
                *seen = count;
                reader.ring();
            }
        }
        if self.deadline().is_some_and(|at| at <= driver.now()) {
            self.has_worked.0.store(false, Relaxed);
            self.feedback_at = driver.now().after(FEEDBACK_EVERY);
            self.readers.iter().for_each(|reader| reader.ring());
        }
        0
    }
    fn deadline(&self) -> Option<Instant> {
        (!self.readers.is_empty() && self.has_worked.0.load(Relaxed)).then_some(self.feedback_at)
    }
}

impl Metered for Wakeups {
    fn report(&self, _: &mut dyn Report) {}
}
