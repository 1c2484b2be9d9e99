//! Tests TLS on the client and admin ports: certificates, tokens, and unauthenticated connections that stay
//! open.

use super::harness::{Client, Cluster, Reply, Run, await_some, await_true, has, http_get, quorate};
use quorate_runtime::config::Layers;
use quorate_runtime::http::client as admin;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::tls::{Connector, Credentials, Trust};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Runs `program` in the cluster's directory. Returns whether it succeeded, and its output.
fn run(cluster: &Cluster, mut program: Command, args: &str) -> (bool, String) {
    let (code, said) = program.current_dir(&cluster.dir).args(args.split(' ')).printed();
    (code == Some(0), said)
}

/// Runs `quorate` with `args`, asserts that it succeeds, and returns its output.
fn ok(cluster: &Cluster, args: &str) -> String {
    let (is_ok, said) = run(cluster, quorate(), args);
    assert!(is_ok, "{args}: {said}");
    said
}

/// Like `ok`, but retries until the command succeeds. Some commands fail while there is no leader.
fn eventually(cluster: &Cluster, args: &str) -> String {
    let attempt = || run(cluster, quorate(), args);
    await_some(|| Some(attempt()).filter(|(is_ok, _)| *is_ok), || format!("{args}: {}", attempt().1)).1
}

/// Returns a TLS connector that trusts the cluster's CA. With a `stem`, it presents the client certificate
/// `{stem}.crt`.
fn connector(cluster: &Cluster, stem: Option<&str>) -> Connector {
    let identity =
        stem.map(|stem| ["crt", "tls.key"].map(|end| cluster.dir.join(format!("{stem}.{end}"))).into());
    Connector::new(&Trust { ca_file: Some(cluster.dir.join("ca.crt")), identity, ..Trust::default() })
        .unwrap()
}

fn dial(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT)).unwrap();
    stream
}

fn open(connector: &Connector, address: &str) -> io::Result<BufReader<impl Read + Write + use<>>> {
    Ok(BufReader::new(connector.connect(address, dial(address))?))
}

/// Sends an inline command, and returns the first line of the reply.
fn ask(stream: &mut BufReader<impl Read + Write>, command: &str) -> io::Result<String> {
    let mut line = String::new();
    stream.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
    stream.read_line(&mut line).map(|_| line.trim_end().into())
}

/// Returns an HTTPS client of the node's admin endpoint. `token` names the file with the token to send.
fn reader(cluster: &Cluster, node: usize, token: Option<&str>) -> quorate_replica::status::Client {
    let token = token.map(|name| Token::read(&cluster.dir.join(name)).unwrap());
    let access = Access::new(Some(connector(cluster, None)), None);
    let access = token.map(|token| access.with_token(token)).unwrap_or(access);
    quorate_replica::status::Client::new(&cluster.admins[node - 1], WAIT, &access)
}

/// Starts all nodes, and waits over HTTPS until they are ready.
fn started(mut cluster: Cluster) -> Cluster {
    (1..=cluster.nodes.len()).for_each(|node| cluster.start_node(node));
    for node in cluster.running() {
        await_some(|| reader(&cluster, node, None).get("/readyz").ok(), || cluster.stderr(node));
    }
    cluster
}

