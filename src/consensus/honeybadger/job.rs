//! [`Job`]: the expensive cryptography of a HoneyBadgerBFT epoch, as pure computations that may run on another thread. A proposal is encrypted under the group's threshold key, and decrypted by combining the members' *shares*. A `label` binds a ciphertext to its epoch and proposer.

use super::{InvalidShare, Output, Setup, broadcast};
use crate::task::Work;
use bytes::Bytes;
use quorate_core::base::NodeId;
use quorate_core::crypto::threshold::{Ciphertext, Combiner, Share};
use std::sync::Arc;
use zeroize::Zeroizing;

pub(super) enum Job {
    /// Encrypts this member's proposal and splits it into shards.
    Encrypt { label: Vec<u8>, value: Bytes, seed: Zeroizing<[u8; 32]> },
    /// Verifies a ciphertext and computes this member's decryption share.
    Verify { proposer: NodeId, label: Vec<u8>, bytes: Bytes },
    /// Combines the shares and decrypts.
    Combine { proposer: NodeId, ciphertext: Ciphertext, shares: Combiner },
}

/// The result of each kind of `Job`. `Encrypted` has the messages that carry the shards. `valid` is `None`
/// for an invalid ciphertext.
pub(super) enum Outcome {
    Encrypted(Output, Own),
    Verified {
        proposer: NodeId,
        valid: Option<(Ciphertext, Share)>,
    },
    Combined {
        proposer: NodeId,
        invalid: Vec<(NodeId, InvalidShare)>,
        /// The proposal, or the job's inputs if too few shares were valid.
        value: Result<Bytes, (Ciphertext, Combiner)>,
    },
}

/// A member's own proposal, kept so that it need not verify and decrypt it.
pub(super) struct Own {
    pub value: Bytes,
    pub ciphertext: Vec<u8>,
    /// This member's decryption share, which stays secret until the subset is fixed.
    pub share: Share,
}

/// A job of one epoch, in the core's queue of tasks.
pub(super) struct EpochJob {
    pub epoch: u64,
    pub setup: Arc<Setup>,
    pub job: Option<Job>,
    pub outcome: Option<Outcome>,
}

impl Job {
    pub fn run(self, setup: &Setup) -> Outcome {
        let (public, secret) = &setup.encryption;
        match self {
            Job::Encrypt { label, value, seed } => {
                let (mut values, ciphertext) = (Output::default(), public.encrypt(&label, &value, &seed));
                broadcast::send(setup, &ciphertext, &mut values);
                let share = secret.share(&Ciphertext::base_of_own(&ciphertext));
                Outcome::Encrypted(values, Own { value, ciphertext, share })
            }
            Job::Verify { proposer, label, bytes } => {
                let ciphertext = Ciphertext::verify(&label, &bytes);
                let share = ciphertext.as_ref().map(|ciphertext| secret.share(ciphertext.base()));
                Outcome::Verified { proposer, valid: ciphertext.zip(share) }
            }
            Job::Combine { proposer, ciphertext, mut shares } => {
                let mut invalid = Vec::new();
                let base = ciphertext.base();
                let key = shares.combine_with(public, base, |id, share| {
                    invalid.push((id, InvalidShare { proposer, round: None, base: base.to_bytes(), share }));
                });
                let value = key.map(|key| ciphertext.decrypt(&key).into()).ok_or((ciphertext, shares));
                Outcome::Combined { proposer, invalid, value }
            }
        }
    }
}

impl Work for EpochJob {
    fn run(&mut self) {
        self.outcome = self.job.take().map(|job| job.run(&self.setup));
    }
}
