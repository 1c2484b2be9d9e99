//! The resolved configuration of a node, with the settings that may differ from node to node. Every value is
//! present and validated. [`super::knobs`] documents each setting with its unit, its default and its cost.

pub use quorate_consensus::ProtocolKind;

use super::cluster::Cluster;
use super::cores::Cores;
use quorate_core::base::NodeId;
use quorate_core::wire::members::MemberId;
use std::path::PathBuf;
use std::time::Duration;

/// A complete, validated configuration.
///
/// Invariants: `cluster` has a member `node.id`, and `raft.heartbeat < raft.election_min / 2`. No client port
/// is open to other hosts without a password, unless `client.insecure` is set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resolved {
    /// `[cluster]`
    pub cluster: Cluster,
    /// `[node]`
    pub node: Node,
    /// `[client]`
    pub client: Client,
    /// `[peer]`
    pub peer: Peer,
    /// `[admin]`
    pub admin: Admin,
    /// `[tls]`; `None` if the client and admin ports are plaintext.
    pub tls: Option<super::Tls>,
    /// `[group]`
    pub group: Group,
    /// `[raft]`
    pub raft: Raft,
    /// `[log]`
    pub log: Log,
    /// `[store]`
    pub store: Store,
    /// `[times]`
    pub times: Times,
    /// `[placement]`
    pub placement: Placement,
    /// `[io]`
    pub io: Io,
    /// `detection.detector`: the name of a detector, or `off`.
    pub detector: &'static str,
    /// `[healing]`
    pub healing: super::Healing,
    /// `[adapt]`
    pub adapt: super::Adapt,
    /// `[log_lines]`
    pub log_lines: LogLines,
    /// The settings that are not left to their defaults, for diagnostics and backups.
    pub explicit_settings: ExplicitSettings,
    /// The settings that a continuous backup records, so that a restore can derive the first state of each
    /// group.
    pub genesis: super::Genesis,
}

/// Keys with their values as written. The value of a secret is `(hidden)`.
pub type ExplicitSettings = Vec<(String, String)>;

impl Resolved {
    /// This node's full id in the cluster. `node.id` holds only its position, from 1 to 63.
    pub fn member_id(&self) -> MemberId {
        MemberId::at(self.node.id, self.cluster.joined_generation).expect("checked when resolved")
    }
    /// This node as the others know it.
    pub fn own_member(&self) -> &super::cluster::Member {
        self.cluster.member(self.node.id).expect("checked when resolved")
    }
}

/// `[node]`: which member this process is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// This node's position, which equals its id unless that is above 63 (`Resolved::member_id`).
    pub id: NodeId,
    /// The data directory, with the superblock, log and snapshots.
    pub dir: PathBuf,
    /// The file with the static private key: 64 hexadecimal digits, mode 0600.
    pub key_file: PathBuf,
    /// For a node that joined later: the file with the chain of epoch certificates that it starts from.
    pub charter_file: PathBuf,
    /// Whether a node that has lost its data may replace itself in the cluster.
    pub rejoin: bool,
}

/// `[client]`: the port for Redis clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    /// `host:port` or the path of a Unix socket.
    pub listen: String,
    /// The password that AUTH and HELLO require, if any.
    pub password: Option<Password>,
    /// Allows a port that other hosts can reach without a password.
    pub insecure: bool,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// The maximum size of one argument.
    pub bulk_bytes_max: usize,
    /// The maximum number of arguments in one command.
    pub arguments_max: usize,
    /// The maximum number of one connection's commands that wait for a reply. Further commands are left
    /// unread.
    pub pipeline_max: usize,
    /// The maximum bytes of replies that a connection may leave unread before the node stops reading from it.
    /// If it then reads nothing for 30 s, it is closed.
    pub output_bytes_max: usize,
    /// The maximum bytes of messages that a subscriber may leave unread before it is disconnected.
    pub subscriber_bytes_max: usize,
    /// The maximum bytes of writes that the node queues while it has no quorum.
    pub deferred_bytes_max: usize,
    /// The flags of Redis's `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// The maximum bytes of commands buffered for one connection that does not read its replies.
    pub input_bytes_max: usize,
    /// The limit on the bytes of such commands over all connections.
    pub input_bytes_total_max: usize,
    /// The maximum bytes of commands that wait for a reply, over all connections.
    pub pending_bytes_max: usize,
    /// The size at which a batch of commands is closed. With 0, each command is a batch.
    pub batch_bytes_max: usize,
    /// The port for Redis Cluster clients, on the host of `listen`.
    pub cluster_port: Option<u16>,
    /// Whether `CLUSTER` names one node as the master of all partitions.
    pub single_master: bool,
    /// Further service names for Sentinel clients, each with its class.
    pub sentinel_names: Vec<(String, String)>,
}

