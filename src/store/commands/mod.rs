//! Executes commands on a `State`. Each layer imports only from the earlier ones:
//!
//! 1. `reply`, `statistics`, `syntax`: a command's result, the counts of `INFO`, and the grammar of each feature level.
//! 2. `views`: reads large values, hashes and JSON documents.
//! 3. `indexes`: the search indexes, and the queries on them.
//! 4. `state`: the records, and the context of the running entry. `work` limits what an entry may do with them.
//! 5. `types`: the commands of each data type.
//! 6. `system`: commands on the records that clients do not see. `search`: `FT.*`. `scripts`: Lua.
//! 7. `resize`: copies a group's keys and hidden records to other groups.
//! 8. `execute`: dispatches a command, and runs transactions.
//!
//! `tests/tidy/layers.rs` enforces this.

#[cfg(feature = "canaries")]
pub(crate) mod canary;
pub(crate) mod execute;
#[allow(clippy::cast_enum_truncation, reason = "no search command shares its opcode")]
pub(crate) mod indexes;
pub(crate) mod reply;
pub(crate) mod resize;
pub(crate) mod scripts;
#[allow(clippy::cast_enum_truncation, reason = "no search command shares its opcode")]
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod statistics;
pub(crate) mod syntax;
pub mod system;
pub(crate) mod types;
pub(crate) mod views;
pub(crate) mod work;
