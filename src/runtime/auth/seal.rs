//! [`Seal`]: the agent that packs ("seals") the replica's outgoing messages into authenticated frames, and hands them to the network's sender. An *agent* is a pipeline stage, which does a bounded amount of work in each *turn*. This one makes one frame per turn for each peer and priority (urgent or bulk). A *link* is one connection to a peer.
//!
//! This is the only place where messages for a peer are dropped. After it, every frame is numbered, and a gap
//! would close the link. So it bounds the queue for each peer (`queue_bytes_max`), which is the bytes sealed
//! minus the bytes sent. After a drop, the peer's shared counter `lost` is incremented as soon as half of the
//! queue is free again. Reporting it earlier would only make the replica refill the queue.
//!
//! The groups of a shard share the queue by a dynamic threshold (Choudhury and Hahne, 1998): the less a group
//! has waiting, the further it may exceed the limit, by up to a quarter. A group that fills the queue alone
//! stops at the limit, and leaves space for the others.
//!
//! A reply that exceeds a frame is *held* outside the queue, and enters it in parts as the link drains.

use super::PEERS_MAX;
use super::shares::Shares;
use crate::io::{Agent, Driver};
use crate::meter::{Metered, Report};
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId};
use quorate_core::limits::{BATCH_REPLIES_MAX, FORWARDED_REPLIES_MAX, is_client};
use quorate_core::wire::Message;
use quorate_core::wire::envelope::SharedBodies;
use quorate_core::wire::forward::{Message::Replied, Reply};
use quorate_core::wire::frame::Priority;
use quorate_core::wire::hop::{LinkId, Outgoing, PeerCounters, SealLink, SealedFrame};
use quorate_core::wire::reply_parts::{PART_BYTES, part};
use quorate_core::wire::sealer::{NotTaken, Sealer};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum number of messages that one turn takes.
const TURN_MESSAGES_MAX: usize = 1024;
/// The bytes that urgent messages may use beyond the queue's limit, so that bulk data cannot starve
/// heartbeats and votes.
const URGENT_BYTES_MORE: u64 = 64 << 10;
/// The limits on the number and bytes of the replies that are held outside a link's queue. One reply may
/// exceed the byte limit.
const HELD_MAX: usize = 1024;
const HELD_BYTES_MAX: usize = 2 * BATCH_REPLIES_MAX;
/// Held replies enter the queue while it has fewer bytes than this, and less than a quarter of its limit.
const HELD_WINDOW_BYTES: usize = 8 * PART_BYTES;
/// How often to poll while replies are held. A sender on another CPU core does not wake this agent when the
/// queue drains.
const HELD_POLL: Duration = Duration::from_millis(1);

/// The agent's settings.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// The maximum bytes that wait for one peer. Costs that much memory for each slow peer.
    pub queue_bytes_max: usize,
    /// A link that has been idle for this long gets a keep-alive frame. A peer that receives nothing for
    /// several such intervals closes the link.
    pub keep_alive: Duration,
}

/// When the keys of a link are renewed. Each direction and priority counts separately.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// The maximum age of the keys. On an idle link it is checked with each keep-alive.
    pub after: Duration,
    /// The maximum bytes that they may protect.
    pub bytes: u64,
}

/// The agent that packs outgoing messages into authenticated frames.
pub struct Seal {
    settings: Settings,
    /// The messages from the replica, and those from the store.
    outgoing: [Consumer<Outgoing>; 2],
    links: Consumer<SealLink>,
    out: Producer<SealedFrame>,
    /// The shared counters that carry feedback about each possible peer.
    peer_counters: BTreeMap<NodeId, PeerCounters>,
    /// The peers that have or had a link, in ascending order of id.
    peers: Vec<Peer>,
    /// Each peer's index in `peers`, by id.
    indexes: [Option<u8>; PEERS_MAX],
    /// Something is waiting for space, so the next turn has work even without new input.
    unfinished: bool,
    /// Whether some link may hold replies.
    has_held: bool,
    /// When the next keep-alive is due, or an earlier time.
    due: Option<Instant>,
    counters: Counters,
    /// The bodies that were last encrypted in this turn, for reuse in the frames to other peers.
    shared: SharedBodies,
    renewal: Renewal,
}

