//! Quiescence in PBFT: an idle group stops its status messages, which are its only periodic work.
//!
//! Quiescence stops that one timer. A quiescent replica handles every message as usual, and any request or
//! open slot starts the usual timers. A replica quiesces only when *every* connected ("linked") member is *in
//! sync*, that is, has reported the same state as its own. So a Byzantine member can keep it awake, but
//! cannot hide a correct member that is ahead.
//!
//! - A request, an assigned slot, `Wake`, `Transfer`, `Drain` or the primary's full disk wakes a replica and
//!   starts the usual timers.
//! - An ordinary status, a different `Idle`, `Lost` or a returning link wakes it until that member reports
//!   the same state again.
//! - A lost link wakes nobody. The group replaces a dead primary at its next request.
//! - Without a linked quorum, a view change, complaint or unstable checkpoint waits for `Links`. A waiting
//!   request keeps the replica awake.
//! - Up to `f` replicas that ask for a later view in vain count as in sync, because nobody has to follow
//!   them.
//!
//! A core that quiesces drops all cached bodies, which the log has, and frees its buffers. PBFT keeps about 1
//! KiB for each slot since the last stable checkpoint, because a view change must report those slots; that is
//! up to 511 slots. It also keeps a 32-byte digest for each of the last 16,384 slots.

use super::peers::PeerStatus;
use super::{Pbft, set};
use crate::{Input, LogSpace, Outbox, QUIESCE_AFTER, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, View};
use quorate_core::wire::pbft::{Message, Status};

/// The state that replicas compare to find out whether they are in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    /// The current view, or the target of the running view change.
    view: View,
    /// Whether `view` has begun.
    active: bool,
    /// The slot of the newest stable checkpoint.
    stable: Slot,
    executed: Slot,
}

impl Position {
    fn of(status: PeerStatus) -> Position {
        Position {
            view: status.view,
            active: status.active,
            stable: status.stable,
            executed: status.executed,
        }
    }
    /// Whether a replica at this position lacks a view, a stable checkpoint or an executed slot that a
    /// replica at `other` has.
    fn trails(self, other: Position) -> bool {
        // A view that has not begun has nothing to offer, and a replica that asks for one alone may wait for ever.
        let lacks_view = (other.active && (self.view, self.active) < (other.view, true))
            || self.view.epoch() < other.view.epoch();
        lacks_view || self.stable < other.stable || self.executed < other.executed
    }
    fn is_in_sync_with(self, other: Position) -> bool {
        !self.trails(other) && !other.trails(self)
    }
}

/// The state of quiescence. It keeps its default until the first `Input::Links`.
#[derive(Clone, Debug, Default)]
pub(super) struct Quiescence {
    /// The nodes with a live link, members or not.
    linked: Option<NodeSet>,
    /// This replica's position, to which `in_sync` refers.
    position: Position,
    /// The members that have reported being idle and in sync with `position`, and nothing else since.
    in_sync: NodeSet,
    /// The replica stays awake until then, because of a request.
    busy_until: Instant,
    /// This replica has announced that it is idle, and has had no work since.
    is_idle: bool,
    /// At the end of the last turn, this replica was idle and all linked members were in sync. The status
    /// timer is stopped.
    is_quiescent: bool,
    /// Memory was released since it became idle. A Byzantine member must not be able to trigger that again and again.
    has_released: bool,
}

impl Quiescence {
    pub(super) fn set_links(&mut self, linked: NodeSet) {
        self.linked = Some(linked);
        self.in_sync = self.in_sync.and(linked);
    }
    /// Whether the host has enabled quiescence, which it does by sending the first `Input::Links`.
    pub(super) fn is_allowed(&self) -> bool {
        self.linked.is_some()
    }
    pub(super) fn is_in_sync(&self, peer: NodeId) -> bool {
        self.in_sync.contains(peer)
    }
    /// Stops counting `peer` as in sync, because it is awake or may have restarted.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.in_sync.remove(peer);
    }
    pub(super) fn wake(&mut self) {
        (self.is_idle, self.is_quiescent) = (false, false);
    }
}

