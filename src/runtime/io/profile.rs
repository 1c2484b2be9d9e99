//! Samples the stacks of this process. It needs no privilege, unlike `perf`, which containers and the systemd unit forbid.
//!
//! Each thread gets a timer on its own CPU clock. The signal's handler follows the frame pointers, and sends the addresses to the
//! profiling thread. Time in the kernel counts for the function that made the system call.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

/// 199 Hz, a rate that no periodic work shares.
const PERIOD_NANOS: i64 = 1_000_000_000 / 199;
/// The maximum size of one sample, in machine words: the thread's number and its return addresses.
const WORDS_MAX: usize = 128;
/// The maximum number of distinct stacks. Samples with further stacks are attributed only to their thread.
const STACKS_MAX: usize = 20_000;

/// The sockets that carry the samples. They are never closed, because a late signal must not write to another
/// file that has reused the descriptor.
static SOCKETS: Mutex<Option<(UnixDatagram, UnixDatagram)>> = Mutex::new(None);
static SENDER: AtomicI32 = AtomicI32::new(-1);

/// Samples for `duration`. Returns one line for each stack: `thread;outer;inner COUNT`.
pub fn folded_stacks(duration: Duration) -> io::Result<String> {
    let mut sockets =
        SOCKETS.try_lock().map_err(|_| io::Error::other("another profile is running; wait until it ends"))?;
    let (sender, receiver) = match &*sockets {
        Some(pair) => pair,
        None => sockets.insert(UnixDatagram::pair()?),
    };
    SENDER.store(sender.as_raw_fd(), Ordering::SeqCst);
    receiver.set_read_timeout(Some(Duration::from_millis(20)))?;
    // SAFETY: all zero is a valid `sigaction`, and the handler only makes system calls.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (action.sa_sigaction, action.sa_flags) =
            (on_signal as *const () as usize, libc::SA_SIGINFO | libc::SA_RESTART);
        libc::sigaction(libc::SIGPROF, &action, std::ptr::null_mut());
    }
    let (mut threads, mut timers) = (Vec::new(), Vec::new());
    for task in std::fs::read_dir("/proc/self/task")?.flatten() {
        let Ok(id) = task.file_name().to_string_lossy().parse() else { continue };
        timers.extend(Timer::start(id, threads.len()));
        threads.push(std::fs::read_to_string(task.path().join("comm")).unwrap_or_default());
    }
    if timers.is_empty() {
        return Err(io::Error::other("the kernel refuses timer_create; allow it in the seccomp filter"));
    }
    let (start, mut counts, mut bytes) = (Instant::now(), HashMap::<Vec<u8>, u64>::new(), [0; 8 * WORDS_MAX]);
    loop {
        if duration <= start.elapsed() {
            timers.clear();
        }
        match receiver.recv(&mut bytes) {
            Ok(len) => {
                let is_kept = counts.len() < STACKS_MAX || counts.contains_key(&bytes[..len]);
                *counts.entry(bytes[..if is_kept { len } else { 8 }].into()).or_default() += 1;
            }
            Err(_) if timers.is_empty() => return Ok(fold(&threads, &counts)),
            Err(_) => {}
        }
    }
}

/// Resolves the sampled addresses to function names, and formats one line for each distinct stack.
fn fold(threads: &[String], counts: &HashMap<Vec<u8>, u64>) -> String {
    let (mut names, mut lines) = (HashMap::new(), HashMap::<Vec<u8>, u64>::new());
    for (stack, count) in counts {
        let mut words = stack.as_chunks().0.iter().map(|word| usize::from_ne_bytes(*word));
        let mut line = words.next().and_then(|at| threads.get(at)).map_or("?", |name| name.trim()).to_owned();
        for address in words.rev() {
            line += names.entry(address).or_insert_with(|| {
                let mut name = None;
                backtrace::resolve(address as _, |symbol| {
                    name = symbol.name().map(|name| format!("{name:#}").replace(';', ","))
                });
                format!(";{}", name.as_deref().unwrap_or("[unknown]"))
            });
        }
        *lines.entry(line.into()).or_default() += count;
    }
    backtrace::clear_symbol_cache();
    lines.iter().map(|(line, count)| format!("{} {count}\n", String::from_utf8_lossy(line))).collect()
}

struct Timer(libc::timer_t);

impl Timer {
    /// Starts a timer that signals `thread`, with `number` as the signal's value. `None` if the thread has
    /// ended.
    fn start(thread: i32, number: usize) -> Option<Timer> {
        let period = libc::timespec { tv_sec: 0, tv_nsec: PERIOD_NANOS };
        // Linux's encoding of a thread's CPU clock id.
        let clock = !thread << 3 | 6;
        // SAFETY: all zero is a valid `sigevent`, and all arguments outlive the calls.
        unsafe {
            let (mut event, mut timer): (libc::sigevent, _) = (std::mem::zeroed(), std::ptr::null_mut());
            (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_THREAD_ID, libc::SIGPROF);
            (event.sigev_notify_thread_id, event.sigev_value.sival_ptr) = (thread, number as _);
            (libc::timer_create(clock, &mut event, &mut timer) == 0).then(|| {
                libc::timer_settime(
                    timer,
                    0,
                    &libc::itimerspec { it_interval: period, it_value: period },
                    std::ptr::null_mut(),
                );
                Timer(timer)
            })
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is deleted once.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// The instruction pointer and the frame pointer.
fn registers(_context: &libc::mcontext_t) -> [usize; 2] {
    #[cfg(target_arch = "x86_64")]
    return [libc::REG_RIP, libc::REG_RBP].map(|at| _context.gregs[at as usize] as usize);
    #[cfg(target_arch = "aarch64")]
    return [_context.pc as usize, _context.regs[29] as usize];
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return [0; 2];
}

extern "C" fn on_signal(_: i32, info: &libc::siginfo_t, context: &libc::ucontext_t) {
    let ([address, mut frame], mut words, mut len) =
        (registers(&context.uc_mcontext), [0usize; WORDS_MAX], 2);
    // SAFETY: only local memory is touched. Assembly may use the frame pointer for anything, so the kernel reads the frames.
    unsafe {
        let (errno, process) = (*libc::__errno_location(), libc::getpid());
        // Symbols are looked up one byte before each address, as suits return addresses. Adding one makes
        // that right for the interrupted instruction too.
        (words[0], words[1]) = (info.si_value().sival_ptr as usize, address.wrapping_add(1));
        while len < WORDS_MAX {
            let mut link = [0usize; 2];
            let [to, from] =
                [link.as_mut_ptr().cast(), frame as _].map(|iov_base| libc::iovec { iov_base, iov_len: 16 });
            if libc::process_vm_readv(process, &to, 1, &from, 1, 0) != 16 || link[0] <= frame {
                break;
            }
            [frame, words[len]] = link;
            len += 1;
        }
        libc::send(SENDER.load(Ordering::Relaxed), words.as_ptr().cast(), 8 * len, libc::MSG_DONTWAIT);
        *libc::__errno_location() = errno;
    }
}
