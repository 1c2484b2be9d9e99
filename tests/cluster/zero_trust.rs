//! Tests a zero-trust cluster whose node 4 is compromised. The intruder has that node's files and its client
//! port, and sees what the operator sends to it. `store::tests::zero_trust` forges the batches that no front
//! end would send.

use super::harness::{Cluster, Reply, Run, await_true, http_exchange, quorate_in};
use super::root::Network;
use quorate_runtime::io::scratch::Scratch;
use std::path::PathBuf;

/// The `--group` argument for the protected class: its name, protocol and key prefix.
const RULES: &str = "rules:pbft:rules:";

/// Creates a directory with only the files of node 4's host, and an operator key that the intruder has made
/// up.
fn stolen_files(cluster: &Cluster) -> PathBuf {
    let dir = cluster.dir.join("intruder");
    std::fs::create_dir(&dir).unwrap();
    for name in ["node-4.toml", "node-4.key", "admin.token"] {
        std::fs::copy(cluster.dir.join(name), dir.join(name)).unwrap();
    }
    std::fs::copy(dir.join("node-4.key"), dir.join("operator.key")).unwrap();
    dir
}

/// Sends a POST with a bearer token to the node's admin endpoint, and returns the HTTP status code.
fn post(cluster: &Cluster, node: usize, path: &str, bearer: &str) -> String {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {bearer}\r\nConnection: close\r\n\r\n"
    );
    http_exchange(&cluster.admins[node - 1], request).unwrap()[9..12].to_string()
}

/// Acts as the intruder: tries writes at node 4, `ctl` with its files, and its token at node 1. Asserts that
/// nothing changes, and that the audit trail records the attempts.
fn attack(cluster: &Cluster) {
    let (outside, mut intruder) = (cluster.start_client(64), cluster.client(4));
    assert_eq!(outside.client().served("SET rules:a true"), Reply::ok());
    for line in [
        "SET rules:a forged",
        "DEL rules:a",
        "PEXPIRE rules:a 1",
        "FLUSHALL",
        "EVAL redis.call('DEL',KEYS[1]) 1 rules:a",
        "SCRIPT FLUSH",
        "FT.CREATE rules:index PREFIX 1 rules: SCHEMA t TEXT",
    ] {
        let reply = intruder.ask(line);
        assert!(reply.is_error_with("`quorate client"), "{line}: {reply:?}");
    }
    assert!(intruder.ask("ACL SETUSER intruder on nopass ~* +@all").is_error_with("ctl trust acl"));

    let (stolen, version) = (stolen_files(cluster), cluster.ctl_ok("groups list")["version"].clone());
    for (args, why) in [
        ("groups drop --name rules", "operator key"),
        ("groups set-protocol --name rules --to raft", "operator key"),
        ("members add-client --id 70 --key-file client-70.key", "operator key"),
        ("trust acl SETUSER intruder on nopass", "operator key"),
        ("trust healing off", "operator key"),
        ("trust enable", "operator key"),
        ("healing mode off", "403"),
        ("reset-default-user", "403"),
        ("drain --id 1", "403"),
        ("backup --to copy", "403"),
    ] {
        let (code, said) = quorate_in(&stolen, format!("ctl --config node-4.toml {args}")).printed();
        assert!(code != Some(0) && said.contains(why), "{args}: {said}");
    }
    let shown = cluster.ctl_ok("trust token")[&cluster.admins[3]].as_str().unwrap().to_string();
    assert_eq!(post(cluster, 4, "/flush-delay?to=0s", &shown), "200");
    for path in [
        "/flush-delay?to=1s",
        "/leader/transfer",
        "/keys/next",
        "/healing/spares/remove?id=5",
        "/healing/drained?id=2",
        "/healing/observe",
        "/healing/share",
        "/healing/refresh",
    ] {
        assert_eq!(post(cluster, 1, path, &shown), "403", "{path}");
    }

    assert_eq!(outside.client().served("GET rules:a"), Reply::bulk("true"));
    assert_eq!(cluster.served(1, "TTL rules:a"), Reply::Integer(-1));
    assert_eq!(cluster.ctl_ok("groups list")["version"], version);
    assert_ne!(cluster.ctl_ok("healing")["mode"], "off");
    let trail = || cluster.ctl("audit list").1.to_string();
    for entry in [
        "node 4 has submitted a write",
        "POST /flush-delay?to=1s answered 403",
        "POST /drain answered 403",
        "POST /healing/observe answered 403",
    ] {
        await_true(|| trail().contains(entry), trail);
    }
}

#[test]
fn a_compromised_node_of_a_new_cluster_changes_nothing() {
    let flags = ["--zero-trust", "--protocol", "pbft", "--partitions", "2", "--group", RULES];
    let mut cluster = Cluster::init_flags("zero-trust", 4, &flags);
    (1..=4).for_each(|node| cluster.start_node(node));
    (1..=4).for_each(|node| cluster.await_status(node, "/readyz", 200));
    attack(&cluster);
}

