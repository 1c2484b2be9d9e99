//! Moves leadership off this node: for a drain, a removal, or an operator's transfer.

use super::Shard;
use quorate_consensus::{Input, ProtocolExt};
use quorate_core::base::{GroupId, Instant, NodeId};
use std::time::Duration;

/// A group takes no writes while its leader asks a member to take over, so repeated drains begin new attempts only this often.
const YIELD_AGAIN_AFTER: Duration = Duration::from_secs(3);

impl<E: ProtocolExt> Shard<E> {
    /// Makes a replica that is about to be removed from its group transfer leadership, and not seek it again.
    pub(in super::super) fn withdraw(&mut self, now: Instant, group: GroupId) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.engine.set_eligible(false);
        let is_rotating = replica.engine.is_leader() && replica.engine.heir().is_some();
        self.step(now, group, if is_rotating { Input::Transfer { to: None } } else { Input::Wake });
    }

    /// Sets whether this node may lead. If it may not, its leaders transfer their leadership.
    pub(in super::super) fn set_eligible(&mut self, now: Instant, is_eligible: bool) {
        self.is_eligible = is_eligible;
        let yields_again = !is_eligible && self.yield_again_at <= now;
        if yields_again {
            self.yield_again_at = now.after(YIELD_AGAIN_AFTER);
        }
        for engine in self.replicas.values_mut().map(|replica| &mut replica.engine) {
            // An ineligible leader asks each member only once, and a member may have been drained or stopping
            // at the time. Toggling eligibility makes it ask again.
            if yields_again && !engine.is_transferring() {
                engine.set_eligible(true);
            }
            engine.set_eligible(is_eligible);
        }
        self.touched.extend(self.replicas.keys());
        // A core in which leadership rotates, as in PBFT, ignores eligibility. Its leader gets an explicit
        // transfer instead.
        let transfer =
            |core: &E| if core.heir().is_some() { Input::Transfer { to: None } } else { Input::Wake };
        self.step_all(now, |_, replica| {
            (!is_eligible && replica.engine.is_leader()).then(|| transfer(&replica.engine))
        });
    }

    /// Transfers the group's leadership at an operator's request, to `to` or else to the most up-to-date replica.
    pub fn transfer(&mut self, now: Instant, group: GroupId, to: Option<NodeId>) {
        self.step(now, group, Input::Transfer { to });
    }
}
