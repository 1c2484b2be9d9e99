//! An expanded AEAD key that is erased when it is dropped.

use ring::aead::{Algorithm, LessSafeKey, UnboundKey};

/// A key schedule of the `ring` crate. Keep it in a `Box`, because a move leaves a copy behind.
pub struct ExpandedKey(LessSafeKey);

impl ExpandedKey {
    /// Panics unless `key` has the algorithm's length.
    pub fn new(algorithm: &'static Algorithm, key: &[u8]) -> ExpandedKey {
        ExpandedKey(expand(algorithm, key))
    }
}

impl std::ops::Deref for ExpandedKey {
    type Target = LessSafeKey;

    fn deref(&self) -> &LessSafeKey {
        &self.0
    }
}

impl Drop for ExpandedKey {
    /// The `ring` crate does not erase its key schedule, so this overwrites it with the schedule of an
    /// all-zero key.
    fn drop(&mut self) {
        let algorithm = self.algorithm();
        self.0 = expand(algorithm, &[0; 32][..algorithm.key_len()]);
        std::hint::black_box(&self.0);
    }
}

fn expand(algorithm: &'static Algorithm, key: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(algorithm, key).expect("the key has `key_len` bytes"))
}
