//! [`Addresses`] resolves a node id to an address. An id is either an address, or a name that
//! `peer_addresses` or this process resolves.

use super::Error;
use quorate_core::base::lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Mutex;

/// The loopback addresses that this process has assigned to names. A name keeps its address, so that a node
/// can restart.
static IN_PROCESS: Mutex<Vec<(String, SocketAddr)>> = Mutex::new(Vec::new());

/// `peer_addresses`, with ids and addresses in their normal form.
pub(super) struct Addresses(pub BTreeMap<String, String>);

impl Addresses {
    /// The address to dial for a node id in its normal form.
    pub fn of(&self, node_id: &str) -> Result<String, Error> {
        match self.0.get(node_id) {
            Some(address) => Ok(address.clone()),
            None if !is_name(node_id) => Ok(node_id.into()),
            None if self.0.is_empty() => in_process(node_id).map_err(|error| {
                Error::Failed(format!(
                    "cannot get a loopback port for {node_id}: {error}; set peer_addresses"
                ))
            }),
            None => Err(Error::Config(format!(
                "peer_addresses has no address for {node_id:?}; add one, or leave it empty if all nodes run in this process"
            ))),
        }
    }
}

/// Whether a node id is a name. Names may not contain dots, so that a host name without its port is still an
/// error.
pub(super) fn is_name(text: &str) -> bool {
    text.len() <= 64
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
}

/// Returns the loopback address of a name in this process, and assigns a free port on the first call.
fn in_process(name: &str) -> io::Result<String> {
    // Use a loopback address that is unique to this process, so that no outgoing connection takes the port
    // before the node listens on it.
    let (ip, mut known) = (Ipv4Addr::from(0x7f40_0000 | std::process::id()), lock(&IN_PROCESS));
    let mut taken = Vec::new();
    loop {
        if let Some((_, address)) = known.iter().find(|(other, address)| other == name && address.ip() == ip)
        {
            return Ok(address.to_string());
        }
        let listener = TcpListener::bind((ip, 0))?;
        let address = listener.local_addr()?;
        if known.iter().all(|(_, other)| *other != address) {
            known.push((name.into(), address));
        }
        taken.push(listener);
    }
}
