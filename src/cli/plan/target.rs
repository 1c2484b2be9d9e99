//! The configurations that meet a target: for each protocol that tolerates the faults, the smallest hosts that carry the rate.

use super::calibrate::Model;
use super::estimate::Estimate;
use super::{PlanArgs, WINDOW_MAX, report};
use crate::exit::{Exit, Failure};
use crate::output::{Output, columns};
use quorate_bench::Objective;
use quorate_bench::cli::Rate;
use quorate_bench::units::grouped;
use quorate_sim::ProtocolName;
use quorate_sim::capacity::Setup;
use serde_json::{Value, json};

/// The sizes of host that are tried.
const CORES: [u8; 5] = [1, 2, 4, 8, 16];

const TAILS: &str = "Real tail latencies can be several times longer; confirm them with `quorate bench`.";

struct Candidate {
    setup: Setup,
    estimate: Estimate,
    /// Why it misses the target.
    miss: Option<String>,
}

pub(super) fn run(args: &PlanArgs, model: &Model, output: Output) -> Result<(), Failure> {
    let Rate::PerSecond(rate) = args.rate else {
        return Err(Failure::usage("a target needs a rate; add --rate N"));
    };
    let slo = args.slo.clone().unwrap_or_default();
    let mut protocols = args.protocols();
    if args.named_protocol().is_none() || args.tolerate_byzantine.is_some() {
        protocols
            .retain(|protocol| protocol.capabilities().is_byzantine() == args.tolerate_byzantine.is_some());
    }
    if protocols.is_empty() {
        return Err(Failure::usage(
            "this protocol tolerates no Byzantine node; leave out --protocol or --tolerate-byzantine",
        ));
    }
    let search = |protocol| smallest(args, protocol, (rate, &slo), model, output);
    let candidates = protocols.into_iter().map(search).collect::<Result<Vec<_>, _>>()?;
    let (met, missed): (Vec<_>, Vec<_>) = candidates.iter().partition(|candidate| candidate.miss.is_none());
    let text = || {
        let header =
            report::COLUMNS.iter().chain(&["likely", "target"]).map(|name| name.to_uppercase()).collect();
        let row = |it: &&Candidate| {
            let verdict = it.miss.as_ref().map_or("met".into(), |why| format!("missed: {why}"));
            [report::row(&it.setup, &it.estimate.prediction), vec![it.estimate.rates(), verdict]].concat()
        };
        let table =
            columns(&std::iter::once(header).chain(met.iter().chain(&missed).map(row)).collect::<Vec<_>>());
        format!(
            "Target: {}/s within {slo}\n\n{table}\n{}\n{TAILS}",
            grouped(rate as f64),
            report::caveat(model)
        )
    };
    let to_json = |it: &&Candidate| {
        let mut object = report::to_json(&it.setup, &it.estimate, model);
        object["missed"] = json!(it.miss);
        object
    };
    let list = |candidates: &[&Candidate]| candidates.iter().map(to_json).collect::<Value>();
    output.print(text, || json!({"rate": rate, "slo": slo.to_string(), "configurations": list(&met), "rejected": list(&missed)}));
    match met.is_empty() {
        true => Err(Failure::new(
            Exit::CheckFailed,
            "no configuration meets the target; relax it, or change the network or the disks",
        )),
        false => Ok(()),
    }
}

/// Returns the pairs of cores and shards to try, in order. More cores come first, because more threads need
/// no change in the clients. More shards then parallelise the roles that have only one thread per shard.
fn layouts(args: &PlanArgs) -> Vec<(u8, u8)> {
    let sizes = args.cores.map_or(CORES.to_vec(), |cores| vec![cores]);
    let mut layouts: Vec<_> = sizes.iter().map(|cores| (*cores, args.shards.unwrap_or(1))).collect();
    if let (None, Some(&cores)) = (args.shards, sizes.last()) {
        let most = args.partitions.map_or(cores, |count| count.min(cores));
        layouts.extend(
            (2..=most).filter(|it| it.is_power_of_two() || *it == most).map(|shards| (cores, shards)),
        );
    }
    layouts
}

/// The smallest hosts that meet the target, or else the last that were tried.
fn smallest(
    args: &PlanArgs,
    protocol: ProtocolName,
    (rate, slo): (u64, &Objective),
    model: &Model,
    output: Output,
) -> Result<Candidate, Failure> {
    let faults = usize::from(args.tolerate_byzantine.or(args.tolerate).unwrap_or(1));
    let needed = if protocol.capabilities().is_byzantine() { 3 * faults + 1 } else { 2 * faults + 1 };
    let nodes = (args.nodes.is_none() && args.regions.is_none()).then_some(needed);
    let mut last = None;
    for (cores, shards) in layouts(args) {
        let mut setup = Setup { shards: shards.into(), ..args.setup(protocol, nodes, Some(cores))? };
        if args.in_flight.is_none() {
            // By Little's law, this many are in flight when every command takes as long as the objective allows.
            let window = rate as f64 * slo.limits_us().map(|(_, us)| us).fold(0.0, f64::max) / 1e6;
            setup.in_flight = ((window as usize).min(WINDOW_MAX) / setup.connections).max(setup.in_flight);
        }
        output.progress()(&format!("simulating {}", report::describe(&setup)));
        let prediction = args.predict(&setup, model);
        let estimate = args.estimate(prediction, &setup, model);
        let behind = (estimate.per_second[0] < rate as f64).then(|| format!("only {}/s", estimate.rates()));
        let miss = behind.or_else(|| slo.exceeded(&report::latency(&estimate.prediction)));
        // Try a larger host only if a thread is busy, because more cores do not shorten a round trip.
        let needs_cores = miss.is_some() && 0.5 < estimate.prediction.utilization.thread;
        last = Some(Candidate { setup, estimate, miss });
        if !needs_cores {
            break;
        }
    }
    Ok(last.expect("one size was tried"))
}
