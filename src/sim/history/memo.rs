//! The search's cache of visited configurations. A configuration is the set of linearized operations and the
//! resulting state.
//!
//! G. Lowe, "Testing for linearizability", 2017, section 5, stores a bit set per configuration. Here the bit
//! set omits the completed operations before the first one that is not linearized, so a configuration takes a
//! few words regardless of the history's length. Configurations are looked up by hash and then compared in
//! full.

use super::states::{State, mix};
use hashbrown::HashTable;

/// The set of linearized operations. Operations with and without an end are numbered separately, each in the
/// order of their starts.
#[derive(Debug)]
pub struct Taken {
    /// One bit for each operation with an end.
    ended: Vec<u64>,
    /// One bit for each operation without an end.
    open: Vec<u64>,
    /// The first word of `ended` with a zero bit. All earlier words are all ones.
    low: usize,
    /// All words of `ended` from here on are zero.
    high: usize,
    /// The XOR of the hashes of the linearized operations.
    hash: u64,
}

/// An operation's bit in [`Taken`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BitIndex {
    /// The index among the operations that have an end time.
    Ended(u32),
    /// The index among the operations that have no end time.
    Open(u32),
}

/// What [`Taken::take`] changed besides the bit.
#[derive(Clone, Copy, Debug)]
pub struct Undo {
    low: u32,
    high: u32,
}

impl Taken {
    /// An empty set.
    pub fn new(ended: usize, open: usize) -> Taken {
        let words = |count: usize| vec![0; count.div_ceil(64)];
        Taken { ended: words(ended), open: words(open), low: 0, high: 0, hash: 0 }
    }
    /// Whether the operation is in the set.
    pub fn has(&self, place: BitIndex) -> bool {
        let (words, bit) = match place {
            BitIndex::Ended(bit) => (&self.ended, bit),
            BitIndex::Open(bit) => (&self.open, bit),
        };
        words[bit as usize / 64] >> (bit % 64) & 1 == 1
    }
    /// Adds an operation.
    pub fn take(&mut self, place: BitIndex) -> Undo {
        assert!(!self.has(place), "{place:?} takes effect twice");
        let undo = Undo { low: self.low as u32, high: self.high as u32 };
        self.flip(place);
        if let BitIndex::Ended(bit) = place {
            self.high = self.high.max(bit as usize / 64 + 1);
            while self.ended.get(self.low) == Some(&u64::MAX) {
                self.low += 1;
            }
        }
        undo
    }
    /// Removes the operation that was added last.
    pub fn give_back(&mut self, place: BitIndex, undo: Undo) {
        assert!(self.has(place), "{place:?} was not taken");
        self.flip(place);
        (self.low, self.high) = (undo.low as usize, undo.high as usize);
    }

    fn flip(&mut self, place: BitIndex) {
        let (words, bit, salt) = match place {
            BitIndex::Ended(bit) => (&mut self.ended, bit, 0),
            BitIndex::Open(bit) => (&mut self.open, bit, 1 << 32),
        };
        words[bit as usize / 64] ^= 1 << (bit % 64);
        self.hash ^= mix(u64::from(bit) | salt);
    }

    /// The words of `ended` between the leading ones and the trailing zeros.
    fn window(&self) -> &[u64] {
        &self.ended[self.low.min(self.high)..self.high]
    }
}

/// The configurations visited, within a memory limit.
#[derive(Debug)]
pub struct Memo {
    /// The configurations, one after another. Each has its hash, its state and the window's length, `low`,
    /// the words of [`Taken::window`], and the words of the operations without an end.
    words: Vec<u64>,
    /// The offset of each configuration in `words`, by its hash.
    places: HashTable<usize>,
    bytes_max: usize,
    forgotten: u64,
}

/// Words of a record before its bit sets.
const HEADER: usize = 3;

impl Memo {
    /// An empty cache that uses at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Memo {
        Memo { words: Vec::new(), places: HashTable::new(), bytes_max, forgotten: 0 }
    }
    /// How many configurations were evicted for lack of memory. Eviction costs time but never changes the
    /// verdict.
    #[cfg(test)]
    pub fn forgotten(&self) -> u64 {
        self.forgotten
    }
    /// Records the configuration and returns whether it is new.
    pub fn visit(&mut self, taken: &Taken, state: State) -> bool {
        let hash = taken.hash ^ mix(u64::from(state.number()) | 1 << 40);
        let (window, open) = (taken.window(), &taken.open);
        let header = [hash, u64::from(state.number()) << 32 | window.len() as u64, taken.low as u64];
        let words = &self.words;
        let same = |at: &usize| {
            let record = &words[*at..];
            record[..HEADER] == header
                && record[HEADER..HEADER + window.len()] == *window
                && record[HEADER + window.len()..][..open.len()] == open[..]
        };
        if self.places.find(hash, same).is_some() {
            return false;
        }
        self.make_space(HEADER + window.len() + open.len());
        let at = self.words.len();
        self.words.extend(header.iter().chain(window).chain(open));
        let words = &self.words;
        self.places.insert_unique(hash, at, |at| words[*at]);
        true
    }

    /// Clears the cache at half of the limit, because growing doubles the allocation.
    fn make_space(&mut self, words: usize) {
        let bytes = (self.words.len() + words) * 8 + self.places.len() * 2 * size_of::<usize>();
        if bytes * 2 > self.bytes_max && !self.places.is_empty() {
            self.forgotten += self.places.len() as u64;
            self.words.clear();
            self.places.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_new_once_whatever_the_order() {
        let (mut taken, mut memo) = (Taken::new(200, 3), Memo::new(1 << 20));
        assert!(memo.visit(&taken, State::ABSENT));
        let first = taken.take(BitIndex::Ended(0));
        let second = taken.take(BitIndex::Ended(130));
        assert!(memo.visit(&taken, State::ABSENT));
        taken.give_back(BitIndex::Ended(130), second);
        assert!(memo.visit(&taken, State::ABSENT));
        taken.give_back(BitIndex::Ended(0), first);
        assert!(!memo.visit(&taken, State::ABSENT), "all is given back");
        taken.take(BitIndex::Ended(130));
        taken.take(BitIndex::Ended(0));
        assert!(!memo.visit(&taken, State::ABSENT), "the same set in another order");
        taken.take(BitIndex::Open(0));
        assert!(memo.visit(&taken, State::ABSENT));
    }

    #[test]
    fn what_is_taken_from_the_front_needs_no_words() {
        let mut taken = Taken::new(1 << 12, 0);
        for place in 0..1 << 12 {
            taken.take(BitIndex::Ended(place));
            assert!(taken.window().len() <= 1);
        }
    }

    #[test]
    fn memory_is_bounded() {
        let (mut taken, mut memo) = (Taken::new(1 << 16, 0), Memo::new(1 << 16));
        for place in 0..1 << 16 {
            taken.take(BitIndex::Ended(place));
            assert!(memo.visit(&taken, State::ABSENT));
            assert!(memo.words.capacity() * 8 <= 1 << 16);
        }
        assert!(memo.forgotten() > 0);
    }
}
