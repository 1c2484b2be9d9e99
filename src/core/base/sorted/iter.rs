//! The iterators of a [`SortedMap`].

use super::{Chunks, SortedMap};

/// Yields the entries of `front`, then those of each array in `middle`, then those of `back`.
pub struct Iter<'a, K, V> {
    pub(super) front: &'a [(K, V)],
    pub(super) middle: &'a [Vec<(K, V)>],
    pub(super) back: &'a [(K, V)],
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<K, V> ExactSizeIterator for Keys<Iter<'_, K, V>> {}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter { ..*self }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);
    fn size_hint(&self) -> (usize, Option<usize>) {
        let mut len = self.front.len() + self.back.len();
        for chunk in self.middle {
            len += chunk.len();
        }
        (len, Some(len))
    }
    fn next(&mut self) -> Option<Self::Item> {
        match (self.front, self.middle) {
            ([], [next, later @ ..]) => (self.front, self.middle) = (next, later),
            ([], []) => (self.front, self.back) = (self.back, &[]),
            _ => {}
        }
        let [(key, value), rest @ ..] = self.front else { return None };
        self.front = rest;
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match (self.back, self.middle) {
            ([], [earlier @ .., next]) => (self.back, self.middle) = (next, earlier),
            ([], []) => (self.back, self.front) = (self.front, &[]),
            _ => {}
        }
        let [rest @ .., (key, value)] = self.back else { return None };
        self.back = rest;
        Some((key, value))
    }
}

pub struct IterMut<'a, K, V> {
    pub(super) front: &'a mut [(K, V)],
    pub(super) rest: &'a mut [Vec<(K, V)>],
}

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);
    fn next(&mut self) -> Option<Self::Item> {
        if self.front.is_empty() {
            self.front = self.rest.split_off_first_mut()?;
        }
        let (key, value) = self.front.split_off_first_mut()?;
        Some((key, value))
    }
}

pub struct IntoIter<K, V> {
    front: std::vec::IntoIter<(K, V)>,
    rest: std::vec::IntoIter<Vec<(K, V)>>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);
    #[inline(never)]
    fn next(&mut self) -> Option<(K, V)> {
        if self.front.len() == 0 {
            self.front = self.rest.next()?.into_iter();
        }
        self.front.next()
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;
    fn into_iter(self) -> IntoIter<K, V> {
        let (front, rest) = match self.chunks {
            Chunks::One(only) => (only, Vec::new()),
            Chunks::Many(list) => (Vec::new(), list),
        };
        IntoIter { front: front.into_iter(), rest: rest.into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;
    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;
    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}

/// The keys of an iterator over entries.
#[derive(Clone)]
pub struct Keys<I>(pub(super) I);

impl<K, V, I: Iterator<Item = (K, V)>> Iterator for Keys<I> {
    type Item = K;
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
    fn next(&mut self) -> Option<K> {
        Some(self.0.next()?.0)
    }
}

impl<K, V, I: DoubleEndedIterator<Item = (K, V)>> DoubleEndedIterator for Keys<I> {
    fn next_back(&mut self) -> Option<K> {
        Some(self.0.next_back()?.0)
    }
}

/// The values of an iterator over entries.
#[derive(Clone)]
pub struct Values<I>(pub(super) I);

impl<K, V, I: Iterator<Item = (K, V)>> Iterator for Values<I> {
    type Item = V;
    fn next(&mut self) -> Option<V> {
        Some(self.0.next()?.1)
    }
}

impl<K, V, I: DoubleEndedIterator<Item = (K, V)>> DoubleEndedIterator for Values<I> {
    fn next_back(&mut self) -> Option<V> {
        Some(self.0.next_back()?.1)
    }
}
