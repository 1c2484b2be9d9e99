//! [`Edit`] is one atomic change of the members of group 1, the consensus group that stores the cluster's
//! membership. [`Rules`] checks and signs edits. Nothing here does I/O.
//!
//! In a protocol *with learners*, such as Raft, nodes join and leave as learners and vote by joint consensus.
//! In one without, which is Byzantine-tolerant, each change is a single request that the operator signs.
//! `now` is always the committed membership.

use super::dealer::invalid_key;
use super::operator::{Operator, Signing, missing_key};
use super::readdress::{self, Location};
use super::{Failure, Kind};
use quorate_catalog::operation::{Joiner, NewKeys};
use quorate_consensus::bft::signed_batch;
use quorate_consensus::{Capabilities, ReconfigError};
use quorate_core::base::{Arrange, GROUP_ONE, NodeId, NodeSet};
use quorate_core::crypto::{ClusterId, VerifyingKey};
use quorate_core::wire::members::{MemberId, Membership, NativeClient, ReconfigRequest, Signed};
use quorate_replica::identity::members::plan::{self, Action, Goal, Step};
use quorate_replica::identity::members::{self, approval};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use std::fmt;

/// One change of group 1. The next membership is derived from the committed one, so an edit can safely be
/// repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edit {
    /// One step towards the goal, in a protocol whose members join and leave as learners.
    Towards(Goal, Action),
    /// Admits a learner that the leader promotes by itself.
    Stage(Goal),
    /// Admits a voter at once. If a member is named, the new voter replaces it.
    Admit(Joiner, Option<MemberId>),
    /// Removes a member at once.
    Remove(MemberId),
    /// Replaces a node's public keys.
    Rekey(NewKeys),
    /// Sets the addresses of these nodes to those at which they run now.
    Readdress(Vec<Location>),
    /// Replaces the operator's public key.
    Operator(VerifyingKey),
    /// Admits a native client, or replaces its key.
    AddClient(NativeClient),
    /// Removes a native client.
    RemoveClient(NodeId),
    /// Commits the present members again, with the operator's signature.
    Countersign,
}

/// The rules for changing the members of one cluster's group 1.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub protocol: Capabilities,
    pub cluster: ClusterId,
    /// The key that approves memberships, where group 1 has learners.
    pub operator: Option<VerifyingKey>,
    /// The size of the log window and the checkpoint interval, in slots. A signed request must name both.
    pub schedule: (u64, u64),
    /// The new number of Byzantine nodes to tolerate (f), if it changes.
    pub faulty: Option<u8>,
    /// Allows a membership that would have no quorum among the running nodes.
    pub force: bool,
    /// Whether the caller is an embedded engine, which reaches only its own replica. Error messages then
    /// mention no command-line flags.
    pub is_embedded: bool,
}

impl Edit {
    /// Returns the node that this edit adds or promotes.
    pub(crate) fn joiner(&self) -> Option<MemberId> {
        match self {
            Edit::Towards(goal, _) | Edit::Stage(goal) => ids(goal).1,
            Edit::Admit(new, _) => Some(new.id),
            _ => None,
        }
    }

    /// Returns the signed request that applies this edit to the membership `now`, for later use.
    pub(crate) fn presign(
        &self,
        config: &Resolved,
        now: &Membership,
        operator: &dyn Operator,
    ) -> Result<Signed, Failure> {
        let rules = Rules::of(config);
        let next =
            self.apply(now, &rules)?.ok_or_else(|| Failure::usage(format!("{self} would change nothing")))?;
        rules.request(next, Some(operator))
    }

