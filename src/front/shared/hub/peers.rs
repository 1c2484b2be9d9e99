//! [`Peers`]: the numbers of subscribers on the other nodes, which `PUBLISH` and `PUBSUB` add to this node's. They are not replicated state.
//!
//! Each node sends each linked peer a stream of records: first all its names, then every change. One chunk of the stream is in flight at a
//! time, and is repeated until it is acknowledged. A `SUBSCRIBE` replies once the peers have its change, so a `PUBLISH` never waits. A peer
//! that does not acknowledge is not waited for, and one that is silent is not counted. Nodes without subscribers send nothing.
//! Native clients get the streams too. They are not trusted, so they are neither waited for nor counted.
//!
//! ```text
//! chunk    0 · stream u64 · offset u64 · bytes          (without bytes, it shows that the sender is alive)
//! ack      1 · stream u64 · received bytes u64
//! record   topic u8 · subscribers u32 · length u32 · name
//! ```
//! Little endian. Nothing here does I/O or reads a clock.

use super::{Counts, Topic};
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Instant, NodeId, SortedMap, SortedSet};
use quorate_core::limits::is_client;
use std::collections::VecDeque;
use std::time::Duration;

const CHUNK: u8 = 0;
const ACK: u8 = 1;
const MESSAGE_HEADER_BYTES: usize = 17;
const RECORD_HEADER_BYTES: usize = 9;
/// Chunks share the priority queue with votes.
const CHUNK_BYTES_MAX: usize = (16 << 10) - MESSAGE_HEADER_BYTES;
/// The time after which a chunk is repeated, or an empty one is sent.
const RESEND_AFTER: Duration = Duration::from_millis(500);
/// Subscriptions stop waiting for a peer that takes longer than this to acknowledge a change.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// A peer's subscribers are not counted once it has sent nothing for this long.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// The memory for one peer's names. Further names are not counted.
const NAMES_BYTES_MAX: usize = 128 << 20;
/// With more memory than this in unsent changes, the stream starts again instead.
const CHANGED_BYTES_MAX: usize = 32 << 20;
/// The memory that a name takes beside its bytes.
const NAME_OVERHEAD_BYTES: usize = 96;

#[derive(Default)]
pub(crate) struct Peers {
    peers: SortedMap<NodeId, (Sender, Receiver)>,
    /// Counts the changes of this node's subscriptions.
    version: u64,
    /// The number of the newest stream.
    streams: u64,
}

/// The stream to one peer.
#[derive(Default)]
struct Sender {
    /// `None` if a new stream is to start.
    stream: Option<u64>,
    /// The changed names whose records are to be sent after `unsent`, and the memory that they take.
    changed: SortedSet<(Topic, Bytes)>,
    changed_bytes: usize,
    /// The headers and names of the records that bring the peer to `unsent_version`.
    unsent: VecDeque<Bytes>,
    /// The value of `Peers::version` that the peer has once it acknowledges all of `unsent`.
    unsent_version: u64,
    acknowledged_version: u64,
    acknowledged_bytes: u64,
    in_flight: Option<Vec<u8>>,
    sent_at: Instant,
    /// Since when the peer has owed the acknowledgement of `unsent_version`.
    behind_since: Option<Instant>,
}

/// The stream from one peer.
#[derive(Default)]
struct Receiver {
    stream: u64,
    received_bytes: u64,
    /// The start of an incomplete record.
    partial: Vec<u8>,
    counts: Counts,
    names_bytes: usize,
    /// When its last chunk came. `None` while the peer is silent.
    heard_at: Option<Instant>,
}

fn message(kind: u8, stream: u64, offset: u64, bytes: &[u8]) -> Vec<u8> {
    [&[kind][..], &stream.to_le_bytes(), &offset.to_le_bytes(), bytes].concat()
}

impl Peers {
    /// The subscribers of each reachable peer.
    pub fn counts(&self) -> impl Iterator<Item = &Counts> + Clone {
        let receivers = self.peers.values().map(|(_, receiver)| receiver);
        receivers.filter(|receiver| receiver.heard_at.is_some()).map(|receiver| &receiver.counts)
    }
    /// The version that the peers must reach to know all changes so far. `None` without peers.
    pub fn version(&self) -> Option<u64> {
        (!self.peers.is_empty()).then_some(self.version)
    }

