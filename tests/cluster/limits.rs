//! Tests a node under the limits of its host: locked memory, a forbidden io_uring, a missing network, and
//! signals. Also tests the optional io_uring features, the slow log, and how the `CLUSTER` commands show a
//! dead node.

use super::harness::{Cluster, Reply, Run, await_some, await_true, quorate};
use super::root::is_root;
use quorate_runtime::config::Backend;
use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The id of the user `nobody`.
const NOBODY: u32 = 65_534;
/// The default limit on a user's locked memory.
const LOCKED_BYTES: u64 = 8 << 20;

fn os_result(is_done: bool) -> io::Result<()> {
    if is_done { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Runs the process as an unprivileged user with the default limit on locked memory.
fn as_nobody(command: &mut Command) {
    let limit = || {
        let limit = libc::rlimit { rlim_cur: LOCKED_BYTES, rlim_max: LOCKED_BYTES };
        // SAFETY: plain system call with a valid pointer, between fork and exec.
        os_result(unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) } == 0)
    };
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.uid(NOBODY).gid(NOBODY).pre_exec(limit) };
}

fn give_to_nobody(path: &Path) {
    chown(path, Some(NOBODY), Some(NOBODY)).expect("we are root");
    if path.is_dir() {
        std::fs::read_dir(path)
            .expect("a directory")
            .for_each(|entry| give_to_nobody(&entry.expect("it").path()));
    }
}

#[test]
fn full_tier_twenty_nodes_of_one_user_fit_into_what_a_user_may_lock() {
    const NODES: usize = 20;
    if !is_root() {
        return crate::skip("another user's processes need root");
    }
    let mut cluster = Cluster::init("twenty", NODES).with_long_timeouts();
    // The build directory may be closed to other users. `cp` writes the copy, so that no child of ours inherits it open for writing.
    let program = cluster.dir.join("quorate");
    Command::new("cp").arg(quorate().get_program()).arg(&program).succeed();
    cluster.programs.fill(Some(program));
    // Twenty nodes share a few cores. A node that is waiting for the CPU must not be considered dead.
    cluster.set_all("raft", "election_min", "2s");
    cluster.set_all("raft", "election_max", "4s");
    give_to_nobody(&cluster.dir.clone());
    (1..=NODES).for_each(|node| cluster.start_prepared(node, as_nobody));
    let leader = cluster.await_leader();
    for number in 0..50 {
        let mut client = cluster.client(1 + number % NODES);
        let reply = client.call(["INCR", "count"]);
        assert_eq!(reply, Reply::Integer(number as i64 + 1), "node {}", 1 + number % NODES);
    }
    let process = cluster.nodes[leader - 1].as_ref().expect("it runs").id();
    let limits = std::fs::read_to_string(format!("/proc/{process}/limits")).expect("it runs");
    let locked = limits.lines().find(|line| line.starts_with("Max locked memory")).expect("Linux tells it");
    assert!(locked.contains(&format!(" {LOCKED_BYTES} ")), "{locked}");
}

/// Installs a seccomp filter that makes `io_uring_setup` fail, as containers do.
pub(super) fn without_io_uring() -> io::Result<()> {
    let load_number = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let is_setup = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    let answer = libc::BPF_RET | libc::BPF_K;
    let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    let step = |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
    let mut program = [
        step(load_number, 0, 0, 0),
        step(is_setup, 0, 1, libc::SYS_io_uring_setup as u32),
        step(answer, 0, 0, refuse),
        step(answer, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: plain system calls; the program outlives the second, which copies it.
    let done = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) == 0
    };
    os_result(done)
}

#[test]
fn where_a_filter_refuses_io_uring_a_node_says_so_and_how_to_lift_it() {
    let cluster = Cluster::init("filtered", 1).with("io", "backend", "uring");
    let mut command = cluster.configured(1, "start");
    // SAFETY: the closure makes two system calls and allocates nothing.
    let (code, _, said) = unsafe { command.pre_exec(without_io_uring) }.run();
    assert_eq!(code, Some(6), "{said}");
    assert!(
        said.contains("seccomp") && said.contains("io_uring_setup"),
        "it names the rule and the cure: {said}"
    );
}

