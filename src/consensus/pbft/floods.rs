//! A member that floods is barred: for a while it has no link to this replica, and what it says is not even received (Clement and others,
//! "Making Byzantine Fault Tolerant Systems Tolerate Byzantine Faults", NSDI 2009, 5.2).
//!
//! Aardvark counts all messages. Here only *waste* counts, what neither tells nor is answered, for a correct replica may have much more to
//! say than others. Correct ones waste too when a group is in trouble, but all alike: so a flood is much waste, and many times that of all
//! but `f`. A bar proves nothing, and is short, as it may hit a correct replica that a lying primary has led astray.
//!
//! Whoever was barred lately is complained of as primary, also of a view that has not begun: `f` of them in a row would else be waited for
//! with a patience that doubles.
//!
//! A long message counts up to 16 times. A member is flooding if its count in one second exceeds 256 plus eight times the `(f + 1)`th
//! highest count among members. At most `f` members are blocked at a time, and a lagging replica blocks nobody.
//!
//! A primary's assignments and a member's own batches never count, because `performance` and `requests` bound them. Requests relayed to the
//! primary do not count either: a correct backup relays whatever it receives, and a Byzantine origin can make all of it arrive too late.

use super::Pbft;
use super::peers::PeerStatus;
use crate::{FaultKind, Outbox};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, SortedMap, View};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{MacVotes, Message, Phase};
use std::time::Duration;

/// For so long a member is barred.
pub const BLOCK_TIME: Duration = Duration::from_secs(3);
/// For so long after that it is not wanted as primary.
const DISTRUST: Duration = Duration::from_secs(10);
/// Who floods again within that time is barred for longer: each return costs a flood, and all that it has missed.
const REPEAT_BLOCK_TIME: Duration = Duration::from_secs(8);
/// Waste is summed over so much time.
const SPAN: Duration = Duration::from_secs(1);
/// So much anybody may waste in it, and so many times what a correct replica does beside that.
const USELESS_MAX: usize = 256;
const TIMES_MAX: usize = 8;
/// A link that was silent may deliver the waste of that time at once, of this many spans at most.
const SILENT_SPANS_MAX: u64 = 30;
/// A message counts once, and once more for so many bytes, but so often at most: a few long ones are no flood.
const BYTES_PER_WEIGHT: usize = 4 << 10;
const WEIGHT_MAX: usize = 16;
/// Words about what is farther away are waste, or a liar could count on for ever.
const VIEWS_APART_MAX: u64 = 2;
const SLOTS_APART_MAX: u64 = 1 << 15;

/// What one member has said.
#[derive(Clone, Debug, Default)]
struct Account {
    useless: usize,
    /// The newest that it has accepted, committed, executed and made a checkpoint of.
    newest: [(View, Slot); 4],
    blocked_until: Instant,
    heard: Option<Instant>,
    /// The waste that its last silence excuses, and until when.
    backlog: (usize, Instant),
}

impl Account {
    fn hear(&mut self, now: Instant, executed: Slot) {
        let spans = match self.heard.replace(now).map(|at| at.max(self.blocked_until)) {
            Some(before) if before.after(SPAN) <= now => now.since(before).as_secs() / SPAN.as_secs(),
            // The group has been at work, and this replica cannot tell for how long it has not heard the member.
            None if Slot(0) < executed => SILENT_SPANS_MAX,
            _ => return,
        };
        self.backlog = (USELESS_MAX * spans.min(SILENT_SPANS_MAX) as usize, now.after(SPAN));
    }
}

/// What the others have wasted lately.
#[derive(Clone, Debug, Default)]
pub(super) struct Floods {
    accounts: SortedMap<NodeId, Account>,
    since: Instant,
    /// So much more each may waste, for it was asked.
    asked: usize,
    /// The primary of the last view that had begun, and when that was left: much may still be on its way from it, and to it.
    pub former: (NodeId, Instant),
    /// Who was barred lately.
    distrusted: NodeSet,
    /// Votes that were not known before.
    pub votes: u64,
}

