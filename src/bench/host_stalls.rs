//! Whether the machine stood still under a load: its disk held requests and ended none, or its host took a core away. No durable write is
//! answered meanwhile, so a tail of latencies that is as long is no matter of the protocol. Read from the kernel's counters
//! (`Documentation/block/stat.rst`; `steal` in proc_stat(5)): it costs the disk nothing.

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use quorate_runtime::io::clock;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the counters are read. A standstill is taken for shorter than it was, by up to twice as much.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Shorter ones are not counted.
const STALL_MIN: Duration = Duration::from_millis(50);
/// Places among the counters: of reads, writes, discards and flushes that have ended, and of requests under way.
const ENDED: [usize; 4] = [0, 4, 11, 15];
const HELD: usize = 8;
/// The place of stolen time in a core's line, and its unit (`USER_HZ`).
const STOLEN: usize = 8;
const STOLEN_TICK: Duration = Duration::from_millis(10);

/// The times of 50 ms and more in which a disk ended none of the requests that it held, or a core did not run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
pub struct HostStalls {
    /// The number of stalls.
    pub count: u64,
    /// Their total duration, in milliseconds.
    pub total_ms: u64,
    /// The duration of the longest, in milliseconds.
    pub longest_ms: u64,
}

impl HostStalls {
    fn of_disk(looks: Looks) -> HostStalls {
        let mut all = HostStalls::default();
        let (mut first, mut last, mut before) = (Duration::ZERO, Duration::ZERO, None);
        for (at, counters) in looks {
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

    /// A core tells all that was taken from it at once, when it runs again.
    fn of_cores(looks: Looks) -> HostStalls {
        let (mut all, mut before) = (HostStalls::default(), Vec::new());
        for (_, stat) in looks {
            let stolen = stolen_ticks(&stat);
            let most = stolen.iter().zip(&before).map(|(now, before)| now.saturating_sub(*before)).max();
            all.add(STOLEN_TICK * most.unwrap_or(0) as u32);
            before = stolen;
        }
        all
    }

    fn add(&mut self, span: Duration) {
        if STALL_MIN <= span {
            self.count += 1;
            self.total_ms += span.as_millis() as u64;
            self.longest_ms = self.longest_ms.max(span.as_millis() as u64);
        }
    }
}

/// How many requests a disk has ended, if it holds any.
fn ended_while_busy(counters: &str) -> Option<u64> {
    let counters: Vec<u64> = counters.split_whitespace().map_while(|word| word.parse().ok()).collect();
    (*counters.get(HELD)? != 0).then(|| ENDED.iter().filter_map(|place| counters.get(*place)).sum())
}

/// Of each core, the ticks in which it had work and its host ran something else.
fn stolen_ticks(stat: &str) -> Vec<u64> {
    let cores = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    cores.filter_map(|line| line.split_whitespace().nth(STOLEN)?.parse().ok()).collect()
}

/// When a file was read, and what stood in it.
type Looks<'a> = &'a mut dyn Iterator<Item = (Duration, String)>;

/// A thread that looks at counters of the kernel, until this is dropped.
pub(super) struct StallMonitor {
    goes_on: Sender<()>,
    thread: JoinHandle<HostStalls>,
}

impl StallMonitor {
    /// Of the disk that `dir` lies on; `None` where its file system names none, as in a container.
    pub(super) fn of_disk(dir: &Path) -> Option<StallMonitor> {
        let device = dir.metadata().ok()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
        StallMonitor::begin(path, HostStalls::of_disk)
    }

    /// Starts watching this machine's cores for stalls, through `/proc/stat`.
    pub(super) fn of_cores() -> Option<StallMonitor> {
        StallMonitor::begin("/proc/stat".to_string(), HostStalls::of_cores)
    }

    fn begin(path: String, find: fn(Looks) -> HostStalls) -> Option<StallMonitor> {
        let read = move || std::fs::read_to_string(&path).ok();
        read()?;
        let ((goes_on, end), begun) = (bounded(0), clock::monotonic());
        let mut looks = std::iter::from_fn(move || match end.recv_timeout(LOOK_EVERY) {
            Err(RecvTimeoutError::Timeout) => Some((clock::monotonic().since(begun), read()?)),
            _ => None,
        });
        let thread =
            std::thread::Builder::new().name("lookout".into()).spawn(move || find(&mut looks)).ok()?;
        Some(StallMonitor { goes_on, thread })
    }

    pub(super) fn end(self) -> Option<HostStalls> {
        drop(self.goes_on);
        self.thread.join().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a disk that has ended so many writes, and holds so many, look after look.
    fn standstills(looks: &[(u64, u64)]) -> HostStalls {
        let counters =
            looks.iter().map(|(ended, held)| format!("  7 0 56 1  {ended} 0 80 3  {held} 9 9 0 0 0 0 2 1\n"));
        HostStalls::of_disk(&mut (1..).map(|at| LOOK_EVERY * at).zip(counters))
    }

    #[test]
    fn a_disk_that_is_idle_or_busy_does_not_stand_still() {
        assert_eq!(standstills(&[(5, 0); 9]).count, 0);
        assert_eq!(standstills(&(0..9).map(|ended| (ended, 3)).collect::<Vec<_>>()).count, 0);
        assert_eq!(standstills(&[[(5, 0); 3], [(5, 1); 3], [(6, 1); 3]].concat()).count, 0);
    }

    #[test]
    fn one_that_holds_requests_and_ends_none_does_also_when_the_load_ends_first() {
        let looks = [&[(5, 2); 6][..], &[(7, 0)], &[(7, 1); 4]].concat();
        assert_eq!(standstills(&looks), HostStalls { count: 2, total_ms: 160, longest_ms: 100 });
    }

    #[test]
    fn a_core_stands_still_when_much_is_taken_from_it_at_once() {
        let stolen = [(900, 700), (904, 704), (914, 712), (914, 712), (915, 717)];
        let stat = |(one, other)| {
            let line = |name, ticks| format!("{name} 1 2 3 4 5 6 7 {ticks} 0 0\n");
            line("cpu ", one + other) + &line("cpu0", one) + &line("cpu1", other) + "intr 1 2 3 4 5 6 7 8\n"
        };
        let found = HostStalls::of_cores(&mut stolen.into_iter().map(|ticks| (Duration::ZERO, stat(ticks))));
        assert_eq!(found, HostStalls { count: 2, total_ms: 150, longest_ms: 100 });
    }
}
