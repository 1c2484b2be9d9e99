//! [`Vector`]: decodes the vector of a document or a query, and computes exact distances.

use super::schema::VectorOptions;
use quorate_learn::distance::{Kernel, Metric, normalize, truncate};
use rustc_apfloat::ieee::{BFloat, Half, Single};
use rustc_apfloat::{Float, FloatConvert};

/// The type of a vector's values in hashes and query parameters, which are little endian.
#[derive(Clone, Copy)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

pub(super) const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::Bfloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

/// A vector in the form in which it is compared.
#[derive(Default)]
pub(crate) struct Vector {
    pub singles: Vec<f32>,
    /// Empty unless the field has `is_double` set, in which case these values are compared instead of
    /// `singles`.
    pub doubles: Box<[f64]>,
}

impl Vector {
    pub fn to_doubles(&self) -> Vec<f64> {
        if self.doubles.is_empty() {
            self.singles.iter().map(|value| f64::from(*value)).collect()
        } else {
            self.doubles.to_vec()
        }
    }
}

impl VectorOptions {
    pub fn distance(&self, query: &Vector, stored: &Vector) -> f64 {
        if self.is_double {
            return double_distance(self.metric.1, &query.doubles, &stored.doubles);
        }
        Kernel::new(self.metric.1).distance(&query.singles, &stored.singles).into()
    }

    pub fn decode(&self, bytes: &[u8]) -> Result<Vector, String> {
        self.accept(match self.element.1 {
            Element::Float32 => self.convert(bytes, f32::from_le_bytes),
            Element::Float64 if self.is_double => {
                return self.accept_doubles(self.convert(bytes, f64::from_le_bytes)?);
            }
            Element::Float64 => self.convert(bytes, |bytes| f64::from_le_bytes(bytes) as f32),
            Element::Float16 => self.convert(bytes, |bytes| from_half(u16::from_le_bytes(bytes))),
            Element::Bfloat16 => self.convert(bytes, |[low, high]| f32::from_le_bytes([0, 0, low, high])),
            Element::Int8 => self.convert(bytes, |[byte]| f32::from(byte as i8)),
            Element::Uint8 => self.convert(bytes, |[byte]| f32::from(byte)),
        }?)
    }

    fn convert<T, const N: usize>(
        &self,
        bytes: &[u8],
        read: impl Fn([u8; N]) -> T,
    ) -> Result<Vec<T>, String> {
        let (len, count, element) = (bytes.len(), self.dimensions, self.element.0);
        if len != N * count {
            return Err(format!(
                "the vector has {len} bytes, but {count} values of {element} have {}",
                N * count
            ));
        }
        Ok(bytes.as_chunks().0.iter().map(|value| read(*value)).collect())
    }

    /// A number of a JSON array as a value of the field's type.
    pub fn element_of(&self, number: f64) -> Result<f32, String> {
        match self.element.1 {
            Element::Float32 | Element::Float64 => Ok(number as f32),
            Element::Float16 => Ok(from_half(narrow::<Half>(number as f32))),
            Element::Bfloat16 => Ok(f32::from_bits(u32::from(narrow::<BFloat>(number as f32)) << 16)),
            Element::Int8 if f64::from(number as i8) == number => Ok(number as f32),
            Element::Uint8 if f64::from(number as u8) == number => Ok(number as f32),
            Element::Int8 | Element::Uint8 => Err(format!("{number:?} is not a value of {}", self.element.0)),
        }
    }

    /// Checks a vector, and brings it into the form in which it is compared.
    pub fn accept(&self, mut vector: Vec<f32>) -> Result<Vector, String> {
        if vector.len() != self.dimensions {
            return Err(format!("the vector has {} values, but DIM is {}", vector.len(), self.dimensions));
        }
        if !vector.iter().all(|value| value.is_finite()) {
            return Err("the vector has a value that is NaN or beyond the range of FLOAT32".into());
        }
        if self.metric.1 == Metric::Cosine {
            normalize(&mut vector);
        }
        if self.is_fixed_point {
            truncate(&mut vector);
        }
        Ok(Vector { singles: vector, ..Vector::default() })
    }

    pub fn accept_doubles(&self, mut values: Vec<f64>) -> Result<Vector, String> {
        if !values.iter().all(|value| value.is_finite()) {
            return Err("the vector has a value that is NaN or infinite".into());
        }
        if self.metric.1 == Metric::Cosine {
            let length = sum(&values, &values, |a, b| a * b).sqrt();
            if 0.0 < length {
                values.iter_mut().for_each(|value| *value /= length);
            }
        }
        let singles = values.iter().map(|value| (*value as f32).clamp(f32::MIN, f32::MAX)).collect();
        Ok(Vector { doubles: values.into(), ..self.accept(singles)? })
    }
}

/// Like `Kernel::distance`, in double precision.
fn double_distance(metric: Metric, a: &[f64], b: &[f64]) -> f64 {
    let distance = match metric {
        Metric::L2 => sum(a, b, |a, b| (a - b) * (a - b)),
        Metric::InnerProduct => 1.0 - sum(a, b, |a, b| a * b),
        Metric::Cosine => (1.0 - sum(a, b, |a, b| a * b)).clamp(0.0, 2.0),
    };
    if distance.is_nan() { f64::INFINITY } else { distance }
}

/// The order of the additions is fixed, so every processor gives the same bits.
fn sum(a: &[f64], b: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<8>(), b.as_chunks::<8>());
    let lanes = a
        .iter()
        .zip(b)
        .fold([0.0; 8], |sums, (a, b)| std::array::from_fn(|at| sums[at] + term(a[at], b[at])));
    lanes.into_iter().chain(a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b))).sum()
}

/// The bits of `number` after rounding to the 16-bit float type `T`.
fn narrow<T: Float>(number: f32) -> u16
where
    Single: FloatConvert<T>,
{
    let narrowed: T = Single::from_bits(number.to_bits().into()).convert(&mut false).value;
    narrowed.to_bits() as u16
}

fn from_half(bits: u16) -> f32 {
    let (sign, rest) = (u32::from(bits & 0x8000) << 16, u32::from(bits & 0x7fff));
    // Multiplying by 2^112 corrects the exponent's bias, also for subnormal values.
    let bias = f32::from_bits((127 + 112) << 23);
    if 0x7c00 <= rest { f32::NAN } else { f32::from_bits(sign | (rest << 13)) * bias }
}
