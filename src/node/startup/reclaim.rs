//! A background thread that returns freed memory to the operating system, for example after keys were deleted
//! or have expired. Each attempt to do so is a *pass*. The thread also moves the memory in use onto huge
//! pages.

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use quorate_runtime::io::huge_pages::Collapser;
use quorate_runtime::io::{heap, process};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// The growth of the excess (see `Schedule`) that starts a series of passes. Less is not worth the page
/// faults when the memory is used again.
const GROWTH_BYTES_MIN: i64 = 16 << 20;
/// Ticks between the passes of a series.
const PAUSE_TICKS: u64 = 3;
/// Passes in a series. One is not enough, because the store frees deleted values in steps, and later while a snapshot reads them.
const SERIES_PASSES: u32 = 4;
/// Ticks between passes otherwise, as long as there is an excess.
const IDLE_TICKS: u64 = 60;

/// Starts the thread. `stored` sums the logical bytes and the keys of all stores. The thread ends when the returned value is dropped.
pub(crate) fn start(stored: impl Fn() -> (u64, u64) + Send + 'static) -> std::io::Result<Sender<()>> {
    let (running, stopped) = bounded(0);
    let body = move || {
        let excess = || process::resident_bytes() as i64 - 2 * stored().0 as i64;
        let (mut schedule, mut collapser) = (Schedule::new(excess()), Collapser::new());
        while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            if schedule.tick(excess(), stored().0 as i64) {
                heap::release_free();
                schedule.lowest = excess();
            }
            let (bytes, keys) = stored();
            if let Some(collapser) = &mut collapser {
                collapser.step(keys, bytes);
            }
        }
    };
    std::thread::Builder::new().name("reclaim".into()).stack_size(128 << 10).spawn(body)?;
    Ok(running)
}

/// Decides when to run a pass from the *excess*: resident memory minus twice the store's logical size. A growing store does not raise the
/// excess; deleted keys and released buffers do.
struct Schedule {
    /// The lowest excess since the last pass.
    lowest: i64,
    passes_left: u32,
    ticks_since_pass: u64,
    /// The pause between the passes of a series. It doubles while the released memory is soon used again, as
    /// happens with the buffers of a continuous backup.
    pause_ticks: u64,
    /// Whether the excess has grown again during the current series.
    has_regrown: bool,
    /// The largest logical size since keys were last deleted in bulk. A fall from it resets `pause_ticks`.
    most_stored: i64,
}

impl Schedule {
    fn new(excess: i64) -> Schedule {
        Schedule {
            lowest: excess,
            passes_left: 0,
            ticks_since_pass: PAUSE_TICKS,
            pause_ticks: PAUSE_TICKS,
            has_regrown: false,
            most_stored: 0,
        }
    }

    /// Whether a pass is due.
    fn tick(&mut self, excess: i64, stored: i64) -> bool {
        self.ticks_since_pass += 1;
        self.lowest = self.lowest.min(excess);
        if GROWTH_BYTES_MIN <= excess - self.lowest {
            self.has_regrown |= 0 < self.passes_left;
            (self.lowest, self.passes_left) = (excess, SERIES_PASSES);
        }
        self.most_stored = self.most_stored.max(stored);
        if GROWTH_BYTES_MIN <= 2 * (self.most_stored - stored) {
            (self.most_stored, self.pause_ticks, self.has_regrown) = (stored, PAUSE_TICKS, false);
        }
        let is_due = match self.passes_left {
            0 => IDLE_TICKS <= self.ticks_since_pass && GROWTH_BYTES_MIN <= excess,
            _ => self.pause_ticks <= self.ticks_since_pass,
        };
        if is_due {
            (self.ticks_since_pass, self.passes_left) = (0, self.passes_left.saturating_sub(1));
            let has_regrown = std::mem::take(&mut self.has_regrown);
            self.pause_ticks = if has_regrown { IDLE_TICKS.min(2 * self.pause_ticks) } else { PAUSE_TICKS };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growing_store_causes_no_pass_and_a_deletion_causes_a_series() {
        let mut schedule = Schedule::new(0);
        assert!(!(0..100).any(|tick| schedule.tick(-(tick << 20), tick << 20)));
        let passes: Vec<u64> = (0..100).filter(|_| schedule.tick(100 << 20, 0)).collect();
        assert_eq!(passes, [0, 3, 6, 9, 69]);
    }

    #[test]
    fn passes_get_rarer_while_their_memory_is_used_again_until_keys_are_deleted() {
        let mut schedule = Schedule::new(0);
        let pass = |tick: &u64| {
            let is_due = schedule.tick(100 << 20, if *tick < 60 { 1 << 30 } else { 0 });
            schedule.lowest = if is_due { 0 } else { schedule.lowest };
            is_due
        };
        assert_eq!(Vec::from_iter((0..64).filter(pass)), [0, 3, 9, 21, 45, 60, 63]);
    }
}
