//! [`Products`]: accumulates the Gram matrix of the vectors (the dot products of all pairs), one block of coordinates at a time. A *row* is one vector's values in the current block.
//!
//! Products are summed in single precision for a few blocks, in [`LANES`] independent partial sums, and then
//! added in double precision.

use super::kernels::{self, BLOCK, LANES, Row, Rows, read};

/// Dot products are computed in tiles of `TALL` rows by `WIDE` rows, so that each loaded value is used
/// several times.
const TALL: usize = 4;
const WIDE: usize = 2;
/// The number of coordinates that are summed in single precision before the sum moves to double precision.
pub(super) const FLUSH_EVERY: usize = 8 * BLOCK;
/// Products of values below this cannot overflow a single-precision sum of `FLUSH_EVERY` terms.
const MAGNITUDE_MAX: f32 = 1e17;

#[derive(Clone, Copy)]
#[repr(align(64))]
struct Tile([[[f32; LANES]; WIDE]; TALL]);

impl Tile {
    const ZERO: Tile = Tile([[[0.0; LANES]; WIDE]; TALL]);
}

pub(super) struct Products {
    count: usize,
    /// The rows minus the center, and rows of zeros up to a multiple of `TALL`.
    centered: Vec<Row>,
    /// The tiles that cover the lower triangle: the first row and column of each, and its sums since the last flush.
    corners: Vec<(usize, usize)>,
    tiles: Vec<Tile>,
    /// The rows of this block with a value beyond `MAGNITUDE_MAX`.
    huge: Vec<usize>,
}

impl Products {
    pub fn new(count: usize) -> Products {
        let corners_of = |top: usize| (0..count.min(top + TALL)).step_by(WIDE).map(move |left| (top, left));
        let corners: Vec<_> = (0..count).step_by(TALL).flat_map(corners_of).collect();
        let (centered, tiles) =
            (vec![Row::ZERO; count.next_multiple_of(TALL)], vec![Tile::ZERO; corners.len()]);
        Products { count, centered, corners, tiles, huge: Vec::new() }
    }

    /// Adds the dot products of all pairs of rows, after subtracting `center` from each. Products that
    /// involve a row in `huge` go straight to the lower triangle of `gram`.
    ///
    /// Without a center, an offset that all vectors share would swamp their differences.
    #[inline(always)]
    pub fn add(&mut self, gram: &mut [f64], rows: Rows<'_>, center: &Row, prefetch: impl Fn(usize)) {
        self.huge.clear();
        for (index, centered) in self.centered[..self.count].iter_mut().enumerate() {
            let (row, mut largest) = (rows.get(index), 0);
            for ((centered, value), center) in centered.0.iter_mut().zip(row).zip(&center.0) {
                *centered = read(*value) - center;
                largest = largest.max(centered.abs().to_bits());
            }
            if MAGNITUDE_MAX.to_bits() < largest {
                *centered = Row::ZERO;
                self.huge.push(index);
            }
        }
        for (index, (tile, (top, left))) in self.tiles.iter_mut().zip(&self.corners).enumerate() {
            prefetch(index);
            let rows = self.centered[*top..].first_chunk().expect("the rows are padded");
            multiply(tile, rows, self.centered[*left..].first_chunk().expect("the rows are padded"));
        }
        for (rank, &i) in self.huge.iter().enumerate() {
            for j in (0..self.count).filter(|j| !self.huge[..rank].contains(j)) {
                gram[i.max(j) * self.count + i.min(j)] +=
                    kernels::wide_dot(rows.get(i), rows.get(j), center.block());
            }
        }
    }

    /// Adds the single-precision sums to the lower triangle of `gram`, and resets them.
    #[inline(always)]
    pub fn flush(&mut self, gram: &mut [f64]) {
        for (tile, (top, left)) in self.tiles.iter_mut().zip(&self.corners) {
            for (i, sums) in (*top..self.count).zip(&tile.0) {
                for (j, lanes) in (*left..=i).zip(sums) {
                    gram[i * self.count + j] += kernels::total(lanes);
                }
            }
            *tile = Tile::ZERO;
        }
    }
}

#[inline(always)]
fn multiply(tile: &mut Tile, rows: &[Row; TALL], columns: &[Row; WIDE]) {
    // The sums of half of the lanes fit the registers of AVX2.
    const HALF: usize = LANES / 2;
    for half in 0..2 {
        let get = |i: usize, j: usize| tile.0[i][j].as_chunks::<HALF>().0[half];
        let (mut a0, mut a1, mut b0, mut b1) = (get(0, 0), get(0, 1), get(1, 0), get(1, 1));
        let (mut c0, mut c1, mut d0, mut d1) = (get(2, 0), get(2, 1), get(3, 0), get(3, 1));
        for at in 0..BLOCK / LANES {
            let lanes = |row: &Row| row.0.as_chunks::<HALF>().0[2 * at + half];
            let (left, right) = (lanes(&columns[0]), lanes(&columns[1]));
            let (a, b, c, d) = (lanes(&rows[0]), lanes(&rows[1]), lanes(&rows[2]), lanes(&rows[3]));
            (a0, a1) = (kernels::fused(a, left, a0), kernels::fused(a, right, a1));
            (b0, b1) = (kernels::fused(b, left, b0), kernels::fused(b, right, b1));
            (c0, c1) = (kernels::fused(c, left, c0), kernels::fused(c, right, c1));
            (d0, d1) = (kernels::fused(d, left, d0), kernels::fused(d, right, d1));
        }

        for (lanes, sums) in tile.0.as_flattened_mut().iter_mut().zip([a0, a1, b0, b1, c0, c1, d0, d1]) {
            lanes.as_chunks_mut::<HALF>().0[half] = sums;
        }
    }
}
