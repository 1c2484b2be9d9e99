//! The [`ApplyAgent`]: applies the committed entries of a shard's groups to their state machines, and answers
//! reads.
//!
//! A *turn* is one call of the agent by its thread's loop. It visits only groups that have work, in rotation.
//! Each applies a bounded number of entries, answers the reads that are ready, and does one step of each
//! background job.
//!
//! - The agent: `intake` sorts input by group, `schedule` decides which group runs, `follow` starts and frees
//!   groups, and `catalog` publishes group 1's catalog.
//! - One group (`hosted`): `commit` has entries and reads, `snapshot` and `restore` have snapshots, `digest`
//!   has state digests, and `idle` has what a group does when its input stops. `replies` sends replies to
//!   other nodes and to native clients. `compare` finds the slots at which replicas are compared and
//!   repaired. `work` runs the long computation that an entry has left. `events` passes messages and changes
//!   of keys to the front ends.
//! - `expiry` makes a read wait for the log's time if it would return an expired key.
//! - `prefetch` makes a batch wait for its *cold* values, which are on disk only, and `cache` reads them and
//!   evicts others. `stall` reports a wait that lasts.
//! - `era` takes a group's state from one protocol to the next.
//! - `search` runs searches and index updates in steps, and `indexes` gives their long work to the `workers`.
//! - `pace` spreads snapshots and digests over time, and `permits` limits how many snapshots are written at
//!   once.
//! - `status` has the published numbers and metrics, and `merging` those of eventual groups.
//! - `machine` has what differs between a server and the embedded engine.

mod cache;
mod capture;
mod catalog;
mod commit;
mod compaction;
mod compare;
mod digest;
mod era;
mod events;
mod expiry;
mod follow;
#[cfg(test)]
pub(crate) mod group_tests;
mod hosted;
mod idle;
mod indexes;
mod intake;
mod machine;
mod merging;
mod pace;
mod permits;
mod prefetch;
mod questions;
mod replies;
mod restore;
mod schedule;
mod search;
mod shared;
mod snapshot;
mod stall;
mod status;
#[cfg(test)]
mod tests;
mod timing;
mod work;
mod workers;

pub use machine::HostedMachine;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{GroupId, Instant, SortedMap, incarnation, level};
use quorate_core::wire::hop::{Answer, Decided, Feedback, Keep, Load, Outgoing};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::driver::{Completion, Doorbell};
use quorate_runtime::io::{Agent, Driver};
use quorate_store::{Keyspace, Store};
pub use replies::ReplySender;

use follow::Follower;
use hosted::Hosted;
use schedule::Schedule;
use shared::Shared;
use std::collections::VecDeque;

/// The rings of an [`ApplyAgent`].
pub struct Ports {
    /// Committed entries and reads, from the replica.
    pub decided: Consumer<Decided>,
    /// Snapshots to restore, from the snapshot manager.
    pub loads: Consumer<Load>,
    /// Replies to this node's batches, to the front end.
    pub answers: Producer<Answer>,
    /// State digests and requests, to the replica.
    pub feedback: Producer<Feedback>,
    /// New snapshots, to the snapshot manager.
    pub keeps: Producer<Keep>,
    /// Wakes the snapshot manager after a push to `keeps`.
    pub manager_bell: std::sync::Arc<dyn Doorbell>,
    /// Replies to other nodes and to native clients.
    pub outgoing: Producer<Outgoing>,
}

/// The apply agent of a server.
pub type StoreAgent = ApplyAgent<Keyspace>;

/// Applies the committed entries of a shard's groups to their state machines.
pub struct ApplyAgent<M: HostedMachine> {
    groups: SortedMap<GroupId, Box<Hosted<M>>>,
    /// Dropped groups whose memory is not yet freed.
    dropped: VecDeque<Box<Hosted<M>>>,
    shared: Shared,
    schedule: Schedule,
    /// Tracks which groups the node's directory places on this shard.
    follower: Follower,
    /// The last turn with input applied at least `LONG_TURN_BYTES`, so the next probably does too.
    are_turns_long: bool,
    /// Whether the agent has already let the other agents run once before the next long turn.
    has_yielded: bool,
    /// Whether the out-of-memory warning has been issued.
    was_full: bool,
}

/// Applying this much takes longer than an extra turn of the other agents.
const LONG_TURN_BYTES: usize = 16 << 10;

