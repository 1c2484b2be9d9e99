//! The other side of `server`: a blocking HTTP client for `quorate ctl`. One request a connection, nothing that our server does not
//! speak.

use super::http::HEAD_BYTES_MAX;
use super::status::Facts;
use super::token::Token;
use quorate_runtime::tls::{self, Certificate, Connector};
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long each step of an operator's request may take.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// What it takes to reach the admin endpoints of a cluster, apart from the token for changes.
#[derive(Clone, Default, Debug)]
pub struct Access {
    /// `None` for plain HTTP.
    pub tls: Option<Connector>,
    /// The token for reads, where they need one.
    pub read_token: Option<Token>,
}

/// A node or a command talks to one cluster, from many places.
static ACCESS: Mutex<Access> = Mutex::new(Access { tls: None, read_token: None });

impl Access {
    /// Makes this the access of every [`Client`] that the process creates from now on.
    pub fn install(self) {
        *ACCESS.lock().unwrap_or_else(PoisonError::into_inner) = self;
    }
    /// The one that was installed last.
    pub fn current() -> Access {
        ACCESS.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Talks to one node's service plane.
pub struct Client {
    access: Access,
    address: String,
    wait: Duration,
    token: Option<Token>,
}

/// An HTTP response from the admin endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The response body.
    pub body: String,
}

/// Why nothing useful came back.
#[derive(thiserror::Error, Debug)]
pub enum ClientError {
    /// The connection could not be established.
    #[error(
        "no connection to {address}: {error}; is the node up, and is this its admin endpoint (admin.listen)?"
    )]
    Connect {
        /// The address of the admin endpoint.
        address: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The connection broke, or took too long.
    #[error("{address} did not answer: {error}")]
    Broken {
        /// The address of the admin endpoint.
        address: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The answer to a request that changes something did not come.
    #[error(
        "{address} did not answer the request: {error}; it may have taken effect, so check `quorate ctl status`"
    )]
    Unknown {
        /// The address of the admin endpoint.
        address: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Something else listens there.
    #[error(
        "{address} is not a Quorate admin endpoint: {why}; use the node's admin.listen address, not its client or peer port"
    )]
    Foreign {
        /// The address of the admin endpoint.
        address: String,
        /// What was unexpected about the response.
        why: String,
    },
    /// The node answered that it will not or cannot.
    #[error("{address} answered {status}: {body}")]
    Refused {
        /// The address of the admin endpoint.
        address: String,
        /// The status code.
        status: u16,
        /// The response body, which gives the reason.
        body: String,
    },
}

impl Client {
    /// For `host:port`, with or without `http://` before it. A request may take `wait`.
    pub fn new(address: &str, wait: Duration, token: Option<Token>) -> Client {
        let address = address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/');
        Client { access: Access::current(), address: address.to_string(), wait, token }
    }

    /// Replaces the process's access, for a program that talks to several clusters.
    pub fn with_access(self, access: Access) -> Client {
        Client { access, ..self }
    }

    /// The certificate that the node presents, once it is verified. `None` without TLS.
    pub fn certificate(&self) -> Result<Option<Certificate>, ClientError> {
        let Stream::Tls(stream) = self.open()? else { return Ok(None) };
        Ok(stream.conn.peer_certificates().and_then(|chain| Certificate::parse(chain.first()?)))
    }

    /// Fetches the node's status.
    pub fn status(&self) -> Result<Facts, ClientError> {
        let reply = self.get("/statusz")?;
        serde_json::from_str(&reply.body).map_err(|error| self.foreign(format!("/statusz: {error}")))
    }

    /// `GET path`: its reply, if that is a success.
    pub fn get(&self, path: &str) -> Result<Reply, ClientError> {
        self.accept(self.exchange("GET", path, &[])?)
    }

    /// `GET path`, whatever the status: `/readyz` says why with 503.
    pub fn look(&self, path: &str) -> Result<Reply, ClientError> {
        self.exchange("GET", path, &[])
    }

    /// `POST path` with the token. When the answer is lost, it may have been done.
    pub fn post(&self, path: &str) -> Result<Reply, ClientError> {
        self.post_body(path, &[])
    }

    /// `POST path` with the token and that body. When the answer is lost, it may have been done.
    pub fn post_body(&self, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        let reply = self.exchange("POST", path, body).map_err(|error| match error {
            ClientError::Broken { address, error } => ClientError::Unknown { address, error },
            other => other,
        });
        self.accept(reply?)
    }

