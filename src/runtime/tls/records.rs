//! [`Records`]: encrypts and decrypts TLS records through rustls's unbuffered API. The buffered API keeps a buffer for each connection, which is evicted from the CPU cache between records.

use rustls::CommonState;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use std::io;

/// The limit on incomplete input, the same as in rustls's buffered API. Only a handshake message that spans
/// several records can reach it.
const UNFINISHED_BYTES_MAX: usize = 64 << 10;
const RECORD_BYTES: usize = 16 << 10;
/// The bytes that TLS 1.3 adds to a record. Where more space is needed, rustls asks for it.
const RECORD_OVERHEAD: usize = 22;

pub(super) enum Session {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

impl std::ops::Deref for Session {
    type Target = CommonState;
    fn deref(&self) -> &CommonState {
        match self {
            Session::Client(session) => session,
            Session::Server(session) => session,
        }
    }
}

/// The methods common to client and server connections, for which rustls has no trait.
trait Side {
    type Data;
    fn next<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;
    fn has_output(&self) -> bool;
}

impl Side for UnbufferedClientConnection {
    type Data = ClientConnectionData;
    fn next<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(input)
    }
    fn has_output(&self) -> bool {
        self.wants_write()
    }
}

impl Side for UnbufferedServerConnection {
    type Data = ServerConnectionData;
    fn next<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(input)
    }
    fn has_output(&self) -> bool {
        self.wants_write()
    }
}

#[derive(Clone, Copy)]
pub(super) enum Task<'a> {
    Decrypt(&'a [u8]),
    Encrypt(&'a [u8]),
    NotifyClose,
}

/// The bytes that pass through a session. An idle connection holds none.
#[derive(Default)]
pub(super) struct Records {
    /// Received, and not yet a whole record or handshake message. rustls keeps offsets into it.
    unfinished: Vec<u8>,
    /// Decrypted bytes that the agent above the TLS layer has not received yet.
    pub plaintext: Vec<u8>,
    /// Encrypted, and not yet given to the driver.
    pub ciphertext: Vec<u8>,
    pub has_peer_closed: bool,
    /// Whether an error has occurred. rustls must see no input after one.
    has_failed: bool,
}

impl Records {
    /// Runs `task`, and appends its output to `plaintext` and `ciphertext`. After an error, every further
    /// call fails.
    pub fn run(&mut self, session: &mut Session, task: Task<'_>) -> io::Result<()> {
        if self.has_failed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if let Task::Decrypt(bytes) = task {
            self.unfinished.extend_from_slice(bytes);
        }
        let used = match session {
            Session::Client(side) => self.process(side, task),
            Session::Server(side) => self.process(side, task),
        };
        self.has_failed = used.is_err();
        match used {
            Ok(used) if used < self.unfinished.len() => drop(self.unfinished.drain(..used)),
            _ => self.unfinished = Vec::new(),
        }
        used.map(drop)
    }

    /// Runs `task` on the session. Returns the number of input bytes consumed.
    fn process(&mut self, side: &mut impl Side, task: Task<'_>) -> io::Result<usize> {
        let (mut used, mut failure, total) = (0, None, self.unfinished.len());
        // After an error, continue only to fetch the alert that reports it.
        while failure.is_none() || side.has_output() {
            let (left, out) = (total - used, &mut self.ciphertext);
            let UnbufferedStatus { discard, state } = side.next(&mut self.unfinished[used..]);
            used += discard;
            match (state, task) {
                (Ok(ConnectionState::ReadTraffic(mut records)), _) => {
                    self.plaintext.reserve(left);
                    while let Some(record) = records.next_record().transpose().map_err(io::Error::other)? {
                        self.plaintext.extend_from_slice(record.payload);
                        used += record.discard;
                    }
                }
                (Ok(ConnectionState::EncodeTlsData(mut record)), _) => append(out, 0, |space| {
                    record.encode(space).map_err(|error| match error {
                        EncodeError::InsufficientSize(size) => size.into(),
                        EncodeError::AlreadyEncoded => unreachable!("each record is encoded once"),
                    })
                })?,
                (Ok(ConnectionState::TransmitTlsData(records)), _) => records.done(),
                (Ok(ConnectionState::PeerClosed), _) => self.has_peer_closed = true,
                (Ok(ConnectionState::WriteTraffic(mut writer)), Task::Encrypt(bytes)) => {
                    let size = bytes.len() + bytes.len().div_ceil(RECORD_BYTES) * RECORD_OVERHEAD;
                    return append(out, size, |space| writer.encrypt(bytes, space)).map(|()| used);
                }
                (Ok(ConnectionState::WriteTraffic(mut writer)), Task::NotifyClose) => {
                    return append(out, 0, |space| writer.queue_close_notify(space)).map(|()| used);
                }
                (Ok(_), Task::Decrypt(_)) => break,
                (Ok(_), _) => return Err(io::ErrorKind::NotConnected.into()),
                (Err(error), _) => failure = Some(error),
            }
        }
        match failure {
            Some(error) => Err(io::Error::other(error)),
            None if UNFINISHED_BYTES_MAX < total - used => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "a TLS handshake message exceeds 64 KiB"))
            }
            None => Ok(used),
        }
    }
}

/// Appends the output of `write`. `size` is a first guess at its length.
fn append(
    out: &mut Vec<u8>,
    mut size: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> io::Result<()> {
    let start = out.len();
    loop {
        out.resize(start + size, 0);
        let written = write(&mut out[start..]);
        out.truncate(start + written.as_ref().unwrap_or(&0));
        match written {
            Err(EncryptError::InsufficientSize(needed)) => size = needed.required_size,
            written => return written.map(drop).map_err(io::Error::other),
        }
    }
}
