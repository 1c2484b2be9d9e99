//! The lock queue of transactions across partitions, from feature level 5 on.
//!
//! A *part* is this group's share of a transaction. A part that must wait stays in the table, and gets its
//! locks in the entry that frees them, so waiting costs its coordinator no round of replication. A part is
//! *late* once it has made no progress for its timeout, and *stuck* some seconds later.
//!
//! Waiters are served oldest first. A holder gives way to an older waiter only when its coordinator makes a
//! new attempt, which it does while it waits in another group. So no cycle of waits lasts, and a coordinator
//! that has seen all its locks granted still has them.

use super::table::{self, Open, Phase};
use super::{Keyspace, bare};
use quorate_core::base::{Arrange, level};
use quorate_resp::coordination::locks::Locks;
use quorate_resp::coordination::{COORDINATOR_BYTES, Id, PartKind, Status};

/// The step under which a refusal is recorded.
const REFUSAL_STEP: u32 = 0;

impl Keyspace {
    /// The other parts with locks that exclude those of `own`.
    fn rivals<'a>(&'a self, id: &'a Id, own: &'a Open) -> impl Iterator<Item = (&'a Id, &'a Open)> {
        let is_shared = own.terms.kind != PartKind::Exclusive && level::V6 <= self.state.level;
        let excludes = move |other: &Open| {
            !(is_shared && other.terms.kind == own.terms.kind)
                && self.is_excluded(own.terms.locks.as_slice(), other)
        };
        self.parts.open.iter().filter(move |(other_id, other)| *other_id != id && excludes(other))
    }

    /// Whether a part is in the queue. A part whose coordinator has timed out is not, because it would only
    /// keep its locks from others.
    fn is_waiting(&self, open: &Open) -> bool {
        open.phase == Phase::Waiting
            && !open.is_refused
            && !open.is_taken_over
            && !open.is_late(self.state.now)
    }

    /// Whether an older part or an older batch waits for the locks of a part.
    fn is_wanted(&self, id: &Id, own: &Open) -> bool {
        let is_older = |(other_id, other): (&Id, &Open)| {
            (other.terms.priority, other_id) < (own.terms.priority, id) && self.is_waiting(other)
        };
        self.parts.is_claimed(&own.terms.locks, own.terms.priority, self.state.now)
            || self.rivals(id, own).any(is_older)
    }

    /// Whether a part may get its locks now. A group that a resize has frozen grants none: the freeze waits
    /// only for holders, so a waiter that ran after it would fail here, and succeed in its other groups.
    fn may_lock(&self, id: &Id, own: &Open) -> bool {
        !self.state.routing.is_frozen()
            && !self.rivals(id, own).any(|(_, other)| other.holds_locks())
            && !self.is_wanted(id, own)
    }

    /// Gives a part its locks, unless its commands would be refused. The locks keep the result of that check
    /// valid. The commands of a pipeline need none, because each may fail by itself.
    fn grant(&mut self, id: &Id, open: &mut Open) {
        let sender = self.state.entry.origin;
        self.state.entry.origin = open.origin.unwrap_or(sender);
        let refusal = if open.is_pipeline() { None } else { self.refusal(id) };
        match refusal {
            Some(reply) => {
                table::record(&mut self.state, id, REFUSAL_STEP, &reply);
                open.is_refused = true;
            }
            None => open.phase = Phase::Locked,
        }
        self.state.entry.origin = sender;
    }

    /// Answers an `Enqueue`: creates the part or begins a new attempt of it. A holder gives its locks up if
    /// an older waiter wants them, and a waiter gets them if they are free.
    pub(super) fn enqueue(&mut self, id: Id, attempt: u32, encoded: &[u8]) -> Option<Vec<u8>> {
        self.drop_stuck_barriers();
        let mut open = self.begin_attempt(id, attempt, encoded)?;
        open.origin.get_or_insert(self.state.entry.origin);
        if open.holds_locks() && self.is_wanted(&id, &open) {
            open.phase = Phase::Waiting;
        } else if self.is_waiting(&open) && self.may_lock(&id, &open) {
            self.grant(&id, &mut open);
        }
        let reply = self.standing(&id, &open);
        self.parts.save(&mut self.state, id, open);
        reply
    }

    pub(super) fn poll(&self, id: &Id, attempt: u32) -> Option<Vec<u8>> {
        match self.parts.open.get(id).filter(|open| !open.is_taken_over)? {
            open if open.attempt == attempt => self.standing(id, open),
            _ => Some(self.timed_reply(Status::Wait, 0, |_| ())),
        }
    }

    /// The reply to an `Enqueue` or a `Poll`: the part's recorded refusal, `Ok` if it has its locks, `Stuck`
    /// if it waits for a late holder or the group is frozen, and otherwise `Wait`.
    fn standing(&self, id: &Id, own: &Open) -> Option<Vec<u8>> {
        if own.is_refused {
            return table::recorded(&self.state, id, REFUSAL_STEP).map(Vec::from);
        }
        if own.holds_locks() {
            return Some(self.timed_reply(Status::Ok, 1, |out| out.integer(self.is_wanted(id, own).into())));
        }
        if self.state.routing.is_frozen() {
            return Some(bare(Status::Stuck));
        }
        let (now, holders) = (self.state.now, self.rivals(id, own).map(|(_, other)| other));
        let mut late = Vec::from_iter(holders.filter(|other| other.holds_locks() && other.is_late(now)));
        let is_stuck = late.iter().any(|holder| holder.is_stuck(now));
        late.retain(|holder| holder.is_stuck(now) == is_stuck);
        if late.is_empty() {
            let is_foreign = |(other, _): (&Id, _)| other[..COORDINATOR_BYTES] != id[..COORDINATOR_BYTES];
            return Some(match level::V6 <= self.state.level && self.rivals(id, own).any(is_foreign) {
                true => self.timed_reply(Status::Wait, 1, |out| out.integer(1)),
                false => self.timed_reply(Status::Wait, 0, |_| ()),
            });
        }
        let is_kept = |lock: &u64| late.iter().any(|holder| holder.terms.locks.excludes_declared(&[*lock]));
        let kept = Locks::new(own.terms.locks.as_slice().iter().copied().filter(is_kept).collect());
        Some(self.timed_reply(Status::Stuck, 2, |out| {
            out.integer(is_stuck.into());
            out.bulk(&kept.encode());
        }))
    }

    /// Answers a `Confirm`: lets a part that holds its locks run, because another group has begun to run the
    /// transaction. Returns `None` if the part is missing or still waits.
    pub(super) fn confirm(&mut self, id: Id) -> Option<()> {
        if self.parts.open.get(&id).filter(|open| open.phase != Phase::Waiting)?.phase == Phase::Locked {
            let (open, now) = (self.parts.open.remove(&id)?, self.state.now);
            let running = Open { phase: Phase::Running, began: now, changed: now, ..open };
            self.parts.save(&mut self.state, id, running);
        }
        Some(())
    }

    /// Drops the barriers (parts that only exclude other transactions) whose coordinator is long silent. A
    /// barrier changes nothing, so the other groups need not agree. If the coordinator returns, it learns of
    /// the loss.
    fn drop_stuck_barriers(&mut self) {
        let is_stuck = |(_, open): &(&Id, &Open)| open.is_barrier() && open.is_stuck(self.state.now);
        for id in Vec::from_iter(self.parts.open.iter().filter(is_stuck).map(|(id, _)| *id)) {
            self.parts.delete(&mut self.state, &id);
        }
    }

    /// Grants the locks that have become free, and notifies the holders of locks that an older waiter wants.
    pub(super) fn advance_queue(&mut self) {
        let is_enqueued = |(_, open): &(&Id, &Open)| open.origin.is_some();
        let waiting = self.parts.open.iter().filter(is_enqueued).filter(|(_, open)| self.is_waiting(open));
        let mut waiting = Vec::from_iter(waiting.map(|(id, open)| (open.terms.priority, *id)));
        waiting.arrange();
        for (_, id) in waiting {
            if self.may_lock(&id, &self.parts.open[&id])
                && let Some(mut open) = self.parts.open.remove(&id)
            {
                self.grant(&id, &mut open);
                self.parts.save(&mut self.state, id, open);
                self.notify.iter().for_each(|notify| notify(&id));
            }
        }
        let Some(notify) = self.notify.as_ref().filter(|_| self.parts.has_waiters()) else { return };
        for (id, open) in self.parts.open.iter().filter(is_enqueued) {
            if open.phase == Phase::Locked && self.is_wanted(id, open) {
                notify(id);
            }
        }
    }
}
