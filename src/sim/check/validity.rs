//! Validity: each executed batch was submitted by a client of the node that it names as its origin (Castro
//! and Liskov 1999, 3: a faulty replica "cannot ... forge" a client's request). Batches whose origin is a
//! Byzantine node are exempt.

use crate::violation::hold;
use quorate_core::base::{Digest, NodeSet, Origin, SortedSet};
use quorate_core::wire::{Entry, EntryKind};

const PROPERTY: &str = "validity";

/// The batches that clients have submitted.
#[derive(Default)]
pub struct Validity {
    asked: SortedSet<(Origin, Digest)>,
}

impl Validity {
    /// Records a batch that a client submits at `origin`.
    pub fn asked(&mut self, origin: Origin, body: Digest) {
        self.asked.insert((origin, body));
    }
    /// Checks a new entry of the committed history.
    pub fn committed(&self, entry: &Entry, corrupted: NodeSet) {
        let is_batch = entry.kind == EntryKind::Batch && !corrupted.contains(entry.origin.node);
        let is_known = self.asked.contains(&(entry.origin, entry.body.digest()));
        hold!(PROPERTY, !is_batch || is_known, "slot {}: nobody asked {} for this", entry.slot, entry.origin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::entry;
    use crate::violation::violates;
    use quorate_core::base::NodeId;

    #[test]
    fn an_unrequested_batch_is_reported_unless_its_origin_is_byzantine() {
        let (mut seen, asked, forged) = (Validity::default(), entry(1, 1, b"x"), entry(1, 2, b"y"));
        seen.asked(asked.origin, asked.body.digest());
        seen.committed(&asked, NodeSet::default());
        seen.committed(&Entry { kind: EntryKind::Empty, ..forged.clone() }, NodeSet::default());
        seen.committed(&forged, NodeSet::from_iter([NodeId(1)]));
        violates("validity", || seen.committed(&forged, NodeSet::default()));
    }
}
