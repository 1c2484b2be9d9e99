//! Tests of the store as a whole.

mod all_or_nothing;
mod blobs;
mod collections;
mod compaction;
mod conversations;
mod costs;
mod eventual;
mod eviction;
mod families;
pub(crate) mod fences;
mod field_expiry;
mod footprint;
mod memory;
mod models;
pub(crate) mod named;
mod procedures;
mod properties;
mod ranges;
mod replies;
mod streams;
pub(crate) mod support;
pub(crate) mod transactions;
mod versions;
mod zero_trust;
