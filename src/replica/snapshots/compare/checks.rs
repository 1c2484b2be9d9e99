//! [`Checks`]: the safety verifier's checks that replicas agree on the leader of each term and on the committed entries, and that the commit index never falls. `rounds` compares the states. It does no I/O and reads no clock.
//!
//! Any disagreement is a violation. This replica is *fenced*, so that it serves no reads, only if a quorum
//! contradicts it and no quorum agrees with it. In a Byzantine-tolerant group a quorum is f + 1 members and
//! includes a correct one, so f members cannot fence a correct replica.

use super::message::History;
use super::rounds::Participants;
use quorate_core::base::{EpochTerm, NodeId, NodeSet, Slot};
use quorate_core::wire::compare::LogFingerprint;

/// The most log fingerprints that are remembered per replica.
const FINGERPRINTS_MAX: usize = 4;

/// A property that the verifier checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    /// A term has at most one leader.
    Leader,
    /// All replicas commit the same entry at each slot.
    Log,
    /// The commit index never falls.
    Commit,
    /// Equal entries give equal states.
    State,
}

impl Check {
    pub const ALL: [Check; 4] = [Check::Leader, Check::Log, Check::Commit, Check::State];

    pub fn name(self) -> &'static str {
        ["leader", "log", "commit", "state"][self as usize]
    }
}

/// A check that has failed, and a description for operators.
pub(super) type Violation = (Check, String);

/// The checks of one group at one replica.
#[derive(Default)]
pub(super) struct Checks {
    participants: Option<Participants>,
    /// Each replica's claims, including this one's, about who led a term, as (claimant, term, leader). `logs`
    /// has the claims about the entries up to a slot. Oldest first.
    leaders: Vec<(NodeId, u64, NodeId)>,
    logs: Vec<(NodeId, Slot, LogFingerprint)>,
    /// This replica's terms whose violation was already reported. `reported_slots` is the same for slots.
    reported_terms: Vec<u64>,
    reported_slots: Vec<Slot>,
    leader: Decision,
    log: Decision,
    /// The commit index before it fell, until a state at or after it has matched a quorum's.
    fell_from: Option<Slot>,
}

/// The newest term or slot on which a quorum has decided.
#[derive(Default)]
struct Decision {
    position: u64,
    /// Whether that quorum contradicts this replica.
    is_wrong: bool,
}

impl Decision {
    /// Compares this replica's claim about `position` with all `claims`. Returns the replicas that differ from it.
    fn update<T: PartialEq>(
        &mut self,
        participants: &Participants,
        position: u64,
        own: &T,
        claims: &[(NodeId, T)],
    ) -> NodeSet {
        let holders = |value: &T| -> NodeSet {
            claims.iter().filter(|(_, other)| other == value).map(|(node, _)| *node).collect()
        };
        let has_quorum = |value: &T| participants.quorum <= holders(value).and(participants.voters).len();
        let is_contradicted = claims.iter().any(|(_, value)| value != own && has_quorum(value));
        if self.position <= position && has_quorum(own) != is_contradicted {
            *self = Decision { position, is_wrong: is_contradicted };
        }
        claims.iter().map(|(node, _)| *node).collect::<NodeSet>().without(holders(own))
    }
}

pub(super) fn listed(nodes: NodeSet) -> String {
    nodes.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}

impl Checks {
    /// The check for which this replica is fenced.
    pub fn fence(&self) -> Option<Check> {
        let failed = [self.leader.is_wrong, self.log.is_wrong, self.fell_from.is_some()];
        Check::ALL.into_iter().zip(failed).find_map(|(check, has_failed)| has_failed.then_some(check))
    }

    /// What this replica sends with its digest of `slot`.
    pub fn history(&self, slot: Slot) -> Option<History> {
        let me = self.participants?.me;
        let (.., log) = *self.logs.iter().find(|(node, claimed, _)| (*node, *claimed) == (me, slot))?;
        let own = self.leaders.iter().filter(|(node, ..)| *node == me);
        Some(History { log, leaders: own.map(|(_, term, leader)| (*term, *leader)).collect() })
    }

    /// Takes this replica's history at `slot`.
    pub fn own(&mut self, participants: Participants, slot: Slot, history: History) -> Vec<Violation> {
        self.participants = Some(participants);
        self.claim(participants.me, slot, history)
    }