struct Peer {
    id: NodeId,
    peer_counters: PeerCounters,
    link: Option<Link>,
    /// Bytes handed to the sender, over all links. Invariant: at least `peer_counters.left`, the bytes that
    /// the sender has sent or discarded.
    sealed_bytes: u64,
    /// A message was dropped since `lost` was last incremented.
    dropping: bool,
    /// Each group's part of the queued bytes. `None` while only group 1 has sent to this peer.
    shares: Option<Shares>,
    /// How often keys were renewed, over all links and priorities.
    renewals: u64,
}

struct Link {
    id: LinkId,
    sealer: Sealer,
    /// When the last frame was sealed.
    last_sealed_at: Instant,
    /// The remaining lifetime of each priority's keys.
    budgets: [KeyBudget; 2],
    renewal: Renewal,
    /// Long replies and the later replies of their groups, each with the number of its bytes that have been
    /// queued.
    held: VecDeque<(GroupId, Reply, usize)>,
}

#[derive(Clone, Copy)]
struct KeyBudget {
    until: Instant,
    bytes: u64,
}

impl Renewal {
    const DEFAULT: Renewal = Renewal { after: Duration::from_secs(3600), bytes: 16 << 30 };

    fn budget(self, now: Instant) -> KeyBudget {
        KeyBudget { until: now.after(self.after), bytes: self.bytes }
    }
}

/// The agent's statistics.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Frames sealed.
    pub frames: u64,
    /// The total size of those frames, in bytes.
    pub bytes: u64,
    /// Messages in them.
    pub messages: u64,
    /// Messages for a peer without a link.
    pub unlinked: u64,
    /// Messages dropped because too much waited for their peer.
    pub overflowed: u64,
    /// Messages that fit in no frame.
    pub too_large: u64,
}

impl Seal {
    /// Creates the agent that connects the replica and the store to the network's sender.
    pub fn new(
        settings: Settings,
        outgoing: [Consumer<Outgoing>; 2],
        links: Consumer<SealLink>,
        out: Producer<SealedFrame>,
        peer_counters: BTreeMap<NodeId, PeerCounters>,
    ) -> Seal {
        let (indexes, peers) = ([None; PEERS_MAX], Vec::new());
        let (unfinished, counters) = (false, Counters::default());
        let renewal = Renewal::DEFAULT;
        Seal {
            settings,
            outgoing,
            links,
            out,
            peer_counters,
            peers,
            indexes,
            unfinished,
            has_held: false,
            due: None,
            shared: SharedBodies::default(),
            counters,
            renewal,
        }
    }
    /// Sets when the keys of links are renewed.
    #[must_use]
    pub fn renewing(self, renewal: Renewal) -> Seal {
        Seal { renewal, ..self }
    }
    pub fn counters(&self) -> Counters {
        self.counters
    }
    /// Does one bounded turn of work and returns how much was done.
    pub(crate) fn turn(&mut self, now: Instant) -> usize {
        let mut done = self.take_links(now);
        for _ in 0..TURN_MESSAGES_MAX {
            let [replica, store] = &mut self.outgoing;
            let Some(outgoing) = replica.pop().or_else(|| store.pop()) else { break };
            done += 1;
            match &outgoing.message {
                Message::Forward(Replied(reply)) if self.hold(&outgoing, reply) => {}
                _ => self.take(now, &outgoing),
            }
        }
        if self.has_held {
            done += self.release(now);
        }
        let due = self.due.is_some_and(|due| due <= now);
        if 0 < done || due || self.unfinished {
            done += self.hand_over(now);
            self.shared = SharedBodies::default();
        }
        done
    }

