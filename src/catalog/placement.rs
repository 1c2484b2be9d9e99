//! [`Placement`]: which nodes host a class, and which members its groups are to have.
//!
//! Each group's own log is the authority on its members. A placement tells the nodes where to run replicas
//! and where to send batches. A *move* changes a class's members from the `current` configuration to a
//! `target`.
//!
//! Groups name a node by its *position* (1 to 63), and a *generation* tells the successive holders of a
//! position apart. A node can leave a class and return, so its generation within a class differs from that in
//! the cluster. It is the version of the catalog in which the node became a host, or 0 for an initial member.

use super::clients::{client_id, is_native};
use super::{Catalog, Class};
use quorate_consensus::merging::Hosts;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::hybrid::{identity_slot, slot_owner};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{Member, MemberId, MemberRole, Membership, NativeClient};
use std::sync::Arc;

/// The replicas of a class.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The nodes that run a replica of each group, in ascending order of position. Invariant: includes the
    /// members of `current` and `target`.
    pub hosts: Vec<Host>,
    /// The members that every group had when the last move ended.
    pub current: Configuration,
    /// During a move, the members that every group is to get.
    pub target: Option<Configuration>,
}

/// A node that runs replicas of a class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Host {
    /// Its id in the cluster.
    pub node: MemberId,
    /// Its id in the groups of the class. The position is the same.
    pub member: MemberId,
}

/// The members of a class and their roles.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Configuration {
    /// The number of moves and protocol switches that led to this configuration. If the operator signs the
    /// class's changes, this is the epoch of every group.
    pub epoch: u64,
    /// How many members may be Byzantine.
    pub faulty: u8,
    /// All members, whatever their role.
    pub members: NodeSet,
    /// The members that do not vote.
    pub learners: NodeSet,
    /// The voters without a state machine.
    pub witnesses: NodeSet,
    /// The positions whose members have left.
    pub retired: NodeSet,
    /// The id of the current or last holder of each position, where it differs from the position because its
    /// generation is above 0 ([`Membership::wide_ids`]).
    pub wide_ids: Vec<MemberId>,
    /// The signing keys of all nodes, as in [`Class::keys`]. A key that has replaced [`Class::operator`] is the last, under [`OPERATOR`].
    pub keys: Vec<(NodeId, VerifyingKey)>,
    /// The threshold keys of the members, if the protocol needs them.
    pub dealing: Option<Dealing>,
}

impl Catalog {
    /// The placement of a class. The default class's placement does not apply to group 1, which every node
    /// hosts.
    pub fn placement(&self, class: &Class) -> Arc<Placement> {
        let stored = self.placements.get(&class.first_group).cloned();
        stored.unwrap_or_else(|| Arc::new(Placement::initial(class, &[])))
    }
}

impl Placement {
    /// The placement of a new class. `nodes` has the ids of the members whose id is not their position.
    pub(super) fn initial(class: &Class, nodes: &[MemberId]) -> Placement {
        let host = |position| {
            let member = MemberId::at(position, 0).expect("members have valid positions");
            Host {
                node: nodes.iter().copied().find(|id| id.position() == position).unwrap_or(member),
                member,
            }
        };
        let hosts = class.members.iter().map(host).collect();
        Placement { hosts, current: Configuration::initial(class), target: None }
    }

    /// The host with this id in the cluster.
    pub fn host(&self, node: MemberId) -> Option<Host> {
        self.hosts.iter().copied().find(|host| host.node == node)
    }
    /// The positions of all hosts.
    pub fn positions(&self) -> NodeSet {
        self.hosts.iter().map(|host| host.node.position()).collect()
    }
    /// The members once the move in progress, if any, has ended.
    pub fn goal(&self) -> &Configuration {
        self.target.as_ref().unwrap_or(&self.current)
    }

    /// The hosts in the form that the replicas of an eventually consistent class need.
    pub fn merging_hosts(&self) -> Hosts {
        let (all, current, goal) = (self.positions(), self.current.members, self.goal().members);
        // This epoch must rise with every change. All targets of one move have the same epoch, but each
        // adds a host or makes one leave, so those hosts are counted too.
        let changes = all.without(current).len() + all.without(goal).len();
        let replicas =
            self.hosts.iter().map(|host| (host.member.position(), host.member.generation())).collect();
        let epoch = (self.current.epoch << 8) + changes as u64;
        Hosts { epoch, replicas, current, goal, retired: self.current.retired }
    }

    pub(super) fn is_valid(&self, class: &Class) -> bool {
        let is_hosted = |configuration: &Configuration| {
            let is_host =
                |position| self.hosts.iter().any(|host| host.member == configuration.id_at(position));
            configuration.is_valid(class) && configuration.members.iter().all(is_host)
        };
        self.hosts.is_sorted_by(|a, b| a.node.position() < b.node.position())
            && self.hosts.iter().all(|host| host.node.position() == host.member.position())
            && is_hosted(&self.current)
            && self.target.iter().all(is_hosted)
            && self.target.iter().all(|target| match class.protocol.capabilities().changes_keys_by_era() {
                true => class.is_switching() && *target == Configuration::initial(class),
                false => !class.is_switching(),
            })
    }
}

impl Configuration {
    pub(super) fn initial(class: &Class) -> Configuration {
        let (members, faulty, keys) = (class.members, class.faulty, class.keys.clone());
        let (witnesses, dealing) = (class.locality.witnesses, class.dealing.clone());
        let (epoch, retired, wide_ids) = (class.era.epoch, class.era.retired, class.era.wide_ids.clone());
        let learners = NodeSet::default();
        Configuration { epoch, faulty, members, learners, witnesses, retired, wide_ids, keys, dealing }
    }

