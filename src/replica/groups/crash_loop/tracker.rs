//! [`Tracker`]: records the entry that each shard is applying when the process ends, without I/O on the shard's thread.
//!
//! A signal handler covers aborts and faults. No handler sees SIGKILL, which ends an endless loop or a runaway allocation, so a thread
//! also records every entry that it finds running twice in a row. The file `crashes` has one row for each shard: group, slot and count,
//! each a little-endian u64. It is not synced, because it only has to outlive the process.

use super::{Skips, remove_copy, write_copy};
use crate::error::{MORE_PROCESSES, RunError, machine};
use crate::events::{Event, EventSink};
use crate::groups::Directory;
use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use crossbeam::utils::CachePadded;
use quorate_core::base::{GroupId, Slot};
use quorate_core::wire::Entry;
use quorate_runtime::io::fatal;
use std::cell::Cell;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{Cursor, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const FILE: &str = "crashes";
const ROW_BYTES: usize = 24;
const PERIOD: Duration = Duration::from_millis(50);
/// An entry that has run for this many periods is reported.
const STUCK_PERIODS: u32 = 200;
const RUNBOOK: &str = "docs/operating/runbooks.md#an-entry-crashes-the-nodes";

thread_local! {
    /// The shard whose entries this thread applies.
    static SHARD: Cell<Option<u8>> = const { Cell::new(None) };
}

type Position = (GroupId, Slot);

/// An entry, and how many processes have crashed while applying it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Crashes {
    at: Position,
    count: u64,
}

impl fmt::Display for Crashes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Crashes { at: (group, slot), count } = self;
        write!(
            f,
            "the node has ended {count} times while applying the log entry of group {group}, slot {slot}; `quorate inspect entry` shows \
             it, and the runbook is {RUNBOOK}"
        )
    }
}

#[derive(Default)]
struct Shard {
    /// This and `slot` identify the running entry; slot 0 means none. The two are not read atomically, but a
    /// mixed pair differs from the next sample, so it is never recorded.
    group: AtomicU32,
    slot: AtomicU64,
    /// What earlier processes have recorded.
    earlier: Option<Crashes>,
}

impl Shard {
    /// What to record if the process ends now.
    fn running(&self) -> Option<Crashes> {
        let at = (GroupId(self.group.load(Relaxed)), Slot(self.slot.load(Relaxed)));
        let earlier = self.earlier.filter(|earlier| earlier.at == at).map_or(0, |earlier| earlier.count);
        (at.1 != Slot::ZERO).then_some(Crashes { at, count: earlier.saturating_add(1) })
    }
}

/// What the sampling thread knows of a shard.
#[derive(Default)]
struct Samples {
    /// The entry that was running at the previous sample.
    last: Option<Crashes>,
    /// In how many further samples it has been running.
    repeats: u32,
    /// `Shard::earlier`, until the group has moved past that entry.
    pending: Option<Crashes>,
    /// The shard's current row in the file.
    written: Option<Crashes>,
}

pub struct Tracker {
    data: PathBuf,
    /// `None` if the file cannot be opened, for example on a full disk. The node starts anyway.
    file: Option<File>,
    shards: Vec<CachePadded<Shard>>,
    skips: Skips,
}

