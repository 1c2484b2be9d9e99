//! [`Tally`]: counts the replies that go to clients as served or failed. [`NativeTally`] does so for native clients.

use super::order::failure_text;
use super::plan::Range;
use crate::FrontEnds;
use crate::outcome::Outcome;
use crate::shared::outcomes::{Outcomes, Reason, Served};
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::Frames;
use quorate_resp::coordination::unnamed;
use std::sync::Arc;

/// One front end's counters of served commands, by group. They are registered with the node's [`Outcomes`].
#[derive(Debug, Default)]
pub(crate) struct Tally(SortedMap<GroupId, Arc<Served>>);

impl Tally {
    /// Counts the replies to a range: consecutive commands of one connection in a batch.
    #[inline]
    pub fn count(&mut self, outcomes: &Outcomes, outcome: &Outcome, range: &Range) {
        if let Outcome::Replies(replies, ends) = outcome {
            let first = range.first as usize;
            let mut start = if first == 0 { 0 } else { ends[first - 1] };
            let is_error =
                |end: &u32| replies.get(std::mem::replace(&mut start, *end) as usize) == Some(&b'-');
            if !ends[first..first + range.count as usize].iter().any(is_error) {
                return self.add(outcomes, range.group, range.count - range.writes, range.writes);
            }
        }
        self.count_with_errors(outcomes, outcome, range);
    }

    /// A range does not say which of its commands write. Failures count as writes first, because limits refuse those.
    #[cold]
    fn count_with_errors(&mut self, outcomes: &Outcomes, outcome: &Outcome, range: &Range) {
        let reasons: Vec<(Reason, u32)> = match outcome {
            Outcome::Replies(replies, ends) => {
                let reason = |index: usize| {
                    let start = if index == 0 { 0 } else { ends[index - 1] as usize };
                    Some((Reason::of(replies[start..ends[index] as usize].strip_prefix(b"-")?)?, 1))
                };
                (range.first as usize..(range.first + range.count) as usize).filter_map(reason).collect()
            }
            Outcome::Failed(why) => {
                Vec::from_iter(Reason::of(&failure_text(*why).as_bytes()[1..]).map(|it| (it, range.count)))
            }
            Outcome::Parts(_) => Vec::new(),
        };
        let failed: u32 = reasons.iter().map(|(_, commands)| commands).sum();
        let mut failed_writes = failed.min(range.writes);
        let served_writes = range.writes - failed_writes;
        self.add(outcomes, range.group, range.count - failed - served_writes, served_writes);
        for (reason, commands) in reasons {
            let writes = commands.min(failed_writes);
            failed_writes -= writes;
            outcomes.count_failure(range.group, reason, commands, writes);
        }
    }

    #[inline]
    fn add(&mut self, outcomes: &Outcomes, group: GroupId, reads: u32, writes: u32) {
        match self.0.get(&group) {
            Some(served) => served.add(reads, writes),
            None => self.0.entry(group).or_insert(outcomes.register(group)).add(reads, writes),
        }
    }
}

/// Counts the commands of native clients, whose replies pass no front end of a node.
#[derive(Debug)]
pub struct NativeTally {
    front_ends: FrontEnds,
    tally: Tally,
}

impl NativeTally {
    /// Creates a tally that adds to the outcomes of this node's clients.
    pub fn new(front_ends: FrontEnds) -> NativeTally {
        NativeTally { front_ends, tally: Tally::default() }
    }

    /// Counts a batch that the store has answered. `ends` has the end of each reply.
    pub fn count(&mut self, group: GroupId, batch: &[u8], replies: &[u8], ends: &[u32]) {
        let outcomes = &self.front_ends.statistics().outcomes;
        let (mut reads, mut writes, mut start) = (0, 0, 0);
        for (frame, end) in Frames::new(batch).zip(ends) {
            let reply = &replies[std::mem::replace(&mut start, *end as usize)..*end as usize];
            let Some(command) = frame.command().filter(|command| !command.op.is_internal()) else { continue };
            let is_write = !unnamed(command).op.is_read();
            match reply.strip_prefix(b"-").and_then(Reason::of) {
                Some(reason) => outcomes.count_failure(group, reason, 1, is_write.into()),
                None if is_write => writes += 1,
                None => reads += 1,
            }
        }
        self.tally.add(outcomes, group, reads, writes);
    }

