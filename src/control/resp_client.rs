//! A blocking RESP2 connection, and the URL that describes it.

use super::members::{self, Failure};
use percent_encoding::percent_decode_str;
use quorate_resp::read::{Item, Kind, item, number};
use quorate_resp::reply::{Version, Writer};
use quorate_runtime::config::address;
use quorate_runtime::tls::Connector;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// How long a server may make no progress.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: u64 = 1 << 16;
const DEPTH_MAX: usize = 16;

#[derive(Clone, Default)]
pub struct Server {
    pub address: String,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub database: Option<u64>,
    pub tls: Option<Connector>,
    /// Whether this is the server that an import copies from, and not the cluster. It selects the advice in
    /// an error message.
    pub is_source: bool,
}

impl Server {
    /// Parses a Redis URL that was given as the option `flag`. Also returns whether the URL asks for TLS. No
    /// error shows the password.
    pub fn parse(flag: &str, url: &str) -> Result<(Server, bool), Failure> {
        let refuse = |why: String| Failure {
            kind: members::Kind::Usage,
            message: format!(
                "{flag}: {why}; the form is redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]"
            ),
        };
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("redis", url.trim()));
        let wants_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            other => return Err(refuse(format!("the scheme {other} is not supported"))),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let [user, password] =
            [user, password].map(|it| (!it.is_empty()).then(|| percent_decode_str(it).collect()));
        if rest.contains('?') {
            return Err(refuse("options after `?` are not supported".into()));
        }
        let (host, path) = rest.trim_end_matches('/').split_once('/').unwrap_or((rest, ""));
        let database = (!path.is_empty()).then(|| path.parse()).transpose();
        let database = database.map_err(|_| refuse(format!("`{path}` is not the number of a database")))?;
        let address = address::endpoint(&format!("redis://{host}")).map_err(|why| refuse(why.to_string()))?;
        Ok((Server { address, user, password, database, tls: None, is_source: false }, wants_tls))
    }

    /// Connects and logs in.
    pub fn connect(&self) -> io::Result<Connection> {
        let socket = Socket { stream: self.open()?, received: 0, heartbeat: None };
        let mut connection = Connection {
            input: BufReader::with_capacity(1 << 16, socket),
            database: 0,
            text_bytes_max: usize::MAX,
        };
        if let Some(password) = &self.password {
            connection.call(&Vec::from_iter(
                [&b"AUTH"[..]].into_iter().chain(self.user.as_deref()).chain([&password[..]]),
            ))?;
        }
        Ok(connection)
    }

    fn open(&self) -> io::Result<Box<dyn Stream>> {
        if self.address.contains('/') {
            let socket = std::os::unix::net::UnixStream::connect(&self.address)?;
            socket.set_read_timeout(Some(HEARTBEAT_INTERVAL))?;
            socket.set_write_timeout(Some(TIMEOUT))?;
            return Ok(Box::new(socket));
        }
        let mut found = Err(ErrorKind::NotFound.into());
        for address in self.address.to_socket_addrs()? {
            found = found.or_else(|_| TcpStream::connect_timeout(&address, 2 * HEARTBEAT_INTERVAL));
        }
        let plain = found?;
        plain.set_nodelay(true)?;
        plain.set_read_timeout(Some(HEARTBEAT_INTERVAL))?;
        plain.set_write_timeout(Some(TIMEOUT))?;
        Ok(match &self.tls {
            Some(connector) => Box::new(connector.connect(&self.address, plain)?),
            None => Box::new(plain),
        })
    }

    pub fn failure(&self, error: &io::Error) -> Failure {
        let (kind, cure) = match error.to_string().split(' ').next() {
            Some("NOAUTH" | "WRONGPASS") if self.is_source => (
                members::Kind::ServerError,
                " (log in to the source with --from redis://USER:PASSWORD@HOST; --user is for the cluster)",
            ),
            Some("NOAUTH" | "WRONGPASS") => (
                members::Kind::ServerError,
                " (log in to the cluster with --user NAME, and --password or QUORATE_PASSWORD)",
            ),
            _ if error.kind() == ErrorKind::Other => (members::Kind::ServerError, ""),
            _ => (members::Kind::NoConnection, "; check the server, and run the import again"),
        };
        Failure { kind, message: format!("{}: {error}{cure}", self.address) }
    }
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub struct Socket {
    stream: Box<dyn Stream>,
    received: u64,
    /// The heartbeat command, and when to send it next.
    heartbeat: Option<(Vec<u8>, Instant)>,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if let Some((bytes, due)) = self.heartbeat.as_mut().filter(|it| it.1 <= Instant::now()) {
                *due = Instant::now() + HEARTBEAT_INTERVAL / 2;
                self.stream.write_all(bytes).and_then(|()| self.stream.flush())?;
            }
            match self.stream.read(buffer) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Ok(0) => {
                    return Err(io::Error::new(ErrorKind::ConnectionAborted, "the connection was closed"));
                }
                outcome => return outcome.inspect(|len| self.received += *len as u64),
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

#[derive(PartialEq, Debug)]
pub enum Reply {
    /// A string, a status or a number.
    Text(Vec<u8>),
    Error(String),
    Null,
    List(Vec<Reply>),
}

impl Reply {
    pub fn text(&self) -> &[u8] {
        if let Reply::Text(text) = self { text } else { &[] }
    }

    pub fn is(&self, text: impl AsRef<[u8]>) -> bool {
        matches!(self, Reply::Text(own) if own == text.as_ref())
    }

    pub fn number<T: std::str::FromStr>(&self) -> Option<T> {
        number(self.text())
    }

    pub fn items(&self) -> &[Reply] {
        if let Reply::List(items) = self { items } else { &[] }
    }

    pub fn at(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Null)
    }

    /// The value after `name`, where names and values alternate.
    pub fn field(&self, name: &str) -> &Reply {
        self.items().as_chunks().0.iter().find(|[it, _]| it.is(name)).map_or(&Reply::Null, |[_, value]| value)
    }

    /// Converts an error reply into an error of kind `Other`.
    pub fn ok(self) -> io::Result<Reply> {
        if let Reply::Error(text) = self { Err(io::Error::other(text)) } else { Ok(self) }
    }
}

