//! Decides whether a [`Backend`] means io_uring or epoll on this machine.

use super::{process, uring};
use crate::config::Backend;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The environment variable that sets `io.backend`, also for programs without a configuration file.
pub const VARIABLE: &str = "QUORATE_IO__BACKEND";
/// The minimum limit on locked memory with which glommio, the admin endpoint's runtime, starts. It uses only
/// a third of that.
pub const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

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

impl Backend {
    /// The value of [`VARIABLE`], for a program without a configuration file.
    pub fn from_environment() -> Backend {
        Backend::named(&std::env::var(VARIABLE).unwrap_or_default().trim().to_ascii_lowercase())
    }

    /// Why `auto` has fallen back to epoll, if it has.
    pub fn refusal(self) -> Option<&'static str> {
        if self == Backend::Auto { REFUSAL.as_deref() } else { None }
    }

    /// Whether drivers use epoll.
    pub fn is_epoll(self) -> bool {
        self == Backend::Epoll || self.refusal().is_some()
    }

    /// The warning about a fallback. Only the first caller in the process gets it.
    pub fn take_warning(self) -> Option<String> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        let why = self.refusal().filter(|_| !IS_TAKEN.swap(true, Ordering::Relaxed))?;
        Some(format!("using epoll, which is as durable but slower: {why}"))
    }
}
