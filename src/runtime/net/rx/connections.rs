//! Dials, accepts and reads peer connections for the receiver agent (`Rx`). A connection becomes a link once
//! its handshake has authenticated the peer.

use super::{Announcement, Kind, Rx, UNAUTHENTICATED_MAX};
use crate::io::unauthenticated::source_of;
use crate::io::{Driver, Fd, Op, Outcome};
use crate::net::connection::{BACKLOG_BYTES_MAX, Connection, Receiving, Stage};
use crate::net::handshake::Handshake;
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::hop::LinkId;
use std::io;

impl Rx {
    /// Begins the handshake of an accepted connection. Returns the connection's id.
    pub(super) fn admit(&mut self, fd: Fd, driver: &mut dyn Driver) -> u64 {
        // The shard that listens receives the connections of all shards, so its limit is higher.
        let shards = self.port.as_ref().filter(|_| self.listener.is_some()).map_or(1, |port| port.shards());
        if UNAUTHENTICATED_MAX * usize::from(shards)
            <= self.connections.values().filter(|c| c.is_unauthenticated()).count()
        {
            self.counters.evicted += 1;
            self.end(
                self.handshake_to_evict().expect("there are many"),
                "too many unauthenticated connections",
                driver,
            );
        }
        let entropy = self.fresh_entropy();
        let handshake = Handshake::begin(&self.identity, self.shard(), None, entropy, &mut Vec::new());
        let source = driver.peer_address(fd).ok().and_then(|address| source_of(&address));
        self.begin_handshake(
            fd,
            handshake.coming_from(source, self.refused_keys.of(source)),
            None,
            Vec::new(),
            driver,
        )
    }

    /// Handles a successful dial: begins the handshake, or closes the socket if it is no longer needed.
    pub(super) fn dialled(&mut self, to: NodeId, fd: Fd, driver: &mut dyn Driver) {
        // The peer may have been removed from the membership during the dial.
        let peer = self.peers.get_mut(&to);
        let is_wanted = peer.is_some_and(|peer| {
            peer.dialling = false;
            peer.connection.is_none()
        });
        if !is_wanted {
            return driver.submit(Op::Close { fd }, self.token(Kind::Send, 0));
        }
        let entropy = self.fresh_entropy();
        let mut hello = Vec::new();
        let handshake = Handshake::begin(&self.identity, self.shard(), Some(to), entropy, &mut hello);
        let id = self.begin_handshake(fd, handshake, Some(to), hello, driver);
        self.peers.get_mut(&to).expect("it is wanted").connection = Some(id);
    }

    pub(super) fn dial_failed(&mut self, to: NodeId, error: &io::Error, now: Instant) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        peer.dialling = false;
        let why = format!("cannot connect to {}: {error}", peer.address);
        self.dial_later(to, now);
        if !self.alternatives.was_last(to) {
            self.report_refusal(Some(to), why);
        }
    }

    pub(super) fn fresh_entropy(&mut self) -> [u8; 32] {
        let mut entropy = [0; 32];
        self.entropy.fill(&mut entropy);
        entropy
    }

    /// Registers a socket and starts its handshake. Returns the connection's id.
    pub(super) fn begin_handshake(
        &mut self,
        fd: Fd,
        handshake: Handshake,
        dialled: Option<NodeId>,
        hello: Vec<u8>,
        driver: &mut dyn Driver,
    ) -> u64 {
        self.last_connection += 1;
        let id = self.last_connection;
        assert!(id < 1 << 56);
        let (now, until) = (driver.now(), driver.now().after(self.settings.handshake_max));
        let stage = Stage::Handshaking { handshake: Box::new(handshake), inbox: Vec::new(), until, dialled };
        let connection = Connection { outbox: hello, ..Connection::new(fd, stage, now) };
        self.connections.insert(id, connection);
        self.due_by(until);
        driver.submit(Op::Receive { fd }, self.token(Kind::Receive, id));
        self.flush(id, driver);
        id
    }

    /// Buffers the bytes received on connection `id`, and queues the connection for processing. An error is
    /// the reason for closing it.
    pub(super) fn received(&mut self, id: u64, bytes: &[u8], now: Instant) -> Result<(), String> {
        let Some(connection) = self.connections.get_mut(&id) else { return Ok(()) };
        connection.take(bytes, now)?;
        match &connection.stage {
            Stage::Handshaking { .. } => self.handshaking.push_back(id),
            Stage::Linked(_) => {
                self.counters.bytes += bytes.len() as u64;
                self.await_turn(id);
            }
            Stage::Closing { .. } => {}
        }
        Ok(())
    }

    /// Queues a link so that its received frames are passed to the `open` agent, which verifies them.
    pub(super) fn await_turn(&mut self, id: u64) {
        if !self.waiting.contains(&id) {
            self.waiting.push(id);
        }
    }

    /// Applies backpressure: stops receiving on a link with too large a backlog of frames, and resumes once
    /// half of the limit is free.
    pub(super) fn hold_back(&mut self, id: u64, driver: &mut dyn Driver) {
        let token = self.token(Kind::Receive, id);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Stage::Linked(linked) = &connection.stage else { return };
        let fd = connection.fd;
        match connection.receiving {
            Receiving::On if BACKLOG_BYTES_MAX < linked.bytes() => {
                connection.receiving = Receiving::Stopping;
                self.counters.held_back += 1;
                driver.submit(Op::StopReceive { fd }, token);
            }
            Receiving::Off if linked.bytes() <= BACKLOG_BYTES_MAX / 2 => {
                connection.receiving = Receiving::On;
                connection.restart_timeouts(driver.now());
                let heard_by = connection.heard.after(self.settings.silence_max);
                self.due_by(heard_by);
                driver.submit(Op::Receive { fd }, token);
            }
            _ => {}
        }
    }

    /// Handles the end of a receive operation: restarts it, leaves it paused, or closes the connection.
    pub(super) fn receive_over(&mut self, id: u64, outcome: &Outcome, driver: &mut dyn Driver) {
        let token = self.token(Kind::Receive, id);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match outcome {
            Outcome::Closed { stopped: true } => {
                connection.receiving = Receiving::Off;
                if connection.is_unauthenticated() {
                    self.handshaking.push_back(id);
                }
                self.hold_back(id, driver);
            }
            Outcome::Received { .. } => driver.submit(Op::Receive { fd: connection.fd }, token),
            _ => {
                // Process the remaining handshake bytes first: they may say why the peer closed the
                // connection.
                self.advance_handshake(id, driver);
                let why = match outcome {
                    Outcome::Failed { error, .. } => format!("receiving failed: {error}"),
                    _ => "the peer closed the connection".into(),
                };
                self.end(id, &why, driver);
            }
        }
    }

    /// Sends the pending handshake bytes. Once all are sent, announces an established link or closes a
    /// refused connection.
    pub(super) fn flush(&mut self, id: u64, driver: &mut dyn Driver) {
        let token = self.token(Kind::Send, id);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.sending {
            return;
        }
        if !connection.outbox.is_empty() {
            let parts = vec![std::mem::take(&mut connection.outbox).into()];
            connection.sending = true;
            return driver.submit(Op::Send { fd: connection.fd, parts }, token);
        }
        match &connection.stage {
            Stage::Linked(linked) if !linked.is_announced() => {
                let (peer, link) = (linked.peer, LinkId(id));
                self.announcements.push_back(Announcement::Up { peer, link });
            }
            Stage::Closing { .. } => self.end(id, "refused", driver),
            _ => {}
        }
    }
}
