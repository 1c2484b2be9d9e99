//! Tells systemd that a node is ready. The crate sd-notify is not used, because it does not support abstract
//! sockets.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Without systemd this does nothing.
pub(crate) fn notify_ready(status: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    let address = match name.as_encoded_bytes() {
        [b'@', rest @ ..] => SocketAddr::from_abstract_name(rest),
        _ => SocketAddr::from_pathname(&name),
    };
    if let Err(error) = address.and_then(|to| {
        UnixDatagram::unbound()?.send_to_addr(format!("READY=1\nSTATUS={status}\n").as_bytes(), &to)
    }) {
        eprintln!("quorate: cannot tell systemd that the node is ready ({error}); check NOTIFY_SOCKET");
    }
}
