//! The steps of a membership change by joint consensus. `next_step` derives each step from the committed
//! membership alone, so an interrupted change resumes when it is requested again.
//!
//! A node always enters and leaves as a learner. It catches up before it counts for a quorum, and it can
//! answer its last clients after it has stopped counting. The leader's core decides whether a step is safe
//! now.

use quorate_consensus::{ReconfigError, ReplicationStatus};
use quorate_core::base::{NodeId, Slot};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::Batch;
use quorate_core::wire::members::{Member, MemberId, MemberRole, Membership, ReconfigRequest};

/// The membership change that an operator requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Goal {
    /// A new node becomes a member.
    Add {
        id: MemberId,
        /// Its keys and addresses.
        member: Member,
        /// Its final role.
        role: MemberRole,
    },
    /// A learner becomes a voter.
    Promote(MemberId),
    /// A member leaves.
    Remove(MemberId),
    /// A new node takes the role of a member, which leaves.
    Replace {
        /// The member that leaves.
        old: MemberId,
        /// The id of the new node.
        id: MemberId,
        /// Its keys and addresses.
        member: Member,
    },
}

/// What a step does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Adds the new node as a learner.
    Admit,
    /// Makes a learner a voter.
    Promote,
    /// Promotes the new node and demotes the old one at once.
    Swap,
    /// Makes a voter a learner.
    Demote,
    /// Removes a learner.
    Retire,
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// The goal is reached.
    Done,
    /// The leader is completing a joint configuration.
    Wait,
    /// Submit this membership to the leader.
    Submit(Action, Box<Membership>),
}

/// Group 1 as one node's replica sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Observed {
    /// The newest membership that the replica knows to be committed.
    pub membership: Membership,
    /// Whether a newer one is in its log.
    pub is_changing: bool,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The newest committed slot.
    pub commit: Slot,
    /// At the leader, the progress of the other members.
    pub followers: Vec<ReplicationStatus>,
}

/// Why a node does not take a step.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{why}")]
pub struct Rejected {
    /// The reason, and how to fix it.
    pub why: String,
    /// Whether the next step may succeed shortly without an operator's help.
    pub is_transient: bool,
}

impl From<ReconfigError> for Rejected {
    fn from(unfit: ReconfigError) -> Rejected {
        // After another change, the next step is derived from the newer membership.
        let is_transient = unfit.is_transient() || matches!(unfit, ReconfigError::Epoch { .. });
        Rejected { why: unfit.to_string(), is_transient }
    }
}

/// The batch that asks the leader for a membership.
pub(crate) fn request(cluster: ClusterId, membership: Membership) -> Batch {
    ReconfigRequest::immediate(cluster, membership).batch(1)
}

/// The next step from the committed membership `now`, or why the goal cannot be reached.
pub fn next_step(goal: &Goal, now: &Membership) -> Result<Step, String> {
    if now.is_joint() {
        return Ok(Step::Wait);
    }
    let mut next = Membership { approval: Vec::new(), ..now.clone() };
    let action = match goal {
        Goal::Add { id, member, role } => add(&mut next, *id, member, *role)?,
        Goal::Promote(id) => promote(&mut next, position_of(*id, now)?),
        Goal::Remove(id) if has_left(*id, now) => None,
        Goal::Remove(id) => Some(remove(&mut next, position_of(*id, now)?)),
        Goal::Replace { old, id, member } => replace(&mut next, *old, *id, member)?,
    };
    Ok(action.map_or(Step::Done, |action| Step::Submit(action, Box::new(now.change_to(next)))))
}

fn add(
    next: &mut Membership,
    id: MemberId,
    member: &Member,
    role: MemberRole,
) -> Result<Option<Action>, String> {
    let (node, is_witness) = (id.position(), role == MemberRole::Witness);
    if !has_joined(id, member, next) {
        let (witnesses, data) = (next.witnesses.len(), next.voters().without(next.witnesses).len());
        // Refused here, so that no learner is left behind that could never be promoted.
        if is_witness && (0 < witnesses || data < 2) {
            return Err(ReconfigError::Witnesses { data, witnesses: witnesses + 1 }.to_string());
        }
        return admit(next, id, member, is_witness).map(Some);
    }
    if next.witnesses.contains(node) != is_witness {
        return Err(ReconfigError::WitnessChanges { node }.to_string());
    }
    match role {
        MemberRole::Learner if next.learners.contains(node) => Ok(None),
        MemberRole::Learner => Err(format!("node {id} is already a voter")),
        MemberRole::Voter | MemberRole::Witness => Ok(promote(next, node)),
    }
}

