//! [`Arrange`]: a stable sort whose code is compiled only once. The standard sorts take about 5 KiB of code for each element type and comparison. They are up to three times as fast, so use them for long slices on a hot path.

use std::cmp::Ordering;

/// Up to this length an insertion sort is used, which does not allocate.
const SHORT_MAX: usize = 20;

pub trait Arrange<T> {
    fn arrange_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);
    fn arrange_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.arrange_by(|a, b| key(a).cmp(&key(b)));
    }
    fn arrange(&mut self)
    where
        T: Ord,
    {
        self.arrange_by(T::cmp);
    }
}

impl<T> Arrange<T> for [T] {
    fn arrange_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering) {
        sort(self.len(), &mut (self, compare));
    }
}

trait Items {
    fn compare(&mut self, a: usize, b: usize) -> Ordering;
    fn swap(&mut self, a: usize, b: usize);
}

impl<T, F: FnMut(&T, &T) -> Ordering> Items for (&mut [T], F) {
    fn compare(&mut self, a: usize, b: usize) -> Ordering {
        self.1(&self.0[a], &self.0[b])
    }
    fn swap(&mut self, a: usize, b: usize) {
        self.0.swap(a, b);
    }
}

/// Sorts stably through a trait object. Long slices are sorted by ordering their indexes, and then applying
/// that permutation cycle by cycle.
#[inline(never)]
fn sort(len: usize, items: &mut dyn Items) {
    if len <= SHORT_MAX {
        for mut at in 1..len {
            while 0 < at && items.compare(at, at - 1).is_lt() {
                items.swap(at, at - 1);
                at -= 1;
            }
        }
        return;
    }
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| items.compare(*a, *b));
    for first in 0..len {
        let mut at = first;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == first {
                break;
            }
            items.swap(at, source);
            at = source;
        }
    }
}
