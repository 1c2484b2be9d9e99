//! Switches a class to another protocol: the two versions of the catalog, and the group ids that keep eras
//! apart. An *era* is the period in which a class runs one protocol. Each era's messages and log records have
//! the group's id with a *tag* in its top byte, so that they are not confused with another era's. Nothing
//! here does I/O.
//!
//! 1. [`Catalog::begin_switch`] gives the class its new protocol and the next [`Era`]. The nodes then switch
//!    each group by themselves.
//! 2. [`Catalog::end_switch`] forgets the previous protocol, once a quorum of every group has the state of
//!    the new era.
//!
//! A class whose protocol cannot change members gets other members or keys by a switch to the protocol that
//! it already has, as part of a [`Move`](super::moves::Move).

use super::change::{ChangeError, Cluster, check_keys};
use super::placement::{Configuration, Placement};
use super::{CATALOG_BYTES_MAX, Catalog, Class};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{GroupId, NodeSet};
use quorate_core::wire::members::MemberId;
use std::sync::Arc;

/// Group ids are below this. The bits above hold the tag of an era.
pub const GROUP_IDS_END: u32 = 1 << 24;

/// The protocols that can continue from each other's state. The protocols whose quorums consist of regions
/// can too, but are not listed.
pub const SWITCHABLE: [ProtocolKind; 5] = [
    ProtocolKind::Raft,
    ProtocolKind::Paxos,
    ProtocolKind::MultiPaxos,
    ProtocolKind::Pbft,
    ProtocolKind::HoneyBadger,
];

/// A period in which a class runs one protocol. The default is that of a class which has never switched.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Era {
    /// The number of switches so far.
    pub number: u32,
    /// The epoch of its initial members. It is above all earlier ones, so no signature of an earlier era counts in this one.
    pub epoch: u64,
    /// The positions (node numbers) whose members had left when the era began ([`Configuration::retired`]).
    pub retired: NodeSet,
    /// The full ids of the positions that have been reused, when the era began ([`Configuration::wide_ids`]).
    pub wide_ids: Vec<MemberId>,
    /// During a switch, the class as it was before. Invariant: that class has no `previous` of its own.
    pub previous: Option<Arc<Class>>,
}

/// Why a switch does not begin.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SwitchError {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(
        "the default class cannot switch, because its protocol is part of every node's identity; put the keys into a class with a \
         prefix, or restore a backup into a cluster of the other protocol"
    )]
    DefaultClass,
    #[error(
        "a class cannot switch from or to {0}, whose data types differ from those under consensus; create another class, and copy the keys"
    )]
    Protocol(&'static str),
    #[error(
        "the class {name:?} is still switching to {protocol}; complete that with `quorate ctl groups set-protocol --name {name} --to {protocol}`"
    )]
    Switching { name: String, protocol: &'static str },
    #[error("the members of the class {0:?} are changing; wait for `quorate ctl members`, or repeat it")]
    Moving(String),
    #[error(
        "the class {0:?} has a learner or a witness, but only voters with data can switch; promote or remove it with `quorate ctl members`"
    )]
    Roles(String),
    #[error(
        "the leaders of the class {name:?} are pinned to a region, which {protocol} cannot do; choose another protocol"
    )]
    Pinned { name: String, protocol: &'static str },
}

/// The id under which a group's messages travel and its records are logged in an era. In era 0 it is the
/// group's own id. Later eras use the tags 1 to 255 in rotation.
#[inline]
pub fn tagged(group: GroupId, era: u32) -> GroupId {
    let tag = era.checked_sub(1).map_or(0, |earlier| earlier % 255 + 1);
    GroupId(group.0 | (tag * GROUP_IDS_END))
}

/// The id under which a replica logs that it is ready to enter `era`. It has the tag of an era about 128
/// switches away. That tag is unused, because a replica keeps the records of at most two consecutive eras.
pub fn ready_marker(group: GroupId, era: u32) -> GroupId {
    tagged(group, era % 255 + 128)
}

/// The group of a [`tagged`] id.
#[inline]
pub fn untagged(id: GroupId) -> GroupId {
    GroupId(id.0 % GROUP_IDS_END)
}

impl Class {
    /// Whether a switch has begun and not ended.
    pub fn is_switching(&self) -> bool {
        self.era.previous.is_some()
    }

    /// The larger number of Byzantine members that the two protocols of a switch tolerate.
    pub fn switch_faulty(&self) -> usize {
        self.era.previous.as_ref().map_or(0, |previous| previous.faulty).max(self.faulty).into()
    }

    /// The number of members that must have a group's state before a switch goes on. The remaining members,
    /// even together with the Byzantine ones, are then too few for a quorum of the new protocol.
    pub fn switch_quorum(&self) -> usize {
        match self.switch_faulty() {
            0 => self.members.len() / 2 + 1,
            faulty => self.members.len() - faulty,
        }
    }

    /// The class whose members, [`Class::switch_quorum`] and [`Class::switch_faulty`] decide when this era
    /// may begin. If the protocol stays and the era changes members or keys, that is the previous class,
    /// because only its members can reach the last slot of the old era's log.
    pub fn switch_deciders(&self) -> &Class {
        self.era.previous.as_deref().filter(|previous| previous.protocol == self.protocol).unwrap_or(self)
    }

    /// Whether this class can have resulted from `earlier` by switches.
    pub(super) fn has_switched_from(&self, earlier: &Class) -> bool {
        let identity = |class: &Class| (class.name.clone(), class.prefix.clone(), class.ids(), class.level);
        let has_ended = || *self == Class { state: self.state, ..earlier.settled() };
        identity(self) == identity(earlier) && (earlier.era.number < self.era.number || has_ended())
    }

