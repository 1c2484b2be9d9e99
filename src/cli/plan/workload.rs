//! Fits the planner to a `--workload`. The model knows only `GET` and `SET`, so what other commands cost is
//! measured on a temporary cluster.

use super::calibrate::{Model, Run};
use super::estimate::duration;
use super::{PlanArgs, VALUE_BYTES_MAX};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use quorate_bench::Choice;
use quorate_bench::cli::Rate;
use quorate_bench::units::grouped;
use quorate_sim::ProtocolName;
use quorate_sim::capacity::Setup;
use serde_json::Value;

/// All of them run the writes and only the leader runs the reads, which tells the two costs apart.
const NODES: usize = 3;
/// Errors are cheap, so an operation that fails more often than this would seem to cost too little.
const FAILURES_ONE_IN: u64 = 10;
/// The costs are given as multiples of that of an execution, which a calibration may have fitted as 0.
const EXECUTION_US_MIN: f64 = 0.05;

/// What the planner simulates.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub keys: u64,
    pub value_bytes: usize,
    pub reads: f64,
    pub executions: [f64; 2],
}

/// Sets the load from the flags and the workload. With bursts, it raises the rate to theirs.
pub(super) fn resolve(args: &mut PlanArgs, model: &mut Model, output: Output) -> Result<(), Failure> {
    let choice = args.workload.clone();
    let keys = args.keys.or_else(|| choice.as_ref()?.keys()).unwrap_or(100_000);
    let value_bytes = args.value_bytes.or_else(|| choice.as_ref()?.value_bytes()).unwrap_or(256);
    args.load = Load { keys, value_bytes, reads: f64::from(args.reads) / 100.0, executions: [1.0; 2] };
    let Some(choice) = choice else { return Ok(()) };
    args.value_bytes.map_or(Ok(()), |_| choice.check_value_bytes()).map_err(Failure::usage)?;
    let outline = choice.outline(value_bytes);
    if VALUE_BYTES_MAX < outline.write_bytes {
        let bytes = grouped(outline.write_bytes as f64);
        return Err(Failure::usage(format!(
            "the mean write has {bytes} bytes, but the model covers up to 1MiB; use `quorate bench`"
        )));
    }
    args.load = Load { value_bytes: outline.write_bytes, reads: outline.read_share, ..args.load };
    if let (Rate::PerSecond(mean), true) = (args.rate, 1.0 < outline.burst_factor) {
        let peak = mean as f64 * outline.burst_factor;
        args.rate = Rate::PerSecond(peak as u64);
        let [mean, peak] = [mean as f64, peak].map(grouped);
        model.remarks.push(format!(
            "At a mean of {mean}/s the workload's bursts reach {peak}/s, so the plan is for that rate."
        ));
    }
    if outline.is_plain {
        return Ok(());
    }
    // Measuring takes long, so mistakes in the other flags are reported first.
    args.setup(args.named_protocol().unwrap_or_default(), None, args.cores)?;
    output.progress()(&format!(
        "measuring the workload's commands on {} keys, which are written first",
        grouped(keys as f64)
    ));
    fit(&mut args.load, &measure(&choice, keys, args.value_bytes)?, model)
}

fn measure(choice: &Choice, keys: u64, value_bytes: Option<usize>) -> Result<Run, Failure> {
    let size = value_bytes.map_or(String::new(), |bytes| format!(" -d {bytes}"));
    let flags = format!("--nodes {NODES} --keys {keys}{size} --arrivals even");
    let run = Run::of(flags, &["-t", "5s", "--workload", &choice.source].map(AsRef::as_ref))?;
    let fails = |(name, operation): (&String, &Value)| {
        let count = |field: &str| operation[field].as_u64().unwrap_or(0);
        (count("succeeded") < FAILURES_ONE_IN * count("errors")).then(|| format!("{name} fails"))
    };
    let failing = run.report["operations"].as_object().and_then(|all| all.iter().find_map(fails));
    match run.report["preload"]["error"].as_str().or(failing.as_deref()) {
        Some(why) => Err(Failure::new(
            Exit::ServerError,
            format!("the workload cannot be measured ({why}); `quorate bench --workload` shows its errors"),
        )),
        None => Ok(run),
    }
}

/// Charges to the commands whatever the nodes have used beyond the model of `GET` and `SET`.
fn fit(load: &mut Load, run: &Run, model: &mut Model) -> Result<(), Failure> {
    let (Load { keys, value_bytes, reads, .. }, calibration) = (*load, &mut model.calibration);
    calibration.cpu_us.execution = calibration.cpu_us.execution.max(EXECUTION_US_MIN);
    let plain =
        Setup { keys, value_bytes, reads, ..Setup::new(ProtocolName::default(), NODES) }.predict(calibration);
    let all_us = run.number("/cpu_us_per_op/nodes")?;
    let cores = (0..NODES).map(|node| run.number(&format!("/by_node/{node}/cpu_cores")));
    let cores = cores.collect::<Result<Vec<_>, _>>()?;
    let leader_us = all_us * cores.iter().copied().fold(0.0, f64::max) / cores.iter().sum::<f64>();
    let at_leader = (leader_us - plain.busiest_cpu_us_per_op).max(0.0);
    let at_follower = match reads {
        0.0 => at_leader,
        _ => ((all_us - plain.cpu_us_per_op - at_leader) / (NODES - 1) as f64).clamp(0.0, at_leader),
    };
    let per_command = |us: f64, share: f64| if 0.0 < share { us / share } else { 0.0 };
    let extra_us = [per_command(at_leader - at_follower, reads), per_command(at_follower, 1.0 - reads)];
    load.executions = extra_us.map(|us| 1.0 + us / calibration.cpu_us.execution);
    let memory = run.number("/memory_bytes_of_largest")? as u64;
    calibration.process_bytes += memory.saturating_sub(plain.memory_bytes);
    let [read, write] = extra_us.map(duration);
    model.remarks.push(format!("On this host, the workload's mean read took {read} more than a GET, and its mean write {write} more than a SET."));
    Ok(())
}