fn admit(next: &mut Membership, id: MemberId, member: &Member, is_witness: bool) -> Result<Action, String> {
    check_new(id, member, next)?;
    next.admit(id, member.clone());
    next.learners.insert(member.id);
    next.witnesses.extend(is_witness.then_some(member.id));
    Ok(Action::Admit)
}

fn promote(next: &mut Membership, node: NodeId) -> Option<Action> {
    let is_learner = next.learners.contains(node);
    next.learners.remove(node);
    is_learner.then_some(Action::Promote)
}

fn remove(next: &mut Membership, node: NodeId) -> Action {
    if next.learners.insert(node) {
        return Action::Demote;
    }
    next.retire(node);
    Action::Retire
}

fn replace(
    next: &mut Membership,
    old: MemberId,
    id: MemberId,
    member: &Member,
) -> Result<Option<Action>, String> {
    if old == id {
        return Err(format!("node {id} cannot replace itself; run `quorate init --join` with an unused id"));
    }
    let has_joined = has_joined(id, member, next);
    if has_joined && has_left(old, next) {
        return Ok(None);
    }
    let old = position_of(old, next)?;
    let is_witness = next.witnesses.contains(old);
    if !has_joined {
        return admit(next, id, member, is_witness).map(Some);
    }
    if next.witnesses.contains(member.id) != is_witness {
        return Err(ReconfigError::WitnessChanges { node: member.id }.to_string());
    }
    let swaps = !next.learners.contains(old) && promote(next, member.id).is_some();
    let action = remove(next, old);
    Ok(Some(if swaps { Action::Swap } else { action }))
}

/// Whether the node with this id and key is a member.
pub fn has_joined(id: MemberId, member: &Member, now: &Membership) -> bool {
    is_member(id, now) && now.members.iter().any(|listed| listed.id == member.id && listed.key == member.key)
}

/// Whether the node with this id is a member.
pub fn is_member(id: MemberId, now: &Membership) -> bool {
    now.nodes().contains(id.position()) && now.id_at(id.position()) == id
}

/// Whether the node with this id was removed, or a later node has held its position.
pub fn has_left(id: MemberId, now: &Membership) -> bool {
    let (position, holder) = (id.position(), now.id_at(id.position()));
    id < holder || (id == holder && now.retired.contains(position))
}

/// The position of a member, or the error that lists the members.
pub fn position_of(id: MemberId, now: &Membership) -> Result<NodeId, String> {
    if is_member(id, now) {
        return Ok(id.position());
    }
    let ids: Vec<String> = now.nodes().iter().map(|node| now.id_at(node).to_string()).collect();
    Err(format!("node {id} is not a member; the members of epoch {} are {}", now.epoch, ids.join(", ")))
}

/// Fails unless a node can join with this id and these keys.
pub fn check_new(id: MemberId, member: &Member, now: &Membership) -> Result<(), String> {
    check_free(id, now)?;
    let signs_as = |m: &Member| m.signing_key == member.signing_key && m.signing_key != Default::default();
    if now.members.iter().any(|m| m.key == member.key || signs_as(m)) {
        return Err(format!("node {id} has the key of a member; create new keys with `quorate init --join`"));
    }
    Ok(())
}

