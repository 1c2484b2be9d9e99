//! PBFT view changes: replace a primary that makes no progress, and carry over every value that may have been
//! decided (TOCS 2002, 4.5).
//!
//! A backup whose timer expires complains but stays in the view. It leaves once `f + 1` replicas, itself
//! included, have complained or left. In the paper, each replica leaves on its own timeout. But a replica
//! that leaves alone, say after a local pause, cannot vote until the others change view. Meanwhile the
//! cluster tolerates one fault fewer, and that replica's clients are served more slowly. Staying costs
//! nothing, because no view can start before `f + 1` replicas have left. When the primary leaves, all backups
//! follow. So it waits for a second timeout before it gives up on its own assignments.
//!
//! A replica can still end up alone in the next view, for example if a new-view reaches it too late. It must
//! not go back, because its view-change would hide its later votes. So the primary hands over for it, once
//! the view has lasted `REJOIN_AFTER`.
//!
//! An invalid new-view proves its signer faulty, but only replicas that were waiting for that view move to
//! the next one. Otherwise a Byzantine primary could strand a replica alone in a distant view.
//!
//! A primary that shuts down gracefully sends a view-change. Every replica that receives it forwards it and
//! leaves the view too, so no timeout is needed. The old primary exits when it sees a new one.
//!
//! A primary with a full disk steps down at most once per maximum timeout, or views would change forever when
//! all disks are full. A replica with a full disk drops all messages that carry values, and answers its own
//! clients with `-OVERLOADED`. Once it has space, it catches up as usual.

use super::early_pre_prepare::Early;
use super::evidence::ProofKind;
use super::new_view::{self, Choice, choose, is_certified};
use super::options::{change_bytes_max, checkpoints_max};
use super::peers::LargeMessage;
use super::performance::Blame;
use super::slots::VALUES_MAX;
use super::timeouts::ViewTimeout;
use super::{NUMBER_MAX, Options, Pbft};
use crate::{FaultKind, LogSpace, Outbox, RefusalKind, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Instant, NodeId, Slot, SortedMap, SortedSet, View};
use quorate_core::wire::pbft::{Change, Message, NULL, NewView, Note, Proof, SharedView, Vote};
use std::cmp::Reverse;
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// The minimum age of a view before it ends for a single stranded replica. A Byzantine replica can cause a
/// view change only this often.
const REJOIN_AFTER: Duration = Duration::from_secs(30);

/// The state of the view change.
#[derive(Clone, Debug)]
pub(super) struct ViewChangeState {
    /// The newest view-change of each replica, including this one, for views that have not begun.
    changes: SortedMap<NodeId, Change>,
    /// The view-change timer. It runs while a quorum has asked for the view and the view has not begun.
    pub deadline: Option<Instant>,
    /// Until then, a new primary that could already begin waits for more view-changes, which may allow an
    /// older starting checkpoint.
    pub grace_until: Option<Instant>,
    /// This replica is shutting down, and no quorum has joined its view change in time.
    pub is_deserted: bool,
    /// The values that this replica needs before it can begin its view as primary, in ascending order.
    missing: Vec<Vote>,
    /// The current timeout for requests and new views.
    pub timeout: ViewTimeout,
    /// When the current view began on this replica.
    pub entered: Instant,
    /// How many views this replica has asked for since its start.
    pub count: u64,
    /// The primaries whose views this replica has left without their having resigned, since the node last
    /// asked (`ProtocolExt::take_failed_primaries`).
    pub failed: quorate_core::base::NodeSet,
}

