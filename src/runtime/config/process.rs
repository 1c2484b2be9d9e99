//! What may differ from node to node: resolved, checked, every value present. The doc of each knob is in [`super::knobs`], with its
//! unit, its default and what it costs.

pub use quorate_consensus::ProtocolKind;

use super::cluster::Cluster;
use super::cores::Cores;
use quorate_core::base::NodeId;
use quorate_core::wire::members::MemberId;
use std::path::PathBuf;
use std::time::Duration;

/// A whole, checked configuration. Invariants: `cluster` has a member `node.id`; `raft.heartbeat < raft.election_min / 2`; no client
/// port is open to others without a password unless `client.insecure`.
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
    /// What a continuous backup records, so that a restore can derive the first state of each group.
    pub genesis: super::Genesis,
}

/// Keys with their values as written. The value of a secret is `(hidden)`.
pub type ExplicitSettings = Vec<(String, String)>;

impl Resolved {
    /// This node's id in the cluster, of which `node.id` is the position.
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
    /// Superblock, log and snapshots live here.
    pub dir: PathBuf,
    /// The static private key, 64 hexadecimal digits, mode 0600.
    pub key_file: PathBuf,
    /// Of a node that came later: what it begins with.
    pub charter_file: PathBuf,
    /// Whether a node that has lost its data may replace itself in the cluster.
    pub rejoin: bool,
}

/// `[client]`: the port for Redis clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    /// `host:port` or the path of a Unix socket.
    pub listen: String,
    /// Asked for by AUTH and HELLO when present.
    pub password: Option<Password>,
    /// An open port without a password is wanted.
    pub insecure: bool,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// Most bytes of one argument.
    pub bulk_bytes_max: usize,
    /// Most arguments of one command.
    pub arguments_max: usize,
    /// Most commands of one connection that wait for an answer; more are left unread.
    pub pipeline_max: usize,
    /// Most bytes of answers that one connection leaves unread before it is no longer read from. One that then takes nothing
    /// for 30 s is closed.
    pub output_bytes_max: usize,
    /// Most bytes of messages that a subscriber leaves unread before it is disconnected.
    pub subscriber_bytes_max: usize,
    /// Most bytes of writes that the node queues while it has no quorum.
    pub deferred_bytes_max: usize,
    /// The flags of Redis's `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// Most bytes of commands buffered for one connection that does not read its replies.
    pub input_bytes_max: usize,
    /// The limit on the bytes of such commands over all connections.
    pub input_bytes_total_max: usize,
    /// Most bytes of commands of all connections that wait for an answer.
    pub pending_bytes_max: usize,
    /// The size at which a batch of commands is closed. With 0, each command is a batch.
    pub batch_bytes_max: usize,
    /// Whether `CLUSTER` names one node as the master of all partitions.
    pub single_master: bool,
    /// Further service names for Sentinel clients, each with its class.
    pub sentinel_names: Vec<(String, String)>,
}

/// A password, that never shows in logs.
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
    /// Most bytes waiting for one peer.
    pub queue_bytes_max: usize,
    /// First pause before dialling again.
    pub reconnect_min: Duration,
    /// Longest pause before dialling again.
    pub reconnect_max: Duration,
    /// The age at which link keys are renewed.
    pub rekey_after: Duration,
    /// The bytes after which link keys are renewed.
    pub rekey_bytes: u64,
}

/// `[admin]`: the service plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admin {
    /// `host:port`; port 0 takes any.
    pub listen: String,
    /// Holds the token that changes ask for, mode 0600.
    pub token_file: PathBuf,
    /// Holds a token that allows only reads, mode 0600.
    pub read_token_file: Option<PathBuf>,
    /// Whether reads need no token.
    pub open_reads: bool,
    /// Further names under which browsers may reach the endpoint.
    pub host_names: Vec<String>,
}