/// Fails unless a node can join with this id.
pub fn check_free(id: MemberId, now: &Membership) -> Result<(), String> {
    if now.is_free(id) {
        return Ok(());
    }
    let (position, holder) = (id.position(), now.id_at(id.position()));
    let why = match now.nodes().contains(position) {
        true if holder == id => format!("node {id} is already a member"),
        true => format!("node {id} needs position {position}, which node {holder} holds"),
        false if holder == id => format!("node {id} is a former member, and ids cannot be reused"),
        false => format!("node {id} needs position {position}, which the later node {holder} has held"),
    };
    Err(match now.next_id() {
        Some(free) => format!("{why}; run `quorate init --join` with --id {free}"),
        None => format!("{why}; all 63 positions are taken, so remove a node first"),
    })
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;
    use quorate_core::crypto::{PublicKey, VerifyingKey};

    fn id(number: u32) -> MemberId {
        MemberId::new(number).expect("not 0")
    }
    fn member(number: u8) -> Member {
        let (key, signing_key) = (PublicKey([number; 32]), VerifyingKey([number; 32]));
        Member { key, signing_key, ..Member::bare(id(number.into()).position()) }
    }
    fn cluster(count: u8) -> Membership {
        Membership { members: (1..=count).map(member).collect(), ..Membership::default() }
    }
    fn add(number: u8, role: MemberRole) -> Goal {
        Goal::Add { id: id(number.into()), member: member(number), role }
    }
    fn replace(old: u32, new: u8) -> Goal {
        Goal::Replace { old: id(old), id: id(new.into()), member: member(new) }
    }
    /// Commits every step, and returns what each did.
    fn reach(goal: &Goal, now: &mut Membership) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Step::Submit(action, next) = next_step(goal, now).expect("the goal can be reached") {
            assert_eq!(next.is_joint(), next_step(goal, &next) == Ok(Step::Wait));
            *now = next.target();
            actions.push(action);
        }
        actions
    }
    fn roles(now: &Membership) -> String {
        let role = |node| format!("{} {}", now.id_at(node), now.role_of(node).expect("a member").name());
        now.nodes().iter().map(role).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn nodes_enter_and_leave_as_learners_and_a_reached_goal_needs_no_step() {
        let mut now = cluster(2);
        for (goal, actions, after) in [
            (add(3, MemberRole::Witness), &[Admit, Promote][..], "1 voter, 2 voter, 3 witness"),
            (replace(3, 4), &[Admit, Swap, Retire], "1 voter, 2 voter, 4 witness"),
            (replace(1, 5), &[Admit, Swap, Retire], "2 voter, 4 witness, 5 voter"),
            (Goal::Remove(id(4)), &[Demote, Retire], "2 voter, 5 voter"),
            (add(6, MemberRole::Learner), &[Admit], "2 voter, 5 voter, 6 learner"),
            (replace(6, 64), &[Admit, Retire], "64 learner, 2 voter, 5 voter"),
            (Goal::Promote(id(64)), &[Promote], "64 voter, 2 voter, 5 voter"),
        ] {
            assert_eq!((&reach(&goal, &mut now)[..], &*roles(&now)), (actions, after), "{goal:?}");
            assert_eq!(next_step(&goal, &now), Ok(Step::Done));
        }
        assert_eq!(
            [1, 3, 64, 7, 66].map(|number| has_left(id(number), &now)),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn an_unreachable_goal_is_refused_before_its_first_step() {
        let mut now = cluster(3);
        reach(&Goal::Remove(id(3)), &mut now);
        reach(&add(4, MemberRole::Witness), &mut now);
        let other_key =
            Goal::Add { id: id(2), member: Member { id: NodeId(2), ..member(9) }, role: MemberRole::Voter };
        for (goal, part) in [
            (add(3, MemberRole::Voter), "ids cannot be reused; run `quorate init --join` with --id 5"),
            (other_key, "node 2 is already a member"),
            (add(5, MemberRole::Witness), "only one witness"),
            (add(4, MemberRole::Voter), "cannot change between"),
            (add(1, MemberRole::Learner), "already a voter"),
            (Goal::Promote(id(7)), "node 7 is not a member; the members of epoch 6 are 1, 2, 4"),
            (Goal::Remove(id(7)), "node 7 is not a member"),
            (replace(3, 5), "node 3 is not a member"),
            (replace(1, 1), "cannot replace itself"),
        ] {
            let why = next_step(&goal, &now).expect_err("it is refused");
            assert!(why.contains(part), "{why}");
        }
    }
}
