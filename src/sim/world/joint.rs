//! The operator of a simulated Raft or Paxos group (`Options::members`), which changes its members by joint
//! consensus. Learners and witnesses are added, promoted, demoted and removed, several at once and whatever
//! the state of the group.
//!
//! A removed node is wiped, and can join again at the same position as a new member. The *generation* in a
//! member's id counts these reuses.

use super::World;
use super::group::{FIRST, ReplicaIndex};
use super::node::{id_of, index_of};
use crate::check::membership::is_quorum;
use crate::coverage::Reached;
use crate::host;
use crate::host::disk::Disk;
use quorate_consensus::{Engine, ProtocolExt, ReconfigError};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, NodeSet};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::{Member, MemberId, Membership, ReconfigRequest};
use std::time::Duration;

/// Nodes that are not members at first.
pub(crate) const SPARES: usize = 3;
/// A wiped node stays down until no message from or to its predecessor is in flight. A real link delivers in order.
const WIPED_FOR: Duration = Duration::from_secs(7);

impl World {
    /// Sets up the replicas beyond the initial members as spares that can join. One of them starts in
    /// generation 1, as if its position had been used before.
    pub(super) fn prepare_spares(&mut self) {
        let initial = self.swarm.common.nodes;
        for replica in &mut self.groups[FIRST].replicas {
            replica.members = host::members(initial);
            replica.generation = (replica.index == initial + 1).into();
        }
    }

    /// The configuration at the end of the committed history.
    pub(super) fn configuration(&self) -> Membership {
        let state = &self.groups[FIRST].checks.state_machine_safety.reference().members;
        state.now().map_or_else(|| host::bare_membership(self.swarm.common.nodes), |(_, now)| now.clone())
    }

    /// Whether the members of this group change by joint consensus.
    pub(super) fn is_joint_group(&self, group: usize) -> bool {
        group == FIRST && self.swarm.changes_members
    }

    /// The nodes of `part`, as bits by index, that have a state machine.
    pub(super) fn with_data(&self, group: usize, part: u64) -> u64 {
        let witnesses = self.groups[group].checks.state_machine_safety.reference().members.now();
        part & !witnesses.map_or(0, |(_, now)| now.witnesses.0 >> 1)
    }

    /// Whether these members of a group must make progress by themselves.
    pub(super) fn has_quorum(&self, group: usize, part: u64) -> bool {
        if !self.is_joint_group(group) {
            return self.quorum(group) <= part.count_ones() as usize;
        }
        // Do not count the witnesses if their storage limit is tiny, because they may be full.
        let is_limited = self.swarm.common.raft.witness_bytes_max < 1 << 30;
        let part = if is_limited { self.with_data(group, part) } else { part };
        is_quorum(&self.configuration(), NodeSet(part << 1))
    }

    fn running(&self) -> impl Iterator<Item = (ReplicaIndex, &Engine)> {
        let places = self.places(FIRST, u64::MAX).filter(|place| self.replica(*place).is_up);
        places.filter_map(|place| Some((place, self.engine(place)?)))
    }

    /// Sends a random change of members to a node that claims to lead, or to any node in a leaderless
    /// protocol. The core must refuse invalid changes.
    pub(super) fn change_members(&mut self) {
        self.recycle();
        let leads = |(place, engine): &(ReplicaIndex, &Engine)| {
            (engine.is_leader() || engine.capabilities().is_leaderless()) && !self.nodes[place.node].is_paused
        };
        let leaders: Vec<ReplicaIndex> = self.running().filter(leads).map(|(place, _)| place).collect();
        if leaders.is_empty() {
            return;
        }
        let place = leaders[self.dice.harm.below(leaders.len() as u64) as usize];
        let engine = self.engine(place).expect("it leads");
        let known = engine.coming().or(engine.membership().map(|(now, _)| now)).cloned();
        let now = known.unwrap_or_else(|| host::bare_membership(self.swarm.common.nodes));
        let mut target = now.target();
        for _ in 0..=self.dice.harm.below(3) {
            self.draw_edit(&now, &mut target, id_of(place.node));
        }
        let removes_leader = !target.voters().contains(id_of(place.node));
        let batch = self.groups[FIRST].checks.reconfiguration(now.change_to(target));
        let is_fit = self.engine(place).expect("it leads").validate_reconfig(&batch).is_ok();
        let coverage = &mut self.groups[FIRST].checks.coverage;
        coverage.saw_times(Reached::ChangeRefused, (!is_fit).into());
        coverage.saw_times(Reached::LeaderRemoved, (is_fit && removes_leader).into());
        let (local, clock) = (self.local(place.node), self.nodes[place.node].clock.timestamp(self.now));
        self.shard_mut(place).reconfigure(local, clock, GROUP_ONE, batch);
        self.touch(place.node, place.shard);
    }