impl ViewChangeState {
    pub fn new(now: Instant, options: &Options) -> ViewChangeState {
        let timeout = ViewTimeout::new(now, options.request_timeout, options.request_timeout_max);
        let (changes, missing) = (SortedMap::new(), Vec::new());
        ViewChangeState {
            changes,
            deadline: None,
            grace_until: None,
            missing,
            timeout,
            entered: now,
            count: 0,
            failed: Default::default(),
            is_deserted: false,
        }
    }
    /// Resets the timers for the first view of an epoch.
    pub fn begin_epoch(&mut self, now: Instant) {
        (self.entered, self.deadline, self.grace_until) = (now, None, None);
        self.timeout.renew(now);
    }
    /// Restores this replica's view-change after a restart.
    pub fn restore(&mut self, own: Change) {
        self.changes.insert(own.node, own);
    }
    /// This replica's view-change, while a view change is running.
    pub fn own(&self, me: NodeId) -> Option<&Change> {
        self.changes.get(&me)
    }
    /// Whether the view-change timer is running, and whether the new primary may still wait for more
    /// view-changes.
    pub fn waits(&self) -> (bool, bool) {
        (self.deadline.is_some(), self.grace_until.is_some())
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.changes.values().for_each(|change| (change.node, change.view, change.signature.0).hash(to));
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, view: View, active: bool) {
        assert!(self.changes.values().all(|change| view < change.view || (view == change.view && !active)));
        assert!((self.deadline.is_none() && self.grace_until.is_none()) || !active);
    }
}

impl Pbft {
    /// Leaves the current view, and asks for view `to` or the first later one that is not skipped. A replica
    /// then "stops accepting messages (other than checkpoint, view-change, and new-view messages) and
    /// multicasts a view-change". This also adjusts the timeout, and logs the view-change before sending it.
    pub(super) fn leave(&mut self, now: Instant, to: View, out: &mut Outbox) {
        assert!(self.view < to);
        let to = self.first_usable_view(to);
        let is_in_time = !self.is_late && self.changing.deadline.is_none_or(|at| now < at);
        match self.pace.leave_view(self.quorum.f()) {
            _ if self.has_primary_flooded() && is_in_time => self.changing.timeout.end(now),
            // A longer timeout would only give the next slow primary more time. But if the timeout has also
            // expired, it may be too short.
            Some(Blame::Primary) if !self.is_late => self.changing.timeout.end(now),
            Some(Blame::Timeout) => self.changing.timeout.lengthen(now),
            _ => self.changing.timeout.fail(now),
        }
        self.changing.count += 1;
        let primary = self.primary();
        let has_resigned = self.changing.changes.get(&primary).is_some_and(|change| self.view < change.view);
        self.changing.failed.extend((primary != self.me && !has_resigned).then_some(primary));
        (self.changing.deadline, self.changing.grace_until) = (None, None);
        self.quit_view(now, to);
        let (prepared, accepted) = match canary::on(Canary::OmitPrepared) {
            true => (Vec::new(), Vec::new()),
            false => (self.slots.prepared(self.slots.low()), self.slots.accepted(self.slots.low())),
        };
        // A replica that is catching up may have too many checkpoints, because it learns late that they are
        // stable. Drop the oldest, from which no view will start. Keep the one at the low watermark, because
        // a restart in this view begins there.
        let Options { window, checkpoint_every, .. } = self.options;
        let mut checkpoints = self.checkpoints.all();
        let most = checkpoints_max(window, checkpoint_every);
        while most < checkpoints.len() {
            checkpoints.remove(usize::from(checkpoints[0].slot == self.slots.low()));
        }
        let mut change = Change {
            view: to,
            node: self.me,
            stable: self.slots.low(),
            checkpoints,
            prepared,
            accepted,
            signature: Default::default(),
            cosignature: Default::default(),
        };
        // Omitting entries of Q costs at most liveness, because more entries only help condition A2. Each
        // slot's last accepted value is never omitted.
        change.shorten(change_bytes_max(window, checkpoint_every));
        (change.signature, change.cosignature) = self.keys.sign_both(&change.signed(self.group));
        self.note(Note::View { view: to, active: false, proof: change.body() }, out);
        self.send_logged(Target::Others, Message::ViewChange(change.clone()), out);
        for node in self.members.iter().filter(|node| **node != self.me) {
            self.peers.tell(now, *node, LargeMessage::Change);
        }
        self.changing.changes.insert(self.me, change);
        self.gather(now, out);
    }

