//! The replica agent's part in moving groups between nodes.
//!
//! - It takes each group one step towards the target of its placement when the operator asks
//!   ([`MoveRequest`]).
//! - It chooses whether this node's batches go through its replica or through a *client*, which forwards them
//!   to the members ([`Path`]). A node is a client while it joins and while it leaves, so no batch waits for
//!   a replica that is behind or is about to be removed.
//!
//! When a node switches between its client and its replica, new batches wait until the old path has answered
//! all of its own, which preserves their order. So that a member can act as a client, a PBFT class lists
//! every node as a client.

use super::ReplicaAgent;
use crate::groups::{Group, Groups};
use crate::replica::group::GroupReplica;
use crate::replica::remote::Remote;
use quorate_catalog::Configuration;
use quorate_consensus::ProtocolExt;
use quorate_consensus::merging::Service;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, SortedSet, Stamp};
use quorate_core::crypto::{HybridSignature, SigningKey};
use quorate_core::wire::hop::{Opened, Outgoing};
use quorate_core::wire::members::{MemberRole, Membership, ReconfigRequest};
use quorate_core::wire::{Batch, Message, forward};

/// One round of a move, for some groups of a shard.
pub struct MoveRequest {
    /// The catalog version that defines the targets. A node with another version does nothing.
    pub version: u64,
    /// The groups, each with the operator's signature if it is to be submitted in this round.
    pub groups: Vec<(GroupId, Option<HybridSignature>)>,
    /// Receives a report for each group that has a replica on this node.
    pub answer: Box<dyn FnOnce(Vec<MoveReport>) + Send>,
}

/// How far one replica has come in a move.
#[derive(Debug)]
pub struct MoveReport {
    pub group: GroupId,
    /// The target is committed, and under a Byzantine-tolerant protocol this replica also has the state from which its epoch begins.
    pub is_done: bool,
    /// What the group waits for, if this replica knows.
    pub note: Option<String>,
}

/// Where a batch of this node goes.
pub(super) enum Path<'a> {
    Replica,
    Client(&'a mut Remote),
    /// The client is full, or the other path still has batches, which this one must not overtake.
    Wait,
}

/// The hosted groups of a shard in which this node is not a stable, full member.
#[derive(Default)]
pub(super) struct Transitions {
    /// The groups that are moving, and those in which this node is a witness.
    pub groups: SortedSet<GroupId>,
    /// The peers that a joining replica has asked for epoch certificates in this period of the monitor.
    pub asked: SortedSet<(GroupId, NodeId)>,
    /// The groups that this node is leaving, and has stopped leading.
    withdrawn: SortedSet<GroupId>,
    /// The groups of which this process has deleted a replica.
    deleted: SortedSet<GroupId>,
}

impl Transitions {
    pub fn follow(&mut self, groups: &Groups, shard: u8) {
        let is_changing = |group: &Group| group.placement.target.is_some() || !group.is_settled_member();
        let hosted = groups.hosted(shard).filter(|group| group.id != GROUP_ONE);
        self.groups = hosted.filter(|group| is_changing(group)).map(|group| group.id).collect();
        self.withdrawn.retain(|id| self.groups.contains(id));
        self.deleted.extend(&groups.retiring);
        self.deleted.retain(|id| groups.all.contains_key(id));
    }
}

