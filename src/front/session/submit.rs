//! Adds a command to the read batch or the write batch of its group, by the ordering rules of `front`, and plans its reply.

use super::groups::{self, Handle};
use super::{Burst, Desk, Session, Stop, upload};
use crate::batching::destination::Coordination;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::outcome::Kind as Road;
use crate::replies::plan::{Plan, Range};
use crate::shared::outcomes::UNCOUNTED;
use quorate_core::base::ReadMode;
use quorate_resp::Op;
use quorate_resp::batch::FLAG_OVERTAKES;
use quorate_resp::command::Group;
use quorate_resp::coordination::balance::{self, FLAG_BALANCE};
use quorate_resp::coordination::locks::FLAG_UNLOCKED;
use std::borrow::Cow;
use std::iter::once;

/// A command for the store, without its arguments.
#[derive(Clone, Copy)]
pub(crate) struct Submission {
    pub handle: Handle,
    pub op: Op,
    /// Its `batch_bytes`.
    pub bytes: usize,
    pub cost: Cost,
    /// Whether it is one part of a command that spans groups.
    pub is_part: bool,
}

/// Why a command was not added to a batch.
pub(crate) enum Refusal {
    Wait(Stop),
    Error(Cow<'static, str>),
}

impl Session {
    /// Adds a command to the read batch or the write batch of its group. After an error nothing has been added.
    #[inline]
    pub(super) fn submit<'a>(
        &mut self,
        desk: &mut Desk,
        submission: Submission,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        burst: &Burst,
    ) -> Result<(), Refusal> {
        if self.settings.database != 0
            && let Some(error) =
                desk.groups[submission.handle].level_refusal("select", quorate_core::base::level::METERING)
        {
            return Err(Refusal::Error(error.into()));
        }
        let scope_bytes =
            self.login.scope.as_ref().map_or(0, |account| batch_bytes(once(&account.scope[..])));
        if upload::is_large(submission.bytes + scope_bytes, &args)
            && let Some(outcome) =
                self.submit_large(desk, submission, &args.clone().collect::<Vec<_>>(), burst)
        {
            return outcome;
        }
        let Submission { handle, op, bytes, cost, is_part } = submission;
        let (is_read, reply, bytes) = (op.is_read(), cost.reply, bytes + scope_bytes);
        if !self.in_flight.sequence.enter(desk.groups[handle].id, burst.answered, is_part) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        self.room_for(desk, handle, reply).map_err(Refusal::Wait)?;
        let (mode, is_logged) = self.choose_way(&desk.groups[handle], op, burst.answered)?;
        let is_sampled = desk.groups[handle].samples_reads
            && !is_logged
            && !self.login.is_console
            && desk.uses.is_due(desk.now, op, args.clone());
        let is_logged = is_logged || is_sampled && !mode.allows_stale();
        if is_logged && burst.answered < self.in_flight.sequence.newest.read {
            self.demote(desk, handle, burst)?;
        }
        if !desk.groups.fits_command(handle, bytes, desk.options.pending_bytes_max / 2) {
            let can_wait = !is_part && burst.answered < self.in_flight.sequence.newest.last();
            Self::admit_near_limit(desk, handle, bytes, can_wait)?;
        }
        let (group, newest) = (&desk.groups[handle], &mut self.in_flight.sequence.newest);
        self.partition.last_read.note_class(group, is_read, is_part);
        if group.is_full_by(cost.growth) {
            return Err(Refusal::Error(desk.refuse_as_full()));
        }
        let road = if !is_logged && newest.write <= burst.answered && !group.reads_in_log {
            self.enter_read_batch(desk, (handle, op, mode), (bytes, reply), burst)?;
            Road::Read
        } else {
            desk.make_space((handle, Road::Write), bytes, reply)?;
            if desk.groups[handle].id.is_class() {
                self.in_flight.partitions.enter_batch(&desk.groups[handle], burst.answered < newest.write)?;
            }
            desk.groups[handle].largest.note(bytes, op, args.clone());
            newest.write = self.output.planned + 1;
            self.in_flight.written.note(&desk.groups[handle], op);
            desk.counters.writes += u64::from(!is_read);
            desk.counters.reads_in_log += u64::from(is_read);
            Road::Write
        };
        if is_sampled {
            desk.report_use((handle, road), op, args.clone());
        }
        self.output.reserve(reply);
        let flags = self.read_flags(&desk.groups[handle], submission, road, mode);
        self.append(desk, submission, (road, flags), args);
        Ok(())
    }

    /// The flags that tell the store how to run a read.
    #[inline(always)]
    fn read_flags(&self, group: &groups::Group, submission: Submission, road: Road, mode: ReadMode) -> u8 {
        let (Submission { op, is_part, .. }, mut flags) = (submission, 0);
        if is_part && balance::can_report(op) {
            let is_checked = group.class.is_some() && !self.settings.read_mode.allows_stale();
            flags = if is_checked { FLAG_BALANCE } else { 0 };
        } else if road == Road::Read && mode.allows_stale() && !balance::can_report(op) {
            flags = FLAG_UNLOCKED;
        }
        if road == Road::Read && group.isolates_reads && op.group() != Group::Search {
            flags |= FLAG_OVERTAKES;
        }
        flags
    }