#[test]
fn init_turns_zero_trust_on_for_byzantine_tolerant_classes_on_real_hosts() {
    let scratch = Scratch::new("trust-init");
    for (at, (flags, is_on)) in [
        ("--hosts a,b,c,d --protocol pbft", true),
        ("--hosts a,b,c,d --group rules:honeybadger:rules:", true),
        ("--hosts a,b,c,d --protocol pbft --trust-nodes", false),
        ("--hosts a,b,c,d", false),
        ("--hosts a,b,c,d --zero-trust", true),
        ("--hosts 127.0.0.1,127.0.0.2,127.0.0.3,localhost --protocol pbft", false),
        ("--nodes 4 --protocol pbft", false),
    ]
    .into_iter()
    .enumerate()
    {
        quorate_in(scratch.path(), format!("init --dir {at} --segment-bytes 4MiB {flags}")).succeed();
        assert_eq!(scratch.path().join(format!("{at}/operator.token")).exists(), is_on, "{flags}");
    }
}

#[test]
fn real_hosts_get_a_byzantine_tolerant_class_only_after_a_choice_about_trust() {
    let Some(network) = Network::make(4) else { return };
    let cluster = Cluster::start_apart(
        "trust-choice",
        4,
        &network,
        &["--clients", "1", "--group", "notes:raft:notes:"],
    );
    cluster.await_all();
    let create = "groups create --name rules --protocol pbft --prefix rules:";
    for change in
        [create, "groups set-protocol --name notes --to pbft", "adapt permit --name notes --to pbft"]
    {
        let (code, _, said) = cluster.ctl(change);
        assert!(
            code == Some(2) && said.contains("ctl trust enable") && said.contains("--trust-nodes"),
            "{said}"
        );
    }
    cluster.ctl_ok("groups set-protocol --name notes --to pbft --trust-nodes --dry-run");
    assert_eq!(cluster.ctl_ok("trust status")["zero_trust"], false);
    cluster.ctl_ok("trust enable");
    assert_eq!(cluster.served(4, "SET notes:a 1"), Reply::ok());
    cluster.ctl_ok(create);
    cluster.ctl_ok("groups set-protocol --name notes --to pbft");
    for line in ["SET rules:a forged", "SET notes:a forged"] {
        assert!(cluster.ask(4, line).is_error("NOPERM"), "{line}");
    }
}

#[test]
fn zero_trust_can_precede_the_first_byzantine_tolerant_class_and_its_client() {
    let mut cluster = Cluster::init("trust-early", 5).serving();
    cluster.ctl_ok("members remove --id 5");
    cluster.kill(5);
    cluster.ctl_ok("trust enable");
    cluster.ctl_command("members add-client --id 64 --key-file client-64.key").succeed();
    cluster.ctl_ok("groups create --name rules --protocol pbft --prefix rules:");
    assert!(cluster.ask(4, "SET rules:a forged").is_error("NOPERM"));
    assert_eq!(cluster.served(4, "SET open 1"), Reply::ok());
}

#[test]
fn a_running_cluster_stops_trusting_its_nodes_and_stays_operable() {
    let mut cluster = Cluster::init_flags("trust-enable", 4, &["--clients", "1", "--group", RULES]).serving();
    assert_eq!(cluster.served(4, "SET rules:old 1"), Reply::ok());
    assert_eq!(cluster.served(4, "ACL SETUSER app on >old ~* +@all"), Reply::ok());
    cluster.ctl_ok("healing mode advise");
    cluster.kill(3);
    cluster.ctl_ok("trust enable");
    cluster.start_node(3);
    cluster.await_all();
    cluster.restart_all();
    cluster.await_all();
    attack(&cluster);
    assert_eq!(cluster.ctl_ok("healing")["mode"], "advise");
    assert_eq!(cluster.served(1, ["SCRIPT", "LOAD", "return 1"]).text().len(), 40);

    cluster.ctl_ok("trust acl SETUSER app <old >new");
    cluster.ctl_ok("trust client --id 64 -- ~rules:* ~late:own +@all -del");
    cluster.ctl_ok("groups create --name late --protocol honeybadger --prefix late:");
    cluster.ctl_ok("groups resize --name rules --partitions 3");
    cluster.ctl_ok("groups resize --name rules --partitions 2 --trust-nodes 2");
    let outside = cluster.start_client(64);
    let mut client = outside.client();
    assert_eq!(client.served("AUTH app new"), Reply::ok());
    assert_eq!(client.served("INCR rules:old"), Reply::Integer(2));
    assert_eq!(client.served("INCR late:own"), Reply::Integer(1));
    for line in ["DEL rules:old", "INCR late:other", "FLUSHALL"] {
        assert!(
            client.ask(line).is_error_with("client-64") && cluster.ask(2, line).is_error("NOPERM"),
            "{line}"
        );
    }
    assert_eq!(client.served("EXISTS harness:probe"), Reply::Integer(1));
    assert!(cluster.ask(3, "AUTH app old").is_error("WRONGPASS"));
}
