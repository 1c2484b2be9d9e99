//! A set of bucket numbers, one bit each.

/// A set of numbers below a fixed bound.
pub(crate) struct Bits {
    /// Allocated by the first insertion.
    words: Vec<u64>,
    bound: usize,
    /// Invariant: no word before this index has a bit set.
    first: usize,
    count: usize,
}

impl Bits {
    /// The empty set of numbers below `bound`.
    pub fn new(bound: usize) -> Bits {
        Bits { words: Vec::new(), bound, first: bound.div_ceil(64), count: 0 }
    }
    #[cold]
    fn allocate(&mut self, number: usize) {
        assert!(number < self.bound);
        self.words = vec![0; self.bound.div_ceil(64)];
    }
    /// The exclusive upper bound of the members.
    pub fn bound(&self) -> usize {
        self.bound
    }
    /// Adds a number. Returns true if it was not yet a member.
    #[inline(always)]
    pub fn insert(&mut self, number: usize) -> bool {
        let (word, bit) = (number / 64, 1 << (number % 64));
        if self.words.len() <= word {
            self.allocate(number);
        }
        let fresh = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.first = self.first.min(word);
        self.count += usize::from(fresh);
        fresh
    }
    pub fn contains(&self, number: usize) -> bool {
        self.words.get(number / 64).is_some_and(|word| word & (1 << (number % 64)) != 0)
    }
    pub fn len(&self) -> usize {
        self.count
    }
    pub fn remove(&mut self, number: usize) {
        if self.contains(number) {
            self.count -= 1;
            self.words[number / 64] &= !(1 << (number % 64));
        }
    }
    /// Iterates over the members in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.from(0)
    }
    /// Iterates over the members from `start` on, in ascending order.
    pub fn from(&self, start: usize) -> impl Iterator<Item = usize> {
        let words =
            self.words.iter().enumerate().skip(self.first.max(start / 64)).filter(|(_, word)| **word != 0);
        words.flat_map(move |(at, word)| {
            let mut rest = word & u64::MAX << start.saturating_sub(at * 64);
            std::iter::from_fn(move || {
                let bit = rest.trailing_zeros() as usize;
                rest &= rest.checked_sub(1)?;
                Some(at * 64 + bit)
            })
        })
    }
    /// The smallest member.
    pub fn first(&mut self) -> Option<usize> {
        while self.first < self.words.len() {
            match self.words[self.first] {
                0 => self.first += 1,
                word => return Some(self.first * 64 + word.trailing_zeros() as usize),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_come_out_in_order() {
        let mut bits = Bits::new(130);
        assert_eq!(bits.first(), None);
        assert!(bits.insert(129) && bits.insert(64) && !bits.insert(64));
        assert_eq!(bits.first(), Some(64));
        bits.remove(64);
        assert_eq!(bits.first(), Some(129));
        assert!(bits.insert(3));
        assert_eq!((bits.first(), bits.len()), (Some(3), 2));
        bits.remove(4);
        assert_eq!(bits.len(), 2, "it was not there");
        assert!(bits.contains(3) && !bits.contains(64));
        assert_eq!(bits.iter().collect::<Vec<_>>(), [3, 129]);
    }
}