impl Tracker {
    /// Reports a crash loop, and tracks the directory's shards until the result is dropped.
    pub fn start(directory: &Directory, events: &EventSink) -> Result<Sender<()>, RunError> {
        let data = directory.config().node.dir.clone();
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(data.join(FILE)).ok();
        let mut tracker = Tracker { skips: Skips::read(&data)?, data, file, shards: Vec::new() };
        let mut samples = Vec::new();
        for shard in 0..directory.config().cluster.shards {
            let earlier = tracker.read(shard);
            if let Some(crashes) = earlier.filter(|it| 1 < it.count && !tracker.is_skipped(it.at)) {
                events.emit(Event::Warning { what: crashes.to_string() });
            }
            tracker.shards.push(Shard { earlier, ..Shard::default() }.into());
            samples.push(Samples { pending: earlier, written: earlier, ..Samples::default() });
        }
        let tracker = directory.tracker().get_or_init(|| Arc::new(tracker)).clone();
        let dying = tracker.clone();
        fatal::on_fatal_signal(move || dying.record_crash());
        let ((stop, stopped), directory, events) = (bounded(0), directory.clone(), events.clone());
        let body = move || {
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                for (samples, shard) in samples.iter_mut().zip(0..) {
                    tracker.sample(shard, samples, &directory, &events);
                }
            }
        };
        let thread =
            std::thread::Builder::new().name("crash-tracker".into()).stack_size(128 << 10).spawn(body);
        thread.map(|_| stop).map_err(machine("cannot start the thread that tracks crashes", MORE_PROCESSES))
    }

    pub fn for_shard(self: &Arc<Self>, shard: u8) -> ShardTracker {
        let earlier = self.shards[usize::from(shard)].earlier.map(|earlier| earlier.at);
        ShardTracker {
            tracker: self.clone(),
            shard,
            special: self.skips.positions().chain(earlier).collect(),
        }
    }

    fn is_skipped(&self, at: Position) -> bool {
        self.skips.positions().any(|skipped| skipped == at)
    }

    /// Runs in a signal handler.
    fn record_crash(&self) {
        let Some(shard) = SHARD.get() else { return };
        let Some(crashes) = self.shards.get(usize::from(shard)).and_then(|shard| shard.running()) else {
            return;
        };
        self.write(shard, Some(crashes));
        let mut line = Cursor::new([0; 320]);
        if 1 < crashes.count && writeln!(line, "quorate: {crashes}").is_ok() {
            fatal::write_stderr(&line.get_ref()[..line.position() as usize]);
        }
    }

    /// Takes one sample of a shard. It records an entry that was also running at the previous sample, warns
    /// of a stuck one, and forgets an earlier crash once its entry has been applied.
    fn sample(&self, shard: u8, samples: &mut Samples, directory: &Directory, events: &EventSink) {
        let running = self.shards[usize::from(shard)].running();
        let slow = std::mem::replace(&mut samples.last, running).filter(|last| Some(*last) == running);
        samples.repeats = slow.map_or(0, |_| samples.repeats.saturating_add(1));
        if let Some(Crashes { at: (group, slot), .. }) = slow.filter(|_| samples.repeats == STUCK_PERIODS) {
            let seconds = (PERIOD * STUCK_PERIODS).as_secs();
            let what = format!(
                "the log entry of group {group}, slot {slot} has run for {seconds} s; if it does not finish, the runbook is {RUNBOOK}"
            );
            events.emit(Event::Warning { what });
        }
        // A slot counts as applied while its deferred work still runs, so only a later slot proves that the
        // entry has finished.
        let is_past = |Crashes { at: (group, slot), .. }: &mut Crashes| {
            directory.latest().all.get(group).is_none_or(|group| slot.0 < group.store.applied.get())
        };
        // The copy of a skipped entry stays, as the record of what was lost.
        if let Some(Crashes { at, .. }) =
            samples.pending.take_if(is_past).filter(|it| !self.is_skipped(it.at))
        {
            let _only_takes_space = remove_copy(&self.data, at.0, at.1);
        }
        let row = slow.or(samples.pending);
        if std::mem::replace(&mut samples.written, row) != row {
            self.write(shard, row);
        }
    }

    fn read(&self, shard: u8) -> Option<Crashes> {
        let mut row = [[0; 8]; 3];
        self.file
            .as_ref()?
            .read_exact_at(row.as_flattened_mut(), u64::from(shard) * ROW_BYTES as u64)
            .ok()?;
        let [group, slot, count] = row.map(u64::from_le_bytes);
        (0 < count).then_some(Crashes { at: (GroupId(group.try_into().ok()?), Slot(slot)), count })
    }

    fn write(&self, shard: u8, crashes: Option<Crashes>) {
        let row =
            crashes.map_or([0; 3], |Crashes { at: (group, slot), count }| [group.0.into(), slot.0, count]);
        if let Some(file) = &self.file {
            // A failing disk is reported by the log.
            let _ = file
                .write_all_at(row.map(u64::to_le_bytes).as_flattened(), u64::from(shard) * ROW_BYTES as u64);
        }
    }
}

/// The tracker as one shard's apply agent uses it.
pub struct ShardTracker {
    tracker: Arc<Tracker>,
    shard: u8,
    /// The entries to copy or to skip. It is nearly always empty.
    special: Vec<Position>,
}

impl ShardTracker {
    /// Records that the calling thread is applying this entry. Slot 0 means none.
    #[inline]
    pub fn set_running(&self, group: GroupId, slot: Slot) {
        let shard = &self.tracker.shards[usize::from(self.shard)];
        SHARD.set(Some(self.shard));
        shard.group.store(group.0, Relaxed);
        shard.slot.store(slot.0, Relaxed);
    }

    /// Must be called before an entry is applied. Removes its skipped commands, and returns a warning to log.
    #[inline]
    pub fn review(&self, group: GroupId, entry: &mut Entry) -> Option<String> {
        if self.special.contains(&(group, entry.slot)) { self.review_special(group, entry) } else { None }
    }

    #[cold]
    fn review_special(&self, group: GroupId, entry: &mut Entry) -> Option<String> {
        let (tracker, name) = (&self.tracker, format!("the log entry of group {group}, slot {}", entry.slot));
        let replacement = tracker.skips.replacement(group, entry);
        let earlier = tracker.shards[usize::from(self.shard)].earlier;
        if replacement.is_none() && earlier.is_none_or(|earlier| earlier.at != (group, entry.slot)) {
            return Some(format!(
                "{name} is applied, because it is not the one that `quorate skip-entry` has named"
            ));
        }
        let copied = write_copy(&tracker.data, group, entry);
        let Some(replacement) = replacement else {
            return copied
                .err()
                .map(|error| format!("cannot copy {name} to {}: {error}", tracker.data.display()));
        };
        *entry = replacement;
        Some(format!("skipped commands of {name}, as `quorate skip-entry` has requested"))
    }
}
