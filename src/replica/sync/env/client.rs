//! Asynchronous requests to admin endpoints. A real one runs the blocking client on a thread of its own.

use super::{Receiver, Simulation, channel, now, on_thread, simulation, since, timeout};
use bytes::Bytes;
use futures_lite::stream::{self, BoxedLocal, StreamExt};
use futures_lite::{AsyncRead, AsyncReadExt, future};
use quorate_runtime::http::client::{self as blocking, Access, ClientError, Reply};
use quorate_runtime::http::token::bearer;
use std::io::{self, ErrorKind, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// How far a streamed body is read ahead.
const CHUNK_BYTES: usize = 16 << 10;
const CHUNKS_MAX: usize = 64;

/// Talks to the admin endpoint of one node. A request whose future is dropped may still take effect.
#[derive(Clone)]
pub struct Client {
    address: String,
    wait: Duration,
    access: Access,
}

impl Client {
    /// For `host:port`, with or without `http://` before it. A request may take `wait`.
    pub fn new(address: &str, wait: Duration, access: &Access) -> Client {
        Client { address: blocking::authority(address).into(), wait, access: access.clone() }
    }

    /// Like `new`, but never sends the token for changes.
    pub fn reader(address: &str, wait: Duration, access: &Access) -> Client {
        Client::new(address, wait, &access.without_token())
    }

    /// The endpoint's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// `GET path`: its reply, if that is a success.
    pub async fn get(&self, path: &str) -> Result<Reply, ClientError> {
        blocking::accept(&self.address, self.look(path).await?)
    }

    /// `GET path`, whatever the status.
    pub(crate) async fn look(&self, path: &str) -> Result<Reply, ClientError> {
        if let Some(simulation) = simulation() {
            return Box::pin(self.simulate(&*simulation, "GET", path, &[])).await;
        }
        let path = path.to_owned();
        self.run(move |client| client.look(&path)).await
    }

    /// `POST path` with the token. If the reply is lost, it may have taken effect.
    pub async fn post(&self, path: &str) -> Result<Reply, ClientError> {
        self.post_body(path, &[]).await
    }

    /// Like [`Client::post`], with a body.
    pub async fn post_body(&self, path: &str, body: &[u8]) -> Result<Reply, ClientError> {
        if let Some(simulation) = simulation() {
            let reply = Box::pin(self.simulate(&*simulation, "POST", path, body)).await;
            return blocking::accept(&self.address, reply.map_err(blocking::of_change)?);
        }
        let (path, body) = (path.to_owned(), body.to_vec());
        self.run(move |client| client.post_body(&path, &body)).await
    }

    /// `POST path`, for a response whose body ends with the connection. Each read of the body may take `wait`.
    pub async fn post_streaming(&self, path: &str, body: &[u8]) -> Result<Body, ClientError> {
        if let Some(simulation) = simulation() {
            let (status, mut body) = self.simulate_head(&*simulation, "POST", path, body).await?;
            if status != 200 {
                blocking::accept(&self.address, self.read_reply(status, &mut body).await?)?;
            }
            return Ok(body);
        }
        let (path, body) = (path.to_owned(), body.to_vec());
        let reader = self.run(move |client| client.post_streaming(&path, &body)).await?;
        Body::read_ahead(reader).map_err(|error| self.broken(error))
    }

    async fn run<T: Send + 'static>(
        &self,
        request: impl FnOnce(blocking::Client) -> Result<T, ClientError> + Send + 'static,
    ) -> Result<T, ClientError> {
        let Client { address, wait, access } = self.clone();
        let client = blocking::Client::new(&address, wait, &access);
        on_thread(move || request(client)).await.map_err(|error| ClientError::Connect { address, error })?
    }

    async fn simulate(
        &self,
        simulation: &dyn Simulation,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Reply, ClientError> {
        let (status, mut body) = self.simulate_head(simulation, method, path, body).await?;
        self.read_reply(status, &mut body).await
    }

    async fn simulate_head(
        &self,
        simulation: &dyn Simulation,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<(u16, Body), ClientError> {
        let (address, path, length, began) =
            (self.address.clone(), blocking::escape(path), body.len(), now());
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
        head.extend(
            self.access
                .token()
                .map(|token| format!("Authorization: Bearer {}\r\n", bearer(token, &self.address))),
        );
        let request = [format!("{head}Content-Length: {length}\r\n\r\n").as_bytes(), body].concat();
        let connected = within(self.wait, simulation.connect(&address, request)).await;
        let chunks = connected.map_err(|error| ClientError::Connect { address, error })?;
        let mut response = Body::simulated(chunks, self.wait);
        let status = within(self.wait.saturating_sub(since(began)), response.read_head()).await;
        Ok((status.map_err(|error| self.broken(error))?, response))
    }

    async fn read_reply(&self, status: u16, rest: &mut Body) -> Result<Reply, ClientError> {
        let mut body = String::new();
        rest.read_to_string(&mut body).await.map_err(|error| self.broken(error))?;
        Ok(Reply { status, body })
    }

    fn broken(&self, error: io::Error) -> ClientError {
        ClientError::Broken { address: self.address.clone(), error }
    }
}

/// Like [`timeout`], for I/O.
pub async fn within<T>(wait: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(wait, step).await.unwrap_or_else(|| Err(ErrorKind::TimedOut.into()))
}

/// The body of a streamed response. Dropping it closes the connection.
pub struct Body {
    chunks: BoxedLocal<io::Result<Vec<u8>>>,
    unread: Bytes,
}

impl Body {
    fn read_ahead(mut reader: impl Read + Send + 'static) -> io::Result<Body> {
        let (sender, chunks) = channel(CHUNKS_MAX);
        std::thread::Builder::new().spawn(move || {
            let mut buffer = [0; CHUNK_BYTES];
            loop {
                let chunk = reader.read(&mut buffer).map(|count| buffer[..count].to_vec());
                let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_empty());
                if !future::block_on(sender.send(chunk)) || !has_more {
                    return;
                }
            }
        })?;
        let chunks = stream::unfold(chunks, |chunks| async { Some((chunks.recv().await?, chunks)) });
        Ok(Body { chunks: chunks.fuse().boxed_local(), unread: Bytes::new() })
    }

    fn simulated(chunks: Receiver<Vec<u8>>, wait: Duration) -> Body {
        let chunks = stream::unfold(chunks, move |chunks| async move {
            let chunk = within(wait, async { Ok(chunks.recv().await) }).await.transpose()?;
            Some((chunk, chunks))
        });
        Body { chunks: chunks.fuse().boxed_local(), unread: Bytes::new() }
    }

    /// Skips the header of a simulated response, which is in its first chunk, and returns the status.
    async fn read_head(&mut self) -> io::Result<u16> {
        let first = Bytes::from(self.chunks.next().await.ok_or(ErrorKind::UnexpectedEof)??);
        let end = first.windows(4).position(|bytes| bytes == b"\r\n\r\n").ok_or(ErrorKind::InvalidData)?;
        self.unread = first.slice(end + 4..);
        let head = String::from_utf8_lossy(&first[..end]);
        head.split(' ').nth(1).and_then(|status| status.parse().ok()).ok_or(ErrorKind::InvalidData.into())
    }
}

impl AsyncRead for Body {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        while self.unread.is_empty() && !out.is_empty() {
            let Some(chunk) = ready!(self.chunks.poll_next(context)) else { break };
            self.unread = chunk?.into();
        }
        let count = self.unread.len().min(out.len());
        out[..count].copy_from_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(count))
    }
}