    /// The members that vote, including witnesses.
    pub fn voters(&self) -> NodeSet {
        self.members.without(self.learners)
    }
    /// The role of a member.
    pub fn role_of(&self, position: NodeId) -> Option<MemberRole> {
        self.members.contains(position).then(|| match () {
            _ if self.learners.contains(position) => MemberRole::Learner,
            _ if self.witnesses.contains(position) => MemberRole::Witness,
            _ => MemberRole::Voter,
        })
    }
    /// The id in the class of a position's holder. Panics unless the position is from 1 to 63.
    pub(crate) fn id_at(&self, position: NodeId) -> MemberId {
        let wide = self.wide_ids.iter().copied().find(|id| id.position() == position);
        wide.or(MemberId::at(position, 0)).expect("it is a position")
    }
    /// The signing key of a node.
    pub fn key_of(&self, position: NodeId) -> Option<VerifyingKey> {
        self.keys.iter().find(|(node, _)| *node == position).map(|(_, key)| *key)
    }

    /// The signing keys of all nodes. The other entries of `keys` are left out: those of the operator and of
    /// native clients, and the fingerprints of the nodes' post-quantum connection keys.
    pub(crate) fn node_keys(&self) -> impl Iterator<Item = (NodeId, VerifyingKey)> {
        self.keys
            .iter()
            .copied()
            .filter(|(id, _)| slot_owner(*id) == *id && *id != OPERATOR && !is_native(*id))
    }
    /// Whether the fingerprint of the node's post-quantum connection key is listed, or the class needs none.
    pub(super) fn has_identity(&self, class: &Class, position: NodeId) -> bool {
        !class.is_post_quantum()
            || self.key_of(identity_slot(position)).is_some_and(|key| key.is_post_quantum())
    }

    /// Converts this configuration into the membership of a group of `class`. Connections belong to the
    /// nodes, so the addresses are empty. So are the connection keys, unless they are post-quantum
    /// fingerprints.
    ///
    /// Every node is also a client ([`client_id`]), so that it can send batches while it joins or leaves.
    pub fn membership(&self, class: &Class) -> Membership {
        let member = |id| Member {
            key: PublicKey(self.key_of(identity_slot(id)).unwrap_or_default().0),
            signing_key: self.key_of(id).unwrap_or_default(),
            ..Member::bare(id)
        };
        let client = |(id, signing_key): (NodeId, VerifyingKey)| NativeClient {
            id: client_id(id),
            key: PublicKey([0; 32]),
            signing_key,
        };
        Membership {
            epoch: self.epoch,
            faulty: self.faulty,
            retired: self.retired,
            wide_ids: self.wide_ids.clone(),
            operator: self.key_of(OPERATOR).or(class.operator).unwrap_or_default(),
            members: self.members.iter().map(member).collect(),
            clients: self
                .node_keys()
                .chain(self.keys.iter().copied().filter(|(id, _)| is_native(*id)))
                .map(client)
                .collect(),
            learners: self.learners,
            witnesses: self.witnesses,
            dealing: self.dealing.clone(),
            ..Membership::default()
        }
    }

    /// Whether a group with this membership has these members in these roles, and has removed those that have left. Without the second
    /// condition, a replica that has missed a node's addition would report its removal as complete.
    pub fn is_reached_by(&self, membership: &Membership) -> bool {
        (membership.nodes(), membership.learners, membership.witnesses)
            == (self.members, self.learners, self.witnesses)
            && !membership.is_joint()
            && self.members.iter().all(|position| membership.id_at(position) == self.id_at(position))
            && self.retired.iter().all(|position| !membership.is_free(self.id_at(position)))
    }

    /// Under joint consensus, the configuration that takes a group from `now` one step towards these members. New members first become
    /// learners. Then one change sets all roles and removes the other members.
    pub fn step_from(&self, now: &Membership) -> Membership {
        let mut next = now.clone();
        let is_missing = |position: &NodeId| now.is_free(self.id_at(*position));
        // A group can record a removal only for a member, so it also admits a node whose addition was abandoned.
        let missing: NodeSet = self.members.or(self.retired).iter().filter(is_missing).collect();
        for position in missing.iter() {
            next.admit(self.id_at(position), Member::bare(position));
        }
        if missing.is_empty() {
            now.nodes().without(self.members).iter().for_each(|position| next.retire(position));
            next.learners = self.learners.and(next.nodes());
        } else {
            next.learners = next.learners.or(missing);
            next.witnesses = next.witnesses.or(self.witnesses.and(missing));
        }
        now.change_to(next)
    }

    pub(super) fn is_valid(&self, class: &Class) -> bool {
        let is_position = |node: NodeId| MemberId::at(node, 0).is_some();
        let is_byzantine = class.protocol.capabilities().is_byzantine();
        let is_dealt = match &self.dealing {
            Some(dealing) => class.protocol.capabilities().dealt_keys && dealing.is_for(self.recipients()),
            None => !class.protocol.capabilities().dealt_keys,
        };
        is_dealt
            && !self.members.or(self.retired).contains(NodeId(0))
            && 3 * usize::from(self.faulty) < self.members.len()
            && self.learners.or(self.witnesses).without(self.members).is_empty()
            && self.keys.is_sorted_by(|a, b| a.0 < b.0)
            && self
                .keys
                .iter()
                .all(|(node, _)| *node == OPERATOR || is_native(*node) || is_position(slot_owner(*node)))
            && (!is_byzantine
                || self
                    .members
                    .iter()
                    .all(|member| self.key_of(member).is_some() && self.has_identity(class, member)))
    }
}
