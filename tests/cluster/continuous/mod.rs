//! Tests the continuous backup: *shipping* (uploading the log and checkpoints) under faults, and restores of
//! a cluster, a node and a class. A *gap* is a period to which the backup cannot restore, because its log is
//! missing.
//!
//! `s3` has the tests with a bucket, `ends` those that stop the backup, `losses` those with a destination
//! that loses objects, `reading` those that read an incomplete backup, and `signatures` those with zero trust.
//!
//! Most tests back up to the directory `b`. Before a restore, `cluster.retire` stops the nodes, moves their
//! files away, and returns the `restore` options that recreate the cluster in the same place.

mod ends;
mod losses;
mod reading;
mod s3;
mod signatures;

use super::harness::{Cluster, Reply, Run, Stop, await_some, await_true, quorate, quorate_in};
use super::root::Network;
use super::storage::pipeline;
use quorate_control::backup::show_time;
use quorate_core::base::Prng;
use quorate_runtime::io::scratch::Scratch;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};

/// The number of keys that the harness itself writes to find out that a cluster serves.
const PROBE: usize = 1;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("a clock").as_millis() as u64
}

/// Returns a time, in Unix milliseconds, that is after every write acknowledged so far and before any later
/// one.
fn moment() -> u64 {
    std::thread::sleep(Duration::from_millis(20));
    let time = now_ms();
    std::thread::sleep(Duration::from_millis(20));
    time
}

/// Runs `quorate` in `dir`, and returns its JSON output.
#[track_caller]
fn json(dir: &Path, args: &str) -> Value {
    quorate_in(dir, format!("{args} -o json")).json()
}

/// Runs `quorate` in `dir`, and asserts that it ends with the code `exit` and prints `expected`.
#[track_caller]
fn refused(dir: &Path, args: &str, exit: i32, expected: &str) {
    let (code, said) = quorate_in(dir, args).printed();
    assert!(code == Some(exit) && said.contains(expected), "{args}: exit code {code:?}: {said}");
}

/// Waits until the backup has every write acknowledged so far, and returns the backup's status.
fn await_shipped(cluster: &Cluster) -> Value {
    let (now, status) = (now_ms(), || cluster.ctl("backup status").1);
    await_some(
        || Some(status()).filter(|it| Some(now) < it["restorable_ms"].as_u64()),
        || format!("all is shipped: {}", status()),
    )
}

/// Returns random text that compresses poorly.
fn noise(prng: &mut Prng, bytes: usize) -> String {
    (0..bytes).map(|_| char::from(b'0' + prng.below(64) as u8)).collect()
}

fn number(cluster: &Cluster, key: &str) -> i64 {
    cluster.served(1, ["GET", key]).text().parse().unwrap_or_else(|_| panic!("{key} is lost"))
}

/// Returns a task that writes increasing numbers until `is_done`: with one `MSET` to keys in all partitions,
/// and to one key of the class `rules`. `acknowledged` gets the last acknowledged number of each.
fn write_numbers<'a>(
    cluster: &Cluster,
    acknowledged: &'a [AtomicI64; 2],
    is_done: &'a AtomicBool,
) -> impl FnOnce() + Send + use<'a> {
    let mut client = cluster.client(1);
    let [spread, rules] = acknowledged;
    move || {
        for number in (1..).take_while(|_| !is_done.load(SeqCst)) {
            let pairs = String::from_iter((0..8).map(|key| format!(" n{key} {number}")));
            for (command, last) in
                [(format!("MSET{pairs}"), spread), (format!("SET rules:n {number}"), rules)]
            {
                if client.call(command).is_ok() {
                    last.store(number, SeqCst);
                }
            }
        }
    }
}

