//! [`Unreadable`]: aborts a command that has met a damaged value on disk which was not prefetched.
//!
//! Any access to a record may read the disk, so the failure unwinds instead of passing through every
//! signature. It is not a panic, and calls no panic hook. Only `keyspace::attempt` allows it, and rolls the
//! state back.

use super::ValueDigest;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// A damaged value that a command needs. The host fetches it from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unreadable(pub(crate) ValueDigest);

impl Unreadable {
    pub(crate) const CAUSE: &str = "a stored value is damaged, and is being fetched from a peer";

    pub(crate) fn raise(self) -> ! {
        resume_unwind(Box::new(self))
    }

    /// Runs `body`, and catches an `Unreadable`. A panic passes through.
    #[inline]
    pub(crate) fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Unreadable> {
        catch_unwind(AssertUnwindSafe(body))
            .map_err(|payload| *payload.downcast().unwrap_or_else(|other| resume_unwind(other)))
    }
}
