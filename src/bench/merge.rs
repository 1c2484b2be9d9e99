//! `bench merge`: adds the results of load hosts that ran at the same time.

use super::error::LoadError;
use super::record::{Operation, Recorder, TICK, Tick, histogram};
use super::report::{CpuPerOperation, Latency, Merged, Moment, OperationReport, Report};
use super::saved::{self, Saved};

use hdrhistogram::Histogram;
use quorate_core::base::Arrange;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Merges the runs under `inputs`, and writes the result to `output` if that is given.
pub(super) fn run(inputs: &[PathBuf], output: Option<&Path>, command: String) -> Result<Report, LoadError> {
    let mut runs = Vec::new();
    for input in inputs {
        runs.extend(saved::read(input)?);
    }
    check(&runs, output).map_err(LoadError::Usage)?;
    let recorder = add_latencies(&runs);
    let report = Report { command, ..add_reports(&runs, &recorder) };
    if let Some(dir) = output {
        let started = runs.iter().map(|run| run.started).min().unwrap_or_default();
        saved::write(dir, &report, &recorder, SystemTime::UNIX_EPOCH + started)?;
    }
    Ok(report)
}

fn check(runs: &[Saved], output: Option<&Path>) -> Result<(), String> {
    let mut seen = Vec::new();
    for run in runs {
        let (dir, real) = (run.dir.display(), run.dir.canonicalize().ok());
        let sizes = [&runs[0], run].map(|run| run.report.value_bytes);
        if run.ladder.is_some() {
            return Err(format!("{dir} is a ladder; merge only runs at one rate, or use --agents"));
        } else if real == output.and_then(|output| output.canonicalize().ok()) {
            return Err(format!("--results would overwrite the input {dir}; name another directory"));
        } else if seen.contains(&real) {
            return Err(format!("{dir} is named twice; name each run once"));
        } else if sizes[0] != sizes[1] {
            let (first, [its, own]) = (runs[0].dir.display(), sizes);
            return Err(format!(
                "{dir} has values of {own} B and {first} of {its} B; merge only runs with equal values"
            ));
        }
        seen.push(real);
    }
    Ok(())
}

/// Merges the runs' histograms and timelines. The timelines are aligned at their starts, because the hosts'
/// clocks may differ.
pub(super) fn add_latencies(runs: &[Saved]) -> Recorder {
    const FITS: &str = "`saved` has checked the bounds";
    let (mut ticks, mut seconds) = (Vec::<Tick>::new(), Vec::<Histogram<u64>>::new());
    let mut kinds = quorate_core::base::SortedMap::<String, Operation>::new();
    for run in runs {
        ticks.resize(ticks.len().max(run.report.timeline.len()), Tick::default());
        for (place, (tick, moment)) in ticks.iter_mut().zip(&run.report.timeline).enumerate() {
            // A tick has no histogram, so its percentiles are the highest of any host.
            let highest = |nanos: u64, us: f64| nanos.max((us * 1e3) as u64);
            *tick = Tick {
                at: TICK * place as u32,
                ok: tick.ok.saturating_add(moment.ok),
                bad: tick.bad.saturating_add(moment.bad),
                p50: highest(tick.p50, moment.p50_us),
                p99: highest(tick.p99, moment.p99_us),
                max: highest(tick.max, moment.max_us),
            };
        }
        let empty = || Histogram::new(3).expect("three digits are accepted");
        seconds.resize_with(seconds.len().max(run.seconds.len()), empty);
        seconds.iter_mut().zip(&run.seconds).for_each(|(sum, nanos)| sum.add(nanos).expect(FITS));
        for (kind, nanos) in &run.kinds {
            kinds
                .entry(kind.clone())
                .or_default()
                .nanos
                .get_or_insert_with(histogram)
                .add(nanos)
                .expect(FITS);
        }
        for (kind, operation) in &run.report.operations {
            kinds.entry(kind.clone()).or_default().outcomes += operation.outcomes;
        }
    }
    Recorder::assemble(ticks, &seconds, kinds.into_iter().collect())
}

