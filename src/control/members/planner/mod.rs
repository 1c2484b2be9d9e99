//! The planner turns a request to change the cluster, and the cluster's observed state, into a list of steps
//! or a refusal. It does no I/O.
//!
//! It simulates the whole change on copies of the membership and the catalog, with the functions that the
//! executor uses. So a request that would fail at a later step is refused before the first step runs.
//!
//! - `queue` decides how a request relates to the unfinished operations (node changes recorded in the
//!   catalog).
//! - `builder` simulates the steps.
//! - `warnings` finds the writes that a change would lose, and the classes that it leaves with too little
//!   redundancy.

mod builder;
mod queue;
#[cfg(test)]
mod tests;
mod warnings;

use super::edit::{Edit, Rules};
use super::settings::{Setting, check_not_rotating};
use super::stages::{self, Moves};
use super::{ClassChange, Failure, Kind, Operator, Options, Request, Trust};
use builder::Builder;
use quorate_catalog::Catalog;
use quorate_catalog::moves::Move;
use quorate_catalog::operation::{Joiner, NewKeys, NodeChange, Operation};
use quorate_catalog::resize::{Phase, Size};
use quorate_catalog::tolerance::Tolerance;
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_runtime::config::Resolved;
use std::fmt;

/// The observed state of the cluster, which is the planner's input.
#[derive(Clone, Debug)]
pub struct Observed {
    pub rules: Rules,
    /// The committed membership of group 1. Never a joint configuration.
    pub membership: Membership,
    pub catalog: Catalog,
    /// The feature level; 0 where the catalog cannot be written.
    pub level: u64,
    /// The members whose admin endpoint answers.
    pub answering: NodeSet,
    /// The admin address of each answering node.
    pub addresses: SortedMap<NodeId, String>,
    /// The members that are connected to the side of the network that has a quorum.
    pub linked: NodeSet,
    /// The number of writes in each answering node's queue.
    pub queued: SortedMap<NodeId, u64>,
    /// For each eventually consistent class, the nodes that are known to hold writes that no running member
    /// has.
    pub sole_holders: SortedMap<String, NodeSet>,
    /// The number of shards of each answering node that runs more shards than the catalog uses.
    pub added_shards: SortedMap<NodeId, u8>,
    /// The capacity of each answering node that reports one.
    pub capacity: SortedMap<NodeId, quorate_replica::groups::capacity::Capacity>,
    /// For a resize or a restore that might not fit: the bytes of the class on its fullest node, and its quota.
    pub fullest_node: Option<[u64; 2]>,
    /// Whether the node that gets a role answers.
    pub joiner_runs: bool,
    /// The region that the joining node reports.
    pub region: Option<String>,
    /// For a rotation, the keys that the node has made.
    pub next_keys: Option<NewKeys>,
}

/// A checked change.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The steps that remain.
    pub steps: Vec<Step>,
    /// Warnings about possible data loss, low redundancy and unfinished changes.
    pub warnings: Vec<String>,
    /// The failures that each class tolerates now.
    pub before: Vec<Tolerance>,
    /// The failures that each class tolerates afterwards, if the new node runs and no other node starts or
    /// fails.
    pub after: Vec<Tolerance>,
    /// The nodes that the plan assumes to be up.
    pub(super) up: NodeSet,
}

/// One step of a change. Every step is idempotent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Asks a node to generate its next keys. The change is then planned again with them.
    MakeKeys(MemberId),
    /// Waits until group 1's leader would accept the edit.
    Check(Edit),
    /// Gives a new node the signed catalog and the members.
    HandOver(Joiner),
    /// Stores the unfinished operations in the catalog that the plan was made from.
    Record(Vec<Operation>),
    /// Changes group 1, with this f if one is given.
    Members(Edit, Option<u8>),
    /// Changes the other groups. The strings describe the moves for the user.
    Classes(Box<Moves>, Vec<String>),
    /// Publishes a setting.
    Set(Setting),
    /// Waits until this many replicas of each group of the named class enforce its quota.
    AwaitQuota(String, usize),
    /// Resizes the named class. `None` cancels its resize.
    Resize(String, Option<Size>),
    /// Fills new groups of the named class from the request's backup, and switches to them.
    Restore(String),
    /// Hands leaderships to the nodes that have fewest.
    SpreadLeaders,
    /// Lets a node answer its last clients and run its queued writes.
    Release {
        /// The node that leaves.
        node: MemberId,
        /// Whether it may leave with queued writes.
        accepts_loss: bool,
    },
    /// Changes the policy of zero trust.
    Trust(Trust),
    /// Deletes the record of an operation.
    Finish(NodeChange),
    /// Switches the class with this name from one protocol to another.
    Switch(String, ProtocolKind, ProtocolKind),
    /// Asks a node to hand over its leaderships.
    Drain {
        node: u32,
        /// The number of groups that it leads.
        led: u64,
        /// Lets it lead again instead.
        undo: bool,
    },
}

