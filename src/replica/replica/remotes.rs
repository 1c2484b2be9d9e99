//! [`Remotes`]: a shard's clients of the groups that its node does not host, or is joining or leaving.

use super::deadlines::Deadlines;
use super::group;
use super::remote::{Forwarder, Remote, Transport};
use super::shard::Effects;
use crate::groups::{Group, Groups};
use quorate_catalog::clients::client_id;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Origin, SortedMap, SortedSet};
use quorate_core::crypto::SigningKey;
use quorate_core::limits::is_client;
use quorate_core::wire::Message;
use quorate_core::wire::grouped::append_selected;
use quorate_core::wire::hop::{Answer, Outgoing};
use quorate_core::wire::members::VoterSet;
use quorate_front::native::{self, Auth, Core};
use std::sync::Arc;

/// A client is created on first use, and kept while its group exists, because its sequence numbers must keep rising.
pub struct Remotes {
    origin: Origin,
    clients: SortedMap<GroupId, (Arc<Group>, Remote)>,
    /// The clients with outstanding batches.
    busy: SortedSet<GroupId>,
    /// The clients that the next `settle` must visit.
    touched: Vec<GroupId>,
    deadlines: Deadlines,
    answers: Vec<Answer>,
    outgoing: Vec<Outgoing>,
}

