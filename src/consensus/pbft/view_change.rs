//! View changes: a primary that does not do its work is replaced, and what may have been decided is carried over (TOCS 2002, 4.5).
//!
//! A backup whose timer expires complains but stays in the view. It leaves once `f + 1` replicas, itself included, have complained or left.
//! In the paper, each replica leaves on its own timeout. But a replica that leaves alone, say after a local pause, cannot vote until the
//! others change view. Meanwhile the cluster tolerates one fault fewer, and that replica's clients are served more slowly. Staying costs
//! nothing, because no view can start before `f + 1` replicas have left. When the primary leaves, all backups follow. So it waits for a
//! second timeout before it gives up on its own assignments.
//!
//! A replica can still end up alone in the next view, for example if a new-view reaches it too late. It must not go back, because its
//! view-change would hide its later votes. So the primary hands over for it, once the view has lasted `REJOIN_AFTER`.
//!
//! An invalid new-view proves its signer faulty, but only replicas that were waiting for that view move to the next one. Otherwise a
//! Byzantine primary could strand a replica alone in a distant view.
//!
//! A primary that shuts down gracefully sends a view-change. Every replica that receives it forwards it and leaves the view too, so no
//! timeout is needed. The old primary exits when it sees a new one.
//!
//! A primary with a full disk steps down at most once per maximum timeout, or views would change forever when all disks are full. A replica
//! with a full disk drops all messages that carry values, and answers its own clients with `-OVERLOADED`. Once it has space, it catches up
//! as usual.

use super::early_pre_prepare::Early;
use super::evidence::ProofKind;
use super::new_view::{self, Choice, choose, is_certified};
use super::options::{change_bytes_max, checkpoints_max};
use super::peers::Long;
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

/// A younger view does not end for a single replica, so a Byzantine one can cause a view change only this often.
const REJOIN_AFTER: Duration = Duration::from_secs(30);

/// The change of views, as far as it has come.
#[derive(Clone, Debug)]
pub(super) struct Changing {
    /// The newest view-change of each, the own one among them, for views not yet begun.
    changes: SortedMap<NodeId, Change>,
    /// Running while a quorum wants the view and it has not begun.
    pub deadline: Option<Instant>,
    /// Till then the primary of a view that could begin waits for view-changes that let it begin lower.
    pub hopes_until: Option<Instant>,
    /// This replica is going down, and no quorum has come to its view in time.
    pub is_deserted: bool,
    /// Values that the own view waits for; rising.
    missing: Vec<Vote>,
    /// How long requests and new views are waited for now.
    pub timeout: ViewTimeout,
    /// When the present view began here.
    pub entered: Instant,
    /// Views that this replica has asked for since its start.
    pub count: u64,
    /// See `ProtocolExt::take_failed_primaries`.
    pub failed: quorate_core::base::NodeSet,
}

impl Changing {
    /// No change under way.
    pub fn new(now: Instant, options: &Options) -> Changing {
        let timeout = ViewTimeout::new(now, options.request_timeout, options.request_timeout_max);
        let (changes, missing) = (SortedMap::new(), Vec::new());
        Changing {
            changes,
            deadline: None,
            hopes_until: None,
            missing,
            timeout,
            entered: now,
            count: 0,
            failed: Default::default(),
            is_deserted: false,
        }
    }
    /// An epoch begins with its first view.
    pub fn begin_epoch(&mut self, now: Instant) {
        (self.entered, self.deadline, self.hopes_until) = (now, None, None);
        self.timeout.renew(now);
    }
    /// A view-change known from before a restart.
    pub fn restore(&mut self, own: Change) {
        self.changes.insert(own.node, own);
    }
    /// The own view-change, while one is under way.
    pub fn own(&self, me: NodeId) -> Option<&Change> {
        self.changes.get(&me)
    }
    /// Whether a quorum wants the view, and whether its primary may hope for more.
    pub fn waits(&self) -> (bool, bool) {
        (self.deadline.is_some(), self.hopes_until.is_some())
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.changes.values().for_each(|change| (change.node, change.view, change.signature.0).hash(to));
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, view: View, active: bool) {
        assert!(self.changes.values().all(|change| view < change.view || (view == change.view && !active)));
        assert!((self.deadline.is_none() && self.hopes_until.is_none()) || !active);
    }
}

