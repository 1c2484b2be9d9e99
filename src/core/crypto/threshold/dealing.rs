//! [`Dealing`]: the threshold keys of one membership, in a form that may be published.
//!
//! A dealing holds two keys, one for the common coin and one for encryption, each of which needs `f + 1` shares. Every member's secret
//! shares are encrypted to its signing key, so a dealing travels with the membership and no secret file is copied. The dealer sees all
//! shares and is trusted to forget them. Only operator commands deal.
//!
//! ```text
//! dealing   recipients 32 · dealer's one-time key 32 · members u8 · (id u8 · encrypted shares 64)...
//!           · public keys of the coin · public keys for encryption · checksum 16
//! ```
//!
//! `recipients` is a digest of `f` and of the members' ids and signing keys. The two sets of public keys are equally long.

use super::{PublicKeys, SecretShare, deal};
use crate::base::hex::{from_hex, to_hex};
use crate::base::{NodeId, NodeSet};
use crate::crypto::sign::modelled_key;
use crate::crypto::{Keyring, SigningKey, VerifyingKey};
use crate::limits::NODES_MAX;
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

const HEADER_BYTES: usize = 32 + 32 + 1;
const ROW_BYTES: usize = 1 + 64;
const CHECKSUM_BYTES: usize = 16;

/// The size of a dealing for the largest group.
pub const DEALING_BYTES_MAX: usize = HEADER_BYTES
    + NODES_MAX * ROW_BYTES
    + 2 * (1 + super::G1_BYTES + super::G2_BYTES + NODES_MAX * (1 + super::G2_BYTES))
    + CHECKSUM_BYTES;

/// The threshold keys of one membership. It reveals no secret, and cloning it is cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct Dealing(Arc<[u8]>);

/// The members to whom keys are dealt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recipients {
    /// How many of the members may be Byzantine (`f`).
    pub faulty: u8,
    /// The members' signing keys, in ascending order of id.
    pub keys: Vec<(NodeId, VerifyingKey)>,
}

/// One member's view of a dealing.
#[derive(Clone)]
pub struct DealtKeys {
    /// The key of the common coin.
    pub coin: (PublicKeys, SecretShare),
    /// The key for proposals.
    pub encryption: (PublicKeys, SecretShare),
}

impl Dealing {
    /// Deals from 32 secret random bytes. `None` if a signing key is invalid, or if there are no more than `f` recipients.
    pub fn deal(recipients: impl Into<Recipients>, seed: &[u8; 32]) -> Option<Dealing> {
        let recipients = recipients.into();
        let one_time = SigningKey::from_entropy(*recipients.derive("quorate v1 dealing one-time key", seed));
        Dealing::build(&recipients, (one_time.public(), Keyring::new(one_time, [])), seed)
    }

    /// A dealing for the stand-in keys of [`Keyring::modelled`]. It hides nothing, and a real key ring cannot open it.
    pub fn modelled(recipients: impl Into<Recipients>, seed: &[u8; 32]) -> Dealing {
        let dealer = (modelled_key(NodeId(0), 0), Keyring::modelled(NodeId(0), NodeSet::default()));
        Dealing::build(&recipients.into(), dealer, seed).expect("there are more than f recipients")
    }

    /// Deals both keys, and encrypts each member's shares. `one_time` and `ring` are the dealer's one-time
    /// public key and its key ring.
    fn build(
        recipients: &Recipients,
        (one_time, ring): (VerifyingKey, Keyring),
        seed: &[u8; 32],
    ) -> Option<Dealing> {
        let (members, needed): (NodeSet, _) =
            (recipients.keys.iter().map(|(id, _)| *id).collect(), usize::from(recipients.faulty) + 1);
        if members.len() < needed || members.contains(NodeId(0)) {
            return None;
        }
        let [coin, encryption] = ["quorate v1 dealing coin", "quorate v1 dealing encryption"]
            .map(|purpose| deal(members, needed, &recipients.derive(purpose, seed)));
        let mut out = [&recipients.digest()[..], &one_time.0, &[members.len() as u8]].concat();
        for (((id, key), (_, coin)), (_, encryption)) in
            recipients.keys.iter().zip(&coin.1).zip(&encryption.1)
        {
            let mut row = pad(&ring, key, *id)?;
            let shares = [coin.to_bytes(), encryption.to_bytes()];
            row.iter_mut()
                .zip(shares.iter().flat_map(|share| share.iter()))
                .for_each(|(byte, share)| *byte ^= share);
            out.push(id.0);
            out.extend_from_slice(&*row);
        }
        out.extend(coin.0.encode());
        out.extend(encryption.0.encode());
        out.extend(checksum(&out));
        Some(Dealing(out.into()))
    }

