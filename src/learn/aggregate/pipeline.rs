//! [`Pipeline`]: a rule with the stages before it, and the numbers of vectors that it takes.

use super::{Error, Method, VECTORS_MAX, subsets};

/// The eight of [`Rule`](super::Rule), and five more. Stored models name a rule by its position here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aggregator {
    Mean,
    Median,
    TrimmedMean,
    Krum,
    MultiKrum,
    GeometricMedian,
    CenteredClip,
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

impl Aggregator {
    /// Every rule.
    pub const ALL: [Aggregator; 13] = {
        use Aggregator::*;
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

    /// The rule with this name, in either case.
    pub fn named(name: &str) -> Option<Aggregator> {
        Aggregator::ALL.into_iter().find(|rule| rule.name().eq_ignore_ascii_case(name))
    }
}

/// A [`Method`] with all rules and stages.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Pipeline {
    pub rule: Aggregator,
    pub faulty: usize,
    pub nnm: bool,
    pub clip: Option<f64>,
    /// Adaptive robust clipping: the longest `2f(n - f)/n` vectors are scaled down to the next norm (Allouah et al. 2025).
    pub arc: bool,
    /// The vectors are shuffled, and averaged in buckets of this size (Karimireddy et al. 2022). It is at least 1.
    pub bucket: usize,
    /// Decides that shuffle.
    pub seed: u64,
    /// The index of the vector that [`Aggregator::Monna`] trusts.
    pub trusted: usize,
}

impl From<Method> for Pipeline {
    fn from(Method { rule, faulty, nnm, clip }: Method) -> Pipeline {
        Pipeline {
            rule: Aggregator::ALL[rule as usize],
            faulty,
            nnm,
            clip,
            arc: false,
            bucket: 1,
            seed: 0,
            trusted: 0,
        }
    }
}

impl Pipeline {
    /// Checks the parameters, and the rule's bound for `count` vectors.
    pub fn check(&self, count: usize) -> Result<(), Error> {
        let name = self.rule.name();
        let (what, factor, more) = match self.rule {
            Aggregator::Mean if self.nnm => ("nearest-neighbour mixing", 2, 1),
            Aggregator::Mean => (name, 1, 1),
            Aggregator::Krum | Aggregator::MultiKrum => (name, 2, 3),
            Aggregator::Bulyan => (name, 4, 3),
            _ => (name, 2, 1),
        };
        let bounds = match (factor, more) {
            (1, _) => ["f + 1", "bucket x f + 1"],
            (2, 1) => ["2f + 1", "bucket x 2f + 1"],
            (2, _) => ["2f + 3", "bucket x (2f + 2) + 1"],
            _ => ["4f + 3", "bucket x (4f + 2) + 1"],
        };
        let full_buckets = self.faulty.saturating_mul(factor).saturating_add(more - 1);
        let (bound, needed) = (
            bounds[usize::from(1 < self.bucket)],
            full_buckets.saturating_mul(self.bucket).saturating_add(1),
        );
        match self.clip {
            _ if count < needed => Err(Error::TooFew { what, bound, needed, faulty: self.faulty, count }),
            _ if VECTORS_MAX < count => Err(Error::TooMany(count)),
            None if self.rule == Aggregator::CenteredClip => Err(Error::NoRadius),
            Some(radius) if !(radius.is_finite() && 0.0 < radius) => Err(Error::Radius(radius)),
            _ => Ok(()),
        }
    }

    /// [`check`](Self::check), and the limits for which the released [`Error`] has no variant.
    pub fn check_limits(&self, count: usize) -> Result<(), String> {
        self.check(count).map_err(|error| error.to_string())?;
        let Pipeline { rule, faulty, bucket, trusted, .. } = *self;
        let is_monna = rule == Aggregator::Monna;
        let fits =
            |faulty: &usize| Pipeline { faulty: *faulty, ..*self }.search_work(count) <= subsets::WORK_MAX;
        Err(if !(1..=count).contains(&bucket) {
            format!("the bucket option is {bucket}, but it must be from 1 to n = {count}")
        } else if trusted != 0 && !is_monna {
            format!("{} trusts no worker; leave the trusted option out, or use monna", rule.name())
        } else if count <= trusted {
            format!("the trusted option is {trusted}, but it must be below n = {count}")
        } else if is_monna && 1 < bucket {
            "a bucket would mix other vectors into the one that monna trusts; leave the bucket option out"
                .into()
        } else if !fits(&faulty) {
            let most = (0..faulty).take_while(fits).last().unwrap_or(0);
            format!(
                "{} would search too long for n = {count} and f = {faulty}, and allows f = {most} at most; lower f, set the bucket option, or use another rule",
                rule.name()
            )
        } else {
            return Ok(());
        })
    }

    /// About how many operations the rule's search takes in one step, for a `count` that has passed [`check`](Self::check).
    pub fn search_work(&self, count: usize) -> u64 {
        let (n, f) = (count.div_ceil(self.bucket) as u64, self.faulty as u64);
        match self.rule {
            _ if f == 0 => 0,
            Aggregator::Mda => (128 * n) << f.min(32),
            Aggregator::Caf => 4 * subsets::power_steps(n, f) * f * n * n,
            Aggregator::Smea => {
                let subsets =
                    (0..f).fold(1, |count, at| (count * (n - at) / (at + 1)).min(subsets::WORK_MAX));
                // A few of the subsets are an improvement, and need a bisection.
                (subsets + 5 * subsets::BISECTIONS) * (n - f).pow(3)
            }
            _ => 0,
        }
    }

    /// The vectors of each bucket. Empty without bucketing.
    pub(super) fn buckets(&self, count: usize) -> Vec<Vec<usize>> {
        let order = subsets::shuffled(if 1 < self.bucket { count } else { 0 }, self.seed);
        order.chunks(self.bucket).map(Vec::from).collect()
    }

    /// The factor that clips each vector before the other stages.
    pub(super) fn scales(&self, norms: &[f64]) -> Vec<f64> {
        let mut radius = self.clip.filter(|_| self.rule != Aggregator::CenteredClip).unwrap_or(f64::INFINITY);
        if self.arc {
            let (n, f) = (norms.len(), self.faulty);
            let kept = n - 2 * f * (n - f) / n;
            radius = radius.min(*norms.to_vec().select_nth_unstable_by(kept - 1, f64::total_cmp).1);
        }
        norms.iter().map(|norm| (radius / norm).min(1.0)).collect()
    }
}