    /// Records that the number of this node's subscribers of a name has changed.
    pub fn note_change(&mut self, topic: Topic, name: &Bytes) {
        self.version += 1;
        for (sender, _) in self.peers.values_mut().filter(|(sender, _)| sender.stream.is_some()) {
            if sender.changed.insert((topic, name.clone())) {
                sender.changed_bytes += name.len() + NAME_OVERHEAD_BYTES;
            }
            if CHANGED_BYTES_MAX < sender.changed_bytes {
                sender.abandon_stream();
            }
        }
    }

    pub fn set_linked(&mut self, linked: &[NodeId]) {
        self.peers.retain(|peer, _| linked.contains(peer));
        linked.iter().for_each(|peer| _ = self.peers.entry(*peer).or_default());
    }

    /// Takes a peer's message, and returns the reply.
    pub fn receive(&mut self, now: Instant, from: NodeId, mut payload: &[u8]) -> Option<Vec<u8>> {
        let (sender, receiver) =
            self.peers.get_mut(&from).filter(|_| MESSAGE_HEADER_BYTES <= payload.len())?;
        let (kind, stream, offset) = (payload.get_u8(), payload.get_u64_le(), payload.get_u64_le());
        match kind {
            CHUNK if !is_client(from) => {
                Some(message(ACK, stream, receiver.receive(now, stream, offset, payload), &[]))
            }
            ACK if sender.stream == Some(stream) => {
                sender.acknowledge(offset);
                None
            }
            _ => None,
        }
    }

    /// Sends the chunks that are due. Returns the version that all peers have, except the late ones.
    pub fn poll(&mut self, now: Instant, local: &Counts, mut send: impl FnMut(NodeId, Vec<u8>)) -> u64 {
        let mut shared = self.version;
        for (peer, (sender, receiver)) in &mut self.peers {
            receiver.heard_at.take_if(|at| SILENT_AFTER <= now.since(*at));
            let is_due = RESEND_AFTER <= now.since(sender.sent_at);
            // A stream that was abandoned restarts only when the timer expires. Otherwise a faulty peer could
            // make this node send all names again and again.
            if sender.stream.is_none() && (is_due || sender.in_flight.is_none()) {
                self.streams += 1;
                sender.start_stream(now, self.streams, local, self.version);
            }
            let is_new = sender.in_flight.is_none() && sender.next_chunk(now, local, self.version);
            if let Some((stream, chunk)) =
                sender.stream.zip(sender.in_flight.as_ref()).filter(|_| is_new || is_due)
            {
                send(*peer, message(CHUNK, stream, sender.acknowledged_bytes, chunk));
                sender.sent_at = now;
            }
            if !is_client(*peer) && sender.behind_since.is_none_or(|since| now.since(since) < LATE_AFTER) {
                shared = shared.min(sender.acknowledged_version);
            }
        }
        shared
    }

    /// When `poll` has something to do without a message or a change.
    pub fn deadline(&self, now: Instant, local: &Counts) -> Option<Instant> {
        let deadlines = self.peers.values().flat_map(|(sender, receiver)| {
            let is_sending = sender.in_flight.is_some() || has_names(local);
            [
                is_sending.then(|| sender.sent_at.after(RESEND_AFTER)),
                sender.behind_since.map(|since| since.after(LATE_AFTER)).filter(|at| now < *at),
                receiver.heard_at.map(|at| at.after(SILENT_AFTER)),
            ]
        });
        deadlines.flatten().min()
    }
}

fn has_names(counts: &Counts) -> bool {
    counts.iter().any(|names| !names.is_empty())
}

impl Sender {
    fn abandon_stream(&mut self) {
        (self.stream, self.changed, self.changed_bytes, self.unsent) = Default::default();
    }

    fn start_stream(&mut self, now: Instant, stream: u64, local: &Counts, version: u64) {
        // A peer that has not answered stays late.
        let behind_since = self.behind_since.or(Some(now));
        *self = Sender { stream: Some(stream), unsent_version: version, behind_since, ..Sender::default() };
        for topic in Topic::ALL {
            local[topic as usize].iter().for_each(|(name, count)| self.push_record(topic, name, *count));
        }
    }

