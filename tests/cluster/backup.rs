//! Tests `ctl backup`, `restore`, `export` and `force-new-cluster` with real clusters. To *force* a cluster
//! is to build a new one from the data directories of *survivors*, the nodes that remain after a quorum is
//! lost. A *bundle* is an archive with the files of one node.
//!
//! `cluster.retire(old)` kills all nodes, moves their files to `old`, and returns the flags that put a new
//! cluster in the same directory and on the same ports. `DBSIZE` and the key counts of backups include one
//! key that the harness writes.

mod import;

use super::harness::{Client, Cluster, Reply, Run, Stop, await_some, await_true, quorate_in};
use quorate_runtime::config::{ClientCerts, Layers};
use quorate_runtime::io::scratch::Scratch;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::UNIX_EPOCH;

/// A stored backup file, which every build must be able to restore.
const FIXTURE: &[u8] = include_bytes!("../../src/cli/backup/backup-1");
const FAR_DEADLINE_MS: i64 = 4_000_000_000_123;

/// Runs `quorate` in `dir`, asserts that it succeeds, and returns its JSON output.
#[track_caller]
fn json(dir: &Path, args: &str) -> Value {
    let (code, said) = quorate_in(dir, format!("{args} -o json")).printed();
    assert_eq!(code, Some(0), "{args}: {said}");
    serde_json::from_str(&said).expect("JSON")
}

/// Runs `quorate` in `dir`, and asserts that it fails with the code `exit` and prints `expected`.
#[track_caller]
fn refused(dir: &Path, args: &str, exit: i32, expected: &str) {
    let (code, said) = quorate_in(dir, args).printed();
    assert!(code == Some(exit) && said.contains(expected), "{args}: exit code {code:?}: {said}");
}

/// Increments a counter through `ONCE`, so that a retry has no effect.
fn increment_once(cluster: &Cluster, prefix: &str) {
    static CREATED_MS: LazyLock<u128> = LazyLock::new(|| UNIX_EPOCH.elapsed().expect("a clock").as_millis());
    assert_eq!(cluster.ask(1, format!("ONCE {}-test 1 INCR {prefix}count", *CREATED_MS)), Reply::Integer(1));
}

/// Writes 43 keys with `prefix`: strings, a hash, a model with an open round, a key that expires and a counter.
fn fill(cluster: &Cluster, prefix: &str) {
    increment_once(cluster, prefix);
    for index in 0..39 {
        assert_eq!(cluster.ask(1, format!("SET {prefix}{index} value-{index}")), Reply::ok());
    }
    cluster.ask(1, format!("HSET {prefix}hash z 1 a 2"));
    cluster.ask(1, format!("MODEL.CREATE {prefix}model DIM 300 WORKERS 2 FAULTY 0 RULE mean"));
    assert_eq!(cluster.ask(1, format!("MODEL.PUSH {prefix}model 0 0 {}", "aaaa".repeat(300))), Reply::ok());
    assert_eq!(cluster.ask(1, format!("SET {prefix}ttl v PXAT {FAR_DEADLINE_MS}")), Reply::ok());
}

/// Checks through `node` that the data of `fill` is intact, and writes the key `later`.
fn check_filled(cluster: &Cluster, node: usize, prefix: &str) {
    increment_once(cluster, prefix);
    for index in 0..39 {
        assert_eq!(cluster.ask(node, format!("GET {prefix}{index}")), Reply::bulk(&format!("value-{index}")));
    }
    cluster.ask(node, format!("MODEL.PUSH {prefix}model 0 1 {}", "caaa".repeat(300)));
    assert_eq!(
        cluster.ask(node, format!("MODEL.AGGREGATE {prefix}model 0")),
        Reply::bulk(&"baaa".repeat(300))
    );
    let fields = Reply::bulks(&["z", "1", "a", "2"]);
    assert_eq!(cluster.ask(node, format!("HGETALL {prefix}hash")), fields);
    assert_eq!(cluster.ask(node, format!("PEXPIRETIME {prefix}ttl")), Reply::Integer(FAR_DEADLINE_MS));
    assert_eq!(cluster.ask(node, format!("SET {prefix}later v")), Reply::ok());
}

