//! The two sides of a certified state transfer (Castro and Liskov, TOCS 2002, 6.2): [`Download`] chooses a
//! *source*, the peer to fetch from, and requests chunks. [`Uploads`] answers the requests of others. A state
//! is *certified* if a quorum has signed its digest.
//!
//! A state is divided into numbered *ranges*. A download first fetches the *manifest*: the digests of the
//! ranges, which together hash to the certified digest. It then fetches the ranges in which the local
//! snapshot differs. The node verifies and writes them, and keeps the verified ones.
//!
//! If the source sends invalid data, disconnects or is too slow, another source continues from the same
//! point. Slow sources are tried last from then on, and the time allowed doubles only after `f + 1` sources
//! were slow. If no peer has the state any more, the replica picks another state.

use super::pipeline::{Backlog, Window};
use super::{Certified, Vote};
use crate::{FaultKind, Fetch, Fetched, Outbox, Target};
use quorate_core::base::{
    Arrange, Body, Instant, JobId, NodeId, NodeSet, Slot, SortedMap, SortedSet, Stamp, Term,
};
use quorate_core::limits::RANGES_MAX;
use quorate_core::wire::Message;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

/// A source is too slow if one response takes this many times the timeout, plus a microsecond per byte.
/// Otherwise a Byzantine source could prolong a transfer for ever by sending one byte at a time.
const RESPONSE_FACTOR: u32 = 8;
/// The time allowed for a response doubles after every `f + 1` slow sources, because on slow links no source
/// is faster. It doubles at most this many times.
const DOUBLINGS_MAX: u32 = 5;
/// Offsets and sizes are below this, so that their sums cannot overflow.
const BYTES_MAX: u64 = 1 << 62;
/// The most bytes that are requested ahead. They must fit the source's send queue.
const AHEAD_BYTES_MAX: u64 = 8 << 20;

/// How a protocol sends the two messages of a transfer.
pub(crate) trait TransferMessages {
    fn request(request: ChunkRequest) -> Message;
    fn chunk(chunk: Chunk) -> Message;
}

/// A request for the next chunk of a response.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ChunkRequest {
    pub slot: Slot,
    pub offset: u64,
    /// Identifies the response. Chunks of other rounds are stale.
    pub round: u64,
    /// The requested ranges. Empty to request the manifest.
    pub ranges: Body,
}

/// A chunk of a response. An empty body means that the source lacks the requested state, and `slot` is then
/// the state that it has.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Chunk {
    pub round: u64,
    pub slot: Slot,
    pub stamp: Stamp,
    pub offset: u64,
    pub total: u64,
    pub body: Body,
}

/// A certified state, and a replica that may have it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Offer {
    pub state: Vote,
    /// The term that the installed snapshot is to record.
    pub term: Term,
    pub source: NodeId,
}

/// Sorts offers with the newest state first. The order of the sources differs for each replica, to spread the
/// load.
pub(crate) fn sort_offers(offers: &mut [Offer], me: NodeId) {
    offers.arrange_by_key(|offer| (Reverse(offer.state.slot), offer.source.0.wrapping_sub(me.0)));
}

/// The receiving side. Methods that may change the source take the current offers, sorted by [`sort_offers`].
#[derive(Clone, Debug)]
pub(crate) struct Download<M> {
    current: Option<Current>,
    /// The id of the newest response that was requested (`ChunkRequest::round`).
    round: u64,
    /// The offers (slot and source) whose source lacked the state, sent a false one or was too slow. All
    /// other offers are tried before them.
    failed: SortedSet<(Slot, NodeId)>,
    /// Whether to ask a source for each of its offered states, even after it has answered that it has one
    /// other state. It is set in every second pass over the offers, because a source that has restarted may
    /// name a state that it lacks, and still have another.
    asks_for_each: bool,
    /// The sources that were too slow since the last installed state.
    slow: NodeSet,
    /// How often a source was too slow since the last installed state.
    slow_times: u32,
    messages: PhantomData<M>,
}

