//! [`LeafHasher`]: buffers short inputs, so that several are hashed in parallel.

use crate::values::{HASHED_TOGETHER_BYTES_MAX, hash_all};
use blake3::Hash;
use std::ops::Range;

const INPUTS_MAX: usize = 64;
const BYTES_MAX: usize = 32 << 10;

/// A callback that receives the number, the hash and the length of an input.
type Done<'a> = &'a mut dyn FnMut(usize, Hash, usize);

#[derive(Default)]
pub(super) struct LeafHasher {
    bytes: Vec<u8>,
    /// The number of each input, and its range in `bytes`.
    inputs: Vec<(usize, Range<usize>)>,
}

impl LeafHasher {
    /// Adds an input. Its hash is reported in this call, in a later one, or in `finish`.
    pub fn add(&mut self, number: usize, bytes: &[u8], done: Done<'_>) {
        if HASHED_TOGETHER_BYTES_MAX < bytes.len() {
            return done(number, blake3::hash(bytes), bytes.len());
        }
        self.inputs.push((number, self.bytes.len()..self.bytes.len() + bytes.len()));
        self.bytes.extend_from_slice(bytes);
        if self.inputs.len() == INPUTS_MAX || BYTES_MAX <= self.bytes.len() {
            self.flush(done);
        }
    }

    pub fn finish(&mut self, done: Done<'_>) {
        std::mem::take(self).flush(done);
    }

    fn flush(&mut self, done: Done<'_>) {
        let hashes = hash_all(self.inputs.iter().map(|(_, range)| &self.bytes[range.clone()]));
        self.inputs
            .drain(..)
            .zip(hashes)
            .for_each(|((number, range), hash)| done(number, hash.into(), range.len()));
        self.bytes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_of_every_length_get_the_librarys_hash_once() {
        let bytes: Vec<u8> = (0..20_000u32).map(|at| (at * at % 251) as u8).collect();
        let (mut hasher, mut seen) = (LeafHasher::default(), Vec::new());
        let mut done = |len: usize, hash, found| {
            assert_eq!((hash, found), (blake3::hash(&bytes[len..2 * len]), len));
            seen.push(len);
        };
        let mut lengths: Vec<usize> = (0..2100).chain([70, 9000, 1500]).collect();
        lengths.iter().for_each(|len| hasher.add(*len, &bytes[*len..2 * len], &mut done));
        hasher.finish(&mut done);
        seen.sort_unstable();
        lengths.sort_unstable();
        assert_eq!(seen, lengths);
    }
}