/// Starts the new cluster that has taken the place of a retired one. `layout` is the output of the command
/// that created it.
fn serve(mut cluster: Cluster, layout: &Value) -> Cluster {
    cluster.nodes.truncate(layout["nodes"].as_array().expect("a list").len());
    cluster.with_long_timeouts().serving()
}

/// Returns the contents of all files below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let one = |entry: std::io::Result<fs::DirEntry>| match entry.expect("an entry").path() {
        path if path.is_dir() => files(&path),
        path => BTreeMap::from([(path.clone(), fs::read(path).expect("a file"))]),
    };
    fs::read_dir(dir).expect("a directory").flat_map(one).collect()
}

/// Runs `work` while a client writes one number to two keys at once. Returns the last number that was acknowledged before `work` began.
fn beside_writes(cluster: &Cluster, work: impl FnOnce()) -> i64 {
    let (acknowledged, is_done, address) = (AtomicI64::new(0), AtomicBool::new(false), &cluster.clients[1]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(address).expect("node 2 runs");
            for number in (1..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                let text = number.to_string();
                if client.call(["MSET", "left", &text, "right", &text]) == Reply::ok() {
                    acknowledged.store(number, Ordering::SeqCst);
                }
            }
        });
        let _stop = Stop(&is_done);
        let read = || Some(acknowledged.load(Ordering::SeqCst)).filter(|number| 20 < *number);
        let before = await_some(read, || "writes succeed".into());
        work();
        before
    })
}

/// Checks that the two keys of `beside_writes` are equal, and at least `acknowledged`.
fn check_writes(cluster: &Cluster, acknowledged: i64) {
    let Reply::Bulk(Some(left)) = cluster.ask(1, "GET left") else { panic!("the key is lost") };
    assert_eq!(cluster.ask(1, "GET right"), Reply::Bulk(Some(left.clone())));
    assert!(acknowledged <= String::from_utf8(left).expect("text").parse().expect("a number"));
}

#[test]
fn a_raft_cluster_is_backed_up_beside_writes_and_restored_under_a_new_id() {
    let (scratch, mut cluster) =
        (Scratch::new("backup-raft"), Cluster::init("backup-raft", 3).with_long_timeouts().serving());
    let (here, backup) =
        (scratch.path(), format!("ctl backup --config {} --to b", cluster.config_path(1).display()));
    fill(&cluster, "k");
    for index in 0..6 {
        cluster.ask(1, format!("SETRANGE long{index} 400000 end{index}"));
    }
    let large = "0123456789".repeat(300_000);
    assert_eq!(cluster.ask(1, format!("SET large {large}")), Reply::ok());
    assert_eq!(cluster.ask(1, "ACL SETUSER kept on >secret"), Reply::ok());
    cluster.ctl_ok("groups set-quota --name default --maxmemory 3GiB");
    let acknowledged = beside_writes(&cluster, || assert_eq!(json(here, &backup)["groups"], 1));
    refused(here, &backup, 2, "pass --force");
    // The copy has the mode that a token file needs.
    fs::copy(cluster.dir.join("admin.token"), here.join("wrong")).expect("a file");
    fs::write(here.join("wrong"), "0".repeat(64)).expect("a file");
    let before = files(here);
    refused(here, &format!("{backup} --force --token-file wrong"), 4, "wrong token");
    assert!(before == files(here), "a failed backup leaves no file and keeps the old one");
    assert_eq!(cluster.http_get(1, "/backup/capture").expect("it answers").0, 405);
    refused(here, &format!("restore --from b --dir {}", cluster.dir.display()), 2, "is in use");

    let flags = cluster.retire(&here.join("old"));
    let layout = json(here, &format!("restore --from b {flags}"));
    assert_ne!(layout["cluster"], layout["old_cluster"]);
    let mut cluster = serve(cluster, &layout);
    check_filled(&cluster, 3, "k");
    check_writes(&cluster, acknowledged);
    assert_eq!(cluster.ask(2, "AUTH kept secret"), Reply::ok());
    assert_eq!(cluster.ask(2, "CONFIG GET maxmemory"), Reply::bulks(&["maxmemory", "3221225472"]));
    assert_eq!(cluster.ask(2, "GETRANGE long5 400000 -1"), Reply::bulk("end5"));
    assert!(cluster.ask(2, "GET large") == Reply::bulk(&large));
    (1..=3).for_each(|node| cluster.kill(node));
    assert_eq!(cluster.serving().ask(1, "MGET k7 klater"), Reply::bulks(&["value-7", "v"]));
}

