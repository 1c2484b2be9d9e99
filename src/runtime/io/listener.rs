//! Listening sockets for the admin endpoint, which runs on glommio's reactor.

use super::bind_retry::with_retries;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{FromRawFd, IntoRawFd};

/// Listens on `address` exclusively. glommio's own `bind` shares ports (`SO_REUSEPORT`), so two nodes could
/// silently take turns on one address. It also fails for a minute after other connections on the port have
/// ended (`TIME_WAIT`).
pub fn listen(address: SocketAddr) -> io::Result<glommio::net::TcpListener> {
    let listener = with_retries(|| std::net::TcpListener::bind(address))?;
    // SAFETY: the descriptor is open, is a listening socket, and `into_raw_fd` has given up its only owner.
    Ok(unsafe { glommio::net::TcpListener::from_raw_fd(listener.into_raw_fd()) })
}

/// Resolves a listen address to at least one socket address. A failed lookup has the kind `AddrNotAvailable`, like an IP address that no
/// interface has yet: both are common while a host boots, and a later start can succeed.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let unavailable = |why: String| io::Error::new(io::ErrorKind::AddrNotAvailable, why);
    match address.to_socket_addrs().map(Vec::from_iter) {
        Ok(found) if found.is_empty() => Err(unavailable("the host name has no address".into())),
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(unavailable(error.to_string())),
        other => other,
    }
}
