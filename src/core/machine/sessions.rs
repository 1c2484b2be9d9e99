//! Deduplication: [`Sessions`] records the last applied batch of each *origin*. An origin is one request
//! stream (`Origin::lane`) of a node or client, in one incarnation (`Origin::boot`, a run of its process).
//!
//! The table is replicated state, so snapshots and digests include it. Otherwise a command could be applied
//! again after a leader change (Raft thesis 6.3). The reply cache and the membership are stored with it,
//! because they are replicated in the same way.

use super::reply_cache::{self, CachedReply, ReplyCache};
use crate::base::{Digest, NodeId, NodeSet, Origin, Stamp};
use crate::wire::members::{Members, Membership, STATE_BYTES_MAX};
use crate::wire::sequence::{Verdict, classify};

/// The outcome of a committed batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The batch is applied.
    Applied,
    /// This batch or a later one of its origin was applied before.
    Duplicate,
    /// An earlier batch of its origin is missing and may still arrive.
    Gap,
    /// The batch is from an older incarnation of its origin.
    Stale,
}

/// The session table. A session belongs to one request stream of a node or client, and holds its newest
/// incarnation and last applied batch.
///
/// A session costs 24 bytes. It is not removed while its node can still sign, because an old batch could then
/// be applied again. There are at most 2^16 sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    /// Invariant: strictly ascending by `(node, lane)`.
    entries: Vec<Session>,
    last_replies: ReplyCache,
    members: Members,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Session {
    origin: Origin,
    /// The sequence number of the last applied batch, from 1.
    last: u64,
}

/// Bytes that a session takes in a snapshot.
pub const SESSION_BYTES: usize = 18;

/// The most sessions that there can be: one for each pair of node id and `Origin::lane`.
const SESSIONS_MAX: usize = 1 << 16;
/// The most bytes that [`Sessions::encode_sections`] writes.
pub const SECTIONS_BYTES_MAX: usize =
    SESSIONS_MAX * SESSION_BYTES + reply_cache::ENCODED_BYTES_MAX + STATE_BYTES_MAX;

/// The sizes of the three sections that [`Sessions`] takes in a snapshot. The snapshot's header stores them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SectionLengths {
    /// The number of sessions.
    pub lanes: u32,
    /// The bytes of the reply cache.
    pub replies: u32,
    /// The bytes of the membership.
    pub members: u32,
}

impl SectionLengths {
    /// Returns the total bytes of all sections, or an error that says which length exceeds its limit.
    pub fn total_bytes(self) -> Result<usize, &'static str> {
        let [lanes, replies, members] =
            [self.lanes, self.replies, self.members].map(|length| length as usize);
        if SESSIONS_MAX < lanes {
            return Err("the session table is too large");
        }
        if reply_cache::ENCODED_BYTES_MAX < replies {
            return Err("the client reply cache is too large");
        }
        if STATE_BYTES_MAX < members {
            return Err("the length of the membership record is out of range");
        }
        Ok(lanes * SESSION_BYTES + replies + members)
    }
}

impl Sessions {
    /// Decides by the rule of [`crate::wire::Entry`] whether a batch is applied, and records it if so.
    pub fn admit(&mut self, origin: Origin, sequence: u64, min_pending: u64) -> Admission {
        let found = self.find(origin);
        let last = match found {
            Ok(at) if origin.boot < self.entries[at].origin.boot => return Admission::Stale,
            Ok(at) if origin.boot == self.entries[at].origin.boot => self.entries[at].last,
            // A new incarnation restarts its sequence numbers.
            _ => 0,
        };
        match classify(last, sequence, min_pending) {
            Verdict::Duplicate => return Admission::Duplicate,
            Verdict::Gap => return Admission::Gap,
            Verdict::Applied => {}
        }
        let session = Session { origin, last: sequence };
        match found {
            Ok(at) => self.entries[at] = session,
            Err(at) => self.entries.insert(at, session),
        }
        Admission::Applied
    }

    /// Returns the session that `admit` may change for a batch of this origin.
    pub(super) fn session(&self, origin: Origin) -> Option<Session> {
        self.find(origin).ok().map(|at| self.entries[at])
    }
    /// Undoes `admit`, given the earlier result of `session`.
    pub(super) fn restore_session(&mut self, origin: Origin, session: Option<Session>) {
        match (self.find(origin), session) {
            (Ok(at), Some(session)) => self.entries[at] = session,
            (Ok(at), None) => _ = self.entries.remove(at),
            (Err(_), _) => {}
        }
    }

