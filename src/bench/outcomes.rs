//! [`Outcomes`] counts successes and failures, and decides when there are too many failures.

use crate::units::grouped;
use serde::{Deserialize, Serialize};

/// How many operations have ended in each way.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Outcomes {
    /// Without an error.
    pub succeeded: u64,
    /// With an error, and without an effect.
    pub errors: u64,
    /// With an unknown outcome.
    pub indeterminate: u64,
}

impl Outcomes {
    /// Fast errors are not in the latencies, so at most one command in this many may fail.
    const FAILURES_ONE_IN: u64 = 1000;

    pub(super) fn failed(self) -> u64 {
        self.errors.saturating_add(self.indeterminate)
    }
    pub(super) fn total(self) -> u64 {
        self.succeeded.saturating_add(self.failed())
    }
    pub(super) fn has_too_many_failures(self) -> bool {
        self.total() < self.failed().saturating_mul(Outcomes::FAILURES_ONE_IN)
    }
    pub(super) fn failures_text(self) -> String {
        format!("{} of {} failed", grouped(self.failed() as f64), grouped(self.total() as f64))
    }
}

impl std::ops::AddAssign for Outcomes {
    fn add_assign(&mut self, more: Outcomes) {
        self.succeeded = self.succeeded.saturating_add(more.succeeded);
        self.errors = self.errors.saturating_add(more.errors);
        self.indeterminate = self.indeterminate.saturating_add(more.indeterminate);
    }
}
