//! Tests that unauthenticated connections cannot keep members away from a node's peer port (an eclipse
//! attack). They stay idle or never finish their handshakes. The node keeps a limited number of them and
//! evicts the rest. The metrics and messages call them *strangers*.

use super::harness::{Cluster, Reply, await_true};
use quorate_core::base::NodeId;
use quorate_core::crypto::SecretKey;
use quorate_runtime::config::Layers;
use quorate_runtime::net::handshake::{Handshake, Identity, Incarnations};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::os::fd::FromRawFd;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

/// More connections than a node keeps open before authentication.
const FLOOD: usize = 150;

/// Maps a connection's number to the last byte of its source address.
type HostOf = fn(usize) -> u8;

fn peer_port(cluster: &Cluster) -> SocketAddrV4 {
    cluster.member(1, "peer").parse().unwrap()
}

/// Connects from 127.0.0.`host`.
fn connect_from(target: SocketAddrV4, host: u8) -> Option<TcpStream> {
    let raw = |octets: [u8; 4], port: u16| libc::sockaddr_in {
        sin_family: libc::AF_INET as _,
        sin_port: port.to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(octets) },
        sin_zero: [0; 8],
    };
    let (from, to) = (raw([127, 0, 0, host], 0), raw(target.ip().octets(), target.port()));
    let size = size_of::<libc::sockaddr_in>() as libc::socklen_t;
    // SAFETY: the stream owns the new descriptor, and both addresses outlive the calls.
    unsafe {
        let fd = libc::socket(libc::AF_INET, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0);
        assert!(0 <= fd);
        let stream = TcpStream::from_raw_fd(fd);
        assert_eq!(libc::bind(fd, (&raw const from).cast(), size), 0);
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        (libc::connect(fd, (&raw const to).cast(), size) == 0).then_some(stream)
    }
}

/// The identity of node 3 with its own key, or that of a non-member that knows everything except that key.
fn identity(cluster: &Cluster, is_member: bool) -> Identity {
    let config = Layers::from_file(&cluster.config_path(3)).unwrap().resolve().unwrap();
    let own = std::fs::read_to_string(&config.node.key_file).unwrap();
    Identity {
        node: NodeId(3),
        incarnation: 1,
        cluster: config.cluster.id,
        fingerprint: config.fingerprint(),
        secret: if is_member {
            SecretKey::parse(own.trim()).unwrap()
        } else {
            SecretKey::from_entropy([9; 32])
        },
        other: None,
        other_for: Default::default(),
        encrypt: false,
        peers: [(NodeId(1), config.cluster.members[0].key)].into(),
    }
}

/// A handshake with node 1 that the test advances by hand.
struct Dialer<'a> {
    identity: &'a Identity,
    stream: TcpStream,
    handshake: Handshake,
    to_send: Vec<u8>,
}

impl<'a> Dialer<'a> {
    fn connect(target: SocketAddrV4, identity: &'a Identity, host: u8) -> Option<Dialer<'a>> {
        let mut to_send = Vec::new();
        let handshake = Handshake::dial(identity, NodeId(1), [host; 32], &mut to_send);
        Some(Dialer { identity, stream: connect_from(target, host)?, handshake, to_send })
    }
    /// One round trip. Returns whether the link is up, or `None` if the connection has ended.
    fn advance(&mut self) -> Option<bool> {
        self.stream.write_all(&std::mem::take(&mut self.to_send)).ok()?;
        while self.to_send.is_empty() {
            let mut bytes = [0; 1024];
            let length = self.stream.read(&mut bytes).ok().filter(|length| 0 < *length)?;
            let outcome = self.handshake.receive(
                self.identity,
                &Incarnations::new(),
                &bytes[..length],
                &mut self.to_send,
            );
            if outcome.ok()?.is_some() {
                return Some(true);
            }
        }
        Some(false)
    }
}

/// A connection that stalls after `rounds` round trips, in the middle of its next packet.
fn stalled(target: SocketAddrV4, non_member: &Identity, host: u8, rounds: usize) -> Option<TcpStream> {
    let mut dialer = Dialer::connect(target, non_member, host)?;
    for _ in 0..rounds {
        dialer.advance()?;
    }
    dialer.stream.write_all(&dialer.to_send[..10]).ok()?;
    Some(dialer.stream)
}

#[test]
fn an_unauthenticated_flood_does_not_displace_a_members_slow_handshake() {
    let mut cluster = Cluster::init("eclipse-slow", 3).alone();
    cluster.start_node(1);
    let (member, non_member) = (identity(&cluster, true), identity(&cluster, false));
    let target = peer_port(&cluster);
    // The member is at 127.0.0.1, and pauses after one round trip. Each flood has a description, its source
    // addresses, and the number of round trips after which its connections stall.
    let floods: [(&str, HostOf, usize); 3] = [
        ("from one other address, as far as the member", |_| 2, 1),
        ("from many addresses, further than the member", |number| 2 + number as u8, 2),
        ("from the member's address, without a hello", |_| 1, 0),
    ];
    for (name, host, rounds) in floods {
        let handshake = || {
            let mut dialer = Dialer::connect(target, &member, 1)?;
            dialer.advance()?;
            let held: Vec<_> =
                (0..FLOOD).filter_map(|number| stalled(target, &non_member, host(number), rounds)).collect();
            // The node has answered a later connection, so it has seen them all.
            let _last = stalled(target, &non_member, 2, 1)?;
            dialer.advance()?;
            (dialer.advance()? && held.len() == FLOOD).then_some(())
        };
        assert!(handshake().is_some(), "the member was displaced by a flood {name}");
    }
    let were_evicted = || FLOOD as u64 <= cluster.count(1, "peer_strangers_evicted_total");
    await_true(were_evicted, || "the floods have overrun the node's places".into());
}

#[test]
fn a_quorum_forms_while_unauthenticated_connections_fill_the_peer_port() {
    let mut cluster = Cluster::init("eclipse-quorum", 3).with_long_timeouts();
    cluster.start_node(1);
    let (non_member, target) = (identity(&cluster, false), peer_port(&cluster));
    // The flood ends when the sender is dropped, also by a panic.
    let (_running, is_running) = std::sync::mpsc::channel::<()>();
    std::thread::spawn(move || {
        let mut held = VecDeque::new();
        let goes_on =
            |_: &usize| is_running.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout);
        for number in (0..).take_while(goes_on) {
            held.extend(stalled(target, &non_member, 1 + (number % 2) as u8, number % 3));
            if FLOOD < held.len() {
                held.pop_front();
            }
        }
    });
    let is_full = || 0 < cluster.count(1, "peer_strangers_evicted_total");
    await_true(is_full, || "the strangers hold every place".into());
    cluster.start_node(2);
    cluster.await_leader();
    assert_eq!(cluster.client(1).call(["SET", "k", "v"]), Reply::ok());
}
