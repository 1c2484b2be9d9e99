//! `ThreadTimes`: the CPU time of each data-plane thread, for `bench` and `ctl top`.

use quorate_core::base::{SortedMap, lock};
use quorate_runtime::io::process::ThreadClock;
use serde::{Deserialize, Serialize};
use std::sync::Mutex;
use std::time::Duration;

/// One reading of a thread's CPU time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThreadTime {
    /// Its number in the node. Threads are numbered shard by shard.
    pub thread: u32,
    /// Its shard.
    pub shard: u8,
    /// The names of its agents, separated by spaces.
    pub roles: String,
    /// The CPU time that it has used.
    pub cpu_seconds: f64,
    /// How long the node had run at this reading, in seconds.
    pub uptime: f64,
}

/// The last reading of each thread, and its CPU clock.
#[derive(Default)]
pub struct ThreadTimes(Mutex<SortedMap<u32, (ThreadTime, Option<ThreadClock>)>>);

impl ThreadTimes {
    /// Must be called on the thread that `time` describes.
    pub fn publish(&self, time: ThreadTime) {
        lock(&self.0).insert(time.thread, (time, ThreadClock::current()));
    }

    /// The readings that were taken at the same time as the threads' counters, so that ratios of the two are
    /// meaningful.
    pub fn published(&self) -> Vec<ThreadTime> {
        lock(&self.0).values().map(|(time, _)| time.clone()).collect()
    }

    /// Reads the clocks now. A published reading can be a second old, which is much of a short benchmark.
    pub fn read(&self, uptime: Duration) -> Vec<ThreadTime> {
        let threads: Vec<_> = lock(&self.0).values().cloned().collect();
        let read = |(time, clock): (ThreadTime, Option<ThreadClock>)| {
            let cpu_seconds = clock?.cpu_time()?.as_secs_f64();
            Some(ThreadTime { cpu_seconds, uptime: uptime.as_secs_f64(), ..time })
        };
        threads.into_iter().filter_map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::process::thread_cpu_time;

    #[test]
    fn another_thread_reads_the_clock_of_the_thread_that_published() {
        let times = ThreadTimes::default();
        times.publish(ThreadTime { thread: 3, roles: "store".into(), ..ThreadTime::default() });
        let before = thread_cpu_time().as_secs_f64();
        let read = std::thread::scope(|scope| scope.spawn(|| times.read(Duration::ZERO)).join().unwrap());
        assert!((before..=thread_cpu_time().as_secs_f64()).contains(&read[0].cpu_seconds), "{read:?}");
        assert_eq!(times.published(), [ThreadTime { cpu_seconds: 0.0, ..read[0].clone() }]);
    }
}
