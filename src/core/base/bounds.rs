//! Upper bounds on the size of stored values, indexed by key hash. The store maintains them. The front end
//! reads them before it submits a command, to reserve memory for the command's result.
//!
//! One large value must not make every reply look large, so keys are divided by their hash into *cells* with
//! one bound each. A bound is a *size class*, which is a rounded-up size and is unrelated to the classes of
//! the catalog. There are four size classes per power of two, so a bound is at most 25% too high. All small
//! values share one size class, which needs no bookkeeping.

use siphasher::sip::SipHasher13;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};

/// The largest size, in bytes, that belongs to the small class.
pub const SMALL_MAX: u64 = 1 << SMALL_BITS;
const SMALL_BITS: u32 = 10;
/// The number of classes that cover all 64-bit sizes.
pub const CLASSES: usize = 1 + 4 * (64 - SMALL_BITS as usize);

/// A size class. Larger sizes have higher classes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Class(pub u8);

impl Class {
    /// The class of all sizes up to `SMALL_MAX`.
    pub const SMALL: Class = Class(0);

    /// Returns the class of a size in bytes.
    #[inline]
    pub fn of(bytes: u64) -> Class {
        if bytes <= SMALL_MAX {
            return Class::SMALL;
        }
        let octave = (bytes - 1).ilog2();
        let quarter = ((bytes - 1) >> (octave - 2)) as u32 & 3;
        Class((4 * (octave - SMALL_BITS) + quarter + 1) as u8)
    }
    /// Returns the largest size in this class, in bytes.
    pub fn bytes_max(self) -> u64 {
        let Some(above) = self.0.checked_sub(1).map(u32::from) else { return SMALL_MAX };
        let most = (5 + u128::from(above % 4)) << (above / 4 + SMALL_BITS - 2);
        u64::try_from(most).unwrap_or(u64::MAX)
    }
}

/// The two size classes of a record, which is a key with its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Classes {
    /// The class of the record's longest string: its key, its value, or a field's name or value.
    pub string: Class,
    /// The class of the whole record, in logical bytes.
    pub record: Class,
}

impl Classes {
    /// Returns the higher `string` class and the higher `record` class.
    pub fn max(self, other: Classes) -> Classes {
        Classes { string: self.string.max(other.string), record: self.record.max(other.record) }
    }
}

/// The size bounds of all cells. Clones share the cells, and only one agent writes them.
#[derive(Clone, Debug, Default)]
pub struct Bounds(Option<Arc<Cells>>);

#[derive(Debug)]
struct Cells {
    hasher: SipHasher13,
    /// The number of bits by which a key's hash is shifted right to give its cell.
    shift: u32,
    /// Each cell holds its `string` class in the high byte and its `record` class in the low byte. The array
    /// is allocated when the first cell gets a class that is not small.
    cells: OnceLock<Box<[AtomicU16]>>,
}

impl Cells {
    fn len(&self) -> usize {
        1 << (64 - self.shift)
    }
    fn read(&self, cell: usize) -> Classes {
        let both = self.cells.get().map_or(0, |cells| cells[cell].load(Ordering::Acquire));
        let [string, record] = both.to_be_bytes();
        Classes { string: Class(string), record: Class(record) }
    }
}

impl Bounds {
    /// Creates `2^bits` cells of the small class, for keys that are hashed with `hasher`. A default `Bounds`
    /// has no cells, and so says nothing about sizes.
    pub fn new(hasher: SipHasher13, bits: u32) -> Bounds {
        assert!((1..=24).contains(&bits), "between 2 and 2^24 cells");
        Bounds(Some(Arc::new(Cells { hasher, shift: 64 - bits, cells: OnceLock::new() })))
    }
    /// Number of cells.
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |cells| cells.len())
    }
    /// Returns whether there are no cells, so that no bound is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
    /// Whether any cell has ever had a class that is not small.
    pub fn is_allocated(&self) -> bool {
        self.0.as_ref().is_some_and(|cells| cells.cells.get().is_some())
    }
    /// Returns the hash of `key`. Its upper bits select the key's cell.
    pub fn hash(&self, key: &[u8]) -> Option<u64> {
        self.0.as_ref().map(|cells| cells.hasher.hash(key))
    }
    /// Returns upper bounds on the size of every record whose key has this hash.
    pub fn of(&self, hash: u64) -> Classes {
        self.0.as_ref().map_or(Classes::default(), |cells| cells.read((hash >> cells.shift) as usize))
    }
    /// Returns the size classes recorded for `cell`.
    pub fn get(&self, cell: usize) -> Classes {
        self.0.as_ref().map_or(Classes::default(), |cells| cells.read(cell))
    }
    /// Publishes new size classes for `cell`.
    pub fn set(&self, cell: usize, classes: Classes) {
        let both = u16::from(classes.string.0) << 8 | u16::from(classes.record.0);
        if let Some(cells) = self.0.as_ref().filter(|_| both != 0 || self.is_allocated()) {
            let allocate = || (0..cells.len()).map(|_| AtomicU16::new(0)).collect();
            cells.cells.get_or_init(allocate)[cell].store(both, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_bounds_its_sizes_and_is_at_most_a_quarter_too_high() {
        let mut last = Class::SMALL;
        for bits in SMALL_BITS..64 {
            for step in 0..8u64 {
                for bytes in [(1u64 << bits) + step * (1 << (bits - 3)), (1u64 << bits) + step + 1] {
                    let class = Class::of(bytes);
                    let most = class.bytes_max();
                    assert!(
                        bytes <= most && u128::from(most) <= u128::from(bytes) * 5 / 4 + 1,
                        "{bytes} {class:?}"
                    );
                    assert_eq!(Class::of(most), class, "{bytes}");
                    assert!(most == u64::MAX || last <= Class::of(most + 1));
                    assert!((class.0 as usize) < CLASSES);
                }
            }
            last = Class::of(1 << bits);
        }
        assert_eq!(
            (Class::of(0), Class::of(SMALL_MAX), Class::of(SMALL_MAX + 1)),
            (Class(0), Class(0), Class(1))
        );
        assert_eq!((Class::of(u64::MAX).bytes_max(), Class::of(1 << 20).bytes_max()), (u64::MAX, 1 << 20));
    }

    #[test]
    fn cells_are_found_by_hash_and_hold_two_classes() {
        let bounds = Bounds::new(SipHasher13::new_with_key(&[7; 16]), 4);
        let hash = bounds.hash(b"key").expect("it can be hashed");
        let classes = Classes { string: Class(9), record: Class(215) };
        bounds.clone().set((hash >> 60) as usize, classes);
        assert_eq!((bounds.of(hash), bounds.of(!hash), bounds.len()), (classes, Classes::default(), 16));
        let unknown = Bounds::default();
        assert_eq!((unknown.hash(b"key"), unknown.len()), (None, 0));
    }
}
