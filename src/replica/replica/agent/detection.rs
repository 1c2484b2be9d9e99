//! The replica agent's part in fault detection: it drives the [`Sensor`], and carries the messages of the admin thread.

use super::ReplicaAgent;
use crate::observations::Topic;
use quorate_consensus::FaultKind;
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, NodeSet, Stamp};
use quorate_core::wire::forward;
use quorate_core::wire::hop::Outgoing;
use quorate_learn::detect::{Now, Sensor};
use quorate_runtime::io::driver::Doorbell;

#[derive(Default)]
pub(super) struct Probing {
    pub sensor: Sensor,
    is_on: bool,
}

impl Probing {
    pub fn deadline(&self) -> Option<Instant> {
        self.is_on.then(|| Instant(self.sensor.deadline() * 1000))
    }

    pub fn count_fault(&mut self, peer: NodeId, kind: &FaultKind) {
        use FaultKind::{NotMember, OtherProtocol, StampAhead, StateDiverges};
        // These do not count: a correct peer causes them while members change, or when the fault is this
        // node's own clock or state.
        if !matches!(kind, NotMember | OtherProtocol | StampAhead { .. } | StateDiverges { .. }) {
            self.sensor.count_violation(peer.0);
        }
    }
}

fn clocks(now: Instant, wall: Stamp) -> Now {
    Now { us: now.0 / 1000, clock_ms: wall.0 }
}

impl ReplicaAgent {
    /// Turns probing on or off. Called once per monitor period.
    pub(super) fn review_probing(&mut self) {
        self.probing.is_on = self.hosting.shard == 0 && self.hosting.directory.detection().wants_windows();
    }

    /// Ends the sensor's period if that is due. Returns how much was done.
    #[inline]
    pub(super) fn probe(&mut self, now: Instant, wall: Stamp) -> usize {
        let is_due = self.probing.deadline().is_some_and(|at| at <= now);
        if is_due {
            self.end_period(clocks(now, wall));
        }
        usize::from(is_due)
    }

    #[cold]
    fn end_period(&mut self, now: Now) {
        let mut peers = self.ports.membership.latest().membership.nodes();
        peers.remove(self.shard.origin().node);
        let (window, probe) = self.probing.sensor.tick(now, peers.0, self.linked.0);
        self.send_admin(peers, &Topic::Probe.wrap(&probe));
        let detection = self.hosting.directory.detection();
        if detection.adapt_windows.is_consumed() {
            detection.adapt_windows.push(window.clone());
        }
        detection.windows.push(window);
        detection.measured.ring();
    }

    /// Times the log's writes, unless durability is off and nothing waits for them.
    #[inline]
    pub(super) fn time_log(&mut self, now: Instant) {
        if !self.observed.is_volatile {
            self.probing.sensor.follow_log(now.0 / 1000, self.shard.handed().0, self.durable_seen);
        }
    }

    /// Sends a message of the admin thread to those of `to` that are linked.
    pub(super) fn send_admin(&mut self, to: NodeSet, body: &Body) {
        self.effects.outgoing.extend(to.and(self.linked).iter().map(|to| outgoing(to, body.clone())));
    }

    pub(super) fn receive_admin(&mut self, now: Instant, wall: Stamp, from: NodeId, body: &Body) {
        let Some((topic, payload)) = Topic::unwrap(body) else { return };
        match topic {
            // Native clients send these too, and they are not in `linked`.
            Topic::Subscriptions => self.receive_subscriptions(now, from, payload),
            _ if !self.linked.contains(from) => {}
            Topic::Leaders => self.receive_leaders(now, from, payload),
            Topic::Probe => {
                let answer = self.probing.sensor.receive(clocks(now, wall), from.0, payload);
                self.effects.outgoing.extend(answer.map(|answer| outgoing(from, Topic::Probe.wrap(&answer))));
            }
            _ => self.hosting.directory.detection().mail.deliver(from, topic, payload),
        }
    }
}

pub(super) fn outgoing(to: NodeId, body: Body) -> Outgoing {
    Outgoing { to, group: GROUP_ONE, message: forward::Message::Admin { body }.into() }
}
