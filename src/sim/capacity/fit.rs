//! Fits a [`Calibration`] to benchmarks. The model counts each benchmark's work per command, and least squares finds the costs that
//! explain the measured CPU times. Batch sizes depend on the costs, so this is repeated.

use super::roles::ROLES;
use super::{Calibration, Prediction, RoleFactors, Setup, Work};
use crate::options::ProtocolName;
use quorate_core::base::Arrange;
use quorate_runtime::config::cores::Role;

/// How often the costs are fitted.
const ROUNDS: usize = 3;
/// How strongly a cost is held near its built-in value, scaled to this host. It decides where the benchmarks cannot tell two costs apart.
const PRIOR_WEIGHT: f64 = 0.02;
/// The number of one-way delays over loopback in one replicated write.
const HOPS: f64 = 4.0;

/// What `bench` has measured for a [`Setup`].
#[derive(Clone, Debug)]
pub struct Sample {
    /// The configuration, on one shared host and in a closed loop.
    pub setup: Setup,
    /// Commands per second.
    pub per_second: f64,
    /// The CPU time of all nodes per command.
    pub nodes_us: f64,
    /// The CPU time of the load generator per command.
    pub generator_us: f64,
    /// The resident memory of a node.
    pub memory_bytes: u64,
}

/// What `bench` has measured for one of [`role_probes`].
#[derive(Clone, Debug)]
pub struct RoleSample {
    /// The configuration.
    pub setup: Setup,
    /// The threads of the busiest node: the names of their roles, and their CPU time per command.
    pub threads: Vec<(String, f64)>,
}

/// With this many threads, each role that a layout can separate has its own thread.
pub const ROLE_PROBE_THREADS: usize = 8;

/// The configurations to measure with [`ROLE_PROBE_THREADS`] threads. Long pipelines keep the wake-ups from hiding the work.
pub fn role_probes() -> Vec<Setup> {
    let probe = |(protocol, nodes)| Setup { in_flight: 64, ..Setup::new(protocol, nodes) };
    [(ProtocolName::Raft, 3), (ProtocolName::Pbft, 4)].map(probe).into()
}

/// Finds the factors that give each role (a stage of the node's pipeline) its measured share of a node's CPU
/// time. Only shares are used, because threads that compete for the cores of one host cost more than they do
/// on cores of their own.
pub fn fit_roles(fitted: &Calibration, samples: &[RoleSample]) -> RoleFactors {
    let ratios = |sample: &RoleSample| share_ratios(&sample.setup.predict(fitted).role_us, &sample.threads);
    let ratios: Vec<(Role, f64)> = samples.iter().flat_map(ratios).collect();
    let factor = |role: Role| {
        let mean = geometric_mean(ratios.iter().filter(|it| it.0 == role).map(|it| it.1));
        (role.agent().to_owned(), mean.clamp(*RoleFactors::RANGE.start(), *RoleFactors::RANGE.end()))
    };
    RoleFactors(Role::ALL.map(factor).into())
}

/// For each role, the measured share of its threads divided by their modelled share.
pub(super) fn share_ratios(role_us: &[f64; ROLES], threads: &[(String, f64)]) -> Vec<(Role, f64)> {
    let has = |names: &str, role: Role| names.split(' ').any(|name| name == role.agent());
    let owners = |role| threads.iter().filter(move |(names, _)| has(names, role));
    let modelled = |(names, _): &(String, f64)| -> f64 {
        let own = Role::ALL.into_iter().filter(|role| has(names, *role));
        own.map(|role| role_us[role as usize] / owners(role).count() as f64).sum()
    };
    let scale = role_us.iter().sum::<f64>() / threads.iter().map(|it| it.1).sum::<f64>();
    let ratio =
        |role| scale * owners(role).map(|it| it.1).sum::<f64>() / owners(role).map(modelled).sum::<f64>();
    Role::ALL.map(|role| (role, ratio(role))).into()
}

/// The configurations to measure. Each stresses other costs.
pub fn probes() -> Vec<Setup> {
    use ProtocolName::{Honeybadger, Pbft, Raft};
    let probe = |(protocol, nodes, connections, in_flight, value_bytes)| Setup {
        connections,
        in_flight,
        value_bytes,
        ..Setup::new(protocol, nodes)
    };
    let probes = [
        (Raft, 1, 64, 16, 16),
        (Raft, 3, 64, 16, 16),
        (Raft, 3, 64, 16, 1024),
        (Raft, 3, 1, 1, 256),
        (Raft, 5, 64, 1, 256),
        (Pbft, 4, 64, 16, 256),
        (Pbft, 4, 8, 1, 256),
        (Pbft, 13, 64, 16, 256),
        (Honeybadger, 4, 64, 4, 256),
        (Honeybadger, 4, 64, 128, 256),
        (Honeybadger, 10, 64, 16, 256),
    ];
    probes.into_iter().map(probe).chain([Setup { shards: 2, ..Setup::new(Raft, 5) }]).collect()
}

