//! [`Connection`]: the TLS state of one socket. It turns ciphertext into plaintext and back, and does no I/O. The "user" is the agent above the TLS layer, which sees only plaintext.

use super::records::{Records, Session, Task};
use super::{Certificate, describe};
use crate::io::{Fd, Token};
use bytes::Bytes;
use std::io;

/// Parts of a send that are shorter than this are concatenated, so that they share TLS records.
const OWN_RECORD_BYTES: usize = 16 << 10;

pub(super) struct Connection {
    pub fd: Fd,
    /// The token of the user's `Accept` or `Connect`.
    pub origin: Token,
    pub phase: Phase,
    session: Session,
    pub records: Records,
    /// Received handshake bytes that have not been processed yet.
    pub input: Vec<u8>,
    /// Whether any byte has arrived.
    pub has_input: bool,
    /// Set once nothing more will be decrypted: `Ok` if the peer has closed the connection, and otherwise the
    /// error.
    pub end: Option<io::Result<()>>,
    /// The token of the user's outstanding `Receive`.
    pub receiver: Option<Token>,
    /// The user's outstanding `Send`.
    pub sender: Option<Sender>,
    /// The state of the layer's own receive operation on the socket.
    pub receive: Receive,
    /// Whether the layer has a send outstanding on the socket.
    pub is_sending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The user has not been given the socket yet.
    Handshake,
    Open,
    /// The user no longer has the socket. It is closed once its last record is sent.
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
    /// The user's vector, emptied. It carries the ciphertext to the driver and back.
    pub parts: Vec<Bytes>,
    /// Whether the driver has the ciphertext.
    pub is_submitted: bool,
}

impl Connection {
    pub fn new(fd: Fd, origin: Token, session: Session) -> Connection {
        let mut connection = Connection {
            fd,
            origin,
            phase: Phase::Handshake,
            session,
            input: Vec::new(),
            has_input: false,
            records: Records::default(),
            end: None,
            receiver: None,
            sender: None,
            receive: Receive::Idle,
            is_sending: false,
        };
        // For a client session, this produces the ClientHello.
        connection.decrypt(&[]);
        connection
    }

    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// The common name of the peer's certificate, which the handshake has verified.
    pub fn peer_name(&self) -> Option<String> {
        Certificate::parse(self.session.peer_certificates()?.first()?)?.name
    }

    /// Processes received bytes. The output goes to `records`, and a close or an error to `end`.
    pub fn decrypt(&mut self, bytes: &[u8]) {
        if self.end.is_none() {
            self.end = match self.records.run(&mut self.session, Task::Decrypt(bytes)) {
                Ok(()) => self.records.has_peer_closed.then_some(Ok(())),
                // `describe` adds advice meant for clients, and would hide the cause from
                // `certificate_refusal`.
                Err(error) if matches!(self.session, Session::Server(_)) => Some(Err(error)),
                Err(error) => Some(Err(describe(error))),
            };
        }
    }

    /// Encrypts `parts` into `records`, and returns the length of the plaintext.
    pub fn encrypt(&mut self, parts: &[Bytes]) -> io::Result<usize> {
        for run in parts.chunk_by(|a, b| a.len().max(b.len()) < OWN_RECORD_BYTES) {
            match run {
                [part] => self.records.run(&mut self.session, Task::Encrypt(part))?,
                _ => self.records.run(&mut self.session, Task::Encrypt(&run.concat()))?,
            }
        }
        Ok(parts.iter().map(Bytes::len).sum())
    }

    pub fn notify_close(&mut self) {
        // A session that has failed is closed without a close_notify alert.
        _ = self.records.run(&mut self.session, Task::NotifyClose);
    }

    /// Ends the input if the peer's certificate is revoked, and returns whether it is.
    pub fn end_if_revoked(&mut self, credentials: &super::Credentials) -> bool {
        let is_revoked = self.session.peer_certificates().is_some_and(|chain| credentials.revokes(chain));
        if is_revoked {
            (self.records.plaintext, self.end) =
                (Vec::new(), Some(Err(io::ErrorKind::PermissionDenied.into())));
        }
        is_revoked
    }
}
