//! PBFT votes that are relayed by a collector (the primary), and their encoding. A replica sends each vote
//! with one MAC per member. The collector sends each member a quorum's votes with the MACs for that member.
//!
//! ```text
//! MAC votes  view u64 · MACs u32 · phase u8 · zero 3 · (slot u64 · digest 32)... · MAC 16...     a MAC for each vote and member
//! collected  view u64 · phase u8 · zero 7 · (slot u64 · digest 32 · voters u64)... · MAC 16...   a MAC for each voter, ascending
//! ```

use super::codec::{CodecError, HeaderBuffer, all_zero, put, take};
use super::pbft::Vote;
use crate::base::{Digest, GroupId, NodeId, NodeSet, Slot, View};
use crate::crypto::{Authenticator, Mac};
use rkyv::{Archive, Deserialize, Serialize};

/// The PBFT phase of a vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// The voter has durably accepted the primary's assignment.
    Prepare,
    /// The voter has durably recorded that a quorum has accepted the assignment.
    Commit,
}

/// The votes that one replica has cast in one pass of its event loop, for the collector to count and relay.
#[derive(Clone, Debug, PartialEq)]
pub struct MacVotes {
    /// The phase that the votes belong to.
    pub phase: Phase,
    /// The view in which the votes were cast.
    pub view: View,
    /// The slots and digests voted for.
    pub votes: Vec<Vote>,
    /// For each vote, one MAC over [`vote_mac_input`] per member, in ascending order of members.
    pub macs: Vec<Mac>,
}

/// The votes of a quorum, with the MACs for one receiving member.
#[derive(Clone, Debug, PartialEq)]
pub struct Collected {
    /// The phase that the votes belong to.
    pub phase: Phase,
    /// The view in which the votes were cast.
    pub view: View,
    /// The voters of each assignment.
    pub certificates: Vec<Certificate>,
}

/// The voters of one assignment of a value to a slot, with the MACs that prove their votes to the receiver.
#[derive(Clone, Debug, PartialEq)]
pub struct Certificate {
    /// The slot and the digest assigned to it.
    pub vote: Vote,
    /// Each voter's MAC for the receiver, in ascending order of voters.
    pub macs: Vec<(NodeId, Mac)>,
}

/// Returns the bytes that a vote's MAC covers, which fit one block of the hash. The MAC's key identifies the
/// sender and the receiver.
pub fn vote_mac_input(group: GroupId, phase: Phase, view: View, vote: &Vote) -> [u8; 56] {
    let mut bytes = [0; 56];
    bytes[..4].copy_from_slice(&group.0.to_le_bytes());
    bytes[4] = phase as u8;
    bytes[8..16].copy_from_slice(&view.0.to_le_bytes());
    bytes[16..24].copy_from_slice(&vote.slot.0.to_le_bytes());
    bytes[24..].copy_from_slice(&vote.digest.0);
    bytes
}

