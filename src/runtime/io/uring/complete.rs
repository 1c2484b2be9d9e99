//! Processes completions: what each result means for its operation, and whether the operation continues.

use super::operations::{Operation, Pending};
use super::sockets::{PausedAccept, Receive};
use super::start::closed_here;
use super::{ACCEPT_PAUSE, BELL, IGNORED, PROVIDE, Raw, Uring, ZERO_COPY};
use crate::io::driver::{BufferId, Completion, Fd, Outcome};
use crate::io::progress::Step;
use io_uring::cqueue;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

impl Uring {
    /// Processes one completion from the kernel.
    pub(super) fn complete(&mut self, raw: Raw, out: &mut Vec<Completion>) {
        match raw.name {
            IGNORED => {}
            BELL => {
                if !cqueue::more(raw.flags) {
                    self.arm_bell();
                }
            }
            // Returning a receive buffer to the kernel has failed for lack of memory. Try again, or the
            // buffer would be lost.
            name if name & PROVIDE != 0 => {
                let provide = self.buffers.provide(name as u16);
                self.push(provide);
            }
            name if name & ZERO_COPY != 0 => self.complete_zero_copy(name as u16, raw, out),
            name => {
                let index = u32::try_from(name).expect("a name that we gave");
                match self.operations.get(index).pending {
                    Pending::Accept { listener } => self.complete_accept(listener, index, raw, out),
                    Pending::Connect(_) => self.complete_connect(index, raw.result, out),
                    Pending::Receive { fd, stopping, .. } => {
                        self.complete_receive(fd, stopping, index, raw, out)
                    }
                    Pending::Send { fd, .. } => self.complete_send(fd, index, raw.result, out),
                    Pending::Write(_) | Pending::Read(_) => self.complete_transfer(index, raw.result, out),
                    Pending::Sync(_) => self.complete_sync(index, raw.result, out),
                }
            }
        }
    }

    fn complete_accept(&mut self, listener: Fd, index: u32, raw: Raw, out: &mut Vec<Completion>) {
        let token = self.operations.get(index).token;
        let open = self.sockets.descriptor(listener);
        if 0 <= raw.result {
            // SAFETY: the kernel has just given us this descriptor; nobody else owns it.
            let socket = unsafe { OwnedFd::from_raw_fd(raw.result) };
            if open.is_some() {
                match self.sockets.insert(socket) {
                    Ok(fd) => out.push(Completion { token, outcome: Outcome::Accepted(fd), last: false }),
                    Err(_full) => self.counters.accepts_put_off += 1,
                }
            }
        }
        if cqueue::more(raw.flags) {
            return;
        }
        match (open, accept_failure(raw.result)) {
            (Some(descriptor), AcceptFailure::Transient) => self.arm_accept(descriptor, index),
            (Some(_), AcceptFailure::Exhausted) => {
                self.counters.accepts_put_off += 1;
                self.operations.remove(index);
                self.sockets.end(listener);
                self.resume_at = self.now.after(ACCEPT_PAUSE);
                self.paused.push(PausedAccept { listener, token });
            }
            (open, _) => {
                self.operations.remove(index);
                self.sockets.end(listener);
                let outcome = if open.is_some() { failed(raw.result) } else { closed_here() };
                out.push(Completion { token, outcome, last: true });
            }
        }
    }

    fn complete_connect(&mut self, index: u32, result: i32, out: &mut Vec<Completion>) {
        let Operation { token, pending: Pending::Connect(connecting) } = self.operations.remove(index) else {
            unreachable!("looked at by the caller");
        };
        let outcome = if result == 0 {
            match self.sockets.insert(connecting.socket) {
                Ok(fd) => Outcome::Connected(fd),
                Err(_full) => failed(-libc::EMFILE),
            }
        } else if !connecting.later.is_empty() {
            return self.start_connect(connecting.later, token);
        } else if result == -libc::ECANCELED {
            failed(-libc::ETIMEDOUT)
        } else {
            failed(result)
        };
        out.push(Completion { token, outcome, last: true });
    }