#[test]
fn every_client_and_tool_works_over_tls_and_none_without() {
    let mut cluster =
        started(Cluster::init_flags("tls", 3, &["--tls", "--shards", "2"]).with_long_timeouts().with(
            "placement",
            "cores",
            5,
        ));
    let (client, endpoint) = (cluster.clients[0].clone(), cluster.admins[0].clone());
    let (mut stream, value) = (open(&connector(&cluster, None), &client).unwrap(), "v".repeat(3 << 20));
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}", value.len());
    assert_eq!(ask(&mut stream, &set).unwrap(), "+OK");
    assert_eq!(ask(&mut stream, "GET k\r\nQUIT").unwrap(), format!("${}", value.len()));
    let mut rest = String::new();
    stream.read_to_string(&mut rest).expect("the node ends with close_notify");
    assert!(rest == value + "\r\n+OK\r\n");
    assert!(Client::connect(&client).unwrap().call(["PING"]).is_error("ERR this port requires TLS"));
    assert!(
        http_get(&endpoint, "/livez")
            .is_some_and(|(status, body)| status == 400 && body.contains("https://"))
    );

    assert!(ok(&cluster, "config check -c node-1.toml").contains("valid until"));
    eventually(&cluster, "ctl status -c node-1.toml");
    eventually(
        &cluster,
        &format!("ctl members --endpoints https://{endpoint} --cacert ca.crt --token-file read.token"),
    );
    for (flags, cause) in
        [("", "requires TLS"), (" --cacert ca.crt", "needs a token"), (" --cacert node-2.crt", "--cacert")]
    {
        let (is_ok, said) = run(&cluster, quorate(), &format!("ctl status --endpoints {endpoint}{flags}"));
        assert!(!is_ok && said.contains(cause), "{flags}: {said}");
    }
    eventually(&cluster, "ctl backup -c node-1.toml --to backup --force");
    assert!(ok(&cluster, "restore --from backup --dir restored --segment-bytes 4MiB").contains("ca.crt"));
    let load = "-c 8 -t 500ms --warm-up 0s --keys 50 --reads 50 --verify --no-results";
    eventually(&cluster, &format!("bench --endpoints rediss://{client} --cacert ca.crt {load}"));
    if has("redis-cli") && run(&cluster, Command::new("redis-cli"), "--help").1.contains("--tls") {
        let args = format!("-u rediss://{client} --cacert ca.crt STRLEN k");
        assert_eq!(run(&cluster, Command::new("redis-cli"), &args).1.trim(), (3 << 20).to_string());
    } else {
        crate::skip("redis-cli with TLS is not installed");
    }

    assert!(
        run(&cluster, quorate(), "init --join node-1.toml --id 4 --dir . --plaintext").1.contains("uses TLS")
    );
    cluster.start_new(4);
    let mut plain = cluster.config(4);
    plain.remove("tls");
    std::fs::write(cluster.dir.join("plain.toml"), plain.to_string()).unwrap();
    let (is_ok, said) = run(&cluster, quorate(), "ctl members add -c node-1.toml --member plain.toml");
    assert!(!is_ok && said.contains("has no [tls]"), "{said}");
    ok(&cluster, "ctl members add -c node-1.toml --member node-4.toml");
    let mut newcomer = open(&connector(&cluster, None), &cluster.clients[3]).unwrap();
    await_some(|| ask(&mut newcomer, "EXISTS k").ok().filter(|reply| reply == ":1"), || cluster.stderr(4));
    assert_eq!(cluster.stop(4), Some(0));
}

#[test]
fn beyond_loopback_reads_need_a_token_also_without_tls() {
    let mut cluster = Cluster::init("plaintext-tokens", 2);
    // `127.1` is the loopback address, but the node does not recognise this spelling, and so treats it as
    // a public address.
    cluster.set(2, "admin", "listen", cluster.admins[1].replace("127.0.0.1", "127.1"));
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.await_status(2, "/readyz", 200);
    let paths = ["/livez", "/metrics", "/members", "/audit", "/ui"];
    assert_eq!(paths.map(|path| cluster.http_get(2, path).unwrap().0), [200, 401, 401, 401, 401]);
    assert_eq!(cluster.http_get(1, "/metrics").unwrap().0, 200);
    assert_eq!(cluster.await_ctl("status")["nodes"][1]["status"]["node"], 2);
}

#[test]
fn reads_of_the_admin_endpoint_need_a_token_and_the_read_only_one_changes_nothing() {
    let cluster = started(Cluster::init_flags("tls-tokens", 1, &["--tls"]));
    let status = |token, path| reader(&cluster, 1, token).look(path).unwrap().status;
    assert_eq!(status(None, "/livez"), 200);
    for path in
        ["/", "/metrics", "/statusz", "/ui", "/overview", "/audit?local", "/catalog", "/livez/../metrics"]
    {
        assert_eq!(status(None, path), 401, "{path}");
    }
    assert_eq!([Some("read.token"), Some("admin.token")].map(|token| status(token, "/metrics")), [200, 200]);
    for path in ["/drain", "/tls/key", "/backup/capture", "/healing/mode?to=off", "/flush-delay?to=1s"] {
        let refused = reader(&cluster, 1, Some("read.token")).post(path).unwrap_err();
        assert!(matches!(refused, admin::ClientError::Refused { status: 401, .. }), "{path}: {refused}");
    }
    if has("curl") {
        let token = Token::read(&cluster.dir.join("read.token")).unwrap();
        let args = format!(
            "-sf --noproxy * --cacert ca.crt -u any:{} https://{}/ui",
            token.reveal(),
            cluster.admins[0]
        );
        assert!(run(&cluster, Command::new("curl"), &args).1.contains("Quorate console"));
    } else {
        crate::skip("curl is not installed");
    }
}