/// Merges the runs' reports. Figures that concern only one host, such as its faults or its baseline, are left
/// out.
fn add_reports(runs: &[Saved], recorder: &Recorder) -> Report {
    let (first, reports) = (&runs[0].report, || runs.iter().map(|run| &run.report));
    let sum = |figure: fn(&Report) -> u64| reports().map(figure).fold(0, u64::saturating_add);
    let achieved_per_s: f64 = reports().map(|report| report.achieved_per_s).sum();
    let load: f64 = reports().map(|report| report.cpu_us_per_op.load * report.achieved_per_s).sum();
    let (read_hits, read_misses) = (sum(|report| report.read_hits), sum(|report| report.read_misses));
    let reads = read_hits as f64 + read_misses as f64;
    let mut workloads: Vec<&str> = reports().map(|report| report.workload.as_str()).collect();
    workloads.arrange();
    workloads.dedup();
    let mut error_texts = BTreeMap::<String, u64>::new();
    for (text, count) in reports().flat_map(|report| &report.error_texts) {
        let total = error_texts.entry(text.clone()).or_default();
        *total = total.saturating_add(*count);
    }
    let is_open_loop = reports().all(|report| report.offered_per_s.is_some());
    Report {
        protocol: first.protocol.clone(),
        nodes: first.nodes,
        durability: first.durability.clone(),
        workload: workloads.join(" + "),
        workload_digest: first.workload_digest.clone(),
        value_bytes: first.value_bytes,
        value_sizes_vary: first.value_sizes_vary,
        connections: sum(|report| report.connections as u64) as usize,
        in_flight: first.in_flight,
        offered_per_s: is_open_loop.then(|| sum(|report| report.offered_per_s.unwrap_or(0))),
        achieved_per_s,
        errors: sum(|report| report.errors),
        indeterminate: sum(|report| report.indeterminate),
        unanswered: sum(|report| report.unanswered),
        read_hits,
        read_misses,
        hit_rate: (0.0 < reads).then(|| read_hits as f64 / reads),
        latency_us: Latency::of(recorder.total()),
        operations: OperationReport::all(recorder),
        // Every host reads the same nodes.
        stages: reports()
            .map(|report| report.stages.clone())
            .find(|stages| !stages.is_empty())
            .unwrap_or_default(),
        merged: Some(Merged { runs: runs.len(), overlap: overlap(runs) }),
        cpu_us_per_op: CpuPerOperation { nodes: None, load: load / achieved_per_s.max(1e-9) },
        error_texts: error_texts.into_iter().collect(),
        timeline: recorder.ticks().iter().map(Moment::of).collect(),
        host: first.host.clone(),
        ..Report::default()
    }
}

/// Returns the time in which all runs were active, as a fraction of the time from the first start to the last
/// end.
fn overlap(runs: &[Saved]) -> f64 {
    let starts = || runs.iter().map(|run| run.started);
    let ends = || runs.iter().map(|run| run.started + TICK * run.report.timeline.len() as u32);
    let common = ends().min().unwrap_or_default().saturating_sub(starts().max().unwrap_or_default());
    common.div_duration_f64(ends().max().unwrap_or_default() - starts().min().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::Place;
    use crate::saved::tests::write_run;

    #[test]
    fn histograms_are_added_and_percentiles_are_not_averaged() {
        let place = Place::choose(None, true).unwrap();
        let fast = write_run(&place.path().join("fast"), 100, &[(95, 1000); 3]);
        let slow = write_run(&place.path().join("slow"), 101, &[(5, 80_000); 3]);
        let (inputs, output) = ([fast.clone(), slow], place.path().join("merged"));
        let report = run(&inputs, Some(&output), String::new()).unwrap();
        let Latency { p90, p99, .. } = report.latency_us;
        assert!((p90 - 1000.0).abs() < 2.0 && (p99 - 80_000.0).abs() < 100.0, "{p90} {p99}");
        assert_eq!((report.achieved_per_s, report.operations["read"].count), (1000.0, 3000));
        assert_eq!(report.operations["read"].outcomes.succeeded, 3000);
        assert_eq!((report.merged, report.timeline[29].ok), (Some(Merged { runs: 2, overlap: 0.5 }), 100));
        assert!(report.to_text().contains("overstates the throughput"));
        assert_eq!(run(&[output], None, String::new()).unwrap().latency_us, report.latency_us);
        let error = |inputs: &[PathBuf], output| run(inputs, output, String::new()).unwrap_err().to_string();
        assert!(error(&inputs, Some(&fast)).contains("would overwrite"));
        assert!(error(&[fast.clone(), fast.join("report.json")], None).contains("named twice"));
    }
}
