//! [`Detector`]: decides from a series of [`Evidence`] (z-scores of a peer's measurements) whether the peer is faulty or has only had a brief anomaly.

use super::autoencoder::Autoencoder;
use super::cusum::Cusum;
use super::forest::Forest;

/// The number of quantities that are measured for each peer.
pub(super) const SIGNALS: usize = 6;
/// Evidence up to this value is ordinary noise.
pub(super) const NORMAL_MAX: f32 = 3.0;
/// Evidence is clipped here, so that one extreme measurement cannot raise a suspicion.
pub(super) const EVIDENCE_MAX: f32 = 8.0;

/// One period's robust z-scores of a peer, each from 0 to 8: violations, outages, latency, disk, silence and clock.
pub(crate) type Evidence = [f32; SIGNALS];

/// A detector's verdict on one peer.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Score {
    /// From 0 to 1. See [`THRESHOLD`](super::THRESHOLD).
    pub value: f32,
    /// Whether the score comes from a forecast instead of the current evidence.
    pub is_forecast: bool,
}

/// Scores the peers of one node.
pub(crate) trait Detector: Send {
    /// Scores a peer, given its next evidence. Called once per period and peer.
    fn score(&mut self, peer: u8, evidence: &Evidence) -> Score;
    /// Drops the recent evidence of a peer.
    fn forget(&mut self, peer: u8);
    /// Trains a copy of the model on this node's recent evidence, and returns its parameters. `None` if the model is not shared.
    fn train(&mut self) -> Option<Vec<f32>> {
        None
    }
    /// Replaces the model with an aggregate of what `train` has returned on all nodes.
    fn adopt(&mut self, _parameters: &[f32]) {}
}

/// The available detectors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DetectorKind {
    /// The cumulative sum of each z-score.
    Cusum,
    /// A random cut forest.
    Forest,
    /// An autoencoder that also forecasts, with federated training.
    Autoencoder,
}

impl DetectorKind {
    /// Every detector.
    pub const ALL: [DetectorKind; 3] = [DetectorKind::Cusum, DetectorKind::Forest, DetectorKind::Autoencoder];

    /// The name in settings and reports.
    pub fn name(self) -> &'static str {
        match self {
            DetectorKind::Cusum => "cusum",
            DetectorKind::Forest => "forest",
            DetectorKind::Autoencoder => "autoencoder",
        }
    }

    /// The detector with this name.
    pub fn named(name: &str) -> Option<DetectorKind> {
        DetectorKind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// A new detector of this kind. Equal seeds and evidence give equal scores.
    pub(crate) fn build(self, seed: u64) -> Box<dyn Detector> {
        match self {
            DetectorKind::Cusum => Box::new(Cusum::default()),
            DetectorKind::Forest => Box::new(Forest::new(seed)),
            DetectorKind::Autoencoder => Box::new(Autoencoder::new(seed)),
        }
    }
}

/// Appends a value to a history whose newest value is last.
pub(super) fn shift_in<T: Copy>(history: &mut [T], value: T) {
    history.copy_within(1.., 0);
    history[history.len() - 1] = value;
}
