//! Tests `request_vote` and `append_entries` against the receiver's rules in figure 2 of the Raft paper. With
//! `trusted_transport`, an engine opens no connections, and the program delivers its peers' messages through
//! these calls.

use super::*;
use quorate::engine::LogEntry;
use quorate_runtime::io::scratch::Scratch;

fn entry(term: u64, index: u64) -> LogEntry {
    let command = set("k", format!("{term}-{index}")).into();
    LogEntry { term, index, command, timestamp: 1.5, client_id: "c".into() }
}

/// The test plays the engine's peers. `vote` takes the candidate, its term, and the (index, term) of its last
/// entry. `append` takes the leader, its term, the (index, term) of the previous entry, the entries, and the
/// commit index. Both return the engine's term and whether it accepted.
#[test]
fn votes_and_entries_follow_the_rules_and_survive_a_restart() {
    let (scratch, ids) = (Scratch::new("engine-transport"), ids(4));
    let config =
        ConsensusConfig { trusted_transport: true, data_dir: Some(scratch.path().into()), ..config(3) };
    let engine = started(ConsensusEngine::new(config), &ids[0], &ids[1..3]);
    let _port_is_free = std::net::TcpListener::bind(&ids[0]).unwrap();
    let vote = |node: usize, term, (index, of)| block_on(engine.request_vote(&ids[node], term, index, of));
    let append = |node: usize, term, (index, of), entries: &[LogEntry], commit| {
        block_on(engine.append_entries(&ids[node], term, index, of, entries.to_vec(), commit))
    };
    assert_eq!([1, 2, 1].map(|node| vote(node, 1, (0, 0))), [Ok((1, true)), Ok((1, false)), Ok((1, true))]);
    let first = [entry(1, 1), entry(1, 2), entry(1, 3)];
    assert_eq!(append(1, 1, (0, 0), &first, 1), Ok((1, true)));
    assert_eq!((engine.log(), engine.commit_index()), (first.to_vec(), 1));
    assert_eq!(append(1, 1, (5, 1), &[], 1), Ok((1, false)), "a gap");
    assert_eq!(append(1, 1, (3, 9), &[], 1), Ok((1, false)), "a term from the future");
    assert_eq!(vote(2, 2, (2, 1)), Ok((2, false)), "a shorter log");
    assert_eq!(vote(2, 2, (3, 1)), Ok((2, true)));
    assert_eq!(append(1, 1, (3, 1), &[], 3), Ok((2, false)), "an old term");

    block_on(engine.stop()).unwrap();
    block_on(engine.start_node(&ids[0], &ids[1..3])).unwrap();
    assert_eq!(
        (engine.current_term(), engine.voted_for(), engine.log()),
        (2, Some(ids[2].clone()), first.to_vec())
    );
    assert_eq!(vote(1, 2, (9, 2)), Ok((2, false)), "a second vote");
    let earlier = LogEntry { timestamp: 0.0, ..entry(2, 2) };
    assert_eq!(append(2, 2, (1, 1), &[earlier], 2), Ok((2, true)));
    assert_eq!(
        engine.log(),
        [entry(1, 1), entry(2, 2)],
        "the conflicting suffix is gone, and time does not go back"
    );
    eventually(&engine, |engine| engine.last_applied() == 2);
    assert_eq!(block_on(engine.read_local("k")).unwrap(), r#""2-2""#);
    assert_eq!(append(1, 3, (1, 1), &[entry(3, 2)], 2), Ok((3, false)), "a committed entry stays");

    fails(vote(3, 4, (9, 3)), "is not a peer");
    fails(vote(1, u64::MAX, (0, 0)), "below 2^61");
    fails(append(1, 3, (2, 2), &[entry(3, 4)], 2), "it needs index 3");
    fails(append(1, 3, (2, 2), &[LogEntry { timestamp: f64::NAN, ..entry(3, 3) }], 2), "its timestamp");
    assert_eq!(append(1, 3, (2, 2), &[entry(3, 3)], u64::MAX), Ok((3, true)));
    assert_eq!((engine.commit_index(), engine.state()), (3, NodeState::Follower));
}

/// Without `trusted_transport`, an engine rejects both calls and keeps its term. A Byzantine-tolerant engine
/// returns `Error::Unsupported`.
#[test]
fn an_engine_with_its_own_links_refuses_and_a_byzantine_one_fails() {
    let ids = ids(2);
    let engine = started(ConsensusEngine::new(config(1)), &ids[0], NO_PEERS);
    let term = engine.current_term();
    assert_eq!(block_on(engine.request_vote(&ids[1], term + 5, 99, term + 4)), Ok((term, false)));
    assert_eq!(block_on(engine.append_entries(&ids[1], term + 5, 0, 0, vec![], 0)), Ok((term, false)));
    assert_eq!((engine.state(), engine.current_term()), (NodeState::Leader, term));
    let byzantine = ConsensusEngine::new(pbft()).unwrap();
    assert!(matches!(block_on(byzantine.request_vote(&ids[1], 1, 0, 0)), Err(Error::Unsupported(_))));
    assert!(matches!(
        block_on(byzantine.append_entries(&ids[1], 1, 0, 0, vec![], 0)),
        Err(Error::Unsupported(_))
    ));
}

/// The futures must be `Send`, so that a multi-threaded executor can run them.
#[test]
fn futures_can_move_between_threads() {
    fn is_send(_: impl Send) {}
    let (engine, id) = (ConsensusEngine::new(config(1)).unwrap(), "127.0.0.1:1");
    is_send((engine.start_node(id, NO_PEERS), engine.stop(), engine.add_node(id), engine.create_snapshot()));
    is_send((
        engine.request_vote(id, 1, 0, 0),
        engine.append_entries(id, 1, 0, 0, vec![], 0),
        engine.get_leader(),
    ));
    let proposal = engine.propose("x", "c");
    assert_eq!(std::thread::spawn(move || block_on(proposal)).join().unwrap(), Err(Error::NotRunning));
}

#[test]
fn a_vote_under_paxos_is_a_durable_promise() {
    for protocol in [ConsensusProtocol::PAXOS, ConsensusProtocol::MULTI_PAXOS] {
        let dir = tempfile::tempdir().unwrap();
        let config = ConsensusConfig {
            protocol,
            trusted_transport: true,
            data_dir: Some(dir.path().into()),
            ..config(3)
        };
        let engine = started(ConsensusEngine::new(config), "a", &["b", "c"]);
        let vote = |candidate, round| block_on(engine.request_vote(candidate, round, 0, 0));
        assert_eq!(vote("c", 5000), Ok((5000, true)), "{protocol}");
        block_on(engine.stop()).and_then(|()| block_on(engine.start_node("a", NO_PEERS))).unwrap();
        assert!(matches!([vote("b", 5000), vote("c", 4)], [Ok((5000.., false)), Ok((5000.., false))]));
        assert_eq!(vote("b", 9000), Ok((9000, true)));
        fails(vote("b", 1 << 30), "2^30");
        fails(block_on(engine.append_entries("b", 9000, 0, 0, vec![], 0)), "has no append_entries");
    }
}
