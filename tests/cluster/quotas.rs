//! Tests the quotas of users (`ACL SETUSER`) and of classes (`ACL SETGROUP`) on commands per second, bytes
//! per second, connections and memory.
//!
//! `ok` asserts that a command succeeds, and `fails` that its error contains a text.

use super::harness::{Client, Cluster, Reply, await_some};
use super::users::{call, fails, log_in, ok};

/// Repeats a command until a quota refuses it, and returns the error.
fn exhaust(client: &mut Client, line: &str) -> String {
    let refusal = || match call(client, line) {
        Reply::Error(text) => Some(text),
        _ => None,
    };
    await_some(refusal, || format!("{line:.80} is refused"))
}

/// A user who exceeds a quota gets an error that names the quota. Other users are not affected.
#[test]
fn an_exceeded_quota_is_named_in_the_error_and_spares_other_users() {
    let cluster = Cluster::init_flags("quotas-user", 1, &["--shards", "2"]).with_long_timeouts().serving();
    let mut admin = cluster.client(1);
    for (user, quota) in
        [("slow", "commands-per-second=1"), ("thin", "bytes-per-second=1KiB"), ("few", "connections=2")]
    {
        ok(&mut admin, &format!("ACL SETUSER {user} on >pw ~* +@all {quota}"));
    }
    let error = exhaust(&mut log_in(&cluster, 1, "slow"), "INCR n");
    assert!(error.starts_with("QUOTA user 'slow'") && error.contains("commands-per-second=1 "), "{error}");
    ok(&mut admin, &format!("SET long {}", "v".repeat(500_000)));
    assert!(exhaust(&mut log_in(&cluster, 1, "thin"), "GET long").contains("bytes-per-second=1024"));
    fails(&mut log_in(&cluster, 1, "thin"), "PING", "bytes-per-second=1024");
    ok(&mut admin, "ACL SETUSER thin resetquotas");
    ok(&mut log_in(&cluster, 1, "thin"), "SET a 1");

    let ([first, mut second], mut third) = ([(); 2].map(|()| log_in(&cluster, 1, "few")), cluster.client(1));
    fails(&mut third, "AUTH few pw", "connections=2");
    ok(&mut second, "AUTH few pw");
    drop(first);
    third.ask_until("AUTH few pw", Reply::is_ok);
    fails(&mut admin, "ACL SETUSER few memory=1M", "write 1MiB");
    fails(&mut admin, "ACL SETUSER few connections=-1", "negative");
}

#[test]
fn the_memory_quota_follows_the_keys_of_a_user_across_a_restart() {
    let mut cluster = Cluster::init("quotas-memory", 1).with_long_timeouts().serving();
    let (value, large) = ("v".repeat(900_000), "v".repeat(2 << 20));
    ok(&mut cluster.client(1), "ACL SETUSER app on >pw ~a:* +@all memory=3MiB");
    ok(&mut cluster.client(1), &format!("SET other {large}"));
    let app = &mut log_in(&cluster, 1, "app");
    fails(app, &format!("RPUSH a:list {large}"), "store it as a string");
    ok(app, &format!("SET a:1 {large}"));
    fails(app, &format!("SET a:2 {large}"), "QUOTA user 'app' would exceed its quota memory=3145728");
    ok(app, &format!("SET a:2 {value}"));
    fails(app, "COPY a:2 a:3", "QUOTA");
    fails(app, "EVAL return\\sredis.call('set','a:3',string.rep('v',900000)) 0", "QUOTA");
    ok(app, "MULTI");
    call(app, &format!("SET a:3 {value}"));
    fails(app, "EXEC", "QUOTA");

    cluster.kill(1);
    cluster = cluster.serving();
    let app = &mut log_in(&cluster, 1, "app");
    fails(app, &format!("SET a:3 {value}"), "QUOTA");
    assert_eq!(call(&mut cluster.client(1), "DEL a:1"), Reply::Integer(1));
    ok(app, &format!("SET a:3 {value}"));
}

/// A client that exhausts the rate of a class can still use other classes. A client that has used less than
/// its share of that rate is still served.
#[test]
fn the_quota_of_a_class_spares_other_classes_and_clients_below_their_share() {
    let cluster = Cluster::init_flags("quotas-group", 1, &["--group", "chat:raft:chat:"])
        .with_long_timeouts()
        .serving();
    let mut admin = cluster.client(1);
    fails(&mut admin, "ACL SETGROUP nosuch connections=1", "there is no class 'nosuch'");
    fails(&mut admin, "ACL SETGROUP chat memory=1MiB", "--maxmemory");
    ok(&mut admin, "ACL SETGROUP chat commands-per-second=2 connections=2");
    let listed = Reply::bulk("group chat commands-per-second=2 connections=2");
    assert_eq!(call(&mut admin, "ACL GROUPS"), Reply::Array(vec![listed]));
    let (mut flooder, mut modest) = (cluster.client(1), cluster.client(1));
    let error = exhaust(&mut flooder, "MGET a chat:1");
    assert!(error.starts_with("QUOTA group 'chat'") && error.contains("commands-per-second=2"), "{error}");
    ok(&mut modest, "SET chat:1 1");
    ok(&mut flooder, "SET a 1");
    fails(&mut admin, "GET chat:1", "connections=2");
    ok(&mut admin, "ACL SETGROUP chat resetquotas");
    assert_eq!(call(&mut admin, "GET chat:1"), Reply::bulk("1"));
}
