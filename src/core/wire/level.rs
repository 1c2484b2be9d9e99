//! Encodes a member's vote for a feature level as a batch.
//!
//! A vote is a batch without commands, marked by a reserved value of `Origin::lane`. Its incarnation field
//! holds the level and a serial number, and its sequence number holds the excused members.
//!
//! Release 0.1.0 orders such a batch and records it in its session table like any other. Votes therefore keep
//! the digests and snapshots of both releases equal, even if a Byzantine member votes early. In a PBFT group
//! the batch's signature authenticates the voter.

use super::Batch;
use crate::base::{NodeId, NodeSet, Origin};

/// The value of `Origin::lane` that marks a feature level vote.
pub const LANE: u8 = 254;
/// The low bits of the incarnation field, which hold the serial number.
const SERIAL_BITS: u32 = 40;
const SERIAL_MAX: u64 = (1 << SERIAL_BITS) - 1;

/// A member supports `level`, and agrees to raise the group to it without the votes of `excused`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vote {
    pub voter: NodeId,
    /// The feature level that the voter supports.
    pub level: u64,
    /// The members whose votes the voter does not wait for.
    pub excused: NodeSet,
    /// Of a member's two votes for one level, the one with the higher serial number counts.
    pub serial: u64,
}

impl Vote {
    /// Returns the sequence number of the vote's batch: the excused set with bit 0 set. No member has id 0,
    /// and that bit keeps the number above zero.
    pub fn sequence(&self) -> u64 {
        self.excused.0 | 1
    }
    /// The origin of the vote's batch.
    pub fn origin(&self) -> Origin {
        Origin {
            node: self.voter,
            lane: LANE,
            boot: (self.level << SERIAL_BITS) | self.serial.min(SERIAL_MAX),
        }
    }
    /// The vote as an unsigned batch.
    pub fn batch(&self) -> Batch {
        Batch {
            origin: self.origin(),
            sequence: self.sequence(),
            min_pending: self.sequence(),
            ..Batch::default()
        }
    }
    /// The vote that a batch or a row of the session table stands for, if it is one.
    pub fn of(origin: Origin, sequence: u64) -> Option<Vote> {
        let excused = NodeSet(sequence & !1);
        let (level, serial) = (origin.boot >> SERIAL_BITS, origin.boot & SERIAL_MAX);
        (origin.lane == LANE).then_some(Vote { voter: origin.node, level, excused, serial })
    }
}
