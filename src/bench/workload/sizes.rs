//! [`Sizes`]: the distribution of the sizes of values, as a workload file gives it.

use super::script::{number, word};
use crate::plan::VALUE_BYTES_MAX;
use quorate_core::base::Prng;
use quorate_runtime::config::units;
use std::ops::RangeInclusive;
use toml::Value;

const WEIGHT_MAX: u64 = 1_000_000;

/// Ranges of bytes with their weights. All sizes of a range are equally likely.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sizes(Vec<(RangeInclusive<u64>, u64)>);

/// Draws an index with a probability in proportion to its weight.
pub(super) fn draw_weighted(weights: impl Iterator<Item = u64> + Clone, random: &mut Prng) -> usize {
    let mut left = random.below(weights.clone().sum());
    weights.take_while(|weight| left.checked_sub(*weight).map(|rest| left = rest).is_some()).count()
}

fn range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (least, most) = text.split_once("..").unwrap_or((text, text));
    let bytes = |text: &str| units::parse_size(text.trim()).filter(|bytes| *bytes <= VALUE_BYTES_MAX as u64);
    let range = bytes(least).zip(bytes(most)).map(|(least, most)| least..=most).filter(|it| !it.is_empty());
    range.ok_or_else(|| {
        let most = units::show_size(VALUE_BYTES_MAX as u64);
        format!("value_bytes has {text:?}; write a size up to {most} such as \"1KiB\", or a range such as \"100..4KiB\"")
    })
}

impl Sizes {
    pub fn exactly(bytes: usize) -> Sizes {
        Sizes(vec![(bytes as u64..=bytes as u64, 1)])
    }

    /// Reads a size, a range, or a table of those with their weights.
    pub fn parse(value: &Value) -> Result<Sizes, String> {
        let Some(table) = value.as_table().filter(|table| !table.is_empty()) else {
            return Ok(Sizes(vec![(range(&word(value))?, 1)]));
        };
        let weight = |key| {
            number(table, key, 1, WEIGHT_MAX).map_err(|why| format!("in value_bytes, the weight of {why}"))
        };
        table.keys().map(|key| Ok((range(key)?, weight(key)?))).collect::<Result<_, _>>().map(Sizes)
    }

    pub fn draw(&self, random: &mut Prng) -> usize {
        let range = &self.0[draw_weighted(self.0.iter().map(|(_, weight)| *weight), random)].0;
        (range.start() + random.below(range.end() - range.start() + 1)) as usize
    }

    pub fn largest(&self) -> usize {
        self.0.iter().map(|(range, _)| *range.end()).max().unwrap_or(0) as usize
    }

    pub fn mean(&self) -> f64 {
        let sum: f64 =
            self.0.iter().map(|(it, weight)| (it.start() + it.end()) as f64 / 2.0 * *weight as f64).sum();
        sum / self.0.iter().map(|(_, weight)| *weight).sum::<u64>() as f64
    }

    pub fn varies(&self) -> bool {
        self.0.iter().any(|(range, _)| *range.start() != self.largest() as u64)
    }
}
