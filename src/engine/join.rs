//! How a node without data enters a running cluster.
//!
//! It first sends each peer a hello as an initial member. If a peer knows no such member, the node listens on its own address until
//! `add_node` sends it an [`Invitation`]:
//!
//! ```text
//! member                                 new node
//! "QRJ1"                     ->
//!                            <-          greeting, with a nonce
//! invitation · signature     ->
//!                            <-          a refusal, or nothing
//! ```
//!
//! Each message after the first is a length (u32, little endian) and that many bytes. The signature covers the nonce and the invitation.

use super::identity::Identity;
use super::keys::Keys;
use super::{ConsensusConfig, Error, config};
use quorate_core::base::{NodeId, level};
use quorate_core::crypto::{Keyring, Signature, SigningKey};
use quorate_core::wire::hello::{CAPABILITY_LEVEL_SHIFT, Hello, Packet, RefusalCode};
use quorate_runtime::config::Resolved;
use quorate_runtime::io::bind_retry::with_retries;
use quorate_runtime::io::{Entropy, SystemEntropy, listener};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const MAGIC: &[u8; 4] = b"QRJ1";
/// How long a probe, or one exchange with a new node, may take.
const PROBE_WITHIN: Duration = Duration::from_secs(1);
const EXCHANGE_WITHIN: Duration = Duration::from_secs(5);
/// Far more than the certificate chain of a large cluster needs.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The message with which the new node identifies itself.
#[derive(Serialize, Deserialize)]
pub(super) struct Greeting {
    pub node_id: String,
    pub protocol: String,
    pub faulty: usize,
    pub key: String,
    nonce: [u8; 32],
}

/// The identity and the certificates with which the new node starts.
#[derive(Serialize, Deserialize)]
pub(super) struct Invitation {
    /// The member that sends it.
    pub from: String,
    pub identity: Identity,
    /// The text of the node's charter file.
    pub certificates: String,
}

/// A connection with one deadline for the whole exchange.
struct Connection {
    stream: TcpStream,
    until: Instant,
}

impl Connection {
    fn open(address: &str, within: Duration) -> io::Result<Connection> {
        let mut connected = Err(ErrorKind::AddrNotAvailable.into());
        for address in listener::resolve(address)? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&address, within));
        }
        Connection::new(connected?, within)
    }
    fn new(stream: TcpStream, within: Duration) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(within))?;
        Ok(Connection { stream, until: Instant::now() + within })
    }
    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.stream.write_all(&[&(message.len() as u32).to_le_bytes()[..], message].concat())
    }
    fn receive(&mut self) -> io::Result<Vec<u8>> {
        let (mut length, mut message) = ([0; 4], Vec::new());
        self.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length <= MESSAGE_BYTES_MAX && self.take(length as u64).read_to_end(&mut message)? == length {
            return Ok(message);
        }
        Err(io::Error::other("what listens there does not wait to be added"))
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero());
        self.stream.set_read_timeout(Some(left.ok_or(ErrorKind::TimedOut)?))?;
        self.stream.read(buffer)
    }
}

/// Returns the first of `peers` that runs in a cluster which does not know `candidate` as an initial member.
pub(super) fn find_cluster<'p>(
    config: &ConsensusConfig,
    candidate: &Resolved,
    peers: &'p [String],
) -> Option<&'p String> {
    let is_foreign = |peer: &String| {
        let code = probe(&config.dial_address(peer).ok()?, candidate, &mut [])?;
        matches!(code, RefusalCode::Cluster | RefusalCode::UnknownNode).then_some(())
    };
    std::thread::scope(|scope| {
        let spawn = |peer| {
            Some((peer, std::thread::Builder::new().spawn_scoped(scope, move || is_foreign(peer)).ok()?))
        };
        let probes: Vec<_> = peers.iter().filter_map(spawn).collect();
        probes.into_iter().find_map(|(peer, probe)| probe.join().ok()?.map(|()| peer))
    })
}

