//! A linearizability checker for recorded histories.
//!
//! A [`History`] is read by [`formats`] or written by a load generator's [`Recorder`]. [`check`] splits it by
//! key, because linearizability is local (M. Herlihy and J. Wing, "Linearizability", 1990, theorem 1). It
//! uses [`search`] to check each key against the sequential specification in `models`, and shrinks a
//! violation to its *core*, a minimal set of contradicting operations, which [`timeline`] draws.
//!
//! This module never reads a clock; the caller supplies [`Limits`].

// Input and results.
pub(crate) mod event;
pub mod formats;
pub(crate) mod recorder;
pub mod verdict;
// The sequential specification.
pub(crate) mod models;
pub(crate) mod states;
// The search.
pub(crate) mod memo;
pub mod search;
// Counterexamples.
pub(crate) mod shrink;
pub mod timeline;

pub use event::{History, Literal, Operation, Outcome, Verb};
pub use formats::{Format, FormatError};
pub use models::{InvalidOperation, Model};
pub use recorder::{HistoryWriter, Record, Recorder, WireValue};
pub use search::Limits;
pub use shrink::Counterexample;
pub use verdict::{Report, Verdict, check};

#[cfg(test)]
mod tests;
