//! [`ReplySender`] sends this replica's replies to the *origins* of batches, the nodes and native clients
//! that submitted them. An origin compares the replies of several replicas.
//!
//! A node gets only digests, because it produces the replies itself. A native client gets the replies, long
//! ones from only f + 1 replicas. Delivery is unreliable: the latest digests are resent to a node after a
//! loss on its link, and a client's replies when it retries.
//!
//! In a group other than group 1, the nodes that are not members count as clients too. If such a group
//! tolerates only crashes, one reply is enough.
//!
//! An origin numbers its batches within a *lane* (request stream) and a *boot* (incarnation). A *fast read*
//! is a native client's read that bypasses the log.

use crate::groups::Group;
use bytes::Bytes;
use quorate_catalog::clients::sender_of;
use quorate_core::base::ring::Producer;
use quorate_core::base::{
    Body, Digest, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Origin, SharedCounter, SortedMap,
};
use quorate_core::limits::is_client;
use quorate_core::machine::Replies;
use quorate_core::machine::reply_cache::{CachedReply, WINDOW, is_cached};
use quorate_core::wire::forward::{Message, Reply};
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::members::Members;
use quorate_core::wire::reply_parts;
use quorate_front::native::{shorten_replies, shorten_replies_to};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Digests retained per node. This exceeds a front end's batches in flight. Each costs about 100 bytes.
const RETAINED_MAX: usize = 1024;

/// Every replica sends replies up to this size in full. Longer ones are sent by f + 1 replicas, and by all after a retry.
const WHOLE_BYTES_MAX: usize = 16 << 10;
/// The bytes of replies retained per request stream, not counting the newest. A client can request more than
/// a node has memory.
const RETAINED_BYTES_MAX: usize = 4 << 20;
/// The replies to one client that may wait for space in the ring. Further ones are dropped, and the client retries.
const PENDING_MAX: usize = 1024;
/// The same limit in bytes, which two replies may exceed.
const PENDING_BYTES_MAX: usize = 8 << 20;
/// The bytes of fast reads allowed per client and period. Fast reads delay all other work, so further reads
/// must go through the log, where clients get fair shares.
const FAST_READ_BYTES_MAX: usize = 16 << 20;
const FAST_READ_PERIOD: Duration = Duration::from_millis(100);

/// For each node, a counter that increases when a message to it may have been lost.
pub(super) type Losses = Arc<SortedMap<NodeId, SharedCounter>>;

/// Another node that waits for reply digests.
struct Peer {
    id: NodeId,
    /// Its entry in [`Losses`]. `lost_seen` is the last observed value.
    lost: SharedCounter,
    lost_seen: u64,
    /// The latest digests, which are resent after a loss.
    retained: VecDeque<Reply>,
    /// How many of `retained` have been sent.
    sent: usize,
}

/// A native client.
#[derive(Default)]
struct Client {
    /// The latest replies of each request stream, and their total bytes. Invariant: they are of one
    /// incarnation, in ascending order.
    last: SortedMap<u8, (VecDeque<Reply>, usize)>,
    /// The replies that wait for space in the ring.
    pending: VecDeque<Reply>,
    /// The cost of its fast reads since `period_start`.
    fast_read_bytes: usize,
    period_start: Instant,
}

fn bytes(replies: &VecDeque<Reply>) -> usize {
    replies.iter().map(|reply| reply.body.len()).sum()
}

impl Client {
    fn retain(&mut self, reply: &Reply) {
        let (retained, bytes) = self.last.entry(reply.lane).or_default();
        while let Some(oldest) = retained.front()
            && (oldest.boot != reply.boot || WINDOW <= retained.len() || RETAINED_BYTES_MAX < *bytes)
        {
            *bytes -= oldest.body.len();
            retained.pop_front();
        }
        *bytes += reply.body.len();
        retained.push_back(reply.clone());
    }
    fn enqueue(&mut self, reply: Reply) {
        // One very long pending reply does not count against the limit, so that resending it does not cause
        // the next reply to be dropped.
        let is_long = |it: &Reply| PENDING_BYTES_MAX < it.body.len();
        let exempt = || self.pending.iter().find(|it| is_long(it)).map_or(0, |it| it.body.len());
        let bytes = bytes(&self.pending);
        if self.pending.len() < PENDING_MAX
            && (bytes <= PENDING_BYTES_MAX || bytes - exempt() <= PENDING_BYTES_MAX)
        {
            self.pending.push_back(reply);
        }
    }
}

