//! The [`ReplyCache`]: the latest replies to each request stream (`Origin::lane`) of each native client.
//!
//! The cache is replicated state, so any replica can repeat a lost reply, even one that was restored from a
//! snapshot ("the last reply per client": TOCS 2002, 4.2). Fast reads need that (Berger, Reiser and Bessani,
//! SRDS 2021).
//!
//! A client has at most [`WINDOW`] batches in flight on a stream, so it never asks for older replies. When a
//! stream's replies are too large, the oldest are reduced to their digests. Eviction depends only on the
//! applied batches.

use crate::base::{Digest, NodeId, Origin, SortedMap};
use crate::limits;
use crate::wire::members::array;
use bytes::{BufMut, Bytes};
use std::collections::VecDeque;

/// The number of batches whose replies are cached per request stream. It is also the most that a client has
/// in flight on one stream.
pub const WINDOW: usize = 32;
/// The number of cached request streams per client: one for writes and one for ordered reads.
const STREAMS_MAX: u8 = 2;
/// The most bytes of replies cached per request stream.
const BYTES_MAX: usize = 64 << 10;

/// The bytes of a request stream's header and of a reply's header in a snapshot.
const SESSION_HEADER_BYTES: usize = 11;
const REPLY_HEADER: usize = 13;
/// The size of the largest possible encoding.
pub(super) const ENCODED_BYTES_MAX: usize = (limits::NODES_MAX + limits::CLIENTS_MAX)
    * STREAMS_MAX as usize
    * (SESSION_HEADER_BYTES + WINDOW * (REPLY_HEADER + size_of::<Digest>()) + BYTES_MAX);

/// The cached replies to one batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CachedReply {
    /// The digest of the concatenated replies.
    pub digest: Digest,
    /// The replies, unless they were evicted for their size.
    pub replies: Option<Bytes>,
}

/// The cached replies of one request stream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct CachedSession {
    /// The client's incarnation (the id of one run of its process) that these replies belong to.
    boot: u64,
    /// Invariant: sequence numbers ascend; at most `WINDOW` items with at most `BYTES_MAX` bytes of replies.
    cached: VecDeque<(u64, CachedReply)>,
    /// Invariant: the total length of the replies.
    bytes: usize,
}

/// The latest replies to all native clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplyCache {
    sessions: SortedMap<(NodeId, u8), CachedSession>,
}

/// Whether replies to batches of this origin are cached.
pub fn is_cached(origin: Origin) -> bool {
    limits::is_client(origin.node) && origin.lane < STREAMS_MAX
}

impl CachedReply {
    fn bytes(&self) -> usize {
        self.replies.as_ref().map_or(0, Bytes::len)
    }
}

impl CachedSession {
    fn push(&mut self, sequence: u64, cached: CachedReply) {
        self.bytes += cached.bytes();
        self.cached.push_back((sequence, cached));
    }
    /// Drops the oldest batch beyond `WINDOW`, and reduces the oldest replies to their digests until the rest
    /// fit `BYTES_MAX`.
    fn shrink(&mut self) {
        if WINDOW < self.cached.len() {
            self.bytes -= self.cached.pop_front().map_or(0, |(_, oldest)| oldest.bytes());
        }
        while BYTES_MAX < self.bytes {
            let oldest = self.cached.iter_mut().find_map(|(_, cached)| cached.replies.take());
            self.bytes -= oldest.expect("there are bytes").len();
        }
    }
}

impl ReplyCache {
    /// Caches the replies to an applied batch.
    pub(crate) fn keep(&mut self, origin: Origin, sequence: u64, replies: &[u8]) {
        assert!(is_cached(origin));
        let session = self.sessions.entry((origin.node, origin.lane)).or_default();
        if session.boot != origin.boot {
            *session = CachedSession { boot: origin.boot, ..CachedSession::default() };
        }
        assert!(session.cached.back().is_none_or(|(last, _)| *last < sequence), "a batch takes effect once");
        let digest = Digest::of(replies);
        session.push(sequence, CachedReply { digest, replies: Some(Bytes::copy_from_slice(replies)) });
        session.shrink();
    }
    /// Reduces all replies to their digests.
    pub(super) fn drop_replies(&mut self) {
        for session in self.sessions.values_mut() {
            session.cached.iter_mut().for_each(|(_, cached)| cached.replies = None);
            session.bytes = 0;
        }
    }
    /// Removes the cached replies of these clients, whose ids are being reassigned.
    pub(super) fn forget(&mut self, clients: &[NodeId]) {
        self.sessions.retain(|(client, _), _| !clients.contains(client));
    }
    /// The replies to that batch, if they are still cached.
    pub(crate) fn find(&self, origin: Origin, sequence: u64) -> Option<&CachedReply> {
        let session =
            self.sessions.get(&(origin.node, origin.lane)).filter(|session| session.boot == origin.boot)?;
        let at = session.cached.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        Some(&session.cached[at].1)
    }
    /// Bytes of the encoding.
    pub(crate) fn len(&self) -> usize {
        let reply =
            |(_, cached): &(u64, CachedReply)| REPLY_HEADER + cached.replies.as_ref().map_or(32, Bytes::len);
        self.sessions
            .values()
            .map(|session| SESSION_HEADER_BYTES + session.cached.iter().map(reply).sum::<usize>())
            .sum()
    }
    /// Appends the summary of the cache that the state digest covers.
    pub(crate) fn summarize(&self, out: &mut Vec<u8>) {
        for ((node, number), session) in &self.sessions {
            out.put_slice(&[node.0, *number, session.cached.len() as u8]);
            out.put_u64_le(session.boot);
            for (sequence, cached) in &session.cached {
                out.put_u64_le(*sequence);
                out.put_u8(cached.replies.is_some().into());
                out.put_slice(&cached.digest.0);
            }
        }
    }
    /// Appends the whole cache. Equal caches give equal bytes.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for ((node, number), session) in &self.sessions {
            out.put_slice(&[node.0, *number, session.cached.len() as u8]);
            out.put_u64_le(session.boot);
            for (sequence, cached) in &session.cached {
                let bytes = cached.replies.as_deref();
                out.put_u64_le(*sequence);
                out.put_u8(bytes.is_some().into());
                out.put_u32_le(bytes.map_or(32, <[u8]>::len) as u32);
                out.put_slice(bytes.unwrap_or(&cached.digest.0));
            }
        }
    }
    /// Decodes a cache. Returns `None` if `encode` cannot have written these bytes.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<ReplyCache> {
        let mut all = ReplyCache::default();
        while !bytes.is_empty() {
            let ([node, number, count], boot) =
                (array::<3>(&mut bytes)?, u64::from_le_bytes(array(&mut bytes)?));
            let (origin, mut session) = (
                Origin { node: NodeId(node), lane: number, boot },
                CachedSession { boot, ..CachedSession::default() },
            );
            let key = (origin.node, number);
            let ascends = all.sessions.last_key_value().is_none_or(|(last, _)| *last < key);
            if !is_cached(origin) || !ascends || WINDOW < usize::from(count) || count == 0 {
                return None;
            }
            for _ in 0..count {
                let (sequence, cached) = reply(&mut bytes)?;
                if session.cached.back().is_some_and(|(last, _)| sequence <= *last) {
                    return None;
                }
                session.push(sequence, cached);
            }
            if BYTES_MAX < session.bytes {
                return None;
            }
            all.sessions.insert(key, session);
        }
        Some(all)
    }
}