    fn push_record(&mut self, topic: Topic, name: &Bytes, count: usize) {
        let mut header = Vec::with_capacity(RECORD_HEADER_BYTES);
        header.put_u8(topic as u8);
        header.put_u32_le(count as u32);
        header.put_u32_le(name.len() as u32);
        self.unsent.extend([header.into(), name.clone()]);
    }

    /// Puts the next chunk in flight, and returns whether one was due.
    fn next_chunk(&mut self, now: Instant, local: &Counts, version: u64) -> bool {
        if self.unsent.is_empty() {
            self.acknowledged_version = std::mem::replace(&mut self.unsent_version, version);
            self.changed_bytes = 0;
            for (topic, name) in std::mem::take(&mut self.changed) {
                self.push_record(topic, &name, local[topic as usize].get(&name).copied().unwrap_or(0));
            }
            let is_due =
                !self.unsent.is_empty() || has_names(local) && RESEND_AFTER <= now.since(self.sent_at);
            self.behind_since = is_due.then_some(now);
            if !is_due {
                return false;
            }
        }
        let mut chunk = Vec::new();
        while let Some(piece) = self.unsent.front_mut().filter(|_| chunk.len() < CHUNK_BYTES_MAX) {
            chunk.extend_from_slice(&piece.split_to(piece.len().min(CHUNK_BYTES_MAX - chunk.len())));
            self.unsent.pop_front_if(|piece| piece.is_empty());
        }
        self.in_flight = Some(chunk);
        true
    }

    fn acknowledge(&mut self, received_bytes: u64) {
        let Some(chunk) = &self.in_flight else { return };
        if received_bytes == self.acknowledged_bytes + chunk.len() as u64 {
            (self.acknowledged_bytes, self.in_flight) = (received_bytes, None);
        } else if received_bytes != self.acknowledged_bytes {
            self.abandon_stream();
        }
    }
}

impl Receiver {
    /// Takes a chunk, and returns how many bytes of that stream have arrived.
    fn receive(&mut self, now: Instant, stream: u64, offset: u64, bytes: &[u8]) -> u64 {
        // The number of a stream can repeat after a restart of its sender.
        if offset == 0 {
            *self = Receiver { stream, ..Receiver::default() };
        }
        if stream != self.stream {
            return 0;
        }
        self.heard_at = Some(now);
        if offset == self.received_bytes {
            self.received_bytes += bytes.len() as u64;
            self.partial.extend_from_slice(bytes);
            if self.take_records().is_none() {
                *self = Receiver::default();
            }
        }
        self.received_bytes
    }

