//! The client protocol: RESP2 and RESP3.
//!
//! - [`command`]: command properties, and [`Op`], the opcodes that reach the store. [`table`]: the table of
//!   all commands, whose lines are in `rows`. `keys`: which arguments are keys.
//! - [`batch`]: the encoding of commands from a front end through the log to every store.
//! - [`parse`]: the command parser. [`reply`]: the reply writer. [`read`]: the reply reader.
//! - [`acl`]: users, their rules and quotas.
//! - [`events`]: the messages and changes of keys that go from a store to the front ends. `waiting`: who is blocked.
//! - `transaction`: `WATCH` and `EXEC` in a batch. `named`: `ONCE` in a batch. `blob`: large values.
//!   `glob`: the patterns of `KEYS` and `SCAN`. `skip`: commands that an operator has replicas skip.

pub mod acl;
pub mod batch;
pub(crate) mod blob;
pub mod command;
pub mod deferred;
mod define;
pub mod events;
pub(crate) mod glob;
pub(crate) mod keys;
pub(crate) mod named;
pub mod parse;
pub mod read;
pub mod reply;
mod rows;
#[doc(hidden)]
pub mod skip;
pub mod table;
pub(crate) mod transaction;
pub(crate) mod versions;
pub(crate) mod waiting;

pub use command::Op;
