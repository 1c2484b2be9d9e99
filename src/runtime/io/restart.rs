//! Lets a node start again in its own process, which is how repaired files take effect.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Holds the time at which the process has last started again after a failure, in seconds.
const FAILED_AT: &str = "QUORATE_INTERNAL_FAILED_AT";
/// A failure that comes back sooner ends the node.
const PAUSE_SECONDS_MIN: u64 = 5;

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Declares that this process is one node, and may be replaced by itself with the same arguments.
pub fn allow() {
    IS_ALLOWED.store(true, Relaxed);
}

/// Whether `allow` was called.
pub fn is_allowed() -> bool {
    IS_ALLOWED.load(Relaxed)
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
    command
}

/// Returns only if that fails.
pub fn now() -> std::io::Error {
    command().exec()
}

/// Starts again after a failure that a start can repair. Returns if that is not allowed, or has just been tried.
pub fn after_failure() {
    let now = super::clock::wall().0 / 1000;
    let last = std::env::var(FAILED_AT).ok().and_then(|text| text.parse::<u64>().ok());
    if is_allowed() && last.is_none_or(|last| PAUSE_SECONDS_MIN <= now.abs_diff(last)) {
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
