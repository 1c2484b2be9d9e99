//! The arithmetic of `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis on x86-64 adds 80-bit `long double`s and prints 17 decimals, which is why `0.1 + 0.2` gives `0.3`. This module does the same in
//! software, so replicas on different processors store the same bytes.

use crate::error::CommandError;
use quorate_resp::batch::FLOAT_BYTES_MAX;
use rustc_apfloat::ieee::{Double, X87DoubleExtended};
use rustc_apfloat::{Float as _, FloatConvert as _, Round};
use std::fmt::Write;

/// A number that is not NaN.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Float(X87DoubleExtended);

const DECIMALS: usize = 17;
/// An exponent beyond this is out of range whatever digits precede it.
const EXPONENT_MAX: i32 = 40_000;
/// Significant decimal digits that are read exactly. Near a rounding tie, thousands of digits take the library many milliseconds.
const SIGNIFICANT_MAX: usize = 128;

impl Float {
    pub const ZERO: Float = Float(X87DoubleExtended::ZERO);

    /// Accepts what C's `strtold` reads completely and in range, except NaN and leading spaces.
    pub fn parse(text: &[u8]) -> Option<Float> {
        let text = std::str::from_utf8((text.len() < FLOAT_BYTES_MAX).then_some(text)?).ok()?;
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
        let magnitude = match unsigned.as_str() {
            "inf" | "infinity" => X87DoubleExtended::INFINITY,
            finite => parse_finite(finite)?,
        };
        Some(Float(if text.starts_with('-') { -magnitude } else { magnitude }))
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// The nearest double.
    pub fn to_f64(self) -> f64 {
        let double: Double = self.0.convert(&mut false).value;
        f64::from_bits(double.to_bits() as u64)
    }

    /// Returns the sum as text.
    pub fn sum(self, other: Float) -> Result<String, CommandError> {
        let sum = (self.0 + other.0).value;
        if sum.is_finite() { Ok(format(sum)) } else { Err(CommandError::FloatOverflow) }
    }
}

/// Checks the syntax here, so that the library sees only well-formed numbers with a bounded exponent.
fn parse_finite(text: &str) -> Option<X87DoubleExtended> {
    let (prefix, radix, marker) = if text.starts_with("0x") { ("0x", 16, 'p') } else { ("", 10, 'e') };
    let text = &text[prefix.len()..];
    let (digits, exponent) = text.split_once(marker).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let all = || whole.chars().chain(fraction.chars());
    let power = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    let is_power = !power.is_empty() && power.bytes().all(|byte| byte.is_ascii_digit());
    if !is_power || all().next().is_none() || !all().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    if all().all(|digit| digit == '0') {
        return Some(X87DoubleExtended::ZERO);
    }
    let exponent = exponent.parse::<i32>().ok().filter(|e| (-EXPONENT_MAX..=EXPONENT_MAX).contains(e))?;
    let normal = if radix == 10 {
        shortened(whole, fraction, exponent)
    } else {
        format!("{prefix}0{whole}.{fraction}0{marker}{exponent}")
    };
    let value = X87DoubleExtended::from_str_r(&normal, Round::NearestTiesToEven).ok()?.value;
    (value.is_finite() && !value.is_zero()).then_some(value)
}

/// Shortens a decimal number to at most `SIGNIFICANT_MAX` digits. One sticky digit stands for all dropped
/// ones, so that a value above a rounding tie stays above it.
fn shortened(whole: &str, fraction: &str, exponent: i32) -> String {
    let all = [whole, fraction].concat();
    let digits = all.trim_start_matches('0');
    let exponent = exponent + digits.len() as i32 - fraction.len() as i32;
    let (kept, rest) = digits.split_at(digits.len().min(SIGNIFICANT_MAX));
    let sticky = if rest.bytes().all(|digit| digit == b'0') { "" } else { "1" };
    format!("0.{kept}{sticky}e{exponent}")
}

/// Whether `text` looks like a number with many digits or a large exponent. Reading it or printing a sum with it can take a millisecond.
pub(crate) fn is_slow(text: &[u8]) -> bool {
    let is_hex = text.iter().take(3).any(|byte| matches!(byte, b'x' | b'X'));
    let fits = |byte: &u8| match byte.to_ascii_lowercase() {
        b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' => true,
        b'a'..=b'f' | b'x' | b'p' => is_hex,
        _ => false,
    };
    if FLOAT_BYTES_MAX <= text.len() || !text.iter().all(fits) {
        return false;
    }
    let exponent = text.iter().skip_while(|byte| !matches!(byte, b'e' | b'E' | b'p' | b'P'));
    SIGNIFICANT_MAX < text.len() || 2 < exponent.filter(|byte| byte.is_ascii_digit()).count()
}

/// C's `%.17Lf` without trailing zeros and without a negative zero.
fn format(value: X87DoubleExtended) -> String {
    let bits = value.to_bits();
    // The value is `significand * 2^exponent`.
    let (significand, exponent) = (bits as u64, ((bits >> 64) as i32 & 0x7FFF) - 16_383 - 63);
    let digits = match u32::try_from(exponent) {
        Ok(exponent) => whole_number(significand, exponent),
        Err(_) => fraction(significand, exponent.unsigned_abs()),
    };
    if value.is_negative() && digits != "0" { format!("-{digits}") } else { digits }
}

/// `significand * 2^exponent` in decimal.
fn whole_number(significand: u64, mut exponent: u32) -> String {
    const BASE: u128 = 10u128.pow(19);
    // Least significant first.
    let mut limbs = Vec::new();
    let mut carry = u128::from(significand);
    loop {
        while 0 < carry {
            limbs.push(carry % BASE);
            carry /= BASE;
        }
        if exponent == 0 {
            break;
        }
        let shift = exponent.min(60);
        exponent -= shift;
        for limb in &mut limbs {
            let shifted = (*limb << shift) + carry;
            (*limb, carry) = (shifted % BASE, shifted / BASE);
        }
    }
    let mut text = limbs.pop().unwrap_or(0).to_string();
    for limb in limbs.iter().rev() {
        write!(text, "{limb:019}").expect("writing to a string cannot fail");
    }
    text
}

/// `significand / 2^shift` in decimal, rounded half to even. `shift` is at least 1.
fn fraction(significand: u64, shift: u32) -> String {
    const SCALE: u128 = 10u128.pow(DECIMALS as u32);
    // The product is below 2^121, so any larger shift rounds to zero too.
    let (scaled, shift) = (u128::from(significand) * SCALE, shift.min(127));
    let (floor, rest, half) = (scaled >> shift, scaled & ((1 << shift) - 1), 1 << (shift - 1));
    let rounded = floor + u128::from(half < rest || (rest == half && floor % 2 == 1));
    let text = format!("{}.{:0DECIMALS$}", rounded / SCALE, rounded % SCALE);
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_longest_result_fits_its_bound_and_can_be_read_again() {
        let lowest = format(-X87DoubleExtended::largest());
        assert!(lowest.starts_with("-118973149535723176502") && lowest.len() < FLOAT_BYTES_MAX);
        assert_eq!(Float::parse(lowest.as_bytes()).unwrap().sum(Float::ZERO), Ok(lowest));
    }

    #[test]
    fn a_long_number_is_shortened_and_stays_on_its_side_of_a_tie() {
        let bits = |text: String| Float::parse(text.as_bytes()).unwrap().0.to_bits();
        // Halfway between 1 and the next number.
        let (tie, zeros) =
            ("0000000000000000000542101086242752217003726400434970855712890625", "0".repeat(4900));
        assert!(shortened("1", &format!("{tie}{zeros}1"), 0).len() < SIGNIFICANT_MAX + 10);
        let one = bits("1".into());
        assert_eq!(bits(format!("1.{tie}{zeros}1")), one + 1);
        assert_eq!(bits(format!("1.{tie}{zeros}")), one);
        assert_eq!(bits(format!("1.{}4{}", &tie[..tie.len() - 1], "9".repeat(4900))), one);
        assert_eq!([format!("0.{zeros}1e4901"), format!("1{zeros}e-4900")].map(bits), [one; 2]);
    }

    #[test]
    fn only_long_numbers_and_large_exponents_are_slow() {
        for text in ["1e4900", "-1E-4900", "0x1p16000", "+0XAP999", &"9".repeat(200)] {
            assert!(is_slow(text.as_bytes()), "{text}");
        }
        for text in ["", "0.1", "1.5e-07", "inf", "price123", &"word ".repeat(200)] {
            assert!(!is_slow(text.as_bytes()), "{text}");
        }
    }

    proptest! {
        #[test]
        fn shortening_keeps_the_value(text in "[0-9]{0,150}[1-9][.][0-9]{1,150}e-?[0-9]{1,2}") {
            let exact = X87DoubleExtended::from_str_r(&text, Round::NearestTiesToEven).unwrap().value;
            prop_assert_eq!(Float::parse(text.as_bytes()).unwrap().0.to_bits(), exact.to_bits());
        }

        #[test]
        fn no_text_causes_a_panic(text in "[-+]?(0x)?[0-9af]{0,30}[.]?[0-9]{0,30}[epx]?[-+]?[0-9]{0,6}") {
            if let Some(number) = Float::parse(text.as_bytes()) {
                prop_assert!(number.sum(Float::ZERO).is_ok_and(|sum| sum.len() < FLOAT_BYTES_MAX));
            }
        }
    }
}
