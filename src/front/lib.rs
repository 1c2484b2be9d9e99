//! The front end, which serves client connections. A node runs one or several. Each is two agents on one thread, which share its sockets:
//!
//! - [`Take`] accepts connections and parses their commands. It answers local commands, and adds the others to the batch of their group
//!   (`session`, `batching`). It splits a command that spans groups, and sends a large one through the log in chunks.
//! - [`Reply`] puts the replies into the order of each connection, and sends them (`replies`).
//!
//! `Take` tells `Reply` where each connection's next replies will come from ([`replies::plan::Planned`]). `Reply` reports how much of a
//! connection is answered and unsent ([`replies::plan::Flow`]), and which batches are complete ([`replies::plan::Settled`]).
//!
//! [`exchange`] carries batches to the replicas and outcomes back. `coordinator` runs commands across partitions, and [`shared`] holds what
//! all front ends of a node use: routes, users, and the events that wake blocked clients and subscribers.
//!
//! # Why commands take effect in the order sent, and reads are linearizable
//!
//! There are two paths to a group's store. A *write batch* goes through the log. A *read batch* waits for a read index (Raft thesis, 6.4),
//! and is then answered by the local store. Each path keeps the order of its batches. Three rules keep it between the paths:
//!
//! 1. If a connection has an unanswered write, its read goes through the log too, and takes effect at its position there.
//! 2. Otherwise the read takes a read index. The connection's earlier writes are committed at or below that index, so the read sees them.
//! 3. A write would overtake an unanswered read of a read batch. If that read has not been submitted yet, it moves into the write batch,
//!    before the write. Otherwise the connection waits for the read's reply.
//!
//! Searches have read batches of their own, which other reads may overtake. So a read waits for its connection's unanswered search.
//! While the node has cold values, each connection has read batches of its own, one at a time, which overtake those that wait for the disk.
//! `TTL`, `PTTL`, `HTTL`, `HPTTL`, `XPENDING` with a range and `XINFO CONSUMERS` count as writes here,
//! because the store's time advances with the log.
//!
//! By rules 1 and 2, a read sees every write that was answered before the read arrived, on any connection of any node. Its position in the
//! log is decided after it arrives, and so is its read index. With the log's total order of writes, that is linearizability.
//!
//! Those rules hold within a group. Groups share no log, so a fourth rule (`batching::sequence`) orders commands for different groups:
//!
//! 4. A command waits until the connection's earlier commands for other groups are answered. A command that spans groups waits for all
//!    earlier commands, and all later ones wait for it.
//!
//! Commands for the partitions of one class can share a transaction instead. The class then counts as one more group.
//!
//! Rule 4 also orders reads after reads. Suppose that a writer sets `data` in one group and then `ready` in another, and that a reader
//! pipelines `GET ready` and `GET data`. If the second read ran first, the reader could see `ready` without `data`. An error is an answer
//! too: after `-INDETERMINATE` the connection goes on, and the command may still take effect later. `CLIENT ORDER RELAXED` turns rule 4
//! off. Each command then stays linearizable, and replies stay in order.
//!
//! The rules also hold for weaker read modes. A read batch has one mode, and a change of mode waits for the connection's earlier commands.
//!
//! # Why replies cannot take all memory
//!
//! A command of nine bytes can ask for a megabyte. So an upper bound on its reply (`batching::reply_size`) must fit the connection's limit
//! and the node's before it is submitted. Otherwise it waits, and the input behind it is buffered only up to a limit. A batch is closed
//! early when its replies can be long, which bounds the store's turns.

mod agents;
mod arguments;
mod batching;
mod coordinator;
pub mod exchange;
pub mod native;
mod options;
mod outcome;
pub mod replies;
mod session;
pub mod shared;
mod verify;

pub use agents::reply::Reply;
pub use agents::take::{Take, TakePorts};
pub use batching::gather::{Batcher, Lingering};
pub use batching::reply_size::Extent;
pub use coordinator::offline::{Settlement, settle_offline};
pub use options::{Options, Passwordless};
pub use session::acl::commands::acl_change;
pub use shared::front_ends::FrontEnds;
pub use shared::hub::{Hub, Source};
pub use shared::storage::{StorageFigures, StorageSource};
pub use shared::users::{UserSource, Users};
pub use shared::view::{Facts, Member, View};
pub use verify::Verification;
