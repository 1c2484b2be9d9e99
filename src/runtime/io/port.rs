//! [`SharedPort`]: one listen address that serves all shards of a node.
//!
//! A connection reaches its shard in one of two ways. On a TCP port with a listener for each shard, the kernel picks the shard. Otherwise
//! one shard accepts the connection and passes the socket on.

use super::driver::{Detached, Doorbell, cannot_listen};
use super::{Driver, Fd, Op, Token};
use crossbeam::channel::{Receiver, Sender, bounded};
use quorate_core::base::{SortedMap, lock};
use std::io;
use std::sync::{Arc, Mutex};

/// The number of connections that may wait for one shard, like a listener's backlog. Further ones are closed.
const WAITING_MAX: usize = 1024;

/// A socket, and the bytes that have been read from it.
type PassedSocket = (Detached, Vec<u8>);

/// One shard's end of a shared address.
pub struct SharedPort {
    shard: u8,
    waiting: Receiver<PassedSocket>,
    shared: Arc<Shared>,
    /// The shard that got the last connection from `spread`.
    last: u8,
    /// Whether this is the only listener, so that it must spread its connections.
    is_alone: bool,
}

struct Shared {
    shards: Vec<(Sender<PassedSocket>, Arc<dyn Doorbell>)>,
    /// For each address that was asked for, that of its first listener.
    bound: Mutex<SortedMap<String, String>>,
}

impl SharedPort {
    /// One end for each shard. `doorbells[s]` wakes the thread that will use the end of shard `s`.
    pub fn among(doorbells: &[Arc<dyn Doorbell>]) -> Vec<SharedPort> {
        let (senders, receivers): (Vec<_>, Vec<_>) = doorbells.iter().map(|_| bounded(WAITING_MAX)).unzip();
        let shards = senders.into_iter().zip(doorbells.iter().cloned()).collect();
        let shared = Arc::new(Shared { shards, bound: Mutex::default() });
        let end = |(waiting, shard)| SharedPort {
            shard,
            waiting,
            shared: shared.clone(),
            last: 0,
            is_alone: false,
        };
        receivers.into_iter().zip(0..).map(end).collect()
    }

    /// The number of this end's shard.
    pub(crate) fn shard(&self) -> u8 {
        self.shard
    }
    /// The number of shards.
    pub(crate) fn shards(&self) -> u8 {
        self.shared.shards.len() as u8
    }

    /// Starts this shard's listener. `whom` names the expected clients in error messages. A Unix socket can
    /// have only one listener, which shard 0 gets.
    pub fn listen(&mut self, whom: &str, address: &str, driver: &mut dyn Driver) -> io::Result<Option<Fd>> {
        let explain = |error| cannot_listen(whom, address, &error);
        if address.contains('/') {
            self.is_alone = true;
            return (self.shard == 0).then(|| driver.listen(address).map_err(explain)).transpose();
        }
        let mut bound = lock(&self.shared.bound);
        let listener = match bound.get(address) {
            Some(first) => driver.listen_beside(first),
            None => driver.listen_first(address).map(|(listener, local)| {
                bound.insert(address.into(), local);
                listener
            }),
        };
        listener.map(Some).map_err(explain)
    }

    /// Takes a connection that the listener has accepted. Returns it if it stays on this shard.
    pub fn spread(&mut self, fd: Fd, driver: &mut dyn Driver) -> Option<Fd> {
        self.last = if self.is_alone { (self.last + 1) % self.shards() } else { self.shard };
        if self.last == self.shard {
            return Some(fd);
        }
        self.pass(self.last, fd, Vec::new(), driver);
        None
    }

    /// Passes a socket without outstanding operations to another shard, with the bytes that have been read from it.
    pub(crate) fn pass(&self, shard: u8, fd: Fd, bytes: Vec<u8>, driver: &mut dyn Driver) {
        let (sender, doorbell) = &self.shared.shards[usize::from(shard)];
        match sender.try_send((driver.detach(fd), bytes)) {
            Ok(()) => doorbell.ring(),
            Err(refused) => {
                if let Some(fd) = driver.attach(refused.into_inner().0) {
                    // Closing has no completion, so the token names no agent.
                    driver.submit(Op::Close { fd }, Token { agent: u8::MAX, value: 0 });
                }
            }
        }
    }

    /// The next connection that another shard has passed to this one, and the bytes that have been read from it.
    pub fn take(&self, driver: &mut dyn Driver) -> Option<(Fd, Vec<u8>)> {
        self.waiting.try_iter().find_map(|(socket, bytes)| Some((driver.attach(socket)?, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::scratch::Scratch;
    use crate::io::{Outcome, Uring, UringOptions};
    use std::io::Read;

    const TOKEN: Token = Token { agent: 0, value: 0 };

    /// Two shards that listen on `address`, and the address of the first.
    fn shards(address: &str) -> (Vec<(SharedPort, Uring)>, String) {
        let drivers = [(); 2].map(|()| Uring::new(UringOptions::from_environment()).unwrap());
        let ports = SharedPort::among(&drivers.each_ref().map(Driver::doorbell));
        let (mut shards, mut bound): (Vec<_>, _) = (ports.into_iter().zip(drivers).collect(), None);
        for (port, driver) in &mut shards {
            if let Some(listener) = port.listen("clients", address, driver).unwrap() {
                bound.get_or_insert(driver.local_address(listener).unwrap());
                driver.submit(Op::Accept { listener }, TOKEN);
            }
        }
        (shards, bound.unwrap())
    }

    /// Runs the shards until one has a new connection and has sent its number over it. Returns the number that the client reads.
    fn serving_shard(shards: &mut [(SharedPort, Uring)], mut client: impl Read) -> u8 {
        let mut completions = Vec::new();
        for index in (0..shards.len()).cycle() {
            let (port, driver) = &mut shards[index];
            driver.reap(&mut completions);
            let arrived = match completions.pop().map(|completion| completion.outcome) {
                Some(Outcome::Accepted(fd)) => port.spread(fd, driver),
                Some(_) => break,
                None => port.take(driver).map(|(fd, _)| fd),
            };
            if let Some(fd) = arrived {
                driver.submit(Op::Send { fd, parts: vec![vec![port.shard()].into()] }, TOKEN);
            }
        }
        let mut number = [0];
        client.read_exact(&mut number).unwrap();
        number[0]
    }

    #[test]
    fn every_shard_gets_tcp_connections_and_another_node_cannot_take_the_port() {
        let (mut shards, address) = shards("127.0.0.1:0");
        let connect = || std::net::TcpStream::connect(&address).unwrap();
        let served: Vec<u8> = (0..64).map(|_| serving_shard(&mut shards, connect())).collect();
        assert!(served.contains(&0) && served.contains(&1), "{served:?}");
        let mut driver = Uring::new(UringOptions::from_environment()).unwrap();
        let mut other = SharedPort::among(&[driver.doorbell(), driver.doorbell()]).remove(0);
        assert_eq!(
            other.listen("clients", &address, &mut driver).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }

    #[test]
    fn connections_to_a_unix_socket_go_to_the_shards_in_turn() {
        let scratch = Scratch::new("shared-port");
        let (mut shards, address) = shards(scratch.path().join("socket").to_str().unwrap());
        let connect = || std::os::unix::net::UnixStream::connect(&address).unwrap();
        assert_eq!([(); 4].map(|()| serving_shard(&mut shards, connect())), [1, 0, 1, 0]);
    }
}
