//! A fault detector that runs an autoencoder over the last four seconds of one signal, such as a peer's
//! latency. One extra output forecasts the signal. All signals share the network. Its inputs are robust
//! z-scores, called evidence.
//!
//! It learns to reconstruct only healthy windows, so the reconstruction error measures a fault that is
//! already present. The forecast flags a disk or link that is getting worse. A healthy cluster shows no
//! faults to learn a forecast from, so training mixes generated steps and ramps with the node's own healthy
//! windows.

use super::detector::{Detector, EVIDENCE_MAX, Evidence, NORMAL_MAX, SIGNALS, Score, shift_in};
use super::features::{DISK, LATENCY};
use super::random::Random;
use super::report::THRESHOLD;
use quorate_core::base::SortedMap;
use std::collections::VecDeque;
use std::sync::OnceLock;

/// The number of periods (of 250 ms each) in the network's input.
const WINDOW: usize = 16;
/// The number of periods that follow a window in training. The forecast predicts the mean of their second
/// half.
const FUTURE: usize = 16;
const HIDDEN: usize = 8;
/// The outputs are the reconstructed window, followed by the forecast.
const OUTPUTS: usize = WINDOW + 1;
/// The number of the encoder's parameters. Each unit stores its weights and then its bias.
const ENCODER: usize = HIDDEN * (WINDOW + 1);
const PARAMETERS: usize = ENCODER + OUTPUTS * (HIDDEN + 1);

/// The mean reconstruction error and the forecast at which a peer is suspected, in units of evidence.
const ERROR_LIMIT: f32 = 2.6;
const FORECAST_LIMIT: f32 = 5.0;
/// The weight of the forecast in the loss, relative to the weight of each reconstructed value.
const FORECAST_WEIGHT: f32 = 4.0;

/// The steps and the first learning rate of the training of the initial network.
const INITIAL_STEPS: usize = 60_000;
const INITIAL_RATE: f32 = 0.02;
/// The steps and the learning rate of this node's training in one federated round.
const LOCAL_STEPS: usize = 128;
const LOCAL_RATE: f32 = 0.001;
const EXAMPLES_MAX: usize = 256;

/// A window, followed by the periods to forecast.
type Series = [f32; WINDOW + FUTURE];

#[derive(Clone)]
struct Network([f32; PARAMETERS]);

impl Network {
    /// The scaled input, the hidden layer, and the outputs.
    fn forward(&self, window: &[f32]) -> ([f32; WINDOW], [f32; HIDDEN], [f32; OUTPUTS]) {
        let (encoder, decoder) = self.0.split_at(ENCODER);
        let input: [f32; WINDOW] = std::array::from_fn(|at| window[at] / EVIDENCE_MAX);
        // The softsign function, which unlike `tanh` gives the same bits everywhere.
        let hidden = layer(encoder, &input).map(|sum: f32| sum / (1.0 + sum.abs()));
        (input, hidden, layer(decoder, &hidden))
    }

    /// One step of gradient descent on the squared error. A faulty window is trained towards zero, which keeps its error high.
    fn learn(&mut self, series: &Series, is_healthy: bool, rate: f32) {
        let (input, hidden, mut errors) = self.forward(series);
        if is_healthy {
            errors.iter_mut().zip(input).for_each(|(error, value)| *error -= value);
        }
        let future = series[WINDOW + FUTURE / 2..].iter().sum::<f32>() / (FUTURE / 2) as f32;
        errors[WINDOW] = FORECAST_WEIGHT * (errors[WINDOW] - future / EVIDENCE_MAX);
        let (encoder, decoder) = self.0.split_at_mut(ENCODER);
        let hidden_errors: [f32; HIDDEN] = std::array::from_fn(|unit| {
            let through =
                decoder.chunks(HIDDEN + 1).zip(errors).map(|(weights, error)| weights[unit] * error);
            through.sum::<f32>() * (1.0 - hidden[unit].abs()).powi(2)
        });
        descend(decoder, &hidden, &errors, rate);
        descend(encoder, &input, &hidden_errors, rate);
    }

    /// Scores a window by its reconstruction error or its forecast, whichever is nearer to its limit.
    fn score(&self, window: &[f32]) -> Score {
        let (input, _, output) = self.forward(window);
        // Only the amount by which the input exceeds the reconstruction counts as error.
        let excess = input.iter().zip(output).map(|(value, output)| (value - output.max(0.0)).max(0.0));
        let error = EVIDENCE_MAX * excess.sum::<f32>() / WINDOW as f32 / ERROR_LIMIT;
        let forecast = EVIDENCE_MAX * output[WINDOW] / FORECAST_LIMIT;
        let is_forecast = error < forecast && window[WINDOW - 1] < EVIDENCE_MAX * output[WINDOW];
        Score { value: (THRESHOLD * error.max(forecast)).clamp(0.0, 1.0), is_forecast }
    }
}