/// Relays an admin endpoint, but answers each request for a group's state with the reply to the first: a
/// genuine state that is out of date.
fn replaying_relay(admin: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        let mut first_capture: Option<Vec<u8>> = None;
        for mut client in listener.incoming().flatten() {
            let (mut request, mut response) = (vec![0; 4096], Vec::new());
            let length = client.read(&mut request).unwrap_or(0);
            let is_capture = request.starts_with(b"POST /backup/capture");
            if let Ok(mut node) = TcpStream::connect(&admin)
                && (first_capture.is_none() || !String::from_utf8_lossy(&request).contains("verifier"))
            {
                let _ = node.write_all(&request[..length]).and_then(|()| node.read_to_end(&mut response));
            }
            let _ =
                client.write_all(if is_capture { first_capture.get_or_insert(response) } else { &response });
        }
    });
    address
}

#[test]
fn one_faulty_node_cannot_forge_the_backup_of_a_pbft_cluster() {
    let (scratch, mut cluster) =
        (Scratch::new("backup-pbft"), Cluster::init_pbft("backup-pbft", 4, 1).with_long_timeouts().serving());
    let (here, token) = (scratch.path(), cluster.dir.join("admin.token"));
    let endpoints =
        format!("{},{}", replaying_relay(cluster.admins[0].clone()), cluster.admins[1..].join(","));
    let backup =
        format!("ctl backup --endpoints {endpoints} --token-file {} --to b --force", token.display());
    json(here, &backup);
    fill(&cluster, "k");
    let acknowledged = beside_writes(&cluster, || {
        let warnings = json(here, &backup)["warnings"].to_string();
        assert!(warnings.contains("it may be faulty"), "{warnings}");
    });
    let flags = cluster.retire(&here.join("old"));
    let layout = json(here, &format!("restore --from b {flags}"));
    assert_eq!((&layout["f"], &layout["clients"][0]["id"]), (&1.into(), &64.into()));
    let mut cluster = serve(cluster, &layout);
    check_filled(&cluster, 4, "k");
    check_writes(&cluster, acknowledged);
    (1..=4).for_each(|node| cluster.kill(node));
    (2..=4).for_each(|node| cluster.start_node(node));
    assert_eq!(cluster.ask(2, "MGET k7 klater"), Reply::bulks(&["value-7", "v"]));
}

/// Four nodes with two shards, a PBFT class, a class that node 1 is no member of, and the gap in the ids that a dropped class leaves.
fn with_groups(name: &str) -> Cluster {
    let cluster =
        Cluster::init_flags(name, 4, &["--partitions", "3", "--shards", "2"]).with_long_timeouts().serving();
    for change in [
        "create --name gone --protocol raft --prefix gone:",
        "create --name rules --protocol pbft --prefix rules:",
        "create --name far --protocol raft --prefix far: --nodes 2,3,4 --partitions 2 --maxmemory 8MiB",
        "drop --name gone",
    ] {
        json(&cluster.dir, &format!("ctl --config node-1.toml groups {change}"));
    }
    ["k", "rules:", "far:"].into_iter().for_each(|prefix| fill(&cluster, prefix));
    cluster
}