    /// Takes a peer's history at `slot`.
    pub fn claim(&mut self, from: NodeId, slot: Slot, history: History) -> Vec<Violation> {
        self.leaders.retain(|(node, ..)| *node != from);
        self.leaders.extend(history.leaders.into_iter().map(|(term, leader)| (from, term, leader)));
        self.logs.retain(|(node, claimed, _)| (*node, *claimed) != (from, slot));
        let of_sender: Vec<usize> =
            (0..self.logs.len()).filter(|index| self.logs[*index].0 == from).collect();
        if FINGERPRINTS_MAX <= of_sender.len() {
            self.logs.remove(of_sender[0]);
        }
        self.logs.push((from, slot, history.log));
        let Some(participants) = self.participants else { return Vec::new() };
        [self.check_leaders(&participants), self.check_logs(&participants)].concat()
    }

    /// Records that the commit index has fallen. Until the fence is lifted, only the first fall is a
    /// violation.
    pub fn commit_fell(&mut self, from: Slot, to: Slot) -> Vec<Violation> {
        let is_first = self.fell_from.is_none();
        self.fell_from = self.fell_from.max(Some(from));
        let violation = || (Check::Commit, format!("the commit index of this node fell from {from} to {to}"));
        is_first.then(violation).into_iter().collect()
    }

    /// Records that the state at `slot` equals a quorum's, and lifts the fences that this makes unnecessary.
    pub fn state_agreed(&mut self, slot: Slot) {
        self.fell_from.take_if(|from| *from <= slot);
        // Lift the fence of a log mismatch that precedes the range of the current fingerprint. The wrong
        // entries were either overwritten by a repair, or are two comparison intervals old and had no effect
        // on the state.
        let after = self.history(slot).map(|history| history.log.after.0);
        if let Some(after) = after.filter(|after| self.log.position <= *after) {
            self.log = Decision { position: after + 1, is_wrong: false };
        }
    }

    fn check_leaders(&mut self, participants: &Participants) -> Vec<Violation> {
        let (mut violations, reported) = (Vec::new(), std::mem::take(&mut self.reported_terms));
        for (_, term, own) in self.leaders.iter().filter(|(node, ..)| *node == participants.me) {
            let about = self
                .leaders
                .iter()
                .filter(|(node, claimed, _)| claimed == term && participants.all.contains(*node));
            let claims: Vec<_> = about.map(|(node, _, leader)| (*node, *leader)).collect();
            let others = self.leader.update(participants, *term, own, &claims);
            if !others.is_empty() && !reported.contains(term) {
                let (term, others) = (EpochTerm::of(*term), listed(others));
                let what = format!(
                    "this node has node {own} as the leader of {term}, and node {others} has another"
                );
                violations.push((Check::Leader, what));
            }
            self.reported_terms.extend((!others.is_empty() || reported.contains(term)).then_some(*term));
        }
        violations
    }