    /// Returns whether the dealing was made for exactly these signing keys and this `f`.
    pub fn is_for(&self, recipients: impl Into<Recipients>) -> bool {
        self.0[..32] == recipients.into().digest()
    }

    /// The public keys of the coin and for encryption.
    pub fn public_keys(&self) -> Option<(PublicKeys, PublicKeys)> {
        let keys = &self.0[HEADER_BYTES + self.rows().len()..self.0.len() - CHECKSUM_BYTES];
        let (coin, encryption) = keys.split_at(keys.len() / 2);
        Some((PublicKeys::decode(coin)?, PublicKeys::decode(encryption)?))
    }

    /// The keys of member `me`. `None` unless `ring` signs with the key to which its shares were encrypted.
    pub fn open(&self, me: NodeId, ring: &Keyring) -> Option<DealtKeys> {
        let row = self.rows().chunks(ROW_BYTES).find(|row| row[0] == me.0)?;
        let one_time = VerifyingKey(*self.0[32..].first_chunk()?);
        let mut shares = pad(ring, &one_time, me)?;
        shares.iter_mut().zip(&row[1..]).for_each(|(byte, encrypted)| *byte ^= encrypted);
        let pair = |keys: PublicKeys, share: &[u8]| {
            let share = SecretShare::from_bytes(share.first_chunk()?)?;
            keys.matches(me, &share).then_some((keys, share))
        };
        let (coin, encryption) = self.public_keys()?;
        Some(DealtKeys { coin: pair(coin, &shares[..32])?, encryption: pair(encryption, &shares[32..])? })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Checks the length and the checksum. The points are checked when the dealing is opened, because that is slow.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Dealing> {
        let (content, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let members = usize::from(*content.get(HEADER_BYTES - 1)?);
        let is_whole = bytes.len() <= DEALING_BYTES_MAX && HEADER_BYTES + members * ROW_BYTES < content.len();
        (is_whole && checksum(content) == *sum).then(|| Dealing(bytes.into()))
    }

    /// Reads the hexadecimal digits that `Display` writes.
    pub fn parse(text: &str) -> Option<Dealing> {
        Dealing::decode(&from_hex(&text.to_ascii_lowercase())?)
    }

    /// Returns the members' rows, each with an id and that member's encrypted shares.
    fn rows(&self) -> &[u8] {
        &self.0[HEADER_BYTES..][..usize::from(self.0[HEADER_BYTES - 1]) * ROW_BYTES]
    }
}

impl Recipients {
    fn digest(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 dealing recipients");
        hasher.update(&[self.faulty]);
        self.keys.iter().for_each(|(id, key)| _ = hasher.update(&[id.0]).update(&key.0));
        *hasher.finalize().as_bytes()
    }

    /// Derives a secret for `purpose` from the seed. The recipients are hashed in, so one seed yields
    /// unrelated secrets for different recipients.
    fn derive(&self, purpose: &str, seed: &[u8; 32]) -> Zeroizing<[u8; 32]> {
        let mut hasher = blake3::Hasher::new_derive_key(purpose);
        Zeroizing::new(*hasher.update(seed).update(&self.digest()).finalize().as_bytes())
    }
}

/// The one-time pad for the shares of `member`. The dealer and that member each compute it from the other's public key.
fn pad(ring: &Keyring, other: &VerifyingKey, member: NodeId) -> Option<Zeroizing<[u8; 64]>> {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 dealing pad");
    let mut pad = Zeroizing::new([0; 64]);
    hasher.update(&*ring.shared_secret(other)?).update(&[member.0]).finalize_xof().fill(&mut *pad);
    Some(pad)
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *blake3::derive_key("quorate v1 dealing checksum", content).first_chunk().expect("a hash is longer")
}

impl fmt::Display for Dealing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_hex(&self.0))
    }
}