#[test]
fn every_class_partition_and_shard_is_backed_up_through_one_node_while_another_is_down() {
    let (scratch, mut cluster) = (Scratch::new("backup-groups"), with_groups("backup-groups"));
    let (here, token) = (scratch.path(), cluster.dir.join("admin.token"));
    json(
        &cluster.dir,
        "ctl --config node-1.toml groups set-quota --name far --maxmemory 8MiB --maxmemory-policy allkeys-lru",
    );
    cluster.kill(2);
    let taken = json(
        here,
        &format!("ctl backup --endpoints {} --token-file {} --to b", cluster.admins[0], token.display()),
    );
    assert!(taken["warnings"].to_string().contains("could forge"), "{taken}");
    let inspected = json(here, "inspect backup b");
    assert_eq!((&inspected["checksum"], &inspected["keys"]), (&taken["checksum"], &(3 * 43 + 1).into()));
    refused(here, "restore --from b --dir small --nodes 3", 2, "pass --nodes 4");

    let flags = cluster.retire(&here.join("old"));
    refused(
        here,
        &format!("force-new-cluster --config old/node-1.toml {flags}"),
        2,
        "All data of 2 groups is lost",
    );
    let layout = json(here, &format!("restore --from b {flags}"));
    assert_eq!((&layout["shards"], &layout["groups"][2]["members"]), (&2.into(), &vec![2, 3, 4].into()));
    let cluster = serve(cluster, &layout);
    ["k", "rules:", "far:"].into_iter().for_each(|prefix| check_filled(&cluster, 1, prefix));
    let resize = "ctl --config node-1.toml groups resize --name far --replicas 4";
    refused(&cluster.dir, resize, 2, "the class can use 3");
    let far = json(&cluster.dir, "ctl --config node-1.toml groups list")["groups"][4].clone();
    assert_eq!((&far["name"], &far["maxmemory"]), (&"far".into(), &(4 << 20).into()));
    json(&cluster.dir, "ctl --config node-1.toml groups create --name new --protocol raft --prefix new:");
    let value = "v".repeat(100_000);
    let has_policy = || cluster.group(2, "far")["maxmemory_applied"] == true;
    await_true(has_policy, || cluster.group(2, "far").to_string());
    (0..120).for_each(|n| assert_eq!(cluster.served(2, format!("SET far:large-{n} {value}")), Reply::ok()));
    cluster.ctl_ok("groups set-quota --name far --maxmemory 2MiB --maxmemory-policy noeviction");
    assert!(cluster.ask(2, format!("SET far:more {value}")).is_error("OOM"));
}

#[test]
fn a_restored_cluster_keeps_zero_trust_with_its_users_and_rules_and_its_quota() {
    let flags = ["--zero-trust", "--clients", "2", "--maxmemory", "77MiB", "--group", "rules:pbft:rules:"];
    let (scratch, mut cluster) =
        (Scratch::new("backup-trust"), Cluster::init_flags("backup-trust", 4, &flags).serving());
    assert_eq!(cluster.start_client(64).client().served("SET rules:a 1"), Reply::ok());
    cluster.ctl_ok("trust acl SETUSER app on >secret ~* +@all");
    cluster.ctl_ok("trust client --id 65 -- ~rules:own ~harness:* +@all");
    cluster.ctl_ok(format!("backup --to {}", scratch.path().join("b").display()));
    let flags = cluster.retire(&scratch.path().join("old"));
    assert_eq!(json(scratch.path(), &format!("restore --from b {flags}"))["zero_trust"], true);
    let cluster = cluster.serving();

    assert!(cluster.ask(1, "SET rules:a forged").is_error("NOPERM"));
    assert_eq!(cluster.group(1, "rules")["maxmemory"], 77 << 20);
    let outside = cluster.start_client(65);
    let mut client = outside.client();
    assert_eq!(client.served("AUTH app secret"), Reply::ok());
    assert_eq!(client.served("INCR rules:own"), Reply::Integer(1));
    assert!(client.ask("INCR rules:a").is_error_with("client-65"));
    assert_eq!(cluster.start_client(64).client().served("INCR rules:a"), Reply::Integer(2));
    cluster.ctl_ok("trust acl SETUSER app <secret >other");
    assert!(cluster.ask(2, "AUTH app secret").is_error("WRONGPASS"));
}

