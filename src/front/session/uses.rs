//! [`Uses`]: chooses the reads of a cache that go through the log, so that all replicas learn which keys are in use.

use quorate_core::base::Instant;
use quorate_resp::Op;
use quorate_resp::coordination::locks;

/// A key is reported once in each period.
const PERIOD_NANOSECONDS: u64 = 1_000_000_000;
const CELLS: usize = 1 << 18;

/// By the hash of a key, the last report. Empty until there is one.
#[derive(Default)]
pub(super) struct Uses(Vec<u32>);

/// The cell of a key, and its value during this period. The periods of keys begin at different times.
fn cell(now: Instant, key: &[u8]) -> (usize, u32) {
    let hash = locks::of_key(key, false) >> 1;
    (
        hash as usize % CELLS,
        ((hash >> 31) ^ ((now.0 + hash % PERIOD_NANOSECONDS) / PERIOD_NANOSECONDS)) as u32,
    )
}

impl Uses {
    #[inline(never)]
    pub fn is_due<'a>(&self, now: Instant, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        !op.key_access().is_empty()
            && op.keys(args).map(|key| cell(now, key)).any(|(at, value)| self.0.get(at) != Some(&value))
    }

    #[inline(never)]
    pub fn note<'a>(&mut self, now: Instant, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) {
        self.0.resize(CELLS, 0);
        op.keys(args).map(|key| cell(now, key)).for_each(|(at, value)| self.0[at] = value);
    }
}