#[test]
fn a_restore_to_just_before_flushall_has_every_earlier_write_despite_a_failover_and_a_resize() {
    let scratch = Scratch::new("continuous-flush");
    let classes =
        ["--partitions", "2", "--group", "rules:pbft:rules:", "--group", "seen:eventual:seen:", "--tls"];
    let (here, mut cluster) =
        (scratch.path(), Cluster::init_flags("continuous-flush", 4, &classes).serving());
    let key = json(here, "keygen --backup backup.key")["public_key"].as_str().unwrap().to_owned();
    for command in
        ["SET before secret-value", "SET seen:a 1", "ACL SETUSER kept on >password", "RPUSH rules:list a b"]
    {
        assert!(cluster.served(1, command).is_served());
    }
    cluster.ctl_ok(format!("backup start --to {} --encrypt-to {key}", here.join("b").display()));
    await_shipped(&cluster);
    let (acknowledged, is_done) = (Default::default(), AtomicBool::new(false));
    let (until, least) = std::thread::scope(|scope| {
        scope.spawn(write_numbers(&cluster, &acknowledged, &is_done));
        let _stop = Stop(&is_done);
        assert_eq!(cluster.served(1, "SET later secret-value"), Reply::ok());
        cluster.ctl_ok("groups resize --name default --partitions 3");
        cluster.kill(3);
        let before = acknowledged[0].load(SeqCst);
        await_true(|| before + 50 < acknowledged[0].load(SeqCst), || "writes go on".into());
        let least = acknowledged.each_ref().map(|it| it.load(SeqCst));
        let until = moment();
        assert_eq!(cluster.served(2, "FLUSHALL"), Reply::ok());
        (until, least)
    });
    assert_eq!(await_shipped(&cluster)["gaps"], serde_json::json!([]));
    let flags = cluster.retire(&here.join("old"));
    // Checks that no plaintext reached the backup. The nodes are stopped first, because they would rename
    // files during the search.
    assert_eq!(Command::new("grep").args(["-r", "secret-value"]).arg(here.join("b")).run().0, Some(1));
    let inspected = json(here, "inspect backup b --identity backup.key --find flushall");
    assert!(
        inspected["is_encrypted"] == true && Some(until) < inspected["found"][0]["time_ms"].as_u64(),
        "{inspected}"
    );
    let restore = format!("restore --from b --until {} {flags}", show_time(until));
    refused(here, &restore, 2, "pass its private key with --identity");
    refused(
        here,
        &format!("restore --from b --identity backup.key --until 2099-01-01T00:00:00Z {flags}"),
        7,
        "or earlier",
    );
    let restored = json(here, &format!("{restore} --identity backup.key"));
    assert!(
        restored["warnings"].to_string().contains("the eventual class seen returns to its checkpoint"),
        "{restored}"
    );
    let cluster = cluster.serving();
    let numbers = Vec::from_iter((0..8).map(|key| number(&cluster, &format!("n{key}"))));
    assert!(least[0] <= numbers[0] && numbers.iter().all(|it| *it == numbers[0]), "{numbers:?}, {least:?}");
    assert!(least[1] <= number(&cluster, "rules:n"));
    assert_eq!(cluster.served(2, "MGET before later"), Reply::bulks(&["secret-value"; 2]));
    assert_eq!((number(&cluster, "seen:a"), cluster.served(3, "LLEN rules:list")), (1, Reply::Integer(2)));
    assert_eq!(cluster.client(1).call("AUTH kept password"), Reply::ok());
}