    /// Returns the membership to submit after `now`, which must not be joint. Returns `None` if the edit has
    /// already been made.
    pub(super) fn apply(&self, now: &Membership, rules: &Rules) -> Result<Option<Membership>, Failure> {
        let towards = |goal, wanted| match plan::next_step(goal, now).map_err(Failure::usage)? {
            // A learner may have been promoted since its removal was planned.
            Step::Submit(action, next) if action == wanted || wanted == Action::Retire => Ok(Some(*next)),
            _ => Ok::<_, Failure>(None),
        };
        let mut next = now.clone();
        match self {
            Edit::Towards(goal, action) => return towards(goal, *action),
            Edit::Stage(goal) => {
                let staged = now.staged.iter().chain(self.joiner().map(MemberId::position)).collect();
                return Ok(towards(goal, Action::Admit)?.map(|next| Membership { staged, ..next }));
            }
            Edit::Admit(new, _) if plan::has_joined(new.id, &new.member, now) => (),
            Edit::Admit(new, old) => {
                if let Some(old) = old {
                    next.retire(plan::position_of(*old, now).map_err(Failure::usage)?);
                }
                plan::check_free(new.id, now).map_err(Failure::usage)?;
                plan::check_new(new.id, &new.member, &next).map_err(Failure::usage)?;
                next.admit(new.id, new.member.clone());
            }
            Edit::Remove(id) if plan::has_left(*id, now) => (),
            Edit::Remove(id) => next.retire(plan::position_of(*id, now).map_err(Failure::usage)?),
            Edit::Rekey(keys) => {
                let position = plan::position_of(keys.id, now).map_err(Failure::usage)?;
                // Replace the key only if the old one is still listed. If other commands have rotated the
                // keys twice since, the new key has itself been revoked.
                if let Some(listed) =
                    next.members.iter_mut().find(|it| (it.id, it.key) == (position, keys.old))
                {
                    (listed.key, listed.signing_key) = (keys.key, keys.signing_key);
                }
            }
            Edit::Operator(key) => next.operator = *key,
            Edit::Readdress(moved) => {
                next = readdress::checked(now, moved).map_err(Failure::usage)?;
                // In epoch 0 each node uses the addresses in its own configuration, which may differ from the
                // caller's. So commit a new epoch even if nothing seems to change.
                if now.epoch == 0 {
                    return rules.next_epoch(now, next).map(Some);
                }
            }
            Edit::AddClient(client) => {
                next.clients.retain(|other| other.id != client.id);
                next.clients.push(client.clone());
                next.clients.arrange_by_key(|client| client.id);
            }
            Edit::RemoveClient(id) => next.clients.retain(|client| client.id != *id),
            Edit::Countersign if rules.is_approved(now) => (),
            // The leader cannot sign the promotion of a learner, so no learner stays staged for automatic
            // promotion.
            Edit::Countersign => {
                return rules.next_epoch(now, Membership { staged: NodeSet::default(), ..next }).map(Some);
            }
        }
        (next != *now).then(|| rules.next_epoch(now, next)).transpose()
    }
}

/// Returns the node that leaves, and the node that is added or promoted.
fn ids(goal: &Goal) -> (Option<MemberId>, Option<MemberId>) {
    match *goal {
        Goal::Add { id, .. } | Goal::Promote(id) => (None, Some(id)),
        Goal::Remove(old) => (Some(old), None),
        Goal::Replace { old, id, .. } => (Some(old), Some(id)),
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let new = self.joiner().map_or(0, MemberId::get);
        match self {
            Edit::Towards(goal, action) => {
                let old = ids(goal).0.map_or(0, MemberId::get);
                match action {
                    Action::Admit => write!(f, "adding node {new} as a learner"),
                    Action::Promote => write!(f, "promoting node {new}"),
                    Action::Swap => write!(f, "giving node {new} the vote of node {old}"),
                    Action::Demote => write!(f, "demoting node {old} to a learner"),
                    Action::Retire => write!(f, "removing node {old}"),
                }
            }
            Edit::Stage(_) => write!(f, "adding node {new} as a learner, which the leader promotes later"),
            Edit::Admit(_, None) => write!(f, "adding node {new} to group 1"),
            Edit::Admit(_, Some(old)) => write!(f, "replacing node {old} with node {new} in group 1"),
            Edit::Remove(id) => write!(f, "removing node {id}"),
            Edit::Rekey(keys) => write!(f, "listing the new keys of node {}", keys.id),
            Edit::Operator(_) => write!(f, "listing the new operator key"),
            Edit::Readdress(moved) => write!(f, "listing the new addresses of {}", readdress::names(moved)),
            Edit::AddClient(client) => write!(f, "listing native client {}", client.id),
            Edit::RemoveClient(id) => write!(f, "removing native client {id}"),
            Edit::Countersign => write!(f, "signing the present members"),
        }
    }
}

impl Rules {
    pub fn of(config: &Resolved) -> Rules {
        let current = members::current_membership(config, &env::sizes(), &members::first(config));
        Rules {
            protocol: config.group.protocol.capabilities(),
            cluster: config.cluster.id,
            operator: config.cluster.operator,
            schedule: (current.window, current.checkpoint_every),
            faulty: None,
            force: false,
            is_embedded: false,
        }
    }

