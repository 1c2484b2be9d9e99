//! [`Chunks`]: the sorted arrays that hold the entries of a `SortedMap`. Most maps have a single array, which is stored directly to avoid the cache miss on a list of arrays.

use std::ops::{Deref, DerefMut};

/// Invariant: there is at least one array.
#[derive(Clone)]
pub(super) enum Chunks<T> {
    One(Vec<T>),
    Many(Vec<Vec<T>>),
}

impl<T> Chunks<T> {
    /// Returns the list of arrays, for adding or removing some. A single array is first converted to a list.
    pub fn list(&mut self) -> &mut Vec<Vec<T>> {
        if let Chunks::One(only) = self {
            *self = Chunks::Many(vec![std::mem::take(only)]);
        }
        let Chunks::Many(list) = self else { unreachable!() };
        list
    }
}

impl<T> Deref for Chunks<T> {
    type Target = [Vec<T>];
    #[inline(always)]
    fn deref(&self) -> &[Vec<T>] {
        match self {
            Chunks::One(only) => std::slice::from_ref(only),
            Chunks::Many(list) => list,
        }
    }
}

impl<T> DerefMut for Chunks<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [Vec<T>] {
        match self {
            Chunks::One(only) => std::slice::from_mut(only),
            Chunks::Many(list) => list,
        }
    }
}
