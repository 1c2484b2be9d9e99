//! [`Remotes`]: a shard's clients of the groups of which its node is not a member.

use super::deadlines::Deadlines;
use super::remote::{Forwarder, Remote};
use super::route;
use super::shard::Effects;
use crate::groups::Group;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Origin};
use quorate_core::catalog::client_position;
use quorate_core::crypto::SigningKey;
use quorate_core::protocol::bft::CertificateChain;
use quorate_core::wire::grouped::append_selected;
use quorate_core::wire::hop::Answer;
use quorate_store::client::{self, Auth, Core};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A client is created on first use, and kept while its group exists, because its sequence numbers must keep rising.
pub(super) struct Remotes {
    origin: Origin,
    options: route::Options,
    clients: BTreeMap<GroupId, (Arc<Group>, Remote)>,
    /// The clients with outstanding batches.
    busy: BTreeSet<GroupId>,
    touched: Vec<GroupId>,
    deadlines: Deadlines,
    answers: Vec<Answer>,
}

impl Remotes {
    /// `node` is this node's own origin.
    pub fn new(node: Origin, options: route::Options) -> Remotes {
        Remotes {
            origin: Origin { node: client_position(node.node), ..node },
            options,
            clients: BTreeMap::new(),
            busy: BTreeSet::new(),
            touched: Vec::new(),
            deadlines: Deadlines::default(),
            answers: Vec::new(),
        }
    }

    /// The client of `group`, which the next `settle` covers. `key` gives the key that this node signs with there.
    pub fn client(&mut self, group: &Arc<Group>, key: impl FnOnce() -> SigningKey) -> &mut Remote {
        self.touched.push(group.id);
        let (origin, options) = (self.origin, self.options);
        let create = || (group.clone(), connect(group, origin, options, key));
        &mut self.clients.entry(group.id).or_insert_with(create).1
    }
    /// The same, if it exists.
    pub fn existing(&mut self, group: GroupId) -> Option<&mut Remote> {
        let (_, remote) = self.clients.get_mut(&group)?;
        self.touched.push(group);
        Some(remote)
    }

    /// The link to `peer` has changed, or has lost messages.
    pub fn lost(&mut self, peer: NodeId) {
        for group in &self.busy {
            self.clients.entry(*group).and_modify(|(_, remote)| remote.lost(peer));
        }
        self.touched.extend(&self.busy);
    }

    /// Removes the clients of groups that no longer exist, and fails their batches.
    pub fn retain(&mut self, exists: impl Fn(GroupId) -> bool, effects: &mut Effects) {
        let gone: Vec<GroupId> = self.clients.keys().copied().filter(|group| !exists(*group)).collect();
        for group in gone {
            let (_, remote) = self.clients.remove(&group).expect("it was listed");
            append_selected(&mut effects.answers, remote.abandon().into_iter().map(|answer| (group, answer)));
            self.busy.remove(&group);
            self.deadlines.set(group, None);
        }
    }

    pub fn settle(&mut self, now: Instant, linked: NodeSet, effects: &mut Effects) {
        self.touched.extend(std::iter::from_fn(|| self.deadlines.pop_due(now)));
        self.touched.sort_unstable();
        self.touched.dedup();
        for id in self.touched.drain(..) {
            let Some((group, remote)) = self.clients.get_mut(&id) else { continue };
            remote.settle(now, linked, &mut effects.outgoing, &mut self.answers);
            self.answers.iter().for_each(|answer| learn_sizes(group, answer));
            append_selected(&mut effects.answers, self.answers.drain(..).map(|answer| (id, answer)));
            group.told.leader.set(remote.leader().map_or(0, |leader| leader.0.into()));
            self.deadlines.set(id, remote.deadline());
            match remote.is_idle() {
                true => self.busy.remove(&id),
                false => self.busy.insert(id),
            };
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }
    pub fn is_idle(&self) -> bool {
        self.busy.is_empty()
    }
}

fn connect(
    group: &Group,
    origin: Origin,
    options: route::Options,
    key: impl FnOnce() -> SigningKey,
) -> Remote {
    let class = &group.class;
    let first = group.preferred_leader().or(class.members.iter().next()).expect("a class has members");
    if !class.protocol.capabilities().is_byzantine() {
        return Remote::Trusting(Box::new(Forwarder::new(group.id, origin, class.members, first, options)));
    }
    let settings = client::Settings {
        group: group.id,
        me: origin.node,
        boot: origin.boot,
        fast_reads: false,
        auth: Auth::Sign,
        // The first attempt goes to one replica, which may be down. This leaves time for three more.
        retry_after: options.answer_within / 10,
        answer_within: options.answer_within,
    };
    let chain = CertificateChain::new(group.id, class.membership());
    Remote::Voting(Box::new(
        Core::new(settings, chain, key()).with_protocol(class.protocol).with_primary(first),
    ))
}

/// Without a replica, the longest reply so far is the front end's only estimate of how long the next ones can be.
fn learn_sizes(group: &Group, answer: &Answer) {
    let (Answer::Write { ends, .. } | Answer::Read { ends, .. }) = answer else { return };
    let starts = std::iter::once(&0).chain(ends);
    let longest = ends.iter().zip(starts).map(|(end, start)| u64::from(end - start)).max().unwrap_or(0);
    if group.store.largest_record.get() < longest {
        group.store.largest_record.set(longest);
        group.store.longest_string.set(longest.min(quorate_core::limits::VALUE_BYTES_MAX as u64));
    }
}
