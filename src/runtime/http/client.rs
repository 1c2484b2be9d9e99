//! A blocking HTTP client for the admin endpoint, used by `quorate ctl`. It supports only what that server
//! does.

pub use super::access::Access;
use super::connection::Connection;
use super::message::HEAD_BYTES_MAX;
use super::token::{Token, bearer};
use crate::tls::{self, Certificate};
use quorate_core::base::lock;
use serde::de::DeserializeOwned;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::sync::Mutex;
use std::time::Duration;
use ureq::http::{Request, Response, Uri, Version};
use ureq::{Agent, Body};

/// How long each step of an operator's request may take.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// A client for callers that do not know the type of a node's status.
pub type Client = ClientOf<serde_json::Value>;

/// Talks to the admin endpoint of one node, whose status is an `S`.
pub struct ClientOf<S> {
    status: PhantomData<fn() -> S>,
    access: Access,
    address: String,
    /// How long each request may take.
    wait: Duration,
    keeps_alive: bool,
    /// The kept-alive connection of the last read.
    idle: Mutex<Option<Agent>>,
}

/// An HTTP response from the admin endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The response body.
    pub body: String,
}

/// Why a request failed.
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
    /// A request that changes something got no reply, so its outcome is unknown.
    #[error(
        "{address} did not answer the request: {error}; it may have taken effect, so check `quorate ctl status`"
    )]
    Unknown {
        /// The address of the admin endpoint.
        address: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Some other service listens at the address.
    #[error(
        "{address} is not a Quorate admin endpoint: {why}; use the node's admin.listen address, not its client or peer port"
    )]
    Foreign {
        /// The address of the admin endpoint.
        address: String,
        /// What was unexpected about the response.
        why: String,
    },
    /// The node replied with an error status.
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

impl<S: DeserializeOwned> ClientOf<S> {
    /// Creates a client for `host:port`, with or without `http://` before it. Each request may take `wait`.
    pub fn new(address: &str, wait: Duration, access: &Access) -> Self {
        Self {
            status: PhantomData,
            access: access.clone(),
            address: authority(address).into(),
            wait,
            keeps_alive: false,
            idle: Mutex::default(),
        }
    }

    /// Like `new`, but never sends the token for changes.
    pub fn reader(address: &str, wait: Duration, access: &Access) -> Self {
        Self::new(address, wait, &access.without_token())
    }

    /// Keeps the connection open between reads, for callers that poll. A TLS handshake costs far more than a request.
    pub fn with_keep_alive(self) -> Self {
        Self { keeps_alive: true, ..self }
    }

    /// The certificate that the node presents, once it is verified. `None` without TLS.
    pub fn certificate(&self) -> Result<Option<Certificate>, ClientError> {
        Ok(self.open()?.certificate())
    }

    /// Fetches the node's status.
    pub fn status(&self) -> Result<S, ClientError> {
        let reply = self.get("/statusz")?;
        serde_json::from_str(&reply.body).map_err(|error| self.foreign(format!("/statusz: {error}")))
    }

    /// Sends `GET path`. A status other than success is an error.
    pub fn get(&self, path: &str) -> Result<Reply, ClientError> {
        accept(&self.address, self.exchange("GET", path, &[])?)
    }

    /// Sends `GET path`, and returns the reply whatever its status. For example, `/readyz` gives its reason
    /// with 503.
    pub fn look(&self, path: &str) -> Result<Reply, ClientError> {
        self.exchange("GET", path, &[])
    }

    /// Sends `POST path` with the token. If the reply is lost, the request may still have taken effect.
    pub fn post(&self, path: &str) -> Result<Reply, ClientError> {
        self.post_body(path, &[])
    }

    /// Like `post`, with a body.
    pub fn post_body(&self, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        accept(&self.address, self.exchange("POST", path, body).map_err(of_change)?)
    }

    /// Sends `POST path` with the token, for a response whose body ends with the connection. Each read of the
    /// body may take `wait`.
    pub fn post_streaming(&self, path: &str, body: &[u8]) -> Result<impl Read + Send + use<S>, ClientError> {
        let connection = self.open()?;
        let each_read = connection.each_read.clone();
        let response = self.send(&agent_for(connection), "POST", path, body, self.access.token())?;
        if response.status() != 200 {
            accept(&self.address, self.reply(response)?)?;
            return Err(self.foreign("its reply is not a stream".into()));
        }
        each_read.get_or_init(|| self.wait);
        Ok(response.into_body().into_reader())
    }