impl Client {
    /// The address of the cluster port, if there is one.
    pub fn cluster_listen(&self) -> Option<String> {
        Some(format!("{}:{}", self.listen.rsplit_once(':')?.0, self.cluster_port?))
    }
}

/// The cluster port of a new node with this client port. It stays below the ports that Linux gives to outgoing
/// connections, one of which could otherwise take it while the node is down.
pub fn default_cluster_port(client_port: u16) -> u16 {
    const DISTANCE: u16 = 10_000;
    const EPHEMERAL_FIRST: u16 = 32_768;
    if client_port < EPHEMERAL_FIRST - DISTANCE { client_port + DISTANCE } else { client_port - DISTANCE }
}

/// A password that never appears in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

/// `[peer]`: the port for other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// `host:port` or the path of a Unix socket.
    pub listen: String,
    /// Encrypt frames, besides authenticating them.
    pub encrypt: bool,
    /// The maximum bytes queued for one peer.
    pub queue_bytes_max: usize,
    /// The initial delay before reconnecting.
    pub reconnect_min: Duration,
    /// The maximum delay before reconnecting.
    pub reconnect_max: Duration,
    /// The age at which a connection's keys are renewed.
    pub rekey_after: Duration,
    /// The bytes after which a connection's keys are renewed.
    pub rekey_bytes: u64,
}

/// `[admin]`: the admin endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admin {
    /// `host:port`. Port 0 picks any free port.
    pub listen: String,
    /// The file with the token that changes require, mode 0600.
    pub token_file: PathBuf,
    /// The file with a token that allows only reads, mode 0600.
    pub read_token_file: Option<PathBuf>,
    /// Whether reads need no token.
    pub open_reads: bool,
    /// Further names under which browsers may reach the endpoint.
    pub host_names: Vec<String>,
}

/// `[group]`: the default class's protocol, and the settings of consensus groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The consensus protocol that the group runs.
    pub protocol: ProtocolKind,
    /// A client gets a reply only after `f + 1` replicas have produced it.
    pub verify: bool,
    /// f: how many members of a PBFT group may be Byzantine.
    pub faulty: usize,
    /// A PBFT primary signs its pre-prepares.
    pub sign_pre_prepares: bool,
    /// With at least this many members, PBFT's votes go through the primary.
    pub collect_from: usize,
    /// A value that all PBFT replicas have accepted is decided without commits.
    pub fast_path: bool,
    /// How far a primary's timestamps may be ahead of the local wall clock.
    pub clock_skew_max: Duration,
    /// By how many percent the rates of monotonic clocks may differ.
    pub clock_drift_percent: u8,
    /// Whether reads that ask for it may rely on a leader lease.
    pub lease_reads: bool,
    /// How long a request may wait for execution before the primary is suspected.
    pub request_timeout: Duration,
    /// Native clients read without going through the log, and all commands wait for a full quorum of replies.
    /// Requires `verify`.
    pub fast_reads: bool,
    /// How native clients authenticate their batches.
    pub client_auth: ClientAuth,
}

/// How native clients authenticate their batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    /// The client signs each batch.
    Sign,
    /// The client sends one MAC per replica.
    Mac,
}

/// `[raft]`: the parameters of a Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raft {
    /// The minimum election timeout.
    pub election_min: Duration,
    /// The maximum election timeout. Each timeout is drawn between the two.
    pub election_max: Duration,
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The maximum number of entries (each a batch) in one append.
    pub max_log_entries_per_append: usize,
    /// The maximum size of the bodies in one append, not counting the first entry.
    pub append_bytes_max: usize,
    /// The maximum number of appends in flight to one follower.
    pub window_appends: usize,
    /// The maximum bytes in flight to one follower.
    pub window_bytes: usize,
    /// The maximum bytes of entries that are appended but not committed. Further writes get `-OVERLOADED`.
    pub uncommitted_bytes_max: usize,
    /// The size of the in-memory cache of recent entries. Older ones are read from disk.
    pub tail_bytes: usize,
    /// A snapshot is taken after this many entries have been applied since the last.
    pub snapshot_threshold: u64,
    /// A snapshot is also taken after this many bytes of commands.
    pub snapshot_threshold_bytes: u64,
    /// How many entries below a snapshot stay in the log for slightly lagging followers.
    pub snapshot_keep: u64,
    /// The chunk size of snapshot transfers.
    pub snapshot_piece_bytes: usize,
    /// The rate limit for snapshots, in bytes per second.
    pub snapshot_bytes_per_s: u64,
}