/// Fits the CPU costs, the delays and the memory of a process to `samples`. `host` has this host's cores and
/// disk, and the costs from which the fit starts.
pub fn fit(host: &Calibration, samples: &[Sample]) -> Calibration {
    let mut fitted = host.clone();
    for round in 0..=ROUNDS {
        let runs: Vec<(&Sample, Prediction)> =
            samples.iter().map(|it| (it, it.setup.predict(&fitted))).collect();
        if 0 < round {
            fit_delays(&mut fitted, &runs);
        }
        if round < ROUNDS {
            let nodes: Vec<_> =
                runs.iter().map(|(sample, run)| (run.work.to_array(), sample.nodes_us)).collect();
            fitted.cpu_us = Work::from_array(least_squares(&nodes, host.cpu_us.to_array()));
            let generator: Vec<_> =
                runs.iter().map(|(sample, run)| ([1.0, run.pipelines], sample.generator_us)).collect();
            fitted.generator_us = least_squares(&generator, host.generator_us);
        }
    }
    // Only a run that writes every key many times has a known amount of data.
    let filled = samples.iter().filter(|sample| sample.setup.keys as f64 <= sample.per_second);
    let process = |it: &Sample| {
        it.memory_bytes.saturating_sub(it.setup.keys * (it.setup.value_bytes as u64 + host.key_bytes))
    };
    let mut sizes: Vec<u64> = filled.map(process).collect();
    sizes.arrange();
    Calibration { process_bytes: sizes.get(sizes.len() / 2).copied().unwrap_or(host.process_bytes), ..fitted }
}

/// Fits the delays that account for the throughput that CPU time does not explain: `slowdown` under load, and
/// `loopback_us` with one command in flight.
fn fit_delays(fitted: &mut Calibration, runs: &[(&Sample, Prediction)]) {
    let is_alone = |sample: &Sample| sample.setup.window() == 1;
    let loaded = runs.iter().filter(|(sample, _)| !is_alone(sample));
    let excess = geometric_mean(loaded.map(|(sample, run)| run.per_second / sample.per_second));
    fitted.slowdown = (fitted.slowdown * excess).clamp(0.5, 4.0);
    for (sample, run) in runs.iter().filter(|(sample, run)| is_alone(sample) && 0.0 < run.per_second) {
        let missing_us = 1e6 / sample.per_second - 1e6 / run.per_second;
        fitted.loopback_us = (fitted.loopback_us + missing_us / HOPS).clamp(1.0, 1000.0);
    }
}

fn geometric_mean(ratios: impl Iterator<Item = f64>) -> f64 {
    let logarithms: Vec<f64> = ratios.map(f64::ln).filter(|logarithm| logarithm.is_finite()).collect();
    (logarithms.iter().sum::<f64>() / logarithms.len().max(1) as f64).exp()
}

/// Finds, by coordinate descent, the positive costs that minimise the squared relative errors of `rows`. Each
/// row has the counts of work and the measured total. The costs are held near `prior`, scaled to the measured
/// speed.
pub(super) fn least_squares<const N: usize>(rows: &[([f64; N], f64)], prior: [f64; N]) -> [f64; N] {
    let total = |counts: &[f64; N], costs: &[f64; N]| {
        counts.iter().zip(costs).map(|(count, cost)| count * cost).sum::<f64>()
    };
    let speed = geometric_mean(rows.iter().map(|(counts, measured)| measured / total(counts, &prior)));
    let prior = prior.map(|cost| cost * speed);
    let mut costs = prior;
    for kind in (0..N).cycle().take(1000 * N) {
        // The unknown is the cost as a multiple of its prior.
        let (mut slope, mut curvature) = (PRIOR_WEIGHT * (1.0 - costs[kind] / prior[kind]), PRIOR_WEIGHT);
        for (counts, measured) in rows {
            let share = counts[kind] * prior[kind] / measured;
            slope += share * (1.0 - total(counts, &costs) / measured);
            curvature += share * share;
        }
        costs[kind] = (costs[kind] + prior[kind] * slope / curvature).max(prior[kind] / 10.0).max(0.001);
    }
    costs
}
