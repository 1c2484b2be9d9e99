//! The client connections of the baseline's leader. Their commands are merged into one stream, and each is
//! answered once the stream is committed up to it.

use super::node::{SENDING, name};
use bytes::{Bytes, BytesMut};
use quorate_runtime::io::Uring;
use quorate_runtime::io::driver::{Driver, Fd, Op};
use std::collections::VecDeque;

/// The number of replies in the prebuilt buffer. More are sent in several parts.
const PREBUILT_REPLIES: usize = 4096;
const REPLY: &[u8] = b"+OK\r\n";

struct Client {
    fd: Fd,
    /// The number of bytes received so far of an incomplete command.
    rest: usize,
    /// The number of replies that are due to it.
    owed: usize,
    sending: bool,
    /// An empty vector that is reused for the next send.
    parts: Vec<Bytes>,
    /// The number of its commands in the batch being collected.
    gathered: usize,
}

/// Commands that went to the other processes together.
struct Batch {
    /// The stream offset at which the batch ends.
    end: u64,
    /// The index of each client with commands in the batch, and the number of those commands.
    clients: Vec<(usize, usize)>,
}

pub(super) struct Clients {
    command_bytes: usize,
    all: Vec<Option<Client>>,
    /// The bytes received since the last batch.
    stream: BytesMut,
    /// The clients that have commands in `stream`.
    gathering: Vec<usize>,
    batches: VecDeque<Batch>,
    /// `PREBUILT_REPLIES` copies of `REPLY`.
    replies: Bytes,
}

impl Clients {
    pub(super) fn new(command_bytes: usize) -> Clients {
        Clients {
            command_bytes,
            all: Vec::new(),
            stream: BytesMut::new(),
            gathering: Vec::new(),
            batches: VecDeque::new(),
            replies: Bytes::from(REPLY.repeat(PREBUILT_REPLIES)),
        }
    }

    pub(super) fn accept(&mut self, fd: Fd, driver: &mut Uring) {
        driver.submit(Op::Receive { fd }, name(self.all.len() as u64));
        let parts = Vec::new();
        self.all.push(Some(Client { fd, rest: 0, owed: 0, sending: false, parts, gathered: 0 }));
    }

    pub(super) fn sent(&mut self, index: usize, parts: Vec<Bytes>) {
        if let Some(client) = &mut self.all[index] {
            (client.sending, client.parts) = (false, parts);
        }
    }

    /// Removes a client. Returns its socket, unless it was already removed.
    pub(super) fn lost(&mut self, index: usize) -> Option<Fd> {
        self.all[index].take().map(|client| client.fd)
    }

    pub(super) fn receive(&mut self, index: usize, bytes: &[u8]) {
        self.stream.extend_from_slice(bytes);
        let Some(client) = &mut self.all[index] else { return };
        client.rest += bytes.len();
        let commands = client.rest / self.command_bytes;
        client.rest %= self.command_bytes;
        if client.gathered == 0 && 0 < commands {
            self.gathering.push(index);
        }
        client.gathered += commands;
    }

    /// Makes a batch of the bytes received since the last one, if there are any. The batch ends at stream
    /// offset `end`.
    pub(super) fn gather(&mut self, end: u64) -> Option<Bytes> {
        if self.stream.is_empty() {
            return None;
        }
        let mut batch = Batch { end, clients: Vec::new() };
        for index in self.gathering.drain(..) {
            if let Some(client) = &mut self.all[index] {
                batch.clients.push((index, std::mem::take(&mut client.gathered)));
            }
        }
        self.batches.push_back(batch);
        Some(self.stream.split().freeze())
    }

    /// Replies to the commands before stream offset `end`.
    pub(super) fn release(&mut self, end: u64, driver: &mut Uring) {
        while self.batches.front().is_some_and(|batch| batch.end <= end) {
            let batch = self.batches.pop_front().expect("looked at");
            for (index, count) in batch.clients {
                if let Some(client) = &mut self.all[index] {
                    client.owed += count;
                }
            }
        }
        for (index, client) in self.all.iter_mut().enumerate() {
            let Some(client) = client else { continue };
            if client.sending || client.owed == 0 {
                continue;
            }
            let mut parts = std::mem::take(&mut client.parts);
            while 0 < client.owed {
                let count = client.owed.min(PREBUILT_REPLIES);
                parts.push(self.replies.slice(..count * REPLY.len()));
                client.owed -= count;
            }
            client.sending = true;
            driver.submit(Op::Send { fd: client.fd, parts }, name(SENDING | index as u64));
        }
    }
}
