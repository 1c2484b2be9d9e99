//! [`Epoch`]: one run of HoneyBadgerBFT, which agrees on a common subset of encrypted proposals (Miller et al., "The Honey Badger of BFT Protocols", figure 1). Each included proposal is then decrypted from the *shares* of `f + 1` members.
//!
//! No correct member releases a decryption share before the subset is fixed, so nobody can exclude a proposal
//! for its content.

use super::job::{Job, Outcome, Own};
use super::subset::Subset;
use super::{Content, Message, Output, Setup, Violation, broadcast};
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::{Ciphertext, Combiner, Share};
use std::collections::BTreeMap;

/// Precedes a proposal that is not encrypted. No ciphertext begins with a zero byte.
const PLAIN: &[u8] = b"\0plain";

/// One member's state in one epoch. It must go on receiving after it has its result, because other members may need its messages.
pub struct Epoch {
    id: Digest,
    has_proposed: bool,
    /// This member's own proposal, from its encryption until the subset is fixed.
    own: Option<Own>,
    subset: Subset,
    /// Once the subset is fixed, its proposals that are neither decrypted nor found invalid.
    undecrypted: Option<NodeSet>,
    decryptions: SortedMap<NodeId, Decryption>,
    decrypted: BTreeMap<NodeId, Bytes>,
    /// The jobs that the caller has yet to take; `None` if they run in place.
    jobs: Option<Vec<Job>>,
}

#[derive(Default)]
struct Decryption {
    senders: NodeSet,
    /// The shares that the combiner has not seen.
    fresh: Vec<(NodeId, Share)>,
    /// The verified ciphertext and its shares, except while a job has them.
    waiting: Option<(Ciphertext, Combiner)>,
}

impl Epoch {
    /// `id` must be equal on all members, and differ from that of every other epoch with these keys.
    pub fn new(setup: &Setup, id: Digest) -> Epoch {
        let (subset, (decryptions, decrypted)) = (Subset::new(setup, id), Default::default());
        Epoch {
            id,
            has_proposed: false,
            own: None,
            subset,
            undecrypted: None,
            decryptions,
            decrypted,
            jobs: None,
        }
    }

    /// An epoch that leaves its cryptography to the caller, through `take_jobs` and `complete`.
    pub(super) fn with_jobs(setup: &Setup, id: Digest) -> Epoch {
        Epoch { jobs: Some(Vec::new()), ..Epoch::new(setup, id) }
    }

    /// Proposes a value of at most `proposal_bytes_max`, once. `seed` is secret randomness. An epoch ends only if all correct members propose.
    pub fn propose(&mut self, setup: &Setup, value: &[u8], seed: &[u8; 32], out: &mut Output) {
        self.propose_encrypted(setup, Bytes::copy_from_slice(value), seed, out);
    }

    pub(super) fn propose_encrypted(
        &mut self,
        setup: &Setup,
        value: Bytes,
        seed: &[u8; 32],
        out: &mut Output,
    ) {
        assert!(value.len() <= setup.proposal_bytes_max);
        assert!(!std::mem::replace(&mut self.has_proposed, true));
        self.start(setup, Job::Encrypt { label: self.label(setup.me), value, seed: (*seed).into() }, out);
    }

    /// Proposes a value that has nothing to hide, which saves every member two pairing checks.
    pub(super) fn propose_plain(&mut self, setup: &Setup, value: &[u8], out: &mut Output) {
        assert!(!std::mem::replace(&mut self.has_proposed, true));
        broadcast::send(setup, &[PLAIN, value].concat(), out);
    }

    /// Handles a message from an authenticated sender.
    pub fn receive(&mut self, setup: &Setup, from: NodeId, message: Message, out: &mut Output) {
        let proposer = message.proposer;
        if !setup.members.contains(from) || !setup.members.contains(proposer) {
            return out.faults.push((from, Violation::WrongSender));
        }
        if let Content::Decrypt(share) = message.content {
            let decryption = self.decryptions.entry(proposer).or_default();
            if decryption.senders.insert(from) {
                decryption.fresh.push((from, share));
            }
            return self.combine(setup, proposer, out);
        }
        let decrypts_early = canary::on(Canary::DecryptEarly) && self.subset.delivered(proposer).is_none();
        self.subset.receive(setup, from, message, out);
        if decrypts_early
            && let Some(Some(bytes)) = self.subset.delivered(proposer)
            && let Some(ciphertext) = Ciphertext::verify(&self.label(proposer), bytes)
        {
            out.send_all(proposer, Content::Decrypt(setup.encryption.1.share(ciphertext.base())));
        }
        if self.undecrypted.is_none()
            && let Some(values) = self.subset.output()
        {
            self.release_shares(setup, values, out);
        }
    }