/// Sends the replies of one group's replica to other nodes and to native clients.
pub struct ReplySender {
    out: Producer<Outgoing>,
    replies: GroupReplies,
}

/// The part of a [`ReplySender`] that belongs to one group. It allocates nothing until there is a reply.
pub(super) struct GroupReplies {
    group: GroupId,
    /// Whether a client needs equal replies from several replicas.
    is_byzantine: bool,
    /// The leader, as published by the replica.
    leader: SharedCounter,
    me: NodeId,
    /// The initial members of the group.
    first: NodeSet,
    /// The epoch of the applied state. `members` are its members.
    epoch: u64,
    members: NodeSet,
    /// The nodes that wait for digests, if any do.
    losses: Option<Losses>,
    /// The nodes in `losses` that have been sent a reply. Invariant: sorted by id.
    peers: Vec<Peer>,
    /// The clients that this replica has replied to.
    clients: SortedMap<NodeId, Client>,
}

impl ReplySender {
    /// A sender for replica `me` of a group with these initial members. Each peer comes with the counter of losses on its link.
    pub fn new(
        group: GroupId,
        out: Producer<Outgoing>,
        leader: SharedCounter,
        (me, first): (NodeId, NodeSet),
        peers: impl Iterator<Item = (NodeId, SharedCounter)>,
    ) -> ReplySender {
        let losses = Some(Arc::new(peers.collect()));
        ReplySender { out, replies: GroupReplies::new(group, leader, (me, first), losses) }
    }
    /// Adopts the membership of the applied state. Later replies carry its epoch.
    pub fn heed(&mut self, members: &Members) {
        self.replies.follow(members);
    }
    /// Whether that node or client waits for this replica's replies.
    #[cfg(test)]
    pub(crate) fn is_owed(&mut self, node: NodeId) -> bool {
        self.replies.is_owed(node)
    }
    /// Queues the concatenated replies to a batch.
    pub fn replied(&mut self, origin: Origin, sequence: u64, replies: Bytes) {
        self.replies.replied(origin, sequence, &[], replies);
    }
    /// Whether the client's budget allows another fast read.
    #[cfg(test)]
    pub(crate) fn may_ask(&mut self, client: NodeId, now: Instant) -> bool {
        self.replies.may_ask(client, now)
    }
    /// Queues the replies to a fast read.
    pub fn answered(&mut self, origin: Origin, id: u64, replies: Replies) {
        self.replies.answered(origin, id, replies);
    }
    /// Resends the full reply to a batch that a client has retried. `cached` is from the replicated reply cache.
    pub fn again(&mut self, origin: Origin, sequence: u64, cached: Option<&CachedReply>) {
        self.replies.again(origin, sequence, cached);
    }
    /// Sends queued replies while the ring has space, and returns how many.
    pub fn say(&mut self) -> usize {
        self.replies.send(&mut self.out).0
    }
}

