//! The memory quotas of classes that were changed in a running cluster.
//!
//! [`Class::memory_max`] keeps the initial quota, because all replicas' consensus cores must have equal
//! settings. [`quorate_core::machine::quota`] puts a later quota in force.

use super::{Catalog, Class};
use bytes::BufMut;
use quorate_core::base::GroupId;
use quorate_core::machine::quota::Eviction;
use quorate_core::machine::quota::Quota;
use quorate_core::wire::members::array;
use std::collections::BTreeMap;

/// The largest quota. It equals the limit of `store.maxmemory`, which a restored default class gets as its
/// quota.
pub const QUOTA_BYTES_MAX: u64 = 1 << 44;

impl Catalog {
    /// The current quota of a whole class, as in [`Class::memory_max`].
    pub fn memory_max(&self, class: &Class) -> Option<u64> {
        self.sections
            .quotas
            .get(&self.sets_of(class)[0].first_group)
            .map(|quota| quota.bytes)
            .or(class.memory_max)
    }

    /// The eviction policy of a class.
    pub fn eviction(&self, class: &Class) -> Eviction {
        self.sections
            .quotas
            .get(&self.sets_of(class)[0].first_group)
            .map_or(Eviction::Never, |quota| quota.eviction)
    }

    /// The quota of each group of a class, if it has changed.
    pub(crate) fn group_quota(&self, class: &Class) -> Option<Quota> {
        let whole = self.sections.quotas.get(&self.sets_of(class)[0].first_group)?;
        Some(Quota { bytes: self.whole(class).share_of(whole.bytes), ..*whole })
    }

    /// Like `group_quota`, but a class whose partitions are spread over different nodes divides its quota
    /// among the partitions of its fullest node. So it holds more data on more nodes. `default` is
    /// `store.maxmemory`.
    pub fn quota_in_force(&self, class: &Class, default: u64) -> Option<Quota> {
        let (sets, changed) = (self.sets_of(class), self.group_quota(class));
        if sets.len() == 1 {
            return changed;
        }
        // The quota's version must rise whenever the quota changes. Each change of members raises an
        // epoch, so the epochs are added to it. The initial quota has version 1, so a changed one has a
        // higher version.
        let epochs = sets.iter().map(|set| self.placement(set).current.epoch);
        let version = epochs.fold(1 + changed.map_or(0, |quota| quota.version), u64::saturating_add);
        let fullest = Class { partitions: self.partitions_on_fullest_node(class), ..class.clone() };
        Some(Quota {
            version,
            bytes: fullest.share_of(self.memory_max(class).unwrap_or(default)),
            eviction: self.eviction(class),
        })
    }

    /// The most partitions of a class that any node has.
    pub fn partitions_on_fullest_node(&self, class: &Class) -> u32 {
        let mut held = [0; 256];
        for set in self.sets_of(class) {
            let members = self.placement(set).current.members;
            members.iter().for_each(|node| held[usize::from(node.0)] += set.partitions);
        }
        held.into_iter().fold(1, u32::max)
    }

    /// The next version, unsigned, in which `class` has this quota, which must be at most
    /// [`QUOTA_BYTES_MAX`]. `None` if nothing would change.
    pub fn with_quota(&self, class: &Class, bytes: u64, eviction: Eviction) -> Option<Catalog> {
        let mut next = self.successor();
        let quota = Quota { version: next.version, bytes, eviction };
        next.sections.quotas.insert(self.sets_of(class)[0].first_group, quota);
        (self.memory_max(class) != Some(bytes) || self.eviction(class) != eviction).then_some(next)
    }
}

pub(super) fn put(quotas: &BTreeMap<GroupId, Quota>, out: &mut Vec<u8>) {
    out.put_u16_le(quotas.len() as u16);
    for (class, quota) in quotas {
        out.put_u32_le(class.0);
        out.put_u64_le(quota.version);
        out.put_u64_le(quota.eviction.pack(quota.bytes));
    }
}

pub(super) fn take(bytes: &mut &[u8]) -> Option<BTreeMap<GroupId, Quota>> {
    let one = |bytes: &mut &[u8]| {
        let class = GroupId(u32::from_le_bytes(array(bytes)?));
        let version = u64::from_le_bytes(array(bytes)?);
        let (eviction, bytes) = Eviction::unpack(u64::from_le_bytes(array(bytes)?))?;
        let quota = Quota { version, bytes, eviction };
        (quota.bytes <= QUOTA_BYTES_MAX).then_some((class, quota))
    };
    (0..u16::from_le_bytes(array(bytes)?)).map(|_| one(bytes)).collect()
}
