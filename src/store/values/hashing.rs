//! Computes the BLAKE3 hashes of many short inputs in parallel, with SIMD.
//!
//! The library uses wide registers only across the 1 KiB chunks of one input, so it hashes a short input at a
//! tenth of its speed. Here each SIMD lane takes a chunk of any input, and then the next waiting chunk.

use blake3::{BLOCK_LEN, CHUNK_LEN, OUT_LEN};
use pulp::{Simd, WithSimd, bytemuck};
use smallvec::SmallVec;

/// The library is as fast for a longer input.
pub const SHORT_BYTES_MAX: usize = 7 * CHUNK_LEN;
/// With at most this many chunks, most lanes would be empty, and the library is faster.
const FEW_CHUNKS: usize = 2;
/// Up to this many inputs need no allocation.
const INLINE_MAX: usize = 64;
const LANES_MAX: usize = 16;
const BLOCK_WORDS: usize = BLOCK_LEN / 4;

// From the BLAKE3 specification, section 2.2.
const IV: [u32; 8] =
    [0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19];
const PERMUTATION: [usize; BLOCK_WORDS] = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];
const CHUNK_START: u32 = 1;
const CHUNK_END: u32 = 2;
const PARENT: u32 = 4;
const ROOT: u32 = 8;

type Hash = [u8; OUT_LEN];
type Hashes = SmallVec<[Hash; INLINE_MAX]>;

/// A chunk, or the two children of a parent node.
#[derive(Clone, Copy, Default)]
struct Node<'a> {
    bytes: &'a [u8],
    counter: u32,
    /// The flags of its first and of its last block.
    first: u32,
    last: u32,
}

/// Equals `blake3::hash` of each input.
pub fn hash_all<'a>(inputs: impl Iterator<Item = &'a [u8]> + Clone) -> Hashes {
    hash_all_on(pulp::Arch::new(), inputs)
}

fn hash_all_on<'a>(arch: pulp::Arch, inputs: impl Iterator<Item = &'a [u8]> + Clone) -> Hashes {
    let mut chunks = SmallVec::<[Node<'_>; INLINE_MAX]>::new();
    let mut is_each_one_chunk = true;
    for bytes in inputs.clone() {
        let chunk = Node { bytes, counter: 0, first: CHUNK_START, last: CHUNK_END };
        is_each_one_chunk &= bytes.len() <= CHUNK_LEN;
        if bytes.len() <= CHUNK_LEN {
            chunks.push(Node { last: CHUNK_END | ROOT, ..chunk });
        } else if bytes.len() <= SHORT_BYTES_MAX {
            chunks.extend(bytes.chunks(CHUNK_LEN).zip(0..).map(|(bytes, counter)| Node {
                bytes,
                counter,
                ..chunk
            }));
        }
    }
    if chunks.len() <= FEW_CHUNKS {
        return inputs.map(|bytes| blake3::hash(bytes).into()).collect();
    }
    let leaves = arch.dispatch(Compress(&chunks));
    if is_each_one_chunk {
        return leaves;
    }
    let counts =
        inputs.clone().filter(|it| it.len() <= SHORT_BYTES_MAX).map(|it| it.len().div_ceil(CHUNK_LEN).max(1));
    let mut roots = merge(arch, leaves, counts.collect()).into_iter();
    let hash = |bytes: &[u8]| match bytes.len() {
        0..=SHORT_BYTES_MAX => roots.next().expect("each short input has a tree"),
        _ => blake3::hash(bytes).into(),
    };
    inputs.map(hash).collect()
}

/// Reduces trees to their roots, one layer at a time. `layer` has the nodes of all trees in order, and
/// `counts` says how many belong to each.
fn merge(arch: pulp::Arch, mut layer: Hashes, mut counts: Vec<usize>) -> Hashes {
    while counts.len() < layer.len() {
        let mut rest = &layer[..];
        let trees = Vec::from_iter(counts.iter().filter_map(|count| rest.split_off(..*count)));
        let mut parents = Vec::new();
        for tree in &trees {
            let last = if tree.len() == 2 { PARENT | ROOT } else { PARENT };
            let pairs = tree.as_chunks::<2>().0.iter();
            parents.extend(pairs.map(|pair| Node { bytes: pair.as_flattened(), last, ..Node::default() }));
        }
        let (mut parents, mut above) = (arch.dispatch(Compress(&parents)).into_iter(), Hashes::new());
        for tree in trees {
            above.extend(parents.by_ref().take(tree.len() / 2));
            above.extend_from_slice(tree.as_chunks::<2>().1);
        }
        counts.iter_mut().for_each(|count| *count = count.div_ceil(2));
        layer = above;
    }
    layer
}

/// Computes the chaining value of each node.
struct Compress<'n, 'a>(&'n [Node<'a>]);

