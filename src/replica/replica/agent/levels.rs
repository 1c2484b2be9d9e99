//! Carries the feature level from group 1, where all nodes vote for it, to the other groups and to witnesses.

use super::ReplicaAgent;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, NodeSet, Origin, level};
use quorate_core::wire::forward::{Message, Reply};
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::level::Vote;
use std::ops::Bound::{Excluded, Unbounded};

/// The most level votes per monitor period. A vote wakes its group, and thousands of groups must not hold
/// elections at once.
pub(super) const VOTES_PER_PERIOD: usize = 64;

impl ReplicaAgent {
    /// Votes for group 1's `level` in the next groups that are below it. Each rises in its own log, at one slot on all its replicas.
    pub(super) fn raise_groups(&mut self, now: Instant, level: u64) {
        let hosting = &mut self.hosting;
        if level::NEWEST < level || hosting.groups.catalog.active().all(|class| level <= class.level) {
            return;
        }
        let vote = Vote { voter: self.shard.origin().node, level, excused: NodeSet::default(), serial: 0 };
        let after = std::mem::replace(&mut hosting.last_voted, GROUP_ONE);
        let groups = hosting.groups.all.range((Excluded(after), Unbounded)).map(|(_, group)| group);
        let behind = groups.filter(|group| group.shard == hosting.shard && group.store.level.get() < level);
        for (group, count) in behind.zip(1..=VOTES_PER_PERIOD) {
            if !group.is_member
                || self.shard.replica(group.id).is_some_and(|replica| replica.engine.is_witness())
            {
                // This node has no store that would publish the group's level.
                group.store.level.set(level);
            } else if group.status.loaded.get() != 0 {
                self.shard.wake(now, group.id);
                self.shard.vote(group.id, vote);
            }
            if count == VOTES_PER_PERIOD {
                hosting.last_voted = group.id;
            }
        }
    }

    /// A witness applies nothing, so it repeats its vote until the leader answers that the level is in force.
    /// Returns whether `message` was such a vote or answer. The message must be for group 1 and in the
    /// request stream of level votes.
    #[cold]
    pub(super) fn confirm_level(&mut self, from: NodeId, message: &Message) -> bool {
        let monitor = &mut self.monitor;
        let me = self.shard.origin().node;
        match message {
            Message::Batch { batch, .. } => {
                let is_answered = self.ports.membership.latest().membership.witnesses.contains(from)
                    && Vote::of(batch.origin, batch.sequence)
                        .is_some_and(|vote| vote.level <= monitor.level());
                let (Origin { boot, lane, .. }, sequence, body) = (batch.origin, batch.sequence, Body::EMPTY);
                let reply = Reply { boot, lane, sequence, leader: me, epoch: 0, digest: body.hash(), body };
                let message = Message::Replied(reply).into();
                self.effects.outgoing.extend(is_answered.then_some(Outgoing {
                    to: from,
                    group: GROUP_ONE,
                    message,
                }));
                is_answered
            }
            Message::Replied(Reply { boot, lane, sequence, .. }) if self.following.is_witness => {
                let vote = Vote::of(Origin { node: me, lane: *lane, boot: *boot }, *sequence);
                vote.into_iter().for_each(|vote| monitor.confirm_level(vote.level));
                true
            }
            _ => false,
        }
    }
}
