//! Chooses whether this process does its I/O with io_uring or with epoll.

use super::{process, uring};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

/// The environment variable that sets `io.backend`, also for programs without a configuration file.
pub const VARIABLE: &str = "QUORATE_IO__BACKEND";
/// The minimum limit on locked memory with which glommio, the admin endpoint's runtime, starts. It uses only
/// a third of that.
pub const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

static SETTING: OnceLock<String> = OnceLock::new();
static REFUSAL: LazyLock<Option<String>> = LazyLock::new(|| {
    process::raise_locked_memory();
    let too_low = |limit| {
        format!(
            "io_uring needs a memlock limit of {MEMLOCK_BYTES_MIN} bytes, but it is {limit}; raise it with `ulimit -l 8192`"
        )
    };
    uring::probe()
        .err()
        .map(|error| error.to_string())
        .or_else(|| process::memlock().filter(|limit| *limit < MEMLOCK_BYTES_MIN).map(too_low))
});

/// Sets `io.backend`. It has no effect once a driver exists.
pub fn choose(setting: &str) {
    SETTING.get_or_init(|| setting.into());
}

fn setting() -> &'static str {
    SETTING.get_or_init(|| std::env::var(VARIABLE).unwrap_or_default().trim().to_ascii_lowercase())
}

/// Why `auto` has fallen back to epoll, if it has.
pub fn refusal() -> Option<&'static str> {
    if matches!(setting(), "uring" | "epoll") { None } else { REFUSAL.as_deref() }
}

/// Whether drivers use epoll.
pub fn is_epoll() -> bool {
    setting() == "epoll" || refusal().is_some()
}

/// The warning about a fallback. Only the first caller gets it.
pub fn take_warning() -> Option<String> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let why = refusal().filter(|_| !IS_TAKEN.swap(true, Ordering::Relaxed))?;
    Some(format!("using epoll, which is as durable but slower: {why}"))
}
