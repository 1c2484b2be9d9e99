//! Byzantine-robust aggregation of vectors: [`aggregate`] in one call, or [`Aggregation`] in bounded steps.
//!
//! The vectors pass through up to four stages: clipping of their norms, bucketing, nearest-neighbour mixing (Allouah et al. 2023), and a rule.
//! A [`Pipeline`] describes them. A [`Method`] is the subset of it that the public API offers.
//! Sums have a fixed order, and a multiply-add is fused on all processors or on none. So the result depends neither on the instruction set
//! nor on the size of the steps.

mod gram;
mod job;
mod kernels;
mod pipeline;
mod select;
pub(crate) mod simd;
mod streams;
mod subsets;
#[cfg(test)]
mod tests;

pub use job::Aggregation;
pub use kernels::BLOCK;
pub use pipeline::Pipeline;

/// The maximum number of vectors in one aggregation. For most rules, the cost per coordinate is quadratic in
/// that number.
pub const VECTORS_MAX: usize = 256;

/// How to combine `n` vectors, of which `f` may be arbitrary, into one. Stored models identify a rule by its
/// index in this enum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// The average. It tolerates no faulty vector.
    Mean,
    /// The median of each coordinate (Yin et al. 2018).
    Median,
    /// The average of each coordinate without its `f` lowest and `f` highest values (Yin et al. 2018).
    TrimmedMean,
    /// The vector with the lowest score: the sum of squared distances to its `n - f - 2` nearest neighbours (Blanchard et al. 2017).
    Krum,
    /// The average of the `n - f` vectors with the lowest Krum scores.
    MultiKrum,
    /// The point with the lowest sum of distances, by Weiszfeld's method.
    GeometricMedian,
    /// One step from the previous aggregate, to which each vector contributes at most the radius (Karimireddy et al. 2021).
    CenteredClip,
    /// Chooses `n - 2f` vectors by Krum, then averages the `n - 4f` values nearest to each coordinate's median (El Mhamdi et al. 2018).
    Bulyan,
    /// The average of the `n - f` vectors with the smallest diameter (El Mhamdi et al. 2018).
    Mda,
    /// The average of the `n - f` vectors nearest to a trusted one (Farhadkhani et al. 2023).
    Monna,
    /// The average of the `n - f` values nearest to each coordinate's median (Xie et al. 2018).
    Meamed,
    /// Lowers the weights of outliers along the main axis of the covariance (Allouah et al. 2025).
    Caf,
    /// The average of the `n - f` vectors whose covariance has the smallest top eigenvalue (Allouah et al. 2023).
    Smea,
}

/// A rule with its parameters.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Method {
    /// The final stage.
    pub rule: Rule,
    /// `f`: how many vectors may be arbitrary.
    pub faulty: usize,
    /// Whether each vector is first replaced by the average of its `n - f` nearest vectors, itself included.
    pub nnm: bool,
    /// The radius of [`Rule::CenteredClip`]. Under other rules, longer vectors are first scaled down to this norm.
    pub clip: Option<f64>,
}

/// The aggregate, and how each input relates to it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Outcome {
    /// The aggregate. All its values are finite.
    pub vector: Vec<f32>,
    /// The Euclidean distance of each input from the aggregate.
    pub distances: Vec<f64>,
    /// Each input's factor in the aggregate. Under a rule that works by coordinate, it is the input's share of the values that were kept.
    pub weights: Vec<f64>,
}

/// Why vectors cannot be aggregated.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{what} needs n >= {bound}, which is {needed} for f = {faulty}, but n is {count}; add workers or lower f"
    )]
    TooFew { what: &'static str, bound: &'static str, needed: usize, faulty: usize, count: usize },
    #[error("n is {0}, but the limit is {VECTORS_MAX} vectors; aggregate them in groups")]
    TooMany(usize),
    #[error("centered-clip needs a radius; give one with the clip option")]
    NoRadius,
    #[error("the clip option is {0}, but it must be a positive finite number")]
    Radius(f64),
    #[error("a vector has {found} values, but {expected} are expected")]
    Length { expected: usize, found: usize },
    #[error("value {index} of a vector is {value}; all values must be finite")]
    NotFinite { index: usize, value: f32 },
    #[error(
        "{rule} would search too long for n = {count} and f = {faulty}, and allows f = {faulty_max} at most; lower f, set the bucket option, or use another rule"
    )]
    SearchTooLong { rule: &'static str, count: usize, faulty: usize, faulty_max: usize },
}

