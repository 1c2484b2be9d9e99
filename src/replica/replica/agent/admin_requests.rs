//! The admin endpoint's requests to the replica agent: readiness probes, leadership transfers and reconfigurations.

use super::{Question, ReplicaAgent, Verdict};
use quorate_consensus::ProtocolExt;
use quorate_core::base::{EpochTerm, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Slot, Stamp};
use quorate_core::wire::Batch;
use quorate_core::wire::hop::Demand;
use quorate_core::wire::members::{MemberRole, Membership, ReconfigRequest};

/// An operator's leadership transfer in progress.
pub(super) struct Transfer {
    to: Option<NodeId>,
    /// If the operator named no target, the members to try one after another in case the protocol's choice
    /// declines, as a drained node does.
    fallbacks: NodeSet,
    answer: Verdict,
}

impl ReplicaAgent {
    pub(super) fn answer_question(&mut self, now: Instant, clock: Stamp, question: Question) {
        match question {
            Question::Read(probe) => {
                self.probe_next += 1;
                self.probes.push((self.probe_next, None, probe));
                let read = Demand::Read { id: self.probe_next, body: bytes::Bytes::new() };
                self.shard.submit(now, GROUP_ONE, read);
            }
            Question::Transfer { to, answer } => self.begin_transfer(now, GROUP_ONE, to, answer),
            Question::TransferIn { group, to, answer } => self.begin_transfer(now, group, to, answer),
            Question::ReconfigureSigned { batch, answer } => {
                self.reconfigure_signed(now, clock, batch, answer)
            }
            Question::Members(answer) => {
                if let Some(observed) = self.observe() {
                    answer(observed);
                }
            }
            Question::Reconfigure { batch, is_dry_run, answer } => {
                answer(self.reconfigure(now, clock, batch, is_dry_run))
            }
            Question::Eligible { is_eligible, answer } => {
                self.shard.set_eligible(now, is_eligible);
                answer();
            }
            Question::Send { to, body } => self.send_admin(to, &body),
            Question::Relay { group, peer, packet, answer } => {
                answer(self.relay_packet(now, group, peer, packet))
            }
            Question::Leave => self.observed.drain.set(1),
            Question::Excuse { nodes, answer } => answer(self.excuse(clock, nodes)),
            Question::Move(request) => self.advance_moves(now, clock, request),
            Question::Hold(key) => self.hold(&key),
            Question::Notice(membership) => self.follow_members(*membership),
        }
    }

    /// Completes the probes whose read index group 1 has applied.
    pub(super) fn answer_probes(&mut self) {
        let is_applied =
            |slot: Slot| self.progress.get(&GROUP_ONE).is_some_and(|first| slot <= first.applied_seen);
        while let Some(index) = self.probes.iter().position(|(_, slot, _)| slot.is_some_and(is_applied)) {
            let (_, _, probe) = self.probes.swap_remove(index);
            probe();
        }
    }

    /// Passes an operator's reconfiguration request to the core, unless it could not take effect.
    fn reconfigure_signed(&mut self, now: Instant, clock: Stamp, batch: Batch, answer: Verdict) {
        let epoch = batch.origin.boot;
        let submitted = || format!("the reconfiguration request for epoch {epoch} was submitted");
        if self.has_learners() {
            let outcome = self.reconfigure(now, clock, batch, false);
            return answer(outcome.map(|()| submitted()).map_err(|rejected| rejected.why));
        }
        let Some(replica) = self.shard.replica(GROUP_ONE) else { return };
        // A node that was briefly behind gets the request again, and another node may have had it ordered in
        // the meantime.
        let made = ReconfigRequest::decode(batch.body.bytes()).map(|reconfig| reconfig.membership);
        let is_made = |membership: Option<&Membership>| made.is_some() && made.as_ref() == membership;
        if is_made(replica.engine.membership().map(|(now, _)| now)) {
            return answer(Ok(format!("the requested epoch {epoch} is in effect")));
        }
        if is_made(replica.engine.coming()) {
            return answer(Ok(format!("the requested epoch {epoch} is about to take effect")));
        }
        if let Err(why) = replica.engine.validate_reconfig(&batch) {
            return answer(Err(why.to_string()));
        }
        self.shard.reconfigure(now, clock, GROUP_ONE, batch);
        answer(Ok(submitted()));
    }

