//! Detects stalls of the machine during a load: the disk had requests in flight but completed none, or the
//! hypervisor took a core away. No durable write is answered during a stall, so a latency tail of the same
//! length is not caused by the protocol. The data comes from kernel counters (`Documentation/block/stat.rst`,
//! and `steal` in proc_stat(5)), which adds no disk load.

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use quorate_runtime::io::clock;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// The sampling interval. A stall is underestimated by up to twice this time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Shorter stalls are not counted.
const STALL_MIN: Duration = Duration::from_millis(50);
/// Less stolen time is not worth a line in the report.
const STOLEN_PERCENT_MIN: u64 = 2;
/// The field indexes of completed reads, writes, discards and flushes, and of requests in flight.
const COMPLETED_FIELDS: [usize; 4] = [0, 4, 11, 15];
const IN_FLIGHT_FIELD: usize = 8;
/// The field index of stolen time in a core's line, and its unit (`USER_HZ`).
const STOLEN: usize = 8;
const STOLEN_TICK: Duration = Duration::from_millis(10);

/// The periods of at least 50 ms in which a busy disk completed no request, or a core did not run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
pub struct HostStalls {
    /// The number of stalls.
    pub count: u64,
    /// Their total duration, in milliseconds.
    pub total_ms: u64,
    /// The duration of the longest, in milliseconds.
    pub longest_ms: u64,
    /// For cores: the percentage of their time that the hypervisor has taken, in pauses of any length.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stolen_percent: Option<u64>,
}

impl HostStalls {
    /// Finds the stalls in samples of a disk's `stat` file: the periods in which it was busy and its count of
    /// completed requests did not change.
    fn of_disk(samples: Samples) -> HostStalls {
        let mut all = HostStalls::default();
        let (mut first, mut last, mut before) = (Duration::ZERO, Duration::ZERO, None);
        for (at, counters) in samples {
            let ended = ended_while_busy(&counters);
            if ended.is_none() || ended != before {
                all.add(last - first);
                (first, before) = (at, ended);
            }
            last = at;
        }
        all.add(last - first);
        all
    }

    /// Finds the stalls in samples of `/proc/stat`. A core reports all its stolen time at once, when it runs
    /// again, so a stall appears as a jump between two samples.
    fn of_cores(samples: Samples) -> HostStalls {
        let (mut all, mut before) = (HostStalls::default(), Vec::new());
        let (mut ticks, mut available) = (0, Duration::ZERO);
        for (at, stat) in samples {
            let stolen = stolen_ticks(&stat);
            let gained = stolen.iter().zip(&before).map(|(now, before)| now.saturating_sub(*before));
            all.add(STOLEN_TICK * gained.clone().max().unwrap_or(0) as u32);
            (ticks, available) = (ticks + gained.sum::<u64>(), at * stolen.len() as u32);
            before = stolen;
        }
        let stolen_percent =
            (100 * ticks * STOLEN_TICK.as_millis() as u64).checked_div(available.as_millis() as u64);
        HostStalls { stolen_percent, ..all }
    }

    /// Describes the stalls, unless they are too few to matter.
    pub(super) fn to_text(self) -> Option<String> {
        let HostStalls { count, total_ms, longest_ms, stolen_percent } = self;
        let stolen = stolen_percent
            .filter(|it| STOLEN_PERCENT_MIN <= *it)
            .map(|it| format!("took {it} % of the time"));
        let stalls = (0 < count)
            .then(|| format!("stalled {count} x, {total_ms} ms in total, longest {longest_ms} ms"));
        stolen.into_iter().chain(stalls).reduce(|stolen, stalls| format!("{stolen}, and {stalls}"))
    }

    fn add(&mut self, span: Duration) {
        if STALL_MIN <= span {
            self.count += 1;
            self.total_ms += span.as_millis() as u64;
            self.longest_ms = self.longest_ms.max(span.as_millis() as u64);
        }
    }
}

/// Returns the number of requests that a disk has completed, or `None` if it has none in flight.
fn ended_while_busy(counters: &str) -> Option<u64> {
    let counters: Vec<u64> = counters.split_whitespace().map_while(|word| word.parse().ok()).collect();
    (*counters.get(IN_FLIGHT_FIELD)? != 0)
        .then(|| COMPLETED_FIELDS.iter().filter_map(|place| counters.get(*place)).sum())
}