impl Pbft {
    /// "It stops accepting messages (other than checkpoint, view-change, and new-view messages) and multicasts a view-change."
    pub(super) fn leave(&mut self, now: Instant, to: View, out: &mut Outbox) {
        assert!(self.view < to);
        let to = self.fit_view(to);
        let is_in_time = !self.is_late && self.changing.deadline.is_none_or(|at| now < at);
        match self.pace.leave_view(self.quorum.f()) {
            _ if self.has_primary_flooded() && is_in_time => self.changing.timeout.end(now),
            // A longer time-out would only give the next slow primary more time. But if it has run out as well, it may be too short.
            Some(Blame::Primary) if !self.is_late => self.changing.timeout.end(now),
            Some(Blame::Timeout) => self.changing.timeout.lengthen(now),
            _ => self.changing.timeout.fail(now),
        }
        self.changing.count += 1;
        let primary = self.primary();
        let has_resigned = self.changing.changes.get(&primary).is_some_and(|change| self.view < change.view);
        self.changing.failed.extend((primary != self.me && !has_resigned).then_some(primary));
        (self.changing.deadline, self.changing.hopes_until) = (None, None);
        self.quit_view(now, to);
        let (prepared, accepted) = match canary::on(Canary::OmitPrepared) {
            true => (Vec::new(), Vec::new()),
            false => (self.slots.prepared(self.slots.low()), self.slots.accepted(self.slots.low())),
        };
        // Who comes from far behind has more, for it hears late that they are stable. No view begins above the oldest of those, but the low water
        // mark is what a restart in this view begins with.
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
        // Fewer cost at most liveness, for condition A2 only ever wants more; what each slot accepted last is never left out.
        change.shorten(change_bytes_max(window, checkpoint_every));
        (change.signature, change.cosignature) = self.keys.sign_both(&change.signed(self.group));
        self.note(Note::View { view: to, active: false, proof: change.body() }, out);
        self.say(Target::Others, Message::ViewChange(change.clone()), out);
        for node in self.members.iter().filter(|node| **node != self.me) {
            self.peers.tell(now, *node, Long::Change);
        }
        self.changing.changes.insert(self.me, change);
        self.gather(now, out);
    }

