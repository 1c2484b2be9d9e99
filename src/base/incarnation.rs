//! Incarnations: the number that names one start of a node, and how a node recognises that its data directory went back in time.
//!
//! Batches are deduplicated by incarnation and sequence number, so two starts must never share an incarnation, even if both begin from
//! the same copy of the directory. An incarnation is therefore the clock in seconds, followed by random bits.

/// The clock takes 31 more bits, so the number stays exact in JSON readers that use 64-bit floats.
const RANDOM_BITS: u32 = 20;
/// How many incarnations a node remembers.
pub(crate) const HISTORY_MAX: usize = 32;
/// Begins the message of every failure that is caused by a rollback.
const ROLLED_BACK: &str = "the data directory is an older copy";

/// The incarnation that follows `previous`. It is greater whatever the clock says.
pub(crate) fn next(previous: u64, clock: super::Stamp, random: u64) -> u64 {
    let seconds = (clock.0 / 1000).min(u64::MAX >> (RANDOM_BITS + 2)).max((previous >> RANDOM_BITS) + 1);
    (seconds << RANDOM_BITS) | (random & ((1 << RANDOM_BITS) - 1))
}

/// One start of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Start {
    /// 0 in unused places of a history.
    pub incarnation: u64,
    /// The last batch of the log when the next start had recovered it.
    pub end: Option<u64>,
}

/// The latest starts of a data directory, newest first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct History(pub [Start; HISTORY_MAX]);

impl History {
    /// Adds `incarnation` unless it is the newest already.
    #[must_use]
    pub fn with(mut self, incarnation: u64) -> History {
        if self.0[0].incarnation != incarnation {
            self.0.rotate_right(1);
            self.0[0] = Start { incarnation, end: None };
        }
        self
    }

    /// The present start has recovered a log that ends at batch `position`.
    pub fn recovered(&mut self, position: u64) {
        for earlier in self.0[1..].iter_mut().filter(|start| start.incarnation != 0) {
            earlier.end.get_or_insert(position);
        }
    }

    /// Where the log ended after `incarnation`, if that is an earlier one.
    pub fn end_of(&self, incarnation: u64) -> Option<u64> {
        self.0.iter().find(|start| start.incarnation == incarnation)?.end
    }

    /// Whether this directory certainly never went through `incarnation`. One that is older than all that are remembered may have been
    /// forgotten.
    pub fn lacks(&self, incarnation: u64) -> bool {
        let known = self.0.map(|start| start.incarnation);
        let oldest = known[1..].iter().copied().filter(|known| *known != 0).min();
        // A directory in its first start has forgotten nothing.
        oldest.unwrap_or(0) < incarnation && !known.contains(&incarnation)
    }
}

/// The message with which a node stops when `evidence` shows that it has lost durable state.
pub(crate) fn refusal(evidence: &str) -> String {
    format!(
        "{ROLLED_BACK}: {evidence}. This node has lost votes or entries that it acknowledged, so it must not take part in the group. \
         Cure: put the current data directory back. If that is gone, leave the node down; in a PBFT group replace it \
         (`quorate ctl members replace`). docs/OPERATIONS.md, \"Rolled-back data directory\", describes how to accept the loss instead"
    )
}

/// Whether a failure's message came from [`refusal`].
pub(crate) fn is_refusal(message: &str) -> bool {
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
    fn a_history_lacks_only_what_it_cannot_have_forgotten() {
        let first = History::default().with(50);
        assert_eq!([0, 10, 50, 60].map(|seen| first.lacks(seen)), [false, true, false, true]);
        let later = History::default().with(20).with(20).with(30).with(50);
        assert_eq!(
            [10, 20, 25, 30, 40, 60].map(|seen| later.lacks(seen)),
            [false, false, true, false, true, true]
        );
        let long = (1..=100).fold(History::default(), History::with);
        assert!((0..=100).all(|seen| !long.lacks(seen)));
    }
}
