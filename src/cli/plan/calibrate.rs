//! `quorate plan calibrate`: times the disk, runs a few short benchmarks, fits the planner's cost model to
//! their results, and saves it.

use super::report;
use crate::exit::{Exit, Failure};
use crate::output::{Output, columns};
use clap::Args;
use quorate_bench::data_dir::Place;
use quorate_bench::units::grouped;
use quorate_runtime::config::text_file;
use quorate_runtime::io::affinity;
use quorate_sim::capacity::fit::{self, ROLE_PROBE_THREADS, RoleSample, Sample};
use quorate_sim::capacity::{Calibration, RoleFactors, Setup};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The size of the file that the disk is timed with, and of its small and large writes.
const FILE_BYTES: usize = 64 << 20;
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
/// The time for the writes of each size, which bounds the calibration on a slow disk.
const TIMED_FOR: Duration = Duration::from_secs(1);

/// The arguments of `quorate plan calibrate`.
#[derive(Args, Clone, Debug)]
pub(super) struct CalibrateArgs {
    /// A directory on the disk that the nodes will use [default: as for `bench`]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Where to save the result [default: quorate/calibration.json in $XDG_STATE_HOME or ~/.local/state]
    #[arg(long, value_name = "FILE", env = "QUORATE_CALIBRATION")]
    calibration: Option<PathBuf>,
}

/// The planner's cost model, with the file that it was read from unless it is the built-in one.
pub(super) struct Model {
    pub calibration: Calibration,
    /// Corrections to the modelled CPU cost of each role that a thread can run, such as `store` or `log`.
    pub roles: RoleFactors,
    pub file: Option<PathBuf>,
    /// How a workload has changed the plan.
    pub remarks: Vec<String>,
}

impl Model {
    fn new(calibration: Calibration, roles: RoleFactors, file: Option<PathBuf>) -> Model {
        Model { calibration, roles, file, remarks: Vec::new() }
    }
}

fn usual_file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    Some(state.join("quorate/calibration.json"))
}

pub(super) fn load(named: Option<&Path>) -> Result<Model, Failure> {
    let Some(file) = named.map(PathBuf::from).or_else(|| usual_file().filter(|file| file.exists())) else {
        return Ok(Model::new(Calibration::default(), RoleFactors::built_in(), None));
    };
    let text = text_file::read(&file, text_file::CONFIG_BYTES_MAX)
        .map_err(|error| Failure::io(&file, "read it", &error))?;
    let invalid = |why| {
        Failure::usage(format!(
            "{} is not a calibration: {why}; run `quorate plan calibrate`",
            file.display()
        ))
    };
    let calibration = Calibration::parse(&text).map_err(invalid)?;
    Ok(Model::new(calibration, RoleFactors::parse(&text).map_err(invalid)?, Some(file)))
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
    let (samples, role_samples) = measure_all(place.path(), output)?;
    output.progress()("fitting the costs");
    let calibration = fit::fit(&host, &samples);
    let roles = fit::fit_roles(&calibration, &role_samples);
    let model = Model::new(calibration, roles, Some(file.clone()));
    let mut saved = json!(model.calibration);
    saved["roles"] = json!(model.roles);
    let text = serde_json::to_string_pretty(&saved).expect("plain data") + "\n";
    std::fs::write(&file, text).map_err(|error| Failure::io(&file, "write it", &error))?;
    let runs: Vec<_> = samples
        .iter()
        .map(|it| (flags(&it.setup), it.per_second, it.setup.predict(&model.calibration).per_second))
        .collect();
    let text = || {
        let header = ["BENCHMARK", "MEASURED/S", "MODEL/S"].map(String::from).to_vec();
        let rows = runs
            .iter()
            .map(|(flags, measured, modelled)| vec![flags.clone(), grouped(*measured), grouped(*modelled)]);
        format!(
            "{}\n{}",
            columns(&std::iter::once(header).chain(rows).collect::<Vec<_>>()),
            report::caveat(&model)
        )
    };
    output.print(text, || {
        let run = |(flags, measured, modelled): &(String, f64, f64)| json!({"flags": flags, "achieved_per_s": measured, "predicted_per_s": modelled});
        json!({"file": file, "calibration": saved, "benchmarks": runs.iter().map(run).collect::<Value>()})
    });
    Ok(())
}

