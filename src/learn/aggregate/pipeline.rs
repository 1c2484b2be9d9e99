//! [`Pipeline`]: an aggregation rule with the stages that run before it, and the checks of how many vectors it needs.

use super::{Error, Method, Rule, VECTORS_MAX, subsets};

/// A [`Method`], plus the options that the public API does not offer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Pipeline {
    pub rule: Rule,
    /// `f`: how many vectors may be arbitrary.
    pub faulty: usize,
    /// Nearest-neighbour mixing: whether each vector is first replaced by the average of its `n - f` nearest
    /// vectors.
    pub nnm: bool,
    /// The radius of centered clipping. Under other rules, longer vectors are first scaled down to this norm.
    pub clip: Option<f64>,
    /// Adaptive robust clipping: the longest `2f(n - f)/n` vectors are scaled down to the next norm (Allouah et al. 2025).
    pub arc: bool,
    /// The vectors are shuffled, and averaged in buckets of this size (Karimireddy et al. 2022). It is at least 1.
    pub bucket: usize,
    /// The seed of the shuffle for bucketing.
    pub seed: u64,
    /// The index of the vector that [`Rule::Monna`] trusts.
    pub trusted: usize,
}

impl From<Method> for Pipeline {
    fn from(Method { rule, faulty, nnm, clip }: Method) -> Pipeline {
        Pipeline { rule, faulty, nnm, clip, arc: false, bucket: 1, seed: 0, trusted: 0 }
    }
}

impl Pipeline {
    /// Checks the parameters, and the rule's bound for `count` vectors.
    pub fn check(&self, count: usize) -> Result<(), Error> {
        let name = self.rule.name();
        let (what, factor, more) = match self.rule {
            Rule::Mean if self.nnm => ("nearest-neighbour mixing", 2, 1),
            Rule::Mean => (name, 1, 1),
            Rule::Krum | Rule::MultiKrum => (name, 2, 3),
            Rule::Bulyan => (name, 4, 3),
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
            None if self.rule == Rule::CenteredClip => Err(Error::NoRadius),
            Some(radius) if !(radius.is_finite() && 0.0 < radius) => Err(Error::Radius(radius)),
            _ => Ok(()),
        }
    }

    /// Runs [`check`](Self::check), and also checks the options that a [`Method`] lacks and the limit on the
    /// rule's search.
    pub fn check_limits(&self, count: usize) -> Result<(), String> {
        self.check(count).map_err(|error| error.to_string())?;
        let Pipeline { rule, bucket, trusted, .. } = *self;
        let is_monna = rule == Rule::Monna;
        if !(1..=count).contains(&bucket) {
            Err(format!("the bucket option is {bucket}, but it must be from 1 to n = {count}"))
        } else if trusted != 0 && !is_monna {
            Err(format!("{} trusts no worker; leave the trusted option out, or use monna", rule.name()))
        } else if count <= trusted {
            Err(format!("the trusted option is {trusted}, but it must be below n = {count}"))
        } else if is_monna && 1 < bucket {
            Err("a bucket would mix other vectors into the one that monna trusts; leave the bucket option out".into())
        } else {
            self.check_search_work(count).map_err(|error| error.to_string())
        }
    }

    /// Refuses an `f` for which the rule's search for the best subset of vectors would take too long.
    pub(super) fn check_search_work(&self, count: usize) -> Result<(), Error> {
        let fits =
            |faulty: &usize| Pipeline { faulty: *faulty, ..*self }.search_work(count) <= subsets::WORK_MAX;
        if fits(&self.faulty) {
            return Ok(());
        }
        let faulty_max = (0..self.faulty).take_while(fits).last().unwrap_or(0);
        Err(Error::SearchTooLong { rule: self.rule.name(), count, faulty: self.faulty, faulty_max })
    }

    /// About how many operations the rule's search takes in one step, for a `count` that has passed [`check`](Self::check).
    pub fn search_work(&self, count: usize) -> u64 {
        let (n, f) = (count.div_ceil(self.bucket) as u64, self.faulty as u64);
        match self.rule {
            _ if f == 0 => 0,
            Rule::Mda => (128 * n) << f.min(32),
            Rule::Caf => 4 * subsets::power_steps(n, f) * f * n * n,
            Rule::Smea => {
                let subsets =
                    (0..f).fold(1, |count, at| (count * (n - at) / (at + 1)).min(subsets::WORK_MAX));
                // Only a few subsets improve on the best so far, and each of those needs a bisection.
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
        let mut radius = self.clip.filter(|_| self.rule != Rule::CenteredClip).unwrap_or(f64::INFINITY);
        if self.arc {
            let (n, f) = (norms.len(), self.faulty);
            let kept = n - 2 * f * (n - f) / n;
            radius = radius.min(*norms.to_vec().select_nth_unstable_by(kept - 1, f64::total_cmp).1);
        }
        norms.iter().map(|norm| (radius / norm).min(1.0)).collect()
    }
}
