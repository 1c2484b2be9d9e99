//! Assigns the hash slots of Redis Cluster to nodes, and makes the *cluster port* act like a master there: it
//! redirects commands for other slots, and lists only its own keys.
//!
//! A slot's *master* is the leader of its partition in the default class. The other classes are selected by
//! key prefix, which slots cannot describe. Any node serves their keys, and the master of slot 0 lists them.

use super::groups::Handle;
use super::{Session, SessionContext};
use crate::arguments::Args;
use crate::batching::destination::Destination;
use crate::replies::order::failure_text;
use crate::shared::routes::GroupView;
use crate::shared::view::{Member, View};
use quorate_catalog::{SLOTS, key_slot};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::command::Group;
use quorate_resp::waiting::hash;
use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The rest of a redirected pipeline arrives within this time.
const PIPELINE_WITHIN: Duration = Duration::from_millis(100);

/// The state of a connection to the cluster port.
#[derive(Debug, Default)]
pub(crate) struct ClusterClient {
    /// Whether it has sent `READONLY`, so that its reads are not redirected.
    pub reads_anywhere: bool,
    redirected_at: Option<Instant>,
}

/// One partition of the default class.
pub(crate) struct Partition {
    pub group: GroupId,
    pub slots: RangeInclusive<u16>,
    pub has_leader: bool,
    pub master: NodeId,
}

/// Whether a member is this node, or this node has a link to it.
pub(crate) fn is_up(view: &View, node: NodeId) -> bool {
    let unlinked = view.facts.unlinked.get().checked_shr(node.0.into()).unwrap_or(0);
    node == view.node || unlinked & 1 == 0
}

/// An unreachable leader does not count. A PBFT group replaces a dead primary only when a request times out,
/// and clients that were sent to it would never cause that.
fn reachable_leader(view: &View, leader: u64) -> Option<&Member> {
    view.member(NodeId(u8::try_from(leader).ok()?)).filter(|member| is_up(view, member.node))
}

/// The leader, or else the first reachable voter, so that all nodes name the same master.
fn master(view: &View, group: &GroupView) -> NodeId {
    let is_stand_in = |it: &&Member| group.availability.voters.contains(it.node) && is_up(view, it.node);
    let stand_in = || view.members.iter().find(is_stand_in);
    reachable_leader(view, group.leader.get()).or_else(stand_in).map_or(view.node, |member| member.node)
}

impl SessionContext {
    /// The partitions of the default class, in ascending order of slots.
    pub(crate) fn partitions(&self) -> Vec<Partition> {
        let partition = |group, slots, view: &GroupView| Partition {
            group,
            slots,
            has_leader: view.leader.get() != 0,
            master: master(&self.view, view),
        };
        let Some(routes) = self.groups.routes() else {
            return vec![partition(GROUP_ONE, 0..=SLOTS - 1, &self.groups[super::FIRST].view)];
        };
        let class = routes.router.class_of(b"");
        let groups = routes.groups.range(class.first_group..).take(class.partitions as usize);
        let mut all = Vec::from_iter(groups.map(|(id, view)| partition(*id, class.slots(*id), view)));
        if self.options.single_master
            && let [first, others @ ..] = &mut all[..]
        {
            others.iter_mut().for_each(|other| other.master = first.master);
        }
        all
    }

    /// The port that Cluster clients are to use at a member.
    pub(crate) fn cluster_port(&self, member: &Member) -> u16 {
        let is_own = member.node == self.view.node;
        let port = if is_own { self.options.cluster_port } else { self.front_ends.cluster_port(member.node) };
        port.unwrap_or(member.port)
    }
}

/// The groups whose keys this node lists on its cluster port.
#[derive(Debug)]
pub(crate) struct OwnGroups {
    first: GroupId,
    /// For each partition of the default class, whether this node is its master.
    is_own: Vec<bool>,
    /// A hash of all partitions and their masters.
    pub fingerprint: u64,
}

impl OwnGroups {
    /// `None` if one node is the master of all slots. Every node then lists all keys, like a replica of it.
    pub fn of(context: &SessionContext) -> Option<OwnGroups> {
        let partitions = context.partitions();
        let first = partitions.first()?;
        if partitions.iter().all(|it| it.master == first.master) {
            return None;
        }
        let masters = partitions.iter().map(|it| it.master.0);
        Some(OwnGroups {
            first: first.group,
            is_own: partitions.iter().map(|it| it.master == context.view.node).collect(),
            fingerprint: hash(&Vec::from_iter(first.group.0.to_le_bytes().into_iter().chain(masters))),
        })
    }

    pub fn contains(&self, group: GroupId) -> bool {
        let partition = group.0.checked_sub(self.first.0).and_then(|at| self.is_own.get(at as usize));
        *partition.unwrap_or(&self.is_own[0])
    }
}

impl Session {
    /// The error for a command on the cluster port that this node is not to serve.
    #[inline(never)]
    pub(super) fn redirection(
        &mut self,
        context: &SessionContext,
        handle: Handle,
        op: Op,
        args: Args,
    ) -> Option<Cow<'static, str>> {
        let (client, routes) = (self.cluster_client.as_mut()?, context.groups.routes()?);
        let (group, me) = (&context.groups[handle], u64::from(context.view.node.0));
        let Destination::Group(id) = group.id else { return None };
        if group.view.leader.get() == me && !context.options.single_master {
            return None;
        }
        let class = routes.router.class_of(b"");
        let is_served_anywhere = !class.ids().contains(&id.0)
            || matches!(op.group(), Group::Search | Group::Pubsub)
            || client.reads_anywhere && op.is_read();
        if is_served_anywhere {
            return None;
        }
        let key = op.keys(args.from(1)).next()?;
        let deciding = if context.options.single_master { class.first_group } else { id };
        match reachable_leader(&context.view, routes.groups.get(&deciding)?.leader.get()) {
            Some(leader) if leader.node == context.view.node => None,
            Some(leader) => {
                client.redirected_at = Some(context.now);
                let (slot, port) = (key_slot(key), context.cluster_port(leader));
                Some(format!("MOVED {slot} {}:{port}", leader.host).into())
            }
            // The command waits here for a leader, unless it could overtake one that was just redirected.
            None if client.redirected_at.is_some_and(|at| context.now.since(at) < PIPELINE_WITHIN) => {
                Some(failure_text(Failure::NoLeader)[1..].trim_end().into())
            }
            None => None,
        }
    }
}
