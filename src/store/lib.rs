//! The context store: the Redis keyspace as a deterministic state machine. It uses no clock, file or socket.
//!
//! - [`Keyspace`] implements `quorate_core::machine::StateMachine`. [`Store`] is an applier with that machine.
//! - `execute` dispatches a command to `strings`, `keys`, `expiry`, `hashes`, `scan` or `transaction`.
//! - `collection`: the paged trees of large hashes and of `lists`, `sets` and `sorted_sets`.
//! - `streams`: streams and consumer groups. `channels`: `PUBLISH`.
//! - `versions`: histories of named versions, ordered by version vectors.
//! - `json`: JSON documents. `scripts`: Lua scripts.
//! - `acl`: users, and their rules within a command. `quota`: a user's memory quota.
//! - `named`: commands that run at most once, and their records. `deferred`: the writes that a node has queued.
//! - `blob`: large values, in chunks. `upload`: commands that do not fit a log entry.
//! - `model`: rounds of vectors, their robust aggregation, and parameters.
//! - [`crdt`]: the replicated data types of an eventual class.
//! - `search`: indexes over hashes and JSON documents. `containment`: recovery from their panics.
//! - `watches`: the keys that connections watch. `floats`: the arithmetic of `INCRBYFLOAT`. `work`: the work limit of an entry.
//! - `table`: all records, in buckets. `record`, `fields`: one record. `deadlines`: expiry. `timers`: the models that have work due.
//!   `graveyard`: deferred freeing. `warm`: prefetching. `locator`: repeated access to one record. `memory`: the memory limit.
//! - [`routing`]: the catalog of groups and the fences around the keys of other groups.
//! - [`audit`]: the audit trail, and the register that nodes share for healing.
//! - `merkle`: the digest. `format`, `saving`, `load`: snapshots. [`inspect`] checks one offline; [`ranges`] and [`gather`] transfer one;
//!   [`pieces`] cuts one into records.

pub mod audit;
pub mod client;
pub mod crdt;
pub mod front;
pub mod resp;

mod acl;
mod bits;
mod blob;
mod bucket;
#[cfg(feature = "canaries")]
mod canary;
mod channels;
mod collection;
mod containment;
mod deadlines;
pub mod deferred;
mod digesting;
mod error;
mod execute;
mod expiry;
mod export;
mod extents;
mod fields;
mod floats;
mod format;
pub mod gather;
mod graveyard;
mod hashes;
pub mod import;
pub mod inspect;
mod json;
mod keys;
mod keyspace;
mod lists;
mod load;
mod locator;
mod memory;
mod merkle;
mod model;
mod named;
mod numbers;
pub mod pieces;
mod quota;
pub mod ranges;
mod record;
mod reply;
pub mod routing;
mod saving;
mod scan;
mod scripts;
mod search;
mod sets;
mod sorted_sets;
mod state;
mod store;
mod streams;
mod strings;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod transaction;
#[cfg(test)]
mod transcript;
mod upload;
mod versions;
mod warm;
mod watches;
mod work;

pub use containment::is_panic_contained;
pub use error::CommandError;
pub use export::ExportStep;
pub use extents::Extent;
pub use format::{Header, id_of};
pub use keyspace::Keyspace;
pub use load::Damage;
pub use quorate_core::machine::{Admission, Replies, Sessions};
pub use search::{BatchKind, Prepared};
pub use store::{BUCKET_BITS, Loading, Options, Store};
pub use table::HashKey;
