//! Memory alarms, which stop a group's state from growing while its members are out of memory. They take
//! effect at the same slot on all replicas.
//!
//! A member raises or clears its alarm with a vote in the log. The group is *full* while a third of its
//! voters, which includes a correct one, have raised their alarms. An alarm expires unless it is renewed, so
//! a failed member cannot block writes for ever. A vote is an empty batch, and is stored as a row of the
//! session table (`Sessions`), which holds the last applied sequence number of each submitter.
//!
//! A vote also says whether the member is short of disk space. That changes no reply; leaders check it before
//! they accept a batch.

use super::sessions::Sessions;
use crate::base::{Arrange, NodeId, NodeSet, Origin, Stamp};
use crate::wire::Batch;

/// The value of `Origin::lane` that marks an alarm vote. `Origin::boot` holds the log time of the vote. The
/// sequence number is 1, plus 1 if the member lacks memory, plus 2 if it lacks disk space.
pub(crate) const LANE: u8 = 249;
/// How long an alarm lasts, in milliseconds of log time.
const LASTS_MS: u64 = 600_000;

/// What a member has run out of.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lacks {
    pub memory: bool,
    pub disk: bool,
}

/// A member's newest vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Alarm {
    /// The log time at which the vote was cast.
    pub at: Stamp,
    /// The resources that the member lacked at that time.
    pub lacks: Lacks,
}

impl Alarm {
    /// Returns the newest applied vote of `voter`.
    pub fn of(sessions: &Sessions, voter: NodeId) -> Alarm {
        alarms(sessions).find(|(node, _)| *node == voter).map(|(_, alarm)| alarm).unwrap_or_default()
    }

    /// The vote that should replace this one at the log time `now`, if any.
    pub fn next(self, lacks: Lacks, now: Stamp) -> Option<Alarm> {
        let is_due = lacks != self.lacks || lacks.memory && self.at.0.saturating_add(LASTS_MS / 2) <= now.0;
        is_due.then(|| Alarm { at: now.max(Stamp(self.at.0.saturating_add(1))), lacks })
    }

    /// Encodes the vote as an unsigned batch.
    pub fn vote(self, voter: NodeId) -> Batch {
        let origin = Origin { node: voter, lane: LANE, boot: self.at.0 };
        let sequence = 1 + u64::from(self.lacks.memory) + 2 * u64::from(self.lacks.disk);
        Batch { origin, sequence, min_pending: sequence, ..Batch::default() }
    }
}

fn alarms(sessions: &Sessions) -> impl Iterator<Item = (NodeId, Alarm)> {
    sessions.lanes().filter(|(origin, _)| origin.lane == LANE).map(|(origin, last)| {
        let lacks = Lacks { memory: matches!(last, 2 | 4), disk: matches!(last, 3 | 4) };
        (origin.node, Alarm { at: Stamp(origin.boot), lacks })
    })
}

/// Returns the members whose newest vote says that they are short of disk space.
pub fn short_of_disk(sessions: &Sessions) -> NodeSet {
    alarms(sessions).filter(|(_, alarm)| alarm.lacks.disk).map(|(node, _)| node).collect()
}

/// The log time until which the group is full. `None` if nobody has ever voted.
pub(super) fn full_until(sessions: &Sessions, voters: NodeSet) -> Option<Stamp> {
    let raised = alarms(sessions).filter(|(voter, alarm)| voters.contains(*voter) && alarm.lacks.memory);
    let mut ends = Vec::from_iter(raised.map(|(_, alarm)| Stamp(alarm.at.0.saturating_add(LASTS_MS))));
    ends.arrange();
    let end = ends.iter().nth_back(voters.len().div_ceil(3).saturating_sub(1)).copied();
    alarms(sessions).next().map(|_| end.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_the_voters_fill_a_group_until_they_clear_or_stop_renewing() {
        let (mut sessions, voters) = (Sessions::default(), NodeSet::from_iter((1..=4).map(NodeId)));
        assert_eq!(full_until(&sessions, voters), None);
        let mut cast = |voter, is_full, now| {
            if let Some(alarm) = Alarm::of(&sessions, NodeId(voter))
                .next(Lacks { memory: is_full, disk: voter == 2 }, Stamp(now))
            {
                let Batch { origin, sequence, min_pending, .. } = alarm.vote(NodeId(voter));
                sessions.admit(origin, sequence, min_pending);
            }
            full_until(&sessions, voters).unwrap().0
        };
        assert_eq!(cast(1, true, u64::MAX), 0, "one voter of four may be faulty");
        assert_eq!(cast(9, true, 10), 0, "it is no voter");
        assert_eq!(cast(2, true, 10), 10 + LASTS_MS);
        assert_eq!(cast(2, true, 20), 10 + LASTS_MS, "it is too early to renew");
        assert_eq!(cast(2, true, LASTS_MS), 2 * LASTS_MS);
        assert_eq!(cast(2, false, 5), 0, "a clock that went back clears it too");
        assert_eq!(short_of_disk(&sessions), NodeSet::from_iter([NodeId(2)]));
    }
}