    /// Returns `None` if a record is invalid.
    fn take_records(&mut self) -> Option<()> {
        let mut rest = &self.partial[..];
        while let Some((mut header, after)) = rest.split_at_checked(RECORD_HEADER_BYTES) {
            let names = self.counts.get_mut(usize::from(header.get_u8()))?;
            let (count, length) = (header.get_u32_le() as usize, header.get_u32_le() as usize);
            if NAMES_BYTES_MAX < length {
                return None;
            }
            let Some((name, after)) = after.split_at_checked(length) else { break };
            let bytes = length + NAME_OVERHEAD_BYTES;
            if names.remove(name).is_some() {
                self.names_bytes -= bytes;
            }
            if 0 < count && self.names_bytes + bytes <= NAMES_BYTES_MAX {
                names.insert(Bytes::copy_from_slice(name), count);
                self.names_bytes += bytes;
            }
            rest = after;
        }
        let taken = self.partial.len() - rest.len();
        if 0 < taken {
            self.partial = self.partial.split_off(taken);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Prng;

    /// Node 1, which has the subscribers, and node 2.
    #[derive(Default)]
    struct Pair {
        nodes: [Peers; 2],
        local: Counts,
        now: Instant,
        shared: u64,
        sent: usize,
    }

    impl Pair {
        fn new() -> Pair {
            let mut pair = Pair::default();
            (0..2).for_each(|node| pair.restart(node));
            pair
        }
        fn restart(&mut self, node: usize) {
            self.nodes[node] = Peers::default();
            self.nodes[node].set_linked(&[NodeId(2 - node as u8)]);
        }
        fn set(&mut self, topic: Topic, name: Vec<u8>, count: usize) {
            let (name, names) = (Bytes::from(name), &mut self.local[topic as usize]);
            _ = if count == 0 { names.remove(&name) } else { names.insert(name.clone(), count) };
            self.nodes[0].note_change(topic, &name);
        }
        /// Runs rounds of 50 ms.
        fn run(&mut self, rounds: usize, mut arrives: impl FnMut() -> bool) {
            for _ in 0..rounds {
                self.now = self.now.after(Duration::from_millis(50));
                let ([first, second], mut chunks) = (&mut self.nodes, Vec::new());
                self.shared = first.poll(self.now, &self.local, |_, chunk| chunks.push(chunk));
                second.poll(self.now, &Counts::default(), |_, _| panic!("it has no subscribers"));
                assert!(first.deadline(self.now, &self.local).is_none_or(|at| self.now < at));
                self.sent += chunks.len();
                for chunk in chunks {
                    let ack = arrives().then(|| second.receive(self.now, NodeId(1), &chunk)).flatten();
                    ack.filter(|_| arrives()).map(|ack| first.receive(self.now, NodeId(2), &ack));
                }
            }
        }
        fn is_known(&self) -> bool {
            self.nodes[1].counts().next().unwrap_or(&Counts::default()) == &self.local
        }
    }

    #[test]
    fn counts_converge_after_losses_and_restarts() {
        for seed in 0..20 {
            let (mut pair, mut prng) = (Pair::new(), Prng::from_seed(seed));
            for _ in 0..300 {
                let name = vec![prng.below(4) as u8; [0, 5, 40_000][prng.below(3) as usize]];
                pair.set(Topic::ALL[prng.below(3) as usize], name, prng.below(3) as usize);
                match prng.below(60) {
                    node @ (0 | 1) => pair.restart(node as usize),
                    _ => pair.run(prng.below(4) as usize, || 0 < prng.below(5)),
                }
            }
            pair.run(200, || true);
            assert!(pair.is_known() && Some(pair.shared) == pair.nodes[0].version(), "seed {seed}");
        }
    }

    #[test]
    fn a_change_counts_as_shared_only_when_the_peer_has_it_or_is_late() {
        let mut pair = Pair::new();
        pair.run(100, || true);
        assert_eq!(pair.sent, 0);
        pair.set(Topic::Channel, b"a".into(), 1);
        pair.run(1, || true);
        assert_eq!(pair.shared, 0);
        pair.run(100, || true);
        assert!(pair.shared == 1 && pair.is_known());

        pair.set(Topic::Pattern, b"*".into(), 1);
        pair.run(19, || false);
        assert_eq!(pair.shared, 1);
        pair.run(30, || false);
        assert_eq!((pair.shared, pair.nodes[1].counts().count()), (2, 0));
        pair.set(Topic::Channel, b"b".into(), 1);
        pair.run(1, || false);
        assert_eq!(pair.shared, 3, "a late peer delays no further change");
        pair.run(20, || true);
        assert!(pair.is_known());
    }

    #[test]
    fn the_format_is_fixed_and_invalid_messages_count_nothing() {
        let chunk = b"\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\x03\0\0\0\x01\0\0\0c";
        let (mut pair, mut sent) = (Pair::new(), Vec::new());
        pair.set(Topic::ShardChannel, b"c".into(), 3);
        pair.nodes[0].poll(pair.now, &pair.local, |_, message| sent = message);
        assert_eq!(sent, chunk);
        let invalid =
            [message(CHUNK, 1, 0, &[3; 9]), message(CHUNK, 1, 0, &[0, 1, 0, 0, 0, 255, 255, 255, 255])];
        for message in (0..chunk.len()).map(|cut| chunk[..cut].to_vec()).chain(invalid) {
            pair.nodes[1].receive(pair.now, NodeId(1), &message);
            assert!(!pair.nodes[1].counts().any(has_names));
        }
        let ack = pair.nodes[1].receive(pair.now, NodeId(1), chunk).unwrap();
        assert!(ack == b"\x01\x01\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\0" && pair.is_known());
    }
}
