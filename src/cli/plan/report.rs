//! Predictions as text, as JSON and as a page.

use super::PlanArgs;
use super::calibrate::Model;
use super::estimate::{Estimate, duration, rate, rounded};
use crate::exit::Failure;
use crate::output::{Output, columns};
use quorate_bench::page::{Curve, scaling_page};
use quorate_bench::report::Latency;
use quorate_core::limits::NODES_MAX;
use quorate_sim::ProtocolName;
use quorate_sim::capacity::{Prediction, Setup, ThreadLoad};
use serde_json::{Value, json};
use std::path::Path;

pub(super) const COLUMNS: [&str; 7] =
    ["protocol", "nodes", "cores", "commands/s", "p50", "p99.9", "bottleneck"];

pub(super) fn latency(prediction: &Prediction) -> Latency {
    let [p50, p90, p99, p999, max] = prediction.latency_us;
    Latency { p50, p90, p99, p999, max }
}

pub(super) fn describe(setup: &Setup) -> String {
    let regions = if setup.regions == 1 { String::new() } else { format!(" in {} regions", setup.regions) };
    let hosts = match setup.cores {
        Some(1) => "each with 1 core".into(),
        Some(cores) => format!("each with {cores} cores"),
        None => "on one host with the load generator".to_string(),
    };
    let shards = if setup.shards == 1 { String::new() } else { format!(", {} shards", setup.shards) };
    let replicas = setup.replicas.map_or(String::new(), |count| format!(", {count} replicas"));
    format!("{}, {} nodes{regions}, {hosts}{shards}{replicas}", setup.protocol.kind().name(), setup.nodes)
}

pub(super) fn caveat(model: &Model) -> String {
    let caveat = match &model.file {
        Some(file) => format!("These are predictions, not measurements. Calibration: {}", file.display()),
        None => "These are predictions, not measurements. They use the built-in calibration, so their bands may not hold here; `quorate plan calibrate` fits one to this host.".into(),
    };
    [&model.remarks[..], &[caveat]].concat().join("\n")
}

/// The cells under [`COLUMNS`].
pub(super) fn row(setup: &Setup, prediction: &Prediction) -> Vec<String> {
    let (name, latency) = (setup.protocol.kind().name().to_owned(), latency(prediction));
    let cores = setup.cores.map_or("shared".into(), |cores| cores.to_string());
    let cores = if setup.shards == 1 { cores } else { format!("{cores}, {} shards", setup.shards) };
    let bottleneck = match prediction.busiest_thread() {
        Some(thread) if prediction.bottleneck == "thread" => format!("thread ({})", thread.roles),
        _ => prediction.bottleneck.into(),
    };
    let rate = rate(prediction);
    vec![
        name,
        setup.nodes.to_string(),
        cores,
        rate,
        duration(latency.p50),
        duration(latency.p999),
        bottleneck,
    ]
}

fn explain_thread(busiest: &ThreadLoad) -> String {
    let roles = &busiest.roles;
    // These roles never get a second thread.
    let is_alone = ["replica", "store", "log", "rx tx"].contains(&roles.as_str());
    let cure = if is_alone {
        "more cores do not split it, but more partitions on more hosts or shards do"
    } else {
        "add cores"
    };
    format!("thread {} ({roles}) is busy; {cure}", busiest.thread)
}

fn explain(prediction: &Prediction) -> String {
    if let Some(busiest) = prediction.busiest_thread().filter(|_| prediction.bottleneck == "thread") {
        return explain_thread(busiest);
    }
    let text = match prediction.bottleneck {
        "cpu" => "the cores of a host are busy; add cores",
        "disk" => "a disk's bandwidth is used up",
        "network" => "a link's bandwidth is used up",
        "generator" => "the load generator's thread is busy",
        "latency" => {
            "nothing is busy; the clients wait for round trips and syncs, so put more commands in flight"
        }
        _ => "the cluster keeps up with the offered rate",
    };
    text.into()
}

/// Formats the load of each thread. Returns an empty string for a node with one thread.
fn thread_table(threads: &[ThreadLoad]) -> String {
    if threads.len() < 2 {
        return String::new();
    }
    let header = ["THREAD", "SHARD", "BUSY", "CPU/COMMAND", "ROLES"].map(String::from).to_vec();
    let row = |it: &ThreadLoad| {
        let busy = format!("{:.0} %", 100.0 * it.utilization);
        vec![it.thread.to_string(), it.shard.to_string(), busy, duration(it.cpu_us_per_op), it.roles.clone()]
    };
    columns(&std::iter::once(header).chain(threads.iter().map(row)).collect::<Vec<_>>()) + "\n"
}

/// A node's memory if it caches no long value.
fn memory_bytes_min(setup: &Setup, prediction: &Prediction) -> u64 {
    const SHORT_VALUE_BYTES_MAX: usize = 128;
    /// What a value on disk leaves in memory.
    const REFERENCE_BYTES: usize = 50;
    // The bytes of other commands say little about the values that they leave.
    let is_plain = setup.executions == [1.0; 2];
    let freed = if is_plain && SHORT_VALUE_BYTES_MAX < setup.value_bytes {
        setup.value_bytes - REFERENCE_BYTES
    } else {
        0
    };
    prediction.memory_bytes.saturating_sub(setup.keys.saturating_mul(freed as u64))
}

