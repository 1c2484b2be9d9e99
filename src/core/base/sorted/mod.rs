//! [`SortedMap`] and [`SortedSet`]: ordered collections with the interface of the standard B-trees, as sorted arrays of bounded length.
//!
//! The replicas keep hundreds of kinds of small maps, and each instance of a B-tree compiles to about 20 KiB.
//! With the standard types instead, the release binary has 3.8 MB more code, and the nodes spend 5 to 9% more
//! CPU time per command (`quorate bench` with Raft and PBFT, medians of five pairs of runs).
//!
//! Use the standard types in public interfaces, and for what grows with the stored data: splitting an array
//! here takes time in proportion to the number of arrays.

mod chunks;
mod iter;
mod serialization;
mod set;
mod slices;
#[cfg(test)]
mod tests;

use chunks::Chunks;
use iter::{Iter, Keys, Values};
pub use set::SortedSet;
pub use slices::Arrange;

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, RangeBounds};

/// An array is split when it has this many bytes, and at least `CHUNK_LEN_MIN` entries.
const CHUNK_BYTES: usize = 2048;
const CHUNK_LEN_MIN: usize = 16;

/// The index of an array, and an index within it.
type Position = (usize, usize);

#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// Invariant: the keys are in ascending order, and an array may be empty only if it is the only one.
    chunks: Chunks<(K, V)>,
    len: usize,
}

