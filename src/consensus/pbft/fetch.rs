//! Fetches PBFT values (the entries proposed for slots) whose digests are known, and serves such requests.
//!
//! The first missing values are requested from the next peer in rotation. Later ones are spread over the
//! peers that have answered, the *sources*, each within its window of open requests. Nothing here times out:
//! after a stall `catch_up` asks another peer. A source is *overtaken* if this replica executes a slot that
//! the source still owes, and its requests are then dropped.

use super::Pbft;
use super::catch_up::ANSWER_MAX;
use super::peers::Turn;
use super::slots::Place;
use crate::bft::pipeline::{Backlog, Window};
use crate::{Fetch, Fetched, Outbox, Target};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, SortedMap};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{self, Message, Proposal, Vote};
use std::time::Duration;

/// The most requests that are open at all sources together.
const OPEN_MAX: usize = 128;
/// How long a source gets no pipelined requests after it has left one unanswered, which costs a stall.
const PENALTY: Duration = Duration::from_secs(4);

/// An open request for the values up to the slot `last`.
#[derive(Clone, Debug)]
struct Request {
    source: NodeId,
    last: Slot,
    sent: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Fetches {
    /// The open requests, by first slot. Their ranges do not overlap.
    open: SortedMap<Slot, Request>,
    sources: SortedMap<NodeId, Window>,
    /// The sources that were overtaken, with the value that each still owes and since when.
    overdue: SortedMap<NodeId, (Slot, Instant)>,
    /// The mean size of the values in the last answer.
    value_bytes: usize,
    /// The peers' requests that wait while the log is being read for the same peer.
    pub backlog: Backlog<Vec<Vote>>,
}

impl Fetches {
    /// Returns the open request that includes `slot`, with its first slot.
    fn covering(&self, slot: Slot) -> Option<(&Slot, &Request)> {
        self.open.range(..=slot).next_back().filter(|(_, request)| slot <= request.last)
    }

    /// Closes the request that `entries` answer, and returns whether there was one.
    fn close(&mut self, now: Instant, from: NodeId, entries: &[Entry]) -> bool {
        self.overdue
            .retain(|source, (slot, _)| *source != from || entries.iter().all(|entry| entry.slot != *slot));
        let request = entries.first().and_then(|entry| self.covering(entry.slot));
        let Some((&first, &Request { sent, .. })) = request.filter(|(_, request)| request.source == from)
        else {
            return false;
        };
        self.open.remove(&first);
        self.sources.entry(from).or_default().answered(now.since(sent));
        self.value_bytes = entries.iter().map(|entry| entry.body.len()).sum::<usize>() / entries.len();
        true
    }

    /// Forgets the sources that still owe an executed value, and returns how many requests they had.
    fn drop_overtaken(&mut self, now: Instant, executed: Slot, members: NodeSet) -> usize {
        self.overdue.retain(|_, (_, since)| now.since(*since) < PENALTY);
        self.overdue
            .extend(self.open.range(..=executed).map(|(first, request)| (request.source, (*first, now))));
        let kept = members.without(self.open.range(..=executed).map(|(_, request)| request.source).collect());
        let before = self.open.len();
        self.open.retain(|_, request| kept.contains(request.source));
        self.sources.retain(|source, _| kept.contains(*source));
        before - self.open.len()
    }

    /// The source with the fewest open requests, among those that may have another.
    fn free_source(&self) -> Option<NodeId> {
        let free = |(source, window): (&NodeId, &Window)| {
            let open = self.open.values().filter(|request| request.source == *source).count();
            (open < window.size() && self.open.len() < OPEN_MAX && !self.overdue.contains_key(source))
                .then_some((open, *source))
        };
        self.sources.iter().filter_map(free).min().map(|(_, source)| source)
    }
}

impl Pbft {
    /// Requests those of the `missing` values that are not on their way, as far as the windows allow.
    pub(super) fn fetch_values(&mut self, now: Instant, missing: Vec<Vote>, out: &mut Outbox) {
        let dropped = self.fetches.drop_overtaken(now, self.executed, self.member_set());
        self.floods.asks(now, dropped);
        // What does not fit the answer costs another round trip.
        let count =
            (self.options.message_bytes_max * 3 / 4 / self.fetches.value_bytes.max(1)).clamp(1, ANSWER_MAX);
        let mut rest = &missing[..];
        while let Some(&Vote { slot: first, .. }) = rest.first() {
            if let Some((_, request)) = self.fetches.covering(first) {
                rest = &rest[rest.partition_point(|vote| vote.slot <= request.last)..];
                continue;
            }
            let source = if rest.len() == missing.len() {
                self.next_in_turn(Turn::Values)
            } else {
                self.fetches.free_source()
            };
            let Some(source) = source else { return };
            let end = self.fetches.open.range(first..).next().map_or(Slot(u64::MAX), |(next, _)| *next);
            let votes = &rest[..rest.partition_point(|vote| vote.slot < end).min(count)];
            self.fetches.open.insert(first, Request { source, last: votes[votes.len() - 1].slot, sent: now });
            self.want(votes.to_vec(), Some(source), out);
        }
    }

    pub(super) fn is_reading_for(&self, peer: NodeId) -> bool {
        self.reading.values().any(|(other, _)| *other == peer)
    }

