//! [`Delivery`]: causal delivery in an eventually consistent group. It holds the updates of peers until everything that they depend on is in the log.
//!
//! An update is never retransmitted. One that is lost, or dropped here, leaves a gap. A *repair*, in which
//! this replica fetches the missing writes from a peer, fills that gap.

use quorate_core::base::{NodeId, SortedMap};
use quorate_core::limits::MIB;
use quorate_core::wire::crdt::{Packet, Update, VersionVector};

/// Beyond this size, the oldest updates of the fullest queue are dropped. A repair will fetch those, and the
/// newer updates continue where it ends.
const HELD_BYTES_MAX: usize = 16 * MIB;
/// What a held update costs beside its packet.
const OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Delivery {
    /// The writes that the store has, or will have once it has applied the log.
    vector: VersionVector,
    /// Invariant: no queue is empty.
    queues: SortedMap<NodeId, Queue>,
}

/// The held updates of one replica, keyed by the counter of their last write. The changes themselves are only
/// in the packets.
#[derive(Default)]
struct Queue {
    updates: SortedMap<u64, (Update<'static>, Packet)>,
    bytes: usize,
}

impl Queue {
    fn first(&self) -> Option<&Update<'static>> {
        self.updates.first_key_value().map(|(_, (update, _))| update)
    }
    fn pop(&mut self) -> Option<(Update<'static>, Packet)> {
        let (_, (update, packet)) = self.updates.pop_first()?;
        self.bytes -= cost(&packet);
        Some((update, packet))
    }
}

fn cost(packet: &Packet) -> usize {
    packet.0.len() + OVERHEAD_BYTES
}

impl Delivery {
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Records that the store has these writes, which are its own or came from a repair.
    pub fn include(&mut self, vector: &VersionVector) {
        self.vector.merge(vector);
    }

    /// Queues a peer's update until `next` can deliver it.
    pub fn hold(&mut self, Update { context, last, .. }: Update<'_>, packet: Packet) {
        let queue = self.queues.entry(last.node).or_default();
        queue.bytes += cost(&packet);
        let duplicate = queue.updates.insert(last.counter, (Update { context, last, changes: &[] }, packet));
        queue.bytes -= duplicate.map_or(0, |(_, packet)| cost(&packet));
        while HELD_BYTES_MAX < self.bytes() {
            self.queues.values_mut().max_by_key(|queue| queue.bytes).and_then(Queue::pop);
        }
        self.queues.retain(|_, queue| !queue.updates.is_empty());
    }

    /// Drops all held updates when the members change, because nothing more may be accepted from a removed
    /// one.
    pub fn drop_held(&mut self) {
        self.queues.clear();
    }

    pub fn drop_held_of(&mut self, origin: NodeId) {
        self.queues.remove(&origin);
    }

    /// The next update that may enter the log.
    pub fn next(&mut self) -> Option<Packet> {
        let (vector, mut found) = (&self.vector, None);
        self.queues.retain(|_, queue| {
            while queue.first().is_some_and(|update| vector.contains(update.last)) {
                queue.pop();
            }
            if found.is_none() && queue.first().is_some_and(|update| update.is_deliverable(vector)) {
                found = queue.pop();
            }
            !queue.updates.is_empty()
        });
        let (update, packet) = found?;
        self.vector.insert(update.last);
        Some(packet)
    }

    fn bytes(&self) -> usize {
        self.queues.values().map(|queue| queue.bytes).sum()
    }

    pub fn check(&self) {
        assert!(self.bytes() <= HELD_BYTES_MAX);
        assert!(self.queues.values().all(|queue| !queue.updates.is_empty()));
    }
}
