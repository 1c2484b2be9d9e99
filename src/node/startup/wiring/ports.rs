//! The client address and the peer address, which the shards of a node share.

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

#[derive(Default)]
struct LateDoorbell(OnceLock<Arc<dyn Doorbell>>);

impl Doorbell for LateDoorbell {
    fn ring(&self) {
        // A receiver that is not wired yet looks at the port in its first turn.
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

/// Each shard's ends of the client address and the peer address; `None` for an only shard. `fronts` wakes each shard's `take`.
pub(super) fn share(fronts: &[Arc<dyn Doorbell>]) -> Vec<Option<(SharedPort, PeerPort)>> {
    if fronts.len() == 1 {
        return vec![None];
    }
    let late: Vec<Arc<LateDoorbell>> = fronts.iter().map(|_| Arc::default()).collect();
    let doorbells: Vec<Arc<dyn Doorbell>> = late.iter().map(|doorbell| doorbell.clone() as _).collect();
    let shards = Shards::new(fronts.len());
    let peers = SharedPort::among(&doorbells).into_iter().zip(late).map(|(port, doorbell)| PeerPort {
        port,
        doorbell,
        shards: shards.clone(),
    });
    SharedPort::among(fronts).into_iter().zip(peers).map(Some).collect()
}