    /// Sends the values that the log has returned for `to`, and continues with that peer's queued requests.
    /// Empty `votes` mean that the peer asked for all decided values.
    pub(super) fn answer_from_log(
        &mut self,
        now: Instant,
        to: NodeId,
        votes: &[Vote],
        found: Fetched,
        out: &mut Outbox,
    ) {
        if votes.is_empty() {
            self.read_back(now, to, found, out);
        } else {
            self.give_read(to, votes, found, out);
        }
        while !self.is_reading_for(to)
            && let Some(votes) = self.fetches.backlog.pop(to)
        {
            self.on_want(to, votes, out);
        }
    }

    /// Answers a peer's request for values: with those in memory, or else by reading the log.
    pub(super) fn on_want(&mut self, from: NodeId, votes: Vec<Vote>, out: &mut Outbox) {
        let (mut entries, mut given, mut stored, mut bytes) =
            (Vec::<Entry>::new(), Vec::new(), Vec::new(), 0);
        for vote in votes.into_iter().take(ANSWER_MAX).filter(|vote| !self.peers.has_given(from, *vote)) {
            let Some(entry) = self.value_in_memory(vote) else {
                stored.extend(Some(vote).filter(|vote| self.is_stored(*vote)));
                continue;
            };
            bytes += entry.body.len();
            if self.options.message_bytes_max < bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
            given.push(vote);
        }
        if !entries.is_empty() {
            self.peers.gave(from, given);
            out.send(Target::One(from), Message::Have { entries });
        } else if !stored.is_empty() {
            self.read_for(from, stored, out);
        }
    }

    /// Returns the value with its body, if its slot is open or was executed recently.
    pub(super) fn value_in_memory(&self, vote: Vote) -> Option<&Entry> {
        let open = self.slots.get(vote.slot).and_then(|place| place.whole_value(vote.digest));
        open.map(|proposal| &proposal.entry).or_else(|| self.past.value(vote))
    }

    /// Whether the local log may have a value that has left memory.
    fn is_stored(&self, vote: Vote) -> bool {
        let has_passed = |place: &Place| place.stored.contains(&vote.digest);
        self.past.has(vote) || self.slots.get(vote.slot).is_some_and(has_passed)
    }

    /// Reads the requested values from the log for a peer, starting with the first. The peer asks again for
    /// any that do not arrive.
    fn read_for(&mut self, to: NodeId, votes: Vec<Vote>, out: &mut Outbox) {
        let slots = || votes.iter().map(|vote| vote.slot);
        let (Some(from), Some(last)) = (slots().min(), slots().max()) else { return };
        if self.is_reading_for(to) {
            self.fetches.backlog.push(to, votes);
        } else {
            let count = self.answer_max().min((last.0 - from.0) as usize + 1);
            let (job, bytes) = (self.job(), self.options.message_bytes_max);
            self.reading.insert(job, (to, votes));
            out.ship(job, Fetch::Entries { from, count, bytes });
        }
    }

    /// Sends a peer those of the values read from the log that it requested.
    fn give_read(&mut self, to: NodeId, votes: &[Vote], found: Fetched, out: &mut Outbox) {
        let Fetched::Entries(mut entries) = found else { return };
        let vote_of = |entry: &Entry| Vote { slot: entry.slot, digest: pbft::digest(entry) };
        entries.retain(|entry| votes.contains(&vote_of(entry)));
        if !entries.is_empty() {
            self.peers.gave(to, entries.iter().map(vote_of));
            out.send(Target::One(to), Message::Have { entries });
        }
    }

    /// Stores the values of an answer that are still needed, accepts and executes what they allow, and asks
    /// for more.
    pub(super) fn on_have(&mut self, now: Instant, from: NodeId, entries: Vec<Entry>, out: &mut Outbox) {
        let (mut learned, before) = (false, self.executed);
        let is_answer = self.fetches.close(now, from, &entries);
        for entry in entries {
            let vote = Vote { slot: entry.slot, digest: pbft::digest(&entry) };
            let wanted = self.is_wanted(vote);
            let Some(place) = self.slots.get_mut(vote.slot) else {
                // The value may be one that a pending new view must start with.
                if wanted {
                    learned = true;
                    self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, true);
                }
                continue;
            };
            let is_awaited = place.assigned == Some(vote.digest) && !place.accepted && !place.doubted;
            if !wanted && !is_awaited && place.committed != Some(vote.digest) {
                continue;
            }
            let is_known = place.knows(vote.digest);
            // Values for a new view are exempt from the memory limit, because the view cannot begin without
            // all of them.
            if !wanted && !self.has_space_for(vote.slot, entry.body.len()) {
                continue;
            }
            learned |= !is_known;
            self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, true);
            if is_awaited && self.active && self.slots.contains(vote.slot) {
                self.accept(now, vote, None, out);
            }
            self.note_decision(now, vote, out);
            self.execute(now, out);
        }
        // Only new information triggers a further request, and only to the peer that supplied it. Otherwise
        // each answer would cause a request to all peers, and each of those another answer.
        if learned {
            self.try_begin(now, Some(from), out);
        }
        self.execute(now, out);
        self.request_more(now, from, before < self.executed || (is_answer && learned), out);
    }
}
