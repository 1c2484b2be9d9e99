//! The limits and timeouts of a front end.

use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_resp::parse::Limits;
use std::time::Duration;

/// Who may log in as a user that has no password, apart from a client whose certificate names that user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Passwordless {
    /// The port is reachable only from this machine, or the operator has opened it.
    Anyone,
    /// Only connections from loopback, as in Redis's protected mode.
    Loopback,
    /// Every connection has shown a certificate, which is enough for the user `default`. Other users are as with `Loopback`.
    CertifiedAsDefault,
}

/// What the client port may use. Each limit has its own error, or holds the client back by not reading from it.
#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port`, or a path (Unix socket).
    pub address: String,
    /// The password of the user `default`; none for an open port.
    pub password: Option<String>,
    /// Who may log in as a user without a password.
    pub passwordless: Passwordless,
    /// Of one command. Passing them costs the connection, as in Redis: the stream has lost its place.
    pub limits: Limits,
    /// Most connections; the next gets `-ERR max number of clients reached`.
    pub connections_max: usize,
    /// Most unanswered commands of a connection; it is not read from while it has more (and the client's writes wait).
    pub pipeline_max: u64,
    /// Most commands of a connection in one turn, so that a busy one does not starve the others.
    pub turn_commands_max: usize,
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
    /// Most bytes of commands buffered for a connection that writes on without reading its replies (`conn_id::backlog`).
    pub backlog_bytes_max: usize,
    /// The limit on the bytes of such commands over all connections.
    pub backlog_bytes_total_max: usize,
    /// A connection that must wait because of its unsent replies, and takes none of them for so long, is closed.
    pub stall_max: Duration,
    /// A subscriber is disconnected when a message would take its unread bytes above this.
    pub subscriber_bytes_max: u64,
    /// The first value of `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// Reads go the way of writes, so that every replica answers them. With `Take::routing`, each group decides this itself.
    pub reads_in_log: bool,
    /// `CLUSTER` names one master for all partitions. Every node answers `DBSIZE`, `KEYS` and `SCAN` for the whole cluster, and cannot
    /// tell whether its client also asks the other masters.
    pub single_master: bool,
    /// Further service names for Sentinel clients, each with its class.
    pub sentinel_names: Vec<(String, String)>,
}

impl Options {
    /// Limits for a node of modest memory, without a password.
    pub fn at(address: &str) -> Options {
        Options {
            address: address.to_string(),
            password: None,
            passwordless: Passwordless::Anyone,
            limits: Limits { args_max: 1 << 16, bulk_bytes_max: 8 << 20, command_bytes_max: 16 << 20 },
            connections_max: 10_000,
            pipeline_max: 64 * 1024,
            turn_commands_max: 1024,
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
            single_master: false,
            sentinel_names: Vec::new(),
        }
    }

    /// Reduces the node-wide memory limits to the share of one shard. A share still holds what a single connection may use.
    pub(crate) fn divide(&mut self, shards: usize) {
        let share = |whole: usize, min: usize| (whole / shards).max(min.min(whole));
        self.pending_bytes_max = share(self.pending_bytes_max as usize, 2 * BATCH_BYTES_MAX) as u64;
        self.partial_bytes_max = share(self.partial_bytes_max, 2 * self.limits.command_bytes_max);
        self.unsent_bytes_total_max =
            share(self.unsent_bytes_total_max as usize, self.unsent_bytes_max as usize) as u64;
        self.backlog_bytes_total_max = share(self.backlog_bytes_total_max, self.backlog_bytes_max);
    }
}