#[test]
fn a_new_cluster_keeps_every_protection_unless_a_flag_gives_it_up() {
    let mut cluster =
        Cluster::init_flags("backup-protected", 2, &["--tls", "--post-quantum", "--regions", "eu,us"])
            .with("tls", "client_certs", "required")
            .with("client", "password", "sesame");
    let scratch = Scratch::new("backup-protected");
    let here = scratch.path();
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.await_ctl(format!("backup --to {}", here.join("b").display()));
    cluster.retire(&here.join("old"));
    let commands = ["restore --from b", "force-new-cluster --yes --config old/node-1.toml old/node-2.toml"];
    for command in commands {
        refused(here, &format!("{command} --dir new --nodes 1"), 2, "pass --without-regions");
        for (flags, is_kept) in [("", true), (" --plaintext --without-post-quantum --without-regions", false)]
        {
            json(here, &format!("{command} --dir new --segment-bytes 4MiB{flags}"));
            let new = Layers::from_file(&here.join("new/node-1.toml")).unwrap().resolve().unwrap();
            let kept = [
                new.tls.as_ref().is_some_and(|tls| tls.client_certs == ClientCerts::Required),
                new.cluster.post_quantum,
                new.catalog().named("eu").unwrap().locality.regions.contains("eu"),
            ];
            assert_eq!(kept, [is_kept; 3], "{command}{flags}");
            assert!(new.client.password.is_some() && !new.admin.open_reads, "{command}{flags}");
            fs::remove_dir_all(here.join("new")).unwrap();
        }
    }
    assert!(json(here, "restore --from b --dir new --as-deployed --plaintext")["ca_file"].is_null());
}

#[test]
fn a_restored_node_is_installed_from_a_bundle_that_holds_its_data() {
    let (scratch, mut cluster) = (Scratch::new("backup-bundle"), Cluster::init("backup-bundle", 1).serving());
    let here = scratch.path();
    fill(&cluster, "k");
    cluster.ctl_ok(format!("backup --to {}", here.join("b").display()));
    let port = cluster.base_port();
    cluster.retire(&here.join("old"));
    let restored =
        json(here, &format!("restore --from b --dir new --hosts 127.0.0.1 --same-ports --base-port {port}"));
    assert_eq!(restored["bundles"].as_array().map(Vec::len), Some(2));

    let whole = fs::read(here.join("new/bundles/node-1.tar")).unwrap();
    assert!(64 << 20 < whole.len(), "a log segment has 64 MiB");
    fs::write(here.join("cut.tar"), &whole[..40 << 20]).unwrap();
    refused(here, "install cut.tar --dir cut", 2, "not a whole bundle");
    assert!(files(&here.join("cut")).is_empty());
    json(here, &format!("install new/bundles/node-1.tar --dir {}", cluster.dir.display()));
    cluster.edit(1, "client", |client| drop(client.remove("password_file")));
    check_filled(&cluster.serving(), 1, "k");
}

