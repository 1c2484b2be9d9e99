//! The socket of the admin endpoint, on glommio's ring or, without io_uring, on epoll.

use async_io::Async;
use futures_lite::{AsyncRead, AsyncWrite};
use quorate_runtime::config::Backend;
use quorate_runtime::io::{bind_retry, listener};
use std::io;
use std::net::{SocketAddr, TcpListener};

/// A connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

pub(super) enum Listener {
    Ring(glommio::net::TcpListener),
    Epoll(Async<TcpListener>),
}

impl Listener {
    pub fn bind(address: SocketAddr, backend: Backend) -> io::Result<(Listener, SocketAddr)> {
        if backend.is_epoll() {
            let listener = bind_retry::with_retries(|| TcpListener::bind(address))?;
            return listener
                .local_addr()
                .and_then(|bound| Ok((Listener::Epoll(Async::new(listener)?), bound)));
        }
        let listener = listener::listen(address)?;
        Ok(listener.local_addr().map(|bound| (Listener::Ring(listener), bound))?)
    }

    /// The next connection, and its peer's address.
    pub async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        // A connection that has broken already fails at its first read.
        match self {
            Listener::Ring(listener) => {
                let stream = listener.accept().await?;
                let _ = stream.set_nodelay(true);
                let peer = stream.peer_addr().map(|peer| peer.to_string()).unwrap_or_default();
                Ok((Box::new(stream), peer))
            }
            Listener::Epoll(listener) => {
                let (stream, peer) = listener.accept().await?;
                let _ = stream.get_ref().set_nodelay(true);
                Ok((Box::new(stream), peer.to_string()))
            }
        }
    }
}