    /// `POST path` with the token, for a response whose body ends with the connection. Each read of the body may take `wait`.
    pub fn post_streaming(&self, path: &str, body: &[u8]) -> Result<impl Read + Send + use<>, ClientError> {
        let broken = |error| self.broken(error);
        let mut reader = BufReader::new(self.send("POST", path, body, self.token.as_ref())?);
        let (mut head, mut limited) = (Vec::new(), (&mut reader).take(HEAD_BYTES_MAX as u64));
        while !head.ends_with(b"\r\n\r\n") && 0 < limited.read_until(b'\n', &mut head).map_err(broken)? {}
        if !head.starts_with(b"HTTP/1.1 200 ") {
            self.accept(self.reply(head.as_slice().chain(reader))?)?;
            return Err(self.foreign("its reply is not a stream".into()));
        }
        reader.get_mut().timed().each_read = Some(self.wait);
        Ok(reader)
    }

    fn accept(&self, reply: Reply) -> Result<Reply, ClientError> {
        if (200..300).contains(&reply.status) {
            return Ok(reply);
        }
        let body = reply.body.trim_end().to_string();
        Err(ClientError::Refused { address: self.address.clone(), status: reply.status, body })
    }

    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        let attempt = |token| self.reply(self.send(method, path, body, token)?);
        if method != "GET" {
            return attempt(self.token.as_ref());
        }
        let token = self.access.read_token.as_ref().or(self.token.as_ref());
        if self.access.tls.is_some() {
            return attempt(token);
        }
        // In plaintext, a read shows a token only to an endpoint that asks for one.
        match attempt(None)? {
            Reply { status: 401, .. } if token.is_some() => attempt(token),
            reply => Ok(reply),
        }
    }

    fn open(&self) -> Result<Stream, ClientError> {
        let stream = self.connect(Instant::now() + self.wait)?;
        let Some(connector) = &self.access.tls else { return Ok(Stream::Plain(stream)) };
        let failed = |error| ClientError::Connect { address: self.address.clone(), error };
        stream.stream.set_nodelay(true).map_err(failed)?;
        Ok(Stream::Tls(Box::new(connector.connect(&self.address, stream).map_err(failed)?)))
    }

    /// In TLS 1.3 a client learns only from its first read that its certificate was refused. The request was then not served.
    fn broken(&self, error: io::Error) -> ClientError {
        let (address, cause) = (self.address.clone(), error.get_ref().and_then(|cause| cause.downcast_ref()));
        match cause {
            Some(rustls::Error::AlertReceived(_)) => {
                ClientError::Connect { address, error: tls::describe(error) }
            }
            _ => ClientError::Broken { address, error },
        }
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
        token: Option<&Token>,
    ) -> Result<Stream, ClientError> {
        let broken = |error| self.broken(error);
        let mut stream = self.open()?;
        let bearer =
            token.map(|token| format!("Authorization: Bearer {}\r\n", token.reveal())).unwrap_or_default();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\n{bearer}\r\n",
            self.address,
            body.len()
        );
        let request = [head.as_bytes(), body].concat();
        let written = match &mut stream {
            Stream::Plain(stream) => stream.write_all(&request),
            Stream::Tls(stream) => stream.write_all(&request).and_then(|()| stream.flush()),
        };
        // An endpoint that refuses a certificate may close before the request is written, and has then said why.
        let explain = |error| match &mut stream {
            Stream::Tls(stream) => stream
                .conn
                .read_tls(&mut stream.sock)
                .ok()
                .and_then(|_| stream.conn.process_new_packets().err())
                .map_or(error, io::Error::other),
            Stream::Plain(_) => error,
        };
        written.map_err(explain).map_err(broken)?;
        Ok(stream)
    }

    fn reply(&self, stream: impl Read) -> Result<Reply, ClientError> {
        let broken = |error| self.broken(error);
        let mut bytes = Vec::new();
        stream.take(RESPONSE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(broken)?;
        if bytes.is_empty() {
            return Err(broken(io::ErrorKind::UnexpectedEof.into()));
        }
        read_reply(&bytes).map_err(|why| self.foreign(why))
    }

    fn connect(&self, until: Instant) -> Result<Timed, ClientError> {
        let failed = |error| ClientError::Connect { address: self.address.clone(), error };
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
        for address in self.address.to_socket_addrs().map_err(failed)? {
            match left(until).and_then(|left| TcpStream::connect_timeout(&address, left)) {
                Ok(stream) => return Ok(Timed { stream, until, each_read: None }),
                Err(error) => last = error,
            }
        }
        Err(failed(last))
    }

    fn foreign(&self, why: String) -> ClientError {
        ClientError::Foreign { address: self.address.clone(), why }
    }
}