#[test]
fn without_io_uring_nodes_warn_once_and_lose_nothing_in_crashes_and_snapshots() {
    let mut cluster = Cluster::init_flags("epoll", 3, &["--shards", "2", "--partitions", "2"])
        .with("raft", "snapshot_threshold", 100)
        .with("raft", "snapshot_keep", 10)
        .with("raft", "snapshot_threshold_bytes", "64KiB");
    // SAFETY: the closure makes two system calls and allocates nothing.
    let filter = |command: &mut Command| _ = unsafe { command.pre_exec(without_io_uring) };
    (1..=3).for_each(|node| cluster.start_prepared(node, filter));
    let load = super::load::Load::start(&cluster);
    load.await_more(200);
    assert_eq!(cluster.stderr(1).matches("using epoll").count(), 1);
    cluster.await_log(1, "snapshotted");
    let mut fault = load.fault("all nodes on epoll are killed");
    cluster.kill_all();
    (1..=3).for_each(|node| cluster.start_prepared(node, filter));
    fault.majority_is_back();
    fault.recovered(200);
    load.finish(&cluster);
}

#[test]
fn a_low_soft_limit_of_locked_memory_is_raised_to_the_hard_limit() {
    let lower = || {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: plain system calls with valid pointers, between fork and exec.
        let done = unsafe {
            libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) == 0
                && libc::setrlimit(libc::RLIMIT_MEMLOCK, &libc::rlimit { rlim_cur: 64 << 10, ..limit }) == 0
        };
        os_result(done)
    };
    let mut cluster = Cluster::init("soft-memlock", 1);
    cluster.start_prepared(1, |command| {
        // SAFETY: the closure makes two system calls and allocates nothing.
        unsafe { command.pre_exec(lower) };
    });
    let process = cluster.nodes[0].as_ref().expect("it runs").id();
    let limits = std::fs::read_to_string(format!("/proc/{process}/limits")).expect("it runs");
    let locked =
        limits.lines().find_map(|line| line.strip_prefix("Max locked memory")).expect("Linux tells it");
    let soft_and_hard: Vec<&str> = locked.split_whitespace().collect();
    assert_eq!(soft_and_hard[0], soft_and_hard[1]);
}

#[test]
fn without_a_network_a_node_exits_with_a_code_that_the_systemd_unit_restarts() {
    if !is_root() {
        return crate::skip("a network namespace needs root");
    }
    let unit = include_str!("../../tuning/quorate@.service");
    assert!(
        unit.contains("\nRestartPreventExitStatus=2 6\n") && unit.contains("\nStartLimitIntervalSec=0\n")
    );
    // No lookup can leave an empty network namespace, so each fails as it does while a host boots.
    let isolate = || {
        // SAFETY: plain system call, between fork and exec.
        os_result(unsafe { libc::unshare(libc::CLONE_NEWNET) } == 0)
    };
    let cluster = Cluster::init("no-network", 1);
    cluster.set(1, "client", "insecure", true);
    let sections = ["client", "peer", "admin"];
    for named in sections {
        for (section, port) in sections.into_iter().zip(7001..) {
            let host = if section == named { "node.invalid" } else { "0.0.0.0" };
            cluster.set(1, section, "listen", format!("{host}:{port}"));
        }
        let mut command = cluster.configured(1, "start");
        // SAFETY: the closure makes one system call and allocates nothing.
        let (code, _, said) = unsafe { command.pre_exec(isolate) }.run();
        assert_eq!(code, Some(1), "{named}: {said}");
        assert!(said.contains("node.invalid") && said.contains("DNS"), "{named}: {said}");
    }
}

#[test]
fn the_user_signals_are_logged_and_do_not_stop_a_node() {
    let mut cluster = Cluster::start("hangup", 1);
    for (signal, name) in [(libc::SIGUSR1, "SIGUSR1"), (libc::SIGUSR2, "SIGUSR2")] {
        cluster.signal(1, signal);
        cluster.await_log(1, &format!("ignored {name}"));
    }
    assert_eq!(cluster.client(1).call(["PING"]), Reply::Simple("PONG".into()));
    assert_eq!(cluster.stop(1), Some(0));
}

