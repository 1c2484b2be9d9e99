//! `LATENCY HISTOGRAM` and `SLOWLOG`.
//!
//! A command's latency is that of its batch: from the batch's first command until its answer, consensus included. So the front end
//! takes no time per command, and learns the commands from the body of an answered batch.

use super::local::other_subcommand;
use super::session::{Args, Desk, Session};
use crate::resp::batch::{Command, Reader};
use crate::resp::named::decimal;
use crate::resp::reply::Writer;
use crate::resp::{Op, table};
use quorate_core::base::Stamp;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Bucket `i` counts latencies of at most `2^i` microseconds. The last one, at about a minute, takes all longer ones too.
const BUCKETS: usize = 27;
/// The defaults of Redis.
const SLOWER_THAN_US: i64 = 10_000;
const ENTRIES: u64 = 128;
const SHOWN: usize = 10;
/// The highest `slowlog-max-len`. An entry takes at most 5 KiB.
const ENTRIES_MAX: u64 = 4096;
/// A slow batch may hold thousands of commands, which would push all other batches out of the log.
const ENTRIES_PER_BATCH_MAX: usize = 4;
/// Redis shortens an entry to these limits.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;

/// The latencies of a node's commands. All shards share it.
#[derive(Debug)]
pub(super) struct Latencies {
    /// By opcode.
    histograms: Box<[[AtomicU64; BUCKETS]]>,
    /// Negative if the slow log is off.
    slower_than_us: AtomicI64,
    entries_max: AtomicU64,
    /// Only slow batches take the lock.
    slow: Mutex<SlowLog>,
}

#[derive(Debug, Default)]
struct SlowLog {
    next_id: i64,
    /// Newest first.
    entries: VecDeque<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    id: i64,
    at: Stamp,
    micros: i64,
    words: Vec<Vec<u8>>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies {
            histograms: (0..=u8::MAX).map(|_| Default::default()).collect(),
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
        let mut ops = Reader::new(body).map(|command| command.op).peekable();
        while let Some(op) = ops.next() {
            let run = 1 + std::iter::from_fn(|| ops.next_if_eq(&op)).count();
            self.histograms[op as usize][bucket].fetch_add(run as u64, Relaxed);
        }
        if (0..=micros as i64).contains(&self.slower_than_us.load(Relaxed)) {
            self.log_slow(body, micros as i64, clock);
        }
    }

    #[cold]
    fn log_slow(&self, body: &[u8], micros: i64, at: Stamp) {
        let mut log = self.slow();
        for command in Reader::new(body).filter(|it| !it.op.is_internal()).take(ENTRIES_PER_BATCH_MAX) {
            let id = log.next_id;
            log.next_id += 1;
            log.entries.push_front(Entry { id, at, micros, words: shortened(&command) });
        }
        log.entries.truncate(self.entries_max.load(Relaxed) as usize);
    }

    fn slow(&self) -> MutexGuard<'_, SlowLog> {
        self.slow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For `CONFIG GET`.
    pub fn settings(&self) -> [(&'static str, String); 2] {
        [
            ("slowlog-log-slower-than", self.slower_than_us.load(Relaxed).to_string()),
            ("slowlog-max-len", self.entries_max.load(Relaxed).to_string()),
        ]
    }

    /// For `CONFIG SET`. `None` if the setting is not one of the slow log.
    pub fn set(&self, name: &[u8], value: &[u8]) -> Option<Result<(), String>> {
        let refusal = |limits: String| {
            let (name, value) = (name.escape_ascii(), value[..value.len().min(32)].escape_ascii());
            format!("ERR CONFIG SET failed: '{name}' must be {limits}, not '{value}'")
        };
        if name.eq_ignore_ascii_case(b"slowlog-log-slower-than") {
            let micros = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            let micros = micros.ok_or_else(|| refusal("a number of microseconds, or -1 for no log".into()));
            return Some(micros.map(|micros| self.slower_than_us.store(micros, Relaxed)));
        }
        name.eq_ignore_ascii_case(b"slowlog-max-len").then(|| {
            let count = decimal(value).filter(|count| *count <= ENTRIES_MAX);
            let count = count.ok_or_else(|| refusal(format!("between 0 and {ENTRIES_MAX}")))?;
            self.entries_max.store(count, Relaxed);
            self.slow().entries.truncate(count as usize);
            Ok(())
        })
    }

    /// For `CONFIG RESETSTAT`.
    pub fn reset_histograms(&self) {
        self.histograms.iter().flatten().for_each(|count| count.store(0, Relaxed));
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
    std::iter::once(name).chain(command.args().take(shown).map(shorten)).chain(rest).collect()
}

pub(super) fn latency(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "HISTOGRAM") {
        let names: BTreeSet<&str> =
            args.from(2).filter_map(table::find).map(|command| command.name).collect();
        let is_asked = |op: &Op| {
            table::find(op.name().as_bytes())
                .is_some_and(|command| args.len() == 2 || names.contains(command.name))
        };
        let counts = |op: Op| {
            (op, desk.fronts.latencies().histograms[op as usize].each_ref().map(|it| it.load(Relaxed)))
        };
        let asked = Op::ALL.iter().copied().filter(is_asked);
        let used: Vec<_> = asked.map(counts).filter(|(_, counts)| *counts != [0; BUCKETS]).collect();
        session.reply(desk, |out| {
            out.map(used.len());
            used.iter().for_each(|(op, counts)| write_histogram(out, *op, counts));
        });
    } else if args.is(1, "LATEST") || args.is(1, "HISTORY") {
        session.reply(desk, |out| out.array(0));
    } else if args.is(1, "RESET") {
        session.reply(desk, |out| out.integer(0));
    } else {
        other_subcommand(session, desk, args);
    }
}

/// Cumulative counts of the buckets that are not empty, as in Redis.
fn write_histogram(out: &mut Writer, op: Op, counts: &[u64; BUCKETS]) {
    out.bulk(op.name().to_ascii_lowercase().as_bytes());
    out.map(2);
    out.bulk(b"calls");
    out.integer(counts.iter().sum::<u64>() as i64);
    out.bulk(b"histogram_usec");
    out.map(counts.iter().filter(|count| 0 < **count).count());
    let mut sum = 0;
    for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| 0 < **count) {
        sum += count;
        out.integer(1 << bucket);
        out.integer(sum as i64);
    }
}