pub(super) fn to_text(setup: &Setup, estimate: &Estimate, model: &Model) -> String {
    let (prediction, [least, most]) = (&estimate.prediction, estimate.p50_us.map(duration));
    let (latency, used) = (latency(prediction), prediction.utilization);
    let megabytes = |bytes: f64| format!("{} MB", rounded(bytes / 1e6));
    let on_disk = Some(memory_bytes_min(setup, prediction)).filter(|bytes| *bytes < prediction.memory_bytes);
    let on_disk = on_disk
        .map_or(String::new(), |bytes| format!(", or {} with the values on disk", megabytes(bytes as f64)));
    let shares = [("cpu", used.cpu), ("thread", used.thread), ("disk", used.disk), ("network", used.network)];
    let rows = [
        ("cluster", describe(setup)),
        ("partitions", estimate.partitions.to_string()),
        ("throughput", format!("{} commands/s (likely {})", rate(prediction), estimate.rates())),
        (
            "latency",
            format!(
                "p50 {} (likely {least} to {most}), p99.9 {} or more",
                duration(latency.p50),
                duration(latency.p999)
            ),
        ),
        (
            "bandwidth",
            format!(
                "{}/s to peers, {}/s of log, on the busiest node",
                megabytes(prediction.peer_bytes_per_s),
                megabytes(prediction.log_bytes_per_s)
            ),
        ),
        (
            "CPU/command",
            format!(
                "{} over all nodes, {} on the busiest",
                duration(prediction.cpu_us_per_op),
                duration(prediction.busiest_cpu_us_per_op)
            ),
        ),
        ("memory", format!("{} per node{on_disk}", megabytes(prediction.memory_bytes as f64))),
        ("utilization", shares.map(|(name, share)| format!("{name} {:.0} %", share * 100.0)).join(", ")),
        ("bottleneck", format!("{}: {}", prediction.bottleneck, explain(prediction))),
    ];
    let summary = columns(&rows.map(|(name, text)| vec![name.to_owned(), text]));
    format!("{summary}\n{}{}", thread_table(&prediction.threads), caveat(model))
}

pub(super) fn to_json(setup: &Setup, estimate: &Estimate, model: &Model) -> Value {
    let prediction = &estimate.prediction;
    json!({
        "is_prediction": true,
        "calibration": model.file,
        "remarks": model.remarks,
        "protocol": setup.protocol.kind().name(),
        "nodes": setup.nodes,
        "replicas": setup.replicas.unwrap_or(setup.nodes),
        "regions": setup.regions,
        "cores": setup.cores,
        "shards": setup.shards,
        "connections": setup.connections,
        "in_flight": setup.in_flight,
        "partitions": estimate.partitions,
        "predicted_per_s": prediction.per_second,
        "band": {"per_s": estimate.per_second, "p50_us": estimate.p50_us},
        "latency_us": latency(prediction),
        "bandwidth_bytes_per_s": {"peers": prediction.peer_bytes_per_s, "log": prediction.log_bytes_per_s},
        "memory_bytes_per_node": prediction.memory_bytes,
        "memory_bytes_min_per_node": memory_bytes_min(setup, prediction),
        "cpu_us_per_op": prediction.cpu_us_per_op,
        "busiest_node_cpu_us_per_op": prediction.busiest_cpu_us_per_op,
        "utilization": prediction.utilization,
        "bottleneck": prediction.bottleneck,
        "threads_per_shard": setup.threads_per_shard(),
        "threads": prediction.threads,
        "busiest_thread": prediction.busiest_thread(),
    })
}

/// The values of `--nodes` that the page shows.
fn sizes(args: &PlanArgs, protocol: ProtocolName) -> Vec<usize> {
    let mut sizes = match protocol.capabilities() {
        _ if 1 < args.replicating_regions() => vec![1, 3, 5, 7],
        // Its messages grow with the cube of the size, and so does the time to simulate it.
        capabilities if capabilities.is_asynchronous() => vec![4, 7, 10, 16],
        capabilities if capabilities.is_byzantine() => vec![4, 7, 10, 16, 25, 37, 49],
        _ => vec![3, 5, 7, 11, 15],
    };
    sizes.extend(args.nodes.map(usize::from));
    sizes.retain(|size| size * args.replicating_regions() <= NODES_MAX);
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

/// Draws the throughput of a closed loop against the number of nodes.
pub(super) fn write_page(args: &PlanArgs, model: &Model, file: &Path, output: Output) -> Result<(), Failure> {
    let (mut curves, mut rows) = (Vec::new(), Vec::new());
    for protocol in args.protocols() {
        let mut points = Vec::new();
        for nodes in sizes(args, protocol) {
            let setup = Setup { rate: None, ..args.setup(protocol, Some(nodes), args.cores)? };
            output.progress()(&format!("simulating {}", describe(&setup)));
            let prediction = args.predict(&setup, model);
            points.push((setup.nodes as f64, prediction.per_second));
            rows.push(row(&setup, &prediction));
        }
        curves.push(Curve { name: protocol.kind().name(), points });
    }
    let command =
        ["quorate".to_owned()].into_iter().chain(std::env::args().skip(1)).collect::<Vec<_>>().join(" ");
    let page = scaling_page(&caveat(model), &curves, (&COLUMNS, &rows), &command);
    std::fs::write(file, page).map_err(|error| Failure::io(file, "write it", &error))
}
