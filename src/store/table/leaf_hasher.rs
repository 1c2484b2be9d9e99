//! [`LeafHasher`]: the BLAKE3 hashes of many short inputs.
//!
//! The library uses wide registers only across the 1 KiB chunks of one input, and most buckets are shorter. Here inputs with equally many
//! blocks wait for each other, and each gets one lane. That needs the library's `platform` module, which is outside its stable interface.

use blake3::hazmat::{HasherExt, Mode, merge_subtrees_root};
use blake3::platform::{Platform, le_bytes_from_words_32, words_from_le_bytes_32};
use blake3::{BLOCK_LEN, CHUNK_LEN, Hash, Hasher, IncrementCounter, OUT_LEN};

const LANES: usize = 8;
const CHUNK_BLOCKS: usize = CHUNK_LEN / BLOCK_LEN;
// From the BLAKE3 specification, section 2.2.
const IV: [u32; 8] =
    [0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19];
const CHUNK_START: u8 = 1;
const CHUNK_END: u8 = 2;
const ROOT: u8 = 8;

/// Takes the number, the hash and the length of an input.
type Done<'a> = &'a mut dyn FnMut(usize, Hash, usize);

/// By the number of blocks of the first chunk that are not the input's last.
#[derive(Default)]
pub(super) struct LeafHasher(Vec<Waiting>);

#[derive(Default)]
struct Waiting {
    bytes: Vec<u8>,
    /// The number of each input, and its range in `bytes`.
    inputs: Vec<(usize, std::ops::Range<usize>)>,
}

impl LeafHasher {
    /// The result comes in this call, in a later one, or in `finish`.
    pub fn add(&mut self, number: usize, bytes: &[u8], done: Done<'_>) {
        if !(BLOCK_LEN + 1..=2 * CHUNK_LEN).contains(&bytes.len()) {
            return done(number, blake3::hash(bytes), bytes.len());
        }
        let blocks = CHUNK_BLOCKS.min((bytes.len() - 1) / BLOCK_LEN);
        self.0.resize_with(CHUNK_BLOCKS + 1, Waiting::default);
        let Waiting { bytes: all, inputs } = &mut self.0[blocks];
        inputs.push((number, all.len()..all.len() + bytes.len()));
        all.extend_from_slice(bytes);
        if inputs.len() == LANES {
            let lanes = std::array::from_fn(|lane| &all[inputs[lane].1.clone()]);
            for (((number, _), bytes), begun) in inputs.drain(..).zip(lanes).zip(begin(lanes, blocks)) {
                done(number, end(begun, blocks, &bytes[blocks * BLOCK_LEN..]), bytes.len());
            }
            all.clear();
        }
    }

    pub fn finish(&mut self, done: Done<'_>) {
        for Waiting { bytes, inputs } in std::mem::take(&mut self.0) {
            inputs
                .into_iter()
                .for_each(|(number, range)| done(number, blake3::hash(&bytes[range.clone()]), range.len()));
        }
    }
}

/// The chaining values after the first blocks.
fn begin(inputs: [&[u8]; LANES], blocks: usize) -> [[u8; OUT_LEN]; LANES] {
    let (mut out, last) = ([[0; OUT_LEN]; LANES], if blocks == CHUNK_BLOCKS { CHUNK_END } else { 0 });
    macro_rules! of_lengths {
        ($($blocks:literal)*) => {
            match blocks {
                $($blocks => {
                    let heads = inputs.map(|input| input.first_chunk::<{ $blocks * BLOCK_LEN }>().expect("it is longer"));
                    Platform::detect().hash_many(&heads, &IV, 0, IncrementCounter::No, 0, CHUNK_START, last, out.as_flattened_mut());
                })*
                _ => unreachable!("a chunk has 16 blocks"),
            }
        };
    }
    of_lengths!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16);
    out
}

fn end(begun: [u8; OUT_LEN], blocks: usize, rest: &[u8]) -> Hash {
    if blocks == CHUNK_BLOCKS {
        let second = Hasher::new().set_input_offset(CHUNK_LEN as u64).update(rest).finalize_non_root();
        return merge_subtrees_root(&begun, &second, Mode::Hash);
    }
    let (mut words, mut block) = (words_from_le_bytes_32(&begun), [0; BLOCK_LEN]);
    block[..rest.len()].copy_from_slice(rest);
    Platform::detect().compress_in_place(&mut words, &block, rest.len() as u8, 0, CHUNK_END | ROOT);
    le_bytes_from_words_32(&words).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_of_every_length_get_the_librarys_hash_once() {
        let bytes: Vec<u8> = (0..5000u32).map(|at| (at * at % 251) as u8).collect();
        let (mut hasher, mut seen) = (LeafHasher::default(), Vec::new());
        let mut done = |len: usize, hash, found| {
            assert_eq!((hash, found), (blake3::hash(&bytes[len..2 * len]), len));
            seen.push(len);
        };
        let mut lengths: Vec<usize> = (0..2100).chain([70, 1500]).collect();
        lengths.iter().for_each(|len| hasher.add(*len, &bytes[*len..2 * len], &mut done));
        hasher.finish(&mut done);
        seen.sort_unstable();
        lengths.sort_unstable();
        assert_eq!(seen, lengths);
    }
}
