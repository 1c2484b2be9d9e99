//! Creates the ring. It tries the setup modes in order, from the best down to that of the oldest supported
//! kernel, and reports which it got.

use super::error::{DriverError, Machine};
use crate::config::Backend;
use io_uring::{Builder, IoUring};
use std::fmt;
use std::time::Duration;

/// The kernel's submission thread sleeps after this long without work.
const SQPOLL_IDLE_MS: u32 = 5;

/// The configuration of a core's ring. It determines all of a driver's memory use.
#[derive(Clone, Copy, Debug)]
pub struct UringOptions {
    /// Whether the driver uses a ring at all.
    pub backend: Backend,
    /// The size of the submission queue, at 80 bytes per entry. When it is full, the driver must enter the
    /// kernel.
    pub submissions: u32,
    /// The size of the completion queue, at 16 bytes per entry. The kernel keeps any overflow, at a cost.
    pub completions: u32,
    /// The number of the core's receive buffers, a power of two. It limits how many receives complete between
    /// two turns.
    pub receive_buffers: u16,
    /// The size of each receive buffer. Together they should fit in the L2 cache.
    pub receive_bytes: u32,
    /// Buffers for short durable writes that are registered with the kernel; they count against `RLIMIT_MEMLOCK`.
    pub write_buffers: u16,
    /// The size of each write buffer, a multiple of 4096.
    pub write_bytes: usize,
    /// Makes `park` poll instead of sleeping, which lowers latency but uses a whole core.
    pub spin: bool,
    /// How long a connect waits for its host name to resolve. A slower lookup continues, and a later connect
    /// uses its result.
    pub names_within: Duration,
    /// Let one receive fill several buffers, where the kernel can.
    pub receive_bundles: bool,
}

impl UringOptions {
    /// A node's defaults: 256 KiB of receive buffers and 32 KiB of registered memory.
    pub const fn node(backend: Backend) -> UringOptions {
        UringOptions {
            backend,
            submissions: 256,
            completions: 2048,
            // Of 16 buffers of 16 KiB, 32 of 8 KiB and 64 of 4 KiB, this choice used the least CPU with 64
            // pipelining connections.
            receive_buffers: 32,
            receive_bytes: 8 * 1024,
            write_buffers: 4,
            write_bytes: 8 * 1024,
            spin: false,
            names_within: Duration::from_millis(20),
            receive_bundles: true,
        }
    }

    /// Like `node`, for a program without a configuration file.
    pub fn from_environment() -> UringOptions {
        UringOptions::node(Backend::from_environment())
    }
}

// Twenty nodes of one user fit into 8 MiB of lockable memory.
const _: () = {
    let options = UringOptions::node(Backend::Uring);
    assert!(options.write_buffers as usize * options.write_bytes < 384 * 1024);
};

/// How the kernel processes a ring's completions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The kernel processes completions all at once, when the thread asks for them (Linux 6.1).
    Deferred,
    /// The kernel never interrupts the thread to process completions (Linux 6.0).
    SingleIssuer,
    /// Like `SingleIssuer`, but a receive must be armed again after each result (Linux 5.19).
    Cooperative,
}

/// The io_uring features of this machine's kernel. A node prints them at start-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// How completions are processed.
    pub mode: Mode,
    /// Receives stay armed.
    pub multishot_receive: bool,
    /// One receive may fill several buffers (Linux 6.10).
    pub bundles: bool,
    /// Receive buffers are in a buffer ring. If the kernel refuses one, each buffer is provided by a request of its own.
    pub buffer_ring: bool,
    /// Bytes registered for durable writes; 0 when the kernel refused them.
    pub registered_bytes: usize,
    /// The kernel release, as `uname -r` prints it.
    pub kernel: String,
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self.mode {
            Mode::Deferred => "single issuer, deferred task run",
            Mode::SingleIssuer => "single issuer, cooperative task run",
            Mode::Cooperative => "cooperative task run",
        };
        let receive = match (self.multishot_receive, self.bundles) {
            (false, _) => "one-shot receive",
            (true, false) => "multishot receive",
            (true, true) => "multishot receive in bundles",
        };
        let registered = self.registered_bytes / 1024;
        let buffers = if self.buffer_ring { "" } else { " with provided buffers (buffer ring refused)" };
        write!(
            f,
            "io_uring on Linux {}: {mode}, {receive}{buffers}, {registered} KiB registered",
            self.kernel
        )
    }
}

/// Creates a ring in the best mode that the kernel supports.
pub(super) fn build(options: &UringOptions, sqpoll: bool) -> Result<(IoUring, Capabilities), DriverError> {
    let machine = Machine::look();
    let granted = |ring: IoUring, mode| {
        let capabilities = Capabilities {
            mode,
            multishot_receive: mode != Mode::Cooperative,
            bundles: options.receive_bundles && ring.params().is_feature_recvsend_bundle(),
            buffer_ring: true,
            registered_bytes: 0,
            kernel: machine.release.clone(),
        };
        (ring, capabilities)
    };
    // The kernel's thread runs the completions, so the flags for deferred and cooperative task run do not apply.
    if sqpoll
        && let Ok(ring) =
            common(options).setup_single_issuer().setup_sqpoll(SQPOLL_IDLE_MS).build(options.submissions)
    {
        return Ok(granted(ring, Mode::SingleIssuer));
    }
    let mut refusal = None;
    for mode in [Mode::Deferred, Mode::SingleIssuer, Mode::Cooperative] {
        match builder(mode, options).build(options.submissions) {
            Ok(ring) => return Ok(granted(ring, mode)),
            // An older kernel refuses unknown flags with EINVAL. Try the next mode.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => refusal = Some(error),
            Err(error) => return Err(machine.explain("the ring", error)),
        }
    }
    assert!(refusal.is_some());
    Err(DriverError::Kernel { release: machine.release, need: "io_uring with cooperative task run" })
}

fn common(options: &UringOptions) -> Builder {
    let mut builder = IoUring::builder();
    builder.dontfork().setup_clamp().setup_cqsize(options.completions).setup_submit_all();
    builder
}

fn builder(mode: Mode, options: &UringOptions) -> Builder {
    let mut builder = common(options);
    // With the taskrun flag, checking an idle ring needs no system call.
    match mode {
        Mode::Deferred => builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag(),
        Mode::SingleIssuer => builder.setup_single_issuer().setup_coop_taskrun().setup_taskrun_flag(),
        Mode::Cooperative => builder.setup_coop_taskrun().setup_taskrun_flag(),
    };
    builder
}

/// Tries each of the three system calls, because a filter can refuse any of them.
pub(crate) fn probe() -> Result<(), DriverError> {
    let (ring, _) =
        build(&UringOptions { submissions: 4, completions: 8, ..UringOptions::node(Backend::Uring) }, false)?;
    let used = ring.submit().and_then(|_| ring.submitter().register_probe(&mut io_uring::Probe::new()));
    used.map_err(|error| Machine::look().explain("the ring", error))
}

/// The capabilities of the epoll backend: receives stay armed, and no other io_uring feature applies.
pub(super) fn without_ring() -> Capabilities {
    Capabilities {
        mode: Mode::Cooperative,
        multishot_receive: true,
        bundles: false,
        buffer_ring: false,
        registered_bytes: 0,
        kernel: Machine::look().release,
    }
}
