//! [`Gossip`] learns from heartbeats which nodes reach each other. It does no I/O.
//!
//! A heartbeat goes over each link and carries the sender's *row*, which lists the nodes that the sender
//! reaches. While a link is missing anywhere, it also carries the rows of the other nodes, so a node learns
//! through third nodes whether a silent peer runs.
//!
//! A connection fails in both directions even if packets are lost in only one. So a node also sends its row
//! as a datagram to each member to which it has no link. The receiver knows the key of the datagram's MAC
//! from the sender's earlier heartbeats.
//!
//! A heartbeat ends with a [`Report`] for Sentinel clients. That is shorter than a row, so the two can be
//! told apart.
//!
//! ```text
//! heartbeat   0 · key [32] · row... · report
//! datagram    row · receiver u8 · MAC [32]
//! row         position u8 · incarnation u64 · number u64 · linked u64 · heard by datagram u64
//! ```

use bytes::{Buf, BufMut};
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_front::shared::discovery::Report;
use std::time::{Duration, Instant};

/// A link without a heartbeat for this long does not work, and a row without an update no longer counts.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2);
const ROW_BYTES: usize = 33;
pub(super) const DATAGRAM_BYTES: usize = ROW_BYTES + 1 + blake3::OUT_LEN;

/// One member's report of its links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Row {
    pub node: NodeId,
    /// The member's incarnation, and a number that rises within it.
    version: (u64, u64),
    /// The nodes to which it has a working link.
    pub linked: NodeSet,
    /// The nodes without a link whose datagrams it receives.
    pub hears: NodeSet,
}

impl Row {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.node.0);
        [self.version.0, self.version.1, self.linked.0, self.hears.0]
            .into_iter()
            .for_each(|n| out.put_u64_le(n));
    }
    fn decode(bytes: &[u8; ROW_BYTES]) -> Row {
        let mut rest = &bytes[1..];
        let [incarnation, number, linked, hears] = [(); 4].map(|()| rest.get_u64_le());
        Row {
            node: NodeId(bytes[0]),
            version: (incarnation, number),
            linked: NodeSet(linked),
            hears: NodeSet(hears),
        }
    }
}

#[derive(Default)]
struct Peer {
    /// When its last heartbeat arrived, or its link came up. `None` while the link is down.
    beat: Option<Instant>,
    /// The key of the MAC of its datagrams.
    key: Option<[u8; 32]>,
    /// The arrival time and the row version of the peer's last datagram.
    datagram: Option<(Instant, (u64, u64))>,
    /// Whether a heartbeat has arrived since that datagram. If the link fails now, the datagram is too old to
    /// show that the peer still runs.
    is_datagram_outdated: bool,
    row: Option<(Instant, Row)>,
    /// The report in the peer's last heartbeat on the current link.
    report: Option<Report>,
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < SILENCE_MAX
}

impl Peer {
    fn is_linked(&self, now: Instant) -> bool {
        self.beat.is_some_and(|at| is_recent(at, now))
    }
    fn is_heard(&self, now: Instant) -> bool {
        !self.is_datagram_outdated && self.datagram.is_some_and(|(at, _)| is_recent(at, now))
    }
    fn row(&self, now: Instant) -> Option<Row> {
        self.row.filter(|(at, _)| is_recent(*at, now)).map(|(_, row)| row)
    }
}

/// One node's knowledge of the others.
pub(super) struct Gossip {
    own: Row,
    key: [u8; 32],
    members: NodeSet,
    peers: SortedMap<NodeId, Peer>,
}

impl Gossip {
    pub fn new(me: NodeId, incarnation: u64, key: [u8; 32]) -> Gossip {
        let own = Row { node: me, version: (incarnation, 0), linked: NodeSet(0), hears: NodeSet(0) };
        Gossip { own, key, members: NodeSet(0), peers: SortedMap::new() }
    }

    /// Updates the set of members, and the set of those whose connection is up.
    pub fn follow(&mut self, now: Instant, members: NodeSet, connected: NodeSet) {
        self.members = members;
        self.peers.retain(|node, _| members.contains(*node));
        for node in members.iter().filter(|node| *node != self.own.node) {
            let peer = self.peers.entry(node).or_default();
            peer.beat = connected.contains(node).then(|| peer.beat.unwrap_or(now));
            peer.report = peer.report.filter(|_| connected.contains(node));
        }
    }