pub fn encode(out: &mut Vec<u8>, argv: &[&[u8]]) {
    let mut writer = Writer::new(out, Version::of_flags(0));
    writer.array(argv.len());
    argv.iter().for_each(|arg| writer.bulk(arg));
}

pub fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the reply is not that of a Redis server")
}

pub struct Connection {
    pub input: BufReader<Socket>,
    database: u64,
    /// Longer strings in a reply are truncated.
    pub text_bytes_max: usize,
}

impl Connection {
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = &mut self.input.get_mut().stream;
        stream.write_all(bytes).and_then(|()| stream.flush())
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn ask(&mut self, argv: &[&[u8]]) -> io::Result<Reply> {
        let mut bytes = Vec::new();
        encode(&mut bytes, argv);
        self.send(&bytes).and_then(|()| self.reply())
    }

    /// Like `ask`, but an error reply becomes an `Err`.
    pub fn call(&mut self, argv: &[&[u8]]) -> io::Result<Reply> {
        self.ask(argv)?.ok()
    }

    /// Switches to `database`. Waits for the reply, so that no command can reach another database.
    pub fn select(&mut self, database: u64) -> io::Result<()> {
        if database != self.database {
            self.call(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    /// Sends this command regularly while it reads.
    pub fn start_heartbeat(&mut self, argv: &[&[u8]]) {
        encode(&mut self.input.get_mut().heartbeat.insert((Vec::new(), Instant::now())).0, argv);
    }

    pub fn stop_heartbeat(&mut self) {
        self.input.get_mut().heartbeat = None;
    }

    pub fn bytes_read(&self) -> u64 {
        self.input.get_ref().received - self.input.buffer().len() as u64
    }

    /// Reads a line, skipping the empty lines that Redis sends to a waiting replica.
    pub fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        while self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 1 {
            line.clear();
        }
        Ok(line)
    }

    pub fn reply(&mut self) -> io::Result<Reply> {
        self.nested(0)
    }

    fn nested(&mut self, depth: usize) -> io::Result<Reply> {
        // Most replies are whole in the buffer, and need no copy of their first line.
        let mut rest = self.input.fill_buf()?;
        if matches!(rest.first(), Some(b'+' | b':' | b'$'))
            && let Some(Item { kind: Kind::Status | Kind::Integer | Kind::Bulk, bytes, .. }) = item(&mut rest)
            && bytes.len() <= self.text_bytes_max
        {
            let (text, left) = (bytes.to_vec(), rest.len());
            self.input.consume(self.input.buffer().len() - left);
            return Ok(Reply::Text(text));
        }
        let line = self.line()?;
        let (item, len) = Item::header(&line).filter(|_| depth < DEPTH_MAX).ok_or_else(malformed)?;
        Ok(match (item.kind, len) {
            (_, Some(len)) => {
                let kept = len.min(self.text_bytes_max);
                let mut text = Vec::with_capacity(kept.min(1 << 20) + 2);
                self.input.by_ref().take(kept as u64 + 2).read_to_end(&mut text)?;
                if kept < len {
                    io::copy(&mut self.input.by_ref().take((len - kept) as u64), &mut io::sink())?;
                }
                text.truncate(kept);
                Reply::Text(text)
            }
            (Kind::Error, _) => Reply::Error(String::from_utf8_lossy(item.bytes).into()),
            (Kind::NullBulk | Kind::NullArray, _) => Reply::Null,
            (Kind::Array, _) => {
                Reply::List((0..item.children).map(|_| self.nested(depth + 1)).collect::<Result<_, _>>()?)
            }
            _ => Reply::Text(item.bytes.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_its_parts_and_no_error_shows_its_password() {
        let (server, tls) = Server::parse("--from", " REDISS://app:p%40:s/s@[::1]:7000/3/ ").unwrap();
        assert_eq!((&server.address[..], server.database, tls), ("[::1]:7000", Some(3), true));
        assert_eq!((server.user.unwrap(), server.password.unwrap()), (b"app".into(), b"p@:s/s".into()));
        for url in ["redis://:secret@db", "valkey://secret@db:6379/"] {
            let (server, _) = Server::parse("--from", url).unwrap();
            assert_eq!(
                (&server.address[..], server.user, server.password),
                ("db:6379", None, Some("secret".into()))
            );
        }
        for url in [
            "ftp://:secret@db",
            "redis://:secret@db/x",
            "redis://:secret@db:x",
            "redis://db/0?password=secret",
        ] {
            let message = Server::parse("--from", url).err().unwrap().message;
            assert!(message.contains("the form is") && !message.contains("secret"), "{message}");
        }
    }
}