/// Overwrites a file, as the log does. Returns the percentiles of a small synced write, and the bandwidth of large ones.
fn time_disk(dir: &Path) -> std::io::Result<([f64; 5], f64)> {
    let (file, bytes) = (File::create_new(dir.join("timed"))?, vec![1; LARGE_BYTES]);
    (0..FILE_BYTES).step_by(LARGE_BYTES).try_for_each(|at| file.write_all_at(&bytes, at as u64))?;
    file.sync_all()?;
    let times_us = |size: usize| -> std::io::Result<Vec<f64>> {
        let (started, mut times) = (Instant::now(), Vec::new());
        while started.elapsed() < TIMED_FOR {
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

/// Runs all calibration benchmarks: first those that fit the overall costs, then those with several threads
/// that fit the cost of each role.
fn measure_all(dir: &Path, output: Output) -> Result<(Vec<Sample>, Vec<RoleSample>), Failure> {
    let (probes, role_probes) = (fit::probes(), fit::role_probes());
    let (count, mut started) = (probes.len() + role_probes.len(), 0);
    let mut run = |flags: String| {
        started += 1;
        output.progress()(&format!("benchmark {started} of {count}: {flags}"));
        Run::of(flags, &["-t".as_ref(), "2s".as_ref(), "--dir".as_ref(), dir.as_os_str()])
    };
    let (mut samples, mut role_samples) = (Vec::new(), Vec::new());
    for setup in probes {
        samples.push(run(flags(&setup))?.sample(setup)?);
    }
    for setup in role_probes {
        let flags = format!("{} --set placement.cores={ROLE_PROBE_THREADS}", flags(&setup));
        role_samples.push(run(flags)?.role_sample(setup)?);
    }
    Ok((samples, role_samples))
}

/// One run of `quorate bench`.
pub(super) struct Run {
    flags: String,
    pub report: Value,
    /// The last line of its standard error, which explains a missing figure.
    complaint: String,
}

fn failed(flags: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Error, format!("`quorate bench {flags}` failed: {why}"))
}

impl Run {
    /// Runs it with `flags`, which are separated by spaces, and with `more`.
    pub fn of(flags: String, more: &[&OsStr]) -> Result<Run, Failure> {
        let mut command = Command::new(std::env::current_exe().map_err(|error| failed(&flags, &error))?);
        command.arg("bench").args(flags.split(' ')).args("--warm-up 700ms --no-results -o json".split(' '));
        // `bench` refuses a password for a cluster of its own.
        command.env_remove("QUORATE_PASSWORD");
        let out = command.args(more).output().map_err(|error| failed(&flags, &error))?;
        let complaint =
            String::from_utf8_lossy(&out.stderr).lines().last().unwrap_or("no command succeeded").into();
        Ok(Run { flags, report: serde_json::from_slice(&out.stdout).unwrap_or_default(), complaint })
    }

    /// The positive number at a JSON pointer.
    pub fn number(&self, pointer: &str) -> Result<f64, Failure> {
        let number = self.report.pointer(pointer).and_then(Value::as_f64);
        number.filter(|number| 0.0 < *number).ok_or_else(|| failed(&self.flags, &self.complaint))
    }

    fn sample(&self, setup: Setup) -> Result<Sample, Failure> {
        Ok(Sample {
            setup,
            per_second: self.number("/achieved_per_s")?,
            nodes_us: self.number("/cpu_us_per_op/nodes")?,
            generator_us: self.number("/cpu_us_per_op/load")?,
            memory_bytes: self.number("/memory_bytes_per_node")? as u64,
        })
    }

    fn role_sample(&self, setup: Setup) -> Result<RoleSample, Failure> {
        self.number("/busiest_node/cpu_us_per_op")?;
        let thread = |it: &Value| Some((it["roles"].as_str()?.to_owned(), it["cpu_us_per_op"].as_f64()?));
        let threads = self.report["busiest_node"]["threads"].as_array().into_iter().flatten();
        Ok(RoleSample { setup, threads: threads.filter_map(thread).collect() })
    }
}
