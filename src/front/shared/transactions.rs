//! [`Transactions`]: what the coordinators of a node share with its stores and its main thread.
//!
//! A *coordinator* runs transactions across partitions. A transaction has a *part* in each group that it
//! uses, which is *open* until it is committed or aborted. Each group keeps a number, its *balance*, and the
//! balances of a class sum to zero unless a read sees half of a transaction (`coordinator::listing`).

pub use crate::batching::destination::Coordination;

use quorate_core::base::{GroupId, SortedMap, lock};
use quorate_resp::coordination::balance;
use quorate_resp::coordination::search::Scatter;
use quorate_resp::coordination::{COORDINATOR_BYTES, Id};
use quorate_runtime::io::driver::Doorbell;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};

/// The maximum number of notices that wait for one coordinator. It learns of further changes when it repeats
/// its requests to the groups.
const NEWS_MAX: usize = 4096;

/// Tells a coordinator, from any thread, that it has work.
pub(crate) struct Signal {
    pub is_raised: AtomicBool,
    pub doorbell: Arc<dyn Doorbell>,
    /// The coordinator's transactions whose state has changed at a local replica.
    pub news: Mutex<Vec<(Id, GroupId)>>,
}

impl Signal {
    pub fn new(doorbell: Arc<dyn Doorbell>) -> Arc<Signal> {
        Arc::new(Signal { is_raised: true.into(), doorbell, news: Mutex::default() })
    }
}

impl Doorbell for Signal {
    fn ring(&self) {
        self.is_raised.store(true, SeqCst);
        self.doorbell.ring();
    }
}

impl std::fmt::Debug for Signal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.is_raised.fmt(f)
    }
}

/// The node-wide state of transactions across partitions.
#[derive(Debug, Default)]
pub struct Transactions {
    /// The groups whose local replicas have open transaction parts. An entry is valid while the result of
    /// `announce` is kept.
    groups: Mutex<SortedMap<GroupId, Weak<()>>>,
    /// The signal of the coordinator that watches those groups.
    pub(crate) watcher: Mutex<Option<Arc<Signal>>>,
    /// The signals of all coordinators, by the prefix of their transaction ids.
    pub(crate) coordinators: Mutex<SortedMap<[u8; COORDINATOR_BYTES], Arc<Signal>>>,
    /// Runs a search command on an index that spans partitions. The node sets it, because this crate does not
    /// depend on the store.
    pub scatter: OnceLock<Scatter>,
    /// Each class whose balances did not sum to zero even while transactions were locked out, with that sum.
    /// Later reads accept this sum too. The key is the class's first group.
    imbalances: Mutex<SortedMap<GroupId, u64>>,
    is_stopping: AtomicBool,
    running: AtomicUsize,
}

impl Transactions {
    /// Announces that the local replica of `group` has open parts, until the result is dropped.
    pub fn announce(&self, group: GroupId) -> Arc<()> {
        let token = Arc::new(());
        lock(&self.groups).insert(group, Arc::downgrade(&token));
        lock(&self.watcher).iter().for_each(|signal| signal.ring());
        token
    }
    /// Reports that a transaction's state has changed at the local replica of `group`. The transaction may be
    /// another node's.
    pub fn notify(&self, id: &Id, group: GroupId) {
        let Some(signal) = id.first_chunk().and_then(|name| lock(&self.coordinators).get(name).cloned())
        else {
            return;
        };
        let mut news = lock(&signal.news);
        if news.len() < NEWS_MAX {
            news.push((*id, group));
        }
        drop(news);
        signal.ring();
    }
    pub(crate) fn announced(&self) -> Vec<GroupId> {
        let mut groups = lock(&self.groups);
        groups.retain(|_, token| 0 < token.strong_count());
        groups.keys().copied().collect()
    }

    /// Whether a read of these classes, whose groups have reported balances with this sum, has seen only whole transactions.
    pub(crate) fn is_balanced(&self, sum: u64, classes: impl Iterator<Item = GroupId>) -> bool {
        sum == 0 || sum == balance::sum(classes.filter_map(|it| lock(&self.imbalances).get(&it).copied()))
    }
    pub(crate) fn set_imbalance(&self, class: GroupId, sum: u64) {
        lock(&self.imbalances).insert(class, sum);
    }

    /// Stops further transactions from beginning. Returns whether all have ended.
    pub fn stop(&self) -> bool {
        self.is_stopping.store(true, SeqCst);
        self.running.load(SeqCst) == 0
    }
    /// Returns whether the transaction may run. Call `end` either way.
    pub(crate) fn begin(&self) -> bool {
        self.running.fetch_add(1, SeqCst);
        !self.is_stopping.load(SeqCst)
    }
    pub(crate) fn end(&self) {
        self.running.fetch_sub(1, SeqCst);
    }
}
