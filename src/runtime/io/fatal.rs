//! Runs a function on the thread that aborts or faults, before the process ends. A failed allocation, a stack overflow and a fault in a C
//! library all bypass the panic hook.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;

const SIGNALS: [c_int; 5] = [libc::SIGABRT, libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE];

struct Installed {
    hook: Box<dyn Fn() + Send + Sync>,
    /// The actions that `SIGNALS` had before.
    previous: [libc::sigaction; SIGNALS.len()],
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

/// Only the first call counts. `hook` runs in a signal handler on a small stack, so it must not allocate or lock.
pub fn on_fatal_signal(hook: impl Fn() + Send + Sync + 'static) {
    let install = |signal| {
        // SAFETY: zeroed actions are valid, and `handle` has the signature that SA_SIGINFO requires.
        unsafe {
            let [mut action, mut previous]: [libc::sigaction; 2] = std::mem::zeroed();
            action.sa_sigaction = handle as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_RESETHAND;
            libc::sigaction(signal, &action, &mut previous);
            previous
        }
    };
    INSTALLED.get_or_init(|| Installed { hook: Box::new(hook), previous: SIGNALS.map(install) });
}

/// Writes to standard error without taking its lock, which the interrupted code may hold.
pub fn write_stderr(bytes: &[u8]) {
    // SAFETY: the pointer and the length are those of a live slice.
    unsafe { libc::write(libc::STDERR_FILENO, bytes.as_ptr().cast(), bytes.len()) };
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    if let Some(Installed { hook, previous }) = INSTALLED.get() {
        hook();
        for (signal, previous) in SIGNALS.iter().zip(previous) {
            // SAFETY: the kernel has returned this action for this signal.
            unsafe { libc::sigaction(*signal, previous, std::ptr::null_mut()) };
        }
    }
    // A fault repeats by itself, with the address by which Rust's handler recognises a stack overflow. A sent
    // signal must be raised again.
    //
    // SAFETY: the kernel passes a valid `info`, and `raise` is async-signal-safe.
    unsafe {
        if (*info).si_code <= 0 {
            libc::raise(signal);
        }
    }
}
