//! Tests the procedures of docs/operating/deploy.md: installing bundles (archives with one node's files),
//! running in containers, reloading settings, and CPU profiling.

use super::harness::{Client, Cluster, Reply, Run, await_true, has, http_exchange, quorate, quorate_in};
use super::limits::without_io_uring;
use super::load::Load;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Runs one part of `deploy.py` (`manual`, `organisations`, `compose` or `kubernetes`), which follows the manual in
/// new network and process namespaces. The container parts run with io_uring disabled.
fn follow(part: &str) {
    let has_tools = ["python3", "ip", "redis-cli", "openssl", "curl"].into_iter().all(has)
        && Command::new("python3").args(["-c", "import yaml"]).run().0 == Some(0);
    if !super::root::is_root() || !has_tools {
        return crate::skip("hosts in namespaces need root, PyYAML, ip, redis-cli, openssl and curl");
    }
    let (reservation, mut command) = (Cluster::init(&format!("deploy-{part}"), 3), Command::new("unshare"));
    command.args([
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "python3",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/deploy.py"),
        part,
    ]);
    if ["compose", "kubernetes"].contains(&part) {
        // SAFETY: the closure makes two system calls and allocates nothing.
        unsafe { command.pre_exec(without_io_uring) };
    }
    command.arg(quorate().get_program()).arg(reservation.dir.join("hosts")).succeed();
}

/// Follows the guide's manual installation on several hosts, up to a bench report from two load-generating
/// agents.
#[test]
fn the_manual_leads_to_a_report_from_two_agents() {
    follow("manual");
}

/// `organisations.sh` has the attacks and the checks between the page's steps.
#[test]
fn four_organisations_get_from_nothing_to_an_audit_and_none_can_act_alone() {
    follow("organisations");
}

#[test]
fn the_containers_keep_their_data_without_io_uring_and_without_root() {
    ["compose", "kubernetes"].into_iter().for_each(follow);
}

/// `install` refuses a truncated bundle and a bundle of another cluster, and never overwrites an installed
/// file.
#[test]
fn install_refuses_a_cut_bundle_and_another_cluster_and_keeps_what_is_there() {
    let reservation = Cluster::init("install", 1);
    let run = |args: &str| quorate_in(&reservation.dir, args).printed();
    for name in ["one", "two"] {
        assert!(run(&format!("init --dir {name} --hosts 127.0.0.1")).1.contains("client.password"));
    }
    let whole = std::fs::read(reservation.dir.join("one/bundles/node-1.tar")).unwrap();
    for len in [0, 700, 10_240, whole.len() - 1600] {
        std::fs::write(reservation.dir.join("cut.tar"), &whole[..len]).unwrap();
        assert!(
            run("install cut.tar --dir host").1.contains("not a whole bundle")
                && !reservation.dir.join("host").exists(),
            "{len}"
        );
    }
    assert_eq!(run("install one/bundles/node-1.tar --dir host").0, Some(0));
    std::fs::write(reservation.dir.join("host/node-1.key"), "rotated").unwrap();
    assert!(run("install one/bundles/node-1.tar --dir host").1.starts_with("Kept"));
    assert!(run("install two/bundles/node-1.tar --dir host").1.contains("never overwrites"));
    assert_eq!(std::fs::read(reservation.dir.join("host/node-1.key")).unwrap(), b"rotated");
}

/// `SIGHUP` reloads the log level, the admin token, the password and the connection limit. A later reload of
/// an invalid file leaves them in force.
#[test]
fn sighup_reloads_the_level_the_token_the_password_and_limits_and_keeps_them_after_an_error() {
    let mut cluster = Cluster::init_flags("reload", 1, &["--shards", "2"]).serving();
    let (mut kept, file) = (cluster.client(1), cluster.dir.join("admin.token"));
    assert!(kept.served("SET k v").is_ok());
    let (old, new) = (std::fs::read_to_string(&file).unwrap(), "n".repeat(32));
    std::fs::write(&file, &new).unwrap();
    cluster.set(1, "client", "password", "secret");
    cluster.set(1, "client", "connections_max", 77);
    cluster.set(1, "log_lines", "level", "warn");
    cluster.set(1, "raft", "snapshot_keep", 5);
    cluster.signal(1, libc::SIGHUP);
    cluster.await_log(1, "only a restart changes raft.snapshot_keep");
    cluster.set(1, "client", "connections_max", "many");
    cluster.signal(1, libc::SIGHUP);
    cluster.await_log(1, "the previous settings stay in use");
    kept.ask_until("CONFIG GET maxclients", |reply| reply.texts()[1] == "77");
    assert_eq!(kept.call("GET k"), Reply::bulk("v"));
    let is_closed = |_| Client::connect(&cluster.clients[0]).unwrap().call("GET k").is_error("NOAUTH");
    await_true(|| (0..16).all(is_closed), || "both shards ask for the password".into());
    let status = |token: &str| {
        http_exchange(
            &cluster.admins[0],
            format!("GET /log HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n"),
        )
        .unwrap()[9..12]
            .to_owned()
    };
    assert_eq!([old.trim(), &new].map(status), ["401", "200"]);
    assert_eq!(cluster.json(1, "/host")["settings"]["client.password"], "(hidden)");
    assert_eq!(cluster.stop(1), Some(0));
    assert!(cluster.stderr(1).contains("info  start") && !cluster.stderr(1).contains("info  stop"));
}

#[test]
fn a_profile_names_the_event_loop_and_disturbs_no_write() {
    let cluster = Cluster::start("profile", 1);
    let (load, to, mut busy) = (Load::start(&cluster), cluster.dir.join("cpu.svg"), cluster.client(1));
    std::thread::scope(|scope| {
        let profile = scope.spawn(|| {
            cluster.configured(1, ["ctl", "profile", "-t", "1s", "--to", to.to_str().unwrap()]).succeed()
        });
        while !profile.is_finished() {
            busy.call(["EVAL", "for i = 1, 100000 do end", "0"]);
        }
    });
    let graph = std::fs::read_to_string(to).unwrap();
    assert!(
        ["<title>core-0:", "quorate_node::event_loop", "luaV_execute"]
            .iter()
            .all(|name| graph.contains(name)),
        "{graph}"
    );
    let (_, metrics) = cluster.http_get(1, "/metrics").unwrap();
    let cpu = metrics.lines().find(|line| line.starts_with("quorate_process_cpu_seconds")).unwrap();
    assert!(0.0 < cpu.rsplit(' ').next().unwrap().parse().unwrap(), "{cpu}");
    load.finish(&cluster);
}
