//! Orders a new request among the unfinished operations, which are the node changes recorded in the catalog.
//!
//! Nodes change one operation at a time, because each plan relies on the membership that it has observed.
//! There is one exception, so that a change cannot get stuck: the new node of an operation, or a node that is
//! down, can be removed or replaced first.

use super::Observed;
use crate::members::{Failure, Kind, Options};
use quorate_catalog::Catalog;
use quorate_catalog::operation::{NodeChange, OPERATIONS_MAX, Operation};
use quorate_core::wire::members::MemberId;
use quorate_replica::identity::members::plan::{has_left, is_member, position_of};

/// The operations to record.
pub(super) struct Queue {
    pub operations: Vec<Operation>,
    /// The number of operations at the front of the list that are carried out now.
    pub due: usize,
}

/// Adds `change` to the unfinished operations. If it repeats one, that operation is continued. If it concerns
/// the same node as one, it replaces that one. Otherwise it may go first only by the exception above.
pub(super) fn enqueue(observed: &Observed, change: NodeChange, options: &Options) -> Result<Queue, Failure> {
    let (mut operations, nodes) = (observed.catalog.sections.operations.clone(), &observed.membership);
    if let Some(at) = operations.iter().position(|it| is_same(&it.change, &change)) {
        let later = operations.split_off(at + 1);
        // The new node may first have to replace an earlier new node that was lost.
        let is_due = |it: &Operation| is_same(&it.change, &change) || has_same_joiner(&it.change, &change);
        let (mut due, others): (Vec<_>, Vec<_>) = operations.into_iter().partition(is_due);
        due.iter_mut().for_each(|operation| apply_options(operation, options));
        return Ok(Queue { due: due.len(), operations: [due, others, later].concat() });
    }
    let is_down = |id: MemberId| !observed.up().contains(id.position());
    let (leaver, mut new) = (change.leaver(), begin(change.clone(), options));
    let mut due = Vec::new();
    if let Some(at) = operations.iter().position(|it| has_same_subject(&it.change, &change)) {
        let earlier = operations.remove(at);
        new.is_final = earlier.is_final && leaver.is_some();
        let first = earlier.change.joiner().filter(|first| leaver.is_some() && is_member(first.id, nodes));
        match (first, change.joiner()) {
            (None, _) => (),
            // The new node of the earlier replacement may hold some of the groups already, so it is replaced
            // too.
            (Some(first), Some(second)) if is_down(first.id) => {
                due.push(begin(NodeChange::Replace(first.id, second.clone()), options));
            }
            _ => return Err(busy(&earlier)),
        }
        if let Some((first, second)) = earlier.change.joiner().zip(change.joiner()) {
            let replacement = NodeChange::Replace(first.id, second.clone());
            let inherited = operations.extract_if(.., |it| has_same_joiner(&it.change, &earlier.change));
            due.extend(inherited.filter_map(|it| after(it, &replacement)));
        }
    } else {
        let is_new_node =
            leaver.is_some() && operations.iter().any(|it| it.change.recipient() == leaver && !is_rekey(it));
        let may_overtake = is_new_node || leaver.is_some_and(is_down);
        if let Some(earlier) = operations.iter().find(|it| !may_overtake && !is_rekey(it)) {
            return Err(busy(earlier));
        }
        if let Some(old) = leaver.filter(|old| !is_member(*old, nodes)) {
            let has_ended =
                change.joiner().map_or(observed.rules.protocol.has_learners(), |it| is_member(it.id, nodes));
            if is_new_node && change.joiner().is_none() {
                let operations = operations.into_iter().filter_map(|it| after(it, &change)).collect();
                return Ok(Queue { operations, due: 0 });
            } else if !(has_ended && has_left(old, nodes)) {
                position_of(old, nodes).map_err(Failure::usage)?;
            }
        }
    }
    due.push(new);
    let adjust = |earlier| due.iter().try_fold(earlier, |it, first| after(it, &first.change));
    let operations: Vec<_> = due.iter().cloned().chain(operations.into_iter().filter_map(adjust)).collect();
    if OPERATIONS_MAX < operations.len() {
        let message = format!(
            "{OPERATIONS_MAX} changes are unfinished, which is the limit; run `quorate ctl members resume` or `cancel`"
        );
        return Err(Failure::new(Kind::ServerError, message));
    }
    Ok(Queue { operations, due: due.len() })
}

pub(super) fn resume(observed: &Observed, options: &Options) -> Queue {
    let mut operations = observed.catalog.sections.operations.clone();
    operations.iter_mut().for_each(|operation| apply_options(operation, options));
    Queue { due: operations.len(), operations }
}

