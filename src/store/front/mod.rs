//! Client connections. Two agents on one thread, since both name the same sockets:
//!
//! - [`Take`] accepts, receives, parses, answers what concerns the connection alone (`session`, `local`), queues transactions
//!   (`transaction`), finds the group of each other command (`route`), and gathers it into that group's batches (`groups`, `gather`). It
//!   splits a command that spans groups (`span`), whose replies `Reply` joins (`merge`). A `seat` is what it holds of one connection.
//! - [`Reply`] puts what the store, the replica and `Take` answer into the order of each connection (`order`) and sends it.
//! - A command that does not fit a batch goes through the log in chunks (`upload`), and a large value comes back in pieces (`stream`).
//! - `acl` knows the user of each connection and checks its rules, and `quota` its quotas.
//! - The `hub` brings the stores' events. They wake connections that wait (`blocking`, `waiters`) and become messages (`pubsub`, `subscribers`).
//!   Later commands give way to those that wait (`fairness`).
//! - During a [`partition`], a connection can have its writes queued (`deferred`) and ask how stale its reads were (`degrade`).
//!
//! What flows down is a ring of [`plan::Planned`]: for each connection, in its order, where its next replies will come from. What flows
//! back is numbers: how much of a connection is answered and unsent ([`plan::Flow`]), which batches are settled ([`plan::Settled`]).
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
//! `TTL`, `PTTL`, `XPENDING` and `XINFO` count as writes here: time passes with the log.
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
//! (`bound`): within what its connection may have on its way and unsent, and within what may be made for all connections at a time.
//! Otherwise it waits where it is, and what follows it is buffered only up to a limit (`seat::backlog`). A batch is closed when the replies to it can be long, so that
//! the store makes them in turns of bounded length.

mod acl;
mod activity;
mod blocking;
mod bound;
mod catalogue;
mod client;
mod cluster;
mod contention;
mod deferred;
mod degrade;
pub mod exchange;
mod fairness;
mod fronts;
mod gather;
mod groups;
mod help;
mod hub;
mod info;
mod latency;
mod local;
mod merge;
mod named;
mod order;
mod outbox;
pub mod partition;
pub mod plan;
mod pubsub;
mod quota;
mod read_mode;
mod reply;
mod route;
pub mod routes;
mod scan;
mod search;
mod seat;
mod sequence;
mod session;
mod span;
mod stream;
mod subscribers;
mod take;
mod transaction;
mod upload;
mod verify;
mod view;
mod waiters;

pub use acl::{UserSource, Users};
pub use bound::Extent;
pub use fronts::Fronts;
pub use gather::Lingering;
pub use hub::{Hub, Source};
pub use reply::Reply;
pub use take::{Take, TakePorts};
pub use verify::Verification;
pub use view::{Facts, Member, View};

use crate::resp::parse::Limits;
use quorate_core::limits::BATCH_BYTES_MAX;
use std::time::Duration;

/// What the client port may use. Each limit has its own error, or holds the client back by not reading from it.
#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port`, or a path (Unix socket).
    pub address: String,
    /// The password of the user `default`; none for an open port.
    pub password: Option<String>,
    /// Of one command. Passing them costs the connection, as in Redis: the stream has lost its place.
    pub limits: Limits,
    /// Most connections; the next gets `-ERR max number of clients reached`.
    pub connections_max: usize,
    /// Most unanswered commands of a connection; it is not read from while it has more (and the client's writes wait).
    pub pipeline_max: u64,
    /// Most commands of a connection in one turn, so that a busy one does not starve the others.
    pub burst_commands_max: usize,
    /// A batch is closed when it has so many bytes. One command may be longer.
    pub batch_bytes_max: usize,
    /// Most bytes of batches that are not answered; beyond it commands get `-OVERLOADED`.
    pub pending_bytes_max: u64,
    /// Most bytes of unfinished commands of all connections; the command that passes it gets `-OVERLOADED`, and its connection is
    /// closed, for the rest of the command could not be told from the next.
    pub partial_bytes_max: usize,
    /// Most bytes of replies of a connection that are made and unsent, or on their way: a command whose reply may not fit waits, and
    /// the connection is not read from meanwhile. A connection with nothing on its way may always have one command.
    pub unsent_bytes_max: u64,
    /// Most unsent bytes of all connections; while there are more, those that have a share wait, and are closed after a second in
    /// which they take none.
    pub unsent_bytes_total_max: u64,
    /// Most bytes of commands buffered for a connection that writes on without reading its replies (`seat::backlog`).
    pub backlog_bytes_max: usize,
    /// The limit on the bytes of such commands over all connections.
    pub backlog_bytes_total_max: usize,
    /// A connection that must wait because of its unsent replies, and takes none of them for so long, is closed.
    pub stall_max: Duration,
    /// A subscriber is disconnected when a message would take its unread bytes above this.
    pub subscriber_bytes_max: u64,
    /// The first value of `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// Reads go the way of writes, so that every replica answers them. With [`Take::routing`], each group decides this itself.
    pub reads_in_log: bool,
}

impl Options {
    /// Limits for a node of modest memory, without a password.
    pub fn at(address: &str) -> Options {
        Options {
            address: address.to_string(),
            password: None,
            limits: Limits { args_max: 1 << 16, bulk_bytes_max: 8 << 20, command_bytes_max: 16 << 20 },
            connections_max: 10_000,
            pipeline_max: 64 * 1024,
            burst_commands_max: 1024,
            batch_bytes_max: 256 << 10,
            pending_bytes_max: 64 << 20,
            partial_bytes_max: 64 << 20,
            unsent_bytes_max: 32 << 20,
            unsent_bytes_total_max: 128 << 20,
            backlog_bytes_max: 64 << 20,
            backlog_bytes_total_max: 256 << 20,
            stall_max: Duration::from_secs(30),
            subscriber_bytes_max: 32 << 20,
            notify_keyspace_events: String::new(),
            reads_in_log: false,
        }
    }

    /// Reduces the node-wide memory limits to the share of one shard. A share still holds what a single connection may use.
    fn divide(&mut self, shards: usize) {
        let share = |whole: usize, min: usize| (whole / shards).max(min.min(whole));
        self.pending_bytes_max = share(self.pending_bytes_max as usize, 2 * BATCH_BYTES_MAX) as u64;
        self.partial_bytes_max = share(self.partial_bytes_max, 2 * self.limits.command_bytes_max);
        self.unsent_bytes_total_max =
            share(self.unsent_bytes_total_max as usize, self.unsent_bytes_max as usize) as u64;
        self.backlog_bytes_total_max = share(self.backlog_bytes_total_max, self.backlog_bytes_max);
    }
}

#[cfg(test)]
mod agent_tests;
