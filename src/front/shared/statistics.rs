//! [`Statistics`]: the node's counts for `INFO`.

use quorate_core::base::{GroupId, SortedMap, lock};
use quorate_resp::command::Local;
use quorate_resp::database;
use quorate_resp::statistics::{Count, Observer, Sizes};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

/// A script can invent error codes. Codes beyond these limits count as `ERR`.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;

/// For each database, the number of keys and the number of those that expire.
type SharedSizes = [[AtomicU64; 2]; database::COUNT];

#[derive(Debug)]
pub(crate) struct Statistics {
    /// Key hits, misses, expirations and evictions, indexed by `Count`.
    counts: [AtomicU64; 4],
    pub bytes_out: AtomicU64,
    pub storage: OnceLock<Arc<dyn super::storage::StorageSource>>,
    /// The calls of each command that the front end answers itself, indexed by `Local`.
    local_calls: [AtomicU64; 64],
    /// The number of error replies, by error code.
    errors: Mutex<SortedMap<String, u64>>,
    pub outcomes: super::outcomes::Outcomes,
    /// The sizes of the databases, only for replicas that have used a database other than 0.
    sizes: Mutex<SortedMap<GroupId, Weak<SharedSizes>>>,
}

/// Adds one replica's counts to the node's.
struct Replica {
    node: Arc<Statistics>,
    group: GroupId,
    sizes: OnceLock<Arc<SharedSizes>>,
}

impl Observer for Replica {
    fn add(&self, counts: [u64; 4]) {
        self.node
            .counts
            .iter()
            .zip(counts)
            .filter(|it| 0 < it.1)
            .for_each(|(sum, count)| _ = sum.fetch_add(count, Relaxed));
    }

    fn set_sizes(&self, sizes: &Sizes) {
        let shared = self.sizes.get_or_init(|| {
            let (shared, mut all) = (Arc::default(), lock(&self.node.sizes));
            all.retain(|_, other| 0 < other.strong_count());
            all.insert(self.group, Arc::downgrade(&shared));
            shared
        });
        shared
            .as_flattened()
            .iter()
            .zip(sizes.as_flattened())
            .for_each(|(to, size)| to.store(*size, Relaxed));
    }
}

impl Default for Statistics {
    fn default() -> Statistics {
        let (counts, bytes_out, storage, errors, outcomes, sizes) = Default::default();
        Statistics {
            counts,
            bytes_out,
            storage,
            local_calls: [const { AtomicU64::new(0) }; _],
            errors,
            outcomes,
            sizes,
        }
    }
}

impl Statistics {
    pub fn observer(self: &Arc<Self>, group: GroupId) -> Arc<dyn Observer> {
        Arc::new(Replica { node: self.clone(), group, sizes: OnceLock::new() })
    }

    pub fn count(&self, what: Count) -> u64 {
        self.counts[what as usize].load(Relaxed)
    }

    pub fn count_local(&self, what: Local) {
        self.local_calls[what as usize].fetch_add(1, Relaxed);
    }

    pub fn local_calls(&self, what: Local) -> u64 {
        self.local_calls[what as usize].load(Relaxed)
    }

    /// `text` begins with the error's code.
    #[cold]
    pub fn count_error(&self, text: &[u8], times: usize) {
        let code = text.split(u8::is_ascii_whitespace).next().and_then(|code| std::str::from_utf8(code).ok());
        let code = code.filter(|code| {
            (1..=CODE_BYTES_MAX).contains(&code.len()) && code.bytes().all(|it| it.is_ascii_alphanumeric())
        });
        let mut errors = lock(&self.errors);
        let code =
            code.map(String::from).filter(|code| errors.len() < CODES_MAX || errors.contains_key(code));
        *errors.entry(code.unwrap_or("ERR".into())).or_default() += times as u64;
    }

    pub fn errors(&self) -> SortedMap<String, u64> {
        lock(&self.errors).clone()
    }

    /// The sizes of the databases, summed over the replicas of the groups that `is_counted` accepts.
    pub fn sizes(&self, is_counted: impl Fn(GroupId) -> bool) -> Sizes {
        let mut sums = Sizes::default();
        for sizes in lock(&self.sizes).iter().filter(|it| is_counted(*it.0)).filter_map(|it| it.1.upgrade()) {
            sums.as_flattened_mut()
                .iter_mut()
                .zip(sizes.as_flattened())
                .for_each(|(sum, size)| *sum += size.load(Relaxed));
        }
        sums
    }

    /// For `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.counts.iter().chain(&self.local_calls).for_each(|count| count.store(0, Relaxed));
        lock(&self.errors).clear();
    }
}
