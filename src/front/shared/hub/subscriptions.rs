//! The [`Hub`]'s numbers of subscribers: those of this node, and through `peers` those of the cluster.

use super::{Hub, Interests, Topic};
use crate::shared::announcements::is_event_channel;
use bytes::Bytes;
use quorate_core::base::{Instant, NodeId, SharedCounter, SortedMap};
use quorate_resp::glob::Pattern;
use quorate_runtime::io::driver::Doorbell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// `PUBLISH` counts no further pattern after this many steps of matching, because all shards wait for it.
const COUNTING_STEPS_MAX: usize = 1 << 24;

/// The number of subscribers of each name, by `Topic`.
pub(crate) type Counts = [SortedMap<Bytes, usize>; 3];

/// Connects the front ends with the *carrier*, the agent that sends and receives the messages of `peers`.
#[derive(Default)]
pub(super) struct Sharing {
    carrier: OnceLock<Arc<dyn Doorbell>>,
    /// Whether the carrier has work.
    is_due: AtomicBool,
    /// The version of this node's subscriptions that the peers have.
    version: SharedCounter,
}

impl Interests {
    /// The subscribers of each reachable node, this one included.
    pub fn of_cluster(&self) -> impl Iterator<Item = &Counts> + Clone {
        std::iter::once(&self.subscribed).chain(self.peers.counts())
    }
    /// The subscribers of one name on those nodes.
    pub fn subscribers(&self, topic: Topic, name: &[u8]) -> usize {
        self.of_cluster().filter_map(|counts| counts[topic as usize].get(name)).sum()
    }
}

impl Hub {
    /// Records that a connection of this node begins or ends a subscription.
    pub(crate) fn count_subscriber(&self, topic: Topic, name: Bytes, is_added: bool) {
        let interests = &mut *self.interests();
        interests.peers.note_change(topic, &name);
        let counts = &mut interests.subscribed[topic as usize];
        match counts.get_mut(&name) {
            Some(count) if is_added => *count += 1,
            None if is_added => drop(counts.insert(name, 1)),
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&name)),
        }
        if interests.peers.version().is_some() && !self.0.sharing.is_due.swap(true, Ordering::AcqRel) {
            self.0.sharing.carrier.get().into_iter().for_each(|carrier| carrier.ring());
        }
    }

    /// If peers have yet to learn of a change: a shared counter, and the value that it reaches once they
    /// have.
    pub(crate) fn unshared_changes(&self) -> Option<(SharedCounter, u64)> {
        let shared = &self.0.sharing.version;
        let version = self.interests().peers.version().filter(|version| shared.get() < *version)?;
        Some((shared.clone(), version))
    }

    /// How many subscriptions of the reachable nodes a message to `channel` matches, and the steps that counting them took.
    pub(crate) fn receivers(&self, topic: Topic, channel: &[u8]) -> (usize, usize) {
        if topic == Topic::Channel && is_event_channel(channel) {
            return (0, 0);
        }
        let interests = self.interests();
        let (mut receivers, mut steps) = (interests.subscribers(topic, channel), 0);
        for (name, count) in interests.of_cluster().flat_map(|counts| &counts[Topic::Pattern as usize]) {
            if topic != Topic::Channel || COUNTING_STEPS_MAX <= steps {
                break;
            }
            let pattern = Pattern::new(name);
            receivers += if pattern.matches(channel) { *count } else { 0 };
            steps += 1 + pattern.steps();
        }
        (receivers, steps)
    }

    /// Sets the doorbell of the agent that calls [`Hub::share_subscriptions`].
    pub fn set_carrier(&self, doorbell: Arc<dyn Doorbell>) {
        self.0.sharing.carrier.get_or_init(|| doorbell);
    }
    /// Whether [`Hub::share_subscriptions`] is due before its deadline.
    #[inline]
    pub fn has_subscription_news(&self) -> bool {
        self.0.sharing.is_due.load(Ordering::Acquire)
    }
    /// Sets the nodes and native clients with which subscriptions are shared.
    pub fn set_subscription_peers(&self, linked: &[NodeId]) {
        self.interests().peers.set_linked(linked);
        self.0.sharing.is_due.store(true, Ordering::Release);
    }
    /// Takes a peer's message about subscriptions, and returns the reply.
    pub fn receive_subscriptions(&self, now: Instant, from: NodeId, payload: &[u8]) -> Option<Vec<u8>> {
        self.0.sharing.is_due.store(true, Ordering::Release);
        self.interests().peers.receive(now, from, payload)
    }
    /// Sends the messages that are due, and returns when to call it again.
    pub fn share_subscriptions(&self, now: Instant, send: impl FnMut(NodeId, Vec<u8>)) -> Option<Instant> {
        let Interests { peers, subscribed, .. } = &mut *self.interests();
        self.0.sharing.is_due.store(false, Ordering::Release);
        let version = peers.poll(now, subscribed, send);
        if self.0.sharing.version.get() < version {
            self.0.sharing.version.set(version);
            (0..self.0.inboxes.len()).for_each(|shard| self.ring(shard as u8));
        }
        peers.deadline(now, subscribed)
    }
}
