//! The keys of one link, which is a connection between two nodes. They authenticate each frame with a keyed
//! BLAKE3 MAC, and encrypt it if the operator enables that: with AES-256-GCM if both sides have it in
//! hardware, and with ChaCha20-Poly1305 otherwise.
//!
//! With *envelope encryption* (`wire::envelope`), a frame's long payloads are encrypted once under a *content
//! key* and sent to several peers. Each link then encrypts only that key and the frame's headers.

use super::aead::ExpandedKey;
use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use ring::aead::{AES_256_GCM, Aad, Algorithm, CHACHA20_POLY1305, Nonce};
use zeroize::{Zeroize, Zeroizing};

/// Bytes that encryption adds to a plaintext.
pub(crate) const CIPHER_OVERHEAD: usize = 16;

/// Keys of one direction of one link, until they are renewed.
pub struct DirectionKeys {
    mac_key: [u8; 32],
    cipher: Option<Cipher>,
    /// The secret from which the next keys are derived. It reveals neither the current keys nor earlier ones.
    chain: Zeroizing<[u8; 32]>,
    /// Whether frames with long payloads use envelope encryption.
    uses_envelopes: bool,
}

/// The cipher and the one-time key of a ciphertext that may be sent over several links.
pub(crate) struct ContentKey(&'static Algorithm, Zeroizing<[u8; 32]>);

impl ContentKey {
    pub fn bytes(&self) -> &[u8] {
        &self.1[..]
    }
    /// Returns whether `link` uses the same cipher as this key.
    pub fn suits(&self, link: &DirectionKeys) -> bool {
        link.cipher.as_ref().is_some_and(|cipher| cipher.0.algorithm() == self.0)
    }
}

/// The cipher of one direction: its key schedule, and the raw key.
struct Cipher(Box<ExpandedKey>, Zeroizing<[u8; 32]>);

impl Cipher {
    fn new(algorithm: &'static Algorithm, key: Zeroizing<[u8; 32]>) -> Cipher {
        Cipher(Box::new(ExpandedKey::new(algorithm, &key[..])), key)
    }
    /// The counter as the Noise specification encodes it for ChaCha20 (12.3).
    fn nonce(counter: u64) -> Nonce {
        let mut bytes = [0; 12];
        bytes[4..].copy_from_slice(&counter.to_le_bytes());
        Nonce::assume_unique_for_key(bytes)
    }
}

/// Encrypts or decrypts with AES-256-CTR. The counter starts at zero, so the key must serve only one plaintext.
fn apply_keystream(key: &[u8; 32], text: &mut [u8]) {
    let key =
        UnboundCipherKey::new(&AES_256, key).and_then(EncryptingKey::ctr).expect("the key has 32 bytes");
    key.less_safe_encrypt(text, EncryptionContext::Iv128([0; 16].into())).expect("CTR takes any length");
}

/// Keys of both directions of one link.
#[derive(Debug)]
pub struct LinkKeys {
    /// The keys for frames that this node sends.
    pub send: DirectionKeys,
    /// The keys for frames that the peer sends.
    pub receive: DirectionKeys,
}

/// Whether this processor has instructions for AES-GCM. Without them ChaCha20 is faster.
pub fn has_hardware_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

/// Switches the cipher of a new link, if it has one, to AES-256-GCM. The peer must do the same.
pub fn switch_to_aes(keys: LinkKeys) -> LinkKeys {
    LinkKeys { send: keys.send.with_aes(), receive: keys.receive.with_aes() }
}

/// Turns envelope encryption on for a new link, if it has a cipher. The peer must do the same.
pub fn use_envelopes(mut keys: LinkKeys) -> LinkKeys {
    for direction in [&mut keys.send, &mut keys.receive] {
        direction.uses_envelopes = direction.encrypts();
    }
    keys
}

impl DirectionKeys {
    /// Derives the keys from one direction's secret of the Noise handshake (its half of `Split()`). The
    /// handshake hash is public, and is never used for this.
    pub fn derive(split: &[u8; 32], encrypt: bool) -> DirectionKeys {
        let mac_key = blake3::derive_key("quorate v1 peer frame tag", split);
        let key = |purpose| Zeroizing::new(blake3::derive_key(purpose, split));
        let cipher = encrypt.then(|| Cipher::new(&CHACHA20_POLY1305, key("quorate v1 peer frame cipher")));
        DirectionKeys { mac_key, cipher, chain: key("quorate v1 peer key chain"), uses_envelopes: false }
    }
    /// Returns a copy of these keys for each of the two frame priorities. The copies are renewed separately,
    /// because an urgent frame can overtake bulk frames that use older keys.
    pub(crate) fn split_by_priority(self) -> [DirectionKeys; 2] {
        [0, 1].map(|priority| DirectionKeys {
            mac_key: self.mac_key,
            cipher: self.cipher.as_ref().map(|cipher| Cipher::new(cipher.0.algorithm(), cipher.1.clone())),
            chain: Zeroizing::new(*blake3::keyed_hash(&self.chain, &[priority]).as_bytes()),
            uses_envelopes: self.uses_envelopes,
        })
    }
    /// The keys that follow these, as after a key update of TLS 1.3 (RFC 8446, 7.2).
    pub(crate) fn renewed(&self) -> DirectionKeys {
        let mut next = DirectionKeys::derive(&self.chain, self.encrypts());
        next.uses_envelopes = self.uses_envelopes;
        if self.is_aes() { next.with_aes() } else { next }
    }
    fn is_aes(&self) -> bool {
        self.cipher.as_ref().is_some_and(|cipher| *cipher.0.algorithm() == AES_256_GCM)
    }
    fn with_aes(mut self) -> DirectionKeys {
        let key =
            |old: &Cipher| Zeroizing::new(blake3::derive_key("quorate v1 peer frame AES key", &old.1[..]));
        self.cipher = self.cipher.as_ref().map(|old| Cipher::new(&AES_256_GCM, key(old)));
        self
    }
    /// Returns whether frames in this direction are encrypted as well as authenticated.
    pub fn encrypts(&self) -> bool {
        self.cipher.is_some()
    }
    pub(crate) fn uses_envelopes(&self) -> bool {
        self.uses_envelopes
    }
    /// The bytes that `encrypt_content` appends.
    pub(crate) fn content_overhead(&self) -> usize {
        if self.is_aes() { 0 } else { CIPHER_OVERHEAD }
    }
    /// Encrypts `text` with a new key, which reveals nothing about the link's keys. `nonce` must never be used twice.
    pub(crate) fn encrypt_content(&self, nonce: u64, text: &mut Vec<u8>) -> ContentKey {
        let algorithm = self.cipher.as_ref().expect("only encrypted links encrypt").0.algorithm();
        let key = Zeroizing::new(*blake3::keyed_hash(&self.chain, &nonce.to_le_bytes()).as_bytes());
        if self.is_aes() {
            apply_keystream(&key, text);
            return ContentKey(algorithm, key);
        }
        let sealed = Cipher::new(algorithm, key.clone()).0.seal_in_place_append_tag(
            Cipher::nonce(0),
            Aad::empty(),
            text,
        );
        sealed.expect("a frame is far below the cipher's limit");
        ContentKey(algorithm, key)
    }
    /// Reverses `encrypt_content`, and erases `key`. The caller must authenticate the plaintext.
    pub(crate) fn decrypt_content(&self, key: &mut [u8; 32], text: &mut [u8]) -> Option<()> {
        let secret = Zeroizing::new(*key);
        key.zeroize();
        if self.is_aes() {
            apply_keystream(&secret, text);
            return Some(());
        }
        let cipher = Cipher::new(self.cipher.as_ref()?.0.algorithm(), secret);
        cipher.0.open_in_place(Cipher::nonce(0), Aad::empty(), text).ok().map(drop)
    }
    /// Returns a hasher that computes or checks a MAC under this direction's key.
    pub fn mac_hasher(&self) -> MacHasher {
        MacHasher(blake3::Hasher::new_keyed(&self.mac_key))
    }
    /// Encrypts `plain` into `out`, which must be `CIPHER_OVERHEAD` bytes longer. `bound` is the associated
    /// data. `nonce` must never be used twice. Panics without a cipher.
    #[cfg(test)]
    pub(crate) fn encrypt(&self, nonce: u64, bound: &[u8], plain: &[u8], out: &mut [u8]) {
        assert_eq!(out.len(), plain.len() + CIPHER_OVERHEAD);
        out[..plain.len()].copy_from_slice(plain);
        self.encrypt_in_place(nonce, bound, out);
    }
    /// Like `encrypt`, where `bytes` are the plaintext and `CIPHER_OVERHEAD` spare bytes.
    pub(crate) fn encrypt_in_place(&self, nonce: u64, bound: &[u8], bytes: &mut [u8]) {
        let cipher = self.cipher.as_ref().expect("only encrypted links encrypt");
        let (text, tag) = bytes.split_at_mut(bytes.len() - CIPHER_OVERHEAD);
        let sealed = cipher.0.seal_in_place_separate_tag(Cipher::nonce(nonce), Aad::from(bound), text);
        tag.copy_from_slice(sealed.expect("a frame is far below the cipher's limit").as_ref());
    }
    /// Decrypts `hidden` into `out`, which must be `CIPHER_OVERHEAD` bytes shorter. Returns false if the
    /// ciphertext is not authentic. Panics without a cipher.
    #[cfg(test)]
    pub(crate) fn decrypt(&self, nonce: u64, bound: &[u8], hidden: &[u8], out: &mut [u8]) -> bool {
        assert_eq!(out.len() + CIPHER_OVERHEAD, hidden.len());
        let mut bytes = hidden.to_vec();
        self.decrypt_in_place(nonce, bound, &mut bytes).map(|plain| out.copy_from_slice(plain)).is_some()
    }
    /// Like `decrypt`, but in place. Returns the plaintext, which is a prefix of `bytes`.
    pub(crate) fn decrypt_in_place<'a>(
        &self,
        nonce: u64,
        bound: &[u8],
        bytes: &'a mut [u8],
    ) -> Option<&'a mut [u8]> {
        let cipher = self.cipher.as_ref().expect("only encrypted links decrypt");
        cipher.0.open_in_place(Cipher::nonce(nonce), Aad::from(bound), bytes).ok()
    }
}
impl Drop for DirectionKeys {
    fn drop(&mut self) {
        self.mac_key.zeroize();
    }
}
impl std::fmt::Debug for DirectionKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DirectionKeys(encrypts: {})", self.encrypts())
    }
}

