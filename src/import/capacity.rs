//! [`Capacity`]: estimates what each partition of the cluster would hold after an import, as its quota counts it.

use quorate_catalog::key_slot;
use quorate_resp::rdb::{Collection, Key, Piece};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The store's overhead in bytes for a key, for a small hash's field, and for an entry of a larger
/// collection.
const KEY_BYTES: usize = 64;
const FIELD_BYTES: usize = 48;
const ENTRY_BYTES: usize = 18;
const SMALL_HASH_FIELDS_MAX: usize = 128;

#[derive(Default)]
pub struct Partition {
    pub class: String,
    pub prefix: Vec<u8>,
    pub last_slot: u16,
    /// 0 means no limit.
    pub quota: u64,
    /// Its estimated size: the current size, plus the imported keys, minus the keys that they replace.
    pub bytes: Cell<u64>,
}

pub struct Capacity {
    /// The partitions of each prefix, by rising slots.
    classes: BTreeMap<Vec<u8>, Vec<Rc<Partition>>>,
    prefix_lengths: BTreeSet<usize>,
    /// Whether the cluster's user may run `MEMORY USAGE`.
    can_measure: bool,
}

impl Capacity {
    pub fn new(mut partitions: Vec<Partition>, can_measure: bool) -> Capacity {
        partitions.sort_by_key(|partition| partition.last_slot);
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        for partition in partitions {
            classes.entry(partition.prefix.clone()).or_default().push(Rc::new(partition));
        }
        Capacity { prefix_lengths: classes.keys().map(Vec::len).collect(), classes, can_measure }
    }

    pub fn classes(&self) -> impl Iterator<Item = &[Rc<Partition>]> {
        self.classes.values().map(Vec::as_slice)
    }

    fn partition(&self, name: &[u8]) -> Option<&Rc<Partition>> {
        let class = self.prefix_lengths.iter().rev().find_map(|len| self.classes.get(name.get(..*len)?))?;
        let slot = key_slot(name);
        class.get(class.partition_point(|partition| partition.last_slot < slot))
    }

    /// Adds a key, whose value takes `size` bytes, to its partition. Returns the partition if the cluster can
    /// report the size of the key that it replaces, for the caller to subtract.
    pub(crate) fn add(&self, key: &Key, size: usize) -> Option<Rc<Partition>> {
        let partition = self.partition(&key.name)?;
        partition.bytes.update(|bytes| bytes.saturating_add((KEY_BYTES + key.name.len() + size) as u64));
        self.can_measure.then(|| partition.clone())
    }
}

/// Estimates the bytes that one piece of a value takes in the store. Large values are read in several pieces.
pub(crate) fn size(piece: &Piece) -> usize {
    let bytes = |elements: &[quorate_resp::rdb::Word]| elements.iter().map(|it| it.len()).sum::<usize>();
    match piece {
        Piece::String(value) => value.len(),
        Piece::Json(text) => FIELD_BYTES + text.len(),
        Piece::Elements(Collection::Hash, elements) if elements.len() / 2 <= SMALL_HASH_FIELDS_MAX => {
            bytes(elements) + elements.len() / 2 * FIELD_BYTES
        }
        // The store keeps an expiring field's name in three trees.
        Piece::ExpiringFields(fields) => {
            fields.iter().map(|field| 3 * (ENTRY_BYTES + field.name.len()) + 8 + field.value.len()).sum()
        }
        // A member is in two trees, in one of them with its score.
        Piece::Elements(Collection::SortedSet, elements) => {
            elements.iter().skip(1).step_by(2).map(|member| 2 * (ENTRY_BYTES + member.len()) + 8).sum()
        }
        Piece::Elements(collection, elements) => {
            bytes(elements) + elements.len() / collection.width() * ENTRY_BYTES
        }
        Piece::Entries(entries) => {
            entries.iter().map(|(_, elements)| ENTRY_BYTES + 9 + 4 * elements.len() + bytes(elements)).sum()
        }
        Piece::Counters(_) => 2 * KEY_BYTES,
        // A pending entry is listed by its group and by its consumer.
        Piece::Group(_, consumer) => {
            KEY_BYTES + consumer.as_ref().map_or(0, |it| it.pending.len() * (2 * ENTRY_BYTES + 64))
        }
        _ => 0,
    }
}
