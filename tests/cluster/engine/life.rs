//! Tests the lifecycle of an embedded engine: its settings and keys, and starting, stopping and restarting
//! it. `fails(result, text)` asserts an error whose message contains `text`.

use super::*;
use quorate::engine::generate_keys;
use quorate_runtime::io::scratch::Scratch;

/// Each case has an invalid configuration, and a part of the expected error message.
#[test]
fn contradictions_are_errors_that_name_the_setting() {
    let default = ConsensusConfig::default;
    let cases = [
        (ConsensusConfig { cluster_size: 0, ..default() }, "cluster_size is 0"),
        (ConsensusConfig { election_timeout_ms: (300, 150), ..default() }, "(300, 150)"),
        (ConsensusConfig { heartbeat_interval_ms: 150, ..default() }, "heartbeat_interval_ms is 150"),
        (ConsensusConfig { snapshot_threshold: 0, ..default() }, "snapshot_threshold is 0"),
        (ConsensusConfig { byzantine_tolerance: true, ..default() }, "set protocol to pbft"),
        (ConsensusConfig { max_byzantine_nodes: 2, ..pbft() }, "3f + 1 = 7"),
        (ConsensusConfig { max_byzantine_nodes: usize::MAX, ..pbft() }, "cluster_size is 4"),
        (ConsensusConfig { trusted_transport: true, ..pbft() }, "trusts no transport"),
        (ConsensusConfig { trusted_transport: true, join: true, ..default() }, "join needs"),
        (ConsensusConfig { listen: Some("7001".into()), ..default() }, "host:port"),
    ];
    for (config, expected) in cases {
        assert!(matches!(fails(ConsensusEngine::new(config), expected), Error::Config(_)));
    }
    let (engine, ids) = (ConsensusEngine::new(default()).unwrap(), ids(3));
    fails(block_on(engine.start_node(&ids[0], &ids)), "set cluster_size = 3");
    fails(block_on(engine.start_node("db1.example", &ids)), "host:port");
    fails(block_on(engine.start_node(&ids[0], NO_PEERS)), "cluster_size is 5");
}

#[test]
fn a_single_node_leads_after_its_start_and_resumes_from_its_directory() {
    let (scratch, ids) = (Scratch::new("engine-restart"), ids(2));
    let config = ConsensusConfig { data_dir: Some(scratch.path().join("data")), ..config(1) };
    let engine = ConsensusEngine::new(config.clone()).unwrap();
    assert_eq!(block_on(engine.propose("early", "c")), Err(Error::NotRunning));
    block_on(engine.start_node(&ids[0], NO_PEERS)).unwrap();
    assert_eq!((engine.state(), engine.voted_for()), (NodeState::Leader, Some(ids[0].clone())));
    assert_eq!(block_on(engine.start_node(&ids[0], NO_PEERS)), Err(Error::AlreadyRunning));
    let first = block_on(engine.propose(set("a", 1), "c")).unwrap();
    let snapshot = block_on(engine.create_snapshot()).unwrap();
    assert_eq!(quorate_store::id_of(&snapshot).unwrap().term.0, first.term);
    assert_eq!((engine.log(), engine.get_metrics().snapshot_index), (vec![], first.index));
    let second = block_on(engine.propose(set("b", 2), "c")).unwrap();
    fails(block_on(engine.propose(vec![0; (63 << 20) + 1], "c")), "the limit is 66060288");
    fails(block_on(engine.read(vec![0; (1 << 20) + 1])), "the limit is 1048576");
    block_on(engine.read(vec![0; 1 << 20])).unwrap();

    let other = ConsensusEngine::new(config).unwrap();
    fails(block_on(other.start_node(&ids[0], NO_PEERS)), "in use by another engine");
    block_on(engine.stop()).unwrap();
    block_on(engine.stop()).unwrap();
    assert_eq!((engine.state(), block_on(engine.read("a"))), (NodeState::Follower, Err(Error::NotRunning)));
    fails(block_on(other.start_node(&ids[1], NO_PEERS)), &format!("belongs to node {}", ids[0]));
    block_on(other.start_node(&ids[0], NO_PEERS)).unwrap();
    assert_eq!((read(&other, "a"), read(&other, "b")), ("1".into(), "2".into()));
    assert_eq!(other.log(), std::slice::from_ref(&second));
    let third = block_on(other.propose("", "c")).unwrap();
    assert!(second.term < third.term && second.index < third.index);
}

/// Members of different releases must derive the same cluster and keys.
#[test]
fn the_stored_identity_is_stable_and_a_later_format_is_refused() {
    let scratch = Scratch::new("engine-identity");
    let (file, fixture) = (scratch.path().join("engine.json"), "tests/cluster/engine/identity-1.json");
    let config =
        ConsensusConfig { trusted_transport: true, data_dir: Some(scratch.path().into()), ..config(2) };
    let engine = started(ConsensusEngine::new(config), "127.0.0.1:7002", &["127.0.0.1:7001"]);
    block_on(engine.stop()).unwrap();
    let (written, fixture) =
        (std::fs::read_to_string(&file).unwrap(), std::fs::read_to_string(fixture).unwrap());
    let level = format!("\"level\": {}", quorate_core::base::level::NEWEST);
    assert!(written == fixture.replace("\"level\": 3", &level), "{written}");
    std::fs::write(&file, fixture.replace("\"format\": 1", "\"format\": 2")).unwrap();
    fails(block_on(engine.start_node("127.0.0.1:7002", NO_PEERS)), "it has format 2");
    std::fs::remove_file(&file).unwrap();
    fails(block_on(engine.start_node("127.0.0.1:7002", NO_PEERS)), "holds a node's data but no engine.json");
}

