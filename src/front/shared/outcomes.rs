//! `Outcomes`: counts the served and failed commands of this node's clients, by group.
//!
//! Commands are counted where replies go to clients, so the node's internal commands are left out, and every
//! protocol counts alike. A native client's commands are counted at one replica of their group.

use quorate_core::base::{GroupId, SortedMap, lock};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// No group has this id. The commands of the console count here, and are left out of the totals.
pub(crate) const UNCOUNTED: GroupId = GroupId(0);
const DETAIL_BYTES_MAX: usize = 80;
/// The prefixes of errors that wrap the error of a step.
const WRAPPERS: [&[u8]; 2] =
    [b"EXECABORT Transaction discarded because of: ", b"ERR the script failed after it had written: "];

/// Why a valid command was not served. An error that the command itself has caused, such as `WRONGTYPE`, is none of these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// The quota of the class is used up.
    ClassFull,
    /// `store.ram_bytes` is used up.
    OutOfMemory,
    /// The user's quota of memory is used up.
    MemoryQuota,
    /// The user or the class has reached its quota of commands, bytes or connections.
    RateQuota,
    /// A disk has no space.
    DiskFull,
    /// A queue is full.
    Overloaded,
    /// The group did not answer, or asks for another attempt.
    Unavailable,
}

impl Cause {
    /// Whether a quota or the memory limit has refused the command. Otherwise it has failed.
    pub fn is_refusal(self) -> bool {
        matches!(self, Cause::ClassFull | Cause::OutOfMemory | Cause::MemoryQuota | Cause::RateQuota)
    }
}

/// A cause with its detail: whose quota it is, like `user 'app'`, or the code of an unavailable group's error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reason(pub Cause, pub String);

impl Reason {
    /// Classifies `error`, which begins with its code. Scripts and models use common words such as `QUOTA`
    /// and `STALE` for their own errors, so those codes count only together with Quorate's text.
    #[cold]
    pub fn of(error: &[u8]) -> Option<Reason> {
        let error = WRAPPERS.iter().find_map(|wrapper| error.strip_prefix(*wrapper)).unwrap_or(error);
        let (code, rest) = error.split_at(error.iter().position(|byte| *byte == b' ')?);
        let has = |part: &[u8]| rest.windows(part.len()).take(256).any(|window| window == part);
        let owner = || {
            let end = (0..rest.len().min(DETAIL_BYTES_MAX)).filter(|at| rest[*at] == b'\'').nth(1);
            end.map_or(&b"a user"[..], |end| &rest[1..=end])
        };
        let (cause, detail) = match code {
            b"OOM" if has(b"'store.ram_bytes'") => (Cause::OutOfMemory, &b""[..]),
            b"OOM" if has(b" when used memory > 'maxmemory'") => (Cause::ClassFull, &b""[..]),
            b"QUOTA" if has(b"' has reached its quota ") => (Cause::RateQuota, owner()),
            b"QUOTA" if has(b"' would exceed its quota ") => (Cause::MemoryQuota, owner()),
            b"OVERLOADED" if has(b" the disk is full") => (Cause::DiskFull, &b""[..]),
            b"OVERLOADED" => (Cause::Overloaded, &b""[..]),
            b"STALE" if has(b" this node cannot confirm ") => (Cause::Unavailable, code),
            b"CLUSTERDOWN" | b"INDETERMINATE" | b"LOADING" | b"TRYAGAIN" | b"UNVERIFIED" => {
                (Cause::Unavailable, code)
            }
            _ => return None,
        };
        Some(Reason(cause, String::from_utf8_lossy(detail).replace(char::is_control, "?")))
    }
}

/// The commands of one group that have failed for one cause.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Failures {
    /// The number of failed commands.
    pub commands: u64,
    /// How many of them were writes.
    pub writes: u64,
    /// The detail of the newest failed write: whose quota it was, or the error's code.
    pub detail: String,
    /// The group's number of served writes ([`Totals::writes`]) at the time of the newest failed write.
    pub served_writes: u64,
}

/// The commands of one group since the node started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// The reads that were served.
    pub reads: u64,
    /// The writes that were served.
    pub writes: u64,
    /// The commands that were not served, by cause.
    pub failures: SortedMap<Cause, Failures>,
}

/// One front end's counters of served commands. No other thread writes them.
#[derive(Debug, Default)]
pub(crate) struct Served {
    reads: AtomicU64,
    writes: AtomicU64,
}

impl Served {
    #[inline]
    pub fn add(&self, reads: u32, writes: u32) {
        self.reads.store(self.reads.load(Relaxed) + u64::from(reads), Relaxed);
        self.writes.store(self.writes.load(Relaxed) + u64::from(writes), Relaxed);
    }
}

#[derive(Debug, Default)]
struct Row {
    served: Vec<Arc<Served>>,
    failures: SortedMap<Cause, Failures>,
}

impl Row {
    fn writes(&self) -> u64 {
        self.served.iter().map(|served| served.writes.load(Relaxed)).sum()
    }
}

/// Shared by all front ends. A command that is served takes no lock.
#[derive(Debug, Default)]
pub(crate) struct Outcomes(Mutex<SortedMap<GroupId, Row>>);

impl Outcomes {
    /// New counters for one front end.
    #[cold]
    pub fn register(&self, group: GroupId) -> Arc<Served> {
        let served = Arc::<Served>::default();
        lock(&self.0).entry(group).or_default().served.push(served.clone());
        served
    }

    #[cold]
    pub fn count_failure(&self, group: GroupId, Reason(cause, detail): Reason, commands: u32, writes: u32) {
        let mut rows = lock(&self.0);
        let row = rows.entry(group).or_default();
        let served_writes = row.writes();
        let failures = row.failures.entry(cause).or_default();
        failures.commands += u64::from(commands);
        if 0 < writes {
            failures.writes += u64::from(writes);
            (failures.detail, failures.served_writes) = (detail, served_writes);
        }
    }

    pub fn totals(&self) -> SortedMap<GroupId, Totals> {
        let totals = |row: &Row| Totals {
            reads: row.served.iter().map(|served| served.reads.load(Relaxed)).sum(),
            writes: row.writes(),
            failures: row.failures.clone(),
        };
        lock(&self.0)
            .iter()
            .filter(|(group, _)| **group != UNCOUNTED)
            .map(|(group, row)| (*group, totals(row)))
            .collect()
    }
}
