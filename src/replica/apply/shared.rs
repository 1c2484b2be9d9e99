//! [`Shared`]: the rings, the budget and the totals that all groups of an apply agent have in common. The budget limits a *turn*, one call of the agent by its thread's loop. `keeps` is the ring to the snapshot manager.

use super::Ports;
use super::cache::Cache;
use super::catalog::CatalogOffers;
use super::events::Forwarder;
use super::idle::Spacing;
use super::permits::Permits;
use super::status::Totals;
use super::timing::Timings;
use crate::groups::Directory;
use crate::groups::crash_loop::ShardTracker;
use crate::index_files::IndexFiles;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Origin, Slot, Stamp};
use quorate_core::wire::Entry;
use quorate_core::wire::compare::Report;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Answer, Decided, Feedback, Keep, Load};
use quorate_front::replies::NativeTally;
use quorate_store::Keyspace;
use std::collections::VecDeque;
use std::time::Duration;

/// The most entries and reads per turn.
pub(super) const DECIDED_PER_TURN: usize = 64;
/// A turn ends after this many bytes of entry bodies, so that a large batch is answered before the next is applied.
const BODY_BYTES_PER_TURN: usize = 64 << 10;
/// A turn ends after this many bytes of replies, because producing them delays every other agent on the thread.
const REPLY_BYTES_PER_TURN: usize = 2 << 20;
/// A turn moves on from a queue after this many groups have done a step of a snapshot, a digest or freeing
/// memory.
const BACKGROUND_STEPS_PER_TURN: usize = 4;
/// With this many reports waiting for the snapshot manager, further digest reports are dropped. Other reports
/// answer the manager's commands, so they are always queued.
const UNSENT_REPORTS_MAX: usize = 16 << 10;

/// The work of the current turn, over all groups.
#[derive(Default)]
pub(super) struct Spent {
    /// The entries and reads that were processed.
    pub decided: usize,
    pub body_bytes: usize,
    pub reply_bytes: usize,
    pub background_steps: usize,
}

pub(super) struct Shared {
    /// The origin (node, front end and incarnation) of the batches whose replies go to this node's clients.
    pub own: Origin,
    pub ports: Ports,
    pub directory: Directory,
    pub shard: u8,
    /// A ring carries the values of many groups, with a selector before each change of group. This,
    /// `keeps_at` and `loads_at` track the current group of their rings.
    answers_at: Selection,
    keeps_at: Selection,
    /// The groups that found `keeps` full, in order of arrival. Each holds a snapshot permit.
    keeps_waiting: Vec<GroupId>,
    pub loads_at: Selection,
    /// Set if the cluster has only one group. That group reads `decided` directly, so the replica waits
    /// whenever the group does.
    pub sole: Option<GroupId>,
    /// Input that was popped from its ring but not yet passed to its group.
    pub held: Option<Decided>,
    pub held_load: Option<(GroupId, Load)>,
    pub now: Instant,
    /// Until then, snapshots and backups that can wait leave the thread to clients.
    pub background_at: Instant,
    /// The wall clock at `now`.
    pub clock: Stamp,
    pub spent: Spent,
    /// Whether `answers` or `feedback` was full in this turn.
    pub is_blocked: bool,
    /// Feedback that waits for space in the ring. The replica consumes none while one of its own rings is
    /// full.
    pub unsent_feedback: VecDeque<Feedback>,
    unsent_reports: VecDeque<(GroupId, Report)>,
    /// Zero if replicas are not compared.
    pub compare_interval: Duration,
    /// The number of groups that apply no entries until they are repaired.
    pub paused: usize,
    pub permits: Permits,
    pub idle_spacing: Spacing,
    /// How long after its last input a group keeps replies for retries.
    pub replies_kept_for: Duration,
    /// The embedded engine keeps no values on disk, so it has none.
    pub cache: Option<Cache>,
    /// If `None`, indexes are not saved, and the agent builds their graphs itself.
    pub index_files: Option<IndexFiles>,
    pub catalogs: CatalogOffers,
    pub forwarder: Forwarder,
    /// Records which entry is running, to detect one that crashes the node again and again.
    pub tracker: Option<ShardTracker>,
    pub native_tally: NativeTally,
    /// Set while a continuous backup runs.
    pub backup_budget: Option<crate::groups::unshipped::Budget>,
    /// At most one warning for each entry that the crash tracker knows.
    pub warnings: Vec<String>,
    /// The highest feature level of a group.
    pub level_max: u64,
    /// Set if a log holds batches from a later incarnation of this node.
    pub superseded_by: Option<u64>,
    pub totals: Totals,
    pub timings: Timings,
}

impl Shared {
    pub fn new(directory: Directory, shard: u8, own: Origin, ports: Ports) -> Shared {
        let config = directory.config();
        let cache = directory.storage().values(shard).map(Cache::new);
        Shared {
            own,
            ports,
            shard,
            answers_at: Selection::default(),
            keeps_at: Selection::default(),
            keeps_waiting: Vec::new(),
            loads_at: Selection::default(),
            sole: None,
            held: None,
            held_load: None,
            now: Instant::ZERO,
            background_at: Instant::ZERO,
            clock: Stamp::ZERO,
            spent: Spent::default(),
            is_blocked: false,
            unsent_feedback: VecDeque::new(),
            unsent_reports: VecDeque::new(),
            compare_interval: config.store.compare_interval,
            paused: 0,
            permits: Permits::default(),
            idle_spacing: Spacing::default(),
            replies_kept_for: 2 * config.times.answer_within_max(),
            index_files: cache.is_some().then(|| IndexFiles::of(&config.node.dir, shard)),
            cache,
            catalogs: CatalogOffers::new(directory.clone()),
            forwarder: Forwarder::new(directory.clone()),
            tracker: directory.tracker().get().map(|tracker| tracker.for_shard(shard)),
            native_tally: NativeTally::new(directory.routes().latest().front_ends.clone()),
            backup_budget: None,
            warnings: Vec::new(),
            level_max: 0,
            superseded_by: None,
            totals: Totals::default(),
            timings: Timings::new(),
            directory,
        }
    }

