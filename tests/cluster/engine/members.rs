//! Tests membership changes of the embedded engine: `add_node` and `remove_node`. `fails(result, text)`
//! asserts an error whose message contains `text`.

use super::*;
use quorate::engine::generate_keys;
use quorate_runtime::io::scratch::Scratch;

#[test]
fn a_node_is_added_the_leader_is_removed_and_the_new_member_restarts() {
    let (scratch, ids) = (Scratch::new("engine-members"), ids(4));
    let mut engines = cluster(&config(3), &ids[..3]);
    let old = leader(&engines);
    block_on(engines[old].propose(set("k", 1), "c")).unwrap();
    let config = ConsensusConfig { data_dir: Some(scratch.path().into()), ..config(3) };
    engines.push(started(ConsensusEngine::new(config), &ids[3], &ids[..3]));
    assert!(engines[3].get_metrics().joining);
    fails(block_on(engines[3].read("k")), "waits to be added");
    fails(block_on(engines[(old + 1) % 3].add_node(&ids[3])), &format!("the leader is {}", ids[old]));
    assert_eq!([(); 2].map(|()| block_on(engines[old].add_node(&ids[3]))), [Ok(true), Ok(false)]);
    assert_eq!((read(&engines[3], "k"), engines[old].get_metrics().members), ("1".into(), ids.clone()));

    assert_eq!(block_on(engines[old].remove_node(&ids[old])), Ok(true));
    eventually(&engines[old], |removed| !removed.get_metrics().running);
    assert_eq!(engines[old].get_metrics().failure, None);
    block_on(engines[3].stop()).unwrap();
    block_on(engines[3].start_node(&ids[3], NO_PEERS)).unwrap();
    let new = &engines[leader(&engines)];
    assert_eq!(block_on(new.remove_node(&ids[old])), Ok(false));
    block_on(new.propose(set("k", 2), "c")).unwrap();
    assert_eq!((read(&engines[3], "k"), engines[3].get_metrics().members.len()), ("2".into(), 3));
}

#[test]
fn a_node_that_was_removed_while_it_was_down_stops() {
    let check = |config: ConsensusConfig| {
        let (scratch, ids) =
            (Scratch::new(&format!("engine-removed-{}", config.protocol)), ids(config.cluster_size as u16));
        let start = |id: &String| {
            let data_dir = Some(scratch.path().join(id));
            started(ConsensusEngine::new(ConsensusConfig { data_dir, ..config.clone() }), id, &ids)
        };
        // Under Raft the removed node is the first one, which opens no connections itself. Under PBFT the
        // first node is the primary, so the second is removed.
        let mut others = ids.clone();
        let gone = others.remove(usize::from(config.byzantine_tolerance));
        block_on(start(&gone).stop()).unwrap();
        let engines: Vec<_> = others.iter().map(start).collect();
        let leader = &engines[leader(&engines)];
        eventually(leader, |engine| engine.get_metrics().connected_peers.len() == others.len() - 1);
        assert_eq!(block_on(leader.remove_node(&gone)), Ok(true));
        engines.iter().for_each(|engine| eventually(engine, |it| it.get_metrics().members == others));
        let removed = start(&gone);
        eventually(&removed, |removed| !removed.get_metrics().running);
        assert_eq!(removed.get_metrics().failure, None);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(config(3)));
        check(ConsensusConfig { cluster_size: 5, ..pbft() });
    });
}

#[test]
fn a_change_that_cannot_work_is_refused_with_the_numbers() {
    let ids = ids(4);
    let engines = cluster(&ConsensusConfig { request_timeout_ms: 2000, ..config(3) }, &ids[..3]);
    let at = leader(&engines);
    let (leader, down, up) = (&engines[at], (at + 1) % 3, (at + 2) % 3);
    block_on(engines[down].stop()).unwrap();
    // This call also lasts long enough for the leader to notice that the stopped node is down.
    fails(block_on(leader.add_node(&ids[3])), "start it first");
    assert!(matches!(fails(block_on(leader.remove_node(&ids[up])), "1 of 2 voters"), Error::Membership(_)));
    assert_eq!(block_on(leader.remove_node(&ids[down])), Ok(true));
}

#[test]
fn a_byzantine_tolerant_cluster_replaces_a_node() {
    let ids = ids(5);
    let config = ConsensusConfig { forward_proposals: true, ..pbft() };
    let start = |id: &String| {
        started(
            ConsensusEngine::with_simple_machine(config.clone(), machines::Appender::default),
            id,
            &ids[..4],
        )
    };
    let mut engines: Vec<_> = ids[..4].iter().map(start).collect();
    block_on(engines[1].propose("before", "c")).unwrap();
    fails(block_on(engines[1].remove_node(&ids[3])), "needs 4");
    engines.push(start(&ids[4]));
    eventually(&engines[1], |engine| engine.get_metrics().connected_peers.len() == 3);
    assert_eq!(block_on(engines[1].add_node(&ids[4])), Ok(true));
    eventually(&engines[1], |engine| engine.get_metrics().connected_peers.len() == 4);
    let metrics = || engines.iter().map(ConsensusEngine::get_metrics).collect::<Vec<_>>();
    assert_eq!(block_on(engines[1].remove_node(&ids[3])), Ok(true), "{:?}", metrics());
    block_on(engines[3].stop()).unwrap();
    let entry = block_on(engines[1].propose("after", "c")).unwrap();
    eventually(&engines[4], |added| entry.index <= added.last_applied());
    assert_eq!(read(&engines[4], ""), read(&engines[0], ""));
    assert!(!block_on(engines[4].create_snapshot()).unwrap().is_empty());
}

/// HoneyBadger needs threshold keys. `generate_keys` deals them for exactly the initial members, and a node
/// that is added later must get its share from the cluster.
#[test]
fn threshold_keys_are_dealt_for_the_initial_members_and_for_an_added_node() {
    let (scratch, ids) = (Scratch::new("engine-dealing"), ids(5));
    let key_dir = Some(scratch.path().into());
    let config = ConsensusConfig { protocol: ConsensusProtocol::HoneyBadger, key_dir, ..pbft() };
    generate_keys(scratch.path(), &ids).unwrap();
    let undealt = block_on(ConsensusEngine::new(config.clone()).unwrap().start_node(&ids[0], &ids[..4]));
    fails(undealt, "call generate_keys with exactly the initial members");
    generate_keys(scratch.path(), &ids[..4]).unwrap();
    let engines = cluster(&config, &ids[..4]);
    block_on(engines[1].propose(set("k", 1), "c")).unwrap();

    // The new node lists only two peers. No threshold keys were generated for that set of members.
    let added = started(ConsensusEngine::new(config), &ids[4], &ids[..2]);
    eventually(&engines[1], |engine| engine.get_metrics().connected_peers.len() == 3);
    assert_eq!(block_on(engines[1].add_node(&ids[4])), Ok(true));
    eventually(&added, |added| !added.get_metrics().joining);
    block_on(engines[3].stop()).unwrap();
    block_on(added.propose(set("k", 2), "c")).unwrap();
    assert_eq!(read(&engines[0], "k"), "2");
}
