//! Encodes a member's vote for a feature level as a batch.
//!
//! A vote is a batch without commands, marked by a reserved value of `Origin::lane`. `Origin::boot` holds the
//! level and a serial number. The sequence number holds the *excused* members, whose votes the voter does not
//! wait for.
//!
//! The log orders such a batch like any other, and the session table (`machine::sessions`) records it, so
//! snapshots and digests cover the votes. In a PBFT group the batch's signature authenticates the voter.

use super::Batch;
use crate::base::{NodeId, NodeSet, Origin};

/// The value of `Origin::lane` that marks a feature level vote.
pub const LANE: u8 = 254;
/// The low bits of `Origin::boot`, which hold the serial number.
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