impl Rule {
    /// Every rule.
    pub const ALL: [Rule; 13] = {
        use Rule::*;
        [
            Mean,
            Median,
            TrimmedMean,
            Krum,
            MultiKrum,
            GeometricMedian,
            CenteredClip,
            Bulyan,
            Mda,
            Monna,
            Meamed,
            Caf,
            Smea,
        ]
    };

    /// The name in commands.
    pub fn name(self) -> &'static str {
        [
            "mean",
            "median",
            "trimmed-mean",
            "krum",
            "multi-krum",
            "geometric-median",
            "centered-clip",
            "bulyan",
            "mda",
            "monna",
            "meamed",
            "caf",
            "smea",
        ][self as usize]
    }

    /// The rule with this name, ignoring case.
    pub fn named(name: &str) -> Option<Rule> {
        Rule::ALL.into_iter().find(|rule| rule.name().eq_ignore_ascii_case(name))
    }
}

impl Method {
    /// Checks the parameters, and the rule's bound for `count` vectors.
    pub fn check(&self, count: usize) -> Result<(), Error> {
        let pipeline = Pipeline::from(*self);
        pipeline.check(count)?;
        pipeline.check_search_work(count)
    }
}

/// Checks that a vector has `dimension` values, all finite.
pub(crate) fn check_vector(vector: &[f32], dimension: usize) -> Result<(), Error> {
    if vector.len() != dimension {
        return Err(Error::Length { expected: dimension, found: vector.len() });
    }
    check_bytes(crate::encoding::bytes_of(vector), 0)
}

/// Checks that little-endian values are finite. `start` is the index of the first within its vector.
pub fn check_bytes(bytes: &[u8], start: usize) -> Result<(), Error> {
    let values = || bytes.as_chunks().0.iter().map(|value| f32::from_le_bytes(*value));
    // The first scan has no early exit, so that it is vectorised.
    let has_fault = values().fold(false, |has_fault, value| has_fault | !value.is_finite());
    match has_fault.then(|| values().enumerate().find(|(_, value)| !value.is_finite())).flatten() {
        Some((index, value)) => Err(Error::NotFinite { index: start + index, value }),
        None => Ok(()),
    }
}

/// Checks and aggregates vectors. Only [`Rule::CenteredClip`] uses the `previous` aggregate; without one it starts from zero.
pub fn aggregate(method: Method, vectors: &[&[f32]], previous: Option<&[f32]>) -> Result<Outcome, Error> {
    method.check(vectors.len())?;
    run(method.into(), vectors, previous, true)
}

/// Like [`aggregate`], for a pipeline that has passed [`Pipeline::check_limits`].
pub fn run(
    method: Pipeline,
    vectors: &[&[f32]],
    previous: Option<&[f32]>,
    needs_distances: bool,
) -> Result<Outcome, Error> {
    let dimension = vectors.first().map_or(0, |first| first.len());
    let mut job = Aggregation::of(method, vectors.len(), dimension)?;
    if !needs_distances {
        job.skip_distances();
    }
    let other_length = vectors.iter().copied().find(|vector| vector.len() != dimension);
    other_length.into_iter().chain(previous).try_for_each(|vector| check_vector(vector, dimension))?;
    loop {
        let outcome = job.step(vectors, previous, usize::MAX);
        // The first pass reads every value anyway, which saves a pass for the check.
        if job.has_invalid_input {
            vectors.iter().try_for_each(|vector| check_vector(vector, dimension))?;
        }
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
    }
}