pub(super) fn slowlog(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "GET") && args.len() <= 3 {
        let count = match args.get(2) {
            None => Some(SHOWN),
            Some(b"-1") => Some(usize::MAX),
            Some(count) => decimal(count).map(|count| count as usize),
        };
        let Some(count) = count else {
            return session.error(desk, "ERR count should be greater than or equal to -1");
        };
        let entries: Vec<Entry> =
            desk.fronts.latencies().slow().entries.iter().take(count).cloned().collect();
        session.reply(desk, |out| {
            out.array(entries.len());
            entries.iter().for_each(|entry| write_entry(out, entry));
        });
    } else if args.is(1, "LEN") {
        let len = desk.fronts.latencies().slow().entries.len();
        session.reply(desk, |out| out.integer(len as i64));
    } else if args.is(1, "RESET") {
        desk.fronts.latencies().slow().entries.clear();
        session.reply(desk, |out| out.ok());
    } else {
        other_subcommand(session, desk, args);
    }
}

fn write_entry(out: &mut Writer, Entry { id, at, micros, words }: &Entry) {
    out.array(6);
    out.integer(*id);
    out.integer((at.0 / 1000) as i64);
    out.integer(*micros);
    out.array(words.len());
    words.iter().for_each(|word| out.bulk(word));
    // The client's address and name. A batch does not say which connection sent a command.
    out.bulk(b"");
    out.bulk(b"");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::batch;

    fn body(commands: &[(Op, &[&[u8]])]) -> Vec<u8> {
        let mut body = Vec::new();
        commands.iter().for_each(|(op, args)| batch::write(&mut body, *op, 0, args.iter().copied()));
        body
    }

    #[test]
    fn each_command_is_counted_in_the_bucket_of_its_batch() {
        let latencies = Latencies::default();
        let (get, set) = ((Op::Get, &[&b"a"[..]][..]), (Op::Set, &[&b"a"[..], b"1"][..]));
        for micros in [0, 512, 513, u64::from(u32::MAX)] {
            latencies.record(&body(&[get, get, set, get]), Duration::from_micros(micros), Stamp::ZERO);
        }
        let counts = |op: Op| latencies.histograms[op as usize].each_ref().map(|it| it.load(Relaxed));
        let ones = std::array::from_fn(|bucket| u64::from([0, 9, 10, BUCKETS - 1].contains(&bucket)));
        assert_eq!((counts(Op::Set), counts(Op::Get)), (ones, ones.map(|count| 3 * count)));
        assert_eq!(latencies.slow().entries.len(), 4, "only the last batch is slow");
    }

    #[test]
    fn the_slow_log_is_bounded_and_shortens_its_entries() {
        let latencies = Latencies::default();
        assert_eq!(latencies.set(b"slowlog-max-len", b"2"), Some(Ok(())));
        assert!(latencies.set(b"slowlog-max-len", b"4097").unwrap().unwrap_err().contains("4096"));
        let keys = [&[b'k'; 130][..]; 40];
        let record = || latencies.record(&body(&[(Op::Del, &keys)]), Duration::from_secs(1), Stamp::ZERO);
        (0..3).for_each(|_| record());
        assert_eq!(latencies.set(b"slowlog-log-slower-than", b"-1"), Some(Ok(())));
        record();
        let entries = &latencies.slow().entries;
        assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), [2, 1]);
        let words = &entries[0].words;
        assert_eq!((words.len(), &words[31][..]), (32, &b"... (10 more arguments)"[..]));
        assert!(words[1].ends_with(b"kk... (2 more bytes)"));
    }
}
