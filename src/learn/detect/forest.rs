//! A fault detector that runs a random cut forest (Guha et al. 2016) over the moving averages of a peer's
//! evidence (the z-scores of its measurements). All peers of a node share one forest.

use super::detector::{Detector, Evidence, SIGNALS, Score, shift_in};
use super::random::Random;
use super::report::THRESHOLD;
use krcf::{RandomCutForest, RandomCutForestOptions};
use quorate_core::base::SortedMap;
use std::sync::OnceLock;

/// The number of periods in the moving average.
const WINDOW: usize = 12;
const TREES: usize = 24;
const POINTS_PER_TREE: usize = 128;
/// A forest has no notion of scale: among points that are all zero, any noise is an anomaly. So each point is blurred by up to this
/// much before it is learned, and points within that distance of zero are not scored.
const BLUR: f32 = 1.5;
/// One of this many normal points is learned.
const STRIDE: u32 = 128;
/// The forest's score of an ordinary point, and the score at which a peer is suspected.
const ORDINARY: f32 = 1.0;
const LIMIT: f32 = 3.3;

pub(super) struct Forest {
    forest: RandomCutForest,
    peers: SortedMap<u8, [Evidence; WINDOW]>,
    random: Random,
    /// The number of normal points since the last one that was learned.
    skipped: u32,
}

impl Forest {
    pub fn new(seed: u64) -> Forest {
        static INITIAL: OnceLock<RandomCutForest> = OnceLock::new();
        let forest = INITIAL.get_or_init(initial).clone();
        Forest { forest, peers: SortedMap::new(), random: Random(seed), skipped: 0 }
    }
}

/// A forest that has seen only healthy peers, so that a node can detect faults from its start.
fn initial() -> RandomCutForest {
    let options = RandomCutForestOptions {
        dimensions: SIGNALS,
        num_trees: Some(TREES),
        sample_size: Some(POINTS_PER_TREE),
        output_after: Some(1),
        random_seed: Some(1),
        parallel_execution_enabled: Some(false),
        ..RandomCutForestOptions::default()
    };
    let (mut forest, mut random) =
        (RandomCutForest::new(options).expect("the options are constant"), Random(1));
    (0..2 * POINTS_PER_TREE).for_each(|_| learn(&mut forest, &mut random, [0.0; SIGNALS]));
    forest
}

fn learn(forest: &mut RandomCutForest, random: &mut Random, point: Evidence) {
    // A point that the forest refuses is only a lost sample.
    let _ = forest.update(&point.map(|value| value + random.between(0.0, BLUR)));
}

impl Detector for Forest {
    fn score(&mut self, peer: u8, evidence: &Evidence) -> Score {
        let history = self.peers.entry(peer).or_default();
        shift_in(history, *evidence);
        let point: Evidence = std::array::from_fn(|signal| {
            history.iter().map(|past| past[signal]).sum::<f32>() / WINDOW as f32
        });
        let mut value = 0.0;
        if point.iter().any(|value| BLUR < *value) {
            let score = self.forest.score(&point.map(|value| value + BLUR / 2.0)).unwrap_or(0.0) as f32;
            value = (THRESHOLD * (score - ORDINARY) / (LIMIT - ORDINARY)).clamp(0.0, 1.0);
        }
        self.skipped += u32::from(value < THRESHOLD / 2.0);
        if self.skipped == STRIDE {
            self.skipped = 0;
            learn(&mut self.forest, &mut self.random, point);
        }
        Score { value, is_forecast: false }
    }
    fn forget(&mut self, peer: u8) {
        self.peers.remove(&peer);
    }
}
