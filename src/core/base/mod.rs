//! Basic types: ids, time, randomness, ring buffers and shared payloads. This is the only module that every
//! other module may depend on.
//!
//! It never calls the kernel: time is passed in, randomness is seeded, and bytes are in memory.

pub(crate) mod body;
pub mod bounds;
pub mod canary;
pub mod hex;
pub mod incarnation;
pub(crate) mod latency;
pub(crate) mod latest;
pub mod level;
pub mod log_clock;
pub(crate) mod mailbox;
pub mod place;
pub mod prefetch;
pub(crate) mod prng;
pub(crate) mod read_mode;
pub mod ring;
pub(crate) mod set;
pub(crate) mod shared_counter;
mod sorted;
pub(crate) mod time;
pub(crate) mod tuning;

pub use body::{Body, Digest};
pub use latency::Latency;
pub use latest::Latest;
pub use prng::Prng;
pub use read_mode::ReadMode;
pub use set::NodeSet;
pub use shared_counter::SharedCounter;
pub use sorted::{Arrange, SortedMap, SortedSet};
pub use time::{Instant, Stamp};
pub use tuning::Tuning;

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if it is poisoned. Use it only where no panic can leave the value half changed.
#[inline]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Data that two threads change in short steps, none of which waits for anything else.
#[derive(Default)]
pub struct Locked<T>(Mutex<T>);

impl<T> Locked<T> {
    pub fn new(value: T) -> Locked<T> {
        Locked(Mutex::new(value))
    }
    /// See [`lock`].
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        lock(&self.0)
    }
}

/// The id of a cluster member (1 to `limits::NODES_MAX`) or of a native client (any higher value). It names a
/// configured identity, never an address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct NodeId(pub u8);

/// A replication group: the unit that has one leader and one log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct GroupId(pub u32);

/// The id of the first group, which also holds the users and the catalog.
pub const GROUP_ONE: GroupId = GroupId(1);

/// An index in a group's log, from 1: Raft's *index*, Paxos's *instance*, PBFT's *sequence number*. 0 means
/// before the first entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Slot(pub u64);

/// Raft's term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Term(pub u64);

/// The period of one primary in a Byzantine-tolerant group.
///
/// The upper 32 bits hold the epoch, which is the period of one membership. Views of a later epoch therefore
/// compare greater, and every view identifies its epoch. The lower 32 bits hold the view number `v`, and the
/// primary is member number `v mod n`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct View(pub u64);

/// A term as it is shown to operators: a Raft term, or a view number with its epoch. Protocol cores and
/// metrics pack both into one number (see `View`), which never decreases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct EpochTerm {
    /// The number of the membership. It is 0 for the initial members, and always in Raft.
    pub epoch: u64,
    /// The Raft term, or the PBFT view number within `epoch`.
    pub term: u64,
}

/// Bits of a view's number within its epoch.
const EPOCH_SHIFT: u32 = 32;

/// Identifies one write to a shard's log, counted from 1. Durability is cumulative: if ticket `t` is durable,
/// so is every `u <= t`. A ticket identifies a write and not a log position, so an overwritten entry cannot
/// be mistaken for its replacement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Ticket(pub u64);

/// Identifies an asynchronous disk read that a protocol core has requested. It is unique within one run of
/// the node's process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct JobId(pub u64);

impl Slot {
    /// Before the first slot.
    pub const ZERO: Slot = Slot(0);
    /// The slot after this one.
    #[inline]
    pub fn next(self) -> Slot {
        Slot(self.0 + 1)
    }
    /// The slot before this one. Panics at zero.
    #[inline]
    pub fn prev(self) -> Slot {
        Slot(self.0.checked_sub(1).expect("slot 0 has no predecessor"))
    }
}
impl Term {
    /// Before the first election.
    pub const ZERO: Term = Term(0);
    #[inline]
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}
impl View {
    /// The initial view.
    pub const ZERO: View = View(0);
    #[inline]
    pub fn next(self) -> View {
        View(self.0 + 1)
    }
    /// Returns the first view of `epoch`.
    pub fn first_of(epoch: u64) -> View {
        View(epoch << EPOCH_SHIFT)
    }
    /// Returns the epoch that the view belongs to.
    #[inline]
    pub fn epoch(self) -> u64 {
        self.0 >> EPOCH_SHIFT
    }
    /// Returns the view's number within its epoch, from 0.
    #[inline]
    pub fn number(self) -> u64 {
        self.0 & ((1 << EPOCH_SHIFT) - 1)
    }
}
impl EpochTerm {
    /// Splits a protocol core's packed term or view into its epoch and term.
    pub fn of(number: u64) -> EpochTerm {
        EpochTerm { epoch: View(number).epoch(), term: View(number).number() }
    }
}
impl fmt::Display for EpochTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            EpochTerm { epoch: 0, term } => write!(f, "term {term}"),
            EpochTerm { epoch, term } => write!(f, "term {term} of epoch {epoch}"),
        }
    }
}
impl Ticket {
    /// Before the first write.
    pub const ZERO: Ticket = Ticket(0);
}

/// The submitter of a batch: one front end of a node, in one incarnation (run) of that node. Each origin
/// numbers its batches from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Origin {
    /// The node whose clients sent the commands, or the native client that did.
    pub node: NodeId,
    /// The id of the node's front end (one per shard), or of the native client's request stream. Values from
    /// 248 up are reserved for internal entries, such as votes for a feature level.
    pub lane: u8,
    /// The node's incarnation (see `incarnation`), or the time at which the client started. A higher value
    /// supersedes a lower one.
    pub boot: u64,
}

macro_rules! display_number {
    ($($t:ty),*) => { $(impl fmt::Display for $t {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { self.0.fmt(f) }
    })* };
}
display_number!(NodeId, GroupId, Slot, Term, View, Ticket, JobId);
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}@{}", self.node, self.lane, self.boot)
    }
}
