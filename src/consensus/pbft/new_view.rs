//! Chooses the checkpoint and values with which a new PBFT view starts. This is the decision procedure of
//! Castro and Liskov (TOCS 2002, figure 4), a pure function of the view-change messages.
//!
//! A view-change lists the values that prepared at its sender (the paper's set P) and those that the sender
//! accepted (Q). A1, A2 and B are the conditions of figure 4.
//!
//! The new primary runs it to see whether the view can begin, and every backup repeats it on the same
//! view-changes. Prepares are not signed, so a claim that a value was prepared proves nothing by itself. It
//! counts only if a quorum does not contradict it (A1), and if `f + 1` replicas, and so a correct one,
//! accepted the value in that view or later (A2).
//!
//! A value that all replicas accepted is also decided (`fast`), although no replica may report it as
//! prepared. So a value also counts if `f + 1` replicas accepted it in a later view than the prepared one. If
//! all accepted a value, any quorum has `f + 1` that report it, and no correct replica has accepted another
//! since. Within the same view the prepared value wins: a correct replica accepted only that value there, so
//! the other was not unanimous.
//!
//! The view starts at the oldest checkpoint that its view-changes allow. All later slots are agreed again, so
//! a lagging replica can follow any quorum and does not depend on the `f + 1` replicas that reached a later
//! checkpoint. A Byzantine view-change can contradict a prepared value and so rule out an older start. The
//! primary then waits up to half a timeout for more view-changes.
//!
//! The starting checkpoint is not automatically stable. Possibly only one correct replica has reached it. The
//! low watermark rises to it only if `f + 1` view-changes show that their senders have garbage-collected the
//! slots below, which a correct replica does only for a stable checkpoint. So a prepared value stays in P and
//! Q until a quorum has passed it (tests inject the opposite as the canary bug `pbft-start-is-stable`).

use crate::bft::Quorum;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Digest, Slot, View};
use quorate_core::wire::pbft::{Change, NULL, Vote};
use std::cmp::Reverse;

/// The checkpoint and values with which a view starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    /// The state to start from; slot 0 for the empty one.
    pub checkpoint: Vote,
    /// A value for every slot above it up to the last that may have been decided: null where nothing was prepared.
    pub values: Vec<Vote>,
}

/// Returns the start of the new view, or `None` if more view-changes are needed to determine every slot.
///
/// It takes the oldest checkpoint that works. The new view agrees again on every later slot, so a lagging
/// replica can catch up with any quorum. With a later checkpoint, which perhaps only `f + 1` replicas have
/// reached, it would depend on each of them.
pub fn choose(changes: &[&Change], quorum: Quorum, window: u64) -> Option<Choice> {
    if changes.len() < quorum.strong() {
        return None;
    }
    checkpoints(changes, quorum).into_iter().find_map(|checkpoint| above(checkpoint, changes, quorum, window))
}

/// The oldest checkpoint from which a view could start if all later slots were determined.
pub(crate) fn oldest(changes: &[&Change], quorum: Quorum) -> Option<Slot> {
    checkpoints(changes, quorum).first().map(|vote| vote.slot)
}

/// Whether a quorum is known to have reached this checkpoint: `f + 1` replicas have discarded the slots below
/// it, and one of them is correct. Being chosen as a view's start proves less, namely that one correct
/// replica has reached it.
pub(crate) fn is_certified(checkpoint: Slot, changes: &[&Change], quorum: Quorum) -> bool {
    let beyond = changes.iter().filter(|change| checkpoint <= change.stable).count();
    quorum.weak() <= beyond || canary::on(Canary::StartIsStable)
}

