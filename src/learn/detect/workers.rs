//! Detects gradient workers whose vectors are outliers, by comparing their distance from the aggregate with
//! that of the other workers in the same round.
//!
//! Every replica of a model computes the same distances, so one node's score is enough.
//!
//! A worker is suspected if it stays over 2.5 times as far from the aggregate as the median worker.

use super::activity::Round;
use super::baseline::summarize;
use super::cusum::Alarm;
use super::report::{Cause, SuspectWorker, Suspicion};
use super::sensor::Now;
use quorate_core::base::SortedMap;

/// The number of models that are tracked. A new model evicts the one that has been idle for longest.
const MODELS_MAX: usize = 256;
const IDLE_US_MAX: u64 = 600_000_000;
/// Honest workers differ in their data, so the spread is at least this share of the median distance.
const SPREAD_MIN: f32 = 0.5;

#[derive(Default)]
struct Worker {
    alarm: Alarm,
    /// The worker's last distance, as a multiple of the median distance.
    ratio: f32,
    /// The factor of the worker's last vector in the aggregate.
    weight: f64,
}

#[derive(Default)]
pub(super) struct Workers {
    /// When each model had its last round, and its workers.
    models: SortedMap<String, (u64, SortedMap<u16, Worker>)>,
}

impl Workers {
    pub fn observe(&mut self, now: Now, round: &Round) {
        let distance = |distance: f64| (distance as f32).min(f32::MAX);
        let distances = round.workers.iter().map(|sample| distance(sample.distance)).collect();
        let Some((median, spread)) = summarize(distances).filter(|_| 3 <= round.workers.len()) else {
            return;
        };
        if self.models.len() == MODELS_MAX && !self.models.contains_key(&round.model) {
            let idlest = self.models.iter().min_by_key(|(_, (at, _))| *at).map(|(model, _)| model.clone());
            self.models.remove(&idlest.unwrap_or_default());
        }
        let (at, workers) = self.models.entry(round.model.clone()).or_default();
        *at = now.us;
        let spread = spread.max(SPREAD_MIN * median).max(f32::MIN_POSITIVE);
        for sample in &round.workers {
            let worker = workers.entry(sample.worker).or_default();
            worker.alarm.add(now, (distance(sample.distance) - median) / spread);
            worker.ratio = (distance(sample.distance) / median.max(f32::MIN_POSITIVE)).min(1e9);
            worker.weight = sample.weight;
        }
    }

    pub fn expire(&mut self, now: Now) {
        self.models.retain(|_, (at, _)| now.us < *at + IDLE_US_MAX);
    }

    pub fn suspects(&self) -> impl Iterator<Item = SuspectWorker> {
        let all =
            self.models.iter().flat_map(|(model, (_, workers))| workers.iter().map(move |one| (model, one)));
        all.filter_map(|(model, (worker, Worker { alarm, ratio, weight }))| {
            let (score, since) = alarm.raised()?;
            let explanation = format!(
                "its vectors keep lying far from the aggregate; the last was {ratio:.1} times as far as the median \
                 worker's, and had the weight {weight:.3}"
            );
            let suspicion = Suspicion { score, cause: Cause::Outlier, since, explanation };
            Some(SuspectWorker { model: model.clone(), worker: *worker, suspicion })
        })
    }
}
