//! The client protocol (RESP2 and RESP3), and the encodings that the front ends and the store share. A front
//! end is a thread that serves client connections. The store executes the commands from the replicated log.
//!
//! - [`command`]: command properties, and [`Op`], the opcodes that reach the store. [`table`]: the table of
//!   all commands, whose lines are in `rows`. `keys`: which arguments are keys.
//! - [`batch`]: the encoding of commands from a front end through the log to every store.
//! - [`parse`]: the command parser. [`reply`]: the reply writer. [`read`]: the reply reader.
//! - [`database`]: how keys and commands carry their database. [`rdb`]: Redis's serialization. [`support`]:
//!   what differs from Redis.
//! - [`acl`]: users, their rules and quotas.
//! - [`events`]: the published messages and key changes that go from a store to the front ends. `waiting`:
//!   notices about blocked clients.
//! - `transaction`: `WATCH` and `EXEC` in a batch. `named`: `ONCE` in a batch. `blob`: large values. `glob`:
//!   the patterns of `KEYS` and `SCAN`. `skip`: commands that replicas skip at an operator's request.

pub mod acl;
pub mod batch;
pub mod blob;
pub mod command;
pub mod coordination;
pub mod database;
pub mod deferred;
pub mod events;
pub mod glob;
pub mod manual;
pub mod named;
pub mod parse;
pub mod rdb;
pub mod read;
pub mod reply;
pub mod skip;
pub mod statistics;
pub mod support;
pub mod table;
pub mod transaction;
pub mod versions;
pub mod waiting;

pub use command::Op;