    /// Discards all state of the current view, and moves to `to` without beginning it.
    pub(super) fn quit_view(&mut self, now: Instant, to: View) {
        self.clear_doubts(now);
        if self.active {
            self.floods.former = (self.primary(), now);
        }
        (self.draining, self.changing.is_deserted) = (self.draining.and(Some(now)), false);
        self.changing.missing.clear();
        (self.view, self.active, self.new_view) = (to, false, None);
        (self.is_late, self.seems_unfair, self.unfair_at) = (false, false, None);
        self.schedule.leave_view();
        self.bodies = Default::default();
        self.early = Early::Unused;
        self.pending_output.leave_view();
        self.deferred.leave_view();
        self.signing.leave_view();
        self.collecting.leave_view();
        self.fast.leave_view();
        self.slots.leave_view();
        self.peers.leave_view();
        self.evidence.leave_view();
        self.requests.leave_view();
        let (view, me) = (self.view, self.me);
        self.changing.changes.retain(|node, change| *node != me && view <= change.view);
    }

    pub(super) fn on_view_change(&mut self, now: Instant, from: NodeId, change: Change, out: &mut Outbox) {
        if change.view.epoch() != self.epochs.number {
            return;
        }
        // View-changes are resent often, and anybody can replay them. So only a new one has its signature
        // checked.
        let (node, known) = (change.node, self.changing.changes.get(&change.node));
        let is_over = change.view < self.view || (change.view == self.view && self.active);
        if node == self.me
            || is_over
            || known.is_some_and(|known| change.view < known.view || *known == change)
        {
            return;
        }
        if !self.is_change_valid(&change) {
            out.fault(from, FaultKind::BadViewChange { view: change.view });
            return;
        }
        if let Some(known) = known.filter(|known| known.view == change.view) {
            let (one, other) = (Box::new(known.clone()), Box::new(change));
            self.accuse(node, Proof::Changes(one, other), out);
            out.fault(node, FaultKind::Equivocates { view: self.view, slot: Slot::ZERO });
            return;
        }
        let resigns = self.active && node == self.primary() && self.view < change.view;
        self.changing.changes.insert(node, change.clone());
        if resigns && !canary::on(Canary::NobodyJoins) {
            self.follow_primary(now, change, out);
        }
        self.join(now, out);
        self.gather(now, out);
    }

    /// Steps down as primary on a graceful shutdown, after a restart that may have lost assignments, or when
    /// the log is short of space. The backups follow at once. Lack of space causes this at most once per
    /// maximum timeout, or views would change endlessly when all disks are full.
    pub(super) fn resign(&mut self, now: Instant, out: &mut Outbox) {
        let pause = self.options.request_timeout_max;
        let passes_on =
            self.log_space != LogSpace::Enough && self.resigned_at.is_none_or(|at| pause <= now.since(at));
        let resigns = self.draining.is_some() || self.early == Early::Forgotten || passes_on;
        if resigns && self.is_primary() && 1 < self.members.len() {
            self.resigned_at = Some(now);
            self.leave(now, self.view.next(), out);
        }
    }

    /// During a shutdown, stops waiting for the next view if no quorum has joined it in time. All replicas
    /// may be shutting down.
    pub(super) fn check_drain_timeout(&mut self, now: Instant) {
        let has_waited = self.draining.is_some_and(|since| self.options.request_timeout <= now.since(since));
        self.changing.is_deserted = has_waited && !self.active && self.changing.deadline.is_none();
    }

    /// The primary of the next view that is not skipped. The views of replicas that are proven faulty are
    /// skipped.
    pub(crate) fn heir(&self) -> NodeId {
        self.primary_of(self.first_usable_view(self.view.next()))
    }