/// Returns the values of a view that starts from `checkpoint`, or `None` if the view-changes leave a slot
/// undetermined.
fn above(checkpoint: Vote, changes: &[&Change], quorum: Quorum, window: u64) -> Option<Choice> {
    let high = checkpoint.slot.0.saturating_add(window);
    let claims = changes.iter().flat_map(|change| &change.prepared);
    let within = |slot: &u64| checkpoint.slot.0 < *slot && *slot <= high;
    let accepted = changes.iter().flat_map(|change| &change.accepted).map(|accepted| accepted.vote.slot.0);
    let reported = claims.map(|prepared| prepared.vote.slot.0).chain(accepted);
    let last = reported.filter(within).max().unwrap_or(checkpoint.slot.0);
    let mut values = Vec::new();
    for slot in (checkpoint.slot.0 + 1..=last).map(Slot) {
        values.push(Vote { slot, digest: value(changes, quorum, slot)? });
    }
    if canary::on(Canary::HolesStayEmpty) {
        values.retain(|vote| vote.digest != NULL);
    }
    // Trailing gaps are dropped, because the primary can assign those slots normally. A null value that some
    // replica has prepared, or that `f + 1` have accepted, is not a gap, because it may have been decided.
    let is_hole = |vote: &Vote| {
        vote.digest == NULL
            && !changes
                .iter()
                .filter_map(|change| change.prepared_at(vote.slot))
                .any(|claim| claim.vote == *vote)
            && accepted_last(changes, quorum, vote.slot).is_none()
    };
    while values.last().is_some_and(is_hole) {
        values.pop();
    }
    Some(Choice { checkpoint, values })
}

/// The possible starting checkpoints, in ascending order. Each is held by a correct replica, and a quorum has
/// not garbage-collected beyond it. So no slot above its window can have been decided.
fn checkpoints(changes: &[&Change], quorum: Quorum) -> Vec<Vote> {
    let all = changes.iter().flat_map(|change| &change.checkpoints);
    let attested =
        |vote: &&Vote| quorum.weak() <= changes.iter().filter(|c| c.checkpoints.contains(vote)).count();
    let reached = |vote: &&Vote| quorum.strong() <= changes.iter().filter(|c| c.stable <= vote.slot).count();
    let mut all: Vec<Vote> = all.filter(attested).filter(reached).copied().collect();
    all.arrange();
    all.dedup();
    all
}

/// Chooses the value for one slot, or returns `None` if the view-changes do not determine it.
fn value(changes: &[&Change], quorum: Quorum, slot: Slot) -> Option<Digest> {
    let at = |change: &Change| change.prepared_at(slot).map(|p| (p.vote.digest, p.view));
    let mut claims: Vec<(View, Digest)> =
        changes.iter().filter_map(|change| at(change)).map(|(digest, view)| (view, digest)).collect();
    // The newest first: a value prepared in a later view has replaced those of earlier ones.
    claims.arrange_by(|a, b| (b.0, a.1).cmp(&(a.0, b.1)));
    claims.dedup();
    if canary::on(Canary::OlderPreparedWins) {
        claims.reverse();
    }
    // A1: "2f+1 messages ... have no entry for n, or one of an earlier view, or the same one".
    let unopposed = |(view, digest): &(View, Digest)| {
        let agrees = |change: &&&Change| {
            let same = |(d, v): (Digest, View)| v < *view || (v == *view && d == *digest);
            change.stable < slot && at(change).is_none_or(same)
        };
        canary::on(Canary::OlderPreparedWins) || quorum.strong() <= changes.iter().filter(agrees).count()
    };
    // A2: "f+1 messages have an element of Q for n with the same digest and at least that view".
    let attested = |(view, digest): &(View, Digest)| {
        let accepted = |change: &&&Change| {
            change.accepted_at(slot).iter().any(|a| a.vote.digest == *digest && *view <= a.view)
        };
        canary::on(Canary::FabricatedPrepared) || quorum.weak() <= changes.iter().filter(accepted).count()
    };
    let prepared = claims.iter().find(|claim| unopposed(claim) && attested(claim)).copied();
    let accepted = accepted_last(changes, quorum, slot);
    // B: "2f+1 messages have no entry for n", so no quorum has committed a value there. An entry also counts
    // as absent if a correct replica has accepted a value in a later view. Otherwise an old prepared value
    // whose acceptances nobody reports any more could block the view change for ever.
    let is_none = |change: &Change| {
        let overtaken = |view: View| accepted.is_some_and(|(later, _)| view < later);
        at(change).is_none_or(|(_, view)| overtaken(view))
    };
    let empty = || changes.iter().filter(|change| change.stable < slot && is_none(change)).count();
    if prepared.is_none() && empty() < quorum.strong() {
        return None;
    }
    let is_later = |view: View| {
        let equal = canary::on(Canary::FastOverPrepared);
        prepared.is_none_or(|(prepared, _)| prepared < view || (equal && prepared == view))
    };
    let accepted = accepted.filter(|(view, _)| is_later(*view));
    Some(accepted.or(prepared).map_or(NULL, |(_, digest)| digest))
}

