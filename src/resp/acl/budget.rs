//! [`Budget`]: limits the work of matching one command's keys against a user's ACL patterns, which would otherwise grow with the product of both.
//!
//! Replicas use it too, so changing a number needs a new feature level.

use crate::glob::Pattern;
use std::cell::Cell;

/// The steps that every command may take, in addition to the allowance for its arguments. One step takes
/// about a nanosecond.
const STEPS_FREE: u64 = 1 << 25;
/// The allowance for each key or channel name. It is enough to compare the name with a few hundred ordinary
/// patterns.
const NAME_STEPS: u64 = 2048;
/// The further allowance for each byte of a name.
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
    /// The error text, without a code, for a command that has exhausted its budget.
    pub const EXHAUSTED: &str = "matching the command's keys or channels with the user's patterns exceeds the limit of 33554432 steps and \
                                 2048 per name; name or scan fewer at once, or simplify the patterns";

    /// For a replica below feature level 4.
    pub fn unlimited() -> Budget {
        Budget { taken: Cell::new(0), limit: Cell::new(u64::MAX) }
    }
    pub fn taken(&self) -> u64 {
        self.taken.get()
    }
    /// Whether the limit has been exceeded. From then on no pattern matches.
    pub fn is_exhausted(&self) -> bool {
        self.limit.get() < self.taken.get()
    }

    /// Raises the limit by the allowance for one key or channel name, unless the budget is already exhausted.
    pub(super) fn allow_for(&self, name: &[u8]) {
        if !self.is_exhausted() {
            self.limit.set(self.limit.get().saturating_add(NAME_STEPS + BYTE_STEPS * name.len() as u64));
        }
    }
    /// Charges `steps`. Returns whether they were within the limit.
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
