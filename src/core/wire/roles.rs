//! Learners, witnesses and joint configurations: the part of a [`Membership`] that `Reconfiguration::Joint` and `Windowed` use.
//!
//! To change a group, edit a copy of its membership and pass it to [`Membership::change_to`]. If the voters differ, the result is a
//! *joint* configuration (Raft thesis 4.3), and the leader appends its [`Membership::target`] once it is committed.

use super::members::{Membership, ReconfigRequest, array};
use crate::base::{Arrange, NodeId, NodeSet};
use crate::crypto::{ClusterId, HybridSignature};
use bytes::BufMut;

/// The size of the largest approval by the operator, which has two signatures.
const APPROVAL_BYTES_MAX: usize = 2 * HybridSignature::size(true);
/// In the place of an approval's one-byte length, this value says that a two-byte length follows.
const LONG_APPROVAL: u8 = u8::MAX;
/// The most bytes that roles add to an encoded membership.
pub(super) const ROLES_BYTES_MAX: usize = 5 * 8 + 3 + APPROVAL_BYTES_MAX;

/// What a member does in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberRole {
    /// Votes, and has a state machine.
    Voter,
    /// Does not vote. A witness is a learner too until it is promoted.
    Learner,
    /// Votes, and has no state machine.
    Witness,
}

impl MemberRole {
    /// The role's name in commands and JSON.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Witness => "witness",
        }
    }
}

impl Membership {
    /// The members that vote, including witnesses. In a joint configuration, the new voters.
    pub fn voters(&self) -> NodeSet {
        self.nodes().without(self.learners).without(self.leaving)
    }
    /// Whether decisions need a majority of the old voters too.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }
    /// The role of a member.
    pub fn role_of(&self, node: NodeId) -> Option<MemberRole> {
        self.nodes().contains(node).then(|| match () {
            _ if self.learners.contains(node) => MemberRole::Learner,
            _ if self.witnesses.contains(node) => MemberRole::Witness,
            _ => MemberRole::Voter,
        })
    }
    /// Removes a member. Its id cannot be used again.
    pub fn retire(&mut self, node: NodeId) {
        if self.nodes().contains(node) {
            self.members.retain(|member| member.id != node);
            self.retired.insert(node);
            self.learners.remove(node);
            self.witnesses.remove(node);
            self.staged.remove(node);
        }
    }

    /// The configuration of the next epoch on the way to `target`, whose own epoch is ignored.
    #[must_use]
    pub fn change_to(&self, target: Membership) -> Membership {
        let none = NodeSet::default();
        // Clear `faulty`: epoch 0 has the configured `group.f` whatever the protocol, but a crash-tolerant
        // group need not have 3f + 1 members.
        let mut next =
            Membership { epoch: self.epoch + 1, faulty: 0, outgoing: none, leaving: none, ..target };
        next.staged = next.staged.and(next.learners);
        if next.voters() != self.voters() {
            next.outgoing = self.voters();
            next.leaving = next.outgoing.without(next.nodes());
            next.retired = next.retired.without(next.leaving);
            next.witnesses = next.witnesses.or(self.witnesses.and(next.leaving));
            next.members.extend(self.members.iter().filter(|m| next.leaving.contains(m.id)).cloned());
            next.members.arrange_by_key(|member| member.id);
        }
        next
    }
    /// The configuration in which a change ends: the one after a joint configuration, or else this one.
    #[must_use]
    pub fn target(&self) -> Membership {
        let mut target = self.clone();
        if self.is_joint() {
            self.leaving.iter().for_each(|node| target.retire(node));
            (target.outgoing, target.leaving) = Default::default();
            target.epoch += 1;
            // A stored joint configuration can have an `f` that is too large for its target, which could then
            // not be decoded.
            target.faulty = target.faulty.min((target.members.len().saturating_sub(1) / 3) as u8);
        }
        target
    }

    fn role_sets(&self) -> [NodeSet; 5] {
        [self.learners, self.witnesses, self.outgoing, self.leaving, self.staged]
    }
    /// Returns whether the encoding has a section of roles, because one of the role sets or the approval is
    /// not empty.
    pub(super) fn has_roles(&self) -> bool {
        self.role_sets() != [NodeSet::default(); 5] || !self.approval.is_empty()
    }
    pub(super) fn encode_roles(&self, out: &mut Vec<u8>) {
        self.role_sets().iter().for_each(|set| out.put_u64_le(set.0));
        if self.approval.len() < LONG_APPROVAL.into() {
            out.put_u8(self.approval.len() as u8);
        } else {
            out.put_u8(LONG_APPROVAL);
            out.put_u16_le(self.approval.len() as u16);
        }
        out.put_slice(&self.approval);
    }
    /// Decodes the section of roles into this membership. Returns `None` if it is malformed, or if its sets
    /// contradict each other.
    pub(super) fn take_roles(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let Membership { learners, witnesses, outgoing, leaving, staged, .. } = self;
        for set in [learners, witnesses, outgoing, leaving, staged] {
            *set = NodeSet(u64::from_le_bytes(array(bytes)?));
        }
        let length = match array(bytes)? {
            [LONG_APPROVAL] => Some(usize::from(u16::from_le_bytes(array(bytes)?)))
                .filter(|length| (LONG_APPROVAL.into()..=APPROVAL_BYTES_MAX).contains(length))?,
            [length] => length.into(),
        };
        let (approval, rest) = bytes.split_at_checked(length)?;
        (self.approval, *bytes) = (approval.to_vec(), rest);
        let is_sound = self.has_roles()
            && self.role_sets().iter().all(|set| set.without(self.nodes()).is_empty())
            && self.staged.without(self.learners).is_empty()
            && self.leaving.without(self.outgoing).is_empty()
            && self.leaving.and(self.learners).is_empty()
            && self.epoch < u64::MAX;
        is_sound.then_some(())
    }
}

impl ReconfigRequest {
    /// A request for `Reconfiguration::Joint` or `Windowed`. The state machine records it at its own slot.
    pub fn immediate(cluster: ClusterId, membership: Membership) -> ReconfigRequest {
        ReconfigRequest { cluster, window: 0, checkpoint_every: 1, membership }
    }
    /// Returns whether the request was made by `immediate`.
    pub fn is_immediate(&self) -> bool {
        (self.window, self.checkpoint_every) == (0, 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::members::Member;

    #[test]
    fn crash_tolerant_members_can_become_fewer_than_three_f_plus_one() {
        let members = (1..=4).map(|id| Member::bare(NodeId(id))).collect();
        let now = Membership { faulty: 1, members, ..Membership::default() };
        let mut smaller = now.clone();
        smaller.retire(NodeId(4));
        let joint = now.change_to(smaller);
        let of_older_release = Membership { faulty: 1, ..joint.clone() };
        for membership in [joint.target(), of_older_release.target(), joint] {
            let mut bytes = Vec::new();
            membership.encode(&mut bytes);
            assert_eq!(Membership::take(&mut &bytes[..]), Some(membership));
        }
    }
}
