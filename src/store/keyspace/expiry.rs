//! Tells whether a read would show a key or field that has expired by the clock, but not yet by the log's time.

use super::Keyspace;
use crate::table::record::Record;
use quorate_core::base::{Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::{Frame, Frames};
use quorate_resp::command::{Group, keys};
use quorate_resp::coordination::OPCODE;

impl Keyspace {
    /// Whether the reads in `batch` may meet a deadline that `clock` has reached and the log's time has not.
    #[inline]
    pub fn meets_deadline(&self, batch: &[u8], clock: Stamp) -> bool {
        let table = &self.state.table;
        let is_due = |first: Option<(Stamp, _)>| first.is_some_and(|(deadline, _)| deadline <= clock);
        (is_due(table.deadlines().first()) || is_due(table.field_deadlines().first()))
            && self.state.now < clock
            && level::V5 <= self.state.level
            && !self.state.is_importing
            && Frames::new(batch).any(|frame| self.may_meet_deadline(&frame, clock))
    }

    #[inline(never)]
    fn may_meet_deadline(&self, frame: &Frame<'_>, clock: Stamp) -> bool {
        let (table, now) = (&self.state.table, self.state.now);
        let Some(command) = frame.command() else { return frame.opcode == OPCODE };
        let op = command.op;
        if op.is_internal() {
            return false;
        }
        // These commands choose their keys while they run.
        if op.key_layout() == keys::EVERY
            || op.group() == Group::Search
            || matches!(op, Op::EvalRo | Op::EvalshaRo)
            || command.has_patterns()
        {
            return true;
        }
        let expires = |record: &Record| {
            !record.is_expired(now)
                && (record.has_deadline_passed(clock)
                    || record.field_deadlines().is_some_and(|fields| fields.first <= clock))
        };
        command.keys().any(|key| table.peek(table.place(key), key).is_some_and(expires))
    }
}