#[test]
fn a_damaged_backup_is_refused_before_anything_is_written_and_the_fixture_is_restored() {
    let (scratch, mut cluster) = (Scratch::new("backup-fixture"), Cluster::init("backup-fixture", 1));
    let (here, mut flipped) = (scratch.path(), FIXTURE.to_vec());
    flipped[FIXTURE.len() - 100] ^= 1;
    for (bytes, why) in [
        (&flipped[..], "checksum"),
        (&FIXTURE[..FIXTURE.len() - 37], "truncated"),
        (b"[node]", "not a Quorate backup"),
    ] {
        fs::write(here.join("b"), bytes).expect("a file");
        refused(here, "inspect backup b", 7, why);
        refused(here, "restore --from b --dir new", 7, why);
        assert!(!here.join("new").exists());
    }
    fs::write(here.join("b"), FIXTURE).expect("a file");
    let flags = cluster.retire(&here.join("old"));
    let layout = json(here, &format!("restore --from b --nodes 1 {flags}"));
    let cluster = serve(cluster, &layout);
    assert_eq!(cluster.ask(1, "GET greeting"), Reply::bulk("hello"));
    assert_eq!(cluster.ask(1, "HGET chat:1 from"), Reply::bulk("ada"));
    assert_eq!(cluster.ask(1, "PEXPIRETIME ttl"), Reply::Integer(FAR_DEADLINE_MS));
}

#[test]
fn a_cluster_is_forced_from_one_raft_survivor_refuses_old_members_and_grows() {
    let (scratch, cluster) =
        (Scratch::new("force-raft"), Cluster::init("force-raft", 3).with_long_timeouts());
    cluster.set_all("raft", "snapshot_threshold", 25);
    let (here, mut cluster) = (scratch.path(), cluster.serving());
    fill(&cluster, "k");
    await_true(
        || quorate_in(&cluster.dir, "inspect snapshot node-1").printed().1.contains("intact"),
        || "a snapshot".into(),
    );
    assert_eq!(cluster.ask(1, "SET last in-the-log"), Reply::ok());
    refused(
        here,
        &format!("force-new-cluster --config {} --dir new --yes", cluster.config_path(1).display()),
        6,
        "in use",
    );
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    await_true(
        || cluster.http_get(1, "/readyz").is_some_and(|(_, body)| body.contains("cut off from a quorum")),
        || "node 1 knows that it is alone".into(),
    );
    let mut client = cluster.client(1);
    assert_eq!(client.call("CLIENT WRITEMODE DEFERRED"), Reply::ok());
    for line in ["RPUSH queued a", "IFVERSION 0 SET last other", "RPUSH queued b", "EXPIRE queued 1000"] {
        assert!(matches!(client.call(line), Reply::Simple(text) if text.starts_with("DEFERRED")));
    }
    let command = format!("force-new-cluster --config old/node-1.toml {}", cluster.retire(&here.join("old")));
    let before = files(&here.join("old"));
    refused(here, &command, 2, "writes that failed or timed out may appear");
    assert!(!cluster.dir.exists());
    let layout = json(here, &format!("{command} --yes"));
    assert!(before == files(&here.join("old")), "the survivor's files are unchanged");

    assert!(layout["risks"].to_string().contains("1 of the writes that node 1 has queued"), "{layout}");
    let mut cluster = serve(cluster, &layout);
    assert_eq!(cluster.ask(1, "LPOP queued 9"), Reply::bulks(&["a", "b"]));
    let mut old = cluster.command(2);
    old.current_dir(here.join("old"));
    cluster.nodes.push(Some(quorate_bench::launch::Process::spawn(old).expect("quorate runs")));
    let is_refused = || [1, 2].iter().any(|node| cluster.stderr(*node).contains("belongs to cluster"));
    await_true(is_refused, || format!("the old node is refused: {}{}", cluster.stderr(1), cluster.stderr(2)));
    check_filled(&cluster, 1, "k");

    cluster.kill(2);
    add(&mut cluster, 2, "voter");
    assert_eq!(cluster.ask(2, "GET last"), Reply::bulk("in-the-log"));
}

/// Starts a new node, and adds it as a member with this role.
fn add(cluster: &mut Cluster, node: usize, role: &str) {
    cluster.start_new(node);
    let add = format!("ctl --config node-1.toml members add --member node-{node}.toml --role {role}");
    quorate_in(&cluster.dir, add).succeed();
}

