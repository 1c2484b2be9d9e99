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

/// The settings and limits of the client port. Each limit either has its own error, or applies backpressure
/// by not reading from the client.
#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port`, or a path (Unix socket).
    pub address: String,
    /// The port for Redis Cluster clients, on the host of `address`.
    pub cluster_port: Option<u16>,
    /// The password of the user `default`; none for an open port.
    pub password: Option<String>,
    /// Who may log in as a user without a password.
    pub passwordless: Passwordless,
    /// The size limits of one command. As in Redis, exceeding them closes the connection, because the start
    /// of the next command is unknown.
    pub limits: Limits,
    /// The maximum number of connections. The next one gets `-ERR max number of clients reached`.
    pub connections_max: usize,
    /// The maximum number of unanswered commands of a connection. While it has more, it is not read from, so
    /// the client's writes wait.
    pub pipeline_max: u64,
    /// The maximum number of commands of a connection in one turn, so that a busy connection does not starve
    /// the others.
    pub turn_commands_max: usize,
    /// A batch is closed when it has this many bytes. One command may be longer.
    pub batch_bytes_max: usize,
    /// The maximum bytes of unanswered batches. Beyond it, commands get `-OVERLOADED`.
    pub pending_bytes_max: u64,
    /// The maximum bytes of partly received commands over all connections. The command that exceeds it gets
    /// `-OVERLOADED`. Its connection is closed, because the rest of the command could not be distinguished
    /// from the next one.
    pub partial_bytes_max: usize,
    /// The maximum bytes of a connection's replies that are unsent or still expected. A command whose reply
    /// may not fit waits, and the connection is not read from meanwhile. A connection with no outstanding
    /// replies may always submit one command.
    pub unsent_bytes_max: u64,
    /// The maximum unsent bytes over all connections. While it is exceeded, connections with unsent replies
    /// wait, and are closed after a second in which they read none.
    pub unsent_bytes_total_max: u64,
    /// The maximum bytes of commands buffered for a connection that keeps writing without reading its
    /// replies.
    pub backlog_bytes_max: usize,
    /// The limit on the bytes of such commands over all connections.
    pub backlog_bytes_total_max: usize,
    /// A connection that must wait because of its unsent replies, and reads none of them for this long, is
    /// closed.
    pub stall_max: Duration,
    /// A subscriber is disconnected when a message would take its unread bytes above this.
    pub subscriber_bytes_max: u64,
    /// The initial value of `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// Reads go through the log like writes, so that every replica answers them. With `Take::routing`, each
    /// group decides this itself.
    pub reads_in_log: bool,
    /// `CLUSTER` names one master for all partitions.
    pub single_master: bool,
    /// Further service names for Sentinel clients, each with its class.
    pub sentinel_names: Vec<(String, String)>,
}

impl Options {
    /// Limits for a node of modest memory, without a password.
    pub fn at(address: &str) -> Options {
        Options {
            address: address.to_string(),
            cluster_port: None,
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
