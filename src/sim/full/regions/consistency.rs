//! Checks that a region never contradicts itself. In hierarchical consensus, each region acts as one PBFT
//! replica, through its current Raft leader. Whichever nodes lead it, its messages to other regions must be
//! those of one correct replica.

use crate::violation::hold;
use quorate_core::base::{Digest, NodeId, Slot, SortedMap, View};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{Change, Message, Vote, digest};

const PROPERTY: &str = "region-consistency";

/// A statement that a region may make with only one digest per slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Statement {
    /// A pre-prepare or a prepare.
    Accepted(View),
    Prepared(View),
    Decided,
    Checkpoint,
}

/// All that the correct regions have sent.
pub(super) struct Consistency {
    window: u64,
    digests: SortedMap<(usize, Slot, Statement), Digest>,
    changes: SortedMap<(usize, View), Change>,
}

impl Consistency {
    pub fn new(window: u64) -> Consistency {
        Consistency { window, digests: SortedMap::new(), changes: SortedMap::new() }
    }

    /// Checks a message that `region` sends to another. `is_local` tells whether a node is in that region.
    pub fn sent(&mut self, region: usize, message: &Message, is_local: impl Fn(NodeId) -> bool) {
        let of_entry = |entry: &Entry| Vote { digest: digest(entry), slot: entry.slot };
        let (statement, votes) = match message {
            Message::PrePrepare { view, proposals, .. } => {
                (Statement::Accepted(*view), proposals.iter().map(|it| of_entry(&it.entry)).collect())
            }
            Message::Prepare { view, votes } => (Statement::Accepted(*view), votes.clone()),
            Message::Commit { view, votes } => (Statement::Prepared(*view), votes.clone()),
            Message::Decided { entries, votes } => {
                (Statement::Decided, entries.iter().map(of_entry).chain(votes.iter().copied()).collect())
            }
            Message::Checkpoint { vote, .. } => (Statement::Checkpoint, vec![*vote]),
            // Check only the region's own view-changes. A replica also passes on that of a primary that steps
            // down.
            Message::ViewChange(change) if is_local(change.node) => {
                return self.changed_view(region, change);
            }
            _ => return,
        };
        for Vote { slot, digest } in votes {
            let first = *self.digests.entry((region, slot, statement)).or_insert(digest);
            hold!(
                PROPERTY,
                first == digest,
                "region {region} sends {first:?} and {digest:?} as {statement:?} of {slot}"
            );
        }
    }

    /// A region sends one view-change for a view, and it reports every slot within the watermarks that the region has voted for.
    fn changed_view(&mut self, region: usize, change: &Change) {
        let view = change.view;
        if let Some(first) = self.changes.insert((region, view), change.clone()) {
            return hold!(
                PROPERTY,
                first == *change,
                "region {region} sends two view-changes for view {view}"
            );
        }
        let [low, high] = [change.stable.next(), Slot(change.stable.0 + self.window + 1)]
            .map(|slot| (region, slot, Statement::Accepted(View::ZERO)));
        for (&(_, slot, statement), _) in self.digests.range(low..high) {
            let is_reported = match statement {
                Statement::Accepted(earlier) if earlier < view => {
                    change.accepted.iter().any(|it| it.vote.slot == slot && earlier <= it.view)
                }
                Statement::Prepared(earlier) if earlier < view => {
                    change.prepared.iter().any(|it| it.vote.slot == slot && earlier <= it.view)
                }
                _ => true,
            };
            hold!(
                PROPERTY,
                is_reported,
                "region {region} omits {statement:?} of {slot} in its change to view {view}"
            );
        }
    }
}
