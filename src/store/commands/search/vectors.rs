//! [`Vectors`]: the vectors of one field, and which of them are in the field's HNSW graph.
//!
//! A changed vector is *pending* until a background step moves it into the graph. A search compares all pending vectors itself, so it sees
//! every write. The nodes of removed vectors are skipped, and a graph with too many of them is emptied and built again.
//!
//! The graph of a field that `is_fixed_point` chooses its candidates by the upper 16 bits of each value; the reported distances are exact.
//! Vectors with a value beyond ±1e15, and zero vectors under `COSINE`, are always compared directly.

use super::containment::contain;
use super::graph::{self, Graph};
use super::rows::Rows;
use super::schema::VectorOptions;
use quorate_learn::distance::{Kernel, Metric, normalize, truncate};
use rustc_apfloat::ieee::{BFloat, Half, Single};
use rustc_apfloat::{Float, FloatConvert};
use std::cell::Cell;

/// Below this many vectors an exact search is as fast as a graph.
pub(super) const GRAPH_VECTORS_MIN: usize = 1024;
/// A step moves about this many values out of a graph.
const EMPTIED_VALUES_PER_STEP: usize = 64 << 10;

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
    /// Empty unless the field `is_double`. Then only the graph reads `singles`.
    pub doubles: Box<[f64]>,
}

impl VectorOptions {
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

/// Like `Kernel::distance`. It is not inlined, to keep the loop over other vectors small.
#[inline(never)]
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

/// Invariant: a vector is in only one of `pending`, `outliers` and `graph`.
pub(crate) struct Vectors {
    pub options: VectorOptions,
    kernel: Kernel,
    /// Without a graph, all vectors stay here.
    pending: Rows,
    /// Those that do not fit a graph.
    outliers: Rows,
    graph: Option<Graph>,
    /// Set while the graph is being emptied: it has no slot below this.
    emptied: Option<u32>,
    /// By slot, if the field `is_double`. Empty for a slot without a vector.
    doubles: Vec<Box<[f64]>>,
    /// The library has failed. The field is searched exactly from then on.
    pub has_failed: Cell<bool>,
}

impl Vectors {
    pub fn new(options: VectorOptions) -> Vectors {
        Vectors {
            options,
            kernel: Kernel::new(options.metric.1),
            pending: Rows::new(options.dimensions),
            outliers: Rows::new(options.dimensions),
            graph: None,
            emptied: None,
            doubles: Vec::new(),
            has_failed: Cell::new(false),
        }
    }

    /// Of the values.
    pub fn bytes(&self) -> usize {
        let vectors = self.outside_graph() + self.graph.as_ref().map_or(0, Graph::nodes);
        vectors * self.options.dimensions * if self.options.is_double { 12 } else { 4 }
    }

    fn outside_graph(&self) -> usize {
        self.pending.slots().len() + self.outliers.slots().len()
    }

    #[inline]
    fn read<T>(&self, slot: u32, read: impl FnOnce(&[f32]) -> T) -> Option<T> {
        match self.pending.get(slot).or_else(|| self.outliers.get(slot)) {
            Some(vector) => Some(read(vector)),
            None => self.graph.as_ref()?.read(slot, read),
        }
    }

    #[inline]
    pub fn distance(&self, slot: u32, query: &Vector) -> Option<f64> {
        if self.options.is_double {
            let doubles = self.doubles.get(slot as usize).filter(|doubles| !doubles.is_empty())?;
            return Some(double_distance(self.options.metric.1, &query.doubles, doubles));
        }
        self.read(slot, |singles| self.kernel.distance(&query.singles, singles).into())
    }

    pub fn set(&mut self, slot: u32, vector: Option<Vector>) {
        let Vector { singles, doubles } = vector.unwrap_or_default();
        if self.options.is_double {
            self.doubles.resize_with(self.doubles.len().max(slot as usize + 1), Box::default);
            self.doubles[slot as usize] = doubles;
        }
        match self.read(slot, |old| old == singles) {
            Some(true) => return,
            Some(false) => {
                self.pending.remove(slot);
                self.outliers.remove(slot);
                self.graph.iter_mut().for_each(|graph| graph.remove(slot));
            }
            None => {}
        }
        if !singles.is_empty() {
            let is_outlier = self.options.has_graph() && !graph::fits(&singles);
            (if is_outlier { &mut self.outliers } else { &mut self.pending }).insert(slot, &singles);
        }
    }

    /// Takes the graph away once it has been emptied.
    pub fn take_stale_graph(&mut self) -> Option<Graph> {
        let graph = self.graph.take_if(|graph| self.emptied.is_some() && graph.len() == 0)?;
        self.emptied = None;
        Some(graph)
    }

    /// Adds one pending vector to the graph, or takes some out of a stale one. Returns false if there is nothing to do.
    pub fn grow_graph(&mut self) -> bool {
        let count = self.pending.slots().len() + self.graph.as_ref().map_or(0, Graph::len);
        if let Some(graph) = &mut self.graph
            && (self.emptied.is_some() || self.has_failed.get() || 2 * count < graph.nodes())
        {
            let first = self.emptied.unwrap_or(0);
            let end = first + (EMPTIED_VALUES_PER_STEP / self.options.dimensions.max(64)) as u32;
            for slot in first..end {
                if graph.read(slot, |vector| self.pending.insert(slot, vector)).is_some() {
                    graph.remove(slot);
                }
            }
            self.emptied = Some(end);
            return true;
        }
        let may_grow = self.options.has_graph() && !self.has_failed.get() && GRAPH_VECTORS_MIN <= count;
        let Some(&slot) = self.pending.slots().last().filter(|_| may_grow) else { return false };
        self.graph = self.graph.take().or_else(|| Graph::new(&self.options));
        match contain(|| self.graph.as_mut()?.insert(slot, self.pending.get(slot)?)).flatten() {
            Some(()) => self.pending.remove(slot),
            None => self.has_failed.set(true),
        }
        true
    }

    /// About `count` slots that the graph finds near `query`, and all that are not in it. Other vectors are probably no nearer than
    /// the returned distance. `None` if an exact search is the better choice.
    pub fn candidates(&self, query: &Vector, breadth: usize, count: usize) -> Option<(Vec<u32>, f64)> {
        let is_useful = |graph: &&Graph| self.outside_graph().max(graph.nodes() / 2) <= graph.len();
        let graph = self
            .graph
            .as_ref()
            .filter(is_useful)
            .filter(|_| !self.has_failed.get() && graph::fits(&query.singles))?;
        let found = contain(|| graph.search(&query.singles, breadth, count)).flatten();
        self.has_failed.set(found.is_none());
        let mut slots = found?;
        let horizon = self.distance(*slots.last()?, query)?;
        slots.extend(self.pending.slots().iter().chain(self.outliers.slots()));
        // A job takes them from the end, and discards the farther ones sooner if it has the nearest.
        slots.reverse();
        Some((slots, horizon))
    }
}
