//! Hands the long work on a group's search indexes to the `workers`, one job at a time. A job extends the
//! HNSW graphs, or saves, loads or removes index files.
//!
//! After a start, the saved indexes may be newer than the state. So indexing is *held* until the replay of
//! the log has reached them.

use super::hosted::Hosted;
use super::shared::Shared;
use super::{HostedMachine, workers};
use crate::index_files::{IndexFiles, Loading};
use crossbeam::channel::Receiver;
use quorate_core::base::{GroupId, Instant, Slot, SortedSet};
use quorate_store::{IndexHold, IndexId, SavedIndex};
use std::time::Duration;

/// How often a group checks whether its job has ended.
const POLL_PAUSE: Duration = Duration::from_millis(4);
/// The same after a small graph update. Each update has the fixed cost of taking a snapshot of its input, so
/// small ones should be rare.
const SMALL_WORK_PAUSE: Duration = Duration::from_millis(40);
/// A graph update uses one worker for each this many steps.
const STEPS_PER_WORKER: usize = 32;
/// Indexes are saved when the group has applied nothing for this long.
const IDLE_BEFORE_SAVING: Duration = Duration::from_secs(1);
const SAVE_CHECK_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// If replay stalls for this long before reaching the saved indexes, it is assumed never to reach them.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);
/// Used in place of a compaction number when the group is dropped.
const DROPPED: u64 = u64::MAX;

/// The result of a job.
enum Done {
    Graph,
    Loaded(Vec<Result<SavedIndex, String>>),
    Saved(IndexId, Result<(), String>),
    /// Carries the number of the compaction that requested the removal.
    Removed(Option<u64>, Result<(), String>),
}

/// A group's index jobs. Created when the group first has an index.
#[derive(Default)]
pub(super) struct Indexing {
    /// The results of the current job, one for each worker.
    running: Vec<Receiver<Done>>,
    /// Indexing is held until the state has reached this slot, that of the newest saved index.
    held_until: Option<Slot>,
    /// The slot of the snapshot that the group started from.
    first_slot: Slot,
    has_files: bool,
    /// The keyspace's `index_generation`, which changes with its set of indexes, when unused files were last
    /// removed.
    generation: u64,
    /// The number of the last compaction that requested the removal of all files.
    erase: u64,
    /// The number of the last one for which that completed.
    erased: u64,
    /// Why the last removal failed.
    failure: Option<String>,
    /// Whether a snapshot has begun since the last check that found nothing to save.
    pub has_new_snapshot: bool,
    /// Whether anything has changed since the last idle check that found nothing to save.
    may_be_unsaved: bool,
    /// When to check next whether the job has ended.
    poll_at: Instant,
    /// When to look next for an index to save.
    check_at: Instant,
    /// After a failure, the files are left alone until this time.
    files_at: Instant,
    /// When to check for an index to save even if nothing happens.
    idle_at: Option<Instant>,
}

/// Removes the index files of groups that are not hosted here. Returns the groups that still have files.
pub(super) fn remove_unhosted_files(
    files: &IndexFiles,
    is_hosted: impl Fn(GroupId) -> bool,
) -> SortedSet<GroupId> {
    let mut groups = files.groups().unwrap_or_default();
    groups.retain(|group| is_hosted(*group) || files.keep_only(*group, &[]).is_err());
    groups
}

impl Indexing {
    pub fn deadline(&self) -> Option<Instant> {
        if self.running.is_empty() { self.idle_at } else { Some(self.poll_at) }
    }

    fn start(&mut self, now: Instant, work: impl FnOnce() -> Done + Send + 'static) {
        self.running.push(workers::run(work));
        self.poll_at = now.after(POLL_PAUSE);
    }
}

impl<M: HostedMachine> Hosted<M> {
    pub(super) fn load_indexes(&mut self, shared: &Shared, loading: &mut Loading) {
        let (Some(files), id) = (shared.index_files.clone(), self.id) else { return };
        self.keyspace_mut().hold_indexes(IndexHold::Loading);
        let first_slot = self.applier().applied();
        let indexing = self.indexing.insert(Box::new(Indexing {
            has_files: true,
            first_slot,
            generation: u64::MAX,
            ..Indexing::default()
        }));
        let begun = loading.remove(&id);
        let load = move || begun.and_then(|it| it.recv().ok()).unwrap_or_else(|| files.load(id));
        indexing.start(shared.now, move || Done::Loaded(load()));
    }

    /// Why the last removal of the group's files failed, if it did.
    pub(super) fn index_failure(&self) -> Option<&str> {
        self.indexing.as_ref()?.failure.as_deref()
    }

    /// Requests removal of the group's index files for this compaction. Returns whether it is complete.
    pub(super) fn erase_indexes(&mut self, number: u64) -> bool {
        self.indexing.as_mut().is_none_or(|indexing| {
            if std::mem::replace(&mut indexing.erase, number) != number {
                (indexing.failure, indexing.files_at) = Default::default();
            }
            indexing.erased == number
        })
    }

    /// Returns whether the files of a dropped group are gone.
    pub(super) fn drop_indexes(&mut self, shared: &mut Shared) -> bool {
        let is_done = self.erase_indexes(DROPPED);
        if !is_done {
            self.poll_index_jobs(shared);
            shared.is_blocked = true;
        }
        is_done
    }

