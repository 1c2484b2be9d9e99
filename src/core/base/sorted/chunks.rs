//! [`Chunks`]: the arrays of a map. Most maps have one, and reach it without the cache miss for a list of arrays.

use std::ops::{Deref, DerefMut};

/// Invariant: there is at least one array.
#[derive(Clone)]
pub(super) enum Chunks<T> {
    One(Vec<T>),
    Many(Vec<Vec<T>>),
}

impl<T> Chunks<T> {
    /// The list, for adding or removing arrays.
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
