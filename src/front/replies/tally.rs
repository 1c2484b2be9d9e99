//! [`Tally`]: counts the replies that go to clients as served or failed.

use super::order::failure_text;
use super::plan::Range;
use crate::outcome::Outcome;
use crate::shared::outcomes::{Outcomes, Reason, Served};
use quorate_core::base::{GroupId, SortedMap};
use std::sync::Arc;

/// One front end's part of the [`Outcomes`].
#[derive(Debug, Default)]
pub(crate) struct Tally(SortedMap<GroupId, Arc<Served>>);

impl Tally {
    /// Counts the replies to a range.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::outcomes::{Cause, Failures};
    use quorate_core::wire::hop::Failure;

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
                "EXECABORT Transaction discarded because of: QUOTA user 'b' would",
                Cause::MemoryQuota,
                "user 'b'",
            ),
            ("QUOTA '", Cause::MemoryQuota, "a user"),
        ] {
            assert_eq!(Reason::of(error.as_bytes()), Some(Reason(cause, detail.into())), "{error}");
        }
        for error in ["", "OOM", "WRONGTYPE Operation", "NOPERM OOM x", "ERR unknown command 'OOM '"] {
            assert_eq!(Reason::of(error.as_bytes()), None, "{error}");
        }
    }

    #[test]
    fn each_command_counts_once_as_served_or_failed() {
        let (outcomes, mut tally, group) = (Outcomes::default(), Tally::default(), GroupId(2));
        let replies = Outcome::Replies("+OK\r\n-OOM x\r\n-ERR x\r\n:1\r\n".into(), vec![5, 13, 21, 25]);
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