#[test]
fn a_cluster_whose_members_changed_is_backed_up_through_its_witness_and_forced_from_a_later_node() {
    let scratch = Scratch::new("backup-witness");
    let mut cluster =
        Cluster::init_flags("backup-witness", 1, &["--partitions", "2"]).with_long_timeouts().serving();
    add(&mut cluster, 2, "voter");
    add(&mut cluster, 3, "witness");
    fill(&cluster, "k");
    let (here, token) = (scratch.path(), cluster.dir.join("admin.token"));
    json(
        here,
        &format!("ctl backup --endpoints {} --token-file {} --to b", cluster.admins[2], token.display()),
    );
    assert_eq!(json(here, "inspect backup b")["keys"], 43 + 1);
    assert_eq!(cluster.ask(2, "DBSIZE"), Reply::Integer(43 + 1));

    let flags = cluster.retire(&here.join("old"));
    refused(here, &format!("force-new-cluster --config old/node-3.toml {flags} --yes"), 2, "not a witness");
    let layout = json(here, &format!("force-new-cluster --config old/node-2.toml {flags} --yes"));
    check_filled(&serve(cluster, &layout), 1, "k");
}

#[test]
fn without_a_quorum_the_other_classes_are_saved_and_eventual_replicas_are_merged() {
    let scratch = Scratch::new("backup-partial");
    let mut cluster = Cluster::init("backup-partial", 4)
        .with_group("name = 'e'\nprotocol = 'eventual'\nprefix = 'e:'\npartitions = 2")
        .with_group("name = 'solo'\nprotocol = 'raft'\nprefix = 'solo:'\nnodes = [2]")
        .with_long_timeouts()
        .serving();
    assert_eq!(cluster.ask(1, "SET lost v"), Reply::ok());
    assert_eq!(cluster.ask(2, "SET solo:k v"), Reply::ok());
    assert_eq!(cluster.ask(1, "SET e:deleted v"), Reply::ok());
    cluster.ask_until(2, "GET e:deleted", |reply| *reply == Reply::bulk("v"));
    [1, 3, 4].into_iter().for_each(|node| cluster.kill(node));
    // Node 2 dials the old port, so the two have no link.
    cluster.set(1, "peer", "listen", cluster.clients[3].clone());
    cluster.start_node(1);
    for (node, command) in [(1, "INCR e:count"), (2, "INCR e:count"), (2, "DEL e:deleted")] {
        assert_eq!(cluster.served(node, command), Reply::Integer(1));
    }

    let here = scratch.path();
    let taken =
        json(here, &format!("ctl backup --config {} --to b --partial", cluster.config_path(2).display()));
    let flags = cluster.retire(&here.join("old"));
    let restored = json(here, &format!("restore --from b --nodes 1 {flags}"));
    for report in [&taken, &json(here, "inspect backup b"), &restored] {
        let column = |list: &str, field: &str| -> Vec<Value> {
            report[list].as_array().expect("a list").iter().map(|it| it[field].clone()).collect()
        };
        assert_eq!(column("missing", "name"), ["default"]);
        assert_eq!(column("unreached", "node"), [3, 4]);
        assert!(report["warnings"].to_string().contains("lacks the class default"), "{report}");
    }
    let check = |cluster: &Cluster, lost: Reply| {
        let found = ["e:count", "e:deleted", "solo:k", "lost"].map(|key| cluster.served(1, ["GET", key]));
        assert_eq!(found, [Reply::bulk("2"), Reply::Bulk(None), Reply::bulk("v"), lost]);
    };
    let config = Layers::from_file(&cluster.config_path(1)).unwrap().resolve().unwrap();
    let password = config.client.password.expect("without its users, the cluster is not open").0;
    cluster.start_node(1);
    cluster.await_status(1, "/readyz", 200);
    assert!(cluster.client(1).ask("GET solo:k").is_error("NOAUTH"));
    assert_eq!(cluster.client(1).served(["AUTH", &password]), Reply::ok());
    cluster.stop(1);
    cluster.edit(1, "client", |client| _ = client.remove("password_file"));
    let mut cluster = serve(cluster, &restored);
    check(&cluster, Reply::Bulk(None));

    cluster.retire(&here.join("restored"));
    let forced =
        json(here, &format!("force-new-cluster --config old/node-1.toml old/node-2.toml {flags} --yes"));
    assert!(forced["risks"].to_string().contains("only node 3,4 held"), "{forced}");
    check(&serve(cluster, &forced), Reply::bulk("v"));
}

