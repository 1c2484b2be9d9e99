//! Detects and blocks PBFT members that flood this replica. A blocked member is disconnected for a while, so
//! its messages are not even received (Clement and others, "Making Byzantine Fault Tolerant Systems Tolerate
//! Byzantine Faults", NSDI 2009, 5.2).
//!
//! That paper's protocol, Aardvark, counts all messages. Here only *useless* messages count, which neither
//! change the state nor get an answer, because a correct replica may have much more to send than others.
//! Correct replicas also send useless messages when the group is in trouble, but all at similar rates. So a
//! flood is a large number of useless messages, and many times more than all but `f` members send. A block
//! proves nothing and is short, because it may hit a correct replica that a Byzantine primary has misled.
//!
//! A replica complains about a primary that it has recently blocked, even before that primary's view has
//! begun. Otherwise it would wait for up to `f` such primaries in a row, with a timeout that doubles each
//! time.
//!
//! A long message counts up to 16 times. A member is flooding if its count in one second exceeds 256 plus
//! eight times the `(f + 1)`th highest count among members. At most `f` members are blocked at a time, and a
//! lagging replica blocks nobody.
//!
//! A primary's assignments and a member's own batches never count, because `performance` and `requests` bound
//! them. Requests relayed to the primary do not count either: a correct backup relays whatever it receives,
//! and a Byzantine sender can make all of it arrive too late.

use super::Pbft;
use super::peers::PeerStatus;
use crate::{FaultKind, Outbox};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, SortedMap, View};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{MacVotes, Message, Phase};
use std::time::Duration;

/// How long a flooding member is blocked.
pub const BLOCK_TIME: Duration = Duration::from_secs(3);
/// How long after a block the member is rejected as primary.
const DISTRUST: Duration = Duration::from_secs(10);
/// How long a member is blocked if it floods again within `DISTRUST`. This is longer because each return
/// costs another flood, and the resending of everything that the member has missed.
const REPEAT_BLOCK_TIME: Duration = Duration::from_secs(8);
/// The period over which useless messages are counted.
const SPAN: Duration = Duration::from_secs(1);
/// In one period, a member may send `USELESS_MAX` useless messages, plus `TIMES_MAX` times as many as a
/// correct replica.
const USELESS_MAX: usize = 256;
const TIMES_MAX: usize = 8;
/// A connection that was silent may deliver the useless messages of that time at once, for at most this many
/// periods.
const SILENT_SPANS_MAX: u64 = 30;
/// A message counts once, and once more per `BYTES_PER_WEIGHT`, but at most `WEIGHT_MAX` times, because a few
/// long messages are not a flood.
const BYTES_PER_WEIGHT: usize = 4 << 10;
const WEIGHT_MAX: usize = 16;
/// Votes further than this from the current view or slot do not count as progress. Otherwise a Byzantine
/// replica could send ever higher numbers for free.
const VIEWS_APART_MAX: u64 = 2;
const SLOTS_APART_MAX: u64 = 1 << 15;

/// The message counts of one member.
#[derive(Clone, Debug, Default)]
struct Account {
    useless: usize,
    /// The newest view and slot that the member has reported as accepted, committed, executed and
    /// checkpointed.
    newest: [(View, Slot); 4],
    blocked_until: Instant,
    heard: Option<Instant>,
    /// How many useless messages the member's last silence excuses, and until when.
    backlog: (usize, Instant),
}

impl Account {
    /// Records that a message has arrived. After a silence, excuses the useless messages that may have been
    /// queued meanwhile.
    fn hear(&mut self, now: Instant, executed: Slot) {
        let spans = match self.heard.replace(now).map(|at| at.max(self.blocked_until)) {
            Some(before) if before.after(SPAN) <= now => now.since(before).as_secs() / SPAN.as_secs(),
            // The group has been active, and this replica cannot tell how long the member has been silent.
            None if Slot(0) < executed => SILENT_SPANS_MAX,
            _ => return,
        };
        self.backlog = (USELESS_MAX * spans.min(SILENT_SPANS_MAX) as usize, now.after(SPAN));
    }
}

