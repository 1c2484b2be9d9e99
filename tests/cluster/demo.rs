//! `quorate demo`, which starts a throwaway cluster. The tests run the commands that it suggests.

use super::harness::{Client, Cluster, Reply, await_some, free_base, http_get, quorate};
use quorate_bench::launch::Process;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::Stdio;

/// Starts the demo. It and its nodes end with the test, even if the test fails.
fn spawn(line: &str) -> Process {
    let mut command = quorate();
    command.args(line.split(' ')).stdin(Stdio::null()).stderr(Stdio::null());
    Process::spawn(command).expect("quorate runs")
}

/// Runs a line `redis-cli -p PORT COMMAND...` that the demo suggests.
fn type_in(line: &str) -> Reply {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["redis-cli", "-p", port, command @ ..] = &words[..] else { panic!("{line}") };
    let reply = || Client::connect(&format!("127.0.0.1:{port}")).ok()?.command(command).ok();
    // The first primary may not be ready yet.
    await_some(
        || reply().filter(|reply| !matches!(reply, Reply::Error(_))),
        || format!("{line}: {:?}", reply()),
    )
}

#[test]
fn a_pbft_demo_does_what_it_says_and_cleans_up() {
    // This cluster is never started. It reserves a share of the machine, so that few other nodes run
    // meanwhile.
    let _reservation = Cluster::init("demo", 1);
    let port = free_base(4);
    let mut demo =
        spawn(&format!("demo --protocol pbft --nodes 4 --base-port {port} --group chat:raft:chat:"));
    let mut said = BufReader::new(demo.stdout.take().expect("piped"));
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line: &String| line != "Press Ctrl-C to stop.") {
        let mut line = String::new();
        assert_ne!(said.read_line(&mut line).expect("its output"), 0, "it ended early: {lines:?}");
        lines.push(line.trim().to_owned());
    }
    let proposed = |word: &str| lines.iter().find(|line| line.contains(word)).expect("it is proposed");
    assert_eq!(type_in(proposed(" SET greeting")), Reply::ok());
    assert_eq!(type_in(proposed(" GET greeting")), Reply::bulk("hello"));
    assert_eq!(
        proposed("chat:*").split_whitespace().collect::<Vec<_>>(),
        ["chat", "raft", "chat:*", "1", "1,2,3,4"]
    );
    assert_eq!(type_in(&proposed(" SET greeting").replace("greeting", "chat:greeting")), Reply::ok());
    let console =
        proposed("Console: ").trim_start_matches("Console: http://").strip_suffix("/ui").expect("a URL");
    assert!(
        http_get(console, "/ui")
            .is_some_and(|(status, page)| status == 200 && page.contains("<title>Quorate"))
    );
    let files = Path::new(proposed("Files: ").trim_start_matches("Files: "));
    assert!(files.join("node-4.toml").exists(), "{files:?}");

    // SAFETY: plain system call on a child of ours that has not been waited for.
    assert_eq!(unsafe { libc::kill(demo.id() as i32, libc::SIGINT) }, 0);
    let mut rest = String::new();
    said.read_to_string(&mut rest).expect("its output");
    assert_eq!(demo.wait().expect("it ends").code(), Some(0), "{rest}");
    assert!(!files.exists(), "what lay in {files:?} is thrown away");
}

/// `demo --chaos` injects one fault after another. After Ctrl-C it must exit cleanly, even while a node is
/// paused.
#[test]
fn chaos_injects_each_fault_under_load_and_stops_in_order_while_a_node_is_paused() {
    let _reservation = Cluster::init("demo-chaos", 3);
    let base = free_base(3);
    let run = |nodes: &str| spawn(&format!("-o json demo --chaos=1s --nodes {nodes} --base-port {base}"));
    assert_eq!(run("2").wait().expect("it ends").code(), Some(2), "two nodes tolerate no fault");
    let mut demo = run("3");
    let mut lines = BufReader::new(demo.stdout.take().expect("piped")).lines();
    let mut await_fault = |fault: &str| {
        let is_it = |line: std::io::Result<String>| {
            line.expect("its output").contains(&format!("\"chaos\":\"{fault}\""))
        };
        assert!(lines.by_ref().take(60).any(is_it), "{fault} is injected");
    };
    ["slow-disk", "crash", "ended"].into_iter().for_each(&mut await_fault);
    let read =
        || Client::connect(&format!("127.0.0.1:{}", base + 3)).ok()?.command(&["EXISTS", "chaos:9"]).ok();
    await_some(
        || read().filter(|reply| *reply == Reply::Integer(1)),
        || format!("node 3 is back: {:?}", read()),
    );
    await_fault("pause");
    // SAFETY: plain system call on a child of ours that has not been waited for.
    assert_eq!(unsafe { libc::kill(demo.id() as i32, libc::SIGINT) }, 0);
    assert_eq!(demo.wait().expect("it ends").code(), Some(0));
}

#[test]
fn demo_nodes_ignore_the_addresses_of_the_container_image() {
    let (base, mut command) = (free_base(3), quorate());
    command
        .args(["demo", "--nodes", "3", "--base-port", &base.to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    for (name, offset) in [("CLIENT", 1), ("PEER", 101), ("ADMIN", 201)] {
        command.env(format!("QUORATE_{name}__LISTEN"), format!("127.0.0.1:{}", base + offset));
    }
    let _demo = Process::spawn(command).expect("quorate runs");
    assert_eq!(type_in(&format!("redis-cli -p {} SET a 1", base + 3)), Reply::ok());
}