/// One word of each lane.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Row([u32; LANES_MAX]);

struct Lanes {
    chaining: [Row; 8],
    block: [Row; BLOCK_WORDS],
    counter: Row,
    len: Row,
    flags: Row,
}

impl WithSimd for Compress<'_, '_> {
    type Output = Hashes;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> Hashes {
        let (mut out, mut waiting) =
            (Hashes::from_elem([0; OUT_LEN], self.0.len()), self.0.iter().copied().enumerate());
        let zero = Row([0; LANES_MAX]);
        let mut lanes =
            Lanes { chaining: [zero; 8], block: [zero; BLOCK_WORDS], counter: zero, len: zero, flags: zero };
        // The number of each lane's node, and what is left of it.
        let mut running: [Option<(usize, Node<'_>)>; LANES_MAX] = [None; LANES_MAX];
        loop {
            let (mut is_any, mut ended) = (false, 0u32);
            for (lane, slot) in running.iter_mut().enumerate().take(S::U32_LANES) {
                if slot.is_none() {
                    *slot = waiting.next();
                    lanes.chaining.iter_mut().zip(IV).for_each(|(row, word)| row.0[lane] = word);
                }
                let Some((_, node)) = slot else { continue };
                lanes.load(lane, node);
                (is_any, ended) = (true, ended | u32::from(node.bytes.is_empty()) << lane);
            }
            if !is_any {
                return out;
            }
            lanes.compress(simd);
            while ended != 0 {
                let lane = ended.trailing_zeros() as usize % LANES_MAX;
                let (number, _) = running[lane].take().expect("it has just ended");
                let words = out[number].as_chunks_mut().0.iter_mut().zip(&lanes.chaining);
                words.for_each(|(bytes, row)| *bytes = row.0[lane].to_le_bytes());
                ended &= ended - 1;
            }
        }
    }
}

impl Lanes {
    /// Takes the node's next block.
    #[inline(always)]
    fn load(&mut self, lane: usize, node: &mut Node<'_>) {
        let (bytes, rest) = node.bytes.split_at(node.bytes.len().min(BLOCK_LEN));
        let mut padded;
        let block = match bytes.first_chunk::<BLOCK_LEN>() {
            Some(block) => block,
            None => {
                padded = [0; BLOCK_LEN];
                padded[..bytes.len()].copy_from_slice(bytes);
                &padded
            }
        };
        let words = self.block.iter_mut().zip(block.as_chunks().0);
        words.for_each(|(row, bytes)| row.0[lane] = u32::from_le_bytes(*bytes));
        (self.counter.0[lane], self.len.0[lane]) = (node.counter, bytes.len() as u32);
        self.flags.0[lane] = std::mem::take(&mut node.first) | if rest.is_empty() { node.last } else { 0 };
        node.bytes = rest;
    }

    /// Closures would not inherit the instruction set, so this has loops instead.
    #[inline(always)]
    fn compress<S: Simd>(&mut self, simd: S) {
        let zero = simd.splat_u32s(0);
        let (mut state, mut block) = ([zero; 16], [zero; BLOCK_WORDS]);
        for (vector, row) in block.iter_mut().zip(&self.block) {
            *vector = row.vector::<S>();
        }
        for (vector, row) in state.iter_mut().zip(&self.chaining) {
            *vector = row.vector::<S>();
        }
        for (vector, word) in state[8..12].iter_mut().zip(IV) {
            *vector = simd.splat_u32s(word);
        }
        (state[12], state[14], state[15]) =
            (self.counter.vector::<S>(), self.len.vector::<S>(), self.flags.vector::<S>());
        for order in &SCHEDULE {
            macro_rules! mix {
                ($($at:literal: $places:expr),*) => {
                    $(mix(simd, &mut state, $places, block[order[$at] % 16], block[order[$at + 1] % 16]);)*
                };
            }
            mix!(0: [0, 4, 8, 12], 2: [1, 5, 9, 13], 4: [2, 6, 10, 14], 6: [3, 7, 11, 15]);
            mix!(8: [0, 5, 10, 15], 10: [1, 6, 11, 12], 12: [2, 7, 8, 13], 14: [3, 4, 9, 14]);
        }
        for (at, row) in self.chaining.iter_mut().enumerate() {
            let words = [simd.xor_u32s(state[at], state[at + 8])];
            row.0[..S::U32_LANES].copy_from_slice(bytemuck::cast_slice(&words));
        }
    }
}

impl Row {
    #[inline(always)]
    fn vector<S: Simd>(&self) -> S::u32s {
        bytemuck::pod_read_unaligned(bytemuck::cast_slice(&self.0[..S::U32_LANES]))
    }
}

/// The order of the block's words in each round.
const SCHEDULE: [[usize; BLOCK_WORDS]; 7] = {
    let (mut all, mut at) = ([[0; BLOCK_WORDS]; 7], 0);
    while at < 7 * BLOCK_WORDS {
        let (round, word) = (at / BLOCK_WORDS, at % BLOCK_WORDS);
        all[round][word] = if round == 0 { word } else { all[round - 1][PERMUTATION[word]] };
        at += 1;
    }
    all
};

/// The function G of the specification.
#[inline(always)]
fn mix<S: Simd>(simd: S, state: &mut [S::u32s; 16], [a, b, c, d]: [usize; 4], x: S::u32s, y: S::u32s) {
    state[a] = simd.add_u32s(simd.add_u32s(state[a], x), state[b]);
    state[d] = rotate(simd, simd.xor_u32s(state[d], state[a]), 16);
    state[c] = simd.add_u32s(state[c], state[d]);
    state[b] = rotate(simd, simd.xor_u32s(state[b], state[c]), 12);
    state[a] = simd.add_u32s(simd.add_u32s(state[a], y), state[b]);
    state[d] = rotate(simd, simd.xor_u32s(state[d], state[a]), 8);
    state[c] = simd.add_u32s(state[c], state[d]);
    state[b] = rotate(simd, simd.xor_u32s(state[b], state[c]), 7);
}

#[inline(always)]
fn rotate<S: Simd>(simd: S, words: S::u32s, bits: u32) -> S::u32s {
    let low = simd.wrapping_dyn_shr_u32s(words, simd.splat_u32s(bits));
    simd.or_u32s(low, simd.wrapping_dyn_shl_u32s(words, simd.splat_u32s(32 - bits)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_of_any_lengths_get_the_librarys_hashes_with_each_instruction_set() {
        let bytes: Vec<u8> = (0..20_000u32).map(|at| (at * at % 251) as u8).collect();
        let around_chunks = (2..10).flat_map(|chunks| chunks * CHUNK_LEN - 1..chunks * CHUNK_LEN + 2);
        let lengths = Vec::from_iter((0..1100).map(|at| at * 7 % 1100).chain(around_chunks).chain([0, 70]));
        let inputs = Vec::from_iter(lengths.iter().map(|len| &bytes[*len..2 * len]));
        let expected = Vec::from_iter(inputs.iter().map(|input| *blake3::hash(input).as_bytes()));
        let mut sets = vec![pulp::Arch::Scalar, pulp::Arch::new()];
        #[cfg(target_arch = "x86_64")]
        sets.extend(pulp::x86::V3::try_new().map(pulp::Arch::V3));
        for arch in sets {
            for count in [1, 5, 33, inputs.len()] {
                let hashes = inputs.chunks(count).flat_map(|some| hash_all_on(arch, some.iter().copied()));
                assert!(hashes.eq(expected.iter().copied()), "{count} at a time");
            }
            assert!(hash_all_on(arch, std::iter::empty()).is_empty());
        }
    }
}