    /// Counts a batch that a replica has not admitted to its log.
    #[cold]
    pub fn count_refused(&self, group: GroupId, batch: &[u8], why: Failure) {
        let Some(reason) = Reason::of(&failure_text(why).as_bytes()[1..]) else { return };
        let commands = Frames::new(batch).filter_map(|frame| frame.command());
        let (mut count, mut writes) = (0, 0);
        for command in commands.filter(|command| !command.op.is_internal()) {
            count += 1;
            writes += u32::from(!unnamed(command).op.is_read());
        }
        self.front_ends.statistics().outcomes.count_failure(group, reason, count, writes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::outcomes::{Cause, Failures};
    use quorate_resp::{Op, batch};

    const REPLIES: &str = "+OK\r\n-OOM when used memory > 'maxmemory'\r\n-ERR x\r\n:1\r\n";
    const ENDS: [u32; 4] = [5, 42, 50, 54];

    #[test]
    fn a_native_clients_commands_count_without_its_internal_ones() {
        let (front_ends, group, mut body) = (FrontEnds::new(1), GroupId(2), Vec::new());
        for op in [Op::Scope, Op::Set, Op::Incr, Op::Exists] {
            batch::write(&mut body, op, 0, [&b"key"[..]].into_iter());
        }
        let mut tally = NativeTally::new(front_ends.clone());
        tally.count(group, &body, REPLIES.as_bytes(), &ENDS);
        tally.count_refused(group, &body, Failure::DiskFull);
        let totals = &front_ends.outcomes()[&group];
        assert_eq!((totals.reads, totals.writes), (1, 1));
        let failed = |cause| (totals.failures[&cause].commands, totals.failures[&cause].writes);
        assert_eq!([Cause::ClassFull, Cause::DiskFull].map(failed), [(1, 1), (3, 2)]);
    }

    #[test]
    fn an_error_gives_its_cause_unless_the_command_is_at_fault() {
        for (error, cause, detail) in [
            (&failure_text(Failure::OutOfMemory)[1..], Cause::ClassFull, ""),
            (&failure_text(Failure::DiskFull)[1..], Cause::DiskFull, ""),
            (&failure_text(Failure::Overloaded)[1..], Cause::Overloaded, ""),
            (&failure_text(Failure::NoLeader)[1..], Cause::Unavailable, "CLUSTERDOWN"),
            ("OOM command not allowed when used memory > 'store.ram_bytes' on", Cause::OutOfMemory, ""),
            ("QUOTA group 'a' has reached its quota connections=1", Cause::RateQuota, "group 'a'"),
            (
                "EXECABORT Transaction discarded because of: QUOTA user 'b' would exceed its quota memory=1",
                Cause::MemoryQuota,
                "user 'b'",
            ),
            ("QUOTA ' would exceed its quota ", Cause::MemoryQuota, "a user"),
            (&failure_text(Failure::Stale)[1..], Cause::Unavailable, "STALE"),
        ] {
            assert_eq!(Reason::of(error.as_bytes()), Some(Reason(cause, detail.into())), "{error}");
        }
        for error in [
            "",
            "OOM",
            "WRONGTYPE Operation",
            "NOPERM OOM x",
            "ERR unknown command 'OOM '",
            "QUOTA exceeded",
            "OOM in my script",
            "STALE round 1 has closed; the open round is 3, and STALENESS is 0",
        ] {
            assert_eq!(Reason::of(error.as_bytes()), None, "{error}");
        }
    }

    #[test]
    fn each_command_counts_once_as_served_or_failed() {
        let (outcomes, mut tally, group) = (Outcomes::default(), Tally::default(), GroupId(2));
        let replies = Outcome::Replies(REPLIES.into(), ENDS.into());
        let range = |first, count, writes| Range { batch: 1, first, count, writes, group, silent: false };
        tally.count(&outcomes, &replies, &range(0, 1, 1));
        tally.count(&outcomes, &replies, &range(1, 3, 2));
        Tally::default().count(&outcomes, &Outcome::Failed(Failure::NoLeader), &range(0, 5, 0));
        let totals = &outcomes.totals()[&group];
        assert_eq!((totals.reads, totals.writes), (1, 2));
        let full = Failures { commands: 1, writes: 1, detail: String::new(), served_writes: 2 };
        assert_eq!(totals.failures[&Cause::ClassFull], full);
        assert_eq!(totals.failures[&Cause::Unavailable], Failures { commands: 5, ..Failures::default() });
    }
}