#[test]
fn a_client_certificate_logs_in_the_user_with_its_common_name() {
    let mut cluster = Cluster::init_flags("tls-users", 1, &["--tls"]).with_long_timeouts();
    cluster.set(1, "tls", "client_certs", "optional");
    cluster.set(1, "client", "password", "secret");
    cluster = started(cluster);
    for user in ["alice", "bob", "carol"] {
        ok(&cluster, &format!("tls issue --dir . --user {user}"));
    }
    let connect = |stem: Option<&str>| open(&connector(&cluster, stem), &cluster.clients[0]).unwrap();
    let mut operator = connect(None);
    assert!(ask(&mut operator, "PING").unwrap().starts_with("-NOAUTH"));
    assert_eq!(ask(&mut operator, "AUTH secret").unwrap(), "+OK");
    assert_eq!(ask(&mut operator, "ACL SETUSER bob off ~* +@all").unwrap(), "+OK");
    assert_eq!(ask(&mut operator, "ACL SETUSER alice on >unused ~a:* +@all -del").unwrap(), "+OK");

    let logged_in = || {
        let mut stream = connect(Some("user-alice"));
        (ask(&mut stream, "PING").unwrap() == "+PONG").then_some(stream)
    };
    let mut alice = await_some(logged_in, || "the certificate logs alice in".into());
    assert_eq!(ask(&mut alice, "ACL WHOAMI").unwrap(), "$5");
    assert_eq!((&mut alice).lines().next().unwrap().unwrap(), "alice");
    assert_eq!(ask(&mut alice, "SET a:1 1").unwrap(), "+OK");
    for command in ["SET b:1 1", "DEL a:1"] {
        assert!(ask(&mut alice, command).unwrap().starts_with("-NOPERM"), "{command}");
    }
    // The user bob is disabled, and there is no user carol.
    for stem in ["user-bob", "user-carol"] {
        let mut stream = connect(Some(stem));
        assert!(ask(&mut stream, "PING").unwrap().starts_with("-NOAUTH"), "{stem}");
        assert_eq!(ask(&mut stream, "AUTH secret").unwrap(), "+OK", "{stem}");
    }
}

#[test]
fn certificates_are_required_renewed_and_revoked_without_a_restart() {
    let mut cluster = Cluster::init_flags("tls-certs", 1, &["--tls"]).with_long_timeouts();
    cluster.set(1, "tls", "client_certs", "required");
    cluster.set(1, "client", "password", "secret");
    cluster = started(cluster);
    ok(&cluster, "tls issue --dir . --user alice");
    let (alice, address) = (connector(&cluster, Some("user-alice")), &cluster.clients[0]);
    let answer = |connector: &Connector, command| {
        open(connector, address).and_then(|mut it| ask(&mut it, command)).unwrap_or_default()
    };
    assert_eq!(answer(&connector(&cluster, None), "PING"), "");
    assert!(answer(&alice, "PING").starts_with("-NOAUTH"));
    let mut kept = open(&alice, address).unwrap();
    assert_eq!(ask(&mut kept, "AUTH secret").unwrap(), "+OK");
    assert_eq!(ask(&mut kept, "ACL SETUSER alice on ~a:* +set").unwrap(), "+OK");
    await_true(|| answer(&alice, "SET a:1 1") == "+OK", || "the certificate logs alice in".into());
    assert!(answer(&alice, "SET b:1 1").starts_with("-NOPERM"));

    let served = || reader(&cluster, 1, None).certificate().unwrap().unwrap();
    let first = served();
    ok(&cluster, "tls renew -c node-1.toml --days 3");
    let second = await_some(|| Some(served()).filter(|now| *now != first), || cluster.stderr(1));
    cluster.await_log(1, "certificate expires on");
    ok(&cluster, "ctl keys rotate -c node-1.toml --id 1");
    let third = served();
    assert!(second.expires < third.expires && third.hosts == first.hosts);

    assert_eq!(ask(&mut kept, "PING").unwrap(), "+PONG");
    ok(&cluster, "tls revoke --dir . --cert user-alice.crt");
    await_true(|| answer(&alice, "PING").is_empty(), || "the certificate is refused".into());
    std::fs::write(cluster.dir.join("node-1.crt"), "garbage").unwrap();
    cluster.await_log(1, "previous TLS files stay");
    assert_eq!(served(), third);
    assert_eq!(
        ask(&mut kept, "PING").unwrap_or_default(),
        "",
        "the revoked certificate has lost its connection"
    );
    assert_eq!(answer(&alice, "PING"), "");
    cluster.await_log(1, "refused a TLS client certificate");
}

