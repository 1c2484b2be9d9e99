//! Tests the embedded engine (`ConsensusEngine`), with real nodes in this process. This file has the helpers
//! that the submodules share.

#[path = "../../../examples/engine.rs"]
mod example;
mod life;
mod machines;
mod members;
mod models;
mod protocols;
mod replication;
mod transport;

use super::harness::{await_some, free_base};
use quorate::engine::{
    Bytes, ConsensusConfig, ConsensusEngine, ConsensusProtocol, Error, NodeState, block_on,
};
use serde_json::json;

const NO_PEERS: &[&str] = &[];

/// Returns a configuration with timeouts long enough for a busy machine.
fn config(cluster_size: usize) -> ConsensusConfig {
    let election_timeout_ms = if cluster_size == 1 { (150, 300) } else { (500, 1000) };
    ConsensusConfig { cluster_size, election_timeout_ms, request_timeout_ms: 30_000, ..Default::default() }
}

fn pbft() -> ConsensusConfig {
    ConsensusConfig { protocol: ConsensusProtocol::PBFT, byzantine_tolerance: true, ..config(4) }
}

/// Returns sorted node ids, which are loopback addresses with free ports.
fn ids(count: u16) -> Vec<String> {
    let base = free_base(count);
    (1..=count).map(|node| format!("127.0.0.1:{}", base + node)).collect()
}

fn started(engine: Result<ConsensusEngine, Error>, id: &str, peers: &[impl AsRef<str>]) -> ConsensusEngine {
    let engine = engine.unwrap();
    block_on(engine.start_node(id, peers)).unwrap();
    engine
}

fn cluster(config: &ConsensusConfig, ids: &[String]) -> Vec<ConsensusEngine> {
    ids.iter().map(|id| started(ConsensusEngine::new(config.clone()), id, ids)).collect()
}

/// Waits for a leader that every running engine knows, and returns its index in `engines`.
fn leader(engines: &[ConsensusEngine]) -> usize {
    let agreed = || {
        let leader = engines.iter().position(|engine| engine.state() == NodeState::Leader)?;
        let mut running = engines.iter().filter(|engine| engine.get_metrics().running);
        running.all(|engine| block_on(engine.get_leader()) == engines[leader].node_id()).then_some(leader)
    };
    await_some(agreed, || {
        format!("a leader: {:#?}", engines.iter().map(|e| e.get_metrics()).collect::<Vec<_>>())
    })
}

fn eventually(engine: &ConsensusEngine, holds: impl Fn(&ConsensusEngine) -> bool) {
    await_some(|| holds(engine).then_some(()), || format!("{:#?}", engine.get_metrics()));
}

/// Returns the default state machine's command that sets `key` to `value`.
fn set(key: &str, value: impl Into<serde_json::Value>) -> String {
    json!({"op": "set", "key": key, "value": value.into()}).to_string()
}

fn read(engine: &ConsensusEngine, query: &str) -> Bytes {
    block_on(engine.read(query.to_string())).unwrap()
}

/// Asserts that a call fails with a message that has these words.
#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) -> Error {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(expected), "{error:?} lacks {expected:?}");
    error
}

#[test]
fn the_example_runs_and_is_the_one_in_the_manual() {
    example::main().unwrap();
    let (_, code) = include_str!("../../../examples/engine.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../docs/using/rust.md").contains(&code.replace("pub(crate) ", "")));
}
