//! Lua scripts and JSON documents in clusters with several groups, through the loss of a leader.

use super::harness::{Client, Cluster, Reply};
use std::time::SystemTime;

/// A script that appends one chat turn to the JSON document `KEYS[1]`, and returns the number of turns and a
/// hash of the document. Its writes depend on the time, a random number and the order of a Lua table, so they
/// show whether all replicas run it identically.
const TURN: &str = "
    local turn = {at = redis.call('TIME')[2], draw = math.random(1e9), text = ARGV[1]}
    redis.call('JSON.SET', KEYS[1], '$', '{\"turns\":[]}', 'NX')
    local count = redis.call('JSON.ARRAPPEND', KEYS[1], '.turns', cjson.encode(turn))
    return {count, redis.sha1hex(redis.call('JSON.GET', KEYS[1]))}";
/// A script that increments `KEYS[1]` forever. The work limit must stop it, and its writes must be undone.
const RUNAWAY: &str = "while true do redis.call('INCR', KEYS[1]) pcall(string.rep, 'x', 1e6) end";
/// A script that returns a hash of the JSON document `KEYS[1]`, and the string `KEYS[2]`.
const READ: &str = "return {redis.sha1hex(redis.call('JSON.GET', KEYS[1])), redis.call('GET', KEYS[2])}";

/// Runs scripts, kills the leader, runs more, and checks that all nodes end with the same documents.
/// `ONCE id sequence` makes a command safe to retry.
fn survive_the_leader(mut cluster: Cluster) {
    let id = format!("{}-test", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis());
    let leader = cluster.await_leader();
    let mut client = cluster.client(leader);
    let sha = client.served(["SCRIPT", "LOAD", TURN]).text();
    // The hash tags `{a}` and `{b}` are in different groups. The second chat turn is too large for one log
    // entry, and makes a document of many chunks.
    let turn = |client: &mut Client, number: i64, key: &str| {
        let (sequence, text) = (number.to_string(), "x".repeat(if number == 2 { 1_200_000 } else { 9 }));
        let reply = client.served(["ONCE", &id, &sequence, "EVALSHA", &sha, "1", key, &text]);
        let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
        assert_eq!(parts[0], Reply::Integer(number));
        parts[1].clone()
    };
    turn(&mut client, 1, "{a}chat");
    turn(&mut client, 1, "{b}chat");
    turn(&mut client, 2, "{b}chat");
    assert_eq!(client.served(["SET", "{b}n", "7"]), Reply::ok());
    assert!(
        client.served(["ONCE", &id, "9", "EVAL", RUNAWAY, "1", "{b}n"]).is_error("ERR the script exceeded")
    );
    let unchanged = client.served(["GET", "{b}n"]);
    assert_eq!(unchanged, Reply::bulk("7"));
    let (across, is_byzantine) =
        (client.served(["EVAL_RO", READ, "2", "{a}chat", "{b}n"]), cluster.nodes.len() == 4);
    assert!(
        if is_byzantine { across.is_error("CROSSSLOT") } else { across.texts()[1] == unchanged.text() },
        "{across:?}"
    );
    assert!(client.served(["EVAL", "return redis.call('GET', '{a}x')", "1", "{b}n"]).is_error("CROSSSLOT"));
    // EVAL has loaded `RUNAWAY` into one group only, so SCRIPT EXISTS must not report it.
    let only_in_one = client.served(["EVAL_RO", "return redis.sha1hex(ARGV[1])", "0", RUNAWAY]).text();
    let exists = client.served(["SCRIPT", "EXISTS", &sha, &only_in_one]);
    assert_eq!(exists, Reply::Array(vec![Reply::Integer(1), Reply::Integer(0)]));

    cluster.kill(leader);
    let mut client = cluster.client(cluster.others(leader)[0]);
    turn(&mut client, 2, "{a}chat");
    let expected = Reply::Array(vec![turn(&mut client, 3, "{b}chat"), unchanged]);
    cluster.start_node(leader);
    cluster.await_all();
    for node in cluster.running() {
        let mut client = cluster.client(node);
        assert_eq!(client.served(["EVAL_RO", READ, "2", "{b}chat", "{b}n"]), expected, "node {node}");
        let document: serde_json::Value =
            serde_json::from_str(&client.served(["JSON.GET", "{b}chat", "$"]).text()).unwrap();
        assert_eq!(document[0]["turns"][1]["text"].as_str().map(str::len), Some(1_200_000));
    }
}

/// The work limit must stop a script at the same point on every replica, whether or not the replica has run
/// that script before. The test finds `most`, the largest number of iterations that the limit allows. A
/// restarted replica must then agree with the leader for both `most` and `most + 1`.
#[test]
fn a_restarted_replica_stops_a_script_where_those_that_have_run_it_do() {
    let script = "local s = tostring({}) .. math.pi math.pi = s
        for i = 1, ARGV[1] do redis.call('SET', KEYS[1], s .. i) end";
    let mut cluster = Cluster::init_flags("scripts-restart", 3, &[]).with_long_timeouts().serving();
    let leader = cluster.await_leader();
    let restarted = cluster.others(leader)[0];
    let mut client = cluster.client(leader);
    client.served(["SCRIPT", "LOAD", script]);
    let mut is_stopped = |key: &str, turns: &u32| {
        client.served(["EVAL", script, "1", key, &turns.to_string()]).is_error("ERR the script exceeded")
    };
    // Each `redis.call` costs at least 100 of the 20,000,000 steps that a script may take.
    let most = Vec::from_iter(1..=200_000).partition_point(|turns| !is_stopped("a", turns)) as u32;
    for (key, turns) in [("b", most), ("c", most + 1)] {
        // After the compaction, the restarted node replays no run of the script, and so has no cached
        // interpreter for it.
        cluster.ctl_ok("compact");
        cluster.kill(restarted);
        cluster.start_node(restarted);
        cluster.await_all();
        assert_eq!(is_stopped(key, &turns), most < turns);
        let value = cluster.served(leader, ["GET", key]);
        assert!(if most < turns {
            value == Reply::Bulk(None)
        } else {
            value.text().starts_with("table: 13.14")
        });
        assert_eq!(cluster.served(restarted, ["GET", key]), value);
    }
}

#[test]
fn scripts_and_documents_survive_the_raft_leader() {
    survive_the_leader(
        Cluster::init_flags("scripts-raft", 3, &["--partitions", "2"]).with_long_timeouts().serving(),
    );
}

#[test]
fn scripts_and_documents_survive_the_pbft_primary() {
    survive_the_leader(
        Cluster::init_flags("scripts-pbft", 4, &["--protocol", "pbft", "--partitions", "2"])
            .with_long_timeouts()
            .serving(),
    );
}
