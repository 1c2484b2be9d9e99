//! Coordination with the admin thread, off the hot path.

pub mod bell;
pub(crate) mod tasks;