#[derive(Archive, Serialize, Deserialize)]
struct MacVotesHeader {
    view: u64,
    macs: u32,
    phase: u8,
    zero: [u8; 3],
}
#[derive(Archive, Serialize, Deserialize)]
struct CollectedHeader {
    view: u64,
    phase: u8,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct CertificateHeader {
    slot: u64,
    digest: [u8; 32],
    voters: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct MacHeader {
    bytes: [u8; 16],
}
const CERTIFICATE: usize = size_of::<ArchivedCertificateHeader>();
const MAC: usize = size_of::<ArchivedMacHeader>();

fn phase(byte: u8) -> Result<Phase, CodecError> {
    [Phase::Prepare, Phase::Commit].get(usize::from(byte)).copied().ok_or(CodecError::Malformed)
}
fn put_mac(out: &mut HeaderBuffer, mac: &Mac) {
    put(out, &MacHeader { bytes: mac.0 });
}
fn take_mac(bytes: &mut &[u8]) -> Result<Mac, CodecError> {
    let MacHeader { bytes } = take(bytes)?;
    Ok(Mac(bytes))
}
/// Bytes that [`put_authenticator`] appends.
pub(super) fn authenticator_bytes(authenticator: &Authenticator) -> usize {
    authenticator.macs().len() * MAC
}
/// Appends the authenticator's MACs, in the form that [`take_authenticator`] reads.
pub(super) fn put_authenticator(out: &mut HeaderBuffer, authenticator: &Authenticator) {
    authenticator.macs().iter().for_each(|(_, mac)| put_mac(out, mac));
}
/// Reads an authenticator with one MAC for each node in `of`.
pub(super) fn take_authenticator(of: NodeSet, bytes: &mut &[u8]) -> Result<Authenticator, CodecError> {
    take_macs(of, bytes).map(Authenticator::from_iter)
}
fn take_macs(of: NodeSet, bytes: &mut &[u8]) -> Result<Vec<(NodeId, Mac)>, CodecError> {
    check_remaining(bytes, of.len(), MAC)?;
    of.iter().map(|node| Ok((node, take_mac(bytes)?))).collect()
}
/// Checks that `count` items of `size` bytes remain. Call it before allocating for a list.
fn check_remaining(bytes: &[u8], count: usize, size: usize) -> Result<(), CodecError> {
    let needed = count.saturating_mul(size);
    if bytes.len() < needed { Err(CodecError::Truncated { needed, left: bytes.len() }) } else { Ok(()) }
}

impl MacVotes {
    /// Returns the bytes that the MACs add to the encoded votes.
    pub(super) fn bound(&self) -> usize {
        self.macs.len() * MAC
    }
    /// Appends the encoding. `put_vote` writes one vote in the format that all PBFT messages use.
    pub(super) fn encode(&self, out: &mut HeaderBuffer, put_vote: impl FnMut(&mut HeaderBuffer, &Vote)) {
        let mut put_vote = put_vote;
        let macs = self.macs.len() as u32;
        put(out, &MacVotesHeader { view: self.view.0, macs, phase: self.phase as u8, zero: [0; 3] });
        self.votes.iter().for_each(|vote| put_vote(out, vote));
        self.macs.iter().for_each(|mac| put_mac(out, mac));
    }
    /// Decodes the message. `take_votes` reads the list of votes, whose length is in the message's prefix.
    pub(super) fn decode(
        bytes: &mut &[u8],
        take_votes: impl FnOnce(&mut &[u8]) -> Result<Vec<Vote>, CodecError>,
    ) -> Result<MacVotes, CodecError> {
        let MacVotesHeader { view, macs, phase: of, zero } = take(bytes)?;
        all_zero(&zero)?;
        let votes = take_votes(bytes)?;
        check_remaining(bytes, macs as usize, MAC)?;
        let macs = (0..macs).map(|_| take_mac(bytes)).collect::<Result<_, _>>()?;
        Ok(MacVotes { phase: phase(of)?, view: View(view), votes, macs })
    }
}

impl Collected {
    /// Returns an upper bound on the bytes of the encoded certificates.
    pub(super) fn bound(&self) -> usize {
        self.certificates.iter().map(|one| CERTIFICATE + one.macs.len() * MAC).sum()
    }
    pub(super) fn encode(&self, out: &mut HeaderBuffer) {
        put(out, &CollectedHeader { view: self.view.0, phase: self.phase as u8, zero: [0; 7] });
        for Certificate { vote, macs } in &self.certificates {
            let voters: NodeSet = macs.iter().map(|(node, _)| *node).collect();
            put(out, &CertificateHeader { slot: vote.slot.0, digest: vote.digest.0, voters: voters.0 });
        }
        for (_, mac) in self.certificates.iter().flat_map(|one| &one.macs) {
            put_mac(out, mac);
        }
    }
    pub(super) fn decode(count: u32, bytes: &mut &[u8]) -> Result<Collected, CodecError> {
        let CollectedHeader { view, phase: of, zero } = take(bytes)?;
        all_zero(&zero)?;
        check_remaining(bytes, count as usize, CERTIFICATE)?;
        let headers = (0..count).map(|_| take(bytes)).collect::<Result<Vec<CertificateHeader>, _>>()?;
        let certificate = |header: CertificateHeader| {
            let macs = take_macs(NodeSet(header.voters), bytes)?;
            Ok(Certificate { vote: Vote { slot: Slot(header.slot), digest: Digest(header.digest) }, macs })
        };
        let certificates = headers.into_iter().map(certificate).collect::<Result<_, _>>()?;
        Ok(Collected { phase: phase(of)?, view: View(view), certificates })
    }
}
