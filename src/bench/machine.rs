//! Describes the machine behind a measurement: kernel, cores, memory, file system, and the latency between
//! cores.

use quorate_core::base::Arrange;
use quorate_runtime::io::{affinity, clock};
use std::sync::atomic::{AtomicU64, Ordering};

pub use quorate_runtime::io::host::{Filesystem, Host};

/// The round trips per measurement, and the number of measurements.
const ROUNDS: u64 = 2_000;
const MEASUREMENTS: usize = 15;

/// Returns the nanoseconds that a cache line takes from one core to another and back, as the median of a few
/// measurements between two pinned threads. Hypervisors move virtual cores around, and this latency affects
/// all other figures. Returns `None` with a single core.
pub fn core_round_trip_ns() -> Option<f64> {
    let cores = affinity::cores();
    let (&first, &last) = (cores.first()?, cores.last()?);
    if first == last {
        return None;
    }
    let (ping, pong) = (Line(AtomicU64::new(0)), Line(AtomicU64::new(0)));
    let mut figures = std::thread::scope(|scope| {
        let echo = scope.spawn(|| {
            affinity::pin(last);
            answer(&ping.0, &pong.0);
        });
        let asker = scope.spawn(|| {
            affinity::pin(first);
            (0..MEASUREMENTS as u64)
                .map(|measurement| ask(&ping.0, &pong.0, measurement))
                .collect::<Vec<f64>>()
        });
        let figures = asker.join().expect("asking does not panic");
        echo.join().expect("answering does not panic");
        figures
    });
    figures.arrange_by(f64::total_cmp);
    Some(figures[figures.len() / 2].round())
}

/// Fills a cache line and the adjacent one, which processors prefetch with it.
#[repr(align(128))]
struct Line(AtomicU64);

fn ask(ping: &AtomicU64, pong: &AtomicU64, measurement: u64) -> f64 {
    let base = measurement * ROUNDS;
    let before = clock::monotonic();
    for round in base + 1..=base + ROUNDS {
        ping.store(round, Ordering::Release);
        wait(pong, round);
    }
    clock::monotonic().since(before).as_nanos() as f64 / ROUNDS as f64
}

fn answer(ping: &AtomicU64, pong: &AtomicU64) {
    for round in 1..=MEASUREMENTS as u64 * ROUNDS {
        wait(ping, round);
        pong.store(round, Ordering::Release);
    }
}

fn wait(line: &AtomicU64, round: u64) {
    let mut spins = 0u32;
    while line.load(Ordering::Acquire) != round {
        spins += 1;
        // Another thread has the other core. Yield so that it can finish.
        if spins.is_multiple_of(1 << 14) {
            std::thread::yield_now();
        }
        std::hint::spin_loop();
    }
}

/// Resident memory of a process in bytes.
pub fn resident_bytes(process: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().trim_end_matches(" kB").trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_kernel_cores_and_memory() {
        let host = Host::look(Some(&std::env::temp_dir()));
        assert!(!host.kernel.is_empty() && 0 < host.cores && 1 << 20 < host.memory_bytes);
        let is_memory = host.filesystem.expect("the directory has a file system").is_memory();
        assert!(is_memory || host.sync_write_us.is_some_and(|us| 0.0 < us), "{:?}", host.sync_write_us);
        assert!(1 << 20 < resident_bytes(std::process::id()).unwrap());
    }

    #[test]
    fn a_round_trip_takes_some_time_when_there_are_two_cores() {
        match core_round_trip_ns() {
            Some(nanos) => assert!(0.0 < nanos),
            None => assert_eq!(affinity::cores().len(), 1),
        }
    }
}