/// A *receive bundle* is io_uring's way of filling several buffers in one completion.
#[test]
fn receive_bundles_can_be_turned_off() {
    if Backend::from_environment().is_epoll() {
        return crate::skip("this tests a setting of io_uring");
    }
    let cluster = Cluster::init("no-bundles", 1);
    cluster.set(1, "io", "receive_bundles", false);
    let cluster = cluster.serving();
    let started = || cluster.stderr(1).lines().find(|line| line.contains("io_uring on")).map(str::to_string);
    let line = await_some(started, || "the start line is logged".to_string());
    assert!(!line.contains("bundles"), "{line}");
}

/// Each pair is the text that the log has if a feature is on, and the text that it has if the kernel lacks
/// the feature.
#[test]
fn a_node_serves_with_the_optional_io_uring_features_or_says_which_it_lacks() {
    if Backend::from_environment().is_epoll() {
        return crate::skip("this tests a setting of io_uring");
    }
    let cluster = Cluster::init("accelerated", 1);
    cluster.set(1, "io", "sqpoll", true);
    cluster.set(1, "io", "busy_poll_us", 20);
    cluster.set(1, "io", "zero_copy_bytes_min", "16KiB");
    let cluster = cluster.serving();
    let (mut client, value) = (cluster.client(1), "v".repeat(40_000));
    client.call(["SET", "k", &value]);
    assert_eq!(client.call(["GET", "k"]), Reply::Bulk(Some(value.into_bytes())));
    for (on, refused) in
        [("SQPOLL", "io.sqpoll:"), ("NAPI", "io.busy_poll_us:"), ("zero-copy", "io.zero_copy_bytes_min:")]
    {
        let is_reported = || Some(cluster.stderr(1)).filter(|log| log.contains(on) || log.contains(refused));
        await_some(is_reported, || format!("the log mentions {on}"));
    }
}

#[test]
fn the_slow_log_and_the_latency_histogram_show_a_clients_commands() {
    let cluster = Cluster::init("slowlog", 1).serving();
    let mut client = cluster.client(1);
    let mut ask = |argv: &[&str]| format!("{:?}", client.call(argv));
    ask(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    ask(&["SLOWLOG", "RESET"]);
    ask(&["INCR", "visits"]);
    ask(&["INCR", "visits"]);
    let bulk = |text: &str| format!("{:?}", Reply::Bulk(Some(text.into())));
    let slow = ask(&["SLOWLOG", "GET"]);
    assert_eq!(slow.matches(&format!("{}, {}", bulk("INCR"), bulk("visits"))).count(), 2, "{slow}");
    let histogram = ask(&["LATENCY", "HISTOGRAM", "incr"]);
    assert!(histogram.contains(&format!("{}, {:?}", bulk("calls"), Reply::Integer(2))), "{histogram}");
    ask(&["CONFIG", "RESETSTAT"]);
    assert!(!ask(&["LATENCY", "HISTOGRAM"]).contains(&bulk("incr")));
}

/// Waits until `observer` shows all nodes as connected, or all but `dead`.
fn await_topology(cluster: &Cluster, observer: usize, dead: Option<usize>) {
    let ask = |what| format!("{:?}", cluster.client(observer).call(["CLUSTER", what]));
    let nodes = || cluster.client(observer).call("CLUSTER NODES").text();
    let is_right = |line: &str| {
        let is_dead = dead.is_some_and(|dead| line.contains(&cluster.clients[dead - 1]));
        line.contains(",fail ") == is_dead
            && line.contains(if is_dead { " disconnected" } else { " connected" })
    };
    let count = |text: String, part: Reply| text.matches(&format!("{part:?}")).count();
    let down = usize::from(dead.is_some());
    let agrees = || {
        nodes().lines().all(is_right)
            && count(ask("SHARDS"), Reply::bulk("fail")) == down
            && count(ask("SLOTS"), Reply::bulk("127.0.0.1")) == cluster.nodes.len() - down
    };
    await_true(agrees, || format!("node {observer} with {dead:?} dead: {}", nodes()));
}

#[test]
fn cluster_commands_show_a_dead_node_as_failed_on_every_node() {
    for start in [|| Cluster::start("dead-raft", 3), || Cluster::start_pbft("dead-pbft", 4)] {
        let mut cluster = start();
        let dead = cluster.await_leader();
        cluster.kill(dead);
        cluster.running().into_iter().for_each(|node| await_topology(&cluster, node, Some(dead)));
        cluster.start_node(dead);
        cluster.running().into_iter().for_each(|node| await_topology(&cluster, node, None));
    }
}
