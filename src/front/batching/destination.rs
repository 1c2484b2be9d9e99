//! [`Destination`]: where a front end sends a batch.

use quorate_core::base::GroupId;

/// How the coordinator runs a batch over the partitions of a class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Coordination {
    /// Commands whose parts do not depend on each other. They share one transaction.
    Batched,
    /// Any command, alone in its batch.
    Single,
    /// A read for every partition, which runs while no transaction does. Its reply is empty.
    Barrier,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Destination {
    Group(GroupId),
    /// The coordinator, for the class that begins with this group.
    Class(GroupId, Coordination),
}

impl Destination {
    #[inline]
    pub fn coordination(self) -> Option<Coordination> {
        match self {
            Destination::Group(_) => None,
            Destination::Class(_, coordination) => Some(coordination),
        }
    }
    #[inline]
    pub fn is_class(self) -> bool {
        self.coordination().is_some()
    }
    /// The group, or the first one of the class.
    #[inline]
    pub fn group(self) -> GroupId {
        let (Destination::Group(group) | Destination::Class(group, _)) = self;
        group
    }
    /// The same class with another coordination. A group stays as it is.
    pub fn with(self, coordination: Coordination) -> Destination {
        if self.is_class() { Destination::Class(self.group(), coordination) } else { self }
    }
}

impl From<GroupId> for Destination {
    #[inline]
    fn from(group: GroupId) -> Destination {
        Destination::Group(group)
    }
}
