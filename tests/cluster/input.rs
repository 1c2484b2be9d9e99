//! Tests how Quorate handles user input: flags in the forms that people type, files saved on Windows, the
//! `Host` and `Origin` headers of admin requests, and the problems that `config check` reports.

use super::harness::{Cluster, Reply, Run, await_some, http_exchange, quorate};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

fn init(dir: &Path, flags: &[&str]) -> (Option<i32>, String) {
    quorate().args(["-o", "json", "init", "--dir"]).arg(dir).args(flags).printed()
}

fn check(cluster: &Cluster, node: usize, set: &[String]) -> (Option<i32>, String) {
    cluster.configured(node, "config check").args(set.iter().flat_map(|pair| ["--set", pair])).printed()
}

/// Each accepted case has the flags, the expected peer addresses and the number of warnings. Each refused
/// case has the flags and a part of the error.
#[test]
fn init_makes_one_node_per_host_however_the_hosts_are_typed() {
    let scratch = quorate_runtime::io::scratch::Scratch::new("typed-hosts");
    let names = ["a:7101", "b:7102", "c:7103"];
    let cases: [(&[&str], [&str; 3], usize); 7] = [
        (&["--hosts", "a b c"], names, 0),
        (&["--hosts", "a,", "b,", "c", "--nodes", "3"], names, 0),
        (&["--hosts", "a;b;c;", "--protocol", "RAFT", "--segment-bytes", "8mb"], names, 0),
        (&["--hosts", "redis://a,http://b/,c:7003"], names, 0),
        (&["--hosts", "fd00::1,[fd00::2],c"], ["[fd00::1]:7101", "[fd00::2]:7102", "c:7103"], 0),
        (&["--hosts", "a,b,a"], ["a:7101", "b:7102", "a:7103"], 1),
        (&["--hosts", "a,b,localhost"], ["a:7101", "b:7102", "localhost:7103"], 1),
    ];
    for (place, (flags, peers, warnings)) in cases.into_iter().enumerate() {
        let (code, said) = init(&scratch.path().join(place.to_string()), flags);
        assert_eq!(code, Some(0), "{flags:?}: {said}");
        let made: Value = serde_json::from_str(&said).expect("JSON");
        let found: Vec<&Value> = made["nodes"].as_array().unwrap().iter().map(|node| &node["peer"]).collect();
        assert_eq!(found, peers, "{flags:?}");
        assert_eq!(made["warnings"].as_array().unwrap().len(), warnings, "{said}");
        assert!(made["ca_file"].is_string(), "{said}");
    }
    let refused: [(&[&str], &str); 5] = [
        (&["--hosts", "a,b,c", "--nodes", "5"], "--nodes is 5, but --hosts names 3"),
        (&["--hosts", "a:6379,b:6379,c:6379"], "use --base-port"),
        (&["--hosts", "a,,c"], "empty entry"),
        (&["--hosts", ""], "empty entry"),
        (&["--segment-bytes", "64M"], "ambiguous; write 64MiB"),
    ];
    for (flags, cause) in refused {
        let dir = scratch.path().join("refused");
        let (code, said) = init(&dir, flags);
        assert!(code == Some(2) && said.contains(cause) && !dir.exists(), "{flags:?}: {said}");
    }
}

/// Each case has the request, its `Host` header, one further header (`A: b` is a placeholder) and the
/// expected status.
#[test]
fn the_admin_endpoint_refuses_the_host_and_origin_of_another_site() {
    let cluster = Cluster::init("sites", 1).with("admin", "host_names", "a.invalid, Proxy.invalid").serving();
    let token = format!(
        "Authorization: Bearer {}",
        fs::read_to_string(cluster.dir.join("admin.token")).unwrap().trim()
    );
    for (target, host, further, status) in [
        ("POST /data", "other.invalid:7201", "Origin: http://other.invalid:7201", "403"),
        ("POST /data", "localhost:7201", "Origin: http://other.invalid:7201", "403"),
        ("POST /data", "localhost:7201", "Origin: http://localhost:8000", "403"),
        ("POST /data", "localhost:7201", "Origin: null", "403"),
        ("POST /data", "localhost:7201", "Origin: http://localhost:7201", "200"),
        ("POST /data", "127.0.0.1:7201", "Origin: https://proxy.invalid", "200"),
        ("GET /ui", "127.0.0.1.other.invalid", &token, "403"),
        ("GET /ui", "PROXY.invalid.:443", "A: b", "200"),
        ("GET /ui", "[::1]", "A: b", "200"),
        ("GET /audit", "other.invalid", "A: b", "403"),
        ("GET /metrics", "other.invalid", &token, "200"),
        ("GET /livez", "other.invalid", "A: b", "200"),
    ] {
        let head = format!("{target} HTTP/1.1\r\nHost: {host}\r\n{further}\r\nConnection: close");
        let reply =
            http_exchange(&cluster.admins[0], format!("{head}\r\nContent-Length: 2\r\n\r\n{{}}")).unwrap();
        assert_eq!(&reply[9..12], status, "{head}: {reply}");
    }
}