/// Returns the value that `f + 1` replicas report as accepted, with the latest view for which that many do.
/// If every replica has accepted one value, it is this one.
fn accepted_last(changes: &[&Change], quorum: Quorum, slot: Slot) -> Option<(View, Digest)> {
    if canary::on(Canary::FastForgotten) || canary::on(Canary::OlderPreparedWins) {
        return None;
    }
    let reported = changes.iter().flat_map(|change| change.accepted_at(slot));
    let mut reported: Vec<(Digest, Reverse<View>)> =
        reported.map(|a| (a.vote.digest, Reverse(a.view))).collect();
    reported.arrange();
    let of_value = reported.chunk_by(|one, next| one.0 == next.0);
    let attested = of_value.filter_map(|same| same.get(quorum.weak() - 1));
    attested.map(|(digest, Reverse(view))| (*view, *digest)).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::NodeId;
    use quorate_core::crypto::Signature;
    use quorate_core::wire::pbft::{Accepted, Prepared};

    fn vote(slot: u64, value: u8) -> Vote {
        Vote { slot: Slot(slot), digest: Digest([value; 32]) }
    }
    fn change(node: u8, stable: u64, p: &[(u64, u8, u64)], q: &[(u64, u8, u64)]) -> Change {
        Change {
            view: View(9),
            node: NodeId(node),
            stable: Slot(stable),
            checkpoints: vec![vote(stable, stable as u8)],
            prepared: p.iter().map(|(s, d, v)| Prepared { vote: vote(*s, *d), view: View(*v) }).collect(),
            accepted: q.iter().map(|(s, d, v)| Accepted { vote: vote(*s, *d), view: View(*v) }).collect(),
            signature: Signature::NONE,
            cosignature: Default::default(),
        }
    }
    fn chosen(changes: &[Change]) -> Option<Choice> {
        choose(&changes.iter().collect::<Vec<_>>(), Quorum::most(4), 16)
    }
    fn values(changes: &[Change]) -> Option<Vec<u8>> {
        chosen(changes).map(|choice| choice.values.iter().map(|v| v.digest.0[0]).collect())
    }

    #[test]
    fn a_choice_needs_a_quorum_and_is_empty_if_nothing_was_prepared() {
        let changes = [change(1, 0, &[], &[]), change(2, 0, &[], &[(1, 5, 0)]), change(3, 0, &[], &[])];
        assert_eq!(values(&changes), Some(vec![]));
        assert_eq!(values(&changes[..2]), None);
    }

    #[test]
    fn possibly_decided_values_are_chosen_and_gaps_are_null() {
        let (p, q) = ([(3, 7, 2)], [(3, 7, 2)]);
        let changes = [change(1, 0, &p, &q), change(2, 0, &[], &q), change(3, 0, &[], &[])];
        assert_eq!(values(&changes), Some(vec![0, 0, 7]));
    }

    #[test]
    fn a_prepared_null_stays_null() {
        let (p, q) = ([(1, 7, 2), (2, 0, 2)], [(1, 7, 2), (2, 0, 2)]);
        let changes = [change(1, 0, &p, &q), change(2, 0, &p[..1], &q), change(3, 0, &[], &[])];
        assert_eq!(values(&changes), Some(vec![7, 0]), "slot 2 may be decided, so it keeps its null");
        let claimed =
            [change(1, 0, &p[..1], &q), change(2, 0, &[(1, 7, 2), (2, 9, 1)], &q), change(3, 0, &[], &[])];
        assert_eq!(
            values(&claimed),
            Some(vec![7, 0]),
            "a later null that two accepted beats an older prepared value"
        );
    }

    fn fabricated() -> [Change; 3] {
        let honest = [(1, 5, 1)];
        [
            change(1, 0, &honest, &honest),
            change(2, 0, &honest, &honest),
            change(3, 0, &[(1, 9, 8)], &[(1, 9, 8)]),
        ]
    }

    /// A2: one Byzantine replica claims that its value was prepared in a late view.
    #[test]
    fn a_fabricated_claim_is_ignored_and_the_choice_waits_for_more_view_changes() {
        let mut changes = fabricated().to_vec();
        assert_eq!(values(&changes), None, "two correct replicas and a faulty one are not enough");
        changes.push(change(4, 0, &[(1, 5, 1)], &[(1, 5, 1)]));
        assert_eq!(values(&changes), Some(vec![5]));
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn without_a2_the_fabricated_value_wins() {
        let chosen = canary::with(Canary::FabricatedPrepared, || values(&fabricated()));
        assert_eq!(chosen, Some(vec![9]));
    }

    fn replaced() -> [Change; 3] {
        [
            change(1, 0, &[(1, 5, 1)], &[(1, 5, 1), (1, 6, 3)]),
            change(2, 0, &[(1, 6, 3)], &[(1, 5, 1), (1, 6, 3)]),
            change(3, 0, &[], &[]),
        ]
    }

    #[test]
    fn of_two_prepared_values_the_later_view_counts() {
        assert_eq!(values(&replaced()), Some(vec![6]));
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn an_older_prepared_value_must_not_win() {
        let chosen = canary::with(Canary::OlderPreparedWins, || values(&replaced()));
        assert_eq!(chosen, Some(vec![5]), "the canary picks the older prepared value");
    }

    /// All replicas accepted 5 in the first view, and one, whose view-change is missing, has executed it. The
    /// last replica is Byzantine and reports something else.
    #[test]
    fn a_possibly_unanimous_value_is_chosen_although_none_reports_it_prepared() {
        let q = [(1, 5, 1)];
        let changes = [change(1, 0, &[], &q), change(2, 0, &[], &q), change(3, 0, &[], &[(1, 9, 8)])];
        assert_eq!(values(&changes), Some(vec![5]));
        let few = [change(1, 0, &[], &q), change(2, 0, &[], &[]), change(3, 0, &[], &[])];
        assert_eq!(values(&few), Some(vec![]), "one has not accepted it, and is correct or not alone");
        let null = [(1, 5, 1), (2, 0, 1)];
        let nulls = [change(1, 0, &[], &null), change(2, 0, &[], &null), change(3, 0, &[], &[])];
        assert_eq!(values(&nulls), Some(vec![5, 0]), "a null can be decided like any value");
    }

    /// Only one replica knows that 5 was prepared. A view that began without that replica assigned 6, which
    /// was never prepared.
    #[test]
    fn a_superseded_prepared_value_does_not_block_the_choice() {
        let (p, q) = ([(1, 5, 1)], [(1, 6, 3)]);
        let mut changes = [change(1, 0, &p, &p), change(2, 0, &[], &q), change(3, 0, &[], &q)];
        assert_eq!(values(&changes), Some(vec![6]));
        changes[2] = change(3, 0, &[], &[]);
        assert_eq!(values(&changes), None, "a single claim of a later accept may be false");
    }

    /// The primary of view 1 assigned 6 to one replica and 5 to the others. Those form a quorum with the
    /// Byzantine replica, which now claims to have accepted 6.
    fn two_faced() -> [Change; 3] {
        [
            change(1, 0, &[(1, 5, 1)], &[(1, 5, 1)]),
            change(2, 0, &[], &[(1, 6, 1)]),
            change(3, 0, &[], &[(1, 5, 0), (1, 6, 1)]),
        ]
    }

    #[test]
    fn a_prepared_value_wins_within_its_view_but_loses_to_a_later_view() {
        let mut changes = two_faced().to_vec();
        changes.push(change(4, 0, &[(1, 5, 1)], &[(1, 5, 1)]));
        assert_eq!(values(&changes), Some(vec![5]));
        for at in [1, 2] {
            changes[at].accepted = change(1, 0, &[], &[(1, 5, 1), (1, 6, 2)]).accepted;
        }
        assert_eq!(values(&changes), Some(vec![6]), "two later accepts of 6 show that 5 was not decided");
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn f_plus_one_acceptances_must_not_outweigh_a_value_prepared_in_the_same_view() {
        let mut changes = two_faced().to_vec();
        changes.push(change(4, 0, &[(1, 5, 1)], &[(1, 5, 1)]));
        let chosen = canary::with(Canary::FastOverPrepared, || values(&changes));
        assert_eq!(chosen, Some(vec![6]), "the canary picks 6 although 5 may be committed");
    }

    /// The last replica is Byzantine. It contradicts the prepared values, and attests to a checkpoint that
    /// only one correct replica has reached.
    #[test]
    fn a_fourth_view_change_may_allow_an_older_start_which_alone_makes_nothing_stable() {
        let all = [1, 2, 3, 4].map(|slot| (slot, 5, 1));
        let false_votes = [1, 2, 3, 4].map(|slot| (slot, 9, 1));
        let [mut ahead, one, other, mut forged] = [(1, all), (2, all), (3, all), (4, false_votes)]
            .map(|(node, reported)| change(node, 0, &reported, &reported));
        ahead.checkpoints.push(vote(4, 4));
        forged.checkpoints.push(vote(4, 4));
        let mut changes = vec![ahead, one, forged];
        assert_eq!(chosen(&changes).map(|c| (c.checkpoint, c.values)), Some((vote(4, 4), vec![])));
        let three: Vec<&Change> = changes.iter().collect();
        assert_eq!(oldest(&three, Quorum::most(4)), Some(Slot(0)));
        assert!(!is_certified(Slot(4), &three, Quorum::most(4)));
        changes.push(other);
        assert_eq!(chosen(&changes).map(|c| c.checkpoint), Some(vote(0, 0)));
        assert_eq!(values(&changes), Some(vec![5; 4]));
    }

    #[test]
    fn a_checkpoint_needs_a_correct_holder_and_a_quorum_that_has_not_gone_beyond() {
        let mut changes =
            [change(1, 8, &[], &[]), change(2, 4, &[], &[]), change(3, 4, &[], &[]), change(4, 99, &[], &[])];
        assert_eq!(chosen(&changes), None, "only one has 8, and only two have not gone beyond 4");
        changes[1].checkpoints.push(vote(8, 8));
        assert_eq!(chosen(&changes).map(|c| c.checkpoint), Some(vote(8, 8)));
        changes[1].checkpoints[1] = vote(8, 77);
        assert_eq!(chosen(&changes), None, "a digest from one replica alone is not trusted");
        changes[0].stable = Slot(4);
        changes[0].checkpoints.insert(0, vote(4, 4));
        assert_eq!(chosen(&changes).map(|c| c.checkpoint), Some(vote(4, 4)));
    }
}