/// The response that is being received.
#[derive(Clone, Debug)]
struct Current {
    offer: Offer,
    round: u64,
    ranges: Body,
    /// The offset of the next chunk.
    next: u64,
    /// The response's size and the state's timestamp, as the first chunk has claimed them.
    whole: Option<(u64, Stamp)>,
    /// When data last arrived.
    last_data_at: Instant,
    /// When the first chunk was requested.
    asked_at: Instant,
    /// The offsets of the open requests, from `next` on, and when each was sent.
    open: VecDeque<(u64, Instant)>,
    /// Limits the number of open requests.
    window: Window,
}

impl Current {
    fn is_complete(&self) -> bool {
        self.whole.is_some_and(|(total, _)| self.next == total)
    }
    fn request<M: TransferMessages>(&self, offset: u64, out: &mut Outbox) {
        let (slot, round, ranges) = (self.offer.state.slot, self.round, self.ranges.clone());
        out.send(Target::One(self.offer.source), M::request(ChunkRequest { slot, offset, round, ranges }));
    }
    /// Abandons the open requests, and asks for the next chunk.
    fn restart<M: TransferMessages>(&mut self, now: Instant, out: &mut Outbox) {
        if 1 < self.open.len() {
            self.window.lost();
        }
        self.open = [(self.next, now)].into();
        self.request::<M>(self.next, out);
    }
    /// Fills the window after a chunk of `bytes` has arrived. With a correct source, all chunks but the last
    /// have that size.
    fn advance<M: TransferMessages>(&mut self, now: Instant, bytes: u64, total: u64, out: &mut Outbox) {
        self.next += bytes;
        if let Some((_, sent)) = self.open.pop_front() {
            self.window.answered(now.since(sent));
        }
        if self.open.front().is_some_and(|(offset, _)| *offset != self.next) {
            self.open.clear();
        }
        let mut offset = self.open.back().map_or(self.next, |(last, _)| last + bytes);
        while offset < total.min(self.next + AHEAD_BYTES_MAX) && self.open.len() < self.window.size() {
            self.request::<M>(offset, out);
            self.open.push_back((offset, now));
            offset += bytes;
        }
    }
}

impl<M> Default for Download<M> {
    fn default() -> Download<M> {
        let (current, round, failed, asks_for_each, slow, slow_times, messages) = Default::default();
        Download { current, round, failed, asks_for_each, slow, slow_times, messages }
    }
}

