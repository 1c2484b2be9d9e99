//! [`CatchUp`]: a lagging HoneyBadgerBFT replica fetches decided entries from the logs of its peers.
//!
//! One peer, the source, sends the entries, and the others send their digests. The replica appends an entry
//! when `f + 1` peers agree on it. Each round has another source and a time limit, so a faulty source can
//! waste only its own rounds.

use super::ledger::READ_ENTRIES_MAX;
use super::{HoneyBadger, Setup};
use crate::{Fetch, Fetched, Outbox, Target};
use quorate_core::base::{Body, Digest, Instant, JobId, NodeId, Slot, SortedMap};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::wire::Entry;
use quorate_core::wire::honeybadger::Message;
use std::time::Duration;

/// The most entries in the answer to one `Fetch`.
const ROUND_ENTRIES_MAX: u64 = 4096;
/// An answer ends with the message that brings it to this many bytes of bodies.
const ROUND_BYTES: usize = 8 << 20;
/// The time limit of a round. Each appended entry restarts the retransmission timer, so without this limit a
/// faulty source could prolong its round by sending one entry at a time.
const ROUND_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct CatchUp {
    round: Option<Round>,
    last_source: NodeId,
    /// The answers that this replica is reading from its log, at most one for each peer.
    answers: SortedMap<NodeId, Answer>,
}

/// One request to all peers for the entries from `first` on, and the answers so far.
struct Round {
    source: NodeId,
    first: Slot,
    begun_at: Instant,
    /// The last slot of the source's answer, once it is known.
    last: Option<Slot>,
    /// The bytes of the bodies that each peer has sent.
    bytes: SortedMap<NodeId, usize>,
    /// The received entries, by slot and sender. On a slow network they may come from the source of an
    /// earlier round.
    entries: SortedMap<(Slot, NodeId), Entry>,
    digests: SortedMap<Slot, SortedMap<NodeId, Digest>>,
    /// Whether `f + 1` peers have contradicted the source.
    is_refuted: bool,
}

/// An answer to a peer's `Fetch` that is in progress. The slots from `next` to `last` remain to be sent.
struct Answer {
    job: JobId,
    next: Slot,
    last: Slot,
    /// The bytes of bodies that were read for this answer so far.
    bytes: usize,
    wants_bodies: bool,
}

fn digest(entry: &Entry) -> Digest {
    let Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body } = entry;
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 honeybadger entry");
    for number in [term.0, slot.0, stamp.0, origin.boot, *sequence, *min_pending, u64::from(*memory_mib_max)]
    {
        hasher.update(&number.to_le_bytes());
    }
    Digest(
        hasher.update(&[*kind as u8, origin.node.0, origin.lane]).update(&body.digest().0).finalize().into(),
    )
}

impl Round {
    /// Records a peer's digest for a slot. Returns whether the slot belongs to this round.
    fn claim(&mut self, peer: NodeId, slot: Slot, digest: Digest) -> bool {
        let is_within = (self.first.0..self.first.0 + ROUND_ENTRIES_MAX).contains(&slot.0);
        if is_within {
            self.digests.entry(slot).or_default().insert(peer, digest);
        }
        is_within
    }
}

impl CatchUp {
    pub fn cancel(&mut self) {
        self.round = None;
    }
    pub fn is_reading(&self, job: JobId) -> bool {
        self.answers.values().any(|answer| answer.job == job)
    }

    pub fn on_entries(&mut self, from: NodeId, entries: Vec<Entry>, is_last: bool) {
        let Some(round) = &mut self.round else { return };
        let last = entries.last().map(|entry| entry.slot).filter(|slot| round.first <= *slot);
        for entry in entries {
            let is_within = round.claim(from, entry.slot, digest(&entry));
            let bytes = round.bytes.entry(from).or_default();
            if is_within && *bytes <= ROUND_BYTES + 2 * BATCH_BYTES_MAX {
                *bytes += entry.body.len();
                round.entries.insert((entry.slot, from), entry);
            }
        }
        if is_last && from == round.source {
            round.last = last.or(round.last);
        }
    }

    pub fn on_digests(&mut self, from: NodeId, first: Slot, digests: &Body) {
        let Some(round) = &mut self.round else { return };
        for (slot, digest) in (first.0..u64::MAX).zip(digests.bytes().as_chunks().0).take(READ_ENTRIES_MAX) {
            round.claim(from, Slot(slot), Digest(*digest));
        }
    }