    /// Steps down at an operator's request. The view number determines the primary, so only the next view's
    /// primary can take over, and it must be alive. This happens at most once per maximum timeout: every node
    /// has the admin token that authorises such requests, so a Byzantine node could otherwise cause endless
    /// handovers.
    pub(super) fn hand_over(&mut self, now: Instant, to: Option<NodeId>, out: &mut Outbox) {
        let pause = self.options.request_timeout_max;
        if self.handed_over_at.is_some_and(|at| now.since(at) < pause) {
            return;
        }
        let heir = self.heir();
        let is_there = self.peers.status(heir).is_some_and(|status| self.is_fresh(now, &status));
        if self.is_primary() && is_there && to.is_none_or(|to| to == heir) {
            self.handed_over_at = Some(now);
            self.leave(now, self.view.next(), out);
        }
    }

    /// Hands over if a replica waits in the next view, where it cannot vote until the others follow.
    pub(super) fn follow_stranded(&mut self, now: Instant, out: &mut Outbox) {
        if !self.is_primary() || now.since(self.changing.entered) < REJOIN_AFTER {
            return;
        }
        let next = self.first_usable_view(self.view.next());
        // A lagging replica could not vote in that view either.
        let is_awaited = self.peers.statuses().any(|(node, status)| {
            status.view == next
                && !status.active
                && !status.lags
                && self.is_fresh(now, &status)
                && !self.skips_views_of(node)
        });
        if is_awaited {
            self.hand_over(now, None, out);
        }
    }

    /// Leaves the view at once because its primary has left. A Byzantine primary gains nothing by this,
    /// because it could simply stop ordering. Its view-change is forwarded to all, so that it cannot separate
    /// one backup from the others.
    fn follow_primary(&mut self, now: Instant, change: Change, out: &mut Outbox) {
        self.send_logged(Target::Others, Message::ViewChange(change), out);
        self.leave(now, self.view.next(), out);
    }

    /// "If a replica receives a set of f+1 valid view-change messages from other replicas for views greater than its current view, it
    /// sends a view-change message for the smallest view in the set, even if its timer has not expired" (4.5.2).
    fn join(&mut self, now: Instant, out: &mut Outbox) {
        let later = || self.changing.changes.values().filter(|c| c.node != self.me && self.view < c.view);
        if self.quorum.weak() <= later().count() && !canary::on(Canary::NobodyJoins) {
            let smallest = later().map(|change| change.view).min().expect("there are some");
            self.leave(now, smallest, out);
        }
    }

    /// Once a quorum has asked for the view, starts the timer. The view's primary begins it if it can.
    fn gather(&mut self, now: Instant, out: &mut Outbox) {
        if self.active {
            return;
        }
        // "It starts its timer when it has received 2f+1 view-change messages", so that no replica runs ahead
        // of the others. View-changes for later views count too. Their senders no longer resend the older
        // message, so if that was lost, the others would wait for ever.
        let count = self.changing.changes.values().filter(|change| self.view <= change.view).count();
        if count < self.quorum.strong() {
            return;
        }
        if self.changing.deadline.is_none() {
            let timeout = self.changing.timeout.span();
            self.changing.deadline = Some(now.after(timeout));
            self.changing.grace_until = Some(now.after(timeout / 2));
        }
        self.try_begin(now, None, out);
    }

    /// As the new primary, begins the view if the view-changes determine its start and all chosen values are
    /// available (the paper's condition A3). Otherwise requests the missing values, from `ask` if given.
    pub(super) fn try_begin(&mut self, now: Instant, ask: Option<NodeId>, out: &mut Outbox) {
        if self.active || self.primary() != self.me || self.changing.own(self.me).is_none() {
            return;
        }
        let Some((changes, choice)) = self.select_changes() else { return };
        if self.awaits_more_changes(&changes, &choice) {
            return;
        }
        let missing: Vec<Vote> = self.missing(&choice);
        if !missing.is_empty() {
            self.changing.missing.clone_from(&missing);
            self.want(missing, ask, out);
            return;
        }
        let changes = changes.into_iter().cloned().collect();
        let mut new_view = NewView {
            view: self.view,
            changes,
            signature: Default::default(),
            cosignature: Default::default(),
        };
        (new_view.signature, new_view.cosignature) = self.keys.sign_both(&new_view.signed(self.group));
        let new_view = SharedView::from(new_view);
        self.note(Note::View { view: self.view, active: true, proof: new_view.body().clone() }, out);
        self.begin(now, new_view.clone(), choice, out);
        // The new-view counts as the primary's prepare for the chosen values, so it waits for their records
        // too.
        self.send_logged(Target::Others, Message::NewView(new_view), out);
        self.send_status(now, out);
        self.order_pending();
    }

