//! Proposes the batches that other nodes and native clients send, and refuses those that the replica does not admit.

use super::Shard;
use crate::replica::group::GroupReplica;
use crate::replica::route;
use quorate_catalog::clients::sender_of;
use quorate_consensus::{Input, ProtocolExt};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, Origin, Stamp};
use quorate_core::limits;
use quorate_core::wire::hop::{Answer, Decided, Failure, Outgoing};
use quorate_core::wire::{Batch, forward};

/// A callback that gets a refused batch's group, its commands and the failure.
pub(crate) type CountRefusal = Box<dyn Fn(GroupId, &[u8], Failure) + Send>;

impl<E: ProtocolExt> Shard<E> {
    /// Handles a message of the forwarding protocol, by which other nodes and native clients submit requests and get their outcome.
    pub(super) fn on_forwarded(
        &mut self,
        now: Instant,
        clock: Stamp,
        from: NodeId,
        group: GroupId,
        message: forward::Message,
    ) {
        match message {
            forward::Message::Batch { batch, attempt } => {
                self.on_batch(now, clock, from, group, batch, attempt)
            }
            forward::Message::Refused { boot, lane, sequence, attempt, why } => {
                if self.is_own_origin(boot, lane) {
                    self.on_refused(now, group, from, sequence, attempt, why);
                }
            }
            forward::Message::Read { boot, lane, id, body } => {
                if !self.members(group).contains(from) {
                    let origin = Origin { node: from, lane, boot };
                    let body = body.bytes().clone();
                    self.on_fast_read(now, group, Decided::Ask { group, origin, id, body });
                }
            }
            forward::Message::StaleRead { boot, id, after, bound_ms, body } => {
                if group != GROUP_ONE
                    && let Some(replica) = self.replicas.get_mut(&group)
                {
                    replica.take_routed_read(now, (from, boot), (id, after, bound_ms), body);
                    self.touched.push(group);
                }
            }
            forward::Message::Replied(reply) => {
                let forward::Reply { boot, lane, sequence, epoch, digest, .. } = reply;
                if self.is_own_origin(boot, lane) && self.members(group).contains(from) {
                    self.answers.push((group, Answer::Vouched { sequence, from, epoch, digest }));
                    self.touched.push(group);
                }
            }
            // These concern the whole node, so the replica agent handles them.
            forward::Message::Report { .. }
            | forward::Message::Compare { .. }
            | forward::Message::Admin { .. }
            | forward::Message::Catalog { .. }
            | forward::Message::Members { .. } => (),
        }
    }

    /// Whether an answer is meant for this shard in this run of the process.
    fn is_own_origin(&self, boot: u64, lane: u8) -> bool {
        boot == self.options.boot && lane == self.options.lane
    }

    /// Handles a batch that a peer or a native client wants ordered.
    #[inline]
    fn on_batch(
        &mut self,
        now: Instant,
        clock: Stamp,
        from: NodeId,
        group: GroupId,
        batch: Batch,
        attempt: u32,
    ) {
        let is_client = !self.members(group).contains(from);
        if is_client && batch.origin.node != from {
            return;
        }
        if is_client && 1 < attempt {
            self.native_requests.push(Decided::Again {
                group,
                origin: batch.origin,
                sequence: batch.sequence,
            });
        }
        if self.connected.is_some() && self.replica(group).is_some_and(GroupReplica::needs_wake) {
            self.step(now, group, Input::Wake);
        }
        let is_backup = |replica: &GroupReplica<E>| replica.rebroadcasts() && !replica.engine.is_leader();
        if self.replica(group).is_some_and(is_backup) {
            return self.step(now, group, Input::Request { from, batch });
        }
        if batch.origin.node == from {
            self.propose_forwarded(now, clock, group, batch, attempt);
        }
    }

    /// Handles a native client's unordered read of the local store. The client relies on a replica never showing an older state than it has
    /// shown before. But an earlier run may have applied entries whose commit records are not on disk, because nothing waits for those. So
    /// the store answers only once it has applied a slot that was ordered for this run. Until then, clients have their reads ordered.
    fn on_fast_read(&mut self, now: Instant, group: GroupId, read: Decided) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if replica.reads.is_current(replica.applied) || canary::on(Canary::FastReadAfterAmnesia) {
            self.native_requests.push(read);
            self.touched.push(group);
        } else if let Some(round) = replica.reads.begin(now) {
            self.step(now, group, Input::Read { id: round });
        }
    }

    /// Proposes a batch that its origin has sent, or tells the origin why not.
    fn propose_forwarded(&mut self, now: Instant, clock: Stamp, group: GroupId, batch: Batch, attempt: u32) {
        let Origin { node: to, boot, lane } = batch.origin;
        let sequence = batch.sequence;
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
