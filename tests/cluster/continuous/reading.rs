//! Tests what `inspect backup` and `restore` report about an incomplete or damaged continuous backup, and
//! which commands `--find` finds in its log. `await_shipped` waits until the backup has every acknowledged
//! write.

use super::super::harness::{Cluster, Reply, Run, await_true, copy_directory, quorate_in};
use super::{PROBE, await_shipped, json, moment, noise, refused, show_time};
use quorate_core::base::Prng;
use quorate_runtime::io::scratch::Scratch;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Returns the files of a folder sorted by name, which within a group is also by time.
fn files(folder: &Path) -> Vec<PathBuf> {
    BTreeSet::from_iter(std::fs::read_dir(folder).unwrap().map(|it| it.unwrap().path())).into_iter().collect()
}

fn flip_last_byte(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Breaks copies of a backup with three writes in various ways. The tools must say whether a file is missing,
/// damaged or unreadable, and must never present a partial restore as complete. `restored` returns the number
/// of restored keys and the warnings.
#[test]
fn missing_damaged_and_unreachable_objects_are_told_apart_and_no_part_passes_for_the_whole() {
    let (scratch, mut prng) = (Scratch::new("continuous-parts"), Prng::from_seed(4));
    let (here, mut cluster) = (scratch.path(), Cluster::init("continuous-parts", 1).serving());
    let mut write = |key: &str| {
        assert_eq!(cluster.served(1, ["SET", key, &noise(&mut prng, 20_000)]), Reply::ok());
        await_shipped(&cluster);
    };
    cluster.ctl_ok(format!("backup start --to {}", here.join("whole").display()));
    await_shipped(&cluster);
    write("first");
    let before = show_time(moment());
    await_shipped(&cluster);
    write("second");
    write("third");
    cluster.ctl_ok("backup checkpoint");
    // The log can replace a lost checkpoint only if it has been shipped beyond it.
    await_shipped(&cluster);
    cluster.kill_all();
    let (copy, flags) = (here.join("b"), "--nodes 1 --segment-bytes 4MiB");
    let restored = |more: &str| {
        let report = json(here, &format!("restore --from b --dir new {flags}{more}"));
        std::fs::remove_dir_all(here.join("new")).unwrap();
        (report["keys"].as_u64().unwrap() as usize - PROBE, report["warnings"].to_string())
    };
    // Makes a fresh copy of the backup. Returns the log file with the second write, and the file that
    // completes the last checkpoint. The loop below has, per row: how that log file is broken, the state that
    // `inspect` reports, and the cause that `restore` names.
    let reset = || {
        copy_directory(&here.join("whole"), &copy);
        let mut large =
            files(&copy.join("log")).into_iter().filter(|it| 10_000 < it.metadata().unwrap().len());
        (large.nth(1).unwrap(), files(&copy.join("checkpoints")).pop().unwrap())
    };
    let restore = format!("restore --from b --dir new {flags}");

    for (corrupt, state, cause) in [
        (
            (|path| std::fs::remove_file(path).unwrap()) as fn(&Path),
            "b: incomplete",
            "are missing from the log",
        ),
        (|path| std::fs::write(path, "").unwrap(), "b: damaged", "its beginning is invalid"),
        (flip_last_byte, "b: damaged", "it fails its checksum"),
    ] {
        let (second, checkpoint) = reset();
        corrupt(&second);
        assert_eq!(restored("").0, 3, "the checkpoint has all");
        let said = quorate_in(here, "inspect backup b").printed().1;
        assert!(!said.contains("intact") && said.contains("Warning: the times between"), "{said}");
        std::fs::remove_file(checkpoint).unwrap();
        refused(here, "inspect backup b", 7, state);
        refused(here, &restore, 7, cause);
        assert_eq!(restored(&format!(" --until {before}")).0, 1);
        assert!(
            matches!(restored(" --accept-gaps"), (1, warnings) if warnings.contains("has only the writes until"))
        );
    }

    reset();
    std::fs::remove_file(files(&copy.join("parts")).pop().unwrap()).unwrap();
    std::fs::remove_file(copy.join("quorate-backup.json")).unwrap();
    let (code, inspected) = quorate_in(here, "inspect backup b").printed();
    assert!(
        code == Some(7) && inspected.matches(" is missing.").count() == 2 && !inspected.contains("damaged"),
        "{inspected}"
    );
    assert!(matches!(restored(""), (3, warnings) if warnings.contains("parts/")), "the log leads around it");

    reset();
    std::fs::remove_dir_all(copy.join("log")).unwrap();
    assert!(matches!(restored(""), (3, warnings) if warnings.contains("has no log")));

    for folder in ["log", "nodes", "parts"] {
        reset();
        let unreadable = files(&copy.join(folder)).pop().unwrap();
        std::fs::remove_file(&unreadable).and_then(|()| std::fs::create_dir(&unreadable)).unwrap();
        refused(here, "inspect backup b", 6, "cannot read");
        refused(here, &restore, 6, "cannot read");
    }
}

/// `inspect backup --find DEL` must find a `DEL` however it ran: alone, in a transaction, in a script, inside
/// another command, or across partitions. Each case deletes a key that is named after it.
#[test]
fn a_command_is_found_in_every_form_in_which_it_runs() {
    let scratch = Scratch::new("continuous-find");
    let classes = ["--partitions", "2", "--group", "rules:pbft:rules:", "--group", "seen:eventual:seen:"];
    let (here, mut cluster) = (scratch.path(), Cluster::init_flags("continuous-find", 4, &classes).serving());
    // The log will have neither this script's text nor the command's name.
    let script = "return redis.call('d' .. ARGV[1], unpack(KEYS))";
    let digest = cluster.served(1, ["SCRIPT", "LOAD", script]).text();
    let key = json(here, "keygen --backup --post-quantum key")["public_key"].as_str().unwrap().to_owned();
    assert!(key.starts_with("age1pq1"), "{key}");
    cluster.ctl_ok(format!("backup start --to {} --encrypt-to {key}", here.join("b").display()));
    await_shipped(&cluster);
    let (mut client, large, id) = (cluster.client(1), "x".repeat(2 << 20), format!("{}-find", moment()));
    let mut run = |line: &str| {
        let reply = client.served(line.replace("LARGE", &large));
        assert!(!reply.is_error(""), "{line}: {reply:?}");
    };
    // The hash tags `{a}` and `{b}` belong to different partitions.
    let lines = format!(
        "DEL plain; DEL {{a}}across {{b}}across; MULTI; DEL exec; EXEC; MULTI; DEL {{a}}both; DEL {{b}}both; EXEC; ONCE {id} 1 DEL once; \
         MULTI; SET {{a}}large LARGE; DEL {{a}}staged; EXEC; MULTI; SET {{a}}large LARGE; DEL {{b}}chunked; EXEC; \
         MULTI; RENAME {{a}}large {{b}}large; DEL {{a}}program; EXEC; EVALSHA {digest} 1 script el; EVALSHA {digest} 1 other ecr; \
         EVALSHA {digest} 2 {{a}}spanning {{b}}spanning el; MULTI; EVALSHA {digest} 1 {{b}}nested el; SET {{a}}x 1; EXEC; \
         DEL rules:plain; EVALSHA {digest} 1 rules:script el; SET innocent del; \
         CLIENT WRITEMODE DEFERRED; IFVERSION 0 DEL conditional; CLIENT WRITEMODE IMMEDIATE"
    );
    lines.split("; ").for_each(&mut run);
    cluster.ctl_ok("groups resize --name default --partitions 1");
    assert_eq!(cluster.served(1, ["EVAL", script, "1", "resized", "el"]), Reply::Integer(0));
    await_shipped(&cluster);
    let keys = |report: &serde_json::Value| {
        let keys =
            report["found"].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap().to_owned());
        Vec::from_iter(BTreeSet::from_iter(keys)).join(" ")
    };
    let report = json(here, "inspect backup b --identity key --find DEL");
    assert_eq!(
        keys(&report),
        "conditional exec once plain resized rules:plain rules:script script {a}across {a}both {a}program {a}spanning {a}staged \
         {b}across {b}both {b}chunked {b}nested"
    );
    assert!(report["warnings"].to_string().contains("an eventual class has no log"), "{report}");
    assert_eq!(keys(&json(here, "inspect backup b --identity key --find rename")), "{a}large");
    refused(here, "inspect backup b --find dell", 2, "the log has no command \"dell\"");

    cluster.kill_all();
    let is_eventual = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("4-");
    files(&here.join("b/checkpoints"))
        .into_iter()
        .filter(is_eventual)
        .for_each(|it| std::fs::remove_file(it).unwrap());
    refused(here, "inspect backup b", 7, "the newest checkpoint of the eventual group 4 is missing");
}

