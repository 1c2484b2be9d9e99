//! [`Peers`]: the progress of the other HoneyBadgerBFT replicas, and the retransmission of lost messages. An *epoch* is one run of the protocol. A replica drops the messages of epochs beyond its *window*, and asks for them again later.
//!
//! The core has one timer. It runs while the replica still takes part in an epoch or a connected peer is at
//! another epoch, and it only repeats requests. Its length affects how soon a loss is repaired, and never
//! what is decided.

use super::HoneyBadger;
use crate::{Outbox, Target};
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, SortedMap};
use quorate_core::wire::honeybadger::{Message, membership_epoch};
use std::time::Duration;

/// The time without progress after which a replica asks again. It doubles up to `RETRY_DOUBLINGS_MAX` times.
const RETRY_AFTER: Duration = Duration::from_millis(250);
const RETRY_DOUBLINGS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct Peers {
    /// Each peer's first unfinished epoch, as it last reported since its link came up.
    next: SortedMap<NodeId, u64>,
    missed: SortedMap<NodeId, Missed>,
    /// The connected nodes. `None` until the driver reports them.
    pub linked: Option<NodeSet>,
    /// The `next` that this replica has last broadcast in a status.
    announced: u64,
    /// Whether the first unfinished epoch has made progress since the last `announce`.
    pub has_progressed: bool,
    pub retry_at: Option<Instant>,
    retries: u32,
}

/// The epochs of which this replica may lack a peer's messages.
#[derive(Clone, Copy)]
struct Missed {
    /// The first of these epochs for which this replica has not requested a resend.
    unrequested: u64,
    last: u64,
}

/// Returns the `count`-th highest of the values: 0 if there are fewer, and `u64::MAX` if `count` is 0.
fn reached_by(count: usize, values: impl Iterator<Item = u64>) -> u64 {
    let Some(rank) = count.checked_sub(1) else { return u64::MAX };
    let mut values: Vec<u64> = values.collect();
    values.arrange_by(|a, b| b.cmp(a));
    values.get(rank).copied().unwrap_or(0)
}

impl Peers {
    /// Forgets all reports.
    pub fn reset(&mut self) {
        *self = Peers { linked: self.linked, ..Peers::default() };
    }
    /// Returns the highest epoch below which at least `count` peers report to have finished all epochs.
    pub fn finished_by(&self, count: usize) -> u64 {
        reached_by(count, self.next.values().copied())
    }
    /// The highest epoch of which this replica may lack the messages of `count` peers.
    pub fn missed_from(&self, count: usize) -> u64 {
        reached_by(count, self.missed.values().map(|missed| missed.last))
    }
    /// The peers that report to have finished `epoch`.
    pub fn ahead_of(&self, epoch: u64) -> NodeSet {
        self.next.iter().filter(|(_, next)| epoch < **next).map(|(peer, _)| *peer).collect()
    }
    /// Records that this replica may lack the peer's messages of the epochs from `first` to `last`.
    pub fn miss(&mut self, peer: NodeId, first: u64, last: u64) {
        let missed = self.missed.entry(peer).or_insert(Missed { unrequested: first, last });
        let is_requested = missed.last < missed.unrequested;
        missed.unrequested = if is_requested { first } else { missed.unrequested.min(first) };
        missed.last = missed.last.max(last);
    }
}

impl HoneyBadger {
    fn status(&self, wants_reply: bool) -> Message {
        let next = self.ledger.durable_epoch();
        Message::Status { next, begun: self.epochs.begun.max(next - 1), wants_reply }
    }

    /// Handles a peer's status. `next` is its first unfinished epoch, and `begun` is the highest epoch that
    /// it knows to have begun.
    pub(super) fn on_status(
        &mut self,
        from: NodeId,
        (next, begun): (u64, u64),
        wants_reply: bool,
        out: &mut Outbox,
    ) {
        if membership_epoch(next) < self.membership {
            self.checkpointer.help(from);
        } else if self.membership < membership_epoch(next) {
            self.checkpointer.ask();
        }
        if !self.others().contains(from) {
            return;
        }
        self.checkpointer.note_progress(from, next);
        if self.peers.next.insert(from, next).is_none() {
            self.peers.miss(from, self.epochs.retired, begun);
        }
        if self.active().is_some() && membership_epoch(begun) == self.membership {
            self.note_begun(begun);
        }
        if wants_reply {
            out.send(Target::One(from), self.status(false));
        }
    }