/// Returns for each core the ticks in which it had work but the hypervisor ran something else.
fn stolen_ticks(stat: &str) -> Vec<u64> {
    let cores = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    cores.filter_map(|line| line.split_whitespace().nth(STOLEN)?.parse().ok()).collect()
}

/// Samples of a file, each with its time and contents.
type Samples<'a> = &'a mut dyn Iterator<Item = (Duration, String)>;

/// A thread that samples kernel counters until this is dropped.
pub(super) struct StallMonitor {
    /// Nothing is sent on this channel. Dropping it stops the thread.
    keep_running: Sender<()>,
    thread: JoinHandle<HostStalls>,
}

impl StallMonitor {
    /// Starts watching the disk that holds `dir`. Returns `None` if the file system has no block device, as
    /// in a container.
    pub(super) fn of_disk(dir: &Path) -> Option<StallMonitor> {
        let device = dir.metadata().ok()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
        StallMonitor::begin(path, HostStalls::of_disk)
    }

    /// Starts watching this machine's cores for stalls, through `/proc/stat`.
    pub(super) fn of_cores() -> Option<StallMonitor> {
        StallMonitor::begin("/proc/stat".to_string(), HostStalls::of_cores)
    }

    /// Starts a thread that reads the file at `path` periodically and passes the samples to `find`. Returns
    /// `None` if the file is unreadable.
    fn begin(path: String, find: fn(Samples) -> HostStalls) -> Option<StallMonitor> {
        let read = move || std::fs::read_to_string(&path).ok();
        read()?;
        let ((keep_running, end), started) = (bounded(0), clock::monotonic());
        let mut samples = std::iter::from_fn(move || match end.recv_timeout(SAMPLE_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => Some((clock::monotonic().since(started), read()?)),
            _ => None,
        });
        let thread =
            std::thread::Builder::new().name("lookout".into()).spawn(move || find(&mut samples)).ok()?;
        Some(StallMonitor { keep_running, thread })
    }

    pub(super) fn end(self) -> Option<HostStalls> {
        drop(self.keep_running);
        self.thread.join().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the stalls for samples of a disk's completed and in-flight writes.
    fn disk_stalls(samples: &[(u64, u64)]) -> HostStalls {
        let counters = samples
            .iter()
            .map(|(ended, held)| format!("  7 0 56 1  {ended} 0 80 3  {held} 9 9 0 0 0 0 2 1\n"));
        HostStalls::of_disk(&mut (1..).map(|at| SAMPLE_INTERVAL * at).zip(counters))
    }

    #[test]
    fn an_idle_or_busy_disk_has_no_stalls() {
        assert_eq!(disk_stalls(&[(5, 0); 9]).count, 0);
        assert_eq!(disk_stalls(&(0..9).map(|ended| (ended, 3)).collect::<Vec<_>>()).count, 0);
        assert_eq!(disk_stalls(&[[(5, 0); 3], [(5, 1); 3], [(6, 1); 3]].concat()).count, 0);
    }

    #[test]
    fn a_disk_that_completes_no_request_stalls_even_at_the_end_of_the_load() {
        let samples = [&[(5, 2); 6][..], &[(7, 0)], &[(7, 1); 4]].concat();
        assert_eq!(
            disk_stalls(&samples),
            HostStalls { count: 2, total_ms: 160, longest_ms: 100, stolen_percent: None }
        );
    }

    #[test]
    fn a_jump_in_stolen_time_is_a_core_stall() {
        let stolen = [(900, 700), (904, 704), (914, 712), (914, 712), (915, 717)];
        let stat = |(one, other)| {
            let line = |name, ticks| format!("{name} 1 2 3 4 5 6 7 {ticks} 0 0\n");
            line("cpu ", one + other) + &line("cpu0", one) + &line("cpu1", other) + "intr 1 2 3 4 5 6 7 8\n"
        };
        let found =
            HostStalls::of_cores(&mut (1..).map(|at| Duration::from_millis(200 * at)).zip(stolen.map(stat)));
        assert_eq!(found, HostStalls { count: 2, total_ms: 150, longest_ms: 100, stolen_percent: Some(16) });
        assert_eq!(HostStalls { count: 0, ..found }.to_text().unwrap(), "took 16 % of the time");
    }
}