impl<M: TransferMessages> Download<M> {
    /// The state that is being received.
    pub fn target(&self) -> Option<Vote> {
        self.current.as_ref().map(|current| current.offer.state)
    }
    /// The replica from which the state is being received.
    pub fn source(&self) -> Option<NodeId> {
        self.current.as_ref().map(|current| current.offer.source)
    }
    /// Whether a chunk belongs to the current response.
    pub fn expects(&self, from: NodeId, chunk: &Chunk) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| (current.offer.source, current.round) == (from, chunk.round))
    }
    /// Stops, because the replica has reached the state by itself.
    pub fn cancel(&mut self) {
        self.current = None;
    }
    /// Resets the download after a state has been installed.
    pub fn finish(&mut self) {
        *self = Download { round: self.round, ..Download::default() };
    }

    /// Repeats a request, or switches to another source if this one is silent for `timeout` or too slow.
    /// `weak` is `f + 1`.
    pub fn retry(
        &mut self,
        now: Instant,
        (timeout, weak): (Duration, usize),
        offers: &[Offer],
        out: &mut Outbox,
    ) {
        let Some(current) = &mut self.current else { return };
        let offer = current.offer;
        let first_byte =
            timeout * RESPONSE_FACTOR * (1 << (self.slow_times / weak as u32).min(DOUBLINGS_MAX));
        let is_slow = first_byte + Duration::from_micros(current.next) <= now.since(current.asked_at);
        match (timeout <= now.since(current.last_data_at), current.is_complete()) {
            // The node is copying a lot of local data, or has lost a chunk. The source is not at fault, and
            // keeps the state as long as it is requested.
            (true, true) => self.begin(now, offer, out),
            (true, false) => self.choose_source(now, None, offers, out),
            (false, true) => (),
            (false, false) if is_slow => {
                self.slow.insert(current.offer.source);
                self.slow_times += 1;
                self.choose_source(now, None, offers, out);
            }
            (false, false) if current.open.front().is_some_and(|(_, sent)| timeout <= now.since(*sent)) => {
                current.restart::<M>(now, out)
            }
            // A pipelined request is still unanswered although an earlier one was answered. With a window of
            // one, no later chunk would reveal that it was dropped, so repeat it now.
            (false, false)
                if current.window.size() == 1
                    && current.open.front().is_some_and(|(_, sent)| *sent < current.last_data_at) =>
            {
                current.window.lost();
                current.restart::<M>(now, out);
            }
            (false, false) => current.request::<M>(current.next, out),
        }
    }

    /// Continues the current state with its next source, or begins the newest state. `has` is the slot of the
    /// state that the last source claims to have instead. That claim may be false, so other sources are tried
    /// before another state is.
    pub fn choose_source(&mut self, now: Instant, has: Option<Slot>, offers: &[Offer], out: &mut Outbox) {
        let (previous_target, key) = (self.target(), |offer: &Offer| (offer.state.slot, offer.source));
        if let Some(Current { offer: last, .. }) = self.current.take() {
            let is_denied = |offer: &&Offer| offer.source == last.source && Some(offer.state.slot) != has;
            self.failed.insert(key(&last));
            if has.is_none() || !self.asks_for_each {
                self.failed.extend(offers.iter().filter(is_denied).map(key));
            }
        }
        self.failed.retain(|failed| offers.iter().any(|offer| key(offer) == *failed));
        let open = offers.iter().filter(|offer| !self.failed.contains(&key(offer)));
        // A source that was slow with one state is also tried last for the next state.
        match open
            .min_by_key(|offer| (self.slow.contains(offer.source), Some(offer.state) != previous_target))
        {
            Some(offer) => self.begin(now, *offer, out),
            None => {
                self.asks_for_each ^= !self.failed.is_empty();
                self.failed.clear();
            }
        }
    }

    /// Begins a transfer, always with the manifest. The node knows which ranges it has verified, and asks for
    /// the rest.
    fn begin(&mut self, now: Instant, offer: Offer, out: &mut Outbox) {
        self.request_ranges(now, offer, Body::EMPTY, out);
    }

    fn request_ranges(&mut self, now: Instant, offer: Offer, ranges: Body, out: &mut Outbox) {
        self.round += 1;
        let window = self.current.as_ref().map(|current| current.window).unwrap_or_default();
        let current = Current {
            offer,
            round: self.round,
            ranges,
            next: 0,
            whole: None,
            last_data_at: now,
            asked_at: now,
            open: VecDeque::new(),
            window,
        };
        self.current.insert(current).restart::<M>(now, out);
    }

    /// Returns the offer that is being downloaded, if it is for the state at `slot`.
    fn offer_at(&self, slot: Slot) -> Option<Offer> {
        self.current.as_ref().map(|current| current.offer).filter(|offer| offer.state.slot == slot)
    }

    /// Handles `Input::Wanted`: requests the ranges that the node still lacks.
    pub fn wanted(&mut self, now: Instant, slot: Slot, ranges: Body, out: &mut Outbox) {
        match self.offer_at(slot) {
            Some(offer) => self.request_ranges(now, offer, ranges, out),
            None => self.round += 1,
        }
    }

    /// Handles `Input::Poisoned`: reports the source whose data failed verification, and switches to another.
    pub fn poisoned(&mut self, now: Instant, slot: Slot, offers: &[Offer], out: &mut Outbox) {
        if let Some(offer) = self.offer_at(slot) {
            out.fault(offer.source, FaultKind::PoisonedState { slot });
            self.choose_source(now, None, offers, out);
        }
    }

    /// Handles `Input::Rewound`: the node has lost chunks before they reached its disk, so they are requested
    /// again from the offset `next`.
    pub fn rewound(&mut self, now: Instant, slot: Slot, next: u64, out: &mut Outbox) {
        if let Some(current) = self.current.as_mut().filter(|current| current.offer.state.slot == slot) {
            (current.next, current.last_data_at) = (next, now);
            // The source has lost nothing, so the window may grow again.
            current.open.clear();
            current.window = Window::default();
            current.restart::<M>(now, out);
        }
    }

    /// Passes an [expected](Self::expects) chunk to the node, and requests the next one.
    pub fn receive(&mut self, now: Instant, chunk: Chunk, offers: &[Offer], out: &mut Outbox) {
        let Chunk { slot, stamp, offset, total, body, .. } = chunk;
        if body.is_empty() {
            return self.choose_source(now, Some(slot), offers, out);
        }
        let Some(current) = &mut self.current else { return };
        let fits = slot == current.offer.state.slot
            && offset == current.next
            && current.whole.is_none_or(|known| known == (total, stamp))
            && total < BYTES_MAX
            && body.len() as u64 <= total.saturating_sub(offset);
        if !fits {
            // A chunk that was requested twice arrives twice, and is ignored. A chunk that arrives ahead of
            // its turn shows that an earlier one was lost.
            if current.open.iter().skip(1).any(|(open, _)| *open == offset) {
                current.restart::<M>(now, out);
            }
            return;
        }
        (current.whole, current.last_data_at) = (Some((total, stamp)), now);
        current.advance::<M>(now, body.len() as u64, total, out);
        let certified = Certified { digest: current.offer.state.digest, ranges: current.ranges.clone() };
        out.install_certified(slot, stamp, offset, total, body, certified);
        out.installs.last_mut().expect("it was just added").term = current.offer.term;
    }
}

