//! The gradient workers and the clients of a simulated cluster.

use super::conditions::Conditions;
use super::faults::Fault;
use quorate_learn::aggregate::{Method, Rule, aggregate};
use quorate_learn::detect::{ClientSample, Random, Round, WorkerSample};

pub(super) const MODEL: &str = "model";
/// The index of the worker or the client that an injected fault affects.
pub(super) const CULPRIT: u16 = 1;
const WORKERS: usize = 9;
const DIMENSION: usize = 12;
const CLIENTS: usize = 6;

pub(super) struct Workload {
    /// Workers differ in the noise of their gradients, and clients in their commands per second.
    noises: [f32; WORKERS],
    rates: [f32; CLIENTS],
}

impl Workload {
    pub fn draw(random: &mut Random) -> Workload {
        let noises = std::array::from_fn(|_| random.between(0.7, 1.4));
        Workload { noises, rates: std::array::from_fn(|_| 10f32.powf(random.between(1.5, 3.0))) }
    }

    /// One round of noisy gradients, aggregated by the production code.
    pub fn round(&self, now: u64, conditions: &mut Conditions) -> Round {
        let scale = conditions.active(now, Fault::ScaledGradient).map_or(1.0, |one| -one.within(4.0, 20.0));
        let noise = conditions.active(now, Fault::NoisyWorker).map_or(1.0, |one| one.within(4.0, 20.0));
        let random = &mut conditions.random;
        let gradient: [f32; DIMENSION] = std::array::from_fn(|_| random.normal());
        let vectors: [[f32; DIMENSION]; WORKERS] = std::array::from_fn(|worker| {
            let (scale, noise) = if worker == usize::from(CULPRIT) { (scale, noise) } else { (1.0, 1.0) };
            // Now and then an honest worker draws an unusual batch of training data.
            let noise = noise * self.noises[worker] * if random.chance(0.005) { 5.0 } else { 1.0 };
            gradient.map(|value| scale * (value + noise * random.normal()))
        });
        let method = Method { rule: Rule::TrimmedMean, faulty: 2, nnm: false, clip: None };
        let outcome =
            aggregate(method, &vectors.each_ref().map(|vector| &vector[..]), None).expect("valid vectors");
        let sample = |at| WorkerSample {
            worker: at as u16,
            distance: outcome.distances[at],
            weight: outcome.weights[at],
        };
        Round { model: MODEL.into(), workers: (0..WORKERS).map(sample).collect() }
    }

    /// The clients' traffic in one second. Each client occasionally sends a burst of its own.
    pub fn clients(&self, now: u64, conditions: &mut Conditions) -> [ClientSample; CLIENTS] {
        let flood = conditions.active(now, Fault::ClientFlood).map(|flood| flood.within(20_000.0, 100_000.0));
        let (load, random) = (conditions.load(now), &mut conditions.random);
        std::array::from_fn(|client| {
            let burst = if random.chance(0.005) { 30.0 } else { random.between(0.5, 1.5) };
            let rate =
                flood.filter(|_| client == usize::from(CULPRIT)).unwrap_or(self.rates[client] * load * burst);
            let (commands, errors) = (rate as u64, u64::from(random.chance(0.01)));
            ClientSample {
                client: client as u64,
                address: String::new(),
                commands,
                bytes: 40 * commands,
                errors,
            }
        })
    }
}
