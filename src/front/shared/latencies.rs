//! The latency histograms of commands, and the slow log.

use super::settings::{SLOWER_THAN, SLOWLOG_LENGTH};
use quorate_core::base::{Stamp, lock};
use quorate_resp::Op;
use quorate_resp::batch::{Command, Frames, Reader};
use quorate_resp::coordination::unnamed;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Bucket `i` counts latencies of at most `2^i` microseconds. The last one, at about a minute, takes all longer ones too.
pub(crate) const BUCKETS: usize = 27;

/// The defaults of Redis.
const SLOWER_THAN_US: i64 = 10_000;

const ENTRIES: u64 = 128;

/// The highest `slowlog-max-len`. An entry takes at most 5 KiB.
pub(super) const ENTRIES_MAX: u64 = 4096;

/// A slow batch may hold thousands of commands, which would push all other batches out of the log.
const ENTRIES_PER_BATCH_MAX: usize = 4;

/// Redis shortens an entry to these limits.
const ARGUMENTS_MAX: usize = 32;

const ARGUMENT_BYTES_MAX: usize = 128;

/// The latencies of a node's commands. All shards share it.
#[derive(Debug)]
pub(crate) struct Latencies {
    /// By opcode.
    pub(crate) histograms: Box<[[AtomicU64; BUCKETS]]>,
    /// The sum of the latencies in microseconds, by opcode.
    pub(crate) micros: Box<[AtomicU64]>,
    /// Negative if the slow log is off.
    slower_than_us: AtomicI64,
    entries_max: AtomicU64,
    /// Only slow batches take the lock.
    slow: Mutex<SlowLog>,
}

#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    next_id: i64,
    /// Newest first.
    pub(crate) entries: VecDeque<Entry>,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: i64,
    pub(crate) at: Stamp,
    pub(crate) micros: i64,
    pub(crate) argv: Vec<Vec<u8>>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies {
            histograms: (0..Op::TABLE_LEN).map(|_| Default::default()).collect(),
            micros: (0..Op::TABLE_LEN).map(|_| Default::default()).collect(),
            slower_than_us: SLOWER_THAN_US.into(),
            entries_max: ENTRIES.into(),
            slow: Mutex::default(),
        }
    }
}

impl Latencies {
    /// Counts the commands of an answered batch.
    pub fn record(&self, body: &[u8], latency: Duration, clock: Stamp) {
        let micros = latency.as_micros() as u64;
        let bucket = (micros.next_power_of_two().ilog2() as usize).min(BUCKETS - 1);
        let add = |op: Op, run: usize| {
            self.histograms[op as usize][bucket].fetch_add(run as u64, Relaxed);
            self.micros[op as usize].fetch_add(run as u64 * micros, Relaxed);
        };
        let (mut last, mut run) = (Op::Get, 0);
        for command in Frames::new(body).prefetching().map_while(|frame| frame.command()) {
            let op = if command.op == Op::Once { unnamed(command).op } else { command.op };
            if op != last && 0 < run {
                add(last, std::mem::take(&mut run));
            }
            (last, run) = (op, run + 1);
        }
        add(last, run);
        if (0..=micros as i64).contains(&self.slower_than_us.load(Relaxed)) {
            self.log_slow(body, micros as i64, clock);
        }
    }

    #[cold]
    fn log_slow(&self, body: &[u8], micros: i64, at: Stamp) {
        let mut log = self.slow();
        for command in
            Reader::new(body).map(unnamed).filter(|it| !it.op.is_internal()).take(ENTRIES_PER_BATCH_MAX)
        {
            let id = log.next_id;
            log.next_id += 1;
            log.entries.push_front(Entry { id, at, micros, argv: shortened(&command) });
        }
        log.entries.truncate(self.entries_max.load(Relaxed) as usize);
    }

    pub(crate) fn slow(&self) -> MutexGuard<'_, SlowLog> {
        lock(&self.slow)
    }

    /// For `CONFIG GET`.
    pub fn settings(&self) -> [(&'static str, String); 2] {
        [
            (SLOWER_THAN, self.slower_than_us.load(Relaxed).to_string()),
            (SLOWLOG_LENGTH, self.entries_max.load(Relaxed).to_string()),
        ]
    }

    pub fn set_slower_than(&self, micros: i64) {
        self.slower_than_us.store(micros, Relaxed);
    }
    pub fn set_entries_max(&self, count: u64) {
        self.entries_max.store(count, Relaxed);
        self.slow().entries.truncate(count as usize);
    }

    /// For `CONFIG RESETSTAT`.
    pub fn reset_histograms(&self) {
        self.histograms.iter().flatten().chain(&self.micros).for_each(|count| count.store(0, Relaxed));
    }
}

fn shortened(command: &Command) -> Vec<Vec<u8>> {
    // The arguments of these are in an internal encoding.
    let count = if matches!(command.op, Op::Exec | Op::Watch) { 0 } else { command.argument_count() };
    let shown = if count < ARGUMENTS_MAX { count } else { ARGUMENTS_MAX - 2 };
    let shorten = |argument: &[u8]| match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
        Some((head, rest @ [_, ..])) => {
            [head, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => argument.to_vec(),
    };
    let name = command.op.name().as_bytes().to_vec();
    let rest = (shown < count).then(|| format!("... ({} more arguments)", count - shown).into_bytes());
    std::iter::once(name)
        .chain(command.args().take(shown).map(quorate_resp::database::name).map(shorten))
        .chain(rest)
        .collect()
}