    fn take_links(&mut self, now: Instant) -> usize {
        let mut done = 0;
        while let Some(change) = self.links.pop() {
            done += 1;
            let (SealLink::Up { peer, .. } | SealLink::Down { peer, .. }) = &change;
            let Some(index) = self.index_of(*peer) else { continue };
            let peer = &mut self.peers[index];
            match change {
                SealLink::Up { link, keys, .. } => {
                    let mut sealer = Sealer::new(self.settings.node, keys);
                    sealer.allow(peer.id);
                    let (renewal, budgets) = (self.renewal, [self.renewal.budget(now); 2]);
                    peer.link = Some(Link {
                        id: link,
                        sealer,
                        last_sealed_at: now,
                        budgets,
                        renewal,
                        held: VecDeque::new(),
                    });
                    self.due = Some(now);
                }
                SealLink::Down { link, .. } => {
                    if peer.link.as_ref().is_some_and(|known| known.id == link) {
                        peer.link = None;
                    }
                }
            }
        }
        done
    }

    /// Returns a peer's index in `peers`, adding it if necessary, because members can join while this node
    /// runs.
    fn index_of(&mut self, id: NodeId) -> Option<usize> {
        if let Some(index) = self.indexes[usize::from(id.0)] {
            return Some(index.into());
        }
        let peer_counters = self.peer_counters.get(&id)?.clone();
        let index = self.peers.partition_point(|peer| peer.id < id);
        self.peers.insert(
            index,
            Peer {
                id,
                peer_counters,
                link: None,
                sealed_bytes: 0,
                dropping: false,
                shares: None,
                renewals: 0,
            },
        );
        for (index, peer) in self.peers.iter().enumerate() {
            self.indexes[usize::from(peer.id.0)] = Some(index as u8);
        }
        Some(index)
    }

    /// Holds a reply that must be sent in parts, or that must not overtake such a reply, because the receiver
    /// would then abandon the earlier batch. Returns whether the reply was consumed.
    fn hold(&mut self, &Outgoing { to, group, .. }: &Outgoing, reply: &Reply) -> bool {
        let is_long = FORWARDED_REPLIES_MAX < reply.body.len() && !is_client(to);
        let index =
            self.indexes[usize::from(to.0)].filter(|_| is_long || self.has_held && !reply.body.is_empty());
        let Some(Link { held, .. }) = index.and_then(|index| self.peers[usize::from(index)].link.as_mut())
        else {
            return false;
        };
        let name = |it: &Reply| (it.boot, it.lane, it.sequence, it.epoch);
        let (mut must_wait, mut bytes) = (is_long, 0);
        for (other, earlier, _) in &*held {
            if (*other, name(earlier)) == (group, name(reply)) {
                return true;
            }
            must_wait |= *other == group;
            bytes += earlier.body.len();
        }
        if must_wait && held.len() < HELD_MAX && bytes < HELD_BYTES_MAX {
            held.push_back((group, reply.clone(), 0));
            self.has_held = true;
        } else if must_wait {
            self.counters.overflowed += 1;
        }
        must_wait
    }