    /// Removes the sessions of the nodes at these positions, which other nodes take over (see
    /// [`Members::taken_over_after`]).
    #[inline]
    pub(super) fn forget(&mut self, positions: NodeSet) {
        if !positions.is_empty() {
            let origins: Vec<NodeId> = self.members.origins_at(positions).collect();
            self.forget_origins(&origins);
        }
    }
    /// Removes the sessions of the nodes that have no signing key in `membership`, when a protocol switch
    /// installs that membership. It does nothing unless the membership lists clients, which only those of
    /// Byzantine-tolerant groups do.
    pub(super) fn forget_without_key(&mut self, membership: &Membership) {
        if !membership.clients.is_empty() {
            let signers: Vec<NodeId> = membership.signing_keys().map(|(node, _)| node).collect();
            let origins = self.entries.iter().map(|session| session.origin.node);
            let is_keyless = |node: &NodeId| !signers.contains(node) && !crate::limits::is_native(*node);
            let keyless: Vec<NodeId> = origins.filter(is_keyless).collect();
            self.forget_origins(&keyless);
        }
    }
    fn forget_origins(&mut self, origins: &[NodeId]) {
        self.entries.retain(|session| !origins.contains(&session.origin.node));
        self.last_replies.forget(origins);
    }

    /// The sequence number of the last applied batch of this origin, or 0.
    pub fn last(&self, origin: Origin) -> u64 {
        match self.find(origin) {
            Ok(at) if self.entries[at].origin == origin => self.entries[at].last,
            _ => 0,
        }
    }
    /// The newest incarnation of a request stream, and the sequence number of its last applied batch.
    pub(super) fn newest(&self, node: NodeId, lane: u8) -> Option<(u64, u64)> {
        self.session(Origin { node, lane, boot: 0 }).map(|session| (session.origin.boot, session.last))
    }
    /// Caches the replies to an applied batch of a native client.
    pub fn keep(&mut self, origin: Origin, sequence: u64, replies: &[u8]) {
        self.last_replies.keep(origin, sequence, replies);
    }
    /// All origins, each with the sequence number of its last applied batch.
    pub fn lanes(&self) -> impl Iterator<Item = (Origin, u64)> {
        self.entries.iter().map(|session| (session.origin, session.last))
    }
    /// The cached replies to a native client's batch.
    pub fn reply(&self, origin: Origin, sequence: u64) -> Option<&CachedReply> {
        self.last_replies.find(origin, sequence)
    }
    /// The reply cache.
    pub fn last_replies(&self) -> &ReplyCache {
        &self.last_replies
    }
    pub(super) fn drop_replies(&mut self) {
        self.last_replies.drop_replies();
    }
    /// Replaces the reply cache.
    pub fn set_last_replies(&mut self, last_replies: ReplyCache) {
        self.last_replies = last_replies;
    }
    /// The membership, which is empty until the first reconfiguration.
    pub fn members(&self) -> &Members {
        &self.members
    }
    /// The membership, for applying reconfigurations.
    pub fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }
    /// The number of sessions.
    pub fn len(&self) -> usize {
        self.entries.len()
    }
    /// Whether no batch was ever applied.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends all sessions, `SESSION_BYTES` each: `node`, `lane`, `boot`, `last`. Equal tables give equal
    /// bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for session in &self.entries {
            out.extend_from_slice(&[session.origin.node.0, session.origin.lane]);
            out.extend_from_slice(&session.origin.boot.to_le_bytes());
            out.extend_from_slice(&session.last.to_le_bytes());
        }
    }
    /// Appends one encoded session to the table. Returns false if it is out of order.
    #[must_use]
    pub fn decode(&mut self, bytes: &[u8; SESSION_BYTES]) -> bool {
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let origin = Origin { node: NodeId(bytes[0]), lane: bytes[1], boot: number(2) };
        let follows = self.entries.last().is_none_or(|l| key(l.origin) < key(origin));
        if follows {
            self.entries.push(Session { origin, last: number(10) });
        }
        follows
    }

    /// The sizes of what `encode_sections` writes.
    pub fn section_lengths(&self) -> SectionLengths {
        SectionLengths {
            lanes: self.entries.len() as u32,
            replies: self.last_replies.len() as u32,
            members: self.members.bytes().len() as u32,
        }
    }
    /// Appends the applier's part of a snapshot: the sessions, the reply cache and the membership.
    pub fn encode_sections(&self, out: &mut Vec<u8>) {
        self.encode(out);
        self.last_replies.encode(out);
        self.members.encode(out);
    }
    /// Decodes what `encode_sections` wrote, or says what is wrong with it.
    pub fn decode_sections(lengths: SectionLengths, bytes: &[u8]) -> Result<Sessions, &'static str> {
        if lengths.total_bytes()? != bytes.len() {
            return Err("the sessions do not have the stated length");
        }
        let (entries, rest) = bytes.split_at(lengths.lanes as usize * SESSION_BYTES);
        let (replies, members) = rest.split_at(lengths.replies as usize);
        let mut sessions = Sessions::default();
        if !entries.as_chunks::<SESSION_BYTES>().0.iter().all(|session| sessions.decode(session)) {
            return Err("the sessions are not in order");
        }
        sessions.last_replies = ReplyCache::decode(replies).ok_or("the client reply cache is invalid")?;
        sessions.members = Members::decode(members).ok_or("the membership record is invalid")?;
        Ok(sessions)
    }

    /// The applier's part of a state digest: the log's time, the sessions, the reply cache and the
    /// membership.
    pub fn digest(&self, now: Stamp) -> Digest {
        let mut bytes = b"quorate head".to_vec();
        bytes.extend_from_slice(&now.0.to_le_bytes());
        self.encode(&mut bytes);
        self.last_replies.summarize(&mut bytes);
        let digest = Digest::of(&bytes);
        if self.members.is_empty() {
            return digest;
        }
        let mut bytes = b"quorate state of members".to_vec();
        bytes.extend_from_slice(&digest.0);
        self.members.encode(&mut bytes);
        Digest::of(&bytes)
    }

    fn find(&self, origin: Origin) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key(origin), |l| key(l.origin))
    }
}

