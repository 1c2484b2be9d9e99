//! [`Mail`]: messages between the admin threads of members. Delivery is authenticated and unreliable.
//!
//! A message travels as `forward::Message::Admin`, whose body is one byte for the [`Topic`] and then the payload.

use crate::sync::bell::Bell;
use quorate_core::base::{Body, NodeId, lock};
use quorate_runtime::io::driver::Doorbell;
use std::sync::Mutex;

/// These messages share the priority queue with votes, so they must be small.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The limit is per sender and topic, so that one peer cannot displace the others' messages.
const WAITING_MAX: usize = 32;

/// The component that a message is for. The numbers are part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    /// Probes and their replies. The replica agent consumes them.
    Probe = 0,
    /// Scores and model updates.
    Detection = 1,
    /// The requests of healing in a zero-trust cluster, and their replies.
    Healing = 2,
    /// The console.
    Console = 3,
    /// Heartbeats that report which nodes reach each other.
    Split = 4,
    /// Measurements for adaptation, and the shares of the operator's signature on a protocol switch
    /// (`groups::permit`).
    Adapt = 5,
    /// The reports of the continuous backup.
    Backup = 6,
    /// The numbers of subscribers. The replica agent consumes them.
    Subscriptions = 7,
    /// A node's cluster port, and the partitions that it leads. The replica agent consumes them.
    Leaders = 8,
    /// Requests to sign objects of the continuous backup, and their replies.
    Signatures = 9,
}

impl Topic {
    const ALL: [Topic; 10] = [
        Topic::Probe,
        Topic::Detection,
        Topic::Healing,
        Topic::Console,
        Topic::Split,
        Topic::Adapt,
        Topic::Backup,
        Topic::Subscriptions,
        Topic::Leaders,
        Topic::Signatures,
    ];

    /// The body of a message with this payload.
    pub fn wrap(self, payload: &[u8]) -> Body {
        debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX);
        Body::new([&[self as u8], payload].concat().into())
    }

    /// The topic and the payload. `None` for an unknown topic, or a payload that is too long.
    pub fn unwrap(body: &Body) -> Option<(Topic, &[u8])> {
        let (topic, payload) = body.bytes().split_first()?;
        (payload.len() <= PAYLOAD_BYTES_MAX).then_some((*Topic::ALL.get(usize::from(*topic))?, payload))
    }
}

/// The received messages of each topic.
#[derive(Default)]
pub struct Mail {
    inboxes: [Inbox; Topic::ALL.len()],
}

#[derive(Default)]
struct Inbox {
    waiting: Mutex<Vec<(NodeId, Vec<u8>)>>,
    bell: Bell,
}

impl Mail {
    /// Removes the waiting messages of a topic, and returns them with their senders, oldest first.
    pub fn take(&self, topic: Topic) -> Vec<(NodeId, Vec<u8>)> {
        let inbox = &self.inboxes[topic as usize];
        std::mem::take(&mut *lock(&inbox.waiting))
    }

    /// Rings when a message of this topic arrives. Only one task may wait for it.
    pub fn bell(&self, topic: Topic) -> &Bell {
        &self.inboxes[topic as usize].bell
    }

    /// Queues a message. If too many from the same sender are waiting, the oldest of them is dropped.
    pub fn deliver(&self, from: NodeId, topic: Topic, payload: &[u8]) {
        let inbox = &self.inboxes[topic as usize];
        let mut waiting = lock(&inbox.waiting);
        let mut own = waiting.iter().enumerate().filter(|(_, (sender, _))| *sender == from);
        if let Some((oldest, _)) = own.next()
            && WAITING_MAX <= 1 + own.count()
        {
            waiting.remove(oldest);
        }
        waiting.push((from, payload.to_vec()));
        drop(waiting);
        inbox.bell.ring();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flooding_peer_displaces_only_its_own_messages() {
        let mail = Mail::default();
        mail.deliver(NodeId(2), Topic::Healing, b"kept");
        (0..100).for_each(|number| mail.deliver(NodeId(3), Topic::Healing, &[number]));
        assert_eq!(mail.take(Topic::Console), []);
        let taken = mail.take(Topic::Healing);
        assert_eq!((taken.len(), &taken[0]), (1 + WAITING_MAX, &(NodeId(2), b"kept".to_vec())));
        assert_eq!(taken[WAITING_MAX], (NodeId(3), vec![99]));
    }

    #[test]
    fn unknown_topics_and_long_payloads_are_ignored() {
        let body = Topic::Healing.wrap(b"x");
        assert_eq!(body.bytes()[..], [2, b'x']);
        assert_eq!(Topic::unwrap(&body), Some((Topic::Healing, &b"x"[..])));
        for bytes in [vec![], vec![255, 0], vec![1; PAYLOAD_BYTES_MAX + 2]] {
            assert_eq!(Topic::unwrap(&Body::new(bytes.into())), None);
        }
    }
}
