//! Simple blocking RESP requests to a node, such as `INFO` to find the leader.

use crate::connection::{auth_command, command};
use quorate_resp::read::{self, Kind};
use quorate_runtime::http::client::Access;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// A node that takes longer to answer is skipped.
const TIMEOUT: Duration = Duration::from_millis(500);
const REPLY_MAX: usize = 16 << 20;

pub(super) trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// Retries a read that was interrupted. The kernel does not restart a read that has a timeout. Any signal
/// interrupts it, and so does the teardown of the thread's io_uring.
struct Uninterrupted<S>(S);

impl<S: Read> Read for Uninterrupted<S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }
}

impl<S: Write> Write for Uninterrupted<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A plaintext connection that waits at most `TIMEOUT` for an answer.
pub(super) fn connect(endpoint: &str) -> io::Result<Box<dyn Stream>> {
    connect_plain(endpoint, TIMEOUT)
}

/// A connection to a server under test, over TLS if the bench uses that. It waits at most `timeout` for an answer.
pub(super) fn connect_with(
    endpoint: &str,
    timeout: Duration,
    access: &Access,
) -> io::Result<Box<dyn Stream>> {
    let stream = connect_plain(endpoint, timeout)?;
    match access.connector().filter(|_| !endpoint.contains('/')) {
        Some(connector) => Ok(Box::new(connector.connect(endpoint, stream)?)),
        None => Ok(stream),
    }
}

fn connect_plain(endpoint: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
    if endpoint.contains('/') {
        let stream = UnixStream::connect(endpoint)?;
        stream.set_read_timeout(Some(timeout))?;
        return Ok(Box::new(Uninterrupted(stream)));
    }
    let stream = connect_tcp(endpoint, timeout.min(10 * TIMEOUT))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(Box::new(Uninterrupted(stream)))
}

pub(super) fn connect_tcp(endpoint: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut found = Err(io::ErrorKind::NotFound.into());
    for address in endpoint.to_socket_addrs()? {
        found = found.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    found
}

/// The text of `INFO` from an endpoint.
pub fn info(endpoint: &str, password: Option<&str>, access: &Access) -> io::Result<String> {
    let reply =
        Session::open(endpoint, auth_command(None, password), TIMEOUT, access)?.call(&command(&[b"INFO"]))?;
    let text = read::bulk(&reply).ok_or_else(|| io::Error::other("the reply to INFO is not a string"))?;
    String::from_utf8(text.into()).map_err(io::Error::other)
}

/// A connection for one command at a time.
pub(super) struct Session(Box<dyn Stream>);

impl Session {
    pub fn open(
        endpoint: &str,
        login: Option<Vec<u8>>,
        timeout: Duration,
        access: &Access,
    ) -> io::Result<Session> {
        let mut session = Session(connect_with(endpoint, timeout, access)?);
        login.map(|login| session.call(&login)).transpose().map(|_| session)
    }

    /// Sends an encoded command and returns the raw reply. An error reply becomes an error of the kind
    /// `Other`.
    pub fn call(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(command)?;
        let (mut reply, mut chunk) = (Vec::new(), [0; 16 << 10]);
        while read::reply(&mut &reply[..]).is_none() {
            match self.0.read(&mut chunk)? {
                len @ 1.. if reply.len() < REPLY_MAX => reply.extend_from_slice(&chunk[..len]),
                _ => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        match read::expect(&mut &reply[..], Kind::Error) {
            Some(error) => Err(io::Error::other(String::from_utf8_lossy(error.bytes))),
            None => Ok(reply),
        }
    }
}

/// Returns the index of the first endpoint whose `INFO` has `role:master`. If there is none, the error holds
/// the last answer.
pub fn leader(endpoints: &[String], password: Option<&str>, access: &Access) -> Result<usize, String> {
    let mut last = String::from("no endpoints");
    for (index, endpoint) in endpoints.iter().enumerate() {
        match info(endpoint, password, access) {
            Ok(text) if text.lines().any(|line| line.trim_end() == "role:master") => return Ok(index),
            Ok(text) => {
                let role =
                    text.lines().find(|line| line.starts_with("role:")).unwrap_or("no role").trim_end();
                last = format!("{endpoint}: {role}");
            }
            Err(error) => last = format!("{endpoint}: {error}"),
        }
    }
    Err(last)
}