/// The position of a key in the map, whether or not the key is present.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
    /// The key's position if it is present, or else the position at which to insert it.
    at: Result<Position, Position>,
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        SortedMap { chunks: Chunks::One(Vec::new()), len: 0 }
    }
    pub fn len(&self) -> usize {
        self.len
    }
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
    pub fn clear(&mut self) {
        *self = SortedMap::new();
    }
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { front: &[], middle: &self.chunks, back: &[] }
    }
    pub fn keys(&self) -> Keys<Iter<'_, K, V>> {
        Keys(self.iter())
    }
    pub fn values(&self) -> Values<Iter<'_, K, V>> {
        Values(self.iter())
    }
    pub fn iter_mut(&mut self) -> iter::IterMut<'_, K, V> {
        iter::IterMut { front: &mut [], rest: &mut self.chunks }
    }
    pub fn values_mut(&mut self) -> Values<iter::IterMut<'_, K, V>> {
        Values(self.iter_mut())
    }
    pub fn into_keys(self) -> impl Iterator<Item = K> {
        Keys(self.into_iter())
    }
    pub fn into_values(self) -> impl Iterator<Item = V> {
        Values(self.into_iter())
    }
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at((0, 0))) }
    }
    pub fn pop_first_if(&mut self, is_due: impl FnOnce(&K, &V) -> bool) -> Option<(K, V)> {
        let (key, value) = self.first_key_value()?;
        if is_due(key, value) { self.pop_first() } else { None }
    }
    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let (chunk, len) = self.end();
        Some(self.remove_at((chunk, len.checked_sub(1)?)))
    }
    pub fn retain(&mut self, mut is_kept: impl FnMut(&K, &mut V) -> bool) {
        if !self.is_empty() {
            self.retain_dyn(&mut is_kept);
        }
    }

    /// The body of `retain`. It is not generic over the closure, so it is compiled only once per type of map.
    #[inline(never)]
    fn retain_dyn(&mut self, is_kept: &mut dyn FnMut(&K, &mut V) -> bool) {
        let (mut used, mut len) = (0, 0);
        for at in 0..self.chunks.len() {
            self.chunks[at].retain_mut(|(key, value)| is_kept(key, value));
            if !self.chunks[at].is_empty() {
                len += self.chunks[at].len();
                self.chunks.swap(used, at);
                used += 1;
            }
        }
        self.len = len;
        if let Chunks::Many(list) = &mut self.chunks {
            list.truncate(used.max(1));
        }
    }
    /// Returns the position after the last entry.
    fn end(&self) -> Position {
        let last = self.chunks.len() - 1;
        (last, self.chunks[last].len())
    }
    #[inline(never)]
    fn insert_at(&mut self, (mut chunk, mut at): Position, entry: (K, V)) -> &mut V {
        let len_max = CHUNK_LEN_MIN.max(CHUNK_BYTES / size_of::<(K, V)>().max(1));
        if len_max <= self.chunks[chunk].len() {
            // When appending, start a new array, so that ascending insertions leave full arrays behind.
            let cut = if (chunk, at) == self.end() { at } else { len_max / 2 };
            let upper = self.chunks[chunk].split_off(cut);
            self.chunks.list().insert(chunk + 1, upper);
            if cut <= at {
                (chunk, at) = (chunk + 1, at - cut);
            }
        }
        self.len += 1;
        self.chunks[chunk].insert(at, entry);
        &mut self.chunks[chunk][at].1
    }
    #[inline(never)]
    fn remove_at(&mut self, (chunk, at): Position) -> (K, V) {
        let is_last = self.chunks[chunk].len() == 1 && 1 < self.chunks.len();
        self.len -= 1;
        if is_last { self.chunks.list().remove(chunk).remove(at) } else { self.chunks[chunk].remove(at) }
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    #[inline]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok((chunk, at)) = self.search(key) else { return None };
        Some(&self.chunks[chunk][at].1)
    }
    #[inline]
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok((chunk, at)) = self.search(key) else { return None };
        Some(&mut self.chunks[chunk][at].1)
    }
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(at) = self.search(key) else { return None };
        Some(self.remove_at(at).1)
    }
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok((chunk, at)) => Some(std::mem::replace(&mut self.chunks[chunk][at].1, value)),
            Err(at) => {
                self.insert_at(at, (key, value));
                None
            }
        }
    }
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { at: self.search(&key), map: self, key }
    }
    /// Iterates over the entries in `range`. There are none if the range ends before it starts.
    pub fn range(&self, range: impl RangeBounds<K>) -> Iter<'_, K, V> {
        self.between(range.start_bound(), range.end_bound())
    }
    pub fn range_mut(&mut self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &mut V)> {
        let (chunk, at) = self.position(range.start_bound(), false);
        let from = match self.chunks[chunk..].split_first_mut() {
            Some((first, rest)) => iter::IterMut { front: &mut first[at..], rest },
            None => iter::IterMut { front: &mut [], rest: &mut [] },
        };
        from.take_while(move |(key, _)| range.contains(key))
    }
    /// Returns the entries from `key` on.
    pub fn split_off(&mut self, key: &K) -> Self {
        let (Ok((chunk, at)) | Err((chunk, at))) = self.search(key);
        if (chunk, at) == self.end() {
            return SortedMap::new();
        }
        if (chunk, at) == (0, 0) {
            return std::mem::take(self);
        }
        let mut chunks = self.chunks.list().split_off(chunk + usize::from(0 < at));
        if 0 < at && at < self.chunks[chunk].len() {
            chunks.insert(0, self.chunks[chunk].split_off(at));
        }
        let kept = self.iter().len();
        let chunks = if chunks.len() == 1 { Chunks::One(chunks.remove(0)) } else { Chunks::Many(chunks) };
        SortedMap { chunks, len: std::mem::replace(&mut self.len, kept) - kept }
    }
    pub fn append(&mut self, other: &mut Self) {
        self.extend(std::mem::take(other));
    }

    #[inline(never)]
    fn between(&self, start: Bound<&K>, end: Bound<&K>) -> Iter<'_, K, V> {
        let (start, end) = (self.position(start, false), self.position(end, true));
        match if start < end { &self.chunks[start.0..end.0 + 1] } else { &[] } {
            [] => Iter { front: &[], middle: &[], back: &[] },
            [only] => Iter { front: &only[start.1..end.1], middle: &[], back: &[] },
            [first, middle @ .., last] => Iter { front: &first[start.1..], middle, back: &last[..end.1] },
        }
    }
    /// Returns the position of a range's start bound or, with `is_end`, of its exclusive end.
    fn position(&self, bound: Bound<&K>, is_end: bool) -> Position {
        let (key, is_after) = match bound {
            Bound::Unbounded => return if is_end { self.end() } else { (0, 0) },
            Bound::Included(key) => (key, is_end),
            Bound::Excluded(key) => (key, !is_end),
        };
        match self.search(key) {
            Ok((chunk, at)) => (chunk, at + usize::from(is_after)),
            Err(at) => at,
        }
    }
    /// Returns the position of `key`, or as the error the position at which to insert it. An empty map, such
    /// as that of an unused feature, returns without entering the search code.
    #[inline(always)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        if self.len == 0 { Err((0, 0)) } else { self.bisect(key) }
    }
    /// Binary search. The loops are written by hand, because iterator adapters would be compiled again for
    /// each type of map.
    #[inline(never)]
    fn bisect<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let chunks = &self.chunks[..];
        let (mut chunk, mut end) = (0, chunks.len());
        while chunk + 1 < end {
            let middle = usize::midpoint(chunk, end);
            if key.cmp(chunks[middle].as_slice()[0].0.borrow()).is_lt() {
                end = middle
            } else {
                chunk = middle
            }
        }
        let entries = chunks[chunk].as_slice();
        let (mut at, mut end) = (0, entries.len());
        while at < end {
            let middle = usize::midpoint(at, end);
            match key.cmp(entries[middle].0.borrow()) {
                std::cmp::Ordering::Less => end = middle,
                std::cmp::Ordering::Equal => return Ok((chunk, middle)),
                std::cmp::Ordering::Greater => at = middle + 1,
            }
        }
        Err((chunk, at))
    }
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok((chunk, at)) = self.at {
            change(&mut self.map.chunks[chunk][at].1);
        }
        self
    }
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        match self.at {
            Ok((chunk, at)) => &mut self.map.chunks[chunk][at].1,
            Err(at) => self.map.insert_at(at, (self.key, make())),
        }
    }
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap::new()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;
    #[track_caller]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SortedMap::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, to: &mut H) {
        self.len.hash(to);
        self.iter().for_each(|entry| entry.hash(to));
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}