/// The sending side: the chunks that are being read for other replicas, at most one for each.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uploads {
    reading: SortedMap<JobId, (NodeId, ChunkRequest)>,
    /// The requests that wait while a chunk is being read for the same replica.
    pub backlog: Backlog<ChunkRequest>,
}

impl Uploads {
    /// Returns a well-formed request, unless it must wait for an earlier one.
    pub fn admit(&mut self, from: NodeId, request: ChunkRequest) -> Option<ChunkRequest> {
        let ChunkRequest { offset, ranges, .. } = &request;
        if BYTES_MAX <= *offset || RANGES_MAX < ranges.len() / 4 || !ranges.len().is_multiple_of(4) {
            return None;
        }
        let Some((_, current)) = self.reading.values().find(|(node, _)| *node == from) else {
            return Some(request);
        };
        if *current != request {
            // Copy the ranges, because the original would keep its whole frame in memory.
            self.backlog
                .push(from, ChunkRequest { ranges: Body::new(ranges.bytes().to_vec().into()), ..request });
        }
        None
    }

    /// Starts the disk read of a chunk of at most `bytes`, for a request that `admit` has returned.
    pub fn read(&mut self, job: JobId, from: NodeId, request: ChunkRequest, bytes: usize, out: &mut Outbox) {
        let ChunkRequest { slot, offset, ranges, .. } = request.clone();
        self.reading.insert(job, (from, request));
        out.ship(job, Fetch::Ranges { slot, ranges, offset, bytes });
    }

