//! Tests the engine features that machine-learning programs use: nodes with names instead of addresses, large
//! commands, replicated models, and version histories.

use super::*;
use quorate::engine::ModelOptions;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(120);

/// Trains a model for one round in which only three of four workers push a gradient, one of them an outlier.
/// The median is 2, so the parameters go from 10 to 8. Then adds a node and stops another, and checks that
/// the new node has the model.
fn trains_with_a_node_down_and_then_on_a_new_one(protocol: ConsensusProtocol) {
    let names: Vec<String> = (1..=4).map(|node| format!("{protocol}-{node}")).collect();
    let config = ConsensusConfig { protocol, forward_proposals: true, ..config(4) };
    let engines = cluster(&config, &names);
    let (models, text): (Vec<_>, _) =
        (engines.iter().map(|engine| engine.model("m")).collect(), "x".repeat(3 << 20));
    let mut options = ModelOptions::new(4, 1, "median");
    (options.lr, options.deadline, options.one_worker_per_node) =
        (Some(1.0), Some(Duration::from_millis(50)), true);
    let vector = |value| vec![value; 300_000];
    block_on(async {
        models[0].create(&vector(10.0), &options).await?;
        let entry = engines[1].propose(set("m", &*text), "client").await?;
        assert!(
            engines[1].log().last() == Some(&entry) || entry.index <= engines[1].get_metrics().snapshot_index
        );
        let (_, replaced) = engines[2].execute(set("m", text.replace('x', "y")), "").await?;
        assert!(replaced == format!("{text:?}"));
        for (worker, value) in [1.0, 1e30, 2.0].into_iter().enumerate() {
            assert_eq!(models[3].aggregate(0, Duration::ZERO).await?, None);
            models[worker].push(0, worker, &vector(value)).await?;
        }
        assert!(models[3].params(1, LONG).await? == Some(vector(8.0)));
        fails(models[1].push(1, 3, &vector(0.0)).await, "NOPERM this model has one worker per node");
        let newcomer = started(ConsensusEngine::new(config.clone()), &format!("{protocol}-new"), &names);
        let has_leader = engines[0].wait_for_leader(LONG).await.is_ok();
        let first = if has_leader { leader(&engines) } else { 0 };
        assert!(engines[first].add_node(&newcomer.node_id().unwrap()).await?);
        engines[(first + 1) % 4].stop().await?;
        assert!(models[first].abandon(1).await?);
        eventually(&newcomer, |it| engines[first].last_applied() <= it.last_applied());
        assert!(
            newcomer.model("m").latest().await? == (2, vector(8.0))
                && read(&newcomer, "m").len() == text.len() + 2
        );
        assert_eq!(newcomer.model("m").round(Some(0)).await?.weights, [0.0, 0.0, 1.0]);
        Ok::<(), Error>(())
    })
    .unwrap();
    assert!(engines.iter().all(|engine| engine.get_metrics().safety.violations == 0));
}

#[test]
fn raft_trains() {
    trains_with_a_node_down_and_then_on_a_new_one(ConsensusProtocol::RAFT);
}

#[test]
fn paxos_trains() {
    trains_with_a_node_down_and_then_on_a_new_one(ConsensusProtocol::PAXOS);
}

#[test]
fn pbft_trains() {
    trains_with_a_node_down_and_then_on_a_new_one(ConsensusProtocol::PBFT);
}

#[test]
fn honeybadger_trains() {
    trains_with_a_node_down_and_then_on_a_new_one(ConsensusProtocol::HONEYBADGER);
}

#[test]
fn names_take_their_addresses_from_a_map_and_replicas_stay_equal() {
    let names = ["left", "right"].map(String::from);
    let config = ConsensusConfig { peer_addresses: names.iter().cloned().zip(ids(2)).collect(), ..config(2) };
    fails(
        block_on(ConsensusEngine::new(config.clone()).unwrap().start_node("left", &["other"])),
        "no address for \"other\"",
    );
    let engines = cluster(&config, &names);
    let first = &engines[leader(&engines)];
    let large = |key| set(key, "x".repeat(3 << 20));
    // The proposer applies the last two commands one by one, because it needs their replies. The other
    // replica applies them together.
    let proposals =
        [large("a"), large("b"), set("a", 1), set("b", 2)].map(|command| first.propose(command, ""));
    assert!(proposals.map(|proposal| block_on(proposal).unwrap().index).is_sorted());
    let history = engines[0].versions("history");
    block_on(history.publish("base", "x", &[], b"")).unwrap();
    let vector = block_on(engines[1].versions("history").publish("next", "y", &["base"], b"")).unwrap();
    assert_eq!(vector, [("x".into(), 1), ("y".into(), 1)].into());
    assert_eq!(block_on(history.get("next")).unwrap().unwrap().vector, vector);
    assert_eq!(block_on(history.compare("base", "next")), Ok(Some(std::cmp::Ordering::Less)));
    let metrics = first.get_metrics();
    assert!(
        0.0 < metrics.operations_per_second && 0.0 < metrics.write_latency_ms.p50 && metrics.members == names
    );
    eventually(first, |engine| 0 < engine.get_metrics().safety.comparisons);
    let snapshot = |at: usize| block_on(engines[at].create_snapshot()).unwrap();
    await_some(|| (snapshot(0) == snapshot(1)).then_some(()), || "equal snapshots".into());
    assert!(snapshot(0).len() < 1 << 20, "the chunks are freed");
}

#[test]
fn a_large_command_without_a_quorum_has_no_effect() {
    let config = ConsensusConfig { forward_proposals: true, request_timeout_ms: 100, ..config(2) };
    let engine = started(ConsensusEngine::new(config), "alone", &["absent"]);
    assert!(matches!(block_on(engine.propose(vec![0; 40 << 20], "")).err(), Some(Error::Unavailable(_))));
    eventually(&engine, |engine| engine.get_metrics().proposals_failed == 1);
    assert!(engine.get_metrics().batches < 20, "the other parts are dropped");
}
