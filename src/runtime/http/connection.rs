//! [`Connection`]: the socket to an admin endpoint, as a transport for `ureq`.
//!
//! `ureq` accepts no ready-made rustls configuration, and its errors do not say whether a request was sent. So the client connects
//! first, and `ureq` only speaks HTTP on that connection. No proxy or redirect can lead it to another address.

use crate::tls::{Certificate, Connector};
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use ureq::config::Config;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{self, Buffers, ConnectionDetails, LazyBuffers, NextTimeout, Transport};
use ureq::{Agent, Error, http::Uri};

const BUFFER_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Connection {
    socket: Timed,
    tls: Option<ClientConnection>,
    buffers: LazyBuffers,
    /// The request, buffered so that it goes out in one write. A busy server answers and closes at once, and
    /// a second write would fail and hide that answer.
    unsent: Vec<u8>,
    /// How long each request may take.
    wait: Duration,
    /// Whether a reply has begun, so that further output is a new request.
    is_answered: bool,
    /// Once set, each read may take this long, in place of the deadline of the request.
    pub each_read: Arc<OnceLock<Duration>>,
}

impl Connection {
    /// Connects. The connection and the first request together may take `wait`.
    pub fn open(address: &str, tls: Option<&Connector>, wait: Duration) -> io::Result<Connection> {
        let until = Instant::now() + wait;
        let mut stream = Err(io::Error::new(ErrorKind::NotFound, "the host name resolves to no address"));
        for address in address.to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, left(until)?));
        }
        let mut socket = Timed { stream: stream?, until };
        socket.stream.set_nodelay(true)?;
        let tls = tls
            .map(|tls| tls.connect(address, &mut socket))
            .transpose()?
            .map(|StreamOwned { conn, .. }| conn);
        Ok(Connection {
            socket,
            tls,
            buffers: LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES),
            unsent: Vec::new(),
            wait,
            is_answered: false,
            each_read: Arc::default(),
        })
    }

    pub fn certificate(&self) -> Option<Certificate> {
        Certificate::parse(self.tls.as_ref()?.peer_certificates()?.first()?)
    }

    /// An agent with only this connection. The timeouts of `config` have no effect.
    pub fn into_agent(self, config: Config) -> Agent {
        Agent::with_parts(config, Opened(Mutex::new(Some(self))), NoLookup)
    }

    fn send_and_receive(&mut self) -> io::Result<usize> {
        let (request, input) = (std::mem::take(&mut self.unsent), self.buffers.input_append_buf());
        let Some(tls) = &mut self.tls else {
            return self.socket.write_all(&request).and_then(|()| self.socket.read(input));
        };
        let mut stream = rustls::Stream::new(tls, &mut self.socket);
        if let Err(error) = stream.write_all(&request).and_then(|()| stream.flush()) {
            // An endpoint that refuses a certificate may close before the request is written. Its TLS alert
            // then gives the reason.
            let alert = tls.read_tls(&mut self.socket).ok().and_then(|_| tls.process_new_packets().err());
            return Err(alert.map_or(error, io::Error::other));
        }
        match stream.read(input) {
            // Replies and backups carry their own lengths, so truncation is noticed without close_notify.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            other => other,
        }
    }
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }
    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        if std::mem::take(&mut self.is_answered) {
            self.socket.until = Instant::now() + self.wait;
        }
        self.unsent.extend_from_slice(&self.buffers.output()[..amount]);
        Ok(())
    }
    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        self.socket.until = self.each_read.get().map_or(self.socket.until, |wait| Instant::now() + *wait);
        let amount = self.send_and_receive()?;
        self.buffers.input_appended(amount);
        self.is_answered = true;
        Ok(0 < amount)
    }
    /// Called only to decide whether to reuse the connection. If it is closed, the client repeats the read on
    /// a new one.
    fn is_open(&mut self) -> bool {
        true
    }
}

/// A `ureq` connector that hands out one connection that is already open.
#[derive(Debug)]
struct Opened(Mutex<Option<Connection>>);

impl transport::Connector for Opened {
    type Out = Connection;
    fn connect(&self, _: &ConnectionDetails, _: Option<()>) -> Result<Option<Connection>, Error> {
        Ok(self.0.lock().ok().and_then(|mut connection| connection.take()))
    }
}

/// A `ureq` resolver that looks nothing up.
#[derive(Debug)]
struct NoLookup;

impl Resolver for NoLookup {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// A socket with a deadline, which holds even if the other side sends a byte now and then.
#[derive(Debug)]
struct Timed {
    stream: TcpStream,
    until: Instant,
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            self.stream.set_read_timeout(Some(left(self.until)?))?;
            match self.stream.read(bytes) {
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                other => return other,
            }
        }
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(left(self.until)?))?;
        self.stream.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The time left until `until`, or a timeout error. It is never zero, which sockets do not accept as a
/// timeout.
fn left(until: Instant) -> io::Result<Duration> {
    let left = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero());
    left.ok_or_else(|| ErrorKind::TimedOut.into())
}
