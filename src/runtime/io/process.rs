//! Process utilities: reading CPU time, stopping a process cleanly, and tuning this process's memory use.

use std::time::Duration;

/// The CPU time that a process has used so far, including that of ended threads. `None` if there is no such
/// process.
pub fn cpu_time(process: u32) -> Option<Duration> {
    let process = libc::pid_t::try_from(process).ok()?;
    let mut clock = 0;
    // SAFETY: `clock` is a valid clock id that outlives the call.
    if unsafe { libc::clock_getcpuclockid(process, &mut clock) } != 0 {
        return None;
    }
    read_cpu_clock(clock)
}

/// The CPU clock of one thread, which any thread of the process can read.
#[derive(Clone, Copy, Debug)]
pub struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    /// The clock of the calling thread.
    pub fn current() -> Option<ThreadClock> {
        let mut clock = 0;
        // SAFETY: the calling thread exists, and `clock` outlives the call.
        let result = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) };
        (result == 0).then_some(ThreadClock(clock))
    }

    /// The thread's CPU time, or `None` once it has ended.
    pub fn cpu_time(self) -> Option<Duration> {
        read_cpu_clock(self.0)
    }
}

fn read_cpu_clock(clock: libc::clockid_t) -> Option<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec that outlives the call.
    if unsafe { libc::clock_gettime(clock, &mut time) } != 0 {
        return None;
    }
    Some(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Sends `SIGTERM`. Returns false if there is no such process.
pub fn terminate(process: u32) -> bool {
    signal(process, libc::SIGTERM)
}

/// Sends `SIGKILL`. Returns false if there is no such process.
pub fn kill(process: u32) -> bool {
    signal(process, libc::SIGKILL)
}

/// Sends `SIGSTOP`. Returns false if there is no such process.
pub fn pause(process: u32) -> bool {
    signal(process, libc::SIGSTOP)
}

/// Sends `SIGCONT`. Returns false if there is no such process.
pub fn resume(process: u32) -> bool {
    signal(process, libc::SIGCONT)
}

/// Sends `SIGUSR1`. Returns false if there is no such process.
pub fn user_signal_1(process: u32) -> bool {
    signal(process, libc::SIGUSR1)
}

/// Sends `SIGUSR2`. Returns false if there is no such process.
pub fn user_signal_2(process: u32) -> bool {
    signal(process, libc::SIGUSR2)
}

/// Raises the soft limit on open files to the hard limit, which is often much higher, and returns the limit
/// now in force.
pub fn open_files_max() -> usize {
    raise_limit(libc::RLIMIT_NOFILE as _)
}

/// Raises the soft limit of locked memory to the hard limit. Rings and registered buffers count against it.
pub fn raise_locked_memory() {
    raise_limit(libc::RLIMIT_MEMLOCK as _);
}

/// The kernel's page size in bytes.
pub(crate) fn page_bytes() -> usize {
    // SAFETY: no pointers are passed.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux always reports its page size")
}

/// Resident memory of this process in bytes; 0 without `/proc`.
pub fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * page_bytes() as u64
}

/// Raises a soft limit to the hard limit and returns the limit now in force.
fn raise_limit(resource: u8) -> usize {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid rlimit that outlives the call.
    if unsafe { libc::getrlimit(resource.into(), &mut limit) } != 0 {
        return usize::MAX;
    }
    let most = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
    // SAFETY: `most` is a valid rlimit that outlives the call.
    let is_raised = unsafe { libc::setrlimit(resource.into(), &most) } == 0;
    if is_raised { most.rlim_cur as usize } else { limit.rlim_cur as usize }
}

fn signal(process: u32, signal: i32) -> bool {
    // Never signal a process group, which zero and negative numbers would mean.
    let Some(process) = libc::pid_t::try_from(process).ok().filter(|process| 1 < *process) else {
        return false;
    };
    // SAFETY: no pointers are passed.
    unsafe { libc::kill(process, signal) == 0 }
}

/// Makes all threads share one malloc arena, so that any thread can reuse what another has freed. With an
/// arena per thread, memory that one thread allocates and another frees stays idle, as when one thread loads
/// a store that another then owns. Call it before starting any thread.
pub fn share_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: no pointers are passed. Failing only leaves the arenas as they were.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // Frame buffers are allocated and freed constantly. Returning each to the kernel would cost a page
        // fault for every 4 KiB.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20)
    };
}

/// Removes the calling thread's timer slack, so that its timed waits end on time and not up to 50 us later.
pub fn sharpen_timers() {
    let slack: libc::c_ulong = 1;
    // SAFETY: no pointers are passed. Failing only leaves the slack as it was.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, slack) };
}

/// The CPU time of this process in user mode and in the kernel, and its highest resident memory in bytes.
pub fn usage() -> ([Duration; 2], u64) {
    // SAFETY: a rusage consists of integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is valid and outlives the call.
    unsafe { libc::getrusage(libc::RUSAGE_SELF, &mut usage) };
    let times = [usage.ru_utime, usage.ru_stime]
        .map(|time| Duration::new(time.tv_sec as u64, 1000 * time.tv_usec as u32));
    (times, 1024 * usage.ru_maxrss as u64)
}

/// The soft limit on locked memory in bytes, if there is one.
pub fn memlock() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
    // SAFETY: `limit` is a valid rlimit that outlives the call.
    unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) };
    Some(limit.rlim_cur).filter(|bytes| *bytes != libc::RLIM_INFINITY)
}

/// The CPU time of the calling thread.
pub fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid and outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_cpu_time_rises_with_work() {
        let before = cpu_time(std::process::id()).unwrap();
        let sum =
            (0..3_000_000u64).fold(0u64, |sum, i| sum.wrapping_mul(31).wrapping_add(std::hint::black_box(i)));
        assert_ne!(std::hint::black_box(sum), 1);
        assert!(before < cpu_time(std::process::id()).unwrap());
    }

    #[test]
    fn a_child_can_be_signalled_but_a_process_group_cannot() {
        let mut child =
            std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        assert!(terminate(child.id()));
        assert!(!child.wait().unwrap().success());
        assert!(!terminate(0) && !kill(0) && !terminate(u32::MAX));
    }
}
