//! [`Budget`]: limits the matching of one command's keys with a user's patterns, which would otherwise take the product of both.
//!
//! Replicas use it too, so changing a number needs a new feature level.

use crate::glob::Pattern;
use std::cell::Cell;

/// The steps that a command may take, beside those that its names allow. One takes about a nanosecond.
const STEPS_FREE: u64 = 1 << 25;
/// A name allows for a comparison with a few hundred ordinary patterns.
const NAME_STEPS: u64 = 2048;
const BYTE_STEPS: u64 = 4;

/// The steps that a command has taken, and may take.
#[derive(Debug)]
pub struct Budget {
    taken: Cell<u64>,
    limit: Cell<u64>,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { taken: Cell::new(0), limit: Cell::new(STEPS_FREE) }
    }
}

impl Budget {
    /// The error of a command that has run out, without a code.
    pub const EXHAUSTED: &str = "matching the command's keys or channels with the user's patterns exceeds the limit of 33554432 steps and \
                                 2048 per name; name or scan fewer at once, or simplify the patterns";

    /// For a replica below feature level 4.
    pub fn unlimited() -> Budget {
        Budget { taken: Cell::new(0), limit: Cell::new(u64::MAX) }
    }
    /// The steps so far.
    pub fn taken(&self) -> u64 {
        self.taken.get()
    }
    /// From then on no pattern matches.
    pub fn is_exhausted(&self) -> bool {
        self.limit.get() < self.taken.get()
    }

    pub(super) fn allow_for(&self, name: &[u8]) {
        if !self.is_exhausted() {
            self.limit.set(self.limit.get().saturating_add(NAME_STEPS + BYTE_STEPS * name.len() as u64));
        }
    }
    /// Returns whether the steps were left.
    pub(super) fn take(&self, steps: usize) -> bool {
        self.taken.set(self.taken.get() + steps as u64);
        !self.is_exhausted()
    }
    pub(super) fn matches(&self, pattern: &[u8], name: &[u8]) -> bool {
        let matcher = Pattern::new(pattern);
        let is_match = self.take(2) && (pattern == b"*" || matcher.matches(name));
        self.take(matcher.steps()) && is_match
    }
}
