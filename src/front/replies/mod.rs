//! Turns the results of batches into each connection's replies, in the order of its commands.

pub(crate) mod merge;
pub(crate) mod order;
pub(crate) mod outbox;
pub mod plan;
pub(crate) mod receivers;
pub(crate) mod scan;
pub(crate) mod stream;
mod tally;

pub use tally::NativeTally;