/// `[log]`: the write-ahead log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Log {
    /// Size of a segment file.
    pub segment_bytes: u64,
    /// When a write counts as stored.
    pub durability: Durability,
    /// Time added to every durable write, to imitate a slower disk.
    pub flush_delay: Duration,
}

/// When a write counts as stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// When a quorum has it on stable storage.
    QuorumSync,
    /// When a quorum has it in memory. A crash may then lose acknowledged writes.
    None,
}

impl Durability {
    /// The value as it is written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Durability::QuorumSync => "quorum-sync",
            Durability::None => "none",
        }
    }
}

/// `[store]`: the key-value store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    /// The limit on the logical size of keys and values. A write that would exceed it gets `-OOM`. 0 means no
    /// limit.
    pub maxmemory: u64,
    /// How often replicas compare their states; zero for never.
    pub compare_interval: Duration,
    /// How often the node verifies its files; zero for never.
    pub scrub_interval: Duration,
    /// The memory for cached long values.
    pub cache_bytes: u64,
    /// The memory for all data, including the cache.
    pub ram_bytes: u64,
}

impl Store {
    /// `maxmemory` in whole MiB, as the entries of a PBFT group carry it.
    pub(crate) fn mib_max(&self) -> u32 {
        u32::try_from(self.maxmemory.div_ceil(1 << 20)).expect("the largest is 2^44 bytes")
    }
}

/// `[times]`: how long a client's command may wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Times {
    /// How long a command that was not appended waits for a leader before `-CLUSTERDOWN`.
    pub write_wait: Duration,
    /// How long a command that may have been appended waits before `-INDETERMINATE`.
    pub answer_within: Duration,
    /// How long a graceful shutdown may take before the remaining commands get errors.
    pub drain_within: Duration,
    /// The longer defaults of `write_wait` and `answer_within`, in that order, for an asynchronous protocol.
    /// Each is `None` if its setting was set explicitly.
    pub asynchronous: [Option<Duration>; 2],
}

impl Times {
    /// `write_wait` and `answer_within` for a protocol with these capabilities.
    pub fn waits(&self, capabilities: quorate_consensus::Capabilities) -> (Duration, Duration) {
        let [write_wait, answer_within] =
            self.asynchronous.map(|wait| wait.filter(|_| capabilities.is_asynchronous()));
        (write_wait.unwrap_or(self.write_wait), answer_within.unwrap_or(self.answer_within))
    }
    /// The longest `answer_within` of any protocol.
    pub fn answer_within_max(&self) -> Duration {
        self.answer_within.max(self.asynchronous[1].unwrap_or_default())
    }
}

/// `[placement]`: which cores the node uses, and how.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// Threads of the data plane.
    pub cores: Cores,
    /// The core of the first thread when pinned; the others follow it.
    pub first_core: usize,
    /// The CPU of each thread. Unless it is empty, it replaces `first_core`.
    pub cpus: Vec<usize>,
    /// Pins each thread to its core. Skipped with a warning if the machine has too few cores.
    pub pin: bool,
    /// Busy-polls instead of sleeping. This lowers latency, but each thread uses a whole core.
    pub spin: bool,
}

/// `[io]`: which features of io_uring are used.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Io {
    /// The kernel interface for I/O.
    pub backend: Backend,
    /// Let one receive fill several buffers, where the kernel can.
    pub receive_bundles: bool,
    /// Microseconds of NAPI busy polling before a thread sleeps; 0 for none.
    pub busy_poll_us: u32,
    /// A kernel thread takes each ring's submissions.
    pub sqpoll: bool,
    /// The smallest send that is not copied; 0 to copy all.
    pub zero_copy_bytes_min: usize,
}

/// The kernel interface for I/O.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Backend {
    /// io_uring, or epoll where that is refused.
    #[default]
    Auto,
    /// io_uring, or an error where that is refused.
    Uring,
    /// epoll, with threads for file I/O.
    Epoll,
}

impl Backend {
    /// Parses a value of `io.backend`. An unknown name means `Auto`.
    pub(crate) fn named(name: &str) -> Backend {
        match name {
            "uring" => Backend::Uring,
            "epoll" => Backend::Epoll,
            _ => Backend::Auto,
        }
    }
}

/// `[log_lines]`: the diagnostic output on stderr.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLines {
    /// The format of log lines.
    pub format: LineFormat,
    /// The name of the lowest severity that is printed.
    pub level: &'static str,
}

/// The format of a log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line, for log collectors.
    Json,
}
