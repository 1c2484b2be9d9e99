//! Checks that writes take effect exactly once, and that their results are true. A batch takes effect at most
//! once (Raft thesis 6.3: "the servers ... filter out duplicates"). An acknowledged batch took effect at the
//! slot that its client was given. A batch that was refused as certainly not appended never takes effect.
//!
//! A batch is identified by its *origin* (node, front end and incarnation) and its sequence number.

use crate::violation::hold;
use quorate_core::base::{Digest, Origin, Slot, SortedMap, SortedSet};
use quorate_core::wire::Entry;
use quorate_core::wire::sequence::Verdict;

const PROPERTY: &str = "exactly-once";
const HONESTY: &str = "honest-refusal";

/// The outcome of every batch.
#[derive(Default)]
pub struct ExactlyOnce {
    applied: SortedMap<(Origin, u64), Slot>,
    /// The applied batches by their content, which is unique in the simulator. This also catches a duplicate
    /// with a wrong sequence number.
    effects: SortedMap<(Origin, Digest), Slot>,
    refused: SortedSet<(Origin, u64)>,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
}

impl ExactlyOnce {
    /// Checks a new entry of the committed history.
    pub fn committed(&mut self, entry: &Entry, verdict: Option<Verdict>) {
        if verdict == Some(Verdict::Applied) {
            let name = (entry.origin, entry.sequence);
            let earlier = self.applied.insert(name, entry.slot);
            hold!(PROPERTY, earlier.is_none(), "batch {name:?} took effect twice");
            let earlier = self.effects.insert((entry.origin, entry.body.digest()), entry.slot);
            hold!(PROPERTY, earlier.is_none(), "commands of {} took effect twice", entry.origin);
            hold!(HONESTY, !self.refused.contains(&name), "batch {name:?} was refused and took effect");
        }
    }
    /// Checks an acknowledgement that a batch took effect at `slot`.
    pub fn acknowledged(&mut self, origin: Origin, sequence: u64, slot: Slot) {
        let found = self.applied.get(&(origin, sequence));
        hold!(PROPERTY, found == Some(&slot), "batch {sequence} of {origin} was acknowledged at {slot}");
        self.acknowledged += 1;
    }
    /// Checks a refusal that says that a batch was certainly not appended.
    pub fn refused(&mut self, origin: Origin, sequence: u64) {
        let name = (origin, sequence);
        hold!(HONESTY, !self.applied.contains_key(&name), "batch {name:?} took effect and was refused");
        self.refused.insert(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::entry;
    use crate::violation::violates;

    #[test]
    fn a_batch_that_takes_effect_twice_is_reported_by_its_number_and_by_its_content() {
        let (mut seen, first) = (ExactlyOnce::default(), entry(1, 1, b"x"));
        seen.committed(&first, Some(Verdict::Applied));
        seen.committed(&Entry { slot: Slot(2), ..first.clone() }, Some(Verdict::Duplicate));
        seen.acknowledged(first.origin, 1, Slot(1));
        violates("exactly-once", || seen.acknowledged(first.origin, 1, Slot(2)));
        let again = |sequence, text| Entry { sequence, ..entry(1, 2, text) };
        violates("exactly-once", || seen.committed(&again(1, b"y"), Some(Verdict::Applied)));
        violates("exactly-once", || seen.committed(&again(2, b"x"), Some(Verdict::Applied)));
    }

    #[test]
    fn a_batch_that_was_refused_and_takes_effect_is_reported_in_either_order() {
        let (mut seen, first) = (ExactlyOnce::default(), entry(1, 1, b"x"));
        let refused = Entry { sequence: 2, ..entry(1, 2, b"y") };
        seen.committed(&first, Some(Verdict::Applied));
        seen.refused(refused.origin, refused.sequence);
        violates("honest-refusal", || seen.refused(first.origin, first.sequence));
        violates("honest-refusal", || seen.committed(&refused, Some(Verdict::Applied)));
    }
}