    #[inline(always)]
    pub(super) fn enter_read_batch(
        &mut self,
        desk: &mut Desk,
        (handle, op, mode): (Handle, Op, ReadMode),
        (bytes, reply): (usize, u64),
        burst: &Burst,
    ) -> Result<(), Refusal> {
        let newest = &mut self.in_flight.sequence.newest;
        let is_search = op.group() == Group::Search;
        let ((last_batch, was_search), isolates) = (newest.read_batch, desk.groups[handle].isolates_reads);
        // Later batches can overtake a search, and a read that waits for the disk.
        let running = ((was_search || isolates) && burst.answered < newest.read).then_some(last_batch);
        if running.is_some() && is_search != was_search {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if isolates && running.is_none() {
            desk.groups.isolate_reads(handle, desk.now, &mut desk.demands);
        }
        desk.select_read_batch(handle, (mode, is_search))?;
        if newest.read <= burst.planned {
            newest.mark = (newest.read <= burst.answered).then(|| desk.groups[handle].gather.reads.mark());
        }
        desk.make_space((handle, Road::Read), bytes, reply)?;
        let batch = desk.groups[handle].gather.reads.number();
        if running.is_some_and(|running| running != batch) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        (newest.read, newest.read_batch) = (self.output.planned + 1, (batch, is_search));
        desk.counters.reads += 1;
        desk.counters.reads_by_mode[mode.index()] += 1;
        Ok(())
    }

    /// Adds a command to a batch that has space for it, and plans its reply.
    #[inline(always)]
    pub(super) fn append<'a>(
        &mut self,
        desk: &mut Desk,
        submission: Submission,
        (road, flags): (Road, u8),
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        let Submission { handle, op, cost, is_part, .. } = submission;
        self.output.planned += 1;
        if let Some(account) = &self.login.scope {
            // No plan refers to its reply.
            desk.groups.add((handle, road), (Op::Scope, 0, Cost::default()), once(&account.scope[..]));
        }
        let (batch, first) = desk.groups.add((handle, road), (op, self.flags() | flags, cost), args.clone());
        if desk.groups[handle].id.coordination() == Some(Coordination::Batched) {
            desk.groups.describe(
                handle,
                self.login.scope.is_some(),
                self.in_flight.partitions.key_of(op, args),
            );
        }
        let writes = u32::from(!op.is_read());
        let group = if self.login.is_console { UNCOUNTED } else { desk.groups[handle].id.group() };
        let range =
            Range { batch, first, count: 1, writes, group, silent: !is_part && self.output.is_silent() };
        match road {
            Road::Read => plan_read(desk, range),
            Road::Write => plan_write(desk, range),
        }
    }

    /// Moves this burst's reads into the log's batch, unless some unanswered read has left or is older (rule 3 of `front`).
    #[cold]
    pub(super) fn demote(&mut self, desk: &mut Desk, handle: Handle, burst: &Burst) -> Result<(), Refusal> {
        let (newest, reads) = (&mut self.in_flight.sequence.newest, &desk.groups[handle].gather.reads);
        let Some(mark) = newest.mark.filter(|mark| burst.planned < newest.read && reads.holds(mark)) else {
            return Err(Refusal::Wait(Stop::Waiting));
        };
        desk.make_space((handle, Road::Write), reads.len(), reads.reply())?;
        let ((id, (batch, first)), mut moved) = (desk.groups.demote(handle, &mark), 0);
        for plan in &mut desk.plans {
            if let Plan::Read(range) = *plan
                && range.batch == id
            {
                assert!(mark.count() <= range.first);
                moved += range.count;
                *plan = Plan::Write(Range { batch, first: first + (range.first - mark.count()), ..range });
            }
        }
        desk.counters.reads -= u64::from(moved);
        desk.counters.reads_by_mode[desk.groups[handle].gather.read_mode.index()] -= u64::from(moved);
        desk.counters.reads_in_log += u64::from(moved);
        newest.write = std::mem::take(&mut newest.read);
        Ok(())
    }

    /// The second half of the limit on commands in flight is for connections that have none. A pipeline waits for its replies instead,
    /// so that a bulk load neither fails when a disk pauses nor shuts other clients out.
    #[cold]
    pub(super) fn admit_near_limit(
        desk: &mut Desk,
        handle: Handle,
        bytes: usize,
        can_wait: bool,
    ) -> Result<(), Refusal> {
        if can_wait {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if desk.groups.fits_command(handle, bytes, desk.options.pending_bytes_max) {
            return Ok(());
        }
        desk.counters.refused_overload += 1;
        Err(Refusal::Error("OVERLOADED too many commands are in flight; try again later".into()))
    }
}

#[inline(always)]
pub(super) fn plan_read(desk: &mut Desk, range: Range) {
    desk.flush_replies();
    if let Some(Plan::Read(last)) = desk.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    desk.plans.push(Plan::Read(range));
}

#[inline(always)]
pub(super) fn plan_write(desk: &mut Desk, range: Range) {
    desk.flush_replies();
    if let Some(Plan::Write(last)) = desk.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    desk.plans.push(Plan::Write(range));
}

/// Adds `next` to `last` if it stands directly behind it.
#[inline(always)]
fn extend(last: &mut Range, next: &Range) -> bool {
    let joins =
        last.batch == next.batch && last.silent == next.silent && last.first + last.count == next.first;
    if joins {
        last.count += next.count;
        last.writes += next.writes;
    }
    joins
}
