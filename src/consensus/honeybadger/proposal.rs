//! [`Proposal`]: what a member contributes to an epoch, and how the agreed proposals become the epoch's batches and timestamp.
//!
//! ```text
//! proposal   clock u64 · memory_mib_max u32 · batch...
//! batch      node u8 · lane u8 · boot u64 · sequence u64 · min_pending u64 · signature 64 · length u32 · body
//! ```
//!
//! The first three fields of a batch are its *origin*: the node or client that submitted it, the request
//! stream and the incarnation.
//!
//! 1. A proposal that cannot be decoded, or that holds a batch without its origin's signature, is dropped as
//!    a whole. A proposer's own batches need no signature, because the broadcast authenticates them.
//! 2. The batches are sorted by origin and sequence number, and each is kept once. A batch that returns in a
//!    later epoch has no effect, because of the session table.
//! 3. The timestamp is the median of the proposers' clocks, or the previous timestamp if that is later.
//!    Correct proposers are a majority of the included ones, so the median lies between two correct clocks.
//!    The memory limit in the entries is a median too.
//! 4. The last entry is an operator's reconfiguration request if there is a valid one, and otherwise an empty
//!    entry.
//!
//! All replicas must reach the same verdict on a signature. So a native client must sign its batches, because
//! MACs are not accepted, and all members must list the same clients.

use crate::bft::signed_batch;
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Body, GroupId, NodeId, Origin, Stamp};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{Keyring, Signature};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::wire::Batch;
use quorate_core::wire::members::ReconfigRequest;
use std::cmp::Reverse;

const HEADER_BYTES: usize = 8 + 4;
const BATCH_HEADER_BYTES: usize = 2 + 3 * 8 + 64 + 4;
/// The size of the largest proposal: one batch of the largest size, or many smaller ones.
pub(super) const PROPOSAL_BYTES_MAX: usize = HEADER_BYTES + BATCH_HEADER_BYTES + BATCH_BYTES_MAX;
/// The most batches in a proposal. It bounds the signatures that a proposer can make the others verify.
pub(super) const PROPOSAL_BATCHES_MAX: usize = 512;

/// One member's proposal, or the merged proposals of an epoch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Proposal {
    /// The proposer's wall clock.
    pub clock: Stamp,
    /// The proposer's `store.maxmemory`. The members agree on it as they do on the time, so a restart with
    /// another value cannot make them diverge.
    pub memory_mib_max: u32,
    pub batches: Vec<Batch>,
}

impl Proposal {
    /// The bytes that a batch adds to a proposal.
    pub(super) fn bytes_of(batch: &Batch) -> usize {
        BATCH_HEADER_BYTES + batch.body.len()
    }

    /// Whether an encoded proposal holds any batch.
    pub(super) fn has_batches(encoded: &[u8]) -> bool {
        HEADER_BYTES < encoded.len()
    }

    /// Encodes the proposal as the plaintext that is encrypted and broadcast.
    pub fn encode(&self) -> Bytes {
        let mut out =
            Vec::with_capacity(HEADER_BYTES + self.batches.iter().map(Self::bytes_of).sum::<usize>());
        out.put_u64_le(self.clock.0);
        out.put_u32_le(self.memory_mib_max);
        for batch in &self.batches {
            out.put_slice(&[batch.origin.node.0, batch.origin.lane]);
            [batch.origin.boot, batch.sequence, batch.min_pending]
                .into_iter()
                .for_each(|n| out.put_u64_le(n));
            out.put_slice(&batch.signature.0);
            out.put_u32_le(batch.body.len() as u32);
            out.put_slice(batch.body.bytes());
        }
        out.into()
    }

    /// The inverse of [`Proposal::encode`]. The bodies share the plaintext's memory.
    pub fn decode(mut bytes: Bytes) -> Option<Proposal> {
        let (clock, memory_mib_max) = (Stamp(bytes.try_get_u64_le().ok()?), bytes.try_get_u32_le().ok()?);
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            if bytes.len() < BATCH_HEADER_BYTES || batches.len() == PROPOSAL_BATCHES_MAX {
                return None;
            }
            let origin =
                Origin { node: NodeId(bytes.get_u8()), lane: bytes.get_u8(), boot: bytes.get_u64_le() };
            let (sequence, min_pending, mut signature) =
                (bytes.get_u64_le(), bytes.get_u64_le(), Signature::NONE);
            bytes.copy_to_slice(&mut signature.0);
            let length = bytes.get_u32_le() as usize;
            if bytes.len().min(BATCH_BYTES_MAX) < length {
                return None;
            }
            let body = Body::new(bytes.split_to(length));
            batches.push(Batch { origin, sequence, min_pending, signature, body, ..Batch::default() });
        }
        Some(Proposal { clock, memory_mib_max, batches })
    }

    /// Whether each batch is signed by its origin. The broadcast authenticates the proposer, so its own batches need no check.
    pub(super) fn is_authentic(&self, proposer: NodeId, group: GroupId, keys: &Keyring) -> bool {
        let foreign = self.batches.iter().filter(|batch| batch.origin.node != proposer);
        let is_cosigned = |batch: &&Batch| batch.origin.node == OPERATOR && keys.is_post_quantum();
        let (requests, others): (Vec<_>, Vec<_>) = foreign.partition(is_cosigned);
        let signed = |batch: &Batch| (batch.origin.node, signed_batch(group, batch), batch.signature);
        let signed: Vec<_> = others.into_iter().map(signed).collect();
        requests.into_iter().all(|batch| ReconfigRequest::is_signed(batch, group, keys))
            && (signed.is_empty() || keys.verify_all(&signed))
    }

    /// Merges the valid proposals of an epoch. The batches come in the order of their origins' sequence numbers, each once.
    ///
    /// The correct proposers are a majority of these, so the median lies between two of their clocks.
    pub(super) fn merge(proposals: Vec<Proposal>) -> Proposal {
        let clock = median(proposals.iter().map(|proposal| proposal.clock));
        let memory_mib_max = median(proposals.iter().map(|proposal| proposal.memory_mib_max));
        let mut batches: Vec<Batch> = proposals.into_iter().flat_map(|proposal| proposal.batches).collect();
        // Of two copies of a batch, keep the one with the higher `min_pending`, which takes effect in more
        // cases.
        batches.arrange_by_key(|batch| (batch.origin, batch.sequence, Reverse(batch.min_pending)));
        if !canary::on(Canary::ProposalsNotDeduplicated) {
            batches.dedup_by_key(|batch| (batch.origin, batch.sequence));
        }
        Proposal { clock, memory_mib_max, batches }
    }
}

fn median<T: Ord + Copy + Default>(values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.arrange();
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}