    /// Queues one held reply or part for each link that has space.
    #[cold]
    fn release(&mut self, now: Instant) -> usize {
        let window = HELD_WINDOW_BYTES.min(self.settings.queue_bytes_max / 4) as u64;
        let mut done = 0;
        self.has_held = false;
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            let (to, has_space) = (peer.id, peer.waiting_bytes() < window && self.out.space() != 0);
            let Some(Link { held, .. }) = &mut peer.link else { continue };
            self.has_held |= !held.is_empty();
            let Some((group, mut reply, offset)) = has_space.then(|| held.pop_front()).flatten() else {
                continue;
            };
            if FORWARDED_REPLIES_MAX < reply.body.len() {
                if offset + PART_BYTES < reply.body.len() {
                    held.push_front((group, reply.clone(), offset + PART_BYTES));
                }
                reply = part(&reply, offset);
            }
            self.take(now, &Outgoing { to, group, message: Replied(reply).into() });
            done += 1;
        }
        done
    }

    /// Adds a message to its peer's next frame, or drops it if the peer has no link or its queue is full.
    #[inline(always)]
    fn take(&mut self, now: Instant, outgoing: &Outgoing) {
        let Some(index) = self.indexes[usize::from(outgoing.to.0)] else {
            self.counters.unlinked += 1;
            return;
        };
        let peer = &mut self.peers[usize::from(index)];
        let mut priority = Priority::of(&outgoing.message);
        let (waiting, share) = (peer.waiting_bytes(), peer.share_of(outgoing.group));
        let Some(link) = &mut peer.link else {
            self.counters.unlinked += 1;
            return;
        };
        let more = if priority == Priority::Urgent { URGENT_BYTES_MORE } else { 0 };
        // A message that must not overtake entries, such as a heartbeat, joins the bulk queue if its own
        // group has bulk data waiting there.
        let bulk_waits =
            share.map_or(0 < waiting || 0 < link.sealer.waiting(Priority::Bulk), |share| 0 < share);
        if bulk_waits && Priority::must_follow_bulk(&outgoing.message) {
            priority = Priority::Bulk;
        }
        let limit = self.settings.queue_bytes_max as u64;
        let reserve = share.map_or(0, |share| limit.saturating_sub(share) / 4);
        if limit + more + reserve <= waiting {
            self.counters.overflowed += 1;
            peer.dropping = true;
            return;
        }
        let before = share.map(|_| peer.sealed_bytes + link.sealer.waiting_bytes() as u64);
        let mut taken = link.sealer.push(priority, outgoing.group, &outgoing.message);
        if taken == Err(NotTaken::Full) && self.out.space() != 0 {
            seal(peer, priority, now, &mut self.out, &mut self.counters, &mut self.shared);
            let link = peer.link.as_mut().expect("it was there");
            taken = link.sealer.push(priority, outgoing.group, &outgoing.message);
        }
        match taken {
            Ok(()) => {
                if let Some(before) = before.filter(|_| priority == Priority::Bulk) {
                    let end = peer.queued_up_to();
                    peer.shares.iter_mut().for_each(|shares| shares.add(outgoing.group, end, end - before));
                }
            }
            Err(NotTaken::Full) => {
                self.counters.overflowed += 1;
                peer.dropping = true;
            }
            Err(NotTaken::TooLarge { .. }) => self.counters.too_large += 1,
        }
    }

    /// Seals the gathered messages, sends keep-alives on idle links, and reports drops.
    fn hand_over(&mut self, now: Instant) -> usize {
        let (mut done, mut due, mut unfinished) = (0, None, false);
        for peer in &mut self.peers {
            done += usize::from(peer.report_drops(self.settings.queue_bytes_max));
            unfinished |= peer.dropping;
            for priority in Priority::ALL {
                let Some(link) = &peer.link else { continue };
                let quiet = priority == Priority::Urgent
                    && link.last_sealed_at.after(self.settings.keep_alive) <= now;
                if 0 < link.sealer.waiting(priority) || quiet || peer.must_renew(priority, now) {
                    if self.out.space() == 0 {
                        unfinished = true;
                        continue;
                    }
                    seal(peer, priority, now, &mut self.out, &mut self.counters, &mut self.shared);
                    done += 1;
                }
            }
            let next = peer.link.as_ref().map(|link| link.last_sealed_at.after(self.settings.keep_alive));
            due = due.into_iter().chain(next).min();
        }
        (self.due, self.unfinished) =
            (if self.has_held { Some(now.after(HELD_POLL)) } else { due }, unfinished);
        done
    }
}

/// Seals the frame of one priority and hands it to the sender. The caller must have checked that `out` has
/// space.
fn seal(
    peer: &mut Peer,
    priority: Priority,
    now: Instant,
    out: &mut Producer<SealedFrame>,
    counters: &mut Counters,
    shared: &mut SharedBodies,
) {
    let renews = peer.must_renew(priority, now);
    let link = peer.link.as_mut().expect("frames are sealed only for a connected peer");
    let budget = &mut link.budgets[priority as usize];
    if renews {
        (*budget, peer.renewals) = (link.renewal.budget(now), peer.renewals + 1);
        link.sealer.renew(priority);
    }
    let sealed = link.sealer.seal_sharing(priority, shared);
    budget.bytes = budget.bytes.saturating_sub(sealed.bytes as u64);
    link.last_sealed_at = now;
    peer.sealed_bytes += sealed.bytes as u64;
    counters.frames += 1;
    counters.bytes += sealed.bytes as u64;
    counters.messages += sealed.messages as u64;
    let frame = SealedFrame { peer: peer.id, link: link.id, priority, sealed };
    assert!(out.push(frame).is_ok());
}

