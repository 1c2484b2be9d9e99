//! [`Link`]: the TLS state of one socket. It turns ciphertext into plaintext and back, and does no I/O.

use super::{Certificate, describe};
use crate::io::{Fd, Token};
use bytes::Bytes;
use rustls::Connection;
use std::io::{self, BufRead, IoSlice, Write};

pub(super) struct Link {
    pub fd: Fd,
    /// The token of the user's `Accept` or `Connect`.
    pub origin: Token,
    pub phase: Phase,
    session: Connection,
    /// Handshake bytes that wait for their turn.
    pub input: Vec<u8>,
    /// Whether any byte has arrived.
    pub has_input: bool,
    /// Decrypted, and not yet given to the user.
    pub plaintext: Vec<u8>,
    /// Encrypted, and not yet given to the driver.
    pub ciphertext: Vec<u8>,
    /// Set once nothing more will be decrypted.
    pub end: Option<io::Result<()>>,
    /// The token of the user's outstanding `Receive`.
    pub receiver: Option<Token>,
    /// The user's outstanding `Send`.
    pub sender: Option<Sender>,
    /// The state of the layer's own operations on the socket.
    pub receive: Receive,
    pub is_sending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The user does not know the socket yet.
    Handshake,
    Open,
    /// The user does not know it any more. It is closed when its last record is sent.
    Closing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Receive {
    Idle,
    Running,
    Stopping,
}

pub(super) struct Sender {
    pub token: Token,
    /// The length of the plaintext.
    pub bytes: usize,
    /// The user's vector, emptied.
    pub parts: Vec<Bytes>,
    /// Whether the driver has the ciphertext.
    pub is_submitted: bool,
}

impl Link {
    pub fn new(fd: Fd, origin: Token, mut session: Connection) -> Link {
        // The user has one send outstanding, and bounds its size.
        session.set_buffer_limit(None);
        let mut link = Link {
            fd,
            origin,
            phase: Phase::Handshake,
            session,
            input: Vec::new(),
            has_input: false,
            plaintext: Vec::new(),
            ciphertext: Vec::new(),
            end: None,
            receiver: None,
            sender: None,
            receive: Receive::Idle,
            is_sending: false,
        };
        link.collect_records();
        link
    }

    /// With many connections, a link has left the cache between two of its records.
    pub fn prefetch(&self) {
        let none: &[u8] = &[];
        let start = std::ptr::from_ref(self).addr().wrapping_sub(none.as_ptr().addr());
        (0..size_of::<Link>())
            .step_by(64)
            .for_each(|at| prefetch_index::prefetch_index(none, start.wrapping_add(at)));
    }

    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// The common name of the peer's certificate, which the handshake has verified.
    pub fn peer_name(&self) -> Option<String> {
        Certificate::parse(self.session.peer_certificates()?.first()?)?.name
    }

    pub fn decrypt(&mut self, mut bytes: &[u8]) {
        self.plaintext.reserve(if self.phase == Phase::Open { bytes.len() } else { 0 });
        while !bytes.is_empty() && self.end.is_none() {
            self.end = match self.decrypt_some(&mut bytes) {
                Ok(is_closed) => is_closed.then_some(Ok(())),
                // The description is advice for clients, and would hide the cause from `certificate_refusal`.
                Err(error) if matches!(self.session, Connection::Server(_)) => Some(Err(error)),
                Err(error) => Some(Err(describe(error))),
            };
        }
        self.collect_records();
    }

    /// Returns whether the peer has ended its side.
    fn decrypt_some(&mut self, bytes: &mut &[u8]) -> io::Result<bool> {
        let count = self.session.read_tls(bytes)?;
        let state = self.session.process_new_packets().map_err(io::Error::other)?;
        let mut reader = self.session.reader();
        while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
            let len = chunk.len();
            self.plaintext.extend_from_slice(chunk);
            reader.consume(len);
        }
        Ok(count == 0 || state.peer_has_closed())
    }

    pub fn encrypt(&mut self, parts: &[Bytes]) -> io::Result<usize> {
        let bytes = parts.iter().map(Bytes::len).sum();
        let written = match parts {
            [part] => self.session.writer().write(part)?,
            _ => {
                let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
                self.session.writer().write_vectored(&slices)?
            }
        };
        if written < bytes {
            return Err(io::ErrorKind::WriteZero.into());
        }
        // Each record of up to 16 KiB adds at most 29 bytes.
        self.ciphertext.reserve(bytes + bytes / 512 + 64);
        self.collect_records();
        Ok(bytes)
    }

    pub fn notify_close(&mut self) {
        self.session.send_close_notify();
        self.collect_records();
    }

    fn collect_records(&mut self) {
        while self.session.wants_write() {
            self.session.write_tls(&mut self.ciphertext).expect("writing to a vector cannot fail");
        }
    }
}

impl Link {
    /// Ends the input if the peer's certificate is revoked, and returns whether it is.
    pub fn end_if_revoked(&mut self, credentials: &super::Credentials) -> bool {
        let is_revoked = self.session.peer_certificates().is_some_and(|chain| credentials.revokes(chain));
        if is_revoked {
            (self.plaintext, self.end) = (Vec::new(), Some(Err(io::ErrorKind::PermissionDenied.into())));
        }
        is_revoked
    }
}