    /// Sends a request with the appropriate token, and returns the reply whatever its status.
    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        let attempt = |token| match self.keeps_alive && method == "GET" {
            true => self.read_and_keep(path, token),
            false => self.reply(self.send(&agent_for(self.open()?), method, path, body, token)?),
        };
        if method != "GET" {
            return attempt(self.access.token());
        }
        let token = self.access.token_for_reads();
        if self.access.connector().is_some() {
            return attempt(token);
        }
        // Without TLS, a read sends a token only if the endpoint has refused the request without one.
        match attempt(None)? {
            Reply { status: 401 | 403, .. } if token.is_some() => attempt(token),
            reply => Ok(reply),
        }
    }

    /// Sends `GET path` on the kept-alive connection, or on a new one if that has closed.
    fn read_and_keep(&self, path: &str, token: Option<&Token>) -> Result<Reply, ClientError> {
        let read = |agent: Agent| {
            let reply = self.reply(self.send(&agent, "GET", path, &[], token)?)?;
            *lock(&self.idle) = Some(agent);
            Ok(reply)
        };
        let idle = lock(&self.idle).take();
        match idle.map(read) {
            Some(Ok(reply)) => Ok(reply),
            Some(Err(ClientError::Broken { address, error })) if error.kind() == io::ErrorKind::TimedOut => {
                Err(ClientError::Broken { address, error })
            }
            // The node may have closed the idle connection.
            _ => read(agent_for(self.open()?)),
        }
    }

    fn open(&self) -> Result<Connection, ClientError> {
        let tls = self.access.connector_for(&self.address).map_err(io::Error::other);
        tls.and_then(|tls| Connection::open(&self.address, tls.as_ref(), self.wait))
            .map_err(|error| self.unreachable(error))
    }

    fn send(
        &self,
        agent: &Agent,
        method: &str,
        path: &str,
        body: &[u8],
        token: Option<&Token>,
    ) -> Result<Response<Body>, ClientError> {
        let path = escape(path);
        // The connection is already open when ureq sees this URI, so its host is never used.
        let uri = Uri::builder().scheme("http").authority("admin.invalid").path_and_query(path).build();
        let mut request = Request::builder().method(method).header("Host", &self.address);
        if !self.keeps_alive {
            request = request.header("Connection", "close");
        }
        if let Some(token) = token {
            request = request.header("Authorization", format!("Bearer {}", bearer(token, &self.address)));
        }
        let request = uri.and_then(|uri| request.uri(uri).body(body));
        let request = request.map_err(|error| self.unreachable(io::Error::other(error)))?;
        agent.run(request).map_err(|error| self.failed(error))
    }

    fn reply(&self, response: Response<Body>) -> Result<Reply, ClientError> {
        // Without a length, a truncated reply would look complete.
        if response.version() != Version::HTTP_11 || !response.headers().contains_key("Content-Length") {
            return Err(self.foreign("its reply is not HTTP/1.1 with a Content-Length".into()));
        }
        let status = response.status().as_u16();
        let body = response.into_body().into_with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let body = String::from_utf8(body.map_err(|error| self.failed(error))?);
        Ok(Reply { status, body: body.map_err(|_| self.foreign("its reply body is not UTF-8".into()))? })
    }

    fn failed(&self, error: ureq::Error) -> ClientError {
        let ureq::Error::Io(error) = error else {
            return self.foreign(format!("its reply is invalid ({error})"));
        };
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // In TLS 1.3 a client learns only from its first read that its certificate was refused. The request was then not served.
            Some(rustls::Error::AlertReceived(_)) => self.unreachable(tls::describe(error)),
            _ => ClientError::Broken { address: self.address.clone(), error },
        }
    }

    fn unreachable(&self, error: io::Error) -> ClientError {
        ClientError::Connect { address: self.address.clone(), error }
    }

    fn foreign(&self, why: String) -> ClientError {
        ClientError::Foreign { address: self.address.clone(), why }
    }
}

fn agent_for(connection: Connection) -> Agent {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .max_response_header_size(HEAD_BYTES_MAX);
    connection.into_agent(config.build())
}

/// The `host:port` of an address that an operator typed.
pub fn authority(address: &str) -> &str {
    address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/')
}

/// Percent-encodes a path, which may hold a name that an operator typed.
pub fn escape(path: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_graphic() && !b"\"#<>`".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    path.bytes().map(escape).collect()
}

/// Turns a reply that is not a success into an error.
pub fn accept(address: &str, reply: Reply) -> Result<Reply, ClientError> {
    if (200..300).contains(&reply.status) {
        return Ok(reply);
    }
    let body = reply.body.trim_end().to_string();
    Err(ClientError::Refused { address: address.into(), status: reply.status, body })
}

/// Converts the error of a request that changes something. Without a reply, its outcome is unknown.
pub fn of_change(error: ClientError) -> ClientError {
    match error {
        ClientError::Broken { address, error } => ClientError::Unknown { address, error },
        other => other,
    }
}