#[test]
fn a_post_quantum_cluster_with_mutual_tls_alerts_an_https_webhook() {
    let cluster = Cluster::init_flags("tls-hook", 3, &["--tls", "--post-quantum"]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Layers::from_file(&cluster.config_path(1)).unwrap().resolve().unwrap().tls.unwrap();
    let credentials = Credentials::load(&settings, false).unwrap();
    cluster.set_all("healing", "webhook", format!("https://{}/hook", listener.local_addr().unwrap()));
    cluster.set_all("healing", "replace_after", "1s");
    cluster.set_all("tls", "admin_certs", "required");
    let mut cluster = cluster;
    (1..=3).for_each(|node| cluster.start_node(node));
    eventually(&cluster, "ctl status -c node-1.toml");
    let refused = reader(&cluster, 1, Some("admin.token")).post("/drain").unwrap_err().to_string();
    assert!(refused.contains("--cert and --key"), "{refused}");
    cluster.kill(3);
    listener.set_nonblocking(true).unwrap();
    let alert = || {
        let mut lines = BufReader::new(credentials.accept_admin(listener.accept().ok()?.0).unwrap()).lines();
        lines.next()?.ok()
    };
    assert_eq!(await_some(alert, || cluster.stderr(1)), "POST /hook HTTP/1.1");
}

#[test]
fn unauthenticated_connections_cannot_keep_clients_or_operators_out() {
    let cluster = Cluster::init_flags("tls-strangers", 1, &["--tls"]);
    cluster.set(1, "client", "connections_max", 8);
    cluster.set(1, "client", "password", "secret");
    let cluster = started(cluster);
    let (connector, address) = (connector(&cluster, None), &cluster.clients[0]);
    let mut early = open(&connector, address).unwrap();
    assert_eq!(ask(&mut early, "AUTH secret").unwrap(), "+OK");
    let half_finished = |address: &String| {
        let mut stream = dial(address);
        let _ = stream.write_all(&[0x16, 3, 1, 2, 0, 1]);
        stream
    };
    let _handshakes: Vec<_> =
        (0..100).flat_map(|_| [address, &cluster.admins[0]].map(half_finished)).collect();
    let without_password = |_| {
        let mut stream = open(&connector, address).unwrap();
        assert!(ask(&mut stream, "PING").unwrap().starts_with("-NOAUTH"));
        stream
    };
    let _silent: Vec<_> = (0..20).map(without_password).collect();
    assert_eq!(ask(&mut open(&connector, address).unwrap(), "AUTH secret").unwrap(), "+OK");
    assert_eq!(ask(&mut early, "PING").unwrap(), "+PONG");
    reader(&cluster, 1, Some("read.token")).status().unwrap();
}

#[test]
fn only_authenticated_clients_fill_a_plaintext_port() {
    // With 16 threads, the connections rarely share a front end.
    [1, 16].into_iter().for_each(fill_a_plaintext_port);
}

/// Fills a client port with four unauthenticated connections. Four authenticated clients must displace them,
/// and only then is a further connection refused.
fn fill_a_plaintext_port(threads: i64) {
    let mut cluster =
        Cluster::init(&format!("plain-strangers-{threads}"), 1).with("placement", "cores", threads);
    cluster.set(1, "client", "connections_max", 4);
    cluster.set(1, "client", "password", "secret");
    cluster.start_node(1);
    let hold = |password| {
        let mut client = cluster.client(1);
        let reply = client.call(["AUTH", password]);
        (client, reply)
    };
    let mut unauthenticated = [(); 4].map(|()| cluster.client(1));
    unauthenticated.iter_mut().for_each(|anonymous| assert!(anonymous.call(["PING"]).is_error("NOAUTH")));
    let clients = ["secret"; 4].map(hold);
    assert!(clients.iter().all(|(_, reply)| *reply == Reply::ok()));
    assert!(unauthenticated.iter_mut().all(|anonymous| anonymous.reply().is_err()));
    assert!(cluster.client(1).reply().unwrap().is_error("ERR max number of clients"));
}

#[test]
fn rotating_all_keys_renews_the_certificate_of_a_spare() {
    let mut cluster = started(Cluster::init_flags("tls-spare", 2, &["--tls"]));
    let config = cluster.join(3);
    cluster.start_prepared(3, |command| _ = command.arg("--standby"));
    let served = |cluster: &Cluster| reader(cluster, 3, None).certificate().ok().flatten();
    let first = await_some(|| served(&cluster), || cluster.stderr(3));
    ok(&cluster, &format!("ctl -c node-1.toml members add --member {config} --role spare"));
    assert!(ok(&cluster, "ctl -c node-1.toml keys rotate --all").contains("certificate of spare 3 expires"));
    assert!(served(&cluster).is_some_and(|now| now != first));
}

#[test]
fn a_cluster_that_is_restored_as_deployed_serves_its_old_clients() {
    let flags = ["--tls", "--hosts", "127.0.0.1,127.0.0.1,127.0.0.1"];
    let cluster = Cluster::init_flags("tls-deployed", 3, &flags).with("times", "drain_within", "7s");
    cluster.set(2, "client", "deferred_bytes_max", "3MiB");
    let mut cluster = started(cluster);
    let (old_client, password) =
        (connector(&cluster, None), std::fs::read_to_string(cluster.dir.join("client.password")).unwrap());
    let answer = |cluster: &Cluster, command| {
        let mut client = open(&old_client, &cluster.clients[2]).unwrap();
        assert_eq!(ask(&mut client, &format!("AUTH {}", password.trim())).unwrap(), "+OK");
        ask(&mut client, command).unwrap()
    };
    assert_eq!(answer(&cluster, "INCR visits"), ":1");
    cluster.kill(3);
    eventually(&cluster, "ctl -c node-1.toml backup --to b");

    let scratch = quorate_runtime::io::scratch::Scratch::new("tls-deployed");
    let (here, old) = (scratch.path(), scratch.path().join("old"));
    cluster.retire(&old);
    assert!(!String::from_utf8_lossy(&std::fs::read(old.join("b")).unwrap()).contains(password.trim()));
    let run = |args: &str| quorate().current_dir(here).args(args.split(' ')).printed();
    let (code, said) = run(
        "restore --from old/b --dir new --as-deployed --ca-key old/ca.key --password-file old/client.password",
    );
    assert!(code == Some(0) && !said.contains("is new"), "{said}");
    for node in 1..=3 {
        let (code, said) =
            run(&format!("install new/bundles/node-{node}.tar --dir {}", cluster.dir.display()));
        assert_eq!(code, Some(0), "{said}");
    }
    let cluster = started(cluster);
    assert_eq!(answer(&cluster, "INCR visits"), ":2");
    let setting = |node, section: &str, key: &str| {
        cluster.config(node)[section].get(key).and_then(|it| it.as_str().map(String::from))
    };
    assert_eq!(setting(3, "times", "drain_within").as_deref(), Some("7s"));
    assert_eq!(
        [1, 2, 3].map(|node| setting(node, "client", "deferred_bytes_max")),
        [None, Some("3MiB".into()), None]
    );
    assert!(run("restore --from old/b --dir other --as-deployed").1.contains("the CA is new"));
}