impl GroupReplies {
    fn new(
        group: GroupId,
        leader: SharedCounter,
        (me, first): (NodeId, NodeSet),
        losses: Option<Losses>,
    ) -> GroupReplies {
        let (peers, clients) = (Vec::new(), SortedMap::new());
        GroupReplies {
            group,
            is_byzantine: true,
            leader,
            me,
            first,
            epoch: 0,
            members: first,
            losses,
            peers,
            clients,
        }
    }
    /// The replies of node `me` in `group`.
    pub fn of(group: &Group, me: NodeId, losses: &Losses) -> GroupReplies {
        let is_byzantine = group.class.protocol.capabilities().is_byzantine();
        let (leader, losses) = (group.status.leader.clone(), group.verifies().then(|| losses.clone()));
        let replies = GroupReplies::new(group.id, leader, (me, group.class.members), losses);
        GroupReplies { is_byzantine, ..replies }
    }
    /// Takes the settings for the group's next protocol. The replies stay, for the clients that retry across
    /// the switch.
    pub fn continue_as(&mut self, next: GroupReplies) {
        let previous = std::mem::replace(self, next);
        self.peers = previous.peers;
        self.clients = previous.clients;
    }
    /// Whether a loss on a link would cause digests to be sent again.
    pub fn has_digests(&self) -> bool {
        !self.peers.is_empty()
    }
    /// Frees the replies that are retained for nodes, which have all stopped waiting. Native clients choose their own timeouts.
    pub fn forget(&mut self) {
        self.peers = Vec::new();
        if self.group != GROUP_ONE {
            self.clients.clear();
        }
    }
    pub fn follow(&mut self, members: &Members) {
        if self.epoch != members.epoch() {
            self.epoch = members.epoch();
            self.members = members.now().map_or(self.first, |(_, membership)| membership.nodes());
        }
    }
    /// Whether this replica is one of the f + 1 that send a long reply in full. The role rotates, and the
    /// members agree on it because they all apply a batch in the same epoch.
    fn sends_in_full(&self, lane: u8, sequence: u64) -> bool {
        if !self.is_byzantine {
            return true;
        }
        let count = self.members.len().max(1);
        let turn = (sequence.wrapping_add(lane.into()) % count as u64) as usize;
        let position = self.members.iter().position(|member| member == self.me);
        position.is_some_and(|position| (position + count - turn) % count <= (count - 1) / 3)
    }
    /// Whether this replica counts a batch in the health statistics. A node counts its own clients' commands.
    /// One replica counts a native client's: the leader or, without one, each member in rotation.
    pub fn counts(&self, origin: Origin, sequence: u64) -> bool {
        let counter = match NodeId(self.leader.get() as u8) {
            NodeId(0) => self.members.iter().nth((sequence % self.members.len().max(1) as u64) as usize),
            leader => Some(leader),
        };
        counter == Some(self.me) && is_client(sender_of(self.group, origin.node))
    }
    fn client(&mut self, client: NodeId) -> Option<&mut Client> {
        // Only authenticated clients get this far, which bounds the map.
        is_client(client).then(|| self.clients.entry(client).or_default())
    }
    fn find(&mut self, node: NodeId) -> Option<&mut Peer> {
        let at = match self.peers.binary_search_by_key(&node, |peer| peer.id) {
            Ok(at) => at,
            Err(at) => {
                let lost = self.losses.as_ref()?.get(&node)?.clone();
                let peer = Peer { id: node, lost_seen: lost.get(), lost, retained: VecDeque::new(), sent: 0 };
                self.peers.insert(at, peer);
                at
            }
        };
        Some(&mut self.peers[at])
    }
    /// Whether that node or client waits for this replica's replies.
    pub fn is_owed(&self, node: NodeId) -> bool {
        is_client(node) || self.losses.as_ref().is_some_and(|losses| losses.contains_key(&node))
    }
    /// Queues the replies to `batch` for its origin: in full or as a digest for a client, and as a digest for
    /// a member.
    pub fn replied(&mut self, origin: Origin, sequence: u64, batch: &[u8], replies: Bytes) {
        let leader = NodeId(self.leader.get() as u8);
        let Origin { boot, lane, .. } = origin;
        let (epoch, sends_in_full) = (self.epoch, self.sends_in_full(lane, sequence));
        let leaves_it_to_leader = !self.is_byzantine && leader != self.me && leader != NodeId(0);
        if let Some(client) = self.client(origin.node) {
            let replies = if reply_parts::BYTES_MAX < replies.len() {
                shorten_replies_to(batch, &replies, reply_parts::BYTES_MAX).into()
            } else {
                replies
            };
            let body = Body::new(replies);
            let digest = body.hash();
            let mut reply = Reply { boot, lane, sequence, leader, epoch, digest, body };
            if is_cached(origin) {
                client.retain(&reply);
            }
            if leaves_it_to_leader {
                return;
            }
            if WHOLE_BYTES_MAX < reply.body.len() && !sends_in_full {
                reply.body = Body::EMPTY;
            }
            return client.enqueue(reply);
        }
        let Some(peer) = self.find(origin.node) else { return };
        let digest = Digest::of(&replies);
        if peer.retained.len() == RETAINED_MAX {
            peer.retained.pop_front();
            peer.sent = peer.sent.saturating_sub(1);
        }
        peer.retained.push_back(Reply { boot, lane, sequence, leader, epoch, digest, body: Body::EMPTY });
    }
    /// Whether the client's budget allows another fast read.
    pub fn may_ask(&mut self, client: NodeId, now: Instant) -> bool {
        let Some(client) = self.client(client) else { return false };
        if FAST_READ_PERIOD <= now.since(client.period_start) {
            (client.fast_read_bytes, client.period_start) = (0, now);
        }
        client.fast_read_bytes < FAST_READ_BYTES_MAX
    }
    /// Queues the replies to a fast read. They are not retained, because the client can read again.
    pub fn answered(&mut self, origin: Origin, id: u64, mut replies: Replies) {
        let (leader, epoch) = (NodeId(self.leader.get() as u8), self.epoch);
        let Origin { boot, lane, .. } = origin;
        let sends_in_full = self.sends_in_full(lane, id);
        if reply_parts::BYTES_MAX < replies.bytes.len() {
            replies.bytes = shorten_replies(&replies.bytes, reply_parts::BYTES_MAX);
        }
        let Some(client) = self.client(origin.node) else { return };
        client.fast_read_bytes += replies.spent;
        let digest = Digest::of(&replies.bytes);
        let whole = replies.bytes.len() <= WHOLE_BYTES_MAX || sends_in_full;
        let body = if whole { Body::new(replies.bytes.into()) } else { Body::EMPTY };
        client.enqueue(Reply { boot, lane, sequence: id, leader, epoch, digest, body });
    }
    /// Answers a fast read with a digest that no other replica sends, so that the client quickly falls back
    /// to an ordered read.
    pub fn abstain(&mut self, Origin { node, boot, lane }: Origin, id: u64) {
        let (leader, epoch, digest) = (NodeId(self.leader.get() as u8), self.epoch, Digest::of(&[self.me.0]));
        if let Some(client) = self.client(node) {
            client.enqueue(Reply { boot, lane, sequence: id, leader, epoch, digest, body: Body::EMPTY });
        }
    }
    /// Resends the full reply to a batch that a client has retried. `cached` is from the replicated reply cache, which is the only source
    /// after a snapshot was restored.
    pub fn again(&mut self, origin: Origin, sequence: u64, cached: Option<&CachedReply>) {
        let (leader, epoch) = (NodeId(self.leader.get() as u8), self.epoch);
        let Some(client) = self.client(origin.node) else { return };
        let Origin { boot, lane, .. } = origin;
        let last = client.last.get(&lane).into_iter().flat_map(|(retained, _)| retained);
        let found = last.rev().find(|reply| (reply.boot, reply.sequence) == (boot, sequence)).cloned();
        let from_cache = |retained: &CachedReply| {
            let body = Body::new(retained.replies.clone().unwrap_or_default());
            Reply { boot, lane, sequence, leader, epoch, digest: retained.digest, body }
        };
        if let Some(reply) = found.or_else(|| cached.map(from_cache)) {
            client.enqueue(Reply { leader, epoch, ..reply });
        }
    }
    /// Sends queued replies while the ring has space. Returns how many it sent and whether the queues are now
    /// empty.
    pub fn send(&mut self, out: &mut Producer<Outgoing>) -> (usize, bool) {
        let mut count = 0;
        for (id, client) in &mut self.clients {
            let to = sender_of(self.group, *id);
            while let Some(reply) = client.pending.pop_front() {
                let message = Message::Replied(reply.clone()).into();
                if out.push(Outgoing { to, group: self.group, message }).is_err() {
                    client.pending.push_front(reply);
                    return (count, false);
                }
                count += 1;
            }
        }
        for peer in &mut self.peers {
            let lost = peer.lost.get();
            if peer.lost_seen != lost {
                (peer.lost_seen, peer.sent) = (lost, 0);
            }
            while let Some(reply) = peer.retained.get(peer.sent) {
                let message = Message::Replied(reply.clone()).into();
                if out.push(Outgoing { to: peer.id, group: self.group, message }).is_err() {
                    return (count, false);
                }
                peer.sent += 1;
                count += 1;
            }
        }
        (count, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;
    use quorate_core::base::ring::{Consumer, ring};
    use quorate_core::wire;

    const PEER: NodeId = NodeId(2);

    const CLIENT: NodeId = NodeId(64);

    /// Replica `me` in a group of four.
    fn first(me: u8) -> (NodeId, NodeSet) {
        (NodeId(me), (1..=4).map(NodeId).collect())
    }
    fn ok() -> Bytes {
        Bytes::from_static(b"+OK\r\n")
    }
    fn origin(node: NodeId) -> Origin {
        Origin { node, lane: 0, boot: 7 }
    }
    fn sent(out: &mut Consumer<Outgoing>) -> Vec<u64> {
        let sequence = |outgoing: Outgoing| match outgoing.message {
            wire::Message::Forward(Message::Replied(reply)) => {
                assert_eq!((outgoing.to, reply.boot, reply.digest), (PEER, 7, Digest::of(b"+OK\r\n")));
                reply.sequence
            }
            other => panic!("only replies are sent: {other:?}"),
        };
        std::iter::from_fn(|| out.pop()).map(sequence).collect()
    }

    #[test]
    fn digests_are_sent_once_and_again_after_a_loss_and_a_full_ring_loses_none() {
        let (lost, (to_seal, mut out)) = (SharedCounter::default(), ring(2));
        let mut sender = ReplySender::new(
            GROUP_ONE,
            to_seal,
            SharedCounter::new(3),
            first(1),
            [(PEER, lost.clone())].into_iter(),
        );
        assert!(sender.is_owed(PEER) && !sender.is_owed(NodeId(1)));
        sender.replied(origin(NodeId(1)), 9, ok());
        (1..=3).for_each(|sequence| sender.replied(origin(PEER), sequence, ok()));
        assert_eq!((sender.say(), sent(&mut out)), (2, vec![1, 2]));
        assert_eq!((sender.say(), sent(&mut out)), (1, vec![3]));
        assert_eq!(sender.say(), 0);
        lost.add(1);
        assert_eq!((sender.say(), sent(&mut out)), (2, vec![1, 2]));
        assert_eq!((sender.say(), sent(&mut out)), (1, vec![3]));
    }

    #[test]
    fn an_unreachable_node_uses_bounded_memory() {
        let (to_seal, _out) = ring(1);
        let mut sender = ReplySender::new(
            GROUP_ONE,
            to_seal,
            SharedCounter::default(),
            first(1),
            [(PEER, SharedCounter::default())].into_iter(),
        );
        (1..=3 * RETAINED_MAX as u64).for_each(|sequence| sender.replied(origin(PEER), sequence, ok()));
        assert_eq!(sender.replies.peers[0].retained.len(), RETAINED_MAX);
    }

    /// The sequence number and reply length of each message to the client.
    fn sent_to_client(out: &mut Consumer<Outgoing>) -> Vec<(u64, usize)> {
        let one = |outgoing: Outgoing| match outgoing.message {
            wire::Message::Forward(Message::Replied(reply)) => {
                assert_eq!((outgoing.to, reply.leader), (CLIENT, NodeId(2)));
                (reply.sequence, reply.body.len())
            }
            other => panic!("only replies are sent: {other:?}"),
        };
        std::iter::from_fn(|| out.pop()).map(one).collect()
    }

    #[test]
    fn a_client_that_does_not_read_its_replies_uses_bounded_memory() {
        let (to_seal, _out) = ring(1);
        let mut sender =
            ReplySender::new(GROUP_ONE, to_seal, SharedCounter::new(2), first(2), [].into_iter());
        let long = || Bytes::from(vec![b'x'; RETAINED_BYTES_MAX / 2]);
        for sequence in 1..=20 {
            for lane in 0..=u8::MAX {
                sender.replied(Origin { lane, ..origin(CLIENT) }, sequence, long());
            }
            sender.say();
        }
        let client = &sender.replies.clients[&CLIENT];
        let retained: usize = client.last.values().map(|(retained, _)| bytes(retained)).sum();
        assert!(retained <= 2 * (RETAINED_BYTES_MAX + long().len()), "{retained}");
        assert!(bytes(&client.pending) <= PENDING_BYTES_MAX + long().len());
    }

    #[test]
    fn a_client_with_many_fast_reads_has_to_order_the_rest() {
        let (to_seal, _out) = ring(1);
        let mut sender =
            ReplySender::new(GROUP_ONE, to_seal, SharedCounter::new(2), first(2), [].into_iter());
        let now = Instant(1);
        assert!(!sender.may_ask(PEER, now), "a member has a store of its own");
        for _ in 0..4 {
            assert!(sender.may_ask(CLIENT, now));
            let replies = Replies { spent: FAST_READ_BYTES_MAX / 4, ..Replies::default() };
            sender.answered(origin(CLIENT), 1, replies);
        }
        assert!(!sender.may_ask(CLIENT, now) && sender.may_ask(CLIENT, now.after(FAST_READ_PERIOD)));
    }

    #[test]
    fn a_client_gets_short_replies_from_all_long_ones_from_two_of_four_and_each_again_when_it_asks() {
        let (to_seal, mut out) = ring(64);
        let mut sender =
            ReplySender::new(GROUP_ONE, to_seal, SharedCounter::new(2), first(2), [].into_iter());
        let long = || Bytes::from(vec![b'x'; WHOLE_BYTES_MAX + 1]);
        sender.replied(origin(CLIENT), 1, ok());
        (4..=6).for_each(|sequence| sender.replied(origin(CLIENT), sequence, long()));
        sender.say();
        let whole = WHOLE_BYTES_MAX + 1;
        assert_eq!(sent_to_client(&mut out), [(1, 5), (4, whole), (5, whole), (6, 0)]);
        sender.again(origin(CLIENT), 6, None);
        sender.again(origin(CLIENT), 7, None);
        sender.again(Origin { boot: 8, ..origin(CLIENT) }, 5, None);
        sender.say();
        assert_eq!(sent_to_client(&mut out), [(6, whole)], "nothing else was replied in that incarnation");
        (10..10 + WINDOW as u64).for_each(|sequence| sender.replied(origin(CLIENT), sequence, ok()));
        sender.say();
        sent_to_client(&mut out);
        sender.again(origin(CLIENT), 6, None);
        sender.again(origin(CLIENT), 10, None);
        sender.say();
        assert_eq!(sent_to_client(&mut out), [(10, 5)], "the window has gone past the other");
        let retained = CachedReply { digest: Digest::of(b"+OK\r\n"), replies: Some(ok()) };
        sender.again(origin(CLIENT), 6, Some(&retained));
        sender.again(origin(CLIENT), 7, Some(&CachedReply { replies: None, ..retained }));
        sender.say();
        assert_eq!(sent_to_client(&mut out), [(6, 5), (7, 0)], "the state knows it");
    }

    #[test]
    fn the_senders_of_a_long_reply_follow_the_membership_and_each_reply_names_its_epoch() {
        use quorate_core::crypto::{ClusterId, VerifyingKey};
        use quorate_core::wire::members::{Member, Membership, ReconfigRequest};
        let members = [2, 5, 6].map(|id| Member::modelled(NodeId(id), VerifyingKey([id; 32])));
        let membership = Membership {
            epoch: 1,
            retired: [1, 3, 4].map(NodeId).into_iter().collect(),
            wide_ids: Vec::new(),
            members: members.into(),
            ..Membership::default()
        };
        let reconfig =
            ReconfigRequest { cluster: ClusterId([7; 16]), window: 4, checkpoint_every: 4, membership };
        let (to_seal, mut out) = ring(64);
        let mut sender =
            ReplySender::new(GROUP_ONE, to_seal, SharedCounter::new(2), first(2), [].into_iter());
        let mut state = Members::default();
        let mut sent = |sender: &mut ReplySender, state: &Members, sequences: std::ops::Range<u64>| {
            sender.heed(state);
            let long = || Bytes::from(vec![b'x'; WHOLE_BYTES_MAX + 1]);
            sequences.for_each(|sequence| sender.replied(origin(CLIENT), sequence, long()));
            sender.say();
            let one = |outgoing: Outgoing| match outgoing.message {
                wire::Message::Forward(Message::Replied(reply)) => (reply.epoch, !reply.body.is_empty()),
                other => panic!("only replies are sent: {other:?}"),
            };
            std::iter::from_fn(|| out.pop()).map(one).collect::<Vec<_>>()
        };
        assert_eq!(sent(&mut sender, &state, 4..8), [true, true, false, false].map(|whole| (0, whole)));
        assert!(state.reconfigure(quorate_core::base::Slot(1), &reconfig.encode()));
        assert_eq!(sent(&mut sender, &state, 8..9), [(0, true)], "it is not in force yet");
        state.reach(quorate_core::base::Slot(8));
        assert_eq!(sent(&mut sender, &state, 9..12), [true, false, false].map(|whole| (1, whole)));
        sender.again(origin(CLIENT), 5, None);
        assert_eq!(sent(&mut sender, &state, 0..0), [(1, true)], "its state is of this epoch");
    }
}