#[test]
fn a_checkpoint_sends_what_has_changed_and_a_restart_needs_none() {
    let (scratch, mut prng) = (Scratch::new("continuous-delta"), Prng::from_seed(1));
    let (here, mut cluster) =
        (scratch.path(), Cluster::init("continuous-delta", 1).with("store", "cache_bytes", "2MiB").serving());
    let mut values = Vec::from_iter((0..20_000).map(|key| noise(&mut prng, [40, 1000][key % 2])));
    pipeline(
        &mut cluster.client(1),
        values.iter().enumerate().map(|(key, value)| format!("SET k{key} {value}")),
    );
    cluster.ctl_ok(format!("backup start --to {}", here.join("b").display()));
    let full = await_shipped(&cluster)["sent_checkpoint_bytes"].as_u64().unwrap();
    for _ in 0..values.len() / 100 {
        let key = prng.below(values.len() as u64) as usize;
        values[key] = noise(&mut prng, values[key].len());
        assert_eq!(cluster.served(1, format!("SET k{key} {}", values[key])), Reply::ok());
    }
    cluster.ctl_ok("backup checkpoint");
    let delta = await_shipped(&cluster)["sent_checkpoint_bytes"].as_u64().unwrap() - full;
    println!("the full checkpoint has {full} bytes, and the next {delta}");
    assert!(7 << 20 < full && 0 < delta && delta <= full / 20, "{delta} of {full}");
    let progress = cluster.data_dir(1).join("backup.progress");
    let saved = std::fs::read(&progress).ok();
    await_true(|| std::fs::read(&progress).ok() != saved, || "the progress is saved".into());
    cluster.restart(1);
    assert_eq!(cluster.served(1, "SET last 1"), Reply::ok());
    assert_eq!(await_shipped(&cluster)["sent_checkpoint_bytes"], 0);
    let flags = cluster.retire(&here.join("old"));
    assert_eq!(json(here, &format!("restore --from b {flags}"))["keys"], values.len() + 1 + PROBE);
    let mut client = cluster.with("store", "cache_bytes", "2MiB").serving();
    (0..values.len())
        .step_by(7)
        .for_each(|key| assert!(client.served(1, format!("GET k{key}")) == Reply::bulk(&values[key])));
    client.kill_all();

    let part = std::fs::read_dir(here.join("b/parts")).unwrap().map(|it| it.unwrap().path()).min().unwrap();
    let mut bytes = std::fs::read(&part).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&part, bytes).unwrap();
    refused(here, "inspect backup b", 7, "fails its checksum");
    refused(here, "restore --from b --dir other", 7, "fails its checksum");
    assert!(!here.join("other").exists());
}

/// The backup's directory disappears for so long that the 1 MiB buffer overflows, which leaves a gap. Times
/// before and after the gap must stay restorable, until a short retention deletes the oldest objects.
#[test]
fn an_absent_directory_costs_a_gap_and_retention_deletes_only_what_is_old() {
    let (scratch, mut prng) = (Scratch::new("continuous-gap"), Prng::from_seed(2));
    let (here, cluster) = (scratch.path(), Cluster::init("continuous-gap", 3).serving());
    let start = format!("backup start --to {} --buffer 1MiB --alert-after 8s", here.join("b").display());
    cluster.ctl_ok(&start);
    await_shipped(&cluster);
    assert_eq!(cluster.served(1, "SET early 1"), Reply::ok());
    let early = moment();
    await_shipped(&cluster);
    std::fs::rename(here.join("b"), here.join("away")).unwrap();
    let mut write = |count| {
        pipeline(
            &mut cluster.client(1),
            (0..count).map(|key| format!("SET k{key} {}", noise(&mut prng, 4096))),
        )
    };
    write(500);
    let lost = moment();
    write(500);
    let trail = || cluster.ctl("audit list").1.to_string();
    await_true(|| trail().contains("backup_old"), trail);
    assert!(cluster.ctl_command("status").printed().1.contains("the continuous backup ends at"));
    assert!(cluster.metric(1, "backup_unshipped_bytes") <= f64::from(1 << 20) && !here.join("b").exists());
    std::fs::rename(here.join("away"), here.join("b")).unwrap();
    let gaps = await_shipped(&cluster)["gaps"].clone();
    assert!((gaps[0][0].as_u64()..gaps[0][1].as_u64()).contains(&Some(lost)), "{gaps}");
    await_true(|| trail().contains("backup_gap"), trail);
    let restore = |time, more| format!("restore --from b --until {} --dir new-{time}{more}", show_time(time));
    refused(here, &restore(lost, ""), 7, "or later");
    assert!(
        json(here, &restore(lost, " --accept-gaps"))["warnings"]
            .to_string()
            .contains("has only the writes until")
    );
    assert_eq!(json(here, &restore(early, ""))["keys"], 1 + PROBE);

    let files = || {
        ["log", "checkpoints", "parts"]
            .map(|it| std::fs::read_dir(here.join("b").join(it)).unwrap().map(|it| it.unwrap().path()).min())
    };
    let oldest = files();
    cluster.ctl_ok(format!("{start} --retention 4s"));
    let mut count = 0;
    let are_gone = || {
        count += 1;
        assert_eq!(cluster.served(1, format!("SET early {count}")), Reply::ok());
        // A large change ends the chain of delta checkpoints, so that the old ones can be deleted.
        write(if count % 20 == 0 { 100 } else { 0 });
        oldest.iter().flatten().all(|path| !path.exists())
    };
    await_true(are_gone, || format!("the oldest objects are deleted: {:?}", files()));
    await_shipped(&cluster);
    cluster.ctl_ok("backup stop");
    assert_eq!(cluster.ctl("backup status").0, Some(5));
    assert_eq!(json(here, "restore --from b --dir newest")["keys"], 501 + PROBE);
    refused(here, &restore(early + 1, ""), 7, "or later");
}