    fn begin_transfer(&mut self, now: Instant, group: GroupId, to: Option<NodeId>, answer: Verdict) {
        let Some(replica) = self.shard.replica(group) else {
            return answer(Err(format!(
                "this node is not a member of group {group}; send the request to its leader"
            )));
        };
        let (members, whole) = (replica.members(), if group == GROUP_ONE { "cluster" } else { "group" });
        let role_of = |node| replica.engine.membership().and_then(|(now, _)| now.role_of(node));
        let refusal = match (to, replica.engine.standing().leader) {
            _ if replica.capabilities.is_leaderless() => Some("this protocol has no leader".to_string()),
            _ if self.draining => {
                Some("this node is shutting down and is already transferring leadership".to_string())
            }
            _ if self.transfers.contains_key(&group) => Some("another transfer is in progress".to_string()),
            (_, None) => Some("no leader is known".to_string()),
            (_, Some(leader)) if !replica.engine.is_leader() => {
                Some(format!("node {leader} is the leader; send the request there"))
            }
            (Some(to), Some(leader)) if to == leader => Some(format!("node {to} leads already")),
            (Some(to), _) if !members.contains(to) => {
                Some(format!("node {to} is not a member of the {whole}"))
            }
            (Some(to), _) if role_of(to).is_some_and(|role| role != MemberRole::Voter) => role_of(to)
                .map(|role| format!("node {to} is a {}, and only a voter with data can lead", role.name())),
            (Some(to), _) if replica.engine.heir().is_some_and(|heir| heir != to) => {
                replica.engine.heir().map(|heir| format!("only node {heir}, the next primary, can take over"))
            }
            (None, _) if members.len() == 1 => Some("there is no other member".to_string()),
            _ => None,
        };
        if let Some(why) = refusal {
            return answer(Err(why));
        }
        let is_free_choice = to.is_none() && replica.engine.heir().is_none();
        let may_lead = |node: &NodeId| role_of(*node).is_none_or(|role| role == MemberRole::Voter);
        let fallbacks = members.iter().filter(|node| is_free_choice && may_lead(node)).collect();
        self.shard.transfer(now, group, to);
        self.transfers.insert(group, Transfer { to, fallbacks, answer });
    }

    /// Reports the transfers that have ended. Returns whether it has stepped a group.
    pub(super) fn end_transfers(&mut self, now: Instant) -> bool {
        let mut has_stepped = false;
        for (group, Transfer { to, fallbacks, answer }) in std::mem::take(&mut self.transfers) {
            let Some(replica) = self.shard.replica(group) else {
                answer(Err(format!("group {group} was dropped")));
                continue;
            };
            let standing = replica.engine.standing();
            // While there is no leader, the outcome is still open.
            let Some(leader) = standing.leader.filter(|_| !replica.engine.is_transferring()) else {
                self.transfers.insert(group, Transfer { to, fallbacks, answer });
                continue;
            };
            if let Some(next) = fallbacks.iter().find(|node| *node != leader && replica.engine.is_leader()) {
                self.shard.transfer(now, group, Some(next));
                let fallbacks = fallbacks.without(NodeSet::from_iter([next]));
                self.transfers.insert(group, Transfer { to, fallbacks, answer });
                has_stepped = true;
                continue;
            }
            let leads = format!("node {leader} leads {}", EpochTerm::of(standing.term));
            let wished =
                to.map_or("no other node took over".to_string(), |to| format!("node {to} did not take over"));
            answer(match to {
                _ if replica.engine.is_leader() && replica.engine.heir().is_some() => Err(format!(
                    "{wished}; {leads} as before; a primary transfers only to the next primary, if that node responds, and at most once every few seconds"
                )),
                _ if replica.engine.is_leader() => Err(format!("{wished} in time; {leads} as before")),
                Some(to) if to != leader => Err(format!("{leads}, not node {to}")),
                _ => Ok(leads),
            });
        }
        has_stepped
    }
}