    /// Whatever belongs to the present view ends with it.
    pub(super) fn quit_view(&mut self, now: Instant, to: View) {
        self.leave_doubts(now);
        if self.active {
            self.floods.former = (self.primary(), now);
        }
        (self.draining, self.changing.is_deserted) = (self.draining.and(Some(now)), false);
        self.changing.missing.clear();
        (self.view, self.active, self.new_view) = (to, false, None);
        (self.is_late, self.seems_unfair, self.unfair_at) = (false, false, None);
        self.schedule.leave_view();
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
        // It is said again and again, and anybody may replay it: its signature is checked only if it is news.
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

    /// A primary that goes down in order leaves its view at once, and the others with it; so does one that may have forgotten what it has
    /// assigned. One that has no room for values does not again before the longest time-out has passed: where no disk has room, views would
    /// only chase each other.
    pub(super) fn resign(&mut self, now: Instant, out: &mut Outbox) {
        let pause = self.options.request_timeout_max;
        let passes_on =
            self.log_space != LogSpace::Enough && self.passed_on_at.is_none_or(|at| pause <= now.since(at));
        let resigns = self.draining.is_some() || self.early == Early::Forgotten || passes_on;
        if resigns && self.is_primary() && 1 < self.members.len() {
            self.passed_on_at = Some(now);
            self.leave(now, self.view.next(), out);
        }
    }

    /// Who goes down waits for the next view only if a quorum has come to it in time: all may be going down.
    pub(super) fn look_for_heir(&mut self, now: Instant) {
        let has_waited = self.draining.is_some_and(|since| self.options.request_timeout <= now.since(since));
        self.changing.is_deserted = has_waited && !self.active && self.changing.deadline.is_none();
    }

    /// Who leads when this view is left.
    pub(crate) fn heir(&self) -> NodeId {
        self.primary_of(self.fit_view(self.view.next()))
    }

    /// An operator wishes that another replica leads. Whose turn it is is a matter of the view, so it can only be the next one's, if that is
    /// there. Not again before the longest time-out has passed: every node holds the token that asks for it, and a liar could have all others
    /// hand over for ever.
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
        let next = self.fit_view(self.view.next());
        // One that lags could not vote in that view either.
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

    /// The primary itself has left its view: nobody orders anything there any more, and no time-out need show it. A liar gains nothing by
    /// it, for it could as well order nothing. What it has signed goes on to all, so that it cannot part one backup from the others.
    fn follow_primary(&mut self, now: Instant, change: Change, out: &mut Outbox) {
        self.say(Target::Others, Message::ViewChange(change), out);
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

    /// A quorum wants the view: its primary begins it if it can, the others wait for it.
    fn gather(&mut self, now: Instant, out: &mut Outbox) {
        if self.active {
            return;
        }
        // "It starts its timer when it has received 2f+1 view-change messages": so nobody runs ahead of the others. Whoever has gone on to
        // a later view has left this one too, and says so no more: with its old message lost, the others would wait for it for ever.
        let count = self.changing.changes.values().filter(|change| self.view <= change.view).count();
        if count < self.quorum.strong() {
            return;
        }
        if self.changing.deadline.is_none() {
            let timeout = self.changing.timeout.span();
            self.changing.deadline = Some(now.after(timeout));
            self.changing.hopes_until = Some(now.after(timeout / 2));
        }
        self.try_begin(now, None, out);
    }

    /// Begins the own view if the view-changes at hand decide it, and if every value is at hand (A3); else asks for them, whom the caller
    /// thinks best.
    pub(super) fn try_begin(&mut self, now: Instant, ask: Option<NodeId>, out: &mut Outbox) {
        if self.active || self.primary() != self.me || self.changing.own(self.me).is_none() {
            return;
        }
        let Some((changes, choice)) = self.beginning() else { return };
        if self.hopes_for_more(&changes, &choice) {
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
        // It stands for the own prepare of what the view begins with, so it waits for those records too.
        self.say(Target::Others, Message::NewView(new_view), out);
        self.say_status(now, out);
        self.order_pending();
    }

    /// The primary orders what it has heard of, as far as there is room.
    pub(super) fn order_pending(&mut self) {
        let mut full = SortedSet::new();
        if !self.is_primary() {
            return;
        }
        let batches_max = self.options.origin_batches_max;
        for batch in self.requests.unassigned(batches_max, self.schedule.last()) {
            let origin = batch.origin;
            // What follows a batch that finds no room would take no effect before it.
            if !full.contains(&origin) && self.assign(batch) == Err(RefusalKind::Overloaded) {
                full.insert(origin);
            }
        }
        let is_short = !full.is_empty() || self.requests.is_short(batches_max);
        self.requests.refused_at = is_short.then_some(self.executed);
    }

    /// Whether the own view waits for this value. Asked of each that comes, so it costs no choice.
    pub(super) fn is_wanted(&self, vote: Vote) -> bool {
        self.changing.missing.binary_search(&vote).is_ok()
    }

    /// The view-changes that the own view begins with, and what they decide. All that are at hand, unless together they are longer than a
    /// record may be: then the longest that the decision does not need stay out. A quorum of correct ones always fits (`Options::fitted`).
    fn beginning(&self) -> Option<(Vec<&Change>, Choice)> {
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

    /// Whether a view-change that has yet to come may let the view begin lower. Correct replicas that have not gone beyond a checkpoint
    /// decide all that follows it, so what keeps a view from there is a lie that their other words outweigh. Above a later checkpoint,
    /// which perhaps one correct replica alone has reached, the others could not follow. Nobody need come, so hope has its time.
    fn hopes_for_more(&self, changes: &[&Change], choice: &Choice) -> bool {
        let is_oldest = new_view::oldest(changes, self.quorum) == Some(choice.checkpoint.slot);
        self.changing.hopes_until.is_some() && !is_oldest && changes.len() < self.members.len()
    }

    /// Values of a choice that are not known here.
    fn missing(&self, choice: &Choice) -> Vec<Vote> {
        let unknown = |vote: &&Vote| {
            let known = self.slots.get(vote.slot).is_some_and(|place| place.knows(vote.digest));
            self.slots.low() < vote.slot && vote.digest != NULL && !known
        };
        choice.values.iter().filter(unknown).copied().collect()
    }

    /// "Backups accept a new-view message if it is signed properly, if the view-change messages it contains are valid for the view, and
    /// if they compute the same choice." The choice is not even asked for: it is computed.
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
            // From whomever: it proves nothing about the primary.
            return;
        }
        if has_begun {
            // Its primary tells others that it began otherwise, and may convict itself by that.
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
            // Of a later view too it is proof. But whoever left for one liar's word would go wherever that wants, and alone.
            if view == self.view {
                self.leave(now, view.next(), out);
            }
            return;
        };
        self.quit_view(now, view);
        self.note(Note::View { view, active: true, proof: new_view.body().clone() }, out);
        self.begin(now, new_view, choice, out);
        self.say_status(now, out);
    }

    /// The view begins: its window, and what it assigns to the slots that earlier views may have decided.
    fn begin(&mut self, now: Instant, new_view: SharedView, choice: Choice, out: &mut Outbox) {
        let changes: Vec<&Change> = new_view.changes.iter().collect();
        let is_certified = is_certified(choice.checkpoint.slot, &changes, self.quorum);
        (self.active, self.new_view) = (true, Some(new_view));
        (self.changing.deadline, self.changing.hopes_until) = (None, None);
        self.changing.entered = now;
        self.changing.missing.clear();
        self.changing.timeout.begin(now);
        self.falls_behind = false;
        self.pace.begin(now, self.members.len());
        let view = self.view;
        self.changing.changes.retain(|_, change| view < change.view);
        let Choice { checkpoint, values } = choice;
        self.begin_above(checkpoint, is_certified, out);
        self.begun = values.last().map_or(checkpoint.slot, |vote| vote.slot);
        self.bound = self.begun.min(self.slots.high());
        self.assigned = self.begun.max(self.slots.base());
        self.assigned_timestamp = self.stamp;
        self.assign_begun(now, values, out);
    }

    /// What the view begins with stands at its slots; of that so much is accepted as is known and within the water marks.
    fn assign_begun(&mut self, now: Instant, values: Vec<Vote>, out: &mut Outbox) {
        let mut missing = Vec::new();
        for vote in values {
            if vote.slot <= self.slots.base() {
                continue;
            }
            let place = self.slots.at(vote.slot);
            if place.committed.is_some_and(|digest| digest != vote.digest) {
                if place.counted {
                    // More than f lie: nothing that this replica could say would be right.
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

    /// The view agrees on slots above a checkpoint. What lies below may be forgotten only if a quorum has been there: else what this
    /// replica has said of it is perhaps what those need that have not.
    fn begin_above(&mut self, checkpoint: Vote, is_certified: bool, out: &mut Outbox) {
        if is_certified && self.slots.low() < checkpoint.slot {
            self.raise_low(checkpoint);
            let is_here = self.checkpoints.own(checkpoint.slot) == Some(checkpoint.digest);
            if is_here && self.boundary() != Some(checkpoint.slot) {
                self.stabilize(checkpoint, out);
            } else {
                // A restart that began lower would not tell of what was accepted above the window there.
                self.note(Note::Passed { vote: checkpoint }, out);
            }
        }
        self.slots.begin(checkpoint.slot);
        self.slots.collect(self.executed);
        self.slots.drop_far(self.executed);
    }

    /// What the view began with above the high water mark is accepted when that has risen.
    pub(super) fn accept_risen(&mut self, now: Instant, out: &mut Outbox) {
        let reach = self.begun.min(self.slots.high());
        if self.active && self.bound < reach {
            self.bound = reach;
            self.accept_the_rest(now, out);
        }
    }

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

/// Views, slots and lists that a correct replica could send.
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
        // A liar's must not be longer than a correct one's could be.
        && change.bytes() <= change_bytes_max(window, checkpoint_every)
        && accepted.chunk_by(|a, b| a.vote.slot == b.vote.slot).all(|one| one.len() <= VALUES_MAX)
        && accepted.iter().all(|a| a.view < *view && within(a.vote.slot))
}