fn key(origin: Origin) -> (NodeId, u8) {
    (origin.node, origin.lane)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(node: u8, lane: u8, boot: u64) -> Origin {
        Origin { node: NodeId(node), lane, boot }
    }

    #[test]
    fn a_batch_takes_effect_once_and_after_those_before_it() {
        let mut sessions = Sessions::default();
        let a = origin(1, 0, 1);
        assert_eq!(sessions.admit(a, 1, 1), Admission::Applied);
        assert_eq!(sessions.admit(a, 1, 1), Admission::Duplicate);
        assert_eq!(sessions.admit(a, 3, 1), Admission::Gap);
        assert_eq!(sessions.admit(a, 2, 1), Admission::Applied);
        assert_eq!(sessions.admit(a, 3, 1), Admission::Applied);
        assert_eq!(sessions.admit(a, 9, 9), Admission::Applied, "4 to 8 were given up");
        assert_eq!(sessions.admit(a, 8, 4), Admission::Duplicate, "given up means never after 9");
        assert_eq!(sessions.last(a), 9);
    }

    #[test]
    fn a_later_incarnation_supersedes_an_earlier_one_and_streams_are_independent() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.admit(origin(2, 1, 5), 1, 1), Admission::Applied);
        assert_eq!(sessions.admit(origin(2, 1, 6), 2, 1), Admission::Gap);
        assert_eq!(sessions.admit(origin(2, 1, 5), 2, 1), Admission::Applied, "a gap has no effect");
        assert_eq!(sessions.admit(origin(2, 1, 6), 1, 1), Admission::Applied);
        assert_eq!(sessions.admit(origin(2, 1, 5), 3, 3), Admission::Stale);
        assert_eq!(sessions.admit(origin(2, 0, 5), 1, 1), Admission::Applied);
        assert_eq!(sessions.last(origin(2, 1, 5)), 0);
        assert_eq!(sessions.last(origin(2, 1, 6)), 1);
        assert_eq!(sessions.len(), 2);
    }

    #[test]
    fn the_encoding_is_canonical_and_refuses_disorder() {
        let (mut one, mut other) = (Sessions::default(), Sessions::default());
        let origins = [origin(1, 0, 4), origin(1, 1, 4), origin(3, 0, 9)];
        origins.iter().for_each(|o| assert_eq!(one.admit(*o, 7, 7), Admission::Applied));
        origins.iter().rev().for_each(|o| assert_eq!(other.admit(*o, 7, 7), Admission::Applied));
        let (mut bytes, mut others) = (Vec::new(), Vec::new());
        one.encode(&mut bytes);
        other.encode(&mut others);
        assert_eq!(bytes, others);
        let mut read = Sessions::default();
        let (entries, []) = bytes.as_chunks::<SESSION_BYTES>() else {
            panic!("the bytes hold whole sessions")
        };
        entries.iter().for_each(|session| assert!(read.decode(session)));
        assert_eq!(read, one);
        assert!(!read.decode(&entries[0]), "sessions out of order are rejected");
    }
}