#[test]
fn a_node_whose_peers_are_down_starts_and_serves_when_they_come() {
    let ids = ids(3);
    let first = started(ConsensusEngine::new(config(3)), &ids[0], &ids[1..]);
    assert_eq!(block_on(first.propose("x", "c")), Err(Error::NotLeader { leader: None }));
    eventually(&first, |first| first.state() == NodeState::Candidate);
    fails(block_on(first.wait_for_leader(std::time::Duration::ZERO)), "no leader is known");
    let engines = [first, started(ConsensusEngine::new(config(3)), &ids[2], &ids[..2])];
    block_on(engines[leader(&engines)].propose("x", "c")).unwrap();
}

#[test]
fn a_member_that_lost_its_data_stops_instead_of_voting() {
    let ids = ids(3);
    let engines = cluster(&config(3), &ids);
    let (leader, follower) = (&engines[leader(&engines)], (leader(&engines) + 1) % 3);
    let index = block_on(leader.propose("x", "c")).unwrap().index;
    eventually(&engines[follower], |follower| index <= follower.last_applied());
    block_on(engines[follower].stop()).unwrap();
    block_on(engines[follower].start_node(&ids[follower], &ids)).unwrap();
    eventually(&engines[follower], |follower| follower.get_metrics().failure.is_some());
    fails(block_on(engines[follower].read("x")), "call remove_node");
    // The remedy that the error suggests works: remove the node and add it again.
    assert_eq!(block_on(leader.remove_node(&ids[follower])), Ok(true));
    block_on(engines[follower].start_node(&ids[follower], &ids)).unwrap();
    assert_eq!(block_on(leader.add_node(&ids[follower])), Ok(true));
    eventually(&engines[follower], |follower| follower.log().len() == 1);
}

#[test]
fn other_addresses_than_loopback_need_key_files() {
    // The engine refuses before it binds or dials.
    let open = ConsensusConfig { listen: Some("0.0.0.0:7001".into()), ..config(1) };
    fails(
        block_on(ConsensusEngine::new(open).unwrap().start_node("127.0.0.1:7001", NO_PEERS)),
        "generate_keys",
    );

    let (scratch, ids) = (Scratch::new("engine-keys"), ids(3));
    let config = ConsensusConfig { key_dir: Some(scratch.path().into()), ..config(2) };
    let engine = ConsensusEngine::new(config.clone()).unwrap();
    fails(block_on(engine.start_node(&ids[0], &ids[..2])), "cannot use the key file");
    generate_keys(scratch.path(), &ids[..2]).unwrap();
    let engines = cluster(&config, &ids[..2]);
    generate_keys(scratch.path(), &ids).unwrap();
    let leader = &engines[leader(&engines)];
    block_on(leader.propose(set("k", true), "c")).unwrap();

    let impostor = started(
        ConsensusEngine::new(ConsensusConfig { key_dir: None, ..config.clone() }),
        &ids[2],
        &ids[..2],
    );
    fails(block_on(leader.add_node(&ids[2])), "its key is not the one");
    drop(impostor);
    let added = started(ConsensusEngine::new(config), &ids[2], &ids[..2]);
    assert_eq!(block_on(leader.add_node(&ids[2])), Ok(true));
    assert_eq!(read(&added, "k"), "true");
}

/// Runs in a process of its own, because other tests have threads, files and signal handlers too.
#[test]
fn an_engine_leaves_no_thread_file_handler_or_output() {
    const STARTS: usize = 4;
    const NAME: &str = "cluster::engine::life::an_engine_leaves_no_thread_file_handler_or_output";
    if std::env::var_os("QUORATE_TEST_ALONE").is_none() {
        let scratch = Scratch::new("engine-alone");
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args([NAME, "--exact", "--nocapture"]).env("QUORATE_TEST_ALONE", &ids(1)[0]);
        let output = command.env("TMPDIR", scratch.path()).output().unwrap();
        assert_eq!((String::from_utf8_lossy(&output.stderr), output.status.success()), ("".into(), true));
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
        return assert_eq!(
            std::fs::read_dir(scratch.path()).unwrap().count(),
            0,
            "the temporary directory is removed"
        );
    }
    let handlers = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.lines().find(|line| line.starts_with("SigCgt")).unwrap().to_string()
    };
    let held = || ["/proc/self/fd", "/proc/self/task"].map(|list| std::fs::read_dir(list).unwrap().count());
    let (id, handlers_before, held_before) =
        (std::env::var("QUORATE_TEST_ALONE").unwrap(), handlers(), held());
    for _ in 0..STARTS {
        let engine = started(ConsensusEngine::new(config(1)), &id, NO_PEERS);
        block_on(engine.propose("x", "c")).unwrap();
        block_on(engine.create_snapshot()).unwrap();
        assert_eq!(handlers(), handlers_before);
    }
    // glommio 0.9 never closes the eventfd of an executor.
    let is_freed = || (held()[0] <= held_before[0] + STARTS && held()[1] <= held_before[1]).then_some(());
    let open =
        || std::fs::read_dir("/proc/self/fd").unwrap().map(|fd| std::fs::read_link(fd.unwrap().path()));
    await_some(is_freed, || format!("{held_before:?}, then {:?}: {:?}", held(), open().collect::<Vec<_>>()));
}
