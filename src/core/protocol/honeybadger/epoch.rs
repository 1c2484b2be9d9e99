//! [`Epoch`]: a common subset of encrypted proposals (figure 1 of the paper).
//!
//! No correct member releases a decryption share before the subset is fixed, so nobody can exclude a proposal for its content.

use super::subset::Subset;
use super::{Content, Message, Output, Setup, Violation, broadcast};
use crate::base::{Digest, NodeId};
use crate::crypto::threshold::{Ciphertext, Combiner};
use bytes::Bytes;
use std::collections::BTreeMap;

/// One member's state in one epoch. It must go on receiving after it has its result, because other members may need its messages.
pub struct Epoch {
    id: Digest,
    has_proposed: bool,
    subset: Subset,
    shares: BTreeMap<NodeId, Combiner>,
    /// Once the subset is fixed, its valid proposals that are not decrypted yet.
    encrypted: Option<BTreeMap<NodeId, Ciphertext>>,
    decrypted: BTreeMap<NodeId, Bytes>,
}

impl Epoch {
    /// `id` must be equal on all members, and differ from that of every other epoch with these keys.
    pub fn new(setup: &Setup, id: Digest) -> Epoch {
        let (shares, decrypted) = Default::default();
        Epoch { id, has_proposed: false, subset: Subset::new(setup, id), shares, encrypted: None, decrypted }
    }

    /// Proposes a value of at most `proposal_bytes_max`, once. `seed` is secret randomness. An epoch ends only if all correct members propose.
    pub fn propose(&mut self, setup: &Setup, value: &[u8], seed: &[u8; 32], out: &mut Output) {
        assert!(value.len() <= setup.proposal_bytes_max);
        assert!(!std::mem::replace(&mut self.has_proposed, true));
        broadcast::send(setup, &setup.encryption.0.encrypt(&self.label(setup.me), value, seed), out);
    }

    /// Takes a message from an authenticated sender.
    pub fn receive(&mut self, setup: &Setup, from: NodeId, message: Message, out: &mut Output) {
        let proposer = message.proposer;
        if !setup.members.contains(from) || !setup.members.contains(proposer) {
            return out.faults.push((from, Violation::WrongSender));
        }
        if let Content::Decrypt(share) = message.content {
            self.shares.entry(proposer).or_default().add(from, share);
            return self.decrypt(setup, proposer, out);
        }
        self.subset.receive(setup, from, message, out);
        if self.encrypted.is_none()
            && let Some(values) = self.subset.output()
        {
            self.release_shares(setup, values, out);
        }
    }

    /// The agreed proposals by proposer, once all are decrypted. At least `n - 2f` come from correct members.
    pub fn result(&self) -> Option<&BTreeMap<NodeId, Bytes>> {
        self.encrypted.as_ref()?.is_empty().then_some(&self.decrypted)
    }

    fn release_shares(&mut self, setup: &Setup, values: Vec<(NodeId, Option<Bytes>)>, out: &mut Output) {
        let mut encrypted = BTreeMap::new();
        for (proposer, bytes) in values.into_iter().filter_map(|(id, bytes)| Some((id, bytes?))) {
            let Some(ciphertext) = Ciphertext::verify(&self.label(proposer), &bytes) else {
                out.faults.push((proposer, Violation::InvalidCiphertext));
                continue;
            };
            // This member's own share comes back as a message, which starts the decryption if the others have arrived before.
            out.send_all(proposer, Content::Decrypt(setup.encryption.1.share(ciphertext.base())));
            encrypted.insert(proposer, ciphertext);
        }
        self.encrypted = Some(encrypted);
    }

    fn decrypt(&mut self, setup: &Setup, proposer: NodeId, out: &mut Output) {
        let Some(encrypted) = &mut self.encrypted else { return };
        let Some((ciphertext, shares)) = encrypted.get(&proposer).zip(self.shares.get_mut(&proposer)) else {
            return;
        };
        let report = |member, share| out.faults.push((member, Violation::InvalidShare(share)));
        if let Some(key) = shares.combine(&setup.encryption.0, ciphertext.base(), report) {
            self.decrypted.insert(proposer, ciphertext.decrypt(&key).into());
            encrypted.remove(&proposer);
        }
    }

    fn label(&self, proposer: NodeId) -> Vec<u8> {
        [&self.id.0[..], &[proposer.0]].concat()
    }
}
