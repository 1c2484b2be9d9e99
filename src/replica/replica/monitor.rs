//! [`Monitor`]: sends peers a report about this node once a second, and derives from their reports whether the local clock agrees with a quorum's and whether every member supports a higher feature level.
//!
//! Peers keep the reported log position as evidence against a later rollback (`net::continuity`).

use quorate_core::base::level::Levels;
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, SharedCounter, Stamp, level};
use quorate_core::wire::forward::Message;
use quorate_core::wire::hop::PeerCounters;
use quorate_core::wire::level::Vote;
use std::time::Duration;

/// The time between two reports.
const PERIOD: Duration = Duration::from_secs(1);

/// The shared counters of a node's peers.
type Peers = [(NodeId, PeerCounters)];

/// Sends the periodic report to peers, and tracks their clocks and feature levels.
pub struct Monitor {
    me: NodeId,
    /// The feature levels that are in force, wanted, and recorded in the superblock.
    levels: Levels,
    /// A level that is known to be in force, whatever the store has applied.
    level_min: u64,
    /// The number of the log's newest durable write batch.
    position: SharedCounter,
    /// Clocks that differ by no more than this agree.
    skew_max_ms: u64,
    /// The quorum's clock minus the local monotonic clock, while the clocks of a majority are known.
    quorum_offset: Option<u64>,
    /// Like `quorum_offset`, for the *ceiling*: the earliest time that the clocks of a majority have not
    /// passed.
    ceiling_offset: Option<u64>,
    /// Like `quorum_offset`, but it is kept when peers' clocks become unknown, and then lowered only to the
    /// ceiling. Otherwise a node with a slow clock that is cut off would set deadlines too early.
    retained_offset: Option<u64>,
    /// Members without whose votes the operator wants the level to rise.
    excused: NodeSet,
    /// When the operator last set `excused`, in seconds. It orders this node's votes across restarts.
    serial: u64,
    due: Instant,
}

impl Monitor {
    pub fn new(me: NodeId, levels: Levels, position: SharedCounter, skew_max: Duration) -> Monitor {
        let (skew_max_ms, excused) = (skew_max.as_millis() as u64, NodeSet::default());
        Monitor {
            me,
            levels,
            level_min: 0,
            serial: 0,
            position,
            skew_max_ms,
            quorum_offset: None,
            ceiling_offset: None,
            retained_offset: None,
            excused,
            due: Instant::ZERO,
        }
    }

