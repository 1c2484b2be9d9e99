//! Tests users and their access rules (ACLs).

use super::harness::{Client, Cluster, Reply, await_true};
use super::root::Network;
use crate::store::{Connection, Redis};
use std::net::TcpStream;

/// Sends a command whose arguments are separated by spaces. `\s` is a space inside one.
pub fn call(client: &mut Client, line: &str) -> Reply {
    let argv: Vec<String> = line.split(' ').map(|word| word.replace("\\s", " ")).collect();
    client.command(&argv.iter().map(String::as_str).collect::<Vec<_>>()).expect("the connection is open")
}

#[track_caller]
pub fn ok(client: &mut Client, line: &str) {
    assert_eq!(call(client, line), Reply::ok(), "{line:.200}");
}

#[track_caller]
pub fn fails(client: &mut Client, line: &str, error: &str) {
    let reply = call(client, line);
    assert!(reply.is_error_with(error), "{line:.200}: {reply:?}");
}

/// Returns a connection that is logged in as `user`, whose password must be `pw`.
#[track_caller]
pub fn log_in(cluster: &Cluster, node: usize, user: &str) -> Client {
    let mut client = cluster.client(node);
    ok(&mut client, &format!("AUTH {user} pw"));
    client
}

/// Returns all keys that `SCAN` shows to this client, sorted.
fn scan(client: &mut Client) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_string(), Vec::new());
    loop {
        let mut found = call(client, &format!("SCAN {cursor} COUNT 100")).texts();
        cursor = found.remove(0);
        keys.append(&mut found);
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

/// Commands that are sent to both Quorate and Redis, whose replies must be equal. They are separated by
/// newlines and by `; `.
const CONVERSATION: &str = r#"ACL LIST; ACL GETUSER default; ACL WHOAMI; ACL SETUSER a; ACL GETUSER a; AUTH a x; AUTH x
ACL SETUSER a on >pw ~a:* %R~r:* %W~w:* &c:* +@read -get +config|get +set (~x:* +hset) +@fast +rename +copy +eval
ACL SETUSER b on nopass allkeys allchannels allcommands -@dangerous +info -client|list +client -get +get -@geo -debug
ACL SETUSER b ~foo; ACL SETUSER b &foo; ACL SETUSER b +foo; ACL SETUSER b +@foo; ACL SETUSER b #abc; ACL SETUSER b foo
ACL SETUSER b -set|x; ACL SETUSER b +client|foo; ACL SETUSER b (+get; ACL SETUSER b (+get\son); ACL SETUSER b\sc
ACL SETUSER c ~a\sb; ACL SETUSER c %X~a; ACL SETUSER c ~a %R~a %R~b %W~b %RW~c %R~* +get +set -get +@read +@write -@read +get
ACL SETUSER d ON >one >two >one <two +select|0 skip-sanitize-payload; ACL SETUSER f on >x ~* reset; ACL LIST; ACL USERS
ACL GETUSER a; ACL GETUSER d; ACL DELUSER default; ACL DELUSER nobody c; ACL GETUSER c; ACL CAT foo; ACL GENPASS 0
ACL LOG x; ACL LOG -1; ACL USERS x; ACL SETUSER; ACL DRYRUN a foo; ACL DRYRUN a get; ACL DRYRUN z get a
ACL DRYRUN a set w:1 v GET; ACL DRYRUN a hset x:1 a b; ACL DRYRUN d select 0; ACL DRYRUN d select 1
ACL SETUSER e on >pw ~a:* &c:* +@all -del -config|set; AUTH e bad; AUTH e pw; ACL WHOAMI; GET b; DEL a:1; CONFIG SET a b
PUBLISH d m; PUBLISH c:1 m; PSUBSCRIBE c:x*; SUBSCRIBE c:1 d; MSET a:1 1 b 2; EXISTS a:1; EVAL return\s1 1 b
EVAL return\sredis.call('get','b') 0; EVAL return\sredis.call('del','a:1') 0; EVAL return\sredis.call('publish','d','m') 0
EVAL return\sredis.call('incr','a:1') 0; MULTI; SET a:2 1; GET b; EXEC; GET a:2; AUTH default x
ACL SETUSER default >new; PING; RESET; PING; AUTH old; AUTH new; ACL GETUSER default; ACL SETUSER default off; AUTH new"#;

/// Commands whose `ACL DRYRUN` verdicts are compared with Redis's, for a user with each command category in
/// turn. `K` stands for each of several keys.
const PROBES: &str = "GET K; SET K v; STRLEN K; INCR K; APPEND K v; DEL K; RENAME K a:1; COPY K w:1; EXISTS K; LPOP K; LPUSH K v; \
    LMOVE a:1 K LEFT LEFT; HSET K f v; HLEN K; ZADD K 1 m; SINTERSTORE w:1 K; XADD K * f v; XREAD STREAMS K 0; XINFO STREAM K; \
    BLPOP K 0; WATCH K; EVAL s 1 K; EVAL_RO s 1 K; EXPIRE K 1; TTL K; PUBLISH K m; SUBSCRIBE K; PSUBSCRIBE K; KEYS *; DBSIZE; INFO; \
    SETBIT K 1 1; BITOP OR w:1 K; PFCOUNT K; PFMERGE K; GEOPOS K; GEORADIUS K 1 1 1 m STORE w:1; SORT a:1 STORE K; CLIENT UNBLOCK 1; \
    ROLE; PING; MULTI; CLIENT LIST; CLIENT ID; CONFIG GET a; ACL WHOAMI; ACL LIST; SLOWLOG LEN; COMMAND COUNT; SCRIPT FLUSH; TIME";

#[test]
fn acl_commands_and_verdicts_equal_those_of_redis() {
    let Some(mut redis) = Redis::start_recent("users") else { return };
    let cluster = Cluster::init("users-redis", 1).with_long_timeouts().serving();
    let mut ours = Connection::new(TcpStream::connect(&cluster.clients[0]).expect("it listens"));
    let mut differences = Vec::new();
    let mut compare = |line: &str| {
        let argv: Vec<Vec<u8>> = line.split(' ').map(|word| word.replace("\\s", " ").into()).collect();
        let (found, expected) = (ours.call(&argv), redis.connection.call(&argv));
        if found != expected {
            differences.push(format!("{line}\n   ours: {found}\n  Redis: {expected}"));
        }
    };
    for category in
        "all read write keyspace admin dangerous fast connection pubsub scripting blocking".split(' ')
    {
        compare(&format!("ACL SETUSER p reset ~a:* %R~r:* %W~w:* &a:* +@{category}"));
        for (probe, key) in
            PROBES.split("; ").flat_map(|probe| ["a:1", "r:1", "w:1", "x"].map(|key| (probe, key)))
        {
            compare(&format!(
                "ACL DRYRUN p {}",
                format!("{probe} ").replace(" K ", &format!(" {key} ")).trim_end()
            ));
        }
    }
    compare("ACL DELUSER p");
    CONVERSATION.lines().flat_map(|line| line.split("; ")).for_each(compare);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn rules_hold_in_every_group_and_inside_other_commands() {
    let cluster = Cluster::init_flags("users-rules", 2, &["--shards", "2"])
        .with_group("name = 'far'\nprotocol = 'raft'\nprefix = 'far:'\nnodes = [1]")
        .with_long_timeouts()
        .serving();
    let mut admin = cluster.client(1);
    ok(&mut admin, "ACL SETUSER app on >pw ~a:* ~far:a:* &* +@all -@admin worker=1");
    let app = &mut log_in(&cluster, 2, "app");
    call(&mut admin, "DEL harness:probe");
    for key in ["a:1", "b:1", "far:a:1", "far:b:1"] {
        assert_eq!(call(&mut admin, &format!("HSET {key} f secret")), Reply::Integer(1));
    }
    assert_eq!(scan(app), ["a:1", "far:a:1"]);
    assert_eq!(call(app, "KEYS *").texts(), ["a:1", "far:a:1"]);
    (0..20).for_each(|_| assert!(call(app, "RANDOMKEY").texts()[0].ends_with("a:1")));
    fails(app, "FLUSHALL", "NOPERM");
    fails(app, "MGET a:1 far:b:1", "NOPERM");
    fails(app, "BLPOP b:2 0", "NOPERM");

    let (script, large) = ("EVAL return\\sredis.call('hget',ARGV[1],'f') 1", "v".repeat(2 << 20));
    let once = format!("ONCE {}000-a", call(app, "TIME").texts()[0]);
    assert_eq!(call(app, &format!("{script} far:a:1 far:a:1 {large}")), Reply::bulk("secret"));
    fails(app, &format!("{script} far:a:1 far:b:1"), "ACL failure in script");
    fails(app, &format!("{once} 1 {script} a:1 b:1 {large}"), "ACL failure in script");
    fails(app, &format!("{once} 2 SET b:2 1"), "NOPERM");
    fails(app, &format!("SET b:2 {large}"), "NOPERM");
    assert_eq!(call(&mut admin, &format!("{once} 3 {script} a:1 b:1")), Reply::bulk("secret"));
    fails(app, &format!("{once} 3 {script} a:1 b:1"), "has named a different command");
    ok(app, "MULTI");
    call(app, &format!("{script} a:1 b:1"));
    assert!(call(app, "EXEC").texts()[0].contains("ACL failure in script"));

    ok(&mut admin, "FT.CREATE theirs PREFIX 2 a: b: SCHEMA f TEXT");
    ok(app, "FT.CREATE mine PREFIX 1 a: SCHEMA f TEXT");
    for line in [
        "SEARCH theirs *",
        "AGGREGATE theirs *",
        "INFO theirs",
        "DROPINDEX theirs DD",
        "CREATE i PREFIX 1 a SCHEMA f TEXT",
    ] {
        fails(app, &format!("FT.{line}"), "NOPERM");
    }
    assert_eq!(call(app, "FT._LIST").texts(), ["mine"]);
    assert_eq!(call(app, "FT.SEARCH mine * NOCONTENT").texts()[1..], ["a:1"]);

    ok(app, "MODEL.CREATE a:m DIM 1 WORKERS 3 FAULTY 0 RULE median");
    fails(app, "MODEL.PUSH a:m 0 2 aaaa", "may not push as worker 2");
    fails(app, &format!("{once} 4 MODEL.PUSH a:m 0 0 aaaa"), "may not push as worker 0");
    ok(app, "MODEL.PUSH a:m 0 1 aaaa");
    let log = call(&mut cluster.client(2), "ACL LOG 99").texts();
    assert!(["worker", "lua", "far:b:1"].iter().all(|word| log.contains(&word.to_string())), "{log:?}");
}

#[test]
fn connections_follow_changes_of_their_user_and_no_password_is_recorded() {
    let cluster = Cluster::init("users-changes", 2).with_long_timeouts().serving();
    let mut admin = cluster.client(2);
    ok(&mut admin, "CONFIG SET notify-keyspace-events KEA");
    ok(&mut admin, "CONFIG SET slowlog-log-slower-than 0");
    ok(&mut admin, "ACL SETUSER app on >pw >hunter2 ~a:* &* +@all");
    let [mut subscriber, mut queued, mut blocked] = [(); 3].map(|()| log_in(&cluster, 2, "app"));
    call(&mut subscriber, "PSUBSCRIBE __key*");
    ok(&mut admin, "MSET b:1 1 a:1 1");
    assert_eq!(subscriber.reply().expect("a message").texts()[2], "__keyspace@0__:a:1");
    assert_eq!(subscriber.reply().expect("a message").texts()[3], "a:1");
    ok(&mut queued, "MULTI");
    call(&mut queued, "SET a:1 2");
    blocked.send(&["BLPOP", "a:list", "0"]).expect("it is open");

    ok(&mut admin, "ACL SETUSER app resetkeys resetchannels");
    assert!(subscriber.reply().is_err(), "it has lost its channels");
    fails(&mut queued, "EXEC", "EXECABORT");
    assert!(blocked.reply().expect("a reply").is_error("NOPERM"));
    assert_eq!(call(&mut cluster.client(1), "ACL DELUSER app"), Reply::Integer(1));
    fails(&mut admin, "AUTH app hunter2", "WRONGPASS");
    assert!(queued.reply().is_err(), "its user is deleted");

    let shown = [call(&mut admin, "SLOWLOG GET -1").texts(), call(&mut admin, "ACL LOG").texts()].concat();
    assert!(shown.contains(&"MSET".to_string()) && !shown.concat().contains("hunter2"), "{shown:?}");
    let has = |word: &str| {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqF", word]).arg(&cluster.dir).status().expect("grep runs").success()
    };
    assert!(has("resetkeys") && !has("hunter2"));
}

/// The default user is disabled while node 3 is down. A node that is catching up or restarting must not serve
/// an anonymous client in the meantime.
#[test]
fn a_node_that_restarts_or_has_missed_a_change_lets_nobody_in() {
    let mut cluster = Cluster::init("users-restart", 3)
        .with("raft", "snapshot_threshold", 1000)
        .with_long_timeouts()
        .serving();
    cluster.kill(3);
    let mut admin = cluster.client(cluster.await_leader());
    ok(&mut admin, "ACL SETUSER root on >pw ~* &* +@all");
    ok(&mut admin, "ACL SETUSER default off");
    (0..1100).for_each(|count| ok(&mut admin, &format!("SET a {count}")));
    let refuses = |cluster: &Cluster, node| {
        let is_refused = || {
            let reply = call(&mut cluster.client(node), "GET a");
            assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
            reply.is_error("NOAUTH")
        };
        await_true(is_refused, || format!("node {node} asks for a password"));
    };
    cluster.start_node(3);
    refuses(&cluster, 3);
    cluster.restart_all();
    for node in 1..=3 {
        refuses(&cluster, node);
        cluster.client(node).ask_until("AUTH root pw", Reply::is_ok);
    }
}

#[test]
fn a_native_client_applies_the_users_of_its_group_and_cannot_change_them() {
    let cluster = Cluster::init_pbft("users-native", 4, 1).with_long_timeouts().serving();
    let mut admin = cluster.client(2);
    ok(&mut admin, "ACL SETUSER app on >pw ~a:* +@all");
    ok(&mut admin, "ACL SETUSER default off");
    let outside = cluster.start_client(64);
    let app = &mut outside.client();
    fails(app, "GET a:1", "NOAUTH");
    ok(app, "AUTH app pw");
    ok(app, "SET a:1 1");
    assert_eq!(scan(app), ["a:1"]);
    fails(app, "ACL SETUSER app allkeys", "a native client cannot change users");
    ok(&mut admin, "ACL SETUSER app -get");
    await_true(|| call(app, "GET a:1").is_error("NOPERM"), || "the change arrives".into());
}

/// On a port that listens beyond loopback, a default user without a password must not admit anonymous
/// clients.
#[test]
fn a_user_that_loses_its_password_is_closed_to_the_network() {
    let Some(network) = Network::make(1) else { return };
    let mut cluster = Cluster::start_apart("users-nopass", 1, &network, &[]);
    assert_eq!(cluster.served(1, "SET card 4111"), Reply::ok());
    cluster.set(1, "client", "insecure", false);
    cluster.set(1, "client", "password", "sesame");
    cluster.set(1, "admin", "open_reads", false);
    cluster.restart(1);
    cluster.await_status(1, "/readyz", 200);
    let mut operator = cluster.client(1);
    ok(&mut operator, "AUTH sesame");
    fails(
        &mut operator,
        "ACL SETUSER default nopass",
        "ERR this change of user 'default' would leave nobody",
    );
    ok(&mut operator, "ACL SETUSER admin on >secret ~* +@all");
    ok(&mut operator, "ACL SETUSER default nopass");
    let mut anonymous = cluster.client(1);
    fails(&mut anonymous, "GET card", "NOAUTH");
    fails(&mut anonymous, "AUTH sesame", "WRONGPASS");
    let refusal =
        cluster.operator(1, std::time::Duration::from_secs(60)).post_body("/data", b"{}").unwrap_err();
    assert!(refusal.to_string().contains("listens beyond loopback"), "{refusal}");
    ok(&mut anonymous, "AUTH admin secret");
}

#[test]
fn the_last_administrator_stays_and_the_admin_token_restores_a_lost_password() {
    let cluster = Cluster::start_pbft("users-reset", 4);
    let mut client = cluster.client(1);
    assert!(client.call(["ACL", "SETUSER", "default", "off"]).is_error("ERR"));
    assert_eq!(client.call(["ACL", "SETUSER", "default", ">lost", "resetkeys"]), Reply::ok());
    let answer = cluster.ctl_ok(["reset-default-user"]);
    let mut client = cluster.client(2);
    assert!(client.call(["AUTH", "lost"]).is_error("WRONGPASS"));
    assert_eq!(client.call(["AUTH", answer["password"].as_str().unwrap()]), Reply::ok());
    assert_eq!(client.call(["SET", "k", "v"]), Reply::ok());
}