enum Stream {
    Plain(Timed),
    Tls(Box<StreamOwned<ClientConnection, Timed>>),
}

impl Stream {
    fn timed(&mut self) -> &mut Timed {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => &mut stream.sock,
        }
    }
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.read(bytes),
            // Replies and backups carry their own lengths, so a cut is noticed without close_notify.
            Stream::Tls(stream) => match stream.read(bytes) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
                other => other,
            },
        }
    }
}

/// A connection for one request, which ends in time even if the other side sends a byte now and then.
struct Timed {
    stream: TcpStream,
    until: Instant,
    /// For a streamed body: the time for each read, in place of `until`.
    each_read: Option<Duration>,
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.each_read.map_or_else(|| left(self.until), Ok)?))?;
        self.stream.read(bytes)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(left(self.until)?))?;
        self.stream.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// How much time there is; never none, which would mean for ever.
fn left(until: Instant) -> io::Result<Duration> {
    let left = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero());
    left.ok_or_else(|| io::ErrorKind::TimedOut.into())
}

/// Reads a whole response. The length it tells must be the length it has: a shorter one was cut.
fn read_reply(bytes: &[u8]) -> Result<Reply, String> {
    if RESPONSE_BYTES_MAX < bytes.len() as u64 {
        return Err(format!("its reply is longer than {RESPONSE_BYTES_MAX} bytes"));
    }
    let end = bytes
        .windows(4)
        .position(|four| four == b"\r\n\r\n")
        .ok_or("its reply has no complete HTTP header")?;
    let head = std::str::from_utf8(&bytes[..end]).map_err(|_| "its reply header is not UTF-8")?;
    let body = std::str::from_utf8(&bytes[end + 4..]).map_err(|_| "its reply body is not UTF-8")?;
    let mut lines = head.split("\r\n");
    let first = lines.next().unwrap_or_default();
    let status =
        first.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| format!("its reply begins with {first:?}"))?;
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    match length {
        Some(length) if length == body.len() => Ok(Reply { status, body: body.to_string() }),
        Some(length) => Err(format!("its reply body has {} bytes instead of {length}", body.len())),
        None => Err("its reply has no Content-Length".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_reply_is_one() {
        let whole = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 3\r\n\r\nabc";
        assert_eq!(read_reply(whole), Ok(Reply { status: 503, body: "abc".into() }));
        for end in 0..whole.len() {
            assert!(read_reply(&whole[..end]).is_err(), "cut at {end}");
        }
        let odd: [&[u8]; 5] = [
            b"",
            b"-ERR unknown command 'GET'\r\n",
            b"HTTP/1.1 2x0 OK\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n\xff",
        ];
        for bytes in odd {
            assert!(read_reply(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn a_change_whose_answer_is_lost_may_have_been_made() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new(&listener.local_addr().unwrap().to_string(), Duration::from_secs(5), None);
        let reset = std::thread::spawn(move || {
            for _ in 0..2 {
                // Closed with bytes unread: the other side is told that the connection is reset.
                let (mut stream, _) = listener.accept().unwrap();
                stream.read_exact(&mut [0; 1]).unwrap();
            }
        });
        assert!(matches!(client.post("/leader/transfer"), Err(ClientError::Unknown { .. })));
        assert!(matches!(client.get("/statusz"), Err(ClientError::Broken { .. })));
        reset.join().unwrap();
    }

    #[test]
    fn whoever_sends_a_byte_now_and_then_holds_nobody_for_longer_than_a_request_may_take() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let drips = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\n{:40}", "");
            // It gives up when the other side has hung up.
            reply.bytes().all(|byte| {
                std::thread::sleep(Duration::from_millis(20));
                stream.write_all(&[byte]).is_ok()
            })
        });
        let client = Client::new(&address, Duration::from_millis(200), None);
        assert!(matches!(client.get("/statusz"), Err(ClientError::Broken { .. })));
        drips.join().unwrap();
    }

    #[test]
    fn nobody_there_is_told_with_the_address() {
        // A port that was free a moment ago and that nobody listens on.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let client = Client::new(&format!("http://127.0.0.1:{port}/"), Duration::from_secs(5), None);
        let error = client.get("/statusz").unwrap_err();
        assert!(matches!(error, ClientError::Connect { .. }), "{error}");
        assert!(error.to_string().contains(&format!("127.0.0.1:{port}")));
    }
}
