//! Federated training of the fault detector's model, without a coordinator. Each round, a node trains locally
//! and sends the parameters to its peers. Its model becomes the robust aggregate of the newest parameters of
//! all voters, so `f` of them cannot move it outside the range of the others.
//!
//! A round takes 30 s. The aggregate is nearest-neighbour mixing and then a trimmed mean. Nothing is stored,
//! so a restarted node begins with the built-in parameters.

use super::contains;
use super::detector::Detector;
use super::matrix::Members;
use crate::aggregate::{Method, Rule, aggregate};
use quorate_core::base::SortedMap;

const ROUND_US: u64 = 30_000_000;
/// Trained parameters have a norm of about 10. Clipping keeps huge values out of the sums.
const NORM_MAX: f64 = 1000.0;

#[derive(Default)]
pub(super) struct Federation {
    /// The newest parameters of each node, and when they arrived.
    updates: SortedMap<u8, (u64, Vec<f32>)>,
    /// When the next round is due.
    due: Option<u64>,
    /// The number of aggregates that were adopted.
    pub rounds: u64,
}

impl Federation {
    pub fn receive(&mut self, now_us: u64, from: u8, parameters: Vec<f32>) {
        self.updates.insert(from, (now_us, parameters));
    }

    /// Runs a round if one is due. Returns this node's update.
    pub fn tick(&mut self, now_us: u64, members: &Members, detector: &mut dyn Detector) -> Option<Vec<f32>> {
        if now_us < *self.due.get_or_insert(now_us + ROUND_US) {
            return None;
        }
        self.due = Some(now_us + ROUND_US);
        let own = detector.train()?;
        self.receive(now_us, members.me, own.clone());
        self.updates.retain(|node, (at, parameters)| {
            contains(members.voters, *node) && now_us < *at + 3 * ROUND_US && parameters.len() == own.len()
        });
        let vectors: Vec<&[f32]> = self.updates.values().map(|(_, parameters)| &parameters[..]).collect();
        let method =
            Method { rule: Rule::TrimmedMean, faulty: members.faulty, nnm: true, clip: Some(NORM_MAX) };
        // With fewer than 2f + 1 updates the model stays as it is.
        if let Ok(outcome) = aggregate(method, &vectors, None) {
            detector.adopt(&outcome.vector);
            self.rounds += 1;
        }
        Some(own)
    }
}
