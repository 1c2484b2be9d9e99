//! A replica that has lost its state begins anew like a joiner (`members`), under its old id.
//!
//! Its peers still count on what it once had. They could collect a tombstone while it copies the deleted value from a third replica, and
//! they may hold updates whose dots it would use again. So it first has every host forget it. It copies nothing until all have confirmed
//! that, and writes only once it has all that they had then.

use super::Eventual;
use crate::{Outbox, Target};
use quorate_core::base::NodeId;
use quorate_core::wire::crdt::reset::Reset;

impl Eventual {
    /// Whether a host may still count on this replica's lost state.
    pub(super) fn is_remembered(&self) -> bool {
        self.is_rebuilding && self.peers.iter().any(|peer| peer.at_reset.is_none())
    }

    pub(super) fn awaits_resets(&self) -> bool {
        self.is_rebuilding && self.peers.linked().any(|peer| peer.at_reset.is_none())
    }

    pub(super) fn request_resets(&self, out: &mut Outbox) {
        for peer in self.peers.linked().filter(|peer| self.is_rebuilding && peer.at_reset.is_none()) {
            out.send(Target::One(peer.id), Reset::Request(self.boot).packet());
        }
    }

    /// A request is repeated until it gets an answer, for which the store must have applied all that came from the old replica.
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