    fn check_logs(&mut self, participants: &Participants) -> Vec<Violation> {
        let (mut violations, reported) = (Vec::new(), std::mem::take(&mut self.reported_slots));
        for (_, slot, own) in self.logs.iter().filter(|(node, ..)| *node == participants.me) {
            let is_comparable = |(node, claimed, log): &&(NodeId, Slot, LogFingerprint)| {
                (claimed, log.after) == (slot, own.after) && participants.all.contains(*node)
            };
            let claims: Vec<_> =
                self.logs.iter().filter(is_comparable).map(|(node, _, log)| (*node, *log)).collect();
            let others = self.log.update(participants, slot.0, own, &claims);
            if !others.is_empty() && !reported.contains(slot) {
                let (first, others) = (own.after.next(), listed(others));
                let what = format!(
                    "this node and node {others} committed different entries in slots {first} to {slot}"
                );
                violations.push((Check::Log, what));
            }
            self.reported_slots.extend((!others.is_empty() || reported.contains(slot)).then_some(*slot));
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn participants(count: u8, quorum: usize) -> Participants {
        let all: NodeSet = (1..=count).map(NodeId).collect();
        Participants { me: NodeId(1), all, voters: all, quorum }
    }

    fn history(after: u64, sum: u64, leaders: &[(u64, u8)]) -> History {
        let leaders = leaders.iter().map(|(term, leader)| (*term, NodeId(*leader))).collect();
        History { log: LogFingerprint { after: Slot(after), sum }, leaders }
    }

    /// Node 1 takes every replica's history at `slot`, its own last. Returns the checks that fail.
    fn round(checks: &mut Checks, participants: Participants, slot: u64, all: Vec<History>) -> Vec<Check> {
        let mut found = Vec::new();
        for (index, history) in all.into_iter().enumerate().rev() {
            found.extend(match index as u8 + 1 {
                1 => checks.own(participants, Slot(slot), history),
                node => checks.claim(NodeId(node), Slot(slot), history),
            });
        }
        found.into_iter().map(|(check, _)| check).collect()
    }

    #[test]
    fn a_leader_that_a_majority_contradicts_is_fenced_until_a_later_term_agrees() {
        let (mut checks, three) = (Checks::default(), participants(3, 2));
        let with =
            |slot, leaders: [&[(u64, u8)]; 3]| leaders.map(|leaders| history(0, slot, leaders)).to_vec();
        assert_eq!(round(&mut checks, three, 5, with(5, [&[(1, 1)], &[(1, 2)], &[]])), [Check::Leader]);
        assert_eq!(checks.fence(), None, "one against one decides nothing");
        assert_eq!(round(&mut checks, three, 6, with(6, [&[(1, 1)], &[(1, 2)], &[(1, 2)]])), []);
        assert_eq!(checks.fence(), Some(Check::Leader));
        assert_eq!(
            round(&mut checks, three, 7, with(7, [&[(1, 1), (2, 3)], &[(1, 2), (2, 3)], &[(1, 2)]])),
            []
        );
        assert_eq!(checks.fence(), None);
    }

    #[test]
    fn a_log_that_differs_is_fenced_until_it_is_repaired_and_other_ranges_are_not_compared() {
        let (mut checks, three) = (Checks::default(), participants(3, 2));
        let with = |logs: [(u64, u64); 3]| logs.map(|(after, sum)| history(after, sum, &[])).to_vec();
        assert_eq!(round(&mut checks, three, 5, with([(2, 7), (0, 8), (0, 8)])), []);
        assert_eq!(round(&mut checks, three, 9, with([(5, 7), (5, 8), (5, 8)])), [Check::Log]);
        checks.state_agreed(Slot(9));
        assert_eq!(checks.fence(), Some(Check::Log), "an equal state does not excuse the log");
        assert_eq!(round(&mut checks, three, 9, with([(9, 0), (5, 8), (5, 8)])), []);
        assert_eq!(checks.fence(), Some(Check::Log), "the repaired state is not confirmed yet");
        checks.state_agreed(Slot(9));
        assert_eq!(checks.fence(), None);
    }

    #[test]
    fn f_members_cannot_fence_a_correct_one_however_often_they_try() {
        let (mut checks, seven) = (Checks::default(), participants(7, 3));
        assert_eq!(checks.own(seven, Slot(5), history(0, 1, &[(1, 1)])), []);
        let mut found = Vec::new();
        // Node 9 is not a member.
        for (attempt, node) in (0..50).flat_map(|attempt| [6, 7, 9].map(|node| (attempt, NodeId(node)))) {
            found.extend(checks.claim(node, Slot(5 + attempt % 9), history(0, 2, &[(1, 6), (1, 6), (1, 6)])));
            assert_eq!(checks.fence(), None);
        }
        assert_eq!(found.iter().map(|(check, _)| *check).collect::<Vec<_>>(), [Check::Leader, Check::Log]);
        assert!(checks.logs.len() <= 1 + 3 * FINGERPRINTS_MAX);
        checks.claim(NodeId(5), Slot(5), history(0, 2, &[(1, 6)]));
        assert_eq!(checks.fence(), Some(Check::Leader), "f + 1 can");
    }

    #[test]
    fn a_fallen_commit_index_is_fenced_until_the_state_there_agrees() {
        let mut checks = Checks::default();
        assert_eq!(
            [checks.commit_fell(Slot(9), Slot(4)).len(), checks.commit_fell(Slot(5), Slot(4)).len()],
            [1, 0]
        );
        checks.state_agreed(Slot(8));
        assert_eq!(checks.fence(), Some(Check::Commit));
        checks.state_agreed(Slot(9));
        assert_eq!(checks.fence(), None);
    }
}
