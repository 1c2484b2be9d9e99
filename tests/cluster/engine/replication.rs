//! Tests replication in the embedded engine: commands, reads, failover and log compaction.

use super::*;
use quorate_runtime::io::scratch::Scratch;

#[test]
fn concurrent_commands_share_batches_and_have_the_same_indexes_everywhere() {
    for config in [config(3), pbft()] {
        let ids = ids(config.cluster_size as u16);
        let engines = cluster(&config, &ids);
        let at = leader(&engines);
        let (leader, follower) = (&engines[at], &engines[(at + 1) % ids.len()]);
        let refusal = fails(block_on(follower.propose("x", "c")), &ids[at]);
        assert_eq!(refusal, Error::NotLeader { leader: Some(ids[at].clone()) });

        let proposals: Vec<_> =
            (0..500).map(|n| leader.execute(set("n", n), &format!("client-{n}"))).collect();
        let (entries, replies): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|one| block_on(one).unwrap()).unzip();
        assert!(entries.is_sorted_by(|a, b| a.index < b.index && a.timestamp <= b.timestamp));
        assert!((1..500).all(|n| replies[n] == (n - 1).to_string()), "each sees the one before");
        assert_eq!((&entries[7].command, &*entries[7].client_id), (&set("n", 7).into(), "client-7"));
        let metrics = leader.get_metrics();
        assert!(metrics.proposals == 500 && metrics.batches < 250, "{metrics:?}");
        assert_eq!(metrics.members, ids);
        for engine in &engines {
            assert_eq!(read(engine, "n"), "499");
            assert_eq!(engine.log(), entries);
            assert!(
                entries[499].index <= engine.last_applied() && engine.last_applied() <= engine.commit_index()
            );
        }
    }
}

#[test]
fn a_follower_forwards_if_asked_and_a_minority_commits_nothing() {
    let config = ConsensusConfig { forward_proposals: true, request_timeout_ms: 3000, ..config(3) };
    let engines = cluster(&config, &ids(3));
    let old = leader(&engines);
    let first = block_on(engines[(old + 1) % 3].propose(set("k", 1), "c")).unwrap();
    block_on(engines[old].stop()).unwrap();
    let new = leader(&engines);
    let second = block_on(engines[new].propose(set("k", 2), "c")).unwrap();
    assert!(first.term < second.term && first.index < second.index);

    block_on(engines[3 - old - new].stop()).unwrap();
    let (write, read) = (engines[new].propose(set("k", 3), "c"), engines[new].read("k"));
    assert!(matches!(block_on(write), Err(Error::Indeterminate(_) | Error::Unavailable(_))));
    assert!(matches!(block_on(read), Err(Error::Unavailable(_))));
    assert_eq!(block_on(engines[new].read_local("k")).unwrap(), "2");
    assert_eq!(engines[new].commit_index(), second.index);
    // Stopping a node fails its pending proposals.
    let pending = engines[new].propose("x", "c");
    block_on(engines[new].stop()).unwrap();
    assert!(block_on(pending).is_err());
}

#[test]
fn the_threshold_compacts_the_log_and_a_lagging_follower_gets_the_snapshot() {
    let (scratch, ids) = (Scratch::new("engine-lag"), ids(3));
    let start = |id: &String| {
        let config =
            ConsensusConfig { snapshot_threshold: 5, data_dir: Some(scratch.path().join(id)), ..config(3) };
        started(ConsensusEngine::with_simple_machine(config, machines::Appender::default), id, &ids)
    };
    let engines: Vec<_> = ids.iter().map(start).collect();
    let at = leader(&engines);
    let (leader, lagging) = (&engines[at], (at + 1) % 3);
    block_on(engines[lagging].stop()).unwrap();
    // Makes the state large enough for a snapshot of several chunks.
    (0..30).for_each(|n| drop(block_on(leader.propose(vec![n; 10_000], "c")).unwrap()));
    let batched: Vec<_> = (0..20).map(|_| leader.propose("x", "c")).collect();
    let last = batched.into_iter().next_back().map(|one| block_on(one).unwrap()).unwrap();
    eventually(leader, |leader| leader.log().len() < 5 && 0 < leader.get_metrics().snapshots);

    block_on(engines[lagging].start_node(&ids[lagging], &ids)).unwrap();
    eventually(&engines[lagging], |follower| last.index <= follower.last_applied());
    assert!(0 < engines[lagging].get_metrics().snapshot_index);
    let next = block_on(leader.propose("y", "c")).unwrap();
    assert_eq!(read(&engines[lagging], ""), read(leader, ""));
    assert_eq!(engines[lagging].last_applied(), next.index);
}

/// The nodes keep the first two addresses as their ids, but listen on the other two and reach each other
/// there.
#[test]
fn peer_addresses_and_listen_move_a_link() {
    let ids = ids(4);
    let peer_addresses = [0, 1].map(|node| (ids[node].clone(), ids[node + 2].clone())).into();
    let config = ConsensusConfig { peer_addresses, ..config(2) };
    let start = |node: usize| {
        let config = ConsensusConfig { listen: Some(ids[node + 2].clone()), ..config.clone() };
        started(ConsensusEngine::new(config), &ids[node], &ids[..2])
    };
    let engines = [0, 1].map(start);
    block_on(engines[leader(&engines)].propose("x", "c")).unwrap();
    assert_eq!(engines[0].get_metrics().connected_peers, ids[1..2]);
}

/// A false checkpoint leaves proof of the fault in any view. Whether an equivocation leaves proof depends on
/// timing, so the PBFT core's scripted tests cover that attack.
#[cfg(feature = "byzantine")]
#[test]
fn a_node_that_signs_false_checkpoints_is_proved_faulty() {
    let ids = ids(4);
    let start = |id: &String| {
        let attack = (*id == ids[3]).then(|| "false-checkpoints".to_string());
        started(ConsensusEngine::new(ConsensusConfig { attack, forward_proposals: true, ..pbft() }), id, &ids)
    };
    let engines: Vec<_> = ids.iter().map(start).collect();
    for engine in &engines[..3] {
        eventually(engine, |engine| {
            (0..16).for_each(|_| drop(block_on(engine.propose(set("k", 1), "c")).unwrap()));
            !engine.get_metrics().byzantine_nodes.is_empty()
        });
        assert!(engine.get_metrics().byzantine_nodes.iter().all(|faulty| faulty.node_id == ids[3]));
    }
}