/// `restore-class` restores one class into a running cluster, either under a new prefix or in place of the
/// class. Other classes must not change.
#[test]
fn one_class_returns_to_a_running_cluster_beside_the_old_one_or_in_its_place() {
    let scratch = Scratch::new("continuous-class");
    let classes = ["--group", "pins:raft:chat:pins:"];
    let (here, cluster) = (scratch.path(), Cluster::init_flags("continuous-class", 3, &classes).serving());
    cluster.await_ctl("groups create --name chat --protocol raft --prefix chat: --partitions 2");
    let run = |commands: &[&str]| {
        commands.iter().for_each(|it| assert!(!cluster.served(1, it).is_error(""), "{it}"))
    };
    cluster.ctl_ok(format!("backup start --to {}", here.join("b").display()));
    await_shipped(&cluster);
    run(&[
        "SET chat:a 1",
        "HSET chat:h text hello",
        "SET other 1",
        "SET chat:pins:p 1",
        "FT.CREATE chat:words PREFIX 1 chat:h SCHEMA text TEXT",
    ]);
    let until = moment();
    run(&[
        "SET chat:a 2",
        "SET chat:junk 1",
        "FT.DROPINDEX chat:words DD",
        "SET other 2",
        "SET chat:pins:p 2",
        "SET chat:pins:q 2",
    ]);
    await_shipped(&cluster);
    let restore = format!(
        "restore-class --from b --until {} --config {} --class",
        show_time(until),
        cluster.config_path(1).display()
    );
    refused(here, &format!("{restore} absent --prefix old:"), 2, "has no class \"absent\"");
    refused(here, &format!("{restore} chat --prefix oth"), 2, "has that prefix");
    assert_eq!(json(here, &format!("{restore} chat --prefix old:"))["keys"], 2);
    assert_eq!((number(&cluster, "old:a"), number(&cluster, "chat:a")), (1, 2));
    refused(here, &format!("{restore} chat --replace"), 2, "pass --yes");
    assert_eq!(json(here, &format!("{restore} chat --replace --yes"))["keys"], 2);
    assert_eq!(
        ["chat:a", "other", "chat:pins:p", "chat:pins:q"].map(|key| number(&cluster, key)),
        [1, 2, 2, 2]
    );
    assert_eq!(cluster.served(1, "EXISTS chat:junk"), Reply::Integer(0));
    cluster.ask_until(1, "FT.SEARCH chat:words hello NOCONTENT", |reply| {
        format!("{reply:?}").contains("Integer(1)")
    });
    assert_eq!(std::fs::read_dir(here).unwrap().count(), 1, "no plain data is left behind");
}

