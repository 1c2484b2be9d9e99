//! Optional io_uring features that shorten the path to a network card: NAPI busy polling, a submission thread, zero-copy send.
//!
//! Each is probed when the ring is created. A feature that the kernel refuses stays off, and the driver works as without it.

use bytes::Bytes;
use io_uring::{IoUring, Probe, opcode, types};
use std::fmt;

/// The maximum number of zero-copy sends whose pages the kernel may hold at once. Further sends are copied.
const LOANS_MAX: usize = 1024;

/// The optional features of a ring. All are off by default.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Acceleration {
    /// For how many microseconds a waiting thread polls the card's receive queues before it sleeps (Linux 6.9); 0 for never.
    pub busy_poll_us: u32,
    /// A kernel thread takes submissions, so that a busy ring needs no system call (`SQPOLL`).
    pub sqpoll: bool,
    /// Sends of at least this many bytes are not copied into the kernel (Linux 6.1); 0 for none.
    pub zero_copy_bytes_min: usize,
}

impl Acceleration {
    /// Turns on the features that a ring gets after its creation, and returns those that are in effect.
    pub(super) fn enable(self, ring: &IoUring) -> Acceleration {
        let mut napi = types::Napi::new().set_busy_poll_timeout(self.busy_poll_us);
        let busy_polls = 0 < self.busy_poll_us && ring.submitter().register_napi(&mut napi).is_ok();
        let mut probe = Probe::new();
        let has_zero_copy = 0 < self.zero_copy_bytes_min
            && ring.submitter().register_probe(&mut probe).is_ok()
            && probe.is_supported(opcode::SendMsgZc::CODE);
        Acceleration {
            busy_poll_us: if busy_polls { self.busy_poll_us } else { 0 },
            sqpoll: ring.params().is_setup_sqpoll(),
            zero_copy_bytes_min: if has_zero_copy { self.zero_copy_bytes_min } else { 0 },
        }
    }

    /// A warning for each feature of `self` that is off in `granted`.
    pub fn refusals(self, granted: Acceleration) -> Vec<String> {
        [
            (
                self.busy_poll_us != granted.busy_poll_us,
                "io.busy_poll_us",
                "6.9 with CONFIG_NET_RX_BUSY_POLL",
            ),
            (self.sqpoll != granted.sqpoll, "io.sqpoll", "6.0 and permission to start a kernel thread"),
            (self.zero_copy_bytes_min != granted.zero_copy_bytes_min, "io.zero_copy_bytes_min", "6.1"),
        ]
        .into_iter()
        .filter(|(is_refused, ..)| *is_refused)
        .map(|(_, key, need)| {
            format!("{key}: the kernel refused this feature, so it is off; it needs Linux {need}")
        })
        .collect()
    }
}

/// Continues the line that a node prints at its start.
impl fmt::Display for Acceleration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if 0 < self.busy_poll_us {
            write!(f, ", NAPI busy polling for {} us", self.busy_poll_us)?;
        }
        if self.sqpoll {
            write!(f, ", SQPOLL")?;
        }
        if 0 < self.zero_copy_bytes_min {
            write!(f, ", zero-copy send from {} bytes", self.zero_copy_bytes_min)?;
        }
        Ok(())
    }
}

/// The buffers that zero-copy sends have lent to the kernel. The kernel reads them until the peer has
/// acknowledged them, which is long after the send's result. A send completes with that result, or a socket
/// could send only once per round trip.
#[derive(Default)]
pub(super) struct Loans {
    /// For each loan, the send's operation and its buffers. The vectors of free entries keep their capacity.
    entries: Vec<(u32, Vec<Bytes>)>,
    free: Vec<u16>,
}

impl Loans {
    /// Keeps `parts` alive for a zero-copy send, and returns the loan's number. `None` if there are too many
    /// loans.
    pub fn lend(&mut self, operation: u32, parts: &[Bytes]) -> Option<u16> {
        if self.free.is_empty() && self.entries.len() < LOANS_MAX {
            self.free.push(self.entries.len() as u16);
            self.entries.push(Default::default());
        }
        let loan = self.free.pop()?;
        let entry = &mut self.entries[usize::from(loan)];
        entry.0 = operation;
        entry.1.extend_from_slice(parts);
        Some(loan)
    }

    pub fn operation(&self, loan: u16) -> u32 {
        self.entries[usize::from(loan)].0
    }

    pub fn release(&mut self, loan: u16) {
        self.entries[usize::from(loan)].1.clear();
        self.free.push(loan);
    }
}

impl Drop for Loans {
    /// A closed socket still sends what it has queued. If that memory were reused, a peer would receive other data.
    fn drop(&mut self) {
        self.entries.drain(..).flat_map(|(_, parts)| parts).for_each(std::mem::forget);
    }
}