impl<M: HostedMachine> ApplyAgent<M> {
    fn host(&mut self, mut group: Hosted<M>) {
        group.last_change = self.shared.now;
        group.last_entry = self.shared.now;
        group.restart_fingerprint();
        group.comparing.begin_interval(group.applier().timestamp(), self.shared.compare_interval);
        group.publish(&mut self.shared);
        group.keyspace_mut().events().listen(self.shared.forwarder.hub.wanted());
        self.shared.offer_catalog(group.id, group.keyspace());
        self.schedule.wake(group.id, &mut group.place);
        self.groups.insert(group.id, Box::new(group));
    }

    /// The store of the group with the lowest id. Panics if the agent has no group.
    pub fn store(&self) -> &Store<M> {
        &self.groups.values().next().expect("the agent has a group").store
    }

    /// The store of a group, unless an entry is only partly applied.
    pub fn state_mut(&mut self, group: GroupId) -> Option<&mut Store<M>> {
        self.groups.get_mut(&group).filter(|group| group.working.is_none()).map(|group| &mut group.store)
    }

    /// Runs one bounded turn at `now`, and returns how much work it did.
    #[cfg(test)]
    pub(crate) fn turn(&mut self, now: Instant) -> usize {
        self.turn_timed(now, &|| now)
    }

    /// When the agent needs a turn even if no input arrives.
    pub(crate) fn next_turn(&self) -> Option<Instant> {
        let retry = self.shared.is_blocked.then(|| self.shared.now.after(FULL_PAUSE));
        let due = match self.shared.sole {
            Some(id) => self.groups.get(&id).and_then(|group| group.deadline(&self.shared)),
            None => self.schedule.deadline(),
        };
        retry.into_iter().chain(due).chain(self.shared.cache.as_ref().and_then(cache::Cache::deadline)).min()
    }

    /// `clock` gives the current time, to measure how long applying takes.
    fn turn_timed(&mut self, now: Instant, clock: &dyn Fn() -> Instant) -> usize {
        self.shared.begin_turn(now);
        let mut done = self.follow() + self.take_loads() + self.take_decided();
        done += self.shared.send_reports();
        done += match self.shared.sole.and_then(|id| self.groups.get_mut(&id)) {
            Some(group) => group.turn(&mut self.shared, usize::MAX, clock),
            None => self.visit_groups(clock),
        };
        self.shared.timings.end_turn(clock);
        done += self.evict() + self.shared.send_feedback();
        // With a single group, that group reads the ring directly. It has left an input that is not for it,
        // so ask for another turn to sort that input.
        let has_unsorted_input = self.shared.held.is_some() && self.shared.sole.is_some();
        done + usize::from(has_unsorted_input && !self.shared.is_blocked)
    }
}

impl<M: HostedMachine> Agent for ApplyAgent<M>
where
    Self: Send,
{
    fn name(&self) -> &'static str {
        "store"
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        if let Some(cache) = &mut self.shared.cache {
            cache.slot = slot;
        }
        self.shared.now = driver.now();
        Ok(())
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        // Before a long turn, let messages and log writes go out first, so that the peers and the disk work
        // while this thread applies entries.
        if self.are_turns_long && !self.shared.ports.decided.is_empty() {
            if !self.has_yielded {
                self.has_yielded = true;
                return 1;
            }
            driver.start_writes();
        }
        self.shared.clock = driver.clock();
        let done = self.turn_timed(driver.now(), &|| driver.fresh());
        if 0 < self.shared.spent.decided {
            self.are_turns_long = LONG_TURN_BYTES <= self.shared.spent.body_bytes;
            self.has_yielded = false;
        }
        done + self.shared.cache.as_mut().map_or(0, |cache| cache.start_reads(driver))
    }
    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let Some(cache) = &mut self.shared.cache else { return };
        for group in cache.complete(completion, driver.now()) {
            self.wake(group);
        }
    }
    fn deadline(&self) -> Option<Instant> {
        self.next_turn()
    }
    fn failure(&self) -> Option<String> {
        if level::NEWEST < self.shared.level_max {
            return Some(format!(
                "the cluster is at feature level {}, and this build supports levels up to {}. Cure: install a newer release on this node",
                self.shared.level_max,
                level::NEWEST
            ));
        }
        let later = self.shared.superseded_by?;
        let evidence = format!("the log holds writes from a later start of this node (incarnation {later})");
        Some(incarnation::refusal(&evidence))
    }
    fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.shared.warnings);
        warnings.append(&mut self.shared.catalogs.warnings);
        // All shards share the node's memory, so only one warns.
        if self.shared.shard == 0 {
            let out_of_memory = self.shared.directory.storage().warning();
            let was_full = std::mem::replace(&mut self.was_full, out_of_memory.is_some());
            if !was_full {
                warnings.extend(out_of_memory);
            }
        }
        warnings
    }
}