/// Computes or checks a MAC incrementally.
pub struct MacHasher(blake3::Hasher);

impl MacHasher {
    /// Adds `bytes` to the input of the MAC.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }
    /// Returns the MAC of all bytes added.
    pub fn mac(&self) -> [u8; 32] {
        *self.0.finalize().as_bytes()
    }
    /// Returns whether `mac` is the MAC of all bytes added. The comparison takes constant time.
    pub(crate) fn matches(&self, mac: &[u8; 32]) -> bool {
        self.0.finalize() == *mac
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mac_depends_on_the_key_and_on_every_byte() {
        let (a, b) = (DirectionKeys::derive(&[1; 32], false), DirectionKeys::derive(&[2; 32], false));
        let mac = |keys: &DirectionKeys, bytes: &[u8]| {
            let mut hasher = keys.mac_hasher();
            hasher.add(bytes);
            hasher.mac()
        };
        assert_eq!(mac(&a, b"frame"), mac(&a, b"frame"));
        assert_ne!(mac(&a, b"frame"), mac(&b, b"frame"));
        assert_ne!(mac(&a, b"frame"), mac(&a, b"frane"));
        let mut hasher = a.mac_hasher();
        hasher.add(b"fra");
        hasher.add(b"me");
        assert!(hasher.matches(&mac(&a, b"frame")) && !hasher.matches(&mac(&b, b"frame")));
    }

    /// Checks that a frame's ciphertext equals that of the Noise library's cipher.
    #[test]
    fn frames_are_encrypted_as_by_the_noise_library() {
        use snow::resolvers::{CryptoResolver, DefaultResolver};
        let keys = DirectionKeys::derive(&[1; 32], true);
        let mut noise = DefaultResolver.resolve_cipher(&snow::params::CipherChoice::ChaChaPoly).unwrap();
        noise.set(&keys.cipher.as_ref().unwrap().1);
        for (length, nonce) in [(0, 0), (5, 0x0102_0304_0506_0708), (70_001, u64::MAX - 1)] {
            let (plain, mut ours) = (vec![7; length], vec![0; length + CIPHER_OVERHEAD]);
            let (mut theirs, mut opened) = (ours.clone(), vec![0; length]);
            keys.encrypt(nonce, b"head", &plain, &mut ours);
            noise.encrypt(nonce, b"head", &plain, &mut theirs);
            assert!(ours == theirs && keys.decrypt(nonce, b"head", &theirs, &mut opened) && opened == plain);
        }
    }

    #[test]
    fn priorities_and_renewals_keep_the_cipher() {
        let chacha = || DirectionKeys::derive(&[1; 32], true);
        let later = |keys: DirectionKeys| keys.split_by_priority()[1].renewed().renewed();
        let (mut sealed, mut plain) = ([0; 5 + CIPHER_OVERHEAD], [0; 5]);
        later(chacha().with_aes()).encrypt(9, b"head", b"bytes", &mut sealed);
        assert!(!later(chacha()).decrypt(9, b"head", &sealed, &mut plain));
        assert!(later(chacha()).with_aes().decrypt(9, b"head", &sealed, &mut plain) && &plain == b"bytes");
        assert!(!DirectionKeys::derive(&[1; 32], false).with_aes().encrypts());
    }

    #[test]
    fn decryption_needs_the_same_key_nonce_and_associated_data() {
        let (a, b) = (DirectionKeys::derive(&[1; 32], true), DirectionKeys::derive(&[2; 32], true));
        let mut hidden = [0; 5 + CIPHER_OVERHEAD];
        a.encrypt(9, b"head", b"bytes", &mut hidden);
        let mut plain = [0; 5];
        assert!(a.decrypt(9, b"head", &hidden, &mut plain));
        assert_eq!(&plain, b"bytes");
        assert!(!a.decrypt(8, b"head", &hidden, &mut plain));
        assert!(!a.decrypt(9, b"tail", &hidden, &mut plain));
        assert!(!b.decrypt(9, b"head", &hidden, &mut plain));
    }
}