    /// As primary, orders the pending batches as far as space allows.
    pub(super) fn order_pending(&mut self) {
        let mut full = SortedSet::new();
        if !self.is_primary() {
            return;
        }
        let batches_max = self.options.origin_batches_max;
        for batch in self.requests.unassigned(batches_max, self.schedule.last()) {
            let origin = batch.origin;
            // After one batch of an origin is refused, its later ones would have no effect.
            if !full.contains(&origin) && self.assign(batch) == Err(RefusalKind::Overloaded) {
                full.insert(origin);
            }
        }
        let is_short = !full.is_empty() || self.requests.is_short(batches_max);
        self.requests.refused_at = is_short.then_some(self.executed);
    }

    /// Whether this replica needs the value to begin its view. It runs for every arriving value, so it must
    /// not recompute the choice.
    pub(super) fn is_wanted(&self, vote: Vote) -> bool {
        self.changing.missing.binary_search(&vote).is_ok()
    }

    /// Selects the view-changes for this replica's new-view. Returns them with the resulting `Choice`: the
    /// view's starting checkpoint and the values for the slots above it. It takes all view-changes unless
    /// they exceed the size of a log record, and then omits the largest that the choice does not need. A
    /// quorum of correct ones always fits (`Options::fitted`).
    fn select_changes(&self) -> Option<(Vec<&Change>, Choice)> {
        let choose = |changes: &[&Change]| choose(changes, self.quorum, self.options.window);
        let mut changes: Vec<&Change> =
            self.changing.changes.values().filter(|c| c.view == self.view).collect();
        let mut choice = choose(&changes)?;
        let is_short = |changes: &[&Change]| self.fits_new_view(changes);
        let mut longest = changes.clone();
        longest.arrange_by_key(|change| Reverse(change.bytes()));
        for long in longest {
            if is_short(&changes) {
                break;
            }
            let fewer: Vec<&Change> = changes.iter().copied().filter(|c| c.node != long.node).collect();
            if let Some(same) = choose(&fewer) {
                (changes, choice) = (fewer, same);
            }
        }
        is_short(&changes).then_some((changes, choice))
    }

    fn fits_new_view(&self, changes: &[&Change]) -> bool {
        let bytes = NewView::bytes_of(changes.iter().map(|change| change.bytes()));
        bytes + self.options.cosignature_bytes(changes.len()) <= self.options.new_view_bytes_max
    }

    /// Whether to wait for more view-changes, which may allow an older starting checkpoint.
    ///
    /// An older one is better: perhaps only one correct replica has reached the later checkpoint, and the
    /// others could not continue from it. The view-changes of the correct replicas that have not passed the
    /// older checkpoint determine the values of all slots above it. So only a Byzantine replica's false claim
    /// can block a start there, and further correct view-changes outweigh that claim. The wait is limited,
    /// because no more view-changes may come.
    fn awaits_more_changes(&self, changes: &[&Change], choice: &Choice) -> bool {
        let is_oldest = new_view::oldest(changes, self.quorum) == Some(choice.checkpoint.slot);
        self.changing.grace_until.is_some() && !is_oldest && changes.len() < self.members.len()
    }

    /// The chosen values that this replica does not have.
    fn missing(&self, choice: &Choice) -> Vec<Vote> {
        let unknown = |vote: &&Vote| {
            let known = self.slots.get(vote.slot).is_some_and(|place| place.knows(vote.digest));
            self.slots.low() < vote.slot && vote.digest != NULL && !known
        };
        choice.values.iter().filter(unknown).copied().collect()
    }

