//! Pins threads to CPU cores.
//!
//! Threads should be pinned only if every thread of the machine's Quorate processes can have its own core.
//! Two pinned threads on one core, while another is idle, are worse than no pinning. The caller supplies the
//! number of threads.

use quorate_core::base::lock;
use std::sync::Mutex;

/// A thread with this niceness gets about a tenth of a contended core.
const BACKGROUND_NICENESS: i32 = 10;

static PINNED: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// The cores that this process may run on, in the kernel's order.
pub fn cores() -> Vec<usize> {
    core_affinity::get_core_ids().unwrap_or_default().into_iter().map(|core| core.id).collect()
}

/// Assigns a core to each of `threads` threads, starting at index `first` of `allowed`. Returns `None` if
/// there are too few cores.
pub fn plan(allowed: &[usize], first: usize, threads: usize) -> Option<Vec<usize>> {
    let end = first.checked_add(threads)?;
    allowed.get(first..end).map(<[usize]>::to_vec)
}

/// Pins the calling thread. Returns false if the kernel refuses.
pub fn pin(core: usize) -> bool {
    lock(&PINNED).push(core);
    core_affinity::set_for_current(core_affinity::CoreId { id: core })
}

/// The cores of the main thread, which is never pinned.
fn process_cores() -> Vec<usize> {
    // SAFETY: all zeros are an empty set. The call writes at most the size that it is given, and every tested core is within that.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(libc::getpid(), size_of_val(&set), &mut set);
        Vec::from_iter((0..libc::CPU_SETSIZE as usize).filter(|core| libc::CPU_ISSET(*core, &set)))
    }
}

/// Restricts the calling thread to these cores. If the kernel refuses, its affinity stays unchanged.
fn set_cores(cores: &[usize]) {
    // SAFETY: all zeros are an empty set, and every added core is within its size.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cores
            .iter()
            .filter(|core| **core < libc::CPU_SETSIZE as usize)
            .for_each(|core| libc::CPU_SET(*core, &mut set));
        libc::sched_setaffinity(0, size_of_val(&set), &set);
    }
}

/// Gives the calling thread all cores of the process.
pub(super) fn unpin() {
    set_cores(&process_cores());
}

/// The cores of the process to which no thread is pinned, or all its cores if each has a pinned thread. The
/// calling thread may be pinned.
pub fn spare_cores() -> Vec<usize> {
    let all = process_cores();
    let spare = Vec::from_iter(all.iter().copied().filter(|core| !lock(&PINNED).contains(core)));
    if spare.is_empty() { all } else { spare }
}

/// Gives the calling thread a low priority, and these cores.
pub fn run_in_background(cores: &[usize]) {
    set_cores(cores);
    // SAFETY: the call takes no pointer. On Linux, 0 is the calling thread.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, BACKGROUND_NICENESS) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_pinned_when_threads_exceed_cores() {
        assert_eq!(plan(&[4, 5, 6, 7], 1, 3), Some(vec![5, 6, 7]));
        assert_eq!(plan(&[4, 5, 6, 7], 2, 3), None);
        assert_eq!(plan(&[4], usize::MAX, 1), None);
    }

    #[test]
    fn a_pinned_thread_may_run_on_that_core_only() {
        let core = *cores().last().expect("a process runs somewhere");
        let seen = std::thread::spawn(move || (pin(core), cores())).join().unwrap();
        assert_eq!(seen, (true, vec![core]));
    }
}
