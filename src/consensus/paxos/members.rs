//! Determines who votes in which slot of a Paxos group, and how that changes ("Paxos Made Simple", 3, last
//! paragraph).
//!
//! *Alpha* is the fixed length of the pipeline. A proposer works at most alpha slots above its commit index,
//! so it knows the voters of every slot that it proposes in. A change of the voters takes two entries. The
//! first, chosen in slot i, lists the old and the new voters: the old ones decide the slots below i + alpha,
//! and the new ones the rest. The second drops the old voters. It is proposed when a majority of the new
//! voters has recorded all slots of the old ones, because the old voters may be switched off then.
//!
//! The first entry names the old voters so that a snapshot from inside the window still tells who decides its
//! remaining slots.
//!
//! A node that has lost its disk must join again as a learner with a new id. It may get the same *position*
//! (the small node id that messages use), but then with a higher *generation*. A proposer counts an answer
//! only from the generation that its own membership lists. A joining replica proposes nothing until its log
//! has reached the entry that added it.

use super::proposer::is_majority;
use super::replica::Replica;
use crate::ReconfigError;
use crate::configuration::Configuration;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::members::{Members, Membership, ReconfigRequest};
use quorate_core::wire::{Batch, Entry, EntryKind};

/// The membership according to the chosen prefix of the log.
#[derive(Clone, Debug)]
pub(super) struct Roles {
    /// The replicated state, which the store updates by the same rule.
    state: Members,
    /// The configuration of `state`, or the later one that a joining replica was given.
    current: Configuration,
    alpha: u64,
}

/// An operator's reconfiguration request that this replica has accepted.
#[derive(Clone, Debug)]
pub(super) struct Change {
    next: Configuration,
    /// The request's batch, or `None` once it is proposed.
    batch: Option<Batch>,
    /// The members that have sent a message since the request arrived.
    pub heard: NodeSet,
    /// When the request is dropped unless it has been proposed.
    expires: Instant,
}

pub(super) fn is_change(entry: &Entry) -> bool {
    entry.origin.node == OPERATOR && entry.kind == EntryKind::Batch
}

impl Roles {
    /// Starts from the `initial` members, or from the later membership `start` that a joining replica was
    /// given. Then applies the snapshot's membership.
    pub fn new(initial: NodeSet, start: Option<Membership>, snapshot: Members, alpha: u64) -> Roles {
        let start = start.filter(|start| 0 < start.epoch).map(|it| Configuration::new(Slot::ZERO, it));
        let current = start.unwrap_or_else(|| Configuration::initial(initial));
        let mut roles = Roles { state: Members::default(), current, alpha };
        roles.install(snapshot);
        roles
    }
    pub fn current(&self) -> &Configuration {
        &self.current
    }
    pub fn alpha(&self) -> u64 {
        self.alpha
    }
    /// Whether the log has yet to reach the configuration that this replica joined with.
    pub fn is_ahead_of_log(&self) -> bool {
        self.state.epoch() < self.current.epoch
    }
    /// Returns the last slot of the old voters, while the voters are changing.
    pub fn boundary(&self) -> Option<Slot> {
        let delay = if canary::on(Canary::PaxosChangeAtOnce) { 0 } else { self.alpha - 1 };
        let is_changing = !self.current.outgoing.is_empty() && !self.is_ahead_of_log();
        is_changing.then_some(Slot(self.current.slot.0 + delay))
    }
    /// The voters of a slot that is at most alpha above the commit index.
    pub fn voters_at(&self, slot: Slot) -> NodeSet {
        match self.boundary() {
            Some(boundary) if slot <= boundary => self.current.outgoing,
            _ => self.current.incoming,
        }
    }
    /// The generation of the last known holder of a position.
    pub fn generation_at(&self, position: NodeId) -> u32 {
        self.current.membership.as_ref().map_or(0, |membership| membership.id_at(position).generation())
    }

    /// Applies a chosen reconfiguration request. Of several for one epoch, only the first has an effect.
    pub fn apply(&mut self, entry: &Entry) {
        if self.state.reconfigure(entry.slot, entry.body.bytes()) && self.state.reach(entry.slot) {
            self.follow_state();
        }
    }
    /// Installs the membership state of a snapshot.
    pub fn install(&mut self, state: Members) {
        self.state = state;
        self.follow_state();
    }
    fn follow_state(&mut self) {
        if let Some(next) = Configuration::of_state(&self.state).filter(|it| self.current.epoch <= it.epoch) {
            self.current = next;
        }
    }
}