/// Sends a hello, and returns why the peer refuses it. `None` if the peer accepts it or does not answer.
/// `notice` is filled with the bytes after the refusal.
pub(super) fn probe(address: &str, candidate: &Resolved, notice: &mut [u8]) -> Option<RefusalCode> {
    let (node, cluster, fingerprint) = (candidate.node.id, candidate.cluster.id, candidate.fingerprint());
    let capabilities = level::NEWEST << CAPABILITY_LEVEL_SHIFT;
    let mut hello = Vec::new();
    Packet::Hello(Hello { node, cluster, fingerprint, capabilities, incarnation: 0 }).encode(&mut hello);
    let mut connection = Connection::open(address, PROBE_WITHIN).ok()?;
    connection.stream.write_all(&hello).ok()?;
    let (mut received, mut buffer) = (Vec::new(), [0; 1024]);
    loop {
        let length = connection.read(&mut buffer).ok().filter(|length| 0 < *length)?;
        received.extend_from_slice(&buffer[..length]);
        match Packet::decode(&received).ok()? {
            Some((Packet::Refuse { code, .. }, end)) => {
                return received[end..].chain(connection).read_exact(notice).ok().and(code);
            }
            Some(_) => return None,
            None => {}
        }
    }
}

fn signed_bytes(nonce: &[u8; 32], invitation: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate engine invitation");
    hasher.update(nonce).update(invitation).finalize().into()
}

/// A member's connection to a node that waits to be added.
pub(super) struct Candidate {
    connection: Connection,
    pub greeting: Greeting,
}

impl Candidate {
    pub fn connect(address: &str) -> io::Result<Candidate> {
        let mut connection = Connection::open(address, EXCHANGE_WITHIN)?;
        connection.stream.write_all(MAGIC)?;
        let greeting = serde_json::from_slice(&connection.receive()?)?;
        Ok(Candidate { connection, greeting })
    }

    pub fn invite(mut self, invitation: &Invitation, key: &SigningKey) -> io::Result<()> {
        let mut message = serde_json::to_vec(invitation)?;
        message.extend(key.sign(&signed_bytes(&self.greeting.nonce, &message)).0);
        self.connection.send(&message)?;
        let refusal = self.connection.receive()?;
        if refusal.is_empty() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&refusal))) }
    }
}

/// The listening socket of a node that waits to be added.
pub(super) struct Listener<'a> {
    listener: TcpListener,
    config: &'a ConsensusConfig,
    node_id: &'a str,
    key: String,
}

impl<'a> Listener<'a> {
    pub fn bind(config: &'a ConsensusConfig, node_id: &'a str) -> Result<Listener<'a>, Error> {
        let (address, key) =
            (config.listen_address(node_id)?, Keys(config).secret(node_id)?.public().to_string());
        let listener = with_retries(|| TcpListener::bind(&address))
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
            .map_err(|error| {
                Error::Failed(format!("cannot listen on {address}: {error}; choose another address"))
            })?;
        Ok(Listener { listener, config, node_id, key })
    }

    /// Serves one connection, if one waits. `accept` is called to store an invitation whose signature is
    /// valid.
    pub fn poll<T>(&self, accept: impl FnOnce(Invitation) -> Result<T, Error>) -> Option<T> {
        let mut connection = Connection::new(self.listener.accept().ok()?.0, EXCHANGE_WITHIN).ok()?;
        let (mut magic, mut nonce) = ([0; 4], [0; 32]);
        connection.read_exact(&mut magic).ok().filter(|()| magic == *MAGIC)?;
        SystemEntropy.fill(&mut nonce);
        let (protocol, faulty) = (self.config.protocol.to_string(), self.config.faulty());
        let greeting =
            Greeting { node_id: self.node_id.into(), protocol, faulty, key: self.key.clone(), nonce };
        connection.send(&serde_json::to_vec(&greeting).ok()?).ok()?;
        let accepted = self.verify(&nonce, &connection.receive().ok()?).and_then(accept);
        // If the answer is lost, the member still sees this node catch up.
        let _ = connection.send(accepted.as_ref().err().map(Error::to_string).unwrap_or_default().as_bytes());
        accepted.ok()
    }

    fn verify(&self, nonce: &[u8; 32], message: &[u8]) -> Result<Invitation, Error> {
        let refuse = |why: &str| Error::Membership(format!("the invitation is refused: {why}"));
        let (json, signature) = message.split_last_chunk().ok_or_else(|| refuse("it is truncated"))?;
        let invitation: Invitation =
            serde_json::from_slice(json).map_err(|error| refuse(&error.to_string()))?;
        let key = Keys(self.config).public_authority(&config::node_id(&invitation.from)?)?;
        let signer = NodeId(1);
        if !Keyring::checking([(signer, key)]).verify(
            signer,
            &signed_bytes(nonce, json),
            &Signature(*signature),
        ) {
            return Err(refuse(
                "its signature is wrong; give all nodes the files of one generate_keys directory",
            ));
        }
        match invitation.identity.contradiction(self.config, self.node_id) {
            Some(why) => Err(refuse(&why)),
            None => Ok(invitation),
        }
    }
}
