//! Decides where a group's log stops, so that another protocol can continue from its state.
//!
//! An *era* is the period in which a group runs one protocol. A member votes for the next era once its
//! catalog asks for it. The slot of the vote that completes a majority is the *stop slot*: later entries of
//! that log change nothing. A majority includes a correct member, so Byzantine members cannot stop a log on
//! their own.
//!
//! Like votes for a feature level, these votes are empty batches with a reserved value of `Origin::lane`.
//! They are stored as rows of the *session table*, which holds the last applied sequence number of each
//! submitter. The era itself is a row too, under the operator's id, so snapshots and digests cover it.

use super::sessions::Sessions;
use crate::base::{NodeId, NodeSet, Origin, Slot};
use crate::crypto::sign::OPERATOR;
use crate::wire::Batch;

/// The value of `Origin::lane` that marks an era vote. The vote's incarnation field (`boot`) holds the era's
/// number.
pub const LANE: u8 = 253;
/// The minimum distance from a stop slot to the first slot of the next era. A stopped log still grows until
/// its protocol core is shut down, and must not reach the next era's slots.
pub const GAP: u64 = 1 << 36;

/// The era of a replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EraState {
    /// The number of protocol switches before this era.
    pub number: u32,
    /// The slot of the state from which the era began. It is reset to zero once the era has a stop slot.
    pub base: Slot,
    /// The slot at which the era ended, if it has.
    pub stop_slot: Option<Slot>,
}

/// A member's vote for beginning the era `number`, as an unsigned batch.
pub fn vote(voter: NodeId, number: u32) -> Batch {
    let origin = Origin { node: voter, lane: LANE, boot: number.into() };
    Batch { origin, sequence: 1, min_pending: 1, ..Batch::default() }
}

/// The slot at which the era after `stop_slot` begins, for a protocol whose snapshots lie at multiples of `alignment`.
pub fn base_after(stop_slot: Slot, alignment: u64) -> Slot {
    Slot((stop_slot.0 + GAP).next_multiple_of(alignment))
}

impl EraState {
    /// Reads the era from the session table. Its row's `boot` is twice the era's number, plus 1 if the era
    /// has stopped. The row's sequence number is the stop slot if there is one, and otherwise `base`.
    pub(super) fn of(sessions: &Sessions) -> EraState {
        let row = sessions.lanes().find(|(origin, _)| (origin.node, origin.lane) == (OPERATOR, LANE));
        let Some((origin, slot)) = row else { return EraState::default() };
        let number = (origin.boot / 2) as u32;
        match origin.boot % 2 {
            0 => EraState { number, base: Slot(slot), stop_slot: None },
            _ => EraState { number, base: Slot::ZERO, stop_slot: Some(Slot(slot)) },
        }
    }

    /// Stores this era in the session table, and returns it as read back from there.
    pub(super) fn record(self, sessions: &mut Sessions) -> EraState {
        let boot = 2 * u64::from(self.number) + u64::from(self.stop_slot.is_some());
        let slot = self.stop_slot.unwrap_or(self.base).0;
        sessions.admit(Origin { node: OPERATOR, lane: LANE, boot }, slot, slot);
        EraState::of(sessions)
    }

    /// Whether a majority of `members` has voted for the next era.
    pub(super) fn has_majority_for_next(self, sessions: &Sessions, members: NodeSet) -> bool {
        let has_voted = |member: &NodeId| 0 < sessions.last(vote(*member, self.number + 1).origin);
        members.len() < 2 * members.iter().filter(has_voted).count()
    }
}
