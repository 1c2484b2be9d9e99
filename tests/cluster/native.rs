//! Native clients of a PBFT group, as real processes. A native client sends its requests to the replicas
//! itself and compares their replies.

use super::harness::{Client, Cluster, Reply, Run, await_some};
use quorate_core::crypto::SecretKey;

/// Starts four PBFT nodes with these `[group]` settings, and with keys for the native clients 64 and 65.
fn start(name: &str, settings: &[(&str, toml::Value)]) -> Cluster {
    let cluster = Cluster::init_pbft(name, 4, 2);
    settings.iter().for_each(|(key, value)| cluster.set_all("group", key, value.clone()));
    cluster.elected()
}

/// Sends `goal` increments. `last` is the last value that the counter returned. A number that is returned
/// twice, or skipped without an unknown outcome, violates exactly-once execution.
fn count_up(client: &mut Client, key: &str, last: &mut i64, goal: i64) {
    let mut unknown = 0;
    for _ in 0..goal {
        match client.call(["INCR", key]) {
            Reply::Integer(now) => {
                assert!(*last < now && now <= *last + 1 + unknown, "{now} after {last}, {unknown} unknown");
                (*last, unknown) = (now, 0);
            }
            // The native client could not read the list of users, so it did not submit the command.
            reply if reply.is_error("CLUSTERDOWN") => {}
            reply => {
                assert!(reply.is_error("INDETERMINATE"), "{reply:?}");
                unknown += 1;
            }
        }
    }
}

#[test]
fn a_native_client_is_answered_by_f_plus_one_and_outlives_the_primary() {
    outlives_the_primary(start("native", &[]));
}

/// With `client_auth = "mac"`, the client first authenticates its requests with MACs in place of signatures.
#[test]
fn a_native_client_that_signs_nothing_at_first_is_served_as_well() {
    outlives_the_primary(start("native-mac", &[("client_auth", "mac".into())]));
}

/// Checks that native clients get short and long values, and that their increments count once while the
/// primary is killed and restarted.
fn outlives_the_primary(mut cluster: Cluster) {
    let native_client = cluster.start_client(64);
    let mut client = native_client.client();
    assert_eq!(client.ask(["SET", "key", "value"]), Reply::ok());
    assert_eq!(client.ask(["GET", "key"]), Reply::bulk("value"));
    let long = "x".repeat(100_000);
    assert_eq!(client.ask(["SET", "long", &long]), Reply::ok());
    assert_eq!(client.ask(["GET", "long"]), Reply::bulk(&long), "which one replica sends whole");
    let longest = "y".repeat(1 << 20);
    assert_eq!(client.ask(["SET", "longest", &longest]), Reply::ok());
    let three = Reply::Array(vec![Reply::bulk(&longest); 3]);
    assert!(
        client.ask(["MGET", "longest", "longest", "longest"]) == three,
        "longer than nodes tell each other"
    );
    assert_eq!(cluster.client(3).ask(["GET", "key"]), Reply::bulk("value"));
    let mut last = 0;
    count_up(&mut client, "count", &mut last, 50);
    let primary = cluster.await_leader();
    cluster.kill(primary);
    count_up(&mut client, "count", &mut last, 50);
    cluster.start_node(primary);
    count_up(&mut client, "count", &mut last, 50);
    let other = cluster.start_client(65);
    assert_eq!(other.client().ask(["GET", "count"]), Reply::bulk(&last.to_string()));
    // The replicas detect duplicate requests for each client separately, so neither client displaces the
    // other.
    count_up(&mut other.client(), "count", &mut last, 10);
    count_up(&mut client, "count", &mut last, 10);
    drop(other);
    let other = cluster.start_client(65);
    count_up(&mut other.client(), "count", &mut last, 10);
}

/// Two processes use the key of one native client. Each new process makes the earlier one exit with an error.
#[test]
fn a_client_that_a_second_process_displaces_exits_and_serves_after_a_restart() {
    let mut cluster = start("displaced", &[]);
    let mut first = cluster.start_client(64);
    assert_eq!(first.client().served("SET key value"), Reply::ok());
    cluster.kill(4);
    let mut second = cluster.configured(1, "client --listen 127.0.0.1:0");
    second.arg("--key-file").arg(cluster.dir.join("client-64.key"));
    let second = std::thread::spawn(move || second.run());
    assert_eq!(first.await_exit(), Some(1));
    assert_eq!(cluster.start_client(64).client().served("GET key"), Reply::bulk("value"));
    let (code, _, said) = second.join().unwrap();
    assert!(code == Some(1) && said.contains("with the key of native client 64"), "{said}");
    assert!(!said.contains("replace node"), "{said}");
}

#[test]
fn a_client_reloads_its_password() {
    let cluster = start("client-password", &[]);
    let file = cluster.dir.join("password");
    std::fs::write(&file, "old").unwrap();
    let native_client =
        cluster.start_client_with(64, &["--set", &format!("client.password_file={}", file.display())]);
    let mut kept = native_client.client();
    assert_eq!(kept.served("AUTH old"), Reply::ok());
    std::fs::write(&file, "new").unwrap();
    native_client.hang_up();
    native_client.client().ask_until("AUTH new", Reply::is_ok);
    assert!(native_client.client().served("AUTH old").is_error("WRONGPASS"));
    assert_eq!(kept.served("SET key value"), Reply::ok());
}

