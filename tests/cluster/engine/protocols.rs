//! Tests the embedded engine with Paxos, Multi-Paxos and HoneyBadger: commits, restarts and the replacement
//! of a node.

use super::*;
use quorate_runtime::io::scratch::Scratch;

fn config_of(protocol: ConsensusProtocol, size: usize) -> ConsensusConfig {
    ConsensusConfig {
        protocol,
        forward_proposals: protocol == ConsensusProtocol::MULTI_PAXOS,
        ..config(size)
    }
}

fn commits_on_every_node_and_resumes(protocol: ConsensusProtocol, size: u16) {
    let (scratch, ids) = (Scratch::new(&format!("engine-{protocol}")), ids(size));
    let start = |id: &String| {
        let config =
            ConsensusConfig { data_dir: Some(scratch.path().join(id)), ..config_of(protocol, size.into()) };
        started(ConsensusEngine::new(config), id, &ids)
    };
    let engines: Vec<_> = ids.iter().map(start).collect();
    let mut last_index = 0;
    for (number, engine) in engines.iter().enumerate() {
        let entry = block_on(engine.propose(set("k", number), "c")).unwrap();
        assert!(std::mem::replace(&mut last_index, entry.index) < entry.index);
        assert_eq!(read(&engines[0], "k"), number.to_string());
        assert!(engines[0].log().contains(&entry));
    }
    if protocol != ConsensusProtocol::MULTI_PAXOS {
        fails(block_on(engines[0].wait_for_leader(std::time::Duration::ZERO)), "has no leader");
    }
    let vote = block_on(engines[0].request_vote(&ids[1], 1, 0, 0));
    if protocol == ConsensusProtocol::HONEYBADGER {
        fails(vote, protocol.value());
    } else {
        assert!(!vote.unwrap().1, "its own links run");
    }
    fails(block_on(engines[0].append_entries(&ids[1], 1, 0, 0, vec![], 0)), protocol.value());
    assert!(!block_on(engines[1].create_snapshot()).unwrap().is_empty());
    engines.iter().for_each(|engine| block_on(engine.stop()).unwrap());
    engines
        .iter()
        .zip(&ids)
        .skip(1)
        .for_each(|(engine, id)| block_on(engine.start_node(id, NO_PEERS)).unwrap());
    assert_eq!(read(&engines[1], "k"), (size - 1).to_string());
}

fn replaces_a_node(protocol: ConsensusProtocol, size: usize) {
    let (config, ids) = (config_of(protocol, size), ids(size as u16 + 1));
    let mut engines = cluster(&config, &ids[..size]);
    block_on(engines[0].propose(set("k", 1), "c")).unwrap();
    let at = if protocol == ConsensusProtocol::MULTI_PAXOS { leader(&engines) } else { 0 };
    let old = (at + 1) % size;
    eventually(&engines[at], |engine| engine.get_metrics().connected_peers.len() == size - 1);
    engines.push(started(ConsensusEngine::new(config), &ids[size], &ids[..size]));
    assert_eq!(block_on(engines[at].add_node(&ids[size])), Ok(true));
    eventually(&engines[at], |engine| engine.get_metrics().connected_peers.len() == size);
    assert_eq!(block_on(engines[at].remove_node(&ids[old])), Ok(true));
    // Every quorum now needs the new node.
    [old, (at + 2) % size].iter().for_each(|node| block_on(engines[*node].stop()).unwrap());
    block_on(engines[size].propose(set("other", 2), "c")).unwrap();
    assert_eq!((read(&engines[size], "k"), read(&engines[at], "other")), ("1".into(), "2".into()));
}

#[test]
fn paxos_commits_resumes_and_replaces_a_node() {
    commits_on_every_node_and_resumes(ConsensusProtocol::PAXOS, 3);
    replaces_a_node(ConsensusProtocol::PAXOS, 3);
}

#[test]
fn multi_paxos_commits_resumes_and_replaces_a_node() {
    commits_on_every_node_and_resumes(ConsensusProtocol::MULTI_PAXOS, 3);
    replaces_a_node(ConsensusProtocol::MULTI_PAXOS, 3);
}

#[test]
fn honeybadger_commits_resumes_and_replaces_a_node() {
    commits_on_every_node_and_resumes(ConsensusProtocol::HONEYBADGER, 4);
    replaces_a_node(ConsensusProtocol::HONEYBADGER, 4);
}
