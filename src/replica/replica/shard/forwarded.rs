//! Proposes the batches that other nodes and native clients send, and refuses those that the replica does not admit.

use super::Shard;
use crate::replica::route;
use quorate_catalog::clients::sender_of;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, Origin, Stamp};
use quorate_core::limits;
use quorate_core::wire::hop::{Failure, Outgoing};
use quorate_core::wire::{Batch, forward};

/// Takes a batch's group and commands, and why it has failed.
pub(crate) type CountRefusal = Box<dyn Fn(GroupId, &[u8], Failure) + Send>;

impl<E: ProtocolExt> Shard<E> {
    /// Proposes a batch that its origin has sent, or tells the origin why not.
    pub(super) fn propose_forwarded(
        &mut self,
        now: Instant,
        clock: Stamp,
        group: GroupId,
        batch: Batch,
        attempt: u32,
    ) {
        let (Origin { node: to, boot, lane }, sequence) = (batch.origin, batch.sequence);
        let native_body = limits::is_client(sender_of(group, to)).then(|| batch.body.clone());
        let Err(why) = self.propose(now, clock, group, batch) else { return };
        if let (Some(count), Some(body), Some(failure)) =
            (&self.count_native_refusal, native_body, route::failure_of(why))
        {
            count(group, body.bytes(), failure);
        }
        let message = forward::Message::Refused { boot, lane, sequence, attempt, why }.into();
        self.peer_refusals.push(Outgoing { to, group, message });
    }
}