impl fmt::Debug for Dealing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dealing({})", to_hex(&self.0[self.0.len() - 4..]))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Base;
    use super::*;

    fn key(id: u8) -> SigningKey {
        SigningKey::from_entropy([id; 32])
    }
    fn ring(id: u8) -> Keyring {
        Keyring::new(key(id), [])
    }
    fn recipients(count: u8) -> Recipients {
        Recipients {
            faulty: (count - 1) / 3,
            keys: (1..=count).map(|id| (NodeId(id), key(id).public())).collect(),
        }
    }

    #[test]
    fn each_member_opens_its_own_shares_and_no_others() {
        let dealing = Dealing::deal(recipients(4), &[7; 32]).unwrap();
        let ((coin, encryption), base) = (dealing.public_keys().unwrap(), Base::of_message(b"coin"));
        assert_ne!(coin, encryption);
        for id in 1..=4 {
            let keys = dealing.open(NodeId(id), &ring(id)).expect("it is a recipient");
            assert!(coin.verifies(NodeId(id), &base, &keys.coin.1.share(&base)));
            assert!(encryption.verifies(NodeId(id), &base, &keys.encryption.1.share(&base)));
            assert!(!dealing.bytes().windows(32).any(|bytes| *bytes == *keys.coin.1.to_bytes()));
            assert!(dealing.open(NodeId(id), &ring(id % 4 + 1)).is_none());
        }
        assert!(dealing.open(NodeId(5), &ring(5)).is_none());
    }

    #[test]
    fn a_dealing_is_for_one_set_of_keys_and_one_f() {
        let dealing = Dealing::deal(recipients(4), &[7; 32]).unwrap();
        let mut rotated = recipients(4);
        rotated.keys[2].1 = key(9).public();
        assert!(dealing.is_for(recipients(4)));
        for other in [rotated, recipients(5), Recipients { faulty: 0, ..recipients(4) }] {
            assert!(!dealing.is_for(other.clone()));
            let same_seed = Dealing::deal(other, &[7; 32]).unwrap();
            let share = |dealing: &Dealing| dealing.open(NodeId(1), &ring(1)).unwrap().coin.1.to_bytes();
            assert_ne!(share(&same_seed), share(&dealing));
        }
    }

    #[test]
    fn nothing_is_dealt_to_an_invalid_key_or_to_too_few() {
        let mut keyless = recipients(4);
        keyless.keys[0].1 = VerifyingKey::default();
        assert_eq!(Dealing::deal(keyless, &[7; 32]), None);
        assert_eq!(Dealing::deal(Recipients { faulty: 4, ..recipients(4) }, &[7; 32]), None);
    }

    #[test]
    fn stand_in_keys_open_a_modelled_dealing_and_real_ones_do_not() {
        let keys = (1..=4).map(|id| (NodeId(id), modelled_key(NodeId(id), 0))).collect();
        let dealing = Dealing::modelled(Recipients { faulty: 1, keys }, &[7; 32]);
        assert!(dealing.open(NodeId(2), &Keyring::modelled(NodeId(2), NodeSet(0b11110))).is_some());
        assert!(dealing.open(NodeId(2), &ring(2)).is_none());
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_noticed() {
        let dealing = Dealing::deal(recipients(4), &[7; 32]).unwrap();
        let bytes = dealing.bytes();
        assert_eq!(Dealing::parse(&dealing.to_string().to_uppercase()), Some(dealing.clone()));
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert_eq!((Dealing::decode(&bytes[..at]), Dealing::decode(&changed)), (None, None));
        }
        let largest = Dealing::deal(recipients(NODES_MAX as u8), &[7; 32]).unwrap();
        assert_eq!(largest.bytes().len(), DEALING_BYTES_MAX);
    }
}