    /// "Backups accept a new-view message if it is signed properly, if the view-change messages it contains
    /// are valid for the view, and if they compute the same choice." Here the message carries no choice, and
    /// each backup computes it.
    pub(super) fn on_new_view(&mut self, now: Instant, new_view: SharedView, out: &mut Outbox) {
        let (view, primary) = (new_view.view, self.primary_of(new_view.view));
        let has_begun = view == self.view && self.active;
        if NUMBER_MAX <= view.0
            || view.epoch() != self.epochs.number
            || view < self.view
            || (has_begun && self.new_view.as_ref().is_some_and(|known| known.changes == new_view.changes))
            || primary == self.me
            || self.skips_views_of(primary)
        {
            return;
        }
        if !self.keys.verify_both(
            primary,
            &new_view.signed(self.group),
            &new_view.signature,
            &new_view.cosignature,
        ) {
            // Anybody could have forged this, so it proves nothing about the primary.
            return;
        }
        if has_begun {
            // The primary has sent others a different new-view for this view, which may prove it faulty.
            if self.evidence.try_begin_check(ProofKind::NewView) {
                let (proof, cosignatures) = match &self.new_view {
                    Some(known) => (
                        Proof::NewViews(known.begun(), new_view.begun()),
                        vec![known.cosignature.clone(), new_view.cosignature.clone()],
                    ),
                    None => (Proof::NewView(Box::new(new_view.into_inner())), Vec::new()),
                };
                self.accuse_with(primary, proof, cosignatures, out);
            }
            return;
        }
        let is_valid = |change: &Change| {
            let is_checked = self.changing.changes.get(&change.node) == Some(change);
            change.view == view && (is_checked || self.is_change_valid(change))
        };
        let changes: Vec<&Change> = new_view.changes.iter().collect();
        let are_valid = self.fits_new_view(&changes) && changes.iter().all(|change| is_valid(change));
        let choice = match canary::on(Canary::NewViewUnchecked) || are_valid {
            true => choose(&changes, self.quorum, self.options.window),
            false => None,
        };
        let Some(choice) = choice else {
            out.fault(primary, FaultKind::BadNewView { view });
            self.accuse(primary, Proof::NewView(Box::new(new_view.into_inner())), out);
            // An invalid new-view for a later view is proof too, but no reason to leave. Otherwise one
            // Byzantine replica could send this replica, alone, to any view.
            if view == self.view {
                self.leave(now, view.next(), out);
            }
            return;
        };
        self.quit_view(now, view);
        self.note(Note::View { view, active: true, proof: new_view.body().clone() }, out);
        self.begin(now, new_view, choice, out);
        self.send_status(now, out);
    }

    /// Begins the view: sets its window, and assigns the chosen values to the slots that earlier views may
    /// have decided.
    fn begin(&mut self, now: Instant, new_view: SharedView, choice: Choice, out: &mut Outbox) {
        let changes: Vec<&Change> = new_view.changes.iter().collect();
        let is_certified = is_certified(choice.checkpoint.slot, &changes, self.quorum);
        (self.active, self.new_view) = (true, Some(new_view));
        (self.changing.deadline, self.changing.grace_until) = (None, None);
        self.changing.entered = now;
        self.changing.missing.clear();
        self.changing.timeout.begin(now);
        self.falls_behind = false;
        self.pace.begin(now, self.members.len());
        let view = self.view;
        self.changing.changes.retain(|_, change| view < change.view);
        let Choice { checkpoint, values } = choice;
        self.begin_above(checkpoint, is_certified, out);
        self.carried_over = values.last().map_or(checkpoint.slot, |vote| vote.slot);
        self.bound = self.carried_over.min(self.slots.high());
        self.assigned = self.carried_over.max(self.slots.base());
        self.assigned_timestamp = self.stamp;
        self.assign_new_view_values(now, values, out);
    }

