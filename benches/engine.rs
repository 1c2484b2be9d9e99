//! The embedded engine against the Redis port, under the same load: five Raft nodes on this machine, 1,024 writes in flight, 100,000
//! keys with values of 256 bytes, synced on a quorum. `quorate bench` supplies the second figure.
//!
//! `cargo bench --bench engine` runs it in full; without `--bench` it runs small and without the comparison, as a test. With
//! `--survey ADDRESS DIRECTORY` it is the driver that `scripts/measuring/survey/engines.py` describes.

use quorate::engine::{ConsensusConfig, ConsensusEngine, Error, block_on};
use quorate_core::base::Prng;
use quorate_runtime::io::scratch::Scratch;
use std::collections::VecDeque;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

const NODES: usize = 5;
const IN_FLIGHT: usize = 1024;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 256;

fn main() -> Result<(), Error> {
    if let [_, flag, address, directory] = &Vec::from_iter(std::env::args())[..]
        && flag == "--survey"
    {
        return block_on(survey(address, directory));
    }
    let is_full = std::env::args().any(|argument| argument == "--bench");
    let (warm_up, duration) = match is_full {
        true => (Duration::from_secs(2), Duration::from_secs(5)),
        false => (Duration::ZERO, Duration::from_millis(200)),
    };
    let engines = block_on(start())?;
    let leader = block_on(engines[0].wait_for_leader(Duration::from_secs(30)))?;
    let leader =
        engines.iter().find(|engine| engine.node_id().as_ref() == Some(&leader)).expect("it is a member");
    block_on(load(leader, warm_up))?;
    let (rate, metrics) = (block_on(load(leader, duration))?, leader.get_metrics());
    println!("engine      {rate:>9.0} writes/s, {} in a batch", metrics.proposals / metrics.batches);
    drop(engines);
    if is_full {
        let of_port = redis_port(duration);
        println!("Redis port  {of_port:>9.0} writes/s\nratio       {:>9.2}", rate / of_port);
    }
    Ok(())
}

async fn start() -> Result<Vec<ConsensusEngine>, Error> {
    let free = [(); NODES].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    let ids = free.map(|listener| listener.local_addr().expect("it is bound").to_string());
    let mut engines = Vec::new();
    for id in &ids {
        let engine = ConsensusEngine::new(ConsensusConfig { forward_proposals: true, ..Default::default() })?;
        engine.start_node(id, &ids).await?;
        engines.push(engine);
    }
    Ok(engines)
}

async fn survey(address: &str, directory: &str) -> Result<(), Error> {
    let config = ConsensusConfig { cluster_size: 1, data_dir: Some(directory.into()), ..Default::default() };
    let (engine, value, mut prng) = (ConsensusEngine::new(config)?, "v".repeat(100), Prng::from_seed(1));
    engine.start_node(address, &[address]).await?;
    engine.wait_for_leader(Duration::from_secs(60)).await?;
    let set =
        |key: &String| engine.propose(format!(r#"{{"op":"set","key":"{key}","value":"{value}"}}"#), "survey");
    let cas = |key: &String| {
        engine.execute(
            format!(r#"{{"op":"cas","key":"{key}","expected":"{value}","value":"{value}"}}"#),
            "survey",
        )
    };
    println!("ready");
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let words = Vec::from_iter(line.split(' '));
        let [count, keys] = [1, 2].map(|at| words[at].parse::<u64>().expect("the survey sends numbers"));
        let numbers = (0..count).map(|at| if words[0] == "fill" { at } else { prng.below(keys) });
        for keys in Vec::from_iter(numbers.map(|number| format!("k:{number}"))).chunks(IN_FLIGHT) {
            match words[0] {
                "cas" => await_all(keys.iter().map(cas)).await?,
                "read" => await_all(keys.iter().map(|key| engine.read(key.clone()))).await?,
                "read_local" => await_all(keys.iter().map(|key| engine.read_local(key.clone()))).await?,
                _ => await_all(keys.iter().map(set)).await?,
            }
        }
        println!("done");
    }
    Ok(())
}

/// A call of the engine queues its command, so all are in flight before the first is awaited.
async fn await_all<T>(
    calls: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
) -> Result<(), Error> {
    for call in Vec::from_iter(calls) {
        call.await?;
    }
    Ok(())
}

/// A closed loop. Returns the writes per second.
async fn load(engine: &ConsensusEngine, duration: Duration) -> Result<f64, Error> {
    let (value, mut prng) = ("v".repeat(VALUE_BYTES), Prng::from_seed(1));
    let mut propose = || {
        let mut command = Vec::with_capacity(VALUE_BYTES + 64);
        write!(command, r#"{{"op":"set","key":"key:{:012}","value":"{value}"}}"#, prng.below(KEYS))
            .expect("it is memory");
        engine.propose(command, "bench")
    };
    let (started, mut done) = (Instant::now(), 0u64);
    let mut in_flight: VecDeque<_> = (0..IN_FLIGHT).map(|_| propose()).collect();
    while let Some(oldest) = in_flight.pop_front() {
        oldest.await?;
        done += 1;
        if started.elapsed() < duration {
            in_flight.push_back(propose());
        }
    }
    Ok(done as f64 / started.elapsed().as_secs_f64())
}

/// Returns the writes per second that `quorate bench` reaches through the Redis port. Its defaults give the
/// same load as `load`, and its nodes store their data where the engines did.
fn redis_port(duration: Duration) -> f64 {
    let scratch = Scratch::new("engine-bench");
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["bench", "-o", "json", "-t", &format!("{}s", duration.as_secs()), "--dir"])
        .arg(scratch.path())
        .current_dir(scratch.path())
        .output()
        .expect("quorate runs");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("quorate bench failed: {}", String::from_utf8_lossy(&output.stderr)));
    let in_flight = report["connections"].as_u64().zip(report["in_flight"].as_u64()).map(|(a, b)| a * b);
    assert_eq!(
        (in_flight, report["value_bytes"].as_u64()),
        (Some(IN_FLIGHT as u64), Some(VALUE_BYTES as u64))
    );
    report["achieved_per_s"].as_f64().expect("the report has a rate")
}
