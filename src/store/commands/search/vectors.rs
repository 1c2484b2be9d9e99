//! [`Vectors`]: the vectors of one field, and which of them are in the field's HNSW graph.
//!
//! A changed vector is *pending* until a background step adds it to the graph. A search compares all pending vectors itself, so it sees
//! every write. The library cannot delete nodes: stale ones are skipped, and a graph with too many of them is built again.

use super::containment::contain;
use super::graph::Graph;
use super::schema::VectorOptions;
use quorate_learn::distance::{Kernel, Metric, normalize};
use rustc_apfloat::ieee::{BFloat, Half, Single};
use rustc_apfloat::{Float, FloatConvert};
use std::cell::Cell;

/// Below this many vectors an exact search is as fast as a graph.
pub(super) const GRAPH_VECTORS_MIN: usize = 1024;
/// The most values in a page. Pages keep growth from copying all vectors.
const PAGE_VALUES_MAX: usize = 256 << 10;
const ABSENT: u32 = u32::MAX;
const PENDING: u32 = u32::MAX - 1;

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

pub(crate) struct Vectors {
    pub options: VectorOptions,
    kernel: Kernel,
    /// A page holds `1 << page_bits` rows. Rows have no gaps, so a document without a vector takes none.
    page_bits: u32,
    pages: Vec<Vec<f32>>,
    /// By row, if the field `is_double`.
    doubles: Vec<Box<[f64]>>,
    /// The row of each slot that has a vector, and the slot of each row.
    rows: Vec<u32>,
    owners: Vec<u32>,
    /// For each slot: `ABSENT`, `PENDING`, or its node in the graph.
    nodes: Vec<u32>,
    /// Invariant: how many of `nodes` are `PENDING`.
    pending: usize,
    /// Where the search for the next pending slot begins.
    cursor: usize,
    graph: Option<Graph>,
    /// The library has panicked. The field is searched exactly from then on.
    pub has_failed: Cell<bool>,
    /// For each node of the graph, the slot that it was made for.
    slots: Vec<u32>,
}

impl Vectors {
    pub fn new(options: VectorOptions) -> Vectors {
        Vectors {
            options,
            kernel: Kernel::new(options.metric.1),
            page_bits: (PAGE_VALUES_MAX / options.dimensions).ilog2(),
            pages: Vec::new(),
            doubles: Vec::new(),
            rows: Vec::new(),
            owners: Vec::new(),
            nodes: Vec::new(),
            pending: 0,
            cursor: 0,
            graph: None,
            has_failed: Cell::new(false),
            slots: Vec::new(),
        }
    }

    /// Of the values, with their copies in the graph.
    pub fn bytes(&self) -> usize {
        4 * self.options.dimensions * (self.owners.len() + self.slots.len() + 2 * self.doubles.len())
    }

    #[inline]
    fn locate(&self, slot: usize) -> (usize, std::ops::Range<usize>) {
        let row = self.rows[slot] as usize;
        let start = (row & ((1 << self.page_bits) - 1)) * self.options.dimensions;
        (row >> self.page_bits, start..start + self.options.dimensions)
    }

    #[inline]
    fn get(&self, slot: u32) -> Option<&[f32]> {
        self.nodes.get(slot as usize).filter(|node| **node != ABSENT)?;
        let (page, range) = self.locate(slot as usize);
        Some(&self.pages[page][range])
    }

    #[inline]
    pub fn distance(&self, slot: u32, query: &Vector) -> Option<f64> {
        let singles = self.get(slot)?;
        Some(if self.options.is_double {
            double_distance(
                self.options.metric.1,
                &query.doubles,
                &self.doubles[self.rows[slot as usize] as usize],
            )
        } else {
            self.kernel.distance(&query.singles, singles).into()
        })
    }

    pub fn set(&mut self, slot: u32, vector: Option<Vector>) {
        self.set_singles(slot, vector.as_ref().map(|vector| &vector.singles[..]));
        if let Some(vector) = vector.filter(|_| self.options.is_double) {
            self.doubles.resize_with(self.owners.len(), Box::default);
            self.doubles[self.rows[slot as usize] as usize] = vector.doubles;
        }
    }