impl Peer {
    /// Whether the keys of this priority have reached their limit of age or bytes.
    fn must_renew(&self, priority: Priority, now: Instant) -> bool {
        let budget = self.link.as_ref().map(|link| link.budgets[priority as usize]);
        budget.is_some_and(|left| left.bytes == 0 || left.until <= now)
    }
    /// The bytes that were sealed but not yet sent.
    fn waiting_bytes(&self) -> u64 {
        self.sealed_bytes.saturating_sub(self.peer_counters.left.get())
    }
    /// The position of the end of the queue, with the messages that are not sealed yet.
    fn queued_up_to(&self) -> u64 {
        self.sealed_bytes + self.link.as_ref().map_or(0, |link| link.sealer.waiting_bytes() as u64)
    }
    /// The waiting bulk bytes of `group`; `None` while the queue has only ever held group 1.
    fn share_of(&mut self, group: GroupId) -> Option<u64> {
        if self.shares.is_none() && group == GROUP_ONE {
            return None;
        }
        let (end, left) = (self.queued_up_to(), self.peer_counters.left.get());
        let shares =
            self.shares.get_or_insert_with(|| Shares::after_first_group(end, end.saturating_sub(left)));
        // Messages that were not sealed when a link closed are never sent.
        shares.release(if end <= left { u64::MAX } else { left });
        Some(shares.of(group))
    }
    /// Increments `lost` if a drop is due to be reported, and returns whether it did. That counts as work,
    /// because the replica runs before this agent, and needs another pass of the thread's loop to see it.
    fn report_drops(&mut self, queue_bytes_max: usize) -> bool {
        let tells = self.dropping && self.waiting_bytes() <= queue_bytes_max as u64 / 2;
        if tells {
            self.dropping = false;
            self.peer_counters.lost.add(1);
        }
        tells
    }
}

