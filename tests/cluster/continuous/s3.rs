//! Tests a continuous backup to an S3 bucket in SeaweedFS, behind a proxy that fails on demand.
//! `await_shipped` waits until the backup has every acknowledged write.

use super::super::harness::{Cluster, Reply, Run, Stop, await_true, http_exchange, quorate_in};
use super::{await_shipped, moment, noise, number, pipeline, show_time};
use quorate_bench::launch::Process;
use quorate_core::base::Prng;
use quorate_runtime::io::scratch::Scratch;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};

/// The proxy's mode in which it forwards requests.
const WORKS: u8 = 0;
/// The mode in which it answers 503.
const REFUSES: u8 = 1;
/// The mode in which it never answers.
const HANGS: u8 = 2;
const USERS: &str = r#"{"identities": [{"name": "q", "credentials": [{"accessKey": "key", "secretKey": "right"}], "actions": ["Admin", "Read", "List", "Write"]}]}"#;

/// Creates a one-byte object through the filer, SeaweedFS's own HTTP interface. Returns whether that
/// succeeded.
fn put(filer: &str, path: &str) -> bool {
    let request =
        format!("PUT /buckets/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx");
    http_exchange(filer, request).is_some_and(|response| response.starts_with("HTTP/1.1 201"))
}

/// Starts SeaweedFS on the ports from `base` on. Returns the process, and the addresses of its S3 gateway and
/// of its filer.
fn start_store(program: &Path, dir: &Path, base: u16) -> (Process, [String; 2]) {
    std::fs::write(dir.join("users.json"), USERS).unwrap();
    let mut command = Command::new(program);
    command.current_dir(dir).args(
        "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3 -s3.config=users.json -s3.port.iceberg=0"
            .split(' '),
    );
    command.args("-master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=50 -filer.localSocket=filer.sock -s3.localSocket=s3.sock".split(' '));
    for (port, part) in (base..).step_by(2).zip(["s3", "filer", "master", "volume"]) {
        command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", port + 1)]);
    }
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let (store, [gateway, filer]) =
        (Process::spawn(command).unwrap(), [base, base + 2].map(|port| format!("127.0.0.1:{port}")));
    await_true(
        || put(&filer, "backups/other") && TcpStream::connect(&gateway).is_ok(),
        || "SeaweedFS serves".into(),
    );
    (store, [gateway, filer])
}

/// Proxies one connection to `target`, or fails it, as `mode` says.
fn forward(mut from: TcpStream, target: &str, mode: &AtomicU8) -> std::io::Result<()> {
    let mut to = TcpStream::connect(target)?;
    let (mut answers, mut back, mut bytes) = (to.try_clone()?, from.try_clone()?, vec![0; 64 << 10]);
    std::thread::spawn(move || {
        std::io::copy(&mut answers, &mut back).and_then(|_| back.shutdown(Shutdown::Both))
    });
    while let length @ 1.. = from.read(&mut bytes)? {
        match mode.load(SeqCst) {
            WORKS => to.write_all(&bytes[..length])?,
            REFUSES => {
                from.write_all(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 21\r\nConnection: close\r\n\r\n<Code>SlowDown</Code>")?;
                break;
            }
            _ => {
                return std::io::copy(&mut from, &mut std::io::sink())
                    .and_then(|_| to.shutdown(Shutdown::Both));
            }
        }
    }
    to.shutdown(Shutdown::Both)
}

#[test]
fn a_bucket_gets_every_write_despite_errors_timeouts_and_a_replaced_node_and_is_listed_in_pages() {
    let Some(program) = std::env::var_os("QUORATE_SEAWEEDFS") else {
        return crate::skip("QUORATE_SEAWEEDFS does not name the program weed");
    };
    let (scratch, mut prng) = (Scratch::new("continuous-s3"), Prng::from_seed(3));
    let (here, mut cluster) = (scratch.path(), Cluster::init("continuous-s3", 3).serving());
    let (_store, [gateway, filer]) = start_store(program.as_ref(), here, cluster.base_port() + 50);
    let (proxy, is_done) = (TcpListener::bind("127.0.0.1:0").unwrap(), AtomicBool::new(false));
    static MODE: AtomicU8 = AtomicU8::new(WORKS);
    let url = format!("s3://backups/prod?endpoint=http://{}", proxy.local_addr().unwrap());
    proxy.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                match (proxy.accept(), gateway.clone()) {
                    (Ok((stream, _)), target) => {
                        drop(std::thread::spawn(move || forward(stream, &target, &MODE)))
                    }
                    _ => std::thread::sleep(std::time::Duration::from_millis(2)),
                }
            }
        });
        let (keys, credentials) = (here.join("credentials"), |secret| {
            format!("[default]\naws_access_key_id = key\naws_secret_access_key = {secret}\n")
        });
        let start = format!("backup start --to {url} --credentials-file {}", keys.display());
        std::fs::write(&keys, credentials("wrong")).unwrap();
        let (code, _, said) = cluster.ctl(&start);
        assert!(code == Some(4) && said.contains("SignatureDoesNotMatch"), "{said}");
        std::fs::write(&keys, credentials("right")).unwrap();
        // A page of an S3 listing has 1000 names. These unrelated objects sort first, and push the
        // backup's objects to the second page.
        (0..1050).for_each(|number| assert!(put(&filer, &format!("backups/prod/log/0-foreign-{number}"))));
        pipeline(
            &mut cluster.client(1),
            (0..2500).map(|key| format!("SET k{key} {}", noise(&mut prng, 4096))),
        );
        cluster.await_ctl(&start);
        await_shipped(&cluster);
        for (mode, error) in [(REFUSES, "cannot"), (HANGS, "timeout")] {
            MODE.store(mode, SeqCst);
            assert_eq!(cluster.served(1, "INCR count"), Reply::Integer(mode.into()));
            let errors = || cluster.ctl("backup status").1["errors"].to_string();
            await_true(|| errors().contains(error), errors);
        }
        MODE.store(WORKS, SeqCst);
        await_shipped(&cluster);
        cluster.kill(3);
        std::fs::remove_dir_all(cluster.data_dir(3))
            .and_then(|()| std::fs::create_dir(cluster.data_dir(3)))
            .unwrap();
        cluster.flags[2].push("--rejoin".into());
        cluster.start_node(3);
        cluster.await_log(3, "node 4 has replaced node 3");
        assert_eq!(cluster.served(1, "INCR count"), Reply::Integer(3));
        let until = moment();
        assert_eq!(cluster.served(1, "DEL count"), Reply::Integer(1));
        assert_eq!(await_shipped(&cluster)["gaps"], serde_json::json!([]));
        let flags = cluster.retire(&here.join("old"));
        cluster.flags[2].clear();
        quorate_in(here, format!("inspect backup {url} --credentials-file credentials")).succeed();
        let mut restore =
            quorate_in(here, format!("restore --from {url} --until {} {flags} -o json", show_time(until)));
        assert_eq!(
            restore.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "right").json()["keys"],
            2501 + super::PROBE
        );
    });
    assert_eq!(number(&cluster.serving(), "count"), 3);
}