/// The commands are those of "After losing every host" in `docs/operating/restore.md`.
#[test]
fn the_manual_leads_from_the_loss_of_every_host_to_a_serving_cluster() {
    let Some(network) = Network::make(4) else { return };
    let scratch = Scratch::new("continuous-hosts");
    let flags = ["--tls", "--same-ports", "--group", "rules:pbft:rules:"];
    let (here, mut cluster) = (scratch.path(), Cluster::start_apart("continuous-hosts", 4, &network, &flags));
    cluster.await_ctl("groups create --name few --protocol raft --prefix few: --nodes 2,3,4");
    let key = json(here, "keygen --backup backup.key")["public_key"].as_str().unwrap().to_owned();
    cluster.ctl_ok(format!("backup start --to {} --encrypt-to {key}", here.join("b").display()));
    ["a", "rules:a", "few:a"]
        .iter()
        .for_each(|key| assert_eq!(cluster.served(1, ["SET", key, "7"]), Reply::ok()));
    await_shipped(&cluster);
    cluster.retire(&here.join("ops"));

    let manual = include_str!("../../../docs/operating/restore.md");
    let line = |start: &str| {
        let line = manual
            .lines()
            .find_map(|line| Some(&line[line.find(start)?..]))
            .unwrap_or_else(|| panic!("the manual has {start}"));
        line.split(" #").next().unwrap().trim().trim_start_matches("quorate ").replace("/mnt/backup", "b")
    };
    quorate_in(
        here,
        line("quorate restore --from /mnt/backup --identity backup.key --dir new --as-deployed"),
    )
    .succeed();
    let mut waiting = Vec::new();
    for node in 1..=4 {
        quorate_in(here, format!("install new/bundles/node-{node}.tar --dir {}", cluster.dir.display()))
            .succeed();
        waiting.push(cluster.spawn_node(node));
        cluster.await_log(node, "waiting for its data");
        let fetch = line("quorate restore-node")
            .replace("/etc/quorate/node-1.toml", &cluster.config_path(node).to_string_lossy())
            + " -o json";
        let mut command = Command::new("ip");
        command
            .current_dir(here)
            .args(["netns", "exec", &network.space(node)])
            .arg(quorate().get_program())
            .args(fetch.split(' '));
        assert_eq!(command.json()["keys"], PROBE + if node == 1 { 2 } else { 3 });
        assert_eq!(command.run().0, Some(2), "it never overwrites data");
    }
    cluster.nodes = waiting.into_iter().map(Some).collect();
    let password = std::fs::read_to_string(here.join("ops/client.password")).unwrap();
    let [old, new] = [&here.join("ops"), &cluster.dir].map(|dir| std::fs::read(dir.join("ca.crt")).unwrap());
    assert!(old == new, "clients keep their CA");
    for (node, key) in (1..=4).flat_map(|node| ["a", "rules:a", "few:a"].map(|key| (node, key))) {
        let mut client = cluster.client(node);
        assert_eq!(client.served(["AUTH", password.trim()]), Reply::ok());
        assert_eq!(client.served(["INCR", key]), Reply::Integer(7 + node as i64));
    }
    cluster.kill_all();
}

/// Restores a backup that is checked into the repository, so that its format stays readable.
#[test]
fn the_fixture_is_restored() {
    let (scratch, fixture) = (
        Scratch::new("continuous-fixture"),
        concat!(env!("CARGO_MANIFEST_DIR"), "/src/cli/backup/continuous-1"),
    );
    let restore = format!("restore --from {fixture} --identity {fixture}/test.key --dir new");
    assert_eq!(json(scratch.path(), &restore)["keys"], 3);
}
