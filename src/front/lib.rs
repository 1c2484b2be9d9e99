//! Client connections. Two agents on one thread, since both name the same sockets:
//!
//! - [`Take`] accepts, receives, parses, answers what concerns the connection alone (`session`, `local`), queues transactions
//!   (`transaction`), finds the group of each other command (`route`), and gathers it into that group's batches (`groups`, `gather`). It
//!   splits a command that spans groups (`span`), whose replies `Reply` joins (`merge`). A `connection` is what it holds of one connection.
//! - [`Reply`] puts what the store, the replica and `Take` answer into the order of each connection (`order`) and sends it.
//! - A command that does not fit a batch goes through the log in chunks (`upload`), and a large value comes back in pieces (`stream`).
//! - `acl` knows the user of each connection and checks its rules, and `quota` its quotas.
//! - The `hub` brings the stores' events. They wake connections that wait (`blocking`, `waiters`) and become messages (`pubsub`, `subscribers`).
//!   Later commands give way to those that wait (`fairness`).
//! - `discovery` sends Sentinel clients to a node that is ready, and `setup` spares them errors that they would not recover from.
//! - During a network partition, a connection can have its writes queued (`deferred`) and ask how stale its reads were (`staleness`).
//!
//! What flows down is a ring of [`replies::plan::Planned`]: for each connection, in its order, where its next replies will come from. What flows
//! back is numbers: how much of a connection is answered and unsent ([`replies::plan::Flow`]), which batches are settled ([`replies::plan::Settled`]).
//!
//! # Why the commands of a connection take effect in the order sent, and reads are linearizable
//!
//! Two roads lead to the store of a group. A *write batch* goes through the log; a *read batch* waits for a read index (thesis 6.4) and is then
//! answered from the own store without touching the log. On either road commands keep their order: the log applies batches of a lane
//! by their sequence, read batches are granted and answered by their id. So order can be lost only between the roads, and three rules
//! (`session`) keep it there:
//!
//! 1. A read of a connection that has an unanswered write goes with the writes, into the log. It takes effect at its place there.
//! 2. A read of a connection that has none takes a read index. The connection's earlier writes have been answered, so they are
//!    committed at or below any index that is asked for from now on, and the read sees them.
//! 3. A write that follows an unanswered read of the other road would overtake it. If that read was parsed in the same burst and has
//!    not left, it is moved into the log's batch, before the write; otherwise the connection waits until the read is answered.
//!
//! Searches have read batches of their own, which other reads may overtake. So a read waits for its connection's unanswered search.
//!
//! `TTL`, `PTTL`, `HTTL`, `HPTTL`, `XPENDING` and `XINFO` count as writes here: time passes with the log.
//!
//! By 1 and 2 a read takes effect between its arrival and its reply and after everything that was answered before it came, on any
//! connection of any node: in the log because its place is decided after it came, by the index because the leader proves its
//! leadership after it came. With the log's total order of writes that is linearizability.
//!
//! Rules 1 to 3 hold within each group. Groups share no log, so a fourth rule (`sequence`) orders the commands for different groups:
//!
//! 4. A command waits until the connection's earlier commands for other groups are answered. A command that spans groups waits for all
//!    earlier commands, and all later ones wait for it.
//!
//! The partitions of a class can share a transaction instead (`partitions`, `coordinator`), whose *lane* counts as one more group here.
//!
//! An answered command has taken effect, so the next takes effect later. The rule includes reads after reads. Suppose that a writer sets
//! `data` in one group and then `ready` in another, and that a reader pipelines `GET ready` and `GET data`. If the second read ran first,
//! the reader could see `ready` without `data`. An error is an answer too: after `-INDETERMINATE` the connection goes on, and the command
//! may still take effect later. `CLIENT ORDER RELAXED` turns rule 4 off. Each command then stays linearizable, and replies stay in order.
//!
//! A connection may ask for weaker reads (`read_mode`). The rules stay, so its commands still take effect in order. A read batch has one
//! mode, and a change of the mode waits for the connection's earlier commands.
//!
//! # Why replies cannot take all memory
//!
//! Nine bytes can ask for a megabyte. A command is handed on only when its reply has room, by an upper bound that is known before
//! (`reply_size`): within what its connection may have on its way and unsent, and within what may be made for all connections at a time.
//! Otherwise it waits where it is, and what follows it is buffered only up to a limit (`connection::backlog`). A batch is closed when the replies to it can be long, so that
//! the store makes them in turns of bounded length.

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
pub use options::Options;
pub use session::acl::commands::acl_change;
pub use session::local::cluster::show_single_master;
pub use shared::fronts::Fronts;
pub use shared::hub::{Hub, Source};
pub use shared::users::{UserSource, Users};
pub use shared::view::{Facts, Member, View};
pub use verify::Verification;