/// Cancels the first operation, which must exist.
pub(super) fn cancel(observed: &Observed, options: &Options) -> Result<Queue, Failure> {
    let operations = &observed.catalog.sections.operations;
    let Operation { change, is_final, is_undo, .. } = &operations[0];
    let is_too_late = match change {
        _ if *is_undo => return Ok(Queue { due: 1, ..resume(observed, options) }),
        NodeChange::Add(..) => false,
        NodeChange::Promote(id) => !observed.membership.learners.contains(id.position()),
        _ => *is_final,
    };
    if is_too_late {
        let other = change.joiner().map(|new| {
            format!(", or if node {} is lost, repeat the replacement with another new node", new.id)
        });
        return Err(too_late(&change.to_string(), &other.unwrap_or_default()));
    }
    let Some(new) = change.joiner() else {
        return Ok(Queue { operations: operations[1..].to_vec(), due: 0 });
    };
    let mut queue = enqueue(observed, NodeChange::Remove(new.id), options)?;
    queue.operations[..queue.due].iter_mut().for_each(|removal| removal.is_undo = true);
    Ok(queue)
}

/// Returns the moves that can be cancelled: each class that a node is joining, with that node. A node's
/// departure cannot be cancelled once it has begun, and neither can a protocol switch.
pub(super) fn undo_moves(catalog: &Catalog) -> Result<Vec<(String, MemberId)>, Failure> {
    let mut joins = Vec::new();
    for (class, placement) in catalog.moving() {
        let (current, target) = (placement.current.members, placement.goal().members);
        if current.without(target).is_empty() {
            let joiners = placement.hosts.iter().filter(|host| !current.contains(host.node.position()));
            joins.extend(joiners.map(|host| (catalog.title(class), host.node)));
        }
    }
    match catalog.unfinished().first() {
        Some(what) if joins.is_empty() => {
            Err(too_late(what, ", after you have removed or replaced any new member that is lost"))
        }
        _ => Ok(joins),
    }
}

/// Creates the operation for a new change.
fn begin(change: NodeChange, options: &Options) -> Operation {
    let Options { faulty, accept_data_loss: accepts_loss, by_healing, .. } = *options;
    Operation { change, faulty, accepts_loss, by_healing, is_final: false, is_undo: false }
}

fn apply_options(operation: &mut Operation, options: &Options) {
    operation.accepts_loss |= options.accept_data_loss;
    operation.faulty = options.faulty.or(operation.faulty);
}

/// Returns the remainder of the operation `earlier` if `first` is carried out before it.
fn after(mut earlier: Operation, first: &NodeChange) -> Option<Operation> {
    if first.leaver().is_none() || first.leaver() != earlier.change.recipient() {
        return Some(earlier);
    }
    earlier.change = match (earlier.change, first.joiner().cloned()) {
        (NodeChange::Add(_, role), Some(heir)) => NodeChange::Add(heir, role),
        (NodeChange::Replace(old, _), Some(heir)) => NodeChange::Replace(old, heir),
        (NodeChange::Replace(old, _), None) if earlier.is_final => NodeChange::Remove(old),
        _ => return None,
    };
    Some(earlier)
}

/// Compares two changes without their regions, because a repeated request may not know the region of a node
/// that is down.
fn is_same(one: &NodeChange, other: &NodeChange) -> bool {
    let [one, other] = [one, other].map(|change| {
        let mut change = change.clone();
        if let NodeChange::Add(new, _) | NodeChange::Replace(_, new) = &mut change {
            new.region = None;
        }
        change
    });
    one == other
}

fn has_same_joiner(one: &NodeChange, other: &NodeChange) -> bool {
    one.joiner().zip(other.joiner()).is_some_and(|(one, other)| one.id == other.id)
}

/// Whether both changes remove the same node, or both give the same node a role.
fn has_same_subject(one: &NodeChange, other: &NodeChange) -> bool {
    let gives_role = |change: &NodeChange| matches!(change, NodeChange::Add(..) | NodeChange::Promote(_));
    match one.leaver() {
        Some(_) => one.leaver() == other.leaver(),
        None => gives_role(one) && gives_role(other) && one.recipient() == other.recipient(),
    }
}

/// A key rotation changes no quorum, so it blocks no other operation.
fn is_rekey(operation: &Operation) -> bool {
    matches!(operation.change, NodeChange::Rekey(_))
}

pub(super) fn busy(earlier: &Operation) -> Failure {
    let message = format!(
        "another change is unfinished: {}; wait for it, or run `quorate ctl members resume` or `quorate ctl members cancel`",
        earlier.change
    );
    Failure::new(Kind::ServerError, message)
}

fn too_late(what: &str, other_cure: &str) -> Failure {
    let message = format!(
        "{what} cannot be cancelled, because some groups may have changed already; finish it with `quorate ctl members resume`{other_cure}"
    );
    Failure::new(Kind::ServerError, message)
}