    /// The entry at `slot`, if `needed` peers agree on it.
    pub fn take(&mut self, slot: Slot, needed: usize) -> Option<Entry> {
        let round = self.round.as_mut()?;
        let claims = round.digests.get(&slot)?;
        let is_agreed = |digest: &Digest| needed <= claims.values().filter(|claim| *claim == digest).count();
        let agreed = claims.values().copied().find(is_agreed)?;
        let mut offers = round.entries.range((slot, NodeId(0))..=(slot, NodeId(u8::MAX)));
        let found = offers.find(|(_, entry)| digest(entry) == agreed).map(|(key, _)| *key);
        round.is_refuted |= found.is_none() && round.entries.contains_key(&(slot, round.source));
        round.entries.remove(&found?)
    }
}

impl HoneyBadger {
    /// Begins a round at once if this replica has missed messages. A replica that is only a little slower
    /// finishes its epochs by itself, and begins a round only when its retransmission timer fires.
    pub(super) fn catch_up_if_far_behind(&mut self, now: Instant, out: &mut Outbox) {
        let is_over =
            |round: &mut Round| round.is_refuted || round.last.is_some_and(|last| last <= self.ledger.last);
        self.catch_up.round.take_if(is_over);
        let Some(setup) = self.active() else { return };
        let is_due = match &self.catch_up.round {
            Some(round) => ROUND_TIME_MAX < now.since(round.begun_at),
            None => self.ledger.next_epoch <= self.peers.missed_from(setup.quorum.weak()),
        };
        if is_due {
            self.fetch(now, &setup, out);
        }
    }

    /// Begins a round with the next source, if `f + 1` peers are ahead.
    pub(super) fn fetch(&mut self, now: Instant, setup: &Setup, out: &mut Outbox) {
        let (ahead, first) = (self.peers.ahead_of(self.ledger.next_epoch), self.ledger.last.next());
        self.catch_up.cancel();
        if ahead.len() < setup.quorum.weak() || self.is_reconfiguring() {
            return;
        }
        let later = ahead.iter().filter(|peer| self.catch_up.last_source < *peer);
        let source = later.chain(ahead.iter()).next().expect("some peers are ahead");
        for peer in ahead.iter() {
            out.send(Target::One(peer), Message::Fetch { from: first, wants_bodies: peer == source });
        }
        let (bytes, entries, digests) = Default::default();
        self.catch_up.last_source = source;
        self.catch_up.round = Some(Round {
            source,
            first,
            begun_at: now,
            last: None,
            bytes,
            entries,
            digests,
            is_refuted: false,
        });
    }

    /// Handles a peer's `Fetch`. A new request replaces the peer's earlier one.
    pub(super) fn on_fetch(&mut self, peer: NodeId, next: Slot, wants_bodies: bool, out: &mut Outbox) {
        if !(Slot(1)..=self.ledger.durable_slot()).contains(&next) {
            return;
        }
        let last = self.ledger.durable_slot().min(Slot(next.0 + ROUND_ENTRIES_MAX - 1));
        let running = self.catch_up.answers.get(&peer).map(|answer| answer.job);
        let answer = Answer { job: running.unwrap_or_default(), next, last, bytes: 0, wants_bodies };
        match running {
            Some(_) => _ = self.catch_up.answers.insert(peer, answer),
            None => self.read_answer(peer, answer, out),
        }
    }

    fn read_answer(&mut self, peer: NodeId, answer: Answer, out: &mut Outbox) {
        let (job, count) =
            (self.next_job(), READ_ENTRIES_MAX.min((answer.last.0 + 1 - answer.next.0) as usize));
        out.ship(job, Fetch::Entries { from: answer.next, count, bytes: self.options.read_bytes });
        self.catch_up.answers.insert(peer, Answer { job, ..answer });
    }

    /// Sends the entries that a disk read has returned, and starts the next read.
    pub(super) fn serve(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        let peer = self.catch_up.answers.iter().find(|(_, it)| it.job == job).map(|(peer, _)| *peer);
        let Some((peer, mut answer)) =
            peer.and_then(|peer| Some((peer, self.catch_up.answers.remove(&peer)?)))
        else {
            return;
        };
        let Fetched::Entries(entries) = found else {
            // The log is compacted, so the peer needs a snapshot.
            return self.checkpointer.help(peer);
        };
        if entries.first().is_some_and(|entry| entry.slot == answer.next) {
            let from = answer.next;
            answer.next.0 += entries.len() as u64;
            answer.bytes += entries.iter().map(|entry| entry.body.len()).sum::<usize>();
            let is_last = answer.last < answer.next || ROUND_BYTES <= answer.bytes;
            if answer.wants_bodies {
                out.send(Target::One(peer), Message::Entries { entries, is_last });
            } else {
                let digests: Vec<u8> = entries.iter().flat_map(|entry| digest(entry).0).collect();
                out.send(Target::One(peer), Message::Digests { from, digests: Body::new(digests.into()) });
            }
            if is_last {
                return;
            }
        }
        self.read_answer(peer, answer, out);
    }
}
