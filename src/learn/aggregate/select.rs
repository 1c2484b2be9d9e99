//! The parts of robust aggregation that need only the Gram matrix of the vectors: nearest neighbours, Krum
//! scores, and the weights of the geometric median. Ties go to the lower index.

use quorate_core::base::Arrange;

const WEISZFELD_STEPS_MAX: usize = 200;
/// Weiszfeld's method divides by distances, so each distance is raised to at least this fraction of the
/// median distance.
const SMOOTHING: f64 = 1e-7;

/// The dot products of all pairs of vectors, relative to a common center.
pub(super) struct Gram<'a> {
    /// `count` rows of `count` values, of which the lower triangle is filled.
    pub products: &'a [f64],
    pub count: usize,
}

impl Gram<'_> {
    /// For each vector, the `wanted` nearest vectors by rising index. They include the vector itself, or an equal one.
    pub fn neighbours(&self, wanted: usize) -> Vec<Vec<usize>> {
        let all: Vec<usize> = (0..self.count).collect();
        all.iter().map(|i| lowest(&all, wanted, |j| self.squared_distance(*i, j))).collect()
    }

    /// The `wanted` vectors with the lowest Krum scores, by rising index.
    pub fn krum(&self, faulty: usize, wanted: usize) -> Vec<usize> {
        let (all, rankings): (Vec<usize>, _) = ((0..self.count).collect(), self.rankings());
        lowest(&all, wanted, |i| score(&rankings[i], faulty))
    }

    /// Runs Krum `n - 2f` times, each time without the earlier winners.
    pub fn bulyan(&self, faulty: usize) -> Vec<usize> {
        let (mut rest, mut rankings): (Vec<usize>, _) = ((0..self.count).collect(), self.rankings());
        while 2 * faulty < rest.len() {
            let winner = lowest(&rest, 1, |i| score(&rankings[i], faulty))[0];
            rest.retain(|other| *other != winner);
            rest.iter().for_each(|i| rankings[*i].retain(|(_, other)| *other != winner));
        }
        (0..self.count).filter(|i| !rest.contains(i)).collect()
    }

    /// For each vector, its squared distances from the others and their indices, nearest first.
    fn rankings(&self) -> Vec<Vec<(f64, usize)>> {
        let ranking = |i: usize| {
            let others = (0..self.count).filter(|j| *j != i);
            let mut ranking: Vec<_> = others.map(|j| (self.squared_distance(i, j), j)).collect();
            ranking.arrange_by(|a, b| a.0.total_cmp(&b.0));
            ranking
        };
        (0..self.count).map(ranking).collect()
    }

    /// The distance of each vector from the average of the `chosen` ones.
    pub fn distances_from_mean(&self, chosen: &[usize]) -> Vec<f64> {
        let average =
            |of: &dyn Fn(usize) -> f64| chosen.iter().map(|j| of(*j)).sum::<f64>() / chosen.len() as f64;
        let with_mean: Vec<f64> = (0..self.count).map(|i| average(&|j| self.product(i, j))).collect();
        let of_mean = average(&|j| with_mean[j]);
        (0..self.count).map(|i| (self.product(i, i) - 2.0 * with_mean[i] + of_mean).max(0.0).sqrt()).collect()
    }

    /// The weights for which the weighted sum of the vectors is the geometric median. The search starts at
    /// the center, which no outlier can move far.
    pub fn geometric_median(&self) -> Vec<f64> {
        let all = || 0..self.count;
        let mut weights = vec![0.0; self.count];
        for _ in 0..WEISZFELD_STEPS_MAX {
            let with_point: Vec<f64> =
                all().map(|i| all().map(|j| self.product(i, j) * weights[j]).sum()).collect();
            let of_point: f64 = all().map(|i| with_point[i] * weights[i]).sum();
            let distance = |i: usize| (self.product(i, i) - 2.0 * with_point[i] + of_point).max(0.0).sqrt();
            let mut distances: Vec<f64> = all().map(distance).collect();
            let median = *distances.select_nth_unstable_by(self.count / 2, f64::total_cmp).1;
            let least = (SMOOTHING * median).max(f64::from(f32::MIN_POSITIVE));
            let inverses: Vec<f64> = all().map(|i| 1.0 / distance(i).max(least)).collect();
            let total: f64 = inverses.iter().sum();
            let next: Vec<f64> = inverses.iter().map(|inverse| inverse / total).collect();
            let change: f64 = all().map(|i| (next[i] - weights[i]).abs()).sum();
            weights = next;
            if change < 1e-12 {
                break;
            }
        }
        weights
    }

    pub fn product(&self, i: usize, j: usize) -> f64 {
        self.products[i.max(j) * self.count + i.min(j)]
    }

    pub fn squared_distance(&self, i: usize, j: usize) -> f64 {
        (self.product(i, i) + self.product(j, j) - 2.0 * self.product(i, j)).max(0.0)
    }
}

/// The sum of the squared distances to the `n - f - 2` nearest of the `n - 1` others.
fn score(ranking: &[(f64, usize)], faulty: usize) -> f64 {
    // Bulyan's last choices are among so few vectors that the paper's formula would leave no neighbour.
    ranking.iter().take(ranking.len().saturating_sub(faulty + 1).max(1)).map(|(square, _)| square).sum()
}

/// The `wanted` candidates with the lowest keys, by rising index.
pub(super) fn lowest(candidates: &[usize], wanted: usize, key: impl Fn(usize) -> f64) -> Vec<usize> {
    let mut keyed: Vec<(f64, usize)> = candidates.iter().map(|i| (key(*i), *i)).collect();
    keyed.arrange_by(|a, b| a.0.total_cmp(&b.0));
    let mut chosen: Vec<usize> = keyed.iter().take(wanted).map(|(_, i)| *i).collect();
    chosen.arrange();
    chosen
}
