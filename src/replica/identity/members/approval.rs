//! The operator's signature on a membership of group 1 that changes by joint consensus.
//!
//! Group 1's members determine which peers a node connects to, and Byzantine-tolerant groups use those
//! connections too. So once the catalog needs signatures, a node follows only memberships that the operator
//! has signed, whatever group 1's leader has committed.

use quorate_core::base::Digest;
use quorate_core::crypto::{ClusterId, HybridSignature, SigningKey, VerifyingKey};
use quorate_core::wire::members::Membership;

/// Signs a membership. A joint membership also gets the signature of its target, because the leader copies
/// `approval` into the target.
pub fn sign(membership: &mut Membership, cluster: ClusterId, key: &SigningKey) {
    let Ok(()) =
        sign_with(membership, cluster, |message| Ok::<_, std::convert::Infallible>(key.sign_hybrid(message)));
}

/// Like `sign`, with a signer that may fail.
pub fn sign_with<E>(
    membership: &mut Membership,
    cluster: ClusterId,
    sign: impl Fn(&[u8]) -> Result<HybridSignature, E>,
) -> Result<(), E> {
    let target = membership.is_joint().then(|| membership.target());
    let signed = std::iter::once(&*membership).chain(&target);
    let signatures: Vec<_> = signed.map(|one| sign(&digest(one, cluster).0)).collect::<Result<_, E>>()?;
    membership.approval = signatures.iter().flat_map(|signature| signature.to_bytes()).collect();
    Ok(())
}

/// Whether `operator` has signed exactly this membership.
pub fn is_signed(membership: &Membership, cluster: ClusterId, operator: VerifyingKey) -> bool {
    let digest = digest(membership, cluster);
    let signatures = membership.approval.chunks_exact(HybridSignature::size(operator.is_post_quantum()));
    signatures.filter_map(HybridSignature::from_bytes).any(|signature| signature.is_by(operator, &digest.0))
}

fn digest(membership: &Membership, cluster: ClusterId) -> Digest {
    let mut bytes = [b"quorate v1 nodes".as_slice(), &cluster.0].concat();
    Membership { approval: Vec::new(), ..membership.clone() }.encode(&mut bytes);
    Digest::of(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::NodeId;
    use quorate_core::wire::members::Member;

    #[test]
    fn a_signature_covers_one_change_of_one_cluster() {
        let (key, cluster) = (SigningKey::from_entropy([1; 32]), ClusterId([2; 16]));
        let members = (1..=3).map(|id| Member::bare(NodeId(id))).collect();
        let now = Membership { epoch: 4, members, ..Membership::default() };
        let mut joint =
            now.change_to(Membership { learners: [NodeId(3)].into_iter().collect(), ..now.clone() });
        assert!(!is_signed(&joint, cluster, key.public()));
        sign(&mut joint, cluster, &key);
        assert!(
            is_signed(&joint, cluster, key.public()) && is_signed(&joint.target(), cluster, key.public())
        );
        assert!(!is_signed(&joint, ClusterId([3; 16]), key.public()));
        assert!(!is_signed(&joint, cluster, SigningKey::from_entropy([9; 32]).public()));
        let changes: [fn(&mut Membership); 4] = [
            |next| next.epoch += 1,
            |next| next.members[0].peer = "elsewhere:1".into(),
            |next| next.retire(NodeId(2)),
            |next| _ = next.witnesses.insert(NodeId(1)),
        ];
        for change in changes {
            let mut altered = joint.target();
            change(&mut altered);
            assert!(!is_signed(&altered, cluster, key.public()), "{altered:?}");
        }
    }
}