impl Pbft {
    /// Whether the replica has no timer running and waits for no write, read or apply.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence.is_quiescent
    }

    /// Runs before each input. Restarts the status timer if it was stopped, and keeps the replica awake if
    /// the input brings work.
    #[inline]
    pub(super) fn note_input(&mut self, now: Instant, input: &Input<Message>) {
        if self.quiescence.linked.is_none() {
            return;
        }
        if self.quiescence.is_idle {
            self.peers.refresh(now, self.quiescence.in_sync);
        }
        if std::mem::take(&mut self.quiescence.is_quiescent) {
            // Catch up on what the status timer would have done in the meantime.
            self.changing.timeout.rest(now);
            self.floods.forgive(now);
            self.peers.resume(now.after(self.options.status_every));
        }
        match input {
            Input::Propose { .. }
            | Input::Request { .. }
            | Input::Read { .. }
            | Input::Wake
            | Input::Transfer { .. } => {
                self.quiescence.busy_until = now.after(QUIESCE_AFTER);
                self.quiescence.wake();
            }
            Input::Lost { peer } => self.quiescence.forget(*peer),
            _ => (),
        }
    }

    /// The status timer has expired. Sends `Idle` in place of the status, and returns true, if this replica has nothing to do.
    pub(super) fn announce_idle(&mut self, now: Instant, out: &mut Outbox) -> bool {
        if self.quiescence.linked.is_none() {
            return false;
        }
        self.track_position();
        let (linked, position) = (self.linked_members(), self.position());
        // Only an ordinary status asks for missing values.
        let is_ahead =
            |peer| self.peers.status(peer).is_some_and(|status| position.trails(Position::of(status)));
        if now < self.quiescence.busy_until || self.has_work() || linked.iter().any(is_ahead) {
            self.quiescence.is_idle = false;
            return false;
        }
        let was_idle = std::mem::replace(&mut self.quiescence.is_idle, true);
        self.quiescence.has_released &= was_idle;
        self.floods.asks(now, 1);
        self.peers.beat(now, self.options.status_every);
        for peer in linked.iter() {
            let wants_reply = !self.quiescence.is_in_sync(peer);
            if wants_reply || !was_idle {
                self.send_idle(peer, wants_reply, out);
            }
        }
        true
    }

    /// Handles a peer's `Idle` message. The peer counts as in sync if it is a linked member, reports this
    /// replica's position and does not complain. Otherwise the message is handled as an ordinary status.
    pub(super) fn on_idle(
        &mut self,
        now: Instant,
        from: NodeId,
        status: Status,
        wants_reply: bool,
        out: &mut Outbox,
    ) {
        self.track_position();
        let reported = PeerStatus::of(status, now);
        if !Position::of(reported).is_in_sync_with(self.position())
            || reported.complains
            || !self.linked_members().contains(from)
        {
            self.quiescence.forget(from);
            return self.on_status(now, from, reported, false, out);
        }
        self.quiescence.in_sync.insert(from);
        if !self.quiescence.is_idle {
            // The peer may be idle only because it has missed the slots that are open here.
            return self.on_status(now, from, reported, false, out);
        }
        self.peers.hear(from, reported);
        if wants_reply {
            self.send_idle(from, false, out);
        }
    }

    fn send_idle(&self, to: NodeId, wants_reply: bool, out: &mut Outbox) {
        self.send_logged(
            Target::One(to),
            Message::Idle { status: self.own_status(false, false), wants_reply },
            out,
        );
    }

    /// Ends the turn (one batch of inputs): stops or restarts the status timer, and frees memory when the
    /// replica becomes quiescent.
    #[inline]
    pub(super) fn settle_quiescence(&mut self, now: Instant) {
        if self.quiescence.linked.is_none() {
            return;
        }
        self.track_position();
        self.quiescence.is_idle = self.quiescence.is_idle && !self.has_work();
        let in_sync = self.quiescence.in_sync;
        let is_in_sync = || {
            self.linked_members() == in_sync
                || (canary::on(Canary::QuiescesOnOneReport) && !in_sync.is_empty())
        };
        let is_quiescent = self.quiescence.is_idle && is_in_sync();
        if std::mem::replace(&mut self.quiescence.is_quiescent, is_quiescent) && !is_quiescent {
            // A full disk wakes the replica without an input.
            self.peers.resume(now.after(self.options.status_every));
        }
        if is_quiescent && !std::mem::replace(&mut self.quiescence.has_released, true) {
            self.release_memory();
        }
    }

    fn position(&self) -> Position {
        Position {
            view: self.view,
            active: self.active,
            stable: self.checkpoints.stable.slot,
            executed: self.executed,
        }
    }

    /// Discards the peers' reports if this replica's position has changed.
    fn track_position(&mut self) {
        let position = self.position();
        if std::mem::replace(&mut self.quiescence.position, position) != position {
            (self.quiescence.in_sync, self.quiescence.is_idle) = (NodeSet::default(), false);
        }
    }

    fn linked_members(&self) -> NodeSet {
        let mut linked = self.quiescence.linked.unwrap_or_default().and(set(&self.members));
        linked.remove(self.me);
        linked
    }

    /// Whether anything is pending that needs a timer or an answer from the host.
    fn has_work(&self) -> bool {
        self.requests.len() != 0
            || self.schedule.len() != 0
            // Votes without an assignment do not count: if they lead to a decision, the voters' positions show it.
            || self.slots.above(self.executed).any(|(_, place)| place.assigned.or(place.committed).is_some())
            || self.awaits_host()
            || self.awaits_peers()
            || self.work_deadline().is_some()
            || self.draining.is_some()
            || (self.is_primary() && self.log_space != LogSpace::Enough)
    }

    /// Whether the host (the node that drives this core) still has to finish a write, send, read, apply or
    /// digest.
    fn awaits_host(&self) -> bool {
        !self.undurable_votes.is_empty()
            || !self.pending_output.is_silent()
            || !self.delivery.is_done()
            || !self.reading.is_empty()
            || self.checkpoints.awaits_digest()
    }

    /// Whether this replica waits for messages from peers: to finish a view change, checkpoint or epoch, or
    /// to get signatures or a snapshot.
    fn awaits_peers(&self) -> bool {
        let linked = self.linked_members();
        let is_unstable = self.checkpoints.stable.slot.0 + self.options.checkpoint_every <= self.executed.0;
        // Without a linked quorum none of these can finish, so they wait for `Input::Links`.
        let needs_quorum = self.is_changing_with_others() || is_unstable || self.complains();
        (needs_quorum && self.quorum.strong() <= linked.len() + 1)
            || (self.signing.is_owed() && linked.contains(self.primary()))
            || self.transfer.is_coming()
            || self.boundary().is_some()
    }

    /// Whether this replica is among `f + 1` that have left their view, which is enough for the rest to follow.
    fn is_changing_with_others(&self) -> bool {
        let has_left = |peer: &NodeId| self.peers.status(*peer).is_none_or(|status| !status.active);
        !self.active && self.quorum.weak() <= 1 + self.linked_members().iter().filter(has_left).count()
    }

    /// Frees cached bodies and spare capacity. The slots above the stable checkpoint stay, without their
    /// bodies, because a view change must report them.
    fn release_memory(&mut self) {
        self.past.shrink();
        self.slots.shrink();
        self.delivery.shrink();
        self.pending_output.shrink();
        self.requests.shrink();
        self.peers.shrink();
        self.undurable_votes.shrink_to_fit();
        self.schedule.shrink();
        self.checks = Vec::new();
        self.signing.newest = self.signing.newest.detached();
        self.new_view = self.new_view.as_ref().map(|new_view| new_view.detached());
    }

    pub(super) fn check_quiescence(&self) {
        let Quiescence { linked, in_sync, is_idle, is_quiescent, .. } = self.quiescence;
        assert!(!is_quiescent || (self.linked_members() == in_sync && is_idle));
        assert!(!is_quiescent || (self.requests.len() == 0 && self.work_deadline().is_none()));
        assert!(!is_quiescent || !self.awaits_host(), "a quiescent replica gets no `Durable`");
        assert!(linked.is_some() || !is_idle);
        assert!(in_sync.without(linked.unwrap_or_default()).is_empty());
        assert!(!in_sync.contains(self.me));
    }
}
