//! [`Queue`]: the batches that this HoneyBadgerBFT replica proposes until they take effect. An *epoch* is one run of the protocol. A batch's *origin* is its submitter, with a request stream and an incarnation (a run of its process).
//!
//! A replica is *responsible* for the batches that its node and its clients gave it, and proposes all of
//! them. When such a batch misses an epoch, the replica *shares* it by sending it to the others. They then
//! propose a random part of the shared batches, so that a slow replica is not starved and few proposals
//! overlap.
//!
//! The batches of a *session* (one request stream of a node or client) take effect only in order. A replica
//! therefore proposes no batch that follows a gap, and after a miss it proposes the later batches again too.

use super::options::{Options, WINDOW};
use super::proposal::Proposal;
use crate::RefusalKind;
use quorate_core::base::{NodeId, Origin, Prng, SortedMap};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::sequence::{Verdict, classify};
use quorate_core::wire::{Batch, Entry, EntryKind};
use std::collections::VecDeque;

/// The most waiting batches of one submitting node.
const NODE_BATCHES_MAX: usize = 1024;
/// The most bytes in the bodies of those batches.
const NODE_BYTES_MAX: usize = 64 << 20;

/// An origin's incarnation and a sequence number in it.
type Position = (u64, u64);

#[derive(Default)]
pub(super) struct Queue {
    /// The last batch of each session that took effect. It mirrors the session table, but only guides what
    /// this replica proposes.
    applied: SortedMap<(NodeId, u8), Position>,
    /// The waiting batches. Invariant: no session is empty, and its batches lie above its `applied`.
    sessions: SortedMap<(NodeId, u8), SortedMap<Position, Waiting>>,
    /// The number of waiting batches of each node, and their bytes.
    usage: SortedMap<NodeId, (usize, usize)>,
}

struct Waiting {
    batch: Batch,
    is_responsible: bool,
    /// The epoch after which this replica last sent the batch to the others.
    shared_after: Option<u64>,
    /// The epoch in which this replica proposed the batch, or left it to the others.
    epoch: Option<u64>,
}

fn session_of(origin: Origin) -> (NodeId, u8) {
    (origin.node, origin.lane)
}

/// Returns the batches of a session that take effect if they are decided in this order. A batch after a gap
/// would be proposed again and again without effect.
fn eligible<'a, W: std::ops::Deref<Target = Waiting> + 'a>(
    mut applied: Position,
    session: impl Iterator<Item = W> + 'a,
) -> impl Iterator<Item = W> + 'a {
    session.filter(move |waiting| {
        advance(&mut applied, &waiting.batch.origin, waiting.batch.sequence, waiting.batch.min_pending)
    })
}

/// Applies the rule of the session table. Returns whether the batch takes effect.
fn advance(applied: &mut Position, origin: &Origin, sequence: u64, min_pending: u64) -> bool {
    let last = if applied.0 == origin.boot { applied.1 } else { 0 };
    let takes_effect =
        *applied < (origin.boot, sequence) && classify(last, sequence, min_pending) == Verdict::Applied;
    if takes_effect {
        *applied = (origin.boot, sequence);
    }
    takes_effect
}

impl Queue {
    /// Checks whether `add` would keep the batch. Call it first, because it is cheaper than verifying a
    /// signature.
    pub fn admit(&self, batch: &Batch) -> Result<(), RefusalKind> {
        let (session, position) = (session_of(batch.origin), (batch.origin.boot, batch.sequence));
        if position <= self.applied.get(&session).copied().unwrap_or_default()
            || batch.sequence < batch.min_pending.max(1)
        {
            return Err(RefusalKind::Void);
        }
        let known = self.sessions.get(&session).and_then(|session| session.get(&position));
        let (count, bytes) = self.usage.get(&session.0).copied().unwrap_or_default();
        let fits = count < NODE_BATCHES_MAX && bytes + batch.body.len() <= NODE_BYTES_MAX;
        if fits || known.is_some() { Ok(()) } else { Err(RefusalKind::Overloaded) }
    }

    /// Whether this attempt of the batch, or a later one, waits here.
    pub fn holds(&self, batch: &Batch) -> bool {
        let session = self.sessions.get(&session_of(batch.origin));
        let known = session.and_then(|session| session.get(&(batch.origin.boot, batch.sequence)));
        known.is_some_and(|known| batch.min_pending <= known.batch.min_pending)
    }

    pub fn holds_any_of(&self, node: NodeId) -> bool {
        self.sessions.range((node, 0)..=(node, u8::MAX)).next().is_some()
    }

    /// Keeps an authentic batch that `admit` accepts. Returns whether it is new.
    pub fn add(&mut self, batch: Batch, is_responsible: bool) -> bool {
        let (session, position) =
            (self.sessions.entry(session_of(batch.origin)).or_default(), (batch.origin.boot, batch.sequence));
        if let Some(known) = session.get_mut(&position) {
            known.is_responsible |= is_responsible;
            // The origin has repeated the batch, so the copies for the others may have been lost.
            known.shared_after.take_if(|_| is_responsible);
            if known.batch.min_pending < batch.min_pending && known.batch.body.len() == batch.body.len() {
                known.batch = batch;
            }
            return false;
        }
        let usage = self.usage.entry(batch.origin.node).or_default();
        *usage = (usage.0 + 1, usage.1 + batch.body.len());
        session.insert(position, Waiting { batch, is_responsible, shared_after: None, epoch: None });
        true
    }

    /// The bytes of the batches that are ready for a proposal; zero only if there is none.
    pub fn unproposed_bytes(&self) -> usize {
        let applied = |session| self.applied.get(session).copied().unwrap_or_default();
        let all = self.sessions.iter().flat_map(|(key, session)| eligible(applied(key), session.values()));
        all.filter(|waiting| waiting.epoch.is_none()).map(|waiting| Proposal::bytes_of(&waiting.batch)).sum()
    }

