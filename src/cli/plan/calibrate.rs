//! `quorate plan calibrate`: times the disk, runs a few short benchmarks, and saves the costs that explain them.

use super::report;
use crate::exit::{Exit, Failure};
use crate::output::{Output, columns};
use clap::Args;
use quorate_bench::data_dir::Place;
use quorate_bench::units::grouped;
use quorate_runtime::io::affinity;
use quorate_sim::capacity::fit::{self, Sample};
use quorate_sim::capacity::{Calibration, Setup};
use serde_json::{Value, json};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The file that the disk is timed with, and the sizes of its small and large writes.
const FILE_BYTES: usize = 64 << 20;
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
/// The time for the writes of each size, which bounds the calibration on a slow disk.
const TIMED_FOR: Duration = Duration::from_secs(1);

/// The arguments of `quorate plan calibrate`.
#[derive(Args, Debug)]
pub(super) struct CalibrateArgs {
    /// A directory on the disk that the nodes will use [default: as for `bench`]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Where to save the result [default: quorate/calibration.json in $XDG_STATE_HOME or ~/.local/state]
    #[arg(long, value_name = "FILE", env = "QUORATE_CALIBRATION")]
    calibration: Option<PathBuf>,
}

/// A calibration, and its file unless it is the built-in one.
pub(super) struct Model {
    pub calibration: Calibration,
    pub file: Option<PathBuf>,
}

fn usual_file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    Some(state.join("quorate/calibration.json"))
}

pub(super) fn load(named: Option<&Path>) -> Result<Model, Failure> {
    let Some(file) = named.map(PathBuf::from).or_else(|| usual_file().filter(|file| file.exists())) else {
        return Ok(Model { calibration: Calibration::default(), file: None });
    };
    let text = std::fs::read_to_string(&file).map_err(|error| Failure::io(&file, "read it", &error))?;
    let invalid = |why| {
        Failure::usage(format!(
            "{} is not a calibration: {why}; run `quorate plan calibrate`",
            file.display()
        ))
    };
    Ok(Model { calibration: Calibration::parse(&text).map_err(invalid)?, file: Some(file) })
}

pub(super) fn run(args: &CalibrateArgs, output: Output) -> Result<(), Failure> {
    let file = args.calibration.clone().or_else(usual_file);
    let file = file.ok_or_else(|| {
        Failure::usage("there is no home directory to save the result in; pass --calibration FILE")
    })?;
    let parent = file.parent().unwrap_or(Path::new(""));
    std::fs::create_dir_all(parent).map_err(|error| Failure::io(parent, "create it", &error))?;
    output.progress()("timing the disk");
    let place = Place::choose(args.dir.as_deref(), false)
        .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    let (sync_us, disk_bytes_per_s) =
        time_disk(place.path()).map_err(|error| Failure::io(place.path(), "write there", &error))?;
    let host = Calibration {
        cores: affinity::cores().len().max(1),
        sync_us,
        disk_bytes_per_s,
        ..Calibration::default()
    };
    let (probes, mut samples) = (fit::probes(), Vec::new());
    for (index, setup) in probes.iter().enumerate() {
        output.progress()(&format!("benchmark {} of {}: {}", index + 1, probes.len(), flags(setup)));
        samples.push(measure(setup, place.path())?);
    }
    output.progress()("fitting the costs");
    let model = Model { calibration: fit::fit(&host, &samples), file: Some(file.clone()) };
    let text = serde_json::to_string_pretty(&model.calibration).expect("plain data") + "\n";
    std::fs::write(&file, text).map_err(|error| Failure::io(&file, "write it", &error))?;
    let runs: Vec<_> = samples
        .iter()
        .map(|it| (flags(&it.setup), it.per_second, it.setup.predict(&model.calibration).per_second))
        .collect();
    let text = || {
        let head = ["BENCHMARK", "MEASURED/S", "MODEL/S"].map(String::from).to_vec();
        let rows = runs
            .iter()
            .map(|(flags, measured, modelled)| vec![flags.clone(), grouped(*measured), grouped(*modelled)]);
        format!(
            "{}\n{}",
            columns(&std::iter::once(head).chain(rows).collect::<Vec<_>>()),
            report::caveat(&model)
        )
    };
    output.print(text, || {
        let run = |(flags, measured, modelled): &(String, f64, f64)| json!({"flags": flags, "achieved_per_s": measured, "predicted_per_s": modelled});
        json!({"file": file, "calibration": model.calibration, "benchmarks": runs.iter().map(run).collect::<Value>()})
    });
    Ok(())
}

/// Overwrites a file, as the log does. Returns the percentiles of a small synced write, and the bandwidth of large ones.
fn time_disk(dir: &Path) -> std::io::Result<([f64; 5], f64)> {
    let (file, bytes) = (File::create_new(dir.join("timed"))?, vec![1; LARGE_BYTES]);
    (0..FILE_BYTES).step_by(LARGE_BYTES).try_for_each(|at| file.write_all_at(&bytes, at as u64))?;
    file.sync_all()?;
    let times_us = |size: usize| -> std::io::Result<Vec<f64>> {
        let (begun, mut times) = (Instant::now(), Vec::new());
        while begun.elapsed() < TIMED_FOR {
            let write = Instant::now();
            file.write_all_at(&bytes[..size], (times.len() * size % FILE_BYTES) as u64)?;
            file.sync_data()?;
            times.push((write.elapsed().as_secs_f64() * 1e6).max(1.0));
        }
        times.sort_by(f64::total_cmp);
        Ok(times)
    };
    let (small, large) = (
        Calibration::percentiles(&times_us(SMALL_BYTES)?),
        Calibration::percentiles(&times_us(LARGE_BYTES)?),
    );
    let transfer_us = (large[1] - small[1]).max(large[1] / 4.0);
    Ok((small, (LARGE_BYTES as f64 / transfer_us * 1e6).max(1e5)))
}

fn flags(setup: &Setup) -> String {
    let Setup { nodes, shards, connections, in_flight, value_bytes, .. } = setup;
    format!(
        "--protocol {} --nodes {nodes} --shards {shards} --partitions {shards} -c {connections} -P {in_flight} -d {value_bytes}",
        setup.protocol.kind().name()
    )
}

fn measure(setup: &Setup, dir: &Path) -> Result<Sample, Failure> {
    let failed =
        |why: String| Failure::new(Exit::Error, format!("`quorate bench {}` failed: {why}", flags(setup)));
    let mut command = Command::new(std::env::current_exe().map_err(|error| failed(error.to_string()))?);
    command.arg("bench").args(flags(setup).split(' ')).args([
        "-t",
        "2s",
        "--warm-up",
        "700ms",
        "--no-results",
        "-o",
        "json",
    ]);
    let out = command.arg("--dir").arg(dir).output().map_err(|error| failed(error.to_string()))?;
    let report: Value = serde_json::from_slice(&out.stdout).unwrap_or_default();
    let number = |value: &Value| {
        let why = || {
            failed(
                String::from_utf8_lossy(&out.stderr).lines().last().unwrap_or("no command succeeded").into(),
            )
        };
        value.as_f64().filter(|number| 0.0 < *number).ok_or_else(why)
    };
    Ok(Sample {
        setup: setup.clone(),
        per_second: number(&report["achieved_per_s"])?,
        nodes_us: number(&report["cpu_us_per_op"]["nodes"])?,
        generator_us: number(&report["cpu_us_per_op"]["load"])?,
        memory_bytes: number(&report["memory_bytes_per_node"])? as u64,
    })
}
