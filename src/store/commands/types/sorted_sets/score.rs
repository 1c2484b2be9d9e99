//! Scores: how they are read, stored and ordered. IEEE 754 defines sums and products of doubles exactly, so replicas agree on them.

use crate::commands::types::floats::Float;
use crate::error::CommandError;

const SIGN: u64 = 1 << 63;

/// A score in an argument. As in Redis, a number that overflows or underflows is an error.
pub(crate) fn parse(text: &[u8]) -> Result<f64, CommandError> {
    let score = parse_any(text).ok_or(CommandError::NotFloat)?;
    let mantissa = || text.iter().take_while(|byte| !matches!(**byte, b'e' | b'E' | b'p' | b'P'));
    let is_out_of_range =
        (score.is_infinite() || score == 0.0) && mantissa().any(|byte| matches!(*byte, b'1'..=b'9'));
    if is_out_of_range { Err(CommandError::NotFloat) } else { Ok(score) }
}

/// The bound of a range. Redis reads it more leniently than a score.
pub(super) fn parse_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_any(text.trim_ascii_start()) }
}

fn parse_any(text: &[u8]) -> Option<f64> {
    let decimal = std::str::from_utf8(text).ok()?.parse::<f64>().ok();
    let is_hexadecimal = || text.iter().take(3).any(|byte| byte.eq_ignore_ascii_case(&b'x'));
    let hexadecimal = || is_hexadecimal().then(|| Float::parse(text)).flatten().map(Float::to_f64);
    decimal.or_else(hexadecimal).filter(|score| !score.is_nan())
}

/// Maps a score to an integer that sorts in the same order. `0.0` and `-0.0` map to the same integer.
pub(crate) fn order(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) fn of_order(order: u64) -> f64 {
    f64::from_bits(if order & SIGN == 0 { !order } else { order & !SIGN })
}

pub(super) fn encode(score: f64) -> [u8; 8] {
    (score + 0.0).to_le_bytes()
}

pub(crate) fn decode(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_sort_as_scores_do() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.0, -5e-324, 0.0, 5e-324, 0.5, f64::MAX, f64::INFINITY];
        assert!(scores.map(order).is_sorted_by(|a, b| a < b));
        assert_eq!(scores.map(order).map(of_order), scores);
        assert_eq!(order(-0.0), order(0.0));
    }

    #[test]
    fn scores_are_what_strtod_reads_in_range() {
        for (text, score) in [("+inf", f64::INFINITY), ("0e9", 0.0), (".5", 0.5), ("-0x1.8p1", -3.0)] {
            assert_eq!(parse(text.as_bytes()), Ok(score), "{text}");
        }
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "(1", "0x"] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