    /// Returns 1 if a job has ended.
    #[inline]
    pub(super) fn poll_index_jobs(&mut self, shared: &mut Shared) -> usize {
        if self.indexing.is_none() && !self.keyspace().has_indexes() {
            return 0;
        }
        let Some(files) = shared.index_files.clone() else { return 0 };
        let mut indexing = self.indexing.take().unwrap_or_default();
        let mut has_ended = false;
        while indexing.poll_at <= shared.now
            && let Some(next) = indexing.running.last()
        {
            match next.try_recv() {
                Ok(done) => {
                    indexing.running.pop();
                    has_ended = true;
                    self.end_index_job(&mut indexing, shared, done);
                }
                Err(_) => indexing.poll_at = shared.now.after(POLL_PAUSE),
            }
        }
        if indexing.running.is_empty() {
            has_ended |= self.release_indexes(&mut indexing, shared.now);
            self.begin_index_job(&mut indexing, shared.now, files);
        }
        self.indexing = Some(indexing);
        has_ended.into()
    }

    fn end_index_job(&mut self, indexing: &mut Indexing, shared: &mut Shared, done: Done) {
        let keyspace = self.keyspace_mut();
        let failure = match done {
            Done::Graph => None,
            Done::Loaded(loaded) => {
                indexing.held_until =
                    Some(loaded.iter().flatten().map(|saved| saved.slot).max().unwrap_or_default());
                keyspace.hold_indexes(IndexHold::Replaying);
                for saved in loaded {
                    saved.map_or_else(|why| shared.warnings.push(why), |saved| keyspace.adopt_index(saved));
                }
                None
            }
            Done::Saved(id, outcome) => outcome.err().inspect(|_| keyspace.forget_saved_indexes(Some(id))),
            Done::Removed(number, Ok(())) => {
                number.into_iter().for_each(|number| (indexing.erased, indexing.has_files) = (number, false));
                (indexing.may_be_unsaved, indexing.failure) = (true, None);
                None
            }
            Done::Removed(_, Err(why)) => {
                (indexing.generation, indexing.failure) = (u64::MAX, Some(why.clone()));
                Some(why)
            }
        };
        if let Some(why) = failure {
            shared.warnings.push(why);
            indexing.files_at = shared.now.after(RETRY_PAUSE);
        }
        // A dropped group no longer counts in the totals.
        if indexing.erase != DROPPED {
            self.publish(shared);
        }
    }

    /// When to stop waiting for the replay. `None` until the replay has begun, which may need a quorum.
    fn replay_deadline(&self, indexing: &Indexing) -> Option<Instant> {
        (indexing.first_slot < self.applier().applied()).then(|| self.last_entry.after(REPLAY_TIMEOUT))
    }

    /// Ends the hold once the state has caught up with its saved indexes, or the replay is overdue. Returns
    /// whether it did.
    fn release_indexes(&mut self, indexing: &mut Indexing, now: Instant) -> bool {
        let (applied, is_late) =
            (self.applier().applied(), self.replay_deadline(indexing).is_some_and(|end| end <= now));
        let has_caught_up = indexing.held_until.take_if(|slot| *slot <= applied || is_late).is_some();
        if has_caught_up {
            self.keyspace_mut().hold_indexes(IndexHold::None);
        }
        has_caught_up
    }

    /// Starts the most urgent job, if any: erasing the files for a compaction, removing unused files, saving
    /// an index, or extending the graphs.
    fn begin_index_job(&mut self, indexing: &mut Indexing, now: Instant, files: IndexFiles) {
        let (id, slot, idle_at) =
            (self.id, self.applier().applied(), self.last_entry.after(IDLE_BEFORE_SAVING));
        let replay_deadline = self.replay_deadline(indexing);
        let is_damaged = self.usage.has_damaged_index.get() != 0;
        if is_damaged {
            self.usage.has_damaged_index.set(0);
        }
        let keyspace = self.keyspace_mut();
        if is_damaged {
            keyspace.forget_saved_indexes(None);
            indexing.has_new_snapshot = true;
        }
        let may_use_files = indexing.files_at <= now;
        if indexing.erase != indexing.erased && may_use_files {
            let number = indexing.erase;
            keyspace.forget_saved_indexes(None);
            return indexing.start(now, move || Done::Removed(Some(number), files.keep_only(id, &[])));
        }
        if indexing.held_until.is_some() {
            indexing.idle_at = replay_deadline;
            return;
        }
        if indexing.has_files && indexing.generation != keyspace.index_generation() && may_use_files {
            indexing.generation = keyspace.index_generation();
            let ids = keyspace.index_ids();
            return indexing.start(now, move || Done::Removed(None, files.keep_only(id, &ids)));
        }
        // Looking for an index to save takes time in proportion to their fields.
        let (is_idle, has_graph_work) = (idle_at <= now, keyspace.has_graph_work());
        let should_save = indexing.has_new_snapshot || is_idle && !has_graph_work && indexing.may_be_unsaved;
        if may_use_files && (should_save || indexing.check_at <= now) {
            if let Some(image) = keyspace.index_image(should_save) {
                indexing.has_files = true;
                return indexing.start(now, move || Done::Saved(image.id(), files.save(id, slot, &image)));
            }
            (indexing.has_new_snapshot, indexing.may_be_unsaved) = (false, false);
            indexing.check_at = now.after(SAVE_CHECK_PAUSE);
        }
        indexing.may_be_unsaved |= !is_idle || has_graph_work || !may_use_files;
        indexing.idle_at = [idle_at, indexing.files_at].into_iter().filter(|at| now < *at).min();
        let Some(work) = keyspace.graph_work() else {
            // The graphs may have just caught up.
            indexing.idle_at =
                (has_graph_work && !keyspace.has_graph_work()).then_some(now).or(indexing.idle_at);
            return;
        };
        for _ in 0..work.steps().div_ceil(STEPS_PER_WORKER).min(workers::count()).max(1) {
            let work = work.clone();
            indexing.start(now, move || {
                while work.step() {}
                Done::Graph
            });
        }
        if work.steps() < STEPS_PER_WORKER {
            indexing.poll_at = now.after(SMALL_WORK_PAUSE);
        }
    }
}