    /// This class as it is once its switch has ended.
    fn settled(&self) -> Class {
        Class { era: Era { previous: None, ..self.era.clone() }, ..self.clone() }
    }

    /// Checks the preconditions for switching this class to `protocol`.
    fn check_switch(&self, protocol: ProtocolKind, placement: &Placement) -> Result<(), SwitchError> {
        let (name, current) = (self.name.clone(), &placement.current);
        let is_pinned = self.locality.leader_region.is_some();
        if let Some(other) =
            [self.protocol, protocol].into_iter().find(|one| one.capabilities().is_eventual())
        {
            Err(SwitchError::Protocol(other.name()))
        } else if self.is_switching() {
            Err(SwitchError::Switching { name, protocol: self.protocol.name() })
        } else if placement.target.is_some() {
            Err(SwitchError::Moving(name))
        } else if !current.learners.or(current.witnesses).is_empty() {
            Err(SwitchError::Roles(name))
        } else if is_pinned && !super::regions::can_pin_leaders(protocol.capabilities()) {
            Err(SwitchError::Pinned { name, protocol: protocol.name() })
        } else {
            Ok(())
        }
    }

    /// The era that follows this class's, whose last members are `current`.
    pub(super) fn next_era(&self, current: &Configuration) -> Era {
        Era {
            number: self.era.number + 1,
            epoch: current.epoch + 1,
            retired: current.retired,
            wide_ids: current.wide_ids.clone(),
            previous: Some(Arc::new(self.clone())),
        }
    }

    /// The class at the start of a switch, with the members in `current`.
    fn switched(
        &self,
        protocol: ProtocolKind,
        current: &Configuration,
        cluster: &Cluster,
    ) -> Result<Class, SwitchError> {
        let (members, keys, era) = (current.members, Vec::new(), self.next_era(current));
        let mut next = Class { protocol, members, faulty: 0, keys, dealing: None, era, ..self.clone() };
        next.locality.witnesses = NodeSet::default();
        match (self.protocol.capabilities().is_byzantine(), protocol.capabilities().is_byzantine()) {
            (_, false) => (),
            (true, true) => (next.faulty, next.keys) = (current.faulty, current.keys.clone()),
            (false, true) => {
                check_keys(protocol.name(), members, cluster)?;
                (next.faulty, next.keys) = (((members.len() - 1) / 3) as u8, cluster.keys.clone());
                (next.operator, next.memory_max) = (cluster.operator, self.memory_max.or(cluster.memory_max));
            }
        }
        if protocol.capabilities().needs_regions() {
            next.faulty = ((members.len() - 1) / 3) as u8;
        }
        Ok(next)
    }
}

impl Catalog {
    /// The next version, unsigned, in which the class `name` runs `protocol`; `None` if it has that protocol. Complete it with
    /// [`Catalog::deal`].
    pub fn begin_switch(
        &self,
        name: &str,
        protocol: ProtocolKind,
        cluster: &Cluster,
    ) -> Result<Option<Catalog>, SwitchError> {
        let class = self.active_named(name).filter(|class| class.name == name);
        let class = class.ok_or_else(|| ChangeError::NoSuchClass(name.into()))?;
        if class.protocol == protocol {
            return Ok(None);
        } else if class.prefix.is_empty() {
            return Err(SwitchError::DefaultClass);
        }
        if self.resizing().is_some_and(|other| other.name == name) {
            self.check_beside_resize(&class.prefix)?;
        }
        let mut next = self.clone();
        for set in self.sets_of(class) {
            let before = self.placement(set);
            set.check_switch(protocol, &before)?;
            if protocol.capabilities().needs_regions() {
                check_keys(protocol.name(), before.current.members, cluster)?;
                self.regions
                    .check_spread(protocol.name(), before.current.members)
                    .map_err(ChangeError::from)?;
            }
            next.version = self.version;
            next = next.with_switched(set.switched(protocol, &before.current, cluster)?, &before);
        }
        let bytes = next.signed_len();
        if CATALOG_BYTES_MAX < bytes { Err(ChangeError::TooLarge(bytes).into()) } else { Ok(Some(next)) }
    }

    /// The next version, unsigned, in which the switch of `class` has ended. A replica that is still in the
    /// previous era then discards its log, so publish it only when [`Class::switch_quorum`] members of every
    /// group have the state of the new era.
    pub fn end_switch(&self, class: &Class) -> Catalog {
        match self.placement(class).target.clone() {
            Some(target) => self.end_moves(&[(class.first_group, target)]),
            None => self.with_replaced(class.settled()),
        }
    }

    /// The next version, in which `class` begins its era on the hosts in `before`.
    pub(super) fn with_switched(&self, class: Class, before: &Placement) -> Catalog {
        let (hosts, current) = (before.hosts.clone(), Configuration::initial(&class));
        let mut next = self.with_replaced(class.clone());
        next.placements.insert(class.first_group, Arc::new(Placement { hosts, current, target: None }));
        next
    }

    fn with_replaced(&self, class: Class) -> Catalog {
        let mut next = self.successor();
        next.replace_class(class);
        next
    }

    pub(super) fn replace_class(&mut self, class: Class) {
        if let Some(old) = self.classes.iter_mut().find(|old| old.first_group == class.first_group) {
            *old = class;
        }
    }
}

#[cfg(test)]
mod tests;