    /// Assigns the new-view's values to their slots, and accepts those that are known and within the
    /// watermarks.
    fn assign_new_view_values(&mut self, now: Instant, values: Vec<Vote>, out: &mut Outbox) {
        let mut missing = Vec::new();
        for vote in values {
            if vote.slot <= self.slots.base() {
                continue;
            }
            let place = self.slots.at(vote.slot);
            if place.committed.is_some_and(|digest| digest != vote.digest) {
                if place.counted {
                    // More than f replicas are Byzantine, so no vote by this replica would be right.
                    let fault = FaultKind::RewritesCommitted { slot: vote.slot, commit: self.executed };
                    out.fault(self.primary(), fault);
                }
                continue;
            }
            place.assigned = Some(vote.digest);
            if !place.knows(vote.digest) {
                missing.push(vote);
                continue;
            }
            if let Some(proposal) = place.value(vote.digest) {
                if self.executed < vote.slot {
                    self.requests.assigned(&proposal.entry);
                }
                self.assigned_timestamp = self.assigned_timestamp.max(proposal.entry.stamp);
            }
            if self.slots.contains(vote.slot) {
                self.accept(now, vote, None, out);
            }
        }
        if !missing.is_empty() {
            self.want(missing, None, out);
        }
    }

    /// Starts the view's agreement above `checkpoint`. The slots below it are discarded only if a quorum has
    /// reached it. Otherwise the replicas that have not may still need this replica's votes on them.
    fn begin_above(&mut self, checkpoint: Vote, is_certified: bool, out: &mut Outbox) {
        if is_certified && self.slots.low() < checkpoint.slot {
            self.raise_low(checkpoint);
            let is_here = self.checkpoints.own(checkpoint.slot) == Some(checkpoint.digest);
            if is_here && self.boundary() != Some(checkpoint.slot) {
                self.stabilize(checkpoint, out);
            } else {
                // Log it, because a restart with a lower window would not report the values accepted above
                // that window.
                self.note(Note::Passed { vote: checkpoint }, out);
            }
        }
        self.slots.begin(checkpoint.slot);
        self.slots.collect(self.executed);
        self.slots.drop_far(self.executed);
    }

    /// Accepts the new-view's values above the old high watermark once the watermark has risen.
    pub(super) fn accept_after_window_moved(&mut self, now: Instant, out: &mut Outbox) {
        let reach = self.carried_over.min(self.slots.high());
        if self.active && self.bound < reach {
            self.bound = reach;
            self.accept_remaining_assignments(now, out);
        }
    }

    /// Whether the view-change is from a member, is plausible and is validly signed.
    fn is_change_valid(&self, change: &Change) -> bool {
        let Options { window, checkpoint_every, .. } = self.options;
        self.members.contains(&change.node)
            && is_change_sane(change, window, checkpoint_every)
            && self.keys.verify_both(
                change.node,
                &change.signed(self.group),
                &change.signature,
                &change.cosignature,
            )
    }
}

/// Whether a view-change's views, slots and list sizes are ones that a correct replica could send.
pub(super) fn is_change_sane(change: &Change, window: u64, checkpoint_every: u64) -> bool {
    let Change { view, stable, checkpoints, prepared, accepted, .. } = change;
    let within = |slot: Slot| *stable < slot && slot.0 - stable.0 <= window;
    let is_checkpoint = |slot: Slot| slot.0 < NUMBER_MAX && slot.0.is_multiple_of(checkpoint_every);
    let few = checkpoints.len() <= checkpoints_max(window, checkpoint_every);
    view.0 < NUMBER_MAX
        && few
        && is_checkpoint(*stable)
        && checkpoints.iter().all(|vote| is_checkpoint(vote.slot))
        && prepared.iter().all(|p| p.view < *view && within(p.vote.slot))
        // A Byzantine replica's message must not be larger than a correct one's could be.
        && change.bytes() <= change_bytes_max(window, checkpoint_every)
        && accepted.chunk_by(|a, b| a.vote.slot == b.vote.slot).all(|one| one.len() <= VALUES_MAX)
        && accepted.iter().all(|a| a.view < *view && within(a.vote.slot))
}
