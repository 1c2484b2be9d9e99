//! The replica agent's part in fault detection: it carries the messages of the admin thread.

use super::ReplicaAgent;
use crate::detect::Topic;
use quorate_core::base::{Body, GROUP_ONE, NodeId, NodeSet, level};
use quorate_core::protocol::Lead;
use quorate_core::wire::forward;
use quorate_core::wire::hop::Outgoing;

impl<E: Lead + Send> ReplicaAgent<E> {
    /// Sends a message of the admin thread to those of `to` that are linked.
    pub(super) fn send_admin(&mut self, to: NodeSet, body: &Body) {
        if self.monitor.as_ref().is_some_and(|monitor| level::GROUPS <= monitor.level()) {
            let message = || forward::Message::Admin { body: body.clone() }.into();
            let outgoing = |to| Outgoing { to, group: GROUP_ONE, message: message() };
            self.effects.outgoing.extend(to.and(self.linked).iter().map(outgoing));
        }
    }

    pub(super) fn receive_admin(&mut self, from: NodeId, body: &Body) {
        let Some((hosting, (topic, payload))) = self.hosting.as_ref().zip(Topic::unwrap(body)) else {
            return;
        };
        if self.linked.contains(from) && topic != Topic::Probe {
            hosting.directory.detection().mail.deliver(from, topic, payload);
        }
    }
}
