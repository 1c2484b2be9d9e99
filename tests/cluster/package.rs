//! The packages of `scripts/package`, and the node's readiness message to systemd.

use super::harness::{Client, Cluster, Run, await_some};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const NOBODY: u32 = 65534;

/// Checks that an unpacked package has the systemd units, manual pages, completions and notices. `prefix` is
/// the path under which it would be installed.
fn assert_is_complete(installed: &Path, prefix: &str) {
    let unit =
        std::fs::read_to_string(installed.join("lib/systemd/system/quorate@.service")).expect("the unit");
    assert!(
        unit.contains("\nType=notify\n") && unit.contains(&format!("ExecStart={prefix}/bin/quorate ")),
        "{unit}"
    );
    let read =
        |name: &str| std::fs::read_to_string(installed.join("lib/systemd/system").join(name)).expect(name);
    assert!(
        read("quorate-rotate@.service")
            .contains(&format!("ExecStart={prefix}/bin/quorate ctl keys rotate --all"))
    );
    assert!(read("quorate-rotate@.timer").contains("\nOnCalendar="));
    let page = Command::new("zcat").arg(installed.join("share/man/man1/quorate-tune-apply.1.gz")).succeed();
    assert!(page.contains(r"dry\-run"), "{page}");
    for file in [
        "share/bash-completion/completions/quorate",
        "share/doc/quorate/NOTICES",
        "share/doc/quorate/tuning/profiles/cloud.toml",
    ] {
        assert!(0 < installed.join(file).metadata().expect(file).len());
    }
}

#[test]
fn an_unprivileged_user_runs_the_bench_from_an_installed_package() {
    if Command::new("dpkg-deb").arg("--version").output().is_err() {
        return crate::skip("dpkg-deb is not installed");
    }
    let work = tempfile::tempdir().expect("a directory");
    let [from_tar, from_deb, home] = ["tar", "deb", "home"].map(|name| work.path().join(name));
    for directory in [work.path(), &from_tar, &home] {
        std::fs::create_dir_all(directory).expect("it is ours");
        std::fs::set_permissions(directory, PermissionsExt::from_mode(0o777)).expect("it is ours");
    }
    let mut package = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/package"));
    package.env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    let built = package.args(["--binary", env!("CARGO_BIN_EXE_quorate"), "--out"]).arg(work.path()).succeed();
    let [tarball, deb, sums] = Vec::from_iter(built.lines()).try_into().expect("three files");
    let checked = Command::new("sha256sum").args(["--check", sums]).current_dir(work.path()).succeed();
    assert_eq!(checked.matches(": OK").count(), 2, "{checked}");
    Command::new("tar").args(["--strip-components=1", "-xf", tarball, "-C"]).arg(&from_tar).succeed();
    Command::new("dpkg-deb").args(["--extract", deb]).arg(&from_deb).succeed();
    assert_is_complete(&from_tar, "/usr/local");
    assert_is_complete(&from_deb.join("usr"), "/usr");
    assert!(Command::new("dpkg-deb").args(["--field", deb, "Depends"]).succeed().starts_with("libc6 (>= 2."));

    let mut bench = Command::new(from_deb.join("usr/bin/quorate"));
    bench.env_clear().env("TMPDIR", &home).current_dir(&home);
    if super::root::is_root() {
        bench.uid(NOBODY).gid(NOBODY);
    }
    let report = bench.args("-o json bench --nodes 3 --duration 1s --rate 200 --verify".split(' ')).json();
    assert!(Some(0.0) < report["achieved_per_s"].as_f64(), "{report}");
}

#[test]
fn a_node_tells_systemd_when_it_listens() {
    let cluster = Cluster::init("notify", 3);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("it is ours");
    socket.set_nonblocking(true).expect("it is ours");
    let mut start = cluster.configured(1, "start --stop-with-stdin");
    start.env("NOTIFY_SOCKET", &path);
    let mut node =
        start.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
    let mut message = [0; 512];
    let length =
        await_some(|| socket.recv(&mut message).ok(), || "the node notifies, without a quorum".into());
    assert!(message[..length].starts_with(b"READY=1\nSTATUS="));
    assert!(Client::connect(&cluster.clients[0]).is_ok());
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
}