    /// The agreed proposals by proposer, once all are decrypted. At least `n - 2f` come from correct members.
    pub fn result(&self) -> Option<&BTreeMap<NodeId, Bytes>> {
        self.undecrypted?.is_empty().then_some(&self.decrypted)
    }

    /// Whether only the decryption remains.
    pub(super) fn is_fixed(&self) -> bool {
        self.undecrypted.is_some()
    }

    /// The proposers whose broadcasts this member has delivered.
    pub(super) fn delivered(&self, setup: &Setup) -> NodeSet {
        setup.members.iter().filter(|proposer| self.subset.delivered(*proposer).is_some()).collect()
    }

    pub(super) fn take_jobs(&mut self) -> Vec<Job> {
        self.jobs.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Handles the result of a job.
    pub(super) fn complete(&mut self, setup: &Setup, outcome: Outcome, out: &mut Output) {
        match outcome {
            Outcome::Encrypted(values, own) => {
                out.sends.extend(values.sends);
                self.own = (!self.is_fixed()).then_some(own);
            }
            Outcome::Verified { proposer, valid: None } => {
                out.faults.push((proposer, Violation::InvalidCiphertext));
                self.finish(proposer, None);
            }
            Outcome::Verified { proposer, valid: Some((ciphertext, share)) } => {
                out.send_all(proposer, Content::Decrypt(share));
                self.decryptions.entry(proposer).or_default().waiting =
                    Some((ciphertext, Combiner::default()));
                self.combine(setup, proposer, out);
            }
            Outcome::Combined { proposer, invalid, value } => {
                out.faults
                    .extend(invalid.into_iter().map(|(id, share)| (id, Violation::InvalidShare(share))));
                match value {
                    Ok(value) => self.finish(proposer, Some(value)),
                    Err(waiting) => {
                        self.decryptions.entry(proposer).or_default().waiting = Some(waiting);
                        self.combine(setup, proposer, out);
                    }
                }
            }
        }
    }

    fn start(&mut self, setup: &Setup, job: Job, out: &mut Output) {
        match &mut self.jobs {
            Some(jobs) => jobs.push(job),
            None => self.complete(setup, job.run(setup), out),
        }
    }

    /// Begins to decrypt the proposals of the fixed subset. This member's own proposal and unencrypted ones
    /// are complete at once.
    fn release_shares(&mut self, setup: &Setup, values: Vec<(NodeId, Option<Bytes>)>, out: &mut Output) {
        self.undecrypted = Some(values.iter().map(|(proposer, _)| *proposer).collect());
        let mut own = self.own.take();
        for (proposer, value) in values {
            if let Some(own) =
                own.take_if(|own| proposer == setup.me && value.as_deref() == Some(&own.ciphertext))
            {
                out.send_all(proposer, Content::Decrypt(own.share));
                self.finish(proposer, Some(own.value));
                continue;
            }
            match value {
                None => self.finish(proposer, None),
                Some(bytes) if bytes.starts_with(PLAIN) => {
                    self.finish(proposer, Some(bytes.slice(PLAIN.len()..)))
                }
                Some(bytes) => {
                    self.start(setup, Job::Verify { proposer, label: self.label(proposer), bytes }, out)
                }
            }
        }
    }

    /// Starts a job that decrypts a proposal, if enough shares have arrived and some are new.
    fn combine(&mut self, setup: &Setup, proposer: NodeId, out: &mut Output) {
        let decryption = self.decryptions.entry(proposer).or_default();
        // Every correct member sends its share, and there are at least `2f + 1` of them.
        let may_succeed =
            setup.encryption.0.shares_wanted() <= decryption.senders.len() && !decryption.fresh.is_empty();
        if let Some((ciphertext, mut shares)) = decryption.waiting.take_if(|_| may_succeed) {
            decryption.fresh.drain(..).for_each(|(member, share)| shares.add(member, share));
            self.start(setup, Job::Combine { proposer, ciphertext, shares }, out);
        }
    }

    /// Records a proposal's plaintext, or with `None` that it is invalid.
    fn finish(&mut self, proposer: NodeId, value: Option<Bytes>) {
        self.undecrypted.as_mut().expect("the subset is fixed").remove(proposer);
        self.decrypted.extend(value.map(|value| (proposer, value)));
    }

    fn label(&self, proposer: NodeId) -> Vec<u8> {
        label(self.id, proposer)
    }
}

/// Binds a ciphertext to its epoch and proposer.
pub(super) fn label(epoch: Digest, proposer: NodeId) -> Vec<u8> {
    [&epoch.0[..], &[proposer.0]].concat()
}
