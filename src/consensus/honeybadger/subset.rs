//! Asynchronous common subset (Ben-Or, Kelmer and Rabin 1994; figure 4 of the HoneyBadgerBFT paper). Each
//! member's value has a reliable broadcast, and a binary agreement on whether it is included. All correct
//! members get the same `n - f` or more values.

use super::agreement::Agreement;
use super::broadcast::Broadcast;
use super::{Content, Message, Output, Setup};
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, SortedMap};

pub(super) struct Subset(SortedMap<NodeId, (Broadcast, Agreement)>);

impl Subset {
    pub fn new(setup: &Setup, epoch: Digest) -> Subset {
        Subset(setup.members.iter().map(|id| (id, (Broadcast::new(id), Agreement::new(epoch, id)))).collect())
    }

    /// Handles a message whose sender and proposer are members.
    pub fn receive(&mut self, setup: &Setup, from: NodeId, message: Message, out: &mut Output) {
        let (broadcast, agreement) = self.0.get_mut(&message.proposer).expect("the proposer is a member");
        match message.content {
            Content::Value(shard) => broadcast.on_value(setup, from, shard, out),
            Content::Echo(shard) => broadcast.on_echo(setup, from, shard, out),
            Content::Ready(root) => broadcast.on_ready(setup, from, root, out),
            Content::Vote(round, vote) => agreement.on_vote(setup, from, round, vote, out),
            Content::Decided(value) => agreement.on_decided(setup, from, value, out),
            Content::Decrypt(_) => return,
        }
        if broadcast.delivered().is_some() {
            agreement.input(setup, true, out);
        }
        // Voting against a proposal any earlier could leave the subset empty.
        let needed = if canary::on(Canary::ExcludeEarly) { 1 } else { setup.live() };
        if needed <= self.included().count() {
            self.0.values_mut().for_each(|(_, agreement)| agreement.input(setup, false, out));
        }
    }

    /// Returns the included values in ascending order of proposer, once they are fixed and delivered. A value
    /// that was encoded wrongly is `None`.
    pub fn output(&self) -> Option<Vec<(NodeId, Option<Bytes>)>> {
        let is_fixed = self.0.values().all(|(_, agreement)| agreement.decision().is_some());
        let value = |(id, broadcast): (NodeId, &Broadcast)| Some((id, broadcast.delivered()?.clone()));
        is_fixed.then(|| self.included().map(value).collect())?
    }

    /// What the broadcast of a member has delivered.
    pub fn delivered(&self, proposer: NodeId) -> Option<&Option<Bytes>> {
        self.0.get(&proposer)?.0.delivered()
    }

    fn included(&self) -> impl Iterator<Item = (NodeId, &Broadcast)> {
        let included = self.0.iter().filter(|(_, (_, agreement))| agreement.decision() == Some(true));
        included.map(|(id, (broadcast, _))| (*id, broadcast))
    }
}