    /// Delivers a receive's data. If the kernel has ended the request, arms it again, suspends it for lack of
    /// buffers, or reports its end. `stopping` means that `StopReceive` has cancelled it.
    fn complete_receive(&mut self, fd: Fd, stopping: bool, index: u32, raw: Raw, out: &mut Vec<Completion>) {
        let open = self.sockets.get(fd).is_some();
        if let Some(first) = cqueue::buffer_select(raw.flags) {
            self.deliver(first, raw.result, index, open, out);
            if let Pending::Receive { has_taken, .. } = &mut self.operations.get(index).pending {
                *has_taken = true;
            }
        }
        if cqueue::more(raw.flags) {
            return;
        }
        let outcome = match raw.result {
            _ if !open => closed_here(),
            0 => Outcome::Closed { stopped: false },
            received if 0 < received && !stopping && !self.capabilities.multishot_receive => {
                return self.arm_receive(fd, index);
            }
            // The receive could continue, but it has used the last buffer.
            received if 0 < received && !stopping => return self.starve(fd, index),
            received if 0 < received => Outcome::Closed { stopped: true },
            _ if stopping => Outcome::Closed { stopped: true },
            error if error == -libc::EINTR || error == -libc::EAGAIN => return self.arm_receive(fd, index),
            error if error == -libc::ENOBUFS => return self.starve(fd, index),
            error => failed(error),
        };
        let completion = self.end_receive(index, outcome);
        out.push(completion);
    }

    /// Lends the agent the buffers that a receive has filled: one, or several in consecutive ring slots if
    /// the kernel bundles them. Buffers filled for a closed socket are recycled only after all completions
    /// have been processed, because the order of the slots must not change until then.
    fn deliver(&mut self, first: u16, received: i32, index: u32, open: bool, out: &mut Vec<Completion>) {
        let token = self.operations.get(index).token;
        let mut left = received.max(0) as usize;
        let mut buffer = first;
        loop {
            let len = left.min(self.buffers.bytes_each());
            self.buffers.lend(buffer);
            if open && 0 < len {
                let outcome = Outcome::Received { buffer: BufferId(buffer), len };
                out.push(Completion { token, outcome, last: false });
            } else {
                self.buffers.unwanted.push(buffer);
            }
            left -= len;
            if left == 0 {
                return;
            }
            buffer = self.buffers.next(buffer);
        }
    }

    /// Suspends a receive that has run out of buffers. `feed` arms it again when a buffer is free.
    fn starve(&mut self, fd: Fd, index: u32) {
        let Pending::Receive { has_taken, .. } = self.operations.get(index).pending else {
            unreachable!("only receives are hungry");
        };
        self.counters.buffers_exhausted += 1;
        self.sockets.get(fd).expect("only open sockets starve").receive = Receive::Starved(index);
        self.buffers.starved[usize::from(has_taken)].push_back(index);
    }

    /// Removes a finished receive and returns its final completion.
    pub(super) fn end_receive(&mut self, index: u32, outcome: Outcome) -> Completion {
        let Operation { token, pending: Pending::Receive { fd, .. } } = self.operations.remove(index) else {
            unreachable!("only receives end as receives");
        };
        if let Some(socket) = self.sockets.get(fd) {
            socket.receive = Receive::Idle;
        }
        self.sockets.end(fd);
        Completion { token, outcome, last: true }
    }

    /// A zero-copy send has up to two results: that of any send, and a notification that the kernel no longer reads the buffers.
    fn complete_zero_copy(&mut self, loan: u16, raw: Raw, out: &mut Vec<Completion>) {
        let index = self.loans.operation(loan);
        if !cqueue::more(raw.flags) {
            self.loans.release(loan);
        }
        if cqueue::notif(raw.flags) {
            return;
        }
        let Pending::Send { fd, sending } = &mut self.operations.get(index).pending else {
            unreachable!("only sends have loans");
        };
        // Repeat the send with a copy if zero-copy is refused: Unix sockets do not support it, and the
        // pinned pages count against `RLIMIT_MEMLOCK`.
        sending.must_copy =
            matches!(-raw.result, libc::EOPNOTSUPP | libc::ENOBUFS | libc::ENOMEM | libc::EMSGSIZE);
        let (fd, result) = (*fd, if sending.must_copy { -libc::EAGAIN } else { raw.result });
        self.complete_send(fd, index, result, out);
    }

