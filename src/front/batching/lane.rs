//! [`Lane`]: the ways to the coordinator of a class with partitions.

use quorate_core::base::GroupId;

/// A front end batches the commands for several partitions as if they were for one more group. Its id names the lane and the class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// Commands whose parts do not depend on each other. Each batch is one transaction, and they run in order.
    Batched = 1,
    /// Any command, alone in its batch. These run in any order.
    Single = 2,
    /// A read for every partition, which runs while no transaction does. Its reply is empty.
    Barrier = 3,
}

const LANE_SHIFT: u32 = 30;

impl Lane {
    /// The id of this lane of the class that begins with `first_group`, or that has this other lane.
    pub fn id(self, first_group: GroupId) -> GroupId {
        GroupId((self as u32) << LANE_SHIFT | Lane::first_group(first_group).0)
    }
    /// `None` for a real group.
    #[inline]
    pub fn of(id: GroupId) -> Option<Lane> {
        match id.0 >> LANE_SHIFT {
            0 => None,
            1 => Some(Lane::Batched),
            2 => Some(Lane::Single),
            _ => Some(Lane::Barrier),
        }
    }
    /// The first group of a lane's class. A real group stays as it is.
    #[inline]
    pub(crate) fn first_group(id: GroupId) -> GroupId {
        GroupId(id.0 & ((1 << LANE_SHIFT) - 1))
    }
}
