//! [`Keys`] draws the numbers of keys. Their *skew* is the exponent of a Zipf distribution, and 0 is uniform.

use crate::plan::{SKEW_MAX, YCSB_SKEW};
use quorate_core::base::Prng;
use rand_core::{Infallible, TryRng};
use rand_distr::{Distribution, Zipf};

/// A prime above any number of keys, so that multiplying by it permutes them.
const SCATTER: u128 = 0x9e37_79b9_7f4a_7c55;

pub(crate) struct Keys {
    count: u64,
    /// `None` if all keys are equally likely.
    ranks: Option<Zipf<f64>>,
}

struct Source<'a>(&'a mut Prng);

impl TryRng for Source<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.next_u64() as u32)
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        rand_core::utils::fill_bytes_via_next_word(bytes, || self.try_next_u64())
    }
}

pub(crate) fn parse_skew(text: &str) -> Result<f64, String> {
    let skew = text.trim().parse().ok().filter(|skew| (0.0..=SKEW_MAX).contains(skew));
    skew.ok_or_else(|| {
        format!("the skew is {text}; write a number from 0 (uniform) to {SKEW_MAX}, such as {YCSB_SKEW}")
    })
}

impl Keys {
    pub fn new(count: u64, skew: f64) -> Keys {
        let ranks = (0.0 < skew).then(|| Zipf::new(count as f64, skew).expect("plans are checked"));
        Keys { count, ranks }
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Draws a key. Popular keys are not adjacent.
    #[inline]
    pub fn draw(&self, random: &mut Prng) -> u64 {
        match self.ranks {
            None => random.below(self.count),
            Some(_) => (u128::from(self.rank(random)) * SCATTER % u128::from(self.count)) as u64,
        }
    }

    /// Draws a key's rank by popularity, from 0.
    pub fn rank(&self, random: &mut Prng) -> u64 {
        match self.ranks {
            None => random.below(self.count),
            Some(ranks) => (ranks.sample(&mut Source(random)) as u64).clamp(1, self.count) - 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_gets_the_share_of_its_rank() {
        for skew in [0.0, 0.3, 1.0, 1.5] {
            let (keys, mut random, mut counts) = (Keys::new(10, skew), Prng::from_seed(1), [0; 10]);
            (0..50_000).for_each(|_| counts[keys.draw(&mut random) as usize] += 1);
            counts.sort_unstable();
            let sum: f64 = (1..=10).map(|rank| f64::from(rank).powf(-skew)).sum();
            for (count, rank) in counts.into_iter().rev().zip(1..) {
                let expected = 50_000.0 * f64::from(rank).powf(-skew) / sum;
                assert!((f64::from(count) / expected - 1.0).abs() < 0.1, "{skew}: {counts:?}");
            }
        }
    }
}