    fn complete_send(&mut self, fd: Fd, index: u32, result: i32, out: &mut Vec<Completion>) {
        let open = self.sockets.descriptor(fd);
        let Pending::Send { sending, .. } = &mut self.operations.get(index).pending else {
            unreachable!("looked at by the caller");
        };
        let whole = match usize::try_from(result) {
            Ok(sent) => sending.advance(sent),
            Err(_) => false,
        };
        let again = 0 < result || result == -libc::EINTR || result == -libc::EAGAIN;
        if let (false, true, Some(descriptor)) = (whole, again, open) {
            return self.continue_send(descriptor, index);
        }
        let Operation { token, pending: Pending::Send { sending, .. } } = self.operations.remove(index)
        else {
            unreachable!("looked at above");
        };
        if let Some(socket) = self.sockets.get(fd) {
            socket.sending = false;
        }
        self.sockets.end(fd);
        let (parts, bytes) = self.operations.sent(sending);
        let outcome = match (whole, open) {
            (true, Some(_)) => Outcome::Sent { bytes, parts },
            (_, None) => closed_here(),
            (false, Some(_)) if result == 0 => failed(-libc::EPIPE),
            (false, Some(_)) => failed(result),
        };
        out.push(Completion { token, outcome, last: true });
    }

    fn complete_sync(&mut self, index: u32, result: i32, out: &mut Vec<Completion>) {
        let Operation { token, pending: Pending::Sync(directory) } = self.operations.remove(index) else {
            unreachable!("looked at by the caller");
        };
        drop(directory);
        let outcome = if result < 0 { failed(result) } else { Outcome::Synced };
        out.push(Completion { token, outcome, last: true });
    }

    fn complete_transfer(&mut self, index: u32, result: i32, out: &mut Vec<Completion>) {
        let (Pending::Write(transfer) | Pending::Read(transfer)) = &mut self.operations.get(index).pending
        else {
            unreachable!("looked at by the caller");
        };
        let files = &self.files;
        let file_left = |file, offset| files.len(file).map_or(u64::MAX, |len| len.saturating_sub(offset));
        let step = match usize::try_from(result) {
            Ok(bytes) => transfer.progress.moved(bytes, || file_left(transfer.file, transfer.offset)),
            Err(_) if result == -libc::EINTR || result == -libc::EAGAIN => Step::Again,
            Err(_) => return self.fail_transfer(index, result, out),
        };
        if step == Step::Again {
            return self.continue_transfer(index);
        }
        let Operation { token, pending } = self.operations.remove(index);
        let outcome = match (pending, step) {
            (Pending::Write(transfer), Step::Whole) => Outcome::Written(transfer.buffer),
            (Pending::Write(transfer), Step::Ended) => {
                Outcome::Failed { error: io::ErrorKind::WriteZero.into(), buffer: Some(transfer.buffer) }
            }
            (Pending::Read(mut transfer), _) => {
                transfer.buffer.len = transfer.progress.done();
                Outcome::Read(transfer.buffer)
            }
            _ => unreachable!("looked at above"),
        };
        out.push(Completion { token, outcome, last: true });
    }

    fn fail_transfer(&mut self, index: u32, result: i32, out: &mut Vec<Completion>) {
        let Operation { token, pending: Pending::Write(transfer) | Pending::Read(transfer) } =
            self.operations.remove(index)
        else {
            unreachable!("looked at by the caller");
        };
        let error = io::Error::from_raw_os_error(-result);
        out.push(Completion {
            token,
            outcome: Outcome::Failed { error, buffer: Some(transfer.buffer) },
            last: true,
        });
    }
}

enum AcceptFailure {
    /// One connection failed, or there was no error. The listener still works.
    Transient,
    /// Descriptors or memory ran out.
    Exhausted,
    /// The listener itself has failed.
    Permanent,
}

/// Classifies the result that ended a multishot accept. According to accept(2), pending network errors of the
/// new connection are returned as errors of the call.
fn accept_failure(result: i32) -> AcceptFailure {
    match -result {
        libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM => AcceptFailure::Exhausted,
        libc::EINTR | libc::EAGAIN | libc::ECONNABORTED | libc::EPROTO | libc::EPERM => {
            AcceptFailure::Transient
        }
        libc::ENETDOWN | libc::ENOPROTOOPT | libc::EHOSTDOWN | libc::ENONET => AcceptFailure::Transient,
        libc::EHOSTUNREACH | libc::EOPNOTSUPP | libc::ENETUNREACH => AcceptFailure::Transient,
        code if code <= 0 => AcceptFailure::Transient,
        _ => AcceptFailure::Permanent,
    }
}

fn failed(result: i32) -> Outcome {
    Outcome::Failed { error: io::Error::from_raw_os_error(-result), buffer: None }
}