impl ReplicaAgent {
    /// The path for a batch of a group other than group 1.
    #[inline]
    pub(super) fn choose_path(&mut self, now: Instant, id: GroupId) -> Path<'_> {
        let is_steady = !self.hosting.is_in_transition(id);
        if is_steady
            && self.shard.replica(id).is_some_and(|replica| replica.engine.service() == Service::Local)
        {
            return Path::Replica;
        }
        // The shard refuses the batches of a group that does not exist.
        let Some(group) = self.find(now, id) else { return Path::Replica };
        let hosting = &mut self.hosting;
        match self.shard.replica(id) {
            Some(replica) if can_serve(&group, replica) => {
                if hosting.remotes.is_busy(id) {
                    Path::Wait
                } else {
                    Path::Replica
                }
            }
            Some(replica) if replica.engine.service() == Service::Undecided => Path::Wait,
            Some(replica) if replica.waiting() != (0, 0) || !replica.modes.is_empty() => Path::Wait,
            _ => match hosting.remotes.client(&group, hosting.replicas.keys()) {
                remote if remote.has_space() => Path::Client(remote),
                _ => Path::Wait,
            },
        }
    }

    /// Passes a message to the group's client, if there is one. Returns whether the message was for the
    /// client alone.
    pub(super) fn pass_to_client(&mut self, now: Instant, opened: &Opened) -> bool {
        let hosting = &mut self.hosting;
        let protocol = hosting.groups.all.get(&opened.group).map(|group| group.class.protocol);
        let Some((remote, protocol)) = hosting.remotes.existing(opened.group).zip(protocol) else {
            return false;
        };
        match &opened.message {
            Message::Forward(message @ (forward::Message::Replied(_) | forward::Message::Refused { .. })) => {
                // A reply also goes to the replica, which may still wait for other members to confirm its own
                // replies. Only a refusal is for the client alone.
                let is_own = !remote.is_idle() && matches!(message, forward::Message::Refused { .. });
                remote.receive(now, opened.from, message.clone());
                is_own
            }
            message => {
                protocol.certificate_in(message).iter().for_each(|shown| remote.certified(now, shown));
                false
            }
        }
    }

    /// Requests epoch certificates for a joining replica. If the members send it messages, it has been
    /// admitted in an epoch that it does not know yet.
    pub(super) fn request_certificates(&mut self, opened: &Opened) {
        let (id, to) = (opened.group, opened.from);
        let hosting = &mut self.hosting;
        let Some(replica) = self.shard.replica(id) else { return };
        let Some(group) = hosting.groups.all.get(&id) else { return };
        if !matches!(opened.message, Message::Forward(_))
            && group.replica.is_some_and(|me| !replica.members().contains(me.position()))
            && !group.is_settled_member()
            && let Some(message) = group.class.protocol.certificate_request(replica.engine.epoch().0)
            && hosting.transitions.asked.insert((id, to))
        {
            self.effects.outgoing.push(Outgoing { to, group: id, message });
        }
    }

    /// Whether an earlier replica of this process may have put batches into the group's log.
    pub(super) fn has_had_replica(&self, group: GroupId) -> bool {
        self.hosting.transitions.deleted.contains(&group)
    }

    /// Gives the key of a rotation to every replica and client.
    pub(super) fn hold(&mut self, key: &SigningKey) {
        self.hosting.replicas.hold(key.clone());
        self.hosting.remotes.hold(key);
        let groups: Vec<GroupId> = self.shard.replicas().map(|(group, _)| group).collect();
        groups.into_iter().for_each(|group| self.shard.hold(group, key.clone()));
    }

    /// Takes each group of the request one step further if this replica can, and reports on it.
    pub(super) fn advance_moves(&mut self, now: Instant, clock: Stamp, request: MoveRequest) {
        let MoveRequest { version, groups, answer } = request;
        self.follow_directory(now);
        if self.hosting.groups.catalog.version != version {
            return answer(Vec::new());
        }
        let report = |(id, signature)| self.advance_move(now, clock, id, (version, signature));
        answer(groups.into_iter().filter_map(report).collect());
    }

    fn advance_move(
        &mut self,
        now: Instant,
        clock: Stamp,
        id: GroupId,
        signed: (u64, Option<HybridSignature>),
    ) -> Option<MoveReport> {
        let group = self.find(now, id).filter(|_| id != GROUP_ONE)?;
        let (target, me) = group.placement.target.as_ref().zip(group.replica)?;
        // During a protocol switch, the replicas advance by themselves.
        if group.class.is_switching() {
            return Some(MoveReport {
                group: id,
                is_done: group.handover.has_entered(group.class.era.number),
                note: None,
            });
        }
        if group.class.protocol.capabilities().is_eventual() {
            let node = self.hosting.directory.config().member_id();
            let note = self.shard.replica(id)?.engine.move_obstacle().map(|why| format!("node {node} {why}"));
            return Some(MoveReport { group: id, is_done: note.is_none(), note });
        }
        // A leader that is to leave hands over first, so that its own batches are answered before it is removed.
        if !target.members.contains(me.position()) && self.hosting.transitions.withdrawn.insert(id) {
            self.shard.withdraw(now, id);
            return None;
        }
        let replica = self.shard.replica(id)?;
        let (is_done, request) = match group.class.is_changed_by_signature() {
            true => signed_step(&group, target, replica, signed),
            false => learner_step(&group, target, replica),
        };
        let refusal = request.as_ref().and_then(|batch| replica.engine.validate_reconfig(batch).err());
        if let Some(batch) = request.filter(|_| refusal.is_none()) {
            self.shard.reconfigure(now, clock, id, batch);
        }
        Some(MoveReport { group: id, is_done, note: refusal.map(|why| why.to_string()) })
    }
}

