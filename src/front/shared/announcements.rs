//! The events that Sentinel clients subscribe to, in the format of Redis Sentinel. They tell the changes in what
//! the `SENTINEL` commands answer. `discovery` chooses the masters.

use super::discovery::Nodes;
use super::hub::{Message, Topic};
use super::view::{Member, name_of};
use quorate_core::base::{GROUP_ONE, Instant, NodeSet};
use std::time::Duration;

/// A master that is not the leader is announced after this time, so that an election makes clients move only once.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(1);

/// Whether Sentinel clients subscribe to this channel. They connect to whatever address arrives on it, so only
/// the node publishes there. Nothing is ever published on the last three.
pub(crate) fn is_event_channel(name: &[u8]) -> bool {
    matches!(
        name,
        b"+switch-master"
            | b"+sdown"
            | b"-sdown"
            | b"+odown"
            | b"-odown"
            | b"+slave"
            | b"+sentinel"
            | b"switch-master"
            | b"+slave-reconf-done"
            | b"+replica-reconf-done"
    )
}

/// Whether a subscription can receive nothing but these events, so that it needs no permission and no quorum.
pub(crate) fn is_event_subscription(topic: Topic, name: &[u8]) -> bool {
    match topic {
        Topic::Channel => is_event_channel(name),
        Topic::Pattern => is_event_channel(name) || matches!(name, b"[-+]sdown" | b"[-+]odown"),
        Topic::ShardChannel => false,
    }
}

/// The state of a service's nodes.
#[derive(Clone, Copy)]
pub(super) struct NodeStates {
    pub members: NodeSet,
    /// These members are down as masters or replicas.
    pub unready: NodeSet,
    /// These members are down as sentinels.
    pub unreachable: NodeSet,
    /// Whether any node can be named as the master.
    pub has_master: bool,
}

/// What was last announced for a service.
pub(super) struct Announced {
    master: Member,
    /// Since when the master has differed from the announced one.
    outdated_since: Option<Instant>,
    states: NodeStates,
}

/// Collects the events of one service.
pub(super) struct Events<'a> {
    pub service: &'a str,
    pub nodes: &'a Nodes<'a>,
    pub messages: &'a mut Vec<Message>,
}

impl Events<'_> {
    fn publish(&mut self, channel: &'static str, payload: String) {
        let (channel, payload) = (channel.into(), Some(payload.into()));
        self.messages.push(Message { topic: Topic::Channel, channel, payload, group: GROUP_ONE });
    }

    fn describe(&self, master: &Member) -> String {
        format!("{} {} {}", self.service, master.host, master.port)
    }

    /// Publishes an event about each of these nodes as the master or a replica.
    fn servers(&mut self, channel: &'static str, which: NodeSet, master: &Member) {
        for Member { node, host, port } in self.nodes.members.iter().filter(|it| which.contains(it.node)) {
            let payload = match *node == master.node {
                true => format!("master {}", self.describe(master)),
                false => format!("slave {host}:{port} {host} {port} @ {}", self.describe(master)),
            };
            self.publish(channel, payload);
        }
    }

    /// Publishes an event about each of these nodes as a sentinel.
    fn sentinels(&mut self, channel: &'static str, which: NodeSet, master: &Member) {
        for Member { node, host, port } in self.nodes.members.iter().filter(|it| which.contains(it.node)) {
            let name = name_of(self.nodes.cluster, *node);
            self.publish(channel, format!("sentinel {name} {host} {port} @ {}", self.describe(master)));
        }
    }
}

impl Announced {
    pub fn new(master: &Member, states: NodeStates) -> Announced {
        Announced { master: master.clone(), outdated_since: None, states }
    }

    /// Announces the nodes that have joined, gone down or come back.
    pub fn follow_nodes(&mut self, new: NodeStates, events: &mut Events) {
        let (old, master) = (std::mem::replace(&mut self.states, new), &self.master);
        let joined = new.members.without(old.members);
        events.servers("+slave", joined, master);
        events.sentinels("+sentinel", joined, master);
        events.servers("+sdown", new.unready.without(old.unready), master);
        events.sentinels("+sdown", new.unreachable.without(old.unreachable), master);
        events.servers("-sdown", old.unready.without(new.unready), master);
        events.sentinels("-sdown", old.unreachable.without(new.unreachable), master);
        if old.has_master != new.has_master {
            let channel = if new.has_master { "-odown" } else { "+odown" };
            events.publish(channel, format!("master {}", events.describe(master)));
        }
    }

    /// Announces a new master, if that is due.
    pub fn follow_master(&mut self, now: Instant, master: &Member, is_leader: bool, events: &mut Events) {
        if self.master == *master {
            self.outdated_since = None;
            return;
        }
        if !is_leader && now < self.outdated_since.get_or_insert(now).after(ANNOUNCE_AFTER) {
            return;
        }
        let old = std::mem::replace(self, Announced::new(master, self.states)).master;
        let payload = format!("{} {} {}", events.describe(&old), master.host, master.port);
        events.publish("+switch-master", payload);
        // node-redis misspells the channel above, and learns of the switch from these.
        let mut replicas = self.states.members;
        replicas.remove(master.node);
        events.servers("+slave", replicas, master);
    }
}