    /// Restarts the heartbeat timers of the working links after this node was paused. Silence during its own
    /// pause says nothing about its links.
    pub fn excuse_silence(&mut self, now: Instant) {
        for (_, peer) in self.peers.iter_mut().filter(|(node, _)| self.own.linked.contains(**node)) {
            peer.beat = Some(now);
        }
    }

    pub fn receive_heartbeat(&mut self, now: Instant, from: NodeId, bytes: &[u8]) {
        let Some((key, rows)) = bytes.strip_prefix(&[0]).and_then(<[u8]>::split_first_chunk::<32>) else {
            return;
        };
        let Some(sender) = self.peers.get_mut(&from) else { return };
        sender.beat = sender.beat.map(|_| now);
        sender.is_datagram_outdated = true;
        if sender.key.replace(*key) != Some(*key) {
            sender.datagram = None;
        }
        let (rows, report) = rows.as_chunks::<ROW_BYTES>();
        sender.report = Report::decode(report);
        for row in rows.iter().map(Row::decode) {
            let Some(peer) = self.peers.get_mut(&row.node) else { continue };
            // A relayed row can be old or forged, so it is used only while nothing arrives directly from its
            // node.
            let is_news = |(at, stored): (Instant, Row)| {
                stored.version < row.version || !is_recent(at, now) && stored.version != row.version
            };
            if row.node == from || !peer.is_linked(now) && !peer.is_heard(now) && peer.row.is_none_or(is_news)
            {
                peer.row = Some((now, row));
            }
        }
    }

    pub fn receive_datagram(&mut self, now: Instant, bytes: &[u8]) {
        let Some((body, mac)) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>() else { return };
        let Some((row, [receiver])) = body.split_first_chunk::<ROW_BYTES>() else { return };
        let row = Row::decode(row);
        let Some(peer) = self.peers.get_mut(&row.node).filter(|_| *receiver == self.own.node.0) else {
            return;
        };
        let is_authentic = peer.key.is_some_and(|key| blake3::keyed_hash(&key, body) == *mac);
        if is_authentic && peer.datagram.is_none_or(|(_, version)| version < row.version) {
            (peer.datagram, peer.row) = (Some((now, row.version)), Some((now, row)));
            peer.is_datagram_outdated = false;
        }
    }

    /// Updates this node's row, and returns it followed by the recent rows of the other nodes.
    pub fn rows(&mut self, now: Instant) -> Vec<Row> {
        let those = |is: fn(&Peer, Instant) -> bool| -> NodeSet {
            self.peers.iter().filter(|(_, peer)| is(peer, now)).map(|(node, _)| *node).collect()
        };
        let (linked, version) = (those(Peer::is_linked), (self.own.version.0, self.own.version.1 + 1));
        self.own = Row { version, linked, hears: those(Peer::is_heard).without(linked), ..self.own };
        std::iter::once(self.own).chain(self.peers.values().filter_map(|peer| peer.row(now))).collect()
    }