/// The recent useless messages of all peers.
#[derive(Clone, Debug, Default)]
pub(super) struct Floods {
    accounts: SortedMap<NodeId, Account>,
    /// When the current period began.
    since: Instant,
    /// An extra allowance for each peer, for answers to this replica's requests.
    asked: usize,
    /// The primary of the last active view, and when that view was left. Many messages from and to it may
    /// still be in flight.
    pub former: (NodeId, Instant),
    /// The members that were blocked recently.
    distrusted: NodeSet,
    /// The number of new votes received so far.
    pub votes: u64,
}

impl Floods {
    /// This replica has made `requests` whose answers may arrive when it no longer needs them.
    pub fn asks(&mut self, now: Instant, requests: usize) {
        self.renew(now);
        self.asked += requests * WEIGHT_MAX;
    }
    /// Begins a new period if the current one has ended.
    fn renew(&mut self, now: Instant) {
        if SPAN <= now.since(self.since) {
            (self.since, self.asked) = (now, self.asked / 2);
            self.accounts.values_mut().for_each(|account| account.useless = 0);
        }
    }
    /// Forgets the blocks that ended more than `DISTRUST` ago.
    pub fn forgive(&mut self, now: Instant) {
        let is_recent = |node: &NodeId| now < self.accounts[node].blocked_until.after(DISTRUST);
        self.distrusted = self.distrusted.iter().filter(is_recent).collect();
    }
    /// Blocks a member, and returns when the block ends.
    fn block(&mut self, now: Instant, node: NodeId) -> Instant {
        let until = now.after(if self.distrusted.insert(node) { BLOCK_TIME } else { REPEAT_BLOCK_TIME });
        self.accounts.entry(node).or_default().blocked_until = until;
        until
    }
    /// Counts a useless message, and returns whether its sender is now flooding.
    fn charge(&mut self, now: Instant, node: NodeId, weight: usize, faulty: usize) -> bool {
        self.renew(now);
        let account = self.accounts.entry(node).or_default();
        if now < account.backlog.1 && weight <= account.backlog.0 {
            account.backlog.0 -= weight;
            return false;
        }
        account.useless += weight;
        let Some(surplus) = account.useless.checked_sub(USELESS_MAX + self.asked) else { return false };
        let is_alike = |other: &&Account| now < other.blocked_until || surplus <= TIMES_MAX * other.useless;
        0 < surplus && self.accounts.values().filter(is_alike).count() <= faulty
    }
}

/// Returns the view and slot that a message shows its sender to have reached, with the matching index into
/// [`Account::newest`].
fn reach(message: &Message, own: View) -> Option<(usize, View, Slot)> {
    let (phase, view, votes) = match message {
        Message::Prepare { view, votes } => (Phase::Prepare, view, votes),
        Message::Commit { view, votes } => (Phase::Commit, view, votes),
        Message::MacVotes(MacVotes { phase, view, votes, .. }) => (*phase, view, votes),
        Message::Status(status) | Message::Idle { status, .. } => return Some((2, own, status.executed)),
        Message::Checkpoint { vote, .. } | Message::CosignedCheckpoint { vote, .. } => {
            return Some((3, own, vote.slot));
        }
        _ => return None,
    };
    Some((usize::from(phase == Phase::Commit), *view, votes.last()?.slot))
}

/// Returns how many times a useless message counts, by its size.
fn weight(message: &Message) -> usize {
    let of_entry = |entry: &Entry| size_of::<Entry>() + entry.body.len();
    let bytes = match message {
        Message::PrePrepare { proposals, .. } => proposals.iter().map(|p| of_entry(&p.entry)).sum(),
        Message::Decided { entries, votes } => {
            size_of_val(&votes[..]) + entries.iter().map(of_entry).sum::<usize>()
        }
        Message::Have { entries } => entries.iter().map(of_entry).sum(),
        Message::MacVotes(mac_votes) => size_of_val(&mac_votes.macs[..]),
        Message::Collected(collected) => size_of_val(&collected.certificates[..]),
        Message::Prepare { votes, .. } | Message::Commit { votes, .. } | Message::Want { votes } => {
            size_of_val(&votes[..])
        }
        Message::Request { batch } | Message::Body { batch } => batch.body.len(),
        Message::Chunk { body, .. }
        | Message::ChunkRequest { ranges: body, .. }
        | Message::Shown { proposals: body }
        | Message::Accuse { proof: body } => body.len(),
        Message::ViewChange(change) => size_of_val(&change.accepted[..]),
        Message::NewView(view) => view.changes.iter().map(|change| size_of_val(&change.accepted[..])).sum(),
        _ => 0,
    };
    WEIGHT_MAX.min(1 + bytes / BYTES_PER_WEIGHT)
}

