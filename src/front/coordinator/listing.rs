//! Reads all partitions of a class without seeing half of a transaction.
//!
//! Each commit adds amounts that sum to zero to the [balances](quorate_resp::coordination::balance) of its
//! groups. The first attempt takes no locks, and the balances in the replies tell whether it has overlapped a
//! commit. If so, the next attempt runs under a *barrier*, a lock that excludes only transactions. A barrier
//! waits in the lock queues like a transaction, and so cannot starve.

use super::Job;
use super::locking::{Request, Tries};
use super::runtime::last_reply;
use super::transaction::{Transaction, items};
use crate::replies::merge::{End, Layout, Merge};
use crate::replies::order::failure_text;
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, ReadMode, SortedMap};
use quorate_resp::Op;
use quorate_resp::coordination::balance;

/// The attempts of one command, each of which may have several rounds.
pub(super) struct Attempts<'j> {
    job: &'j Job,
    class: &'j Class,
    /// `None` during the first attempt.
    tries: Option<Tries<'j>>,
    barrier: Option<Transaction<'j>>,
    /// The balances that this attempt has seen.
    balances: SortedMap<GroupId, u64>,
    /// A group has committed a transaction between two rounds.
    has_changed: bool,
}

impl<'j> Attempts<'j> {
    pub fn new(job: &'j Job, class: &'j Class) -> Attempts<'j> {
        Attempts { job, class, tries: None, barrier: None, balances: SortedMap::new(), has_changed: false }
    }

    /// Notes the balance in a group's reply, and returns the reply without it.
    pub fn note(&mut self, group: GroupId, reply: Bytes) -> Bytes {
        let mut rest = &reply[..];
        let balance = balance::take(&mut rest);
        if !rest.starts_with(b"-") {
            let balance = balance.unwrap_or(0);
            self.has_changed |= self.balances.insert(group, balance).is_some_and(|first| first != balance);
        }
        reply.slice_ref(rest)
    }

    /// The sum of the balances, once all groups have replied.
    fn sum(&self) -> Option<u64> {
        let is_complete = self.balances.len() == self.class.partitions as usize;
        is_complete.then(|| balance::sum(self.balances.values().copied()))
    }

    /// Whether the replies so far are *torn*: they may show half of a transaction.
    pub fn is_torn(&self) -> bool {
        let (routes, class) = (self.job.runtime.routes(), self.class.first_group);
        let is_whole = |sum| routes.front_ends.transactions().is_balanced(sum, std::iter::once(class));
        (self.has_changed || !self.sum().is_none_or(is_whole)) && !canary::on(Canary::ListingIgnoresBalance)
    }

    /// Ends an attempt, and prepares the next if it was torn. Returns whether there is a next one, or the error for the client.
    pub async fn must_repeat(&mut self) -> Result<bool, Bytes> {
        if !self.is_torn() {
            self.barrier.take().inspect(|barrier| _ = barrier.abort_if_unrun());
            return Ok(false);
        }
        let mut tries = self.tries.unwrap_or_else(|| Tries::new(self.job));
        if let Some(barrier) = self.barrier.take() {
            match (release(barrier).await, self.sum().filter(|_| !self.has_changed)) {
                // The sum is off although no transaction was in progress, so a forced recovery has lost a
                // part of one.
                (true, Some(sum)) => self
                    .job
                    .runtime
                    .routes()
                    .front_ends
                    .transactions()
                    .set_imbalance(self.class.first_group, sum),
                _ => tries.count_timeout(),
            }
        }
        self.barrier = Some(tries.lock_whole(&Request::barrier(self.class)).await?);
        (self.tries, self.balances, self.has_changed) = (Some(tries), SortedMap::new(), false);
        Ok(true)
    }
}

/// Ends a barrier. Returns whether it has held in all groups until now.
pub(super) async fn release(barrier: Transaction<'_>) -> bool {
    let answers = barrier.commit(&mut |_| ()).await;
    barrier.abort_if_unrun();
    answers.iter().all(|answer| items(answer).is_some())
}

/// Runs a *listing*, a command such as `KEYS` that reads every partition, and returns the merged reply.
/// `batch` is that command, flagged to ask for the balances.
pub(super) async fn run(job: &Job, class: &Class, op: Op, batch: &[u8]) -> Vec<u8> {
    let (mut attempts, batch) = (Attempts::new(job, class), Bytes::copy_from_slice(batch));
    loop {
        let round = class.groups().map(|group| (group, batch.clone())).collect();
        let results = job.runtime.call(round, Some(ReadMode::Linearizable)).await;
        let mut merge = Merge::new(op, true);
        for (group, result) in class.groups().zip(results) {
            let reply = result.map_or_else(|why| failure_text(why).into(), last_reply);
            merge.add(&attempts.note(group, reply), false, 0);
        }
        match attempts.must_repeat().await {
            Ok(true) => {}
            Ok(false) => return merge.finish(&End { layout: Layout::Plain, error: None, is_silent: false }),
            Err(error) => return error.into(),
        }
    }
}