    pub fn begin_turn(&mut self, now: Instant) {
        self.now = now;
        self.is_blocked = self.ports.answers.space() == 0;
        self.spent = Spent::default();
    }
    /// Removes from an entry the commands that the operator has chosen to skip, because they crash the node.
    #[inline]
    pub fn review(&mut self, group: GroupId, entry: &mut Entry) {
        if let Some(warning) = self.tracker.as_ref().and_then(|tracker| tracker.review(group, entry)) {
            self.warnings.push(warning);
        }
    }
    /// Runs `work`, so that a crash during it is attributed to the entry at `slot`.
    #[inline]
    pub fn tracking<T>(&mut self, group: GroupId, slot: Slot, work: impl FnOnce(&mut Shared) -> T) -> T {
        self.set_running(group, slot);
        let result = work(self);
        self.set_running(group, Slot::ZERO);
        result
    }
    #[inline]
    fn set_running(&self, group: GroupId, slot: Slot) {
        if let Some(tracker) = &self.tracker {
            tracker.set_running(group, slot);
        }
    }
    /// Whether the turn may apply more entries.
    pub fn may_apply(&self) -> bool {
        self.spent.decided < DECIDED_PER_TURN && self.spent.body_bytes < BODY_BYTES_PER_TURN
    }
    /// Whether the turn may visit another group.
    pub fn may_visit(&self) -> bool {
        self.may_apply()
            && self.spent.reply_bytes < REPLY_BYTES_PER_TURN
            && self.spent.background_steps < BACKGROUND_STEPS_PER_TURN
    }
    /// Whether the turn's budget and the ring allow another answer.
    pub fn may_answer(&mut self, group: GroupId) -> bool {
        self.spent.reply_bytes < REPLY_BYTES_PER_TURN && self.has_answer_space(group)
    }
    /// Publishes group 1's catalog. Must be called after a state change and before any answer from that
    /// state. Commands that span groups rely on this: a front end that has an answer from group 1 also has
    /// the routes of the catalog that group 1 held then.
    #[inline]
    pub fn offer_catalog(&mut self, group: GroupId, keyspace: &Keyspace) {
        if group == GROUP_ONE
            && let Some(catalog) = keyspace.catalog()
        {
            self.catalogs.offer(catalog);
        }
    }
    pub fn has_answer_space(&mut self, group: GroupId) -> bool {
        let has_space = self.answers_at.has_space(&mut self.ports.answers, group);
        self.is_blocked |= !has_space;
        has_space
    }
    /// Pushes an answer. The caller has checked that the ring has space.
    pub fn answer(&mut self, group: GroupId, answer: Answer) {
        let pushed = self.answers_at.push(&mut self.ports.answers, group, answer);
        assert!(pushed.is_ok(), "only this agent fills the ring");
    }

    /// Whether the group may push to `keeps` now. Space is reserved for groups that have waited longer, so
    /// they cannot starve.
    pub fn has_keep_space(&mut self, group: GroupId) -> bool {
        let position = self.keeps_waiting.iter().position(|waiting| *waiting == group);
        let has_space = match position.unwrap_or(self.keeps_waiting.len()) {
            0 => self.keeps_at.has_space(&mut self.ports.keeps, group),
            ahead => 2 * (ahead + 1) <= self.ports.keeps.space(),
        };
        if !has_space && position.is_none() {
            self.keeps_waiting.push(group);
        }
        has_space
    }
    pub fn stop_waiting_for_keeps(&mut self, group: GroupId) {
        self.keeps_waiting.retain(|waiting| *waiting != group);
    }
    /// Returns false if the ring to the snapshot manager is full.
    pub fn send_to_manager(&mut self, group: GroupId, message: Keep) -> bool {
        let is_sent =
            self.has_keep_space(group) && self.keeps_at.push(&mut self.ports.keeps, group, message).is_ok();
        if is_sent {
            self.stop_waiting_for_keeps(group);
            self.ports.manager_bell.ring();
        }
        is_sent
    }

    pub fn report(&mut self, group: GroupId, report: Report) {
        if self.unsent_reports.len() < UNSENT_REPORTS_MAX || !matches!(report, Report::Digest { .. }) {
            self.unsent_reports.push_back((group, report));
            self.send_reports();
        }
    }
    /// Sends reports to the snapshot manager, as far as the ring has space.
    pub fn send_reports(&mut self) -> usize {
        let mut count = 0;
        while let Some((group, report)) = self.unsent_reports.front() {
            if self.keeps_at.push(&mut self.ports.keeps, *group, Keep::Report(report.clone())).is_err() {
                self.is_blocked = true;
                break;
            }
            self.unsent_reports.pop_front();
            self.ports.manager_bell.ring();
            count += 1;
        }
        count
    }

    /// Sends finished digests and requests to the replica, as far as the ring has space.
    pub fn send_feedback(&mut self) -> usize {
        if self.unsent_feedback.is_empty() {
            return 0;
        }
        let count = self.ports.feedback.space().min(self.unsent_feedback.len());
        for feedback in self.unsent_feedback.drain(..count) {
            assert!(self.ports.feedback.push(feedback).is_ok(), "the ring has space");
        }
        self.is_blocked |= !self.unsent_feedback.is_empty();
        count
    }
}
