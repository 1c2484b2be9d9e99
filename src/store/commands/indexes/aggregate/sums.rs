//! [`Sums`]: the sum and the standard deviation of numbers, computed without rounding until the end.
//!
//! Floating-point addition depends on the order of its terms, and replicas and partitions meet the matches in
//! different orders. An exact sum does not, and a term can be taken out of it again.

use bytes::{Buf, BufMut};

/// No digit of a sum of squares lies further from the binary point.
const PLACE_MAX: i32 = 40;

/// A fixed-point number whose digits have 64 bits. Carries stay in the upper halves until the number is read.
#[derive(Default)]
struct Exact {
    /// The digit at index `i` is worth 2^(64 × (`lowest` + `i`)).
    lowest: i32,
    digits: Vec<i128>,
}

impl Exact {
    fn add_digit(&mut self, place: i32, digit: u64, sign: i64) {
        if digit == 0 {
            return;
        }
        if self.digits.is_empty() {
            self.lowest = place;
        } else if place < self.lowest {
            self.digits.splice(..0, (place..self.lowest).map(|_| 0));
            self.lowest = place;
        }
        let at = (place - self.lowest) as usize;
        if self.digits.len() <= at {
            self.digits.resize(at + 1, 0);
        }
        self.digits[at] += i128::from(sign) * i128::from(digit);
    }

    /// Adds `sign` × `magnitude` × 2^`exponent`.
    fn add(&mut self, magnitude: u128, exponent: i32, sign: i64) {
        let (place, shift) = (exponent >> 6, (exponent & 63) as u32);
        let low = magnitude << shift;
        self.add_digit(place, low as u64, sign);
        self.add_digit(place + 1, (low >> 64) as u64, sign);
        self.add_digit(place + 2, magnitude.unbounded_shr(128 - shift) as u64, sign);
    }

    /// The sign, and the places and values of the magnitude's digits that are not zero, from the lowest.
    fn normalized(&self) -> (i64, Vec<(i32, u64)>) {
        let sign = if self.digits.iter().fold(0, |carry, digit| (carry + digit) >> 64) < 0 { -1 } else { 1 };
        let mut carry = 0;
        let carried = self.digits.iter().chain([&0]).map(|digit| {
            let value = i128::from(sign) * digit + carry;
            carry = value >> 64;
            value as u64
        });
        (sign, (self.lowest..).zip(carried).filter(|(_, digit)| *digit != 0).collect())
    }

    /// The nearest value with 53 bits, as a factor and an even power of two.
    fn rounded(&self) -> (f64, i32) {
        let (sign, digits) = self.normalized();
        let Some(&(top, _)) = digits.last() else { return (0.0, 0) };
        // The digits below the top two only decide a tie, for which one bit is enough.
        let bits = digits.iter().fold(0, |bits, &(place, digit)| match top - place {
            0 => bits | u128::from(digit) << 64,
            1 => bits | u128::from(digit),
            _ => bits | 1,
        });
        (sign as f64 * bits as f64, 64 * (top - 1))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (sign, digits) = self.normalized();
        out.put_i8(sign as i8 * digits.len() as i8);
        for (place, digit) in digits {
            out.put_i8(place as i8);
            out.put_u64_le(digit);
        }
    }

    fn merge(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let count = bytes.try_get_i8().ok()?;
        for _ in 0..count.unsigned_abs() {
            let place = Some(i32::from(bytes.try_get_i8().ok()?)).filter(|it| it.abs() <= PLACE_MAX)?;
            self.add_digit(place, bytes.try_get_u64_le().ok()?, count.signum().into());
        }
        Some(())
    }
}

#[derive(Default)]
pub(super) struct Sums {
    /// How many terms are finite, +inf, -inf and NaN.
    counts: [u32; 4],
    sum: Exact,
    squares: Exact,
}

