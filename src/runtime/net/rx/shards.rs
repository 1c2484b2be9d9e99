//! Handles the peer connections of a node with several shards. Shard `s` of one node connects only to shard
//! `s` of another, over the node's one peer address.
//!
//! Shard 0 accepts every connection, reads the hello (the first packet of the handshake), and passes the
//! socket to the shard that the hello names. That shard runs the whole handshake, which authenticates the
//! hello.

use super::{Kind, Rx};
use crate::io::port::SharedPort;
use crate::io::{Driver, Op};
use crate::net::connection::{Receiving, Stage};
use crate::net::continuity::{ShardState, Shards};
use quorate_core::wire::hello::Packet;

impl Rx {
    /// Makes this the receiver of one of several shards that share the peer port.
    #[must_use]
    pub fn sharing(mut self, port: SharedPort) -> Rx {
        self.port = Some(port);
        self
    }

    /// Shares with the other shards the state from which handshakes detect that a node's disk was rolled
    /// back. Call it after `sharing`, `checking` and `following`.
    #[must_use]
    pub fn among(self, shards: Shards) -> Rx {
        let peers = match &self.following {
            Some(following) => following.peer_counters.clone(),
            None => self.peers.iter().map(|(id, peer)| (*id, peer.peer_counters.clone())).collect(),
        };
        if let Some(own) = self.continuity.clone() {
            shards.0[usize::from(self.shard())].get_or_init(|| ShardState { own, peers });
        }
        Rx { shards, ..self }
    }

    pub(super) fn shard(&self) -> u8 {
        self.port.as_ref().map_or(0, SharedPort::shard)
    }

    /// Takes the connections that shard 0 has passed to this shard. Returns their number.
    pub(super) fn take_passed(&mut self, driver: &mut dyn Driver) -> usize {
        let mut count = 0;
        while let Some((fd, bytes)) = self.port.as_ref().and_then(|port| port.take(driver)) {
            let id = self.admit(fd, driver);
            if let Err(why) = self.received(id, &bytes, driver.now()) {
                self.end(id, &why, driver);
            }
            count += 1;
        }
        count
    }

    /// Whether this shard should run the connection's handshake now. Returns false if the hello is incomplete
    /// or names another shard, in which case the socket is passed to that shard.
    pub(super) fn should_run_handshake(&mut self, id: u64, driver: &mut dyn Driver) -> bool {
        let token = self.token(Kind::Receive, id);
        let (Some(port), Some(connection)) = (&self.port, self.connections.get_mut(&id)) else { return true };
        let Stage::Handshaking { handshake, inbox, .. } = &mut connection.stage else { return true };
        if handshake.peer().is_some() {
            return true;
        }
        let shard = match Packet::decode(inbox) {
            Ok(None) => return false,
            Ok(Some((Packet::Hello(hello), _))) => hello.shard(),
            // The handshake produces the refusal for an invalid packet.
            _ => return true,
        };
        if shard == port.shard() || port.shards() <= shard {
            return true;
        }
        // The receive must end first, or this shard's io_uring could consume bytes that the other shard is
        // waiting for.
        match connection.receiving {
            Receiving::On => {
                connection.receiving = Receiving::Stopping;
                driver.submit(Op::StopReceive { fd: connection.fd }, token);
            }
            Receiving::Stopping => {}
            Receiving::Off => {
                port.pass(shard, connection.fd, std::mem::take(inbox), driver);
                self.connections.remove(&id);
            }
        }
        false
    }
}