    /// Applies a random edit to `target`: adds a learner (kinds 0 to 2), promotes one (3 to 6), removes the
    /// leader (7), demotes a voter (8), or removes any member.
    fn draw_edit(&mut self, now: &Membership, target: &mut Membership, leader: NodeId) {
        let kind = self.dice.harm.below(10);
        let id_now = |node: NodeId| {
            MemberId::at(node, self.groups[FIRST].replicas[index_of(node)].generation).expect("a position")
        };
        let is_back = |node: NodeId| self.nodes[index_of(node)].down_until <= self.now;
        let is_spare =
            |node: &NodeId| is_back(*node) && now.is_free(id_now(*node)) && target.is_free(id_now(*node));
        let candidates: NodeSet = match kind {
            0..=2 => self.groups[FIRST].members.iter().filter(is_spare).collect(),
            3..=6 => target.learners.and(now.nodes()),
            7 => NodeSet::from_iter([leader]),
            8 => target.voters(),
            _ => target.nodes().and(now.nodes()),
        };
        let ids: Vec<MemberId> = candidates.iter().map(id_now).collect();
        let Some(&id) = ids.get(self.dice.harm.below(ids.len().max(1) as u64) as usize) else { return };
        let node = id.position();
        match kind {
            0..=2 => {
                target.admit(id, Member::bare(node));
                target.learners.insert(node);
                // Derive the witness flag from the id, so that it stays the same if the id's first addition
                // is rolled back.
                let is_witness = (u32::from(node.0) + id.generation()) % 3 == 0
                    && self.swarm.common.protocol.capabilities().has_witnesses();
                target.witnesses.extend(is_witness.then_some(node));
            }
            3..=6 => target.learners.remove(node),
            8 => target.learners.extend([node]),
            _ => target.retire(node),
        }
    }

    /// The nodes whose removal is committed, and that still have their disks.
    fn removed(&self) -> Vec<usize> {
        let now = self.configuration();
        let generation = |node: NodeId| self.groups[FIRST].replicas[index_of(node)].generation;
        now.retired
            .iter()
            .filter(|node| now.id_at(*node).generation() == generation(*node))
            .map(index_of)
            .collect()
    }

    /// Sometimes wipes a removed node. Until then it runs on, and must not disrupt.
    fn recycle(&mut self) {
        if let Some(&node) = self.removed().first().filter(|_| self.dice.harm.chance(1, 4)) {
            self.wipe(node);
        }
    }

    fn wipe(&mut self, node: usize) {
        self.crash(node);
        let until = self.now.after(WIPED_FOR);
        self.nodes[node].down_until = until;
        self.plan(until, node, super::Event::Restart);
        let replica = &mut self.groups[FIRST].replicas[node];
        (replica.disk, replica.generation) = (Disk::default(), replica.generation + 1);
    }

    /// Wipes all removed nodes, as their hosts would. One that has missed its removal keeps asking for votes.
    pub(super) fn wipe_removed(&mut self) {
        self.removed().into_iter().for_each(|node| self.wipe(node));
        self.until_restarted();
    }

    fn until_restarted(&mut self) {
        let end = self.nodes.iter().map(|node| node.down_until).max().unwrap_or(Instant::ZERO);
        while self.now <= end {
            self.tick();
        }
    }

    /// Whether no Paxos member holds an accepted value beyond the history. Such a value could be a change of
    /// members that is still chosen later, so otherwise this sends a write to decide its slot.
    fn overwrite_open_slots(&mut self) -> bool {
        let (applied, members) =
            (self.groups[FIRST].checks.state_machine_safety.reference().applied, self.members(FIRST));
        let is_open = |place: &ReplicaIndex| match self.engine(*place) {
            Some(Engine::Paxos(core)) => applied < core.replica().acceptor().last_accepted(),
            Some(Engine::MultiPaxos(core)) => applied < core.replica().acceptor().last_accepted(),
            _ => false,
        };
        let Some(place) = self.places(FIRST, members).find(is_open) else { return true };
        // Without a leader, the acceptor's own proposer decides the slot.
        let needs_write = !self.swarm.common.protocol.capabilities().is_leaderless();
        if needs_write
            && self.places(FIRST, members).all(|place| self.store(place).front_end.writes.is_empty())
        {
            self.send_request(place, false);
        }
        false
    }

    /// Whether a core has accepted a request that it may still propose. It would change the quorums after the
    /// final network split.
    fn has_pending_change(&self) -> bool {
        let now = self.configuration();
        let probe = ReconfigRequest::immediate(ClusterId::default(), now.change_to(now.target())).batch(1);
        let mut members = self.running().filter(|(place, _)| now.nodes().contains(id_of(place.node)));
        members.any(|(_, engine)| {
            matches!(engine.validate_reconfig(&probe), Err(ReconfigError::UnderWay { .. }))
        })
    }

    /// Runs until the last change has ended: a leader has committed its whole log, and all members know the
    /// final configuration.
    pub(super) fn until_configured(&mut self) {
        self.until_restarted();
        let all = self.groups[FIRST].members.0 >> 1;
        self.until(FIRST, all, "members do not come to one configuration", |world| {
            // Without pre-vote, which a real node always uses, a removed member could keep raising the term
            // of a lagging one. So wipe the removed members.
            if !world.swarm.common.raft.pre_vote && !world.removed().is_empty() {
                world.wipe_removed();
            }
            if (world.swarm.common.protocol.is_paxos() && !world.overwrite_open_slots())
                || world.has_pending_change()
            {
                return false;
            }
            let (now, history) =
                (world.configuration(), world.groups[FIRST].checks.state_machine_safety.reference());
            let members = || world.running().filter(|(place, _)| now.nodes().contains(id_of(place.node)));
            let term = members().map(|(_, engine)| engine.standing().term).max();
            let is_done = |engine: &Engine| {
                let leads = engine.is_leader() && Some(engine.standing().term) == term;
                (leads || engine.capabilities().is_leaderless()) && engine.last() == history.applied
            };
            !now.is_joint()
                && members().filter(|(_, engine)| engine.epoch() == (now.epoch, None)).count()
                    == now.members.len()
                && members().any(|(_, engine)| is_done(engine))
        });
    }
}
