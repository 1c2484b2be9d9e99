//! Restarts a node in its own process with `exec`, which is how repaired files take effect.

use quorate_core::base::{SharedCounter, lock};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The environment variable with the time of the last restart after a failure, in seconds.
const FAILED_AT: &str = "QUORATE_INTERNAL_FAILED_AT";
/// A failure that recurs sooner than this ends the node.
const PAUSE_SECONDS_MIN: u64 = 5;

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);
/// The counters that the next process inherits, each with its environment variable.
static KEPT: Mutex<Vec<(&str, SharedCounter)>> = Mutex::new(Vec::new());

/// Declares that this process is one node, and may be replaced by itself with the same arguments.
pub fn allow() {
    IS_ALLOWED.store(true, Relaxed);
}

/// Whether `allow` was called.
pub fn is_allowed() -> bool {
    IS_ALLOWED.load(Relaxed)
}

/// A counter that starts at 0 and keeps its value across restarts, through this environment variable.
pub fn kept_counter(variable: &'static str) -> SharedCounter {
    if !is_allowed() {
        return SharedCounter::default();
    }
    let counter = SharedCounter::new(read(variable).unwrap_or(0));
    lock(&KEPT).push((variable, counter.clone()));
    counter
}

fn read(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Prepares the calling thread to run the program again.
fn command() -> Command {
    // The new process gets the affinity of the thread that calls `exec`.
    super::affinity::unpin();
    // The program's file may have been replaced by an upgrade.
    let program =
        std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or("/proc/self/exe".into());
    let (mut command, mut args) = (Command::new(program), std::env::args_os());
    command.arg0(args.next().unwrap_or_default()).args(args);
    command.envs(lock(&KEPT).iter().map(|(variable, number)| (variable, number.get().to_string())));
    command
}

/// Restarts the process. Returns only if that fails.
pub fn now() -> std::io::Error {
    command().exec()
}

/// Restarts after a failure that a restart can repair. Returns if that is not allowed, or has just been
/// tried.
pub fn after_failure() {
    let now = super::clock::wall().0 / 1000;
    if is_allowed() && read(FAILED_AT).is_none_or(|last| PAUSE_SECONDS_MIN <= now.abs_diff(last)) {
        let _ = command().env(FAILED_AT, now.to_string()).exec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::affinity::{cores, pin};

    #[test]
    fn a_pinned_thread_starts_the_program_on_all_cores_of_the_process() {
        let all = cores();
        let restarting = std::thread::spawn(|| {
            assert!(pin(cores()[0]));
            drop(command());
            cores()
        });
        assert_eq!(restarting.join().unwrap(), all);
    }
}