impl Pbft {
    /// Whether this view's primary was blocked recently. If more than `f` members were, the blocks are
    /// disregarded, because some of them hit correct members.
    pub(super) fn has_primary_flooded(&self) -> bool {
        let distrusted = self.floods.distrusted;
        distrusted.contains(self.primary()) && distrusted.len() <= self.quorum.f()
    }

    /// Handles a member's message unless the member is blocked, and blocks it if the message makes a flood.
    pub(super) fn receive_metered(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        let account = self.floods.accounts.entry(from).or_default();
        if now < account.blocked_until {
            return;
        }
        account.hear(now, self.executed);
        // Until a later view begins, others may still take this replica for the primary, and relay their requests to it.
        if !self.active && self.floods.former.0 == self.me {
            self.floods.former.1 = now;
        }
        if self.is_due(now, from, &message) || self.shows_progress(from, &message) {
            return self.on_message(now, from, message, out);
        }
        let (weight, before) = (weight(&message), self.effects(out));
        self.on_message(now, from, message, out);
        let is_useless = self.effects(out) == before && self.can_count_useless(now);
        if is_useless && self.floods.charge(now, from, weight, self.quorum.f()) {
            let until = self.floods.block(now, from);
            out.fault(from, FaultKind::Floods { until });
        }
    }

    /// Whether this replica can tell which messages are useless. It cannot while it lags, in slots or by an
    /// epoch, or while it has too few peers to compare, as when connections come up one by one after a start.
    fn can_count_useless(&self, now: Instant) -> bool {
        let is_in_sync = |status: &PeerStatus| self.is_fresh(now, status) && status.executed <= self.executed;
        let in_sync = self.peers.statuses().filter(|(_, status)| is_in_sync(status)).count();
        self.quorum.strong() <= in_sync + 1
            && !self.is_transferring()
            && self.boundary() != Some(self.executed)
    }

    /// Whether a message is exempt because other limits cover it. A primary is measured by its throughput
    /// (`pace`), and each sender of batches has its own quota (`requests`).
    fn is_due(&self, now: Instant, from: NodeId, message: &Message) -> bool {
        let (former, left) = self.floods.former;
        let leads = |node| {
            self.leader() == Some(node)
                || self.primary() == node
                || (former == node && now.since(left) < BLOCK_TIME)
        };
        match message {
            Message::PrePrepare { .. } | Message::Collected(_) | Message::Shown { .. } => leads(from),
            Message::Request { batch } if batch.origin.node == from => !self.requests.is_forger(now, from),
            // A correct backup relays whatever it receives, and a Byzantine sender can make all of it arrive
            // too late.
            Message::Request { .. } | Message::Holds { .. } => leads(self.me),
            Message::Body { batch } => batch.origin.node == from,
            _ => false,
        }
    }

    /// Whether the message shows new progress by its sender. Such a message is exempt, because all votes
    /// arrive too late over a slow link, and too early after a pause of this replica.
    fn shows_progress(&mut self, from: NodeId, message: &Message) -> bool {
        let Some((kind, view, slot)) = reach(message, self.view) else { return false };
        // All old views, including those of earlier epochs, count as one.
        let view = view.max(View(self.view.0.saturating_sub(VIEWS_APART_MAX)));
        let newest = &mut self.floods.accounts.entry(from).or_default().newest[kind];
        let is_near = view.0.abs_diff(self.view.0) <= VIEWS_APART_MAX
            && slot.0.abs_diff(self.executed.0) <= SLOTS_APART_MAX;
        let shows_progress = *newest < (view, slot) && is_near;
        if shows_progress {
            *newest = (view, slot);
        }
        shows_progress
    }

    /// A value that changes with every message that affects the state or gets an answer.
    fn effects(&self, out: &Outbox) -> impl PartialEq + use<> {
        let asked = out.sends.len()
            + out.records.len()
            + out.ships.len()
            + self.fetches.backlog.len()
            + self.transfer.uploads.backlog.len();
        (self.executed, self.slots.bytes(), self.requests.len(), self.floods.votes, asked)
    }
}
