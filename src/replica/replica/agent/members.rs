//! Keeps the node's current membership in sync with group 1's members, and handles requests to change them by
//! joint consensus.
//!
//! Under joint consensus the current membership can be ahead of the replica. A node that has missed a change
//! would refuse connections from a leader that joined since, and so could never catch up. Peers therefore
//! send each other the newest committed membership.

use super::ReplicaAgent;
use crate::identity::members::plan::{self, Goal, Observed, Rejected, Step};
use quorate_consensus::bft::Vote;
use quorate_consensus::{ProtocolExt, ReconfigError};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, NodeSet, SortedMap, Stamp};
use quorate_core::limits::is_client;
use quorate_core::wire::current_membership::{CurrentMembership, Notice};
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::members::{Member, Membership, ReconfigRequest};
use quorate_core::wire::{Batch, forward};
use std::time::Duration;

/// How long the link to a removed node stays up, so that the node learns of its removal.
const LINGER: Duration = Duration::from_secs(3);
/// The most newer memberships of one peer that are checked in a period of the monitor. A check can cost signature verifications.
const NOTICES_PER_PERIOD: u8 = 8;

/// What the agent needs to follow changes by joint consensus.
#[derive(Default)]
pub(super) struct Following {
    /// The members of the newest configuration in the log, until it is committed.
    appended: Vec<Member>,
    /// Removed nodes, and when their links end.
    removed: Vec<(Member, Instant)>,
    /// The peers that get the membership again in the next period, because delivery is unreliable.
    resend: NodeSet,
    /// How many memberships each peer has sent in this period.
    received: SortedMap<NodeId, u8>,
    /// Whether this node is a witness. Every shard keeps it up to date.
    pub is_witness: bool,
}

impl ReplicaAgent {
    /// Whether this shard hosts group 1, and its members join and leave as learners.
    pub(super) fn has_learners(&self) -> bool {
        let replica = self.shard.replica(GROUP_ONE);
        replica.is_some_and(|replica| replica.capabilities.has_learners())
    }
    fn is_trusted(&self, membership: &Membership) -> bool {
        self.hosting.directory.trusts(membership)
    }

    /// Publishes group 1's members when they change, or are about to.
    pub(super) fn publish_members(&mut self) {
        let Some(replica) = self.shard.replica(GROUP_ONE) else { return };
        let epoch = replica.engine.epoch();
        if self.epoch == Some(epoch) {
            return;
        }
        self.epoch = Some(epoch);
        let mut current =
            CurrentMembership { boundary: epoch.1, ..(*self.ports.membership.latest()).clone() };
        let committed = replica.engine.membership().map(|(membership, base)| (membership.clone(), base));
        if self.has_learners() {
            let appended = replica.engine.coming().filter(|coming| self.is_trusted(coming));
            let appended = appended.filter(|coming| current.membership.epoch < coming.epoch);
            self.following.appended = appended.map(|coming| coming.members.clone()).unwrap_or_default();
            committed.into_iter().for_each(|(membership, base)| self.adopt(&mut current, membership, base));
        } else {
            current.certificates = replica.engine.epoch_certificates();
            (current.membership, current.base) = committed.unwrap_or((current.membership, current.base));
        }
        self.publish_membership(current);
    }

    /// Moves `current` to a committed membership, if that is newer and trusted.
    fn adopt(&mut self, current: &mut CurrentMembership, membership: Membership, base: Vote) {
        if membership.epoch <= current.membership.epoch || !self.is_trusted(&membership) {
            return;
        }
        let (stay, until) = (membership.nodes(), self.now.after(LINGER));
        let before = std::mem::replace(&mut current.membership, membership);
        current.base = base;
        // Do not linger for connections that never came up, as after a start from an old membership.
        let is_kept =
            |id: NodeId| !stay.contains(id) && (self.linked.contains(id) || id == self.shard.origin().node);
        let removed = before.members.into_iter().filter(|member| is_kept(member.id));
        self.following.removed.extend(removed.map(|member| (member, until)));
        self.send_notice(&current.membership, self.linked);
    }

    /// Publishes `current` with its *guests*: the nodes that are not members but may be connected, because
    /// they are joining or were just removed.
    fn publish_membership(&mut self, mut current: CurrentMembership) {
        if self.has_learners() {
            let Following { appended, removed, .. } = &self.following;
            let joining = self.hosting.directory.waiting_to_join(&current.membership);
            let (mut listed, retired) = (current.membership.nodes(), current.membership.retired);
            let appended = appended.iter().filter(|member| !retired.contains(member.id));
            let guests = joining.iter().chain(appended).chain(removed.iter().map(|(member, _)| member));
            current.guests = guests.filter(|guest| listed.insert(guest.id)).cloned().collect();
        }
        self.status.replicas.set(current.membership.members.len() as u64);
        if current != *self.ports.membership.latest() {
            self.ports.membership.put(current);
            self.inform_clients();
        }
    }

