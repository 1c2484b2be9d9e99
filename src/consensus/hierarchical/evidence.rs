//! Keeps the proofs of misbehaviour that the PBFT core among the regions has found, so that they survive a
//! change of the region's leader.

use super::Hierarchical;
use crate::bft::{FAULTY_REGION, FaultProof};
use crate::ext;
use crate::pbft::{Options, Rules};
use quorate_core::base::{Body, NodeId, NodeSet};
use quorate_core::wire::pbft::Accusation;

impl Hierarchical {
    /// Keeps a proof and returns it for the node to store, unless there already is one against that region.
    pub(super) fn keep_proof(&mut self, mut found: FaultProof) -> Option<FaultProof> {
        // One faulty node can make its region's correct leader contradict itself, so the signer is not known
        // to be faulty.
        if 1 < self.layout.regions[self.layout.region_of(found.accused)?].len() {
            found.kind = FAULTY_REGION;
        }
        let is_new = self.proofs.iter().all(|known| known.accused != found.accused);
        self.proofs.extend(is_new.then(|| found.clone()));
        is_new.then_some(found)
    }
}

impl ext::Evidence for Hierarchical {
    fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> {
        self.proofs.iter().map(|it| (it.accused, it.kind, it.proof.clone())).collect()
    }
    fn restore_evidence(&mut self, proof: &Body) {
        let (group, Options { window, checkpoint_every, .. }) = (self.group, self.options.overlay.clone());
        let members = self.layout.members_among(NodeSet(u64::MAX));
        let quorum = self.options.overlay.quorum(members.len());
        let rules = Rules { group, members, keys: &self.keys, quorum, window, checkpoint_every };
        if let Some(valid) = Accusation::decode(proof.bytes()).filter(|it| rules.proves_fault(it)) {
            self.keep_proof(FaultProof {
                group,
                accused: valid.accused,
                kind: valid.proof.name(),
                proof: proof.clone(),
            });
        }
    }
}
