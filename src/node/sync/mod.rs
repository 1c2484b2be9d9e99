//! Coordination with the admin thread, off the hot path.

pub mod bell;
pub(crate) mod tasks;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// No code under these locks can leave a value half changed.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
