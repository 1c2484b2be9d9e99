//! Decides when a group's replicated feature level rises. The feature level is the set of commands and
//! formats that are enabled.
//!
//! Votes (`wire::level`) are stored as rows of the *session table*, which holds the last applied sequence
//! number of each submitter. Once the level has risen, it is stored there too, under the operator's id, so
//! that it does not fall when a member joins that has not voted. A vote may *excuse* members, which means
//! that the voter agrees to raise the level without them.
//!
//! Each group has its own level, because the level must change at one slot of that group's log. Only group 1
//! waits for all nodes. A node that sees the level of group 1 rise votes in its other groups. There the votes
//! of a third of the members, which include a correct one, raise the level. A replica of an eventually
//! consistent group needs only its own vote. A witness applies no entries, so the leader tells it when the
//! level is in force.

use super::sessions::Sessions;
use crate::base::{GROUP_ONE, GroupId, NodeSet, level};
use crate::crypto::sign::OPERATOR;
use crate::wire::level::Vote;

/// The feature level and the members that a group was created with. Equal on all its replicas.
#[derive(Clone, Copy, Debug)]
pub struct Genesis {
    pub level: u64,
    pub members: NodeSet,
}

impl Default for Genesis {
    fn default() -> Genesis {
        Genesis { level: level::NEWEST, members: NodeSet::default() }
    }
}

impl Genesis {
    /// The level in force.
    pub fn level(&self, sessions: &Sessions) -> u64 {
        let raised = votes(sessions).find(|vote| vote.voter == OPERATOR);
        raised.map_or(self.level, |vote| vote.level.max(self.level))
    }

    /// Raises the level as far as the votes allow.
    pub fn count_votes(&self, group: GroupId, sessions: &mut Sessions) {
        let members = sessions.members().now().map_or(self.members, |(_, now)| now.nodes());
        let cast: Vec<Vote> = votes(sessions).filter(|vote| members.contains(vote.voter)).collect();
        let rule = if group == GROUP_ONE { is_agreed } else { is_confirmed };
        let agreed = cast.iter().map(|vote| vote.level).filter(|level| rule(*level, &cast, members)).max();
        if let Some(level) = agreed.filter(|agreed| self.level(sessions) < *agreed) {
            let raised = Vote { voter: OPERATOR, level, excused: NodeSet::default(), serial: 0 };
            sessions.admit(raised.origin(), raised.sequence(), raised.sequence());
        }
    }
}

fn votes(sessions: &Sessions) -> impl Iterator<Item = Vote> {
    sessions.lanes().filter_map(|(origin, last)| Vote::of(origin, last))
}

/// The rule of group 1: returns whether every member supports `level`, except for members that all the others
/// have excused in their votes. Those others must be a majority. A majority includes a correct member, so
/// Byzantine members can neither raise the level nor excuse a member on their own.
fn is_agreed(level: u64, cast: &[Vote], members: NodeSet) -> bool {
    let is_agreed_without = |excused: u64| {
        let agrees = |vote: &&Vote| level <= vote.level && excused & !vote.excused.0 == 0;
        let supporters: NodeSet = cast.iter().filter(agrees).map(|vote| vote.voter).collect();
        let needed = NodeSet(members.0 & !excused);
        members.len() < 2 * needed.len() && needed.0 & !supporters.0 == 0
    };
    cast.iter().map(|vote| vote.excused.0 & members.0).chain([0]).any(is_agreed_without)
}

/// The rule of the other groups: returns whether a third of the members supports `level`. A third includes a
/// correct member, which votes only for a level that group 1 has reached.
fn is_confirmed(level: u64, cast: &[Vote], members: NodeSet) -> bool {
    members.len() <= 3 * cast.iter().filter(|vote| level <= vote.level).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;

    fn set(ids: &[u8]) -> NodeSet {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Returns the level of a group of four after each vote. A vote is (voter, level, excused members).
    fn levels(cast: &[(u8, u64, &[u8])]) -> Vec<u64> {
        levels_of(GROUP_ONE, cast)
    }
    fn levels_of(group: GroupId, cast: &[(u8, u64, &[u8])]) -> Vec<u64> {
        let genesis = Genesis { level: 1, members: set(&[1, 2, 3, 4]) };
        let mut sessions = Sessions::default();
        let after = |(&(voter, level, excused), serial): (&(u8, u64, &[u8]), u64)| {
            let vote = Vote { voter: NodeId(voter), level, excused: set(excused), serial };
            sessions.admit(vote.origin(), vote.sequence(), vote.sequence());
            genesis.count_votes(group, &mut sessions);
            genesis.level(&sessions)
        };
        cast.iter().zip(0..).map(after).collect()
    }

    #[test]
    fn the_level_rises_with_the_last_vote_to_the_lowest_supported() {
        assert_eq!(
            levels(&[(1, 3, &[]), (2, 2, &[]), (3, 9, &[]), (4, 3, &[]), (2, 3, &[])]),
            [1, 1, 1, 2, 3]
        );
    }

    #[test]
    fn a_member_is_skipped_only_when_all_others_excuse_it() {
        assert_eq!(levels(&[(1, 2, &[4]), (2, 2, &[4]), (3, 2, &[]), (3, 2, &[4])]), [1, 1, 1, 2]);
    }

    #[test]
    fn a_later_vote_may_excuse_another_member() {
        assert_eq!(levels(&[(2, 2, &[4]), (3, 2, &[1]), (4, 2, &[1]), (2, 2, &[1])]), [1, 1, 1, 2]);
    }

    #[test]
    fn neither_a_minority_nor_a_client_raises_the_level() {
        assert_eq!(levels(&[(1, 9, &[2, 3, 4]), (2, 9, &[3, 4]), (64, 9, &[3, 4])]), [1, 1, 1]);
    }

    #[test]
    fn another_group_follows_once_a_correct_member_has_voted() {
        assert_eq!(
            levels_of(GroupId(2), &[(1, 8, &[]), (1, 9, &[]), (64, 9, &[]), (2, 4, &[])]),
            [1, 1, 1, 4]
        );
    }
}
