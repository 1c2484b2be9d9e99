//! [`ShareReport`]: the evidence that a replica keeps of an invalid share. A *share* is a member's contribution to a common coin or to a decryption in HoneyBadgerBFT.
//!
//! Anyone with the group's public threshold keys can check that the share is invalid. Shares are not signed,
//! so only the receiver, whose link authenticated the message, knows who sent it. A report therefore never
//! proves its accused faulty to a third party.
//!
//! ```text
//! "quorate share 1\n" · group u32 · accused u8 · epoch u64 · proposer u8 · key u8 · round u8 · base 48 · share 48
//! ```
//!
//! Numbers are little endian. `key` is 0 for the coin of `round`, and 1 for decryption, where `round` is 0.

use crate::bft::{CertificateChain, Claim, FaultProof, Verdict};
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Body, GroupId, NodeId, SortedMap};
use quorate_core::crypto::threshold::{Base, Share};
use quorate_core::wire::honeybadger::membership_epoch;
use quorate_core::wire::members::Membership;

const MAGIC: &[u8; 16] = b"quorate share 1\n";

/// A share that failed verification, and what it was for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InvalidShare {
    /// The member whose proposal the share concerns.
    pub proposer: NodeId,
    /// The round of the coin; `None` for a decryption share.
    pub round: Option<u8>,
    /// The encoded point that the sender had to multiply by its secret.
    pub base: [u8; 48],
    /// The invalid share that the sender sent.
    pub share: Share,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ShareReport {
    pub group: GroupId,
    pub accused: NodeId,
    pub epoch: u64,
    pub invalid: InvalidShare,
}

