//! Appends queued events to the audit trail, and posts alerts.

pub(crate) mod spool;
pub mod trail;
pub(crate) mod webhook;