/// Asks all nodes at once, so that dead hosts cost one timeout together. The answers are in the order of the addresses.
pub fn in_parallel<T: Send>(addresses: &[impl AsRef<str> + Sync], ask: impl Fn(&str) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = addresses.iter().map(|address| scope.spawn(|| ask(address.as_ref()))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a request does not panic")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// A client of a server that answers one request with `response`.
    fn answered_with(response: &[u8]) -> Client {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, response) = (listener.local_addr().unwrap().to_string(), response.to_vec());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
            let _ = stream.write_all(&response);
        });
        Client::new(&address, HTTP_TIMEOUT, &Access::plain())
    }

    #[test]
    fn only_a_complete_reply_is_accepted_and_no_redirect_is_followed() {
        let whole = b"HTTP/1.1 302 Found\r\nLocation: /b\r\ncontent-length: 3\r\n\r\nabc";
        assert_eq!(answered_with(whole).look("/a?b=< >").unwrap(), Reply { status: 302, body: "abc".into() });
        for end in 0..whole.len() {
            assert!(
                matches!(answered_with(&whole[..end]).post("/"), Err(ClientError::Unknown { .. })),
                "{end}"
            );
        }
        let odd: [&[u8]; 6] = [
            b"-ERR unknown command 'GET'\r\n",
            b"HTTP/1.1 2x0 OK\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n\xff",
            &[&b"HTTP/1.1 200 OK\r\nA: "[..], &[b'a'; HEAD_BYTES_MAX]].concat(),
            &[&b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n"[..], &vec![0; 17 << 20]].concat(),
        ];
        for (index, bytes) in odd.into_iter().enumerate() {
            assert!(matches!(answered_with(bytes).get("/"), Err(ClientError::Foreign { .. })), "{index}");
        }
        let stream = answered_with(&[odd[2], &vec![0; 17 << 20]].concat()).post_streaming("/", b"a");
        assert_eq!(io::copy(&mut stream.unwrap(), &mut io::sink()).unwrap(), 17 << 20);
    }

    #[test]
    fn reads_share_a_connection_until_it_closes_and_a_change_gets_its_own() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new(&listener.local_addr().unwrap().to_string(), HTTP_TIMEOUT, &Access::plain())
            .with_keep_alive();
        // Each connection answers two requests with its number.
        std::thread::spawn(move || {
            for (number, mut stream) in listener.incoming().flatten().take(3).enumerate() {
                std::thread::spawn(move || {
                    for _ in 0..2 {
                        if stream.read(&mut [0; 1024]).is_ok_and(|bytes| 0 < bytes) {
                            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}").unwrap();
                        }
                    }
                });
            }
        });
        let first = [client.get("/"), client.post("/")];
        // The first request's deadline must not apply to the next.
        std::thread::sleep(HTTP_TIMEOUT);
        let later = [client.get("/"), client.get("/"), client.get("/")];
        assert_eq!(String::from_iter(first.into_iter().chain(later).map(|it| it.unwrap().body)), "01022");
    }

    #[test]
    fn a_change_whose_answer_is_lost_may_have_been_made() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new(
            &listener.local_addr().unwrap().to_string(),
            Duration::from_secs(5),
            &Access::plain(),
        );
        let reset = std::thread::spawn(move || {
            for _ in 0..2 {
                // Closing with unread bytes resets the connection for the client.
                let (mut stream, _) = listener.accept().unwrap();
                stream.read_exact(&mut [0; 1]).unwrap();
            }
        });
        assert!(matches!(client.post("/leader/transfer"), Err(ClientError::Unknown { .. })));
        assert!(matches!(client.get("/statusz"), Err(ClientError::Broken { .. })));
        reset.join().unwrap();
    }

    #[test]
    fn a_server_that_trickles_bytes_cannot_extend_the_request_timeout() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let drips = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\n{:40}", "");
            // The server stops when the client has hung up.
            reply.bytes().all(|byte| {
                std::thread::sleep(Duration::from_millis(20));
                stream.write_all(&[byte]).is_ok()
            })
        });
        let client = Client::new(&address, Duration::from_millis(200), &Access::plain());
        assert!(matches!(client.get("/statusz"), Err(ClientError::Broken { .. })));
        drips.join().unwrap();
    }

    #[test]
    fn a_refused_connection_is_reported_with_the_address() {
        // A port that was free a moment ago and that nobody listens on.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let client =
            Client::new(&format!("http://127.0.0.1:{port}/"), Duration::from_secs(5), &Access::plain());
        let error = client.get("/statusz").unwrap_err();
        assert!(matches!(error, ClientError::Connect { .. }), "{error}");
        assert!(error.to_string().contains(&format!("127.0.0.1:{port}")));
    }
}
