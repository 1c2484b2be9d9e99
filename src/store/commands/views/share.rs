//! [`Share`]: the part of the keyspace that a group owns.

use quorate_catalog::{Class, SLOTS, key_slot};
use quorate_core::base::GroupId;
use quorate_resp::coordination::search::has_hash_tag;
use std::ops::RangeInclusive;

/// The keys that a group owns: those with its class's prefix and in its hash slots, unless they are fenced
/// (belong to another class). The front end routes a script by its `KEYS`, so only a script can name other
/// keys.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    prefix: String,
    slots: RangeInclusive<u16>,
    /// The number of partitions in the class.
    pub partitions: u32,
}

impl Share {
    /// `None` if the group owns all keys that are not fenced.
    pub fn of(class: &Class, group: GroupId) -> Option<Share> {
        let is_partial = !class.prefix.is_empty() || 1 < class.partitions;
        is_partial.then(|| Share {
            prefix: class.prefix.clone(),
            slots: class.slots(group),
            partitions: class.partitions,
        })
    }
    /// The group's share of a quota, by its hash slots.
    pub fn part_of(&self, bytes: u64) -> u64 {
        (u128::from(bytes) * self.slots.len() as u128).div_ceil(SLOTS.into()) as u64
    }
    /// Whether no other partition can have a key that begins with `prefix`.
    pub fn has_slots_of(&self, prefix: &[u8]) -> bool {
        self.slots.len() == usize::from(SLOTS)
            || has_hash_tag(prefix) && self.slots.contains(&key_slot(prefix))
    }
    pub fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes()) && self.slots.contains(&key_slot(key))
    }
}
