//! Adds a command to the read batch or the write batch of its group, and adds a *plan*, which tells the
//! `Reply` agent where the reply will be.
//!
//! The choice keeps each connection's commands in order, by the rules in the crate's documentation. A read
//! behind an unanswered write goes into the write batch. A write behind unanswered reads moves them into the
//! write batch, or waits for them. A *run* is one call of `Session::run`.

use super::groups::{self, Handle};
use super::{CommandCounts, Session, SessionContext, Stop, upload};
use crate::batching::destination::Coordination;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::outcome::Kind as BatchKind;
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
    /// The destination: a group, or a class's coordinator.
    pub handle: Handle,
    pub op: Op,
    /// Its encoded size in a batch.
    pub bytes: usize,
    /// Upper bounds on how much it adds to the store, and on the size of its reply.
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
    /// Adds a command to the read batch or the write batch of its group. After an error nothing has been
    /// added.
    ///
    /// A large command goes to `upload`. For any other, this checks the connection's order, the space for the
    /// reply, the limit on commands in flight and the memory quota, and then chooses the batch.
    #[inline]
    pub(super) fn submit<'a>(
        &mut self,
        context: &mut SessionContext,
        submission: Submission,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        if context.groups.awaits_limit(submission.handle, submission.cost.growth) {
            self.await_limit(context, submission)?;
        }
        let scope_bytes =
            self.login.scope.as_ref().map_or(0, |account| batch_bytes(once(&account.scope[..])));
        if upload::is_large(submission.bytes + scope_bytes, &args)
            && let Some(outcome) =
                self.submit_large(context, submission, &args.clone().collect::<Vec<_>>(), counts)
        {
            return outcome;
        }
        let Submission { handle, op, cost, is_part, .. } = submission;
        let bytes = submission.bytes + scope_bytes;
        let is_read = op.is_read();
        if !self.in_flight.sequence.enter(context.groups[handle].id, counts.answered, is_part) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        self.check_reply_space(context, handle, cost.reply).map_err(Refusal::Wait)?;
        let is_logged = !is_read || super::local::read_mode::tells_time(op, &args);
        let (mode, is_logged) =
            self.choose_read_path(&context.groups[handle], op, is_logged, counts.answered)?;
        let is_sampled = context.groups[handle].samples_reads
            && !is_logged
            && !self.login.is_console
            && context.uses.is_due(context.now, op, args.clone());
        let is_logged = is_logged || is_sampled && !mode.allows_stale();
        if is_logged && counts.answered < self.in_flight.sequence.newest.read {
            self.demote(context, handle, counts)?;
        }
        if !context.groups.fits_command(handle, bytes, context.options.pending_bytes_max / 2) {
            let can_wait = !is_part && counts.answered < self.in_flight.sequence.newest.last();
            Self::admit_near_limit(context, handle, bytes, can_wait)?;
        }
        let group = &context.groups[handle];
        self.fallback.last_read.note_class(group, is_read, is_part);
        if context.groups.is_full_by(handle, cost.growth) {
            return Err(Refusal::Error(context.refuse_as_full()));
        }
        let is_behind_write = counts.answered < self.in_flight.sequence.newest.write;
        let kind = if is_logged || is_behind_write || group.reads_in_log {
            self.enter_write_batch(context, Submission { bytes, ..submission }, is_behind_write, &args)?;
            BatchKind::Write
        } else {
            self.enter_read_batch(context, Submission { bytes, ..submission }, mode, counts)?;
            BatchKind::Read
        };
        if is_sampled {
            context.report_use(handle, kind, op, args.clone());
        }
        self.output.reserve(cost.reply);
        let flags = self.read_flags(&context.groups[handle], submission, kind, mode);
        self.append(context, submission, kind, flags, args);
        Ok(())
    }

    /// Delays a write that may add data, while its partition's limit lags behind the free space of its class.
    #[cold]
    fn await_limit(&mut self, context: &mut SessionContext, submission: Submission) -> Result<(), Refusal> {
        let Submission { op, cost, is_part, .. } = submission;
        let may_grow = 0 < cost.growth || op.may_grow() || op.group() == Group::Scripting && !op.is_read();
        if !may_grow || is_part || context.draining {
            return Ok(());
        }
        context.groups.begin_wait(submission.handle);
        self.login.paused_until = Some(context.now.after(std::time::Duration::from_millis(10)));
        Err(Refusal::Wait(Stop::Waiting))
    }

    /// The flags that tell the store how to run a read.
    #[inline(always)]
    fn read_flags(
        &self,
        group: &groups::Group,
        submission: Submission,
        kind: BatchKind,
        mode: ReadMode,
    ) -> u8 {
        let Submission { op, is_part, .. } = submission;
        let mut flags = 0;
        if is_part && balance::can_report(op) {
            let is_checked = group.class.is_some() && !self.settings.read_mode.allows_stale();
            flags = if is_checked { FLAG_BALANCE } else { 0 };
        } else if kind == BatchKind::Read && mode.allows_stale() && !balance::can_report(op) {
            flags = FLAG_UNLOCKED;
        }
        if kind == BatchKind::Read && group.isolates_reads && op.group() != Group::Search {
            flags |= FLAG_OVERTAKES;
        }
        flags
    }

    /// Makes space for a command in the write batch of its group, and records it as the connection's newest write.
    #[inline(always)]
    fn enter_write_batch<'a>(
        &mut self,
        context: &mut SessionContext,
        submission: Submission,
        is_behind_write: bool,
        args: &(impl Iterator<Item = &'a [u8]> + Clone),
    ) -> Result<(), Refusal> {
        let Submission { handle, op, bytes, cost, .. } = submission;
        context.make_space(handle, BatchKind::Write, bytes, cost.reply)?;
        let group = &mut context.groups[handle];
        if group.id.is_class() {
            self.in_flight.partitions.enter_batch(group, is_behind_write)?;
        }
        group.largest.note(bytes, op, args.clone());
        self.in_flight.sequence.newest.write = self.output.planned + 1;
        self.in_flight.written.note(group, op);
        context.counters.writes += u64::from(!op.is_read());
        context.counters.reads_in_log += u64::from(op.is_read());
        Ok(())
    }

    /// Makes space for a command in the read batch of its group, and records it as the connection's newest read.
    #[inline(always)]
    pub(super) fn enter_read_batch(
        &mut self,
        context: &mut SessionContext,
        submission: Submission,
        mode: ReadMode,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let Submission { handle, op, bytes, cost, .. } = submission;
        let newest = &mut self.in_flight.sequence.newest;
        let is_search = op.group() == Group::Search;
        let (last_batch, was_search) = newest.read_batch;
        let isolates = context.groups[handle].isolates_reads;
        // Later batches can overtake a search, and a read that waits for the disk.
        let can_be_overtaken = (was_search || isolates) && counts.answered < newest.read;
        let running = can_be_overtaken.then_some(last_batch);
        if running.is_some() && is_search != was_search {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if isolates && running.is_none() {
            context.groups.isolate_reads(handle, context.now, &mut context.requests);
        }
        context.select_read_batch(handle, mode, is_search)?;
        if newest.read <= counts.planned {
            newest.mark =
                (newest.read <= counts.answered).then(|| context.groups[handle].gather.reads.mark());
        }
        context.make_space(handle, BatchKind::Read, bytes, cost.reply)?;
        let batch = context.groups[handle].gather.reads.number();
        if running.is_some_and(|running| running != batch) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        newest.read = self.output.planned + 1;
        newest.read_batch = (batch, is_search);
        context.counters.reads += 1;
        context.counters.reads_by_mode[mode.index()] += 1;
        Ok(())
    }

    /// Adds a command to a batch that has space for it, and plans its reply.
    #[inline(always)]
    pub(super) fn append<'a>(
        &mut self,
        context: &mut SessionContext,
        submission: Submission,
        kind: BatchKind,
        flags: u8,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        let Submission { handle, op, cost, is_part, .. } = submission;
        self.output.planned += 1;
        if let Some(account) = &self.login.scope {
            // `Op::Scope` carries the user's access rules to the store. No plan refers to its reply.
            context.groups.add(handle, kind, Op::Scope, 0, Cost::default(), once(&account.scope[..]));
        }
        let (batch, first) = context.groups.add(handle, kind, op, self.flags() | flags, cost, args.clone());
        if context.groups[handle].id.coordination() == Some(Coordination::Batched) {
            context.groups.describe(
                handle,
                self.login.scope.is_some(),
                self.cluster_client.is_some(),
                self.in_flight.partitions.key_of(op, args),
            );
        }
        let writes = u32::from(!op.is_read());
        let group = if self.login.is_console { UNCOUNTED } else { context.groups[handle].id.group() };
        let range =
            Range { batch, first, count: 1, writes, group, silent: !is_part && self.output.is_silent() };
        match kind {
            BatchKind::Read => plan_read(context, range),
            BatchKind::Write => plan_write(context, range),
        }
    }

    /// Moves the reads of the current run into the write batch (ordering rule 3). Waits instead if some
    /// unanswered read was already submitted or is from an earlier run.
    #[cold]
    pub(super) fn demote(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let newest = &mut self.in_flight.sequence.newest;
        let reads = &context.groups[handle].gather.reads;
        let Some(mark) = newest.mark.filter(|mark| counts.planned < newest.read && reads.holds(mark)) else {
            return Err(Refusal::Wait(Stop::Waiting));
        };
        context.make_space(handle, BatchKind::Write, reads.len(), reads.reply())?;
        let (id, (batch, first)) = context.groups.demote(handle, &mark);
        let mut moved = 0;
        for plan in &mut context.plans {
            if let Plan::Read(range) = *plan
                && range.batch == id
            {
                assert!(mark.count() <= range.first);
                moved += range.count;
                *plan = Plan::Write(Range { batch, first: first + (range.first - mark.count()), ..range });
            }
        }
        context.counters.reads -= u64::from(moved);
        context.counters.reads_by_mode[context.groups[handle].gather.read_mode.index()] -= u64::from(moved);
        context.counters.reads_in_log += u64::from(moved);
        newest.write = std::mem::take(&mut newest.read);
        Ok(())
    }

    /// Decides about a command once half of the limit on commands in flight is used. The second half is for
    /// connections that have none in flight. A pipeline (`can_wait`) waits for its replies instead, so that a
    /// bulk load neither fails when a disk pauses nor shuts other clients out.
    #[cold]
    pub(super) fn admit_near_limit(
        context: &mut SessionContext,
        handle: Handle,
        bytes: usize,
        can_wait: bool,
    ) -> Result<(), Refusal> {
        if can_wait {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if context.groups.fits_command(handle, bytes, context.options.pending_bytes_max) {
            return Ok(());
        }
        context.counters.refused_overload += 1;
        Err(Refusal::Error("OVERLOADED too many commands are in flight; try again later".into()))
    }
}

#[inline(always)]
pub(super) fn plan_read(context: &mut SessionContext, range: Range) {
    context.flush_replies();
    if let Some(Plan::Read(last)) = context.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    context.plans.push(Plan::Read(range));
}

#[inline(always)]
pub(super) fn plan_write(context: &mut SessionContext, range: Range) {
    context.flush_replies();
    if let Some(Plan::Write(last)) = context.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    context.plans.push(Plan::Write(range));
}

/// Extends `last` by `next` if that directly follows it in the same batch. Returns whether it did.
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