    /// Sends the membership to the newly connected peers in `linked`, and schedules a resend to those in
    /// `lost`, which may have missed messages.
    pub(super) fn send_members_to_new_peers(&mut self, linked: NodeSet, lost: NodeSet) {
        self.following.resend.extend(lost.iter());
        if !linked.is_empty() && self.has_learners() {
            self.send_notice(&self.ports.membership.latest().membership, linked);
        }
    }

    /// Sends a membership to these peers now, and the newest again in the next period. Epoch 0 is in every configuration.
    fn send_notice(&mut self, membership: &Membership, peers: NodeSet) {
        if membership.epoch == 0 || peers.is_empty() {
            return;
        }
        self.following.resend.extend(peers.iter());
        let body = Body::new(Notice::encode(membership).into());
        let known = self.observed.peers.iter();
        let linked = known.filter(|(id, peer)| peers.contains(*id) && peer.level.get() != 0);
        let message = || forward::Message::Members { body: body.clone() }.into();
        let outgoing = linked.map(|(to, _)| Outgoing { to: *to, group: GROUP_ONE, message: message() });
        self.effects.outgoing.extend(outgoing);
    }

    pub(super) fn receive_members(&mut self, from: NodeId, body: &Body) {
        let Some(Notice(membership)) = Notice::decode(body.bytes()) else { return };
        let latest = self.ports.membership.latest();
        if !self.has_learners() || is_client(from) || membership.epoch <= latest.membership.epoch {
            return;
        }
        let received = self.following.received.entry(from).or_default();
        if *received < NOTICES_PER_PERIOD {
            *received += 1;
            self.follow_members(membership);
        }
    }

    /// Takes a committed membership from a peer or from the operator.
    pub(super) fn follow_members(&mut self, membership: Membership) {
        let mut current = (*self.ports.membership.latest()).clone();
        self.adopt(&mut current, membership, Vote::default());
        self.publish_membership(current);
    }

    /// Publishes the recovered epoch before any thread connects to a peer. Otherwise another shard would
    /// briefly accept the revoked keys of the initial members. With learners, the file `members` serves this
    /// purpose.
    pub(super) fn publish_recovered_members(&mut self) {
        if !self.has_learners() {
            self.publish_members();
        }
    }

    /// Called at the start of each monitor period.
    pub(super) fn tend_members(&mut self, now: Instant, clock: Stamp) {
        if !self.has_learners() {
            return;
        }
        let current = self.ports.membership.latest();
        self.send_notice(&current.membership, self.following.resend);
        self.following.resend = NodeSet::default();
        self.following.received.clear();
        if self.following.removed.iter().any(|(_, until)| *until <= now) {
            self.following.removed.retain(|(_, until)| now < *until);
            self.publish_membership((*current).clone());
        }
        // Try to promote the learners that are marked to become voters (`staged`). The core refuses unless it
        // accepts changes and the learner has caught up.
        for node in current.membership.staged.iter() {
            let step = plan::next_step(&Goal::Promote(current.membership.id_at(node)), &current.membership);
            if let Ok(Step::Submit(_, next)) = step {
                let batch = plan::request(self.hosting.directory.config().cluster.id, *next);
                let _: Result<(), Rejected> = self.reconfigure(now, clock, batch, false);
            }
        }
    }

    /// This replica's view of group 1, or `None` on a shard without group 1.
    pub(super) fn observe(&self) -> Option<Observed> {
        let engine = &self.shard.replica(GROUP_ONE)?.engine;
        let initial = || self.hosting.directory.initial_nodes();
        Some(Observed {
            membership: engine.membership().map_or_else(initial, |(membership, _)| membership.clone()),
            is_changing: engine.coming().is_some(),
            leader: engine.standing().leader,
            commit: engine.commit(),
            followers: engine.followers(),
        })
    }

    /// Checks one step of a change, and gives it to the core unless `is_dry_run`.
    pub(super) fn reconfigure(
        &mut self,
        now: Instant,
        clock: Stamp,
        batch: Batch,
        is_dry_run: bool,
    ) -> Result<(), Rejected> {
        let replica =
            self.shard.replica(GROUP_ONE).filter(|_| self.has_learners()).ok_or(ReconfigError::Fixed)?;
        let next = ReconfigRequest::decode(batch.body.bytes()).ok_or(ReconfigError::Malformed)?.membership;
        if !self.is_trusted(&next) {
            let why = "the cluster has had a Byzantine-tolerant class, so this change needs the signature of the key in \
                       `cluster.operator`; make it with `quorate ctl members`";
            return Err(Rejected { why: why.into(), is_transient: false });
        }
        replica.engine.validate_reconfig(&batch)?;
        if !is_dry_run {
            self.shard.reconfigure(now, clock, GROUP_ONE, batch);
        }
        Ok(())
    }
}