#[test]
fn a_node_runs_from_files_saved_on_windows_and_is_reached_by_urls() {
    let mut cluster = Cluster::init("windows", 1);
    let password = cluster.dir.join("password");
    fs::write(&password, "sesame\n").unwrap();
    cluster.set(1, "client", "password_file", "password");
    let token = cluster.dir.join("admin.token");
    for file in [password, token, cluster.key_path(1, &cluster.dir), cluster.config_path(1)] {
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }
    let (code, said) = check(&cluster, 1, &[]);
    assert_eq!(code, Some(0), "{said}");
    cluster.start_node(1);
    assert_eq!(cluster.client(1).call(["AUTH", "sesame"]), Reply::ok());

    let ctl =
        |endpoints: &str| quorate().args(["ctl", "status", "-o", "json", "--endpoints", endpoints]).printed();
    let typed = format!("http://{0}/, redis://{0},", cluster.admins[0]);
    let (_, said) = await_some(|| Some(ctl(&typed)).filter(|(code, _)| *code == Some(0)), || ctl(&typed).1);
    let status: Value = serde_json::from_str(&said).expect("JSON");
    assert_eq!(status["nodes"].as_array().unwrap().len(), 1, "a node that is named twice is asked once");
}

/// Every file and directory below `dir`, with its size and the time of its last change.
fn listing(dir: &Path) -> Vec<(PathBuf, u64, SystemTime)> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let meta = fs::metadata(&path).unwrap();
        if meta.is_dir() {
            found.extend(listing(&path));
        }
        found.push((path, meta.len(), meta.modified().unwrap()));
    }
    found.sort();
    found
}

#[test]
fn config_check_names_each_file_that_is_missing_foreign_or_unreadable() {
    let cluster = Cluster::init("check-files", 3);
    let other = cluster.dir.join("other");
    assert_eq!(init(&other, &[]).0, Some(0));
    fs::write(cluster.dir.join("junk"), "junk").unwrap();
    fs::write(cluster.dir.join("huge"), vec![b'0'; 65 << 10]).unwrap();
    fs::set_permissions(cluster.dir.join("junk"), fs::Permissions::from_mode(0o600)).unwrap();
    let before = listing(&cluster.dir);
    assert_eq!(check(&cluster, 1, &[]).0, Some(0));
    for (set, cause) in [
        ("node.key_file=gone", "No such file"),
        ("node.key_file=junk", "hexadecimal digits"),
        ("node.key_file=node-1", "Is a directory"),
        ("node.key_file=huge", "larger than the limit of 64KiB"),
        ("node.key_file=node-2.key", "belongs to node 2"),
        ("node.key_file=other/node-1.key", "other nodes would reject it"),
        ("admin.token_file=gone", "No such file"),
        ("admin.token_file=junk", "printable ASCII"),
        ("node.dir=gone", "gone/superblock"),
        ("node.dir=junk", "Not a directory"),
        ("node.dir=node-2", "node-2/superblock belongs to"),
        ("node.dir=other/node-1", "node-1/superblock belongs to"),
        ("client.listen=/no/such/directory/socket", "No such file"),
    ] {
        let (code, said) = check(&cluster, 1, &[set.into()]);
        assert!(code == Some(7) && said.contains(cause) && !said.contains("good"), "{set}: {code:?} {said}");
    }
    for (file, cause) in [("gone", "No such file"), ("huge", "larger than the limit")] {
        let (code, said) = check(&cluster, 1, &[format!("client.password_file={file}")]);
        assert!(code == Some(6) && said.contains(cause), "{file}: {code:?} {said}");
    }
    let (_, said) = check(&cluster, 1, &["node.key_file=no-key".into(), "admin.token_file=no-token".into()]);
    assert!(said.contains("no-key") && said.contains("no-token"), "all problems are listed: {said}");
    assert_eq!(listing(&cluster.dir), before, "the check changes nothing");
}

#[test]
fn config_check_passes_beside_a_running_node_and_finds_a_wiped_log() {
    let mut cluster = Cluster::start("check-running", 1);
    let (code, said) = check(&cluster, 1, &[]);
    assert!(code == Some(0) && said.starts_with("good: node 1 of 1"), "{said}");
    assert_eq!(cluster.client(1).call(["SET", "k", "v"]), Reply::ok());
    assert_eq!(cluster.stop(1), Some(0));
    let before = listing(&cluster.dir);
    let (code, said) = check(&cluster, 1, &[]);
    let is_note = |line: &str| line.contains("note") && !line.contains("epoll");
    assert!(code == Some(0) && !said.lines().any(is_note), "{said}");
    assert_eq!(listing(&cluster.dir), before, "the check changes nothing");

    for segment in fs::read_dir(cluster.data_dir(1).join("wal")).unwrap() {
        fs::remove_file(segment.unwrap().path()).unwrap();
    }
    let (code, said) = check(&cluster, 1, &[]);
    assert!(code == Some(7) && said.contains("wiped"), "{said}");
}