impl Observed {
    /// A cluster in which the nodes in `up` run, and hold nothing that the others lack.
    pub fn new(rules: Rules, membership: Membership, catalog: Catalog, level: u64, up: NodeSet) -> Observed {
        let (addresses, queued, sole_holders, region, next_keys) = Default::default();
        Observed {
            rules,
            membership,
            catalog,
            level,
            answering: up,
            linked: up,
            addresses,
            queued,
            sole_holders,
            added_shards: SortedMap::new(),
            capacity: SortedMap::new(),
            fullest_node: None,
            joiner_runs: true,
            region,
            next_keys,
        }
    }

    /// The members that can take part in a change.
    pub(super) fn up(&self) -> NodeSet {
        self.answering.and(self.linked)
    }

    /// Whether the catalog was read. Without a quorum, a cluster of one Byzantine-tolerant group can still change its members.
    pub(super) fn has_catalog(&self) -> bool {
        self.level != 0
    }

    /// Whether group 1 is the only group whose members would have to change.
    pub(super) fn has_one_group(&self) -> bool {
        self.catalog.classes.iter().all(|class| class.placed_ids().is_empty())
    }
}

/// Plans the remaining steps of a request.
pub fn plan(observed: &Observed, request: &Request, options: &Options) -> Result<Plan, Failure> {
    simulate(Builder::new(observed, options), request)
}

/// Makes `operator` produce in advance every signature and threshold key dealing that healing needs to
/// replace `old` by `new`. Assumes that the cluster does not change before `old` is lost.
pub(crate) fn rehearse(
    config: &Resolved,
    catalog: &Catalog,
    nodes: &Membership,
    level: u64,
    old: MemberId,
    new: &Joiner,
    operator: &dyn Operator,
) -> Result<(), Failure> {
    let up = nodes.nodes().iter().filter(|node| *node != old.position()).collect();
    let rules = Rules { operator: Some(operator.public()), ..Rules::of(config) };
    let observed = Observed::new(rules, nodes.clone(), catalog.clone(), level, up);
    let options = Options { by_healing: true, ..Options::default() };
    simulate(
        Builder::new(&observed, &options).signed_by(operator, config),
        &Request::Replace(old, new.clone()),
    )
    .map(drop)
}

/// Simulates a request on the builder, and returns the resulting plan.
fn simulate(mut builder: Builder<'_>, request: &Request) -> Result<Plan, Failure> {
    let (observed, options) = (builder.observed, builder.options);
    check_supported(observed.rules.protocol, request, options)?;
    let (nodes, catalog) = (&observed.membership, &observed.catalog);
    if !matches!(request, Request::RotateOperator(_) | Request::Organisations(_)) {
        check_not_rotating(catalog)?;
    }
    if matches!(request, Request::Class(..) | Request::Rebalance) {
        super::resize::check_not_resizing(catalog)?;
    }
    let located =
        |new: &Joiner| Joiner { region: new.region.clone().or(observed.region.clone()), ..new.clone() };
    let enqueue = |change| queue::enqueue(observed, change, options);
    match request {
        Request::Add(new, role) => builder.operate(enqueue(NodeChange::Add(located(new), *role))?)?,
        Request::Promote(id) => builder.operate(enqueue(NodeChange::Promote(*id))?)?,
        Request::Remove(id) => builder.operate(enqueue(NodeChange::Remove(*id))?)?,
        Request::Replace(old, new) => builder.operate(enqueue(NodeChange::Replace(*old, located(new)))?)?,
        Request::RotateKeys(id) => {
            let keys = builder.next_keys(*id)?;
            builder.operate(enqueue(NodeChange::Rekey(keys))?)?;
        }
        Request::Class(name, change) => {
            check_class(catalog, name, options)?;
            builder.move_class(Move { faulty: options.faulty, ..stages::within(nodes, name, *change)? })?
        }
        Request::RotateOperator(key) => builder.rotate_operator(key.public())?,
        Request::Organisations(all) => builder.set_organisations(all)?,
        Request::Quota(name, bytes, eviction) => builder.set_quota(name, *bytes, *eviction)?,
        Request::Resize { name, partitions, replicas, trusted } => {
            builder.resize(name, *partitions, *replicas, trusted)?
        }
        Request::Restore(backup) => builder.restore(backup)?,
        Request::Trust(change) => builder.trust(change.clone())?,
        Request::Rebalance => builder.rebalance()?,
        Request::Edit(edit) => builder.edit_alone(edit)?,
        Request::Resume => {
            builder.operate(queue::resume(observed, options))?;
            builder.settle()?;
            builder.end_resize(true)?;
        }
        Request::Cancel if catalog.resize().is_some_and(|it| it.phase != Phase::Switched) => {
            builder.end_resize(false)?
        }
        Request::Cancel if catalog.sections.operations.is_empty() => {
            for (name, joiner) in queue::undo_moves(catalog)? {
                let request = stages::within(nodes, &name, ClassChange::Remove(joiner))?;
                let faulty = catalog.active_named(&name).map(|class| catalog.placement(class).current.faulty);
                builder.move_class(Move { faulty, ..request })?;
            }
        }
        Request::Cancel => builder.operate(queue::cancel(observed, options)?)?,
        // These requests change no members, and are planned by `switch` and `drain`.
        Request::Switch(..) | Request::Drain { .. } => (),
    }
    if matches!(
        request,
        Request::Add(..)
            | Request::Replace(..)
            | Request::Remove(_)
            | Request::Class(..)
            | Request::Rebalance
    ) {
        builder.check_new_replicas()?;
    }
    Ok(builder.into_plan())
}