#[test]
fn the_keys_of_a_class_without_a_quorum_and_of_a_removed_node_are_saved() {
    let mut cluster = Cluster::init("export-survivor", 3)
        .with_group("name = 'e'\nprotocol = 'eventual'\nprefix = 'e:'")
        .with_group("name = 'pair'\nprotocol = 'raft'\nprefix = 'p:'\nnodes = [2, 3]\npartitions = 2")
        .with_group("name = 'solo'\nprotocol = 'raft'\nprefix = 'solo:'\nnodes = [3]")
        .serving();
    let here = &cluster.dir.clone();
    assert_eq!(cluster.served(3, "FLUSHALL"), Reply::ok());
    for key in ["other", "p:a", "p:b", "p:c", "e:k"] {
        assert_eq!(cluster.served(3, ["SET", key, "v"]), Reply::ok());
    }
    let export = |node, class| format!("export --survivor node-{node}.toml --class {class} --to {class}.rdb");
    [3, 2].into_iter().for_each(|node| cluster.kill(node));
    refused(here, &export(2, "typo"), 2, "no class named");
    refused(here, &export(2, "solo"), 7, "no named survivor has a replica");
    assert_eq!(json(here, &export(2, "pair"))["keys"], 3);

    cluster.start_node(2);
    assert_eq!(cluster.served(1, "GET other"), Reply::bulk("v"));
    cluster.ctl_ok("groups drop --name pair");
    refused(here, "ctl groups drop --name solo --config node-1.toml", 5, "--accept-data-loss");
    cluster.ctl_ok("groups drop --name solo --accept-data-loss");
    cluster.ctl_ok("members remove --id 3 --accept-data-loss");
    cluster.ctl_ok("groups create --name pair --protocol raft --prefix p: --partitions 2 --replicas 1");
    json(here, "import --from pair.rdb --config node-1.toml");
    assert_eq!(cluster.served(1, "MGET p:a p:b p:c"), Reply::bulks(&["v"; 3]));
    // The partitions are now on different nodes.
    cluster.ctl_ok("groups drop --name e");
    assert_eq!(json(here, "export --config node-1.toml --to all.rdb")["keys"], 4);

    assert_eq!(cluster.spawn_node(3).wait().expect("it ends").code(), Some(0));
    assert_eq!(["e", "default"].map(|class| json(here, &export(3, class))["keys"].clone()), [1, 1]);
}

#[test]
fn partitions_on_different_nodes_are_backed_up_at_one_point() {
    let (scratch, mut cluster) = (Scratch::new("backup-spread"), Cluster::init("backup-spread", 4).serving());
    let here = scratch.path();
    fill(&cluster, "k");
    cluster.ctl_ok("groups resize --name default --partitions 4 --replicas 3");
    let backup = format!("ctl backup --config {} --to b", cluster.config_path(1).display());
    let acknowledged = beside_writes(&cluster, || _ = json(here, &backup));
    let flags = cluster.retire(&here.join("old"));
    for command in ["restore --from b", "force-new-cluster --yes --config old/node-1.toml old/node-2.toml"] {
        cluster = serve(cluster, &json(here, &format!("{command} {flags}")));
        check_filled(&cluster, 1, "k");
        check_writes(&cluster, acknowledged);
        cluster.retire(&here.join(&command[..5]));
    }
}
