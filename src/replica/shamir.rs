//! Shamir's secret sharing, byte by byte. It splits an operator's signature among nodes, so that no node can use it alone.

use quorate_core::base::Digest;
use quorate_core::base::hex::to_hex;

/// The share at `x`, which is not 0. `seed` must be secret, random, and used for one secret only.
pub fn share(secret: &[u8], threshold: usize, seed: &[u8; 32], x: u8) -> Vec<u8> {
    // Row k has the coefficients of x^k, one for each byte of the secret.
    let mut rows = vec![0; threshold * secret.len()];
    blake3::Hasher::new_keyed(seed).finalize_xof().fill(&mut rows);
    rows[..secret.len()].copy_from_slice(secret);
    let at = |byte| rows.chunks(secret.len()).rev().fold(0, |sum, row| multiply(sum, x) ^ row[byte]);
    (0..secret.len()).map(at).collect()
}

/// The secret, from as many shares as the threshold.
pub fn combine(points: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut secret = vec![0; points.first().map_or(0, |(_, share)| share.len())];
    for (x, share) in points {
        let others = points.iter().map(|(other, _)| *other).filter(|other| other != x);
        let weight = others.fold(1, |weight, other| multiply(weight, multiply(other, invert(other ^ x))));
        secret.iter_mut().zip(share).for_each(|(byte, part)| *byte ^= multiply(weight, *part));
    }
    secret
}

/// Identifies a share that is written in hexadecimal, without revealing it.
pub fn digest(share: &str) -> String {
    to_hex(&Digest::of(share.as_bytes()).0)
}

/// The product in GF(2^8), modulo x^8 + x^4 + x^3 + x + 1.
fn multiply(mut a: u8, b: u8) -> u8 {
    let mut product = 0;
    for bit in 0..8 {
        product ^= a * (b >> bit & 1);
        a = (a << 1) ^ (0x1b * (a >> 7));
    }
    product
}

/// a^254, which is the inverse unless `a` is 0.
fn invert(a: u8) -> u8 {
    (0..254).fold(1, |power, _| multiply(power, a))
}