impl Floods {
    /// This replica has made `requests` whose answers may arrive when it no longer needs them.
    pub fn asks(&mut self, now: Instant, requests: usize) {
        self.renew(now);
        self.asked += requests * WEIGHT_MAX;
    }
    fn renew(&mut self, now: Instant) {
        if SPAN <= now.since(self.since) {
            (self.since, self.asked) = (now, self.asked / 2);
            self.accounts.values_mut().for_each(|account| account.useless = 0);
        }
    }
    /// Bars of long ago are held against nobody.
    pub fn forgive(&mut self, now: Instant) {
        let is_recent = |node: &NodeId| now < self.accounts[node].blocked_until.after(DISTRUST);
        self.distrusted = self.distrusted.iter().filter(is_recent).collect();
    }
    /// Bars a member, and says until when.
    fn block(&mut self, now: Instant, node: NodeId) -> Instant {
        let until = now.after(if self.distrusted.insert(node) { BLOCK_TIME } else { REPEAT_BLOCK_TIME });
        self.accounts.entry(node).or_default().blocked_until = until;
        until
    }
    /// Counts waste. Whether that makes it a flood.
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

/// How far its sender has come by this message, and in which of [`Account::newest`].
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
        Message::Request { batch } => batch.body.len(),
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
    /// Whether this view's primary was barred lately. If more were than may lie, it was not their fault.
    pub(super) fn has_primary_flooded(&self) -> bool {
        let distrusted = self.floods.distrusted;
        distrusted.contains(self.primary()) && distrusted.len() <= self.quorum.f()
    }

    /// Takes a member's message, unless it is barred, and bars it if that was one too many.
    pub(super) fn weigh(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        let account = self.floods.accounts.entry(from).or_default();
        if now < account.blocked_until {
            return;
        }
        account.hear(now, self.executed);
        // Until a later view begins, others may still take this replica for the primary, and relay their requests to it.
        if !self.active && self.floods.former.0 == self.me {
            self.floods.former.1 = now;
        }
        if self.is_due(now, from, &message) || self.goes_on(from, &message) {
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

    /// Who is behind cannot, in slots or by an epoch, nor who has too few others to compare with: after a start links come up one by one.
    fn can_count_useless(&self, now: Instant) -> bool {
        let is_in_sync = |status: &PeerStatus| self.is_fresh(now, status) && status.executed <= self.executed;
        let in_sync = self.peers.statuses().filter(|(_, status)| is_in_sync(status)).count();
        self.quorum.strong() <= in_sync + 1
            && !self.is_transferring()
            && self.boundary() != Some(self.executed)
    }

    /// What has other bounds: a primary is judged by what it gets done (`pace`), and each origin has its share (`requests`).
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
            // A correct backup passes on whatever it is shown, and a liar can see to it that all of that comes too late.
            Message::Request { .. } => leads(self.me),
            _ => false,
        }
    }

    /// Whether it has come farther than it had said. Over a slow link all words come too late, and after a pause of this replica too early.
    fn goes_on(&mut self, from: NodeId, message: &Message) -> bool {
        let Some((kind, view, slot)) = reach(message, self.view) else { return false };
        // All views of long ago, and so of earlier epochs, count as one.
        let view = view.max(View(self.view.0.saturating_sub(VIEWS_APART_MAX)));
        let newest = &mut self.floods.accounts.entry(from).or_default().newest[kind];
        let is_near = view.0.abs_diff(self.view.0) <= VIEWS_APART_MAX
            && slot.0.abs_diff(self.executed.0) <= SLOTS_APART_MAX;
        let goes_on = *newest < (view, slot) && is_near;
        if goes_on {
            *newest = (view, slot);
        }
        goes_on
    }

    /// Changes with every message that tells something or is answered.
    fn effects(&self, out: &Outbox) -> impl PartialEq + use<> {
        let asked = out.sends.len()
            + out.records.len()
            + out.ships.len()
            + self.fetches.backlog.len()
            + self.transfer.uploads.backlog.len();
        (self.executed, self.slots.bytes(), self.requests.len(), self.floods.votes, asked)
    }
}