impl Replica {
    /// The voters of a slot that is at most alpha above the commit index.
    pub(crate) fn voters_at(&self, slot: Slot) -> NodeSet {
        self.roles.voters_at(slot)
    }
    /// The voters of the first undecided slot.
    pub(crate) fn voters(&self) -> NodeSet {
        self.voters_at(self.commit().next())
    }
    /// All members, including learners.
    pub(crate) fn members(&self) -> NodeSet {
        self.roles.current().nodes
    }
    pub(super) fn others(&self) -> NodeSet {
        self.members().without(NodeSet::from_iter([self.me]))
    }
    /// Whether the local log shows that this replica is a member. Until then it proposes nothing.
    pub(super) fn is_member(&self) -> bool {
        self.roles.current().lists(self.me, self.generation) && !self.roles.is_ahead_of_log()
    }
    /// Whether the answers of this holder of a position count. A node that lost its disk returns with a higher generation, and has none of
    /// its predecessor's promises and values ("Paxos Made Live", 5.1).
    pub(super) fn counts(&self, position: NodeId, generation: u32) -> bool {
        self.roles.current().lists(position, generation) || canary::on(Canary::PaxosAmnesiacVotes)
    }
    /// The membership that this replica is trying to have chosen.
    pub(super) fn coming(&self) -> Option<&Membership> {
        self.change.as_ref().filter(|it| it.batch.is_none()).and_then(|it| it.next.membership.as_deref())
    }

    /// Checks whether this replica would propose an operator's request now, and returns the resulting
    /// configuration. `refusal` is the core's own reason to refuse, if it has one.
    pub(super) fn validate_reconfig(
        &self,
        request: &Batch,
        refusal: Option<ReconfigError>,
    ) -> Result<Configuration, ReconfigError> {
        let membership = Configuration::requested(self.cluster, request)?;
        refusal.map_or(Ok(()), Err)?;
        let now = self.roles.current();
        if self.change.is_some() || !now.outgoing.is_empty() {
            return Err(ReconfigError::UnderWay { boundary: self.roles.boundary().unwrap_or(self.commit()) });
        }
        if let Some(node) = membership.witnesses.iter().next() {
            return Err(ReconfigError::NoWitnesses { node });
        }
        now.check_successor(&membership)?;
        let (next, reachable) = (Configuration::new(Slot::ZERO, membership), self.reachable());
        let needed =
            now.slot.max(Slot(self.commit().0.saturating_sub(self.options.catch_up_entries_max as u64)));
        for node in next.incoming.without(now.incoming).iter().filter(|node| *node != self.me) {
            let matched = self.peer(node).and_then(|peer| peer.commit).unwrap_or_default();
            if !reachable.contains(node) {
                return Err(ReconfigError::Unreachable { node });
            }
            if matched < needed {
                return Err(ReconfigError::Behind { node, matched, needed });
            }
        }
        if let Some(set) = next.voter_sets().find(|set| !is_majority(*set, reachable)) {
            let (reachable, voters) = (set.and(reachable).len(), set.len());
            return Err(ReconfigError::Quorum { reachable, voters, needed: voters / 2 + 1 });
        }
        Ok(next)
    }

    /// Accepts a request that has passed `validate_reconfig`. The core then checks which members are alive by
    /// asking them all for an answer.
    pub(super) fn begin_change(&mut self, batch: Batch, next: Configuration) {
        let (heard, expires) = (NodeSet::from_iter([self.me]), self.now.after(self.options.election_max * 2));
        self.change = Some(Box::new(Change { next, batch: Some(batch), heard, expires }));
    }
    /// Returns the request to propose now, if any. A chosen change cannot be undone without its new voters,
    /// so a majority of them must have answered since the request arrived. The node repeats a request that
    /// expires.
    pub(super) fn take_change(&mut self) -> Option<Batch> {
        self.change.take_if(|change| change.batch.is_some() && change.expires <= self.now);
        let change = self.change.as_mut()?;
        change.batch.take_if(|_| is_majority(change.next.incoming, change.heard))
    }
    /// The entry that drops the old voters, once a majority of the new ones no longer needs them.
    pub(super) fn take_final_change(&mut self) -> Option<Batch> {
        let boundary =
            self.roles.boundary().filter(|last| *last <= self.commit() && self.change.is_none())?;
        let has_recorded = |node: &NodeId| match *node == self.me {
            true => boundary <= self.recorded,
            false => self.peer(*node).is_some_and(|peer| boundary <= peer.recorded),
        };
        let now = self.roles.current();
        if !is_majority(now.incoming, now.incoming.iter().filter(has_recorded).collect()) {
            return None;
        }
        let target = now.membership.as_deref()?.target();
        let batch = ReconfigRequest::immediate(self.cluster, target.clone()).batch(1);
        let (next, heard) = (Configuration::new(Slot::ZERO, target), NodeSet::default());
        self.change = Some(Box::new(Change { next, batch: None, heard, expires: self.now }));
        Some(batch)
    }
}
