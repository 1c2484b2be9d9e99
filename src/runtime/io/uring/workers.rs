//! Worker threads that make the blocking file system calls for the epoll backend.

use super::Raw;
use super::doorbell::Bell;
use crate::io::driver::Doorbell;
use quorate_core::base::lock;
use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

/// The maximum number of threads, which is more than a log has writes in flight.
const THREADS_MAX: usize = 8;

pub(super) enum Call {
    Write { bytes: libc::iovec, offset: u64, flags: i32 },
    Read { bytes: libc::iovec, offset: u64 },
    Sync,
    Allocate(u64),
}

// SAFETY: the bytes belong to the call's operation, which nothing touches or drops before its result has come.
unsafe impl Send for Call {}

impl Call {
    fn make(self, file: RawFd) -> i32 {
        // SAFETY: the bytes are live, see above. A file is closed only without outstanding operations.
        super::epoll::result_of(unsafe {
            match self {
                Call::Write { bytes, offset, flags } => write(file, &bytes, offset as i64, flags),
                Call::Read { bytes, offset } => libc::preadv(file, &bytes, 1, offset as i64),
                Call::Sync => libc::fsync(file) as isize,
                Call::Allocate(bytes) => libc::fallocate(file, 0, 0, bytes as i64) as isize,
            }
        })
    }
}

/// Writes with `flags`. gVisor and qemu-user refuse `RWF_DSYNC`, so there the write is synced by a separate
/// call.
unsafe fn write(file: RawFd, bytes: &libc::iovec, offset: i64, flags: i32) -> isize {
    let is_unsupported =
        || matches!(std::io::Error::last_os_error().raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOSYS));
    // SAFETY: the caller keeps the bytes live.
    unsafe {
        match libc::pwritev2(file, bytes, 1, offset, flags) {
            -1 if flags != 0 && is_unsupported() => match libc::pwritev(file, bytes, 1, offset) {
                0.. if libc::fdatasync(file) != 0 => -1,
                written => written,
            },
            written => written,
        }
    }
}

/// The calls that wait for a worker, and their results. Together they hold at most the driver's outstanding
/// operations.
#[derive(Default)]
struct Queues {
    calls: VecDeque<(u32, RawFd, Call)>,
    results: Vec<Raw>,
    is_closed: bool,
}

pub(super) struct Workers {
    shared: Arc<(Mutex<Queues>, Condvar, Bell)>,
    threads: usize,
    outstanding: usize,
}

impl Workers {
    pub fn new(bell: Bell) -> Workers {
        Workers { shared: Arc::new((Mutex::default(), Condvar::new(), bell)), threads: 0, outstanding: 0 }
    }

    pub fn start(&mut self, operation: u32, file: RawFd, call: Call) {
        self.outstanding += 1;
        if self.threads < self.outstanding.min(THREADS_MAX) {
            let (shared, thread) =
                (self.shared.clone(), std::thread::Builder::new().name("files".into()).stack_size(128 << 10));
            self.threads += usize::from(thread.spawn(move || serve(&shared)).is_ok());
        }
        let (queues, wake, bell) = &*self.shared;
        if self.threads == 0 {
            // No thread could be started. Blocking the caller is better than failing a write to the log.
            lock(queues).results.push(Raw::last(operation, call.make(file)));
            return bell.ring();
        }
        lock(queues).calls.push_back((operation, file, call));
        wake.notify_one();
    }

    /// Waits until no thread uses a buffer or a file.
    pub fn drain(&mut self) {
        while 0 < self.outstanding {
            std::thread::sleep(std::time::Duration::from_millis(1));
            self.collect(&mut Vec::new());
        }
    }

    pub fn collect(&mut self, out: &mut Vec<Raw>) {
        if 0 < self.outstanding {
            let results = &mut lock(&self.shared.0).results;
            self.outstanding -= results.len();
            out.append(results);
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        lock(&self.shared.0).is_closed = true;
        self.shared.1.notify_all();
    }
}

fn serve((queues, wake, bell): &(Mutex<Queues>, Condvar, Bell)) {
    let next = || {
        wake.wait_while(lock(queues), |it| it.calls.is_empty() && !it.is_closed)
            .unwrap_or_else(PoisonError::into_inner)
            .calls
            .pop_front()
    };
    while let Some((operation, file, call)) = next() {
        let result = Raw::last(operation, call.make(file));
        lock(queues).results.push(result);
        bell.ring();
    }
}
