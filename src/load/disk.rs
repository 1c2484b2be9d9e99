//! Whether the disk stood still under a load: it held requests, and ended none. No durable write is answered meanwhile, so a tail of latencies
//! that is as long is no matter of the protocol. Read from the kernel's counters (`Documentation/block/stat.rst`): it costs the disk nothing.

use crate::io::clock;
use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use serde::Serialize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the counters are read. A standstill is taken for shorter than it was, by up to twice as much.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Shorter ones are not counted.
const STANDSTILL_MIN: Duration = Duration::from_millis(50);
/// Places among the counters: of reads, writes, discards and flushes that have ended, and of requests under way.
const ENDED: [usize; 4] = [0, 4, 11, 15];
const HELD: usize = 8;

/// The times of 50 ms and more in which a disk ended none of the requests that it held.
#[derive(Clone, Copy, Debug, Default, Serialize, PartialEq, Eq)]
pub struct Standstills {
    /// How many.
    pub count: u64,
    /// Milliseconds of all together.
    pub total_ms: u64,
    /// Milliseconds of the longest.
    pub longest_ms: u64,
}

impl Standstills {
    /// Among looks at a disk: when, and what [`ended_while_busy`] said.
    fn among(looks: impl Iterator<Item = (Duration, Option<u64>)>) -> Standstills {
        let mut all = Standstills::default();
        let (mut first, mut last, mut before) = (Duration::ZERO, Duration::ZERO, None);
        for (at, ended) in looks {
            if ended.is_none() || ended != before {
                all.add(last - first);
                (first, before) = (at, ended);
            }
            last = at;
        }
        all.add(last - first);
        all
    }

    fn add(&mut self, span: Duration) {
        if STANDSTILL_MIN <= span {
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

/// A thread that looks at a disk, until this is dropped.
pub(super) struct DiskWatch {
    goes_on: Sender<()>,
    thread: JoinHandle<Standstills>,
}

impl DiskWatch {
    /// Of the disk that `dir` lies on; `None` where its file system names none, as in a container.
    pub(super) fn begin(dir: &Path) -> Option<DiskWatch> {
        let device = dir.metadata().ok()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
        let read = move || std::fs::read_to_string(&path).ok();
        read()?;
        let ((goes_on, end), begun) = (bounded(0), clock::monotonic());
        let looks = std::iter::from_fn(move || match end.recv_timeout(LOOK_EVERY) {
            Err(RecvTimeoutError::Timeout) => {
                Some((clock::monotonic().since(begun), ended_while_busy(&read()?)))
            }
            _ => None,
        });
        let thread =
            std::thread::Builder::new().name("disk".into()).spawn(|| Standstills::among(looks)).ok()?;
        Some(DiskWatch { goes_on, thread })
    }

    pub(super) fn end(self) -> Option<Standstills> {
        drop(self.goes_on);
        self.thread.join().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a disk that has ended so many writes, and holds so many, look after look.
    fn standstills(looks: &[(u64, u64)]) -> Standstills {
        let counters =
            looks.iter().map(|(ended, held)| format!("  7 0 56 1  {ended} 0 80 3  {held} 9 9 0 0 0 0 2 1\n"));
        Standstills::among((1..).zip(counters).map(|(at, text)| (LOOK_EVERY * at, ended_while_busy(&text))))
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
        assert_eq!(standstills(&looks), Standstills { count: 2, total_ms: 160, longest_ms: 100 });
    }
}
