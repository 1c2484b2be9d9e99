//! Tests of the store as a whole.

mod conversations;
mod memory;
mod properties;
mod ranges;
mod replies;
mod support;
mod transactions;