/// Decodes one batch's sequence number and cached replies.
fn reply(bytes: &mut &[u8]) -> Option<(u64, CachedReply)> {
    let sequence = u64::from_le_bytes(array(bytes)?);
    let [is_whole] = array(bytes)?;
    let length = u32::from_le_bytes(array(bytes)?) as usize;
    let (replies, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    let cached = match is_whole {
        1 => CachedReply { digest: Digest::of(replies), replies: Some(Bytes::copy_from_slice(replies)) },
        0 => CachedReply { digest: Digest(replies.try_into().ok()?), replies: None },
        _ => return None,
    };
    Some((sequence, cached))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(node: u8, lane: u8, boot: u64) -> Origin {
        Origin { node: NodeId(node), lane, boot }
    }
    fn encoded(replies: &ReplyCache) -> Vec<u8> {
        let mut bytes = Vec::new();
        replies.encode(&mut bytes);
        assert_eq!(bytes.len(), replies.len());
        bytes
    }

    #[test]
    fn a_window_of_replies_stays_for_the_current_incarnation_of_a_client() {
        assert!(!is_cached(origin(63, 0, 1)) && is_cached(origin(64, 1, 1)) && !is_cached(origin(64, 2, 1)));
        let (mut last, client) = (ReplyCache::default(), origin(64, 0, 7));
        for sequence in 1..=WINDOW as u64 + 3 {
            last.keep(client, sequence, format!(":{sequence}\r\n").as_bytes());
        }
        assert_eq!((last.find(client, 3), last.find(origin(64, 1, 7), 9)), (None, None));
        let cached = last.find(client, 4).expect("it is the oldest");
        assert_eq!((cached.digest, cached.replies.as_deref()), (Digest::of(b":4\r\n"), Some(&b":4\r\n"[..])));
        last.keep(origin(64, 0, 8), 1, b"+OK\r\n");
        assert_eq!(last.find(client, 30), None, "that incarnation has ended");
        assert!(last.find(origin(64, 0, 8), 1).is_some());
    }

    #[test]
    fn the_oldest_long_replies_are_reduced_to_their_digests() {
        let (mut last, client) = (ReplyCache::default(), origin(65, 1, 1));
        let long = vec![b'x'; BYTES_MAX / 2];
        (1..=3).for_each(|sequence| last.keep(client, sequence, &long));
        let whole = |last: &ReplyCache, at| last.find(client, at).map(|cached| cached.replies.is_some());
        assert_eq!([1, 2, 3].map(|at| whole(&last, at)), [Some(false), Some(true), Some(true)]);
        last.keep(client, 4, &vec![b'y'; BYTES_MAX + 1]);
        assert_eq!([1, 2, 3, 4].map(|at| whole(&last, at)), [Some(false); 4]);
        assert_eq!(last.find(client, 1).map(|cached| cached.digest), Some(Digest::of(&long)));
    }

    #[test]
    fn the_encoding_round_trips_and_invalid_bytes_are_refused() {
        let mut last = ReplyCache::default();
        for (node, lane) in [(70, 0), (64, 1), (64, 0)] {
            (1..=40).for_each(|at| last.keep(origin(node, lane, 3), at, &vec![node; at as usize * 90]));
        }
        let bytes = encoded(&last);
        assert_eq!(ReplyCache::decode(&bytes).as_ref(), Some(&last));
        assert!(bytes.len() <= ENCODED_BYTES_MAX);
        let summary = |last: &ReplyCache| {
            let mut out = Vec::new();
            last.summarize(&mut out);
            out
        };
        for at in (0..bytes.len()).step_by(61) {
            assert!(ReplyCache::decode(&bytes[..at]).is_none_or(|read| read != last), "{at}");
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            // Changing any byte must invalidate the encoding or change the summary.
            assert!(ReplyCache::decode(&bad).is_none_or(|read| summary(&read) != summary(&last)), "{at}");
        }
        let session = &bytes[..bytes.len() / 3];
        assert_eq!(ReplyCache::decode(&[session, session].concat()), None);
    }
}