    /// An unchanged vector keeps its node.
    fn set_singles(&mut self, slot: u32, vector: Option<&[f32]>) {
        if self.get(slot) == vector {
            return;
        }
        let slot = slot as usize;
        self.nodes.resize(self.nodes.len().max(slot + 1), ABSENT);
        let old = std::mem::replace(&mut self.nodes[slot], if vector.is_some() { PENDING } else { ABSENT });
        self.pending = self.pending + usize::from(vector.is_some()) - usize::from(old == PENDING);
        let Some(vector) = vector else { return self.remove_row(slot) };
        if old == ABSENT {
            self.rows.resize(self.nodes.len(), 0);
            self.rows[slot] = self.owners.len() as u32;
            self.owners.push(slot as u32);
        }
        let (page, range) = self.locate(slot);
        self.pages.resize_with(self.pages.len().max(page + 1), Vec::new);
        let page = &mut self.pages[page];
        page.resize(page.len().max(range.end), 0.0);
        page[range].copy_from_slice(vector);
    }

    /// Moves the last row into the gap.
    fn remove_row(&mut self, slot: usize) {
        if self.options.is_double {
            self.doubles.swap_remove(self.rows[slot] as usize);
        }
        let last = self.owners.pop().expect("the slot has a row") as usize;
        let (page, range) = self.locate(last);
        let page = &mut self.pages[page];
        let moved: Vec<f32> = page.drain(range).collect();
        if 4 * page.len() < page.capacity() {
            page.shrink_to_fit();
        }
        if last != slot {
            self.rows[last] = self.rows[slot];
            self.owners[self.rows[last] as usize] = last as u32;
            let (page, range) = self.locate(last);
            self.pages[page][range].copy_from_slice(&moved);
        }
    }

    /// Takes the graph away if it has failed, or most of its nodes are stale.
    pub fn take_stale_graph(&mut self) -> Option<Graph> {
        let graph =
            self.graph.take_if(|_| self.has_failed.get() || 2 * self.owners.len() < self.slots.len())?;
        self.nodes.iter_mut().filter(|node| **node != ABSENT).for_each(|node| *node = PENDING);
        (self.pending, self.slots) = (self.owners.len(), Vec::new());
        Some(graph)
    }

    /// Adds one pending vector to the graph. Returns false if there is nothing to do.
    pub fn grow_graph(&mut self) -> bool {
        if !self.options.has_graph()
            || self.has_failed.get()
            || self.owners.len() < GRAPH_VECTORS_MIN
            || self.pending == 0
        {
            return false;
        }
        let mut slots = (self.cursor..self.nodes.len()).chain(0..self.cursor);
        self.cursor = slots.find(|slot| self.nodes[*slot] == PENDING).expect("a vector is pending");
        let (page, range) = self.locate(self.cursor);
        let inserted = contain(|| {
            let graph = self.graph.get_or_insert_with(|| Graph::new(&self.options));
            graph.insert(&self.pages[page][range], self.slots.len());
        });
        self.has_failed.set(inserted.is_none());
        self.nodes[self.cursor] = self.slots.len() as u32;
        self.slots.push(self.cursor as u32);
        self.pending -= 1;
        true
    }

    /// The slots that the graph finds near `query`, and all pending ones. Other vectors are probably no nearer than the returned
    /// distance. `None` if an exact search is the better choice.
    pub fn candidates(&self, query: &Vector, breadth: usize) -> Option<(Vec<u32>, f64)> {
        let graph = self
            .graph
            .as_ref()
            .filter(|_| !self.has_failed.get() && 2 * self.pending <= self.owners.len())?;
        let found = contain(|| graph.search(&query.singles, breadth));
        self.has_failed.set(found.is_none());
        let is_live = |node: &usize| self.nodes[self.slots[*node] as usize] as usize == *node;
        let mut slots: Vec<u32> = found?.filter(is_live).map(|node| self.slots[node]).collect();
        let horizon = self.distance(*slots.last()?, query)?;
        let pending = (0..).zip(&self.nodes).filter(|(_, node)| **node == PENDING).map(|(slot, _)| slot);
        slots.extend(pending.take(self.pending));
        Some((slots, horizon))
    }
}
