//! Incarnations: the number that names one start of a node, and how a node recognises that its data directory went back in time.
//!
//! Batches are deduplicated by incarnation and sequence number, so two starts must never share an incarnation, even if both begin from
//! the same copy of the directory. An incarnation is therefore the clock in seconds, followed by random bits.

/// The random low bits of an incarnation. The clock takes 31 more bits, so the number stays exact in JSON
/// readers that use 64-bit floats.
const RANDOM_BITS: u32 = 20;
/// The number of entries in a [`History`].
pub(crate) const HISTORY_MAX: usize = 32;
/// Begins the message of every failure that is caused by a rollback.
const ROLLED_BACK: &str = "the data directory is an older copy";

/// The incarnation that follows `previous`. It is greater whatever the clock says.
pub fn next(previous: u64, clock: super::Stamp, random: u64) -> u64 {
    let seconds = (clock.0 / 1000).min(u64::MAX >> (RANDOM_BITS + 2)).max((previous >> RANDOM_BITS) + 1);
    (seconds << RANDOM_BITS) | (random & ((1 << RANDOM_BITS) - 1))
}

/// One start of a node, or several consecutive starts that were merged into one history entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Starts {
    /// The incarnation of the first start.
    pub first: u64,
    /// The incarnation of the last start. It is 0 in an unused history entry.
    pub last: u64,
    /// The number of the last log batch (one durable write to the log) of these starts, as found by a later
    /// start.
    pub end: Option<u64>,
}

/// The starts of a data directory, newest first. The evidence of a rollback is an incarnation in a gap between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct History(pub [Starts; HISTORY_MAX]);

impl History {
    /// The history of a directory for which release 0.1.0 has recorded only the last incarnation, 0 if it never ran.
    pub fn up_to(last: u64) -> History {
        let mut history = History::default();
        history.0[0] = Starts { first: last.min(1), last, end: None };
        history
    }

    /// Adds a start. A full history makes space by merging the two entries with the smallest gap between
    /// them, so a node that restarts in a loop keeps the gap that a rollback left.
    #[must_use]
    pub fn with(mut self, incarnation: u64) -> History {
        let mut free = HISTORY_MAX - 1;
        if self.0[free].last != 0 {
            let gap = |older: &usize| self.0[older - 1].first.saturating_sub(self.0[*older].last);
            free = (1..HISTORY_MAX).min_by_key(gap).expect("a history has several places");
            self.0[free - 1].first = self.0[free].first;
        }
        self.0[..=free].rotate_right(1);
        self.0[0] = Starts { first: incarnation, last: incarnation, end: None };
        self
    }

    /// Records where the log ended after each earlier start. Call it once the current start has read the log.
    /// `end_of` returns the number of the last log batch that an incarnation wrote.
    pub fn recovered(&mut self, end_of: impl Fn(u64) -> u64) {
        for earlier in self.0[1..].iter_mut().filter(|starts| starts.last != 0) {
            earlier.end.get_or_insert(end_of(earlier.last));
        }
    }

    /// Returns an upper bound on where the log ended after `incarnation`, if that is an earlier incarnation
    /// of this directory.
    pub fn end_of(&self, incarnation: u64) -> Option<u64> {
        self.find(incarnation)?.end
    }

    /// Whether this directory certainly never went through `incarnation`.
    pub fn lacks(&self, incarnation: u64) -> bool {
        incarnation != 0 && self.find(incarnation).is_none()
    }

    fn find(&self, incarnation: u64) -> Option<&Starts> {
        self.0.iter().find(|starts| (starts.first..=starts.last).contains(&incarnation))
    }
}

/// The message with which a node stops when `evidence` shows that it has lost durable state.
pub fn refusal(evidence: &str) -> String {
    format!(
        "{ROLLED_BACK}: {evidence}. This node has lost votes or entries that it acknowledged, so it must not take part in the group. \
         Cure: put the current data directory back. If that is gone, leave the node down and replace it \
         (`quorate ctl members replace`). docs/operating/runbooks.md, \"Rolled-back data directory\", describes how to accept the loss instead"
    )
}

/// Extracts the lost incarnation that a refusal message names as `(incarnation N)`. A Byzantine peer may have
/// invented it, so an incarnation after the year 2106 is ignored.
pub fn lost_start(refusal: &str) -> Option<u64> {
    let (number, _) = refusal.split_once("(incarnation ")?.1.split_once(')')?;
    number.parse().ok().filter(|lost: &u64| lost >> RANDOM_BITS <= u32::MAX.into())
}

/// Whether a failure's message came from [`refusal`].
pub fn is_refusal(message: &str) -> bool {
    message.starts_with(ROLLED_BACK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Stamp;

    #[test]
    fn two_starts_from_one_copy_differ_and_both_exceed_it_whatever_the_clock_says() {
        let copy = next(7, Stamp(1_800_000_000_000), u64::MAX);
        assert!(copy < 1 << 53);
        for clock in [0, 1_800_000_000_000, 1_900_000_000_000, u64::MAX].map(Stamp) {
            let (one, other) = (next(copy, clock, 0), next(copy, clock, 1));
            assert!(copy < one && copy < other && one != other);
        }
    }

    #[test]
    fn a_history_lacks_the_incarnations_in_its_gaps() {
        let fresh = History::up_to(0).with(50).with(55);
        assert_eq!([0, 10, 50, 55, 60].map(|seen| fresh.lacks(seen)), [false, true, false, false, true]);
        let upgraded = History::up_to(20).with(30);
        assert_eq!([10, 20, 25, 30].map(|seen| upgraded.lacks(seen)), [false, false, true, false]);
    }

    #[test]
    fn a_loop_of_restarts_keeps_the_gap_of_a_rollback_and_forgets_no_start() {
        let starts = || [100].into_iter().chain((1000..3000).step_by(2));
        let history = starts().fold(History::up_to(0), History::with);
        assert!(history.lacks(500) && starts().all(|start| !history.lacks(start)));
    }
}