fn layer<const UNITS: usize>(parameters: &[f32], input: &[f32]) -> [f32; UNITS] {
    std::array::from_fn(|unit| {
        let weights = &parameters[unit * (input.len() + 1)..][..=input.len()];
        weights.iter().zip(input).map(|(weight, value)| weight * value).sum::<f32>() + weights[input.len()]
    })
}

fn descend(parameters: &mut [f32], input: &[f32], errors: &[f32], rate: f32) {
    for (weights, error) in parameters.chunks_exact_mut(input.len() + 1).zip(errors) {
        weights.iter_mut().zip(input).for_each(|(weight, value)| *weight -= rate * error * value);
        weights[input.len()] -= rate * error;
    }
}

/// Generates a training series: noise with short spikes, a step, or a ramp. Also returns whether it is
/// healthy.
fn generate(random: &mut Random) -> (Series, bool) {
    let noise = random.between(0.0, 1.0);
    let mut series: Series = std::array::from_fn(|_| noise * random.normal());
    let shape = random.below(10);
    match shape {
        0..6 => {
            for _ in 0..random.below(3) {
                let (start, length, height) =
                    (random.below(WINDOW), 1 + random.below(5), random.between(2.0, 14.0));
                series[start..start + length].iter_mut().for_each(|value| *value += height);
            }
        }
        6 | 7 => {
            let (start, height) = (random.below(WINDOW + 4).saturating_sub(4), random.between(4.0, 14.0));
            let share = if random.chance(0.7) { 1.0 } else { random.between(0.3, 0.8) };
            series[start..].iter_mut().filter(|_| random.chance(share)).for_each(|value| *value += height);
        }
        _ => {
            let (slope, peak) = (random.between(0.03, 0.3), random.between(1.0, 2.0 * NORMAL_MAX));
            for (at, value) in series.iter_mut().enumerate() {
                *value += (peak + slope * (at as f32 - WINDOW as f32)).max(0.0);
            }
        }
    }
    (series.map(|value| value.clamp(0.0, EVIDENCE_MAX)), shape < 6)
}

/// The network with which every node starts. It has seen only generated series.
fn initial() -> Network {
    let mut random = Random(1);
    let mut network = Network(std::array::from_fn(|_| random.between(-0.3, 0.3)));
    for step in 0..INITIAL_STEPS {
        let (series, is_healthy) = generate(&mut random);
        network.learn(&series, is_healthy, INITIAL_RATE * (1.0 - step as f32 / INITIAL_STEPS as f32));
    }
    network
}

#[derive(Default)]
struct History {
    signals: [Series; SIGNALS],
    /// The number of periods since the peer was last suspected, or last supplied a training example.
    unused: usize,
}

pub(super) struct Autoencoder {
    network: Network,
    peers: SortedMap<u8, History>,
    /// Recent series of healthy peers. They never leave the node.
    examples: VecDeque<Series>,
    random: Random,
}

impl Autoencoder {
    pub fn new(seed: u64) -> Autoencoder {
        static INITIAL: OnceLock<Network> = OnceLock::new();
        let network = INITIAL.get_or_init(initial).clone();
        Autoencoder { network, peers: SortedMap::new(), examples: VecDeque::new(), random: Random(seed) }
    }
}

impl Detector for Autoencoder {
    fn score(&mut self, peer: u8, evidence: &Evidence) -> Score {
        let (history, mut worst) = (self.peers.entry(peer).or_default(), Score::default());
        for (series, value) in history.signals.iter_mut().zip(evidence) {
            shift_in(series, *value);
            // A quiet window scores zero whatever the parameters are, so no poisoned model update can make it
            // look suspicious.
            if series[FUTURE..].iter().any(|value| NORMAL_MAX / 2.0 < *value) {
                let score = self.network.score(&series[FUTURE..]);
                worst = if worst.value < score.value { score } else { worst };
            }
        }
        history.unused = if worst.value < THRESHOLD { history.unused + 1 } else { 0 };
        if history.unused == WINDOW + FUTURE {
            history.unused = 0;
            self.examples.extend([history.signals[LATENCY], history.signals[DISK]]);
            self.examples.drain(..self.examples.len().saturating_sub(EXAMPLES_MAX));
        }
        worst
    }

    fn forget(&mut self, peer: u8) {
        self.peers.remove(&peer);
    }

    fn train(&mut self) -> Option<Vec<f32>> {
        let mut network = self.network.clone();
        for step in 0..LOCAL_STEPS {
            let (series, is_healthy) = match self.examples.len() {
                count if 0 < count && step % 2 == 0 => (self.examples[self.random.below(count)], true),
                _ => generate(&mut self.random),
            };
            network.learn(&series, is_healthy, LOCAL_RATE);
        }
        Some(network.0.to_vec())
    }

    fn adopt(&mut self, parameters: &[f32]) {
        if let Ok(parameters) = parameters.try_into() {
            self.network = Network(parameters);
        }
    }
}