/// Whether this node's batches should go through its replica.
fn can_serve<E: ProtocolExt>(group: &Group, replica: &GroupReplica<E>) -> bool {
    let Some(me) = group.replica else { return false };
    match group.placement.goal().role_of(me.position()) {
        _ if replica.capabilities.is_eventual() => replica.engine.service() == Service::Local,
        Some(MemberRole::Witness) => false,
        Some(_) if group.is_settled_member() => true,
        // A joining replica serves once it has the state of its first epoch. A leader always serves, because
        // a client cannot reach the replica on its own node.
        Some(_) => {
            let has_joined = replica.engine.membership().is_some_and(|(membership, base)| {
                let is_listed = membership.nodes().contains(me.position());
                is_listed && membership.id_at(me.position()) == me && base.slot <= replica.applied
            });
            has_joined || replica.engine.is_leader()
        }
        None => replica.engine.is_leader() && !replica.engine.is_witness(),
    }
}

/// One step of a move in which every member submits the operator's signed request. Returns whether the target
/// is reached, and otherwise the request to submit.
fn signed_step<E: ProtocolExt>(
    group: &Group,
    target: &Configuration,
    replica: &GroupReplica<E>,
    (number, signature): (u64, Option<HybridSignature>),
) -> (bool, Option<Batch>) {
    let engine = &replica.engine;
    if target.epoch <= engine.epoch().0 {
        let is_target = |membership: &Membership| *membership == target.membership(&group.class);
        return (
            engine.membership().is_some_and(|(now, base)| is_target(now) && base.slot <= replica.applied),
            None,
        );
    }
    let is_member = group.replica.is_some_and(|me| replica.members().contains(me.position()));
    let signature = signature.filter(|_| is_member && engine.coming().is_none());
    (false, signature.map(|signature| group.reconfig(target).batch_with(number, &signature)))
}

/// Like `signed_step`, for protocols whose members join as learners. Only the leader acts or, in a leaderless
/// protocol, every voter.
fn learner_step<E: ProtocolExt>(
    group: &Group,
    target: &Configuration,
    replica: &GroupReplica<E>,
) -> (bool, Option<Batch>) {
    let (engine, initial) = (&replica.engine, group.class.membership());
    let now = engine.membership().map_or(&initial, |(now, _)| now);
    let is_done = target.is_reached_by(now);
    let is_voter = group.replica.is_some_and(|me| now.voters().contains(me.position()));
    let takes_changes = engine.is_leader() || (replica.capabilities.is_leaderless() && is_voter);
    let may_change = !is_done && takes_changes && engine.coming().is_none() && !now.is_joint();
    (is_done, may_change.then(|| ReconfigRequest::immediate(group.cluster(), target.step_from(now)).batch(1)))
}