#[test]
fn the_loss_of_a_checkpoint_of_an_eventual_class_is_reported() {
    let scratch = Scratch::new("eventual-loss");
    let classes = ["--group", "seen:eventual:seen:"];
    let (here, mut cluster) = (scratch.path(), Cluster::init_flags("eventual-loss", 1, &classes).serving());
    cluster.ctl_ok(format!("backup start --to {}", here.join("b").display()));
    let save = |cluster: &Cluster, key: &str| {
        assert_eq!(cluster.served(1, ["SET", key, "1"]), Reply::ok());
        cluster.ctl_ok("backup checkpoint");
        await_shipped(cluster);
        show_time(await_shipped(cluster)["restorable_ms"].as_u64().unwrap())
    };
    let (before, within) = (save(&cluster, "seen:1"), save(&cluster, "seen:2"));
    // Without a later write, the node could replace the lost checkpoint by an equal one, which leaves no gap.
    assert_eq!(cluster.served(1, "SET seen:2 2"), Reply::ok());
    cluster.kill_all();
    let whole = json(here, "restore --from b --dir whole")["keys"].as_u64().unwrap();

    let is_eventual = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("2-");
    let newest = files(&here.join("b/checkpoints")).into_iter().filter(is_eventual).max().unwrap();
    std::fs::remove_file(newest).unwrap();
    let missing = "the newest checkpoint of the eventual group 2 is missing";
    refused(here, "inspect backup b", 7, missing);
    refused(here, "restore --from b --dir refused", 7, missing);
    assert_eq!(json(here, "restore --from b --dir accepted --accept-gaps")["keys"], whole - 1);

    let cluster = cluster.serving();
    save(&cluster, "seen:3");
    // If the node had not stored its progress, only its next comparison with the log finds the loss.
    let status = || cluster.ctl("backup status").1;
    await_true(|| status()["gaps"].as_array().is_some_and(|gaps| gaps.len() == 1), || status().to_string());
    assert_eq!(json(here, "inspect backup b")["gaps"].as_array().unwrap().len(), 1);
    refused(here, &format!("restore --from b --dir refused --until {within}"), 7, "lacks the class seen");
    assert_eq!(json(here, &format!("restore --from b --dir before --until {before}"))["keys"], whole - 1);
    assert_eq!(json(here, "restore --from b --dir after")["keys"], whole + 1);
}

#[test]
fn every_kind_of_restore_names_what_a_partial_file_lacks() {
    let (scratch, fixture) =
        (Scratch::new("partial-file"), concat!(env!("CARGO_MANIFEST_DIR"), "/src/cli/backup/backup-2"));
    for command in [
        format!("restore --from {fixture} --dir new --segment-bytes 4MiB --without-data"),
        format!("restore-node --from {fixture} --config new/node-1.toml"),
    ] {
        let warnings = json(scratch.path(), &command)["warnings"].to_string();
        assert!(warnings.contains("the backup lacks the class default"), "{command}: {warnings}");
    }
}