    pub(super) fn level(&self) -> u64 {
        self.levels.in_force.get().max(self.level_min)
    }
    /// Records the leader's confirmation that the level for which this witness voted is in force.
    pub(super) fn confirm_level(&mut self, level: u64) {
        self.level_min = self.level_min.max(level.min(self.levels.wanted.get()));
        self.levels.in_force.set(self.level());
    }
    pub(super) fn deadline(&self) -> Instant {
        self.due
    }
    /// Returns whether a period has passed, and if so begins the next.
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        let is_due = self.due <= now;
        if is_due {
            self.due = now.after(PERIOD);
        }
        is_due
    }

    /// The report for all members.
    pub(super) fn report(&self, clock: Stamp, is_volatile: bool) -> Message {
        // Leave out the last write batch. In an idle log it is empty, and recovery may cut it without losing
        // anything, which must not look like a rollback.
        let position = if is_volatile { 0 } else { self.position.get().saturating_sub(1) };
        Message::Report { clock, position }
    }

    /// Finds the latest time that the clocks of a majority have reached.
    pub(super) fn compare_clocks(&mut self, now: Instant, clock: Stamp, members: NodeSet, peers: &Peers) {
        let known = peers.iter().filter(|(id, _)| members.contains(*id));
        let mut clocks: Vec<Stamp> = known.filter_map(|(_, peer)| peer.clock(now)).chain([clock]).collect();
        clocks.arrange_by(|a, b| b.cmp(a));
        self.quorum_offset = clocks.get(members.len() / 2).map(|shared| shared.0.wrapping_sub(now.millis()));
        self.ceiling_offset =
            clocks.iter().nth_back(members.len() / 2).map(|ceiling| ceiling.0.wrapping_sub(now.millis()));
        let retained = self.retained(now).filter(|_| clocks.len() < members.len());
        let retained =
            retained.map(|retained| self.ceiling(now).map_or(retained, |ceiling| retained.min(ceiling)));
        let retained = retained.max(clocks.get(members.len() / 2).copied());
        self.retained_offset = retained.map(|retained| retained.0.wrapping_sub(now.millis()));
    }
    fn retained(&self, now: Instant) -> Option<Stamp> {
        Some(Stamp(self.retained_offset?.wrapping_add(now.millis())))
    }
    /// A time that the clocks of a majority have not passed, while they are known.
    pub(super) fn ceiling(&self, now: Instant) -> Option<Stamp> {
        Some(Stamp(self.ceiling_offset?.wrapping_add(now.millis())))
    }
    /// The quorum's clock, if `clock` disagrees with it. The quorum's time is extrapolated with the monotonic
    /// clock, so a jump of the local wall clock is detected immediately.
    pub(super) fn correction(&self, now: Instant, clock: Stamp) -> Option<Stamp> {
        // The retained time is used only to correct a clock upwards, because it falls behind while the
        // machine is suspended.
        let retained = self.retained(now)?;
        if self.skew_max_ms < retained.0.saturating_sub(clock.0) {
            return Some(retained);
        }
        let shared = self.quorum_offset?.wrapping_add(now.millis());
        (self.skew_max_ms < shared.abs_diff(clock.0)).then_some(Stamp(shared))
    }
    /// By how many milliseconds the log's `time` is ahead of `clock`; 0 within the tolerance.
    pub(super) fn lead_ms(&self, time: Stamp, clock: Stamp) -> u64 {
        Some(time.0.saturating_sub(clock.0)).filter(|lead| self.skew_max_ms < *lead).unwrap_or(0)
    }

    /// This node's vote, once every member that is not excused is connected and supports a higher level, and the superblock records it.
    pub(super) fn vote(&self, members: NodeSet, peers: &Peers) -> Option<Vote> {
        let needed = peers.iter().filter(|(id, _)| members.contains(*id) && !self.excused.contains(*id));
        let supported = needed.map(|(_, peer)| peer.level.get()).fold(level::NEWEST, u64::min);
        if supported <= self.level() || !members.contains(self.me) {
            return None;
        }
        self.levels.wanted.set(supported);
        let vote = Vote { voter: self.me, level: supported, excused: self.excused, serial: self.serial };
        (supported <= self.levels.stored.get()).then_some(vote)
    }

    /// Lets the feature level rise without the votes of `nodes`, at the operator's request.
    pub(super) fn excuse(
        &mut self,
        clock: Stamp,
        nodes: NodeSet,
        members: NodeSet,
        peers: &Peers,
    ) -> Result<String, String> {
        if let Some(non_member) = nodes.iter().find(|node| !members.contains(*node)) {
            return Err(format!("node {non_member} is not a member; `quorate ctl members` lists them"));
        }
        let is_old = |peer: &PeerCounters| (level::MINIMUM..level::NEWEST).contains(&peer.level.get());
        if let Some((live, _)) = peers.iter().find(|(id, peer)| nodes.contains(*id) && is_old(peer)) {
            return Err(format!("node {live} is running an older release; upgrade it or stop it first"));
        }
        if nodes.contains(self.me) {
            return Err(format!("node {} is running; name only members that are down", self.me));
        }
        if members.len() <= 2 * nodes.len() {
            let (count, all) = (nodes.len(), members.len());
            return Err(format!("without {count} of {all} members no majority is left to vote; name fewer"));
        }
        (self.excused, self.due) = (nodes, Instant::ZERO);
        self.serial = (clock.0 / 1000).max(self.serial + 1);
        Ok(format!("node {} votes as soon as all other members support a higher level", self.me))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(5_000_000_000);
    const DAY: u64 = 86_400_000;

    /// Node 1 of three, at the level of release 0.3.0.
    fn group() -> (Monitor, NodeSet, Vec<(NodeId, PeerCounters)>) {
        let levels = Levels { in_force: SharedCounter::new(level::MINIMUM), ..Levels::default() };
        let monitor = Monitor::new(NodeId(1), levels, SharedCounter::new(8), Duration::from_secs(10));
        (monitor, NodeSet(0b1110), [2, 3].map(|id| (NodeId(id), PeerCounters::default())).into())
    }

    #[test]
    fn only_a_leap_that_a_majority_shares_is_followed() {
        let (mut monitor, members, peers) = group();
        let (right, ahead) = (Stamp(100 * DAY), Stamp(101 * DAY));
        monitor.compare_clocks(NOW, ahead, members, &peers);
        assert_eq!(monitor.correction(NOW, ahead), None, "no other clock is known");
        assert_eq!(monitor.ceiling(NOW), None);
        peers[0].1.set_clock(NOW, right);
        monitor.compare_clocks(NOW, Stamp(DAY), members, &peers);
        assert_eq!(monitor.ceiling(NOW), Some(right), "one slow clock does not lower it");
        peers.iter().for_each(|(_, peer)| peer.set_clock(NOW, right));
        monitor.compare_clocks(NOW, right, members, &peers);
        assert_eq!(monitor.correction(NOW, Stamp(right.0 + 10_000)), None);
        assert_eq!(monitor.correction(NOW, ahead), Some(right));
        assert_eq!(monitor.correction(NOW, Stamp(DAY)), Some(right));
        peers[0].1.set_clock(NOW, ahead);
        monitor.compare_clocks(NOW, ahead, members, &peers);
        assert_eq!(monitor.correction(NOW, ahead), None);
    }

    #[test]
    fn a_node_votes_when_all_support_the_level_or_are_excused() {
        let (mut monitor, members, peers) = group();
        let three = NodeSet(0b1000);
        peers[0].1.level.set(level::NEWEST);
        peers[1].1.level.set(level::MINIMUM);
        assert_eq!(monitor.vote(members, &peers), None);
        assert!(monitor.excuse(Stamp(9_000), three, members, &peers).unwrap_err().contains("older release"));
        peers[1].1.level.set(0);
        assert_eq!(monitor.vote(members, &peers), None);
        assert!(
            monitor
                .excuse(Stamp(9_000), NodeSet(0b1100), members, &peers)
                .unwrap_err()
                .contains("no majority")
        );
        monitor.excuse(Stamp(9_000), three, members, &peers).unwrap();
        assert_eq!(monitor.vote(members, &peers), None, "the superblock does not record the level yet");
        monitor.levels.stored.set(monitor.levels.wanted.get());
        let vote = Vote { voter: NodeId(1), level: level::NEWEST, excused: three, serial: 9 };
        assert_eq!(monitor.vote(members, &peers), Some(vote));
        monitor.levels.in_force.set(level::NEWEST);
        assert_eq!(monitor.vote(members, &peers), None);
        assert_eq!(monitor.report(Stamp(3), false), Message::Report { clock: Stamp(3), position: 7 });
    }

    #[test]
    fn a_slow_clock_stays_corrected_while_peers_are_lost_until_a_majority_shows_an_earlier_time() {
        let (mut monitor, members, peers) = group();
        let (slow, right) = (Stamp(DAY), Stamp(2 * DAY));
        peers.iter().for_each(|(_, peer)| peer.set_clock(NOW, right));
        for linked in [2, 1, 0] {
            monitor.compare_clocks(NOW, slow, members, &peers[..linked]);
            assert_eq!(monitor.correction(NOW.after(PERIOD), slow), Some(Stamp(right.0 + 1000)));
        }
        assert_eq!(monitor.correction(NOW, Stamp(3 * DAY)), None);
        peers[0].1.set_clock(NOW, slow);
        monitor.compare_clocks(NOW, slow, members, &peers[..1]);
        assert_eq!(monitor.correction(NOW, slow), None);
    }
}
