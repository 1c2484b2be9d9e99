//! Reads a node's state for the caller: its metrics and its snapshot.

use super::queue::Latencies;
use super::run::Run;
use super::{ByzantineNode, Error, Latency, Metrics, Safety};
use crossbeam::channel::{bounded, select};
use quorate_consensus::rpc::Call;
use quorate_core::base::{GROUP_ONE, NodeId, NodeSet, Slot, lock};
use quorate_replica::snapshots::Counts;
use quorate_runtime::meter::{Figures, Metered};
use std::io::Read;

impl Run {
    pub fn term(&self) -> u64 {
        let term = self.access.get().map_or(0, |access| access.group.status.term.get());
        if self.config.trusted_transport { Call::term_of(self.config.protocol.kind(), term) } else { term }
    }
    pub fn commit(&self) -> Slot {
        Slot(self.access.get().map_or(0, |access| access.group.status.commit.get()))
    }
}

pub(super) fn metrics(run: &Run) -> Metrics {
    let (running, journal) = (run.running().ok(), run.compacted_journal());
    let mut metrics = Metrics {
        node_id: Some(run.node_id.clone()),
        running: run.end.get().is_none(),
        joining: run.end.get().is_none() && run.access.get().is_none() && run.joining.get().is_some(),
        failure: run.end.get().cloned().flatten(),
        current_term: run.term(),
        commit_index: journal.commit_index(run.commit()),
        last_applied: journal.applied.index,
        log_length: journal.commands(),
        snapshot_index: journal.snapshot.index,
        snapshots: journal.snapshots,
        ..Metrics::default()
    };
    drop(journal);
    metrics.warnings = lock(&run.warnings).iter().cloned().collect();
    let Some(access) = run.access.get() else { return metrics };
    let (counters, facts, current) =
        (&access.queue.counters, access.status.facts(), access.directory.membership().latest());
    let ids = |nodes: NodeSet| nodes.iter().filter_map(|node| access.node_id(node)).collect();
    let linked = facts.peers.iter().filter(|peer| peer.up && running.is_some());
    let byzantine = facts.convicted.iter().filter_map(|fault| {
        Some(ByzantineNode { node_id: access.node_id(NodeId(fault.node))?, kind: fault.kind.clone() })
    });
    Metrics {
        state: running.map(|access| access.state()).unwrap_or_default(),
        leader: running.and_then(|access| access.leader()),
        elections: access.group.status.elections.get(),
        proposals: counters.proposals.get(),
        proposals_failed: counters.proposals_failed.get(),
        batches: counters.batches.get(),
        reads: counters.reads.get(),
        commit_latency_ms: counters.commit_nanos.get() as f64
            / 1e6
            / counters.batches_applied.get().max(1) as f64,
        write_latency_ms: latency(&counters.latencies[0]),
        read_latency_ms: latency(&counters.latencies[1]),
        operations_per_second: lock(&access.operations).front().map_or(0.0, |(at, before)| {
            (counters.operations() - before) as f64 / at.elapsed().as_secs_f64().max(1e-3)
        }),
        safety: safety(&access.verifier),
        epoch: current.membership.epoch,
        members: ids(current.membership.nodes().without(current.membership.learners)),
        learners: ids(current.membership.learners),
        joint: current.membership.is_joint(),
        connected_peers: ids(linked.map(|peer| NodeId(peer.node)).collect()),
        byzantine_nodes: byzantine.collect(),
        ..metrics
    }
}

fn latency(latencies: &Latencies) -> Latency {
    let nanos = lock(&latencies.0).clone();
    let [p50, p95, p99, p999, max] =
        [0.5, 0.95, 0.99, 0.999, 1.0].map(|quantile| nanos.value_at_quantile(quantile) as f64 / 1e6);
    if nanos.is_empty() { Latency::default() } else { Latency { p50, p95, p99, p999, max } }
}

fn safety(counts: &Counts) -> Safety {
    let mut figures = Figures::new(&[]);
    counts.report(&mut figures);
    let total = |name| figures.total(name, &[]) as u64;
    Safety {
        comparisons: total("quorate_state_comparisons_total"),
        violations: total("quorate_consistency_violations_total"),
        repairs: total("quorate_state_repairs_total"),
        fenced: 0 < total("quorate_state_diverged") + total("quorate_replicas_fenced"),
        disputed: 0 < total("quorate_state_disputed"),
    }
}

/// Blocks until a snapshot of the applied state is written, and reads it.
pub(super) fn snapshot(run: &Run) -> Result<Vec<u8>, Error> {
    let (give, result) = bounded(1);
    run.running()?.status.snapshots.request(GROUP_ONE, Box::new(move |reader| drop(give.send(reader))));
    let reader = select! {
        recv(result) -> reader => reader.ok(),
        recv(run.ended) -> _ => None,
    };
    let failed = |why: String| Error::Unavailable(format!("cannot create a snapshot: {why}"));
    let (mut reader, mut bytes) = (reader.ok_or(Error::NotRunning)?.map_err(failed)?, Vec::new());
    reader.read_to_end(&mut bytes).map_err(|error| failed(error.to_string()))?;
    Ok(bytes)
}
