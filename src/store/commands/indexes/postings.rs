//! [`Postings`]: the set of documents that have a term, as slots (their numbers in the index). [`Impacts`] adds how often each document has the term.

use crate::table::footprint::block;
use crate::table::prefetch::word;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::sync::Arc;

pub(super) type Slots = RoaringBitmap;

/// Up to this many slots are kept in a plain list. Most terms are rare, and a bitmap takes about 60 bytes for
/// each 65,536 slots.
const FEW_MAX: usize = 256;
/// A bitmap with at least this many slots counts as dense.
const DENSE_MIN: u64 = 4096;

#[derive(Clone)]
pub(crate) enum Postings {
    /// A sorted list.
    Few(SmallVec<[u32; 4]>),
    /// Shared with the image of an index that is being saved.
    Many(Arc<Slots>),
}

impl Default for Postings {
    fn default() -> Postings {
        Postings::Few(SmallVec::new())
    }
}

/// Adds a slot. It is faster than `insert` for increasing slots. A dense set uses `insert`, because
/// `try_push` would search a bitmap for its end.
#[inline]
pub(super) fn add(slots: &mut Slots, slot: u32) {
    if DENSE_MIN <= slots.len() || slots.try_push(slot).is_err() {
        slots.insert(slot);
    }
}

/// The approximate heap memory of a bitmap. Its arrays grow by doubling, so a slot takes about three bytes in
/// one.
fn allocated_bytes(slots: &Slots) -> usize {
    let parts = slots.statistics();
    (32 * parts.n_containers.next_power_of_two().max(4) + 8192 * parts.n_bitset_containers) as usize
        + 3 * parts.n_values_array_containers as usize
}

impl Postings {
    pub fn len(&self) -> usize {
        match self {
            Postings::Few(slots) => slots.len(),
            Postings::Many(slots) => slots.len() as usize,
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Postings::Few(slots) if slots.is_empty())
    }

    pub fn allocated_bytes(&self) -> usize {
        match self {
            Postings::Few(slots) if slots.spilled() => 4 * slots.capacity(),
            Postings::Few(_) => 0,
            Postings::Many(slots) => size_of::<Slots>() + allocated_bytes(slots),
        }
    }

    pub fn contains(&self, slot: u32) -> bool {
        match self {
            Postings::Few(slots) => slots.binary_search(&slot).is_ok(),
            Postings::Many(slots) => slots.contains(slot),
        }
    }

    pub fn slots(&self) -> Cow<'_, Slots> {
        match self {
            Postings::Few(slots) => {
                Cow::Owned(Slots::from_sorted_iter(slots.iter().copied()).expect("they are sorted"))
            }
            Postings::Many(slots) => Cow::Borrowed(slots),
        }
    }

    /// Prefetches the memory that adding a slot will write.
    #[inline]
    pub fn prefetch(&self) {
        match self {
            Postings::Few(slots) => slots.last().into_iter().for_each(word),
            Postings::Many(slots) => word(&**slots),
        }
    }

    /// Adds the slot or removes it. Both are idempotent.
    #[inline]
    pub fn set(&mut self, slot: u32, is_member: bool) {
        match self {
            Postings::Few(slots) => {
                let is_last = slots.last().is_none_or(|last| *last < slot);
                match (if is_last { Err(slots.len()) } else { slots.binary_search(&slot) }, is_member) {
                    (Err(at), true) => slots.insert(at, slot),
                    (Ok(at), false) => _ = slots.remove(at),
                    _ => {}
                }
                if FEW_MAX < slots.len() {
                    *self = Postings::Many(Arc::new(self.slots().into_owned()));
                }
            }
            Postings::Many(slots) if is_member => add(Arc::make_mut(slots), slot),
            Postings::Many(slots) => {
                Arc::make_mut(slots).remove(slot);
                if slots.len() < FEW_MAX as u64 / 4 {
                    *self = Postings::Few(slots.iter().collect());
                }
            }
        }
    }
}

/// The documents in which a term counts for the score.
#[derive(Clone, Copy)]
pub(crate) struct Impacts<'a> {
    pub all: &'a Postings,
    /// For each weighted frequency above 1, in increasing order, the documents with that frequency.
    pub frequent: &'a [(u64, Postings)],
}

impl Impacts<'_> {
    pub fn frequency(self, slot: u32) -> Option<u64> {
        let frequent = || self.frequent.iter().find(|(_, postings)| postings.contains(slot));
        self.all.contains(slot).then(|| frequent().map_or(1, |(frequency, _)| *frequency))
    }
}

/// The owned lists that [`Impacts`] borrows.
#[derive(Clone, Default)]
pub(super) struct ImpactLists {
    pub all: Postings,
    pub frequent: Vec<(u64, Postings)>,
}

impl ImpactLists {
    /// The heap memory, including the box that holds `self`.
    pub fn allocated_bytes(&self) -> usize {
        let lists = self.frequent.iter().map(|(_, postings)| postings).chain([&self.all]);
        block(size_of::<ImpactLists>())
            + block(self.frequent.capacity() * size_of::<(u64, Postings)>())
            + lists.map(Postings::allocated_bytes).sum::<usize>()
    }

    #[inline]
    pub fn set_frequent(&mut self, slot: u32, frequency: u64, is_member: bool) {
        let at = self.frequent.binary_search_by_key(&frequency, |(frequency, _)| *frequency).unwrap_or_else(
            |at| {
                self.frequent.reserve_exact(1);
                self.frequent.insert(at, (frequency, Postings::default()));
                at
            },
        );
        self.frequent[at].1.set(slot, is_member);
        if self.frequent[at].1.is_empty() {
            self.frequent.remove(at);
        }
    }
}