    /// Sends the result of a disk read, if the job is an upload. `newest` is the slot of the newest state
    /// that this replica can send. Returns the next waiting request of the same receiver.
    pub fn send<M: TransferMessages>(
        &mut self,
        job: JobId,
        found: Fetched,
        newest: Slot,
        out: &mut Outbox,
    ) -> Option<(NodeId, ChunkRequest)> {
        let (to, ChunkRequest { round, .. }) = self.reading.remove(&job)?;
        let chunk = match found {
            Fetched::Chunk { slot, stamp, offset, total, body, .. } => {
                Chunk { round, slot, stamp, offset, total, body }
            }
            Fetched::Entries(_) | Fetched::Gone => {
                Chunk { round, slot: newest, stamp: Stamp::ZERO, offset: 0, total: 0, body: Body::EMPTY }
            }
        };
        out.send(Target::One(to), M::chunk(chunk));
        Some((to, self.backlog.pop(to)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Digest, GROUP_ONE};
    use quorate_core::wire::pbft::Message as Pbft;

    /// Returns the number of round trips that 1,000 chunks take.
    fn round_trips(has_backlog: bool) -> usize {
        let offer = Offer {
            state: Vote { slot: Slot(9), digest: Digest::of(b"") },
            term: Term::ZERO,
            source: NodeId(1),
        };
        let (mut download, mut uploads, mut out) =
            (Download::<Pbft>::default(), Uploads::default(), Outbox::default());
        out.enter(GROUP_ONE);
        download.choose_source(Instant::ZERO, None, &[offer], &mut out);
        for trip in 1..2000 {
            let now = Instant::ZERO.after(Duration::from_millis(200 * trip));
            for send in
                std::mem::take(&mut out.sends).into_iter().take(if has_backlog { usize::MAX } else { 1 })
            {
                let Message::Pbft(Pbft::ChunkRequest { slot, offset, round, ranges }) = send.message else {
                    panic!()
                };
                if let Some(request) = uploads.admit(NodeId(2), ChunkRequest { slot, offset, round, ranges })
                {
                    uploads.read(JobId(1), NodeId(2), request, 4, &mut out);
                }
            }
            assert!(out.ships.len() <= 1);
            while let Some(Fetch::Ranges { slot, offset, .. }) = out.ships.pop().map(|ship| ship.fetch) {
                let (term, stamp, total, body) = (Term::ZERO, Stamp(1), 4000, Body::new(vec![0; 4].into()));
                if let Some((to, next)) = uploads.send::<Pbft>(
                    JobId(1),
                    Fetched::Chunk { slot, term, stamp, offset, total, body },
                    slot,
                    &mut out,
                ) {
                    uploads.read(JobId(1), to, next, 4, &mut out);
                }
            }
            for send in std::mem::take(&mut out.sends) {
                let Message::Pbft(Pbft::Chunk { round, slot, stamp, offset, total, body }) = send.message
                else {
                    panic!()
                };
                download.receive(now, Chunk { round, slot, stamp, offset, total, body }, &[], &mut out);
            }
            if out.installs.iter().map(|install| install.offset).eq((0..4000).step_by(4)) {
                return trip as usize;
            }
        }
        panic!("only {} chunks have arrived", out.installs.len())
    }

    #[test]
    fn chunks_are_pipelined_and_a_source_without_a_backlog_loses_little() {
        assert_eq!([true, false].map(round_trips), [21, 1006]);
    }

    #[test]
    fn every_state_is_requested_of_a_source_that_names_the_wrong_one() {
        let offer = |slot| Offer {
            state: Vote { slot: Slot(slot), digest: Digest::of(b"") },
            term: Term::ZERO,
            source: NodeId(1),
        };
        let (mut download, mut out) =
            (Download::<quorate_core::wire::pbft::Message>::default(), Outbox::default());
        out.enter(GROUP_ONE);
        let asked = [(); 5].map(|()| {
            download.choose_source(Instant::ZERO, Some(Slot(96)), &[192, 144, 96].map(offer), &mut out);
            download.target().map(|state| state.slot.0)
        });
        assert_eq!(asked, [Some(192), Some(96), None, Some(192), Some(144)]);
    }
}