    /// Chooses the batches of a proposal, one of each node in turn. A session with only shared batches is
    /// included with probability `2 / live`, where `live` is `n - f`.
    pub fn select(&mut self, epoch: u64, live: usize, options: &Options, random: &mut Prng) -> Vec<Batch> {
        let mut nodes: SortedMap<NodeId, Vec<Vec<&mut Waiting>>> = SortedMap::new();
        for (key, session) in &mut self.sessions {
            let applied = self.applied.get(key).copied().unwrap_or_default();
            let ready: Vec<_> =
                eligible(applied, session.values_mut()).filter(|w| w.epoch.is_none()).collect();
            if ready.iter().any(|waiting| waiting.is_responsible) || random.chance(2, live as u64) {
                nodes.entry(key.0).or_default().push(ready);
            } else {
                ready.into_iter().for_each(|waiting| waiting.epoch = Some(epoch));
            }
        }
        let nodes =
            nodes.into_values().map(|sessions| shuffled(sessions, random).into_iter().flatten()).collect();
        let mut turns = VecDeque::from(shuffled(nodes, random));
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while batches.len() < options.proposal_batches_max
            && let Some(mut node) = turns.pop_front()
        {
            let fits = |waiting: &&mut Waiting| {
                batches.is_empty() || bytes + Proposal::bytes_of(&waiting.batch) <= options.proposal_bytes
            };
            let Some(waiting) = node.next().filter(fits) else { continue };
            waiting.epoch = Some(epoch);
            bytes += Proposal::bytes_of(&waiting.batch);
            batches.push(waiting.batch.clone());
            turns.push_back(node);
        }
        batches
    }

    /// Takes note of a decided entry.
    pub fn decided(&mut self, entry: &Entry) {
        let session = session_of(entry.origin);
        if session.0 == OPERATOR {
            // The other requests were made for the same membership, which ends here.
            self.retain(|node| node != OPERATOR);
        } else if entry.kind == EntryKind::Batch
            && advance(
                self.applied.entry(session).or_default(),
                &entry.origin,
                entry.sequence,
                entry.min_pending,
            )
        {
            self.settle(entry.origin, entry.sequence);
        }
    }

    /// Records that the batches of `origin` up to `sequence` have taken effect, or never will.
    pub fn settle(&mut self, origin: Origin, sequence: u64) {
        let (key, position) = (session_of(origin), (origin.boot, sequence));
        self.applied.insert(key, position);
        let Some(session) = self.sessions.get_mut(&key) else { return };
        while let Some((_, first)) = session.pop_first_if(|first, _| *first <= position) {
            let usage = self.usage.entry(key.0).or_default();
            *usage = (usage.0 - 1, usage.1 - first.batch.body.len());
        }
        if session.is_empty() {
            self.sessions.remove(&key);
        }
    }

    /// Makes the sessions that missed the epochs up to `epoch` ready to be proposed again. Returns the
    /// batches to share.
    ///
    /// The batches after a missed one are proposed again too, because they have no effect in the epochs that
    /// are under way.
    pub fn end_epoch(&mut self, epoch: u64, has_proposed: bool) -> Vec<Batch> {
        let mut shared = Vec::new();
        for (key, session) in &mut self.sessions {
            let is_missed = session.values().any(|waiting| waiting.epoch.is_some_and(|at| at <= epoch));
            if is_missed {
                session.values_mut().for_each(|waiting| waiting.epoch = None);
            }
            if is_missed || !has_proposed {
                let all = eligible(self.applied.get(key).copied().unwrap_or_default(), session.values_mut());
                // The others may have lost the batch, or dropped it at a change of members.
                let is_due = |waiting: &Waiting| waiting.shared_after.is_none_or(|at| at + WINDOW <= epoch);
                for waiting in all.filter(|waiting| waiting.is_responsible && is_due(waiting)) {
                    waiting.shared_after = Some(epoch);
                    shared.push(waiting.batch.clone());
                }
            }
        }
        shared
    }

    /// Makes all batches ready again, because the epochs in which they were proposed are void.
    pub fn forget_proposals(&mut self) {
        self.sessions.values_mut().flat_map(SortedMap::values_mut).for_each(|waiting| waiting.epoch = None);
    }

    /// Drops the batches of the nodes for which `stays` is false.
    pub fn retain(&mut self, stays: impl Fn(NodeId) -> bool) {
        self.sessions.retain(|(node, _), _| stays(*node));
        self.usage.retain(|node, _| stays(*node));
    }

    /// Forgets the applied batches of the nodes for which `stays` is false, because new nodes may take their
    /// positions.
    pub fn retain_sessions(&mut self, stays: impl Fn(NodeId) -> bool) {
        self.applied.retain(|(node, _), _| stays(*node));
    }

    pub fn check(&self) {
        for (node, usage) in &self.usage {
            let all =
                self.sessions.range((*node, 0)..=(*node, u8::MAX)).flat_map(|(_, session)| session.values());
            assert_eq!(*usage, all.fold((0, 0), |sum, one| (sum.0 + 1, sum.1 + one.batch.body.len())));
            assert!(usage.0 <= NODE_BATCHES_MAX && usage.1 <= NODE_BYTES_MAX);
        }
        assert!(self.sessions.values().all(|session| !session.is_empty()));
    }
}

fn shuffled<T>(mut items: Vec<T>, random: &mut Prng) -> Vec<T> {
    for last in (1..items.len()).rev() {
        items.swap(last, random.below(last as u64 + 1) as usize);
    }
    items
}