/// `[group]`: the group that this node hosts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The consensus protocol that the group runs.
    pub protocol: ProtocolKind,
    /// Clients are answered what `f + 1` replicas reply.
    pub verify: bool,
    /// f: how many members may lie, in a pbft group.
    pub faulty: usize,
    /// A primary signs what it assigns.
    pub sign_pre_prepares: bool,
    /// From so many members on votes go by way of the primary.
    pub collect_from: usize,
    /// What all have accepted is decided without commits.
    pub fast_path: bool,
    /// How far ahead of the own wall clock a primary's stamps may be.
    pub clock_skew_max: Duration,
    /// By how many percent the rates of monotonic clocks may differ.
    pub clock_drift_percent: u8,
    /// Whether reads that ask for it may rely on a leader lease.
    pub lease_reads: bool,
    /// After which wait for a request's execution the primary is suspected.
    pub request_timeout: Duration,
    /// Native clients read without the log, and everybody waits for a strong quorum's replies. Implies `verify`.
    pub fast_reads: bool,
    /// How native clients vouch for their batches.
    pub client_auth: ClientAuth,
}

/// How native clients vouch for their batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    /// The client signs each batch.
    Sign,
    /// By a tag for each replica.
    Mac,
}

/// `[raft]`: the parameters of a Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raft {
    /// Shortest election time-out.
    pub election_min: Duration,
    /// Longest election time-out; each is drawn between the two.
    pub election_max: Duration,
    /// How often a leader shows that it is alive.
    pub heartbeat: Duration,
    /// Most entries (each a batch) in one append.
    pub max_log_entries_per_append: usize,
    /// Most bytes of bodies in one append, past the first entry.
    pub append_bytes_max: usize,
    /// Most appends in flight to one follower.
    pub window_appends: usize,
    /// Most bytes in flight to one follower.
    pub window_bytes: usize,
    /// Most bytes of entries that were appended and not committed; more is refused with `-OVERLOADED`.
    pub uncommitted_bytes_max: usize,
    /// Most bytes of newest entries kept in memory; older ones are fetched from disk.
    pub tail_bytes: usize,
    /// Entries applied since the last snapshot, after which the next one is made.
    pub snapshot_threshold: u64,
    /// Bytes of commands applied since the last snapshot, after which the next one is made.
    pub snapshot_threshold_bytes: u64,
    /// Entries kept behind a snapshot for followers that are a little behind.
    pub snapshot_keep: u64,
    /// Bytes of one piece of a snapshot on its way to a follower.
    pub snapshot_piece_bytes: usize,
    /// Most bytes a second that snapshots may take of a link.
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
    /// When it is on stable storage of a quorum.
    QuorumSync,
    /// When a quorum has it in memory: a crash may lose what was acknowledged.
    None,
}

impl Durability {
    /// As the setting is written.
    pub fn name(self) -> &'static str {
        match self {
            Durability::QuorumSync => "quorum-sync",
            Durability::None => "none",
        }
    }
}

/// `[store]`: the context store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    /// Most logical bytes of keys and values; what would pass it is refused with `-OOM`. 0 is no bound.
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
    /// The same in whole MiB, as entries of a pbft group carry it.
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
    /// How long an orderly shutdown may take before the rest is answered with errors.
    pub drain_within: Duration,
    /// What replaces `write_wait` and `answer_within` for an asynchronous protocol; `None` for one that is set explicitly.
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
    /// Bind each thread to its core. Left undone, with a warning, when the machine has fewer cores.
    pub pin: bool,
    /// Never sleep: lower latency, a whole core each.
    pub spin: bool,
}

/// `[io]`: which features of io_uring are used.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Io {
    /// `auto`, `uring` or `epoll`.
    pub backend: &'static str,
    /// Let one receive fill several buffers, where the kernel can.
    pub receive_bundles: bool,
    /// Microseconds of NAPI busy polling before a thread sleeps; 0 for none.
    pub busy_poll_us: u32,
    /// A kernel thread takes each ring's submissions.
    pub sqpoll: bool,
    /// The smallest send that is not copied; 0 to copy all.
    pub zero_copy_bytes_min: usize,
}

/// `[log_lines]`: what goes to stderr.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLines {
    /// The format of log lines.
    pub format: LineFormat,
    /// The name of the lowest severity that is printed.
    pub level: &'static str,
}

/// How a log line looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineFormat {
    /// Human-readable text.
    Text,
    /// For collectors: one JSON object a line.
    Json,
}