impl Agent for Seal {
    fn name(&self) -> &'static str {
        "seal"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.turn(driver.now())
    }
    fn deadline(&self) -> Option<Instant> {
        self.due
    }
}
impl Metered for Seal {
    fn report(&self, to: &mut dyn Report) {
        let Counters { frames, bytes, messages, unlinked, overflowed, too_large } = self.counters;
        to.counter("quorate_peer_frames_sealed_total", "Frames encoded for peers.", &[], frames);
        to.counter("quorate_peer_sealed_bytes_total", "Bytes of frames encoded for peers.", &[], bytes);
        to.counter("quorate_peer_messages_sealed_total", "Messages encoded into frames.", &[], messages);
        let renewals = self.peers.iter().map(|peer| peer.renewals).sum();
        to.counter(
            "quorate_peer_key_renewals_total",
            "Renewals of the keys with which this node sends to peers.",
            &[],
            renewals,
        );
        for (why, count) in [("no_link", unlinked), ("queue_full", overflowed), ("too_large", too_large)] {
            let help =
                "Messages for peers that were dropped; the protocol resends those that are still needed.";
            to.counter("quorate_peer_messages_dropped_total", help, &[("why", why)], count);
        }
        for peer in &self.peers {
            let id = peer.id.to_string();
            let help = "Bytes that wait to be sent to a peer.";
            to.gauge("quorate_peer_queue_bytes", help, &[("peer", &id)], peer.waiting_bytes() as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::ring::ring;
    use quorate_core::base::{Body, GroupId, Slot, Stamp, Term};
    use quorate_core::crypto::DirectionKeys;
    use quorate_core::wire::opener::Opener;
    use quorate_core::wire::{Message, raft};

    const SELF: NodeId = NodeId(1);
    const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
    const KEEP_ALIVE: Duration = Duration::from_millis(500);
    const QUEUE: usize = 100_000;

    struct Rig {
        replica: Producer<Outgoing>,
        rx: Producer<SealLink>,
        seal: Seal,
        tx: Consumer<SealedFrame>,
        peer_counters: BTreeMap<NodeId, PeerCounters>,
    }
    fn keys() -> DirectionKeys {
        DirectionKeys::derive(&[1; 32], false)
    }
    fn rig(capacity: usize) -> Rig {
        let ((replica, outgoing), (mut rx, links), (out, tx)) = (ring(4096), ring(16), ring(capacity));
        let peer_counters: BTreeMap<_, _> =
            PEERS.into_iter().map(|peer| (peer, PeerCounters::default())).collect();
        let settings = Settings { node: SELF, queue_bytes_max: QUEUE, keep_alive: KEEP_ALIVE };
        let seal = Seal::new(settings, [outgoing, ring(1).1], links, out, peer_counters.clone());
        for peer in PEERS {
            rx.push(SealLink::Up { peer, link: LinkId(1), keys: keys() }).expect("the ring has space");
        }
        Rig { replica, rx, seal, tx, peer_counters }
    }
    fn urgent(term: u64) -> Message {
        raft::Message::TimeoutNow { term: Term(term) }.into()
    }
    fn heartbeat() -> Message {
        let (term, slot) = (Term(1), Slot(0));
        let entries = Vec::new();
        raft::Message::Append { term, prev_slot: slot, prev_term: term, commit: slot, entries, round: 0 }
            .into()
    }
    fn bulk(bytes: usize) -> Message {
        raft::Message::Chunk {
            term: Term(1),
            slot: Slot(1),
            slot_term: Term(1),
            stamp: Stamp(1),
            offset: 0,
            total: 0,
            body: Body::new(vec![0; bytes].into()),
        }
        .into()
    }
    impl Rig {
        fn say(&mut self, to: NodeId, message: Message) {
            self.replica.push(Outgoing { to, group: GroupId(1), message }).expect("the ring has space");
        }
        fn frames(&mut self) -> Vec<(NodeId, Priority, usize)> {
            let frames = std::iter::from_fn(|| self.tx.pop());
            frames.map(|frame| (frame.peer, frame.priority, frame.sealed.messages)).collect()
        }
    }

    #[test]
    fn a_long_reply_goes_once_in_parts_as_the_link_drains_and_is_not_overtaken() {
        let mut rig = rig(16);
        for (sequence, bytes) in [(1, 10 * PART_BYTES), (2, 5), (1, 10 * PART_BYTES)] {
            let body = Body::new(vec![0; bytes].into());
            let reply =
                Reply { boot: 1, lane: 0, sequence, leader: SELF, epoch: 0, digest: body.hash(), body };
            rig.say(PEERS[0], Replied(reply).into());
        }
        let drain = || {
            (0..3).for_each(|_| _ = rig.seal.turn(Instant::ZERO));
            let bytes = rig.tx.pop()?.sealed.bytes;
            assert!(rig.tx.pop().is_none());
            rig.peer_counters[&PEERS[0]].left.add(bytes as u64);
            Some(bytes / PART_BYTES)
        };
        assert_eq!(Vec::from_iter(std::iter::from_fn(drain)), [&[1; 10][..], &[0]].concat());
    }

    #[test]
    fn a_turns_messages_share_one_frame_per_peer_and_priority() {
        let mut rig = rig(16);
        for term in 0..10 {
            rig.say(PEERS[0], urgent(term));
            rig.say(PEERS[1], urgent(term));
            rig.say(PEERS[1], bulk(100));
        }
        rig.seal.turn(Instant::ZERO);
        let expected = [
            (PEERS[0], Priority::Urgent, 10),
            (PEERS[1], Priority::Urgent, 10),
            (PEERS[1], Priority::Bulk, 10),
        ];
        assert_eq!(rig.frames(), expected);
    }

    #[test]
    fn sealed_frames_open_with_the_links_keys_and_a_new_link_restarts_the_counters() {
        let mut rig = rig(16);
        for link in 2..4 {
            rig.rx
                .push(SealLink::Up { peer: PEERS[0], link: LinkId(link), keys: keys() })
                .expect("the ring has space");
            let mut opener = Opener::new(SELF, keys());
            for term in 0..3 {
                rig.say(PEERS[0], urgent(term));
                rig.seal.turn(Instant::ZERO);
                let frame = rig.tx.pop().expect("a frame");
                assert_eq!(frame.link, LinkId(link));
                let mut out = Vec::new();
                opener.open(frame.sealed.parts.concat().into(), &mut out).expect("authentic and in order");
                assert_eq!(out[0].message, urgent(term));
            }
        }
    }

    #[test]
    fn a_full_queue_drops_only_that_peers_bulk_data_and_reports_the_loss_once_there_is_space() {
        let mut rig = rig(64);
        let mut sealed = 0;
        for _ in 0..20 {
            rig.say(PEERS[0], bulk(10_000));
            rig.say(PEERS[1], bulk(10_000));
            rig.seal.turn(Instant::ZERO);
            while let Some(frame) = rig.tx.pop() {
                // The second peer drains its queue, and the first does not.
                if frame.peer == PEERS[1] {
                    rig.peer_counters[&PEERS[1]].left.add(frame.sealed.bytes as u64);
                } else {
                    sealed += frame.sealed.bytes as u64;
                }
            }
        }
        assert_eq!(rig.seal.counters().overflowed, 10);
        assert!(QUEUE as u64 <= sealed && sealed < QUEUE as u64 + 11_000);
        rig.say(PEERS[0], urgent(1));
        rig.seal.turn(Instant::ZERO);
        assert_eq!(rig.frames(), [(PEERS[0], Priority::Urgent, 1)]);
        assert_eq!(
            rig.peer_counters[&PEERS[0]].lost.get(),
            0,
            "no loss is reported while there is no space to resend"
        );
        rig.peer_counters[&PEERS[0]].left.add(sealed / 2 + 10_000);
        // The replica runs before this agent, so the turn must count as work to give it another pass.
        assert_eq!((rig.seal.turn(Instant::ZERO), rig.seal.turn(Instant::ZERO)), (1, 0));
        assert_eq!(rig.peer_counters[&PEERS[0]].lost.get(), 1);
        assert_eq!(rig.peer_counters[&PEERS[1]].lost.get(), 0);
    }

    #[test]
    fn a_group_that_fills_the_queue_leaves_space_for_the_others_and_does_not_delay_their_heartbeats() {
        let mut rig = rig(64);
        let send = |rig: &mut Rig, group: u32, message: Message| {
            rig.replica
                .push(Outgoing { to: PEERS[0], group: GroupId(group), message })
                .expect("the ring has space");
            rig.seal.turn(Instant::ZERO);
            rig.tx.pop().map(|frame| frame.priority)
        };
        let flood = |rig: &mut Rig, group| (0..200).filter_map(|_| send(rig, group, bulk(1000))).count();
        for hog in [1, 5] {
            let admitted = flood(&mut rig, hog);
            assert!((80..100).contains(&admitted), "{admitted}");
            assert_eq!(send(&mut rig, hog, heartbeat()), Some(Priority::Bulk));
            assert_eq!(send(&mut rig, 2, heartbeat()), Some(Priority::Urgent));
            let admitted = flood(&mut rig, 2);
            assert!((10..25).contains(&admitted), "{admitted}");
            (6..30).for_each(|group| _ = flood(&mut rig, group));
            let waiting = rig.seal.peers[0].waiting_bytes();
            assert!(waiting < QUEUE as u64 * 5 / 4 + 2000, "{waiting}");
            rig.peer_counters[&PEERS[0]].left.add(waiting);
        }
    }

    #[test]
    fn a_heartbeat_overtakes_no_entries_and_is_not_dropped_for_them() {
        let mut rig = rig(64);
        rig.say(PEERS[0], heartbeat());
        rig.seal.turn(Instant::ZERO);
        let Some(first) = rig.tx.pop() else { panic!("nothing waits before it") };
        assert_eq!(first.priority, Priority::Urgent);
        rig.peer_counters[&PEERS[0]].left.add(first.sealed.bytes as u64);
        for message in [bulk(100), heartbeat(), urgent(1)] {
            rig.say(PEERS[0], message);
        }
        rig.seal.turn(Instant::ZERO);
        assert_eq!(rig.frames(), [(PEERS[0], Priority::Urgent, 1), (PEERS[0], Priority::Bulk, 2)]);
        for message in [bulk(QUEUE), heartbeat(), bulk(1), heartbeat()] {
            rig.say(PEERS[0], message);
            rig.seal.turn(Instant::ZERO);
        }
        let bulk = [1, 1, 1].map(|messages| (PEERS[0], Priority::Bulk, messages));
        assert_eq!((rig.frames(), rig.seal.counters().overflowed), (bulk.to_vec(), 1));
    }

    #[test]
    fn keys_are_renewed_by_volume_and_age_while_urgent_frames_overtake() {
        for encrypt in [false, true] {
            let (mut rig, keys) = (rig(64), || DirectionKeys::derive(&[1; 32], encrypt));
            rig.seal.renewal = Renewal { after: 10 * KEEP_ALIVE, bytes: 1000 };
            rig.rx
                .push(SealLink::Up { peer: PEERS[0], link: LinkId(2), keys: keys() })
                .expect("the ring has space");
            for term in 0..4 {
                PEERS
                    .into_iter()
                    .for_each(|peer| [bulk(1000), urgent(term)].into_iter().for_each(|it| rig.say(peer, it)));
                rig.seal.turn(Instant::ZERO);
            }
            let renewals = |rig: &Rig| [0, 1].map(|index| rig.seal.peers[index].renewals);
            assert_eq!(renewals(&rig), [3, 3]);
            rig.seal.turn(Instant::ZERO.after(10 * KEEP_ALIVE));
            assert_eq!(renewals(&rig), [5, 5], "keys of both priorities are renewed while idle");
            let mut frames: Vec<_> =
                std::iter::from_fn(|| rig.tx.pop()).filter(|it| it.peer == PEERS[0]).collect();
            frames.sort_by_key(|frame| frame.priority as u8);
            let open = |frames: &[SealedFrame]| {
                let (mut opener, mut out) = (Opener::new(SELF, keys()), Vec::new());
                let is_ok = frames
                    .iter()
                    .all(|frame| opener.open(frame.sealed.parts.concat().into(), &mut out).is_ok());
                is_ok.then_some(out.len())
            };
            assert_eq!(open(&frames), Some(8));
            frames.remove(3);
            assert_eq!(open(&frames), None, "a renewal does not hide the loss of the frame before it");
        }
    }

    #[test]
    fn a_full_ring_to_the_sender_keeps_messages_for_the_next_turn() {
        let mut rig = rig(1);
        rig.say(PEERS[0], urgent(1));
        rig.say(PEERS[1], urgent(2));
        rig.seal.turn(Instant::ZERO);
        assert_eq!(rig.frames(), [(PEERS[0], Priority::Urgent, 1)]);
        assert_eq!(rig.seal.turn(Instant::ZERO), 1);
        assert_eq!(rig.frames(), [(PEERS[1], Priority::Urgent, 1)]);
        assert_eq!(rig.seal.turn(Instant::ZERO), 0);
    }

    #[test]
    fn an_idle_link_gets_keep_alives_and_a_closed_link_gets_none() {
        let mut rig = rig(16);
        rig.seal.turn(Instant::ZERO);
        assert_eq!(rig.frames(), []);
        rig.rx.push(SealLink::Down { peer: PEERS[1], link: LinkId(1) }).expect("the ring has space");
        rig.say(PEERS[1], urgent(1));
        let half = Instant::ZERO.after(KEEP_ALIVE / 2);
        rig.seal.turn(half);
        assert_eq!((rig.frames(), rig.seal.counters().unlinked), (vec![], 1));
        assert_eq!(rig.seal.deadline(), Some(Instant::ZERO.after(KEEP_ALIVE)));
        rig.seal.turn(Instant::ZERO.after(KEEP_ALIVE));
        assert_eq!(rig.frames(), [(PEERS[0], Priority::Urgent, 0)]);
        assert_eq!(rig.seal.deadline(), Some(Instant::ZERO.after(KEEP_ALIVE * 2)));
    }
}