/// The first report of each kind against each member, so at most two per member.
#[derive(Default)]
pub(super) struct Evidence(SortedMap<(NodeId, &'static str), Body>);

impl Evidence {
    /// Keeps a report and returns it for the node to store, unless there already is one of its kind against
    /// that member.
    pub fn keep(&mut self, report: &ShareReport) -> Option<FaultProof> {
        let ShareReport { group, accused, .. } = *report;
        let key = (accused, report.kind());
        if self.0.contains_key(&key) {
            return None;
        }
        let proof = self.0.entry(key).or_insert(Body::new(report.encode())).clone();
        Some(FaultProof { group, accused, kind: report.kind(), proof })
    }

    pub fn list(&self) -> Vec<(NodeId, &'static str, Body)> {
        self.0.iter().map(|(&(accused, kind), proof)| (accused, kind, proof.clone())).collect()
    }
}

impl ShareReport {
    fn kind(&self) -> &'static str {
        if self.invalid.round.is_some() { "bad-coin-share" } else { "bad-decryption-share" }
    }

    pub fn claim(&self) -> Claim {
        let InvalidShare { proposer, round, .. } = self.invalid;
        let what = round.map_or("to decrypt".into(), |round| format!("of the coin in round {round} on"));
        let description = format!(
            "it sent an invalid share {what} the proposal of node {proposer} in epoch {}",
            self.epoch
        );
        Claim { group: self.group, accused: self.accused, kind: self.kind(), description }
    }

    /// Checks the report. Shares are not signed, so the best possible result is [`Verdict::Unsigned`].
    pub fn verify(&self, chain: &CertificateChain) -> Verdict {
        let is_invalid = |membership: &Membership| self.is_invalid_in(membership) == Some(true);
        match Verdict::in_epoch(chain, membership_epoch(self.epoch), self.accused, is_invalid) {
            Verdict::Valid(epoch) => Verdict::Unsigned(epoch),
            other => other,
        }
    }

    fn is_invalid_in(&self, membership: &Membership) -> Option<bool> {
        let (coin, encryption) = membership.dealing.as_ref()?.public_keys()?;
        let keys = if self.invalid.round.is_some() { coin } else { encryption };
        let base = Base::from_bytes(&self.invalid.base)?;
        Some(
            membership.nodes().contains(self.accused)
                && !keys.verifies(self.accused, &base, &self.invalid.share),
        )
    }

    fn encode(&self) -> Bytes {
        let InvalidShare { proposer, round, base, share } = self.invalid;
        let mut out = MAGIC.to_vec();
        out.put_u32_le(self.group.0);
        out.put_u8(self.accused.0);
        out.put_u64_le(self.epoch);
        out.extend([proposer.0, u8::from(round.is_none()), round.unwrap_or(0)]);
        out.extend(base);
        out.extend(share.0);
        out.into()
    }

    pub fn decode(bytes: &[u8]) -> Option<ShareReport> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let (group, accused) = (GroupId(rest.try_get_u32_le().ok()?), NodeId(rest.try_get_u8().ok()?));
        let epoch = rest.try_get_u64_le().ok()?;
        let (&[proposer, key, round], rest) = rest.split_first_chunk()?;
        let (base, share) = rest.split_first_chunk()?;
        let round = match (key, round) {
            (0, round) => Some(round),
            (1, 0) => None,
            _ => return None,
        };
        let invalid = InvalidShare {
            proposer: NodeId(proposer),
            round,
            base: *base,
            share: Share(share.try_into().ok()?),
        };
        (1..u64::BITS as u8).contains(&accused.0).then_some(ShareReport { group, accused, epoch, invalid })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;
    use quorate_core::base::hex::to_hex;
    use quorate_core::crypto::Keyring;
    use quorate_core::crypto::sign::modelled_key;
    use quorate_core::crypto::threshold::Dealing;
    use quorate_core::wire::honeybadger::first_epoch;
    use quorate_core::wire::members::Member;

    #[test]
    fn a_report_has_one_encoding() {
        let invalid =
            InvalidShare { proposer: NodeId(2), round: Some(5), base: [0xaa; 48], share: Share([0xbb; 48]) };
        let report = ShareReport { group: GroupId(7), accused: NodeId(4), epoch: 9, invalid };
        let bytes = report.encode();
        let head = "71756f7261746520736861726520310a07000000040900000000000000020005";
        assert_eq!(to_hex(&bytes), format!("{head}{}{}", "aa".repeat(48), "bb".repeat(48)));
        assert_eq!(ShareReport::decode(&bytes), Some(report));
        assert!((0..bytes.len()).all(|length| ShareReport::decode(&bytes[..length]).is_none()));
        assert_eq!(ShareReport::decode(&[&bytes[..], &[0]].concat()), None);
    }

    #[test]
    fn a_report_never_proves_a_fault_and_fails_if_its_share_is_valid() {
        let member = |id| Member { signing_key: modelled_key(NodeId(id), 0), ..Member::bare(NodeId(id)) };
        let mut membership =
            Membership { faulty: 1, members: (1..=4).map(member).collect(), ..Membership::default() };
        let (dealing, accused) = (Dealing::modelled(&membership, &[1; 32]), NodeId(4));
        let keys = dealing.open(accused, &Keyring::modelled(accused, membership.nodes())).unwrap();
        membership.dealing = Some(dealing);
        let (chain, base) = (CertificateChain::new(GROUP_ONE, membership), Base::of_message(b"m"));
        let verdict = |membership, round, share| {
            let invalid = InvalidShare { proposer: NodeId(1), round, base: base.to_bytes(), share };
            ShareReport { group: GROUP_ONE, accused, epoch: first_epoch(membership), invalid }.verify(&chain)
        };
        let (coin, decryption) = (keys.coin.1.share(&base), keys.encryption.1.share(&base));
        assert_eq!([verdict(0, Some(2), coin), verdict(0, None, decryption)], [Verdict::Fails(0); 2]);
        assert_eq!([verdict(0, Some(2), coin.negated()), verdict(0, None, coin)], [Verdict::Unsigned(0); 2]);
        assert_eq!(verdict(1, None, coin), Verdict::Unknown);
    }
}
