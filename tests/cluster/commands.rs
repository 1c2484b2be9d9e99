//! Tests that three features give the same replies under every protocol: full-text search, the order in which
//! blocked clients are served, and the memory quota for scripts.

use super::harness::{Cluster, Reply};

const PROTOCOLS: [&str; 5] = ["raft", "multi-paxos", "paxos", "pbft", "honeybadger"];

/// Checks that a search index finds a Greek word.
fn indexes_any_word(cluster: &Cluster, class: &str) {
    let create = format!("FT.CREATE {class}:i PREFIX 1 {class}:doc LANGUAGE greek SCHEMA t TEXT");
    assert_eq!(cluster.ask(1, &create), Reply::ok());
    assert_eq!(cluster.ask(2, format!("HSET {class}:doc t ανεύρετε")), Reply::Integer(1));
    let found = Reply::Array(vec![Reply::Integer(1), Reply::bulk(&format!("{class}:doc"))]);
    assert_eq!(cluster.ask(3, format!("FT.SEARCH {class}:i ανεύρετε NOCONTENT")), found);
}

/// Checks that a client that is already blocked in `BLPOP` gets the first element, although the pushing
/// client pipelines its own `BLPOP`.
fn serves_the_waiting_client_first(cluster: &Cluster, class: &str) {
    let key = format!("{class}:token");
    for node in [1, 2] {
        let (mut waiter, mut holder) = (cluster.client(node), cluster.client(1));
        waiter.send(&["BLPOP", &key, "0"]).unwrap();
        let is_blocked = |info: &Reply| matches!(info, Reply::Bulk(Some(text)) if String::from_utf8_lossy(text).contains("blocked_clients:1"));
        cluster.ask_until(node, "INFO clients", is_blocked);
        // After this read, the node of the pushing client (`holder`) has applied the blocked client's first
        // attempt to pop.
        assert_eq!(holder.call(["LLEN", &key]), Reply::Integer(0));
        holder.raw(format!("RPUSH {key} first second\r\nBLPOP {key} 0\r\n").as_bytes()).unwrap();
        let popped = |element| Reply::Array(vec![Reply::bulk(&key), Reply::bulk(element)]);
        assert_eq!(waiter.reply().unwrap(), popped("first"), "{class}, node {node}");
        assert_eq!([holder.reply().unwrap(), holder.reply().unwrap()], [Reply::Integer(2), popped("second")]);
    }
}

/// Checks that a script that exceeds the quota is stopped and undone, and that a script can still delete keys
/// in a full class.
fn bounds_a_script_and_lets_one_free_memory(cluster: &Cluster, class: &str) {
    let (key, mut client) = (format!("{class}:list"), cluster.client(2));
    let mut eval = |script| client.call(["EVAL", script, "1", &key]);
    // This exceeds the quota of 2 MiB, plus the extra eighth that scripts may use.
    let stopped = eval("for i = 1, 237 do redis.call('RPUSH', KEYS[1], string.rep('x', 10000)) end");
    assert!(stopped.is_error("OOM"), "{class}: {stopped:?}");
    assert_eq!(cluster.ask(3, format!("LLEN {key}")), Reply::Integer(0), "{class}");
    eval("for i = 1, 215 do redis.call('RPUSH', KEYS[1], string.rep('x', 10000)) end");
    assert_eq!(cluster.ask(3, format!("LLEN {key}")), Reply::Integer(215), "{class}");
    assert!(cluster.ask(3, format!("SET {class}:k v")).is_error("OOM"), "{class}");
    assert_eq!(eval("return redis.call('DEL', KEYS[1])"), Reply::Integer(1));
    let model = format!("MODEL.CREATE {class}:m DIM 60000 WORKERS 4 FAULTY 1 RULE median LR 0.1");
    assert!(cluster.ask(2, &model).is_error("OOM"), "{class}");
}

#[test]
fn every_protocol_gives_the_same_answers() {
    let classes = PROTOCOLS.map(|name| format!("--group={name}:{name}:{name}:"));
    let flags: Vec<&str> = classes.iter().map(String::as_str).chain(["--shards", "2"]).collect();
    let cluster = Cluster::init_flags("commands", 4, &flags).with("store", "maxmemory", "2MiB").serving();
    for class in PROTOCOLS {
        indexes_any_word(&cluster, class);
        serves_the_waiting_client_first(&cluster, class);
        bounds_a_script_and_lets_one_free_memory(&cluster, class);
    }
}

#[test]
fn a_restricted_user_gets_the_same_answers_over_tls() {
    let cluster = Cluster::init_flags("commands-tls", 3, &["--tls"])
        .with("store", "maxmemory", "2MiB")
        .serving()
        .with_user("~app:*");
    assert!(cluster.ask(2, "GET other").is_error("NOPERM"));
    indexes_any_word(&cluster, "app");
    serves_the_waiting_client_first(&cluster, "app");
    bounds_a_script_and_lets_one_free_memory(&cluster, "app");
}
