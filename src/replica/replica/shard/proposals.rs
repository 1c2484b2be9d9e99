//! Takes this node's batches and votes to the leader, and proposes batches to the local core.

use super::{Effects, Shard};
use crate::groups::disk::SHORT_DISK_LOG_SPACE;
use crate::replica::route::Dispatch;
use quorate_consensus::outbox::Refused;
use quorate_consensus::{Input, LogSpace, ProtocolExt, RefusalKind};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, Stamp};
use quorate_core::wire::Batch;
use quorate_core::wire::forward::{self, Refusal};
use quorate_core::wire::hop::{Answer, Outgoing};

impl<E: ProtocolExt> Shard<E> {
    /// Sends the waiting batches and votes to the leader, which is the local core or a peer.
    pub(super) fn dispatch(&mut self, now: Instant, clock: Stamp, group: GroupId, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.follow();
        replica.route.dispatch(now, &mut self.dispatches);
        let mut dispatches = std::mem::take(&mut self.dispatches);
        let is_signed = replica.capabilities.is_byzantine() || replica.rebroadcasts();
        let vote = replica.vote.take().zip(replica.proposer());
        // In an idle group, all replicas must see the vote as a retry, or only this one would suspect a dead primary.
        let attempt = 1 + u32::from(group != GROUP_ONE);
        if let Some((vote, to)) = vote {
            dispatches.push(Dispatch { to, attempt, batch: vote.batch() });
        }
        dispatches.extend(replica.take_era_vote());
        if !replica.resource_votes.is_empty() {
            replica.take_resource_votes(&mut dispatches);
        }
        if replica.markers.is_due() {
            replica.take_markers(&mut dispatches);
        }
        for mut dispatch in dispatches.drain(..) {
            if is_signed {
                self.sign_and_share(now, group, &mut dispatch, effects);
            }
            let Dispatch { to, attempt, batch } = dispatch;
            if to == self.options.me {
                let sequence = batch.sequence;
                let is_routed = batch.origin.lane == self.options.lane;
                if let Err(why) = self.propose(now, clock, group, batch)
                    && is_routed
                {
                    self.on_refused(now, group, to, sequence, attempt, why);
                }
            } else {
                let message = forward::Message::Batch { batch, attempt }.into();
                effects.outgoing.push(Outgoing { to, group, message });
            }
        }
        self.dispatches = dispatches;
    }

    /// Signs a batch. Under `Submission::LeaderThenAll`, also passes it to the local core, and on a retry to all replicas.
    fn sign_and_share(
        &mut self,
        now: Instant,
        group: GroupId,
        dispatch: &mut Dispatch,
        effects: &mut Effects,
    ) {
        let Dispatch { to, attempt, ref mut batch } = *dispatch;
        let me = self.options.me;
        let members = self.members(group);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.engine.sign_batch(batch);
        if !replica.rebroadcasts() {
            return;
        }
        if to != me {
            self.outbox.enter(group);
            replica.step(now, Input::Request { from: me, batch: batch.clone() }, &mut self.outbox);
            if attempt == 1 && self.may_share_bodies {
                replica.share_body(now, batch, &mut self.outbox);
            }
        }
        if 1 < attempt {
            for other in members.iter().filter(|other| ![me, to].contains(other)) {
                let message = forward::Message::Batch { batch: batch.clone(), attempt }.into();
                effects.outgoing.push(Outgoing { to: other, group, message });
            }
        }
    }

    /// Proposes a batch to the core, if this node may propose and its limits allow it.
    pub(super) fn propose(
        &mut self,
        now: Instant,
        clock: Stamp,
        group: GroupId,
        batch: Batch,
    ) -> Result<(), Refusal> {
        let is_low = self.is_low_on_space();
        let replica = self.replicas.get_mut(&group).ok_or(Refusal::NotLeader)?;
        if let Err(why) = replica.admit(&batch, self.log_space) {
            // A disk that is only below its reserve is handled by `set_short_members` instead.
            if matches!(why, Refusal::DiskFull)
                && self.log_space != SHORT_DISK_LOG_SPACE
                && !replica.is_quorum_short()
            {
                // This batch exceeds the remaining disk space, although smaller ones may still fit. Another replica may have space for it.
                replica.engine.set_log_space(if is_low { LogSpace::None } else { LogSpace::Little });
                self.touched.push(group);
            }
            return Err(why);
        }
        self.outbox.enter(group);
        if replica.capabilities.is_eventual() {
            replica.set_time(now, self.majority_time.unwrap_or(clock), self.clock_ceiling, &mut self.outbox);
        }
        let growth = batch.growth;
        let bytes = batch.body.len();
        let clock = replica.time.timestamp(now, replica.clock(clock, self.majority_time));
        self.touched.push(group);
        replica.step(now, Input::Propose { batch, clock }, &mut self.outbox);
        let refusals = &mut replica.output.refusals;
        let refusal = refusals.iter().position(|r| matches!(r.what, Refused::Batch(_)));
        match refusal.map(|index| refusals.remove(index).why) {
            None => {
                replica.appended(now, growth, bytes);
                Ok(())
            }
            Some(RefusalKind::NotLeader { .. }) => Err(Refusal::NotLeader),
            Some(RefusalKind::Draining) => Err(Refusal::Draining),
            Some(RefusalKind::Overloaded) => Err(Refusal::Overloaded),
            Some(RefusalKind::Unsigned) => Err(Refusal::Unsigned),
            // The batch is already being ordered.
            Some(RefusalKind::Void) => Ok(()),
        }
    }

    pub(super) fn on_refused(
        &mut self,
        now: Instant,
        group: GroupId,
        from: NodeId,
        sequence: u64,
        attempt: u32,
        why: Refusal,
    ) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if replica.rebroadcasts() {
            replica.route.mark_may_be_appended(sequence);
        }
        if let Some((sequence, why)) = replica.route.refused(now, from, sequence, attempt, why) {
            self.answers.push((group, Answer::WriteFailed { sequence, why }));
        }
        self.touched.push(group);
    }
}
