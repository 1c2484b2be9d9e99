//! Combines the observers' opinions into verdicts on nodes and links. An opinion is the anomaly score that
//! one node (the observer) gives to one peer. It is an accusation if it reaches the threshold.
//!
//! A node's score is the (f + 1)-th largest of its observers' scores. So `f` faulty observers cannot make a
//! node a suspect, and with at least `2f + 1` observers they cannot clear one either. If too few observers
//! share an accusation, the link between the accuser and the accused is suspected instead.

use super::report::{Cause, Opinion, Row, THRESHOLD};
use super::{contains, nodes_of};
use quorate_core::base::Arrange;

/// The nodes of the cluster. Each set is a bit mask of node positions (their numbers in status and metrics).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// This node.
    pub me: u8,
    /// All members, which are the nodes that are observed.
    pub nodes: u64,
    /// The members whose opinions count.
    pub voters: u64,
    /// `f`: how many voters may be faulty.
    pub faulty: usize,
    /// How many voters may falsely claim that they reach an unreachable node.
    pub byzantine: usize,
}

/// The combined opinion on a node or a link.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Verdict {
    pub score: f32,
    pub cause: Cause,
    /// The opinions that reach the threshold, with their observers, highest first.
    pub accusations: Vec<(Option<u8>, Opinion)>,
}

/// The opinions that count, with one row per observer.
pub(super) struct Matrix<'a> {
    pub rows: &'a [Row],
    pub members: &'a Members,
}

impl Matrix<'_> {
    /// The opinions of others on a node.
    fn column(&self, node: u8) -> impl Iterator<Item = (Option<u8>, Opinion)> {
        let others = self.rows.iter().filter(move |row| row.observer != Some(node));
        others.filter_map(move |row| Some((row.observer, *row.opinions.iter().find(|one| one.node == node)?)))
    }

    /// The combined score of a node, and the verdict if that is a suspicion.
    pub fn evaluate_node(&self, node: u8) -> (f32, Option<Verdict>) {
        let mut column: Vec<_> = self.column(node).filter(|(_, opinion)| 0.0 < opinion.score).collect();
        column.arrange_by(|a, b| b.1.score.total_cmp(&a.1.score));
        let score = column.get(self.members.faulty).map_or(0.0, |(_, opinion)| opinion.score);
        if score < THRESHOLD {
            return (score, None);
        }
        column.retain(|(_, opinion)| THRESHOLD <= opinion.score);
        let votes = |cause| column.iter().filter(|(_, opinion)| opinion.cause == cause).count();
        let cause = if self.members.faulty < votes(Cause::Unreachable) {
            let reaches = |(observer, one): &(Option<u8>, Opinion)| {
                observer.is_some() && one.cause != Cause::Unreachable
            };
            let is_reached = self.members.byzantine < self.column(node).filter(reaches).count();
            if is_reached { Cause::Split } else { Cause::Unreachable }
        } else {
            // Reversed, because `max_by_key` returns the last of equal elements and the earlier cause must
            // win.
            let others = Cause::ALL.into_iter().skip(1).rev();
            others.max_by_key(|cause| votes(*cause)).unwrap_or(Cause::External)
        };
        (score, Some(Verdict { score, cause, accusations: column }))
    }

    /// The accused links between nodes that are not in `suspects`, each with its lower end first.
    pub fn evaluate_links(&self, suspects: u64) -> Vec<([u8; 2], Verdict)> {
        let (candidates, mut links) = (self.members.nodes & !suspects, Vec::<([u8; 2], Verdict)>::new());
        for node in nodes_of(candidates) {
            let accusations =
                self.column(node).filter(|(_, one)| THRESHOLD <= one.score && can_be_a_link_fault(one.cause));
            for (observer, opinion) in accusations {
                let Some(end) = observer.filter(|end| contains(candidates, *end)) else { continue };
                if self.is_about_to_be_accused(node) {
                    continue;
                }
                let ends = [end.min(node), end.max(node)];
                let at = links.iter().position(|(known, _)| *known == ends).unwrap_or_else(|| {
                    links.push((ends, Verdict { score: 0.0, cause: opinion.cause, accusations: Vec::new() }));
                    links.len() - 1
                });
                let verdict = &mut links[at].1;
                (verdict.score, verdict.cause) =
                    (verdict.score.max(opinion.score), verdict.cause.min(opinion.cause));
                verdict.accusations.push((observer, opinion));
            }
        }
        links
    }

    /// Whether more than `f` observers give the node a rising score. The observers of a faulty node reach the
    /// threshold one after another, and the first must not blame its link meanwhile.
    fn is_about_to_be_accused(&self, node: u8) -> bool {
        self.members.faulty < self.column(node).filter(|(_, opinion)| THRESHOLD / 3.0 < opinion.score).count()
    }
}

fn can_be_a_link_fault(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::Unreachable | Cause::Flapping | Cause::SlowResponse | Cause::Silent | Cause::Violations
    )
}
