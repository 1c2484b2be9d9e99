//! Shares the client address and the peer address among the shards of a node.

use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::port::SharedPort;
use quorate_runtime::net::continuity::Shards;
use quorate_runtime::net::rx::Rx;
use std::sync::{Arc, OnceLock};

/// One shard's end of the peer address. The ends of all shards are made together, before the doorbells of their receivers are known.
pub(super) struct PeerPort {
    port: SharedPort,
    doorbell: Arc<LateDoorbell>,
    shards: Shards,
}

/// A doorbell whose target is set later. Until then, ringing it does nothing.
#[derive(Default)]
struct LateDoorbell(OnceLock<Arc<dyn Doorbell>>);

impl Doorbell for LateDoorbell {
    fn ring(&self) {
        // An `rx` agent that is not wired yet checks the port in its first turn.
        if let Some(doorbell) = self.0.get() {
            doorbell.ring();
        }
    }
}

impl PeerPort {
    /// Gives the port to the receiver that `doorbell` wakes.
    pub fn give_to(self, rx: Rx, doorbell: Arc<dyn Doorbell>) -> Rx {
        self.doorbell.0.get_or_init(|| doorbell);
        rx.sharing(self.port).among(self.shards)
    }
}

/// Returns each front end's end of the client address, or `None` if there is only one front end. `front_ends`
/// has their doorbells.
pub(super) fn for_clients(front_ends: &[Arc<dyn Doorbell>]) -> Vec<Option<SharedPort>> {
    if front_ends.len() == 1 {
        vec![None]
    } else {
        SharedPort::among(front_ends).into_iter().map(Some).collect()
    }
}

/// Returns each shard's end of the peer address, or `None` if there is only one shard.
pub(super) fn for_peers(count: usize) -> Vec<Option<PeerPort>> {
    if count == 1 {
        return vec![None];
    }
    let late: Vec<Arc<LateDoorbell>> = (0..count).map(|_| Arc::default()).collect();
    let doorbells: Vec<Arc<dyn Doorbell>> = late.iter().map(|doorbell| doorbell.clone() as _).collect();
    let (ports, shards) = (SharedPort::among(&doorbells), Shards::new(count));
    let end = |(port, doorbell)| Some(PeerPort { port, doorbell, shards: shards.clone() });
    ports.into_iter().zip(late).map(end).collect()
}
