//! Lets other threads wake a parked driver, using an atomic flag that says whether it sleeps and an eventfd
//! that the ring polls.
//!
//! It uses an eventfd rather than `MSG_RING` because the calling thread may have no ring. Both cost the same
//! (2.5-5.8 us measured).

use crate::io::driver::Doorbell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering, fence};

/// The driver's thread is running, and will check its queues before it parks.
const AWAKE: u32 = 0;
/// Another thread has rung the bell since the driver last checked.
const RUNG: u32 = 1;
/// The driver's thread is asleep, or about to sleep.
const PARKED: u32 = 2;

struct Shared {
    state: AtomicU32,
    event: OwnedFd,
}

/// A handle to the doorbell. Clones share its state.
#[derive(Clone)]
pub(super) struct Bell {
    shared: Arc<Shared>,
}

impl Bell {
    pub(super) fn new() -> io::Result<Bell> {
        // SAFETY: no pointers are passed.
        let event = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if event < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the kernel has just given us this descriptor; nobody else owns it.
        let event = unsafe { OwnedFd::from_raw_fd(event) };
        Ok(Bell { shared: Arc::new(Shared { state: AtomicU32::new(AWAKE), event }) })
    }

    /// The eventfd that the ring polls. It is never read: each write wakes the poll again, and the counter
    /// cannot overflow in practice.
    pub(super) fn descriptor(&self) -> RawFd {
        self.shared.event.as_raw_fd()
    }

    /// Clears the `RUNG` state, and returns whether it was set. The driver's thread calls it just before it
    /// checks all its queues.
    pub(super) fn answer(&self) -> bool {
        // The plain load avoids an atomic write in the common case. If it misses `RUNG`, the next turn or
        // `sleep` notices it.
        self.shared.state.load(Ordering::Relaxed) == RUNG
            && self.shared.state.swap(AWAKE, Ordering::SeqCst) == RUNG
    }

    /// Announces that the driver's thread is about to sleep. Returns false if the bell has rung since
    /// `answer`, in which case the thread must stay awake.
    pub(super) fn sleep(&self) -> bool {
        self.shared.state.compare_exchange(AWAKE, PARKED, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Announces that the driver's thread is awake again. If the bell ended the sleep, the state stays `RUNG`
    /// until `answer`.
    pub(super) fn wake(&self) {
        // The exchange fails if the bell has rung. `RUNG` then stays set for `answer`.
        let _ = self.shared.state.compare_exchange(PARKED, AWAKE, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Whether the bell has rung since `answer`. Used by a driver that spins.
    pub(super) fn has_rung(&self) -> bool {
        self.shared.state.load(Ordering::Acquire) == RUNG
    }
}

impl Doorbell for Bell {
    fn ring(&self) {
        // The driver must see whatever the caller queued before this call, even if the call does not wake it.
        // Either we see `PARKED` and wake the driver, or it has yet to pass `sleep`, or its `answer` comes
        // after our fence and it checks its queues after that.
        fence(Ordering::SeqCst);
        if self.shared.state.load(Ordering::Relaxed) == RUNG {
            return;
        }
        if self.shared.state.swap(RUNG, Ordering::SeqCst) == PARKED {
            let one = 1u64.to_ne_bytes();
            // SAFETY: pointer and length are those of a live array; the descriptor is owned by `shared`.
            // The only error is EAGAIN on a full counter, and then the poll is awake anyway.
            unsafe { libc::write(self.descriptor(), one.as_ptr().cast(), one.len()) };
        }
    }
}