    /// Whether the membership is the configured one, or the operator has signed it.
    pub(super) fn is_approved(&self, membership: &Membership) -> bool {
        membership.epoch == 0
            || self.operator.is_some_and(|key| approval::is_signed(membership, self.cluster, key))
    }

    /// The number of voters that a write needs.
    pub(super) fn quorum(&self, membership: &Membership) -> usize {
        self.protocol.quorum(membership.voters().len(), membership.faulty)
    }

    /// Turns the edited members `next` into the membership of the next epoch. In a Byzantine-tolerant group,
    /// fails if they cannot tolerate f faults, or if at most f of the current members remain.
    fn next_epoch(&self, now: &Membership, next: Membership) -> Result<Membership, Failure> {
        if self.protocol.has_learners() {
            return Ok(now.change_to(Membership { approval: Vec::new(), ..next }));
        }
        let next = Membership { epoch: now.epoch + 1, faulty: self.faulty.unwrap_or(now.faulty), ..next };
        let (count, faulty) = (next.members.len(), usize::from(next.faulty));
        let (most, stay) = (count.saturating_sub(1) / 3, next.nodes().and(now.nodes()).len());
        Err(Failure::usage(if most < faulty && self.is_embedded {
            let needed = 3 * faulty + 1;
            format!(
                "{count} members would remain, but max_byzantine_nodes = {faulty} needs {needed}; add another node first"
            )
        } else if most < faulty {
            format!(
                "{count} members tolerate at most {most} Byzantine nodes, but f is {faulty}; add another node first, or pass --f {most}"
            )
        } else if stay <= faulty {
            ReconfigError::TooFewRemain { stay, faulty }.to_string()
        } else {
            return Ok(next);
        }))
    }

    /// Refuses a membership that would have no quorum among the nodes in `up`. Such a change could not be
    /// undone.
    pub(super) fn check_quorum(&self, next: &Membership, up: NodeSet) -> Result<(), Failure> {
        let (voters, reachable, needed) =
            (next.voters().len(), next.voters().and(up).len(), self.quorum(next));
        let witnesses = next.voters().and(next.witnesses).len();
        let why = if voters == 0 {
            ReconfigError::NoVoter.to_string()
        } else if 0 < witnesses && voters - witnesses < 2 {
            ReconfigError::Witnesses { data: voters - witnesses, witnesses }.to_string()
        } else if needed <= reachable || self.force {
            return Ok(());
        } else if self.protocol.has_learners() || self.is_embedded {
            ReconfigError::Quorum { reachable, voters, needed }.to_string()
        } else {
            format!(
                "{reachable} of the {voters} members would be reachable, but a quorum is {needed}, so the cluster could neither write nor undo this change; start the nodes that are down, `replace` one that is lost, or pass --force"
            )
        };
        Err(Failure::new(Kind::Unhealthy, why))
    }

    /// The request for `next`, with its threshold keys and signatures.
    pub(super) fn request(
        &self,
        mut next: Membership,
        operator: Option<&dyn Operator>,
    ) -> Result<Signed, Failure> {
        let Rules { cluster, schedule: (window, checkpoint_every), .. } = *self;
        if self.protocol.has_learners() {
            // A cluster of release 0.1.0 may have been given its operator key after an earlier change, so the
            // membership may not list it yet.
            let successor = operator.and_then(Operator::successor);
            next.operator = successor.map(|key| key.public()).or(self.operator).unwrap_or(next.operator);
            if let Some(operator) = operator {
                approval::sign_with(&mut next, cluster, |message| operator.sign(Signing::Other, message))?;
            }
            // Sign with both operator keys, because the nodes must trust this membership both before and
            // after they learn of the key rotation.
            if let Some(key) = successor {
                let by_old_key = std::mem::take(&mut next.approval);
                approval::sign(&mut next, cluster, key);
                next.approval.extend(by_old_key);
            }
            return Ok(Signed::unsigned(&ReconfigRequest::immediate(cluster, next), 1));
        }
        let operator = operator.ok_or_else(missing_key)?;
        if self.protocol.dealt_keys {
            next.dealing = Some(operator.deal((&next).into()).ok_or_else(|| invalid_key("the cluster"))?);
        }
        let (reconfig, number) =
            (ReconfigRequest { cluster, window, checkpoint_every, membership: next }, operator.number());
        let signature = operator.sign(Signing::Other, &signed_batch(GROUP_ONE, &reconfig.batch(number)))?;
        Ok(Signed::with(&reconfig, number, &signature))
    }
}