fn check_class(catalog: &Catalog, name: &str, options: &Options) -> Result<(), Failure> {
    if options.faulty.is_some()
        && catalog.named(name).is_some_and(|it| it.protocol.capabilities().needs_regions())
    {
        return Err(Failure::usage(format!(
            "the f of the class {name:?} follows from its regions; leave out --f"
        )));
    }
    if name.contains('/') && catalog.active_named(name).is_none() {
        return Err(Failure::usage(
            "all partitions of this class have the same members; pass its name alone to --group",
        ));
    }
    if catalog.named(name).is_some_and(|class| catalog.is_spread(class)) {
        return Err(Failure::usage(format!(
            "the partitions of {name:?} have different members; name one, like --group {name}/0, or run `quorate ctl groups rebalance`"
        )));
    }
    Ok(())
}

/// Refuses the roles and flags that group 1's protocol does not have.
pub(super) fn check_supported(
    protocol: Capabilities,
    request: &Request,
    options: &Options,
) -> Result<(), Failure> {
    let (has_learners, titles) =
        (protocol.has_learners(), |has: fn(Capabilities) -> bool| ProtocolKind::titles_with(has));
    let why = match request {
        Request::Class(..) => return Ok(()),
        Request::Add(_, MemberRole::Witness) if !protocol.has_witnesses() => {
            format!("witnesses need {}; add the node as a voter", titles(Capabilities::has_witnesses))
        }
        Request::Add(_, MemberRole::Learner) | Request::Promote(_) if !has_learners => {
            format!(
                "every member of this cluster votes; learners need {}",
                titles(Capabilities::has_learners)
            )
        }
        _ if has_learners && options.faulty.is_some() => {
            "--f does not apply to the nodes of a crash-tolerant cluster; leave it out, or pass --group"
                .into()
        }
        _ if has_learners && options.force => {
            "a crash-tolerant cluster never takes a change that would lose its quorum; leave out --force"
                .into()
        }
        _ => return Ok(()),
    };
    Err(Failure::new(Kind::Usage, why))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::MakeKeys(id) => write!(f, "asking node {id} for new keys"),
            Step::Check(edit) => write!(f, "waiting until group 1 is ready for {edit}"),
            Step::HandOver(new) => write!(f, "telling node {} the cluster's members and classes", new.id),
            Step::Record(_) => write!(f, "recording the change in the catalog"),
            Step::Members(edit, _) => edit.fmt(f),
            Step::Classes(_, what) if what.is_empty() => {
                write!(f, "updating the catalog; no other group has to move")
            }
            Step::Classes(_, what) => f.write_str(&what.join("; ")),
            Step::Set(setting) => setting.fmt(f),
            Step::Trust(change) => change.fmt(f),
            Step::AwaitQuota(name, _) => write!(f, "waiting until every group of {name} enforces its quota"),
            Step::Resize(name, None) => write!(f, "dropping the new groups of {name}"),
            Step::Resize(name, Some(size)) => write!(f, "copying {name} into {size}"),
            Step::Restore(name) => write!(f, "filling new groups of {name} from the backup"),
            Step::SpreadLeaders => write!(f, "spreading the leaders"),
            Step::Release { node, .. } => write!(f, "letting node {node} finish its clients' writes"),
            Step::Finish(_) => write!(f, "recording that the change is complete"),
            Step::Switch(name, from, to) => {
                write!(f, "switching {name} from {} to {}", from.name(), to.name())
            }
            Step::Drain { node, undo: true, .. } => write!(f, "letting node {node} lead again"),
            Step::Drain { node, led, .. } => {
                write!(f, "handing over the leaderships of node {node}, which has {led}")
            }
        }
    }
}
