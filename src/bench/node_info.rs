//! Asking a node one thing, in the way of any Redis client: who leads.

use quorate_resp::read::{Item, Kind};
use quorate_runtime::http::client::Access;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// A node that takes longer is not the one to ask.
const PATIENCE: Duration = Duration::from_millis(500);
/// `INFO` is a few kilobytes.
const REPLY_MAX: usize = 1 << 20;

pub(super) trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// A plaintext connection that waits at most `PATIENCE` for an answer.
pub(super) fn connect(endpoint: &str) -> io::Result<Box<dyn Stream>> {
    connect_plain(endpoint, PATIENCE)
}

/// A connection to a server under test, over TLS if the bench uses that. It waits at most `timeout` for an answer.
pub(super) fn connect_with(endpoint: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
    let stream = connect_plain(endpoint, timeout)?;
    match Access::current().tls {
        Some(connector) => Ok(Box::new(connector.connect(endpoint, stream)?)),
        None => Ok(stream),
    }
}

fn connect_plain(endpoint: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
    if endpoint.contains('/') {
        let stream = UnixStream::connect(endpoint)?;
        stream.set_read_timeout(Some(timeout))?;
        return Ok(Box::new(stream));
    }
    let mut last = io::ErrorKind::NotFound.into();
    for address in endpoint.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, PATIENCE) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                return Ok(Box::new(stream));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The text of `INFO` from an endpoint.
pub fn info(endpoint: &str, password: Option<&str>) -> io::Result<String> {
    let mut stream = connect_with(endpoint, PATIENCE)?;
    if let Some(password) = password {
        stream.write_all(super::connection::auth_command(password).as_bytes())?;
    }
    stream.write_all(b"*1\r\n$4\r\nINFO\r\n")?;
    let mut reader = BufReader::new(stream);
    if password.is_some() {
        read_text(&mut reader)?;
    }
    read_text(&mut reader)?.ok_or_else(|| io::Error::other("the reply to INFO is not a string"))
}

/// Reads a reply. `None` for a status.
fn read_text(reader: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = String::new();
    reader.take(REPLY_MAX as u64).read_line(&mut line)?;
    let mut text = match Item::header(line.as_bytes()) {
        Some((_, Some(length @ ..=REPLY_MAX))) => vec![0; length],
        Some((Item { kind: Kind::Status, .. }, _)) => return Ok(None),
        _ if line.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
        _ => return Err(io::Error::other(line.trim_start_matches('-').trim_end())),
    };
    reader.read_exact(&mut text)?;
    String::from_utf8(text).map(Some).map_err(io::Error::other)
}

/// Which of the endpoints leads: the first whose `INFO` says `role:master`, and the last answer if none does.
pub fn leader(endpoints: &[String], password: Option<&str>) -> Result<usize, String> {
    let mut last = String::from("no endpoints");
    for (index, endpoint) in endpoints.iter().enumerate() {
        match info(endpoint, password) {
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