#[test]
fn an_unauthorised_client_is_told_why_it_is_refused() {
    let cluster = start("stranger", &[]);
    let key = cluster.dir.join("stranger.key");
    std::fs::write(&key, format!("{}\n", "5a".repeat(32))).unwrap();
    let (code, _, said) =
        cluster.configured(1, "client --listen 127.0.0.1:0").arg("--key-file").arg(&key).run();
    assert!(code != Some(0) && said.contains("[[cluster.clients]]"), "{said}");
    // The client makes up its own key and configuration, which the nodes do not know.
    let (config, text) = (cluster.config_path(1), std::fs::read_to_string(cluster.config_path(1)).unwrap());
    let known = cluster.config(1)["cluster"]["clients"][0]["key"].as_str().unwrap().to_string();
    let own = SecretKey::parse(&"5a".repeat(32)).unwrap().public().to_string();
    std::fs::write(&config, text.replace(&known, &own)).unwrap();
    std::fs::copy(&key, cluster.dir.join("client-64.key")).unwrap();
    let native_client = cluster.start_client(64);
    let refused = || {
        native_client.client().command(&["SET", "key", "value"]).ok().filter(|r| r.is_error("CLUSTERDOWN"))
    };
    await_some(refused, || "nobody hears it".to_string());
}

/// *Fast reads* bypass the log, and need equal replies from a quorum.
#[test]
fn fast_reads_see_what_was_acknowledged_anywhere_and_go_on_without_f_replicas() {
    let mut cluster = start("fast-reads", &[("verify", true.into()), ("fast_reads", true.into())]);
    let native_client = cluster.start_client(64);
    let (mut native, mut redis) = (native_client.client(), cluster.client(2));
    for round in 0..60 {
        if round == 30 {
            cluster.kill(4);
        }
        let text = round.to_string();
        let writer = if round % 2 == 0 { &mut native } else { &mut redis };
        writer.ask_until(["SET", "key", &text], Reply::is_ok);
        // This read starts after the write was acknowledged, to this client or to a client of a node.
        assert_eq!(native.ask("GET key"), Reply::bulk(&text));
    }
}

/// Writes through a native client are refused at `maxmemory`. A rolling restart with a higher limit admits
/// more of them.
#[test]
fn maxmemory_limits_a_native_client_and_a_rolling_restart_raises_it() {
    let mut cluster = Cluster::init_pbft("native-memory", 4, 1).with("store", "maxmemory", "1MiB").elected();
    let (native_client, value) = (cluster.start_client(64), "v".repeat(100_000));
    let mut client = native_client.client();
    let write = |client: &mut Client, key: usize| client.ask(["SET", &format!("key:{key}"), &value]);
    (0..10).for_each(|key| assert_eq!(write(&mut client, key), Reply::ok()));
    (10..20).for_each(|key| assert!(write(&mut client, key).is_error("OOM"), "key {key}"));
    assert_eq!(client.ask(["GET", "key:3"]), Reply::bulk(&value));
    assert!(matches!(client.ask(["DEL", "key:3"]), Reply::Integer(_)));
    assert_eq!(write(&mut client, 10), Reply::ok(), "the delete has freed memory");
    for node in 1..=4 {
        let mut redis = cluster.client(node);
        assert_eq!(redis.ask(["DBSIZE"]), Reply::Integer(11), "beside the harness's own");
        assert!(write(&mut redis, 30).is_error("OOM"), "a node says the same");
    }
    drop(native_client);
    for node in 1..=4 {
        cluster.stop(node);
        cluster.set(node, "store", "maxmemory", "4MiB");
        cluster.start_node(node);
    }
    cluster.await_all();
    let native_client = cluster.start_client(64);
    (20..30).for_each(|key| assert_eq!(write(&mut native_client.client(), key), Reply::ok()));
    // A node that replays its log refuses the same writes that it refused before.
    for node in 1..=4 {
        assert_eq!(cluster.client(node).ask(["DBSIZE"]), Reply::Integer(21));
    }
}

#[test]
fn a_native_client_spans_partitions_and_follows_new_and_resized_classes() {
    let flags = ["--clients", "1", "--partitions", "2", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::init_flags("native-classes", 4, &flags).serving();
    let mut native_client = cluster.start_client(64);
    let mut client = native_client.client();
    cluster.ctl_ok("groups create --name late --protocol pbft --prefix late:");
    for line in ["MSET {a} 1 {b} 2", "SET late:a 3", "FT.CREATE rules:index PREFIX 1 rules: SCHEMA t TEXT"] {
        assert_eq!(client.served(line), Reply::ok(), "{line}");
    }
    assert_eq!(client.call("HSET rules:a t tea"), Reply::Integer(1));
    cluster.kill(4);
    for name in ["default", "rules"] {
        cluster.ctl_ok(format!("groups resize --name {name} --partitions 3"));
    }
    assert_eq!(client.served("MGET {a} {b} late:a"), Reply::bulks(&["1", "2", "3"]));
    assert_eq!(client.served("FT.SEARCH rules:index tea LIMIT 0 0"), Reply::Array(vec![Reply::Integer(1)]));
    assert_eq!(client.served("DBSIZE"), cluster.served(1, "DBSIZE"));
    cluster.ctl_ok("members remove-client --id 64");
    assert!(!client.command(&["DEL", "rules:a"]).is_ok_and(|reply| reply.is_served()));
    assert_eq!(native_client.await_exit(), Some(1));
    assert_eq!(cluster.served(1, "HGET rules:a t"), Reply::bulk("tea"));
}