impl Remotes {
    /// `node` identifies this node or native client, and its incarnation.
    pub fn new(node: Origin) -> Remotes {
        Remotes {
            // Both transports use request stream 0, and a group has its client on only one shard.
            origin: Origin { lane: 0, ..node },
            clients: SortedMap::new(),
            busy: SortedSet::new(),
            touched: Vec::new(),
            deadlines: Deadlines::default(),
            answers: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    /// The client of `group`, created if needed. The next `settle` visits it. `keys` are this node's signing
    /// keys.
    pub fn client(&mut self, group: &Arc<Group>, keys: &[SigningKey]) -> &mut Remote {
        self.touched.push(group.id);
        let origin = self.origin;
        let create = || {
            let mut remote = Remote::new(connect(group, origin, keys));
            remote.router.tuning.clone_from(&group.tuning);
            (group.clone(), remote)
        };
        &mut self.clients.entry(group.id).or_insert_with(create).1
    }
    /// Like `client`, but does not create one.
    pub fn existing(&mut self, group: GroupId) -> Option<&mut Remote> {
        let (_, remote) = self.clients.get_mut(&group)?;
        self.touched.push(group);
        Some(remote)
    }

    /// Whether the client of `group` has outstanding batches.
    #[inline]
    pub fn is_busy(&self, group: GroupId) -> bool {
        self.clients.get(&group).is_some_and(|(_, remote)| !remote.is_idle())
    }
    /// Gives the clients the key of a rotation.
    pub fn hold(&mut self, key: &SigningKey) {
        for (_, remote) in self.clients.values_mut() {
            if let Transport::Voting(core) = &mut remote.transport {
                core.hold(key.clone());
            }
        }
    }

    /// The link to `peer` has changed, or has lost messages.
    pub fn lost(&mut self, peer: NodeId) {
        self.clients.values_mut().for_each(|(_, remote)| remote.router.lost(peer));
        for group in &self.busy {
            self.clients.entry(*group).and_modify(|(_, remote)| remote.lost(peer));
        }
        self.touched.extend(&self.busy);
    }

    /// Follows changed placements and protocols. Removes the clients of groups that no longer exist, and fails their batches.
    pub fn follow(&mut self, now: Instant, groups: &Groups, keys: &[SigningKey], effects: &mut Effects) {
        let mut gone = Vec::new();
        for (id, (known, remote)) in &mut self.clients {
            match groups.all.get(id) {
                Some(group) if Arc::ptr_eq(group, known) => (),
                Some(group) => {
                    match group.class.era.number == known.class.era.number {
                        true => remote.follow(now, group),
                        false => remote.switch(now, connect(group, self.origin, keys)),
                    }
                    *known = group.clone();
                    self.touched.push(*id);
                }
                None => gone.push(*id),
            }
        }
        for group in gone {
            let (_, remote) = self.clients.remove(&group).expect("it was listed");
            append_selected(&mut effects.answers, remote.abandon().into_iter().map(|answer| (group, answer)));
            self.busy.remove(&group);
            self.deadlines.set(group, None);
        }
    }

    /// Runs the clients that have had input or whose deadline is due, and adds their messages and answers to
    /// `effects`. `replica` finds this node's replica of a group.
    pub fn settle<'a, E: ProtocolExt + 'a>(
        &mut self,
        now: Instant,
        linked: NodeSet,
        replica: impl Fn(GroupId) -> Option<&'a E>,
        effects: &mut Effects,
    ) {
        self.touched.extend(std::iter::from_fn(|| self.deadlines.pop_due(now)));
        self.touched.sort_unstable();
        self.touched.dedup();
        for id in self.touched.drain(..) {
            let Some((group, remote)) = self.clients.get_mut(&id) else { continue };
            // If this node also has a replica, the members would mistake this client's request for epoch
            // certificates for one from that replica. So the client gets them from the local replica.
            let replica = replica(id);
            if let (Some(replica), Transport::Voting(core)) = (replica, &mut remote.transport)
                && core.lineage().latest().epoch < replica.epoch().0
            {
                replica.epoch_certificates().iter().for_each(|certificate| core.chartered(now, certificate));
            }
            remote.settle(now, linked, &mut self.outgoing, &mut self.answers);
            let me = self.origin.node;
            let is_sent = |sent: &Outgoing| {
                sent.to != me && (replica.is_none() || matches!(sent.message, Message::Forward(_)))
            };
            effects.outgoing.extend(self.outgoing.drain(..).filter(is_sent));
            for answer in &mut self.answers {
                group.forwarded.extent.learn(answer);
                // The client has compared the members' replies, so the front end needs no further confirmation.
                if let Answer::Write { voices, .. } = answer
                    && !is_client(me)
                {
                    *voices = Some(VoterSet { epoch: 0, nodes: [me].into_iter().collect(), faulty: 0 });
                }
            }
            append_selected(&mut effects.answers, self.answers.drain(..).map(|answer| (id, answer)));
            // Only a change counts, because the leader's own announcement may be newer.
            let leader = remote.leader();
            if std::mem::replace(&mut remote.published_leader, leader) != leader {
                group.forwarded.leader.set(leader.map_or(0, |leader| leader.0.into()));
            }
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

fn connect(group: &Group, origin: Origin, keys: &[SigningKey]) -> Transport {
    let origin =
        if group.id == GROUP_ONE { origin } else { Origin { node: client_id(origin.node), ..origin } };
    let (class, hosts) = (&group.class, group.placement.positions());
    let (write_wait, answer_within) = group.waits();
    let (options, _) = group::waits(write_wait, answer_within);
    let first = group.preferred_leader().or(hosts.iter().next()).expect("a class has hosts");
    if !class.protocol.capabilities().is_byzantine() {
        let mut forwarder = Box::new(Forwarder::new(group.id, origin, hosts, first, options));
        forwarder.may_retry_elsewhere = !class.protocol.capabilities().is_eventual();
        return Transport::Trusting(forwarder);
    }
    let settings = native::Settings {
        group: group.id,
        me: origin.node,
        boot: origin.boot,
        fast_reads: false,
        auth: Auth::Sign,
        // The first attempt goes to one replica, which may be down. This leaves time for three more.
        retry_after: options.answer_within / 10,
        answer_within: options.answer_within,
    };
    let core = Core::new(settings, group.certificate_chain(), keys[0].clone());
    let mut core = core.with_protocol(class.protocol).with_primary(first);
    keys[1..].iter().for_each(|key| core.hold(key.clone()));
    Transport::Voting(Box::new(core))
}
