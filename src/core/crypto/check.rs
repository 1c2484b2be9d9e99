//! [`Check`]: a record that a signature has been verified, so that it need not be verified again.

use super::{Keyring, Signature, Signed, VerifyingKey};

/// Proof that a key has signed a message. Only [`Keyring::check`] creates one, by verifying the signature. It
/// has no wire encoding, so a peer cannot send one.
#[derive(Clone, PartialEq, Debug)]
pub struct Check {
    key: VerifyingKey,
    message: [u8; 32],
    signature: Signature,
}

impl Check {
    /// Creates a `Check` without verifying anything, for tests.
    #[cfg(feature = "canaries")]
    pub fn assumed(key: VerifyingKey, message: [u8; 32], signature: Signature) -> Check {
        Check { key, message, signature }
    }
    /// Returns whether this check covers exactly this key, message and signature.
    pub fn shows(&self, key: VerifyingKey, message: &[u8; 32], signature: &Signature) -> bool {
        self.signature == *signature && self.message == *message && self.key == key
    }
}

impl Keyring {
    /// Verifies the signatures, and returns a `Check` for each one before the first invalid one.
    ///
    /// They are verified as a batch, which is cheaper, and one by one only if the batch fails. An invalid
    /// signature therefore at most doubles the cost.
    pub fn check(&self, signed: &[Signed]) -> Vec<Check> {
        let all_valid = 1 < signed.len() && self.verify_all(signed);
        let check = |&(node, message, signature): &Signed| {
            let key = self.listed(node)?;
            let is_valid = all_valid || self.verify(node, &message, &signature);
            is_valid.then_some(Check { key, message, signature })
        };
        signed.iter().map_while(check).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;
    use crate::crypto::SigningKey;

    #[test]
    fn a_check_covers_only_the_verified_key_message_and_signature() {
        let keys = [1, 2].map(|n| SigningKey::from_entropy([n; 32]));
        let ring = Keyring::new(keys[0].clone(), [(NodeId(1), keys[0].public())]);
        let (message, signature) = ([5; 32], keys[0].sign(&[5; 32]));
        let [check] = &ring.check(&[(NodeId(1), message, signature)])[..] else { panic!("it holds") };
        assert!(check.shows(keys[0].public(), &message, &signature));
        assert!(!check.shows(keys[1].public(), &message, &signature), "another key counts by now");
        assert!(!check.shows(keys[0].public(), &[6; 32], &signature));
        assert!(!check.shows(keys[0].public(), &message, &Signature::NONE));
        assert_eq!(ring.check(&[(NodeId(1), [6; 32], signature)]), []);
        assert_eq!(ring.check(&[(NodeId(2), message, signature)]), [], "no member");
    }

    #[test]
    fn an_invalid_signature_is_found_in_a_batch() {
        let keys = [1, 2, 3].map(|n| SigningKey::from_entropy([n; 32]));
        let ring = Keyring::checking((0..).map(NodeId).zip(keys.iter().map(SigningKey::public)));
        let sign = |n: u8| (NodeId(n % 3), [n; 32], keys[usize::from(n % 3)].sign(&[n; 32]));
        let signed: Vec<Signed> = (0..9).map(sign).collect();
        assert_eq!(ring.check(&signed).len(), 9);
        for bad in 0..9 {
            let mut signed = signed.clone();
            signed[bad].1[0] ^= 1;
            assert_eq!(ring.check(&signed).len(), bad);
        }
        // Two errors that would cancel out in an unweighted sum.
        let mut signed = signed;
        (signed[4].2.0[32], signed[7].2.0[32]) = (signed[4].2.0[32] + 1, signed[7].2.0[32] - 1);
        assert_eq!(ring.check(&signed).len(), 4);
    }
}
