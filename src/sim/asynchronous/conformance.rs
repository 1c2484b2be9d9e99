//! [`Conformance`] checks each message of a correct HoneyBadgerBFT member against the messages that it had
//! received. It reads no state of the member.
//!
//! Each proposal has a binary agreement that runs in rounds. In a round, members send `Estimate` (the paper's
//! BVAL), `Accepted` (AUX), `Confirmed` (CONF) and their share of the common coin. The module `epochs` lists
//! the properties.

use crate::violation::hold;
use quorate_consensus::honeybadger::attacks::{Packet, Target};
use quorate_consensus::honeybadger::{Bits, Content, Vote};
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::Combiner;

const JUSTIFIED: &str = "hb-justified-votes";
const COIN_SECRECY: &str = "hb-coin-secrecy";
const FRESH_COIN: &str = "hb-fresh-coin";
const PROPOSAL_SECRECY: &str = "hb-proposal-secrecy";

/// An epoch, a proposer and a round.
type RoundId = (u64, NodeId, u8);

pub(super) struct Conformance<'a> {
    target: &'a Target,
    /// The votes received, by receiver and round.
    received: SortedMap<(NodeId, RoundId), Votes>,
    /// The coin shares that correct members have sent, by round.
    coins: SortedMap<RoundId, Combiner>,
    /// The round in which each coin share was first sent, by its bytes.
    shares: SortedMap<Vec<u8>, RoundId>,
    /// By member and epoch, the proposers whose binary agreements the member has decided.
    decided: SortedMap<(NodeId, u64), NodeSet>,
}

/// The senders of each vote, by its value.
#[derive(Clone, Copy, Default)]
struct Votes {
    estimates: [NodeSet; 2],
    accepted: [NodeSet; 2],
    /// The senders of a CONF vote with only this value.
    confirmed_only: [NodeSet; 2],
    /// The senders of any CONF vote.
    confirmed: NodeSet,
}

impl Conformance<'_> {
    pub fn new(target: &Target) -> Conformance<'_> {
        let (received, coins, shares, decided) = Default::default();
        Conformance { target, received, coins, shares, decided }
    }

    pub fn received(&mut self, Packet { from, to, epoch, message }: &Packet) {
        let Content::Vote(round, vote) = message.content else { return };
        let votes = self.received.entry((*to, (*epoch, message.proposer, round))).or_default();
        match vote {
            Vote::Estimate(value) => votes.estimates[usize::from(value)].insert(*from),
            Vote::Accepted(value) => votes.accepted[usize::from(value)].insert(*from),
            Vote::Confirmed(Bits::Only(value)) => {
                votes.confirmed.insert(*from) | votes.confirmed_only[usize::from(value)].insert(*from)
            }
            Vote::Confirmed(Bits::Both) => votes.confirmed.insert(*from),
            Vote::Coin(_) => false,
        };
    }

    /// Checks a message that a correct member sends.
    pub fn sent(&mut self, Packet { from, epoch, message, .. }: &Packet) {
        let decided = self.decided.entry((*from, *epoch)).or_default();
        match message.content {
            Content::Vote(round, vote) => self.voted(*from, (*epoch, message.proposer, round), vote),
            Content::Decided(_) => _ = decided.insert(message.proposer),
            Content::Decrypt(_) => hold!(
                PROPOSAL_SECRECY,
                *decided == self.target.members,
                "node {from} releases a decryption share of epoch {epoch} after {} decisions",
                decided.len()
            ),
            _ => (),
        }
    }

    /// Checks that the votes which `member` has received justify the vote that it sends.
    fn voted(&mut self, member: NodeId, id: RoundId, vote: Vote) {
        let (quorum, votes) = (self.target.quorum, self.votes(member, id));
        let live = quorum.n() - quorum.f();
        let is_justified = match vote {
            Vote::Estimate(value) => {
                quorum.weak() <= votes.estimates[usize::from(value)].len()
                    || self.may_begin(member, id, value)
            }
            Vote::Accepted(value) => 2 * quorum.f() < votes.estimates[usize::from(value)].len(),
            Vote::Confirmed(Bits::Only(value)) => live <= votes.accepted[usize::from(value)].len(),
            Vote::Confirmed(Bits::Both) => votes.accepted.iter().all(|senders| !senders.is_empty()),
            Vote::Coin(share) => {
                let count = votes.confirmed.len();
                hold!(
                    COIN_SECRECY,
                    live <= count,
                    "node {member} releases its share in {id:?} after {count} CONF votes"
                );
                let first = *self.shares.entry(share.0.to_vec()).or_insert(id);
                hold!(
                    FRESH_COIN,
                    first == id,
                    "node {member} sends the same share in {first:?} and in {id:?}"
                );
                self.coins.entry(id).or_default().add(member, share);
                true
            }
        };
        hold!(
            JUSTIFIED,
            is_justified,
            "node {member} sends {vote:?} in {id:?}, which its received votes do not allow"
        );
    }

    /// Whether the member may begin this round with the estimate `value`: in the previous round, `value` was
    /// either the only value left, or the coin. Only every third round has a CONF step and a real coin.
    fn may_begin(&mut self, member: NodeId, (epoch, proposer, round): RoundId, value: bool) -> bool {
        let Some(before) = round.checked_sub(1).map(|round| (epoch, proposer, round)) else { return true };
        let (quorum, votes) = (self.target.quorum, self.votes(member, before));
        let senders = if before.2 % 3 == 2 { votes.confirmed_only } else { votes.accepted };
        let coin = self.target.coin(epoch, proposer, before.2, self.coins.entry(before).or_default());
        // The member may have used a Byzantine member's valid share, so the coin may be unknown here.
        quorum.n() - quorum.f() <= senders[usize::from(value)].len() || coin != Some(!value)
    }

    fn votes(&self, member: NodeId, id: RoundId) -> Votes {
        self.received.get(&(member, id)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::members;
    use crate::violation::violates;
    use quorate_consensus::bft::Quorum;
    use quorate_consensus::honeybadger::Message;
    use quorate_consensus::honeybadger::attacks::invalid_share;
    use quorate_core::base::Digest;
    use quorate_core::crypto::threshold::deal;
    use std::sync::Arc;

    #[test]
    fn a_share_of_the_coin_waits_for_all_but_f_conf_votes() {
        let (members, epoch_id) = (members(4), Arc::new(|_| Digest::default()));
        let coin = deal(members, 2, &[1; 32]).0;
        let target = Target { members, quorum: Quorum::most(4), encryption: coin.clone(), coin, epoch_id };
        let packet = |from, vote| {
            let message = Message { proposer: NodeId(1), content: Content::Vote(2, vote) };
            Packet { from: NodeId(from), to: NodeId(1), epoch: 1, message }
        };
        let release_after = |votes| {
            let mut conformance = Conformance::new(&target);
            (1..=votes).for_each(|from| conformance.received(&packet(from, Vote::Confirmed(Bits::Both))));
            conformance.sent(&packet(1, Vote::Coin(invalid_share())));
        };
        release_after(3);
        violates("hb-coin-secrecy", || release_after(2));
    }
}