impl Sums {
    /// Adds a term (`sign` 1) or takes it out (-1). Only `deviation` needs `with_square`.
    pub fn add(&mut self, number: f64, with_square: bool, sign: i64) {
        let kind = match number {
            f64::INFINITY => 1,
            f64::NEG_INFINITY => 2,
            _ if number.is_nan() => 3,
            _ => 0,
        };
        self.counts[kind] = self.counts[kind].wrapping_add_signed(sign as i32);
        if kind != 0 {
            return;
        }
        let (biased, fraction) =
            ((number.to_bits() >> 52 & 0x7ff) as i32, number.to_bits() & ((1 << 52) - 1));
        let (mantissa, exponent) =
            (u128::from(fraction | u64::from(biased != 0) << 52), biased.max(1) - 1075);
        self.sum.add(mantissa, exponent, if number < 0.0 { -sign } else { sign });
        if with_square {
            self.squares.add(mantissa * mantissa, 2 * exponent, sign);
        }
    }

    /// The bytes on the heap. They never shrink, and do not depend on the order of the terms.
    pub fn bytes(&self) -> usize {
        32 * (self.sum.digits.len() + self.squares.digits.len())
    }

    pub fn count(&self) -> f64 {
        self.counts.iter().copied().map(f64::from).sum()
    }

    /// NaN if there are no terms.
    pub fn sum(&self) -> f64 {
        match self.counts {
            [(1..), 0, 0, 0] => {
                let (factor, exponent) = self.sum.rounded();
                libm::scalbn(factor, exponent)
            }
            [_, (1..), 0, 0] => f64::INFINITY,
            [_, 0, (1..), 0] => f64::NEG_INFINITY,
            _ => f64::NAN,
        }
    }

    /// The deviation of a sample: the root of (n Σx² - (Σx)²) / (n (n - 1)).
    pub fn deviation(&self) -> f64 {
        let [count, 0, 0, 0] = self.counts else { return f64::NAN };
        let (mut spread, (_, sum)) = (Exact::default(), self.sum.normalized());
        for (place, digit) in self.squares.normalized().1 {
            spread.add(u128::from(digit) * u128::from(count), 64 * place, 1);
        }
        for (a, b) in sum.iter().flat_map(|a| sum.iter().map(move |b| (a, b))) {
            spread.add(u128::from(a.1) * u128::from(b.1), 64 * (a.0 + b.0), -1);
        }
        let ((factor, exponent), count) = (spread.rounded(), f64::from(count));
        libm::scalbn((factor / (count * (count - 1.0)).max(1.0)).sqrt(), exponent / 2)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.counts.iter().for_each(|count| out.put_u32_le(*count));
        self.sum.encode(out);
        self.squares.encode(out);
    }

    /// Adds the terms that `encode` has written.
    pub fn merge(&mut self, bytes: &mut &[u8]) -> Option<()> {
        for count in &mut self.counts {
            *count = count.checked_add(bytes.try_get_u32_le().ok()?)?;
        }
        self.sum.merge(bytes)?;
        self.squares.merge(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Prng;

    fn of(numbers: &[f64]) -> Sums {
        let mut sums = Sums::default();
        numbers.iter().for_each(|number| sums.add(*number, true, 1));
        sums
    }

    #[test]
    fn two_terms_give_the_sum_of_the_processor_whatever_was_added_and_taken_out() {
        let prng = &mut Prng::from_seed(1);
        for _ in 0..3000 {
            let (a, other) = (prng.next_u64(), f64::from_bits(prng.next_u64()));
            let [a, b] = [a, a ^ prng.next_u64() >> prng.below(12)].map(f64::from_bits);
            let (mut sums, mut encoded) = (of(&[other, a]), Vec::new());
            sums.add(other, true, -1);
            of(&[b]).encode(&mut encoded);
            sums.merge(&mut &encoded[..]).unwrap();
            assert!(sums.sum() == a + b || sums.sum().is_nan() && (a + b).is_nan(), "{a:e} + {b:e}");
        }
    }

    #[test]
    fn nothing_is_lost_to_cancellation_or_overflow() {
        assert_eq!(of(&[1e308, 1e308, 5e-324, -1e308, -1e308]).sum(), 5e-324);
        assert_eq!(of(&[1e15 + 1.0, 1e15 + 2.0, 1e15 + 3.0]).deviation(), 1.0);
        assert_eq!(of(&[-(2f64.powi(1000)), 0.0, 2f64.powi(1000)]).deviation(), 2f64.powi(1000));
        assert_eq!([of(&[]).deviation(), of(&[0.1]).deviation(), of(&[0.1; 7]).deviation()], [0.0; 3]);
        assert!(of(&[f64::INFINITY, f64::NEG_INFINITY]).sum().is_nan());
    }
}
