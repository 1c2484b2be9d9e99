//! Rebuilds an eventually consistent replica that has lost its state. It starts like a joining replica
//! (`members`), but under its old id.
//!
//! Its peers still rely on the writes that it once had. They could collect a tombstone while it copies the
//! deleted value from a third replica, and they may hold updates whose dots (replica and counter) it would
//! use again. So it first asks every other replica to forget its progress. It copies nothing until all have
//! confirmed that, and writes only once it has all that they had at that moment.

use super::Eventual;
use crate::{Outbox, Target};
use quorate_core::base::NodeId;
use quorate_core::wire::crdt::reset::Reset;

impl Eventual {
    /// Whether another replica may still rely on this replica's lost state.
    pub(super) fn is_remembered(&self) -> bool {
        self.is_rebuilding && self.peers.iter().any(|peer| peer.at_reset.is_none())
    }

    /// Whether a connected peer has yet to confirm that it has forgotten this replica's lost state.
    pub(super) fn awaits_resets(&self) -> bool {
        self.is_rebuilding && self.peers.linked().any(|peer| peer.at_reset.is_none())
    }

    pub(super) fn request_resets(&self, out: &mut Outbox) {
        for peer in self.peers.linked().filter(|peer| self.is_rebuilding && peer.at_reset.is_none()) {
            out.send(Target::One(peer.id), Reset::Request(self.boot).packet());
        }
    }

    /// Handles a reset packet. A request is answered only once the store has applied everything that came
    /// from the old replica, and is repeated until then.
    pub(super) fn receive_reset(&mut self, from: NodeId, reset: Reset, out: &mut Outbox) {
        match reset {
            Reset::Request(boot) => {
                if self.peers.forget(from, boot, self.log.last()) {
                    self.delivery.drop_held_of(from);
                    self.abandon_repair_from(from, out);
                }
                let is_applied =
                    self.peers.forgotten_at(from, boot).is_some_and(|slot| self.log.is_applied(slot));
                if let Some(store) = self.store.as_ref().filter(|_| is_applied) {
                    out.send(Target::One(from), Reset::Done(boot, store.vector.clone()).packet());
                }
            }
            Reset::Done(boot, vector) if boot == self.boot => self.peers.confirm_reset(from, vector),
            Reset::Done(..) => {}
        }
    }
}
