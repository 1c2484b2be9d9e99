//! Executes commands on a `State`. The parts call each other: a script or a transaction runs commands, and a command updates indexes.
//!
//! - `execute` dispatches a command. `work` and `memory` are its limits, and `reply` takes its result.
//! - `keys`, `expiry`, `scan`: commands on keys of any type. `types`: the commands of each type.
//! - `search`: indexes and queries. `scripts`: Lua. `transaction`: `WATCH` and `EXEC`. `channels`: `PUBLISH`.
//! - `dump`: Redis's serialization. `eviction`: a class as a cache. `statistics`: the counts of `INFO`.
//! - `upload`: commands that do not fit a log entry. `system`: commands on the records that clients do not see.
//! - `syntax`: the grammar of searches and JSON paths at each feature level.

pub(crate) mod atomic;
#[cfg(feature = "canaries")]
pub(crate) mod canary;
pub(crate) mod carry;
pub(crate) mod channels;
pub(crate) mod dump;
pub(crate) mod eviction;
pub(crate) mod execute;
pub(crate) mod expiry;
pub(crate) mod keys;
pub(crate) mod memory;
pub(crate) mod prefetch;
pub(crate) mod reply;
pub(crate) mod resize;
pub(crate) mod scan;
pub(crate) mod scripts;
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod statistics;
pub(crate) mod syntax;
pub mod system;
pub(crate) mod transaction;
pub mod types;
pub(crate) mod upload;
pub(crate) mod work;
