//! [`Agreement`]: decides when a replica may leave the old era of a protocol switch. An *era* is the period in which a group runs one protocol, and its log ends at a *stop slot*. This module does no I/O.
//!
//! A replica that leaves no longer helps others to reach the stop slot, and one that has not reached it
//! starts the next era without a state. So no replica may leave before a quorum can recover the stopped state
//! from their own disks, and once one has left, all must. That is Bracha's reliable broadcast ("Asynchronous
//! Byzantine Agreement Protocols", 1987), in which [`Stage::Stopped`] is the echo.
//!
//! A replica logs that it is ready before it announces that. Otherwise a replica could leave based on the
//! reports of one member that then restarts and another that is lost, and the rest would be too few either to
//! follow it or to reach the stop slot.

use quorate_core::base::{Body, Instant, NodeId, NodeSet};
use std::time::Duration;

/// How long a quorum waits for the other linked members. One that is left behind needs a state transfer.
const GRACE: Duration = Duration::from_millis(200);

/// A replica's progress towards the next era.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The replica runs the previous era.
    Open,
    /// The replica has the state at the stop slot, and would reach it again after a restart.
    Stopped,
    /// The replica knows that a quorum is `Stopped`.
    Ready,
    /// The replica runs the new era.
    Entered,
}

impl Stage {
    const ALL: [Stage; 4] = [Stage::Open, Stage::Stopped, Stage::Ready, Stage::Entered];

    /// The message to the other members: era u32, little endian · stage u8.
    pub fn encode(self, era: u32) -> Body {
        Body::new([&era.to_le_bytes()[..], &[self as u8]].concat().into())
    }
    pub fn decode(bytes: &[u8]) -> Option<(u32, Stage)> {
        let (era, &[stage]) = bytes.split_first_chunk()? else { return None };
        Some((u32::from_le_bytes(*era), *Stage::ALL.get(usize::from(stage))?))
    }
}

/// One replica's view of one switch. After a restart it knows only its own stage, and the members repeat theirs.
pub(super) struct Agreement {
    me: NodeId,
    members: NodeSet,
    quorum: usize,
    faulty: usize,
    /// The members that have reported each stage, or a later one.
    reached: [NodeSet; 4],
    /// When a quorum was first known to be `Stopped`.
    quorum_at: Option<Instant>,
    grace: Duration,
}

impl Agreement {
    /// `quorum` members must have stopped before any is ready, and up to `faulty` members may be Byzantine
    /// (`Class::switch_quorum` and `Class::switch_faulty`).
    pub fn new(me: NodeId, members: NodeSet, quorum: usize, faulty: usize) -> Agreement {
        Agreement { me, members, quorum, faulty, reached: Default::default(), quorum_at: None, grace: GRACE }
    }

    /// Makes a quorum wait at least this long for the other linked members.
    pub fn extend_grace(&mut self, grace: Duration) {
        self.grace = self.grace.max(grace);
    }

    /// Takes the stage of a member, which may be this replica.
    pub fn report(&mut self, from: NodeId, stage: Stage) {
        if self.members.contains(from) {
            self.reached[..=stage as usize].iter_mut().for_each(|nodes| nodes.extend([from]));
        }
    }
    /// The members that are at least at `stage`.
    pub fn at(&self, stage: Stage) -> NodeSet {
        self.reached[stage as usize]
    }

    /// This replica's stage, after all reports so far. `log_ready` makes [`Stage::Ready`] durable, and returns whether it is.
    pub fn advance(&mut self, now: Instant, linked: NodeSet, log_ready: impl FnOnce() -> bool) -> Stage {
        let stopped = self.at(Stage::Stopped);
        let has_waited = self.quorum <= stopped.len() && {
            let since = *self.quorum_at.get_or_insert(now);
            let is_missed = |node| !stopped.contains(node) && (node == self.me || linked.contains(node));
            self.grace <= now.since(since) || !self.members.iter().any(is_missed)
        };
        // Readiness need not be logged without Byzantine members, because one replica that has left is then
        // enough to make all others follow.
        if (has_waited || self.faulty < self.at(Stage::Ready).len()) && (self.faulty == 0 || log_ready()) {
            self.report(self.me, Stage::Ready);
        }
        Stage::ALL.into_iter().rfind(|stage| self.at(*stage).contains(self.me)).unwrap_or(Stage::Open)
    }

    /// When the quorum stops waiting for the other linked members.
    pub fn grace_end(&self) -> Option<Instant> {
        self.quorum_at.map(|since| since.after(self.grace))
    }

    /// Whether enough correct members are ready to make all the others ready too.
    pub fn may_leave(&self) -> bool {
        2 * self.faulty < self.at(Stage::Ready).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUR: NodeSet = NodeSet(0b11110);

    fn after(reports: &[(u8, Stage)]) -> Agreement {
        let mut agreement = Agreement::new(NodeId(1), FOUR, 3, 1);
        reports.iter().for_each(|(from, stage)| agreement.report(NodeId(*from), *stage));
        agreement
    }

    #[test]
    fn one_byzantine_member_and_a_non_member_advance_no_replica() {
        let mut agreement = after(&[(1, Stage::Stopped), (2, Stage::Entered), (9, Stage::Entered)]);
        assert_eq!(
            agreement.advance(Instant::ZERO.after(GRACE), NodeSet::default(), || true),
            Stage::Stopped
        );
        assert!(!agreement.may_leave());
    }

    #[test]
    fn a_quorum_waits_for_a_linked_member_but_not_for_long() {
        let stopped = [1, 2, 3].map(|node| (node, Stage::Stopped));
        assert_eq!(after(&stopped).advance(Instant::ZERO, NodeSet(0b01100), || true), Stage::Ready);
        let mut agreement = after(&stopped);
        assert_eq!(agreement.advance(Instant::ZERO, FOUR, || true), Stage::Stopped);
        assert_eq!(agreement.advance(Instant::ZERO.after(GRACE), FOUR, || true), Stage::Ready);
        assert!(!agreement.may_leave(), "the others may never learn of the quorum");
    }

    #[test]
    fn a_replica_that_has_not_stopped_follows_more_than_f_members() {
        let mut agreement = after(&[(2, Stage::Ready), (3, Stage::Entered)]);
        assert_eq!(agreement.advance(Instant::ZERO, FOUR, || true), Stage::Ready);
        assert!(agreement.may_leave());
    }

    #[test]
    fn a_replica_neither_reports_nor_counts_its_readiness_before_that_is_durable() {
        let mut agreement = after(&[(1, Stage::Stopped), (2, Stage::Ready), (3, Stage::Ready)]);
        assert_eq!(
            (agreement.advance(Instant::ZERO, FOUR, || false), agreement.may_leave()),
            (Stage::Stopped, false)
        );
        assert_eq!(
            (agreement.advance(Instant::ZERO, FOUR, || true), agreement.may_leave()),
            (Stage::Ready, true)
        );
    }

    #[test]
    fn the_message_has_one_form() {
        assert_eq!(&Stage::Ready.encode(258).bytes()[..], [2, 1, 0, 0, 2]);
        assert_eq!(Stage::decode(&[2, 1, 0, 0, 2]), Some((258, Stage::Ready)));
        for bytes in [&[2, 1, 0, 0][..], &[2, 1, 0, 0, 4], &[2, 1, 0, 0, 2, 0]] {
            assert_eq!(Stage::decode(bytes), None);
        }
    }
}