    /// Handles a reconnection: asks for the peer's status, and sends it this replica's messages of all open
    /// epochs again.
    pub(super) fn lost(&mut self, now: Instant, peer: NodeId, out: &mut Outbox) {
        if self.others().contains(peer) {
            self.peers.next.remove(&peer);
            (self.peers.retry_at, self.peers.retries) =
                (self.peers.retry_at.min(Some(now.after(RETRY_AFTER))), 0);
            out.send(Target::One(peer), self.status(true));
            for epoch in (self.epochs.retired..=self.epochs.begun).take(2 * super::WINDOW as usize) {
                self.resend(now, peer, epoch, NodeSet::default(), out);
            }
        }
    }

    /// Asks for the messages that were dropped because they were early, once the window has reached their epochs.
    pub(super) fn request_missed(&mut self, out: &mut Outbox) {
        let Some(setup) = self.active() else { return };
        let end = self.window_end();
        for (peer, missed) in &mut self.peers.missed {
            for epoch in missed.unrequested.max(self.epochs.retired)..end.min(missed.last.saturating_add(1)) {
                let delivered = self.epochs.get(epoch).map(|open| open.delivered(&setup)).unwrap_or_default();
                out.send(Target::One(*peer), Message::Resend { epoch, delivered });
            }
            missed.unrequested = missed.unrequested.max(end);
        }
    }

    /// Reports finished epochs, and starts or stops the timer.
    pub(super) fn announce(&mut self, now: Instant, out: &mut Outbox) {
        let (next, others) = (self.ledger.durable_epoch(), self.others());
        if self.setup.is_some() && self.peers.announced != next {
            // The first status after a start or a change of members also asks where the peers are.
            let wants_reply = std::mem::replace(&mut self.peers.announced, next) == 0;
            out.send(Target::Others, self.status(wants_reply));
        }
        if std::mem::take(&mut self.peers.has_progressed) {
            (self.peers.retry_at, self.peers.retries) = (None, 0);
        }
        let linked = self.peers.linked.map_or(others, |linked| linked.and(others));
        let differs = linked.iter().any(|peer| self.peers.next.get(&peer) != Some(&next));
        let is_open = self.epochs.retired <= self.epochs.begun.max(self.ledger.next_epoch - 1);
        if !differs && (!is_open || linked.is_empty()) {
            (self.peers.retry_at, self.peers.retries) = (None, 0);
        } else if self.peers.retry_at.is_none() {
            self.peers.retry_at = Some(now.after(RETRY_AFTER * (1 << self.peers.retries)));
        }
    }

    /// When the timer has expired, asks all peers for their status and for their messages of the open epochs,
    /// and tries to fetch decided entries.
    pub(super) fn retransmit(&mut self, now: Instant, out: &mut Outbox) {
        if self.peers.retry_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        self.peers.retries = RETRY_DOUBLINGS_MAX.min(self.peers.retries + 1);
        out.send(Target::Others, self.status(true));
        let Some(setup) = self.active() else { return };
        // This includes finished epochs, in which slower replicas may need votes that this one has yet to cast.
        for epoch in self.epochs.retired..=self.epochs.begun.max(self.ledger.next_epoch - 1) {
            let delivered = match self.peers.retries {
                // On the first timeout, claim that all proposals are delivered, so that peers resend only
                // votes. Most first timeouts come from a slow network, which repeated shards would slow down
                // further.
                1 => setup.members,
                _ => self.epochs.get(epoch).map(|open| open.delivered(&setup)).unwrap_or_default(),
            };
            out.send(Target::Others, Message::Resend { epoch, delivered });
        }
        self.fetch(now, &setup, out);
    }
}