    pub fn reports(&self) -> SortedMap<NodeId, Report> {
        self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.report?))).collect()
    }

    /// Encodes a heartbeat, without the report, from the result of `rows`.
    pub fn heartbeat(&self, rows: &[Row]) -> Vec<u8> {
        let lacks_link = |row: &Row| self.members.without(row.linked).iter().any(|node| node != row.node);
        let mut bytes = [&[0][..], &self.key].concat();
        let count = if rows.iter().any(lacks_link) { rows.len() } else { 1 };
        rows[..count].iter().for_each(|row| row.encode(&mut bytes));
        bytes
    }

    pub fn datagram(&self, to: NodeId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(DATAGRAM_BYTES);
        self.own.encode(&mut bytes);
        bytes.push(to.0);
        let mac = blake3::keyed_hash(&self.key, &bytes);
        bytes.extend_from_slice(mac.as_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: NodeSet = NodeSet(0b1110);

    /// Three nodes that exchange heartbeats for 5 s. Packets from `a` to `b` are lost if `cut` has `(a, b)`.
    fn run(nodes: &mut [Gossip; 3], now: &mut Instant, cut: &[(u8, u8)]) {
        for _ in 0..10 {
            *now += Duration::from_millis(500);
            nodes.iter_mut().for_each(|node| node.follow(*now, ALL, ALL));
            for (from, to) in ALL.iter().flat_map(|from| ALL.iter().map(move |to| (from, to))) {
                let sender = &mut nodes[usize::from(from.0) - 1];
                let rows = sender.rows(*now);
                let (heartbeat, datagram) = (sender.heartbeat(&rows), sender.datagram(to));
                match [(from.0, to.0), (to.0, from.0)].map(|pair| cut.contains(&pair)) {
                    [false, false] => nodes[usize::from(to.0) - 1].receive_heartbeat(*now, from, &heartbeat),
                    [false, true] => nodes[usize::from(to.0) - 1].receive_datagram(*now, &datagram),
                    [true, _] => {}
                }
            }
        }
    }

    fn linked() -> ([Gossip; 3], Instant) {
        let (mut nodes, mut now) = ([1, 2, 3].map(|id| Gossip::new(NodeId(id), 1, [id; 32])), Instant::now());
        run(&mut nodes, &mut now, &[]);
        (nodes, now)
    }

    #[test]
    fn rows_travel_through_a_third_node_and_end_with_their_node() {
        let (mut nodes, mut now) = linked();
        let table = |node: &mut Gossip, now| -> Vec<_> {
            node.rows(now).iter().map(|row| (row.node.0, row.linked.0, row.hears.0)).collect()
        };
        run(&mut nodes, &mut now, &[(1, 2)]);
        let expected = [(1, 0b1000, 0b100), (2, 0b1000, 0), (3, 0b110, 0)];
        assert_eq!(table(&mut nodes[0], now), expected);
        assert_eq!(table(&mut nodes[1], now), [expected[1], expected[0], expected[2]]);
        run(&mut nodes, &mut now, &[(1, 2), (2, 1), (2, 3), (3, 2)]);
        assert_eq!(table(&mut nodes[0], now), [(1, 0b1000, 0), (3, 0b10, 0)]);
    }

    #[test]
    fn a_forged_misdirected_or_replayed_datagram_is_ignored() {
        let ([mut one, two, _], now) = linked();
        let (datagram, later) = (two.datagram(NodeId(1)), now + SILENCE_MAX);
        let flipped = |at: usize| {
            datagram.iter().enumerate().map(|(index, byte)| byte ^ u8::from(index == at)).collect()
        };
        let cut = |at: usize| datagram[..at].to_vec();
        let damaged =
            (0..DATAGRAM_BYTES).flat_map(|at| [flipped(at), cut(at)]).chain([two.datagram(NodeId(3))]);
        damaged.for_each(|bytes: Vec<u8>| one.receive_datagram(later, &bytes));
        assert_eq!(one.rows(later)[0].hears, NodeSet(0));
        for (at, hears) in [(later, 0b100), (later + SILENCE_MAX, 0)] {
            one.receive_datagram(at, &datagram);
            assert_eq!(one.rows(at)[0].hears, NodeSet(hears));
        }
    }

    #[test]
    fn a_node_that_dies_just_after_its_link_came_up_is_not_heard() {
        let ([mut one, mut two, _], now) = linked();
        one.receive_datagram(now, &two.datagram(NodeId(1)));
        let rows = two.rows(now);
        one.receive_heartbeat(now, NodeId(2), &two.heartbeat(&rows));
        one.follow(now, ALL, NodeSet(0b1000));
        assert_eq!(one.rows(now)[0].hears, NodeSet(0));
    }

    #[test]
    fn a_heartbeat_has_a_fixed_format() {
        let mut gossip = Gossip::new(NodeId(2), 7, [9; 32]);
        gossip.follow(Instant::now(), ALL, NodeSet(0b10));
        let rows = gossip.rows(Instant::now());
        let numbers = [7u64, 1, 0b10, 0].map(u64::to_le_bytes).concat();
        assert_eq!(gossip.heartbeat(&rows), [&[0][..], &[9; 32], &[2], &numbers].concat());
        assert_eq!(gossip.datagram(NodeId(3))[..ROW_BYTES + 1], [&[2][..], &numbers, &[3]].concat());
    }
}
