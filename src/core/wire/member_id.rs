//! [`MemberId`]: a node's 32-bit id (its *wide id*), which a cluster never reuses.
//!
//! Messages, records and quorums name a node by its *position*, a [`NodeId`] from 1 to 63, so that a set of
//! nodes fits one `u64`. A position is free again when its node has left. The *generation* counts the earlier
//! holders of a position, and position and generation together form the member id. In generation 0 the id
//! equals the position.

use crate::base::NodeId;
use crate::limits::NODES_MAX;
use std::fmt;

const POSITIONS: u32 = NODES_MAX as u32;

/// A node's id in its cluster, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MemberId(u32);

impl MemberId {
    /// `None` for 0.
    pub fn new(id: u32) -> Option<MemberId> {
        (0 < id).then_some(MemberId(id))
    }
    /// The id of the holder of `position` in `generation`; `None` if there is no such position or the id is too large.
    pub fn at(position: NodeId, generation: u32) -> Option<MemberId> {
        let position = Some(u32::from(position.0)).filter(|position| (1..=POSITIONS).contains(position))?;
        generation.checked_mul(POSITIONS)?.checked_add(position).map(MemberId)
    }
    pub fn get(self) -> u32 {
        self.0
    }
    /// The node's position in every group.
    pub fn position(self) -> NodeId {
        NodeId(((self.0 - 1) % POSITIONS + 1) as u8)
    }
    /// The number of ids with the same position before this one.
    pub fn generation(self) -> u32 {
        (self.0 - 1) / POSITIONS
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_cycle_through_the_positions() {
        for (id, position, generation) in
            [(1, 1, 0), (63, 63, 0), (64, 1, 1), (100, 37, 1), (u32::MAX, 3, 68_174_084)]
        {
            let id = MemberId::new(id).expect("not 0");
            assert_eq!((id.position(), id.generation()), (NodeId(position), generation));
            assert_eq!(MemberId::at(NodeId(position), generation), Some(id));
        }
        assert_eq!(
            [MemberId::new(0), MemberId::at(NodeId(64), 0), MemberId::at(NodeId(4), 68_174_084)],
            [None; 3]
        );
    }
}
